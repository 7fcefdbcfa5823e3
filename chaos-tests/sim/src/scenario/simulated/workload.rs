//! The simulated workload (new alerts, edits, raised labels and cancellations) and the measurement of write latency.

use std::collections::BTreeMap;

use vatra_core::local::LocalOp;
use vatra_protocol::{Class, RecordId};
use vatra_schema::draft::AlertDraft;
use vatra_schema::enums::{AlertKind, Sector, Severity, Tlp};
use vatra_schema::{Create, record_id};

use crate::rng::SimRng;
use crate::scenario::format::verbs::Action;
use crate::scenario::simulated::simulation::{Simulation, Task};
use crate::scenario::timings::Sample;
use crate::scenario::trace;
use crate::workload;

/// Number of sealed alerts that a node discusses at a time.
const DISCUSSED_ALERTS: usize = 2;

/// State of the workload, including the writes that await a response.
pub struct WorkloadState {
    rng: SimRng,
    /// Decides the discussions of sealed alerts, so that they do not shift the other choices of a kept seed.
    discussion_rng: SimRng,
    number: u64,
    pending: Vec<Pending>,
    is_over: bool,
    /// Latencies of the completed writes.
    pub latencies: Vec<Sample>,
    /// Record IDs of the replayed alerts, by their number in the trace.
    replayed: BTreeMap<usize, RecordId>,
    /// Number of writes whose node went down before responding.
    pub interrupted: u64,
}

struct Pending {
    node: usize,
    run: u64,
    token: u64,
    at_us: u64,
}

impl WorkloadState {
    /// Creates the initial workload state for `seed`.
    #[must_use]
    pub fn new(seed: u64) -> WorkloadState {
        WorkloadState {
            rng: SimRng::new(seed, "people"),
            discussion_rng: SimRng::new(seed, "discussions"),
            number: 0,
            pending: Vec::new(),
            is_over: false,
            latencies: Vec::new(),
            replayed: BTreeMap::new(),
            interrupted: 0,
        }
    }
}

impl Simulation {
    /// Schedules the first random write and all events of the trace.
    pub fn start_workload(&mut self) {
        self.schedule_write();
        for event in trace::events(&self.scenario).unwrap_or_default() {
            self.schedule(event.at_ms, Task::Replay(event));
        }
    }

    /// Replays a trace event. Retries every 100 ms until the node can write and, for an edit, shows the alert.
    pub(super) fn replay(&mut self, event: trace::Event) {
        let node = self
            .index(&self.scenario.mesh.nodes[event.node])
            .unwrap_or_default();
        let op = match self.work.replayed.get(&event.alert) {
            _ if !self.can_write(node) => None,
            None if event.is_issue => {
                let body = self.work.rng.hex_digits(event.bytes);
                let nonce = self.work.rng.nonce();
                let create = Box::new(self.create(node, Class::Priority, body, nonce, None));
                self.work.replayed.insert(
                    event.alert,
                    record_id(self.world.nodes[node].site.member, &create),
                );

                Some(LocalOp::Create {
                    create,
                    parts: Vec::new(),
                    class: Class::Priority,
                })
            }
            alert => alert
                .copied()
                .and_then(|alert| self.edit_of(node, alert, false)),
        };

        let Some(op) = op else {
            return self.schedule(self.world.now_ms() + 100, Task::Replay(event));
        };

        self.work.number += 1;
        self.count("replayed", 1);
        self.submit(node, op);
    }

    /// Stops the random writes.
    pub fn stop_workload(&mut self) {
        self.work.is_over = true;
    }

    fn schedule_write(&mut self) {
        if let Some(interval) = self.scenario.workload.alerts.interval() {
            let wait = self.work.rng.below(2 * interval.ms().max(1) + 1);
            let at = self.world.now_ms() + wait;
            self.schedule(at, Task::Write);
        }
    }

    /// Performs a write on a random node and schedules the next one.
    pub(super) fn write_next(&mut self) {
        if self.work.is_over {
            return;
        }

        let writable: Vec<usize> = (0..self.names.len())
            .filter(|node| self.can_write(*node))
            .collect();
        if let Some(node) = self.work.rng.pick(&writable).copied() {
            self.write(node);
            self.discuss_sealed_alert(node);
        }
        self.schedule_write();
    }

    /// Sometimes responds to a sealed alert at `node` or, as its owner, raises its label by one step.
    fn discuss_sealed_alert(&mut self, node: usize) {
        let rng = &mut self.work.discussion_rng;
        if !rng.hits(self.scenario.workload.sealed) {
            return;
        }

        // A response can overtake a raise only if both concern the same alert, so all nodes choose among a few.
        let active = self.world.monitor.subscribers[node].active().iter();
        let sealed = active.filter(|(_, summary)| summary.is_sealed);
        let discussed = Vec::from_iter(sealed.take(DISCUSSED_ALERTS));
        let Some(&(&record, summary)) = rng.pick(&discussed) else {
            return;
        };

        let member = self.world.nodes[node].site.member;
        let stricter = Tlp::ALL.iter().find(|label| **label > summary.tlp);
        let op = match stricter {
            Some(label) if summary.owner == member && rng.permille(600) => {
                workload::raise(record, *label)
            }
            _ => workload::respond(record, member, self.work.number),
        };
        self.submit(node, op);
    }

    /// Returns whether `node` is a running, honest member that may write.
    #[must_use]
    pub fn can_write(&self, node: usize) -> bool {
        self.world.nodes[node].is_running()
            && self.writers[node]
            && self.members[node]
            && self.world.is_honest(node)
    }

    /// Performs one random write on `node`.
    pub fn write(&mut self, node: usize) {
        self.work.number += 1;
        let op = self.next_op(node);
        self.submit(node, op);
    }

    fn submit(&mut self, node: usize, op: LocalOp) {
        self.count("writes", 1);
        let token = self.world.nodes[node].next_token;
        let run = self.world.nodes[node].run;
        let at_us = self.world.now_ms() * 1_000;
        self.world.publish_op(node, op);
        self.work.pending.push(Pending {
            node,
            run,
            token,
            at_us,
        });

        if self.work.pending.len() == 1 {
            let at = self.world.now_ms() + 1;
            self.schedule(at, Task::PollWrites);
        }
    }

    /// Records the latency of completed writes. The polling interval grows with the age of the newest pending write.
    pub(super) fn poll_writes(&mut self) {
        let now_us = self.world.now_ms() * 1_000;
        let mut still_pending = Vec::new();
        for pending in std::mem::take(&mut self.work.pending) {
            let node = &self.world.nodes[pending.node];
            if node.run != pending.run || node.core.is_none() {
                self.work.interrupted += 1;
                continue;
            }

            if !node.pending.contains(&pending.token) {
                self.work.latencies.push(Sample {
                    at_us: pending.at_us,
                    latency_us: now_us - pending.at_us,
                });
                continue;
            }

            still_pending.push(pending);
        }

        self.work.pending = still_pending;

        if let Some(youngest) = self.work.pending.iter().map(|pending| pending.at_us).max() {
            let wait_ms = ((now_us - youngest) / 8_000).max(1);
            let at = self.world.now_ms() + wait_ms;
            self.schedule(at, Task::PollWrites);
        }
    }

    /// Chooses the next operation on `node`: an update, a cancellation or a new alert.
    fn next_op(&mut self, node: usize) -> LocalOp {
        let updates = self.scenario.workload.updates;
        let retracts = self.scenario.workload.retracts;
        let roll = self.work.rng.below(1_000_000);
        let edited = if roll < updates.0 {
            self.edit(node, false)
        } else if roll < updates.0 + retracts.0 {
            self.edit(node, true)
        } else {
            None
        };
        edited.unwrap_or_else(|| self.alert(node))
    }

    fn alert(&mut self, node: usize) -> LocalOp {
        let size = self.scenario.workload.size.sample(&mut self.work.rng);
        let class = workload::class(&mut self.work.rng);
        let nonce = self.work.rng.nonce();
        let is_sealed = self.work.rng.hits(self.scenario.workload.sealed);
        let reader = is_sealed
            .then(|| self.work.rng.below(self.names.len() as u64) as usize)
            .filter(|reader| self.members[*reader]);
        self.count("sealed", u64::from(reader.is_some()));

        let create = self.create(node, class, "x".repeat(size), nonce, reader);
        LocalOp::Create {
            create: Box::new(create),
            parts: Vec::new(),
            class,
        }
    }

    /// Builds a new alert for the node's member, sealed for `reader` if one is given. Every second sealed alert is also
    /// for the node after that one.
    fn create(
        &self,
        node: usize,
        class: Class,
        body: String,
        nonce: [u8; 16],
        reader: Option<usize>,
    ) -> Create {
        let severity = match class {
            Class::Flash => Severity::Extreme,
            Class::FollowUp | Class::Priority => Severity::Moderate,
            Class::Routine | Class::Bulk => Severity::Minor,
        };

        let title = format!("Alert {} of {}", self.work.number, self.names[node]);
        let mut draft = AlertDraft::new(
            AlertKind::Incident,
            title,
            severity,
            vec![Sector::Energy],
            workload::unsealed_label(self.work.number),
        );
        draft.class = Some(class);
        draft.body = Some(body);

        if let Some(reader) = reader {
            let mut readers = vec![node, reader];
            let third = (reader + 1) % self.names.len();
            if self.work.number.is_multiple_of(2) && self.members[third] {
                readers.push(third);
            }

            let member_of = |node: usize| self.world.nodes[node].site.member.to_string();
            draft.tlp = Tlp::Amber;
            draft.audience = Some(readers.into_iter().map(member_of).collect());
        }

        draft
            .into_create(self.world.nodes[node].site.member, nonce)
            .expect("sizes are validated when the scenario is loaded")
    }

    /// Performs a `write` step on `node`. The alert texts are random, so that they do not compress unrealistically.
    pub(super) fn write_alerts(&mut self, node: usize, action: &Action) {
        let Action::Write {
            alerts,
            class,
            size,
            within,
            ..
        } = action
        else {
            return;
        };

        if !self.can_write(node) {
            return;
        }

        let mut rng = self.step_rng(action);
        let class = class.unwrap_or(Class::Routine);
        let size = usize::try_from(size.map_or(300, |size| size.0)).unwrap_or(0);
        let owner = self.world.nodes[node].site.member;
        let mut written = Vec::new();
        for _ in 0..alerts.map_or(1, |count| count.0) {
            self.work.number += 1;
            self.count("writes", 1);
            let create = self.create(node, class, rng.hex_digits(size), rng.nonce(), None);
            written.push(record_id(owner, &create));
            self.world.publish_op(
                node,
                LocalOp::Create {
                    create: Box::new(create),
                    parts: Vec::new(),
                    class,
                },
            );
        }

        if let Some(within) = within {
            self.expect_visible(written, within.low);
        }
    }

    /// Builds an edit of a random alert on `node`: a change to its core if the member owns it, and a response
    /// otherwise.
    fn edit(&mut self, node: usize, retracts: bool) -> Option<LocalOp> {
        let chosen = self
            .work
            .rng
            .pick(&self.world.nodes[node].oracle.ids())
            .copied()?;
        self.edit_of(node, chosen, retracts)
    }

    fn edit_of(&mut self, node: usize, chosen: RecordId, retracts: bool) -> Option<LocalOp> {
        let state = &self.world.nodes[node];
        let number = self.work.number;
        workload::edit(
            &mut self.work.rng,
            state.site.member,
            &state.oracle,
            chosen,
            number,
            Some(retracts),
        )
    }
}
