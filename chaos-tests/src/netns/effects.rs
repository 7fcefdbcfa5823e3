//! Observation of the effects of lasting steps on a machine. An instantaneous step proves itself as it is performed.

use std::time::{Instant, UNIX_EPOCH};

use vatra_sim::scenario::format::verbs::{Action, DiskFault};
use vatra_sim::scenario::network::FaultId;

use super::machine::{Fault, Machine};
use super::run::Run;

/// The resolution of a node's clock in its status, in microseconds.
const CLOCK_RESOLUTION_US: u64 = 1_000;

impl Machine {
    /// Returns the active steps that have had an effect, apart from those that change the clock.
    pub(super) fn effective_steps(&self) -> Vec<FaultId> {
        let state = self.state();
        let mut steps = Vec::new();
        for (fault_id, fault) in &state.faults {
            let has_effect = match (&fault.action, self.affected_requests(&fault.action)) {
                (Action::Clock { .. }, _) => false,
                (_, Some(count)) => count > fault.affected_before,
                (_, None) => state.pid.is_some(),
            };
            if has_effect {
                steps.push(*fault_id);
            }
        }
        steps
    }

    /// Returns the number of requests that the emulated disk has failed, corrupted or delayed, if `action` does that.
    pub(super) fn affected_requests(&self, action: &Action) -> Option<u64> {
        let Action::Disk { fault, .. } = action else {
            return None;
        };
        let counter = match fault {
            DiskFault::Eio => "write_errors",
            DiskFault::Flip => "flips",
            DiskFault::Slow | DiskFault::FsyncDelay => "slow_syncs",
            DiskFault::Full | DiskFault::Lie => return None,
        };

        let device = self.disk.as_ref()?.device.lock();
        Some(device.counts.get(counter).copied().unwrap_or(0))
    }

    /// Proves and counts the steps that have moved the node's clock, according to the node itself.
    ///
    /// libfaketime silently does nothing if it cannot intercept the calls of a binary.
    pub(super) fn observe_clock(&self, run: &Run) {
        let is_unproven =
            |fault: &Fault| matches!(fault.action, Action::Clock { .. }) && !fault.has_moved_clock;
        if !self.state().faults.values().any(is_unproven) {
            return;
        }
        let Some((measured_us, error_us)) = self.measure_skew() else {
            return;
        };

        let now = run.now();
        let mut state = self.state();
        let expected_us = state.skew_us(now, None);
        for fault_id in Vec::from_iter(state.faults.keys().copied()) {
            let without_us = state.skew_us(now, Some(fault_id));
            let displacement_us = measured_us.abs_diff(without_us);
            let has_moved =
                displacement_us > error_us && measured_us.abs_diff(expected_us) < displacement_us;

            if let Some(fault) = state.faults.get_mut(&fault_id)
                && is_unproven(fault)
                && has_moved
            {
                fault.has_moved_clock = true;
                run.count("clock_changes", 1);
                run.prove(fault_id);
            }
        }
    }

    /// Returns how far the node's clock is ahead of the host's, and the maximum error of that, in microseconds.
    fn measure_skew(&self) -> Option<(i64, u64)> {
        let sent_at = UNIX_EPOCH.elapsed().ok()?;
        let started = Instant::now();
        let status = self.client.status().ok()?;
        let half_trip = started.elapsed() / 2;

        // A node has last seen its own member now.
        let mut members = status["members"].as_array()?.iter();
        let own = members.find(|it| it["member"] == status["member"])?;
        let time: jiff::Timestamp = own["last_seen_at"].as_str()?.parse().ok()?;

        let host_us = i64::try_from((sent_at + half_trip).as_micros()).ok()?;
        let error_us = u64::try_from(half_trip.as_micros()).ok()? + CLOCK_RESOLUTION_US;
        Some((time.as_microsecond() - host_us, error_us))
    }
}
