//! Conversion of TAXII requests and of the items of sources into submissions, and the status of a request.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Value, json};
use vatra_api_types::{
    ImportItem, ImportReport, ItemContent, ItemWithdrawal, ServiceError, Submission,
    SubmissionState,
};
use vatra_formats::identity::fingerprint;
use vatra_formats::import::cap::Lineage;
use vatra_formats::{Format, ImportDefaults, import};
use vatra_protocol::WallMs;
use vatra_runtime::caller::Caller;
use vatra_runtime::clock::wall;
use vatra_schema::draft::AlertDraft;
use vatra_schema::enums::Tlp;
use vatra_schema::foreign::named_uuid;
use vatra_schema::view::WallUs;

use super::collection::{CollectedDraft, Group, Request};
use super::storage::{Entry, InboxStorage};
use crate::import::pipeline::Provenance;
use crate::import::{add_left_out, admit};

/// Maximum number of alerts in one TAXII request.
const DRAFTS_MAX: usize = 1_000;

/// Number of proposals of a source that share a file.
const ENVELOPE_PROPOSALS: usize = 50;

/// The content of one submission.
#[derive(Clone, Serialize, Deserialize)]
pub(in crate::import) struct Proposal {
    pub(in crate::import) item: ImportItem,
    pub(in crate::import) provenance: Provenance,
    /// The clearance that a reviewer needs.
    pub(in crate::import) tlp: Tlp,
}

impl Proposal {
    pub(in crate::import) fn new(item: ImportItem, provenance: Provenance) -> Proposal {
        let tlp = match &item.content {
            ItemContent::Alert(draft) => draft.tlp,
            _ => Tlp::Green,
        };
        Proposal {
            item,
            provenance,
            tlp,
        }
    }

    /// Returns the draft, or `None` for a withdrawal.
    pub(super) fn draft(&self) -> Option<&AlertDraft> {
        match &self.item.content {
            ItemContent::Alert(draft) => Some(draft),
            _ => None,
        }
    }

    fn title(&self) -> String {
        match &self.item.content {
            ItemContent::Alert(draft) => match draft.source_status {
                Some(status) => format!("({status}) {}", draft.title),
                None => draft.title.clone(),
            },
            ItemContent::Withdrawn(ItemWithdrawal {
                reason: Some(reason),
                ..
            }) => format!("A withdrawal: {reason:.80}"),
            _ => "A withdrawal".to_owned(),
        }
    }

    fn digest(&self) -> String {
        match self.draft() {
            Some(draft) => draft.source_state().hash,
            None => named_uuid(&[json!(self.item.content).to_string().as_bytes()]).to_string(),
        }
    }
}

/// The items of an envelope, and what they lack.
pub(super) struct Parsed {
    pub(super) items: Vec<Proposal>,
    pub(super) report: ImportReport,
}

/// Parses an envelope into drafts without an audience, or only into the one with the external id `only`.
///
/// Unlabelled objects get `unlabelled_tlp`, or else TLP:AMBER+STRICT. Alerts that were exported by
/// `federation` are left out. Fails on the first invalid item.
pub(super) fn parse_envelope(
    envelope: &[u8],
    federation: &str,
    unlabelled_tlp: Option<Tlp>,
    only: Option<&str>,
) -> Result<Parsed, ServiceError> {
    // With an audience, the importer accepts every label, so the same objects form the same drafts at every stage.
    let defaults = ImportDefaults {
        unlabelled_tlp,
        audience: Some(vec!["@all".to_owned()]),
        federation: Some(federation.to_owned()),
        ..ImportDefaults::default()
    };
    let mut importer = import(envelope, Format::Stix, &defaults);
    let mut items = Vec::new();
    let mut report = ImportReport::default();
    for imported in &mut importer {
        if only.is_some_and(|only| only != imported.external_id) {
            continue;
        }
        if let Err(problem) = &imported.result {
            let remedy = problem
                .remedy
                .as_deref()
                .unwrap_or("correct the object and submit it again");
            return Err(ServiceError::invalid(
                "objects",
                format!("{}: {problem}", imported.location),
            )
            .with_remedy(remedy));
        }

        let Some(mut item) = admit(imported, Tlp::Red, &mut report) else {
            continue;
        };
        if let ItemContent::Alert(draft) = &mut item.content {
            draft.audience = None;
            // The draft is reviewed, so its class follows from its severity instead of being `bulk`.
            draft.class = None;
        }

        if items.len() == DRAFTS_MAX {
            return Err(ServiceError::invalid(
                "objects",
                format!("objects must yield at most {DRAFTS_MAX} alerts"),
            )
            .with_remedy("send them in several requests"));
        }

        items.push(Proposal::new(item, Provenance::default()));
    }

    add_left_out(&mut report, importer.skipped());
    Ok(Parsed { items, report })
}

/// Reads the content of a pending submission. `unlabelled_tlp` applies to STIX objects without a label.
pub(super) fn read_items(
    storage: &InboxStorage,
    submission: &Submission,
    federation: &str,
    unlabelled_tlp: Option<Tlp>,
) -> Result<Parsed, ServiceError> {
    let envelope = storage.envelope_of(&submission.id)?;
    let only = submission.external_id.as_deref();
    if !submission.from_source {
        return parse_envelope(&envelope, federation, unlabelled_tlp, only);
    }

    let read = || {
        let all: BTreeMap<String, &RawValue> = serde_json::from_slice(&envelope).ok()?;
        Some(vec![serde_json::from_str(all.get(only?)?.get()).ok()?])
    };
    let items = read().ok_or_else(|| {
        ServiceError::fault("the stored draft is corrupt").with_remedy("reject it")
    })?;
    Ok(Parsed {
        items,
        report: ImportReport::default(),
    })
}

/// Returns a pending submission for each item. The first has the id of the request.
fn entries<'a>(
    request: &str,
    submitter: &Caller,
    bytes: usize,
    items: impl Iterator<Item = &'a Proposal>,
) -> Vec<Entry> {
    let at = wall();
    let entry = |(index, proposal): (usize, &Proposal)| Entry {
        submission: Submission {
            id: match index {
                0 => request.to_owned(),
                _ => named_uuid(&[request.as_bytes(), proposal.item.external_id.as_bytes()])
                    .to_string(),
            },
            by: submitter.name().to_owned(),
            from_source: proposal.provenance.source.is_some(),
            clearance: submitter.clearance(),
            may_address: submitter.may_address().map(<[_]>::to_vec),
            at,
            bytes,
            external_id: Some(proposal.item.external_id.clone()),
            tlp: proposal.tlp,
            title: proposal.title(),
            drafts: 1,
            state: SubmissionState::Pending,
            decided_at: None,
            decision: None,
            alerts: Vec::new(),
            kept: BTreeMap::new(),
        },
        digest: proposal.digest(),
        modified: proposal.draft().and_then(|draft| draft.source_modified),
        has_indicators: proposal
            .draft()
            .is_some_and(|draft| !draft.indicators.is_empty()),
        is_partial: proposal.draft().is_some_and(|draft| draft.source_partial),
        references: proposal
            .draft()
            .and_then(Lineage::of_draft)
            .map(|lineage| lineage.ids().collect())
            .unwrap_or_default(),
    };
    items.enumerate().map(entry).collect()
}

/// Stores the drafts of a TAXII request, together with related objects that the token sent before, and returns the
/// request's status resource. Resubmitting the same bytes with the same token is idempotent.
pub(super) fn submit(
    storage: &InboxStorage,
    caller: &Caller,
    federation: &str,
    body: &[u8],
) -> Result<Value, ServiceError> {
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
    let new = entries(&id, caller, envelope.len(), items.iter());

    let drafts = new
        .iter()
        .zip(&items)
        .map(|(entry, proposal)| CollectedDraft::new(entry, proposal.draft()));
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

/// See [`Inbox::propose`](super::Inbox::propose).
pub(super) fn submit_from_source(
    storage: &InboxStorage,
    source: &str,
    proposals: Vec<Proposal>,
    outdated: &BTreeSet<u64>,
) -> Result<(), ServiceError> {
    let mut proposals = BTreeMap::from_iter(
        proposals
            .into_iter()
            .map(|it| (it.item.external_id.clone(), it)),
    );

    let mut seen = BTreeSet::new();
    let mut obsolete = BTreeSet::new();
    for Entry {
        submission, digest, ..
    } in storage
        .entries(|it| it.from_source && it.by == source)?
        .into_iter()
        .rev()
    {
        let id = submission.external_id.unwrap_or_default();
        let is_latest = seen.insert(id.clone());
        if is_latest && proposals.get(&id).is_some_and(|it| it.digest() == digest) {
            proposals.remove(&id);
        } else if outdated.contains(&fingerprint(&id)) {
            obsolete.insert(submission.id);
        }
    }
    storage.remove(&obsolete)?;

    // Only an administrator can configure a source, so only the reviewer's permissions limit its release.
    let submitter = Caller::unrestricted(source);
    for group in Vec::from_iter(&proposals).chunks(ENVELOPE_PROPOSALS) {
        let group = BTreeMap::from_iter(group.iter().copied());
        let envelope =
            serde_json::to_vec(&group).map_err(|error| ServiceError::fault(error.to_string()))?;
        let request =
            named_uuid(&[source.as_bytes(), &wall().0.to_be_bytes(), &envelope]).to_string();

        let new = entries(&request, &submitter, envelope.len(), group.into_values());
        let superseded = storage.superseded_by(&new)?;
        storage.add(&request, new, &envelope, b"[]", &superseded)?;
    }

    Ok(())
}

/// Returns the status resource of one of the TAXII requests of the token `by`.
pub(super) fn request_status(
    storage: &InboxStorage,
    by: &str,
    id: &str,
) -> Result<Value, ServiceError> {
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
        found.ok_or_else(|| ServiceError::not_found("status resource not found for this token"))?;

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
