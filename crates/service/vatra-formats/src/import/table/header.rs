//! The search for headers, which divides rows into titles and tables.
//!
//! A header has no value of the kind that the table lists. The first one is the row that best fits the data below it.
//! A later row starts another table if it has known headings.

use csv::StringRecord;
use vatra_schema::enums::Tlp;

use super::{
    Column, Grid, Meaning, Row, Section, Table, is_rating, is_same_heading, quoted, row_name,
};
use crate::import::file::FileOptions;
use crate::import::{handling, label};

/// Number of leading rows among which the first header is.
pub(super) const SEARCHED_ROWS: usize = 100;
/// Maximum number of rows with a value above that header, such as one with the author's address. With more, they are a table.
const PREAMBLE_VALUES_MAX: usize = 5;

/// Where the first header is.
#[derive(Clone, Copy)]
pub(super) enum Position {
    Row(usize),
    Comment(usize),
}

/// Recognises the headings of one kind of table, and those that the operator has named.
pub(super) struct Finder<'a, M> {
    options: &'a FileOptions,
    meaning: std::marker::PhantomData<M>,
}

impl<'a, M: Meaning> Finder<'a, M> {
    pub(super) fn new(options: &'a FileOptions) -> Finder<'a, M> {
        Finder {
            options,
            meaning: std::marker::PhantomData,
        }
    }

    /// Returns whether the operator has named `cell` as a heading. A number is the position of a column instead.
    fn is_named(&self, cell: &str) -> bool {
        let mut named = self.options.columns.iter();
        named
            .any(|(heading, _)| heading.parse::<usize>().is_err() && is_same_heading(cell, heading))
    }

    fn is_heading(&self, cell: &str) -> bool {
        self.is_named(cell) || M::is_heading(cell)
    }

    /// Returns the number of known headings in `row`.
    pub(super) fn known(&self, row: &Row) -> usize {
        row.filled()
            .filter(|(_, cell)| self.is_heading(cell))
            .count()
    }

    /// Returns whether `row`, which has no value, is a row like `data` whose value is missing or mistyped.
    fn continues(&self, row: &Row, data: &Row) -> bool {
        let is_certain = |(_, cell): (usize, &str)| {
            self.is_named(cell) || (M::is_heading(cell) && !M::is_content(cell))
        };
        let repeats_content =
            |(at, cell): (usize, &str)| M::is_content(cell) && M::is_content(data.cell(at));

        let certain = row.filled().filter(|cell| is_certain(*cell)).count();
        let is_set_apart = certain > 1 || (certain == 1 && row.number > data.number + 1);
        let has_number = row
            .cells
            .iter()
            .any(|cell| cell.starts_with(|c: char| c.is_ascii_digit()));
        let is_vague = certain == 0 && self.known(row) < row.width();
        !is_set_apart && (has_number || is_vague || row.filled().any(repeats_content))
    }

    /// Returns whether `row` has a value. A heading that the operator names outweighs one like `feed.name` beside it.
    pub(super) fn is_data(&self, row: &Row) -> bool {
        row.cells.iter().any(M::is_data) && !row.filled().any(|(_, cell)| self.is_named(cell))
    }

    /// Returns the position of the first row that has a value and is not a title.
    pub(super) fn first_data(&self, rows: &[Row]) -> Option<usize> {
        let rows = &rows[..rows.len().min(SEARCHED_ROWS)];
        let has_columns = rows.iter().any(|row| row.width() > 1);
        let is_title = |row: &Row| has_columns && row.width() == 1 && row.text().contains(' ');
        rows.iter()
            .position(|row| self.is_data(row) && !is_title(row))
    }

    /// Finds the first header.
    pub(super) fn first(&self, grid: &Grid) -> Option<Position> {
        let rows = &grid.rows[..grid.rows.len().min(SEARCHED_ROWS)];
        let first_data = self.first_data(rows);
        let leading = self.best_fit(rows, first_data);

        // A line such as "Contact; soc@cert.example" can be above the header.
        let later = first_data.and_then(|start| {
            let is_header = |row: &Row| {
                !self.is_data(row) && self.known(row) > 1 && !self.continues(row, &rows[start])
            };
            let index = (start..rows.len()).find(|&at| is_header(&rows[at]))?;
            let values = rows[..index].iter().filter(|row| self.is_data(row));
            (values.count() <= PREAMBLE_VALUES_MAX).then_some(index)
        });
        let is_own_table = |leading: &Row, later: &Row| {
            let known = self.known(leading);
            known > 1
                || known == leading.width()
                || (known == 1 && leading.width() >= later.width())
        };

        match (leading, later) {
            (Some(leading), Some(later)) if !is_own_table(&rows[leading], &rows[later]) => {
                Some(Position::Row(later))
            }
            (Some(index), _) | (None, Some(index)) => Some(Position::Row(index)),
            (None, None) => self.commented(grid, rows.get(first_data?)?),
        }
    }

    /// Returns the row above the first data that has the most known headings, and headings for the most cells of that data.
    fn best_fit(&self, rows: &[Row], first_data: Option<usize>) -> Option<usize> {
        let data = rows.get(first_data.unwrap_or(rows.len().saturating_sub(1)))?;

        let mut best = None;
        for (index, row) in rows[..first_data.unwrap_or(rows.len())].iter().enumerate() {
            let is_alone = row.width() == 1;
            let is_title = is_alone && data.width() > 1 && !self.is_exact_heading(&row.text());
            if is_title || is_label(row) || self.is_data(row) {
                continue;
            }

            let covered = row.filled().filter(|(at, _)| !data.cell(*at).is_empty());
            let repeated = row
                .filled()
                .filter(|(at, cell)| M::is_content(cell) && M::is_content(data.cell(*at)));
            let score = (self.known(row) + covered.count()).saturating_sub(2 * repeated.count());

            // A title precedes the heading of a single column, but a row without a value follows a wider header.
            if best.is_none_or(|(_, best)| score > best || (score == best && is_alone)) {
                best = Some((index, score));
            }
        }

        best.map(|(index, _)| index)
    }

    /// Returns whether `cell` is a heading even if it is alone on its row, where a title is more likely.
    fn is_exact_heading(&self, cell: &str) -> bool {
        self.is_named(cell) || (M::of(cell).is_some() && !cell.contains(' '))
    }

    /// Finds a header that is written as a comment, as abuse.ch does. A first heading such as `#` has that effect too.
    fn commented(&self, grid: &Grid, data: &Row) -> Option<Position> {
        let fits = |comment: &Row| {
            let has_width = comment.cells.len() == data.cells.len() && comment.cells.len() > 2;
            comment.number < data.number && (has_width || self.known(comment) > 1)
        };

        let index = grid.comments.iter().rposition(fits)?;
        (!self.is_data(&grid.comments[index])).then_some(Position::Comment(index))
    }

    /// Returns whether `row`, which has no value, is the header of another table. `above` is the last row with a value.
    fn starts_table(&self, row: &Row, above: Option<&Row>, below: Option<&Row>) -> bool {
        let known = self.known(row);
        if row.width() == 1 {
            // Above wider rows, it is a subtitle, and the columns stay as they are.
            return known == 1
                && below.is_some_and(|below| below.width() == 1 && self.is_data(below));
        }

        if above
            .or(below)
            .is_some_and(|data| self.continues(row, data))
        {
            return false;
        }

        let replaces_value = |(at, cell): (usize, &str)| {
            self.is_heading(cell) && above.is_some_and(|above| M::is_data(above.cell(at)))
        };
        (known > 1 && known * 2 > row.width()) || row.filled().any(replaces_value)
    }
}

fn is_label(row: &Row) -> bool {
    row.width() <= 2 && label::parse_tlp_text(&row.text()).is_some()
}

/// Returns the labels that `rows` give as a bare colour, beside or below a caption such as "Classification" or "PAP".
pub(super) fn captioned_labels(rows: &[Row]) -> Vec<String> {
    let mut labels = Vec::new();
    for (position, row) in rows.iter().enumerate() {
        for (index, cell) in row
            .filled()
            .filter(|(_, cell)| label::known_colour(cell) > Some(Tlp::Green))
        {
            let beside = index.checked_sub(1).map(|left| row.cell(left));
            let above = position.checked_sub(1).map(|upper| rows[upper].cell(index));

            let captions = Vec::from_iter(beside.into_iter().chain(above));
            if captions
                .iter()
                .any(|caption| handling::is_pap_field(caption))
            {
                labels.push(format!("PAP:{cell}"));
            } else if !captions.iter().any(|caption| is_rating(caption)) {
                labels.push(format!("TLP:{cell}"));
            }
        }
    }
    labels
}

/// Divides `grid` into tables and the text around them.
pub(super) fn divide<M: Meaning>(mut grid: Grid, options: &FileOptions) -> Table<M> {
    let finder = Finder::<M>::new(options);
    let (start, header) = match finder.first(&grid) {
        Some(Position::Row(index)) => (index, Some(grid.rows.remove(index).cells)),
        Some(Position::Comment(index)) => (0, Some(grid.comments[index].cells.clone())),
        None => (0, None),
    };

    let mut table = Table {
        sections: Vec::new(),
        notes: grid.comments.iter().map(Row::text).collect(),
        asides: grid.asides,
        captions: grid.captions,
        warnings: grid.warnings,
    };
    table.asides.extend(captioned_labels(&grid.rows[..start]));
    for row in grid.rows.drain(..start) {
        table
            .captions
            .extend(row.filled().map(|(_, cell)| cell.to_owned()));
        if let Some((_, value)) = row
            .filled()
            .find(|(_, cell)| M::is_data(cell) && !cell.contains(' '))
        {
            let place = row_name(&row, grid.is_workbook);
            let warning = format!(
                "{place} is above the header, so {} was left out",
                quoted(value)
            );
            table.warnings.push(warning);
        }
        table.notes.push(row.text());
    }

    let mut section = Section::new(header.unwrap_or_default(), grid.is_workbook);
    let mut last_data = None;
    let mut rows = grid.rows.into_iter().peekable();
    while let Some(row) = rows.next() {
        let above = last_data.map(|index| &section.rows[index]);
        if finder.is_data(&row) {
            last_data = Some(section.rows.len());
        } else if is_label(&row) {
            table.notes.push(row.text());
            continue;
        } else if finder.starts_table(&row, above, rows.peek()) {
            // The next table can have a title too.
            while section
                .rows
                .pop_if(|row| row.width() == 1 && !finder.is_data(row))
                .is_some()
            {}

            let next = Section::new(row.cells, grid.is_workbook);
            table.add(std::mem::replace(&mut section, next));
            last_data = None;
            continue;
        }

        if row.width() == 1 && last_data != Some(section.rows.len()) {
            table.asides.push(row.text());
            table.captions.push(row.text());
        }
        section.rows.push(row);
    }

    table.add(section);
    table
}

impl<M: Meaning> Table<M> {
    fn add(&mut self, mut section: Section<M>) {
        if section.rows.is_empty() && section.header_width == 0 {
            return;
        }

        let widest = section.rows.iter().map(|row| row.cells.len()).max();
        while section.columns.len() < widest.unwrap_or(0) {
            section.columns.push(Column::new(""));
        }
        self.sections.push(section);
    }
}

impl<M: Meaning> Section<M> {
    fn new(header: StringRecord, is_workbook: bool) -> Section<M> {
        Section {
            columns: header.iter().map(Column::new).collect(),
            header_width: header.len(),
            rows: Vec::new(),
            is_workbook,
        }
    }
}

impl<M: Meaning> Column<M> {
    fn new(heading: &str) -> Column<M> {
        let heading = heading.trim_start_matches('#').trim();
        Column {
            heading: heading.to_owned(),
            meaning: M::of(heading),
            is_chosen: false,
            order: None,
        }
    }
}
