//! The existing alerts that a submission would change, and the permission to change them.

use std::collections::BTreeSet;
use std::sync::Arc;

use vatra_api_types::{ImportItem, ServiceError, ServiceErrorKind, Submission, SubmissionTarget};
use vatra_formats::identity::fingerprint;
use vatra_protocol::{Audience, FieldError, MemberCode};
use vatra_runtime::audit::{AuditEvent, AuditWriter};
use vatra_runtime::caller::Caller;
use vatra_runtime::errors::forbidden_field;
use vatra_schema::draft::audience::check_addressable;
use vatra_schema::enums::Tlp;
use vatra_schema::view::AlertView;

use super::Inbox;
use crate::import::plan::{Plan, Step, related_items};
use crate::read::ImportScope;

/// This member's alerts that hold the items of a submission, whatever their label.
pub(super) struct Targets {
    alerts: Vec<Arc<AlertView>>,
    member: MemberCode,
    reviewer: Caller,
    submission: Submission,
    /// The released submissions of the same token that are still retained.
    earlier: Vec<Submission>,
}

impl Targets {
    pub(super) async fn find(
        inbox: &Inbox,
        reviewer: &Caller,
        submission: &Submission,
        item: &ImportItem,
    ) -> Result<Targets, ServiceError> {
        let (by, from_source) = (submission.by.clone(), submission.from_source);
        let is_earlier = move |it: &Submission| {
            !it.alerts.is_empty() && it.by == by && it.from_source == from_source
        };
        let earlier = inbox
            .with_storage(move |storage| storage.entries(is_earlier))
            .await?;
        let earlier = earlier.into_iter().map(|entry| entry.submission).collect();

        let related = BTreeSet::from_iter(related_items(item).iter().map(|id| fingerprint(id)));
        let reader = inbox.catalog.fully_cleared_reader();
        let alerts = reader
            .holders(related.clone(), ImportScope::of(&item.external_id))
            .await?
            .of(related);

        Ok(Targets {
            alerts,
            member: inbox.context.member,
            reviewer: reviewer.clone(),
            submission: submission.clone(),
            earlier,
        })
    }

    fn with_id(&self, external_id: &str) -> impl Iterator<Item = &AlertView> {
        self.alerts
            .iter()
            .map(Arc::as_ref)
            .filter(move |alert| alert.external_id.as_deref() == Some(external_id))
    }

    /// Describes the alerts within the reviewer's clearance that `step` would change.
    pub(super) fn preview(&self, step: &Step) -> Vec<SubmissionTarget> {
        let (mut alerts, draft) = match step {
            Step::Publish(draft) => {
                let versions = self.with_id(draft.external_id.as_deref().unwrap_or_default());
                (
                    Vec::from_iter(versions.filter(|alert| is_updatable(alert))),
                    Some(draft),
                )
            }
            Step::Amend { alert, draft, .. } => (vec![&**alert], Some(draft)),
            Step::Patch { alert, .. } | Step::Cancel { alert, .. } => (vec![&**alert], None),
            Step::Inherit { .. } | Step::Report { .. } => return Vec::new(),
        };
        alerts.retain(|alert| self.reviewer.is_cleared_for(alert.tlp));

        let draft_tlp = draft
            .filter(|draft| draft.source_status.is_none())
            .map(|draft| draft.tlp);
        let action = if draft_tlp.is_some() {
            "update"
        } else {
            "cancel"
        };
        let describe = |alert: &AlertView| SubmissionTarget {
            action: action.into(),
            id: alert.id,
            external_id: alert.external_id.clone().unwrap_or_default(),
            title: alert.title.clone(),
            status: alert.status,
            tlp: alert.tlp,
            draft_tlp,
            audience: alert.audience.clone(),
            refusal: self.check(alert).err().map(|error| error.detail),
        };
        alerts.into_iter().map(describe).collect()
    }

    /// Checks that the alerts that `plan` amends or cancels may be changed, and returns their strictest label.
    pub(super) fn check_plan(&self, plan: &Plan) -> Result<Tlp, ServiceError> {
        let mut label = Tlp::Clear;
        for step in &plan.steps {
            if let Step::Amend { alert, .. }
            | Step::Patch { alert, .. }
            | Step::Cancel { alert, .. } = step
            {
                self.check(alert)?;
                label = label.max(alert.tlp);
            }
        }

        Ok(label)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.alerts.is_empty()
    }

    /// Returns the alert that a draft for `audience` would update, or `None` if it would create one.
    pub(super) fn to_update(
        &self,
        external_id: &str,
        audience: Option<&Audience>,
    ) -> Result<Option<&AlertView>, ServiceError> {
        let same = Vec::from_iter(
            self.with_id(external_id)
                .filter(|alert| alert.audience.as_ref() == audience),
        );

        // With a different audience, the draft would become a separate alert instead of a new version.
        if same.is_empty()
            && let Some(other) = self.with_id(external_id).min_by_key(|alert| alert.tlp)
        {
            self.check_reviewer_clearance(other)?;
            let detail = "an earlier version was released to a different audience";
            return Err(ServiceError::new(ServiceErrorKind::Conflict, detail)
                .with_field("audience")
                .with_remedy("specify the same audience with --to"));
        }

        same.into_iter()
            .find(|alert| is_updatable(alert))
            .map(|alert| self.check(alert).map(|()| alert))
            .transpose()
    }

    /// Audits the label changes that a refused draft asked for.
    pub(super) fn audit_refusal(&self, log: &AuditWriter, external_id: &str, to: Tlp) {
        for alert in self.with_id(external_id).filter(|alert| alert.tlp != to) {
            log.record(AuditEvent::label_change(
                &self.reviewer,
                alert.id,
                alert.tlp,
                to,
                "forbidden",
            ));
        }
    }

    /// Converts the result of an audience check into a refusal that names the submitting token.
    pub(super) fn submitter_error(&self, error: FieldError) -> ServiceError {
        let detail = format!(
            "submitted by token {:?}: {} {}",
            self.submission.by, error.field, error.problem
        );
        ServiceError::forbidden(detail)
            .with_field(error.field)
            .with_remedy(error.remedy)
    }

    /// Checks that both the reviewer and the submitting token may change `alert`.
    fn check(&self, alert: &AlertView) -> Result<(), ServiceError> {
        self.check_reviewer_clearance(alert)?;

        // A tool may revise what it submitted itself, unless the label has been raised since.
        let is_own = self
            .earlier
            .iter()
            .any(|earlier| earlier.alerts.contains(&alert.id) && earlier.tlp >= alert.tlp);
        if alert.tlp > self.submission.clearance && !is_own {
            let Submission { by, clearance, .. } = &self.submission;
            let detail = format!(
                "the submission would change alert {} with tlp {}, but token {by:?} is only cleared for {clearance}",
                alert.id, alert.tlp
            );
            return Err(ServiceError::forbidden(detail)
                .with_field("tlp")
                .with_remedy(format!(
                    "reject it, or have it submitted with a token created with --tlp {}",
                    alert.tlp
                )));
        }

        let audience = alert.audience.as_ref();
        check_addressable(
            audience,
            self.member,
            self.submission.may_address.as_deref(),
        )
        .map_err(|error| self.submitter_error(error))?;
        check_addressable(audience, self.member, self.reviewer.may_address())
            .map_err(forbidden_field)
    }

    /// Rejects an alert that the reviewer cannot read. The error reveals only that the external id is in use
    /// (docs/design/access.md).
    fn check_reviewer_clearance(&self, alert: &AlertView) -> Result<(), ServiceError> {
        if self.reviewer.is_cleared_for(alert.tlp) {
            return Ok(());
        }
        Err(ServiceError::new(
            ServiceErrorKind::Conflict,
            "external_id belongs to a record that this token cannot access",
        )
        .with_field("external_id")
        .with_remedy("ask a reviewer with a higher clearance to decide on the submission"))
    }
}

/// Returns whether a draft can update `alert`. Writers are part of a record's id, and drafts have no co-writers.
fn is_updatable(alert: &AlertView) -> bool {
    alert.writers.len() == 1
}
