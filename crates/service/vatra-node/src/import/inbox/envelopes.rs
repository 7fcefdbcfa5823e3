//! Import of STIX envelopes into drafts, and the cache with which a review imports an envelope only once.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use vatra_api_types::{ImportReport, ItemContent, ServiceError};
use vatra_formats::{Format, ImportDefaults, Imported, import};
use vatra_schema::enums::Tlp;

use super::submissions::Proposal;
use crate::import::pipeline::Provenance;
use crate::import::{add_left_out, admit};

/// Maximum number of alerts in one TAXII request.
const DRAFTS_MAX: usize = 1_000;

/// Number of imports in the cache. Showing a draft and releasing it can need different labels for unlabelled objects.
const CACHED_ENVELOPES_MAX: usize = 2;
/// Maximum number of indicators in a cached import. Its drafts can repeat the same objects.
const CACHED_INDICATORS_MAX: usize = 100_000;

/// The content of a submission, and what it lacks.
#[derive(Clone)]
pub(super) struct Content {
    pub(super) proposal: Proposal,
    pub(super) report: ImportReport,
}

/// The items of a stored envelope.
pub(super) struct ImportedEnvelope {
    /// By external id.
    items: BTreeMap<String, Result<Content, ServiceError>>,
    left_out: BTreeMap<String, usize>,
}

/// The envelopes that were imported last, oldest first.
#[derive(Default)]
pub(super) struct EnvelopeCache(Mutex<VecDeque<CachedEnvelope>>);

struct CachedEnvelope {
    request: String,
    unlabelled_tlp: Option<Tlp>,
    envelope: Arc<ImportedEnvelope>,
}

impl ImportedEnvelope {
    /// Imports `envelope`. Unlabelled objects get `unlabelled_tlp`, or else TLP:AMBER+STRICT.
    pub(super) fn new(
        envelope: &[u8],
        federation: &str,
        unlabelled_tlp: Option<Tlp>,
    ) -> ImportedEnvelope {
        let defaults = defaults(federation, unlabelled_tlp);
        let mut importer = import(envelope, Format::Stix, &defaults);

        let mut items = BTreeMap::new();
        for imported in &mut importer {
            let external_id = imported.external_id.clone();
            if let Some(content) = content_of(imported).transpose() {
                items.insert(external_id, content);
            }
        }

        ImportedEnvelope {
            items,
            left_out: importer.skipped().clone(),
        }
    }

    /// Returns the item `external_id`. Fails if it is invalid.
    pub(super) fn content(&self, external_id: &str) -> Result<Option<Content>, ServiceError> {
        let mut content = self.items.get(external_id).cloned().transpose()?;
        if let Some(content) = &mut content {
            add_left_out(&mut content.report, &self.left_out);
        }
        Ok(content)
    }

    fn indicator_count(&self) -> usize {
        let drafts = self
            .items
            .values()
            .flatten()
            .filter_map(|it| it.proposal.draft());
        drafts.map(|draft| draft.indicators.len()).sum()
    }
}

impl EnvelopeCache {
    /// Returns the envelope of `request`, which `read` imports unless it is cached.
    pub(super) fn get(
        &self,
        request: &str,
        unlabelled_tlp: Option<Tlp>,
        read: impl FnOnce() -> Result<ImportedEnvelope, ServiceError>,
    ) -> Result<Arc<ImportedEnvelope>, ServiceError> {
        // Stay locked while reading, so that an envelope which is being replaced is not cached after it was forgotten.
        let mut cache = self.0.lock();
        let found = cache
            .iter()
            .find(|it| it.request == request && it.unlabelled_tlp == unlabelled_tlp);
        if let Some(cached) = found {
            return Ok(cached.envelope.clone());
        }

        let envelope = Arc::new(read()?);
        if envelope.indicator_count() <= CACHED_INDICATORS_MAX {
            if cache.len() == CACHED_ENVELOPES_MAX {
                cache.pop_front();
            }
            cache.push_back(CachedEnvelope {
                request: request.to_owned(),
                unlabelled_tlp,
                envelope: envelope.clone(),
            });
        }
        Ok(envelope)
    }

    /// Forgets the envelope of `request`. Call this after its file has been replaced or deleted.
    pub(super) fn forget(&self, request: &str) {
        self.0.lock().retain(|cached| cached.request != request);
    }
}

/// Parses an envelope into drafts without an audience. Unlabelled objects count as TLP:GREEN.
///
/// Alerts that were exported by `federation` are left out. Fails on the first invalid item.
pub(super) fn parse_envelope(
    envelope: &[u8],
    federation: &str,
) -> Result<Vec<Proposal>, ServiceError> {
    let defaults = defaults(federation, Some(Tlp::Green));
    let mut items = Vec::new();
    for imported in import(envelope, Format::Stix, &defaults) {
        let Some(content) = content_of(imported)? else {
            continue;
        };

        if items.len() == DRAFTS_MAX {
            return Err(ServiceError::invalid(
                "objects",
                format!("objects must yield at most {DRAFTS_MAX} alerts"),
            )
            .with_remedy("send them in several requests"));
        }
        items.push(content.proposal);
    }

    Ok(items)
}

fn defaults(federation: &str, unlabelled_tlp: Option<Tlp>) -> ImportDefaults {
    // With an audience, the importer accepts every label, so the same objects form the same drafts at every stage.
    ImportDefaults {
        unlabelled_tlp,
        audience: Some(vec!["@all".to_owned()]),
        federation: Some(federation.to_owned()),
        ..ImportDefaults::default()
    }
}

fn content_of(imported: Imported) -> Result<Option<Content>, ServiceError> {
    if let Err(problem) = &imported.result {
        let remedy = problem
            .remedy
            .as_deref()
            .unwrap_or("correct the object and submit it again");
        return Err(
            ServiceError::invalid("objects", format!("{}: {problem}", imported.location))
                .with_remedy(remedy),
        );
    }

    let mut report = ImportReport::default();
    let Some(mut item) = admit(imported, Tlp::Red, &mut report) else {
        return Ok(None);
    };
    if let ItemContent::Alert(draft) = &mut item.content {
        draft.audience = None;
        // The draft is reviewed, so its class follows from its severity instead of being `bulk`.
        draft.class = None;
    }

    let proposal = Proposal::new(item, Provenance::default());
    Ok(Some(Content { proposal, report }))
}
