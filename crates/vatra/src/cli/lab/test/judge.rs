//! Runs the services beside the control, and decides when one has failed.
//!
//! A copy that is wrong now may only be late. A service therefore fails only if the control has had the right copy, and
//! the service has since been idle for the whole timeout.

use std::collections::BTreeMap;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::watch;
use vatra_protocol::RecordId;

use super::Plan;
use super::control::Control;
use super::federation::{ALL_NODES, Account, Federation, LT_1, SITE, UA_1};
use super::patience::Patience;
use super::proxy::{Gate, Proxy, Sight};
use super::replica::{Kind, List, Replica};
use super::report::{Failure, Outcome};
use super::rules::{self, Rule};
use super::service::{DumpTimeout, Service};
use super::steps::Step;
use crate::cli::exit::usage;
use crate::cli::lab::directory::Lab;
use crate::cli::print;

/// Number of alerts that each member publishes before the services start.
const STOCK_ALERTS: usize = 12;
/// First pause between the dumps of one check. It doubles up to [`PAUSE_MAX`].
const PAUSE_MIN: Duration = Duration::from_millis(125);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Interval between the notes that say what the test is waiting for.
const NOTE_INTERVAL: Duration = Duration::from_secs(10);
/// The name of the control's token and subscription.
const CONTROL: &str = "control";

/// The lab with its subscribers. The fields are dropped in this order.
pub(super) struct Judge<'a> {
    /// The services that have not failed.
    pub(super) services: Vec<Service>,
    control: Control,
    /// Runs the proxies and the control.
    _runtime: Runtime,
    pub(super) federation: Federation<'a>,
    /// The gate of each node of the site.
    gates: [watch::Sender<Gate>; 2],
    /// For each writing node, its alerts that every service holds and that no step has used.
    stock: BTreeMap<usize, Vec<RecordId>>,
    /// The services that have failed or skipped the current step, by name.
    outcomes: BTreeMap<String, Outcome>,
    timeout: Duration,
    has_checked_start: bool,
}

/// What a service must achieve in a check.
#[derive(Clone, Copy)]
pub(super) enum Goal {
    /// Its copy equals the list.
    Equal,
    /// It holds this alert of the list. The others may be in any state.
    Holds(RecordId),
    /// It has read a new stream to its end, if it follows a named subscription.
    Replayed,
}

/// What a service has done during one check.
struct Progress {
    patience: Patience,
    /// Its last dump that has succeeded.
    replica: Option<Replica>,
    /// See [`Traffic::activity`](super::proxy::Traffic::activity).
    activity: u64,
    fewest_differences: usize,
}

/// The result of one look at a service.
enum Finding {
    Met,
    /// It misses its goal, but may only be late.
    Pending(Failure),
    Failed(Failure),
}

impl<'a> Judge<'a> {
    /// Starts the lab, publishes the first alerts, and starts the control and the services.
    pub(super) fn start(lab: &'a Lab, plan: Plan, home: &Path) -> anyhow::Result<Judge<'a>> {
        let control = Account::install(lab, CONTROL.to_owned())?;
        let mut accounts = Vec::new();
        for commands in &plan.services {
            accounts.push(Account::install(lab, format!("test-{}", commands.name))?);
        }

        let mut federation = Federation::start(lab, plan.drafts, plan.filters, &control)?;
        let stock = publish_stock(&mut federation)?;
        let names = accounts.iter().chain([&control]).map(|it| it.name.clone());
        federation.subscribe(&Vec::from_iter(names))?;

        let runtime = Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()?;
        let gates = SITE.map(|_| watch::Sender::new(Gate::Open));
        let proxy = || {
            let nodes = SITE.map(|it| (lab.nodes[it].location.api, gates[it].subscribe()));
            Proxy::start(&runtime, nodes.into_iter()).context("failed to listen on a free port")
        };

        let filters = &federation.filters;
        let control = Control::start(&runtime, &control, filters, proxy()?, home)?;
        let mut services = Vec::new();
        for (commands, account) in plan.services.into_iter().zip(accounts) {
            let mut service = Service::new(commands, account, filters, proxy()?, home)?;
            service.start()?;
            services.push(service);
        }

        Ok(Judge {
            services,
            control,
            _runtime: runtime,
            federation,
            gates,
            stock,
            outcomes: BTreeMap::new(),
            timeout: plan.timeout,
            has_checked_start: false,
        })
    }

    pub(super) fn has_services(&self) -> bool {
        !self.services.is_empty()
    }

    /// Plays `step`. An error makes the run void.
    pub(super) fn play(&mut self, step: Step) -> anyhow::Result<()> {
        // Every step relies on the services holding the stock, so the first one checks that.
        if !self.has_checked_start {
            self.has_checked_start = true;
            self.compare(rules::START)?;
        }
        if !self.has_services() {
            return Ok(());
        }

        self.control.proxy.traffic().forget();
        step.play(self)
    }

    /// Returns the outcome of the current step by service. The remaining services have passed it if it `is_complete`.
    pub(super) fn take_outcomes(&mut self, is_complete: bool) -> BTreeMap<String, Outcome> {
        let mut outcomes = std::mem::take(&mut self.outcomes);
        for service in self.services.iter().filter(|_| is_complete) {
            let name = service.name().to_owned();
            outcomes.entry(name).or_insert(Outcome::Pass);
        }
        outcomes
    }

    /// Records that the current step does not apply to the services that follow no named subscription.
    pub(super) fn skip_unnamed(&mut self) {
        for service in &self.services {
            if !service.proxy.traffic().is_named {
                let reason = "only a named subscription can be replayed".to_owned();
                let name = service.name().to_owned();
                self.outcomes.insert(name, Outcome::Skipped { reason });
            }
        }
    }

    /// Returns an open and a sealed alert of `node` that every service holds, and that no step has used.
    pub(super) fn take_pair(&mut self, node: usize) -> anyhow::Result<[RecordId; 2]> {
        let stock = self.stock.entry(node).or_default();
        let pair = *stock.last_chunk().context("the test has used all alerts")?;
        stock.truncate(stock.len() - pair.len());
        Ok(pair)
    }

    /// Sets how a node of the site appears to all subscribers.
    pub(super) fn set_gate(&self, node: usize, gate: Gate) {
        self.gates[node].send_replace(gate);
    }

    /// Adds the subscriptions of the control and of the remaining services to a site that has lost them.
    pub(super) fn subscribe_again(&mut self) -> anyhow::Result<()> {
        let mut names = Vec::from_iter(self.services.iter().map(|it| it.account.clone()));
        names.push(CONTROL.to_owned());
        self.federation.subscribe(&names)
    }

    /// Waits until the control has received `sight` in this step. Without that, the step would test nothing.
    pub(super) fn expect(&mut self, sight: Sight) -> anyhow::Result<()> {
        self.federation.wait_for(|_| {
            ensure!(
                self.control.proxy.traffic().has_seen(sight),
                "the step has produced no event with {}",
                sight.pattern()
            );
            Ok(())
        })
    }

    /// Fails and stops each service whose copy does not come to equal the site's list.
    pub(super) fn compare(&mut self, rule: Rule) -> anyhow::Result<()> {
        self.check(UA_1, Goal::Equal, rule)
    }

    /// Waits until the control's copy equals the list of `node`. Then fails and stops each service that misses `goal`.
    pub(super) fn check(&mut self, node: usize, goal: Goal, rule: Rule) -> anyhow::Result<()> {
        let mut noted_at = Instant::now();
        let mut pause = PAUSE_MIN;

        let names = self.services.iter().map(|it| it.name().to_owned());
        let mut pending = BTreeMap::from_iter(names.map(|it| (it, Progress::new(self.timeout))));

        while !pending.is_empty() {
            let list = self.federation.wait_for(|federation| {
                let list = federation.list(node)?;
                self.control.check(&list)?;
                Ok(list)
            })?;

            let is_note_due = noted_at.elapsed() > NOTE_INTERVAL;
            for index in (0..self.services.len()).rev() {
                let name = self.services[index].name().to_owned();
                let Some(progress) = pending.get_mut(&name) else {
                    continue;
                };

                let finding = self.inspect(index, &list, goal, rule, progress);
                self.federation.supervisor.ensure_running()?;
                match finding {
                    Finding::Met => drop(pending.remove(&name)),
                    Finding::Pending(failure) if is_note_due => {
                        noted_at = Instant::now();
                        let problem = print::sanitize(&failure.problem);
                        print::note(&format!("      waiting for {name}: {problem}"));
                    }
                    Finding::Pending(_) => {}
                    Finding::Failed(failure) => {
                        self.services.remove(index);
                        pending.remove(&name);
                        self.outcomes.insert(name, Outcome::Fail(failure));
                    }
                }
            }

            if !pending.is_empty() {
                thread::sleep(pause);
                pause = PAUSE_MAX.min(pause * 2);
            }
        }

        Ok(())
    }

    /// Compares the service at `index` with `goal`, and updates its `progress`.
    fn inspect(
        &mut self,
        index: usize,
        list: &List,
        goal: Goal,
        rule: Rule,
        progress: &mut Progress,
    ) -> Finding {
        let service = &mut self.services[index];
        let log = service.log_path();
        let failure = |problem, rule| Failure::new(problem, rule, &log);

        // This precedes the dump, so that a failure rests on a dump from after the deadline.
        progress.patience.observe(Instant::now(), service.is_busy());
        progress.note_traffic(service.proxy.traffic().activity);
        if let Some(exit) = service.exit() {
            return Finding::Failed(failure(format!("the service {exit}"), rule));
        }

        if let Goal::Replayed = goal {
            let traffic = service.proxy.traffic();
            let is_waiting = traffic.is_named && !traffic.has_seen(Sight::CaughtUp);
            let problem = "has not read the replay of its subscription to the end";
            return progress.conclude(is_waiting.then(|| failure(problem.to_owned(), rule)));
        }

        let supervisor = &self.federation.supervisor;
        let replica = match service.dump(self.timeout, || supervisor.is_interrupted()) {
            Ok(replica) => replica,
            Err(error) => {
                let failure = failure(format!("the dump command {error:#}"), rules::DUMP);
                if error.is::<DumpTimeout>() {
                    return Finding::Failed(failure);
                }
                return progress.conclude(Some(failure));
            }
        };

        let mut differences = replica.differences(list);
        progress.note_dump(replica, differences.len());
        if let Goal::Holds(alert) = goal {
            differences.retain(|it| it.alert == alert && it.kind == Kind::Missing);
        }
        progress.conclude(Failure::of_differences(differences, rule, &log))
    }
}

impl Progress {
    fn new(timeout: Duration) -> Progress {
        Progress {
            patience: Patience::new(timeout),
            replica: None,
            activity: 0,
            fewest_differences: usize::MAX,
        }
    }

    fn note_traffic(&mut self, activity: u64) {
        if self.activity != activity {
            self.activity = activity;
            self.patience.note_activity();
        }
    }

    fn note_dump(&mut self, replica: Replica, differences: usize) {
        if differences < self.fewest_differences {
            self.fewest_differences = differences;
            self.patience.note_advance();
        }
        if self.replica.as_ref() != Some(&replica) {
            self.replica = Some(replica);
            self.patience.note_activity();
        }
    }

    fn conclude(&self, failure: Option<Failure>) -> Finding {
        match failure {
            None => Finding::Met,
            Some(failure) if self.patience.is_exhausted() => Finding::Failed(failure),
            Some(failure) => Finding::Pending(failure),
        }
    }
}

/// Publishes the alerts that the steps change later. Fails with a usage error unless the services would get them all.
fn publish_stock(
    federation: &mut Federation<'_>,
) -> anyhow::Result<BTreeMap<usize, Vec<RecordId>>> {
    let blame = |option: &str, error: anyhow::Error| match error.downcast_ref() {
        Some(refusal @ vatra_client::Error::Rejected(_)) if !refusal.is_transient() => {
            usage(format!("{option}: {refusal}"))
        }
        _ => error,
    };

    let mut stock = BTreeMap::new();
    for node in [UA_1, LT_1] {
        let alerts = federation.publish(node, STOCK_ALERTS);
        stock.insert(node, alerts.map_err(|error| blame("--alert", error))?);
    }
    federation.converge(&ALL_NODES)?;

    let list = federation.wait_for(|federation| federation.list(UA_1));
    let list = list.map_err(|error| blame("--filter", error))?;
    if !stock.values().flatten().all(|id| list.contains_key(id)) {
        return Err(usage(
            "the filter must match the test's alerts, which both UA and LT publish; give --alert a file with matching \
             fields and a label up to amber, and omit a filter on `owner`",
        ));
    }

    Ok(stock)
}
