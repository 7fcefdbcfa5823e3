use std::collections::BTreeSet;
use std::fs;

use proptest::prelude::*;
use serde_json::json;
use vatra_schema::keyword::{Keyword, KeywordCondition};
use vatra_schema::observable::Observable;
use vatra_schema::view::{AlertView, View};

use super::*;

fn alert(fields: serde_json::Value) -> AlertView {
    let mut view = json!({
        "record": "alert", "id": "01".repeat(16), "code": "7K2M-9QXA", "owner": "UA", "writers": ["UA"], "kind": "campaign",
        "status": "active", "class": "routine", "title": "Untitled", "severity": "minor", "tlp": "green", "sectors": [],
        "issued_at": "2026-01-15T06:30:00.000Z", "modified_at": "2026-01-15T06:30:00.000000Z",
        "cancel_disputed": false, "newer_than_node": false, "version": [],
    });
    view.as_object_mut()
        .unwrap()
        .extend(fields.as_object().unwrap().clone());
    serde_json::from_value::<View>(view)
        .unwrap()
        .as_alert()
        .unwrap()
        .clone()
}

fn listing(values: &[&str]) -> AlertView {
    let indicator = |value: &&str| json!({"iid": value, "type": Observable::detect(value).map_or("filename", |it| it.type_name()), "value": value});
    alert(json!({"indicators": Vec::from_iter(values.iter().map(indicator))}))
}

/// Adds the alerts with their positions in the slice as keys.
fn fill(mut index: Index, alerts: &[AlertView]) -> Index {
    for (key, alert) in (0..).zip(alerts) {
        index.add(key, 7, alert).unwrap();
    }
    index.commit().unwrap();
    index
}

fn find(index: &Index, text: &str) -> Vec<u64> {
    let mut query = Query::default();
    query.and_text(text);
    Vec::from_iter(BTreeSet::from_iter(index.searcher().find(&query).unwrap()))
}

fn hits(index: &Index, value: &str) -> Vec<Hit> {
    let mut hits = Vec::new();
    assert!(
        index
            .searcher()
            .lookup()
            .unwrap()
            .find(&Value::parse(value), &|_| true, &mut hits, 1_000)
            .unwrap()
    );

    hits
}

#[test]
fn text_is_found_by_words_phrases_and_prefixes() {
    let hash = "9f".repeat(32);
    let alerts = [
        alert(json!({"title": "Wiper on grid hosts", "vulnerabilities": ["CVE-2024-21762"]})),
        alert(
            json!({"title": "Атака на об’єкт електроенергетичного сектору", "external_id": "kev:77"}),
        ),
        alert(
            json!({"body": format!("Ransomware {hash} from 203.0.113[.]7."), "instruction": "Isolate the grid"}),
        ),
        alert(
            json!({"body": "10.203.0.113 7 times", "translations": {"lt": {"title": "Įspėjimas", "body": "Žala"}}}),
        ),
        listing(&["203.0.113.0/24", "Invoice 7.pdf"]),
    ];
    let index = fill(Index::in_memory().unwrap(), &alerts);

    let cases: [(&str, &[u64]); 23] = [
        ("GRID", &[0, 2]),
        ("grid wiper", &[0]),
        ("\"on grid\"", &[0]),
        ("\"grid on\"", &[]),
        ("\"wiper on gr\"*", &[0]),
        ("\"wiper on", &[0]),
        ("ransom", &[]),
        ("ransom*", &[2]),
        ("cve-2024-21762", &[0]),
        ("CVE-2024-2*", &[0]),
        ("kev:77", &[1]),
        ("об'єкт", &[1]),
        ("ОБʼЄКТ", &[1]),
        ("«об'єкт електроенергетичного»", &[1]),
        ("електроенерг*", &[1]),
        ("ispejimas žala", &[3]),
        (&hash, &[2]),
        (&format!("wiper {hash}"), &[]),
        ("203.0.113.7", &[2, 4]),
        ("203.0.113[.]7 isolate", &[2]),
        ("invoice", &[4]),
        ("7k2m-9qxa wiper", &[0]),
        ("* - \"\"", &[]),
    ];
    for (text, expected) in cases {
        assert_eq!(find(&index, text), expected, "{text}");
    }
}

#[test]
fn prefix_in_phrase_loses_no_match() {
    let ids = |from: u32, count: u32| {
        Vec::from_iter((from..from + count).map(|number| format!("CVE-2025-{number}")))
    };
    let alerts = [
        ids(10_000, 200),
        ids(19_999, 1),
        ids(20_000, 5_000),
        ids(29_999, 1),
    ];
    let index = fill(
        Index::in_memory().unwrap(),
        &alerts.map(|ids| alert(json!({"vulnerabilities": ids}))),
    );
    assert_eq!(find(&index, "CVE-2025-1*"), [0, 1]);
    assert_eq!(find(&index, "CVE-2025-2*"), [2, 3]);
}

#[test]
fn hits_report_context_and_current_sightings() {
    let indicators = json!([
        {"iid": "a", "type": "domain", "value": "victim.example", "to_ids": false},
        {"iid": "b", "type": "url", "value": "https://victim.example/shell"},
        {"iid": "c", "type": "domain", "value": "c2.example"},
    ]);

    let sightings = json!([{"id": "1", "of": "a"}, {"id": "2", "of": "c", "replaces": "1"}]);
    let response =
        json!({"sightings": sightings, "modified_at": "2026-01-15T06:30:00Z", "version": []});
    let alerts = [alert(
        json!({"indicators": indicators, "responses": {"LT": response}}),
    )];
    let index = fill(Index::in_memory().unwrap(), &alerts);
    let flags = |value| {
        Vec::from_iter(
            hits(&index, value)
                .iter()
                .map(|it| (it.relation, it.is_context, it.has_sighting)),
        )
    };

    assert_eq!(
        flags("victim[.]example"),
        [
            (Relation::Exact, true, false),
            (Relation::Within, false, false)
        ]
    );
    assert_eq!(flags("a.C2.example"), [(Relation::Covers, false, true)]);
    assert_eq!(
        hits(&index, "a.c2.example")[0].covered_by,
        Observable::detect("c2.example")
    );

    let searcher = index.searcher();
    let is_complete = |is_visible: bool| {
        searcher
            .lookup()
            .unwrap()
            .find(
                &Value::parse("victim.example"),
                &|_| is_visible,
                &mut Vec::new(),
                1,
            )
            .unwrap()
    };

    assert_eq!(
        [true, false].map(is_complete),
        [false, true],
        "only visible hits count towards the limit"
    );
    assert_eq!(
        [
            hits(&index, "c2[.]example:8443").len(),
            find(&index, "c2.example|443").len()
        ],
        [1, 1]
    );
}

#[test]
fn purge_removes_terms_from_files() {
    let dir = tempfile::tempdir().unwrap();

    // With this many other alerts, removing two does not start an automatic merge.
    let mut alerts = vec![
        alert(json!({"title": "Dispatcher"})),
        listing(&["secret.example"]),
    ];
    alerts.resize(20, alert(json!({"title": "Stays"})));

    let mut index = fill(Index::open(dir.path()).unwrap(), &alerts);
    let has_terms = |index: &Index| {
        ["dispatcher", "secret.example"].map(|it| index.searcher().has_term(it).unwrap())
    };
    let names = || {
        BTreeSet::from_iter(
            fs::read_dir(dir.path())
                .unwrap()
                .map(|file| file.unwrap().path()),
        )
    };

    for key in [0, 1] {
        index.remove(key).unwrap();
    }

    index.commit().unwrap();
    assert_eq!(
        (has_terms(&index), find(&index, "dispatcher")),
        ([true; 2], vec![])
    );

    let before = names();
    index.purge().unwrap();
    assert_eq!(has_terms(&index), [false; 2]);
    assert_eq!(find(&index, "stays").len(), 18);
    assert!(
        before
            .intersection(&names())
            .all(|file| file.extension().unwrap() == "json")
    );
}

#[test]
fn list_is_searched_with_the_rest_of_its_alert_and_outlives_its_versions() {
    let mut values = Vec::from_iter((0..100).map(|number| format!("h{number}.bad.example")));
    values.extend(["203.0.113.0/24", "Invoice 2027.pdf"].map(String::from));
    let list = listing(&Vec::from_iter(values.iter().map(String::as_str)));
    let titled = |title| alert(json!({"title": title}));

    let mut index = Index::in_memory().unwrap();
    index.add_list(0, 9, &list).unwrap();
    let mut index = fill(index, &[titled("Wiper"), titled("Phishing")]);

    index.remove_except_list(0).unwrap();
    let mut index = fill(index, &[titled("Ransomware")]);

    let cases: [(&str, &[u64]); 6] = [
        ("ransomware h1.bad.example h99.bad.example", &[0]),
        ("203.0.113.7 invoice ransom*", &[0]),
        ("\"invoice 20\"* ransomware", &[0]),
        ("bad.example", &[0]),
        ("wiper h1.bad.example", &[]),
        ("phishing h1.bad.example", &[]),
    ];
    for (text, expected) in cases {
        assert_eq!(find(&index, text), expected, "{text}");
    }
    assert_eq!(hits(&index, "bad.example").len(), 1);

    let searcher = index.searcher();
    let unsighted = KeywordCondition::None(vec![Keyword::Sighted]);
    assert_eq!(searcher.find_by_keywords(&[unsighted]).unwrap().len(), 2);
    assert_eq!(
        [0, 1].map(|key| searcher.list_version(key).unwrap()),
        [Some(9), None]
    );

    index.remove(0).unwrap();
    index.purge().unwrap();
    assert_eq!(index.searcher().list_version(0).unwrap(), None);
    assert!(!index.searcher().has_term("h1.bad.example").unwrap());
}

#[test]
fn damaged_or_missing_file_is_detected() {
    let dir = tempfile::tempdir().unwrap();
    drop(fill(
        Index::open(dir.path()).unwrap(),
        &[listing(&["bad.example"])],
    ));

    let files = Vec::from_iter(
        fs::read_dir(dir.path())
            .unwrap()
            .map(|file| file.unwrap().path()),
    );
    assert!(files.len() > 6);

    for file in files {
        let bytes = fs::read(&file).unwrap();
        fs::write(&file, [&[!bytes[0]], &bytes[1..]].concat()).unwrap();
        assert!(Index::open(dir.path()).is_err(), "{}", file.display());

        fs::remove_file(&file).unwrap();
        assert!(
            file.extension().unwrap() == "json" || Index::open(dir.path()).is_err(),
            "{}",
            file.display()
        );
        fs::write(&file, bytes).unwrap();
    }

    fs::write(dir.path().join("left-by-a-crash.term"), "words").unwrap();
    assert_eq!(find(&Index::open(dir.path()).unwrap(), "bad.example"), [0]);
    assert!(!dir.path().join("left-by-a-crash.term").exists());
}

#[test]
fn index_of_another_release_is_replaced_without_an_error() {
    let dir = tempfile::tempdir().unwrap();
    let alerts = [listing(&["bad.example"])];
    drop(fill(Index::open(dir.path()).unwrap(), &alerts));

    let meta = dir.path().join("meta.json");
    let schema = fs::read_to_string(&meta).unwrap();
    fs::write(&meta, schema.replace(crate::document::ANALYZER, "other")).unwrap();

    let index = Index::open(dir.path()).unwrap();
    assert!(find(&index, "bad.example").is_empty());
    assert_eq!(find(&fill(index, &alerts), "bad.example"), [0]);
}

fn value() -> impl Strategy<Value = String> {
    let host = || prop_oneof!["([ab]\\.){1,3}example", "203\\.0\\.11[23]\\.[0-3]"];
    prop_oneof![
        host(),
        (host(), "[xy]").prop_map(|(host, path)| format!("https://{host}/{path}")),
        "[uv]@([ab]\\.){1,2}example",
        "203\\.0\\.11[23]\\.0/(23|24|31)",
        "2001:db8::[0-3](/(32|127))?",
    ]
    .prop_filter_map("a valid value", |text| {
        Some(Observable::detect(&text)?.to_string())
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn lookup_and_query_agree_with_pairwise_comparison(
        listed in prop::collection::vec(value(), 1..24),
        wanted in prop::collection::vec(value(), 24),
    ) {
        let index = fill(
            Index::in_memory().unwrap(),
            &Vec::from_iter(listed.iter().map(|it| listing(&[it]))),
        );
        for text in wanted {
            let relation = |(key, it): (u64, &String)| {
                Some((key, Value::parse(&text).relation_of(&Value::parse(it).0)?))
            };
            let expected = BTreeSet::from_iter((0..).zip(&listed).filter_map(relation));
            let found = BTreeSet::from_iter(
                hits(&index, &text)
                    .iter()
                    .map(|hit| (hit.key, hit.relation)),
            );
            prop_assert_eq!(&found, &expected, "{}", text);
            prop_assert_eq!(
                find(&index, &text),
                Vec::from_iter(expected.iter().map(|(key, _)| *key))
            );
        }
    }

    #[test]
    fn any_title_is_found_by_itself(
        title in "[a-zа-я][ a-zA-Zа-яі0-9.'’:/-]{0,40}",
        noise in "\\PC{0,40}",
    ) {
        let index = fill(
            Index::in_memory().unwrap(),
            &[alert(json!({"title": title}))],
        );
        prop_assert_eq!(find(&index, &format!("\"{title}\"")), [0]);
        find(&index, &noise);
    }
}

#[test]
fn saved_index_is_loaded_and_can_be_purged() {
    let alerts =
        ["Wiper", "Phishing", "Outage", "Scan"].map(|title| alert(json!({"title": title})));
    let mut saved = Vec::new();
    fill(Index::in_memory().unwrap(), &alerts)
        .save(&mut saved)
        .unwrap();
    assert!(Index::load(&saved[..saved.len() - 1]).is_err());

    let mut index = Index::load(&saved[..]).unwrap();
    assert_eq!(find(&index, "phishing"), [1]);
    index.remove(1).unwrap();
    index.commit().unwrap();
    assert!(index.has_removed_terms().unwrap());

    // The loaded files must be freed once they are replaced.
    let bytes_before = index.memory_bytes();
    index.purge().unwrap();
    assert!(!index.has_removed_terms().unwrap());
    assert!(index.memory_bytes() < bytes_before * 5 / 4);
    assert_eq!(find(&index, "wiper"), [0]);

    let name = crate::document::ANALYZER.as_bytes();
    let at = saved.windows(name.len()).position(|it| it == name).unwrap();
    saved[at] = b'x';
    assert!(Index::load(&saved[..]).is_err(), "another schema");
}
