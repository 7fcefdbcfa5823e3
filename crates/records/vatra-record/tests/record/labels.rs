//! Tests of stamps: a write is shown only under the label that its author saw.

use proptest::prelude::*;
use vatra_record::{ApplyOutcome, Record};
use vatra_schema::enums::Tlp;
use vatra_schema::part::PartRef;
use vatra_schema::{Change, Edit, Op, SectionId};

use crate::support::*;

fn create_under(number: u8, label: &str) -> TestChange {
    let mut ops = alert_ops();
    ops.push(set("tlp", label));
    create(number, 0, ops)
}

fn write_response(record: &mut Record, author: &str, n: usize, op: Op) -> TestChange {
    write_in(
        record,
        SectionId::Response(member(author)),
        author,
        n,
        vec![op],
    )
}

fn as_edit(change: Change) -> Edit {
    match change {
        Change::Edit(edit) => edit,
        other => panic!("not an edit: {other:?}"),
    }
}

fn stamp_of_note(record: &mut Record) -> Option<Tlp> {
    as_edit(write_response(record, "PL", 99, set("note", "text")).change).stamp
}

proptest! {
    #[test]
    fn response_appears_only_under_its_label_in_any_order(
        order in Just(Vec::from_iter(0..10_usize)).prop_shuffle(),
    ) {
        let mut changes = vec![create_under(1, "green")];
        let mut author = built(&changes);
        for label in ["amber", "amber+strict", "red"] {
            changes.push(write(&mut author, "UA", changes.len(), vec![set("tlp", label)]));
            for responder in ["UA", "PL"] {
                changes.push(write_response(&mut author, responder, changes.len(), set("note", label)));
            }
        }

        let mut reader = Record::new(joint_record());
        for index in order {
            reader.apply(changes[index].authored());
            reader = Record::load(&reader.save()).unwrap();
            if reader.view().is_none() {
                continue;
            }

            let shown = alert(&reader);
            for note in shown.responses.values().flat_map(|response| &response.note) {
                prop_assert!(Tlp::find(note) <= Some(shown.tlp), "{note} under {}", shown.tlp);
            }
        }
        prop_assert_eq!(alert(&reader), alert(&author));
    }
}

#[test]
fn stamp_is_encoded_as_the_series_of_a_response_only() {
    let stamps = [
        None,
        Some(Tlp::Green),
        Some(Tlp::Amber),
        Some(Tlp::AmberStrict),
        Some(Tlp::Red),
        None,
    ];
    for (series, stamp) in (0..).zip(stamps) {
        let response = respond(2, "PL", 1, &[], Vec::new());
        let core = edit(2, "UA", 1, &[], Vec::new());

        for (change, expected) in [(response, stamp), (core, None)] {
            let mut written = as_edit(change.change);
            written.seen.series = series;
            let bytes = Change::Edit(written).encode();

            let decoded = Change::decode(&bytes).unwrap();
            assert_eq!(decoded.encode(), bytes);
            assert_eq!(as_edit(decoded).stamp, expected, "series {series}");
        }
    }
}

#[test]
fn bare_acknowledgement_waits_only_behind_its_members_responses() {
    let mut reader = built(&[create_under(1, "amber")]);
    let mut author = reader.clone();
    write(&mut author, "UA", 1, vec![set("tlp", "red")]);

    let acknowledge = set(
        "acknowledged",
        r#"{"by":"desk","at":"2027-01-01T00:00:00Z"}"#,
    );
    let steps = [
        ("PL", acknowledge.clone(), ApplyOutcome::Applied),
        ("PL", set("assessment", "affected"), ApplyOutcome::Waiting),
        ("PL", acknowledge.clone(), ApplyOutcome::Waiting),
        ("LT", acknowledge, ApplyOutcome::Applied),
    ];
    for (n, (responder, op, expected)) in (2..).zip(steps) {
        let response = write_response(&mut author, responder, n, op);
        assert_eq!(reader.apply(response.authored()), expected, "step {n}");
    }
    assert_eq!(alert(&reader).tlp, Tlp::Amber, "a stamp raises nothing");

    // This applies at once, so it does not depend on the hidden responses.
    write_response(&mut reader, "PL", 9, set("note", "new"));
}

#[test]
fn second_create_with_a_lower_label_shows_no_write_under_it() {
    let mut author = built(&[create_under(1, "red")]);
    let mut reader = built(&[create_under(2, "amber")]);

    let response = write_response(&mut author, "PL", 1, set("note", "secret"));
    assert_eq!(reader.apply(response.authored()), ApplyOutcome::Waiting);

    let of_co_writer = write(&mut author, "LT", 2, vec![set("title", "secret")]);
    reader.apply(of_co_writer.authored());
    assert_eq!(alert(&reader).tlp, Tlp::Red);
}

#[test]
fn stamp_is_the_strictest_known_label_whether_merged_or_withheld() {
    assert_eq!(stamp_of_note(&mut built(&[create_under(1, "clear")])), None);

    for (label, expected) in [("red", Tlp::Red), ("of-a-later-version", Tlp::Amber)] {
        let mut withheld = built(&[create_under(1, "amber")]);
        let mut merged = withheld.clone();
        let raise = edit(2, "UA", 1, &[1], vec![set("tlp", label)]);
        merged.apply(raise.authored());
        withheld.restrict(raise.authored());

        for record in [merged, withheld] {
            let mut loaded = Record::load(&record.save()).unwrap();
            assert_eq!(stamp_of_note(&mut loaded), Some(expected), "{label}");
        }
    }
}

#[test]
fn label_is_the_strictest_one_whether_merged_or_withheld() {
    assert_eq!(Record::new(joint_record()).label(), None);

    let mut record = built(&[create_under(1, "green")]);
    assert_eq!(record.label(), Some(Tlp::Green));

    record.apply(edit(2, "UA", 1, &[1], vec![set("tlp", "amber")]).authored());
    assert_eq!(record.label(), Some(Tlp::Amber));

    record.restrict(edit(3, "LT", 2, &[2], vec![set("tlp", "red")]).authored());
    assert_eq!(record.label(), Some(Tlp::Red));
}

#[test]
fn raise_is_the_earliest_sufficient_change_with_its_dependencies() {
    let record = built(&[
        create_under(1, "green"),
        edit(2, "UA", 1, &[1], vec![set("title", "Second")]),
        edit(3, "UA", 2, &[2], vec![set("tlp", "amber")]),
        edit(4, "UA", 3, &[3], vec![set("tlp", "amber+strict")]),
    ]);

    assert_eq!(record.raise_to(Tlp::Green), []);
    assert_eq!(record.raise_to(Tlp::Amber), [1, 2, 3].map(id));
    assert_eq!(record.raise_to(Tlp::AmberStrict), [1, 2, 3, 4].map(id));
    assert_eq!(record.raise_to(Tlp::Red), []);
}

#[test]
fn part_keeps_the_label_under_which_it_was_first_listed() {
    let list = |owner, counts| vec![add_json("parts", owner, counts)];
    let record = built(&[
        create_under(1, "green"),
        edit(2, "UA", 1, &[1], list("UA", "[5]")),
        edit(3, "UA", 2, &[2], vec![set("tlp", "amber")]),
        edit(4, "UA", 3, &[3], list("UA", "[null,5]")),
        edit(5, "UA", 4, &[4], vec![set("tlp", "red")]),
        edit(6, "LT", 5, &[5], list("LT", "[5]")),
    ]);

    let labels = record.part_labels();
    for (owner, number, expected) in [
        ("UA", 1, Tlp::Green),
        ("UA", 2, Tlp::Amber),
        ("LT", 1, Tlp::Red),
        ("UA", 3, Tlp::Clear),
    ] {
        let part = PartRef {
            owner: member(owner),
            number,
            id: joint_record(),
            indicators: 5,
            is_retired: false,
        };
        assert_eq!(labels.of(&part), expected, "part {number} of {owner}");
    }
}
