//! On-disk storage of inbox submissions, with an index in memory.
//!
//! Each request has a `state` file with one line per submission, a `versions` file and, while any of its submissions is
//! pending, an `envelope` file. A request in the [journal](super::journal) has none yet.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::{fs, io};

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use vatra_api_types::{ServiceError, ServiceErrorKind, Submission, SubmissionState};
use vatra_protocol::WallMs;
use vatra_runtime::clock::wall;
use vatra_store::{create_private_dir, replace_file};

use super::assembly::Assembler;
use super::envelopes::EnvelopeCache;
use super::submissions::Submitter;

/// Maximum number of pending submissions per submitter.
pub(super) const PENDING_MAX: usize = 5_000;

/// Maximum total size of the envelopes with pending submissions of one submitter, in bytes.
const PENDING_BYTES_MAX: usize = 64 << 20;

/// Retention time of decided submissions. TAXII recommends keeping a status for at least a day.
const DECIDED_RETENTION_MS: u64 = 7 * 24 * 3_600_000;

/// The submissions of each request, by the request's id.
type Index = BTreeMap<String, Vec<Entry>>;

/// A submission, and what is needed to compare it with another version of its item.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Entry {
    #[serde(flatten)]
    pub(super) submission: Submission,
    #[serde(default)]
    pub(super) digest: String,
    pub(super) modified: Option<WallMs>,
    #[serde(default)]
    pub(super) has_indicators: bool,
    #[serde(default)]
    pub(super) is_partial: bool,
    /// The CAP messages that it updates. They identify its alert as well as its own external ID does.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) references: Vec<String>,
}

impl Entry {
    pub(super) fn is_pending(&self) -> bool {
        self.submission.state == SubmissionState::Pending
    }

    pub(super) fn has_submitter_of(&self, other: &Entry) -> bool {
        self.submission.by == other.submission.by
            && self.submission.from_source == other.submission.from_source
    }
}

pub(super) struct InboxStorage {
    path: PathBuf,
    /// `None` until the directory has been read.
    index: Mutex<Option<Index>>,
    /// Lock this before `index`.
    pub(super) assembler: Mutex<Assembler>,
    /// This is locked after `index`.
    pub(super) envelopes: EnvelopeCache,
}

/// An amount of a submitter's quota.
#[derive(Clone, Copy)]
pub(super) struct Usage {
    pub(super) drafts: usize,
    /// The size of their envelopes.
    pub(super) bytes: usize,
}

/// Creates the inbox directory durably, unless it exists.
pub(super) fn create_directory(path: &Path) -> io::Result<()> {
    if path.try_exists()? {
        return Ok(());
    }

    create_private_dir(path)?;
    File::open(path.join(".."))?.sync_all()
}

pub(super) fn unavailable(error: io::Error) -> ServiceError {
    ServiceError::new(
        ServiceErrorKind::Unavailable,
        format!("failed to access the inbox directory: {error}"),
    )
    .with_remedy("check the node's disk")
}

fn request_of<'a>(
    index: &'a Index,
    submission: &str,
) -> Result<(&'a String, &'a Vec<Entry>), ServiceError> {
    let found = index.iter().find(|(_, entries)| {
        entries
            .iter()
            .any(|entry| entry.submission.id == submission)
    });
    found.ok_or_else(|| ServiceError::not_found("submission not found in this node's inbox"))
}

impl InboxStorage {
    pub(super) fn new(path: PathBuf) -> InboxStorage {
        InboxStorage {
            index: Mutex::default(),
            assembler: Mutex::new(Assembler::new(path.clone())),
            envelopes: EnvelopeCache::default(),
            path,
        }
    }

    fn file(&self, request: &str, extension: &str) -> PathBuf {
        self.path.join(format!("{request}.{extension}"))
    }

    fn index(&self) -> Result<MappedMutexGuard<'_, Index>, ServiceError> {
        let mut index = self.index.lock();
        if index.is_none() && self.path.exists() {
            *index = Some(self.load().map_err(unavailable)?);
        }

        Ok(MutexGuard::map(index, Option::get_or_insert_default))
    }

    fn load(&self) -> io::Result<Index> {
        let mut index = Index::new();

        for item in fs::read_dir(&self.path)? {
            let path = item?.path();
            let name = path
                .file_name()
                .and_then(|name| name.to_str())
                .unwrap_or_default();

            if let Some(request) = name.strip_suffix(".state") {
                let bytes = fs::read(&path)?;
                let entries = serde_json::Deserializer::from_slice(&bytes).into_iter::<Entry>();
                let entries = entries.collect::<Result<_, _>>().map_err(|_| {
                    io::Error::other(format!(
                        "{name} is corrupt, or another version wrote it; install that version, or move the file away"
                    ))
                })?;
                index.insert(request.to_owned(), entries);
            } else if name.ends_with(".new") {
                // A crash interrupted `replace_file`, and the file may contain a draft. The next start tries again.
                let _ = fs::remove_file(&path);
            }
        }

        Ok(index)
    }

    /// Returns the entries whose submissions match, oldest first.
    pub(super) fn entries(
        &self,
        matches: impl Fn(&Submission) -> bool,
    ) -> Result<Vec<Entry>, ServiceError> {
        let mut found = Vec::from_iter(
            self.index()?
                .values()
                .flatten()
                .filter(|it| matches(&it.submission))
                .cloned(),
        );
        found.sort_by_key(|entry| entry.submission.at);
        Ok(found)
    }

    /// Returns all submissions, oldest first.
    pub(super) fn list(&self) -> Result<Vec<Submission>, ServiceError> {
        Ok(self
            .entries(|_| true)?
            .into_iter()
            .map(|entry| entry.submission)
            .collect())
    }

    /// Returns the submissions of a request that have not been replaced.
    pub(super) fn request(&self, request: &str) -> Result<Vec<Submission>, ServiceError> {
        Ok(self
            .index()?
            .get(request)
            .into_iter()
            .flatten()
            .map(|entry| entry.submission.clone())
            .collect())
    }

    /// Reads the request's file with the given extension.
    pub(super) fn read(&self, request: &str, extension: &str) -> Result<Vec<u8>, ServiceError> {
        fs::read(self.file(request, extension)).map_err(unavailable)
    }

    /// Returns the id of the request that has a submission.
    pub(super) fn request_of(&self, submission: &str) -> Result<String, ServiceError> {
        Ok(request_of(&*self.index()?, submission)?.0.clone())
    }

    /// Returns the ids of the pending submissions of which `new` has a later version by the same submitter.
    pub(super) fn superseded_by(&self, new: &[Entry]) -> Result<BTreeSet<String>, ServiceError> {
        let new = BTreeMap::from_iter(
            new.iter()
                .map(|entry| (&entry.submission.external_id, entry)),
        );
        let is_superseded = |old: &&Entry| {
            new.get(&old.submission.external_id).is_some_and(|new| {
                let is_older = new.modified.is_some() && new.modified < old.modified;
                let needs_old = new.is_partial && old.has_indicators;
                old.is_pending() && new.has_submitter_of(old) && !is_older && !needs_old
            })
        };

        Ok(self
            .index()?
            .values()
            .flatten()
            .filter(is_superseded)
            .map(|old| old.submission.id.clone())
            .collect())
    }

    /// Fails with 503 if the quota of `submitter` has no room for `added` once the submissions `replaced` are gone.
    pub(super) fn check_quota(
        &self,
        submitter: &Submitter,
        added: Usage,
        replaced: &BTreeSet<String>,
    ) -> Result<(), ServiceError> {
        let stays = |entry: &&Entry| {
            let Submission {
                id,
                by,
                from_source,
                ..
            } = &entry.submission;
            entry.is_pending()
                && *by == submitter.name
                && *from_source == submitter.is_source
                && !replaced.contains(id)
        };

        let mut usage = added;
        for entries in self.index()?.values() {
            let mut waiting = entries.iter().filter(stays);
            if let Some(entry) = waiting.next() {
                usage.drafts += 1 + waiting.count();
                usage.bytes += entry.submission.bytes;
            }
        }

        if usage.drafts > PENDING_MAX || usage.bytes > PENDING_BYTES_MAX {
            let detail = format!(
                "the inbox quota of {PENDING_MAX} drafts or 64 MiB per submitter is exhausted"
            );
            return Err(ServiceError::new(ServiceErrorKind::Busy, detail)
                .with_remedy("release or reject the pending submissions"));
        }
        Ok(())
    }

    /// Stores the submissions of one request, if it has any. Then removes those of `replaced` that are pending, and
    /// the decided ones that have expired. The caller must have [checked the quota](InboxStorage::check_quota).
    pub(super) fn add(
        &self,
        request: &str,
        new: Vec<Entry>,
        envelope: &[u8],
        versions: &[u8],
        replaced: &BTreeSet<String>,
    ) -> Result<(), ServiceError> {
        let mut index = self.index()?;
        let now = wall();
        let stays = |entry: &Entry| match entry.submission.decided_at {
            Some(at) => now <= at.plus(DECIDED_RETENTION_MS),
            None => !replaced.contains(&entry.submission.id),
        };
        let changed = index
            .iter()
            .filter(|(_, entries)| !entries.iter().all(stays));
        let changed = Vec::from_iter(changed.map(|(request, entries)| {
            (
                request.clone(),
                Vec::from_iter(entries.iter().filter(|entry| stays(entry)).cloned()),
            )
        }));

        if !new.is_empty() {
            // Write the state file last, because it makes the submissions visible.
            self.write(request, "envelope", envelope)?;
            self.write(request, "versions", versions)?;
            self.save(&mut index, request, new)?;
        }

        for (request, entries) in changed {
            self.save(&mut index, &request, entries)?;
        }
        Ok(())
    }

    /// Removes those of the submissions `ids` that are pending.
    pub(super) fn remove(&self, ids: &BTreeSet<String>) -> Result<(), ServiceError> {
        self.add("", Vec::new(), &[], &[], ids)
    }

    pub(super) fn decide(&self, decided: &Submission) -> Result<(), ServiceError> {
        self.assembler.lock().close(&decided.by, &decided.id);

        let mut index = self.index()?;
        let (request, entries) = request_of(&index, &decided.id)?;
        let request = request.clone();
        let mut entries = entries.clone();
        for entry in entries
            .iter_mut()
            .filter(|entry| entry.submission.id == decided.id)
        {
            entry.submission = decided.clone();
        }

        self.save(&mut index, &request, entries)
    }

    /// Returns the submissions of each request.
    pub(super) fn requests(&self) -> Result<Index, ServiceError> {
        Ok(self.index()?.clone())
    }

    /// Replaces the submissions of a request and, if one is given, its envelope.
    pub(super) fn rewrite(
        &self,
        request: &str,
        entries: Vec<Entry>,
        envelope: Option<&[u8]>,
    ) -> Result<(), ServiceError> {
        let mut index = self.index()?;

        // Write the state file last, so that the work is repeated after a crash.
        if let Some(envelope) = envelope {
            let written = self.write(request, "envelope", envelope);
            self.envelopes.forget(request);
            written?;
        }
        self.save(&mut index, request, entries)
    }

    /// Replaces the submissions of a request, and deletes the files that they do not need.
    fn save(
        &self,
        index: &mut Index,
        request: &str,
        entries: Vec<Entry>,
    ) -> Result<(), ServiceError> {
        let unused: &[&str] = if entries.is_empty() {
            index.remove(request);
            &["state", "envelope", "versions"]
        } else {
            let mut lines = Vec::new();
            for entry in &entries {
                serde_json::to_writer(&mut lines, entry)
                    .map_err(|error| unavailable(error.into()))?;
                lines.push(b'\n');
            }
            self.write(request, "state", &lines)?;

            let is_pending = entries.iter().any(Entry::is_pending);
            index.insert(request.to_owned(), entries);
            if is_pending { &[] } else { &["envelope"] }
        };

        for extension in unused {
            if let Err(error) = fs::remove_file(self.file(request, extension))
                && error.kind() != io::ErrorKind::NotFound
            {
                return Err(unavailable(error));
            }
        }
        if !unused.is_empty() {
            self.envelopes.forget(request);
        }

        Ok(())
    }

    /// Writes a file atomically and durably. The caller must hold the index.
    fn write(&self, request: &str, extension: &str, bytes: &[u8]) -> Result<(), ServiceError> {
        create_directory(&self.path).map_err(unavailable)?;
        replace_file(&self.file(request, extension), bytes).map_err(unavailable)
    }
}
