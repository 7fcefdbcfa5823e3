//! Random histories of alerts, receivers and faults.
//!
//! `DELIVERY_SEEDS=100..200` selects other seeds. A seed fixes the steps, but not the keys or the order of tasks, so a
//! failure prints the scenario, and every step and message. Keep a scenario that has failed as a file in `scenarios/`,
//! because any change to the draws changes what its seed plays.

use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::{Instant, sleep_until};
use vatra_protocol::{RecordId, WallMs};
use vatra_runtime::clock::wall;
use vatra_schema::enums::Severity;
use vatra_sinks::DEAD_LETTERS_MAX;

use crate::checks::{self, Alert, Alerts};
use crate::federation::{Federation, admin, edit, view};
use crate::receivers::{Answer, Behaviour, FILTERED, Kind, RateLimit, Receiver};
use crate::subscribers::Mirror;
use crate::{advance, in_paused_time, seeds, within};

/// Time within which the steps begin, in seconds.
const ACTIVE_SECONDS: u64 = 30;
/// Maximum lifetime of an alert that expires, in seconds.
const LIFETIME_SECONDS_MAX: u64 = 12;
/// Maximum number of refused requests in ten seconds: two a second, and the first 15 of each of three runs.
const REFUSALS_MAX: usize = 65;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Faults {
    None,
    OrderlyRestarts,
    All,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum Step {
    Publish {
        count: usize,
        severity: Severity,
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

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum Fault {
    Stop,
    Crash,
    Split,
    Isolate,
}

#[derive(Serialize, Deserialize)]
struct Scenario {
    faults: Faults,
    site_size: usize,
    receivers: Vec<(Kind, Behaviour)>,
    /// The steps, each with its second.
    steps: Vec<(u64, Step)>,
}

/// A scenario that is being played.
struct Play {
    federation: Federation,
    receivers: Vec<Receiver>,
    started_at: WallMs,
    /// The alerts in the order of their creation. Their views are read at the end.
    written: Vec<(RecordId, Alert)>,
}

/// What one receiver has got.
#[derive(Debug)]
struct Outcome {
    kind: Kind,
    /// Time of the last message before the receiver stopped being selective, in milliseconds from the start.
    finished_ms: u64,
    surplus: usize,
    repeating_requests: usize,
    /// Whether the receiver has failed in a way that moves a sink in the middle of a backlog.
    has_caused_handover: bool,
}

#[test]
fn site_delivers_no_worse_than_one_node() {
    for seed in seeds(0..4) {
        println!("seed {seed}");
        Scenario::draw(seed).check();
    }
}

#[test]
#[ignore = "slow"]
fn scenarios_that_have_failed_pass() {
    for file in fs::read_dir("tests/delivery/scenarios").unwrap() {
        let path = file.unwrap().path();
        println!("{}", path.display());

        let scenario: Scenario = serde_json::from_slice(&fs::read(path).unwrap()).unwrap();
        scenario.check();
    }
}

impl Scenario {
    fn draw(seed: u64) -> Scenario {
        let random = &mut StdRng::seed_from_u64(seed);
        let faults = match seed % 4 {
            0 => Faults::None,
            1 => Faults::OrderlyRestarts,
            _ => Faults::All,
        };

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
        let mut scenario = Scenario {
            faults,
            site_size: if seed % 16 == 3 { 1 } else { 3 },
            receivers,
            steps,
        };
        scenario.draw_answers(random);
        scenario
    }

    fn draw_answers(&mut self, random: &mut StdRng) {
        let mut draw = |statuses: [u16; 5]| {
            let status = statuses.get(random.random_range(0..=statuses.len()));
            status.map_or(Answer::Timeout, |status| Answer::Status(*status))
        };

        // Each alert that times out delays the others by 15 s.
        let mut filtered_count = 0;
        for (_, step) in &self.steps {
            if let Step::Publish {
                count,
                is_filtered: true,
                ..
            } = step
            {
                filtered_count += count;
            }
        }

        for (_, behaviour) in &mut self.receivers {
            behaviour.when_down = draw([401, 403, 500, 502, 503]);

            let answer = draw([403, 404, 422, 500, 502]);
            if answer != Answer::Timeout || filtered_count <= 3 {
                behaviour.when_filtered = answer;
            }
        }
    }

    /// Plays the scenario, and checks that its faults cause no more repetitions than they may.
    fn check(&self) {
        println!("{}", json!(self));
        let outcomes = in_paused_time(self.play(self.site_size));

        match self.faults {
            Faults::None => {
                let controls = in_paused_time(self.play(1));
                for (three, one) in outcomes.iter().zip(controls) {
                    // Only creations have keys, so a successor repeats the edits of the backlog to a machine.
                    let repeats_no_more =
                        if three.has_caused_handover && !three.kind.is_for_people() {
                            three.repeating_requests <= one.repeating_requests
                        } else {
                            three.surplus <= one.surplus
                        };
                    let is_in_time = three.finished_ms <= one.finished_ms + 30_000;
                    assert!(
                        repeats_no_more && is_in_time,
                        "three nodes: {three:?}, one: {one:?}"
                    );
                }
            }
            Faults::OrderlyRestarts => {
                let restarts = self.count_steps(|step| matches!(step, Step::Fail(..)));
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

    fn count_steps(&self, is_counted: impl Fn(Step) -> bool) -> usize {
        let steps = self.steps.iter();
        steps.filter(|(_, step)| is_counted(*step)).count()
    }

    /// Returns the number of alerts that may skip an event: one whenever the receiver stops rejecting, and one that may
    /// skip an update whenever an outage with HTTP 502 ends.
    fn skips_max(&self, kind: Kind, behaviour: Behaviour) -> checks::Skips {
        let mut skips = checks::Skips::default();
        if behaviour.is_selective && behaviour.when_filtered.is_rejection() {
            skips.of_any_event += 1;
        }

        let outages = self.count_steps(|step| matches!(step, Step::Outage(it) if it == kind));
        if behaviour.when_down.is_rejection() {
            skips.of_any_event += outages;
        } else if behaviour.when_down == Answer::Status(502) {
            skips.of_updates = outages;
        }

        // The restoration of a record repeats only its creation.
        if self.count_steps(|step| matches!(step, Step::Quarantine)) > 0 {
            skips.of_any_event = usize::MAX;
        }
        skips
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
        play.finish(self, &mirror).await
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
        ..Behaviour::PROMPT
    }
}

fn draw_publication(random: &mut StdRng, counts: Range<usize>) -> Step {
    let severities = [
        Severity::Minor,
        Severity::Moderate,
        Severity::Severe,
        Severity::Extreme,
    ];
    let lifetime = random.random_range(2..=LIFETIME_SECONDS_MAX);
    Step::Publish {
        count: random.random_range(counts),
        severity: *severities.choose(random).unwrap(),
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

                for record in self.federation.publish(count, fields).await {
                    let alert = Alert {
                        view: json!(null),
                        changes: vec!["created"],
                        has_expiry: lifetime_seconds.is_some(),
                    };
                    self.written.push((record, alert));
                }
            }
            Step::Edit(_) | Step::Cancel(_) if self.written.is_empty() => {}
            Step::Edit(number) | Step::Cancel(number) => {
                let index = number % self.written.len();
                let (record, alert) = &mut self.written[index];
                let title = format!("Revision {}", alert.changes.len());
                let (change, fields) = match step {
                    Step::Edit(_) => ("updated", json!({"title": title})),
                    _ => ("cancelled", json!({"status": "cancelled"})),
                };
                if edit(&self.federation.author(), *record, fields).await {
                    println!("{} changed {record}", wall());
                    alert.changes.push(change);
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

    async fn finish(self, scenario: &Scenario, mirror: &Mirror) -> Vec<Outcome> {
        let mut alerts = Alerts::from_iter(self.written);
        for (record, alert) in &mut alerts {
            alert.view = view(&self.federation.node(0), *record).await.unwrap();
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

        // Each part of a split site has a deliverer.
        let deliverers = match scenario.faults {
            Faults::All => scenario.site_size,
            _ => 1,
        };

        let mut outcomes = Vec::new();
        for (receiver, &(kind, behaviour)) in self.receivers.iter().zip(&scenario.receivers) {
            checks::check_refusal_rate(receiver, deliverers * REFUSALS_MAX).unwrap();
            if !kind.is_for_people() {
                let skips_max = scenario.skips_max(kind, behaviour);
                checks::check_types(receiver, &alerts, &skips_max).unwrap();
            }

            let longest_series = receiver.state().refusals.iter().map(Vec::len).max();
            let blames_receiver = behaviour.is_selective && !behaviour.when_filtered.is_rejection();
            outcomes.push(Outcome {
                kind,
                finished_ms: finished_at[kind.name()].0 - self.started_at.0,
                surplus: checks::surplus(receiver, &alerts),
                repeating_requests: checks::repeating_requests(receiver),
                has_caused_handover: longest_series > Some(DEAD_LETTERS_MAX)
                    || (blames_receiver && longest_series > Some(0)),
            });
        }
        outcomes
    }
}
