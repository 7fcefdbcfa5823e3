//! Tables in text, with commas, semicolons, tabs or vertical bars between their columns.

use std::io::{Cursor, SeekFrom};

use csv::{Reader, ReaderBuilder, StringRecord, Terminator, Trim};

use super::header::{Finder, Position, SEARCHED_ROWS};
use super::{Grid, Limits, Meaning, Row};
use crate::import::ImportProblem;
use crate::import::file::FileOptions;
use crate::import::lines::{is_comment, with_line_feeds};

/// The delimiters. Of two that fit equally well, the later one wins.
const DELIMITERS: [u8; 4] = *b"|,;\t";
/// Maximum number of leading bytes from which the delimiter is chosen.
const SAMPLE_BYTES_MAX: usize = 256 * 1024;
/// Size of the parser's buffer, which is filled again after each comment and empty line.
const BUFFER_BYTES: usize = 1024;

/// Reads the rows of `text`, with the delimiter that its header has.
pub(super) fn read<M: Meaning>(text: &str, options: &FileOptions) -> Result<Grid, ImportProblem> {
    // abuse.ch writes a space before each opening quote, which CSV does not allow.
    let text = with_line_feeds(text).replace(r#"", ""#, r#"",""#);

    let declared = text.lines().next().and_then(declared_delimiter);
    let delimiter = declared.unwrap_or_else(|| choose_delimiter::<M>(&text, options));

    let mut parser = Parser::new(delimiter, M::LIMITS);
    parser.parse(&text, usize::MAX)?;
    Ok(parser.grid)
}

/// Parses the line `sep=;`, with which a file tells Excel its delimiter.
fn declared_delimiter(line: &str) -> Option<u8> {
    match line.trim_matches(['"', '\r', '\n']).as_bytes() {
        [b's', b'e', b'p', b'=', delimiter] if DELIMITERS.contains(delimiter) => Some(*delimiter),
        _ => None,
    }
}

/// Returns the delimiter that gives the header the most known headings, and then the most cells.
fn choose_delimiter<M: Meaning>(text: &str, options: &FileOptions) -> u8 {
    let sample = &text[..text.floor_char_boundary(SAMPLE_BYTES_MAX)];
    let finder = Finder::<M>::new(options);

    let fit = |delimiter: u8| {
        // An error is reported when the whole text is read.
        let mut parser = Parser::new(delimiter, M::LIMITS);
        let _ = parser.parse(sample, SEARCHED_ROWS);

        let grid = parser.grid;
        let (row, known) = match finder.first(&grid) {
            Some(Position::Row(index)) => (&grid.rows[index], finder.known(&grid.rows[index])),
            Some(Position::Comment(index)) => {
                (&grid.comments[index], finder.known(&grid.comments[index]))
            }
            // Without a header, a bar is part of a value such as `192.0.2.1|443`.
            None if grid.has_bars => return None,
            None => (grid.rows.get(finder.first_data(&grid.rows)?)?, 0),
        };
        (row.cells.len() > 1).then_some((known, row.cells.len()))
    };

    let fitting = DELIMITERS
        .into_iter()
        .filter_map(|delimiter| Some((fit(delimiter)?, delimiter)));
    fitting
        .max_by_key(|(fit, _)| *fit)
        .map_or(b',', |(_, delimiter)| delimiter)
}

struct Parser {
    delimiter: u8,
    limits: Limits,
    grid: Grid,
    /// Number of the current line.
    number: usize,
    /// Whether the previous line was empty.
    is_after_gap: bool,
}

impl Parser {
    fn new(delimiter: u8, limits: Limits) -> Parser {
        let grid = Grid {
            has_bars: delimiter == b'|',
            ..Grid::default()
        };
        Parser {
            delimiter,
            limits,
            grid,
            number: 1,
            is_after_gap: false,
        }
    }

    /// Reads up to `rows_max` rows of `text`, and the comments among them.
    fn parse(&mut self, text: &str, rows_max: usize) -> Result<(), ImportProblem> {
        let mut reader = ReaderBuilder::new()
            .delimiter(self.delimiter)
            .terminator(Terminator::Any(b'\n'))
            .quoting(!self.grid.has_bars)
            .has_headers(false)
            .flexible(true)
            .trim(Trim::All)
            .buffer_capacity(BUFFER_BYTES)
            .from_reader(Cursor::new(text));

        let mut rest = text;
        while let Some(line) = rest.split_inclusive('\n').next()
            && self.grid.rows.len() < rows_max
        {
            let mut length = line.len();
            if line.trim().is_empty() || declared_delimiter(line).is_some() {
                self.is_after_gap = true;
            } else if self.is_comment(line) {
                // A quote in a comment opens no cell.
                let cells = line.split(char::from(self.delimiter));
                let cells = cells.map(|cell| cell.trim().trim_matches('"'));
                self.push(cells.collect(), true)?;
            } else if !is_rule(line) {
                let (cells, end) = read_record(&mut reader, text.len() - rest.len())
                    .map_err(|error| ImportProblem::new("", format!("invalid CSV: {error}")))?;
                length = end - (text.len() - rest.len());

                self.check_quotes(&rest[..length], length == rest.len())?;
                self.push(cells, false)?;
            }

            self.number += rest[..length].matches('\n').count();
            rest = &rest[length..];
        }

        Ok(())
    }

    /// Returns whether `line` is a comment. Within a table, only `#` starts one, because a row can start with `;`.
    fn is_comment(&self, line: &str) -> bool {
        line.starts_with('#') || (self.grid.rows.is_empty() && is_comment(line))
    }

    /// Fails if `record` has a quote that swallows the rest of the file.
    fn check_quotes(&self, record: &str, is_last: bool) -> Result<(), ImportProblem> {
        if is_last && record.trim_end().contains('\n') && record.matches('"').count() % 2 == 1 {
            let detail = format!("line {} opens a quote that is never closed", self.number);
            return Err(ImportProblem::new("", detail).with_remedy("close or remove the quote"));
        }
        Ok(())
    }

    fn push(&mut self, cells: StringRecord, is_comment: bool) -> Result<(), ImportProblem> {
        let row = Row {
            number: self.number,
            cells,
            follows_gap: self.is_after_gap,
        };
        self.is_after_gap = row.width() == 0;
        self.grid.push(row, is_comment, self.limits)
    }
}

/// Reads the record at the byte offset `start`, and returns it with the offset of its end.
fn read_record(
    reader: &mut Reader<Cursor<&str>>,
    start: usize,
) -> csv::Result<(StringRecord, usize)> {
    let mut position = csv::Position::new();
    position.set_byte(start as u64);
    if reader.position().byte() != position.byte() {
        reader.seek_raw(SeekFrom::Start(position.byte()), position)?;
    }

    let mut record = StringRecord::new();
    reader.read_record(&mut record)?;
    Ok((record, reader.position().byte() as usize))
}

/// Returns whether `line` is drawn below a header or around a table, as in `|---|:--|`.
fn is_rule(line: &str) -> bool {
    line.contains("--")
        && line.contains(['|', '+'])
        && line
            .chars()
            .all(|c| c.is_whitespace() || "-+|:=".contains(c))
}
