//! Tests for the MISP importer.

use serde_json::{Value, json};
use vatra_formats::{Format, ImportDefaults, ProblemCause};
use vatra_protocol::Class;
use vatra_schema::draft::AlertDraft;
use vatra_schema::enums::{AlertKind, Handling, Sector, Severity, Tlp};

use crate::{
    BACKDOOR, ESPIONAGE, WIPER, all, drafts, problems, skipped, unlabelled_is_clear, valid_drafts,
};

const UUID: &str = "5bad1dfe-05bc-4c68-a9f3-50e00a016219";

fn tags(names: &[&str]) -> Value {
    names.iter().map(|name| json!({"name": name})).collect()
}

/// Returns a TLP:CLEAR event with the given fields replaced.
pub(crate) fn event(changes: Value) -> Value {
    let mut event = json!({
        "uuid": UUID, "info": "Test", "date": "2026-11-20", "threat_level_id": "1", "timestamp": "1763600000",
        "Tag": tags(&["tlp:clear"]),
        "Attribute": [{"uuid": "6f59e321-b85f-4cbb-8aa8-58c346837b1d", "type": "domain", "value": "a.example"}],
    });
    for (name, value) in changes.as_object().expect("an object") {
        event[name] = value.clone();
    }
    event
}

pub(crate) fn draft(event: &Value, defaults: &ImportDefaults) -> AlertDraft {
    let file = json!({"Event": event}).to_string();
    drafts(file.as_bytes(), Format::Misp, defaults).remove(0)
}

pub(crate) fn problem(event: &Value, defaults: &ImportDefaults) -> String {
    let file = json!({"Event": event}).to_string();
    problems(file.as_bytes(), Format::Misp, defaults)
        .remove(0)
        .1
}

#[test]
fn event_becomes_alert() {
    let draft = drafts(WIPER, Format::Misp, &ImportDefaults::default()).remove(0);
    assert_eq!(
        draft.external_id.as_deref(),
        Some("misp:7c1d3a52-9e64-4b0f-8a17-5d2e6f90c4b3")
    );
    assert_eq!(draft.kind, AlertKind::Threat);
    assert_eq!(draft.severity, Severity::Moderate);
    assert_eq!(draft.tlp, Tlp::Clear);
    assert_eq!(draft.class(), Class::Bulk);
    assert_eq!(
        draft.classification,
        ["Type:OSINT", "misp-galaxy:threat-actor=\"Grey_Heron\""]
    );
    assert_eq!(draft.indicators.len(), 6);
    assert_eq!(draft.references.len(), 3);
    assert_eq!(
        draft.onset.map(|at| at.to_string()).as_deref(),
        Some("2025-02-11T00:00:00.000Z")
    );
    assert_eq!(
        draft.effective.map(|at| at.to_string()).as_deref(),
        Some("2025-02-11T16:15:00.000Z")
    );

    let server = draft
        .indicators
        .iter()
        .find(|i| i.value.as_deref() == Some("203.0.113.21"))
        .expect("the indicator is present");
    assert_eq!(
        server.pattern.as_deref(),
        Some("[ipv4-addr:value = '203.0.113.21']")
    );
    assert_eq!(server.kind.as_str(), "ipv4-addr");
    assert_eq!(server.to_ids, Some(true));

    let body = draft.body.expect("has a body");
    assert!(body.starts_with("A wiper has hit three"));
    assert!(
        body.contains("- hostname `api.chat.example`: A legitimate service that the wiper abuses")
    );
}

#[test]
fn unlabelled_event_requires_default_tlp() {
    for bytes in [BACKDOOR, ESPIONAGE] {
        let reported = problems(
            bytes,
            Format::Misp,
            &ImportDefaults {
                unlabelled_tlp: None,
                ..unlabelled_is_clear()
            },
        );
        assert!(
            reported[0].1.starts_with("Tag: the item has no TLP label"),
            "{}",
            reported[0].1
        );

        let draft = drafts(bytes, Format::Misp, &unlabelled_is_clear()).remove(0);
        assert!(
            draft
                .body
                .is_some_and(|body| body.contains("its importer chose TLP:CLEAR"))
        );
    }
}

#[test]
fn restricted_events_are_rejected_unless_relabelled() {
    let amber = event(json!({"Tag": tags(&["tlp:clear", "tlp:amber"])}));
    let sharing_group = event(json!({"distribution": "4"}));
    let relabel = ImportDefaults {
        relabel_tlp: Some(Tlp::Green),
        ..unlabelled_is_clear()
    };

    assert!(
        problem(&amber, &unlabelled_is_clear())
            .contains("is labelled TLP:AMBER, so it requires an explicit audience")
    );
    assert!(
        problem(&sharing_group, &unlabelled_is_clear())
            .contains("restricted to named organisations")
    );

    for event in [amber, sharing_group] {
        let draft = draft(&event, &relabel);
        assert_eq!(draft.tlp, Tlp::Green);
        assert!(
            draft
                .body
                .is_some_and(|body| body.contains("its importer chose TLP:GREEN"))
        );
    }
}

#[test]
fn restricted_parts_are_omitted_and_counted() {
    let attribute = |value: &str, more: Value| {
        let mut attribute = json!({"type": "domain", "value": value});
        attribute
            .as_object_mut()
            .expect("an object")
            .extend(more.as_object().cloned().expect("an object"));
        attribute
    };
    let event = event(json!({
        "Attribute": [
            attribute("open.example", json!({})),
            attribute("green.example", json!({"Tag": tags(&["tlp:green"])})),
            attribute("red.example", json!({"Tag": tags(&["tlp:red"])})),
            attribute("own.example", json!({"distribution": 0})),
            attribute("gone.example", json!({"deleted": true})),
        ],
        "Object": [{"name": "x", "distribution": "4", "Attribute": [attribute("inner.example", json!({}))]}],
        "EventReport": [{"name": "r", "content": "secret", "distribution": "0"}, {"name": "s", "content": "shown"}],
    }));

    let draft = draft(&event, &ImportDefaults::default());
    let values: Vec<_> = draft
        .indicators
        .iter()
        .filter_map(|indicator| indicator.value.as_deref())
        .collect();
    assert_eq!(values, ["green.example", "open.example"]);
    assert_eq!(
        draft.tlp,
        Tlp::Green,
        "a TLP:GREEN part raises the alert's label"
    );

    let body = draft.body.expect("has a body");
    assert!(body.contains("# s\n\nshown") && !body.contains("secret"));
    assert!(body.contains("3 attributes with a stricter label or distribution were left out."));
    assert!(body.contains("1 event reports with a stricter distribution were left out."));
}

#[test]
fn exercise_events_are_rejected() {
    for tag in ["exercise:locked-shields=\"2024\"", "EXERCISE"] {
        let event = event(json!({"Tag": tags(&["tlp:clear", tag])}));
        assert!(problem(&event, &unlabelled_is_clear()).contains("belongs to an exercise"));
    }
}

#[test]
fn tags_map_to_draft_fields() {
    let draft = draft(
        &event(json!({"Tag": tags(&[
            "tlp:green", "TLP:EX:CHR", "PAP:RED", "nis2:impact-sectors-impacted=\"energy\"", "rsit:availability=\"outage\"",
            "misp:confidence-level=\"usually-confident\"", "misp-galaxy:sector=\"Bank\"",
        ])})),
        &ImportDefaults::default(),
    );
    assert_eq!(draft.sectors, [Sector::Energy, Sector::Banking]);
    assert_eq!(draft.handling, [Handling::ChathamHouse, Handling::PapRed]);
    assert_eq!(draft.kind, AlertKind::Outage);
    assert_eq!(draft.confidence, Some(75));
    assert_eq!(draft.tlp, Tlp::Green);
    assert!(
        !draft
            .classification
            .iter()
            .any(|code| code.to_lowercase().starts_with("tlp"))
    );
    assert_eq!(draft.severity, Severity::Severe);
}

#[test]
fn large_event_keeps_indicators_up_to_limit() {
    let attributes = |count: usize| -> Vec<Value> {
        (0..count)
            .map(
                |n| json!({"type": "domain", "value": format!("{n}.example"), "to_ids": n >= 4000}),
            )
            .collect()
    };

    let whole = draft(
        &event(json!({"Attribute": attributes(5000)})),
        &ImportDefaults::default(),
    );
    assert_eq!(whole.indicators.len(), 5000);
    assert!(
        whole.indicators[..1000]
            .iter()
            .all(|indicator| indicator.to_ids == Some(true))
    );
    assert!(whole.body.is_some_and(|body| !body.contains("indicators")));

    let truncated = draft(
        &event(json!({"Attribute": attributes(20_100)})),
        &ImportDefaults::default(),
    );
    assert_eq!(truncated.indicators.len(), 20_000);
    assert!(
        truncated
            .body
            .is_some_and(|body| body.contains("20000 of 20100 indicators are here"))
    );
}

#[test]
fn large_texts_are_truncated_to_fit_one_create() {
    let attributes: Vec<Value> = (0..200)
        .map(|n| json!({"type": "yara", "value": format!("rule r{n} {}", "x".repeat(4000))}))
        .chain([json!({"type": "comment", "value": "ї".repeat(60_000)})])
        .collect();
    let draft = draft(
        &event(json!({"Attribute": attributes, "info": "ї".repeat(300)})),
        &ImportDefaults::default(),
    );
    assert_eq!(draft.title.chars().count(), 256);
    assert!(draft.title.ends_with('…'));

    let body = draft.body.clone().expect("has a body");
    assert!(
        body.starts_with(&"ї".repeat(300)),
        "the body begins with the whole title"
    );
    assert!(body.contains("\n[cut]"));
    assert_eq!(draft.indicators.len(), 200);

    AlertDraft {
        indicators: Vec::new(),
        ..draft
    }
    .into_create("UA".parse().expect("a code"), [0; 16])
    .expect("fits");
}

#[test]
fn invalid_attributes_are_counted() {
    let draft = draft(
        &event(json!({
            "Attribute": [7, {"type": "domain"}, {"type": "link", "value": "no address"}, {"type": "size-in-bytes", "value": 5},
                {"type": "vulnerability", "value": "CVE-2026-1"}, {"type": "mutex", "value": "a\u{0}b"}],
            "Object": {"name": "single", "Attribute": {"type": "md5", "value": "00".repeat(16)}},
            "threat_level_id": 3, "timestamp": 1_763_600_000, "Galaxy": null, "Orgc": null,
        })),
        &ImportDefaults::default(),
    );
    let body = draft.body.expect("has a body");
    for part in [
        "1 of 2 indicators are here",
        "2 attributes or objects could not be read.",
        "A reference is not a valid URL: no address",
        "Attributes that were not imported: size-in-bytes 1.",
    ] {
        assert!(body.contains(part), "{part:?} is not in {body:?}");
    }

    assert_eq!(draft.vulnerabilities, ["CVE-2026-1"]);
    assert_eq!(draft.severity, Severity::Minor);
    assert_eq!(
        draft.effective.map(|at| at.to_string()).as_deref(),
        Some("2025-11-20T00:53:20.000Z")
    );
}

#[test]
fn arrays_and_search_responses_yield_one_item_per_event() {
    let other = event(json!({"uuid": UUID.replace('5', "6")}));
    let broken = event(json!({"uuid": "not-a-uuid"}));
    let events = json!([{"Event": event(json!({}))}, other, {"Event": broken}, {"Object": 7}]);
    for file in [events.to_string(), json!({"response": events}).to_string()] {
        let imported = all(file.as_bytes(), Format::Misp, &ImportDefaults::default());
        let outcomes: Vec<bool> = imported.iter().map(|item| item.result.is_ok()).collect();
        assert_eq!(outcomes, [true, true, false, false]);
        assert_eq!(imported[0].external_id, format!("misp:{UUID}"));
    }
}

#[test]
fn events_are_unwrapped_from_all_wrappers() {
    let event = event(json!({}));
    for file in [
        event.clone(),
        json!({"Event": event}),
        json!({"response": {"Event": event}}),
        json!({"response": {"Event": [event]}}),
        json!({"response": [{"response": [{"Event": event}]}]}),
    ] {
        let outcomes = all(
            file.to_string().as_bytes(),
            Format::Misp,
            &ImportDefaults::default(),
        );
        assert_eq!(outcomes.len(), 1, "{file}");
        assert!(outcomes[0].result.is_ok(), "{file}");
    }

    for nothing in [
        json!({"response": []}),
        json!({"response": {"Attribute": []}}),
        json!([]),
    ] {
        assert_eq!(
            all(
                nothing.to_string().as_bytes(),
                Format::Misp,
                &ImportDefaults::default()
            ),
            [],
            "{nothing}"
        );
    }
}

#[test]
fn restrictions_are_detected_in_all_encodings() {
    let assert_rejected = |changes: Value, part: &str| {
        let detail = problem(&event(changes.clone()), &unlabelled_is_clear());
        assert!(detail.contains(part), "{changes}: {detail}");
    };
    assert_rejected(
        json!({"Tag": null, "EventTag": [{"Tag": {"name": "tlp:red"}}]}),
        "TLP:RED",
    );
    assert_rejected(json!({"Tag": ["TLP : Amber "]}), "TLP:AMBER");
    assert_rejected(
        json!({"Tag": {"name": "tlp:amber+strict"}}),
        "TLP:AMBER+STRICT",
    );
    assert_rejected(
        json!({"Tag": tags(&["tlp:clear", "iep2-policy:tlp=\"red\""])}),
        "TLP:RED",
    );
    assert_rejected(
        json!({"Tag": tags(&["tlp:clear", "de-vs:Einstufung=\"GEHEIM\""])}),
        "unknown marking (de-vs:Einstufung",
    );

    for restricted in [
        json!("0"),
        json!(4.0),
        json!(" 4 "),
        json!("my organisation"),
        json!([1]),
        json!(9),
    ] {
        assert_rejected(
            json!({"distribution": restricted}),
            "restricted to named organisations",
        );
    }

    assert_rejected(
        json!({"SharingGroup": {"name": "x"}}),
        "restricted to named organisations",
    );

    let open = draft(
        &event(json!({"distribution": 3.0, "Tag": tags(&["tlp:white", "PAP : AMBER"])})),
        &unlabelled_is_clear(),
    );
    assert_eq!(open.tlp, Tlp::Clear);
    assert_eq!(&open.handling[..], &[Handling::PapAmber][..]);
}

#[test]
fn search_attributes_are_grouped_by_event() {
    let attribute = |value: &str, event: &str, more: Value| {
        let mut attribute = json!({"type": "domain", "value": value, "timestamp": "1763600000", "event_id": "1",
            "Event": {"id": "1", "info": event, "uuid": UUID.replace('5', if event == "A" { "6" } else { "7" })}});
        attribute
            .as_object_mut()
            .expect("an object")
            .extend(more.as_object().cloned().expect("an object"));
        attribute
    };

    let green = json!({"Tag": [{"name": "tlp:green", "inherited": 1}]});
    let own = json!({"Tag": [{"name": "tlp:clear"}]});
    let results = [
        attribute("1.example", "A", green),
        attribute("2.example", "B", own),
        attribute("3.example", "A", json!({})),
    ];
    let file = json!({"response": {"Attribute": results}}).to_string();
    let imported = all(file.as_bytes(), Format::Misp, &ImportDefaults::default());
    assert_eq!(imported.len(), 2);
    assert!(
        imported[0].external_id.ends_with("/selection"),
        "a selection must not share the complete event's ID"
    );
    assert_eq!(
        imported[0]
            .source_modified
            .map(|at| at.to_string())
            .as_deref(),
        Some("2025-11-20T00:53:20.000Z")
    );

    let problem = imported[1]
        .result
        .as_ref()
        .expect_err("an attribute's own label does not apply to its event");
    assert_eq!(problem.cause, ProblemCause::Unlabelled);

    let drafts = valid_drafts(file.as_bytes(), Format::Misp, &ImportDefaults::default());
    assert_eq!(drafts[0].title.as_str(), "A");
    assert_eq!(drafts[0].indicators.len(), 2);
    assert_eq!(drafts[0].tlp, Tlp::Green);

    let orphan = json!([{"type": "domain", "value": "a.example"}]).to_string();
    let problem = all(orphan.as_bytes(), Format::Misp, &unlabelled_is_clear())
        .remove(0)
        .result
        .expect_err("no event");
    assert!(
        problem
            .remedy
            .is_some_and(|remedy| remedy.contains("search for events"))
    );
}

#[test]
fn vulnerability_kind_requires_only_vulnerability_attributes() {
    let kind = |attributes: Value| {
        draft(
            &event(json!({"Attribute": attributes})),
            &ImportDefaults::default(),
        )
        .kind
    };

    let cve = json!({"type": "vulnerability", "value": "CVE-2026-1"});
    let link = json!({"type": "link", "value": "https://news.example/1"});
    assert_eq!(kind(json!([cve, link])), AlertKind::Vulnerability);
    assert_eq!(kind(json!([link])), AlertKind::Threat);
    assert_eq!(
        kind(json!([cve, {"type": "domain", "value": "a.example"}])),
        AlertKind::Threat
    );
    assert_eq!(kind(json!([])), AlertKind::Threat);
}

#[test]
fn analyst_data_is_imported_or_counted() {
    let event = event(json!({
        "Note": [{"note": "Seen in Kaunas too", "authors": "Desk", "created": "2026-11-21 10:00:00"}],
        "Attribute": [{"type": "domain", "value": "a.example", "Sighting": [{"type": "0"}, {"type": "1"}]}],
        "Object": [{"name": "incident", "comment": "Night shift", "Attribute": [
            {"type": "text", "object_relation": "cause", "value": "phishing"}]}],
        "ShadowAttribute": [{"type": "domain", "value": "b.example"}],
    }));
    let draft = draft(&event, &ImportDefaults::default());
    assert_eq!(draft.timeline[0].text, "Seen in Kaunas too");

    let body = draft.body.expect("has a body");
    for part in [
        "incident, cause: phishing",
        "incident: Night shift",
        "`a.example`: reported as a false positive",
    ] {
        assert!(body.contains(part), "{part:?} is not in {body:?}");
    }

    let file = json!({"Event": event}).to_string();
    let counts = skipped(file.as_bytes(), Format::Misp, &ImportDefaults::default());
    assert_eq!(
        counts,
        [
            ("ShadowAttribute".to_owned(), 1),
            ("Sighting".to_owned(), 2)
        ]
    );
}
