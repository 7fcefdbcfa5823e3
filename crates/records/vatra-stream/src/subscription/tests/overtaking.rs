//! Urgent events that overtake a backlog.

use std::ops::ControlFlow;
use std::sync::atomic::AtomicUsize;

use vatra_schema::view::ItemTag;

use super::*;
use crate::provider::{Arrival, UrgentEvent};
use crate::subscription::overtaking::{
    FLASH_ESCORTS_MAX, QUEUED_MAX, RECORDS_AHEAD_MAX, STORED_MOOT_MAX, UNACKNOWLEDGED_MIN,
};

mod backlog;

/// Length of a backlog of ordinary alerts, which exceeds what a subscription buffers.
const BACKLOG: usize = 200;

/// An event provider with many records. A record is identified by the position of its creation.
struct Records {
    stream: Mutex<Stream>,
    durable: watch::Sender<Position>,
    /// Number of urgent events that subscribers have examined.
    examined: AtomicUsize,
}

#[derive(Default)]
struct Stream {
    /// The events, each with the summary that it produced.
    events: Vec<StoredEvent>,
    /// The positions of each record's events.
    histories: BTreeMap<u64, Vec<u64>>,
}

/// What a subscriber has received in one event.
#[derive(Debug)]
struct Received {
    id: String,
    record: u64,
    /// The event's own position.
    position: u64,
    cursor: u64,
    /// The position of the record's latest event when its view was read, unless the event has no view.
    version: Option<u64>,
    has_left: bool,
}

fn record_id(record: u64) -> RecordId {
    RecordId(u128::from(record).to_be_bytes())
}

fn number_of(record: RecordId) -> u64 {
    u128::from_be_bytes(record.0).try_into().unwrap()
}

impl Stream {
    /// Returns the latest position and the current summary of a record.
    fn state(&self, record: u64) -> (u64, Summary) {
        let latest = *self.histories[&record].last().unwrap();
        (latest, self.events[latest as usize - 1].summary.unwrap())
    }

    fn read(&self, position: u64) -> StoredEvent {
        let event = self.events[position as usize - 1].clone();
        let (version, summary) = self.state(number_of(event.record));
        StoredEvent {
            summary: Some(summary),
            view: format!("{{\"version\":{version}}}").into_bytes().into(),
            ..event
        }
    }
}

impl Records {
    fn start() -> (Hub, Arc<Records>) {
        let records = Arc::new(Records {
            stream: Mutex::default(),
            durable: watch::Sender::new(Position(0)),
            examined: AtomicUsize::new(0),
        });
        (Hub::start(records.clone(), origin(), config()), records)
    }

    fn last(&self) -> u64 {
        self.durable.borrow().0
    }

    /// Creates `count` alerts in entries of `class`, and returns the last.
    fn create(&self, count: usize, class: Class) -> u64 {
        for _ in 0..count {
            self.append(self.last() + 1, class, |_| {});
        }
        self.last()
    }

    fn cancel(&self, record: u64) -> u64 {
        self.append(record, Class::Flash, |it| {
            it.status = AlertStatus::Cancelled
        })
    }

    /// Adds `count` responses to `record`, and returns the position of the last.
    fn respond(&self, record: u64, count: usize) -> u64 {
        for _ in 0..count {
            self.append(record, Class::FollowUp, |it| it.ack_hash += 1);
        }
        self.last()
    }

    /// Appends an event that creates or changes `record`, and returns its position.
    fn append(&self, record: u64, class: Class, change: impl FnOnce(&mut Summary)) -> u64 {
        let mut stream = self.stream.lock();
        let position = stream.events.len() as u64 + 1;
        let before = (record != position).then(|| stream.state(record).1);
        let mut summary = before.or(stored(1, Severity::Severe).summary).unwrap();
        change(&mut summary);

        stream.histories.entry(record).or_default().push(position);
        stream.events.push(StoredEvent {
            event_type: match before {
                None => EventType::AlertCreated,
                Some(_) => EventType::AlertUpdated,
            },
            record: record_id(record),
            made_at: now(),
            urgent_class: class.is_urgent().then_some(class),
            summary: Some(summary),
            earlier: [before.filter(|before| *before != summary), None],
            ..stored(position, summary.severity)
        });
        self.durable.send_replace(Position(position));
        position
    }
}

impl EventProvider for Records {
    fn store_id(&self) -> StoreId {
        STORE
    }

    fn label(&self, record: RecordId) -> Option<Tlp> {
        Some(self.stream.lock().state(number_of(record)).1.tlp)
    }

    fn pruned_to(&self) -> Position {
        Position(0)
    }

    fn events_after(&self, after: Position, limit: usize) -> Result<EventBatch, ReadError> {
        let stream = self.stream.lock();
        let end = (stream.events.len() as u64).min(after.0 + limit as u64);
        Ok(EventBatch {
            events: (after.0 + 1..=end).map(|at| stream.read(at)).collect(),
            end: Position(end),
        })
    }

    fn active_alerts(&self, item: ItemTag, at: Position) -> Result<Vec<StoredEvent>, ReadError> {
        let stream = self.stream.lock();
        let is_wanted = |record: &&u64| {
            let (_, summary) = stream.state(**record);
            summary.item == Some(item) && summary.status == AlertStatus::Active
        };
        let event = |record: &u64| StoredEvent {
            position: at,
            ..stream.read(*record)
        };
        Ok(stream
            .histories
            .keys()
            .filter(is_wanted)
            .map(event)
            .collect())
    }

    fn visit_urgent(&self, after: Position, visit: &mut dyn FnMut(UrgentEvent)) {
        let stream = self.stream.lock();
        for event in stream.events[after.0 as usize..].iter().rev() {
            let Some(class) = event.urgent_class else {
                continue;
            };

            self.examined.fetch_add(1, Ordering::Relaxed);
            let record = number_of(event.record);
            visit(UrgentEvent {
                position: event.position,
                record: event.record,
                class,
                created: Position(record),
                summary: Some(stream.state(record).1),
            });
        }
    }

    fn next_urgent(&self, after: Position) -> Option<UrgentEvent> {
        let stream = self.stream.lock();
        let mut later = stream.events[after.0 as usize..].iter();
        let event = later.find(|event| event.urgent_class.is_some())?;

        self.examined.fetch_add(1, Ordering::Relaxed);
        let record = number_of(event.record);
        Some(UrgentEvent {
            position: event.position,
            record: event.record,
            class: event.urgent_class?,
            created: Position(record),
            summary: Some(stream.state(record).1),
        })
    }

    /// All events are in one log, and each is stored at the millisecond of its position.
    fn arrival(&self, position: Position, frontier: &[CursorPart]) -> Option<Arrival> {
        let mut heights = frontier.iter().flat_map(|part| part.heights.values());
        Some(Arrival {
            stored_at: WallMs(position.0),
            is_covered: heights.any(|height| position.0 <= *height),
            is_notice: false,
        })
    }

    fn visit_record(
        &self,
        record: RecordId,
        after: Position,
        last: Position,
        visit: &mut dyn FnMut(StoredEvent) -> ControlFlow<()>,
    ) -> Result<(), ReadError> {
        let stream = self.stream.lock();
        for position in &stream.histories[&number_of(record)] {
            if (after.0 + 1..=last.0).contains(position) && visit(stream.read(*position)).is_break()
            {
                break;
            }
        }
        Ok(())
    }

    fn latest(&self, record: RecordId) -> Result<Option<StoredEvent>, ReadError> {
        let stream = self.stream.lock();
        Ok(Some(stream.read(stream.state(number_of(record)).0)))
    }

    fn views_ahead_to(&self) -> Position {
        Position(self.last())
    }

    fn durable(&self) -> watch::Receiver<Position> {
        self.durable.subscribe()
    }
}

fn decode(event: &EncodedEvent) -> Received {
    let line: Value = serde_json::from_slice(&event.line()).unwrap();
    let id = line["id"].as_str().unwrap().to_owned();
    let (change, _) = id.split_once('.').unwrap();

    Received {
        record: number_of(event.record().unwrap()),
        position: u64::from_str_radix(change, 16).unwrap(),
        cursor: event.position().0,
        version: line["data"]["version"].as_u64(),
        has_left: event.has_left(),
        id,
    }
}

/// Returns the next `count` events, or fewer if the subscription has only checkpoints left.
///
/// The clock must be paused.
async fn take(subscription: &mut Subscription, count: usize) -> Vec<Received> {
    let mut received = Vec::new();
    let mut idle_count = 0;
    while received.len() < count && idle_count < 4 {
        if let Some(Item::Event(event)) = subscription.next().await.unwrap() {
            received.push(decode(&event));
            idle_count = 0;
        } else {
            idle_count += 1;
        }
    }
    received
}

/// Like [`take`], but returns the positions of the events.
async fn positions(subscription: &mut Subscription, count: usize) -> Vec<u64> {
    let received = take(subscription, count).await;
    received.iter().map(|event| event.position).collect()
}

#[tokio::test(start_paused = true)]
async fn flash_alert_overtakes_thousands_of_follow_ups_before_and_after_it() {
    let (hub, records) = Records::start();
    let warning = records.create(1, Class::Flash);
    let mut subscription = open(&hub, Start::Now).urgent_first();

    records.respond(warning, 5_000);
    let first = records.create(1, Class::Flash);
    records.respond(warning, 5_000);
    assert_eq!(positions(&mut subscription, 3).await, [first, 2, 3]);

    let second = records.create(1, Class::Flash);
    assert_eq!(positions(&mut subscription, 2).await, [second, 4]);
    assert_eq!(
        records.examined.load(Ordering::Relaxed),
        10_002,
        "no event is examined twice"
    );
}

#[tokio::test(start_paused = true)]
async fn cancellation_and_follow_up_overtake_older_flash_alerts() {
    let (hub, records) = Records::start();
    records.create(2, Class::Flash);
    let mut subscription = open(&hub, Start::Now).urgent_first();
    let newest = records.create(600, Class::Flash);
    assert_eq!(positions(&mut subscription, 1).await, [newest]);

    let cancellation = records.cancel(1);
    assert_eq!(positions(&mut subscription, 1).await, [cancellation]);
    let response = records.respond(2, 1);
    assert_eq!(positions(&mut subscription, 1).await, [response]);

    let rest = positions(&mut subscription, usize::MAX).await;
    assert_eq!(rest, Vec::from_iter((3..newest).rev()));
    assert_eq!(subscription.position().0, response);
}

#[tokio::test(start_paused = true)]
async fn urgent_event_takes_its_record_along_and_keeps_the_cursor_and_its_id() {
    let (hub, records) = Records::start();
    let alert = records.create(BACKLOG, Class::Bulk);
    let edit = records.append(alert, Class::Routine, |_| {});
    let raise = records.append(alert, Class::Flash, |it| it.severity = Severity::Extreme);

    let mut subscription = open(&hub, after(5)).urgent_first();
    let early = take(&mut subscription, 3).await;
    let in_order = take(&mut open(&hub, after(alert - 1)), 3).await;
    for ((early, in_order), position) in early.iter().zip(in_order).zip([alert, edit, raise]) {
        assert_eq!((early.position, early.cursor), (position, 5));
        assert_eq!(early.id, in_order.id);
    }

    // A sink repeats an event that its receiver has rejected.
    let repeated = subscription
        .redeliver(record_id(alert))
        .await
        .unwrap()
        .unwrap();
    assert_eq!(decode(&repeated).id, early[2].id);
    assert_eq!(
        positions(&mut subscription, usize::MAX).await,
        Vec::from_iter(6..alert)
    );
}

#[tokio::test(start_paused = true)]
async fn responses_to_a_cancelled_alert_delay_another_flash_alert_only_briefly() {
    let (hub, records) = Records::start();
    let warning = records.create(1, Class::Flash);
    let mut subscription = open(&hub, Start::Now).urgent_first();
    for _ in 0..BACKLOG {
        records.append(warning, Class::Priority, |_| {});
    }
    let other = records.create(1, Class::Flash);
    let cancellation = records.cancel(warning);

    let received = positions(&mut subscription, usize::MAX).await;
    assert!(
        received[..FLASH_ESCORTS_MAX + 2].contains(&other),
        "{received:?}"
    );
    assert_eq!(received.last(), Some(&cancellation));
}

#[tokio::test(start_paused = true)]
async fn window_holds_back_older_urgent_events_but_not_new_ones() {
    let (hub, records) = Records::start();
    let warning = records.create(1, Class::Flash);
    let (acknowledge, acknowledged) = watch::channel(Position(warning));
    let mut subscription = open(&hub, Start::Now)
        .urgent_first()
        .with_ack_window(5, acknowledged);
    records.create(100, Class::Flash);
    let mut received = take(&mut subscription, usize::MAX).await;
    assert_eq!(received.len(), UNACKNOWLEDGED_MIN + 5);

    let mut response_count = 0;
    for _ in 0..3 * UNACKNOWLEDGED_MIN {
        records.respond(warning, 1);
        let responses = take(&mut subscription, usize::MAX).await;
        response_count += responses.len();
        received.extend(responses);
    }
    assert_eq!(response_count, 2 * UNACKNOWLEDGED_MIN);

    let flash = records.create(1, Class::Flash);
    assert_eq!(positions(&mut subscription, usize::MAX).await, [flash]);

    // Acknowledgements release the rest.
    let mut all = Vec::new();
    while let Some(last) = received.last() {
        acknowledge.send_replace(Position(last.cursor));
        all.extend(received.iter().map(|event| event.position));
        received = take(&mut subscription, usize::MAX).await;
    }
    all.sort_unstable();
    assert_eq!(all, Vec::from_iter(warning + 1..flash));
}

#[tokio::test(start_paused = true)]
async fn replay_starts_with_the_present_and_leaves_ended_history_in_order() {
    let (hub, records) = Records::start();
    let active = records.create(1, Class::Flash);
    for _ in 0..BACKLOG {
        records.cancel(records.create(1, Class::Flash));
    }

    let mut subscription = open(&hub, Start::Beginning).urgent_first();
    let received = positions(&mut subscription, 2 * STORED_MOOT_MAX + 3).await;
    assert_eq!(received[2 * STORED_MOOT_MAX..], [active, 2, 3]);

    // A node that catches up stores old endings too.
    let old = records.create(1, Class::Flash);
    records.cancel(old);
    records.stream.lock().events.last_mut().unwrap().made_at = WallMs(1);
    assert_eq!(positions(&mut subscription, 1).await, [4]);
}

#[tokio::test(start_paused = true)]
async fn grouped_subscriber_gets_the_replacement_of_a_cancelled_alert_first() {
    let (hub, records) = Records::start();
    let about_item = |it: &mut Summary| it.item = Some(ItemTag([1; 8]));
    let first = records.append(1, Class::Routine, about_item);
    let second = records.append(2, Class::Routine, about_item);
    records.create(BACKLOG, Class::Bulk);
    let mut subscription = open(&hub, Start::Beginning).urgent_first().once_per_item();
    assert_eq!(positions(&mut subscription, 2).await, [first, 3]);

    let cancellation = records.cancel(first);
    let received = take(&mut subscription, 3).await;
    let received = Vec::from_iter(received.iter().map(|it| (it.position, it.cursor)));
    assert_eq!(received, [(second, 3), (cancellation, 3), (4, 4)]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn follow_ups_beyond_the_limits_stay_in_order_and_leave_room_for_flash_alerts() {
    let (hub, records) = Records::start();
    let mut subscription = open(&hub, Start::Now).urgent_first();
    records.create(QUEUED_MAX + 2, Class::FollowUp);
    take(&mut subscription, QUEUED_MAX).await;
    assert_eq!(positions(&mut subscription, 1).await, [1]);

    // Reaching the second limit by delivery would take too long.
    let newest = records.create(1, Class::FollowUp);
    let ahead =
        (1..=RECORDS_AHEAD_MAX as u64).map(|it| (record_id(newest + 1 + it), Position(newest)));
    subscription.overtaking.ahead.extend(ahead);
    let flash = records.create(1, Class::Flash);
    assert_eq!(positions(&mut subscription, 2).await, [flash, 2]);
}

/// A subscriber that discards repeated IDs and keeps a copy of the matching records.
#[derive(Default)]
struct Mirror {
    ids: Vec<String>,
    /// The version of each record that matches.
    records: BTreeMap<u64, u64>,
    /// The newest version of each record that was ever received.
    newest: BTreeMap<u64, u64>,
    /// The position of each record's last event on this connection.
    positions: BTreeMap<u64, u64>,
    cursor: u64,
}

impl Mirror {
    fn apply(&mut self, events: Vec<Received>) {
        for event in events {
            assert!(self.positions.insert(event.record, event.position) < Some(event.position));
            let version = event.version.unwrap();
            assert!(self.newest.insert(event.record, version) <= Some(version));
            assert!(event.cursor >= self.cursor);
            self.cursor = event.cursor;

            if self.ids.contains(&event.id) {
                continue;
            }
            self.ids.push(event.id);
            if event.has_left {
                self.records.remove(&event.record);
            } else {
                self.records.insert(event.record, version);
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn subscriber_never_regresses_and_ends_with_the_matching_records(
        steps in prop::collection::vec((0..8_u8, 1..=12_u64, 0..3_usize), 1..80),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .start_paused(true)
            .build()
            .unwrap();
        runtime.block_on(async move {
            let (hub, records) = Records::start();
            let connect = |cursor| {
                let filter = Filter::parse([("severity", "severe")]).unwrap();
                hub.subscribe(&after(cursor), filter, Tlp::Red).unwrap().urgent_first()
            };

            records.create(40, Class::Bulk);
            let mut subscription = connect(0);
            let mut mirror = Mirror::default();
            for (step, number, class) in steps {
                let class = [Class::Flash, Class::FollowUp, Class::Routine][class];
                let record = 3 * number;
                match step {
                    0 => drop(records.create(5, class)),
                    1 => drop(records.append(record, class, |it| it.severity = Severity::Minor)),
                    2 => drop(records.append(record, class, |it| it.severity = Severity::Severe)),
                    3 | 4 => drop(records.append(record, class, |_| {})),
                    5 | 6 => mirror.apply(take(&mut subscription, number as usize / 3).await),
                    _ => {
                        subscription = connect(mirror.cursor);
                        mirror.positions.clear();
                    }
                }
            }
            mirror.apply(take(&mut subscription, usize::MAX).await);

            let stream = records.stream.lock();
            let states = stream.histories.keys().map(|record| (*record, stream.state(*record)));
            let matching = states.filter(|(_, (_, summary))| summary.severity == Severity::Severe);
            let versions = matching.map(|(record, (version, _))| (record, version));
            assert_eq!(mirror.records, BTreeMap::from_iter(versions));
        });
    }
}
