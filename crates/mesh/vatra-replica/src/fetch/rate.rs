//! Sliding-window estimate of each member's ingest rate, used to predict when catch-up will finish.

use std::collections::BTreeMap;

use vatra_protocol::{MemberCode, MonoMs};

/// Length of each of the two counting windows, in milliseconds.
const WINDOW_MS: u64 = 5_000;

/// Rate at which entries become durable, by the member that wrote them. The charter bounds the number of members.
#[derive(Clone, Debug, Default)]
pub(crate) struct IngestRates(BTreeMap<MemberCode, RateWindow>);

/// Entry counts of the current and the previous window.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct RateWindow {
    started: MonoMs,
    current: u64,
    previous: u64,
}

impl IngestRates {
    /// Records that `entries` entries of `member` became durable.
    pub(crate) fn record(&mut self, now: MonoMs, member: MemberCode, entries: u64) {
        let pace = self.0.entry(member).or_insert(RateWindow {
            started: now,
            current: 0,
            previous: 0,
        });
        *pace = pace.at(now);
        pace.current = pace.current.saturating_add(entries);
    }

    /// Estimates the milliseconds until `missing` more entries have arrived. Returns `None` if none arrived recently.
    pub(crate) fn eta_ms(&self, now: MonoMs, member: &MemberCode, missing: u64) -> Option<u64> {
        let pace = self.0.get(member)?.at(now);
        let counted = pace.current.saturating_add(pace.previous);
        let previous_ms = if pace.previous > 0 { WINDOW_MS } else { 0 };
        let over_ms = previous_ms + now.since(pace.started);

        // Average over at least half a second, so that a single early batch does not inflate the rate.
        missing
            .saturating_mul(over_ms.max(WINDOW_MS / 10))
            .checked_div(counted)
    }

    /// Keeps only the members that match the predicate.
    pub(crate) fn retain(&mut self, named: impl Fn(&MemberCode) -> bool) {
        self.0.retain(|member, _| named(member));
    }
}

impl RateWindow {
    /// Returns the counts with the windows advanced to `now`.
    fn at(self, now: MonoMs) -> RateWindow {
        match now.since(self.started) {
            age if age < WINDOW_MS => self,
            age if age < 2 * WINDOW_MS => RateWindow {
                started: self.started.plus(WINDOW_MS),
                current: 0,
                previous: self.current,
            },
            _ => RateWindow {
                started: now,
                current: 0,
                previous: 0,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn eta_follows_recent_rate() {
        let member: MemberCode = "UA".parse().expect("valid member code");
        let mut paces = IngestRates::default();
        assert_eq!(
            paces.eta_ms(MonoMs(0), &member, 10),
            None,
            "no entries have arrived yet"
        );

        for second in 0..4 {
            paces.record(MonoMs(second * 1_000), member, 100);
        }
        assert_eq!(
            paces.eta_ms(MonoMs(4_000), &member, 1_000),
            Some(10_000),
            "rate is 100 entries per second"
        );

        // The second window has 10 entries per second, and the first window still contributes.
        for second in 5..9 {
            paces.record(MonoMs(second * 1_000), member, 10);
        }
        assert_eq!(paces.eta_ms(MonoMs(9_000), &member, 440), Some(9_000));
        assert_eq!(
            paces.eta_ms(MonoMs(30_000), &member, 440),
            None,
            "no entries arrived in either window"
        );

        paces.retain(|_| false);
        assert_eq!(paces.eta_ms(MonoMs(9_000), &member, 440), None);
    }
}
