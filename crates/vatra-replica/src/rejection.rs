//! Why something that a peer said or sent is refused.

use thiserror::Error;
use vatra_model::charter::AdmitError;
use vatra_model::fork::ForkError;
use vatra_model::{EntryError, LogId};

/// A peer's misbehaviour or mistake. Our state did not change by what was refused.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[expect(missing_docs, reason = "fields without a comment are what their names say")]
pub enum Reject {
    /// It speaks versions that do not overlap with ours.
    #[error("it speaks protocol versions {min} to {max}")]
    Version { min: u16, max: u16 },
    /// It belongs to another federation.
    #[error("the charters of the two nodes are of different federations")]
    OtherFederation,
    /// Its certificate, or that of a log that it sent, does not hold.
    #[error(transparent)]
    Admit(#[from] AdmitError),
    /// A frame or message that cannot be read.
    #[error("malformed {what}: {detail}")]
    Malformed { what: &'static str, detail: String },
    /// Entries of a log that it has not described.
    #[error("entries of the undescribed log {0}")]
    UndescribedLog(LogId),
    /// An entry that does not check.
    #[error("entry {seq} of log {log}: {source}")]
    Entry {
        log: LogId,
        /// The place it claims.
        seq: u64,
        #[source]
        source: EntryError,
    },
    /// A log of an exercise in clear.
    #[error("log {0} is of an exercise and not sealed")]
    ForeignLog(LogId),
    /// An observer, or a revoked node past its last valid entry, wrote.
    #[error("entry {seq} of log {log} was written without the right to")]
    NotEntitled { log: LogId, seq: u64 },
    /// A fork proof that proves nothing.
    #[error("a fork proof of log {log}: {source}")]
    Fork {
        log: LogId,
        #[source]
        source: ForkError,
    },
    /// A bound was reached; what was refused will be asked for again.
    #[error("{what} are at their limit of {limit}")]
    Full { what: &'static str, limit: usize },
    /// A charter that does not verify or does not extend ours.
    #[error("charter refused: {0}")]
    Charter(String),
    /// Something before its hello, or a second hello.
    #[error("unexpected {0}")]
    Unexpected(&'static str),
}
