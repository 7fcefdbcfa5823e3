//! The indicators of a table, with the labels, dates and verdicts of their rows.
//!
//! A doubt stops the import of a file, because its operator can resolve it. A poll must go on, so it leaves out the rows
//! that are in doubt, and reports them.

use std::collections::BTreeMap;

use vatra_protocol::WallMs;
use vatra_schema::alert_elements::Indicator;
use vatra_schema::enums::{Handling, Tlp};

use super::columns::{Column, is_specific};
use super::markings::handling_beside_values;
use super::{Content, Row, cells, is_value, too_many, verdict};
use crate::import::label::{self, Label};
use crate::import::table::dates::{self, Order};
use crate::import::table::{
    self, Meaning, Section, Table, flag, is_confidential, is_placeholder, key, quoted,
};
use crate::import::{ImportDefaults, ImportProblem, count, handling};

/// Number of leading rows that show what a column holds.
const SAMPLE_ROWS: usize = 200;
/// Words that stand for a date that has not come yet.
const OPEN_ENDS: [&str; 7] = [
    "active",
    "forever",
    "indefinite",
    "now",
    "ongoing",
    "permanent",
    "present",
];

/// Reads the indicators of `table`. Counts the cells of each ignored column in `skipped`.
pub(super) fn read(
    mut table: Table<Column>,
    defaults: &ImportDefaults,
    rows_max: usize,
    skipped: &mut BTreeMap<String, usize>,
) -> Result<Content, ImportProblem> {
    let mut content = Content {
        mentioned: table.surrounding_label(),
        is_blank: table.sections.is_empty() && !table.notes.is_empty(),
        privacy_mark: table.privacy_mark().map(str::to_owned),
        warnings: std::mem::take(&mut table.warnings),
        ..Content::default()
    };
    for note in &table.notes {
        content.label.merge(Label::from_text(note));
    }
    for text in table.notes.iter().chain(&table.asides) {
        content.handling.extend(handling::find_in_text(text));
    }

    if !defaults.is_polled {
        check_captions(&table)?;
    }

    for (position, section) in table.sections.iter_mut().enumerate() {
        infer_meanings(section);
        if !defaults.is_polled {
            check_headers(section, position == 0)?;
        }

        let mut reader = RowReader::new(section, defaults, &mut content)?;
        for row in &section.rows {
            reader.read(row, &mut content)?;
            if content.rows.len() > rows_max {
                return Err(too_many(rows_max));
            }
        }
        reader.count_ignored(skipped);
    }

    Ok(content)
}

/// Returns whether `section` has a heading that shows that it lists indicators.
pub(super) fn is_recognised(section: &Section<Column>) -> bool {
    let mut columns = section.columns.iter();
    columns.any(|column| is_specific(column.meaning.as_ref(), &column.heading))
}

/// Returns the refusal of a table that is not [recognised](is_recognised).
pub(super) fn unrecognised(section: &Section<Column>, alternative: &str) -> ImportProblem {
    let detail = format!(
        "the table has no known heading, so it may list values that are not threats; its columns are {}",
        section.column_names()
    );
    ImportProblem::new("", detail).with_remedy(format!(
        "name the column of the indicators, as in --column \"HEADING=value\"{alternative}"
    ))
}

/// Fails if a title says that the values below it are not to be blocked.
fn check_captions(table: &Table<Column>) -> Result<(), ImportProblem> {
    // The heading of a single column is its title too.
    let single = table
        .sections
        .iter()
        .filter(|section| section.header_width == 1)
        .map(|section| &section.columns[0]);
    let headings = single
        .filter(|column| column.meaning.is_none() && !column.is_chosen)
        .map(|column| &column.heading);
    let Some(caption) = table
        .captions
        .iter()
        .chain(headings)
        .find(|caption| verdict::is_harmless_caption(caption))
    else {
        return Ok(());
    };

    let detail = format!(
        "the caption {} says that the values below it are not threats",
        quoted(caption)
    );
    Err(ImportProblem::new("", detail)
        .with_remedy("remove those values, or change the caption if they are to be blocked"))
}

/// Fails if the rows of `section` may be anything but indicators. Detection has checked the first table of a text file.
fn check_headers(section: &Section<Column>, is_first: bool) -> Result<(), ImportProblem> {
    if is_first && section.is_workbook && section.columns.len() > 1 && !is_recognised(section) {
        return Err(unrecognised(section, ""));
    }

    // In a file with an empty line after every row, a gap means nothing.
    for rows in section.rows.windows(3).filter(|rows| !rows[2].follows_gap) {
        let [above, row, below] = rows else { continue };
        if (row.follows_gap || (above.follows_gap && above.width() == 1))
            && is_unknown_header(section, row, below)
        {
            let detail = format!(
                "{} looks like the header of another table, with unknown headings",
                section.row_name(row)
            );
            return Err(ImportProblem::new("", detail).with_remedy(
                "give each table a file or sheet of its own, or name the headings with --column",
            ));
        }
    }
    Ok(())
}

/// Returns whether `row` has only words, of which one is above a value.
fn is_unknown_header(section: &Section<Column>, row: &table::Row, below: &table::Row) -> bool {
    let has_type = section
        .columns
        .iter()
        .any(|column| column.meaning == Some(Column::Type));
    let is_word = |(_, cell): (usize, &str)| {
        !(cell.contains(|c: char| c.is_ascii_digit() || c == '.')
            || (has_type && cells::is_type(cell)))
    };

    row.width() > 1
        && row.filled().all(is_word)
        && row
            .filled()
            .any(|(index, _)| Column::is_data(below.cell(index)))
}

/// Corrects the meanings that the content of a column contradicts. Those that the operator has chosen stay.
pub(super) fn infer_meanings(section: &mut Section<Column>) {
    for index in 0..section.header_width {
        let sample = section
            .rows
            .iter()
            .take(SAMPLE_ROWS)
            .map(|row| row.cell(index));
        let cells = Vec::from_iter(sample.filter(|cell| !cell.is_empty()));
        let how_many =
            |is_match: fn(&str) -> bool| cells.iter().filter(|cell| is_match(cell)).count();
        let has_type = section
            .columns
            .iter()
            .any(|column| column.meaning == Some(Column::Type));

        let column = &section.columns[index];
        let meaning = match column.meaning {
            _ if column.is_chosen => continue,
            None | Some(Column::Value | Column::Tags)
                if !has_type && how_many(cells::is_type) > how_many(is_value) =>
            {
                Some(Column::Type)
            }
            // "Data" is a date in Polish and Lithuanian.
            Some(Column::Value) if !cells.is_empty() && how_many(is_date) == cells.len() => None,
            // In `ip,ioc`, the second column describes the first.
            Some(Column::Value)
                if !has_type && how_many(Column::is_data) == 0 && has_typed_values(section) =>
            {
                Some(Column::Comment)
            }
            // An expiry can be a period, such as "30 days".
            Some(Column::ValidUntil)
                if key(&column.heading).starts_with("expirat") && how_many(is_date) == 0 =>
            {
                None
            }
            // Malware has a distribution too, such as "spam".
            Some(Column::Distribution) if !section.has_heading_like("event") => None,
            _ => continue,
        };
        section.columns[index].meaning = meaning;
    }
}

fn has_typed_values(section: &Section<Column>) -> bool {
    let is_typed = |index: usize| matches!(section.columns[index].meaning, Some(Column::Typed(_)));
    let mut first = section
        .rows
        .first()
        .into_iter()
        .flat_map(table::Row::filled);
    first.any(|(index, cell)| is_typed(index) && Column::is_data(cell))
}

fn is_date(cell: &str) -> bool {
    [Order::DayFirst, Order::MonthFirst]
        .into_iter()
        .any(|order| dates::instant(cell, Some(order)).is_some())
}

/// Parses a level of distribution as MISP numbers or names it.
fn distribution_level(cell: &str) -> Option<u8> {
    Some(match key(cell).as_str() {
        "0" | "yourorganisationonly" => 0,
        "1" | "thiscommunityonly" => 1,
        "2" | "connectedcommunities" => 2,
        "3" | "allcommunities" => 3,
        "4" | "sharinggroup" => 4,
        "5" | "inheritevent" => 5,
        _ => return None,
    })
}

/// What the cells of a row say about its values.
#[derive(Default)]
pub(super) struct Reading<'a> {
    /// The fields that all its indicators share.
    pub(super) template: Row,
    /// The cells that can have indicators, each with the meaning of its column.
    pub(super) candidates: Vec<cells::Cell<'a>>,
    /// Why the row is left out, if it is.
    pub(super) omission: Option<String>,
}

/// Reads the rows of one table.
pub(super) struct RowReader<'a> {
    section: &'a Section<Column>,
    defaults: &'a ImportDefaults,
    order: Option<Order>,
    /// For each column, what its heading and content say if its meaning is unknown.
    hints: Vec<Hint>,
    /// For each column, the number of cells that have contributed nothing, or `None` once one has.
    unused: Vec<Option<usize>>,
}

/// The sign that an unknown column could restrict rows.
#[derive(Clone, Copy, PartialEq)]
enum Hint {
    None,
    /// Its cells are the colours of TLP or PAP.
    Colours,
    /// Its heading is like "Removed".
    Removed,
    /// Its heading is like "Status".
    Status,
    /// Its heading is like "Block".
    Block,
    /// It has a few different words, and one is like "Blocked". Any other may mean the opposite.
    Verdicts,
}

impl<'a> RowReader<'a> {
    pub(super) fn new(
        section: &'a Section<Column>,
        defaults: &'a ImportDefaults,
        content: &mut Content,
    ) -> Result<RowReader<'a>, ImportProblem> {
        let indexes = 0..section.columns.len();
        let is_date = |index: &usize| {
            section.columns[*index]
                .meaning
                .as_ref()
                .is_some_and(Column::is_date)
        };
        let order = match section.date_order(&Vec::from_iter(indexes.clone().filter(is_date))) {
            Err(problem) if defaults.is_polled => {
                content.warn(problem.with_advice());
                None
            }
            order => order?,
        };

        Ok(RowReader {
            section,
            defaults,
            order,
            hints: indexes.map(|index| hint(section, index)).collect(),
            unused: vec![Some(0); section.columns.len()],
        })
    }

    /// Adds the indicators of `row` to `content`.
    fn read(&mut self, row: &'a table::Row, content: &mut Content) -> Result<(), ImportProblem> {
        let mut reading = self.interpret(row, content)?;
        if let Some(reason) = reading.omission {
            content.is_blank = true;
            content.warn(format!("skipped a row: {reason}"));
            return Ok(());
        }

        let row_type = std::mem::take(&mut reading.template.indicator.kind);
        let indicators = cells::indicators_of(&reading.candidates, &row_type);
        if indicators.is_empty() && reading.template.indicator.pattern.is_some() {
            reading.template.indicator.kind = row_type;
            content.rows.push(reading.template);
            return Ok(());
        }

        for (
            index,
            Indicator {
                kind,
                value,
                to_ids,
                ..
            },
        ) in indicators
        {
            self.unused[index] = None;

            let mut row = reading.template.clone();
            row.indicator.kind = kind;
            row.indicator.value = value;
            row.indicator.to_ids = to_ids.or(row.indicator.to_ids);
            content.rows.push(row);
        }
        Ok(())
    }

    /// Reads what the cells of `row` say about its values.
    pub(super) fn interpret(
        &mut self,
        row: &'a table::Row,
        content: &mut Content,
    ) -> Result<Reading<'a>, ImportProblem> {
        let mut reading = Reading::default();
        for (index, text) in row.filled() {
            let column = &self.section.columns[index];
            if column.is_excluded() {
                self.count_unused(index);
                continue;
            }

            let meaning = self.meaning(index, text);
            let label = Label::from_text(text);
            if meaning != Some(&Column::Tlp) && label.is_stray_in(text, self.defaults) {
                reading.omission = Some(self.section.unexplained(row, index, "tlp").with_advice());
                continue;
            }

            content.mentioned.merge(label);
            self.read_cell(row, index, meaning, &mut reading, content);

            let is_free_text = matches!(
                meaning,
                None | Some(Column::Comment | Column::Tags | Column::Reference | Column::Bystander)
            );
            if is_free_text
                && !column.is_chosen
                && row.width() > 1
                && let Some(explanation) = self.doubt(index, meaning, text)
            {
                let problem = self.section.unexplained(row, index, explanation);
                if !self.defaults.is_polled {
                    return Err(problem);
                }
                reading.omission = Some(problem.with_advice());
            }

            if matches!(meaning, None | Some(Column::Reference | Column::Bystander)) {
                self.count_unused(index);
            }
            reading.candidates.push(cells::Cell {
                index,
                meaning,
                text,
            });
        }

        // A subtitle or a footer is about the whole table.
        if let [only] = &reading.candidates[..]
            && row.width() == 1
            && !Column::is_data(only.text)
        {
            content.handling.extend(handling::find_in_text(only.text));
        }
        Ok(reading)
    }

    /// Returns the meaning of the cell `text` in the column `index`. Without a header, the cell itself shows it.
    fn meaning(&self, index: usize, text: &str) -> Option<&'a Column> {
        let column = &self.section.columns[index];
        if column.is_chosen || index < self.section.header_width {
            column.meaning.as_ref()
        } else if self.section.header_width > 0 {
            Some(&Column::Comment)
        } else if cells::is_type(text) {
            Some(&Column::Type)
        } else if is_value(text) {
            None
        } else {
            Some(&Column::Comment)
        }
    }

    /// Stores the cell of `row` in the column `index` in the field that its `meaning` names.
    fn read_cell(
        &self,
        row: &table::Row,
        index: usize,
        meaning: Option<&Column>,
        reading: &mut Reading<'_>,
        content: &mut Content,
    ) {
        let Some(meaning) = meaning else { return };
        let text = row.cell(index);
        let describe = |what: &str| {
            format!(
                "{}: {} {what}",
                self.section.cell_name(row, index),
                quoted(text)
            )
        };

        let template = &mut reading.template;
        match meaning {
            Column::Type => {
                template.indicator.kind = Vec::from_iter(text.split_whitespace()).join("-")
            }
            Column::Pattern => template.indicator.pattern = Some(text.to_owned()),
            Column::Comment => template.set_comment(text),
            Column::Tags => template.label.merge(Label::from_text(text)),
            Column::Tlp => template.label.merge(Label::from_tlp_field(Some(text))),
            Column::Pap => template.handling.extend(handling::parse_pap(text)),
            Column::ToIds => {
                let flag = flag(text);
                if flag.is_none() && !is_placeholder(text) {
                    content.warn(describe("is neither true nor false, so the row is context"));
                }
                template.indicator.to_ids =
                    Some(flag == Some(true) && template.indicator.to_ids != Some(false));
            }
            // In Microsoft Defender, "Alert" means that the value is not blocked. An IDS logs every match as one.
            Column::Status
                if verdict::is_watch_only(text)
                    || (key(text) == "alert"
                        && self.section.has_heading_like("indicatorvalue")) =>
            {
                template.indicator.to_ids = Some(false)
            }
            Column::Status if verdict::is_harmless_status(text) => {
                reading.omission = Some(describe("says not to block it"))
            }
            Column::Status
                if (self.section.columns[index].is_chosen || self.has_verdicts(index))
                    && !verdict::is_threat_status(text) =>
            {
                content.warn(describe("is not a known status, so the row is context"));
                template.indicator.to_ids = Some(false);
            }
            Column::Removed if verdict::is_marked(text) => {
                reading.omission = Some(describe("says not to block it"))
            }
            Column::Distribution => match distribution_level(text) {
                Some(1) if !self.defaults.include_community => {
                    reading.omission = Some(describe(
                        "means \"this community only\", which needs --include-community",
                    ));
                }
                Some(1..=3 | 5) => {}
                _ => template.label.is_restricted = true,
            },
            _ if meaning.is_date() => match self.date(text) {
                Ok(at) => *date_field(&mut template.indicator, meaning) = at,
                // Without its date, an old value would be blocked as fresh. A poll keeps it, because nobody can correct it.
                Err(())
                    if self.defaults.is_polled
                        && matches!(meaning, Column::FirstSeen | Column::LastSeen) =>
                {
                    content.warn(describe(
                        "is not a date such as 2027-01-31, and was ignored",
                    ));
                }
                Err(()) => template.problem = Some(describe("is not a date such as 2027-01-31")),
            },
            _ => {}
        }

        // Other columns can have text that the attacker chose, such as a user name.
        if matches!(
            meaning,
            Column::Comment | Column::Tags | Column::Tlp | Column::Pap
        ) {
            template.handling.extend(handling_beside_values(text));
        }
    }

    /// Parses a date. Programs write an unset one as zeros, or as the first day of their calendar.
    fn date(&self, text: &str) -> Result<Option<WallMs>, ()> {
        match dates::instant(text, self.order) {
            Some(at) => Ok(Some(at).filter(|at| at.0 > 0)),
            None if is_placeholder(text)
                || OPEN_ENDS.contains(&key(text).as_str())
                || key(text).bytes().all(|byte| byte == b'0') =>
            {
                Ok(None)
            }
            None => Err(()),
        }
    }

    /// Returns the meaning that would explain `text`, if it could restrict its row in a way that is not applied.
    fn doubt(&self, index: usize, meaning: Option<&Column>, text: &str) -> Option<&'static str> {
        let is_read = matches!(meaning, Some(Column::Comment | Column::Tags));
        let is_restriction = |rule: Handling| !handling::is_permission(rule);

        match self.hints[index] {
            Hint::Colours if label::known_colour(text) > Some(Tlp::Green) => Some("tlp"),
            Hint::Removed if verdict::is_marked(text) => Some("removed"),
            Hint::Block if flag(text) == Some(false) || text == "-" => Some("to_ids"),
            Hint::Status | Hint::Verdicts if verdict::is_harmless_status(text) => Some("status"),
            _ if self.has_verdicts(index) && !verdict::is_threat_status(text) => Some("status"),
            _ if meaning == Some(&Column::Bystander) => None,
            _ if verdict::is_harmless(text, meaning.is_some() || self.defaults.is_polled) => {
                Some("status")
            }
            _ if meaning.is_none() && !Column::is_data(text) && is_confidential(text) => {
                Some("tlp")
            }
            _ if !is_read && handling_beside_values(text).into_iter().any(is_restriction) => {
                Some("tags")
            }
            _ => None,
        }
    }

    /// Returns whether an unknown word in the column `index` is a reason not to block. In a feed, it rarely is.
    fn has_verdicts(&self, index: usize) -> bool {
        self.hints[index] == Hint::Verdicts && !self.defaults.is_polled
    }

    fn count_unused(&mut self, index: usize) {
        if let Some(count) = &mut self.unused[index] {
            *count += 1;
        }
    }

    fn count_ignored(&self, skipped: &mut BTreeMap<String, usize>) {
        for (index, cells) in self.unused.iter().enumerate() {
            count(
                skipped,
                &format!("column {}", self.section.column_name(index)),
                cells.unwrap_or(0),
            );
        }
    }
}

fn hint(section: &Section<Column>, index: usize) -> Hint {
    let heading = &section.columns[index].heading;
    if verdict::is_removal_heading(heading) {
        Hint::Removed
    } else if verdict::is_block_heading(heading) {
        Hint::Block
    } else if section.has_colours(index) {
        Hint::Colours
    } else if matches!(section.columns[index].meaning, None | Some(Column::Status))
        && verdict::are_verdicts(section.cells(index).map(|(_, cell)| cell))
    {
        Hint::Verdicts
    } else if verdict::is_status_heading(heading) {
        Hint::Status
    } else {
        Hint::None
    }
}

fn date_field<'a>(indicator: &'a mut Indicator, column: &Column) -> &'a mut Option<WallMs> {
    match column {
        Column::FirstSeen => &mut indicator.first_seen,
        Column::LastSeen => &mut indicator.last_seen,
        Column::ValidFrom => &mut indicator.valid_from,
        _ => &mut indicator.valid_until,
    }
}
