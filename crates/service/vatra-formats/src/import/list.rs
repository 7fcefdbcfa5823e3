//! Importer for plain lists of indicators and for tables. A file becomes one alert.
//!
//! The external ID is `list:` and the file name, so a newer file of the same name updates the alert. A TLP label in a
//! comment line, a title or the name applies to the whole file, and the strictest label of any row raises it.

mod cells;
mod columns;
mod detect;
mod markings;
mod plain;
mod table;
mod verdict;

use std::collections::{BTreeMap, BTreeSet};

use vatra_protocol::Sha256;
use vatra_schema::alert_elements::Indicator;
use vatra_schema::enums::{AlertKind, Handling, Severity};
use vatra_schema::fields::INDICATORS_TOTAL_MAX;

pub(super) use self::detect::{confirm, detect};
pub use self::markings::Markings;
use super::Converted;
use crate::identity::{fingerprint, list_id, shard_id};
use crate::import::builder::{DraftBuilder, comment};
use crate::import::detect::refuse_json;
use crate::import::label::{self, Label};
use crate::import::lines::with_line_feeds;
use crate::import::prose::name_as_prose;
use crate::import::table::{Table, WARNINGS_MAX, is_confidential, quoted};
use crate::import::text::single_line;
use crate::import::{
    Format, ImportDefaults, ImportProblem, Imported, ItemLocation, ProblemCause, file, handling,
};

/// Maximum number of characters of the file name in the external ID.
const NAME_CHARS_MAX: usize = 120;

/// Maximum number of values in a polled list.
const POLLED_VALUES_MAX: usize = 500_000;
/// Maximum average number of values per alert of a divided list. It leaves room for an uneven distribution.
const SHARD_VALUES: usize = 16_000;
/// Maximum number of alerts among which a list is divided.
const SHARDS_MAX: usize = POLLED_VALUES_MAX.div_ceil(SHARD_VALUES).next_power_of_two();

/// Converts a list or table to one item. A polled list that exceeds one alert is divided by the hash of its values.
pub(super) fn read(
    bytes: &[u8],
    format: Format,
    defaults: &ImportDefaults,
) -> Result<Converted, ImportProblem> {
    let mut text = None;
    if format == Format::List || !file::is_workbook(bytes) {
        file::refuse_document(bytes, defaults.file.encoding)?;
        text = Some(super::decode(bytes, defaults)?);
    }

    let name = single_line(
        defaults.file_name.as_deref().unwrap_or_default(),
        NAME_CHARS_MAX,
    )
    .text;
    let id = if name.is_empty() {
        let hash = Sha256::digest(text.as_deref().map_or(bytes, str::as_bytes));
        list_id(&hex::encode(&hash[..16]))
    } else {
        list_id(&name)
    };

    let list = List {
        name: &name,
        defaults,
    };
    let mut skipped = BTreeMap::new();
    let content = match text {
        Some(text) => list.read_text(&with_line_feeds(&text), format, &mut skipped),
        None => Table::read(bytes, &defaults.file)
            .and_then(|table| table::read(table, defaults, list.rows_max(), &mut skipped)),
    };

    let items = content
        .and_then(|content| list.items(content, &id, &mut skipped))
        .unwrap_or_else(|problem| list.refusal(&id, &problem));
    Ok(Converted::new(items, skipped))
}

/// What a list or a table says.
#[derive(Default)]
struct Content {
    rows: Vec<Row>,
    /// The label of the whole file.
    label: Label,
    /// The strictest label anywhere else, such as in a heading or beside a repeated value. It can only restrict.
    mentioned: Label,
    /// A title or a comment such as "Confidential".
    privacy_mark: Option<String>,
    /// The restrictions of all values.
    handling: BTreeSet<Handling>,
    /// Whether the file can rightly have no value, unlike a garbled download: it has only comments, or takes values back.
    is_blank: bool,
    /// Descriptions of what was left out, for the report of the import.
    warnings: Vec<String>,
}

impl Content {
    fn warn(&mut self, warning: String) {
        if self.warnings.len() < WARNINGS_MAX {
            self.warnings.push(warning);
        }
    }

    /// Fails if the file or its `name` says that it is confidential without a label, or that it lists no threats.
    fn check_marks(&self, name: &str) -> Result<(), ImportProblem> {
        let is_labelled = self
            .label
            .effective()
            .or(self.mentioned.effective())
            .is_some();
        let mark = self
            .privacy_mark
            .as_deref()
            .or(is_confidential(name).then_some(name));
        if let Some(mark) = mark.filter(|_| !is_labelled) {
            let detail = format!(
                "the file is marked {}, which is not a TLP label",
                quoted(mark)
            );
            return Err(ImportProblem::new("", detail).with_remedy(
                "ask its author for its TLP label, and add that to its title or its name",
            ));
        }

        if verdict::is_harmless_caption(name) {
            let detail = format!(
                "the name {} says that the values are not threats",
                quoted(name)
            );
            return Err(ImportProblem::new("", detail)
                .with_remedy("rename the file if they are to be blocked"));
        }
        Ok(())
    }

    /// Decides the TLP label of the alert.
    fn decide_label(&self, defaults: &ImportDefaults) -> Result<label::Decision, ImportProblem> {
        // The label of one row does not permit sharing the rows that have none.
        let is_unlabelled = self.label.effective().is_none()
            && self.rows.iter().any(|row| row.label.effective().is_none());

        let mut label = self.label.clone();
        label.merge(self.mentioned.clone());
        for row in &self.rows {
            label.merge(row.label.clone());
        }

        let decision = label.decide("tlp", defaults)?;
        if is_unlabelled {
            let unlabelled = Label::default().decide("tlp", defaults)?;
            if unlabelled.tlp > decision.tlp {
                return Ok(unlabelled);
            }
        }

        Ok(decision)
    }

    /// Returns the refusal of a file without any valid indicator, with the first reason for that.
    fn no_indicator(&self) -> ImportProblem {
        let mut reasons = self
            .rows
            .iter()
            .filter_map(|row| row.problem.as_ref())
            .chain(&self.warnings);
        match reasons.next() {
            Some(reason) => {
                ImportProblem::new("", format!("the file has no valid indicator ({reason})"))
            }
            None => ImportProblem::new("", "the file has no valid indicator")
                .with_remedy("write one indicator per line or cell"),
        }
    }
}

struct List<'a> {
    name: &'a str,
    defaults: &'a ImportDefaults,
}

impl List<'_> {
    fn rows_max(&self) -> usize {
        if self.defaults.is_polled {
            POLLED_VALUES_MAX
        } else {
            INDICATORS_TOTAL_MAX
        }
    }

    fn read_text(
        &self,
        text: &str,
        format: Format,
        skipped: &mut BTreeMap<String, usize>,
    ) -> Result<Content, ImportProblem> {
        detect::refuse_zone(text)?;
        refuse_json(text)?;
        if format == Format::List {
            return plain::read(text, self.rows_max(), self.defaults);
        }

        let table = Table::from_text(text, &self.defaults.file)?;
        table::read(table, self.defaults, self.rows_max(), skipped)
    }

    fn items(
        &self,
        mut content: Content,
        id: &str,
        skipped: &mut BTreeMap<String, usize>,
    ) -> Result<Vec<Imported>, ImportProblem> {
        if content.rows.len() > self.rows_max() {
            return Err(too_many(self.rows_max()));
        }

        // An empty or garbled download must not remove the indicators of the previous import.
        let is_emptied = self.defaults.is_polled && content.is_blank;
        let no_indicator = content.no_indicator();
        if content.rows.is_empty() && !is_emptied {
            return Err(no_indicator);
        }

        let name = self.defaults.chosen_name();
        content.mentioned.merge(Label::from_file_name(name));
        let rules = handling::find_in_text(&name_as_prose(name));
        let restrictions = rules.into_iter().filter(|it| !handling::is_permission(*it));
        content.handling.extend(restrictions);
        if !self.defaults.is_polled {
            content.check_marks(name)?;
        }

        let decision = content.decide_label(self.defaults)?;
        let Content {
            rows,
            handling: rules,
            warnings,
            ..
        } = content;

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

        if !has_indicators && !is_emptied {
            return Err(no_indicator);
        }

        items[0].omissions.extend(warnings);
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
        self.label.merge(Label::from_text(text));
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

fn too_many(rows_max: usize) -> ImportProblem {
    let detail = format!("the file has more than the maximum of {rows_max} indicators");
    ImportProblem::new("", detail).with_remedy("split the file")
}
