//! Members' sealing keys and the HPKE suite: X-Wing, HKDF-SHA-256 and ChaCha20-Poly1305 in base mode (RFC 9180).
//!
//! X-Wing (draft-connolly-cfrg-xwing-kem) combines ML-KEM-768 (FIPS 203) with X25519. A wrap remains secret as long as
//! either of them is unbroken.

use std::fmt;

use hpke::aead::{AeadCtxR, AeadCtxS, ChaCha20Poly1305};
use hpke::kdf::HkdfSha256;
use hpke::kem::XWing;
use hpke::rand_core::{TryCryptoRng, TryRng};
use hpke::{Deserializable, Kem, OpModeR, OpModeS, Serializable};
use vatra_protocol::charter::SealingPublicKey;
use zeroize::Zeroizing;

use crate::cipher::{Cipher, mac};

/// Maximum number of sealing keys per node, including old ones. Each key is tried on every wrap of a key announcement.
pub const SEALING_KEYS_MAX: usize = 16;

/// Size of the HPKE `enc`: an ML-KEM-768 ciphertext and an X25519 key.
pub(crate) const ENC_BYTES: usize = 1120;

pub(crate) type Sender = AeadCtxS<ChaCha20Poly1305, HkdfSha256, XWing>;
pub(crate) type Receiver = AeadCtxR<ChaCha20Poly1305, HkdfSha256, XWing>;
type PrivateKey = <XWing as Kem>::PrivateKey;

/// The secret sealing keys of a node, each with the [ID](SealingPublicKey::id) of its public key. A node that only relays has none.
#[derive(Clone, Default)]
pub struct SealingKeys(pub(crate) Vec<([u8; 32], PrivateKey)>);

impl SealingKeys {
    /// Creates a key set from X-Wing seeds, ignoring duplicates.
    pub fn new<'s>(secrets: impl IntoIterator<Item = &'s [u8; 32]>) -> SealingKeys {
        let mut keys: Vec<_> = secrets
            .into_iter()
            .map(private_key)
            .map(|key| (public_of(&key).id(), key))
            .collect();
        keys.sort_by_key(|(public, _)| *public);
        keys.dedup_by_key(|(public, _)| *public);
        SealingKeys(keys)
    }

    /// Returns the IDs of the public keys in sorted order.
    pub fn public(&self) -> impl Iterator<Item = &[u8; 32]> {
        self.0.iter().map(|(public, _)| public)
    }

    /// Returns whether the set contains the secret for the key ID `key`.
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
        let new = Vec::from_iter(
            other
                .0
                .iter()
                .filter(|(public, _)| !self.contains(public))
                .cloned(),
        );
        let has_new = !new.is_empty();
        self.0.extend(new);
        self.0.sort_by_key(|(public, _)| *public);
        has_new
    }

    /// Returns a hash that identifies this set of keys.
    #[must_use]
    pub fn fingerprint(&self) -> [u8; 8] {
        let keys = Vec::from_iter(self.public().map(|key| &key[..]));
        *mac(&[0; 32], "vatra key set v1", &keys)
            .first_chunk()
            .expect("the MAC has 32 bytes")
    }

    /// Derives a key pair from all keys of the set, or returns `None` if it is empty.
    ///
    /// A file that is sealed for this pair can be opened only with the same set, so a replaced key does not suffice. The
    /// public key must stay secret too, because whoever has it can forge such a file.
    #[must_use]
    pub fn joint_key(&self) -> Option<(SealingPublicKey, SealingKeys)> {
        if self.is_empty() {
            return None;
        }

        let mut seed = Zeroizing::new([0; 32]);
        for (_, private) in &self.0 {
            let secret = Zeroizing::new(<[u8; 32]>::from(private.to_bytes()));
            *seed = mac(&secret, "vatra joint key v1", &[&seed[..]]);
        }

        Some((public_key(&seed), SealingKeys::new([&*seed])))
    }

    /// Returns the cipher for content keys at rest, derived from the secret whose key ID starts with `prefix`.
    pub(crate) fn storage_cipher(&self, prefix: &[u8]) -> Option<Cipher> {
        let (_, private) = self
            .0
            .iter()
            .find(|(public, _)| public.starts_with(prefix))?;
        Some(Cipher::derive(
            &[],
            &Zeroizing::new(private.to_bytes().into()),
            "vatra stored key v1",
        ))
    }

    /// Returns a receiver context for each key. Only trial decryption reveals which one is correct.
    pub(crate) fn receivers(&self, enc: &[u8], info: &[u8]) -> impl Iterator<Item = Receiver> {
        let enc = <XWing as Kem>::EncappedKey::from_bytes(enc).ok();
        self.0.iter().filter_map(move |(_, key)| {
            hpke::setup_receiver(&OpModeR::Base, key, enc.as_ref()?, info).ok()
        })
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
pub fn public_key(secret: &[u8; 32]) -> SealingPublicKey {
    public_of(&private_key(secret))
}

fn public_of(key: &PrivateKey) -> SealingPublicKey {
    SealingPublicKey::new(
        XWing::sk_to_pk(key).to_bytes()[..]
            .try_into()
            .expect("an X-Wing key has 1,216 bytes"),
    )
}

fn private_key(secret: &[u8; 32]) -> PrivateKey {
    PrivateKey::from_bytes(secret).expect("any 32 bytes are a valid X-Wing seed")
}

/// Returns whether `key` passes the encapsulation key check of FIPS 203, section 7.2, and is not all zeros.
pub(crate) fn is_valid(key: &SealingPublicKey) -> bool {
    key.as_bytes().iter().any(|byte| *byte != 0)
        && <XWing as Kem>::PublicKey::from_bytes(key.as_bytes()).is_ok()
}

/// Returns `enc` and the sender context for a recipient, deterministically from the secret `seed`.
///
/// Returns `None` if the recipient's key is not [valid](is_valid).
pub(crate) fn sender(
    recipient: &SealingPublicKey,
    info: &[u8],
    seed: &[u8; 32],
) -> Option<(Vec<u8>, Sender)> {
    let recipient = <XWing as Kem>::PublicKey::from_bytes(recipient.as_bytes())
        .ok()
        .filter(|_| is_valid(recipient))?;
    let randomness =
        Zeroizing::new([0, 1].map(|half| mac(seed, "vatra encapsulation v1", &[&[half]])));
    let (enc, context): (_, Sender) = hpke::setup_sender_with_rng(
        &OpModeS::Base,
        &recipient,
        info,
        &mut Ikm(randomness.as_flattened()),
    )
    .ok()?;
    Some((enc.to_bytes().to_vec(), context))
}

/// A fake RNG that gives `hpke` the 64 bytes of randomness for one encapsulation.
///
/// The X-Wing test vectors confirm that `hpke` uses them this way.
pub(crate) struct Ikm<'a>(pub(crate) &'a [u8]);

impl TryRng for Ikm<'_> {
    type Error = !;

    fn try_next_u32(&mut self) -> Result<u32, !> {
        unreachable!("hpke requests only bytes")
    }

    fn try_next_u64(&mut self) -> Result<u64, !> {
        unreachable!("hpke requests only bytes")
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), !> {
        bytes.copy_from_slice(std::mem::take(&mut self.0));
        Ok(())
    }
}

impl TryCryptoRng for Ikm<'_> {}
