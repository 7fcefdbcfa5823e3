//! Log heads, from which cutoffs are drafted.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use vatra_protocol::charter::{PinnedEntry, PinnedRange};
use vatra_protocol::{ChangeId, EntryHash, Incarnation, LogId, MemberCode, NodeKey, RecordId, Seq};

/// What this node stores of a log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LogHead {
    /// Log id.
    pub log: LogId,
    /// Key of the node that writes the log.
    pub node: NodeKey,
    /// Name of that node.
    pub name: String,
    /// Member that runs that node.
    pub member: MemberCode,
    /// Certificate of that node, in base64.
    pub certificate: String,
    /// Store incarnation in which the log was written.
    #[serde(with = "super::incarnation_hex")]
    #[schemars(with = "String", regex(pattern = "^[0-9a-f]{16}$"))]
    pub incarnation: Incarnation,
    /// Number of contiguous entries stored. For a forked or ended log, only the entries before that point.
    pub entries: u64,
    /// The last contiguous entry, or the requested entry. Null if the log has no entries.
    pub last: Option<LogEntry>,
    /// Sequence number from which a cutoff has ended the log.
    pub ended: Option<u64>,
    /// All entries that are stored, including those beyond a gap, a fork or a cutoff.
    pub ranges: Vec<PinnedRange>,
    /// The further entries that a cutoff of these ranges pins, because the log is forked.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pins: Vec<PinnedEntry>,
    /// Those of the pinned entries that lead to the requested entry. Present only if `seq` was given.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub branch: Vec<PinnedEntry>,
    /// First sequence number at which the log has branches that its cutoff does not pin.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unpinned_fork: Option<Seq>,
    /// First sequence number that this site withholds. Present only while the log's writer is in quarantine.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub withheld_from: Option<Seq>,
    /// The valid erasures and checkpoints in the log.
    pub statements: Vec<LogStatement>,
    /// The erasures and checkpoints in the log that have no effect, usually because a cutoff has voided them.
    pub void_statements: Vec<LogStatement>,
    /// The valid changes in the entries `from` to `to`. Present only if `from` was given.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub contents: Option<LogContents>,
}

/// An erasure or checkpoint in a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LogStatement {
    /// Change id, by which a cutoff lists the statement.
    pub id: ChangeId,
    /// Sequence number of the entry that contains it.
    pub seq: Seq,
    /// Type of statement.
    pub kind: StatementKind,
    /// Whether this node has already deleted what the statement removes.
    pub deleted: bool,
}

/// Type of a statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum StatementKind {
    /// Erases records on request.
    Erasure,
    /// Prunes records after the retention period.
    Checkpoint,
    /// Needs a later version, and may erase records.
    Unknown,
}

impl StatementKind {
    /// Returns the name used in JSON.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            StatementKind::Erasure => "erasure",
            StatementKind::Checkpoint => "checkpoint",
            StatementKind::Unknown => "unknown",
        }
    }
}

/// Number of changes of each type in a range of a log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LogContents {
    /// Alerts and contacts that are created.
    pub records: u64,
    /// Edits of alerts and contacts.
    pub edits: u64,
    /// Responses to alerts.
    pub responses: u64,
    /// Changes that this node cannot decrypt or decode.
    pub unreadable: u64,
    /// Whether the range was too long to count completely.
    pub truncated: bool,
    /// Up to 100 of the alerts and contacts that are created or edited.
    pub ids: Vec<RecordId>,
}

/// Sequence number and hash of a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LogEntry {
    /// Sequence number in the log, starting at 0.
    pub seq: Seq,
    /// Entry hash.
    pub hash: EntryHash,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[expect(missing_docs, reason = "the names are self-explanatory")]
pub struct Logs {
    /// Logs, sorted by id.
    pub logs: Vec<LogHead>,
    /// The members that may store further entries of `node`. Present only if `node` was given.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unconfirmed: Option<UnconfirmedMembers>,
}

/// The members that have not confirmed that this node stores all their entries of a key.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct UnconfirmedMembers {
    /// Members that have reported entries which this node lacks, or that are linked and have yet to report.
    pub ahead: Vec<MemberCode>,
    /// Other members with a node that has not reported all it stores, usually because it is unreachable.
    pub silent: Vec<MemberCode>,
    /// Whether this node has not caught up since its store was created or replaced.
    pub recovering: bool,
}

impl UnconfirmedMembers {
    /// Returns whether the node expects no further entries of the key. Silent members may still store some.
    #[must_use]
    pub fn is_caught_up(&self) -> bool {
        self.ahead.is_empty() && !self.recovering
    }
}

/// The result of ending a recovery.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RecoveryEnded {
    /// Whether the node was still recovering.
    pub was_recovering: bool,
}

/// The contacts of a member, including those that have left.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ContactChanges {
    /// The contacts that the caller may see.
    pub contacts: Vec<ErasableContact>,
}

/// A contact, with what an erasure must name.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ErasableContact {
    /// Record id.
    pub id: RecordId,
    /// Name of the person or team.
    pub name: String,
    /// Opaque references to the owner's changes, as a charter draft lists them.
    pub changes: Vec<String>,
}
