//! The `search` benchmark: searches, lookups and feed polls on one node whose alerts have five indicators each.
//!
//! Latencies are multiples of the cheapest authenticated request in the same run, so they depend little on the host.

use std::time::{Duration, Instant};

use anyhow::ensure;
use serde_json::json;
use sha2::{Digest as _, Sha256};
use vatra_client::reqwest::Method;
use vatra_client::types::limits::LOOKUP_VALUES_MAX;
use vatra_schema::enums::Sector;

use super::latency::{milliseconds, quantile};
use super::{Bench, Figure, throughput};
use crate::lab::{HttpResponse, Lab, text};

const ALERTS_PER_REQUEST: usize = 10_000;
const VOCABULARY_WORDS: usize = 20_000;
const BODY_WORDS: usize = 65;
/// A word that occurs only in the alert [`RARE_ALERT`]. It is longer than any word of the vocabulary.
const RARE_WORD: &str = "heronwatchtower";
const RARE_ALERT: u64 = 42;
/// A request is repeated this often, or until [`SAMPLING_MAX`] has passed.
const SAMPLES: usize = 201;
const SAMPLING_MAX: Duration = Duration::from_secs(3);
/// Maximum time to build the index or a blocklist, in seconds.
const BUILD_SECONDS_MAX: u64 = 1_200;

/// Number of alerts up to which the whole MISP feed is downloaded.
const MISP_ALERTS_MAX: u64 = 500_000;

/// A node that has imported and indexed the alerts.
struct Loaded {
    lab: Lab,
    alerts_per_second: f64,
    import_peak_mb: f64,
    catch_up: Duration,
}

pub(super) fn measure(bench: &Bench<'_>) -> anyhow::Result<Vec<(Figure, f64)>> {
    let options = bench.options;
    let loaded = load(bench)?;
    let mut figures = vec![
        (Figure::SearchImportRate, loaded.alerts_per_second),
        (Figure::SearchImportMemory, loaded.import_peak_mb),
        (Figure::IndexMemory, peak_mb(&loaded.lab)?),
        (Figure::IndexCatchUp, loaded.catch_up.as_secs_f64()),
    ];
    figures.extend(measure_reads(&loaded.lab, options.search_alerts)?);

    let [build, manifest, hashes] = measure_misp(&loaded.lab, options.search_alerts)?;
    figures.extend([
        (Figure::ManifestBuild, build),
        (Figure::ManifestRefresh, manifest),
        (Figure::HashesRefresh, hashes),
    ]);
    Ok(figures)
}

/// Returns the seconds for the first download of the MISP manifest, and for a download of the manifest and of the hash
/// list after one alert has changed.
fn measure_misp(lab: &Lab, alerts: u64) -> anyhow::Result<[f64; 3]> {
    let client = lab.client(0);

    // The client buffers a response, so a larger archive is measured on the part that a filter selects.
    let is_whole = alerts <= MISP_ALERTS_MAX;
    let (directory, events) = if is_whole {
        ("misp", alerts)
    } else {
        ("misp/kind=incident", alerts.div_ceil(5))
    };

    let id = text(
        &client
            .get("/api/v1/alerts?limit=1&kind=incident")?
            .expect_status(200)?["items"][0],
        "id",
    );
    let download = |file: &str, title: &str| {
        client.update(&id, &json!({"title": title}))?;
        let began = Instant::now();
        let response = client.get(&format!("/feeds/{directory}/{file}"))?;
        let seconds = began.elapsed().as_secs_f64();
        let is_complete = match file {
            "hashes.csv" => response.text.lines().count() as u64 == 5 * events,
            _ => {
                response.text.contains(title)
                    && response.text.matches("\"Orgc\"").count() as u64 == events
            }
        };
        ensure!(
            response.status == 200 && is_complete,
            "{file} is incomplete"
        );

        Ok(seconds)
    };

    Ok([
        download("manifest.json", "Edit 1")?,
        download("manifest.json", "Edit 2")?,
        download("hashes.csv", "Edit 3")?,
    ])
}

/// Starts a node and imports the alerts.
fn load(bench: &Bench<'_>) -> anyhow::Result<Loaded> {
    let options = bench.options;
    let word = |_| {
        String::from_iter((0..rand::random_range(4..12)).map(|_| rand::random_range('a'..='z')))
    };
    let vocabulary = Vec::from_iter((0..VOCABULARY_WORDS).map(word));
    let numbers = Vec::from_iter(0..options.search_alerts);
    let request = |numbers: &[u64]| {
        String::from_iter(numbers.iter().map(|n| line(*n, &vocabulary))).into_bytes()
    };
    let requests = Vec::from_iter(numbers.chunks(ALERTS_PER_REQUEST).map(request));

    let mut lab = Lab::new(&bench.lab_config(&["UA", "LT"]))?;
    lab.start(0)?;
    let began = Instant::now();
    throughput::send(lab.client(0), requests)?;

    let alerts_per_second = options.search_alerts as f64 / began.elapsed().as_secs_f64();
    let import_peak_mb = peak_mb(&lab)?;
    let catch_up = lab.wait_until(BUILD_SECONDS_MAX, "the index", || {
        Ok(lab
            .client(0)
            .get(&format!("/api/v1/alerts?text={RARE_WORD}"))?
            .expect_status(200)?["index_behind"]
            != true)
    })?;

    Ok(Loaded {
        lab,
        alerts_per_second,
        import_peak_mb,
        catch_up,
    })
}

fn line(number: u64, vocabulary: &[String]) -> String {
    let random_word = || vocabulary[rand::random_range(0..vocabulary.len())].as_str();
    let mut words = Vec::from_iter((0..BODY_WORDS).map(|_| random_word()));
    if number == RARE_ALERT {
        words.push(RARE_WORD);
    }
    let body = words.join(" ");

    let domain =
        |part| json!({"iid": format!("i{part}"), "type": "domain", "value": host(number, part)});
    let hash = json!({"iid": "i4", "type": "sha256", "value": hex::encode(Sha256::digest(number.to_string()))});
    let kind = ["incident", "outage", "threat", "vulnerability", "request"][number as usize % 5];
    let alert = json!({
        "kind": kind, "title": title(number), "body": body, "tlp": "green", "sectors": [Sector::ALL[number as usize % 7]],
        "severity": if number.is_multiple_of(100) { "severe" } else { "minor" },
        "indicators": [domain(0), domain(1), domain(2), domain(3), hash],
    });
    format!("{alert}\n")
}

fn title(number: u64) -> String {
    format!("Abnormal traffic at substation {number}")
}

/// Returns a host name. The alert `number` lists those with `part` below 4.
fn host(number: u64, part: u64) -> String {
    format!("h{number}-{part}.example.org")
}

fn measure_reads(lab: &Lab, alerts: u64) -> anyhow::Result<Vec<(Figure, f64)>> {
    let client = lab.client(0);
    let get_ms = |path: &str| median_ms(200, || client.get(path));
    let find_ms = |condition: String| {
        let path = format!("/api/v1/alerts?limit=50&{condition}");
        let page = client.get(&path)?.expect_status(200)?;
        ensure!(
            page["total"] == 1 && page["items"][0]["title"] == title(RARE_ALERT),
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

    let count = LOOKUP_VALUES_MAX as u64;
    let values =
        Vec::from_iter((0..count).map(|index| host(index * alerts / count, 3 + index % 2)));
    let body = json!({"values": values}).to_string().into_bytes();
    let look_up = || {
        client.send(
            Method::POST,
            "/api/v1/indicators/lookup",
            "application/json",
            body.clone(),
        )
    };

    let matches = look_up()?.expect_status(200)?["items"]
        .as_array()
        .map(Vec::len);
    ensure!(
        matches == Some(LOOKUP_VALUES_MAX / 2),
        "the lookup matched {matches:?} values instead of half"
    );

    let unit_ms = get_ms("/api/v1/me")?;
    let word_ms = find_ms(format!("text={RARE_WORD}"))?;
    let indicator_ms = find_ms(format!("indicator={}", host(RARE_ALERT, 2)))?;
    let mut figures = vec![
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
        (Figure::Lookup, median_ms(200, look_up)? / unit_ms),
        (Figure::SearchMemory, peak_mb(lab)?),
    ];

    lift_blocklist_budget(lab)?;
    let blocklist = "/feeds/indicators/domain.txt";
    let mut list = String::new();

    // A request that times out is repeated, because the node completes the list anyway.
    let build = lab.wait_until(BUILD_SECONDS_MAX, "the blocklist", || {
        let response = client.get(blocklist)?;
        list = response.text;
        Ok(response.status == 200)
    })?;

    ensure!(
        list.lines().count() as u64 == 4 * alerts + 1,
        "the blocklist is incomplete"
    );

    figures.extend([
        (Figure::BlocklistBuild, build.as_secs_f64()),
        (Figure::BlocklistMemory, peak_mb(lab)?),
        (Figure::BlocklistPoll, poll_ms(blocklist)? / unit_ms),
        (
            Figure::ManifestPoll,
            poll_ms("/feeds/misp/manifest.json")? / unit_ms,
        ),
    ]);
    Ok(figures)
}

fn lift_blocklist_budget(lab: &Lab) -> anyhow::Result<()> {
    let path = lab.node(0).dir().join("node.toml");
    let config = std::fs::read_to_string(&path)?;
    std::fs::write(path, config + "\n[blocklists]\nbudget_values = 0\n")?;

    lab.cli(0).run(["node", "reload"])?.expect_code(0).map(drop)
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

fn peak_mb(lab: &Lab) -> anyhow::Result<f64> {
    Ok(lab.node(0).usage()?.rss_peak_bytes as f64 / 1e6)
}
