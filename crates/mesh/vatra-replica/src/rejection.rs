//! Reasons for rejecting input from a peer or a file.

use thiserror::Error;
use vatra_protocol::certificate::CertificateError;
use vatra_protocol::charter::AdmitError;
use vatra_protocol::fork::ForkError;
use vatra_protocol::wire::{PROTOCOL_VERSION, VERSION_REMEDY};
use vatra_protocol::{EntryError, LogId, MemberCode};

/// The reason why a message, entry, log or charter was rejected. The rejected item does not change the replicated
/// state.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[expect(missing_docs, reason = "undocumented fields are self-explanatory")]
pub enum Reject {
    /// The peer's range of protocol versions does not include ours. The operators of both nodes read the message.
    #[error(
        "incompatible protocol versions: the rejecting node supports version {PROTOCOL_VERSION}, and the rejected node \
         versions {min} to {max}; {VERSION_REMEDY}"
    )]
    Version { min: u16, max: u16 },
    /// Only a later version can accept the input, which is no fault of its sender. The text has the remedy.
    #[error("{0}")]
    Outdated(String),
    /// The peer belongs to a different federation.
    #[error("the two nodes have charters of different federations")]
    OtherFederation,
    /// The certificate of the peer, or of a log that it sent, is invalid or not admitted by the charter.
    #[error(transparent)]
    Admit(#[from] AdmitError),
    /// A frame or message cannot be decoded or is inconsistent.
    #[error("malformed {what}: {detail}")]
    Malformed { what: &'static str, detail: String },
    /// Entries arrived for a log whose descriptor has not been received.
    #[error("received entries of log {0} without its descriptor")]
    UndescribedLog(LogId),
    /// An entry failed verification.
    #[error("invalid entry {seq} of log {log}: {source}")]
    Entry {
        log: LogId,
        /// The sequence number that the entry claims.
        seq: u64,
        #[source]
        source: EntryError,
    },
    /// Entries have a header or a certificate of a later version.
    #[error("{0}; upgrade this node")]
    Newer(vatra_protocol::wire::NewerFormat),
    /// An entry was written by an observer, or with a revoked key and is not among the entries that its cutoff keeps.
    #[error("entry {seq} of log {log} was written by an observer or with a revoked key")]
    NotEntitled { log: LogId, seq: u64 },
    /// A fork proof is invalid.
    #[error("invalid fork proof for log {log}: {source}")]
    Fork {
        log: LogId,
        #[source]
        source: ForkError,
    },
    /// An entry or log does not fit its origin's storage quota. It is requested again once there is room.
    #[error(transparent)]
    Quota(#[from] crate::log::QuotaExceeded),
    /// A size limit or rate limit was reached. Rejected data is requested again later.
    #[error("too many {what} (limit {limit})")]
    Full { what: &'static str, limit: usize },
    /// A charter failed verification or does not extend ours.
    #[error("charter rejected: {0}")]
    Charter(String),
    /// A message is not allowed at this point, such as a second hello.
    #[error("protocol violation: unexpected {0}")]
    Unexpected(&'static str),
}

impl Reject {
    /// Returns the rejection of an entry that lacks changes, while `member` has a statement of a later version.
    #[must_use]
    pub fn erased_by_newer(member: MemberCode, log: LogId, seq: u64) -> Reject {
        Reject::Outdated(format!(
            "entry {seq} of log {log} lacks changes that {member} may have erased with a statement of a later \
             version; {VERSION_REMEDY}"
        ))
    }

    /// Returns whether the cause is a difference of versions.
    #[must_use]
    pub fn needs_upgrade(&self) -> bool {
        matches!(
            self,
            Reject::Version { .. }
                | Reject::Newer(_)
                | Reject::Outdated(_)
                | Reject::Admit(AdmitError::Certificate(CertificateError::Newer { .. }))
        )
    }
}
