//! Quantities with units, as written in scenario files. Formatting and parsing round-trip exactly.

use std::fmt;
use std::str::FromStr;

/// An error from parsing a value in a scenario file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ParseError(String);

impl ParseError {
    /// Creates an error with the given message.
    pub(super) fn new(message: impl Into<String>) -> ParseError {
        ParseError(message.into())
    }
}

type Units = &'static [(&'static str, u64)];

/// Returns the multiplier of the named unit.
fn factor(unit: &str, units: Units) -> Result<u64, ParseError> {
    units
        .iter()
        .find(|(name, _)| *name == unit)
        .map(|(_, factor)| *factor)
        .ok_or_else(|| {
            let known = units
                .iter()
                .map(|(name, _)| *name)
                .collect::<Vec<_>>()
                .join(", ");
            let message = if unit.is_empty() {
                "the unit is missing".to_owned()
            } else {
                format!("unsupported unit \"{unit}\"")
            };
            ParseError(format!("{message}; valid units are {known}"))
        })
}

/// Parses a leading decimal number. Returns its digits as an integer, the number of fractional digits, and the
/// remaining text.
fn number(text: &str) -> Result<(u128, u32, &str), ParseError> {
    const DIGITS_MAX: usize = 18;

    let end = text
        .find(|c: char| !c.is_ascii_digit() && c != '.')
        .unwrap_or(text.len());
    let (digits, rest) = text.split_at(end);
    let (whole, part) = digits.split_once('.').unwrap_or((digits, ""));
    if whole.is_empty() || part.contains('.') || digits.ends_with('.') {
        return Err(ParseError::new("not a number"));
    }
    if digits.len() > DIGITS_MAX {
        return Err(ParseError::new("the number has more than 18 digits"));
    }

    let value = format!("{whole}{part}")
        .parse()
        .map_err(|_| ParseError::new("not a number"))?;
    Ok((value, u32::try_from(part.len()).unwrap_or(u32::MAX), rest))
}

/// Parses a sum of numbers with units, such as `1m30s`, into a count of the smallest unit that is at most `max`.
fn sum(text: &str, units: Units, finest: &'static str, max: u64) -> Result<u64, ParseError> {
    let mut rest = text.trim();
    let mut total: u128 = 0;
    loop {
        let (value, scale, tail) = number(rest)?;
        let tail = tail.trim_start();
        let end = tail
            .find(|c: char| !c.is_ascii_alphabetic() && c != '%')
            .unwrap_or(tail.len());
        let (unit, tail) = tail.split_at(end);
        let factor = u128::from(factor(unit, units)?);
        let tens = 10_u128.pow(scale);
        if !(value * factor).is_multiple_of(tens) {
            return Err(ParseError(format!("the smallest unit is {finest}")));
        }

        total += value * factor / tens;
        if total > u128::from(max) {
            return Err(ParseError(format!("the maximum is {}", print(max, units))));
        }

        rest = tail.trim_start();
        if rest.is_empty() {
            return Ok(u64::try_from(total).unwrap_or(max));
        }
        if !rest.starts_with(|c: char| c.is_ascii_digit()) {
            return Err(ParseError(format!("invalid trailing text \"{rest}\"")));
        }
    }
}

/// Formats `value` in the largest unit that divides it exactly. `units` must be sorted in ascending order.
fn print(value: u64, units: Units) -> String {
    let fits = |(_, factor): &&(&str, u64)| value.is_multiple_of(*factor);
    let (name, factor) = units.iter().rev().find(fits).copied().unwrap_or(units[0]);
    format!("{}{name}", value / factor)
}

macro_rules! quantity {
    ($(#[$doc:meta])* $name:ident, $units:expr, $finest:literal, $max:expr, $zero:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
        pub struct $name(pub u64);

        impl $name {
            /// The maximum value.
            pub const MAX: $name = $name($max);
        }

        impl FromStr for $name {
            type Err = ParseError;

            fn from_str(text: &str) -> Result<$name, ParseError> {
                sum(text, $units, $finest, $max).map($name)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                if self.0 == 0 {
                    return f.write_str($zero);
                }
                f.write_str(&print(self.0, $units))
            }
        }
    };
}

/// Units of time and their lengths in microseconds.
const TIMES: Units = &[
    ("us", 1),
    ("ms", 1_000),
    ("s", 1_000_000),
    ("m", 60_000_000),
    ("h", 3_600_000_000),
    ("d", 86_400_000_000),
];

quantity!(
    /// A duration in microseconds.
    Span,
    TIMES,
    "a microsecond",
    3_660 * 86_400_000_000,
    "0s"
);

quantity!(
    /// A rate in bits per second.
    BitRate,
    &[
        ("bit", 1),
        ("kbit", 1_000),
        ("mbit", 1_000_000),
        ("gbit", 1_000_000_000)
    ],
    "one bit per second",
    100_000_000_000,
    "0bit"
);

quantity!(
    /// A size in bytes.
    Bytes,
    &[
        ("B", 1),
        ("kB", 1_000),
        ("KiB", 1_024),
        ("MB", 1_000_000),
        ("MiB", 1_048_576),
        ("GiB", 1_073_741_824)
    ],
    "a byte",
    1 << 40,
    "0B"
);

quantity!(
    /// A fraction in parts per million.
    Share,
    &[("ppm", 1), ("%", 10_000)],
    "a millionth",
    1_000_000,
    "0%"
);

impl Span {
    /// Returns the duration in milliseconds, rounded up.
    #[must_use]
    pub fn ms(self) -> u64 {
        self.0.div_ceil(1_000)
    }

    /// Returns the duration in seconds.
    #[must_use]
    pub fn seconds(self) -> f64 {
        self.0 as f64 / 1_000_000.0
    }

    /// Formats the duration for people, such as `350 ms` or `19.8 s`. Unlike [`fmt::Display`], this rounds.
    #[must_use]
    pub fn readable(self) -> String {
        let (value, unit) = match self.0 {
            ..1_000_000 => (self.0 as f64 / 1_000.0, "ms"),
            1_000_000..120_000_000 => (self.seconds(), "s"),
            _ => (self.seconds() / 60.0, "min"),
        };

        let decimals = if value < 10.0 { 2 } else { 1 };
        let number = format!("{value:.decimals$}");
        let number = number.trim_end_matches('0').trim_end_matches('.');
        format!("{number} {unit}")
    }
}

impl Share {
    /// Returns the fraction in thousandths, rounded up so that a non-zero fraction stays non-zero.
    #[must_use]
    pub fn permille(self) -> u32 {
        u32::try_from(self.0.div_ceil(1_000)).unwrap_or(1_000)
    }
}

/// A signed clock offset in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Offset(pub i64);

impl FromStr for Offset {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Offset, ParseError> {
        let text = text.trim();
        let (sign, rest) = match text.strip_prefix('-') {
            Some(rest) => (-1, rest),
            None => (1, text.strip_prefix('+').unwrap_or(text)),
        };
        // Sixty years is enough to move any run's clock to before 1970.
        const MAX_US: u64 = 60 * 366 * 86_400_000_000;

        let value = sum(rest, TIMES, "a microsecond", MAX_US)?;
        Ok(Offset(sign * i64::try_from(value).unwrap_or(i64::MAX)))
    }
}

impl fmt::Display for Offset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = if self.0 < 0 { '-' } else { '+' };
        let size = self.0.unsigned_abs();
        if size == 0 {
            f.write_str("+0s")
        } else {
            write!(f, "{sign}{}", print(size, TIMES))
        }
    }
}

/// A frequency, in events per second, minute or hour.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pace {
    /// Number of events per period.
    pub count: u32,
    /// Length of the period in microseconds.
    pub per_us: u64,
}

/// Periods that a frequency can be expressed in.
const PACES: Units = &[("s", 1_000_000), ("m", 60_000_000), ("h", 3_600_000_000)];

impl Pace {
    /// A frequency of zero.
    pub const NEVER: Pace = Pace {
        count: 0,
        per_us: 1_000_000,
    };

    /// Returns the interval between events, or `None` if the frequency is zero.
    #[must_use]
    pub fn interval(self) -> Option<Span> {
        (self.count > 0).then(|| Span((self.per_us / u64::from(self.count)).max(1)))
    }
}

impl PartialOrd for Pace {
    fn partial_cmp(&self, other: &Pace) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Pace {
    fn cmp(&self, other: &Pace) -> std::cmp::Ordering {
        let often = |pace: &Pace, other: &Pace| u128::from(pace.count) * u128::from(other.per_us);
        often(self, other)
            .cmp(&often(other, self))
            .then(self.per_us.cmp(&other.per_us))
    }
}

impl FromStr for Pace {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Pace, ParseError> {
        const COUNT_MAX: u32 = 100_000;

        let (count, unit) = text.split_once('/').unwrap_or((text, ""));
        let (count, scale, rest) = number(count.trim())?;
        if !rest.trim().is_empty() {
            return Err(ParseError(format!(
                "invalid trailing text \"{}\"",
                rest.trim()
            )));
        }

        if scale > 0 {
            return Err(ParseError::new(
                "the count must be an integer; use /m or /h for lower rates",
            ));
        }

        let count = u32::try_from(count)
            .ok()
            .filter(|count| *count <= COUNT_MAX)
            .ok_or_else(|| ParseError(format!("the maximum is {COUNT_MAX}")))?;
        Ok(Pace {
            count,
            per_us: factor(unit.trim(), PACES)?,
        })
    }
}

impl fmt::Display for Pace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let unit = PACES
            .iter()
            .find(|(_, per)| *per == self.per_us)
            .map_or("s", |(name, _)| *name);
        write!(f, "{}/{unit}", self.count)
    }
}

/// An inclusive range. A single value denotes a range with equal bounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Between<T> {
    /// Lower bound.
    pub low: T,
    /// Upper bound.
    pub high: T,
}

impl<T: Copy> Between<T> {
    /// Creates a range that contains only `value`.
    #[must_use]
    pub fn just(value: T) -> Between<T> {
        Between {
            low: value,
            high: value,
        }
    }
}

impl<T: Copy + Ord + FromStr<Err = ParseError>> FromStr for Between<T> {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Between<T>, ParseError> {
        let Some((low, high)) = text.split_once("..") else {
            return Ok(Between::just(text.parse()?));
        };

        let low = low.parse()?;
        let high = high.parse()?;
        if high < low {
            Err(ParseError::new("the range ends before it starts"))
        } else {
            Ok(Between { low, high })
        }
    }
}

impl<T: PartialEq + fmt::Display> fmt::Display for Between<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.low == self.high {
            write!(f, "{}", self.low)
        } else {
            write!(f, "{}..{}", self.low, self.high)
        }
    }
}
