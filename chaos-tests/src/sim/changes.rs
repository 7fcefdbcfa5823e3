//! Changes as nodes read them: decoded, and shown if they are creates.

use std::sync::Arc;

use vatra_model::change::record_id;
use vatra_model::view::{Digest, View};
use vatra_model::{Change, ChangeId, CheckedEntry, Hlc, MemberCode, NodeKey, RecordId};
use vatra_record::{AuthoredChange, view_of_create};

/// A change of a record that this version can read.
#[derive(PartialEq)]
pub(crate) struct DecodedChange {
    pub(crate) id: ChangeId,
    pub(crate) record: RecordId,
    pub(crate) author: MemberCode,
    pub(crate) origin: NodeKey,
    pub(crate) hlc: Hlc,
    pub(crate) change: Change,
    /// For a create that can be shown as it is: how it looks, and what that adds to the digest.
    pub(crate) unedited: Option<(View, [u8; 32])>,
}

impl DecodedChange {
    pub(crate) fn authored<'c>(&self, change: &'c Change) -> AuthoredChange<'c> {
        let DecodedChange { id, author, origin, hlc, .. } = *self;
        AuthoredChange { id, author, origin, hlc, change }
    }
}

/// The changes of an entry whose log is this origin's, as far as they can be read.
pub(crate) fn decode(entry: &CheckedEntry, author: MemberCode, origin: NodeKey) -> Vec<Arc<DecodedChange>> {
    let hlc = entry.header().hlc;
    let read = |(id, _, bytes): (ChangeId, u16, Option<&[u8]>)| {
        let change = Change::decode(bytes?).ok()?;
        let (record, view) = match &change {
            Change::Create(create) => {
                let record = record_id(author, create);
                (record, view_of_create(record, id, author, hlc, create))
            }
            Change::Edit(edit) => (edit.record, None),
            Change::Open(_) | Change::Unknown { .. } => return None,
        };
        let unedited = view.map(|view| {
            let item = Digest::item(view.id(), &view.canonical_bytes());
            (view, item)
        });
        Some(Arc::new(DecodedChange { id, record, author, origin, hlc, change, unedited }))
    };
    entry.changes().filter_map(read).collect()
}
