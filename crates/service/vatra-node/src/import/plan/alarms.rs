//! The alarms of Alertmanager. The status of a notification decides what it does (docs/design/imports.md).
//!
//! An ended alert stays ended, so each occurrence of an alarm is a new alert. An occurrence lasts until its source
//! resolves it, falls silent, or reports a much later start. If a person has ended, erased, readdressed or relabelled its alert, the notifications
//! are recorded in a *hold* instead: a note without content that only this member can read.

use std::collections::BTreeSet;
use std::sync::Arc;

use vatra_api_types::{ServiceError, ServiceErrorKind};
use vatra_formats::import::alertmanager::occurrences;
use vatra_protocol::{Class, WallMs};
use vatra_schema::alert_elements::TimelineEntry;
use vatra_schema::draft::{AlertDraft, AlertPatch, Patched};
use vatra_schema::enums::{AlertKind, AlertStatus, Severity, Tlp};
use vatra_schema::view::AlertView;

use super::{Plan, Planner, Step, amendment};
use crate::read::{Alarm, AlarmOccurrence};

/// The entry in the timeline of an alert that has fewer readers than its notification asked for.
const NARROWED: &str = "Keeps the narrower audience of the expired alert about this alarm";
/// Time after the last notification from which another start of an alarm is another occurrence: one hour.
const NEW_START_MS: u64 = 3_600_000;

impl Planner<'_> {
    /// Plans one alarm of a notification from Alertmanager.
    pub(super) fn plan_alarm(
        &self,
        item: &str,
        draft: AlertDraft,
        alarm: &Alarm,
    ) -> Result<Plan, ServiceError> {
        if draft.source_status.is_some() {
            return Ok(self.plan_resolution(&draft, alarm));
        }

        self.plan_firing(item, draft, alarm)
    }

    fn plan_firing(
        &self,
        item: &str,
        mut draft: AlertDraft,
        alarm: &Alarm,
    ) -> Result<Plan, ServiceError> {
        // A lesser token can create and end an alert with a lower label, so such an alert must not stand for this alarm.
        let all = alarm.occurrences.iter();
        let concerned = Vec::from_iter(all.filter(|it| highest_label(it) >= draft.tlp));

        let mut plan = Plan::default();
        let mut is_repeat = false;
        let mut extended_labels = BTreeSet::new();
        for &occurrence in &concerned {
            let is_refused = self.refuse_relabelled(occurrence, &mut plan);
            let is_active = occurrence.active(self.now).next().is_some();
            let is_held = self.is_held(occurrence) && !has_lesser_ending(occurrence, draft.tlp);
            if !is_refused && !is_active && !is_held {
                continue;
            }

            // An alarm that resolves during a silence is not reported as resolved. Only its next start shows that.
            if !is_refused && has_begun_again(occurrence, &draft) {
                for alert in occurrence.active(self.now) {
                    plan.steps.extend(self.extension(alert, self.now));
                }
                continue;
            }
            is_repeat = true;

            // After a partition, one sibling may have kept alive an alert that the other has replaced.
            let is_duplicate = is_active && !extended_labels.insert(occurrence.first_label);
            let expires = if is_duplicate {
                self.now
            } else {
                occurrences::expiry(self.now)
            };

            for alert in occurrence.active(self.now) {
                if self.may_change(alert) {
                    self.check_readers(alert)?;
                    plan.steps.extend(self.extension(alert, expires));
                }
            }
            plan.holds.extend(self.hold(occurrence, &draft));
        }
        if is_repeat {
            return Ok(plan);
        }

        self.keep_restrictions(&mut draft, &concerned);

        let count = alarm.counts.get(&draft.tlp).copied().unwrap_or(0);
        let number = count.saturating_add(1);
        draft.external_id = Some(occurrences::alert_id(item, draft.tlp, number));
        plan.steps.push(Step::Publish(Box::new(draft)));
        Ok(plan)
    }

    /// Gives `draft` a label that a person has raised, and an audience that a person has narrowed, in `predecessors`.
    ///
    /// An alert that has only expired may be about the same event.
    fn keep_restrictions(&self, draft: &mut AlertDraft, predecessors: &[&AlarmOccurrence]) {
        let requested = draft.audience.clone();
        for occurrence in predecessors {
            for alert in occurrence.open() {
                if alert.tlp > occurrence.first_label {
                    draft.tlp = draft.tlp.max(alert.tlp);
                }

                if let Some(audience) = &alert.audience
                    && has_chosen_readers(alert)
                {
                    let chosen = audience.codes();
                    let readers = draft.audience.get_or_insert_with(|| chosen.clone());
                    readers.retain(|code| chosen.contains(code));
                }
            }
        }

        if draft.audience != requested {
            draft.timeline.push(TimelineEntry {
                at: self.now,
                author: None,
                text: NARROWED.to_owned(),
            });
        }
    }

    fn plan_resolution(&self, draft: &AlertDraft, alarm: &Alarm) -> Plan {
        let mut plan = Plan {
            is_withdrawal: true,
            ..Plan::default()
        };

        for occurrence in &alarm.occurrences {
            let is_open = occurrence.open().next().is_some();
            let is_ongoing = is_open || self.is_held(occurrence);
            if !is_ongoing || self.is_about_predecessor(draft, occurrence) {
                continue;
            }

            let is_refused = self.refuse_relabelled(occurrence, &mut plan);
            for alert in occurrence.open().filter(|alert| self.may_change(alert)) {
                plan.steps.push(self.resolution(alert));
            }

            let hold = self.hold(occurrence, draft);
            if !is_refused {
                plan.holds.extend(hold);
            } else if !self.has_lapsed(occurrence) {
                // The alert stays open, so the alarm can fire again in it. A hold that had ended could not record that.
                plan.holds.extend(hold.map(|hold| AlertDraft {
                    expires: Some(self.now),
                    source_status: None,
                    ..hold
                }));
            }
        }

        plan
    }

    /// Returns whether `resolution` reports an end before the known start of `occurrence`.
    fn is_about_predecessor(&self, resolution: &AlertDraft, occurrence: &AlarmOccurrence) -> bool {
        let (Some(start), Some(end)) = (resolution.onset, resolution.expires) else {
            return false;
        };

        // If an alarm is ended with a time before its start, Alertmanager reports that time as both.
        let mut known_starts = occurrence.alerts.iter().filter_map(|alert| alert.onset);
        start < end && known_starts.any(|known| end < known && known <= self.now)
    }

    /// Returns whether a person has ended or erased `occurrence`, and its source has neither resolved it nor fallen silent.
    fn is_held(&self, occurrence: &AlarmOccurrence) -> bool {
        if occurrence.open().next().is_some() || is_over(occurrence) || self.has_lapsed(occurrence)
        {
            return false;
        }

        // A date from a clock that was far ahead is not among the pending ones, so it silences nothing.
        let is_pending = |until| occurrences::pending_expiries(self.now).any(|it| it == until);
        let records = occurrence.alerts.iter().chain(&occurrence.hold);
        let mut expiries = records.filter_map(|alert| occurrences::firing_until(alert));
        occurrence.erased_label.is_some() || expiries.any(is_pending)
    }

    /// Returns whether the last notification about `occurrence` is recorded in a hold that has expired.
    fn has_lapsed(&self, occurrence: &AlarmOccurrence) -> bool {
        let Some(hold) = &occurrence.hold else {
            return false;
        };

        let mut dates = occurrence.alerts.iter().map(|it| it.source_modified());
        hold.expired_at(self.now) && dates.all(|date| date <= hold.source_modified())
    }

    /// Returns the version of the hold of `occurrence` that records `notification`, unless its own alert does that.
    fn hold(&self, occurrence: &AlarmOccurrence, notification: &AlertDraft) -> Option<AlertDraft> {
        let has_own_alert = occurrence
            .open()
            .any(|alert| !is_copy(alert) && self.may_change(alert));
        if has_own_alert || is_over(occurrence) {
            return None;
        }

        let (tlp, date) = match &occurrence.hold {
            Some(hold) if !self.may_change(hold) => return None,
            Some(hold) => (hold.tlp, self.date_for(hold)),
            None => (occurrence.first_label.max(notification.tlp), Some(self.now)),
        };

        Some(AlertDraft {
            audience: Some(vec![self.member.to_string()]),
            class: Some(Class::Bulk),
            expires: Some(occurrences::expiry(self.now)),
            external_id: Some(occurrences::hold_id(&occurrence.id)),
            source_modified: date,
            source_status: notification.source_status,
            ..AlertDraft::new(
                AlertKind::Note,
                "Repeated alarm".to_owned(),
                Severity::Minor,
                notification.sectors.clone(),
                tlp,
            )
        })
    }

    /// Gives `plan` a refusal if an open alert of `occurrence` is above the importer's clearance, and returns whether one is.
    ///
    /// A person may have added to such an alert, so a token that cannot read it must not end it. The token cannot extend
    /// it either, so its expiry proves nothing.
    fn refuse_relabelled(&self, occurrence: &AlarmOccurrence, plan: &mut Plan) -> bool {
        if occurrence.open().all(|alert| self.may_change(alert)) {
            return false;
        }

        // This must not reveal the label.
        let detail = "its alert now has a label above the clearance of this token";
        let error = ServiceError::new(ServiceErrorKind::Conflict, detail)
            .with_field("external_id")
            .with_remedy("use a token with a higher clearance, or resolve the alert by hand");
        plan.refusal = Some(error);
        true
    }

    fn may_change(&self, alert: &AlertView) -> bool {
        alert.tlp <= self.clearance
    }

    fn check_readers(&self, alert: &AlertView) -> Result<(), ServiceError> {
        let mut audiences = self.audiences.candidates();
        if has_chosen_readers(alert) || audiences.any(|it| it == alert.audience.as_ref()) {
            return Ok(());
        }

        let detail = "the alarm is active with other readers";
        Err(ServiceError::new(ServiceErrorKind::Invalid, detail)
            .with_field("to")
            .with_remedy("route each alarm to one receiver"))
    }

    /// Returns the step that moves the expiry of `alert` to `expires`.
    ///
    /// Annotations often quote the current value, which is no reason to wake anybody again, so nothing else changes.
    fn extension(&self, alert: &Arc<AlertView>, expires: WallMs) -> Option<Step> {
        if is_copy(alert) {
            // A patch is not merged with local edits, so it must not shorten an expiry that a person has moved or removed.
            if alert.expires? >= expires {
                return None;
            }

            let patch = AlertPatch {
                expires: Patched::To(expires),
                ..AlertPatch::default()
            };
            return Some(Step::Patch {
                alert: alert.clone(),
                patch: Box::new(patch),
            });
        }

        let mut draft = amendment(alert);
        draft.expires = Some(expires);
        draft.source_modified = self.date_for(alert);
        Some(Step::Amend {
            alert: alert.clone(),
            draft,
            fields: &["expires"],
        })
    }

    fn resolution(&self, alert: &Arc<AlertView>) -> Step {
        if is_copy(alert) {
            return Step::Patch {
                alert: alert.clone(),
                patch: Box::new(AlertPatch::status(AlertStatus::Resolved)),
            };
        }

        let mut draft = amendment(alert);
        draft.source_status = Some(AlertStatus::Resolved);
        draft.source_modified = self.date_for(alert);
        Step::Amend {
            alert: alert.clone(),
            draft,
            fields: &[],
        }
    }

    /// Returns the date of a new version of `alert`.
    ///
    /// There is none if a faster clock has dated the previous version, because the core would discard an older one.
    fn date_for(&self, alert: &AlertView) -> Option<WallMs> {
        (alert.source_modified() < Some(self.now)).then_some(self.now)
    }
}

/// Returns whether the start of the alarm in `firing` is well after the last notification about `occurrence`.
///
/// A repeat is recorded only once an hour, so an earlier start may be that of the same event.
fn has_begun_again(occurrence: &AlarmOccurrence, firing: &AlertDraft) -> bool {
    let records = occurrence.alerts.iter().chain(&occurrence.hold);
    let recorded = records.filter_map(|alert| alert.source_modified());
    let last_heard = recorded.chain(occurrence.heard_before_erasure).max();

    let times = last_heard.zip(firing.onset);
    times.is_some_and(|(heard, start)| start > heard.plus(NEW_START_MS))
}

/// Returns whether the source has resolved `occurrence`, or a person has removed its hold.
fn is_over(occurrence: &AlarmOccurrence) -> bool {
    let mut alerts = occurrence.alerts.iter();
    let hold = occurrence.hold.as_ref();

    alerts.any(|alert| occurrences::is_resolved(alert))
        || hold.is_some_and(|hold| hold.status.is_terminal())
        || occurrence.is_hold_gone
}

/// Returns whether `occurrence` has ended in a copy with a label below `label`, which a lesser token could end.
fn has_lesser_ending(occurrence: &AlarmOccurrence, label: Tlp) -> bool {
    let last_copy = occurrence.alerts.iter().rfind(|alert| is_copy(alert));
    last_copy.is_some_and(|copy| occurrence.guarding_label(copy) < label)
}

/// Returns whether a person has chosen the audience of `alert`, by readdressing it or an expired predecessor.
fn has_chosen_readers(alert: &AlertView) -> bool {
    is_copy(alert) || alert.timeline.iter().any(|entry| entry.text == NARROWED)
}

fn highest_label(occurrence: &AlarmOccurrence) -> Tlp {
    let records = occurrence.alerts.iter().chain(&occurrence.hold);
    let labels = records.map(|alert| occurrence.guarding_label(alert));
    labels
        .chain(occurrence.erased_label)
        .fold(occurrence.first_label, Tlp::max)
}

/// Returns whether `alert`, which belongs to an occurrence of an alarm, is a readdressed copy.
fn is_copy(alert: &AlertView) -> bool {
    alert.external_id.is_none()
}
