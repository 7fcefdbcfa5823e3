//! The time zones of a calendar (RFC 5545, section 3.6.5).

use std::collections::{BTreeMap, BTreeSet};

use calcard::icalendar::timezone::TzResolver;
use calcard::icalendar::{
    ICalendar, ICalendarComponent, ICalendarComponentType as ComponentType,
    ICalendarProperty as Property, ICalendarValue as Value,
};
use jiff::tz::TimeZone;

use super::properties::value_of;

pub(super) struct Zones<'a> {
    /// The zones that the file defines. The value is `None` if the rules are not supported.
    defined: BTreeMap<&'a str, Option<TimeZone>>,
    aliases: TzResolver<&'a str>,
}

impl<'a> Zones<'a> {
    pub(super) fn of(calendar: &'a ICalendar) -> Zones<'a> {
        let mut defined = BTreeMap::new();
        for zone in calendar.timezones() {
            let Some(id) = value_of(zone, &Property::Tzid).and_then(Value::as_text) else {
                continue;
            };
            let observances = zone
                .component_ids
                .iter()
                .filter_map(|id| calendar.components.get(*id as usize));
            let current = |kind: ComponentType| {
                observances
                    .clone()
                    .rfind(|it| it.component_type == kind && recurs_forever(it))
            };

            let offsets = BTreeSet::from_iter(observances.clone().filter_map(posix_offset));
            if let Some(standard) = current(ComponentType::Standard)
                && let Some(daylight) = current(ComponentType::Daylight)
            {
                defined.insert(id, from_observances(standard, daylight));
            } else if let [offset] = &Vec::from_iter(offsets)[..] {
                defined.insert(id, TimeZone::posix(&format!("STD{offset}")).ok());
            }
        }

        Zones {
            defined,
            aliases: calendar.build_tz_resolver(),
        }
    }

    /// Returns the zone with an IANA name, a definition in the file, or a Windows name, in that order.
    ///
    /// `calcard` ignores definitions, and takes a name such as `(UTC+02:00) Kyiv` for a fixed offset.
    pub(super) fn get(&self, id: &str) -> Option<TimeZone> {
        if let Ok(zone) = TimeZone::get(id) {
            return Some(zone);
        }

        match self.defined.get(id) {
            Some(zone) => zone.clone(),
            None => TimeZone::get(&self.aliases.resolve(id)?.name()?).ok(),
        }
    }
}

fn recurs_forever(observance: &ICalendarComponent) -> bool {
    matches!(value_of(observance, &Property::Rrule), Some(Value::RecurrenceRule(rule)) if rule.until.is_none())
}

fn from_observances(
    standard: &ICalendarComponent,
    daylight: &ICalendarComponent,
) -> Option<TimeZone> {
    let rule = format!(
        "STD{}DST{},{},{}",
        posix_offset(standard)?,
        posix_offset(daylight)?,
        posix_start(daylight)?,
        posix_start(standard)?
    );
    TimeZone::posix(&rule).ok()
}

/// Formats the offset of an observance. POSIX counts westwards.
fn posix_offset(observance: &ICalendarComponent) -> Option<String> {
    let offset = value_of(observance, &Property::Tzoffsetto)?.as_partial_date_time()?;
    let sign = if offset.tz_minus { '+' } else { '-' };
    Some(format!(
        "{sign}{}:{:02}",
        offset.tz_hour?,
        offset.tz_minute.unwrap_or(0)
    ))
}

/// Formats the yearly start of an observance as `Mmonth.week.weekday/time`, where week 5 is the last.
fn posix_start(observance: &ICalendarComponent) -> Option<String> {
    let Value::RecurrenceRule(rule) = value_of(observance, &Property::Rrule)? else {
        return None;
    };
    let time = value_of(observance, &Property::Dtstart)?.as_partial_date_time()?;
    let month = rule.bymonth.first()?.month();
    let day = rule.byday.first()?;
    let week = match day.ordwk? {
        -1 => 5,
        week => week,
    };

    Some(format!(
        "M{month}.{week}.{}/{}:{:02}",
        day.weekday as u8, time.hour?, time.minute?
    ))
}
