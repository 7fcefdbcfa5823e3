//! Responses that wait for the label under which they were written.

use vatra_protocol::limits::PENDING_CHANGES_MAX;
use vatra_protocol::quarantine::{QuarantineRule, QuarantinedOrigin};
use vatra_schema::enums::Tlp;

use super::*;
use crate::quarantine::Quarantine;

/// Returns a node with a TLP:CLEAR alert of UA, which LT may edit too.
fn with_alert() -> (ProjectorFixture, RecordId) {
    let mut alert = create(1);
    alert.writers = vec![member(LT), member(UA)];
    alert.ops.push(text("tlp", "clear"));
    let record = record_id(member(UA), &alert);

    let mut fixture = ProjectorFixture::new();
    fixture.publish(UA, Change::Create(alert));
    (fixture, record)
}

fn raise(record: RecordId, deps: Vec<ChangeId>) -> Change {
    edit(record, SectionId::Core, deps, text("tlp", "green"))
}

fn stamped_response(record: RecordId, writer: u8) -> Change {
    let section = SectionId::Response(member(writer));
    let mut change = edit(record, section, Vec::new(), text("note", "secret"));
    if let Change::Edit(edit) = &mut change {
        edit.stamp = Some(Tlp::Green);
    }
    change
}

fn awaited_labels(fixture: &ProjectorFixture) -> Vec<(RecordId, Tlp)> {
    let snapshot = fixture.store.reader().snapshot().unwrap();
    let awaited = pending::awaited_labels(&fixture.projector.views, &snapshot, 10, |_, _| true);
    Vec::from_iter(awaited.unwrap())
}

fn quarantine_lt(fixture: &mut ProjectorFixture) {
    let rule = QuarantineRule {
        is_active: true,
        ..QuarantineRule::default()
    };
    let rules = Quarantine([(QuarantinedOrigin::Member(member(LT)), rule)].into());

    let change = fixture.projector.change_quarantine(rules).unwrap().unwrap();
    fixture.store.commit(&change.commit).unwrap();
    fixture.projector.after_quarantine_change(change);
    fixture.finish();
}

#[test]
fn responses_follow_an_unblocked_raise_and_hold_no_cursor_back() {
    let (mut fixture, record) = with_alert();
    let response = fixture.entry(LT, &[stamped_response(record, LT)]);
    let section = SectionId::Response(member(LT));
    let successor = edit(
        record,
        section,
        vec![id_of(&response)],
        text("note", "next"),
    );
    assert_eq!(fixture.ingest(vec![response]).0, []);
    assert_eq!(fixture.publish(LT, successor), []);

    let snapshot = fixture.store.reader().snapshot().unwrap();
    assert_eq!(fixture.projector.awaited_changes(&snapshot).unwrap(), []);
    drop(snapshot);

    let earlier = fixture.entry(UA, &[title_edit(record, Vec::new(), "earlier")]);
    assert_eq!(
        fixture.publish(UA, raise(record, vec![id_of(&earlier)])),
        []
    );
    assert_eq!(fixture.ingest(vec![earlier]).0.len(), 4);
    assert_eq!(fixture.alert(record).responses.len(), 1);
    assert_eq!(fixture.pending_count(record), 0);
}

#[test]
fn revoked_raise_hides_responses_until_the_label_rises_again() {
    let (mut fixture, record) = with_alert();
    fixture.publish(LT, raise(record, Vec::new()));
    fixture.publish(UA, stamped_response(record, UA));
    assert_eq!(awaited_labels(&fixture), []);

    fixture.ingest_charter(&revoking_charter(LT, None));
    assert!(fixture.alert(record).responses.is_empty());
    assert_eq!(awaited_labels(&fixture), [(record, Tlp::Green)]);

    assert_eq!(fixture.publish(UA, raise(record, Vec::new())).len(), 2);
    assert_eq!(fixture.alert(record).responses.len(), 1);
    assert_eq!(awaited_labels(&fixture), []);
}

#[test]
fn revoked_response_awaits_no_label() {
    let (mut fixture, record) = with_alert();
    fixture.publish(LT, stamped_response(record, LT));
    assert_eq!(awaited_labels(&fixture), [(record, Tlp::Green)]);

    fixture.ingest_charter(&revoking_charter(LT, None));
    assert_eq!(awaited_labels(&fixture), []);
}

#[test]
fn withheld_raise_shows_responses_also_in_rebuilds() {
    let count = PENDING_CHANGES_MAX + 1;
    let shown = |fixture: &ProjectorFixture, record| {
        fixture.alert(record).responses[&member(UA)].version.len()
    };

    for is_backdated in [false, true] {
        let (mut fixture, record) = with_alert();
        let responses = (0..count).map(|_| fixture.entry(UA, &[stamped_response(record, UA)]));
        let responses = responses.collect();
        fixture.ingest(responses);

        if is_backdated {
            fixture.publish(LT, raise(record, Vec::new()));
            quarantine_lt(&mut fixture);
        } else {
            quarantine_lt(&mut fixture);
            fixture.publish(LT, raise(record, Vec::new()));
        }
        assert_eq!(shown(&fixture, record), count);

        let loss = Commit {
            documents: vec![(record, DocumentRow::encode(None, &[]))],
            ..Commit::default()
        };
        fixture.store.commit(&loss).unwrap();
        assert_eq!(shown(&fixture, record), count);
    }
}
