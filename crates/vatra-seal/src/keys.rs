//! Members' sealing keys and the HPKE suite: X25519, HKDF-SHA-256 and ChaCha20-Poly1305 in base mode (RFC 9180).

use std::convert::Infallible;
use std::fmt;

use hpke::aead::{AeadCtxR, AeadCtxS, ChaCha20Poly1305};
use hpke::kdf::HkdfSha256;
use hpke::kem::X25519HkdfSha256 as X25519;
use hpke::rand_core::{TryCryptoRng, TryRng};
use hpke::{Deserializable, Kem, OpModeR, OpModeS, Serializable};
use zeroize::Zeroizing;

use crate::cipher::Cipher;

/// Maximum number of sealing keys per node, including old ones. Each key is tried on every wrap of a key announcement.
pub const SEALING_KEYS_MAX: usize = 16;

pub(crate) type Sender = AeadCtxS<ChaCha20Poly1305, HkdfSha256, X25519>;
pub(crate) type Receiver = AeadCtxR<ChaCha20Poly1305, HkdfSha256, X25519>;
type PrivateKey = <X25519 as Kem>::PrivateKey;

/// The secret sealing keys of a node. A node that only relays has none.
#[derive(Clone, Default)]
pub struct SealingKeys(pub(crate) Vec<([u8; 32], PrivateKey)>);

impl SealingKeys {
    /// Creates a key set from X25519 secrets, ignoring duplicates.
    pub fn new<'s>(secrets: impl IntoIterator<Item = &'s [u8; 32]>) -> SealingKeys {
        let mut keys: Vec<_> = secrets.into_iter().map(|secret| (public_key(secret), private_key(secret))).collect();
        keys.sort_by_key(|(public, _)| *public);
        keys.dedup_by_key(|(public, _)| *public);
        SealingKeys(keys)
    }

    /// Returns the public keys in sorted order.
    pub fn public(&self) -> impl Iterator<Item = &[u8; 32]> {
        self.0.iter().map(|(public, _)| public)
    }

    /// Returns whether the set contains the secret for the public key `key`.
    #[must_use]
    pub fn contains(&self, key: &[u8; 32]) -> bool {
        self.public().any(|public| public == key)
    }

    /// Returns whether the set has no keys.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds the keys of `other`. Returns whether any of them is new.
    pub fn merge(&mut self, other: &SealingKeys) -> bool {
        let new = Vec::from_iter(other.0.iter().filter(|(public, _)| !self.contains(public)).cloned());
        let has_new = !new.is_empty();
        self.0.extend(new);
        self.0.sort_by_key(|(public, _)| *public);
        has_new
    }

    /// Returns a hash that identifies this set of keys.
    #[must_use]
    pub fn fingerprint(&self) -> [u8; 8] {
        let keys = Vec::from_iter(self.public().map(|key| &key[..]));
        *crate::cipher::mac(&[0; 32], "vatra key set v1", &keys).first_chunk().expect("the MAC has 32 bytes")
    }

    /// Returns the cipher for content keys at rest, derived from the secret whose public key starts with `prefix`.
    pub(crate) fn storage_cipher(&self, prefix: &[u8]) -> Option<Cipher> {
        let (_, private) = self.0.iter().find(|(public, _)| public.starts_with(prefix))?;
        Some(Cipher::derive(&[], &Zeroizing::new(private.to_bytes().into()), "vatra stored key v1"))
    }

    /// Returns a receiver context for each key. Only trial decryption reveals which one is correct.
    pub(crate) fn receivers(&self, enc: &[u8], info: &[u8]) -> impl Iterator<Item = Receiver> {
        let enc = <X25519 as Kem>::EncappedKey::from_bytes(enc).ok();
        self.0.iter().filter_map(move |(_, key)| hpke::setup_receiver(&OpModeR::Base, key, enc.as_ref()?, info).ok())
    }
}

impl PartialEq for SealingKeys {
    fn eq(&self, other: &SealingKeys) -> bool {
        self.public().eq(other.public())
    }
}

impl fmt::Debug for SealingKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SealingKeys({})", self.0.len())
    }
}

/// Returns the public key for a secret sealing key.
#[must_use]
pub fn public_key(secret: &[u8; 32]) -> [u8; 32] {
    X25519::sk_to_pk(&private_key(secret)).to_bytes().into()
}

fn private_key(secret: &[u8; 32]) -> PrivateKey {
    PrivateKey::from_bytes(secret).expect("any 32 bytes are a valid X25519 secret")
}

/// Returns the public key of `DeriveKeyPair(ikm)`.
pub(crate) fn derived_key(ikm: &[u8; 32]) -> [u8; 32] {
    X25519::derive_keypair(ikm).1.to_bytes().into()
}

/// Returns `enc` and the sender context for a recipient, using `DeriveKeyPair(ikm)` as the ephemeral key.
///
/// Returns `None` if the recipient's key has small order.
pub(crate) fn sender(recipient: &[u8; 32], info: &[u8], ikm: &[u8; 32]) -> Option<([u8; 32], Sender)> {
    let recipient = <X25519 as Kem>::PublicKey::from_bytes(recipient).ok()?;
    let (enc, context): (_, Sender) =
        hpke::setup_sender_with_rng(&OpModeS::Base, &recipient, info, &mut Ikm(ikm)).ok()?;
    Some((enc.to_bytes().into(), context))
}

/// A fake RNG that gives `hpke` the 32 bytes from which it derives its ephemeral key.
///
/// The RFC 9180 test vector in the tests confirms that `hpke` uses them this way.
struct Ikm<'a>(&'a [u8]);

impl TryRng for Ikm<'_> {
    type Error = Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        unreachable!("hpke requests only bytes")
    }

    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        unreachable!("hpke requests only bytes")
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Infallible> {
        bytes.copy_from_slice(std::mem::take(&mut self.0));
        Ok(())
    }
}

impl TryCryptoRng for Ikm<'_> {}
