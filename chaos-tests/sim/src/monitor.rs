//! Online invariant monitoring: holds the state of each checker during a run and forwards events to it.

use std::collections::{BTreeMap, BTreeSet};

use vatra_protocol::LogId;

use crate::checks::s1_acknowledged::EntryKey;
use crate::checks::{
    l1_local_writes, l3_no_storm, l4_recovery, o1_corruption, p9_priority, r1_memory, r2_disk,
    r3_queues, s6_session, s7_labels, s8_stream, s11_revocation, s13_deletion,
};
use crate::world::World;

/// Interval between runs of the cheap checkers, in microseconds.
const CHECK_INTERVAL_US: u64 = 1_000_000;

/// The state of all stateful checkers. Vectors are indexed by node.
#[derive(Default)]
pub struct Monitor {
    /// L1: pending writes and write latencies.
    pub writes: Vec<l1_local_writes::Writes>,
    /// L3: outgoing traffic in the current second.
    pub loads: Vec<l3_no_storm::Load>,
    /// L3: outstanding requests, by requesting node and peer.
    pub requests: BTreeMap<(usize, usize), l3_no_storm::RequestTracker>,
    /// L4: recovery progress since the last start.
    pub recoveries: Vec<l4_recovery::Recovery>,
    /// P9: the newest entries of each node, and how often a frame had to overtake another.
    pub overtaking: p9_priority::Overtaking,
    /// S6: the alerts that were visible before the last stop.
    pub sessions: Vec<s6_session::Session>,
    /// S7: what clients wrote, and under which labels.
    pub labels: s7_labels::LabelledWrites,
    /// S11: entries past the end of a revoked log, which must be kept as evidence.
    pub evidence: Vec<BTreeSet<EntryKey>>,
    /// S11: the cutoffs that removals and root key replacements were meant to make.
    pub cutoffs: Vec<s11_revocation::IntendedCutoff>,
    /// S11: the logs for which a cutoff was drafted.
    pub retired: BTreeMap<LogId, s11_revocation::RetiredLog>,
    /// S13: what clients requested and nodes acknowledged.
    pub intents: s13_deletion::Intents,
    /// S8: one subscriber per node.
    pub subscribers: Vec<s8_stream::Subscriber>,
    /// S13: peak number of erased or pruned changes on any disk.
    pub hidden_changes_max: usize,
    /// R1: peak bytes buffered by any core.
    pub core_bytes_max: usize,
    /// R3: peak number of frames queued in one direction of any link.
    pub queued_max: usize,
    next_check_us: u64,
}

impl Monitor {
    /// Extends the per-node state to include index `node`.
    pub fn grow(&mut self, node: usize) {
        let count = node + 1;
        self.writes
            .resize_with(count.max(self.writes.len()), Default::default);
        self.loads
            .resize_with(count.max(self.loads.len()), Default::default);
        self.recoveries
            .resize_with(count.max(self.recoveries.len()), Default::default);
        self.evidence
            .resize_with(count.max(self.evidence.len()), Default::default);
        self.sessions
            .resize_with(count.max(self.sessions.len()), Default::default);
        self.subscribers
            .resize_with(count.max(self.subscribers.len()), Default::default);
    }

    pub(crate) fn on_write_started(&mut self, node: usize, token: u64, at: u64) {
        self.writes[node].begin(token, at);
        self.recoveries[node].on_write(at);
    }

    pub(crate) fn on_write_completed(&mut self, node: usize, token: u64) {
        self.writes[node].complete(token);
    }

    /// Restarts the latency timers of the node's pending writes, so that the time until now does not count.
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
    /// Runs the cheap checkers, at most once per virtual second.
    pub(crate) fn run_periodic_checks(&mut self) {
        if self.now_us < self.monitor.next_check_us {
            return;
        }

        self.monitor.next_check_us = self.now_us + CHECK_INTERVAL_US;
        let hidden = self
            .nodes
            .iter()
            .map(|node| node.disk.durable().hidden_changes().len());
        self.monitor.hidden_changes_max = hidden.fold(self.monitor.hidden_changes_max, usize::max);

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

    /// Takes a snapshot of the visible alerts of a node that is about to stop (S6).
    pub(crate) fn snapshot_session(&mut self, node: usize) {
        if self.setup.views && self.nodes[node].core.is_some() {
            let session = &mut self.monitor.sessions[node];
            let stopped = &self.nodes[node];
            session.remember(&stopped.oracle, stopped.disk.durable());
        }
    }

    /// Records the entries that a newer charter leaves past the end of a revoked log. They must stay on the node's disk
    /// (S11).
    pub(crate) fn remember_evidence(&mut self, node: usize) {
        let past_end = self.nodes[node].disk.durable().past_end();
        let keys = past_end.map(|entry| (entry.header().log, entry.header().seq.0, entry.hash()));
        self.monitor.evidence[node].extend(keys);
    }

    /// Checks monotonic reads (invariant S6): compares the alerts that a restarted node shows with those that it showed
    /// before it stopped.
    pub(crate) fn check_start(&mut self, node: usize) {
        let mut violations = Vec::new();
        if self.setup.views {
            let session = &mut self.monitor.sessions[node];
            let started = &self.nodes[node];
            violations.extend(session.compare(node, &started.oracle, started.disk.durable()));
        }
        for message in violations {
            self.violation(message);
        }
    }

    /// Checks the result of the scrub that follows a start (O1).
    pub(crate) fn check_startup_scrub(&mut self, node: usize) {
        for message in o1_corruption::at_start(self, node) {
            self.violation(message);
        }
    }

    /// Discards the session snapshot and the evidence of a node whose store was replaced, because it may have lost
    /// both.
    pub(crate) fn reset_session(&mut self, node: usize) {
        self.monitor.sessions[node] = Default::default();
        self.monitor.evidence[node].clear();
    }
}
