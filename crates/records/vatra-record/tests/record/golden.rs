//! Golden-file tests, which detect accidental changes to the encoding of changes and views.
//!
//! These files are not test vectors. The frozen formats are in `chaos-tests/corpus/`.

use vatra_record::{Record, view_of_create};
use vatra_schema::change::Change;
use vatra_schema::draft::AlertDraft;
use vatra_schema::view::Digest;
use vatra_schema::{SectionId, record_id};

use crate::support::*;

/// Compares bytes with a golden file, and prints both as text and hexadecimal if they differ.
fn check(expected: &[u8], actual: &[u8]) {
    let dump = |bytes: &[u8]| format!("{}\n{}", String::from_utf8_lossy(bytes), hex::encode(bytes));
    assert!(
        expected == actual,
        "expected:\n{}\nactual:\n{}",
        dump(expected),
        dump(actual)
    );
}

#[test]
fn full_alert_matches_golden_files() {
    let draft = AlertDraft::from_json(include_bytes!("../golden/full-draft.json")).expect("valid");
    let create = draft.into_create(member("UA"), [7; 16]).expect("fits");
    let record = record_id(member("UA"), &create);
    let signed = TestChange {
        id: id(5),
        author: member("UA"),
        hlc: hlc(7),
        change: Change::Create(create.clone()),
    };
    let view = view_of_create(record, signed.authored()).expect("an alert");
    check(
        include_bytes!("../golden/full-alert.view.json"),
        &view.canonical_bytes(),
    );
    check(
        include_bytes!("../golden/full-alert.change.cbor"),
        &Change::Create(create).encode(),
    );

    let digest = Digest(view.digest_item()).to_string();
    check(
        include_bytes!("../golden/full-alert.digest"),
        digest.as_bytes(),
    );
}

#[test]
fn alert_with_conflicts_and_response_matches_golden_files() {
    let changes = [
        create(1, 0, alert_ops()),
        edit(
            2,
            "UA",
            10,
            &[1],
            vec![
                set("title", "Mine"),
                set("severity", "extreme"),
                set("status", "cancelled"),
            ],
        ),
        edit(
            3,
            "LT",
            20,
            &[1],
            vec![
                set("title", "Theirs"),
                set_int("confidence", 40),
                add("countries", "LT"),
            ],
        ),
        respond(
            4,
            "PL",
            30,
            &[],
            vec![
                set("assessment", "not-affected"),
                set(
                    "acknowledged",
                    r#"{"by":"duty desk","at":"2026-11-24T02:30:00.000Z"}"#,
                ),
            ],
        ),
    ];
    let record = Record::from_changes(joint_record(), changes.iter().map(TestChange::authored));
    check(
        include_bytes!("../golden/conflicts.view.json"),
        &record.view().expect("an alert").canonical_bytes(),
    );
    check(
        include_bytes!("../golden/conflicts.edit.cbor"),
        &changes[2].change.encode(),
    );
    assert_eq!(record.heads(SectionId::Core), [id(2), id(3)]);
}

#[test]
fn golden_edit_round_trips() {
    let bytes = include_bytes!("../golden/conflicts.edit.cbor");
    let change = Change::decode(bytes).expect("decodes");
    assert_eq!(change.encode(), bytes);
}
