//! The public key to which other members seal records.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use crate::Sha256;
use serde::{Deserialize, Serialize};
use thiserror::Error;

/// An X-Wing public key: an ML-KEM-768 encapsulation key followed by an X25519 key (draft-connolly-cfrg-xwing-kem).
///
/// The bytes are not validated here; `vatra-seal` skips a member whose key is invalid. Clones share the bytes. The text
/// form is hexadecimal.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct SealingPublicKey {
    id: [u8; 32],
    bytes: Arc<[u8; SealingPublicKey::LEN]>,
}

/// Error from parsing the text form of a [`SealingPublicKey`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("invalid sealing key: expected an X-Wing public key of {} hexadecimal characters", 2 * SealingPublicKey::LEN)]
pub struct SealingKeyError;

impl SealingPublicKey {
    /// Size of a key in bytes.
    pub const LEN: usize = 1216;

    /// Creates a key from its encoding.
    #[must_use]
    pub fn new(bytes: [u8; SealingPublicKey::LEN]) -> SealingPublicKey {
        SealingPublicKey {
            id: Sha256::digest(bytes),
            bytes: Arc::new(bytes),
        }
    }

    /// Returns the SHA-256 hash of the key, which identifies it in key files, stores, cursors and command output.
    #[must_use]
    pub fn id(&self) -> [u8; 32] {
        self.id
    }

    /// Returns the encoding of the key.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8; SealingPublicKey::LEN] {
        &self.bytes
    }
}

impl FromStr for SealingPublicKey {
    type Err = SealingKeyError;

    fn from_str(text: &str) -> Result<SealingPublicKey, SealingKeyError> {
        let mut bytes = [0; SealingPublicKey::LEN];
        hex::decode_to_slice(text, &mut bytes).map_err(|_| SealingKeyError)?;
        Ok(SealingPublicKey::new(bytes))
    }
}

impl TryFrom<String> for SealingPublicKey {
    type Error = SealingKeyError;

    fn try_from(text: String) -> Result<SealingPublicKey, SealingKeyError> {
        text.parse()
    }
}

impl From<SealingPublicKey> for String {
    fn from(key: SealingPublicKey) -> String {
        key.to_string()
    }
}

impl fmt::Display for SealingPublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.as_bytes()))
    }
}

impl fmt::Debug for SealingPublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SealingPublicKey({}..)", hex::encode(&self.id[..4]))
    }
}
