//! State shared by the threads of a run.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::PathBuf;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use vatra_sim::rng::SimRng;
use vatra_sim::scenario::effects::UnprovenSteps;
use vatra_sim::scenario::format::Scenario;
use vatra_sim::scenario::network::FaultId;

use super::federation::Federation;
use super::history::{Event, Record};
use super::machine::Machine;

pub(super) struct Run {
    pub scenario: Scenario,
    pub federation: Federation,
    /// Machines in scenario order, followed by one for each clone.
    pub machines: Vec<Machine>,
    /// Binary of the current version.
    pub current: PathBuf,
    /// Binary of the previous version, if the scenario uses it.
    pub previous: Option<PathBuf>,
    /// Start of the timeline: the time at which all nodes were first linked.
    pub began: OnceLock<Instant>,
    pub history: Mutex<BufWriter<File>>,
    pub counts: Mutex<BTreeMap<&'static str, u64>>,
    pub unproven: Mutex<UnprovenSteps>,
    /// The most recently assigned mark.
    pub marks: AtomicU64,
    /// The first failure of the harness itself.
    pub failure: Mutex<Option<anyhow::Error>>,
    pub is_over: AtomicBool,
}

impl Run {
    pub(super) fn time_of(&self, instant: Instant) -> u64 {
        self.began.get().map_or(0, |began| {
            instant.saturating_duration_since(*began).as_micros() as u64
        })
    }

    pub(super) fn now(&self) -> u64 {
        self.time_of(Instant::now())
    }

    pub(super) fn record(&self, event: Event) {
        self.record_at(self.now(), event);
    }

    pub(super) fn record_at(&self, at: u64, event: Event) {
        let line = serde_json::to_string(&Record { at, event });
        self.fail_on(
            line.map_err(Into::into)
                .and_then(|line| Ok(writeln!(self.history.lock(), "{line}")?)),
        );
    }

    /// Adds a line to the timeline and prints it for the progress display.
    pub(super) fn note(&self, text: String) {
        println!("{text}");
        self.record(Event::Note { text });
    }

    pub(super) fn count(&self, name: &'static str, more: u64) {
        *self.counts.lock().entry(name).or_default() += more;
    }

    /// Records that the step `fault_id` has had an effect.
    pub(super) fn prove(&self, fault_id: FaultId) {
        self.unproven.lock().prove(fault_id);
    }

    pub(super) fn fail_on(&self, result: anyhow::Result<()>) {
        if let Err(error) = result {
            self.failure.lock().get_or_insert(error);
        }
    }

    pub(super) fn rng(&self, name: &str) -> SimRng {
        SimRng::new(self.scenario.seed, name)
    }

    pub(super) fn next_mark(&self) -> u64 {
        self.marks.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Sleeps for `ms` milliseconds, then returns whether the run is still in progress.
    pub(super) fn continues_after(&self, ms: u64) -> bool {
        std::thread::sleep(Duration::from_millis(ms));
        !self.is_over.load(Ordering::Relaxed)
    }

    /// Returns the machines that are currently members of the federation.
    pub(super) fn members(&self) -> impl Iterator<Item = &Machine> {
        self.machines
            .iter()
            .filter(|machine| machine.state().is_member)
    }

    /// Returns all nodes of the site of `machine`.
    pub(super) fn site(&self, machine: &Machine) -> impl Iterator<Item = &Machine> {
        self.members()
            .filter(|other| self.is_same_member(other, machine))
    }

    /// Returns the other nodes of the site of `machine`.
    pub(super) fn siblings(&self, machine: &Machine) -> impl Iterator<Item = &Machine> {
        self.members().filter(|other| {
            other.original != machine.original && self.is_same_member(other, machine)
        })
    }

    pub(super) fn is_same_member(&self, one: &Machine, other: &Machine) -> bool {
        self.federation.codes[one.original] == self.federation.codes[other.original]
    }
}
