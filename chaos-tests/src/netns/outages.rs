//! Observations for the check of the outage record: what the harness has done, and what each site reports about that.

use std::ops::Range;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, ensure};
use serde_json::Value;
use vatra_protocol::WallMs;
use vatra_sim::scenario::network::NetworkFaults;

use super::history::{Connectivity, Event, OutageRow};
use super::machine::Machine;
use super::run::Run;
use crate::lab::system::poll_until;
use crate::lab::{Wan, elements, text};

/// Returns whether the outages of `run` are checked. The effect of slow links and of scripted steps, such as a revocation,
/// is not known well enough.
pub(super) fn are_checked(run: &Run) -> bool {
    let scenario = &run.scenario;
    let has_plain_links = scenario.links.is_empty() && scenario.uplinks.is_empty();
    scenario.swarm.is_some() && has_plain_links && run.previous.is_none()
}

pub(super) fn connectivity(run: &Run, faults: &NetworkFaults, wan: &Wan) -> Connectivity {
    let mut connectivity = Connectivity {
        open: faults.open_directions(wan),
        ..Connectivity::default()
    };

    for machine in run.members() {
        let state = machine.state();
        if state.pid.is_none() {
            connectivity.stopped.insert(machine.index);
        } else if state.undisturbed().is_some() && !faults.has_changes() {
            connectivity.running.insert(machine.index);
        }
    }

    connectivity
}

/// Records the report of `machine` about the run up to `until`, once all its siblings answer.
pub(super) fn record_report(
    run: &Run,
    machine: &Machine,
    until: u64,
    timeout: Duration,
) -> anyhow::Result<()> {
    let began = run.began.get().map_or(Duration::ZERO, Instant::elapsed);
    let began = (SystemTime::now() - began).duration_since(UNIX_EPOCH)?;
    let began = WallMs(began.as_millis().try_into()?);

    let path = format!("/api/v1/outages?since={began}");
    let mut report = Value::Null;
    let is_complete = poll_until(timeout, || {
        report = machine.client.read(&path).unwrap_or_default();
        report["silent_nodes"].as_array().is_some_and(Vec::is_empty)
    });
    ensure!(
        is_complete,
        "{} has no report of its whole site: {report}",
        machine.name
    );

    let range = |period: &Value| -> anyhow::Result<Range<u64>> {
        let time = |field| WallMs::parse(&text(period, field)).context("invalid time");
        let microseconds = |at: WallMs| at.0.saturating_sub(began.0) * 1_000;
        Ok(microseconds(time("from")?)..microseconds(time("until")?))
    };

    let site = Vec::from_iter(run.site(machine).map(|it| it.index));
    let mut rows = Vec::new();
    for row in elements(&report["availability"]) {
        let name = text(row, "name");
        let is_subject = |other: &&Machine| match row["scope"].as_str() {
            Some("site") => site.contains(&other.index),
            Some("node") => run.federation.node_name(other.original) == name,
            _ => run.federation.codes[other.original] == name,
        };
        let nodes = Vec::from_iter(run.members().filter(is_subject).map(|it| it.index));

        let is_of_row = |it: &&Value| it["scope"] == row["scope"] && it["name"] == row["name"];
        let down = elements(&report["outages"]).filter(is_of_row).map(range);
        rows.push(OutageRow {
            down: down.collect::<Result<_, _>>()?,
            unknown: elements(&row["unknown"])
                .map(range)
                .collect::<Result<_, _>>()?,
            name,
            nodes,
        });
    }

    run.record(Event::Outages {
        node: machine.index,
        site,
        until,
        rows,
    });
    Ok(())
}
