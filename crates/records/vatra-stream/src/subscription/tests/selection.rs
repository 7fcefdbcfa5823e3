//! The selection of events without their views, and on a first connection.

use serde_json::json;
use vatra_protocol::exercise::Exercise;

use super::*;
use crate::filter::FILTER_KEYS;
use crate::interest::Outline;

/// A condition for each of [`FILTER_KEYS`], which some of the [`summaries`] and [`views`] meet.
const VALUES: [&str; FILTER_KEYS.len()] = [
    "minor", "severe", "energy", "LT", "outage", "active", "flash", "green", "alert", "grid",
    "kev:*", "UA", "UA", "exercise", "LANTERN",
];

const DOUBTS: [Doubt; 9] = [
    Doubt::NONE,
    Doubt::ALL,
    Doubt::STATUS,
    Doubt::SEVERITY,
    Doubt::SECTORS,
    Doubt::CLASS,
    Doubt::LABEL,
    Doubt::TEXT,
    Doubt::AWAITING,
];

fn views() -> impl Strategy<Value = Value> {
    let exercise = Exercise::from_name("LANTERN").unwrap();
    prop::sample::select(vec![
        json!({"title": "grid", "external_id": "kev:1", "exercise": exercise}),
        json!({"title": "line", "countries": ["PL"], "responses": {"UA": {"acknowledged": {}}}}),
    ])
}

fn summaries() -> impl Strategy<Value = Option<Summary>> {
    let changes: [fn(&mut Summary); 12] = [
        |it| it.severity = Severity::Minor,
        |it| it.sectors = Sector::Water.bit(),
        |it| it.owner = "UA".parse().unwrap(),
        |it| it.alert_kind = Some(AlertKind::Note),
        |it| it.status = AlertStatus::Cancelled,
        |it| it.is_expired = true,
        |it| it.class = Some(Class::Bulk),
        |it| it.tlp = Tlp::Green,
        |it| it.record_kind = RecordKind::Contact,
        |it| it.text_hash = 1,
        |it| it.ack_hash = 1,
        |it| it.is_exercise = true,
    ];
    let summary = prop::collection::vec(0..changes.len(), 0..3).prop_map(move |chosen| {
        let mut summary = stored(1, Severity::Severe).summary.unwrap();
        for index in chosen {
            changes[index](&mut summary);
        }
        summary
    });
    prop::option::weighted(0.7, summary)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn outline_never_rules_out_an_event_that_is_selected(
        summary in summaries(),
        earlier in [summaries(), summaries()],
        doubt in prop::sample::select(DOUBTS.to_vec()),
        view in views(),
        clearance in prop::sample::select(vec![Tlp::Clear, Tlp::Green]),
        other_key in 0..FILTER_KEYS.len(),
    ) {
        let event = StoredEvent {
            summary,
            earlier,
            doubt,
            view: view.to_string().into_bytes().into(),
            ..stored(1, Severity::Severe)
        };
        let encoded = Arc::new(EncodedEvent::new(&event, STORE));

        // A provider that has not decoded the change assumes the greatest doubt.
        let outlines = [doubt, Doubt::ALL].map(|doubt| Outline { summary, earlier, doubt });
        for key in 0..FILTER_KEYS.len() {
            let conditions = [key, other_key].map(|key| (FILTER_KEYS[key], VALUES[key]));
            let filter = Filter::parse(conditions).unwrap();
            let interest = Arc::new(Interest { filter, clearance });

            for history_end in [Position(0), event.position] {
                let selection = Selection { interest: interest.clone(), history_end };
                if selection.select(event.position, encoded.clone()).is_some() {
                    let is_kept = |outline: &Outline| selection.may_select(event.position, outline);
                    prop_assert!(outlines.iter().all(is_kept), "{:?}", selection);
                }
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn new_subscriber_does_not_make_the_feeder_read_the_past() {
    let (hub, provider) = hub(MemoryProvider {
        panic_at: Some(Position(0)),
        ..MemoryProvider::new()
    });
    provider.push(&[Severity::Minor; 5]);

    // The paused clock advances once the feeder is idle.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let mut subscription = open(&hub, Start::Now);
    provider.push(&[Severity::Minor]);
    assert_eq!(events_to(&mut subscription, 6).await, [6]);
    assert_eq!(hub.stats().read_failed_count, 0);
}

fn active() -> Filter {
    Filter::parse([("status", "active")]).unwrap()
}

#[tokio::test(start_paused = true)]
async fn only_a_first_connection_gets_no_left_events_for_stored_changes() {
    let (hub, provider) = SingleRecordProvider::start();
    let subscribe = |start| hub.subscribe(&start, active(), Tlp::Red).unwrap();

    // This subscriber makes the ring keep the first event with an active view.
    let mut live = subscribe(Start::Beginning);
    provider.change(|_| {}, "grid");
    assert_eq!(kinds(&receive_to(&mut live, 1).await), ["created"]);
    provider.change(|now| now.is_expired = true, "grid");
    assert_eq!(kinds(&receive_to(&mut live, 2).await), ["left"]);

    let mut first = subscribe(Start::Beginning);
    assert_eq!(receive_to(&mut first, 2).await, []);

    let mut reset = subscribe(after(99));
    assert!(matches!(reset.next().await, Ok(Some(Item::Reset(_)))));
    let failed_over = subscribe(Start::After("p1.".parse().unwrap()));
    let sink = hub.subscribe_sink(&Start::Beginning, active(), Tlp::Red);
    for mut subscription in [subscribe(after(0)), reset, failed_over, sink] {
        let received = receive_to(&mut subscription, 2).await;
        assert_eq!(kinds(&received).last(), Some(&"left"));
    }
}

#[tokio::test(start_paused = true)]
async fn record_that_leaves_during_a_first_replay_gets_its_left_event() {
    let (hub, provider) = SingleRecordProvider::start();
    provider.change(|_| {}, "grid");
    for _ in 0..READ_POSITIONS {
        provider.change(|now| now.ack_hash += 1, "grid");
    }

    let subscribe = |start| hub.subscribe(&start, active(), Tlp::Red).unwrap();
    let mut first = subscribe(Start::Beginning);
    assert_eq!(kinds(&receive_to(&mut first, 1).await), ["created"]);
    provider.change(|now| now.is_expired = true, "grid");

    // The second subscription continues the first after it was cut.
    for mut subscription in [first, subscribe(after(1))] {
        let received = receive_to(&mut subscription, READ_POSITIONS as u64 + 2).await;
        assert_eq!(kinds(&received).last(), Some(&"left"));
    }
}

#[test]
fn constituent_receives_no_response() {
    let interest = Interest {
        filter: Filter::default().for_constituent(),
        clearance: Tlp::Green,
    };

    for (event_type, expected) in [
        (EventType::AlertUpdated, Some(json!({"title": "grid"}))),
        (EventType::AlertResponded, None),
    ] {
        let view = json!({"title": "grid", "responses": {"UA": {"note": "Ours"}}});
        let event = StoredEvent {
            event_type,
            view: view.to_string().into_bytes().into(),
            ..stored(1, Severity::Severe)
        };

        let selected = interest.select(Arc::new(EncodedEvent::new(&event, STORE)));
        let view = selected.map(|it| serde_json::from_slice::<Value>(it.view()).unwrap());
        assert_eq!(view, expected);
    }
}

#[test]
fn void_event_is_skipped_and_a_precaution_has_no_view() {
    let interest = Interest {
        filter: Filter::default(),
        clearance: Tlp::Green,
    };
    let select = |summary, is_void, is_precaution| {
        let event = StoredEvent {
            summary,
            earlier: [Some(crate::testing::summary()), None],
            is_void,
            is_precaution,
            ..stored(1, Severity::Severe)
        };

        let selected = interest.select(Arc::new(EncodedEvent::new(&event, STORE)))?;
        Some(selected.view() == &*event.view)
    };

    assert_eq!(select(Some(summary()), true, false), None);
    assert_eq!(select(Some(summary()), false, true), Some(true));
    assert_eq!(select(None, false, false), Some(true));
    assert_eq!(select(None, true, true), Some(false));
}

#[tokio::test(start_paused = true)]
async fn event_is_withdrawn_once_its_record_is_above_the_clearance() {
    let (hub, provider) = SingleRecordProvider::start();
    let subscribe = |clearance| hub.subscribe(&Start::Now, active(), clearance).unwrap();
    let read_under = |tlp| {
        let event = StoredEvent {
            summary: Some(Summary { tlp, ..summary() }),
            ..stored(1, Severity::Severe)
        };
        EncodedEvent::new(&event, STORE)
    };

    provider.change(|now| now.tlp = Tlp::Green, "grid");
    provider.change(|now| now.tlp = Tlp::Amber, "grid");
    assert!(subscribe(Tlp::Green).is_withdrawn(&read_under(Tlp::Green)));
    assert!(!subscribe(Tlp::Amber).is_withdrawn(&read_under(Tlp::Green)));

    // This one is sent as a `left` event, without content.
    assert!(!subscribe(Tlp::Green).is_withdrawn(&read_under(Tlp::Amber)));
}

#[tokio::test(start_paused = true)]
async fn every_event_before_a_raised_label_is_withdrawn() {
    let (hub, provider) = SingleRecordProvider::start();
    for tlp in [Tlp::Green, Tlp::Green, Tlp::Amber] {
        provider.change(|now| now.tlp = tlp, "grid");
    }

    let subscription = hub.subscribe(&Start::Now, active(), Tlp::Green).unwrap();
    for position in [1, 2] {
        let event = EncodedEvent::new(&stored(position, Severity::Severe), STORE);
        assert!(subscription.is_withdrawn(&event), "position {position}");
    }
}
