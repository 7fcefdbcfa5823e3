//! Wall clocks that jump while a node runs. A fault must have no effect once it is corrected, or at other members.

use std::fs;

use anyhow::{Context, Result};
use chaos_tests::lab::{Lab, LabConfig, elements, text};
use serde_json::{Value, json};
use vatra_protocol::WallMs;

use crate::clocks::set_clock;
use crate::erasure::alert;

const SECONDS_MAX: u64 = 30;
const DAY_MS: u64 = 86_400_000;

/// Makes the clock of `node` adjustable from its next start. Returns `false` if libfaketime is not installed.
pub(crate) fn use_adjustable_clock(lab: &mut Lab, node: usize) -> Result<bool> {
    lab.node_mut(node).set_environment("FAKETIME_NO_CACHE", "1");
    use_cached_clock(lab, node)
}

/// Like [`use_adjustable_clock`], but costs less CPU, because a new offset takes up to a second to apply.
pub(crate) fn use_cached_clock(lab: &mut Lab, node: usize) -> Result<bool> {
    let file = lab.dir().join(format!("clock-{node}"));
    fs::write(&file, "+0\n")?;

    let node = lab.node_mut(node);
    node.set_environment("FAKETIME_TIMESTAMP_FILE", &file.to_string_lossy());
    node.set_environment("FAKETIME_CACHE_DURATION", "1");
    Ok(set_clock(node, ""))
}

pub(crate) fn set_offset(lab: &Lab, node: usize, offset: &str) -> Result<()> {
    let next = lab.dir().join("clock-next");
    fs::write(&next, format!("{offset}\n"))?;
    Ok(fs::rename(next, lab.dir().join(format!("clock-{node}")))?)
}

fn is_today(time: &str) -> bool {
    WallMs::parse(time).is_some_and(|time| time.0.abs_diff(vatra_runtime::clock::wall().0) < DAY_MS)
}

/// A TAXII client that polls node 0 with `added_after`.
#[derive(Clone)]
struct Poller(String);

impl Poller {
    /// Returns the name and `modified` of each report that is new since the last poll.
    fn poll(&mut self, lab: &Lab) -> Result<Vec<(String, String)>> {
        let path = format!(
            "/api/ops/collections/alerts/objects/?match%5Btype%5D=report&added_after={}",
            self.0
        );
        let response = lab.client(0).get(&path)?;
        let page = response.expect_status(200)?;
        if !response.added_last.is_empty() {
            self.0 = response.added_last;
        }

        let reports = elements(&page["objects"]);
        Ok(reports
            .map(|report| (text(report, "name"), text(report, "modified")))
            .collect())
    }
}

/// Publishes an alert at node 0.
fn publish(lab: &Lab, title: &str) -> Result<String> {
    Ok(lab.client(0).publish(&alert(title))?.id)
}

fn misp_timestamp(lab: &Lab, title: &str) -> Result<u64> {
    let manifest = lab.client(0).read("/feeds/misp/manifest.json")?;
    let event = manifest
        .as_object()
        .into_iter()
        .flat_map(|events| events.values())
        .find(|event| event["info"] == title);
    event
        .and_then(|event| event["timestamp"].as_u64())
        .with_context(|| format!("no event {title}"))
}

#[test]
fn only_served_objects_stay_ahead_after_clock_is_corrected() -> Result<()> {
    let mut lab = Lab::new(&LabConfig::of(&["UA"]))?;
    if !use_adjustable_clock(&mut lab, 0)? {
        return Ok(());
    }
    lab.start_all()?;
    let mut poller = Poller("2000-01-01T00:00:00Z".to_owned());
    let backup = lab.dir().join("backup");
    publish(&lab, "Before")?;
    lab.json(0, &format!("node backup --to {}", backup.display()))?;

    set_offset(&lab, 0, "+365d")?;
    let served = publish(&lab, "Served")?;
    let first_version = poller.poll(&lab)?.remove(1).1;
    let first_timestamp = misp_timestamp(&lab, "Served")?;
    assert!(
        !is_today(&first_version) && !is_today(&poller.0),
        "the clock did not jump"
    );
    set_offset(&lab, 0, "+366d")?;
    publish(&lab, "Unserved")?;
    set_offset(&lab, 0, "+0")?;

    let after = publish(&lab, "After")?;
    lab.client(0)
        .update(&served, &json!({"title": "Revised"}))?;
    assert!(is_today(&text(&lab.client(0).alert(&after)?, "issued_at")));

    for is_restarted in [false, true] {
        if is_restarted {
            lab.node_mut(0).kill()?;
            lab.start(0)?;
        }

        let mut poller = poller.clone();
        let reports = poller.poll(&lab)?;
        let dated = Vec::from_iter(
            reports
                .iter()
                .map(|(name, modified)| (name.as_str(), is_today(modified))),
        );
        assert_eq!(
            dated,
            [("Unserved", true), ("After", true), ("Revised", false)]
        );
        assert!(
            reports[2].1 > first_version && is_today(&poller.0),
            "{reports:?}"
        );
        assert_eq!(poller.poll(&lab)?, []);
        assert_eq!(misp_timestamp(&lab, "Revised")?, first_timestamp + 1);
        assert!(is_today(
            &WallMs(misp_timestamp(&lab, "Unserved")? * 1_000).to_string()
        ));
    }

    assert!(
        !lab.cli(0)
            .run(["doctor", "--json"])?
            .json()?
            .to_string()
            .contains("stamp-ahead")
    );

    // The restored store has no trace of the fault, and the client still has its cursor from that time.
    lab.node_mut(0).stop()?;
    lab.json(0, &format!("node restore --from {}", backup.display()))?;
    lab.start(0)?;
    publish(&lab, "Restored")?;
    assert!(
        poller
            .poll(&lab)?
            .iter()
            .any(|(name, _)| name == "Restored")
    );

    // A clock that is behind moves no date.
    set_offset(&lab, 0, "-365d")?;
    publish(&lab, "Behind")?;
    let reports = poller.poll(&lab)?;
    assert!(
        matches!(&reports[..], [(name, modified)] if name == "Behind" && is_today(modified)),
        "{reports:?}"
    );
    Ok(())
}

#[test]
fn foreign_clock_neither_pins_modified_at_nor_prevents_pruning() -> Result<()> {
    let mut lab = Lab::new(&LabConfig::of(&["UA", "LT"]))?;
    if !set_clock(lab.node_mut(1), "+3650d") {
        return Ok(());
    }

    lab.start_all()?;
    let mut draft = alert("Joint");
    draft["writers"] = json!(["LT", "UA"]);

    let id = lab.client(0).publish(&draft)?.id;
    lab.wait_alert_count(1, SECONDS_MAX)?;
    lab.client(1)
        .respond(&id, &json!({"assessment": "unknown"}))?;
    lab.wait_until(SECONDS_MAX, "the response", || {
        Ok(lab.client(0).alert(&id)?["responses"]["LT"] != Value::Null)
    })?;
    assert!(is_today(&text(&lab.client(0).alert(&id)?, "modified_at")));

    lab.client(1).update(&id, &json!({"title": "Edited"}))?;
    lab.wait_until(SECONDS_MAX, "the edit", || {
        Ok(lab.client(0).alert(&id)?["title"] == "Edited")
    })?;
    lab.client(0)
        .post(&format!("/api/v1/alerts/{id}/cancel"), &json!({}))?
        .expect_status(200)?;
    assert!(is_today(&text(&lab.client(0).alert(&id)?, "modified_at")));

    lab.amend_charter("retention", &["1s"])?;
    lab.wait_alert_count(0, 2 * SECONDS_MAX).map(drop)
}
