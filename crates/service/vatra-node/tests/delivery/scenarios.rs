//! Random histories of alerts, receivers and faults.
//!
//! `DELIVERY_SEEDS=100..200` selects other seeds. A seed fixes the steps, but not the keys or the order of tasks, so a
//! failure prints every step and message.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use tokio::time::{Instant, sleep_until};
use vatra_protocol::{RecordId, WallMs};
use vatra_runtime::clock::wall;

use crate::checks::{self, Alert, Alerts};
use crate::federation::{Federation, admin, edit, view};
use crate::receivers::{Behaviour, FILTERED, Kind, RateLimit, Receiver};
use crate::subscribers::Mirror;
use crate::{advance, in_paused_time, within};

/// Time within which the steps begin, in seconds.
const ACTIVE_SECONDS: u64 = 30;
/// Maximum lifetime of an alert that expires, in seconds.
const LIFETIME_SECONDS_MAX: u64 = 12;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Faults {
    None,
    OrderlyRestarts,
    All,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Publish {
        count: usize,
        severity: &'static str,
        lifetime_seconds: Option<u64>,
        is_filtered: bool,
    },
    /// Edits the alert with this number, modulo the number of alerts.
    Edit(usize),
    Cancel(usize),
    /// Applies a fault to the node that delivers to this receiver.
    Fail(Kind, Fault),
    Outage(Kind),
    /// Ends all faults and outages.
    Heal,
    /// Retracts everything that the author has written.
    Quarantine,
    Release,
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    Stop,
    Crash,
    Split,
    Isolate,
}

struct Scenario {
    receivers: Vec<(Kind, Behaviour)>,
    /// The steps, each with its second.
    steps: Vec<(u64, Step)>,
}

/// A scenario that is being played.
struct Play {
    federation: Federation,
    receivers: Vec<Receiver>,
    started_at: WallMs,
    /// The alerts in the order of their creation, each with the number of its events.
    written: Vec<(RecordId, usize)>,
}

/// What one receiver has got.
#[derive(Debug)]
struct Outcome {
    kind: Kind,
    /// Time of the last message before the receiver stopped being selective, in milliseconds from the start.
    finished_ms: u64,
    surplus: usize,
    repeating_requests: usize,
}

#[test]
fn site_delivers_no_worse_than_one_node() {
    for seed in seeds() {
        let faults = [
            Faults::None,
            Faults::OrderlyRestarts,
            Faults::All,
            Faults::All,
        ][seed % 4];
        let scenario = Scenario::draw(&mut StdRng::seed_from_u64(seed as u64), faults);
        println!("seed {seed}, faults: {faults:?}, {:?}", scenario.receivers);

        let site_size = if seed % 16 == 3 { 1 } else { 3 };
        let outcomes = in_paused_time(scenario.play(site_size));
        match faults {
            Faults::None => {
                let controls = in_paused_time(scenario.play(1));
                for (three, one) in outcomes.iter().zip(controls) {
                    let is_no_worse = three.surplus <= one.surplus
                        && three.finished_ms <= one.finished_ms + 30_000;
                    assert!(is_no_worse, "three nodes: {three:?}, one: {one:?}");
                }
            }
            Faults::OrderlyRestarts => {
                let restarts = scenario
                    .steps
                    .iter()
                    .filter(|(_, step)| matches!(step, Step::Fail(..)))
                    .count();
                for outcome in outcomes {
                    let repeated = if outcome.kind.is_for_people() {
                        outcome.surplus
                    } else {
                        outcome.repeating_requests
                    };
                    assert!(repeated <= restarts, "{restarts} restarts: {outcome:?}");
                }
            }
            Faults::All => {}
        }
    }
}

fn seeds() -> Vec<usize> {
    let Ok(text) = std::env::var("DELIVERY_SEEDS") else {
        // In the last one, two parts of a site have different dead letters when they meet.
        return vec![0, 1, 2, 3, 6039];
    };

    let (first, end) = text.split_once("..").unwrap();
    (first.parse().unwrap()..end.parse().unwrap()).collect()
}

impl Scenario {
    fn draw(random: &mut StdRng, faults: Faults) -> Scenario {
        let kinds = Vec::from_iter(Kind::ALL.sample(random, 2).copied());
        let receivers = kinds
            .iter()
            .map(|kind| (*kind, draw_behaviour(random)))
            .collect();

        let mut steps = Vec::new();
        for number in 0..16 {
            let step = match number {
                0 => draw_publication(random, 15..35),
                1..6 => draw_publication(random, 1..5),
                6..13 => Step::Edit(random.random_range(0..100)),
                _ => Step::Cancel(random.random_range(0..100)),
            };
            steps.push((random.random_range(0..ACTIVE_SECONDS), step));
        }

        let mut second = random.random_range(1..8);
        while faults != Faults::None && second < ACTIVE_SECONDS {
            let kind = *kinds.choose(random).unwrap();
            let step = match random.random_range(0..5) {
                _ if faults == Faults::OrderlyRestarts => Step::Fail(kind, Fault::Stop),
                0 => Step::Fail(kind, Fault::Stop),
                1 => Step::Fail(kind, Fault::Crash),
                2 => Step::Fail(kind, Fault::Split),
                3 => Step::Fail(kind, Fault::Isolate),
                _ => Step::Outage(kind),
            };
            steps.push((second, step));

            second += random.random_range(2..14);
            if faults == Faults::OrderlyRestarts || random.random_bool(0.7) {
                steps.push((second, Step::Heal));
                second += random.random_range(2..6);
            }
        }

        if faults == Faults::All && random.random_bool(0.4) {
            let second = random.random_range(5..ACTIVE_SECONDS);
            steps.push((second, Step::Quarantine));
            steps.push((second + random.random_range(2..12), Step::Release));
        }

        steps.sort_by_key(|(second, _)| *second);
        Scenario { receivers, steps }
    }

    /// Plays the steps, and checks that every consumer ends with every alert, and that no report outlasts its cause.
    async fn play(&self, site_size: usize) -> Vec<Outcome> {
        let federation = Federation::with_site_of(site_size).await;
        let mirror = Mirror::start(&federation).await;
        let mut receivers = Vec::new();
        for (kind, behaviour) in &self.receivers {
            receivers.push(federation.add_sink(*kind, *behaviour).await);
        }

        let mut play = Play {
            federation,
            receivers,
            started_at: wall(),
            written: Vec::new(),
        };
        let start = Instant::now();
        for (second, step) in &self.steps {
            sleep_until(start + Duration::from_secs(*second)).await;
            play.apply(*step).await;
        }

        // A node that was away may bring a quarantine back that the others have never had.
        play.apply(Step::Heal).await;
        advance(LIFETIME_SECONDS_MAX / 2).await;
        play.apply(Step::Release).await;
        advance(LIFETIME_SECONDS_MAX / 2 + 1).await;
        play.finish(&mirror).await
    }
}

fn draw_behaviour(random: &mut StdRng) -> Behaviour {
    let limit = RateLimit {
        count: random.random_range(15..40),
        pause: Duration::from_secs(random.random_range(3..15)),
    };
    Behaviour {
        delay: Duration::from_millis(*[0, 100, 400].choose(random).unwrap()),
        limit: random.random_bool(0.4).then_some(limit),
        is_selective: random.random_bool(0.4),
        is_down: false,
    }
}

fn draw_publication(random: &mut StdRng, counts: Range<usize>) -> Step {
    let lifetime = random.random_range(2..=LIFETIME_SECONDS_MAX);
    Step::Publish {
        count: random.random_range(counts),
        severity: ["minor", "moderate", "severe", "extreme"]
            .choose(random)
            .unwrap(),
        lifetime_seconds: random.random_bool(0.35).then_some(lifetime),
        is_filtered: random.random_bool(0.3),
    }
}

impl Play {
    async fn apply(&mut self, step: Step) {
        println!("{} {step:?}", wall());
        match step {
            Step::Publish {
                count,
                severity,
                lifetime_seconds,
                is_filtered,
            } => {
                let mut fields = json!({"severity": severity});
                if let Some(seconds) = lifetime_seconds {
                    fields["expires"] = json!(wall().plus(seconds * 1000));
                }
                if is_filtered {
                    fields["body"] = FILTERED.into();
                }

                let event_count = 1 + usize::from(lifetime_seconds.is_some());
                for alert in self.federation.publish(count, fields).await {
                    self.written.push((alert, event_count));
                }
            }
            Step::Edit(_) | Step::Cancel(_) if self.written.is_empty() => {}
            Step::Edit(number) | Step::Cancel(number) => {
                let index = number % self.written.len();
                let (alert, event_count) = &mut self.written[index];
                let fields = match step {
                    Step::Edit(_) => json!({"title": format!("Revision {event_count}")}),
                    _ => json!({"status": "cancelled"}),
                };
                if edit(&self.federation.author(), *alert, fields).await {
                    println!("{} changed {alert}", wall());
                    *event_count += 1;
                }
            }
            Step::Fail(kind, fault) => {
                let node = self.federation.deliverer(kind).unwrap_or(0);
                match fault {
                    Fault::Stop => self.federation.stop(node).await,
                    Fault::Crash => self.federation.crash(node).await,
                    Fault::Split => self.federation.split(node),
                    Fault::Isolate => self.federation.isolate(node),
                }
            }
            Step::Outage(kind) => {
                for receiver in self.receivers.iter().filter(|it| it.kind == kind) {
                    receiver.state().behaviour.is_down = true;
                }
            }
            Step::Heal => {
                self.federation.heal().await;
                for receiver in &self.receivers {
                    receiver.state().behaviour.is_down = false;
                }
            }
            Step::Quarantine => {
                if let Some(node) = self.federation.running_nodes().first() {
                    let since = Some(self.started_at);
                    node.admin()
                        .quarantine(&admin(), "LT", None, since)
                        .await
                        .unwrap();
                }
            }
            Step::Release => {
                // This fails if the node knows of no quarantine.
                if let Some(node) = self.federation.running_nodes().first() {
                    let _ = node.admin().release_origin(&admin(), "LT").await;
                }
            }
        }
    }

    async fn finish(self, mirror: &Mirror) -> Vec<Outcome> {
        let mut alerts = Alerts::new();
        for &(record, event_count) in &self.written {
            let view = view(&self.federation.node(0), record).await.unwrap();
            alerts.insert(record, Alert { view, event_count });
        }

        let check_complete = || {
            for receiver in &self.receivers {
                checks::check_complete(receiver, &alerts)?;
            }
            mirror.check(&alerts)
        };
        within(200, check_complete).await;

        let mut finished_at = BTreeMap::new();
        for receiver in &self.receivers {
            let mut state = receiver.state();
            let last = state.messages.last().map_or(self.started_at, |it| it.at);
            finished_at.insert(receiver.kind.name(), last);

            // What the receiver has refused must still arrive.
            state.behaviour = Behaviour::default();
        }

        // A receiver can have the right state for a moment while a stale one is on its way.
        within(120, || {
            for receiver in &self.receivers {
                let last = receiver.state().messages.last().map(|it| it.at.plus(3_000));
                anyhow::ensure!(
                    last < Some(wall()),
                    "{:?} keeps getting messages",
                    receiver.kind
                );
            }
            check_complete()?;
            checks::check_nothing_is_reported(&self.federation)
        })
        .await;
        println!("played {} s", (wall().0 - self.started_at.0) / 1000);

        let outcomes = self.receivers.iter().map(|receiver| Outcome {
            kind: receiver.kind,
            finished_ms: finished_at[receiver.kind.name()].0 - self.started_at.0,
            surplus: checks::surplus(receiver, &alerts),
            repeating_requests: checks::repeating_requests(receiver),
        });
        outcomes.collect()
    }
}
