//! Tests of the three-way merge on re-import, outdated acknowledgements, and explicit change times.

use vatra_protocol::{Hlc, WallMs};
use vatra_schema::change::Op;
use vatra_schema::enums::Severity;

use crate::support::{
    add, alert, alert_ops, built, clear, create, edit, member, remove, respond, set,
};

/// Returns the source's initial operations, overridden by `more`.
fn source_ops(more: Vec<Op>) -> Vec<Op> {
    let mut ops = alert_ops();
    ops.extend(more);
    ops
}

#[test]
fn reimport_applies_all_upstream_changes_if_record_has_no_local_edits() {
    let before = source_ops(vec![
        set("body", "Patch."),
        add("countries", "UA"),
        add("countries", "LT"),
    ]);
    let record = built(&[create(1, 0, before.clone())]);
    let now = source_ops(vec![
        set("severity", "extreme"),
        set("lang", "en"),
        add("countries", "UA"),
        add("countries", "PL"),
    ]);
    let changes = record.source_changes(&now, false);

    let expected = [
        clear("body"),
        remove("countries", "LT"),
        add("countries", "PL"),
        set("lang", "en"),
        set("severity", "extreme"),
    ];
    assert_eq!(changes.ops, expected);
    assert!(changes.kept.is_empty());
    assert!(record.source_changes(&before, false).ops.is_empty());
}

#[test]
fn conflicting_local_edits_are_kept_and_reported() {
    let before = source_ops(vec![set("body", "Patch."), add("countries", "LT")]);
    let by_hand = vec![
        set("title", "Our words"),
        set("severity", "extreme"),
        remove("countries", "LT"),
    ];
    let record = built(&[
        create(1, 0, before.clone()),
        edit(2, "UA", 1, &[1], by_hand),
    ]);

    // The source, unaware of the local edit, changes the title and the body.
    let now = source_ops(vec![
        set("title", "Their words"),
        set("body", "Disconnect."),
        add("countries", "LT"),
    ]);
    let changes = record.source_changes(&now, false);
    assert_eq!(changes.ops, [set("body", "Disconnect.")]);
    assert_eq!(changes.kept.into_iter().collect::<Vec<_>>(), ["title"]);
}

#[test]
fn acknowledgement_is_outdated_after_severity_increase() {
    let first = [create(1, 0, source_ops(vec![set("severity", "minor")]))];
    let answered = &serde_json::to_string(&alert(&built(&first)).coverage()).unwrap();
    let ops = vec![
        set(
            "acknowledged",
            r#"{"by":"desk","at":"2026-01-01T00:00:00Z"}"#,
        ),
        set("answered", answered),
    ];
    let minor = [
        create(1, 0, source_ops(vec![set("severity", "minor")])),
        respond(2, "LT", 1, &[], ops),
    ];
    assert!(!alert(&built(&minor)).responses[&member("LT")].outdated);

    let mut raised = minor.to_vec();
    raised.push(edit(3, "UA", 2, &[1], vec![set("severity", "extreme")]));
    let view = alert(&built(&raised));
    let response = &view.responses[&member("LT")];
    assert!(response.outdated && response.acknowledged.is_some());
    assert_eq!(
        response.answered.as_ref().map(|answered| answered.severity),
        Some(Severity::Minor)
    );
}

#[test]
fn explicit_time_overrides_hlc_that_is_ahead() {
    let ahead = WallMs(1_900_000_000_000);
    let corrected = WallMs(1_800_000_000_000);
    let mut signed = create(1, 0, alert_ops());
    signed.hlc = Hlc::new(ahead, 1);
    assert_eq!(
        alert(&built(std::slice::from_ref(&signed))).issued_at,
        ahead,
        "the HLC is the only available time"
    );
    signed.change.set_authored_at(corrected);
    let view = alert(&built(std::slice::from_ref(&signed)));
    assert_eq!(view.issued_at, corrected);
    assert_eq!(view.modified_at.to_ms(), corrected);
    let unedited = vatra_record::view_of_create(view.id, signed.authored()).expect("an alert");
    assert_eq!(unedited.as_alert(), Some(&view));

    let mut later = edit(2, "UA", 0, &[1], vec![set("title", "Later")]);
    later.hlc = Hlc::new(ahead, 2);
    later.change.set_authored_at(WallMs(corrected.0 + 5));
    let view = alert(&built(&[signed, later]));
    assert_eq!(view.issued_at, corrected);
    assert_eq!(view.modified_at.to_ms(), WallMs(corrected.0 + 5));
}

#[test]
fn reimport_applies_the_stricter_label() {
    let before = alert_ops();
    let record = built(&[
        create(1, 0, before.clone()),
        edit(2, "UA", 1, &[1], vec![set("tlp", "amber")]),
    ]);
    let merge = |label| {
        let changes = record.source_changes(&source_ops(vec![set("tlp", label)]), false);
        (changes.ops, Vec::from_iter(changes.kept))
    };
    assert_eq!(
        merge("red"),
        (vec![set("tlp", "red")], vec![]),
        "a local label does not block a stricter one"
    );
    assert_eq!(merge("clear"), (vec![], vec!["tlp".to_owned()]));
    assert_eq!(
        merge("green"),
        (vec![], vec![]),
        "the source did not change its label"
    );
}

#[test]
fn partial_reimport_keeps_absent_fields_and_elements() {
    let record = built(&[create(
        1,
        0,
        source_ops(vec![set("instruction", "Patch."), add("countries", "LT")]),
    )]);
    let changes = record.source_changes(&source_ops(vec![add("countries", "PL")]), true);
    assert_eq!(changes.ops, [add("countries", "PL")]);
}
