//! The record CRDT: authorises changes, buffers them until their dependencies arrive, and applies them in causal order.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use thiserror::Error;
use vatra_protocol::limits::SECTION_WARNING_PERCENT;
use vatra_protocol::{Audience, ChangeId, Class, Hlc, Incarnation, MemberCode, NodeKey, RecordId};
use vatra_schema::SectionId;
use vatra_schema::change::{Change, Create, Edit, IdSeed, Initiator, Op, Seen, TLP};
use vatra_schema::draft::StoredPart;
use vatra_schema::enums::{AlertStatus, Tlp};
use vatra_schema::fields::SectionSchema;
use vatra_schema::view::View;

use crate::authority::{self, Identity, RejectReason};
use crate::effect::{ChangeKind, assigned_label};
use crate::graph::{CurrentValue, Node};
use crate::preservation;
use crate::project;
use crate::restriction::Restriction;
use crate::section::{Section, SectionChange};

/// Approximate memory in bytes of an empty section and its view.
const SECTION_OVERHEAD_BYTES: usize = 1024;

/// A change with the metadata of the verified entry that carries it.
#[derive(Clone, Copy, Debug)]
pub struct AuthoredChange<'a> {
    /// Identifier of the change.
    pub id: ChangeId,
    /// Member whose node signed the change.
    pub author: MemberCode,
    /// Key of the node that signed the change.
    pub origin: NodeKey,
    /// HLC timestamp of the entry.
    pub hlc: Hlc,
    /// Class of the entry.
    pub class: Class,
    /// The decoded change.
    pub change: &'a Change,
}

/// The node that is about to write an edit.
#[derive(Clone, Copy, Debug)]
pub struct Editor {
    /// The node's member.
    pub member: MemberCode,
    /// The node's key.
    pub node: NodeKey,
    /// The incarnation of the node's store.
    pub incarnation: Incarnation,
}

/// Result of [`Record::apply`].
///
/// Whether a change eventually takes effect does not depend on arrival order, provided that it is retried after
/// `Overflow`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ApplyOutcome {
    /// The change was applied, along with any buffered changes that it unblocked.
    Applied,
    /// The record already has the change.
    Duplicate,
    /// The change is buffered until the record's create, all its dependencies and the label in its stamp have arrived.
    Waiting,
    /// The change was not buffered, because the buffer is full or because it is sealed and the create is missing.
    ///
    /// Apply it again after [`Record::missing`] or [`Record::label`] has changed.
    Overflow,
    /// The change is invalid or unauthorised, and will never have an effect.
    Rejected(RejectReason),
    /// The change has no effect, but is in the causal graph so that other changes can depend on it.
    Suppressed(SuppressionReason),
}

/// A dependency that a change is waiting for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MissingDependency {
    /// The create of the record.
    Create,
    /// A change that it causally depends on.
    Change(ChangeId),
    /// Any change that gives the alert at least this label, under which a response was written.
    Label(Tlp),
}

/// Reason why an authorised change has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Error)]
pub enum SuppressionReason {
    /// The author's content or history in the section would exceed its limit.
    #[error("the section has reached its limit of changes or bytes")]
    SectionFull,
}

/// The replicated state of one alert, contact or part, built from the changes received so far.
///
/// Cloning is cheap: clones share their sections, and an edit copies only the list of changes of its own section.
#[derive(Clone)]
pub struct Record {
    pub(crate) id: RecordId,
    pub(crate) identity: Option<Identity>,
    pub(crate) sections: BTreeMap<SectionId, Arc<Section>>,
    pub(crate) restrictions: Vec<Restriction>,
}

impl Record {
    /// Creates an empty record.
    #[must_use]
    pub fn new(id: RecordId) -> Record {
        Record {
            id,
            identity: None,
            sections: BTreeMap::new(),
            restrictions: Vec::new(),
        }
    }

    /// Builds a record from changes in any order.
    #[must_use]
    pub fn from_changes<'a>(
        id: RecordId,
        changes: impl IntoIterator<Item = AuthoredChange<'a>>,
    ) -> Record {
        let mut record = Record::new(id);
        record.apply_all(changes);
        record
    }

    /// Applies changes in any order, and buffers as many of those with missing dependencies as fit.
    pub fn apply_all<'a>(&mut self, changes: impl IntoIterator<Item = AuthoredChange<'a>>) {
        let mut rest: Vec<AuthoredChange<'a>> = changes.into_iter().collect();

        // HLC order mostly follows causality, so sorting minimises buffering.
        rest.sort_by_key(|change| (change.hlc, change.id));
        loop {
            let before = rest.len();
            rest.retain(|change| self.apply(*change) == ApplyOutcome::Overflow);
            if rest.is_empty() || rest.len() == before {
                return;
            }
        }
    }

    /// Applies those of `changes` whose dependencies are satisfied.
    ///
    /// Returns the remaining changes, each with its first missing dependency.
    pub fn apply_applicable<'a>(
        &mut self,
        changes: impl IntoIterator<Item = AuthoredChange<'a>>,
    ) -> Vec<(AuthoredChange<'a>, MissingDependency)> {
        let mut rest: Vec<AuthoredChange<'a>> = changes.into_iter().collect();

        // HLC order mostly follows causality, so one pass is usually enough.
        rest.sort_by_key(|change| (change.hlc, change.id));
        loop {
            let before = rest.len();
            rest.retain(|change| {
                let is_blocked = self.missing_dependency(*change).is_some();
                if !is_blocked {
                    self.apply(*change);
                }
                is_blocked
            });

            if rest.len() == before {
                return rest
                    .iter()
                    .filter_map(|change| Some((*change, self.missing_dependency(*change)?)))
                    .collect();
            }
        }
    }

    /// Returns the record id.
    #[must_use]
    pub fn id(&self) -> RecordId {
        self.id
    }

    /// Returns the audience, or `None` if the record is federation-wide or its create is missing.
    #[must_use]
    pub fn audience(&self) -> Option<&Audience> {
        self.identity.as_ref()?.audience.as_ref()
    }

    /// Applies a change, or buffers it if its dependencies are missing.
    pub fn apply(&mut self, authored: AuthoredChange<'_>) -> ApplyOutcome {
        let verdict = match authored.change {
            Change::Create(create) => self.apply_create(authored, create),
            Change::Edit(edit) => self.apply_edit(authored, edit),
            Change::Open(_)
            | Change::Tombstone(_)
            | Change::Withdrawal(_)
            | Change::Unknown { .. } => Err(RejectReason::NotRecordChange),
        };

        if let Some(core) = self.sections.get(&SectionId::Core) {
            self.restrictions
                .retain(|restriction| !core.graph.contains(&restriction.change));
        }
        verdict.unwrap_or_else(ApplyOutcome::Rejected)
    }

    fn apply_create(
        &mut self,
        authored: AuthoredChange<'_>,
        create: &Create,
    ) -> Result<ApplyOutcome, RejectReason> {
        let identity = Identity::from_create(self.id, authored.author, create)?;
        if self.has_or_buffers(SectionId::Core, &authored.id) {
            return Ok(ApplyOutcome::Duplicate);
        }

        let schema = SectionSchema::of(identity.kind, SectionId::Core);
        if self.identity.is_none() {
            self.drop_unauthorised_waiting(&identity);
            self.identity = Some(identity.clone());
        }

        let body = SectionChange {
            author: authored.author,
            origin: authored.origin,
            hlc: authored.hlc,
            deps: Vec::new(),
            seen: Seen::default(),
            stamp: None,
            ops: create.ops.clone(),
            kind: ChangeKind::Create,
            initiator: create.initiator,
            is_flash: authored.class == Class::Flash,
        };
        let verdict = self
            .section(SectionId::Core)
            .add(&identity, schema, None, authored.id, body);
        self.apply_waiting();

        Ok(verdict)
    }

    fn apply_edit(
        &mut self,
        authored: AuthoredChange<'_>,
        edit: &Edit,
    ) -> Result<ApplyOutcome, RejectReason> {
        authority::check_edit(self.id, authored.author, edit)?;
        match &self.identity {
            Some(identity) => identity.allows_edit(authored.author, edit)?,
            // Until the change that creates it arrives, a record is stored unencrypted, so it must not buffer sealed
            // changes.
            None if edit.audience.is_some() => return Ok(ApplyOutcome::Overflow),
            None => {}
        }

        if self.has_or_buffers(edit.section, &authored.id) {
            return Ok(ApplyOutcome::Duplicate);
        }

        let body = SectionChange {
            is_flash: authored.class == Class::Flash,
            ..SectionChange::of_edit(authored.author, authored.origin, authored.hlc, edit.clone())
        };
        let label = self.label();
        let section = Arc::make_mut(self.sections.entry(edit.section).or_default());
        let Some(identity) = &self.identity else {
            return Ok(section.buffer(authored.id, body));
        };

        let schema = SectionSchema::of(identity.kind, edit.section);
        let verdict = section.add(identity, schema, label, authored.id, body);
        if self.waiting_count() > 0 && self.label() > label {
            self.apply_waiting();
        }

        Ok(verdict)
    }

    fn has_or_buffers(&self, section: SectionId, id: &ChangeId) -> bool {
        self.sections
            .get(&section)
            .is_some_and(|section| section.has_or_buffers(id))
    }

    fn section(&mut self, id: SectionId) -> &mut Section {
        Arc::make_mut(self.sections.entry(id).or_default())
    }

    /// Drops the buffered changes that turn out to be unauthorised once the create has defined the writers.
    fn drop_unauthorised_waiting(&mut self, identity: &Identity) {
        for (id, section) in &mut self.sections {
            Arc::make_mut(section).waiting.retain(|_, body| {
                identity.audience.is_none() && identity.allows(body.author, *id).is_ok()
            });
        }
        self.sections
            .retain(|_, section| !section.waiting.is_empty());
    }

    /// Applies the buffered changes that were waiting only for the create or for a label.
    pub(crate) fn apply_waiting(&mut self) {
        let Some(identity) = &self.identity else {
            return;
        };

        let label = self.label();
        for (id, section) in &mut self.sections {
            if !section.waiting.is_empty() {
                let schema = SectionSchema::of(identity.kind, *id);
                Arc::make_mut(section).apply_ready(identity, schema, label);
            }
        }
    }

    /// Returns the first missing dependency of a change.
    ///
    /// Returns `None` if the change would be applied, is a duplicate, or would be rejected.
    #[must_use]
    pub fn missing_dependency(&self, authored: AuthoredChange<'_>) -> Option<MissingDependency> {
        let Change::Edit(edit) = authored.change else {
            return None;
        };

        authority::check_edit(self.id, authored.author, edit).ok()?;
        let Some(identity) = &self.identity else {
            return Some(MissingDependency::Create);
        };

        identity.allows_edit(authored.author, edit).ok()?;
        if self.contains(edit.section, &authored.id) {
            return None;
        }

        if let Some(stamp) = edit.stamp
            && Some(stamp) > self.label()
        {
            return Some(MissingDependency::Label(stamp));
        }

        let missing = edit
            .deps
            .iter()
            .find(|dep| !self.contains(edit.section, dep));
        missing.map(|dep| MissingDependency::Change(*dep))
    }

    /// Returns why a change is suppressed, or `None` if it took effect or is not in the section.
    #[must_use]
    pub fn suppression_reason(
        &self,
        section: SectionId,
        change: &ChangeId,
    ) -> Option<SuppressionReason> {
        let graph = &self.sections.get(&section)?.graph;
        graph.nodes[graph.find(change)?].suppression
    }

    /// Builds a person's edit of `section` that follows all changes of this record.
    ///
    /// The edit depends only on changes of the editor's own member, so it stays valid if another member removes its
    /// changes. So that its content keeps the current label, an edit of the core repeats one that another member has
    /// assigned, and a response is stamped with it. The edit preserves what this version cannot read.
    ///
    /// # Errors
    /// Returns the reason why the edit would be suppressed, so that the caller can avoid writing it.
    pub fn new_edit(
        &self,
        editor: Editor,
        section: SectionId,
        ops: Vec<Op>,
    ) -> Result<Edit, SuppressionReason> {
        let record = self.id;
        let audience = self.audience().cloned();
        let initiator = Initiator::Person;
        let mut edit = Edit {
            record,
            section,
            deps: Vec::new(),
            seen: Seen::default(),
            stamp: self.stamp_for(section, &ops),
            ops,
            initiator,
            audience,
        };

        let (Some(identity), Some(state)) = (&self.identity, self.sections.get(&section)) else {
            return Ok(edit);
        };

        (edit.deps, edit.seen) = state.context_for_edit(
            editor,
            section == SectionId::Core && identity.writers.len() > 1,
        );

        let schema = SectionSchema::of(identity.kind, section);
        if self.is_newer_in(section) {
            edit.ops = preservation::preserve(identity, schema, state, edit.ops);
        }

        // Two nodes can import one item with different labels, so only a create with a nonce is known to be the only one.
        let guaranteed = match identity.id_seed {
            IdSeed::Nonce(_) => state.graph.first_label(),
            IdSeed::External(_) => Some(Tlp::Clear),
        };
        let restricted = self
            .restrictions
            .iter()
            .filter_map(|restriction| restriction.label);
        let by_others =
            restricted.chain(state.graph.label_set_by_others(editor.member, guaranteed));
        if let Some(label) = by_others.max()
            && section == SectionId::Core
            && assigned_label(schema, ChangeKind::Edit, &edit.ops) < Some(label)
        {
            edit.ops.push(Op::Set {
                field: TLP.to_owned(),
                value: preservation::label_to_repeat(&state.graph, label),
            });
        }

        let change =
            SectionChange::of_edit(editor.member, editor.node, Hlc::default(), edit.clone());
        let fits = state.admits(identity, schema, &change);
        if fits {
            Ok(edit)
        } else {
            Err(SuppressionReason::SectionFull)
        }
    }

    /// Returns whether `section` has content that this version cannot read in full. In an unknown section, only the
    /// changes of the record's writers count.
    #[must_use]
    pub fn is_newer_in(&self, section: SectionId) -> bool {
        let (Some(identity), Some(state)) = (&self.identity, self.sections.get(&section)) else {
            return false;
        };
        if section == SectionId::Unknown {
            let mut changes = state.graph.applied();
            return changes.any(|node| identity.writers.contains(&node.author));
        }

        project::projected(self.id, identity, section, state).is_newer()
    }

    /// Returns the members that have used [`SECTION_WARNING_PERCENT`] or more of a section limit, with their percentage.
    #[must_use]
    pub fn members_near_limit(&self) -> BTreeMap<MemberCode, u8> {
        let mut members = BTreeMap::new();
        for graph in self.sections.values().map(|section| &section.graph) {
            let heads = graph
                .member_heads()
                .into_iter()
                .map(|head| &graph.nodes[head]);
            for head in heads {
                if head.usage.percent() >= SECTION_WARNING_PERCENT {
                    let percent: &mut u8 = members.entry(head.author).or_default();
                    *percent = u8::try_from(head.usage.percent())
                        .unwrap_or(u8::MAX)
                        .max(*percent);
                }
            }
        }

        members
    }

    /// Returns the length of the core section's history, as counted towards its limit for the member that has used most.
    ///
    /// Concurrent changes count together only once a later change follows them all.
    #[must_use]
    pub fn history_len(&self) -> usize {
        let core = self.sections.get(&SectionId::Core);
        let nodes = core.into_iter().flat_map(|core| core.graph.iter());
        nodes.map(|node| node.usage.history).max().unwrap_or(0)
    }

    /// Returns the sorted heads of a section: the changes that no other change follows.
    #[must_use]
    pub fn heads(&self, section: SectionId) -> Vec<ChangeId> {
        self.sections
            .get(&section)
            .map(|section| section.graph.heads())
            .unwrap_or_default()
    }

    /// Returns the newest heads of a section, up to the limit on the dependencies of one change.
    ///
    /// They can belong to any member. Nodes write their own edits with [`Record::new_edit`] instead.
    #[must_use]
    pub fn deps_for_edit(&self, section: SectionId) -> Vec<ChangeId> {
        let heads = self.heads(section);
        let nodes = self
            .sections
            .get(&section)
            .into_iter()
            .flat_map(|section| section.graph.iter());
        Section::newest_deps(nodes.filter(|node| heads.binary_search(&node.id).is_ok()))
    }

    /// Returns the sorted ids of the missing changes that buffered changes depend on. Empty if only the create is
    /// missing.
    #[must_use]
    pub fn missing(&self) -> Vec<ChangeId> {
        let mut missing: Vec<ChangeId> = self
            .sections
            .values()
            .flat_map(|section| {
                let deps = section.waiting.values().flat_map(|body| &body.deps);
                deps.filter(|dep| !section.has_or_buffers(dep))
            })
            .copied()
            .collect();
        missing.sort_unstable();
        missing.dedup();
        missing
    }

    /// Returns the ids of the changes that have taken effect.
    #[must_use]
    pub fn applied_changes(&self) -> BTreeSet<ChangeId> {
        self.sections
            .values()
            .flat_map(|section| section.graph.applied())
            .map(|node| node.id)
            .collect()
    }

    /// Returns whether a change is in a section's causal graph, either applied or suppressed.
    #[must_use]
    pub fn contains(&self, section: SectionId, change: &ChangeId) -> bool {
        self.sections
            .get(&section)
            .is_some_and(|section| section.graph.contains(change))
    }

    /// Returns whether no person has changed the core section, apart from its label.
    #[must_use]
    pub fn is_automatic(&self) -> bool {
        let core = self.sections.get(&SectionId::Core);
        core.is_none_or(|core| {
            core.graph
                .applied()
                .all(|node| node.initiator.is_automatic() || node.only_relabels())
        })
    }

    /// Returns the label with which the record was created, or `None` while the create is missing.
    #[must_use]
    pub fn first_label(&self) -> Option<Tlp> {
        self.sections.get(&SectionId::Core)?.graph.first_label()
    }

    /// Returns the label that an alert had when it was ended, or `None` if no change has ended it.
    #[must_use]
    pub fn label_at_ending(&self) -> Option<Tlp> {
        self.sections.get(&SectionId::Core)?.graph.label_at_ending()
    }

    /// Returns the label that an alert had when it was readdressed to `copy`, or for the first time if `copy` is `None`.
    /// Returns its current label until that change has arrived.
    #[must_use]
    pub fn label_at_replacement(&self, copy: Option<&Record>) -> Option<Tlp> {
        let copy = copy.and_then(|copy| copy.sections.get(&SectionId::Core));
        let core = self.sections.get(&SectionId::Core)?;
        core.graph
            .label_at_replacement(copy.map(|copy| &copy.graph))
    }

    /// Returns whether a change has assigned a label that this version does not know, which counts as TLP:RED.
    #[must_use]
    pub fn has_unknown_label(&self) -> bool {
        let core = self.sections.get(&SectionId::Core);
        core.is_some_and(|core| core.graph.applied().any(|node| node.has_unknown_label()))
    }

    /// Returns the concurrent statuses of an alert, including those of imports, which the view hides behind a person's.
    #[must_use]
    pub fn concurrent_statuses(&self) -> Vec<AlertStatus> {
        let Some(core) = self.sections.get(&SectionId::Core) else {
            return Vec::new();
        };

        let latest = core.graph.latest_statuses().into_iter();
        latest.map(|(_, status)| status).collect()
    }

    /// Returns whether a change is in the causal graph of any section.
    #[must_use]
    pub fn has_change(&self, change: &ChangeId) -> bool {
        self.sections
            .values()
            .any(|section| section.graph.contains(change))
    }

    /// Returns the number of buffered changes.
    #[must_use]
    pub fn waiting_count(&self) -> usize {
        self.sections
            .values()
            .map(|section| section.waiting.len())
            .sum()
    }

    /// Returns the number of applied and suppressed changes.
    #[must_use]
    pub fn change_count(&self) -> usize {
        self.sections
            .values()
            .map(|section| section.graph.nodes.len())
            .sum()
    }

    /// Returns the approximate memory in bytes that the record uses once its view has been built.
    #[must_use]
    pub fn weight(&self) -> usize {
        let mut bytes = self.sections.len() * SECTION_OVERHEAD_BYTES;
        for node in self
            .sections
            .values()
            .flat_map(|section| section.graph.iter())
        {
            bytes += size_of::<Node>() + size_of_val(&node.writes[..]);
            for write in &node.writes {
                bytes += write.outline.as_deref().map_or(0, size_of_val);
                if write.current.is_some() {
                    // A value is held as it was written, in parsed form, and possibly as JSON.
                    bytes += size_of::<CurrentValue>() + 3 * write.bytes as usize;
                }
            }
        }

        bytes
    }

    /// Returns the changes to the core section that the author of `change` had seen, or nothing if it is unknown.
    #[must_use]
    pub fn causal_past(&self, change: &ChangeId) -> BTreeSet<ChangeId> {
        let Some(core) = self.sections.get(&SectionId::Core) else {
            return BTreeSet::new();
        };

        let node = core.graph.iter().find(|node| node.id == *change);
        let past = core.graph.past_of(node);
        core.graph.marked(&past).map(|node| node.id).collect()
    }

    /// Returns the view of a part and the highest usage among its writers, or `None` if the record is not a part.
    ///
    /// Only its alert knows the label that it is `listed_under`: see [`Record::part_labels`].
    #[must_use]
    pub fn stored_part(&self, listed_under: Tlp) -> Option<StoredPart> {
        let View::Part(view) = self.view()? else {
            return None;
        };

        let graph = &self.sections.get(&SectionId::Core)?.graph;
        let heads = graph.member_heads();
        let writes = graph.iter().flat_map(|node| &node.writes);
        let current = writes.filter(|write| write.current.is_some());
        let mut part = StoredPart {
            view: *view,
            bytes: current.map(|write| write.bytes as usize).sum(),
            history: self.history_len(),
            listed_under,
        };

        // The exact count sorts the whole history, so it is made only after concurrent changes.
        if heads.len() == 1 {
            return Some(part);
        }

        for writer in &part.view.writers {
            let (usage, _) = graph.usage(*writer, &heads);
            part.bytes = part.bytes.max(usage.bytes);
            part.history = part.history.max(usage.history);
        }

        Some(part)
    }

    /// Returns the materialised view, or `None` while the create is missing.
    #[must_use]
    pub fn view(&self) -> Option<View> {
        let mut view = project::view(self.id, self.identity.as_ref()?, &self.sections)?;
        for restriction in &self.restrictions {
            restriction.apply(&mut view);
        }
        Some(view)
    }
}
