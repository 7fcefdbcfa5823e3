//! Entries of sealed logs whose key this node has not found: entry 0 or a sealing key may still come, or the log is for
//! others. A small row names each such entry. Keys are looked for between batches, one log at a time, and once a log is open
//! its entries have their turn as if they had just come.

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

/// What the keys of these rows begin with; log, place and the name under which the entry is stored follow.
const PREFIX: &[u8] = b"closed/";
/// Entries that have their turn in one commit.
const ENTRIES_MAX: usize = if cfg!(test) { 2 } else { 64 };

/// The key of the last row of a log that had its turn; `None` before the first.
type ResumeKey = Option<Vec<u8>>;

/// Sealing keys, and the work that is left with them.
#[derive(Default)]
pub(super) struct UnsealState {
    keys: SealingKeys,
    /// The public keys that members have not replaced.
    pub(super) current_keys: BTreeSet<[u8; 32]>,
    /// Logs to look at.
    due: BTreeMap<LogId, ResumeKey>,
    /// The log that had the last turn; the next one has the next, so that a long one holds up no other.
    last: Option<LogId>,
    /// Logs whose wrap is in the store.
    saved: BTreeSet<LogId>,
}

/// What one commit changes of that.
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
    /// Reads sealed logs with these keys from now on. Says whether records that were stored earlier can be read again.
    ///
    /// # Errors
    /// The store cannot be read.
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

    /// The sealing keys in use.
    #[must_use]
    pub fn keys(&self) -> &SealingKeys {
        &self.sealed_logs.keys
    }

    /// Whether a log may have entries here that were not opened.
    #[must_use]
    pub fn has_closed_entries(&self, log: &LogId) -> bool {
        self.sealed_logs.due.contains_key(log) || self.views.origins.get(log).is_some_and(|origin| origin.is_closed())
    }

    /// Notes a sealed entry that cannot have its turn now, and says whether it is one.
    pub(super) fn defer_if_closed(&self, round: &mut Round<'_>, entry: &DecodedEntry, is_repair: bool) -> Result<bool> {
        let (log, seq) = (entry.entry.header.log, entry.entry.header.seq);
        // Its author waits for the answer.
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

    /// Looks for the key of the next log that is due, or gives entries of it their turn.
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
                // Its log is due again when it is put back.
                Err(_) => continue,
            };
            if self.try_unwrap_key(round, &entry) != Some(UnwrapError::NoMatchingKey) {
                round.out.commit.index.push((key, None));
            }
            if is_closed(self) {
                // A log that is forked at its beginning has another entry 0, which is tried in its next turn.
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

    /// Opens a closed log by its entry 0; says why it stays closed.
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

    /// The commit that has the first rows of a log has its wrap too.
    fn save_key(&self, round: &mut Round<'_>, entry: &DecodedEntry) {
        let log = entry.entry.header.log;
        if entry.stored != log {
            self.views.origins.add_sealed_stray(entry.stored, log);
        }
        if !self.sealed_logs.saved.contains(&log) && round.out.unsealed.saved.insert(log) {
            let saved = entry.origin.key().and_then(|key| key.save(&self.sealed_logs.keys));
            round.out.commit.index.extend(saved.map(|saved| (wrap_key(log), Some(saved))));
            // Entries may have come before entry 0.
            round.out.unsealed.due.insert(log, None);
        }
    }
}

fn prefix(log: LogId) -> Vec<u8> {
    [PREFIX, &log.0].concat()
}

/// The place of a row's entry, and the name under which that is stored.
fn parse(key: &[u8]) -> Option<(Seq, LogId)> {
    let (rest, stored) = key.split_last_chunk()?;
    Some((Seq(u64::from_be_bytes(*rest.last_chunk()?)), LogId(*stored)))
}

/// The key of the row of an entry that has not had its turn.
pub(super) fn closed_key(log: LogId, seq: Seq, stored: LogId) -> Vec<u8> {
    [&prefix(log)[..], &seq.0.to_be_bytes(), &stored.0].concat()
}
