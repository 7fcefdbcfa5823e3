//! Removal of absences from the shifts that are not in the file: those entered by hand, and those of other contacts.

use std::collections::{BTreeMap, BTreeSet};

use vatra_formats::import::icalendar::ID_PREFIX;
use vatra_protocol::WallMs;
use vatra_schema::contact_elements::Shift;
use vatra_schema::draft::{ContactPatch, SetPatch};
use vatra_schema::fields::ELEMENTS_MAX;
use vatra_schema::view::ContactView;

use super::absences::Absences;
use super::minutes;

/// Maximum number of characters that the ID of a part takes from that of its shift.
const ID_STEM_CHARS_MAX: usize = 100;

/// Returns the current and future `shifts` of `holder` without the times at which their people are absent. Warns about
/// each absence that removes time, once for each contact.
pub(super) fn cut<'a>(
    holder: &ContactView,
    shifts: impl Iterator<Item = &'a Shift>,
    absences: &Absences,
    now: WallMs,
    warnings: &mut Vec<String>,
) -> Vec<Shift> {
    let mut remaining = Vec::new();
    let mut conflicts = BTreeMap::new();
    for shift in shifts.filter(|shift| shift.to > now) {
        let start = shift.from.max(now);
        let person = shift.person.parse().ok();
        let Some(person) = person.filter(|id| !absences.during(*id, start, shift.to).is_empty())
        else {
            remaining.push(shift.clone());
            continue;
        };

        for (absence, origin) in absences.during(person, start, shift.to) {
            let since = absence.from.max(start);
            let first = conflicts.entry(origin).or_insert(since);
            *first = since.min(*first);
        }

        let parts = absences.presence(person, shift.from, shift.to);
        let parts = parts.into_iter().filter(|(_, to)| *to > now);
        for (index, (from, to)) in parts.take(ELEMENTS_MAX).enumerate() {
            // The ID keeps its start, which tells an imported shift from one that was entered by hand.
            let id = match index {
                0 => shift.id.clone(),
                _ => format!("{:.ID_STEM_CHARS_MAX$}-{}", shift.id, from.0 / 1000),
            };
            remaining.push(Shift {
                id,
                from,
                to,
                ..shift.clone()
            });
        }
    }

    for (origin, since) in conflicts {
        warnings.push(format!(
            "{origin} also cancels this person's shifts of the contact \"{}\" that are not from this file, first at {} UTC; \
             check who covers them",
            holder.name,
            minutes(since)
        ));
    }

    remaining
}

/// Drops the last imported `shifts` of `holder` for which it has no room. Returns the start of the first of those.
pub(super) fn fit(
    holder: &ContactView,
    shifts: &mut Vec<Shift>,
    warnings: &mut Vec<String>,
) -> Option<WallMs> {
    let is_imported = |shift: &Shift| shift.id.starts_with(ID_PREFIX);
    shifts.sort_by_key(|shift| (is_imported(shift), shift.from));

    let first_omitted = shifts
        .get(ELEMENTS_MAX)
        .filter(|shift| is_imported(shift))?
        .from;
    shifts.truncate(ELEMENTS_MAX);
    warnings.push(format!(
        "a contact holds {ELEMENTS_MAX} shifts; import the rota of \"{}\" again before {} UTC",
        holder.name,
        minutes(first_omitted)
    ));
    Some(first_omitted)
}

/// Returns the patches after which `holder` has exactly `shifts`. They leave alone what is entered concurrently.
pub(super) fn patches(holder: &ContactView, shifts: &[Shift]) -> Vec<ContactPatch> {
    let kept = BTreeSet::from_iter(shifts.iter().map(|shift| &shift.id));
    let removed = holder.shifts.iter().filter(|old| !kept.contains(&old.id));
    let remove = Vec::from_iter(removed.map(|shift| shift.id.clone()));

    // An imported schedule is written whole, so that concurrent imports do not merge into a mixture.
    let is_written = |new: &&Shift| new.id.starts_with(ID_PREFIX) || !holder.shifts.contains(new);
    let add = Vec::from_iter(shifts.iter().filter(is_written).cloned());

    let patch = |add, remove| ContactPatch {
        shifts: SetPatch::Change { add, remove },
        ..ContactPatch::default()
    };

    // One change has room for little more than the shifts of a full contact.
    if add.len() + remove.len() > ELEMENTS_MAX {
        return vec![patch(Vec::new(), remove), patch(add, Vec::new())];
    }
    vec![patch(add, remove)]
}
