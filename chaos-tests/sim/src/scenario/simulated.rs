//! The `sim` backend, which runs scenarios in the deterministic simulator.

mod charter;
mod counters;
mod deadlines;
mod effects;
mod link_limits;
mod node_faults;
mod phases;
mod records;
mod setup;
mod simulation;
mod steady_state;
mod steps;
mod support;
mod untested;
mod workload;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Instant;

use crate::checks;
use crate::event_log::EventLog;
use crate::scenario::format::{Backend, Scenario};
use crate::scenario::plan::Plan;
use crate::scenario::simulated::phases::Convergence;
use crate::scenario::timings::Timings;
use crate::scenario::verdict::{EffectCheck, Outcome, Verdict, Violation};

pub use counters::{COUNTERS, NODE_COUNTERS};
pub use simulation::Simulation;
pub use steady_state::Traffic;
pub use support::counters as check_counters;
pub use support::{PROCESS_BACKENDS, UNSUPPORTED, check};

/// Aspects that no simulated run covers; listed in every report.
const LIMITATIONS: [&str; 5] = [
    "real disks, file systems and storage engines: a simulated disk stores whole batches and detects a torn \
         batch at startup",
    "real QUIC, TLS and kernels: the network is a model of delay, loss and queueing",
    "threads, memory, open files and CPU time: the core runs in isolation and takes no simulated time",
    "connection heartbeats and keep-alives: idle links carry only the core's messages",
    "the HTTP API, streams, webhooks and all other code outside the core",
];

/// A panic in the harness itself, as opposed to the node core.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the harness panicked at {location}: {message}")]
pub struct HarnessPanic {
    /// Source file and line.
    pub location: String,
    /// The panic message.
    pub message: String,
}

/// Runs `scenario` with `seed`. The scenario must have passed [`check`].
///
/// # Errors
///
/// Fails if the harness panics. A panic in the node core is reported as a violation instead.
pub fn run(scenario: &Scenario, seed: u64) -> Result<Outcome, HarnessPanic> {
    let plan = Plan::new(scenario, seed);
    let mut simulation = Simulation::new(scenario, plan.clone(), seed);
    execute(&mut simulation, &plan)
}

/// Runs a scenario and also returns its history as text, for `sim diff`.
///
/// # Errors
///
/// Same as [`run`].
pub fn run_with_history(scenario: &Scenario, seed: u64) -> Result<(Outcome, String), HarnessPanic> {
    let (simulation, outcome) = run_recorded(scenario, seed)?;
    Ok((
        outcome,
        simulation
            .world
            .event_log()
            .map(EventLog::lines)
            .unwrap_or_default(),
    ))
}

/// Runs a scenario with history recording enabled, and also returns the final state of the simulation.
///
/// # Errors
///
/// Same as [`run`].
pub fn run_recorded(scenario: &Scenario, seed: u64) -> Result<(Simulation, Outcome), HarnessPanic> {
    let plan = Plan::new(scenario, seed);
    let mut simulation = Simulation::new(scenario, plan.clone(), seed);
    simulation.world.enable_event_log();
    let outcome = execute(&mut simulation, &plan)?;
    Ok((simulation, outcome))
}

fn execute(simulation: &mut Simulation, plan: &Plan) -> Result<Outcome, HarnessPanic> {
    let began = Instant::now();
    let result = crate::scenario::panics::capture(|| {
        catch_unwind(AssertUnwindSafe(|| simulation.run_phases(plan)))
    });
    let convergence = match result {
        Ok(convergence) => convergence,
        Err(panic) if panic.is_in_core() => {
            let message = format!("panic at {}: {}", panic.location, panic.message);
            simulation
                .violations
                .push(Violation::new("O4", simulation.world.now_ms(), message));
            Convergence::default()
        }
        Err(panic) => {
            return Err(HarnessPanic {
                location: panic.location,
                message: panic.message,
            });
        }
    };

    Ok(outcome(
        simulation,
        &convergence,
        began.elapsed().as_secs_f64(),
    ))
}

fn outcome(simulation: &Simulation, convergence: &Convergence, wall_s: f64) -> Outcome {
    let scenario = &simulation.scenario;
    let mut violations: Vec<Violation> = simulation
        .world
        .violations
        .iter()
        .map(|text| parse_violation(text, simulation))
        .collect();
    violations.extend(simulation.violations.iter().cloned());

    // If the run ended before its steps did, fall back to the final value of the counter.
    let actual = |name: &str| {
        simulation
            .step_counters
            .get(name)
            .copied()
            .unwrap_or_else(|| counters::value(simulation, name))
    };
    let effects = scenario
        .required_effects
        .iter()
        .map(|(name, expected)| EffectCheck::new(name, expected, actual(name)))
        .collect();

    let counted = COUNTERS
        .iter()
        .map(|counter| (counter.name.to_owned(), (counter.read)(simulation)));
    let deliveries = simulation
        .world
        .latencies
        .samples
        .iter()
        .filter(|delivery| delivery.sample.at_us <= scenario.duration.0)
        .copied()
        .collect();

    Outcome {
        scenario: scenario.name.clone(),
        file: None,
        seed: simulation.world.setup.seed,
        backend: Backend::Sim,
        verdict: Verdict::Pass,
        limitations: LIMITATIONS.map(str::to_owned).into(),
        history_hash: simulation.world.history_hash(),
        simulated_s: simulation.world.now_ms() as f64 / 1_000.0,
        wall_s,
        violations,
        effects,
        ineffective_steps: simulation.unproven.describe(scenario),
        counters: counted.filter(|(_, value)| *value > 0).collect(),
        nodes: simulation.names.clone(),
        binaries: Default::default(),
        core: convergence.core.clone(),
        kept_broken: convergence.broken.clone(),
        outside: convergence.outside.clone(),
        core_converged_ms: convergence.core_time.map(|took| took.ms()),
        all_converged_ms: convergence.all_time.map(|took| took.ms()),
        traffic: convergence.traffic.and_then(Result::ok),
        untested: untested::untested(simulation, convergence),
        copies_per_delivery: simulation.world.tally.copies_per_delivery(),
        timings: Timings {
            steps: simulation.bands.clone(),
            final_heal_ms: convergence.began_ms.unwrap_or(scenario.duration.ms()),
            writes: simulation.work.latencies.clone(),
            deliveries,
            omitted_write_count: simulation.work.interrupted,
            refills: simulation.world.latencies.refills.clone(),
        },
        timeline: simulation.timeline.clone(),
        reproduce: String::new(),
    }
    .evaluate(scenario)
}

/// Parses a violation that the world reported in the form `<ms> ms: <message> (<invariant>)`.
fn parse_violation(text: &str, simulation: &Simulation) -> Violation {
    let (at_ms, message) = match text.split_once(" ms: ") {
        Some((at, rest)) if at.bytes().all(|byte| byte.is_ascii_digit()) => {
            (at.parse().unwrap_or(0), rest)
        }
        _ => (simulation.world.now_ms(), text),
    };
    let invariant = checks::code_of(message);
    // A violation without an invariant concerns data sent or written too early, which endangers durability (S1).
    Violation::new(invariant.unwrap_or("S1"), at_ms, message)
}
