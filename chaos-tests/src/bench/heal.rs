//! The `heal` benchmark: time and traffic needed to converge after a partition during which both sides publish.

use std::time::{Duration, Instant};

use anyhow::anyhow;
use serde_json::json;

use super::{Figure, WireMeter, wire_figures};
use crate::corpus::Corpus;
use crate::lab::{Client, Lab};

/// Duration of the partition.
pub(super) const PARTITION_DURATION: Duration = Duration::from_secs(30);
/// Number of alerts published on each side, at a constant rate.
pub(super) const ALERTS_PER_SIDE: u32 = 2_000;
/// Part of the partition during which alerts are published. The remainder lets the connected nodes converge.
const PUBLISH_DURATION: Duration = Duration::from_secs(28);
/// Duration of the drill in seconds. Its expiry ends the partition if this process dies.
const CUT_SECONDS_MAX: u64 = 120;
/// Maximum time for the nodes to converge, in seconds.
const HEAL_SECONDS_MAX: u64 = 120;
/// Maximum time for the links to go down after the cut, in seconds.
const DISCONNECT_SECONDS_MAX: u64 = 20;

const ISOLATED: usize = 0;
const MAJORITY_PUBLISHER: usize = 1;

pub(super) fn measure(lab: &Lab, corpus: &Corpus) -> anyhow::Result<Vec<(Figure, f64)>> {
    let mut meter = WireMeter::start(lab)?;
    lab.client(ISOLATED)
        .cut(json!("all"), CUT_SECONDS_MAX, "benchmark")?;
    let begin = Instant::now();
    lab.wait_until(DISCONNECT_SECONDS_MAX, "cut", || {
        Ok(lab.client(ISOLATED).links_up()?.is_empty())
    })?;

    let (isolated_bytes, majority_bytes) = std::thread::scope(|scope| {
        let isolated_bytes = scope.spawn(|| write(lab.client(ISOLATED), corpus, 0));
        let majority_bytes =
            scope.spawn(|| write(lab.client(MAJORITY_PUBLISHER), corpus, 1_000_000));
        let isolated_bytes = isolated_bytes
            .join()
            .map_err(|_| anyhow!("publisher thread panicked"))??;
        let majority_bytes = majority_bytes
            .join()
            .map_err(|_| anyhow!("publisher thread panicked"))??;
        anyhow::Ok((isolated_bytes, majority_bytes))
    })?;
    let others: Vec<usize> = (1..lab.len()).collect();
    lab.wait_converged(&others, HEAL_SECONDS_MAX)?;
    std::thread::sleep(PARTITION_DURATION.saturating_sub(begin.elapsed()));

    meter.reset()?;
    let healed = Instant::now();
    lab.client(ISOLATED).heal()?;
    lab.wait_until(HEAL_SECONDS_MAX, "links", || {
        Ok(lab.client(ISOLATED).links_up()?.len() == others.len())
    })?;
    let relinked = healed.elapsed().as_secs_f64();
    lab.wait_alert_count(u64::from(ALERTS_PER_SIDE) * 2, HEAL_SECONDS_MAX)?;
    let equal = healed.elapsed().as_secs_f64();
    let wire = meter.read()?;
    // Every connected node is missing the isolated node's alerts, and the isolated node is missing theirs.
    let missing = isolated_bytes * others.len() as u64 + majority_bytes;
    let mut figures = vec![(Figure::Relinked, relinked), (Figure::Healed, equal)];
    figures.extend(wire_figures(
        Figure::HealWire,
        Figure::HealWireInterface,
        wire,
        missing as f64,
    ));
    Ok(figures)
}

/// Publishes the alerts of one side at a constant rate and returns their total JSON size in bytes.
fn write(client: &Client, corpus: &Corpus, first: u64) -> anyhow::Result<u64> {
    let begin = Instant::now();
    let mut bytes = 0;
    for number in 0..ALERTS_PER_SIDE {
        let draft = corpus.alert(first + u64::from(number));
        bytes += draft.to_string().len() as u64;
        let due = begin + PUBLISH_DURATION * number / ALERTS_PER_SIDE;
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
        client.publish(&draft)?;
    }

    Ok(bytes)
}
