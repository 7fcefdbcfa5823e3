//! The simulator as a backend of scenarios.

mod charter;
mod counters;
mod deadlines;
mod node_faults;
mod phases;
mod setup;
mod simulation;
mod steady_state;
mod steps;
mod support;
mod untested;
mod workload;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Instant;

use crate::scenario::format::{Backend, Scenario};
use crate::scenario::plan::Plan;
use crate::scenario::simulated::phases::Agreed;
use crate::scenario::timings::Timings;
use crate::scenario::verdict::{Bite, Outcome, Verdict, Violation};
use crate::sim::checks;
use crate::sim::event_log::Kept;

pub use counters::{COUNTERS, NODE_COUNTERS};
pub use simulation::Stage;
pub use steady_state::Traffic;
pub(crate) use support::counters as check_counters;
pub use support::{PROCESSES, REFUSED, check};

/// What no run in the simulator shows.
const NOT_SHOWN: [&str; 5] = [
    "real disks, file systems and engines: a simulated disk keeps whole batches, and finds a torn one when it starts",
    "real QUIC, TLS and kernels: lines are modelled, with their delays, losses and queues",
    "threads, memory, open files and time on a processor: the core runs alone and takes no time",
    "heartbeats and keep-alives of connections: idle lines carry what the core says, no more",
    "the HTTP interface, streams, webhooks and everything else outside of the core",
];

/// A run that the harness itself did not survive.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the harness panicked at {place}: {message}")]
pub struct HarnessPanic {
    /// File and line.
    pub place: String,
    /// What it said.
    pub message: String,
}

/// Runs a scenario with a seed. The scenario has passed [`check`].
///
/// # Errors
/// The harness itself panicked; a panic of the core is a violation.
pub fn run(scenario: &Scenario, seed: u64) -> Result<Outcome, HarnessPanic> {
    let plan = Plan::new(scenario, seed);
    let mut stage = Stage::new(scenario, plan.clone(), seed);
    play(&mut stage, &plan)
}

/// Runs a scenario and keeps everything that happened, as lines for `diff`.
///
/// # Errors
/// As [`run`].
pub fn run_with_history(scenario: &Scenario, seed: u64) -> Result<(Outcome, String), HarnessPanic> {
    let (stage, outcome) = run_kept(scenario, seed)?;
    Ok((outcome, stage.world.kept().map(Kept::lines).unwrap_or_default()))
}

/// Runs a scenario and keeps everything that happened.
///
/// # Errors
/// As [`run`].
pub fn run_kept(scenario: &Scenario, seed: u64) -> Result<(Stage, Outcome), HarnessPanic> {
    let plan = Plan::new(scenario, seed);
    let mut stage = Stage::new(scenario, plan.clone(), seed);
    stage.world.keep_history();
    let outcome = play(&mut stage, &plan)?;
    Ok((stage, outcome))
}

fn play(stage: &mut Stage, plan: &Plan) -> Result<Outcome, HarnessPanic> {
    let began = Instant::now();
    let played = crate::scenario::panics::watch(|| catch_unwind(AssertUnwindSafe(|| stage.play(plan))));
    let agreed = match played {
        Ok(agreed) => agreed,
        Err(panic) if panic.is_of_the_core() => {
            let what = format!("a panic at {}: {}", panic.place, panic.message);
            stage.violations.push(Violation::new("O4", stage.world.now_ms(), what));
            Agreed::default()
        }
        Err(panic) => return Err(HarnessPanic { place: panic.place, message: panic.message }),
    };
    Ok(outcome(stage, &agreed, began.elapsed().as_secs_f64()))
}

fn outcome(stage: &Stage, agreed: &Agreed, wall_s: f64) -> Outcome {
    let scenario = &stage.scenario;
    let mut violations: Vec<Violation> = stage.world.violations.iter().map(|text| of_world(text, stage)).collect();
    violations.extend(stage.violations.iter().cloned());
    // A run that ends before its faults do has no better count than that of its end.
    let was = |name: &str| stage.bitten.get(name).copied().unwrap_or_else(|| counters::value(stage, name));
    let bites = scenario.must_bite.iter().map(|(name, wanted)| Bite::new(name, wanted, was(name))).collect();
    let counted = COUNTERS.iter().map(|counter| (counter.name.to_owned(), (counter.of)(stage)));
    let deliveries =
        stage.world.delays.samples.iter().filter(|sample| sample.at_us <= scenario.duration.0).copied().collect();
    Outcome {
        scenario: scenario.name.clone(),
        file: None,
        seed: stage.world.setup.seed,
        backend: Backend::Sim,
        verdict: Verdict::Pass,
        not_shown: NOT_SHOWN.map(str::to_owned).into(),
        history_hash: stage.world.history_hash(),
        simulated_s: stage.world.now_ms() as f64 / 1_000.0,
        wall_s,
        violations,
        bites,
        counters: counted.filter(|(_, value)| *value > 0).collect(),
        nodes: stage.names.clone(),
        core: agreed.core.clone(),
        kept_broken: agreed.broken.clone(),
        outside: agreed.outside.clone(),
        core_agreed_ms: agreed.core_took.map(|took| took.ms()),
        all_agreed_ms: agreed.all_took.map(|took| took.ms()),
        traffic: agreed.traffic.and_then(Result::ok),
        untested: untested::untested(stage, agreed),
        copies_per_delivery: stage.world.tally.copies_per_delivery(),
        timings: Timings { bands: stage.bands.clone(), writes: stage.work.answered.clone(), deliveries },
        timeline: stage.timeline.clone(),
        reproduce: String::new(),
    }
    .judged(scenario)
}

/// A line of the world's own: `<ms> ms: <what> (<invariant>)`.
fn of_world(text: &str, stage: &Stage) -> Violation {
    let (at_ms, what) = match text.split_once(" ms: ") {
        Some((at, rest)) if at.bytes().all(|byte| byte.is_ascii_digit()) => (at.parse().unwrap_or(0), rest),
        _ => (stage.world.now_ms(), text),
    };
    let known = checks::code_of(what);
    // What is told or written too early breaks the promise that comes before all acknowledgements.
    Violation::new(known.unwrap_or("S1"), at_ms, what)
}
