//! Authorship of an alert's content. Only the author of a text may disclose it more widely, so a wider copy of an alert
//! includes only what the stored changes prove to be its owner's.

use std::collections::{BTreeMap, BTreeSet};

use vatra_projection::follow_up::FollowUp;
use vatra_projection::views::Views;
use vatra_protocol::{ChangeId, FieldError, Hlc, RecordId};
use vatra_record::{ParagraphKind, Record};
use vatra_schema::alert_elements::{Keyed, Translation, write_element};
use vatra_schema::change::{Change, Op, SectionId, Value};
use vatra_schema::draft::AlertDraft;
use vatra_schema::view::{AlertView, View};
use vatra_store::Snapshot;

use crate::continuations::is_initial;
use crate::local::LocalError;

/// Maximum number of alerts in a chain of copies whose authorship is traced.
const LINEAGE_MAX: usize = 64;

/// A written value: the field, the element key (empty for a register) and the value.
type Written = (String, String, Value);

/// The content of an alert that its owner is proven to have written.
#[derive(Default)]
pub(super) struct OwnContent {
    values: BTreeSet<Written>,
    /// The owner's lines of the body. Keeping or confirming a co-writer's line does not make it one of them.
    body_lines: BTreeSet<String>,
    /// Fields from which a value has been removed.
    left_out: BTreeSet<String>,
}

/// One alert in a chain of readdressed copies.
pub(super) struct Link {
    pub(super) alert: AlertView,
    /// The alert as it was created, if it is a copy. The owner signed that content, but may not be its author.
    inherited: Option<AlertView>,
}

impl OwnContent {
    /// Reads the changes of `alert`, of its parts, and of the alerts that it was copied from.
    ///
    /// Returns `None` if no other member can have contributed to any of them.
    pub(super) fn read(
        views: &Views,
        snapshot: &Snapshot,
        alert: &AlertView,
    ) -> Result<Option<OwnContent>, LocalError> {
        let chain = chain_of_copies(views, snapshot, alert)?;
        let has_original = chain.last().is_some_and(|link| link.inherited.is_none());
        if has_original && chain.iter().all(|link| link.alert.writers.len() == 1) {
            return Ok(None);
        }

        let mut content = OwnContent::default();
        let mut undecided = lines_of(alert);
        for link in &chain {
            content.add_values(views, snapshot, link)?;

            // The owner signs every line of a copy, so only the alert in which a line first appeared shows its author.
            let inherited = link.inherited.as_ref().map(lines_of).unwrap_or_default();
            let introduced = &undecided - &inherited;
            content
                .body_lines
                .extend(own_lines(views, snapshot, link, introduced)?);
            undecided = &undecided & &inherited;
        }

        Ok(Some(content))
    }

    /// Adds the values that the owner wrote in one alert and its parts.
    fn add_values(
        &mut self,
        views: &Views,
        snapshot: &Snapshot,
        link: &Link,
    ) -> Result<(), LocalError> {
        let copied = link.inherited.as_ref().map(records_of).unwrap_or_default();
        for record in records_of(&link.alert) {
            for (entry, index) in views.changes_of(snapshot, record)? {
                if entry.origin.member != link.alert.owner || views.is_excluded(&entry) {
                    continue;
                }

                let change = entry.change(index)?;
                if copied.contains(&record) && is_initial(&entry, &change, link.alert.owner) {
                    continue;
                }

                let ops = match change {
                    Change::Create(create) => create.ops,
                    Change::Edit(edit) if edit.section == SectionId::Core => edit.ops,
                    _ => continue,
                };
                self.values.extend(ops.into_iter().filter_map(written));
            }
        }

        Ok(())
    }

    /// Removes all other text from `draft`, and returns the names of the affected fields.
    ///
    /// Times and values from fixed lists, such as the severity, stay. A removed value is not replaced by the owner's
    /// earlier one, because the co-writer may have corrected or redacted that.
    ///
    /// # Errors
    /// Fails if that includes the title, which an alert must have.
    pub(super) fn remove_from(mut self, draft: &mut AlertDraft) -> Result<Vec<String>, LocalError> {
        if !self.keeps("title", String::new(), Value::Text(draft.title.clone())) {
            return Err(LocalError::Forbidden(FieldError::new(
                "title",
                "was written by another member or copied from an alert that is no longer stored, so it cannot be disclosed more widely",
                "update the alert with a title of your own, then readdress it",
            )));
        }

        let is_own = |line: &str| line.trim().is_empty() || self.body_lines.contains(line.trim());
        if let Some(body) = &draft.body
            && !body.lines().all(is_own)
        {
            draft.body = own_blocks(body, is_own);
            self.left_out.insert("body".to_owned());
        }
        draft
            .event
            .take_if(|text| !self.keeps("event", String::new(), Value::Text(text.clone())));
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
        let is_own = self.values.contains(&(field.to_owned(), key, value));
        if !is_own {
            self.left_out.insert(field.to_owned());
        }
        is_own
    }
}

/// The changes whose body contains a certain line.
#[derive(Default)]
struct LineHistory {
    /// The earliest change by the owner.
    first_own: Option<(Hlc, ChangeId)>,
    by_co_writers: Vec<ChangeId>,
}

/// Returns the `candidates` that the owner wrote in the body of one alert before it had seen them from a co-writer.
fn own_lines(
    views: &Views,
    snapshot: &Snapshot,
    link: &Link,
    candidates: BTreeSet<String>,
) -> Result<Vec<String>, LocalError> {
    let alert = &link.alert;
    let mut lines = BTreeMap::new();
    for line in candidates {
        lines.insert(line, LineHistory::default());
    }

    let mut creates = BTreeSet::new();
    for (entry, index) in views.changes_of(snapshot, alert.id)? {
        let id = entry.change_id(index);
        let change = entry.change(index)?;
        if is_initial(&entry, &change, alert.owner) {
            if link.inherited.is_some() {
                continue;
            }
            creates.insert(id);
        }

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
        None => false,
        Some((_, own)) if history.by_co_writers.is_empty() || creates.contains(&own) => true,
        Some((_, own)) => {
            // A revoked change is not in the record, so nothing shows that the owner had not seen it.
            let seen = record.causal_past(&own);
            history
                .by_co_writers
                .iter()
                .all(|id| record.has_change(id) && !seen.contains(id))
        }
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

fn lines_of(alert: &AlertView) -> BTreeSet<String> {
    let lines = alert.body.iter().flat_map(|body| body.lines());
    lines.map(|line| line.trim().to_owned()).collect()
}

fn records_of(alert: &AlertView) -> Vec<RecordId> {
    alert
        .all_parts()
        .iter()
        .map(|part| part.id)
        .chain([alert.id])
        .collect()
}

/// Returns the blocks between blank lines in which every line `is_own`, or `None` if there is none.
///
/// A list or sentence with gaps could mean something else. So could a section without its heading, which is omitted too.
fn own_blocks(body: &str, is_own: impl Fn(&str) -> bool) -> Option<String> {
    let is_heading = |line: &&str| ParagraphKind::of(line) == ParagraphKind::Heading;
    let lines = Vec::from_iter(body.lines());

    let mut kept = Vec::new();
    let mut lacks_heading = false;
    for block in lines.split(|line| line.trim().is_empty()) {
        let Some(first) = block.first() else { continue };
        let is_kept =
            block.iter().all(|line| is_own(line)) && (!lacks_heading || is_heading(first));
        if is_kept {
            kept.push(block.join("\n"));
        }
        if block.iter().any(is_heading) {
            lacks_heading = !is_kept;
        }
    }

    Some(kept.join("\n\n")).filter(|text| !text.is_empty())
}

/// Returns `alert` and the alerts that it was copied from, newest first.
///
/// The chain ends early at an alert that was erased or pruned, and after [`LINEAGE_MAX`] alerts.
pub(super) fn chain_of_copies(
    views: &Views,
    snapshot: &Snapshot,
    alert: &AlertView,
) -> Result<Vec<Link>, LocalError> {
    let mut chain = Vec::new();
    let mut next = Some(alert.clone());
    while chain.len() < LINEAGE_MAX
        && let Some(alert) = next.take()
    {
        let mut inherited = Record::new(alert.id);
        let mut continuations = Vec::new();
        for (entry, index) in views.changes_of(snapshot, alert.id)? {
            let change = entry.change(index)?;
            let Some(FollowUp::Copy { original, .. }) = FollowUp::of_copy(alert.id, &change) else {
                if matches!(change, Change::Edit(_)) && is_initial(&entry, &change, alert.owner) {
                    continuations.push((entry, index, change));
                }
                continue;
            };

            inherited.apply(entry.authored(index, &change));
            if let Some(View::Alert(earlier)) = views.view(snapshot, original)?
                && earlier.owner == alert.owner
            {
                next = Some(*earlier);
            }
        }

        // Without the create of a copy, these give the record no view.
        for (entry, index, change) in &continuations {
            inherited.apply(entry.authored(*index, change));
        }

        let inherited = inherited.view().and_then(|view| view.as_alert().cloned());
        chain.push(Link { alert, inherited });
    }

    Ok(chain)
}

fn written(op: Op) -> Option<Written> {
    match op {
        Op::Set { field, value } => Some((field, String::new(), value)),
        Op::Add { set, key, value } => Some((set, key, value)),
        Op::Remove { .. } | Op::Unknown { .. } => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_text_is_omitted_with_the_foreign_lines_that_give_it_meaning() {
        let body = "Safe:\n- Lviv\n\nforeign:\n\n- Sumy\n\nLater:\n\n- a\n- foreign\n\nEnd.";
        let kept = own_blocks(body, |line| !line.contains("foreign"));
        assert_eq!(kept.as_deref(), Some("Safe:\n- Lviv\n\nLater:\n\nEnd."));
    }
}
