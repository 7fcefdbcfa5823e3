//! Tests with real processes and files: `SIGKILL` at any point, concurrent opens, a full disk and bit flips at rest.

use std::io::{BufRead, BufReader, Read};
use std::path::PathBuf;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

use vatra_protocol::Seq;
use vatra_protocol::limits::SUMMARY_BYTES;

use super::*;
use crate::testing::{LOG, create_commit, edit_commit, entry_bytes, record};
use crate::{ReadOnlyReason, fsck};

const CHILD_DIR: &str = "VATRA_STORE_TEST_DIR";
const CHILD_ENGINE: &str = "VATRA_STORE_TEST_ENGINE";

pub(super) fn engines() -> Vec<EngineKind> {
    vec![EngineKind::Redb, EngineKind::Sled]
}

pub(super) fn open(dir: &Path, engine: EngineKind) -> Result<Store, OpenError> {
    Store::open(
        dir,
        OpenOptions {
            engine,
            ..OpenOptions::default()
        },
    )
}

/// Writes commit `seq`, which creates 1, 16 or 64 records. Every third commit also edits its first record.
pub(super) fn commit_numbered(store: &mut Store, seq: u64) -> Result<(), CommitError> {
    let first = store.next_position();
    let changes = [1, 16, 64][usize::try_from(seq % 3).expect("remainder should be below 3")];
    let mut commit = create_commit(2 * seq, first, changes);
    if seq.is_multiple_of(3) {
        let edit = edit_commit(2 * seq + 1, Position(first.0 + changes), first);
        commit.entries.extend(edit.entries);
        commit.stream.extend(edit.stream);
        commit.ids.extend(edit.ids);
        commit.documents.extend(edit.documents);
    }

    store.commit(&commit)
}

/// Returns the number of stored commits, and asserts that each is intact and that none acknowledged is missing.
pub(super) fn assert_intact(store: &Store, acknowledged: u64) -> u64 {
    let report = fsck::verify(&store.reader(), &mut ()).unwrap();
    assert!(report.is_clean(), "{:?}", report.findings);

    let reader = store.reader();
    let mut present = 0;
    while let Some(bytes) = reader.entry(LOG, Seq(2 * present)).unwrap() {
        assert_eq!(bytes, entry_bytes(2 * present));
        present += 1;
    }
    assert!(
        present >= acknowledged,
        "only {present} of {acknowledged} acknowledged commits are stored"
    );

    let entries = (0..present)
        .map(|seq| 1 + u64::from(seq.is_multiple_of(3)))
        .sum::<u64>();
    assert_eq!(reader.counts().unwrap().entries, entries);

    present
}

/// The child process that the tests below start and kill. Does nothing when run as an ordinary test.
#[test]
fn child_process_writes_commits() {
    let (Ok(dir), Ok(engine)) = (std::env::var(CHILD_DIR), std::env::var(CHILD_ENGINE)) else {
        return;
    };

    let mut store = open(Path::new(&dir), engine.parse().unwrap()).unwrap();
    let mut seq = 0;
    while store.reader().entry(LOG, Seq(2 * seq)).unwrap().is_some() {
        seq += 1;
    }

    println!("\nopen");
    loop {
        commit_numbered(&mut store, seq).unwrap();
        println!("acknowledged {seq}");
        seq += 1;
    }
}

struct WriterProcess {
    child: Child,
    lines: BufReader<ChildStdout>,
}

impl WriterProcess {
    fn start(dir: &Path, engine: EngineKind) -> WriterProcess {
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args([
                "--exact",
                "store::process_tests::child_process_writes_commits",
                "--nocapture",
                "--test-threads=1",
            ])
            .env(CHILD_DIR, dir)
            .env(CHILD_ENGINE, engine.name())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap());
        let mut line = String::new();
        while line.trim() != "open" {
            line.clear();
            assert!(
                lines.read_line(&mut line).unwrap() > 0,
                "the child exited before it opened the store"
            );
        }

        WriterProcess { child, lines }
    }

    /// Kills the child after it has acknowledged `acknowledgements` commits. Returns the total number acknowledged.
    fn kill_after(mut self, acknowledgements: u64) -> Option<u64> {
        let mut text = String::new();
        for _ in 0..acknowledgements {
            assert!(
                self.lines.read_line(&mut text).unwrap() > 0,
                "the child exited unexpectedly"
            );
        }

        self.child.kill().unwrap();
        self.child.wait().unwrap();

        // Count acknowledgements that are still in the pipe. The last line may be incomplete.
        self.lines.read_to_string(&mut text).unwrap();
        let whole_lines = text.rsplit_once('\n').map_or("", |(whole, _)| whole);
        let last = whole_lines.lines().last()?;
        Some(
            last.strip_prefix("acknowledged ")
                .unwrap()
                .parse::<u64>()
                .unwrap()
                + 1,
        )
    }
}

#[test]
#[ignore = "slow"]
fn sigkill_preserves_acknowledged_commits() {
    for engine in engines() {
        let temp = tempfile::tempdir().unwrap();
        let mut acknowledged = 0;
        for round in 0..12_u64 {
            let writer = WriterProcess::start(temp.path(), engine);
            acknowledged = writer.kill_after(round * 7 % 30).unwrap_or(acknowledged);
            let started = Instant::now();
            let store = open(temp.path(), engine).unwrap();
            assert!(
                started.elapsed() < Duration::from_secs(5),
                "opening took {:?}",
                started.elapsed()
            );
            acknowledged = assert_intact(&store, acknowledged);
        }

        assert!(
            acknowledged > 100,
            "{engine}: only {acknowledged} commits were written"
        );
    }
}

#[test]
fn second_process_is_rejected_with_holder_pid() {
    for engine in engines() {
        let temp = tempfile::tempdir().unwrap();
        let writer = WriterProcess::start(temp.path(), engine);
        let pid = writer.child.id();
        let error = open(temp.path(), engine).unwrap_err();
        assert!(
            matches!(error, OpenError::Locked { pid: Some(found), .. } if found == pid),
            "{error}"
        );
        assert!(
            error
                .to_string()
                .ends_with(&format!("is open in another process (pid {pid})")),
            "{error}"
        );

        writer.kill_after(1);
        open(temp.path(), engine).unwrap();
    }
}

/// A small tmpfs that is unmounted on drop.
struct SmallDisk {
    mount: PathBuf,
    _dir: tempfile::TempDir,
}

impl SmallDisk {
    /// Mounts the file system, or returns `None` if this process is not allowed to.
    fn mount(size: &str) -> Option<SmallDisk> {
        let dir = tempfile::tempdir().unwrap();
        let mount = dir.path().join("disk");
        std::fs::create_dir(&mount).unwrap();

        let status = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &format!("size={size}"), "tmpfs"])
            .arg(&mount)
            .stderr(Stdio::null())
            .status();
        if status.is_ok_and(|status| status.success()) {
            Some(SmallDisk { mount, _dir: dir })
        } else {
            vatra_testing::skip("mounting a tmpfs requires root");
            None
        }
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.mount).status();
    }
}

#[test]
#[ignore = "requires root"]
fn full_disk_rejects_writes_serves_reads_and_recovers() {
    for engine in engines() {
        // sled needs more space: its files start large, and it rejects commits below 8 MiB of free space.
        let (size, filler_bytes) = if engine == EngineKind::Sled {
            ("56m", 24 << 20)
        } else {
            ("16m", 8 << 20)
        };
        let Some(disk) = SmallDisk::mount(size) else {
            return;
        };

        let filler = disk.mount.join("filler");
        std::fs::write(&filler, vec![1; filler_bytes]).unwrap();
        let dir = disk.mount.join("store");
        let mut store = open(&dir, engine).unwrap();
        let mut count = 0;
        let error = loop {
            match commit_numbered(&mut store, count) {
                Ok(()) => count += 1,
                Err(error) => break error,
            }
        };

        assert!(matches!(error, CommitError::Full(_)), "{engine}: {error}");
        assert_eq!(error.to_string(), "commit failed: the store's disk is full");
        assert!(count > 20, "{engine}: {count}");
        assert!(matches!(
            store.health(),
            Health::ReadOnly {
                reason: ReadOnlyReason::Full,
                ..
            }
        ));
        assert_eq!(
            assert_intact(&store, count),
            count,
            "{engine}: reads must continue"
        );
        let again = commit_numbered(&mut store, count).unwrap_err();
        assert!(matches!(again, CommitError::Full(_)), "{engine}: {again}");

        drop(store);
        let mut store = open(&dir, engine)
            .unwrap_or_else(|error| panic!("{engine} failed to open on a full disk: {error}"));
        assert_eq!(assert_intact(&store, count), count);

        while commit_numbered(&mut store, count).is_ok() {
            count += 1;
        }

        std::fs::remove_file(&filler).unwrap();
        let since = Instant::now();
        while let Err(error) = commit_numbered(&mut store, count) {
            assert!(matches!(error, CommitError::Full(_)), "{engine}: {error}");
            assert!(
                since.elapsed() < Duration::from_secs(10),
                "{engine}: writing did not resume"
            );
            assert_eq!(
                store.reader().entry(LOG, Seq(0)).unwrap(),
                Some(entry_bytes(0))
            );

            std::thread::sleep(Duration::from_millis(20));
        }

        assert_eq!(store.health(), Health::Writable);
        assert_eq!(assert_intact(&store, count + 1), count + 1);

        drop(store);
        assert_eq!(
            assert_intact(&open(&dir, engine).unwrap(), count + 1),
            count + 1
        );
    }
}

#[test]
fn reading_a_store_commits_nothing() {
    const HEADER_BYTES: usize = 4_096;

    let dir = tempfile::tempdir().unwrap();
    let mut store = open(dir.path(), EngineKind::Redb).unwrap();
    for seq in 0..3 {
        commit_numbered(&mut store, seq).unwrap();
    }

    drop(store);
    let pages = || {
        std::fs::read(dir.path().join("store.redb"))
            .unwrap()
            .split_off(HEADER_BYTES)
    };
    let before = pages();
    for _ in 0..2 {
        assert_eq!(
            assert_intact(&open(dir.path(), EngineKind::Redb).unwrap(), 3),
            3
        );
        assert!(pages() == before, "closing the store modified its pages");
    }
}

#[test]
fn bit_flips_at_rest_are_detected_and_never_served() {
    let temp = tempfile::tempdir().unwrap();
    let intact = temp.path().join("whole");
    let mut store = open(&intact, EngineKind::Redb).unwrap();
    for seq in 0..20 {
        commit_numbered(&mut store, seq).unwrap();
    }

    let last = store.next_position().0 - 1;
    drop(store);

    let bytes = std::fs::read(intact.join("store.redb")).unwrap();
    let used = bytes.iter().rposition(|byte| *byte != 0).unwrap();
    let mut rng = 99_u64;
    let mut missing = 0;
    let mut detected = 0;
    for round in 0..100 {
        rng = rng
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);

        let bit = usize::try_from(rng >> 20).unwrap() % (used * 8);
        let dir = temp.path().join("flipped");
        std::fs::create_dir_all(&dir).unwrap();
        for name in ["FORMAT", "journal-a", "journal-b"] {
            std::fs::copy(intact.join(name), dir.join(name)).unwrap();
        }

        let mut flipped = bytes.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        std::fs::write(dir.join("store.redb"), &flipped).unwrap();

        let Ok(store) = open(&dir, EngineKind::Redb) else {
            continue;
        };

        let reader = store.reader();
        let mut lost = 0;
        for seq in 0..40_u64 {
            match reader.entry(LOG, Seq(seq)) {
                Ok(Some(served)) => assert_eq!(
                    served,
                    entry_bytes(seq),
                    "round {round}: bit {bit} was served"
                ),
                Ok(None) if seq % 2 == 0 || seq % 6 == 1 => lost += 1,
                Ok(None) => {}
                Err(_) => lost += 1,
            }
        }

        for position in 1..=last {
            match reader.stream_row(Position(position)) {
                Ok(Some(row)) => {
                    assert!(
                        row.log == LOG && row.summary == [5; SUMMARY_BYTES],
                        "round {round}: bit {bit}"
                    )
                }
                Ok(None) | Err(_) => lost += 1,
            }
            if let Ok(Some(id)) = reader.id(record(position)) {
                assert_eq!(id.created, Position(position), "round {round}: bit {bit}");
            }
        }

        let clean = fsck::verify(&reader, &mut ()).is_ok_and(|report| report.is_clean());
        missing += u32::from(lost > 0);
        detected += u32::from(!clean);
        assert!(
            lost == 0 || !clean,
            "round {round}: bit {bit} lost {lost} rows but fsck found nothing"
        );
    }

    assert!(
        missing > 5 && detected >= missing,
        "{missing} stores lost rows, {detected} were detected"
    );
}
