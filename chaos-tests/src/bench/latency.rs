//! The `latency` benchmark: single alerts published round-robin on all nodes, with one subscriber per node.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::Context;

use super::{Figure, WireBytes, WireMeter, cpu_microseconds, wire_figures};
use crate::corpus::Corpus;
use crate::lab::{Lab, Start, StreamSubscriber};

/// Number and rate of the measured alerts.
pub(super) const PACE: Pace = Pace {
    alerts: 1_500,
    per_second: 50,
};
/// Number of warm-up alerts, which are not measured.
const WARM_UP: u64 = 100;
/// Maximum time to wait for the remaining deliveries, in seconds.
const DELIVERY_SECONDS_MAX: u64 = 10;

/// The number of alerts to measure and their publishing rate.
#[derive(Clone, Copy)]
pub(super) struct Pace {
    pub(super) alerts: u64,
    pub(super) per_second: u32,
}

impl Pace {
    /// Returns the time at which alert `index` is due, relative to the first alert.
    pub(super) fn due(self, index: u32) -> Duration {
        Duration::from_secs(1) * index / self.per_second
    }
}

/// Measurements of individually published alerts.
pub(super) struct LatencySamples {
    /// Acknowledgement latencies in milliseconds, sorted.
    acknowledged: Vec<f64>,
    /// Latencies of delivery to other nodes in milliseconds, sorted.
    pub(super) delivered: Vec<f64>,
    /// CPU time of all nodes per alert, in microseconds.
    pub(super) cpu: f64,
    /// Total network bytes, from the link counters and from the interface.
    wire: WireBytes,
}

struct Publication {
    node: usize,
    at: Instant,
    acknowledged: Duration,
}

pub(super) fn measure(lab: &Lab, corpus: &Corpus) -> anyhow::Result<Vec<(Figure, f64)>> {
    let LatencySamples {
        acknowledged,
        delivered,
        cpu,
        wire,
    } = publish_and_follow(lab, corpus, PACE)?;
    let mut figures = vec![
        (Figure::AckP50, quantile(&acknowledged, 0.5)),
        (Figure::AckP99, quantile(&acknowledged, 0.99)),
        (Figure::AckMax, quantile(&acknowledged, 1.0)),
        (Figure::DeliveredP50, quantile(&delivered, 0.5)),
        (Figure::DeliveredP99, quantile(&delivered, 0.99)),
        (Figure::DeliveredMax, quantile(&delivered, 1.0)),
        (Figure::SingleCpu, cpu),
    ];

    figures.extend(wire_figures(
        Figure::SingleWire,
        Figure::SingleWireInterface,
        wire,
        PACE.alerts as f64,
    ));
    Ok(figures)
}

/// Publishes round-robin on all nodes after a warm-up, and measures delivery to one subscriber per node.
pub(super) fn publish_and_follow(
    lab: &Lab,
    corpus: &Corpus,
    pace: Pace,
) -> anyhow::Result<LatencySamples> {
    publish(lab, corpus, 0..WARM_UP, pace)?;
    lab.wait_alert_count(WARM_UP, DELIVERY_SECONDS_MAX)?;
    let followers: Vec<StreamSubscriber> = lab
        .nodes()
        .iter()
        .map(|node| node.client().follow(Start::Now))
        .collect::<Result<_, _>>()?;
    let meter = WireMeter::start(lab)?;
    let cpu = cpu_microseconds(lab)?;

    let sent = publish(lab, corpus, WARM_UP..WARM_UP + pace.alerts, pace)?;
    for follower in &followers {
        follower.wait(DELIVERY_SECONDS_MAX, "delivery of all alerts", |events| {
            events.iter().filter(|event| event.is_new_alert()).count() >= sent.len()
        })?;
    }

    let cpu = cpu_microseconds(lab)? - cpu;
    let wire = meter.read()?;
    let mut acknowledged: Vec<f64> = sent
        .values()
        .map(|sent| milliseconds(sent.acknowledged))
        .collect();
    let mut delivered = Vec::new();
    for (index, follower) in followers.iter().enumerate() {
        for event in follower
            .events()
            .iter()
            .filter(|event| event.is_new_alert())
        {
            let sent = sent
                .get(&event.subject)
                .context("received an alert that was never published")?;
            if sent.node != index {
                delivered.push(milliseconds(event.at.saturating_duration_since(sent.at)));
            }
        }
    }

    acknowledged.sort_by(f64::total_cmp);
    delivered.sort_by(f64::total_cmp);
    Ok(LatencySamples {
        acknowledged,
        delivered,
        cpu: cpu / sent.len() as f64,
        wire,
    })
}

/// Publishes alerts round-robin on all nodes at the rate of `pace`. Returns the publications by alert ID.
fn publish(
    lab: &Lab,
    corpus: &Corpus,
    numbers: std::ops::Range<u64>,
    pace: Pace,
) -> anyhow::Result<BTreeMap<String, Publication>> {
    let begin = Instant::now();
    let mut sent = BTreeMap::new();
    for (index, number) in numbers.enumerate() {
        let draft = corpus.alert(number);
        let due = begin + pace.due(u32::try_from(index)?);
        std::thread::sleep(due.saturating_duration_since(Instant::now()));

        let node = index % lab.len();
        let at = Instant::now();
        let published = lab.client(node).publish(&draft)?;
        sent.insert(
            published.id,
            Publication {
                node,
                at,
                acknowledged: at.elapsed(),
            },
        );
    }

    Ok(sent)
}

pub(super) fn milliseconds(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

/// Returns the `fraction` quantile of `sorted` by the nearest-rank method, or NaN if the slice is empty.
pub(super) fn quantile(sorted: &[f64], fraction: f64) -> f64 {
    let rank = (sorted.len() as f64 * fraction).ceil() as usize;
    sorted
        .get(rank.saturating_sub(1))
        .copied()
        .unwrap_or(f64::NAN)
}

#[cfg(test)]
mod tests {
    use super::quantile;

    #[test]
    fn quantile_uses_nearest_rank() {
        let values: Vec<f64> = (1..=200).map(f64::from).collect();
        assert_eq!(
            [0.5, 0.99, 1.0].map(|share| quantile(&values, share)),
            [100.0, 198.0, 200.0]
        );
        assert_eq!(quantile(&[5.0], 0.5), 5.0);
        assert!(quantile(&[], 0.5).is_nan());
    }
}
