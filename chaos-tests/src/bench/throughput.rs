//! The `throughput` benchmark: concurrent bulk imports on all nodes, measured until the nodes converge.

use std::time::{Duration, Instant};

use anyhow::{anyhow, ensure};

use super::{Figure, WireMeter, cpu_microseconds, wire_figures};
use crate::corpus::Corpus;
use crate::lab::{Client, Lab};

/// Number of NDJSON lines per bulk request.
const LINES_PER_REQUEST: u64 = 5_000;
/// Maximum time for all nodes to store all alerts, in seconds.
pub(super) const CONVERGE_SECONDS_MAX: u64 = 300;

/// Minimum number of alerts for the last-tenth figure. Below it, a tenth spans too few requests to give a rate.
const LAST_TENTH_ALERTS_MIN: u64 = 500_000;

/// Timing of a completed bulk request.
#[derive(Clone, Copy)]
pub(super) struct RequestTiming {
    sent: Instant,
    elapsed: Duration,
    alerts: usize,
}

pub(super) fn measure(
    lab: &Lab,
    corpus: &Corpus,
    alerts: u64,
) -> anyhow::Result<Vec<(Figure, f64)>> {
    let shares = shares(alerts, lab.len() as u64);
    // Build the requests before starting the clock, so that only the nodes' work is measured.
    let mut imports = Vec::new();
    for (share, node) in shares.into_iter().zip(lab.nodes()) {
        let requests = requests(corpus, share);
        imports.push(move || send(node.client(), requests));
    }

    let meter = WireMeter::start(lab)?;
    let cpu = cpu_microseconds(lab)?;
    let begin = Instant::now();
    let timings = run_concurrently(imports)?;
    let acknowledged = begin.elapsed().as_secs_f64();
    lab.wait_alert_count(alerts, CONVERGE_SECONDS_MAX)?;
    let replicated = begin.elapsed().as_secs_f64();

    let per = alerts as f64;
    let cpu = cpu_microseconds(lab)? - cpu;
    let wire = meter.read()?;
    let mut memory = 0;
    let mut disk = 0;
    for node in lab.nodes() {
        memory = memory.max(node.usage()?.rss_peak_bytes);
        disk = disk.max(node.disk_bytes()?);
    }

    let mut figures = vec![
        (Figure::Rate, per / replicated),
        (Figure::AckRate, per / acknowledged),
        (Figure::Cpu, cpu / per),
        (Figure::Memory, memory as f64 / 1e6),
        (Figure::Disk, disk as f64 / per),
    ];
    if alerts >= LAST_TENTH_ALERTS_MIN {
        figures.push((
            Figure::LastTenth,
            last_tenth_over_first(begin, &timings.concat()),
        ));
    }
    figures.extend(wire_figures(Figure::Wire, Figure::WireInterface, wire, per));
    Ok(figures)
}

/// Runs each import on its own thread, and returns their results.
pub(super) fn run_concurrently<T: Send>(
    imports: Vec<impl FnOnce() -> anyhow::Result<T> + Send>,
) -> anyhow::Result<Vec<T>> {
    std::thread::scope(|scope| {
        let senders = Vec::from_iter(imports.into_iter().map(|import| scope.spawn(import)));
        senders
            .into_iter()
            .map(|sender| {
                sender
                    .join()
                    .map_err(|_| anyhow!("sender thread panicked"))?
            })
            .collect()
    })
}

/// Returns the acknowledgement rate of the last tenth of the alerts divided by that of the first tenth.
///
/// The alerts of a request are spread evenly over the time between the request and its response.
fn last_tenth_over_first(begin: Instant, timings: &[RequestTiming]) -> f64 {
    let done_by = |ms: u32| -> f64 {
        let at = begin + Duration::from_millis(ms.into());
        let share = |timing: &RequestTiming| {
            at.saturating_duration_since(timing.sent)
                .div_duration_f64(timing.elapsed)
                .min(1.0)
        };
        timings
            .iter()
            .map(|timing| share(timing) * timing.alerts as f64)
            .sum()
    };

    let all = timings.iter().map(|timing| timing.alerts).sum::<usize>() as f64;
    let ms_until = |alerts: f64| {
        (0..)
            .find(|ms| done_by(*ms) >= alerts)
            .map_or(f64::NAN, f64::from)
    };
    ms_until(0.1 * all) / (ms_until(all) - ms_until(0.9 * all))
}

/// Splits `0..alerts` into one contiguous range per node.
pub(super) fn shares(alerts: u64, nodes: u64) -> Vec<std::ops::Range<u64>> {
    (0..nodes)
        .map(|node| alerts * node / nodes..alerts * (node + 1) / nodes)
        .collect()
}

fn requests(corpus: &Corpus, numbers: std::ops::Range<u64>) -> Vec<Vec<u8>> {
    let mut requests = Vec::new();
    let mut from = numbers.start;
    while from < numbers.end {
        let until = numbers.end.min(from + LINES_PER_REQUEST);
        requests.push(corpus.lines(from..until));
        from = until;
    }

    requests
}

pub(super) fn send(client: &Client, requests: Vec<Vec<u8>>) -> anyhow::Result<Vec<RequestTiming>> {
    let mut timings = Vec::new();
    for lines in requests {
        let sent = lines.iter().filter(|byte| **byte == b'\n').count();
        let begin = Instant::now();
        let results = client.bulk(lines)?;
        ensure!(
            results.len() == sent,
            "sent {sent} lines but received {} results",
            results.len()
        );

        if let Some(rejected) = results.iter().find(|result| !result["id"].is_string()) {
            anyhow::bail!("bulk import rejected a line: {rejected}");
        }

        timings.push(RequestTiming {
            sent: begin,
            elapsed: begin.elapsed(),
            alerts: sent,
        });
    }

    Ok(timings)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_tenth_ratio_tracks_rate_change() {
        let begin = Instant::now();
        // Three senders in lockstep, as in the benchmark. The second half of their requests takes `later_ms` each.
        let ratio = |later_ms: u64| {
            let mut sent = begin;
            let mut timings = Vec::new();
            for index in 0..34 {
                let elapsed = Duration::from_millis(if index < 17 { 100 } else { later_ms });
                timings.extend(
                    [RequestTiming {
                        sent,
                        elapsed,
                        alerts: 5_000,
                    }; 3],
                );
                sent += elapsed;
            }

            (last_tenth_over_first(begin, &timings) * 100.0).round()
        };
        assert_eq!([ratio(100), ratio(200)], [100.0, 50.0]);
    }

    #[test]
    fn shares_cover_all_alerts_without_overlap() {
        assert_eq!(shares(100, 3), [0..33, 33..66, 66..100]);
        assert_eq!(shares(2, 3), [0..0, 0..1, 1..2]);
    }
}
