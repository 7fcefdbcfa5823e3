//! CSV tables of indicators. The content of a cell decides its type; headings only tell indicators from their context.

use csv::StringRecord;
use ipnet::{Ipv4Net, Ipv4Subnets};
use vatra_schema::alert_elements::Indicator;
use vatra_schema::observable::{Observable, ValueType};

use super::{Row, data_lines, is_value};
use crate::import::label::{self, Label};
use crate::import::text::excerpt;
use crate::import::{ImportProblem, handling, patterns, timestamps};
use crate::indicators::{Found, extract};

/// Delimiters of a table. Of two that are equally frequent, the later one wins.
const DELIMITERS: [u8; 3] = [b',', b';', b'\t'];

/// Words in the heading of a column, or in the type of a row, whose values are about the report and not the threat.
const REFERENCE_WORDS: [&str; 5] = ["blog", "description", "link", "note", "reference"];
/// Words in the heading of a column whose values must not be blocked, even if they are defanged.
const BYSTANDER_WORDS: [&str; 13] = [
    "abuse",
    "asname",
    "brand",
    "contact",
    "imphash",
    "owner",
    "provider",
    "registra",
    "reporter",
    "signature",
    "tags",
    "target",
    "victim",
];
/// Words that mark a heading or type as the attacker's, whatever other words it has.
const THREAT_WORDS: [&str; 4] = ["c2", "control", "downloadlink", "phishinglink"];
/// Words in a type whose values can look like domain names.
const FILE_WORDS: [&str; 7] = [
    "command", "file", "package", "process", "script", "service", "tool",
];
/// Words that may accompany the name of a type in a known heading.
const QUALIFIER_WORDS: [&str; 10] = [
    "address",
    "addresses",
    "attacker",
    "compromise",
    "malicious",
    "malware",
    "name",
    "names",
    "of",
    "phishing",
];
/// Number of leading rows that show whether a column has values.
const SAMPLE_ROWS: usize = 200;

/// Meaning of a column of a table.
#[derive(Clone, PartialEq)]
enum Column {
    Value,
    /// The heading names a type, such as `sha256`.
    Typed(String),
    /// The heading is unknown or missing.
    Other,
    /// Like `Other`, but it can have handling restrictions.
    Tags,
    RangeEnd,
    Reference,
    Bystander,
    Type,
    Pattern,
    Comment,
    ToIds,
    FirstSeen,
    LastSeen,
    ValidFrom,
    ValidUntil,
    Tlp,
    Pap,
}

impl Column {
    fn of(heading: &str) -> Column {
        match heading
            .to_ascii_lowercase()
            .replace([' ', '-', '_', '"'], "")
            .as_str()
        {
            "value" | "indicator" | "indicatorvalue" | "ioc" | "iocvalue" | "observable"
            | "data" => Column::Value,
            "type" | "indicatortype" | "ioctype" | "kind" => Column::Type,
            "pattern" => Column::Pattern,
            "comment" | "comments" | "context" | "description" | "details" | "note" | "notes"
            | "remark" | "remarks" => Column::Comment,
            "tag" | "tags" | "label" | "labels" | "marking" | "markings" | "handling"
            | "restriction" | "restrictions" => Column::Tags,
            "toids" => Column::ToIds,
            "firstseen" | "dateadded" | "firstseenutc" => Column::FirstSeen,
            "lastseen" | "lastonline" | "lastseenutc" => Column::LastSeen,
            "validfrom" => Column::ValidFrom,
            "validuntil" | "expires" => Column::ValidUntil,
            "end" | "endip" => Column::RangeEnd,
            name if label::is_tlp_field(name) => Column::Tlp,
            _ if handling::is_pap_field(heading) => Column::Pap,
            name if has_word(name, &BYSTANDER_WORDS) => Column::Bystander,
            name if name == "source" || has_word(name, &REFERENCE_WORDS) => Column::Reference,
            name if ValueType::of(name).is_some() => Column::Typed(name.to_owned()),
            name if has_word(name, &FILE_WORDS) => Column::Typed("filename".to_owned()),
            _ => Column::Other,
        }
    }

    /// Returns how likely the column is to have a row's indicator, or `None` if it has another field.
    fn rank(&self) -> Option<u8> {
        match self {
            Column::Value => Some(4),
            Column::Typed(kind)
                if matches!(
                    ValueType::of(kind),
                    Some(ValueType::Ip | ValueType::Domain | ValueType::Url)
                ) =>
            {
                Some(3)
            }
            Column::Typed(_) | Column::Other | Column::Tags => Some(2),
            Column::Type | Column::Comment | Column::Reference => Some(1),
            _ => None,
        }
    }
}

/// Returns whether the first data `lines` of a file are those of a table.
pub(super) fn is_table(lines: &[&str]) -> bool {
    let Some(first) = lines.first() else {
        return false;
    };
    let delimiter = char::from(detect_delimiter(first));
    let has_value = |line: &str| {
        line.split(delimiter)
            .any(|cell| is_value(cell.trim_matches(['"', ' '])))
    };

    let has_header = extract(first).found.is_empty();
    let records = lines
        .iter()
        .filter(|line| line.contains(delimiter) && (has_header || !is_value(line)));
    first.contains(delimiter)
        && records.count() * 2 > lines.len()
        && lines.iter().any(|line| has_value(line))
}

/// Returns whether a table has several columns, and no heading that is specific to indicators.
pub(in crate::import) fn has_unknown_columns(text: &str) -> bool {
    let Some(first) = data_lines(text).next() else {
        return false;
    };

    let delimiter = char::from(detect_delimiter(first));
    if !first.contains(delimiter) {
        return false;
    }

    // If the first row has values, the header may be one of the leading comments.
    let mut headings = read_records(&normalise_quotes(first), detect_delimiter(first))
        .find_map(Result::ok)
        .unwrap_or_default();
    if !is_header(&headings) {
        let comments = &text[..body_start(text)];
        headings = commented_header(comments, delimiter, headings.len()).unwrap_or_default();
    }

    !headings.iter().any(is_known_heading)
}

/// Like [`has_unknown_columns`], for a list that starts with a header and has vertical bars between its columns.
pub(in crate::import) fn has_unknown_bar_columns(text: &str) -> bool {
    let mut lines = data_lines(text);
    let Some(first) = lines.next() else {
        return false;
    };

    // The line below the header may be a rule.
    let has_rows = lines.take(2).any(|line| line.contains('|'));

    let cells = first.split('|').map(str::trim);
    let headings = StringRecord::from_iter(cells.filter(|cell| !cell.is_empty()));
    let is_table = headings.len() > 1 && is_header(&headings) && has_rows;
    is_table && !headings.iter().any(is_known_heading)
}

/// Returns whether `heading` shows that its table lists indicators.
fn is_known_heading(heading: &str) -> bool {
    match Column::of(heading) {
        // Any table can have these columns, whatever it lists.
        Column::Tags | Column::Reference | Column::Bystander | Column::Comment => false,
        Column::Other => {
            let heading = heading.to_ascii_lowercase();
            let mut words = heading
                .split(|c: char| !c.is_alphanumeric())
                .filter(|word| !word.is_empty() && !QUALIFIER_WORDS.contains(word));

            // One unknown word can reverse the meaning, as in "Allowed IPs".
            words.next().is_some_and(is_indicator_word) && words.all(is_indicator_word)
        }
        _ => true,
    }
}

fn is_indicator_word(word: &str) -> bool {
    let singular = word.strip_suffix('s').unwrap_or(word);
    matches!(word, "hash" | "hashes")
        || matches!(singular, "c2" | "indicator" | "ioc")
        || ValueType::of(singular).is_some()
}

/// Returns the byte offset of the first line that is neither blank nor a comment.
fn body_start(text: &str) -> usize {
    text.split_inclusive('\n')
        .take_while(|line| data_lines(line).next().is_none())
        .map(str::len)
        .sum()
}

/// Returns the last of the `comments` that has the `width` of the table.
fn commented_header(comments: &str, delimiter: char, width: usize) -> Option<StringRecord> {
    comments
        .lines()
        .map(|line| StringRecord::from_iter(line.trim_start_matches('#').split(delimiter)))
        .rfind(|comment| width > 2 && comment.len() == width)
}

/// Removes the space that abuse.ch writes before each opening quote, which CSV does not allow.
fn normalise_quotes(text: &str) -> String {
    text.replace(r#"", ""#, r#"",""#)
}

fn read_records(body: &str, delimiter: u8) -> csv::StringRecordsIntoIter<&[u8]> {
    csv::ReaderBuilder::new()
        .delimiter(delimiter)
        .has_headers(false)
        .flexible(true)
        .trim(csv::Trim::All)
        .comment(Some(b'#'))
        .from_reader(body.as_bytes())
        .into_records()
}

fn is_header(record: &StringRecord) -> bool {
    record.iter().all(|cell| extract(cell).found.is_empty())
}

/// Reads the rows of a table, stopping once there are too many.
pub(super) fn rows(text: &str, rows_max: usize) -> Result<Vec<Row>, ImportProblem> {
    let Some(first) = data_lines(text).next() else {
        return Ok(Vec::new());
    };
    let start = body_start(text);
    let body = normalise_quotes(&text[start..]);
    let records = || read_records(&body, detect_delimiter(first));

    let mut sample = Vec::from_iter(records().take(SAMPLE_ROWS).flatten());
    let mut columns = header(&sample);
    let header_rows = usize::from(!columns.is_empty());
    if columns.is_empty()
        && let Some(width) = sample.first().map(StringRecord::len)
    {
        // The header may be one of the leading comments.
        let delimiter = char::from(detect_delimiter(first));
        if let Some(comment) = commented_header(&text[..start], delimiter, width) {
            sample.insert(0, comment);
            columns = header(&sample);
        }
    }

    let mut rows = Vec::new();
    for record in records().skip(header_rows) {
        let record =
            record.map_err(|error| ImportProblem::new("", format!("invalid CSV: {error}")))?;
        add_rows(&columns, &record, &mut rows);
        if rows.len() > rows_max {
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

/// Returns the columns that the first of `records` names, or none if it is not a header.
fn header(records: &[StringRecord]) -> Vec<Column> {
    let Some((first, body)) = records.split_first() else {
        return Vec::new();
    };
    if !is_header(first) {
        return Vec::new();
    }

    let mut columns = Vec::from_iter(first.iter().map(Column::of));
    for index in 0..columns.len() {
        let cells = || body.iter().filter_map(|record| record.get(index));
        let types = cells().filter(|cell| is_type(cell)).count();
        let has_types = types > cells().filter(|cell| is_value(cell)).count();
        if has_types
            && matches!(columns[index], Column::Value | Column::Other | Column::Tags)
            && !columns.contains(&Column::Type)
        {
            columns[index] = Column::Type;
        }
    }
    columns
}

/// Appends the indicators of one record.
fn add_rows(columns: &[Column], record: &StringRecord, rows: &mut Vec<Row>) {
    let mut template = Row::default();
    let mut cells = Vec::new();
    for (index, text) in record
        .iter()
        .enumerate()
        .filter(|(_, text)| !text.is_empty())
    {
        let column = match columns.get(index) {
            Some(column) => column,
            None if !columns.is_empty() => &Column::Comment,
            None if is_type(text) => &Column::Type,
            None if is_value(text) => &Column::Other,
            None => &Column::Comment,
        };
        set_cell(&mut template, column, text);
        cells.push((column, text));
    }

    let row_type = std::mem::take(&mut template.indicator.kind);
    let mut indicators = indicators_of(&cells, &row_type);
    if indicators.is_empty() && template.indicator.pattern.is_some() {
        indicators.push(Indicator {
            kind: row_type,
            ..Indicator::default()
        });
    }

    for Indicator {
        kind,
        value,
        to_ids,
        ..
    } in indicators
    {
        let mut row = template.clone();
        row.indicator.kind = kind;
        row.indicator.value = value;
        row.indicator.to_ids = to_ids.or(row.indicator.to_ids);
        rows.push(row);
    }
}

/// Returns the types, values and detection flags of the indicators in the `cells` of a row that declares `row_type`.
fn indicators_of(cells: &[(&Column, &str)], row_type: &str) -> Vec<Indicator> {
    if let Some(networks) = address_range(cells) {
        return networks;
    }

    let extracted = Vec::from_iter(cells.iter().map(|(_, text)| extract(text)));
    let candidates = || {
        cells
            .iter()
            .zip(&extracted)
            .filter(|((column, _), _)| column.rank().is_some())
    };
    let best_rank = candidates()
        .filter(|((column, _), it)| {
            **column == Column::Value || !it.found.is_empty() || !it.rejected.is_empty()
        })
        .filter_map(|((column, _), _)| column.rank())
        .max();

    let mut indicators = Vec::new();
    for (&(column, text), extraction) in candidates() {
        let is_best = column.rank() == best_rank;
        let declared = match column {
            Column::Typed(kind) => kind.as_str(),
            Column::Value | Column::Other | Column::Tags if is_best => row_type,
            _ => "",
        };

        let is_reference = column.rank() == Some(1) || has_word(row_type, &REFERENCE_WORDS);
        let as_written = Indicator {
            kind: declared.to_owned(),
            value: Some(text.to_owned()),
            ..Indicator::default()
        };
        let is_expected = *column == Column::Value
            || matches!(column, Column::Typed(_))
            || !extraction.rejected.is_empty();
        if extraction.found.is_empty()
            && is_expected
            && (is_best || best_rank.is_none())
            && !has_word(row_type, &REFERENCE_WORDS)
        {
            indicators.push(as_written.clone());
        }

        let is_enumerated = text
            .split([',', ';', ' '])
            .all(|word| word.is_empty() || is_value(word));
        for found in &extraction.found {
            let is_marked = found.is_defanged || matches!(found.observable, Observable::Hash(..));
            let is_extra_link = matches!(column, Column::Other | Column::Tags)
                && !indicators.is_empty()
                && matches!(found.observable, Observable::Url(_));
            let is_declared = as_written.has_known_type() && !has_word(declared, &FILE_WORDS);
            let is_main =
                is_best && (found.starts_line || is_declared || is_enumerated) && !is_extra_link;
            let is_meant = if is_reference {
                is_best && is_marked
            } else {
                is_marked || is_main
            };

            // The comment already shows the values that it mentions.
            if is_meant || is_best || !is_reference {
                indicators.push(Indicator {
                    to_ids: (!is_meant || found.is_fragment).then_some(false),
                    ..typed(found, &as_written)
                });
            }
        }
    }
    indicators
}

/// Returns the indicator for a value that was found in the cell `as_written`.
///
/// The declared type counts only where the content is ambiguous: `run.sh` can be a file, and 32 digits a JA3 hash.
fn typed(found: &Found, as_written: &Indicator) -> Indicator {
    let kind = as_written.kind.to_ascii_lowercase();
    let is_whole_cell = as_written.value.as_ref() == Some(&found.text);
    let declared = as_written.typed_values().next();

    let keeps_type = match &found.observable {
        Observable::Domain(_) if has_word(&kind, &FILE_WORDS) => true,
        _ if kind.contains('|') && declared.is_some() => true,
        Observable::Hash(..) if kind.contains("serial") || kind.starts_with("ja3") => true,
        Observable::Hash(..) if matches!(declared, Some(Observable::Hash(..))) => true,
        _ if !as_written.has_known_type() => {
            is_whole_cell && patterns::is_indicator(&kind) && !found.is_defanged
        }
        value => declared.is_some_and(|declared| declared.value_type() == value.value_type()),
    };
    if keeps_type {
        as_written.clone()
    } else {
        found.indicator()
    }
}

/// Returns the networks of a row with the first and the last address of a range.
fn address_range(cells: &[(&Column, &str)]) -> Option<Vec<Indicator>> {
    // DShield's list has no header. Its third column is the prefix length.
    let is_dshield = |first: &str, last: &str, bits: &str| {
        let network = format!("{first}/{bits}").parse::<Ipv4Net>();
        network.is_ok_and(|network| last.parse() == Ok(network.broadcast()))
    };
    let pair = match cells {
        [first, last, bits, ..] if is_dshield(first.1, last.1, bits.1) => cells,
        _ => cells
            .windows(2)
            .find(|pair| *pair[1].0 == Column::RangeEnd)?,
    };
    let networks = Ipv4Subnets::new(pair[0].1.parse().ok()?, pair[1].1.parse().ok()?, 0);

    let indicators = networks.map(|network| Indicator {
        value: Some(network.to_string()),
        ..Indicator::default()
    });
    Some(Vec::from_iter(indicators)).filter(|all| !all.is_empty())
}

/// Stores a non-empty `cell` in the field of `row` that its `column` names.
fn set_cell(row: &mut Row, column: &Column, cell: &str) {
    let item = &mut row.indicator;
    match column {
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
            row.problem = Some(format!(
                "validity is not a time such as 2026-01-31T00:00:00Z: {:?}",
                excerpt(cell)
            ));
        }
        Column::ValidFrom => item.valid_from = timestamps::parse(cell),
        Column::ValidUntil => item.valid_until = timestamps::parse(cell),
        Column::Comment => row.set_comment(cell),
        Column::Tlp => row.label.merge(Label::from_tlp_field(Some(cell))),
        Column::Pap => row.handling.extend(handling::parse_pap(cell)),
        _ => {}
    }

    // Other columns can have text that the attacker chose, such as a user name.
    if matches!(
        column,
        Column::Comment | Column::Tags | Column::Tlp | Column::Pap
    ) {
        row.handling.extend(super::handling_beside_values(cell));
    }
}

fn is_type(cell: &str) -> bool {
    ValueType::of(cell).is_some() || patterns::is_indicator(cell)
}

/// Returns whether a heading or type has one of `words`, and none of [`THREAT_WORDS`].
fn has_word(text: &str, words: &[&str]) -> bool {
    let text = text.to_ascii_lowercase().replace(['-', '_'], "");
    let has_any = |words: &[&str]| words.iter().any(|word| text.contains(word));
    has_any(words) && !has_any(&THREAT_WORDS)
}
