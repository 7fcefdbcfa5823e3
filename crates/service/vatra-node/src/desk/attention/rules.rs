//! The rules that derive attention items from the view of one alert. They read no clock and no store.
//!
//! The key of an item is `topic=value`. Clearing an item stores that value under the topic in the member's response, so the
//! item returns only when its value changes.

use std::cell::LazyCell;
use std::collections::BTreeSet;

use vatra_api_types::{AttentionAction, AttentionItem, AttentionKind};
use vatra_config::AttentionConfig;
use vatra_projection::views::RecordEntry;
use vatra_protocol::{MemberCode, Sha256, WallMs};
use vatra_schema::area;
use vatra_schema::enums::{AlertStatus, Assistance, Severity};
use vatra_schema::observable::{Observable, defang};
use vatra_schema::response_elements::Answered;
use vatra_schema::view::{AlertView, AttentionLevel, MATERIAL_FIELDS, ResponseView};

use super::diff::{opening, truncated, word_diff};
use super::history::{History, Write};
use crate::mesh::Join;

/// Maximum number of one member's open questions that are listed per alert. Earlier ones appear as these are cleared.
const QUESTIONS_MAX: usize = 5;
/// Prefix under which the key of an item is stored when somebody has tried to make its call.
pub(super) const ATTEMPT_PREFIX: &str = "attempted:";

/// One alert, as seen from the desk of the member `own`.
pub(super) struct Rules<'a> {
    pub(super) alert: &'a AlertView,
    pub(super) own: MemberCode,
    /// The local time at which this node stored the alert.
    pub(super) received_at: WallMs,
    /// Most alerts are evaluated without their history.
    pub(super) history: LazyCell<History, &'a dyn Fn() -> History>,
}

/// Another member that can read an alert.
#[derive(Clone, Copy)]
pub(super) struct Reader<'a> {
    pub(super) member: MemberCode,
    /// What precedes it, if this node has seen it join.
    pub(super) join: Option<&'a Join>,
}

impl Rules<'_> {
    /// Returns the items about the changes that other members, or our systems, have made to the alert.
    pub(super) fn changes(&self) -> Vec<AttentionItem> {
        let alert = self.alert;
        let seen = self.last_seen();
        let is_received = alert.owner != self.own || self.is_from_own_system();
        if !is_received && alert.writers.len() == 1 {
            return Vec::new();
        }
        if is_received && seen.is_none() {
            return Vec::from_iter(self.new_alert());
        }
        if seen
            .as_ref()
            .is_some_and(|it| it.version == alert.version_tag())
            && alert.end_reason.is_none()
        {
            return Vec::new();
        }

        let mut items = Vec::from_iter(self.status_change());
        if !alert.status.is_terminal() {
            items.extend(
                self.material_change(seen.as_ref())
                    .or_else(|| self.correction()),
            );
        }

        items
    }

    fn new_alert(&self) -> Option<AttentionItem> {
        let alert = self.alert;
        let is_urgent = self.has_urgent_orders();
        if alert.attention_level() == AttentionLevel::None && !is_urgent {
            return None;
        }

        // An alarm that flaps would leave an item each time.
        let is_own_all_clear = alert.owner == self.own && alert.status == AlertStatus::Resolved;
        if is_own_all_clear || self.has_own_ending() {
            return None;
        }

        let mut at = self.received_at;
        if alert.revision > 0
            && let Some(write) = self.history.material_changes().pop()
        {
            at = at.max(write.at);
        }

        let mut item = self.item(
            AttentionKind::New,
            format!("new={}.{}", self.content_key(), alert.status),
            None,
        );
        item.at = at;
        item.text = self.instruction_or_opening();
        item.set_urgent(is_urgent);
        Some(item)
    }

    /// Returns the instruction, or else the start of the body.
    fn instruction_or_opening(&self) -> Option<String> {
        let text = self.alert.preferred_text();
        if let Some(instruction) = text.instruction {
            return Some(truncated(instruction));
        }

        opening(&self.alert.without_import_notes(text.body?))
    }

    /// Returns whether the alert is urgent, or countermands a version that was.
    fn has_urgent_orders(&self) -> bool {
        self.alert.is_urgent() || self.replaces_urgent_instruction(0)
    }

    /// Returns whether a person at this member has ended the alert.
    fn has_own_ending(&self) -> bool {
        let alert = self.alert;

        // A source withdraws an item with the same request as a person.
        if !alert.status.is_terminal() || alert.source().is_some() {
            return false;
        }

        let last = self.history.changes("status", None).pop();
        last.is_some_and(|write| {
            write.text.as_deref() == Some(alert.status.as_str()) && !self.is_news(write)
        })
    }

    /// Returns whether the alert is our own alarm, and its system or a person at this member has resolved it.
    fn is_own_resolved_alarm(&self) -> bool {
        let alert = self.alert;

        // A source relays the warnings of others, and people may be acting on one until they learn of its end.
        let is_own_alarm = self.is_from_own_system() && alert.source().is_none();
        if !is_own_alarm || alert.status != AlertStatus::Resolved {
            return false;
        }

        let last = self.history.changes("status", None).pop();
        last.is_none_or(|write| write.member == self.own)
    }

    /// Returns whether the alert was once urgent, and has got a new instruction since then and since the write `from`.
    ///
    /// Whoever was paged about it may be following the old instruction, however low the severity is now.
    fn replaces_urgent_instruction(&self, from: usize) -> bool {
        // Most alerts have never been edited, so their history need not be read.
        if self.alert.revision == 0 && self.alert.source_states.len() <= 1 {
            return false;
        }
        let Some(urgent) = self.history.first_urgent_version(self.alert) else {
            return false;
        };

        let mut writes = self.history.changes("instruction", None).into_iter();
        writes.any(|write| write.order > urgent && write.order >= from)
    }

    /// Returns the item for the material changes since `seen`, which the owner of a shared alert may lack.
    fn material_change(&self, seen: Option<&Answered>) -> Option<AttentionItem> {
        let alert = self.alert;
        if seen.is_some_and(|seen| !alert.has_changed_since(seen)) {
            return None;
        }

        // The history only describes the change. It can lack the write, for example after a revocation.
        let writes = self.history.material_changes();
        let last = writes.last();

        // Our own later edit does not show that we have read a concurrent one, which need not raise the revision.
        let older_revision = seen
            .map(|seen| seen.revision)
            .filter(|revision| *revision != alert.revision);
        let concurrent = self
            .history
            .first_concurrent_edit(older_revision.unwrap_or(0));
        if concurrent.is_none() && last.is_some_and(|write| !self.is_news(write)) {
            return None;
        }

        let first_unseen = last
            .map_or(0, |write| write.order)
            .min(self.last_reaction() + 1)
            .min(concurrent.unwrap_or(usize::MAX))
            .max(1);
        let unread = writes
            .iter()
            .copied()
            .filter(|write| write.order >= first_unseen && self.is_news(write));
        let unread = Vec::from_iter(unread);
        let is_changed = |field: &str| unread.iter().any(|write| write.field == field);
        let mut item = self.item(
            AttentionKind::Changed,
            format!("changed={}", self.content_key()),
            None,
        );
        self.describe_change(&mut item, first_unseen, &unread);

        let mut earlier = Vec::from_iter(seen.map(|seen| seen.severity));
        if is_changed("severity") {
            earlier.extend(
                self.history
                    .text_before("severity", first_unseen, Some(alert.severity.as_str()))
                    .and_then(Severity::find),
            );
        }
        item.previous_severity = earlier
            .into_iter()
            .find(|severity| *severity < alert.severity);
        item.at = unread.last().map_or(item.at, |write| write.at);

        let became_urgent = alert.is_urgent() && seen.is_some_and(|seen| !seen.urgent);
        if is_changed("urgency") || (became_urgent && item.previous_severity.is_none()) {
            item.fields.push("urgency".to_owned());
        }

        // New orders that come with a lower severity or urgency still replace urgent ones.
        let was_urgent =
            seen.is_some_and(|seen| seen.urgent) || self.replaces_urgent_instruction(first_unseen);
        item.set_urgent(alert.is_urgent() || was_urgent);
        Some(item)
    }

    fn correction(&self) -> Option<AttentionItem> {
        let key = format!("corrected={:.16}", self.alert.correction.as_ref()?);
        let write = self.history.changes("correction", None).pop()?;
        if write.member == self.own || write.order < self.last_reaction() {
            return None;
        }

        let mut item = self.open_item(AttentionKind::Corrected, key, write.member)?;
        let mut corrected = Vec::from_iter(
            MATERIAL_FIELDS
                .iter()
                .flat_map(|field| self.history.changes(field, None)),
        );
        corrected.retain(|other| other.order == write.order);
        self.describe_change(&mut item, write.order, &corrected);
        Some(AttentionItem {
            at: write.at,
            ..item
        })
    }

    /// Sets the fields of `item` that the `unread` writes have changed, and the diff of the first since the write `order`.
    fn describe_change(&self, item: &mut AttentionItem, order: usize, unread: &[&Write]) {
        let alert = self.alert;
        let last_of = |field: &str| unread.iter().rfind(|write| write.field == field);
        item.fields = MATERIAL_FIELDS
            .into_iter()
            .filter(|field| last_of(field).is_some())
            .map(str::to_owned)
            .collect();
        item.text = self.instruction_or_opening();

        let body = alert
            .body
            .as_deref()
            .map(|body| alert.without_import_notes(body));
        let field = item.fields.first().map_or("", String::as_str);
        let mut current = match field {
            "instruction" => alert.instruction.as_deref(),
            "title" => Some(alert.title.as_str()),
            "body" => body.as_deref(),
            _ => return,
        };

        // If we have edited the same field meanwhile, its current value may be our own.
        let own = self.history.last_by(self.own, &[field]);
        if own.is_some_and(|own| own.order >= order && !self.is_news(own)) {
            current = last_of(field).and_then(|write| write.text.as_deref());
        }

        let earlier = self.history.text_before(field, order, current);
        item.diff = word_diff(earlier.unwrap_or_default(), current.unwrap_or_default());
    }

    /// Returns the item for an active alert that is back although we cleared its removal at `cleared_at`.
    pub(super) fn return_after_removal(&self, cleared_at: WallMs) -> Option<AttentionItem> {
        let acknowledgement = self.response().and_then(|it| it.acknowledged.as_ref());
        if self.alert.status.is_terminal() || acknowledgement.is_some_and(|it| it.at >= cleared_at)
        {
            return None;
        }

        let key = format!("returned={}", cleared_at.0);
        self.open_item(AttentionKind::Reopened, key, self.alert.owner)
    }

    /// Returns the item about contradictory edits of an alert that we can settle.
    pub(super) fn conflict(&self) -> Option<AttentionItem> {
        let alert = self.alert;
        let mut fields = BTreeSet::from_iter(alert.conflicts.keys().map(|field| {
            field
                .split(|c: char| !c.is_ascii_alphabetic() && c != '_')
                .next()
                .unwrap_or(field)
        }));
        fields.remove("source_states");
        if alert.cancel_disputed {
            fields.insert("status");
        }
        if fields.is_empty() || alert.status.is_terminal() || !alert.writers.contains(&self.own) {
            return None;
        }

        let key = format!(
            "conflict={}",
            hex::encode(&Sha256::digest(serde_json::json!(alert.conflicts).to_string())[..8])
        );
        let item = self.open_item(AttentionKind::Conflict, key, alert.owner)?;
        Some(AttentionItem {
            fields: fields.into_iter().map(str::to_owned).collect(),
            ..item
        })
    }

    fn status_change(&self) -> Option<AttentionItem> {
        let alert = self.alert;
        let status = self.alert.status.as_str();
        let known = self
            .cleared_part("ended", 0)
            .or(self.cleared_part("new", 4))
            .unwrap_or("active");
        if !alert.status.is_terminal() {
            let is_reopened =
                known != "active" || (alert.cancel_disputed && self.cleared("ended").is_none());
            // Its writers get an item about the conflict instead.
            if !is_reopened || (alert.cancel_disputed && alert.writers.contains(&self.own)) {
                return None;
            }

            return Some(self.item(AttentionKind::Reopened, format!("ended={status}"), None));
        }

        if known == status || self.has_own_ending() || self.is_own_resolved_alarm() {
            return None;
        }

        let mut item = self.item(AttentionKind::Ended, format!("ended={status}"), None);
        item.text = self.reason_for_ending();
        item.set_urgent(self.history.first_urgent_version(alert).is_some() || alert.is_urgent());
        Some(item)
    }

    /// Returns the questions, answers and assistance requests that other members address to us.
    pub(super) fn requests(&self) -> Vec<AttentionItem> {
        let mut items = Vec::new();
        for (&member, response) in self
            .alert
            .responses
            .iter()
            .filter(|(member, _)| **member != self.own)
        {
            // A request on one's own alert goes to all its readers.
            let is_for_us = self.alert.writers.contains(&self.own) || member == self.alert.owner;
            if is_for_us && response.assistance == Some(Assistance::Requested) {
                let last = self.last_change(["assistance", "assistance_text"], Some(member));
                let key = format!("assistance:{member}={}", last.map_or("", |it| &it.id));
                let at = last.map_or(response.modified_at, |it| it.at);
                let text = response.assistance_text.as_deref();
                if !self.has_ended_since(last)
                    && let Some(item) = self.open_item(AttentionKind::Assistance, key, member)
                {
                    items.push(AttentionItem {
                        at,
                        text: text.map(truncated),
                        ..item
                    });
                }
            }

            let mut questions = Vec::from_iter(
                response
                    .comments
                    .iter()
                    .filter(|comment| comment.to == Some(self.own)),
            );
            questions.sort_by_key(|comment| std::cmp::Reverse((comment.number, comment.at)));

            let open = questions.into_iter().filter_map(|comment| {
                let write = self
                    .history
                    .last_by(member, &[&format!("comments:{}", comment.id)]);
                if self.has_ended_since(write) {
                    return None;
                }

                // If an answer needed a reply too, two desks would wake each other forever.
                let (kind, topic) = match write {
                    Some(write) if self.history.answers(write, self.own) => {
                        (AttentionKind::Answer, "answer")
                    }
                    _ => (AttentionKind::Question, "question"),
                };

                // With the hash, a question returns to the list if a modified node replaces its text.
                let hash = hex::encode(&Sha256::digest(&comment.text)[..8]);
                let item = self.open_item(
                    kind,
                    format!("{topic}:{member}:{}={hash}", comment.id),
                    member,
                )?;
                Some(AttentionItem {
                    at: comment.at,
                    text: Some(truncated(&comment.text)),
                    ..item
                })
            });
            items.extend(open.take(QUESTIONS_MAX));
        }

        items
    }

    /// Returns whether the alert has ended after `request` was made, which closes that request.
    fn has_ended_since(&self, request: Option<&Write>) -> bool {
        if !self.alert.status.is_terminal() {
            return false;
        }

        // The removal of its owner ends an alert without a write.
        let ending = self
            .history
            .changes("status", None)
            .pop()
            .filter(|_| self.alert.end_reason.is_none());
        request
            .zip(ending)
            .is_none_or(|(request, ending)| request.order < ending.order)
    }

    /// Returns an item for each member that reports false positives in our active alert.
    pub(super) fn false_positives(&self) -> Vec<AttentionItem> {
        let alert = self.alert;
        if !alert.writers.contains(&self.own) || alert.status.is_terminal() {
            return Vec::new();
        }

        let mut items = Vec::new();
        for (&member, response) in &alert.responses {
            let ids = Vec::from_iter(response.false_positives().map(|report| report.id.as_str()));
            if member == self.own || ids.is_empty() {
                continue;
            }

            let key = format!(
                "false_positive:{member}={}",
                hex::encode(&Sha256::digest(ids.join(" "))[..8])
            );
            let Some(item) = self.open_item(AttentionKind::FalsePositive, key, member) else {
                continue;
            };

            let values = response.false_positives().flat_map(|report| &report.values);
            let values =
                Vec::from_iter(values.filter_map(|text| Some(defang(&Observable::detect(text)?))));
            items.push(AttentionItem {
                at: response.modified_at,
                text: (!values.is_empty()).then(|| truncated(&values.join(", "))),
                ..item
            });
        }
        items
    }

    /// Returns the item about a member whose newest alert with withheld values this is.
    pub(super) fn over_budget(&self) -> Option<AttentionItem> {
        let key = format!("over_budget={}", self.alert.version_tag());
        self.open_item(AttentionKind::OverBudget, key, self.alert.owner)
    }

    /// Returns an item for each of `readers` that has not acknowledged our alert. It applies from its time `at`.
    pub(super) fn deadlines(
        &self,
        readers: &[Reader<'_>],
        config: AttentionConfig,
    ) -> Vec<AttentionItem> {
        let alert = self.alert;
        let is_awaited = alert.owner == self.own && alert.status == AlertStatus::Active;
        if !is_awaited {
            return Vec::new();
        }

        let Some(deadline_ms) = config.deadline_ms(alert.attention_level()) else {
            return Vec::new();
        };

        let item = |reader: &Reader<'_>| {
            let member = reader.member;
            if alert
                .responses
                .get(&member)
                .is_some_and(|it| it.acknowledged.is_some() && !it.outdated)
            {
                return None;
            }

            // A member that has been told by telephone cannot acknowledge until the alert reaches it.
            let told = self.cleared(&format!("undelivered:{member}"));
            if told.is_some_and(|version| version.starts_with(&self.content_key())) {
                return None;
            }

            let last_change = self.history.material_changes().pop();
            if let (Some(join), Some(write)) = (self.excusing_join(reader), last_change)
                && write.is_within(&join.before_full_membership)
            {
                return None;
            }

            let change = last_change.filter(|write| write.order > 0);
            if change.is_some_and(|write| write.member == member) {
                return None;
            }

            let since = change.map_or(alert.issued_at, |write| write.at);
            let item = self.open_item(
                AttentionKind::Overdue,
                format!("overdue:{member}={}", self.content_key()),
                member,
            )?;
            Some(AttentionItem {
                at: since.plus(deadline_ms),
                ..item
            })
        };
        readers.iter().filter_map(item).collect()
    }

    /// Returns what those of `readers` must be called about if it does not reach them: the current version of our
    /// alert, and our latest request to each.
    pub(super) fn deliveries(&self, readers: &[Reader<'_>]) -> Vec<Delivery> {
        let alert = self.alert;
        let mut deliveries = Vec::new();
        for reader in readers {
            let to = reader.member;
            let before_admission = self.excusing_join(reader).map(|it| &it.before_admission);
            let is_too_early =
                |write: &Write| before_admission.is_some_and(|it| write.is_within(it));

            let must_know = alert.writers.contains(&self.own)
                && (self.is_acknowledged_by(to)
                    || alert.attention_level() > AttentionLevel::None
                    || self.has_urgent_orders());
            if must_know
                && let Some(item) = self.open_item(
                    AttentionKind::Undelivered,
                    format!("undelivered:{to}={}.{}", self.content_key(), alert.status),
                    to,
                )
            {
                deliveries.push(Delivery {
                    to,
                    item,
                    request: None,
                    is_to_newcomer: before_admission.is_some(),
                });
            }

            if let Some(write) = self.last_request_to(to)
                && !is_too_early(write)
                && !self.has_ended_since(Some(write))
                && let Some(item) = self.open_item(
                    AttentionKind::Undelivered,
                    format!("request:{to}={}", write.id),
                    to,
                )
            {
                deliveries.push(Delivery {
                    to,
                    item: AttentionItem {
                        at: write.at,
                        fields: vec!["request".to_owned()],
                        ..item
                    },
                    request: Some(self.history.entries_up_to(write)),
                    is_to_newcomer: before_admission.is_some(),
                });
            }
        }

        deliveries
    }

    /// Returns the join of `reader`, unless it is awaited for the changes from before that too.
    fn excusing_join<'j>(&self, reader: &Reader<'j>) -> Option<&'j Join> {
        let alert = self.alert;
        let is_emergency = alert.severity == Severity::Extreme && !alert.status.is_terminal();

        // A readmitted member may still be acting on a version from before its removal.
        let is_awaited = is_emergency || self.is_acknowledged_by(reader.member);
        reader.join.filter(|_| !is_awaited)
    }

    fn is_acknowledged_by(&self, member: MemberCode) -> bool {
        let response = self.alert.responses.get(&member);
        response.is_some_and(|it| it.acknowledged.is_some())
    }

    fn last_request_to(&self, member: MemberCode) -> Option<&Write> {
        let response = self.response()?;
        let questions = response
            .comments
            .iter()
            .filter(|comment| comment.to == Some(member));
        let mut fields =
            Vec::from_iter(questions.map(|comment| format!("comments:{}", comment.id)));
        if response.assistance == Some(Assistance::Requested)
            && (self.alert.writers.contains(&member) || self.alert.owner == self.own)
        {
            fields.push("assistance".to_owned());
        }
        if fields.is_empty() {
            return None;
        }

        self.history
            .last_by(self.own, &Vec::from_iter(fields.iter().map(String::as_str)))
    }

    /// Returns the value of a key that changes with every material change.
    fn content_key(&self) -> String {
        let alert = self.alert;
        format!(
            "{}.{}.{}.{}",
            alert.severity,
            alert.revision,
            alert.content_tag(),
            u8::from(alert.is_urgent())
        )
    }

    /// Returns the version that we last acknowledged or cleared.
    fn last_seen(&self) -> Option<Answered> {
        let cleared = |topic| {
            Some(Answered {
                severity: Severity::find(self.cleared_part(topic, 0)?)?,
                revision: self.cleared_part(topic, 1)?.parse().ok()?,
                content: self.cleared_part(topic, 2)?.to_owned(),
                urgent: self.cleared_part(topic, 3)? == "1",
                version: String::new(),
            })
        };
        let acknowledged = self
            .response()
            .filter(|it| it.acknowledged.is_some())
            .and_then(|it| it.answered.clone());
        cleared("changed")
            .or(acknowledged)
            .or_else(|| cleared("new"))
    }

    /// Returns the order of our last acknowledgement, clearing or material change.
    fn last_reaction(&self) -> usize {
        let last = self.history.last_by(
            self.own,
            &["acknowledged", "cleared:new", "cleared:changed", "revision"],
        );
        last.map_or(0, |write| write.order)
    }

    /// Returns whether nobody at this member has read `write` by making it.
    fn is_news(&self, write: &Write) -> bool {
        write.member != self.own || (write.is_imported && self.is_from_own_system())
    }

    /// Returns whether one of our systems has published the alert unattended, and our desk must follow it.
    fn is_from_own_system(&self) -> bool {
        let alert = self.alert;
        let is_unattended =
            alert.owner == self.own && alert.external_id.is_some() && alert.exercise.is_none();
        is_unattended && (self.last_seen().is_some() || self.has_urgent_orders())
    }

    pub(super) fn response(&self) -> Option<&ResponseView> {
        self.alert.responses.get(&self.own)
    }

    pub(super) fn cleared(&self, topic: &str) -> Option<&str> {
        self.response()?.cleared.get(topic).map(String::as_str)
    }

    /// Returns one of the dot-separated parts of a cleared value. Those of `new` are the content key and the status.
    fn cleared_part(&self, topic: &str, index: usize) -> Option<&str> {
        self.cleared(topic)?.split('.').nth(index)
    }

    fn last_change(&self, fields: [&str; 2], member: Option<MemberCode>) -> Option<&Write> {
        fields
            .into_iter()
            .filter_map(|field| self.history.changes(field, member).pop())
            .max_by_key(|it| it.order)
    }

    /// Returns the last timeline entry if it was written together with the ending.
    fn reason_for_ending(&self) -> Option<String> {
        let entry = self.alert.timeline.last()?;
        (entry.at.0.abs_diff(self.alert.modified_at.to_ms().0) < 60_000)
            .then(|| truncated(&entry.text))
    }

    /// Returns an item about `member`, unless its key has been cleared.
    fn open_item(
        &self,
        kind: AttentionKind,
        key: String,
        member: MemberCode,
    ) -> Option<AttentionItem> {
        (!self.is_cleared(&key)).then(|| self.item(kind, key, Some(member)))
    }

    fn is_cleared(&self, key: &str) -> bool {
        key.split_once('=')
            .is_some_and(|(topic, value)| self.cleared(topic) == Some(value))
    }

    fn item(&self, kind: AttentionKind, key: String, member: Option<MemberCode>) -> AttentionItem {
        let alert = self.alert;
        let (_, action) = kind.rule(alert.status);

        // Nobody here has sent what a source relays, so nobody is woken to chase its readers.
        let is_relayed = alert.source().is_some() && !key.starts_with("request:");
        let is_quiet_call = action == AttentionAction::Call
            && (is_relayed || self.is_cleared(&format!("{ATTEMPT_PREFIX}{key}")));

        let text = alert.preferred_text();
        let translation = text.lang.and_then(|lang| alert.translations.get(lang));

        let mut item = AttentionItem {
            alert: Some(alert.id),
            code: alert.code.clone(),
            exercise: alert.exercise.is_some(),
            severity: alert.severity,
            status: alert.status,
            tlp: alert.tlp,
            handling: alert.handling.clone(),
            sealed: alert.audience.is_some(),
            title: text.title.to_owned(),
            areas: area::summary(&alert.areas, translation.map(|it| &it.areas)),
            member,
            ..AttentionItem::new(kind, key, alert.owner, alert.modified_at.to_ms())
        };
        let is_urgent = match kind {
            AttentionKind::Undelivered => self.has_urgent_orders(),
            _ => alert.is_urgent(),
        };
        item.set_urgent(is_urgent && !is_quiet_call);
        item
    }
}

/// Something of ours that the member `to` must receive, and the item that is listed while it has not.
pub(super) struct Delivery {
    pub(super) to: MemberCode,
    pub(super) item: AttentionItem,
    /// The entries that our request needs, or `None` for the current version of the alert.
    pub(super) request: Option<Vec<RecordEntry>>,
    /// Whether a version from before the admission of `to` need not reach it.
    pub(super) is_to_newcomer: bool,
}
