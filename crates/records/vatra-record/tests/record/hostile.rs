//! Malicious changes must not cause a panic, grow a record without bound, or make an alert impossible to end.

use proptest::prelude::*;
use vatra_protocol::ChangeId;
use vatra_protocol::limits::{
    CHANGE_BYTES_MAX, CHANGE_OPS_MAX, SECTION_BYTES_MAX, SECTION_HISTORY_MAX,
};
use vatra_record::{ApplyOutcome, LoadError, Record, SuppressionReason};
use vatra_schema::SectionId;
use vatra_schema::change::{Change, Edit, Initiator, Op, Seen, Value};
use vatra_schema::enums::{AlertKind, AlertStatus, Severity, Tlp};

use crate::support::*;
use crate::unedited::any_op;

fn chained(n: usize, deps: Vec<ChangeId>, ops: Vec<Op>) -> TestChange {
    let change = Change::Edit(Edit {
        record: joint_record(),
        section: SectionId::Core,
        deps,
        ops,
        initiator: Initiator::Person,
        seen: Seen::default(),
        stamp: None,
        audience: None,
    });
    TestChange {
        id: link(n),
        change,
        ..edit(0, "UA", n as u64, &[], vec![])
    }
}

#[test]
fn section_at_size_limit_can_still_be_cancelled_and_shrunk() {
    let text = "x".repeat(60_000);
    let fitting = SECTION_BYTES_MAX / 60_020;
    let mut changes = vec![create(1, 0, alert_ops())];
    for n in 0..fitting + 2 {
        let ops = vec![add_json("translations", &format!("l{n}"), &text)];
        changes.push(chained(n, vec![changes[n].id], ops));
    }

    let mut record = built(&changes[..=fitting]);
    assert!(record.members_near_limit()[&member("UA")] >= 97);

    for excess in &changes[fitting + 1..] {
        assert_eq!(
            record.apply(excess.authored()),
            ApplyOutcome::Suppressed(SuppressionReason::SectionFull)
        );
    }

    // A replica that receives the changes in reverse order reaches the same verdicts.
    let mut reversed = Record::new(joint_record());
    for change in changes.iter().rev() {
        _ = reversed.apply(change.authored());
    }
    assert_eq!(reversed.applied_changes(), record.applied_changes());

    write(&mut record, "LT", 100, vec![set("body", &text)]);
    write(
        &mut record,
        "UA",
        101,
        vec![set("status", "cancelled"), set("instruction", &text)],
    );
    assert_eq!(alert(&record).status, AlertStatus::Cancelled);
    write(
        &mut record,
        "UA",
        102,
        (0..10)
            .map(|n| remove("translations", &format!("l{n}")))
            .collect(),
    );
    assert!(record.members_near_limit().is_empty());
    write(&mut record, "UA", 103, vec![set("body", &text)]);
}

#[test]
fn section_at_history_limit_can_still_be_cancelled() {
    let mut record = built(&[create(1, 0, alert_ops())]);

    // Removals of absent elements are the cheapest way to fill the history.
    let mut left = SECTION_HISTORY_MAX - 1 - alert_ops().len();
    let mut tip = id(1);
    let mut n = 0;
    while left > 0 {
        let count = (left - 1).min(CHANGE_OPS_MAX);
        let signed = chained(
            n,
            vec![tip],
            (0..count)
                .map(|key| remove("related", &key.to_string()))
                .collect(),
        );
        assert_eq!(record.apply(signed.authored()), ApplyOutcome::Applied);

        left = left - 1 - count;
        tip = signed.id;
        n += 1;
    }

    assert_eq!(record.members_near_limit()[&member("UA")], 100);
    let more = chained(n, vec![tip], vec![]);
    assert_eq!(
        record.apply(more.authored()),
        ApplyOutcome::Suppressed(SuppressionReason::SectionFull)
    );
    let cancel = chained(n + 1, vec![more.id], vec![set("status", "cancelled")]);
    assert_eq!(record.apply(cancel.authored()), ApplyOutcome::Applied);

    let view = alert(&record);
    assert_eq!(view.status, AlertStatus::Cancelled);
    assert_eq!(view.version, vec![cancel.id]);

    // A concurrent change still fits, because its causal history is small.
    let aside = chained(n + 2, vec![id(1)], vec![set("title", "Aside")]);
    assert_eq!(record.apply(aside.authored()), ApplyOutcome::Applied);
    let loaded = Record::load(&record.save()).expect("valid snapshot");
    assert_eq!(loaded.view(), record.view());
}

#[test]
fn largest_changes_are_applied() {
    let ops: Vec<Op> = (0..CHANGE_OPS_MAX)
        .map(|n| add_json("indicators", &format!("{n}"), "[[[["))
        .collect();
    let text = "ї".repeat(CHANGE_BYTES_MAX / 2 - 100);
    let view = alert_of(&[
        create(1, 0, alert_ops()),
        edit(2, "UA", 1, &[1], ops),
        edit(
            3,
            "UA",
            2,
            &[2],
            vec![set("body", &text), set("title", &text)],
        ),
    ]);
    assert_eq!(view.indicators.len(), 0);
    assert_eq!(view.title.as_str(), "Grid control down");
    assert!(view.newer_than_node);
    assert_eq!(view.body, Some(text));
}

#[test]
fn unreadable_tlp_is_red_and_missing_one_is_amber_strict() {
    let view = alert_of(&[create(
        1,
        0,
        vec![
            set("kind", "party"),
            set("tlp", "purple"),
            set_int("severity", 7),
        ],
    )]);
    assert_eq!(view.tlp, Tlp::Red);
    assert_eq!(view.kind, AlertKind::Advisory);
    assert_eq!(view.severity, Severity::Unknown);
    assert!(view.newer_than_node);
    assert_eq!(alert_of(&[create(1, 0, vec![])]).tlp, Tlp::AmberStrict);
}

#[test]
fn unknown_ops_and_fields_only_set_newer_flag() {
    for op in [
        Op::Unknown { code: 9 },
        set("mood", "good"),
        add("moods", "good"),
        remove("moods", "good"),
    ] {
        let plain = alert_of(&[create(1, 0, alert_ops()), edit(2, "UA", 1, &[1], vec![])]);
        let mut newer = alert_of(&[create(1, 0, alert_ops()), edit(2, "UA", 1, &[1], vec![op])]);
        assert!(newer.newer_than_node && !plain.newer_than_node);
        newer.newer_than_node = false;
        assert_eq!(newer, plain);
    }
}

#[test]
fn dependency_on_self_or_other_section_stays_buffered() {
    let mut record = built(&[
        create(1, 0, alert_ops()),
        respond(2, "PL", 1, &[], vec![set("note", "x")]),
    ]);
    assert_eq!(
        record.apply(edit(3, "UA", 1, &[3], vec![]).authored()),
        ApplyOutcome::Waiting
    );
    assert_eq!(
        record.apply(edit(4, "UA", 1, &[2], vec![]).authored()),
        ApplyOutcome::Waiting
    );
    assert_eq!(record.missing(), [id(2)]);
}

#[test]
fn truncated_or_other_version_snapshot_is_rejected() {
    let record = built(&[
        create(1, 0, alert_ops()),
        edit(2, "UA", 1, &[1], vec![set("title", "a")]),
    ]);
    let saved = record.save();
    assert_eq!(
        Record::load(&[]).err(),
        Some(LoadError::Corrupt {
            what: "unexpected end of data"
        })
    );

    let mut other = saved.clone();
    other[0] = 99;
    assert_eq!(
        Record::load(&other).err(),
        Some(LoadError::OtherVersion { found: 99 })
    );

    for len in 0..saved.len() {
        assert!(
            Record::load(&saved[..len]).is_err(),
            "{len} of {} bytes were accepted",
            saved.len()
        );
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, ..ProptestConfig::default() })]

    #[test]
    fn arbitrary_ops_apply_and_converge(
        first in proptest::collection::vec(any_op(), 0..12),
        mine in proptest::collection::vec(any_op(), 0..12),
        theirs in proptest::collection::vec(any_op(), 0..12),
        reply in proptest::collection::vec(any_op(), 0..12),
    ) {
        let view = alert_of(&[
            create(1, 0, first),
            edit(2, "UA", 1, &[1], mine),
            edit(3, "LT", 1, &[1], theirs),
            respond(4, "PL", 1, &[], reply),
            edit(5, "UA", 1, &[2, 3], vec![set("title", "end")]),
        ]);
        prop_assert_eq!(view.title, "end");
    }

    #[test]
    fn corrupt_snapshot_never_panics(offset in any::<proptest::sample::Index>(), bit in 0_u8..8) {
        let changes = [
            create(1, 0, alert_ops()),
            edit(2, "UA", 1, &[1], vec![set("title", "a")]),
        ];
        let mut saved = built(&changes).save();
        let offset = offset.index(saved.len());
        saved[offset] ^= 1 << bit;

        if let Ok(mut record) = Record::load(&saved) {
            let _ = record.view();
            record.apply(
                edit(
                    3,
                    "UA",
                    2,
                    &[2],
                    vec![Op::Set {
                        field: "title".into(),
                        value: Value::Null,
                    }],
                )
                .authored(),
            );
        }
    }
}
