//! `vatra node maintenance`, `vatra link cut --announce` and `vatra verify --drill`.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use chaos_tests::lab::{Lab, LabConfig, elements, path_arg};
use serde_json::{Value, json};

use crate::site_lab::SiteLab;
use crate::verify;

const SECONDS_MAX: u64 = 60;
const UA: usize = 0;
const LT: usize = 1;

fn wait_for_windows(lab: &Lab, node: usize, count: usize) -> Result<()> {
    lab.wait_until(SECONDS_MAX, "the windows", || {
        Ok(elements(&lab.client(node).status()?["maintenance"]).count() == count)
    })
    .map(drop)
}

/// Returns `verify --json --drill UA` for the first `count` nodes.
fn drill_arguments(lab: &Lab, count: usize, duration: &str) -> Vec<String> {
    let mut arguments = verify::arguments(lab);
    arguments.truncate(2 + count);

    let options = format!("--drill UA --for {duration} --notice 1s --timeout 40s --junit");
    arguments.extend(options.split(' ').map(String::from));
    arguments.push(path_arg(&lab.dir().join("drill.xml")));
    arguments
}

#[test]
fn window_shows_in_the_status_the_metric_and_the_audit_log() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let metric = |node: usize| lab.client(node).metric("vatra_maintenance_until_seconds");
    ensure!(metric(UA)? == 0);

    let too_long = ["node", "maintenance", "--for=9h", "--reason=x"];
    lab.cli(UA).run(too_long)?.expect_code(2)?;

    let output = lab.run(UA, "node maintenance --for 30m --reason swap --notice 0s")?;
    ensure!(
        output
            .stdout
            .starts_with("ua-1 of UA is in maintenance until")
    );
    ensure!(output.stdout.ends_with("you can stop the node now\n"));
    wait_for_windows(&lab, LT, 1)?;
    ensure!(metric(UA)? > 0 && metric(LT)? == 0);

    for (node, has_reason) in [(UA, true), (LT, false)] {
        let status = lab.cli(node).run(["status"])?.stdout;
        ensure!(status.contains("maintenance: ua-1 of UA until"), "{status}");
        ensure!(status.contains(": swap (by ") == has_reason, "{status}");
    }
    lab.wait_until(SECONDS_MAX, "the audit event", || {
        Ok(lab.json(UA, "audit list --text swap")?[0]["act"] == "startMaintenance")
    })?;

    ensure!(lab.json(UA, "node maintenance --end")? == json!({"ended": true}));
    ensure!(metric(UA)? == 0);
    wait_for_windows(&lab, LT, 0)
}

#[test]
fn announced_cut_is_a_note_at_the_other_member() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;

    let unknown = "link cut PL --for 5m --reason test --announce".split(' ');
    lab.cli(UA).run(unknown)?.expect_code(2)?;
    ensure!(lab.client(UA).status()?["maintenance"] == json!([]));

    // The cut keeps the longer window, which LT is then known to have.
    lab.run(
        UA,
        "node maintenance --site --for 1h --reason test --notice 0s",
    )?;
    wait_for_windows(&lab, LT, 1)?;
    let until = lab.client(UA).metric("vatra_maintenance_until_seconds")?;
    lab.run(
        UA,
        "link cut LT --for 5m --reason test --announce --notice 0s",
    )?;
    ensure!(lab.client(UA).metric("vatra_maintenance_until_seconds")? + 2 >= until);

    lab.wait_until(SECONDS_MAX, "the note", || {
        let finding = lab.client(LT).finding("member-unreachable")?;
        Ok(finding.is_some_and(|it| it["severity"] == "note"))
    })?;

    let unannounced = lab.run(LT, "link cut UA --for 1s --reason test")?;
    ensure!(unannounced.stderr.contains("may page"));
    Ok(())
}

#[test]
fn drill_passes_and_fails_if_one_cut_is_healed_early() -> Result<()> {
    let site = SiteLab::start(2)?;
    let lab = &site.lab;
    let junit = || fs::read_to_string(lab.dir().join("drill.xml"));

    let mut incomplete = drill_arguments(lab, 3, "1s");
    incomplete.remove(3);
    let refusal = lab.vatra(incomplete)?.expect_code(2)?.stderr;
    ensure!(refusal.contains("ua-2 of UA is not listed"), "{refusal}");

    let report = lab.vatra(drill_arguments(lab, 3, "1s"))?;
    let report = report.expect_code(0)?.json()?;
    let partitioned = &report["phases"][1];
    ensure!(partitioned["partition"]["groups"] == json!([["ua-1", "ua-2"], ["lt-1"]]));
    ensure!(partitioned["partition_holds"] == true && report["phases"][2]["probes"] == 9);
    ensure!(junit()?.matches(r#"failures="0""#).count() == 3);

    let mut drill = Command::new(lab.binary())
        .args(drill_arguments(lab, 3, "60s"))
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    let mut progress = BufReader::new(drill.stderr.take().context("no pipe")?).lines();
    let is_cut = progress.any(|line| line.is_ok_and(|it| it.contains("UA is cut off")));
    let healed = lab.client(1).heal();

    let output = drill.wait_with_output()?;
    healed?;
    let report: Value = serde_json::from_slice(&output.stdout)?;
    ensure!(is_cut && output.status.code() == Some(1), "{report}");
    ensure!(report["phases"][1]["partition_holds"] == false, "{report}");
    ensure!(junit()?.contains(r#"<failure message="does not hold">"#));

    // Nothing is left behind.
    for node in 0..3 {
        ensure!(lab.client(node).status()?["cuts"] == json!([]));
        wait_for_windows(lab, node, 0)?;
    }
    Ok(())
}
