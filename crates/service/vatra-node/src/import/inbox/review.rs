//! Review of submissions: listing, reading, release and rejection.

use serde_json::json;
use vatra_api_types::{
    Drafts, ItemContent, ItemWithdrawal, ReleaseBody, ReleasePreview, ReleasedAlert, ServiceError,
    ServiceErrorKind, Submission, SubmissionId, SubmissionState,
};
use vatra_formats::identity::fingerprint;
use vatra_runtime::audit::{AuditEvent, is_restricted};
use vatra_runtime::caller::Caller;
use vatra_runtime::clock::wall;
use vatra_schema::draft::AlertDraft;
use vatra_schema::draft::audience::check_addressable;
use vatra_schema::enums::Tlp;
use vatra_schema::foreign::Uuid;
use vatra_site::Deliverer;

use super::Inbox;
use super::envelopes::Content;
use super::storage::InboxStorage;
use super::submissions::{Proposal, read_content};
use super::targets::Targets;
use crate::import::pipeline::{Import, Mode};
use crate::import::plan::{ABSENT, Plan, Step};
use crate::read::ImportScope;
use crate::records::Keep;
use crate::sink_trust::source_key;

/// A release that has been planned and authorised.
struct Release<'a> {
    /// The submission, with a label that also covers the alerts that the release changes.
    submission: Submission,
    import: Import<'a>,
    steps: Vec<Step>,
    alerts: Vec<ReleasedAlert>,
}

impl Inbox {
    /// Lists the submissions within the caller's clearance, oldest first.
    pub async fn submissions(&self, caller: &Caller) -> Result<Vec<Submission>, ServiceError> {
        let all = self.with_storage(InboxStorage::list).await?;
        let submissions = self.readable(caller, all).await?;
        self.audit_reads(caller, "listSubmissions", &submissions);
        Ok(submissions)
    }

    /// Returns the drafts of a pending submission, and the alerts that its release would change.
    pub async fn drafts(&self, caller: &Caller, id: &SubmissionId) -> Result<Drafts, ServiceError> {
        let submission = self.pending(caller, id).await?;
        self.audit_reads(caller, "readSubmission", std::slice::from_ref(&submission));

        let Content {
            mut proposal,
            report,
        } = self.content(&submission, Some(Tlp::Green)).await?;
        let targets = Targets::find(self, caller, &submission, &proposal.item).await?;

        let mut drafts = Drafts {
            left_out: report.left_out,
            omissions: report
                .problems
                .into_iter()
                .map(|notice| notice.problem)
                .collect(),
            ..Drafts::default()
        };
        match proposal.draft() {
            Some(draft) => drafts.drafts.push(json!(draft)),
            None => drafts.withdrawn.push(proposal.item.external_id.clone()),
        }

        let mut import = self
            .imports
            .begin(caller, proposal.provenance, Mode::Review);
        let items = std::slice::from_mut(&mut proposal.item);
        import.report_disclosures(items).await?;
        for notice in &import.report.problems {
            let remedy = notice.remedy.as_deref().unwrap_or_default();
            drafts
                .omissions
                .push(format!("{}; {remedy}", notice.problem));
        }

        match import.preview(proposal.item).await {
            Ok(plan) => {
                drafts
                    .changes
                    .extend(plan.steps.iter().flat_map(|step| targets.preview(step)));
                drafts.omissions.extend(plan.omission);
            }
            Err(error) => drafts
                .omissions
                .push(format!("cannot be released: {}", error.detail)),
        }

        let changed = drafts.changes.iter().map(|target| (target.id, target.tlp));
        self.catalog.reader(caller).audit("readSubmission", changed);
        Ok(drafts)
    }

    /// Publishes the drafts of a submission.
    ///
    /// A release needs the permissions of both the reviewer and the token that submitted it. They are checked for every
    /// draft before anything is written. If the release fails partway for another reason, the submission stays pending.
    /// A retry is safe, because it finds the alerts already created by their external IDs.
    pub async fn release(
        &self,
        caller: &Caller,
        id: &SubmissionId,
        request: ReleaseBody,
    ) -> Result<Submission, ServiceError> {
        let _turn = self.turn.lock().await;
        let Release {
            mut submission,
            import,
            steps,
            ..
        } = self.plan_release(caller, id, request).await?;

        let mut writes = import.execute(vec![steps]).await.remove(0)?;
        submission.alerts = writes.iter().map(|written| written.id).collect();
        writes.retain(|written| !written.kept.is_empty());
        submission.kept = writes
            .into_iter()
            .map(|written| (written.id.to_string(), written.kept))
            .collect();

        self.decide(
            submission,
            SubmissionState::Released,
            format!("released by {}", caller.name()),
        )
        .await
    }

    /// Returns what [`Inbox::release`] would publish, or the error with which it would refuse. Writes nothing.
    pub async fn preview_release(
        &self,
        caller: &Caller,
        id: &SubmissionId,
        request: ReleaseBody,
    ) -> Result<ReleasePreview, ServiceError> {
        let Release { alerts, .. } = self.plan_release(caller, id, request).await?;
        Ok(ReleasePreview { alerts })
    }

    /// Plans the writes of a release, and checks that the reviewer and the submitter may make them.
    async fn plan_release<'a>(
        &'a self,
        caller: &'a Caller,
        id: &SubmissionId,
        request: ReleaseBody,
    ) -> Result<Release<'a>, ServiceError> {
        let mut submission = self.pending(caller, id).await?;
        let content = self.content(&submission, request.unlabelled_tlp).await?;
        let Proposal {
            mut item,
            provenance,
            ..
        } = content.proposal;
        let has_audience_of_source = provenance.source.is_some() && request.audience.is_none();
        if let ItemContent::Alert(draft) = &mut item.content {
            draft.audience = request.audience.or(draft.audience.take());
            if draft.audience.is_none() && is_restricted(draft.tlp) {
                let detail = "the draft is restricted or has no label, so it needs an audience";
                let remedy = "specify the recipients with --to, or label an unlabelled draft with --unlabelled-tlp";
                return Err(ServiceError::invalid("audience", detail).with_remedy(remedy));
            }
        }

        // Only the node that polls a source learns that an item has returned.
        let is_absence = matches!(&item.content, ItemContent::Withdrawn(ItemWithdrawal { reason: Some(reason), .. }) if reason == ABSENT);
        if is_absence
            && matches!(
                self.context.site().deliverer(&source_key(&submission.by)),
                Deliverer::Sibling(_)
            )
        {
            let detail = "another node polls this source now, and may have seen the item again";
            return Err(ServiceError::new(ServiceErrorKind::Conflict, detail)
                .with_remedy("reject it, and decide in that node's inbox"));
        }

        let targets = Targets::find(self, caller, &submission, &item).await?;
        let mut import = self.imports.begin(caller, provenance, Mode::Publish);
        if has_audience_of_source {
            import.keep = Keep::Any;
        }

        let plan = import.plan(vec![item]).await?.remove(0)?;
        if let Some(error) = plan.refusal {
            return Err(error);
        }

        let label = targets.check_plan(&plan)?;
        let alerts = self.authorise(caller, &submission, &targets, &plan).await?;
        if plan.steps.is_empty() && targets.is_empty() {
            let detail = "submission only withdraws alerts that were never released";
            return Err(
                ServiceError::new(ServiceErrorKind::Conflict, detail).with_remedy("reject it")
            );
        }

        let labels = alerts.iter().map(|alert| alert.tlp);
        submission.tlp = labels.fold(submission.tlp.max(label), Ord::max);
        Ok(Release {
            submission,
            import,
            steps: plan.steps,
            alerts,
        })
    }

    /// Rejects a pending submission. `reason` is shown to the submitter.
    pub async fn reject(
        &self,
        caller: &Caller,
        id: &SubmissionId,
        reason: &str,
    ) -> Result<Submission, ServiceError> {
        vatra_schema::check::line("reason", reason)?;

        let _turn = self.turn.lock().await;
        let submission = self.pending(caller, id).await?;

        let decision = format!("rejected by {}: {reason}", caller.name());
        self.decide(submission, SubmissionState::Rejected, decision)
            .await
    }

    /// Checks that the reviewer and the submitter may publish the drafts of `plan`, and describes their alerts.
    async fn authorise(
        &self,
        reviewer: &Caller,
        submission: &Submission,
        targets: &Targets,
        plan: &Plan,
    ) -> Result<Vec<ReleasedAlert>, ServiceError> {
        let mut alerts = Vec::new();
        for step in &plan.steps {
            let Step::Publish(draft) = step else {
                continue;
            };

            let external_id = draft.external_id.as_deref().unwrap_or_default();
            let authorised = self
                .authorise_draft(reviewer, submission, targets, external_id, draft)
                .await;
            if authorised.is_err() {
                targets.audit_refusal(self.context.audit(), external_id, draft.tlp);
            }
            alerts.push(authorised?);
        }

        Ok(alerts)
    }

    /// Checks that the reviewer and the submitter may publish `draft`, and describes its alert.
    async fn authorise_draft(
        &self,
        reviewer: &Caller,
        submission: &Submission,
        targets: &Targets,
        external_id: &str,
        draft: &AlertDraft,
    ) -> Result<ReleasedAlert, ServiceError> {
        let audience = self
            .records
            .preview_alert(reviewer, draft.clone())
            .await?
            .audience;
        check_addressable(
            audience.as_ref(),
            self.context.member,
            submission.may_address.as_deref(),
        )
        .map_err(|error| targets.submitter_error(error))?;

        let tlp = match targets.to_update(external_id, audience.as_ref())? {
            Some(existing) => existing.tlp.max(draft.tlp),
            None => draft.tlp,
        };
        Ok(ReleasedAlert { tlp, audience })
    }

    async fn content(
        &self,
        submission: &Submission,
        unlabelled_tlp: Option<Tlp>,
    ) -> Result<Content, ServiceError> {
        let federation = self.federation();
        let submission = submission.clone();
        self.with_storage(move |storage| {
            read_content(storage, &submission, &federation, unlabelled_tlp)
        })
        .await
    }

    /// Returns those of `submissions` that the caller may read.
    async fn readable(
        &self,
        caller: &Caller,
        mut submissions: Vec<Submission>,
    ) -> Result<Vec<Submission>, ServiceError> {
        let item_of = |submission: &Submission| submission.external_id.as_deref().map(fingerprint);
        let items = submissions.iter().filter_map(item_of).collect();
        let reader = self.catalog.fully_cleared_reader();
        let holders = reader.holders(items, ImportScope::All).await?;

        // Every version of an item repeats the text of its alert, whose label may have been raised since.
        for submission in &mut submissions {
            for alert in holders.of(item_of(submission)) {
                if self.catalog.unchecked_was_raised(alert.id) {
                    submission.tlp = submission.tlp.max(alert.tlp);
                }
            }
        }

        submissions.retain(|submission| caller.is_cleared_for(submission.tlp));
        Ok(submissions)
    }

    /// Returns the submission with this ID. Fails with 409 if it has already been released or rejected.
    async fn pending(
        &self,
        caller: &Caller,
        id: &SubmissionId,
    ) -> Result<Submission, ServiceError> {
        let Ok(id) = id.0.parse::<Uuid>() else {
            let detail = "submission id must be a UUID";
            return Err(
                ServiceError::new(ServiceErrorKind::Malformed, detail).with_field("submission")
            );
        };

        let id = id.to_string();
        let found = self
            .with_storage(move |storage| storage.entries(|it| it.id == id))
            .await?;
        let found = found.into_iter().map(|entry| entry.submission).collect();
        let Some(submission) = self.readable(caller, found).await?.pop() else {
            return Err(
                ServiceError::not_found("submission not found in this node's inbox")
                    .with_remedy("list the inbox again; a newer version of a draft has another id"),
            );
        };

        if let Some(decision) = &submission.decision {
            let detail = format!("submission was already {decision}");
            return Err(ServiceError::new(ServiceErrorKind::Conflict, detail));
        }
        Ok(submission)
    }

    /// Audits the restricted submissions that a response discloses. A decided submission no longer has a title or
    /// drafts.
    fn audit_reads(&self, caller: &Caller, action: &str, submissions: &[Submission]) {
        let is_disclosed = |submission: &&Submission| {
            is_restricted(submission.tlp) && submission.state == SubmissionState::Pending
        };
        let ids = Vec::from_iter(
            submissions
                .iter()
                .filter(is_disclosed)
                .map(|submission| submission.id.clone()),
        );

        if !ids.is_empty() {
            self.context
                .audit()
                .record(AuditEvent::done(caller.actor(), action, ids));
        }
    }

    async fn decide(
        &self,
        mut submission: Submission,
        state: SubmissionState,
        decision: String,
    ) -> Result<Submission, ServiceError> {
        submission.state = state;
        submission.decided_at = Some(wall());
        submission.decision = Some(decision);

        // Do not keep the title of a restricted submission on disk in plaintext.
        if is_restricted(submission.tlp) {
            submission.title.clear();
        }

        self.with_storage(move |storage| {
            storage.decide(&submission)?;
            Ok(submission)
        })
        .await
    }
}
