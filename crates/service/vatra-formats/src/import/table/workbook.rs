//! Tables in xlsx workbooks.
//!
//! A cell becomes the text that a CSV file would have, with its date in ISO 8601 and the stored value of its formula.
//! Cells are read one by one, because `calamine`'s ranges allocate for the size that a sheet declares.

use std::fmt::Display;
use std::io::{Cursor, Read};
use std::sync::LazyLock;

use calamine::{DataRef, ExcelDateTime, Reader, SheetType, SheetVisible, Style, Xlsx};
use csv::StringRecord;
use regex::Regex;
use zip::ZipArchive;

use super::header::{Finder, SEARCHED_ROWS, captioned_labels};
use super::{Grid, Limits, Meaning, NAMED_MAX, Row, quoted, too_large};
use crate::encoding;
use crate::import::ImportProblem;
use crate::import::file::FileOptions;

/// Maximum number of members of the archive.
const PARTS_MAX: usize = 10_000;
/// Maximum number of sheets.
const SHEETS_MAX: usize = 200;
/// The last column of a sheet, XFD.
const COLUMNS_MAX: usize = 16_384;

/// The markup in a header, a footer, a note or a text box: XML tags, and codes such as `&C` or `&"Arial,Bold"`.
static MARKUP: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r#"</?(?:a:)?[rt]\b[^>]*>|(?<gap><[^>]*>|&amp;(?:(?:"|&quot;).*?(?:"|&quot;)|K[0-9A-F]{6}|[0-9]+|[A-Z]))"#;
    Regex::new(pattern).expect("the pattern is valid")
});

/// Reads the sheet that `options` name, or else the only one with data.
pub(super) fn read<M: Meaning>(bytes: &[u8], options: &FileOptions) -> Result<Grid, ImportProblem> {
    let mut book = Workbook::open(bytes, M::LIMITS)?;
    let sheets = book.sheets_with_data()?;
    let name = book.choose_sheet(&sheets, options.sheet.as_deref())?;

    let mut grid = book.read_sheet(&name)?;
    grid.asides.append(&mut book.asides);

    // A cover, or the title of another table, can have the label of the whole workbook. The rows of that table cannot.
    let finder = Finder::<M>::new(options);
    for other in sheets.iter().filter(|other| **other != name) {
        let mut rows = book.read_cells(other, SEARCHED_ROWS)?.rows;
        rows.retain(|row| row.width() == 1 || !finder.is_data(row));
        grid.asides.extend(rows.iter().map(Row::text));
        grid.asides.extend(captioned_labels(&rows));
    }

    grid.asides.push(name.clone());
    grid.captions.push(name);
    Ok(grid)
}

/// Returns the names of the visible sheets that have data.
pub(super) fn sheet_names(bytes: &[u8], limits: Limits) -> Result<Vec<String>, ImportProblem> {
    Workbook::open(bytes, limits)?.sheets_with_data()
}

/// Returns the address of the cell in the row `number` and the column `index`, such as `C5`.
pub(super) fn address(number: usize, index: usize) -> String {
    let mut letters = String::new();
    let mut rest = index + 1;
    while rest > 0 {
        letters.insert(0, char::from(b'A' + ((rest - 1) % 26) as u8));
        rest = (rest - 1) / 26;
    }
    format!("{letters}{number}")
}

fn damaged(error: impl Display) -> ImportProblem {
    let detail = format!("the workbook is damaged: {}", quoted(&error.to_string()));
    ImportProblem::new("", detail)
        .with_remedy("open it in a spreadsheet, and save it again as xlsx")
}

fn too_many_bytes(limits: Limits) -> ImportProblem {
    too_large(limits.unpacked_bytes >> 20, "MiB when it is unpacked")
}

struct Workbook<'a> {
    xlsx: Xlsx<Cursor<&'a [u8]>>,
    limits: Limits,
    /// The text of page headers and footers, notes and text boxes. Office puts its sensitivity labels there.
    asides: Vec<String>,
    /// Whether any sheet has merged cells, and whether any has formulas. Each costs another pass.
    has_merged_cells: bool,
    has_formulas: bool,
    /// Size of the text that may still be read. Many cells can share one long string.
    text_budget: usize,
}

impl<'a> Workbook<'a> {
    /// Unpacks the archive once to bound its size, which `calamine` does not, and then opens it.
    fn open(bytes: &'a [u8], limits: Limits) -> Result<Workbook<'a>, ImportProblem> {
        let mut zip = ZipArchive::new(Cursor::new(bytes)).map_err(damaged)?;
        if zip.len() > PARTS_MAX {
            return Err(too_large(PARTS_MAX, "parts"));
        }
        if zip.decompressed_size() > Some(limits.unpacked_bytes as u128) {
            return Err(too_many_bytes(limits));
        }

        let mut asides = Vec::new();
        let mut has_merged_cells = false;
        let mut has_formulas = false;
        let mut budget = limits.unpacked_bytes;
        let mut content = Vec::new();
        for index in 0..zip.len() {
            let part = zip.by_index(index).map_err(damaged)?;
            let name = part.name().map_err(damaged)?.into_owned();

            // The declared size can be false.
            content.clear();
            part.take(budget as u64 + 1)
                .read_to_end(&mut content)
                .map_err(damaged)?;
            budget = budget
                .checked_sub(content.len())
                .ok_or_else(|| too_many_bytes(limits))?;

            if name.starts_with("xl/worksheets/") {
                let xml = encoding::decode_lossy(&content, None);
                has_merged_cells |= xml.contains("mergeCell ");
                has_formulas |= xml.contains("</f>");
                asides
                    .extend(element(&xml, "<headerFooter", "</headerFooter>").map(without_markup));
            } else if ["xl/comments", "xl/threadedComments/", "xl/drawings/drawing"]
                .iter()
                .any(|it| name.starts_with(it))
            {
                asides.push(without_markup(&encoding::decode_lossy(&content, None)));
            }
        }

        let xlsx = Xlsx::new(Cursor::new(bytes)).map_err(damaged)?;
        if xlsx.sheets_metadata().len() > SHEETS_MAX {
            return Err(too_large(SHEETS_MAX, "sheets"));
        }
        Ok(Workbook {
            xlsx,
            limits,
            asides,
            has_merged_cells,
            has_formulas,
            text_budget: limits.unpacked_bytes,
        })
    }

    /// Returns the names of the sheets that have data. Hidden ones, which hold lists of choices, do not count.
    fn sheets_with_data(&mut self) -> Result<Vec<String>, ImportProblem> {
        let mut names = Vec::new();
        for sheet in self.xlsx.sheets_metadata().to_vec() {
            let is_shown =
                sheet.typ == SheetType::WorkSheet && sheet.visible == SheetVisible::Visible;
            if is_shown && !self.read_cells(&sheet.name, 1)?.rows.is_empty() {
                names.push(sheet.name);
            }
        }
        Ok(names)
    }

    fn choose_sheet(
        &self,
        with_data: &[String],
        wanted: Option<&str>,
    ) -> Result<String, ImportProblem> {
        let detail = match (wanted, with_data) {
            (None, [only]) => return Ok(only.clone()),
            (None, []) => {
                return Err(ImportProblem::new(
                    "",
                    "the workbook has no sheet with data",
                ));
            }
            (None, _) => "the workbook has several sheets with data".to_owned(),
            (Some(wanted), _) => {
                let is_wanted =
                    |name: &String| name.trim().to_lowercase() == wanted.trim().to_lowercase();
                if let Some(name) = self.xlsx.sheet_names().into_iter().find(is_wanted) {
                    return Ok(name);
                }
                format!("the workbook has no sheet {}", quoted(wanted))
            }
        };

        let names = Vec::from_iter(with_data.iter().take(NAMED_MAX).map(|name| quoted(name)));
        let detail = format!("{detail}; its sheets are {}", names.join(", "));
        Err(ImportProblem::new("", detail).with_remedy("choose one with --sheet"))
    }

    fn read_sheet(&mut self, name: &str) -> Result<Grid, ImportProblem> {
        let mut grid = self.read_cells(name, usize::MAX)?;
        if self.has_formulas {
            self.check_formulas(name)?;
        }
        if self.has_merged_cells {
            self.repeat_merged_cells(name, &mut grid.rows)?;
        }
        Ok(grid)
    }

    /// Reads up to `rows_max` rows of a sheet.
    fn read_cells(&mut self, name: &str, rows_max: usize) -> Result<Grid, ImportProblem> {
        let mut grid = Grid {
            is_workbook: true,
            ..Grid::default()
        };
        let mut row = Row {
            number: 0,
            cells: StringRecord::new(),
            follows_gap: false,
        };

        let mut reader = self.xlsx.worksheet_cells_reader(name).map_err(damaged)?;
        while grid.rows.len() < rows_max
            && let Some((cell, style)) = reader.next_cell_with_style_id().map_err(damaged)?
        {
            let style = reader.styles().get(style);
            let text = text_of(cell.get_value(), style);
            let text = text.trim();
            if text.is_empty() {
                continue;
            }
            self.text_budget = self
                .text_budget
                .checked_sub(text.len())
                .ok_or_else(|| too_many_bytes(self.limits))?;

            let (row_index, index) = cell.get_position();
            let (number, index) = (row_index as usize + 1, index as usize);
            if number < row.number
                || index >= COLUMNS_MAX
                || (number == row.number && index < row.cells.len())
            {
                return Err(damaged("its cells are out of order"));
            }

            // People strike through what no longer holds, instead of deleting it.
            if style
                .and_then(|style| style.font.as_ref())
                .is_some_and(|font| font.strikethrough)
            {
                grid.warn(format!(
                    "cell {} is struck through, so {} was left out",
                    address(number, index),
                    quoted(text)
                ));
                continue;
            }

            if number > row.number {
                let next = Row {
                    number,
                    cells: StringRecord::with_capacity(row.cells.as_slice().len(), row.cells.len()),
                    follows_gap: number > row.number + 1,
                };
                push(&mut grid, std::mem::replace(&mut row, next), self.limits)?;
            }
            while row.cells.len() < index {
                row.cells.push_field("");
            }
            row.cells.push_field(text);
        }

        push(&mut grid, row, self.limits)?;
        Ok(grid)
    }

    /// Fails if a formula has no stored value, as in a workbook that a script has written.
    fn check_formulas(&mut self, name: &str) -> Result<(), ImportProblem> {
        let mut reader = self.xlsx.worksheet_cells_reader(name).map_err(damaged)?;
        while let Some(cell) = reader.next_cell_with_formula_metadata().map_err(damaged)? {
            if cell.formula.is_some() && cell.value == DataRef::Empty {
                let address = address(cell.pos.0 as usize + 1, cell.pos.1 as usize);
                let detail = format!("cell {address} has a formula without a stored value");
                return Err(ImportProblem::new("", detail)
                    .with_remedy("open the workbook in a spreadsheet, and save it"));
            }
        }
        Ok(())
    }

    /// Copies the text of each merged cell to all the rows that it spans, such as one date for a day's two shifts.
    fn repeat_merged_cells(&mut self, name: &str, rows: &mut [Row]) -> Result<(), ImportProblem> {
        for range in self.xlsx.merge_cells_by_sheet_name(name).map_err(damaged)? {
            let Ok(first) =
                rows.binary_search_by_key(&(range.start.0 as usize + 1), |row| row.number)
            else {
                continue;
            };
            let index = range.start.1 as usize;
            let text = rows[first].cell(index).to_owned();

            for row in rows[first + 1..]
                .iter_mut()
                .take_while(|row| row.number <= range.end.0 as usize + 1)
            {
                let width = row.cells.len().max(index + 1);
                let cost = row.cells.as_slice().len() + text.len() + width;
                self.text_budget = self
                    .text_budget
                    .checked_sub(cost)
                    .ok_or_else(|| too_many_bytes(self.limits))?;

                let cells = (0..width).map(|at| if at == index { &text } else { row.cell(at) });
                row.cells = cells.collect();
            }
        }
        Ok(())
    }
}

fn push(grid: &mut Grid, row: Row, limits: Limits) -> Result<(), ImportProblem> {
    // A heading can be `#`, and an error is `#N/A`.
    let is_comment = row.cell(0).starts_with("# ");
    grid.push(row, is_comment, limits)
}

/// Returns the part of `xml` from the tag `start` to the tag `end`.
fn element<'a>(xml: &'a str, start: &str, end: &str) -> Option<&'a str> {
    let rest = &xml[xml.find(start)?..];
    Some(&rest[..rest.find(end)?])
}

/// Returns the text in `xml`. The tags of runs join their text, because one word can have several.
fn without_markup(xml: &str) -> String {
    let replace = |found: &regex::Captures<'_>| found.name("gap").map_or("", |_| " ");
    MARKUP.replace_all(xml, replace).into_owned()
}

fn text_of<'a>(value: &'a DataRef<'_>, style: Option<&Style>) -> std::borrow::Cow<'a, str> {
    match value {
        DataRef::SharedString(text) => (*text).into(),
        DataRef::String(text) | DataRef::DateTimeIso(text) | DataRef::DurationIso(text) => {
            text.into()
        }
        DataRef::Int(number) => number.to_string().into(),
        DataRef::Float(number) => number.to_string().into(),
        DataRef::Bool(true) => "TRUE".into(),
        DataRef::Bool(false) => "FALSE".into(),
        DataRef::DateTime(time) => {
            let format = style.and_then(|style| style.number_format.as_ref());
            date_text(
                time,
                format.is_some_and(|format| format.format_code.contains(':')),
            )
            .into()
        }
        DataRef::Error(error) => error.to_string().into(),
        DataRef::Empty => "".into(),
    }
}

/// Formats a date, a time of day, or both. Midnight is kept if the cell `shows_clock`: a shift that ends then differs from
/// one that ends with that day.
fn date_text(time: &ExcelDateTime, shows_clock: bool) -> String {
    const SECONDS_PER_DAY: f64 = 86_400.0;

    // Adding twelve hours to a date leaves an error of some microseconds.
    let seconds = (time.as_f64() * SECONDS_PER_DAY).round() as i64;
    if time.as_f64() < 2.0 {
        let seconds = if seconds == 86_400 {
            seconds
        } else {
            seconds % 86_400
        };
        return format!(
            "{:02}:{:02}:{:02}",
            seconds / 3600,
            seconds / 60 % 60,
            seconds % 60
        );
    }

    let (year, month, day, hour, minute, second, millisecond) = time.to_ymd_hms_milli();
    let exact = jiff::civil::DateTime::new(
        year as i16,
        month as i8,
        day as i8,
        hour as i8,
        minute as i8,
        second as i8,
        i32::from(millisecond) * 1_000_000,
    );
    match exact.and_then(|exact| exact.round(jiff::Unit::Second)) {
        Ok(rounded) if shows_clock || seconds % 86_400 != 0 => {
            format!("{} {}", rounded.date(), rounded.time())
        }
        Ok(rounded) => rounded.date().to_string(),
        Err(_) => time.as_f64().to_string(),
    }
}
