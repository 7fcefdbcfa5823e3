//! Import of a rota as the shifts of one contact.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vatra_api_types::{IfMatch, Rota, RotaBody, ServiceError};
use vatra_core::local::LocalError;
use vatra_formats::import::icalendar::{self, Event, ID_PREFIX, Names, NoShift};
use vatra_protocol::{FieldError, RecordId, WallMs};
use vatra_runtime::caller::Caller;
use vatra_runtime::clock::wall;
use vatra_runtime::errors::service_error;
use vatra_schema::contact_elements::Shift;
use vatra_schema::draft::{ContactPatch, SetPatch};
use vatra_schema::enums::{ContactStatus, Party, ShiftDuty};
use vatra_schema::fields::ELEMENTS_MAX;
use vatra_schema::view::ContactView;

use super::Desk;
use super::contacts::names_of;
use super::roster::{MemberRoster, gaps};
use crate::read::Disclosed;

impl Desk {
    /// Replaces the imported and the ended shifts of the contact `id` with those of a calendar. Shifts that were entered
    /// by hand are kept. Fails with `Invalid`, and changes nothing, if the calendar is invalid or has no shift ahead.
    pub async fn import_rota(
        &self,
        caller: &Caller,
        id: RecordId,
        request: RotaBody,
    ) -> Result<Rota, ServiceError> {
        let RotaBody { text, dry_run } = request;
        let desk = self.clone();
        let reader = self.catalog.reader(caller);
        let Planned {
            rota,
            shifts,
            remove,
        } = reader
            .read("importRota", move |records| {
                let not_found = || service_error(LocalError::NotFound(id));
                let owner = records.row(id).ok_or_else(not_found)?.summary.owner;
                let contacts = desk.contacts(records, owner)?;
                let contact = contacts
                    .iter()
                    .find(|contact| contact.id == id)
                    .ok_or_else(not_found)?;

                let value = plan(&text, contact, &contacts).map_err(ServiceError::from)?;
                Ok(Disclosed {
                    value,
                    records: vec![(id, contact.tlp)],
                })
            })
            .await?;

        if !dry_run {
            let patch = ContactPatch {
                shifts: SetPatch::Change {
                    add: shifts,
                    remove,
                },
                ..ContactPatch::default()
            };
            patch.check()?;
            self.records
                .update_contact(caller, id, patch, IfMatch::default())
                .await?;
        }

        Ok(rota)
    }
}

/// What an import will do.
struct Planned {
    rota: Rota,
    /// The shifts to store, which have the IDs of their people.
    shifts: Vec<Shift>,
    /// The IDs of the earlier imported shifts that none of the new ones replaces.
    remove: Vec<String>,
}

fn plan(
    text: &str,
    desk: &ContactView,
    contacts: &[Arc<ContactView>],
) -> Result<Planned, FieldError> {
    let now = wall();
    let events = icalendar::read(text, desk.tz.as_deref(), now)?;

    // The name of the desk is often that of the schedule, which is in every title.
    let active = contacts
        .iter()
        .filter(|contact| contact.status == ContactStatus::Active);
    let others = active
        .filter(|contact| contact.id != desk.id)
        .map(AsRef::as_ref);
    let mut matched = match_events(&events, &names(others), now);

    // One person's own calendar is imported into that person's contact.
    let name = desk.name.to_lowercase();
    let is_personal = desk.party == Some(Party::Person)
        || events
            .iter()
            .any(|event| event.title.to_lowercase() == name);
    if !matched.names_somebody && is_personal {
        matched = match_events(&events, &names([desk].into_iter()), now);
    }

    let Matched {
        mut shifts,
        mut warnings,
        names_somebody,
    } = matched;
    if !names_somebody {
        let example = warnings
            .first()
            .map(|first| format!(" ({first})"))
            .unwrap_or_default();
        return Err(FieldError::new(
            "text",
            format!("has no current or future shift{example}"),
            "export the coming weeks, with the name or e-mail address of one contact in each title",
        ));
    }

    let (imported, manual): (Vec<_>, Vec<_>) = desk
        .shifts
        .iter()
        .partition(|shift| shift.id.starts_with(ID_PREFIX));
    let room = ELEMENTS_MAX.saturating_sub(manual.len());
    if let Some(first_omitted) = shifts.get(room) {
        warnings.push(format!(
            "a contact holds {ELEMENTS_MAX} shifts; import the rota again before {}",
            first_omitted.from
        ));
        shifts.truncate(room);
    }

    let replaced = imported
        .into_iter()
        .filter(|old| shifts.iter().all(|new| new.id != old.id));
    let remove = replaced.map(|shift| shift.id.clone()).collect();

    // The preview uses the rules that will apply once the shifts are stored.
    let updated = ContactView {
        shifts: shifts.iter().chain(manual).cloned().collect(),
        ..desk.clone()
    };
    let others = contacts
        .iter()
        .map(AsRef::as_ref)
        .filter(|contact| contact.id != desk.id);
    let roster = MemberRoster::new(desk.owner, others.chain([&updated]));
    let mut staffed = roster.staffed(now, WallMs(u64::MAX));
    staffed.retain(|it| it.desk.id == desk.id);

    let named = staffed
        .iter()
        .filter(|it| it.shift.id.starts_with(ID_PREFIX))
        .map(|it| Shift {
            person: it.person.name.clone(),
            ..it.shift.clone()
        });
    let rota = Rota {
        shifts: named.collect(),
        gaps: gaps(staffed.iter().map(|it| it.shift), now),
        warnings,
    };
    Ok(Planned {
        rota,
        shifts,
        remove,
    })
}

struct Matched {
    shifts: Vec<Shift>,
    /// One warning for each title that gives no shift, and for each absence that removes time from one.
    warnings: Vec<String>,
    /// Whether any title names a person, if only as absent. Otherwise the file is probably not this desk's rota.
    names_somebody: bool,
}

/// The time for which one person has a duty. Turns are ordered by their start.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Turn {
    from: WallMs,
    duty: ShiftDuty,
    person: RecordId,
    to: WallMs,
}

/// The times at which each person is away. Those of one person are in order, and do not overlap.
#[derive(Default)]
struct Absences(BTreeMap<RecordId, Vec<Event>>);

impl Absences {
    /// Adds an absence, which must not start before any that was added earlier.
    fn push(&mut self, person: RecordId, event: &Event) {
        let absences = self.0.entry(person).or_default();

        // An overlap is trimmed instead of merged, so that a warning names the event that covers the time.
        let from = absences
            .last()
            .map_or(event.from, |last| last.to.max(event.from));
        if from < event.to {
            absences.push(Event {
                from,
                ..event.clone()
            });
        }
    }

    fn first_during(&self, turn: Turn) -> Option<&Event> {
        let absences = self.0.get(&turn.person)?;
        let index = absences.partition_point(|absence| absence.to <= turn.from);
        absences.get(index).filter(|absence| absence.from < turn.to)
    }

    /// Returns the parts of the `pending` turns in which their people are present, in order, and adds to `warnings`.
    ///
    /// Stops at one more than a contact holds, because every absence could split every turn.
    fn subtract_from(
        &self,
        mut pending: BTreeSet<Turn>,
        now: WallMs,
        warnings: &mut Vec<String>,
    ) -> Vec<Turn> {
        let mut turns = Vec::new();
        let mut reported = BTreeSet::new();
        while turns.len() <= ELEMENTS_MAX
            && let Some(turn) = pending.pop_first()
        {
            let Some(absence) = self.first_during(turn) else {
                turns.push(turn);
                continue;
            };

            if absence.from > turn.from.max(now) {
                turns.push(Turn {
                    to: absence.from,
                    ..turn
                });
            }
            if absence.to < turn.to {
                pending.insert(Turn {
                    from: absence.to,
                    ..turn
                });
            }

            // A backup's shift hides the gap, so the preview alone would not show that the primary is missing.
            if reported.insert(absence.line) {
                let since = absence.from.max(turn.from);
                warnings.push(format!(
                    "line {}: \"{:.80}\" cancels this person's shifts while it lasts, first at {since}; check who covers them",
                    absence.line, absence.title
                ));
            }
        }

        turns
    }
}

fn names<'a>(people: impl Iterator<Item = &'a ContactView>) -> Names {
    Names::new(people.flat_map(|person| names_of(person).map(|name| (name, person.id))))
}

/// Returns the shifts that `events`, which are in order, give to the people in `names`.
fn match_events(events: &[Event], names: &Names, now: WallMs) -> Matched {
    let mut outcomes = BTreeMap::new();
    let mut found = BTreeSet::new();
    let mut absences = Absences::default();
    for event in events {
        let (_, outcome) = outcomes
            .entry(event.line)
            .or_insert_with(|| (event, names.shift_of(event)));
        match *outcome {
            Ok((person, duty)) => {
                found.insert(Turn {
                    from: event.from,
                    duty,
                    person,
                    to: event.to,
                });
            }
            Err(NoShift::Absence(person)) => absences.push(person, event),
            Err(_) => {}
        }
    }

    let mut warnings = Vec::new();
    let turns = absences.subtract_from(found, now, &mut warnings);

    let mut shifts = Vec::new();
    for (number, turn) in turns.into_iter().enumerate() {
        shifts.push(Shift {
            id: format!("{ID_PREFIX}{number:03}"),
            person: turn.person.to_string(),
            from: turn.from,
            to: turn.to,
            duty: Some(turn.duty),
            note: None,
        });
    }

    let names_somebody = outcomes.values().any(|(_, outcome)| {
        matches!(
            outcome,
            Ok(_) | Err(NoShift::Cancelled | NoShift::Absence(_) | NoShift::Ambiguous)
        )
    });
    let mut titles = BTreeSet::new();
    for (line, (event, outcome)) in outcomes {
        if let Err(reason) = outcome
            && titles.insert(&event.title)
        {
            warnings.push(format!(
                "line {line}: \"{:.80}\" {reason}, so it covers nothing",
                event.title
            ));
        }
    }

    Matched {
        shifts,
        warnings,
        names_somebody,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLENA: RecordId = RecordId([1; 16]);
    const TARAS: RecordId = RecordId([2; 16]);

    /// Matches events, each given as its title, start and end, at the time 10.
    fn matched(events: impl IntoIterator<Item = (&'static str, u64, u64)>) -> Matched {
        let mut calendar = Vec::new();
        for (line, (title, from, to)) in (1..).zip(events) {
            calendar.push(Event {
                from: WallMs(from),
                to: WallMs(to),
                title: title.into(),
                categories: "".into(),
                line,
            });
        }
        calendar.sort();

        let names = Names::new([("Olena", OLENA), ("Taras", TARAS)]);
        match_events(&calendar, &names, WallMs(10))
    }

    fn times_of(matched: &Matched, person: RecordId) -> Vec<(u64, u64)> {
        let shifts = matched.shifts.iter();
        let own = shifts.filter(|shift| shift.person == person.to_string());
        own.map(|shift| (shift.from.0, shift.to.0)).collect()
    }

    #[test]
    fn absence_cancels_the_shifts_of_its_person_while_it_lasts() {
        let rota = matched([
            ("Olena", 0, 100),
            ("Olena sick", 5, 20),
            ("Olena vacation", 40, 60),
            ("Olena out of office", 45, 50),
            ("Backup: Olena", 50, 55),
            ("Olena day off", 100, 110),
            ("Backup: Taras", 0, 100),
        ]);

        assert_eq!(times_of(&rota, OLENA), [(20, 40), (60, 100)]);
        assert_eq!(times_of(&rota, TARAS), [(0, 100)]);

        let conflicts = Vec::from_iter(rota.warnings.iter().filter(|it| it.contains("cancels")));
        assert_eq!(conflicts.len(), 2, "{conflicts:?}");
        assert!(conflicts[1].starts_with("line 3: \"Olena vacation\""));
    }

    #[test]
    fn warning_names_the_one_of_two_overlapping_absences_that_cancels() {
        let rota = matched([
            ("Olena", 50, 100),
            ("Olena day off", 20, 40),
            ("Olena vacation", 30, 60),
        ]);

        assert_eq!(times_of(&rota, OLENA), [(60, 100)]);

        let conflicts = Vec::from_iter(rota.warnings.iter().filter(|it| it.contains("cancels")));
        assert_eq!(conflicts.len(), 1, "{conflicts:?}");
        assert!(conflicts[0].starts_with("line 3: \"Olena vacation\""));
    }

    #[test]
    fn ambiguous_event_is_reported_and_cancels_no_shift() {
        let rota = matched([("Olena", 0, 100), ("Olena (holiday cover)", 20, 140)]);

        assert_eq!(times_of(&rota, OLENA), [(0, 100)]);
        assert_eq!(
            rota.warnings,
            [
                "line 2: \"Olena (holiday cover)\" could be a shift or an absence, so it covers nothing"
            ]
        );
    }

    #[test]
    fn cancelled_event_cancels_no_other_shift() {
        let rota = matched([
            ("Olena", 0, 100),
            ("Canceled: Olena", 20, 40),
            ("Canceled: Olena vacation", 60, 80),
        ]);

        assert_eq!(times_of(&rota, OLENA), [(0, 100)]);
    }

    #[test]
    fn absences_split_a_shift_into_a_bounded_number_of_parts() {
        let absences = (2..1000).map(|day| ("Olena day off", day * 10, day * 10 + 5));
        let rota = matched(absences.chain([("Olena", 0, 10_000)]));

        assert_eq!(rota.shifts.len(), ELEMENTS_MAX + 1);
    }
}
