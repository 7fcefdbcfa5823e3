//! Who has each duty, once absences and the shifts of higher levels are subtracted from the events of a rota.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use vatra_protocol::{RecordId, WallMs};
use vatra_schema::enums::ShiftDuty;
use vatra_schema::fields::ELEMENTS_MAX;

use super::absences::{Absences, Origin};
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

    for (origin, since) in conflicts {
        warnings.push(format!(
            "{origin} cancels this person's shifts while it lasts, first at {} UTC; check who covers them",
            minutes(since)
        ));
    }

    turns
}

/// Returns the parts of the `pending` turns in which their people are present and none of the `higher` turns, which are
/// in order, has the duty. Adds to `conflicts` the first time that each absence removes.
fn subtract<'a>(
    mut pending: BTreeSet<Turn>,
    higher: &[Turn],
    absences: &'a Absences,
    now: WallMs,
    conflicts: &mut BTreeMap<&'a Origin, WallMs>,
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
        let absence = absences.during(turn.person, turn.from, until).first();

        let (cut_from, cut_to) = match (absence, replacement) {
            (Some((absence, origin)), _) => {
                conflicts
                    .entry(origin)
                    .or_insert(absence.from.max(turn.from));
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
