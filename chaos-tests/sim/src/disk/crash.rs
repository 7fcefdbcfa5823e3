//! Power-loss model: decides which unsynced batches survive a crash.

use crate::disk::Disk;

/// The unsynced data that survives a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keep {
    /// The batch in progress survives: its sync completed, but the node never learned of that.
    Unsynced,
    /// No unsynced data survives.
    Nothing,
    /// A prefix of the unsynced batches survives, and the next batch is torn. The value, modulo the number of batches,
    /// is the length of the prefix.
    Torn(u64),
}

/// The data that a crash destroyed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CrashLoss {
    /// Number of batches in progress that were lost.
    pub batches: u64,
    /// Number of batches that were partly written.
    pub torn: u64,
}

impl Disk {
    /// Simulates a power loss, in which the batch in progress survives, is lost or is torn. Returns the loss.
    pub fn crash(&mut self, keep: Keep) -> CrashLoss {
        let being_written = self.unsynced.take();
        let is_written = being_written.is_some();
        let mut at_risk = std::mem::take(&mut self.claimed);
        let commits = self.rows.unsynced_count();
        let mut kept_commits = 0;
        let lost = match keep {
            Keep::Unsynced if self.platter.is_none() => {
                for batch in being_written.iter() {
                    self.make_durable(batch);
                }
                kept_commits = commits;
                CrashLoss::default()
            }
            Keep::Unsynced | Keep::Nothing => CrashLoss {
                batches: u64::from(is_written),
                torn: 0,
            },
            Keep::Torn(number) => {
                at_risk.extend(being_written.map(|batch| (batch, commits)));
                let kept = usize::try_from(number % at_risk.len().max(1) as u64).unwrap_or(0);
                let mut in_order = at_risk.into_iter();
                for (batch, commits) in in_order.by_ref().take(kept) {
                    // Only a lying disk has several unsynced batches. Those that survive are now really durable.
                    if let Some(platter) = &mut self.platter {
                        platter.apply(&batch);
                    }
                    kept_commits = commits;
                }

                self.torn = in_order.next().map(|(batch, _)| batch);
                CrashLoss {
                    batches: u64::from(is_written),
                    torn: u64::from(self.torn.is_some()),
                }
            }
        };

        let accepts_torn = self.accepts_torn_batches && self.torn.is_some();
        self.rows.crash(&mut |torn| {
            torn.batch_index < kept_commits || (accepts_torn && torn.op_index < torn.op_count / 2)
        });
        lost
    }
}
