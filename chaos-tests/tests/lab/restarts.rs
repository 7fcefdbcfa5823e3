//! Durability across stops, kills and restarts: acknowledged writes survive.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{anyhow, ensure};
use chaos_tests::corpus::Corpus;
use chaos_tests::lab::{Client, Lab, LabConfig};

const SECONDS_MAX: u64 = 30;
/// Number of published alerts after which a node counts as busy.
const BUSY_ALERTS: u64 = 20;

/// Publishes sequentially until `stop` is set or a request fails, and returns the IDs of the acknowledged alerts.
fn publish_until(
    client: &Client,
    corpus: &Corpus,
    first: u64,
    stop: &AtomicBool,
    has_begun: &AtomicBool,
) -> Vec<String> {
    let mut acknowledged = Vec::new();
    for number in first.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        match client.publish(&corpus.alert(number)) {
            Ok(published) => {
                acknowledged.push(published.id);
                has_begun.store(true, Ordering::Relaxed);
            }
            // The node exited during the request, so this alert was not acknowledged.
            Err(_) => break,
        }
    }

    acknowledged
}

fn check(lab: &Lab, index: usize, ids: &[String]) -> anyhow::Result<()> {
    for id in ids {
        ensure!(
            lab.client(index).has_alert(id)?,
            "{} lost {id}, which was acknowledged",
            lab.node(index).name()
        );
    }
    Ok(())
}

#[test]
fn ten_thousand_alerts_survive_restart() -> anyhow::Result<()> {
    const ALERTS: u64 = 10_000;

    let corpus = Corpus::load()?;
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    for first in (0..ALERTS).step_by(2_500) {
        let results = lab.client(0).bulk(corpus.lines(first..first + 2_500))?;
        ensure!(
            results.iter().all(|result| result["id"].is_string()),
            "a line was rejected"
        );
    }

    lab.wait_alert_count(ALERTS, SECONDS_MAX)?;
    let digest = lab.client(0).digest()?;
    for index in [0, 1] {
        lab.node_mut(index).stop()?;
        lab.start(index)?;
        assert_eq!(lab.client(index).alert_count()?, ALERTS);
        assert_eq!(lab.client(index).digest()?, digest);
    }
    Ok(())
}

test_each_engine!(repeated_kills_lose_no_acknowledged_write);

fn repeated_kills_lose_no_acknowledged_write(engine: &'static str) -> anyhow::Result<()> {
    const ROUNDS: u64 = 6;

    let corpus = Corpus::load()?;
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT", "PL"]).with_engine(engine))?;
    let mut acknowledged: Vec<String> = Vec::new();
    for round in 0..ROUNDS {
        let client = lab.client(0).clone();
        let corpus = &corpus;
        let never = AtomicBool::new(false);
        let has_begun = AtomicBool::new(false);
        let fresh = std::thread::scope(|scope| {
            let publisher =
                scope.spawn(|| publish_until(&client, corpus, round * 100_000, &never, &has_begun));

            // Kill at a different time in each round, but only after the first acknowledgement.
            let deadline = Instant::now() + Duration::from_secs(SECONDS_MAX);
            while !has_begun.load(Ordering::Relaxed)
                && !publisher.is_finished()
                && Instant::now() < deadline
            {
                std::thread::sleep(Duration::from_millis(5));
            }

            std::thread::sleep(Duration::from_millis(130 * round));
            let killed = lab.node_mut(0).kill();
            never.store(true, Ordering::Relaxed);

            let fresh = publisher
                .join()
                .map_err(|_| anyhow!("the publisher panicked"))?;
            killed.map(|()| fresh)
        })?;
        ensure!(
            !fresh.is_empty(),
            "invalid test setup: nothing was acknowledged before kill {round}"
        );

        lab.start(0)?;
        check(&lab, 0, &fresh)?;
        acknowledged.extend(fresh);
    }

    let stored = lab.client(0).alert_count()?;
    ensure!(
        stored >= acknowledged.len() as u64,
        "{stored} alerts stored, {} acknowledged",
        acknowledged.len()
    );

    lab.wait_alert_count(stored, SECONDS_MAX)?;
    for index in 1..lab.len() {
        check(&lab, index, &acknowledged)?;
    }
    Ok(())
}

#[test]
fn busy_node_shuts_down_in_time() -> anyhow::Result<()> {
    let corpus = Corpus::load()?;
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let client = lab.client(0).clone();

    // An open subscription must not block the shutdown.
    let follower = lab.client(0).follow(chaos_tests::lab::Start::Now)?;
    let stop = AtomicBool::new(false);
    let (acknowledged, status, elapsed) = std::thread::scope(|scope| {
        let publisher =
            scope.spawn(|| publish_until(&client, &corpus, 0, &stop, &AtomicBool::new(false)));
        let deadline = Instant::now() + Duration::from_secs(SECONDS_MAX);
        while client.alert_count().is_ok_and(|count| count < BUSY_ALERTS)
            && Instant::now() < deadline
        {
            std::thread::yield_now();
        }

        let stopped = lab.node_mut(0).stop();
        stop.store(true, Ordering::Relaxed);
        let acknowledged = publisher
            .join()
            .map_err(|_| anyhow!("the publisher panicked"))?;
        stopped.map(|(status, elapsed)| (acknowledged, status, elapsed))
    })?;
    assert_eq!(status.code(), Some(0), "exit after SIGTERM, {elapsed:?}");

    drop(follower);
    lab.start(0)?;
    check(&lab, 0, &acknowledged)?;

    let held = lab.client(0).alert_count()?;
    lab.wait_alert_count(held, SECONDS_MAX)?;
    check(&lab, 1, &acknowledged)
}

#[test]
fn federation_converges_after_cold_start() -> anyhow::Result<()> {
    let corpus = Corpus::load()?;
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT", "PL"]))?;
    let mut ids = Vec::new();
    for number in 0..60 {
        ids.push(
            lab.client(number % 3)
                .publish(&corpus.alert(number as u64))?
                .id,
        );
    }

    // Kill all nodes at once, before replication has finished.
    for index in 0..3 {
        lab.node_mut(index).kill()?;
    }

    for index in [2, 0, 1] {
        lab.start(index)?;
    }

    lab.wait_alert_count(60, SECONDS_MAX)?;
    for index in 0..3 {
        check(&lab, index, &ids)?;
    }
    Ok(())
}
