//! The causal context and the section budget of this node's edits.

use vatra_projection::near_limit;
use vatra_protocol::RecordId;
use vatra_record::Editor;
use vatra_schema::{Change, Edit};
use vatra_store::Snapshot;

use crate::NodeCore;
use crate::local::{LocalError, edit};

impl NodeCore {
    /// Returns this node as the author of new edits.
    pub(crate) fn editor(&self) -> Editor {
        Editor {
            member: self.me.member,
            node: self.me.key,
            incarnation: self.replica.incarnation(),
        }
    }

    /// Rebuilds the edits among `changes` from their parts' causal graphs, so that they depend on no other member.
    pub(crate) fn rebase_part_edits(
        &self,
        snapshot: &Snapshot,
        changes: &mut [Change],
    ) -> Result<(), LocalError> {
        for change in changes {
            let Change::Edit(old) = change else { continue };
            let part = self.views().record(snapshot, old.record);
            let part = part?;
            let part = part.ok_or(LocalError::NotFound(old.record))?;
            *old = Edit {
                initiator: old.initiator,
                ..edit(
                    &part,
                    self.editor(),
                    old.section,
                    std::mem::take(&mut old.ops),
                )?
            };
        }

        Ok(())
    }

    /// Returns the percentage of a section limit that this member has used in `record`, if it warrants a warning.
    pub(crate) fn limit_used_percent(&self, record: RecordId) -> Option<u8> {
        near_limit::percent(
            &self.views().reader.snapshot().ok()?,
            record,
            self.me.member,
        )
    }
}
