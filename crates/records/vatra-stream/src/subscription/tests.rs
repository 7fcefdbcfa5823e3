//! Subscription tests with in-memory event providers.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use proptest::prelude::*;
use serde_json::Value;
use tokio::sync::watch;
use vatra_protocol::{ChangeId, Class, NodeKey, RecordId, WallMs};
use vatra_schema::change::RecordKind;
use vatra_schema::enums::{AlertKind, AlertStatus, Sector, Severity, Tlp};
use vatra_schema::view::Summary;
use vatra_store::CommitId;

use super::*;
use crate::CursorPart;
use crate::Doubt;
use crate::cursor::{Cursor, History, KeyTag, StoreId};
use crate::event::{EventType, Origin, StoredEvent};
use crate::filter::Filter;
use crate::hub::{Hub, HubConfig, SubscribeError};
use crate::provider::{EventBatch, EventProvider};
use crate::testing::summary;

mod overtaking;
mod selection;

const STORE: StoreId = StoreId([7; 16]);

/// An in-memory event provider in which every seventh position has no event.
struct MemoryProvider {
    severities: Mutex<Vec<Severity>>,
    durable: watch::Sender<Position>,
    pruned_to: Position,
    panic_at: Option<Position>,
}

impl MemoryProvider {
    fn new() -> MemoryProvider {
        MemoryProvider {
            severities: Mutex::default(),
            durable: watch::Sender::new(Position(0)),
            pruned_to: Position(0),
            panic_at: None,
        }
    }

    fn push(&self, severities: &[Severity]) {
        let mut all = self.severities.lock();
        all.extend_from_slice(severities);
        self.durable.send_replace(Position(all.len() as u64));
    }
}

fn is_event(position: u64) -> bool {
    !position.is_multiple_of(7)
}

fn stored(position: u64, severity: Severity) -> StoredEvent {
    StoredEvent {
        position: Position(position),
        event_type: EventType::AlertCreated,
        record: RecordId([3; 16]),
        change: ChangeId(u128::from(position).to_be_bytes()),
        origin: origin(),
        made_at: WallMs(1),
        received_at: WallMs(2),
        is_notice: false,
        is_void: false,
        is_precaution: false,
        urgent_class: None,
        doubt: Doubt::NONE,
        earlier: [None; 2],
        summary: Some(Summary {
            tlp: if position.is_multiple_of(5) {
                Tlp::Green
            } else {
                Tlp::Clear
            },
            severity,
            ..summary()
        }),
        view: Arc::from(format!("{{\"title\":\"number {position}\"}}").into_bytes()),
    }
}

impl EventProvider for MemoryProvider {
    fn label(&self, _: RecordId) -> Option<Tlp> {
        Some(Tlp::Clear)
    }

    fn store_id(&self) -> StoreId {
        STORE
    }

    fn pruned_to(&self) -> Position {
        self.pruned_to
    }

    fn events_after(&self, after: Position, limit: usize) -> Result<EventBatch, ReadError> {
        assert_ne!(self.panic_at, Some(after), "injected panic");

        let all = self.severities.lock();
        let from = usize::try_from(after.0).unwrap();
        let to = (from + limit).min(all.len());
        let positions = (from..to).map(|index| (index as u64 + 1, all[index]));
        let events = positions
            .filter(|(position, _)| is_event(*position))
            .map(|(p, severity)| stored(p, severity));
        Ok(EventBatch {
            events: events.collect(),
            end: Position(to as u64),
        })
    }

    fn durable(&self) -> watch::Receiver<Position> {
        self.durable.subscribe()
    }
}

fn origin() -> Origin {
    Origin {
        member: "UA".parse().unwrap(),
        node: NodeKey([1; 32]),
    }
}

fn config() -> HubConfig {
    HubConfig {
        ring_events_max: 100,
        ..HubConfig::default()
    }
}

fn hub(provider: MemoryProvider) -> (Hub, Arc<MemoryProvider>) {
    let provider = Arc::new(provider);
    (
        Hub::start(
            Arc::clone(&provider) as Arc<dyn EventProvider>,
            origin(),
            config(),
        ),
        provider,
    )
}

fn open(hub: &Hub, start: Start) -> Subscription {
    hub.subscribe(&start, Filter::default(), Tlp::Red).unwrap()
}

fn after(position: u64) -> Start {
    Start::After(ResumePoint::Cursor(cursor(position)))
}

/// Returns a cursor whose history every provider has.
fn cursor(position: u64) -> Cursor {
    let history = History {
        node: KeyTag::of(&origin().node.0),
        commit: CommitId::default(),
    };
    Cursor {
        history: Some(history),
        ..Cursor::bare(STORE, Position(position))
    }
}

/// Consumes a subscription up to position `last`, and returns the positions of its events.
async fn events_to(subscription: &mut Subscription, last: u64) -> Vec<u64> {
    let mut seen = Vec::new();
    while subscription.position() < Position(last) {
        match subscription.next().await.unwrap() {
            Some(Item::Event(event)) => seen.push(event.position().0),
            Some(Item::Checkpoint(_)) => {}
            other => panic!("unexpected {other:?}"),
        }
    }
    seen
}

fn expected(from: u64, to: u64) -> Vec<u64> {
    (from..=to).filter(|position| is_event(*position)).collect()
}

#[tokio::test]
async fn replay_larger_than_ring_delivers_every_event() {
    let (hub, provider) = hub(MemoryProvider::new());
    provider.push(&[Severity::Minor; 1000]);
    let mut subscription = open(&hub, Start::Beginning);
    assert_eq!(events_to(&mut subscription, 1000).await, expected(1, 1000));

    provider.push(&[Severity::Minor; 3]);
    assert_eq!(
        events_to(&mut subscription, 1003).await,
        expected(1001, 1003)
    );
}

#[tokio::test]
async fn replay_within_a_small_buffer_delivers_every_event() {
    let (hub, provider) = hub(MemoryProvider::new());
    provider.push(&[Severity::Minor; 300]);
    let mut subscription = open(&hub, Start::Beginning);
    subscription.limit_buffer(2_000);

    let mut seen = Vec::new();
    for last in 1..=300 {
        seen.extend(events_to(&mut subscription, last).await);
        let bytes: usize = subscription.buffer.iter().map(|it| it.event.bytes()).sum();
        assert!(bytes <= 2_000, "{bytes} bytes");
    }
    assert_eq!(seen, expected(1, 300));
    assert!(!subscription.is_behind());
}

#[tokio::test]
async fn start_now_begins_after_last_durable_position() {
    let (hub, provider) = hub(MemoryProvider::new());
    provider.push(&[Severity::Minor; 500]);
    let mut subscription = open(&hub, Start::Now);
    assert!(
        matches!(subscription.next().await, Ok(Some(Item::Checkpoint(at))) if at.position() == Position(500))
    );

    provider.push(&[Severity::Minor; 500]);
    assert_eq!(
        events_to(&mut subscription, 1000).await,
        expected(501, 1000)
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reconnecting_subscribers_receive_each_event_once() {
    let (hub, provider) = hub(MemoryProvider::new());
    let readers: Vec<_> = (0..20)
        .map(|reader| {
            let hub = hub.clone();
            tokio::spawn(async move {
                let mut at = 0;
                let mut seen = Vec::new();
                while at < 2000 {
                    let mut subscription = open(&hub, after(at));
                    let to = (at + 37 * (reader % 5 + 1)).min(2000);
                    seen.extend(events_to(&mut subscription, to).await);
                    at = subscription.position().0;
                }
                seen
            })
        })
        .collect();

    for _ in 0..200 {
        provider.push(&[Severity::Minor; 10]);
        tokio::task::yield_now().await;
    }

    for reader in readers {
        assert_eq!(reader.await.unwrap(), expected(1, 2000));
    }
    assert_eq!(hub.stats().subscribers, 0);
}

#[tokio::test(start_paused = true)]
async fn checkpoint_advances_cursor_when_nothing_matches() {
    let (hub, provider) = hub(MemoryProvider::new());
    let filter = Filter::parse([("severity", "extreme")]).unwrap();
    let mut subscription = hub.subscribe(&Start::Now, filter, Tlp::Red).unwrap();
    assert!(matches!(
        subscription.next().await,
        Ok(Some(Item::Checkpoint(_)))
    ));

    provider.push(&[Severity::Minor; 70]);
    let item = subscription.next().await.unwrap().unwrap();
    assert!(
        matches!(&item, Item::Checkpoint(at) if at.position() == Position(70)),
        "{item:?}"
    );
    let line: Value = serde_json::from_slice(&item.encoded().line()).unwrap();
    assert_eq!(line["cursor"], cursor(70).to_string());

    // Without new events, the checkpoint repeats as a heartbeat.
    assert!(
        matches!(subscription.next().await, Ok(Some(Item::Checkpoint(at))) if at.position() == Position(70))
    );
}

#[tokio::test(start_paused = true)]
async fn events_above_clearance_are_not_delivered() {
    let (hub, provider) = hub(MemoryProvider::new());
    provider.push(&[Severity::Minor; 20]);
    let mut subscription = hub
        .subscribe(&Start::Beginning, Filter::default(), Tlp::Clear)
        .unwrap();
    let seen = events_to(&mut subscription, 20).await;
    assert_eq!(
        seen,
        expected(1, 20)
            .into_iter()
            .filter(|p| p % 5 != 0)
            .collect::<Vec<_>>()
    );
}

#[tokio::test(start_paused = true)]
async fn lagged_subscriber_resumes_without_loss() {
    let (hub, provider) = hub(MemoryProvider::new());
    provider.push(&[Severity::Minor; 10]);
    let mut subscription = open(&hub, Start::Beginning);
    let seen = events_to(&mut subscription, 5).await;
    assert_eq!(seen, expected(1, 5));

    tokio::time::advance(config().lag_after + Duration::from_millis(1)).await;
    provider.push(&[Severity::Minor; 200]);
    let item = subscription.next().await.unwrap().unwrap();
    let Item::Lagged(lagged) = &item else {
        panic!("unexpected {item:?}")
    };

    let line: Value = serde_json::from_slice(&lagged.line()).unwrap();
    assert_eq!(line["type"], "vatra.lagged");
    assert_eq!(line["data"]["from"], cursor(5).to_string());
    assert!(
        matches!(subscription.next().await, Ok(None)),
        "lagged is the last item"
    );
    assert_eq!(hub.stats().lagged_count, 1);

    drop(subscription);
    let cursor = line["cursor"].as_str().unwrap().parse().unwrap();
    let mut again = open(&hub, Start::After(cursor));
    assert_eq!(events_to(&mut again, 210).await, expected(6, 210));
}

#[tokio::test(start_paused = true)]
async fn idle_stream_does_not_trigger_lag_timeout() {
    let (hub, _provider) = hub(MemoryProvider::new());
    let mut subscription = open(&hub, Start::Now);
    assert!(matches!(
        subscription.next().await,
        Ok(Some(Item::Checkpoint(_)))
    ));

    tokio::time::advance(Duration::from_secs(3600)).await;
    assert!(matches!(
        subscription.next().await,
        Ok(Some(Item::Checkpoint(_)))
    ));
}

#[tokio::test]
async fn unusable_cursor_resets_to_oldest_event() {
    let (hub, provider) = hub(MemoryProvider::new());
    provider.push(&[Severity::Minor; 10]);
    let foreign = Cursor {
        store: StoreId([8; 16]),
        ..cursor(1)
    };
    let page = Cursor::bare(STORE, Position(1));

    let malformed = "nonsense".parse::<ResumePoint>().unwrap_err();
    for (start, reason) in [
        (after(11), "the store ends at 10"),
        (
            Start::After(ResumePoint::Cursor(foreign)),
            "belongs to store 0808",
        ),
        (Start::After(ResumePoint::Cursor(page)), "page of a list"),
        (Start::InvalidCursor(malformed), "nonsense"),
    ] {
        let mut subscription = open(&hub, start);
        let item = subscription.next().await.unwrap().unwrap();
        let Item::Reset(reset) = &item else {
            panic!("unexpected {item:?}")
        };

        let line: Value = serde_json::from_slice(&reset.line()).unwrap();
        assert!(
            line["data"]["reason"].as_str().unwrap().contains(reason),
            "{line}"
        );
        assert_eq!(line["cursor"], cursor(0).to_string());
        assert_eq!(events_to(&mut subscription, 10).await, expected(1, 10));
    }
}

#[tokio::test]
async fn subscriber_limit_is_enforced_and_slots_are_released() {
    let provider = Arc::new(MemoryProvider::new());
    let config = HubConfig {
        subscribers_max: 2,
        ..config()
    };
    let hub = Hub::start(provider, origin(), config);
    let first = open(&hub, Start::Now);
    let _second = open(&hub, Start::Now);
    let full = hub
        .subscribe(&Start::Now, Filter::default(), Tlp::Red)
        .unwrap_err();
    assert_eq!(full, SubscribeError::Full { max: 2 });

    drop(first);
    let _third = open(&hub, Start::Now);
    assert_eq!(hub.stats().subscribers, 2);
    assert_eq!(hub.stats().rejected_count, 1);
}

#[tokio::test]
async fn pruned_cursor_resets_to_oldest_retained_event() {
    let (hub, provider) = hub(MemoryProvider {
        pruned_to: Position(50),
        ..MemoryProvider::new()
    });
    provider.push(&[Severity::Minor; 60]);

    let mut subscription = open(&hub, after(10));
    let item = subscription.next().await.unwrap().unwrap();
    let Item::Reset(reset) = &item else {
        panic!("unexpected {item:?}")
    };
    assert_eq!(reset.position(), Position(50));
    assert_eq!(events_to(&mut subscription, 60).await, expected(51, 60));
}

#[tokio::test]
async fn provider_panic_ends_only_affected_subscriptions() {
    let (hub, provider) = hub(MemoryProvider {
        panic_at: Some(Position(0)),
        ..MemoryProvider::new()
    });
    provider.push(&[Severity::Minor; 10]);

    let mut subscription = open(&hub, Start::Beginning);
    assert!(matches!(
        subscription.next().await,
        Ok(Some(Item::Checkpoint(_)))
    ));
    assert!(matches!(
        subscription.next().await,
        Err(StreamError::Internal { at: Position(0) })
    ));
    assert!(matches!(subscription.next().await, Ok(None)));

    let mut other = open(&hub, after(1));
    assert_eq!(events_to(&mut other, 10).await, expected(2, 10));

    provider.push(&[Severity::Minor; 5]);
    assert_eq!(events_to(&mut other, 15).await, expected(11, 15));
}

#[tokio::test]
async fn dropping_hub_ends_subscriptions() {
    let (hub, _provider) = hub(MemoryProvider::new());
    let mut subscription = open(&hub, Start::Now);
    assert!(matches!(
        subscription.next().await,
        Ok(Some(Item::Checkpoint(_)))
    ));

    drop(hub);
    assert!(matches!(subscription.next().await, Ok(None)));
}

/// An event provider with a single record, which stores the summary and title after each change. As in a real store,
/// every event carries the record's current view.
struct SingleRecordProvider {
    states: Mutex<Vec<(Summary, &'static str)>>,
    durable: watch::Sender<Position>,
}

impl SingleRecordProvider {
    fn start() -> (Hub, Arc<SingleRecordProvider>) {
        let provider = Arc::new(SingleRecordProvider {
            states: Mutex::default(),
            durable: watch::Sender::new(Position(0)),
        });
        (
            Hub::start(
                Arc::clone(&provider) as Arc<dyn EventProvider>,
                origin(),
                config(),
            ),
            provider,
        )
    }

    /// Appends an event that applies `change` to the summary and sets the title.
    fn change(&self, change: impl FnOnce(&mut Summary), title: &'static str) {
        let mut states = self.states.lock();
        let mut next = states.last().map_or_else(
            || stored(1, Severity::Severe).summary.unwrap(),
            |(last, _)| *last,
        );
        next.text_hash = u32::from(title.as_bytes()[0]);
        change(&mut next);
        states.push((next, title));
        self.durable.send_replace(Position(states.len() as u64));
    }
}

impl EventProvider for SingleRecordProvider {
    fn label(&self, _: RecordId) -> Option<Tlp> {
        self.states.lock().last().map(|(now, _)| now.tlp)
    }

    fn stale_to(&self) -> Position {
        let states = self.states.lock();
        let raising = states
            .windows(2)
            .rposition(|pair| pair[0].0.tlp < pair[1].0.tlp);
        Position(raising.map_or(0, |index| index as u64 + 1))
    }

    fn store_id(&self) -> StoreId {
        STORE
    }

    fn pruned_to(&self) -> Position {
        Position(0)
    }

    fn events_after(&self, after: Position, limit: usize) -> Result<EventBatch, ReadError> {
        let states = self.states.lock();
        let (now, title) = *states.last().unwrap();
        let from = usize::try_from(after.0).unwrap();
        let event = |(index, (state, _)): (usize, &(Summary, &str))| StoredEvent {
            event_type: if index == 0 {
                EventType::AlertCreated
            } else {
                EventType::AlertUpdated
            },
            summary: Some(now),
            earlier: [
                index
                    .checked_sub(1)
                    .map(|before| states[before].0)
                    .filter(|before| before != state),
                None,
            ],
            view: Arc::from(format!("{{\"title\":\"{title}\"}}").into_bytes()),
            ..stored(index as u64 + 1, now.severity)
        };

        let events: Vec<_> = states
            .iter()
            .enumerate()
            .skip(from)
            .take(limit)
            .map(event)
            .collect();
        let end = events.last().map_or(after, |event| event.position);
        Ok(EventBatch { events, end })
    }

    fn durable(&self) -> watch::Receiver<Position> {
        self.durable.subscribe()
    }
}

/// Consumes a subscription up to position `last`, and returns the type and data of each event.
async fn receive_to(subscription: &mut Subscription, last: u64) -> Vec<(String, Value)> {
    let mut received = Vec::new();
    while subscription.position() < Position(last) {
        if let Some(Item::Event(event)) = subscription.next().await.unwrap() {
            let mut line: Value = serde_json::from_slice(&event.line()).unwrap();
            received.push((
                line["type"].as_str().unwrap().to_owned(),
                line["data"].take(),
            ));
        }
    }

    received
}

fn kinds(received: &[(String, Value)]) -> Vec<&str> {
    received
        .iter()
        .map(|(kind, _)| kind.strip_prefix("vatra.alert.").unwrap())
        .collect()
}

#[tokio::test(start_paused = true)]
async fn record_leaving_filter_emits_left_event() {
    let (hub, provider) = SingleRecordProvider::start();
    let mut subscribers = BTreeMap::new();
    for filter in [
        "min_severity=severe",
        "status=active",
        "sector=energy",
        "text=grid",
        "severity=minor",
    ] {
        let parsed = Filter::parse([filter.split_once('=').unwrap()]).unwrap();
        subscribers.insert(
            filter,
            (
                hub.subscribe(&Start::Beginning, parsed, Tlp::Green)
                    .unwrap(),
                Vec::new(),
            ),
        );
    }
    type Change = fn(&mut Summary);

    let changes: [(&str, Change); 5] = [
        ("grid", |_| {}),
        ("grid", |now| now.severity = Severity::Minor),
        ("grid", |now| now.is_expired = true),
        ("grid", |now| now.sectors = Sector::Water.bit()),
        ("line", |_| {}),
    ];
    for (index, (title, change)) in changes.into_iter().enumerate() {
        provider.change(change, title);
        for (subscription, received) in subscribers.values_mut() {
            let events = receive_to(subscription, index as u64 + 1).await;
            received.extend(
                kinds(&events)
                    .into_iter()
                    .map(|kind| (index + 1, kind.to_owned())),
            );
        }
    }

    let received = |filter: &str| {
        subscribers[filter]
            .1
            .iter()
            .map(|(at, kind)| (*at, kind.as_str()))
            .collect::<Vec<_>>()
    };
    assert_eq!(
        received("min_severity=severe"),
        [(1, "created"), (2, "left")]
    );
    assert_eq!(
        received("status=active"),
        [(1, "created"), (2, "updated"), (3, "left")]
    );
    assert_eq!(
        received("sector=energy"),
        [(1, "created"), (2, "updated"), (3, "updated"), (4, "left")]
    );
    assert_eq!(
        received("text=grid"),
        [
            (1, "created"),
            (2, "updated"),
            (3, "updated"),
            (4, "updated"),
            (5, "left")
        ]
    );
    assert_eq!(
        received("severity=minor"),
        [
            (2, "updated"),
            (3, "updated"),
            (4, "updated"),
            (5, "updated")
        ]
    );
}

#[tokio::test(start_paused = true)]
async fn raised_label_applies_to_cached_and_buffered_events() {
    let (hub, provider) = SingleRecordProvider::start();
    let subscribe = || {
        hub.subscribe(&after(0), Filter::default(), Tlp::Clear)
            .unwrap()
    };

    let mut slow = subscribe();
    provider.change(|_| {}, "secret");
    provider.change(|now| now.severity = Severity::Extreme, "secret");
    assert_eq!(kinds(&receive_to(&mut slow, 1).await), ["created"]);

    // The feeder has not run yet, so the ring still has the first two events.
    provider.change(|now| now.tlp = Tlp::Green, "secret");
    for mut subscription in [subscribe(), slow] {
        let received = receive_to(&mut subscription, 3).await;
        assert!(!received.is_empty());
        for (kind, data) in received {
            assert_eq!(kind, "vatra.alert.left");
            assert_eq!(data["title"], Value::Null);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn record_exceeding_clearance_emits_only_its_id() {
    let (hub, provider) = SingleRecordProvider::start();
    provider.change(|_| {}, "secret");
    let mut clear = hub
        .subscribe(&Start::Beginning, Filter::default(), Tlp::Clear)
        .unwrap();
    let mut green = hub
        .subscribe(&Start::Beginning, Filter::default(), Tlp::Green)
        .unwrap();
    assert_eq!(kinds(&receive_to(&mut clear, 1).await), ["created"]);

    provider.change(|now| now.tlp = Tlp::Green, "secret");
    provider.change(|now| now.severity = Severity::Extreme, "more secret");

    let received = receive_to(&mut clear, 3).await;
    assert_eq!(
        kinds(&received),
        ["left"],
        "later changes must not be delivered"
    );
    assert_eq!(
        received[0].1,
        serde_json::json!({"id": "03".repeat(16), "kind": "alert"})
    );
    assert_eq!(
        kinds(&receive_to(&mut green, 3).await),
        ["created", "updated", "updated"]
    );
}

fn changes() -> impl Strategy<Value = Vec<(u8, usize)>> {
    prop::collection::vec((0..5_u8, 0..3_usize), 1..12)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Regardless of when and how often a subscriber resumes from its cursor, it ends up with the record if and only if
    /// the record matches its filter.
    #[test]
    fn subscriber_state_converges_to_filter_result(
        changes in changes(),
        polls in poll_schedule(),
        filter in 0..4_usize,
    ) {
        const TITLES: [&str; 3] = ["grid", "line", "water"];

        let filter = [
            ("severity", "severe"),
            ("status", "active"),
            ("text", "grid"),
            ("sector", "energy"),
        ][filter];
        let filter = Filter::parse([filter]).unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .start_paused(true)
            .build()
            .unwrap();
        runtime.block_on(async move {
            let (hub, provider) = SingleRecordProvider::start();
            let mut has_record = false;
            let mut at = 0;
            let mut title = "grid";
            for (index, (field, value)) in changes.iter().enumerate() {
                title = if *field == 4 { TITLES[*value] } else { title };
                provider.change(
                    |now| match field {
                        0 => {
                            now.severity =
                                [Severity::Severe, Severity::Minor, Severity::Extreme][*value]
                        }
                        1 => now.is_expired = value % 2 == 0,
                        2 => now.sectors = 1 << value,
                        3 => now.tlp = [Tlp::Clear, Tlp::Green, Tlp::Amber][*value],
                        _ => {}
                    },
                    title,
                );

                let is_last = index + 1 == changes.len();
                if is_last || polls[index % polls.len()] {
                    let mut subscription = hub
                        .subscribe(&after(at), filter.clone(), Tlp::Green)
                        .unwrap();
                    at = index as u64 + 1;
                    for (kind, _) in receive_to(&mut subscription, at).await {
                        has_record = kind != "vatra.alert.left";
                    }
                }
            }

            let (now, _) = *provider.states.lock().last().unwrap();
            let view = format!("{{\"title\":\"{title}\"}}");
            assert_eq!(
                has_record,
                now.tlp <= Tlp::Green && filter.matches(&now, view.as_bytes())
            );
        });
    }
}

fn poll_schedule() -> impl Strategy<Value = Vec<bool>> {
    prop::collection::vec(any::<bool>(), 1..8)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn interleaved_pushes_and_reads_deliver_every_match_in_order(
        pushes in prop::collection::vec(prop::collection::vec(any::<bool>(), 1..150), 1..12),
        reads in prop::collection::vec(0..200_usize, 1..12),
        start in 0..40_u64,
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        runtime.block_on(async move {
            let (hub, provider) = hub(MemoryProvider::new());
            provider.push(&[Severity::Severe; 40]);

            let filter = Filter::parse([("severity", "severe")]).unwrap();
            let mut subscription = hub.subscribe(&after(start), filter, Tlp::Red).unwrap();
            let mut wanted = expected(start + 1, 40);
            let mut seen = Vec::new();
            let mut last = 40;
            for (push, read) in pushes.iter().zip(reads.iter().cycle()) {
                let severities: Vec<_> = push
                    .iter()
                    .map(|severe| {
                        if *severe {
                            Severity::Severe
                        } else {
                            Severity::Minor
                        }
                    })
                    .collect();
                provider.push(&severities);

                let positions = (last + 1..)
                    .zip(push)
                    .filter(|(p, severe)| is_event(*p) && **severe);
                wanted.extend(positions.map(|(position, _)| position));
                last += push.len() as u64;

                while seen.len() < wanted.len().min(*read) {
                    if let Some(Item::Event(event)) = subscription.next().await.unwrap() {
                        seen.push(event.position().0);
                    }
                }

                tokio::task::yield_now().await;
            }

            while seen.len() < wanted.len() {
                if let Some(Item::Event(event)) = subscription.next().await.unwrap() {
                    seen.push(event.position().0);
                }
            }
            assert_eq!(seen, wanted);
        });
    }
}
