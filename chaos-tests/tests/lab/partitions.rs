//! Partitions caused by stops, kills, pauses and drills. Both sides keep working, and converge without loss afterwards.

use std::time::Duration;

use anyhow::ensure;
use chaos_tests::corpus::Corpus;
use chaos_tests::lab::{Lab, LabConfig, Topology};
use serde_json::json;

const ALL: [usize; 3] = [0, 1, 2];
const SECONDS_MAX: u64 = 20;

fn three_members() -> anyhow::Result<Lab> {
    Lab::running(&LabConfig::of(&["UA", "LT", "PL"]))
}

/// Publishes the corpus alerts `numbers` at node `index` and returns their IDs.
pub(crate) fn publish(
    lab: &Lab,
    corpus: &Corpus,
    index: usize,
    numbers: std::ops::Range<u64>,
) -> anyhow::Result<Vec<String>> {
    numbers
        .map(|number| Ok(lab.client(index).publish(&corpus.alert(number))?.id))
        .collect()
}

/// Fails if any node is missing one of the alerts.
pub(crate) fn check_everywhere(lab: &Lab, ids: &[String]) -> anyhow::Result<()> {
    for index in 0..lab.len() {
        for id in ids {
            ensure!(
                lab.client(index).has_alert(id)?,
                "{} is missing {id}",
                lab.node(index).name()
            );
        }
    }
    Ok(())
}

fn wait_for_links(lab: &Lab, index: usize, count: usize) -> anyhow::Result<()> {
    lab.wait_until(
        SECONDS_MAX,
        &format!("{count} links of {}", lab.node(index).name()),
        || Ok(lab.client(index).links_up()?.len() == count),
    )?;
    Ok(())
}

#[test]
fn stopped_node_catches_up() -> anyhow::Result<()> {
    let corpus = Corpus::load()?;
    let mut lab = three_members()?;
    let mut ids = publish(&lab, &corpus, 2, 0..10)?;
    lab.wait_alert_count(10, SECONDS_MAX)?;
    let (status, _) = lab.node_mut(2).stop()?;
    assert_eq!(status.code(), Some(0), "exit code after a graceful stop");

    wait_for_links(&lab, 0, 1)?;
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

    ids.extend(publish(&lab, &corpus, 0, 100..130)?);
    ids.extend(publish(&lab, &corpus, 1, 200..230)?);
    lab.start(2)?;
    lab.wait_alert_count(70, SECONDS_MAX)?;
    check_everywhere(&lab, &ids)
}

#[test]
fn killed_node_catches_up() -> anyhow::Result<()> {
    let corpus = Corpus::load()?;
    let mut lab = three_members()?;
    let mut ids = publish(&lab, &corpus, 2, 0..10)?;

    // Alerts acknowledged just before the kill must survive it.
    lab.node_mut(2).kill()?;
    ids.extend(publish(&lab, &corpus, 0, 100..130)?);
    wait_for_links(&lab, 0, 1)?;
    ids.extend(publish(&lab, &corpus, 1, 200..230)?);
    lab.start(2)?;
    lab.wait_alert_count(70, SECONDS_MAX)?;
    check_everywhere(&lab, &ids)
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
    wait_for_links(&lab, 0, 0)?;
    wait_for_links(&lab, 1, 1)?;
    let status = lab.client(0).status()?.to_string();
    assert!(
        status.contains("drill"),
        "the status does not show the drill: {status}"
    );

    let mut ids = publish(&lab, &corpus, 0, 0..20)?;
    ids.extend(publish(&lab, &corpus, 1, 100..120)?);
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
    check_everywhere(&lab, &ids)?;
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
    lab.wait_until(SECONDS_MAX, "alert relayed by PL", || {
        lab.client(1).has_alert(&id)
    })?;
    wait_for_links(&lab, 0, 2)?;
    Ok(())
}

#[test]
fn paused_node_is_detected_and_reconnects() -> anyhow::Result<()> {
    let corpus = Corpus::load()?;
    let lab = three_members()?;
    lab.node(2).pause()?;

    // A paused process keeps its sockets open, so only a timeout can detect it.
    let noticed = lab.wait_until(SECONDS_MAX, "detection of the pause", || {
        Ok(lab.client(0).links_up()?.len() == 1)
    })?;
    assert!(
        noticed < Duration::from_secs(8),
        "the paused node was detected only after {noticed:?}"
    );

    let ids = publish(&lab, &corpus, 0, 0..30)?;
    lab.node(2).resume()?;
    lab.wait_alert_count(30, SECONDS_MAX)?;
    check_everywhere(&lab, &ids)?;
    lab.wait_linked(Topology::Full)?;
    Ok(())
}
