//! Columns whose meaning is not known. They are named, and they stop an import if they could restrict a row.

use std::collections::BTreeSet;

use vatra_schema::enums::Tlp;

use super::{IGNORE, Meaning, Row, Section, Table, is_placeholder, key, quoted};
use crate::import::ImportProblem;
use crate::import::label::known_colour;
use crate::import::text::excerpt;

/// Number of leading cells that show what a column holds.
const SAMPLE_CELLS: usize = 200;
/// Words in the heading of a column whose colours rate a risk, and are no labels.
const RATING_WORDS: [&str; 8] = [
    "color",
    "colour",
    "confidence",
    "priority",
    "rag",
    "risk",
    "severity",
    "threat",
];

/// Markings other than those of TLP, and the Ukrainian names of its colours, in the form of their keys.
const CONFIDENTIAL: &[&str] = &[
    "internaluseonly",
    "червоний",
    "confidential",
    "дск",
    "дляслужбовогокористування",
    "конфіденційно",
    "жовтий",
    "бурштиновий",
    "poufne",
    "zastrzeżone",
    "konfidencialu",
];

/// Returns whether `text`, or a part of it between punctuation marks, is a marking such as "Confidential".
///
/// Within a sentence, such a word is about something else, as in "theft of confidential data".
pub(in crate::import) fn is_confidential(text: &str) -> bool {
    let mut parts = text.split(|c: char| !c.is_alphanumeric() && c != ' ');
    parts.any(|part| {
        CONFIDENTIAL.contains(&key(part).as_str()) || part.split(' ').any(|word| word == "ДСК")
    })
}

/// Returns whether `heading` is that of a rating.
pub(in crate::import) fn is_rating(heading: &str) -> bool {
    let heading = heading.to_lowercase();
    heading
        .split(|c: char| !c.is_alphabetic())
        .any(|word| RATING_WORDS.contains(&word))
}

impl<M: Meaning> Table<M> {
    /// Returns the names of the columns that have data and no meaning.
    pub(in crate::import) fn ignored_columns(&self) -> Vec<String> {
        let mut seen = BTreeSet::new();
        let mut names = Vec::new();
        for section in &self.sections {
            for (index, column) in section.columns.iter().enumerate() {
                let is_ignored = column.meaning.is_none() && section.cells(index).next().is_some();
                if is_ignored && seen.insert(column.name(index)) {
                    names.push(excerpt(&column.name(index)));
                }
            }
        }
        names
    }
}

impl<M: Meaning> Section<M> {
    /// Returns whether the column `index` holds the colours of TLP or PAP. A column of names can have "Red" once.
    pub(in crate::import) fn has_colours(&self, index: usize) -> bool {
        let cells = self
            .cells(index)
            .map(|(_, cell)| cell)
            .filter(|cell| !is_placeholder(cell));
        let sample = Vec::from_iter(cells.take(SAMPLE_CELLS));
        let colours = sample
            .iter()
            .filter(|cell| known_colour(cell).is_some())
            .count();

        let has_amber = sample
            .iter()
            .any(|cell| matches!(known_colour(cell), Some(Tlp::Amber | Tlp::AmberStrict)));
        (has_amber || colours * 2 >= sample.len()) && !is_rating(&self.columns[index].heading)
    }

    /// Fails if an unknown column has the colour of a restrictive label.
    pub(in crate::import) fn refuse_unread_labels(&self) -> Result<(), ImportProblem> {
        for index in self.unknown().filter(|index| self.has_colours(*index)) {
            if let Some((row, _)) = self
                .cells(index)
                .find(|(_, cell)| known_colour(cell) > Some(Tlp::Green))
            {
                return Err(self.unexplained(row, index, "tlp"));
            }
        }
        Ok(())
    }

    /// Fails if an unknown column has a cell that `matters`, and that the meaning `name` would explain.
    pub(in crate::import) fn refuse_unread(
        &self,
        name: &str,
        matters: impl Fn(&str) -> bool,
    ) -> Result<(), ImportProblem> {
        for index in self.unknown() {
            if let Some((row, _)) = self.cells(index).find(|(_, cell)| matters(cell)) {
                return Err(self.unexplained(row, index, name));
            }
        }
        Ok(())
    }

    /// Returns the positions of the columns that neither their heading nor the operator explains.
    fn unknown(&self) -> impl Iterator<Item = usize> {
        (0..self.columns.len()).filter(|index| {
            self.columns[*index].meaning.is_none() && !self.columns[*index].is_chosen
        })
    }

    /// Returns the refusal of a table whose ignored column `index` could restrict `row`. `meaning` would explain the cell.
    pub(in crate::import) fn unexplained(
        &self,
        row: &Row,
        index: usize,
        meaning: &str,
    ) -> ImportProblem {
        let heading = excerpt(&self.columns[index].name(index));
        let detail = format!(
            "{}: {} could change what the row means, but its column is not read for that",
            self.cell_name(row, index),
            quoted(row.cell(index))
        );
        ImportProblem::new("", detail).with_remedy(format!(
            "say what the column means, as in --column \"{heading}={meaning}\", or add --column \"{heading}={IGNORE}\""
        ))
    }
}
