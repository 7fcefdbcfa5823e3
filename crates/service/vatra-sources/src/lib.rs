//! Polling of external sources: a MISP server or feed, a TAXII 2.1 collection, a CSAF provider, a CAP feed, or a single
//! document such as a list (docs/design/imports.md).
//!
//! A poll compares the source's listing with an [`Inventory`], downloads what differs, converts it with `vatra-formats`,
//! and passes the items to a [`Consumer`]. The inventory covers a document only after the consumer has accepted it, so
//! every item is imported at least once.
//!
//! This crate does not decide which node polls, when it does, or where the cursor is saved. That is the caller's
//! responsibility.
//!
//! # Call sequence
//!
//! 1. Create a [`Source`] with [`Source::new`], which validates the configuration without connecting. A source of the
//!    kind `document` cannot be polled until its configuration has a format, such as the result of
//!    [`Source::detect_format`].
//! 2. Call [`Source::poll`] with the saved cursor and inventory.
//! 3. Save both, whether or not the poll has succeeded.
//! 4. If [`Source::is_interrupted`], use the same `Source` for the next poll, which then continues this one.
//!
//! # Example
//!
//! ```
//! use vatra_sources::Source;
//!
//! let config = |url: &str| serde_json::from_value(serde_json::json!({
//!     "kind": "misp", "url": url, "tlp": "green", "secret": "an API key",
//! }));
//!
//! // Credentials are never sent in plaintext.
//! assert!(Source::new("partner", config("http://misp.example")?, None).is_err());
//! assert!(Source::new("partner", config("https://misp.example")?, None).is_ok());
//! # Ok::<(), serde_json::Error>(())
//! ```

mod cursor;
mod document;
mod error;
mod fetch;
mod format;
mod index;
mod listing;
mod poll;
mod taxii;

pub use cursor::{Cursor, Inventory, RecoveredItem};
pub use document::Document;
pub use error::PollError;
pub use poll::{Absence, Consumer, Source};
