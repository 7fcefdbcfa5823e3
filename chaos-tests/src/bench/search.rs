//! The `search` benchmark: searches, lookups and feed polls on one node that stores a [`History`] of five years.
//!
//! Latencies are multiples of the cheapest authenticated request in the same run, so they depend little on the host.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::ensure;
use jiff::Timestamp;
use serde_json::{Value, json};
use vatra_client::reqwest::Method;
use vatra_client::types::limits::LOOKUP_VALUES_MAX;

use super::history::{History, MEMBERS};
use super::latency::{milliseconds, quantile};
use super::{Bench, Figure, sizing, throughput};
use crate::lab::{HttpResponse, Lab, text};

/// Maximum time to build the index or a feed, in seconds.
pub(super) const BUILD_SECONDS_MAX: u64 = 1_200;
pub(super) const MANIFEST: &str = "/feeds/misp/manifest.json";

const ALERTS_PER_REQUEST: usize = 500;
/// A word that occurs only in the [`rare_alert`]. It is longer than any word of the history.
const RARE_WORD: &str = "heronwatchtower";
/// A name that only the [`rare_alert`] lists.
const RARE_DOMAIN: &str = "rare.example";
/// A domain that was seen more recently than this is on the blocklist, with the default settings.
const BLOCKED_DAYS: u64 = 364;
/// A request is repeated this often, or until [`SAMPLING_MAX`] has passed.
const SAMPLES: usize = 201;
const SAMPLING_MAX: Duration = Duration::from_secs(3);

/// What the node has imported, against which its responses are checked.
pub(super) struct Imported {
    pub(super) alerts: u64,
    /// The distinct values of the history's indicators.
    pub(super) values: BTreeSet<String>,
    blocked_domains: Vec<String>,
}

impl Imported {
    /// Checks that `domain.txt` has every domain that is still current.
    pub(super) fn check_blocklist(&self, list: &str) -> anyhow::Result<()> {
        let listed = BTreeSet::from_iter(list.lines());
        for domain in &self.blocked_domains {
            ensure!(
                listed.contains(domain.as_str()),
                "the blocklist lacks {domain}"
            );
        }
        Ok(())
    }

    /// Checks that the MISP manifest has an event for every alert.
    pub(super) fn check_manifest(&self, manifest: &str) -> anyhow::Result<()> {
        let events = manifest.matches("\"Orgc\"").count() as u64;
        ensure!(
            events == self.alerts,
            "the MISP manifest has {events} of {} events",
            self.alerts
        );
        Ok(())
    }
}

pub(super) fn measure(bench: &Bench<'_>) -> anyhow::Result<Vec<(Figure, f64)>> {
    let alerts = bench.options.search_alerts;
    let history = History::new(alerts, Timestamp::now());
    let (requests, imported) = generate(&history, alerts);

    let mut lab = Lab::new(&bench.lab_config(&MEMBERS))?;
    lab.start(0)?;

    let mut figures = measure_import(&lab, requests, alerts)?;
    figures.extend(sizing::measure_disk(&lab, &imported)?);
    figures.extend(sizing::measure_restart(&mut lab, &imported)?);
    figures.extend(measure_reads(&lab, &imported)?);
    figures.extend(measure_misp(&lab, &imported)?);
    figures.push(sizing::measure_lone_alert(&lab, &history, &imported)?);
    figures.extend(sizing::measure_maintenance(&mut lab)?);
    Ok(figures)
}

/// Returns the bodies of the bulk requests that import `alerts` alerts, of which the first is the [`rare_alert`].
fn generate(history: &History, alerts: u64) -> (Vec<Vec<u8>>, Imported) {
    let mut lines = vec![format!("{}\n", rare_alert())];
    let mut imported = Imported {
        alerts,
        values: BTreeSet::new(),
        blocked_domains: vec![RARE_DOMAIN.to_owned()],
    };

    for number in 1..alerts {
        let alert = history.alert(number);
        lines.push(format!("{alert}\n"));

        for indicator in alert["indicators"].as_array().into_iter().flatten() {
            let value = text(indicator, "value");
            if indicator["type"] == "domain" && history.age_days(number) < BLOCKED_DAYS {
                imported.blocked_domains.push(value.clone());
            }
            imported.values.insert(value);
        }
    }

    let requests = lines
        .chunks(ALERTS_PER_REQUEST)
        .map(|lines| lines.concat().into_bytes());
    (requests.collect(), imported)
}

/// Returns the alert that the searches must find.
fn rare_alert() -> Value {
    json!({
        "kind": "threat", "title": "Abnormal traffic at a substation", "body": RARE_WORD, "severity": "severe",
        "tlp": "green", "sectors": ["energy"], "indicators": [{"value": RARE_DOMAIN}],
    })
}

fn measure_import(
    lab: &Lab,
    requests: Vec<Vec<u8>>,
    alerts: u64,
) -> anyhow::Result<Vec<(Figure, f64)>> {
    let began = Instant::now();
    throughput::send(lab.client(0), requests)?;
    let alerts_per_second = alerts as f64 / began.elapsed().as_secs_f64();
    let import_peak_mb = peak_mb(lab)?;

    let catch_up = wait_indexed(lab)?;
    Ok(vec![
        (Figure::SearchImportRate, alerts_per_second),
        (Figure::SearchImportMemory, import_peak_mb),
        (Figure::IndexMemory, peak_mb(lab)?),
        (Figure::IndexCatchUp, catch_up.as_secs_f64()),
    ])
}

/// Waits until the search index is complete, and returns the time that this took.
pub(super) fn wait_indexed(lab: &Lab) -> anyhow::Result<Duration> {
    lab.wait_until(BUILD_SECONDS_MAX, "the index", || {
        let response = lab
            .client(0)
            .get(&format!("/api/v1/alerts?text={RARE_WORD}"))?;
        Ok(response.expect_status(200)?["index_behind"] != true)
    })
}

/// Returns the body at `path`, and the time until it had arrived.
pub(super) fn download(lab: &Lab, path: &str) -> anyhow::Result<(String, Duration)> {
    let mut body = String::new();

    // A request that times out is repeated, because the node completes the file anyway.
    let elapsed = lab.wait_until(BUILD_SECONDS_MAX, path, || {
        let response = lab.client(0).get(path)?;
        ensure!(response.status == 200, "HTTP {}", response.status);
        body = response.text;
        Ok(true)
    })?;

    Ok((body, elapsed))
}

/// Measures a download of the MISP manifest, and one of the hash list, after one alert has changed.
fn measure_misp(lab: &Lab, imported: &Imported) -> anyhow::Result<Vec<(Figure, f64)>> {
    let client = lab.client(0);
    let page = client.get(&format!("/api/v1/alerts?text={RARE_WORD}"))?;
    let id = text(&page.expect_status(200)?["items"][0], "id");

    client.update(&id, &json!({"title": "Edit 1"}))?;
    let (manifest, manifest_time) = download(lab, MANIFEST)?;
    imported.check_manifest(&manifest)?;
    ensure!(manifest.contains("Edit 1"), "the MISP manifest is stale");

    // The first download may have to fill a cache.
    let hash_list = "/feeds/misp/hashes.csv";
    download(lab, hash_list)?;

    client.update(&id, &json!({"title": "Edit 2"}))?;
    let (hashes, hashes_time) = download(lab, hash_list)?;

    // Each alert has a link, except the rare one, which has a domain instead.
    let attributes = imported.values.len() + imported.alerts as usize;
    ensure!(
        hashes.lines().count() >= attributes,
        "the MISP hash list is incomplete"
    );

    Ok(vec![
        (Figure::ManifestRefresh, manifest_time.as_secs_f64()),
        (Figure::HashesRefresh, hashes_time.as_secs_f64()),
    ])
}

fn measure_reads(lab: &Lab, imported: &Imported) -> anyhow::Result<Vec<(Figure, f64)>> {
    let client = lab.client(0);
    let get_ms = |path: &str| median_ms(200, || client.get(path));
    let find_ms = |condition: String| {
        let path = format!("/api/v1/alerts?limit=50&{condition}");
        let page = client.get(&path)?.expect_status(200)?;
        ensure!(
            page["total"] == 1 && page["items"][0]["title"] == rare_alert()["title"],
            "{path}: wrong result: {page}"
        );
        get_ms(&path)
    };

    let poll_ms = |path: &str| {
        let etag = client.send_with(Method::HEAD, path, &[], Vec::new())?.etag;
        median_ms(304, || {
            client.send_with(Method::GET, path, &[("if-none-match", &etag)], Vec::new())
        })
    };

    let unit_ms = get_ms("/api/v1/me")?;
    let word_ms = find_ms(format!("text={RARE_WORD}"))?;
    let indicator_ms = find_ms(format!("indicator={RARE_DOMAIN}"))?;
    Ok(vec![
        (Figure::SearchUnit, unit_ms),
        (Figure::RareWordTime, word_ms),
        (Figure::IndicatorTime, indicator_ms),
        (Figure::RareWord, word_ms / unit_ms),
        (Figure::IndicatorByValue, indicator_ms / unit_ms),
        (Figure::Duty, get_ms("/api/v1/duty")? / unit_ms),
        (Figure::Attention, get_ms("/api/v1/attention")? / unit_ms),
        (
            Figure::TaxiiNoMatch,
            get_ms("/api/ops/collections/alerts/objects/?match[type]=malware")? / unit_ms,
        ),
        (Figure::Lookup, lookup_ms(lab, imported)? / unit_ms),
        (
            Figure::BlocklistPoll,
            poll_ms("/feeds/indicators/domain.txt")? / unit_ms,
        ),
        (Figure::ManifestPoll, poll_ms(MANIFEST)? / unit_ms),
        (Figure::SearchMemory, peak_mb(lab)?),
    ])
}

/// Returns the median latency, in milliseconds, of the largest possible lookup in which half of the values match.
fn lookup_ms(lab: &Lab, imported: &Imported) -> anyhow::Result<f64> {
    let step = imported.values.len().div_ceil(LOOKUP_VALUES_MAX / 2);
    let mut values = Vec::from_iter(imported.values.iter().step_by(step).cloned());
    let known = values.len();
    values.extend((known..LOOKUP_VALUES_MAX).map(|number| format!("absent{number}.example")));

    let body = json!({"values": values}).to_string().into_bytes();
    let look_up = || {
        let path = "/api/v1/indicators/lookup";
        lab.client(0)
            .send(Method::POST, path, "application/json", body.clone())
    };

    let result = look_up()?.expect_status(200)?;
    let matches = result["items"].as_array().map_or(0, Vec::len);
    ensure!(
        matches == known,
        "the lookup matched {matches} values instead of {known}"
    );

    median_ms(200, look_up)
}

/// Returns the median latency of `request` in milliseconds. Fails if a response has another status than `status`.
fn median_ms(
    status: u16,
    request: impl Fn() -> anyhow::Result<HttpResponse>,
) -> anyhow::Result<f64> {
    let began = Instant::now();
    let mut latencies = Vec::new();
    while latencies.is_empty() || (latencies.len() < SAMPLES && began.elapsed() < SAMPLING_MAX) {
        let sent = Instant::now();
        let response = request()?;
        latencies.push(milliseconds(sent.elapsed()));
        ensure!(
            response.status == status,
            "HTTP {}, expected {status}: {:.200}",
            response.status,
            response.text
        );
    }

    latencies.sort_by(f64::total_cmp);
    Ok(quantile(&latencies, 0.5))
}

/// Returns the peak resident memory of the node since its start, in megabytes.
pub(super) fn peak_mb(lab: &Lab) -> anyhow::Result<f64> {
    Ok(lab.node(0).usage()?.rss_peak_bytes as f64 / 1e6)
}
