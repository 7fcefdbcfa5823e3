//! The `outages` benchmark: the cost of a site's report over a year in which each other member was away once a day,
//! and the latency of urgent alerts at nodes that have such a record.

use std::fs;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::ensure;
use serde_json::json;
use vatra_protocol::WallMs;

use super::latency::{Pace, publish_and_follow, quantile};
use super::{ALL_MEMBERS, Bench, Figure, MEMBERS, cpu_microseconds};
use crate::lab::{Lab, LabConfig, elements};

const SITE_SIZE: usize = 3;
const DAYS: u64 = 365;
const DAY_MS: u64 = 86_400_000;
/// Number of measured reports.
const REPORTS: u32 = 5;
/// Number and rate of the urgent alerts.
const PACE: Pace = Pace {
    alerts: 500,
    per_second: 25,
};

pub(super) fn measure(bench: &Bench<'_>) -> anyhow::Result<Vec<(Figure, f64)>> {
    let mut figures = measure_report(bench)?;

    // The recorder times only urgent alerts. Its cost is the difference from a baseline that keeps no record.
    let (lab, _) = start_with_record(&bench.lab_config(&MEMBERS))?;
    let (samples, _) = publish_and_follow(&lab, bench.corpus, PACE, Some("severe"))?;
    figures.push((Figure::RecordedAlertP50, quantile(&samples.delivered, 0.5)));
    Ok(figures)
}

/// Starts a lab in which each node has a record of the last year, and returns the start of that year too.
pub(super) fn start_with_record(config: &LabConfig) -> anyhow::Result<(Lab, WallMs)> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?;
    let since = WallMs(u64::try_from(now.as_millis())? - DAYS * DAY_MS);

    let mut lab = Lab::new(config)?;
    for (index, node) in lab.nodes().iter().enumerate() {
        let record = record(since, index as u64);
        fs::write(node.dir().join("outages.jsonl"), record)?;
    }
    lab.start_all()?;
    lab.wait_linked(config.topology)?;
    Ok((lab, since))
}

fn measure_report(bench: &Bench<'_>) -> anyhow::Result<Vec<(Figure, f64)>> {
    // The other members need not run, because a report has every member that the record names.
    let config = bench.lab_config(&ALL_MEMBERS[..1]);
    let (lab, since) = start_with_record(&config.with_site_size(SITE_SIZE))?;

    let path = format!("/api/v1/outages?since={since}");
    if lab.client(0).get(&path)?.status == 404 {
        // This is a baseline that keeps no record.
        return Ok(Vec::new());
    }

    let at_start = cpu_microseconds(&lab)?;
    for _ in 0..REPORTS {
        let report = lab.client(0).read(&path)?;
        let silent = &report["silent_nodes"];
        ensure!(*silent == json!([]), "no answer from {silent}");

        let count = elements(&report["outages"]).count() as u64;
        ensure!(
            count == DAYS * (ALL_MEMBERS.len() as u64 - 1),
            "the report has {count} outages"
        );
    }

    let report_us = (cpu_microseconds(&lab)? - at_start) / f64::from(REPORTS);
    Ok(vec![(Figure::OutageReportCpu, report_us / 1e3)])
}

/// Returns the record of the node `index`. Each node notices a change a little later than the one before it.
fn record(since: WallMs, index: u64) -> String {
    let mut lines = vec![
        json!({"began": since}),
        json!({"change": {"at": since, "state": "up"}}),
    ];
    let down = json!({"down": {"cause": "no_contact", "reason": "no packets received"}});

    for (hour, member) in (1..).zip(&ALL_MEMBERS[1..]) {
        let change =
            |at: WallMs, state| json!({"change": {"at": at, "member": member, "state": state}});
        lines.push(change(since, json!("up")));

        for day in 0..DAYS {
            let from = since.plus(day * DAY_MS + hour * 3_600_000 + index * 300);
            lines.push(change(from, down.clone()));
            lines.push(change(from.plus(240_000), json!("up")));
        }
    }

    lines.push(json!({"run": {"at": since.plus(DAYS * DAY_MS)}}));
    lines.iter().map(|line| format!("{line}\n")).collect()
}
