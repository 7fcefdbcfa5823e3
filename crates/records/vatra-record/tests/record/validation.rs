//! Creation and update enforce the same rules on local input, and none of them applies to replicated changes.

use serde_json::{Value, json};
use vatra_protocol::FieldError;
use vatra_schema::change::Op;
use vatra_schema::draft::{AlertDraft, AlertPatch, ContactDraft, ContactPatch};
use vatra_schema::enums::{AlertStatus, Sector};
use vatra_schema::fields::ELEMENTS_MAX;
use vatra_schema::view::{AlertView, View};

use crate::support::*;

const INVISIBLE: [&str; 8] = [
    "\u{200b}",
    "\u{202e}\u{2066}\u{2069}",
    " \u{a0}\u{feff}\u{3000}",
    "\u{3164}\u{115f}\u{1160}\u{ffa0}",
    "\u{2800}",
    "\u{ad}\u{34f}\u{180e}",
    "\u{fe0f}\u{200d}",
    "\u{e0041}\u{e0100}",
];

/// Validates a minimal alert draft in which `fields` replace the defaults.
fn create_error(fields: &Value) -> Option<FieldError> {
    let mut draft = json!({"kind": "incident", "title": "T", "severity": "severe", "sectors": ["energy"], "tlp": "green"});
    draft
        .as_object_mut()
        .expect("an object")
        .extend(fields.as_object().expect("an object").clone());
    AlertDraft::from_json(draft.to_string().as_bytes()).err()
}

fn patch(view: &AlertView, patch: &Value) -> Result<Vec<Op>, FieldError> {
    AlertPatch::from_json(patch.to_string().as_bytes())?.into_ops(view)
}

/// Returns an alert in the energy sector to which a peer has applied `ops`.
fn alert_with(ops: Vec<Op>) -> AlertView {
    let view = alert_of(&[create(1, 0, alert_ops())]);
    assert_eq!(view.sectors, [Sector::Energy]);
    alert_of(&[create(1, 0, alert_ops()), edit(2, "LT", 10, &[1], ops)])
}

fn plain_alert() -> AlertView {
    alert_with(vec![set("body", "Text")])
}

fn numbered<T>(count: usize, element: impl Fn(usize) -> T) -> Vec<T> {
    (0..count).map(element).collect()
}

#[test]
fn create_and_patch_reject_the_same_values() {
    let over = ELEMENTS_MAX + 1;
    let translations = (0..over).map(|n| (format!("en-{n}"), json!({"title": "T"})));
    let mut table = vec![
        ("sectors", json!({"sectors": []})),
        ("title", json!({"title": "EXERCISE Grid down"})),
        ("title", json!({"title": "\u{200b} EXERCISE Grid down"})),
        (
            "translations",
            json!({"translations": serde_json::Map::from_iter(translations)}),
        ),
        (
            "related",
            json!({"related": numbered(over, |n| format!("{n:032x}"))}),
        ),
        (
            "supersedes",
            json!({"supersedes": numbered(over, |n| format!("{n:032x}"))}),
        ),
    ];
    for text in INVISIBLE {
        table.push(("title", json!({"title": text})));
        table.push((
            "translations.uk.title",
            json!({"translations": {"uk": {"title": text}}}),
        ));
    }

    for (field, fields) in table {
        let error = create_error(&fields).unwrap_or_else(|| panic!("create accepted {fields}"));
        assert_eq!(error.field, field);
        assert_eq!(patch(&plain_alert(), &fields), Err(error), "{fields}");
    }
}

#[test]
fn invisible_characters_are_allowed_next_to_visible_ones() {
    for title in ["می\u{200c}خواهم", "\u{200f}אזעקה", "⚠\u{fe0f}", "경보", "⠁"] {
        assert_eq!(create_error(&json!({"title": title})), None);
        assert!(patch(&plain_alert(), &json!({"title": title})).is_ok());
    }
}

#[test]
fn patch_cannot_remove_last_sector() {
    let error = patch(&plain_alert(), &json!({"sectors": {"remove": ["energy"]}}))
        .expect_err("no sector remains");
    assert_eq!(
        error.to_string(),
        "sectors: is empty; specify at least one sector"
    );
    assert_eq!(patch(&plain_alert(), &json!({"sectors": null})), Err(error));

    for sectors in [
        json!({"remove": ["energy"], "add": ["water"]}),
        json!({"remove": ["water"]}),
        json!(["water"]),
    ] {
        assert!(
            patch(&plain_alert(), &json!({"sectors": sectors})).is_ok(),
            "{sectors}"
        );
    }

    let readded = patch(
        &plain_alert(),
        &json!({"sectors": {"remove": ["energy"], "add": ["energy"]}}),
    );
    assert_eq!(
        alert_with(readded.expect("one sector remains")).sectors,
        [Sector::Energy]
    );
}

#[test]
fn patch_cannot_grow_set_beyond_limit() {
    let full = alert_with(numbered(ELEMENTS_MAX, |n| {
        add("vulnerabilities", &format!("V-{n}"))
    }));
    let error =
        patch(&full, &json!({"vulnerabilities": {"add": ["new"]}})).expect_err("one too many");
    assert_eq!(&*error.field, "vulnerabilities");
    assert_eq!(&*error.problem, "has 201 elements, but the maximum is 200");
    assert!(patch(&full, &json!({"vulnerabilities": {"add": ["V-1"]}})).is_ok());
    assert!(
        patch(
            &full,
            &json!({"vulnerabilities": {"add": ["new"], "remove": ["V-1"]}})
        )
        .is_ok()
    );

    let full = alert_with(numbered(ELEMENTS_MAX, |n| {
        add_json("translations", &format!("en-{n}"), r#"{"title":"T"}"#)
    }));
    let error =
        patch(&full, &json!({"translations": {"uk": {"title": "T"}}})).expect_err("one too many");
    assert_eq!(error.field, "translations");
}

#[test]
fn replicated_alert_that_violates_rules_is_shown_editable_and_cancellable() {
    let mut ops = numbered(ELEMENTS_MAX + 5, |n| {
        let url = format!("https://example.org/{n}");
        add_json("references", &url, &json!({"url": url}).to_string())
    });
    ops.extend([set("title", "\u{200b}"), remove("sectors", "energy")]);

    let view = alert_with(ops);
    assert_eq!(&*view.title, "\u{200b}");
    assert_eq!(view.sectors.len(), 0);
    assert_eq!(view.references.len(), ELEMENTS_MAX + 5);
    assert_eq!(
        AlertPatch::status(AlertStatus::Cancelled).into_ops(&view),
        Ok(vec![set("status", "cancelled")])
    );

    for fields in [
        json!({"severity": "extreme"}),
        json!({"title": "Readable", "sectors": {"add": ["water"]}}),
        json!({"sectors": {"remove": ["energy"]}}),
        json!({"references": {"remove": ["https://example.org/1"]}}),
    ] {
        assert!(patch(&view, &fields).is_ok(), "{fields}");
    }

    assert!(
        patch(
            &view,
            &json!({"references": {"add": [{"url": "https://example.org/new"}]}})
        )
        .is_err()
    );
}

#[test]
fn contact_rules_apply_to_create_and_patch() {
    for text in INVISIBLE {
        let json = json!({"name": text}).to_string();
        let error = ContactDraft::from_json(json.as_bytes()).expect_err(&json);
        assert_eq!(
            error.to_string(),
            "name: has only invisible characters; provide readable text"
        );
        assert_eq!(ContactPatch::from_json(json.as_bytes()), Err(error));
    }

    let mut ops = numbered(ELEMENTS_MAX, |n| add("groups", &format!("group {n}")));
    ops.push(set("name", "\u{3164}"));
    let (record, create) = contact_create(1, ops);
    let Some(View::Contact(view)) = built_of(record, &[create]).view() else {
        panic!("not a contact")
    };

    assert_eq!(view.name, "\u{3164}");
    let grow = ContactPatch::from_json(br#"{"groups":{"add":["new"]}}"#).expect("valid by itself");
    assert_eq!(
        grow.into_ops(&view).expect_err("one too many").field,
        "groups"
    );
    assert!(ContactPatch::left().into_ops(&view).is_ok());
}
