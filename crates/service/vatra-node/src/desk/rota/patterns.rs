//! The titles of a rota, grouped by pattern so that a person can check how each was read.

use std::collections::{BTreeMap, BTreeSet};

use vatra_api_types::{TitlePattern, TitleReading};
use vatra_formats::import::icalendar::{Event, Names, NoShift, Title};
use vatra_schema::enums::ShiftDuty;

/// The events of a calendar, and how their titles were read.
pub(super) struct Titles<'a> {
    /// The occurrences that have a length, in order.
    occurrences: Vec<&'a Event>,
    /// Their events, by line and title. All occurrences of a series have one title, but a row of a table can have two.
    series: BTreeMap<(usize, &'a str), Series<'a>>,
    /// The events of no length, by line.
    empty: BTreeMap<usize, &'a Event>,
}

struct Series<'a> {
    first: &'a Event,
    title: Title,
    occurrences: usize,
}

impl<'a> Titles<'a> {
    /// Reads the titles of `events`, which are in order.
    pub(super) fn read(events: &'a [Event], names: &Names) -> Titles<'a> {
        let mut titles = Titles {
            occurrences: Vec::new(),
            series: BTreeMap::new(),
            empty: BTreeMap::new(),
        };
        for event in events {
            if event.to <= event.from {
                titles.empty.insert(event.line, event);
                continue;
            }

            let series = titles
                .series
                .entry((event.line, &event.title))
                .or_insert_with(|| Series {
                    first: event,
                    title: names.read(event),
                    occurrences: 0,
                });
            series.occurrences += 1;
            titles.occurrences.push(event);
        }

        titles
    }

    /// Returns the occurrences that have a length, in order, each with its title.
    pub(super) fn occurrences(&self) -> impl Iterator<Item = (&'a Event, &Title)> {
        self.occurrences
            .iter()
            .map(|event| (*event, &self.series[&(event.line, &*event.title)].title))
    }

    /// Returns whether any title names a person, if only as absent. Otherwise the file is probably not this desk's rota.
    pub(super) fn names_somebody(&self) -> bool {
        self.series
            .values()
            .any(|series| !matches!(series.title.shift, Err(NoShift::Nobody | NoShift::Several)))
    }

    /// Returns the distinct patterns in the order of the file, and warns once about each that is not understood.
    pub(super) fn patterns(&self, warnings: &mut Vec<String>) -> Vec<TitlePattern> {
        // `On Call - NAME - urlop` looks like the title of a schedule, but a calendar is the export of only one.
        let mut schedules = BTreeSet::new();
        for Series { title, .. } in self.series.values() {
            if title.names_schedule && matches!(title.shift, Ok((_, ShiftDuty::Primary))) {
                schedules.insert(&title.unknown_words);
            }
        }
        let has_one_schedule = schedules.len() <= 1;

        let mut patterns = Vec::new();
        let mut indexes = BTreeMap::new();
        for (&(line, _), series) in &self.series {
            let Series { first, title, .. } = series;
            let read_as = series.read_as();

            let index = *indexes.entry((&title.pattern, read_as)).or_insert_with(|| {
                let doubt = series.doubt(has_one_schedule);
                if let Some(doubt) = &doubt {
                    warnings.push(format!("line {line}: \"{:.80}\" {doubt}", first.title));
                }

                patterns.push(TitlePattern {
                    pattern: title.pattern.clone(),
                    read_as,
                    level: title.level,
                    understood: doubt.is_none(),
                    events: 0,
                    line,
                });
                patterns.len() - 1
            });
            patterns[index].events += series.occurrences;
        }

        let mut reported = BTreeSet::new();
        for (line, event) in &self.empty {
            if reported.insert(&event.title) {
                warnings.push(format!(
                    "line {line}: \"{:.80}\" has no length, so it is ignored; give it an end if it is a shift or an absence",
                    event.title
                ));
            }
        }

        patterns
    }
}

impl Series<'_> {
    fn read_as(&self) -> TitleReading {
        match self.title.shift {
            Ok((_, ShiftDuty::Backup)) => TitleReading::Backup,
            Ok(_) => TitleReading::Primary,
            Err(NoShift::Absence(_)) if self.first.is_out_of_office => TitleReading::OutOfOffice,
            Err(NoShift::Absence(_)) => TitleReading::Absence,
            Err(NoShift::Cancelled) => TitleReading::Cancelled,
            Err(NoShift::Ambiguous) => TitleReading::Ambiguous,
            Err(NoShift::Nobody) => TitleReading::Nobody,
            Err(NoShift::Several) => TitleReading::Several,
        }
    }

    /// Returns why the title is not understood, what was done with it, and the remedy. Returns `None` if it is understood.
    fn doubt(&self, has_one_schedule: bool) -> Option<String> {
        const IF_ABSENCE: &str =
            "if it is an absence, mark it as out of office or add \"leave\" to its title";
        const IF_NOT_PRIMARY: &str = "if it is an absence, mark it as out of office or add \"leave\" to its title; if it is a backup shift, add \"backup\"";
        const IF_SHIFT: &str = "if it is a shift, put only the name in its title";
        const ONE_NAME: &str = "if it is a shift or an absence, put the name or e-mail address of one contact in its title";

        let (taken_for, remedy) = match self.title.shift {
            Err(reason @ (NoShift::Nobody | NoShift::Several)) => {
                return Some(format!("{reason}, so it is ignored; {ONE_NAME}"));
            }
            Err(reason @ NoShift::Ambiguous) => {
                return Some(format!("{reason}, so it is ignored; {IF_SHIFT}"));
            }
            // The mark means the same in every language.
            Err(NoShift::Absence(_)) if self.first.is_out_of_office => return None,
            Err(NoShift::Absence(_)) => ("an absence", IF_SHIFT),
            Err(NoShift::Cancelled) => ("cancelled", IF_SHIFT),
            Ok((_, ShiftDuty::Backup)) => ("a backup shift", IF_ABSENCE),
            Ok(_) => ("a primary shift", IF_NOT_PRIMARY),
        };

        let unknown = &self.title.unknown_words;
        if unknown.is_empty() || (self.title.names_schedule && has_one_schedule) {
            return None;
        }

        Some(format!(
            "is read as {taken_for}, but \"{:.80}\" is not understood; {remedy}",
            unknown.join(" ")
        ))
    }
}
