//! Authorship of an alert's content. Only the author of a text may disclose it more widely, so a wider copy of an alert
//! omits what its co-writers wrote.

use std::collections::BTreeSet;

use vatra_model::change::{Change, Edit, Op, SectionId, Value};
use vatra_model::draft::{AlertDraft, DraftError};
use vatra_model::schema::alert_elements::{Keyed, Translation, write_element};
use vatra_model::view::{AlertView, View};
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
        for alert in &lineage {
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
        if self.values.is_empty() {
            return Ok(Vec::new());
        }

        if !self.keeps("title", String::new(), Value::Text(draft.title.clone())) {
            return Err(LocalError::Forbidden(DraftError::new(
                "title",
                "was written by another member, so it cannot be disclosed more widely",
                "update the alert with a title of your own, then readdress it",
            )));
        }

        for (field, text) in [
            ("body", &mut draft.body),
            ("instruction", &mut draft.instruction),
        ] {
            *text = text
                .take()
                .filter(|text| self.keeps(field, String::new(), Value::Text(text.clone())));
        }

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
