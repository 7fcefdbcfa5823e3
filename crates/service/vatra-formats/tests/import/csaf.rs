//! Tests for the CSAF importer.

use serde_json::{Value, json};
use vatra_formats::{Format, ImportDefaults, ImportedItem, ProblemCause, detect};
use vatra_schema::enums::{Action, AlertKind, Sector, Severity, Tlp};

use crate::{all, drafts, skipped, unlabelled_is_clear};

const ADVISORY: &[u8] = include_bytes!("../../data/cases/csaf.json");

/// Returns the sample vendor advisory with the given fields of `document` replaced.
fn advisory(changes: Value) -> Value {
    let mut advisory: Value = serde_json::from_slice(ADVISORY).expect("valid JSON");
    for (name, value) in changes.as_object().expect("an object") {
        advisory["document"][name] = value.clone();
    }
    advisory
}

#[test]
fn advisory_becomes_alert() {
    let file = advisory(json!({})).to_string();
    assert_eq!(detect(file.as_bytes(), "psa.json"), Some(Format::Csaf));

    let imported = all(file.as_bytes(), Format::Csaf, &ImportDefaults::default()).remove(0);
    assert_eq!(
        imported.external_id,
        "csaf:https://pumps.example:PSA-2026_01"
    );
    assert_eq!(
        imported.source_modified.map(|at| at.to_string()).as_deref(),
        Some("2026-11-20T08:00:00.000Z")
    );

    let draft = drafts(file.as_bytes(), Format::Csaf, &ImportDefaults::default()).remove(0);
    assert_eq!(draft.title, "PSA-2026 01: Pump controller");
    assert_eq!(draft.kind, AlertKind::Vulnerability);
    assert_eq!(draft.severity, Severity::Severe);
    assert_eq!(draft.tlp, Tlp::Clear);
    assert_eq!(draft.sectors, [Sector::Energy, Sector::Water]);
    assert_eq!(draft.vulnerabilities, ["CVE-2026-10001", "CVE-2026-10002"]);
    assert_eq!(&draft.classification[..], &["cwe:CWE-306".to_owned()][..]);
    assert_eq!(&draft.actions[..], &[Action::Patch][..]);
    assert_eq!(
        draft.instruction.as_deref(),
        Some(
            "Fix: Update to version 2 https://pumps.example/2 (for CVE-2026-10001)\nMitigation: Take it off the internet"
        ),
        "remediations are deduplicated"
    );

    let history: Vec<&str> = draft
        .timeline
        .iter()
        .map(|entry| entry.text.as_str())
        .collect();
    assert_eq!(history, ["First version", "Fix for model B"]);
    let body = draft.body.expect("has a body");
    assert!(body.starts_with("Anyone can stop the pumps."));

    for part in [
        "Affected products:\n\n- Controller A 1\n",
        "Fixed in:\n\n- Controller A 2\n",
        "CVE-2026-10001: CVSS 9.8. exploit status: Used in attacks.",
    ] {
        assert!(body.contains(part), "{part:?} is not in {body:?}");
    }

    assert!(
        !body.contains("2026-12-01"),
        "the export date must not appear in the body"
    );
    let counts = skipped(file.as_bytes(), Format::Csaf, &ImportDefaults::default());
    assert_eq!(counts, [("legal_disclaimer".to_owned(), 1)]);
}

#[test]
fn distribution_determines_tlp_outcome() {
    let outcome = |distribution: Value| {
        let file = advisory(json!({"distribution": distribution})).to_string();
        let imported = all(file.as_bytes(), Format::Csaf, &ImportDefaults::default()).remove(0);
        imported.result.map(drop).map_err(|problem| problem.cause)
    };
    assert_eq!(outcome(json!({"tlp": {"label": "CLEAR"}})), Ok(()));
    assert_eq!(
        outcome(json!({"tlp": {"label": "AMBER+STRICT"}})),
        Err(ProblemCause::TooStrict)
    );
    assert_eq!(
        outcome(json!({"tlp": {"label": "SECRET"}})),
        Err(ProblemCause::TooStrict)
    );
    assert_eq!(
        outcome(json!({"tlp": {"label": "WHITE"}, "text": "TLP:AMBER until Monday"})),
        Err(ProblemCause::TooStrict)
    );

    let group = json!({"tlp": {"label": "GREEN"}, "sharing_group": {"id": "5bad1dfe-05bc-4c68-a9f3-50e00a016219"}});
    assert_eq!(outcome(group), Err(ProblemCause::TooStrict));
    assert_eq!(
        outcome(json!({"text": "For customers"})),
        Err(ProblemCause::Unlabelled)
    );
}

#[test]
fn withdrawn_advisory_withdraws_alert() {
    let reason = |changes: Value| {
        let file = advisory(changes).to_string();
        match all(file.as_bytes(), Format::Csaf, &unlabelled_is_clear())
            .remove(0)
            .result
        {
            Ok(ImportedItem::Withdrawn { reason }) => reason,
            _ => None,
        }
    };

    let history = |summary: &str| {
        let revisions = json!([{"date": "2026-11-01T08:00:00Z", "summary": "First version"},
            {"date": "2026-11-20T08:00:00Z", "summary": summary}]);
        json!({"tracking": {"id": "1", "revision_history": revisions}})
    };
    assert_eq!(
        reason(history("Withdrawn: not our product")).as_deref(),
        Some("Withdrawn: not our product")
    );
    assert_eq!(
        reason(history("CVE-2026-1 was withdrawn")),
        None,
        "the advisory itself is still active"
    );

    for not_withdrawal in [
        "Fixed a typo",
        "Withdrawn the workaround, which does not help; now rated critical",
        "Retracted statement that firmware 2.0 is not affected",
        "The fix was withdrawn by the vendor",
    ] {
        assert_eq!(reason(history(not_withdrawal)), None, "{not_withdrawal}");
    }

    for withdrawal in [
        "Withdrawn",
        "This advisory has been withdrawn.",
        "Retracted by the vendor",
        "Withdrawn this advisory",
    ] {
        assert_eq!(reason(history(withdrawal)).as_deref(), Some(withdrawal));
    }

    assert!(reason(json!({"title": "[Withdrawn] Overflow in a parser"})).is_some());
    assert!(reason(json!({"category": "csaf_withdrawn"})).is_some());
}

#[test]
fn malformed_values_do_not_invalidate_advisory() {
    let mut malformed = advisory(
        json!({"title": null, "notes": "none", "references": [7, {"url": "no address"}], "lang": 5}),
    );
    malformed["vulnerabilities"][0]["scores"] = json!([{"cvss_v3": {"baseScore": "high"}}, null]);
    malformed["vulnerabilities"][1]["cve"] = Value::Null;
    malformed["product_tree"] = json!([]);

    let draft = drafts(
        malformed.to_string().as_bytes(),
        Format::Csaf,
        &ImportDefaults::default(),
    )
    .remove(0);
    assert_eq!(draft.vulnerabilities.len(), 1);
    assert_eq!(draft.severity, Severity::Moderate);
    assert!(
        draft.body.is_some_and(
            |body| body.contains("A vulnerability has no ID.") && body.contains("- A1")
        )
    );
}
