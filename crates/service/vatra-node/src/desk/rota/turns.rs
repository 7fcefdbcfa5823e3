//! Who has each duty, once absences and the shifts of higher levels are subtracted from the events of a rota.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use vatra_formats::import::icalendar::{Event, NoShift};
use vatra_protocol::{RecordId, WallMs};
use vatra_schema::enums::ShiftDuty;
use vatra_schema::fields::ELEMENTS_MAX;

use super::minutes;
use super::patterns::Titles;

/// Maximum number of turns that are computed, because every absence could split every turn. It is one more than a
/// contact holds, which shows where the stored shifts end.
const TURNS_MAX: usize = ELEMENTS_MAX + 1;

/// The time for which one person has a duty. Turns are ordered by their start.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Turn {
    pub(super) from: WallMs,
    pub(super) duty: ShiftDuty,
    pub(super) person: RecordId,
    pub(super) to: WallMs,
}

/// The times at which each person is away. Those of one person are in order, and do not overlap.
pub(super) struct Absences(BTreeMap<RecordId, Vec<Event>>);

impl Absences {
    pub(super) fn of(titles: &Titles<'_>) -> Absences {
        let mut by_person = BTreeMap::<_, Vec<Event>>::new();
        for (event, title) in titles.occurrences() {
            let Err(NoShift::Absence(person)) = title.shift else {
                continue;
            };
            let absences = by_person.entry(person).or_default();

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

        Absences(by_person)
    }

    /// Returns the first absence of `person` that overlaps the period.
    pub(super) fn first_during(
        &self,
        person: RecordId,
        from: WallMs,
        to: WallMs,
    ) -> Option<&Event> {
        let absences = self.0.get(&person)?;
        let index = absences.partition_point(|absence| absence.to <= from);
        absences.get(index).filter(|absence| absence.from < to)
    }
}

/// Returns the first turns of the rota in order, and warns about each absence that removes time from one.
///
/// A turn overrides those of the same duty at lower levels, except while its own person is absent.
pub(super) fn resolve(
    titles: &Titles<'_>,
    absences: &Absences,
    now: WallMs,
    warnings: &mut Vec<String>,
) -> Vec<Turn> {
    let mut layers = BTreeMap::<_, BTreeSet<Turn>>::new();
    for (event, title) in titles.occurrences() {
        if let Ok((person, duty)) = title.shift {
            layers
                .entry(Reverse(title.level))
                .or_default()
                .insert(Turn {
                    from: event.from,
                    duty,
                    person,
                    to: event.to,
                });
        }
    }

    let mut turns = Vec::new();
    let mut conflicts = BTreeMap::new();
    for layer in layers.into_values() {
        let remaining = subtract(layer, &turns, absences, now, &mut conflicts);
        turns.extend(remaining);
        turns.sort();
        turns.truncate(TURNS_MAX);
    }

    for (line, Conflict { absence, since }) in conflicts {
        warnings.push(format!(
            "line {line}: \"{:.80}\" cancels this person's shifts while it lasts, first at {} UTC; check who covers them",
            absence.title,
            minutes(since)
        ));
    }

    turns
}

/// An absence that removes time from a turn.
struct Conflict<'a> {
    absence: &'a Event,
    since: WallMs,
}

/// Returns the parts of the `pending` turns in which their people are present and none of the `higher` turns, which are
/// in order, has the duty. Adds to `conflicts` by the line of the absence.
fn subtract<'a>(
    mut pending: BTreeSet<Turn>,
    higher: &[Turn],
    absences: &'a Absences,
    now: WallMs,
    conflicts: &mut BTreeMap<usize, Conflict<'a>>,
) -> Vec<Turn> {
    let mut turns = Vec::new();
    while turns.len() < TURNS_MAX
        && let Some(turn) = pending.pop_first()
    {
        let replacement = higher
            .iter()
            .find(|it| it.duty == turn.duty && it.from < turn.to && turn.from < it.to);

        // Only the first interruption matters here, because the time after it is examined again.
        let until = replacement.map_or(turn.to, |it| it.from.max(turn.from));
        let absence = absences.first_during(turn.person, turn.from, until);

        let (cut_from, cut_to) = match (absence, replacement) {
            (Some(absence), _) => {
                let since = absence.from.max(turn.from);
                conflicts
                    .entry(absence.line)
                    .or_insert(Conflict { absence, since });
                (absence.from, absence.to)
            }
            (None, Some(replacement)) => (replacement.from, replacement.to),
            (None, None) => {
                turns.push(turn);
                continue;
            }
        };

        if cut_from > turn.from.max(now) {
            turns.push(Turn {
                to: cut_from,
                ..turn
            });
        }
        if cut_to < turn.to {
            pending.insert(Turn {
                from: cut_to,
                ..turn
            });
        }
    }

    turns
}
