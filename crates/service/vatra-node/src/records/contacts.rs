//! Writes to this member's roster.

use std::sync::Arc;

use serde_json::json;
use vatra_api_types::{IfMatch, ServiceError, ServiceErrorKind, WriteResult};
use vatra_core::local::LocalOp;
use vatra_formats::import::roster::{CARD_PREFIX, ROW_PREFIX, contact_for_row};
use vatra_protocol::{Audience, FieldError, RecordId};
use vatra_runtime::caller::Caller;
use vatra_schema::contact_elements::Phone;
use vatra_schema::draft::{ContactDraft, ContactPatch, Patched, SetPatch};
use vatra_schema::enums::{ContactStatus, PhoneUsage, Tlp};
use vatra_schema::view::{ContactView, View};

use super::publication::CallCache;
use super::{ItemKey, Records, check_clearance, nonce};

/// Request to create a contact.
#[derive(Clone, Debug)]
pub struct NewContact {
    /// The validated draft.
    pub draft: ContactDraft,
    /// Record nonce. See [`NewAlert::nonce`](super::NewAlert::nonce).
    pub nonce: Option<[u8; 16]>,
}

impl Records {
    /// Adds a contact to this member's roster. A draft with the external ID of an active contact updates that contact, and
    /// so does a row about somebody in `roster`.
    pub async fn create_contact(
        &self,
        caller: &Caller,
        mut contact: NewContact,
        roster: &[Arc<ContactView>],
    ) -> Result<WriteResult, ServiceError> {
        let tlp = contact.draft.tlp.unwrap_or(Tlp::Green);
        check_clearance(caller, tlp)?;

        let external_id = contact.draft.external_id.as_deref();
        let key = external_id.map(|id| ItemKey::of_contact(self.context.member, id));
        let (audience, left_out) = self
            .resolve_item_audience(caller, &mut contact.draft.audience, key.clone())
            .await?;
        if let Some(key) = &key {
            self.check_not_erased(key, audience.as_ref()).await?;
        }

        if let Some(stored) = contact_for_row(&contact.draft, roster.iter().map(AsRef::as_ref))? {
            let patch = card_patch(with_entered_details(contact.draft, stored), stored);
            return self
                .update_contact(caller, stored.id, patch, IfMatch::default())
                .await;
        }

        let mut written = self.write_contact(caller, contact, tlp).await?;
        written.without_key.extend(left_out);
        Ok(written)
    }

    /// Refuses a new contact for `audience` if the same person was erased under another one.
    async fn check_not_erased(
        &self,
        key: &ItemKey,
        audience: Option<&Audience>,
    ) -> Result<(), ServiceError> {
        if self
            .catalog
            .unchecked_summary(key.record(audience))
            .is_some()
        {
            return Ok(());
        }

        let sealed = self.context.origins().keys.own_audiences().into_iter();
        for used in sealed.map(Some).chain([None]) {
            if self
                .catalog
                .has_own_tombstone(key.record(used.as_ref()))
                .await?
            {
                let error = ServiceError::new(ServiceErrorKind::Gone, "this contact was erased");
                return Err(error
                    .with_field("external_id")
                    .with_remedy("add it without an external id"));
            }
        }
        Ok(())
    }

    /// Creates or updates `contact`, whose audience is resolved.
    async fn write_contact(
        &self,
        caller: &Caller,
        contact: NewContact,
        tlp: Tlp,
    ) -> Result<WriteResult, ServiceError> {
        let external_id = contact.draft.external_id.as_ref();
        let is_card =
            external_id.is_some_and(|id| id.starts_with(CARD_PREFIX) || id.starts_with(ROW_PREFIX));
        let update = external_id.map(|_| contact.draft.clone());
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
        let written = self.submit(caller, op, IfMatch::default()).await?;
        let Some(draft) = update.filter(|_| !written.created) else {
            return Ok(written);
        };

        let id = written.id;
        match self
            .catalog
            .reader(caller)
            .read_unaudited(move |records| Ok(records.view(id)?))
            .await?
        {
            Some(View::Contact(stored)) if stored.status == ContactStatus::Active => {
                let patch = if is_card {
                    card_patch(draft, &stored)
                } else {
                    draft_patch(draft, &stored)?
                };
                self.update_contact(caller, id, patch, IfMatch::default())
                    .await
            }
            _ => Ok(written),
        }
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

/// Adds to `row` what a person has entered in `stored`, and a table would not have: its note, and numbers of other types.
fn with_entered_details(mut row: ContactDraft, stored: &ContactView) -> ContactDraft {
    let usage = |phone: &Phone| phone.usage.unwrap_or(PhoneUsage::Voice);
    let digits =
        |phone: &Phone| String::from_iter(phone.number.matches(|c: char| c.is_ascii_digit()));
    let is_replaced = |old: &&Phone| {
        row.phones
            .iter()
            .any(|new| usage(new) == usage(old) || digits(new) == digits(old))
    };

    let kept = Vec::from_iter(
        stored
            .phones
            .iter()
            .filter(|old| !is_replaced(old))
            .cloned(),
    );
    row.phones.extend(kept);
    row.note = stored.note.clone().or(row.note);
    row
}

/// Returns the patch that gives `stored` the fields that `draft` sets. It never lowers the label, or removes a shift.
fn draft_patch(mut draft: ContactDraft, stored: &ContactView) -> Result<ContactPatch, FieldError> {
    draft.external_id = None;
    draft.audience = None;
    draft.tlp.take_if(|tlp| *tlp < stored.tlp);

    // The contact may also hold an imported rota.
    let mut shifts = std::mem::take(&mut draft.shifts);
    shifts.retain(|shift| !stored.shifts.contains(shift));

    // A patch writes every value that it has, so an unchanged one would make each repetition an edit.
    let old = json!(stored);
    let mut fields = json!(draft);
    if let Some(fields) = fields.as_object_mut() {
        fields.retain(|name, new| !new.is_null() && *new != json!([]) && *new != old[name]);
    }

    Ok(ContactPatch {
        shifts: SetPatch::Change {
            add: shifts,
            remove: Vec::new(),
        },
        ..ContactPatch::from_json(fields.to_string().as_bytes())?
    })
}

/// Returns the patch that gives a contact the name, numbers and addresses of its `card`, and the card's other values.
fn card_patch(card: ContactDraft, stored: &ContactView) -> ContactPatch {
    fn changed<T: PartialEq>(new: Option<T>, old: Option<&T>) -> Patched<T> {
        match new {
            Some(value) if Some(&value) != old => Patched::To(value),
            _ => Patched::Keep,
        }
    }

    // A row without numbers or addresses is no reason to delete them: its table may lack the column, or a spreadsheet may
    // have rounded them.
    fn replaced<T>(items: Vec<T>, is_row: bool) -> SetPatch<T> {
        if is_row && items.is_empty() {
            SetPatch::Keep
        } else {
            SetPatch::Exactly(items)
        }
    }

    let is_row = card
        .external_id
        .is_some_and(|id| id.starts_with(ROW_PREFIX));
    ContactPatch {
        name: changed(Some(card.name), Some(&stored.name)),
        role: changed(card.role, stored.role.as_ref()),
        agency: changed(card.agency, stored.agency.as_ref()),
        team: changed(card.team, stored.team.as_ref()),
        tz: changed(card.tz, stored.tz.as_ref()),
        note: changed(card.note, stored.note.as_ref()),
        tlp: changed(card.tlp.max(Some(stored.tlp)), Some(&stored.tlp)),
        phones: replaced(card.phones, is_row),
        emails: replaced(card.emails, is_row),
        languages: if card.languages.is_empty() {
            SetPatch::Keep
        } else {
            SetPatch::Exactly(card.languages)
        },
        ..ContactPatch::default()
    }
}
