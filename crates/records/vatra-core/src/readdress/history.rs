//! The values that imports have written to the versions of an alert, and the fields that people have edited.
//!
//! The create of a readdressed copy mixes both, so only the stored changes of the earlier versions tell them apart.

use std::collections::BTreeSet;

use vatra_projection::views::Views;
use vatra_schema::RecordKind;
use vatra_schema::change::{Change, IdSeed, Initiator, Op, SectionId, Value};
use vatra_schema::view::AlertView;
use vatra_store::Snapshot;

use super::labels::originals_of;
use crate::local::LocalError;

/// A register, whose element key is empty, or one element of a set.
type Key = (String, String);

/// Who has written what in an alert, its parts and the stored alerts from which it was readdressed.
#[derive(Clone, Debug, Default)]
pub struct ImportHistory {
    imported: BTreeSet<(Key, Value)>,
    edited: BTreeSet<Key>,
    /// The values that a copy or a part was created with, and that no stored import has written.
    inherited: BTreeSet<Key>,
    /// Those values, and the indicators that edits have written.
    held: BTreeSet<(Key, Value)>,
}

impl ImportHistory {
    /// Reads the changes of `alert` and of its earlier versions.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn read(
        views: &Views,
        snapshot: &Snapshot,
        alert: &AlertView,
    ) -> Result<ImportHistory, LocalError> {
        let originals = originals_of(views, snapshot, alert)?;
        let mut records = Vec::new();
        for version in originals.iter().chain([alert]) {
            records.push(version.id);
            records.extend(version.all_parts().iter().map(|part| part.id));
        }

        let mut history = ImportHistory::default();
        let mut created = Vec::new();
        for record in records {
            for (entry, index) in views.changes_of(snapshot, record)? {
                if views.is_excluded(&entry) || !alert.writers.contains(&entry.origin.member) {
                    continue;
                }

                // The bytes of an erased change may be gone.
                match entry.change(index) {
                    Ok(Change::Create(create)) => {
                        let is_import = create.initiator == Initiator::Import
                            || (create.kind == RecordKind::Alert
                                && matches!(create.id_seed, IdSeed::External(_)));
                        let writes = create.ops.iter().filter_map(write_of);
                        if is_import {
                            history.imported.extend(writes);
                        } else {
                            created.extend(writes);
                        }
                    }
                    Ok(Change::Edit(edit)) if edit.section == SectionId::Core => {
                        let writes = edit.ops.iter().filter_map(write_of);
                        if edit.initiator == Initiator::Import {
                            history.imported.extend(writes);
                        } else if edit.is_continuation() && entry.origin.member == alert.owner {
                            created.extend(writes);
                        } else {
                            for (key, value) in writes {
                                if key.0 == "indicators" {
                                    history.held.insert((key.clone(), value));
                                }
                                history.edited.insert(key);
                            }
                        }
                    }
                    _ => {}
                }
            }
        }

        created.retain(|write| !history.imported.contains(write));
        history.inherited = created.iter().map(|(key, _)| key.clone()).collect();
        history.held.extend(created);
        Ok(history)
    }

    /// Returns whether `field`, or its `element` if it is a set, has a value that does not come from an import.
    #[must_use]
    pub fn is_local(&self, field: &str, element: &str) -> bool {
        let key = (field.to_owned(), element.to_owned());
        self.edited.contains(&key) || self.inherited.contains(&key)
    }

    /// Returns the keys of the elements of `set` that are [local](ImportHistory::is_local).
    #[must_use]
    pub fn local_elements(&self, set: &str) -> BTreeSet<&str> {
        let keys = self.edited.iter().chain(&self.inherited);
        let in_set = keys.filter(|(field, _)| field == set);
        in_set.map(|(_, element)| element.as_str()).collect()
    }

    /// Returns the keys of the elements of `set` that a person has edited. One that was only copied does not count.
    pub fn edited_elements(&self, set: &str) -> impl Iterator<Item = &str> {
        let in_set = self.edited.iter().filter(move |(field, _)| field == set);
        in_set.map(|(_, element)| element.as_str())
    }

    /// Returns each element key and value that an import has ever written to `field`.
    pub fn imported(&self, field: &str) -> impl Iterator<Item = (&str, &Value)> {
        let in_field = self.imported.iter().filter(move |(key, _)| key.0 == field);
        in_field.map(|(key, value)| (key.1.as_str(), value))
    }

    /// Returns whether a person has edited the register `field`. A value that was only copied does not count.
    pub(super) fn is_edited(&self, field: &str) -> bool {
        self.edited.contains(&(field.to_owned(), String::new()))
    }

    /// Like [`ImportHistory::is_news`], for a copy without its original. Whatever it has held may come from the source.
    pub(super) fn is_news_for_orphan(&self, op: &Op) -> bool {
        match write_of(op) {
            Some((key, Value::Null)) if key.0 == "indicators" => {
                self.inherited.contains(&key) && !self.edited.contains(&key)
            }
            Some(write) if self.held.contains(&write) => false,
            _ => self.is_news(op),
        }
    }

    /// Returns whether `op` differs from everything that imports have written.
    pub(super) fn is_news(&self, op: &Op) -> bool {
        match write_of(op) {
            // Only a value that came from the source can leave it.
            Some((key, Value::Null)) => {
                let mut following = self.imported.range((key.clone(), Value::Null)..);
                following.next().is_some_and(|(other, _)| *other == key)
            }
            Some(write) => !self.imported.contains(&write),
            None => false,
        }
    }
}

/// Returns the key that `op` writes, with its value. That is null for a removal.
pub(super) fn write_of(op: &Op) -> Option<(Key, Value)> {
    match op {
        Op::Set { field, value } => Some(((field.clone(), String::new()), value.clone())),
        Op::Add { set, key, value } => Some(((set.clone(), key.clone()), value.clone())),
        Op::Remove { set, key } => Some(((set.clone(), key.clone()), Value::Null)),
        Op::Unknown { .. } => None,
    }
}
