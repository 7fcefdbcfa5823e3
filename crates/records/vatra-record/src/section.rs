//! State of one section: its causal graph with the current values, and a buffer of changes with missing dependencies.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use vatra_protocol::limits::{CHANGE_DEPS_MAX, CHANGE_SEEN_MAX, PENDING_CHANGES_MAX};
use vatra_protocol::{ChangeId, Hlc, MemberCode, NodeKey};
use vatra_schema::alert_elements::SourceState;
use vatra_schema::change::{ActorId, Edit, Initiator, Op, Seen, Value};
use vatra_schema::enums::Tlp;
use vatra_schema::fields::SectionSchema;

use crate::authority::Identity;
use crate::budget::Usage;
use crate::effect::{
    ChangeKind, Effect, FieldKey, KeyHash, assigned_label, assigned_status, digest, effect_of,
    may_end,
};
use crate::graph::{CurrentValue, Graph, Node, Write, join};
use crate::labels::listed_parts;
use crate::project::{self, ProjectedSection, Reading};
use crate::record::{ApplyOutcome, Editor, SuppressionReason};
use crate::text;

/// The content and authorship of a change to a section.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SectionChange {
    pub(crate) author: MemberCode,
    pub(crate) origin: NodeKey,
    pub(crate) hlc: Hlc,
    pub(crate) deps: Vec<ChangeId>,
    pub(crate) seen: Seen,
    pub(crate) stamp: Option<Tlp>,
    pub(crate) ops: Vec<Op>,
    pub(crate) kind: ChangeKind,
    pub(crate) initiator: Initiator,
    /// Whether the change was sent in a flash entry.
    pub(crate) is_flash: bool,
}

impl SectionChange {
    pub(crate) fn of_edit(
        author: MemberCode,
        origin: NodeKey,
        hlc: Hlc,
        edit: Edit,
    ) -> SectionChange {
        let Edit {
            deps,
            seen,
            stamp,
            ops,
            initiator,
            ..
        } = edit;
        SectionChange {
            author,
            origin,
            hlc,
            deps,
            seen,
            stamp,
            ops,
            kind: ChangeKind::Edit,
            initiator,
            is_flash: false,
        }
    }
}

/// One section of a record.
#[derive(Clone, Default)]
pub(crate) struct Section {
    pub(crate) graph: Graph,
    pub(crate) waiting: BTreeMap<ChangeId, SectionChange>,
    /// The section's share of the view, kept until the graph changes.
    pub(crate) projected: OnceLock<Arc<ProjectedSection>>,
}

/// The last value that a change assigns to each key, or `None` for a deletion. In the order of [`Node::writes`].
type Assignments<'a> = Vec<(FieldKey<'a>, Option<&'a Value>)>;

impl Section {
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

    /// Applies a change, or buffers it until its dependencies have arrived and the record's `label` has reached its stamp.
    pub(crate) fn add(
        &mut self,
        identity: &Identity,
        schema: Option<SectionSchema>,
        label: Option<Tlp>,
        id: ChangeId,
        change: SectionChange,
    ) -> ApplyOutcome {
        if !self.is_ready(&change, label) {
            return self.buffer(id, change);
        }
        let verdict = self.insert(identity, schema, id, &change);
        self.apply_ready(identity, schema, label);
        verdict
    }

    /// Applies buffered changes until none is ready under the record's `label`.
    pub(crate) fn apply_ready(
        &mut self,
        identity: &Identity,
        schema: Option<SectionSchema>,
        label: Option<Tlp>,
    ) {
        loop {
            let ready: Vec<ChangeId> = self
                .waiting
                .iter()
                .filter(|(_, change)| self.is_ready(change, label))
                .map(|(id, _)| *id)
                .collect();
            if ready.is_empty() {
                return;
            }

            for id in ready {
                if let Some(change) = self.waiting.remove(&id) {
                    self.insert(identity, schema, id, &change);
                }
            }
        }
    }

    fn is_ready(&self, change: &SectionChange, label: Option<Tlp>) -> bool {
        change.stamp <= label && change.deps.iter().all(|dep| self.graph.contains(dep))
    }

    fn insert(
        &mut self,
        identity: &Identity,
        schema: Option<SectionSchema>,
        id: ChangeId,
        change: &SectionChange,
    ) -> ApplyOutcome {
        let (mut node, assignments) = self.node_of(identity, schema, id, change);
        self.projected.take();

        let Some(usage) = self.graph.admit(&node, may_end(&change.ops)) else {
            let reason = SuppressionReason::SectionFull;
            node.suppression = Some(reason);
            node.writes = Vec::new();
            node.seen = Vec::new();
            node.listed_parts = Vec::new();
            node.usage = self.graph.usage_after_suppressed(&node);
            self.graph.push(node);
            return ApplyOutcome::Suppressed(reason);
        };
        node.usage = usage;

        let mut texts = Vec::new();
        for (write, (field, value)) in node.writes.iter_mut().zip(assignments) {
            let Some(value) = value else { continue };
            write.current = Some(CurrentValue::new(field.to_key(), value.clone()));
            if text::is_merged(schema, field) {
                write.outline = text::outline(value);
                texts.push(write.key);
            }
        }

        self.drop_replaced_values(&mut node);
        self.graph.push(node);
        for key in texts {
            text::limit_outlines(&mut self.graph, key);
        }

        ApplyOutcome::Applied
    }

    /// Returns whether a change whose dependencies are present stays within the section limits.
    pub(crate) fn admits(
        &self,
        identity: &Identity,
        schema: Option<SectionSchema>,
        change: &SectionChange,
    ) -> bool {
        let (node, _) = self.node_of(identity, schema, ChangeId([0; 16]), change);
        self.graph.admit(&node, may_end(&change.ops)).is_some()
    }

    /// Builds the graph node of a change, with its writes sorted by key hash but without their values.
    fn node_of<'a>(
        &self,
        identity: &Identity,
        schema: Option<SectionSchema>,
        id: ChangeId,
        change: &'a SectionChange,
    ) -> (Node, Assignments<'a>) {
        let mut assignments = BTreeMap::<KeyHash, (FieldKey<'a>, Option<&'a Value>)>::new();
        let mut unreadable = BTreeSet::new();
        let mut is_newer = false;
        for op in &change.ops {
            match effect_of(schema, change.kind, op) {
                Effect::Put(field, value) => {
                    let key = field.hash();
                    let probe = project::probe(identity, schema, field, value, change.is_flash);
                    if probe.reading != Reading::Unreadable {
                        unreadable.remove(&key);
                    } else if matches!(assignments.get(&key), Some((_, Some(_))))
                        && !unreadable.contains(&key)
                    {
                        // The last known value stays in place, even within one change.
                        is_newer = true;
                        continue;
                    } else {
                        unreadable.insert(key);
                    }

                    assignments.insert(key, (field, Some(value)));
                }
                Effect::Delete(field) => {
                    let key = field.hash();
                    unreadable.remove(&key);
                    assignments.insert(key, (field, None));
                }
                Effect::Ignored => {}
                Effect::Newer => is_newer = true,
            }
        }

        let is_create = change.kind == ChangeKind::Create;
        let is_baseline = is_create || change.initiator == Initiator::Import;
        let writes = assignments.iter().map(|(key, (field, value))| Write {
            key: *key,
            bytes: value.map_or(0, |value| field.size_with(value)),
            digest: value.filter(|_| is_baseline).and_then(digest),
            is_unreadable: unreadable.contains(key),
            current: None,
            outline: None,
        });

        let deps: Vec<usize> = change
            .deps
            .iter()
            .filter_map(|dep| self.graph.find(dep))
            .collect();
        let node = Node {
            id,
            author: change.author,
            actor: ActorId::derive(&change.origin, change.seen.series),
            hlc: change.hlc,
            depth: self.graph.depth_after(&deps),
            deps,
            seen: change.seen.actors.clone(),
            writes: writes.collect(),
            usage: Usage::default(),
            initiator: change.initiator,
            source_time: SourceState::in_ops(&change.ops).and_then(|state| state.modified_at),
            is_create,
            is_baseline,
            is_newer,
            is_flash: change.is_flash,
            status: assigned_status(schema, &change.ops),
            label: assigned_label(schema, change.kind, &change.ops),
            listed_parts: listed_parts(&identity.writers, &change.ops),
            suppression: None,
        };
        (node, assignments.into_values().collect())
    }

    /// Drops the values that the new change `node` replaces, and those of its own that a stored change has replaced.
    ///
    /// A value that this version cannot read leaves the last known one in place.
    fn drop_replaced_values(&mut self, node: &mut Node) {
        let past = self.graph.past(&node.deps, &node.seen);
        let future = self.graph.future(node);

        let mut replaced = Vec::new();
        for (index, other) in self.graph.iter().enumerate() {
            let wins = !future[index] && deletion_wins(node, other);
            let loses = !past[index] && deletion_wins(other, node);

            for (position, old) in other.writes.iter().enumerate() {
                if old.current.is_none() && !future[index] && !loses {
                    continue;
                }
                let Some(own) = node.position_of(old.key) else {
                    continue;
                };

                let new = &mut node.writes[own];
                let replaces = past[index] && (old.is_unreadable || !new.is_unreadable);
                let is_replaced = future[index] && (new.is_unreadable || !old.is_unreadable);
                if old.current.is_some() && (replaces || (wins && new.bytes == 0)) {
                    replaced.push((index, position));
                }
                if is_replaced || (loses && old.bytes == 0) {
                    new.current = None;
                }
            }
        }

        for (index, position) in replaced {
            self.graph.write_mut(index, position).current = None;
        }
    }

    /// Returns the sorted ids of the newest [`CHANGE_DEPS_MAX`] of `heads`.
    pub(crate) fn newest_deps<'a>(heads: impl Iterator<Item = &'a Node>) -> Vec<ChangeId> {
        let mut heads: Vec<(Hlc, ChangeId)> = heads.map(|head| (head.hlc, head.id)).collect();
        heads.sort_unstable_by(|a, b| b.cmp(a));
        heads.truncate(CHANGE_DEPS_MAX);
        let mut deps: Vec<ChangeId> = heads.into_iter().map(|(_, id)| id).collect();
        deps.sort_unstable();
        deps
    }

    /// Returns the dependencies of a new edit by `editor`, which are its own member's latest changes, and what it has
    /// seen of other members. `is_shared` states whether other members may write the section.
    pub(crate) fn context_for_edit(
        &self,
        editor: Editor,
        is_shared: bool,
    ) -> (Vec<ChangeId>, Seen) {
        let graph = &self.graph;
        let heads = graph
            .member_heads()
            .into_iter()
            .map(|head| &*graph.nodes[head])
            .filter(|head| head.author == editor.member);
        let deps = Section::newest_deps(heads.clone());
        let indexes: Vec<usize> = deps.iter().filter_map(|dep| graph.find(dep)).collect();
        let depth = graph.depth_after(&indexes);

        // A large request leaves more heads than an edit can list. The others would be concurrent with it, and dispute an
        // ending. An entry for a head that is as deep as the edit could cover the edit itself.
        let unlisted = heads.filter(|head| !deps.contains(&head.id) && head.depth < depth);
        let unlisted = Vec::from_iter(unlisted);
        let vector_of = |nodes: Vec<&Node>| {
            let vector = join(nodes.into_iter().map(|node| (node.actor, node.depth)));
            Vec::from_iter(vector.into_iter().take(CHANGE_SEEN_MAX))
        };
        if !is_shared {
            let actors = vector_of(unlisted);
            return (deps, Seen { series: 0, actors });
        }

        let inherited = join(
            graph
                .marked(&graph.ancestors(&indexes))
                .flat_map(|node| &node.seen)
                .copied(),
        );
        let unseen = graph
            .iter()
            .filter(|node| node.author != editor.member && !node.is_in(&inherited));
        let actors = vector_of(unseen.chain(unlisted).collect());

        // A malicious co-writer can claim to have seen changes that do not exist yet. Avoid the actors that it names.
        let claimed = join(graph.nodes.iter().flat_map(|node| &node.seen).copied());
        let mut series = editor.incarnation.0;
        while claimed
            .get(&ActorId::derive(&editor.node, series))
            .is_some_and(|seen| *seen >= depth)
        {
            series = series.wrapping_add(1);
        }

        (deps, Seen { series, actors })
    }
}

/// Returns whether a deletion by `deleter` also removes a value that `writer` assigned concurrently.
///
/// This is the exception to add-wins: an import restores neither what a person removed, nor what a later version of
/// its source no longer contains.
fn deletion_wins(deleter: &Node, writer: &Node) -> bool {
    let is_later = writer.source_time.is_some() && deleter.source_time > writer.source_time;
    writer.initiator.is_automatic() && (is_later || !deleter.initiator.is_automatic())
}
