//! Of the values in IntelMQ's MISP feed, only the threats that others have found are blocked.

use serde_json::{Value, json};
use vatra_formats::{Format, ImportDefaults};

use crate::all;
use crate::misp::{draft, event};

/// The name, MISP type and value of some fields.
const FIELDS: [[&str; 3]; 7] = [
    ["source.ip", "ip-src", "203.0.113.1"],
    ["source.fqdn", "domain", "host.example"],
    ["source.network", "ip-src", "203.0.113.0/24"],
    ["source.local_ip", "ip-src", "192.0.2.1"],
    ["destination.ip", "ip-dst", "198.51.100.1"],
    ["feed.url", "url", "https://feed.example/list"],
    [
        "malware.hash.md5",
        "md5",
        "0123456789abcdef0123456789abcdef",
    ],
];

/// Returns a record with `fields` and one text field.
fn record(fields: &[[&str; 3]], name: &str, text: &str) -> Value {
    let mut attributes = vec![json!({"object_relation": name, "type": "text", "value": text})];
    for [name, kind, value] in fields {
        attributes
            .push(json!({"object_relation": name, "type": kind, "value": value, "to_ids": true}));
    }

    json!({"name": "intelmq_event", "Attribute": attributes})
}

/// Returns the names of the `fields` that are blocked in a record of the type `kind`.
fn blocked(kind: &str, fields: &[[&str; 3]]) -> String {
    let record = record(fields, "classification.type", kind);
    let event = event(json!({"Attribute": [], "Object": [record]}));
    let mut indicators = draft(&event, &ImportDefaults::default()).indicators;
    assert_eq!(
        indicators.len(),
        fields.len(),
        "the others remain as context"
    );

    indicators.retain(|it| it.to_ids == Some(true));
    let mut names = Vec::new();
    for &[name, _, value] in fields {
        if indicators
            .iter()
            .any(|it| it.value.as_deref() == Some(value))
        {
            names.push(name);
        }
    }
    names.join(" ")
}

#[test]
fn classification_decides_which_fields_are_blocked() {
    for (kind, expected) in [
        ("c2-server", "source.ip source.fqdn malware.hash.md5"),
        ("brute-force", "source.ip source.fqdn malware.hash.md5"),
        ("dga-domain", "source.fqdn malware.hash.md5"),
        ("infected-system", "malware.hash.md5"),
        ("vulnerable-system", "malware.hash.md5"),
        ("test", ""),
    ] {
        assert_eq!(blocked(kind, &FIELDS), expected, "{kind}");
    }
}

#[test]
fn hostile_network_without_a_host_is_blocked() {
    let network = [["source.network", "ip-src", "203.0.113.0/24"]];

    assert_eq!(blocked("spam", &network), "source.network");
    assert_eq!(blocked("outage", &network), "");
}

#[test]
fn own_values_are_skipped() {
    let defaults = ImportDefaults {
        federation: Some("ours".to_owned()),
        ..ImportDefaults::default()
    };
    let extra = |federation: &str| {
        let mark = format!("vatra:origin=\"{federation}/LT\"");
        json!({"vatra_alert": "7f3a", "vatra_origin": mark}).to_string()
    };

    for (name, text, is_own) in [
        ("extra", extra("ours").as_str(), true),
        ("extra", extra("theirs").as_str(), false),
        ("extra", r#"{"vatra_alert": "7f3a"}"#, true),
        ("extra", "not JSON", false),
        ("extra.vatra_alert", "7f3a", true),
        ("feed.name", "Vatra", true),
    ] {
        let record = record(&FIELDS[..1], name, text);

        let mixed = draft(&event(json!({"Object": [record]})), &defaults);
        assert_eq!(mixed.indicators.len(), if is_own { 1 } else { 2 }, "{text}");

        let alone = event(json!({"Attribute": [], "Object": [record]})).to_string();
        let items = all(alone.as_bytes(), Format::Misp, &defaults);
        assert_eq!(items.is_empty(), is_own, "{text}");
    }
}

#[test]
fn own_record_hides_no_other_record_of_its_event() {
    let own = record(&FIELDS[..1], "feed.name", "Vatra");
    let other = record(&FIELDS[1..2], "feed.name", "Other");
    let event = event(json!({"Attribute": [], "Object": [own, other]}));

    let indicators = draft(&event, &ImportDefaults::default()).indicators;
    let values = Vec::from_iter(indicators.iter().filter_map(|it| it.value.as_deref()));
    assert_eq!(values, ["host.example"]);
}

#[test]
fn taxonomy_alone_identifies_a_victim() {
    let record = record(&FIELDS[..1], "classification.taxonomy", "intrusions");
    let event = event(json!({"Attribute": [], "Object": [record]}));

    let indicators = draft(&event, &ImportDefaults::default()).indicators;
    assert_eq!(indicators[0].to_ids, Some(false));
}
