//! Tests of the merge rule for each type of field.

use vatra_protocol::{Class, WallMs};
use vatra_schema::Op;
use vatra_schema::enums::{AlertStatus, ContactStatus, Sector, Severity, Tlp};
use vatra_schema::view::{Scalar, View};

use crate::support::*;

/// Returns the view of an alert after two concurrent edits.
fn concurrent(mine: Vec<Op>, theirs: Vec<Op>) -> vatra_schema::view::AlertView {
    alert_of(&[
        create(1, 0, alert_ops()),
        edit(2, "UA", 10, &[1], mine),
        edit(3, "LT", 20, &[1], theirs),
    ])
}

fn texts(values: &[&str]) -> Vec<Scalar> {
    values
        .iter()
        .map(|text| Scalar::Text((*text).into()))
        .collect()
}

#[test]
fn concurrent_text_uses_last_writer_and_lists_conflict() {
    let view = concurrent(vec![set("title", "Mine")], vec![set("title", "Theirs")]);
    assert_eq!(view.title, "Theirs");
    assert_eq!(view.conflicts["title"], texts(&["Theirs", "Mine"]));

    let settled = alert_of(&[
        create(1, 0, alert_ops()),
        edit(2, "UA", 10, &[1], vec![set("title", "Mine")]),
        edit(3, "LT", 20, &[1], vec![set("title", "Theirs")]),
        edit(4, "UA", 30, &[2, 3], vec![set("title", "Theirs")]),
    ]);
    assert_eq!(settled.title.as_str(), "Theirs");
    assert_eq!(settled.conflicts.len(), 0);
}

#[test]
fn equal_concurrent_values_do_not_conflict() {
    let view = concurrent(vec![set("title", "Same")], vec![set("title", "Same")]);
    assert_eq!(view.title.as_str(), "Same");
    assert_eq!(view.conflicts.len(), 0);
}

#[test]
fn concurrent_edits_of_different_fields_both_apply() {
    let view = concurrent(vec![set("title", "New")], vec![set("body", "Text")]);
    assert_eq!(view.title.as_str(), "New");
    assert_eq!(view.body.as_deref(), Some("Text"));
    assert_eq!(view.conflicts.len(), 0);
}

#[test]
fn ordered_fields_merge_to_safest_value() {
    let view = concurrent(
        vec![set("severity", "extreme")],
        vec![set("severity", "minor")],
    );
    assert_eq!(view.severity, Severity::Extreme);
    assert_eq!(view.class, Class::Flash);
    assert_eq!(view.conflicts["severity"], texts(&["extreme", "minor"]));
    let view = concurrent(vec![set("tlp", "amber+strict")], vec![set("tlp", "clear")]);
    assert_eq!(view.tlp, Tlp::AmberStrict);

    let view = concurrent(
        vec![set_int("confidence", 20)],
        vec![set_int("confidence", 90)],
    );
    assert_eq!(view.confidence, Some(20));
    assert_eq!(
        view.conflicts["confidence"],
        [Scalar::Int(20), Scalar::Int(90)]
    );

    let view = concurrent(
        vec![set_int("expires", 2000)],
        vec![set_int("expires", 1000)],
    );
    assert_eq!(view.expires, Some(WallMs(2000)));
    let view = concurrent(vec![set_int("expires", 2000)], vec![clear("expires")]);
    assert_eq!(view.expires, Some(WallMs(2000)));

    let view = concurrent(
        vec![set("class", "routine")],
        vec![set("class", "priority")],
    );
    assert_eq!(view.class, Class::Priority);
}

#[test]
fn reasserted_value_competes_with_concurrent_change() {
    let view = concurrent(
        vec![set("severity", "severe")],
        vec![set("severity", "minor")],
    );
    assert_eq!(view.severity, Severity::Severe);

    let view = concurrent(
        vec![add("sectors", "energy")],
        vec![remove("sectors", "energy"), add("sectors", "water")],
    );
    assert_eq!(view.sectors, [Sector::Energy, Sector::Water]);
}

#[test]
fn add_wins_over_concurrent_remove() {
    let before = vec![
        create(1, 0, alert_ops()),
        edit(2, "UA", 1, &[1], vec![remove("sectors", "energy")]),
    ];
    assert_eq!(alert_of(&before).sectors, []);

    let view = concurrent(
        vec![remove("sectors", "energy")],
        vec![add("sectors", "energy")],
    );
    assert_eq!(view.sectors, [Sector::Energy]);
}

#[test]
fn phone_removal_wins_over_concurrent_add() {
    let phone = |comment: &str| {
        add_json(
            "phones",
            "+38044",
            &format!(r#"{{"number":"+380 44","comment":"{comment}"}}"#),
        )
    };

    let (record, first) = contact_create(1, vec![set("name", "Duty"), phone("old")]);
    let gone = edit_of(record, 2, "UA", 1, &[1], vec![remove("phones", "+38044")]);
    let touched = edit_of(record, 3, "UA", 2, &[1], vec![phone("new")]);
    let phones = |changes: &[TestChange]| match built_of(record, changes).view() {
        Some(View::Contact(contact)) => contact.phones.len(),
        other => panic!("not a contact: {other:?}"),
    };
    assert_eq!(phones(&[first.clone(), touched.clone()]), 1);
    assert_eq!(phones(&[first.clone(), gone.clone()]), 0);
    assert_eq!(phones(&[first.clone(), gone.clone(), touched.clone()]), 0);
    assert_eq!(phones(&[first.clone(), touched.clone(), gone.clone()]), 0);

    let again = edit_of(record, 4, "UA", 3, &[2, 3], vec![phone("again")]);
    assert_eq!(phones(&[first, gone, touched, again]), 1);
}

#[test]
fn contact_status_left_wins_over_concurrent_status_active() {
    let (record, first) = contact_create(1, vec![set("name", "Duty")]);
    let left = edit_of(record, 2, "UA", 1, &[1], vec![set("status", "left")]);
    let busy = edit_of(
        record,
        3,
        "UA",
        2,
        &[1],
        vec![set("status", "active"), set("role", "head")],
    );
    match built_of(record, &[first, left, busy]).view() {
        Some(View::Contact(contact)) => assert_eq!(contact.status, ContactStatus::Left),
        other => panic!("not a contact: {other:?}"),
    }
}

#[test]
fn timeline_is_grow_only_and_sorted_by_time() {
    let entry =
        |at: &str, key: &str| add_json("timeline", key, &format!(r#"{{"at":"{at}","text":"x"}}"#));
    let json = |at: u64| {
        use vatra_schema::alert_elements::{Keyed, TimelineEntry, write_element};
        let entry = TimelineEntry {
            at: WallMs(at),
            author: None,
            text: "x".into(),
        };
        (entry.key(), write_element(&entry))
    };

    let (late_key, late) = json(2_000_000);
    let (early_key, early) = json(1_000);
    let view = alert_of(&[
        create(1, 0, alert_ops()),
        edit(
            2,
            "UA",
            1,
            &[1],
            vec![
                add_json("timeline", &late_key, &late),
                add_json("timeline", &early_key, &early),
            ],
        ),
        edit(
            3,
            "UA",
            2,
            &[2],
            vec![
                remove("timeline", &late_key),
                entry("1970-01-01T00:00:00Z", "wrong key"),
            ],
        ),
    ]);
    let times: Vec<WallMs> = view.timeline.iter().map(|entry| entry.at).collect();
    assert_eq!(times, [WallMs(1_000), WallMs(2_000_000)]);
}

#[test]
fn kind_is_fixed_by_earliest_create() {
    let mut ops = alert_ops();
    ops[0] = set("kind", "outage");
    let view = alert_of(&[
        create(1, 5, alert_ops()),
        create(2, 0, ops),
        edit(3, "UA", 9, &[1, 2], vec![set("kind", "campaign")]),
    ]);
    assert_eq!(view.kind.as_str(), "outage");
    assert_eq!(view.conflicts["kind"], texts(&["outage", "incident"]));
    assert_eq!(view.issued_at, hlc(0).wall());
}

fn status_of(changes: &[TestChange]) -> (AlertStatus, bool) {
    let view = alert_of(changes);
    (view.status, view.cancel_disputed)
}

#[test]
fn cancel_without_concurrent_changes_takes_effect() {
    let cancelled = [
        create(1, 0, alert_ops()),
        edit(2, "UA", 1, &[1], vec![set("status", "cancelled")]),
    ];
    assert_eq!(status_of(&cancelled), (AlertStatus::Cancelled, false));

    let [first, cancel] = cancelled;
    let seen = edit(3, "LT", 2, &[2], vec![set("title", "After")]);
    assert_eq!(
        status_of(&[first, cancel, seen]),
        (AlertStatus::Cancelled, false)
    );
}

#[test]
fn cancel_concurrent_with_update_is_disputed_until_resolved() {
    let disputed = vec![
        create(1, 0, alert_ops()),
        edit(2, "UA", 1, &[1], vec![set("status", "cancelled")]),
        edit(3, "LT", 2, &[1], vec![set("severity", "extreme")]),
    ];
    assert_eq!(status_of(&disputed), (AlertStatus::Active, true));

    let with = |more: TestChange| [disputed.clone(), vec![more]].concat();
    // A later edit of another field does not resolve the dispute.
    let other = with(edit(4, "LT", 3, &[2, 3], vec![set("title", "Both seen")]));
    assert_eq!(status_of(&other), (AlertStatus::Active, true));

    // A status change that causally follows both does.
    let cancelled = with(edit(4, "UA", 3, &[2, 3], vec![set("status", "cancelled")]));
    assert_eq!(status_of(&cancelled), (AlertStatus::Cancelled, false));
    let active = with(edit(4, "UA", 3, &[2, 3], vec![set("status", "active")]));
    assert_eq!(status_of(&active), (AlertStatus::Active, false));
}

#[test]
fn raised_label_disputes_only_a_replacement() {
    for (status, expected) in [
        ("cancelled", (AlertStatus::Cancelled, false)),
        ("resolved", (AlertStatus::Resolved, false)),
        ("superseded", (AlertStatus::Active, true)),
    ] {
        let raise = vec![set("tlp", "red"), set_int("modified_at", 1)];
        let view = concurrent(vec![set("status", status)], raise);
        assert_eq!((view.status, view.cancel_disputed), expected);
        assert_eq!(view.tlp, Tlp::Red);

        let update = vec![set("tlp", "red"), set("title", "Confirmed")];
        assert!(concurrent(vec![set("status", status)], update).cancel_disputed);
    }
}

#[test]
fn raised_label_does_not_make_an_import_a_persons_alert() {
    let mut imported = create(1, 0, alert_ops());
    if let vatra_schema::Change::Create(create) = &mut imported.change {
        create.initiator = vatra_schema::change::Initiator::Import;
    }

    // A tombstone ends only an automatic record.
    for (op, is_automatic) in [(set("tlp", "red"), true), (set("title", "Mine"), false)] {
        let record = built(&[imported.clone(), edit(2, "UA", 1, &[1], vec![op])]);
        assert_eq!(record.is_automatic(), is_automatic);
    }
}

#[test]
fn concurrent_terminal_statuses_are_not_disputed() {
    let both = |second: &str| {
        status_of(&[
            create(1, 0, alert_ops()),
            edit(2, "UA", 1, &[1], vec![set("status", "cancelled")]),
            edit(3, "LT", 2, &[1], vec![set("status", second)]),
        ])
    };
    assert_eq!(both("cancelled"), (AlertStatus::Cancelled, false));
    assert_eq!(both("resolved"), (AlertStatus::Resolved, false));
    assert_eq!(both("active"), (AlertStatus::Active, true));

    let third = status_of(&[
        create(1, 0, alert_ops()),
        edit(2, "UA", 1, &[1], vec![set("status", "cancelled")]),
        edit(3, "LT", 2, &[1], vec![set("title", "Unseen")]),
        edit(4, "LT", 3, &[3], vec![set("status", "resolved")]),
    ]);
    assert_eq!(third, (AlertStatus::Resolved, false));
}

#[test]
fn concurrent_statuses_are_listed_newest_first_in_any_arrival_order() {
    // The status that is shown leads the list. At equal times, the higher change ID counts as newer.
    for (cancelled_at, expected) in [
        (1, ["resolved", "superseded", "cancelled"]),
        (2, ["resolved", "superseded", "cancelled"]),
        (3, ["resolved", "cancelled", "superseded"]),
    ] {
        let first = create(1, 0, alert_ops());
        let cancel = edit(
            2,
            "UA",
            cancelled_at,
            &[1],
            vec![set("status", "cancelled")],
        );
        let replace = edit(3, "LT", 2, &[1], vec![set("status", "superseded")]);
        let resolve = edit(4, "LT", 1, &[1], vec![set("status", "resolved")]);

        let view = alert(&built(&[
            first.clone(),
            cancel.clone(),
            replace.clone(),
            resolve.clone(),
        ]));
        assert_eq!(view, alert(&built(&[first, resolve, replace, cancel])));
        assert_eq!(view.conflicts["status"], texts(&expected));
    }
}

#[test]
fn responses_do_not_dispute_cancel() {
    let changes = [
        create(1, 0, alert_ops()),
        edit(2, "UA", 1, &[1], vec![set("status", "cancelled")]),
        respond(3, "PL", 2, &[], vec![set("assessment", "affected")]),
    ];
    assert_eq!(status_of(&changes), (AlertStatus::Cancelled, false));
}

#[test]
fn latest_acknowledgement_wins() {
    let ack = |by: &str, second: u32| {
        set(
            "acknowledged",
            &format!(r#"{{"by":"{by}","at":"2026-11-24T02:30:{second:02}.000Z"}}"#),
        )
    };

    let view = alert_of(&[
        create(1, 0, alert_ops()),
        respond(2, "PL", 2, &[], vec![ack("first", 10)]),
        respond(3, "PL", 1, &[], vec![ack("second", 20)]),
    ]);
    let merged = &view.responses[&member("PL")];
    assert_eq!(
        merged.acknowledged.as_ref().map(|ack| ack.by.as_str()),
        Some("second")
    );

    assert_eq!(merged.version, [id(2), id(3)]);
}

#[test]
fn no_edit_lowers_the_label() {
    let raised = [
        create(1, 0, alert_ops()),
        edit(2, "UA", 1, &[1], vec![set("tlp", "red")]),
    ];
    for author in ["UA", "LT"] {
        for op in [
            set("tlp", "clear"),
            set("tlp", "green"),
            set("tlp", "purple"),
            clear("tlp"),
        ] {
            // The edit either follows the raise or is concurrent with it.
            for dep in [2, 1] {
                let changes =
                    [&raised[..], &[edit(3, author, 2, &[dep], vec![op.clone()])]].concat();
                let view = alert_of(&changes);
                assert_eq!(view.tlp, Tlp::Red, "{author} {op:?} {dep}");
                assert_eq!(view.conflicts.len(), 0, "{author} {op:?} {dep}");
                let loaded = vatra_record::Record::load(&crate::support::built(&changes).save())
                    .expect("valid snapshot");
                assert_eq!(crate::support::alert(&loaded).tlp, Tlp::Red);
            }
        }
    }

    let unlabelled = [
        create(1, 0, Vec::new()),
        edit(2, "LT", 1, &[1], vec![set("tlp", "clear")]),
    ];
    assert_eq!(alert_of(&unlabelled).tlp, Tlp::AmberStrict);
}

#[test]
fn concurrent_areas_are_united_and_invalid_shapes_are_hidden() {
    let north = add_json(
        "areas",
        "North",
        r#"{"description":"North","circles":["50,36 5"]}"#,
    );
    let south = add_json(
        "areas",
        "South",
        r#"{"description":"South","codes":["UA-65"]}"#,
    );

    let invalid = add_json(
        "areas",
        "West",
        r#"{"description":"West","circles":["500,36 5"]}"#,
    );
    let view = concurrent(vec![south, invalid], vec![north, remove("areas", "South")]);
    assert_eq!(
        Vec::from_iter(view.areas.iter().map(|area| area.description.as_str())),
        ["North", "South", "West"]
    );
    assert!(view.areas[2].circles.is_empty() && view.newer_than_node);
}
