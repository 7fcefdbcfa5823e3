use insta::assert_snapshot;
use ipnet::IpNet;
use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::export::fixtures::Fixture;

const NOW: WallMs = WallMs(1_795_500_000_000);

fn alert(number: u8, indicators: Value) -> AlertView {
    let indicators = serde_json::from_value(indicators).unwrap();
    AlertView {
        id: RecordId([number; 16]),
        indicators,
        expires: None,
        ..Fixture::active().alert
    }
}

fn typed(kind: &str, values: &[impl ToString]) -> Vec<Value> {
    values
        .iter()
        .map(|value| json!({"type": kind, "value": value.to_string()}))
        .collect()
}

fn build(format: Format, allowed: &[&str], alerts: &[AlertView], now: WallMs) -> Blocklist {
    let mut builder = Builder::new(
        format,
        &Allowlist::parse(allowed.iter().copied()).unwrap(),
        now,
        false,
    );
    for alert in alerts {
        builder.add(alert);
    }

    builder.finish()
}

fn lines(list: &Blocklist) -> Vec<&str> {
    std::str::from_utf8(&list.body)
        .unwrap()
        .lines()
        .skip(1)
        .collect()
}

#[test]
fn files_match_golden_files_in_any_order() {
    let long = format!("{0}.{0}.{0}.{0}.example", "a".repeat(55));
    let patterns = [
        "[domain-name:value = 'or.example' OR domain-name:value IN ('in.example')] OR [ipv4-addr:value = '192.0.2.1']",
        "[domain-name:value != 'unequal.example']",
        "[domain-name:value NOT = 'not.example']",
        "[ipv4-addr:value = '192.0.2.2' AND network-traffic:dst_port = 443]",
        "[ipv4-addr:value = '192.0.2.3'] REPEATS 5 TIMES",
    ];
    let first = [
        typed(
            "ip",
            &[
                "203.0.113.0/24",
                "203.0.113.9",
                "2001:db8::1",
                "2001:db8:1::/48",
                "10.1.2.3",
                "0.0.0.0/0",
            ],
        ),
        typed(
            "ip",
            &[
                "198.51.100.0/24",
                "::ffff:127.0.0.1",
                "192.0.2.9 }\nflush ruleset",
            ],
        ),
        typed(
            "domain",
            &[
                "Bad[.]example",
                "www.bad.example",
                "bad-x.example",
                "straße.example",
                "co.uk",
                &long,
            ],
        ),
        typed(
            "domain",
            &[
                "own.example",
                "x.cert.own.example",
                "0.0.0.0.0.rpz-ip",
                "a.example\n* CNAME .",
            ],
        ),
        typed(
            "url",
            &[
                "https://shared.example/a;b",
                "http://192.168.0.1/",
                "https://cert.own.example/a",
            ],
        ),
        typed("ip-dst|port", &["192.0.2.4|443"]),
        typed("filename|sha256", &[format!("a.exe|{}", "AB".repeat(32))]),
        patterns
            .map(|pattern| json!({"type": "stix", "pattern": pattern}))
            .into(),
    ];

    let second = [
        typed("domain", &["bad.example"]),
        typed("md5", &["cd".repeat(16)]),
    ];
    let mut alerts = [
        alert(1, json!(first.concat())),
        alert(2, json!(second.concat())),
    ];
    alerts[0].tlp = Tlp::AmberStrict;
    alerts[1].tlp = Tlp::Clear;
    alerts[1].title = "Two\u{2028}lines".to_owned();

    for (name, format) in Format::FILES {
        let allowed = ["198.51.100.7", "cert.own.example"];
        let list = build(
            Format::from_file_name(name).unwrap(),
            &allowed,
            &alerts,
            NOW,
        );
        assert_snapshot!(name, std::str::from_utf8(&list.body).unwrap());

        alerts.reverse();
        assert_eq!(build(format, &allowed, &alerts, NOW), list);
        let later = build(format, &allowed, &alerts, NOW.plus(1000));
        assert_eq!(later.etag_hash, list.etag_hash);
        assert_eq!(later.body != list.body, format == Format::Rpz);
        assert_ne!(build(format, &[], &[], NOW).etag_hash, list.etag_hash);
    }
}

#[test]
fn list_follows_the_rule_as_time_passes() {
    let mut alerts = [
        alert(
            1,
            json!([{"type": "ip", "value": "203.0.113.0/24", "valid_until": NOW.plus(10)}]),
        ),
        alert(
            2,
            json!([{"type": "ip", "value": "203.0.113.1"}, {"type": "ip", "value": "192.0.2.2", "to_ids": false}]),
        ),
        alert(
            3,
            json!([{"type": "ip", "value": "192.0.2.3", "valid_from": NOW.plus(20)}]),
        ),
        alert(4, json!([{"type": "ip", "value": "192.0.2.4"}])),
    ];
    alerts[2].expires = Some(NOW.plus(30));
    alerts[3].status = vatra_model::schema::enums::AlertStatus::Cancelled;
    alerts[3].tlp = Tlp::Red;

    let mut now = Some(NOW);
    for expected in [
        &["203.0.113.0/24"][..],
        &["203.0.113.1"],
        &["192.0.2.3", "203.0.113.1"],
        &["203.0.113.1"],
    ] {
        let list = build(Format::Ip, &[], &alerts, now.unwrap());
        assert_eq!(&lines(&list)[..], expected);
        assert_eq!(list.tlp, Tlp::Amber);
        now = list.valid_until;
    }

    assert_eq!(now, None);
    assert!(!Builder::new(Format::Ip, &Allowlist::default(), NOW, true).add(&alerts[1]));
}

#[test]
fn report_is_bounded_and_invalid_allowlist_entry_is_named() {
    let values = Vec::from_iter(
        (0..=EXCLUSIONS_LISTED_MAX).map(|n| format!("10.0.{}.{}", n / 256, n % 256)),
    );
    let list = build(
        Format::Excluded,
        &[],
        &[alert(1, json!(typed("ip", &values)))],
        NOW,
    );
    let report: Value = serde_json::from_slice(&list.body).unwrap();
    assert_eq!(
        report["items"].as_array().unwrap().len(),
        EXCLUSIONS_LISTED_MAX
    );
    assert_eq!(list.excluded, values.len());
    assert!(
        Allowlist::parse(["a.example", "10.0.0.999"])
            .unwrap_err()
            .to_string()
            .contains("10.0.0.999")
    );
}

fn networks(count: usize) -> impl Strategy<Value = Vec<IpNet>> {
    let network = |(last, bits)| {
        IpNet::new([203, 0, 113, last].into(), bits)
            .unwrap()
            .trunc()
    };
    prop::collection::vec((0..32_u8, 27..=32_u8).prop_map(network), 0..count)
}

fn names(count: usize) -> impl Strategy<Value = Vec<String>> {
    prop::collection::vec("((a|b|a-|ab)\\.){1,3}example", 0..count)
}

/// Compares a list with the values that overlap no allowed one and that no other such value covers.
fn assert_minimal<T: ToString + PartialEq>(
    kind: &str,
    all: &[T],
    allowed: &[T],
    covers: impl Fn(&T, &T) -> bool,
) {
    let safe = Vec::from_iter(all.iter().filter(|value| {
        !allowed
            .iter()
            .any(|own| covers(own, value) || covers(value, own))
    }));
    let outermost = safe.iter().filter(|value| {
        !safe
            .iter()
            .any(|other| other != *value && covers(other, value))
    });
    let expected = BTreeSet::from_iter(outermost.map(|value| value.to_string().replace("/32", "")));
    let allowed = Vec::from_iter(allowed.iter().map(T::to_string));

    let format = if kind == "ip" {
        Format::Ip
    } else {
        Format::Domain
    };
    let list = build(
        format,
        &Vec::from_iter(allowed.iter().map(String::as_str)),
        &[alert(1, json!(typed(kind, all)))],
        NOW,
    );
    let mut listed = lines(&list);
    listed.sort_unstable();
    assert_eq!(listed, Vec::from_iter(&expected));
}

proptest! {
    #[test]
    fn networks_are_minimal_and_spare_the_allowlist(all in networks(12), allowed in networks(3)) {
        assert_minimal("ip", &all, &allowed, |outer, inner| outer.contains(inner));
    }

    #[test]
    fn domains_are_minimal_and_spare_the_allowlist(all in names(12), allowed in names(3)) {
        assert_minimal("domain", &all, &allowed, |outer, inner| {
            outer == inner || inner.ends_with(&format!(".{outer}"))
        });
    }
}
