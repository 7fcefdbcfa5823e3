//! Many runs at once, told in the order in which they were asked for.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc;
use std::thread;

use crate::scenario::format::Scenario;
use crate::scenario::simulated::{self, HarnessPanic};
use crate::scenario::swarm;
use crate::scenario::verdict::Outcome;

/// One run to make.
#[derive(Clone, Debug)]
pub struct RunRequest {
    /// The scenario; `None` = drawn from the seed.
    pub scenario: Option<Scenario>,
    /// The file that it came from.
    pub file: Option<String>,
    /// The seed.
    pub seed: u64,
}

impl RunRequest {
    /// A run of a scenario that is drawn from the seed.
    #[must_use]
    pub fn generated(seed: u64) -> RunRequest {
        RunRequest { scenario: None, file: None, seed }
    }

    /// What is run.
    #[must_use]
    pub fn scenario(&self) -> Scenario {
        self.scenario.clone().unwrap_or_else(|| swarm::scenario(self.seed))
    }

    /// The line that runs it again.
    #[must_use]
    pub fn reproduce(&self) -> String {
        match &self.file {
            Some(file) => format!("vatra-chaos sim run {file} --seed {}", self.seed),
            None => format!("vatra-chaos sim replay {}", self.seed),
        }
    }

    /// Runs it.
    ///
    /// # Errors
    /// The harness panicked.
    pub fn run(&self) -> Result<Outcome, HarnessPanic> {
        let outcome = simulated::run(&self.scenario(), self.seed)?;
        Ok(Outcome { file: self.file.clone(), reproduce: self.reproduce(), ..outcome })
    }
}

/// How many runs to make at the same time: as many as asked for, or one for each processor.
#[must_use]
pub fn jobs(requested: Option<u16>) -> usize {
    let cpus = || thread::available_parallelism().map_or(1, std::num::NonZero::get);
    requested.map_or_else(cpus, usize::from)
}

/// Runs everything on so many threads. `tell` hears of each run in order, and says whether to go on.
///
/// # Errors
/// The harness panicked.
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
            let (next, stopped) = (&next, &stopped);
            scope.spawn(move || {
                while !stopped.load(Ordering::Relaxed) {
                    let index = next.fetch_add(1, Ordering::Relaxed);
                    let Some(request) = requests.get(index) else { return };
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
