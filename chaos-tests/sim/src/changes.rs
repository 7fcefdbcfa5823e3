//! Decoding of an entry's changes for the oracle, with a precomputed view for each create.

use std::sync::Arc;

use vatra_protocol::{ChangeId, CheckedEntry, Class, Hlc, MemberCode, NodeKey, RecordId};
use vatra_record::{AuthoredChange, Record, view_of_create};
use vatra_schema::Change;
use vatra_schema::change::{Op, TLP, record_id};
use vatra_schema::view::{Digest, View};

/// A record change in a format that this version understands.
#[derive(PartialEq)]
pub(crate) struct DecodedChange {
    pub(crate) id: ChangeId,
    pub(crate) record: RecordId,
    pub(crate) author: MemberCode,
    pub(crate) origin: NodeKey,
    pub(crate) hlc: Hlc,
    pub(crate) class: Class,
    pub(crate) change: Change,
    /// For a create that is visible on its own: its view, and that view's contribution to the digest.
    pub(crate) unedited: Option<(View, [u8; 32])>,
}

impl DecodedChange {
    pub(crate) fn authored<'c>(&self, change: &'c Change) -> AuthoredChange<'c> {
        let DecodedChange {
            id,
            author,
            origin,
            hlc,
            class,
            ..
        } = *self;
        AuthoredChange {
            id,
            author,
            origin,
            hlc,
            class,
            change,
        }
    }

    /// Gives `record` the label of this withheld edit, on which it depends which responses are shown.
    pub(crate) fn restrict_label(&self, record: &mut Record) {
        let Change::Edit(mut edit) = self.change.clone() else {
            return;
        };

        edit.ops
            .retain(|op| matches!(op, Op::Set { field, .. } if field == TLP));
        record.restrict(self.authored(&Change::Edit(edit)));
    }
}

/// Decodes the changes of an entry from the log of `origin`. Skips erased, undecodable and non-record changes.
pub(crate) fn decode(
    entry: &CheckedEntry,
    author: MemberCode,
    origin: NodeKey,
) -> Vec<Arc<DecodedChange>> {
    let hlc = entry.header().hlc;
    let class = entry.header().class;
    let read = |(id, _, bytes): (ChangeId, u16, Option<&[u8]>)| {
        let change = Change::decode(bytes?).ok()?;
        let (record, view) = match &change {
            Change::Create(create) => {
                let record = record_id(author, create);
                let authored = AuthoredChange {
                    id,
                    author,
                    origin,
                    hlc,
                    class,
                    change: &change,
                };
                (record, view_of_create(record, authored))
            }
            Change::Edit(edit) => (edit.record, None),
            Change::Open(_)
            | Change::Tombstone(_)
            | Change::Withdrawal(_)
            | Change::Unknown { .. } => return None,
        };
        let unedited = view.map(|view| {
            let item = Digest::item(view.id(), &view.canonical_bytes());
            (view, item)
        });

        Some(Arc::new(DecodedChange {
            id,
            record,
            author,
            origin,
            hlc,
            class,
            change,
            unedited,
        }))
    };
    entry.changes().filter_map(read).collect()
}
