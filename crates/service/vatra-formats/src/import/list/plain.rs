//! Lists with one indicator per line, and hosts files.

use std::borrow::Cow;

use super::markings::Markings;
use super::{Content, Row, is_value, too_many};
use crate::import::label::Label;
use crate::import::lines::{data_lines, is_comment};
use crate::import::table::is_confidential;
use crate::import::text::excerpt;
use crate::import::{ImportDefaults, ImportProblem};
use crate::indicators::{Extraction, extract};

/// Maximum length of a line whose text is kept as the comment of its values.
const COMMENTED_LINE_BYTES_MAX: usize = 4_096;
const SEPARATORS: [char; 5] = [' ', '\t', ',', ';', '|'];

/// Reads the indicators of a list. A label in a comment line applies to all of them.
pub(super) fn read(
    text: &str,
    rows_max: usize,
    defaults: &ImportDefaults,
) -> Result<Content, ImportProblem> {
    let words = data_lines(text).flat_map(|line| split_comment(line).0.split(SEPARATORS));
    if words.filter(|word| is_value(word)).nth(rows_max).is_some() {
        return Err(too_many(rows_max));
    }

    let mut label = Label::default();
    for comment in text.lines().filter(|line| is_comment(line)) {
        label.merge(Label::from_text(comment));
    }

    let mut content = Content {
        label,
        privacy_mark: text
            .lines()
            .find(|line| is_comment(line) && is_confidential(line))
            .map(str::to_owned),
        is_blank: has_only_comments(text),
        ..Content::default()
    };

    let mut text = Cow::Borrowed(text);
    let mut markings = Markings::of(&text);
    if markings.label.stops_feed(defaults) {
        text = Cow::Owned(without_stray_labels(&text, defaults, &mut content));
        markings = Markings::of(&text);
    }

    // In a feed, a bare colour is more likely a rating.
    let colour = markings.colour.filter(|_| !defaults.is_polled);
    markings.label.merge(Label::from_tlp(colour));

    Ok(Content {
        rows: list_rows(&text, &markings),
        mentioned: markings.label,
        handling: markings.handling,
        ..content
    })
}

/// Empties and reports each line of a feed that has a [stray label](Label::is_stray_in) beside its value.
fn without_stray_labels(text: &str, defaults: &ImportDefaults, content: &mut Content) -> String {
    let mut kept = String::with_capacity(text.len());
    for (number, line) in (1..).zip(text.lines()) {
        // A title can have a link too, but does not start with it.
        let first_word = split_comment(line).0.split(SEPARATORS).next();
        if first_word.is_some_and(is_value) && Label::from_text(line).is_stray_in(line, defaults) {
            content.warn(format!("skipped line {number}, which may have a TLP label"));
        } else {
            kept.push_str(line);
        }
        kept.push('\n');
    }
    kept
}

/// Returns whether `text` is a list without values, as opposed to an empty download.
pub(super) fn has_only_comments(text: &str) -> bool {
    !text.trim().is_empty() && data_lines(text).next().is_none()
}

/// Splits a line into its data and its comment. The data of a line in a hosts file are its names.
pub(super) fn split_comment(line: &str) -> (&str, &str) {
    if is_comment(line) {
        return ("", "");
    }

    let is_mark = |(at, _): &(usize, &str)| line[..*at].ends_with(char::is_whitespace);
    let mark = line.match_indices(['#', ';']).find(is_mark);
    let (data, comment) = line.split_at(mark.map_or(line.len(), |(at, _)| at));

    let data = match data.trim().split_once(char::is_whitespace) {
        Some(("0.0.0.0" | "127.0.0.1", names)) => names,
        _ => data,
    };
    (data.trim(), comment.trim_start_matches(['#', ';']))
}

/// Extracts the values of a list. The rest of a line becomes the comment of its values.
fn list_rows(text: &str, markings: &Markings) -> Vec<Row> {
    let lines = Vec::from_iter(text.lines().map(split_comment));
    let data = Vec::from_iter(lines.iter().map(|(data, _)| *data));
    let extraction = extract(&data.join("\n"));

    let mut rows = Vec::new();
    for rejected in extraction.rejected {
        rows.push(Row::invalid(format!(
            "line {}: {:?}: {}",
            rejected.line, rejected.text, rejected.reason
        )));
    }
    for found in extraction.found {
        let (data, comment) = lines[found.line - 1];
        let mut row = Row {
            handling: markings.beside(&found.observable),
            indicator: found.indicator(),
            ..Row::default()
        };
        if markings.spares(&found.observable) {
            row.indicator.to_ids = Some(false);
        }
        if data.len() + comment.len() <= COMMENTED_LINE_BYTES_MAX {
            row.set_comment(comment);
            row.set_comment(
                data.strip_prefix(&found.text)
                    .unwrap_or(data)
                    .trim_start_matches([' ', '\t', '-', ',', ':']),
            );
        }
        rows.push(row);
    }

    // In prose, such a word is a file name. Alone on a line, it may be a mistyped value.
    for (line, data) in (1..).zip(data) {
        let is_name = data.contains('.') && !data.contains(char::is_whitespace);
        if is_name && extract(data) == Extraction::default() {
            rows.push(Row::invalid(format!(
                "line {line}: {:?}: not a valid address or name",
                excerpt(data)
            )));
        }
    }
    rows
}
