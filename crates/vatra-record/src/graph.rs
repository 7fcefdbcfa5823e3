//! Causal graph (DAG) of a section's changes: heads, causal history, and the merge rules for the status and label.

use std::collections::{BTreeMap, BTreeSet};

use vatra_model::change::Source;
use vatra_model::schema::enums::{AlertStatus, Tlp};
use vatra_model::{ChangeId, Hlc, MemberCode, NodeKey};

use crate::document::DerivedHash;
use crate::record::QuarantineReason;

/// Metadata of one change, stored alongside the document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Node {
    pub(crate) author: MemberCode,
    pub(crate) origin: NodeKey,
    pub(crate) hlc: Hlc,
    pub(crate) deps: Vec<ChangeId>,
    /// Approximate size of the change's operations in bytes.
    pub(crate) weight: u32,
    pub(crate) is_create: bool,
    pub(crate) source: Source,
    /// Whether the change contains data that only a newer version understands.
    pub(crate) is_newer: bool,
    /// Status that the change assigns to the alert, if any.
    pub(crate) status: Option<AlertStatus>,
    /// TLP label that the change assigns to the record, if any.
    pub(crate) label: Option<Tlp>,
    pub(crate) outcome: Outcome,
}

/// Result of applying a change to the document.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The change was applied and has this Automerge hash.
    Derived(DerivedHash),
    /// The change is in the graph but has no effect.
    Quarantined(QuarantineReason),
}

impl Node {
    pub(crate) fn is_applied(&self) -> bool {
        self.derived().is_some()
    }

    pub(crate) fn derived(&self) -> Option<DerivedHash> {
        match self.outcome {
            Outcome::Derived(hash) => Some(hash),
            Outcome::Quarantined(_) => None,
        }
    }
}

/// The causal graph of one section. A node is always inserted after its dependencies.
#[derive(Clone, Debug, Default)]
pub(crate) struct Graph {
    nodes: BTreeMap<ChangeId, Node>,
    /// Node ids in insertion order, which is a topological order.
    order: Vec<ChangeId>,
    heads: BTreeSet<ChangeId>,
    weight: usize,
}

/// Count and total size in bytes of a set of changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Extent {
    pub(crate) count: usize,
    pub(crate) weight: usize,
}

/// Status of an alert, merged from the changes to its core section.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MergedStatus {
    pub(crate) status: AlertStatus,
    /// Whether a terminal status was set concurrently with another change and is therefore not in effect.
    pub(crate) disputed: bool,
    /// Distinct statuses that have not been superseded, newest first. Empty unless there are at least two.
    pub(crate) claims: Vec<AlertStatus>,
}

impl Graph {
    pub(crate) fn contains(&self, id: &ChangeId) -> bool {
        self.nodes.contains_key(id)
    }

    pub(crate) fn node(&self, id: &ChangeId) -> Option<&Node> {
        self.nodes.get(id)
    }

    /// Iterates over the changes in topological order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&ChangeId, &Node)> {
        self.order.iter().filter_map(|id| self.nodes.get_key_value(id))
    }

    pub(crate) fn applied(&self) -> impl Iterator<Item = (&ChangeId, &Node)> {
        self.nodes.iter().filter(|(_, node)| node.is_applied())
    }

    pub(crate) fn heads(&self) -> &BTreeSet<ChangeId> {
        &self.heads
    }

    pub(crate) fn extent(&self) -> Extent {
        Extent { count: self.nodes.len(), weight: self.weight }
    }

    /// Adds a change. Panics if any of its dependencies is missing.
    pub(crate) fn insert(&mut self, id: ChangeId, node: Node) {
        assert!(node.deps.iter().all(|dep| self.contains(dep)), "a change must be inserted after its dependencies");
        for dep in &node.deps {
            self.heads.remove(dep);
        }
        self.heads.insert(id);
        self.weight += node.weight as usize;
        self.order.push(id);
        self.nodes.insert(id, node);
    }

    /// Returns the causal history of `deps`, including `deps` themselves.
    fn causal_history(&self, deps: &[ChangeId]) -> BTreeSet<ChangeId> {
        let mut past: BTreeSet<ChangeId> = deps.iter().copied().collect();
        let mut stack: Vec<ChangeId> = deps.to_vec();
        while let Some(node) = stack.pop().and_then(|id| self.nodes.get(&id)) {
            stack.extend(node.deps.iter().copied().filter(|dep| past.insert(*dep)));
        }
        past
    }

    /// Returns the count and size of the causal history of a change with these dependencies.
    pub(crate) fn extent_of_past(&self, deps: &[ChangeId]) -> Extent {
        let past = self.causal_history(deps);
        let weight = past.iter().filter_map(|id| self.nodes.get(id)).map(|node| node.weight as usize).sum();
        Extent { count: past.len(), weight }
    }

    /// Maps dependencies to Automerge hashes. A quarantined dependency is replaced by its nearest applied ancestors.
    pub(crate) fn derived_deps(&self, deps: &[ChangeId]) -> Vec<DerivedHash> {
        let mut hashes = BTreeSet::new();
        let mut seen: BTreeSet<ChangeId> = deps.iter().copied().collect();
        let mut stack: Vec<ChangeId> = deps.to_vec();
        while let Some(node) = stack.pop().and_then(|id| self.nodes.get(&id)) {
            match node.outcome {
                Outcome::Derived(hash) => {
                    hashes.insert(hash);
                }
                Outcome::Quarantined(_) => stack.extend(node.deps.iter().copied().filter(|dep| seen.insert(*dep))),
            }
        }
        hashes.into_iter().collect()
    }

    /// Returns the strictest label that any applied change assigns, so that no edit can lower it (ADR 0062).
    pub(crate) fn label(&self) -> Option<Tlp> {
        self.applied().filter_map(|(_, node)| node.label).max()
    }

    /// Merges the status of the alert.
    ///
    /// A terminal status takes effect only if every change concurrent with it also sets a terminal status. Otherwise it
    /// is disputed, and the alert stays active until a causally later change resolves the conflict.
    pub(crate) fn merged_status(&self) -> MergedStatus {
        let mut claims = self.claims();
        claims.sort_by_key(|(id, node, _)| std::cmp::Reverse((node.hlc, **id)));
        let terminal = || claims.iter().filter(|(_, _, status)| status.is_terminal());
        let undisputed = terminal().filter(|(id, _, _)| !self.is_disputed(id)).map(|(_, _, status)| *status).min();
        let disputed = undisputed.is_none() && terminal().next().is_some();
        let mut distinct = Vec::new();
        for (_, _, status) in &claims {
            if !distinct.contains(status) {
                distinct.push(*status);
            }
        }
        if distinct.len() == 1 {
            distinct.clear();
        }
        MergedStatus { status: undisputed.unwrap_or(AlertStatus::Active), disputed, claims: distinct }
    }

    /// Returns the concurrent status assignments: those that no later status assignment causally follows.
    fn claims(&self) -> Vec<(&ChangeId, &Node, AlertStatus)> {
        let all: Vec<_> = self.applied().filter_map(|(id, node)| Some((id, node, node.status?))).collect();
        if all.len() < 2 {
            return all;
        }
        let mut superseded = BTreeSet::new();
        for (_, node, _) in &all {
            superseded.append(&mut self.causal_history(&node.deps));
        }
        all.into_iter().filter(|(id, _, _)| !superseded.contains(id)).collect()
    }

    /// Returns whether the change `terminal` is concurrent with a person's change that does not set a terminal status.
    fn is_disputed(&self, terminal: &ChangeId) -> bool {
        let past = self.causal_history(&[*terminal]);
        let mut future = BTreeSet::from([*terminal]);
        // Topological order lets a single pass find all descendants.
        for (id, node) in self.iter() {
            if node.deps.iter().any(|dep| future.contains(dep)) {
                future.insert(*id);
            }
        }
        self.applied().any(|(id, node)| {
            let concurrent = !past.contains(id) && !future.contains(id);
            concurrent && !node.source.is_automatic() && !node.status.is_some_and(AlertStatus::is_terminal)
        })
    }
}
