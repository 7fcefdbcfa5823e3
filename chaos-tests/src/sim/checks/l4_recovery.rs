//! L4: a node that starts after a fault takes writes again within seconds, without an operator.

use crate::sim::world::World;

/// Time from a start, and from the first write after it, to the first acknowledgement, in microseconds.
pub const WRITE_US_MAX: u64 = 5_000_000;

/// What a node did since its last start.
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
    /// A node that nothing has befallen yet, whether it runs or is to start later.
    #[must_use]
    pub fn initial(is_running: bool) -> Recovery {
        Recovery { has_run: is_running, ..Recovery::default() }
    }

    /// The node starts.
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

    /// Somebody writes at it.
    pub fn on_write(&mut self, at: u64) {
        let is_first = self.first_write_us.is_none() && !self.is_done;
        self.restarts_tested += u64::from(is_first && self.restarts > 0);
        self.first_write_us.get_or_insert(at);
    }

    /// Starts after the first one.
    #[must_use]
    pub fn restarts(&self) -> u64 {
        self.restarts
    }

    /// Times that somebody wrote at the node after such a start.
    #[must_use]
    pub fn restarts_tested(&self) -> u64 {
        self.restarts_tested
    }

    /// An edit was refused because its record is damaged. That says nothing of the node: the next write is judged.
    pub fn on_corrupt_record(&mut self) {
        self.first_write_us = None;
    }

    /// It acknowledged a write.
    pub fn acknowledge(&mut self) {
        self.is_done = true;
    }
}

/// Nodes that were asked to write after their last start, and have not for too long.
pub fn check(world: &mut World) -> Vec<String> {
    let now = world.now_us();
    let mut violations = Vec::new();
    for index in 0..world.nodes.len() {
        let node = &world.nodes[index];
        let is_healthy = node.is_running() && now >= node.degraded_until_us && !node.disk.is_full;
        let is_exempt = !is_healthy || !world.is_honest(index) || !world.may_write(index);
        let recovery = &mut world.monitor.recoveries[index];
        let Some(requested_us) = recovery.first_write_us.filter(|_| !recovery.is_done) else { continue };
        if is_exempt {
            // Its time begins anew with the next write after that.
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
