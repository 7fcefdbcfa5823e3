//! Conversion of TAXII requests and of the items of sources into submissions, and the status of a request.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::value::RawValue;
use serde_json::{Value, json};
use vatra_api_types::{Problem, Role, Submission, SubmissionState};
use vatra_formats::export::named_uuid;
use vatra_formats::{Format, ImportDefaults, Imported, ImportedItem, import};
use vatra_model::WallMs;
use vatra_model::draft::AlertDraft;
use vatra_model::schema::enums::Tlp;
use vatra_model::view::WallUs;

use super::collection::{CollectedDraft, Group, Request};
use super::storage::{Entry, InboxStorage};
use crate::caller::Caller;
use crate::runtime::clock::wall;

/// Maximum number of alerts in one TAXII request.
const DRAFTS_MAX: usize = 1_000;

/// Drafts by external id. `None` withdraws the alert with that id.
pub(super) type Items = BTreeMap<String, Option<AlertDraft>>;

/// The items of an envelope, and the number of its objects that are part of none, by type.
pub(super) struct Parsed {
    pub(super) items: Vec<(String, Option<AlertDraft>)>,
    pub(super) left_out: BTreeMap<String, usize>,
}

/// Parses an envelope into drafts without an audience, or only into the one with the external id `only`.
///
/// Unlabelled objects get `unlabelled_tlp`, or else TLP:AMBER+STRICT. Alerts that were exported by
/// `federation` are left out. Fails on the first invalid item.
fn parse_envelope(
    envelope: &[u8],
    federation: &str,
    unlabelled_tlp: Option<Tlp>,
    only: Option<&str>,
) -> Result<Parsed, Problem> {
    // With an audience, the importer accepts every label, so the same objects form the same drafts at every stage.
    let defaults = ImportDefaults {
        unlabelled_tlp,
        audience: Some(vec!["@all".to_owned()]),
        federation: Some(federation.to_owned()),
        ..ImportDefaults::default()
    };
    let mut importer = import(envelope, Format::Stix, &defaults);
    let mut items = Vec::new();
    for Imported {
        location,
        external_id,
        result,
        ..
    } in &mut importer
    {
        if only.is_some_and(|only| only != external_id) {
            continue;
        }

        let draft = match result {
            // The draft is reviewed, so its class follows from its severity instead of being `bulk`.
            Ok(ImportedItem::Alert(draft)) => Some(AlertDraft {
                audience: None,
                class: None,
                ..*draft
            }),
            Ok(ImportedItem::Withdrawn { .. }) => None,
            Err(problem) => {
                let error = Problem::field("objects", format!("{location}: {problem}"));
                let remedy = problem
                    .remedy
                    .unwrap_or("correct the object and submit it again".to_owned());
                return Err(error.with_remedy(remedy));
            }
        };

        if items.len() == DRAFTS_MAX {
            return Err(Problem::field(
                "objects",
                format!("objects must yield at most {DRAFTS_MAX} alerts"),
            )
            .with_remedy("send them in several requests"));
        }

        items.push((external_id, draft));
    }

    Ok(Parsed {
        items,
        left_out: importer.skipped().clone(),
    })
}

/// Reads the content of a pending submission. `unlabelled_tlp` applies to STIX objects without a label.
pub(super) fn read_items(
    storage: &InboxStorage,
    submission: &Submission,
    federation: &str,
    unlabelled_tlp: Option<Tlp>,
) -> Result<Parsed, Problem> {
    let envelope = storage.envelope_of(&submission.id)?;
    let only = submission.external_id.as_deref();
    if !submission.from_source {
        return parse_envelope(&envelope, federation, unlabelled_tlp, only);
    }

    let read = || {
        let all: BTreeMap<String, &RawValue> = serde_json::from_slice(&envelope).ok()?;
        Some(vec![(
            only?.to_owned(),
            serde_json::from_str(all.get(only?)?.get()).ok()?,
        )])
    };
    let items = read()
        .ok_or_else(|| Problem::fault("the stored draft is corrupt").with_remedy("reject it"))?;
    Ok(Parsed {
        items,
        left_out: BTreeMap::new(),
    })
}

/// Returns a pending submission for each item. The first has the id of the request.
fn entries<'a>(
    request: &str,
    submitter: &Caller,
    bytes: usize,
    items: impl Iterator<Item = (&'a String, &'a Option<AlertDraft>)>,
) -> Vec<Entry> {
    let at = wall();
    let entry = |(index, (external_id, draft)): (usize, (&String, &Option<AlertDraft>))| Entry {
        submission: Submission {
            id: match index {
                0 => request.to_owned(),
                _ => named_uuid(&[request.as_bytes(), external_id.as_bytes()]).to_string(),
            },
            by: submitter.name().to_owned(),
            from_source: false,
            clearance: submitter.clearance(),
            may_address: submitter.may_address().map(<[_]>::to_vec),
            at,
            bytes,
            external_id: Some(external_id.clone()),
            tlp: draft.as_ref().map_or(Tlp::Green, |draft| draft.tlp),
            title: draft
                .as_ref()
                .map_or("A withdrawal", |draft| &draft.title)
                .to_owned(),
            drafts: 1,
            state: SubmissionState::Pending,
            decided_at: None,
            decision: None,
            alerts: Vec::new(),
            kept: BTreeMap::new(),
        },
        digest: digest(draft.as_ref()),
        modified: draft.as_ref().and_then(|draft| draft.source_modified),
        has_indicators: draft
            .as_ref()
            .is_some_and(|draft| !draft.indicators.is_empty()),
        is_partial: draft.as_ref().is_some_and(|draft| draft.source_partial),
        is_update_only: draft.as_ref().is_some_and(|draft| draft.update_only),
    };
    items.enumerate().map(entry).collect()
}

fn digest(draft: Option<&AlertDraft>) -> String {
    named_uuid(&[&serde_json::to_vec(&draft).unwrap_or_default()]).to_string()
}

/// Stores the drafts of a TAXII request, together with related objects that the token sent before, and returns the
/// request's status resource. Resubmitting the same bytes with the same token is idempotent.
pub(super) fn submit(
    storage: &InboxStorage,
    caller: &Caller,
    federation: &str,
    body: &[u8],
) -> Result<Value, Problem> {
    let by = caller.name();
    let at = wall();
    let hash = |bytes: &[u8]| named_uuid(&[by.as_bytes(), bytes]).to_string();
    let (group, versions) = Group::parse(body, at)?;
    let body_hash = hash(body);
    let mut collections = storage.collections.lock();
    collections.retain(|_, collection| collection.expire(at));

    let collection = collections.entry(by.to_owned()).or_default();
    if let Some(repeated) = collection
        .requests()
        .find(|request| request.body_hash == body_hash)
    {
        let stored = storage.request(&repeated.id)?;
        return Ok(status_of(
            &repeated.id,
            repeated.at,
            &repeated.versions,
            &stored,
        ));
    }

    let (mut group, combined) = collection.combine(group);
    let envelope = combined.as_ref().map_or(body, String::as_bytes);
    let id = hash(envelope);
    let items = parse_envelope(envelope, federation, Some(Tlp::Green), None)?.items;
    let new = entries(
        &id,
        caller,
        envelope.len(),
        items
            .iter()
            .map(|(external_id, draft)| (external_id, draft)),
    );

    let drafts = new
        .iter()
        .zip(&items)
        .map(|(entry, (_, draft))| CollectedDraft::new(entry, draft.as_ref()));
    let absorbed = group.replace_drafts(drafts.collect());
    if storage.request(&id)?.is_empty() {
        let superseded = storage.superseded_by(&new)?;
        let replaced = &absorbed | &superseded;
        storage.add(&id, new, envelope, versions.as_bytes(), &replaced)?;
    }

    let status = status_of(&id, at, &versions, &storage.request(&id)?);
    let request = Request {
        id,
        body_hash,
        at,
        versions,
    };
    collection.insert(group, request);
    Ok(status)
}

/// Stores the items of a source, except those that it has last submitted with the same content.
///
/// `published` has the external ids of the member's active alerts. Any other withdrawal only removes a waiting draft.
pub(super) fn submit_from_source(
    storage: &InboxStorage,
    source: &str,
    mut items: Items,
    published: &BTreeSet<String>,
) -> Result<(), Problem> {
    let mut latest = BTreeMap::new();
    let mut obsolete = BTreeSet::new();
    let is_moot =
        |id: &String, draft: &Option<AlertDraft>| draft.is_none() && !published.contains(id);
    for Entry {
        submission, digest, ..
    } in storage.entries(|it| it.from_source && it.by == source)?
    {
        let Some(external_id) = submission.external_id else {
            continue;
        };

        if items
            .get(&external_id)
            .is_some_and(|draft| is_moot(&external_id, draft))
        {
            obsolete.insert(submission.id);
        }

        latest.insert(external_id, digest);
    }

    items
        .retain(|id, draft| !is_moot(id, draft) && latest.get(id) != Some(&digest(draft.as_ref())));
    let envelope = serde_json::to_vec(&items).map_err(|error| Problem::fault(error.to_string()))?;
    let request = named_uuid(&[source.as_bytes(), &wall().0.to_be_bytes(), &envelope]).to_string();

    // Only an administrator can configure a source, so only the reviewer's permissions limit its release.
    let mut new = entries(
        &request,
        &Caller::new(source, Role::Admin, Tlp::Red),
        envelope.len(),
        items.iter(),
    );
    for entry in new.iter_mut() {
        entry.submission.from_source = true;
    }

    obsolete.extend(storage.superseded_by(&new)?);
    storage.add(&request, new, &envelope, b"[]", &obsolete)
}

/// Returns the status resource of one of the TAXII requests of the token `by`.
pub(super) fn request_status(storage: &InboxStorage, by: &str, id: &str) -> Result<Value, Problem> {
    let submissions = storage.request(id)?;
    if let Some(first) = submissions.first()
        && first.by == by
        && !first.from_source
    {
        let versions = storage.read(id, "versions")?;
        return Ok(status_of(
            id,
            first.at,
            &String::from_utf8_lossy(&versions),
            &submissions,
        ));
    }

    let collections = storage.collections.lock();
    let found = collections
        .get(by)
        .and_then(|collection| collection.requests().find(|request| request.id == id));
    let request =
        found.ok_or_else(|| Problem::not_found("status resource not found for this token"))?;

    Ok(status_of(id, request.at, &request.versions, &[]))
}

/// Builds the status resource of a request from the state of its submissions (TAXII 2.1, section 4.3.1).
fn status_of(id: &str, at: WallMs, versions: &str, submissions: &[Submission]) -> Value {
    let objects: Vec<Value> = serde_json::from_str(versions).unwrap_or_default();
    let by_object = BTreeMap::from_iter(
        submissions
            .iter()
            .filter_map(|it| Some((it.external_id.as_deref()?, it))),
    );

    // An object that is only a part of a draft counts as rejected only if all drafts were.
    let states = [
        SubmissionState::Pending,
        SubmissionState::Released,
        SubmissionState::Rejected,
    ];
    let overall = states
        .into_iter()
        .find_map(|state| submissions.iter().find(|it| it.state == state));
    let is_pending = overall.is_some_and(|it| it.state == SubmissionState::Pending);
    let mut status = json!({
        "id": id, "status": if is_pending { "pending" } else { "complete" }, "request_timestamp": WallUs::new(at, 0),
        "total_count": objects.len(), "success_count": 0, "failure_count": 0, "pending_count": 0,
    });

    let mut lists = BTreeMap::<_, Vec<Value>>::new();
    for mut object in objects {
        let submission = by_object
            .get(object["id"].as_str().unwrap_or_default())
            .copied()
            .or(overall);
        let names = match submission.map(|it| it.state) {
            Some(SubmissionState::Pending) => ("pending_count", "pendings"),
            Some(SubmissionState::Released) | None => ("success_count", "successes"),
            Some(SubmissionState::Rejected) => ("failure_count", "failures"),
        };

        let decision =
            submission.map(|it| it.decision.as_deref().unwrap_or("awaiting manual review"));
        object["message"] = decision
            .unwrap_or("accepted; it has no draft of its own")
            .into();
        lists.entry(names).or_default().push(object);
    }

    for ((count, list), objects) in lists {
        status[count] = objects.len().into();
        status[list] = objects.into();
    }

    status
}

#[cfg(test)]
mod tests;
