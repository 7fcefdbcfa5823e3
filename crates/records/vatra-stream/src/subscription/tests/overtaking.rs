//! Urgent events that overtake a backlog.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicUsize;

use vatra_schema::view::ItemTag;

use super::*;
use crate::provider::{Arrival, UrgentEvent};
use crate::subscription::overtaking::FLASH_ESCORTS_MAX;
use crate::subscription::overtaking::feeds::RANGES_MAX;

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

#[derive(Clone, Default)]
struct Stream {
    /// The events, each with the summary that it produced.
    events: Vec<StoredEvent>,
    /// The positions of each record's events.
    histories: BTreeMap<u64, Vec<u64>>,
    /// The version that each event produced, which is also the hash of its commit.
    versions: Vec<u64>,
    /// Number of events in all histories, including discarded ones.
    written_count: u64,
    /// Whether an edit that no filter can see is left out if its record has a later event.
    coalesces: bool,
    stale_to: Position,
}

/// What a subscriber has received in one event.
#[derive(Debug)]
struct Received {
    id: String,
    /// The event's own position.
    position: u64,
    cursor: Cursor,
}

fn record_id(record: u64) -> RecordId {
    RecordId(u128::from(record).to_be_bytes())
}

fn number_of(record: RecordId) -> u64 {
    u128::from_be_bytes(record.0).try_into().unwrap()
}

impl Stream {
    fn latest(&self, record: u64) -> u64 {
        *self.histories[&record].last().unwrap()
    }

    /// Returns the current version and summary of a record.
    fn state(&self, record: u64) -> (u64, Summary) {
        let index = self.latest(record) as usize - 1;
        (self.versions[index], self.events[index].summary.unwrap())
    }

    fn commit(&self, end: Position) -> Option<CommitId> {
        let hash = *self.versions.get((end.0 as usize).checked_sub(1)?)?;
        Some(CommitId { end, hash })
    }

    /// Returns the event at `position`, unless it is coalesced into a later one and before `last`.
    fn event(&self, position: u64, last: u64) -> Option<StoredEvent> {
        let event = self.read(position);
        let record = number_of(event.record);

        let is_edit = event.event_type == EventType::AlertUpdated && event.earlier[0].is_none();
        let is_superseded = self.coalesces && is_edit && position < self.latest(record).min(last);
        (!is_superseded).then_some(event)
    }

    fn urgent(&self, event: &StoredEvent) -> Option<UrgentEvent> {
        let record = number_of(event.record);
        Some(UrgentEvent {
            position: event.position,
            record: event.record,
            class: event.urgent_class?,
            author: event.origin.member,
            created: Position(record),
            summary: Some(self.state(record).1),
        })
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
        Records::start_with(Stream::default())
    }

    fn start_with(stream: Stream) -> (Hub, Arc<Records>) {
        let records = Arc::new(Records {
            durable: watch::Sender::new(Position(stream.events.len() as u64)),
            stream: Mutex::new(stream),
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

    /// Creates `count` items of a feed, and returns the last.
    fn import(&self, count: usize) -> u64 {
        for _ in 0..count {
            self.append(self.last() + 1, Class::Bulk, |it| {
                it.class = Some(Class::Bulk);
                it.attention = vatra_schema::view::AttentionLevel::None;
            });
        }
        self.last()
    }

    fn amend_last(&self, amend: impl FnOnce(&mut StoredEvent)) {
        amend(self.stream.lock().events.last_mut().unwrap());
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

        if before.is_some_and(|before| before.tlp < summary.tlp) {
            stream.stale_to = Position(position - 1);
        }

        stream.written_count += 1;
        let version = stream.written_count;
        stream.versions.push(version);
        stream.histories.entry(record).or_default().push(position);
        stream.events.push(StoredEvent {
            event_type: match before {
                None => EventType::AlertCreated,
                Some(_) => EventType::AlertUpdated,
            },
            record: record_id(record),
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

    fn last_commit(&self) -> CommitId {
        let end = Position(self.last());
        self.stream.lock().commit(end).unwrap_or_default()
    }

    fn has_commit(&self, id: CommitId) -> bool {
        self.stream.lock().commit(id.end).unwrap_or_default() == id
    }

    fn stale_to(&self) -> Position {
        self.stream.lock().stale_to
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
            events: (after.0 + 1..=end)
                .filter_map(|at| stream.event(at, u64::MAX))
                .collect(),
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
        let later = stream.events[after.0 as usize..].iter();
        for event in later.rev().filter_map(|event| stream.urgent(event)) {
            self.examined.fetch_add(1, Ordering::Relaxed);
            visit(event);
        }
    }

    fn next_urgent(&self, after: Position) -> Option<UrgentEvent> {
        let stream = self.stream.lock();
        let mut later = stream.events[after.0 as usize..].iter();
        let event = later.find_map(|event| stream.urgent(event))?;

        self.examined.fetch_add(1, Ordering::Relaxed);
        Some(event)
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

    fn record_positions(
        &self,
        record: RecordId,
        after: Position,
        last: Position,
    ) -> Result<Vec<Position>, ReadError> {
        let stream = self.stream.lock();
        let history = stream.histories[&number_of(record)].iter();
        let wanted = history.filter(|position| (after.0 + 1..=last.0).contains(position));
        Ok(wanted.take(3).copied().map(Position).collect())
    }

    fn event_at(
        &self,
        position: Position,
        last: Position,
    ) -> Result<Option<StoredEvent>, ReadError> {
        Ok(self.stream.lock().event(position.0, last.0))
    }

    fn latest(&self, record: RecordId) -> Result<Option<StoredEvent>, ReadError> {
        let stream = self.stream.lock();
        Ok(Some(stream.read(stream.latest(number_of(record)))))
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
        position: u64::from_str_radix(change, 16).unwrap(),
        cursor: line["cursor"].as_str().unwrap().parse().unwrap(),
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

fn open_urgent_first(hub: &Hub, start: Start) -> Subscription {
    open(hub, start).with_receipts(Receipts::default())
}

#[tokio::test(start_paused = true)]
async fn flash_alert_overtakes_thousands_of_follow_ups_before_and_after_it() {
    let (hub, records) = Records::start();
    let warning = records.create(1, Class::Flash);
    let mut subscription = open_urgent_first(&hub, Start::Now);

    records.respond(warning, 5_000);
    let first = records.create(1, Class::Flash);
    records.respond(warning, 5_000);
    assert_eq!(positions(&mut subscription, 3).await, [first, 2, 3]);

    let second = records.create(1, Class::Flash);
    assert_eq!(positions(&mut subscription, 2).await, [second, 4]);
    assert!(
        records.examined.load(Ordering::Relaxed) < 10_020,
        "the search is not repeated"
    );
}

#[tokio::test(start_paused = true)]
async fn rewound_events_are_not_done_and_can_be_overtaken() {
    let (hub, records) = Records::start();
    records.create(BACKLOG, Class::Routine);
    let first = records.create(1, Class::Flash);
    let receipts = Receipts::default();
    let mut subscription = open(&hub, after(1)).with_receipts(receipts.clone());

    let mark = subscription.mark();
    assert_eq!(positions(&mut subscription, 3).await, [first, 2, 3]);
    subscription.rewind(mark);
    subscription.confirm_all(std::iter::empty());
    assert_eq!(
        receipts.done(),
        Some(crate::PositionSet::up_to(Position(1)))
    );

    let second = records.create(1, Class::Flash);
    assert_eq!(positions(&mut subscription, 4).await, [second, 2, first, 3]);
    let rest = positions(&mut subscription, usize::MAX).await;
    assert_eq!(rest, Vec::from_iter(4..first));
}

#[tokio::test(start_paused = true)]
async fn members_urgencies_and_the_backlog_take_turns() {
    let (hub, records) = Records::start();
    records.create(2, Class::Routine);
    let mut subscription = open_urgent_first(&hub, Start::Now);

    let routine = records.create(1, Class::Routine);
    let response = records.respond(1, 1);
    let cancellation = records.cancel(2);
    let extreme = records.append(cancellation + 1, Class::Flash, |it| {
        it.severity = Severity::Extreme
    });
    let foreign = records.create(1, Class::Flash);
    records.amend_last(|event| event.origin.member = "PL".parse().unwrap());
    let newest = records.create(100, Class::Flash);

    let first_round = [extreme, cancellation, foreign, newest, response, routine];
    assert_eq!(positions(&mut subscription, 6).await, first_round);
    assert_eq!(
        positions(&mut subscription, 2).await,
        [newest - 1, foreign + 1]
    );

    let rest = positions(&mut subscription, usize::MAX).await;
    assert_eq!(rest.len(), 97);
    assert_eq!(subscription.position().0, newest);
}

#[tokio::test(start_paused = true)]
async fn urgent_event_takes_its_record_along_and_keeps_the_cursor_and_its_id() {
    let (hub, records) = Records::start();
    let alert = records.create(BACKLOG, Class::Bulk);
    let edit = records.append(alert, Class::Routine, |_| {});
    let raise = records.append(alert, Class::Flash, |it| it.severity = Severity::Extreme);

    let mut subscription = open_urgent_first(&hub, after(5));
    let received = take(&mut subscription, 5).await;
    let order = Vec::from_iter(
        received
            .iter()
            .map(|it| (it.position, it.cursor.position.0)),
    );
    assert_eq!(order, [(alert, 5), (6, 6), (edit, 6), (7, 7), (raise, 7)]);

    let in_order = take(&mut open(&hub, after(alert - 1)), 3).await;
    for (early, in_order) in received.iter().step_by(2).zip(in_order) {
        assert_eq!(early.id, in_order.id);
    }

    // A sink repeats an event that its receiver has rejected.
    let repeated = subscription
        .redeliver(record_id(alert))
        .await
        .unwrap()
        .unwrap();
    assert_eq!(decode(&repeated).id, received[4].id);
    assert_eq!(
        positions(&mut subscription, usize::MAX).await,
        Vec::from_iter(8..alert)
    );
}

#[tokio::test(start_paused = true)]
async fn edits_of_a_cancelled_alert_delay_another_cancellation_only_briefly() {
    let (hub, records) = Records::start();
    let warning = records.create(1, Class::Flash);
    let mut subscription = open_urgent_first(&hub, Start::Now);
    for _ in 0..BACKLOG {
        records.append(warning, Class::Priority, |_| {});
    }
    let other = records.cancel(records.create(1, Class::Routine));
    let cancellation = records.cancel(warning);

    // Every second turn is the backlog's.
    let received = positions(&mut subscription, usize::MAX).await;
    assert!(
        received[..2 * FLASH_ESCORTS_MAX + 6].contains(&other),
        "{received:?}"
    );
    assert_eq!(received.last(), Some(&cancellation));
}

#[tokio::test(start_paused = true)]
async fn feed_goes_last_and_each_record_keeps_its_order() {
    let (hub, records) = Records::start();
    let item = records.import(BACKLOG);
    let request = records.create(1, Class::Routine);
    let edit = records.append(request, Class::Routine, |_| {});
    let flash = records.create(1, Class::Flash);

    let mut subscription = open_urgent_first(&hub, Start::Beginning).with_feeds_last();
    let first = positions(&mut subscription, 5).await;
    assert_eq!(first, [flash, request, edit, 1, 2]);

    // The search has passed the creation of this item while it still belonged to the feed.
    let raise = records.append(item, Class::Routine, |it| it.class = Some(Class::Routine));
    let rest = positions(&mut subscription, usize::MAX).await;
    assert_eq!(
        rest,
        Vec::from_iter([item, raise].into_iter().chain(3..item))
    );
    assert_eq!(subscription.position().0, raise);
}

#[tokio::test(start_paused = true)]
async fn events_pass_a_feed_only_while_the_progress_can_be_saved() {
    let (hub, records) = Records::start();
    for _ in 0..RANGES_MAX + 50 {
        records.import(1);
        records.create(1, Class::Routine);
    }

    let mut subscription = open_urgent_first(&hub, Start::Beginning).with_feeds_last();
    let mut received = positions(&mut subscription, usize::MAX).await;
    assert_eq!(received.iter().position(|it| *it == 1), Some(RANGES_MAX));

    received.sort_unstable();
    assert_eq!(received, Vec::from_iter(1..=records.last()));
}

#[tokio::test(start_paused = true)]
async fn replay_starts_with_the_active_alerts() {
    let (hub, records) = Records::start();
    records.create(BACKLOG, Class::Bulk);
    let active = records.create(1, Class::Flash);
    for _ in 0..BACKLOG {
        records.cancel(records.create(1, Class::Flash));
    }

    let mut subscription = open_urgent_first(&hub, Start::Beginning);
    let newest_ended = records.last() - 1;
    assert_eq!(
        positions(&mut subscription, 3).await,
        [newest_ended, active, 1]
    );
}

#[tokio::test(start_paused = true)]
async fn grouped_subscriber_gets_the_replacement_of_a_cancelled_alert_first() {
    let (hub, records) = Records::start();
    let about_item = |it: &mut Summary| it.item = Some(ItemTag([1; 8]));
    let first = records.append(1, Class::Routine, about_item);
    let second = records.append(2, Class::Routine, about_item);
    records.create(BACKLOG, Class::Bulk);
    let mut subscription = open_urgent_first(&hub, Start::Beginning).once_per_item();
    assert_eq!(positions(&mut subscription, 2).await, [first, 3]);

    let cancellation = records.cancel(first);
    let received = take(&mut subscription, 3).await;
    let received = Vec::from_iter(
        received
            .iter()
            .map(|it| (it.position, it.cursor.position.0)),
    );
    assert_eq!(received, [(second, 3), (cancellation, 3), (4, 4)]);
}
