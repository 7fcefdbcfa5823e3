//! What the invariants remember while a world runs. Each keeps its own part; this file hands them what happens.

use std::collections::{BTreeMap, BTreeSet};

use crate::sim::checks::s1_acknowledged::EntryKey;
use crate::sim::checks::{
    l1_local_writes, l3_no_storm, l4_recovery, o1_corruption, r1_memory, r2_disk, r3_queues, s6_session, s8_stream,
};
use crate::sim::world::World;

/// Time between two looks at everything cheap, in microseconds.
const CHECK_INTERVAL_US: u64 = 1_000_000;

/// Everything that is remembered.
#[derive(Default)]
pub struct Monitor {
    /// L1.
    pub writes: Vec<l1_local_writes::Writes>,
    /// L3.
    pub loads: Vec<l3_no_storm::Load>,
    /// L3: what nodes ask others for, by both.
    pub requests: BTreeMap<(usize, usize), l3_no_storm::RequestTracker>,
    /// L4.
    pub recoveries: Vec<l4_recovery::Recovery>,
    /// S6.
    pub sessions: Vec<s6_session::Session>,
    /// S11: what lay past the end of its log, and stays as evidence.
    pub evidence: Vec<BTreeSet<EntryKey>>,
    /// S8.
    pub subscribers: Vec<s8_stream::Subscriber>,
    /// R1: the most bytes that a core held.
    pub core_bytes_max: usize,
    /// R3: the most frames that waited in one direction of a link.
    pub queued_max: usize,
    next_check_us: u64,
}

impl Monitor {
    /// Room for one node more.
    pub fn grow(&mut self, node: usize) {
        let count = node + 1;
        self.writes.resize_with(count.max(self.writes.len()), Default::default);
        self.loads.resize_with(count.max(self.loads.len()), Default::default);
        self.recoveries.resize_with(count.max(self.recoveries.len()), Default::default);
        self.evidence.resize_with(count.max(self.evidence.len()), Default::default);
        self.sessions.resize_with(count.max(self.sessions.len()), Default::default);
        self.subscribers.resize_with(count.max(self.subscribers.len()), Default::default);
    }

    pub(crate) fn on_write_started(&mut self, node: usize, token: u64, at: u64) {
        self.writes[node].begin(token, at);
        self.recoveries[node].on_write(at);
    }

    pub(crate) fn on_write_completed(&mut self, node: usize, token: u64, at: u64) {
        self.writes[node].complete(token, at);
    }

    /// Nobody blames a node for writes that were under way until now.
    pub(crate) fn restart_write_timers(&mut self, node: usize, at: u64) {
        self.writes[node].restart_timers(at);
    }

    pub(crate) fn on_dial(&mut self, a: usize, _b: usize) {
        self.loads[a].dials += 1;
    }

    pub(crate) fn on_frame_sent(&mut self, from: usize, bytes: usize) {
        self.loads[from].bytes += bytes as u64;
        self.loads[from].frames += 1;
    }
}

impl World {
    /// Every second of the world: what is cheap to check is checked.
    pub(crate) fn run_periodic_checks(&mut self) {
        if self.now_us < self.monitor.next_check_us {
            return;
        }
        self.monitor.next_check_us = self.now_us + CHECK_INTERVAL_US;
        let mut violations = l1_local_writes::check(self);
        violations.extend(l3_no_storm::check(self));
        violations.extend(l4_recovery::check(self));
        violations.extend(r1_memory::check(self));
        violations.extend(r2_disk::check(self));
        violations.extend(r3_queues::check(self));
        for message in violations {
            self.violation(message);
        }
    }

    /// A node is about to stop: what it showed is remembered.
    pub(crate) fn snapshot_session(&mut self, node: usize) {
        if self.setup.views && self.nodes[node].core.is_some() {
            let (session, stopped) = (&mut self.monitor.sessions[node], &self.nodes[node]);
            session.remember(&stopped.oracle, stopped.disk.durable().past_end().count());
        }
    }

    /// A node goes by a newer charter: what that leaves past the ends of logs stays on its disk.
    pub(crate) fn remember_evidence(&mut self, node: usize) {
        let past_end = self.nodes[node].disk.durable().past_end();
        let keys = past_end.map(|entry| (entry.header().log, entry.header().seq.0, entry.hash()));
        self.monitor.evidence[node].extend(keys);
    }

    /// A node has started from its disk.
    pub(crate) fn check_start(&mut self, node: usize) {
        let mut violations = Vec::new();
        if self.setup.views {
            let (session, started) = (&mut self.monitor.sessions[node], &self.nodes[node]);
            violations.extend(session.compare(node, &started.oracle, started.disk.durable().past_end().count()));
        }
        violations.into_iter().for_each(|message| self.violation(message));
    }

    /// A node has looked through its store after a start.
    pub(crate) fn check_startup_scrub(&mut self, node: usize) {
        for message in o1_corruption::at_start(self, node) {
            self.violation(message);
        }
    }

    /// A node's store was replaced: what it showed before need not come back by itself.
    pub(crate) fn reset_session(&mut self, node: usize) {
        self.monitor.sessions[node] = Default::default();
        self.monitor.evidence[node].clear();
    }
}
