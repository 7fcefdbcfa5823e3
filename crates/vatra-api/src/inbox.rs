//! The TAXII inbox: submitted STIX envelopes stay on this node as drafts until a user releases or rejects them.

mod storage;

use std::collections::{BTreeMap, BTreeSet};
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
use vatra_model::draft::json;
use vatra_model::schema::enums::Tlp;
use vatra_model::schema::string_schemas::Line;
use vatra_model::view::{AlertView, WallUs};
use vatra_model::{RecordId, WallMs};
use vatra_stream::Filter;

pub(crate) use self::storage::InboxStorage;
use crate::api::{Call, to_json_response};
use crate::archive::blocking;
use crate::audit::{audit_action, is_restricted};
use crate::limits::PAGE_ITEMS_MAX;
use crate::routes::Operation;
use crate::{
    Api, Caller, CloseAction, IfMatch, ListQuery, NewAlert, OnExisting, Problem, Service, ServiceError,
    ServiceErrorKind,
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
    /// Time of submission.
    at: WallMs,
    /// Size of the envelope, in bytes.
    bytes: usize,
    /// Most restrictive TLP label in the envelope. Unlabelled objects count as green.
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
    blocking(api.shared.inbox.clone(), move |storage| {
        let (versions, parsed) = (object_versions(&envelope, at)?, parse_drafts(&envelope)?);
        let new = Submission {
            id: named_uuid(&[by.as_bytes(), &envelope]).to_string(),
            by,
            at,
            bytes: envelope.len(),
            tlp: parsed.drafts.iter().filter_map(|draft| Tlp::find(draft["tlp"].as_str()?)).max().unwrap_or(Tlp::Green),
            title: parsed.drafts.first().and_then(|draft| draft["title"].as_str()).unwrap_or("A withdrawal").to_owned(),
            drafts: parsed.drafts.len() + parsed.withdrawn.len(),
            state: SubmissionState::Pending,
            decided_at: None,
            decision: None,
            alerts: Vec::new(),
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
    let parsed =
        blocking(call.api.shared.inbox.clone(), move |storage| parse_drafts(&storage.read(&submission, "envelope")?))
            .await?;
    Ok(to_json_response(StatusCode::OK, &parsed))
}

/// Publishes the drafts of a submission.
///
/// If this fails partway, the submission stays pending. A retry is safe, because it finds the alerts already created by
/// their external ids.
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
    let (service, mut alerts, mut withdrawn) = (call.service(), Vec::new(), Vec::new());
    let earlier = earlier_alerts(service, items.iter().map(|(id, _)| id.as_str()).collect()).await?;
    let conflict =
        |detail: &str, remedy| Err(ServiceError::new(ServiceErrorKind::Conflict, detail).with_remedy(remedy).into());
    for (external_id, item) in items {
        let previous = Vec::from_iter(earlier.iter().filter(|alert| alert.external_id.as_ref() == Some(&external_id)));
        let ImportedItem::Alert(mut draft) = item else {
            withdrawn.extend(previous);
            continue;
        };
        // With a different audience, the draft would become a separate alert instead of a new version.
        if !previous.is_empty() {
            let audience = service.preview_alert(&call.caller, (*draft).clone()).await?.audience;
            if previous.iter().all(|alert| alert.audience != audience) {
                return conflict(
                    "an earlier version was released to a different audience",
                    "specify the same audience with --to",
                );
            }
        }
        // The draft has been reviewed, so derive its class from its severity instead of treating it as a bulk import.
        draft.class = None;
        alerts.push(NewAlert { draft: *draft, nonce: None, on_existing: OnExisting::Update });
    }
    if alerts.is_empty() && withdrawn.is_empty() {
        return conflict(
            "submission only withdraws alerts that were never released",
            "reject it, and also the earlier version if that is still pending",
        );
    }
    for alert in withdrawn.into_iter().filter(|alert| !alert.status.is_terminal()) {
        let reason = Some("Withdrawn by its source".to_owned());
        submission.alerts.push(
            service.close_alert(&call.caller, alert.id, CloseAction::Cancel, reason, IfMatch::default()).await?.id,
        );
    }
    for receipt in call.service().create_alerts(&call.caller, alerts).await {
        submission.alerts.push(receipt?.id);
    }
    decide(&call.api, submission, SubmissionState::Released, format!("released by {}", call.caller.name())).await
}

/// Returns this member's alerts that have one of the given external ids, regardless of TLP label.
async fn earlier_alerts(service: &impl Service, ids: BTreeSet<&str>) -> Result<Vec<AlertView>, Problem> {
    // Query by the longest common prefix of the sorted ids, then keep only exact matches.
    let [first, last] = [ids.first(), ids.last()].map(|id| id.copied().unwrap_or_default().chars());
    let common: String = first.zip(last).map_while(|(one, other)| (one == other).then_some(one)).chain(['*']).collect();
    let filter = Filter::parse([("external_id", &*common), ("owner", service.identity().member.as_str())])?;
    let mut query = ListQuery {
        filter,
        id: None,
        clearance: Tlp::Red,
        since: None,
        before: None,
        limit: PAGE_ITEMS_MAX,
        is_grouped: false,
        bytes_max: usize::MAX,
        wants_total: false,
    };
    let mut found = Vec::new();
    loop {
        let page = service.alerts(query.clone()).await?;
        let alerts = page.items.iter().filter_map(|item| serde_json::from_slice::<AlertView>(&item.json).ok());
        found.extend(alerts.filter(|alert| alert.external_id.as_deref().is_some_and(|id| ids.contains(id))));
        query.before = page.next;
        if page.next.is_none() {
            return Ok(found);
        }
    }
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
