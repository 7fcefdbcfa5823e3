//! What a loss of power leaves of batches that were not synced.

use crate::sim::disk::Disk;

/// What a crash finds on disk of what was not synced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keep {
    /// The batch being written had just been synced, and nobody was told.
    Unsynced,
    /// Nothing.
    Nothing,
    /// The first batches, of which this number decides how many, and a part of the next one.
    Torn(u64),
}

/// What a crash took.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CrashLoss {
    /// Batches being written that are not there.
    pub batches: u64,
    /// Batches of which a part is there.
    pub torn: u64,
}

impl Disk {
    /// The machine loses power. What is being written is there or not, or a part of it; says what was lost.
    pub fn crash(&mut self, keep: Keep) -> CrashLoss {
        let being_written = self.unsynced.take();
        let is_written = being_written.is_some();
        let mut at_risk = std::mem::take(&mut self.claimed);
        let commits = self.rows.unsynced_count();
        let mut kept_commits = 0;
        let lost = match keep {
            Keep::Unsynced if self.platter.is_none() => {
                being_written.iter().for_each(|batch| self.make_durable(batch));
                kept_commits = commits;
                CrashLoss::default()
            }
            Keep::Unsynced | Keep::Nothing => CrashLoss { batches: u64::from(is_written), torn: 0 },
            Keep::Torn(number) => {
                at_risk.extend(being_written.map(|batch| (batch, commits)));
                let kept = usize::try_from(number % at_risk.len().max(1) as u64).unwrap_or(0);
                let mut in_order = at_risk.into_iter();
                for (batch, commits) in in_order.by_ref().take(kept) {
                    // Only a disk that lies has more than one: the others are in its platter now.
                    self.platter.iter_mut().for_each(|platter| platter.apply(&batch));
                    kept_commits = commits;
                }
                self.torn = in_order.next().map(|(batch, _)| batch);
                CrashLoss { batches: u64::from(is_written), torn: u64::from(self.torn.is_some()) }
            }
        };
        let accepts_torn = self.accepts_torn_batches && self.torn.is_some();
        self.rows
            .crash(&mut |torn| torn.batch_index < kept_commits || (accepts_torn && torn.op_index < torn.op_count / 2));
        lost
    }
}
