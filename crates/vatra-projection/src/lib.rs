//! From entries to what people see: rows, views and events, worked out from each batch in one commit.
//!
//! [`projector::Projector`] takes a batch of accepted entries and says what to write and what to tell readers once that is
//! durable. [`views::Views`] reads what was written. Neither has a thread of its own.

pub mod crash_marker;
pub mod entry_codec;
mod error;
pub mod expiry;
pub mod incarnations;
pub mod listing;
pub mod metrics;
mod offline;
pub mod origins;
pub mod pending;
pub mod projector;
pub mod quarantine;
pub mod reemit;
pub mod rows;
pub mod sealed;
pub mod strays;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod views;

pub use self::error::{ProjectionError, Result};
