//! Import of a rota from iCalendar (RFC 5545).
//!
//! `calcard` parses the file and expands recurrence rules in local time. Zones and overrides are applied here, by UID
//! and instant. A recurring shift starts and ends by the wall clock, so that a clock change leaves no hour uncovered.

mod zones;

use std::collections::{BTreeMap, BTreeSet};

use calcard::common::PartialDateTime;
use calcard::common::timezone::Tz;
use calcard::icalendar::{
    ICalendar, ICalendarComponent, ICalendarEntry, ICalendarFrequency, ICalendarParameterName,
    ICalendarProperty as Property, ICalendarStatus, ICalendarValue as Value,
};
use calcard::{Entry, Parser};
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use vatra_model::WallMs;
use vatra_model::draft::DraftError;
use vatra_model::schema::check;
use vatra_model::schema::contact_elements::Shift;
use vatra_model::schema::enums::ShiftDuty;

use self::zones::Zones;

/// Start of the ID of every imported shift.
pub const ID_PREFIX: &str = "rota-";
/// Time ahead for which shifts are returned: one year.
const HORIZON_MS: u64 = 366 * 24 * 3_600_000;
/// Maximum number of occurrences, including past ones, that are computed for one file.
const OCCURRENCES_MAX: usize = 500_000;
/// Words in a summary or category that give the duty. The rest of the summary is the person.
const DUTIES: [(&str, ShiftDuty); 7] = [
    ("backup", ShiftDuty::Backup),
    ("secondary", ShiftDuty::Backup),
    ("резерв", ShiftDuty::Backup),
    ("резервний", ShiftDuty::Backup),
    ("primary", ShiftDuty::Primary),
    ("on call", ShiftDuty::Primary),
    ("основний", ShiftDuty::Primary),
];

/// Returns the shifts that end after `now` and start within a year, in order. Times without a zone are in `zone`.
///
/// # Errors
/// Fails if the file or any of its events is invalid. The error gives the line.
pub fn read(text: &str, zone: Option<&str>, now: WallMs) -> Result<Vec<Shift>, DraftError> {
    let text = text.trim_start_matches('\u{feff}');
    let calendar = parse(text)?;
    let mut expansion = Expansion {
        zones: Zones::of(&calendar),
        default_zone: zone,
        horizon: now.plus(HORIZON_MS),
        budget: OCCURRENCES_MAX,
    };

    let lines = (1..)
        .zip(text.lines())
        .filter(|(_, line)| line.trim_end().eq_ignore_ascii_case("BEGIN:VEVENT"));
    let events = calendar
        .components
        .iter()
        .filter(|it| it.component_type.is_event());
    let mut events =
        Vec::from_iter(events.zip(lines.map(|(number, _)| number).chain(std::iter::repeat(1))));
    events.sort_by_key(|(event, _)| !event.is_recurrence_override());

    let mut overridden = BTreeMap::<_, BTreeSet<WallMs>>::new();
    let mut shifts = Vec::new();
    for (event, line) in events {
        let replaced = overridden.entry(event.uid()).or_default();
        let found = expansion
            .shifts_of(event, replaced)
            .map_err(|problem| invalid(line, &format!("the event {problem}")))?;
        shifts.extend(
            found
                .into_iter()
                .filter(|shift| shift.to > now && shift.from < expansion.horizon),
        );
    }

    shifts.sort_by_key(|shift| (shift.from, shift.duty, shift.person.clone()));
    shifts.dedup();
    for (number, shift) in shifts.iter_mut().enumerate() {
        shift.id = format!("{ID_PREFIX}{number:03}");
    }

    Ok(shifts)
}

fn parse(text: &str) -> Result<ICalendar, DraftError> {
    check_structure(text)?;

    let mut parser = Parser::new(text);
    match (parser.entry(), parser.entry()) {
        (Entry::ICalendar(calendar), Entry::Eof) => Ok(calendar),
        _ => Err(invalid(1, "the file is not exactly one calendar")),
    }
}

/// Checks that every line is a property and that every component ends.
///
/// The lenient parser skips such errors, which could drop shifts, and the strict one rejects every event.
fn check_structure(text: &str) -> Result<(), DraftError> {
    let mut open = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        if line.is_empty() || line.starts_with([' ', '\t']) {
            continue;
        }
        let Some((name, value)) = line.trim_end().split_once([':', ';']) else {
            return Err(invalid(number, "it is not a property"));
        };

        if name.eq_ignore_ascii_case("BEGIN") {
            open.push((number, value));
        } else if name.eq_ignore_ascii_case("END")
            && open
                .pop()
                .is_none_or(|(_, begun)| !begun.eq_ignore_ascii_case(value))
        {
            return Err(invalid(number, "this END does not match the last BEGIN"));
        }
    }

    match open.pop() {
        Some((number, _)) => Err(invalid(number, "this BEGIN has no END")),
        None => Ok(()),
    }
}

fn invalid(line: usize, problem: &str) -> DraftError {
    DraftError::new(
        "text",
        format!("is invalid at line {line}: {problem}"),
        "correct the calendar and export it again",
    )
}

/// A time on the wall clock of a zone.
#[derive(Clone)]
struct LocalTime {
    clock: DateTime,
    zone: TimeZone,
}

impl LocalTime {
    /// Returns the instant at which the same zone shows `clock`. A skipped or repeated time follows section 3.3.5.
    fn instant_of(&self, clock: DateTime) -> WallMs {
        let instant = self.zone.to_timestamp(clock).unwrap_or(Timestamp::MAX);
        WallMs(u64::try_from(instant.as_millisecond()).unwrap_or(0))
    }

    fn instant(&self) -> WallMs {
        self.instant_of(self.clock)
    }
}

struct Expansion<'a> {
    zones: Zones<'a>,
    default_zone: Option<&'a str>,
    horizon: WallMs,
    /// The number of occurrences that may still be computed.
    budget: usize,
}

impl Expansion<'_> {
    /// Expands one event. An override adds its original start to `replaced`, and a series omits those.
    fn shifts_of(
        &mut self,
        event: &ICalendarComponent,
        replaced: &mut BTreeSet<WallMs>,
    ) -> Result<Vec<Shift>, String> {
        let mut excluded = BTreeSet::from_iter(
            self.times(event, &Property::Exdate)?
                .iter()
                .map(LocalTime::instant),
        );
        match event.property(&Property::RecurrenceId) {
            Some(id) if id.has_parameter(&ICalendarParameterName::Range) => {
                return Err("uses RANGE, which is not supported".to_owned());
            }
            Some(_) => replaced.extend(
                self.times(event, &Property::RecurrenceId)?
                    .iter()
                    .map(LocalTime::instant),
            ),
            None => excluded.extend(replaced.iter()),
        }
        if event.status() == Some(&ICalendarStatus::Cancelled) {
            return Ok(Vec::new());
        }

        let first = self
            .times(event, &Property::Dtstart)?
            .pop()
            .ok_or("has no DTSTART")?;
        let length = self.length(event, &first)?;
        let (person, duty) = person_of(event)?;

        let mut starts = self.times(event, &Property::Rdate)?;
        starts.extend(self.recurrences(event, &first)?);
        starts.push(first);
        starts.retain(|start| excluded.insert(start.instant()));

        let shift = |start: LocalTime| Shift {
            id: String::new(),
            person: person.clone(),
            from: start.instant(),
            to: start.instant_of(start.clock.saturating_add(length)),
            duty: Some(duty),
            note: None,
        };
        Ok(starts.into_iter().map(shift).collect())
    }

    /// Returns the length of an event on the wall clock of its start.
    fn length(
        &self,
        event: &ICalendarComponent,
        start: &LocalTime,
    ) -> Result<SignedDuration, String> {
        let is_whole_day = value_of(event, &Property::Dtstart)
            .and_then(Value::as_partial_date_time)
            .is_some_and(|time| !time.has_time());
        let length = match (
            self.times(event, &Property::Dtend)?.pop(),
            value_of(event, &Property::Duration),
        ) {
            (Some(end), _) => {
                let end = end
                    .zone
                    .to_timestamp(end.clock)
                    .map_err(|_| "has an invalid DTEND")?;
                start.zone.to_datetime(end).duration_since(start.clock)
            }
            (None, Some(Value::Duration(duration))) => {
                SignedDuration::from_secs(duration.as_seconds())
            }
            (None, None) if is_whole_day => SignedDuration::from_hours(24),
            (None, _) => return Err("has no valid DTEND or DURATION".to_owned()),
        };

        if !length.is_positive() {
            return Err("does not end after its start".to_owned());
        }
        Ok(length)
    }

    /// Returns the starts that the rule of `event` yields, at least up to the horizon.
    fn recurrences(
        &mut self,
        event: &ICalendarComponent,
        first: &LocalTime,
    ) -> Result<Vec<LocalTime>, String> {
        const INVALID: &str = "has an invalid RRULE";

        let mut rule = match value_of(event, &Property::Rrule) {
            Some(Value::RecurrenceRule(rule)) => rule.clone(),
            Some(_) => return Err(INVALID.to_owned()),
            None => return Ok(Vec::new()),
        };
        if matches!(
            rule.freq,
            ICalendarFrequency::Minutely | ICalendarFrequency::Secondly
        ) || rule.bysecond.len() > 1
            || rule.byminute.len() > 1
        {
            return Err("recurs more often than hourly".to_owned());
        }

        // The expansion is in local time, but this limit is usually in UTC.
        let mut last = self.horizon;
        if let Some(mut until) = rule.until.take() {
            until.hour.get_or_insert(23);
            until.minute.get_or_insert(59);
            last = last.min(
                local_time(&until, Some(first.zone.clone()))
                    .ok_or(INVALID)?
                    .instant(),
            );
        }

        let start = value_of(event, &Property::Dtstart)
            .cloned()
            .ok_or(INVALID)?;
        let entries = [
            (Property::Dtstart, start),
            (Property::Rrule, Value::RecurrenceRule(rule)),
        ]
        .map(|(name, value)| ICalendarEntry {
            name,
            params: Vec::new(),
            values: vec![value],
        });
        let series = ICalendar {
            components: vec![ICalendarComponent {
                component_type: event.component_type.clone(),
                entries: entries.into(),
                component_ids: Vec::new(),
            }],
        };

        let mut limit = 512;
        loop {
            self.budget = self
                .budget
                .checked_sub(limit)
                .ok_or("makes the calendar recur too often")?;
            let expanded = series.expand_dates(Tz::UTC, limit);
            if !expanded.errors.is_empty() {
                return Err(INVALID.to_owned());
            }

            let clocks = expanded
                .events
                .iter()
                .filter_map(|it| Timestamp::from_second(it.start.timestamp()).ok());
            let starts = clocks.map(|clock| LocalTime {
                clock: TimeZone::UTC.to_datetime(clock),
                zone: first.zone.clone(),
            });
            let starts = Vec::from_iter(starts.take_while(|start| start.instant() <= last));
            if starts.len() < limit {
                return Ok(starts);
            }

            limit *= 4;
        }
    }

    /// Returns all values of the properties `name`.
    fn times(&self, event: &ICalendarComponent, name: &Property) -> Result<Vec<LocalTime>, String> {
        let mut times = Vec::new();
        for entry in event.properties(name) {
            let zone = match entry.tz_id().or(self.default_zone) {
                Some(id) => Some(
                    self.zones
                        .get(id)
                        .ok_or_else(|| format!("has the unknown time zone {id:.60}"))?,
                ),
                None => None,
            };

            for value in &entry.values {
                let time = value.as_partial_date_time();
                if zone.is_none() && time.is_some_and(|time| time.tz_hour.is_none()) {
                    return Err("has a time without a zone, and the contact has no tz".to_owned());
                }

                let time = time.and_then(|time| local_time(time, zone.clone()));
                times.push(time.ok_or_else(|| format!("has an invalid {}", name.as_str()))?);
            }
        }

        Ok(times)
    }
}

fn value_of<'a>(event: &'a ICalendarComponent, name: &Property) -> Option<&'a Value> {
    event.property(name)?.values.first()
}

/// Converts a time that is in `zone` unless it is in UTC.
fn local_time(time: &PartialDateTime, zone: Option<TimeZone>) -> Option<LocalTime> {
    let parsed = time.to_date_time()?;
    let zone = match parsed.offset {
        Some(offset) => {
            TimeZone::fixed(jiff::tz::Offset::from_seconds(offset.local_minus_utc()).ok()?)
        }
        None => zone?,
    };

    let clock = Timestamp::from_second(parsed.date_time.and_utc().timestamp()).ok()?;
    Some(LocalTime {
        clock: TimeZone::UTC.to_datetime(clock),
        zone,
    })
}

/// Reads a summary such as `Olena Koval`, `Backup: Olena Koval` or `On Call - Olena Koval - Secondary`.
fn person_of(event: &ICalendarComponent) -> Result<(String, ShiftDuty), String> {
    let duty_in = |text: &str| {
        let words = format!(" {} ", text.to_lowercase().replace(['-', '_', ','], " "));
        DUTIES
            .iter()
            .find(|(word, _)| words.contains(&format!(" {word} ")))
            .map(|(_, duty)| *duty)
    };

    let summary = value_of(event, &Property::Summary)
        .and_then(Value::as_text)
        .unwrap_or_default();
    let parts = summary
        .split(" - ")
        .flat_map(|part| part.split([':', '(', ')', '[', ']', '–', '—']));
    let parts = Vec::from_iter(parts.map(str::trim).filter(|part| !part.is_empty()));
    let person = match parts.iter().find(|part| duty_in(part).is_none()) {
        Some(name) => (*name).to_owned(),
        None => {
            let words = summary
                .split([' ', ','])
                .filter(|word| !word.is_empty() && duty_in(word).is_none());
            Vec::from_iter(words).join(" ")
        }
    };
    check::line("", &person).map_err(|_| "names nobody in its SUMMARY")?;

    let categories = event
        .properties(&Property::Categories)
        .flat_map(|entry| &entry.values)
        .filter_map(Value::as_text);
    let duty = categories
        .chain(parts.iter().copied())
        .filter_map(duty_in)
        .max();
    Ok((person, duty.unwrap_or(ShiftDuty::Primary)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads events whose lines are separated by `|`, at 20:00 UTC on the evening before the clocks go back.
    fn rota(events: &[&str]) -> Result<Vec<String>, String> {
        let events = String::from_iter(
            events
                .iter()
                .map(|event| format!("BEGIN:VEVENT|{event}|END:VEVENT|")),
        );
        let text =
            format!("BEGIN:VCALENDAR|VERSION:2.0|{events}END:VCALENDAR|").replace('|', "\r\n");
        let now = crate::import::timestamps::parse("2026-10-24T20:00:00Z").unwrap();

        let shifts = read(&text, None, now).map_err(|error| error.problem)?;
        let describe = |shift: &Shift| {
            format!(
                "{} {}h {} {}",
                &shift.from.to_string()[8..13],
                (shift.to.0 - shift.from.0) / 3_600_000,
                shift.duty.unwrap(),
                shift.person
            )
        };
        Ok(shifts.iter().map(describe).collect())
    }

    const NIGHTS: &str = "UID:a|SUMMARY:Ada|DTSTART;TZID=Europe/Vilnius:20261024T200000|\
        DTEND;TZID=Europe/Vilnius:20261025T080000|RRULE:FREQ=DAILY;UNTIL=20261026T180000Z";

    #[test]
    fn shifts_follow_the_wall_clock() {
        let expected = [
            "24T17 13h primary Ada",
            "25T18 12h primary Ada",
            "26T18 12h primary Ada",
        ];
        let old_series = NIGHTS.replace(":2026", ":2020");
        let from_outlook = NIGHTS.replace("Europe/Vilnius", "FLE Standard Time");
        for event in [NIGHTS, &old_series, &from_outlook] {
            assert_eq!(rota(&[event]).unwrap(), expected);
        }
    }

    #[test]
    fn zone_with_a_display_name_follows_its_definition() {
        let text = "BEGIN:VCALENDAR|BEGIN:VTIMEZONE|TZID:(UTC+02:00) Kyiv\\, Riga|\
            BEGIN:STANDARD|DTSTART:16010101T040000|TZOFFSETFROM:+0300|TZOFFSETTO:+0200|\
            RRULE:FREQ=YEARLY;BYDAY=-1SU;BYMONTH=10|END:STANDARD|\
            BEGIN:DAYLIGHT|DTSTART:16010101T030000|TZOFFSETFROM:+0200|TZOFFSETTO:+0300|\
            RRULE:FREQ=YEARLY;BYDAY=-1SU;BYMONTH=3|END:DAYLIGHT|END:VTIMEZONE|\
            BEGIN:VEVENT|SUMMARY:Ada|DURATION:PT12H|\
            DTSTART;TZID=\"(UTC+02:00) Kyiv, Riga\":20261024T200000|END:VEVENT|END:VCALENDAR|";
        let at = |text| crate::import::timestamps::parse(text).unwrap();

        // Outlook does not always escape the comma.
        for text in [text, &text.replace('\\', "")] {
            let shifts =
                read(&text.replace('|', "\r\n"), None, at("2026-10-01T00:00:00Z")).unwrap();
            assert_eq!(shifts[0].from, at("2026-10-24T17:00:00Z"));
            assert_eq!(shifts[0].to, at("2026-10-25T06:00:00Z"));
        }
    }

    #[test]
    fn duty_is_separated_from_the_name() {
        for summary in [
            "On Call - Bo Li - soc-secondary",
            "Backup Bo Li",
            "Bo Li\\, backup",
        ] {
            let shifts = rota(&[&NIGHTS.replace("Ada", summary)]).unwrap();
            assert_eq!(shifts[0], "24T17 13h backup Bo Li");
        }
    }

    #[test]
    fn overrides_apply_to_their_own_series_by_instant() {
        let backup = NIGHTS.replace(
            "a|SUMMARY:Ada",
            "b|SUMMARY:Backup: Bo|EXDATE:20261024T170000Z",
        );
        let swapped = "UID:a|SEQUENCE:2|RECURRENCE-ID:20261025T180000Z|SUMMARY:Cy|DTSTART:20261025T180000Z|DURATION:PT12H";
        let cancelled = "UID:a|RECURRENCE-ID:20261026T180000Z|STATUS:CANCELLED";
        let moved_away = "UID:b|RECURRENCE-ID:20261026T180000Z|SUMMARY:Bo|DTSTART:20260101T180000Z|DURATION:PT12H";
        assert_eq!(
            rota(&[&backup, NIGHTS, swapped, cancelled, moved_away]).unwrap(),
            [
                "24T17 13h primary Ada",
                "25T18 12h primary Cy",
                "25T18 12h backup Bo"
            ]
        );
    }

    #[test]
    fn invalid_event_is_reported_by_line() {
        for (old, new) in [
            ("Europe/Vilnius", "Nowhere"),
            (";TZID=Europe/Vilnius", ""),
            ("DAILY", "OFTEN"),
            ("25T08", "24T08"),
            ("1024T", "1324T"),
            ("SUMMARY:Ada|", ""),
        ] {
            let problem = rota(&[NIGHTS, &NIGHTS.replace(old, new)]).unwrap_err();
            assert!(problem.contains("line 10"), "{old}: {problem}");
        }
        assert!(read("BEGIN:VCALENDAR\r\nVERSION:2.0\r\n", None, WallMs(0)).is_err());
    }
}
