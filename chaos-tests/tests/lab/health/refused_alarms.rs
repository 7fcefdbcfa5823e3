//! Notifications from Alertmanager that a site refuses, and tokens that are about to expire.

use std::fs;

use anyhow::{Context, Result, ensure};
use chaos_tests::lab::Client;
use chaos_tests::lab::receiver::Receiver;
use serde_json::json;
use vatra_protocol::WallMs;

use super::{add_pager, deliverer, wait_for_site_items};
use crate::site_lab::{SiteLab, has_seen};

/// Sends a notification of `group`, and returns the status of the response.
pub(super) fn notify(client: &Client, group: &str) -> Result<u16> {
    let alarm = json!({"status": "firing", "labels": {"alertname": group, "severity": "warning"}, "startsAt": "2020-01-01T00:00:00Z"});
    let body = json!({"alerts": [alarm], "groupKey": group});
    Ok(client.post("/api/v1/imports/alertmanager", &body)?.status)
}

/// Gives the token that was last added to `node` a lifetime from `created` to `expires`, and reloads the node.
fn set_lifetime(site: &SiteLab, node: usize, created: &str, expires: &str) -> Result<()> {
    let path = site.path(node, "tokens.toml");
    let tokens = fs::read_to_string(&path)?;
    let (start, _) = tokens.rsplit_once("created = ").context("no token")?;

    fs::write(
        path,
        format!("{start}created = \"{created}\"\nexpires = \"{expires}\"\n"),
    )?;
    site.run(node, "node reload").map(drop)
}

pub(super) fn expire(site: &SiteLab, node: usize) -> Result<()> {
    set_lifetime(site, node, "2020-01-01T00:00:00Z", "2021-01-01T00:00:00Z")
}

fn has_expiry_warning(site: &SiteLab) -> Result<bool> {
    let metrics = site.client(0).metrics()?;
    Ok(metrics.contains(r#"vatra_finding{code="token-expiry",severity="warning"} 1"#))
}

#[test]
fn refusal_at_a_sibling_pages_until_the_alarms_are_accepted_at_any_node() -> Result<()> {
    let site = SiteLab::start(2)?;
    let pager = Receiver::start()?;
    add_pager(&site, site.client(0), &pager)?;
    let paging = deliverer(&site, "pager")?;
    let other = 1 - paging;

    let clients = site.token_on(&[paging, other], "monitoring", "alarm-sender", "amber")?;
    assert_eq!(notify(&clients[0], "Disk")?, 200);
    expire(&site, other)?;

    // Like Alertmanager, this retries. The other node may not have heard of the delivery yet.
    site.wait("the page", || {
        ensure!(notify(&clients[1], "Disk")? == 401);
        Ok(has_seen(&pager, "the token has expired"))
    })?;
    wait_for_site_items(&site, &["feed_failed"])?;

    assert_eq!(notify(&clients[0], "Disk")?, 200);
    site.wait("the end of the page", || {
        Ok(has_seen(&pager, "attention.closed") && !site.reports(other, "alarms-refused")?)
    })
}

#[test]
fn delivery_and_refusal_survive_a_crash_until_the_token_is_removed() -> Result<()> {
    let mut site = SiteLab::start(1)?;
    let crash = |site: &mut SiteLab| -> Result<()> {
        site.lab.node_mut(0).kill()?;
        site.lab.start(0).map(drop)
    };

    // The key of an item cannot contain this name.
    let monitoring = site.token(0, "мережа=1", "contributor", "amber")?;
    assert_eq!(notify(&monitoring, "Disk")?, 200);
    crash(&mut site)?;

    expire(&site, 0)?;
    assert_eq!(notify(&monitoring, "Disk")?, 401);
    crash(&mut site)?;

    let attention = site.client(0).read("/api/v1/attention")?;
    let items = attention["items"].as_array().context("no items")?;
    let item = items.iter().find(|item| item["kind"] == "feed_failed");
    let item = item.context("the item is missing directly after the start")?;
    assert_eq!(item["urgent"], true);
    site.client(0)
        .post("/api/v1/attention/clear", &json!({"keys": [item["key"]]}))?
        .expect_status(200)?;

    site.run(0, "token remove мережа=1")?;
    site.wait("the end of the finding", || {
        Ok(!site.reports(0, "alarms-refused")?)
    })?;
    assert_eq!(notify(&monitoring, "Disk")?, 401);
    assert!(!site.reports(0, "alarms-refused")?);
    Ok(())
}

#[test]
fn only_a_token_in_use_gets_a_warning_about_its_expiry() -> Result<()> {
    let site = SiteLab::start(1)?;
    let now = site.client(0).read("/api/v1/doctor")?["at"].take();
    let now: WallMs = serde_json::from_value(now)?;
    let day = |number: u64| WallMs(now.0 - 100 * 86_400_000 + number * 86_400_000).to_string();

    let collector = site.token(0, "collector", "subscriber", "green")?;
    set_lifetime(&site, 0, &day(0), &day(105))?;
    assert!(site.reports(0, "token-expiry")? && !has_expiry_warning(&site)?);
    collector.read("/api/v1/me")?;
    site.wait("the warning", || has_expiry_warning(&site))?;

    set_lifetime(&site, 0, &day(90), &day(105))?;
    assert!(!site.reports(0, "token-expiry")?);

    let late = site.token(0, "late", "subscriber", "green")?;
    expire(&site, 0)?;
    assert!(!has_expiry_warning(&site)?);
    late.get("/api/v1/me")?.expect_status(401)?;
    site.wait("the warning after the expiry", || has_expiry_warning(&site))
}
