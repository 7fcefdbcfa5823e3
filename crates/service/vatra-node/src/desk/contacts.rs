//! The cache of contacts, and the resolution of names to contacts.
//!
//! A name is resolved once, when a shift or a pager's recipient is written. A later contact or a new name can therefore
//! not redirect a page.

use std::sync::{Arc, OnceLock};

use vatra_api_types::{IfMatch, PagingPolicy, ServiceError, WriteResult};
use vatra_formats::import::roster::ROW_PREFIX;
use vatra_protocol::{FieldError, MemberCode, RecordId};
use vatra_runtime::caller::Caller;
use vatra_schema::contact_elements::Shift;
use vatra_schema::draft::{ContactPatch, SetPatch};
use vatra_schema::enums::{ContactStatus, ShiftDuty};
use vatra_schema::view::{ContactView, View};

use super::Desk;
use super::phones::PhoneWrites;
use crate::read::VisibleRecords;
use crate::records::NewContact;

/// One version of a contact, once it has been read.
pub(super) type CachedContact = Arc<OnceLock<Arc<ContactView>>>;

impl Desk {
    /// Adds a contact to this member's roster. Fails with `Invalid` if a shift names several contacts or an absent person.
    pub async fn create_contact(
        &self,
        caller: &Caller,
        mut contact: NewContact,
    ) -> Result<WriteResult, ServiceError> {
        let name = contact.draft.name.to_lowercase();
        self.resolve_shifts(caller, None, &mut contact.draft.shifts)
            .await?;

        let mut own_shifts = contact.draft.shifts.clone();
        own_shifts.retain(|shift| shift.person.to_lowercase() == name);

        // Only the row of a table is matched against the roster, whose size would otherwise add to the cost of every card.
        let external_id = contact.draft.external_id.as_deref();
        let roster = if external_id.is_some_and(|id| id.starts_with(ROW_PREFIX)) {
            self.read_contacts(caller, None).await?
        } else {
            Vec::new()
        };
        let written = self
            .records
            .create_contact(caller, contact, &roster)
            .await?;
        if own_shifts.is_empty() || !written.created {
            return Ok(written);
        }

        // The contact had no ID until now.
        for shift in &mut own_shifts {
            shift.person = written.id.to_string();
        }
        let patch = ContactPatch {
            shifts: SetPatch::Change {
                add: own_shifts,
                remove: Vec::new(),
            },
            ..ContactPatch::default()
        };
        self.records
            .update_contact(caller, written.id, patch, IfMatch::default())
            .await?;
        Ok(written)
    }

    /// Updates fields of a contact. Fails with `Invalid` if a shift names several contacts or an absent person.
    pub async fn update_contact(
        &self,
        caller: &Caller,
        id: RecordId,
        mut patch: ContactPatch,
        if_match: IfMatch,
    ) -> Result<WriteResult, ServiceError> {
        if let SetPatch::Exactly(shifts) | SetPatch::Change { add: shifts, .. } = &mut patch.shifts
        {
            self.resolve_shifts(caller, Some(id), shifts).await?;
        }

        self.records
            .update_contact(caller, id, patch, if_match)
            .await
    }

    /// Sets the contact of each recipient of a pager. Fails unless each is a duty or exactly one active contact.
    pub(crate) async fn resolve_recipients(
        &self,
        caller: &Caller,
        policy: &mut PagingPolicy,
    ) -> Result<(), ServiceError> {
        let contacts = self.read_contacts(caller, None).await?;

        policy.contacts.clear();
        for name in policy
            .recipients
            .keys()
            .filter(|name| !ShiftDuty::find(name).is_some_and(ShiftDuty::is_cover))
        {
            let problem = match find(&contacts, name)[..] {
                [] => "is not an active contact of this member",
                [id] if policy.contacts.insert(id, name.clone()).is_none() => continue,
                [_] => "is a contact that is already listed",
                _ => "matches several contacts",
            };

            let remedy = "list each officer once, by the name, e-mail address or ID that `vatra contact list` shows";
            let problem = format!("has \"{name:.80}\", which {problem}");
            return Err(FieldError::new("recipients", problem, remedy).into());
        }

        Ok(())
    }

    /// Replaces each name in `shifts` with the ID of its contact, in the roster that has the contact `holder`, and checks
    /// that nobody is absent then.
    async fn resolve_shifts(
        &self,
        caller: &Caller,
        holder: Option<RecordId>,
        shifts: &mut [Shift],
    ) -> Result<(), ServiceError> {
        if shifts.is_empty() {
            return Ok(());
        }

        let contacts = self.read_contacts(caller, holder).await?;
        for (index, shift) in shifts.iter_mut().enumerate() {
            match find(&contacts, &shift.person)[..] {
                [] => {}
                [id] => shift.person = id.to_string(),
                _ => {
                    let field = format!("shifts[{index}].person");
                    let remedy = "give the ID that `vatra contact list --json` shows";
                    return Err(FieldError::new(field, "matches several contacts", remedy).into());
                }
            }
        }

        self.check_presence(caller, shifts).await
    }

    /// Returns the contacts of the member that owns the contact `holder`, or else those of this member.
    pub async fn read_contacts(
        &self,
        caller: &Caller,
        holder: Option<RecordId>,
    ) -> Result<Vec<Arc<ContactView>>, ServiceError> {
        let desk = self.clone();
        self.catalog
            .reader(caller)
            .read_unaudited(move |records| {
                let row = holder.and_then(|id| records.row(id));
                let owner = row.map_or(desk.context.member, |row| row.summary.owner);
                desk.contacts(records, owner)
            })
            .await
    }

    /// Returns the contacts of `member` that the caller sees, newest first, including those who have left. Unlike in
    /// a view, the numbers of each are in their order of entry.
    pub(super) fn contacts(
        &self,
        records: &VisibleRecords<'_>,
        member: MemberCode,
    ) -> anyhow::Result<Vec<Arc<ContactView>>> {
        // The contacts are read without the lock, so that another member's roster cannot delay a page.
        let cached = self.current_index(records).contacts.get(&member).cloned();

        let mut contacts = Vec::new();
        for (created, cell) in cached.unwrap_or_default().into_iter().rev() {
            if cell.get().is_none()
                && let Some(row) = records.unchecked_row(created)
                && records.shows(row.summary.tlp)
                && let Some(mut contact) = load(records, row.record)?
            {
                if contact.phones.len() > 1 {
                    PhoneWrites::read(records, &contact).sort(&mut contact.phones);
                }
                cell.get_or_init(|| Arc::new(contact));
            }

            contacts.extend(
                cell.get()
                    .filter(|contact| records.shows(contact.tlp))
                    .cloned(),
            );
        }

        Ok(contacts)
    }
}

/// Reads a contact. One that is corrupt is omitted, because it must not stop the pages.
pub(super) fn load(
    records: &VisibleRecords<'_>,
    id: RecordId,
) -> anyhow::Result<Option<ContactView>> {
    match records.view(id) {
        Ok(Some(View::Contact(contact))) => Ok(Some(*contact)),
        Err(error) if error.is_io() => Err(error.into()),
        _ => Ok(None),
    }
}

/// Returns the active contacts whose ID, name or e-mail address is `text`, ignoring case.
pub(crate) fn find(contacts: &[Arc<ContactView>], text: &str) -> Vec<RecordId> {
    let id = text.parse::<RecordId>().ok();
    let text = text.to_lowercase();

    let active = contacts
        .iter()
        .filter(|contact| contact.status == ContactStatus::Active);
    let found = active.filter(|contact| {
        Some(contact.id) == id || names_of(contact).any(|name| name.to_lowercase() == text)
    });
    found.map(|contact| contact.id).collect()
}

/// Returns the name and the e-mail addresses of a contact.
pub(super) fn names_of(contact: &ContactView) -> impl Iterator<Item = &str> + Clone {
    let addresses = contact.emails.iter().map(|email| email.address.as_str());
    std::iter::once(contact.name.as_str()).chain(addresses)
}
