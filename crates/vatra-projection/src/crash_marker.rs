//! Which entry is under work, noted beside the store so that a crash of the process can be laid to it: an entry that
//! crashes the node twice is held back instead of being tried a third time.
//!
//! A panic is caught where it happens; this is for what cannot be caught, such as an abort, a stack overflow or the
//! system's killer of processes that take too much memory. The note is a small write without a flush: it survives the
//! process, because the system holds what was written, and is not believed after a reboot, because a power cut tells
//! nothing about the entry that was at hand.
//!
//! A process that aborts, as one with a full stack does, leaves a mark of that as well. Without it the end was most
//! likely somebody's `kill -9`, which is no fault of the entry at hand: only one that is at hand at many such ends, and
//! never gets stored, is held back.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{ErrorKind, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use signal_hook::consts::SIGABRT;
use vatra_model::{EntryHash, LogId, Seq};

use crate::Result;
use crate::error::Context;

/// What an end with an entry under work counts for: by an abort, and without a sign of one.
const ABORT: u8 = 3;
const END: u8 = 1;
/// Count from which an entry is held back: two aborts.
const HELD_FROM: u8 = 2 * ABORT;
/// Entries that are stored one by one after a crash, so that the next crash can be laid to one.
const CAREFUL_ENTRIES: usize = 4096;
/// Entries whose crashes are counted at a time; more than a few means that something else is wrong.
const SUSPECTS_MAX: usize = 256;

const TITLE: &[u8; 16] = b"vatra at work 1\n";
/// Where the note of what is under work stands in the file, behind the title.
const NOTE_AT: u64 = TITLE.len() as u64;
const BOOT_BYTES: usize = 36;
const HASH_BYTES: usize = 32;
const NOTE_BYTES: usize = 1 + BOOT_BYTES + HASH_BYTES;
/// An entry and how often the process crashed while it was under work.
const SUSPECT_BYTES: usize = HASH_BYTES + 1;
const FILE_BYTES_MAX: usize = TITLE.len() + NOTE_BYTES + 1 + SUSPECTS_MAX * SUSPECT_BYTES;

/// What the file says of the process that wrote it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Note {
    Idle,
    /// This entry was under work.
    Entry(EntryHash),
    /// Several entries were, together.
    Several,
}

/// Notes an abort of this process from now on, for the [`CrashMarker`] that the next one opens at the same path.
pub fn note_aborts(path: &Path) -> std::io::Result<()> {
    let file = OpenOptions::new().append(true).create(true).open(aborts_path(path))?;
    signal_hook::low_level::pipe::register(SIGABRT, file)?;
    // The process must end by the signal all the same: a manager of services sends it to one that hangs.
    signal_hook::flag::register_conditional_default(SIGABRT, Arc::new(AtomicBool::new(true)))?;
    Ok(())
}

/// The file that gets a byte when the process aborts.
fn aborts_path(path: &Path) -> PathBuf {
    path.with_extension("aborted")
}

/// Whether the last process aborted; told once.
fn take_abort(path: &Path) -> bool {
    let path = aborts_path(path);
    let has_aborted = fs::metadata(&path).is_ok_and(|metadata| metadata.len() > 0);
    if has_aborted && let Err(error) = OpenOptions::new().write(true).truncate(true).open(&path) {
        tracing::warn!(file = %path.display(), %error, "the mark of an abort stays, so the next end counts as one too");
    }
    has_aborted
}

/// The note of what is under work, and the crashes that it has told of.
pub struct CrashMarker {
    /// The change under work: log, entry, place in the entry. A panic leaves it here.
    pub(crate) at: Option<(LogId, Seq, u16)>,
    file: Option<File>,
    /// What the file says now.
    noted: Note,
    path: PathBuf,
    boot: [u8; BOOT_BYTES],
    suspects: BTreeMap<EntryHash, u8>,
    /// Aborts with several entries under work: they count against whichever is alone at the next one.
    unattributed_crashes: u8,
    careful: usize,
}

impl Default for CrashMarker {
    fn default() -> CrashMarker {
        let (path, boot) = (PathBuf::new(), [0; BOOT_BYTES]);
        CrashMarker {
            at: None,
            file: None,
            noted: Note::Idle,
            path,
            boot,
            suspects: BTreeMap::new(),
            unattributed_crashes: 0,
            careful: 0,
        }
    }
}

impl CrashMarker {
    /// Reads what the process before this one was at, and counts its crash. Without the file, or with one that cannot
    /// be written, the node runs all the same.
    pub fn open(path: &Path) -> CrashMarker {
        let boot = boot_id();
        let has_aborted = take_abort(path);
        let read = match fs::File::open(path) {
            Ok(file) => read(file, boot, has_aborted),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(CrashMarker::default()),
            Err(error) => Err(error.into()),
        };
        let mut crash_marker = read.unwrap_or_else(|error| {
            tracing::warn!(file = %path.display(), error = format!("{error:#}"), "the crash marker is not read");
            CrashMarker::default()
        });
        (crash_marker.path, crash_marker.boot) = (path.to_owned(), boot);
        crash_marker.renew();
        crash_marker
    }

    /// This entry is under work from now on.
    pub fn begin(&mut self, entry: EntryHash) {
        self.note(Note::Entry(entry));
    }

    /// All entries of a part are under work together from now on, unless the part has but one, or none was noted.
    pub fn join(&mut self, entries_count: usize) {
        if entries_count > 1 && self.noted != Note::Idle {
            self.note(Note::Several);
        }
    }

    /// Nothing is under work.
    pub fn end(&mut self) {
        self.note(Note::Idle);
    }

    /// Whether the process ended over the entry too often for it to be tried again.
    pub fn is_held(&self, entry: &EntryHash) -> bool {
        self.suspects.get(entry).is_some_and(|crashes| crashes.saturating_add(self.unattributed_crashes) >= HELD_FROM)
    }

    /// How many entries may be under work together.
    pub fn part_entries_max(&self) -> usize {
        if self.careful > 0 { 1 } else { usize::MAX }
    }

    /// These entries are stored.
    pub fn stored(&mut self, entries: impl Iterator<Item = EntryHash>) {
        if self.careful == 0 {
            return;
        }
        let before = (self.suspects.len(), self.unattributed_crashes);
        for entry in entries {
            self.suspects.remove(&entry);
            self.careful -= 1;
            if self.careful == 0 {
                self.unattributed_crashes = 0;
                break;
            }
        }
        if (self.suspects.len(), self.unattributed_crashes) != before {
            self.renew();
        }
    }

    /// The disk takes writes again: what is under work is noted again, if it could not be.
    pub fn resume(&mut self) {
        if self.file.is_none() && !self.path.as_os_str().is_empty() {
            self.renew();
        }
    }

    fn note(&mut self, note: Note) {
        let is_news = std::mem::replace(&mut self.noted, note) != note;
        let Some(file) = self.file.as_ref().filter(|_| is_news) else { return };
        if let Err(error) = file.write_all_at(&encode(note, self.boot), NOTE_AT) {
            tracing::warn!(file = %self.path.display(), %error, "what is under work cannot be noted any more");
            self.file = None;
        }
    }

    /// Writes the file anew, durably, with nothing under work.
    fn renew(&mut self) {
        self.noted = Note::Idle;
        self.file = match self.rewrite() {
            Ok(file) => Some(file),
            Err(error) => {
                let file = self.path.display();
                tracing::warn!(%file, error = format!("{error:#}"), "what is under work cannot be noted");
                None
            }
        };
    }

    fn rewrite(&self) -> Result<File> {
        let mut bytes = [&TITLE[..], &encode(Note::Idle, self.boot), &[self.unattributed_crashes]].concat();
        for (entry, crashes) in self.suspects.iter().take(SUSPECTS_MAX) {
            bytes.extend_from_slice(&entry.0);
            bytes.push(*crashes);
        }
        let new = self.path.with_extension("new");
        let mut file = OpenOptions::new().write(true).create(true).truncate(true).open(&new)?;
        file.write_all(&bytes)?;
        file.sync_all()?;
        fs::rename(&new, &self.path)?;
        File::open(self.path.parent().context("the file is in a directory")?)?.sync_all()?;
        Ok(file)
    }
}

/// The guard as the file has it, with the end that it tells of.
fn read(file: File, boot: [u8; BOOT_BYTES], has_aborted: bool) -> Result<CrashMarker> {
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    let rest = bytes.strip_prefix(TITLE).context("the file is no note of work")?;
    let (note, rest) = rest.split_first_chunk::<NOTE_BYTES>().context("the note is cut short")?;
    let (unattributed_crashes, rest) = rest.split_first().context("the note is cut short")?;
    let mut crash_marker = CrashMarker { unattributed_crashes: *unattributed_crashes, ..CrashMarker::default() };
    for suspect in rest.chunks_exact(SUSPECT_BYTES).take(SUSPECTS_MAX) {
        let (entry, crashes) = suspect.split_at(HASH_BYTES);
        crash_marker.suspects.insert(EntryHash(entry.try_into().expect("32 bytes")), crashes[0]);
    }
    let note = decode(note, boot);
    if let Note::Entry(entry) = note {
        let count = crash_marker.suspects.entry(entry).or_default();
        *count = count.saturating_add(if has_aborted { ABORT } else { END });
    }
    match note {
        Note::Entry(entry) if has_aborted => {
            let entry = hex::encode(&entry.0[..8]);
            tracing::error!(entry, "this program crashed over an entry; it goes on with care");
        }
        Note::Several if has_aborted => {
            crash_marker.unattributed_crashes = crash_marker.unattributed_crashes.saturating_add(ABORT);
            tracing::error!("this program crashed while it stored entries; it goes on with care");
        }
        Note::Idle => {}
        Note::Entry(_) | Note::Several => {
            tracing::info!("the last process was killed while it stored entries; what was not stored comes again");
        }
    }
    if crash_marker.unattributed_crashes > 0 || !crash_marker.suspects.is_empty() || note == Note::Several {
        crash_marker.careful = CAREFUL_ENTRIES;
    }
    Ok(crash_marker)
}

fn encode(note: Note, boot: [u8; BOOT_BYTES]) -> [u8; NOTE_BYTES] {
    let (kind, hash) = match note {
        Note::Idle => (0, [0; HASH_BYTES]),
        Note::Entry(entry) => (1, entry.0),
        Note::Several => (2, [0; HASH_BYTES]),
    };
    let mut bytes = [0; NOTE_BYTES];
    bytes[0] = kind;
    bytes[1..=BOOT_BYTES].copy_from_slice(&boot);
    bytes[1 + BOOT_BYTES..].copy_from_slice(&hash);
    bytes
}

fn decode(bytes: &[u8; NOTE_BYTES], boot: [u8; BOOT_BYTES]) -> Note {
    let (of, hash) = bytes[1..].split_at(BOOT_BYTES);
    match bytes[0] {
        1 if of == boot => Note::Entry(EntryHash(hash.try_into().expect("32 bytes"))),
        2 if of == boot => Note::Several,
        _ => Note::Idle,
    }
}

/// Names a text that crashes the process when a change contains it, in builds for tests.
#[cfg(debug_assertions)]
const CRASH_VARIABLE: &str = "VATRA_TEST_CRASH_ON";

/// Lets a test see what a crash of the process does.
#[cfg(debug_assertions)]
pub fn provoke_crash(change: &vatra_model::Change) {
    use vatra_model::{Change, Op, Value};
    static TEXT: std::sync::OnceLock<Option<String>> = std::sync::OnceLock::new();
    let Some(asked) = TEXT.get_or_init(|| std::env::var(CRASH_VARIABLE).ok()) else { return };
    let ops = match change {
        Change::Create(create) => &create.ops,
        Change::Edit(edit) => &edit.ops,
        Change::Open(_) | Change::Unknown { .. } => return,
    };
    if ops.iter().any(|op| matches!(op, Op::Set { value: Value::Text(text), .. } if text == asked)) {
        std::process::abort();
    }
}

/// What the system calls its present incarnation.
fn boot_id() -> [u8; BOOT_BYTES] {
    let text = fs::read("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    text.first_chunk().copied().unwrap_or([0; BOOT_BYTES])
}

/// What a process leaves that aborts with an entry under work.
#[cfg(test)]
pub fn crash_over(path: &Path, entry: EntryHash) {
    CrashMarker::open(path).begin(entry);
    fs::write(aborts_path(path), "X").expect("a file");
}

#[cfg(test)]
mod tests {
    use super::*;

    const POISON: EntryHash = EntryHash([7; 32]);
    const GOOD: EntryHash = EntryHash([8; 32]);

    /// What an abort leaves: the file as the process last wrote it, and the mark.
    fn after_crash(path: &Path, work: impl FnOnce(&mut CrashMarker)) -> CrashMarker {
        let mut crash_marker = CrashMarker::open(path);
        work(&mut crash_marker);
        fs::write(aborts_path(path), "X").expect("a file");
        CrashMarker::open(path)
    }

    /// What `kill -9` leaves.
    fn after_kill(path: &Path, work: impl FnOnce(&mut CrashMarker)) -> CrashMarker {
        work(&mut CrashMarker::open(path));
        CrashMarker::open(path)
    }

    #[test]
    fn killing_the_process_is_no_fault_of_what_it_was_at() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("crash-marker");
        let begin = |crash_marker: &mut CrashMarker| {
            crash_marker.begin(GOOD);
            crash_marker.join(1);
        };
        for _ in 0..20 {
            let crash_marker = after_kill(&path, |crash_marker| {
                crash_marker.begin(GOOD);
                crash_marker.join(9);
            });
            assert!(!crash_marker.is_held(&GOOD) && crash_marker.part_entries_max() == 1, "it goes on one by one");
        }
        let held: Vec<bool> = (0..6).map(|_| after_kill(&path, begin).is_held(&GOOD)).collect();
        assert_eq!(held, [false, false, false, false, false, true], "six ends over one entry are no chance");
        let crash_marker = after_kill(&path, |crash_marker| crash_marker.stored([GOOD].into_iter()));
        assert!(!crash_marker.is_held(&GOOD));
    }

    #[test]
    fn a_crash_over_entries_that_were_never_noted_counts_against_no_other() {
        let dir = tempfile::tempdir().expect("a directory");
        let crash_marker = after_crash(&dir.path().join("crash-marker"), |crash_marker| {
            crash_marker.begin(GOOD);
            crash_marker.end();
            crash_marker.join(2);
        });
        assert_eq!((crash_marker.unattributed_crashes, crash_marker.suspects.len()), (0, 0));
    }

    #[test]
    fn the_second_crash_over_an_entry_is_the_last() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("crash-marker");
        let crash_marker = after_crash(&path, |crash_marker| crash_marker.begin(POISON));
        assert!(!crash_marker.is_held(&POISON), "once may be an accident");
        assert_eq!(crash_marker.part_entries_max(), 1);
        let crash_marker = after_crash(&path, |crash_marker| crash_marker.begin(POISON));
        assert!(crash_marker.is_held(&POISON) && !crash_marker.is_held(&GOOD));
        let crash_marker = after_crash(&path, |_| ());
        assert!(crash_marker.is_held(&POISON), "a good end does not forget it");
        let crash_marker = after_crash(&path, |crash_marker| crash_marker.stored([POISON].into_iter()));
        assert!(!crash_marker.is_held(&POISON), "it is stored as held back, and needs no second note");
    }

    #[test]
    fn a_crash_over_several_counts_against_the_one_that_crashes_alone() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("crash-marker");
        let work = |crash_marker: &mut CrashMarker| {
            crash_marker.begin(GOOD);
            crash_marker.begin(POISON);
            crash_marker.join(2);
        };
        let crash_marker = after_crash(&path, work);
        assert!(!crash_marker.is_held(&POISON) && !crash_marker.is_held(&GOOD));
        let work = |crash_marker: &mut CrashMarker| {
            crash_marker.begin(GOOD);
            crash_marker.join(1);
            crash_marker.end();
            crash_marker.stored([GOOD].into_iter());
            crash_marker.begin(POISON);
            crash_marker.join(1);
        };
        let crash_marker = after_crash(&path, work);
        assert!(crash_marker.is_held(&POISON) && !crash_marker.is_held(&GOOD));
    }

    #[test]
    fn ends_without_work_and_power_cuts_count_for_nothing() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("crash-marker");
        for _ in 0..3 {
            let crash_marker = after_crash(&path, |crash_marker| {
                crash_marker.begin(GOOD);
                crash_marker.end();
            });
            assert_eq!((crash_marker.is_held(&GOOD), crash_marker.part_entries_max()), (false, usize::MAX));
        }
        for _ in 0..3 {
            let crash_marker = after_crash(&path, |crash_marker| {
                crash_marker.boot = *b"another life of the system, before  ";
                crash_marker.begin(GOOD);
            });
            assert_eq!((crash_marker.is_held(&GOOD), crash_marker.part_entries_max()), (false, usize::MAX));
        }
    }

    #[test]
    fn care_ends_after_a_while() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("crash-marker");
        let mut crash_marker = after_crash(&path, |crash_marker| {
            crash_marker.begin(GOOD);
            crash_marker.join(2);
        });
        assert_eq!(crash_marker.part_entries_max(), 1);
        crash_marker.stored((0..CAREFUL_ENTRIES).map(|_| GOOD));
        assert_eq!(crash_marker.part_entries_max(), usize::MAX);
        drop(crash_marker);
        assert_eq!(CrashMarker::open(&path).part_entries_max(), usize::MAX);
    }

    #[test]
    fn a_damaged_note_stops_nobody() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("crash-marker");
        for damaged in [&b""[..], b"vatra", b"vatra at work 1\n", &[0xff; 70_000]] {
            fs::write(&path, damaged).expect("a file");
            let mut crash_marker = CrashMarker::open(&path);
            crash_marker.begin(POISON);
            drop(crash_marker);
            assert_eq!(CrashMarker::open(&path).suspects.get(&POISON), Some(&END));
            fs::remove_file(&path).expect("the file is there");
        }
        let mut nowhere = CrashMarker::open(&dir.path().join("no such directory/crash-marker"));
        nowhere.begin(GOOD);
        nowhere.end();
        assert!(!nowhere.is_held(&GOOD));
    }
}
