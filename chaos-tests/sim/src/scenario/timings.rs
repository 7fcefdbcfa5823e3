//! Fault intervals and latency samples of a run on either backend, used for `[expect]` and for the report's charts.

use serde::{Deserialize, Serialize};
pub use vatra_timeline::Sample;

use super::format::quantity::Span;
use super::format::verbs::{Action, Lasting};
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
        }
    }
}

/// The timing data of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Timings {
    /// Intervals of the steps.
    pub steps: Vec<StepInterval>,
    /// Latencies from writes to their responses.
    pub writes: Vec<Sample>,
    /// Latencies from each write within the scenario's `duration` to its first arrival at each other node.
    pub deliveries: Vec<Sample>,
}

impl Timings {
    /// Returns the deliveries that were outstanding at the last heal by a step, with latencies measured from that heal.
    ///
    /// Returns `None` if no step healed anything.
    #[must_use]
    pub fn after_own_heal(&self) -> Option<Vec<Sample>> {
        let at_us = self
            .steps
            .iter()
            .filter(|band| band.heals)
            .filter_map(|band| band.to_ms)
            .max()?
            * 1_000;
        let before = self
            .deliveries
            .iter()
            .filter(|delivery| delivery.at_us < at_us);
        Some(
            before
                .filter_map(|late| {
                    Some(Sample {
                        at_us,
                        latency_us: (late.at_us + late.latency_us).checked_sub(at_us)?,
                    })
                })
                .collect(),
        )
    }

    /// Returns the name and the p50, p99 and maximum of each kind of latency.
    #[must_use]
    pub fn summary(&self) -> [(&'static str, Option<[Span; 3]>); 3] {
        let healed = self
            .after_own_heal()
            .map(|late| percentiles(&late).unwrap_or_default());
        [
            ("writes", percentiles(&self.writes)),
            ("propagation", percentiles(&self.deliveries)),
            ("after a heal", healed),
        ]
    }
}

/// Returns the p50, p99 and maximum latency, or `None` if there are no samples.
fn percentiles(samples: &[Sample]) -> Option<[Span; 3]> {
    let mut times = Vec::from_iter(samples.iter().map(|sample| sample.latency_us));
    times.sort_unstable();
    let last = times.len().checked_sub(1)?;
    Some([50, 99, 100].map(|percent| Span(times[(times.len() * percent / 100).min(last)])))
}
