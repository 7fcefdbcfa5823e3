//! Power-failure tests on real stores.
//!
//! The system calls of a writing process are recorded. From that trace, the test builds the files that a power failure
//! at a random point could have left, and checks that the store opens and is intact.
//!
//! Synced data always survives. Each unsynced 4 KiB page either survives or is lost. File names and lengths are assumed
//! to be journalled in order, as on ext4.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;

use super::process_tests::{assert_intact, commit_numbered, engines, open};
use super::*;
use crate::testing::record;

const CHILD_DIR: &str = "VATRA_STORE_TEST_RECORDED_DIR";
const CHILD_ENGINE: &str = "VATRA_STORE_TEST_RECORDED_ENGINE";
const CHILD_ACKNOWLEDGED: &str = "VATRA_STORE_TEST_ACKNOWLEDGED";
const COMMITS: u64 = 50;
const PAGE_BYTES: usize = 4096;

/// The child process that is recorded. Does nothing when run as an ordinary test.
///
/// It writes each acknowledgement to a file beside the store, so that the trace orders acknowledgements and writes.
#[test]
fn child_process_records_commits() {
    let (Ok(dir), Ok(engine)) = (std::env::var(CHILD_DIR), std::env::var(CHILD_ENGINE)) else {
        return;
    };

    let dir = Path::new(&dir);
    let mut store = open(&dir.join("store"), engine.parse().unwrap()).unwrap();
    for seq in 0..COMMITS {
        commit_numbered(&mut store, seq).unwrap();
        if seq % 16 == 8 {
            // Large enough for sled to store it in a blob file.
            let large = vec![seq as u8; 1536 * 1024];
            store
                .commit(&Commit {
                    documents: vec![(record(1), large)],
                    ..Commit::default()
                })
                .unwrap();
        }

        std::fs::write(dir.join("acknowledged"), (seq + 1).to_string()).unwrap();
    }
}

/// The child process that verifies a crash image. Does nothing when run as an ordinary test.
#[test]
fn child_process_verifies_image() {
    let [Ok(dir), Ok(engine), Ok(acknowledged)] =
        [CHILD_DIR, CHILD_ENGINE, CHILD_ACKNOWLEDGED].map(std::env::var)
    else {
        return;
    };
    let store = open(&Path::new(&dir).join("store"), engine.parse().unwrap()).unwrap();
    assert_intact(&store, acknowledged.parse().unwrap());
}

#[derive(Debug)]
struct Event {
    kind: u8,
    path: PathBuf,
    offset: usize,
    data: Vec<u8>,
}

/// Runs the child process under the recorder.
fn record_trace(dir: &Path, engine: EngineKind) -> Vec<Event> {
    let source = dir.join("record.c");
    let library = dir.join("record.so");
    std::fs::write(&source, include_str!("power_loss_tests/record.c")).unwrap();

    let built = Command::new("cc")
        .args(["-shared", "-fPIC", "-O1", "-o"])
        .args([&library, &source])
        .arg("-ldl")
        .status();
    assert!(
        built
            .expect("cc is installed, because Rust links with it")
            .success(),
        "failed to compile the recorder"
    );

    let watched = dir.join("watched");
    std::fs::create_dir(&watched).unwrap();
    let log = dir.join("events");
    let status = Command::new(std::env::current_exe().unwrap())
        .args([
            "--exact",
            "store::power_loss_tests::child_process_records_commits",
            "--test-threads=1",
        ])
        .env(CHILD_DIR, &watched)
        .env(CHILD_ENGINE, engine.name())
        .env("RECORD_PREFIX", &watched)
        .env("RECORD_LOG", &log)
        .env("LD_PRELOAD", &library)
        .stdout(std::process::Stdio::null())
        .status()
        .unwrap();
    assert!(status.success());

    parse(&std::fs::read(log).unwrap(), &watched)
}

fn parse(mut log: &[u8], watched: &Path) -> Vec<Event> {
    fn take<'a>(log: &mut &'a [u8], len: usize) -> &'a [u8] {
        let (head, rest) = log.split_at(len);
        *log = rest;
        head
    }

    let mut events = Vec::new();
    while !log.is_empty() {
        let kind = take(&mut log, 1)[0];
        let path_len = u32::from_ne_bytes(take(&mut log, 4).try_into().unwrap());
        let path = PathBuf::from(std::str::from_utf8(take(&mut log, path_len as usize)).unwrap());
        let path = path.strip_prefix(watched).unwrap().to_path_buf();
        let offset =
            usize::try_from(u64::from_ne_bytes(take(&mut log, 8).try_into().unwrap())).unwrap();
        let data_len = u32::from_ne_bytes(take(&mut log, 4).try_into().unwrap());
        let mut data = take(&mut log, data_len as usize).to_vec();
        if kind == b'R' {
            let target = PathBuf::from(String::from_utf8(data).unwrap());
            data = target
                .strip_prefix(watched)
                .unwrap()
                .to_str()
                .unwrap()
                .as_bytes()
                .to_vec();
        }

        events.push(Event {
            kind,
            path,
            offset,
            data,
        });
    }

    events
}

#[derive(Default)]
struct FileState {
    durable: Vec<u8>,
    pending: Vec<(usize, Vec<u8>)>,
    len: usize,
}

/// Replays `events`. Returns the resulting file states and the number of acknowledged commits.
fn replay(
    events: &[Event],
    obey_sync: impl Fn(&Path) -> bool,
) -> (BTreeMap<PathBuf, FileState>, u64) {
    let mut files: BTreeMap<PathBuf, FileState> = BTreeMap::new();
    let mut acknowledged = 0;
    for event in events {
        // Ignore syncs of directories.
        if event.kind == b'S' && !files.contains_key(&event.path) {
            continue;
        }

        let file = files.entry(event.path.clone()).or_default();
        match event.kind {
            b'O' if event.data.is_empty() => {}
            b'O' => *file = FileState::default(),
            b'W' => {
                file.len = file.len.max(event.offset + event.data.len());
                file.pending.push((event.offset, event.data.clone()));
                if event.path == Path::new("acknowledged") {
                    acknowledged = std::str::from_utf8(&event.data).unwrap().parse().unwrap();
                }
            }
            b'T' => {
                file.durable.truncate(event.offset);
                file.pending
                    .retain(|(offset, data)| offset + data.len() <= event.offset);
                file.len = event.offset;
            }
            b'S' if obey_sync(&event.path) => {
                for (offset, data) in std::mem::take(&mut file.pending) {
                    write_at(&mut file.durable, offset, &data);
                }
            }
            b'S' => {}
            b'R' => {
                let file = files.remove(&event.path).unwrap();
                files.insert(
                    PathBuf::from(std::str::from_utf8(&event.data).unwrap()),
                    file,
                );
            }
            b'U' => {
                files.remove(&event.path);
            }
            kind => panic!("unknown event kind {kind}"),
        }
    }

    (files, acknowledged)
}

fn write_at(bytes: &mut Vec<u8>, offset: usize, data: &[u8]) {
    let end = offset + data.len();
    if bytes.len() < end {
        bytes.resize(end, 0);
    }
    bytes[offset..end].copy_from_slice(data);
}

struct Random(u64);

impl Random {
    fn below(&mut self, limit: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        usize::try_from(self.0 % limit as u64).unwrap()
    }
}

/// Writes the files as a power failure could have left them.
fn write_crash_image(dir: &Path, files: BTreeMap<PathBuf, FileState>, rng: &mut Random) {
    let keep = [0, 30, 70, 100][rng.below(4)];
    for (path, file) in files {
        let mut bytes = file.durable;
        for (offset, data) in file.pending {
            let mut at = 0;
            while at < data.len() {
                let end = data.len().min(at + PAGE_BYTES - (offset + at) % PAGE_BYTES);
                if rng.below(100) < keep {
                    write_at(&mut bytes, offset + at, &data[at..end]);
                }
                at = end;
            }
        }

        bytes.resize(file.len, 0);
        let target = dir.join(&path);
        std::fs::create_dir_all(target.parent().unwrap()).unwrap();
        std::fs::write(target, bytes).unwrap();
    }
}

/// Simulates a power failure after `events`, opens the store and verifies it.
///
/// Verification runs in a child process, which isolates the test from a failure of the engine.
fn check_power_loss(
    events: &[Event],
    engine: EngineKind,
    rng: &mut Random,
    obey_sync: impl Fn(&Path) -> bool,
) -> Result<(), String> {
    let (files, acknowledged) = replay(events, obey_sync);
    let dir = tempfile::tempdir().unwrap();
    write_crash_image(dir.path(), files, rng);

    let output = Command::new(std::env::current_exe().unwrap())
        .args([
            "--exact",
            "store::power_loss_tests::child_process_verifies_image",
            "--nocapture",
        ])
        .env(CHILD_DIR, dir.path())
        .env(CHILD_ENGINE, engine.name())
        .env(CHILD_ACKNOWLEDGED, acknowledged.to_string())
        .env("RUST_BACKTRACE", "0")
        .output()
        .unwrap();
    if output.status.success() {
        return Ok(());
    }

    let details = String::from_utf8_lossy(&output.stderr);
    Err(format!(
        "store is inconsistent after {acknowledged} acknowledged commits: {details}"
    ))
}

#[test]
#[ignore = "slow"]
fn power_failure_preserves_acknowledged_commits() {
    const LOSSES: usize = 80;

    for engine in engines() {
        let temp = tempfile::tempdir().unwrap();
        let events = record_trace(temp.path(), engine);
        let syncs = events.iter().filter(|event| event.kind == b'S').count();
        assert!(syncs as u64 > COMMITS, "{engine}: only {syncs} syncs");

        let spilled = events
            .iter()
            .any(|event| event.path.starts_with("store/sled/blobs"));
        assert_eq!(spilled, engine == EngineKind::Sled);

        let mut rng = Random(0x1234_5678_9abc_def1);
        for loss in 0..LOSSES {
            // A quarter of the failures target the creation of the store.
            let range = if loss % 4 == 0 {
                events.len() / 10
            } else {
                events.len()
            };
            let at = rng.below(range) + 1;
            if let Err(error) = check_power_loss(&events[..at], engine, &mut rng, |_| true) {
                panic!(
                    "{engine}: power loss {loss} after event {at} of {}: {error}",
                    events.len()
                );
            }
        }
    }
}

/// Shows that the test above can fail: a disk that ignores fsync loses acknowledged commits.
#[test]
#[ignore = "slow"]
fn ignored_fsync_is_detected() {
    for engine in engines() {
        let temp = tempfile::tempdir().unwrap();
        let events = record_trace(temp.path(), engine);
        let mut rng = Random(0x0fed_cba9_8765_4321);
        let data = [
            "store/store.redb",
            "store/journal-a",
            "store/journal-b",
            "store/sled/db",
        ];
        let is_sync_obeyed = |path: &Path| !data.iter().any(|data| path.starts_with(data));
        let bad = (0..20)
            .filter(|_| {
                let at = events.len() / 2 + rng.below(events.len() / 2);
                check_power_loss(&events[..at], engine, &mut rng, is_sync_obeyed).is_err()
            })
            .count();
        assert!(
            bad > 5,
            "{engine}: only {bad} of 20 power failures were detected"
        );
    }
}
