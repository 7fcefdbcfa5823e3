//! The runtime of a node: the threads, queues and links around the core, the audit log, and the maintenance of a store.
//!
//! `vatra-core` decides what to store and send, but performs no I/O. This crate does that for it, and publishes facts
//! about the result. The features in `vatra-node` build on it.
//!
//! - [`threads`] drives the core, exchanges frames with peers, and connects the site's Raft group.
//! - [`bundles`] exchanges entries as files.
//! - [`maintenance`] works on the store of a stopped node: backup, restore, consistency checks and repair.
//! - [`audit`] reads and appends to the hash-chained audit log, which names each [`Caller`](caller::Caller).
//! - [`metrics`] contains the Prometheus metrics.

// Each module uses only the groups above its own, which `chaos-tests/tests/repository/workspace.rs` checks.
pub mod caller;
pub mod clock;
pub mod disk;
pub mod errors;
pub mod list_version;
pub mod metrics;
pub mod redaction;

pub mod audit;
pub mod crash_marker;
mod saved_peers;

pub mod startup;

pub mod maintenance;

pub mod threads;

#[cfg(test)]
mod tests;

pub mod bundles;
