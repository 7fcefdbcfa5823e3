//! Relay-only nodes: conversion, and their lack of authority in their site.

use anyhow::Result;
use chaos_tests::lab::elements;
use chaos_tests::lab::receiver::Receiver;
use serde_json::json;

use crate::revocations::try_stolen_node;
use crate::site_lab::{SiteLab, alert, has_seen, put_sink};

const FOREIGN: usize = 2;

#[test]
fn relay_follows_the_policy_of_its_site_and_cannot_change_it() -> Result<()> {
    let mut site = SiteLab::start(2)?;
    let relay = site.wait_for_group()?;
    let reader = 1 - relay;
    let siem = Receiver::start()?;
    let wallboard = Receiver::start()?;
    site.add_sink(site.client(reader), "siem", &siem, "red")?;
    site.make_relay_only(relay)?;

    assert!(site.subscription(relay, "siem")?.is_null());
    put_sink(site.client(relay), "siem", &wallboard, "amber")?.expect_status(403)?;
    site.client(relay)
        .post("/api/v1/quarantine/add", &json!({"origin": "LT"}))?
        .expect_status(403)?;

    // A sink of the same name at the relay is another sink.
    site.add_sink(site.client(relay), "siem", &wallboard, "green")?;
    site.deliver(&siem, "Sealed", "red")?;
    site.deliver(&wallboard, "Public", "green")?;
    assert!(!has_seen(&wallboard, "Sealed"));

    let own = site.token_on(&[relay, reader], "own", "contributor", "green")?;
    let warnings = site.remove_token_partially(relay, "own")?;
    assert!(
        warnings.contains("cannot revoke for its site"),
        "{warnings}"
    );
    own[0].get("/api/v1/me")?.expect_status(401)?;

    let script = site.token_on(&[relay, reader], "script", "contributor", "green")?;
    site.while_stopped(relay, |site| {
        site.run(reader, "token remove script").map(drop)
    })?;
    site.wait("the revocation at the relay", || {
        Ok(script[0].get("/api/v1/me")?.status == 401)
    })?;
    own[1].read("/api/v1/me")?;

    site.run(reader, "quarantine add LT")?;
    site.wait("the quarantine at the relay", || {
        site.reports(relay, "origin-quarantined")
    })?;

    // The relay is stolen. Its member revokes it, and retracts what the thief has forged.
    let forged = site.client(relay).publish(&alert("Forged", "green"))?;
    let is_shown = |index| site.client(index).has_alert(&forged.id);
    site.wait("the forged alert", || {
        Ok(is_shown(reader)? && is_shown(FOREIGN)?)
    })?;
    site.lab.node_mut(relay).stop()?;

    let name = site.lab.node(relay).name();
    let keep = format!("--keep {}:none", forged.log);
    site.run(reader, &format!("node revoke {name} --member KEYS {keep}"))?;
    site.wait("the retraction", || {
        Ok(!site.client(FOREIGN).has_alert(&forged.id)?)
    })?;
    try_stolen_node(&mut site.lab, relay, FOREIGN)
}

#[test]
fn converted_node_opens_no_earlier_backup() -> Result<()> {
    let mut site = SiteLab::start(2)?;
    let sealed = site.client(FOREIGN).publish(&alert("Sealed", "red"))?.id;
    let own = site.client(0).publish(&alert("Own", "green"))?.id;
    site.wait("the sealed alert", || site.client(0).has_alert(&sealed))?;

    let first = site.back_up(0, "first")?;
    site.while_stopped(0, |site| {
        site.run(0, "node rotate-key --member KEYS --force")
            .map(drop)
    })?;
    let second = site.back_up(0, "second")?;

    site.make_relay_only(0)?;
    assert!(site.client(0).has_alert(&own)? && !site.client(0).has_alert(&sealed)?);
    assert!(site.run(0, "node key add KEYS/sealing.key").is_err());

    site.lab.node_mut(0).stop()?;
    for restore in [first, second] {
        let refusal = site.lab.cli(0).run(restore.split(' '))?.stderr;
        assert!(
            refusal.contains("not encrypted to this node's key"),
            "{refusal}"
        );
    }
    site.run(0, "fsck").map(drop)
}

#[test]
fn alert_that_only_a_relay_has_is_not_delivered() -> Result<()> {
    let mut site = SiteLab::start(2)?;
    site.make_relay_only(1)?;
    site.lab.node_mut(0).stop()?;

    let sender = site.client(FOREIGN);
    sender.publish(&alert("Sealed", "red"))?;
    site.wait("the report of the relay", || {
        let mesh = sender.read("/api/v1/mesh")?;
        let mut nodes = elements(&mesh["nodes"]);
        Ok(nodes.any(|it| it["member"] == "UA" && it["missing_entries"] == 0))
    })?;

    let duty = sender.read("/api/v1/duty")?;
    assert_eq!(duty["incidents"][0]["missing"], json!(["UA"]), "{duty}");
    Ok(())
}
