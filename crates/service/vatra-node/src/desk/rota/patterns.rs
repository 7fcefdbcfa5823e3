//! The titles of a rota, grouped by pattern so that a person can check how each was read.
//!
//! A word that is not understood can turn a shift into an absence, and a misspelt name can hide one. Such an event therefore
//! has no effect, and stops the import, until the person says what its pattern means.

use std::collections::{BTreeMap, BTreeSet};

use vatra_api_types::{TitleMeaning, TitlePattern, TitleReading};
use vatra_formats::import::icalendar::{Event, Names, NoShift, Title};
use vatra_protocol::{FieldError, RecordId, WallMs};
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
    read_as: TitleReading,
    occurrences: usize,
    /// Whether an occurrence names no single contact, and could be the absence of somebody who has a shift then.
    may_hide_absence: bool,
}

impl<'a> Titles<'a> {
    /// Reads the titles of `events`, which are in order and from the calendar with the name `calendar`. `meanings` says
    /// what some of their patterns mean. `other_shifts` are the starts and ends of the shifts that are not in the file.
    pub(super) fn read(
        events: &'a [Event],
        calendar: &str,
        names: &Names,
        meanings: &BTreeMap<String, TitleMeaning>,
        other_shifts: &[(WallMs, WallMs)],
    ) -> Titles<'a> {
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
                .or_insert_with(|| Series::new(event, names.read(event, calendar)));
            series.occurrences += 1;
            titles.occurrences.push(event);
        }

        titles.find_hidden_absences(other_shifts);
        let schedule = titles.words_of_every_shift();
        let meanings = BTreeMap::from_iter(
            meanings
                .iter()
                .map(|(pattern, meaning)| (pattern.to_lowercase(), *meaning)),
        );
        for series in titles.series.values_mut() {
            let meaning = meanings.get(&series.title.pattern.to_lowercase());
            series.decide(meaning.copied(), &schedule, names.owner());
        }

        titles
    }

    /// Returns the unknown words that all titles of shifts have. Only these can be the name of the schedule.
    ///
    /// Titles that are given a meaning count too, or explaining the real schedule would make another title a shift.
    fn words_of_every_shift(&self) -> BTreeSet<String> {
        let shifts = self.series.values().filter(|it| it.title.shift.is_ok());
        shifts
            .map(|series| BTreeSet::from_iter(series.title.unknown_words.iter().cloned()))
            .reduce(|common, words| &common & &words)
            .unwrap_or_default()
    }

    /// Marks the series that name no single contact, and may be an absence during a shift.
    fn find_hidden_absences(&mut self, other_shifts: &[(WallMs, WallMs)]) {
        let mut shifts = other_shifts.to_vec();
        for event in &self.occurrences {
            let title = &self.series[&(event.line, &*event.title)].title;
            if title.shift.is_ok() || title.shift == Err(NoShift::Ambiguous) {
                shifts.push((event.from, event.to));
            }
        }

        // Give each start the latest end of all shifts up to it.
        shifts.sort();
        let mut latest = WallMs(0);
        for (_, end) in &mut shifts {
            latest = latest.max(*end);
            *end = latest;
        }

        for &event in &self.occurrences {
            let earlier = &shifts[..shifts.partition_point(|(from, _)| *from < event.to)];
            let is_during_shift = earlier.last().is_some_and(|(_, end)| event.from < *end);

            if let Some(series) = self.series.get_mut(&(event.line, &*event.title))
                && series.title.person.is_none()
                && is_during_shift
            {
                series.may_hide_absence |= event.may_be_absence();
            }
        }
    }

    /// Returns the occurrences that have a length and are neither unknown nor ignored, in order, each with its title.
    pub(super) fn occurrences(&self) -> impl Iterator<Item = (&'a Event, &Title)> {
        self.occurrences.iter().filter_map(|event| {
            let series = &self.series[&(event.line, &*event.title)];
            let has_effect = !matches!(
                series.read_as,
                TitleReading::Unknown | TitleReading::Ignored
            );
            has_effect.then_some((*event, &series.title))
        })
    }

    /// Returns whether any title names a person, if only as absent. Otherwise the file is probably not this desk's rota.
    pub(super) fn names_somebody(&self) -> bool {
        self.series
            .values()
            .any(|series| series.title.person.is_some())
    }

    /// Returns the distinct patterns in the order of the file, and warns once about each that is not understood.
    pub(super) fn patterns(&self, warnings: &mut Vec<String>) -> Vec<TitlePattern> {
        let mut patterns = Vec::new();
        let mut indexes = BTreeMap::new();
        for (&(line, _), series) in &self.series {
            let Series { first, title, .. } = series;
            let read_as = series.read_as;

            let index = *indexes.entry((&title.pattern, read_as)).or_insert_with(|| {
                let doubt = series.doubt();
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

impl<'a> Series<'a> {
    /// Creates a series that is read by the known words of its title alone.
    fn new(first: &'a Event, title: Title) -> Series<'a> {
        let read_as = match title.shift {
            Ok((_, ShiftDuty::Backup)) => TitleReading::Backup,
            Ok(_) => TitleReading::Primary,
            Err(NoShift::Absence(_)) if first.is_out_of_office => TitleReading::OutOfOffice,
            Err(NoShift::Absence(_)) => TitleReading::Absence,
            Err(NoShift::Cancelled) => TitleReading::Cancelled,
            Err(NoShift::Ambiguous) => TitleReading::Ambiguous,
            Err(NoShift::Nobody) => TitleReading::Nobody,
            Err(NoShift::Several) => TitleReading::Several,
        };

        Series {
            first,
            title,
            read_as,
            occurrences: 0,
            may_hide_absence: false,
        }
    }

    /// Applies the `meaning` of the pattern. Without one, withdraws a reading that unknown words could contradict.
    ///
    /// `schedule` has the words that may name the schedule, and `owner` is the person whose own calendar this is.
    fn decide(
        &mut self,
        meaning: Option<TitleMeaning>,
        schedule: &BTreeSet<String>,
        owner: Option<RecordId>,
    ) {
        // The mark means the same in every language, and outweighs any title.
        if self.read_as == TitleReading::OutOfOffice {
            return;
        }
        if meaning == Some(TitleMeaning::Ignore) {
            self.read_as = TitleReading::Ignored;
            return;
        }

        // In a person's own calendar, an event that is given a meaning needs no name.
        let Some(person) = self.title.person.or(meaning.and(owner)) else {
            if self.may_hide_absence {
                self.read_as = TitleReading::Unknown;
            }
            return;
        };

        let words = &self.title.unknown_words;
        let is_explained = words.is_empty()
            || (self.title.names_schedule && words.iter().all(|word| schedule.contains(word)));
        (self.read_as, self.title.shift) = match meaning {
            Some(TitleMeaning::Primary) => {
                (TitleReading::Primary, Ok((person, ShiftDuty::Primary)))
            }
            Some(TitleMeaning::Backup) => (TitleReading::Backup, Ok((person, ShiftDuty::Backup))),
            Some(TitleMeaning::Absence) => (TitleReading::Absence, Err(NoShift::Absence(person))),
            None if !is_explained => (TitleReading::Unknown, self.title.shift),
            _ => return,
        };
    }

    /// Returns why the title is not understood, and the remedy. Returns `None` if it is understood.
    fn doubt(&self) -> Option<String> {
        const ONE_NAME: &str = "if it is a shift or an absence, put the name or e-mail address of one contact in its title";

        match (self.read_as, self.title.shift) {
            (TitleReading::Nobody | TitleReading::Several, Err(reason)) => {
                Some(format!("{reason}, so it is ignored; {ONE_NAME}"))
            }
            (TitleReading::Ambiguous, Err(reason)) => {
                Some(format!("{reason}; say what this title means"))
            }
            (TitleReading::Unknown, Err(reason @ (NoShift::Nobody | NoShift::Several))) => {
                Some(format!(
                    "{reason}, and could be an absence; {ONE_NAME}, or else give it the meaning ignore"
                ))
            }
            (TitleReading::Unknown, _) => Some(format!(
                "has \"{:.80}\", which is not understood; say what this title means",
                self.title.unknown_words.join(" ")
            )),
            _ => None,
        }
    }
}

/// Fails if one of `patterns` needs a meaning.
pub(super) fn check_understood(patterns: &[TitlePattern]) -> Result<(), FieldError> {
    let mut open = patterns
        .iter()
        .filter(|it| matches!(it.read_as, TitleReading::Unknown | TitleReading::Ambiguous));
    let Some(TitlePattern { pattern, line, .. }) = open.next() else {
        return Ok(());
    };

    let others = match open.count() {
        0 => String::new(),
        count => format!(", and for {count} more that a dry run lists"),
    };
    Err(FieldError::new(
        "titles",
        format!(
            "lacks a meaning for \"{pattern:.200}\" (line {line}), which is not understood{others}"
        ),
        format!(
            "give it the meaning primary, backup, absence or ignore, as in --title \"{pattern:.200}=absence\"; if it does not name exactly one contact, correct the name in the file or choose ignore"
        ),
    ))
}
