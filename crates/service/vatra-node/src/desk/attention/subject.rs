//! One alert as the desk of a member sees it, and the items that the rules make from it.

use std::cell::LazyCell;

use vatra_api_types::{AttentionAction, AttentionItem, AttentionKind};
use vatra_protocol::{MemberCode, WallMs};
use vatra_schema::brief::{Brief, Known, brief};
use vatra_schema::enums::{Severity, Urgency};
use vatra_schema::view::{AlertView, AttentionLevel};

use super::diff::opening;
use super::history::{History, Write};
use super::knowledge::{ATTEMPT_PREFIX, Knowledge, PAUSE_PREFIX};

/// One alert, as seen from the desk of the member `own`.
pub(super) struct Subject<'a> {
    pub(super) alert: &'a AlertView,
    pub(super) own: MemberCode,
    /// The local time at which this node stored the alert.
    pub(super) received_at: WallMs,
    pub(super) knowledge: Knowledge<'a>,
    /// Most alerts are evaluated without their history.
    pub(super) history: LazyCell<History, &'a dyn Fn() -> History>,
}

impl<'a> Subject<'a> {
    pub(super) fn new(
        alert: &'a AlertView,
        own: MemberCode,
        received_at: WallMs,
        read_history: &'a dyn Fn() -> History,
    ) -> Subject<'a> {
        Subject {
            alert,
            own,
            received_at,
            knowledge: Knowledge::of(alert, own),
            history: LazyCell::new(read_history),
        }
    }

    /// Returns whether the alert is urgent, or countermands a version that was.
    pub(super) fn has_urgent_orders(&self) -> bool {
        self.alert.is_urgent() || self.replaces_urgent_orders()
    }

    /// Returns whether the alert is urgent, or ever was.
    pub(super) fn was_urgent(&self) -> bool {
        self.alert.is_urgent() || self.history.first_urgent_version(self.alert).is_some()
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

    /// Returns the onset of a warning with the urgency Future that will become urgent for the desk.
    pub(super) fn deferred_onset(&self) -> Option<WallMs> {
        let alert = self.alert;
        let is_deferred = alert.urgency == Some(Urgency::Future)
            && alert.attention_level() == AttentionLevel::Normal
            && alert.severity >= Severity::Severe;
        alert.onset.filter(|_| is_deferred)
    }

    /// Returns whether nobody at this member has read `write` by making it.
    pub(super) fn is_news(&self, write: &Write) -> bool {
        write.member != self.own || (write.is_imported && self.is_from_own_system())
    }

    /// Returns whether one of our systems has published or changed the alert unattended, and our desk must follow it.
    pub(super) fn is_from_own_system(&self) -> bool {
        let alert = self.alert;
        let is_unattended = alert.owner == self.own
            && alert.exercise.is_none()
            && (alert.external_id.is_some() || self.is_copy_changed_by_source());
        is_unattended
            && (self.knowledge.version.is_some()
                || self.deferred_onset().is_some()
                || self.has_urgent_orders())
    }

    /// Returns whether the alert is a readdressed copy that its source has changed materially or ended.
    ///
    /// Until then, it has only what a person here has published.
    fn is_copy_changed_by_source(&self) -> bool {
        // Only an import gives a copy a source state, so the history of other alerts need not be read.
        if self.alert.source_states.is_empty() {
            return false;
        }

        let mut writes = self.history.material_changes();
        writes.extend(self.history.changes("status", None));
        writes.iter().any(|write| write.is_imported)
    }

    /// Returns whether the alert is our readdressed copy, and its source has ended it.
    ///
    /// A person here has made the copy, so its ending is news to the desk even without an acknowledgement.
    pub(super) fn is_copy_ended_by_source(&self) -> bool {
        let alert = self.alert;
        if alert.owner != self.own || alert.external_id.is_some() || !alert.status.is_terminal() {
            return false;
        }

        let last = self.history.changes("status", None).pop();
        last.is_some_and(|write| write.is_imported)
    }

    /// Returns the end of a key that also changes with the label, the restrictions and the disputes.
    ///
    /// Only a key that needs it has it. Otherwise, an upgrade would repeat every open page.
    pub(super) fn circumstances_key(&self) -> String {
        format!(".{:x}", Known::of(self.alert).circumstances_tag())
    }

    /// Returns an item about `member`, unless its key has been cleared.
    pub(super) fn open_item(
        &self,
        kind: AttentionKind,
        key: String,
        member: MemberCode,
    ) -> Option<AttentionItem> {
        (!self.knowledge.is_cleared(&key)).then(|| self.item(kind, key, Some(member)))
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
            && (is_relayed || self.knowledge.is_cleared(&format!("{ATTEMPT_PREFIX}{key}")));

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

    /// Returns the instruction, or else the start of the body.
    fn instruction_or_opening(&self, brief: &Brief) -> Option<String> {
        if brief.instruction.is_some() {
            return brief.instruction.clone();
        }

        let body = self.alert.preferred_text().body?;
        opening(&self.alert.without_import_notes(body))
    }

    /// Returns the time of the first pause of the call `topic` since the desk last closed it or gave up on it.
    fn calls_since(&self, topic: &str) -> Option<WallMs> {
        if !self
            .knowledge
            .has_cleared_topic(&format!("{PAUSE_PREFIX}{topic}"))
        {
            return None;
        }

        let closed = format!("cleared:{topic}");
        let abandoned = format!("cleared:{ATTEMPT_PREFIX}{topic}");
        let end = self.history.last_by(self.own, &[&closed, &abandoned]);

        let paused = format!("cleared:{PAUSE_PREFIX}{topic}");
        let first = self
            .history
            .first_after(self.own, &paused, end.map_or(0, |write| write.order));
        Some(first?.at)
    }
}
