//! The record of what a person knows after writing to an alert (docs/design/attention.md).
//!
//! The desk compares an alert with that state. Without it, a member would be told of its own edit, or would not be told
//! of another writer's.

use std::collections::BTreeSet;

use vatra_protocol::{ChangeId, WallMs};
use vatra_record::{AuthoredChange, Record};
use vatra_schema::brief::{Difference, Known, Times, orders_field};
use vatra_schema::draft::ResponseDraft;
use vatra_schema::view::{AlertView, View};
use vatra_schema::{Change, RecordKind, SectionId, record_id};

use crate::NodeCore;
use crate::local::Writes;
use crate::upsert::field_of;

impl NodeCore {
    /// Adds to the `writes` with which a person creates an alert that its owner knows it, if it has other writers.
    pub(crate) fn record_publication(&self, writes: &mut Writes) {
        let [Change::Create(create), ..] = writes.own.as_slice() else {
            return;
        };

        let has_co_writers = create.writers.iter().any(|it| *it != self.me.member);
        if create.kind != RecordKind::Alert || !has_co_writers || create.initiator.is_automatic() {
            return;
        }

        let empty = Record::new(record_id(self.me.member, create));
        if let Some((record, alert)) = self.preview(empty, writes) {
            let read = Known::of(&alert).to_cleared(None);
            writes
                .own
                .extend(self.clearing(&record, &alert, vec![read]));
        }
    }

    /// Adds to the `writes` of a person's edit of `alert` what that person knows afterwards: the fields that they write,
    /// and the others too if they have `named_version` in a precondition.
    pub(crate) fn record_edit(
        &self,
        record: &Record,
        alert: &AlertView,
        named_version: bool,
        writes: &mut Writes,
    ) {
        // The desk follows an alert that another member or one of our systems can change.
        let member = self.me.member;
        let has_source = alert.external_id.is_some() || !alert.source_states.is_empty();
        let is_imported = has_source && alert.responses.contains_key(&member);
        if alert.writers.len() == 1 && !is_imported {
            return;
        }

        let mut fields = BTreeSet::new();
        for change in &writes.own {
            if let Change::Edit(edit) = change
                && edit.section == SectionId::Core
            {
                fields.extend(edit.ops.iter().map(field_of));
            }
        }
        if fields.is_empty() {
            return;
        }
        let Some((edited, after)) = self.preview(record.clone(), writes) else {
            return;
        };

        // If no state is recorded, as before version 0.4.0, an editor counts as having read the whole alert.
        let recorded = Known::recorded(alert, member).filter(|_| !named_version);
        let known = recorded.unwrap_or_else(|| Known::of(alert));
        let mut cleared = known.cleared_by_edit(alert, &after, &fields);
        if recorded.is_none() && (named_version || !cleared.is_empty()) {
            cleared.push(known.to_cleared(alert.acknowledged_version(member)));
        }

        cleared.push(known.to_cleared_by_editor(alert));

        let told = Times::recorded(alert, member);
        cleared.extend(told.map(|told| told.after_edit(&after, &fields).to_cleared()));

        // A settlement that repeats another writer's text is no write of its own in the history. That writer's edit would
        // then look unread, and page the one who has just chosen it.
        let is_settlement = after.conflicts.len() < alert.conflicts.len();
        let is_written = |difference: &Difference| match difference {
            Difference::Dispute => fields.contains(orders_field(alert)),
            _ => fields.contains(difference.field()),
        };
        if is_settlement && known.differences(alert).iter().all(is_written) {
            cleared.extend(after.cleared_change(member));
        }

        writes.own.extend(self.clearing(&edited, &after, cleared));
    }

    /// Returns `record` and its view as they will be after `writes`.
    fn preview(&self, mut record: Record, writes: &Writes) -> Option<(Record, Box<AlertView>)> {
        for (index, change) in (0_u128..).zip(&writes.own) {
            record.apply(AuthoredChange {
                // A change has no ID before it is signed. No edit of a response refers to a change of the core.
                id: ChangeId(index.to_be_bytes()),
                author: self.me.member,
                origin: self.me.key,
                hlc: self.replica.latest_hlc(),
                class: writes.class,
                change,
            });
        }

        match record.view()? {
            View::Alert(alert) => Some((record, alert)),
            _ => None,
        }
    }

    /// Returns the edit that stores `cleared` in our response, or `None` if it has that or is full. A full response must
    /// not prevent an edit of the alert.
    fn clearing(
        &self,
        record: &Record,
        alert: &AlertView,
        cleared: Vec<(String, String)>,
    ) -> Option<Change> {
        let draft = ResponseDraft {
            cleared,
            ..ResponseDraft::default()
        };
        let member = self.me.member;
        let ops = draft.desk_ops(alert, member, WallMs::default()).ok()?;
        if ops.is_empty() {
            return None;
        }

        let edit = record.new_edit(self.editor(), SectionId::Response(member), ops);
        edit.ok().map(Change::Edit)
    }
}
