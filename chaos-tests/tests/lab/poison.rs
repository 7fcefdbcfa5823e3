//! Poison entries. An alert that crashes every node it reaches must not take down the federation.
//!
//! Each node suppresses the alert after its second crash and keeps processing all other alerts.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use chaos_tests::corpus::Corpus;
use chaos_tests::lab::{Lab, LabConfig};
use serde_json::json;

const SECONDS_MAX: u64 = 60;
/// The text that makes a test build of the node crash.
const POISON: &str = "an alert that crashes this program";
/// The environment variable that sets the crash text.
const CRASH_VARIABLE: &str = "VATRA_TEST_CRASH_ON";
/// Maximum number of crashes of one node on one alert.
const CRASHES_MAX: usize = 2;

/// Restarts exited nodes, as a service manager would, until `condition` is true. Counts their exits in `crashes`.
fn keep_running(
    lab: &mut Lab,
    crashes: &mut [usize],
    mut condition: impl FnMut(&Lab) -> anyhow::Result<bool>,
) -> anyhow::Result<()> {
    let deadline = Instant::now() + Duration::from_secs(SECONDS_MAX);
    loop {
        for (index, count) in crashes.iter_mut().enumerate() {
            if lab.node_mut(index).reap()? {
                *count += 1;
                ensure!(
                    *count <= CRASHES_MAX,
                    "{} keeps crashing\n{}",
                    lab.node(index).name(),
                    lab.diagnostics()
                );
                // The node may crash again before it is ready. The next iteration then restarts it.
                let _crashed_again = lab.start(index);
            }
        }

        if condition(lab).unwrap_or(false) {
            return Ok(());
        }

        ensure!(
            Instant::now() < deadline,
            "timed out waiting for the condition\n{}",
            lab.diagnostics()
        );
        std::thread::sleep(Duration::from_millis(50));
    }
}

fn suppressed(lab: &Lab, index: usize) -> anyhow::Result<bool> {
    let metrics = lab.client(index).get("/metrics")?;
    Ok(metrics
        .text
        .contains("vatra_changes_suppressed_total{reason=\"crashed\"} 1"))
}

#[test]
fn poison_alert_is_suppressed_after_two_crashes() -> anyhow::Result<()> {
    let corpus = Corpus::load()?;
    let mut lab = Lab::new(&LabConfig::of(&["UA", "LT", "PL"]))?;
    // Only the receiving nodes crash on the alert, not the publisher.
    for index in [1, 2] {
        lab.node_mut(index).set_environment(CRASH_VARIABLE, POISON);
    }
    lab.start_all()?;
    let before = lab.client(1).publish(&corpus.alert(1))?;
    let mut poison = corpus.alert(2);
    poison["title"] = json!(POISON);
    lab.client(0).publish(&poison)?;
    let mut crashes = [0; 3];
    keep_running(&mut lab, &mut crashes, |lab| {
        Ok(suppressed(lab, 1)? && suppressed(lab, 2)?)
    })?;
    assert_eq!(
        crashes,
        [0, CRASHES_MAX, CRASHES_MAX],
        "crashes of each node"
    );

    // All other alerts replicate in every direction, and no node crashes again, even after a restart.
    let mut ids = vec![before.id];
    for index in 0..3 {
        ids.push(
            lab.client(index)
                .publish(&corpus.alert(10 + index as u64))?
                .id,
        );
    }

    let all_there = |lab: &Lab, ids: &[String]| {
        ids.iter().try_fold(true, |there, id| {
            (0..3).try_fold(there, |there, index| {
                Ok::<_, anyhow::Error>(there && lab.client(index).has_alert(id)?)
            })
        })
    };
    keep_running(&mut lab, &mut crashes, |lab| all_there(lab, &ids))?;
    for index in [1, 2] {
        lab.node_mut(index).stop()?;
        lab.start(index)?;
    }

    ids.push(lab.client(1).publish(&corpus.alert(20))?.id);
    keep_running(&mut lab, &mut crashes, |lab| all_there(lab, &ids))?;
    assert_eq!(
        crashes,
        [0, CRASHES_MAX, CRASHES_MAX],
        "crashes of each node at the end"
    );

    // All nodes store the entry itself, so that it still replicates and the next software version can retry it.
    let entries = |index: usize| {
        let status = lab.client(index).status()?;
        status["frontier"]["hash"]
            .as_str()
            .map(str::to_owned)
            .context("the status has no frontier")
    };
    let deadline = Instant::now() + Duration::from_secs(SECONDS_MAX);
    while entries(0)? != entries(1)? || entries(0)? != entries(2)? {
        ensure!(
            Instant::now() < deadline,
            "logs differ\n{}",
            lab.diagnostics()
        );
        std::thread::sleep(Duration::from_millis(50));
    }
    Ok(())
}
