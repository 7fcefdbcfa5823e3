//! Parsing of a calendar, with the checks that the lenient parser omits.

use calcard::icalendar::ICalendar;
use calcard::{Entry, Parser};
use vatra_protocol::FieldError;

pub(super) fn parse(text: &str) -> Result<ICalendar, FieldError> {
    check_structure(text)?;

    let mut parser = Parser::new(text);
    match (parser.entry(), parser.entry()) {
        (Entry::ICalendar(calendar), Entry::Eof) => Ok(calendar),
        _ => Err(invalid(1, "the file is not exactly one calendar")),
    }
}

/// Checks that every line is a property and that every component ends.
///
/// The lenient parser skips such errors, which could drop shifts, and the strict one rejects every event.
fn check_structure(text: &str) -> Result<(), FieldError> {
    let mut open = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        if line.is_empty() || line.starts_with([' ', '\t']) {
            continue;
        }
        let Some((name, value)) = line.trim_end().split_once([':', ';']) else {
            return Err(invalid(number, "it is not a property"));
        };

        if name.eq_ignore_ascii_case("BEGIN") {
            open.push((number, value));
        } else if name.eq_ignore_ascii_case("END")
            && open
                .pop()
                .is_none_or(|(_, begun)| !begun.eq_ignore_ascii_case(value))
        {
            return Err(invalid(number, "this END does not match the last BEGIN"));
        }
    }

    match open.pop() {
        Some((number, _)) => Err(invalid(number, "this BEGIN has no END")),
        None => Ok(()),
    }
}

pub(super) fn invalid(line: usize, problem: &str) -> FieldError {
    FieldError::new(
        "text",
        format!("is invalid at line {line}: {problem}"),
        "correct the calendar and export it again",
    )
}
