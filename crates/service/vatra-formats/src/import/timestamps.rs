//! Lenient parsing of the timestamp notations that third-party tools produce.

use jiff::fmt::rfc2822::DateTimeParser;
use vatra_protocol::WallMs;
use vatra_protocol::time::WALL_MS_MAX;

use crate::import::json::number;

/// Unix times below this value are in seconds. In seconds, it corresponds to the year 5138.
const SECONDS_BELOW: i64 = 100_000_000_000;
/// Larger Unix times below this value are in milliseconds, and all others are in microseconds.
const MILLIS_BELOW: i64 = 100_000_000_000_000;

/// Parses an RFC 3339 or RFC 2822 timestamp, or a Unix time in seconds, milliseconds or microseconds.
///
/// Also accepts an offset without a colon (`+0000`), a space as the separator, and missing seconds, time zone (UTC is
/// assumed) or time of day (midnight is assumed). Returns `None` for 0, which means "not set", and for anything that is
/// not a time between 1970 and 9999.
#[must_use]
pub fn parse(text: &str) -> Option<WallMs> {
    let text = text.trim();
    parse_numeric(text).or_else(|| parse_rfc2822(text))
}

fn parse_rfc2822(text: &str) -> Option<WallMs> {
    let time = DateTimeParser::new()
        .relaxed_weekday(true)
        .parse_timestamp(text)
        .ok()?;
    u64::try_from(time.as_millisecond()).ok().map(WallMs)
}

fn parse_numeric(text: &str) -> Option<WallMs> {
    if let Some(at) = WallMs::parse(text) {
        return Some(at);
    }
    if let Some(unix) = number(text) {
        return from_unix(unix, text);
    }
    let (date, rest) = text.split_at_checked(10)?;
    let rest = rest.trim_start_matches(['T', 't', ' ']);
    let (clock, zone) = match rest.find(['Z', 'z', '+', '-', 'U', 'G']) {
        Some(at) => rest.split_at(at),
        None => (rest, "Z"),
    };

    let clock = clock.trim().replace(',', ".");
    let clock = match clock.matches(':').count() {
        0 if clock.is_empty() => "00:00:00".to_owned(),
        1 => format!("{clock}:00"),
        _ => clock,
    };
    let zone = match zone.as_bytes() {
        _ if !zone.is_ascii() => return None,
        b"UTC" | b"GMT" | b"z" => "Z".to_owned(),
        [b'+' | b'-', _, _] => format!("{zone}:00"),
        [b'+' | b'-', _, _, m, _] if *m != b':' => format!("{}:{}", &zone[..3], &zone[3..]),
        _ => zone.to_owned(),
    };
    WallMs::parse(&format!("{date}T{clock}{zone}"))
}

fn from_unix(unix: i64, text: &str) -> Option<WallMs> {
    let ms = match unix {
        // Eight digits in this range are a date such as 20261120.
        19_700_101..=99_991_231 if text.len() == 8 => {
            return WallMs::parse(&format!(
                "{}-{}-{}T00:00:00Z",
                &text[..4],
                &text[4..6],
                &text[6..]
            ));
        }
        ..SECONDS_BELOW => {
            let fraction = text.parse::<f64>().ok()?.fract();
            unix.checked_mul(1000)?
                .checked_add((fraction * 1000.0).round() as i64)?
        }
        SECONDS_BELOW..MILLIS_BELOW => unix,
        MILLIS_BELOW.. => unix / 1000,
    };
    u64::try_from(ms)
        .ok()
        .filter(|ms| (1..=WALL_MS_MAX).contains(ms))
        .map(WallMs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_timestamp_notations_are_parsed() {
        let cases = [
            ("2026-11-20T14:06:22Z", "2026-11-20T14:06:22.000Z"),
            (
                "2026-11-20T14:06:22.000000+0000",
                "2026-11-20T14:06:22.000Z",
            ),
            ("2026-11-20T14:06:22+02", "2026-11-20T12:06:22.000Z"),
            ("2026-11-20T14:06:22-0130", "2026-11-20T15:36:22.000Z"),
            ("2026-11-20T14:06:22.5", "2026-11-20T14:06:22.500Z"),
            ("2026-11-20 14:06:22,25", "2026-11-20T14:06:22.250Z"),
            ("2026-11-20T14:06Z", "2026-11-20T14:06:00.000Z"),
            ("2026-11-20 14:06 UTC", "2026-11-20T14:06:00.000Z"),
            (" 2026-11-20 ", "2026-11-20T00:00:00.000Z"),
            ("20261120", "2026-11-20T00:00:00.000Z"),
            ("1764576000.25", "2025-12-01T08:00:00.250Z"),
            ("1764576000", "2025-12-01T08:00:00.000Z"),
            ("1764576000000", "2025-12-01T08:00:00.000Z"),
            ("1764576000000000", "2025-12-01T08:00:00.000Z"),
            ("1.764576e9", "2025-12-01T08:00:00.000Z"),
        ];
        for (text, at) in cases {
            assert_eq!(
                parse(text).map(|at| at.to_string()).as_deref(),
                Some(at),
                "{text}"
            );
        }

        for none in [
            "",
            "0",
            "-5",
            "yesterday",
            "2026-13-01",
            "їжак їжак їжак",
            "99999999999999999999",
            "nan",
        ] {
            assert_eq!(parse(none), None, "{none}");
        }
    }
}
