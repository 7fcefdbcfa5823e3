//! The attention list: what the people of a member must read or act on (ADR 0081).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use vatra_model::schema::ELEMENTS_MAX;
use vatra_model::schema::enums::{AlertStatus, Severity, Tlp};
use vatra_model::{MemberCode, RecordId, WallMs};

/// The open attention items of this member.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Attention {
    /// The items, urgent ones first, and then by the severity and recency of their alerts.
    pub items: Vec<AttentionItem>,
    /// Whether there may be more items. At most 50 of each kind are listed for each member.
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
    /// Another member published an alert that needs an acknowledgement, or one of our sources an urgent one.
    New,
    /// An alert has had a material change after we acknowledged or cleared it.
    Changed,
    /// The owner has made a minor correction. The item is silent.
    Corrected,
    /// An alert that we acknowledged or cleared was cancelled, resolved or superseded.
    Ended,
    /// An alert that had ended is active again, or its ending is disputed.
    Reopened,
    /// An alert that we responded to was erased, retracted or quarantined. The item has none of its content.
    Removed,
    /// Concurrent edits of an alert that we may edit contradict each other.
    Conflict,
    /// `member` addressed a comment to us.
    Question,
    /// `member` requests assistance.
    Assistance,
    /// `member` has not acknowledged our alert in time.
    Overdue,
    /// `member` does not have the current version of our alert, or our request to it.
    Undelivered,
    /// `member` reports indicators of our alert as false positives.
    FalsePositive,
    /// `member` has exceeded its blocklist budget at this node. This is its newest alert with withheld values.
    OverBudget,
    /// This node reaches no other member.
    Isolated,
    /// Our roster has a period without a shift in the next three days, which starts at `at`.
    Uncovered,
    /// The sink that `title` names is paused, or cannot deliver its pages.
    PageFailed,
    /// The source of public warnings that `title` names is paused or failing.
    FeedFailed,
    /// This node cannot store alerts, so it may be missing some.
    NodeFailed,
}

/// One item of the attention list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AttentionItem {
    /// Id of the alert. Null for an item about this site, whose `code` is the name of the node.
    pub alert: Option<RecordId>,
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
    /// Whether the item sounds the alarm and pages the person on call, until someone reacts.
    pub urgent: bool,
    /// Whether the alert belongs to an exercise. Only a sink with a filter for exercises gets such items.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub exercise: bool,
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
    /// The question, the request, the current instruction, the reason for the ending or the note on `phone`.
    /// Long text is truncated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
    /// The severity before it was raised.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous_severity: Option<Severity>,
    /// The fields that have changed or conflict, most important first, or `request` for an undelivered request.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fields: Vec<String>,
    /// Word diff of the first of `fields`, from the text that we last saw to the current one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub diff: Vec<DiffSpan>,
    /// The first number on which to call `member`. Absent in the events of a sink.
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
    /// Creates an item of `owner` that has no alert and no text.
    #[must_use]
    pub fn new(kind: AttentionKind, key: String, owner: MemberCode, at: WallMs) -> AttentionItem {
        AttentionItem {
            alert: None,
            key,
            kind,
            at,
            code: String::new(),
            owner,
            urgent: false,
            exercise: false,
            severity: Severity::Unknown,
            status: AlertStatus::Active,
            tlp: Tlp::Green,
            sealed: false,
            title: String::new(),
            member: None,
            text: None,
            previous_severity: None,
            fields: Vec::new(),
            diff: Vec::new(),
            phone: None,
        }
    }

    /// Returns the part of the key that stays the same when the item changes.
    #[must_use]
    pub fn topic(&self) -> &str {
        self.key.split('=').next().unwrap_or_default()
    }

    /// Returns the member whose writes cause the item, and which could therefore cause a flood of them.
    #[must_use]
    pub fn origin(&self) -> MemberCode {
        match self.kind {
            AttentionKind::Overdue | AttentionKind::Undelivered => self.owner,
            _ => self.member.unwrap_or(self.owner),
        }
    }

    /// Returns whether the item has an alert that can be read. Other items are cleared without naming one.
    #[must_use]
    pub fn has_content(&self) -> bool {
        self.alert.is_some() && self.kind != AttentionKind::Removed
    }

    /// Returns `false` while the cause of an item about the site is too recent to alarm anybody.
    #[must_use]
    pub fn is_due(&self, now: WallMs) -> bool {
        let has_grace_period = matches!(
            self.kind,
            AttentionKind::Isolated | AttentionKind::NodeFailed
        );
        !has_grace_period || self.at <= now
    }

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
            AttentionKind::Changed if self.previous_severity.is_some() => {
                format!("Severity raised to {severity}")
            }
            AttentionKind::Changed => format!("Changed {}", self.fields.join(", "))
                .trim_end()
                .to_owned(),
            AttentionKind::Corrected => "Minor correction".to_owned(),
            AttentionKind::Removed => {
                "An alert that we responded to was erased, retracted or quarantined".to_owned()
            }
            AttentionKind::Conflict => format!("Conflicting edits of {}", self.fields.join(", ")),
            AttentionKind::Isolated => "No other member is reachable".to_owned(),
            AttentionKind::Uncovered => "A shift is not covered".to_owned(),
            AttentionKind::PageFailed => "Pages are not being delivered".to_owned(),
            AttentionKind::FeedFailed => "Public warnings are not being imported".to_owned(),
            AttentionKind::NodeFailed => "This node cannot store alerts".to_owned(),
            AttentionKind::Ended => format!("Alert {}", self.status),
            AttentionKind::Reopened => "Alert is active despite its ending".to_owned(),
            AttentionKind::Question => format!("Message from {member}"),
            AttentionKind::Assistance => format!("{member} requests assistance"),
            AttentionKind::FalsePositive => format!("{member} reports a false positive"),
            AttentionKind::OverBudget => format!("{member} has exceeded its blocklist budget"),
            AttentionKind::Overdue => format!("{member} has not acknowledged"),
            AttentionKind::Undelivered if !self.fields.is_empty() => {
                format!("Our request has not reached {member}")
            }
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
            Some(phone) => format!("Call {phone} {}", self.text.as_deref().unwrap_or_default())
                .trim_end()
                .to_owned(),
            None if self.diff.is_empty() => self.text.clone().unwrap_or_default(),
            None => self.diff.iter().map(span).collect(),
        }
    }
}
