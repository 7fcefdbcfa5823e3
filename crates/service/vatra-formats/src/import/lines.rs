//! Lines and comments, as lists and delimited tables have them.

use std::borrow::Cow;

use crate::import::label;

/// Returns `text` with line feeds, if its lines end with a carriage return alone, as in Excel's "CSV (Macintosh)".
pub(super) fn with_line_feeds(text: &str) -> Cow<'_, str> {
    if text.trim_end().contains('\n') {
        return Cow::Borrowed(text);
    }
    Cow::Owned(text.replace('\r', "\n"))
}

/// Returns whether `line` is a comment, or has only a TLP label.
pub(super) fn is_comment(line: &str) -> bool {
    let line = line.trim();

    // A row of a table can start with an empty cell.
    let is_after_semicolon = line
        .strip_prefix(';')
        .is_some_and(|rest| rest.starts_with(' ') || !rest.contains(';'));
    let has_mark = ["#", "! ", "@@", "//"]
        .iter()
        .any(|mark| line.starts_with(mark));
    has_mark || is_after_semicolon || label::parse_tlp_text(line).is_some()
}

/// Returns the lines that are neither blank nor comments.
pub(super) fn data_lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines()
        .filter(|line| !line.trim().is_empty() && !is_comment(line))
}
