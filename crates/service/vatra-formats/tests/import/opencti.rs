//! OpenCTI's properties have the same effect in a file export and over TAXII.

use serde_json::{Value, json};
use vatra_formats::{Format, ImportDefaults, Imported, ProblemCause};
use vatra_schema::enums::{Handling, Sector};

use crate::all;
use crate::stix::{CLEAR, bundle, id, in_report, indicator, object, read};

const OBJECTS: &str = "extension-definition--ea279b3e-5c71-4632-ac08-831c66a786ba";
const OBSERVABLES: &str = "extension-definition--f93e2c80-4231-4f9a-af8b-95c9bd566a82";

/// Returns a property as it is written in a file, and over TAXII.
fn forms(extension: &str, name: &str, value: Value) -> [Value; 2] {
    [
        json!({format!("x_opencti_{name}"): value}),
        json!({"extensions": {extension: {name: value}}}),
    ]
}

fn first_item(objects: Value) -> Imported {
    all(&bundle(objects), Format::Stix, &ImportDefaults::default()).remove(0)
}

fn needs_audience(properties: Value) -> bool {
    let item = first_item(json!([object("report", 1, properties)]));
    item.result
        .is_err_and(|problem| problem.cause == ProblemCause::TooStrict)
}

#[test]
fn report_for_named_organisations_needs_an_audience() {
    for form in forms(OBJECTS, "granted_refs", json!([id("identity", 2)])) {
        assert!(needs_audience(form));
    }
    for form in forms(OBJECTS, "granted_refs", json!([])) {
        assert!(!needs_audience(form));
    }
}

#[test]
fn malformed_list_of_readers_restricts_a_report() {
    for form in forms(OBJECTS, "granted_refs", json!(id("identity", 2))) {
        assert!(needs_audience(form));
    }
}

#[test]
fn authorised_members_restrict_a_report_unless_they_include_everyone() {
    let members = |list: Value| json!({"extensions": {OBJECTS: {"authorized_members": list}}});

    assert!(needs_audience(members(json!([{"id": "7"}]))));
    assert!(!needs_audience(members(
        json!([{"id": "7"}, {"id": "ALL"}])
    )));
}

#[test]
fn label_of_an_observable_restricts_it() {
    let labelled = forms(OBSERVABLES, "labels", json!(["tlp:red"]));
    let described = forms(OBSERVABLES, "description", json!("TLP:RED"));
    for mut form in labelled.into_iter().chain(described) {
        form["value"] = json!("victim.example");

        let drafts = read(in_report(&[object("domain-name", 1, form)]));
        assert!(drafts[0].indicators.is_empty());
    }
}

#[test]
fn indicators_without_detection_are_context_and_are_counted() {
    for form in forms(OBJECTS, "detection", json!(false)) {
        let off = indicator(1, form);
        let mixed = [off.clone(), indicator(2, json!({}))];

        for objects in [json!([off]), json!(mixed), in_report(&mixed)] {
            let draft = read(objects.clone()).remove(0);
            let context = draft
                .indicators
                .iter()
                .filter(|it| it.to_ids == Some(false));
            assert_eq!(context.count(), 1);
            assert!(first_item(objects).omissions[0].starts_with("1 indicators are not blocked"));
        }
    }
}

#[test]
fn pap_markings_need_no_definition() {
    for (uuid, level) in [
        ("4cdff7eb-acb8-543f-8573-829eb9fe8b34", Handling::PapClear),
        ("89484dde-e3d2-547f-a6c6-d14824429eb1", Handling::PapGreen),
        ("a6f20d4d-0360-59b6-ba22-3b48707828b1", Handling::PapAmber),
        ("4e4e3b84-de45-53df-9d9b-b21207699fd8", Handling::PapRed),
    ] {
        let marking = format!("marking-definition--{uuid}");
        let marked = indicator(1, json!({"object_marking_refs": [CLEAR, marking]}));
        assert_eq!(read(json!([marked]))[0].handling, [level]);
    }
}

#[test]
fn country_has_the_code_of_its_alias_or_is_named() {
    for mut form in forms(OBJECTS, "aliases", json!(["UKR", "UA"])) {
        form["country"] = json!("Ukraine");
        let without_code = json!({"name": "Moldova", "country": "Moldova"});
        let parts = [
            object("location", 1, form),
            object("location", 2, without_code),
        ];

        let draft = read(in_report(&parts)).remove(0);
        assert_eq!(draft.countries, ["UA"]);
        assert!(draft.body.expect("has a body").contains("Moldova"));
    }
}

#[test]
fn sector_is_recognised_by_its_name() {
    for (name, class, sector) in [
        ("Energy", "class", Sector::Energy),
        ("Electricity", "class", Sector::Energy),
        ("Rail transport", "class", Sector::Transport),
        ("Financial Services", "class", Sector::Banking),
        ("Energy", "organization", Sector::DigitalInfrastructure),
    ] {
        let identity = object(
            "identity",
            1,
            json!({"name": name, "identity_class": class}),
        );
        assert_eq!(read(in_report(&[identity]))[0].sectors, [sector], "{name}");
    }
}
