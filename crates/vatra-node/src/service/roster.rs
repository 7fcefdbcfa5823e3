//! Operations on contacts, and roster queries for the doctor's contact rules and for the duty report.

use std::collections::HashMap;

use vatra_api::{Caller, ContactService, ListQuery, NewContact, Page, Roster, ViewJson};
use vatra_api_types::{IfMatch, Receipt, ServiceError, ServiceErrorKind};
use vatra_core::local::LocalOp;
use vatra_model::draft::ContactPatch;
use vatra_model::schema::enums::{ContactStatus, Tlp};
use vatra_model::view::{ContactView, View};
use vatra_model::{MemberCode, RecordId, RecordKind};

use super::audiences::{call_options, check_clearance};
use super::{Inner, NodeService, lists, nonce};
use crate::health::RosterContact;
use crate::runtime::clock::wall;

/// Maximum number of contacts examined per member, newest first. This exceeds the size of any realistic roster.
const CONTACTS_MAX: usize = 2_000;

/// Returns the dates of this member's active contacts within `clearance`.
pub(super) fn contacts(inner: &Inner, clearance: Tlp) -> anyhow::Result<Vec<RosterContact>> {
    let own = views(inner, clearance, Some(inner.member))?;
    let has_gap = ContactView::first_gap(own.iter(), wall()).is_some();
    let own = own.into_iter().map(|contact| RosterContact {
        record: contact.id,
        valid_until: contact.valid_until,
        key_expires: contact.keys.iter().filter_map(|key| key.expires).min(),
        verified_at: contact.last_verified.unwrap_or(contact.issued_at),
        has_gap: has_gap && !contact.shifts.is_empty(),
        name: contact.name,
    });
    Ok(own.collect())
}

/// Returns the active contacts within `clearance`, for `owner` or for all members.
pub(super) fn views(
    inner: &Inner,
    clearance: Tlp,
    owner: Option<MemberCode>,
) -> anyhow::Result<Vec<ContactView>> {
    let listing = inner.shared.listing.read();
    let is_requested = |row: &&vatra_projection::listing::ListRow| {
        let summary = &row.summary;
        let is_of_owner = owner.is_none_or(|owner| summary.owner == owner);
        is_of_owner && summary.tlp <= clearance
    };
    let mut counts: HashMap<MemberCode, usize> = HashMap::new();
    let mut is_within_limit = |row: &&vatra_projection::listing::ListRow| {
        let count = counts.entry(row.summary.owner).or_default();
        *count += 1;
        *count <= CONTACTS_MAX
    };
    let requested = listing
        .contacts()
        .filter(|row| !row.summary.is_exercise)
        .filter(is_requested);
    let records: Vec<_> = requested
        .filter(|row| is_within_limit(row))
        .map(|row| row.record)
        .collect();
    drop(listing);
    let snapshot = inner.shared.views.reader.snapshot()?;
    let mut contacts = Vec::new();
    for record in records {
        let Some(View::Contact(contact)) = inner.shared.views.view(&snapshot, record)? else {
            continue;
        };
        // The contact may have changed since the listing was read.
        if contact.status == ContactStatus::Active && contact.tlp <= clearance {
            contacts.push(*contact);
        }
    }
    Ok(contacts)
}
impl ContactService for NodeService {
    async fn create_contact(
        &self,
        caller: &Caller,
        mut contact: NewContact,
    ) -> Result<Receipt, ServiceError> {
        let tlp = contact.draft.tlp.unwrap_or(Tlp::Green);
        check_clearance(caller, Some(&tlp))?;
        self.resolve_audience(caller, &mut contact.draft.audience)?;
        let class = contact.draft.class();
        let nonce = nonce(contact.nonce)?;
        let create = contact.draft.into_create(self.inner.member, nonce)?;
        self.check_not_widened(caller, &create, tlp, &mut Default::default())?;
        let options = call_options(caller, IfMatch::default());
        self.call_one(
            LocalOp::Create {
                create: Box::new(create),
                parts: Vec::new(),
                class,
            },
            options,
        )
        .await
    }

    async fn update_contact(
        &self,
        caller: &Caller,
        id: RecordId,
        patch: ContactPatch,
        if_match: IfMatch,
    ) -> Result<Receipt, ServiceError> {
        let tlp = patch.tlp.as_new().copied();
        self.patch(
            caller,
            LocalOp::PatchContact {
                record: id,
                patch: Box::new(patch),
            },
            tlp,
            if_match,
        )
        .await
    }

    async fn remove_contact(
        &self,
        caller: &Caller,
        id: RecordId,
        if_match: IfMatch,
    ) -> Result<Receipt, ServiceError> {
        let patch = Box::new(ContactPatch::left());
        self.call_one(
            LocalOp::PatchContact { record: id, patch },
            call_options(caller, if_match),
        )
        .await
    }

    async fn contact(&self, id: RecordId) -> Result<Option<ViewJson>, ServiceError> {
        self.view(id, RecordKind::Contact).await
    }

    async fn contacts(&self, query: ListQuery) -> Result<Page<ViewJson>, ServiceError> {
        self.read(move |inner| lists::records(inner, RecordKind::Contact, &query))
            .await
    }

    async fn roster(&self, member: MemberCode, query: ListQuery) -> Result<Roster, ServiceError> {
        let trust = self.inner.shared.trust.read().clone();
        if trust.charter().current().member(member).is_none() {
            return Err(ServiceError::new(
                ServiceErrorKind::NotFound,
                format!("{member} is not a member of this federation"),
            ));
        }
        let last_seen = self.query_last_seen(member).await?;
        let page = self
            .read(move |inner| lists::records(inner, RecordKind::Contact, &query))
            .await?;
        Ok(Roster {
            page,
            heard_at: last_seen,
        })
    }
}
