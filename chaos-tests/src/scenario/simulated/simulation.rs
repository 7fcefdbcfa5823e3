//! One run under way: the world, what is broken in it, and what happens next.

use std::collections::{BTreeMap, BTreeSet};

use crate::scenario::format::Scenario;
use crate::scenario::format::compare::Condition;
use crate::scenario::format::quantity::Span;
use crate::scenario::format::selector::Label;
use crate::scenario::network::{FaultId, NetworkFaults, Switch};
use crate::scenario::plan::{Occurrence, Plan};
use crate::scenario::simulated::deadlines::Deadline;
use crate::scenario::simulated::node_faults::ActiveAct;
use crate::scenario::simulated::setup::{InitialState, build_world};
use crate::scenario::simulated::workload::WorkloadState;
use crate::scenario::timings::StepInterval;
use crate::scenario::trace;
use crate::scenario::verdict::Violation;
use crate::sim::World;
use crate::sim::disk::{Backup, Image};

/// Time between looks at what steps wait for.
const POLL_INTERVAL_MS: u64 = 50;

/// A run under way.
pub struct Simulation {
    /// What is played.
    pub scenario: Scenario,
    /// The world.
    pub world: World,
    /// Names of nodes, by index.
    pub names: Vec<String>,
    /// Those that may write.
    pub writers: Vec<bool>,
    /// Those that are of the federation now.
    pub members: Vec<bool>,
    /// Cut and bent lines.
    pub network_faults: NetworkFaults,
    /// What is counted here and not in the world.
    pub counted: BTreeMap<&'static str, u64>,
    /// What had to bite, as it was counted when the steps were over.
    pub(super) step_counters: BTreeMap<String, u64>,
    /// What was broken in the run's own eyes.
    pub violations: Vec<Violation>,
    /// What happened, for people.
    pub timeline: Vec<String>,
    pub(super) bands: Vec<StepInterval>,
    /// Copies of stores, by node and label.
    pub backups: BTreeMap<(usize, Option<Label>), Backup>,
    /// What people do.
    pub work: WorkloadState,
    /// Bundles by label.
    pub(super) bundles: BTreeMap<Option<Label>, Image>,
    /// Copies of nodes that run beside them: step, copy, original.
    pub(super) clones: Vec<(FaultId, usize, usize)>,
    /// What hostile members do.
    pub(super) acts: Vec<ActiveAct>,
    pub(super) tasks: BTreeMap<(u64, u64), Task>,
    pub(super) active_steps: BTreeMap<FaultId, Occurrence>,
    pub(super) deadlines: Vec<Deadline>,
    /// Offsets of clocks before steps changed them.
    pub(super) clocks: BTreeMap<FaultId, Vec<(usize, i64)>>,
    pub(super) drifting: BTreeSet<FaultId>,
    conditional: Vec<(Condition, Occurrence)>,
    next: u64,
}

/// Something to do at a time.
#[derive(Debug)]
pub(super) enum Task {
    /// A step begins.
    Begin(Box<Occurrence>),
    /// A step ends.
    End(FaultId),
    /// A step that is under way cuts lines, or lets them work again.
    Switch(FaultId, Switch),
    /// Somebody does what a trace says.
    Replay(trace::Event),
    /// A node starts again, unless something else happened to it since.
    Restart { node: usize, run: u64 },
    /// A clock drifts on: microseconds each second.
    Drift { fault_id: FaultId, node: usize, gain_us: i64, remainder_us: i64 },
    /// Somebody writes.
    Write,
    /// Somebody looks whether writes were answered.
    PollWrites,
    /// Conditions and agreements are looked at.
    Poll,
}

/// Lines of the timeline that are kept.
const TIMELINE_MAX: usize = 2_000;

impl Simulation {
    /// A run at its beginning.
    #[must_use]
    pub fn new(scenario: &Scenario, plan: Plan, seed: u64) -> Simulation {
        let InitialState { world, names, writers, members } = build_world(scenario, &plan, seed);
        let mut simulation = Simulation {
            scenario: scenario.clone(),
            world,
            names,
            writers,
            members,
            network_faults: NetworkFaults::default(),
            counted: BTreeMap::new(),
            step_counters: BTreeMap::new(),
            violations: Vec::new(),
            timeline: Vec::new(),
            bands: Vec::new(),
            backups: BTreeMap::new(),
            work: WorkloadState::new(seed),
            bundles: BTreeMap::new(),
            clones: Vec::new(),
            acts: Vec::new(),
            tasks: BTreeMap::new(),
            active_steps: BTreeMap::new(),
            deadlines: Vec::new(),
            clocks: BTreeMap::new(),
            drifting: BTreeSet::new(),
            conditional: plan.conditional,
            next: 0,
        };
        for occurrence in plan.timed {
            simulation.schedule(occurrence.at.ms(), Task::Begin(Box::new(occurrence)));
        }
        if !simulation.conditional.is_empty() {
            simulation.schedule(POLL_INTERVAL_MS, Task::Poll);
        }
        simulation
    }

    /// Does something at a time.
    pub(super) fn schedule(&mut self, at_ms: u64, task: Task) {
        self.next += 1;
        self.tasks.insert((at_ms, self.next), task);
    }

    /// A number that no other step has.
    pub(super) fn next_fault_id(&mut self) -> FaultId {
        self.next += 1;
        self.next
    }

    /// Counts something.
    pub fn count(&mut self, name: &'static str, more: u64) {
        *self.counted.entry(name).or_insert(0) += more;
    }

    /// Writes a line of the timeline.
    pub fn log(&mut self, message: &str) {
        if self.timeline.len() < TIMELINE_MAX {
            let at = Span(self.world.now_ms() * 1_000).seconds();
            self.timeline.push(format!("{at:9.3} s  {message}"));
        }
    }

    /// The index of a name; names were checked when the file was read.
    #[must_use]
    pub fn index(&self, name: &str) -> Option<usize> {
        self.names.iter().position(|other| other == name)
    }

    /// Whether a node runs, frozen or not.
    #[must_use]
    pub fn is_started(&self, node: usize) -> bool {
        self.world.nodes[node].core.is_some()
    }

    /// Lets time pass and does what is to be done in it.
    pub fn run_until(&mut self, end_ms: u64) {
        while let Some((&(at, number), _)) = self.tasks.first_key_value() {
            if at > end_ms {
                break;
            }
            self.run_to(at);
            if let Some(task) = self.tasks.remove(&(at, number)) {
                self.act(task);
            }
        }
        self.run_to(end_ms);
    }

    fn run_to(&mut self, at_ms: u64) {
        self.world.run_for(at_ms.saturating_sub(self.world.now_ms()));
    }

    fn act(&mut self, task: Task) {
        match task {
            Task::Begin(occurrence) => self.begin(*occurrence),
            Task::End(fault_id) => self.end(fault_id),
            Task::Switch(fault_id, switch) => self.switch(fault_id, &switch),
            Task::Replay(event) => self.replay(event),
            Task::Restart { node, run } => {
                if self.world.nodes[node].run == run {
                    self.start(node);
                }
            }
            Task::Drift { fault_id, node, gain_us, remainder_us } => self.drift(fault_id, node, gain_us, remainder_us),
            Task::Write => self.write_next(),
            Task::PollWrites => self.poll_writes(),
            Task::Poll => self.poll(),
        }
    }

    /// Begins what waited for something that is so now.
    fn poll(&mut self) {
        let (ready, waiting): (Vec<_>, Vec<_>) = std::mem::take(&mut self.conditional)
            .into_iter()
            .partition(|(condition, _)| self.condition_holds(condition));
        self.conditional = waiting;
        for (condition, occurrence) in ready {
            self.log(&format!("condition met: {condition}"));
            self.begin(occurrence);
        }
        self.check_deadlines();
        if !self.conditional.is_empty() || !self.deadlines.is_empty() {
            let at = self.world.now_ms() + POLL_INTERVAL_MS;
            self.schedule(at, Task::Poll);
        }
    }

    /// Looks soon at what steps wait for.
    pub(super) fn schedule_poll(&mut self) {
        if !self.tasks.values().any(|task| matches!(task, Task::Poll)) {
            let at = self.world.now_ms() + POLL_INTERVAL_MS;
            self.schedule(at, Task::Poll);
        }
    }
}
