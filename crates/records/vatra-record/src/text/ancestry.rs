//! Selection of the base of a three-way merge.
//!
//! After partial heals, two versions can have several lowest common ancestors. Their merge is then the base, as in Git's
//! recursive merge strategy. A version is identified by the index of its change in the causal graph.

use std::collections::BTreeSet;

use super::{Outline, PARAGRAPHS_MAX, VERSIONS_MAX, outline, three_way};
use crate::effect::KeyHash;
use crate::graph::{Graph, VersionVector, join};

/// Maximum number of passes over the causal graph in which one merge looks for ancestors.
const TRAVERSALS_MAX: usize = 512;

/// Maximum number of paragraphs that one merge aligns, summed over all versions and their bases.
const ALIGNED_PARAGRAPHS_MAX: usize = 16_000;

/// The versions of one text, and the remaining budget of a merge.
pub(super) struct Ancestry<'a> {
    graph: &'a Graph,
    key: KeyHash,
    traversals_left: usize,
    paragraphs_left: usize,
}

/// What the writers of some versions, and of the versions that those derive from, had seen.
struct Lineage {
    /// The changes that are in the graph, by index.
    changes: Vec<bool>,
    /// The changes of other members, whether or not they are in the graph.
    seen: VersionVector,
}

impl<'a> Ancestry<'a> {
    pub(super) fn new(graph: &'a Graph, key: KeyHash) -> Ancestry<'a> {
        Ancestry {
            graph,
            key,
            traversals_left: TRAVERSALS_MAX,
            paragraphs_left: ALIGNED_PARAGRAPHS_MAX,
        }
    }

    /// Merges concurrent versions. Returns `None` if they conflict, a base is unavailable or the budget is exhausted.
    pub(super) fn merge(&mut self, versions: Vec<usize>) -> Option<Outline> {
        match versions[..] {
            [] => return Some(Outline::default()),
            [only] => return self.outline_of(only),
            _ if versions.len() > VERSIONS_MAX => return None,
            _ => {}
        }

        // The branch that began first comes first. Later edits then do not change the order of its additions.
        let mut branches = Vec::new();
        for version in versions {
            branches.push((version, self.lineage(vec![version])?));
        }
        let stamp = |index: usize| (self.graph.nodes[index].hlc, self.graph.nodes[index].id);
        branches.sort_by_cached_key(|(version, lineage)| {
            let history = self.versions_in(&lineage.changes).into_iter().map(stamp);
            (BTreeSet::from_iter(history), stamp(*version))
        });

        // Versions with the same base are merged in one step. Usually, that is all of them.
        let (first, mut merged_lineage) = branches.remove(0);
        let mut outlines = vec![self.outline_of(first)?];
        let mut base = Vec::new();
        for (version, lineage) in branches {
            let ancestors = self.lowest_common_ancestors(&merged_lineage, &lineage)?;
            if ancestors != base {
                outlines = vec![self.merge_onto(base, &outlines)?];
                base = ancestors;
            }

            outlines.push(self.outline_of(version)?);
            merged_lineage.extend(lineage);
        }

        self.merge_onto(base, &outlines)
    }

    /// Merges `outlines`, whose lowest common ancestors are the versions `base`.
    fn merge_onto(&mut self, base: Vec<usize>, outlines: &[Outline]) -> Option<Outline> {
        let (first, others) = outlines.split_first()?;
        if others.iter().all(|other| other == first) {
            return Some(first.clone());
        }

        let base = self.merge(base)?;
        for outline in outlines {
            self.paragraphs_left = self
                .paragraphs_left
                .checked_sub(base.len() + outline.len())?;
        }

        three_way::merge(&base, outlines).filter(|merged| merged.len() <= PARAGRAPHS_MAX)
    }

    fn outline_of(&self, version: usize) -> Option<Outline> {
        let write = self.graph.nodes[version].write_to(self.key)?;
        match &write.outline {
            Some(kept) => Some(kept.clone()),
            None => outline(&write.current.as_ref()?.value),
        }
    }

    /// Returns the versions among the marked changes, in graph order.
    fn versions_in(&self, changes: &[bool]) -> Vec<usize> {
        let is_version = |index: &usize| {
            changes[*index] && self.graph.nodes[*index].write_to(self.key).is_some()
        };
        (0..changes.len()).filter(is_version).collect()
    }

    /// Returns the lineage of `versions`, including themselves.
    ///
    /// An edit does not wait for the changes that it has seen, so a writer can have a version without its predecessors.
    fn lineage(&mut self, mut versions: Vec<usize>) -> Option<Lineage> {
        loop {
            self.traversals_left = self.traversals_left.checked_sub(1)?;
            let changes = self.graph.past(&versions, &[]);
            let reached = self.versions_in(&changes);
            if reached.len() > versions.len() {
                versions = reached;
                continue;
            }

            let ancestors = self.graph.ancestors(&versions);
            let entries = self.graph.marked(&ancestors).flat_map(|node| &node.seen);
            let seen = join(entries.copied());
            return Some(Lineage { changes, seen });
        }
    }

    /// Returns the latest versions that both lineages contain. There is none if the text had not been written yet.
    ///
    /// Returns `None` if they share no change at all, or may share a later version that this replica does not have.
    fn lowest_common_ancestors(&mut self, ours: &Lineage, theirs: &Lineage) -> Option<Vec<usize>> {
        let graph = self.graph;
        let common = Vec::from_iter(
            ours.changes
                .iter()
                .zip(&theirs.changes)
                .map(|(a, b)| *a && *b),
        );
        if !common.contains(&true) {
            return None;
        }

        let mut ancestors = self.versions_in(&common);
        let replaced = graph.past_of(ancestors.iter().map(|index| &*graph.nodes[*index]));
        ancestors.retain(|index| !replaced[*index]);

        let present = join(graph.iter().map(|node| (node.actor, node.depth)));
        let mut missing = Vec::new();
        for (actor, depth) in &ours.seen {
            let seen_by_both = theirs.seen.get(actor).min(Some(depth));
            if seen_by_both > present.get(actor) {
                missing.push((actor, seen_by_both));
            }
        }
        if !missing.is_empty() {
            let before_base = self.lineage(ancestors.clone())?.seen;
            if missing
                .iter()
                .any(|(actor, depth)| *depth > before_base.get(actor))
            {
                return None;
            }
        }

        let precedence = |index: &usize| graph.nodes[*index].precedence();
        let highest = ancestors.iter().map(precedence).max();
        ancestors.retain(|index| Some(precedence(index)) == highest);
        Some(ancestors)
    }
}

impl Lineage {
    fn extend(&mut self, other: Lineage) {
        for (ours, theirs) in self.changes.iter_mut().zip(other.changes) {
            *ours |= theirs;
        }

        let seen = std::mem::take(&mut self.seen);
        self.seen = join(seen.into_iter().chain(other.seen));
    }
}
