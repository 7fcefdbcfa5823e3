//! The `callers` benchmark: the cost of numerous, slow and repeated API requests to a node and its other clients.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use serde_json::{Value, json};

use super::Figure;
use super::latency::{milliseconds, quantile};
use crate::corpus::Corpus;
use crate::lab::Lab;

/// Number of catalogue entries, equal to the size of the CISA KEV catalogue in August 2025.
const ENTRIES: usize = 1_404;
/// Number of entries that change in the second version of the catalogue.
const CHANGED: usize = 40;
/// Number of page requests whose responses are never read.
const UNREAD: usize = 60;
/// Number of alerts in the large page. Each has a body of `LARGE_BYTES`.
const LARGE_ALERTS: u64 = 400;
const LARGE_BYTES: usize = 60_000;
/// Number of subscribers whose filter matches no event.
const IDLE_SUBSCRIBERS: usize = 1_000;
/// Number of alerts published in each phase, without and with the idle subscribers.
const PUBLISHED: u64 = 1_000;

pub(super) fn measure(lab: &Lab, corpus: &Corpus) -> anyhow::Result<Vec<(Figure, f64)>> {
    let imported = reimport(lab)?;
    let baseline = publish(lab, corpus, 0..PUBLISHED)?;
    let request = "GET /api/v1/stream?from=now&kind=request HTTP/1.1";
    let idle = open(lab, request, IDLE_SUBSCRIBERS, true)?;
    let with_idle = publish(lab, corpus, PUBLISHED..2 * PUBLISHED)?;
    drop(idle);

    let unread = unread_pages(lab, corpus)?;
    Ok(vec![
        (Figure::ImportAgain, imported.as_secs_f64()),
        (Figure::UnreadPages, unread as f64 / 1e6),
        (Figure::AckP99Alone, baseline),
        (Figure::AckP99WithIdle, with_idle),
        (Figure::IdleSlowdown, with_idle / baseline),
    ])
}

/// Imports a catalogue, then returns the time taken to import an updated version of it.
fn reimport(lab: &Lab) -> anyhow::Result<Duration> {
    let file = lab.dir().join("catalogue.json");
    let import = |text: String| -> anyhow::Result<(Value, Duration)> {
        fs::write(&file, text)?;
        let begin = Instant::now();
        let outcome = lab.cli(0).run([
            "alert".as_ref(),
            "import".as_ref(),
            "--json".as_ref(),
            file.as_os_str(),
        ])?;
        let elapsed = begin.elapsed();
        Ok((outcome.expect_code(0)?.json()?, elapsed))
    };
    import(catalogue("2026-12-01", 0))?;

    let (summary, elapsed) = import(catalogue("2026-12-02", CHANGED))?;
    let updated = &summary["updated"];
    let new = &summary["new"];
    ensure!(
        (updated, new) == (&json!(CHANGED), &json!(0)),
        "unexpected result of the second import: {summary}"
    );

    Ok(elapsed)
}

fn catalogue(day: &str, changed: usize) -> String {
    let entry = |number: usize| {
        let due = if number < changed {
            "2026-12-24"
        } else {
            "2026-12-22"
        };
        json!({
            "cveID": format!("CVE-2026-{:05}", 10_000 + number), "vendorProject": "Example", "product": "Gateway",
            "vulnerabilityName": "Example Gateway Command Injection Vulnerability", "dateAdded": "2026-12-01",
            "shortDescription": "The web console of the gateway passes a parameter to a shell, which lets a remote \
                attacker run commands without logging in.",
            "requiredAction": "Apply mitigations per vendor instructions or discontinue use of the product.",
            "dueDate": due, "knownRansomwareCampaignUse": "Unknown", "notes": "https://example.org/advisory",
            "cwes": ["CWE-78"],
        })
    };
    let entries: Vec<Value> = (0..ENTRIES).map(entry).collect();
    json!({"title": "Known exploited", "catalogVersion": day, "dateReleased": format!("{day}T10:00:00.000Z"),
        "count": ENTRIES, "vulnerabilities": entries})
    .to_string()
}

/// Publishes alerts sequentially on the first node and returns the p99 acknowledgement latency in milliseconds.
fn publish(lab: &Lab, corpus: &Corpus, numbers: std::ops::Range<u64>) -> anyhow::Result<f64> {
    let mut latencies = Vec::new();
    for number in numbers {
        let draft = corpus.alert(number);
        let begin = Instant::now();
        lab.client(0).publish(&draft)?;
        latencies.push(milliseconds(begin.elapsed()));
        std::thread::sleep(Duration::from_millis(5));
    }

    latencies.sort_by(f64::total_cmp);
    Ok(quantile(&latencies, 0.99))
}

/// Returns the peak growth of the first node's resident memory, in bytes, while clients leave large responses unread.
fn unread_pages(lab: &Lab, corpus: &Corpus) -> anyhow::Result<u64> {
    let mut lines = Vec::new();
    for number in 0..LARGE_ALERTS {
        let mut alert = corpus.alert(number);
        alert["body"] = "x".repeat(LARGE_BYTES).into();
        writeln!(lines, "{alert}")?;
    }

    lab.client(0).bulk(lines)?;
    let before = lab.node(0).usage()?.rss_bytes;
    let pages = open(lab, "GET /api/v1/alerts?limit=1000 HTTP/1.1", UNREAD, false)?;
    let end = Instant::now() + Duration::from_secs(8);
    let mut peak = before;
    while Instant::now() < end {
        peak = peak.max(lab.node(0).usage()?.rss_bytes);
        std::thread::sleep(Duration::from_millis(50));
    }

    drop(pages);
    Ok(peak - before)
}

/// Opens `count` connections that each send `request` and leave the response unread.
///
/// If `reads_head` is set, each connection reads the start of the status line and checks for status 200.
fn open(
    lab: &Lab,
    request: &str,
    count: usize,
    reads_head: bool,
) -> anyhow::Result<Vec<TcpStream>> {
    let address = lab.node(0).api();
    let token = lab.client(0).token().to_owned();
    let open = |_| {
        let mut socket = TcpStream::connect(address).context("failed to connect to the node")?;
        write!(
            socket,
            "{request}\r\nHost: {address}\r\nAuthorization: Bearer {token}\r\n\r\n"
        )?;

        if reads_head {
            let mut status = [0; 12];
            socket.read_exact(&mut status)?;
            ensure!(
                status.ends_with(b"200"),
                "request rejected: {:?}",
                String::from_utf8_lossy(&status)
            );
        }

        Ok(socket)
    };
    (0..count).map(open).collect()
}
