//! The `vatra lab` commands: supervision, partitions, verdicts and the demo.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};

use anyhow::Context;
use chaos_tests::lab::{CommandOutput, Lab, LabConfig, Topology};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

const SECONDS_MAX: u64 = 40;

/// Runs `vatra lab` with the space-separated `arguments` on the nodes of `lab`.
fn run(lab: &Lab, arguments: &str) -> anyhow::Result<CommandOutput> {
    let dir = lab.dir().join("lab").display().to_string();
    let mut words = vec!["lab"];
    words.extend(arguments.split(' '));
    words.extend(["--dir", &dir]);
    lab.vatra(words)
}

/// Runs `vatra lab verify`, checks its exit code and returns the phases of its report.
fn verify(lab: &Lab, options: &str, code: i32) -> anyhow::Result<Value> {
    let output = run(lab, format!("verify --json {options}").trim_end())?;
    let mut report = output.expect_code(code)?.json()?;
    assert_eq!(report["passed"], code == 0);
    Ok(report["phases"].take())
}

#[track_caller]
fn assert_error(output: &CommandOutput, code: i32, text: &str) {
    assert_eq!(output.code, Some(code), "{output:?}");
    assert!(output.stderr.contains(text), "{output:?}");
}

/// A running `vatra lab up`, which is killed on drop.
struct Supervisor {
    child: Child,
    nodes: Vec<Value>,
}

impl Supervisor {
    fn start(lab: &Lab, options: &[&str]) -> anyhow::Result<Supervisor> {
        let base_port = lab.addresses(0).0.port().to_string();
        let log = lab.dir().join("up.log");
        let mut child = Command::new(lab.binary())
            .args(["lab", "up", "--json", "--base-port", &base_port, "--dir"])
            .arg(lab.dir().join("lab"))
            .args(options)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(File::create(&log)?)
            .spawn()?;

        // The first line of output signals that the lab is ready.
        let mut line = String::new();
        BufReader::new(child.stdout.as_mut().context("no pipe")?).read_line(&mut line)?;
        let mut ready: Value = serde_json::from_str(&line).context(fs::read_to_string(&log)?)?;

        let nodes = serde_json::from_value(ready["nodes"].take())?;
        Ok(Supervisor { child, nodes })
    }

    fn signal_node(&self, index: usize, signal: Signal) -> anyhow::Result<()> {
        let pid = serde_json::from_value(self.nodes[index]["pid"].clone())?;
        Ok(kill_process(
            Pid::from_raw(pid).context("invalid PID")?,
            signal,
        )?)
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        let _gone = self.child.kill();
        let _gone = self.child.wait();
    }
}

fn is_listening(lab: &Lab, index: usize) -> bool {
    TcpStream::connect(lab.addresses(index).1).is_ok()
}

#[test]
fn lab_with_two_nodes_per_site_is_partitioned_healed_and_stopped() -> anyhow::Result<()> {
    let lab = Lab::empty(6, None)?;
    let mut supervisor = Supervisor::start(&lab, &["--nodes-per-site", "2"])?;
    assert!(
        supervisor.nodes[5]["console"]
            .to_string()
            .contains("/#login=")
    );

    run(&lab, "partition UA LT,PL")?.expect_code(0)?;
    let phases = verify(&lab, "", 0)?;
    let groups = json!([["ua-1", "ua-2"], ["lt-1", "lt-2", "pl-1", "pl-2"]]);
    assert_eq!(phases[0]["partition"]["groups"], groups);
    assert_eq!(phases[0]["partition_holds"], true);

    // This partition runs through two sites.
    run(&lab, "partition ua-1,lt-1")?.expect_code(0)?;
    let node = lab.dir().join("lab/ua-1").display().to_string();
    let status = lab.vatra(["status", "--dir", &node])?.stdout;
    assert!(status.contains("cut from PL, lt-2, ua-2 until"), "{status}");

    let phases = verify(&lab, "--heal", 0)?;
    assert_eq!(phases[0]["partition_holds"], true);
    assert_eq!(
        phases[1]["probes"], 18,
        "the probes of both partitions count"
    );
    assert!(phases[1]["convergence_ms"].is_u64());

    supervisor.signal_node(0, Signal::STOP)?;
    kill_process(Pid::from_child(&supervisor.child), Signal::INT)?;
    assert!(supervisor.child.wait()?.success());
    assert!((0..6).all(|index| !is_listening(&lab, index)));
    Ok(())
}

#[test]
fn partition_survives_crashes_and_nodes_stop_with_killed_supervisor() -> anyhow::Result<()> {
    let lab = Lab::empty(2, None)?;
    let supervisor = Supervisor::start(&lab, &["--members", "UA,LT"])?;
    run(&lab, "partition UA")?.expect_code(0)?;
    verify(&lab, "", 0)?;

    supervisor.signal_node(0, Signal::KILL)?;
    supervisor.signal_node(1, Signal::KILL)?;
    lab.wait_until(SECONDS_MAX, "both restarts", || {
        let log = fs::read_to_string(lab.dir().join("up.log"))?;
        Ok(log.matches("restarted").count() == 2)
    })?;

    assert_error(&run(&lab, "up")?, 1, "for ua-1 is in use");
    assert_eq!(verify(&lab, "--heal", 0)?[0]["partition_holds"], true);

    drop(supervisor);
    lab.wait_until(SECONDS_MAX, "the nodes to stop", || {
        Ok(!is_listening(&lab, 0) && !is_listening(&lab, 1))
    })?;
    Ok(())
}

#[test]
fn verify_fails_on_divergence_leak_and_stopped_node() -> anyhow::Result<()> {
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT", "PL"]))?;

    lab.client(0)
        .cut(json!("all"), 600, "not a lab partition")?;
    let phases = verify(&lab, "--timeout 2s", 1)?;
    assert_eq!(phases[0]["convergence_ms"], Value::Null);
    assert_eq!(
        phases[0]["lost_probes"][0]["missing_at"],
        json!(["lt-1", "pl-1"])
    );

    run(&lab, "heal")?.expect_code(0)?;
    assert_eq!(verify(&lab, "", 0)?[0]["probes"], 6);

    // PL still refuses UA, but LT now relays between them.
    run(&lab, "partition UA")?.expect_code(0)?;
    lab.client(0).heal()?;
    lab.client(1).heal()?;
    lab.wait_until(SECONDS_MAX, "the relay path", || {
        let phases = run(&lab, "verify --json")?.json()?;
        Ok(phases
            .to_string()
            .contains("a probe from ua-1 reached pl-1"))
    })?;
    assert_eq!(verify(&lab, "", 1)?[0]["partition_holds"], false);

    lab.node_mut(2).stop()?;
    assert_error(&run(&lab, "heal")?, 3, "pl-1 was not updated");
    let phases = verify(&lab, "--timeout 1s", 1)?;
    assert_eq!(phases[0]["nodes"][2]["available"], false);
    Ok(())
}

#[test]
fn lost_node_fails_the_verdict_and_revoked_node_does_not() -> anyhow::Result<()> {
    let mut config = LabConfig::of(&["UA"]);
    config.nodes_per_site = 3;
    let lab = Lab::running(&config)?;
    verify(&lab, "", 0)?;

    // A directory without this file is not a node.
    let config_file = lab.node(2).dir().join("node.toml");
    let elsewhere = lab.dir().join("elsewhere");
    fs::rename(&config_file, &elsewhere)?;
    let phases = verify(&lab, "--timeout 1s", 1)?;
    assert!(phases[0]["unreachable"]["ua-3"].is_string());
    fs::rename(&elsewhere, &config_file)?;

    let copy = lab.dir().join("lab/copy");
    std::os::unix::fs::symlink(lab.node(0).dir(), &copy)?;
    assert_error(&run(&lab, "verify")?, 1, "the same API address");
    fs::remove_file(copy)?;

    let member = lab.keys_of("ua");
    lab.run(1, &format!("node revoke ua-3 --member {member}"))?;
    lab.wait_until(SECONDS_MAX, "the lab to leave out ua-3", || {
        Ok(run(&lab, "heal")?.stdout.contains("2 of 2 nodes"))
    })?;
    verify(&lab, "", 0)?;
    Ok(())
}

#[test]
fn node_that_never_learns_of_its_revocation_is_left_out() -> anyhow::Result<()> {
    let mut config = LabConfig::of(&["UA"]);
    config.nodes_per_site = 3;
    let mut lab = Lab::running(&config)?;
    verify(&lab, "", 0)?;
    lab.node_mut(2).stop()?;

    let member = lab.keys_of("ua");
    lab.run(1, &format!("node revoke ua-3 --member {member}"))?;
    lab.wait_until(SECONDS_MAX, "the lab to leave out ua-3", || {
        Ok(run(&lab, "heal")?.stdout.contains("2 of 2 nodes"))
    })?;

    let warning = run(&lab, "heal")?.expect_code(0)?.stderr;
    assert!(warning.contains("ua-3"), "{warning}");
    assert!(warning.contains("revoked"), "{warning}");
    verify(&lab, "", 0)?;
    Ok(())
}

#[test]
fn isolating_the_relay_of_a_line_separates_its_ends() -> anyhow::Result<()> {
    let config = LabConfig::of(&["UA", "LT", "PL"]).with_topology(Topology::Line);
    let lab = Lab::running(&config)?;

    let partition = run(&lab, "partition LT --json")?.expect_code(0)?.json()?;
    assert_eq!(partition["groups"], json!([["lt-1"], ["ua-1"], ["pl-1"]]));
    verify(&lab, "--heal", 0)?;
    Ok(())
}

#[test]
fn bad_input_is_named_and_production_nodes_are_refused() -> anyhow::Result<()> {
    let lab = Lab::empty(3, None)?;
    let base_port = lab.addresses(0).0.port();
    assert_error(&run(&lab, "verify")?, 1, "no lab in");

    let taken = lab.addresses(1).1;
    let listener = TcpListener::bind(taken)?;
    let output = run(&lab, &format!("up --base-port {base_port}"))?;
    assert_error(
        &output,
        1,
        &format!("TCP port {} for lt-1 is in use", taken.port()),
    );
    assert!(!lab.dir().join("lab").exists());
    drop(listener);

    run(&lab, &format!("new --base-port {base_port}"))?.expect_code(0)?;
    for (arguments, code, text) in [
        ("partition UA EE", 2, "unknown member or node \"EE\""),
        ("partition UA ua-1,LT", 2, "ua-1 is in two groups"),
        ("partition UA,LT,PL", 2, "all nodes are in one group"),
        ("partition UA, LT", 2, "has an empty name"),
        ("verify --timeout 0s", 2, "at least 1s"),
        ("heal --api http://127.0.0.1:1", 2, "do not accept --api"),
        ("up --nodes-per-site 2", 1, "another layout"),
        ("partition UA", 4, "the lab is not running"),
        ("verify", 4, "the lab is not running"),
    ] {
        assert_error(&run(&lab, arguments)?, code, text);
    }

    let key = lab.dir().join("lab/pl-1/node.key");
    fs::write(&key, fs::read_to_string(&key)?.replace("lab = true", ""))?;
    for arguments in ["up", "partition UA", "heal", "verify"] {
        assert_error(&run(&lab, arguments)?, 1, "pl-1 does not have a lab key");
    }
    Ok(())
}

#[test]
fn demo_tells_its_story_and_leaves_no_files() -> anyhow::Result<()> {
    let home = tempfile::tempdir()?;
    let output = Command::new(chaos_tests::lab::binary::find()?)
        .args(["lab", "demo"])
        .current_dir(home.path())
        .env("TMPDIR", home.path())
        .output()?;
    assert!(output.status.success(), "{output:?}");

    let story = String::from_utf8(output.stdout)?;
    for text in ["Call UA on +380", "Merged:", "In conflict", "Result: PASS"] {
        assert!(story.contains(text), "{text:?} is missing from {story}");
    }
    assert_eq!(fs::read_dir(home.path())?.count(), 0);
    Ok(())
}
