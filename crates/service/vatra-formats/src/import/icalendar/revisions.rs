//! Which of several revisions of an event applies.

use std::collections::{BTreeMap, BTreeSet};

use calcard::icalendar::{
    ICalendarComponent, ICalendarProperty as Property, ICalendarStatus, ICalendarValue as Value,
};
use jiff::tz::TimeZone;
use vatra_protocol::WallMs;

use super::expansion::Expansion;
use super::properties::{local_time, value_of};

/// What the copies of one revision have in common.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Revision<'a> {
    uid: &'a str,
    occurrence: Option<WallMs>,
    sequence: i64,
    /// Some scripts give all shifts the same `UID`, so only the start tells them apart.
    start: Option<WallMs>,
}

impl<'a> Revision<'a> {
    fn of(event: &ICalendarComponent, uid: &'a str, occurrence: Option<WallMs>) -> Revision<'a> {
        Revision {
            uid,
            occurrence,
            sequence: sequence(event),
            start: read_as_utc(event, &Property::Dtstart),
        }
    }
}

/// The highest `SEQUENCE` (section 3.8.7.4) of each series, and of each occurrence that is overridden or deleted.
///
/// Invalid times are ignored here, because the expansion reports them.
#[derive(Default)]
pub(super) struct Revisions<'a> {
    latest: BTreeMap<(&'a str, Option<WallMs>), i64>,
    /// The latest `DTSTAMP` of each revision, which decides between its copies (RFC 5546, section 2.1.5).
    stamps: BTreeMap<Revision<'a>, Option<WallMs>>,
    /// The revisions that cancel a whole series, with its overrides.
    cancellations: BTreeSet<(&'a str, i64)>,
}

impl<'a> Revisions<'a> {
    pub(super) fn add(&mut self, event: &'a ICalendarComponent, expansion: &Expansion<'_>) {
        let Some((uid, occurrence)) = expansion.identity(event) else {
            return;
        };

        let revision = Revision::of(event, uid, occurrence);
        let latest_stamp = self.stamps.entry(revision).or_default();
        *latest_stamp = stamp(event).max(*latest_stamp);

        // A series that deletes an occurrence also replaces the earlier overrides of it.
        let mut subjects = vec![occurrence];
        if occurrence.is_none() {
            let deleted = expansion.times(event, &Property::Exdate);
            subjects.extend(deleted.iter().flatten().map(|time| Some(time.instant())));

            if event.status() == Some(&ICalendarStatus::Cancelled) {
                self.cancellations.insert((uid, sequence(event)));
            }
        }

        for subject in subjects {
            let latest = self.latest.entry((uid, subject)).or_insert(i64::MIN);
            *latest = sequence(event).max(*latest);
        }
    }

    pub(super) fn is_outdated(
        &self,
        event: &'a ICalendarComponent,
        expansion: &Expansion<'_>,
    ) -> bool {
        let Some((uid, occurrence)) = expansion.identity(event) else {
            return false;
        };

        let latest_stamp = self.stamps.get(&Revision::of(event, uid, occurrence));
        if latest_stamp.is_some_and(|latest| stamp(event) < *latest) {
            return true;
        }

        let series = self.latest.get(&(uid, None));
        let cancelled = series.filter(|latest| self.cancellations.contains(&(uid, **latest)));
        let latest = self.latest.get(&(uid, occurrence)).max(cancelled);
        latest.is_some_and(|latest| sequence(event) < *latest)
    }

    /// Returns whether `event` overrides an occurrence after the end of a later revision of its series.
    pub(super) fn is_cut_off(
        &self,
        event: &'a ICalendarComponent,
        expansion: &Expansion<'_>,
    ) -> bool {
        let Some((uid, Some(original))) = expansion.identity(event) else {
            return false;
        };
        let Some(last_start) = expansion.last_starts.get(uid) else {
            return false;
        };

        let series = self.latest.get(&(uid, None));
        let is_older = series.is_some_and(|latest| sequence(event) < *latest);

        // The expansion stops at the horizon, but the series may continue.
        is_older && original > *last_start && original < expansion.horizon
    }
}

fn stamp(event: &ICalendarComponent) -> Option<WallMs> {
    read_as_utc(event, &Property::Dtstamp)
}

fn read_as_utc(event: &ICalendarComponent, name: &Property) -> Option<WallMs> {
    let time = value_of(event, name)?.as_partial_date_time()?;
    Some(local_time(time, Some(TimeZone::UTC))?.instant())
}

fn sequence(event: &ICalendarComponent) -> i64 {
    value_of(event, &Property::Sequence)
        .and_then(Value::as_integer)
        .unwrap_or(0)
}
