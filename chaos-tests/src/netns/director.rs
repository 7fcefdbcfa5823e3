//! Orchestration of a run on real processes.
//!
//! The phases match those of the simulator: faults under load, convergence of a healed core, and convergence of all
//! nodes.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{BufWriter, Write};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::{Duration, Instant};

use anyhow::ensure;
use parking_lot::Mutex;
use vatra_protocol::Class;
use vatra_sim::rng::SimRng;
use vatra_sim::scenario::effects::UnprovenSteps;
use vatra_sim::scenario::effects::check_has_effect;
use vatra_sim::scenario::format::Scenario;
use vatra_sim::scenario::format::compare::Condition;
use vatra_sim::scenario::format::mesh::{Engine, Version};
use vatra_sim::scenario::format::verbs::Action;
use vatra_sim::scenario::network::{
    FaultId, Network, NetworkFaults, Switch, largest_component, switches,
};
use vatra_sim::scenario::plan::{OCCURRENCES_MAX, Occurrence, Plan, links_of};
use vatra_sim::scenario::timings::StepInterval;
use vatra_sim::scenario::trace;

use super::InnerArgs;
use super::clients::SECRET;
use super::consumers::Consumers;
use super::federation::{Federation, public_ip};
use super::history::{self, Alert, Connectivity, Event, NodeState, Reader};
use super::machine::Machine;
use super::machine::MachineIdentity;
use super::outages;
use super::recovery::{clear_desk, record_accusations, record_recovery};
use super::run::Run;
use super::sinks::{RECEIVERS_IP, SiteSinks};
use super::support::Injector;
use crate::lab::client::links_up_in;
use crate::lab::system::{Namespace, command, execute, poll_until};
use crate::lab::{Wan, text};

/// Timeout for the nodes to link at the start, and minimum timeout for the final convergence.
const CONVERGE_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum interval at which the effects of the active steps are looked for, in microseconds.
const OBSERVATION_INTERVAL_US: u64 = 50_000;
/// Maximum number of writes queued for an unresponsive node. Further writes are dropped.
const WRITES_QUEUED_MAX: usize = 64;
/// Maximum number of log lines shown for each node if the nodes do not link.
const PROBLEMS_SHOWN_MAX: usize = 4;

type Job = Box<dyn FnOnce(&Run, &Machine) -> anyhow::Result<()> + Send>;

enum Task {
    Begin(Occurrence),
    End(FaultId, Action),
    Switch(FaultId, Switch),
    Start(usize),
    Write(SimRng),
    Replay(trace::Event),
    /// Polls the condition of a conditional step.
    Poll(Condition, Occurrence),
}

struct Director {
    run: Arc<Run>,
    names: Vec<String>,
    wan: Wan,
    network_faults: NetworkFaults,
    /// Scheduled tasks, ordered by time in milliseconds and then by ID.
    tasks: BTreeMap<(u64, FaultId), Task>,
    last_id: FaultId,
    /// One worker per machine that executes its steps in order. Writes have their own workers, and the timeline blocks
    /// on neither.
    operators: Vec<SyncSender<Job>>,
    writers: Vec<SyncSender<Job>>,
    /// Marks of the replayed alerts, by their number in the trace.
    replayed: BTreeMap<usize, u64>,
    /// The latest deadline that a step has set, in microseconds.
    deadline: u64,
    /// The state that the history has last.
    connectivity: Connectivity,
}

/// Executes a run inside the namespaces that [`run`](super::run()) has created.
///
/// # Errors
///
/// Fails if the harness or one of the `vatra` commands that it runs fails.
pub fn run_inner(args: &InnerArgs) -> anyhow::Result<()> {
    ensure!(
        std::process::id() == 2,
        "this command is internal to `vatra-chaos run`, which starts it in new namespaces"
    );

    let scenario = Scenario::read(
        "scenario",
        &fs::read_to_string(args.work.join("scenario.toml"))?,
    )?;
    let plan = Plan::new(&scenario, scenario.seed);
    let mut director = Director::new(args, scenario, &plan)?;
    let result = director.execute(plan);
    let run = &director.run;
    run.is_over.store(true, Ordering::Relaxed);

    for machine in &run.machines {
        machine.kill(run)?;
        if let Some(disk) = &machine.disk {
            disk.unmount()?;
        }
    }

    let mut history = run.history.lock();
    history.flush()?;

    // Never release the lock, so that client threads that are still running cannot append a partial line.
    std::mem::forget(history);
    result
}

impl Director {
    fn new(args: &InnerArgs, scenario: Scenario, plan: &Plan) -> anyhow::Result<Director> {
        execute(command("sh -ec").arg(format!(
            "ip link set lo up; ip address add {RECEIVERS_IP} dev lo; mount -t tmpfs none /dev/shm"
        )))?;
        let logs = args.report.join("logs");
        let joiners = plan.nodes_of("join");
        let cloned = plan.nodes_of("clone");
        fs::create_dir_all(&logs)?;
        fs::create_dir_all(args.work.join("nodes"))?;

        let all_nodes = || scenario.node_names().enumerate();
        let founders = Vec::from_iter(
            all_nodes()
                .filter(|(_, name)| !joiners.contains(*name))
                .map(|(node, _)| node),
        );

        // The previous version need not read the files of the current one, so it creates them if any node starts with it.
        let current = crate::lab::binary::find()?.canonicalize()?;
        let previous = args.previous.clone();
        let founding_binary = match &previous {
            Some(previous) if !scenario.mesh.version.is_empty() => previous,
            _ => &current,
        };
        let federation = Federation::create(&args.work, founding_binary, &scenario, &founders)?;

        let fuse_namespace = Arc::new(Namespace::new("mount")?);
        let copies = all_nodes()
            .filter(|(_, name)| cloned.contains(*name))
            .map(|(node, name)| (node, format!("{name}-copy")));
        let (originals, names): (Vec<_>, Vec<_>) = all_nodes()
            .map(|(node, name)| (node, name.to_owned()))
            .chain(copies)
            .unzip();

        let mut machines = Vec::new();
        for (index, name) in names.iter().enumerate() {
            let own = plan.actions().filter(|action| {
                action
                    .nodes()
                    .is_some_and(|nodes| nodes.names().contains(name))
            });
            let needs = Vec::from_iter(own.map(Injector::of));
            let identity = MachineIdentity {
                index,
                name,
                original: originals[index],
            };
            let machine = Machine::new(
                identity,
                &federation,
                &logs,
                &needs,
                &fuse_namespace,
                scenario.seed,
            )?;
            machine.state().is_member = founders.contains(&index);
            machine.state().runs_previous =
                scenario.mesh.version.get(name) == Some(&Version::Previous);
            if scenario.mesh.engine.get(name) == Some(&Engine::Sled) {
                machine.node.lock().set_engine("sled")?;
            }
            machines.push(machine);
        }

        let directions = linked_directions(&scenario, &names, &originals);
        let addresses = (0..names.len()).map(public_ip).collect();
        let wan = Wan::router(addresses, &directions, scenario.seed)?;

        let history_file = File::create(args.report.join(history::FILE))?;
        let history = Mutex::new(BufWriter::new(history_file));
        let run = Arc::new(Run {
            unproven: Mutex::new(UnprovenSteps::new(&scenario)),
            scenario,
            federation,
            machines,
            current,
            previous,
            began: Default::default(),
            history,
            counts: Default::default(),
            marks: Default::default(),
            failure: Default::default(),
            is_over: Default::default(),
        });

        run.record(Event::Began {
            scenario: run.scenario.to_string(),
            nodes: names.clone(),
            reproduce: args.reproduce.clone(),
        });

        let operators = spawn_workers(&run, 4 * OCCURRENCES_MAX);
        let writers = spawn_workers(&run, WRITES_QUEUED_MAX);

        Ok(Director {
            run,
            names,
            wan,
            network_faults: Default::default(),
            tasks: Default::default(),
            last_id: 0,
            operators,
            writers,
            replayed: Default::default(),
            deadline: 0,
            connectivity: Connectivity::default(),
        })
    }

    fn operate(
        &self,
        node: usize,
        job: impl FnOnce(&Run, &Machine) -> anyhow::Result<()> + Send + 'static,
    ) {
        self.run.fail_on(
            self.operators[node]
                .send(Box::new(job))
                .map_err(|_| anyhow::anyhow!("a harness thread panicked")),
        );
    }

    /// Queues a write on `node`. Returns `false` if its queue is full.
    fn write(&self, node: usize, write: impl FnOnce(&Run, &Machine) + Send + 'static) -> bool {
        let job = |run: &Run, machine: &Machine| {
            write(run, machine);
            Ok(())
        };
        self.writers[node].try_send(Box::new(job)).is_ok()
    }

    /// Waits until `workers` have finished their queued jobs, then returns the first harness failure, if any.
    fn wait_for(&self, workers: &[SyncSender<Job>]) -> anyhow::Result<()> {
        for worker in workers {
            let (done, is_done) = sync_channel(1);
            drop(worker.send(Box::new(move |_, _| Ok(done.send(())?))));
            is_done.recv()?;
        }

        match self.run.failure.lock().take() {
            Some(error) => Err(error),
            None => Ok(()),
        }
    }

    fn schedule(&mut self, at_ms: u64, task: Task) {
        self.last_id += 1;
        self.tasks.insert((at_ms, self.last_id), task);
    }

    fn can_write(&self, node: usize) -> bool {
        self.run.machines[node].is_running()
            && self.run.machines[node].original < self.run.scenario.mesh.nodes.len()
    }

    fn start(&mut self, plan: &Plan) -> anyhow::Result<()> {
        let run = self.run.clone();
        let count = self.names.len();
        self.heal(&Vec::from_iter(0..count), |_, _| true);
        self.wait_for(&self.operators)?;

        let is_linked = |machine: &Machine| {
            let neighbours = self
                .wan
                .directions()
                .into_iter()
                .filter(|(from, to)| *from == machine.index && run.machines[*to].is_running());
            // In a large mesh, a node keeps links to only a few peers.
            let status = machine.client.status().unwrap_or_default();
            links_up_in(&status).len() >= neighbours.count().min(2)
                && status["site_group"]["has_quorum"] == true
        };
        ensure!(
            poll_until(CONVERGE_TIMEOUT, || run.members().all(is_linked)),
            "the nodes failed to link before any fault was injected; see their logs{}",
            String::from_iter(run.members().map(|machine| describe_start(&run, machine)))
        );

        let work = &run.scenario.workload;
        for (node, name) in self.names.iter().enumerate() {
            let subscribers = (node..work.subscribers.0 as usize).step_by(count).count();
            let subscribers =
                subscribers.max(1 + usize::from(plan.nodes_of("subscriber").contains(name)));
            for number in 0..subscribers {
                self.add_reader(node, Reader::Subscriber(number));
            }
            if self.has_sinks(plan, &run.machines[node]) {
                self.add_sinks(node)?;
            }
            if work.readers.interval().is_some() {
                self.add_reader(node, Reader::Taxii);
            }

            let machine = &run.machines[node];
            if work.consumers && machine.is_running() {
                *machine.consumers.lock() = Some(Consumers::start(&run, machine)?);
                spawn(&run, node, |run, machine| machine.consume(run));
            }

            spawn(&run, node, |run, machine| run.fail_on(machine.watch(run)));
            spawn(&run, node, |run, machine| machine.throttle(run));
        }

        Ok(())
    }

    /// Returns whether `machine` is the first node of a site that has sinks.
    fn has_sinks(&self, plan: &Plan, machine: &Machine) -> bool {
        let run = &self.run;
        let failing = plan.nodes_of("webhook");
        let is_first = run
            .site(machine)
            .next()
            .is_some_and(|it| it.index == machine.index);
        let has_webhook = run.site(machine).any(|it| failing.contains(&it.name));
        is_first && (has_webhook || SiteSinks::has_desk(run, machine))
    }

    fn add_sinks(&self, node: usize) -> anyhow::Result<()> {
        let machine = &self.run.machines[node];
        let sinks = SiteSinks::start(&self.run, machine)?;
        machine.sinks.get_or_init(|| sinks);
        self.add_reader(node, Reader::Webhook);

        spawn(&self.run, node, |run, machine| {
            if let Some(desk) = &machine.sinks.wait().desk {
                desk.attend(run, machine);
            }
        });
        Ok(())
    }

    fn add_reader(&self, node: usize, reader: Reader) {
        self.run.machines[node]
            .state()
            .received
            .entry(reader)
            .or_default();
        spawn(&self.run, node, move |run, machine| match reader {
            Reader::Subscriber(_) | Reader::Replay => machine.subscribe(run, reader),
            Reader::Webhook => machine.sinks.wait().receive(run, machine),
            Reader::Taxii => {
                let interval = run.scenario.workload.readers.interval().unwrap_or_default();
                machine.poll(run, interval.ms() * run.machines.len() as u64)
            }
        });
    }

    fn execute(&mut self, plan: Plan) -> anyhow::Result<()> {
        self.start(&plan)?;
        let run = self.run.clone();
        for step in plan.timed {
            self.schedule(step.at.ms(), Task::Begin(step));
        }

        for (condition, step) in plan.conditional {
            self.schedule(0, Task::Poll(condition, step));
        }

        for event in trace::events(&run.scenario)? {
            self.schedule(event.at_ms, Task::Replay(event));
        }

        self.schedule_write(0, run.rng("people"));
        run.began.get_or_init(Instant::now);
        self.run_timeline()?;
        let timeline_end = run.now();
        self.wait_for(&self.operators)?;
        let step_counters = self.counters();
        let ineffective_steps = run.unproven.lock().describe(&run.scenario);

        for machine in &run.machines {
            if machine.original != machine.index {
                machine.retire(&run)?;
            }
        }

        let members = Vec::from_iter(run.members().map(|machine| machine.index));
        let settle = Duration::from_micros(run.scenario.settle.0);
        if run.scenario.workload.consumers {
            run.note("all faults have ended".to_owned());
            self.heal(&members, |_, _| true);
            self.wait_for(&self.operators)?;
            self.wait_for(&self.writers)?;
            self.record_recovery(settle.max(CONVERGE_TIMEOUT))?;
        }

        let core = members
            .iter()
            .copied()
            .filter(|node| !plan.keep_broken.contains(&self.names[*node]));
        let core = largest_component(&self.wan, &Vec::from_iter(core));
        for node in members.iter().filter(|node| !core.contains(node)) {
            self.network_faults.isolate(&mut self.wan, 0, *node);
        }

        self.await_convergence(&core, true, settle)?;
        self.await_convergence(&members, false, settle.max(CONVERGE_TIMEOUT))?;
        if !run.scenario.workload.consumers {
            self.record_recovery(settle.max(CONVERGE_TIMEOUT))?;
        }

        for machine in run.members().filter(|_| outages::are_checked(&run)) {
            outages::record_report(&run, machine, timeline_end, CONVERGE_TIMEOUT)?;
        }

        self.record_final_state(settle.max(CONVERGE_TIMEOUT))?;
        run.record(Event::Ended {
            bitten: step_counters,
            counters: self.counters(),
            ineffective_steps,
        });
        self.wait_for(&[])
    }

    /// Records what the consumers and sinks of the healed nodes end with, and then clears their desks.
    fn record_recovery(&self, timeout: Duration) -> anyhow::Result<()> {
        let run = &self.run;
        let has_consumers =
            |it: &&Machine| run.scenario.workload.consumers || it.sinks.get().is_some();
        for machine in run.members().filter(has_consumers) {
            self.operate(machine.index, move |run, machine| {
                record_recovery(run, machine, timeout)
            });
        }
        self.wait_for(&self.operators)?;

        for machine in run.members() {
            clear_desk(run, machine, timeout);
        }
        Ok(())
    }

    /// Executes each task at its scheduled time, until the scenario's duration and the last deadline have passed.
    fn run_timeline(&mut self) -> anyhow::Result<()> {
        loop {
            let end_us = self.run.scenario.duration.0.max(self.deadline);
            match self.tasks.pop_first() {
                Some(((at_ms, fault_id), task)) if at_ms * 1_000 <= end_us => {
                    self.sleep_until(at_ms * 1_000);
                    self.act(at_ms, fault_id, task);
                    self.wait_for(&[])?;
                }
                _ => {
                    self.sleep_until(end_us);
                    return Ok(());
                }
            }
        }
    }

    /// Lets the active steps work until `at_us`, and looks for their effects meanwhile.
    fn sleep_until(&mut self, at_us: u64) {
        let run = &self.run;
        while let remaining_us @ 1.. = at_us.saturating_sub(run.now()) {
            if outages::are_checked(run) {
                let current = outages::connectivity(run, &self.network_faults, &self.wan);
                if current != self.connectivity {
                    run.record(Event::Connectivity(current.clone()));
                    self.connectivity = current;
                }
            }

            let step_us = remaining_us.min(OBSERVATION_INTERVAL_US);
            std::thread::sleep(Duration::from_micros(step_us));

            if run.unproven.lock().awaits_any() {
                let is_running = |node: usize| run.machines[node].is_running();
                let faults = &self.network_faults;
                let mut steps = faults.effective_steps(&run.scenario, &self.names, is_running);
                steps.extend(run.machines.iter().flat_map(Machine::effective_steps));
                for fault_id in steps {
                    run.prove(fault_id);
                }
            }
        }
    }

    fn schedule_write(&mut self, now_ms: u64, mut rng: SimRng) {
        if let Some(interval) = self.run.scenario.workload.alerts.interval() {
            self.schedule(now_ms + rng.below(2 * interval.ms() + 1), Task::Write(rng));
        }
    }

    fn act(&mut self, now_ms: u64, fault_id: FaultId, task: Task) {
        let run = self.run.clone();
        match task {
            Task::Poll(condition, step) if !self.condition_holds(&condition) => {
                self.schedule(now_ms + 100, Task::Poll(condition, step))
            }
            Task::Begin(step) | Task::Poll(_, step) => self.begin(now_ms, fault_id, &step),
            Task::Switch(fault_id, switch) => run.count(
                "cuts",
                self.network_faults.switch(&mut self.wan, fault_id, &switch),
            ),
            Task::Start(node) => self.operate(node, |run, machine| machine.start(run)),
            Task::End(fault_id, action) => self.end(fault_id, &action),
            Task::Write(mut rng) => {
                let write_rng = SimRng::new(rng.next_u64(), "write");
                let writable =
                    Vec::from_iter((0..self.names.len()).filter(|node| self.can_write(*node)));
                if let Some(node) = rng.pick(&writable) {
                    self.write(*node, |run, machine| machine.random_write(run, write_rng));
                }
                self.schedule_write(now_ms, rng);
            }
            Task::Replay(event) => self.replay(now_ms, event),
        }
    }

    /// Ends the faults that a step has injected.
    fn end(&mut self, fault_id: FaultId, action: &Action) {
        self.run.note(format!("end of {}", action.brief()));
        self.network_faults.end(&mut self.wan, fault_id);
        self.network_faults
            .reshape(&mut self.wan, &self.run.scenario, &self.names);

        let is_clone = matches!(action, Action::Clone { .. });
        for node in self.nodes_of(action) {
            self.operate(node, move |run, machine| match machine.clone_machine(run) {
                Some(copy) if is_clone => copy.retire(run),
                _ => machine.change_faults(run, |faults| drop(faults.remove(&fault_id))),
            });
        }
    }

    /// Queues the write for an event of the trace, or retries in 100 ms if its node cannot accept it yet.
    fn replay(&mut self, now_ms: u64, event: trace::Event) {
        let run = self.run.clone();
        let mark = *self
            .replayed
            .entry(event.alert)
            .or_insert_with(|| run.next_mark());
        let replay = move |run: &Run, machine: &Machine| {
            let is_replayed = if event.is_issue {
                let body = run.rng(&format!("text {mark}")).hex_digits(event.bytes);
                machine.publish(run, mark, Class::Priority, &body, None);
                true
            } else {
                machine.edit(run, mark, false)
            };
            run.count("replayed", is_replayed.into());
        };

        let is_available =
            event.is_issue || run.machines[event.node].state().alerts.contains_key(&mark);
        let is_queued =
            is_available && self.can_write(event.node) && self.write(event.node, replay);
        if !is_queued {
            self.schedule(now_ms + 100, Task::Replay(event));
        }
    }

    fn nodes_of(&self, action: &Action) -> Vec<usize> {
        let Some(nodes) = action.nodes() else {
            return (0..self.run.scenario.node_names().count()).collect();
        };
        nodes
            .names()
            .iter()
            .filter_map(|name| self.names.iter().position(|other| other == name))
            .collect()
    }

    fn begin(&mut self, now_ms: u64, fault_id: FaultId, step: &Occurrence) {
        let run = self.run.clone();
        let action = &step.action;
        let nodes = self.nodes_of(&step.action);
        run.note(step.brief());
        run.unproven.lock().begin(fault_id, step);

        let rng = run.rng(&format!("{} at {now_ms}", action.brief()));
        let cuts = switches(step, &nodes, &self.names, &self.wan, rng);
        let interval = StepInterval::of(step, now_ms)
            .with_nodes(step, &self.names, &self.wan)
            .with_reconnections(cuts.as_deref().unwrap_or_default());
        run.record(Event::Step(interval));

        match (cuts, action) {
            (Some(cuts), _) => {
                for switch in cuts {
                    self.schedule(now_ms + switch.after_ms, Task::Switch(fault_id, switch));
                }

                if matches!(action, Action::Unplug { .. }) {
                    self.perform(now_ms, fault_id, &nodes, action);
                }
            }
            (_, Action::Set { link, line }) => {
                self.network_faults
                    .change(&self.wan, fault_id, &self.names, link, *line);
                self.network_faults
                    .reshape(&mut self.wan, &run.scenario, &self.names);
            }
            (_, Action::Heal { link, .. }) => {
                let had_faults = match link {
                    Some(link) => self.heal(&[], |from, to| {
                        link.matches(&run.machines[from].name, &run.machines[to].name)
                    }),
                    None => self.heal(&nodes, |from, to| {
                        nodes.contains(&from) || nodes.contains(&to)
                    }),
                };
                if had_faults {
                    run.prove(fault_id);
                }
            }
            (_, Action::Check { within, .. }) => {
                let running = nodes.iter().filter(|it| run.machines[**it].is_running());
                if check_has_effect(within.is_some(), running.count()) {
                    run.count("checks", 1);
                    run.prove(fault_id);
                }
                if let Some(within) = within {
                    self.set_deadline(nodes.iter().copied(), Vec::new(), within.low.0);
                }
            }
            (
                _,
                Action::Write {
                    alerts,
                    class,
                    size,
                    within,
                    ..
                },
            ) => {
                let count = alerts.map_or(1, |count| count.0);
                let writable =
                    Vec::from_iter(nodes.into_iter().filter(|node| self.can_write(*node)));
                for node in writable {
                    run.prove(fault_id);
                    let marks = Vec::from_iter((0..count).map(|_| run.next_mark()));
                    if let Some(within) = within {
                        self.set_deadline(
                            run.members().map(|machine| machine.index),
                            marks.clone(),
                            within.low.0,
                        );
                    }

                    let class = class.unwrap_or(Class::Routine);
                    let size = size.map_or(300, |size| size.0 as usize);
                    self.write(node, move |run, machine| match marks[..] {
                        [mark] => machine.publish(
                            run,
                            mark,
                            class,
                            &run.rng(&format!("text {mark}")).hex_digits(size),
                            None,
                        ),
                        _ => machine.publish_all(run, &marks, class, size),
                    });
                }
            }
            _ => self.perform(now_ms, fault_id, &nodes, action),
        }

        if let Some(duration) = step.duration {
            self.schedule(now_ms + duration.ms(), Task::End(fault_id, action.clone()));
        }
    }

    /// Starts a step on each of `nodes`, and schedules their restart.
    fn perform(&mut self, now_ms: u64, fault_id: FaultId, nodes: &[usize], action: &Action) {
        for &node in nodes {
            if let Some(after) = action.restart_after() {
                self.schedule(now_ms + after.ms(), Task::Start(node));
            }

            let action = action.clone();
            self.operate(node, move |run, machine| {
                if machine.perform(run, fault_id, &action)? {
                    run.prove(fault_id);
                }
                Ok(())
            });
        }
    }

    fn set_deadline(
        &mut self,
        nodes: impl Iterator<Item = usize>,
        marks: Vec<u64>,
        within_us: u64,
    ) {
        let nodes = nodes
            .filter(|node| self.run.machines[*node].is_running())
            .collect();
        let until = self.run.now() + within_us;
        self.deadline = self.deadline.max(until);
        self.run.record(Event::Deadline {
            nodes,
            marks,
            until,
        });
    }

    /// Heals the directions selected by `is_selected`, ends all faults of `nodes`, and starts them. Returns whether any of
    /// them had a fault.
    fn heal(&mut self, nodes: &[usize], is_selected: impl FnMut(usize, usize) -> bool) -> bool {
        let mut had_faults = self.network_faults.clear(&mut self.wan, is_selected);
        self.network_faults
            .reshape(&mut self.wan, &self.run.scenario, &self.names);

        for node in nodes {
            had_faults |= self.run.machines[*node].state().needs_heal();
            self.operate(*node, |run, machine| {
                machine.change_faults(run, BTreeMap::clear)?;
                machine.start(run)
            });
        }
        had_faults
    }

    fn condition_holds(&self, condition: &Condition) -> bool {
        let Some(machine) = self
            .run
            .machines
            .iter()
            .find(|machine| condition.node.as_ref() == Some(&machine.name))
        else {
            return condition
                .comparison
                .holds(self.counters().get(&condition.counter).unwrap_or(&0));
        };

        // Do not query a disturbed node: if it is suspended, the request would block the timeline.
        let is_healthy = machine.state().undisturbed().is_some();
        let status = || {
            if is_healthy {
                machine.client.status().ok()
            } else {
                None
            }
        };

        let value = match condition.counter.as_str() {
            "runs" => Some(machine.state().starts),
            "acknowledged" => Some(machine.state().acknowledged),
            "links" => status().map(|status| links_up_in(&status).len() as u64),
            "entries" => status().and_then(|status| status["frontier"]["entries"].as_u64()),
            _ => status().and_then(|status| Some(status["forks"].as_array()?.len() as u64)),
        };
        value.is_some_and(|value| condition.comparison.holds(&value))
    }

    fn counters(&self) -> BTreeMap<String, u64> {
        let machines = &self.run.machines;
        let repairs: usize = machines.iter().map(Machine::rebuilds).sum();

        let own = self.run.counts.lock().clone();
        let has_rot = own.contains_key("flips");

        let mut counts = Vec::from_iter(own);
        counts.extend(self.wan.counts());
        for disk in machines.iter().flat_map(|machine| &machine.disk) {
            counts.extend(disk.device.lock().counts.clone());
        }
        if has_rot {
            counts.extend(machines.iter().flat_map(Machine::flips));
        }
        counts.push(("index_repairs", repairs as u64));

        // Ask the kernel, so that a run that has only one binary cannot pass as a mixed one.
        let binaries = machines.iter().filter_map(Machine::running_binary);
        let previous_nodes = binaries.filter(|binary| {
            Some(binary) == self.run.previous.as_ref() && *binary != self.run.current
        });
        counts.push(("previous_nodes", previous_nodes.count() as u64));

        let mut sums = BTreeMap::new();
        for (name, count) in counts {
            *sums.entry(name.to_owned()).or_default() += count;
        }

        sums
    }

    /// Heals `nodes`, publishes an alert on each, and records whether their frontiers and digests converge within
    /// `time`.
    fn await_convergence(
        &mut self,
        nodes: &[usize],
        is_core: bool,
        time: Duration,
    ) -> anyhow::Result<()> {
        let run = self.run.clone();
        let began = self.run.now();
        run.note(format!(
            "healed: {}",
            Vec::from_iter(nodes.iter().map(|node| self.names[*node].as_str())).join(", ")
        ));
        self.heal(nodes, |from, to| {
            !is_core || (nodes.contains(&from) && nodes.contains(&to))
        });
        self.wait_for(&self.operators)?;

        for node in nodes.iter().filter(|node| self.can_write(**node)) {
            self.write(*node, |run, machine| {
                machine.publish(run, run.next_mark(), Class::Routine, "healed", None)
            });
        }

        self.wait_for(&Vec::from_iter(
            nodes.iter().map(|node| self.writers[*node].clone()),
        ))?;

        let mut states = Vec::new();
        let converged = poll_until(time, || {
            let statuses = nodes
                .iter()
                .map(|node| run.machines[*node].client.status().unwrap_or_default());
            states = statuses
                .map(|status| NodeState {
                    frontier: text(&status["frontier"], "hash"),
                    schema: text(&status, "schema"),
                    digest: text(&status, "digest"),
                })
                .collect();
            NodeState::have_equal_frontiers(&states) && NodeState::have_equal_digests(&states)
        });
        if converged && states.iter().any(|state| state.schema != states[0].schema) {
            run.note("digests were compared only between nodes of one schema".to_owned());
        }

        run.record(Event::Agreed {
            is_core,
            nodes: nodes.to_vec(),
            took: converged.then(|| run.now() - began),
            states,
        });
        Ok(())
    }

    /// Waits for the readers to catch up, records the alerts of each node, and searches logs and files for sealed text.
    fn record_final_state(&self, time: Duration) -> anyhow::Result<()> {
        let run = &self.run;
        // A reader that has received this final alert has read the whole stream.
        let mut last_mark = None;
        if let Some(writer) = run.members().find(|machine| self.can_write(machine.index)) {
            let mark = run.next_mark();
            writer.publish(run, mark, Class::Routine, "last", None);
            last_mark = Some(mark);
        }

        for machine in run.members() {
            self.add_reader(machine.index, Reader::Replay);
            self.operate(machine.index, move |run, machine| {
                record_alerts(run, machine, last_mark, time);
                Ok(())
            });
        }
        self.wait_for(&self.operators)?;

        let has_rot = ["flips", "index_flips"]
            .iter()
            .any(|name| run.counts.lock().contains_key(name));
        for machine in &run.machines {
            search_log(run, machine)?;
            // Run fsck, because the node's own count omits corruption that it has not detected.
            if has_rot {
                run_fsck(run, machine)?;
            }
        }

        if run.scenario.workload.sealed.0 > 0 {
            search_files(run)?;
        }

        Ok(())
    }
}

/// Returns lines with the binary of a node and the first problems in its log, for a run whose nodes do not link.
fn describe_start(run: &Run, machine: &Machine) -> String {
    let binary = machine.installed_binary(run).display();
    let mut lines = format!("\n  {} has {binary}", machine.name);

    // Later lines tend to repeat the consequences instead of the cause.
    let log = machine.node.lock().log().unwrap_or_default();
    let problems = log.lines().filter(|line| !line.contains(" INFO "));
    for problem in problems.take(PROBLEMS_SHOWN_MAX) {
        lines.push_str("\n    ");
        lines.push_str(problem);
    }

    lines
}

/// Returns both directions of each link, as pairs of machine indices. A clone has the links of its original.
fn linked_directions(
    scenario: &Scenario,
    names: &[String],
    originals: &[usize],
) -> Vec<(usize, usize)> {
    let links = links_of(scenario);
    let is_linked = |a: usize, b: usize| {
        links.contains(&(names[originals[a]].clone(), names[originals[b]].clone()))
    };

    let mut directions = Vec::new();
    for from in 0..names.len() {
        for to in 0..names.len() {
            if is_linked(from, to) || is_linked(to, from) {
                directions.push((from, to));
            }
        }
    }

    directions
}

/// Records the alerts of a node, after waiting up to `timeout` each for the alert `last_mark`, for the repair of
/// corrupt rows and for the node's readers.
fn record_alerts(run: &Run, machine: &Machine, last_mark: Option<u64>, timeout: Duration) {
    if let Some(mark) = last_mark {
        poll_until(timeout, || machine.state().alerts.contains_key(&mark));
    }

    let corrupt_rows = || {
        let status = machine.client.status().unwrap_or_default();
        status["store"]["corrupt_rows"].as_u64().unwrap_or(0)
    };
    poll_until(timeout, || corrupt_rows() == 0);

    // If the list request fails, the node is recorded as having no alerts.
    let alerts = machine
        .list()
        .inspect_err(|error| run.note(format!("{}: {error:#}", machine.name)))
        .unwrap_or_default();
    poll_until(timeout, || have_readers_received(machine, &alerts));

    let readers = machine.state().received.keys().copied().collect();
    run.record(Event::Holds {
        node: machine.index,
        alerts,
        readers,
        corrupt_rows: corrupt_rows(),
    });
}

/// Returns whether every reader of `machine` has received those of `alerts` that it must receive.
fn have_readers_received(machine: &Machine, alerts: &[Alert]) -> bool {
    let state = machine.state();
    for (reader, received) in &state.received {
        for alert in alerts {
            let is_received = received.contains(&alert.mark)
                && (*reader == Reader::Taxii || alert.edits.is_subset(received));
            if reader.must_receive(alert) && !is_received {
                return false;
            }
        }
    }

    true
}

/// Searches the log of a node for panics, accusations and sealed text.
fn search_log(run: &Run, machine: &Machine) -> anyhow::Result<()> {
    let log = machine.node.lock().log()?;
    if let Some(line) = log
        .lines()
        .find(|line| line.contains("panicked at crates/"))
    {
        run.record(Event::Died {
            node: machine.index,
            how: line.to_owned(),
        });
    }

    if run.scenario.workload.consumers {
        record_accusations(run, machine, &log);
    }

    if log.contains(SECRET) {
        run.record(Event::Leak {
            file: format!("the log of {}", machine.name),
        });
    }

    Ok(())
}

/// Stops a node and checks its store. Does nothing if the node is not running.
fn run_fsck(run: &Run, machine: &Machine) -> anyhow::Result<()> {
    if !machine.stop(run)? {
        return Ok(());
    }

    if let Err(error) = machine.vatra(run, "fsck") {
        run.record(Event::Died {
            node: machine.index,
            how: format!("fsck found corruption at the end of the run: {error:#}"),
        });
    }

    Ok(())
}

/// Searches the working directory, including backups and bundles, for sealed text.
fn search_files(run: &Run) -> anyhow::Result<()> {
    let found = crate::lab::cli::run(
        command("grep -rlaF --exclude=*.image")
            .arg(SECRET)
            .arg(&run.federation.work),
    )?;
    ensure!(
        found
            .stderr
            .lines()
            .all(|line| line.contains("No such file")),
        "failed to search files: {}",
        found.stderr
    );

    for file in found.stdout.lines() {
        run.record(Event::Leak {
            file: file.to_owned(),
        });
    }

    Ok(())
}

/// Spawns one worker per machine, each with a queue of `capacity` jobs.
fn spawn_workers(run: &Arc<Run>, capacity: usize) -> Vec<SyncSender<Job>> {
    let mut workers = Vec::new();
    for node in 0..run.machines.len() {
        let (sender, jobs) = sync_channel::<Job>(capacity);
        spawn(run, node, move |run, machine| {
            for job in jobs {
                run.fail_on(job(run, machine));
            }
        });
        workers.push(sender);
    }

    workers
}

/// Spawns a detached thread that works on one machine.
fn spawn(run: &Arc<Run>, node: usize, work: impl FnOnce(&Run, &Machine) + Send + 'static) {
    let run = run.clone();
    std::thread::spawn(move || work(&run, &run.machines[node]));
}
