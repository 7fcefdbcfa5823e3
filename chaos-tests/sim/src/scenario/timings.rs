//! Fault intervals and latency samples of a run on either backend, used for `[expect]` and for the report's charts.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use vatra_protocol::LogId;
pub use vatra_timeline::Sample;

use super::format::quantity::Span;
use super::format::verbs::{Action, Lasting, ROWS};
use super::network::{Direction, Network, Switch, selected_directions};
use super::plan::Occurrence;

/// The interval of a step on the timeline.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepInterval {
    /// The verb and its arguments.
    pub description: String,
    /// Start time in milliseconds.
    pub from_ms: u64,
    /// End time in milliseconds, or `None` if the step lasts until a heal.
    pub to_ms: Option<u64>,
    /// Whether the end of the interval heals a fault.
    pub heals: bool,
    /// Times in milliseconds at which a `swizzle` reconnects a node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reconnections_ms: Vec<u64>,
    /// Indices of the nodes that the step selects, or else of the ends of the links that it affects.
    #[serde(default)]
    pub nodes: BTreeSet<usize>,
    /// The directions of links that the step selects. A `heal` of whole nodes selects none.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub links: BTreeSet<Direction>,
}

impl StepInterval {
    /// Creates the interval of a step that starts at `now_ms`.
    #[must_use]
    pub fn of(step: &Occurrence, now_ms: u64) -> StepInterval {
        let duration_ms = step.duration.or(step.action.restart_after()).map(Span::ms);
        let heals = duration_ms.is_some()
            || matches!(
                step.action,
                Action::Heal { .. } | Action::Start { .. } | Action::PowerOn { .. }
            );
        let to_ms = duration_ms
            .or((step.action.row().lasting == Lasting::No).then_some(0))
            .map(|duration_ms| now_ms + duration_ms);
        StepInterval {
            description: step.brief(),
            from_ms: now_ms,
            to_ms,
            heals,
            reconnections_ms: Vec::new(),
            nodes: BTreeSet::new(),
            links: BTreeSet::new(),
        }
    }

    /// Records the nodes and the links that `step` concerns.
    #[must_use]
    pub fn with_nodes(
        mut self,
        step: &Occurrence,
        names: &[String],
        network: &impl Network,
    ) -> StepInterval {
        let links = selected_directions(step, names, network);
        self.nodes = match (step.selected_nodes(names), &links) {
            (Some(nodes), _) => nodes.into_iter().collect(),
            (None, Some(links)) => links.iter().flat_map(|&(from, to)| [from, to]).collect(),
            (None, None) => (0..names.len()).collect(),
        };
        self.links = links.unwrap_or_default();
        self
    }

    /// Records the reconnections among the step's `switches`.
    ///
    /// Those of a `flap` are omitted: they are so frequent that they would hide every other recovery.
    #[must_use]
    pub fn with_reconnections(mut self, switches: &[Switch]) -> StepInterval {
        if self.verb() == "swizzle" {
            for switch in switches.iter().filter(|switch| !switch.is_cut) {
                self.reconnections_ms.push(self.from_ms + switch.after_ms);
            }
        }

        self
    }

    /// Returns the verb of the step.
    #[must_use]
    pub fn verb(&self) -> &str {
        self.description.split(' ').next().unwrap_or_default()
    }

    /// Returns whether the end of the step can let waiting writes through. A wrong clock holds none back.
    fn may_unblock(&self) -> bool {
        self.heals && self.verb() != "clock"
    }

    /// Returns whether the step is a `heal` that is not limited to some nodes or links.
    fn heals_everything(&self) -> bool {
        self.description == "heal"
    }

    /// Returns whether the step starts a fault that does not end by itself.
    pub(super) fn needs_heal(&self) -> bool {
        self.to_ms.is_none() || (self.stops_node() && !self.heals)
    }

    /// Returns whether the step leaves its nodes down until they are started.
    pub(super) fn stops_node(&self) -> bool {
        let row = ROWS.iter().find(|row| row.name == self.verb());
        row.is_some_and(|row| row.parameters.iter().any(|it| it.key == "restart_after"))
    }
}

/// The name of a write in the history of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum WriteId {
    /// The log and sequence number of a simulated entry.
    Entry(LogId, u64),
    /// The mark of a write to a real process.
    Mark(u64),
}

/// The first arrival of a write at another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Delivery {
    /// The write that arrived.
    pub write: WriteId,
    /// Index of the node that has acknowledged it.
    pub writer: usize,
    /// Index of the receiving node.
    pub node: usize,
    /// The time of the write or of a later heal, and the latency from then.
    pub sample: Sample,
}

impl Delivery {
    /// Describes the delivery as the evidence for a missed latency target.
    #[must_use]
    pub fn evidence(&self) -> String {
        let node = self.node;
        let from = Span(self.sample.at_us).seconds();
        let to = Span(self.arrival_us()).seconds();
        let wait = format!("node {node} waited longest, from {from:.3} s to {to:.3} s");
        match self.write {
            WriteId::Entry(log, seq) => {
                format!("{wait}, for entry {log}/{seq} (trace it with `vatra-chaos sim why`)")
            }
            WriteId::Mark(mark) => format!("{wait}, for mark-{mark}"),
        }
    }

    pub(super) fn arrival_us(&self) -> u64 {
        self.sample.at_us + self.sample.latency_us
    }

    /// Measures the delivery from `at_us`. Returns `None` unless it was outstanding at that time.
    fn since(&self, at_us: u64) -> Option<Delivery> {
        if self.sample.at_us >= at_us {
            return None;
        }

        let latency_us = self.arrival_us().checked_sub(at_us)?;
        let sample = Sample { at_us, latency_us };
        Some(Delivery { sample, ..*self })
    }
}

/// The timing data of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Timings {
    /// Intervals of the steps, in the order of their start.
    pub steps: Vec<StepInterval>,
    /// Time in milliseconds at which the steps end, and the harness starts to heal the remaining faults.
    pub final_heal_ms: u64,
    /// Latencies from writes to their responses.
    pub writes: Vec<Sample>,
    /// The deliveries of the writes within the scenario's `duration`.
    pub deliveries: Vec<Delivery>,
    /// The number of writes that `writes` omits, because a fault affected their node.
    pub omitted_write_count: u64,
    /// The node and the time in microseconds of each arrival of a write that the node had lost.
    pub refills: Vec<(usize, u64)>,
}

impl Timings {
    /// Returns the deliveries that were outstanding at the last heal by a step, with latencies measured from that heal.
    ///
    /// Returns `None` if no step healed anything.
    #[must_use]
    pub fn after_own_heal(&self) -> Option<Vec<Delivery>> {
        let heals = self.steps.iter().filter(|step| step.may_unblock());
        let at_us = heals.filter_map(|step| self.end_us(step)).max()?;
        Some(
            self.deliveries
                .iter()
                .filter_map(|it| it.since(at_us))
                .collect(),
        )
    }

    /// Returns the deliveries that were outstanding at any heal.
    ///
    /// Each is measured from the last heal before its arrival, because until then a fault may have blocked it.
    #[must_use]
    pub fn after_each_heal(&self) -> Vec<Delivery> {
        let mut heals_us = BTreeSet::new();
        let mut needs_final_heal = false;
        for step in &self.steps {
            // A new member can receive nothing before it joins.
            if step.may_unblock() || step.verb() == "join" {
                heals_us.extend(self.end_us(step));
            }

            for &at_ms in &step.reconnections_ms {
                heals_us.insert(at_ms.min(self.final_heal_ms) * 1_000);
            }

            if step.needs_heal() {
                needs_final_heal = true;
            } else if step.heals_everything() {
                needs_final_heal = false;
            }
        }

        // If the scenario has ended its own faults, the final heal must not restart the measurement.
        if needs_final_heal {
            heals_us.insert(self.final_heal_ms * 1_000);
        }

        let since_heal = |delivery: &Delivery| {
            let heal_us = heals_us.range(..=delivery.arrival_us()).next_back()?;
            delivery.since(*heal_us)
        };
        self.deliveries.iter().filter_map(since_heal).collect()
    }

    /// Returns the time at which `step` ended. A `heal` or the final heal ends a step that would last longer.
    fn end_us(&self, step: &StepInterval) -> Option<u64> {
        // A quarantine is a rule and no fault, so a heal does not end it.
        let mut later = self.steps.iter().filter(|it| it.from_ms > step.from_ms);
        let next_heal = later.find(|it| it.heals_everything() && step.verb() != "quarantine");
        let healed_ms = next_heal.map_or(self.final_heal_ms, |heal| heal.from_ms);
        Some(step.to_ms?.min(healed_ms) * 1_000)
    }

    /// Returns the name and the p50, p99 and maximum of each kind of latency.
    #[must_use]
    pub fn summary(&self) -> [(&'static str, Option<[Span; 3]>); 3] {
        let healed = self
            .after_own_heal()
            .map(|late| percentiles(&samples(&late)).unwrap_or_default());
        [
            ("writes", percentiles(&self.writes)),
            ("propagation", percentiles(&samples(&self.deliveries))),
            ("after a heal", healed),
        ]
    }
}

/// Returns the latency samples of `deliveries`.
pub(super) fn samples(deliveries: &[Delivery]) -> Vec<Sample> {
    deliveries.iter().map(|delivery| delivery.sample).collect()
}

/// Returns the delivery with the highest latency.
pub(super) fn slowest(deliveries: &[Delivery]) -> Option<&Delivery> {
    deliveries.iter().max_by_key(|it| it.sample.latency_us)
}

/// Returns the p50, p99 and maximum latency, or `None` if there are no samples.
fn percentiles(samples: &[Sample]) -> Option<[Span; 3]> {
    let mut times = Vec::from_iter(samples.iter().map(|sample| sample.latency_us));
    times.sort_unstable();
    let last = times.len().checked_sub(1)?;
    Some([50, 99, 100].map(|percent| Span(times[(times.len() * percent / 100).min(last)])))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::format::Scenario;
    use crate::scenario::plan::Plan;

    const SECOND: u64 = 1_000_000;
    const CUT_UNTIL_5S: &str = "{ at = '1s', do = 'cut', link = '*', for = '4s' }";

    /// Returns the timings of a run of 20 s, in which a write at 2 s arrives at `arrival_s`.
    fn timings(steps: &[&str], arrival_s: u64) -> Timings {
        let steps = steps.join(", ");
        let text =
            format!("schema = 1\nname = 'x'\nduration = '20s'\nmesh.nodes = 2\nstep = [{steps}]");
        let scenario = Scenario::read("x", &text).expect("the scenario is valid");
        let plan = Plan::new(&scenario, 1);

        let sample = Sample {
            at_us: 2 * SECOND,
            latency_us: (arrival_s - 2) * SECOND,
        };
        Timings {
            steps: plan
                .timed
                .iter()
                .map(|step| StepInterval::of(step, step.at.ms()))
                .collect(),
            final_heal_ms: 20_000,
            deliveries: vec![Delivery {
                write: WriteId::Mark(1),
                writer: 0,
                node: 1,
                sample,
            }],
            ..Timings::default()
        }
    }

    fn recovery_s(steps: &[&str], arrival_s: u64) -> u64 {
        timings(steps, arrival_s).after_each_heal()[0]
            .sample
            .latency_us
            / SECOND
    }

    #[test]
    fn later_heal_does_not_hide_a_slow_recovery() {
        let clock = "{ at = '0s', do = 'clock', node = 'n1', jump = '1s', for = '15s' }";
        assert_eq!(recovery_s(&[CUT_UNTIL_5S, clock], 8), 3);
    }

    #[test]
    fn final_heal_does_not_restart_a_recovery() {
        let cut = "{ at = '1s', do = 'cut', link = '*' }";
        assert_eq!(recovery_s(&[cut, "{ at = '5s', do = 'heal' }"], 21), 16);
        assert_eq!(recovery_s(&[CUT_UNTIL_5S], 21), 16);
    }

    #[test]
    fn recovery_excludes_the_time_of_another_fault() {
        for other in [
            "{ at = '1s', do = 'kill', node = 'n2', restart_after = '19s' }",
            "{ at = '1s', do = 'kill', node = 'n2' }",
            "{ at = '1s', do = 'isolate', node = 'n2' }",
            "{ at = '20s', do = 'join', node = 'n2' }",
        ] {
            assert_eq!(recovery_s(&[CUT_UNTIL_5S, other], 21), 1, "{other}");
        }
    }

    #[test]
    fn step_that_blocks_nothing_by_its_end_does_not_restart_a_recovery() {
        let cut = "{ at = '1s', do = 'cut', link = '*', for = '6s' }";
        let clock = "{ at = '2s', do = 'clock', node = 'n1', jump = '1ms', for = '6s' }";
        let heal = "{ at = '5s', do = 'heal' }";

        assert_eq!(recovery_s(&[cut, clock], 9), 2);
        assert_eq!(recovery_s(&[cut, heal], 9), 4);
    }

    #[test]
    fn partial_heal_leaves_other_faults_to_the_final_heal() {
        let cut = "{ at = '1s', do = 'cut', link = '*' }";
        for partial in [
            "{ at = '5s', do = 'start', node = 'n1' }",
            "{ at = '5s', do = 'heal', link = 'n2->n1' }",
        ] {
            assert_eq!(recovery_s(&[cut, partial], 21), 1, "{partial}");
        }
    }

    #[test]
    fn fault_that_outlasts_the_run_ends_at_the_final_heal() {
        let timings = timings(&["{ at = '1s', do = 'cut', link = '*', for = '1h' }"], 23);
        let outstanding = timings.after_each_heal();
        assert_eq!(outstanding[0].sample.latency_us, 3 * SECOND);
        assert_eq!(timings.after_own_heal(), Some(outstanding));
    }
}
