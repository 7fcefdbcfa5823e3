//! The site format: the version that precedes every message, stored row and ledger of a site (ADR 0114).
//!
//! bincode has no field names, so a value of another layout could decode to something that was never written. Every
//! value that leaves this crate therefore starts with [`MARKER`] and a version, which also covers the opaque parts.

use serde::Serialize;
use serde::de::DeserializeOwned;
use thiserror::Error;
use vatra_protocol::codec::{self, DecodeError};

/// The version that this release reads and writes.
const SITE_FORMAT: u8 = 1;
/// The version of values without a header, which builds before the first release wrote. Their layout is that of version 1.
const UNMARKED: u8 = 0;
/// The first byte of the header. No bincode integer, option or enum starts with it.
const MARKER: u8 = 0xff;

/// The reason why a message, row or ledger of a site cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum FormatError {
    /// The value has a version that this release does not read.
    #[error("{what} has site format {found}, but this node supports site format {SITE_FORMAT}")]
    Version {
        /// Description of the value.
        what: &'static str,
        /// Its version.
        found: u8,
    },
    /// The value does not have the layout of its version.
    #[error(transparent)]
    Malformed(#[from] DecodeError),
}

pub(crate) fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    [&[MARKER, SITE_FORMAT][..], &codec::encode_serde(value)].concat()
}

/// Decodes a message from a sibling.
pub(crate) fn decode_message<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, FormatError> {
    let what = "a site message";
    match split(bytes) {
        (SITE_FORMAT, body) => Ok(codec::decode_serde(body, what)?),
        (found, _) => Err(FormatError::Version { what, found }),
    }
}

/// Decodes a value that this or an earlier release has stored. `what` describes it in errors.
pub(crate) fn decode_stored<T: DeserializeOwned>(
    bytes: &[u8],
    what: &'static str,
) -> Result<T, FormatError> {
    match split(bytes) {
        (UNMARKED | SITE_FORMAT, body) => Ok(codec::decode_serde(body, what)?),
        (found, _) => Err(FormatError::Version { what, found }),
    }
}

/// Returns whether `bytes` was stored without a header.
pub(crate) fn is_unmarked(bytes: &[u8]) -> bool {
    split(bytes).0 == UNMARKED
}

fn split(bytes: &[u8]) -> (u8, &[u8]) {
    match bytes {
        [MARKER, version, body @ ..] => (*version, body),
        body => (UNMARKED, body),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_decides_before_the_layout() {
        assert_eq!(encode(&7_u64), [0xff, 1, 7]);
        assert_eq!(decode_message(&[0xff, 1, 7]), Ok(7_u64));
        assert_eq!(decode_stored(&[7], "a row"), Ok(7_u64));

        let newer = decode_stored::<u64>(&[0xff, 2, 7], "a row").unwrap_err();
        assert_eq!(
            newer.to_string(),
            "a row has site format 2, but this node supports site format 1"
        );

        // The sender could not read a response.
        let unmarked = decode_message::<u64>(&[7]);
        assert!(matches!(
            unmarked,
            Err(FormatError::Version { found: 0, .. })
        ));
    }
}
