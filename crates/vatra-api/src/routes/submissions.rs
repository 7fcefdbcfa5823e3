//! Submission of drafts to the inbox, and the handlers for their review.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde_json::{Value, json};
use vatra_api_types::routes::{
    ListSubmissions, Operation, ReadSubmission, RejectSubmission, ReleaseSubmission,
};
use vatra_api_types::{
    Drafts, IfMatch, Problem, RejectBody, ReleaseBody, ServiceError, ServiceErrorKind, Submission,
    SubmissionId, SubmissionState, Submissions,
};
use vatra_formats::origin::federation_id;
use vatra_model::audience::check_addressable;
use vatra_model::draft::AlertDraft;
use vatra_model::schema::enums::Tlp;

use crate::context::{Api, Call};
use crate::inbox::{self, InboxStorage, Items, Parsed, Targets, now, own_alerts, read_items};
use crate::middleware::audit::{audit_action, audit_reads};
use crate::response::{Handled, Reply};
use crate::service::{Caller, CloseAction, NewAlert, OnExisting, Service, blocking, is_restricted};

impl<S: Service> Api<S> {
    /// Puts the drafts of the source `submitter` into this node's inbox, and returns when they are on disk.
    ///
    /// A draft replaces the waiting one with the same external id, unless it is older or would lose its indicators. It
    /// is ignored if it equals the submitter's last version, also for a week after that was released or rejected. A
    /// release keeps the draft's class, and its audience unless the reviewer gives another.
    ///
    /// # Errors
    /// Fails, and stores nothing, if a draft has no external id, if more than 5,000 drafts or 64 MiB of this submitter
    /// would be waiting, or if the inbox cannot be written.
    pub async fn submit_for_review(
        &self,
        submitter: &str,
        drafts: Vec<AlertDraft>,
    ) -> Result<(), Problem> {
        let items = drafts
            .into_iter()
            .map(|draft| Some((draft.external_id.clone()?, Some(draft))));
        let items = items.collect::<Option<Items>>();
        self.submit_items(
            submitter,
            items.ok_or_else(|| Problem::field("external_id", "external_id is missing"))?,
        )
        .await
    }

    /// Removes the waiting drafts of the source `submitter` that have these external ids. For each that has an active
    /// alert, puts its cancellation into the inbox.
    ///
    /// # Errors
    /// Fails like [`Api::submit_for_review`], or if the alerts cannot be read.
    pub async fn submit_withdrawals(
        &self,
        submitter: &str,
        external_ids: Vec<String>,
    ) -> Result<(), Problem> {
        self.submit_items(
            submitter,
            external_ids.into_iter().map(|id| (id, None)).collect(),
        )
        .await
    }

    /// Removes the waiting submissions of the source `submitter` that have these external ids.
    ///
    /// # Errors
    /// Fails if the inbox cannot be written.
    pub async fn discard_drafts(
        &self,
        submitter: &str,
        external_ids: Vec<String>,
    ) -> Result<(), Problem> {
        let (source, items) = (
            submitter.to_owned(),
            Items::from_iter(external_ids.into_iter().map(|id| (id, None))),
        );
        let permit = self.shared.decisions.clone().acquire_owned().await;
        blocking(self.shared.inbox.clone(), move |storage| {
            let _permit = permit;
            inbox::submit_from_source(storage, &source, items, &BTreeSet::new())
        })
        .await
    }

    async fn submit_items(&self, source: &str, items: Items) -> Result<(), Problem> {
        let (service, permit) = (
            &self.shared.service,
            self.shared.decisions.clone().acquire_owned().await,
        );
        let withdrawn = BTreeSet::from_iter(
            items
                .iter()
                .filter(|(_, draft)| draft.is_none())
                .map(|(id, _)| &**id),
        );
        let mut published = BTreeSet::new();
        if !withdrawn.is_empty() {
            let alerts = own_alerts(service, service.identity().member, withdrawn).await?;
            published.extend(
                alerts
                    .into_iter()
                    .filter(|it| !it.status.is_terminal())
                    .filter_map(|it| it.external_id),
            );
        }
        let source = source.to_owned();
        blocking(self.shared.inbox.clone(), move |storage| {
            let _permit = permit;
            inbox::submit_from_source(storage, &source, items, &published)
        })
        .await
    }

    /// Stores the body of a TAXII request, and returns its status resource.
    pub(crate) async fn submit_envelope(
        &self,
        caller: &Caller,
        body: Bytes,
    ) -> Result<Value, Problem> {
        let federation = federation_id(&self.shared.service.charter().await?.founding_hash);
        // A submission must not be replaced while it is being released.
        let (permit, caller) = (
            self.shared.decisions.clone().acquire_owned().await,
            caller.clone(),
        );
        blocking(self.shared.inbox.clone(), move |storage| {
            let _permit = permit;
            inbox::submit(storage, &caller, &federation, &body)
        })
        .await
    }
}

pub(crate) async fn list<S: Service>(call: Call<S>, _: ListSubmissions) -> Handled<Submissions> {
    let items = readable_submissions(&call.api, &call.caller).await?;
    audit_submissions(&call, Operation::ListSubmissions, &items);
    Ok(Reply::json(&Submissions { items }))
}

pub(crate) async fn read<S: Service>(
    call: Call<S>,
    ReadSubmission { submission }: ReadSubmission,
) -> Handled<Drafts> {
    let submission = pending_submission(&call.api, &call.caller, &submission).await?;
    audit_submissions(
        &call,
        Operation::ReadSubmission,
        std::slice::from_ref(&submission),
    );
    let Parsed { items, left_out } =
        content(&call.api, submission.clone(), Some(Tlp::Green)).await?;
    let targets = Targets::find(
        call.service(),
        &call.api.shared.inbox,
        &call.caller,
        &submission,
        items.iter().map(|(id, _)| id.as_str()).collect(),
    )
    .await?;
    let mut parsed = Drafts {
        left_out,
        ..Drafts::default()
    };
    for (external_id, draft) in items {
        parsed
            .changes
            .extend(targets.preview(&external_id, draft.as_ref().map(|draft| draft.tlp)));
        match draft {
            Some(draft) => parsed.drafts.push(json!(draft)),
            None => parsed.withdrawn.push(external_id),
        }
    }
    audit_reads(
        call.service(),
        &call.caller,
        "readSubmission",
        parsed.changes.iter().map(|target| (target.id, target.tlp)),
    );
    Ok(Reply::json(&parsed))
}

/// Publishes the drafts of a submission.
///
/// A release needs the permissions of both the reviewer and the token that submitted it. They are checked for every
/// draft before anything is written. If the release fails partway for another reason, the submission stays pending.
/// A retry is safe, because it finds the alerts already created by their external ids.
pub(crate) async fn release<S: Service>(
    call: Call<S>,
    ReleaseSubmission { submission, body }: ReleaseSubmission,
) -> Handled<Submission> {
    let ReleaseBody {
        audience,
        unlabelled_tlp,
    } = body;
    let _permit = call.api.shared.decisions.clone().acquire_owned().await;
    let mut submission = pending_submission(&call.api, &call.caller, &submission).await?;
    let items = content(&call.api, submission.clone(), unlabelled_tlp)
        .await?
        .items;
    let (service, caller) = (call.service(), &call.caller);
    let targets = Targets::find(
        call.service(),
        &call.api.shared.inbox,
        caller,
        &submission,
        items.iter().map(|(id, _)| id.as_str()).collect(),
    )
    .await?;
    let (mut alerts, mut withdrawn, mut label) = (Vec::new(), Vec::new(), submission.tlp);
    for (external_id, draft) in items {
        let Some(mut draft) = draft else {
            withdrawn.extend(targets.to_cancel(&external_id)?);
            continue;
        };
        draft.audience = audience.clone().or(draft.audience);
        if draft.audience.is_none() && is_restricted(draft.tlp) {
            return Err(Problem::field("audience", "the draft is restricted or has no label, so it needs an audience")
                .with_remedy("specify the recipients with --to, or label an unlabelled draft with --unlabelled-tlp"));
        }
        let checked = async {
            let audience = service.preview_alert(caller, draft.clone()).await?.audience;
            let audience = audience.as_ref();
            check_addressable(
                audience,
                service.identity().member,
                submission.may_address.as_deref(),
            )
            .map_err(|error| targets.submitter_error(error))?;
            targets.to_update(&external_id, audience)
        };
        let target = checked
            .await
            .inspect_err(|_| targets.audit_refusal(service, &external_id, draft.tlp))?;
        label = label.max(target.map_or(draft.tlp, |alert| alert.tlp.max(draft.tlp)));
        alerts.push(NewAlert {
            draft,
            nonce: None,
            on_existing: OnExisting::Update,
        });
    }
    if alerts.is_empty() && withdrawn.is_empty() {
        return Err(ServiceError::new(
            ServiceErrorKind::Conflict,
            "submission only withdraws alerts that were never released",
        )
        .with_remedy("reject it")
        .into());
    }
    let mut receipts = Vec::new();
    for alert in withdrawn
        .into_iter()
        .filter(|alert| !alert.status.is_terminal())
    {
        let reason = Some("Withdrawn by its source".to_owned());
        receipts.push(
            service
                .close_alert(
                    caller,
                    alert.id,
                    CloseAction::Cancel,
                    reason,
                    IfMatch::default(),
                )
                .await?,
        );
        label = label.max(alert.tlp);
    }
    for receipt in service.create_alerts(caller, alerts).await {
        receipts.push(receipt?);
    }
    submission.tlp = label;
    submission.alerts = receipts.iter().map(|receipt| receipt.id).collect();
    receipts.retain(|receipt| !receipt.kept.is_empty());
    submission.kept = receipts
        .into_iter()
        .map(|receipt| (receipt.id.to_string(), receipt.kept))
        .collect();
    decide(
        &call.api,
        submission,
        SubmissionState::Released,
        format!("released by {}", caller.name()),
    )
    .await
}

pub(crate) async fn reject<S: Service>(
    call: Call<S>,
    RejectSubmission {
        submission,
        body: RejectBody { reason },
    }: RejectSubmission,
) -> Handled<Submission> {
    vatra_model::schema::check::line("reason", &reason)?;
    let _permit = call.api.shared.decisions.clone().acquire_owned().await;
    let submission = pending_submission(&call.api, &call.caller, &submission).await?;
    decide(
        &call.api,
        submission,
        SubmissionState::Rejected,
        format!("rejected by {}: {reason}", call.caller.name()),
    )
    .await
}

async fn content<S: Service>(
    api: &Api<S>,
    submission: Submission,
    unlabelled: Option<Tlp>,
) -> Result<Parsed, Problem> {
    let federation = federation_id(&api.shared.service.charter().await?.founding_hash);
    blocking(api.shared.inbox.clone(), move |storage| {
        read_items(storage, &submission, &federation, unlabelled)
    })
    .await
}

async fn readable_submissions<S>(
    api: &Api<S>,
    caller: &Caller,
) -> Result<Vec<Submission>, Problem> {
    let mut all = blocking(api.shared.inbox.clone(), InboxStorage::list).await?;
    all.retain(|submission| submission.tlp <= caller.clearance());
    Ok(all)
}

/// Audits the restricted submissions that a response discloses. A decided submission no longer has a title or drafts.
fn audit_submissions<S: Service>(call: &Call<S>, operation: Operation, submissions: &[Submission]) {
    let restricted = submissions
        .iter()
        .filter(|item| is_restricted(item.tlp) && item.state == SubmissionState::Pending);
    let ids = Vec::from_iter(restricted.map(|item| item.id.clone()));
    if !ids.is_empty() {
        audit_action(call.service(), &call.caller, operation, "done", ids);
    }
}

/// Returns the submission with this id. Fails with 409 if it has already been released or rejected.
async fn pending_submission<S>(
    api: &Api<S>,
    caller: &Caller,
    id: &SubmissionId,
) -> Result<Submission, Problem> {
    let id: uuid::Uuid =
        id.0.parse()
            .map_err(|_| Problem::parameter("submission", "submission id must be a UUID"))?;
    let found = readable_submissions(api, caller)
        .await?
        .into_iter()
        .find(|candidate| candidate.id == id.to_string());
    let submission = found.ok_or_else(|| {
        Problem::not_found("submission not found in this node's inbox")
            .with_remedy("list the inbox again; a newer version of a draft has another id")
    })?;
    match &submission.decision {
        Some(decision) => Err(ServiceError::new(
            ServiceErrorKind::Conflict,
            format!("submission was already {decision}"),
        )
        .into()),
        None => Ok(submission),
    }
}

async fn decide<S>(
    api: &Api<S>,
    submission: Submission,
    state: SubmissionState,
    decision: String,
) -> Handled<Submission> {
    // Do not keep the title of a restricted submission on disk in plaintext.
    let title = if submission.tlp > Tlp::Green {
        String::new()
    } else {
        submission.title
    };
    let decided = Submission {
        state,
        title,
        decided_at: Some(now()),
        decision: Some(decision),
        ..submission
    };
    blocking(api.shared.inbox.clone(), move |storage| {
        storage.decide(&decided).map(|()| Reply::json(&decided))
    })
    .await
}
