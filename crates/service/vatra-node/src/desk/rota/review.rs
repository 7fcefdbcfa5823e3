//! Warnings about who will be on call after an import.
//!
//! Pages go to the people on the shifts of all our contacts, so these checks also see the shifts that were entered by
//! hand, and the schedules of other contacts.

use std::collections::{BTreeMap, BTreeSet};

use vatra_formats::import::icalendar::ID_PREFIX;
use vatra_protocol::{RecordId, WallMs};
use vatra_schema::contact_elements::Shift;
use vatra_schema::enums::ShiftDuty;

use super::absences::Absences;
use super::minutes;
use crate::desk::roster::{Staffed, gaps};

/// Maximum number of periods that are listed for one kind of warning. The others are counted.
const PERIODS_MAX: usize = 5;

/// The current and future shifts of a member as they will be after an import.
pub(super) struct Review<'a> {
    desk: RecordId,
    /// The shifts from the file, in order.
    imported: Vec<&'a Staffed<'a>>,
    /// The shifts that are not from the file.
    others: Vec<&'a Staffed<'a>>,
    now: WallMs,
}

impl<'a> Review<'a> {
    pub(super) fn new(desk: RecordId, staffed: &'a [Staffed<'a>], now: WallMs) -> Review<'a> {
        let (imported, others) = staffed
            .iter()
            .partition(|it| it.desk.id == desk && it.is_imported());
        Review {
            desk,
            imported,
            others,
            now,
        }
    }

    /// Warns about those of the `stored` imported shifts whose person or desk is no longer a valid contact when they start.
    pub(super) fn unstaffed(&self, stored: &[Shift]) -> Vec<String> {
        let unstaffed = stored
            .iter()
            .filter(|shift| shift.id.starts_with(ID_PREFIX))
            .filter(|shift| self.imported.iter().all(|it| it.shift.id != shift.id));

        listed(unstaffed, "shifts cover nothing", |shift| {
            format!(
                "the shift {} covers nothing, because its person or the desk is not a valid contact then; update the contact",
                period(shift.from, shift.to)
            )
        })
    }

    /// Warns about the times at which an imported primary is not the only one.
    pub(super) fn overlapping_primaries(&self) -> Vec<String> {
        // A shift that was entered by hand for this desk overrides the imported ones.
        let elsewhere = self.others.iter().filter(|it| it.desk.id != self.desk);

        let pairs = self.imported.iter().enumerate().flat_map(|(index, first)| {
            let candidates = self.imported[index + 1..].iter().chain(elsewhere.clone());
            candidates.map(move |second| (first, second))
        });
        let overlaps = pairs.filter(|(first, second)| {
            first.duty() == ShiftDuty::Primary
                && second.duty() == ShiftDuty::Primary
                && first.person.id != second.person.id
                && first.shift.from < second.shift.to
                && second.shift.from < first.shift.to
        });

        listed(overlaps, "pairs of primaries overlap", |(first, second)| {
            let from = first.shift.from.max(second.shift.from);
            let to = first.shift.to.min(second.shift.to);
            format!(
                "primary shifts overlap {}: {} and {}; if only one is meant, shorten the other shift or add \"backup\" to its title",
                period(from, to),
                first.person.name,
                second.person.name
            )
        })
    }

    /// Warns about the times without a primary, from now until the last imported shift ends.
    pub(super) fn times_without_primary(&self) -> Vec<String> {
        let all = self.imported.iter().chain(&self.others);
        let primaries = all.filter(|it| it.duty() == ShiftDuty::Primary);
        let gaps = gaps(primaries.map(|it| it.shift), self.now);

        // Every rota ends, so the time after it deserves a warning only if it has already begun.
        let end = self.imported.iter().map(|it| it.shift.to).max();
        let within = gaps
            .into_iter()
            .filter(|gap| gap.from == self.now || end.is_some_and(|end| gap.from < end));

        listed(within, "periods have no primary", |gap| {
            let time = match gap.to {
                Some(to) => period(gap.from, to),
                None => format!("from {} UTC on", minutes(gap.from)),
            };
            format!("no primary is on call {time}; add a shift")
        })
    }

    /// Returns whether the previous import, whose shifts are among `before`, has a duty that the file does not continue.
    ///
    /// `first_omitted` is the start of the first shift of the file for which the contact has no room.
    pub(super) fn is_other_schedule(
        &self,
        before: &[Staffed<'_>],
        absences: &Absences,
        first_omitted: Option<WallMs>,
    ) -> bool {
        let mut by_duty = BTreeMap::<_, Vec<_>>::new();
        for old in before {
            if old.desk.id == self.desk && old.is_imported() {
                by_duty.entry(old.duty()).or_default().push(old);
            }
        }

        by_duty.values().any(|remaining| {
            !self.continues(remaining, absences)
                || self.uncovers_half(remaining, absences, first_omitted)
        })
    }

    /// Returns whether the file is a later version of the `remaining` shifts of one duty.
    ///
    /// Such a version repeats some of them, cancels them by an absence, or hands the only one to somebody else. The
    /// schedule of other people, of another duty or of another month does none of that.
    fn continues(&self, remaining: &[&Staffed<'_>], absences: &Absences) -> bool {
        let may_be_handover = remaining.len() == 1;

        remaining.iter().any(|old| {
            let Shift { from, to, .. } = *old.shift;
            let mut simultaneous = self.imported.iter().filter(|new| {
                new.duty() == old.duty() && new.shift.from < to && from < new.shift.to
            });

            simultaneous.any(|new| may_be_handover || new.person.id == old.person.id)
                || !absences.during(old.person.id, from, to).is_empty()
        })
    }

    /// Returns whether half of the time of the `remaining` shifts of one duty would have nobody, without an absence that
    /// explains it. The next month's schedule does that, although it may repeat the last night of this month.
    ///
    /// A smaller loss is an edit. Refusing it would keep the deleted shift of somebody who is away.
    fn uncovers_half(
        &self,
        remaining: &[&Staffed<'_>],
        absences: &Absences,
        first_omitted: Option<WallMs>,
    ) -> bool {
        let mut total_ms = 0;
        let mut lost_ms = 0;
        for old in remaining {
            let start = old.shift.from.max(self.now);
            let end = old.shift.to.min(first_omitted.unwrap_or(old.shift.to));
            total_ms += end.0.saturating_sub(start.0);

            let all = self.imported.iter().chain(&self.others);
            let same_duty = all.filter(|new| new.duty() == old.duty());
            for gap in gaps(same_duty.map(|new| new.shift), start) {
                let to = gap.to.unwrap_or(end).min(end);
                if gap.from < to && absences.during(old.person.id, gap.from, to).is_empty() {
                    lost_ms += to.0 - gap.from.0;
                }
            }
        }

        lost_ms > 0 && lost_ms >= total_ms / 2
    }

    /// Describes the duties that the previous import, whose shifts are among `before`, gave to somebody, and that this one
    /// takes away although no absence says so.
    ///
    /// `first_omitted` is the start of the first shift of the file for which the contact has no room.
    pub(super) fn removed(
        &self,
        before: &[Staffed<'_>],
        absences: &Absences,
        first_omitted: Option<WallMs>,
    ) -> Option<String> {
        let mut removed = Vec::new();
        for old in before {
            if old.desk.id != self.desk || !old.is_imported() {
                continue;
            }

            let same = self
                .imported
                .iter()
                .filter(|new| new.person.id == old.person.id && new.duty() == old.duty());
            let end = old.shift.to.min(first_omitted.unwrap_or(old.shift.to));
            let lost = gaps(same.map(|new| new.shift), old.shift.from.max(self.now));

            let mut unexplained = lost.into_iter().flat_map(|gap| {
                absences.presence(old.person.id, gap.from, gap.to.unwrap_or(end).min(end))
            });
            if let Some((from, _)) = unexplained.next() {
                removed.push((from, old.person.name.as_str()));
            }
        }

        let (since, _) = removed.iter().min()?;
        let people = BTreeSet::from_iter(removed.iter().map(|(_, name)| *name));
        Some(format!(
            "this file replaces the previous import, and removes or shortens {} of its shifts ({}), first at {} UTC",
            removed.len(),
            Vec::from_iter(people).join(", "),
            minutes(*since)
        ))
    }
}

/// Describes the first few `items`, and counts the others in a warning that ends with `summary`.
fn listed<T>(
    mut items: impl Iterator<Item = T>,
    summary: &str,
    describe: impl Fn(T) -> String,
) -> Vec<String> {
    let mut warnings = Vec::from_iter(items.by_ref().take(PERIODS_MAX).map(describe));

    let more = items.count();
    if more > 0 {
        warnings.push(format!(
            "in all, {} {summary}; only {PERIODS_MAX} are listed",
            PERIODS_MAX + more
        ));
    }

    warnings
}

fn period(from: WallMs, to: WallMs) -> String {
    format!("from {} to {} UTC", minutes(from), minutes(to))
}
