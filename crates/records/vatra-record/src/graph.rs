//! Causal graph (DAG) of a section's changes: the happened-before relation, and the merge rules for the status and label.
//!
//! The graph keeps a few dozen bytes per change, and the values that no later change has replaced.
//! A change happened before another if it is an ancestor
//! through dependencies, or if the version vector of that change or of an ancestor covers it (docs/design/merging.md).
//! Neither depends on which changes of other members are present.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use vatra_protocol::{ChangeId, Hlc, MemberCode, Sha256, WallMs};
use vatra_schema::Value;
use vatra_schema::change::{ActorId, Initiator, MODIFIED_AT, TLP};
use vatra_schema::enums::{AlertStatus, Tlp};

use crate::budget::Usage;
use crate::effect::{FieldKey, KeyHash};
use crate::record::SuppressionReason;
use crate::text::Outline;

/// One change of a section.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    pub(crate) id: ChangeId,
    pub(crate) author: MemberCode,
    pub(crate) actor: ActorId,
    pub(crate) hlc: Hlc,
    /// Indexes of the dependencies in the graph.
    pub(crate) deps: Vec<usize>,
    /// Length of the longest chain of dependencies.
    pub(crate) depth: u32,
    /// The entries that the change adds to the version vector of its ancestors.
    pub(crate) seen: Vec<(ActorId, u32)>,
    pub(crate) writes: Vec<Write>,
    /// The author's use of the section limits, up to and including this change.
    pub(crate) usage: Usage,
    pub(crate) initiator: Initiator,
    /// Modification time that the external source reported for the imported state.
    pub(crate) source_time: Option<WallMs>,
    pub(crate) is_create: bool,
    /// Whether the change is a create or an import, against which later imports are compared.
    pub(crate) is_baseline: bool,
    /// Whether the change contains data that only a newer version understands.
    pub(crate) is_newer: bool,
    /// Whether the change was sent in a flash entry.
    pub(crate) is_flash: bool,
    /// Status that the change assigns to the alert, if any.
    pub(crate) status: Option<AlertStatus>,
    /// TLP label that the change assigns to the record, if any.
    pub(crate) label: Option<Tlp>,
    /// Number of parts that the change lists for each member. It outlasts the value, which a later list replaces.
    pub(crate) listed_parts: Vec<(MemberCode, usize)>,
    /// Why the change has no effect. Such a change has no writes and no version vector.
    pub(crate) suppression: Option<SuppressionReason>,
}

/// An assignment or deletion of one key.
#[derive(Clone, Debug)]
pub(crate) struct Write {
    pub(crate) key: KeyHash,
    /// Size of the key and value in bytes, or 0 for a deletion.
    pub(crate) bytes: u32,
    /// Hash of the value, if the change is a baseline and assigns one.
    pub(crate) digest: Option<u64>,
    /// Whether this version cannot read the value, which then replaces only others that it cannot read.
    pub(crate) is_unreadable: bool,
    /// The assigned value, until a later change replaces it.
    pub(crate) current: Option<Arc<CurrentValue>>,
    /// The outline of a recent version of a text, which may serve as the base of a merge.
    pub(crate) outline: Option<Outline>,
}

/// A value that no change has replaced.
#[derive(Debug)]
pub(crate) struct CurrentValue {
    /// The flat form of its [`FieldKey`](crate::effect::FieldKey).
    pub(crate) key: String,
    pub(crate) value: Value,
    pub(crate) parsed: ParseCache,
}

/// The result of parsing a value, kept for the next view. Its type depends on the field.
pub(crate) type ParseCache = OnceLock<Box<dyn Any + Send + Sync>>;

impl CurrentValue {
    pub(crate) fn new(key: String, value: Value) -> Arc<CurrentValue> {
        let parsed = ParseCache::new();
        Arc::new(CurrentValue { key, value, parsed })
    }
}

/// The causal graph of one section.
#[derive(Clone, Debug, Default)]
pub(crate) struct Graph {
    /// The changes in insertion order. Each follows its dependencies. Clones of the graph share unmodified nodes.
    pub(crate) nodes: Vec<Arc<Node>>,
    /// Hash chain over the ids of `nodes`, which determine everything else in them.
    pub(crate) chain: [u8; 16],
}

/// The highest depth that has been seen of each actor.
pub(crate) type VersionVector = BTreeMap<ActorId, u32>;

/// Status of an alert, merged from the changes to its core section.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MergedStatus {
    pub(crate) status: AlertStatus,
    /// Whether a terminal status was set concurrently with another change and is therefore not in effect.
    pub(crate) disputed: bool,
    /// Distinct statuses that have not been superseded, newest first. Empty unless there are at least two.
    pub(crate) claims: Vec<AlertStatus>,
}

/// Rank of a value among concurrent ones. Only those with the highest rank are shown or merged
/// (docs/design/merging.md).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Precedence {
    /// An import or the node itself wrote the value. The latest source version wins, so such values never conflict.
    Automatic {
        source_time: Option<WallMs>,
        hlc: Hlc,
        id: ChangeId,
    },
    /// A person wrote the value.
    Person,
}

impl Node {
    pub(crate) fn precedence(&self) -> Precedence {
        if !self.initiator.is_automatic() {
            return Precedence::Person;
        }

        Precedence::Automatic {
            source_time: self.source_time,
            hlc: self.hlc,
            id: self.id,
        }
    }

    /// Returns the position in `writes` of the write to `key`, if there is one.
    pub(crate) fn position_of(&self, key: KeyHash) -> Option<usize> {
        self.writes
            .binary_search_by_key(&key, |write| write.key)
            .ok()
    }

    pub(crate) fn write_to(&self, key: KeyHash) -> Option<&Write> {
        self.position_of(key).map(|position| &self.writes[position])
    }

    pub(crate) fn is_applied(&self) -> bool {
        self.suppression.is_none()
    }

    /// Returns whether the change is an edit that assigns a label and nothing else.
    pub(crate) fn only_relabels(&self) -> bool {
        if self.label.is_none() || self.is_create || self.is_newer {
            return false;
        }

        let keys = [TLP, MODIFIED_AT].map(|name| FieldKey::from_key(name).hash());
        self.writes.iter().all(|write| keys.contains(&write.key))
    }

    /// Returns whether the change assigns a label that this version cannot read. No later label replaces it.
    pub(crate) fn has_unknown_label(&self) -> bool {
        self.label == Some(Tlp::Red)
            && self
                .write_to(FieldKey::from_key(TLP).hash())
                .is_some_and(|write| write.is_unreadable)
    }

    /// Returns whether `vector` includes this change.
    pub(crate) fn is_in(&self, vector: &VersionVector) -> bool {
        vector
            .get(&self.actor)
            .is_some_and(|depth| *depth >= self.depth)
    }
}

/// Joins version vector entries by taking the maximum for each actor.
pub(crate) fn join(entries: impl IntoIterator<Item = (ActorId, u32)>) -> VersionVector {
    let mut vector = VersionVector::new();
    for (actor, depth) in entries {
        let known = vector.entry(actor).or_default();
        *known = depth.max(*known);
    }
    vector
}

impl Graph {
    /// Appends a change whose dependencies are present.
    pub(crate) fn push(&mut self, node: Node) {
        let hash = Sha256::new()
            .chain_update(self.chain)
            .chain_update(node.id.0)
            .finalize();
        self.chain.copy_from_slice(&hash[..16]);
        self.nodes.push(Arc::new(node));
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().map(Arc::as_ref)
    }

    /// Returns the write at `position` of the change at `index` for modification.
    pub(crate) fn write_mut(&mut self, index: usize, position: usize) -> &mut Write {
        &mut Arc::make_mut(&mut self.nodes[index]).writes[position]
    }

    /// Returns the index of a change. The search starts at the end, where dependencies usually are.
    pub(crate) fn find(&self, id: &ChangeId) -> Option<usize> {
        self.nodes.iter().rposition(|node| node.id == *id)
    }

    pub(crate) fn contains(&self, id: &ChangeId) -> bool {
        self.find(id).is_some()
    }

    pub(crate) fn applied(&self) -> impl Iterator<Item = &Node> {
        self.iter().filter(|node| node.is_applied())
    }

    /// Returns the depth of a change with these dependencies.
    pub(crate) fn depth_after(&self, deps: &[usize]) -> u32 {
        deps.iter()
            .map(|dep| self.nodes[*dep].depth.saturating_add(1))
            .max()
            .unwrap_or(0)
    }

    /// Returns the indexes of the changes on which no change of the same member depends.
    pub(crate) fn member_heads(&self) -> Vec<usize> {
        self.unreferenced(|node, dep| node.author == dep.author)
    }

    /// Returns the indexes of the changes that are not a dependency for which `counts` holds.
    fn unreferenced(&self, counts: impl Fn(&Node, &Node) -> bool) -> Vec<usize> {
        let mut is_head = vec![true; self.nodes.len()];
        for node in &self.nodes {
            for dep in &node.deps {
                is_head[*dep] &= !counts(node, &self.nodes[*dep]);
            }
        }
        (0..is_head.len()).filter(|index| is_head[*index]).collect()
    }

    /// Returns the sorted ids of the latest changes: those that no other change depends on or names as seen.
    ///
    /// A vector hides only another member's change that it identifies uniquely. A writer therefore cannot add a change without
    /// altering the result, even if it reuses a depth.
    pub(crate) fn heads(&self) -> Vec<ChangeId> {
        let mut heads: Vec<&Node> = self
            .unreferenced(|_, _| true)
            .into_iter()
            .map(|head| &*self.nodes[head])
            .collect();
        if heads.len() > 1 {
            let mut slots: BTreeMap<(ActorId, u32), (MemberCode, usize)> = heads
                .iter()
                .map(|head| ((head.actor, head.depth), (head.author, 0)))
                .collect();
            for node in &self.nodes {
                slots
                    .entry((node.actor, node.depth))
                    .and_modify(|(_, count)| *count += 1);
            }

            let named = self
                .nodes
                .iter()
                .flat_map(|node| node.seen.iter().map(|entry| (node.author, entry)));
            let hides = |by, entry| {
                slots
                    .get(entry)
                    .is_some_and(|(author, count)| *author != by && *count == 1)
            };
            let hidden: BTreeSet<_> = named
                .filter(|(by, entry)| hides(*by, *entry))
                .map(|(_, entry)| entry)
                .collect();
            heads.retain(|head| !hidden.contains(&(head.actor, head.depth)));
        }

        let mut ids: Vec<ChangeId> = heads.into_iter().map(|head| head.id).collect();
        ids.sort_unstable();
        ids
    }

    /// Returns whether one actor made all changes, each on top of the previous one.
    pub(crate) fn is_linear(&self) -> bool {
        let mut pairs = self.nodes.windows(2).enumerate();
        pairs.all(|(index, pair)| pair[1].deps == [index] && pair[0].actor == pair[1].actor)
    }

    /// Marks `deps` and everything that they depend on, by index.
    pub(crate) fn ancestors(&self, deps: &[usize]) -> Vec<bool> {
        let mut marked = vec![false; self.nodes.len()];
        for dep in deps {
            marked[*dep] = true;
        }

        for (index, node) in self.nodes.iter().enumerate().rev() {
            if marked[index] {
                for dep in node.deps.iter() {
                    marked[*dep] = true;
                }
            }
        }

        marked
    }

    /// Iterates over the marked changes.
    pub(crate) fn marked<'a>(&'a self, marks: &'a [bool]) -> impl Iterator<Item = &'a Node> {
        self.iter()
            .zip(marks)
            .filter_map(|(node, is_marked)| is_marked.then_some(node))
    }

    /// Marks the causal past of a change with these dependencies and version vector entries, by index.
    pub(crate) fn past(&self, deps: &[usize], seen: &[(ActorId, u32)]) -> Vec<bool> {
        let mut past = self.ancestors(deps);
        let vector = join(
            self.marked(&past)
                .flat_map(|node| &node.seen)
                .chain(seen)
                .copied(),
        );
        if !vector.is_empty() {
            for (is_past, node) in past.iter_mut().zip(&self.nodes) {
                *is_past |= node.is_in(&vector);
            }
        }

        past
    }

    /// Marks the changes that are in the causal past of any of `changes`, by index.
    pub(crate) fn past_of<'a>(&self, changes: impl IntoIterator<Item = &'a Node>) -> Vec<bool> {
        let mut deps = Vec::new();
        let mut seen = Vec::new();
        for change in changes {
            deps.extend(&change.deps);
            seen.extend(&change.seen);
        }

        self.past(&deps, &seen)
    }

    /// Marks the changes that have `change` in their causal past, by index.
    ///
    /// `change` need not be in the graph yet: another member's later edit can arrive before it.
    pub(crate) fn future(&self, change: &Node) -> Vec<bool> {
        let own = self.find(&change.id);
        let mut future = vec![false; self.nodes.len()];
        for (index, node) in self.nodes.iter().enumerate() {
            future[index] = node
                .deps
                .iter()
                .any(|dep| future[*dep] || Some(*dep) == own)
                || node
                    .seen
                    .iter()
                    .any(|(actor, depth)| *actor == change.actor && *depth >= change.depth);
        }

        future
    }

    /// Returns the strictest label that any applied change assigns, so that no edit can lower it
    /// (docs/design/merging.md).
    pub(crate) fn label(&self) -> Option<Tlp> {
        self.applied().filter_map(|node| node.label).max()
    }

    /// Returns the values that no change has replaced and that this version cannot read, with their changes.
    pub(crate) fn unreadable_values(&self) -> impl Iterator<Item = (&Node, &CurrentValue)> {
        self.iter().flat_map(|node| {
            let unreadable = node.writes.iter().filter(|write| write.is_unreadable);
            unreadable.filter_map(move |write| Some((node, write.current.as_deref()?)))
        })
    }

    /// Returns whether a change has content that this version cannot read and that still matters.
    pub(crate) fn is_newer(&self) -> bool {
        self.unreadable_values().next().is_some()
            || self
                .applied()
                .any(|node| node.is_newer || node.has_unknown_label())
    }

    /// Returns the label, if it would fall when other members removed their changes and only those of `member` and a
    /// create with the `guaranteed` label remained.
    pub(crate) fn label_set_by_others(
        &self,
        member: MemberCode,
        guaranteed: Option<Tlp>,
    ) -> Option<Tlp> {
        let own = self
            .applied()
            .filter(|node| node.author == member)
            .filter_map(|node| node.label)
            .max();
        self.label()
            .filter(|label| Some(*label) > own.max(guaranteed))
    }

    /// Returns the lowest label that a create assigns.
    pub(crate) fn first_label(&self) -> Option<Tlp> {
        let creates = self.applied().filter(|node| node.is_create);
        creates.filter_map(|node| node.label).min()
    }

    /// Returns the strictest label that the authors of the latest endings had seen or assigned, if there are any.
    pub(crate) fn label_at_ending(&self) -> Option<Tlp> {
        let mut latest = self.latest_statuses();
        latest.retain(|(_, status)| status.is_terminal());
        let endings = || latest.iter().map(|(node, _)| *node);

        let past = self.past_of(endings());
        let known = self.marked(&past).chain(endings());
        let applied = known.filter(|node| node.is_applied());
        applied.filter_map(|node| node.label).max()
    }

    /// Returns the strictest label that was known to, or assigned by, the change that replaced this alert with `copy`.
    ///
    /// While that change is missing, this is the current label, so that a copy which arrives before it is not misjudged.
    pub(crate) fn label_at_replacement(&self, copy: Option<&Self>) -> Option<Tlp> {
        // An alert can be replaced several times. Each replacement is signed together with the create of its copy, but
        // the two have different audiences, so either can come first.
        let of_copy = copy.into_iter().flat_map(Self::applied);
        let creates = of_copy.filter(|node| node.is_create);
        let created = creates.map(|node| node.hlc).min().unwrap_or_default();

        let replacement = self
            .applied()
            .filter(|node| node.status == Some(AlertStatus::Superseded))
            .min_by_key(|node| node.hlc.0.abs_diff(created.0));
        let Some(replacement) = replacement else {
            return self.applied().filter_map(|node| node.label).max();
        };

        let past = self.past_of([replacement]);
        let known = self.marked(&past).chain([replacement]);
        let applied = known.filter(|node| node.is_applied());
        applied.filter_map(|node| node.label).max()
    }

    /// Merges the status of the alert.
    ///
    /// A terminal status takes effect only if every change by a person that is concurrent with it also sets a terminal
    /// status. Otherwise it is disputed, and the alert stays active until a causally later change resolves the conflict.
    pub(crate) fn merged_status(&self) -> MergedStatus {
        let mut claims = self.claims();
        claims.sort_by_key(|(node, _)| std::cmp::Reverse((node.hlc, node.id)));
        let terminal = || claims.iter().filter(|(_, status)| status.is_terminal());
        let undisputed = terminal()
            .filter(|(node, _)| !self.is_disputed(node))
            .map(|(_, status)| *status)
            .min();
        let disputed = undisputed.is_none() && terminal().next().is_some();

        let mut distinct = Vec::new();
        for (_, status) in &claims {
            if !distinct.contains(status) {
                distinct.push(*status);
            }
        }

        if distinct.len() == 1 {
            distinct.clear();
        }

        MergedStatus {
            status: undisputed.unwrap_or(AlertStatus::Active),
            disputed,
            claims: distinct,
        }
    }

    /// Returns the status assignments that no later one causally follows.
    pub(crate) fn latest_statuses(&self) -> Vec<(&Node, AlertStatus)> {
        let assigning = || self.applied().filter(|node| node.status.is_some());
        if assigning().next().is_none() {
            return Vec::new();
        }

        let superseded = self.past_of(assigning());
        let current = self
            .iter()
            .zip(superseded)
            .filter(|(node, is_past)| node.is_applied() && !is_past);
        current
            .filter_map(|(node, _)| Some((node, node.status?)))
            .collect()
    }

    /// Returns the latest status assignments that count. A person's assignment hides automatic ones.
    fn claims(&self) -> Vec<(&Node, AlertStatus)> {
        let mut claims = self.latest_statuses();
        if claims
            .iter()
            .any(|(node, _)| !node.initiator.is_automatic())
        {
            claims.retain(|(node, _)| !node.initiator.is_automatic());
        }

        claims
    }

    /// Returns whether the change `terminal` is concurrent with a person's change that does not set a terminal status.
    ///
    /// A label says nothing about whether an alert still applies, so it disputes only a replacement, which lacks it.
    fn is_disputed(&self, terminal: &Node) -> bool {
        let is_replacement = terminal.status == Some(AlertStatus::Superseded);
        let past = self.past(&terminal.deps, &terminal.seen);
        let future = self.future(terminal);
        self.nodes.iter().enumerate().any(|(index, node)| {
            let is_concurrent = node.is_applied() && !past[index] && !future[index];
            is_concurrent
                && !node.initiator.is_automatic()
                && !node.status.is_some_and(AlertStatus::is_terminal)
                && (is_replacement || !node.only_relabels())
        })
    }
}
