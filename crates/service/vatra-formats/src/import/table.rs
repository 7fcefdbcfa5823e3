//! The reader of tables. Indicators, contacts and rotas all get their rows here.
//!
//! Delimited text and xlsx workbooks become the same rows of trimmed text. The reader then finds the header, sets aside
//! the text around the table, and gives each column its [`Meaning`]. What the cells mean is up to the caller.

pub(super) mod dates;
mod delimited;
mod header;
mod unread;
mod workbook;

use csv::StringRecord;
use unicode_normalization::UnicodeNormalization;

use self::dates::Order;
pub(super) use self::unread::{is_confidential, is_rating};
use crate::import::ImportProblem;
use crate::import::file::{self, FileOptions};
use crate::import::label::Label;
use crate::import::text::excerpt;

/// Maximum number of headings or sheets that a message names.
const NAMED_MAX: usize = 30;
/// Maximum number of warnings about one file.
pub(super) const WARNINGS_MAX: usize = 200;
/// The meaning with which the operator excludes a column.
const IGNORE: &str = "ignore";

/// Spellings of true and false, including those of localised spreadsheets.
const YES: &[&str] = &[
    "1",
    "true",
    "yes",
    "y",
    "x",
    "так",
    "істина",
    "истина",
    "tak",
    "prawda",
    "taip",
    "tiesa",
];
const NO: &[&str] = &[
    "0",
    "false",
    "no",
    "n",
    "ні",
    "хибність",
    "ложь",
    "nie",
    "fałsz",
    "ne",
    "netiesa",
];

/// The largest table that is read for one purpose.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    pub(super) rows: usize,
    /// Number of rows times that of columns.
    pub(super) cells: usize,
    /// Size of an unpacked workbook, and of the text of its cells, in bytes.
    pub(super) unpacked_bytes: usize,
}

/// What a column can mean in one kind of table.
pub(super) trait Meaning: Clone + PartialEq + 'static {
    /// The meanings that the operator can give to a column, by name.
    const NAMED: &'static [(&'static str, Self)];
    const LIMITS: Limits;

    /// Returns the meaning of a heading, if it is known.
    fn of(heading: &str) -> Option<Self>;

    /// Returns whether `cell` is more likely to be a heading than the content of a row.
    fn is_heading(cell: &str) -> bool {
        Self::of(cell).is_some()
    }

    /// Returns whether the heading `cell` can be the content of a row too, as the name of a type can.
    fn is_content(_cell: &str) -> bool {
        false
    }

    /// Returns whether `cell` has the kind of value that the table lists, which no header has.
    fn is_data(cell: &str) -> bool;
}

/// The tables in one file or sheet.
pub(super) struct Table<M> {
    /// The tables, in order. Most files have one.
    pub(super) sections: Vec<Section<M>>,
    /// Comments, titles, and rows that have only a label.
    pub(super) notes: Vec<String>,
    /// Text of a workbook that may be about another sheet, such as a footer. Its labels can only restrict.
    pub(super) asides: Vec<String>,
    /// The cells of the titles, and the name of the sheet.
    pub(super) captions: Vec<String>,
    /// Descriptions of the content that is in no section.
    pub(super) warnings: Vec<String>,
}

/// The rows below one header.
pub(super) struct Section<M> {
    /// One column for each cell of the widest row.
    pub(super) columns: Vec<Column<M>>,
    /// Number of cells of the header, or 0 if there is none.
    pub(super) header_width: usize,
    pub(super) rows: Vec<Row>,
    pub(super) is_workbook: bool,
}

pub(super) struct Column<M> {
    /// The heading as written. It can be empty.
    pub(super) heading: String,
    pub(super) meaning: Option<M>,
    /// Whether the operator has named the meaning, or has said to ignore the column.
    pub(super) is_chosen: bool,
    /// The order of day and month that the operator has named.
    order: Option<Order>,
}

/// A row that is not empty.
#[derive(Clone)]
pub(super) struct Row {
    /// Number of the line or row, starting at 1.
    pub(super) number: usize,
    pub(super) cells: StringRecord,
    /// Whether an empty row is above it.
    pub(super) follows_gap: bool,
}

/// The content of a file or sheet, before its header is known.
#[derive(Default)]
struct Grid {
    rows: Vec<Row>,
    /// The rows that are comments. A header can be among them.
    comments: Vec<Row>,
    /// Whether the columns are separated by vertical bars, which also occur within values.
    has_bars: bool,
    is_workbook: bool,
    captions: Vec<String>,
    asides: Vec<String>,
    warnings: Vec<String>,
    /// Number of cells of the longest row.
    column_count: usize,
}

impl Grid {
    fn warn(&mut self, warning: String) {
        if self.warnings.len() < WARNINGS_MAX {
            self.warnings.push(warning);
        }
    }

    /// Appends a row unless it is empty. Fails if the table then exceeds `limits`.
    fn push(&mut self, row: Row, is_comment: bool, limits: Limits) -> Result<(), ImportProblem> {
        if row.width() == 0 {
            return Ok(());
        }

        if self.rows.len() + self.comments.len() == limits.rows {
            return Err(too_large(limits.rows, "rows"));
        }
        if is_comment {
            self.comments.push(row);
            return Ok(());
        }

        self.column_count = self.column_count.max(row.cells.len());
        self.rows.push(row);
        if self.rows.len().saturating_mul(self.column_count) > limits.cells {
            return Err(too_large(limits.cells, "cells"));
        }
        Ok(())
    }
}

pub(super) fn too_large(limit: usize, unit: &str) -> ImportProblem {
    let detail = format!("the table has more than the maximum of {limit} {unit}");
    ImportProblem::new("", detail).with_remedy("remove what is not needed, or split the file")
}

impl<M: Meaning> Table<M> {
    /// Reads a workbook or a file of delimited text.
    pub(super) fn read(bytes: &[u8], options: &FileOptions) -> Result<Table<M>, ImportProblem> {
        if file::is_workbook(bytes) {
            return Table::new(workbook::read::<M>(bytes, options)?, options);
        }

        file::refuse_document(bytes, options.encoding)?;
        Table::from_text(&file::read_text(bytes, options.encoding)?, options)
    }

    /// Reads text that is delimited by commas, semicolons, tabs or vertical bars.
    pub(super) fn from_text(text: &str, options: &FileOptions) -> Result<Table<M>, ImportProblem> {
        if options.sheet.is_some() {
            let detail = "the file is not a workbook, so it has no sheets";
            return Err(ImportProblem::new("", detail).with_remedy("remove --sheet"));
        }

        Table::new(delimited::read::<M>(text, options)?, options)
    }

    fn new(grid: Grid, options: &FileOptions) -> Result<Table<M>, ImportProblem> {
        let mut table = header::divide::<M>(grid, options);
        for (heading, name) in &options.columns {
            table.choose(heading, name)?;
        }
        Ok(table)
    }

    /// Gives the meaning `name` to the columns with `heading`. A column without a heading is named by its number.
    fn choose(&mut self, heading: &str, name: &str) -> Result<(), ImportProblem> {
        let (meaning, order) = parse_meaning::<M>(name)?;

        let mut is_found = false;
        for section in &mut self.sections {
            for (index, column) in section.columns.iter_mut().enumerate() {
                if is_same_heading(&column.name(index), heading) {
                    column.meaning.clone_from(&meaning);
                    column.order = order;
                    column.is_chosen = true;
                    is_found = true;
                }
            }
        }

        // An emptied feed has no columns at all.
        if is_found || self.sections.is_empty() {
            return Ok(());
        }
        let detail = format!("the table has no column {}", quoted(heading));
        let remedy = format!(
            "name one of its columns: {}",
            self.sections[0].column_names()
        );
        Err(ImportProblem::new("", detail).with_remedy(remedy))
    }

    /// Returns the strictest label in the text around the tables and in their headings.
    pub(super) fn surrounding_label(&self) -> Label {
        let columns = self.sections.iter().flat_map(|section| &section.columns);
        let headings = columns.map(|column| &column.heading);

        let mut label = Label::default();
        for text in self.notes.iter().chain(&self.asides).chain(headings) {
            label.merge(Label::from_text(text));
        }
        label
    }

    /// Returns the title or the footer that marks the table as confidential without a TLP label, if there is one.
    pub(super) fn privacy_mark(&self) -> Option<&str> {
        let mark = self
            .captions
            .iter()
            .chain(&self.asides)
            .find(|caption| is_confidential(caption))?;
        self.surrounding_label()
            .effective()
            .is_none()
            .then_some(mark)
    }
}

/// Parses the name of a meaning, which can end with the order of day and month, as in `last_seen:dmy`.
fn parse_meaning<M: Meaning>(text: &str) -> Result<(Option<M>, Option<Order>), ImportProblem> {
    let (name, order) = match text.trim().rsplit_once(':') {
        Some((name, "dmy")) => (name, Some(Order::DayFirst)),
        Some((name, "mdy")) => (name, Some(Order::MonthFirst)),
        _ => (text, None),
    };

    let name = key(name);
    if name == IGNORE {
        return Ok((None, None));
    }
    if let Some((_, meaning)) = M::NAMED.iter().find(|(known, _)| key(known) == name) {
        return Ok((Some(meaning.clone()), order));
    }

    let detail = format!("{} is not the meaning of a column", quoted(text));
    let remedy = format!("use one of {}", meaning_names::<M>().join(", "));
    Err(ImportProblem::new("", detail).with_remedy(remedy))
}

/// Returns the names of the meanings that the operator can choose.
pub(super) fn meaning_names<M: Meaning>() -> Vec<&'static str> {
    let names = M::NAMED.iter().map(|(name, _)| *name);
    names.chain([IGNORE]).collect()
}

/// Returns the names of the visible sheets that have data. Any file but a workbook has none.
pub(super) fn sheet_names<M: Meaning>(bytes: &[u8]) -> Result<Vec<String>, ImportProblem> {
    if !file::is_workbook(bytes) {
        return Ok(Vec::new());
    }
    workbook::sheet_names(bytes, M::LIMITS)
}

impl<M: Meaning> Column<M> {
    /// Returns the heading, or else the number of the column, which has the position `index`.
    pub(super) fn name(&self, index: usize) -> String {
        if self.heading.is_empty() {
            return (index + 1).to_string();
        }
        self.heading.clone()
    }

    /// Returns whether the operator has said to ignore the column.
    pub(super) fn is_excluded(&self) -> bool {
        self.is_chosen && self.meaning.is_none()
    }

    /// Returns the name of the column's meaning. There is none if the column is unknown.
    pub(super) fn meaning_name(&self) -> Option<&'static str> {
        let Some(meaning) = &self.meaning else {
            return self.is_chosen.then_some(IGNORE);
        };
        let named = M::NAMED.iter().find(|(_, other)| other == meaning);
        named.map(|(name, _)| *name)
    }
}

impl<M: Meaning> Section<M> {
    /// Returns the cells of the column `index` that are not empty, with their rows.
    pub(super) fn cells(&self, index: usize) -> impl Iterator<Item = (&Row, &str)> {
        let cells = self.rows.iter().map(move |row| (row, row.cell(index)));
        cells.filter(|(_, cell)| !cell.is_empty())
    }

    /// Returns whether the key of any heading starts with `start`.
    pub(super) fn has_heading_like(&self, start: &str) -> bool {
        self.columns
            .iter()
            .any(|column| key(&column.heading).starts_with(start))
    }

    /// Returns the positions of the columns that have one of the `meanings`.
    pub(super) fn indexes(&self, meanings: &[M]) -> Vec<usize> {
        let has_meaning = |index: &usize| {
            self.columns[*index]
                .meaning
                .as_ref()
                .is_some_and(|it| meanings.contains(it))
        };
        (0..self.columns.len()).filter(has_meaning).collect()
    }

    /// Returns the cells of `row` that have `meaning`, without placeholders.
    pub(super) fn texts<'a>(
        &'a self,
        row: &'a Row,
        meaning: &M,
    ) -> impl Iterator<Item = &'a str> + use<'a, M> {
        let meaning = Some(meaning.clone());
        let cells = row
            .filled()
            .filter(move |(index, _)| self.columns[*index].meaning == meaning);
        cells
            .map(|(_, cell)| cell)
            .filter(|cell| !is_placeholder(cell))
    }

    /// Returns the label of `row`: that in the columns with `meaning`, and any that another cell mentions.
    pub(super) fn label_of(&self, row: &Row, meaning: &M) -> Label {
        let mut label = Label::default();
        for cell in self.texts(row, meaning) {
            label.merge(Label::from_tlp_field(Some(cell)));
        }
        for (_, cell) in row
            .filled()
            .filter(|(index, _)| !self.columns[*index].is_excluded())
        {
            label.merge(Label::from_text(cell));
        }
        label
    }

    /// Fails unless a column has one of the `meanings`. The message calls its cells `what`, and proposes the meaning `name`.
    pub(super) fn require(
        &self,
        meanings: &[M],
        what: &str,
        name: &str,
    ) -> Result<(), ImportProblem> {
        if !self.indexes(meanings).is_empty() {
            return Ok(());
        }

        let detail = format!(
            "the table has no known heading for its {what}; its columns are {}",
            self.column_names()
        );
        Err(ImportProblem::new("", detail).with_remedy(format!(
            "name that column, as in --column \"HEADING={name}\""
        )))
    }

    /// Names the column `index` in a message.
    pub(super) fn column_name(&self, index: usize) -> String {
        quoted(&self.columns[index].name(index))
    }

    /// Lists the columns in a message.
    pub(super) fn column_names(&self) -> String {
        let names = (0..self.columns.len().min(NAMED_MAX)).map(|index| self.column_name(index));
        Vec::from_iter(names).join(", ")
    }

    /// Names a row in a message, as an editor or a spreadsheet numbers it.
    pub(super) fn row_name(&self, row: &Row) -> String {
        row_name(row, self.is_workbook)
    }

    /// Names a cell in a message.
    pub(super) fn cell_name(&self, row: &Row, index: usize) -> String {
        let column = self.column_name(index);
        if self.is_workbook {
            return format!(
                "cell {}, column {column}",
                workbook::address(row.number, index)
            );
        }
        format!("line {}, column {column}", row.number)
    }

    /// Returns the order of day and month in the columns `indexes`, or `None` if no cell depends on it.
    ///
    /// Fails if the cells allow both orders or neither. Columns are decided together, because one program wrote them.
    pub(super) fn date_order(&self, indexes: &[usize]) -> Result<Option<Order>, ImportProblem> {
        if let Some(order) = indexes.iter().find_map(|index| self.columns[*index].order) {
            return Ok(Some(order));
        }

        let cells = indexes.iter().flat_map(|&index| {
            self.cells(index)
                .map(move |(row, cell)| ((row, index), cell))
        });
        dates::order_of(cells).map_err(|(row, index)| {
            let column = &self.columns[index];
            let detail = format!(
                "{}: {} could have the day or the month first",
                self.cell_name(row, index),
                quoted(row.cell(index))
            );
            let remedy = format!(
                "write the dates as 2027-01-31, or name their order with --column \"{}={}:dmy\" or :mdy",
                excerpt(&column.name(index)),
                column.meaning_name().unwrap_or_default()
            );
            ImportProblem::new("", detail).with_remedy(remedy)
        })
    }
}

impl Row {
    /// Returns the cell in the column `index`, which is empty if the row ends before it.
    pub(super) fn cell(&self, index: usize) -> &str {
        self.cells.get(index).unwrap_or_default()
    }

    /// Returns the cells that are not empty, with their positions.
    pub(super) fn filled(&self) -> impl Iterator<Item = (usize, &str)> {
        self.cells
            .iter()
            .enumerate()
            .filter(|(_, cell)| !cell.is_empty())
    }

    /// Returns the number of cells that are not empty.
    pub(super) fn width(&self) -> usize {
        self.filled().count()
    }

    /// Returns the cells as one line, so that `TLP` and `AMBER` in two cells make a label.
    fn text(&self) -> String {
        Vec::from_iter(self.filled().map(|(_, cell)| cell)).join(" ")
    }
}

fn row_name(row: &Row, is_workbook: bool) -> String {
    let unit = if is_workbook { "row" } else { "line" };
    format!("{unit} {}", row.number)
}

/// Returns the letters and digits of a heading or a word in lower case, which is the form in which they are compared.
pub(super) fn key(text: &str) -> String {
    // U+02BC, the Ukrainian apostrophe, counts as a letter. macOS writes a letter and its accent as two characters.
    let significant = text
        .nfc()
        .filter(|c| c.is_alphanumeric() && *c != '\u{2bc}');
    significant.flat_map(char::to_lowercase).collect()
}

fn is_same_heading(heading: &str, other: &str) -> bool {
    // A heading such as `#` has an empty key.
    let heading_key = key(heading);
    heading == other.trim() || (!heading_key.is_empty() && heading_key == key(other))
}

/// Returns whether `cell` stands for a missing value.
pub(super) fn is_placeholder(cell: &str) -> bool {
    const WORDS: [&str; 9] = [
        "",
        "na",
        "nil",
        "none",
        "null",
        "unknown",
        "never",
        "немає",
        "brak",
    ];
    WORDS.contains(&key(cell).as_str())
}

/// Parses a flag.
pub(super) fn flag(cell: &str) -> Option<bool> {
    let key = key(cell);
    if YES.contains(&key.as_str()) || matches!(cell, "+" | "✓" | "✔") {
        return Some(true);
    }
    NO.contains(&key.as_str()).then_some(false)
}

/// Quotes the start of a cell or a name for a message.
pub(super) fn quoted(text: &str) -> String {
    format!("{:?}", vatra_protocol::text::excerpt(text))
}
