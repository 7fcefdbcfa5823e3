//! Tests for the NDJSON importer.

use vatra_formats::import::{LINE_BYTES_MAX, NESTING_MAX, check_syntax};
use vatra_formats::{Format, ImportDefaults, ItemLocation};
use vatra_protocol::Class;

use crate::{all, drafts, problems};

const SMALLEST: &str =
    r#"{"kind":"outage","title":"Power","severity":"severe","sectors":["energy"],"tlp":"clear"}"#;

fn no_defaults() -> ImportDefaults {
    ImportDefaults::default()
}

#[test]
fn valid_lines_are_imported_and_invalid_lines_reported() {
    let amber = SMALLEST.replace("clear", "amber");
    let typo = SMALLEST.replace("title", "titel");
    let exercise = SMALLEST.replace("\"tlp\"", "\"exercise\":{\"exercise_id\":\"x\"},\"tlp\"");
    let file = format!(
        "\u{feff}{SMALLEST}\n\n{{\"kind\":\n{amber}\n{typo}\r\n{exercise}\n{SMALLEST}\n{}",
        SMALLEST.replace("Power", "Water")
    );
    let file = file.into_bytes();

    let reported = problems(&file, Format::Ndjson, &no_defaults());
    let lines: Vec<usize> = reported
        .iter()
        .map(|(location, _)| match location {
            ItemLocation::Line(number) => *number,
            other => panic!("{other}"),
        })
        .collect();
    assert_eq!(lines, [3, 4, 5, 6, 7]);

    for ((_, problem), part) in reported.iter().zip([
        "is not valid JSON",
        "audience: is required when tlp is",
        "titel: is not a known field",
        "exercise: must be a string",
        "is a duplicate of line 1",
    ]) {
        assert!(
            problem.contains(part),
            "{problem:?} does not contain {part:?}"
        );
    }

    let good: Vec<ItemLocation> = all(&file, Format::Ndjson, &no_defaults())
        .into_iter()
        .filter(|i| i.result.is_ok())
        .map(|i| i.location)
        .collect();
    assert_eq!(good, [ItemLocation::Line(1), ItemLocation::Line(8)]);
}

#[test]
fn external_id_is_kept_or_derived_from_line() {
    let given = SMALLEST.replace("{\"kind\"", "{\"external_id\":\"ours:1\",\"kind\"");
    let drafts = drafts(
        format!("{given}\n  {SMALLEST} \n").as_bytes(),
        Format::Ndjson,
        &no_defaults(),
    );
    assert_eq!(drafts[0].external_id.as_deref(), Some("ours:1"));

    // SHA-256 of the trimmed line. This golden value keeps imports idempotent across versions.
    assert_eq!(
        drafts[1].external_id.as_deref(),
        Some("line:bff9a603bc5165510d5fc5568b9c0921")
    );
}

#[test]
fn indented_alert_and_array_are_read_like_lines() {
    let other = SMALLEST.replace("Power", r#"Water, \"hot\" \\"#);
    let indent = |line: &str| line.replace('{', "{\r\n  ").replace("\",\"", "\",\r\n  \"");
    let read = |text: String| {
        assert_eq!(
            vatra_formats::detect(text.as_bytes(), "a.json"),
            Some(Format::Ndjson)
        );
        drafts(text.as_bytes(), Format::Ndjson, &no_defaults())
    };

    let expected = read(format!("{SMALLEST}\n{other}"));
    assert_eq!(read(indent(SMALLEST)), expected[..1]);
    assert_eq!(read(format!("[{SMALLEST}, {other}]")), expected);
    assert_eq!(
        read(format!("[\n{},\n{}\n]\n", indent(SMALLEST), indent(&other))),
        expected
    );

    let truncated = format!("[\n{SMALLEST},");
    assert!(check_syntax(truncated.as_bytes(), Format::Ndjson, &no_defaults()).is_err());
}

#[test]
fn defaults_apply_to_unset_fields() {
    let own = SMALLEST.replace("\"tlp\"", "\"class\":\"routine\",\"tlp\"");
    let file = format!("{SMALLEST}\n{own}");
    let classes = |defaults: &ImportDefaults| -> Vec<Class> {
        drafts(file.as_bytes(), Format::Ndjson, defaults)
            .iter()
            .map(|draft| draft.class.unwrap_or(draft.severity.class()))
            .collect()
    };
    assert_eq!(classes(&no_defaults()), [Class::Flash, Class::Routine]);

    let writers = vec!["UA".parse().expect("a code"), "LT".parse().expect("a code")];
    let defaults = ImportDefaults {
        class: Some(Class::Bulk),
        writers: writers.clone(),
        ..no_defaults()
    };
    assert_eq!(classes(&defaults), [Class::Bulk, Class::Routine]);
    assert_eq!(
        drafts(file.as_bytes(), Format::Ndjson, &defaults)[0].writers,
        writers
    );
}

#[test]
fn oversized_and_deeply_nested_lines_are_rejected() {
    let long = format!("{{\"title\":\"{}\"}}", "x".repeat(LINE_BYTES_MAX));
    let deep = format!(
        "{{\"a\":{}{}}}",
        "[".repeat(NESTING_MAX),
        "]".repeat(NESTING_MAX)
    );
    let reported = problems(
        format!("{long}\n{deep}\n").as_bytes(),
        Format::Ndjson,
        &no_defaults(),
    );
    assert!(
        reported[0].1.ends_with("the limit is 8388608"),
        "{}",
        reported[0].1
    );
    assert_eq!(reported[1].1, "JSON is nested deeper than 64 levels");
}

#[test]
fn problem_messages_are_bounded_and_escaped() {
    let key = format!("{{\"{}\u{9b}\":1}}", "k".repeat(100_000));
    for (_, problem) in problems(key.as_bytes(), Format::Ndjson, &no_defaults()) {
        assert!(
            problem.len() < 2000 && !problem.chars().any(char::is_control),
            "{problem:?}"
        );
    }
}

#[test]
fn blank_file_yields_no_items() {
    assert_eq!(all(b"\n \r\n", Format::Ndjson, &no_defaults()), []);
}
