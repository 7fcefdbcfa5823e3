//! The values of an event's properties.

use calcard::common::PartialDateTime;
use calcard::icalendar::{
    ICalendarComponent, ICalendarProperty as Property, ICalendarValue as Value,
};
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use vatra_protocol::WallMs;

/// A time on the wall clock of a zone.
#[derive(Clone)]
pub(super) struct LocalTime {
    pub(super) clock: DateTime,
    pub(super) zone: TimeZone,
}

impl LocalTime {
    /// Returns the instant at which the same zone shows `clock`. A skipped or repeated time follows section 3.3.5.
    pub(super) fn instant_of(&self, clock: DateTime) -> WallMs {
        let instant = self.zone.to_timestamp(clock).unwrap_or(Timestamp::MAX);
        WallMs(u64::try_from(instant.as_millisecond()).unwrap_or(0))
    }

    pub(super) fn instant(&self) -> WallMs {
        self.instant_of(self.clock)
    }
}

pub(super) fn value_of<'a>(event: &'a ICalendarComponent, name: &Property) -> Option<&'a Value> {
    event.property(name)?.values.first()
}

/// Converts a time that is in `zone` unless it is in UTC.
pub(super) fn local_time(time: &PartialDateTime, zone: Option<TimeZone>) -> Option<LocalTime> {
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

pub(super) fn is_whole_day(event: &ICalendarComponent) -> bool {
    let start = value_of(event, &Property::Dtstart).and_then(Value::as_partial_date_time);
    start.is_some_and(|time| !time.has_time())
}

/// Returns whether `event` has the Outlook status `wanted`. An invitation states that as the intended status.
pub(super) fn is_shown_as(event: &ICalendarComponent, wanted: &str) -> bool {
    const STATUSES: [&str; 2] = [
        "X-MICROSOFT-CDO-BUSYSTATUS",
        "X-MICROSOFT-CDO-INTENDEDSTATUS",
    ];

    let statuses = event.entries.iter().filter(|entry| {
        let name = entry.name.as_str();
        STATUSES.iter().any(|it| it.eq_ignore_ascii_case(name))
    });
    statuses
        .filter_map(|entry| entry.values.first()?.as_text())
        .any(|status| status.trim().eq_ignore_ascii_case(wanted))
}

pub(super) fn texts_of(event: &ICalendarComponent, name: &Property) -> String {
    let values = event.properties(name).flat_map(|entry| &entry.values);
    Vec::from_iter(values.filter_map(Value::as_text)).join(", ")
}
