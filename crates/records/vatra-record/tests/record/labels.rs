//! Tests of stamps: a write is shown only under the label that its author saw.

use proptest::prelude::*;
use vatra_record::{ApplyOutcome, Record};
use vatra_schema::enums::Tlp;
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
