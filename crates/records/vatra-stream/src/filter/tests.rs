//! Tests for filter parsing, matching and errors.

use proptest::prelude::*;

use super::*;
use crate::testing::summary;

fn alert() -> Summary {
    Summary {
        sectors: Sector::Energy.bit() | Sector::Water.bit(),
        ..summary()
    }
}

fn contact() -> Summary {
    Summary {
        record_kind: RecordKind::Contact,
        alert_kind: None,
        severity: Severity::Unknown,
        class: None,
        sectors: 0,
        ..alert()
    }
}

const VIEW: &[u8] = br#"{"class":"flash","title":"Grid down in \"Vilnius\"","body":"RELAY fault",
    "vulnerabilities":["CVE-2026-1"],"sectors":["energy"]}"#;

fn is_match(text: &str, summary: &Summary) -> bool {
    let pairs = text
        .split('&')
        .filter(|pair| !pair.is_empty())
        .map(|pair| pair.split_once('=').unwrap());
    Filter::parse(pairs).unwrap().matches(summary, VIEW)
}

#[test]
fn conditions_are_conjunctive_and_values_disjunctive() {
    for good in [
        "",
        "severity=severe",
        "severity=minor,severe",
        "min_severity=moderate",
        "sector=energy",
        "sector=energy&sector=water",
        "owner=UA,LT",
        "kind=outage&status=active&tlp=green&record=alert&class=flash",
        "text=VILNIUS",
        "text=relay FAULT",
        "text=cve-2026-1",
    ] {
        assert!(is_match(good, &alert()), "{good}");
    }

    for bad in [
        "severity=minor",
        "min_severity=extreme",
        "sector=energy&sector=health",
        "owner=UA",
        "kind=threat",
        "status=cancelled",
        "class=bulk",
        "tlp=clear",
        "record=contact",
        "text=kaunas",
    ] {
        assert!(!is_match(bad, &alert()), "{bad}");
    }
}

#[test]
fn alert_conditions_exclude_contacts() {
    let left = Summary {
        status: AlertStatus::Cancelled,
        ..contact()
    };
    assert!(is_match("status=left", &left) && !is_match("status=left", &contact()));
    assert!(
        Filter::parse([("status", "left")]).unwrap().has("status")
            && !Filter::default().has("status")
    );
    assert!(is_match("", &contact()) && is_match("record=contact&owner=LT&text=grid", &contact()));

    for bad in [
        "severity=unknown",
        "min_severity=unknown",
        "sector=energy",
        "kind=outage",
        "class=flash",
    ] {
        assert!(!is_match(bad, &contact()), "{bad}");
    }
}

#[test]
fn errors_name_invalid_field() {
    let error_for = |name: &str, value: &str| Filter::parse([(name, value)]).unwrap_err();
    assert_eq!(error_for("colour", "red").field(), Some("colour"));
    assert_eq!(error_for("severity", "loud").field(), Some("severity"));
    assert!(
        error_for("severity", "loud")
            .to_string()
            .contains("extreme")
    );
    assert!(error_for("owner", "LT,lt").to_string().contains("lt"));
    assert_eq!(
        error_for("text", ""),
        FilterError::BadLength { field: "text" }
    );
    assert_eq!(
        error_for("text", &"a".repeat(513)),
        FilterError::BadLength { field: "text" }
    );
    assert!(error_for("record", "annex").to_string().contains("contact"));

    let many = vec![("owner", "LT"); FILTER_CONDITIONS_MAX + 1];
    assert_eq!(Filter::parse(many), Err(FilterError::TooMany));
}

#[test]
fn invalid_view_does_not_match_text_condition() {
    let filter = Filter::parse([("text", "a")]).unwrap();
    assert!(!filter.matches_view(b"a"));
    assert!(Filter::default().matches_view(b"a"));
}

proptest! {
    #[test]
    fn severity_conditions_select_expected_values(
        index in 0..Severity::ALL.len(),
        other in 0..Severity::ALL.len(),
    ) {
        let filter = Filter::parse([("severity", Severity::ALL[index].as_str())]).unwrap();
        let summary = Summary {
            severity: Severity::ALL[other],
            ..alert()
        };
        prop_assert_eq!(filter.matches_summary(&summary), index == other);
        let least = Filter::parse([("min_severity", Severity::ALL[index].as_str())]).unwrap();
        prop_assert_eq!(least.matches_summary(&summary), other >= index);
    }

    #[test]
    fn adding_condition_never_widens_filter(a in conditions(), b in conditions()) {
        let narrow = Filter::parse([(a.0, a.1.as_str()), (b.0, b.1.as_str())]).unwrap();
        let wide = Filter::parse([(a.0, a.1.as_str())]).unwrap();
        for summary in [alert(), contact()] {
            prop_assert!(!narrow.matches(&summary, VIEW) || wide.matches(&summary, VIEW));
        }
    }

    #[test]
    fn arbitrary_input_parses_or_error_names_field(
        name in "[a-z_]{0,12}",
        value in any::<String>(),
    ) {
        if let Err(error) = Filter::parse([(name.as_str(), value.as_str())]) {
            prop_assert_eq!(error.field(), Some(name.as_str()));
        }
    }
}

fn conditions() -> impl Strategy<Value = (&'static str, String)> {
    prop_oneof![
        prop::sample::subsequence(Sector::ALL, 1..4).prop_map(|sectors| (
            "sector",
            sectors
                .iter()
                .map(|s| s.as_str())
                .collect::<Vec<_>>()
                .join(",")
        )),
        prop::sample::select(Severity::ALL).prop_map(|word| ("severity", word.to_string())),
        prop::sample::select(vec!["LT", "UA"]).prop_map(|member| ("owner", member.to_owned())),
        "[a-z]{1,3}".prop_map(|text| ("text", text)),
    ]
}

#[test]
fn earlier_match_is_assumed_only_for_changed_fields() {
    let earlier = Summary {
        text_hash: 1,
        ..alert()
    };

    let now = Summary {
        text_hash: 2,
        severity: Severity::Extreme,
        ..alert()
    };
    let may_have_matched = |name: &str, value: &str| {
        let filter = Filter::parse([(name, value)]).unwrap();
        filter.may_have_matched(
            &earlier,
            &now,
            br#"{"class":"flash","external_id":"kev:1","title":"New words"}"#,
        )
    };

    assert!(may_have_matched("text", "old words") && may_have_matched("external_id", "kev:*"));
    assert!(
        !may_have_matched("external_id", "misp:*"),
        "the external ID is immutable"
    );
    assert!(
        may_have_matched("class", "flash") && !may_have_matched("class", "bulk"),
        "uses the earlier class"
    );
}

#[test]
fn place_excludes_only_what_is_known_to_be_elsewhere() {
    let table = [
        ("{}", "UA LT"),
        (r#"{"areas": [{}]}"#, "UA LT"),
        (r#"{"countries": ["UA"]}"#, "UA"),
        (r#"{"areas": [{"codes": ["UA-63"]}]}"#, "UA"),
        (
            r#"{"countries": ["LT", "UA"], "areas": [{"codes": ["UA-63"]}]}"#,
            "UA LT",
        ),
        (
            r#"{"countries": ["UA"], "areas": [{"codes": ["UA-63"]}, {}]}"#,
            "UA",
        ),
    ];

    for (view, expected) in table {
        let mut places = vec!["UA", "LT"];
        places.retain(|place| {
            Filter::parse([("place", *place)])
                .unwrap()
                .matches_view(view.as_bytes())
        });
        assert_eq!(places.join(" "), expected, "{view}");
    }
    assert!(Filter::parse([("place", "LT-57")]).is_err());
}
