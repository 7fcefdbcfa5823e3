//! The `members` benchmark: idle CPU load and delivery latency in a 13-node federation on one host.

use std::time::{Duration, Instant};

use super::latency::{Pace, publish_and_follow, quantile};
use super::{Figure, cpu_microseconds};
use crate::corpus::Corpus;
use crate::lab::Lab;

/// Number and rate of the measured alerts.
pub(super) const PACE: Pace = Pace {
    alerts: 600,
    per_second: 20,
};
/// Time allowed for the nodes to announce their new links to each other.
const SETTLE_DURATION: Duration = Duration::from_secs(10);
/// Duration of the idle measurement.
const IDLE: Duration = Duration::from_secs(20);

pub(super) fn measure(lab: &Lab, corpus: &Corpus) -> anyhow::Result<Vec<(Figure, f64)>> {
    std::thread::sleep(SETTLE_DURATION);
    let begin = Instant::now();
    let cpu = cpu_microseconds(lab)?;
    std::thread::sleep(IDLE);

    let idle =
        (cpu_microseconds(lab)? - cpu) / 1e6 / begin.elapsed().as_secs_f64() / lab.len() as f64;
    let (samples, _) = publish_and_follow(lab, corpus, PACE, None)?;
    Ok(vec![
        (Figure::MembersP50, quantile(&samples.delivered, 0.5)),
        (Figure::MembersP99, quantile(&samples.delivered, 0.99)),
        (Figure::MembersCpu, samples.cpu / 1e3),
        (Figure::IdleCpu, idle * 100.0),
    ])
}
