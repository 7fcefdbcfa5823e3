//! Deferred compression of entries, between the write-ahead log and the engine.
//!
//! Compressing one small entry with cold CPU caches takes longer than signing it. At a checkpoint, compression is off
//! the commit path, and several seconds' worth of entries share a warm dictionary. Readers may see either form and must
//! decode both.

use parking_lot::Mutex;
use vatra_protocol::pack::Packer;

use crate::corruption::verify_checksum;
use crate::engine::{Batch, Engine, EngineError, EngineKind, EngineSnapshot, Health, OpRef};
use crate::recent::put_checksummed;
use crate::space::Space;

/// A function that returns an equivalent, shorter encoding of an entry row, or `None` to leave the row unchanged.
pub type CompressEntry = fn(&mut Packer, &[u8]) -> Option<Vec<u8>>;

/// An engine wrapper that compresses entries as they are committed.
#[derive(Debug)]
pub(crate) struct CompressingEngine<E> {
    inner: E,
    compress: CompressEntry,
    packer: Mutex<Packer>,
}

impl<E> CompressingEngine<E> {
    pub(crate) fn new(below: E, compress: CompressEntry) -> CompressingEngine<E> {
        CompressingEngine {
            inner: below,
            compress,
            packer: Mutex::default(),
        }
    }

    /// Returns a copy of `batch` with its entries compressed.
    fn compressed(&self, batch: &Batch) -> Batch {
        let mut packer = self.packer.lock();
        let mut compressed = Batch::with_capacity(batch.len(), batch.byte_len());
        for OpRef { space, key, value } in batch.sorted() {
            let Some(stored) = value else {
                compressed.delete(space, key);
                continue;
            };

            // Verify the checksum first, so that a corrupt row is never given a valid one.
            if space == Space::Entries
                && let Ok(entry) = verify_checksum(space, key, stored)
                && let Some(shorter) = (self.compress)(&mut packer, entry)
            {
                put_checksummed(&mut compressed, space, key, &shorter);
            } else {
                compressed.put(space, key, stored);
            }
        }

        compressed
    }
}

impl<E: Engine> Engine for CompressingEngine<E> {
    fn commit(&self, batch: &Batch) -> Result<(), EngineError> {
        self.inner.commit(&self.compressed(batch))
    }

    fn snapshot(&self) -> Result<Box<dyn EngineSnapshot>, EngineError> {
        self.inner.snapshot()
    }

    fn health(&self) -> Health {
        self.inner.health()
    }

    fn kind(&self) -> EngineKind {
        self.inner.kind()
    }

    fn disk_bytes(&self) -> u64 {
        self.inner.disk_bytes()
    }

    fn compact(&self) -> Result<(), EngineError> {
        self.inner.compact()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::MemoryDisk;

    #[test]
    fn intact_entries_are_compressed_and_corrupt_ones_stay_corrupt() {
        let engine = CompressingEngine::new(MemoryDisk::new().open(), |_, row| {
            row.strip_suffix(b"!").map(Vec::from)
        });
        let mut batch = Batch::new();
        put_checksummed(&mut batch, Space::Entries, b"long", b"alert!");
        put_checksummed(&mut batch, Space::Entries, b"short", b"alert");
        put_checksummed(&mut batch, Space::Documents, b"other", b"alert!");
        batch.put(Space::Entries, b"damaged", b"alert!checksum");
        put_checksummed(&mut batch, Space::Entries, b"deleted", b"alert!");
        batch.delete(Space::Entries, b"deleted");
        engine.commit(&batch).unwrap();

        let snapshot = engine.snapshot().unwrap();
        let read = |space, key: &[u8]| {
            let stored = snapshot.get(space, key).unwrap()?;
            Some(
                verify_checksum(space, key, &stored).map_or("damaged".into(), |row| {
                    String::from_utf8_lossy(row).into_owned()
                }),
            )
        };
        assert_eq!(read(Space::Entries, b"long").as_deref(), Some("alert"));
        assert_eq!(read(Space::Entries, b"short").as_deref(), Some("alert"));
        assert_eq!(read(Space::Documents, b"other").as_deref(), Some("alert!"));
        assert_eq!(read(Space::Entries, b"damaged").as_deref(), Some("damaged"));
        assert_eq!(read(Space::Entries, b"deleted"), None);
    }
}
