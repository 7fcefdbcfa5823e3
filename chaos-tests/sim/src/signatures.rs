//! A fast stand-in for Ed25519: a hash keyed with the public key.
//!
//! These signatures are trivial to forge, but no simulated node forges them, and data corrupted in transit fails to
//! verify.

use std::sync::Arc;

use vatra_protocol::keys::SIGNATURE_LEN;
use vatra_protocol::{InjectedScheme, NodeKey, Scheme, SignatureBytes};
use xxhash_rust::xxh3::Xxh3;

/// How faithfully a simulation performs the expensive steps that do not affect protocol decisions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fidelity {
    /// Ed25519 signatures, and encoded, compressed frames on the links.
    Real,
    /// Keyed hashes as signatures, and decoded messages with an estimated size on the links.
    Fast,
}

/// One seed in this many uses [`Fidelity::Real`].
pub const REAL_ONE_IN: u64 = 50;

impl Fidelity {
    /// Returns the default fidelity for `seed`.
    #[must_use]
    pub fn of(seed: u64) -> Fidelity {
        if seed.is_multiple_of(REAL_ONE_IN) {
            Fidelity::Real
        } else {
            Fidelity::Fast
        }
    }

    /// Returns the signature scheme to inject into nodes, or `None` for Ed25519.
    #[must_use]
    pub fn scheme(self) -> InjectedScheme {
        match self {
            Fidelity::Real => None,
            Fidelity::Fast => Some(Arc::new(KeyedHash)),
        }
    }
}

/// A signature scheme based on XXH3, keyed with the public key.
#[derive(Clone, Copy, Debug)]
pub struct KeyedHash;

impl Scheme for KeyedHash {
    fn sign(&self, key: &NodeKey, label: &str, bytes: &[u8]) -> SignatureBytes {
        signature(&key.0, label, bytes)
    }

    fn verifies(&self, key: &[u8; 32], label: &str, bytes: &[u8], signed: &SignatureBytes) -> bool {
        signature(key, label, bytes) == *signed
    }
}

fn signature(key: &[u8; 32], label: &str, bytes: &[u8]) -> SignatureBytes {
    let mut hash = Xxh3::new();
    hash.update(key);
    hash.update(label.as_bytes());
    hash.update(bytes);

    let mut signature = [0; SIGNATURE_LEN];
    signature[..16].copy_from_slice(&hash.digest128().to_le_bytes());
    signature[16..48].copy_from_slice(key);
    signature
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keyed_hash_rejects_corruption_and_wrong_key() {
        let key = NodeKey([3; 32]);
        let signature = KeyedHash.sign(&key, "label", b"bytes");
        assert!(KeyedHash.verifies(&key.0, "label", b"bytes", &signature));
        assert!(!KeyedHash.verifies(&key.0, "label", b"bytez", &signature));
        assert!(!KeyedHash.verifies(&key.0, "other", b"bytes", &signature));
        assert!(!KeyedHash.verifies(&[4; 32], "label", b"bytes", &signature));

        let mut corrupt = signature;
        corrupt[0] ^= 1;
        assert!(!KeyedHash.verifies(&key.0, "label", b"bytes", &corrupt));
    }
}
