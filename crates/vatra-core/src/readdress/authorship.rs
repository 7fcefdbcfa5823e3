//! Authorship of an alert's content. Only the author of a text may disclose it more widely, so a wider copy of an alert
//! omits what its co-writers wrote.

use std::collections::{BTreeMap, BTreeSet};

use vatra_model::change::{Change, Edit, Op, SectionId, Value};
use vatra_model::draft::{AlertDraft, DraftError};
use vatra_model::schema::alert_elements::{Keyed, Translation, write_element};
use vatra_model::view::{AlertView, View};
use vatra_model::{ChangeId, Hlc};
use vatra_projection::views::Views;
use vatra_store::Snapshot;

use crate::local::LocalError;

/// Maximum number of alerts in a chain of copies whose authorship is traced.
const LINEAGE_MAX: usize = 64;

/// A written value: the field, the element key (empty for a register) and the value.
type Written = (String, String, Value);

/// The values that a co-writer of an alert wrote and its owner never did.
#[derive(Default)]
pub(super) struct CoWriterText {
    values: BTreeSet<Written>,
    /// The lines of the body that came from a co-writer, even if the owner has since kept or confirmed them.
    body_lines: BTreeSet<String>,
    /// Fields from which a value has been removed.
    left_out: BTreeSet<String>,
}

impl CoWriterText {
    /// Reads the changes of `alert`, of its parts, and of the alerts that it was copied from.
    pub(super) fn read(
        views: &Views,
        snapshot: &Snapshot,
        alert: &AlertView,
    ) -> Result<CoWriterText, LocalError> {
        let lineage = lineage(views, snapshot, alert)?;
        if lineage.iter().all(|alert| alert.writers.len() == 1) {
            return Ok(CoWriterText::default());
        }

        let mut own = BTreeSet::new();
        let mut values = BTreeSet::new();
        let mut body_lines = BTreeSet::new();
        let body = alert.body.as_deref().unwrap_or_default();
        for alert in &lineage {
            body_lines.extend(co_writer_lines(views, snapshot, alert, body)?);

            let is_copy = lineage
                .iter()
                .any(|earlier| alert.supersedes.contains(&earlier.id));
            for record in alert
                .all_parts()
                .iter()
                .map(|part| part.id)
                .chain([alert.id])
            {
                for (entry, change) in views.changes_of(snapshot, record)? {
                    let is_own = entry.origin.member == alert.owner;
                    let ops = match entry.change(change)? {
                        // The owner signs the create of a copy, but that does not make it the author of the content.
                        Change::Create(create) if !(is_own && is_copy) => create.ops,
                        Change::Edit(Edit {
                            section: SectionId::Core,
                            ops,
                            ..
                        }) => ops,
                        _ => continue,
                    };

                    let set = if is_own { &mut own } else { &mut values };
                    set.extend(ops.into_iter().filter_map(written));
                }
            }
        }

        values.retain(|value| !own.contains(value));
        Ok(CoWriterText {
            values,
            body_lines,
            left_out: BTreeSet::new(),
        })
    }

    /// Removes the co-writers' text from `draft`, and returns the names of the affected fields.
    ///
    /// Times and values from fixed lists, such as the severity, stay. A removed value is not replaced by the owner's
    /// earlier one, because the co-writer may have corrected or redacted that.
    ///
    /// # Errors
    /// Fails if a co-writer wrote the title, which an alert must have.
    pub(super) fn remove_from(mut self, draft: &mut AlertDraft) -> Result<Vec<String>, LocalError> {
        if self.values.is_empty() && self.body_lines.is_empty() {
            return Ok(Vec::new());
        }

        if !self.keeps("title", String::new(), Value::Text(draft.title.clone())) {
            return Err(LocalError::Forbidden(DraftError::new(
                "title",
                "was written by another member, so it cannot be disclosed more widely",
                "update the alert with a title of your own, then readdress it",
            )));
        }

        if let Some(body) = &draft.body
            && !self.body_lines.is_empty()
        {
            draft.body = without_lines(body, &self.body_lines);
            self.left_out.insert("body".to_owned());
        }
        draft
            .instruction
            .take_if(|text| !self.keeps("instruction", String::new(), Value::Text(text.clone())));

        draft.translations.retain(|lang, text| {
            let stored = Translation {
                outdated: false,
                ..text.clone()
            };
            self.keeps(
                "translations",
                lang.clone(),
                Value::Text(write_element(&stored)),
            )
        });

        self.retain_keys("countries", &mut draft.countries);
        self.retain_keys("classification", &mut draft.classification);
        self.retain_keys("vulnerabilities", &mut draft.vulnerabilities);
        self.retain_keys("related", &mut draft.related);
        self.retain_elements("areas", &mut draft.areas);
        self.retain_elements("references", &mut draft.references);
        self.retain_elements("indicators", &mut draft.indicators);
        self.retain_elements("attachments", &mut draft.attachments);
        self.retain_elements("timeline", &mut draft.timeline);
        Ok(self.left_out.into_iter().collect())
    }

    fn retain_keys<T: ToString>(&mut self, set: &str, keys: &mut Vec<T>) {
        keys.retain(|key| self.keeps(set, key.to_string(), Value::Bool(true)));
    }

    fn retain_elements<T: Keyed>(&mut self, set: &str, items: &mut Vec<T>) {
        items.retain(|item| self.keeps(set, item.key(), Value::Text(write_element(item))));
    }

    /// Returns whether a value may stay in the copy, and notes its field if not.
    fn keeps(&mut self, field: &str, key: String, value: Value) -> bool {
        let is_foreign = self.values.contains(&(field.to_owned(), key, value));
        if is_foreign {
            self.left_out.insert(field.to_owned());
        }
        !is_foreign
    }
}

/// The changes whose body contains a certain line.
#[derive(Default)]
struct LineHistory {
    /// The earliest change by the owner.
    first_own: Option<(Hlc, ChangeId)>,
    by_co_writers: Vec<ChangeId>,
}

/// Returns the lines of `body` that a co-writer wrote in `alert`, unless the owner wrote them before it had seen that.
fn co_writer_lines(
    views: &Views,
    snapshot: &Snapshot,
    alert: &AlertView,
    body: &str,
) -> Result<Vec<String>, LocalError> {
    let mut lines = BTreeMap::new();
    for line in body.lines().map(str::trim).filter(|line| !line.is_empty()) {
        lines.insert(line.to_owned(), LineHistory::default());
    }

    for (entry, index) in views.changes_of(snapshot, alert.id)? {
        let id = entry.change_id(index);
        let change = entry.change(index)?;
        for line in bodies(&change).flat_map(str::lines) {
            let Some(history) = lines.get_mut(line.trim()) else {
                continue;
            };

            let own = (entry.entry.header.hlc, id);
            if entry.origin.member != alert.owner {
                history.by_co_writers.push(id);
            } else if history.first_own.is_none_or(|first| own < first) {
                history.first_own = Some(own);
            }
        }
    }

    let record = views
        .record(snapshot, alert.id)?
        .ok_or(LocalError::NotFound(alert.id))?;
    lines.retain(|_, history| match history.first_own {
        _ if history.by_co_writers.is_empty() => false,
        Some((_, own)) => {
            let seen = record.causal_past(&own);
            history.by_co_writers.iter().any(|id| seen.contains(id))
        }
        None => true,
    });

    Ok(lines.into_keys().collect())
}

/// Returns the texts that `change` assigns to the body.
fn bodies(change: &Change) -> impl Iterator<Item = &str> {
    let ops = match change {
        Change::Create(create) => &create.ops[..],
        Change::Edit(edit) if edit.section == SectionId::Core => &edit.ops,
        _ => &[],
    };

    ops.iter().filter_map(|op| match op {
        Op::Set {
            field,
            value: Value::Text(text),
        } if field == "body" => Some(text.as_str()),
        _ => None,
    })
}

/// Returns `body` without the `omitted` lines, or `None` if nothing remains.
fn without_lines(body: &str, omitted: &BTreeSet<String>) -> Option<String> {
    let mut kept = Vec::from_iter(body.lines().filter(|line| !omitted.contains(line.trim())));
    kept.dedup_by(|line, previous| line.is_empty() && previous.is_empty());

    let text = kept.join("\n").trim().to_owned();
    Some(text).filter(|text| !text.is_empty())
}

/// Returns `alert` and the stored alerts of the same owner that it supersedes, directly or not.
fn lineage(
    views: &Views,
    snapshot: &Snapshot,
    alert: &AlertView,
) -> Result<Vec<AlertView>, LocalError> {
    let mut lineage = vec![alert.clone()];
    let mut unvisited = alert.supersedes.clone();
    while let Some(id) = unvisited.pop() {
        let Some(View::Alert(earlier)) = views.view(snapshot, id)? else {
            continue;
        };
        if earlier.owner != alert.owner || lineage.iter().any(|known| known.id == id) {
            continue;
        }

        if lineage.len() == LINEAGE_MAX {
            let problem = format!(
                "leads to {LINEAGE_MAX} or more earlier alerts, whose authors cannot be checked"
            );
            return Err(LocalError::Invalid(DraftError::new(
                "supersedes",
                problem,
                "publish a new alert",
            )));
        }

        unvisited.extend(&earlier.supersedes);
        lineage.push(*earlier);
    }

    Ok(lineage)
}

fn written(op: Op) -> Option<Written> {
    match op {
        Op::Set { field, value } => Some((field, String::new(), value)),
        Op::Add { set, key, value } => Some((set, key, value)),
        Op::Remove { .. } | Op::Unknown { .. } => None,
    }
}
