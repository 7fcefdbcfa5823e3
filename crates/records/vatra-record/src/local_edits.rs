//! Three-way merge of the indicators of an imported alert that has parts (docs/design/imports.md).
//!
//! An indicator that no person has written follows its source, so only the others need a previous version. The causal
//! graphs have its hash. An indicator can move between the core and the parts, so all their graphs count together.

use std::collections::BTreeMap;

use vatra_schema::alert_elements::{Indicator, write_element};
use vatra_schema::{RecordKind, SectionId, Value};

use crate::effect::{FieldKey, KeyHash, digest};
use crate::graph::{Node, Write};
use crate::record::Record;

/// The keys that people have written in an alert, each with the hash of its last imported value.
///
/// The default describes an alert that only imports have written.
#[derive(Clone, Debug, Default)]
pub struct LocalEdits(BTreeMap<KeyHash, Option<u64>>);

/// What happens to an indicator that differs between an alert and its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IndicatorMerge {
    /// The source's version replaces the alert's.
    TakeSource,
    /// Only a person has changed the indicator, and that edit stays.
    KeepLocal,
    /// Both have changed it. The person's edit stays, and the import reports that.
    Conflict,
}

impl LocalEdits {
    /// Finds the local edits in `records`, which are an alert and all its parts, including the retired ones.
    #[must_use]
    pub fn of(records: &[Record]) -> LocalEdits {
        let mut histories = BTreeMap::<KeyHash, Vec<KeyWrite<'_>>>::new();
        for record in records {
            // Content of a later version differs from the source's as this version reads it, and must not be replaced.
            let is_newer = record.is_newer_in(SectionId::Core);
            for written in writes_of(record).filter(|it| is_newer || !it.is_import) {
                histories.entry(written.write.key).or_default();
            }
        }

        for written in records.iter().flat_map(writes_of) {
            if let Some(history) = histories.get_mut(&written.write.key) {
                history.push(written);
            }
        }

        let imported = histories
            .into_iter()
            .map(|(key, history)| (key, last_imported(history)));
        LocalEdits(imported.collect())
    }

    /// Returns whether a person has written or removed the indicator `iid`.
    #[must_use]
    pub fn contains(&self, iid: &str) -> bool {
        self.0.contains_key(&key_of(iid))
    }

    /// Decides between the `present` version of the indicator `iid` and the source's `new` one. `None` means absent.
    #[must_use]
    pub fn merge(
        &self,
        iid: &str,
        present: Option<&Indicator>,
        new: Option<&Indicator>,
    ) -> IndicatorMerge {
        let Some(&imported) = self.0.get(&key_of(iid)) else {
            return IndicatorMerge::TakeSource;
        };

        let hash = |indicator: &Indicator| digest(&Value::Text(write_element(indicator)));
        if new.and_then(hash) == imported {
            IndicatorMerge::KeepLocal
        } else if present.and_then(hash) == imported {
            IndicatorMerge::TakeSource
        } else {
            IndicatorMerge::Conflict
        }
    }
}

/// An assignment or removal of one key, with its change.
struct KeyWrite<'a> {
    node: &'a Node,
    write: &'a Write,
    is_import: bool,
}

fn writes_of(record: &Record) -> impl Iterator<Item = KeyWrite<'_>> {
    let kind = record.identity.as_ref().map(|identity| identity.kind);
    let core = record.sections.get(&SectionId::Core);
    let nodes = core.into_iter().flat_map(|core| core.graph.applied());

    nodes.flat_map(move |node| {
        // The create of an alert has the source's version even if a person republishes it. That of a part need not.
        let is_import = match kind {
            Some(RecordKind::Part) => node.initiator.is_automatic(),
            _ => node.is_baseline,
        };
        node.writes.iter().map(move |write| KeyWrite {
            node,
            write,
            is_import,
        })
    })
}

/// Returns the hash of the value that the source last gave a key, or `None` if it gave none or has removed it.
fn last_imported(mut history: Vec<KeyWrite<'_>>) -> Option<u64> {
    // One entry can remove an indicator from the core and add it to a part. The addition then counts.
    history.sort_by_key(|it| (it.node.hlc, it.write.digest.is_some()));

    let mut imported = None;
    let mut local = None;
    for KeyWrite {
        write, is_import, ..
    } in history
    {
        if !is_import {
            local = write.current.as_ref().and_then(|it| digest(&it.value));
            continue;
        }

        // An import that retires a full part also moves the values of people, which stay theirs.
        let is_relocation = local.is_some() && write.digest == local;
        if !is_relocation {
            imported = write.digest;
            local = None;
        }
    }

    imported
}

fn key_of(iid: &str) -> KeyHash {
    let key = FieldKey {
        name: "indicators",
        element: Some(iid),
    };
    key.hash()
}
