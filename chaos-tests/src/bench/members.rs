//! A whole federation as processes on one machine: what an idle node costs, and an alert that goes to twelve others.

use std::time::{Duration, Instant};

use super::latency::{Pace, publish_and_follow, quantile};
use super::{Figure, cpu_microseconds};
use crate::corpus::Corpus;
use crate::lab::Lab;

/// What the scenario publishes.
pub(super) const PACE: Pace = Pace { alerts: 600, per_second: 20 };
/// Time in which the nodes tell each other of their new links.
const SETTLE_DURATION: Duration = Duration::from_secs(10);
/// How long idle nodes are watched.
const IDLE: Duration = Duration::from_secs(20);

pub(super) fn measure(lab: &Lab, corpus: &Corpus) -> anyhow::Result<Vec<(Figure, f64)>> {
    std::thread::sleep(SETTLE_DURATION);
    let (begin, cpu) = (Instant::now(), cpu_microseconds(lab)?);
    std::thread::sleep(IDLE);
    let idle = (cpu_microseconds(lab)? - cpu) / 1e6 / begin.elapsed().as_secs_f64() / lab.len() as f64;
    let samples = publish_and_follow(lab, corpus, PACE)?;
    Ok(vec![
        (Figure::MembersP50, quantile(&samples.delivered, 0.5)),
        (Figure::MembersP99, quantile(&samples.delivered, 0.99)),
        (Figure::MembersCpu, samples.cpu / 1e3),
        (Figure::IdleCpu, idle * 100.0),
    ])
}
