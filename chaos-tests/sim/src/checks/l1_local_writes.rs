//! L1: a running node with a working disk responds to every well-formed write within one second, under any partition.

use std::collections::BTreeMap;

use vatra_core::local::LocalError;

use crate::world::World;

/// Maximum latency of a write, in microseconds.
pub const RESPONSE_US_MAX: u64 = 1_000_000;

/// Pending writes of one node.
#[derive(Debug, Default)]
pub struct Writes {
    pending: BTreeMap<u64, u64>,
}

impl Writes {
    /// Records that write `token` started at virtual time `at`, in microseconds.
    pub fn begin(&mut self, token: u64, at: u64) {
        self.pending.insert(token, at);
    }

    /// Records the response to write `token`.
    pub fn complete(&mut self, token: u64) {
        self.pending.remove(&token);
    }

    /// Restarts the timers of all pending writes at `at`.
    pub fn restart_timers(&mut self, at: u64) {
        for started in self.pending.values_mut() {
            *started = at;
        }
    }

    /// Discards the pending writes, after the process has exited.
    pub fn clear_pending(&mut self) {
        self.pending.clear();
    }
}

/// Reports pending writes older than [`RESPONSE_US_MAX`], each only once.
pub fn check(world: &mut World) -> Vec<String> {
    let now = world.now_us();
    let mut violations = Vec::new();
    for (index, node) in world.nodes.iter().enumerate() {
        let writes = &mut world.monitor.writes[index];
        if !node.is_running() || now < node.degraded_until_us || node.disk.is_full {
            writes.restart_timers(now);
            continue;
        }

        let late = writes
            .pending
            .iter()
            .find(|(_, started)| now - **started > RESPONSE_US_MAX);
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
    /// Handles a rejected write. A rejection caused by the store violates L1 if the node is healthy and authorised to
    /// write.
    pub(crate) fn check_rejection(&mut self, index: usize, token: u64, error: &LocalError) {
        let now = self.now_us();
        self.monitor.on_write_completed(index, token);
        let node = &self.nodes[index];
        let has_disk_fault =
            node.disk.is_full || node.disk.has_corrupt_index || now < node.degraded_until_us;

        let is_node_failure = match error {
            LocalError::StoreFull | LocalError::StoreReadOnly(_) | LocalError::NotStored => true,
            LocalError::Unreadable(_) => node.disk.unreadable.is_empty(),
            // The charter or the request itself caused the rejection.
            _ => false,
        };

        let concerns_record = matches!(
            error,
            LocalError::Unreadable(_)
                | LocalError::NotFound(_)
                | LocalError::NotWriter { .. }
                | LocalError::Erased(_)
                | LocalError::Ended(_)
        );
        if concerns_record && !is_node_failure {
            self.monitor.recoveries[index].on_record_rejection();
        }

        if is_node_failure && self.may_write(index) && !has_disk_fault && self.is_honest(index) {
            self.violation(format!(
                "node {index} rejected a write although it has no fault: {error} (L1)"
            ));
        }
    }

    /// Returns whether the node is alive and, according to its own charter, an admitted node of a full member.
    pub(crate) fn may_write(&self, index: usize) -> bool {
        let node = &self.nodes[index];
        node.replica().is_some_and(|replica| {
            let member = replica.trust().charter().current().member(node.site.member);
            replica.trust().node(&node.key()).is_some()
                && member.is_some_and(|member| {
                    member.role == vatra_protocol::charter::MemberRole::Member
                })
        })
    }
}
