//! `vatra lab verify`: runs the checks of `vatra verify` on a lab, against the partition that was requested.
//!
//! A probe stays in the lab's state until all nodes have it, so a run after a heal also checks the probes that were
//! published during the partition.

use std::time::{Duration, Instant};

use anyhow::ensure;
use serde_json::json;
use vatra_config::directory::lock_files;

use super::VerifyArgs;
use super::directory::{Lab, Node};
use super::partition;
use crate::cli::exit::Exit;
use crate::cli::print::{self, Printer};
use crate::cli::verify::{self, Coverage, PROBES_MAX, Partition, Phase, Probe, Verifier};

/// State file with the probes that have not yet been seen on all nodes.
const PROBES_FILE: &str = "probes.json";

/// Verifies the lab in its current state and, with `--heal`, once more after healing it.
pub(super) fn run(lab: &Lab, args: &VerifyArgs, out: &mut Printer) -> anyhow::Result<Exit> {
    let _lock = lock_files(&lab.dir)?;
    lab.ensure_running()?;

    let nodes = Vec::from_iter(lab.nodes.iter().map(Node::to_verified));
    let partition = Partition::current(lab)?;
    verify::warn_of_interference(&nodes, partition.as_ref());

    let mut phases = Vec::new();
    if partition.is_some() || !args.heal {
        let heading = match &partition {
            Some(partition) => format!("Partitioned: {partition}"),
            None => "Not partitioned".to_owned(),
        };

        let phase = check(lab, &nodes, partition, Instant::now(), args.timeout)?;
        phase.print(&heading, out)?;
        phases.push(phase);
    }

    if args.heal {
        let healed_at = Instant::now();
        partition::set(lab, None)?;

        let mut phase = check(lab, &nodes, None, healed_at, args.timeout)?;
        phase.after_heal = true;
        phase.print("Healed", out)?;
        phases.push(phase);
    }

    let passed = phases.iter().all(Phase::passed);
    if out.is_json() {
        out.json(&json!({"passed": passed, "phases": phases}))?;
    } else {
        let verdict = if passed { "PASS" } else { "FAIL" };
        out.line(&format!("Verdict: {}", print::health(passed, verdict)))?;
    }

    if phases.iter().any(Phase::has_lost_probes) {
        let file = lab.dir.join(PROBES_FILE);
        print::hint(&format!(
            "later runs look for the lost probes again, unless you delete {}",
            file.display()
        ));
    }
    Ok(if passed { Exit::Success } else { Exit::Failure })
}

/// Publishes the probes and waits for convergence, which is timed from `started`.
fn check(
    lab: &Lab,
    nodes: &[verify::Node],
    partition: Option<Partition>,
    started: Instant,
    timeout: Duration,
) -> anyhow::Result<Phase> {
    let earlier: Vec<Probe> = lab.read_state(PROBES_FILE)?;
    // A connected lab may use the whole limit, so that it can always confirm the probes of a partition.
    let reserved = if partition.is_some() { nodes.len() } else { 0 };
    ensure!(
        earlier.len() + nodes.len() + reserved <= PROBES_MAX,
        "{} probes are unconfirmed; heal the lab and verify it, or delete {}",
        earlier.len(),
        lab.dir.join(PROBES_FILE).display()
    );

    let verifier = Verifier::new(nodes, Coverage::WholeLab, earlier);
    let availability = verifier.publish_probes(partition.as_ref());
    lab.write_state(PROBES_FILE, &verifier.probes())?;

    let is_connected = partition.is_none();
    let phase = verifier.wait_for_convergence(availability, partition, started, timeout);
    if is_connected && phase.has_converged() {
        lab.write_state(PROBES_FILE, &Vec::<Probe>::new())?;
    }
    Ok(phase)
}
