//! What is on this disk: durable batches over redb, sled or memory.
//!
//! [`Store`] writes [`Commit`]s, [`Reader`]s see snapshots, [`Fence`] remembers outside the store how far this
//! node numbered its entries, [`fsck`] checks everything. This is the only crate that names the engines. It does
//! not know what an entry or a document contains.

mod commit;
mod compression;
mod corruption;
mod directory;
mod durable_file;
pub mod engine;
mod fence;
pub mod fsck;
mod owner;
mod page;
mod reader;
mod rebuild;
mod recent;
mod rows;
mod scrub;
mod snapshot;
mod space;
mod store;
#[cfg(test)]
mod testing;

pub use commit::{COMMIT_BYTES_MAX, COMMIT_CHANGES_MAX, Commit, CommitError, Deleted, GROUP_CHANGES};
pub use compression::CompressEntry;
pub use corruption::{Corruption, CorruptionKind};
pub use directory::{FORMAT_VERSION, OpenError, StoreLock};
pub use durable_file::replace as replace_file;
pub use engine::{EngineKind, Health, MemoryDisk, ReadOnlyReason, panics_are_errors};
pub use fence::{FENCE_STEP, Fence, FenceError, FenceMark, FenceState, MemoryFence};
pub use owner::{chown_like, create_private_dir, inherit_owner};
pub use page::{PAGE_CORRUPT_MAX, PAGE_ROWS_MAX, Page, PageLimits};
pub use reader::Reader;
pub use rebuild::REBUILD_RECORDS_MAX;
pub use rows::{EntryRow, IdRow, MetaKey, StrayRow, StreamRow};
pub use scrub::{CORRUPT_ROWS_MAX, ScrubReport};
pub use snapshot::{Counts, ReadError, SmallRows, Snapshot};
pub use space::Space;
pub use store::{CACHE_BYTES_DEFAULT, OpenOptions, RebuildError, Store, StoreHealth};
