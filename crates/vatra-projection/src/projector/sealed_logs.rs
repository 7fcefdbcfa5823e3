//! Deferred decryption of sealed logs.
//!
//! A log is closed while this node has no key for it: entry 0 or a sealing key may still arrive, or the log may be for
//! other members. Each entry of a closed log has a small index row. Keys are tried between batches, one log at a time.
//! Once a log is open, its entries are applied as if they had just arrived.

use std::collections::{BTreeMap, BTreeSet};

use vatra_model::{Change, LogId, Seq};
use vatra_seal::{SealedLog, SealingKeys, UnwrapError};
use vatra_store::ReadError;

use super::Projector;
use super::round::Round;
use crate::error::Result;
use crate::quarantine::{Reason, WHOLE_ENTRY};
use crate::sealed::wrap_key;
use crate::views::DecodedEntry;

/// Key prefix of the rows of closed entries. The log ID, sequence number and storage ID follow.
const PREFIX: &[u8] = b"closed/";
/// Maximum number of closed entries that one commit processes.
const ENTRIES_MAX: usize = if cfg!(test) { 2 } else { 64 };

/// The key of the last processed row of a log, or `None` before the first.
type ResumeKey = Option<Vec<u8>>;

/// The node's sealing keys and the decryption work that remains.
#[derive(Default)]
pub(super) struct UnsealState {
    keys: SealingKeys,
    /// The members' current public sealing keys.
    pub(super) current_keys: BTreeSet<[u8; 32]>,
    /// Logs that have closed entries to process.
    due: BTreeMap<LogId, ResumeKey>,
    /// The log processed last. Logs are served round-robin, so that a long log does not delay the others.
    last: Option<LogId>,
    /// Logs whose wrapped key is in the store.
    saved: BTreeSet<LogId>,
}

/// The changes that one commit makes to `UnsealState`.
#[derive(Default)]
pub(super) struct UnsealUpdate {
    done: Option<LogId>,
    due: BTreeMap<LogId, ResumeKey>,
    saved: BTreeSet<LogId>,
}

impl UnsealState {
    pub(super) fn has_work(&self) -> bool {
        !self.due.is_empty()
    }

    pub(super) fn after_commit(&mut self, unsealed: &UnsealUpdate) {
        if let Some(log) = unsealed.done {
            self.due.remove(&log);
            self.last = Some(log);
        }
        self.due.extend(unsealed.due.clone());
        self.saved.extend(&unsealed.saved);
    }
}

impl Projector {
    /// Sets the sealing keys used to decrypt sealed logs. Returns whether previously stored records became readable.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn set_keys(&mut self, keys: SealingKeys) -> Result<bool> {
        if keys == self.sealed_logs.keys {
            return Ok(false);
        }
        let snapshot = self.views.reader.snapshot()?;
        let reopened = self.views.origins.reopen(&snapshot, &keys)?;
        for (log, _) in self.views.origins.sealed() {
            if snapshot.index_with_prefix(&prefix(log), None, 1)?.last.is_some() {
                self.sealed_logs.due.insert(log, None);
            }
        }
        if !reopened.is_empty() {
            self.backlog.extend(crate::pending::awaited_dependencies(&snapshot)?);
        }
        self.sealed_logs.keys = keys;
        self.sealed_logs.saved.extend(&reopened);
        Ok(!reopened.is_empty())
    }

    /// Returns the sealing keys in use.
    #[must_use]
    pub fn keys(&self) -> &SealingKeys {
        &self.sealed_logs.keys
    }

    /// Returns whether `log` may have stored entries that have not been decrypted.
    #[must_use]
    pub fn has_closed_entries(&self, log: &LogId) -> bool {
        self.sealed_logs.due.contains_key(log) || self.views.origins.get(log).is_some_and(|origin| origin.is_closed())
    }

    /// Indexes a sealed entry for later if it cannot be applied now. Returns whether the entry was deferred.
    pub(super) fn defer_if_closed(&self, round: &mut Round<'_>, entry: &DecodedEntry, is_repair: bool) -> Result<bool> {
        let (log, seq) = (entry.entry.header.log, entry.entry.header.seq);
        // Open this node's own log immediately, because a client is waiting for the write to complete.
        if seq == Seq(0) && entry.origin.node == round.me {
            self.try_unwrap_key(round, entry);
        }
        let key = closed_key(log, seq, entry.stored);
        let was_never_applied = is_repair
            && match round.snapshot.index(&key) {
                Err(ReadError::Corrupt(_)) => true,
                row => row?.is_some(),
            };
        if !entry.origin.is_closed() && !was_never_applied {
            self.save_key(round, entry);
            return Ok(false);
        }
        round.out.commit.index.push((key, Some(Vec::new())));
        if (seq == Seq(0) || was_never_applied) && !self.sealed_logs.keys.is_empty() {
            round.out.unsealed.due.insert(log, None);
        }
        Ok(true)
    }

    /// Tries to open the next due log, and applies its closed entries if that succeeds.
    pub(super) fn unseal_next(&mut self, round: &mut Round<'_>) -> Result<()> {
        let UnsealState { due, last, .. } = &self.sealed_logs;
        let Some((&log, after)) = due.iter().find(|(log, _)| Some(**log) > *last).or(due.first_key_value()) else {
            return Ok(());
        };
        let count = ENTRIES_MAX.min(self.crash_marker.chunk_entries_max());
        let page = round.snapshot.index_with_prefix(&prefix(log), after.as_deref(), count)?;
        let (mut after, mut has_more) = (after.clone(), page.has_more);
        let is_closed = |projector: &Projector| projector.views.origins.key_of(&log).is_none();
        round.out.unsealed.done = Some(log);
        for (key, _) in page.rows {
            let Some((seq, stored)) = parse(&key) else { continue };
            if seq > Seq(0) && is_closed(self) {
                return Ok(());
            }
            if round.is_full() {
                has_more = true;
                break;
            }
            after = Some(key.clone());
            let entry = match self.views.entry(&round.snapshot, stored, seq) {
                Ok(entry) => entry,
                Err(error) if error.is_io() => return Err(error),
                // The log becomes due again when the entry is repaired.
                Err(_) => continue,
            };
            if self.try_unwrap_key(round, &entry) != Some(UnwrapError::NoMatchingKey) {
                round.out.commit.index.push((key, None));
            }
            if is_closed(self) {
                // A log that forks at its start has another entry 0, which is tried in the next step.
                has_more = true;
                break;
            }
            self.save_key(round, &entry);
            let skip_reason = self.begin_entry(round, &entry.origin, entry.hash);
            round.entries.push(entry);
            self.project_changes(round, skip_reason)?;
        }
        if has_more {
            round.out.unsealed.due.insert(log, after);
        }
        Ok(())
    }

    /// Tries to unwrap the key of a closed log from its entry 0. Returns the error if the log stays closed.
    fn try_unwrap_key(&self, round: &mut Round<'_>, entry: &DecodedEntry) -> Option<UnwrapError> {
        let (origin, log) = (&entry.origin, entry.entry.header.log);
        if !origin.is_closed() {
            return None;
        }
        let sealing = match entry.change(0) {
            Ok(Change::Open(open)) => open.sealing,
            _ => None,
        };
        let context = (origin.descriptor.realm, log, origin.descriptor.audience);
        let unwrapped = sealing.ok_or(UnwrapError::Inconsistent);
        let unwrapped =
            unwrapped.and_then(|sealing| SealedLog::unwrap(&self.sealed_logs.keys, context, origin.member, &sealing));
        let error = unwrapped.map(|key| origin.set_key(key)).err();
        if error == Some(UnwrapError::Inconsistent) {
            round.quarantine(entry, WHOLE_ENTRY, Reason::SealingMismatch);
        }
        error
    }

    /// Stores the wrapped log key in the same commit as the first rows derived from the log.
    fn save_key(&self, round: &mut Round<'_>, entry: &DecodedEntry) {
        let log = entry.entry.header.log;
        if entry.stored != log {
            self.views.origins.add_sealed_stray(entry.stored, log);
        }
        if !self.sealed_logs.saved.contains(&log) && round.out.unsealed.saved.insert(log) {
            let saved = entry.origin.key().and_then(|key| key.save(&self.sealed_logs.keys));
            round.out.commit.index.extend(saved.map(|saved| (wrap_key(log), Some(saved))));
            // Other entries may have arrived before entry 0.
            round.out.unsealed.due.insert(log, None);
        }
    }
}

fn prefix(log: LogId) -> Vec<u8> {
    [PREFIX, &log.0].concat()
}

/// Parses the sequence number and storage ID from the key of a closed entry's row.
fn parse(key: &[u8]) -> Option<(Seq, LogId)> {
    let (rest, stored) = key.split_last_chunk()?;
    Some((Seq(u64::from_be_bytes(*rest.last_chunk()?)), LogId(*stored)))
}

/// Returns the index key of a closed entry.
pub(super) fn closed_key(log: LogId, seq: Seq, stored: LogId) -> Vec<u8> {
    [&prefix(log)[..], &seq.0.to_be_bytes(), &stored.0].concat()
}
