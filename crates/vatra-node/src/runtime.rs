//! The threads that drive the core in the daemon, and the queues between them.
//!
//! The driver thread runs the core's rounds and pushes new entries. Two ingest threads verify incoming frames, two
//! egress threads serve catch-up requests from the store, and the scrub thread scans the store for corruption. Threads
//! pass work through bounded queues.

pub(crate) mod address_book;
pub(crate) mod drill;
pub(crate) mod driver;
pub(crate) mod egress;
mod fair_queue;
pub(crate) mod ingest;
pub(crate) mod lifecycle;
pub(crate) mod links;
pub(crate) mod mailbox;
pub(crate) mod names;
pub(crate) mod node_runtime;
pub(crate) mod peer_policy;
pub(crate) mod rate_limit;
pub(crate) mod recent_events;
pub(crate) mod scrub;
pub(crate) mod search_index;
pub(crate) mod serve_queue;
pub(crate) mod served;
pub(crate) mod site;
mod supervisor;
pub(crate) mod trace;
