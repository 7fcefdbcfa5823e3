//! The attention list: what the people of a member must read or act on (docs/design/attention.md).

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use vatra_protocol::{MemberCode, RecordId, WallMs};
use vatra_schema::brief::{Brief, Difference};
use vatra_schema::enums::{AlertStatus, Handling, Severity, Tlp};
use vatra_schema::fields::ELEMENTS_MAX;
use vatra_schema::string_schemas::Line;

use crate::limits::{ACKNOWLEDGED_ITEMS_MAX, SEEN_ITEMS_MAX};

/// The open attention items of this member.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Attention {
    /// The items, urgent ones first, and then by the severity and recency of their alerts.
    pub items: Vec<AttentionItem>,
    /// Whether there may be more items. Their number is limited for each kind and member.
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
    /// Another member published an alert that needs an acknowledgement, or one of our systems an urgent one.
    New,
    /// An alert differs from the state that we acknowledged or cleared.
    Changed,
    /// The owner has made a minor correction. The item is silent.
    Corrected,
    /// The times among `fields` differ from those that we acknowledged or cleared. The item is silent.
    Rescheduled,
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
    /// `member` has replied to our question or request.
    Answer,
    /// `member` requests assistance.
    Assistance,
    /// `member` has not acknowledged our alert in time.
    Overdue,
    /// `member` lacks the current version of our alerts, or our requests. The item is on the most important of them.
    Undelivered,
    /// `member` reports indicators of our alert as false positives.
    FalsePositive,
    /// `member` has exceeded its blocklist budget at this node. This is its newest alert with withheld values.
    OverBudget,
    /// This node reaches no other member.
    Isolated,
    /// Our roster has a period without a shift in the next three days, which starts at `at`.
    Uncovered,
    /// No pager has an address for the people that `text` names, who have a shift in the next three days.
    NoPagerAddress,
    /// The sink that `title` names is paused, or cannot deliver its pages.
    PageFailed,
    /// The source of public warnings that `title` names is paused or failing, or the alarms of that token are refused.
    FeedFailed,
    /// This node cannot store alerts, so it may be missing some.
    NodeFailed,
    /// This node is catching up, and holds its pages about what happened before it started.
    PagesHeld,
    /// The clock of the node that `title` names is suspect, or differs from that of its sibling.
    WrongClock,
    /// Concurrent edits of the `fields` of our contact that `title` names contradict each other.
    ContactConflict,
    /// A source has restricted an alert, has a version that it does not get, or has drafts at another node. `text` says which.
    SourceNotice,
}

/// The action that closes an attention item.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum AttentionAction {
    /// Acknowledge the alert.
    Acknowledge,
    /// Add a comment that is addressed to `member`.
    Reply,
    /// Telephone, and record the call in a desk note.
    Call,
    /// Choose one of the conflicting values.
    Settle,
    /// Clear the item.
    Clear,
}

/// How often an item of an urgent alert, or about the site, wakes somebody.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Paging {
    /// It is only listed.
    Never,
    /// It pages the primary once.
    Once,
    /// It pages the primary, then the backup, and then both, until it is closed.
    Escalating,
}

impl AttentionKind {
    /// Returns how an item of this kind pages, and what closes it. `status` is that of its alert.
    ///
    /// This is the table in `docs/concepts/attention.md`.
    #[must_use]
    pub fn rule(self, status: AlertStatus) -> (Paging, AttentionAction) {
        use AlertStatus::{Active, Cancelled, Superseded};
        use AttentionAction::{Acknowledge, Call, Clear, Reply, Settle};
        use AttentionKind as Kind;
        use Paging::{Escalating, Never, Once};

        match (self, status) {
            (Kind::New, Active) => (Escalating, Acknowledge),
            (Kind::New, _) => (Never, Acknowledge),
            (Kind::Changed, _) => (Escalating, Acknowledge),
            (Kind::Corrected | Kind::Rescheduled, _) => (Never, Acknowledge),
            (Kind::Ended, Cancelled) => (Escalating, Acknowledge),
            (Kind::Ended, Superseded) => (Once, Acknowledge),
            (Kind::Ended, _) => (Never, Acknowledge),
            (Kind::Reopened, _) => (Escalating, Acknowledge),
            (Kind::Removed, _) => (Escalating, Clear),
            (Kind::Conflict, _) => (Once, Settle),
            (Kind::Question | Kind::Assistance, Active) => (Escalating, Reply),
            (Kind::Question | Kind::Assistance, _) => (Never, Reply),
            (Kind::Answer, Active) => (Once, Clear),
            (Kind::Answer, _) => (Never, Clear),
            (Kind::Overdue, _) => (Escalating, Call),
            (Kind::Undelivered, AlertStatus::Resolved) => (Never, Call),
            (Kind::Undelivered, _) => (Escalating, Call),
            (Kind::FalsePositive | Kind::OverBudget, _) => (Never, Clear),
            (Kind::Isolated, _) => (Escalating, Call),
            (Kind::Uncovered | Kind::NoPagerAddress | Kind::ContactConflict, _) => (Never, Clear),
            (Kind::PageFailed | Kind::FeedFailed | Kind::NodeFailed, _) => (Escalating, Clear),
            (Kind::PagesHeld | Kind::WrongClock | Kind::SourceNotice, _) => (Escalating, Clear),
        }
    }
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
    /// Whether the item sounds the alarm and pages the person on call.
    pub urgent: bool,
    /// Whether it does so again and again, until it is closed.
    pub escalates: bool,
    /// What closes the item.
    pub action: AttentionAction,
    /// Whether the alert belongs to an exercise. Only a sink with a filter for exercises gets such items.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub exercise: bool,
    /// Severity of the alert.
    pub severity: Severity,
    /// Status of the alert.
    pub status: AlertStatus,
    /// Strictest TLP label of the alert and of the contact that `phone` belongs to.
    pub tlp: Tlp,
    /// Handling restrictions of the alert. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub handling: Vec<Handling>,
    /// Whether the alert has an audience.
    pub sealed: bool,
    /// Title of the alert, in English if it has a current translation.
    pub title: String,
    /// The first names of the alert's areas, followed by the number of the others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub areas: Option<String>,
    /// The member that asks, or that must be called.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member: Option<MemberCode>,
    /// The question, the request, the current instruction or else the start of the body, the reason for the ending or
    /// the note on `phone`. Long text is truncated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
    /// The severity before it was raised.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous_severity: Option<Severity>,
    /// The fields that have changed or conflict, most important first, or `request` for an undelivered request.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fields: Vec<String>,
    /// Word diff of the first text among `fields`, from the one that we last saw to the current one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub diff: Vec<DiffSpan>,
    /// The current state of the alert. Present if the item asks to acknowledge the alert or to settle a conflict.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub brief: Option<Brief>,
    /// The next number on which to call `member`. Absent in the events of a sink.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub phone: Option<String>,
    /// The name of the contact that has `phone`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub phone_owner: Option<String>,
    /// The number of calls to `member` that nobody has answered. Absent if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unanswered: Option<usize>,
    /// The time at which this call pages again, if the desk is making calls.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused_until: Option<WallMs>,
    /// The time at which the desk began to make this call. It does not leave the node.
    #[serde(skip)]
    pub calls_since: Option<WallMs>,
    /// The time at which this node got the cause of the item, or at which the item became due. It does not leave the node.
    #[serde(skip)]
    pub appeared_at: WallMs,
    /// Present if the list omits further calls of this kind to `member`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub more: Option<MoreCalls>,
    /// For an `undelivered` or `isolated` item, what must be passed on by telephone: one item for each alert and member.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub calls: Vec<AttentionItem>,
}

/// The calls that a list omits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MoreCalls {
    /// Their number. There may be more, for example while the node reads a storm.
    pub count: usize,
    /// Send this in `seen`, without an `alert`, to cover them and the listed ones. It covers no later call.
    pub key: String,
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
    /// The `calls` of an `isolated` item that the client has shown. Only those stop paging. Defaults to all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = SEEN_ITEMS_MAX))]
    pub seen: Option<Vec<SeenItem>>,
}

/// One version of an attention item, which a person has seen.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SeenItem {
    /// The `alert` of the item.
    pub alert: Option<RecordId>,
    /// The `key` of the item.
    pub key: String,
}

/// The attention items whose alerts to acknowledge.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AcknowledgeItemsBody {
    /// The items, in the order in which the node listed them. An alert is skipped if the acknowledgement would also
    /// close an item or a version that is not among them.
    #[schemars(length(max = ACKNOWLEDGED_ITEMS_MAX))]
    pub seen: Vec<SeenItem>,
    /// Person or desk that acknowledges the alerts. Defaults to the name of the token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Line>")]
    pub by: Option<String>,
}

/// The result of acknowledging several alerts. An alert that no longer needed an acknowledgement is not counted.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct AcknowledgedAlerts {
    /// Number of alerts that were acknowledged.
    pub acknowledged: usize,
    /// The alerts that were not.
    pub skipped: Vec<SkippedAlert>,
}

/// An alert that was not acknowledged.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SkippedAlert {
    /// Id of the alert.
    pub alert: RecordId,
    /// Human-readable explanation.
    pub reason: String,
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
            escalates: false,
            action: kind.rule(AlertStatus::Active).1,
            exercise: false,
            severity: Severity::Unknown,
            status: AlertStatus::Active,
            tlp: Tlp::Green,
            handling: Vec::new(),
            sealed: false,
            title: String::new(),
            areas: None,
            member: None,
            text: None,
            previous_severity: None,
            fields: Vec::new(),
            diff: Vec::new(),
            brief: None,
            phone: None,
            phone_owner: None,
            unanswered: None,
            paused_until: None,
            calls_since: None,
            appeared_at: at,
            more: None,
            calls: Vec::new(),
        }
    }

    /// Sets whether the cause of the item is urgent. Its [rule](AttentionKind::rule) decides what follows from that.
    pub fn set_urgent(&mut self, is_urgent: bool) {
        let (paging, _) = self.kind.rule(self.status);
        self.urgent = is_urgent && paging != Paging::Never;
        self.escalates = is_urgent && paging == Paging::Escalating;
    }

    /// Returns whether the item urgently announces an extreme alert, or a change of one.
    #[must_use]
    pub fn is_extreme(&self) -> bool {
        self.urgent
            && self.severity == Severity::Extreme
            && self.action == AttentionAction::Acknowledge
    }

    /// Returns the name by which a request refers to this version of the item.
    #[must_use]
    pub fn as_seen(&self) -> SeenItem {
        SeenItem {
            alert: self.alert,
            key: self.key.clone(),
        }
    }

    /// Returns the items that this one stands for: its `calls`, or else itself.
    #[must_use]
    pub fn parts(&self) -> &[AttentionItem] {
        if self.calls.is_empty() {
            std::slice::from_ref(self)
        } else {
            &self.calls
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
            AttentionKind::Isolated | AttentionKind::NodeFailed | AttentionKind::WrongClock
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
            AttentionKind::Changed => self.describe_changes(),
            AttentionKind::Corrected => "Minor correction".to_owned(),
            AttentionKind::Rescheduled => "Times changed".to_owned(),
            AttentionKind::Removed => {
                "An alert that we responded to was erased, retracted or quarantined".to_owned()
            }
            AttentionKind::Conflict => format!("Conflicting edits of {}", self.fields.join(", ")),
            AttentionKind::Isolated => "No other member is reachable".to_owned(),
            AttentionKind::Uncovered => "A shift is not covered".to_owned(),
            AttentionKind::NoPagerAddress => "A person on shift has no pager address".to_owned(),
            AttentionKind::ContactConflict => "Conflicting edits of a contact".to_owned(),
            AttentionKind::PageFailed => "Pages are not being delivered".to_owned(),
            AttentionKind::FeedFailed => "Warnings or alarms are not being imported".to_owned(),
            AttentionKind::SourceNotice => "A source needs attention".to_owned(),
            AttentionKind::NodeFailed => "This node cannot store alerts".to_owned(),
            AttentionKind::PagesHeld => "Pages are held while this node catches up".to_owned(),
            AttentionKind::WrongClock => "The clock of a node is wrong".to_owned(),
            AttentionKind::Ended => format!("Alert {}", self.status),
            AttentionKind::Reopened => "Alert is active despite its ending".to_owned(),
            AttentionKind::Question => format!("Message from {member}"),
            AttentionKind::Answer => format!("Reply from {member}"),
            AttentionKind::Assistance => format!("{member} requests assistance"),
            AttentionKind::FalsePositive => format!("{member} reports a false positive"),
            AttentionKind::OverBudget => format!("{member} has exceeded its blocklist budget"),
            AttentionKind::Overdue => format!("{member} has not acknowledged"),
            AttentionKind::Undelivered if self.calls.len() > 1 => {
                format!("Not delivered to {member}")
            }
            AttentionKind::Undelivered if !self.fields.is_empty() => {
                format!("Our request has not reached {member}")
            }
            AttentionKind::Undelivered if self.status.is_terminal() => {
                format!("{member} does not know that the alert is {}", self.status)
            }
            AttentionKind::Undelivered => format!("Not delivered to {member}"),
        }
    }

    /// Names every difference of a `changed` item. Without a brief, only the names of the fields are known.
    fn describe_changes(&self) -> String {
        let mut phrases = Vec::new();
        if self.previous_severity.is_some() {
            phrases.push(format!("Severity raised to {}", self.severity));
        }

        let mut fields = Vec::from_iter(self.fields.iter().map(String::as_str));
        for difference in self.brief.iter().flat_map(|brief| &brief.changed) {
            let phrase = match difference {
                Difference::Dispute => "Instruction disputed",
                Difference::Settlement => "Instruction settled",
                Difference::KeptActive => "Confirmed as active",
                Difference::Restriction => "Stricter restriction",
                Difference::EarlierOnset => "Earlier onset",
                Difference::Label => "New label",
                Difference::LowerSeverity => "Severity lowered",
                _ => continue,
            };
            phrases.push(phrase.to_owned());
            fields.retain(|field| *field != difference.field());
        }

        if !fields.is_empty() || phrases.is_empty() {
            phrases.push(format!("Changed {}", fields.join(", ")));
        }
        phrases.join("; ").trim_end().to_owned()
    }

    /// Returns the text or the telephone numbers as plain text. May be empty.
    #[must_use]
    pub fn detail(&self) -> String {
        if !self.calls.is_empty() {
            return self.call_lines().join("\n");
        }

        match self.describe_phone() {
            Some(phone) => format!("Call {phone}"),
            None => self.text.clone().unwrap_or_default(),
        }
    }

    /// Returns the number to call, followed by its owner, its note and the number of unanswered calls.
    fn describe_phone(&self) -> Option<String> {
        let phone = self.phone.as_ref()?;
        let mut remarks = Vec::from_iter(self.phone_owner.iter().chain(&self.text).cloned());
        remarks.extend(self.unanswered.map(|count| match count {
            1 => "no answer once".to_owned(),
            2 => "no answer twice".to_owned(),
            _ => format!("no answer {count} times"),
        }));

        if remarks.is_empty() {
            return Some(phone.clone());
        }
        Some(format!("{phone} ({})", remarks.join("; ")))
    }

    /// Returns the diff in the notation of `git diff --word-diff`. May be empty.
    #[must_use]
    pub fn diff_text(&self) -> String {
        let span = |span: &DiffSpan| match span {
            DiffSpan::Same(text) => text.clone(),
            DiffSpan::Removed(text) => format!("[-{text}-]"),
            DiffSpan::Added(text) => format!("{{+{text}+}}"),
        };
        self.diff.iter().map(span).collect()
    }

    /// Returns one line for each member in `calls`, with its number and the references to pass on.
    fn call_lines(&self) -> Vec<String> {
        let mut by_member = BTreeMap::<_, Vec<_>>::new();
        for call in &self.calls {
            by_member
                .entry(call.member.unwrap_or(call.owner))
                .or_default()
                .push(call);
        }

        let mut lines = Vec::new();
        for (member, calls) in by_member {
            let mut line = format!("Call {member}");
            if let Some(phone) = calls[0].describe_phone() {
                line += &format!(" on {phone}");
            }

            let mut codes = Vec::from_iter(calls.iter().map(|call| call.code.as_str()));
            codes.dedup();

            // A long line is cut at its end.
            let omitted: usize = calls
                .iter()
                .flat_map(|it| &it.more)
                .map(|it| it.count)
                .sum();
            if omitted > 0 {
                line += &format!(
                    " about at least {} alerts, including",
                    codes.len() + omitted
                );
            } else {
                line += " about";
            }
            lines.push(format!("{line} {}", codes.join(", ")));
        }

        lines
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde_json::json;

    use super::*;

    #[test]
    fn manual_has_the_rule_of_every_kind() {
        let manual = include_str!("../../../../../docs/concepts/attention.md");
        let (_, table) = manual.split_once("| Kind | Cause | Wakes |").unwrap();

        let mut listed = BTreeSet::new();
        for row in table.lines().skip(2).take_while(|row| !row.is_empty()) {
            let cells = Vec::from_iter(row.split('|').map(str::trim));
            let (name, status) = cells[1].split_once(", ").unwrap_or((cells[1], "active"));
            let kind: AttentionKind =
                serde_json::from_value(json!(name.trim_matches('`'))).unwrap();

            let paging = match cells[3..5] {
                ["Yes", "Yes"] => Paging::Escalating,
                ["Yes", "No"] => Paging::Once,
                _ => Paging::Never,
            };
            let action = serde_json::from_value(json!(cells[5].to_lowercase())).unwrap();
            assert_eq!(
                kind.rule(AlertStatus::find(status).unwrap()),
                (paging, action),
                "{row}"
            );
            listed.insert(kind);
        }

        let schema = schemars::schema_for!(AttentionKind);
        assert_eq!(
            listed.len(),
            schema.get("oneOf").unwrap().as_array().unwrap().len()
        );
    }
}
