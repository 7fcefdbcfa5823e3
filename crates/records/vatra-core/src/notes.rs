//! Makes a desk note follow the raised label and the erasure of its alert (docs/design/attention.md).
//!
//! A note can quote its alert, but it is a separate record that only its own member can edit.

use vatra_projection::projector::is_in_grace_period;
use vatra_projection::views::has_position;
use vatra_projection::{ProjectionError, follow_up};
use vatra_protocol::RecordId;
use vatra_replica::Now;
use vatra_schema::draft::AlertPatch;
use vatra_schema::view::View;
use vatra_store::Snapshot;

use crate::NodeCore;
use crate::erasure::NamedChanges;
use crate::follow_up::Progress;
use crate::local::{LocalError, patch_writes};

impl NodeCore {
    /// Returns the changes of this member's notes about `alert`, note by note.
    pub(crate) fn notes_to_erase(
        &self,
        snapshot: &Snapshot,
        alert: RecordId,
    ) -> Result<Vec<NamedChanges>, ProjectionError> {
        let mut named = Vec::new();
        for note in follow_up::notes_on(snapshot, alert)? {
            if let Some(view) = self.views().view(snapshot, note)?
                && view.owner() == self.me.member
            {
                named.push(self.changes_of_own_record(snapshot, &view)?);
            }
        }

        Ok(named)
    }

    /// Raises the label of `note` to that of `alert`, if this node's member owns the note.
    pub(crate) fn raise_note_label(
        &mut self,
        now: Now,
        snapshot: &Snapshot,
        alert: RecordId,
        note: RecordId,
    ) -> Result<Progress, LocalError> {
        let views = self.views();
        // An erased note can still come back during its grace period.
        if !has_position(snapshot, note)? && !is_in_grace_period(snapshot, note)? {
            return Ok(Progress::Obsolete);
        }
        let Some(View::Alert(note)) = views.view(snapshot, note)? else {
            return Ok(Progress::Watching);
        };
        if note.owner != self.me.member {
            return Ok(Progress::Obsolete);
        }

        let Some(View::Alert(alert)) = views.view(snapshot, alert)? else {
            return Ok(Progress::Watching);
        };
        if alert.tlp <= note.tlp || self.admission_error().is_some() {
            return Ok(Progress::Watching);
        }

        let record = views
            .record(snapshot, note.id)?
            .ok_or(LocalError::NotFound(note.id))?;
        let patch = AlertPatch::label(alert.tlp);
        let Some(writes) = patch_writes(patch, note.class, self.editor(), &record, &note, &[])?
        else {
            return Ok(Progress::Watching);
        };

        tracing::info!(alert = %alert.id, note = %note.id, "raising the label of a desk note");
        let writes = writes.classified(&View::Alert(note));
        self.queue_changes(now, writes.class, writes.own)?;
        Ok(Progress::Queued)
    }
}
