//! State of one section: its document, its causal graph, and a buffer of changes with missing dependencies.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use vatra_model::change::{Op, Source};
use vatra_model::limits::{CHANGE_DEPS_MAX, PENDING_CHANGES_MAX, SECTION_BYTES_MAX, SECTION_CHANGES_MAX};
use vatra_model::schema::SectionSchema;
use vatra_model::{ChangeId, Hlc, MemberCode, NodeKey, RecordId, SectionId};

use crate::document::{DerivedHash, Document, Write};
use crate::effect::{ChangeKind, Effect, assigned_label, assigned_status, effect_of, only_status, weight};
use crate::graph::{Graph, Node, Outcome};
use crate::record::{ApplyOutcome, QuarantineReason};

/// Number of status-only changes accepted beyond the section's change limit, so that an alert can always be cancelled.
pub(crate) const SECTION_RESERVE_CHANGES: usize = 64;
/// Maximum size in bytes of a change that is accepted even though the section has reached its size limit.
pub(crate) const SECTION_RESERVE_CHANGE_BYTES: usize = 1024;

/// The content and authorship of a change to a section.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SectionChange {
    pub(crate) author: MemberCode,
    pub(crate) origin: NodeKey,
    pub(crate) hlc: Hlc,
    pub(crate) deps: Vec<ChangeId>,
    pub(crate) ops: Vec<Op>,
    pub(crate) kind: ChangeKind,
    pub(crate) source: Source,
}

/// One section of a record.
#[derive(Clone)]
pub(crate) struct Section {
    pub(crate) document: Document,
    pub(crate) graph: Graph,
    pub(crate) waiting: BTreeMap<ChangeId, SectionChange>,
}

impl Section {
    pub(crate) fn new(record: RecordId, id: SectionId) -> Section {
        let document = Document::genesis(record, id);
        Section { document, graph: Graph::default(), waiting: BTreeMap::new() }
    }

    pub(crate) fn has_or_buffers(&self, id: &ChangeId) -> bool {
        self.graph.contains(id) || self.waiting.contains_key(id)
    }

    /// Buffers a change until it can be applied.
    pub(crate) fn buffer(&mut self, id: ChangeId, change: SectionChange) -> ApplyOutcome {
        if self.waiting.len() >= PENDING_CHANGES_MAX {
            return ApplyOutcome::Overflow;
        }
        self.waiting.insert(id, change);
        ApplyOutcome::Waiting
    }

    /// Applies a change, or buffers it until its dependencies have arrived.
    pub(crate) fn add(&mut self, schema: Option<SectionSchema>, id: ChangeId, change: SectionChange) -> ApplyOutcome {
        if !self.is_ready(&change) {
            return self.buffer(id, change);
        }
        let verdict = self.insert(schema, id, change);
        self.apply_ready(schema);
        verdict
    }

    /// Applies buffered changes until none has all its dependencies.
    pub(crate) fn apply_ready(&mut self, schema: Option<SectionSchema>) {
        loop {
            let ready: Vec<ChangeId> =
                self.waiting.iter().filter(|(_, change)| self.is_ready(change)).map(|(id, _)| *id).collect();
            if ready.is_empty() {
                return;
            }
            for id in ready {
                if let Some(change) = self.waiting.remove(&id) {
                    self.insert(schema, id, change);
                }
            }
        }
    }

    fn is_ready(&self, change: &SectionChange) -> bool {
        change.deps.iter().all(|dep| self.graph.contains(dep))
    }

    fn insert(&mut self, schema: Option<SectionSchema>, id: ChangeId, change: SectionChange) -> ApplyOutcome {
        let ops = weight(&change.ops);
        let outcome = match self.exceeds_limits(&change.deps, &change.ops) {
            Some(reason) => Outcome::Quarantined(reason),
            None => match self.derive(schema, id, &change) {
                Some(hash) => Outcome::Derived(hash),
                None => Outcome::Quarantined(QuarantineReason::Underivable),
            },
        };
        let is_newer = change.ops.iter().any(|op| matches!(effect_of(schema, change.kind, op), Effect::Newer));
        let node = Node {
            author: change.author,
            origin: change.origin,
            hlc: change.hlc,
            deps: change.deps,
            weight: u32::try_from(ops).unwrap_or(u32::MAX),
            is_create: change.kind == ChangeKind::Create,
            source: change.source,
            is_newer,
            status: assigned_status(schema, &change.ops),
            label: assigned_label(schema, change.kind, &change.ops),
            outcome,
        };
        self.graph.insert(id, node);
        match outcome {
            Outcome::Derived(_) => ApplyOutcome::Applied,
            Outcome::Quarantined(reason) => ApplyOutcome::Quarantined(reason),
        }
    }

    /// Returns why a change would exceed the section limits, or `None` if it fits.
    ///
    /// The limits apply to the change's causal history instead of the whole section, so that all replicas reach the
    /// same verdict.
    pub(crate) fn exceeds_limits(&self, deps: &[ChangeId], ops: &[Op]) -> Option<QuarantineReason> {
        let bytes = weight(ops);
        let fits = |count: usize, weight: usize| {
            let reserve = if only_status(ops) { SECTION_RESERVE_CHANGES } else { 0 };
            let in_count = count < SECTION_CHANGES_MAX + reserve;
            let in_weight = weight + bytes <= SECTION_BYTES_MAX || bytes <= SECTION_RESERVE_CHANGE_BYTES;
            in_count && in_weight
        };
        // The causal history is a subset of the section, so skip the traversal if the change fits the whole section.
        let whole = self.graph.extent();
        if fits(whole.count, whole.weight) {
            return None;
        }
        let past = self.graph.extent_of_past(deps);
        (!fits(past.count, past.weight)).then_some(QuarantineReason::SectionFull)
    }

    /// Derives and applies the Automerge change. Returns `None` on failure, leaving the section unchanged.
    ///
    /// The change is applied to a copy, because Automerge may panic and leave a document partly modified.
    fn derive(&mut self, schema: Option<SectionSchema>, id: ChangeId, change: &SectionChange) -> Option<DerivedHash> {
        let deps = self.graph.derived_deps(&change.deps);
        let writes: Vec<Write<'_>> = change
            .ops
            .iter()
            .filter_map(|op| match effect_of(schema, change.kind, op) {
                Effect::Put(field, value) => Some(Write::Put(field, value)),
                Effect::Delete(field) => Some(Write::Delete(field)),
                Effect::Ignored | Effect::Newer => None,
            })
            .collect();
        let mut copy = self.document.clone();
        let derived = catch_unwind(AssertUnwindSafe(move || {
            #[cfg(test)]
            provoke_panic(change);
            copy.derive(id, &deps, &writes).map(|hash| (copy, hash))
        }));
        let (document, hash) = derived.ok()?.ok()?;
        self.document = document;
        Some(hash)
    }

    /// Returns the dependencies for a new edit: all heads, or the newest [`CHANGE_DEPS_MAX`] of them.
    pub(crate) fn deps_for_edit(&self) -> Vec<ChangeId> {
        let mut heads: Vec<(Hlc, ChangeId)> =
            self.graph.heads().iter().filter_map(|id| Some((self.graph.node(id)?.hlc, *id))).collect();
        heads.sort_unstable_by(|a, b| b.cmp(a));
        heads.truncate(CHANGE_DEPS_MAX);
        let mut deps: Vec<ChangeId> = heads.into_iter().map(|(_, id)| id).collect();
        deps.sort_unstable();
        deps
    }
}

/// Simulates an Automerge panic when a change contains a trigger value.
#[cfg(test)]
fn provoke_panic(change: &SectionChange) {
    let is_trigger =
        |op: &Op| matches!(op, Op::Set { value: vatra_model::Value::Text(text), .. } if text == "panic, please");
    assert!(!change.ops.iter().any(is_trigger), "injected panic");
}

#[cfg(test)]
mod tests;
