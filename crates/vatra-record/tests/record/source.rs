//! A record that follows its source: what the source changed comes along, what people changed stays.

use vatra_model::change::{Change, Op};
use vatra_model::schema::enums::Severity;
use vatra_model::{Hlc, WallMs};

use crate::support::{add, alert, alert_ops, answer, built, clear, create, edit, member, remove, set};

/// The first state of the source, with these values in place of others.
fn said(more: Vec<Op>) -> Vec<Op> {
    let mut ops = alert_ops();
    ops.extend(more);
    ops
}

#[test]
fn what_only_the_source_changed_is_taken_over() {
    let before = said(vec![set("body", "Patch."), add("countries", "UA"), add("countries", "LT")]);
    let record = built(&[create(1, 0, before.clone())]);
    let now = said(vec![set("severity", "extreme"), set("lang", "en"), add("countries", "UA"), add("countries", "PL")]);
    let changes = record.source_changes(&before, &now, false);
    let expected = [
        clear("body"),
        remove("countries", "LT"),
        add("countries", "PL"),
        set("lang", "en"),
        set("severity", "extreme"),
    ];
    assert_eq!(changes.ops, expected);
    assert!(changes.kept.is_empty());
    assert!(record.source_changes(&before, &before, false).ops.is_empty());
}

#[test]
fn what_people_changed_stays_and_is_named() {
    let before = said(vec![set("body", "Patch."), add("countries", "LT")]);
    let by_hand = vec![set("title", "Our words"), set("severity", "extreme"), remove("countries", "LT")];
    let record = built(&[create(1, 0, before.clone()), edit(2, "UA", 1, &[1], by_hand)]);
    // The source does not know of it and changes the title as well, and the body.
    let now = said(vec![set("title", "Their words"), set("body", "Disconnect."), add("countries", "LT")]);
    let changes = record.source_changes(&before, &now, false);
    assert_eq!(changes.ops, [set("body", "Disconnect.")]);
    assert_eq!(changes.kept.into_iter().collect::<Vec<_>>(), ["title"]);
}

#[test]
fn an_acknowledgement_of_a_minor_alert_is_outdated_once_it_is_extreme() {
    let answered = r#"{"severity":"minor","version":"0123456789abcdef"}"#;
    let ops = vec![set("acknowledged", r#"{"by":"desk","at":"2026-01-01T00:00:00Z"}"#), set("answered", answered)];
    let minor = [create(1, 0, said(vec![set("severity", "minor")])), answer(2, "LT", 1, &[], ops)];
    assert!(!alert(&built(&minor)).responses[&member("LT")].outdated);
    let mut raised = minor.to_vec();
    raised.push(edit(3, "UA", 2, &[1], vec![set("severity", "extreme")]));
    let view = alert(&built(&raised));
    let response = &view.responses[&member("LT")];
    assert!(response.outdated && response.acknowledged.is_some());
    assert_eq!(response.answered.as_ref().map(|answered| answered.severity), Some(Severity::Minor));
}

#[test]
fn a_clock_that_was_set_right_shows_in_what_is_made_then() {
    let (ahead, right) = (WallMs(1_900_000_000_000), WallMs(1_800_000_000_000));
    let mut made = create(1, 0, alert_ops());
    made.hlc = Hlc::new(ahead, 1);
    assert_eq!(alert(&built(std::slice::from_ref(&made))).issued_at, ahead, "nothing else is known");
    made.change.say_made_at(right);
    let view = alert(&built(std::slice::from_ref(&made)));
    assert_eq!((view.issued_at, view.modified_at.to_ms()), (right, right));
    let Change::Create(new) = &made.change else { panic!("a create") };
    let unedited = vatra_record::view_of_create(view.id, made.id, made.author, made.hlc, new).expect("an alert");
    assert_eq!(unedited.as_alert(), Some(&view));

    let mut later = edit(2, "UA", 0, &[1], vec![set("title", "Later")]);
    later.hlc = Hlc::new(ahead, 2);
    later.change.say_made_at(WallMs(right.0 + 5));
    let view = alert(&built(&[made, later]));
    assert_eq!((view.issued_at, view.modified_at.to_ms()), (right, WallMs(right.0 + 5)));
}
