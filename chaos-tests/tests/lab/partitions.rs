//! Partitions caused by stops, kills, pauses and drills. Both sides keep working, and converge without loss afterwards.

use std::time::Duration;

use chaos_tests::corpus::Corpus;
use chaos_tests::lab::{Lab, LabConfig, Topology};
use serde_json::json;

const ALL: [usize; 3] = [0, 1, 2];
const SECONDS_MAX: u64 = 20;

fn three_members() -> anyhow::Result<Lab> {
    Lab::running(&LabConfig::of(&["UA", "LT", "PL"]))
}

#[test]
fn stopped_node_catches_up() -> anyhow::Result<()> {
    let corpus = Corpus::load()?;
    let mut lab = three_members()?;
    let mut ids = lab.publish(&corpus, 2, 0..10)?;
    lab.wait_alert_count(10, SECONDS_MAX)?;
    let (status, _) = lab.node_mut(2).stop()?;
    assert_eq!(status.code(), Some(0), "exit code after a graceful stop");

    lab.wait_link_count(0, 1, SECONDS_MAX)?;
    lab.wait_until(
        SECONDS_MAX,
        "a log message that names the stopped peer",
        || {
            Ok(lab
                .node(0)
                .log()?
                .lines()
                .any(|line| line.contains("link down") && line.contains("PL/pl-1")))
        },
    )?;

    ids.extend(lab.publish(&corpus, 0, 100..130)?);
    ids.extend(lab.publish(&corpus, 1, 200..230)?);
    lab.start(2)?;
    lab.wait_alert_count(70, SECONDS_MAX)?;
    lab.check_everywhere(&ids)
}

#[test]
fn killed_node_catches_up() -> anyhow::Result<()> {
    let corpus = Corpus::load()?;
    let mut lab = three_members()?;
    let mut ids = lab.publish(&corpus, 2, 0..10)?;

    // Alerts acknowledged just before the kill must survive it.
    lab.node_mut(2).kill()?;
    ids.extend(lab.publish(&corpus, 0, 100..130)?);
    lab.wait_link_count(0, 1, SECONDS_MAX)?;
    ids.extend(lab.publish(&corpus, 1, 200..230)?);
    lab.start(2)?;
    lab.wait_alert_count(70, SECONDS_MAX)?;
    lab.check_everywhere(&ids)
}

#[test]
fn drill_partitions_and_heals_with_conflicts_preserved() -> anyhow::Result<()> {
    let corpus = Corpus::load()?;
    let lab = three_members()?;
    let joint = json!({
        "kind": "campaign", "title": "Before the cut", "severity": "minor", "sectors": ["energy"], "tlp": "green",
        "writers": ["LT", "UA"],
    });
    let joint = lab.client(0).publish(&joint)?.id;
    lab.wait_alert_count(1, SECONDS_MAX)?;

    lab.client(0).cut(json!("all"), 60, "drill")?;
    lab.wait_link_count(0, 0, SECONDS_MAX)?;
    lab.wait_link_count(1, 1, SECONDS_MAX)?;
    let status = lab.client(0).status()?.to_string();
    assert!(
        status.contains("drill"),
        "the status does not show the drill: {status}"
    );

    let mut ids = lab.publish(&corpus, 0, 0..20)?;
    ids.extend(lab.publish(&corpus, 1, 100..120)?);
    lab.client(0)
        .update(&joint, &json!({"title": "As UA sees it"}))?;
    lab.client(1)
        .update(&joint, &json!({"title": "As LT sees it"}))?;
    lab.wait_until(SECONDS_MAX, "equal digests at LT and PL", || {
        Ok(lab.client(1).digest()? == lab.client(2).digest()?)
    })?;
    assert_ne!(lab.client(0).digest()?, lab.client(1).digest()?);
    for id in &ids[..20] {
        assert!(!lab.client(1).has_alert(id)?, "an alert crossed the cut");
    }

    lab.client(0).heal()?;
    lab.wait_alert_count(41, SECONDS_MAX)?;
    lab.check_everywhere(&ids)?;
    for index in ALL {
        let view = lab.client(index).alert(&joint)?;
        let titles = view["conflicts"]["title"].as_array().map_or(0, Vec::len);
        assert_eq!(titles, 2, "both conflicting titles must be present: {view}");
    }
    Ok(())
}

#[test]
fn drill_ends_when_timer_expires() -> anyhow::Result<()> {
    let lab = three_members()?;
    lab.client(0).cut(json!(["LT"]), 4, "drill")?;
    lab.wait_until(SECONDS_MAX, "cut of the link to LT only", || {
        let up: Vec<String> = lab
            .client(0)
            .links_up()?
            .into_iter()
            .map(|link| link.member)
            .collect();
        Ok(up == ["PL"])
    })?;

    // PL relays during the drill.
    let id = lab.client(0).publish(&Corpus::load()?.alert(1))?.id;
    lab.wait_alert(1, &id, SECONDS_MAX)?;
    lab.wait_link_count(0, 2, SECONDS_MAX)?;
    Ok(())
}

#[test]
fn paused_node_is_detected_and_reconnects() -> anyhow::Result<()> {
    let corpus = Corpus::load()?;
    let lab = three_members()?;
    lab.node(2).pause()?;

    // A paused process keeps its sockets open, so only a timeout can detect it.
    let noticed = lab.wait_link_count(0, 1, SECONDS_MAX)?;
    assert!(
        noticed < Duration::from_secs(8),
        "the paused node was detected only after {noticed:?}"
    );

    let ids = lab.publish(&corpus, 0, 0..30)?;
    lab.node(2).resume()?;
    lab.wait_alert_count(30, SECONDS_MAX)?;
    lab.check_everywhere(&ids)?;
    lab.wait_linked(Topology::Full)?;
    Ok(())
}
