//! `vatra lab test`: its verdicts on our own subscribers and on the classic mistakes, and its cleanup.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Child, Command};

use anyhow::{Context, Result};
use chaos_tests::clients::source_path;
use chaos_tests::lab::{Lab, elements, text};
use chaos_tests::prerequisites::has_programs;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

const SECONDS_MAX: u64 = 180;

/// A running `vatra lab test` whose temporary files are in the directory of a [`Lab`]. It is killed on drop.
struct Run<'a> {
    lab: &'a Lab,
    child: Child,
}

impl<'a> Run<'a> {
    /// Starts the test in `chaos-tests/clients/services`. Its commands find the binary in `$VATRA`.
    fn start(lab: &'a Lab, arguments: &[&str]) -> Result<Run<'a>> {
        let child = Command::new(lab.binary())
            .args(["lab", "test", "--junit"])
            .arg(lab.dir().join("junit.xml"))
            .args(arguments)
            .current_dir(source_path("clients/services"))
            .env("TMPDIR", lab.dir())
            .env("VATRA", std::path::absolute(lab.binary())?)
            .env("PYTHONDONTWRITEBYTECODE", "1")
            .stdout(File::create(lab.dir().join("stdout"))?)
            .stderr(File::create(lab.dir().join("stderr"))?)
            .spawn()?;
        Ok(Run { lab, child })
    }

    /// Tests `services`, each of which is a name with its two commands.
    fn of_services(lab: &'a Lab, services: &[[&str; 3]], options: &[&str]) -> Result<Run<'a>> {
        let table = |service: &[&str; 3]| {
            let [name, run, dump] = service.map(|it| json!(it));
            format!("[[service]]\nname = {name}\nrun = {run}\ndump = {dump}\n")
        };
        let path = lab.dir().join("services.toml").display().to_string();
        fs::write(&path, String::from_iter(services.iter().map(table)))?;

        Run::start(lab, &[&["--services", &path], options].concat())
    }

    /// Waits for the exit, checks its code, and returns the standard output.
    fn finish(&mut self, code: i32) -> Result<String> {
        let status = self.child.wait()?;
        let stdout = self.read("stdout")?;
        assert_eq!(
            status.code(),
            Some(code),
            "{stdout}{}",
            self.read("stderr")?
        );
        Ok(stdout)
    }

    fn read(&self, file: &str) -> Result<String> {
        Ok(fs::read_to_string(self.lab.dir().join(file))?)
    }
}

impl Drop for Run<'_> {
    fn drop(&mut self) {
        let _gone = self.child.kill();
        let _gone = self.child.wait();
    }
}

const DUMP_COPY: &str = r#"cat "$VATRA_STATE_DIR/copy.json""#;

/// Returns the number of temporary labs that are left.
fn kept_labs(lab: &Lab) -> Result<usize> {
    let names = fs::read_dir(lab.dir())?.flatten().map(|it| it.file_name());
    let kept = names.filter(|name| name.to_string_lossy().starts_with("vatra-test-"));
    Ok(kept.count())
}

/// Returns the ID and the command line of each process that has `dir` in its environment or its arguments.
fn processes_in(dir: &Path) -> Result<Vec<(Pid, String)>> {
    let dir = dir.display().to_string();
    let mut processes = Vec::new();
    for entry in fs::read_dir("/proc")?.flatten() {
        let read = |name| {
            let bytes = fs::read(entry.path().join(name)).unwrap_or_default();
            String::from_utf8_lossy(&bytes).replace('\0', " ")
        };

        let command = read("cmdline");
        if let Ok(id) = entry.file_name().to_string_lossy().parse()
            && (command.contains(&dir) || read("environ").contains(&dir))
        {
            processes.push((Pid::from_raw(id).context("invalid PID")?, command));
        }
    }

    Ok(processes)
}

#[test]
fn our_mirrors_and_a_service_from_the_manual_pass() -> Result<()> {
    if !has_programs(&["python3", "node"]) {
        return Ok(());
    }

    // The example's table is the copy of `vatra mirror`, which is the Rust mirror.
    let sqlite = r#""$VATRA" mirror "$VATRA_STATE_DIR/alerts.json" --name "$VATRA_SUBSCRIPTION" |
        node ../../../clients/sqlite/alerts.mjs "$VATRA_STATE_DIR/alerts.db""#;
    let table = r#"python3 -c 'import sqlite3, sys
for (alert,) in sqlite3.connect(sys.argv[1], uri=True).execute("SELECT data FROM alerts"): print(alert)
' "file:$VATRA_STATE_DIR/alerts.db?mode=rw""#;
    let services = [
        ["rust-sqlite", sqlite, table],
        [
            "python",
            "python3 mirror.py run named",
            "python3 mirror.py dump named",
        ],
        [
            "python-unnamed",
            "python3 mirror.py run unnamed",
            "python3 mirror.py dump unnamed",
        ],
        ["manual", "python3 subscriber.py none", DUMP_COPY],
    ];

    let lab = Lab::empty(1, None)?;
    let mut run = Run::of_services(&lab, &services, &[])?;
    let output = run.finish(0)?;

    assert_eq!(output.matches("ok    ").count(), 4 * 8 - 1, "{output}");
    assert!(
        output.contains("skip  repeats (python-unnamed)"),
        "{output}"
    );
    assert!(output.ends_with("Verdict: PASS\n"), "{output}");
    assert_eq!(run.read("junit.xml")?.matches("<testcase ").count(), 4 * 8);
    assert_eq!(kept_labs(&lab)?, 0);
    Ok(())
}

#[test]
fn each_classic_mistake_fails_its_step_and_is_given_its_rule() -> Result<()> {
    if !has_programs(&["python3"]) {
        return Ok(());
    }

    // The mistake, its step, how the first alert differs, and words of the rule.
    let mistakes = [
        ["never-acknowledges", "edits", "", "Acknowledge the events"],
        ["ignores-left", "left", "extra", "ends in `.left`"],
        ["inserts-repeats", "repeats", "repeated", "at least once"],
        ["acknowledges-first", "crash", "", "before you acknowledge"],
        ["ignores-retractions", "retractions", "", "`retracted`"],
        [
            "skips-older-times",
            "partition",
            "different",
            "whatever its `time`",
        ],
        [
            "never-fails-over",
            "older-states",
            "missing",
            "the next node",
        ],
        [
            "keeps-older-state",
            "older-states",
            "different",
            "an older state",
        ],
        ["ignores-resets", "reset", "extra", "`vatra.reset`"],
    ];
    let commands = mistakes.map(|[mistake, ..]| format!("exec python3 subscriber.py {mistake}"));
    let services = mistakes.iter().zip(&commands);
    let services = Vec::from_iter(services.map(|(it, command)| [it[0], command, DUMP_COPY]));

    let lab = Lab::empty(1, None)?;
    let mut run = Run::of_services(&lab, &services, &["--json", "--timeout", "6s"])?;
    let report: Value = serde_json::from_str(&run.finish(1)?)?;
    assert_eq!(report["verdict"], "fail");
    assert_eq!(report["void_reason"], Value::Null);

    let junit = run.read("junit.xml")?;
    assert_eq!(junit.matches("<failure ").count(), mistakes.len());

    for ([name, step, kind, rule], service) in mistakes.iter().zip(elements(&report["services"])) {
        let failed = elements(&service["steps"]).find(|it| it["outcome"] != "pass");
        let failed = failed.with_context(|| format!("{name} has passed"))?;
        let first = &failed["differences"][0];

        assert_eq!(failed["step"], *step, "{name}: {failed}");
        assert!(text(first, "kind").contains(kind), "{name}: {failed}");
        assert!(text(&failed["rule"], "text").contains(rule), "{failed}");
        assert!(text(failed, "problem").contains(&text(first, "alert")[..8]));
        assert!(junit.contains(&text(&failed["rule"], "link")));
        assert!(Path::new(&text(failed, "log")).exists());
    }
    Ok(())
}

#[test]
fn faults_of_the_commands_are_named() -> Result<()> {
    let services = [
        ["exits", "echo no database >&2; exit 7", "true"],
        ["broken", "sleep 600", "echo locked >&2; exit 1"],
        ["hangs", "sleep 600", "sleep 600"],
        ["text", "sleep 600", "echo Outage"],
        ["endless", "sleep 600", "truncate -s 65M /dev/stdout"],
        [
            "restless",
            "sleep 600",
            r#"printf '{"id": "%032d", "title": ""}' $$"#,
        ],
    ];

    let lab = Lab::empty(1, None)?;
    let options = ["--steps", "left", "--timeout", "1s"];
    let output = Run::of_services(&lab, &services, &options)?.finish(1)?;

    for line in [
        "FAIL  left (exits): the service ended (exit status: 7) after printing: no database",
        "FAIL  left (broken): the dump command ended (exit status: 1) after printing: locked",
        "FAIL  left (hangs): the dump command did not end within 1s",
        "FAIL  left (text): the dump command printed something else than alerts: invalid JSON",
        "FAIL  left (endless): the dump command printed more than",
        "FAIL  left (restless): still holds 00000000",
        "test-your-service.md#print-your-copy",
    ] {
        assert!(output.contains(line), "{line} is not in {output}");
    }
    assert_eq!(kept_labs(&lab)?, 1);
    Ok(())
}

#[test]
fn bad_arguments_are_usage_errors() -> Result<()> {
    let lab = Lab::empty(1, None)?;
    let alert = lab.dir().join("alert.json").display().to_string();
    fs::write(&alert, r#"{"severity": "terrible"}"#)?;

    for (options, cause) in [
        (["--steps", "lefts"], "older-states"),
        (["--alert", &alert], "severity"),
        (["--filter", "text=outage"], "`text`"),
        (["--filter", "sector=water"], "give --alert a file"),
    ] {
        let arguments = [&options[..], &["--dump", "true", "--", "true"]].concat();
        let mut run = Run::start(&lab, &arguments)?;
        run.finish(2)?;

        let errors = run.read("stderr")?;
        assert!(errors.contains(cause), "{errors}");
    }
    assert_eq!(kept_labs(&lab)?, 0);
    Ok(())
}

/// Starts a test whose service is a pipeline that ignores signals, and waits until its dump command hangs too.
fn start_stubborn_service(lab: &Lab) -> Result<Run<'_>> {
    let service = "trap '' HUP INT TERM; sleep 601 | sleep 602";
    let arguments = ["--dump", "sleep 603", "--", "sh", "-c", service];
    let run = Run::start(lab, &arguments)?;

    lab.wait_until(SECONDS_MAX, "the service and its dump", || {
        let processes = processes_in(lab.dir())?;
        Ok(processes
            .iter()
            .filter(|it| it.1.starts_with("sleep"))
            .count()
            == 3)
    })?;
    Ok(run)
}

fn wait_until_no_process_is_left(lab: &Lab) -> Result<()> {
    lab.wait_until(SECONDS_MAX, "all processes to end", || {
        let processes = processes_in(lab.dir())?;
        anyhow::ensure!(processes.is_empty(), "{processes:?}");
        Ok(true)
    })?;
    Ok(())
}

#[test]
fn no_process_survives_an_interrupted_or_killed_test() -> Result<()> {
    let lab = Lab::empty(1, None)?;

    let mut run = start_stubborn_service(&lab)?;
    kill_process(Pid::from_child(&run.child), Signal::INT)?;
    assert!(run.finish(3)?.contains("VOID  interrupted"));
    wait_until_no_process_is_left(&lab)?;
    assert_eq!(kept_labs(&lab)?, 0);

    start_stubborn_service(&lab)?.child.kill()?;
    wait_until_no_process_is_left(&lab)
}

#[test]
fn death_of_a_node_makes_the_run_void() -> Result<()> {
    let lab = Lab::empty(1, None)?;
    let service = ["idle", "sleep 600", r#"touch "$TMPDIR/dumped""#];
    let mut run = Run::of_services(&lab, &[service], &["--timeout", "10m"])?;
    lab.wait_until(SECONDS_MAX, "the first dump", || {
        Ok(lab.dir().join("dumped").exists())
    })?;

    let nodes = processes_in(lab.dir())?;
    let node = nodes.iter().find(|it| it.1.trim().ends_with("/lt-2"));
    kill_process(node.context("no node")?.0, Signal::KILL)?;

    assert!(run.finish(3)?.contains("VOID  lt-2 has exited"));
    assert_eq!(run.read("junit.xml")?.matches("<error ").count(), 8);
    assert_eq!(kept_labs(&lab)?, 1);
    wait_until_no_process_is_left(&lab)
}
