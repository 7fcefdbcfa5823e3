//! An urgent event that waits for a consumer is reported, whatever the cause, and no other consumer is.
//!
//! A finding takes 45 seconds to appear, so one site has all kinds of consumers at once.

use std::collections::{BTreeMap, BTreeSet};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result};
use chaos_tests::lab::receiver::Receiver;
use chaos_tests::lab::stream_consumer::StreamConsumer;
use chaos_tests::lab::wire::metric_sum;
use chaos_tests::lab::{Client, text};
use serde_json::{Value, json};
use vatra_client::blocking::wait;
use vatra_client::reqwest::Method;
use vatra_client::types::{StreamParameters, SubscriptionName};

use super::{add_pager, deliverer};
use crate::site_lab::{SiteLab, alert};

/// Number of routine alerts, which take a slow receiver longer than the test lasts.
const BACKLOG: usize = 100;

/// Accepts an event after nearly as long as a sink waits.
pub(super) fn slowly(_: &str) -> u16 {
    sleep(Duration::from_secs(13));
    200
}

/// Accepts an urgent alert at once, and takes two seconds for any other event.
fn urgent_quickly(event: &str) -> u16 {
    if !event.contains("Evacuate") {
        sleep(Duration::from_secs(2));
    }
    200
}

fn receiver(status_of: fn(&str) -> u16) -> Result<Receiver> {
    let receiver = Receiver::start()?;
    receiver.respond_with(status_of);
    Ok(receiver)
}

fn put(site: &SiteLab, name: &str, body: &Value) -> Result<()> {
    site.wait("the consumer to be added", || {
        let path = format!("/api/v1/subscriptions/{name}");
        let response = site.client(0).json(Method::PUT, &path, body)?;
        response.expect_status(200).map(|_| true)
    })
}

/// Returns the severity of each late consumer that `client`'s node reports.
fn late_at(client: &Client) -> Result<BTreeMap<String, String>> {
    let late = client.findings("delivery-late")?.into_iter();
    Ok(late
        .map(|it| (text(&it, "subject"), text(&it, "severity")))
        .collect())
}

/// Waits until each of the `expected` consumers has been reported by some node. Returns all that were.
fn wait_for_late(site: &SiteLab, expected: &[&str]) -> Result<BTreeMap<String, String>> {
    let mut late = BTreeMap::new();
    let waited = site.lab.wait_until(90, "the findings", || {
        for index in 0..site.size {
            late.extend(late_at(site.client(index))?);
        }

        // The doctor is not cheap.
        sleep(Duration::from_secs(1));
        Ok(expected.iter().all(|name| late.contains_key(*name)))
    });

    waited.with_context(|| format!("only {late:?} are late"))?;
    Ok(late)
}

#[test]
fn site_reports_exactly_the_consumers_for_which_an_urgent_event_waits() -> Result<()> {
    let mut site = SiteLab::start(3)?;
    let clients = site.token_on(&[0, 1, 2], "service", "subscriber", "green")?;
    for _ in 0..10 {
        site.client(0).publish(&alert("History", "green"))?;
    }

    // For these, an urgent event will wait.
    let slow = receiver(slowly)?.sink();
    put(&site, "slow", &json!({"sink": slow}))?;
    put(
        &site,
        "failing",
        &json!({"sink": receiver(|_| 503)?.sink()}),
    )?;
    put(&site, "paused", &json!({"sink": slow}))?;
    put(&site, "absent", &json!({"token": "service"}))?;
    put(&site, "mute", &json!({"token": "service"}))?;
    add_pager(&site, site.client(0), &receiver(|_| 503)?)?;
    site.run(0, "subscription pause paused")?;

    let mut connections = Vec::new();
    for name in ["mute", "abandoned"] {
        let mut events = clients[0].typed()?.follow(StreamParameters {
            name: Some(SubscriptionName(name.to_owned())),
            ..StreamParameters::default()
        });
        wait(events.next_or_checkpoint())?;
        connections.push(events);
    }
    connections.pop();

    // For these, none will.
    let backlogged = receiver(urgent_quickly)?;
    put(&site, "backlogged", &json!({"sink": backlogged.sink()}))?;
    let replaying = json!({"sink": slow, "from_start": true, "filter": ["text=History"]});
    put(&site, "replaying", &replaying)?;
    let filtered = json!({"token": "service", "filter": ["sector=water"]});
    put(&site, "filtered", &filtered)?;
    put(&site, "working", &json!({"token": "service"}))?;
    let _consumer = StreamConsumer::start(&clients[1].typed()?, Some("working"), "");

    deliverer(&site, "backlogged")?;
    let origin = site.client(site.size);
    for _ in 0..BACKLOG {
        origin.publish(
            &json!({"kind": "threat", "title": "Scan", "severity": "minor", "sectors": ["energy"], "tlp": "green"}),
        )?;
    }
    for _ in 0..10 {
        origin.publish(&alert("Evacuate", "green"))?;
    }

    let names = [
        "abandoned",
        "absent",
        "failing",
        "mute",
        "pager",
        "paused",
        "slow",
    ];
    let late = wait_for_late(&site, &names)?;
    assert_eq!(Vec::from_iter(late.keys()), names);

    let warnings = late.iter().filter(|(_, severity)| *severity != "critical");
    assert_eq!(Vec::from_iter(warnings.map(|it| it.0)), ["abandoned"]);

    // Any token learns that an event is late, but not whose filter it has matched.
    let outsider = site.token(0, "outsider", "subscriber", "clear")?;
    let metrics = outsider.metrics()?;
    let age = metric_sum(&metrics, "vatra_delivery_oldest_waiting_seconds");
    assert!(age >= Some(45), "{metrics}");

    let status = outsider.get("/api/v1/status")?.text;
    assert!(status.contains("delivery-late"), "{status}");
    assert!(!status.contains("absent") && !metrics.contains("\"absent\""));

    // The first node has the cursor of the subscription, and its siblings have left the report to it.
    site.lab.node_mut(0).kill()?;
    site.lab.start(0)?;
    site.wait("the findings after the restart", || {
        sleep(Duration::from_secs(1));
        let late = BTreeSet::from_iter(late_at(site.client(0))?.into_keys());
        Ok(late.contains("absent") && late.contains("paused"))
    })?;

    let listed = site.lab.cli(0).run(["subscription", "list"])?.stdout;
    let row = listed.lines().find(|line| line.starts_with("absent"));
    assert!(row.is_some_and(|row| row.contains(" late ")), "{listed}");

    site.run(0, "subscription remove absent")?;
    site.wait("the end of the finding", || {
        Ok(!late_at(site.client(0))?.contains_key("absent"))
    })
}
