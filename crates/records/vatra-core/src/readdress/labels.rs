//! Raises the labels of a readdressed alert and its copies together, because they hold the same text.
//!
//! A node that raises one of them raises the others in the same commit. The owner forwards a raise that has missed one,
//! because it was concurrent with the readdressing, or because a co-writer may not edit that version
//! (docs/design/merging.md).

use std::collections::BTreeMap;

use vatra_projection::views::Views;
use vatra_protocol::{Class, RecordId};
use vatra_replica::Now;
use vatra_schema::change::{Op, TLP, Value};
use vatra_schema::draft::AlertPatch;
use vatra_schema::enums::Tlp;
use vatra_schema::view::{AlertView, View};
use vatra_schema::{Change, SectionId};
use vatra_store::Snapshot;

use super::authorship::chain_of_copies;
use super::versions::readdressings;
use crate::NodeCore;
use crate::follow_up::Progress;
use crate::local::{LocalError, Writes, patch_writes, strictest_label};

/// An alert to which another was readdressed, directly or through other copies.
struct LaterCopy {
    alert: AlertView,
    /// Whether an operator has released it on purpose under a lower label than that of an earlier version. It then
    /// lacks the text of other members, and keeps its label.
    is_released: bool,
    /// Whether that was true when it was made. No raise is forwarded to such a copy, even if it has risen since.
    was_released: bool,
}

/// Returns the stored alerts from which `copy` was readdressed, directly or through other copies, newest first.
pub(super) fn originals_of(
    views: &Views,
    snapshot: &Snapshot,
    copy: &AlertView,
) -> Result<Vec<AlertView>, LocalError> {
    let chain = chain_of_copies(views, snapshot, copy)?;
    Ok(chain.into_iter().skip(1).map(|link| link.alert).collect())
}

/// Returns the stored copies of `original`.
fn later_copies_of(
    views: &Views,
    snapshot: &Snapshot,
    original: &AlertView,
) -> Result<Vec<LaterCopy>, LocalError> {
    let mut copies = Vec::new();

    // For each copy, the strictest label from which one of its earlier versions was readdressed.
    let mut labels = BTreeMap::new();
    for step in readdressings(views, snapshot, original.owner, original.id)? {
        let earlier_label = labels.get(&step.original).copied().unwrap_or(Tlp::Clear);
        let label =
            readdressed_label(views, snapshot, step.original, step.copy)?.max(earlier_label);
        labels.insert(step.copy, label);

        if let Some(copy) = step.alert {
            let record = views.record(snapshot, copy.id)?;
            let first_label = record.and_then(|record| record.first_label());
            copies.push(LaterCopy {
                is_released: copy.tlp < label,
                was_released: first_label.unwrap_or(copy.tlp) < label,
                alert: copy,
            });
        }
    }

    Ok(copies)
}

/// Returns the label that `original` had when it was readdressed to `copy`, or TLP:CLEAR if `original` is erased.
fn readdressed_label(
    views: &Views,
    snapshot: &Snapshot,
    original: RecordId,
    copy: RecordId,
) -> Result<Tlp, LocalError> {
    let original = views.record(snapshot, original)?;
    let copy = views.record(snapshot, copy)?;

    let label = original.and_then(|original| original.label_at_replacement(copy.as_ref()));
    Ok(label.unwrap_or(Tlp::Clear))
}

/// Returns the originals and the copies of `alert` that have a lower label than it has.
///
/// # Errors
/// Fails if the store cannot be read.
pub fn laxer_versions_of(
    views: &Views,
    snapshot: &Snapshot,
    alert: &AlertView,
) -> Result<Vec<AlertView>, LocalError> {
    let mut versions = originals_of(views, snapshot, alert)?;
    let copies = later_copies_of(views, snapshot, alert)?;
    versions.extend(copies.into_iter().map(|copy| copy.alert));

    versions.retain(|version| version.tlp < alert.tlp);
    Ok(versions)
}

/// Returns the label to which `alert` rises if its copy has `tlp`, or `None` if it cannot rise.
pub(super) fn raised_label(alert: &AlertView, tlp: Tlp) -> Option<Tlp> {
    let label = tlp.min(strictest_label(alert.audience.as_ref()));
    (label > alert.tlp).then_some(label)
}

/// Returns the strictest label that `changes` assign.
fn assigned_label(changes: &[Change]) -> Option<Tlp> {
    let mut label = None;
    for change in changes {
        let Change::Edit(edit) = change else {
            continue;
        };

        for op in edit.ops.iter().filter(|_| edit.section == SectionId::Core) {
            if let Op::Set {
                field,
                value: Value::Text(text),
            } = op
                && field == TLP
            {
                label = label.max(Tlp::find(text));
            }
        }
    }

    label
}

impl NodeCore {
    /// Adds the edits that raise the originals and copies of `alert` to `writes`, if those raise its label.
    pub(crate) fn raise_versions(
        &self,
        snapshot: &Snapshot,
        alert: &AlertView,
        writes: &mut Writes,
    ) -> Result<(), LocalError> {
        let Some(tlp) = assigned_label(&writes.own).filter(|tlp| *tlp > alert.tlp) else {
            return Ok(());
        };

        let mut versions = originals_of(self.views(), snapshot, alert)?;
        for copy in later_copies_of(self.views(), snapshot, alert)? {
            if !copy.is_released {
                versions.push(copy.alert);
            }
        }

        writes.versions = self.raise_labels(snapshot, &versions, tlp, &mut writes.class)?;
        Ok(())
    }

    /// Raises `original` to the label of its strictest copy, and its copies to its own label, if this node's member owns
    /// it.
    pub(crate) fn forward_labels(
        &mut self,
        now: Now,
        snapshot: &Snapshot,
        original: RecordId,
    ) -> Result<Progress, LocalError> {
        let views = self.views().clone();
        let Some(View::Alert(original)) = views.view(snapshot, original)? else {
            return Ok(Progress::Watching);
        };
        if original.owner != self.me.member || self.admission_error().is_some() {
            return Ok(Progress::Watching);
        }

        // Each pair is an alert with a stricter label, and a version that must follow it.
        let copies = later_copies_of(&views, snapshot, &original)?;
        let mut raises = Vec::new();
        if let Some(strictest) = copies.iter().max_by_key(|copy| copy.alert.tlp) {
            raises.push((&strictest.alert, &*original));
        }
        for copy in copies.iter().filter(|copy| !copy.was_released) {
            raises.push((&*original, &copy.alert));
        }
        raises.retain(|(stricter, version)| raised_label(version, stricter.tlp).is_some());

        let mut progress = Progress::Watching;
        for (stricter, version) in raises {
            // The TLP:RED that stands for an unknown label could not be lowered after the upgrade.
            let record = views.record(snapshot, stricter.id)?;
            if record.is_none_or(|record| record.has_unknown_label()) {
                continue;
            }

            // The scan reaches a version through each of its originals, and does not see what it has queued.
            progress = Progress::Queued;
            if !self.backlog.follow_ups.raised.insert(version.id) {
                continue;
            }

            let mut class = Class::FollowUp;
            let edits = self.raise_labels(
                snapshot,
                std::slice::from_ref(version),
                stricter.tlp,
                &mut class,
            )?;
            tracing::info!(from = %stricter.id, to = %version.id, "forwarding a raised label to another version");
            self.queue_changes(now, class, edits)?;
        }

        Ok(progress)
    }

    /// Returns the edits that raise `alerts` as far as possible towards `tlp`, and makes `class` urgent enough for them.
    ///
    /// An alert that this node's member may not edit is left to its owner. The audiences that the client may address do
    /// not matter, because the owner would forward the label anyway.
    pub(super) fn raise_labels(
        &self,
        snapshot: &Snapshot,
        alerts: &[AlertView],
        tlp: Tlp,
        class: &mut Class,
    ) -> Result<Vec<Change>, LocalError> {
        let mut edits = Vec::new();

        for alert in alerts {
            let Some(label) = raised_label(alert, tlp) else {
                continue;
            };
            if !alert.writers.contains(&self.me.member) {
                continue;
            }

            let record = self
                .views()
                .record(snapshot, alert.id)?
                .ok_or(LocalError::NotFound(alert.id))?;
            *class = self.class_of_restriction(snapshot, alert.id).min(*class);

            let patch = AlertPatch::label(label);
            let writes = patch_writes(patch, *class, self.editor(), &record, alert, &[])?;
            edits.extend(writes.into_iter().flat_map(|writes| writes.own));
        }

        Ok(edits)
    }
}
