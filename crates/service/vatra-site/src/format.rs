//! The site format: the version that precedes every message, stored row and ledger of a site (docs/design/formats.md).
//!
//! bincode has no field names, so a value of another layout could decode to something that was never written. Every
//! value that leaves this crate therefore starts with [`MARKER`] and a version, which also covers the opaque parts.

use serde::Serialize;
use serde::de::DeserializeOwned;
use thiserror::Error;
use vatra_protocol::codec::{self, DecodeError};

/// The version that this release reads and writes.
const SITE_FORMAT: u8 = 1;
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

/// Decodes a message or a stored value. `what` describes it in errors.
pub(crate) fn decode<T: DeserializeOwned>(
    bytes: &[u8],
    what: &'static str,
) -> Result<T, FormatError> {
    match *bytes {
        [MARKER, SITE_FORMAT, ref body @ ..] => Ok(codec::decode_serde(body, what)?),
        [MARKER, found, ..] => Err(FormatError::Version { what, found }),
        _ => Err(FormatError::Malformed(DecodeError {
            what,
            reason: "it does not start with a site format".to_owned(),
        })),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_decides_before_the_layout() {
        assert_eq!(encode(&7_u64), [0xff, 1, 7]);
        assert_eq!(decode(&[0xff, 1, 7], "a row"), Ok(7_u64));

        let newer = decode::<u64>(&[0xff, 2, 7], "a row").unwrap_err();
        assert_eq!(
            newer.to_string(),
            "a row has site format 2, but this node supports site format 1"
        );

        for unversioned in [&[7][..], &[0xff, 0, 7], &[0xff], &[]] {
            assert!(decode::<u64>(unversioned, "a row").is_err());
        }
    }
}
