//! The index of content that needs a later version, as that content arrives and is removed.

use vatra_protocol::erasure::Statement;
use vatra_protocol::quarantine::{QuarantineRule, QuarantinedOrigin};
use vatra_protocol::{Class, Entry, EntryDraft, Hlc, Realm};

use super::*;
use crate::newer;

/// Returns a store with an ordinary alert of LT, followed by `change` of UA.
fn fixture_with(change: Change) -> ProjectorFixture {
    let mut fixture = ProjectorFixture::new();
    let mut known = create(9);
    known.writers = vec![member(LT)];
    fixture.publish(LT, Change::Create(known));
    assert!(!has_newer(&fixture));

    fixture.publish(UA, change);
    assert!(has_newer(&fixture));
    fixture
}

/// Returns an alert with an unknown field, a change that belongs to no record, and two whose record never arrives.
fn newer_changes() -> [Change; 4] {
    let mut alert = create(1);
    alert.ops.push(text("casualties", "3"));
    let record = record_id(member(UA), &alert);
    [
        Change::Create(alert),
        Change::Unknown { kind: 99 },
        edit(record, SectionId::Core, Vec::new(), Op::UNKNOWN_CONTENT),
        edit(record, SectionId::Unknown, Vec::new(), text("mood", "good")),
    ]
}

fn has_newer(fixture: &ProjectorFixture) -> bool {
    newer::exists(&fixture.store.reader().snapshot().unwrap()).unwrap()
}

fn set_quarantine(fixture: &mut ProjectorFixture, is_active: bool) {
    let rule = QuarantineRule {
        is_active: true,
        ..QuarantineRule::default()
    };
    let mut rules = Quarantine::default();
    if is_active {
        rules.0.insert(QuarantinedOrigin::Member(member(UA)), rule);
    }

    let change = fixture.projector.change_quarantine(rules).unwrap().unwrap();
    fixture.store.commit(&change.commit).unwrap();
    fixture.projector.after_quarantine_change(change);
    fixture.finish();
}

/// Erases the first change of UA, which belongs to `record`.
fn erase(fixture: &mut ProjectorFixture, record: RecordId) {
    let snapshot = fixture.store.reader().snapshot().unwrap();
    let views = fixture.projector.views.clone();
    let erased = views.entry(&snapshot, log_of(UA), Seq(0)).unwrap();
    let statement = Statement::Erase {
        reason: "test".into(),
        changes: vec![(erased.change_ref(0), record)],
        ranges: Vec::new(),
    };
    let draft = EntryDraft {
        realm: Realm::OPS,
        log: log_of(UA),
        seq: Seq(1),
        prev: erased.hash,
        hlc: Hlc(2_000 << 16),
        class: Class::Routine,
        key: None,
    };
    let entry = Entry::sign(&draft, vec![statement.encode()], &secret(UA)).unwrap();

    let mut ledger = ErasureLedger::default();
    let outcome = ledger.apply_entry(erased.origin.writer(), &entry, &founding_charter());
    assert_eq!(outcome, (true, Vec::new()));
    fixture.projector.apply_statements(ledger);

    let me = secret(UA).node_key();
    while fixture.projector.has_removal_work() {
        let next = fixture.store.next_position();
        let step = fixture
            .projector
            .project_removal_step(me, next, NOW)
            .unwrap();
        if !step.commit.is_empty() {
            fixture.store.commit(&step.commit).unwrap();
        }
        fixture.projector.after_commit(&step);
    }
}

#[test]
fn newer_content_ends_with_its_erasure() {
    for change in newer_changes() {
        let mut fixture = fixture_with(change);
        erase(&mut fixture, record_id(member(UA), &create(1)));
        assert!(!has_newer(&fixture));
    }
}

#[test]
fn newer_content_ends_with_the_revocation_of_its_key() {
    for change in newer_changes() {
        let mut fixture = fixture_with(change);
        fixture.ingest_charter(&revoking_charter(UA, None));
        assert!(!has_newer(&fixture));
    }
}

#[test]
fn newer_content_does_not_count_during_a_quarantine() {
    for change in newer_changes() {
        let mut fixture = fixture_with(change);
        set_quarantine(&mut fixture, true);
        assert!(!has_newer(&fixture));

        set_quarantine(&mut fixture, false);
        assert!(has_newer(&fixture));
    }
}

#[test]
fn newer_edit_marks_its_record() {
    let mut fixture = ProjectorFixture::new();
    let alert = create(1);
    let record = record_id(member(UA), &alert);
    fixture.publish(UA, Change::Create(alert));
    fixture.publish(
        UA,
        edit(record, SectionId::Core, Vec::new(), text("casualties", "3")),
    );

    let snapshot = fixture.store.reader().snapshot().unwrap();
    assert_eq!(newer::records(&snapshot, 9, |_| true).unwrap(), [record]);
    assert_eq!(newer::records(&snapshot, 9, |_| false).unwrap(), []);
}

#[test]
fn key_of_an_unknown_suite_is_newer_content() {
    let mut fixture = ProjectorFixture::new();
    let keys = vatra_seal::SealingKeys::new([&[1; 32]]);
    fixture.projector.set_keys(keys).unwrap();

    let first = fixture.entry(UA, &[Change::Create(create(1))]);
    let key = vatra_protocol::KeyRef {
        id: vatra_protocol::KeyId([5; 16]),
        announced: Seq(1),
    };
    let draft = EntryDraft {
        realm: Realm::OPS,
        log: log_of(UA),
        seq: Seq(1),
        prev: first.hash(),
        hlc: Hlc(2_000 << 16),
        class: Class::Flash,
        key: Some(key),
    };
    let announcement = vatra_protocol::control::KeyAnnouncement {
        wraps: vec![99],
        head: Vec::new(),
    };
    let entry = Entry::sign(&draft, announcement.to_changes(), &secret(UA)).unwrap();

    fixture.ingest(vec![first, Arc::new(entry)]);
    fixture.finish();
    assert!(has_newer(&fixture));
    assert_eq!(fixture.suppressed(), []);

    fixture.ingest_charter(&revoking_charter(UA, None));
    assert!(!has_newer(&fixture));
}
