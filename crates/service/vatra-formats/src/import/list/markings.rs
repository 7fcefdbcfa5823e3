//! The labels and restrictions of a list or a pasted text.

use std::collections::{BTreeMap, BTreeSet};

use vatra_schema::enums::{Handling, Tlp};
use vatra_schema::observable::Observable;

use super::columns::Column;
use super::plain::split_comment;
use super::table::{self, RowReader};
use super::{Content, detect};
use crate::import::label::{Label, known_colour};
use crate::import::lines::is_comment;
use crate::import::table::Table;
use crate::import::{FileOptions, ImportDefaults, handling};
use crate::indicators::{Extraction, Found, extract};

/// What a text says about the use of its values.
#[derive(Debug, Default)]
pub struct Markings {
    /// The strictest label anywhere in the text.
    pub(super) label: Label,
    /// The strictest colour that is a line or a cell of its own, whose caption is elsewhere or in another language.
    pub(super) colour: Option<Tlp>,
    /// The restrictions on lines without a value, which apply to all values.
    pub(super) handling: BTreeSet<Handling>,
    /// The restrictions beside a value.
    by_value: BTreeMap<Observable, BTreeSet<Handling>>,
    /// The values that a table in the text lists as victims, or as not to be blocked.
    spared: BTreeSet<Observable>,
}

impl Markings {
    /// Reads the markings of `text`. The caller bounds its size.
    #[must_use]
    pub fn of(text: &str) -> Markings {
        let mut markings = Markings::default();
        for line in text.lines() {
            markings.label.merge(Label::from_text(line));
            markings.colour = markings.colour.max(bare_colour(line));

            let rules = handling_beside_values(line);
            if rules.is_empty() {
                continue;
            }

            let (data, _) = split_comment(line);
            let Extraction {
                found, rejected, ..
            } = extract(data);
            if is_comment(line) {
                markings.handling.extend(rules);
            } else if found.is_empty() && rejected.is_empty() {
                markings.handling.extend(handling::find_in_text(data));
            } else {
                markings.restrict(found, &rules);
            }
        }

        // Cells that were copied from a spreadsheet have bare colours below a heading.
        if detect::has_header(text, &FileOptions::default()) {
            markings.colour = None;
            markings.add_table(text);
        }
        markings
    }

    /// Returns the strictest TLP label that the text states or mentions.
    #[must_use]
    pub fn tlp(&self) -> Option<Tlp> {
        self.label.strictest().max(self.colour)
    }

    /// Returns the restrictions that apply to `value`.
    #[must_use]
    pub fn handling_of(&self, value: &Observable) -> BTreeSet<Handling> {
        &self.handling | &self.beside(value)
    }

    /// Returns whether a table in the text lists `value` as a victim, or as not to be blocked.
    #[must_use]
    pub fn spares(&self, value: &Observable) -> bool {
        self.spared.contains(value)
    }

    pub(super) fn beside(&self, value: &Observable) -> BTreeSet<Handling> {
        self.by_value.get(value).cloned().unwrap_or_default()
    }

    fn restrict(&mut self, values: Vec<Found>, rules: &BTreeSet<Handling>) {
        for found in values {
            self.by_value
                .entry(found.observable)
                .or_default()
                .extend(rules);
        }
    }

    fn add_table(&mut self, text: &str) {
        let Ok(mut table) = Table::<Column>::from_text(text, &FileOptions::default()) else {
            return;
        };

        // The text is not refused as a table, so a doubt spares its row as it does in a sealed poll.
        let defaults = ImportDefaults {
            is_polled: true,
            audience: Some(Vec::new()),
            ..ImportDefaults::default()
        };
        self.label.merge(table.surrounding_label());

        let mut content = Content::default();
        for section in &mut table.sections {
            table::infer_meanings(section);
            let Ok(mut reader) = RowReader::new(section, &defaults, &mut content) else {
                continue;
            };

            // The prose below a table is not among its rows.
            for row in section.rows.iter().filter(|row| row.width() > 1) {
                let Ok(reading) = reader.interpret(row, &mut content) else {
                    continue;
                };
                let is_spared =
                    reading.omission.is_some() || reading.template.indicator.to_ids == Some(false);

                self.label.merge(reading.template.label);
                for cell in reading.candidates {
                    if !reading.template.handling.is_empty() {
                        self.restrict(extract(cell.text).found, &reading.template.handling);
                    }
                    if is_spared || cell.meaning == Some(&Column::Bystander) {
                        self.spared.extend(
                            extract(cell.text)
                                .found
                                .into_iter()
                                .map(|found| found.observable),
                        );
                    }
                }
            }
        }
    }
}

/// Returns the strictest restrictive colour that is the whole `line`, or one of its cells.
fn bare_colour(line: &str) -> Option<Tlp> {
    let cells = line
        .split(['\t', '|'])
        .filter(|cell| !cell.contains(|c: char| c.is_ascii_digit() || c == '.'));
    cells
        .filter_map(known_colour)
        .max()
        .filter(|tlp| *tlp > Tlp::Green)
}

/// Returns the handling restrictions beside the values in `data`. A value cannot restrict itself.
pub(super) fn handling_beside_values(data: &str) -> BTreeSet<Handling> {
    if handling::find_in_text(data).is_empty() {
        return BTreeSet::new();
    }

    // A URL can have a comma, which would end it in prose.
    let mut words = Vec::new();
    for word in data.split_whitespace() {
        let mut values = extract(word).found.into_iter().map(|found| found.text);
        let value = values.find(|value| !handling::find_in_text(value).is_empty());
        let start = value.and_then(|value| word.find(&value));
        words.push(&word[..start.unwrap_or(word.len())]);
    }

    handling::find_in_text(&words.join(" "))
}
