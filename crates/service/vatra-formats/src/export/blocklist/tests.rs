use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use insta::assert_snapshot;
use ipnet::IpNet;
use proptest::prelude::*;
use serde_json::{Value, json};
use vatra_protocol::{Class, RecordId, WallMs};
use vatra_schema::enums::Tlp;
use vatra_schema::view::{AlertView, WallUs};

use super::*;
use crate::export::fixtures::Fixture;

const NOW: WallMs = WallMs(1_795_500_000_000);

fn alert(number: u8, indicators: Value) -> AlertView {
    let indicators = serde_json::from_value(indicators).unwrap();
    AlertView {
        id: RecordId([number; 16]),
        title: "Two\u{2028}lines".to_owned(),
        indicators,
        expires: None,
        effective: None,
        modified_at: WallUs(NOW.0 * 1_000),
        responses: BTreeMap::new(),
        ..Fixture::active().alert
    }
}

fn typed(kind: &str, values: &[impl ToString]) -> Vec<Value> {
    values
        .iter()
        .map(|value| json!({"type": kind, "value": value.to_string()}))
        .collect()
}

#[derive(Debug, PartialEq)]
struct Blocklist {
    body: Vec<u8>,
    etag_hash: [u8; 16],
    tlp: Tlp,
    valid_until: Option<WallMs>,
}

fn values(entries: &[&str]) -> ValueSet {
    entries
        .iter()
        .map(|entry| ValueSet::parse_entry(entry).unwrap())
        .collect()
}

fn policy(settings: Settings) -> Policy {
    Policy {
        federation: "0123456789abcdef".to_owned(),
        settings: Arc::new(settings),
        ..Policy::default()
    }
}

fn build(format: Format, allowed: &[&str], alerts: &[AlertView], now: WallMs) -> Blocklist {
    let settings = Settings {
        allow: values(allowed),
        ip_lifetime_days: 0,
        ..Settings::default()
    };
    build_with(policy(settings), format, alerts, now)
}

fn build_with(policy: Policy, format: Format, alerts: &[AlertView], now: WallMs) -> Blocklist {
    let segments = index(&policy, alerts, now);
    write(policy, format, &segments, now)
}

/// Builds one segment per alert.
fn index(policy: &Policy, alerts: &[AlertView], now: WallMs) -> BTreeMap<u64, Arc<Segment>> {
    let empty = Segment::default();
    let mut segments = BTreeMap::new();
    for (number, alert) in (0..).zip(alerts) {
        let mut builder = empty.successor(policy, now);
        builder.add(alert, 0, &WriteTimes::new());
        segments.insert(number, Arc::new(builder.finish()));
    }
    segments
}

/// Writes a file with one chunk per line.
fn write(
    policy: Policy,
    format: Format,
    segments: &BTreeMap<u64, Arc<Segment>>,
    now: WallMs,
) -> Blocklist {
    let selection = Arc::new(Selection::new(
        Arc::new(policy),
        segments,
        [],
        Readership::with_clearance(Tlp::Red),
    ));
    let mut file = File::new(selection, format, now, |_| Ok::<_, ()>(true)).unwrap();

    let mut body = String::new();
    while !file.is_complete() {
        body += &file.next_chunk(1, |_| true);
    }

    let expires = segments.values().map(|segment| segment.expires()).min();
    Blocklist {
        body: body.into(),
        etag_hash: file.etag_hash,
        tlp: file.tlp,
        valid_until: expires.filter(|at| at.0 < u64::MAX),
    }
}

/// Returns the listed values of an indicator, and the reasons for the others.
fn decide(policy: &Policy, indicator: Value) -> String {
    let alert = alert(1, json!([indicator]));
    let decisions = policy.decider(&alert, NOW)(&alert.indicators[0]);
    let texts = decisions.into_iter().map(|decision| match decision.reason {
        Some(reason) => reason.to_string(),
        None => decision.value.unwrap().to_string(),
    });
    Vec::from_iter(texts).join(", ")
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
        "[ipv4-addr:value = '192.0.2.2' AND process:name = 'a.exe']",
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
        typed("sha1", &["ef".repeat(20)]),
    ];
    let mut alerts = [
        alert(1, json!(first.concat())),
        alert(2, json!(second.concat())),
    ];
    alerts[0].tlp = Tlp::AmberStrict;
    alerts[1].tlp = Tlp::Clear;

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
        assert_eq!(later.body != list.body, format.is_zone());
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
    alerts[3].status = vatra_schema::enums::AlertStatus::Cancelled;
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
}

#[test]
fn patterns_of_misp_attributes_yield_their_values() {
    let address = "network-traffic:dst_ref.type = 'ipv4-addr' AND network-traffic:dst_ref.value = '192.0.2.1'";
    let hash = "ab".repeat(32);
    let conditional = "pattern has further conditions";

    for (pattern, expected) in [
(format!("[{address}]"), "192.0.2.1"),
(format!("[{address} AND network-traffic:dst_port = 443]"), "192.0.2.1"),
(format!("[file:name = 'a.exe' AND file:hashes.SHA256 = '{hash}']"), &hash),
("[domain-name:value = 'a.example' AND domain-name:resolves_to_refs[*].value = '192.0.2.1']".to_owned(), "192.0.2.1, a.example"),
(format!("[{address} AND network-traffic:dst_port != 443]"), conditional),
(format!("[{address} AND network-traffic:src_ref.value = '192.0.2.1']"), conditional),
(format!("[{address}] AND [process:name = 'a.exe']"), conditional),
(format!("[{address}] WITHIN 5 SECONDS"), conditional),
(r"[url:value = 'http://a.example/a\\%20b']".to_owned(), "http://a.example/a%20b"),
("[mutex:name = 'a']".to_owned(), "no list for this type"),
] {
let indicator = json!({"type": "stix", "pattern": pattern});
assert_eq!(decide(&Policy::default(), indicator), expected, "{pattern}");
}
}

#[test]
fn warninglists_protect_services_but_not_their_customers() {
    let policy = policy(Settings {
        warninglist_overrides: values(&["pastebin.com"]),
        ..Settings::default()
    });
    let screen = |text| policy.screen(&ValueSet::parse_entry(text).unwrap());

    for service in [
        "ukr.net",
        "www.ukr.net",
        "https://github.com/",
        "8.8.8.0/24",
        "198.41.0.4",
        "104.16.0.1",
        "root-servers.net",
    ] {
        assert!(
            matches!(screen(service), Some(Reason::Warninglist(_))),
            "{service}"
        );
    }
    for other in [
        "vatra-test.duckdns.org",
        "vatra-test.wordpress.com",
        "https://github.com/a/b",
        "pastebin.com",
    ] {
        assert_eq!(screen(other), None, "{other}");
    }
}

#[test]
fn warninglists_of_every_type_match_and_errors_have_a_position() {
    let parse = |kind: &str, entry: &str| {
        let list = json!({"name": "Ours", "type": kind, "list": [entry]});
        Warninglist::parse(list.to_string().as_bytes())
    };

    for (kind, entry) in [
        ("string", ".Bank.example"),
        ("hostname", "bank.example"),
        ("substring", "nk.ex"),
        ("regex", "/^BANK/i"),
    ] {
        let policy = Policy {
            warninglists: vec![Arc::new(parse(kind, entry).unwrap())],
            ..Policy::default()
        };
        let decide = |name| decide(&policy, json!({"type": "domain", "value": name}));
        assert_eq!(decide("bank.example"), "warninglist: Ours");
        assert_eq!(decide("other.example"), "other.example");
    }
    for (kind, position) in [
        ("cidr", "list[0]"),
        ("regex", "list[0]"),
        ("other", "line 1"),
    ] {
        assert!(parse(kind, "a").unwrap_err().to_string().contains(position));
    }
}

#[test]
fn network_values_age_unless_they_have_their_own_end() {
    let last_seen = WallMs(NOW.0 - 100 * 86_400_000);
    for (mut indicator, expected) in [
        (json!({"type": "ip", "value": "192.0.2.1"}), "too old"),
        (
            json!({"type": "ip", "value": "192.0.2.1", "valid_until": NOW.plus(1)}),
            "192.0.2.1",
        ),
        (json!({"type": "domain", "value": "a.example"}), "a.example"),
    ] {
        indicator["last_seen"] = json!(last_seen);
        assert_eq!(decide(&Policy::default(), indicator), expected);
    }
}

#[test]
fn budget_counts_distinct_values_and_prefers_urgent_and_older_alerts() {
    let alerts = [
        (
            1,
            Class::Bulk,
            &["192.0.2.9", "203.0.113.0/25", "203.0.113.128/25"][..],
        ),
        (2, Class::Bulk, &["192.0.2.1", "192.0.2.2", "192.0.2.9"]),
        (3, Class::Flash, &["192.0.2.7", "192.0.2.9"]),
    ]
    .map(|(number, class, values)| AlertView {
        class,
        issued_at: WallMs(number.into()),
        ..alert(number, json!(typed("ip", values)))
    });

    let settings = Settings {
        budget_values: 4,
        budget_addresses: 128,
        ..Settings::default()
    };
    let list = build_with(policy(settings), Format::Ip, &alerts, NOW);
    assert_eq!(
        lines(&list),
        ["192.0.2.1", "192.0.2.7", "192.0.2.9", "203.0.113.0/25"]
    );
}

fn with_budget(budget_values: u32) -> Policy {
    policy(Settings {
        budget_values,
        ..Settings::default()
    })
}

fn md5(number: u8) -> String {
    format!("{number:02x}").repeat(16)
}

/// Returns an indicator with the hash `number`, which was last seen `days` ago.
fn old_hash(number: u8, days: u64) -> Value {
    json!({"type": "md5", "value": md5(number), "last_seen": WallMs(NOW.0 - days * 86_400_000)})
}

/// Returns bulk alerts with these indicators, issued in this order.
fn feed<const N: usize>(items: [Value; N]) -> Vec<AlertView> {
    let alerts = (1..).zip(items).map(|(number, indicators)| AlertView {
        class: Class::Bulk,
        issued_at: WallMs(u64::from(number)),
        ..alert(number, indicators)
    });
    alerts.collect()
}

#[test]
fn hashes_and_other_values_do_not_displace_each_other() {
    let alerts = feed([
        json!([old_hash(1, 900), old_hash(2, 800), old_hash(3, 700)]),
        json!(typed("sha1", &["ef".repeat(20)])),
        json!(typed("ip", &["192.0.2.1"])),
        json!(typed("domain", &["a.example"])),
        json!(typed("url", &["https://b.example/c"])),
        json!(typed("ip", &["192.0.2.2"])),
        json!(typed("sha256", &["ab".repeat(32)])),
    ]);

    for (name, expected) in [
        ("ip.txt", "192.0.2.1".to_owned()),
        ("domain.txt", "a.example".to_owned()),
        ("url.txt", "https://b.example/c".to_owned()),
        ("md5.txt", md5(3)),
        ("sha1.txt", "ef".repeat(20)),
        ("sha256.txt", "ab".repeat(32)),
    ] {
        let format = Format::from_file_name(name).unwrap();
        let list = build_with(with_budget(3), format, &alerts, NOW);
        assert_eq!(lines(&list), [expected], "{name}");
    }
}

#[test]
fn newest_hashes_are_listed_whatever_their_alerts_class_and_age() {
    let mut alerts = feed([
        // The oldest alert has been edited, and has its new hash twice.
        json!([old_hash(1, 900), old_hash(2, 900), old_hash(2, 1)]),
        json!([old_hash(3, 5)]),
        json!([old_hash(4, 5)]),
        // An archive is imported last.
        json!([old_hash(5, 700), old_hash(4, 700)]),
    ]);
    alerts[0].class = Class::Flash;

    let format = Format::from_file_name("md5.txt").unwrap();
    let list = build_with(with_budget(2), format, &alerts, NOW);
    assert_eq!(lines(&list), [md5(2), md5(4)]);

    let excluded = build_with(with_budget(2), Format::Excluded, &alerts, NOW);
    let excluded = String::from_utf8(excluded.body).unwrap();
    assert_eq!(excluded.matches("over budget").count(), 3);
}

#[test]
fn hashes_are_ranked_only_for_those_who_ask_about_them() {
    let alerts = feed([
        Value::from_iter((1..=50).map(|number| old_hash(number, 9))),
        json!(typed("ip", &["192.0.2.1", "192.0.2.2", "192.0.2.3"])),
    ]);
    let select = |budget_values| {
        let policy = with_budget(budget_values);
        let segments = index(&policy, &alerts, NOW);
        Arc::new(Selection::new(
            Arc::new(policy),
            &segments,
            [],
            Readership::with_clearance(Tlp::Red),
        ))
    };
    let prepare = |selection: &Arc<Selection>, name: &str| {
        let format = Format::from_file_name(name).unwrap();
        File::new(selection.clone(), format, NOW, |_| Ok::<_, ()>(true)).unwrap();
    };

    let selection = select(3);
    prepare(&selection, "ipv4.txt");
    assert!(selection.excess().is_empty());
    assert_eq!(selection.withheld_so_far(), 0);

    prepare(&selection, "md5.txt");
    prepare(&selection, "md5.txt");
    assert_eq!(selection.withheld_so_far(), 47);

    let selection = select(2);
    assert_eq!(selection.excess()[0].values, 1);
    assert_eq!(selection.withheld_so_far(), 1);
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
    fn updated_segment_equals_a_new_index(
        edits in prop::collection::vec((0..4_u8, prop::option::of(names(5))), 1..8),
    ) {
        let policy = Policy::default();
        let mut alerts = BTreeMap::new();
        let mut segment = Segment::default();
        for (version, (number, names)) in (0..).zip(edits) {
            alerts.remove(&number);
            if let Some(names) = names {
                alerts.insert(number, (alert(number, json!(typed("domain", &names))), version));
            }

            let mut builder = segment.successor(&policy, NOW);
            for (alert, version) in alerts.values() {
                if !builder.keep(alert.id, *version) {
                    builder.add(alert, *version, &WriteTimes::new());
                }
            }
            segment = builder.finish();
        }

        let alerts = Vec::from_iter(alerts.into_values().map(|(alert, _)| alert));
        let updated = write(policy.clone(), Format::Rpz, &[(0, Arc::new(segment))].into(), NOW);
        prop_assert_eq!(updated, build_with(policy, Format::Rpz, &alerts, NOW));
    }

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

#[test]
fn providers_own_hosts_are_protected_and_their_customers_names_are_not() {
    let decide = |value: &str| {
        let kind = if value.contains('/') { "url" } else { "domain" };
        decide(&Policy::default(), json!({"type": kind, "value": value}))
    };

    for own in [
        "smtp-mail.outlook.com",
        "storage.cloud.google.com",
        "a.b.google.com.ua",
        "https://smtp-mail.outlook.com/",
    ] {
        assert!(decide(own).starts_with("warninglist"), "{own}");
    }
    for other in [
        "bad.duckdns.org",
        "bad.azurewebsites.net",
        "bad-my.sharepoint.com",
        "google.com.example",
        "not-outlook.com",
        "https://sites.google.com/view/bad",
    ] {
        assert_eq!(decide(other), other);
    }
}

#[test]
fn provider_domain_does_not_protect_names_below_a_public_suffix() {
    let list = json!({"name": "Service domains of large providers", "list": ["windows.net"]});
    let policy = Policy {
        warninglists: vec![Arc::new(
            Warninglist::parse(list.to_string().as_bytes()).unwrap(),
        )],
        ..Policy::default()
    };

    let decide = |name: &str| decide(&policy, json!({"type": "domain", "value": name}));
    assert!(decide("new-service.windows.net").starts_with("warninglist"));
    assert_eq!(
        decide("bad.blob.core.windows.net"),
        "bad.blob.core.windows.net"
    );
}

#[test]
fn intelmq_event_is_dated_by_its_sighting() {
    let days_ago = |days: u64| WallMs(NOW.0 - days * 86_400_000);
    let cases = [
        (
            json!({"first_seen": days_ago(9), "last_seen": days_ago(8)}),
            8,
        ),
        (json!({"first_seen": days_ago(9)}), 9),
        (json!({"valid_from": days_ago(5)}), 5),
        (json!({}), 2),
    ];

    let mut etags = BTreeSet::new();
    for (mut indicator, days) in cases {
        indicator["type"] = json!("domain");
        indicator["value"] = json!("bad.example");
        let imported = AlertView {
            issued_at: days_ago(2),
            external_id: Some("report--1".to_owned()),
            ..alert(1, json!([indicator]))
        };

        let list = build(Format::Intelmq, &[], &[imported], NOW);
        let event: Value = serde_json::from_slice(&list.body).unwrap();
        assert_eq!(event["time.source"], json!(days_ago(days)));
        assert!(etags.insert(list.etag_hash));
    }
}

#[test]
fn resolved_address_unblocks_itself_and_its_networks_under_any_label() {
    let listed = ["198.51.100.0/24", "198.51.100.7", "198.51.100.8"];
    let mut alert = alert(1, json!(typed("ip", &listed)));
    alert.tlp = Tlp::Red;
    let exemption = Exemption::Address {
        address: "198.51.100.7".parse().unwrap(),
        reason: Reason::SiteService,
    };

    let policy = Policy::default();
    let segments = index(&policy, std::slice::from_ref(&alert), NOW);
    let readership = Readership::with_clearance(Tlp::Red);
    let selection = Selection::new(Arc::new(policy), &segments, [&exemption], readership);

    let reasons = listed.map(|value| {
        let value = ValueSet::parse_entry(value).unwrap();
        selection.decision(0, alert.id, &value).unwrap().reason
    });
    let exempt = Some(Reason::SiteService);
    assert_eq!(reasons, [exempt.clone(), exempt, None]);
}

#[test]
fn false_positive_unblocks_its_value_only_in_its_realm_and_up_to_its_label() {
    let mut alert = alert(1, json!(typed("ip", &["198.51.100.7"])));
    alert.tlp = Tlp::Amber;
    let value = ValueSet::parse_entry("198.51.100.7").unwrap();
    let policy = Arc::new(Policy::default());
    let segments = index(&policy, std::slice::from_ref(&alert), NOW);

    for (clearance, is_exercise, reason) in [
        (Tlp::Amber, false, Some(Reason::FalsePositive)),
        (Tlp::Green, false, None),
        (Tlp::Amber, true, None),
    ] {
        let report = Exemption::FalsePositive {
            value: value.clone(),
            clearance,
            is_exercise,
        };
        let readership = Readership::with_clearance(Tlp::Red);
        let selection = Selection::new(policy.clone(), &segments, [&report], readership);
        let decision = selection.decision(0, alert.id, &value).unwrap();
        assert_eq!(decision.reason, reason, "{report:?}");
    }
}
