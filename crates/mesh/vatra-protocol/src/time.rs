//! Time types: wall clock, monotonic clock and hybrid logical clock (HLC). Callers supply the current time.

use std::fmt;
use std::time::Duration;

use jiff::civil::DateTime;
use jiff::fmt::temporal::{DateTimePrinter, Pieces};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::inline_schema;

/// Wall-clock time in milliseconds since the Unix epoch. Serialised as RFC 3339 in UTC with three fractional digits.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    bincode::Encode,
    bincode::Decode,
)]
pub struct WallMs(pub u64);

/// Monotonic time in milliseconds since an arbitrary origin.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    bincode::Encode,
    bincode::Decode,
)]
pub struct MonoMs(pub u64);

impl MonoMs {
    /// Adds `ms` milliseconds, saturating on overflow.
    #[must_use]
    pub fn plus(self, ms: u64) -> MonoMs {
        MonoMs(self.0.saturating_add(ms))
    }

    /// Returns the milliseconds elapsed since `earlier`, or 0 if `earlier` is later.
    #[must_use]
    pub fn since(self, earlier: MonoMs) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// Maximum wall-clock time that RFC 3339 can represent: the end of the year 9999.
pub const WALL_MS_MAX: u64 = 253_402_300_799_999;

/// The Unix epoch in UTC.
const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);

impl WallMs {
    /// Adds `ms` milliseconds, saturating on overflow.
    #[must_use]
    pub fn plus(self, ms: u64) -> WallMs {
        WallMs(self.0.saturating_add(ms))
    }

    /// Parses an RFC 3339 timestamp. Returns `None` if it is invalid, before 1970 or after 9999.
    #[must_use]
    pub fn parse(text: &str) -> Option<WallMs> {
        // jiff also accepts other ISO 8601 forms and time zone annotations, so check for the RFC 3339 form first.
        let has_form = [(4, b'-'), (7, b'-'), (13, b':'), (16, b':')]
            .iter()
            .all(|(at, sign)| text.as_bytes().get(*at) == Some(sign));
        let (_, rest) = text.split_at_checked(10)?;
        let offset = rest.find(['Z', 'z', '+', '-']).map(|at| &rest[at..])?;
        if !has_form || rest.contains(',') || !matches!(offset.len(), 1 | 6) {
            return None;
        }

        let pieces = Pieces::parse(text).ok()?;
        let offset_s = pieces.to_numeric_offset()?.seconds();
        let local = DateTime::from_parts(pieces.date(), pieces.time()?).duration_since(EPOCH);
        let ms = u64::try_from(local.as_millis() - 1_000 * i128::from(offset_s)).ok()?;
        (ms <= WALL_MS_MAX).then_some(WallMs(ms))
    }

    /// Formats the UTC time with three fractional digits, followed by `suffix`.
    pub fn to_rfc3339(self, suffix: &str) -> Result<String, fmt::Error> {
        let at = EPOCH
            .checked_add(Duration::from_millis(self.0.min(WALL_MS_MAX)))
            .map_err(|_| fmt::Error)?;
        let mut text = String::with_capacity(32);
        DateTimePrinter::new()
            .precision(Some(3))
            .print_datetime(&at, &mut text)
            .map_err(|_| fmt::Error)?;
        Ok(text + suffix)
    }
}

impl fmt::Display for WallMs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.to_rfc3339("Z")?)
    }
}

impl Serialize for WallMs {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for WallMs {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = <std::borrow::Cow<'de, str>>::deserialize(deserializer)?;
        WallMs::parse(&text).ok_or_else(|| {
            de::Error::custom(format!(
                "the time must be in RFC 3339 format and between 1970 and 9999, not {text:?}"
            ))
        })
    }
}

inline_schema!(WallMs, {
    "type": "string", "format": "date-time", "pattern": "^(19[7-9]|[2-9][0-9][0-9])[0-9]-",
    "examples": ["2026-01-14T06:30:00Z"],
});

/// Hybrid logical clock timestamp: 48 bits of wall-clock milliseconds and a 16-bit counter (Kulkarni et al., "Logical
/// Physical Clocks", 2014).
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    bincode::Encode,
    bincode::Decode,
)]
pub struct Hlc(pub u64);

/// Maximum amount by which a remote timestamp can advance the local HLC beyond the wall clock, in milliseconds.
pub const HLC_AHEAD_MS_MAX: u64 = 60_000;

impl Hlc {
    /// Creates a timestamp from its physical and logical components.
    #[must_use]
    pub fn new(wall: WallMs, counter: u16) -> Hlc {
        Hlc((wall.0 << 16) | u64::from(counter))
    }

    /// Returns the physical (wall-clock) component.
    #[must_use]
    pub fn wall(self) -> WallMs {
        WallMs(self.0 >> 16)
    }

    /// Returns the logical counter.
    #[must_use]
    pub fn counter(self) -> u16 {
        (self.0 & 0xffff) as u16
    }

    /// Returns the timestamp for the next local event: greater than `self` and not before `now`.
    #[must_use]
    pub fn tick(self, now: WallMs) -> Hlc {
        Hlc::new(now, 0).max(Hlc(self.0.saturating_add(1)))
    }

    /// Returns the local clock after receiving a remote timestamp, which advances it to at most [`HLC_AHEAD_MS_MAX`]
    /// past `now`.
    #[must_use]
    pub fn observe(self, remote: Hlc, now: WallMs) -> Hlc {
        let bound = Hlc::new(WallMs(now.0.saturating_add(HLC_AHEAD_MS_MAX)), 0);
        self.max(remote.min(bound))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wall_time_round_trips_and_accepts_only_rfc3339() {
        let at = WallMs(1_764_000_000_123);
        assert_eq!(at.to_string(), "2025-11-24T16:00:00.123Z");
        assert_eq!(WallMs::parse("2025-11-24T18:00:00.123+02:00"), Some(at));
        assert_eq!(WallMs::parse("1969-12-31T23:59:59Z"), None);

        for text in [
            "yesterday",
            "2025-11-24",
            "2025-11-24T18:00:00",
            "2025-11-24T18:00:00+02",
            "2025-11-24T18:00:00+02:00[Europe/Kyiv]",
            "+002025-11-24T18:00:00Z",
            "20251124T180000Z",
            "2025-11-24T18:00Z",
        ] {
            assert_eq!(WallMs::parse(text), None, "{text}");
        }

        let last = "9999-12-31T23:59:59.999Z";
        assert_eq!(WallMs::parse(last), Some(WallMs(WALL_MS_MAX)));
        assert_eq!(WallMs(u64::MAX).to_string().as_str(), last);
    }

    #[test]
    fn remote_timestamp_advances_clock_by_at_most_one_minute() {
        let now = WallMs(1_000_000);
        let poisoned = Hlc::new(now, 0).observe(Hlc(u64::MAX), now);
        assert_eq!(poisoned, Hlc::new(WallMs(1_060_000), 0));
        assert!(poisoned.tick(now) > poisoned);
    }
}
