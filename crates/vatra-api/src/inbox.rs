//! The TAXII inbox: submitted STIX envelopes stay on this node as drafts until a user releases or rejects them.

mod storage;
mod targets;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::SystemTime;

use axum::http::StatusCode;
use axum::response::Response;
use bytes::Bytes;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use vatra_formats::export::named_uuid;
use vatra_formats::{Format, ImportDefaults, Imported, ImportedItem, import};
use vatra_model::audience::check_addressable;
use vatra_model::draft::json;
use vatra_model::schema::enums::Tlp;
use vatra_model::schema::string_schemas::Line;
use vatra_model::view::WallUs;
use vatra_model::{MemberCode, RecordId, WallMs};

pub(crate) use self::storage::InboxStorage;
use self::targets::{Target, Targets};
use crate::api::{Call, to_json_response};
use crate::archive::blocking;
use crate::audit::{audit_action, audit_reads, is_restricted};
use crate::routes::Operation;
use crate::{
    Api, Caller, CloseAction, IfMatch, NewAlert, OnExisting, Problem, Service, ServiceError, ServiceErrorKind,
};

/// Maximum number of alerts in one submission.
const DRAFTS_MAX: usize = 1_000;

/// Review state of a submission.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum SubmissionState {
    Pending,
    Released,
    Rejected,
}

/// A STIX envelope submitted over TAXII.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Submission {
    /// Submission id, which is also the id of its TAXII status resource.
    id: String,
    /// Name of the token that submitted the envelope.
    by: String,
    /// Clearance of that token. The submission cannot change other tools' alerts above it.
    clearance: Tlp,
    /// The other members that the token may address. Absent if it is unrestricted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    may_address: Option<Vec<MemberCode>>,
    /// Time of submission.
    at: WallMs,
    /// Size of the envelope, in bytes.
    bytes: usize,
    /// Most restrictive TLP label in the envelope. Unlabelled objects count as green. After a release, it also
    /// covers the alerts that were changed.
    tlp: Tlp,
    /// Title of the first draft.
    title: String,
    /// Number of alerts that a release would create, update or cancel.
    drafts: usize,
    state: SubmissionState,
    /// Time at which the submission was released or rejected.
    decided_at: Option<WallMs>,
    /// The decision, the user who made it and, for a rejection, the reason.
    decision: Option<String>,
    /// Alerts that the release created, updated or cancelled.
    alerts: Vec<RecordId>,
    /// Fields that kept their value although the release would have changed them, by alert id: local edits, and a
    /// stricter `tlp`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    kept: BTreeMap<String, Vec<String>>,
}

/// The submissions in the inbox.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Submissions {
    /// Submissions, oldest first.
    items: Vec<Submission>,
}

/// The changes that releasing a submission would make.
#[derive(Default, Serialize, JsonSchema)]
pub(crate) struct Drafts {
    /// Alerts that would be created or updated.
    #[schemars(with = "Vec<serde_json::Map<String, Value>>")]
    drafts: Vec<Value>,
    /// External ids of the alerts that would be cancelled.
    withdrawn: Vec<String>,
    /// Existing alerts that the release would update or cancel. Alerts above the client's clearance are omitted.
    changes: Vec<Target>,
    /// Number of STIX objects that are not part of any alert, by type.
    left_out: BTreeMap<String, usize>,
}

/// Request to release a submission.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ReleaseBody {
    /// Members or groups for which the alerts are sealed. Required for AMBER and RED.
    audience: Option<Vec<String>>,
    /// TLP label for objects that have none.
    unlabelled_tlp: Option<Tlp>,
}

/// Request to reject a submission.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RejectBody {
    /// Reason, reported to the submitter in the TAXII status resource.
    #[schemars(with = "Line")]
    reason: String,
}

fn now() -> WallMs {
    WallMs(SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| u64::try_from(since.as_millis()).unwrap_or(u64::MAX)))
}

/// Collects the imported items with their external ids. Fails on the first invalid item, or unless there are 1 to
/// `DRAFTS_MAX` items.
fn collect_items(imported: impl Iterator<Item = Imported>) -> Result<Vec<(String, ImportedItem)>, Problem> {
    let items = imported.take(DRAFTS_MAX + 1).map(|Imported { location: place, external_id, result, .. }| {
        let item = result.map_err(|problem| {
            Problem::field("objects", format!("{place}: {problem}"))
                .with_remedy(problem.remedy.unwrap_or("correct the object and submit it again".to_owned()))
        })?;
        Ok((external_id, item))
    });
    let items = items.collect::<Result<Vec<_>, Problem>>()?;
    if (1..=DRAFTS_MAX).contains(&items.len()) {
        return Ok(items);
    }
    Err(Problem::field("objects", format!("objects must yield 1 to {DRAFTS_MAX} alerts"))
        .with_remedy("send each report together with the objects that it references"))
}

/// Parses an envelope into drafts without an audience. The audience is chosen on release.
fn parse_drafts(envelope: &[u8]) -> Result<Drafts, Problem> {
    let defaults = ImportDefaults {
        unlabelled_tlp: Some(Tlp::Green),
        audience: Some(vec!["@all".to_owned()]),
        ..ImportDefaults::default()
    };
    let (mut importer, mut parsed) = (import(envelope, Format::Stix, &defaults), Drafts::default());
    for (external_id, item) in collect_items(&mut importer)? {
        match item {
            ImportedItem::Alert(mut draft) => {
                draft.audience = None;
                parsed.drafts.push(json!(draft));
            }
            ImportedItem::Withdrawn { .. } => parsed.withdrawn.push(external_id),
        }
    }
    Ok(Drafts { left_out: importer.skipped().clone(), ..parsed })
}

/// Returns the id and version of each object in the envelope. The version defaults to `at`.
fn object_versions(envelope: &[u8], at: WallMs) -> Result<Value, Problem> {
    #[derive(Deserialize)]
    struct Envelope {
        objects: Vec<Object>,
    }
    #[derive(Deserialize)]
    struct Object {
        id: String,
        created: Option<String>,
        modified: Option<String>,
    }
    let envelope: Envelope = serde_json::from_slice(envelope).map_err(|error| match error.is_data() {
        true => Problem::field("objects", "objects must be a list of STIX objects, each with an id"),
        false => Problem::bad_request(format!("request body is not valid JSON: {error}")),
    })?;
    let version =
        |Object { id, created, modified }| json!({"id": id, "version": modified.or(created).unwrap_or(at.to_string())});
    Ok(envelope.objects.into_iter().map(version).collect())
}

/// Stores an envelope and returns its TAXII status resource. Resubmitting the same bytes with the same token is
/// idempotent.
pub(crate) async fn submit<S>(api: &Api<S>, caller: &Caller, envelope: Bytes) -> Result<Value, Problem> {
    let (by, at) = (caller.name().to_owned(), now());
    let (clearance, may_address) = (caller.clearance(), caller.may_address().map(<[MemberCode]>::to_vec));
    blocking(api.shared.inbox.clone(), move |storage| {
        let (versions, parsed) = (object_versions(&envelope, at)?, parse_drafts(&envelope)?);
        let new = Submission {
            id: named_uuid(&[by.as_bytes(), &envelope]).to_string(),
            by,
            clearance,
            may_address,
            at,
            bytes: envelope.len(),
            tlp: parsed.drafts.iter().filter_map(|draft| Tlp::find(draft["tlp"].as_str()?)).max().unwrap_or(Tlp::Green),
            title: parsed.drafts.first().and_then(|draft| draft["title"].as_str()).unwrap_or("A withdrawal").to_owned(),
            drafts: parsed.drafts.len() + parsed.withdrawn.len(),
            state: SubmissionState::Pending,
            decided_at: None,
            decision: None,
            alerts: Vec::new(),
            kept: BTreeMap::new(),
        };
        status_of(storage, &storage.add(new, &envelope, versions.to_string().as_bytes())?)
    })
    .await
}

pub(crate) async fn status<S>(api: &Api<S>, caller: &Caller, id: &str) -> Result<Value, Problem> {
    let (by, id) = (caller.shared_name(), id.to_owned());
    blocking(api.shared.inbox.clone(), move |storage| {
        let found = storage.list()?.into_iter().find(|submission| submission.id == id && *submission.by == *by);
        status_of(storage, &found.ok_or_else(|| Problem::not_found("status resource not found for this token"))?)
    })
    .await
}

/// Builds the status resource of a submission (TAXII 2.1, section 4.3.1).
fn status_of(storage: &InboxStorage, submission: &Submission) -> Result<Value, Problem> {
    let mut objects: Vec<Value> = serde_json::from_slice(&storage.read(submission, "versions")?).unwrap_or_default();
    objects.iter_mut().for_each(|object| {
        object["message"] = submission.decision.as_deref().unwrap_or("awaiting manual review").into()
    });
    let (status_name, count, list) = match submission.state {
        SubmissionState::Pending => ("pending", "pending_count", "pendings"),
        SubmissionState::Released => ("complete", "success_count", "successes"),
        SubmissionState::Rejected => ("complete", "failure_count", "failures"),
    };
    let mut status = json!({
        "id": submission.id, "status": status_name, "request_timestamp": WallUs::new(submission.at, 0),
        "total_count": objects.len(), "success_count": 0, "failure_count": 0, "pending_count": 0,
    });
    (status[count], status[list]) = (objects.len().into(), objects.into());
    Ok(status)
}

async fn readable_submissions<S>(api: &Api<S>, caller: &Caller) -> Result<Vec<Submission>, Problem> {
    let mut all = blocking(api.shared.inbox.clone(), InboxStorage::list).await?;
    all.retain(|submission| submission.tlp <= caller.clearance());
    Ok(all)
}

pub(crate) async fn list<S: Service>(call: Call<S>) -> Result<Response, Problem> {
    call.no_parameters()?;
    let items = readable_submissions(&call.api, &call.caller).await?;
    audit_submissions(&call, Operation::ListSubmissions, &items);
    Ok(to_json_response(StatusCode::OK, &Submissions { items }))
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

/// Returns the label of a submission, or `None` if it does not exist or the inbox cannot be read.
pub(crate) async fn label_of(storage: &Arc<InboxStorage>, id: &str) -> Option<Tlp> {
    let all = blocking(storage.clone(), InboxStorage::list).await.ok()?;
    all.iter().find(|submission| submission.id == id).map(|submission| submission.tlp)
}

/// Returns the submission named in the path. Fails with 409 if it has already been released or rejected.
async fn pending_submission<S: Service>(call: &mut Call<S>) -> Result<Submission, Problem> {
    call.no_parameters()?;
    let id: uuid::Uuid = call
        .path_parameter("submission")
        .parse()
        .map_err(|_| Problem::parameter("submission", "submission id must be a UUID"))?;
    let found = readable_submissions(&call.api, &call.caller)
        .await?
        .into_iter()
        .find(|candidate| candidate.id == id.to_string());
    let submission = found.ok_or_else(|| Problem::not_found("submission not found in this node's inbox"))?;
    match &submission.decision {
        Some(decision) => {
            Err(ServiceError::new(ServiceErrorKind::Conflict, format!("submission was already {decision}")).into())
        }
        None => Ok(submission),
    }
}

pub(crate) async fn read<S: Service>(mut call: Call<S>) -> Result<Response, Problem> {
    let submission = pending_submission(&mut call).await?;
    audit_submissions(&call, Operation::ReadSubmission, std::slice::from_ref(&submission));
    let stored = submission.clone();
    let read = move |storage: &InboxStorage| parse_drafts(&storage.read(&stored, "envelope")?);
    let mut parsed = blocking(call.api.shared.inbox.clone(), read).await?;
    let drafts = parsed
        .drafts
        .iter()
        .filter_map(|draft| Some((draft["external_id"].as_str()?, Some(Tlp::find(draft["tlp"].as_str()?)?))));
    let items = Vec::from_iter(drafts.chain(parsed.withdrawn.iter().map(|id| (id.as_str(), None))));
    let targets =
        Targets::find(&call.api, &call.caller, &submission, items.iter().map(|(id, _)| *id).collect()).await?;
    parsed.changes = items.iter().flat_map(|(id, tlp)| targets.preview(id, *tlp)).collect();
    audit_reads(
        call.service(),
        &call.caller,
        "readSubmission",
        parsed.changes.iter().map(|target| (target.id, target.tlp)),
    );
    Ok(to_json_response(StatusCode::OK, &parsed))
}

/// Publishes the drafts of a submission.
///
/// A release needs the permissions of both the reviewer and the token that submitted it. They are checked for every
/// draft before anything is written. If the release fails partway for another reason, the submission stays pending.
/// A retry is safe, because it finds the alerts already created by their external ids.
pub(crate) async fn release<S: Service>(mut call: Call<S>) -> Result<Response, Problem> {
    let ReleaseBody { audience, unlabelled_tlp } = json::parse(&call.json_body().await?, &[])?;
    let _permit = call.api.shared.decisions.clone().acquire_owned().await;
    let mut submission = pending_submission(&mut call).await?;
    let (stored, defaults) =
        (submission.clone(), ImportDefaults { audience, unlabelled_tlp, ..ImportDefaults::default() });
    let read = move |storage: &InboxStorage| {
        collect_items(import(&storage.read(&stored, "envelope")?, Format::Stix, &defaults))
    };
    let items = blocking(call.api.shared.inbox.clone(), read).await?;
    let (service, caller) = (call.service(), &call.caller);
    let targets =
        Targets::find(&call.api, caller, &submission, items.iter().map(|(id, _)| id.as_str()).collect()).await?;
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

pub(crate) async fn reject<S: Service>(mut call: Call<S>) -> Result<Response, Problem> {
    let RejectBody { reason } = json::parse(&call.json_body().await?, &[])?;
    vatra_model::schema::check::line("reason", &reason)?;
    let _permit = call.api.shared.decisions.clone().acquire_owned().await;
    let submission = pending_submission(&mut call).await?;
    decide(&call.api, submission, SubmissionState::Rejected, format!("rejected by {}: {reason}", call.caller.name()))
        .await
}

async fn decide<S>(
    api: &Api<S>,
    submission: Submission,
    state: SubmissionState,
    decision: String,
) -> Result<Response, Problem> {
    // Do not keep the title of a restricted submission on disk in plaintext.
    let title = if submission.tlp > Tlp::Green { String::new() } else { submission.title };
    let decided = Submission { state, title, decided_at: Some(now()), decision: Some(decision), ..submission };
    blocking(api.shared.inbox.clone(), move |storage| {
        storage.decide(&decided).map(|()| to_json_response(StatusCode::OK, &decided))
    })
    .await
}
