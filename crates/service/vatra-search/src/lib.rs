//! Full-text and indicator index of alerts, built on tantivy (docs/design/outputs.md).
//!
//! An [`Index`] has one document per alert, and further ones for a [long list of indicators](Index::add_list).
//! It stores no content: a search returns the keys under which the alerts were added, and the caller checks clearance and
//! reads the records. The index is derived data. It is never synchronised to disk, its checksums are verified when it is
//! opened, and after any [`IndexError`] the caller discards and rebuilds it.
//!
//! - [`Query`] finds alerts by words, phrases, prefixes and indicator values.
//! - [`Searcher::lookup`] finds the alerts that list a value, a network or domain that covers it, or something within it.
//! - [`Index::purge`] removes the terms of deleted documents from the index files.
//! - [`Index::save`] writes an index as one stream, which the caller can encrypt, and [`Index::load`] reads it into memory.

mod directory;
mod document;
mod index;
mod query;
mod searcher;
mod terms;
mod words;

pub use document::sighted_indicators;
pub use index::{Index, IndexError, SEALED_FILE};
pub use query::Query;
pub use searcher::{Hit, Lookup, Searcher};
pub use terms::{Relation, Value};

#[cfg(test)]
mod tests;
