//! The state of a simulated run: the world, the active faults and the queue of scheduled tasks.

use std::collections::{BTreeMap, BTreeSet};

use crate::World;
use crate::disk::{Backup, Image};
use crate::scenario::effects::UnprovenSteps;
use crate::scenario::format::Scenario;
use crate::scenario::format::compare::Condition;
use crate::scenario::format::quantity::Span;
use crate::scenario::format::selector::Label;
use crate::scenario::network::{FaultId, NetworkFaults, Switch};
use crate::scenario::plan::{Occurrence, Plan};
use crate::scenario::simulated::deadlines::Deadline;
use crate::scenario::simulated::effects::Watch;
use crate::scenario::simulated::node_faults::ActiveAct;
use crate::scenario::simulated::setup::{InitialState, build_world};
use crate::scenario::simulated::workload::WorkloadState;
use crate::scenario::timings::StepInterval;
use crate::scenario::trace;
use crate::scenario::verdict::Violation;

/// Interval at which step conditions and deadlines are checked.
const POLL_INTERVAL_MS: u64 = 50;

/// A scenario run in the simulator.
pub struct Simulation {
    /// The scenario being run.
    pub scenario: Scenario,
    /// The simulated world.
    pub world: World,
    /// Node names, by index.
    pub names: Vec<String>,
    /// Whether each node may write.
    pub writers: Vec<bool>,
    /// Whether each node is currently a member.
    pub members: Vec<bool>,
    /// Active cuts and changes of network conditions.
    pub network_faults: NetworkFaults,
    /// Counters maintained by the scenario runner rather than by the world.
    pub counted: BTreeMap<&'static str, u64>,
    /// Values of the `required_effects` counters at the end of the safety phase.
    pub(super) step_counters: BTreeMap<String, u64>,
    /// Violations detected by the scenario runner rather than by the world.
    pub violations: Vec<Violation>,
    /// Human-readable log of the run.
    pub timeline: Vec<String>,
    pub(super) bands: Vec<StepInterval>,
    /// Snapshots and backups of stores, by node and label.
    pub backups: BTreeMap<(usize, Option<Label>), Backup>,
    /// State of the workload.
    pub work: WorkloadState,
    /// Exported bundles, by label.
    pub(super) bundles: BTreeMap<Option<Label>, Image>,
    /// Clones, each as the step that started it, its index and the index of its original.
    pub(super) clones: Vec<(FaultId, usize, usize)>,
    /// Active Byzantine acts.
    pub(super) acts: Vec<ActiveAct>,
    pub(super) tasks: BTreeMap<(u64, u64), Task>,
    pub(super) active_steps: BTreeMap<FaultId, Occurrence>,
    pub(super) deadlines: Vec<Deadline>,
    /// Clock skews from before each `clock` step, to restore when it ends.
    pub(super) clocks: BTreeMap<FaultId, Vec<(usize, i64)>>,
    pub(super) unproven: UnprovenSteps,
    /// The faults of nodes whose effect is still to be seen.
    pub(super) watches: Vec<Watch>,
    /// Whether the safety phase has ended.
    pub(super) are_steps_over: bool,
    pub(super) drifting: BTreeSet<(FaultId, usize)>,
    conditional: Vec<(Condition, Occurrence)>,
    next: u64,
}

/// A task scheduled for a point in simulated time.
#[derive(Debug)]
pub(super) enum Task {
    /// Starts a step.
    Begin(Box<Occurrence>),
    /// Ends a step.
    End(FaultId),
    /// Cuts or restores links on behalf of an active step.
    Switch(FaultId, Switch),
    /// Replays an event of the trace.
    Replay(trace::Event),
    /// Restarts a node, unless it has been started since this task was scheduled.
    Restart { node: usize, run: u64 },
    /// Applies one second of clock drift; `gain_us` is the drift per second.
    Drift {
        fault_id: FaultId,
        node: usize,
        gain_us: i64,
        remainder_us: i64,
    },
    /// Performs the next write of the workload.
    Write,
    /// Checks which pending writes have completed.
    PollWrites,
    /// Checks step conditions and deadlines.
    Poll,
}

/// Maximum number of lines in the timeline.
const TIMELINE_MAX: usize = 2_000;

impl Simulation {
    /// Creates the initial state of a run and schedules the steps of `plan`.
    #[must_use]
    pub fn new(scenario: &Scenario, plan: Plan, seed: u64) -> Simulation {
        let InitialState {
            world,
            names,
            writers,
            members,
        } = build_world(scenario, &plan, seed);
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
            unproven: UnprovenSteps::new(scenario),
            watches: Vec::new(),
            are_steps_over: false,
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

    /// Schedules `task` for the simulated time `at_ms`.
    pub(super) fn schedule(&mut self, at_ms: u64, task: Task) {
        self.next += 1;
        self.tasks.insert((at_ms, self.next), task);
    }

    /// Allocates a unique ID for a step.
    pub(super) fn next_fault_id(&mut self) -> FaultId {
        self.next += 1;
        self.next
    }

    /// Adds `more` to the counter `name`.
    pub fn count(&mut self, name: &'static str, more: u64) {
        *self.counted.entry(name).or_insert(0) += more;
    }

    /// Appends a line to the timeline, unless it is full.
    pub fn log(&mut self, message: &str) {
        if self.timeline.len() < TIMELINE_MAX {
            let at = Span(self.world.now_ms() * 1_000).seconds();
            self.timeline.push(format!("{at:9.3} s  {message}"));
        }
    }

    /// Returns the index of the node `name`. Names are validated when the scenario is loaded.
    #[must_use]
    pub fn index(&self, name: &str) -> Option<usize> {
        self.names.iter().position(|other| other == name)
    }

    /// Returns whether the node has a process, even a suspended one.
    #[must_use]
    pub fn is_started(&self, node: usize) -> bool {
        self.world.nodes[node].core.is_some()
    }

    /// Advances simulated time to `end_ms` and executes the tasks that become due.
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
        let duration_ms = at_ms.saturating_sub(self.world.now_ms());
        self.world.run_for(duration_ms);

        // A fault that ends in the millisecond in which it begins has no effect.
        if duration_ms > 0 {
            self.observe_effects();
        }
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
                    self.retry_failed_start(node, run);
                }
            }
            Task::Drift {
                fault_id,
                node,
                gain_us,
                remainder_us,
            } => self.drift(fault_id, node, gain_us, remainder_us),
            Task::Write => self.write_next(),
            Task::PollWrites => self.poll_writes(),
            Task::Poll => self.poll(),
        }
    }

    /// Starts the conditional steps whose conditions now hold, and checks the pending deadlines.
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

    /// Schedules a poll, unless one is already scheduled.
    pub(super) fn schedule_poll(&mut self) {
        if !self.tasks.values().any(|task| matches!(task, Task::Poll)) {
            let at = self.world.now_ms() + POLL_INTERVAL_MS;
            self.schedule(at, Task::Poll);
        }
    }
}
