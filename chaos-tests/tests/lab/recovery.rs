//! What a restored node keeps and serves, and erasures that must always remain possible.

use std::fs;

use anyhow::{Result, ensure};
use chaos_tests::lab::{Lab, LabConfig, Start, elements, text};
use serde_json::json;

use crate::deletion::has_event;
use crate::erasure::alert;

const SECONDS_MAX: u64 = 60;
pub(crate) const BLOCKLIST: &str = "/feeds/indicators/ip.txt";

test_each_engine!(restore_keeps_unsent_alerts);

fn restore_keeps_unsent_alerts(engine: &'static str) -> Result<()> {
    let mut lab = Lab::new(&LabConfig::of(&["UA", "LT"]).with_engine(engine))?;
    let backup = lab.dir().join("backup.age").display().to_string();
    lab.start(0)?;
    let older = lab.client(0).publish(&alert("In the backup"))?.id;
    lab.json(0, &format!("node backup --to {backup}"))?;
    let unsent = lab.client(0).publish(&alert("Not in the backup"))?.id;
    lab.node_mut(0).kill()?;

    lab.json(0, &format!("node restore --from {backup}"))?;
    lab.start_all()?;

    lab.wait_alert_count(2, SECONDS_MAX)?;
    lab.check_everywhere(&[older, unsent])
}

#[test]
fn recovering_node_withholds_feeds_until_catch_up_or_override() -> Result<()> {
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let mut draft = alert("Command server");
    draft["indicators"] = json!([{"value": "203.0.113.7"}]);
    lab.client(1).publish(&draft)?;
    lab.wait_alert_count(1, SECONDS_MAX)?;

    for is_overridden in [false, true] {
        lab.node_mut(1).stop()?;
        lab.node_mut(0).stop()?;
        fs::remove_dir_all(lab.node(0).dir().join("store"))?;
        lab.start(0)?;
        let id = lab
            .client(0)
            .publish(&alert("Written while recovering"))?
            .id;

        // A restart does not end the recovery.
        lab.node_mut(0).kill()?;
        lab.start(0)?;
        lab.client(0).get(BLOCKLIST)?.expect_status(503)?;
        ensure!(lab.client(0).has_alert(&id)?);
        ensure!(lab.client(0).finding("recovering")?.is_some());

        if is_overridden {
            lab.json(0, "node end-recovery")?;
        } else {
            lab.start(1)?;
        }
        lab.wait_until(SECONDS_MAX, "the blocklist", || {
            let list = lab.client(0).get(BLOCKLIST)?;
            ensure!(
                list.status != 200 || is_overridden || list.text.contains("203.0.113.7"),
                "an incomplete list was served"
            );
            Ok(list.status == 200)
        })?;
    }

    Ok(())
}

#[test]
fn charter_erases_contacts_of_removed_member() -> Result<()> {
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT", "PL"]))?;
    let kept = lab.client(2).publish(&alert("It stays"))?.id;
    let contact = lab
        .client(2)
        .post("/api/v1/contacts", &json!({"name": "Duty officer"}))?
        .expect_status(201)?;
    let path = format!("/api/v1/contacts/{}", text(&contact, "id"));
    lab.wait_converged(&[0, 1, 2], SECONDS_MAX)?;
    lab.node_mut(2).stop()?;

    let draft = lab.dir().join("draft").display().to_string();
    let amend = |change: &str| -> Result<()> {
        let epoch = lab.client(1).status()?["charter_epoch"].take();
        lab.json(0, &format!("charter new --out {draft}"))?;
        lab.json(0, &format!("charter {change} {draft} PL"))?;
        for member in ["ua", "lt"] {
            lab.json(
                0,
                &format!("charter sign {draft} --member {}", lab.keys_of(member)),
            )?;
        }

        lab.json(0, &format!("charter apply {draft}"))?;
        fs::remove_file(&draft)?;
        lab.wait_until(SECONDS_MAX, "the new epoch", || {
            Ok(lab.client(1).status()?["charter_epoch"] != epoch)
        })
        .map(drop)
    };
    amend("remove")?;
    lab.client(1).read(&path)?;
    amend("erase-contacts")?;

    for node in [0, 1] {
        lab.wait_until(SECONDS_MAX, "the erasure", || {
            Ok(lab.client(node).get(&path)?.status == 404)
        })?;
        ensure!(lab.client(node).has_alert(&kept)?);
    }
    lab.wait_converged(&[0, 1], SECONDS_MAX).map(drop)
}

#[test]
fn rebuild_keeps_withdrawals_for_consumers_that_missed_them() -> Result<()> {
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT", "PL"]))?;
    let erased = lab.client(1).publish(&alert("Home address"))?.id;
    let forged = lab.client(2).publish(&alert("Forged outage"))?.id;
    lab.wait_alert_count(2, SECONDS_MAX)?;
    lab.node_mut(2).stop()?;

    let logs = lab.client(0).read("/api/v1/logs")?;
    let mut revoke = format!("node revoke pl-1 --member {}", lab.keys_of("pl"));
    for log in elements(&logs["logs"]).filter(|log| log["member"] == "PL") {
        revoke += &format!(" --keep {}:none", text(log, "log"));
    }
    let preview = lab
        .cli(0)
        .run(revoke.split(' ').chain(["--dry-run"]))?
        .expect_code(0)?;
    ensure!(
        format!("{preview:?}").contains("Forged outage"),
        "{preview:?}"
    );

    lab.json(0, &revoke)?;
    lab.json(
        1,
        &format!(
            "erase {erased} --reason personal --now --member {}",
            lab.keys_of("lt")
        ),
    )?;
    lab.wait_until(SECONDS_MAX, "the deletion", || {
        Ok(lab.node(0).log()?.contains("compacted store"))
    })?;

    lab.node_mut(0).stop()?;
    lab.json(0, "node rebuild")?;
    lab.json(0, "fsck")?;
    lab.start(0)?;

    let stream = lab.client(0).follow(Start::First)?;
    stream.wait(SECONDS_MAX, "both retractions", |events| {
        [&erased, &forged]
            .iter()
            .all(|id| has_event(events, "vatra.alert.retracted", id))
    })?;
    let feed = lab.client(0).get("/feeds/misp/manifest.json")?.text;
    ensure!(
        feed.contains("Erased by its owner") && feed.contains("key was revoked"),
        "{feed}"
    );
    Ok(())
}
