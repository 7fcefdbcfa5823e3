//! Size-limited bincode encoding for all wire messages and stored values.
//!
//! Input is untrusted, so decoding one value may allocate at most [`FRAME_INFLATED_BYTES_MAX`]. The format is
//! little-endian with variable-length integers, and trailing bytes are rejected unless the value is extensible.

use bincode::config::{Configuration, Limit, LittleEndian, Varint};
use bincode::{Decode, Encode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use thiserror::Error;

use crate::limits::FRAME_INFLATED_BYTES_MAX;

/// Failure to decode a value.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("failed to decode {what}: {reason}")]
pub struct DecodeError {
    /// Description of the expected value.
    pub what: &'static str,
    /// Description of the failure.
    pub reason: String,
}

const CONFIG: Configuration<LittleEndian, Varint, Limit<FRAME_INFLATED_BYTES_MAX>> =
    bincode::config::standard().with_limit::<FRAME_INFLATED_BYTES_MAX>();

/// Encodes a value.
///
/// # Panics
/// Panics if the value exceeds [`FRAME_INFLATED_BYTES_MAX`]. The code that builds the value must prevent this.
#[must_use]
pub fn encode<T: Encode>(value: &T) -> Vec<u8> {
    bincode::encode_to_vec(value, CONFIG).expect("locally built values stay within the frame limit")
}

/// Encodes a value that implements only serde's `Serialize`, such as a type from another crate.
///
/// # Panics
/// Panics under the same condition as [`encode`].
#[must_use]
pub fn encode_serde<T: Serialize>(value: &T) -> Vec<u8> {
    bincode::serde::encode_to_vec(value, CONFIG)
        .expect("locally built values stay within the frame limit")
}

/// Decodes a value that occupies all of `bytes`. `what` describes the value in errors.
///
/// # Errors
/// Returns a [`DecodeError`] if the input is malformed, exceeds the allocation limit, or has trailing bytes.
pub fn decode<T: Decode<()>>(bytes: &[u8], what: &'static str) -> Result<T, DecodeError> {
    require_consumed(bytes, what, bincode::decode_from_slice(bytes, CONFIG))
}

/// Decodes a value at the start of `bytes`, and ignores the fields that a later version has appended to it.
///
/// # Errors
/// Returns a [`DecodeError`] if the input is malformed or exceeds the allocation limit.
pub fn decode_extensible<T: Decode<()>>(
    bytes: &[u8],
    what: &'static str,
) -> Result<T, DecodeError> {
    match bincode::decode_from_slice(bytes, CONFIG) {
        Ok((value, _)) => Ok(value),
        Err(error) => Err(DecodeError {
            what,
            reason: error.to_string(),
        }),
    }
}

/// Decodes a value from the start of `bytes`, and advances `bytes` past it. Returns `None` if it is malformed.
pub(crate) fn take<T: Decode<()>>(bytes: &mut &[u8]) -> Option<T> {
    let (value, used) = bincode::decode_from_slice(bytes, CONFIG).ok()?;
    *bytes = bytes.get(used..)?;
    Some(value)
}

/// Decodes a value that implements only serde's `Deserialize`, such as a type from another crate.
///
/// # Errors
/// Fails under the same conditions as [`decode`].
pub fn decode_serde<T: DeserializeOwned>(
    bytes: &[u8],
    what: &'static str,
) -> Result<T, DecodeError> {
    require_consumed(
        bytes,
        what,
        bincode::serde::decode_from_slice(bytes, CONFIG),
    )
}

fn require_consumed<T>(
    bytes: &[u8],
    what: &'static str,
    decoded: Result<(T, usize), bincode::error::DecodeError>,
) -> Result<T, DecodeError> {
    let (value, used) = decoded.map_err(|error| DecodeError {
        what,
        reason: error.to_string(),
    })?;
    if used != bytes.len() {
        return Err(DecodeError {
            what,
            reason: format!("{} trailing bytes", bytes.len() - used),
        });
    }

    Ok(value)
}
