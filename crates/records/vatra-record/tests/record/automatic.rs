//! Automatic changes (imports and the node's bookkeeping) never compete with a person's.

use vatra_schema::change::{Change, Initiator, Op};
use vatra_schema::enums::{AlertStatus, Severity, Tlp};
use vatra_schema::view::View;

use crate::support::*;

fn from(initiator: Initiator, change: TestChange) -> TestChange {
    TestChange {
        change: change.change.with_initiator(initiator),
        ..change
    }
}

fn imported(number: u8, at: u64, more: Vec<Op>) -> TestChange {
    from(
        Initiator::Import,
        create(number, at, [alert_ops(), more].concat()),
    )
}

#[test]
fn initiator_survives_encoding() {
    for initiator in [Initiator::Person, Initiator::Import, Initiator::System] {
        for signed in [create(1, 0, alert_ops()), edit(2, "UA", 1, &[1], vec![])] {
            let change = signed.change.with_initiator(initiator);
            assert_eq!(
                Change::decode(&change.encode_attributed(Some("desk"))),
                Ok(change)
            );
        }
    }
}

#[test]
fn manual_values_win_over_a_later_import_except_for_a_stricter_label() {
    let view = alert_of(&[
        imported(1, 0, vec![]),
        edit(
            2,
            "UA",
            1,
            &[1],
            vec![
                set("title", "Rewritten"),
                set("severity", "minor"),
                clear("body"),
            ],
        ),
        imported(
            3,
            9,
            vec![set("tlp", "amber"), set("body", "From the feed")],
        ),
    ]);
    assert_eq!(view.title.as_str(), "Rewritten");
    assert_eq!(view.severity, Severity::Minor);
    assert_eq!(view.body, None);
    assert_eq!(view.tlp, Tlp::Amber);
    assert_eq!(view.conflicts.len(), 0);
}

#[test]
fn automatic_changes_do_not_dispute_an_ending() {
    for status in [AlertStatus::Cancelled, AlertStatus::Resolved] {
        let view = alert_of(&[
            imported(1, 0, vec![]),
            edit(2, "UA", 1, &[1], vec![set("status", status.as_str())]),
            imported(3, 2, vec![]),
            from(
                Initiator::Import,
                edit(4, "UA", 3, &[3], vec![set("body", "Corrected")]),
            ),
            from(
                Initiator::System,
                edit(5, "UA", 4, &[1], vec![set("event", "Outage")]),
            ),
        ]);
        assert_eq!(view.status, status);
        assert!(!view.cancel_disputed);
        assert_eq!(view.conflicts.len(), 0);
    }
}

#[test]
fn ending_by_an_import_counts_unless_a_person_has_set_the_status() {
    let cancelled = vec![set("status", "cancelled")];
    let mut changes = vec![
        imported(1, 0, vec![]),
        from(Initiator::Import, edit(2, "UA", 2, &[1], cancelled)),
    ];
    assert_eq!(alert_of(&changes).status, AlertStatus::Cancelled);

    changes.push(edit(3, "UA", 1, &[1], vec![set("status", "resolved")]));
    assert_eq!(alert_of(&changes).status, AlertStatus::Resolved);
}

#[test]
fn independent_imports_do_not_conflict() {
    let numbered = |number: u8| {
        imported(
            number,
            number.into(),
            vec![set("event", &format!("Outage {number}"))],
        )
    };
    assert!(alert_of(&[numbered(1), numbered(2)]).conflicts.is_empty());
}

/// Returns the op that records a source version from the given day.
fn version(day: u8) -> Op {
    let hash = format!("{day:016x}");
    add_json(
        "source_states",
        &hash,
        &format!(r#"{{"hash":"{hash}","number":1,"modified_at":"2026-01-0{day}T00:00:00Z"}}"#),
    )
}

#[test]
fn import_does_not_restore_an_element_that_a_person_removed() {
    let removal = edit(2, "UA", 1, &[1], vec![remove("countries", "LT")]);
    let changes = [
        imported(1, 0, vec![add("countries", "LT")]),
        removal,
        imported(3, 9, vec![add("countries", "LT")]),
    ];
    assert!(alert_of(&changes).countries.is_empty());
    let [first, removal, second] = changes;
    assert!(alert_of(&[second, first, removal]).countries.is_empty());
}

#[test]
fn latest_source_version_wins_regardless_of_the_time_of_import() {
    let old = || {
        vec![
            version(1),
            set("severity", "extreme"),
            add("countries", "LT"),
        ]
    };

    let update = edit(
        2,
        "UA",
        1,
        &[1],
        vec![
            version(2),
            set("severity", "minor"),
            remove("countries", "LT"),
        ],
    );
    let changes = [
        imported(1, 0, old()),
        from(Initiator::Import, update),
        imported(3, 9, old()),
    ];
    let view = alert_of(&changes);
    assert_eq!(view.severity, Severity::Minor);
    assert_eq!(view.countries.len(), 0);
    assert_eq!(view.conflicts.len(), 0);

    // The hidden value is not mistaken for a local edit by the next import.
    let next = built(&changes).source_changes(
        &[alert_ops(), vec![set("severity", "moderate")]].concat(),
        false,
    );
    assert_eq!(next.ops, vec![set("severity", "moderate")]);
    assert_eq!(next.kept.len(), 0);
}

#[test]
fn second_import_of_a_contact_does_not_undo_edits() {
    let ops = || vec![set("name", "Duty desk"), add("groups", "energy")];
    let (record, first) = contact_create(1, ops());
    let (_, second) = contact_create(3, ops());
    let edit = edit_of(
        record,
        2,
        "UA",
        0,
        &[1],
        vec![set("name", "Night desk"), remove("groups", "energy")],
    );
    let changes = [
        from(Initiator::Import, first),
        edit,
        from(Initiator::Import, second),
    ];
    let Some(View::Contact(contact)) = built_of(record, &changes).view() else {
        panic!("not a contact")
    };

    assert_eq!(contact.name.as_str(), "Night desk");
    assert_eq!(contact.groups.len(), 0);
    assert_eq!(contact.conflicts.len(), 0);
}
