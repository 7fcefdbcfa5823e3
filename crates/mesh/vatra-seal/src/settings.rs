//! Encryption and authentication of settings that the nodes of one member share, such as the configuration of a sink.

use hpke::Serializable;
use subtle::ConstantTimeEq;
use zeroize::Zeroizing;

use crate::cipher::{Cipher, OpenError};
use crate::keys::SealingKeys;

/// A symmetric key for settings. Only a holder of the secret that it was derived from can read or write them.
pub struct SettingsKey {
    cipher: Cipher,
    tags: Cipher,
}

impl SettingsKey {
    /// Derives the key from `secret` with HKDF-SHA-256 (RFC 5869).
    #[must_use]
    pub fn derive(secret: &[u8; 32]) -> SettingsKey {
        SettingsKey {
            cipher: Cipher::derive(&[], secret, "vatra settings v1"),
            tags: Cipher::derive(&[], secret, "vatra settings tag v1"),
        }
    }

    /// Encrypts `plain`. The result is 29 bytes longer, and is the same for equal inputs.
    #[must_use]
    pub fn seal(&self, plain: &[u8]) -> Vec<u8> {
        self.cipher.seal(plain)
    }

    /// Decrypts the result of [`SettingsKey::seal`].
    ///
    /// # Errors
    /// Fails if `sealed` was modified or was encrypted with another key.
    pub fn open(&self, sealed: &[u8]) -> Result<Vec<u8>, OpenError> {
        self.cipher.open(sealed)
    }

    /// Returns the authentication tag (HMAC-SHA-256) of `bytes`.
    #[must_use]
    pub fn tag(&self, bytes: &[u8]) -> [u8; 32] {
        self.tags.mac(bytes)
    }

    /// Returns whether `tag` is the authentication tag of `bytes`. Compares in constant time.
    #[must_use]
    pub fn verifies(&self, bytes: &[u8], tag: &[u8]) -> bool {
        self.tag(bytes)[..].ct_eq(tag).into()
    }
}

impl SealingKeys {
    /// Returns each key ID with the [`SettingsKey`] that is derived from its secret.
    pub fn settings_keys(&self) -> impl Iterator<Item = ([u8; 32], SettingsKey)> {
        self.0.iter().map(|(public, private)| {
            (
                *public,
                SettingsKey::derive(&Zeroizing::new(<[u8; 32]>::from(private.to_bytes()))),
            )
        })
    }
}
