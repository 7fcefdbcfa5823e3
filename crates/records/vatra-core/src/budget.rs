//! Write budgets, which keep one credential from using up the node's storage quota or its reserves
//! (docs/design/storage.md).
//!
//! A credential must leave at least as much of the quota free as it has recently written. It can therefore take at most
//! half of what is left, whatever the size of the quota. Each tier of the quota is counted separately, so a large import
//! does not cost its credential the right to publish a flash alert.

use std::collections::BTreeMap;

use vatra_protocol::MonoMs;
use vatra_protocol::charter::QuotaTier;

use crate::NodeCore;
use crate::local::LocalError;

/// Interval at which the counted bytes are halved, in milliseconds.
const HALF_LIFE_MS: u64 = 7 * 86_400_000;

/// The bytes that each credential has written since the node started, with exponential decay.
#[derive(Default)]
pub(crate) struct WriteBudgets {
    spent: BTreeMap<(String, QuotaTier), u64>,
    halved_at: MonoMs,
}

impl WriteBudgets {
    fn decay(&mut self, now: MonoMs) {
        while now.since(self.halved_at) >= HALF_LIFE_MS {
            self.halved_at = self.halved_at.plus(HALF_LIFE_MS);
            self.spent.retain(|_, bytes| {
                *bytes /= 2;
                *bytes > 0
            });
        }
    }
}

impl NodeCore {
    /// Charges a write of `bytes` to the credential `name`, unless that would exceed its budget.
    pub(crate) fn charge_budget(
        &mut self,
        now: MonoMs,
        name: String,
        tier: QuotaTier,
        bytes: u64,
    ) -> Result<(), LocalError> {
        let budgets = &mut self.calls.budgets;
        budgets.decay(now);

        let spent = budgets.spent.entry((name, tier)).or_default();

        // The write counts twice: the quota must hold it, and it adds to what the credential must leave free.
        let required = spent.saturating_add(2 * bytes);
        if self.replica.check_local_quota(tier, required).is_err() {
            return Err(LocalError::BudgetExhausted);
        }

        *spent += bytes;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spending_is_halved_weekly_and_then_forgotten() {
        let key = ("script".to_owned(), QuotaTier::Write);
        let mut budgets = WriteBudgets::default();
        budgets.spent.insert(key.clone(), 1_000);

        budgets.decay(MonoMs(3 * HALF_LIFE_MS - 1));
        assert_eq!(budgets.spent[&key], 250);

        budgets.decay(MonoMs(10 * HALF_LIFE_MS));
        assert!(budgets.spent.is_empty());
    }
}
