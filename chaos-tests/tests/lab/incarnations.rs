//! Restored stores. The node can keep writing, no acknowledged write is lost, and the node reports the event.

use std::fs;

use anyhow::{Context, ensure};
use chaos_tests::corpus::Corpus;
use chaos_tests::lab::{CommandOutput, Lab, LabConfig, path_arg};
use serde_json::Value;

const SECONDS_MAX: u64 = 30;

/// Returns the current incarnation of a node.
pub(crate) fn incarnation(lab: &Lab, index: usize) -> anyhow::Result<String> {
    let status = lab.client(index).status()?;
    Ok(status["incarnation"]
        .as_str()
        .context("the status has no incarnation")?
        .to_owned())
}

/// Runs `vatra doctor --json`, and returns its exit code, the codes of its findings and its output.
fn doctor(lab: &Lab, index: usize) -> anyhow::Result<(Option<i32>, Vec<String>, CommandOutput)> {
    let outcome = lab.cli(index).run(["doctor", "--json"])?;
    let findings = outcome.json()?["findings"]
        .as_array()
        .cloned()
        .unwrap_or_default();
    let codes = findings
        .iter()
        .map(|finding| finding["code"].as_str().unwrap_or_default().to_owned())
        .collect();
    Ok((outcome.code, codes, outcome))
}

/// Expects `vatra doctor` to exit with `code` and to report a finding of `kind`, and returns that finding.
fn expect_finding(lab: &Lab, index: usize, code: i32, kind: &str) -> anyhow::Result<Value> {
    let (exit, codes, outcome) = doctor(lab, index)?;
    ensure!(
        exit == Some(code),
        "doctor exited with {exit:?} instead of {code}: {}{}",
        outcome.stdout,
        outcome.stderr
    );

    let findings = outcome.json()?["findings"]
        .as_array()
        .cloned()
        .unwrap_or_default();
    let matching = findings.into_iter().find(|finding| finding["code"] == kind);
    matching.with_context(|| format!("no {kind} finding among {codes:?}"))
}

test_each_engine!(restored_backup_starts_new_incarnation_and_catches_up);

fn restored_backup_starts_new_incarnation_and_catches_up(
    engine: &'static str,
) -> anyhow::Result<()> {
    let corpus = Corpus::load()?;
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT"]).with_engine(engine))?;
    let mut ids = lab.publish(&corpus, 0, 0..20)?;
    let backup = lab.dir().join("backup");
    lab.cli(0)
        .run(["node", "backup", "--to", &path_arg(&backup)])?
        .expect_code(0)?;
    ensure!(
        !lab.node(0).dir().join("store.snapshot").exists(),
        "the temporary snapshot was not removed"
    );
    let before = incarnation(&lab, 0)?;
    ids.extend(lab.publish(&corpus, 0, 100..120)?);
    lab.wait_alert_count(40, SECONDS_MAX)?;

    let restore = ["node", "restore", "--from", &path_arg(&backup)];
    let running = lab.cli(0).run(restore)?;
    ensure!(
        running.code == Some(1) && running.stderr.contains("stop the node first"),
        "{}",
        running.stderr
    );

    let elsewhere = lab.cli(1).run(restore)?;
    ensure!(
        elsewhere.code == Some(1),
        "the store of another running node was replaced: {}",
        elsewhere.stdout
    );

    lab.node_mut(0).stop()?;
    lab.node_mut(1).stop()?;
    let elsewhere = lab.cli(1).run(restore)?;
    ensure!(
        elsewhere.code == Some(1) && elsewhere.stderr.contains("vatra node init"),
        "{} {}",
        elsewhere.stdout,
        elsewhere.stderr
    );

    std::fs::remove_dir_all(lab.node(0).dir().join("store"))?;
    let done = lab
        .cli(0)
        .run(["node", "restore", "--from", &path_arg(&backup), "--json"])?
        .expect_code(0)?
        .json()?;
    ensure!(done["kept"].is_null(), "a loss was reported: {done}");

    expect_finding(&lab, 0, 1, "node-stopped")?;
    let explained = expect_finding(&lab, 0, 1, "next-incarnation")?;
    ensure!(
        explained.to_string().contains("restored from a backup"),
        "{explained}"
    );

    // With no peer reachable, the node accepts alerts and reuses no sequence number.
    lab.start(0)?;
    assert_eq!(lab.client(0).alert_count()?, 20);
    let after = incarnation(&lab, 0)?;
    assert_ne!(before, after);

    ids.extend(lab.publish(&corpus, 0, 200..220)?);
    lab.start(1)?;
    lab.wait_alert_count(60, SECONDS_MAX)?;
    lab.check_everywhere(&ids)?;

    let status = lab.client(1).status()?;
    assert_eq!(
        status["forks"],
        serde_json::json!([]),
        "a sequence number was reused"
    );

    let incarnation = expect_finding(&lab, 0, 0, "incarnation")?;
    ensure!(
        incarnation["message"]
            .as_str()
            .is_some_and(|message| message.contains(&after)),
        "{incarnation}"
    );

    Ok(())
}

#[test]
fn corrupt_backup_is_rejected_without_side_effects() -> anyhow::Result<()> {
    let corpus = Corpus::load()?;
    let mut lab = Lab::first_running(&["UA"])?;
    let ids = lab.publish(&corpus, 0, 0..20)?;
    lab.node_mut(0).stop()?;

    let backup = lab.dir().join("backup");
    lab.cli(0)
        .run(["node", "backup", "--to", &path_arg(&backup)])?
        .expect_code(0)?;

    let mut bytes = fs::read(&backup)?;
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&backup, bytes)?;

    let files = || -> std::io::Result<std::collections::BTreeSet<_>> {
        fs::read_dir(lab.node(0).dir())?
            .map(|item| Ok(item?.file_name()))
            .collect()
    };
    let before = files()?;
    let rejected = lab
        .cli(0)
        .run(["node", "restore", "--from", &path_arg(&backup)])?;
    ensure!(
        rejected.code == Some(1) && rejected.stderr.contains("corrupt"),
        "{} {}",
        rejected.stdout,
        rejected.stderr
    );
    assert_eq!(
        files()?,
        before,
        "the failed restore changed the node's directory"
    );

    lab.start(0)?;
    lab.check_everywhere(&ids)
}
