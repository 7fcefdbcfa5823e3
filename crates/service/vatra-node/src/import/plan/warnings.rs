//! Application of CAP messages, which can update, split, join and end warnings, and arrive in any order
//! (docs/design/imports.md).

use std::sync::Arc;

use vatra_api_types::{ServiceError, ServiceErrorKind};
use vatra_core::local::LocalError;
use vatra_formats::identity::RELISTED_SUFFIX;
use vatra_formats::import::cap::{Lineage, Role};
use vatra_protocol::{Class, WallMs};
use vatra_runtime::errors::service_error;
use vatra_schema::draft::AlertDraft;
use vatra_schema::enums::{AlertKind, AlertStatus, Handling, Severity};
use vatra_schema::view::AlertView;

use super::languages::keep_language;
use super::{Doubt, Plan, Planner, Step, amendment, areas, erased_error, was_absent};

/// An alert that shares a message with the one that is being imported.
struct Relative<'a> {
    alert: &'a Arc<AlertView>,
    lineage: Lineage<'a>,
    has_same_event: bool,
    overlaps: bool,
}

impl Relative<'_> {
    fn is_active(&self) -> bool {
        !self.alert.status.is_terminal()
    }

    fn has_applied(&self, message: &Lineage<'_>) -> bool {
        self.lineage.role_of(message.first()).is_some()
    }

    fn precedes(&self, message: &Lineage<'_>) -> bool {
        !self.has_applied(message)
            && self.lineage.sent <= message.sent
            && self.is_continued(&self.lineage, message)
    }

    fn follows(&self, message: &Lineage<'_>) -> bool {
        !self.has_applied(message) && self.is_continued(message, &self.lineage)
    }

    /// Some senders always reference the first message. Two such updates are versions of one warning if they are about
    /// the same event and place, and otherwise the result of a split.
    fn is_continued(&self, earlier: &Lineage<'_>, later: &Lineage<'_>) -> bool {
        later.references(earlier)
            || (later.is_later_sibling_of(earlier) && self.has_same_event && self.overlaps)
    }

    /// Returns whether the alert has ended for another reason than a local decision.
    fn is_over(&self) -> bool {
        !self.is_active() && (self.lineage.is_ended_by_sender() || was_absent(self.alert))
    }

    /// Returns whether `draft` is more than what a person has ended by ending this alert.
    fn is_exceeded_by(&self, draft: &AlertDraft) -> bool {
        let has_new_areas = !areas::subtract(&draft.areas, &self.alert.areas).is_empty();

        // A person has replaced the alert, and nothing is known about the replacement.
        let is_replaced =
            self.alert.status == AlertStatus::Superseded && !self.lineage.is_ended_by_sender();
        !is_replaced
            && (draft.severity > self.alert.severity || !self.has_same_event || has_new_areas)
    }

    /// Returns whether a later part of `message` is more likely than `draft` to continue this alert.
    ///
    /// A mistake costs little: `draft` gets a new alert, and the last part supersedes this one.
    fn awaits_another_part(&self, draft: &AlertDraft, message: &Lineage<'_>) -> bool {
        if !self.has_same_event {
            return true;
        }

        let alert = self.alert;
        let is_before = |end: Option<WallMs>, start: Option<WallMs>| end.is_some() && end <= start;
        if !self.is_active() || is_before(alert.expires, Some(message.sent)) {
            return false;
        }

        let is_disjoint =
            is_before(draft.expires, alert.onset) || is_before(alert.expires, draft.onset);
        let is_worse_phase = alert.severity > draft.severity && alert.expires != draft.expires;
        !self.overlaps || is_disjoint || is_worse_phase
    }

    /// Returns which of its fields `draft` has too, starting with the one that best tells the parts of a bulletin apart.
    fn resemblance(&self, draft: &AlertDraft) -> [bool; 5] {
        [
            areas::are_equal(&self.alert.areas, &draft.areas),
            self.alert.expires == draft.expires,
            self.alert.severity == draft.severity,
            self.alert.onset == draft.onset,
            *self.alert.title == *draft.title,
        ]
    }

    /// Returns whether `draft` has the place, severity and period of this alert.
    fn is_repeated_by(&self, draft: &AlertDraft) -> bool {
        // The note of a skipped message has no period.
        let has_same_period = self.alert.kind == AlertKind::Note
            || (self.alert.onset == draft.onset && self.alert.expires == draft.expires);

        has_same_period
            && self.alert.severity == draft.severity
            && areas::are_equal(&self.alert.areas, &draft.areas)
    }

    /// Returns the step that makes `change` to this alert, and applies `successors` that were not known to follow it.
    fn catch_up(&self, mut change: Box<AlertDraft>, successors: &[&Relative<'_>]) -> Step {
        let mut fields: &[&str] = &["timeline", "handling"];
        change.event.clone_from(&self.alert.event);
        change.areas.clone_from(&self.alert.areas);

        if let Some(later) = overtaken_by(&mut change, &self.lineage, successors) {
            let (first, sent) = (later.lineage.first(), later.lineage.sent);
            let (role, status) = match later.lineage.role_of(first) {
                Some(role @ (Role::Cancellation | Role::AllClear)) => (role, later.alert.status),
                _ => (Role::Successor, AlertStatus::Superseded),
            };
            change.source_status = Some(status);
            change.source_modified = Some(sent);
            change.timeline.push(role.entry(first, sent));
        } else if change.areas != self.alert.areas {
            // A partial change would keep the cleared areas, and a complete one must repeat the restrictions.
            change.source_partial = false;
            add_handling(&mut change, &self.alert.handling);
            fields = &["timeline", "handling", "areas"];
        }

        Step::Amend {
            alert: self.alert.clone(),
            draft: change,
            fields,
        }
    }

    /// Returns `draft` as a new version of this alert.
    fn continue_with(&self, draft: AlertDraft) -> AlertDraft {
        let writers = match self.alert.writers.len() {
            1 => Vec::new(),
            _ => self.alert.writers.clone(),
        };

        // Whoever was told of a warning must learn as fast that it is lowered or over. Mail and chat omit the class `bulk`.
        let class = draft.class.unwrap_or(draft.severity.class());
        AlertDraft {
            class: Some(class.min(self.alert.class)),
            external_id: self.alert.external_id.clone(),
            writers,
            ..draft
        }
    }
}

impl Planner<'_> {
    pub(super) fn plan_message(
        &self,
        draft: &AlertDraft,
        message: &Lineage<'_>,
    ) -> Result<Plan, ServiceError> {
        // This comes first, because the relatives are compared by the names of their event and their areas.
        let mut draft = draft.clone();
        for alert in self.own_holders() {
            keep_language(&mut draft, alert, self.origins.contains_key(&alert.id));
        }

        let mut relatives = Vec::new();
        for alert in self.own_holders() {
            let Some(lineage) = Lineage::of_alert(alert) else {
                continue;
            };
            let has_same_event = has_same_event(alert, &draft);
            let overlaps = areas::overlap(&alert.areas, &draft.areas);
            relatives.push(Relative {
                alert,
                lineage,
                has_same_event,
                overlaps,
            });
        }

        // An update without `info` stands for the messages that it references. So does one that was skipped as if the
        // warning had been replaced, when a readdressed copy continues it.
        let has_copy = relatives
            .iter()
            .any(|it| self.origins.contains_key(&it.alert.id));
        let (mut links, mut relatives): (Vec<_>, Vec<_>) = relatives.into_iter().partition(|it| {
            it.lineage.is_empty_update() || (has_copy && is_note_of_replaced_warning(it.alert))
        });
        let others = links.iter().filter(|it| !it.has_applied(message));
        let empty_updates = Vec::from_iter(others.map(|it| it.lineage.clone()));
        let mut message = message.clone();
        message.inherit_references(&empty_updates);
        for relative in links.iter_mut().chain(&mut relatives) {
            relative.lineage.inherit_references(&empty_updates);
        }

        if message.is_empty_update() {
            let has_link = links.iter().any(|it| it.has_applied(&message));
            return Ok(self.plan_empty_update(&draft, &message, &relatives, has_link));
        }
        if draft.source_status.is_some() {
            return self.plan_ending(&draft, &message, &relatives);
        }

        // The readers of a warning must not learn of a restricted update.
        links.retain(|it| it.lineage.is_empty_update() && !it.lineage.is_restricted_update());
        for link in links.iter().filter(|it| it.follows(&message)) {
            record_empty_update(&mut draft, &link.lineage, &link.alert.handling);
        }
        self.plan_warning(draft, &message, &relatives)
    }

    fn plan_warning(
        &self,
        mut draft: AlertDraft,
        message: &Lineage<'_>,
        relatives: &[Relative<'_>],
    ) -> Result<Plan, ServiceError> {
        let mut plan = Plan::default();
        let mut replaced = Vec::from_iter(
            relatives
                .iter()
                .filter(|it| it.precedes(message) && !it.is_over()),
        );
        let is_applied = relatives.iter().any(|it| it.has_applied(message));
        let successors = Vec::from_iter(relatives.iter().filter(|it| it.follows(message)));

        if !is_applied && let Some(later) = overtaken_by(&mut draft, message, &successors) {
            // The message is stored only if it is the link between a later one and an earlier one that may yet arrive.
            if replaced.is_empty() {
                // An all-clear ends only the areas that it names, whereas this update has ended all others.
                let is_all_clear =
                    later.lineage.role_of(later.lineage.first()) == Some(Role::AllClear);
                let is_update = message.ids().count() > 1;
                let is_link =
                    !later.lineage.has_references_of(message) || (is_all_clear && is_update);

                if !is_link || self.is_erased(message) {
                    return Err(ServiceError::new(
                        ServiceErrorKind::Gone,
                        "a later message has replaced or ended this warning",
                    ));
                }

                draft.source_status = Some(AlertStatus::Superseded);
                draft
                    .timeline
                    .push(Role::Successor.entry(later.lineage.first(), message.sent));
                plan.steps.push(Step::Publish(Box::new(draft)));
            }
            plan.is_withdrawal = true;
        } else {
            let candidates = relatives.iter().filter(|it| it.has_applied(message));
            let predecessors = replaced
                .iter()
                .copied()
                .filter(|it| !message.has_more_parts() || !it.awaits_another_part(&draft, message));
            let last_sent = replaced.iter().map(|it| it.lineage.sent).max();
            let continued = candidates.chain(predecessors).max_by_key(|it| {
                // A part that a person has ended must not take the alert of another part of its bulletin. After one
                // reissue, a private note stands for it.
                let is_repeated = Some(it.lineage.sent) == last_sent && it.is_repeated_by(&draft);
                let is_its_note = is_repeated && it.alert.kind == AlertKind::Note;

                (
                    it.has_applied(message),
                    self.is_for_audience(it.alert) || is_its_note,
                    it.has_same_event,
                    it.overlaps,
                    is_repeated,
                    it.is_active(),
                    it.resemblance(&draft),
                )
            });

            match continued {
                Some(it) if it.has_applied(message) && !successors.is_empty() => {}
                Some(it) if !it.is_active() && it.has_applied(message) => {}
                Some(it) if !it.is_active() && !it.is_exceeded_by(&draft) => {
                    return Ok(self.skip(draft, Some(it.alert)));
                }
                // An ended alert stays ended, so the warning gets a new one.
                Some(it)
                    if !it.is_active()
                        || relatives.iter().any(|other| {
                            other.is_over() && other.alert.external_id == it.alert.external_id
                        }) =>
                {
                    plan.steps.push(Step::Publish(Box::new(draft)))
                }
                Some(it) if self.moves_alerts && !self.is_for_audience(it.alert) => {
                    // An earlier message that is read again must not become the content of the successor.
                    if it.lineage.sent <= message.sent {
                        self.check_movable(it.alert)?;
                        let mut successor = it.continue_with(draft);
                        successor.tlp = successor.tlp.max(it.alert.tlp);
                        let external_id = successor.external_id.get_or_insert_default();
                        external_id.push_str(RELISTED_SUFFIX);

                        replaced.retain(|other| other.alert.id != it.alert.id);
                        plan.steps.push(Step::Publish(Box::new(successor)));
                        plan.steps.push(self.supersede(it.alert));
                    }
                }
                Some(it) => {
                    replaced.retain(|other| {
                        other.alert.id != it.alert.id || !self.is_for_audience(it.alert)
                    });
                    plan.steps
                        .push(Step::Publish(Box::new(it.continue_with(draft))));
                }
                None if self.is_erased(message) => return Ok(self.skip(draft, None)),
                None => plan.steps.push(Step::Publish(Box::new(draft))),
            }
        }

        // A later warning of the same message may continue the others.
        if !message.has_more_parts() {
            for relative in replaced.into_iter().filter(|it| it.is_active()) {
                let mut draft = amendment(relative.alert);
                draft.source_status = Some(AlertStatus::Superseded);
                draft.source_modified = Some(message.sent);
                draft
                    .timeline
                    .push(Role::Successor.entry(message.first(), message.sent));
                plan.steps.push(Step::Amend {
                    alert: relative.alert.clone(),
                    draft,
                    fields: &["timeline"],
                });
            }
        }

        Ok(plan)
    }

    /// Plans an update without `info`. It is recorded because the next message may reference nothing else.
    fn plan_empty_update(
        &self,
        draft: &AlertDraft,
        message: &Lineage<'_>,
        relatives: &[Relative<'_>],
        has_link: bool,
    ) -> Plan {
        let mut plan = Plan::default();
        if relatives.iter().any(|it| it.has_applied(message)) {
            return plan;
        }

        // These have arrived first, and only this message shows which warnings they replace or end.
        let successors =
            Vec::from_iter(relatives.iter().filter(|it| {
                it.lineage.references(message) && !it.lineage.has_references_of(message)
            }));
        let earlier = relatives
            .iter()
            .filter(|it| it.precedes(message) && !it.is_over());
        let (active, ended): (Vec<_>, Vec<_>) = earlier.partition(|it| it.is_active());

        for relative in &active {
            let mut change = amendment(relative.alert);
            change.source_partial = true;
            record_empty_update(&mut change, message, &draft.handling);

            let step = relative.catch_up(change, &successors);
            plan.steps.push(step);
        }

        plan.is_withdrawal = !successors.is_empty();
        let is_recorded = successors.is_empty()
            && active
                .iter()
                .any(|it| it.lineage.has_references_of(message));
        if is_recorded || has_link {
            return plan;
        }

        plan.link = Some(Box::new(AlertDraft {
            handling: draft.handling.clone(),
            ..self.link(draft)
        }));
        if !active.is_empty() {
            return plan;
        }

        let refusal = match ended.first() {
            Some(ended) => service_error(LocalError::Ended(ended.alert.status)),
            None if self.is_erased(message) => erased_error(),
            None => {
                let detail = "the update has no info, and continues no active warning";
                ServiceError::new(ServiceErrorKind::Gone, detail)
                    .with_remedy("import the warning if it is missing")
            }
        };
        plan.refusal = Some(refusal);
        plan
    }

    /// Plans a cancellation or an all-clear.
    fn plan_ending(
        &self,
        draft: &AlertDraft,
        message: &Lineage<'_>,
        relatives: &[Relative<'_>],
    ) -> Result<Plan, ServiceError> {
        let mut plan = Plan {
            is_withdrawal: true,
            ..Plan::default()
        };
        let mut ended = Vec::from_iter(relatives.iter().filter(|it| it.precedes(message)));
        let is_applied = relatives.iter().any(|it| it.has_applied(message));
        let mut needs_own_alert =
            !ended.iter().any(|it| it.is_active()) && ended.iter().all(|it| it.is_over());

        // The end of one hazard says nothing about the others of the same bulletin.
        let is_all_clear = message.role_of(message.first()) == Some(Role::AllClear);
        let has_known_event = relatives.iter().any(|it| {
            it.has_same_event && it.lineage.role_of(it.lineage.first()) == Some(Role::Warning)
        });
        if is_all_clear && has_known_event {
            ended.retain(|it| it.has_same_event);
        }

        let overlaps = ended.iter().any(|it| it.overlaps);
        ended.retain(|it| it.is_active());

        for relative in &ended {
            let alert = relative.alert.clone();
            if is_all_clear && !relative.overlaps {
                if !overlaps && !is_applied && !message.has_more_parts() {
                    needs_own_alert = true;
                    plan.doubts.push(Doubt {
                        alert,
                        reason: "An all-clear names other areas than this warning",
                    });
                }
                continue;
            }

            let mut change = amendment(&alert);

            if is_all_clear {
                change.areas = areas::after_all_clear(&alert.areas, &draft.areas);
            }

            let replaces_text = ended.len() == 1
                && !draft.areas.is_empty()
                && self.is_for_audience(&alert)
                && self.may_disclose(draft, &alert);
            if !change.areas.is_empty() {
                // The warning stays current, so it keeps its date.
                change
                    .timeline
                    .push(Role::AllClear.entry(message.first(), message.sent));
                needs_own_alert = true;
                plan.steps.push(Step::Amend {
                    alert,
                    draft: change,
                    fields: &["timeline", "areas"],
                });
            } else if replaces_text {
                let version = relative.continue_with(draft.clone());
                plan.steps.push(Step::Publish(Box::new(version)));
            } else {
                change.source_status = draft.source_status;
                change.source_modified = Some(message.sent);
                change.timeline.clone_from(&draft.timeline);
                plan.steps.push(Step::Amend {
                    alert,
                    draft: change,
                    fields: &["timeline"],
                });
            }
        }

        // An alert of its own tells the cleared areas, and ends a warning that arrives later.
        if needs_own_alert && !is_applied {
            if !self.is_erased(message) {
                plan.steps.push(Step::Publish(Box::new(draft.clone())));
            } else if plan.steps.is_empty() {
                return Err(erased_error());
            }
        }

        Ok(plan)
    }

    /// Skips an update of a warning that a person has `ended`, or else has erased.
    fn skip(&self, update: AlertDraft, ended: Option<&AlertView>) -> Plan {
        let mut link = self.link(&update);

        // Nothing can exceed the link of an erased warning, and it has no content.
        let mut refusal = erased_error();
        if let Some(alert) = ended {
            refusal = service_error(LocalError::Ended(alert.status));
            link.source_status = Some(alert.status);
            link.severity = alert.severity;
            link.event = update.event.filter(|_| alert.event.is_some());
            if !alert.areas.is_empty() {
                link.areas = update.areas;
            }
        }

        Plan {
            refusal: Some(refusal),
            link: Some(Box::new(link)),
            ..Plan::default()
        }
    }

    /// Returns a private note that holds only the lineage of `message`.
    fn link(&self, message: &AlertDraft) -> AlertDraft {
        AlertDraft {
            audience: Some(vec![self.member.to_string()]),
            class: Some(Class::Bulk),
            external_id: message.external_id.clone(),
            source_modified: message.source_modified,
            source_status: Some(AlertStatus::Cancelled),
            timeline: message.timeline.clone(),
            ..AlertDraft::new(
                AlertKind::Note,
                "Skipped CAP message".to_owned(),
                Severity::Extreme,
                message.sectors.clone(),
                message.tlp,
            )
        }
    }

    fn is_erased(&self, message: &Lineage<'_>) -> bool {
        message.ids().any(|id| self.erased.contains(&id))
    }
}

/// Returns whether `alert` records an update that was [skipped](Planner::skip) because its warning was superseded.
pub(in crate::import) fn is_note_of_replaced_warning(alert: &AlertView) -> bool {
    alert.kind == AlertKind::Note && alert.status == AlertStatus::Superseded
}

fn has_same_event(alert: &AlertView, draft: &AlertDraft) -> bool {
    alert.event == draft.event || alert.event.is_none() || draft.event.is_none()
}

/// Adds an `update` without `info`, and its `handling`, to the warning that it continues.
fn record_empty_update(warning: &mut AlertDraft, update: &Lineage<'_>, handling: &[Handling]) {
    let entry = Role::EmptyUpdate.entry(update.first(), update.sent);
    warning.timeline.push(entry);
    add_handling(warning, handling);
}

fn add_handling(warning: &mut AlertDraft, handling: &[Handling]) {
    for rule in handling {
        if !warning.handling.contains(rule) {
            warning.handling.push(*rule);
        }
    }
}

/// Returns the one of `successors` that leaves nothing of the warning `draft`. Otherwise, removes the areas that they
/// have cleared.
fn overtaken_by<'a>(
    draft: &mut AlertDraft,
    message: &Lineage<'_>,
    successors: &[&'a Relative<'a>],
) -> Option<&'a Relative<'a>> {
    for &later in successors {
        if later.lineage.role_of(later.lineage.first()) != Some(Role::AllClear) {
            return Some(later);
        }
        if !has_same_event(later.alert, draft) && message.has_several_parts() {
            continue;
        }

        let remaining = areas::after_all_clear(&draft.areas, &later.alert.areas);
        if remaining.is_empty() {
            return Some(later);
        }
        draft.areas = remaining;
        draft
            .timeline
            .push(Role::AllClear.entry(later.lineage.first(), later.lineage.sent));
    }

    None
}
