//! What tools submit over TAXII: drafts that stay at this node until a person releases or rejects them.

mod storage;

use std::collections::{BTreeMap, BTreeSet};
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
use crate::limits::PAGE_ITEMS_MAX;
use crate::{
    Api, Caller, CloseAction, IfMatch, ListQuery, NewAlert, OnExisting, Problem, Service, ServiceError,
    ServiceErrorKind,
};

/// Alerts of one submission.
const DRAFTS_MAX: usize = 1_000;

/// Whether a person has decided.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum SubmissionState {
    Pending,
    Released,
    Rejected,
}

/// An envelope that a tool has submitted.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Submission {
    /// Also the id of its TAXII status.
    id: String,
    /// The name of the tool's token.
    by: String,
    /// When it came.
    at: WallMs,
    /// Its size.
    bytes: usize,
    /// The strictest label in it; what has none counts as green.
    tlp: Tlp,
    /// That of its first draft.
    title: String,
    /// Alerts that it would make, change or cancel.
    drafts: usize,
    state: SubmissionState,
    /// When a person decided.
    decided_at: Option<WallMs>,
    /// Who decided, and why.
    decision: Option<String>,
    /// The alerts that its release made, changed or cancelled.
    alerts: Vec<RecordId>,
}

/// The inbox.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Submissions {
    /// The oldest first.
    items: Vec<Submission>,
}

/// What a release would do.
#[derive(Default, Serialize, JsonSchema)]
pub(crate) struct Drafts {
    /// Alerts that it would publish, or bring up to date.
    #[schemars(with = "Vec<serde_json::Map<String, Value>>")]
    drafts: Vec<Value>,
    /// External ids of alerts that it would cancel.
    withdrawn: Vec<String>,
    /// Objects that no alert holds, by type.
    left_out: BTreeMap<String, usize>,
}

/// For whom a submission is released.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ReleaseBody {
    /// Members or groups for which its alerts are sealed; AMBER and RED need them.
    audience: Option<Vec<String>>,
    /// The label of what has none.
    unlabelled_tlp: Option<Tlp>,
}

/// Why a submission is rejected.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RejectBody {
    /// The tool is told this.
    #[schemars(with = "Line")]
    reason: String,
}

fn now() -> WallMs {
    WallMs(SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| u64::try_from(since.as_millis()).unwrap_or(u64::MAX)))
}

/// The alerts of an envelope by their external ids, or the first reason why one cannot be made.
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

/// What an envelope says, before anybody has chosen its readers.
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

/// Id and version of each object.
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

/// Keeps an envelope and gives its status. The same bytes from the same token are the same submission.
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

/// The status resource of TAXII (section 4.3.1).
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
    Ok(to_json_response(StatusCode::OK, &Submissions { items: readable_submissions(&call.api, &call.caller).await? }))
}

/// The submission that the path names, if nobody has decided on it.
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
    let parsed =
        blocking(call.api.shared.inbox.clone(), move |storage| parse_drafts(&storage.read(&submission, "envelope")?))
            .await?;
    Ok(to_json_response(StatusCode::OK, &parsed))
}

/// One that fails halfway leaves the submission pending; repeated, it finds what it has made by the external ids.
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
        // For other readers it would be another alert, not a new version.
        if !previous.is_empty() {
            let audience = service.preview_alert(&call.caller, (*draft).clone()).await?.audience;
            if previous.iter().all(|alert| alert.audience != audience) {
                return conflict(
                    "an earlier version was released to a different audience",
                    "specify the same audience with --to",
                );
            }
        }
        // A person has looked at it: it travels as its severity says, not as a catalogue does.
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

/// This member's alerts with one of these external ids, whatever their label.
async fn earlier_alerts(service: &impl Service, ids: BTreeSet<&str>) -> Result<Vec<AlertView>, Problem> {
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
    // Nothing that is restricted stays in clear.
    let title = if submission.tlp > Tlp::Green { String::new() } else { submission.title };
    let decided = Submission { state, title, decided_at: Some(now()), decision: Some(decision), ..submission };
    blocking(api.shared.inbox.clone(), move |storage| {
        storage.decide(&decided).map(|()| to_json_response(StatusCode::OK, &decided))
    })
    .await
}
