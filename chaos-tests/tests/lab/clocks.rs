//! Wall clocks that are wrong by decades, as on a host with a dead clock battery.

use anyhow::{Context, ensure};
use chaos_tests::corpus::Corpus;
use chaos_tests::lab::{Lab, LabConfig, Node, Topology};
use chaos_tests::prerequisites::libfaketime;
use serde_json::Value;

const SECONDS_MAX: u64 = 30;

/// Gives `node` the fake time `clock` from its next start, or only loads libfaketime if `clock` is empty. Returns
/// `false` if libfaketime is not installed.
pub(crate) fn set_clock(node: &mut Node, clock: &str) -> bool {
    let Some(library) = libfaketime() else {
        return false;
    };

    let library = library.to_str().expect("the path is ASCII");
    for (name, value) in [
        ("LD_PRELOAD", library),
        ("FAKETIME", clock),
        ("DONT_FAKE_MONOTONIC", "1"),
        ("TZ", "UTC"),
    ] {
        if !value.is_empty() {
            node.set_environment(name, value);
        }
    }

    true
}

/// Starts two members, the second with the fake time `clock`. Returns `None` if libfaketime is not installed.
fn lab_with_clock(clock: &str) -> anyhow::Result<Option<Lab>> {
    let mut lab = Lab::new(&LabConfig::of(&["UA", "LT"]))?;
    if !set_clock(lab.node_mut(1), clock) {
        return Ok(None);
    }
    lab.start_all()?;
    Ok(Some(lab))
}

fn findings(lab: &Lab, index: usize) -> anyhow::Result<Vec<Value>> {
    let doctor = lab.cli(index).run(["doctor", "--json"])?.json()?;
    Ok(doctor["findings"]
        .as_array()
        .context("the doctor report has no findings")?
        .clone())
}

#[test]
fn nodes_replicate_despite_decades_of_clock_skew() -> anyhow::Result<()> {
    for clock in ["@1971-03-01 12:00:00", "+3650d"] {
        let Some(lab) = lab_with_clock(clock)? else {
            return Ok(());
        };

        lab.wait_linked(Topology::Full)?;
        let corpus = Corpus::load()?;
        lab.publish(&corpus, 0, 0..3)?;
        lab.publish(&corpus, 1, 10..13)?;
        lab.wait_alert_count(6, SECONDS_MAX)?;

        let reported = findings(&lab, 0)?;
        let is_reported = reported
            .iter()
            .any(|finding| finding["code"] == "clock" || finding["code"] == "peer-clock");
        ensure!(
            is_reported,
            "doctor does not report the clock at {clock}: {reported:?}"
        );
    }

    Ok(())
}
