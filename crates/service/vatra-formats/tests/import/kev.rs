//! Tests for the CISA KEV importer.

use serde_json::{Value, json};
use vatra_formats::{Format, ImportDefaults, ItemLocation, import};
use vatra_protocol::Class;
use vatra_schema::enums::{Action, AlertKind, Sector, Severity, Tlp};

use crate::{KEV, all, drafts, problems, valid_drafts};

const V1: &[u8] = include_bytes!("../../data/cases/kev-v1.json");

fn catalogue(entries: Value) -> Vec<u8> {
    json!({"catalogVersion": "1", "count": 1, "vulnerabilities": entries})
        .to_string()
        .into_bytes()
}

#[test]
fn entry_becomes_alert() {
    let drafts = drafts(KEV, Format::Kev, &ImportDefaults::default());
    assert_eq!(drafts.len(), 60);

    let draft = &drafts[0];
    assert_eq!(draft.external_id.as_deref(), Some("kev:CVE-2025-990001"));
    assert_eq!(
        draft.title,
        "CVE-2025-990001: Alderwick Edge Gateway OS Command Injection Vulnerability"
    );
    assert_eq!(draft.kind, AlertKind::Vulnerability);
    assert_eq!(draft.severity, Severity::Moderate);
    assert_eq!(draft.tlp, Tlp::Clear);
    assert_eq!(draft.class, Some(Class::Bulk));
    assert_eq!(&draft.sectors[..], &[Sector::DigitalInfrastructure][..]);
    assert_eq!(draft.vulnerabilities, ["CVE-2025-990001"]);
    assert_eq!(draft.actions, [Action::Patch]);
    assert_eq!(
        draft.effective.map(|at| at.to_string()).as_deref(),
        Some("2025-08-25T00:00:00.000Z")
    );
    assert_eq!(draft.expires, None, "the due date binds US agencies only");
    assert!(
        draft
            .instruction
            .as_deref()
            .is_some_and(|text| text.ends_with("US federal agencies: 2025-09-15."))
    );

    let nvd = draft.references.last().expect("has references");
    assert_eq!(
        nvd.url.as_deref(),
        Some("https://nvd.nist.gov/vuln/detail/CVE-2025-990001")
    );
    assert_eq!(nvd.id.as_deref(), Some("CVE-2025-990001"));
    assert_eq!(draft.references.len(), 3);
}

#[test]
fn ransomware_entries_are_severe_but_bulk() {
    let drafts = drafts(KEV, Format::Kev, &ImportDefaults::default());
    let severe: Vec<_> = drafts
        .iter()
        .filter(|draft| draft.severity == Severity::Severe)
        .collect();
    assert_eq!(severe.len(), 5);
    assert!(severe.iter().all(|draft| draft.class() == Class::Bulk));

    let urgent = ImportDefaults {
        class: Some(Class::Priority),
        ..ImportDefaults::default()
    };
    assert!(
        crate::drafts(KEV, Format::Kev, &urgent)
            .iter()
            .all(|draft| draft.class == Some(Class::Priority))
    );
}

#[test]
fn title_does_not_repeat_vendor_or_product() {
    let entries = json!([
        {"cveID": "CVE-2026-0001", "vendorProject": "Acme", "product": "Acme Router", "vulnerabilityName": "Overflow"},
        {"cveID": "CVE-2026-0002", "vendorProject": "Acme", "product": "Router", "vulnerabilityName": "Acme Router Bug"},
    ]);
    let titles: Vec<String> = drafts(&catalogue(entries), Format::Kev, &ImportDefaults::default())
        .into_iter()
        .map(|d| d.title)
        .collect();
    assert_eq!(
        titles,
        [
            "CVE-2026-0001: Acme Router: Overflow",
            "CVE-2026-0002: Acme Router Bug"
        ]
    );
}

#[test]
fn invalid_entries_are_reported_and_malformed_values_tolerated() {
    let good = json!({"cveID": "CVE-2026-0001", "vulnerabilityName": "a"});
    let file = catalogue(json!([
        good,
        {"cveID": "CVE-26-1", "vulnerabilityName": "a"},
        {"vulnerabilityName": "a"},
        {"cveID": "cve-2026-0002", "vulnerabilityName": 7, "notes": null, "cwes": null, "product": {"x": 1}},
        {"cveID": "CVE-2026-0003", "vulnerabilityName": "a", "dateAdded": "yesterday"},
        7,
        good,
        {"cveID": "CVE-2026-0004", "dateAdded": "2026-11-20T00:00:00+0000"},
    ]));

    let expected = [
        (2, "cveID: is not a valid CVE ID: \"CVE-26-1\""),
        (3, "cveID: is missing"),
        (6, "invalid type: integer `7`, expected an object"),
        (7, "external_id: kev:CVE-2026-0001 is a duplicate of item 1"),
    ];
    let expected: Vec<_> = expected
        .into_iter()
        .map(|(item, text)| (ItemLocation::Item(item), text.to_owned()))
        .collect();
    assert_eq!(
        problems(&file, Format::Kev, &ImportDefaults::default()),
        expected
    );

    let drafts = valid_drafts(&file, Format::Kev, &ImportDefaults::default());
    let titles: Vec<&str> = drafts.iter().map(|draft| draft.title.as_str()).collect();
    assert_eq!(
        titles,
        [
            "CVE-2026-0001: a",
            "CVE-2026-0002: 7",
            "CVE-2026-0003: a",
            "CVE-2026-0004"
        ]
    );
    assert!(
        drafts[2]
            .body
            .as_deref()
            .is_some_and(|body| body.contains("an invalid date: yesterday"))
    );
    assert!(drafts[3].effective.is_some());
}

#[test]
fn catalogue_metadata_requires_complete_file() {
    let catalogue = |bytes: &[u8]| {
        let defaults = ImportDefaults::default();
        let mut importer = import(bytes, Format::Kev, &defaults);
        importer.by_ref().for_each(drop);
        importer.catalogue().map(|catalogue| {
            (
                catalogue.prefix,
                catalogue.released.map(|at| at.to_string()),
            )
        })
    };

    let released = |at: &str| Some(("kev:", Some(at.to_owned())));
    assert_eq!(catalogue(V1), released("2026-12-01T10:00:00.000Z"));
    assert_eq!(catalogue(KEV), released("2025-08-25T12:30:45.123Z"));
    let version = br#"{"catalogVersion": "2026.12.01", "vulnerabilities": []}"#;
    assert_eq!(catalogue(version), released("2026-12-01T00:00:00.000Z"));

    let entry = r#"{"cveID": "CVE-2026-0001"}"#;
    for part in [
        format!("[{entry}]"),
        format!(r#"{{"catalogVersion": "1", "count": 2, "vulnerabilities": [{entry}]}}"#),
        format!(
            r#"{{"catalogVersion": "1", "count": 2, "vulnerabilities": [{entry}, {{"cveID": "?"}}]}}"#
        ),
        format!(r#"{{"catalogVersion": "1", "vulnerabilities": [{entry}, "#),
    ] {
        assert_eq!(catalogue(part.as_bytes()), None, "{part}");
    }
}

#[test]
fn truncated_catalogue_yields_preceding_entries() {
    let truncated = &KEV[..KEV.len() / 2];
    let imported = all(truncated, Format::Kev, &ImportDefaults::default());
    let (last, whole) = imported.split_last().expect("has items");
    assert!(whole.len() > 20 && whole.iter().all(|item| item.result.is_ok()));
    assert_eq!(last.location, ItemLocation::Item(whole.len() + 1));

    let problem = last
        .result
        .as_ref()
        .expect_err("the file is truncated")
        .to_string();
    assert!(problem.starts_with("invalid JSON: EOF"), "{problem}");
}

#[test]
fn missing_vulnerabilities_array_is_reported() {
    let reported = problems(
        b"{\"catalogVersion\": \"1\"}",
        Format::Kev,
        &ImportDefaults::default(),
    );
    assert_eq!(
        reported,
        [(
            ItemLocation::Item(1),
            "vulnerabilities: is missing".to_owned()
        )]
    );
}
