//! The status of a node, and the result of reloading its configuration.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use vatra_protocol::{Incarnation, LogId, MemberCode, NodeKey, Position, WallMs};
use vatra_schema::view::Digest;

use crate::LinkDownCause;
use crate::{
    CutStatus, FindingCode, ForkStatus, IncarnationStatus, IssueSeverity, MemberStatus, RunState,
    SuppressionStatus,
};

/// Node status.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Status")]
#[expect(missing_docs, reason = "the names are self-explanatory")]
pub struct StatusResponse {
    #[serde(flatten)]
    pub status: Status,
    /// Event stream statistics.
    pub streams: StreamsStatus,
}

/// Subscriber statistics for this node's event streams.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct StreamsStatus {
    /// Number of connected subscribers.
    pub subscribers: usize,
    /// Number of subscribers disconnected for reading too slowly.
    pub lagged: u64,
    /// Number of subscribers rejected because the subscriber limit was reached.
    pub rejected: u64,
}

/// Status of a node.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Status {
    /// Node key.
    pub node: NodeKey,
    /// Node name, such as `kyiv-1`.
    pub name: String,
    /// Member that runs the node.
    pub member: MemberCode,
    /// Site of the node.
    pub site: String,
    /// State of the site's Raft group.
    pub site_group: SiteGroup,
    /// Current incarnation of the store, in hexadecimal because it uses all 64 bits.
    #[serde(with = "super::incarnation_hex")]
    #[schemars(with = "String", regex(pattern = "^[0-9a-f]{16}$"))]
    pub incarnation: Incarnation,
    /// Software version and build, such as `0.1.0+15f4bbd`.
    pub version: String,
    /// Start time of the process.
    pub started_at: WallMs,
    /// Fingerprint of the rules by which the node derives records from its entries, in hexadecimal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schema: Option<String>,
    /// Digest of all record views. Identical on nodes that have converged and have the same `schema`.
    pub digest: Digest,
    /// Number of stored alerts.
    pub alerts: u64,
    /// Number of stored contacts.
    pub contacts: u64,
    /// Position of the latest durable change.
    pub position: Position,
    /// Links that are up or that the node is trying to establish.
    pub links: Vec<LinkStatus>,
    /// Known replication lag behind each member. Zero if no entries are missing.
    pub behind: BTreeMap<MemberCode, ReplicationLag>,
    /// Status of every member of the federation, sorted by code.
    pub members: Vec<MemberStatus>,
    /// Recorded incarnations of the store, ending with the current one.
    pub incarnations: Vec<IncarnationStatus>,
    /// Forked logs, sorted by id.
    pub forks: Vec<ForkStatus>,
    /// Number of suppressed changes, which are stored but not applied.
    pub suppressed: u64,
    /// The most recently suppressed changes, newest first.
    pub suppressions: Vec<SuppressionStatus>,
    /// Epoch of the current charter.
    pub charter_epoch: u64,
    /// Hash of that epoch. Different hashes for the same epoch on two nodes indicate a charter split.
    pub charter_hash: String,
    /// Health of the store.
    pub store: StoreStatus,
    /// Active link cuts from drills.
    pub cuts: Vec<CutStatus>,
    /// The open maintenance windows of all nodes, sorted by key.
    #[serde(default)]
    pub maintenance: Vec<super::MaintenanceWindow>,
    /// The origins in quarantine at this site, each with its number of withheld changes. Counting stops at 10,000.
    #[serde(default)]
    pub quarantined: BTreeMap<String, u64>,
    /// Run state of the node.
    pub state: RunState,
    /// Whether the node has finished starting and `GET /api/v1/doctor` reports no critical or warning findings.
    pub healthy: bool,
    /// Findings that require operator action, most severe first.
    pub issues: Vec<Issue>,
    /// Summary of the stored logs.
    pub frontier: FrontierStatus,
}

/// The Raft group that replicates a site's claims and named subscriptions.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct SiteGroup {
    /// Whether this node is connected to a majority of the voters.
    pub has_quorum: bool,
    /// Nodes in the group, sorted by name. Empty until this node has joined.
    pub members: Vec<SiteMember>,
}

/// A node in the site's Raft group.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SiteMember {
    /// Node name.
    pub name: String,
    /// Whether the node is a voter, as opposed to a learner.
    pub votes: bool,
    /// Whether the node is the leader.
    pub is_leader: bool,
}

/// Status of a link to a peer.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct LinkStatus {
    /// Key of the peer.
    pub node: NodeKey,
    /// Name of the peer, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Member that runs the peer.
    pub member: MemberCode,
    /// Whether the link is up or down.
    pub state: LinkState,
    /// Time of the last state change. Null if the link has never been up.
    pub since: Option<WallMs>,
    /// Measured round-trip time, in milliseconds.
    pub rtt_ms: Option<f64>,
    /// Protocol that carries the link. Null if the link is down.
    pub transport: Option<LinkTransport>,
    /// Whether this node dialled the link through its HTTP proxy.
    pub proxied: bool,
    /// Reason why the last attempt to move the link to a better route failed, if there was one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub route_failure: Option<String>,
    /// Bytes received from the peer since the process started.
    pub bytes_in: u64,
    /// Bytes sent to the peer since the process started.
    pub bytes_out: u64,
    /// Reason why the link is down, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Classification of `reason`, if its cause has a remedy of its own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<LinkDownCause>,
}

/// Protocol that carries a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum LinkTransport {
    /// QUIC over UDP, which is preferred.
    Quic,
    /// The fallback over TCP.
    Tcp,
    /// The fallback over WebSocket.
    WebSocket,
}

impl LinkTransport {
    /// Returns the name that is used in JSON and in metrics.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            LinkTransport::Quic => "quic",
            LinkTransport::Tcp => "tcp",
            LinkTransport::WebSocket => "websocket",
        }
    }
}

/// State of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum LinkState {
    /// The link is established.
    Up,
    /// The link is not established.
    Down,
}

impl LinkState {
    /// Returns the name used in JSON.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            LinkState::Up => "up",
            LinkState::Down => "down",
        }
    }
}

/// Replication lag of this node behind a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReplicationLag {
    /// Number of entries in the member's logs that this node is missing.
    pub entries: u64,
    /// Time for which this node has been missing entries, in seconds.
    pub seconds: u64,
    /// Estimated time to catch up at the current rate, in seconds. Absent if no entries are missing or none are
    /// arriving.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub eta_seconds: Option<u64>,
}

/// Health of the node's store.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct StoreStatus {
    /// Availability of the store.
    pub state: StoreState,
    /// Name of the storage engine.
    pub engine: String,
    /// Version of the on-disk format.
    pub format: u32,
    /// Reason why the store is read-only or has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Number of rows found corrupt since the process started and not yet repaired.
    pub corrupt_rows: u64,
}

/// Availability of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum StoreState {
    /// Reads and writes are available.
    Ok,
    /// Only reads are available, because the disk is full or failing.
    ReadOnly,
    /// Neither reads nor writes are available.
    Failed,
}

impl StoreState {
    /// Returns the name used in JSON.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            StoreState::Ok => "ok",
            StoreState::ReadOnly => "read-only",
            StoreState::Failed => "failed",
        }
    }
}

/// A health check finding that requires operator action. The remedy is omitted because it may reveal paths on the node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Issue {
    /// Severity of the issue.
    pub severity: IssueSeverity,
    /// Machine-readable code.
    pub code: FindingCode,
    /// Human-readable description.
    pub message: String,
    /// Time at which the condition began, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<WallMs>,
}

/// Summary of the node's frontier (its version vector).
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct FrontierStatus {
    /// Number of logs with stored entries.
    pub logs: u64,
    /// Total number of contiguous entries in those logs.
    pub entries: u64,
    /// Hash of the frontier, in hexadecimal. Equal frontiers have equal hashes.
    pub hash: String,
    /// Number of contiguous entries in each log that has any.
    #[serde(default)]
    pub heights: BTreeMap<LogId, u64>,
    /// Number of entries beyond a gap. They are applied, but the frontier does not cover them.
    #[serde(default)]
    pub beyond_gaps: u64,
}

/// Result of a configuration reload. Keys are named as in `node.toml`, such as `limits.subscribers`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReloadResult {
    /// Changed keys whose new values have been applied.
    pub changed: Vec<String>,
    /// Changed keys whose new values take effect after a restart.
    pub needs_restart: Vec<String>,
    /// Non-fatal problems in the configuration.
    pub warnings: Vec<String>,
}
