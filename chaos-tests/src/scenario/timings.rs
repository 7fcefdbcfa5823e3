//! When faults lasted and how long things took, on either backend: for expectations and for the pictures of a report.

use serde::{Deserialize, Serialize};

use super::format::quantity::Span;
use super::format::verbs::{Action, Lasting};
use super::plan::Occurrence;

/// Something that began and took a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sample {
    /// Microseconds since the run began.
    pub at_us: u64,
    /// Microseconds that it took.
    pub latency_us: u64,
}

/// A step on the timeline.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepInterval {
    /// Its verb and arguments.
    pub description: String,
    /// When it began.
    pub from_ms: u64,
    /// When it ended; `None` if it lasts until a heal.
    pub to_ms: Option<u64>,
    /// Whether something is healed at its end.
    pub heals: bool,
}

impl StepInterval {
    /// That of a step that begins now.
    #[must_use]
    pub fn of(step: &Occurrence, now_ms: u64) -> StepInterval {
        let duration_ms = step.duration.or(step.action.restart_after()).map(Span::ms);
        let heals = duration_ms.is_some()
            || matches!(step.action, Action::Heal { .. } | Action::Start { .. } | Action::PowerOn { .. });
        let to_ms = duration_ms
            .or((step.action.row().lasting == Lasting::No).then_some(0))
            .map(|duration_ms| now_ms + duration_ms);
        StepInterval { description: step.brief(), from_ms: now_ms, to_ms, heals }
    }
}

/// The times of one run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Timings {
    /// Its steps.
    pub steps: Vec<StepInterval>,
    /// From writes to their answers.
    pub writes: Vec<Sample>,
    /// From the writes of the run's `duration` until each other node first had them.
    pub deliveries: Vec<Sample>,
}

impl Timings {
    /// What was missing when a step last healed something, from then until it came; `None` if no step did.
    #[must_use]
    pub fn after_own_heal(&self) -> Option<Vec<Sample>> {
        let at_us = self.steps.iter().filter(|band| band.heals).filter_map(|band| band.to_ms).max()? * 1_000;
        let before = self.deliveries.iter().filter(|delivery| delivery.at_us < at_us);
        Some(
            before
                .filter_map(|late| {
                    Some(Sample { at_us, latency_us: (late.at_us + late.latency_us).checked_sub(at_us)? })
                })
                .collect(),
        )
    }

    /// Each kind of time with its name in reports.
    #[must_use]
    pub fn summary(&self) -> [(&'static str, Option<[Span; 3]>); 3] {
        let healed = self.after_own_heal().map(|late| percentiles(&late).unwrap_or_default());
        [("writes", percentiles(&self.writes)), ("propagation", percentiles(&self.deliveries)), ("own_heal", healed)]
    }
}

/// The times within which half, 99 of 100, and all were done.
fn percentiles(samples: &[Sample]) -> Option<[Span; 3]> {
    let mut times = Vec::from_iter(samples.iter().map(|sample| sample.latency_us));
    times.sort_unstable();
    let last = times.len().checked_sub(1)?;
    Some([50, 99, 100].map(|percent| Span(times[(times.len() * percent / 100).min(last)])))
}
