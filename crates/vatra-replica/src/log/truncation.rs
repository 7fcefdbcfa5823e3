//! The end that a revocation sets to a log: what the store holds past it stays there as evidence and is no longer of
//! the log (S11 in docs/promises.md).

use vatra_model::charter::LogEnd;
use vatra_model::{EntryHash, Head, LogId, Seq};

use super::{Ahead, AheadRow, LogState, Logs};

/// The end of one log of a revoked key.
#[derive(Clone, Copy, Debug)]
pub(super) struct RevokedEnd {
    pub(super) end: LogEnd,
    /// Contiguous entries went at least this far, and it is not known yet which entry the store has in the last valid
    /// place.
    pub(super) is_unresolved: bool,
    /// It has another one there than the named.
    pub(super) is_conflicting: bool,
}

impl Logs {
    /// A revocation ends a log. `None` if that is no news; otherwise the last valid place, if how much of the log is left
    /// is to be looked up in the store.
    pub(crate) fn end_at(&mut self, log: &LogId, end: LogEnd) -> Option<Option<Seq>> {
        let known = self.get(log)?.revocation.map(|revocation| revocation.end);
        (known != Some(end)).then_some(())?;
        let state = self.get_mut(log)?;
        state.end_at(end);
        Some(state.unresolved_end())
    }
}

impl LogState {
    /// Whether an entry may be of the log as far as revocations tell.
    pub(crate) fn covers(&self, seq: u64, hash: EntryHash) -> bool {
        self.revocation.is_none_or(|revocation| revocation.end.covers(Seq(seq), hash))
    }

    /// The place that is to be looked up before it is known how much of the log is left.
    pub(crate) fn unresolved_end(&self) -> Option<Seq> {
        self.revocation.filter(|revocation| revocation.is_unresolved)?.end.last.map(|(seq, _)| seq)
    }

    pub(super) fn end_at(&mut self, end: LogEnd) {
        let end_seq = end.height();
        // A contradiction past the end is one more entry without effect.
        self.fork = self.fork.take().filter(|fork| fork.seq < end_seq);
        if let Some(fork) = &mut self.fork {
            fork.end_at(&end);
        }
        let last = end.last.map(|(seq, _)| seq.0);
        // What is only staged is dropped, and was never on disk.
        let is_other =
            |(seq, ahead): (&u64, &Ahead)| ahead.durable && Some(*seq) == last && !end.covers(Seq(*seq), ahead.hash);
        let is_other = self.ahead.iter().any(is_other);
        self.ahead.retain(|seq, ahead| end.covers(Seq(*seq), ahead.hash));
        self.closing.retain(|seq| *seq < end_seq);
        self.broken = self.broken.filter(|broken| *broken < end_seq);
        let named = end.last.map_or(Head::EMPTY, |(_, hash)| Head { height: end_seq, head: hash });
        let mut is_open = false;
        for head in [&mut self.accepted, &mut self.durable] {
            if head.height >= end_seq && *head != named {
                // Which entry the store has in the last place is looked up.
                *head = Head { height: end_seq, head: EntryHash::ZERO };
                is_open |= end_seq > 0;
            }
        }
        if is_open {
            self.recent.clear();
        }
        self.revocation = Some(RevokedEnd { end, is_unresolved: is_open, is_conflicting: is_other });
        self.update_fork_head();
    }

    /// The store has, or will have, another entry than the named one in the last valid place.
    pub(super) fn mark_last_conflicting(&mut self) {
        if let Some(revocation) = &mut self.revocation {
            revocation.is_conflicting = true;
        }
    }

    /// What the store holds in the last valid place and the one before, which were to be looked up.
    pub(super) fn resolve_end(&mut self, stored: &[AheadRow]) {
        let Some(revocation) = self.revocation.as_mut().filter(|revocation| revocation.is_unresolved) else { return };
        revocation.is_unresolved = false;
        let Some((last, named)) = revocation.end.last else { return };
        let end_seq = revocation.end.height();
        let at = |seq: Option<u64>| stored.iter().find(|row| Some(row.seq) == seq);
        let left = match (at(Some(last.0)), at(last.0.checked_sub(1))) {
            (Some(row), _) if row.hash == named => {
                revocation.is_conflicting = false;
                Head { height: end_seq, head: named }
            }
            (Some(row), _) => {
                revocation.is_conflicting = true;
                Head { height: last.0, head: row.prev }
            }
            // It is damaged or gone, and is fetched anew.
            (None, Some(before)) => Head { height: last.0, head: before.hash },
            (None, None) => Head::EMPTY,
        };
        for head in [&mut self.accepted, &mut self.durable] {
            if head.height == end_seq {
                *head = left;
            }
        }
        // What was staged in the last place and was dropped was never on disk.
        if self.durable.height > self.accepted.height {
            self.accepted = self.durable;
        }
    }

    /// Whether an entry would come into the last valid place, where the store has another one.
    pub(super) fn has_conflict_at(&self, seq: u64) -> bool {
        let last = |revocation: RevokedEnd| revocation.end.last.is_some_and(|(last, _)| last.0 == seq);
        self.revocation.is_some_and(|revocation| revocation.is_conflicting && last(revocation))
    }

    /// The log turned out to be forked below its end, where its trunk ends.
    pub(super) fn end_at_fork(&mut self) {
        if let Some(revocation) = &mut self.revocation {
            (revocation.is_unresolved, revocation.is_conflicting) = (false, false);
        }
    }
}
