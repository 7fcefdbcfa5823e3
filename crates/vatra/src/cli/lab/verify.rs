//! `vatra lab verify`: publishes a probe at every node and observes where the probes arrive.
//!
//! This module collects the observations, and [`super::verdict`] judges them. A probe stays in the lab's state until
//! all nodes have it, so a run after a heal also checks the probes that were published during the partition.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::ensure;
use indicatif::ProgressBar;
use serde_json::json;
use vatra_api_types::routes::{ListAlerts, ListAudiences, ListQuarantine, ReadAlert, ResolveAlert};
use vatra_api_types::{ClosingBody, Filters, IfMatch, LinkState, ListParameters};
use vatra_client::Error;
use vatra_model::RecordId;
use vatra_model::view::Digest;
use vatra_node::config::directory::lock_files;

use super::VerifyArgs;
use super::directory::{Lab, Node};
use super::partition::{self, Partition};
use super::verdict::{Availability, Findings, Observation, Phase, Probe};
use crate::cli::api::join_pages;
use crate::cli::exit::Exit;
use crate::cli::print::{self, Printer};

/// State file with the probes that have not yet been seen on all nodes.
const PROBES_FILE: &str = "probes.json";
/// Maximum number of probes in [`PROBES_FILE`].
const PROBES_MAX: usize = 4096;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Time for which a partition is watched for leaks after its groups have converged.
const LEAK_WATCH: Duration = Duration::from_secs(2);

/// Verifies the lab in its current state and, with `--heal`, once more after healing it.
pub(super) fn run(lab: &Lab, args: &VerifyArgs, out: &mut Printer) -> anyhow::Result<Exit> {
    let _lock = lock_files(&lab.dir)?;
    lab.ensure_running()?;

    let partition = Partition::current(lab)?;
    lab.on_each_node(|node| warn_of_interference(node, partition.is_some()));

    let mut phases = Vec::new();
    if partition.is_some() || !args.heal {
        let phase = check(lab, partition, Instant::now(), args.timeout)?;
        phase.print(out)?;
        phases.push(phase);
    }

    if args.heal {
        let healed_at = Instant::now();
        partition::set(lab, None)?;

        let mut phase = check(lab, None, healed_at, args.timeout)?;
        phase.after_heal = true;
        phase.print(out)?;
        phases.push(phase);
    }

    let passed = phases.iter().all(Phase::passed);
    if out.is_json() {
        out.json(&json!({"passed": passed, "phases": phases}))?;
    } else {
        let verdict = if passed { "PASS" } else { "FAIL" };
        out.line(&format!("Verdict: {}", print::health(passed, verdict)))?;
    }

    if phases
        .iter()
        .any(|phase| !phase.findings.lost_probes.is_empty())
    {
        let file = lab.dir.join(PROBES_FILE);
        print::hint(&format!(
            "later runs look for the lost probes again, unless you delete {}",
            file.display()
        ));
    }
    Ok(if passed { Exit::Success } else { Exit::Failure })
}

/// Warns of the settings at `node` that withhold probes. A node that does not respond fails a later check.
fn warn_of_interference(node: &Node, is_partitioned: bool) {
    let name = node.name();
    let Ok(quarantined) = node.api.call(ListQuarantine {}) else {
        return;
    };
    for item in quarantined.items {
        let origin = item.origin;
        print::warning(&format!(
            "{name} has {origin} in quarantine; its probes are withheld there, and count as lost until the release"
        ));
    }

    if !is_partitioned && let Ok(status) = node.status() {
        for cut in status.cuts {
            let peers = cut.peers();
            print::warning(&format!(
                "a drill cuts {name} off from {peers}; `vatra lab heal` ends it"
            ));
        }
    }
}

/// Publishes the probes and waits for convergence, which is timed from `started`.
fn check(
    lab: &Lab,
    partition: Option<Partition>,
    started: Instant,
    timeout: Duration,
) -> anyhow::Result<Phase> {
    let mut probes: Vec<Probe> = lab.read_state(PROBES_FILE)?;
    // A connected lab may use the whole limit, so that it can always confirm the probes of a partition.
    let reserved = if partition.is_some() {
        lab.nodes.len()
    } else {
        0
    };
    ensure!(
        probes.len() + lab.nodes.len() + reserved <= PROBES_MAX,
        "{} probes are unconfirmed; heal the lab and verify it, or delete {}",
        probes.len(),
        lab.dir.join(PROBES_FILE).display()
    );

    let progress = ProgressBar::new_spinner().with_message("publishing probes");
    progress.enable_steady_tick(Duration::from_millis(100));

    let since = partition.as_ref().map(|partition| partition.since);
    let nodes = lab.on_each_node(check_availability);
    for node in &nodes {
        if let Some(id) = node.probe {
            probes.push(Probe {
                id,
                origin: node.node.clone(),
                partition: since,
            });
        }
    }
    lab.write_state(PROBES_FILE, &probes)?;

    // A probe from before this partition may legitimately be on any subset of the groups.
    if partition.is_some() {
        probes.retain(|probe| probe.partition == since);
    }

    let watch_started = Instant::now();
    let mut findings = inspect(lab, partition.as_ref(), &probes);
    while !findings.has_converged() && watch_started.elapsed() < timeout {
        let missing = findings.lost_probes.len();
        progress.set_message(format!(
            "waiting for convergence: {missing} of {} probes outstanding",
            probes.len()
        ));
        thread::sleep(POLL_INTERVAL);
        findings = inspect(lab, partition.as_ref(), &probes);
    }
    let elapsed_ms = started.elapsed().as_millis();

    if partition.is_some() {
        // The absence of a leak has no condition to wait for. A probe that crosses meanwhile stays visible.
        progress.set_message("watching for probes that cross the partition");
        thread::sleep(LEAK_WATCH);
        let later = inspect(lab, partition.as_ref(), &probes);
        findings.leaks = later.leaks;
        findings.unreachable.extend(later.unreachable);
    } else if findings.has_converged() {
        lab.write_state(PROBES_FILE, &Vec::<Probe>::new())?;
    }
    progress.finish_and_clear();

    Ok(Phase {
        partition_holds: partition.as_ref().map(|_| findings.leaks.is_empty()),
        partition,
        after_heal: false,
        nodes,
        probes: probes.len(),
        convergence_ms: findings.has_converged().then_some(elapsed_ms),
        timeout,
        findings,
    })
}

/// Publishes a probe at `node`, reads it back, and resolves it so that it leaves the board of active alerts.
fn check_availability(node: &Node) -> Availability {
    let mut availability = Availability {
        node: node.name().to_owned(),
        ..Availability::default()
    };

    let started = Instant::now();
    let result = publish_probe(node).and_then(|id| {
        availability.probe = Some(id);
        availability.publish_ms = Some(started.elapsed().as_millis());

        node.api.call(ReadAlert { id })?;
        node.api.call(ResolveAlert {
            id,
            if_match: IfMatch(None),
            body: ClosingBody::default(),
        })?;
        Ok(())
    });

    availability.available = result.is_ok();
    availability.error = result.err().map(|error| format!("{error:#}"));
    availability
}

fn publish_probe(node: &Node) -> anyhow::Result<RecordId> {
    node.publish(json!({
        "kind": "advisory",
        "title": format!("Lab probe from {}", node.name()),
        "body": "Published by `vatra lab verify`. No action is needed.",
        "severity": "minor",
        "sectors": ["research"],
        "tlp": "green",
    }))
}

/// Observes all nodes once and judges the result.
fn inspect(lab: &Lab, partition: Option<&Partition>, probes: &[Probe]) -> Findings {
    let results = lab.on_each_node(|node| observe(lab, node, probes));

    let mut observations = Vec::new();
    let mut unreachable = BTreeMap::new();
    for (node, result) in lab.nodes.iter().zip(results) {
        match result {
            Ok(observation) => observations.push(observation),
            Err(error) => {
                unreachable.insert(node.name().to_owned(), error.to_string());
            }
        }
    }

    // A node whose directory is gone is still part of the mesh. During a partition, a revocation or a new key may not
    // have reached all groups, so only a node that every observer still admits counts.
    for name in observations.iter().flat_map(|node| &node.absent_nodes) {
        if observations
            .iter()
            .all(|node| node.absent_nodes.contains(name))
        {
            let problem = "it has no directory in this lab; restore or revoke it";
            unreachable.insert(name.clone(), problem.to_owned());
        }
    }

    Findings {
        unreachable,
        ..Findings::judge(&observations, probes, partition)
    }
}

fn observe(lab: &Lab, node: &Node, probes: &[Probe]) -> Result<Observation, Error> {
    // Read the digests first, so that all nodes report them at nearly the same time.
    let status = node.status()?;
    let mut observation = Observation {
        node: node.name().to_owned(),
        reader: (!node.is_relay_only).then_some(node.location.member),
        digest: status.digest,
        ..Observation::default()
    };

    for sealed in node.api.call(ListAudiences {})?.items {
        observation.audiences.insert(sealed.audience, sealed.digest);
    }

    add_exercise_digests(node, &mut observation)?;

    for peer in status.members.iter().flat_map(|member| &member.nodes) {
        if !lab.nodes.iter().any(|other| other.key == peer.node) {
            observation.absent_nodes.push(peer.name.clone());
        }
    }

    for link in status
        .links
        .iter()
        .filter(|link| link.state == LinkState::Up)
    {
        if let Some(peer) = lab.nodes.iter().find(|peer| peer.key == link.node) {
            observation.links.push(peer.name().to_owned());
        }
    }

    for probe in probes {
        match node.api.call(ReadAlert { id: probe.id }) {
            Ok(_) => {}
            // The probe was erased deliberately, and the erasure has arrived in its place.
            Err(error) if error.status() == Some(410) => {}
            Err(error) if error.status() == Some(404) => continue,
            Err(error) => return Err(error),
        }
        observation.probes.insert(probe.id);
    }

    Ok(observation)
}

/// Computes the digests of the exercise alerts, which the node's own digests omit.
fn add_exercise_digests(node: &Node, observation: &mut Observation) -> Result<(), Error> {
    let alerts = join_pages(None, usize::MAX, |cursor, _| {
        let query = ListParameters {
            cursor,
            filters: Filters::default().with("realm", "exercise"),
            ..ListParameters::default()
        };
        node.api.call(ListAlerts { query })
    })?;

    for item in alerts.items {
        let alert = item.alert.view;
        let digest = match &alert.audience {
            Some(audience) => observation.audiences.entry(audience.clone()).or_default(),
            None => &mut observation.digest,
        };
        digest.add(&Digest::item(alert.id, json!(alert).to_string().as_bytes()));
    }

    Ok(())
}
