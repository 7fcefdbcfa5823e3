//! Bounded CBOR decoding on top of minicbor. Each error names the item that failed to decode.
//!
//! Changes, certificates, charters and bundles share these functions. The last three convert the [`ChangeError`] to their
//! own error type.

use minicbor::Decoder;
use minicbor::data::Type;
use thiserror::Error;

/// Failure to decode a change. The entry is still stored and relayed, but the change has no effect.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[expect(missing_docs, reason = "undocumented fields are self-explanatory")]
pub enum ChangeError {
    /// An item is not CBOR of the expected type.
    #[error("malformed change: {what}")]
    Malformed { what: &'static str },
    /// An item exceeds its length limit, or a fixed-length item has the wrong length.
    #[error("invalid change: {what} has length {found}, but the limit is {limit}")]
    TooLong {
        what: &'static str,
        limit: usize,
        found: usize,
    },
    /// A required item is missing.
    #[error("invalid change: missing {what}")]
    Missing { what: &'static str },
    /// A list is unsorted or contains duplicates.
    #[error("invalid change: {what} must be sorted and free of duplicates")]
    Unsorted { what: &'static str },
}

/// Reads a definite-length text string of at most `max` bytes.
pub fn text<'b>(
    d: &mut Decoder<'b>,
    what: &'static str,
    max: usize,
) -> Result<&'b str, ChangeError> {
    let text = d.str().map_err(|_| ChangeError::Malformed { what })?;
    if text.len() > max {
        return Err(ChangeError::TooLong {
            what,
            limit: max,
            found: text.len(),
        });
    }
    Ok(text)
}

/// Reads a definite-length text string of at most `max` bytes that contains no control characters.
///
/// # Errors
/// Fails if the item has another type, is too long or contains a control character.
pub fn line<'b>(
    d: &mut Decoder<'b>,
    what: &'static str,
    max: usize,
) -> Result<&'b str, ChangeError> {
    let line = text(d, what, max)?;
    if line.chars().any(char::is_control) {
        return Err(ChangeError::Malformed { what });
    }
    Ok(line)
}

/// Reads a definite-length byte string of at most `max` bytes.
///
/// # Errors
/// Fails if the item has another type or is too long.
pub fn bytes<'b>(
    d: &mut Decoder<'b>,
    what: &'static str,
    max: usize,
) -> Result<&'b [u8], ChangeError> {
    let bytes = d.bytes().map_err(|_| ChangeError::Malformed { what })?;
    bounded(bytes.len() as u64, what, max)?;
    Ok(bytes)
}

/// Reads a definite-length byte string of exactly `N` bytes.
///
/// # Errors
/// Fails if the item has another type or length.
pub fn fixed<const N: usize>(
    d: &mut Decoder<'_>,
    what: &'static str,
) -> Result<[u8; N], ChangeError> {
    let bytes = d.bytes().map_err(|_| ChangeError::Malformed { what })?;
    bytes.try_into().map_err(|_| ChangeError::TooLong {
        what,
        limit: N,
        found: bytes.len(),
    })
}

/// Reads the header of a definite-length array of at most `max` items and returns its length.
///
/// # Errors
/// Fails if the item has another type or is too long.
pub fn array(d: &mut Decoder<'_>, what: &'static str, max: usize) -> Result<usize, ChangeError> {
    let len = d
        .array()
        .ok()
        .flatten()
        .ok_or(ChangeError::Malformed { what })?;
    bounded(len, what, max)
}

/// Reads the header of a definite-length array of exactly `len` items.
///
/// # Errors
/// Fails if the item has another type or length.
pub fn tuple(d: &mut Decoder<'_>, what: &'static str, len: usize) -> Result<(), ChangeError> {
    if array(d, what, len)? != len {
        return Err(ChangeError::Malformed { what });
    }
    Ok(())
}

/// Reads the header of a definite-length map of at most `max` pairs and returns its length.
pub fn map(d: &mut Decoder<'_>, what: &'static str, max: usize) -> Result<usize, ChangeError> {
    let len = d
        .map()
        .ok()
        .flatten()
        .ok_or(ChangeError::Malformed { what })?;
    bounded(len, what, max)
}

/// Returns `items` if they are in strictly ascending order.
///
/// # Errors
/// Fails if they are unsorted or contain duplicates.
pub fn sorted<T: Ord>(items: Vec<T>, what: &'static str) -> Result<Vec<T>, ChangeError> {
    if items.is_sorted_by(|a, b| a < b) {
        Ok(items)
    } else {
        Err(ChangeError::Unsorted { what })
    }
}

fn bounded(len: u64, what: &'static str, max: usize) -> Result<usize, ChangeError> {
    match usize::try_from(len) {
        Ok(len) if len <= max => Ok(len),
        _ => Err(ChangeError::TooLong {
            what,
            limit: max,
            found: usize::try_from(len).unwrap_or(usize::MAX),
        }),
    }
}

/// Reads an unsigned integer.
///
/// # Errors
/// Fails if the item has another type.
pub fn unsigned(d: &mut Decoder<'_>, what: &'static str) -> Result<u64, ChangeError> {
    d.u64().map_err(|_| ChangeError::Malformed { what })
}

/// Consumes the next item if it is null, and returns whether it was.
///
/// # Errors
/// Fails at the end of the input.
pub fn is_null(d: &mut Decoder<'_>, what: &'static str) -> Result<bool, ChangeError> {
    let malformed = |_| ChangeError::Malformed { what };
    if d.datatype().map_err(malformed)? != Type::Null {
        return Ok(false);
    }

    d.null().map_err(malformed)?;
    Ok(true)
}

/// Checks that the decoder has consumed all `len` bytes of its input.
///
/// # Errors
/// Fails if bytes remain.
pub fn end(d: &Decoder<'_>, len: usize) -> Result<(), ChangeError> {
    if d.position() != len {
        return Err(ChangeError::Malformed {
            what: "trailing bytes",
        });
    }
    Ok(())
}

/// Maximum nesting depth of an unknown value.
const SKIP_DEPTH_MAX: usize = 8;

/// Skips one value. Nesting is limited so that untrusted input cannot overflow the stack.
pub fn skip(d: &mut Decoder<'_>, what: &'static str) -> Result<(), ChangeError> {
    skip_at(d, what, SKIP_DEPTH_MAX)
}

fn skip_at(d: &mut Decoder<'_>, what: &'static str, depth: usize) -> Result<(), ChangeError> {
    let malformed = ChangeError::Malformed { what };
    let Some(depth) = depth.checked_sub(1) else {
        return Err(malformed);
    };

    match d.datatype().map_err(|_| ChangeError::Malformed { what })? {
        Type::Array => {
            for _ in 0..array(d, what, 4096)? {
                skip_at(d, what, depth)?;
            }
            Ok(())
        }
        Type::Map => {
            for _ in 0..map(d, what, 4096)? {
                skip_at(d, what, depth)?;
                skip_at(d, what, depth)?;
            }
            Ok(())
        }
        Type::ArrayIndef | Type::MapIndef | Type::BytesIndef | Type::StringIndef | Type::Tag => {
            Err(malformed)
        }
        _ => d.skip().map_err(|_| malformed),
    }
}
