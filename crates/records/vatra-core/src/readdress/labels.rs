//! Raises the labels of the alerts that a stricter copy replaces, because they hold the same text.

use vatra_projection::views::Views;
use vatra_protocol::Class;
use vatra_schema::Change;
use vatra_schema::draft::AlertPatch;
use vatra_schema::draft::audience::check_addressable;
use vatra_schema::enums::Tlp;
use vatra_schema::view::AlertView;
use vatra_store::Snapshot;

use super::authorship::chain_of_copies;
use crate::NodeCore;
use crate::local::{CallOptions, LocalError, patch_writes, strictest_label};

/// Returns the stored alerts from which `copy` was readdressed, directly or through other copies, newest first.
///
/// # Errors
/// Fails if the store cannot be read.
pub fn originals_of(
    views: &Views,
    snapshot: &Snapshot,
    copy: &AlertView,
) -> Result<Vec<AlertView>, LocalError> {
    let chain = chain_of_copies(views, snapshot, copy)?;
    Ok(chain.into_iter().skip(1).map(|link| link.alert).collect())
}

/// Returns the label to which `alert` rises if its copy has `tlp`, or `None` if it cannot rise.
pub(super) fn raised_label(alert: &AlertView, tlp: Tlp) -> Option<Tlp> {
    let label = tlp.min(strictest_label(alert.audience.as_ref()));
    (label > alert.tlp).then_some(label)
}

impl NodeCore {
    /// Returns the edits that raise `alerts` as far as possible towards `tlp`, and makes `class` urgent enough for them.
    ///
    /// An alert whose audience the client may not write to is left as it is.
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
