//! Poison-entry detection.
//!
//! A marker file beside the store records the entry being processed, so that a crash can be attributed to it. An entry
//! that crashes the node twice is suppressed instead of being applied a third time.
//!
//! Panics are caught where they occur. The marker covers failures that cannot be caught, such as an abort, a stack
//! overflow or the out-of-memory killer. It is updated with a small write and no fsync, which survives the process
//! because the data is in the page cache. A marker from before a reboot is ignored: a power failure says nothing about
//! the entry being processed.
//!
//! A process that aborts, as it does on a stack overflow, also writes an abort flag. An exit without that flag was most
//! likely a `kill -9`, which is not the entry's fault. Such exits suppress an entry only if it is in progress during
//! many of them and is never stored.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use signal_hook::consts::SIGABRT;
use vatra_core::DiskObserver;
use vatra_projection::crash_marker::CrashMarker;
use vatra_protocol::EntryHash;
use vatra_store::replace_file;

/// Crash score added to the entry in progress when the process aborts.
const ABORT_SCORE: u8 = 3;
/// Crash score added to the entry in progress when the process dies without an abort.
const KILL_SCORE: u8 = 1;
/// Crash score at which an entry is suppressed: two aborts.
const POISON_SCORE: u8 = 2 * ABORT_SCORE;
/// Number of entries that are committed one at a time after a crash, so that the next crash identifies a single entry.
const ISOLATED_ENTRIES: usize = 4096;
/// Maximum number of entries whose crash scores are persisted. More than a few suspects indicate a different problem.
const SUSPECTS_MAX: usize = 256;

const MAGIC: &[u8; 16] = b"vatra at work 1\n";
/// File offset of the encoded `Activity`, directly after the magic bytes.
const ACTIVITY_OFFSET: u64 = MAGIC.len() as u64;
const BOOT_BYTES: usize = 36;
const HASH_BYTES: usize = 32;
const ACTIVITY_BYTES: usize = 1 + BOOT_BYTES + HASH_BYTES;
/// Size of one suspect in the file: the entry hash and its crash score.
const SUSPECT_BYTES: usize = HASH_BYTES + 1;
const FILE_BYTES_MAX: usize = MAGIC.len() + ACTIVITY_BYTES + 1 + SUSPECTS_MAX * SUSPECT_BYTES;

/// The work that a process had in progress, as recorded in the marker file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Activity {
    Idle,
    /// A single entry was being processed.
    Entry(EntryHash),
    /// Several entries were being committed together.
    Several,
}

/// Installs a `SIGABRT` handler that flags an abort of this process.
///
/// The flag is read by the next process that opens a `CrashMarkerFile` at `path`.
///
/// # Errors
/// Fails if the flag file cannot be opened or the handler cannot be registered.
pub fn install_abort_handler(path: &Path) -> io::Result<()> {
    let file = OpenOptions::new()
        .append(true)
        .create(true)
        .open(abort_flag_path(path))?;
    signal_hook::low_level::pipe::register(SIGABRT, file)?;
    // The signal must still terminate the process: service managers send it to a process that hangs.
    signal_hook::flag::register_conditional_default(SIGABRT, Arc::new(AtomicBool::new(true)))?;
    Ok(())
}

/// Returns the path of the flag file, to which the signal handler appends a byte on abort.
fn abort_flag_path(path: &Path) -> PathBuf {
    path.with_extension("aborted")
}

/// Returns whether a process has aborted since the marker at `path` was last opened.
pub fn has_aborted(path: &Path) -> bool {
    fs::metadata(abort_flag_path(path)).is_ok_and(|metadata| metadata.len() > 0)
}

/// Returns whether the previous process aborted, and clears the flag.
fn take_abort_flag(path: &Path) -> bool {
    let has_aborted = has_aborted(path);
    let path = abort_flag_path(path);

    if has_aborted && let Err(error) = OpenOptions::new().write(true).truncate(true).open(&path) {
        tracing::warn!(file = %path.display(), %error, "failed to clear the abort flag; the next exit will also count as an abort");
    }
    has_aborted
}

/// Records the entry being processed and keeps a crash score for each entry that was in progress during a crash.
pub(crate) struct CrashMarkerFile {
    file: Option<File>,
    /// The activity that the file currently records.
    activity: Activity,
    path: PathBuf,
    boot: [u8; BOOT_BYTES],
    suspects: BTreeMap<EntryHash, u8>,
    /// Crash score from aborts during which several entries were in progress. It is added to the score of every
    /// suspect.
    unattributed_crashes: u8,
    /// Number of entries that must still be committed one at a time.
    isolated_remaining: usize,
    /// Whether the previous process aborted.
    follows_abort: bool,
    /// On a frozen file system, the update of this file is the first write that blocks.
    pub(crate) observer: Arc<dyn DiskObserver>,
}

impl Default for CrashMarkerFile {
    fn default() -> CrashMarkerFile {
        let path = PathBuf::new();
        let boot = [0; BOOT_BYTES];
        CrashMarkerFile {
            file: None,
            activity: Activity::Idle,
            path,
            boot,
            suspects: BTreeMap::new(),
            unattributed_crashes: 0,
            isolated_remaining: 0,
            follows_abort: false,
            observer: Arc::new(()),
        }
    }
}

impl CrashMarkerFile {
    /// Opens the marker file and accounts for any crash of the previous process.
    ///
    /// A file that is missing, corrupt or unwritable does not prevent the node from running.
    pub(crate) fn open(path: &Path) -> CrashMarkerFile {
        let boot = boot_id();
        let has_aborted = take_abort_flag(path);
        let read = match fs::File::open(path) {
            Ok(file) => read(file, boot, has_aborted),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(CrashMarkerFile::default()),
            Err(error) => Err(error),
        };
        let mut crash_marker = read.unwrap_or_else(|error| {
            tracing::warn!(file = %path.display(), %error, "failed to read the crash marker");
            CrashMarkerFile::default()
        });
        crash_marker.path = path.to_owned();
        crash_marker.boot = boot;
        crash_marker.follows_abort = has_aborted;
        crash_marker.reset();
        crash_marker
    }

    fn activity(&mut self, note: Activity) {
        let is_changed = std::mem::replace(&mut self.activity, note) != note;
        let Some(file) = self.file.as_ref().filter(|_| is_changed) else {
            return;
        };

        self.observer.write_started();
        let written = file.write_all_at(&encode(note, self.boot), ACTIVITY_OFFSET);
        self.observer.file_write_finished();

        if let Err(error) = written {
            tracing::warn!(file = %self.path.display(), %error, "failed to update the crash marker; poison-entry detection is suspended");
            self.file = None;
        }
    }

    /// Replaces the file durably with one that records no activity.
    fn reset(&mut self) {
        self.activity = Activity::Idle;
        self.file = match self.rewrite() {
            Ok(file) => Some(file),
            Err(error) => {
                let file = self.path.display();
                tracing::warn!(%file, %error, "failed to write the crash marker; poison-entry detection is suspended");
                None
            }
        };
    }

    fn rewrite(&self) -> io::Result<File> {
        let mut bytes = [
            &MAGIC[..],
            &encode(Activity::Idle, self.boot),
            &[self.unattributed_crashes],
        ]
        .concat();
        for (entry, crashes) in self.suspects.iter().take(SUSPECTS_MAX) {
            bytes.extend_from_slice(&entry.0);
            bytes.push(*crashes);
        }

        replace_file(&self.path, &bytes)?;
        OpenOptions::new().write(true).open(&self.path)
    }
}

impl CrashMarker for CrashMarkerFile {
    /// Aborts the process if `change` sets a field to the text in `VATRA_TEST_CRASH_ON`.
    #[cfg(debug_assertions)]
    fn inject_crash(&self, change: &vatra_schema::Change) {
        use std::sync::LazyLock;

        use vatra_schema::{Change, Op, Value};

        static TRIGGER: LazyLock<Option<Value>> =
            LazyLock::new(|| std::env::var("VATRA_TEST_CRASH_ON").ok().map(Value::Text));

        let ops = match change {
            Change::Create(create) => &create.ops,
            Change::Edit(edit) => &edit.ops,
            _ => return,
        };

        let is_trigger =
            |op: &Op| matches!(op, Op::Set { value, .. } if Some(value) == TRIGGER.as_ref());
        if ops.iter().any(is_trigger) {
            std::process::abort();
        }
    }

    fn begin(&mut self, entry: EntryHash) {
        self.activity(Activity::Entry(entry));
    }

    fn begin_group(&mut self, entries_count: usize) {
        if entries_count > 1 && self.activity != Activity::Idle {
            self.activity(Activity::Several);
        }
    }

    fn end(&mut self) {
        self.activity(Activity::Idle);
    }

    fn is_poison(&self, entry: &EntryHash) -> bool {
        self.suspects.get(entry).is_some_and(|crashes| {
            crashes.saturating_add(self.unattributed_crashes) >= POISON_SCORE
        })
    }

    fn chunk_entries_max(&self) -> usize {
        if self.isolated_remaining > 0 {
            1
        } else {
            usize::MAX
        }
    }

    fn may_decode_in_parallel(&self) -> bool {
        !self.follows_abort
    }

    fn mark_stored(&mut self, entries: &[EntryHash]) {
        if self.isolated_remaining == 0 {
            return;
        }

        let before = (self.suspects.len(), self.unattributed_crashes);
        for entry in entries {
            self.suspects.remove(entry);
            self.isolated_remaining -= 1;
            if self.isolated_remaining == 0 {
                self.unattributed_crashes = 0;
                break;
            }
        }

        if (self.suspects.len(), self.unattributed_crashes) != before {
            self.reset();
        }
    }

    fn resume(&mut self) {
        if self.file.is_none() {
            self.reset();
        }
    }
}

/// Parses the marker file and adds the crash that it records, if any, to the scores.
fn read(file: File, boot: [u8; BOOT_BYTES], has_aborted: bool) -> io::Result<CrashMarkerFile> {
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX as u64 + 1)
        .read_to_end(&mut bytes)?;

    let invalid = |problem| io::Error::new(ErrorKind::InvalidData, problem);
    let rest = bytes
        .strip_prefix(MAGIC)
        .ok_or_else(|| invalid("file is not a crash marker"))?;
    let (activity, rest) = rest
        .split_first_chunk::<ACTIVITY_BYTES>()
        .ok_or_else(|| invalid("crash marker is truncated"))?;
    let (unattributed_crashes, rest) = rest
        .split_first()
        .ok_or_else(|| invalid("crash marker is truncated"))?;
    let mut crash_marker = CrashMarkerFile {
        unattributed_crashes: *unattributed_crashes,
        ..CrashMarkerFile::default()
    };
    let (suspects, _) = rest.as_chunks::<SUSPECT_BYTES>();
    for suspect in suspects.iter().take(SUSPECTS_MAX) {
        let (entry, crashes) = suspect.split_at(HASH_BYTES);
        crash_marker.suspects.insert(
            EntryHash(entry.try_into().expect("hash should be 32 bytes")),
            crashes[0],
        );
    }

    let activity = decode(activity, boot);
    if let Activity::Entry(entry) = activity {
        let count = crash_marker.suspects.entry(entry).or_default();
        *count = count.saturating_add(if has_aborted { ABORT_SCORE } else { KILL_SCORE });
    }

    match activity {
        Activity::Entry(entry) if has_aborted => {
            let entry = hex::encode(&entry.0[..8]);
            tracing::error!(
                entry,
                "previous process crashed while applying an entry; committing entries one at a time"
            );
        }
        Activity::Several if has_aborted => {
            crash_marker.unattributed_crashes = crash_marker
                .unattributed_crashes
                .saturating_add(ABORT_SCORE);
            tracing::error!(
                "previous process crashed while storing entries; committing entries one at a time"
            );
        }
        Activity::Idle => {}
        Activity::Entry(_) | Activity::Several => {
            tracing::info!(
                "previous process was killed while storing entries; uncommitted entries will be fetched again"
            );
        }
    }

    if crash_marker.unattributed_crashes > 0
        || !crash_marker.suspects.is_empty()
        || activity == Activity::Several
    {
        crash_marker.isolated_remaining = ISOLATED_ENTRIES;
    }

    Ok(crash_marker)
}

fn encode(activity: Activity, boot: [u8; BOOT_BYTES]) -> [u8; ACTIVITY_BYTES] {
    let (kind, hash) = match activity {
        Activity::Idle => (0, [0; HASH_BYTES]),
        Activity::Entry(entry) => (1, entry.0),
        Activity::Several => (2, [0; HASH_BYTES]),
    };

    let mut bytes = [0; ACTIVITY_BYTES];
    bytes[0] = kind;
    bytes[1..=BOOT_BYTES].copy_from_slice(&boot);
    bytes[1 + BOOT_BYTES..].copy_from_slice(&hash);
    bytes
}

fn decode(bytes: &[u8; ACTIVITY_BYTES], boot: [u8; BOOT_BYTES]) -> Activity {
    let (recorded_boot, hash) = bytes[1..].split_at(BOOT_BYTES);
    match bytes[0] {
        1 if recorded_boot == boot => {
            Activity::Entry(EntryHash(hash.try_into().expect("hash should be 32 bytes")))
        }
        2 if recorded_boot == boot => Activity::Several,
        _ => Activity::Idle,
    }
}

/// Returns the kernel's boot ID, or zeros if it is unavailable.
fn boot_id() -> [u8; BOOT_BYTES] {
    let text = fs::read("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    text.first_chunk().copied().unwrap_or([0; BOOT_BYTES])
}

#[cfg(test)]
mod tests {
    use super::*;

    const POISON: EntryHash = EntryHash([7; 32]);
    const GOOD: EntryHash = EntryHash([8; 32]);

    /// Runs `work`, simulates an abort and reopens the marker.
    fn after_crash(path: &Path, work: impl FnOnce(&mut CrashMarkerFile)) -> CrashMarkerFile {
        let mut crash_marker = CrashMarkerFile::open(path);
        work(&mut crash_marker);
        fs::write(abort_flag_path(path), "X").expect("failed to write file");
        CrashMarkerFile::open(path)
    }

    /// Runs `work`, simulates a `kill -9` and reopens the marker.
    fn after_kill(path: &Path, work: impl FnOnce(&mut CrashMarkerFile)) -> CrashMarkerFile {
        work(&mut CrashMarkerFile::open(path));
        CrashMarkerFile::open(path)
    }

    #[test]
    fn entry_becomes_poison_only_after_repeated_kills() {
        let dir = tempfile::tempdir().expect("failed to create temporary directory");
        let path = dir.path().join("crash-marker");
        let begin = |crash_marker: &mut CrashMarkerFile| {
            crash_marker.begin(GOOD);
            crash_marker.begin_group(1);
        };

        for _ in 0..20 {
            let crash_marker = after_kill(&path, |crash_marker| {
                crash_marker.begin(GOOD);
                crash_marker.begin_group(9);
            });
            assert!(
                !crash_marker.is_poison(&GOOD) && crash_marker.chunk_entries_max() == 1,
                "entries must be committed one at a time"
            );
        }

        let is_poison: Vec<bool> = (0..6)
            .map(|_| after_kill(&path, begin).is_poison(&GOOD))
            .collect();
        assert_eq!(
            is_poison,
            [false, false, false, false, false, true],
            "the sixth kill during the same entry must mark it as poison"
        );
        let crash_marker = after_kill(&path, |crash_marker| crash_marker.mark_stored(&[GOOD]));
        assert!(!crash_marker.is_poison(&GOOD));
    }

    #[test]
    fn crash_during_unrecorded_entries_blames_no_entry() {
        let dir = tempfile::tempdir().expect("failed to create temporary directory");
        let crash_marker = after_crash(&dir.path().join("crash-marker"), |crash_marker| {
            crash_marker.begin(GOOD);
            crash_marker.end();
            crash_marker.begin_group(2);
        });
        assert_eq!(crash_marker.unattributed_crashes, 0);
        assert_eq!(crash_marker.suspects.len(), 0);
    }

    #[test]
    fn second_abort_marks_entry_as_poison() {
        let dir = tempfile::tempdir().expect("failed to create temporary directory");
        let path = dir.path().join("crash-marker");
        let crash_marker = after_crash(&path, |crash_marker| crash_marker.begin(POISON));
        assert!(
            !crash_marker.is_poison(&POISON),
            "one crash may be a coincidence"
        );
        assert_eq!(crash_marker.chunk_entries_max(), 1);

        let crash_marker = after_crash(&path, |crash_marker| crash_marker.begin(POISON));
        assert!(crash_marker.is_poison(&POISON) && !crash_marker.is_poison(&GOOD));
        let crash_marker = after_crash(&path, |_| ());
        assert!(
            crash_marker.is_poison(&POISON),
            "an exit while idle must not clear the score"
        );

        let crash_marker = after_crash(&path, |crash_marker| crash_marker.mark_stored(&[POISON]));
        assert!(
            !crash_marker.is_poison(&POISON),
            "the score must be cleared once the suppressed entry is stored"
        );
    }

    #[test]
    fn group_crash_counts_against_entry_that_crashes_alone() {
        let dir = tempfile::tempdir().expect("failed to create temporary directory");
        let path = dir.path().join("crash-marker");
        let work = |crash_marker: &mut CrashMarkerFile| {
            crash_marker.begin(GOOD);
            crash_marker.begin(POISON);
            crash_marker.begin_group(2);
        };
        let crash_marker = after_crash(&path, work);
        assert!(!crash_marker.is_poison(&POISON) && !crash_marker.is_poison(&GOOD));

        let work = |crash_marker: &mut CrashMarkerFile| {
            crash_marker.begin(GOOD);
            crash_marker.begin_group(1);
            crash_marker.end();
            crash_marker.mark_stored(&[GOOD]);
            crash_marker.begin(POISON);
            crash_marker.begin_group(1);
        };
        let crash_marker = after_crash(&path, work);
        assert!(crash_marker.is_poison(&POISON) && !crash_marker.is_poison(&GOOD));
    }

    #[test]
    fn idle_exits_and_reboots_are_not_counted() {
        let dir = tempfile::tempdir().expect("failed to create temporary directory");
        let path = dir.path().join("crash-marker");
        for _ in 0..3 {
            let crash_marker = after_crash(&path, |crash_marker| {
                crash_marker.begin(GOOD);
                crash_marker.end();
            });
            assert!(!crash_marker.is_poison(&GOOD));
            assert_eq!(crash_marker.chunk_entries_max(), usize::MAX);
        }

        for _ in 0..3 {
            let crash_marker = after_crash(&path, |crash_marker| {
                crash_marker.boot = *b"another life of the system, before  ";
                crash_marker.begin(GOOD);
            });
            assert!(!crash_marker.is_poison(&GOOD));
            assert_eq!(crash_marker.chunk_entries_max(), usize::MAX);
        }
    }

    #[test]
    fn isolation_ends_after_enough_entries() {
        let dir = tempfile::tempdir().expect("failed to create temporary directory");
        let path = dir.path().join("crash-marker");
        let mut crash_marker = after_crash(&path, |crash_marker| {
            crash_marker.begin(GOOD);
            crash_marker.begin_group(2);
        });
        assert_eq!(crash_marker.chunk_entries_max(), 1);

        crash_marker.mark_stored(&vec![GOOD; ISOLATED_ENTRIES]);
        assert_eq!(crash_marker.chunk_entries_max(), usize::MAX);

        drop(crash_marker);
        assert_eq!(CrashMarkerFile::open(&path).chunk_entries_max(), usize::MAX);
    }

    #[test]
    fn corrupt_or_unwritable_marker_is_tolerated() {
        let dir = tempfile::tempdir().expect("failed to create temporary directory");
        let path = dir.path().join("crash-marker");
        for corrupt in [&b""[..], b"vatra", b"vatra at work 1\n", &[0xff; 70_000]] {
            fs::write(&path, corrupt).expect("failed to write file");
            let mut crash_marker = CrashMarkerFile::open(&path);
            crash_marker.begin(POISON);
            drop(crash_marker);
            assert_eq!(
                CrashMarkerFile::open(&path).suspects.get(&POISON),
                Some(&KILL_SCORE)
            );
            fs::remove_file(&path).expect("failed to remove file");
        }

        let mut unwritable =
            CrashMarkerFile::open(&dir.path().join("no such directory/crash-marker"));
        unwritable.begin(GOOD);
        unwritable.end();
        assert!(!unwritable.is_poison(&GOOD));
    }
}
