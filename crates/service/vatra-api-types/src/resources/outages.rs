//! The report of outages and late alerts.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use vatra_protocol::{MemberCode, RecordId, WallMs};
use vatra_schema::enums::{Severity, Tlp};

/// What the nodes of one site have observed in a period.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct OutageReport {
    /// The strictest label among the listed alerts, and at least `green`.
    pub tlp: Tlp,
    /// The member that runs the site.
    pub member: MemberCode,
    /// Name of the site.
    pub site: String,
    /// Start of the period.
    pub since: WallMs,
    /// End of the period.
    pub until: WallMs,
    /// Time from which the record is complete. Before it, the nodes kept no record or have discarded a part of it.
    pub complete_since: WallMs,
    /// Names of the site's nodes that did not answer. What only they have observed is missing.
    pub silent_nodes: Vec<String>,
    /// Names of the answering nodes that cannot save their record. A restart loses what they have observed since the failure.
    pub unsaved_nodes: Vec<String>,
    /// The site, then its nodes if it has several, and then the other members.
    pub availability: Vec<Availability>,
    /// The outages, ordered by their start.
    pub outages: Vec<Outage>,
    /// The urgent alerts that were late at some time in the period and that the caller may read, oldest first.
    pub late_alerts: Vec<LateAlert>,
    /// Whether the oldest outages or late alerts were omitted. The availability includes them.
    pub truncated: bool,
}

/// What an outage affects.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum OutageScope {
    /// This site, which is down while all its nodes are.
    Site,
    /// One node of this site.
    Node,
    /// Another member, which is down while no node of this site reaches it.
    Member,
}

/// How the period divides for the site, one of its nodes, or another member.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Availability {
    /// The kind of subject.
    pub scope: OutageScope,
    /// Name of the site or node, or code of the member.
    pub name: String,
    /// `available_ms` divided by the sum of `available_ms` and `unplanned_ms`. Null if that sum is zero.
    pub ratio: Option<f64>,
    /// Time for which it was running or reachable, in milliseconds.
    pub available_ms: u64,
    /// Duration of its unplanned outages, in milliseconds.
    pub unplanned_ms: u64,
    /// Duration of its planned outages, in milliseconds.
    pub planned_ms: u64,
    /// Time that no answering node has observed, in milliseconds.
    pub unknown_ms: u64,
    /// The periods that make up `unknown_ms`.
    pub unknown: Vec<UnknownPeriod>,
}

/// A period that no answering node has observed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UnknownPeriod {
    /// Its start.
    pub from: WallMs,
    /// Its end.
    pub until: WallMs,
}

/// A period in which the site or one of its nodes was down, or another member was unreachable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Outage {
    /// The kind of subject.
    pub scope: OutageScope,
    /// Name of the site or node, or code of the member.
    pub name: String,
    /// Its start, or the report's `since` if it began earlier.
    pub from: WallMs,
    /// Its end, or the report's `until` if it had not ended by then.
    pub until: WallMs,
    /// The cause that applied for the longest time.
    pub cause: OutageCause,
    /// Whether it was under a drill of this site or an announced maintenance window.
    pub planned: bool,
    /// The start of the error that the node had. It can contain text from another member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// A number that the outages of members share if they have one cause, and began and ended at about the same time.
    pub group: u32,
}

/// The cause of an outage.
// If the nodes of a site have recorded different causes, the last of these is reported.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum OutageCause {
    /// The member did not respond.
    NoContact,
    /// No member responded, so the fault was probably at this site.
    Isolated,
    /// A drill had cut the links. It is planned only if it was this site's.
    Drill,
    /// The member rejected this site's nodes, for example because the charters differed.
    Rejected,
    /// One side needed an upgrade.
    Version,
    /// A maintenance window had been announced.
    Maintenance,
    /// The node had been shut down.
    Stopped,
    /// The node had stopped without a shutdown, for example in a crash or a power failure.
    Crashed,
    /// The node was suspended, or its health check did not complete.
    Stalled,
    /// The node was running, but could not store alerts.
    NotStoring,
}

impl OutageCause {
    /// Describes the cause in a few words.
    #[must_use]
    pub fn description(self) -> &'static str {
        match self {
            OutageCause::NoContact => "no contact",
            OutageCause::Isolated => "this site reached nobody",
            OutageCause::Drill => "drill",
            OutageCause::Rejected => "link rejected",
            OutageCause::Version => "incompatible versions",
            OutageCause::Maintenance => "maintenance",
            OutageCause::Stopped => "shut down",
            OutageCause::Crashed => "stopped without a shutdown",
            OutageCause::Stalled => "not responding",
            OutageCause::NotStoring => "unable to store alerts",
        }
    }
}

/// The way of an alert between this site and another member.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum AlertDirection {
    /// From the other member to this site.
    Incoming,
    /// From this member to the other.
    Outgoing,
}

/// An urgent alert that took more than 60 seconds between this site and one member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LateAlert {
    /// Alert ID.
    pub id: RecordId,
    /// Reference code of the alert.
    pub code: String,
    /// Current label of the alert.
    pub tlp: Tlp,
    /// Current severity of the alert.
    pub severity: Severity,
    /// Whether the alert came from `member` or was for it.
    pub direction: AlertDirection,
    /// The other member.
    pub member: MemberCode,
    /// Time at which the alert was written to its publisher's log, by the publisher's clock.
    pub published_at: WallMs,
    /// Time at which the first node of this site had the alert, or learned that `member` had it. Null if `member` has not
    /// confirmed it yet.
    pub delivered_at: Option<WallMs>,
    /// Time from `published_at` to `delivered_at`, or to the present, in milliseconds. For an outgoing alert it is an upper
    /// bound, because the confirmation must travel too.
    pub delay_ms: u64,
    /// Whether one of the two clocks was suspect, so that the delay may be wrong.
    pub doubtful: bool,
}
