//! The storage quota in the core: reports stored bytes to the replica, and classifies local writes
//! (docs/design/storage.md).

use vatra_projection::{ProjectionError, usage};
use vatra_protocol::charter::QuotaTier;
use vatra_schema::change::Value;
use vatra_schema::enums::AlertStatus;
use vatra_schema::{Change, Edit, Op, SectionId};

use crate::NodeCore;
use crate::local::Writes;

impl Writes {
    /// Returns how much of the quota's reserve the write may use. A member at its quota can still make urgent changes,
    /// respond to the alerts of others, and end its own.
    pub(crate) fn quota_tier(&self) -> QuotaTier {
        // The edit that lists a file has the class of its alert, but the file must not use a reserve.
        if self.is_upload() {
            return QuotaTier::Write;
        }

        match self.own.first() {
            Some(Change::Edit(edit)) if edit.section != SectionId::Core => QuotaTier::WriteUrgent,
            Some(Change::Edit(edit)) if is_ending(edit) => QuotaTier::WriteEnding,
            _ if self.class.is_urgent() => QuotaTier::WriteUrgent,
            _ => QuotaTier::Write,
        }
    }
}

/// Returns whether an edit of the core section ends its alert.
pub(crate) fn is_ending(edit: &Edit) -> bool {
    edit.ops.iter().any(|op| match op {
        Op::Set {
            field,
            value: Value::Text(status),
        } => field == "status" && status != AlertStatus::Active.as_str(),
        _ => false,
    })
}

impl NodeCore {
    /// Reads the stored bytes of all logs and reports them to the replica.
    pub(crate) fn load_usage(&mut self) -> Result<(), ProjectionError> {
        let views = &self.projector.views;
        self.replica
            .set_stored_bytes(usage::load(&views.reader.snapshot()?, &views.origins)?);
        self.is_usage_stale = false;
        Ok(())
    }

    /// Reloads the stored bytes if a new charter or a failed commit may have changed them.
    pub(crate) fn refresh_usage(&mut self) {
        // A read error is reported by the commit path. The previous numbers apply until the store is readable.
        if self.is_usage_stale && self.disk.lost_batch.is_none() {
            let _ = self.load_usage();
        }
    }
}
