//! Writes to this member's roster.

use vatra_api_types::{IfMatch, ServiceError, WriteResult};
use vatra_core::local::LocalOp;
use vatra_model::RecordId;
use vatra_model::draft::{ContactDraft, ContactPatch};
use vatra_model::schema::enums::Tlp;

use super::publication::CallCache;
use super::{Records, check_clearance, nonce};
use crate::caller::Caller;

/// Request to create a contact.
#[derive(Clone, Debug)]
pub struct NewContact {
    /// The validated draft.
    pub draft: ContactDraft,
    /// Record nonce. See [`NewAlert::nonce`](super::NewAlert::nonce).
    pub nonce: Option<[u8; 16]>,
}

impl Records {
    /// Adds a contact to this member's roster.
    pub async fn create_contact(
        &self,
        caller: &Caller,
        mut contact: NewContact,
    ) -> Result<WriteResult, ServiceError> {
        let tlp = contact.draft.tlp.unwrap_or(Tlp::Green);
        check_clearance(caller, tlp)?;
        self.resolve_audience(caller, &mut contact.draft.audience)?;

        let class = contact.draft.class();
        let create = contact
            .draft
            .into_create(self.context.member, nonce(contact.nonce)?)?;
        self.check_not_widened(caller, &create, tlp, &mut CallCache::default())?;

        let op = LocalOp::Create {
            create: Box::new(create),
            parts: Vec::new(),
            class,
        };
        self.submit(caller, op, IfMatch::default()).await
    }

    /// Updates fields of a contact.
    pub async fn update_contact(
        &self,
        caller: &Caller,
        id: RecordId,
        patch: ContactPatch,
        if_match: IfMatch,
    ) -> Result<WriteResult, ServiceError> {
        let tlp = patch.tlp.as_new().copied();
        let op = LocalOp::PatchContact {
            record: id,
            patch: Box::new(patch),
        };
        self.submit_patch(caller, op, tlp, if_match).await
    }

    /// Removes a contact from the roster by setting its status to `left`.
    pub async fn remove_contact(
        &self,
        caller: &Caller,
        id: RecordId,
        if_match: IfMatch,
    ) -> Result<WriteResult, ServiceError> {
        let op = LocalOp::PatchContact {
            record: id,
            patch: Box::new(ContactPatch::left()),
        };
        self.submit(caller, op, if_match).await
    }
}
