//! The storage quota on real nodes: the charter command, the API error, findings and metrics.

use anyhow::Result;
use chaos_tests::lab::{Lab, LabConfig};
use serde_json::{Value, json};
use vatra_client::reqwest::Method;

use crate::site_lab::SiteLab;

const UA: usize = 0;
const LT: usize = 1;

fn alert(severity: &str) -> Value {
    json!({"kind": "outage", "title": "Grid", "severity": severity, "sectors": ["energy"], "tlp": "green",
        "body": "x".repeat(15_000)})
}

fn has_finding(lab: &Lab, node: usize, code: &str) -> Result<bool> {
    Ok(lab
        .cli(node)
        .run(["doctor", "--json"])?
        .stdout
        .contains(&format!("\"{code}\"")))
}

#[test]
fn full_quota_is_reported_at_both_ends_and_survives_repair() -> Result<()> {
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    lab.amend_charter("quota", &["2MiB"])?;

    let mut count = 0;
    let rejection = loop {
        let response = lab.client(UA).post("/api/v1/alerts", &alert("minor"))?;
        if response.expect_status(201).is_err() {
            break response.expect_status(507)?;
        }
        count += 1;
        if count == 60 {
            assert!(has_finding(&lab, UA, "quota-low")?);
        }
        assert!(count < 100, "the quota is not enforced");
    };
    assert_eq!(
        &rejection["type"],
        &json!("urn:vatra:problem:quota-exceeded")
    );
    assert_eq!(&rejection["limit"], &json!(1 << 20));

    lab.client(UA).publish(&alert("extreme"))?;
    lab.wait_alert_count(count + 1, 30)?;
    assert!(has_finding(&lab, UA, "quota-reached")? && has_finding(&lab, LT, "quota-reached")?);

    lab.wait_until(30, "metric", || {
        let text = lab.client(LT).metrics()?;
        let used = text
            .lines()
            .find_map(|line| line.strip_prefix("vatra_quota_used_bytes{member=\"UA\"} "));
        Ok(used.is_some_and(|used| used.parse::<u64>().is_ok_and(|used| used > 1 << 20)))
    })?;
    lab.node_mut(UA).stop()?;
    lab.json(UA, "fsck")?;
    lab.json(UA, "node rebuild")?;
    lab.start(UA)?;
    lab.client(UA)
        .post("/api/v1/alerts", &alert("minor"))?
        .expect_status(507)?;
    lab.amend_charter("quota", &["1GiB", "--per-node", "8MiB"])?;
    lab.client(UA).publish(&alert("minor"))?;
    assert!(!has_finding(&lab, UA, "quota-reached")?);

    lab.wait_alert_count(count + 2, 30).map(drop)
}

#[test]
fn key_announcements_count_before_they_are_signed() -> Result<()> {
    let members = ["UA", "LT", "CA", "DE", "DK", "EE", "FR", "GB", "IT"];
    let mut lab = Lab::new(&LabConfig::of(&members))?;
    for node in [UA, LT] {
        lab.start(node)?;
    }

    lab.amend_charter("quota", &["2MiB"])?;

    // 128 audiences need 2 MiB of announcements, but only 40 KiB for their alerts.
    let line = |subset: usize| {
        let others = members
            .iter()
            .enumerate()
            .filter(|(index, _)| *index < 2 || subset >> (index - 2) & 1 == 1);
        let audience = Vec::from_iter(others.map(|(_, code)| code));
        let alert = json!({
            "kind": "outage", "title": "Grid", "severity": "minor", "sectors": ["energy"], "tlp": "amber", "audience": audience,
        });
        format!("{alert}\n")
    };

    lab.client(UA).send(
        Method::POST,
        "/api/v1/alerts/bulk",
        "application/x-ndjson",
        String::from_iter((0..128).map(line)).into(),
    )?;
    lab.client(UA).publish(&alert("extreme"))?;

    let accepted = lab.client(UA).alert_count()?;
    assert!(
        (2..128).contains(&accepted),
        "{accepted} alerts were accepted"
    );

    lab.wait_until(30, "all accepted alerts", || {
        Ok(lab.client(LT).alert_count()? == accepted)
    })
    .map(drop)
}

#[test]
fn one_token_leaves_quota_and_reserve_for_the_others() -> Result<()> {
    let site = SiteLab::start(1)?;
    site.lab.amend_charter("quota", &["2MiB"])?;
    let script = site.token(UA, "script", "contributor", "green")?;

    for severity in ["minor", "extreme"] {
        let mut count = 0;
        let refusal = loop {
            let response = script.post("/api/v1/alerts", &alert(severity))?;
            if response.status != 201 {
                break response.expect_status(429)?;
            }
            count += 1;
        };

        assert!(count > 10, "only {count} {severity} alerts were accepted");
        assert_eq!(refusal["type"], "urn:vatra:problem:budget-exhausted");
    }

    let officer = site.token(UA, "officer", "contributor", "green")?;
    officer.publish(&alert("minor"))?;
    officer.publish(&alert("extreme"))?;
    site.wait("the audit line", || {
        Ok(site.run(UA, "audit export")?.contains("exceedWriteBudget"))
    })
}
