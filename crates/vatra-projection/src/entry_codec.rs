//! Storage encoding of entries: header, signature and packed changes.

use vatra_model::entry::{HEADER_LEN, SIGNED_HEADER_LEN};
use vatra_model::limits::{ENTRY_BYTES_MAX, ENTRY_CHANGES_MAX};
use vatra_model::pack::{Packer, as_plain, plain_bytes};
use vatra_model::{Entry, EntryHash, EntryHeader};

use crate::error::Context;
use crate::{ProjectionError, Result};

/// Maximum size in bytes of an entry's changes, including the length prefix of each.
const CHANGES_BYTES_MAX: usize = ENTRY_BYTES_MAX + ENTRY_CHANGES_MAX * 36;

/// Maximum size in bytes of changes whose compression is left to [`compress_entry`].
///
/// Larger changes are compressed immediately, because they would fill the store's write-ahead log.
const DEFERRED_COMPRESSION_BYTES_MAX: usize = 16 * 1024;

/// Encodes `entry` for the store. Small entries are left uncompressed until the next checkpoint.
pub fn pack_entry(packer: &mut Packer, entry: &Entry) -> Vec<u8> {
    let changes = entry.encode_changes();
    let changes =
        if changes.len() <= DEFERRED_COMPRESSION_BYTES_MAX { as_plain(&changes) } else { packer.pack(&changes) };
    let mut bytes = Vec::with_capacity(SIGNED_HEADER_LEN + changes.len());
    bytes.extend_from_slice(&entry.header.encode());
    bytes.extend_from_slice(&entry.signature);
    bytes.extend_from_slice(&changes);
    bytes
}

/// Compresses a value that [`pack_entry`] left uncompressed, or returns `None` for any other value.
///
/// The store calls this at a checkpoint, off the commit path.
pub fn compress_entry(packer: &mut Packer, bytes: &[u8]) -> Option<Vec<u8>> {
    let (head, changes) = bytes.split_at_checked(SIGNED_HEADER_LEN)?;
    let plain = plain_bytes(changes).filter(|plain| plain.len() <= DEFERRED_COMPRESSION_BYTES_MAX)?;
    Some([head, &packer.pack(plain)].concat())
}

/// Decodes the header of a stored entry and computes the entry's hash.
pub fn unpack_header(bytes: &[u8]) -> Result<(EntryHeader, EntryHash)> {
    let head = bytes.first_chunk::<HEADER_LEN>().context("stored entry is truncated")?;
    let header = EntryHeader::decode(head)?;
    Ok((header, header.hash()))
}

/// Decodes a stored entry. The signature is not verified: that was done before the entry was stored.
pub fn unpack_entry(packer: &mut Packer, bytes: &[u8]) -> Result<Entry> {
    if bytes.len() <= SIGNED_HEADER_LEN {
        return Err(ProjectionError::corrupt("stored entry is truncated"));
    }
    let (header, _) = unpack_header(bytes)?;
    let signature = bytes[HEADER_LEN..SIGNED_HEADER_LEN].try_into().expect("signature should be 64 bytes");
    let changes = packer.unpack(&bytes[SIGNED_HEADER_LEN..], CHANGES_BYTES_MAX)?;
    Ok(Entry { header, signature, changes: Entry::decode_changes(&changes, header.change_count)? })
}

#[cfg(test)]
mod tests {
    use vatra_model::{Class, EntryDraft, Hlc, LogId, Realm, Secret, Seq};

    use super::*;

    #[test]
    fn entries_round_trip_with_and_without_compression() {
        let draft = EntryDraft {
            realm: Realm::OPS,
            log: LogId([1; 16]),
            seq: Seq(0),
            prev: EntryHash::ZERO,
            hlc: Hlc(9),
            class: Class::Routine,
            expires_hours: 0,
            key: None,
        };
        let mut packer = Packer::new();
        for length in [5_000, 50_000] {
            let changes = vec![b"short".to_vec(), vec![b'x'; length]];
            let checked =
                Entry::sign(&draft, changes, &Secret::from_seed(&[1; 32])).expect("input should be within limits");
            let journaled = pack_entry(&mut packer, checked.entry());
            let stored = compress_entry(&mut packer, &journaled).unwrap_or(journaled.clone());
            assert!(stored.len() < 600, "{} bytes", stored.len());
            assert_eq!(compress_entry(&mut packer, &stored), None, "a compressed entry must not be compressed again");
            for bytes in [journaled, stored] {
                assert_eq!(unpack_entry(&mut packer, &bytes).expect("packed entry should decode"), *checked.entry());
                assert_eq!(unpack_header(&bytes).expect("packed header should decode").1, checked.hash());
                assert!(unpack_entry(&mut packer, &bytes[..150]).is_err());
            }
        }
    }
}
