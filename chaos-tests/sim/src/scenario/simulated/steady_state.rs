//! The last phase of a run: measures the traffic of the healed, converged mesh under a light load (R4).

use serde::{Deserialize, Serialize};
use vatra_core::standing_keys;

use crate::checks::r4_traffic::{self, Amplification};
use crate::scenario::simulated::phases::Convergence;
use crate::scenario::simulated::simulation::Simulation;

/// Time without entry traffic after which the mesh counts as quiescent. Entries beyond a gap are delayed by 15 s.
const QUIESCENCE_MS: u64 = 20_000;
/// Quiescence period with metered links. They carry topology updates only every 30 s, and until those have spread, two
/// nodes may push the same entry to a third.
const QUIESCENCE_METERED_MS: u64 = 120_000;
/// Maximum time for the mesh to become quiescent.
const QUIESCENCE_WAIT_MS_MAX: u64 = 300_000;
/// The same with metered links and retention. A member signs its checkpoint only when the heights of all others have
/// reached it, which takes minutes for each metered hop.
const QUIESCENCE_WAIT_PRUNING_MS_MAX: u64 = 900_000;
/// Time allowed for in-flight frames to arrive.
const DRAIN_MS: u64 = 5_000;
/// Number of alerts written during the measurement.
const WRITES: usize = 24;
/// Interval between those writes.
const PAUSE_MS: u64 = 250;
/// Minimum timeout for convergence after those writes.
const SETTLE_MS_MIN: u64 = 30_000;
/// Time for metered links to become idle. Their messages are batched for half of this period.
const METERED_DRAIN_MS: u64 = 60_000;
/// Duration of the idle measurement: four beacon intervals of a metered link.
const IDLE_MS: u64 = 120_000;
/// Upper estimate of the duration of both measurements.
const MEASUREMENT_MS: u64 = 300_000;

/// The traffic of a healthy mesh.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Traffic {
    /// Replication overhead under load.
    pub spread: Amplification,
    /// Bits per second on the busiest metered link while the mesh is idle; `None` without metered links.
    pub idle_metered_bits: Option<f64>,
}

impl Simulation {
    /// Measures the traffic of the healthy mesh and records violations of R4.
    ///
    /// # Errors
    ///
    /// Returns the reason if this run does not allow a meaningful measurement.
    pub(super) fn measure_traffic(
        &mut self,
        convergence: &Convergence,
    ) -> Result<Traffic, &'static str> {
        if convergence.all_time.is_none() {
            return Err("the mesh did not converge");
        }

        let members: Vec<usize> = (0..self.names.len())
            .filter(|node| self.members[*node])
            .collect();
        if members.iter().any(|node| self.is_hostile(*node))
            || !self.world.hostile_logs().is_empty()
        {
            return Err("a member was Byzantine");
        }

        let writers: Vec<usize> = members
            .iter()
            .copied()
            .filter(|node| self.can_write(*node))
            .collect();
        if writers.is_empty() || members.len() < 2 {
            return Err("the mesh has no writer or no second node");
        }

        let is_metered = !r4_traffic::metered(&self.world).is_empty();
        let is_pruning_slowly = is_metered
            && self
                .world
                .federation
                .charter()
                .current()
                .retention
                .is_some();
        let wait_ms = if is_pruning_slowly {
            QUIESCENCE_WAIT_PRUNING_MS_MAX
        } else {
            QUIESCENCE_WAIT_MS_MAX
        };
        let quiet_ms = if is_metered {
            QUIESCENCE_METERED_MS
        } else {
            QUIESCENCE_MS
        };
        let mut is_quiescent = self.await_quiescence(quiet_ms, wait_ms);

        // A long run reaches the time at which nodes announce keys in advance. They do that once, so it is not idle traffic.
        if is_quiescent && self.world.now_ms() + MEASUREMENT_MS > standing_keys::SETTLE_MS {
            self.world.await_standing_keys();
            is_quiescent = self.await_quiescence(quiet_ms, wait_ms);
        }

        if !is_quiescent {
            self.world.violation(format!(
                "entries are still being sent {} s after convergence (R4)",
                wait_ms / 1_000
            ));
            return Err("the mesh did not become quiescent");
        }

        let before = self.world.tally.clone();
        for writer in writers.iter().cycle().take(WRITES) {
            self.write(*writer);
            self.run_for(PAUSE_MS);
        }

        let began = self.world.now_ms();
        let settle = self.scenario.settle.ms().max(SETTLE_MS_MIN);
        if self
            .await_convergence(&members, began, settle, "the healthy mesh")
            .is_none()
        {
            return Err("the mesh did not converge after the measurement writes");
        }

        self.run_for(DRAIN_MS);
        if self.world.tally.unsolicited > before.unsolicited {
            return Err("entries beyond an unfillable gap were sent to all nodes");
        }

        let found = r4_traffic::check(&before, &self.world.tally);
        let spread = r4_traffic::amplification(&before, &self.world.tally)
            .ok_or("too few deliveries to measure")?;
        for message in found {
            self.world.violation(message);
        }

        let idle_metered_bits = self.measure_idle();
        Ok(Traffic {
            spread,
            idle_metered_bits,
        })
    }

    /// Runs until no entry has been sent for `quiet_ms`. Returns `false` after `wait_ms`.
    fn await_quiescence(&mut self, quiet_ms: u64, wait_ms: u64) -> bool {
        let began = self.world.now_ms();
        let mut copies = self.world.tally.copies;
        let mut since = began;
        while self.world.now_ms() - since < quiet_ms {
            self.run_for(1_000);
            if self.world.tally.copies != copies {
                copies = self.world.tally.copies;
                since = self.world.now_ms();
            }
            if self.world.now_ms() - began > wait_ms {
                return false;
            }
        }

        true
    }

    /// Measures the idle traffic of metered links, and returns the highest rate in bits per second.
    fn measure_idle(&mut self) -> Option<f64> {
        if r4_traffic::metered(&self.world).is_empty() {
            return None;
        }

        self.run_for(METERED_DRAIN_MS);
        let before = r4_traffic::metered(&self.world);
        self.run_for(IDLE_MS);

        let (peak, found) = r4_traffic::check_idle(&self.world, &before, IDLE_MS as f64 / 1_000.0);
        for message in found {
            self.world.violation(message);
        }

        peak
    }

    fn run_for(&mut self, ms: u64) {
        self.run_until(self.world.now_ms() + ms);
    }
}
