//! Raises the labels of a readdressed alert and its copies together, because they hold the same text.

use vatra_projection::follow_up::copies_of;
use vatra_projection::views::Views;
use vatra_protocol::Class;
use vatra_schema::Change;
use vatra_schema::draft::AlertPatch;
use vatra_schema::draft::audience::check_addressable;
use vatra_schema::enums::Tlp;
use vatra_schema::view::{AlertView, View};
use vatra_store::Snapshot;

use super::authorship::chain_of_copies;
use crate::NodeCore;
use crate::local::{CallOptions, LocalError, Writes, patch_writes, strictest_label};

/// Returns the stored alerts from which `copy` was readdressed, directly or through other copies, newest first.
pub(super) fn originals_of(
    views: &Views,
    snapshot: &Snapshot,
    copy: &AlertView,
) -> Result<Vec<AlertView>, LocalError> {
    let chain = chain_of_copies(views, snapshot, copy)?;
    Ok(chain.into_iter().skip(1).map(|link| link.alert).collect())
}

/// Returns the stored alerts to which `original` was readdressed, directly or through other copies.
///
/// Only the nodes of a copy's writers keep the index in which it is found.
fn later_copies_of(
    views: &Views,
    snapshot: &Snapshot,
    original: &AlertView,
) -> Result<Vec<AlertView>, LocalError> {
    let mut copies = Vec::new();

    // The ID of a copy is a hash over that of its original, so there are no cycles.
    let mut pending = vec![original.id];
    while let Some(id) = pending.pop() {
        for id in copies_of(snapshot, id)? {
            match views.view(snapshot, id)? {
                Some(View::Alert(copy)) if copy.owner == original.owner => {
                    pending.push(id);
                    copies.push(*copy);
                }
                Some(_) => {}
                // An erased copy can have copies of its own.
                None => pending.push(id),
            }
        }
    }

    Ok(copies)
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
    versions.extend(later_copies_of(views, snapshot, alert)?);

    versions.retain(|version| version.tlp < alert.tlp);
    Ok(versions)
}

/// Returns the label to which `alert` rises if its copy has `tlp`, or `None` if it cannot rise.
pub(super) fn raised_label(alert: &AlertView, tlp: Tlp) -> Option<Tlp> {
    let label = tlp.min(strictest_label(alert.audience.as_ref()));
    (label > alert.tlp).then_some(label)
}

impl NodeCore {
    /// Adds to `writes`, which raise the label of `alert` to `tlp`, the edits that raise its originals and copies.
    pub(crate) fn raise_versions(
        &self,
        snapshot: &Snapshot,
        alert: &AlertView,
        tlp: Tlp,
        options: &CallOptions,
        writes: &mut Writes,
    ) -> Result<(), LocalError> {
        let mut versions = later_copies_of(self.views(), snapshot, alert)?;

        // An operator has released such a copy on purpose, and without the text of other members.
        versions.retain(|copy| copy.tlp >= alert.tlp);
        versions.extend(originals_of(self.views(), snapshot, alert)?);

        writes.versions =
            self.raise_labels(snapshot, &versions, tlp, options, &mut writes.class)?;
        Ok(())
    }

    /// Returns the edits that raise `alerts` as far as possible towards `tlp`, and makes `class` urgent enough for them.
    ///
    /// An alert that the client may not edit is left as it is.
    pub(super) fn raise_labels(
        &self,
        snapshot: &Snapshot,
        alerts: &[AlertView],
        tlp: Tlp,
        options: &CallOptions,
        class: &mut Class,
    ) -> Result<Vec<Change>, LocalError> {
        let may_address = options.may_address.as_deref();
        let mut edits = Vec::new();

        for alert in alerts {
            let Some(label) = raised_label(alert, tlp) else {
                continue;
            };
            if !alert.writers.contains(&self.me.member) {
                continue;
            }
            if check_addressable(alert.audience.as_ref(), self.me.member, may_address).is_err() {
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
