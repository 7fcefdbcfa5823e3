//! Storage encoding of entries: header, signature and packed changes.

use vatra_protocol::entry::{
    CompressedChanges, ENCODED_CHANGES_BYTES_MAX, HEADER_LEN, SIGNED_HEADER_LEN,
    SMALL_CHANGES_BYTES_MAX,
};
use vatra_protocol::limits::ENTRY_CHANGES_MAX;
use vatra_protocol::pack::{Packer, as_plain, compressed_len, plain_bytes};
use vatra_protocol::{Entry, EntryHash, EntryHeader};

use crate::error::Context;
use crate::{ProjectionError, Result};

/// Encodes `entry` for the store, with its changes in the `compressed` form if there is one.
///
/// Large entries are compressed before their commit, because they would fill the store's write-ahead log. Small ones are
/// left to [`compress_entry`].
pub fn pack_entry(entry: &Entry, compressed: Option<&CompressedChanges>) -> Vec<u8> {
    let row = |changes: &[u8]| [&entry.header.encode()[..], &entry.signature, changes].concat();
    compressed.map_or_else(
        || row(&as_plain(&entry.encode_changes())),
        |compressed| row(compressed.as_bytes()),
    )
}

/// Returns the compressed changes of a stored entry, if it has some that can be sent to a peer as they are.
pub fn compressed_changes(bytes: &[u8]) -> Option<CompressedChanges> {
    CompressedChanges::from_packed(bytes.get(SIGNED_HEADER_LEN..)?)
}

/// Compresses a value that [`pack_entry`] left uncompressed, or returns `None` for any other value.
///
/// The store calls this at a checkpoint, off the commit path.
pub fn compress_entry(packer: &mut Packer, bytes: &[u8]) -> Option<Vec<u8>> {
    let (head, changes) = bytes.split_at_checked(SIGNED_HEADER_LEN)?;
    // Each change has a length prefix of four bytes.
    let plain = plain_bytes(changes)
        .filter(|plain| plain.len() <= SMALL_CHANGES_BYTES_MAX + 4 * ENTRY_CHANGES_MAX)?;
    Some([head, &packer.pack(plain)].concat())
}

/// Decodes the header of a stored entry and computes the entry's hash.
pub fn unpack_header(bytes: &[u8]) -> Result<(EntryHeader, EntryHash)> {
    let head = bytes
        .first_chunk::<HEADER_LEN>()
        .context("stored entry is truncated")?;
    let header = EntryHeader::decode(head)?;
    Ok((header, header.hash()))
}

/// Decodes a stored entry. The signature is not verified: that was done before the entry was stored.
pub fn unpack_entry(packer: &mut Packer, bytes: &[u8]) -> Result<Entry> {
    if bytes.len() <= SIGNED_HEADER_LEN {
        return Err(ProjectionError::corrupt("stored entry is truncated"));
    }

    let (header, _) = unpack_header(bytes)?;
    let signature = bytes[HEADER_LEN..SIGNED_HEADER_LEN]
        .try_into()
        .expect("signature should be 64 bytes");
    let changes = packer.unpack(&bytes[SIGNED_HEADER_LEN..], ENCODED_CHANGES_BYTES_MAX)?;
    Ok(Entry {
        header,
        signature,
        changes: Entry::decode_changes(&changes, header.change_count)?,
    })
}

/// Maximum size of a stored entry in bytes, with room for the framing of incompressible data.
pub const PACKED_ENTRY_BYTES_MAX: usize = SIGNED_HEADER_LEN + ENCODED_CHANGES_BYTES_MAX + 1024;

/// Returns the length of what looks like a stored entry at the start of `bytes`. Only its signature can prove it.
pub fn packed_entry_len(bytes: &[u8]) -> Option<usize> {
    let header = EntryHeader::decode(bytes.first_chunk()?).ok()?;
    if !(1..=ENTRY_CHANGES_MAX).contains(&header.change_count.into())
        || header.changes_len as usize > ENCODED_CHANGES_BYTES_MAX
    {
        return None;
    }

    let changes = bytes.get(SIGNED_HEADER_LEN..)?;
    let len = match plain_bytes(changes) {
        Some(plain) => 1 + Entry::encoded_changes_len(plain, header.change_count)?,
        None => compressed_len(changes)?,
    };
    Some(SIGNED_HEADER_LEN + len)
}

#[cfg(test)]
mod tests {
    use vatra_protocol::{Class, EntryDraft, Hlc, LogId, Realm, Secret, Seq};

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
            key: None,
        };

        let mut packer = Packer::new();
        for length in [5_000, 50_000] {
            let changes = vec![b"short".to_vec(), vec![b'x'; length]];
            let checked = Entry::sign(&draft, changes, &Secret::from_seed(&[1; 32]))
                .expect("input should be within limits");
            let journaled = pack_entry(checked.entry(), checked.compressed_changes());
            let stored = compress_entry(&mut packer, &journaled).unwrap_or(journaled.clone());
            assert!(stored.len() < 600, "{} bytes", stored.len());
            assert_eq!(
                compress_entry(&mut packer, &stored),
                None,
                "a compressed entry must not be compressed again"
            );

            for bytes in [journaled, stored] {
                assert_eq!(
                    unpack_entry(&mut packer, &bytes).expect("packed entry should decode"),
                    *checked.entry()
                );
                assert_eq!(
                    unpack_header(&bytes)
                        .expect("packed header should decode")
                        .1,
                    checked.hash()
                );
                assert!(unpack_entry(&mut packer, &bytes[..150]).is_err());
            }
        }
    }
}
