//! Insertion of entries into a log: hash chain checks, out-of-order entries, and truncation at a fork.

use std::sync::Arc;

use vatra_protocol::charter::MemberRole;
use vatra_protocol::limits::{AHEAD_ENTRIES_MAX, AHEAD_FREE_MAX, AHEAD_RESERVE, MEMBER_AHEAD_MAX};
use vatra_protocol::{CheckedEntry, EntryError, EntryHash, ForkProof, Head, LogId, MemberCode};

use super::quota::is_reserved;
use super::{Ahead, AheadRow, Fork, LogState, Logs};
use crate::input::Reject;

/// Number of entries beyond a log's gap between checks of its member's quota.
const AHEAD_CHECK_INTERVAL: usize = 64;
/// Maximum number of recent hashes of the contiguous prefix kept in memory.
const RECENT_MAX: usize = 64;

/// The result of inserting an entry into a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InsertOutcome {
    /// The entry is new and is to be staged in the log.
    New,
    /// The entry is new and is to be staged as a stray, because the log is forked.
    Stray,
    /// The entry is already stored, staged or pruned.
    Duplicate,
    /// The entry replaces a corrupt copy, or is buffered until its hash can be verified.
    Repair,
    /// The entry must wait for the fork scan. It is buffered unless the buffer is full.
    Deferred,
    /// The entry may conflict with a stored entry, or does not chain to its predecessor. A store lookup decides.
    Suspect,
}

impl Logs {
    /// Inserts an entry into its log.
    ///
    /// Fails if the log is unknown, the origin lacks write permission, changes were erased without a statement, or a
    /// quota is exceeded.
    pub(crate) fn insert(&mut self, entry: &CheckedEntry) -> Result<InsertOutcome, Reject> {
        let header = entry.header();
        let log = header.log;
        let seq = header.seq.0;
        let state = self.get_mut(&log).ok_or(Reject::UndescribedLog(log))?;
        let is_observers = state.checked.role == MemberRole::Observer;
        if is_observers || !state.covers(seq, entry.hash()) {
            return Err(Reject::NotEntitled { log, seq });
        }

        // The signature stays valid when a change is replaced by its hash, so a relay could otherwise censor it.
        if !state.removals.permits_omissions(entry) {
            let member = state.member();
            if self.removals.has_newer(member) {
                return Err(Reject::erased_by_newer(member, log, seq));
            }
            return Err(Reject::Entry {
                log,
                seq,
                source: EntryError::Erased,
            });
        }

        let height = state.next_kept(state.accepted.height);
        let count = state.ahead.len();

        // Check the member's quota only periodically, because the check iterates over all logs.
        if seq > height
            && count >= AHEAD_FREE_MAX
            && count % AHEAD_CHECK_INTERVAL == 0
            && !state.ahead.contains_key(&seq)
        {
            let member = state.member();
            let reserve = if is_reserved(entry) { AHEAD_RESERVE } else { 0 };
            if self.member_ahead(member) >= MEMBER_AHEAD_MAX + reserve {
                return Err(Reject::Full {
                    what: "entries beyond gaps of one member",
                    limit: MEMBER_AHEAD_MAX,
                });
            }
        }

        let state = self.get_mut(&log).ok_or(Reject::UndescribedLog(log))?;
        state.insert(entry)
    }

    /// Returns whether a member has reached its quota of entries beyond gaps, summed over all its logs.
    pub(crate) fn is_ahead_quota_reached(&self, member: MemberCode) -> bool {
        self.member_ahead(member) >= MEMBER_AHEAD_MAX
    }

    fn member_ahead(&self, member: MemberCode) -> usize {
        let of_member = self.logs.values().filter(|log| log.member() == member);
        of_member
            .map(|log| log.ahead.len().saturating_sub(AHEAD_FREE_MAX))
            .sum()
    }

    /// Records a proved fork. Returns `false` if the log is unknown or already ends at or below the fork point.
    pub(crate) fn set_fork(&mut self, log: &LogId, fork_seq: u64, proof: ForkProof) -> bool {
        let Some(state) = self.get_mut(log) else {
            return false;
        };

        let is_new = fork_seq < state.end();
        if is_new {
            state.set_fork(fork_seq, proof);
        }

        is_new
    }

    /// Applies the result of a fork scan, and returns the entries that were buffered meanwhile.
    ///
    /// `trunk` is the hash of the entry before the fork point, if the store has it.
    pub(crate) fn finish_fork_scan(
        &mut self,
        log: &LogId,
        trunk: Option<EntryHash>,
        stored: &[AheadRow],
    ) -> Vec<Arc<CheckedEntry>> {
        let Some(state) = self.get_mut(log) else {
            return Vec::new();
        };

        let covered: Vec<AheadRow> = stored
            .iter()
            .copied()
            .filter(|row| state.covers(row.seq, row.hash))
            .collect();
        let trunk = trunk.or(state.ends_in_pruned().then_some(EntryHash::ZERO));
        let Some(fork) = &mut state.fork else {
            return Vec::new();
        };

        let waiting = fork.finish_scan(&covered);
        let fork_seq = fork.seq;
        for head in [&mut state.accepted, &mut state.durable] {
            if head.height == fork_seq && fork_seq > 0 && head.head == EntryHash::ZERO {
                // Without that hash, the last trunk entry is corrupt or missing. Reset the head so that the trunk is
                // fetched again.
                *head = trunk.map_or(Head::EMPTY, |head| Head {
                    height: fork_seq,
                    head,
                });
            }
        }

        state.skip_pruned_end();
        state.judge_strays();
        state.update_fork_head();
        waiting
    }
}

impl LogState {
    pub(super) fn insert(&mut self, entry: &CheckedEntry) -> Result<InsertOutcome, Reject> {
        let header = entry.header();
        let seq = header.seq.0;
        let hash = entry.hash();

        if self.fork.as_ref().is_some_and(|fork| seq >= fork.seq) {
            return self.insert_stray(entry);
        }
        if self.is_pruned(seq) {
            return Ok(InsertOutcome::Duplicate);
        }
        if self.has_conflict_at(seq) {
            return Ok(InsertOutcome::Suspect);
        }

        // Only the latest hashes are in memory. For an older entry, the store must tell a duplicate from a fork.
        if seq < self.accepted.height {
            let known = self.recent.iter().find(|(known, _)| *known == seq);
            return Ok(if known.is_some_and(|(_, known)| *known == hash) {
                InsertOutcome::Duplicate
            } else {
                InsertOutcome::Suspect
            });
        }

        if let Some(stored) = self.ahead.get(&seq) {
            return Ok(if stored.hash == hash {
                InsertOutcome::Duplicate
            } else {
                InsertOutcome::Suspect
            });
        }

        if seq == self.next_kept(self.accepted.height) {
            if !self.follows(seq, header.prev) {
                return Ok(InsertOutcome::Suspect);
            }
            self.append(seq, hash);
            self.close_gap();
            return Ok(InsertOutcome::New);
        }

        // The entry lies beyond a gap. It is accepted on its signature, so that it need not wait for the backlog, and
        // its `prev` is checked when the gap closes. No height could ever cover `u64::MAX`.
        let fits_reserve =
            || self.ahead.len() < AHEAD_ENTRIES_MAX + AHEAD_RESERVE && is_reserved(entry);
        if seq == u64::MAX || (self.ahead.len() >= AHEAD_ENTRIES_MAX && !fits_reserve()) {
            return Err(Reject::Full {
                what: "entries beyond a gap",
                limit: AHEAD_ENTRIES_MAX,
            });
        }

        debug_assert!(seq > self.accepted.height, "a gap precedes the entry");
        self.ahead.insert(
            seq,
            Ahead {
                hash,
                prev: header.prev,
                durable: false,
                is_prioritised: header.class.is_prioritised(),
            },
        );
        Ok(InsertOutcome::New)
    }

    /// Returns the sequence number of an entry that does not chain to its predecessor, with its hash if it is a stray.
    pub(crate) fn take_broken(&mut self) -> Option<(u64, Option<EntryHash>)> {
        if let Some(seq) = self.broken.take() {
            return Some((seq, None));
        }
        let trunk = self.complete_trunk_hash()?;
        let fork = self.fork.as_ref()?;
        Some((fork.seq, Some(fork.unchained_stray(trunk)?)))
    }

    /// Returns whether an entry chains to the contiguous prefix. After a pruned entry there is no hash to compare, so
    /// the signature suffices.
    fn follows(&self, seq: u64, prev: EntryHash) -> bool {
        prev == self.accepted.head
            || seq
                .checked_sub(1)
                .is_some_and(|before| self.is_pruned(before))
    }

    fn append(&mut self, seq: u64, hash: EntryHash) {
        debug_assert_eq!(
            seq,
            self.next_kept(self.accepted.height),
            "the prefix skips only pruned and void entries"
        );
        debug_assert!(seq < self.end(), "nothing is appended past the end");

        self.accepted = Head {
            height: seq + 1,
            head: hash,
        };
        self.recent.push_back((seq, hash));
        if self.recent.len() > RECENT_MAX {
            self.recent.pop_front();
        }
    }

    /// Moves entries from beyond the gap into the contiguous prefix while they chain, up to the end of the log.
    pub(super) fn close_gap(&mut self) {
        let end = self.end();
        while let seq = self.next_kept(self.accepted.height)
            && seq < end
            && let Some(next) = self.ahead.get(&seq)
        {
            if !self.follows(seq, next.prev) {
                self.broken = Some(seq);
                return;
            }

            let hash = next.hash;
            let is_durable = next.durable;
            self.append(seq, hash);
            self.ahead.remove(&seq);

            if is_durable {
                // The entry is on disk and must stay servable, although the durable height has not reached it yet.
                self.closing.insert(seq);
            }
        }

        self.skip_pruned_end();
    }

    /// Truncates the log at a fork point. The hashes of later entries are not in memory, so a store scan must follow.
    pub(super) fn set_fork(&mut self, fork_seq: u64, proof: ForkProof) {
        debug_assert!(fork_seq < self.end(), "a fork only shortens a log");

        self.fork = Some(Fork::proved(fork_seq, proof, self.fork.take()));
        self.end_at_fork();
        self.judge_strays();
        self.ahead.retain(|seq, _| *seq < fork_seq);
        self.closing.retain(|seq| *seq < fork_seq);
        self.broken = self.broken.filter(|broken| *broken < fork_seq);
        self.recent.clear();

        for head in [&mut self.accepted, &mut self.durable] {
            if head.height > fork_seq {
                // Use a placeholder until the scan supplies the hash of the last trunk entry.
                *head = Head {
                    height: fork_seq,
                    head: EntryHash::ZERO,
                };
            }
        }
    }
}
