//! L1: a running node with a working disk answers every well-formed write within a second, whatever is cut.

use std::collections::BTreeMap;

use vatra_node::core::local::LocalError;

use crate::sim::world::World;

/// Time that an answer may take, in microseconds.
pub const RESPONSE_US_MAX: u64 = 1_000_000;
/// Answers of which the time is kept.
const SAMPLES_MAX: usize = 100_000;

/// The writes of one node.
#[derive(Debug, Default)]
pub struct Writes {
    pending: BTreeMap<u64, u64>,
    latencies_us: Vec<u32>,
}

impl Writes {
    /// A write begins.
    pub fn begin(&mut self, token: u64, at: u64) {
        self.pending.insert(token, at);
    }

    /// A write was answered.
    pub fn complete(&mut self, token: u64, at: u64) {
        let Some(started) = self.pending.remove(&token) else { return };
        if self.latencies_us.len() < SAMPLES_MAX {
            self.latencies_us.push(u32::try_from(at - started).unwrap_or(u32::MAX));
        }
    }

    /// What is open is counted from now on only.
    pub fn restart_timers(&mut self, at: u64) {
        self.pending.values_mut().for_each(|started| *started = at);
    }

    /// The process ended: nobody waits any more.
    pub fn clear_pending(&mut self) {
        self.pending.clear();
    }

    /// The time of which so many in a thousand answers took no more, in microseconds.
    #[must_use]
    pub fn quantile_us(&self, permille: usize) -> Option<u32> {
        let mut times = self.latencies_us.clone();
        times.sort_unstable();
        times.get((times.len().checked_sub(1)? * permille) / 1_000).copied()
    }
}

/// Writes that wait for longer than they may.
pub fn check(world: &mut World) -> Vec<String> {
    let now = world.now_us();
    let mut violations = Vec::new();
    for (index, node) in world.nodes.iter().enumerate() {
        let writes = &mut world.monitor.writes[index];
        if !node.is_running() || now < node.degraded_until_us || node.disk.is_full {
            writes.restart_timers(now);
            continue;
        }
        let late = writes.pending.iter().find(|(_, started)| now - **started > RESPONSE_US_MAX);
        if let Some((token, started)) = late.map(|(token, started)| (*token, *started)) {
            violations.push(format!(
                "node {index} has not responded to write {token} for {} ms (L1)",
                (now - started) / 1_000
            ));
            writes.pending.remove(&token);
        }
    }
    violations
}

impl World {
    /// A write was refused: that is an answer only where a node cannot or may not write.
    pub(crate) fn check_rejection(&mut self, index: usize, token: u64, error: &LocalError) {
        let now = self.now_us();
        self.monitor.on_write_completed(index, token, now);
        let node = &self.nodes[index];
        let has_disk_fault = node.disk.is_full || node.disk.has_corrupt_index || now < node.degraded_until_us;
        let is_node_failure = match error {
            LocalError::StoreFull | LocalError::StoreReadOnly(_) | LocalError::NotStored => true,
            LocalError::Unreadable(_) => node.disk.unreadable.is_empty(),
            // Of the charter, or of what was asked for.
            _ => false,
        };
        if matches!(error, LocalError::Unreadable(_)) && !is_node_failure {
            self.monitor.recoveries[index].on_corrupt_record();
        }
        if is_node_failure && self.may_write(index) && !has_disk_fault && self.is_honest(index) {
            self.violation(format!("node {index} rejected a write although it has no fault: {error} (L1)"));
        }
    }

    /// Whether a node runs that is of a full member, as far as it knows itself.
    pub(crate) fn may_write(&self, index: usize) -> bool {
        let node = &self.nodes[index];
        node.replica().is_some_and(|replica| {
            let member = replica.trust().charter().current().member(node.site.member);
            replica.trust().node(&node.key()).is_some()
                && member.is_some_and(|member| member.role == vatra_model::charter::MemberRole::Member)
        })
    }
}
