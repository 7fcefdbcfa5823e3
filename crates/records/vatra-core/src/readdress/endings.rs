//! Forwarding of an ending to a copy that was readdressed concurrently.
//!
//! Only the owner can read both alerts, so one of its nodes repeats the ending in the copy. It carries over nothing but
//! the status: the reason and the author were meant for the previous audience (docs/design/imports.md).

use std::sync::Arc;

use vatra_projection::views::{DecodedEntry, Views, has_position};
use vatra_protocol::RecordId;
use vatra_record::{AuthoredChange, Record};
use vatra_replica::Now;
use vatra_schema::Change;
use vatra_schema::alert_elements::TimelineEntry;
use vatra_schema::change::{Op, SectionId, Value};
use vatra_schema::draft::{AlertPatch, SetPatch};
use vatra_schema::enums::AlertStatus;
use vatra_schema::view::{AlertView, View};
use vatra_store::Snapshot;

use crate::NodeCore;
use crate::follow_up::Progress;
use crate::local::{LocalError, edit, patch_writes};

const STATUS: &str = "status";

/// A stored change that no revocation has voided.
struct ValidChange {
    entry: Arc<DecodedEntry>,
    index: u16,
    change: Change,
}

impl ValidChange {
    fn all(
        views: &Views,
        snapshot: &Snapshot,
        record: RecordId,
    ) -> Result<Vec<ValidChange>, LocalError> {
        let stored = views.changes_of(snapshot, record)?.into_iter();
        let valid = stored.filter(|(entry, _)| !views.is_excluded(entry));
        valid
            .map(|(entry, index)| {
                Ok(ValidChange {
                    change: entry.change(index)?,
                    entry,
                    index,
                })
            })
            .collect()
    }

    fn authored(&self) -> AuthoredChange<'_> {
        self.entry.authored(self.index, &self.change)
    }

    /// Returns whether this is an edit by one of the writers of `alert` that sets its status to `status`.
    fn sets(&self, alert: &AlertView, status: AlertStatus) -> bool {
        matches!(&self.change, Change::Edit(edit) if edit.section == SectionId::Core && edit.ops.contains(&status_op(status)))
            && alert.writers.contains(&self.entry.origin.member)
    }
}

fn status_op(status: AlertStatus) -> Op {
    Op::Set {
        field: STATUS.to_owned(),
        value: Value::Text(status.to_string()),
    }
}

/// Returns the ending of `alert` that is concurrent with its replacement, if there is one.
fn concurrent_ending(alert: &Record) -> Option<AlertStatus> {
    let claims = alert.concurrent_statuses();
    let is_claimed = |status: &AlertStatus| claims.contains(status);
    [AlertStatus::Cancelled, AlertStatus::Resolved]
        .into_iter()
        .find(is_claimed)
        .filter(|_| is_claimed(&AlertStatus::Superseded))
}

impl NodeCore {
    /// Ends `copy` if `original` was cancelled or resolved, by a person or its source, at a node that had not seen the
    /// readdressing.
    ///
    /// The ending follows only the create of the copy, so any edit of the copy disputes it.
    pub(crate) fn forward_ending(
        &mut self,
        now: Now,
        snapshot: &Snapshot,
        original: RecordId,
        copy: RecordId,
    ) -> Result<Progress, LocalError> {
        let views = self.views().clone();
        let member = self.me.member;
        let Some(View::Alert(copy)) = views.view(snapshot, copy)? else {
            return Ok(if has_position(snapshot, copy)? {
                Progress::Watching
            } else {
                Progress::Obsolete
            });
        };

        if copy.owner != member {
            // A co-writer forwards nothing, but needs the row to raise the labels of both alerts together.
            return Ok(if copy.writers.contains(&member) {
                Progress::Watching
            } else {
                Progress::Obsolete
            });
        }
        let Some(View::Alert(original)) = views.view(snapshot, original)? else {
            return Ok(Progress::Watching);
        };

        let is_writable = original.owner == member && self.admission_error().is_none();
        let record = views.record(snapshot, original.id)?;
        let ending = record.as_ref().and_then(concurrent_ending);
        let Some(status) = ending.filter(|_| is_writable) else {
            return Ok(Progress::Watching);
        };

        let of_copy = ValidChange::all(&views, snapshot, copy.id)?;
        let of_original = ValidChange::all(&views, snapshot, original.id)?;

        // Forward an ending once. If people have reactivated the copy since, it stays active.
        if of_copy
            .iter()
            .any(|change| change.sets(&copy, AlertStatus::Cancelled) || change.sets(&copy, status))
        {
            return Ok(Progress::Watching);
        }

        let creates = of_copy
            .iter()
            .filter(|stored| matches!(stored.change, Change::Create(_)));
        let unedited = Record::from_changes(copy.id, creates.map(ValidChange::authored));
        let has_ending = of_original
            .iter()
            .any(|change| change.sets(&original, status));
        let Some(View::Alert(view)) = unedited.view().filter(|_| has_ending) else {
            return Ok(Progress::Watching);
        };

        // The ending is only a claim if it missed an update, or if its author may not edit the copy.
        let others = of_original
            .iter()
            .filter(|change| !change.sets(&original, AlertStatus::Superseded));
        let unreplaced =
            Record::from_changes(original.id, others.map(ValidChange::authored)).view();
        let is_disputed = unreplaced
            .as_ref()
            .and_then(View::as_alert)
            .is_some_and(|alert| !alert.status.is_terminal())
            || !of_original.iter().any(|change| change.sets(&copy, status));

        let mut changes = Vec::new();
        if is_disputed {
            // This edit and the ending both follow only the create. They are concurrent, so every reader sees a
            // dispute.
            changes.push(Change::Edit(edit(
                &unedited,
                self.editor(),
                SectionId::Core,
                vec![status_op(AlertStatus::Active)],
            )?));
        }

        // Every node of the member derives the same timeline entry, so that it appears once. It has the time of the
        // readdressing, because the original may have several endings, of which each node has seen a different one.
        let note = TimelineEntry {
            at: view.issued_at,
            author: None,
            text: format!(
                "The version that this alert replaces was {status} while it was being readdressed."
            ),
        };

        let patch = AlertPatch {
            timeline: SetPatch::Change {
                add: vec![note],
                remove: Vec::new(),
            },
            ..AlertPatch::status(status)
        };
        let class = patch.class(&copy);
        let Some(writes) = patch_writes(patch, class, self.editor(), &unedited, &view, &[])? else {
            return Ok(Progress::Watching);
        };

        let writes = writes.classified(&View::Alert(copy.clone()));
        changes.extend(writes.own);
        tracing::info!(original = %original.id, copy = %copy.id, %status, "forwarding an ending to a readdressed copy");
        self.queue_changes(now, writes.class, changes)
            .map(|()| Progress::Queued)
    }
}
