//! Hash-chained audit log of a node or member directory.
//!
//! The log is a series of JSON Lines files in `audit/`. Each line contains the hash of the previous line. The node and
//! CLI commands append to the log under a lock on that directory.
//!
//! The chain reveals modified and removed lines. An attacker who can write the files can still rebuild or truncate the
//! chain, which is only detectable by comparison with a hash that was recorded elsewhere.

mod writer;

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use vatra_api::AuditEvent;
use vatra_model::WallMs;
use vatra_store::inherit_owner;

pub(crate) use self::writer::AuditWriter;

/// Size at which the log rotates to a new file.
const FILE_BYTES: u64 = 32 << 20;
/// Maximum number of log files. The oldest file is deleted when this is exceeded.
const FILES_MAX: usize = 32;
/// Maximum number of subjects per line. An event with more subjects is split across several lines.
const SUBJECTS_MAX: usize = 64;

/// One line of the audit log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AuditLine {
    /// Line number, starting at 1 and continuing across files.
    pub n: u64,
    /// Time at which the line was written.
    pub at: WallMs,
    /// Identity that performed the action.
    pub by: String,
    /// Name of the action.
    pub act: String,
    /// Outcome of the action.
    pub outcome: String,
    /// Objects that the action affected.
    pub subjects: Vec<String>,
    /// The `hash` of the previous line, or an empty string in line 1.
    pub prev: String,
    /// Hex-encoded SHA-256 of this line's JSON, computed with an empty `hash` field.
    pub hash: String,
}

impl AuditLine {
    fn compute_hash(&self) -> String {
        hex::encode(Sha256::digest(AuditLine { hash: String::new(), ..self.clone() }.to_json()))
    }

    fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("audit line serialises to JSON")
    }

    /// Verifies this line's hash and its link to `previous`. Returns a description of the error, or `None` if the line
    /// is valid.
    #[must_use]
    pub fn chain_error(&self, previous: Option<&AuditLine>) -> Option<String> {
        match previous {
            _ if self.hash != self.compute_hash() => Some(format!("line {} was modified", self.n)),
            Some(previous) if previous.n.checked_add(1) != Some(self.n) || previous.hash != self.prev => {
                Some(format!("line {} does not follow line {}", self.n, previous.n))
            }
            _ => None,
        }
    }
}

/// Returns the audit log files of the node or member directory `dir`, oldest first.
///
/// # Errors
/// Fails if `dir/audit` does not exist or cannot be read.
pub fn files(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = fs::read_dir(dir.join("audit"))?.map(|item| Ok(item?.path())).collect::<io::Result<Vec<_>>>()?;
    files.retain(|path| path.extension().is_some_and(|extension| extension == "jsonl"));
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
    let (mut reader, mut line) = (BufReader::new(File::open(file)?), Vec::new());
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
    append_with_rotation(dir, at, events, sync, FILE_BYTES)
}

fn append_with_rotation(dir: &Path, at: WallMs, events: &[AuditEvent], sync: bool, file_bytes: u64) -> io::Result<()> {
    let path = dir.join("audit");
    match fs::DirBuilder::new().mode(0o700).create(&path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        created => created.and_then(|()| inherit_owner(&path))?,
    }
    let audit_dir = File::open(&path)?;
    // The lock is released when the handle is dropped. It must cover both reading the last line and appending, or
    // concurrent writers would fork the chain.
    audit_dir.lock()?;
    let files = files(dir)?;
    let mut last = files.iter().rev().find_map(|file| last_line(file).transpose()).transpose()?.unwrap_or_default();
    let is_below_limit = |file: &&PathBuf| file.metadata().is_ok_and(|file| file.len() < file_bytes);
    let path = files
        .last()
        .filter(is_below_limit)
        .cloned()
        .unwrap_or_else(|| path.join(format!("{:012}.jsonl", last.n.saturating_add(1))));
    let mut bytes = Vec::new();
    for AuditEvent { actor: by, action: act, outcome, subjects } in events {
        for subjects in subjects.chunks(SUBJECTS_MAX).chain(subjects.is_empty().then_some(&[][..])) {
            last = AuditLine {
                n: last.n.saturating_add(1),
                at,
                by: by.clone(),
                act: act.clone(),
                outcome: (*outcome).to_owned(),
                subjects: subjects.to_vec(),
                prev: last.hash,
                hash: String::new(),
            };
            last.hash = last.compute_hash();
            bytes.extend(last.to_json());
            bytes.push(b'\n');
        }
    }
    let (mut file, is_new) = (open(&path)?, files.last() != Some(&path));
    if is_new {
        inherit_owner(&path)?;
    }
    file.write_all(&bytes)?;
    if sync || !is_below_limit(&&path) {
        file.sync_data().and_then(|()| audit_dir.sync_all())?;
    }
    files.iter().rev().skip(FILES_MAX - usize::from(is_new)).try_for_each(fs::remove_file)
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
        let (from, mut tail) = (file.metadata()?.len().saturating_sub(tail_bytes), Vec::new());
        file.seek(SeekFrom::Start(from))?;
        file.read_to_end(&mut tail)?;
        let end = tail.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
        let line = tail[..end].rsplit(|byte| *byte == b'\n').find_map(|line| serde_json::from_slice(line).ok());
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
mod tests {
    use super::*;

    #[test]
    fn hash_chain_survives_concurrent_writers_rotation_and_torn_lines() {
        let dir = tempfile::tempdir().unwrap();
        let add = || {
            append_with_rotation(
                dir.path(),
                WallMs(1),
                &[AuditEvent::done("node".into(), "start", Vec::new())],
                false,
                600,
            )
            .unwrap()
        };
        std::thread::scope(|scope| (0..4).for_each(|_| drop(scope.spawn(|| (0..40).for_each(|_| add())))));
        open(files(dir.path()).unwrap().last().unwrap()).unwrap().write_all(b"{\"n\":16").unwrap();
        add();
        let (files, mut last) = (files(dir.path()).unwrap(), None);
        for file in &files {
            read(file, |bytes| {
                let line: AuditLine = serde_json::from_slice(bytes)?;
                assert_eq!(line.chain_error(last.as_ref()), None);
                last = Some(line);
                Ok(())
            })
            .unwrap();
        }
        assert_eq!((files.len(), last.unwrap().n), (FILES_MAX, 161));
    }
}
