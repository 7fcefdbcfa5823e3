//! Sinks and claims across restores, disk replacements and wrong clocks.

use std::process::Command;

use chaos_tests::lab::receiver::Receiver;
use chaos_tests::lab::stream::Start;
use serde_json::{Value, json};

use crate::clocks::set_clock;
use crate::site_lab::{SECONDS_MAX, SiteLab, alert, has_seen};

/// Changes one sink and removes another, restores one node from an earlier backup, and checks that both changes persist.
fn check_restore(size: usize, is_leader: bool, is_new_disk: bool) -> anyhow::Result<()> {
    let mut site = SiteLab::start(size)?;
    let old = Receiver::start()?;
    let new = Receiver::start()?;
    let restored = (site.wait_for_group()? + usize::from(!is_leader)) % size;
    for name in ["moved", "removed"] {
        site.add_sink(site.client(restored), name, &old, "red")?;
    }

    let restore = site.back_up(restored, "backup")?;
    site.add_sink(site.client(restored), "moved", &new, "red")?;
    site.run(restored, "sink remove removed")?;

    for index in 0..size {
        site.wait("the removal", || {
            Ok(site.subscription(index, "removed")?.is_null())
        })?;
    }

    site.while_stopped(restored, |site| {
        site.client(size)
            .publish(&alert("During the restore", "red"))?;
        if is_new_disk {
            site.replace_disk(restored)?;
        }
        site.run(restored, &restore).map(drop)
    })?;
    site.wait_for_group()?;
    site.deliver(&new, "After the restore", "red")?;
    site.wait("the earlier alert", || {
        Ok(has_seen(&new, "During the restore"))
    })?;

    for index in 0..size {
        site.wait("the removal after the restore", || {
            Ok(site.subscription(index, "removed")?.is_null())
        })?;
        assert!(!site.reports(index, "site-state-lost")?);
    }

    assert_eq!(old.count(), 0);
    Ok(())
}

#[test]
fn restoring_only_node_undoes_no_sink_change() -> anyhow::Result<()> {
    check_restore(1, true, false)
}

#[test]
fn restoring_only_voter_on_new_disk_undoes_no_sink_change() -> anyhow::Result<()> {
    check_restore(2, true, true)
}

#[test]
fn restoring_follower_on_new_disk_undoes_no_sink_change() -> anyhow::Result<()> {
    check_restore(3, false, true)
}

#[test]
fn sinks_survive_loss_of_store_and_loss_of_disk_is_reported() -> anyhow::Result<()> {
    let mut site = SiteLab::start(1)?;
    let receiver = Receiver::start()?;
    site.add_sink(site.client(0), "siem", &receiver, "red")?;
    let restore = site.back_up(0, "backup")?;
    site.while_stopped(0, |site| {
        Ok(std::fs::remove_dir_all(site.path(0, "store"))?)
    })?;
    site.deliver(&receiver, "After the loss of the store", "red")?;
    assert!(!site.reports(0, "site-state-lost")?);

    site.while_stopped(0, |site| site.replace_disk(0))?;
    site.wait("the report of the loss", || {
        site.reports(0, "site-state-lost")
    })?;
    assert_eq!(site.client(0).status()?["healthy"], false);

    // The sink in the backup may have been removed since, and no other node can tell.
    site.while_stopped(0, |site| {
        site.replace_disk(0)
            .and_then(|()| site.run(0, &restore).map(drop))
    })?;
    let id = site
        .client(1)
        .publish(&alert("After the loss of the disk", "red"))?
        .id;
    site.wait("the alert", || site.client(0).has_alert(&id))?;
    site.wait_for_group()?;
    assert!(site.reports(0, "sink-needs-approval")? && !has_seen(&receiver, &id));
    site.run(0, "sink resume siem")?;
    site.wait("delivery after approval", || Ok(has_seen(&receiver, &id)))
}

#[test]
fn restore_returns_sinks_after_the_site_has_run_on_empty_disks() -> anyhow::Result<()> {
    let mut site = SiteLab::start(1)?;
    let receiver = Receiver::start()?;
    site.add_sink(site.client(0), "siem", &receiver, "red")?;
    let restore = site.back_up(0, "backup")?;

    site.while_stopped(0, |site| site.replace_disk(0))?;
    site.add_sink(site.client(0), "new", &Receiver::start()?, "green")?;
    site.while_stopped(0, |site| site.run(0, &restore).map(drop))?;
    site.wait_for_group()?;
    site.wait("the pause", || site.reports(0, "sink-needs-approval"))?;
    let new = site.subscription(0, "new")?;
    assert!(!new.is_null() && new["paused"].is_null(), "{new}");

    site.run(0, "sink resume siem")?;
    site.deliver(&receiver, "After the restore", "red")?;
    Ok(())
}

#[test]
fn rollback_of_whole_disk_pauses_sinks() -> anyhow::Result<()> {
    let mut site = SiteLab::start(1)?;
    let receiver = Receiver::start()?;
    let dir = site.lab.node(0).dir().to_owned();
    let snapshot = site.lab.dir().join("snapshot");
    // The peer reveals the rollback only if it has entries that were written after the snapshot.
    let replicate = |site: &SiteLab| {
        site.wait("a link", || Ok(!site.client(0).links_up()?.is_empty()))?;
        let id = site.client(0).publish(&alert("Replicated", "green"))?.id;
        site.wait("the alert", || site.client(1).has_alert(&id))
    };

    site.add_sink(site.client(0), "siem", &receiver, "red")?;
    replicate(&site)?;
    site.while_stopped(0, |_| {
        Ok(Command::new("cp")
            .arg("-a")
            .args([&dir, &snapshot])
            .status()
            .map(drop)?)
    })?;
    site.wait_for_group()?;
    site.run(0, "sink remove siem")?;
    replicate(&site)?;
    replicate(&site)?;

    site.while_stopped(0, |site| {
        site.client(1).publish(&alert("After the removal", "red"))?;
        Ok(std::fs::remove_dir_all(&dir).and_then(|()| std::fs::rename(&snapshot, &dir))?)
    })?;
    site.wait("catch-up", || Ok(site.client(0).alert_count()? == 4))?;
    site.wait("the pause", || site.reports(0, "sink-needs-approval"))?;
    replicate(&site)?;
    assert!(!has_seen(&receiver, "After the removal"));
    Ok(())
}

#[test]
fn isolated_node_with_wrong_clock_cannot_take_over_claim() -> anyhow::Result<()> {
    let mut site = SiteLab::start(1)?;
    let path = format!(
        "/api/v1/alerts/{}/claim",
        site.client(0).publish(&alert("Claimed", "green"))?.id
    );
    site.client(0)
        .post(&path, &json!({"by": "Olena"}))?
        .expect_status(200)?;
    site.lab.node_mut(1).stop()?;

    if set_clock(site.lab.node_mut(0), "+13h") {
        site.while_stopped(0, |_| Ok(()))?;
        site.wait_for_group()?;
        site.client(0)
            .post(&path, &json!({"by": "Taras"}))?
            .expect_status(409)?;
    }
    Ok(())
}

#[test]
fn wrong_clock_cannot_take_over_claim() -> anyhow::Result<()> {
    let mut site = SiteLab::start(2)?;
    let mut claim_with = |clock: &str, first: usize| {
        let id = site.client(0).publish(&alert("Claimed", "green"))?.id;
        site.lab.node_mut(1).stop()?;
        if !set_clock(site.lab.node_mut(1), clock) {
            return Ok(());
        }

        site.lab.start(1)?;
        site.wait_for_group()?;
        site.wait("the alert", || site.client(1).has_alert(&id))?;

        let claim = |index: usize, by| {
            site.client(index)
                .post(&format!("/api/v1/alerts/{id}/claim"), &json!({"by": by}))
        };
        claim(first, "Olena")?.expect_status(200)?;
        claim(1 - first, "Taras")?.expect_status(409).map(drop)
    };
    claim_with("+2d", 0)?;
    claim_with("-2d", 1)
}

#[test]
fn new_subscription_starts_now_after_large_alert() -> anyhow::Result<()> {
    let site = SiteLab::start(1)?;
    let receiver = Receiver::start()?;
    let mut large = alert("Large", "green");
    let indicator = |number| json!({"iid": format!("i{number}"), "type": "domain", "value": format!("{number}.example")});
    large["indicators"] = (0..1_100).map(indicator).collect::<Value>();
    site.client(0).publish(&alert("Old", "green"))?;
    site.client(0).publish(&large)?;
    site.add_sink(site.client(0), "sink", &receiver, "green")?;

    let stream = site.client(0).follow(Start::Query("name=client"))?;
    let id = site.deliver(&receiver, "New", "green")?;
    stream.wait(SECONDS_MAX, "the new alert", |events| {
        events.iter().any(|event| event.subject == id)
    })?;
    assert!(
        stream
            .events()
            .iter()
            .all(|event| event.kind == "vatra.checkpoint" || event.subject == id)
    );
    assert!(receiver.events().iter().all(|event| event["subject"] == id));
    Ok(())
}

#[test]
fn rejected_cancellation_and_erasure_are_retried_until_accepted() -> anyhow::Result<()> {
    let mut site = SiteLab::start(1)?;
    let receiver = Receiver::start()?;
    site.add_sink(site.client(0), "siem", &receiver, "green")?;
    let [cancelled, erased] = [
        site.deliver(&receiver, "First", "green")?,
        site.deliver(&receiver, "Second", "green")?,
    ];

    receiver.respond_with(|body| {
        if body.contains("alert.cancelled") || body.contains("alert.retracted") {
            500
        } else {
            200
        }
    });
    site.client(1)
        .post(&format!("/api/v1/alerts/{cancelled}/cancel"), &json!({}))?
        .expect_status(200)?;
    site.run(1, &format!("erase {erased} --reason mistake"))?;

    let dead_letters = |site: &SiteLab| {
        anyhow::Ok(
            site.subscription(0, "siem")?["sink"]["dead_letters"]
                .as_object()
                .map_or(0, serde_json::Map::len),
        )
    };
    site.wait("two dead letters", || Ok(dead_letters(&site)? == 2))?;
    site.client(0)
        .respond(&cancelled, &json!({"note": "A later event"}))?;
    site.deliver(&receiver, "Not blocked", "green")?;
    site.run(0, "sink discard siem")?;
    site.while_stopped(0, |_| Ok(()))?;
    assert_eq!(dead_letters(&site)?, 2);

    receiver.respond_with(|_| 200);
    let has = |id: &str, kind| {
        receiver
            .events()
            .iter()
            .any(|event| event["subject"] == id && event["type"] == kind)
    };
    site.wait("both notices", || {
        Ok(has(&cancelled, "vatra.alert.cancelled") && has(&erased, "vatra.alert.retracted"))
    })?;
    site.wait("no dead letters", || Ok(dead_letters(&site)? == 0))
}
