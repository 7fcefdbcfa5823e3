//! Decoding of text files.
//!
//! A byte order mark names the encoding of a file. Without one, the file is in UTF-8 unless the caller names another
//! encoding. Nothing is guessed: in the wrong code page, a domain name is somebody else's.

use std::borrow::Cow;

pub use encoding_rs::Encoding;
use encoding_rs::UTF_8;
use thiserror::Error;

/// A file has bytes that are invalid in its encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("line {line} is not valid {encoding}; save the file as UTF-8")]
pub struct InvalidText {
    /// The first line with such bytes, starting at 1.
    pub line: usize,
    /// Their column in characters, starting at 1.
    pub column: usize,
    /// Name of the encoding in which the file was read.
    pub encoding: &'static str,
}

/// A name is not that of an encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error(
    "unknown encoding: expected a name such as utf-8, utf-16le, windows-1250, windows-1251 or windows-1257"
)]
pub struct UnknownEncoding;

/// Returns the encoding that has `name` in the WHATWG Encoding Standard.
///
/// # Errors
/// Fails if there is none.
pub fn find(name: &str) -> Result<&'static Encoding, UnknownEncoding> {
    Encoding::for_label_no_replacement(name.as_bytes()).ok_or(UnknownEncoding)
}

/// Decodes a file, and removes its byte order mark.
///
/// # Errors
/// Fails at the first invalid byte. The error does not quote the file, which may be secret.
pub fn decode<'a>(
    bytes: &'a [u8],
    encoding: Option<&'static Encoding>,
) -> Result<Cow<'a, str>, InvalidText> {
    let (text, used, has_errors) = encoding.unwrap_or(UTF_8).decode(bytes);
    if !has_errors {
        return Ok(text);
    }

    let valid = text
        .split(char::REPLACEMENT_CHARACTER)
        .next()
        .unwrap_or_default();
    let last_line = valid.rsplit('\n').next().unwrap_or_default();
    Err(InvalidText {
        line: valid.matches('\n').count() + 1,
        column: last_line.chars().count() + 1,
        encoding: used.name(),
    })
}

/// Like [`decode`], but replaces invalid bytes with U+FFFD.
///
/// Use it for the first bytes of a file, which can end within a character, and for downloads, which nobody can correct.
#[must_use]
pub fn decode_lossy<'a>(bytes: &'a [u8], encoding: Option<&'static Encoding>) -> Cow<'a, str> {
    encoding.unwrap_or(UTF_8).decode(bytes).0
}
