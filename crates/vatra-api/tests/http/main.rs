//! Integration tests of the API over real sockets, backed by an in-memory service.

#![expect(
    clippy::unwrap_used,
    reason = "test helpers report failure by panicking"
)]

mod bulk;
mod bundles;
mod client;
mod conformance;
mod errors;
mod fairness;
mod harness;
mod lists;
mod memory;
mod roles;
mod server;
mod streams;
