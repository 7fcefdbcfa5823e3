//! Alarms, which fire again after they have ended. An ended alert stays ended, so each occurrence is a new alert.

use std::sync::Arc;

use vatra_api_types::{ServiceError, ServiceErrorKind};
use vatra_formats::identity::{occurrence_id, occurrence_of};
use vatra_protocol::WallMs;
use vatra_schema::draft::AlertDraft;
use vatra_schema::enums::AlertStatus;
use vatra_schema::view::AlertView;

use super::{Plan, Planner, Step, amendment, is_readdressed};

impl Planner<'_> {
    /// Plans one alarm of a notification from Alertmanager.
    pub(super) fn plan_alarm(
        &self,
        item: &str,
        mut draft: AlertDraft,
    ) -> Result<Plan, ServiceError> {
        let mut active = Vec::from_iter(
            self.holders
                .iter()
                .filter(|alert| !alert.status.is_terminal()),
        );
        let mut plan = Plan::default();

        // An alarm that flaps between two notifications is resolved with a start that was never reported.
        if draft.source_status.is_some() {
            active.retain(|alert| alert.onset <= draft.expires);
            plan.steps = active
                .into_iter()
                .map(|alert| resolution(alert, &draft))
                .collect();
            plan.is_withdrawal = true;
            plan.is_readdressed = latest(&self.holders).is_some_and(|alert| is_readdressed(alert));
            return Ok(plan);
        }

        // The first occurrence has its start in its ID too, so that siblings agree on it without knowing earlier ones.
        let start = match latest(&self.holders) {
            Some(latest) => next_occurrence(&draft, latest),
            None => draft.onset,
        };
        if let Some(start) = start {
            // Its source did not report the end of these.
            let resolutions =
                Vec::from_iter(active.into_iter().map(|alert| resolution(alert, &draft)));

            draft.external_id = Some(occurrence_id(item, start));
            plan.steps.push(Step::Publish(Box::new(draft)));
            plan.steps.extend(resolutions);
            return Ok(plan);
        }

        // This is either a late retry, or the alarm has resumed. Only in that case will Alertmanager keep sending it.
        let is_just_resolved = latest(&self.holders).is_some_and(|latest| {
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

        if active.iter().any(|alert| alert.audience != self.audience) {
            let error = ServiceError::new(
                ServiceErrorKind::Invalid,
                "the alarm is active with other readers",
            );
            return Err(error
                .with_field("to")
                .with_remedy("route each alarm to one receiver"));
        }

        // Annotations often quote the current value, which is no reason to wake anybody again.
        for alert in active
            .into_iter()
            .filter(|alert| alert.onset == draft.onset)
        {
            let mut repeat = amendment(alert);
            repeat.expires = draft.expires;
            repeat.source_modified = draft.source_modified;
            plan.steps.push(Step::Amend {
                alert: alert.clone(),
                draft: repeat,
                fields: &["expires"],
            });
        }
        Ok(plan)
    }
}

/// Returns the newest of the `occurrences` of one item.
pub(in crate::import) fn latest(occurrences: &[Arc<AlertView>]) -> Option<&Arc<AlertView>> {
    occurrences.iter().max_by_key(|alert| occurrence_of(alert))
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

fn resolution(alert: &Arc<AlertView>, cause: &AlertDraft) -> Step {
    let mut draft = amendment(alert);
    draft.source_status = Some(AlertStatus::Resolved);
    draft.source_modified = cause.source_modified.max(alert.source_modified());
    Step::Amend {
        alert: alert.clone(),
        draft,
        fields: &[],
    }
}
