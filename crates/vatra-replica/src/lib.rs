//! The replica core: which entries we hold, accept and owe.
//!
//! [`Replica::handle`] takes what happened and the time, and says what to do. There is no clock, disk, socket,
//! thread or randomness in here, so the same code runs in a node and in a simulator. Nothing leaves a node
//! before it is durable: what was accepted is staged, [`Replica::flush`] makes one batch of it, and only
//! [`Input::Persisted`] releases what may be told.

mod replica;

mod input;
mod rejection;

mod identity;
mod trust;

mod ingest;
mod publish;
mod sealer;
mod writes;

mod broadcast;
mod fetch;
mod fork;
mod gossip;
mod log;
mod peer;

mod link;
mod memory_usage;
mod rng;
mod status;

pub use broadcast::UNSOLICITED;
pub use gossip::Cost;
pub use input::{Batch, Effect, Event, IncarnationReason, Input, Now, Reject, RestoredLog};
pub use link::{ReceivedDescriptors, ReceivedEntries, SentDescriptors};
pub use log::{AheadRow, CheckedFork, LogRow};
pub use publish::{FLASH_ENTRY_BYTES_MAX, FLASH_ENTRY_CHANGES_MAX};
pub use replica::{Replica, ReplicaConfig, Restored};
pub use rng::SeededRng;
pub use status::{LinkStatus, LogStatus, MemberLag, NodeStatus, Reach, ReplicaStatus};
pub use trust::{CheckedBeacon, CheckedLog, Trust};
