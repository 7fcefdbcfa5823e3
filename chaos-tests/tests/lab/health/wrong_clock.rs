//! A wrong clock never silences the pager. The matrix has the faults that must outlast the grace period.

use anyhow::{Result, ensure};
use chaos_tests::lab::receiver::Receiver;
use chaos_tests::lab::{Lab, LabConfig};
use serde_json::{Value, json};
use vatra_runtime::clock::wall;

use super::{add_pager, deliverer};
use crate::clock_faults::{set_offset, use_cached_clock};
use crate::site_lab::{SiteLab, alert, has_seen};

const HOUR_MS: u64 = 3_600_000;

pub(super) fn valid_for_an_hour(title: &str) -> Value {
    let mut alert = alert(title, "green");
    alert["expires"] = json!(wall().plus(HOUR_MS));
    alert
}

/// Starts a site of `size` nodes whose clocks have an adjustable `offset`, and one node of another member. Returns `None`
/// if libfaketime is not installed.
pub(super) fn start_site(size: usize, offset: &str) -> Result<Option<SiteLab>> {
    let mut lab = Lab::new(&LabConfig::of(&["UA", "LT"]).with_site_size(size))?;
    for index in 0..size {
        if !use_cached_clock(&mut lab, index)? {
            return Ok(None);
        }
        set_offset(&lab, index, offset)?;
    }

    for index in 0..=size {
        lab.start(index)?;
    }
    SiteLab::form_group(lab, size).map(Some)
}

/// Checks a site that has paged about the clock of the node `victim`, and that the page closes with the correction.
pub(super) fn check_and_correct(site: &SiteLab, victim: usize, pager: &Receiver) -> Result<()> {
    ensure!(!has_seen(pager, "attention.closed"), "a page was closed");

    let active = site.client(victim).get("/api/v1/alerts?status=active")?;
    ensure!(active.text.contains("Before"), "a valid alert has expired");
    ensure!(
        !site.reports(site.size, "clock")?,
        "LT blames its own clock"
    );

    site.wait("the best node to page", || {
        Ok(site.size == 1 || deliverer(site, "pager")? != victim)
    })?;

    set_offset(&site.lab, victim, "+0")?;
    site.wait("the page to close", || {
        Ok(has_seen(pager, "attention.closed"))
    })
}

#[test]
fn correction_of_a_clock_that_differs_from_a_sibling_pages_nobody() -> Result<()> {
    let Some(mut site) = start_site(2, "+0")? else {
        return Ok(());
    };
    let pager = Receiver::start()?;
    add_pager(&site, site.client(0), &pager)?;

    // With one other member, neither sibling is suspect, and both see only that they differ.
    site.while_stopped(0, |site| set_offset(&site.lab, 0, "-3h"))?;
    site.wait("the difference", || site.reports(0, "clock"))?;
    site.wait("the published finding", || {
        let metrics = site.client(0).metrics()?;
        Ok(metrics.contains(r#"vatra_finding{code="clock""#))
    })?;

    set_offset(&site.lab, 0, "+0")?;
    site.wait("the correction", || {
        let attention = site.client(0).get("/api/v1/attention")?.text;
        assert!(!attention.contains("wrong_clock"), "{attention}");
        Ok(!site.reports(0, "clock")? && !site.reports(1, "clock")?)
    })?;

    site.deliver(&pager, "Afterwards", "green")?;
    assert!(!has_seen(&pager, "wrong_clock"), "{:?}", pager.events());
    Ok(())
}

#[test]
fn node_that_starts_ahead_of_the_only_other_member_pages() -> Result<()> {
    let Some(site) = start_site(1, "+3h")? else {
        return Ok(());
    };
    let pager = Receiver::start()?;
    add_pager(&site, site.client(0), &pager)?;

    site.client(1).publish(&valid_for_an_hour("Evacuate"))?;
    site.wait("the page", || Ok(has_seen(&pager, "Evacuate")))?;

    // The other member confirms this jump, which ends the difference at both nodes.
    site.wait("the difference", || site.reports(1, "peer-clock"))?;
    set_offset(&site.lab, 0, "+0")?;
    site.wait("the correction", || Ok(!site.reports(1, "peer-clock")?))?;

    assert_eq!(pager.count(), 1, "{:?}", pager.events());
    Ok(())
}
