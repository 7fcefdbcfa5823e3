//! The `latency` benchmark: single alerts published round-robin on all nodes, with one subscriber per node.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::Context;
use serde_json::Value;

use super::{Figure, WireBytes, WireMeter, cpu_microseconds, wire_figures};
use crate::corpus::Corpus;
use crate::lab::{Event, Lab, Start, StreamSubscriber};

/// Number and rate of the measured alerts.
pub(super) const PACE: Pace = Pace {
    alerts: 1_500,
    per_second: 50,
};
/// Number of warm-up alerts, which are not measured.
pub(super) const WARM_UP: u64 = 100;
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
}

impl LatencySamples {
    /// Matches `arrivals` with the publications in `sent`. `cpu` is the total CPU time in microseconds.
    pub(super) fn new(
        sent: &BTreeMap<String, Publication>,
        arrivals: &[Arrival],
        cpu: f64,
    ) -> anyhow::Result<LatencySamples> {
        let mut acknowledged =
            Vec::from_iter(sent.values().map(|sent| milliseconds(sent.acknowledged)));
        let mut delivered = Vec::new();
        for arrival in arrivals {
            let sent = sent
                .get(&arrival.id)
                .context("received an alert that was never published")?;
            if sent.node != arrival.node {
                delivered.push(milliseconds(arrival.at.saturating_duration_since(sent.at)));
            }
        }

        acknowledged.sort_by(f64::total_cmp);
        delivered.sort_by(f64::total_cmp);
        Ok(LatencySamples {
            acknowledged,
            delivered,
            cpu: cpu / sent.len() as f64,
        })
    }

    /// Returns the latency and CPU figures of the `latency` benchmark.
    pub(super) fn figures(&self) -> Vec<(Figure, f64)> {
        vec![
            (Figure::AckP50, quantile(&self.acknowledged, 0.5)),
            (Figure::AckP99, quantile(&self.acknowledged, 0.99)),
            (Figure::AckMax, quantile(&self.acknowledged, 1.0)),
            (Figure::DeliveredP50, quantile(&self.delivered, 0.5)),
            (Figure::DeliveredP99, quantile(&self.delivered, 0.99)),
            (Figure::DeliveredMax, quantile(&self.delivered, 1.0)),
            (Figure::SingleCpu, self.cpu),
        ]
    }
}

/// The publication of an alert at a node.
pub(super) struct Publication {
    node: usize,
    at: Instant,
    acknowledged: Duration,
}

/// The arrival of an alert at the subscriber of a node.
pub(super) struct Arrival {
    pub(super) id: String,
    pub(super) node: usize,
    pub(super) at: Instant,
}

pub(super) fn measure(lab: &Lab, corpus: &Corpus) -> anyhow::Result<Vec<(Figure, f64)>> {
    let (samples, wire) = publish_and_follow(lab, corpus, PACE, None)?;
    let mut figures = samples.figures();
    figures.extend(wire_figures(
        Figure::SingleWire,
        Figure::SingleWireInterface,
        wire,
        PACE.alerts as f64,
    ));
    Ok(figures)
}

/// Publishes round-robin on all nodes after a warm-up, and measures delivery to one subscriber per node.
///
/// `severity` replaces that of every alert in the corpus.
pub(super) fn publish_and_follow(
    lab: &Lab,
    corpus: &Corpus,
    pace: Pace,
    severity: Option<&str>,
) -> anyhow::Result<(LatencySamples, WireBytes)> {
    let send = |node: usize, alert: &Value| {
        let mut alert = alert.clone();
        if let Some(severity) = severity {
            alert["severity"] = severity.into();
        }
        Ok(lab.client(node).publish(&alert)?.id)
    };
    publish(lab.len(), corpus, 0..WARM_UP, pace, send)?;
    lab.wait_alert_count(WARM_UP, DELIVERY_SECONDS_MAX)?;
    let followers: Vec<StreamSubscriber> = lab
        .nodes()
        .iter()
        .map(|node| node.client().follow(Start::Now))
        .collect::<Result<_, _>>()?;
    let meter = WireMeter::start(lab)?;
    let cpu = cpu_microseconds(lab)?;

    let numbers = WARM_UP..WARM_UP + pace.alerts;
    let sent = publish(lab.len(), corpus, numbers, pace, send)?;
    for follower in &followers {
        follower.wait(DELIVERY_SECONDS_MAX, "delivery of all alerts", |events| {
            events.iter().filter(|event| event.is_new_alert()).count() >= sent.len()
        })?;
    }

    let cpu = cpu_microseconds(lab)? - cpu;
    let wire = meter.read()?;

    let mut arrivals = Vec::new();
    for (node, follower) in followers.iter().enumerate() {
        for event in follower.events().into_iter().filter(Event::is_new_alert) {
            arrivals.push(Arrival {
                id: event.subject,
                node,
                at: event.at,
            });
        }
    }

    Ok((LatencySamples::new(&sent, &arrivals, cpu)?, wire))
}

/// Publishes alerts round-robin on `nodes` nodes at the rate of `pace`. Returns the publications by alert ID.
///
/// `send` publishes one alert at one node, waits for the acknowledgement and returns the ID.
pub(super) fn publish(
    nodes: usize,
    corpus: &Corpus,
    numbers: std::ops::Range<u64>,
    pace: Pace,
    send: impl Fn(usize, &Value) -> anyhow::Result<String>,
) -> anyhow::Result<BTreeMap<String, Publication>> {
    let begin = Instant::now();
    let mut sent = BTreeMap::new();
    for (index, number) in numbers.enumerate() {
        let draft = corpus.alert(number);
        let due = begin + pace.due(u32::try_from(index)?);
        std::thread::sleep(due.saturating_duration_since(Instant::now()));

        let node = index % nodes;
        let at = Instant::now();
        let id = send(node, &draft)?;
        sent.insert(
            id,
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
