//! Operator workflows against the real binary, with running, stopped and corrupt nodes.

mod recovery;
mod tls;

use std::fs::{self, File};
use std::net::{TcpListener, UdpSocket};
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::program::{fail, stderr, stdout, succeed, vatra};

const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Creates a lab of two members, peered with each other, on free ports.
fn lab(home: &Path) {
    let is_free = |port: u16| {
        UdpSocket::bind(("127.0.0.1", port)).is_ok()
            && TcpListener::bind(("127.0.0.1", port + 1)).is_ok()
    };

    // Each test has its own four ports, below those of the lab tests and below the ephemeral range. Without nextest,
    // the tests share one process.
    static LAB_COUNT: AtomicU32 = AtomicU32::new(0);
    let slot = std::process::id() + 97 * LAB_COUNT.fetch_add(1, Ordering::Relaxed);
    let first = 4_000 + 4 * u16::try_from(slot % 1_400).expect("value is below 1,400");
    let port = (first..10_000)
        .step_by(4)
        .find(|port| is_free(*port) && is_free(port + 2))
        .expect("no free port");
    succeed(
        home,
        &format!("lab new --members UA,LT --topology line --dir lab --base-port {port}"),
    );
}

/// Node process that is shut down gracefully when dropped.
struct RunningNode {
    process: Child,
}

impl RunningNode {
    fn start(home: &Path) -> RunningNode {
        RunningNode::start_in(home, "lab/ua-1")
    }

    fn start_in(home: &Path, dir: &str) -> RunningNode {
        let log = File::create(home.join("log")).expect("failed to create log file");
        let mut command = Command::new(env!("CARGO_BIN_EXE_vatra"));
        command
            .args(["node", "run", "--dir", dir])
            .current_dir(home)
            .stdin(Stdio::null())
            .stderr(log);

        let node = RunningNode {
            process: command.spawn().expect("failed to run vatra"),
        };
        let deadline = Instant::now() + START_TIMEOUT;
        while vatra(home, &format!("status --live --dir {dir}"))
            .status
            .code()
            != Some(0)
        {
            let log = || fs::read_to_string(home.join("log")).unwrap_or_default();
            assert!(Instant::now() < deadline, "node did not start: {}", log());
            std::thread::sleep(Duration::from_millis(50));
        }

        node
    }

    fn stop(mut self) {
        self.terminate();
    }

    fn signal(&self, signal: Signal) {
        // The process may have exited already.
        let _ = kill_process(Pid::from_child(&self.process), signal);
    }

    fn terminate(&mut self) {
        self.signal(Signal::TERM);
        let _ = self.process.wait();
    }
}

impl Drop for RunningNode {
    fn drop(&mut self) {
        self.terminate();
    }
}

const PUBLISH: &str = "alert publish --kind outage --severity minor --sector energy --tlp clear --title one --dir lab/ua-1";

#[test]
#[ignore = "slow"]
fn bundle_status_and_doctor_report_consistent_results() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    lab(home);
    let config = home.join("lab/ua-1/node.toml");
    let text = fs::read_to_string(&config).unwrap();
    assert!(!text.contains("[limits]"), "{text}");
    fs::write(&config, format!("{text}\n[limits]\nbundle_mib = 1\n")).unwrap();
    let node = RunningNode::start(home);
    succeed(home, PUBLISH);

    // The node rejects an oversized bundle based on its declared length.
    fs::write(home.join("large.bundle"), vec![0; 24 << 20]).unwrap();
    let error = fail(home, "bundle import large.bundle --dir lab/ua-1");
    assert!(
        error.contains("limits.bundle_mib") && error.contains("--since"),
        "{error}"
    );
    assert!(error.contains("1048576 bytes"), "{error}");
    succeed(home, "bundle export good.bundle --dir lab/ua-1");
    assert!(succeed(home, "bundle import good.bundle --dir lab/ua-1").contains("0 rejected"));

    // A receipt overwrites another file only with `--force`, and never overwrites the bundle.
    let good = fs::read(home.join("good.bundle")).unwrap();
    fs::write(home.join("note"), "a list of telephone numbers").unwrap();
    std::os::unix::fs::symlink("good.bundle", home.join("link")).unwrap();
    fs::hard_link(home.join("good.bundle"), home.join("r.part")).unwrap();

    for (options, expected) in [
        ("", "receipt file good.bundle.receipt already exists"),
        ("--receipt note", "receipt file note already exists"),
        (
            "--receipt good.bundle --force",
            "would overwrite the bundle",
        ),
        (
            "--receipt ./lab/../good.bundle --force",
            "would overwrite the bundle",
        ),
        ("--receipt link --force", "would overwrite the bundle"),
        ("--receipt r --force", "would overwrite the bundle"),
    ] {
        let output = vatra(
            home,
            &format!("bundle import good.bundle --dir lab/ua-1 {options}"),
        );
        assert_eq!(
            output.status.code(),
            Some(2),
            "{options}: {}",
            stderr(&output)
        );
        assert!(
            stderr(&output).contains(expected),
            "{options}: {}",
            stderr(&output)
        );
    }

    assert_eq!(fs::read(home.join("good.bundle")).unwrap(), good);
    assert_eq!(
        fs::read(home.join("note")).unwrap(),
        b"a list of telephone numbers"
    );

    succeed(
        home,
        "bundle import good.bundle --dir lab/ua-1 --force --receipt note",
    );
    assert!(succeed(home, "bundle inspect note").starts_with("receipt"));

    // A frontier file is identified as such, and `--json` prints its contents.
    let frontier = vatra(home, "bundle frontier --dir lab/ua-1");
    fs::write(home.join("ua.frontier"), &frontier.stdout).unwrap();

    let report: Value =
        serde_json::from_str(&succeed(home, "bundle frontier --json --dir lab/ua-1")).unwrap();
    assert_eq!(
        (&report["kind"], &report["frontier"][0]["height"]),
        (&"frontier".into(), &2.into()),
        "{report}"
    );

    succeed(
        home,
        "lab new --members EE,LV --dir foreign --base-port 60100",
    );

    let error = fail(
        home,
        "bundle inspect ua.frontier --charter foreign/ee-1/charter.vatra",
    );
    assert!(
        error.contains("the frontier file belongs to another federation"),
        "{error}"
    );

    let error = fail(home, "bundle import lab --dir lab/ua-1");
    assert!(error.contains("lab is a directory"), "{error}");
    let error = fail(home, "bundle import /dev/null --dir lab/ua-1");
    assert!(error.contains("/dev/null is not a regular file"), "{error}");

    let error = fail(
        home,
        "bundle export all.bundle --since /dev/null --dir lab/ua-1",
    );
    assert!(
        error.contains("--since /dev/null: the file is not a receipt or frontier file"),
        "{error}"
    );
    assert!(!home.join("all.bundle").exists());

    let stopped = vatra(home, "doctor --stopped --dir lab/ua-1");
    let report = stdout(&stopped);
    assert_eq!(stopped.status.code(), Some(1), "{report}");
    assert!(
        report.contains("UA, running:") && report.contains("omit --stopped"),
        "{report}"
    );
    assert!(!report.contains("CRITICAL"), "{report}");

    // A drill does not make the node unhealthy, but both commands show it.
    succeed(
        home,
        "link cut all --for 600s --reason practice --dir lab/ua-1",
    );
    let status = succeed(home, "status --dir lab/ua-1");
    let doctor = succeed(home, "doctor --dir lab/ua-1");
    assert!(
        status.starts_with("HEALTHY") && status.contains("practice"),
        "{status}"
    );
    assert!(
        doctor.starts_with("HEALTHY") && doctor.contains("practice"),
        "{doctor}"
    );
    node.stop();
}

#[test]
fn node_is_not_healthy_while_starting_or_stopped() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    lab(home);
    let node = RunningNode::start(home);
    // The lab's other node is not running, so this node never gets a link.
    let status = vatra(home, "status --dir lab/ua-1");
    assert_eq!(status.status.code(), Some(1));
    assert!(stdout(&status).starts_with("STARTING"));
    let doctor = vatra(home, "doctor --dir lab/ua-1");
    assert_eq!(doctor.status.code(), Some(1));
    assert!(
        stdout(&doctor).starts_with("STARTING"),
        "{}",
        stdout(&doctor)
    );
    succeed(home, PUBLISH);

    // At any point during shutdown, doctor must report the node as unhealthy without reporting a store problem.
    node.signal(Signal::TERM);
    let stopped = vatra(home, "doctor --json --dir lab/ua-1");
    let diagnosis: Value = serde_json::from_str(&stdout(&stopped)).unwrap();
    assert_eq!(diagnosis["healthy"], false, "{diagnosis}");
    assert!(
        !diagnosis["findings"].to_string().contains("\"store-"),
        "{diagnosis}"
    );

    node.stop();
    let stopped = vatra(home, "doctor --dir lab/ua-1");
    assert_eq!(stopped.status.code(), Some(1));
    assert!(
        stdout(&stopped).contains("CRITICAL node-stopped"),
        "{}",
        stdout(&stopped)
    );

    let on_purpose = succeed(home, "doctor --stopped --dir lab/ua-1");
    assert!(
        on_purpose.starts_with("STOPPED") && !on_purpose.contains("CRITICAL"),
        "{on_purpose}"
    );
}

#[test]
fn rejected_request_exits_with_1_and_stopped_node_with_4() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    lab(home);
    let node = RunningNode::start(home);
    let digest = succeed(home, "digest --dir lab/ua-1");

    let unknown = "0".repeat(32);
    fail(home, &format!("alert show {unknown} --dir lab/ua-1"));
    let error = fail(home, "tail --cursor nonsense --dir lab/ua-1");
    assert!(error.contains("cursor"), "{error}");
    assert_eq!(succeed(home, "digest --dir lab/ua-1"), digest);

    node.stop();
    let status = vatra(home, "status --dir lab/ua-1");
    assert_eq!(status.status.code(), Some(4), "{}", stderr(&status));
}

/// Service managers abort a hung process. The node must then exit and leave a marker for its next start.
#[test]
fn sigabrt_leaves_crash_marker_and_sigkill_does_not() {
    use std::os::unix::process::ExitStatusExt;

    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    lab(home);

    for (signal, marks) in [(Signal::ABORT, 1), (Signal::KILL, 0)] {
        let mut node = RunningNode::start(home);
        node.signal(signal);
        assert_eq!(node.process.wait().unwrap().signal(), Some(signal.as_raw()));
        assert_eq!(
            fs::metadata(home.join("lab/ua-1/crash-marker.aborted"))
                .unwrap()
                .len(),
            marks,
            "{signal:?}"
        );
    }
}

#[test]
fn duty_report_lists_an_unreadable_alert_with_the_others() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    lab(home);
    let node = RunningNode::start(home);
    succeed(home, PUBLISH);
    succeed(home, &PUBLISH.replace("one", "intact"));
    node.stop();

    // Entry 0 opens the log. The entry may be compressed, so its title cannot be searched for.
    let store = home.join("lab/ua-1/store");
    let entry = {
        let salvage = vatra_store::Salvage::open(&store).unwrap();
        let (log, _) = salvage.reader().log_rows().unwrap().rows.remove(0);
        let entry = salvage.reader().entry(log, vatra_protocol::Seq(1));
        entry.unwrap().unwrap()
    };

    let data = store.join("store.redb");
    let mut bytes = fs::read(&data).unwrap();
    for at in 0..bytes.len() {
        if bytes[at] == entry[0] && bytes[at..].starts_with(&entry) {
            bytes[at + entry.len() / 2] ^= 1;
        }
    }
    fs::write(&data, bytes).unwrap();

    let _node = RunningNode::start(home);
    let report = succeed(home, "duty --json --dir lab/ua-1");
    let report: Value = serde_json::from_str(&report).unwrap();
    let incidents = report["incidents"].to_string();
    assert!(incidents.contains("intact"), "{incidents}");
    assert!(incidents.contains("unreadable on this node"), "{incidents}");
}

#[test]
fn corrupt_store_fails_backup_and_restore() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    lab(home);
    let node = RunningNode::start(home);
    succeed(home, PUBLISH);
    node.stop();
    succeed(home, "node backup --dir lab/ua-1 --to good");
    assert!(succeed(home, "node restore --dir lab/ua-1 --from good").contains("2 entries"));

    // The log, the status and doctor all show the same ID for the new incarnation.
    let node = RunningNode::start(home);
    let status: Value =
        serde_json::from_str(&stdout(&vatra(home, "status --json --dir lab/ua-1"))).unwrap();
    let incarnation = status["incarnation"].as_str().unwrap().to_owned();
    let doctor = stdout(&vatra(home, "doctor --dir lab/ua-1"));
    node.stop();
    let log = fs::read_to_string(home.join("log")).unwrap();
    assert!(doctor.contains(&incarnation), "{incarnation} in {doctor}");
    assert!(
        log.lines()
            .any(|line| line.contains("opened new incarnation") && line.contains(&incarnation)),
        "{log}"
    );

    let data = home.join("lab/ua-1/store/store.redb");
    fs::write(&data, "not a database\n".repeat(100)).unwrap();
    let error = fail(home, "node backup --dir lab/ua-1 --to bad");
    assert!(
        error.contains("the store at ") && error.contains("cannot be restored"),
        "{error}"
    );
    assert!(!error.contains("panicked"), "{error}");
    assert!(!home.join("bad").exists());

    // Simulate a backup that was copied manually or corrupted at rest.
    fs::create_dir_all(home.join("copied")).unwrap();
    for name in ["FORMAT", "store.redb"] {
        fs::copy(
            home.join("lab/ua-1/store").join(name),
            home.join("copied").join(name),
        )
        .unwrap();
    }

    let error = fail(home, "node restore --dir lab/ua-1 --from copied");
    assert!(
        error.contains("failed to restore the backup copied")
            && error.contains("use another backup"),
        "{error}"
    );
    assert!(
        !error.contains("restoring") && !error.contains("panicked"),
        "{error}"
    );

    for command in ["fsck", "doctor"] {
        let output = vatra(home, &format!("{command} --dir lab/ua-1"));
        let printed = format!("{}{}", stdout(&output), stderr(&output));
        assert!(
            !printed.contains("panicked") && printed.contains("failed to open store"),
            "{command}: {printed}"
        );
    }
}

/// Returns the paths at or below `path` whose owner or group is not `user`.
fn paths_not_owned_by(path: &Path, user: u32) -> Vec<PathBuf> {
    let metadata = fs::symlink_metadata(path).expect("path exists");
    let mut found = Vec::new();
    if metadata.uid() != user || metadata.gid() != user {
        found.push(path.to_owned());
    }

    if metadata.is_dir() {
        found.extend(
            fs::read_dir(path)
                .expect("directory is readable")
                .flatten()
                .flat_map(|item| paths_not_owned_by(&item.path(), user)),
        );
    }

    found
}

#[test]
#[ignore = "requires root"]
fn commands_run_as_root_preserve_ownership() {
    /// Unprivileged user ID that stands in for the service account.
    const USER: u32 = 65_534;
    if !rustix::process::geteuid().is_root() {
        vatra_testing::skip("this test requires root");
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    chown(home, Some(USER), Some(USER)).unwrap();
    lab(home);
    assert_eq!(
        paths_not_owned_by(home, USER),
        Vec::<PathBuf>::new(),
        "new node files must inherit the owner of the parent directory"
    );
    RunningNode::start(home).stop();

    succeed(
        home,
        "peer set lt-1 --address 192.0.2.7:4100 --dir lab/ua-1",
    );
    succeed(
        home,
        "token add --name siem --role subscriber --dir lab/ua-1",
    );
    succeed(home, "node backup --dir lab/ua-1 --to lab/backup");
    fs::remove_file(home.join("lab/ua-1/store/LOCK")).unwrap();

    succeed(home, "node check --dir lab/ua-1");
    succeed(home, "node restore --dir lab/ua-1 --from lab/backup");
    succeed(
        home,
        "node init --dir lab/ua-2 --member lab/members/ua --site ua --node ua-2 --mesh 127.0.0.1:9 --api 127.0.0.1:9",
    );
    succeed(home, "doctor --stopped --dir lab/ua-1");
    assert_eq!(
        paths_not_owned_by(&home.join("lab"), USER),
        Vec::<PathBuf>::new()
    );
}

#[test]
fn node_check_rejects_unassigned_listen_address() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    lab(home);

    let node = RunningNode::start(home);
    succeed(home, "node check --dir lab/ua-1");
    node.stop();

    let file = home.join("lab/ua-1/node.toml");
    let good = fs::read_to_string(&file).unwrap();
    for (section, alternative) in [("mesh", "0.0.0.0"), ("api", "127.0.0.1")] {
        let listen = format!("[{section}]\nlisten = \"");
        let moved = good.replace(&format!("{listen}127.0.0.1"), &format!("{listen}192.0.2.7"));
        fs::write(&file, moved).unwrap();
        let error = fail(home, "node check --dir lab/ua-1");
        let expected = format!(
            "{section}.listen: address 192.0.2.7 is not assigned to this host; use {alternative}"
        );
        assert!(error.contains(&expected), "{error}");
    }
}

#[test]
fn symbolic_link_at_store_is_refused() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    lab(home);
    let target = home.join("disk");
    std::os::unix::fs::symlink(&target, home.join("lab/ua-1/store")).unwrap();

    // The link dangles in the first round.
    for _ in 0..2 {
        for command in ["node check", "node run"] {
            let error = fail(home, &format!("{command} --dir lab/ua-1"));
            for part in [
                "store is a symbolic link",
                "mount that on the node directory",
            ] {
                assert!(error.contains(part), "{command}: {part} in {error}");
            }
        }

        fs::create_dir_all(&target).unwrap();
    }

    assert_eq!(fs::read_dir(&target).unwrap().count(), 0);
}

#[test]
fn missing_node_directory_is_reported_with_remedy() {
    let home = tempfile::tempdir().unwrap();
    for command in ["node run", "node check", "fsck", "doctor"] {
        let error = fail(home.path(), &format!("{command} --dir nowhere"));
        for part in ["nowhere", "node.toml", "vatra node init", "--dir"] {
            assert!(error.contains(part), "{command}: {part} in {error}");
        }
    }
}

#[test]
fn lost_store_is_distinguished_from_new_node() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    lab(home);
    assert!(succeed(home, "doctor --stopped --dir lab/ua-1").contains("store-new"));
    RunningNode::start(home).stop();

    // Check a missing directory first, then an empty one.
    fs::remove_dir_all(home.join("lab/ua-1/store")).unwrap();
    for _ in 0..2 {
        let output = vatra(home, "doctor --dir lab/ua-1");
        let report = stdout(&output).replace("\n         ", " ");
        assert_eq!(output.status.code(), Some(1), "{report}");
        assert!(
            report.starts_with("UNHEALTHY") && report.contains("CRITICAL store-lost"),
            "{report}"
        );
        assert!(
            report.contains("move the store back") && report.contains("vatra node restore"),
            "{report}"
        );

        let _ = fs::create_dir(home.join("lab/ua-1/store"));
    }

    RunningNode::start(home).stop();
    let report = succeed(home, "doctor --stopped --dir lab/ua-1").replace("\n         ", " ");
    assert!(
        report.contains("store was lost or deleted") && !report.contains("store-lost"),
        "{report}"
    );
}

#[test]
#[ignore = "slow"]
fn revoked_node_reports_revocation_and_remedy() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    lab(home);
    let assert_reports_revocation = |line: &str| {
        let output = vatra(home, line);
        let printed = format!("{}{}", stdout(&output), stderr(&output)).replace("\n         ", " ");
        for part in ["is revoked", "UA's root key", "vatra node init"] {
            assert!(printed.contains(part), "{line}: {part} in {printed}");
        }
        output.status.code()
    };

    let ua = RunningNode::start(home);
    succeed(home, PUBLISH);
    succeed(home, "bundle export ua.bundle --dir lab/ua-1");
    succeed(
        home,
        "charter new --from lab/ua-1/charter.vatra --out draft-2",
    );
    succeed(home, "charter revoke draft-2 ua-1 --dir lab/ua-1");

    for member in ["ua", "lt"] {
        succeed(
            home,
            &format!("charter sign draft-2 --member lab/members/{member}"),
        );
    }

    succeed(home, "charter apply draft-2 --out charter-2.vatra");
    fs::copy(
        home.join("charter-2.vatra"),
        home.join("lab/lt-1/charter.vatra"),
    )
    .unwrap();

    let lt = RunningNode::start_in(home, "lab/lt-1");
    let imported = vatra(home, "bundle import ua.bundle --dir lab/lt-1");
    let report = stderr(&imported);
    assert!(imported.status.success(), "{report}");
    assert!(stdout(&imported).contains("2 new"), "{report}");
    assert!(report.contains("no longer admits the node"), "{report}");

    succeed(home, "bundle export lt.bundle --dir lab/lt-1");
    lt.stop();

    // Peers no longer link with the revoked node, so deliver the new charter in a bundle.
    succeed(home, "bundle import lt.bundle --dir lab/ua-1");
    assert_eq!(assert_reports_revocation(PUBLISH), Some(1));
    assert_eq!(assert_reports_revocation("doctor --dir lab/ua-1"), Some(1));
    let status: Value =
        serde_json::from_str(&stdout(&vatra(home, "status --json --dir lab/ua-1"))).unwrap();
    assert_eq!(status["issues"][0]["code"], "key-revoked", "{status}");

    ua.stop();
    for command in ["doctor", "node check", "node run"] {
        assert_eq!(
            assert_reports_revocation(&format!("{command} --dir lab/ua-1")),
            Some(1),
            "{command}"
        );
    }

    // The result is the same when the new charter is in the node directory.
    fs::copy(
        home.join("charter-2.vatra"),
        home.join("lab/ua-1/charter.vatra"),
    )
    .unwrap();

    for command in ["doctor", "node check", "node run"] {
        assert_eq!(
            assert_reports_revocation(&format!("{command} --dir lab/ua-1")),
            Some(1),
            "{command}"
        );
    }
}
