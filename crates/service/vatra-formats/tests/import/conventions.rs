//! Tests for the conventions of publishers: markings, ratings, VEX, file patterns, partial results and origin marks.

use serde_json::{Value, json};
use vatra_formats::import::OWN_ALERT;
use vatra_formats::{Format, ImportDefaults, ImportedItem, ProblemCause};
use vatra_protocol::Class;
use vatra_schema::draft::AlertDraft;
use vatra_schema::enums::{AlertKind, Severity, Tlp};

use crate::misp::event;
use crate::{all, skipped};

const MARKING: &str = "marking-definition--00000000-0000-4000-8000-000000000001";

fn first(
    document: &Value,
    format: Format,
    defaults: &ImportDefaults,
) -> Result<AlertDraft, ProblemCause> {
    match all(document.to_string().as_bytes(), format, defaults)
        .remove(0)
        .result
    {
        Ok(ImportedItem::Alert(draft)) => Ok(*draft),
        Ok(ImportedItem::Withdrawn { .. }) => panic!("withdrawn"),
        Err(problem) => Err(problem.cause),
    }
}

fn plain(document: &Value, format: Format) -> AlertDraft {
    first(document, format, &ImportDefaults::default()).expect("a valid item")
}

fn report(labels: &[&str], markings: &[&str]) -> Value {
    json!({"type": "report", "id": "report--1", "name": "R", "labels": labels, "object_marking_refs": markings})
}

#[test]
fn acs_marking_is_public_only_without_any_other_control() {
    let label = |field: &str, value: Value, labels: &[&str]| {
        let mut acs =
            json!({"control_set": {"classification": "U", "formal_determination": ["PUBREL"]}});
        acs[field] = value;
        let extensions = json!({"extension-definition--3a65884d-005a-4290-8335-cb2d778a83ce": acs});
        let objects = json!([{"type": "marking-definition", "id": MARKING, "extensions": extensions}, report(labels, &[MARKING])]);
        first(&objects, Format::Stix, &ImportDefaults::default()).map(|draft| draft.tlp)
    };
    assert_eq!(
        label("access_privilege", json!([{"rule_effect": "permit"}]), &[]),
        Ok(Tlp::Clear)
    );
    assert_eq!(
        label("identifier", json!("a"), &["tlp:amber"]),
        Err(ProblemCause::TooStrict)
    );

    for (field, value) in [
        (
            "further_sharing",
            json!([{"rule_effect": "deny", "sharing_scope": ["FOREIGNGOV"]}]),
        ),
        (
            "policy_reference",
            json!("urn:isa:policy:acs:ns:v3.0?privdefault=permit&sharedefault=deny"),
        ),
        ("control_set", json!({"classification": "U"})),
        (
            "control_set",
            json!({"classification": "S", "formal_determination": ["PUBREL"]}),
        ),
        (
            "control_set",
            json!({"classification": "U", "formal_determination": ["PUBREL", "FOUO"]}),
        ),
        (
            "control_set",
            json!({"formal_determination": ["PUBREL"], "permitted_nationalities": ["USA"]}),
        ),
    ] {
        assert_eq!(
            label(field, value.clone(), &["tlp:clear"]),
            Err(ProblemCause::UnknownMarking),
            "{value}"
        );
    }
}

#[test]
fn accepted_marking_lowers_nothing_else() {
    let accepted_markings = [MARKING, "nato:unclassified", "tlp:amber"]
        .map(str::to_owned)
        .to_vec();
    let defaults = ImportDefaults {
        accepted_markings,
        ..ImportDefaults::default()
    };
    let stix = |labels: &[&str], markings: &[&str]| {
        first(&report(labels, markings), Format::Stix, &defaults).map(|it| it.tlp)
    };
    assert_eq!(stix(&["tlp:green"], &[MARKING]), Ok(Tlp::Green));
    assert_eq!(
        stix(&["tlp:amber"], &[MARKING]),
        Err(ProblemCause::TooStrict)
    );
    assert_eq!(
        stix(&["tlp:green"], &[MARKING, "marking-definition--2"]),
        Err(ProblemCause::UnknownMarking)
    );
    assert_eq!(stix(&[], &[MARKING]), Err(ProblemCause::Unlabelled));

    let attributes = json!([
        {"type": "domain", "value": "a.example", "Tag": ["nato:unclassified"]},
        {"type": "domain", "value": "b.example", "Tag": ["nato:secret"]},
        {"type": "domain", "value": "c.example", "Tag": ["tlp:amber"]},
    ]);
    let event = event(json!({"Tag": ["tlp:green", "nato:unclassified"], "Attribute": attributes}));
    assert_eq!(
        first(&event, Format::Misp, &defaults).map(|draft| draft.indicators.len()),
        Ok(1)
    );
}

#[test]
fn conjunction_about_one_file_becomes_its_hash() {
    let md5 = "a".repeat(32);
    let sha256 = "b".repeat(64);
    let hash = format!("file:hashes.'SHA-256' = '{}'", sha256.to_uppercase());
    for (pattern, kind, value) in [
        (
            format!("[(file:name = 'a.dll') AND {hash}]"),
            "filename|sha256",
            Some(format!("a.dll|{sha256}")),
        ),
        (
            format!("[file:size = 5 AND (file:hashes.MD5 = '{md5}' OR {hash})]"),
            "sha256",
            Some(sha256.clone()),
        ),
        (format!("[file:name != 'cmd.exe' AND {hash}]"), "stix", None),
        (
            format!("[{hash}] AND [domain-name:value = 'a.example']"),
            "stix",
            None,
        ),
    ] {
        let indicator = json!({"type": "indicator", "id": "indicator--1", "pattern": pattern, "labels": ["tlp:clear"]});
        let found = plain(&indicator, Format::Stix).indicators.remove(0);
        assert_eq!(found.kind.as_str(), kind);
        assert_eq!(found.value, value);
        assert_eq!(found.pattern, Some(pattern));
    }
}

#[test]
fn german_ratings_and_unaffected_products_keep_their_meaning() {
    let advisory = |rating: &str, vulnerabilities: Value| {
        let document = json!({
            "title": "A-1", "tracking": {"id": "A-1"}, "distribution": {"tlp": {"label": "WHITE"}},
            "aggregate_severity": {"text": rating},
        });
        plain(
            &json!({"document": document, "vulnerabilities": vulnerabilities}),
            Format::Csaf,
        )
    };

    let ratings = ["kritisch", "hoch", "mittel", "niedrig"]
        .map(|rating| advisory(rating, json!([])).severity);
    assert_eq!(
        ratings,
        [
            Severity::Severe,
            Severity::Severe,
            Severity::Moderate,
            Severity::Minor
        ]
    );

    let unaffected = json!({
        "cve": "CVE-2026-0001", "product_status": {"known_not_affected": ["P1"]},
        "flags": [{"label": "vulnerable_code_not_present"}], "scores": [{"cvss_v3": {"baseScore": 9.8}}],
    });
    let vex = advisory("critical", json!([unaffected]));
    assert_eq!(vex.title.as_str(), "Not affected: A-1");
    assert_eq!(vex.severity, Severity::Minor);
    assert!(vex.body.is_some_and(
        |body| body.contains("Not affected:\n\n- P1") && body.contains("code not present")
    ));
    let affected = json!({"cve": "CVE-2026-0002", "product_status": {"known_affected": ["P1"]}});
    let mixed = advisory("mittel", json!([unaffected, affected]));
    assert_eq!(mixed.title.as_str(), "A-1");
    assert_eq!(mixed.severity, Severity::Moderate);
    assert!(
        mixed
            .body
            .is_some_and(|body| !body.contains("Not affected:"))
    );
}

#[test]
fn results_without_their_contents_are_partial() {
    let is_partial = |changes: Value| plain(&event(changes), Format::Misp).source_partial;
    assert!(
        is_partial(json!({"Attribute": null}))
            && is_partial(json!({"Attribute": [], "attribute_count": "3"}))
    );
    assert!(!is_partial(json!({})) && !is_partial(json!({"Attribute": []})));

    let campaign =
        json!({"type": "campaign", "id": "campaign--1", "name": "C", "labels": ["tlp:clear"]});
    assert!(plain(&json!({"objects": [campaign]}), Format::Stix).source_partial);
}

#[test]
fn only_the_importing_federation_counts_as_own() {
    let labels = ["tlp:clear", "vatra:kind=outage", "vatra:origin=\"aaaa/UA\""];
    let bytes = report(&labels, &[]).to_string().into_bytes();
    for (federation, is_own) in [(None, true), (Some("aaaa"), true), (Some("bbbb"), false)] {
        let defaults = ImportDefaults {
            federation: federation.map(str::to_owned),
            ..ImportDefaults::default()
        };
        assert_eq!(all(&bytes, Format::Stix, &defaults).is_empty(), is_own);
        assert_eq!(
            skipped(&bytes, Format::Stix, &defaults) == [(OWN_ALERT.to_owned(), 1)],
            is_own
        );
    }
}

#[test]
fn tags_choose_no_settings_and_create_no_desk_note() {
    let defaults = ImportDefaults {
        federation: Some("bbbb".to_owned()),
        ..ImportDefaults::default()
    };

    for (name, kind) in [("outage", AlertKind::Outage), ("note", AlertKind::Threat)] {
        let tags = [
            "tlp:green",
            &format!("vatra:kind={name}"),
            "vatra:origin=\"aaaa/UA\"",
            "vatra:severity=\"extreme\"",
            "vatra:class=\"flash\"",
            "vatra:writers=\"LT\"",
        ];

        for (document, format) in [
            (report(&tags, &[]), Format::Stix),
            (event(json!({"Tag": tags})), Format::Misp),
        ] {
            let draft = first(&document, format, &defaults).expect("a valid item");
            assert_eq!(draft.kind, kind);
            assert_eq!(draft.class, Some(Class::Bulk));
            assert!(draft.writers.is_empty() && draft.audience.is_none());
        }
    }
}
