//! The threads of a node and what they hand each other: one decides, writes and pushes, two check what comes in, two
//! answer requests from the store, and one looks through it for damage. Each hands on by a bounded queue.

pub(crate) mod address_book;
pub(crate) mod clock;
pub(crate) mod drill;
pub(crate) mod driver;
pub(crate) mod egress;
mod fair_queue;
pub(crate) mod ingest;
pub(crate) mod lifecycle;
pub(crate) mod links;
pub(crate) mod mailbox;
pub(crate) mod peer_policy;
pub(crate) mod rate_limit;
pub(crate) mod scrub;
pub(crate) mod serve_queue;
