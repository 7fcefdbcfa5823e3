//! The attention list: what the people of a member must read or act on (ADR 0081).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use vatra_model::schema::ELEMENTS_MAX;
use vatra_model::schema::enums::{AlertStatus, Severity, Tlp};
use vatra_model::{Class, MemberCode, RecordId, WallMs};

/// The open attention items of this member.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Attention {
    /// The items, ordered by the class, severity and recency of their alerts.
    pub items: Vec<AttentionItem>,
    /// Whether there may be more items. At most 200 of each kind are listed.
    pub truncated: bool,
    /// The drafts in this node's inbox that the client may review. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub inbox: Vec<WaitingDrafts>,
}

/// The drafts of one submitter that wait for review.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WaitingDrafts {
    /// Name of the token or source that submitted them.
    pub by: String,
    /// Number of drafts and withdrawals.
    pub drafts: usize,
    /// Time of the oldest submission.
    pub since: WallMs,
}

/// The reason why an alert needs attention.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum AttentionKind {
    /// Another member published a flash or priority alert, or a request.
    New,
    /// The severity of an alert was raised after we acknowledged or cleared it.
    SeverityRaised,
    /// The instruction of an alert was changed after we acknowledged or cleared it.
    InstructionChanged,
    /// An alert that we acknowledged or cleared was cancelled, resolved or superseded.
    Ended,
    /// An alert that had ended is active again, or its ending is disputed.
    Reopened,
    /// `member` addressed a comment to us.
    Question,
    /// `member` requests assistance.
    Assistance,
    /// `member` has not acknowledged our alert in time.
    Overdue,
    /// `member` is unreachable and does not have the current version of our alert.
    Undelivered,
    /// `member` reports indicators of our alert as false positives.
    FalsePositive,
    /// `member` has exceeded its blocklist budget at this node. This is its newest alert with withheld values.
    OverBudget,
}

/// One item of the attention list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AttentionItem {
    /// Id of the alert.
    pub alert: RecordId,
    /// Identifies the item within its alert. Send it to clear the item. It changes when there is something new to read.
    pub key: String,
    /// The reason for the item.
    pub kind: AttentionKind,
    /// Time of the cause. For a change by another member, this is by that member's clock.
    pub at: WallMs,
    /// Reference code of the alert.
    pub code: String,
    /// Member that owns the alert.
    pub owner: MemberCode,
    /// Class of the alert.
    pub class: Class,
    /// Severity of the alert.
    pub severity: Severity,
    /// Status of the alert.
    pub status: AlertStatus,
    /// Strictest TLP label of the alert and of the contact that `phone` belongs to.
    pub tlp: Tlp,
    /// Whether the alert has an audience.
    pub sealed: bool,
    /// Title of the alert.
    pub title: String,
    /// The member that asks, or that must be called.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member: Option<MemberCode>,
    /// The question, the request, the current instruction or the reason for the ending. Long text is truncated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
    /// The severity before it was raised.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous_severity: Option<Severity>,
    /// Word diff from the instruction that we last saw to the current one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub diff: Vec<DiffSpan>,
    /// The first number on which to call `member`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub phone: Option<String>,
}

/// A run of text in a diff.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "change", content = "text", rename_all = "lowercase")]
pub enum DiffSpan {
    /// Text of both versions. The middle of a long run is replaced by an ellipsis.
    Same(String),
    /// Text of the earlier version only.
    Removed(String),
    /// Text of the current version only.
    Added(String),
}

/// The attention items to clear.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ClearBody {
    /// The `key` of each item. An item that has changed since it was read stays in the list.
    #[schemars(length(min = 1, max = ELEMENTS_MAX), inner(length(max = 96), regex(pattern = "^[!-<>-~]+=[!-~]*$")))]
    pub keys: Vec<String>,
}

impl AttentionItem {
    /// Describes the item in a few English words, which contain no text of the alert.
    #[must_use]
    pub fn headline(&self) -> String {
        let member = self.member.unwrap_or(self.owner);
        let severity = self.severity;
        match self.kind {
            AttentionKind::New if self.status.is_terminal() => {
                format!("New {severity} alert, since {}", self.status)
            }
            AttentionKind::New => format!("New {severity} alert"),
            AttentionKind::SeverityRaised => format!("Severity raised to {severity}"),
            AttentionKind::InstructionChanged => "Instruction changed".to_owned(),
            AttentionKind::Ended => format!("Alert {}", self.status),
            AttentionKind::Reopened => "Alert is active despite its ending".to_owned(),
            AttentionKind::Question => format!("Message from {member}"),
            AttentionKind::Assistance => format!("{member} requests assistance"),
            AttentionKind::FalsePositive => format!("{member} reports a false positive"),
            AttentionKind::OverBudget => format!("{member} has exceeded its blocklist budget"),
            AttentionKind::Overdue => format!("{member} has not acknowledged"),
            AttentionKind::Undelivered if self.status.is_terminal() => {
                format!("{member} does not know that the alert is {}", self.status)
            }
            AttentionKind::Undelivered => format!("Not delivered to {member}"),
        }
    }

    /// Returns the diff, text or telephone number as plain text, in the notation of `git diff --word-diff`. May be empty.
    #[must_use]
    pub fn detail(&self) -> String {
        let span = |span: &DiffSpan| match span {
            DiffSpan::Same(text) => text.clone(),
            DiffSpan::Removed(text) => format!("[-{text}-]"),
            DiffSpan::Added(text) => format!("{{+{text}+}}"),
        };
        match &self.phone {
            Some(phone) => format!("Call {phone}"),
            None if self.diff.is_empty() => self.text.clone().unwrap_or_default(),
            None => self.diff.iter().map(span).collect(),
        }
    }
}
