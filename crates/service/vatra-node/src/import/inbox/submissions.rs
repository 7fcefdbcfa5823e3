//! The content of submissions, their entries in the inbox, and the submission of the items of sources.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::json;
use serde_json::value::RawValue;
use vatra_api_types::{
    ImportItem, ImportReport, ItemContent, ItemWithdrawal, ServiceError, Submission,
    SubmissionState,
};
use vatra_formats::identity::fingerprint;
use vatra_formats::import::cap::Lineage;
use vatra_protocol::{MemberCode, WallMs};
use vatra_runtime::caller::Caller;
use vatra_runtime::clock::wall;
use vatra_schema::draft::AlertDraft;
use vatra_schema::enums::Tlp;
use vatra_schema::foreign::named_uuid;

use super::envelopes::{Content, ImportedEnvelope};
use super::storage::{Entry, InboxStorage, Usage};
use crate::import::pipeline::Provenance;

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

/// A token or a source, with the permissions that limit the release of its submissions.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Submitter {
    pub(super) name: String,
    pub(super) is_source: bool,
    clearance: Tlp,
    may_address: Option<Vec<MemberCode>>,
}

impl Submitter {
    pub(super) fn of_token(caller: &Caller) -> Submitter {
        Submitter {
            name: caller.name().to_owned(),
            is_source: false,
            clearance: caller.clearance(),
            may_address: caller.may_address().map(<[_]>::to_vec),
        }
    }

    /// Only an administrator can configure a source, so only the reviewer's permissions limit its release.
    fn of_source(name: &str) -> Submitter {
        Submitter {
            is_source: true,
            ..Submitter::of_token(&Caller::unrestricted(name))
        }
    }
}

/// Reads the content of a pending submission. `unlabelled_tlp` applies to STIX objects without a label.
pub(super) fn read_content(
    storage: &InboxStorage,
    submission: &Submission,
    federation: &str,
    unlabelled_tlp: Option<Tlp>,
) -> Result<Content, ServiceError> {
    let request = storage.request_of(&submission.id)?;
    let external_id = submission.external_id.as_deref().unwrap_or_default();
    let fault = |detail: &str| ServiceError::fault(detail).with_remedy("reject it");

    if !submission.from_source {
        let envelope = storage.envelopes.get(&request, unlabelled_tlp, || {
            let bytes = storage.read(&request, "envelope")?;
            Ok(ImportedEnvelope::new(&bytes, federation, unlabelled_tlp))
        })?;
        let content = envelope.content(external_id)?;
        return content.ok_or_else(|| fault("the stored draft is missing"));
    }

    let envelope = storage.read(&request, "envelope")?;
    let read = || {
        let all: BTreeMap<String, &RawValue> = serde_json::from_slice(&envelope).ok()?;
        serde_json::from_str(all.get(external_id)?.get()).ok()
    };
    Ok(Content {
        proposal: read().ok_or_else(|| fault("the stored draft is corrupt"))?,
        report: ImportReport::default(),
    })
}

/// Returns a pending submission for each item of a request that arrived `at` that time. The first has the id of the request.
pub(super) fn entries<'a>(
    request: &str,
    at: WallMs,
    submitter: &Submitter,
    bytes: usize,
    items: impl Iterator<Item = &'a Proposal>,
) -> Vec<Entry> {
    let entry = |(index, proposal): (usize, &Proposal)| Entry {
        submission: Submission {
            id: match index {
                0 => request.to_owned(),
                _ => named_uuid(&[request.as_bytes(), proposal.item.external_id.as_bytes()])
                    .to_string(),
            },
            by: submitter.name.clone(),
            from_source: submitter.is_source,
            clearance: submitter.clearance,
            may_address: submitter.may_address.clone(),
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

    let submitter = Submitter::of_source(source);
    for group in Vec::from_iter(&proposals).chunks(ENVELOPE_PROPOSALS) {
        let group = BTreeMap::from_iter(group.iter().copied());
        let envelope =
            serde_json::to_vec(&group).map_err(|error| ServiceError::fault(error.to_string()))?;
        let request =
            named_uuid(&[source.as_bytes(), &wall().0.to_be_bytes(), &envelope]).to_string();

        let new = entries(
            &request,
            wall(),
            &submitter,
            envelope.len(),
            group.into_values(),
        );
        let superseded = storage.superseded_by(&new)?;
        let usage = Usage {
            drafts: new.len(),
            bytes: envelope.len(),
        };
        storage.check_quota(&submitter, usage, &superseded)?;
        storage.add(&request, new, &envelope, b"[]", &superseded)?;
    }

    Ok(())
}

#[cfg(test)]
mod tests;
