//! Bundles: signed files that carry log entries between nodes that have no network path.
//!
//! A bundle is a stream of hash-chained sections: a signed manifest, the charter, compressed chunks of entries, and a
//! signed trailer. Section 12 of `docs/reference/protocol.md` specifies the format.
//!
//! This crate accesses data only through [`std::io::Read`] and [`std::io::Write`], and uses no clock, threads or
//! randomness. The caller decides which entries to export and what to do with imported ones.
//!
//! # Main types
//!
//! - [`Manifest`] describes a bundle and its exporter.
//! - [`BundleWriter`] streams a bundle, buffering one chunk at a time.
//! - [`BundleReader`] returns only verified data. Its [`ReadError`] distinguishes truncated, corrupt, forged and
//!   foreign bundles.
//! - [`ChainFinder`] selects the entries that a bundle still yields after its exporter was revoked.
//! - [`Receipt`] is the importing node's signed frontier, which is carried back to the exporter.
//!
//! # Call sequence
//!
//! To export, call [`BundleWriter::begin`], [`BundleWriter::add`] for each entry, and [`BundleWriter::finish`]. To
//! import, call [`BundleReader::open`], and then [`BundleReader::next_item`] until it returns `None`, which confirms
//! that the bundle is complete. If [`BundleReader::is_exporter_revoked`], pass every chunk to a [`ChainFinder`] as well,
//! and use only the entries that its [`Chains`] do not exclude.
//!
//! # Example
//!
//! Verify a bundle against the local charter and count its entries:
//!
//! ```
//! use vatra_bundle::{BundleItem, BundleReader, ReadError, ReadLimits};
//! use vatra_protocol::charter::Charter;
//!
//! fn count_entries(file: &[u8], charter: Option<&Charter>) -> Result<usize, ReadError> {
//!     let limits = ReadLimits { inflated_bytes_max: 64 << 20 };
//!     let mut reader = BundleReader::open(file, charter, limits)?;
//!     let mut count = 0;
//!     while let Some(item) = reader.next_item()? {
//!         if let BundleItem::Entries(chunk) = item {
//!             count += chunk.entries.len();
//!         }
//!     }
//!     Ok(count)
//! }
//!
//! // Without a local charter, a bundle is only checked for self-consistency.
//! assert!(matches!(count_entries(b"other", None), Err(ReadError::NotABundle)));
//! ```

mod chain;

mod reader;
mod writer;

mod manifest;
mod receipt;
mod section;

mod error;

pub use chain::{ChainFinder, Chains, Exclusion};
pub use error::{ReadError, ReceiptError, signer_remedy};
pub use manifest::{BundleId, LogRange, MANIFEST_LOGS_MAX, Manifest, SOFTWARE_BYTES_MAX};
pub use reader::{BundleItem, BundleReader, Chunk, DescribedLog, ReadLimits};
pub use receipt::{
    ImportCounts, RECEIPT_BYTES_MAX, RECEIPT_LOGS_MAX, RECEIPT_MAGIC, Receipt, SignedReceipt,
};
pub use section::{
    BUNDLE_LOGS_MAX, BUNDLE_MAGIC, CHARTER_SECTION_BYTES_MAX, CHUNK_BYTES_MAX,
    CHUNK_INFLATED_BYTES_MAX, FORMAT_VERSION, MANIFEST_BYTES_MAX, OPTIONAL_SECTION_BYTES_MAX,
    SECTION_FORK_PROOFS,
};
pub use writer::{BundleWriter, WriteError, WriteSummary};
