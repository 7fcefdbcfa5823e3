//! Push arrival timing, used to predict whether more pushes of a log are in flight.

use vatra_protocol::{LogId, MonoMs};

use super::{LogState, Logs};

/// The timing of recent pushes that extended a log.
#[derive(Clone, Copy, Debug)]
pub(super) struct Growth {
    /// The time of the last push.
    at: MonoMs,
    /// A decaying maximum of the interval between pushes, in milliseconds.
    every_ms: u64,
}

impl Growth {
    /// Time without a push after which none is assumed to be in flight, in milliseconds.
    const IDLE_MS: u64 = 3_000;

    fn next(self, now: MonoMs) -> Growth {
        let gap = now.since(self.at);
        let every_ms = if gap > Growth::IDLE_MS {
            0
        } else {
            gap.max(self.every_ms * 7 / 8)
        };
        Growth { at: now, every_ms }
    }
}

impl LogState {
    /// Returns whether a push extended the log within the last `within_ms`.
    ///
    /// If pushes arrive slowly because a link or this node is busy, twice their interval is allowed instead, up to
    /// `IDLE_MS`.
    pub(crate) fn is_growing(&self, now: MonoMs, within_ms: u64) -> bool {
        self.growth.is_some_and(|growth| {
            let timeout = within_ms.max(2 * growth.every_ms).min(Growth::IDLE_MS);
            now.since(growth.at) < timeout
        })
    }
}

impl Logs {
    /// Records that a push extended the contiguous prefix of `log`.
    pub(crate) fn record_growth(&mut self, log: &LogId, now: MonoMs) {
        if let Some(state) = self.logs.get_mut(log) {
            let first = Growth {
                at: now,
                every_ms: 0,
            };
            state.growth = Some(state.growth.map_or(first, |growth| growth.next(now)));
        }
    }
}
