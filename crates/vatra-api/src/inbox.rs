//! The TAXII inbox: submitted STIX envelopes stay on this node as drafts until a user releases or rejects them.

mod storage;
mod targets;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Value, json};
use vatra_api_types::{Drafts, Problem, Submission, SubmissionState};
use vatra_formats::export::named_uuid;
use vatra_formats::{Format, ImportDefaults, Imported, ImportedItem, import};
use vatra_model::schema::enums::Tlp;
use vatra_model::view::WallUs;
use vatra_model::{MemberCode, WallMs};

pub(crate) use self::storage::InboxStorage;
pub(crate) use self::targets::Targets;
use crate::service::{Caller, blocking};

/// Maximum number of alerts in one submission.
const DRAFTS_MAX: usize = 1_000;

pub(crate) fn now() -> WallMs {
    WallMs(SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| u64::try_from(since.as_millis()).unwrap_or(u64::MAX)))
}

/// Collects the imported items with their external ids. Fails on the first invalid item, or unless there are 1 to
/// `DRAFTS_MAX` items.
pub(crate) fn collect_items(imported: impl Iterator<Item = Imported>) -> Result<Vec<(String, ImportedItem)>, Problem> {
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
pub(crate) fn parse_drafts(envelope: &[u8]) -> Result<Drafts, Problem> {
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
pub(crate) async fn submit(storage: &Arc<InboxStorage>, caller: &Caller, envelope: Bytes) -> Result<Value, Problem> {
    let (by, at) = (caller.name().to_owned(), now());
    let (clearance, may_address) = (caller.clearance(), caller.may_address().map(<[MemberCode]>::to_vec));
    blocking(storage.clone(), move |storage| {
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

pub(crate) async fn status(storage: &Arc<InboxStorage>, caller: &Caller, id: &str) -> Result<Value, Problem> {
    let (by, id) = (caller.shared_name(), id.to_owned());
    blocking(storage.clone(), move |storage| {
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

/// Returns the label of a submission, or `None` if it does not exist or the inbox cannot be read.
pub(crate) async fn label_of(storage: &Arc<InboxStorage>, id: &str) -> Option<Tlp> {
    let all = blocking(storage.clone(), InboxStorage::list).await.ok()?;
    all.iter().find(|submission| submission.id == id).map(|submission| submission.tlp)
}
