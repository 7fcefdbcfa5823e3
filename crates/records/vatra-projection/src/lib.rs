//! Projection of log entries into the data that users see: store rows, record views and events.
//!
//! The replicated logs are the source of truth. This crate derives the read model from them: it merges each change into
//! its record (a CRDT), assigns it a local stream position and builds the event for subscribers. It also handles
//! pending changes, suppression, expiry, retraction after a key revocation, erasure and pruning. It starts no threads.
//!
//! # Main types
//!
//! - [`projector::Projector`] turns a batch of accepted entries into a commit and its events.
//! - [`views::Views`] reads records and events back from the store.
//! - [`listing::Listing`] is the in-memory index behind list queries.
//! - [`origins::Origins`] maps each log to its writer, sealing key, fork and revocation.
//! - [`suppression::Suppressions`] tracks the changes that have no effect.
//!
//! # Call sequence
//!
//! 1. Restore the projector from a store with [`open`](projector::Projector::open).
//! 2. Call [`project`](projector::Projector::project) with a batch. It returns one chunk, which fits in one commit.
//! 3. Write the chunk's commit to the store, then call [`after_commit`](projector::Projector::after_commit). Publish
//!    the chunk's events only after the commit is durable.
//! 4. Repeat from the chunk's `next_entry` until the batch is consumed, then with an empty batch for as long as
//!    [`has_work`](projector::Projector::has_work) returns `true`.
//!
//! [`write`](projector::Projector::write) performs steps 2 to 4 synchronously, without publishing events.
//!
//! # Example
//!
//! ```
//! use std::sync::Arc;
//!
//! use vatra_schema::foreign::NoFormats;
//! use vatra_protocol::{Incarnation, Position, Secret, WallMs};
//! use vatra_projection::projector::Projector;
//! use vatra_projection::rows::{IncarnationRow, StateRow};
//! use vatra_projection::views::Views;
//! use vatra_replica::Batch;
//! use vatra_store::{MemoryDisk, Store};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let mut store = Store::open_memory(&MemoryDisk::new())?;
//! let views = Arc::new(Views::new(store.reader(), Arc::default(), &NoFormats));
//! let incarnation = IncarnationRow { number: Incarnation(1), opened: WallMs(0), boot: 1 };
//! let mut projector =
//!     Projector::new(views.clone(), Default::default(), Arc::default(), StateRow::default(), incarnation);
//!
//! // In a node, the replica produces the batches.
//! let batch = Batch::default();
//! let me = Secret::from_seed(&[1; 32]).node_key();
//! let chunk = projector.project(&batch, 0, me, store.next_position(), WallMs(1_000))?;
//! store.commit(&chunk.commit)?;
//! projector.after_commit(&chunk);
//!
//! let (events, _cursor) = views.events(Position(0), 100)?;
//! assert!(events.is_empty());
//! # Ok(())
//! # }
//! ```

pub mod crash_marker;
pub mod entry_codec;
mod error;
pub mod expiry;
pub mod follow_up;
pub mod incarnations;
mod index_pages;
pub mod key_ring;
pub mod lineage;
pub mod listing;
pub mod metrics;
pub mod near_limit;
pub mod newer;
mod offline;
pub mod origins;
pub mod pending;
pub mod projector;
pub mod quarantine;
pub mod reemit;
pub mod rows;
pub mod sealed;
pub mod strays;
pub mod suppression;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod usage;
pub mod views;

pub use vatra_record::{IndicatorMerge, LocalEdits};

pub use self::error::{ProjectionError, Result};
