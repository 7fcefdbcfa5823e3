//! A handling restriction is read in every form in which sources publish it, and no import option lifts it.

use serde_json::{Value, json};
use vatra_formats::export::blocklist::{Policy, Reason};
use vatra_formats::{Format, ImportDefaults};
use vatra_protocol::WallMs;
use vatra_schema::draft::AlertDraft;
use vatra_schema::enums::{Handling, Tlp};

use crate::{drafts, problems, unlabelled_is_clear};

const TLP_GREEN: &str = "marking-definition--bab4a63c-aed9-4cf5-a766-dfca5abac2bb";
const PAP_RED: &str = "marking-definition--740d36e5-7714-4c30-961a-3ae632ceee0e";
const PAP_EXTENSION: &str = "extension-definition--f8d78575-edfd-406e-8e84-6162a8450f5b";
const CUSTOM: &str = "marking-definition--1";

fn draft(text: &str, format: Format, defaults: &ImportDefaults) -> AlertDraft {
    let mut drafts = drafts(text.as_bytes(), format, defaults);
    assert_eq!(drafts.len(), 1, "{text}");
    drafts.remove(0)
}

fn indicator(name: &str, markings: &[&str]) -> Value {
    json!({
        "type": "indicator", "id": format!("indicator--{name}"), "object_marking_refs": markings,
        "pattern": format!("[domain-name:value = '{name}.example']"),
    })
}

fn bundle(objects: &[Value]) -> String {
    json!({"type": "bundle", "id": "bundle--1", "objects": objects}).to_string()
}

/// Returns a bundle with one indicator that has the marking `definition`.
fn marked(mut definition: Value) -> String {
    definition["type"] = "marking-definition".into();
    definition["id"] = CUSTOM.into();
    bundle(&[definition, indicator("a", &[TLP_GREEN, CUSTOM])])
}

/// Asserts that `a.example` is context and names its restriction, and that `b.example` can be blocked.
fn assert_only_first_is_restricted(text: &str, format: Format) {
    let draft = draft(text, format, &unlabelled_is_clear());
    assert_eq!(draft.handling, [], "{text}");
    assert!(draft.indicators.len() >= 2, "{text}");

    for indicator in &draft.indicators {
        let is_first = indicator.value.as_deref() == Some("a.example");
        let comment = indicator.comment.as_deref().unwrap_or_default();
        assert_eq!(indicator.to_ids == Some(false), is_first, "{text}");
        assert_eq!(comment.contains("PAP:RED"), is_first, "{text}");
    }
}

#[test]
fn oasis_pap_markings_are_read_with_or_without_their_definitions() {
    for (colour, uuid, expected) in [
        (
            "white",
            "a3bea94c-b469-41dc-9cfe-d6e7daba7730",
            Handling::PapClear,
        ),
        (
            "clear",
            "ad15a0cd-55b6-4588-a14c-a66105329b92",
            Handling::PapClear,
        ),
        (
            "green",
            "c43594d1-4b11-4c59-93ab-1c9b14d53ce9",
            Handling::PapGreen,
        ),
        (
            "amber",
            "60f8932b-e51e-4458-b265-a2e8be9a80ab",
            Handling::PapAmber,
        ),
        (
            "red",
            "740d36e5-7714-4c30-961a-3ae632ceee0e",
            Handling::PapRed,
        ),
    ] {
        let id = format!("marking-definition--{uuid}");
        let extension = json!({"extension_type": "property-extension", "pap": colour});
        for file in [
            bundle(&[indicator("a", &[TLP_GREEN, &id])]),
            marked(json!({"extensions": {PAP_EXTENSION: extension}})),
            marked(json!({"definition_type": "PAP", "definition": {"pap": colour}})),
        ] {
            let draft = draft(&file, Format::Stix, &ImportDefaults::default());
            assert_eq!(
                (draft.tlp, draft.handling),
                (Tlp::Green, vec![expected]),
                "{file}"
            );
        }
    }
}

#[test]
fn pap_red_is_read_from_statements_labels_and_comments() {
    let with = |name: &str, value: Value| {
        let mut object = indicator("a", &[TLP_GREEN]);
        object[name] = value;
        bundle(&[object])
    };
    let statement = |text: &str| {
        marked(json!({"definition_type": "statement", "definition": {"statement": text}}))
    };
    let local_tag = json!({"Event": {"uuid": "7c1f0a52-3c0e-4f55-9a57-0d6a1f6f2b01", "info": "Test", "Tag": [
        {"name": "tlp:green"}, {"name": "PAP:RED", "local": true}, {"name": "PAP:CLEAR", "local": true},
    ]}});

    for (text, format) in [
        (statement("TLP:GREEN, PAP:RED"), Format::Stix),
        (statement("Handle as PAP:RED."), Format::Stix),
        (
            marked(json!({"extensions": {PAP_EXTENSION: {"pap": "purple"}}})),
            Format::Stix,
        ),
        (with("labels", json!(["PAP:RED"])), Format::Stix),
        (with("x_pap", json!("red")), Format::Stix),
        (
            with("granular_markings", json!([{"marking_ref": PAP_RED}])),
            Format::Stix,
        ),
        (local_tag.to_string(), Format::Misp),
        (
            "# TLP:GREEN\nPAP: RED\na.example\n".to_owned(),
            Format::List,
        ),
        (
            "value,tlp,handling\na.example,green,pap:red\n".to_owned(),
            Format::Csv,
        ),
    ] {
        let draft = draft(&text, format, &ImportDefaults::default());
        assert_eq!(
            (draft.tlp, draft.handling),
            (Tlp::Green, vec![Handling::PapRed]),
            "{text}"
        );
    }
}

#[test]
fn remedies_for_an_unknown_marking_keep_its_restriction() {
    let accept = ImportDefaults {
        accepted_markings: [CUSTOM.to_owned()].into(),
        ..ImportDefaults::default()
    };
    let relabel = ImportDefaults {
        relabel_tlp: Some(Tlp::Green),
        ..ImportDefaults::default()
    };

    let policy = json!({"permitted_actions": "internally-visible-actions"});
    for (definition, expected) in [
        (
            json!({"name": "PAP:RED", "extensions": {"other": {}}}),
            Handling::PapRed,
        ),
        (
            json!({"extensions": {"iep": policy}}),
            Handling::NoAutomatedAction,
        ),
    ] {
        let file = marked(definition);
        let refused = problems(file.as_bytes(), Format::Stix, &ImportDefaults::default());
        assert_eq!(refused.len(), 1);

        for defaults in [&accept, &relabel] {
            assert_eq!(draft(&file, Format::Stix, defaults).handling, [expected]);
        }
    }
}

#[test]
fn restriction_of_an_indicator_applies_to_its_value_only() {
    let mut repeated = indicator("a", &[]);
    repeated["id"] = "indicator--c".into();
    let report = json!({"type": "report", "id": "report--1", "object_refs": ["indicator--a", "indicator--b", "indicator--c"]});
    let objects = [
        report,
        indicator("a", &[PAP_RED]),
        indicator("b", &[]),
        repeated,
    ];
    assert_only_first_is_restricted(&bundle(&objects), Format::Stix);

    let attribute = |value: &str| json!({"type": "domain", "value": value, "to_ids": true});
    let event = json!({"Event": {
        "uuid": "7c1f0a52-3c0e-4f55-9a57-0d6a1f6f2b01", "info": "Test",
        "Attribute": [attribute("a.example"), attribute("b.example")],
        "Object": [{"name": "domain-ip", "Tag": ["PAP:RED"], "Attribute": [attribute("a.example")]}],
    }});
    assert_only_first_is_restricted(&event.to_string(), Format::Misp);

    assert_only_first_is_restricted("a.example # PAP:RED\nb.example\n", Format::List);
    assert_only_first_is_restricted("value,PAP\na.example,red\nb.example,green\n", Format::Csv);
}

#[test]
fn restriction_of_a_row_is_read_beside_links_and_from_repeated_values() {
    for text in [
        "a.example # PAP:RED;source=https://cert.example/1\nb.example\n",
        "a.example\nb.example\na.example # PAP:RED\n",
    ] {
        assert_only_first_is_restricted(text, Format::List);
    }
    for text in [
        "value,tags\na.example,c2|PAP:RED\nb.example,c2\n",
        "value,pap\na.example,red\nb.example,n/a\nc.example,-\n",
    ] {
        assert_only_first_is_restricted(text, Format::Csv);
    }
}

#[test]
fn ban_of_a_whole_list_is_read_and_reported() {
    for text in [
        "# PAP:RED;source=https://cert.example/feed\na.example\n",
        "Handle as PAP:RED\na.example\n",
        "a.example\nPAP:RED\nb.example\n",
        "a.example,PAP:RED,https://cert.example/1\n",
    ] {
        let draft = draft(text, Format::List, &unlabelled_is_clear());
        assert_eq!(draft.handling, [Handling::PapRed], "{text}");

        let reasons = Policy::default().preview(&draft, WallMs(0));
        assert_eq!(reasons, vec![Reason::Context; draft.indicators.len()]);
    }
}

#[test]
fn values_and_unrelated_text_restrict_nothing() {
    let lists = [
        "# PPP brute force (CHAP/PAP: failed logins)\na.example\n",
        "bad.example/pap-red/x.exe\nhxxp[:]//bad[.]example/pap/red/x\n",
        "https://bad.example/?a,pap:red\nhttps://bad.example/;no-automated-action\n",
    ];
    let tables = [
        "value,comment\na.example,PPTP auth PAP: failed\n",
        "value,pap_attempts\na.example,4\n",
    ];

    // A restriction in an unknown column stops the import until the operator says to ignore the column.
    let mut defaults = unlabelled_is_clear();
    defaults.file.columns = vec![("username".to_owned(), "ignore".to_owned())];
    let logins = draft(
        "value,username\na.example,pap:red\nunknown,pap:red\n",
        Format::Csv,
        &defaults,
    );
    assert_eq!(
        (logins.handling, logins.indicators[0].to_ids),
        (vec![], None)
    );

    let lists = lists.map(|text| (text, Format::List));
    let tables = tables.map(|text| (text, Format::Csv));
    for (text, format) in lists.into_iter().chain(tables) {
        let draft = draft(text, format, &unlabelled_is_clear());
        assert_eq!(draft.handling, [], "{text}");
        for indicator in &draft.indicators {
            assert_ne!(indicator.to_ids, Some(false), "{text}");
        }
    }
}

#[test]
fn restriction_of_a_text_applies_to_the_alert() {
    let report = json!({"type": "report", "id": "report--1", "object_refs": ["malware--1"]});
    let malware = json!({"type": "malware", "id": "malware--1", "name": "Mole", "object_marking_refs": [PAP_RED]});
    let draft = draft(
        &bundle(&[report, malware]),
        Format::Stix,
        &unlabelled_is_clear(),
    );
    assert_eq!(draft.handling, [Handling::PapRed]);
}
