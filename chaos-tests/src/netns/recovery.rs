//! Observation of how the faults of a run end: what consumers, pagers and operators are left with.
//!
//! Nothing is written before that is recorded, because a new alert can hide a stale report or restart a stalled sink.

use std::time::{Duration, Instant};

use super::history::{Comparison, Event, Recovery};
use super::machine::Machine;
use super::officer::answer_all;
use super::run::Run;
use crate::lab::text;

/// Time for which everything must stay right. A late event from a node that yields can still undo it.
const STABLE_TIME: Duration = Duration::from_secs(4);
/// Interval between observations. Each lists all alerts several times.
const INTERVAL: Duration = Duration::from_secs(1);
/// The messages with which a node logs that a peer has misbehaved.
const ACCUSATIONS: [&str; 3] = ["rejected data from peer", "rejected peer", "rejected frame"];

/// Records what the consumers of `machine` hold, and what the node reports. Waits up to `timeout` for both to be right.
pub(super) fn record_recovery(
    run: &Run,
    machine: &Machine,
    timeout: Duration,
) -> anyhow::Result<()> {
    await_stable(timeout, || {
        let is_current = compare(machine)?.iter().all(|it| it.held == it.listed);
        let recovery = inspect(run, machine)?;
        Ok(is_current && recovery.needed_actions().next().is_none())
    });

    let node = machine.index;
    for comparison in compare(machine)? {
        run.record(Event::Compared { node, comparison });
    }
    if machine.consumers.lock().take().is_some() {
        let recovery = inspect(run, machine)?;
        run.record(Event::Recovered { node, recovery });
    }

    Ok(())
}

/// Has an officer answer everything at the site of `machine`, and waits up to `timeout` for its pages to close.
pub(super) fn clear_desk(run: &Run, machine: &Machine, timeout: Duration) {
    let Some(desk) = machine.sinks.get().and_then(|sinks| sinks.desk.as_ref()) else {
        return;
    };

    await_stable(timeout, || {
        for node in run.site(machine) {
            if !answer_all(run, node, desk)? {
                return Ok(false);
            }
        }
        Ok(desk.open_pages.lock().is_empty())
    });
    run.record(Event::DeskCleared {
        node: machine.index,
    });
}

/// Records the lines of a node's `log` that accuse a peer.
pub(super) fn record_accusations(run: &Run, machine: &Machine, log: &str) {
    for line in log.lines() {
        if ACCUSATIONS.iter().any(|message| line.contains(message)) {
            run.record(Event::Accused {
                node: machine.index,
                line: line.to_owned(),
            });
        }
    }
}

fn compare(machine: &Machine) -> anyhow::Result<Vec<Comparison>> {
    let mut comparisons = Vec::new();
    if let Some(consumers) = &mut *machine.consumers.lock() {
        comparisons = consumers.compare(&machine.client)?;
    }
    if let Some(sinks) = machine.sinks.get() {
        comparisons.extend(sinks.compare()?);
    }

    Ok(comparisons)
}

fn inspect(run: &Run, machine: &Machine) -> anyhow::Result<Recovery> {
    let mut recovery = Recovery::default();
    if !run.scenario.workload.consumers {
        return Ok(recovery);
    }

    let doctor = machine.client.get("/api/v1/doctor")?.expect_status(200)?;
    for finding in doctor["findings"].as_array().into_iter().flatten() {
        if finding["severity"] != "note" {
            let finding = (text(finding, "code"), text(finding, "message"));
            recovery.findings.push(finding);
        }
    }

    let sinks = run.site(machine).find_map(|node| node.sinks.get());
    if let Some(desk) = sinks.and_then(|sinks| sinks.desk.as_ref()) {
        desk.inspect(machine, &mut recovery)?;
    }
    Ok(recovery)
}

/// Waits until `is_right` has returned `true` for [`STABLE_TIME`], but for at most `timeout`.
fn await_stable(timeout: Duration, mut is_right: impl FnMut() -> anyhow::Result<bool>) {
    let began = Instant::now();
    let mut right_since = None;
    while began.elapsed() < timeout {
        if !matches!(is_right(), Ok(true)) {
            right_since = None;
        } else if right_since.get_or_insert_with(Instant::now).elapsed() >= STABLE_TIME {
            return;
        }
        std::thread::sleep(INTERVAL);
    }
}
