//! Expiry notices across restarts and clock steps.

use vatra_schema::draft::AlertDraft;
use vatra_stream::StoredEvent;

use super::departures::types;
use super::*;

/// Returns the create of an alert that expires at `at`.
fn expiring_alert(number: u32, at: u64) -> Create {
    let mut create = create(number);
    create.ops.push(expires(at));
    create
}

fn expires(at: u64) -> Op {
    let json = format!(
        r#"{{"kind":"outage","title":"t","severity":"minor","sectors":["energy"],"tlp":"green","expires":"{}"}}"#,
        WallMs(at)
    );
    let draft = AlertDraft::from_json(json.as_bytes()).expect("draft should be valid");
    let ops = draft
        .into_create(member(UA), [0; 16])
        .expect("input should be within limits")
        .ops;
    ops.into_iter()
        .find(|op| matches!(op, Op::Set { field, .. } if field == "expires"))
        .expect("draft should set `expires`")
}

fn id(number: u32) -> RecordId {
    record_id(member(UA), &create(number))
}

impl ProjectorFixture {
    /// Commits all notices that are due at `now`, as the node's driver does.
    fn emit_notices(&mut self, now: u64) -> Vec<StoredEvent> {
        let mut events = Vec::new();
        for _ in 0..100 {
            let notices = self
                .projector
                .notices(WallMs(now), WallMs(now), self.store.next_position())
                .expect("store should be readable");
            let Some(notices) = notices else {
                return events;
            };

            self.store
                .commit(&notices.commit)
                .expect("commit should succeed");
            self.projector.after_notices(&notices);
            events.extend(notices.events);
        }

        panic!("notices did not terminate");
    }

    fn restart_with_watermark(&mut self) {
        let watermark = crate::expiry::watermark(
            &self
                .store
                .reader()
                .snapshot()
                .expect("in-memory store should not fail"),
        )
        .expect("store should be readable");
        self.projector = projector(&self.store, self.projector.state);
        self.projector.expiry.watermark = watermark;
    }
}

#[test]
fn expiry_is_emitted_once_across_restarts() {
    let mut fixture = ProjectorFixture::new();
    assert_eq!(fixture.emit_notices(1_000), []);

    for (number, at) in [(1, 5_000), (2, 7_000), (3, 500)] {
        fixture.publish(UA, Change::Create(expiring_alert(number, at)));
    }
    assert_eq!(fixture.emit_notices(4_999), []);

    let emitted = fixture.emit_notices(5_000);
    assert_eq!(types(&emitted), [(EventType::AlertExpired, id(1))]);

    let now = emitted[0].summary.expect("record should be visible");
    assert!(
        now.is_expired
            && emitted[0].earlier[0].is_some_and(|before| !before.is_expired)
            && emitted[0].is_notice
    );
    assert!(String::from_utf8_lossy(&emitted[0].view).ends_with(",\"expired\":true}"));

    fixture.restart_with_watermark();
    assert_eq!(
        types(&fixture.emit_notices(9_000)),
        [(EventType::AlertExpired, id(2))],
        "a record that expired during downtime must be reported"
    );

    fixture.restart_with_watermark();
    assert_eq!(fixture.emit_notices(9_001), []);
    assert_eq!(
        fixture.history_len(id(1)),
        1,
        "an expiry must not appear in the history"
    );

    // A replay contains the same notices. The third alert was already expired when it arrived.
    let all = fixture
        .projector
        .views
        .events(Position(0), PAGE_ROWS_MAX)
        .expect("store should be readable")
        .0;
    let expired = all
        .iter()
        .filter(|event| event.event_type == EventType::AlertExpired)
        .map(|event| event.record);
    assert_eq!(expired.collect::<Vec<_>>(), [id(1), id(2)]);
    assert!(
        all.iter()
            .all(|event| event.summary.is_some_and(|summary| summary.is_expired))
    );
}

#[test]
fn extended_alert_becomes_active_and_expires_again() {
    let mut fixture = ProjectorFixture::new();
    let created = fixture.entry(UA, &[Change::Create(expiring_alert(1, 5_000))]);
    fixture.ingest(vec![created.clone()]);
    fixture.emit_notices(6_000);

    let extended = edit(
        id(1),
        SectionId::Core,
        vec![ChangeId::derive(&created.hash(), 0)],
        expires(8_000),
    );
    assert_eq!(fixture.publish(UA, extended), [EventType::AlertUpdated]);

    let last = fixture
        .projector
        .views
        .events(Position(2), 1)
        .expect("store should be readable")
        .0
        .remove(0);
    assert!(!last.summary.expect("record should be visible").is_expired);
    assert!(
        last.earlier[0].is_some_and(|before| before.is_expired),
        "subscribers that filter on active alerts must receive it again"
    );
    assert_eq!(fixture.emit_notices(7_999), []);
    assert_eq!(
        types(&fixture.emit_notices(8_000)),
        [(EventType::AlertExpired, id(1))]
    );
}

#[test]
fn clock_step_back_reverts_expiries() {
    const DAY: u64 = 86_400_000;

    let mut fixture = ProjectorFixture::new();
    for number in 0..10 {
        fixture.publish(
            UA,
            Change::Create(expiring_alert(number, DAY + u64::from(number / 4))),
        );
    }

    assert_eq!(fixture.emit_notices(400 * DAY).len(), 10);

    // An alert that arrives in the meantime is expired from the start.
    fixture.publish(UA, Change::Create(expiring_alert(10, 2 * DAY)));
    assert_eq!(
        fixture.emit_notices(400 * DAY - 1_000),
        [],
        "a one-second step must be ignored"
    );

    let back = fixture.emit_notices(DAY / 2);
    assert_eq!(back.len(), 11);
    assert!(
        back.iter()
            .all(|event| event.event_type == EventType::AlertUpdated && event.is_notice)
    );
    assert!(
        back.iter()
            .all(|event| event.summary.is_some_and(|summary| !summary.is_expired))
    );
    assert_eq!(fixture.emit_notices(DAY / 2 + 1), []);
    assert_eq!(
        types(&fixture.emit_notices(DAY)),
        (0..4)
            .map(|_| EventType::AlertExpired)
            .zip(sorted(0..4))
            .collect::<Vec<_>>()
    );
    assert_eq!(fixture.emit_notices(3 * DAY).len(), 7);
}

fn sorted(numbers: std::ops::Range<u32>) -> Vec<RecordId> {
    let mut ids: Vec<_> = numbers.map(id).collect();
    ids.sort_unstable();
    ids
}
