//! Integration tests of the API over real sockets, backed by real nodes in the same process.

#![expect(
    clippy::unwrap_used,
    reason = "test helpers report failure by panicking"
)]

mod alarms;
mod bulk;
mod bundles;
mod client;
mod compression;
mod conformance;
mod errors;
mod fairness;
mod federation;
mod feeds;
mod harness;
mod lists;
mod monitoring;
mod panics;
mod request_cost;
mod roles;
mod server;
mod streams;
mod taxii;
