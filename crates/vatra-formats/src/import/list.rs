//! Importer for plain lists of indicators and for CSV tables. A file becomes one alert.
//!
//! The external ID is `list:` and the file name, so a newer file of the same name updates the alert. A TLP label in a
//! comment line applies to the whole file, and the strictest label of any row raises it.

use std::collections::BTreeMap;

use sha2::{Digest as _, Sha256};
use vatra_model::observable::{Observable, ValueType};
use vatra_model::schema::INDICATORS_TOTAL_MAX;
use vatra_model::schema::alert_elements::Indicator;
use vatra_model::schema::enums::{AlertKind, Severity};

use crate::import::builder::{DraftBuilder, comment};
use crate::import::label::{self, Label};
use crate::import::text::single_line;
use crate::import::{
    Format, FormatReader, ImportDefaults, ImportProblem, Imported, ItemLocation, patterns,
    timestamps,
};
use crate::indicators::hazards::has_known_suffix;

/// Number of leading lines that detection inspects.
const DETECT_LINES: usize = 20;
/// Maximum number of characters of the file name in the external ID.
const NAME_CHARS_MAX: usize = 120;
/// Delimiters of a table. Of two that are equally frequent, the later one wins.
const DELIMITERS: [u8; 3] = [b',', b';', b'\t'];

/// Reader that yields the single item of a file.
pub(crate) struct Reader<'a> {
    pub(crate) bytes: Option<&'a [u8]>,
    pub(crate) format: Format,
    pub(crate) defaults: &'a ImportDefaults,
}

impl FormatReader for Reader<'_> {
    fn next_item(&mut self, skipped: &mut BTreeMap<String, usize>) -> Option<Imported> {
        let bytes = self.bytes.take()?;
        let name = single_line(
            self.defaults.file_name.as_deref().unwrap_or_default(),
            NAME_CHARS_MAX,
        )
        .text;
        let id = if name.is_empty() {
            hex::encode(&Sha256::digest(bytes)[..16])
        } else {
            name.replace(' ', "%20")
        };
        let id = format!("list:{id}");
        let builder = self.build(&String::from_utf8_lossy(bytes), &id, &name);
        Some(Imported::built(
            ItemLocation::File,
            id,
            builder,
            self.defaults,
            skipped,
        ))
    }
}

impl Reader<'_> {
    fn build(&self, text: &str, id: &str, name: &str) -> Result<DraftBuilder, ImportProblem> {
        let rows = match self.format {
            Format::Csv => table_rows(text)?,
            _ => data_lines(text)
                .map(list_row)
                .take(INDICATORS_TOTAL_MAX + 1)
                .collect(),
        };
        if rows.len() > INDICATORS_TOTAL_MAX {
            let detail = format!(
                "the file has more than the maximum of {INDICATORS_TOTAL_MAX} indicators per alert"
            );
            return Err(ImportProblem::new("", detail).with_remedy("split the file"));
        }

        let decision = self.decide_label(text, &rows)?;
        let mut builder = DraftBuilder::new(id, AlertKind::Threat, Severity::Unknown, decision.tlp);
        builder.set_title(if name.is_empty() {
            "List of indicators"
        } else {
            name
        });
        if let Some(note) = &decision.note {
            builder.add_note(note);
        }
        for line in text.lines().filter(|line| is_comment(line)) {
            for word in line.split([' ', '\t', ',', ';', '#']) {
                if word.contains(':') {
                    builder.handling.extend(label::parse_pap(word));
                }
            }
        }

        for row in rows {
            add_indicator(&mut builder, row);
        }

        // An empty or garbled download must not remove the indicators of the previous import.
        if !builder.has_indicators() {
            let remedy = "write one indicator per line, or give the table a column named `value`";
            return Err(
                ImportProblem::new("", "the file has no valid indicator").with_remedy(remedy)
            );
        }
        Ok(builder)
    }

    /// Decides the TLP label from the comment lines in `text` and from the labels of the `rows`.
    fn decide_label(&self, text: &str, rows: &[Row]) -> Result<label::Decision, ImportProblem> {
        let comments = text.lines().filter(|line| is_comment(line));
        let mut file_label = Label::from_tlp(comments.filter_map(label::find_tlp_in_text).max());
        // The label of one row does not permit sharing the rows that have none.
        let is_unlabelled =
            file_label.tlp.is_none() && rows.iter().any(|row| row.label == Label::default());
        for row in rows {
            file_label.merge(row.label.clone());
        }

        let decision = file_label.decide("tlp", self.defaults)?;
        if is_unlabelled {
            let unlabelled = Label::default().decide("tlp", self.defaults)?;
            if unlabelled.tlp > decision.tlp {
                return Ok(unlabelled);
            }
        }

        Ok(decision)
    }
}

/// Adds the indicator of `row` to the draft, or records why it is rejected.
fn add_indicator(builder: &mut DraftBuilder, row: Row) {
    if let Some(time) = row.invalid_time {
        builder.reject_indicator(&format!(
            "validity is not a time such as 2026-01-31T00:00:00Z: {time:?}"
        ));
        return;
    }

    let indicator = row.indicator;
    if indicator.kind.is_empty()
        && let Some(value) = &indicator.value
        && let Some(Observable::Domain(name)) = Observable::detect(value)
        && !has_known_suffix(&name)
    {
        builder.reject_indicator(&format!("value has an unknown top-level domain: {name:?}"));
        return;
    }

    builder.add_indicator(indicator);
}

/// Detects a list or table from its first lines.
pub(super) fn detect(head: &str) -> Option<Format> {
    let lines = || data_lines(head).take(DETECT_LINES);
    let cells = |line: &'_ str| {
        Vec::from_iter(
            line.split([',', ';', '\t'])
                .map(|cell| cell.replace('"', "")),
        )
    };
    let first = cells(lines().next()?);
    if !first.iter().any(|cell| is_value(cell))
        && first.iter().any(|cell| Column::of(cell).has_values())
    {
        return Some(Format::Csv);
    }

    let listed = lines()
        .filter(|line| {
            list_row(line)
                .indicator
                .value
                .is_some_and(|value| is_value(&value))
        })
        .count();
    let tabulated = lines()
        .filter(|line| cells(line).iter().any(|cell| is_value(cell)))
        .count();

    if listed == 0 && tabulated == 0 {
        None
    } else if listed >= tabulated {
        Some(Format::List)
    } else {
        Some(Format::Csv)
    }
}

#[derive(Clone, Default)]
struct Row {
    indicator: Indicator,
    label: Label,
    /// A validity time that could not be parsed.
    invalid_time: Option<String>,
}

impl Row {
    fn set_comment(&mut self, text: &str) {
        self.label
            .merge(Label::from_tlp(label::find_tlp_in_text(text)));
        self.indicator.comment = self.indicator.comment.take().or_else(|| comment(text));
    }
}

fn is_value(text: &str) -> bool {
    Indicator {
        value: Some(text.to_owned()),
        ..Indicator::default()
    }
    .normalize()
    .is_ok()
}

fn is_comment(line: &str) -> bool {
    let line = line.trim();
    line.starts_with('#')
        || line.starts_with("; ")
        || line.starts_with("//")
        || label::parse_tlp_text(line).is_some()
}

fn data_lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines()
        .filter(|line| !line.trim().is_empty() && !is_comment(line))
}

/// Parses a value with an optional comment, or a line of a hosts file.
fn list_row(line: &str) -> Row {
    let is_mark = |(at, _): &(usize, &str)| line[..*at].ends_with(char::is_whitespace);
    let (value, rest) = line.split_at(
        line.match_indices(['#', ';'])
            .find(is_mark)
            .map_or(line.len(), |(at, _)| at),
    );
    let value = match value.trim().split_once(char::is_whitespace) {
        Some(("0.0.0.0" | "127.0.0.1", name)) => name,
        _ => value,
    };

    let mut row = Row::default();
    row.indicator.value = Some(value.trim().to_owned());
    row.set_comment(rest.trim_start_matches(['#', ';']));
    row
}

/// Meaning of a column of a table.
#[derive(Clone, PartialEq)]
enum Column {
    Value,
    /// Values of the type that the heading names, such as `sha256`.
    Typed(String),
    Type,
    Pattern,
    Comment,
    ToIds,
    FirstSeen,
    LastSeen,
    ValidFrom,
    ValidUntil,
    Tlp,
    Ignored,
}

impl Column {
    fn of(heading: &str) -> Column {
        match heading
            .to_ascii_lowercase()
            .replace([' ', '-', '_'], "")
            .as_str()
        {
            "value" | "indicator" | "indicatorvalue" | "ioc" | "iocvalue" | "observable"
            | "hash" => Column::Value,
            "type" | "indicatortype" | "ioctype" | "kind" => Column::Type,
            "pattern" => Column::Pattern,
            "comment" | "context" | "description" | "note" | "notes" => Column::Comment,
            "toids" => Column::ToIds,
            "firstseen" => Column::FirstSeen,
            "lastseen" => Column::LastSeen,
            "validfrom" => Column::ValidFrom,
            "validuntil" | "expires" => Column::ValidUntil,
            name if label::is_tlp_field(name) => Column::Tlp,
            name if ValueType::of(name).is_some() => Column::Typed(name.to_owned()),
            _ => Column::Ignored,
        }
    }

    fn has_values(&self) -> bool {
        matches!(self, Column::Value | Column::Typed(_))
    }

    /// Guesses the meaning of a cell in a table without a header.
    fn guess(cell: &str) -> Column {
        match Column::of(cell) {
            _ if is_value(cell) => Column::Value,
            Column::Typed(_) => Column::Type,
            _ if patterns::is_indicator(cell) => Column::Type,
            _ => Column::Comment,
        }
    }
}

/// Reads the rows of a table, stopping once there are too many.
fn table_rows(text: &str) -> Result<Vec<Row>, ImportProblem> {
    let Some(first) = data_lines(text).next() else {
        return Ok(Vec::new());
    };

    let start: usize = text
        .split_inclusive('\n')
        .take_while(|line| data_lines(line).next().is_none())
        .map(str::len)
        .sum();
    let mut builder = csv::ReaderBuilder::new();
    builder
        .delimiter(detect_delimiter(first))
        .has_headers(false)
        .flexible(true)
        .trim(csv::Trim::All)
        .comment(Some(b'#'));
    let records = builder
        .from_reader(&text.as_bytes()[start..])
        .into_records();

    let mut header = None;
    let mut rows = Vec::new();
    for (index, record) in records.enumerate() {
        let record =
            record.map_err(|error| ImportProblem::new("", format!("invalid CSV: {error}")))?;
        if index == 0
            && !record.iter().any(is_value)
            && record.iter().any(|cell| Column::of(cell).has_values())
        {
            header = Some(Vec::from_iter(record.iter().map(Column::of)));
        } else if let Some(columns) = &header {
            add_rows(columns, &record, &mut rows);
        } else {
            add_rows(&guess_columns(&record), &record, &mut rows);
        }

        if rows.len() > INDICATORS_TOTAL_MAX {
            break;
        }
    }
    Ok(rows)
}

/// Returns the delimiter that occurs most often in `line`, or a comma if none occurs.
fn detect_delimiter(line: &str) -> u8 {
    let most_frequent = DELIMITERS
        .into_iter()
        .max_by_key(|mark| line.bytes().filter(|byte| byte == mark).count());
    match most_frequent {
        Some(mark) if line.as_bytes().contains(&mark) => mark,
        _ => b',',
    }
}

/// Guesses the columns of a record in a table that has no header.
fn guess_columns(record: &csv::StringRecord) -> Vec<Column> {
    let mut columns = Vec::from_iter(record.iter().map(Column::guess));

    // Only the first value is the indicator. Without a valid one, report the first cell that could be it.
    let value = [Column::Value, Column::Comment]
        .iter()
        .find_map(|kind| columns.iter().position(|one| one == kind));
    for (index, column) in columns.iter_mut().enumerate() {
        if Some(index) == value {
            *column = Column::Value;
        } else if *column != Column::Type {
            *column = Column::Comment;
        }
    }

    columns
}

/// Appends the indicator in a record's value column or, if there is no such column, those in its typed columns.
fn add_rows(columns: &[Column], record: &csv::StringRecord, rows: &mut Vec<Row>) {
    let cells = || {
        record
            .iter()
            .zip(columns)
            .filter(|(cell, _)| !cell.is_empty())
    };

    let mut row = Row::default();
    for (cell, column) in cells() {
        set_cell(&mut row, column, cell);
    }

    if !columns.contains(&Column::Value) {
        for (cell, column) in cells() {
            let Column::Typed(kind) = column else {
                continue;
            };

            let indicator = Indicator {
                kind: kind.clone(),
                value: Some(cell.to_owned()),
                ..row.indicator.clone()
            };
            rows.push(Row {
                indicator,
                ..row.clone()
            });

            if rows.len() > INDICATORS_TOTAL_MAX {
                return;
            }
        }
    } else if row.indicator.value.is_some() || row.indicator.pattern.is_some() {
        // Many tables have a category such as "C2" as the type. The value then determines the real one.
        let item = &mut row.indicator;
        if !item.has_known_type()
            && !patterns::is_indicator(&item.kind)
            && item.value.as_deref().is_some_and(is_value)
        {
            item.kind.clear();
        }
        rows.push(row);
    }
}

/// Stores a non-empty `cell` in the field of `row` that its `column` names.
fn set_cell(row: &mut Row, column: &Column, cell: &str) {
    let item = &mut row.indicator;
    match column {
        Column::Value => {
            if item.value.is_none() {
                item.value = Some(cell.to_owned());
            }
        }
        Column::Type => item.kind = Vec::from_iter(cell.split_whitespace()).join("-"),
        Column::Pattern => item.pattern = Some(cell.to_owned()),
        Column::ToIds => {
            item.to_ids = Some(matches!(
                &*cell.to_ascii_lowercase(),
                "1" | "true" | "yes" | "y"
            ))
        }
        Column::FirstSeen => item.first_seen = timestamps::parse(cell),
        Column::LastSeen => item.last_seen = timestamps::parse(cell),
        Column::ValidFrom | Column::ValidUntil if timestamps::parse(cell).is_none() => {
            row.invalid_time = Some(single_line(cell, NAME_CHARS_MAX).text);
        }
        Column::ValidFrom => item.valid_from = timestamps::parse(cell),
        Column::ValidUntil => item.valid_until = timestamps::parse(cell),
        Column::Comment => row.set_comment(cell),
        Column::Tlp => row.label.merge(Label::from_tlp_field(Some(cell))),
        Column::Typed(_) | Column::Ignored => {}
    }
}
