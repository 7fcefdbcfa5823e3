//! Regression tests for cases reported by operators of MISP, OpenCTI and TAXII servers.

use vatra_formats::{Format, ImportDefaults, ProblemCause, detect};
use vatra_schema::draft::AlertDraft;
use vatra_schema::enums::{AlertKind, Severity};

use crate::{all, drafts, problems, unlabelled_is_clear};

fn single_draft(bytes: &[u8], format: Format) -> AlertDraft {
    assert_eq!(detect(bytes, "x.json"), Some(format));
    let mut drafts = drafts(bytes, format, &ImportDefaults::default());
    assert_eq!(drafts.len(), 1);
    drafts.remove(0)
}

fn values(draft: &AlertDraft) -> Vec<(&str, &str)> {
    draft
        .indicators
        .iter()
        .map(|i| (i.kind.as_str(), i.value.as_deref().unwrap_or_default()))
        .collect()
}

#[test]
fn report_observables_become_indicators() {
    let draft = single_draft(
        include_bytes!("../../data/cases/stix-report-observables.json"),
        Format::Stix,
    );
    let hash = "ab".repeat(32);
    let expected = [
        ("domain", "update.example.org"),
        ("filename", "a.bin"),
        ("sha256", hash.as_str()),
        ("ipv4-addr", "198.51.100.23"),
        ("url", "http://update.example.org/a.bin"),
    ];
    assert_eq!(values(&draft), expected);
}

#[test]
fn opencti_case_becomes_one_alert() {
    let draft = single_draft(
        include_bytes!("../../data/cases/stix-case-incident.json"),
        Format::Stix,
    );
    assert_eq!(draft.title, "Ransomware at a district hospital");
    assert_eq!(draft.kind, AlertKind::Incident);
    assert_eq!(draft.severity, Severity::Severe);
    assert_eq!(values(&draft), [("ipv4-addr", "203.0.113.90")]);

    let body = draft.body.expect("has a body");
    assert!(
        body.contains("Priority at its source: P1.")
            && body.contains("incident: Encrypted file servers")
    );
}

#[test]
fn misp_float_timestamps_and_offsets_without_colon_are_parsed() {
    let text = |at: Option<vatra_protocol::WallMs>| at.map(|at| at.to_string()).unwrap_or_default();
    let draft = single_draft(
        include_bytes!("../../data/cases/misp-float-timestamp.json"),
        Format::Misp,
    );
    assert_eq!(text(draft.effective), "2025-12-01T08:01:40.000Z");

    let draft = single_draft(
        include_bytes!("../../data/cases/misp-offset-without-colon.json"),
        Format::Misp,
    );
    assert_eq!(
        text(draft.indicators[0].first_seen),
        "2026-11-20T14:06:22.000Z"
    );
    assert_eq!(
        text(draft.indicators[0].last_seen),
        "2026-11-25T14:06:22.000Z"
    );
    assert_eq!(draft.indicators[0].valid_from, None);
    assert_eq!(draft.indicators[0].valid_until, None);
}

#[test]
fn link_only_event_is_not_vulnerability() {
    assert_eq!(
        single_draft(
            include_bytes!("../../data/cases/misp-link-only.json"),
            Format::Misp
        )
        .kind,
        AlertKind::Threat
    );
}

#[test]
fn stix_2_0_is_imported() {
    let draft = single_draft(include_bytes!("../../data/cases/stix20.json"), Format::Stix);
    assert_eq!(draft.title.as_str(), "Advisory in STIX 2.0");
    assert_eq!(values(&draft), vec![("ipv4-addr", "203.0.113.63")]);
}

#[test]
fn attribute_search_result_becomes_alert() {
    let bytes = include_bytes!("../../data/cases/misp-attribute-search.json");
    assert_eq!(detect(bytes, "x.json"), Some(Format::Misp));
    let draft = drafts(bytes, Format::Misp, &unlabelled_is_clear()).remove(0);
    assert_eq!(draft.title.as_str(), "Scan");
    assert_eq!(values(&draft), vec![("ipv4-addr", "203.0.113.91")]);
}

#[test]
fn unknown_marking_is_rejected_with_remedy() {
    let files = [
        (
            &include_bytes!("../../data/cases/stix-acs-deny-foreign.json")[..],
            "e0db14f8-210c-5c8a-9b7e-ea4e70b70621",
        ),
        (
            include_bytes!("../../data/cases/stix-green-plus-unknown-marking.json"),
            "a79ea284-6bc9-5b1c-af43-4913ca129774",
        ),
    ];
    for (bytes, id) in files {
        let mut imported = all(bytes, Format::Stix, &unlabelled_is_clear());
        assert_eq!(
            imported.len(),
            1,
            "the parts of a rejected report must not become separate alerts"
        );

        let problem = imported
            .remove(0)
            .result
            .expect_err("may be stricter than green");
        assert_eq!(problem.cause, ProblemCause::UnknownMarking);
        assert!(
            problem.detail.contains("TLP:GREEN") && problem.detail.contains(id),
            "{}",
            problem.detail
        );

        let remedy = problem.remedy.expect("the problem has a remedy");
        assert!(
            remedy.contains("ask the source") && remedy.contains("--relabel-tlp"),
            "{remedy}"
        );
    }
}

#[test]
fn updated_item_keeps_external_id_and_changes_draft() {
    let pairs = [
        (
            Format::Kev,
            &include_bytes!("../../data/cases/kev-v1.json")[..],
            &include_bytes!("../../data/cases/kev-v2.json")[..],
        ),
        (
            Format::Misp,
            include_bytes!("../../data/cases/misp-v1.json"),
            include_bytes!("../../data/cases/misp-v2.json"),
        ),
    ];
    for (format, old, new) in pairs {
        assert_eq!(problems(old, format, &ImportDefaults::default()), []);
        let old = all(old, format, &ImportDefaults::default());
        let new = all(new, format, &ImportDefaults::default());
        assert_eq!(old[0].external_id, new[0].external_id);
        // Both catalogues have the same release date, as happens in practice, so only their content differs.
        assert!(
            old[0].source_modified.is_some() && old[0].source_modified <= new[0].source_modified
        );
        assert_ne!(old[0].result, new[0].result);
    }

    let draft = single_draft(
        include_bytes!("../../data/cases/misp-v2.json"),
        Format::Misp,
    );
    assert_eq!(
        values(&draft),
        [("ipv4-addr", "203.0.113.71")],
        "a deleted attribute is absent"
    );
}
