//! The dates from which indicators age, and their upper bound for a whole record (docs/design/outputs.md).

use vatra_protocol::time::WallMs;

use super::{AlertView, PartView};
use crate::alert_elements::Indicator;

const DAY_MS: u64 = 86_400_000;
/// The last day that fits in the 15 bits of a summary, in 2059. It stands for all later ones too.
const DAY_MAX: u16 = 0x7fff;

/// The dates of an alert from which its indicators age.
#[derive(Clone, Copy, Debug)]
pub struct AlertDates {
    /// Whether the alert comes from another system, whose dates then count.
    pub is_imported: bool,
    /// The time from which the alert applies.
    pub effective: Option<WallMs>,
    /// The time of the last edit.
    pub modified: WallMs,
}

/// An upper bound of the dates of a record's indicators, with which a blocklist skips an old alert without reading it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Recency {
    /// Days since the Unix epoch. Every start of life and every `valid_until` is earlier. The maximum is no bound.
    pub(super) day: u16,
    /// Whether an indicator has no `last_seen`, and may therefore age from a date of its alert.
    pub(super) has_undated: bool,
}

impl AlertDates {
    /// Returns the dates of `alert`.
    #[must_use]
    pub fn of(alert: &AlertView) -> AlertDates {
        AlertDates {
            // A readdressed copy has the dates of its original, but no external ID.
            is_imported: alert.external_id.is_some() || !alert.supersedes.is_empty(),
            effective: alert.effective,
            modified: alert.modified_at.to_ms(),
        }
    }

    /// Returns the time from which the age of `indicator` is counted.
    #[must_use]
    pub fn start_of_life(self, indicator: &Indicator) -> WallMs {
        // Some STIX producers write the epoch for an unknown date.
        let valid_from = indicator.valid_from.filter(|from| from.0 > DAY_MS);
        let from_source = valid_from
            .or(self.effective)
            .or(indicator.first_seen)
            .filter(|_| self.is_imported);
        let reported = indicator.last_seen.or(from_source).unwrap_or(self.modified);

        reported
            .min(self.modified)
            .max(valid_from.unwrap_or_default())
    }
}

impl Recency {
    /// The recency of an alert that can affect the blocklists however old it is.
    pub const UNBOUNDED: Recency = Recency {
        day: DAY_MAX,
        has_undated: false,
    };

    /// Returns the recency of an alert without its parts.
    pub(super) fn of_alert(alert: &AlertView) -> Recency {
        // A false-positive report applies to other alerts too, and does not age.
        let mut responses = alert.responses.values();
        if responses.any(|response| response.false_positives().next().is_some()) {
            return Recency::UNBOUNDED;
        }

        let dates = AlertDates::of(alert);
        let mut recency = Recency::of(&alert.indicators, |it| dates.start_of_life(it));

        // The parts probably have undated indicators too, and do not know the dates of their alert.
        if recency.has_undated && !alert.parts.is_empty() {
            let start = dates.start_of_life(&Indicator::default());
            recency.day = recency.day.max(day_after(start));
        }
        recency
    }

    /// Returns the bound of the dates that the indicators of a part state themselves.
    pub(super) fn of_part(part: &PartView) -> Recency {
        Recency::of(&part.indicators, |it| {
            it.last_seen.max(it.valid_from).unwrap_or_default()
        })
    }

    fn of(indicators: &[Indicator], start_of_life: impl Fn(&Indicator) -> WallMs) -> Recency {
        let mut recency = Recency::default();
        for indicator in indicators {
            let latest = start_of_life(indicator).max(indicator.valid_until.unwrap_or_default());
            recency.day = recency.day.max(day_after(latest));
            recency.has_undated |= indicator.last_seen.is_none();
        }
        recency
    }

    /// Combines the recencies of two parts of one alert.
    #[must_use]
    pub fn merge(self, other: Recency) -> Recency {
        Recency {
            day: self.day.max(other.day),
            has_undated: self.has_undated || other.has_undated,
        }
    }

    /// Returns the recency of a whole alert, given its own and that of its `parts`.
    #[must_use]
    pub fn with_parts(self, parts: Recency) -> Recency {
        if parts.has_undated && !self.has_undated {
            return Recency::UNBOUNDED;
        }
        self.merge(parts)
    }

    /// Returns whether all dates are before `time`. The result changes only from one day to the next.
    #[must_use]
    pub fn is_before(self, time: WallMs) -> bool {
        self.day < day_after(time)
    }

    /// Returns whether there is a bound. An alert with a false-positive report has none.
    #[must_use]
    pub fn is_bounded(self) -> bool {
        self.day < DAY_MAX
    }
}

fn day_after(time: WallMs) -> u16 {
    (time.0 / DAY_MS + 1).min(u64::from(DAY_MAX)) as u16
}
