//! Two-phase deletion on real nodes: hiding, the grace period, restoration by a revocation, and confirmation.

use std::time::UNIX_EPOCH;

use anyhow::{Result, ensure};
use chaos_tests::lab::{Event, Lab, LabConfig, Start};
use serde_json::json;
use vatra_config::NodeConfig;
use vatra_protocol::WallMs;
use vatra_runtime::maintenance;

use crate::erasure::alert;

const SECONDS_MAX: u64 = 30;

pub(crate) fn has_event(events: &[Event], kind: &str, id: &str) -> bool {
    events
        .iter()
        .any(|event| event.kind == kind && event.subject == id)
}

/// Fails if any read path of `node` returns the alert `id` or the text `marker`.
fn check_invisible(lab: &Lab, node: usize, id: &str, marker: &str) -> Result<()> {
    let client = lab.client(node);
    for path in [
        "",
        "/history",
        "/indicators",
        "/reach",
        "/comments",
        "/related",
        "/attachments",
    ] {
        client
            .get(&format!("/api/v1/alerts/{id}{path}"))?
            .expect_status(404)?;
    }

    let search = format!("/api/v1/alerts?text={marker}");
    let misp = "/feeds/misp/manifest.json";
    for path in [
        "/api/v1/alerts",
        &search,
        "/api/v1/board",
        "/api/v1/claims",
        misp,
    ] {
        let body = client.read(path)?.to_string();
        ensure!(!body.contains(marker), "{path} returns {body}");
    }

    let replay = client.follow(Start::First)?;
    replay.wait(SECONDS_MAX, "the retraction", |events| {
        has_event(events, "vatra.alert.retracted", id)
    })?;
    ensure!(
        !format!("{:?}", replay.events()).contains(marker),
        "the stream replays the record"
    );
    Ok(())
}

#[test]
fn revocation_restores_erased_records_with_events() -> Result<()> {
    let ua = 0;
    let stolen = 1;
    let lt = 2;
    let mut lab = Lab::new(&LabConfig::of(&["UA", "LT"]).with_site_size(2))?;
    for node in [ua, stolen, lt] {
        lab.start(node)?;
    }
    let id = lab.client(ua).publish(&alert("Substation"))?.id;
    lab.client(stolen).publish(&alert("Other"))?;
    lab.wait_alert(lt, &id, SECONDS_MAX)?;
    lab.client(lt)
        .respond(&id, &json!({"note": "Substation checked"}))?;
    lab.wait_converged(&[ua, stolen, lt], SECONDS_MAX)?;

    // The stolen node reaches LT before its revocation does.
    for node in [stolen, lt] {
        lab.node_mut(node).stop()?;
    }
    lab.json(
        ua,
        &format!(
            "node revoke {} --member {}",
            lab.node(stolen).name(),
            lab.keys_of("ua")
        ),
    )?;
    lab.node_mut(ua).stop()?;
    for node in [lt, stolen] {
        lab.start(node)?;
    }

    let erasure = lab.json(stolen, &format!("erase {id} --reason forged"))?;
    ensure!(
        erasure["deletion"]["deleted"] == false
            && erasure["deletion"]["grace_remaining_seconds"] == 604_800
    );

    lab.wait_until(SECONDS_MAX, "the erasure at LT", || {
        Ok(!lab.client(lt).has_alert(&id)?)
    })?;
    check_invisible(&lab, lt, &id, "Substation")?;
    lab.node_mut(stolen).stop()?;

    // A rebuild neither shows the hidden record nor loses its bytes.
    lab.node_mut(lt).stop()?;
    let now = WallMs(u64::try_from(UNIX_EPOCH.elapsed()?.as_millis())?);
    maintenance::rebuild(
        &NodeConfig::load(lab.node(lt).dir())?,
        maintenance::Reading::Engine,
        now,
        &mut |_, _| (),
    )?;
    lab.start(lt)?;
    ensure!(!lab.client(lt).has_alert(&id)?);

    let events = lab.client(lt).follow(Start::Now)?;
    lab.start(ua)?;
    events.wait(SECONDS_MAX, "the restoration", |events| {
        has_event(events, "vatra.alert.created", &id)
            && has_event(events, "vatra.alert.updated", &id)
    })?;
    lab.wait_converged(&[ua, lt], SECONDS_MAX)?;
    ensure!(
        lab.client(lt)
            .alert(&id)?
            .to_string()
            .contains("Substation checked")
    );
    lab.node_mut(lt).stop()?;
    lab.json(lt, "fsck").map(drop)
}

#[test]
fn immediate_deletion_needs_root_key_of_owner() -> Result<()> {
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let id = lab.client(0).publish(&alert("Dispatcher"))?.id;
    lab.wait_alert_count(1, SECONDS_MAX)?;
    lab.client(1)
        .respond(&id, &json!({"note": "We know the dispatcher"}))?;
    // A note has a grace period of its own, which must not delay the deletion of the response.
    lab.json(1, &format!("duty note Voicemail --alert {id}"))?;
    let ua = lab.keys_of("ua");
    let lt = lab.keys_of("lt");
    let erase = |keys: &str| format!("erase {id} --reason personal --now --member {keys}");
    lab.cli(0)
        .run(["erase", &id, "--reason", "personal", "--now"])?
        .expect_code(2)?;
    lab.cli(0).run(erase(&lt).split(' '))?.expect_code(1)?;
    ensure!(lab.client(0).has_alert(&id)?);

    // Members confirm the hiding, whatever the state of the deletion.
    let statements =
        lab.json(0, &format!("erase {id} --reason personal"))?["deletion"]["statements"].take();
    let status = |node| lab.json(node, &format!("erase status {id}"));
    lab.wait_until(SECONDS_MAX, "both confirmations", || {
        Ok(status(0)?["confirmed"] == 2)
    })?;
    let forged = json!({"statements": statements, "signature": "00".repeat(64)});
    lab.client(0)
        .post(&format!("/api/v1/erasures/{id}/delete"), &forged)?
        .expect_status(422)?;
    ensure!(status(1)?["deletion"]["stored_changes_of"] == json!(["LT", "UA"]));

    // The key that signed the erasure need not be the node's current one.
    lab.node_mut(0).stop()?;
    lab.json(0, &format!("node rotate-key --member {ua}"))?;
    lab.start(0)?;
    lab.json(0, &erase(&ua))?;
    let is_deleted = |node| {
        lab.json(node, &format!("erase status {id}"))
            .map(|status| status["deletion"]["deleted"] == true)
    };
    lab.wait_until(SECONDS_MAX, "the deletion, including the response", || {
        Ok(is_deleted(0)? && is_deleted(1)?)
    })
    .map(drop)
}

#[test]
fn member_that_returns_after_pruning_gets_event_and_confirms_deletion() -> Result<()> {
    let ua = 0;
    let pl = 2;
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT", "PL"]))?;
    let id = lab.client(ua).publish(&alert("Substation"))?.id;
    lab.wait_alert_count(1, SECONDS_MAX)?;
    lab.node_mut(pl).stop()?;
    lab.client(ua)
        .post(&format!("/api/v1/alerts/{id}/resolve"), &json!({}))?
        .expect_status(200)?;
    lab.amend_charter("grace", &["1s"])?;
    lab.amend_charter("retention", &["1s", "--waive", "PL"])?;

    // Wait until no peer has the resolution any more.
    for node in [ua, 1] {
        lab.wait_until(SECONDS_MAX, "the deletion", || {
            let replay = lab.client(node).read("/feeds/misp/manifest.json")?;
            Ok(replay.as_object().is_some_and(|events| events.is_empty()))
        })?;
        ensure!(lab.client(node).finding("deletion-suspended")?.is_none());
    }

    lab.start(pl)?;
    lab.wait_until(SECONDS_MAX, "the finding", || {
        Ok(lab.client(pl).finding("deletion-suspended")?.is_some())
    })?;
    ensure!(
        lab.client(pl)
            .finding("deletion-suspended")?
            .is_some_and(|finding| finding["severity"] == "critical")
    );
    check_invisible(&lab, pl, &id, "Substation")?;
    let suspended = lab.json(pl, "erase confirm --dry-run")?;
    ensure!(
        suspended["suspended"][0]["records"] == 1 && lab.json(pl, "erase confirm")? == suspended,
        "{suspended}"
    );
    ensure!(lab.client(pl).finding("deletion-suspended")?.is_none());
    Ok(())
}
