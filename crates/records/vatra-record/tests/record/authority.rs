//! Tests of write authorisation and dependency buffering.

use vatra_protocol::limits::{
    CHANGE_DEPS_MAX, CHANGE_OPS_MAX, CHANGE_SEEN_MAX, PENDING_CHANGES_MAX,
};
use vatra_protocol::{Audience, ChangeId, RecordId};
use vatra_record::{ApplyOutcome, Record, RejectReason};
use vatra_schema::SectionId;
use vatra_schema::change::{ActorId, Change, Create, Edit, IdSeed, Initiator, RecordKind, Seen};
use vatra_schema::enums::{AlertStatus, ContactStatus, Tlp};
use vatra_schema::part::{PartName, part_id};
use vatra_schema::view::View;

use crate::support::*;

#[test]
fn core_requires_writer_and_response_requires_its_member() {
    let pl_response_by = |author: &str| {
        edit_in(
            joint_record(),
            SectionId::Response(member("PL")),
            9,
            author,
            1,
            &[],
            vec![set("note", "x")],
        )
    };

    let table = [
        (
            edit(2, "UA", 1, &[1], vec![set("title", "a")]),
            ApplyOutcome::Applied,
        ),
        (
            edit(3, "LT", 1, &[1], vec![set("title", "a")]),
            ApplyOutcome::Applied,
        ),
        (
            edit(4, "PL", 1, &[1], vec![set("title", "a")]),
            ApplyOutcome::Rejected(RejectReason::NotWriter),
        ),
        (
            edit(5, "PL", 1, &[7], vec![set("title", "a")]),
            ApplyOutcome::Rejected(RejectReason::NotWriter),
        ),
        (pl_response_by("PL"), ApplyOutcome::Applied),
        (
            pl_response_by("UA"),
            ApplyOutcome::Rejected(RejectReason::NotOwnResponse),
        ),
        (
            edit_of(RecordId([0; 16]), 6, "UA", 1, &[1], vec![]),
            ApplyOutcome::Rejected(RejectReason::OtherRecord),
        ),
    ];
    for (signed, verdict) in table {
        let mut record = built(&[create(1, 0, alert_ops())]);
        assert_eq!(record.apply(signed.authored()), verdict, "{signed:?}");
    }
}

#[test]
fn create_by_other_author_is_rejected() {
    let mut stolen = create(1, 0, alert_ops());
    stolen.author = member("PL");
    let mut record = Record::new(joint_record());
    assert_eq!(
        record.apply(stolen.authored()),
        ApplyOutcome::Rejected(RejectReason::OtherRecord)
    );

    // LT is a writer, but the record id also commits to the owner.
    stolen.author = member("LT");
    assert_eq!(
        record.apply(stolen.authored()),
        ApplyOutcome::Rejected(RejectReason::OtherRecord)
    );

    let unwritable = Create {
        writers: vec![member("LT")],
        ..joint_create(alert_ops())
    };
    let id = vatra_schema::record_id(member("UA"), &unwritable);
    let signed = TestChange {
        change: Change::Create(unwritable),
        ..create(1, 0, Vec::new())
    };
    assert_eq!(
        Record::new(id).apply(signed.authored()),
        ApplyOutcome::Rejected(RejectReason::NotWriter)
    );
}

#[test]
fn contact_rejects_responses() {
    let (record, first) = contact_create(1, vec![set("name", "Duty")]);
    let mut contact = built_of(record, &[first]);
    let section = SectionId::Response(member("PL"));
    let signed = edit_in(record, section, 2, "PL", 1, &[], vec![set("note", "x")]);
    assert_eq!(
        contact.apply(signed.authored()),
        ApplyOutcome::Rejected(RejectReason::NoSuchSection)
    );
}

#[test]
fn edits_wait_for_create_and_are_then_authorised() {
    let mut record = Record::new(joint_record());
    let good = edit(2, "LT", 1, &[1], vec![set("title", "Waited")]);
    let bad = edit(3, "PL", 2, &[1], vec![set("title", "Stolen")]);
    let note = respond(4, "PL", 3, &[], vec![set("note", "Here")]);
    for signed in [&good, &bad, &note] {
        assert_eq!(record.apply(signed.authored()), ApplyOutcome::Waiting);
        assert_eq!(record.apply(signed.authored()), ApplyOutcome::Duplicate);
    }

    assert_eq!(record.view(), None);
    assert_eq!(record.missing(), vec![id(1)]);
    assert_eq!(record.waiting_count(), 3);
    assert_eq!(
        record.apply(create(1, 0, alert_ops()).authored()),
        ApplyOutcome::Applied
    );

    let view = alert(&record);
    assert_eq!(view.title, "Waited");
    assert_eq!(view.responses[&member("PL")].note.as_deref(), Some("Here"));
    assert_eq!(
        (
            record.missing(),
            record.waiting_count(),
            record.change_count()
        ),
        (vec![], 0, 3)
    );
    assert_eq!(
        record.apply(bad.authored()),
        ApplyOutcome::Rejected(RejectReason::NotWriter)
    );
}

#[test]
fn buffer_is_bounded_and_overflowed_change_can_be_retried() {
    let mut record = built(&[create(1, 0, alert_ops())]);
    let chain: Vec<TestChange> = (0..=PENDING_CHANGES_MAX)
        .map(|n| {
            let number = |n: usize| {
                ChangeId([
                    2,
                    0,
                    0,
                    0,
                    0,
                    0,
                    0,
                    0,
                    0,
                    0,
                    0,
                    0,
                    0,
                    0,
                    (n >> 8) as u8,
                    n as u8,
                ])
            };

            let deps = vec![if n == 0 { id(2) } else { number(n - 1) }];
            let edit = Edit {
                record: joint_record(),
                section: SectionId::Core,
                deps,
                ops: vec![set("title", "x")],
                initiator: Initiator::Person,
                seen: Seen::default(),
                stamp: None,
                audience: None,
            };

            TestChange {
                id: number(n),
                change: Change::Edit(edit),
                ..edit_template()
            }
        })
        .collect();
    for signed in &chain[..PENDING_CHANGES_MAX] {
        assert_eq!(record.apply(signed.authored()), ApplyOutcome::Waiting);
    }

    let last = &chain[PENDING_CHANGES_MAX];
    assert_eq!(record.apply(last.authored()), ApplyOutcome::Overflow);
    assert_eq!(record.missing(), [id(2)]);
    assert_eq!(
        record.apply(edit(2, "UA", 1, &[1], vec![]).authored()),
        ApplyOutcome::Applied
    );
    assert_eq!(record.apply(last.authored()), ApplyOutcome::Applied);
    assert_eq!(record.heads(SectionId::Core), vec![last.id]);
    assert_eq!(record.waiting_count(), 0);

    // Rebuilding from the changes in the worst order still applies all of them.
    let mut all: Vec<TestChange> = chain.into_iter().rev().collect();
    all.push(edit(2, "UA", 1, &[1], vec![]));
    all.push(create(1, 0, alert_ops()));
    let rebuilt = Record::from_changes(joint_record(), all.iter().map(TestChange::authored));
    assert_eq!(rebuilt.view(), record.view());
}

fn edit_template() -> TestChange {
    edit(0, "UA", 5, &[], vec![])
}

#[test]
fn new_edit_depends_on_newest_heads_up_to_limit() {
    let mut record = built(&[create(1, 0, alert_ops())]);
    for number in 2..40 {
        record.apply(
            edit(
                number,
                "UA",
                u64::from(number),
                &[1],
                vec![set("title", "x")],
            )
            .authored(),
        );
    }

    assert_eq!(record.heads(SectionId::Core).len(), 38);
    let deps = record.deps_for_edit(SectionId::Core);
    assert_eq!(deps.len(), CHANGE_DEPS_MAX);
    assert!(deps.is_sorted() && deps.contains(&id(39)) && !deps.contains(&id(2)));
    assert_eq!(record.deps_for_edit(SectionId::Response(member("PL"))), []);
}

#[test]
fn oversized_and_unknown_changes_are_rejected() {
    let mut record = built(&[create(1, 0, alert_ops())]);
    let many_ops = edit(
        2,
        "UA",
        1,
        &[1],
        vec![set("title", "x"); CHANGE_OPS_MAX + 1],
    );
    assert_eq!(
        record.apply(many_ops.authored()),
        ApplyOutcome::Rejected(RejectReason::TooMany)
    );

    let deps: Vec<u8> = (1..=17).collect();
    let many_deps = edit(2, "UA", 1, &deps, vec![]);
    assert_eq!(
        record.apply(many_deps.authored()),
        ApplyOutcome::Rejected(RejectReason::TooMany)
    );

    let unknown = TestChange {
        change: Change::Unknown { kind: 99 },
        ..edit_template()
    };
    assert_eq!(
        record.apply(unknown.authored()),
        ApplyOutcome::Rejected(RejectReason::NotRecordChange)
    );
}

#[test]
fn part_must_identify_its_alert() {
    let part = |id_seed| Create {
        kind: RecordKind::Part,
        id_seed,
        ..joint_create(Vec::new())
    };

    let signed = |create: Create| TestChange {
        change: Change::Create(create),
        ..create_template()
    };

    let named = part(
        PartName {
            alert: joint_record(),
            file: None,
            number: 1,
        }
        .id_seed(),
    );
    let id = part_id(
        PartName {
            alert: joint_record(),
            file: None,
            number: 1,
        },
        &named.writers,
        member("UA"),
        None,
    );
    let record = built_of(id, &[signed(named)]);
    assert_eq!(
        record.stored_part(Tlp::Green).map(|part| part.view.alert),
        Some(joint_record())
    );

    let orphan = part(IdSeed::External("vatra-test:1".into()));
    let id = vatra_schema::record_id(member("UA"), &orphan);
    assert_eq!(
        Record::new(id).apply(signed(orphan).authored()),
        ApplyOutcome::Rejected(RejectReason::NoAlert)
    );
}

fn create_template() -> TestChange {
    create(1, 0, Vec::new())
}

#[test]
fn audience_must_include_every_writer() {
    for (other, expected) in [
        ("LT", ApplyOutcome::Applied),
        ("PL", ApplyOutcome::Rejected(RejectReason::OtherAudience)),
    ] {
        let audience = vec![member(other), member("UA")].try_into().unwrap();
        let sealed = Create {
            audience: Some(audience),
            ..joint_create(alert_ops())
        };

        let id = vatra_schema::record_id(member("UA"), &sealed);
        let signed = TestChange {
            change: Change::Create(sealed),
            ..create(1, 0, Vec::new())
        };
        assert_eq!(Record::new(id).apply(signed.authored()), expected);
    }
}

fn modified(mut signed: TestChange, modify: impl FnOnce(&mut Edit)) -> TestChange {
    if let Change::Edit(edit) = &mut signed.change {
        modify(edit);
    }
    signed
}

#[test]
fn edit_counts_only_if_it_is_sealed_for_the_audience_of_its_record() {
    let audience = |codes: &[&str]| {
        let members = Vec::from_iter(codes.iter().copied().map(member));
        Audience::try_from(members).ok()
    };
    let audiences = [None, audience(&["LT", "UA"]), audience(&["LT", "PL", "UA"])];

    for readers in &audiences {
        let creation = Create {
            audience: readers.clone(),
            ..joint_create(alert_ops())
        };
        let id = vatra_schema::record_id(member("UA"), &creation);
        let creation = TestChange {
            change: Change::Create(creation),
            ..create_template()
        };

        for sealed_for in &audiences {
            let expected = if sealed_for == readers {
                ApplyOutcome::Applied
            } else {
                ApplyOutcome::Rejected(RejectReason::OtherAudience)
            };

            for signed in [
                edit(2, "LT", 1, &[1], vec![set("title", "x")]),
                respond(2, "LT", 1, &[], vec![set("note", "x")]),
            ] {
                let signed = modified(signed, |edit| {
                    edit.record = id;
                    edit.audience = sealed_for.clone();
                });

                let mut record = built_of(id, std::slice::from_ref(&creation));
                assert_eq!(record.apply(signed.authored()), expected, "{signed:?}");
            }
        }
    }
}

#[test]
fn limits_of_a_change_are_inclusive() {
    let is_refused = |signed: TestChange| {
        let outcome = Record::new(joint_record()).apply(signed.authored());
        outcome == ApplyOutcome::Rejected(RejectReason::TooMany)
    };

    for excess in 0..=2 {
        let ops = vec![set("title", "x"); CHANGE_OPS_MAX + excess];
        let deps = Vec::from_iter((0..CHANGE_DEPS_MAX + excess).map(link));
        let actors = (0..CHANGE_SEEN_MAX + excess).map(|number| (ActorId(number as u64), 1));

        let changes = [
            create(1, 0, ops.clone()),
            modified(edit_template(), |edit| edit.ops = ops),
            modified(edit_template(), |edit| edit.deps = deps),
            modified(edit_template(), |edit| edit.seen.actors = actors.collect()),
        ];
        assert_eq!(changes.map(is_refused), [excess > 0; 4]);
    }
}

#[test]
fn response_of_another_member_is_rejected_before_the_create_arrives() {
    let section = SectionId::Response(member("PL"));
    let forged = edit_in(joint_record(), section, 2, "UA", 1, &[], vec![]);

    assert_eq!(
        Record::new(joint_record()).apply(forged.authored()),
        ApplyOutcome::Rejected(RejectReason::NotOwnResponse)
    );
}

#[test]
fn withheld_edit_applies_only_a_writers_label_and_the_owners_ending() {
    let ops = || {
        vec![
            set("tlp", "red"),
            set("status", "cancelled"),
            set("title", "x"),
        ]
    };
    let misdirected = edit_of(RecordId([0; 16]), 2, "UA", 1, &[1], ops());
    let resealed = modified(edit(2, "UA", 1, &[1], ops()), |edit| {
        edit.audience = Audience::try_from(vec![member("UA")]).ok();
    });
    let mut stolen = create(2, 1, ops());
    stolen.author = member("PL");

    for (withheld, tlp, status) in [
        (
            edit(2, "UA", 1, &[1], ops()),
            Tlp::Red,
            AlertStatus::Cancelled,
        ),
        (edit(2, "LT", 1, &[1], ops()), Tlp::Red, AlertStatus::Active),
        (
            create(2, 1, vec![set("tlp", "red")]),
            Tlp::Red,
            AlertStatus::Active,
        ),
        (
            edit(2, "PL", 1, &[1], ops()),
            Tlp::Green,
            AlertStatus::Active,
        ),
        (
            respond(2, "UA", 1, &[], ops()),
            Tlp::Green,
            AlertStatus::Active,
        ),
        (misdirected, Tlp::Green, AlertStatus::Active),
        (resealed, Tlp::Green, AlertStatus::Active),
        (stolen, Tlp::Green, AlertStatus::Active),
    ] {
        let mut record = built(&[create(1, 0, alert_ops())]);
        record.restrict(withheld.authored());

        let view = alert(&record);
        assert_eq!((view.tlp, view.status), (tlp, status), "{withheld:?}");
        assert_eq!(view.title, "Grid control down");
    }
}

#[test]
fn withheld_edit_restricts_and_ends_a_contact() {
    let (id, creation) = contact_create(1, vec![set("name", "Duty"), set("tlp", "green")]);
    let mut record = built_of(id, &[creation]);

    let ops = vec![set("tlp", "red"), set("status", "left")];
    record.restrict(edit_of(id, 2, "UA", 1, &[1], ops).authored());

    let Some(View::Contact(contact)) = record.view() else {
        panic!("the record should be a contact");
    };
    assert_eq!(
        (contact.tlp, contact.status),
        (Tlp::Red, ContactStatus::Left)
    );
}
