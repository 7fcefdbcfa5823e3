//! Trial decryption of key announcements, and deferred decryption of sealed entries.
//!
//! An announcement does not name its readers, so a node must try its sealing keys on every wrap. It does so between
//! batches, at a limited rate per origin, and once per set of sealing keys. An entry is *closed* while this node does
//! not have its content key. Once the key is unwrapped, its closed entries are applied as if they had just arrived.
//! Index rows record all of this, so the work resumes after a restart.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vatra_protocol::pack::Packer;
use vatra_protocol::{KeyId, LogId, MonoMs, NodeKey, Public, Seq};
use vatra_seal::{ContentKey, SealingKeys, UnwrapError};
use vatra_store::{PAGE_ROWS_MAX, ReadError, Snapshot};

use super::Projector;
use super::round::Round;
use crate::entry_codec::unpack_entry;
use crate::error::Result;
use crate::key_ring::{self, KeyState};
use crate::newer;
use crate::suppression::{Reason, WHOLE_ENTRY};
use crate::views::DecodedEntry;

/// Key prefix of announcements that await trial decryption. The result of [`announcement_suffix`] follows.
const UNTRIED: &[u8] = b"untried/";
/// Key prefix of announcements for other readers. The fingerprint of the keys that were tried and the suffix follow.
const TRIED: &[u8] = b"tried/";
/// Key prefix of closed entries. The key ID, the sequence number and the storage ID follow.
const CLOSED: &[u8] = b"closed/";
/// Key prefix of unwrapped keys that may have closed entries. The key ID follows.
const OPENING: &[u8] = b"opening/";

/// Maximum number of announcements, and of closed entries, that one commit processes.
const ENTRIES_MAX: usize = if cfg!(test) { 2 } else { 64 };
/// Public-key work, in units of about 0.1 ms, after which a commit tries no further announcement.
const STEP_OPERATIONS: u64 = 128;
/// Public-key work that an origin may cause at once. Its allowance refills by one unit per millisecond.
const BURST_OPERATIONS: u64 = 32_768;
/// Number of rows of content keys that are read at once. Each has at most 4 KiB.
const KEY_ROWS_MAX: usize = 256;

/// The key of the last processed row of a content key's closed entries, or `None` before the first.
type ResumeKey = Option<Vec<u8>>;

/// The node's sealing keys and the decryption work that remains.
#[derive(Default)]
pub(super) struct UnsealState {
    keys: SealingKeys,
    /// The members' current public sealing keys.
    pub(super) current_keys: BTreeSet<[u8; 32]>,
    /// Whether some announcements were last tried with another set of sealing keys.
    has_stale_trials: bool,
    /// Logs that have untried announcements, each with its origin.
    untried: BTreeMap<LogId, NodeKey>,
    /// Unwrapped keys that have closed entries.
    opening: BTreeMap<KeyId, ResumeKey>,
    /// The log processed last. Logs are served round-robin, so that the backlog of one does not delay the others.
    last_log: Option<LogId>,
    /// The key processed last. Keys are served round-robin too.
    last_key: Option<KeyId>,
    /// The current time, or `None` if trials are not rate-limited, as in an offline rebuild.
    clock: Option<MonoMs>,
    /// The time at which each origin's allowance is full again.
    refilled_at: BTreeMap<NodeKey, MonoMs>,
}

/// The changes that one commit makes to `UnsealState`. A value of `None` removes the item.
#[derive(Default)]
pub(super) struct UnsealUpdate {
    has_finished_stale: bool,
    untried: BTreeMap<LogId, Option<NodeKey>>,
    opening: BTreeMap<KeyId, Option<ResumeKey>>,
}

impl UnsealState {
    pub(super) fn has_due_work(&self) -> bool {
        self.has_stale_trials || !self.opening.is_empty() || self.next_log().is_some()
    }

    pub(super) fn after_commit(&mut self, update: &UnsealUpdate) {
        if update.has_finished_stale {
            self.has_stale_trials = false;
        }
        apply(&mut self.untried, &update.untried);
        apply(&mut self.opening, &update.opening);
    }

    /// Returns whether only current sealing keys can unwrap `key`.
    pub(super) fn is_current(&self, key: &ContentKey) -> bool {
        let mut readers = key.readers().keys();
        readers.all(|public| self.current_keys.contains(public))
    }

    /// Returns the time from which the rate limit allows a trial for `origin`.
    fn allowed_at(&self, origin: &NodeKey) -> MonoMs {
        // The allowance refills by one unit per millisecond, so a number of operations is also a duration.
        let refilled_at = self.refilled_at.get(origin).map_or(0, |at| at.0);
        MonoMs(refilled_at.saturating_sub(BURST_OPERATIONS))
    }

    fn charge(&mut self, origin: NodeKey, operations: u64) {
        let Some(now) = self.clock else { return };
        self.refilled_at.retain(|_, at| *at > now);
        let at = self.refilled_at.entry(origin).or_insert(now);
        *at = at.plus(operations);
    }

    fn next_log(&self) -> Option<(LogId, NodeKey)> {
        let mut allowed = self
            .untried
            .iter()
            .filter(|(_, origin)| self.clock.is_none_or(|now| self.allowed_at(origin) <= now));
        let after_last = allowed.clone().find(|(log, _)| Some(**log) > self.last_log);
        let (log, origin) = after_last.or_else(|| allowed.next())?;
        Some((*log, *origin))
    }

    fn tried_prefix(&self) -> Vec<u8> {
        [TRIED, &self.keys.fingerprint()].concat()
    }

    /// Returns some rows of announcements that were tried with another set of sealing keys.
    fn stale_trials(&self, snapshot: &Snapshot) -> Result<Vec<Vec<u8>>> {
        let current = self.tried_prefix();
        let past_current = [&current[..], &[0xff; SUFFIX_BYTES]].concat();

        // The rows of the current keys can be numerous, so read the rows before and after them instead of scanning all.
        let (mut rows, _) = row_keys(snapshot, TRIED, None, 8 * ENTRIES_MAX)?;
        rows.retain(|row| *row < current);
        let (later, _) = row_keys(snapshot, TRIED, Some(&past_current), 8 * ENTRIES_MAX)?;
        rows.extend(later);
        Ok(rows)
    }
}

impl Projector {
    /// Sets the sealing keys used to unwrap content keys. Returns whether stored records may have become readable.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn set_keys(&mut self, keys: SealingKeys) -> Result<bool> {
        let snapshot = self.views.reader.snapshot()?;
        let state = &mut self.unsealing;
        let has_rows = |prefix: &[u8]| {
            snapshot
                .index_with_prefix(prefix, None, 1)
                .map(|page| page.last.is_some())
        };
        let has_reopened = self.views.origins.keys.unlock(&self.views.reader, &keys)
            && has_rows(key_ring::PREFIX)?;
        state.keys = keys;
        state.has_stale_trials =
            !state.keys.is_empty() && !state.stale_trials(&snapshot)?.is_empty();
        state.untried.clear();

        for (log, origin) in self
            .views
            .origins
            .all()
            .iter()
            .filter(|_| !state.keys.is_empty())
        {
            if has_rows(&[UNTRIED, &log.0].concat())? {
                state.untried.insert(*log, origin.node);
            }
        }

        if has_reopened {
            let (rows, _) = row_keys(&snapshot, OPENING, None, PAGE_ROWS_MAX)?;
            state.opening.extend(
                rows.iter()
                    .filter_map(|row| Some((KeyId(*row.last_chunk()?), None))),
            );
            self.backlog
                .extend(crate::pending::awaited_dependencies(&snapshot)?);
        }

        Ok(has_reopened)
    }

    /// Returns the sealing keys in use.
    #[must_use]
    pub fn keys(&self) -> &SealingKeys {
        &self.unsealing.keys
    }

    /// Calls `each` with every stored content key that this node's own `log` announces and may go on using.
    ///
    /// A key is omitted if its row cannot be decrypted, if a reader's sealing key has been replaced, or if its
    /// announcement is not signed by `signer` or might never reach some readers. The store reports the corrupt rows that
    /// this finds.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn for_each_reusable_key(
        &self,
        log: LogId,
        signer: &Public,
        mut each: impl FnMut(ContentKey),
    ) -> Result<()> {
        let Some(origin) = self.views.origins.get(&log) else {
            return Ok(());
        };
        let ledger = self.views.origins.erasure_ledger();
        let dropped = ledger.for_member(origin.member);
        let snapshot = self.views.reader.snapshot()?;

        let mut after = None;
        loop {
            let page =
                snapshot.index_with_prefix(key_ring::PREFIX, after.as_deref(), KEY_ROWS_MAX)?;
            for (_, row) in &page.rows {
                if let Some(key) = key_ring::load_own(&self.unsealing.keys, row)
                    && key.log() == log
                    && self.unsealing.is_current(&key)
                    && !dropped.touches(log, key.reference().announced)
                    && has_announcement(&snapshot, &key, signer)?
                {
                    each(key);
                }
            }

            if !page.has_more {
                return Ok(());
            }
            after = page.last;
        }
    }

    /// Advances the clock of the rate limit on trial decryption. Until the first call, there is no limit.
    pub fn set_clock(&mut self, now: MonoMs) {
        self.unsealing.clock = Some(now);
    }

    /// Returns the earliest time at which the rate limit allows the next trial, if any announcement is untried.
    #[must_use]
    pub fn next_trial_at(&self) -> Option<MonoMs> {
        self.unsealing
            .untried
            .values()
            .map(|origin| self.unsealing.allowed_at(origin))
            .min()
    }

    /// Returns whether some stored entries may be readable with the sealing keys, but have not been decrypted yet.
    #[must_use]
    pub fn is_unsealing(&self) -> bool {
        self.unsealing.has_due_work() || !self.unsealing.untried.is_empty()
    }

    /// Indexes a key announcement, or a sealed entry that cannot be applied now. Returns whether it did.
    pub(super) fn defer_if_closed(
        &self,
        round: &mut Round<'_>,
        entry: &DecodedEntry,
        is_repair: bool,
    ) -> Result<bool> {
        let header = &entry.entry.header;
        let Some(key) = header.key else {
            return Ok(false);
        };

        if header.is_announcement() {
            if entry.origin.node == round.me && !self.unsealing.keys.is_empty() {
                // Unwrap this node's own key immediately, because a client is waiting for the write to complete.
                self.try_announcement(round, entry)?;
            } else {
                self.queue_trial(
                    round,
                    &announcement_suffix(header.log, header.seq, entry.stored),
                );
            }
            return Ok(true);
        }

        let row = closed_key(key.id, header.seq, entry.stored);
        let was_never_applied = is_repair
            && match round.snapshot.index(&row) {
                Err(ReadError::Corrupt(_)) => true,
                row => row?.is_some(),
            };
        match self.views.origins.keys.state_of(key.id)? {
            KeyState::Open(_) if !was_never_applied => return Ok(false),
            KeyState::Open(_) => queue_opening(round, key.id),
            KeyState::Locked => {
                // Nothing can be done now. `set_keys` finds this row when the sealing key is added again.
                let opening = [OPENING, &key.id.0].concat();
                round.out.commit.index.push((opening, Some(Vec::new())));
            }
            KeyState::Unknown => {}
        }

        round.out.commit.index.push((row, Some(Vec::new())));
        Ok(true)
    }

    /// Deletes the rows that refer to the key announcement or sealed entry `entry`, which is being deleted.
    pub(super) fn delete_sealing_rows(&self, round: &mut Round<'_>, entry: &DecodedEntry) {
        let header = &entry.entry.header;
        let Some(key) = header.key else { return };
        let index = &mut round.out.commit.index;
        if !header.is_announcement() {
            index.push((closed_key(key.id, header.seq, entry.stored), None));
            return;
        }

        let suffix = announcement_suffix(header.log, header.seq, entry.stored);
        index.extend(
            [UNTRIED, &self.unsealing.tried_prefix()]
                .map(|prefix| ([prefix, &suffix].concat(), None)),
        );
        index.push((newer::entry_key(entry), None));

        // Any origin can put another's key ID in a header.
        if entry.key().is_some() {
            index.extend(
                [key_ring::PREFIX, OPENING].map(|prefix| ([prefix, &key.id.0].concat(), None)),
            );
        }
    }

    /// Tries the newest announcements of the next log, and applies some closed entries whose key has been unwrapped.
    pub(super) fn unseal_next(&mut self, round: &mut Round<'_>) -> Result<()> {
        if self.unsealing.has_stale_trials {
            let rows = self.unsealing.stale_trials(&round.snapshot)?;
            round.out.unsealed.has_finished_stale = rows.is_empty();
            for row in rows {
                self.queue_trial(round, &row[row.len().saturating_sub(SUFFIX_BYTES)..]);
                round.out.commit.index.push((row, None));
            }
            return Ok(());
        }

        if let Some((log, origin)) = self.unsealing.next_log() {
            self.try_announcements(round, log, origin)?;
        }

        let opening = &self.unsealing.opening;
        let unwrapped = round
            .out
            .unsealed
            .opening
            .keys()
            .next()
            .map(|id| (*id, None));
        let waiting = opening
            .iter()
            .find(|(id, _)| Some(**id) > self.unsealing.last_key)
            .or_else(|| opening.first_key_value())
            .map(|(id, after)| (*id, after.clone()));
        match unwrapped.or(waiting) {
            Some((id, after)) => self.apply_closed(round, id, after),
            None => Ok(()),
        }
    }

    fn queue_trial(&self, round: &mut Round<'_>, suffix: &[u8]) {
        let Some(log) = suffix.first_chunk().copied().map(LogId) else {
            return;
        };
        let Some(origin) = self.views.origins.get(&log) else {
            return;
        };

        let untried = [UNTRIED, suffix].concat();
        round.out.commit.index.push((untried, Some(Vec::new())));

        if !self.unsealing.keys.is_empty() {
            round.out.unsealed.untried.insert(log, Some(origin.node));
        }
    }

    fn try_announcements(
        &mut self,
        round: &mut Round<'_>,
        log: LogId,
        origin: NodeKey,
    ) -> Result<()> {
        let (rows, mut has_more) = row_keys(
            &round.snapshot,
            &[UNTRIED, &log.0].concat(),
            None,
            ENTRIES_MAX,
        )?;
        let mut operations = 0;
        for row in rows {
            if operations >= STEP_OPERATIONS {
                has_more = true;
                break;
            }

            // An unreadable announcement is queued again when it is repaired.
            if let Some((inverted, stored)) = parse(&row)
                && let Some(entry) = self.readable_entry(round, stored, Seq(!inverted))?
            {
                operations += ContentKey::unwrap_cost(&self.unsealing.keys, &entry.entry);
                self.try_announcement(round, &entry)?;
            }

            round.out.commit.index.push((row, None));
        }

        self.unsealing.charge(origin, operations);
        self.unsealing.last_log = Some(log);
        round
            .out
            .unsealed
            .untried
            .insert(log, has_more.then_some(origin));
        Ok(())
    }

    /// Tries to unwrap the key that `entry` announces, and adds the result to the commit.
    fn try_announcement(&self, round: &mut Round<'_>, entry: &DecodedEntry) -> Result<()> {
        let header = &entry.entry.header;
        let writer = entry.origin.member;
        match ContentKey::unwrap(&self.unsealing.keys, &entry.entry, writer) {
            Ok(key) => {
                let id = key.reference().id;
                let index = &mut round.out.commit.index;
                index.push((
                    key_ring::row_key(id),
                    self.views.origins.keys.stage(key, writer),
                ));

                let closed = [CLOSED, &id.0].concat();
                if index.iter().any(|(row, _)| row.starts_with(&closed))
                    || round
                        .snapshot
                        .index_with_prefix(&closed, None, 1)?
                        .last
                        .is_some()
                {
                    queue_opening(round, id);
                }
            }
            Err(UnwrapError::NoMatchingKey) => {
                let row = [
                    self.unsealing.tried_prefix(),
                    announcement_suffix(header.log, header.seq, entry.stored),
                ];
                let index = &mut round.out.commit.index;
                index.push((row.concat(), Some(Vec::new())));
            }
            // The key may be for this node. The rebuild after an upgrade tries it again.
            Err(UnwrapError::Newer) => {
                if !self.views.is_past_end(entry) {
                    newer::insert(&mut round.out.commit, newer::entry_key(entry));
                }
            }
            Err(UnwrapError::Inconsistent) => {
                round.suppress(entry, WHOLE_ENTRY, Reason::SealingMismatch)
            }
        }

        Ok(())
    }

    /// Applies the next closed entries of the key `id`.
    fn apply_closed(
        &mut self,
        round: &mut Round<'_>,
        id: KeyId,
        mut after: ResumeKey,
    ) -> Result<()> {
        self.unsealing.last_key = Some(id);
        if !matches!(self.views.origins.keys.state_of(id)?, KeyState::Open(_)) {
            // The row remains, so the work resumes when the sealing key is added again.
            round.out.unsealed.opening.insert(id, None);
            return Ok(());
        }

        let count = ENTRIES_MAX.min(self.crash_marker.chunk_entries_max());
        let (rows, mut has_more) = row_keys(
            &round.snapshot,
            &[CLOSED, &id.0].concat(),
            after.as_deref(),
            count,
        )?;
        for row in rows {
            if round.is_full() {
                has_more = true;
                break;
            }

            after = Some(row.clone());
            let Some((seq, stored)) = parse(&row) else {
                continue;
            };

            // The key is queued again when an unreadable entry is repaired.
            let Some(entry) = self.readable_entry(round, stored, Seq(seq))? else {
                continue;
            };

            if let Some(received) = self.received.get(&entry.entry.header.hash()) {
                round.now = *received;
            }

            round.out.commit.index.push((row, None));
            let skip_reason = self.begin_entry(round, &entry);
            round.entries.push(entry);
            self.project_changes(round, skip_reason, Vec::new())?;
        }

        if has_more {
            round.out.unsealed.opening.insert(id, Some(after));
        } else {
            let key = [OPENING, &id.0].concat();
            round.out.commit.index.push((key, None));
            round.out.unsealed.opening.insert(id, None);
        }
        Ok(())
    }

    fn readable_entry(
        &self,
        round: &Round<'_>,
        stored: LogId,
        seq: Seq,
    ) -> Result<Option<Arc<DecodedEntry>>> {
        match self.views.entry(&round.snapshot, stored, seq) {
            Err(error) if error.is_io() => Err(error),
            entry => Ok(entry.ok()),
        }
    }
}

/// Returns whether the store has the entry that announces `key`, with a valid signature by `signer`.
fn has_announcement(snapshot: &Snapshot, key: &ContentKey, signer: &Public) -> Result<bool> {
    let bytes = match snapshot.entry(key.log(), key.reference().announced) {
        Ok(Some(bytes)) => bytes,
        Ok(None) | Err(ReadError::Corrupt(_)) => return Ok(false),
        Err(error) => return Err(error.into()),
    };

    // The store's checksums have no key, so whoever can write to it could otherwise plant a content key that they know.
    let entry = unpack_entry(&mut Packer::new(), &bytes).ok();
    let entry = entry.and_then(|entry| entry.check(signer).ok());
    Ok(entry.is_some_and(|entry| key.is_named_by(entry.header())))
}

fn queue_opening(round: &mut Round<'_>, id: KeyId) {
    let opening = [OPENING, &id.0].concat();
    round.out.commit.index.push((opening, Some(Vec::new())));
    round.out.unsealed.opening.insert(id, Some(None));
}

fn apply<K: Ord + Copy, V: Clone>(map: &mut BTreeMap<K, V>, updates: &BTreeMap<K, Option<V>>) {
    for (key, value) in updates {
        match value {
            Some(value) => map.insert(*key, value.clone()),
            None => map.remove(key),
        };
    }
}

/// Returns the sorted keys of up to `count` index rows, and whether more follow. Corrupt rows are included, because
/// these rows have no value.
fn row_keys(
    snapshot: &Snapshot,
    prefix: &[u8],
    after: Option<&[u8]>,
    count: usize,
) -> Result<(Vec<Vec<u8>>, bool)> {
    let page = snapshot.index_with_prefix(prefix, after, count)?;
    let corrupt = page
        .corrupt
        .iter()
        .map(|corruption| corruption.key.to_vec());
    let mut keys = Vec::from_iter(page.rows.into_iter().map(|(key, _)| key).chain(corrupt));
    keys.sort_unstable();
    Ok((keys, page.has_more))
}

const SUFFIX_BYTES: usize = 2 * LogId::LEN + 8;

/// Returns the end of an announcement's index key. The sequence number is inverted, so that the newest comes first.
fn announcement_suffix(log: LogId, seq: Seq, stored: LogId) -> Vec<u8> {
    [&log.0[..], &(!seq.0).to_be_bytes(), &stored.0].concat()
}

fn closed_key(id: KeyId, seq: Seq, stored: LogId) -> Vec<u8> {
    [CLOSED, &id.0, &seq.0.to_be_bytes(), &stored.0].concat()
}

/// Parses the number and the storage ID at the end of an index key.
fn parse(key: &[u8]) -> Option<(u64, LogId)> {
    let (rest, stored) = key.split_last_chunk()?;
    Some((u64::from_be_bytes(*rest.last_chunk()?), LogId(*stored)))
}

#[cfg(test)]
mod tests {
    use vatra_protocol::{Class, Entry, EntryDraft, EntryHash, Hlc};
    use vatra_seal::Readers;

    use super::*;
    use crate::testing::{LT, ProjectorFixture, UA, log_of, member, secret};

    #[test]
    fn stored_announcement_counts_only_with_the_signature_of_its_node() {
        let audience = vec![member(UA)].try_into().unwrap();
        let readers = Readers::with_keys(&audience, |_| None);
        let key = ContentKey::derive(&[1; 32], log_of(UA), Seq(1), readers);
        let draft = EntryDraft {
            realm: key.realm(),
            log: key.log(),
            seq: Seq(1),
            prev: EntryHash([7; 32]),
            hlc: Hlc(1_000 << 16),
            class: Class::Flash,
            key: Some(key.reference()),
        };
        let node = Public::new(&secret(UA).node_key().0).unwrap();

        for (signer, is_accepted) in [(UA, true), (LT, false)] {
            let entry = Entry::sign(&draft, key.announcement().to_changes(), &secret(signer));
            let entry = Arc::new(entry.unwrap());

            let mut fixture = ProjectorFixture::new();
            fixture.heads.insert(UA, (2, entry.hash()));
            fixture.ingest(vec![entry]);

            let snapshot = fixture.store.reader().snapshot().unwrap();
            let is_announced = has_announcement(&snapshot, &key, &node).unwrap();
            assert_eq!(is_announced, is_accepted);
        }
    }
}
