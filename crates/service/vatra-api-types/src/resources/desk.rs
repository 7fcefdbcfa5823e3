//! Responses for the duty desk: client identity, charter, alert board, mesh topology and shift report.

use std::borrow::Cow;
use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use vatra_protocol::{Audience, MemberCode, NodeKey, RecordId, WallMs};
use vatra_schema::brief::Brief;
use vatra_schema::contact_elements::{Phone, Shift};
use vatra_schema::enums::{Assessment, PhoneUsage, Severity, ShiftDuty, Tlp};
use vatra_schema::string_schemas::Note;

use crate::{Attention, Claim};

/// Identity of the node that serves the API.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Identity {
    /// Node name.
    pub node: String,
    /// Member that runs the node.
    pub member: MemberCode,
}

/// Identity and permissions of the authenticated client.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[expect(missing_docs, reason = "the names are self-explanatory")]
pub struct Me {
    /// Name of the token: a person, desk or application.
    pub name: String,
    /// Role: `subscriber`, `contributor`, `operator`, `admin` or `verifier`.
    pub role: Cow<'static, str>,
    /// Most restrictive TLP label that the client may read.
    pub clearance: Tlp,
    /// Whether TAXII and the feeds serve exercises to the client instead of real data.
    pub exercises: bool,
    /// The other members to which the client may write. Absent if it is unrestricted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub may_address: Option<Vec<MemberCode>>,
    #[serde(flatten)]
    pub identity: Identity,
}

/// The current charter.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct CharterStatus {
    /// Federation name.
    pub federation: String,
    /// Epoch number.
    pub epoch: u64,
    /// Hash of this epoch.
    pub hash: String,
    /// Members, sorted by code.
    pub members: Vec<MemberInfo>,
    /// Named groups of members, which an audience can refer to as `@name`.
    pub groups: BTreeMap<String, Audience>,
    /// Hash of the first epoch, which uniquely identifies the federation.
    pub founding_hash: String,
    /// The whole charter with its signatures, in base64. Present only if `signed` was requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signed: Option<String>,
}

/// The state of a node after it has accepted a signed charter.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct CharterUpdate {
    /// Key of the node that responded.
    pub node: NodeKey,
    /// Name of that node.
    pub name: String,
    /// The charter that the node now applies, in base64.
    pub signed: String,
    /// Whether the request added anything to the node's charter.
    pub changed: bool,
    /// Whether that charter is durable. If not, the node applies and replicates it, but may lose it in a restart.
    pub saved: bool,
    /// After a rekey, the other reading nodes of the site that lack the new sealing key.
    pub siblings_without_key: Vec<String>,
    /// After a rekey, the other reading nodes of the site that did not say whether they have the new sealing key.
    pub siblings_unconfirmed: Vec<String>,
}

/// A member as listed in the charter.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct MemberInfo {
    /// Member code.
    pub code: MemberCode,
    /// Member name.
    pub name: String,
    /// Role: `member` or `observer`. An observer only reads and relays.
    pub role: Cow<'static, str>,
    /// ID of the member's current sealing key: the SHA-256 hash of `sealing_public_key`, in hexadecimal.
    pub sealing_key: String,
    /// Current X-Wing public key for sealing records to this member, in hexadecimal.
    pub sealing_public_key: String,
    /// Public root key, in hexadecimal.
    pub root_key: String,
}

/// Delivery and acknowledgement state of an alert at one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum AlertProgress {
    /// No node of the member is known to have the current version of the alert. It may have an earlier version.
    Missing,
    /// At least one node of the member has the alert.
    Received,
    /// The member has acknowledged the alert since its last material change.
    Acknowledged,
}

/// One member's progress on an alert.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MemberProgress {
    /// Delivery and acknowledgement state.
    pub mark: AlertProgress,
    /// The member's assessment of how it is affected, if given.
    pub assessment: Option<Assessment>,
    /// Time of the member's latest response.
    pub at: Option<WallMs>,
}

/// Mesh topology as known to this node.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct MeshStatus {
    /// All admitted nodes, including this one, sorted by key.
    pub nodes: Vec<MeshNode>,
    /// Live links as last reported by either endpoint. Each link appears once.
    pub links: Vec<MeshLink>,
}

/// A node in the mesh.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct MeshNode {
    /// Node key.
    pub key: NodeKey,
    /// Node name.
    pub name: String,
    /// Member that runs the node.
    pub member: MemberCode,
    /// Site of the node.
    pub site: String,
    /// Whether this is the local node.
    pub own: bool,
    /// Time at which the node was last seen.
    pub last_seen_at: Option<WallMs>,
    /// Number of entries stored locally that the node was missing at its last report. Null if it has never reported.
    pub missing_entries: Option<u64>,
}

/// A live link between two nodes.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct MeshLink {
    /// Key of one endpoint.
    pub from: NodeKey,
    /// Key of the other endpoint.
    pub to: NodeKey,
    /// Round-trip time, in milliseconds.
    pub rtt_ms: u32,
    /// Link cost class: `lan`, `wan` or `metered`.
    pub cost: Cow<'static, str>,
}

/// The values of each field that has an unresolved conflict, with their authors. The currently displayed value comes
/// first.
pub type ConflictWriters = BTreeMap<String, Vec<ConflictingValue>>;

/// One of several values that were written to a field concurrently.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ConflictingValue {
    /// The value. Null if the field was cleared.
    pub value: serde_json::Value,
    /// Member that wrote the value, if found in the history.
    pub member: Option<MemberCode>,
    /// Time of the write, by the writer's clock.
    pub at: Option<WallMs>,
}

/// Shift handover report for a duty desk.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct DutyReport {
    /// Strictest TLP label of the alerts and contacts in the report, and at least `green`.
    pub tlp: Tlp,
    /// Time at which the report was generated.
    pub at: WallMs,
    /// Start of the period in which alerts count as new.
    pub since: WallMs,
    /// One entry for each alert that is active or has an attention item, however old, most severe first. Items of feeds
    /// are listed only if they are urgent, assigned or have responses.
    pub incidents: Vec<DutyAlert>,
    /// Whether there are more such alerts.
    pub truncated: bool,
    /// Those of `incidents` about which another member must be called.
    pub not_reached: Vec<DutyAlert>,
    /// The notes on `incidents`, and all other notes since `since`, oldest first.
    pub notes: Vec<DeskNote>,
    /// The attention list.
    pub attention: Attention,
    /// On-call contact of each member.
    pub on_call: Vec<OnCall>,
}

/// An alert in a duty report.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct DutyAlert {
    /// Alert id.
    pub id: RecordId,
    /// Short reference code, for use on the telephone.
    pub code: String,
    /// Member that owns the alert.
    pub owner: MemberCode,
    /// Whether we have yet to acknowledge its current content.
    pub unacknowledged: bool,
    /// Our assessment of how we are affected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub assessment: Option<Assessment>,
    /// Status of the alert.
    pub status: vatra_schema::enums::AlertStatus,
    /// Alert severity.
    pub severity: Severity,
    /// TLP label of the alert.
    pub tlp: Tlp,
    /// Alert title.
    pub title: String,
    /// The current state of the alert. Absent if this node cannot read it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub brief: Option<Brief>,
    /// Time at which this node stored the alert.
    pub received_at: WallMs,
    /// Members that are not known to have received the alert.
    pub missing: Vec<MemberCode>,
    /// This site's current claim on the alert.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub claim: Option<Claim>,
}

/// The current on-call contact of a member.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct OnCall {
    /// Member code.
    pub member: MemberCode,
    /// Id of the desk's contact. Null if the member has no contact with a number other than a fax.
    pub contact: Option<RecordId>,
    /// Strictest TLP label of the contacts in the list. Null if there is none.
    pub tlp: Option<Tlp>,
    /// Contact name.
    pub name: Option<String>,
    /// The people on shift, primary first.
    pub people: Vec<OnShift>,
    /// The further contacts whose numbers follow those of the desk and of `people`.
    #[serde(default)]
    pub fallbacks: Vec<Fallback>,
    /// The first period in the next three days that no shift covers. Null if the member has no shifts at all.
    pub gap: Option<Period>,
    /// Telephone numbers, in the order in which to try them. Faxes come last, and are never offered.
    pub phones: Vec<Phone>,
    /// The order in which the numbers of a contact were entered, as indexes in its `phones`, by the ID of the contact.
    /// Omits a contact whose `phones` are in that order.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub phone_order: BTreeMap<String, Vec<usize>>,
    /// Index in `phones` of the number to call next. Null if there is none.
    #[serde(default)]
    pub next: Option<usize>,
    /// Number of calls about the open items that nobody has answered. Without such items, all recent calls count.
    #[serde(default)]
    pub unanswered: usize,
    /// The contact's local time, such as `04:12`, if it has a time zone.
    pub local_time: Option<String>,
    /// Time at which the contact was last verified or changed.
    pub as_of: Option<WallMs>,
    /// Whether the member is unreachable over the mesh and must be notified by telephone.
    pub unreachable: bool,
}

impl OnCall {
    /// Returns the number of `phones` that can be called, which are those before the faxes.
    #[must_use]
    pub fn callable_count(&self) -> usize {
        let is_callable = |phone: &&Phone| phone.usage != Some(PhoneUsage::Fax);
        self.phones.iter().filter(is_callable).count()
    }

    /// Returns the name of the contact that has `phone`, and the time at which that was last verified.
    #[must_use]
    pub fn owner_of(&self, phone: &Phone) -> (Option<&str>, Option<WallMs>) {
        if let Some(person) = self.people.iter().find(|it| it.phones.contains(phone)) {
            return (Some(&person.name), person.as_of);
        }

        match self.fallbacks.iter().find(|it| it.phones.contains(phone)) {
            Some(fallback) => (Some(&fallback.name), Some(fallback.as_of)),
            None => (self.name.as_deref(), self.as_of),
        }
    }
}

/// A contact to try if neither the desk nor anybody on shift answers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Fallback {
    /// Id of the contact.
    pub contact: RecordId,
    /// Name of the contact.
    pub name: String,
    /// Those of its numbers that no earlier contact in the list has.
    pub phones: Vec<Phone>,
    /// Time at which the contact was last verified, or else created.
    pub as_of: WallMs,
}

/// A person who is on shift.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OnShift {
    /// Id of the person's contact.
    pub contact: RecordId,
    /// Name of the person.
    pub name: String,
    /// Whether the person is the primary or the backup.
    pub duty: ShiftDuty,
    /// End of the shift, or the earlier time at which a shift that was entered by hand overrides it.
    pub until: WallMs,
    /// Time at which the person's contact was last verified, or else created.
    #[serde(default)]
    pub as_of: Option<WallMs>,
    /// The person's own numbers, in the order in which to try them.
    pub phones: Vec<Phone>,
    /// The person's e-mail addresses.
    pub emails: Vec<String>,
}

/// A period of time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Period {
    /// Start of the period.
    pub from: WallMs,
    /// End of the period. Null if it has none.
    pub to: Option<WallMs>,
}

/// Who is on call at each member.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct OnCallList {
    /// One entry for each member, including this one.
    pub items: Vec<OnCall>,
}

/// A note for this member's own desks. No other member can read it.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NoteBody {
    /// Text of the note.
    #[schemars(with = "Note")]
    pub text: String,
    /// The alert that it is about. The note gets its label. Any other note is TLP:AMBER, or has the clearance of its
    /// author if that is lower.
    pub alert: Option<RecordId>,
    /// The telephone call that it records. One that was answered closes the attention items that ask for it.
    pub call: Option<CallOutcome>,
    /// The number that the call has dialled, as the member's call list spells it. Without it, an unanswered call counts
    /// as an attempt at the number that the list offers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub number: Option<String>,
    /// The attention items that the caller saw, including those in their `calls`. The call then affects no others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = crate::limits::SEEN_ITEMS_MAX))]
    pub seen: Option<Vec<crate::SeenItem>>,
}

/// The outcome of a telephone call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CallOutcome {
    /// The member that was called.
    pub member: MemberCode,
    /// Whether somebody answered.
    pub reached: bool,
}

/// A stored note.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct DeskNote {
    /// Id of the note, with which it can be erased.
    pub id: RecordId,
    /// Time at which it was written.
    pub at: WallMs,
    /// Name of the token or user that wrote it.
    pub by: String,
    /// TLP label of the note.
    pub tlp: Tlp,
    /// Text of the note.
    pub text: String,
    /// The alert that it is about.
    pub alert: Option<RecordId>,
    /// The telephone call that it records.
    pub call: Option<CallOutcome>,
    /// Who was called. Absent if that is not known, or if the token may not read the contact.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub called: Option<CalledNumber>,
}

/// The number that a recorded call has dialled.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct CalledNumber {
    /// Id of the contact that had the number.
    pub contact: RecordId,
    /// Name of that contact.
    pub name: String,
    /// The number as it was at the time of the call.
    pub phone: Phone,
    /// TLP label of the contact, which can be stricter than that of the note.
    pub tlp: Tlp,
}

/// A rota to import: an iCalendar file (RFC 5545) or a table. Give either `text` or `file`.
///
/// Each event or row is a shift of the one contact whose name or address it has.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RotaBody {
    /// The text of the file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
    /// The file as it was saved, which can be an xlsx workbook.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<crate::UploadedFile>,
    /// What the titles mean, by their `pattern` in any case. The import is refused while a pattern is read as `unknown`
    /// or `ambiguous`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub titles: BTreeMap<String, TitleMeaning>,
    /// Whether to replace the previous import even if the file seems to be another schedule.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replace: bool,
    /// Whether to return the result without storing it. What would refuse the import is then a warning.
    #[serde(default)]
    pub dry_run: bool,
}

/// What the events of a rota with one pattern of title are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum TitleMeaning {
    /// Shifts of the primary.
    Primary,
    /// Shifts of the backup.
    Backup,
    /// Absences, which cancel the shifts of their person.
    Absence,
    /// Events that do not affect who is on call.
    Ignore,
}

/// The result of importing a rota.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Rota {
    /// The current and future shifts of the file, which replace those of the previous import. Here, `person` is a name.
    pub shifts: Vec<Shift>,
    /// The periods from now on that none of the contact's shifts covers. The last one has no end.
    pub gaps: Vec<Period>,
    /// Each distinct pattern of title with its interpretation, in the order of the file.
    pub patterns: Vec<TitlePattern>,
    /// Whether the file seems to be another schedule than the previous import, so that storing it needs `replace`.
    #[serde(default)]
    pub other_schedule: bool,
    /// What a person must check: titles that are not understood, events that were left out, overlapping primaries, times
    /// without a primary, and shifts of the previous import that are removed.
    pub warnings: Vec<String>,
    /// The columns of a table that were not read.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ignored_columns: Vec<String>,
}

/// How the events of a rota whose titles have one pattern were read.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TitlePattern {
    /// The title and any categories, with `NAME` for each contact and `#` for each number of several digits.
    pub pattern: String,
    /// What the events were taken for.
    pub read_as: TitleReading,
    /// The priority level of Grafana OnCall, such as 2 for `[L2]`, or else 0. A shift overrides those of lower levels.
    pub level: u32,
    /// Whether the reading accounts for the whole title. If not, there is a warning.
    pub understood: bool,
    /// Number of current and future occurrences.
    pub events: usize,
    /// Line of the file at which the first such event begins.
    pub line: usize,
}

/// What an event of a rota was taken for. Only `primary` and `backup` are shifts.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum TitleReading {
    /// A shift of the primary.
    Primary,
    /// A shift of the backup.
    Backup,
    /// An absence, according to its title.
    Absence,
    /// An absence, according to its out-of-office mark.
    OutOfOffice,
    /// A cancelled event.
    Cancelled,
    /// Either a shift or an absence. It needs a meaning in `titles`.
    Ambiguous,
    /// An event whose title has unknown words. It needs a meaning in `titles`.
    Unknown,
    /// An event that has the meaning `ignore`.
    Ignored,
    /// An event that names no active contact.
    Nobody,
    /// An event that names several contacts.
    Several,
}
