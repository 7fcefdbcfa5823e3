//! Flood isolation. A member that publishes at its node's full throughput delays only its own alerts.
//!
//! Another member's alerts still reach all nodes in time, memory stays bounded, and no alert of the flood is lost.

use std::fs::OpenOptions;
use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use chaos_tests::corpus::Corpus;
use chaos_tests::lab::{Client, Lab, LabConfig, Start, StreamSubscriber, Topology};

const UA: usize = 0;
const LT: usize = 1;
/// Duration of the flood.
const FLOOD: Duration = Duration::from_secs(20);
/// Number of alerts per bulk request of the flood.
const BULK: u64 = 500;
/// Alerts per second that the honest member publishes.
const HONEST_PER_SECOND: u32 = 5;
/// Maximum 99th-percentile latency of the honest member's alerts.
const HONEST_P99_MAX: Duration = Duration::from_secs(3);
const RSS_BYTES_MAX: u64 = 256 << 20;
const CONVERGED_SECONDS_MAX: u64 = 120;
/// Sustained rate limit for pushed entries of one origin, per second. It is low enough for a flood to exceed it even on
/// a slow host, while the one-minute burst capacity covers the honest member for the whole test.
const ORIGIN_ENTRIES_PER_SECOND: u32 = 2;

fn limit_origins(lab: &Lab) -> anyhow::Result<()> {
    for node in lab.nodes() {
        let path = node.dir().join("node.toml");
        let mut file = OpenOptions::new()
            .append(true)
            .open(&path)
            .with_context(|| path.display().to_string())?;
        writeln!(
            file,
            "\n[limits]\norigin_entries_per_second = {ORIGIN_ENTRIES_PER_SECOND}"
        )?;
    }
    Ok(())
}

/// Publishes in bulk until `stop` is set, and returns the number of accepted alerts.
fn flood(client: &Client, corpus: &Corpus, stop: &AtomicBool) -> anyhow::Result<u64> {
    let mut accepted = 0;
    let mut next = 1_000_000;
    while !stop.load(Ordering::Relaxed) {
        let results = client.bulk(corpus.lines(next..next + BULK))?;
        accepted += results
            .iter()
            .filter(|result| result["id"].is_string())
            .count() as u64;
        next += BULK;
    }

    Ok(accepted)
}

/// Publishes at a fixed rate, and returns the ID and submission time of each alert.
fn publish_steadily(
    client: &Client,
    corpus: &Corpus,
    during: Duration,
) -> anyhow::Result<Vec<(String, Instant)>> {
    let begin = Instant::now();
    let mut sent = Vec::new();
    for number in 0.. {
        let due = begin + Duration::from_secs(1) * number / HONEST_PER_SECOND;
        if due > begin + during {
            break;
        }
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
        let at = Instant::now();
        sent.push((client.publish(&corpus.alert(u64::from(number)))?.id, at));
    }

    Ok(sent)
}

/// Returns the sorted latencies of the `sent` alerts at `follower`.
fn delays(
    follower: &StreamSubscriber,
    sent: &[(String, Instant)],
) -> anyhow::Result<Vec<Duration>> {
    let events = follower.events();
    let mut delays = Vec::with_capacity(sent.len());
    for (id, at) in sent {
        let event = events.iter().find(|event| event.subject == *id);
        delays.push(
            event
                .with_context(|| format!("{id} never arrived"))?
                .at
                .saturating_duration_since(*at),
        );
    }

    delays.sort();
    Ok(delays)
}

#[test]
fn flooding_member_delays_only_its_own_alerts() -> anyhow::Result<()> {
    let corpus = Corpus::load()?;
    let mut lab = Lab::new(&LabConfig::of(&["UA", "LT", "PL"]))?;
    limit_origins(&lab)?;
    lab.start_all()?;
    lab.wait_linked(Topology::Full)?;

    let followers = [0, 2].map(|index| lab.client(index).follow(Start::Now));
    let flooding = lab.client(UA).clone();
    let honest = lab.client(LT).clone();
    let stop = AtomicBool::new(false);
    let (flooded, sent) = std::thread::scope(|scope| {
        let flooder = scope.spawn(|| flood(&flooding, &corpus, &stop));
        let sent = publish_steadily(&honest, &corpus, FLOOD);
        stop.store(true, Ordering::Relaxed);
        let flooded = flooder
            .join()
            .map_err(|_| anyhow!("the flooder panicked"))?;
        Ok::<_, anyhow::Error>((flooded?, sent?))
    })?;

    let total = flooded + sent.len() as u64;
    ensure!(
        flooded > 20 * sent.len() as u64,
        "the flood is too small: {flooded} alerts against {} honest ones",
        sent.len()
    );

    let elapsed = lab.wait_alert_count(total, CONVERGED_SECONDS_MAX)?;
    for (follower, name) in followers.into_iter().zip(["UA", "PL"]) {
        let follower = follower?;
        follower.wait(CONVERGED_SECONDS_MAX, "every honest alert", |events| {
            sent.iter()
                .all(|(id, _)| events.iter().any(|event| event.subject == *id))
        })?;

        let delays = delays(&follower, &sent)?;
        let p99 = delays[(delays.len() * 99 / 100).min(delays.len() - 1)];
        println!(
            "{name}: {flooded} flooding alerts, honest p50 {:?}, p99 {p99:?}",
            delays[delays.len() / 2]
        );
        ensure!(
            p99 <= HONEST_P99_MAX,
            "the p99 latency of honest alerts at {name} was {p99:?}\n{}",
            lab.diagnostics()
        );
    }

    let mut throttled = 0;
    for (index, node) in lab.nodes().iter().enumerate() {
        let usage = node.usage()?;
        println!(
            "{}: peak memory {} MiB, converged {elapsed:?} after the flood",
            node.name(),
            usage.rss_peak_bytes >> 20
        );
        ensure!(
            usage.rss_peak_bytes <= RSS_BYTES_MAX,
            "{} used {} bytes of memory",
            node.name(),
            usage.rss_peak_bytes
        );

        throttled += lab.client(index).metric("vatra_pushes_throttled_total")?;
        ensure!(
            lab.client(index).metric("vatra_panics_total")? == 0,
            "{} panicked",
            node.name()
        );
    }
    ensure!(throttled > 0, "the flood was never throttled");
    Ok(())
}
