//! Response types that describe other members and their nodes, used in the node status and in delivery reports.

use std::borrow::Cow;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use vatra_protocol::{Incarnation, LogId, MemberCode, NodeKey, RecordId, Seq, WallMs};

use crate::ReplicationLag;

/// Reachability of a member or node from this node.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum Reachability {
    /// Not reachable, either directly or through other nodes.
    Unreachable,
    /// Reachable only through other nodes, which relay traffic in both directions.
    Relayed,
    /// Directly connected by a live link.
    Linked,
    /// This node itself, or its own member.
    Own,
}

impl Reachability {
    /// Returns the name used in JSON.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Reachability::Unreachable => "unreachable",
            Reachability::Relayed => "relayed",
            Reachability::Linked => "linked",
            Reachability::Own => "own",
        }
    }
}

/// Cause of a missing link, other than a failure of the network.
// If a member's links fail for several causes, the last of these is reported.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum LinkDownCause {
    /// The peer reports that it has cut the link for a drill.
    Drill,
    /// The peer has rejected this node, for example because their charters differ.
    Rejected,
    /// One of the two nodes needs an upgrade.
    Version,
}

/// Status of a member as seen by this node.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct MemberStatus {
    /// Member code.
    pub member: MemberCode,
    /// Best reachability among the member's nodes.
    pub reachability: Reachability,
    /// Start of the current state: when the oldest live link came up, when the last link went down, or when the member
    /// was last seen. Null if it has not been seen since the process started.
    pub since: Option<WallMs>,
    /// Time at which this node lost contact with the member, or began to miss it. Unlike `since`, it survives a restart.
    /// Absent while the member is reachable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unreachable_since: Option<WallMs>,
    /// Reason why there is no direct link, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Classification of `reason`, if its cause has a remedy of its own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<LinkDownCause>,
    /// Time at which any of the member's nodes was last seen.
    pub last_seen_at: Option<WallMs>,
    /// Replication lag of this node behind the member's logs.
    pub behind: ReplicationLag,
    /// Number of the member's logs that are forked.
    pub forks: u64,
    /// Number of entries past those forks. All of them are stored and visible.
    pub strays: u64,
    /// Number of suppressed changes from the member's nodes.
    pub suppressed: u64,
    /// The member's nodes, sorted by key.
    pub nodes: Vec<NodeStatus>,
    /// End of the maintenance window that excuses the member, if it is unreachable and has announced that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub excused_until: Option<WallMs>,
}

/// Status of a node, possibly the local one, as seen by this node.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct NodeStatus {
    /// Node key.
    pub node: NodeKey,
    /// Node name.
    pub name: String,
    /// Certificate of the node, in base64.
    pub certificate: Option<String>,
    /// Reachability of the node.
    pub reachability: Reachability,
    /// Start of the current reachability state. Null if the node has not been seen since the process started.
    pub since: Option<WallMs>,
    /// Reason why there is no direct link, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Classification of `reason`, if its cause has a remedy of its own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<LinkDownCause>,
    /// Time at which the node's last announcement was received.
    pub last_seen_at: Option<WallMs>,
    /// Whether the node reports that its store accepts writes. Null if it has not been seen.
    pub writable: Option<bool>,
    /// The node's clock minus the local clock, in milliseconds, if measured on a link.
    pub clock_ahead_ms: Option<i64>,
    /// Software version that the node last announced.
    pub version: Option<String>,
    /// Time since which the node has derived different records from the same entries as this node.
    pub diverged_since: Option<WallMs>,
    /// End of the maintenance window that covers the node, which may be one of its whole site.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub maintenance_until: Option<WallMs>,
}

/// A forked log: its node signed two different entries with the same sequence number (equivocation).
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ForkStatus {
    /// Log id.
    pub log: LogId,
    /// Key of the node that signed both entries.
    pub node: NodeKey,
    /// Name of that node.
    pub name: String,
    /// Member that runs that node.
    pub member: MemberCode,
    /// Sequence number of the two entries.
    pub seq: u64,
    /// Number of stored entries at or after that sequence number.
    pub strays: u64,
    /// Whether the node is known to have switched to a new log.
    pub settled: bool,
    /// Whether a cutoff has ended the log.
    #[serde(default)]
    pub ended: bool,
    /// First sequence number at which the ended log has valid branches that its cutoff does not pin. A retired key may
    /// have signed one of them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unpinned_seq: Option<u64>,
    /// The first branch that the cutoff of the ended log does not name, and that has no effect at this node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refused: Option<RefusedBranch>,
}

/// A branch of an ended log that this node has refused or retracted.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RefusedBranch {
    /// First sequence number of the branch.
    pub seq: u64,
    /// Last sequence number that the cutoff keeps.
    pub last_seq: u64,
    /// Whether the hash chain proves that the branch in effect is the genuine one. Pruning breaks that chain.
    pub proven: bool,
}

/// A suppressed change, which is stored but not applied.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SuppressionStatus {
    /// Log that contains the entry.
    pub log: LogId,
    /// Sequence number of the entry.
    pub seq: Seq,
    /// Index of the change within the entry. Null if the whole entry is suppressed.
    pub index: Option<u16>,
    /// Member whose node signed the entry.
    pub member: MemberCode,
    /// Key of the node that signed the entry.
    pub node: NodeKey,
    /// Machine-readable reason code.
    pub reason: Cow<'static, str>,
    /// Whether the cause is an internal error, in which case another software version may be able to apply the change.
    pub is_fault: bool,
    /// Time at which this node suppressed the change.
    pub at: WallMs,
}

/// One incarnation of a node's store. Entries written within an incarnation are numbered without gaps.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct IncarnationStatus {
    /// Incarnation id, in hexadecimal.
    #[serde(with = "super::incarnation_hex")]
    #[schemars(with = "String", regex(pattern = "^[0-9a-f]{16}$"))]
    pub incarnation: Incarnation,
    /// Time at which the incarnation began.
    pub opened: WallMs,
    /// Reason for starting the incarnation. Null for a store's first incarnation, or if none was recorded.
    pub reason: Option<String>,
}

/// Delivery state of a record across the federation.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Reach {
    /// Record id.
    pub id: RecordId,
    /// Delivery state at every member of the federation.
    pub members: Vec<MemberReach>,
}

/// Delivery state of a record at one member.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct MemberReach {
    /// Member code.
    pub member: MemberCode,
    /// Whether the member can read the record, as opposed to only relaying it. Readers are listed first.
    pub can_read: bool,
    /// Whether at least one of the member's nodes reports having every change of the record that this node has.
    pub delivered: bool,
    /// The member's nodes that report having the record.
    pub nodes: Vec<NodeKey>,
    /// Time at which the member was last seen.
    pub last_seen_at: Option<WallMs>,
    /// Delivery state at each known node of the member, sorted by key.
    pub delivery: Vec<NodeReach>,
}

/// Delivery state of a record at one node, as known to this node.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct NodeReach {
    /// Node key.
    pub node: NodeKey,
    /// Node name.
    pub name: String,
    /// Delivery state.
    pub state: Delivery,
    /// Number of entries that the node is missing from the logs that contain the record, up to the record's last entry.
    /// 0 if it has the record. Null if the node has never been seen.
    pub missing: Option<u64>,
    /// Reachability of the node.
    pub reachability: Reachability,
    /// Start of the current reachability state. Null if the node has not been seen since the process started.
    pub since: Option<WallMs>,
    /// Time at which the node's last announcement was received.
    pub last_seen_at: Option<WallMs>,
}

/// Whether a record has been delivered to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Delivery {
    /// The node reports having every change of the record that this node has.
    Delivered,
    /// The node was seen recently, but has not yet reported having the record.
    Behind,
    /// The node has not been seen recently, so it may or may not have the record.
    Unknown,
}
