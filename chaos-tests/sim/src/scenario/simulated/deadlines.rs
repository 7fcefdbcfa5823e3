//! Evaluation of step conditions, and the replication deadlines set by `check` and `write` steps.

use std::collections::BTreeSet;

use vatra_protocol::RecordId;

use crate::checks::s1_acknowledged::EntryKey;
use crate::scenario::format::compare::Condition;
use crate::scenario::format::quantity::Span;
use crate::scenario::simulated::counters;
use crate::scenario::simulated::simulation::Simulation;
use crate::scenario::verdict::{LATENCY_TARGET, Violation};

/// A deadline by which `nodes` must store `entries` and show `alerts`.
#[derive(Debug)]
pub(super) struct Deadline {
    nodes: Vec<usize>,
    entries: BTreeSet<EntryKey>,
    alerts: Vec<RecordId>,
    set_ms: u64,
    until_ms: u64,
}

impl Simulation {
    /// Returns whether `condition` holds.
    pub(super) fn condition_holds(&self, condition: &Condition) -> bool {
        let value = match &condition.node {
            Some(name) => {
                let node = self.index(name);
                node.map_or(0, |node| {
                    counters::node_value(self, node, &condition.counter)
                })
            }
            None => counters::value(self, &condition.counter),
        };
        condition.comparison.holds(&value)
    }

    /// Sets a deadline by which each of `nodes` must store every entry that any of them has acknowledged so far.
    pub(super) fn expect_convergence(&mut self, nodes: &[usize], within: Span) {
        let running = nodes.iter().filter(|node| self.is_started(**node));
        let entries = running
            .flat_map(|node| self.world.nodes[*node].acknowledged.iter().copied())
            .collect();
        self.add_deadline(nodes, entries, Vec::new(), within);
    }

    /// Sets a deadline by which `alerts` must be visible on every member node that is running now.
    pub(super) fn expect_visible(&mut self, alerts: Vec<RecordId>, within: Span) {
        let members: Vec<usize> = (0..self.names.len())
            .filter(|node| self.members[*node])
            .collect();
        self.add_deadline(&members, BTreeSet::new(), alerts, within);
    }

    fn add_deadline(
        &mut self,
        nodes: &[usize],
        entries: BTreeSet<EntryKey>,
        alerts: Vec<RecordId>,
        within: Span,
    ) {
        let nodes: Vec<usize> = nodes
            .iter()
            .copied()
            .filter(|node| self.is_started(*node))
            .collect();
        let now = self.world.now_ms();
        self.deadlines.push(Deadline {
            nodes,
            entries,
            alerts,
            set_ms: now,
            until_ms: now + within.ms(),
        });
        self.schedule_poll();
    }

    /// Removes the deadlines that are met, and records a violation for each one that has expired.
    pub(super) fn check_deadlines(&mut self) {
        let now = self.world.now_ms();
        for deadline in std::mem::take(&mut self.deadlines) {
            match self.missing(&deadline) {
                None => {
                    let elapsed = Span((now - deadline.set_ms) * 1_000);
                    let message = if deadline.alerts.is_empty() {
                        "converged"
                    } else {
                        "received the new alerts"
                    };
                    self.log(&format!(
                        "{} {message} after {elapsed}",
                        self.list(&deadline.nodes)
                    ));
                }
                Some(missing) if now >= deadline.until_ms => {
                    let within = Span((deadline.until_ms - deadline.set_ms) * 1_000);
                    let (violated, cause) = if deadline.alerts.is_empty() {
                        ("L2", "a check")
                    } else {
                        (LATENCY_TARGET, "a write")
                    };
                    let message = format!("not replicated within {within} of {cause}: {missing}");
                    self.violations.push(Violation::new(violated, now, message));
                }
                Some(_) => self.deadlines.push(deadline),
            }
        }
    }

    /// Describes the first entry or alert that a node is missing. Nodes that have gone down since are ignored.
    fn missing(&self, deadline: &Deadline) -> Option<String> {
        for &node in deadline.nodes.iter().filter(|node| self.is_started(**node)) {
            let disk = self.world.nodes[node].disk.durable();
            let is_missing = |(log, seq, hash): &&EntryKey| {
                disk.entry(*log, *seq, *hash).is_none() && disk.covers(log, *seq, *hash)
            };
            if let Some((log, seq, _)) = deadline.entries.iter().find(is_missing) {
                return Some(format!("{} is missing {log}/{seq}", self.names[node]));
            }

            let views = &self.world.nodes[node].oracle;
            if let Some(alert) = deadline
                .alerts
                .iter()
                .find(|alert| views.view(alert).is_none())
            {
                return Some(format!("{} does not show alert {alert}", self.names[node]));
            }
        }

        None
    }

    /// Formats the names of `nodes` as a comma-separated list.
    pub(super) fn list(&self, nodes: &[usize]) -> String {
        nodes
            .iter()
            .map(|node| self.names[*node].as_str())
            .collect::<Vec<_>>()
            .join(", ")
    }
}
