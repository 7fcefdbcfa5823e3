//! Hash-chained audit log of a node or member directory.
//!
//! The log is a series of JSON Lines files in `audit/`. Each line contains the hash of the previous line. The node and
//! CLI commands append to the log under a lock on that directory.
//!
//! The chain reveals modified and removed lines. An attacker who can write the files can still rebuild or truncate the
//! chain, which is only detectable by comparison with a hash that was recorded elsewhere.

mod cursor;
mod event;
mod queue;
mod restore;
mod verifier;
mod writer;

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write};
use std::net::IpAddr;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use vatra_config::layout::AUDIT_DIR;
use vatra_protocol::{Sha256, WallMs};

pub use self::cursor::{Cursor, SavedCursor};
pub use self::event::{AuditClass, AuditEvent, is_restricted, with_address};
pub use self::queue::{Disclosure, LineScope, Reads};
pub(crate) use self::restore::restore;
pub use self::verifier::{Verdict, Verifier};
pub use self::writer::{AuditHealth, AuditWriter, PendingLines};
use crate::redaction::redact;

/// Action of the lines that count the events of an actor that were not logged individually.
pub const OMIT_EVENTS: &str = "omitEvents";
/// Action of the line that is written before the oldest file is deleted.
const ROTATE: &str = "rotateLog";

/// Size at which the log rotates to a new file.
const FILE_BYTES: u64 = 32 << 20;
/// Number of log files above which the oldest is deleted, provided that its lines are older than [`RETENTION_MS`].
const FILES_MAX: usize = 32;
/// Minimum time for which a line is kept, however large the log grows: 180 days.
const RETENTION_MS: u64 = 180 * 24 * 3_600_000;
/// Maximum number of subjects per line. An event with more subjects is split across several lines.
pub const SUBJECTS_MAX: usize = 64;

/// One line of the audit log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AuditLine {
    /// Line number, starting at 1 and continuing across files.
    pub n: u64,
    /// Time of the event, by the clock of the host that keeps the log.
    pub at: WallMs,
    /// Identity that performed the action.
    pub by: String,
    /// Name of the action.
    pub act: String,
    /// Outcome of the action.
    pub outcome: String,
    /// Objects that the action affected.
    pub subjects: Vec<String>,
    /// Address of the API client. Absent if no request caused the event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<IpAddr>,
    /// The `hash` of the previous line, or an empty string in line 1.
    pub prev: String,
    /// Hex-encoded SHA-256 of this line's JSON, computed with an empty `hash` field.
    pub hash: String,
}

impl AuditLine {
    fn compute_hash(&self) -> String {
        let unhashed = AuditLine {
            hash: String::new(),
            ..self.clone()
        };
        hex::encode(Sha256::digest(unhashed.to_json()))
    }

    fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("audit line serialises to JSON")
    }

    /// Returns the subjects of the rotation that makes this the first line: the number and hash of the line before it.
    fn rotation_subjects(&self) -> Vec<String> {
        vec![self.n.saturating_sub(1).to_string(), self.prev.clone()]
    }

    /// Verifies this line's hash and its link to `previous`. Returns a description of the error, or `None` if the line
    /// is valid.
    fn chain_error(&self, previous: Option<&AuditLine>) -> Option<String> {
        if self.hash != self.compute_hash() {
            return Some(format!("line {} was modified", self.n));
        }

        let previous = previous?;
        if previous.n.checked_add(1) != Some(self.n) || previous.hash != self.prev {
            return Some(format!(
                "line {} does not follow line {}",
                self.n, previous.n
            ));
        }
        None
    }
}

/// Returns the audit log files of the node or member directory `dir`, oldest first.
///
/// # Errors
/// Fails if `dir/audit` does not exist or cannot be read.
pub fn files(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for item in fs::read_dir(dir.join(AUDIT_DIR))? {
        let path = item?.path();
        if path
            .extension()
            .is_some_and(|extension| extension == "jsonl")
        {
            files.push(path);
        }
    }

    files.sort();
    Ok(files)
}

/// Calls `each` with every complete line of `file`, including the trailing newline.
///
/// An incomplete last line is skipped: it is either still being written or was torn by a power failure.
///
/// # Errors
/// Fails if the file cannot be read or `each` returns an error.
pub fn read(file: &Path, mut each: impl FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
    let mut reader = BufReader::new(File::open(file)?);
    let mut line = Vec::new();
    while reader.read_until(b'\n', &mut line)? > 0 && line.ends_with(b"\n") {
        each(&line)?;
        line.clear();
    }
    Ok(())
}

/// Appends `events` to the audit log of `dir`. If `sync` is set, the events are durable when this returns.
///
/// # Errors
/// Returns any file system error.
pub fn append(dir: &Path, at: WallMs, events: &[AuditEvent], sync: bool) -> io::Result<()> {
    let entries = Vec::from_iter(events.iter().map(|event| Entry {
        at,
        address: None,
        event: event.clone(),
    }));
    Appender::new(dir.to_owned()).append(&entries, at, sync)
}

/// An event with the time at which it happened and the address of the client that caused it.
#[derive(Debug)]
struct Entry {
    at: WallMs,
    address: Option<IpAddr>,
    event: AuditEvent,
}

impl Entry {
    /// Appends the lines of this entry to `bytes`, chained to `last`, and advances `last`.
    fn encode(&self, last: &mut AuditLine, bytes: &mut Vec<u8>) {
        let mut chunks: Vec<&[String]> = self.event.subjects.chunks(SUBJECTS_MAX).collect();
        if chunks.is_empty() {
            chunks.push(&[]);
        }

        for subjects in chunks {
            *last = AuditLine {
                n: last.n.saturating_add(1),
                at: self.at,
                by: redact(&self.event.actor),
                act: self.event.action.clone(),
                outcome: self.event.outcome.to_owned(),
                subjects: subjects.iter().map(|subject| redact(subject)).collect(),
                from: self.address,
                prev: std::mem::take(&mut last.hash),
                hash: String::new(),
            };
            last.hash = last.compute_hash();

            bytes.extend(last.to_json());
            bytes.push(b'\n');
        }
    }
}

/// Appends to the audit log of one directory and rotates its files.
struct Appender {
    dir: PathBuf,
    file_bytes: u64,
    /// The last line that this appender wrote.
    written: AuditLine,
    /// The newest file whose name this appender has made durable.
    synced_name: Option<PathBuf>,
    /// Number of files beyond [`FILES_MAX`] after the last append.
    excess_files: usize,
}

impl Appender {
    fn new(dir: PathBuf) -> Appender {
        Appender {
            dir,
            file_bytes: FILE_BYTES,
            written: AuditLine::default(),
            synced_name: None,
            excess_files: 0,
        }
    }

    /// Appends `entries`, and deletes the files that have expired at the time `now`.
    fn append(&mut self, entries: &[Entry], now: WallMs, sync: bool) -> io::Result<()> {
        // The lock must cover both reading the last line and appending, or concurrent writers would fork the chain.
        let locked_dir = self.lock_dir()?;
        let files = files(&self.dir)?;
        let mut last = self.line_to_follow(&files)?;

        let path = match files.last() {
            Some(newest) if self.has_room(newest) => newest.clone(),
            _ => {
                let name = format!("{:012}.jsonl", last.n.saturating_add(1));
                self.dir.join(AUDIT_DIR).join(name)
            }
        };
        let is_new = files.last() != Some(&path);
        let excess_files = (files.len() + usize::from(is_new)).saturating_sub(FILES_MAX);
        let rotations = rotations(&files, excess_files, now);

        let mut bytes = Vec::new();
        for entry in entries.iter().chain(&rotations) {
            entry.encode(&mut last, &mut bytes);
        }

        // The record of a rotation must be durable before its file is deleted.
        let must_sync = sync || !rotations.is_empty();
        let is_name_durable = !is_new && self.synced_name.as_ref() == Some(&path);
        let mut file = open(&path)?;
        let length = file.metadata()?.len();
        let mut write = || {
            file.write_all(&bytes)?;
            if must_sync || !self.has_room(&path) {
                file.sync_data()?;
                if !is_name_durable {
                    locked_dir.sync_all()?;
                    File::open(&self.dir)?.sync_all()?;
                }
            }
            io::Result::Ok(())
        };
        if let Err(error) = write() {
            // Undo a partial write, so that a retry does not repeat lines. If that fails too, they are merely repeated.
            let _ = file.set_len(length);
            return Err(error);
        }

        if must_sync {
            self.synced_name = Some(path);
        }

        // The entries are written, so a file that cannot be deleted is not an error. It is reported as an excess file.
        self.written = last;
        self.excess_files = excess_files;
        for expired in &files[..rotations.len()] {
            if fs::remove_file(expired).is_err() {
                break;
            }
            self.excess_files -= 1;
        }
        Ok(())
    }

    /// Creates the log's directory if necessary, and locks it until the returned handle is dropped.
    fn lock_dir(&self) -> io::Result<File> {
        let path = self.dir.join(AUDIT_DIR);
        match fs::DirBuilder::new().mode(0o700).create(&path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            created => created?,
        }

        let dir = File::open(&path)?;
        dir.lock()?;
        Ok(dir)
    }

    /// Returns the line to which the next one is chained.
    fn line_to_follow(&self, files: &[PathBuf]) -> io::Result<AuditLine> {
        for file in files.iter().rev() {
            match last_line(file)? {
                Some(stored) if stored.n > self.written.n => return Ok(stored),
                // If lines were removed from the end, continue after them, so that the gap fails verification.
                Some(_) => break,
                None => {}
            }
        }
        Ok(self.written.clone())
    }

    fn has_room(&self, file: &Path) -> bool {
        file.metadata()
            .is_ok_and(|file| file.len() < self.file_bytes)
    }
}

/// Returns an entry for each of the oldest `files` that has expired at the time `now`, at most `excess_files`.
///
/// A file has expired if the next one starts with an old enough line, which [`Verifier`] can check afterwards.
fn rotations(files: &[PathBuf], excess_files: usize, now: WallMs) -> Vec<Entry> {
    let mut rotations = Vec::new();
    for successor in files.iter().skip(1).take(excess_files) {
        match first_line(successor) {
            Some(first) if first.at.plus(RETENTION_MS) <= now => rotations.push(Entry {
                at: now,
                address: None,
                event: AuditEvent::done("node".into(), ROTATE, first.rotation_subjects()),
            }),
            _ => break,
        }
    }

    rotations
}

/// Returns the first line of a file, or `None` if it is unreadable.
fn first_line(path: &Path) -> Option<AuditLine> {
    let reader = BufReader::new(open(path).ok()?);
    let line = reader.split(b'\n').next()?.ok()?;
    serde_json::from_slice(&line).ok()
}

/// Opens a log file without following symbolic links, because root may run commands in a directory that the node's user
/// can write.
fn open(path: &Path) -> io::Result<File> {
    File::options()
        .read(true)
        .append(true)
        .create(true)
        .mode(0o600)
        .custom_flags(rustix::fs::OFlags::NOFOLLOW.bits().cast_signed())
        .open(path)
}

/// Returns the last parseable line of a file.
///
/// Truncates a torn last line. Complete but corrupt lines are left in place so that verification reports them.
fn last_line(path: &Path) -> io::Result<Option<AuditLine>> {
    let mut file = open(path)?;
    // Read progressively longer tails, so that the common case does not read the whole file.
    for tail_bytes in [8 << 10, 512 << 10, u64::MAX] {
        let from = file.metadata()?.len().saturating_sub(tail_bytes);
        let mut tail = Vec::new();
        file.seek(SeekFrom::Start(from))?;
        file.read_to_end(&mut tail)?;

        let end = tail
            .iter()
            .rposition(|byte| *byte == b'\n')
            .map_or(0, |end| end + 1);
        let line = tail[..end]
            .rsplit(|byte| *byte == b'\n')
            .find_map(|line| serde_json::from_slice(line).ok());
        if line.is_some() || from == 0 {
            if end < tail.len() {
                file.set_len(from + end as u64)?;
            }
            return Ok(line);
        }
    }

    Ok(None)
}

#[cfg(test)]
mod tests;
