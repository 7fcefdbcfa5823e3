//! Detection of lists and tables from their first lines.

use super::columns::Column;
use super::plain::{has_only_comments, split_comment};
use super::{is_value, table};
use crate::import::lines::{data_lines, with_line_feeds};
use crate::import::table::{Section, Table};
use crate::import::{DETECT_HEAD_BYTES, FileOptions, Format, ImportProblem};
use crate::indicators::extract;

/// Number of leading lines that show whether a file is a table.
const DETECT_LINES: usize = 20;

/// Detects a list or table from its first lines.
pub(in crate::import) fn detect(head: &str) -> Option<Format> {
    let head = &with_line_feeds(head);
    if has_only_comments(head) {
        return Some(Format::List);
    }

    let lines = data_lines(head)
        .take(DETECT_LINES)
        .map(|line| split_comment(line).0);
    if is_delimited(&Vec::from_iter(lines)) {
        return Some(Format::Csv);
    }

    let found = extract(&Vec::from_iter(data_lines(head)).join("\n")).found;
    found
        .iter()
        .any(|it| it.starts_line || it.is_defanged)
        .then_some(Format::List)
}

/// Returns whether most `lines` have the delimiter of the first, and some have a value in a cell.
fn is_delimited(lines: &[&str]) -> bool {
    let Some(first) = lines.first() else {
        return false;
    };
    let delimiters = [',', ';', '\t']
        .into_iter()
        .filter(|mark| first.contains(*mark));
    let Some(delimiter) = delimiters.max_by_key(|mark| first.matches(*mark).count()) else {
        return false;
    };
    let has_value = |line: &str| {
        line.split(delimiter)
            .any(|cell| is_value(cell.trim_matches(['"', ' '])))
    };

    let has_header = extract(first).found.is_empty();
    let records = lines
        .iter()
        .filter(|line| line.contains(delimiter) && (has_header || !is_value(line)));
    records.count() * 2 > lines.len() && lines.iter().any(|line| has_value(line))
}

/// Checks the format that was `detected` for a text file, and corrects it for a table below a title.
///
/// Fails if the file may have values that must not be blocked.
pub(in crate::import) fn confirm(
    head: &str,
    detected: Option<Format>,
    options: &FileOptions,
) -> Result<Option<Format>, ImportProblem> {
    let head = &with_line_feeds(head);
    refuse_zone(head)?;
    if options.is_for_table() {
        return Ok(Some(Format::Csv));
    }

    let first = first_table(head, options).filter(|section| section.columns.len() > 1);
    match first {
        Some(section) if detected == Some(Format::Csv) || is_headed_table(&section) => {
            if !table::is_recognised(&section) {
                let alternative = "; or check that every value in every column is a threat, and then add --format csv";
                return Err(table::unrecognised(&section, alternative));
            }
            Ok(Some(Format::Csv))
        }
        _ if detected == Some(Format::List) && is_prose(head) => {
            let detail = "the file is prose, which can mention values that are not threats";
            let remedy = "add its values with `vatra alert publish --paste`, which shows a preview; or check that every \
                value is a threat, and then add --format list";
            Err(ImportProblem::new("", detail).with_remedy(remedy))
        }
        _ => Ok(detected),
    }
}

/// Returns whether `text` has a header with several columns, of which one is specific to indicators.
pub(super) fn has_header(text: &str, options: &FileOptions) -> bool {
    first_table(text, options)
        .is_some_and(|section| section.header_width > 1 && table::is_recognised(&section))
}

/// Returns the first table among the first lines of `text`.
fn first_table(text: &str, options: &FileOptions) -> Option<Section<Column>> {
    let head = &text[..text.floor_char_boundary(DETECT_HEAD_BYTES)];

    // The head can end within a quoted cell.
    let table = Table::from_text(head, options)
        .or_else(|_| Table::from_text(&format!("{head}\""), options));
    table.ok()?.sections.into_iter().next()
}

/// Returns whether `section` has a header, and most of its rows have several cells, of which one is a value.
fn is_headed_table(section: &Section<Column>) -> bool {
    let has_value =
        |row: &&crate::import::table::Row| row.width() > 1 && row.cells.iter().any(is_value);
    let rows = &section.rows[..section.rows.len().min(DETECT_LINES)];
    section.header_width > 1 && rows.iter().filter(has_value).count() * 2 > rows.len()
}

/// Returns whether the values in `head` are within sentences: none starts a line, and most lines are long or have none.
fn is_prose(head: &str) -> bool {
    /// Number of words from which a line is a sentence, and not a value with its name.
    const SENTENCE_WORDS: usize = 8;

    let lines = Vec::from_iter(data_lines(head).map(|line| split_comment(line).0));
    let is_sentence = |line: &&&str| {
        line.split_whitespace().count() >= SENTENCE_WORDS || extract(line).found.is_empty()
    };

    let is_listed = extract(&lines.join("\n"))
        .found
        .iter()
        .any(|it| it.starts_line);
    !is_listed && lines.iter().filter(is_sentence).count() * 2 > lines.len()
}

/// Fails if `text` is a DNS zone (RFC 1035, section 5). As a list, its exemptions and name servers would be blocked.
pub(super) fn refuse_zone(text: &str) -> Result<(), ImportProblem> {
    if !data_lines(text).any(is_zone_line) {
        return Ok(());
    }

    let detail = "the file is a DNS response policy zone, which is not a supported format";
    Err(ImportProblem::new("", detail).with_remedy("use a plain list of the names to block"))
}

/// Returns whether `line` is a directive, a start of authority or a policy action. A report can quote other records.
fn is_zone_line(line: &str) -> bool {
    let data = line
        .split([';', '#'])
        .next()
        .unwrap_or_default()
        .to_ascii_lowercase();
    let words = Vec::from_iter(data.split_whitespace());

    // A record has its owner, and optionally a TTL and a class, before its type.
    let Some((owner, rest)) = words.split_first() else {
        return false;
    };
    let is_ttl_or_class =
        |word: &&&str| **word == "in" || word.starts_with(|c: char| c.is_ascii_digit());
    let type_at = rest.iter().take_while(is_ttl_or_class).count();

    match rest[type_at..] {
        ["soa", _server, _mailbox, serial, ..] => {
            serial.starts_with('(') || serial.parse::<u32>().is_ok()
        }
        ["cname", target] => {
            matches!(target, "." | "*.")
                || target.starts_with("rpz-")
                || target.trim_end_matches('.') == *owner
        }
        _ => matches!(*owner, "$ttl" | "$origin"),
    }
}
