//! How pushes make a log longer, which tells whether more of them are on their way.

use vatra_model::{LogId, MonoMs};

use super::{LogState, Logs};

/// How pushes of a log come.
#[derive(Clone, Copy, Debug)]
pub(super) struct Growth {
    /// When one last came.
    at: MonoMs,
    /// About the longest time between two of them lately, in milliseconds.
    every_ms: u64,
}

impl Growth {
    /// After this long without a push, in milliseconds, nothing is on its way any more.
    const IDLE_MS: u64 = 3_000;

    fn next(self, now: MonoMs) -> Growth {
        let gap = now.since(self.at);
        let every_ms = if gap > Growth::IDLE_MS { 0 } else { gap.max(self.every_ms * 7 / 8) };
        Growth { at: now, every_ms }
    }
}

impl LogState {
    /// Whether pushes make the log longer: one came within this time, or, where they come slowly because links or this
    /// node are busy, within twice the time that they take.
    pub(crate) fn is_growing(&self, now: MonoMs, within_ms: u64) -> bool {
        self.growth.is_some_and(|growth| {
            let timeout = within_ms.max(2 * growth.every_ms).min(Growth::IDLE_MS);
            now.since(growth.at) < timeout
        })
    }
}

impl Logs {
    /// A push made the contiguous part of a log longer.
    pub(crate) fn record_growth(&mut self, log: &LogId, now: MonoMs) {
        if let Some(state) = self.logs.get_mut(log) {
            let first = Growth { at: now, every_ms: 0 };
            state.growth = Some(state.growth.map_or(first, |growth| growth.next(now)));
        }
    }
}
