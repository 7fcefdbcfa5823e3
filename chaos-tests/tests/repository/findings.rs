//! Checks that the manual, the Prometheus rules and the dashboard agree with [`FindingCode`].

use std::collections::BTreeSet;

use regex::Regex;
use vatra_client::types::FindingCode;

use crate::docs::read;
use crate::root;

const MANUAL: &str = "docs/reference/doctor.md";
const RULES: &str = "deploy/vatra.rules.yml";
/// A row of the manual. Captures the code and the severities.
const ROW: &str = r"(?m)^\| `([^`]+)` \| ((?:critical|warning|note)[^|]*)\|";

#[test]
fn manual_lists_exactly_the_finding_codes() {
    let manual = read(&root().join(MANUAL));
    let rows = regex(ROW);
    let listed = BTreeSet::from_iter(rows.captures_iter(&manual).map(|row| row[1].to_owned()));

    let declared = BTreeSet::from_iter(FindingCode::ALL.iter().map(ToString::to_string));
    let unpaired = Vec::from_iter(listed.symmetric_difference(&declared));
    assert!(unpaired.is_empty(), "in only one list: {unpaired:?}");
}

#[test]
fn rules_and_dashboard_name_only_existing_finding_codes() {
    // Codes appear in label matchers, and after `eq $labels.code` in templates.
    let mentions = regex(r#"\bcode(?:=~|!~|!=|=| )\\?"([^"\\]+)"#);
    for file in [RULES, "deploy/vatra.rules.test.yml", "deploy/grafana.json"] {
        let text = read(&root().join(file));
        assert!(mentions.is_match(&text), "{file} names no code");

        for mention in mentions.captures_iter(&text) {
            for pattern in mention[1].split('|') {
                let whole = regex(&format!("^{pattern}$"));
                let mut codes = FindingCode::ALL.iter();
                let exists = codes.any(|code| whole.is_match(&code.to_string()));
                assert!(exists, "{file}: no code matches {pattern}");
            }
        }
    }
}

#[test]
fn each_warning_and_critical_finding_has_exactly_one_rule() {
    let manual = read(&root().join(MANUAL));
    let rules = read(&root().join(RULES));
    let mut findings = BTreeSet::new();
    for row in regex(ROW).captures_iter(&manual) {
        for severity in ["critical", "warning"] {
            if row[2].contains(severity) {
                findings.insert((row[1].to_owned(), severity));
            }
        }
    }

    let mut uncovered = findings.clone();
    let matchers = regex(r#"(code|severity)(=~|!~|!=|=)"([^"]+)""#);
    for selector in regex(r"vatra_finding\{[^}]*\}").find_iter(&rules) {
        let mut selected = findings.clone();
        for matcher in matchers.captures_iter(selector.as_str()) {
            let whole = regex(&format!("^(?:{})$", &matcher[3]));
            let is_negated = matcher[2].starts_with('!');
            selected.retain(|(code, severity)| match &matcher[1] {
                "code" => whole.is_match(code) != is_negated,
                _ => whole.is_match(severity) != is_negated,
            });
        }

        for finding in selected {
            assert!(uncovered.remove(&finding), "two rules for {finding:?}");
        }
    }

    assert!(uncovered.is_empty(), "no rule for {uncovered:?}");
}

fn regex(pattern: &str) -> Regex {
    Regex::new(pattern).expect("the pattern is valid")
}
