//! `vatra verify --watch`: measures continuously, and reports each change as it happens.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{io, thread};

use signal_hook::consts::{SIGINT, SIGTERM};
use vatra_client::Error;

use super::node::Node;
use super::report::routes;
use super::verifier::{PROBES_MAX, Verifier};
use crate::cli::exit::usage;
use crate::cli::print;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A node reads every sealed record for its digests, so a watch pauses for this multiple of the time that it took.
const DIGEST_PAUSE_FACTOR: u32 = 10;

/// Fails if `nodes` nodes would publish more than [`PROBES_MAX`] probes in `duration`.
pub(super) fn check_budget(
    duration: Duration,
    interval: Duration,
    nodes: usize,
) -> anyhow::Result<()> {
    // Each node also publishes a probe at the start, and one for the verdict.
    let rounds = duration.as_millis() / interval.as_millis() + 2;
    let probes = rounds * nodes as u128;
    if probes > PROBES_MAX as u128 {
        return Err(usage(format!(
            "--for would take {probes} probes, and a run is limited to {PROBES_MAX}; raise --interval"
        )));
    }

    Ok(())
}

/// Publishes a probe at each node every `interval` until a signal arrives, `duration` has passed or the probes run out.
pub(super) fn run(
    verifier: &Verifier<'_>,
    interval: Duration,
    duration: Option<Duration>,
) -> anyhow::Result<()> {
    let is_over = catch_first_signal()?;

    let names: Vec<&str> = verifier.nodes.iter().map(|it| it.name.as_str()).collect();
    let announcement = format!("watching {}; Ctrl-C gives the verdict", names.join(", "));
    print::note(&print::sanitize(&announcement));

    let started = Instant::now();
    thread::scope(|scope| {
        for node in verifier.nodes {
            scope.spawn(|| watch_node(verifier, node, interval, &is_over));
            scope.spawn(|| watch_digests(verifier, node, interval, &is_over));
        }

        let mut held_up = BTreeMap::new();
        while !is_over.load(Ordering::Relaxed) {
            thread::sleep(POLL_INTERVAL);
            report_routes(verifier, &mut held_up);

            let is_exhausted = verifier.measurements().probes.len() + 2 * names.len() > PROBES_MAX;
            if is_exhausted {
                report(
                    verifier,
                    "the limit on probes is reached, so the watch ends",
                );
            }
            if is_exhausted || duration.is_some_and(|duration| started.elapsed() >= duration) {
                is_over.store(true, Ordering::Relaxed);
            }
        }
    });

    Ok(())
}

/// Returns a flag that SIGINT and SIGTERM set. A signal that arrives while it is set ends the process.
pub(super) fn catch_first_signal() -> io::Result<Arc<AtomicBool>> {
    let flag = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register_conditional_default(signal, Arc::clone(&flag))?;
        signal_hook::flag::register(signal, Arc::clone(&flag))?;
    }
    Ok(flag)
}

fn watch_node(verifier: &Verifier<'_>, node: &Node, interval: Duration, is_over: &AtomicBool) {
    let name = &node.name;
    let mut last_probe: Option<Instant> = None;
    while !is_over.load(Ordering::Relaxed) {
        let now = Instant::now();
        if last_probe.is_none_or(|last| now - last >= interval) {
            last_probe = Some(now);

            // Only a write ends an outage, because a node with a full disk still serves reads.
            if let Some(error) = verifier.check_availability(node, None).error {
                report_outage(verifier, node, now, &error);
            } else if verifier.measurements().end_outage(name) {
                report(verifier, &format!("{name} is available again"));
            }
        }

        let now = Instant::now();
        if let Err(error) = poll(verifier, node) {
            report_outage(verifier, node, now, &error.to_string());
        }

        thread::sleep(POLL_INTERVAL);
    }
}

/// Samples the digests of `node`. This has its own thread, so that it does not add to the measured delays.
fn watch_digests(verifier: &Verifier<'_>, node: &Node, interval: Duration, is_over: &AtomicBool) {
    let mut last_sample = Instant::now();

    // The nodes publish at about the same times, so their version vectors are most likely equal between those.
    let mut pause = interval / 2;
    while !is_over.load(Ordering::Relaxed) {
        if last_sample.elapsed() >= pause {
            last_sample = Instant::now();
            pause = match verifier.compare_digests(node) {
                Ok(()) => interval.max(last_sample.elapsed() * DIGEST_PAUSE_FACTOR),
                Err(error) => {
                    report_outage(verifier, node, last_sample, &error.to_string());
                    interval
                }
            };
        }

        thread::sleep(POLL_INTERVAL);
    }
}

/// Starts and reports an outage, unless one is in progress.
fn report_outage(verifier: &Verifier<'_>, node: &Node, since: Instant, error: &str) {
    let name = &node.name;
    let is_new = verifier
        .measurements()
        .begin_outage(name, since, error.to_owned());
    if is_new {
        report(verifier, &format!("{name} is unavailable: {error}"));
    }
}

/// Looks for new arrivals at `node`.
///
/// A long cut leaves thousands of probes outstanding, so only both ends of each origin's backlog are examined. The
/// oldest probe shows that the route has returned, and the newest ones that it works although a probe was lost.
fn poll(verifier: &Verifier<'_>, node: &Node) -> Result<(), Error> {
    if node.is_relay_only {
        return verifier.look_at_relay(node);
    }

    let outstanding = verifier.measurements().outstanding(&node.name);
    for probes in outstanding.values() {
        let mut probes = probes.iter();
        for probe in probes.by_ref() {
            if !verifier.look_for(node, probe)? {
                break;
            }
        }

        // The newest probe may still be in transit, so its absence says nothing about the one before it.
        for (age, probe) in probes.rev().enumerate() {
            if !verifier.look_for(node, probe)? && age > 0 {
                break;
            }
        }
    }

    Ok(())
}

/// Reports each origin whose set of unreached nodes differs from the one in `held_up`, and updates it.
fn report_routes(verifier: &Verifier<'_>, held_up: &mut BTreeMap<String, BTreeSet<String>>) {
    let routes = routes(verifier.nodes, &verifier.measurements());

    let mut current: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for route in routes {
        let unreached = current.entry(route.from).or_default();
        if route.interruptions.iter().any(|it| it.to_ms.is_none()) {
            unreached.insert(route.to);
        }
    }

    for (origin, unreached) in current {
        let known = held_up.entry(origin.clone()).or_default();
        if *known == unreached {
            continue;
        }

        let names = Vec::from_iter(unreached.iter().map(String::as_str)).join(", ");
        if unreached.is_empty() {
            report(verifier, &format!("{origin} reaches all nodes again"));
        } else {
            report(verifier, &format!("{origin} does not reach {names}"));
        }
        *known = unreached;
    }
}

fn report(verifier: &Verifier<'_>, change: &str) {
    let seconds = verifier.measurements().now_ms() / 1000;
    print::note(&format!("{seconds:>5} s  {}", print::sanitize(change)));
}
