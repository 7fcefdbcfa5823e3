//! Durable local storage: atomic, checksummed commits on redb, sled or an in-memory engine.
//!
//! This crate stores a node's entries and the rows derived from them. Entries and documents are opaque bytes, and no
//! other crate depends on a storage engine. Every value has a checksum that is verified on each read. With redb, small
//! commits go to a write-ahead log and are checkpointed into the database in the background (docs/design/storage.md).
//!
//! # Main types
//!
//! - [`Store`] is the single writer. It applies each [`Commit`] atomically and durably.
//! - [`Reader`] is a cloneable read handle for any thread. A [`Snapshot`] gives a consistent view across several reads.
//! - [`Fence`] records, outside the store, the latest start of this node, which reveals an older copy of the store.
//! - [`fsck::verify`] checks the integrity of a whole store.
//! - [`engine::Engine`] is the key-value interface underneath. [`MemoryDisk`] simulates a disk, including its failures.
//!
//! # Call sequence
//!
//! 1. Open the store with [`Store::open`], or with [`Store::open_memory`] in tests.
//! 2. Build a [`Commit`]. Its stream rows must continue from [`Store::next_position`].
//! 3. Call [`Store::commit`], which returns once the commit is durable.
//! 4. Read through [`Store::reader`].
//!
//! # Example
//!
//! ```
//! use vatra_protocol::{LogId, Seq};
//! use vatra_store::{Commit, EntryRow, MemoryDisk, Store};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let mut store = Store::open_memory(&MemoryDisk::new())?;
//! let reader = store.reader();
//! let before = reader.snapshot()?;
//!
//! let log = LogId([1; 16]);
//! let entry = EntryRow { log, seq: Seq(0), bytes: b"packed entry".to_vec() };
//! store.commit(&Commit { entries: vec![entry], ..Commit::default() })?;
//!
//! // New reads see the commit. The earlier snapshot does not.
//! assert_eq!(reader.entry(log, Seq(0))?, Some(b"packed entry".to_vec()));
//! assert_eq!(before.entry(log, Seq(0))?, None);
//! # Ok(())
//! # }
//! ```

mod chain;
mod commit;
mod compression;
mod corruption;
mod directory;
mod durable_file;
pub mod engine;
mod fence;
pub mod fsck;
mod fsync;
mod heights;
mod id_filter;
mod page;
mod presence;
mod reader;
mod recent;
mod rows;
mod salvage;
mod scrub;
mod snapshot;
mod space;
mod store;
#[cfg(test)]
mod testing;

pub use chain::CommitId;
pub use commit::{
    COMMIT_BYTES_MAX, COMMIT_CHANGES_MAX, Commit, CommitError, Deleted, GROUP_CHANGES,
};
pub use compression::CompressEntry;
pub use corruption::{Corruption, CorruptionKind};
pub use directory::{FORMAT_VERSION, OpenError, StoreLock};
pub use durable_file::{create_private_dir, replace as replace_file};
pub use engine::{EngineKind, Health, MemoryDisk, ReadOnlyReason, panics_are_errors};
pub use fence::{Fence, FenceError, FenceMark, FenceState, MemoryFence};
pub use page::{PAGE_CORRUPT_MAX, PAGE_ROWS_MAX, Page, PageLimits};
pub use reader::Reader;
pub use rows::{EntryRow, IdRow, MetaKey, StrayRow, StreamRow};
pub use salvage::{FileSpan, Salvage};
pub use scrub::{CORRUPT_ROWS_MAX, ScrubReport};
pub use snapshot::{Counts, ReadError, SegmentRow, SmallRows, Snapshot};
pub use space::Space;
pub use store::{CACHE_BYTES_DEFAULT, OpenOptions, Store, StoreHealth};
