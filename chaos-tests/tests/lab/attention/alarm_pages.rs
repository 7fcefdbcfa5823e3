//! What the desk learns of an alarm: its page, with and without `--whole`, and its resolution.

use super::paging::{Gateway, now};
use super::*;

const WEBHOOK: &str = "/api/v1/imports/alertmanager";
const MANUAL: &str = include_str!("../../../../docs/operations/paging.md");
/// The options with which the manual lets a pager receive the text of an alarm.
const RECIPE: &str = "--tlp amber --whole";
/// The same in the manual's site file.
const RECIPE_KEYS: [&str; 2] = ["tlp = \"amber\"", "whole = true"];

#[test]
fn page_names_the_host_only_with_whole_and_resolution_needs_no_acknowledgement() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA"]))?;
    let ua = lab.client(UA);
    let started = now();
    let notify = |host: &str, status: &str| {
        let alarm = json!({
            "status": status, "startsAt": started, "endsAt": now(),
            "labels": {"alertname": "Disk", "severity": "emergency", "instance": host},
            "annotations": {"summary": "A disk is full.", "message": "Backups fail. ".repeat(200)},
        });
        ua.post(WEBHOOK, &json!({"alerts": [alarm]}))?
            .expect_status(200)
    };

    let mut gateway = Gateway::add(&lab, UA, "--tlp amber")?;
    notify("siren-control", "firing")?;
    gateway.wait_for(&lab, "opened", "New severe alert")?;

    let id = text(&wait_for(&lab, ua, &["new"])?[0], "alert");
    acknowledge(ua, &id)?;
    gateway.wait_until_quiet(&lab)?;
    let sent = json!(gateway.events).to_string();
    for secret in ["siren-control", "disk is full", "Backups"] {
        assert!(!sent.contains(secret), "{sent}");
    }

    notify("siren-control", "resolved")?;
    assert_eq!(ua.alert(&id)?["status"], "resolved");
    assert_eq!(items(ua, "attention")?, [""; 0]);

    let recipe = MANUAL
        .split("```")
        .find(|block| block.contains("preset = \"ntfy\""));
    assert!(recipe.is_some_and(|block| RECIPE_KEYS.iter().all(|key| block.contains(key))));

    lab.json(UA, "sink remove pager")?;
    let mut gateway = Gateway::add(&lab, UA, RECIPE)?;
    notify("build-cache", "firing")?;
    gateway.wait_for(&lab, "opened", "build-cache]\n> Backups fail.")?;
    Ok(())
}
