//! Tests for the importers of plain lists, CSV tables and loose STIX indicators.

use serde_json::{Value, json};
use vatra_formats::identity::fingerprint;
use vatra_formats::import::{FileOptions, detect_for_import};
use vatra_formats::{Format, ImportDefaults, ImportedItem, ProblemCause, detect};
use vatra_schema::draft::AlertDraft;
use vatra_schema::enums::{Handling, Tlp};
use vatra_schema::fields::INDICATORS_TOTAL_MAX;

use crate::{all, drafts, problems, skipped, unlabelled_is_clear};

fn named(name: &str) -> ImportDefaults {
    ImportDefaults {
        file_name: Some(name.to_owned()),
        ..unlabelled_is_clear()
    }
}

fn describe(draft: &AlertDraft) -> Vec<String> {
    let mut lines = Vec::from_iter(draft.indicators.iter().map(|item| {
        let parts = [
            Some(item.kind.clone()),
            item.value.clone(),
            item.comment.clone(),
        ];
        Vec::from_iter(parts.into_iter().flatten()).join(" ")
    }));
    lines.sort();
    lines
}

#[test]
fn file_becomes_one_alert() {
    let files: [(&str, &[&str]); 6] = [
        (
            "# seen today\n203.0.113.9 ; scanner\n0.0.0.0 bad[.]example\nhxxps://bad[.]example/a,b#c\nbad.example\n",
            &[
                "domain bad.example",
                "ipv4-addr 203.0.113.9 scanner",
                "url https://bad.example/a,b#c",
            ],
        ),
        (
            "Type,Indicator,Context\r\nip,203.0.113.10,\"Server, first\"\r\nC2,worse[.]example,\r\nmutex,m1,\r\n",
            &[
                "domain worse.example",
                "ipv4-addr 203.0.113.10 Server, first",
                "mutex m1",
            ],
        ),
        (
            "IP;Domain;Owner\n203.0.113.1;a.example;b.example\n",
            &["domain a.example", "ipv4-addr 203.0.113.1"],
        ),
        (
            "domain\ta.example\tPhishing\n",
            &["domain a.example Phishing"],
        ),
        ("203.0.113.1,Scanner\n", &["ipv4-addr 203.0.113.1 Scanner"]),
        ("203.0.113.1:443\n", &["ip-dst|port 203.0.113.1|443"]),
    ];
    for (text, expected) in files {
        let format = detect(text.as_bytes(), "my list.txt").expect(text);
        let [draft] = &drafts(text.as_bytes(), format, &named("my list.txt"))[..] else {
            panic!("{text}")
        };
        assert_eq!(&*draft.title, "my list.txt");
        assert_eq!(draft.external_id.as_deref(), Some("list:my%20list.txt"));
        assert_eq!(describe(draft), expected);
    }

    assert_eq!(
        detect(b"Dear colleagues,\nsee bad.example today\n", "mail.txt"),
        None
    );
}

#[test]
fn content_decides_what_a_list_or_table_blocks() {
    for (text, expected) in [
        (
            "Indicator,Data,Note\nip,203.0.113.1,C2\nurl,a.example,see https://vendor.example/\nfile_name,update.pl,\nDescription,https://vendor.example/a,\n",
            "domain a.example, filename update.pl, ipv4-addr 203.0.113.1",
        ),
        (
            "Start\tEnd\tAttacks\tcontact\n198.51.100.0\t198.51.100.255\t7\tabuse@isp.example\n",
            "ipv4-addr 198.51.100.0/24",
        ),
        (
            "# id,url,reporter\n\"1\", \"http://a.example/x\", \"cert.example\"\n",
            "url http://a.example/x",
        ),
        (
            "192.0.2.0\t192.0.2.255\t24\t70\tisp.example\n",
            "ipv4-addr 192.0.2.0/24",
        ),
        (
            "Reported URL,victim\nhttp://a.example/x,bank.example\n,clinic[.]example\n",
            "url http://a.example/x",
        ),
        (
            "Command and Control,Family\na[.]example,x\n",
            "domain a.example",
        ),
        ("domain,seen\n203.0.113.1,today\n", "ipv4-addr 203.0.113.1"),
        (
            "1,http://a.example/x,203.0.113.1,https://feed.example/1\n",
            "ipv4-addr 203.0.113.1, url http://a.example/x",
        ),
        (
            "Network IOCs\n\na[.]example (C2)\nLoaded from 203.0.113.1 by run.py\nSee vendor.example\n",
            "domain a.example, ipv4-addr 203.0.113.1",
        ),
    ] {
        let format = detect(text.as_bytes(), "input").expect(text);
        let mut draft = drafts(text.as_bytes(), format, &named("input")).remove(0);
        draft.indicators.retain_mut(|indicator| {
            indicator.comment = None;
            indicator.to_ids != Some(false)
        });
        assert_eq!(describe(&draft).join(", "), expected);
    }
}

#[test]
fn invalid_values_are_counted_and_named() {
    let text = b"203.0.113.999\nbad.example\nloader.pdb\n";
    let [item] = &all(text, Format::List, &named("a"))[..] else {
        panic!("expected one item")
    };

    assert!(item.result.is_ok() && item.omissions.concat().contains("203.0.113.999"));
    assert_eq!(
        skipped(text, Format::List, &named("a")),
        [("invalid indicator".to_owned(), 2)]
    );
    assert!(
        problems(b"# empty\n", Format::List, &named("a"))[0]
            .1
            .contains("no valid indicator")
    );

    let long = "a.example\n".repeat(INDICATORS_TOTAL_MAX + 1);
    for format in [Format::List, Format::Csv] {
        assert!(
            problems(long.as_bytes(), format, &named("a"))[0]
                .1
                .contains("maximum of 20000")
        );
    }
}

#[test]
fn values_that_the_source_does_not_want_blocked_are_not_actionable() {
    let first = |text: &str, format| drafts(text.as_bytes(), format, &named("a")).remove(0);
    assert_eq!(
        first("# TLP:GREEN PAP:RED\na.example\n", Format::List).handling,
        [Handling::PapRed]
    );

    let table = "value,valid_from,valid_until\na.example,,31.02.2026\nb.example,2026-02-01T00:00:00Z,2026-01-01T00:00:00Z\n";
    let [ended] = &first(table, Format::Csv).indicators[..] else {
        panic!("expected one indicator")
    };
    assert_eq!(ended.value.as_deref(), Some("b.example"));
    assert!(ended.valid_until.is_some());

    let benign = json!({"type": "bundle", "id": "bundle--9d4b2e60-1a7c-4b35-8f02-000000000000", "objects": [{
        "type": "indicator", "id": "indicator--9d4b2e60-1a7c-4b35-8f02-000000000001", "indicator_types": ["benign"],
        "pattern": "[domain-name:value = 'a.example']", "pattern_type": "stix",
    }]});

    let passive = json!({"Event": {"uuid": "7c1f0a52-3c0e-4f55-9a57-0d6a1f6f2b01", "info": "Test", "Attribute": [
        {"type": "domain", "value": "a.example", "to_ids": true, "Tag": [{"name": "PAP:RED"}]},
    ]}});
    for (document, format) in [(benign, Format::Stix), (passive, Format::Misp)] {
        assert_eq!(
            first(&document.to_string(), format).indicators[0].to_ids,
            Some(false)
        );
    }
}

#[test]
fn labels_in_the_file_are_never_lowered() {
    let label = |text: &str, format| match all(text.as_bytes(), format, &ImportDefaults::default())
        .remove(0)
        .result
    {
        Ok(ImportedItem::Alert(draft)) => Ok(draft.tlp),
        other => Err(other.expect_err("not a withdrawal").cause),
    };
    assert_eq!(
        label("TLP:GREEN\na.example\n", Format::List),
        Ok(Tlp::Green)
    );
    assert_eq!(
        label("# TLP:GREEN\na.example # TLP:RED\n", Format::List),
        Err(ProblemCause::TooStrict)
    );
    assert_eq!(
        label(
            "value,tlp\na.example,clear\nb.example,TLP:GREEN\n",
            Format::Csv
        ),
        Ok(Tlp::Green)
    );
    assert_eq!(
        label("value,tlp\na.example,clear\nb.example,\n", Format::Csv),
        Err(ProblemCause::Unlabelled)
    );
}

#[test]
fn loose_stix_indicators_are_grouped_by_marking() {
    let bundle = |revoked: &[u8]| {
        let indicator = |n: u8| {
            json!({"type": "indicator", "id": format!("indicator--{n}"), "revoked": revoked.contains(&n),
                "pattern": format!("[ipv4-addr:value = '203.0.113[.]{n}']"),
                "labels": [if n < 198 { "tlp:clear" } else { "tlp:green" }]})
        };
        json!({"type": "bundle", "id": "bundle--1", "objects": (0..200).map(indicator).collect::<Value>()}).to_string()
    };

    let first = drafts(
        bundle(&[]).as_bytes(),
        Format::Stix,
        &named("campaign.json"),
    );
    let sizes = Vec::from_iter(
        first
            .iter()
            .map(|draft| (&*draft.title, draft.tlp, draft.indicators.len())),
    );
    assert_eq!(
        sizes,
        [
            ("campaign.json", Tlp::Clear, 198),
            ("campaign.json", Tlp::Green, 2)
        ]
    );
    assert_eq!(
        first[1].indicators[0].pattern.as_deref(),
        Some("[ipv4-addr:value = '203.0.113.198']")
    );

    let second = all(
        bundle(&[0, 198, 199]).as_bytes(),
        Format::Stix,
        &named("campaign.json"),
    );
    let result = |draft: &AlertDraft| {
        second
            .iter()
            .find(|item| Some(&item.external_id) == draft.external_id.as_ref())
            .expect("same ID")
            .result
            .clone()
    };
    assert!(
        matches!(result(&first[0]), Ok(ImportedItem::Alert(draft)) if draft.indicators.len() == 197)
    );
    assert_eq!(
        result(&first[1]),
        Ok(ImportedItem::Withdrawn { reason: None })
    );
}

#[test]
fn policy_zone_is_refused_whichever_format_is_named() {
    for zone in [
        "$TTL 300\nbad.example A 192.0.2.1\n",
        "rpz.example.\t60\tIN\tSOA\tns.example. admin.example. (\n",
        "bad.example CNAME . # phishing\n",
        "@ 300 SOA ns admin 1 60 60 600 60\n",
        "good.example CNAME good.example.\n",
        "good.example 60 in cname rpz-passthru.;exempt\n",
    ] {
        assert!(
            detect_for_import(zone.as_bytes(), "a", &FileOptions::default()).is_err(),
            "{zone}"
        );

        for format in [Format::List, Format::Csv] {
            let found = problems(zone.as_bytes(), format, &named("a"));
            assert!(found[0].1.contains("policy zone"), "{zone}");
        }
    }
}

#[test]
fn table_is_detected_only_with_a_known_heading() {
    for (text, is_detected) in [
        (
            "PozycjaRejestru\tAdresDomeny\tDataWpisu\tDataWykreslenia\n1\ta.example\t2026-01-01\t2026-02-01\n",
            false,
        ),
        ("1,link.example,removed\n", false),
        ("Adres,Removed,Notes\na.example,2026-02-01,sold\n", false),
        ("Adres | Removed\na.example | 2026-02-01\n", false),
        ("Adres | Removed\n---+---\na.example | 2026-02-01\n", false),
        ("Allowed IPs,Notes\n203.0.113.9,office\n", false),
        ("Client IP | Notes\n203.0.113.9 | office\n", false),
        ("Name,Notes\na.example,office\n", false),
        ("Indicator of Compromise,Notes\na.example,phishing\n", true),
        ("Domains,Notes\na.example,phishing\n", true),
        ("Malicious IP,Notes\n203.0.113.9,scanner\n", true),
        ("IOCs | Notes\na.example | phishing\n", true),
        ("Domain | Seen\na.example | 2026-02-01\n", true),
        ("a.example | phishing\nb.example | spam\n", true),
        (
            "\u{feff}domain,seen\na.example,same mail in SOA record\n",
            true,
        ),
        (
            "# id,url,seen\n\"1\", \"http://a.example/x,y\", \"today\"\n",
            true,
        ),
        ("a.example\nb.example CNAME c.example\n", true),
    ] {
        for name in ["a", "a.csv"] {
            let format = detect_for_import(text.as_bytes(), name, &FileOptions::default());
            assert_eq!(format.is_ok(), is_detected, "{name}: {text}");
        }
    }
}

#[test]
fn polled_list_keeps_its_shards() {
    let defaults = ImportDefaults {
        is_polled: true,
        known_shards: vec![fingerprint("list:feed#3")],
        ..named("feed")
    };
    let outcomes = |text: &str| {
        let items = vatra_formats::import(text.as_bytes(), Format::List, &defaults);
        Vec::from_iter(items.map(|item| item.result.is_ok()))
    };

    assert_eq!(outcomes("a.example\n"), [true; 4]);
    assert_eq!(outcomes("# TLP:RED\na.example\n"), [false; 4]);
    assert_eq!(outcomes("Service unavailable\n"), [false]);
}
