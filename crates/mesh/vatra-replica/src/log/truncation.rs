//! Logical truncation of a log at the end set by a cutoff.
//!
//! Stored entries past the end remain as evidence but are no longer part of the log (S11 in
//! docs/concepts/guarantees.md).

use std::collections::BTreeSet;

use vatra_protocol::charter::{Charter, LogEnd};
use vatra_protocol::{EntryHash, Head, LogId, Seq};

use super::{Ahead, AheadRow, LogState, Logs};

/// The end of one log whose key is revoked.
#[derive(Clone, Debug)]
pub(super) struct RevokedEnd {
    pub(super) end: LogEnd,
    /// Whether the contiguous prefix reached the end, and a store lookup must still show which entry is at the last
    /// valid sequence number.
    pub(super) is_unresolved: bool,
    /// The lowest sequence number at which the store has a different entry than the one that the cutoff pins.
    pub(super) conflict: Option<u64>,
}

impl Logs {
    /// Removes the ends that `charter` has raised or lifted, and returns the affected logs.
    ///
    /// Their heads stay before the first void entry until the later entries have been found in the store or fetched again.
    pub(crate) fn reopen(&mut self, charter: &Charter) -> BTreeSet<LogId> {
        let mut reopened = BTreeSet::new();
        for (log, state) in &mut self.logs {
            let next = charter.log_end(state.checked.writer(), log);
            let Some(old) = state
                .revocation
                .take_if(|old| old.end.is_raised_by(next.as_ref()))
            else {
                continue;
            };

            // The head may have skipped gaps whose entries are now needed.
            let head = match old.end.prefix() {
                Some(prefix) if !old.is_unresolved && old.end.pins_at(prefix.last).len() == 1 => {
                    Head {
                        height: prefix.last.0.saturating_add(1),
                        head: prefix.hash,
                    }
                }
                _ => Head::EMPTY,
            };
            state.judge_strays();
            state.lower_head(head);
            reopened.insert(*log);
        }

        self.touched.extend(&reopened);
        reopened
    }

    /// Adds the valid entries among `stored` to a reopened log. They were on disk, past its old end.
    pub(crate) fn adopt_stored(&mut self, log: &LogId, stored: &[AheadRow]) {
        let Some(state) = self.get_mut(log) else {
            return;
        };

        for row in stored {
            let is_valid = row.seq < state.end() && state.covers(row.seq, row.hash);
            if is_valid && !state.contains(row.seq) && !state.is_pruned(row.seq) {
                state.ahead.insert(
                    row.seq,
                    Ahead {
                        hash: row.hash,
                        prev: row.prev,
                        durable: true,
                        is_prioritised: false,
                    },
                );
            }
        }

        state.close_gap();
    }

    /// Truncates a log at the end set by a revocation. Returns `false` if the log is unknown or already ends there.
    pub(crate) fn end_at(&mut self, log: &LogId, end: &LogEnd) -> bool {
        let is_new = self
            .get(log)
            .is_some_and(|state| state.cutoff() != Some(end));
        if is_new && let Some(state) = self.get_mut(log) {
            state.end_at(end);
        }

        is_new
    }
}

impl LogState {
    /// Returns the entries that remain valid, if a cutoff applies to the log.
    pub(crate) fn cutoff(&self) -> Option<&LogEnd> {
        self.revocation.as_ref().map(|revocation| &revocation.end)
    }

    /// Returns whether no revocation invalidates the entry with this sequence number and hash.
    pub(crate) fn covers(&self, seq: u64, hash: EntryHash) -> bool {
        self.cutoff().is_none_or(|end| end.covers(Seq(seq), hash))
    }

    /// Returns the last valid sequence number while its store lookup is pending.
    pub(crate) fn unresolved_end(&self) -> Option<Seq> {
        self.revocation
            .as_ref()
            .filter(|revocation| revocation.is_unresolved)?
            .end
            .last()
            .map(|(seq, _)| seq)
    }

    pub(super) fn end_at(&mut self, end: &LogEnd) {
        let end_seq = end.height();
        // A fork at or after the end involves only invalid entries, so discard it.
        self.fork = self.fork.take().filter(|fork| fork.seq < end_seq);
        if let Some(fork) = &mut self.fork {
            fork.end_at(end);
        }

        // Only a durable entry can conflict. A staged one is dropped before it reaches the disk.
        let conflict = self
            .ahead
            .iter()
            .find(|(seq, ahead)| ahead.durable && end.contradicts(Seq(**seq), ahead.hash))
            .map(|(seq, _)| *seq);
        self.ahead
            .retain(|seq, ahead| end.covers(Seq(*seq), ahead.hash));
        self.closing.retain(|seq| *seq < end_seq);
        self.broken = self.broken.filter(|broken| *broken < end_seq);

        let is_final = |head: &Head| match end.last() {
            Some((last, _)) => head.height == end_seq && end.covers(last, head.head),
            None => *head == Head::EMPTY,
        };

        let mut is_open = false;
        for head in [&mut self.accepted, &mut self.durable] {
            if head.height >= end_seq && !is_final(head) {
                // Use a placeholder hash until the store lookup completes.
                *head = Head {
                    height: end_seq,
                    head: EntryHash::ZERO,
                };
                is_open |= end_seq > 0;
            }
        }

        if is_open {
            self.recent.clear();
        }

        self.revocation = Some(RevokedEnd {
            end: end.clone(),
            is_unresolved: is_open,
            conflict,
        });
        if end.gaps().next().is_some() {
            self.close_gap();
        }
        self.judge_strays();
        self.update_fork_head();
    }

    /// Records that the entry at `seq`, stored or being written, differs from the one that the cutoff pins.
    pub(super) fn mark_conflict(&mut self, seq: u64) {
        if let Some(revocation) = &mut self.revocation {
            revocation.conflict = Some(revocation.conflict.map_or(seq, |known| known.min(seq)));
        }
    }

    /// Moves the head back if a `stored` entry before the last is not a pinned one. Returns whether it did.
    ///
    /// Equal heads would not reveal the difference, because no hash chain crosses a gap. The pinned entry is then fetched,
    /// and proves the fork.
    pub(super) fn check_pin(&mut self, stored: &AheadRow) -> bool {
        let is_other = self.cutoff().is_some_and(|end| {
            stored.seq.saturating_add(1) < end.height()
                && end.contradicts(Seq(stored.seq), stored.hash)
        });
        if !is_other || stored.seq >= self.end() {
            return false;
        }

        self.mark_conflict(stored.seq);
        self.lower_head(Head {
            height: stored.seq,
            head: stored.prev,
        });
        true
    }

    fn lower_head(&mut self, lower: Head) {
        for head in [&mut self.accepted, &mut self.durable] {
            if head.height > lower.height {
                *head = lower;
            }
        }

        self.recent.retain(|(seq, _)| *seq < lower.height);
        self.closing.retain(|seq| *seq < lower.height);

        if let Some(fork) = &mut self.fork {
            fork.invalidate_head();
        }
        self.update_fork_head();
    }

    /// Sets the head from the stored headers at the last valid sequence number and the one before it.
    pub(super) fn resolve_end(&mut self, stored: &[AheadRow]) {
        let Some(revocation) = self
            .revocation
            .as_mut()
            .filter(|revocation| revocation.is_unresolved)
        else {
            return;
        };

        revocation.is_unresolved = false;
        let Some((last, _)) = revocation.end.last() else {
            return;
        };

        let end_seq = revocation.end.height();
        let at = |seq: Option<u64>| stored.iter().find(|row| Some(row.seq) == seq);
        let left = match (at(Some(last.0)), at(last.0.checked_sub(1))) {
            (Some(row), _) if revocation.end.covers(last, row.hash) => {
                revocation.conflict.take_if(|seq| *seq == last.0);
                Head {
                    height: end_seq,
                    head: row.hash,
                }
            }
            // The store has another branch. End before it, so that the named entry is fetched and proves the fork.
            (Some(row), _) => {
                revocation.conflict.get_or_insert(last.0);
                Head {
                    height: last.0,
                    head: row.prev,
                }
            }
            // The last valid entry is corrupt or missing, and will be fetched again.
            (None, Some(before)) => Head {
                height: last.0,
                head: before.hash,
            },
            (None, None) => Head::EMPTY,
        };

        for head in [&mut self.accepted, &mut self.durable] {
            if head.height == end_seq {
                *head = left;
            }
        }

        // Dropping a staged entry must not leave the accepted head below the durable head.
        if self.durable.height > self.accepted.height {
            self.accepted = self.durable;
        }
    }

    /// Returns whether the store may have an entry of another branch at `seq`, because it contradicts a pin.
    pub(super) fn has_conflict_at(&self, seq: u64) -> bool {
        let conflict = self
            .revocation
            .as_ref()
            .and_then(|revocation| revocation.conflict);
        conflict.is_some_and(|conflict| conflict <= seq)
    }

    /// Clears the pending lookup and the conflict flag, because a fork below the revocation end now determines the
    /// head.
    pub(super) fn end_at_fork(&mut self) {
        let fork_seq = self.fork.as_ref().map_or(0, |fork| fork.seq);
        if let Some(revocation) = &mut self.revocation {
            revocation.is_unresolved = false;
            revocation.conflict.take_if(|seq| *seq >= fork_seq);
        }
    }
}
