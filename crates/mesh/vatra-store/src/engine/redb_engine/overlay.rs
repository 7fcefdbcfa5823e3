//! Copy-on-write overlay that lets redb read a file without modifying it.
//!
//! redb must write before it can read: opening a file that was not closed cleanly updates its header and may run
//! recovery. On a disk that rejects writes, those writes go to memory and are discarded when the file is closed.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fmt;
use std::io;

use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use redb::{BackendError, StorageBackend};

/// Size in bytes of an overlay block, equal to redb's page size.
const BLOCK_BYTES: usize = 4096;

/// A read-only file with in-memory modifications on top.
pub(super) struct Overlay<B> {
    base: B,
    state: RwLock<State>,
}

struct State {
    len: u64,
    /// The length of the base file that is still visible where the overlay has no block.
    base_len: u64,
    /// Modified blocks, by block number.
    blocks: BTreeMap<u64, Box<[u8; BLOCK_BYTES]>>,
    is_closed: bool,
}

impl<B: StorageBackend> Overlay<B> {
    /// Creates an overlay on the current contents of `base`.
    ///
    /// # Errors
    /// Fails if the file is empty or its length cannot be read.
    pub(super) fn new(base: B) -> io::Result<Overlay<B>> {
        let len = base.len()?;
        if len == 0 {
            // redb would initialise a new database, and an empty store would be served.
            return Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                "the file is empty",
            ));
        }

        let state = State {
            len,
            base_len: len,
            blocks: BTreeMap::new(),
            is_closed: false,
        };
        Ok(Overlay {
            base,
            state: RwLock::new(state),
        })
    }

    /// Locks the state for a whole read, so that no read is in progress once the file is closed and may change.
    fn open_state(&self) -> io::Result<RwLockReadGuard<'_, State>> {
        let state = self.state.read();
        if state.is_closed {
            Err(io::Error::other("the file is closed"))
        } else {
            Ok(state)
        }
    }

    fn state_mut(&self) -> RwLockWriteGuard<'_, State> {
        self.state.write()
    }

    /// Reads from the base file, and fills the bytes past `base_len` with zeros.
    fn read_base(&self, base_len: u64, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let available = usize::try_from(base_len.saturating_sub(offset))
            .unwrap_or(usize::MAX)
            .min(out.len());
        let (own, past) = out.split_at_mut(available);
        past.fill(0);

        if own.is_empty() {
            Ok(())
        } else {
            self.base.read(offset, own)
        }
    }
}

/// Splits a byte range at block boundaries. Yields the block number, the offset in it and the range in the buffer.
fn split_by_block(
    offset: u64,
    len: usize,
) -> impl Iterator<Item = (u64, usize, std::ops::Range<usize>)> {
    let mut done = 0;
    std::iter::from_fn(move || {
        let at = offset + done as u64;
        let within = usize::try_from(at % BLOCK_BYTES as u64)
            .expect("offset should be less than the block size");
        let count = (BLOCK_BYTES - within).min(len - done);
        let piece = (at / BLOCK_BYTES as u64, within, done..done + count);
        done += count;
        (count > 0).then_some(piece)
    })
}

impl<B: StorageBackend> StorageBackend for Overlay<B> {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.open_state()?.len)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let state = self.open_state()?;
        if offset
            .checked_add(out.len() as u64)
            .is_none_or(|end| end > state.len)
        {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }

        // Skip the disk if the overlay covers the range, so that the read succeeds even if the disk fails reads.
        let is_covered = split_by_block(offset, out.len())
            .all(|(number, ..)| state.blocks.contains_key(&number));
        if !is_covered {
            self.read_base(state.base_len, offset, out)?;
        }

        for (number, within, range) in split_by_block(offset, out.len()) {
            if let Some(block) = state.blocks.get(&number) {
                let count = range.len();
                out[range].copy_from_slice(&block[within..within + count]);
            }
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        let mut state = self.state_mut();
        if len < state.len {
            let kept = len.div_ceil(BLOCK_BYTES as u64);
            state.blocks.split_off(&kept);
            let last = len / BLOCK_BYTES as u64;
            let within = len % BLOCK_BYTES as u64;
            if let Some(block) = state.blocks.get_mut(&last) {
                block
                    [usize::try_from(within).expect("offset should be less than the block size")..]
                    .fill(0);
            }

            state.base_len = state.base_len.min(len);
        }

        state.len = len;
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let mut state = self.state_mut();
        let base_len = state.base_len;
        for (number, within, range) in split_by_block(offset, data.len()) {
            let block = match state.blocks.entry(number) {
                Entry::Occupied(block) => block.into_mut(),
                Entry::Vacant(free) => {
                    let mut block = Box::new([0; BLOCK_BYTES]);
                    if range.len() < BLOCK_BYTES {
                        self.read_base(base_len, number * BLOCK_BYTES as u64, &mut block[..])?;
                    }
                    free.insert(block)
                }
            };
            block[within..within + range.len()].copy_from_slice(&data[range]);
        }

        state.len = state.len.max(offset + data.len() as u64);
        Ok(())
    }

    fn close(&self) -> Result<(), BackendError> {
        let mut state = self.state_mut();
        state.is_closed = true;
        state.blocks.clear();
        self.base.close()
    }
}

impl<B> fmt::Debug for Overlay<B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Overlay").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use redb::backends::InMemoryBackend;

    use super::*;

    /// Applies the same modifications to a plain file and to an overlay, and compares their contents.
    #[test]
    fn overlay_matches_plain_file_and_leaves_base_unchanged() {
        let base: Vec<u8> = (0..5 * BLOCK_BYTES)
            .map(|index| (index % 251) as u8)
            .collect();
        let file = |bytes: &[u8]| {
            let file = InMemoryBackend::new();
            file.set_len(bytes.len() as u64).unwrap();
            file.write(0, bytes).unwrap();
            file
        };

        let plain = file(&base);
        let overlay = Overlay::new(file(&base)).unwrap();
        let same = |step: &str| {
            let len = usize::try_from(plain.len().unwrap()).unwrap();
            assert_eq!(overlay.len().unwrap(), len as u64, "{step}");

            let mut expected = vec![0; len];
            let mut found = vec![1; len];
            plain.read(0, &mut expected).unwrap();
            overlay.read(0, &mut found).unwrap();
            assert!(expected == found, "{step}");

            let from = len / 3;
            let to = len / 3 + len / 2;
            overlay.read(from as u64, &mut found[from..to]).unwrap();
            assert!(expected == found, "{step}: partial read");
        };

        let both = |change: &dyn Fn(&dyn StorageBackend)| {
            change(&plain);
            change(&overlay);
        };

        same("untouched");
        both(&|file| file.write(10, &[7; 300]).unwrap());
        same("partial block");
        both(&|file| {
            file.write(BLOCK_BYTES as u64 - 3, &[8; 2 * BLOCK_BYTES])
                .unwrap()
        });
        same("across blocks");
        both(&|file| file.set_len(2 * BLOCK_BYTES as u64 + 5).unwrap());

        same("truncated");
        both(&|file| file.set_len(7 * BLOCK_BYTES as u64).unwrap());
        same("extended after truncation");
        both(&|file| file.write(6 * BLOCK_BYTES as u64 + 1, &[9; 5]).unwrap());
        same("past the end of the base file");

        let mut below = vec![0; base.len()];
        overlay.base.read(0, &mut below).unwrap();
        assert!(below == base);
        let mut past = [0; 2];
        assert!(overlay.read(7 * BLOCK_BYTES as u64 - 1, &mut past).is_err());

        overlay.close().unwrap();
        assert!(
            overlay.read(0, &mut past).is_err(),
            "reads must fail after close"
        );
    }

    #[test]
    fn empty_file_is_rejected() {
        assert!(Overlay::new(InMemoryBackend::new()).is_err());
    }
}
