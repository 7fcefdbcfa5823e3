//! Dates and times of day, as spreadsheets and people write them.
//!
//! With dots, the day comes first. With slashes or hyphens, either the day or the month can, so the order is decided for
//! whole columns.

use std::sync::LazyLock;

use jiff::civil::{Date, DateTime, Time, date};
use jiff::tz::{Offset, TimeZone};
use jiff::{SignedDuration, Span};
use regex::Regex;
use vatra_protocol::WallMs;

use crate::import::timestamps;

/// The day before that with the serial number 1, once Excel's 29 February 1900 is allowed for.
const SERIAL_EPOCH: Date = date(1899, 12, 30);
/// The serial numbers from 1970 to 2099. A smaller number, such as 2019, is no date.
const SERIALS: std::ops::Range<f64> = 25_569.0..73_051.0;
/// Smaller numbers are not Unix times, which they would be before March 1973. They can be dates such as 20190314.
const UNIX_MIN: f64 = 19_700_101.0;
const SECONDS_PER_DAY: f64 = 86_400.0;

/// The starts of the names of each month in English, Ukrainian, Polish and Lithuanian.
const MONTHS: [&[&str]; 12] = [
    &["jan", "січ", "sty", "sau"],
    &["feb", "лют", "lut", "vas"],
    &["mar", "бер", "kov"],
    &["apr", "кві", "kwi", "bal"],
    &["may", "тра", "maj", "geg"],
    &["jun", "чер", "cze", "bir"],
    &["jul", "лип", "lip", "lie"],
    &["aug", "серп", "sie", "rugp"],
    &["sep", "вер", "wrz", "rugs"],
    &["oct", "жов", "paź", "spa"],
    &["nov", "лис", "lis", "lap"],
    &["dec", "гру", "gru"],
];

/// A time of day at the end of a cell, with an optional zone.
static CLOCK: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r"(?x) (?:^|[\st,]) (?<hour>[0-9]{1,2}) : (?<minute>[0-9]{2}) (?: : (?<second>[0-9]{2}) (?:[.,][0-9]+)? )?
        \s* (?<half>am|pm)? \s* (?<utc>z|utc|gmt)? (?: (?<sign>[+-]) (?<hours>[0-9]{1,2}) :? (?<minutes>[0-9]{2})? )? $";
    Regex::new(pattern).expect("the pattern is valid")
});

/// The order of two numbers that precede a year.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::import) enum Order {
    DayFirst,
    MonthFirst,
}

/// What a cell says about a time. It has a day, a time of day, or both.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::import) struct When {
    pub(in crate::import) day: Option<Date>,
    /// Time since midnight on the wall clock. `24:00` is the end of the day.
    pub(in crate::import) clock: Option<SignedDuration>,
    pub(in crate::import) offset: Option<Offset>,
}

impl When {
    /// Returns the time on the wall clock. A day alone stands for its start.
    pub(in crate::import) fn local(&self) -> Option<DateTime> {
        let midnight = self.day?.to_datetime(Time::midnight());
        midnight.checked_add(self.clock.unwrap_or_default()).ok()
    }

    /// Returns the instant, in `zone` unless the cell has an offset. Times before 1970 become 0.
    pub(in crate::import) fn instant(&self, zone: &TimeZone) -> Option<WallMs> {
        let zone = self.offset.map_or_else(|| zone.clone(), TimeZone::fixed);
        let instant = zone.to_timestamp(self.local()?).ok()?;
        Some(WallMs(u64::try_from(instant.as_millisecond()).unwrap_or(0)))
    }
}

/// Parses a date with an optional time, which is in UTC unless it has an offset. Also accepts the notations of programs.
pub(in crate::import) fn instant(cell: &str, order: Option<Order>) -> Option<WallMs> {
    let is_small_number = cell.parse::<f64>().is_ok_and(|number| number < UNIX_MIN);
    if !is_small_number && let Some(at) = timestamps::parse(cell) {
        return Some(at);
    }

    // The day is enough to age a value, so a time of day in another notation, such as `10.00 EET`, is passed over.
    let words = Vec::from_iter(cell.split_whitespace());
    let without_clock =
        Vec::from_iter(words.iter().copied().filter(|word| !word.contains(':'))).join(" ");
    let first_word = words
        .first()
        .copied()
        .filter(|word| word.contains(['.', '/', '-']))
        .unwrap_or_default();

    let mut texts = [cell, &without_clock, first_word].into_iter();
    texts.find_map(|text| parse(text, order)?.instant(&TimeZone::UTC))
}

/// Parses a date, a time of day, or both. Returns `None` if the cell is invalid, or needs an `order` and has none.
pub(in crate::import) fn parse(cell: &str, order: Option<Order>) -> Option<When> {
    if let Some(when) = from_serial(cell) {
        return Some(when);
    }

    let cell = cell.to_lowercase();
    let (day, mut when) = split_clock(&cell)?;
    if day.is_empty() {
        // `08:00-20:00` is two times, and not one with an offset.
        return (when.clock.is_some() && !cell.contains('-')).then_some(when);
    }

    when.day = match (readings(day), order) {
        ([day_first, _], Some(Order::DayFirst)) => day_first,
        ([_, month_first], Some(Order::MonthFirst)) => month_first,
        ([Some(one), Some(other)], None) if one != other => None,
        ([day_first, month_first], None) => day_first.or(month_first),
    };
    when.day.map(|_| when)
}

/// Returns the order of day and month that `cells` show, or `None` if none of them depends on it.
///
/// Fails with the key of a cell that allows both orders, if the other cells show neither or both.
pub(super) fn order_of<'a, K>(
    cells: impl Iterator<Item = (K, &'a str)>,
) -> Result<Option<Order>, K> {
    let mut ambiguous = None;
    let mut has_day_first = false;
    let mut has_month_first = false;
    for (key, cell) in cells {
        // Most programs write the year first.
        if cell.bytes().take(4).all(|byte| byte.is_ascii_digit()) {
            continue;
        }

        let cell = cell.to_lowercase();
        match split_clock(&cell).map(|(day, _)| readings(day)) {
            Some([Some(one), Some(other)]) if one != other => ambiguous = ambiguous.or(Some(key)),
            Some([Some(_), None]) => has_day_first = true,
            Some([None, Some(_)]) => has_month_first = true,
            _ => {}
        }
    }

    match (has_day_first, has_month_first) {
        (true, false) => Ok(Some(Order::DayFirst)),
        (false, true) => Ok(Some(Order::MonthFirst)),
        _ => ambiguous.map_or(Ok(None), Err),
    }
}

/// Parses the number of days that a spreadsheet shows for a cell that has lost its format.
fn from_serial(cell: &str) -> Option<When> {
    let serial = cell.replace(',', ".").parse::<f64>().ok()?;
    let clock = SignedDuration::from_secs((serial.fract() * SECONDS_PER_DAY).round() as i64);
    if !SERIALS.contains(&serial) {
        return None;
    }

    Some(When {
        day: SERIAL_EPOCH
            .checked_add(Span::new().days(serial as i64))
            .ok(),
        clock: Some(clock).filter(|clock| !clock.is_zero()),
        offset: None,
    })
}

/// Splits a lower-case `cell` into the text of its day and its time of day. Returns `None` if that time is invalid.
fn split_clock(cell: &str) -> Option<(&str, When)> {
    let Some(parts) = CLOCK.captures(cell) else {
        return Some((cell, When::default()));
    };
    let number = |name: &str| {
        parts
            .name(name)
            .and_then(|digits| digits.as_str().parse::<i32>().ok())
            .unwrap_or(0)
    };
    let text = |name: &str| parts.name(name).map(|part| part.as_str());

    let hour = match (text("half"), number("hour")) {
        (Some("am"), hour @ 1..=12) => hour % 12,
        (Some(_), hour @ 1..=12) => hour % 12 + 12,
        (Some(_), _) => return None,
        (None, hour) => hour,
    };
    let seconds = hour * 3600 + number("minute") * 60 + number("second");
    if number("minute") > 59 || number("second") > 59 || seconds > 24 * 3600 {
        return None;
    }

    let shift = number("hours") * 3600 + number("minutes") * 60;
    let offset = match (text("sign"), text("utc")) {
        (Some("-"), _) => Some(Offset::from_seconds(-shift).ok()?),
        (None, None) => None,
        _ => Some(Offset::from_seconds(shift).ok()?),
    };

    let when = When {
        day: None,
        clock: Some(SignedDuration::from_secs(seconds.into())),
        offset,
    };
    Some((cell[..parts.get_match().start()].trim(), when))
}

/// Returns the date in lower-case `text` if the day comes first, and if the month does. They are equal if the spelling
/// leaves no choice.
fn readings(text: &str) -> [Option<Date>; 2] {
    let mut numbers = Vec::new();
    let mut month = None;
    for word in text
        .split(|c: char| !c.is_alphanumeric())
        .filter(|word| !word.is_empty())
    {
        // A year can have its abbreviation attached, as in "2019р.".
        let digits = word.trim_end_matches(char::is_alphabetic);
        if !digits.is_empty() {
            numbers.push(digits);
        } else if let Some(named) = month_named(word) {
            month = Some(named);
        } else if !is_filler(word) {
            return [None; 2];
        }
    }

    let date = |year: &str, month: &str, day: &str| {
        let century = match year.len() {
            4 => 0,
            2 => 2000,
            _ => return None,
        };
        Date::new(
            century + year.parse::<i16>().ok()?,
            month.parse().ok()?,
            day.parse().ok()?,
        )
        .ok()
    };
    match (&numbers[..], month.map(|month| month.to_string())) {
        (&[year, day], Some(month)) if year.len() == 4 => [date(year, &month, day); 2],
        (&[day, year], Some(month)) => [date(year, &month, day); 2],
        (&[year, month, day], None) if year.len() == 4 => [date(year, month, day); 2],
        (&[first, second, year], None)
            if text.contains('/') || (text.contains('-') && year.len() == 4) =>
        {
            [date(year, second, first), date(year, first, second)]
        }
        (&[day, month, year], None) if text.contains('.') => [date(year, month, day); 2],
        _ => [None; 2],
    }
}

fn month_named(word: &str) -> Option<usize> {
    // The short form of the Ukrainian August is also the start of Wednesday.
    let word = if word == "сер" { "серп" } else { word };
    let index = MONTHS
        .iter()
        .position(|starts| starts.iter().any(|start| word.starts_with(start)))?;
    Some(index + 1)
}

/// Returns whether `word` adds nothing to a date: a day of the week, or a word or abbreviation for "year" or "day".
fn is_filler(word: &str) -> bool {
    const STARTS: [&str; 17] = [
        "mon",
        "tue",
        "wed",
        "thu",
        "fri",
        "sat",
        "sun",
        "понеділ",
        "вівтор",
        "серед",
        "четвер",
        "ятниц",
        "пʼятниц",
        "субот",
        "неділ",
        "року",
        "roku",
    ];
    word.chars().count() <= 2 || STARTS.iter().any(|start| word.starts_with(start))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spellings_of_spreadsheets_are_read() {
        for (cell, expected) in [
            ("14.03.2019", "2019-03-14T00:00"),
            ("01.02.19 8:05", "2019-02-01T08:05"),
            ("14.03.2019 р.", "2019-03-14T00:00"),
            ("чт, 14 березня 2019", "2019-03-14T00:00"),
            ("2019 m. kovo 14 d.", "2019-03-14T00:00"),
            ("3/14/2019 12:05:09 AM", "2019-03-14T00:05"),
            ("14/3/19 2:05 pm", "2019-03-14T14:05"),
            ("2019/3/4", "2019-03-04T00:00"),
            ("2019.03.14 24:00", "2019-03-15T00:00"),
            ("14-Mar-19", "2019-03-14T00:00"),
            ("Thursday, March 14th, 2019", "2019-03-14T00:00"),
            ("14.03.2019 10:00 UTC+2", "2019-03-14T08:00"),
            ("Thu Mar 14 10:00:00 2019", "2019-03-14T00:00"),
            ("14.03.2019 10.00 EET", "2019-03-14T00:00"),
            ("43538", "2019-03-14T00:00"),
            ("43538,75", "2019-03-14T18:00"),
            ("20190314", "2019-03-14T00:00"),
            ("1552521600", "2019-03-14T00:00"),
        ] {
            let read = instant(cell, None).map(|at| at.to_string());
            assert_eq!(
                read.as_deref().map(|at| &at[..16]),
                Some(expected),
                "{cell}"
            );
        }

        for cell in [
            "2019",
            "10:00",
            "14.03",
            "31.02.2019",
            "03.14.2019",
            "19-03-14",
            "01/02/2019",
            "after 14.03.2019",
        ] {
            assert_eq!(instant(cell, None), None, "{cell}");
        }
    }

    #[test]
    fn order_is_decided_for_a_whole_column() {
        let order = |cells: &[&str]| order_of(cells.iter().copied().enumerate());

        assert_eq!(
            order(&["01/02/2019", "14/03/2019"]),
            Ok(Some(Order::DayFirst))
        );
        assert_eq!(
            order(&["01/02/2019", "3/14/2019 10:00"]),
            Ok(Some(Order::MonthFirst))
        );
        assert_eq!(order(&["2019-02-01", "01.02.2019", "05/05/2019"]), Ok(None));
        assert_eq!(order(&["14.03.2019", "01/02/2019"]), Err(1));
        assert_eq!(order(&["14/03/2019", "03/14/2019", "01/02/2019"]), Err(2));
    }
}
