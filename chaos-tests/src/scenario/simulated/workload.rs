//! What people do all day: new alerts, edits, cancellations; and how long each write takes.

use std::collections::BTreeMap;

use vatra_model::draft::AlertDraft;
use vatra_model::schema::enums::{AlertKind, Sector, Severity, Tlp};
use vatra_model::{Class, Create, RecordId, record_id};
use vatra_node::core::local::LocalOp;

use crate::scenario::format::verbs::Action;
use crate::scenario::simulated::simulation::{Stage, Todo};
use crate::scenario::timings::Sample;
use crate::scenario::trace;
use crate::sim::rng::Chance;
use crate::sim::workload;

/// What is written, and what waits for its answer.
pub struct Work {
    chance: Chance,
    number: u64,
    pending: Vec<Pending>,
    is_over: bool,
    /// Times from writes to their answers.
    pub answered: Vec<Sample>,
    /// The alerts of a trace, by their numbers.
    replayed: BTreeMap<usize, RecordId>,
    /// Writes whose node went down before it answered.
    pub unanswered: u64,
}

struct Pending {
    node: usize,
    run: u64,
    token: u64,
    at_us: u64,
}

impl Work {
    /// Nothing is done yet.
    #[must_use]
    pub fn new(seed: u64) -> Work {
        Work {
            chance: Chance::new(seed, "people"),
            number: 0,
            pending: Vec::new(),
            is_over: false,
            answered: Vec::new(),
            replayed: BTreeMap::new(),
            unanswered: 0,
        }
    }
}

impl Stage {
    /// People begin to write.
    pub fn begin_work(&mut self) {
        self.write_later();
        for event in trace::events(&self.scenario).unwrap_or_default() {
            self.later(event.at_ms, Todo::Replay(event));
        }
    }

    /// Somebody does what a trace says, as soon as the node runs and shows the alert.
    pub(super) fn replay(&mut self, event: trace::Event) {
        let node = self.index(&self.scenario.mesh.nodes[event.node]).unwrap_or_default();
        let deed = match self.work.replayed.get(&event.alert) {
            _ if !self.can_write(node) => None,
            None if event.is_issue => {
                let (body, nonce) = (self.work.chance.digits(event.bytes), self.work.chance.nonce());
                let create = Box::new(self.create(node, Class::Priority, body, nonce, None));
                self.work.replayed.insert(event.alert, record_id(self.world.nodes[node].site.member, &create));
                Some(LocalOp::Create { create, parts: Vec::new(), class: Class::Priority })
            }
            alert => alert.copied().and_then(|alert| self.edit_of(node, alert, false)),
        };
        let Some(deed) = deed else { return self.later(self.world.now_ms() + 100, Todo::Replay(event)) };
        self.work.number += 1;
        self.count("replayed", 1);
        self.submit(node, deed);
    }

    /// People stop.
    pub fn end_work(&mut self) {
        self.work.is_over = true;
    }

    fn write_later(&mut self) {
        if let Some(interval) = self.scenario.workload.alerts.interval() {
            let wait = self.work.chance.below(2 * interval.ms().max(1) + 1);
            let at = self.world.now_ms() + wait;
            self.later(at, Todo::Write);
        }
    }

    /// Somebody somewhere writes, and somebody else will later.
    pub(super) fn write_next(&mut self) {
        if self.work.is_over {
            return;
        }
        let able: Vec<usize> = (0..self.names.len()).filter(|node| self.can_write(*node)).collect();
        if let Some(node) = self.work.chance.pick(&able).copied() {
            self.write(node);
        }
        self.write_later();
    }

    /// Whether people at a node can write.
    #[must_use]
    pub fn can_write(&self, node: usize) -> bool {
        self.world.nodes[node].is_running() && self.writers[node] && self.members[node] && self.world.is_honest(node)
    }

    /// Somebody at a node writes.
    pub fn write(&mut self, node: usize) {
        self.work.number += 1;
        let deed = self.deed(node);
        self.submit(node, deed);
    }

    fn submit(&mut self, node: usize, deed: LocalOp) {
        self.count("writes", 1);
        let (token, run) = (self.world.nodes[node].next_token, self.world.nodes[node].run);
        let at_us = self.world.now_ms() * 1_000;
        self.world.publish_op(node, deed);
        self.work.pending.push(Pending { node, run, token, at_us });
        if self.work.pending.len() == 1 {
            let at = self.world.now_ms() + 1;
            self.later(at, Todo::Answers);
        }
    }

    /// Looks which writes have been answered: the longer one waits, the less often.
    pub(super) fn look_for_answers(&mut self) {
        let now_us = self.world.now_ms() * 1_000;
        let mut waits = Vec::new();
        for pending in std::mem::take(&mut self.work.pending) {
            let node = &self.world.nodes[pending.node];
            if node.run != pending.run || node.core.is_none() {
                self.work.unanswered += 1;
                continue;
            }
            if !node.pending.contains(&pending.token) {
                self.work.answered.push(Sample { at_us: pending.at_us, took_us: now_us - pending.at_us });
                continue;
            }
            waits.push(pending);
        }
        self.work.pending = waits;
        if let Some(youngest) = self.work.pending.iter().map(|pending| pending.at_us).max() {
            let wait_ms = ((now_us - youngest) / 8_000).max(1);
            let at = self.world.now_ms() + wait_ms;
            self.later(at, Todo::Answers);
        }
    }

    /// What somebody at a node does next.
    fn deed(&mut self, node: usize) -> LocalOp {
        let (updates, retracts) = (self.scenario.workload.updates, self.scenario.workload.retracts);
        let draw = self.work.chance.below(1_000_000);
        let edited = if draw < updates.0 {
            self.edit(node, false)
        } else if draw < updates.0 + retracts.0 {
            self.edit(node, true)
        } else {
            None
        };
        edited.unwrap_or_else(|| self.alert(node))
    }

    fn alert(&mut self, node: usize) -> LocalOp {
        let size = self.scenario.workload.size.draw(&mut self.work.chance);
        let class = workload::class(&mut self.work.chance);
        let nonce = self.work.chance.nonce();
        let is_sealed = self.work.chance.hits(self.scenario.workload.sealed);
        let reader = is_sealed
            .then(|| self.work.chance.below(self.names.len() as u64) as usize)
            .filter(|reader| self.members[*reader]);
        self.count("sealed", u64::from(reader.is_some()));
        let create = self.create(node, class, "x".repeat(size), nonce, reader);
        LocalOp::Create { create: Box::new(create), parts: Vec::new(), class }
    }

    /// A new alert of a node's member, for everybody or for one reader.
    fn create(&self, node: usize, class: Class, body: String, nonce: [u8; 16], reader: Option<usize>) -> Create {
        let severity = match class {
            Class::Flash => Severity::Extreme,
            Class::Priority => Severity::Moderate,
            Class::Routine | Class::Bulk => Severity::Minor,
        };
        let title = format!("Alert {} of {}", self.work.number, self.names[node]);
        let mut draft = AlertDraft::new(AlertKind::Incident, title, severity, vec![Sector::Energy], Tlp::Green);
        draft.class = Some(class);
        draft.body = Some(body);
        if let Some(reader) = reader {
            (draft.tlp, draft.audience) =
                (Tlp::Amber, Some([node, reader].map(|node| self.world.nodes[node].site.member.to_string()).into()));
        }
        draft.into_create(self.world.nodes[node].site.member, nonce).expect("sizes were checked with the file")
    }

    /// Somebody at a node writes what a step says; their texts do not compress to nothing.
    pub(super) fn write_alerts(&mut self, node: usize, action: &Action) {
        let Action::Write { alerts, class, size, within, .. } = action else { return };
        if !self.can_write(node) {
            return;
        }
        let mut chance = self.own_chance(action);
        let class = class.unwrap_or(Class::Routine);
        let size = usize::try_from(size.map_or(300, |size| size.0)).unwrap_or(0);
        let owner = self.world.nodes[node].site.member;
        let mut written = Vec::new();
        for _ in 0..alerts.map_or(1, |count| count.0) {
            self.work.number += 1;
            self.count("writes", 1);
            let create = self.create(node, class, chance.digits(size), chance.nonce(), None);
            written.push(record_id(owner, &create));
            self.world.publish_op(node, LocalOp::Create { create: Box::new(create), parts: Vec::new(), class });
        }
        if let Some(within) = within {
            self.must_show(written, within.low);
        }
    }

    /// An edit of an alert that is shown here: of its core by its owner, an answer by anybody else.
    fn edit(&mut self, node: usize, retracts: bool) -> Option<LocalOp> {
        let chosen = self.work.chance.pick(&self.world.nodes[node].views.ids()).copied()?;
        self.edit_of(node, chosen, retracts)
    }

    fn edit_of(&mut self, node: usize, chosen: RecordId, retracts: bool) -> Option<LocalOp> {
        let (state, number) = (&self.world.nodes[node], self.work.number);
        workload::edit(&mut self.work.chance, state.site.member, &state.views, chosen, number, Some(retracts))
    }
}
