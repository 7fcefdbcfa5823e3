//! End-to-end tests of `vatra-chaos` on real processes: smoke scenarios, rechecking a recorded history, and Ctrl-C.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use chaos_tests::netns::Injector;
use chaos_tests::prerequisites::{has_programs, libfaketime, skip};
use rustix::process::{Pid, Signal, kill_process};

/// Writes a scenario with three members, a workload and `steps`, and returns the command that runs it.
///
/// Returns `None` if this host lacks a required fault injector.
fn scenario(dir: &Path, needs: &[Injector], steps: &str) -> Option<Command> {
    for injector in [Injector::Namespaces].iter().chain(needs) {
        let has_tools = match injector {
            Injector::Namespaces => has_programs(&["ip", "nsenter", "setpriv", "unshare"]),
            Injector::Clocks => libfaketime().is_some(),
            Injector::Disks => has_programs(&["nbdfuse", "mkfs.ext4", "losetup"]),
        };
        if !has_tools {
            return None;
        }
        if let Err(remedy) = injector.probe() {
            skip(remedy);
            return None;
        }
    }

    let preamble = r#"
        schema = 1
        name = "smoke"
        duration = "8s"
        mesh.nodes = ["ua", "lt", "pl"]
        link.default = { delay = "10ms", loss = "1%" }
        workload = { alerts = "8/s", sealed = "20%", readers = "2/s" }
    "#;
    fs::write(dir.join("smoke.toml"), format!("{preamble}{steps}"))
        .expect("the scenario file is writable");
    Some(chaos(dir, "run smoke.toml --backend netns --report report"))
}

fn chaos(dir: &Path, words: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_vatra-chaos"));
    command
        .args(words.split(' '))
        .current_dir(dir)
        .env("TMPDIR", dir);
    command
}

fn expect_exit_code(code: i32, mut command: Command) -> String {
    let output = command.output().expect("the command starts");
    let text =
        String::from_utf8([output.stdout, output.stderr].concat()).expect("the output is UTF-8");
    assert_eq!(output.status.code(), Some(code), "{text}");
    text
}

#[test]
fn partition_and_restore_pass_and_tampered_history_fails() {
    let dir = tempfile::tempdir().unwrap();
    let steps = r#"
        step = [
            { at = "1s", do = "isolate", node = "pl", for = "3s" },
            { at = "2s", do = "backup", node = "ua" },
            { at = "5s", do = "restore", node = "ua", restart_after = "1s" },
        ]
        required_effects = { dropped_by_cut = ">= 1", restored_disks = "== 1" }
    "#;
    let Some(run) = scenario(dir.path(), &[], steps) else {
        return;
    };
    expect_exit_code(0, run);
    assert!(
        fs::read_to_string(dir.path().join("report/report.html"))
            .unwrap()
            .contains("<svg")
    );
    expect_exit_code(0, chaos(dir.path(), "check report"));

    // The manual's example of a checker.
    let page = include_str!("../../../docs/reference/history.md");
    let (_, rest) = page.split_once("```python\n").unwrap();
    let (script, _) = rest.split_once("```").unwrap();
    let check_with_limit = |seconds: &str| {
        let mut command = Command::new("python3");
        command.args(["-c", script, "report/history.jsonl", seconds]);
        command.current_dir(dir.path());
        command
    };
    expect_exit_code(0, check_with_limit("300"));
    assert!(expect_exit_code(1, check_with_limit("1")).contains("pl"));

    let history = fs::read_to_string(dir.path().join("report/history.jsonl")).unwrap();
    let emptied = history.lines().map(|line| {
        let mut line: serde_json::Value = serde_json::from_str(line).unwrap();
        if let Some(alerts) = line.get_mut("alerts") {
            *alerts = serde_json::json!([]);
        }
        format!("{line}\n")
    });
    fs::write(dir.path().join("emptied.jsonl"), String::from_iter(emptied)).unwrap();
    assert!(expect_exit_code(1, chaos(dir.path(), "check emptied.jsonl")).contains("lost: "));
}

#[test]
fn consumers_of_two_sites_end_current() {
    let dir = tempfile::tempdir().unwrap();
    let Some(run) = scenario(dir.path(), &[], "") else {
        return;
    };

    let text = include_str!("../../scenarios/stale-consumers.toml");
    fs::write(dir.path().join("smoke.toml"), text).unwrap();
    expect_exit_code(0, run);
}

#[test]
fn site_recovers_from_a_short_swarm() {
    let dir = tempfile::tempdir().unwrap();
    let Some(run) = scenario(dir.path(), &[], "") else {
        return;
    };

    let text = include_str!("../../scenarios/site-swarm.toml")
        .replace("duration = \"5m\"", "duration = \"40s\"")
        .replace("period = \"1s..35s\"", "period = \"1s..12s\"");
    fs::write(dir.path().join("smoke.toml"), text).unwrap();
    expect_exit_code(0, run);
}

#[test]
fn consumer_that_loses_withdrawals_is_detected() {
    let dir = tempfile::tempdir().unwrap();
    let Some(run) = scenario(dir.path(), &[], "") else {
        return;
    };

    let text = r#"
        schema = 1
        name = "lossy"
        duration = "6s"
        settle = "5s"
        mesh.nodes = ["ua", "lt"]
        workload = { alerts = "10/s", retracts = "40%", consumers = true }
        step = [{ at = "0s", do = "subscriber", node = "lt", mode = "lossy" }]
    "#;
    fs::write(dir.path().join("smoke.toml"), text).unwrap();

    let report = expect_exit_code(1, run);
    assert!(
        report.contains("stale: the filtered-stream of node 1"),
        "{report}"
    );
    assert!(!report.contains("of node 0"), "{report}");
}

#[test]
fn ext4_power_loss_and_clock_jump_lose_no_data() {
    let dir = tempfile::tempdir().unwrap();
    let steps = r#"
        mesh.engine = { pl = "sled" }
        step = [
            { at = "1s", do = "clock", node = "lt", jump = "-2h" },
            { at = "3s", do = "power_loss", node = "pl", restart_after = "0.1s" },
            { from = "2s", to = "7s", every = "2s", do = "power_loss", node = "ua", restart_after = "0.1s" },
        ]
        required_effects = { power_losses = ">= 3", clock_changes = "== 1" }
    "#;
    let Some(run) = scenario(dir.path(), &[Injector::Disks, Injector::Clocks], steps) else {
        return;
    };
    expect_exit_code(0, run);
}

#[test]
fn steps_without_effect_make_the_run_void() {
    let dir = tempfile::tempdir().unwrap();
    let steps = r#"
        step = [
            { at = "1s", do = "kill", node = "ua" },
            { at = "2s", do = "disk", node = "ua", fault = "full", for = "2s" },
            { at = "1s", do = "clock", node = "lt", drift = "+10ms" },
            { at = "1s", do = "clock", node = "pl", jump = "+5s" },
        ]
    "#;
    let Some(run) = scenario(dir.path(), &[Injector::Clocks], steps) else {
        return;
    };

    // The drift amounts to less than a millisecond.
    let report = expect_exit_code(3, run);
    let named = [1, 2, 3, 4].map(|step| report.contains(&format!("step[{step}]")));
    assert_eq!(named, [false, true, true, false], "{report}");
    assert!(report.contains("clock_changes 1,"), "{report}");
}

#[test]
fn ctrl_c_cleans_up_processes_and_stores() {
    let dir = tempfile::tempdir().unwrap();
    let Some(mut run) = scenario(dir.path(), &[], "") else {
        return;
    };

    let mut child = run.stderr(Stdio::null()).spawn().unwrap();
    let wait_for_nodes = |count: usize| {
        let began = Instant::now();
        let lines = || {
            fs::read_dir("/proc")
                .unwrap()
                .filter_map(|it| fs::read_to_string(it.ok()?.path().join("cmdline")).ok())
        };
        while lines()
            .filter(|line| {
                line.contains("node\0run") && line.contains(dir.path().to_str().unwrap())
            })
            .count()
            != count
        {
            assert!(
                began.elapsed() < Duration::from_secs(30),
                "timed out waiting for exactly {count} node processes"
            );
            std::thread::sleep(Duration::from_millis(50));
        }
    };
    wait_for_nodes(3);
    kill_process(Pid::from_child(&child), Signal::INT).unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(4));

    wait_for_nodes(0);
    assert_eq!(
        fs::read_dir(dir.path()).unwrap().count(),
        2,
        "only the scenario file and the report directory may remain"
    );
}
