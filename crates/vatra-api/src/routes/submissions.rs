//! Handlers for the review of TAXII submissions.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use vatra_api_types::routes::{ListSubmissions, Operation, ReadSubmission, RejectSubmission, ReleaseSubmission};
use vatra_api_types::{
    Drafts, IfMatch, Problem, RejectBody, ReleaseBody, ServiceError, ServiceErrorKind, Submission, SubmissionId,
    SubmissionState, Submissions,
};
use vatra_formats::{Format, ImportDefaults, ImportedItem, import};
use vatra_model::audience::check_addressable;
use vatra_model::schema::enums::Tlp;

use crate::context::{Api, Call};
use crate::inbox::{InboxStorage, Targets, collect_items, now, parse_drafts};
use crate::middleware::audit::{audit_action, audit_reads};
use crate::response::{Handled, Reply};
use crate::service::{Caller, CloseAction, NewAlert, OnExisting, Service, blocking, is_restricted};

pub(crate) async fn list<S: Service>(call: Call<S>, _: ListSubmissions) -> Handled<Submissions> {
    let items = readable_submissions(&call.api, &call.caller).await?;
    audit_submissions(&call, Operation::ListSubmissions, &items);
    Ok(Reply::json(&Submissions { items }))
}

pub(crate) async fn read<S: Service>(call: Call<S>, ReadSubmission { submission }: ReadSubmission) -> Handled<Drafts> {
    let submission = pending_submission(&call.api, &call.caller, &submission).await?;
    audit_submissions(&call, Operation::ReadSubmission, std::slice::from_ref(&submission));
    let stored = submission.clone();
    let read = move |storage: &InboxStorage| parse_drafts(&storage.read(&stored, "envelope")?);
    let mut parsed = blocking(call.api.shared.inbox.clone(), read).await?;
    let drafts = parsed
        .drafts
        .iter()
        .filter_map(|draft| Some((draft["external_id"].as_str()?, Some(Tlp::find(draft["tlp"].as_str()?)?))));
    let items = Vec::from_iter(drafts.chain(parsed.withdrawn.iter().map(|id| (id.as_str(), None))));
    let targets = Targets::find(
        call.service(),
        &call.api.shared.inbox,
        &call.caller,
        &submission,
        items.iter().map(|(id, _)| *id).collect(),
    )
    .await?;
    parsed.changes = items.iter().flat_map(|(id, tlp)| targets.preview(id, *tlp)).collect();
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
    let ReleaseBody { audience, unlabelled_tlp } = body;
    let _permit = call.api.shared.decisions.clone().acquire_owned().await;
    let mut submission = pending_submission(&call.api, &call.caller, &submission).await?;
    let (stored, defaults) =
        (submission.clone(), ImportDefaults { audience, unlabelled_tlp, ..ImportDefaults::default() });
    let read = move |storage: &InboxStorage| {
        collect_items(import(&storage.read(&stored, "envelope")?, Format::Stix, &defaults))
    };
    let items = blocking(call.api.shared.inbox.clone(), read).await?;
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
    // All drafts have the same audience, so one preview per label checks the reviewer's permissions.
    let mut audiences = BTreeMap::new();
    for (external_id, item) in items {
        let ImportedItem::Alert(mut draft) = item else {
            withdrawn.extend(targets.to_cancel(&external_id)?);
            continue;
        };
        let checked = async {
            if let Entry::Vacant(entry) = audiences.entry(draft.tlp) {
                entry.insert(service.preview_alert(caller, (*draft).clone()).await?.audience);
            }
            let audience = audiences[&draft.tlp].as_ref();
            check_addressable(audience, service.identity().member, submission.may_address.as_deref())
                .map_err(|error| targets.submitter_error(error))?;
            targets.to_update(&external_id, audience)
        };
        let target = checked.await.inspect_err(|_| targets.audit_refusal(service, &external_id, draft.tlp))?;
        label = label.max(target.map_or(draft.tlp, |alert| alert.tlp.max(draft.tlp)));
        // The draft has been reviewed, so derive its class from its severity instead of treating it as a bulk import.
        draft.class = None;
        alerts.push(NewAlert { draft: *draft, nonce: None, on_existing: OnExisting::Update });
    }
    if alerts.is_empty() && withdrawn.is_empty() {
        return Err(ServiceError::new(
            ServiceErrorKind::Conflict,
            "submission only withdraws alerts that were never released",
        )
        .with_remedy("reject it, and also the earlier version if that is still pending")
        .into());
    }
    let mut receipts = Vec::new();
    for alert in withdrawn.into_iter().filter(|alert| !alert.status.is_terminal()) {
        let reason = Some("Withdrawn by its source".to_owned());
        receipts.push(service.close_alert(caller, alert.id, CloseAction::Cancel, reason, IfMatch::default()).await?);
        label = label.max(alert.tlp);
    }
    for receipt in service.create_alerts(caller, alerts).await {
        receipts.push(receipt?);
    }
    submission.tlp = label;
    submission.alerts = receipts.iter().map(|receipt| receipt.id).collect();
    receipts.retain(|receipt| !receipt.kept.is_empty());
    submission.kept = receipts.into_iter().map(|receipt| (receipt.id.to_string(), receipt.kept)).collect();
    decide(&call.api, submission, SubmissionState::Released, format!("released by {}", caller.name())).await
}

pub(crate) async fn reject<S: Service>(
    call: Call<S>,
    RejectSubmission { submission, body: RejectBody { reason } }: RejectSubmission,
) -> Handled<Submission> {
    vatra_model::schema::check::line("reason", &reason)?;
    let _permit = call.api.shared.decisions.clone().acquire_owned().await;
    let submission = pending_submission(&call.api, &call.caller, &submission).await?;
    decide(&call.api, submission, SubmissionState::Rejected, format!("rejected by {}: {reason}", call.caller.name()))
        .await
}

async fn readable_submissions<S>(api: &Api<S>, caller: &Caller) -> Result<Vec<Submission>, Problem> {
    let mut all = blocking(api.shared.inbox.clone(), InboxStorage::list).await?;
    all.retain(|submission| submission.tlp <= caller.clearance());
    Ok(all)
}

/// Audits the restricted submissions that a response discloses. A decided submission no longer has a title or drafts.
fn audit_submissions<S: Service>(call: &Call<S>, operation: Operation, submissions: &[Submission]) {
    let restricted =
        submissions.iter().filter(|item| is_restricted(item.tlp) && item.state == SubmissionState::Pending);
    let ids = Vec::from_iter(restricted.map(|item| item.id.clone()));
    if !ids.is_empty() {
        audit_action(call.service(), &call.caller, operation, "done", ids);
    }
}

/// Returns the submission with this id. Fails with 409 if it has already been released or rejected.
async fn pending_submission<S>(api: &Api<S>, caller: &Caller, id: &SubmissionId) -> Result<Submission, Problem> {
    let id: uuid::Uuid = id.0.parse().map_err(|_| Problem::parameter("submission", "submission id must be a UUID"))?;
    let found = readable_submissions(api, caller).await?.into_iter().find(|candidate| candidate.id == id.to_string());
    let submission = found.ok_or_else(|| Problem::not_found("submission not found in this node's inbox"))?;
    match &submission.decision {
        Some(decision) => {
            Err(ServiceError::new(ServiceErrorKind::Conflict, format!("submission was already {decision}")).into())
        }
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
    let title = if submission.tlp > Tlp::Green { String::new() } else { submission.title };
    let decided = Submission { state, title, decided_at: Some(now()), decision: Some(decision), ..submission };
    blocking(api.shared.inbox.clone(), move |storage| storage.decide(&decided).map(|()| Reply::json(&decided))).await
}
