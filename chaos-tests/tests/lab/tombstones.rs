//! Repeated imports of items whose alerts have been pruned or erased.

use std::fs;

use anyhow::Result;
use chaos_tests::lab::{Lab, LabConfig};
use serde_json::json;

use crate::erasure::alert;

#[test]
fn import_skips_ended_and_erased_items_until_they_are_republished() -> Result<()> {
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let drafts = ["cancelled", "erased", "active"].map(|name| {
        let mut draft = alert(name);
        draft["external_id"] = json!(format!("feed:{name}"));
        draft["audience"] = json!(["LT"]);
        draft
    });
    let ids = drafts
        .iter()
        .map(|draft| Ok(lab.client(0).publish(draft)?.id))
        .collect::<Result<Vec<_>>>()?;

    let feed = lab.dir().join("feed.ndjson");
    let item = lab.dir().join("item.json");
    fs::write(
        &feed,
        drafts
            .iter()
            .map(|draft| format!("{draft}\n"))
            .collect::<String>(),
    )?;
    fs::write(&item, drafts[0].to_string())?;
    lab.client(0)
        .post(&format!("/api/v1/alerts/{}/cancel", ids[0]), &json!({}))?
        .expect_status(200)?;

    lab.json(0, &format!("erase {} --reason personal", ids[1]))?;
    lab.amend_charter("retention", &["1s"])?;
    lab.wait_until(60, "pruning", || {
        Ok(!lab.client(0).has_alert(&ids[0])? && !lab.client(1).has_alert(&ids[0])?)
    })?;
    lab.node_mut(0).stop()?;
    lab.json(0, "fsck")?;
    lab.start(0)?;

    let import = format!("alert import {} --to LT", feed.display());
    let summary = lab.json(0, &import)?;
    assert_eq!(
        [&summary["new"], &summary["skipped"], &summary["rejected"]],
        [0, 2, 0],
        "{summary}"
    );
    let problem = lab
        .client(0)
        .post("/api/v1/alerts", &drafts[0])?
        .expect_status(409)?;
    assert_eq!(
        [&problem["type"], &problem["field"]],
        ["urn:vatra:problem:gone", "external_id"]
    );

    lab.client(0)
        .post("/api/v1/alerts?republish=true", &drafts[1])?
        .expect_status(409)?;
    lab.json(
        0,
        &format!("alert publish --republish --file {}", item.display()),
    )?;
    lab.wait_alert(1, &ids[0], 30)?;
    assert_eq!(lab.client(1).alert(&ids[0])?["status"], "active");
    assert_eq!(lab.json(0, &import)?["skipped"], 1);
    Ok(())
}
