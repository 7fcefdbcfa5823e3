//! Why something that a peer said or sent is refused.

use thiserror::Error;
use vatra_model::charter::AdmitError;
use vatra_model::fork::ForkError;
use vatra_model::{EntryError, LogId};

/// A peer's misbehaviour or mistake. Our state did not change by what was refused.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[expect(missing_docs, reason = "undocumented fields are self-explanatory")]
pub enum Reject {
    /// It speaks versions that do not overlap with ours.
    #[error("incompatible protocol version: the peer supports versions {min} to {max}")]
    Version { min: u16, max: u16 },
    /// It belongs to another federation.
    #[error("the two nodes have charters of different federations")]
    OtherFederation,
    /// Its certificate, or that of a log that it sent, does not hold.
    #[error(transparent)]
    Admit(#[from] AdmitError),
    /// A frame or message that cannot be read.
    #[error("malformed {what}: {detail}")]
    Malformed { what: &'static str, detail: String },
    /// Entries of a log that it has not described.
    #[error("received entries of log {0} without its descriptor")]
    UndescribedLog(LogId),
    /// An entry that does not check.
    #[error("invalid entry {seq} of log {log}: {source}")]
    Entry {
        log: LogId,
        /// The place it claims.
        seq: u64,
        #[source]
        source: EntryError,
    },
    /// A log of an exercise in clear.
    #[error("exercise log {0} is not sealed")]
    ForeignLog(LogId),
    /// An observer, or a revoked node past its last valid entry, wrote.
    #[error("entry {seq} of log {log} was written by an observer or with a revoked key")]
    NotEntitled { log: LogId, seq: u64 },
    /// A fork proof that proves nothing.
    #[error("invalid fork proof for log {log}: {source}")]
    Fork {
        log: LogId,
        #[source]
        source: ForkError,
    },
    /// A bound was reached; what was refused will be asked for again.
    #[error("too many {what} (limit {limit})")]
    Full { what: &'static str, limit: usize },
    /// A charter that does not verify or does not extend ours.
    #[error("charter rejected: {0}")]
    Charter(String),
    /// Something before its hello, or a second hello.
    #[error("unexpected {0}")]
    Unexpected(&'static str),
}
