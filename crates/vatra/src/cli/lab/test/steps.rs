//! The steps of the test. Each provokes one case, and leaves a connected lab, so any of them can run alone.
//!
//! The copies are compared after each step, because the final reset would repair what earlier steps have broken.

use std::time::{Duration, Instant};
use std::{fmt, thread};

use anyhow::ensure;
use clap::ValueEnum;
use serde::Serialize;
use vatra_api_types::QuarantineBody;
use vatra_api_types::routes::{QuarantineOrigin, ReleaseOrigin};

use super::federation::{ALL_NODES, LT_1, SITE, UA_1, UA_2, Views};
use super::judge::{Goal, Judge};
use super::proxy::{Gate, Sight};
use super::rules;
use super::service::Service;
use crate::cli::input;

/// Number of new alerts in [`Step::Edits`]. They exceed the default window even if the node coalesces all edits.
const NEW_ALERTS: usize = 110;
/// Number of edits in that step.
const EDITS: usize = 190;
/// Time for which the test waits for an acknowledgement at which to kill a service. It covers two checkpoints.
const ACKNOWLEDGEMENT_WAIT: Duration = Duration::from_secs(12);
/// Time that separates the changes before a quarantine's `since` from those after it.
const CLOCK_MARGIN: Duration = Duration::from_millis(20);

/// The steps, in the order in which they run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Step {
    Edits,
    Left,
    // A crash can repeat events too, so this comes first and gets the blame.
    Repeats,
    Crash,
    Retractions,
    Partition,
    OlderStates,
    Reset,
}

impl Step {
    pub(super) fn summary(self) -> &'static str {
        match self {
            Step::Edits => "making more changes than the node sends without an acknowledgement",
            Step::Left => "resolving alerts, and raising labels above the token's clearance",
            Step::Repeats => "replaying the subscription",
            Step::Crash => "killing the service under load, and at an acknowledgement",
            Step::Retractions => "retracting another member's changes, and restoring them",
            Step::Partition => "writing on both sides of a partition, and healing it",
            Step::OlderStates => "silencing the service's node while its sibling lags",
            Step::Reset => "wiping the site, which alone has one alert",
        }
    }

    pub(super) fn play(self, judge: &mut Judge<'_>) -> anyhow::Result<()> {
        match self {
            Step::Edits => edits(judge),
            Step::Left => left(judge),
            Step::Repeats => repeats(judge),
            Step::Crash => crash(judge),
            Step::Retractions => retractions(judge),
            Step::Partition => partition(judge),
            Step::OlderStates => older_states(judge),
            Step::Reset => reset(judge),
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.to_possible_value().ok_or(fmt::Error)?;
        f.pad(value.get_name())
    }
}

fn edits(judge: &mut Judge<'_>) -> anyhow::Result<()> {
    let federation = &mut judge.federation;
    let alerts = federation.publish(LT_1, NEW_ALERTS)?;

    // Edits of one alert in quick succession show whether a service keeps their order.
    for &alert in alerts.iter().take(EDITS / 10) {
        federation.edit(LT_1, &[alert; 10])?;
    }

    federation.converge(&ALL_NODES)?;
    judge.compare(rules::EDITS)
}

fn left(judge: &mut Judge<'_>) -> anyhow::Result<()> {
    for node in [UA_1, LT_1] {
        let [open, sealed] = judge.take_pair(node)?;
        judge.federation.resolve(node, open)?;
        judge.federation.restrict(node, sealed)?;
    }

    judge.federation.converge(&ALL_NODES)?;
    judge.expect(Sight::Left)?;
    judge.compare(rules::LEFT)
}

fn repeats(judge: &mut Judge<'_>) -> anyhow::Result<()> {
    // A service must not reach the end of the stream at a node that does not know of the replay yet.
    for node in SITE {
        judge.set_gate(node, Gate::Closed);
    }
    judge.federation.replay()?;
    for service in &judge.services {
        service.proxy.traffic().forget();
    }

    for node in SITE {
        judge.set_gate(node, Gate::Open);
    }
    judge.check(UA_1, Goal::Replayed, rules::RECONNECT)?;

    // The copy was right before the replay. With this alert, it is right only once the replay has been processed.
    judge.federation.publish(LT_1, 1)?;
    judge.federation.converge(&ALL_NODES)?;
    judge.compare(rules::REPEATS)?;

    judge.skip_unnamed();
    Ok(())
}

fn crash(judge: &mut Judge<'_>) -> anyhow::Result<()> {
    let [resolved, edited] = judge.take_pair(UA_1)?;
    judge.federation.publish(UA_1, 10)?;
    judge.services.iter_mut().for_each(Service::kill);

    judge.federation.resolve(UA_1, resolved)?;
    judge.federation.edit(UA_1, &[edited])?;
    judge.services.iter_mut().try_for_each(Service::start)?;
    judge.federation.converge(&ALL_NODES)?;
    judge.compare(rules::CRASH)?;

    // Each service now follows the node that it chooses at a start. Another node could repeat the event that it loses.
    for service in &judge.services {
        service.kill_at_next_acknowledgement();
    }
    judge.federation.publish(UA_1, 1)?;
    judge.federation.converge(&SITE)?;

    // A service may acknowledge only large batches. It is then killed without an acknowledgement.
    let started = Instant::now();
    judge.federation.wait_for(|_| {
        let is_alive = |it: &Service| it.proxy.traffic().kill_at_acknowledgement.is_some();
        let is_waiting = judge.services.iter().any(is_alive);
        ensure!(!is_waiting || started.elapsed() > ACKNOWLEDGEMENT_WAIT);
        Ok(())
    })?;

    judge.services.iter_mut().try_for_each(Service::start)?;
    judge.compare(rules::CRASH)
}

fn retractions(judge: &mut Judge<'_>) -> anyhow::Result<()> {
    let edited = judge.take_pair(LT_1)?;
    let before = judge.federation.converge(&ALL_NODES)?;
    thread::sleep(CLOCK_MARGIN);
    let since = input::now();
    thread::sleep(CLOCK_MARGIN);

    // The retraction of a creation removes the alert, and that of an edit restores its earlier title.
    judge.federation.publish(LT_1, 2)?;
    judge.federation.edit(LT_1, &edited)?;
    judge.federation.converge(&ALL_NODES)?;
    judge.compare(rules::EDITS)?;

    let body = |since| QuarantineBody {
        origin: "LT".to_owned(),
        reason: Some("Lab test".to_owned()),
        since,
    };
    judge.federation.call(UA_1, || QuarantineOrigin {
        body: body(Some(since)),
    })?;
    judge.federation.wait_for(|federation| {
        for node in SITE {
            let is_undone = federation.views(node)? == before;
            ensure!(is_undone, "the quarantine has not retracted the changes");
        }
        Ok(())
    })?;
    judge.expect(Sight::Retracted)?;
    judge.compare(rules::RETRACTIONS)?;

    let release = || ReleaseOrigin { body: body(None) };
    judge.federation.call(UA_1, release)?;
    judge.federation.converge(&ALL_NODES)?;
    judge.compare(rules::RETRACTIONS)
}

fn partition(judge: &mut Judge<'_>) -> anyhow::Result<()> {
    let contested = judge.take_pair(LT_1)?;
    judge.federation.separate(&SITE)?;

    // LT's changes are made first, and arrive last.
    judge.federation.edit(LT_1, &contested)?;
    for node in [LT_1, UA_1] {
        let [resolved, edited] = judge.take_pair(node)?;
        judge.federation.resolve(node, resolved)?;
        judge.federation.edit(node, &[edited])?;
        judge.federation.publish(node, 2)?;
    }
    judge.federation.respond(UA_1, &contested)?;

    let partitioned = judge.federation.converge(&SITE)?;
    judge.compare(rules::PARTITION)?;

    let healed = judge.federation.heal()?;
    ensure!(healed != partitioned, "the partition has had no effect");
    judge.compare(rules::PARTITION)
}

fn older_states(judge: &mut Judge<'_>) -> anyhow::Result<()> {
    // Every service must get the new titles from the first node, and the sibling must not.
    let alerts = judge.take_pair(LT_1)?;
    judge.set_gate(UA_2, Gate::Closed);
    judge.federation.separate(&[UA_2])?;
    judge.federation.edit(LT_1, &alerts)?;
    let newer = judge.federation.converge(&[UA_1, LT_1])?;
    judge.compare(rules::FAILOVER)?;

    // The events of these responses carry the old titles.
    judge.federation.respond(UA_2, &alerts)?;
    let marker = judge.federation.publish(UA_2, 1)?[0];
    let older = judge.federation.converge(&[UA_2])?;
    let title = |views: &Views| views.get(&alerts[0]).map(|it| it.title.clone());
    ensure!(title(&older) != title(&newer), "the sibling does not lag");

    judge.set_gate(UA_1, Gate::Silent);
    judge.set_gate(UA_2, Gate::Open);

    // A service may keep the newer titles, so it only has to show that it has moved.
    judge.check(UA_2, Goal::Holds(marker), rules::FAILOVER)?;

    judge.federation.heal()?;
    judge.set_gate(UA_1, Gate::Open);
    judge.compare(rules::OLDER_STATES)
}

fn reset(judge: &mut Judge<'_>) -> anyhow::Result<()> {
    let edited = judge.take_pair(UA_1)?;
    judge.federation.converge(&ALL_NODES)?;
    judge.federation.separate(&SITE)?;

    let lost = judge.federation.publish(UA_1, 1)?[0];
    judge.federation.edit(UA_1, &edited)?;
    judge.federation.converge(&SITE)?;
    judge.compare(rules::PARTITION)?;

    // A service that returned before the administrator would create its subscription without the filter.
    for node in SITE {
        judge.set_gate(node, Gate::Closed);
    }
    judge.federation.wipe_site()?;
    let recovered = judge.federation.heal()?;
    ensure!(!recovered.contains_key(&lost), "the site has lost nothing");
    judge.subscribe_again()?;

    for node in SITE {
        judge.set_gate(node, Gate::Open);
    }
    judge.expect(Sight::Reset)?;
    judge.compare(rules::RESET)
}
