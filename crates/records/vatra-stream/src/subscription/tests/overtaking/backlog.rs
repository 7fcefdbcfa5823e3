//! The oldest urgent event that waits for a consumer.

use vatra_protocol::LogId;

use super::*;
use crate::backlog::{Backlog, Consumption};
use crate::subscription::receipts::BUSY_EVENTS_MIN;

/// Returns a consumer that wants everything and has received nothing.
pub(super) fn consumer() -> Consumption {
    Consumption {
        interest: Arc::new(Interest {
            filter: Filter::default(),
            clearance: Tlp::Red,
        }),
        done: PositionSet::default(),
        frontier: Vec::new(),
        frontier_at: WallMs(0),
        receipts: None,
        rejected: BTreeSet::new(),
        history_until: WallMs(0),
    }
}

/// Returns a subscription from now on, its receipts, and its consumer.
fn connect(hub: &Hub) -> (Subscription, Receipts, Consumption) {
    let receipts = Receipts::default();
    let subscription = open(hub, Start::Now);
    let consumer = Consumption {
        receipts: Some(receipts.clone()),
        ..consumer()
    };

    let subscription = subscription.with_ack_window(1_000, receipts.clone());
    (subscription, receipts, consumer)
}

/// Returns the position of the oldest waiting event. The clock must be paused, so that the search is complete.
pub(super) fn oldest(backlog: &mut Backlog, consumer: &Consumption) -> Option<u64> {
    let waiting = backlog.oldest(consumer, Duration::from_secs(1))?;
    Some(waiting.position.0)
}

#[tokio::test(start_paused = true)]
async fn event_that_has_overtaken_waits_only_until_it_is_confirmed() {
    let (hub, records) = Records::start();
    let mut backlog = hub.backlog();
    let (mut subscription, _, consumer) = connect(&hub);

    records.create(BACKLOG, Class::Bulk);
    assert_eq!(oldest(&mut backlog, &consumer), None);

    let flash = records.create(1, Class::Flash);
    assert_eq!(oldest(&mut backlog, &consumer), Some(flash));
    assert_eq!(positions(&mut subscription, 1).await, [flash]);
    assert_eq!(oldest(&mut backlog, &consumer), Some(flash));

    subscription.confirm_all([record_id(flash)].into_iter());
    assert_eq!(oldest(&mut backlog, &consumer), Some(flash), "rejected");

    subscription.confirm_all(std::iter::empty());
    assert_eq!(oldest(&mut backlog, &consumer), None);
    assert!(backlog.is_cleared());
}

#[tokio::test(start_paused = true)]
async fn burst_waits_until_its_last_event_is_acknowledged() {
    let (hub, records) = Records::start();
    let mut backlog = hub.backlog();
    let (mut subscription, receipts, consumer) = connect(&hub);

    records.create(40, Class::Flash);
    let events = take(&mut subscription, 40).await;
    assert_eq!(oldest(&mut backlog, &consumer), Some(1));

    receipts
        .acknowledge(events[38].cursor.tag.unwrap())
        .unwrap();
    assert_eq!(oldest(&mut backlog, &consumer), Some(events[39].position));

    receipts
        .acknowledge(events[39].cursor.tag.unwrap())
        .unwrap();
    assert_eq!(oldest(&mut backlog, &consumer), None);
}

#[tokio::test(start_paused = true)]
async fn only_events_within_filter_and_clearance_wait() {
    let (hub, records) = Records::start();
    let mut backlog = hub.backlog();
    let consumer = Consumption {
        interest: Arc::new(Interest {
            filter: Filter::parse([("severity", "extreme")]).unwrap(),
            clearance: Tlp::Green,
        }),
        done: PositionSet::up_to(Position(2)),
        ..consumer()
    };

    records.append(1, Class::Flash, |it| it.severity = Severity::Extreme);
    records.create(2, Class::Flash);
    records.respond(2, 1);
    records.append(5, Class::Flash, |it| {
        it.severity = Severity::Extreme;
        it.tlp = Tlp::Red;
    });
    assert_eq!(oldest(&mut backlog, &consumer), None);

    // The consumer has never had this alert, so it needs neither the alert nor its end.
    records.append(6, Class::Flash, |it| it.severity = Severity::Extreme);
    assert_eq!(oldest(&mut backlog, &consumer), Some(6));
    records.cancel(6);
    assert_eq!(oldest(&mut backlog, &consumer), None);

    let cancellation = records.cancel(1);
    assert_eq!(oldest(&mut backlog, &consumer), Some(cancellation));
}

#[tokio::test(start_paused = true)]
async fn stored_events_wait_unless_they_are_history_or_in_the_frontier() {
    let (hub, records) = Records::start();
    records.create(10, Class::Flash);
    let mut backlog = hub.backlog();
    let mut consumer = consumer();

    consumer.history_until = WallMs(4);
    assert_eq!(oldest(&mut backlog, &consumer), Some(4));

    consumer.frontier.push(CursorPart {
        heights: BTreeMap::from([(LogId([1; 16]), 7)]),
        checksum: None,
        keys: None,
    });
    assert_eq!(oldest(&mut backlog, &consumer), Some(8));

    // The consumer was created by a node whose clock is ahead.
    let mut backlog = hub.backlog();
    consumer.history_until = WallMs(1_000);
    assert_eq!(oldest(&mut backlog, &consumer), None);
    let new = records.create(1, Class::Flash);
    assert_eq!(oldest(&mut backlog, &consumer), Some(new));
}

#[tokio::test(start_paused = true)]
async fn search_is_bounded_and_long_history_does_not_hide_a_new_event() {
    let (hub, records) = Records::start();
    records.create(1_000, Class::Flash);
    let mut backlog = hub.backlog();
    records.create(1_000, Class::Flash);

    let consumer = Consumption {
        history_until: WallMs(1_001),
        ..consumer()
    };
    let waiting = backlog.oldest(&consumer, Duration::ZERO).unwrap();
    assert_eq!(waiting.position, Position(1_001));
    assert_eq!(records.examined.load(Ordering::Relaxed), 2);
}

#[tokio::test(start_paused = true)]
async fn subscriber_is_busy_only_while_it_confirms_many_events() {
    let (hub, records) = Records::start();
    let (mut subscription, receipts, _) = connect(&hub);

    records.create(BUSY_EVENTS_MIN, Class::Bulk);
    let events = take(&mut subscription, BUSY_EVENTS_MIN).await;
    let tag = |index: usize| events[index].cursor.tag.unwrap();
    receipts.acknowledge(tag(BUSY_EVENTS_MIN - 2)).unwrap();
    assert!(!receipts.is_busy());

    receipts.acknowledge(tag(BUSY_EVENTS_MIN - 1)).unwrap();
    assert!(receipts.is_busy());
    assert!(receipts.successor().is_busy());

    tokio::time::advance(Duration::from_secs(45)).await;
    assert!(!receipts.is_busy());
}
