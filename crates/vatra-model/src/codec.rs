//! The one place that encodes wire messages and stored values with bincode, always under a limit.
//!
//! bincode 2 without a limit lets ten hostile bytes ask for a terabyte; with one it refuses them.
//! Little endian, variable-length integers, trailing bytes refused; golden files pin the form.

use bincode::config::{Configuration, Limit, LittleEndian, Varint};
use bincode::{Decode, Encode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use thiserror::Error;

use crate::limits::FRAME_INFLATED_BYTES_MAX;

/// Bytes are not the value they should be. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("failed to decode {what}: {reason}")]
pub struct DecodeError {
    /// The kind of value that was expected.
    pub what: &'static str,
    /// What is wrong with the bytes.
    pub reason: String,
}

const CONFIG: Configuration<LittleEndian, Varint, Limit<FRAME_INFLATED_BYTES_MAX>> =
    bincode::config::standard().with_limit::<FRAME_INFLATED_BYTES_MAX>();

/// The value as bytes.
///
/// # Panics
/// If the value is larger than [`FRAME_INFLATED_BYTES_MAX`], which its builder must prevent.
#[must_use]
pub fn encode<T: Encode>(value: &T) -> Vec<u8> {
    bincode::encode_to_vec(value, CONFIG).expect("locally built values stay within the frame limit")
}

/// The same of a value that is defined elsewhere and known only to serde.
///
/// # Panics
/// As [`encode`].
#[must_use]
pub fn encode_serde<T: Serialize>(value: &T) -> Vec<u8> {
    bincode::serde::encode_to_vec(value, CONFIG).expect("locally built values stay within the frame limit")
}

/// The value of these bytes; all of them must belong to it.
///
/// # Errors
/// [`DecodeError`] if they are malformed, ask for more than the limit, or go on after the value.
pub fn decode<T: Decode<()>>(bytes: &[u8], what: &'static str) -> Result<T, DecodeError> {
    require_consumed(bytes, what, bincode::decode_from_slice(bytes, CONFIG))
}

/// The same of a value that is defined elsewhere and known only to serde.
///
/// # Errors
/// As [`decode`].
pub fn decode_serde<T: DeserializeOwned>(bytes: &[u8], what: &'static str) -> Result<T, DecodeError> {
    require_consumed(bytes, what, bincode::serde::decode_from_slice(bytes, CONFIG))
}

fn require_consumed<T>(
    bytes: &[u8],
    what: &'static str,
    decoded: Result<(T, usize), bincode::error::DecodeError>,
) -> Result<T, DecodeError> {
    let (value, used) = decoded.map_err(|error| DecodeError { what, reason: error.to_string() })?;
    if used != bytes.len() {
        return Err(DecodeError { what, reason: format!("{} trailing bytes", bytes.len() - used) });
    }
    Ok(value)
}
