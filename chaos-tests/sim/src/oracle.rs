//! View oracle: the reference model of the views that a node must show.
//!
//! The oracle applies every change that becomes durable on the node to production `Record` values, independently of the
//! node's projector.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use vatra_protocol::{ChangeId, MemberCode, RecordId};
use vatra_record::{ApplyOutcome, Record};
use vatra_schema::enums::AlertStatus;
use vatra_schema::view::{Digest, View};
use vatra_schema::{Change, Edit, SectionId};

use crate::changes::DecodedChange;
use crate::injected_bugs::Bug;

/// The expected views of one node.
#[derive(Default)]
pub struct ViewOracle {
    records: BTreeMap<RecordId, RecordState>,
    /// Dependencies of each edit, for the causality check (S7).
    deps: BTreeMap<ChangeId, Vec<ChangeId>>,
    /// Author and section of each edit, for the authority check (S4).
    authors: BTreeMap<ChangeId, (MemberCode, SectionId)>,
    /// The bug injected into the oracle, if any.
    pub(crate) bug: Option<Bug>,
    /// Whether the oracle is being rebuilt from the disk.
    pub(crate) is_rebuilding: bool,
    /// Number of changes that were rejected, rather than applied or deferred.
    pub rejected: u64,
}

/// The state of one record. Most records have a create and no edits, and need no document.
enum RecordState {
    Unedited(Arc<DecodedChange>),
    Edited(Box<Record>),
}

/// Builds a record from its create.
fn record_from_create(create: &DecodedChange) -> Record {
    let mut record = Record::new(create.record);
    record.apply(create.authored(&create.change));
    record
}

impl RecordState {
    fn view(&self) -> Option<Cow<'_, View>> {
        match self {
            RecordState::Unedited(create) => create
                .unedited
                .as_ref()
                .map(|(view, _)| Cow::Borrowed(view)),
            RecordState::Edited(edited) => edited.view().map(Cow::Owned),
        }
    }

    /// Returns the record's contribution to the digest.
    fn digest_item(&self) -> Option<[u8; 32]> {
        match self {
            RecordState::Unedited(create) => create.unedited.as_ref().map(|(_, item)| *item),
            RecordState::Edited(edited) => edited
                .view()
                .map(|view| Digest::item(view.id(), &view.canonical_bytes())),
        }
    }

    fn record(&self) -> Cow<'_, Record> {
        match self {
            RecordState::Unedited(create) => Cow::Owned(record_from_create(create)),
            RecordState::Edited(edited) => Cow::Borrowed(edited),
        }
    }

    /// Returns the full record, building its document first if it is unedited.
    fn edited(&mut self) -> &mut Record {
        if let RecordState::Unedited(create) = self {
            *self = RecordState::Edited(Box::new(record_from_create(create)));
        }
        match self {
            RecordState::Edited(edited) => edited,
            RecordState::Unedited(_) => unreachable!("replaced above"),
        }
    }
}

impl ViewOracle {
    /// Applies one change of a valid, durable entry.
    pub(crate) fn apply(&mut self, decoded: &Arc<DecodedChange>) {
        let DecodedChange {
            id, record, author, ..
        } = **decoded;
        if decoded.unedited.is_some() && !self.records.contains_key(&record) {
            self.records
                .insert(record, RecordState::Unedited(decoded.clone()));
            return;
        }

        let mut change = Cow::Borrowed(&decoded.change);
        if let Change::Edit(edit) = &decoded.change {
            self.deps.insert(id, edit.deps.clone());
            self.authors.insert(id, (author, edit.section));
            if self.bug.is_some() {
                let mut edit = edit.clone();
                self.inject_bug(&mut edit);
                change = Cow::Owned(Change::Edit(edit));
            }
        }

        let state = self
            .records
            .entry(record)
            .or_insert_with(|| RecordState::Edited(Box::new(Record::new(record))));
        let target = state.edited();
        let before = (self.bug == Some(Bug::CancelLostOnRestart) && self.is_rebuilding)
            .then(|| target.clone());

        let verdict = target.apply(decoded.authored(&change));
        if !matches!(
            verdict,
            ApplyOutcome::Applied | ApplyOutcome::Waiting | ApplyOutcome::Duplicate
        ) {
            self.rejected += 1;
        }

        if let Some(before) = before.filter(|_| is_cancelled(target)) {
            *target = before;
        }
    }

    /// Applies only the label of a change that a quarantine withholds.
    pub(crate) fn restrict_label(&mut self, decoded: &DecodedChange) {
        // An unedited record has no response that could wait for it.
        if let Some(RecordState::Edited(record)) = self.records.get_mut(&decoded.record) {
            decoded.restrict_label(record);
        }
    }

    /// Alters the dependencies of `edit` according to the injected bug.
    fn inject_bug(&self, edit: &mut Edit) {
        match self.bug {
            Some(Bug::DepsIgnored) => edit.deps.clear(),
            Some(Bug::LastArrivalWins) => {
                let known = self
                    .record(&edit.record)
                    .map(|record| record.deps_for_edit(edit.section));
                edit.deps = known.unwrap_or_default();
            }
            _ => {}
        }
    }

    /// Returns whether an edit of any record has been received.
    #[must_use]
    pub fn has_edits(&self) -> bool {
        !self.deps.is_empty()
    }

    /// Returns the record and author of each applied edit whose author may not write its section.
    #[must_use]
    pub fn unauthorised_edits(&self) -> Vec<(RecordId, MemberCode)> {
        let mut unauthorised = Vec::new();
        for (id, record) in self.edited() {
            let Some(View::Alert(alert)) = record.view() else {
                continue;
            };

            for change in &record.applied_changes() {
                let Some((author, section)) = self.authors.get(change) else {
                    continue;
                };

                let is_authorised = match section {
                    SectionId::Core => alert.writers.contains(author),
                    SectionId::Response(member) => member == author,
                    SectionId::Unknown => true,
                };
                if !is_authorised {
                    unauthorised.push((*id, *author));
                }
            }
        }

        unauthorised
    }

    /// Returns the applied changes that produce a stream event, which excludes changes of parts.
    pub fn changes_with_events(&self) -> impl Iterator<Item = ChangeId> {
        let visible = self.records.values().filter(|state| {
            state
                .view()
                .is_some_and(|view| view.kind() != vatra_schema::RecordKind::Part)
        });
        visible.flat_map(|state| match state {
            RecordState::Unedited(create) => vec![create.id],
            RecordState::Edited(edited) => edited.applied_changes().into_iter().collect(),
        })
    }

    /// Returns the digest of all views.
    #[must_use]
    pub fn digest(&self) -> Digest {
        let mut digest = Digest::ZERO;
        for item in self.records.values().filter_map(RecordState::digest_item) {
            digest.add(&item);
        }
        digest
    }

    /// Returns the views of all visible records.
    pub fn visible(&self) -> impl Iterator<Item = Cow<'_, View>> {
        self.records.values().filter_map(RecordState::view)
    }

    /// Returns the view of a record, if it is visible.
    #[must_use]
    pub fn view(&self, id: &RecordId) -> Option<Cow<'_, View>> {
        self.records.get(id)?.view()
    }

    /// Returns the number of changes of a record, whether applied or waiting for dependencies.
    #[must_use]
    pub fn change_count(&self, id: &RecordId) -> usize {
        match self.records.get(id) {
            None => 0,
            Some(RecordState::Unedited(_)) => 1,
            Some(RecordState::Edited(edited)) => edited.change_count(),
        }
    }

    /// Returns whether `change` is applied to `record`, as its create or in one of its sections.
    #[must_use]
    pub fn applies(&self, record: &RecordId, change: &ChangeId) -> bool {
        match self.records.get(record) {
            None => false,
            Some(RecordState::Unedited(create)) => create.id == *change,
            Some(RecordState::Edited(edited)) => edited.applied_changes().contains(change),
        }
    }

    fn edited(&self) -> impl Iterator<Item = (&RecordId, &Record)> {
        let edited = self.records.iter().filter_map(|(id, state)| match state {
            RecordState::Unedited(_) => None,
            RecordState::Edited(edited) => Some((id, &**edited)),
        });
        edited.filter(|(_, record)| record.change_count() > 1)
    }

    /// Returns a record, if any of its changes has been received.
    #[must_use]
    pub fn record(&self, id: &RecordId) -> Option<Cow<'_, Record>> {
        Some(self.records.get(id)?.record())
    }

    /// Returns the IDs of all records, visible or not.
    #[must_use]
    pub fn ids(&self) -> Vec<RecordId> {
        self.records.keys().copied().collect()
    }

    /// Returns the edits that are applied although one of their dependencies is not.
    #[must_use]
    pub fn premature(&self) -> Vec<ChangeId> {
        let mut premature = Vec::new();
        for (_, record) in self.edited() {
            let effective = record.applied_changes();
            let early = |id: &&ChangeId| {
                self.deps
                    .get(*id)
                    .is_some_and(|deps| !deps.iter().all(|d| effective.contains(d)))
            };
            premature.extend(effective.iter().filter(early).copied());
        }

        premature
    }
}

fn is_cancelled(record: &Record) -> bool {
    matches!(record.view(), Some(View::Alert(alert)) if alert.status == AlertStatus::Cancelled)
}
