//! The rules that keep a retired key from adding entries below its cutoff (docs/design/trust.md).
//!
//! 1. A node that has the whole of an ended log takes no further entry of it.
//! 2. The hash chain decides a fork of an ended log; see the `chain` module.
//! 3. A fork with more later entries than a node accepts as strays does not spread.

use std::cell::LazyCell;

use vatra_protocol::limits::STRAYS_MAX;
use vatra_protocol::{CheckedEntry, LogId, Seq};

use super::chain::Chain;
use super::{InsertOutcome, LogState, Logs, StrayId};
use crate::branches::{LocalPinsByLog, RefusedBranch};
use crate::input::{Now, Reject};
use crate::replica::Replica;

impl LogState {
    /// Returns whether the log has ended, every kept entry is stored or pruned, and no unpinned number has two branches.
    ///
    /// A new fork does not make a log incomplete, so the strays are assumed to be there until its scan has finished.
    pub(crate) fn is_complete(&self) -> bool {
        let Some(cutoff) = self.cutoff() else {
            return false;
        };

        // Only a forked log can store several pinned entries with one number.
        let lacks_branch = cutoff
            .first_kept_fork()
            .is_some_and(|seq| seq.0 < self.end());
        let has_trunk = self.next_kept(self.accepted.height) >= self.end();
        if lacks_branch || !has_trunk || self.unresolved_end().is_some() {
            return false;
        }

        let Some(fork) = self.fork.as_ref().filter(|fork| fork.is_scanned) else {
            return true;
        };

        let mut next = self.next_kept(fork.seq);
        while next < cutoff.height() {
            let mut pins = cutoff.pins_at(Seq(next)).iter();
            if !fork.has_number(next) || !pins.all(|pin| fork.contains(&(next, pin.hash))) {
                return false;
            }
            next = self.next_kept(next.saturating_add(1));
        }

        let trunk = self.complete_trunk_hash();
        let has_earlier_fork = trunk.is_some_and(|trunk| fork.unchained_stray(trunk).is_some());
        !has_earlier_fork && fork.first_unpinned().is_none()
    }

    /// Returns whether a fork at `seq` would turn too many entries of an ended log into strays, and no pin requires it.
    pub(crate) fn is_deep_fork(&self, seq: u64) -> bool {
        self.cutoff().is_some_and(|cutoff| {
            !cutoff.is_pinned(Seq(seq)) && cutoff.count_from(Seq(seq)) >= STRAYS_MAX as u64
        })
    }

    /// Returns those of `strays` that this node lacks and would store.
    pub(crate) fn wanted_strays<'s>(
        &self,
        strays: impl IntoIterator<Item = &'s StrayId>,
    ) -> Vec<StrayId> {
        let Some(fork) = &self.fork else {
            return Vec::new();
        };

        let is_complete = LazyCell::new(|| self.is_complete());
        let is_wanted = |stray: &&StrayId| {
            stray.0 >= fork.seq
                && !fork.contains(stray)
                && self.covers(stray.0, stray.1)
                && fork.has_room_for(stray)
                && !fork.refuses(stray, || *is_complete)
        };
        strays.into_iter().filter(is_wanted).copied().collect()
    }

    /// Adds an entry at or after the fork point. It is judged first, because a stored entry takes effect and may page.
    pub(super) fn insert_stray(&mut self, entry: &CheckedEntry) -> Result<InsertOutcome, Reject> {
        let log = self.checked.id;
        let seq = entry.header().seq.0;
        let stray = (seq, entry.hash());

        let is_refused = self.fork.as_ref().is_some_and(|fork| {
            fork.is_scanned && !fork.contains(&stray) && fork.refuses(&stray, || self.is_complete())
        });
        if is_refused && self.is_pruned(seq) {
            return Ok(InsertOutcome::Duplicate);
        }

        match &mut self.fork {
            Some(fork) if !is_refused => fork.insert(entry),
            _ => Err(Reject::NotEntitled { log, seq }),
        }
    }

    /// Decides again which strays are valid, after the strays, the cutoff or the pruned entries have changed.
    pub(super) fn judge_strays(&mut self) {
        if self.fork.is_none() {
            return;
        }

        let cutoff = self.cutoff().cloned();
        let chain = cutoff.map(|cutoff| Chain::new(self.checked.id, cutoff, self.removals.clone()));
        if let Some(fork) = &mut self.fork {
            fork.judge(chain);
        }
    }

    /// Returns the first sequence number at which the log has valid branches that its cutoff does not pin.
    pub(crate) fn unpinned_fork(&self) -> Option<u64> {
        self.fork.as_ref()?.first_unpinned()
    }

    /// Returns the first branch that this node has refused or retracted, unless the cutoff has decided about it.
    pub(crate) fn refused_branch(&self) -> Option<RefusedBranch> {
        let fork = self.fork.as_ref().filter(|fork| fork.is_scanned)?;
        let chain = fork.chain.as_ref()?;

        // A node that is still catching up does not know yet which branch it has.
        let is_proven = chain.reaches(fork.seq);
        let is_open = chain.is_open(fork.seq) && !self.is_pruned(fork.seq);
        if is_open && (is_proven || self.is_complete()) {
            let seq = fork.seq;
            return Some(RefusedBranch { seq, is_proven });
        }

        let seq = chain.first_undecided(fork.seq)?;
        Some(RefusedBranch {
            seq,
            is_proven: true,
        })
    }
}

impl Logs {
    /// Returns the ended logs whose strays have changed since the last call, and whether their local pins have too.
    fn take_judged(&mut self) -> (Vec<LogId>, bool) {
        let mut judged = Vec::new();
        let mut has_new_pins = false;
        for log in &self.touched {
            let fork = self.logs.get_mut(log).and_then(|state| state.fork.as_mut());
            if let Some(fork) = fork.filter(|fork| fork.is_judged_again) {
                judged.push(*log);
                has_new_pins |= fork.save_pins();
            }
        }

        (judged, has_new_pins)
    }
}

impl Replica {
    /// Returns what the hash chains have decided about the forks of ended logs.
    #[must_use]
    pub fn local_pins(&self) -> LocalPinsByLog {
        let mut all = LocalPinsByLog::new();
        for (log, state) in self.logs.iter() {
            if let Some(pins) = state.fork.as_ref().and_then(|fork| fork.local_pins()) {
                all.insert(*log, pins);
            }
        }
        all
    }

    /// Announces the ended logs whose valid strays have changed, and stages the local pins if they have.
    pub(crate) fn review_ended_forks(&mut self, now: Now) {
        let (judged, has_new_pins) = self.logs.take_judged();
        for log in judged {
            self.forks.strays.announce(now, log, None);
        }

        // Local pins move the end of a log like a new charter, so they are stored and applied with it.
        if has_new_pins {
            self.writes.stage_charter(self.trust.charter().encode());
        }
    }
}
