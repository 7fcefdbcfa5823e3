//! What receivers and operators are left with after a sink has moved between the nodes of a site.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use chaos_tests::lab::faults::FailingCalls;
use chaos_tests::lab::receiver::Receiver;
use chaos_tests::lab::{elements, text};
use chaos_tests::prerequisites::has_programs;
use serde_json::{Value, json};

use super::{add_pager, deliverer};
use crate::site_lab::{SiteLab, alert, has_seen};

/// Has the first node acknowledge a new alert of LT, and returns its ID once every node has the response.
fn acknowledged_alert(site: &SiteLab) -> Result<String> {
    let id = site
        .client(site.size)
        .publish(&alert("Mistake", "green"))?
        .id;
    site.wait("the alert", || site.client(0).has_alert(&id))?;
    site.client(0)
        .respond(&id, &json!({"acknowledged": {"by": "desk"}}))?;

    for node in 0..=site.size {
        site.wait("the acknowledgement", || {
            Ok(site.client(node).alert(&id)?["responses"]["UA"].is_object())
        })?;
    }
    Ok(id)
}

fn erase(site: &SiteLab, id: &str) -> Result<()> {
    let path = format!("/api/v1/erasures/{id}");
    let response = site
        .client(site.size)
        .post(&path, &json!({"reason": "test"}))?;
    response.expect_status(200).map(drop)
}

fn removals(site: &SiteLab, node: usize) -> Result<Vec<Value>> {
    let attention = site.client(node).read("/api/v1/attention")?;
    let items = elements(&attention["items"]);
    Ok(items
        .filter(|it| it["kind"] == "removed")
        .cloned()
        .collect())
}

/// Cuts all links of `node`, which still reaches the receivers.
fn isolate(site: &SiteLab, node: usize) -> Result<()> {
    site.run(node, "link cut all --for 5m --reason test")
        .map(drop)
}

#[test]
fn failure_of_an_isolated_standby_ends_with_its_isolation() -> Result<()> {
    if !has_programs(&["strace"]) {
        return Ok(());
    }

    let site = SiteLab::start(3)?;
    let pager = Receiver::start()?;
    add_pager(&site, site.client(0), &pager)?;
    let standby = (deliverer(&site, "pager")? + 1) % site.size;

    let pid = site.lab.node(standby).pid().unwrap_or_default();
    let Ok(lost_route) = FailingCalls::begin(pid, "connect", "error=ENETUNREACH") else {
        chaos_tests::prerequisites::skip("strace cannot attach");
        return Ok(());
    };
    isolate(&site, standby)?;
    site.client(standby).publish(&alert("Unsent", "green"))?;
    site.wait("the failure", || site.reports(standby, "pager-stopped"))?;

    drop(lost_route);
    site.client(standby).heal()?;
    site.wait_for_group()?;
    site.wait("the failure to end", || {
        let mut cursors = BTreeSet::new();
        for node in 0..site.size {
            ensure!(
                !site.reports(node, "pager-stopped")?,
                "node {node} reports it"
            );
            cursors.insert(text(&site.subscription(node, "pager")?, "at"));
        }
        Ok(cursors.len() == 1)
    })
}

#[test]
fn page_of_an_isolated_node_closes_after_its_crash() -> Result<()> {
    let mut site = SiteLab::start(3)?;
    let pager = Receiver::start()?;
    add_pager(&site, site.client(0), &pager)?;
    let standby = (deliverer(&site, "pager")? + 1) % site.size;

    isolate(&site, standby)?;
    site.client(standby).publish(&alert("Unsent", "green"))?;
    site.wait("the page", || Ok(has_seen(&pager, "attention.opened")))?;
    let subject = text(&pager.events()[0], "subject");

    // The siblings write their report more often, so theirs is the one that survives.
    for number in 0..3 {
        site.deliver(&pager, &format!("Warning {number}."), "green")?;
    }
    site.lab.node_mut(standby).kill()?;
    site.lab.start(standby)?;
    site.client(standby).heal()?;

    site.wait("the closing", || {
        let last = pager
            .events()
            .into_iter()
            .rfind(|it| it["subject"] == subject);
        Ok(last.is_some_and(|event| event["data"]["action"] == "closed"))
    })
}

#[test]
fn cleared_removal_stays_cleared_at_a_node_that_returns_or_has_a_new_disk() -> Result<()> {
    let mut site = SiteLab::start(3)?;
    let id = acknowledged_alert(&site)?;
    site.lab.node_mut(2).stop()?;
    erase(&site, &id)?;

    site.wait("the item", || Ok(!removals(&site, 0)?.is_empty()))?;
    site.run(0, "duty clear")?;
    let last = site.client(0).publish(&alert("Last", "green"))?.id;

    site.lab.start(2)?;
    site.while_stopped(1, |site| site.replace_disk(1))?;
    for node in 0..site.size {
        site.wait("the node to catch up", || {
            let client = site.client(node);
            Ok(client.has_alert(&last)? && client.digest()? == site.client(0).digest()?)
        })?;
        assert_eq!(removals(&site, node)?, Vec::<Value>::new(), "node {node}");
    }
    Ok(())
}

#[test]
fn every_quarantine_is_a_new_removal() -> Result<()> {
    let site = SiteLab::start(1)?;
    let id = acknowledged_alert(&site)?;

    for _ in 0..2 {
        site.run(0, "quarantine add LT --since 1h --reason test")?;
        site.wait("the item", || Ok(!removals(&site, 0)?.is_empty()))?;
        site.run(0, "duty clear")?;
        site.wait("the clearing", || Ok(removals(&site, 0)?.is_empty()))?;

        site.run(0, "quarantine release LT")?;
        site.wait("the alert", || site.client(0).has_alert(&id))?;
    }
    Ok(())
}
