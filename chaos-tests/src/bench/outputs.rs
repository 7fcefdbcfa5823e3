//! The `outputs` benchmark: TAXII paging, webhook throughput, and the overhead of sinks and sealing on a bulk import.

use std::path::Path;
use std::time::Instant;

use anyhow::{Context, ensure};
use serde_json::json;

use super::Figure;
use super::latency::{milliseconds, quantile};
use crate::corpus::Corpus;
use crate::lab::receiver::Receiver;
use crate::lab::{Lab, LabConfig};

const PAGES: usize = 200;
const WEBHOOKS: usize = 20_000;
const SINKS: u64 = 100;
const ALERTS_PER_REQUEST: u64 = 5_000;
/// Every `MATCH_EVERY`-th alert matches one of the sinks.
const MATCH_EVERY: u64 = 100;

pub(super) fn measure(
    corpus: &Corpus,
    alerts: u64,
    dir: Option<&Path>,
) -> anyhow::Result<Vec<(Figure, f64)>> {
    let node = || {
        Lab::running(&LabConfig {
            parent: dir.map(Path::to_owned),
            ..LabConfig::of(&["UA"])
        })
    };
    let plain = node()?;
    let with_sinks = node()?;
    let sealed = node()?;

    let receiver = Receiver::start()?;
    for sink in 0..SINKS {
        receiver.subscribe(
            with_sinks.client(0),
            &format!("sink-{sink}"),
            &[
                "kind=request",
                &format!("sector={}", sink_filter(sink).0),
                &format!("severity={}", sink_filter(sink).1),
            ],
        )?;
    }

    // Interleave the three imports, so that a slow period of the host affects them equally.
    let mut seconds = [0.0; 3];
    for first in (0..alerts).step_by(ALERTS_PER_REQUEST as usize) {
        for (index, lab) in [&plain, &with_sinks, &sealed].into_iter().enumerate() {
            let lines: String = (first..alerts.min(first + ALERTS_PER_REQUEST))
                .map(|number| line(corpus, number, index == 2))
                .collect();
            let began = Instant::now();
            lab.client(0).bulk(lines.into_bytes())?;
            seconds[index] += began.elapsed().as_secs_f64();
        }
    }

    with_sinks.wait_until(60, "delivery", || {
        Ok(receiver.count() as u64 >= alerts / MATCH_EVERY)
    })?;
    ensure!(
        sealed.client(0).alert_count()? == alerts,
        "sealed alerts were rejected"
    );

    drop((with_sinks, sealed));
    Ok(vec![
        (Figure::TaxiiPage, quantile(&pages(&plain)?, 0.99)),
        (
            Figure::Webhooks,
            webhooks(&plain, WEBHOOKS.min(alerts as usize))?,
        ),
        (Figure::SinksCost, (seconds[1] / seconds[0] - 1.0) * 100.0),
        (Figure::SealedBulk, seconds[0] / seconds[2]),
    ])
}

/// Returns a combination of sector and severity that only the given sink subscribes to.
fn sink_filter(sink: u64) -> (&'static str, &'static str) {
    use vatra_model::schema::enums::{Sector, Severity};
    (
        Sector::ALL[sink as usize / 5].as_str(),
        Severity::ALL[sink as usize % 5].as_str(),
    )
}

fn line(corpus: &Corpus, number: u64, is_sealed: bool) -> String {
    let mut alert = corpus.alert(number);
    if number.is_multiple_of(MATCH_EVERY) {
        let (sector, severity) = sink_filter(number / MATCH_EVERY % SINKS);
        alert["kind"] = json!("request");
        alert["sectors"] = json!([sector]);
        alert["severity"] = json!(severity);
    }

    if is_sealed {
        alert["audience"] = json!(["@all"]);
    }

    format!("{alert}\n")
}

/// Fetches TAXII pages of 1,000 objects and returns the sorted latencies in milliseconds.
fn pages(lab: &Lab) -> anyhow::Result<Vec<f64>> {
    let mut next = String::new();
    let mut latencies = Vec::new();
    for _ in 0..PAGES {
        let began = Instant::now();
        let response = lab.client(0).get(&format!(
            "/api/ops/collections/alerts/objects/?limit=1000{next}"
        ))?;
        latencies.push(milliseconds(began.elapsed()));

        let page = response.expect_status(200)?;
        page.get("objects").context("TAXII page has no objects")?;
        next = page["next"]
            .as_str()
            .map(|next| format!("&next={next}"))
            .unwrap_or_default();
    }

    latencies.sort_by(f64::total_cmp);
    Ok(latencies)
}

/// Replays the node's backlog to one webhook receiver and returns the rate in events per second.
fn webhooks(lab: &Lab, count: usize) -> anyhow::Result<f64> {
    let receiver = Receiver::start()?;
    receiver.subscribe(lab.client(0), "all", &[])?;
    let began = Instant::now();
    lab.client(0)
        .post("/api/v1/subscriptions/all/replay", &json!({}))?
        .expect_status(200)?;
    lab.wait_until(120, "delivery", || Ok(receiver.count() >= count))?;
    Ok(receiver.count() as f64 / began.elapsed().as_secs_f64())
}
