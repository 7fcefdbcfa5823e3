//! Polling of external sources: a MISP server or feed, a TAXII 2.1 collection, a CSAF provider, the KEV catalogue or a
//! CAP feed (ADR 0084).
//!
//! A poll downloads what has changed since a [`Cursor`], converts it with `vatra-formats`, and passes the items to a
//! [`Consumer`]. The cursor covers a document only after the consumer has accepted it, so every item is imported at
//! least once.
//!
//! This crate does not decide which node polls, when it does, or where the cursor is saved. That is the caller's
//! responsibility.
//!
//! # Call sequence
//!
//! 1. Create a [`Source`] with [`Source::new`], which validates the configuration without connecting.
//! 2. Call [`Source::poll`] with the saved cursor, or with the default one.
//! 3. Save the cursor, whether or not the poll has succeeded.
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
//! assert!(Source::new(config("http://misp.example")?, None).is_err());
//! assert!(Source::new(config("https://misp.example")?, None).is_ok());
//! # Ok::<(), serde_json::Error>(())
//! ```

mod cursor;
mod document;
mod error;
mod fetch;
mod index;
mod poll;
mod taxii;

pub use cursor::Cursor;
pub use document::Document;
pub use error::PollError;
pub use poll::{Consumer, Source};
