//! The rules that derive attention items from the view of one alert. They read no clock and no store.
//!
//! The key of an item is `topic=value`. Clearing an item stores that value under the topic in the member's response, so the
//! item returns only when its value changes.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::ops::Range;

use vatra_api_types::{AttentionAction, AttentionItem, AttentionKind};
use vatra_config::AttentionConfig;
use vatra_projection::views::RecordEntry;
use vatra_protocol::{MemberCode, Sha256, WallMs};
use vatra_schema::brief::{Brief, Difference, Known, brief, orders_field};
use vatra_schema::enums::{AlertStatus, Assistance, Severity, Urgency};
use vatra_schema::observable::{Observable, defang};
use vatra_schema::response_elements::Answered;
use vatra_schema::view::{AlertView, AttentionLevel, MATERIAL_FIELDS, ResponseView};

use super::diff::{opening, truncated, word_diff};
use super::history::{History, Write};
use crate::mesh::Join;

/// Maximum number of one member's open questions that are listed per alert. Earlier ones appear as these are cleared.
const QUESTIONS_MAX: usize = 5;
/// Time before its onset from which a warning with the urgency Future wakes the desk: one hour.
const WARNING_LEAD_MS: u64 = 3_600_000;
/// Time after which such a warning is too old for that, counted from its onset and from its latest version: 12 hours.
const WARNING_AGE_MS_MAX: u64 = 12 * 3_600_000;
/// Prefix under which the key of an item is stored when the desk has given up on its call.
pub(super) const ATTEMPT_PREFIX: &str = "attempted:";
/// The same when the desk has begun to make calls.
pub(super) const PAUSE_PREFIX: &str = "paused:";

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

impl<'a> Rules<'a> {
    pub(super) fn new(
        alert: &'a AlertView,
        own: MemberCode,
        received_at: WallMs,
        read_history: &'a dyn Fn() -> History,
    ) -> Rules<'a> {
        Rules {
            alert,
            own,
            received_at,
            history: LazyCell::new(read_history),
        }
    }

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

        let mut items = Vec::from_iter(self.status_change());
        if !alert.status.is_terminal() {
            items.extend(self.change(seen.as_ref()).or_else(|| self.correction()));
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

        let mut key = format!("new={}.{}", self.alert.content_key(), alert.status);
        if self.has_unrevised_circumstances() {
            key += &self.circumstances_key();
        }

        let mut item = self.item(AttentionKind::New, key, None);
        item.at = at;
        item.set_urgent(is_urgent);
        Some(item)
    }

    /// Returns whether the alert has a dispute or an added restriction. Either can arrive without a higher revision.
    fn has_unrevised_circumstances(&self) -> bool {
        let is_restriction = |write: &&Write| write.difference() == Difference::Restriction;
        brief(self.alert, None).is_disputed()
            || (self.alert.revision > 0
                && self.history.material_changes().iter().any(is_restriction))
    }

    /// Returns the instruction, or else the start of the body.
    fn instruction_or_opening(&self, brief: &Brief) -> Option<String> {
        if brief.instruction.is_some() {
            return brief.instruction.clone();
        }

        let body = self.alert.preferred_text().body?;
        opening(&self.alert.without_import_notes(body))
    }

    /// Returns whether the alert is urgent, or countermands a version that was.
    fn has_urgent_orders(&self) -> bool {
        self.alert.is_urgent() || self.replaces_urgent_orders()
    }

    /// Returns whether the alert is urgent, or ever was.
    pub(super) fn was_urgent(&self) -> bool {
        self.alert.is_urgent() || self.history.first_urgent_version(self.alert).is_some()
    }

    /// Returns the period in which a warning with the urgency Future counts as urgent for the desk.
    pub(super) fn warning_period(&self) -> Option<Range<WallMs>> {
        let alert = self.alert;
        let is_deferred = alert.urgency == Some(Urgency::Future)
            && alert.attention_level() == AttentionLevel::Normal
            && alert.severity >= Severity::Severe;
        let onset = alert.onset.filter(|_| is_deferred)?;

        let start = WallMs(onset.0.saturating_sub(WARNING_LEAD_MS));
        let latest = onset.max(alert.modified_at.to_ms()).max(self.received_at);
        Some(start..latest.plus(WARNING_AGE_MS_MAX))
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

    /// Returns whether the alert was once urgent, and has got new orders since then.
    ///
    /// Whoever was paged about it may be following the old ones, however low the severity is now.
    fn replaces_urgent_orders(&self) -> bool {
        // Most alerts have never been edited, so their history need not be read.
        if self.alert.revision == 0 && self.alert.source_states.len() <= 1 {
            return false;
        }
        let Some(urgent) = self.history.first_urgent_version(self.alert) else {
            return false;
        };

        let mut writes = self.history.material_changes().into_iter();
        writes.any(|write| write.order > urgent && write.difference().changes_orders())
    }

    /// Returns the item for what differs from the state that we know. The owner of a shared alert may not have `seen` any.
    fn change(&self, seen: Option<&Answered>) -> Option<AttentionItem> {
        let alert = self.alert;
        let known = Known::recorded(alert, self.own);
        let unread = self.unread_writes(seen);
        let mut changed = match (&known, seen) {
            (Some(known), _) => known.differences(alert),
            // An item about unread writes shows the whole state anyway, and a longer key would repeat its page.
            (None, Some(seen)) if unread.is_none() => self.unrecorded_differences(seen),
            (None, _) => Vec::new(),
        };
        changed.retain(|difference| !self.is_known_otherwise(*difference, seen));

        // These have items of their own.
        let is_writer = alert.writers.contains(&self.own);
        changed.retain(|difference| match difference {
            Difference::DisputedEnding => false,
            Difference::Dispute => !is_writer,
            _ => true,
        });

        let mut key = format!("changed={}", self.alert.content_key());
        if changed
            .iter()
            .any(|it| !it.wakes() || is_dispute(*it) || *it == Difference::Restriction)
        {
            key += &self.circumstances_key();
        }

        // The state says nothing about a change that was undone, or if an older node has made our acknowledgement.
        if let Some(unread) = &unread
            && !changed.iter().any(|difference| difference.wakes())
        {
            changed.extend(unread.iter().map(|write| write.difference()));
        }

        let previous_severity = self.previous_severity(known.as_ref(), seen, &changed);
        changed.retain(|difference| *difference != Difference::HigherSeverity);
        if previous_severity.is_some() {
            changed.push(Difference::HigherSeverity);
        } else if unread.is_some() && alert.is_urgent() && seen.is_some_and(|seen| !seen.urgent) {
            changed.push(Difference::Urgency);
        }
        if unread.is_some() && !changed.iter().any(|difference| difference.wakes()) {
            changed.push(Difference::Revision);
        }
        let is_cleared =
            unread.is_none() && self.is_cleared(&key) && self.has_unrecorded_clearing();
        if changed.is_empty() || is_cleared {
            return None;
        }

        // New orders that come with a lower severity or urgency still replace urgent ones.
        let wakes = changed.iter().any(|difference| difference.wakes());
        let is_urgent = (wakes && (alert.is_urgent() || seen.is_some_and(|seen| seen.urgent)))
            || (changed.iter().any(|it| it.changes_orders()) && self.was_urgent());

        let unread = unread.unwrap_or_default();
        let first_unread = unread.first().map_or(usize::MAX, |write| write.order);

        let mut item = self.item(AttentionKind::Changed, key, None);
        self.describe_change(&mut item, changed, known.as_ref(), first_unread);
        item.previous_severity = previous_severity;
        item.at = unread.last().map_or(item.at, |write| write.at);
        item.set_urgent(is_urgent && !self.has_only_unrecorded_differences());
        Some(item)
    }

    /// Returns the changes since the version `seen` that do not outdate it, if an older node has recorded no state.
    fn unrecorded_differences(&self, seen: &Answered) -> Vec<Difference> {
        let alert = self.alert;
        let mut differences = Vec::new();

        // An older node shows no dispute in an item, so its acknowledgement covers none.
        if alert.conflicts.contains_key(orders_field(alert)) {
            differences.push(Difference::Dispute);
        }
        if seen.version == alert.version_tag() {
            return differences;
        }

        let is_unread = |field| {
            let last = self.history.changes(field, None).pop();
            last.is_some_and(|write| write.order > self.last_reaction() && self.is_news(write))
        };
        if alert.severity < seen.severity && is_unread("severity") {
            differences.push(Difference::LowerSeverity);
        }
        if is_unread("tlp") {
            differences.push(Difference::Label);
        }
        if is_unread("handling") {
            differences.push(Difference::Handling);
        }

        differences
    }

    /// Returns whether an item about a change can only have [unrecorded differences](Rules::unrecorded_differences).
    ///
    /// Those never page: they may precede the upgrade of this node.
    pub(super) fn has_only_unrecorded_differences(&self) -> bool {
        let is_unrecorded = Known::recorded(self.alert, self.own).is_none();
        let seen = self.last_seen();
        is_unrecorded && seen.is_some() && self.unread_writes(seen.as_ref()).is_none()
    }

    /// Returns whether we have cleared a `changed` item since we last recorded a state. An older sibling does that, and so
    /// does the clearing of an item that has changed meanwhile.
    fn has_unrecorded_clearing(&self) -> bool {
        let last = self
            .history
            .last_by(self.own, &["cleared:changed", "cleared:read"]);

        // The clearing of a current item records the state in the same entry.
        last.is_some_and(|write| {
            write.field == "cleared:changed" && !self.history.is_recorded(write)
        })
    }

    /// Returns whether we have cleared or written `difference` without recording that, as an older sibling does.
    fn is_known_otherwise(&self, difference: Difference, seen: Option<&Answered>) -> bool {
        let alert = self.alert;
        let field = difference.field();
        let is_content = MATERIAL_FIELDS.contains(&field) && !is_dispute(difference);
        if is_content
            && self.has_unrecorded_clearing()
            && seen.is_some_and(|seen| seen.content == alert.content_tag())
        {
            return true;
        }

        let read = self.history.last_by(self.own, &["cleared:read"]);
        let mut writes = self.history.changes(field, None);
        writes.retain(|write| read.is_some_and(|read| write.order > read.order));
        let Some(last) = writes.last().filter(|write| !self.is_news(write)) else {
            return false;
        };
        if self.history.is_recorded(last) {
            return false;
        }

        // A concurrent value of another writer may have won.
        let current = match field {
            "instruction" => alert.instruction.clone(),
            "title" => Some(alert.title.clone()),
            "body" => alert
                .body
                .as_deref()
                .map(|body| alert.without_import_notes(body).into_owned()),
            "severity" => Some(alert.severity.to_string()),
            "onset" => alert.onset.map(|at| at.0.to_string()),
            _ => return writes.iter().all(|write| !self.is_news(write)),
        };
        last.text == current
    }

    /// Returns the writes of others since our last reaction, or `None` if nobody awaits an acknowledgement of one.
    ///
    /// They only describe the change. The history can lack them, for example after a revocation.
    fn unread_writes(&self, seen: Option<&Answered>) -> Option<Vec<&Write>> {
        if seen.is_some_and(|seen| !self.alert.has_changed_since(seen)) {
            return None;
        }

        let mut writes = self.history.material_changes();
        let last = writes.last().copied();
        if last.is_some_and(|write| !self.is_news(write)) {
            return None;
        }

        // A write can be older than our reaction and still have arrived after it.
        let last_order = last.map_or(0, |write| write.order);
        let first = last_order.min(self.last_reaction() + 1).max(1);
        writes.retain(|write| write.order >= first && self.is_news(write));
        Some(writes)
    }

    /// Returns the severity from which the alert has risen, if that is among its `changed` facts.
    fn previous_severity(
        &self,
        known: Option<&Known>,
        seen: Option<&Answered>,
        changed: &[Difference],
    ) -> Option<Severity> {
        let current = self.alert.severity;
        if !changed.contains(&Difference::HigherSeverity) {
            return None;
        }

        // If it is back at the known level, the rise began at the one in between.
        let in_between = self
            .history
            .text_before("severity", usize::MAX, Some(current.as_str()));
        let candidates = [
            known.and_then(Known::severity),
            seen.map(|seen| seen.severity),
            in_between.and_then(Severity::find),
        ];
        candidates.into_iter().flatten().find(|it| *it < current)
    }

    fn correction(&self) -> Option<AttentionItem> {
        let key = format!("corrected={:.16}", self.alert.correction.as_ref()?);
        let write = self.history.changes("correction", None).pop()?;
        if write.member == self.own || write.order < self.last_reaction() {
            return None;
        }

        let mut item = self.open_item(AttentionKind::Corrected, key, write.member)?;
        let mut corrected = Vec::new();
        for field in MATERIAL_FIELDS {
            let writes = self.history.changes(field, None).into_iter();
            corrected.extend(
                writes
                    .filter(|it| it.order == write.order)
                    .map(Write::difference),
            );
        }

        self.describe_change(&mut item, corrected, None, write.order);
        item.at = write.at;
        Some(item)
    }

    /// Gives `item` what has `changed`, and the diff of the first text among that. Its old value is the `known` one, or else
    /// the one before the write `order`.
    fn describe_change(
        &self,
        item: &mut AttentionItem,
        mut changed: Vec<Difference>,
        known: Option<&Known>,
        order: usize,
    ) {
        changed.sort();
        changed.dedup();
        for difference in changed
            .iter()
            .filter(|it| **it != Difference::HigherSeverity)
        {
            if !item.fields.iter().any(|field| field == difference.field()) {
                item.fields.push(difference.field().to_owned());
            }
        }

        let alert = self.alert;
        let body = alert.without_import_notes(alert.body.as_deref().unwrap_or_default());
        let first_text = changed.iter().find_map(|difference| match difference {
            Difference::Instruction => Some((
                "instruction",
                alert.instruction.as_deref().unwrap_or_default(),
            )),
            Difference::Title => Some(("title", alert.title.as_str())),
            Difference::Body => Some(("body", body.as_ref())),
            _ => None,
        });

        // A diff would present one of the disputed instructions as the new one.
        let is_disputed =
            |field| field == orders_field(alert) && alert.conflicts.contains_key(field);
        if let Some((field, current)) = first_text
            && !is_disputed(field)
            && let Some(earlier) = self.earlier_text(field, current, known, order)
        {
            item.diff = word_diff(earlier, current);
        }

        if let Some(brief) = &mut item.brief {
            brief.changed = changed;
        }
    }

    /// Returns the text of `field` that we knew, or `None` if it has been retracted.
    fn earlier_text(
        &self,
        field: &str,
        current: &str,
        known: Option<&Known>,
        order: usize,
    ) -> Option<&str> {
        let known = known.filter(|_| !self.has_unrecorded_clearing());
        let Some(known) = known.filter(|known| !known.has_text(field, current)) else {
            let before = self.history.text_before(field, order, Some(current));
            return Some(before.unwrap_or_default());
        };

        let writes = self.history.changes(field, None).into_iter();
        let texts = writes.filter_map(|write| write.text.as_deref());
        texts.chain([""]).find(|text| known.has_text(field, text))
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
        let mut item = self.open_item(AttentionKind::Conflict, key, alert.owner)?;
        item.fields = fields.into_iter().map(str::to_owned).collect();

        let known = Known::recorded(alert, self.own);
        let changed = known.map_or(Vec::new(), |known| known.differences(alert));
        if changed.into_iter().any(is_dispute) {
            item.set_urgent(self.was_urgent());
        }
        Some(item)
    }

    fn status_change(&self) -> Option<AttentionItem> {
        let alert = self.alert;
        let status = self.alert.status.as_str();
        let known = self
            .cleared_part("ended", 0)
            .or(self.cleared_part("new", 4))
            .unwrap_or("active");
        if !alert.status.is_terminal() {
            let recorded = Known::recorded(alert, self.own);
            let is_newly_disputed = match &recorded {
                Some(known) => known
                    .differences(alert)
                    .contains(&Difference::DisputedEnding),
                None => alert.cancel_disputed && self.cleared("ended").is_none(),
            };

            // Its writers get an item about the conflict instead.
            let is_reopened = known != "active" || is_newly_disputed;
            if !is_reopened || (alert.cancel_disputed && alert.writers.contains(&self.own)) {
                return None;
            }

            let mut item = self.item(AttentionKind::Reopened, format!("ended={status}"), None);
            if is_newly_disputed && recorded.is_some() {
                item.set_urgent(self.was_urgent());
            }
            return Some(item);
        }

        if known == status || self.has_own_ending() || self.is_own_resolved_alarm() {
            return None;
        }

        let mut item = self.item(AttentionKind::Ended, format!("ended={status}"), None);
        item.text = self.reason_for_ending();
        item.set_urgent(self.was_urgent());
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
            if told.is_some_and(|version| version.starts_with(&self.alert.content_key())) {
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
                format!("overdue:{member}={}", self.alert.content_key()),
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
                    format!(
                        "undelivered:{to}={}.{}",
                        self.alert.content_key(),
                        alert.status
                    ),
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

    /// Returns the time at which the desk paused the pages of the urgent call `item`, if it has.
    pub(super) fn paused_at(&self, item: &AttentionItem) -> Option<WallMs> {
        if !item.urgent || !self.is_cleared(&format!("{PAUSE_PREFIX}{}", item.key)) {
            return None;
        }

        let field = format!("cleared:{PAUSE_PREFIX}{}", item.topic());
        Some(self.history.last_by(self.own, &[&field])?.at)
    }

    /// Returns the time of the first pause of the call `topic` since the desk last closed it or gave up on it.
    fn calls_since(&self, topic: &str) -> Option<WallMs> {
        self.cleared(&format!("{PAUSE_PREFIX}{topic}"))?;

        let closed = format!("cleared:{topic}");
        let abandoned = format!("cleared:{ATTEMPT_PREFIX}{topic}");
        let end = self.history.last_by(self.own, &[&closed, &abandoned]);

        let paused = format!("cleared:{PAUSE_PREFIX}{topic}");
        let first = self
            .history
            .first_after(self.own, &paused, end.map_or(0, |write| write.order));
        Some(first?.at)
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

    /// Returns the end of a key that also changes with the label, the restrictions and the disputes.
    ///
    /// Only a key that needs it has it. Otherwise, an upgrade would repeat every open page.
    fn circumstances_key(&self) -> String {
        format!(".{:x}", Known::of(self.alert).circumstances_tag())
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
        let acknowledged = self.alert.acknowledged_version(self.own).cloned();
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
        is_unattended
            && (self.last_seen().is_some()
                || self.warning_period().is_some()
                || self.has_urgent_orders())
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

    pub(super) fn item(
        &self,
        kind: AttentionKind,
        key: String,
        member: Option<MemberCode>,
    ) -> AttentionItem {
        let alert = self.alert;
        let (_, action) = kind.rule(alert.status);

        // Nobody here has sent what a source relays, so nobody is woken to chase its readers.
        let is_relayed = alert.source().is_some() && !key.starts_with("request:");
        let is_quiet_call = action == AttentionAction::Call
            && (is_relayed || self.is_cleared(&format!("{ATTEMPT_PREFIX}{key}")));

        let brief = brief(alert, None);
        let mut item = AttentionItem {
            alert: Some(alert.id),
            code: alert.code.clone(),
            exercise: alert.exercise.is_some(),
            severity: alert.severity,
            status: alert.status,
            tlp: alert.tlp,
            handling: alert.handling.clone(),
            sealed: alert.audience.is_some(),
            title: brief.title.clone(),
            areas: brief.areas.clone(),
            member,
            ..AttentionItem::new(kind, key, alert.owner, alert.modified_at.to_ms())
        };
        if matches!(
            action,
            AttentionAction::Acknowledge | AttentionAction::Settle
        ) {
            item.text = self.instruction_or_opening(&brief);
            item.brief = Some(brief);
        } else if action == AttentionAction::Call {
            item.calls_since = self.calls_since(item.topic());
        }

        let is_urgent = match kind {
            AttentionKind::Undelivered => self.has_urgent_orders(),
            _ => alert.is_urgent(),
        };
        item.set_urgent(is_urgent && !is_quiet_call);
        item
    }
}

/// Returns whether `difference` is the beginning or the end of a dispute that wakes the desk.
fn is_dispute(difference: Difference) -> bool {
    matches!(
        difference,
        Difference::Dispute | Difference::Settlement | Difference::DisputedEnding
    )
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

#[cfg(test)]
mod tests;
