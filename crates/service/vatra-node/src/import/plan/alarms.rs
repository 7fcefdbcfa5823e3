//! Alarms, which fire again after they have ended. An ended alert stays ended, so each occurrence is a new alert.

use std::sync::Arc;

use vatra_api_types::{ServiceError, ServiceErrorKind};
use vatra_formats::identity::{occurrence_id, occurrence_of};
use vatra_protocol::WallMs;
use vatra_schema::draft::{AlertDraft, AlertPatch, Patched};
use vatra_schema::enums::AlertStatus;
use vatra_schema::view::AlertView;

use super::{Plan, Planner, Step, amendment, is_readdressed};
use crate::read::Occurrences;

/// The reason for refusing an alarm whose alert a person has relabelled. It must not reveal the label.
pub(in crate::import) const RELABELLED: &str =
    "its alert now has a label above the clearance of this token";

impl Planner<'_> {
    /// Plans one alarm of a notification from Alertmanager.
    pub(super) fn plan_alarm(
        &self,
        item: &str,
        mut draft: AlertDraft,
        occurrences: &Occurrences,
    ) -> Result<Plan, ServiceError> {
        let latest = occurrences.latest();
        let alerts = occurrences.alerts.iter().chain(&occurrences.copies);
        let mut active = Vec::from_iter(alerts.filter(|alert| !alert.status.is_terminal()));
        let mut plan = Plan::default();

        if draft.source_status.is_some() {
            // The original records the ending of its copy. Otherwise, the alarm could not resume with the same start.
            if active.iter().any(|alert| is_copy(alert))
                && let Some(original) = latest.filter(|alert| is_readdressed(alert))
            {
                active.insert(0, original);
            }

            // An alarm that flaps between two notifications is resolved with a start that was never reported.
            active.retain(|alert| alert.onset <= draft.expires);
            self.retain_writable(&mut active, &mut plan);

            for alert in active {
                plan.steps.push(resolution(alert, &draft));
            }
            plan.is_withdrawal = true;
            return Ok(plan);
        }

        // The first occurrence has its start in its ID too, so that siblings agree on it without knowing earlier ones.
        let start = match latest {
            Some(latest) => next_occurrence(&draft, latest),
            None => draft.onset,
        };

        // If the alert of this occurrence was erased, only its copy shows that this is a repeat.
        let has_only_copy = latest.is_none_or(|latest| latest.onset < draft.onset)
            && active
                .iter()
                .any(|alert| is_copy(alert) && alert.onset == draft.onset);
        if let Some(start) = start
            && !has_only_copy
        {
            // Its source did not report the end of these.
            self.retain_writable(&mut active, &mut plan);
            let resolutions =
                Vec::from_iter(active.into_iter().map(|alert| resolution(alert, &draft)));

            draft.external_id = Some(occurrence_id(item, start));
            plan.steps.push(Step::Publish(Box::new(draft)));
            plan.steps.extend(resolutions);
            return Ok(plan);
        }

        // This is either a late retry, or the alarm has resumed. Only in that case will Alertmanager keep sending it.
        let is_just_resolved = latest.is_some_and(|latest| {
            latest.onset == draft.onset
                && latest
                    .newest_source_state()
                    .is_some_and(|state| state.ended)
        });
        if is_just_resolved {
            let error = ServiceError::new(
                ServiceErrorKind::Unavailable,
                "the alarm was resolved a moment ago",
            );
            return Err(error.with_remedy("send it again if it is still firing"));
        }

        if active
            .iter()
            .any(|alert| !is_copy(alert) && alert.audience != self.audience)
        {
            let error = ServiceError::new(
                ServiceErrorKind::Invalid,
                "the alarm is active with other readers",
            );
            return Err(error
                .with_field("to")
                .with_remedy("route each alarm to one receiver"));
        }

        active.retain(|alert| alert.onset == draft.onset);
        self.retain_writable(&mut active, &mut plan);
        for alert in active {
            plan.steps.extend(extension(alert, &draft));
        }
        Ok(plan)
    }

    /// Removes the `alerts` above the importer's clearance. If there are any, `plan` gets a refusal.
    ///
    /// A person may have added to such an alert, so a token that cannot read it must not end it either.
    fn retain_writable(&self, alerts: &mut Vec<&Arc<AlertView>>, plan: &mut Plan) {
        if alerts.iter().all(|alert| alert.tlp <= self.clearance) {
            return;
        }

        alerts.retain(|alert| alert.tlp <= self.clearance);
        let error = ServiceError::new(ServiceErrorKind::Conflict, RELABELLED)
            .with_field("external_id")
            .with_remedy("use a token with a higher clearance, or resolve the alert by hand");
        plan.refusal = Some(error);
    }
}

/// Returns the number of the occurrence that `draft` begins after `latest`, or `None` if it is a repeat or a late retry.
pub(in crate::import) fn next_occurrence(draft: &AlertDraft, latest: &AlertView) -> Option<WallMs> {
    if draft.source_status.is_some_and(AlertStatus::is_terminal) {
        return None;
    }

    let after_latest = occurrence_of(latest).plus(1);
    if let (Some(start), Some(previous)) = (draft.onset, latest.onset) {
        if start > previous {
            return Some(start.max(after_latest));
        }
        if start < previous {
            return None;
        }
    }

    let state = latest.newest_source_state()?;
    let is_newer = match (draft.source_modified, state.modified_at) {
        (Some(this), Some(known)) => this > known,
        _ => true,
    };

    // Counting gives the same ID at siblings that cannot reach each other. If that occurrence was erased, the core refuses it.
    (state.ended && is_newer).then_some(after_latest)
}

/// Returns whether `alert`, which belongs to the occurrences of an alarm, is a readdressed copy.
fn is_copy(alert: &AlertView) -> bool {
    alert.external_id.is_none()
}

/// Returns the step that moves the expiry of `alert` to that of `repeat`.
///
/// Annotations often quote the current value, which is no reason to wake anybody again, so nothing else changes.
fn extension(alert: &Arc<AlertView>, repeat: &AlertDraft) -> Option<Step> {
    if is_copy(alert) {
        // A patch is not merged with local edits, so it must not shorten an expiry that a person has moved or removed.
        let current = alert.expires?;
        let expires = repeat.expires.filter(|expires| *expires > current)?;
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
    draft.expires = repeat.expires;
    draft.source_modified = repeat.source_modified;
    Some(Step::Amend {
        alert: alert.clone(),
        draft,
        fields: &["expires"],
    })
}

fn resolution(alert: &Arc<AlertView>, cause: &AlertDraft) -> Step {
    if is_copy(alert) {
        return Step::Patch {
            alert: alert.clone(),
            patch: Box::new(AlertPatch::status(AlertStatus::Resolved)),
        };
    }

    let mut draft = amendment(alert);
    draft.source_status = Some(AlertStatus::Resolved);
    draft.source_modified = cause.source_modified.max(alert.source_modified());
    Step::Amend {
        alert: alert.clone(),
        draft,
        fields: &[],
    }
}
