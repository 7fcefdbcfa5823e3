//! A rolling upgrade to a version with a larger schema. A debug build stands in for the older version.

mod desk;
mod documents;
mod false_pages;
mod fixtures;
mod gateways;
mod load;
mod previous_release;
mod receivers;
mod release;

use std::process::Command;

use anyhow::{Result, ensure};
use chaos_tests::lab::{Client, Lab, LabConfig};
use serde_json::{Value, json};

use crate::erasure::alert;
use crate::recovery::BLOCKLIST;
use crate::verify;

const SECONDS_MAX: u64 = 60;
/// The variable that lists the names which the schema of a node lacks.
const OMITTED: &str = "VATRA_TEST_SCHEMA_WITHOUT";

fn upgrade(lab: &mut Lab, node: usize) -> Result<()> {
    lab.node_mut(node).stop()?;
    lab.node_mut(node).set_environment(OMITTED, "");
    lab.start(node)?;

    lab.wait_until(SECONDS_MAX, "the rebuild", || {
        Ok(lab.node(node).log()?.contains("rebuilt store") && lab.client(node).status().is_ok())
    })
    .map(drop)
}

/// Returns the node's finding `node-outdated` from the doctor, or null.
fn outdated(client: &Client) -> Result<Value> {
    Ok(client.finding("node-outdated")?.unwrap_or_default())
}

#[test]
fn outdated_node_asks_for_an_upgrade_and_passes_verify() -> Result<()> {
    let mut lab = Lab::new(&LabConfig::of(&["UA", "LT"]))?;
    lab.node_mut(1).set_environment(OMITTED, "onset");
    lab.start_all()?;
    ensure!(outdated(lab.client(1))?.is_null());

    let mut newer = alert("New field");
    newer["onset"] = json!("2026-01-05T03:00:00Z");
    newer["tlp"] = json!("amber");
    newer["audience"] = json!(["UA", "LT"]);
    let id = lab.client(0).publish(&newer)?.id;
    let is_listed = |lab: &Lab| anyhow::Ok(outdated(lab.client(1))?["records"] == json!([id]));
    lab.wait_until(SECONDS_MAX, "the finding", || is_listed(&lab))?;
    ensure!(outdated(lab.client(0))?.is_null());

    let low = lab.token(1, "--name low --role operator --tlp green")?;
    let uncleared = outdated(&low)?;
    ensure!(
        uncleared.is_object() && !uncleared.to_string().contains(&id),
        "{uncleared}"
    );

    let report = lab.vatra(verify::arguments(&lab))?.expect_code(0)?.json()?;
    let reason = report["not_compared_reasons"][0].to_string();
    ensure!(reason.contains("different schemas"), "{report}");

    lab.node_mut(1).stop()?;
    let doctor = Command::new(lab.binary())
        .env(OMITTED, "onset")
        .args(["doctor", "--stopped", "--json", "--dir"])
        .arg(lab.node(1).dir())
        .output()?;
    let stopped = String::from_utf8(doctor.stdout)?;
    ensure!(stopped.contains("upgrade this node"), "{stopped}");

    lab.start(1)?;
    lab.wait_until(SECONDS_MAX, "the finding after a restart", || {
        is_listed(&lab)
    })?;
    let status = lab.client(1).status()?;
    ensure!(
        status["issues"].to_string().contains("node-outdated"),
        "{status}"
    );

    upgrade(&mut lab, 1)?;
    lab.wait_until(SECONDS_MAX, "the end of the finding", || {
        Ok(outdated(lab.client(1))?.is_null())
    })
    .map(drop)
}

#[test]
fn rolling_upgrade_adds_field_kind_and_restriction() -> Result<()> {
    let mut lab = Lab::new(&LabConfig::of(&["UA", "LT", "PL"]))?;
    for node in 0..3 {
        lab.node_mut(node)
            .set_environment(OMITTED, "onset,campaign,no-public-reference");
    }
    lab.start_all()?;
    upgrade(&mut lab, 0)?;

    let mut newer = alert("New kind and field");
    newer["kind"] = json!("campaign");
    newer["onset"] = json!("2026-01-05T03:00:00Z");
    let mut restricted = alert("New restriction");
    restricted["handling"] = json!(["no-public-reference"]);
    restricted["indicators"] = json!([{"value": "203.0.113.7"}]);
    let mut plain = alert("Known to all versions");
    plain["indicators"] = json!([{"value": "203.0.113.8"}]);

    let id = lab.client(0).publish(&newer)?.id;
    lab.client(0).publish(&restricted)?;
    lab.client(0).publish(&plain)?;
    let blocks = |lab: &Lab, node, address: &str| {
        anyhow::Ok(lab.client(node).get(BLOCKLIST)?.text.contains(address))
    };

    for node in [1, 2] {
        lab.wait_until(SECONDS_MAX, "the alerts", || {
            Ok(lab.client(node).alert_count()? == 3 && blocks(&lab, node, "203.0.113.8")?)
        })?;
        let old = lab.client(node).alert(&id)?;
        ensure!(old["kind"] != "campaign" && old["onset"].is_null(), "{old}");
        ensure!(
            !blocks(&lab, node, "203.0.113.7")?,
            "an unknown restriction was ignored"
        );

        upgrade(&mut lab, node)?;
        let new = lab.client(node).alert(&id)?;
        ensure!(
            new["kind"] == "campaign" && new["onset"].is_string(),
            "{new}"
        );
        lab.wait_until(SECONDS_MAX, "the complete list", || {
            blocks(&lab, node, "203.0.113.7")
        })?;
    }

    lab.wait_converged(&[0, 1, 2], SECONDS_MAX).map(drop)
}
