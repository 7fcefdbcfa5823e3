//! Integration tests for the bundle and receipt formats.

#![expect(
    clippy::unwrap_used,
    reason = "test helpers report failure by panicking"
)]

mod corruption;
mod hostile;
mod later_versions;
mod newer_charter;
mod receipts;
mod revoked;
mod roundtrip;
mod support;
