//! Writes of alerts that exceed the size of one change (docs/design/merging.md).
//!
//! The changes of one operation are signed together, but a large batch is stored in several commits. A client whose node
//! stopped between them has no response, and its retry writes the rest.

use vatra_projection::views::DecodedEntry;
use vatra_protocol::{Class, MemberCode, RecordId};
use vatra_record::{Editor, Record};
use vatra_schema::change::{Create, Initiator, MODIFIED_AT};
use vatra_schema::{Change, Edit, Op, SectionId};
use vatra_store::Snapshot;

use crate::NodeCore;
use crate::local::{LocalError, Writes, edit};
use crate::quota::is_ending;
use crate::upsert::field_of;

impl Writes {
    /// Returns the writes with which `owner` creates a record and its `parts`.
    pub(crate) fn creation(
        owner: MemberCode,
        class: Class,
        mut create: Create,
        parts: Vec<Create>,
    ) -> Writes {
        let continuations = create.split_off_continuations(owner);

        let mut writes = Writes::one(class, Change::Create(create));
        writes
            .own
            .extend(continuations.into_iter().map(Change::Edit));
        writes.parts = parts.into_iter().map(Change::Create).collect();
        writes
    }
}

/// Returns whether `change`, which is in `entry`, has content with which `owner` created its record.
pub(crate) fn is_initial(entry: &DecodedEntry, change: &Change, owner: MemberCode) -> bool {
    match change {
        Change::Create(_) => true,
        Change::Edit(edit) => edit.is_continuation() && entry.origin.member == owner,
        _ => false,
    }
}

/// Builds the edits of the core section for the `batches` of one operation. They are concurrent with each other.
///
/// # Errors
/// Fails if they exceed the limit of the section together.
pub(crate) fn core_edits(
    record: &Record,
    editor: Editor,
    batches: Vec<Vec<Op>>,
) -> Result<Vec<Change>, LocalError> {
    if batches.len() > 1 {
        edit(record, editor, SectionId::Core, batches.concat())?;
    }

    let mut edits = Vec::new();
    for ops in batches {
        edits.push(edit(record, editor, SectionId::Core, ops)?);
    }

    // A person's edits would dispute the ending that they accompany.
    if let [first, others @ ..] = &mut edits[..]
        && is_ending(first)
    {
        for other in others {
            other.initiator = Initiator::System;
        }
    }

    Ok(edits.into_iter().map(Change::Edit).collect())
}

/// The continuations that this member has stored for a record.
pub(crate) struct StoredContinuations(Vec<Vec<Op>>);

impl StoredContinuations {
    /// Returns whether each of them is among the `expected` ones.
    pub(crate) fn are_among(&self, expected: &[Edit]) -> bool {
        let is_expected = |ops: &Vec<Op>| expected.iter().any(|edit| edit.ops == *ops);
        self.0.iter().all(is_expected)
    }

    /// Returns those of the `expected` ones that an interrupted attempt has not stored. It stores them in order.
    pub(crate) fn missing(&self, expected: Vec<Edit>) -> impl Iterator<Item = Change> {
        expected.into_iter().skip(self.0.len()).map(Change::Edit)
    }
}

impl NodeCore {
    /// Reads the continuations of this member's `record`, without the times that they record.
    pub(crate) fn stored_continuations(
        &self,
        snapshot: &Snapshot,
        record: RecordId,
    ) -> Result<StoredContinuations, LocalError> {
        let mut stored = Vec::new();
        for (entry, index) in self.views().changes_of(snapshot, record)? {
            if entry.origin.member == self.me.member
                && let Ok(Change::Edit(mut edit)) = entry.change(index)
                && edit.is_continuation()
            {
                edit.ops.retain(|op| field_of(op) != MODIFIED_AT);

                // Two nodes of the member may have received the same request.
                if !stored.contains(&edit.ops) {
                    stored.push(edit.ops);
                }
            }
        }

        Ok(StoredContinuations(stored))
    }
}
