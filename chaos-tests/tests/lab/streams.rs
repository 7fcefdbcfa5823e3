//! Event streams: at-least-once delivery in the node's order, without gaps across a node's restart.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::net::TcpStream;

use anyhow::ensure;
use chaos_tests::corpus::Corpus;
use chaos_tests::lab::{Event, Lab, LabConfig, Start};
use serde_json::json;

const SECONDS_MAX: u64 = 20;

fn created(events: &[Event]) -> BTreeSet<String> {
    events
        .iter()
        .filter(|event| event.is_new_alert())
        .map(|event| event.subject.clone())
        .collect()
}

#[test]
fn stream_resumes_after_node_kill() -> anyhow::Result<()> {
    let corpus = Corpus::load()?;
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let mut published = BTreeSet::new();
    let follower = lab.client(1).follow(Start::Now)?;
    for number in 0..40 {
        published.insert(lab.client(0).publish(&corpus.alert(number))?.id);
    }

    follower.wait(SECONDS_MAX, "half of the alerts", |events| {
        created(events).len() >= 20
    })?;
    lab.node_mut(1).kill()?;

    let first = follower.events();
    let cursor = follower.cursor().expect("events carry cursors");
    drop(follower);
    for number in 40..80 {
        published.insert(lab.client(0).publish(&corpus.alert(number))?.id);
    }

    lab.start(1)?;
    let follower = lab.client(1).follow(Start::After(cursor))?;
    let wanted = published.clone();
    follower.wait(SECONDS_MAX, "every alert", |events| {
        let mut received = created(&first);
        received.extend(created(events));
        received.is_superset(&wanted)
    })?;

    let second = created(&follower.events());
    let twice = created(&first).intersection(&second).count();
    assert_eq!(twice, 0, "a cursor points after the event that carries it");
    Ok(())
}

#[test]
fn catching_up_subscriber_never_sees_cancelled_alert_reactivate() -> anyhow::Result<()> {
    let corpus = Corpus::load()?;
    let mut lab = Lab::running(&LabConfig::of(&["UA"]))?;
    let id = lab.client(0).publish(&corpus.alert(0))?.id;
    // After the restart, the create is only in the store. The later events are also cached in memory, and span more
    // than one read of the store.
    lab.node_mut(0).kill()?;
    lab.start(0)?;

    let live = lab.client(0).follow(Start::Now)?;
    lab.client(0).bulk(
        (1..300)
            .map(|number| format!("{}\n", corpus.alert(number)))
            .collect::<String>()
            .into_bytes(),
    )?;
    lab.client(0)
        .update(&id, &json!({"title": "Another title"}))?;
    lab.client(0)
        .post(&format!("/api/v1/alerts/{id}/cancel"), &json!({}))?
        .expect_status(200)?;

    let has_cancel = |events: &[Event]| {
        events
            .iter()
            .any(|event| event.kind == "vatra.alert.cancelled")
    };
    live.wait(SECONDS_MAX, "the cancellation", has_cancel)?;

    let late = lab.client(0).follow(Start::First)?;
    late.wait(SECONDS_MAX, "the cancellation", has_cancel)?;
    let events = late.events();
    let emitted = events
        .iter()
        .filter(|event| event.subject == id)
        .filter_map(|event| event.body["data"]["status"].as_str());
    let mut statuses = Vec::from_iter(emitted);
    statuses.dedup();
    assert!(
        matches!(statuses[..], ["cancelled"] | ["active", "cancelled"]),
        "{statuses:?}"
    );
    Ok(())
}

#[test]
fn every_change_kind_emits_event_with_view() -> anyhow::Result<()> {
    let corpus = Corpus::load()?;
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let follower = lab.client(1).follow(Start::First)?;
    let lines = lab.client(1).follow_lines(Start::First)?;
    let id = lab.client(0).publish(&corpus.alert(1))?.id;

    follower.wait(SECONDS_MAX, "the alert", |events| {
        !created(events).is_empty()
    })?;
    lab.client(0)
        .update(&id, &json!({"title": "Another title"}))?;
    lab.client(1)
        .respond(&id, &json!({"note": "Seen here too."}))?;
    lab.client(0)
        .post(&format!("/api/v1/alerts/{id}/resolve"), &json!({}))?
        .expect_status(200)?;

    let gone = lab.client(0).publish(&corpus.alert(2))?.id;
    lab.client(0)
        .post(&format!("/api/v1/alerts/{gone}/cancel"), &json!({}))?
        .expect_status(200)?;

    let kinds = ["created", "updated", "responded", "resolved", "cancelled"];
    for stream in [&follower, &lines] {
        stream.wait(SECONDS_MAX, "one event of each kind", |events| {
            kinds.iter().all(|kind| {
                events
                    .iter()
                    .any(|event| event.kind == format!("vatra.alert.{kind}"))
            })
        })?;
    }

    for event in follower
        .events()
        .iter()
        .filter(|event| event.kind.starts_with("vatra.alert."))
    {
        assert_eq!(event.body["specversion"], "1.0", "{}", event.body);
        assert_eq!(
            event.body["data"]["id"].as_str(),
            Some(event.subject.as_str())
        );
        assert!(
            !event.cursor.is_empty()
                && event.body["id"].is_string()
                && event.body["source"].is_string()
        );
    }

    Ok(())
}

#[test]
fn grouped_stream_switches_to_remaining_active_alert() -> anyhow::Result<()> {
    let corpus = Corpus::load()?;
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let mut alert = corpus.alert(1);
    alert["kind"] = "vulnerability".into();
    alert["vulnerabilities"] = json!(["CVE-2026-1234"]);

    let mut publish = |external_id: &str| {
        alert["external_id"] = external_id.into();
        lab.client(1).publish(&alert)
    };
    let ids = [publish("kev:1")?.id, publish("csaf:1")?.id];
    lab.wait_alert_count(2, SECONDS_MAX)?;

    let follower = lab
        .client(0)
        .follow(Start::Query("from=start&grouped=true&status=active"))?;
    follower.wait(SECONDS_MAX, "one of the two", |events| {
        created(events).len() == 1
    })?;

    let emitted = created(&follower.events());
    let (owner, other) = if emitted.contains(&ids[0]) {
        (0, 1)
    } else {
        (1, 0)
    };
    let cancel = format!("/api/v1/alerts/{}/cancel", ids[owner]);
    lab.client(1)
        .post(&cancel, &json!({}))?
        .expect_status(200)?;
    follower.wait(SECONDS_MAX, "the event for the cancelled alert", |events| {
        events.iter().any(|event| event.kind == "vatra.alert.left")
    })?;

    let emitted: Vec<(String, String)> = follower
        .events()
        .into_iter()
        .filter(|event| !event.subject.is_empty())
        .map(|e| (e.kind, e.subject))
        .collect();
    let expected = [("created", owner), ("created", other), ("left", owner)];
    assert_eq!(
        emitted,
        expected.map(|(kind, whose)| (format!("vatra.alert.{kind}"), ids[whose].clone()))
    );
    Ok(())
}

#[test]
fn event_ids_match_across_nodes() -> anyhow::Result<()> {
    let corpus = Corpus::load()?;
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let followers = [
        lab.client(0).follow(Start::First)?,
        lab.client(1).follow(Start::First)?,
    ];

    for number in 0..20 {
        lab.client(number % 2)
            .publish(&corpus.alert(number as u64))?;
    }

    let mut ids: Vec<BTreeMap<String, String>> = Vec::new();
    for follower in &followers {
        follower.wait(SECONDS_MAX, "every alert", |events| {
            created(events).len() == 20
        })?;

        let events = follower.events();
        let events = events.iter().filter(|event| event.is_new_alert());
        ids.push(
            events
                .map(|event| (event.subject.clone(), event.body["id"].to_string()))
                .collect(),
        );
    }

    assert_eq!(ids[0], ids[1]);
    Ok(())
}

#[test]
fn stalled_subscribers_do_not_affect_others() -> anyhow::Result<()> {
    let corpus = Corpus::load()?;
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let before = lab.node(1).usage()?.rss_bytes;
    let mut stalled = Vec::new();
    for _ in 0..20 {
        let mut socket = TcpStream::connect(lab.node(1).api())?;
        write!(
            socket,
            "GET /api/v1/stream?from=start HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {}\r\n\r\n",
            lab.client(1).token()
        )?;
        stalled.push(socket);
    }

    let follower = lab.client(1).follow(Start::First)?;
    for first in [0, 5_000] {
        lab.client(0).bulk(corpus.lines(first..first + 5_000))?;
    }

    follower.wait(
        SECONDS_MAX,
        "10,000 alerts despite stalled subscribers",
        |events| {
            // Checkpoints count as events too. Build the set only when it could be complete.
            events.len() >= 10_000 && created(events).len() == 10_000
        },
    )?;

    let grown = lab.node(1).usage()?.rss_bytes.saturating_sub(before);
    ensure!(
        grown < 150_000_000,
        "20 stalled subscribers increased the node's memory by {grown} bytes"
    );
    Ok(())
}

#[test]
fn invalid_cursor_causes_error_or_explicit_reset() -> anyhow::Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    for cursor in ["nonsense", "0000000000000000.1", "%00", "-1"] {
        let result = lab.client(0).follow(Start::After(cursor.to_owned()));
        match result {
            // An error must mention the cursor, and a stream must start with an explicit reset.
            Err(error) => assert!(
                format!("{error:#}").contains("cursor"),
                "{cursor}: {error:#}"
            ),
            Ok(follower) => {
                follower.wait(SECONDS_MAX, "a reset", |events| {
                    events
                        .first()
                        .is_some_and(|event| event.kind == "vatra.reset")
                })?;
            }
        }
    }

    Ok(())
}
