//! A rolling upgrade to a version with a larger schema. A debug build stands in for the older version.

use anyhow::{Result, ensure};
use chaos_tests::lab::{Lab, LabConfig};
use serde_json::json;

use crate::erasure::alert;
use crate::recovery::BLOCKLIST;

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
