//! Ed25519 signing and verification with domain separation.
//!
//! The simulator can substitute a cheaper [`Scheme`] for entries and beacons. Only `chaos-tests` may implement one, and
//! a workspace test enforces this.

use std::sync::Arc;

use ed25519_dalek::{Signature, Signer, SigningKey, VerifyingKey};
use thiserror::Error;

use crate::ids::{NodeKey, RootKey};

/// Length of an Ed25519 signature in bytes.
pub const SIGNATURE_LEN: usize = 64;

/// An Ed25519 signature (RFC 8032).
pub type SignatureBytes = [u8; SIGNATURE_LEN];

/// Domain-separation label for entry headers.
pub const LABEL_ENTRY: &str = "vatra entry v1";
/// Domain-separation label for beacons.
pub const LABEL_BEACON: &str = "vatra beacon v1";
/// Domain-separation label for pulses.
pub const LABEL_PULSE: &str = "vatra pulse v1";
/// Domain-separation label for node certificates.
pub const LABEL_CERTIFICATE: &str = "vatra certificate v1";
/// Domain-separation label for charter epochs.
pub const LABEL_CHARTER: &str = "vatra charter v1";
/// Domain-separation label for unilateral revocations.
pub const LABEL_REVOCATION: &str = "vatra revocation v1";
/// Domain-separation label for sealing key rotations.
pub const LABEL_REKEY: &str = "vatra rekey v1";
/// Signature label for a member's authorisation to delete erased data immediately.
pub const LABEL_DELETION: &str = "vatra deletion v1";
/// Domain-separation label for the manifest and trailer of a bundle.
pub const LABEL_BUNDLE: &str = "vatra bundle v1";
/// Domain-separation label for receipts and frontier files.
pub const LABEL_RECEIPT: &str = "vatra receipt v1";

/// An invalid key or signature. The signed data must not be trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum VerifyError {
    /// The key is not a curve point, or has small order and would accept forged signatures.
    #[error("invalid Ed25519 public key")]
    BadKey,
    /// The signature does not match the key and the message.
    #[error("signature verification failed")]
    BadSignature,
}

/// A replacement signature scheme for simulations. Keys remain Ed25519 keys, and only the signatures differ.
pub trait Scheme: std::fmt::Debug + Send + Sync {
    /// Signs `label || bytes` on behalf of the public key `key`.
    fn sign(&self, key: &NodeKey, label: &str, bytes: &[u8]) -> SignatureBytes;

    /// Returns whether `signature` is a valid signature by `key` over `label || bytes`.
    fn verifies(
        &self,
        key: &[u8; 32],
        label: &str,
        bytes: &[u8],
        signature: &SignatureBytes,
    ) -> bool;
}

/// Signature scheme injected by a simulation. `None` selects Ed25519, which all real nodes use.
pub type InjectedScheme = Option<Arc<dyn Scheme>>;

/// An Ed25519 secret key, zeroised on drop.
pub struct Secret {
    key: SigningKey,
    public: NodeKey,
    injected: InjectedScheme,
}

impl Secret {
    /// Derives the key from a 32-byte seed.
    #[must_use]
    pub fn from_seed(seed: &[u8; 32]) -> Secret {
        let key = SigningKey::from_bytes(seed);
        let public = NodeKey(key.verifying_key().to_bytes());
        Secret {
            key,
            public,
            injected: None,
        }
    }

    /// Makes the key sign with a simulation's scheme.
    #[must_use]
    pub fn with_scheme(self, injected: InjectedScheme) -> Secret {
        Secret { injected, ..self }
    }

    /// Returns the injected scheme, if any. Verifiers must use the same scheme.
    #[must_use]
    pub fn scheme(&self) -> InjectedScheme {
        self.injected.clone()
    }

    /// Returns the public key as a node key.
    #[must_use]
    pub fn node_key(&self) -> NodeKey {
        self.public
    }

    /// Returns the public key as a root key.
    #[must_use]
    pub fn root_key(&self) -> RootKey {
        RootKey(self.public.0)
    }

    /// Signs `label || bytes`.
    #[must_use]
    pub fn sign(&self, label: &str, bytes: &[u8]) -> SignatureBytes {
        match &self.injected {
            None => self.key.sign(&labelled(label, bytes)).to_bytes(),
            Some(scheme) => scheme.sign(&self.public, label, bytes),
        }
    }

    /// Returns the X25519 secret (RFC 7748) that this key shares with `other`, or `None` if that is no valid key.
    ///
    /// Both keys are mapped to Curve25519. The result is not uniformly random, so it must pass through a KDF.
    #[must_use]
    pub fn shared_secret(&self, other: &NodeKey) -> Option<[u8; 32]> {
        let point = Public::new(&other.0).ok()?.key.to_montgomery();
        Some(point.mul_clamped(self.key.to_scalar_bytes()).to_bytes())
    }
}

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Secret(of {})", self.node_key().short())
    }
}

/// An Ed25519 public key that has been decompressed and checked for small order.
#[derive(Clone, Debug)]
pub struct Public {
    key: VerifyingKey,
    injected: InjectedScheme,
}

impl Public {
    /// Parses and validates a public key.
    ///
    /// # Errors
    /// Returns [`VerifyError::BadKey`] if the key is not a curve point or has small order.
    pub fn new(bytes: &[u8; 32]) -> Result<Public, VerifyError> {
        let key = VerifyingKey::from_bytes(bytes).map_err(|_| VerifyError::BadKey)?;
        if key.is_weak() {
            Err(VerifyError::BadKey)
        } else {
            Ok(Public {
                key,
                injected: None,
            })
        }
    }

    /// Makes the key verify with a simulation's scheme.
    #[must_use]
    pub fn with_scheme(self, injected: InjectedScheme) -> Public {
        Public { injected, ..self }
    }

    /// Verifies a signature over `label || bytes` using `verify_strict`.
    ///
    /// # Errors
    /// Returns [`VerifyError::BadSignature`] if the signature is invalid.
    pub fn verify(
        &self,
        label: &str,
        bytes: &[u8],
        signature: &SignatureBytes,
    ) -> Result<(), VerifyError> {
        let verifies = match &self.injected {
            None => self
                .key
                .verify_strict(&labelled(label, bytes), &Signature::from_bytes(signature))
                .is_ok(),
            Some(scheme) => scheme.verifies(self.key.as_bytes(), label, bytes, signature),
        };
        if verifies {
            Ok(())
        } else {
            Err(VerifyError::BadSignature)
        }
    }
}

impl PartialEq for Public {
    fn eq(&self, other: &Public) -> bool {
        self.key == other.key && self.injected.is_some() == other.injected.is_some()
    }
}

impl Eq for Public {}

fn labelled(label: &str, bytes: &[u8]) -> Vec<u8> {
    let mut message = Vec::with_capacity(label.len() + bytes.len());
    message.extend_from_slice(label.as_bytes());
    message.extend_from_slice(bytes);
    message
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signature_is_bound_to_label_and_message() {
        let secret = Secret::from_seed(&[3; 32]);
        let public = Public::new(&secret.node_key().0).expect("valid key");
        let signature = secret.sign(LABEL_ENTRY, b"bytes");
        assert_eq!(public.verify(LABEL_ENTRY, b"bytes", &signature), Ok(()));
        assert_eq!(
            public.verify(LABEL_BEACON, b"bytes", &signature),
            Err(VerifyError::BadSignature)
        );
        assert_eq!(
            public.verify(LABEL_ENTRY, b"other", &signature),
            Err(VerifyError::BadSignature)
        );
    }

    /// A trivial checksum scheme, sufficient to show which scheme is in use.
    #[derive(Debug)]
    struct ChecksumScheme;

    impl Scheme for ChecksumScheme {
        fn sign(&self, key: &NodeKey, label: &str, bytes: &[u8]) -> SignatureBytes {
            let sum = |part: &[u8]| part.iter().fold(0_u8, |sum, byte| sum.wrapping_add(*byte));
            [sum(&key.0)
                .wrapping_add(sum(label.as_bytes()))
                .wrapping_add(sum(bytes)); SIGNATURE_LEN]
        }

        fn verifies(
            &self,
            key: &[u8; 32],
            label: &str,
            bytes: &[u8],
            signature: &SignatureBytes,
        ) -> bool {
            self.sign(&NodeKey(*key), label, bytes) == *signature
        }
    }

    #[test]
    fn injected_scheme_keeps_key_but_does_not_verify_as_ed25519() {
        let real = Secret::from_seed(&[3; 32]);
        let simulated = Secret::from_seed(&[3; 32]).with_scheme(Some(Arc::new(ChecksumScheme)));
        assert_eq!(real.node_key(), simulated.node_key());

        let public = Public::new(&real.node_key().0).expect("valid key");
        let inside = public.clone().with_scheme(simulated.scheme());
        let signature = simulated.sign(LABEL_ENTRY, b"bytes");
        assert_eq!(inside.verify(LABEL_ENTRY, b"bytes", &signature), Ok(()));
        assert_eq!(
            inside.verify(LABEL_ENTRY, b"other", &signature),
            Err(VerifyError::BadSignature)
        );
        assert_eq!(
            public.verify(LABEL_ENTRY, b"bytes", &signature),
            Err(VerifyError::BadSignature)
        );
        assert_eq!(
            public.verify(LABEL_ENTRY, b"bytes", &real.sign(LABEL_ENTRY, b"bytes")),
            Ok(())
        );
        assert_ne!(public, inside);
    }

    #[test]
    fn small_order_keys_are_rejected() {
        let mut identity = [0; 32];
        identity[0] = 1;
        assert_eq!(Public::new(&identity), Err(VerifyError::BadKey));
        assert_eq!(Public::new(&[0; 32]), Err(VerifyError::BadKey));
    }
}
