//! Automatic changes (imports and the node's bookkeeping) never compete with a person's.

use vatra_model::change::{Change, Op, Source};
use vatra_model::schema::enums::{AlertStatus, Severity, Tlp};

use crate::support::*;

fn from(source: Source, change: TestChange) -> TestChange {
    TestChange { change: change.change.with_source(source), ..change }
}

fn imported(number: u8, at: u64, more: Vec<Op>) -> TestChange {
    from(Source::Import, create(number, at, [alert_ops(), more].concat()))
}

#[test]
fn source_survives_encoding() {
    for source in [Source::Person, Source::Import, Source::System] {
        for signed in [create(1, 0, alert_ops()), edit(2, "UA", 1, &[1], vec![])] {
            let change = signed.change.with_source(source);
            assert_eq!(Change::decode(&change.encode_attributed(Some("desk"))), Ok(change));
        }
    }
}

#[test]
fn manual_values_win_over_a_later_import_except_for_a_stricter_label() {
    let view = alert_of(&[
        imported(1, 0, vec![]),
        edit(2, "UA", 1, &[1], vec![set("title", "Rewritten"), set("severity", "minor"), clear("body")]),
        imported(3, 9, vec![set("tlp", "amber"), set("body", "From the feed")]),
    ]);
    assert_eq!((view.title.as_str(), view.severity, view.body), ("Rewritten", Severity::Minor, None));
    assert_eq!((view.tlp, view.conflicts.len()), (Tlp::Amber, 0));
}

#[test]
fn automatic_changes_do_not_dispute_an_ending() {
    for status in [AlertStatus::Cancelled, AlertStatus::Resolved] {
        let view = alert_of(&[
            imported(1, 0, vec![]),
            edit(2, "UA", 1, &[1], vec![set("status", status.as_str())]),
            imported(3, 2, vec![]),
            from(Source::Import, edit(4, "UA", 3, &[3], vec![set("body", "Corrected")])),
            from(Source::System, edit(5, "UA", 4, &[1], vec![set("serial", "UA-2026-000001")])),
        ]);
        assert_eq!((view.status, view.cancel_disputed, view.conflicts.len()), (status, false, 0));
    }
}

#[test]
fn independent_imports_do_not_conflict() {
    let numbered = |number: u8| imported(number, number.into(), vec![set("serial", &format!("UA-2026-00000{number}"))]);
    assert!(alert_of(&[numbered(1), numbered(2)]).conflicts.is_empty());
}
