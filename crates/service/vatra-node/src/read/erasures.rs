//! The stored erase statements of a record, from which the progress of its erasure is reported.

use std::collections::{BTreeMap, BTreeSet};

use vatra_api_types::{Deletion, ErasableContact, ServiceError};
use vatra_projection::views::Views;
use vatra_protocol::erasure::{ChangeRef, Statement};
use vatra_protocol::{LogId, MemberCode, RecordId, Seq, WallMs, codec};
use vatra_runtime::errors::read_store;
use vatra_schema::part::PartName;
use vatra_schema::view::View;
use vatra_schema::{Change, RecordKind, record_id};
use vatra_store::Snapshot;

use super::RecordReader;
use super::catalog::Catalog;
use super::reader::Disclosed;
use crate::context::Context;

/// The stored erase statements for one record. They contain nothing of its content.
pub(crate) struct EraseStatements {
    /// Sequence number of the last statement in each log.
    pub(crate) last_seqs: BTreeMap<LogId, Seq>,
    /// The earliest statement that can be read.
    pub(crate) first: Option<FirstStatement>,
    pub(crate) deletion: Deletion,
}

/// Who first erased a record, when and why.
pub(crate) struct FirstStatement {
    pub(crate) by: MemberCode,
    pub(crate) at: WallMs,
    pub(crate) reason: String,
}

impl Catalog {
    /// Returns the statements that erase `record`, or `None` if there are none. An erased record has no label, so no
    /// clearance applies.
    pub(crate) async fn erase_statements(
        &self,
        record: RecordId,
    ) -> Result<Option<EraseStatements>, ServiceError> {
        let context = self.context.clone();
        let views = self.unscoped.views.clone();
        read_store(move || read(&context, &views, record)).await
    }
}

impl RecordReader {
    /// Returns the contacts of `owner` with the changes that an erasure of them names.
    pub async fn erasable_contacts(
        &self,
        owner: MemberCode,
    ) -> Result<Vec<ErasableContact>, ServiceError> {
        self.read("listContactChanges", move |records| {
            let mut ids = Vec::new();
            records.scan_contacts(|row| {
                if row.summary.owner == owner {
                    ids.push(row.record);
                }
            });

            let mut contacts = Vec::new();
            let mut disclosed = Vec::new();
            for id in ids {
                if let Some(view @ View::Contact(contact)) = &records.view(id)? {
                    let changes = records.erasable_changes(view)?;
                    disclosed.push((id, contact.tlp));
                    contacts.push(ErasableContact {
                        id,
                        name: contact.name.clone(),
                        changes: changes
                            .iter()
                            .map(|change| hex::encode(codec::encode(change)))
                            .collect(),
                    });
                }
            }

            Ok(Disclosed {
                value: contacts,
                records: disclosed,
            })
        })
        .await
    }
}

fn read(
    context: &Context,
    views: &Views,
    record: RecordId,
) -> anyhow::Result<Option<EraseStatements>> {
    let ledger = views.origins.erasure_ledger();
    let snapshot = views.reader.snapshot()?;

    // Any member can name a record in a statement. While the record is visible, only its owner's statements count.
    let owner = views
        .view(&snapshot, record)?
        .map(|view| view.summary().owner);
    let mut stored_by = BTreeSet::new();
    for (entry, _) in views.changes_of(&snapshot, record)? {
        stored_by.insert(entry.origin.member);
    }

    let grace_ms = context.trust().charter().current().grace_ms();
    let progress = views.origins.deletion_progress();
    let mut last_seqs = BTreeMap::new();
    let mut readable = Vec::new();
    let mut grace_remaining_ms = None;
    let mut own_pending = Vec::new();

    for (member, by, held) in ledger.all_statements() {
        let Statement::Erase {
            changes, ranges, ..
        } = &*held.statement
        else {
            continue;
        };
        let names_record = changes
            .iter()
            .any(|(change, named)| views.origins.masked_record(change, *named) == record);
        if !names_record || by.is_in_charter() || owner.is_some_and(|owner| owner != member) {
            continue;
        }
        last_seqs.insert(by.log, by.seq);

        if let Some(entry) = views.valid_entry(&snapshot, by)
            && let Some(Statement::Erase { reason, .. }) = entry.statement(by.index)
        {
            readable.push((entry.entry.header.hlc, entry.origin.member, reason));
        }

        let is_stored = |change: &ChangeRef| {
            let entry = views.valid_entry(&snapshot, change);
            entry.is_some_and(|entry| {
                entry.origin.member == member && !entry.is_dropped(change.index)
            })
        };
        let has_stored_change = changes.iter().any(|(change, _)| is_stored(change))
            || views
                .changes_in(&snapshot, ranges)
                .is_some_and(|parts| parts.iter().any(is_stored));
        if has_stored_change {
            stored_by.insert(member);
        }

        if held.is_due {
            continue;
        }
        let age_ms = progress.ages_ms.get(&by.id).copied().unwrap_or(0);
        grace_remaining_ms = grace_remaining_ms.max(Some(grace_ms.saturating_sub(age_ms)));

        // Another key's statement may be forged, and name more records than this one.
        if member == context.member
            && (held.signer == context.key || names_only(views, &snapshot, &held.statement, record))
        {
            own_pending.push(by.id);
        }
    }

    if last_seqs.is_empty() {
        return Ok(None);
    }

    let first = readable
        .into_iter()
        .min()
        .map(|(hlc, by, reason)| FirstStatement {
            by,
            at: hlc.wall(),
            reason,
        });
    let deletion = Deletion {
        deleted: stored_by.is_empty(),
        grace_remaining_seconds: grace_remaining_ms.map(|ms| ms.div_ceil(1_000)),
        stored_changes_of: stored_by.into_iter().collect(),
        statements: own_pending,
    };
    Ok(Some(EraseStatements {
        last_seqs,
        first,
        deletion,
    }))
}

/// Returns whether every change that `statement` erases is deleted, or is stored and belongs to `record` or its parts.
fn names_only(views: &Views, snapshot: &Snapshot, statement: &Statement, record: RecordId) -> bool {
    let Statement::Erase {
        changes, ranges, ..
    } = statement
    else {
        return false;
    };
    let Some(parts) = views.changes_in(snapshot, ranges) else {
        return false;
    };

    let mut created = BTreeSet::from([record]);
    let mut edited = BTreeSet::new();
    for change in changes.iter().map(|(change, _)| change).chain(&parts) {
        let Some(entry) = views.valid_entry(snapshot, change) else {
            return false;
        };

        match entry.change(change.index) {
            Ok(Change::Create(create)) => {
                let id = record_id(entry.origin.member, &create);
                let part = PartName::from_id_seed(&create.id_seed)
                    .filter(|_| create.kind == RecordKind::Part);
                if id != record && part.is_none_or(|part| part.alert != record) {
                    return false;
                }
                created.insert(id);
            }
            Ok(Change::Edit(edit)) => {
                edited.insert(edit.record);
            }
            _ if entry.is_dropped(change.index) => {}
            _ => return false,
        }
    }

    edited.is_subset(&created)
}
