//! What readers hear when records cease to count, whatever the clock does.

use vatra_model::draft::AlertDraft;
use vatra_stream::StoredEvent;

use super::*;

/// An alert that expires at a moment.
fn expiring(number: u32, at: u64) -> Create {
    let mut create = create(number);
    create.ops.push(expires(at));
    create
}

fn expires(at: u64) -> Op {
    let json = format!(
        r#"{{"kind":"outage","title":"t","severity":"minor","sectors":["energy"],"tlp":"green","expires":"{}"}}"#,
        WallMs(at)
    );
    let draft = AlertDraft::from_json(json.as_bytes()).expect("a valid draft");
    let ops = draft.into_create(member(UA), [0; 16]).expect("small").ops;
    ops.into_iter().find(|op| matches!(op, Op::Set { field, .. } if field == "expires")).expect("it was given")
}

fn id(number: u32) -> RecordId {
    record_id(member(UA), &create(number))
}

impl Desk {
    /// Tells all that is due at a moment, as a driver does.
    fn tell_at(&mut self, now: u64) -> Vec<StoredEvent> {
        let mut events = Vec::new();
        for _ in 0..100 {
            let notices = self.projector.notices(WallMs(now), self.store.next_position()).expect("readable");
            let Some(notices) = notices else { return events };
            self.store.commit(&notices.commit).expect("memory has room");
            self.projector.after_notices(&notices);
            events.extend(notices.events);
        }
        panic!("there is no end of notices");
    }

    fn restart_clocked(&mut self) {
        let told_to = crate::expiry::told_to(&self.store.reader().snapshot().expect("memory")).expect("readable");
        self.projector = projector(&self.store, self.projector.state);
        self.projector.expiring.told_to = told_to;
    }
}

fn heard(events: &[StoredEvent]) -> Vec<(EventType, RecordId)> {
    events.iter().map(|event| (event.event_type, event.record)).collect()
}

#[test]
fn each_expiry_is_told_once_also_over_restarts() {
    let mut desk = Desk::new();
    assert_eq!(desk.tell_at(1_000), []);
    for (number, at) in [(1, 5_000), (2, 7_000), (3, 500)] {
        desk.publish(UA, Change::Create(expiring(number, at)));
    }
    assert_eq!(desk.tell_at(4_999), []);
    let told = desk.tell_at(5_000);
    assert_eq!(heard(&told), [(EventType::AlertExpired, id(1))]);
    let now = told[0].summary.expect("shown");
    assert!(now.is_expired && told[0].earlier[0].is_some_and(|before| !before.is_expired) && told[0].is_notice);
    assert!(String::from_utf8_lossy(&told[0].view).ends_with(",\"expired\":true}"));
    desk.restart_clocked();
    assert_eq!(heard(&desk.tell_at(9_000)), [(EventType::AlertExpired, id(2))], "what expired while it was stopped");
    desk.restart_clocked();
    assert_eq!(desk.tell_at(9_001), []);
    assert_eq!(desk.history_len(id(1)), 1, "an expiry is no change");
    // Who reads from the start is told the same, and that the third was expired when it came.
    let all = desk.projector.views.events(Position(0), PAGE_ROWS_MAX).expect("readable").0;
    let expired = all.iter().filter(|event| event.event_type == EventType::AlertExpired).map(|event| event.record);
    assert_eq!(expired.collect::<Vec<_>>(), [id(1), id(2)]);
    assert!(all.iter().all(|event| event.summary.is_some_and(|summary| summary.is_expired)));
}

#[test]
fn an_alert_that_was_extended_counts_again_and_expires_again() {
    let mut desk = Desk::new();
    let created = desk.entry(UA, &[Change::Create(expiring(1, 5_000))]);
    desk.take(vec![created.clone()]);
    desk.tell_at(6_000);
    let extended = edit(id(1), SectionId::Core, vec![ChangeId::derive(&created.hash(), 0)], expires(8_000));
    assert_eq!(desk.publish(UA, extended), [EventType::AlertUpdated]);
    let last = desk.projector.views.events(Position(2), 1).expect("readable").0.remove(0);
    assert!(!last.summary.expect("shown").is_expired);
    assert!(last.earlier[0].is_some_and(|before| before.is_expired), "a subscriber of active alerts gets it back");
    assert_eq!(desk.tell_at(7_999), []);
    assert_eq!(heard(&desk.tell_at(8_000)), [(EventType::AlertExpired, id(1))]);
}

#[test]
fn a_clock_that_had_jumped_leaves_nothing_behind() {
    const DAY: u64 = 86_400_000;
    let mut desk = Desk::new();
    for number in 0..10 {
        desk.publish(UA, Change::Create(expiring(number, DAY + u64::from(number / 4))));
    }
    assert_eq!(desk.tell_at(400 * DAY).len(), 10);
    // An alert that comes meanwhile counts as expired from the start.
    desk.publish(UA, Change::Create(expiring(10, 2 * DAY)));
    assert_eq!(desk.tell_at(400 * DAY - 1_000), [], "a second is no jump");
    let back = desk.tell_at(DAY / 2);
    assert_eq!(back.len(), 11);
    assert!(back.iter().all(|event| event.event_type == EventType::AlertUpdated && event.is_notice));
    assert!(back.iter().all(|event| event.summary.is_some_and(|summary| !summary.is_expired)));
    assert_eq!(desk.tell_at(DAY / 2 + 1), []);
    assert_eq!(
        heard(&desk.tell_at(DAY)),
        (0..4).map(|_| EventType::AlertExpired).zip(sorted(0..4)).collect::<Vec<_>>()
    );
    assert_eq!(desk.tell_at(3 * DAY).len(), 7);
}

fn sorted(numbers: std::ops::Range<u32>) -> Vec<RecordId> {
    let mut ids: Vec<_> = numbers.map(id).collect();
    ids.sort_unstable();
    ids
}
