//! Compression of frames and stored entries. Signatures never cover the compressed form.
//!
//! A packed value is a tag byte followed by the data. Tag 0 is uncompressed, tag 1 is zstd (RFC 8878), and tag 2 is
//! zstd with the `alert-1` dictionary, whose id appears in the zstd frame header.

use thiserror::Error;
use zstd::bulk::{Compressor, Decompressor};

/// Dictionary trained on alert changes. Every zstd frame that uses it includes its id.
const DICTIONARY: &[u8] = include_bytes!("../dict/alert-1.zdict");

const PLAIN: u8 = 0;
const ZSTD: u8 = 1;
const ZSTD_DICTIONARY: u8 = 2;

/// Minimum size in bytes at which a value is compressed.
const PACK_BYTES_MIN: usize = 64;
/// Maximum size in bytes at which the dictionary is used. Larger values have enough redundancy of their own.
const DICTIONARY_BYTES_MAX: usize = 16 * 1024;
/// zstd level for large values on a latency-critical path, such as a commit or push.
const LEVEL_FAST: i32 = 1;
/// zstd level for small values, and for large values where size matters more than latency.
const LEVEL_TIGHT: i32 = 3;

/// Failure to decompress a packed value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum UnpackError {
    /// The input has an unknown tag.
    #[error(
        "unknown compression format {0}: the data is corrupt, or needs a later version of Vatra"
    )]
    Tag(u8),
    /// The input is empty, is corrupt or decompresses to more than the limit.
    #[error("the compressed data is corrupt or expands to more than {limit} bytes")]
    Corrupt {
        /// Maximum decompressed size in bytes.
        limit: usize,
    },
}

/// Trade-off between speed and compression ratio for large values.
#[derive(Clone, Copy)]
enum Effort {
    Fast,
    Tight,
}

/// Reusable compression and decompression contexts. Keep one per thread.
pub struct Packer {
    compress: Compressor<'static>,
    compress_tight: Compressor<'static>,
    compress_with_dictionary: Compressor<'static>,
    decompress: Decompressor<'static>,
    decompress_with_dictionary: Decompressor<'static>,
}

impl Default for Packer {
    fn default() -> Self {
        Packer::new()
    }
}

impl Packer {
    /// Creates a packer, which needs about 2 MiB of working memory.
    #[must_use]
    pub fn new() -> Packer {
        let expectation = "the zstd settings and the built-in dictionary are valid";
        Packer {
            compress: Compressor::new(LEVEL_FAST).expect(expectation),
            compress_tight: Compressor::new(LEVEL_TIGHT).expect(expectation),
            compress_with_dictionary: Compressor::with_dictionary(LEVEL_TIGHT, DICTIONARY)
                .expect(expectation),
            decompress: Decompressor::new().expect(expectation),
            decompress_with_dictionary: Decompressor::with_dictionary(DICTIONARY)
                .expect(expectation),
        }
    }

    /// Compresses `bytes`, favouring speed. The output is at most one byte longer than the input.
    #[must_use]
    pub fn pack(&mut self, bytes: &[u8]) -> Vec<u8> {
        self.pack_with(bytes, Effort::Fast)
    }

    /// Compresses `bytes`, favouring size. Intended for bulk transfers over low-bandwidth links.
    #[must_use]
    pub fn pack_tight(&mut self, bytes: &[u8]) -> Vec<u8> {
        self.pack_with(bytes, Effort::Tight)
    }

    fn pack_with(&mut self, bytes: &[u8], effort: Effort) -> Vec<u8> {
        let (tag, packed) = match bytes.len() {
            0..PACK_BYTES_MIN => (PLAIN, None),
            PACK_BYTES_MIN..=DICTIONARY_BYTES_MAX => (
                ZSTD_DICTIONARY,
                self.compress_with_dictionary.compress(bytes).ok(),
            ),
            _ => match effort {
                Effort::Fast => (ZSTD, self.compress.compress(bytes).ok()),
                Effort::Tight => (ZSTD, self.compress_tight.compress(bytes).ok()),
            },
        };
        match packed {
            Some(packed) if packed.len() < bytes.len() => prefixed(tag, &packed),
            _ => prefixed(PLAIN, bytes),
        }
    }

    /// Decompresses a packed value to at most `limit` bytes.
    ///
    /// # Errors
    /// Returns an [`UnpackError`] if the input is corrupt, exceeds `limit`, or uses an unknown format.
    pub fn unpack(&mut self, packed: &[u8], limit: usize) -> Result<Vec<u8>, UnpackError> {
        let corrupt = UnpackError::Corrupt { limit };
        let (&tag, rest) = packed.split_first().ok_or(corrupt)?;
        match tag {
            PLAIN if rest.len() <= limit => Ok(rest.to_vec()),
            PLAIN => Err(corrupt),
            ZSTD | ZSTD_DICTIONARY => {
                // Check the declared size before allocating, so that a decompression bomb costs nothing.
                let claimed = zstd::zstd_safe::get_frame_content_size(rest)
                    .ok()
                    .flatten()
                    .ok_or(corrupt)?;
                let len = usize::try_from(claimed)
                    .ok()
                    .filter(|&len| len <= limit)
                    .ok_or(corrupt)?;

                let decompress = if tag == ZSTD {
                    &mut self.decompress
                } else {
                    &mut self.decompress_with_dictionary
                };
                let bytes = decompress.decompress(rest, len).map_err(|_| corrupt)?;
                if bytes.len() == len {
                    Ok(bytes)
                } else {
                    Err(corrupt)
                }
            }
            _ => Err(UnpackError::Tag(tag)),
        }
    }
}

/// Compresses a large value as one zstd frame without a dictionary. It needs no [`Packer`], whose contexts save little here.
pub(crate) fn pack_frame(bytes: &[u8]) -> Option<Vec<u8>> {
    zstd::bulk::compress(bytes, LEVEL_FAST)
        .ok()
        .map(|frame| prefixed(ZSTD, &frame))
}

/// Decompresses the output of [`pack_frame`], whose content must have exactly `len` bytes.
pub(crate) fn unpack_frame(packed: &[u8], len: usize) -> Option<Vec<u8>> {
    zstd::bulk::decompress(packed.strip_prefix(&[ZSTD])?, len)
        .ok()
        .filter(|bytes| bytes.len() == len)
}

/// Wraps `bytes` as an uncompressed packed value, which avoids the cost of compression.
#[must_use]
pub fn as_plain(bytes: &[u8]) -> Vec<u8> {
    prefixed(PLAIN, bytes)
}

/// Returns the content of an uncompressed packed value, or `None` if it is compressed.
#[must_use]
pub fn plain_bytes(packed: &[u8]) -> Option<&[u8]> {
    packed.strip_prefix(&[PLAIN])
}

/// Returns the size in bytes that a packed value declares for its content, or `None` if the value is malformed.
#[must_use]
pub fn unpacked_len(packed: &[u8]) -> Option<usize> {
    match packed.split_first()? {
        (&PLAIN, rest) => Some(rest.len()),
        (_, rest) => usize::try_from(zstd::zstd_safe::get_frame_content_size(rest).ok()??).ok(),
    }
}

/// Returns the length of the compressed value at the start of `bytes`, or `None` if there is none.
#[must_use]
pub fn compressed_len(bytes: &[u8]) -> Option<usize> {
    let (&(ZSTD | ZSTD_DICTIONARY), frame) = bytes.split_first()? else {
        return None;
    };
    Some(1 + zstd::zstd_safe::find_frame_compressed_size(frame).ok()?)
}

/// Returns whether a packed value consists of exactly one zstd frame without a dictionary.
pub(crate) fn is_single_frame(packed: &[u8]) -> bool {
    packed
        .strip_prefix(&[ZSTD])
        .is_some_and(|rest| zstd::zstd_safe::find_frame_compressed_size(rest) == Ok(rest.len()))
}

impl std::fmt::Debug for Packer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Packer")
    }
}

fn prefixed(tag: u8, bytes: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(bytes.len() + 1);
    out.push(tag);
    out.extend_from_slice(bytes);
    out
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn decompressed_size_is_limited() {
        let limit = 10_000;
        let mut packer = Packer::new();
        let packed = packer.pack(&vec![0; limit + 1]);
        assert!(packed.len() < limit);
        assert_eq!(
            packer.unpack(&packed, limit),
            Err(UnpackError::Corrupt { limit })
        );
    }

    #[test]
    fn unknown_tags_are_rejected() {
        assert!(Packer::new().unpack(&[], 10).is_err());
        assert_eq!(
            Packer::new().unpack(&[9, 1, 2], 10),
            Err(UnpackError::Tag(9))
        );
    }

    proptest! {
        #[test]
        fn packing_round_trips(
            bytes in prop::collection::vec(any::<u8>(), 0..3000),
            repeat in 1..20_usize,
        ) {
            let bytes = bytes.repeat(repeat);
            let mut packer = Packer::new();
            let packed = packer.pack(&bytes);
            prop_assert!(packed.len() <= bytes.len() + 1);
            prop_assert_eq!(packer.unpack(&packed, bytes.len()), Ok(bytes));
        }

        #[test]
        fn arbitrary_bytes_never_panic(
            bytes in prop::collection::vec(any::<u8>(), 0..400),
            tag in 0..4_u8,
        ) {
            let mut framed = vec![tag];
            framed.extend(&bytes);
            let _ = Packer::new().unpack(&framed, 100_000);
        }
    }
}
