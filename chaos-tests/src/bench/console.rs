//! The `console` benchmark: board latency and console start-up time, as a duty officer experiences them.

use std::ops::Range;
use std::path::Path;
use std::time::Instant;

use anyhow::{Context, ensure};
use serde_json::Value;

use super::latency::{milliseconds, quantile};
use super::{ALL_MEMBERS, Figure};
use crate::clients;
use crate::corpus::Corpus;
use crate::lab::{LINKED_SECONDS_MAX, Lab, LabConfig};

/// Number of active alerts while board latency and alert arrival are measured.
const BOARD_ALERTS: u64 = 1_000;
/// Numbers of active alerts with which console start-up is compared.
const FEW_ALERTS: u64 = 100;
pub(super) const ALERTS: u64 = 200_000;
/// Number of alerts in one bulk request.
const BATCH_ALERTS: u64 = 10_000;
/// Number of times the board is fetched.
const BOARD_FETCHES: usize = 300;
/// Maximum time for both nodes to converge, in seconds.
const CONVERGE_SECONDS_MAX: u64 = 60;

pub(super) fn measure(corpus: &Corpus, dir: Option<&Path>) -> anyhow::Result<Vec<(Figure, f64)>> {
    // The charter lists all members, but only the first two run a node.
    let mut plan = LabConfig::of(&ALL_MEMBERS);
    plan.parent = dir.map(Path::to_owned);
    let mut lab = Lab::new(&plan)?;
    lab.start(0)?;
    lab.start(1)?;
    lab.wait_until(LINKED_SECONDS_MAX, "link", || {
        Ok(!lab.client(0).links_up()?.is_empty())
    })?;

    fill(&lab, corpus, 0..FEW_ALERTS)?;
    let start_with_few = start_time(&lab)?;
    fill(&lab, corpus, FEW_ALERTS..BOARD_ALERTS)?;
    let boards = read_boards(&lab)?;
    let mut figures = vec![
        (Figure::BoardP50, quantile(&boards, 0.5)),
        (Figure::BoardP99, quantile(&boards, 0.99)),
    ];
    if let Some(results) = in_browser(&lab, "arrivals")? {
        let arrivals = sorted(&results["arrivals_ms"])?;
        figures.push((Figure::ArrivalP50, quantile(&arrivals, 0.5)));
        figures.push((Figure::ArrivalMax, quantile(&arrivals, 1.0)));
        figures.push((
            Figure::OpenConsole,
            results["load_percent"]
                .as_f64()
                .context("missing load percentage")?
                .max(0.0),
        ));
    }

    fill(&lab, corpus, BOARD_ALERTS..ALERTS)?;

    // Indexing would compete with the browser for the processor.
    lab.wait_until(600, "the search index", || {
        let is_behind = |node| {
            anyhow::Ok(
                lab.client(node)
                    .get("/api/v1/alerts?text=a&limit=1")?
                    .json()["index_behind"]
                    == true,
            )
        };
        Ok(!is_behind(0)? && !is_behind(1)?)
    })?;

    if let Some((few, many)) = start_with_few.zip(start_time(&lab)?) {
        figures.extend([
            (Figure::ConsoleStart, many),
            (Figure::ConsoleStartRatio, many / few),
        ]);
    }
    Ok(figures)
}

/// Returns the median time until the board is usable in milliseconds, or `None` if there is no browser.
fn start_time(lab: &Lab) -> anyhow::Result<Option<f64>> {
    in_browser(lab, "start")?
        .map(|results| Ok(quantile(&sorted(&results["start_ms"])?, 0.5)))
        .transpose()
}

/// Publishes alerts on the first node and waits until the second node has them.
fn fill(lab: &Lab, corpus: &Corpus, numbers: Range<u64>) -> anyhow::Result<()> {
    for start in numbers.clone().step_by(BATCH_ALERTS as usize) {
        lab.client(0)
            .bulk(corpus.lines(start..numbers.end.min(start + BATCH_ALERTS)))?;
    }
    lab.wait_converged(&[0, 1], CONVERGE_SECONDS_MAX)?;
    Ok(())
}

/// Fetches all pages of the board repeatedly and returns the sorted latencies in milliseconds.
fn read_boards(lab: &Lab) -> anyhow::Result<Vec<f64>> {
    let client = lab.client(0);
    let mut latencies = Vec::with_capacity(BOARD_FETCHES);
    for _ in 0..BOARD_FETCHES {
        let begin = Instant::now();
        let mut path = Some("/api/v1/board?limit=1000".to_owned());
        let mut bodies = Vec::new();
        while let Some(next) = path.take() {
            let response = client.get(&next)?;
            path = next_page(&response.text)
                .map(|cursor| format!("/api/v1/board?limit=1000&cursor={cursor}"));
            bodies.push(response);
        }

        latencies.push(milliseconds(begin.elapsed()));
        let items: usize = bodies
            .iter()
            .map(|page| page.json()["items"].as_array().map_or(0, Vec::len))
            .sum();
        ensure!(
            items as u64 == BOARD_ALERTS,
            "the board lists {items} alerts, expected {BOARD_ALERTS}"
        );
    }

    latencies.sort_by(f64::total_cmp);
    Ok(latencies)
}

/// Extracts the cursor from the end of a page. Avoids parsing the JSON, which must not count towards the latency.
fn next_page(page: &str) -> Option<&str> {
    let (_, end) = page.rsplit_once("],\"next\":\"")?;
    end.split('"').next()
}

fn in_browser(lab: &Lab, mode: &str) -> anyhow::Result<Option<Value>> {
    let nodes = [lab.client(0), lab.client(1)];
    let Some(mut program) = clients::browser_command("console_speed.py", &[mode], &nodes) else {
        return Ok(None);
    };
    Ok(Some(serde_json::from_str(&clients::run(&mut program)?)?))
}

fn sorted(values: &Value) -> anyhow::Result<Vec<f64>> {
    let values = values.as_array().context("expected an array of times")?;
    let mut times: Vec<f64> = values.iter().filter_map(Value::as_f64).collect();
    times.sort_by(f64::total_cmp);
    Ok(times)
}
