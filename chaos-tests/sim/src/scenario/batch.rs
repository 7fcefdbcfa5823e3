//! Parallel execution of simulator runs, with results reported in request order.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc;
use std::thread;

use crate::scenario::format::Scenario;
use crate::scenario::simulated::{self, HarnessPanic};
use crate::scenario::swarm;
use crate::scenario::verdict::Outcome;

/// A request to run one scenario with one seed.
#[derive(Clone, Debug)]
pub struct RunRequest {
    /// The scenario, or `None` to generate one from the seed.
    pub scenario: Option<Scenario>,
    /// Name of the scenario file, if any.
    pub file: Option<String>,
    /// Seed of the run.
    pub seed: u64,
}

impl RunRequest {
    /// Creates a request for the scenario that `seed` generates.
    #[must_use]
    pub fn generated(seed: u64) -> RunRequest {
        RunRequest {
            scenario: None,
            file: None,
            seed,
        }
    }

    /// Returns the scenario to run, generating it if necessary.
    #[must_use]
    pub fn scenario(&self) -> Scenario {
        self.scenario
            .clone()
            .unwrap_or_else(|| swarm::scenario(self.seed))
    }

    /// Returns the command line that reproduces the run.
    #[must_use]
    pub fn reproduce(&self) -> String {
        match &self.file {
            Some(file) => format!("vatra-chaos run {file} --seed {}", self.seed),
            None => format!("vatra-chaos sim replay {}", self.seed),
        }
    }

    /// Runs the scenario in the simulator.
    ///
    /// # Errors
    ///
    /// Fails if the harness itself panics.
    pub fn run(&self) -> Result<Outcome, HarnessPanic> {
        // A panic ends the whole batch, so it must say which run has caused it.
        let outcome = simulated::run(&self.scenario(), self.seed).map_err(|mut panic| {
            panic.message += &format!(" (seed {})", self.seed);
            panic
        })?;
        Ok(Outcome {
            file: self.file.clone(),
            reproduce: self.reproduce(),
            ..outcome
        })
    }
}

/// Returns the number of parallel runs: `requested` if given, and otherwise the number of CPUs.
#[must_use]
pub fn jobs(requested: Option<u16>) -> usize {
    let cpus = || thread::available_parallelism().map_or(1, std::num::NonZero::get);
    requested.map_or_else(cpus, usize::from)
}

/// Executes `requests` on `jobs` threads and passes each outcome to `on_outcome` in request order.
///
/// Stops early if `on_outcome` returns `false`.
///
/// # Errors
///
/// Fails if the harness itself panics.
pub fn run(
    requests: &[RunRequest],
    jobs: usize,
    mut on_outcome: impl FnMut(&RunRequest, Outcome) -> bool,
) -> Result<(), HarnessPanic> {
    let next = AtomicUsize::new(0);
    let stopped = AtomicBool::new(false);
    let (sender, receiver) = mpsc::channel();
    thread::scope(|scope| {
        for _ in 0..jobs.clamp(1, requests.len().max(1)) {
            let sender = sender.clone();
            let next = &next;
            let stopped = &stopped;
            scope.spawn(move || {
                while !stopped.load(Ordering::Relaxed) {
                    let index = next.fetch_add(1, Ordering::Relaxed);
                    let Some(request) = requests.get(index) else {
                        return;
                    };
                    if sender.send((index, request.run())).is_err() {
                        return;
                    }
                }
            });
        }

        drop(sender);
        let result = in_order(&receiver, requests, &mut on_outcome);
        stopped.store(true, Ordering::Relaxed);
        result
    })
}

fn in_order(
    receiver: &mpsc::Receiver<(usize, Result<Outcome, HarnessPanic>)>,
    requests: &[RunRequest],
    on_outcome: &mut impl FnMut(&RunRequest, Outcome) -> bool,
) -> Result<(), HarnessPanic> {
    // Buffer outcomes that finish out of order, so that the output does not depend on thread scheduling.
    let mut early: BTreeMap<usize, Outcome> = BTreeMap::new();
    let mut next = 0;
    for (index, outcome) in receiver {
        early.insert(index, outcome?);
        while let Some(outcome) = early.remove(&next) {
            if !on_outcome(&requests[next], outcome) {
                return Ok(());
            }
            next += 1;
        }
    }

    Ok(())
}
