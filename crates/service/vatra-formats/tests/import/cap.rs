//! Tests for the CAP importer.

use std::collections::BTreeSet;

use proptest::prelude::*;
use proptest::sample::Index;
use serde_json::json;
use vatra_formats::import::cap::{FeedLink, Lineage, XML_BYTES_MAX, feed_page};
use vatra_formats::{Format, ImportDefaults, ImportedItem, ProblemCause, detect};
use vatra_protocol::Class;
use vatra_schema::draft::AlertDraft;
use vatra_schema::enums::{AlertStatus, Severity, Tlp, Urgency};

use crate::{all, drafts, problems, skipped};

const FIRE: &[u8] = include_bytes!("../../data/cap/fire.cap");
const ALL_CLEAR: &[u8] = include_bytes!("../../data/cap/all-clear.cap");
const EARTHQUAKE: &[u8] = include_bytes!("../../data/cap/signed-iso8859-1.cap");
const EMBEDDED: &[u8] = include_bytes!("../../data/cap/embedded.atom");
const INDEX: &[u8] = include_bytes!("../../data/cap/index.rss");

/// Returns the message `m<number>`, which is sent at that hour.
fn message(number: u8, kind: &str, references: &[u8]) -> String {
    let references = references
        .iter()
        .map(|number| format!("desk,m{number},2026-11-02T0{number}:00:00Z"));
    format!(
        "<alert xmlns=\"urn:oasis:names:tc:emergency:cap:1.2\"><identifier>m{number}</identifier><sender>desk</sender>\
         <sent>2026-11-02T0{number}:00:00+00:00</sent><status>Actual</status><msgType>{kind}</msgType>\
         <scope>Public</scope><references>{}</references><info><category>Infra</category><event>Outage {number}</event>\
         <severity>Severe</severity><area><areaDesc>North</areaDesc></area></info></alert>",
        Vec::from_iter(references).join(" ")
    )
}

fn feed(messages: &[String]) -> String {
    let entries = messages
        .iter()
        .map(|message| format!("<entry><content>{message}</content></entry>"));
    format!(
        "<feed xmlns=\"http://www.w3.org/2005/Atom\">{}</feed>",
        String::from_iter(entries)
    )
}

fn draft(bytes: &[u8]) -> AlertDraft {
    assert_eq!(detect(bytes, "x"), Some(Format::Cap));
    let mut drafts = drafts(bytes, Format::Cap, &ImportDefaults::default());
    assert_eq!(drafts.len(), 1);
    drafts.remove(0)
}

fn problem(bytes: &[u8]) -> String {
    problems(bytes, Format::Cap, &ImportDefaults::default())
        .remove(0)
        .1
}

#[test]
fn messages_keep_their_areas_languages_and_encoding() {
    let fire = draft(FIRE);
    let area = json!({"description": "Example Flat", "codes": ["AU-NSW"], "circles": ["-33.5,146.25 12.0"]});
    let mut areas = fire.areas.clone();
    assert_eq!(std::mem::take(&mut areas[0].geocodes).len(), 2);
    assert_eq!(json!(areas), json!([area]));
    assert_eq!(json!(fire.countries), json!(["AU"]));
    assert_eq!(fire.tlp, Tlp::Clear);
    assert!(json!(fire.actions).to_string().contains("evacuate"));

    let storm = draft(ALL_CLEAR);
    assert_eq!(storm.source_status, Some(AlertStatus::Resolved));
    assert_eq!(storm.title, "blizzard warning ended");
    assert_eq!(storm.lang.as_deref(), Some("en-CA"));
    assert_eq!(
        json!(Vec::from_iter(storm.translations.keys())),
        json!(["fr-CA"])
    );
    assert!(storm.areas.len() == 2 && storm.areas.iter().all(|area| area.polygons.len() == 1));

    assert!(draft(EARTHQUAKE).title.contains("Peñón"));
    assert_eq!(draft(EMBEDDED).title, "Boil water in Example Heights");
    let text = format!(
        "\u{feff}{}",
        message(1, "Alert", &[]).replace("Outage", "Аварія")
    );
    assert_eq!(
        draft(&Vec::from_iter(
            text.encode_utf16().flat_map(u16::to_le_bytes)
        ))
        .title,
        "Аварія 1"
    );
}

#[test]
fn order_within_an_area_does_not_change_it() {
    let mut parts = Vec::new();
    for number in 1..=2 {
        parts.push(format!("<polygon>0,0 0,{number} 1,1 0,0</polygon>"));
        parts.push(format!("<circle>1,1 {number}</circle>"));
        for scheme in ["ISO 3166-2", "EMMA_ID"] {
            parts.push(format!(
                "<geocode><valueName>{scheme}</valueName><value>UA-1{number}</value></geocode>"
            ));
        }
    }

    let areas = |parts: &[String]| {
        let ending = format!("{}</area>", parts.concat());
        let text = message(1, "Alert", &[]).replace("</area>", &ending);
        draft(text.as_bytes()).areas
    };
    let original = areas(&parts);

    parts.reverse();
    assert_eq!(areas(&parts), original);
}

#[test]
fn messages_of_one_chain_yield_only_the_latest() {
    let ids = |draft: &AlertDraft| {
        Vec::from_iter(
            Lineage::of_draft(draft)
                .unwrap()
                .ids()
                .collect::<BTreeSet<_>>(),
        )
    };
    let mut messages = vec![
        message(3, "Update", &[2]),
        message(1, "Alert", &[]),
        message(2, "Update", &[1]),
    ];
    let latest = draft(feed(&messages).as_bytes());
    assert_eq!(latest.title, "Outage 3");
    assert_eq!(ids(&latest), ["cap:desk|m1", "cap:desk|m2", "cap:desk|m3"]);
    assert_eq!(latest.severity, Severity::Severe);
    assert_eq!(latest.class, Some(Class::Priority));

    messages.extend([message(4, "Alert", &[]), message(5, "Cancel", &[3, 4])]);
    let ending = draft(feed(&messages).as_bytes());
    assert_eq!(ending.source_status, Some(AlertStatus::Cancelled));
    assert_eq!(ids(&ending).len(), 5);
}

#[test]
fn update_without_info_replaces_nothing_but_links_its_chain() {
    let without_info =
        |message: String| format!("{}</alert>", message.split("<info>").next().unwrap());
    let titles = |messages: &[String]| {
        let drafts = drafts(
            feed(messages).as_bytes(),
            Format::Cap,
            &ImportDefaults::default(),
        );
        Vec::from_iter(drafts.into_iter().map(|draft| draft.title))
    };

    let mut messages = vec![
        message(1, "Alert", &[]),
        without_info(message(2, "Update", &[1])),
    ];
    assert_eq!(
        titles(&messages),
        ["Outage 1", "Empty update of a warning by desk"]
    );

    messages.push(message(3, "Update", &[2]));
    assert_eq!(titles(&messages), ["Outage 3"]);
    assert!(problem(without_info(message(1, "Alert", &[])).as_bytes()).starts_with("info"));
}

#[test]
fn only_actual_messages_within_their_scope_are_imported() {
    let alert = message(1, "Alert", &[]);
    let defaults = ImportDefaults::default();
    for status in ["Test", "System", "Draft"] {
        let file = alert.replace("Actual", status);
        assert!(all(file.as_bytes(), Format::Cap, &defaults).is_empty());
        assert_eq!(
            skipped(file.as_bytes(), Format::Cap, &defaults),
            [(format!("{status} message"), 1)]
        );
    }

    let outcome = |old: &str, new: &str, defaults: &ImportDefaults| match all(
        alert.replace(old, new).as_bytes(),
        Format::Cap,
        defaults,
    )
    .remove(0)
    .result
    {
        Ok(ImportedItem::Alert(draft)) => Ok(draft.tlp),
        Ok(ImportedItem::Withdrawn { .. }) => panic!("withdrawn"),
        Err(problem) => Err(problem.cause),
    };

    let restricted = |terms: &str| format!("Restricted</scope><restriction>{terms}</restriction>");
    assert_eq!(
        outcome("Actual", "Exercise", &defaults),
        Err(ProblemCause::Exercise)
    );
    assert_eq!(
        outcome("Public</scope>", &restricted("TLP:GREEN"), &defaults),
        Ok(Tlp::Green)
    );
    assert_eq!(
        outcome(
            "Public</scope>",
            &restricted("TLP:GREEN, police only"),
            &defaults
        ),
        Err(ProblemCause::TooStrict)
    );
    assert_eq!(
        outcome("Public", "Private", &defaults),
        Err(ProblemCause::TooStrict)
    );

    let sealed = ImportDefaults {
        audience: Some(vec!["LT".to_owned()]),
        ..ImportDefaults::default()
    };
    assert_eq!(outcome("Public", "Private", &sealed), Ok(Tlp::AmberStrict));
}

#[test]
#[ignore = "slow"]
fn irregular_geometry_is_repaired_or_reported() {
    let geometry = "</area><polygon>1,1\n 2,2  3,1</polygon><circle>north 5</circle><mood/>";
    let file = message(1, "Alert", &[]).replace("</area>", geometry);
    let imported = draft(file.as_bytes());
    assert_eq!(
        json!(imported.areas),
        json!([{"description": "North", "polygons": ["1,1 2,2 3,1 1,1"]}])
    );
    assert!(
        imported
            .body
            .is_some_and(|body| body.contains("1 polygons, circles or codes were invalid"))
    );
    assert_eq!(
        skipped(file.as_bytes(), Format::Cap, &ImportDefaults::default()),
        [("unknown element".to_owned(), 1)]
    );

    let area = |number| {
        format!(
            "<area><areaDesc>{number:0200}</areaDesc><polygon>{}</polygon></area>",
            "1,1 ".repeat(99)
        )
    };
    let file = message(1, "Alert", &[]).replace(
        "</info>",
        &format!("{}</info>", String::from_iter((0..300).map(area))),
    );
    let large = draft(file.as_bytes());
    assert!(!large.areas.is_empty());
    let items = all(file.as_bytes(), Format::Cap, &ImportDefaults::default());
    assert!(items[0].omissions.concat().contains("areas"));
}

#[test]
fn invalid_documents_are_rejected_with_line_and_column() {
    let alert = message(1, "Alert", &[]);
    let attributes = String::from_iter((0..65).map(|number| format!(" a{number}='1'")));
    for (file, expected) in [
        (
            format!("\n <!DOCTYPE alert [<!ENTITY a 'b'>]>{alert}"),
            "declarations are not allowed (line 2, column 2)",
        ),
        (
            "<a>\n&b;</a>".to_owned(),
            "unknown entity reference 'b' (line 2, column 1)",
        ),
        ("<a>\n<b>".to_owned(), "ends too early (line 2, column 4)"),
        ("\n<html/>".to_owned(), "CAP namespace (line 2, column 1)"),
        (
            format!("<a{attributes}/>"),
            "more than 64 attributes or XML namespaces (line 1, column 1)",
        ),
        (
            format!("\n\n  {}", alert.replace("<sender>desk</sender>", "")),
            "sender: is missing (line 3, column 3)",
        ),
        (message(2, "Cancel", &[]), "references: names no message"),
        (
            "<?xml version='1.0' encoding='other'?><a/>".to_owned(),
            "unknown encoding",
        ),
        (" ".repeat(XML_BYTES_MAX + 1), "the limit for XML"),
    ] {
        let found = problem(file.as_bytes());
        assert!(found.contains(expected), "{found}");
    }

    assert_eq!(
        problem(b"<a>\n\xff</a>"),
        "invalid UTF-8 (line 2, column 1)"
    );
}

#[test]
fn index_lists_the_messages_that_it_does_not_contain() {
    let links = feed_page(INDEX).unwrap().links;
    assert_eq!(links.len(), 2);
    assert_eq!(
        links[0].updated.as_deref(),
        Some("Mon, 03 Mar 2025 09:50:00 GMT")
    );
    assert!(links[0].url.ends_with("1042") && feed_page(EMBEDDED).unwrap().links.is_empty());

    let atom = br#"<feed><entry><link href="/page"/><link type="application/cap+xml" href="/1.xml"/></entry></feed>"#;
    assert_eq!(
        feed_page(atom).map(|page| page.links),
        Ok(vec![FeedLink {
            url: "/1.xml".to_owned(),
            bases: Vec::new(),
            updated: None
        }])
    );
    assert_eq!(
        skipped(atom, Format::Cap, &ImportDefaults::default()),
        [("link to a CAP message".to_owned(), 1)]
    );
    assert!(feed_page(ALL_CLEAR).unwrap().links.is_empty());
}

proptest! {
    #[test]
    fn substituted_text_never_produces_an_invalid_draft(at: Index, text in r"[^<&]{0,300}") {
        let file = str::from_utf8(FIRE).unwrap();
        let starts = Vec::from_iter(file.match_indices('>').map(|(offset, _)| offset + 1));
        let (head, tail) = file.split_at(*at.get(&starts));
        let file = format!("{head}{text}{}", &tail[tail.find('<').unwrap_or(0)..]);
        for item in all(file.as_bytes(), Format::Cap, &ImportDefaults::default()) {
            if let Ok(ImportedItem::Alert(draft)) = item.result {
                prop_assert!(draft.into_create("UA".parse().unwrap(), [0; 16]).is_ok());
            }
        }
    }
}

#[test]
fn merged_blocks_have_the_highest_urgency() {
    let blocks = ["Future", "Immediate", "Past"].map(|urgency| {
        format!("<info><event>Flood</event><urgency>{urgency}</urgency><severity>Severe</severity></info>")
    });
    let text = format!(
        "<alert xmlns='urn:oasis:names:tc:emergency:cap:1.2'><identifier>1</identifier><sender>a</sender>\
         <sent>2026-11-02T01:00:00Z</sent><status>Actual</status><msgType>Alert</msgType><scope>Public</scope>{}</alert>",
        blocks.concat()
    );

    let found = drafts(text.as_bytes(), Format::Cap, &ImportDefaults::default());
    assert_eq!(found[0].urgency, Some(Urgency::Immediate));
}

#[test]
fn message_in_every_language_of_the_eu_keeps_all_its_texts() {
    let languages = "uk bg cs da de el en es et fi fr ga hr hu it lt lv mt nl pl pt ro sk sl sv";
    let description = "x".repeat(3_000);
    let blocks = languages.split(' ').map(|lang| {
        format!(
            "<info><language>{lang}</language><event>Flood {lang}</event><urgency>Immediate</urgency>\
             <severity>Severe</severity><description>{description}</description></info>"
        )
    });
    let text = format!(
        "<alert xmlns='urn:oasis:names:tc:emergency:cap:1.2'><identifier>1</identifier><sender>a</sender>\
         <sent>2026-11-02T01:00:00Z</sent><status>Actual</status><msgType>Alert</msgType><scope>Public</scope>{}</alert>",
        String::from_iter(blocks)
    );

    let draft = draft(text.as_bytes());
    assert_eq!(draft.translations.len(), 24);
    let translated = draft.translations.values().map(|it| &it.body);
    for body in translated.chain([&draft.body]) {
        assert!(body.as_ref().is_some_and(|it| it.starts_with(&description)));
    }
    assert!(draft.into_creates("UA".parse().unwrap(), [0; 16]).is_ok());
}

#[test]
fn references_are_read_whatever_separates_them() {
    let cancel = |separator: &str| {
        let references = ["north", "south"]
            .map(|name| format!("floods@agency.example,{name},2026-12-01T10:00:00+00:00"));
        let message = format!(
            r#"<alert xmlns="urn:oasis:names:tc:emergency:cap:1.2"><identifier>end</identifier>
            <sender>floods@agency.example</sender><sent>2026-12-01T11:00:00+00:00</sent><status>Actual</status>
            <msgType>Cancel</msgType><scope>Public</scope><references>{}</references></alert>"#,
            references.join(separator)
        );
        crate::all(message.as_bytes(), Format::Cap, &ImportDefaults::default())
    };

    let expected = cancel(" ");
    assert!(format!("{expected:?}").contains("south"));
    for separator in [",", ", ", ";", "\n"] {
        assert_eq!(cancel(separator), expected, "{separator:?}");
    }
}
