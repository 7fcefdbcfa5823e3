//! The times at which people are away, by the file that is being imported and by earlier imports into other contacts.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use vatra_formats::import::icalendar::NoShift;
use vatra_protocol::{RecordId, WallMs};

use super::patterns::Titles;

/// A time during which the person with the contact `person` is away. Absences are ordered by their start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Absence {
    pub(super) from: WallMs,
    pub(super) to: WallMs,
    pub(super) person: RecordId,
}

/// Where an absence is stated. It is displayed as the subject of a warning.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Origin {
    /// An event of the file.
    Event { line: usize, title: Arc<str> },
    /// The last import into the contact with this name.
    Contact(Arc<str>),
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Origin::Event { line, title } => write!(f, "line {line}: \"{title:.80}\""),
            Origin::Contact(name) => write!(f, "an absence in the rota of the contact \"{name}\""),
        }
    }
}

/// The absences of each person, which are in order and do not overlap.
pub(super) struct Absences(BTreeMap<RecordId, Vec<(Absence, Origin)>>);

impl Absences {
    /// Collects the absences of a file, and the `others`.
    pub(super) fn of(titles: &Titles<'_>, others: &[(Absence, Origin)]) -> Absences {
        let mut all = others.to_vec();
        for (event, title) in titles.occurrences() {
            if let Err(NoShift::Absence(person)) = title.shift {
                let absence = Absence {
                    from: event.from,
                    to: event.to,
                    person,
                };
                let origin = Origin::Event {
                    line: event.line,
                    title: event.title.clone(),
                };
                all.push((absence, origin));
            }
        }
        all.sort();

        let mut by_person = BTreeMap::<_, Vec<(Absence, Origin)>>::new();
        for (mut absence, origin) in all {
            let absences = by_person.entry(absence.person).or_default();

            // An overlap is trimmed instead of merged, so that a warning names the event that covers the time.
            if let Some((last, _)) = absences.last() {
                absence.from = absence.from.max(last.to);
            }
            if absence.from < absence.to {
                absences.push((absence, origin));
            }
        }

        Absences(by_person)
    }

    /// Returns the absences of `person` that overlap the period, in order.
    pub(super) fn during(
        &self,
        person: RecordId,
        from: WallMs,
        to: WallMs,
    ) -> &[(Absence, Origin)] {
        let absences = self.0.get(&person).map_or(&[][..], Vec::as_slice);
        let later = &absences[absences.partition_point(|(absence, _)| absence.to <= from)..];
        &later[..later.partition_point(|(absence, _)| absence.from < to)]
    }

    /// Returns the parts of the period during which `person` is not away, as their starts and ends.
    pub(super) fn presence(
        &self,
        person: RecordId,
        from: WallMs,
        to: WallMs,
    ) -> Vec<(WallMs, WallMs)> {
        let mut parts = Vec::new();
        let mut start = from;
        for (absence, _) in self.during(person, from, to) {
            parts.push((start, absence.from));
            start = absence.to;
        }
        parts.push((start, to));

        parts.retain(|(from, to)| from < to);
        parts
    }

    /// Returns all absences, in order.
    pub(super) fn to_vec(&self) -> Vec<Absence> {
        let mut all = Vec::from_iter(self.0.values().flatten().map(|(absence, _)| *absence));
        all.sort();
        all
    }
}
