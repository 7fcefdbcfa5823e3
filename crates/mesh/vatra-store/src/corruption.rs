//! Per-value checksums and corruption reports. The engines do not verify their pages on read, so the store does.

use std::fmt;

use thiserror::Error;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::space::Space;

/// Size in bytes of the checksum appended to each value.
pub(crate) const CHECKSUM_BYTES: usize = 8;

/// A stored row that differs from the row that was written.
///
/// A corrupt row is never served. It can be rebuilt or fetched from a peer.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub struct Corruption {
    /// The key space of the row.
    pub space: Space,
    /// The key as it was read from disk.
    pub key: Vec<u8>,
    /// The kind of corruption.
    pub kind: CorruptionKind,
}

/// The way in which a row is corrupt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CorruptionKind {
    /// The stored checksum does not match the key and value.
    Checksum,
    /// The key has the wrong length for its key space.
    Key,
    /// The value has the wrong layout for its key space.
    Value,
}

impl fmt::Display for Corruption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "row ")?;
        for byte in &self.key {
            write!(f, "{byte:02x}")?;
        }
        write!(f, " of {} {}", self.space, self.kind)
    }
}

impl fmt::Display for CorruptionKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            CorruptionKind::Checksum => "has an invalid checksum",
            CorruptionKind::Key => "has a malformed key",
            CorruptionKind::Value => "has a malformed value",
        })
    }
}

/// Computes the XXH3 checksum of a row. It covers the key space and key, so a misplaced value is detected too.
pub(crate) fn checksum(space: Space, key: &[u8], value: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let seed = xxh3_64_with_seed(key, space as u64);
    xxh3_64_with_seed(value, seed).to_le_bytes()
}

/// Verifies the checksum at the end of `stored` and returns the value without it.
pub(crate) fn verify_checksum<'a>(
    space: Space,
    key: &[u8],
    stored: &'a [u8],
) -> Result<&'a [u8], Corruption> {
    match stored.split_last_chunk::<CHECKSUM_BYTES>() {
        Some((value, sum)) if checksum(space, key, value) == *sum => Ok(value),
        _ => Err(Corruption {
            space,
            key: key.to_vec(),
            kind: CorruptionKind::Checksum,
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_bit_flip_in_key_or_value_is_detected() {
        let key = *b"key";
        let mut stored = b"some value".to_vec();
        stored.extend(checksum(Space::Ids, &key, &stored));
        assert_eq!(
            verify_checksum(Space::Ids, &key, &stored),
            Ok(&b"some value"[..])
        );
        assert!(verify_checksum(Space::Documents, &key, &stored).is_err());

        for bit in 0..stored.len() * 8 {
            let mut flipped = stored.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(
                verify_checksum(Space::Ids, &key, &flipped).is_err(),
                "bit {bit} of the value"
            );
        }

        for bit in 0..key.len() * 8 {
            let mut flipped = key;
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(
                verify_checksum(Space::Ids, &flipped, &stored).is_err(),
                "bit {bit} of the key"
            );
        }

        assert!(verify_checksum(Space::Ids, &key, b"short").is_err());
    }

    #[test]
    fn checksum_matches_golden_value() {
        assert_eq!(
            u64::from_le_bytes(checksum(Space::Stream, b"key", b"value")),
            11_813_501_541_731_139_798
        );
    }
}
