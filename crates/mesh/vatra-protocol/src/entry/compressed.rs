//! The compressed form of a large entry's changes, which is created once and then stored and relayed as it is
//! (docs/design/storage.md).

use std::sync::{Arc, OnceLock};

use bincode::{Decode, Encode};

use super::{Entry, EntryError, Slot};
use crate::limits::{ENTRY_BYTES_MAX, ENTRY_CHANGES_MAX};
use crate::pack;

/// Maximum size in bytes of an entry's encoded changes, including the length prefix or hash of each.
pub const ENCODED_CHANGES_BYTES_MAX: usize = ENTRY_BYTES_MAX + ENTRY_CHANGES_MAX * 36;
/// Maximum size in bytes of the encoded changes of a small entry. Small entries compress better together, in a frame.
pub const SMALL_CHANGES_BYTES_MAX: usize = 16 * 1024;

/// The output of [`Entry::encode_changes`] for a large entry, as a [packed value](crate::pack).
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct CompressedChanges(Arc<[u8]>);

impl CompressedChanges {
    /// Compresses the changes of `entry`. Returns `None` if they are small, sealed or incompressible.
    #[must_use]
    pub fn of(entry: &Entry) -> Option<CompressedChanges> {
        if entry.header.key.is_some()
            || entry.header.changes_len as usize <= SMALL_CHANGES_BYTES_MAX
        {
            return None;
        }
        CompressedChanges::from_packed(&pack::pack_frame(&entry.encode_changes())?)
    }

    /// Copies a packed value. Returns `None` unless it is one zstd frame that is shorter than its large content.
    #[must_use]
    pub fn from_packed(packed: &[u8]) -> Option<CompressedChanges> {
        content_len(packed).map(|_| CompressedChanges(packed.into()))
    }

    /// Returns the packed value.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Decompresses and decodes `count` changes, and subtracts their encoded size from `budget_bytes`.
    pub(crate) fn decode_changes(
        &self,
        count: u16,
        budget_bytes: &mut usize,
    ) -> Result<Vec<Slot>, EntryError> {
        let len = content_len(&self.0).ok_or(EntryError::Compression)?;
        *budget_bytes = budget_bytes
            .checked_sub(len)
            .ok_or(EntryError::Compression)?;
        let encoded = pack::unpack_frame(&self.0, len).ok_or(EntryError::Compression)?;
        Entry::decode_changes(&encoded, count)
    }
}

/// Returns the declared size of the content, if it is valid for [`CompressedChanges`].
///
/// The quota counts the content, so the compressed form must be the shorter of the two, and must not be padded.
fn content_len(packed: &[u8]) -> Option<usize> {
    let valid = SMALL_CHANGES_BYTES_MAX.max(packed.len()) + 1..=ENCODED_CHANGES_BYTES_MAX;
    pack::unpacked_len(packed).filter(|len| valid.contains(len) && pack::is_single_frame(packed))
}

/// A lazily computed [`CompressedChanges`]. All values are equal, because the compressed form is not part of an entry.
#[derive(Clone, Debug, Default)]
pub(super) struct CompressionCache(pub(super) OnceLock<Option<CompressedChanges>>);

impl PartialEq for CompressionCache {
    fn eq(&self, _: &CompressionCache) -> bool {
        true
    }
}

impl Eq for CompressionCache {}
