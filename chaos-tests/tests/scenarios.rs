//! End-to-end tests of `vatra-chaos` with scenario files: exit codes, reports and reproducibility.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use chaos_tests::netns;
use serde_json::{Value, json};
use vatra_sim::scenario::format::{Backend, Scenario};
use vatra_sim::scenario::library::LIBRARY;

/// A scenario with three members, of which one is partitioned and another is killed.
const SMALL: &str = r#"
schema = 1
name = "small"
why = "a test"
seed = 7
duration = "8s"
settle = "5s"

[mesh]
nodes = ["ee", "lv", "lt"]

[workload]
alerts = "10/s"

[[step]]
at = "2s"
do = "isolate"
node = "ee"
for = "3s"

[[step]]
at = "3s"
do = "kill"
node = "lv"
restart_after = "1s"

[[step]]
at = "7s"
do = "check"
within = "1s"

[core]
keep_broken = []
"#;

fn chaos(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_vatra-chaos"))
        .args(arguments)
        .output()
        .expect("the command starts")
}

fn sim(arguments: &[&str]) -> Output {
    chaos(&[&["sim"], arguments].concat())
}

fn stdout(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Writes the [`SMALL`] scenario followed by `more` to a file, and returns its path.
fn file(dir: &Path, name: &str, more: &str) -> PathBuf {
    let path = dir.join(name);
    fs::write(&path, format!("{SMALL}{more}")).expect("the file is writable");
    path
}

fn dir() -> tempfile::TempDir {
    tempfile::tempdir().expect("a temporary directory can be created")
}

fn text(path: &Path) -> &str {
    path.to_str().expect("the path is UTF-8")
}

#[test]
fn exit_codes_reflect_verdict() {
    let dir = dir();
    let good = file(dir.path(), "good.toml", "");
    let passed = chaos(&["run", text(&good)]);
    assert_eq!(passed.status.code(), Some(0), "{}", stdout(&passed));
    assert!(
        stdout(&passed).contains("PASS") && !stdout(&passed).contains("to reproduce"),
        "{}",
        stdout(&passed)
    );
    assert!(
        stdout(&passed)
            .lines()
            .all(|line| line.chars().count() <= 100),
        "{}",
        stdout(&passed)
    );
    assert!(
        !stdout(&passed).contains('\u{1b}'),
        "the output has colour codes although it is not a terminal"
    );

    let safety = file(
        dir.path(),
        "safety.toml",
        "[expect.metric]\nkills = \"== 0\"\n",
    );
    let failed = chaos(&["run", text(&safety)]);
    assert_eq!(failed.status.code(), Some(1), "{}", stdout(&failed));

    let late = file(
        dir.path(),
        "late.toml",
        "[expect]\nconverge_after_heal = \"<= 1ms\"\n",
    );
    let failed = chaos(&["run", text(&late), "--seed", "42"]);
    assert_eq!(failed.status.code(), Some(2), "{}", stdout(&failed));
    let line = format!("to reproduce: vatra-chaos run {} --seed 42", text(&late));
    assert_eq!(
        stdout(&failed)
            .lines()
            .filter(|candidate| *candidate == line)
            .count(),
        1,
        "{}",
        stdout(&failed)
    );

    let void = file(
        dir.path(),
        "void.toml",
        "[required_effects]\nkills = \">= 100\"\n",
    );
    let nothing = chaos(&["run", text(&void)]);
    assert_eq!(nothing.status.code(), Some(3), "{}", stdout(&nothing));
    assert!(
        stdout(&nothing).contains("kills 1, expected >= 100"),
        "{}",
        stdout(&nothing)
    );

    for (more, expected) in [
        (
            "[required_effects]\nkils = \">= 1\"\n",
            "required_effects.kils: unknown counter \"kils\"; did you mean \"kills\"?",
        ),
        (
            "[[step]]\nat = \"1s\"\ndo = \"cpu\"\nnode = \"ee\"\nshare = \"5%\"\n",
            "step[4]: the sim backend does not support the verb \"cpu\"",
        ),
        (
            "[[step]]\nat = \"1s\"\ndo = \"webhook\"\nnode = \"ee\"\nmode = \"dead\"\n",
            "supported backends: netns",
        ),
        (
            "[workload2]\nx = 1\n",
            "workload2: unknown field `workload2`, expected one of `schema`, ",
        ),
    ] {
        let bad = file(dir.path(), "bad.toml", more);
        let rejected = chaos(&["run", text(&bad)]);
        assert_eq!(rejected.status.code(), Some(4), "{}", stderr(&rejected));
        assert!(
            stderr(&rejected).contains(expected),
            "{}\nshould contain {expected}",
            stderr(&rejected)
        );
    }

    let bad = file(
        dir.path(),
        "bad.toml",
        "[[step]]\nat = \"1s\"\ndo = \"leave\"\nnode = \"*\"\n",
    );
    let rejected = chaos(&["run", text(&bad)]);
    assert_eq!(rejected.status.code(), Some(4), "{}", stderr(&rejected));
    assert!(
        stderr(&rejected).contains("step[4].node: all full members would leave"),
        "{}",
        stderr(&rejected)
    );

    for arguments in [
        &["run", "no-such-file.toml"][..],
        &["sim", "seeds", "5..5"],
        &["sim", "seeds", "x..9"],
        &["sim", "fly"],
        &["explain", "nonsense"],
    ] {
        let rejected = chaos(arguments);
        assert_eq!(
            rejected.status.code(),
            Some(4),
            "{arguments:?}: {}",
            stderr(&rejected)
        );
    }
    assert_eq!(sim(&["--help"]).status.code(), Some(0));
}

#[test]
fn netns_backend_accepts_library_scenarios_that_list_it() {
    for (name, text) in LIBRARY {
        let scenario = Scenario::read(name, text).unwrap_or_else(|error| panic!("{error}"));
        assert_eq!(
            netns::check(&scenario, scenario.seed).is_ok(),
            scenario.backends.contains(&Backend::Netns),
            "{name}"
        );
    }
}

#[test]
fn mixed_scenario_is_never_skipped_once_a_previous_version_is_named() {
    let arguments = ["run", "mixed-site", "--skip-unable", "--previous"];

    // The simulator cannot run the scenario, so any file will do.
    for (previous, expected) in [
        ("/no/such/vatra", "no such file"),
        (env!("CARGO_BIN_EXE_vatra-chaos"), "does not include"),
    ] {
        let refused = chaos(&[&arguments[..], &[previous]].concat());
        let message = stderr(&refused);
        assert_eq!(refused.status.code(), Some(4));
        assert!(
            message.contains(expected) && !message.contains("not tested"),
            "{message}"
        );
    }
}

#[test]
fn unlisted_backend_rejects_scenario() {
    let dir = dir();
    let path = dir.path().join("other.toml");
    fs::write(&path, SMALL.replace("seed = 7", "backends = [\"netns\"]"))
        .expect("the file is writable");

    let rejected = chaos(&["run", text(&path)]);
    assert_eq!(rejected.status.code(), Some(4));
    assert!(
        stderr(&rejected).contains("does not include \"sim\""),
        "{}",
        stderr(&rejected)
    );
}

/// Parses the output of a command as JSON lines.
fn lines(output: &Output) -> Vec<Value> {
    stdout(output)
        .lines()
        .map(|line| serde_json::from_str(line).expect("the line is valid JSON"))
        .collect()
}

#[test]
fn seed_range_is_half_open_and_reproducible() {
    let dir = dir();
    let good = file(dir.path(), "good.toml", "");
    let runs: Vec<Output> = (0..2)
        .map(|_| {
            sim(&[
                "seeds",
                "3..6",
                "--scenario",
                text(&good),
                "--json",
                "--jobs",
                "2",
            ])
        })
        .collect();
    for run in &runs {
        assert_eq!(run.status.code(), Some(0), "{}{}", stdout(run), stderr(run));
    }

    let first = lines(&runs[0]);
    let second = lines(&runs[1]);
    let seeds: Vec<u64> = first
        .iter()
        .filter_map(|line| line["seed"].as_u64())
        .collect();
    assert_eq!(seeds, [3, 4, 5]);

    for (a, b) in first.iter().zip(&second) {
        assert_eq!(a["verdict"], "pass");
        assert_eq!(
            a["history_hash"], b["history_hash"],
            "one seed produced two different histories"
        );
        assert!(
            a["simulated_s"]
                .as_f64()
                .is_some_and(|seconds| seconds >= 8.0)
        );
        assert!(a["wall_s"].is_f64() && a["violations"].as_array().is_some_and(Vec::is_empty));
    }

    assert_ne!(
        first[0]["history_hash"], first[1]["history_hash"],
        "two seeds produced the same history"
    );
}

#[test]
fn randomly_generated_scenarios_replay() {
    let generated = sim(&["seeds", "0..2", "--json"]);
    assert_eq!(
        generated.status.code(),
        Some(0),
        "{}{}",
        stdout(&generated),
        stderr(&generated)
    );

    let replayed = sim(&["replay", "1", "--json"]);
    assert_eq!(
        lines(&replayed)[0]["history_hash"],
        lines(&generated)[1]["history_hash"]
    );

    // The scenario that a seed generates can be saved as a file that produces the same history.
    let dir = dir();
    let path = dir.path().join("drawn.toml");
    fs::write(&path, stdout(&sim(&["replay", "1", "--print"]))).expect("the file is writable");

    let run = chaos(&["run", text(&path), "--json"]);
    assert_eq!(
        lines(&run)[0]["history_hash"],
        lines(&generated)[1]["history_hash"],
        "{}",
        stderr(&run)
    );
}

#[test]
fn largest_seeds_round_trip_through_printed_scenario() {
    let dir = dir();
    for seed in [1 << 63, u64::MAX] {
        let path = dir.path().join("large.toml");
        fs::write(
            &path,
            stdout(&sim(&["replay", &seed.to_string(), "--print"])),
        )
        .expect("the file is writable");

        let scenario = Scenario::read(
            "large",
            &fs::read_to_string(&path).expect("the file is readable"),
        )
        .expect("the scenario is valid");
        assert_eq!(scenario.seed, seed);
    }
}

#[test]
fn last_full_member_cannot_leave() {
    let dir = dir();
    let leave = |node: &str| format!("[[step]]\nat = \"4s\"\ndo = \"leave\"\nnode = \"{node}\"\n");
    let steps = ["ee", "lv", "lt"].map(leave).concat();

    // Remove the convergence check, because the last member has nobody to converge with.
    let small = SMALL.replace("within = \"1s\"", "");
    let path = dir.path().join("leave.toml");
    fs::write(&path, format!("{small}{steps}")).expect("the file is writable");

    let run = &lines(&chaos(&["run", text(&path), "--json"]))[0];
    assert_eq!(
        (&run["verdict"], &run["counters"]["left"]),
        (&"void".into(), &2.into()),
        "{run}"
    );
    assert_eq!(run["violations"], json!([]), "{run}");
    assert_eq!(run["ineffective_steps"], json!(["step[6]: leave node=lt"]));
}

#[test]
fn conditional_step_waits_for_fork_proof() {
    let dir = dir();
    let path = dir.path().join("forked.toml");

    // Remove the convergence check, because a revoked node is not required to converge.
    let small = SMALL.replace("within = \"1s\"", "");
    let forked = small.replace("\"lt\"]", "\"lt\", \"pl\"]\nbyzantine = [\"pl\"]");
    let steps = "[[step]]\nat = \"1s\"\ndo = \"byz\"\nnode = \"pl\"\nact = \"equivocate\"\n\n\
                 [[step]]\nwhen = \"lv.fork_proofs >= 1\"\ndo = \"revoke\"\nkey = \"pl\"\n\n\
                 [required_effects]\nrevoked = \"== 1\"\nfork_proofs = \">= 3\"\n";
    fs::write(&path, format!("{forked}{steps}")).expect("the file is writable");

    let run = chaos(&["run", text(&path)]);
    assert_eq!(
        run.status.code(),
        Some(0),
        "{}{}",
        stdout(&run),
        stderr(&run)
    );
}

#[test]
fn settle_timeout_has_millisecond_precision() {
    let dir = dir();
    let path = dir.path().join("settle.toml");
    fs::write(&path, SMALL.replace("settle = \"5s\"", "settle = \"1ms\""))
        .expect("the file is writable");

    let run = chaos(&["run", text(&path)]);
    assert_eq!(run.status.code(), Some(2), "{}", stdout(&run));
    assert!(
        stdout(&run).contains("did not converge within 1ms"),
        "{}",
        stdout(&run)
    );
}

#[test]
fn report_replays_and_shrinks_to_minimal_failure() {
    let dir = dir();
    // The single kill makes this fail, regardless of the other steps.
    let failing = file(
        dir.path(),
        "failing.toml",
        "[expect.metric]\nkills = \"== 0\"\n",
    );
    let report = dir.path().join("report.json");
    let failed = chaos(&[
        "run",
        text(&failing),
        "--seed",
        "9",
        "--report",
        text(dir.path()),
    ]);
    assert_eq!(failed.status.code(), Some(1));

    let report_json: Value =
        serde_json::from_slice(&fs::read(&report).expect("the report is readable"))
            .expect("the report is valid JSON");
    assert_eq!(&report_json["verdict"], &Value::from("fail"));
    assert_eq!(&report_json["exit_code"], &Value::from(1));
    assert_eq!(sim(&["replay", text(&report)]).status.code(), Some(1));

    let smallest = dir.path().join("smallest.toml");
    let shrunk = sim(&[
        "shrink",
        text(&report),
        "--seconds",
        "60",
        "--out",
        text(&smallest),
    ]);
    assert_eq!(shrunk.status.code(), Some(1), "{}", stderr(&shrunk));

    let scenario = Scenario::read(
        "smallest",
        &fs::read_to_string(&smallest).expect("the file is readable"),
    )
    .expect("the scenario is valid");
    assert_eq!(scenario.steps.len(), 1, "{scenario}");
    assert!(scenario.node_names().count() < 3, "{scenario}");
    assert!(
        stderr(&shrunk).contains("# to reproduce: vatra-chaos run"),
        "{}",
        stderr(&shrunk)
    );
    assert_eq!(chaos(&["run", text(&smallest)]).status.code(), Some(1));

    let good = file(dir.path(), "good.toml", "");
    let nothing = sim(&["shrink", text(&good)]);
    assert_eq!(nothing.status.code(), Some(4));
    assert!(
        stderr(&nothing).contains("does not fail"),
        "{}",
        stderr(&nothing)
    );
}

#[test]
fn diff_finds_divergence_and_why_traces_entries() {
    let dir = dir();
    let good = file(dir.path(), "good.toml", "");
    let history = dir.path().join("history");
    assert_eq!(
        chaos(&["run", text(&good), "--history", text(&history)])
            .status
            .code(),
        Some(0)
    );

    let same = sim(&["diff", text(&history), &format!("{}@7", text(&good))]);
    assert_eq!(same.status.code(), Some(0), "{}", stdout(&same));
    assert!(
        stdout(&same).starts_with("identical: "),
        "{}",
        stdout(&same)
    );

    let other = sim(&["diff", "7", "8", "--scenario", text(&good)]);
    assert_eq!(other.status.code(), Some(1));
    assert!(
        stdout(&other).contains("runs diverge") && stdout(&other).contains("\nB   "),
        "{}",
        stdout(&other)
    );

    // Trace the first entry that became durable anywhere, by a prefix of its hash.
    let events = fs::read_to_string(&history).expect("the history is readable");
    let durable = events
        .lines()
        .find_map(|line| line.split(" durable ").nth(1))
        .expect("an entry was written");
    let why = sim(&["why", durable, "--run", text(&good)]);
    assert_eq!(why.status.code(), Some(0), "{}", stderr(&why));

    let paths = stdout(&why);
    assert!(
        paths.contains("written locally")
            && paths.contains("by ee at") | paths.contains("by lv at") | paths.contains("by lt at"),
        "{paths}"
    );
    assert_eq!(paths.matches("durable at").count(), 3, "{paths}");

    // Trace the same entry as `log/seq`, the form used in violation reports, and then its whole log.
    let entry_ref = paths
        .lines()
        .next()
        .and_then(|line| line.split(" at ").nth(1)?.split(", ").next())
        .expect("the first line names an entry");
    let (log, number) = entry_ref
        .split_once('/')
        .expect("the entry has the form log/seq");
    for same in [
        entry_ref,
        &format!("{log} {number}"),
        &format!("{}/{number}", &log[..8]),
    ] {
        assert_eq!(
            stdout(&sim(&["why", same, "--run", text(&good)])),
            paths,
            "{same}"
        );
    }

    let whole = stdout(&sim(&["why", log, "--run", text(&good)]));
    assert!(
        whole.contains(&paths) && whole.contains("more entries"),
        "{whole}"
    );

    let apart = "[[step]]\nat = \"4s\"\ndo = \"check\"\nwithin = \"100ms\"\n";
    let failing = file(dir.path(), "apart.toml", apart);
    let failed = stdout(&chaos(&["run", text(&failing)]))
        .split_whitespace()
        .collect::<Vec<_>>()
        .join(" ");
    let evidence = failed
        .split(" is missing ")
        .nth(1)
        .and_then(|rest| rest.split(' ').next())
        .filter(|entry_ref| entry_ref.contains('/'))
        .unwrap_or_else(|| panic!("{failed}"));
    assert_eq!(
        sim(&["why", evidence, "--run", text(&failing)])
            .status
            .code(),
        Some(0),
        "{evidence}"
    );
    assert_eq!(
        sim(&["why", "ffffffffffffffffffff", "--run", text(&good)])
            .status
            .code(),
        Some(4)
    );
}

#[test]
fn closed_pipe_ends_command_quietly() {
    let dir = dir();
    let good = text(&file(dir.path(), "good.toml", "")).to_owned();
    let failing = text(&file(
        dir.path(),
        "failing.toml",
        "[expect.metric]\nkills = \"== 0\"\n",
    ))
    .to_owned();
    let many = ["sim", "seeds", "0..4", "--scenario", &good];
    for arguments in [
        &["list"][..],
        &["explain"],
        &["run", &good],
        &["run", &good, "--json"],
        &many,
        &[&many[..], &["--json"]].concat(),
        &["sim", "replay", "1", "--print"],
        &["sim", "shrink", &failing, "--seconds", "1"],
        &["sim", "diff", "7", "8", "--scenario", &good],
        &["sim", "why", "0", "--run", &good],
    ] {
        // Close the read end before the command prints anything.
        let (reader, writer) = std::io::pipe().expect("a pipe can be created");
        drop(reader);

        let mut command = Command::new(env!("CARGO_BIN_EXE_vatra-chaos"));
        let output = command
            .args(arguments)
            .stdout(writer)
            .output()
            .expect("the command starts");
        assert_eq!(
            output.status.code(),
            Some(141),
            "{arguments:?}: {}",
            stderr(&output)
        );
        assert!(
            !stderr(&output).contains("panicked") && !stderr(&output).contains("error"),
            "{}",
            stderr(&output)
        );
    }

    // A closed standard error loses only the summary, and does not change the exit code.
    let (reader, writer) = std::io::pipe().expect("a pipe can be created");
    drop(reader);

    let mut command = Command::new(env!("CARGO_BIN_EXE_vatra-chaos"));
    let command = command.args(many).arg("--json").stderr(writer);
    assert_eq!(
        command.output().expect("the command starts").status.code(),
        Some(0)
    );
}

#[test]
fn report_includes_traffic_amplification() {
    let dir = dir();
    let good = file(dir.path(), "good.toml", "");
    let run = &lines(&chaos(&["run", text(&good), "--json"]))[0];
    assert_eq!(
        (&run["invariants"]["R4"], &run["invariants"]["R2"]),
        (&"pass".into(), &"not tested".into()),
        "{run}"
    );
    assert!(
        run["traffic"]["spread"]["deliveries"]
            .as_u64()
            .is_some_and(|count| count >= 48),
        "{run}"
    );

    let report = stdout(&chaos(&["run", text(&good)]));
    assert!(
        report.contains("R4   pass") && report.contains("  healthy      1."),
        "{report}"
    );
    assert!(
        stdout(&chaos(&["explain", "R4"])).contains("copies and bytes"),
        "{report}"
    );

    // R4 is not checked if any member is hostile.
    let path = dir.path().join("hostile.toml");
    let hostile = SMALL.replace("\"lt\"]", "\"lt\", \"pl\"]\nbyzantine = [\"pl\"]");
    fs::write(&path, hostile).expect("the file is writable");
    let run = &lines(&chaos(&["run", text(&path), "--json"]))[0];
    assert_eq!(run["invariants"]["R4"], "not tested", "{run}");
    assert_eq!(run["untested"]["R4"], "a member was Byzantine", "{run}");
}

#[test]
fn list_and_explain_cover_all_names() {
    let listed = stdout(&chaos(&["list"]));
    assert_eq!(listed.lines().count(), LIBRARY.len());
    assert!(listed.contains("cable-cut"));

    let words = stdout(&chaos(&["explain"]));
    for line in words.lines() {
        let (_, names) = line
            .split_once(": ")
            .expect("the line has a title and a list of names");
        for word in names.split(", ") {
            let explained = chaos(&["explain", word]);
            assert_eq!(explained.status.code(), Some(0), "{word}");
            assert!(stdout(&explained).len() > word.len() + 10, "{word}");
        }
    }

    let unsupported = "verbs that the simulator does not support: \
        cpu, memory, fds, truncate, subscriber, webhook, maintenance, upgrade\n";
    assert!(words.contains(unsupported), "{words}");

    for (verb, expected) in [
        (
            "cpu",
            "does not support this verb: simulated nodes are not processes. Supported backends: netns.\n",
        ),
        ("disk", "does not support fault = \"flip\": "),
        (
            "import",
            "does not support damage = \"flipped\": simulated bundles are not files.",
        ),
    ] {
        let explained = stdout(&chaos(&["explain", verb]));
        assert!(explained.contains(expected), "{explained}");
    }

    assert!(!stdout(&chaos(&["explain", "kill"])).contains("does not support"));
    assert!(
        stdout(&chaos(&["explain", "cable-cut"]))
            .contains("partition groups=[[ee, lv], [*]] for 40s")
    );
}

/// Writes a scenario with a latency `target` and a `fault` of four seconds, and returns its path.
fn blackout(dir: &Path, target: &str, fault: &str) -> PathBuf {
    let scenario = format!(
        r#"
        schema = 1
        name = "blackout"
        duration = "10s"
        mesh.nodes = ["ua", "lt", "pl"]
        workload.alerts = "3/s"
        core.keep_broken = []
        expect.{target}

        [[step]]
        at = "1s"
        for = "4s"
        link = "ua<->*"
        {fault}
        "#
    );

    let path = dir.join("blackout.toml");
    fs::write(&path, scenario).expect("the file is writable");
    path
}

#[test]
fn total_packet_loss_does_not_pass_a_latency_target() {
    let dir = dir();
    for (fault, exit_code, expected) in [
        ("do = 'set'\nloss = '1%'", 0, "PASS"),
        ("do = 'cut'", 2, "p99 propagation latency was"),
        ("do = 'set'\nloss = '100%'", 4, "more than 35% packet loss"),
    ] {
        let path = blackout(dir.path(), "propagation_p99 = '<= 2s'", fault);
        let output = chaos(&["run", text(&path)]);
        let report = stdout(&output) + &stderr(&output);
        assert_eq!(output.status.code(), Some(exit_code), "{report}");
        assert!(report.contains(expected), "{report}");
    }
}

#[test]
fn missed_latency_target_names_an_entry_to_trace() {
    let dir = dir();
    for target in [
        "propagation_p99 = '<= 2s'",
        "converge_after_heal = '<= 100ms'",
    ] {
        let path = blackout(dir.path(), target, "do = 'cut'");
        let report = stdout(&chaos(&["run", text(&path)]));
        assert!(report.contains("FAIL a latency target"), "{report}");
        assert!(report.contains("pass convergence"), "{report}");

        let mut words = report
            .split_whitespace()
            .skip_while(|word| *word != "entry");
        let entry = words.nth(1).expect("the evidence names an entry");
        let trace = stdout(&sim(&["why", entry, "--run", text(&path)]));
        assert_eq!(trace.matches("durable at").count(), 3, "{report}{trace}");
    }
}

#[test]
fn recovery_from_a_swizzle_is_timed_from_its_reconnections() {
    let dir = dir();
    let path = dir.path().join("swizzle.toml");
    let swizzle = "{ at = '1s', do = 'swizzle', for = '8s' }";
    let clock = "{ at = '1s', do = 'clock', node = 'n3', jump = '1ms', for = '2s' }";

    for (other, limit, exit_code) in [("", "25ms", 2), (clock, "3s", 0)] {
        let scenario = format!(
            "schema = 1\nname = 'x'\nduration = '10s'\nmesh.nodes = 3\nworkload.alerts = '3/s'\n\
             core.keep_broken = []\nexpect.converge_after_heal = '<= {limit}'\nstep = [{swizzle}, {other}]"
        );
        fs::write(&path, scenario).expect("the file is writable");

        let output = chaos(&["run", text(&path)]);
        assert_eq!(output.status.code(), Some(exit_code), "{}", stdout(&output));
    }
}
