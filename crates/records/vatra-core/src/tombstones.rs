//! Tombstones of imported records: writing them, and refusing the imports that they defeat (docs/design/imports.md).

use std::collections::BTreeMap;

use vatra_projection::views::Views;
use vatra_projection::views::tombstones::defeating;
use vatra_protocol::{Audience, Class, RecordId};
use vatra_replica::{Effect, Now};
use vatra_schema::alert_elements::SourceState;
use vatra_schema::change::{Create, IdSeed, Tombstone};
use vatra_schema::enums::AlertStatus;
use vatra_schema::foreign::{self, ForeignFormats};
use vatra_schema::view::{AlertView, EndReason, View};
use vatra_schema::{Change, RecordKind};
use vatra_store::Snapshot;

use crate::calls::Outcome;
use crate::follow_up::Progress;
use crate::local::LocalError;
use crate::{ImportHistory, NodeCore};

/// Number of tombstones in one publication. It fits the reserve that local writes leave of the smallest quota.
const PUBLICATION_CHANGES: usize = 32;

/// What an erasure leaves to keep an imported alert from returning.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Remains {
    /// A tombstone, and marks that bar the alert's items for every audience.
    Marks,
    /// Only a tombstone with this status.
    Tombstone(AlertStatus),
}

fn is_defeated(view: &View) -> bool {
    view.as_alert()
        .is_some_and(|alert| alert.end_reason == Some(EndReason::Tombstone))
}

/// Returns the tombstone that must outlive `alert`, if it is an imported alert that has ended outside an exercise.
///
/// An expiry counts as an ending only if a person has set it. That of the source also keeps the item from being imported.
pub(crate) fn for_pruning(
    views: &Views,
    snapshot: &Snapshot,
    alert: &AlertView,
) -> Result<Option<Tombstone>, LocalError> {
    if alert.external_id.is_none() || alert.exercise.is_some() {
        return Ok(None);
    }

    let mut status = alert.status;
    if !status.is_terminal() && ImportHistory::read(views, snapshot, alert)?.is_local("expires", "")
    {
        status = AlertStatus::Resolved;
    }

    Ok(status.is_terminal().then(|| Tombstone {
        record: alert.id,
        status,
        erased: None,
        is_newer: false,
        audience: alert.audience.clone(),
    }))
}

/// Returns the tombstones that keep the items of an erased alert from returning as part of another alert.
fn erasure_marks(
    formats: &dyn ForeignFormats,
    alert: &AlertView,
) -> impl Iterator<Item = Tombstone> {
    formats.items_of(alert).into_iter().map(|item| Tombstone {
        record: foreign::erasure_mark(alert.owner, &item, alert.audience.clone()),
        status: AlertStatus::Cancelled,
        erased: None,
        is_newer: false,
        audience: alert.audience.clone(),
    })
}

impl NodeCore {
    /// Checks that no tombstone forbids `create`. `view` is the existing record, if it is visible.
    ///
    /// Returns whether a person publishes the record again, so that `create` must be written even if it exists.
    pub(crate) fn check_tombstones(
        &self,
        snapshot: &Snapshot,
        record: RecordId,
        create: &Create,
        view: Option<&View>,
    ) -> Result<bool, LocalError> {
        if matches!(create.id_seed, IdSeed::Nonce(_)) {
            return Ok(false);
        }

        if let Some(view) = view.filter(|view| !is_defeated(view)) {
            let status = view.summary().status;
            return if create.is_republished() && status.is_terminal() {
                Err(LocalError::Ended(status))
            } else {
                Ok(false)
            };
        }

        let tombstones = self.views().tombstones(snapshot, record, self.me.member)?;
        match defeating(tombstones.iter().map(|(tombstone, _)| tombstone), None) {
            None => {
                self.check_other_audiences(snapshot, record, create)?;
                Ok(false)
            }
            Some(Tombstone {
                erased: Some(_), ..
            }) => Err(LocalError::Erased(record)),
            Some(_) if create.is_republished() => Ok(true),
            Some(tombstone) => Err(LocalError::Tombstoned(tombstone.status)),
        }
    }

    /// Returns the audiences other than that of `create` for which this member may have published the same item.
    pub(crate) fn other_audiences(&self, create: &Create) -> Vec<Option<Audience>> {
        let used = self.views().origins.keys.own_audiences().into_iter();
        let real = used.filter(|audience| audience.exercise().is_none());
        let all = real.map(Some).chain([None]);
        all.filter(|audience| *audience != create.audience)
            .collect()
    }

    /// Checks that the item of `create` was not erased under another ID, and has not ended among fewer readers.
    ///
    /// A person may import a file again for fewer readers, but a polled item that was pruned stays ended for all.
    /// The ID of a record depends on its audience and its writers, so its own tombstone does not cover these cases.
    fn check_other_audiences(
        &self,
        snapshot: &Snapshot,
        record: RecordId,
        create: &Create,
    ) -> Result<(), LocalError> {
        let IdSeed::External(external_id) = &create.id_seed else {
            return Ok(());
        };
        if create.kind != RecordKind::Alert || crate::local::is_exercise(create) {
            return Ok(());
        }

        let member = self.me.member;
        let views = self.views();
        if views.is_item_erased(snapshot, member, external_id)? {
            return Err(LocalError::Erased(record));
        }
        if create.is_republished() {
            return Ok(());
        }

        let is_polled = SourceState::in_ops(&create.ops).is_some_and(|it| it.source.is_some());
        for audience in self.other_audiences(create) {
            let is_narrower = audience
                .as_ref()
                .is_some_and(|it| it.is_widened_by(create.audience.as_ref()));
            if !is_narrower && !is_polled {
                continue;
            }

            let other = foreign::alert_id(member, external_id, create.writers.clone(), audience);
            let status = match views.view(snapshot, other)? {
                Some(view) => is_narrower.then(|| view.summary().status),
                None => views
                    .tombstones(snapshot, other, member)?
                    .first()
                    .map(|(tombstone, _)| tombstone.status),
            };
            if let Some(status) = status.filter(|status| status.is_terminal()) {
                return Err(LocalError::Tombstoned(status));
            }
        }

        Ok(())
    }

    /// Publishes the withdrawal of a record that is being erased and, if it was imported, its tombstone.
    ///
    /// A failure does not stop the erasure, which itself refuses imports until it is pruned.
    pub(crate) fn publish_erasure_remains(
        &mut self,
        now: Now,
        snapshot: &Snapshot,
        record: RecordId,
        remains: Remains,
        effects: &mut Vec<Effect>,
    ) {
        let status = match remains {
            Remains::Marks => AlertStatus::Cancelled,
            Remains::Tombstone(status) => status,
        };

        let mut further_marks = Vec::new();
        let publication = self
            .erasure_tombstone(snapshot, record, status)
            .and_then(|tombstone| {
                let mut changes = Vec::from_iter(tombstone.map(Change::Tombstone));
                let views = self.views();
                if let Some(view) = views.view(snapshot, record)?
                    && !view.summary().is_exercise
                {
                    changes.extend(
                        views
                            .withdrawals(snapshot, &view)?
                            .into_iter()
                            .map(Change::Withdrawal),
                    );
                }
                if remains == Remains::Marks
                    && let Some(View::Alert(alert)) = views.whole_view(snapshot, record)?
                    && alert.exercise.is_none()
                {
                    let mut marks = erasure_marks(self.views().formats, &alert);
                    changes.extend(
                        marks
                            .by_ref()
                            .take(PUBLICATION_CHANGES)
                            .map(Change::Tombstone),
                    );
                    further_marks.extend(marks);
                }

                self.publication(now, Class::Priority, changes)
            });
        match publication {
            Ok(Some(input)) => self.replica.handle(now, input, effects),
            Ok(None) => {}
            Err(error) => {
                tracing::warn!(%record, %error, "failed to write the withdrawal of an erased record")
            }
        }

        self.queue_tombstones(now, further_marks);
    }

    fn erasure_tombstone(
        &self,
        snapshot: &Snapshot,
        record: RecordId,
        status: AlertStatus,
    ) -> Result<Option<Tombstone>, LocalError> {
        let views = self.views();
        let Some(id) = snapshot.id(record)? else {
            return Ok(None);
        };
        let Some(row) = snapshot.stream_row(id.created)? else {
            return Ok(None);
        };

        let entry = views.entry(snapshot, row.log, row.seq)?;
        Ok(match entry.change(row.change_index)? {
            Change::Create(create)
                if matches!(create.id_seed, IdSeed::External(_))
                    && !crate::local::is_exercise(&create) =>
            {
                let erased = Some(entry.change_id(row.change_index));
                Some(Tombstone {
                    record,
                    status,
                    erased,
                    is_newer: false,
                    audience: create.audience,
                })
            }
            _ => None,
        })
    }

    /// Queues tombstones for signing, and returns whether it queued any. The next scan for pruning finds the others again.
    pub(crate) fn queue_tombstones(
        &mut self,
        now: Now,
        tombstones: impl IntoIterator<Item = Tombstone>,
    ) -> bool {
        let mut by_audience = BTreeMap::<_, Vec<Change>>::new();
        for tombstone in tombstones {
            by_audience
                .entry(tombstone.audience.clone())
                .or_default()
                .push(Change::Tombstone(tombstone));
        }

        let mut has_queued = false;
        for changes in by_audience.values() {
            for chunk in changes.chunks(PUBLICATION_CHANGES) {
                if let Err(error) = self.queue_changes(now, Class::Bulk, chunk.to_vec()) {
                    tracing::warn!(%error, "failed to write tombstones; their alerts are not pruned yet");
                    break;
                }
                has_queued = true;
            }
        }

        has_queued
    }

    /// Tells subscribers if a tombstone has changed the status of `record`, and erases it again if it was erased before.
    ///
    /// Edits that people have made since do not save the record, because it has the erased content. The signer of the
    /// tombstone erases at once. The owner's other nodes wait for the grace period, because their erasure would outlive
    /// a revocation of that signer.
    pub(crate) fn review_tombstone(
        &mut self,
        now: Now,
        snapshot: &Snapshot,
        record: RecordId,
    ) -> Result<Progress, LocalError> {
        let notice = self.projector.project_tombstone_notice(
            record,
            self.me.key,
            self.disk.next_position(),
            now.wall,
        );
        if let Some(projected) = notice? {
            self.commit_rows(&projected.commit)
                .map_err(|_| LocalError::NotStored)?;
            self.publish(projected);
        }

        let views = self.views();
        let member = self.me.member;
        let view = views.view(snapshot, record)?;
        let Some(view) = view.filter(|view| view.owner() == member) else {
            return Ok(Progress::Obsolete);
        };

        // A tombstone has no effect while the create that it names is visible, as it is after an erasure was undone.
        let loaded = views.record(snapshot, record)?;
        let is_gone = |create| loaded.as_ref().is_some_and(|it| !it.has_change(&create));
        let mut tombstones = views.tombstones(snapshot, record, member)?;
        tombstones.retain(|(tombstone, _)| tombstone.erased.is_some_and(is_gone));
        if tombstones.is_empty() {
            return Ok(Progress::Obsolete);
        }

        let mut signers = tombstones.iter().map(|(_, entry)| entry.origin.node);
        if !signers.any(|signer| signer == self.me.key) {
            let grace_ms = self.replica.trust().charter().current().grace_ms();
            let arrival = views.tombstone_arrival(snapshot, record, member)?;
            if arrival.is_none_or(|at| now.wall < at.plus(grace_ms)) {
                return Ok(Progress::Postponed);
            }
        }

        if let Outcome::Statements(_, statements) = self.erase(snapshot, &view, "")? {
            self.queue_statements(statements);
        }

        Ok(Progress::Queued)
    }
}
