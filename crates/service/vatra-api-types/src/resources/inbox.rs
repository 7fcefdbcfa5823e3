//! Submissions to the inbox and their review.

use std::borrow::Cow;
use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use vatra_protocol::{Audience, MemberCode, RecordId, WallMs};
use vatra_schema::enums::{AlertStatus, Tlp};
use vatra_schema::string_schemas::Line;

/// Review state of a submission.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[expect(missing_docs, reason = "the names are self-explanatory")]
pub enum SubmissionState {
    Pending,
    Released,
    Rejected,
}

/// A draft or withdrawal from a TAXII client or a source. A newer version replaces a pending one under another id.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[expect(missing_docs, reason = "the names are self-explanatory")]
pub struct Submission {
    /// Submission id. The first submission of a TAXII request has the id of the status resource.
    pub id: String,
    /// Name of the token or source that submitted it.
    pub by: String,
    /// Whether `by` names a source. Its draft can already have an audience.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub from_source: bool,
    /// Clearance of that token. The submission cannot change other tools' alerts above it.
    pub clearance: Tlp,
    /// The other members that the token may address. Absent if it is unrestricted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub may_address: Option<Vec<MemberCode>>,
    /// Time of submission.
    pub at: WallMs,
    /// Size of the envelope that contains it, in bytes.
    pub bytes: usize,
    /// External id of the alert that a release would create, update or cancel.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub external_id: Option<String>,
    /// TLP label of the draft. Unlabelled drafts and withdrawals count as green. After a release, it also covers the
    /// alerts that were changed.
    pub tlp: Tlp,
    /// Title of the draft.
    pub title: String,
    /// Number of alerts that a release would create, update or cancel.
    pub drafts: usize,
    pub state: SubmissionState,
    /// Time at which the submission was released or rejected.
    pub decided_at: Option<WallMs>,
    /// The decision, the user who made it and, for a rejection, the reason.
    pub decision: Option<String>,
    /// Alerts that the release created, updated or cancelled.
    pub alerts: Vec<RecordId>,
    /// Fields that kept their value although the release would have changed them, by alert id: local edits, and a
    /// stricter `tlp`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub kept: BTreeMap<String, Vec<String>>,
}

/// The submissions in the inbox.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Submissions {
    /// Submissions, oldest first.
    pub items: Vec<Submission>,
}

/// The changes that releasing a submission would make.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Drafts {
    /// Alerts that would be created or updated.
    #[schemars(with = "Vec<serde_json::Map<String, Value>>")]
    pub drafts: Vec<Value>,
    /// External ids of the alerts that would be cancelled.
    pub withdrawn: Vec<String>,
    /// Existing alerts that the release would update or cancel. Alerts above the client's clearance are omitted.
    pub changes: Vec<SubmissionTarget>,
    /// Number of STIX objects in its envelope that are not part of any alert, by type.
    pub left_out: BTreeMap<String, usize>,
    /// What the drafts lack of their STIX objects, or have in a shortened form.
    pub omissions: Vec<String>,
}

/// Request to release a submission.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ReleaseBody {
    /// Members or groups for which the alert is sealed. Required for AMBER and RED, unless the draft has an audience.
    pub audience: Option<Vec<String>>,
    /// TLP label for objects that have none.
    pub unlabelled_tlp: Option<Tlp>,
}

/// What releasing a submission would publish. A preview writes nothing.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ReleasePreview {
    /// The alerts that would be created or updated from a draft. Empty for a withdrawal.
    pub alerts: Vec<ReleasedAlert>,
}

/// The label and the readers that an alert would have after a release.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ReleasedAlert {
    /// TLP label of the alert.
    pub tlp: Tlp,
    /// Audience of the alert, with groups expanded. Null for the whole federation.
    pub audience: Option<Audience>,
}

/// Request to reject a submission.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RejectBody {
    /// Reason, reported to the submitter in the TAXII status resource.
    #[schemars(with = "Line")]
    pub reason: String,
}

/// An existing alert that releasing a submission would change.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SubmissionTarget {
    /// Effect of the release: `update` or `cancel`.
    pub action: Cow<'static, str>,
    /// Alert id.
    pub id: RecordId,
    /// External id that the alert shares with the submitted object.
    pub external_id: String,
    /// Current title.
    pub title: String,
    /// Current status.
    pub status: AlertStatus,
    /// Current label. A release can raise it but not lower it.
    pub tlp: Tlp,
    /// Label of the draft, which is green if the object has none. Null for a cancellation.
    pub draft_tlp: Option<Tlp>,
    /// Audience of the alert, which the release must repeat to update it. Null for the whole federation.
    pub audience: Option<Audience>,
    /// Reason why the submission may not change this alert. Null if it may.
    pub refusal: Option<String>,
}
