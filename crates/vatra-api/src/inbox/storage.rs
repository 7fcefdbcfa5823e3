//! On-disk storage of inbox submissions.
//!
//! Each submission has a `state` file, a `versions` file and, while it is pending, an `envelope` file.

use std::fs::{DirBuilder, File};
use std::io::Write as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::{fs, io};

use parking_lot::Mutex;
use vatra_api_types::{Problem, ServiceError, ServiceErrorKind, Submission, SubmissionState};

use crate::inbox::now;

/// Maximum number of pending submissions per token.
const PENDING_MAX: usize = 200;

/// Maximum total size of the pending submissions of one token, in bytes.
const PENDING_BYTES_MAX: usize = 64 << 20;

/// Retention time of decided submissions. TAXII recommends keeping a status for at least a day.
const DECIDED_RETENTION_MS: u64 = 7 * 24 * 3_600_000;

pub(crate) struct InboxStorage {
    path: PathBuf,
    write_lock: Mutex<()>,
}

fn unavailable(error: io::Error) -> Problem {
    ServiceError::new(ServiceErrorKind::Unavailable, format!("failed to access the inbox directory: {error}"))
        .with_remedy("check the node's disk")
        .into()
}

impl InboxStorage {
    pub(crate) fn new(path: PathBuf) -> InboxStorage {
        InboxStorage { path, write_lock: Mutex::default() }
    }

    fn file(&self, id: &str, extension: &str) -> PathBuf {
        self.path.join(format!("{id}.{extension}"))
    }

    /// Returns all submissions, oldest first.
    pub(crate) fn list(&self) -> Result<Vec<Submission>, Problem> {
        let read = || -> io::Result<Vec<Submission>> {
            let mut all: Vec<Submission> = Vec::new();
            for entry in fs::read_dir(&self.path)? {
                let path = entry?.path();
                if path.extension().is_some_and(|suffix| suffix == "state") {
                    all.extend(fs::read(path).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()));
                }
            }
            all.sort_by_key(|submission| submission.at);
            Ok(all)
        };
        if self.path.exists() { read().map_err(unavailable) } else { Ok(Vec::new()) }
    }

    /// Reads the submission's file with the given extension.
    pub(crate) fn read(&self, submission: &Submission, extension: &str) -> Result<Vec<u8>, Problem> {
        fs::read(self.file(&submission.id, extension)).map_err(unavailable)
    }

    /// Stores a new submission and returns it. If one with the same id exists, returns that one unchanged.
    pub(crate) fn add(&self, new: Submission, envelope: &[u8], versions: &[u8]) -> Result<Submission, Problem> {
        let _guard = self.write_lock.lock();
        let all = self.list()?;
        if let Some(existing) = all.iter().find(|existing| existing.id == new.id) {
            return Ok(existing.clone());
        }
        let pending = all.iter().filter(|existing| existing.by == new.by && existing.state == SubmissionState::Pending);
        if pending.clone().count() >= PENDING_MAX
            || pending.map(|existing| existing.bytes).sum::<usize>() + new.bytes > PENDING_BYTES_MAX
        {
            return Err(Problem::busy("this token's inbox quota is exhausted")
                .with_remedy("release or reject the pending submissions"));
        }
        for old in
            all.iter().filter(|existing| existing.decided_at.is_some_and(|at| at.plus(DECIDED_RETENTION_MS) < now()))
        {
            // Ignore errors: removal is retried on the next submission.
            ["envelope", "versions", "state"]
                .iter()
                .for_each(|ending| drop(fs::remove_file(self.file(&old.id, ending))));
        }
        // Write the state file last, because it makes the submission visible.
        self.write(&new, "envelope", envelope)?;
        self.write(&new, "versions", versions)?;
        self.write(&new, "state", serde_json::json!(new).to_string().as_bytes())?;
        Ok(new)
    }

    pub(crate) fn decide(&self, decided: &Submission) -> Result<(), Problem> {
        let _guard = self.write_lock.lock();
        self.write(decided, "state", serde_json::json!(decided).to_string().as_bytes())?;
        fs::remove_file(self.file(&decided.id, "envelope")).map_err(unavailable)
    }

    /// Writes a file atomically and durably, by syncing a temporary file and renaming it.
    fn write(&self, submission: &Submission, extension: &str, bytes: &[u8]) -> Result<(), Problem> {
        let write = || {
            DirBuilder::new().recursive(true).mode(0o700).create(&self.path)?;
            let staged = self.path.join("staged");
            let mut file = File::create(&staged)?;
            file.write_all(bytes)?;
            file.sync_all()?;
            fs::rename(staged, self.file(&submission.id, extension))?;
            File::open(&self.path)?.sync_all()?;
            File::open(self.path.join(".."))?.sync_all()
        };
        write().map_err(unavailable)
    }
}
