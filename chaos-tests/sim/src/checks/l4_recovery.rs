//! L4: a node that restarts after a fault accepts writes again within seconds, without operator action.

use crate::world::World;

/// Maximum time from the first write after a start to the first acknowledgement, in microseconds.
pub const WRITE_US_MAX: u64 = 5_000_000;

/// Recovery progress of one node since its last start.
#[derive(Clone, Copy, Debug, Default)]
pub struct Recovery {
    started_us: u64,
    first_write_us: Option<u64>,
    is_done: bool,
    has_run: bool,
    restarts: u64,
    restarts_tested: u64,
}

impl Recovery {
    /// Returns the state of a node that has had no fault yet. `is_running` is false for a node that starts later.
    #[must_use]
    pub fn initial(is_running: bool) -> Recovery {
        Recovery {
            has_run: is_running,
            ..Recovery::default()
        }
    }

    /// Records a start at virtual time `at`, in microseconds.
    pub fn start(&mut self, at: u64) {
        let restarts = self.restarts + u64::from(self.has_run);
        *self = Recovery {
            started_us: at,
            has_run: true,
            restarts,
            restarts_tested: self.restarts_tested,
            ..Recovery::default()
        };
    }

    /// Records a write request. The first one after a start starts the recovery timer.
    pub fn on_write(&mut self, at: u64) {
        let is_first = self.first_write_us.is_none() && !self.is_done;
        self.restarts_tested += u64::from(is_first && self.restarts > 0);
        self.first_write_us.get_or_insert(at);
    }

    /// Returns the number of starts after the first.
    #[must_use]
    pub fn restarts(&self) -> u64 {
        self.restarts
    }

    /// Returns how often a write has started the recovery timer after a restart.
    #[must_use]
    pub fn restarts_tested(&self) -> u64 {
        self.restarts_tested
    }

    /// Resets the timer after an edit was rejected because its record is corrupt, missing or not editable. Such a
    /// rejection does not show whether the node has recovered, so the next write is checked instead.
    pub fn on_record_rejection(&mut self) {
        self.first_write_us = None;
    }

    /// Records an acknowledged write, which completes the recovery.
    pub fn acknowledge(&mut self) {
        self.is_done = true;
    }
}

/// Reports nodes that acknowledged no write within [`WRITE_US_MAX`] of the first request after their last start.
pub fn check(world: &mut World) -> Vec<String> {
    let now = world.now_us();
    let mut violations = Vec::new();
    for index in 0..world.nodes.len() {
        let node = &world.nodes[index];
        let is_healthy = node.is_running() && now >= node.degraded_until_us && !node.disk.is_full;
        let is_exempt = !is_healthy || !world.is_honest(index) || !world.may_write(index);
        let recovery = &mut world.monitor.recoveries[index];
        let Some(requested_us) = recovery.first_write_us.filter(|_| !recovery.is_done) else {
            continue;
        };
        if is_exempt {
            // The next write restarts the timer.
            recovery.first_write_us = None;
            continue;
        }

        if now - requested_us.max(recovery.started_us) > WRITE_US_MAX {
            violations.push(format!(
                "node {index} accepts no writes {} ms after starting (L4)",
                (now - recovery.started_us) / 1_000
            ));
            recovery.is_done = true;
        }
    }

    violations
}
