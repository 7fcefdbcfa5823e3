//! Tests of event streams: resumption, framing, filters, slow subscribers and the subscriber limit.

use std::time::Duration;

use serde_json::{Value, json};
use vatra_api_types::Role;
use vatra_stream::HubConfig;

use crate::harness::{Server, TestConfig};

fn titles_of(events: &[Value]) -> Vec<String> {
    events
        .iter()
        .map(|event| event["data"]["title"].as_str().unwrap().to_owned())
        .collect()
}

/// Returns the position of a cursor, which is its last field.
fn position(cursor: &Value) -> usize {
    let (_, position) = cursor.as_str().unwrap().rsplit_once('.').unwrap();
    position.parse().unwrap()
}

#[test]
fn stream_resumes_from_last_event_id_without_loss_or_duplicates() {
    let server = Server::start(&TestConfig::default());
    let client = server.admin();
    let titles: Vec<String> = (0..60).map(|number| format!("number {number}")).collect();
    for title in &titles[..20] {
        client.publish(title);
    }

    let mut seen = Vec::new();
    let mut last = None::<String>;
    let mut published = 20;
    while seen.len() < titles.len() {
        let headers: Vec<(&str, &str)> = last
            .iter()
            .map(|id| ("Last-Event-ID", id.as_str()))
            .collect();
        let mut events = client.follow("/api/v1/stream?from=start", &headers);
        for _ in 0..13 {
            if published < titles.len() {
                client.publish(&titles[published]);
                published += 1;
            }

            let (id, event) = events.next_with_id().unwrap();
            assert_eq!(event["cursor"], id.as_str());

            last = Some(id);
            if event["subject"].is_string() {
                seen.push(event);
            }
            if seen.len() == titles.len() {
                break;
            }
        }
    }

    assert_eq!(titles_of(&seen), titles);
}

#[test]
fn sse_and_ndjson_carry_same_cloud_events() {
    let server = Server::start(&TestConfig::default());
    let client = server.admin();
    let id = client.publish("One");
    client.send("POST", &format!("/api/v1/alerts/{id}/cancel"), &[], b"");

    let collect = |path: &str| -> Vec<Value> {
        let mut events = client.follow(path, &[]);
        (0..2).map(|_| events.next_record()).collect()
    };
    let sse = collect("/api/v1/stream?from=start");
    assert_eq!(sse, collect("/api/v1/stream.ndjson?from=start"));
    let kinds: Vec<&Value> = sse.iter().map(|event| &event["type"]).collect();
    assert_eq!(kinds, ["vatra.alert.created", "vatra.alert.cancelled"]);

    for event in sse {
        assert_eq!(event["subject"].as_str(), Some(&*id));
        assert_eq!(event["data"]["id"].as_str(), Some(&*id));

        // The attributes that CloudEvents 1.0 requires, and its rule for attribute names.
        assert_eq!(event["specversion"], "1.0");
        assert!(
            ["id", "source", "type"]
                .iter()
                .all(|name| event[name].as_str().is_some_and(|text| !text.is_empty()))
        );

        let mut names = event.as_object().unwrap().keys();
        assert!(
            names.all(|name| name
                .bytes()
                .all(|b| b.is_ascii_lowercase() || b.is_ascii_digit())),
            "{event}"
        );
    }
}

/// A browser's `EventSource` stops reconnecting after any status other than 200.
#[test]
fn invalid_last_event_id_resets_stream() {
    let server = Server::start(&TestConfig::default());
    let client = server.admin();
    client.publish("One");

    let store = server.store_id();
    let foreign = format!("{}.1", "8".repeat(32));
    let beyond = format!("{store}.999");
    let long = "7".repeat(5_000);
    for cursor in ["nonsense", "p1.x", &foreign, &beyond, &long] {
        let mut events = client.follow("/api/v1/stream?from=now", &[("Last-Event-ID", cursor)]);
        let reset = events.next().unwrap();
        assert_eq!(&reset["type"], &json!("vatra.reset"));
        assert_eq!(position(&reset["cursor"]), 0);
        assert!(reset["data"]["reason"].is_string(), "{reset}");
        assert_eq!(
            events.next_record()["data"]["title"],
            "One",
            "no event may be lost"
        );
    }

    let mut events = client.follow(&format!("/api/v1/stream?cursor={foreign}"), &[]);
    assert_eq!(events.next().unwrap()["type"], "vatra.reset");
}

#[test]
fn first_sse_block_has_retry_field_and_event() {
    let server = Server::start(&TestConfig::default());
    let mut exchange = server.admin().open("GET", "/api/v1/stream", &[], b"");
    assert_eq!(exchange.head().0, 200);

    let first = String::from_utf8(exchange.chunk().unwrap().to_vec()).unwrap();
    assert!(
        first.starts_with("retry: 1000\nid: ") && first.contains("\ndata: {"),
        "{first}"
    );
}

#[test]
fn filtered_stream_emits_left_event_on_cancellation() {
    let server = Server::start(&TestConfig::default());
    let client = server.admin();
    let mut events = client.follow("/api/v1/stream?status=active", &[]);
    let id = client.publish("One");
    assert_eq!(events.next_record()["type"], "vatra.alert.created");

    client.send("POST", &format!("/api/v1/alerts/{id}/cancel"), &[], b"");
    let left = events.next_record();
    assert_eq!(&left["type"], &json!("vatra.alert.left"));
    assert_eq!(&left["cause"], &json!("vatra.alert.cancelled"));
    assert_eq!(&left["subject"], &json!(id));
    assert_eq!(&left["data"]["status"], &json!("cancelled"));
}

#[test]
fn first_connection_gets_neither_an_ended_alert_nor_its_left_event() {
    let server = Server::start(&TestConfig::default());
    let client = server.admin();
    let cancel = |id: &str| client.send("POST", &format!("/api/v1/alerts/{id}/cancel"), &[], b"");

    // The caches keep the creation with an active view.
    let mut live = client.follow("/api/v1/stream?status=active", &[]);
    let ended = client.publish("Ended");
    live.next_record();
    cancel(&ended);
    let active = client.publish("Active");

    let paths =
        ["stream", "stream.ndjson"].map(|it| format!("/api/v1/{it}?from=start&status=active"));
    let first = paths.each_ref().map(|path| {
        let mut events = client.follow(path, &[]);
        assert_eq!(events.next_record()["subject"], json!(active));
        events
    });

    // These clients may have the alert. The last one follows a name, so the site cannot know what it has.
    let checkpoint = client
        .follow("/api/v1/stream?from=start", &[])
        .next()
        .unwrap();
    let start = checkpoint["cursor"].as_str().unwrap().to_owned();
    for mut events in [
        client.follow(&paths[0], &[("Last-Event-ID", start.as_str())]),
        client.follow(&paths[0], &[("Last-Event-ID", "p1.")]),
        client.follow(&paths[0], &[("Last-Event-ID", "unusable")]),
        client.follow(&format!("{}&name=siem", paths[0]), &[]),
    ] {
        let event = events.next_record();
        assert_eq!(event["type"], "vatra.alert.left");
        assert_eq!(event["subject"], json!(ended));
    }

    cancel(&active);
    for mut events in first {
        let event = events.next_record();
        assert_eq!(event["type"], "vatra.alert.left");
        assert_eq!(event["subject"], json!(active));
    }
}

#[test]
fn replay_from_a_portable_cursor_has_the_present_state_in_every_event() {
    let server = Server::start(&TestConfig::default());
    let client = server.admin();
    let id = client.publish("Ended");
    client.send("POST", &format!("/api/v1/alerts/{id}/cancel"), &[], b"");

    // The caches keep the creation with an active view. A repair would leave that with its receiver.
    let mut events = client.follow("/api/v1/stream", &[("Last-Event-ID", "p1.")]);
    let creation = events.next_record();
    assert_eq!(creation["type"], "vatra.alert.created");
    assert_eq!(creation["data"]["status"], "cancelled");
}

#[test]
fn checkpoints_advance_cursor_past_filtered_events() {
    let hub = HubConfig {
        checkpoint_every: Duration::from_millis(50),
        ..HubConfig::default()
    };
    let server = Server::start(&TestConfig {
        hub,
        ..TestConfig::default()
    });
    let client = server.admin();
    let mut events = client.follow("/api/v1/stream?severity=extreme", &[]);
    assert_eq!(position(&events.next().unwrap()["cursor"]), 0);

    client.publish("minor");
    loop {
        let event = events.next().unwrap();
        assert_eq!(event["type"], "vatra.checkpoint");
        if position(&event["cursor"]) == 1 {
            break;
        }
    }
}

#[test]
fn records_above_clearance_are_not_streamed() {
    let server = Server::start(&TestConfig::default());
    server.admin().publish("green");
    let mut clear = crate::client::alert("clear");
    clear["tlp"] = "clear".into();
    server.admin().json("POST", "/api/v1/alerts", &clear);

    let mut events = server
        .with_token("token-low")
        .follow("/api/v1/stream.ndjson?from=start", &[]);
    assert_eq!(events.next_record()["data"]["title"], "clear");
}

#[test]
#[ignore = "slow"]
fn slow_subscriber_receives_lagged_event_and_resumes() {
    let hub = HubConfig {
        lag_after: Duration::from_millis(1_500),
        ..HubConfig::default()
    };
    let server = Server::start(&TestConfig {
        hub,
        ..TestConfig::default()
    });
    let client = server.admin();

    // Enough large events to overflow the socket buffers.
    let count = 200;
    let mut slow = client.follow("/api/v1/stream.ndjson?from=now", &[]);
    let mut quick = client.follow("/api/v1/stream.ndjson?from=now", &[]);
    for number in 0..count {
        client.publish_large(&format!("number {number}"));
        assert_eq!(
            quick.next_record()["data"]["title"],
            format!("number {number}"),
            "other subscribers must not be blocked"
        );
    }

    // This sleep is the behaviour under test: the subscriber stops reading for longer than `lag_after`.
    std::thread::sleep(Duration::from_millis(2_500));
    let mut seen = Vec::new();
    let mut last = Value::Null;
    while let Some(event) = slow.next() {
        if event["subject"].is_string() {
            seen.push(event.clone());
        }
        last = event;
    }

    assert_eq!(last["type"], "vatra.lagged", "{last}");
    assert_eq!(position(&last["data"]["from"]), seen.len());
    assert_eq!(position(&last["data"]["to"]), count);

    let cursor = last["cursor"].as_str().unwrap();
    let mut again = client.follow(&format!("/api/v1/stream.ndjson?cursor={cursor}"), &[]);
    while seen.len() < count {
        seen.push(again.next_record());
    }
    assert_eq!(
        titles_of(&seen),
        (0..count)
            .map(|number| format!("number {number}"))
            .collect::<Vec<_>>()
    );

    let status = client.get("/api/v1/status").json();
    assert_eq!(status["streams"]["lagged"], 1);
}

#[test]
fn subscriber_limit_is_enforced() {
    let hub = HubConfig {
        subscribers_max: 2,
        ..HubConfig::default()
    };
    let server = Server::start(&TestConfig {
        hub,
        ..TestConfig::default()
    });
    let client = server.admin();
    let others = [client.clone(), server.client(Role::Subscriber)];
    let mut open: Vec<_> = others
        .iter()
        .map(|client| client.follow("/api/v1/stream", &[]))
        .collect();
    for events in &mut open {
        assert!(events.next().is_some());
    }

    let rejected = client.get("/api/v1/stream");
    assert_eq!(rejected.status, 503);
    assert_eq!(rejected.problem_field(), None);
    assert_eq!(
        (rejected.header("retry-after"), &rejected.json()["limit"]),
        (Some("1"), &json!(2))
    );
}

#[test]
fn shutdown_closes_streams() {
    let mut server = Server::start(&TestConfig::default());
    let mut events = server.admin().follow("/api/v1/stream", &[]);
    assert!(events.next().is_some());
    server.stop();
    assert!(events.next().is_none());
}

#[test]
fn events_that_a_filter_in_the_url_has_hidden_reach_the_next_connection_without_it() {
    let server = Server::start(&TestConfig::default());
    let client = server.admin();
    let publish = |title: &str, sector: &str| {
        let mut draft = crate::client::alert(title);
        draft["sectors"] = json!([sector]);
        assert_eq!(client.json("POST", "/api/v1/alerts", &draft).status, 201);
    };
    let consume = |filter: &str, count: usize| {
        let mut stream =
            client.follow(&format!("/api/v1/stream?name=siem&from=start{filter}"), &[]);
        let events = Vec::from_iter((0..count).map(|_| stream.next_record()));

        let body = json!({"cursor": events[count - 1]["cursor"]});
        let response = client.json("POST", "/api/v1/subscriptions/siem/acknowledge", &body);
        assert_eq!(response.status, 200);
        titles_of(&events)
    };

    publish("Processed", "energy");
    assert_eq!(consume("", 1), ["Processed"]);

    publish("Hidden", "energy");
    publish("First", "water");
    assert_eq!(consume("&sector=water", 1), ["First"]);

    // A program that keeps its filter gets nothing twice.
    publish("Second", "water");
    assert_eq!(consume("&sector=water", 1), ["Second"]);

    publish("Last", "energy");
    assert_eq!(consume("", 4), ["Hidden", "First", "Second", "Last"]);

    publish("Later", "energy");
    assert_eq!(consume("", 1), ["Later"]);
}
