//! Importer for plain lists of indicators and for CSV tables. A file becomes one alert.
//!
//! The external ID is `list:` and the file name, so a newer file of the same name updates the alert. A TLP label in a
//! comment line applies to the whole file, and the strictest label of any row raises it.

mod table;

use std::collections::{BTreeMap, BTreeSet};

use vatra_protocol::Sha256;
use vatra_schema::alert_elements::Indicator;
use vatra_schema::enums::{AlertKind, Handling, Severity};
use vatra_schema::fields::INDICATORS_TOTAL_MAX;

pub(super) use self::table::{has_unknown_bar_columns, has_unknown_columns};
use super::Converted;
use crate::identity::fingerprint;
use crate::import::builder::{DraftBuilder, comment};
use crate::import::label::{self, Label};
use crate::import::text::{excerpt, single_line};
use crate::import::{
    Format, ImportDefaults, ImportProblem, Imported, ItemLocation, ProblemCause, handling,
};
use crate::indicators::{Extraction, extract};

/// Number of leading lines that detection inspects.
const DETECT_LINES: usize = 20;
/// Maximum length of a line whose text is kept as the comment of its values.
const COMMENTED_LINE_BYTES_MAX: usize = 4_096;
/// Maximum number of characters of the file name in the external ID.
const NAME_CHARS_MAX: usize = 120;

/// Maximum number of values in a polled list.
const POLLED_VALUES_MAX: usize = 500_000;
/// Maximum average number of values per alert of a divided list. It leaves room for an uneven distribution.
const SHARD_VALUES: usize = 16_000;
/// Maximum number of alerts among which a list is divided.
const SHARDS_MAX: usize = POLLED_VALUES_MAX.div_ceil(SHARD_VALUES).next_power_of_two();

/// Converts a list or table to one item. A polled list that exceeds one alert is divided by the hash of its values.
pub(super) fn read(bytes: &[u8], format: Format, defaults: &ImportDefaults) -> Converted {
    let name = single_line(
        defaults.file_name.as_deref().unwrap_or_default(),
        NAME_CHARS_MAX,
    )
    .text;
    let id = if name.is_empty() {
        hex::encode(&Sha256::digest(bytes)[..16])
    } else {
        name.replace(' ', "%20")
    };
    let id = format!("list:{id}");

    let list = List {
        text: &String::from_utf8_lossy(bytes),
        name: &name,
        defaults,
    };
    let mut skipped = BTreeMap::new();
    let items = list
        .items(format, &id, &mut skipped)
        .unwrap_or_else(|problem| list.refusal(&id, &problem));
    Converted {
        items: items.into_iter(),
        skipped,
    }
}

struct List<'a> {
    text: &'a str,
    name: &'a str,
    defaults: &'a ImportDefaults,
}

impl List<'_> {
    fn items(
        &self,
        format: Format,
        id: &str,
        skipped: &mut BTreeMap<String, usize>,
    ) -> Result<Vec<Imported>, ImportProblem> {
        refuse_zone(self.text)?;

        let rows_max = if self.defaults.is_polled {
            POLLED_VALUES_MAX
        } else {
            INDICATORS_TOTAL_MAX
        };
        let rows = match format {
            Format::Csv => table::rows(self.text, rows_max)?,
            _ => list_rows(self.text, rows_max)?,
        };
        if rows.len() > rows_max {
            return Err(too_many(rows_max));
        }

        let decision = self.decide_label(self.text, &rows)?;
        let rules = file_handling(self.text);

        // With fewer shards, a truncated download would cancel alerts instead of shrinking them.
        let needed = rows.len().div_ceil(SHARD_VALUES).next_power_of_two();
        let count = needed.max(self.earlier_shard_count(id));
        let mut shards = vec![Vec::new(); if self.defaults.is_polled { count } else { 1 }];
        for row in rows {
            let index = fingerprint(row.indicator.value.as_deref().unwrap_or_default()) as usize
                % shards.len();
            shards[index].push(row);
        }

        let mut items = Vec::new();
        let mut has_indicators = false;
        for (index, rows) in shards.into_iter().enumerate() {
            let id = shard_id(id, index);
            let builder = self.build(rows, &id, &decision, &rules);
            has_indicators |= builder.has_indicators();
            items.push(Imported::built(
                ItemLocation::File,
                id,
                Ok(builder),
                self.defaults,
                skipped,
            ));
        }

        // An empty or garbled download must not remove the indicators of the previous import.
        let is_emptied = self.defaults.is_polled && has_only_comments(self.text);
        if !has_indicators && !is_emptied {
            let remedy = "write one indicator per line or cell";
            return Err(
                ImportProblem::new("", "the file has no valid indicator").with_remedy(remedy)
            );
        }
        Ok(items)
    }

    /// Returns the number of alerts among which the list `id` was divided before, or 1 if it is new.
    fn earlier_shard_count(&self, id: &str) -> usize {
        let known = &self.defaults.known_shards;
        let last =
            (0..SHARDS_MAX).rfind(|index| known.contains(&fingerprint(&shard_id(id, *index))));
        last.map_or(1, |index| (index + 1).next_power_of_two())
    }

    /// Returns the items of a list that is refused as a whole.
    fn refusal(&self, id: &str, problem: &ImportProblem) -> Vec<Imported> {
        // An invalid document fails its poll. After any other refusal, a shard that is not named would count as absent.
        let count = match problem.cause {
            ProblemCause::Invalid => 1,
            _ => self.earlier_shard_count(id),
        };

        let ids = (0..count).map(|index| shard_id(id, index));
        ids.map(|id| Imported::new(ItemLocation::File, id, None, Err(problem.clone())))
            .collect()
    }

    fn build(
        &self,
        rows: Vec<Row>,
        id: &str,
        decision: &label::Decision,
        rules: &BTreeSet<Handling>,
    ) -> DraftBuilder {
        let name = self.name;
        let mut builder = DraftBuilder::new(id, AlertKind::Threat, Severity::Unknown, decision.tlp);
        builder.set_title(if name.is_empty() {
            "List of indicators"
        } else {
            name
        });
        if let Some(note) = &decision.note {
            builder.add_note(note);
        }
        builder.handling.clone_from(rules);

        for row in rows {
            let first = builder.indicator_count();
            match row.problem {
                Some(problem) => builder.reject_indicator(&problem),
                // The builder prefers a duplicate of the value that is for detection.
                None if row.indicator.to_ids == Some(false) => {
                    builder.add_observable(row.indicator)
                }
                None => builder.add_indicator(row.indicator),
            }
            builder.restrict_indicators(first, &row.handling);
        }

        builder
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

        // A heading, a repeated value or any cell can have a label too.
        file_label.merge(Label::from_tlp(
            text.lines().filter_map(label::find_tlp_in_text).max(),
        ));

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

/// Returns the external ID of one shard of the list `id`.
fn shard_id(id: &str, index: usize) -> String {
    match index {
        0 => id.to_owned(),
        _ => format!("{id}#{}", index + 1),
    }
}

/// Returns the handling restrictions that apply to all values of a file: those in its comment lines, before its first
/// value, or alone on a line.
fn file_handling(text: &str) -> BTreeSet<Handling> {
    let mut rules = BTreeSet::new();
    let mut is_preamble = true;
    for line in text.lines() {
        if is_comment(line) {
            rules.extend(handling::find_in_text(line));
            continue;
        }

        is_preamble = is_preamble && extract(line) == Extraction::default();
        if is_preamble || handling::parse_tag(line).is_some() {
            rules.extend(handling::find_in_text(line));
        }
    }

    rules
}

/// Returns the handling restrictions beside the values in `data`. A value cannot restrict itself.
fn handling_beside_values(data: &str) -> BTreeSet<Handling> {
    if handling::find_in_text(data).is_empty() {
        return BTreeSet::new();
    }

    // A URL can have a comma, which would end it in prose.
    let mut words = Vec::new();
    for word in data.split_whitespace() {
        let mut values = extract(word).found.into_iter().map(|found| found.text);
        let value = values.find(|value| !handling::find_in_text(value).is_empty());
        let start = value.and_then(|value| word.find(&value));
        words.push(&word[..start.unwrap_or(word.len())]);
    }

    handling::find_in_text(&words.join(" "))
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

/// Detects a list or table from its first lines.
pub(super) fn detect(head: &str) -> Option<Format> {
    if has_only_comments(head) {
        return Some(Format::List);
    }

    let lines = Vec::from_iter(
        data_lines(head)
            .take(DETECT_LINES)
            .map(|line| split_comment(line).0),
    );
    if table::is_table(&lines) {
        return Some(Format::Csv);
    }

    let found = extract(&Vec::from_iter(data_lines(head)).join("\n")).found;
    found
        .iter()
        .any(|it| it.starts_line || it.is_defanged)
        .then_some(Format::List)
}

#[derive(Clone, Default)]
struct Row {
    indicator: Indicator,
    label: Label,
    handling: BTreeSet<Handling>,
    /// The reason why the row is skipped.
    problem: Option<String>,
}

impl Row {
    fn invalid(problem: String) -> Row {
        Row {
            problem: Some(problem),
            ..Row::default()
        }
    }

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
        || line.starts_with("! ") || line.starts_with("@@")
// A row of a table can start with an empty cell.
|| line.strip_prefix(';').is_some_and(|rest| rest.starts_with(' ') || !rest.contains(';'))
        || line.starts_with("//")
        || label::parse_tlp_text(line).is_some()
}

fn data_lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines()
        .filter(|line| !line.trim().is_empty() && !is_comment(line))
}

/// Returns whether `text` is a list without values, as opposed to an empty download.
fn has_only_comments(text: &str) -> bool {
    !text.trim().is_empty() && data_lines(text).next().is_none()
}

/// Splits a line into its data and its comment. The data of a line in a hosts file are its names.
fn split_comment(line: &str) -> (&str, &str) {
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
fn list_rows(text: &str, rows_max: usize) -> Result<Vec<Row>, ImportProblem> {
    let words =
        data_lines(text).flat_map(|line| split_comment(line).0.split([' ', '\t', ',', ';', '|']));
    if words.filter(|word| is_value(word)).nth(rows_max).is_some() {
        return Err(too_many(rows_max));
    }

    let lines = Vec::from_iter(text.lines().map(split_comment));
    let data = Vec::from_iter(lines.iter().map(|(data, _)| *data));
    let extraction = extract(&data.join("\n"));

    // The extraction has only the first occurrence of a value, but a later one can have the restriction.
    let mut rules = BTreeMap::<_, BTreeSet<Handling>>::new();
    for (data, comment) in &lines {
        let mut of_line = handling_beside_values(data);
        of_line.extend(handling::find_in_text(comment));
        if of_line.is_empty() {
            continue;
        }

        for found in extract(data).found {
            let value = found.indicator().value;
            rules.entry(value).or_default().extend(&of_line);
        }
    }

    let mut rows = Vec::new();
    for rejected in extraction.rejected {
        rows.push(Row::invalid(format!(
            "line {}: {:?}: {}",
            rejected.line, rejected.text, rejected.reason
        )));
    }
    for found in extraction.found {
        let (data, comment) = lines[found.line - 1];
        let indicator = found.indicator();
        let mut row = Row {
            handling: rules.get(&indicator.value).cloned().unwrap_or_default(),
            indicator,
            ..Row::default()
        };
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
    Ok(rows)
}

fn too_many(rows_max: usize) -> ImportProblem {
    let detail = format!("the file has more than the maximum of {rows_max} indicators");
    ImportProblem::new("", detail).with_remedy("split the file")
}
