//! Expansion of an event into its occurrences.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use calcard::common::timezone::Tz;
use calcard::icalendar::{
    ICalendar, ICalendarComponent, ICalendarEntry, ICalendarFrequency, ICalendarParameterName,
    ICalendarProperty as Property, ICalendarStatus, ICalendarValue as Value,
};
use jiff::civil::{DateTime, Time};
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use vatra_protocol::WallMs;

use super::Event;
use super::properties::{LocalTime, is_shown_as, is_whole_day, local_time, texts_of, value_of};
use super::zones::Zones;

/// Maximum number of occurrences, including past ones, that the rules of one file yield. Each month that a rule is searched
/// counts as one more.
pub(super) const OCCURRENCES_MAX: usize = 500_000;
/// Cost of a rule that stops matching without an end, such as one for 30 February. `calcard` checks `UNTIL` only at a match,
/// so nothing stops its search at the horizon.
pub(super) const UNMATCHED_RULE_COST: usize = OCCURRENCES_MAX / 20;
const MONTH_SECONDS: u64 = 30 * 24 * 3_600;
/// Maximum difference between our midnight and that of the organiser of an all-day series.
const MIDNIGHT_TOLERANCE_MS: u64 = 12 * 3_600_000;

/// The original starts of occurrences that are overridden or deleted.
#[derive(Default)]
pub(super) struct Omissions {
    /// The instants of those that are not at midnight.
    by_time: BTreeSet<WallMs>,
    /// The instants of those at midnight.
    midnights: BTreeSet<WallMs>,
    /// The same midnights on the wall clock, each of its own zone.
    days: BTreeSet<DateTime>,
}

impl Omissions {
    fn extend(&mut self, times: Vec<LocalTime>) {
        for time in times {
            if time.clock.time() == Time::midnight() {
                self.midnights.insert(time.instant());
                self.days.insert(time.clock);
            } else {
                self.by_time.insert(time.instant());
            }
        }
    }

    /// Returns whether the occurrence of a series with whole days, or of one with times, at `start` is omitted.
    fn contains(&self, start: &LocalTime, has_whole_days: bool) -> bool {
        let instant = start.instant();

        // Exchange names a day of an all-day series by its midnight in a zone that need not be ours.
        let is_named_by_midnight = if has_whole_days {
            self.days.contains(&start.clock)
        } else {
            self.midnights.contains(&instant)
        };
        is_named_by_midnight || self.by_time.contains(&instant)
    }
}

pub(super) struct Expansion<'a> {
    pub(super) zones: Zones<'a>,
    pub(super) default_zone: Option<&'a str>,
    pub(super) horizon: WallMs,
    /// The number of occurrences that may still be computed.
    pub(super) budget: usize,
    /// The latest time that can name an occurrence of each expanded series, by `UID`.
    pub(super) last_starts: BTreeMap<String, WallMs>,
}

impl Expansion<'_> {
    /// Returns the `UID` of an event and, for an override, the original start of its occurrence.
    pub(super) fn identity<'e>(
        &self,
        event: &'e ICalendarComponent,
    ) -> Option<(&'e str, Option<WallMs>)> {
        let original = self.times(event, &Property::RecurrenceId).ok()?.pop();
        Some((event.uid()?, original.map(|time| time.instant())))
    }

    /// Expands one event. An override adds its original start to `replaced`, and a series omits those.
    pub(super) fn expand(
        &mut self,
        event: &ICalendarComponent,
        line: usize,
        replaced: &mut Omissions,
    ) -> Result<Vec<Event>, String> {
        let mut deleted = Omissions::default();
        match event.property(&Property::RecurrenceId) {
            Some(id) if id.has_parameter(&ICalendarParameterName::Range) => {
                return Err("uses RANGE, which is not supported".to_owned());
            }
            Some(_) => replaced.extend(self.times(event, &Property::RecurrenceId)?),
            None => deleted.extend(self.times(event, &Property::Exdate)?),
        }
        if event.status() == Some(&ICalendarStatus::Cancelled) {
            return Ok(Vec::new());
        }

        let first = self
            .times(event, &Property::Dtstart)?
            .pop()
            .ok_or("has no DTSTART")?;
        let length = self.length(event, &first)?;

        // An override is one occurrence, even if it has a copy of the rule of its series.
        let mut starts = Vec::new();
        if !event.is_recurrence_override() {
            starts = self.times(event, &Property::Rdate)?;
            starts.extend(self.recurrences(event, &first)?);
        }
        starts.push(first);
        self.record_last_start(event, &starts);

        if !event.is_recurrence_override() {
            let has_whole_days = is_whole_day(event);
            let mut seen = BTreeSet::new();
            starts.retain(|start| {
                !deleted.contains(start, has_whole_days)
                    && !replaced.contains(start, has_whole_days)
                    && seen.insert(start.instant())
            });
        }

        let title = Arc::<str>::from(texts_of(event, &Property::Summary));
        let categories = Arc::<str>::from(texts_of(event, &Property::Categories));
        let is_out_of_office = is_shown_as(event, "OOF");
        let occurrence = |start: LocalTime| Event {
            from: start.instant(),
            to: start.instant_of(start.clock.saturating_add(length)),
            title: title.clone(),
            categories: categories.clone(),
            is_out_of_office,
            line,
        };
        Ok(starts.into_iter().map(occurrence).collect())
    }

    fn record_last_start(&mut self, event: &ICalendarComponent, starts: &[LocalTime]) {
        let Some((uid, None)) = self.identity(event) else {
            return;
        };

        let tolerance_ms = if is_whole_day(event) {
            MIDNIGHT_TOLERANCE_MS
        } else {
            0
        };
        let last = self.last_starts.entry(uid.to_owned()).or_insert(WallMs(0));
        for start in starts {
            *last = start.instant().plus(tolerance_ms).max(*last);
        }
    }

    /// Returns the length of an event on the wall clock of its start.
    fn length(
        &self,
        event: &ICalendarComponent,
        start: &LocalTime,
    ) -> Result<SignedDuration, String> {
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
            (None, None) if is_whole_day(event) => SignedDuration::from_hours(24),
            // Section 3.6.1 allows this, for example for a reminder.
            (None, None) => SignedDuration::ZERO,
            (None, Some(_)) => return Err("has an invalid DURATION".to_owned()),
        };

        if length.is_negative() {
            return Err("ends before its start".to_owned());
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
            let is_midnight_elsewhere = is_whole_day(event) && until.second == Some(0);
            until.hour.get_or_insert(23);
            until.minute.get_or_insert(59);
            let until = local_time(&until, Some(first.zone.clone())).ok_or(INVALID)?;

            // Exchange ends an all-day series at the midnight of its last day, in a zone that need not be ours.
            let tolerance_ms = if is_midnight_elsewhere {
                MIDNIGHT_TOLERANCE_MS
            } else {
                0
            };
            last = last.min(until.instant().plus(tolerance_ms));
        }

        let count = rule.count.map(|count| count as usize);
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

        // `calcard` cannot continue an expansion. With a growing limit, the repetitions cost a constant factor.
        let mut limit = 4;
        loop {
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

            let found = expanded.events.len();
            if found < limit && count != Some(found) {
                self.charge(
                    UNMATCHED_RULE_COST,
                    "has an RRULE that never matches, like too many others",
                )?;
            }

            if starts.len() < limit || starts.len() > self.budget {
                let searched_until = expanded.events.last().map(|it| it.start.timestamp());
                let begin = (first.instant().0 / 1_000).cast_signed();
                let months = searched_until.map_or(0, |end| end.abs_diff(begin)) / MONTH_SECONDS;

                let problem = format!(
                    "takes the calendar beyond {OCCURRENCES_MAX} occurrences, including past ones"
                );
                self.charge(starts.len() + months as usize, &problem)?;
                return Ok(starts);
            }

            limit = (4 * limit).min(self.budget + 1);
        }
    }

    /// Takes `cost` from the budget. Fails with `problem` if less is left.
    fn charge(&mut self, cost: usize, problem: &str) -> Result<(), String> {
        self.budget = self.budget.checked_sub(cost).ok_or(problem)?;
        Ok(())
    }

    /// Returns all values of the properties `name`.
    pub(super) fn times(
        &self,
        event: &ICalendarComponent,
        name: &Property,
    ) -> Result<Vec<LocalTime>, String> {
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
