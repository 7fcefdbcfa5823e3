//! Import of a rota from iCalendar (RFC 5545).
//!
//! `calcard` parses the file and expands recurrence rules in local time. Zones and overrides are applied here, by UID
//! and instant: `calcard` matches overrides by `SEQUENCE` and start alone, so it expands each series on its own.
//! A recurring shift starts and ends by the wall clock, so that a clock change leaves no hour uncovered.

mod expansion;
mod properties;
mod revisions;
mod syntax;
#[cfg(test)]
mod tests;
mod titles;
mod zones;

use std::collections::BTreeMap;
use std::sync::Arc;

use calcard::icalendar::ICalendar;
use vatra_protocol::{FieldError, WallMs};

use self::expansion::{Expansion, OCCURRENCES_MAX, Omissions};
use self::revisions::Revisions;
use self::syntax::{invalid, parse};
pub(super) use self::titles::{ABSENCE_WORDS, BACKUP_WORDS, CANCELLATION_WORDS};
pub use self::titles::{Names, NoShift, Title};
use self::zones::Zones;

/// Start of the ID of every imported shift.
pub const ID_PREFIX: &str = "rota-";
/// Time ahead for which shifts are returned: one year.
pub(super) const HORIZON_MS: u64 = 366 * 24 * 3_600_000;

/// One occurrence of an event.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Event {
    /// Its start.
    pub from: WallMs,
    /// Its end. An event of no length does not end after its start.
    pub to: WallMs,
    /// Its `SUMMARY`, which may be empty.
    pub title: Arc<str>,
    /// Its `CATEGORIES`, separated by commas.
    pub categories: Arc<str>,
    /// Whether it has the out-of-office mark of Outlook and Exchange.
    pub is_out_of_office: bool,
    /// The line of the file at which the event begins.
    pub line: usize,
}

/// Returns the events that end after `now` and start within a year, in order, except those with the status `CANCELLED`.
///
/// Times without a zone are in the calendar's `X-WR-TIMEZONE`, or else in `zone`.
///
/// # Errors
/// Fails if the file or any of its events is invalid. The error gives the line.
pub fn read(text: &str, zone: Option<&str>, now: WallMs) -> Result<Vec<Event>, FieldError> {
    let calendar = parse(text)?;
    let mut expansion = Expansion {
        zones: Zones::of(&calendar),
        default_zone: calendar_zone(&calendar).or(zone),
        horizon: now.plus(HORIZON_MS),
        budget: OCCURRENCES_MAX,
        last_starts: BTreeMap::new(),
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

    let mut revisions = Revisions::default();
    for (event, _) in &events {
        revisions.add(event, &expansion);
    }
    events.retain(|(event, _)| !revisions.is_outdated(event, &expansion));

    let mut overridden = BTreeMap::<_, Omissions>::new();
    let mut expanded = Vec::new();
    for (event, line) in events {
        let replaced = overridden.entry(event.uid()).or_default();
        let mut found = expansion
            .expand(event, line, replaced)
            .map_err(|problem| invalid(line, &format!("the event {problem}")))?;

        found.retain(|event| event.to > now && event.from < expansion.horizon);
        expanded.push((event, found));
    }

    // The end of a series is known only after its expansion, which needs its overrides first.
    let mut occurrences = Vec::new();
    for (event, found) in expanded {
        if !revisions.is_cut_off(event, &expansion) {
            occurrences.extend(found);
        }
    }

    occurrences.sort();
    Ok(occurrences)
}

fn calendar_zone(calendar: &ICalendar) -> Option<&str> {
    let entries = &calendar.components.first()?.entries;
    let entry = entries
        .iter()
        .find(|entry| entry.name.as_str().eq_ignore_ascii_case("X-WR-TIMEZONE"))?;
    entry.values.first()?.as_text()
}
