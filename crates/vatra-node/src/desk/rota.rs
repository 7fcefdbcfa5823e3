//! Import of a rota as the shifts of one contact.

use std::collections::BTreeSet;

use vatra_api_types::{IfMatch, Rota, RotaBody, ServiceError};
use vatra_core::local::LocalError;
use vatra_formats::import::icalendar::{self, ID_PREFIX};
use vatra_model::RecordId;
use vatra_model::draft::{ContactPatch, DraftError, SetPatch};
use vatra_model::schema::ELEMENTS_MAX;
use vatra_model::view::ContactView;

use super::Desk;
use super::roster::{MemberRoster, gaps};
use crate::caller::Caller;
use crate::errors::service_error;
use crate::read::Disclosed;
use crate::runtime::clock::wall;

impl Desk {
    /// Replaces the imported and the ended shifts of the contact `id` with those of a calendar. Shifts that were entered
    /// by hand are kept. Fails with `Invalid`, and changes nothing, if the calendar is invalid or has no shift ahead.
    pub async fn import_rota(
        &self,
        caller: &Caller,
        id: RecordId,
        request: RotaBody,
    ) -> Result<Rota, ServiceError> {
        let RotaBody { text, dry_run } = request;
        let desk = self.clone();
        let reader = self.catalog.reader(caller);
        let (rota, remove) = reader
            .read("importRota", move |records| {
                let contacts = desk.current_index(records).contacts(records)?;
                let contact = contacts
                    .iter()
                    .find(|contact| contact.id == id)
                    .ok_or_else(|| service_error(LocalError::NotFound(id)))?;

                let value = plan(&text, contact, &contacts).map_err(ServiceError::from)?;
                Ok(Disclosed {
                    value,
                    records: vec![(id, contact.tlp)],
                })
            })
            .await?;

        if !dry_run {
            let patch = ContactPatch {
                shifts: SetPatch::Change {
                    add: rota.shifts.clone(),
                    remove,
                },
                ..ContactPatch::default()
            };
            patch.check()?;
            self.records
                .update_contact(caller, id, patch, IfMatch::default())
                .await?;
        }

        Ok(rota)
    }
}

/// Returns the result of the import, and the IDs of the earlier imported shifts that none of the new ones replaces.
fn plan(
    text: &str,
    contact: &ContactView,
    contacts: &[ContactView],
) -> Result<(Rota, Vec<String>), DraftError> {
    let now = wall();
    let mut shifts = icalendar::read(text, contact.tz.as_deref(), now)?;
    if shifts.is_empty() {
        return Err(DraftError::new(
            "text",
            "has no current or future shift",
            "export the coming weeks",
        ));
    }

    let (imported, manual): (Vec<_>, Vec<_>) = contact
        .shifts
        .iter()
        .partition(|shift| shift.id.starts_with(ID_PREFIX));
    let mut warnings = Vec::new();
    let room = ELEMENTS_MAX.saturating_sub(manual.len());
    if let Some(first_omitted) = shifts.get(room) {
        warnings.push(format!(
            "a contact holds {ELEMENTS_MAX} shifts; import the rota again before {}",
            first_omitted.from
        ));
        shifts.truncate(room);
    }

    let roster = MemberRoster::new(contact.owner, contacts.iter());
    for name in BTreeSet::from_iter(shifts.iter().map(|shift| &shift.person)) {
        if !roster.named(name).any(|person| person.valid_at(now)) {
            warnings.push(format!(
                "{name} is not an active contact, and so has no number"
            ));
        }
    }

    let replaced = imported
        .into_iter()
        .filter(|old| shifts.iter().all(|new| new.id != old.id));
    let remove = replaced.map(|shift| shift.id.clone()).collect();
    let gaps = gaps(shifts.iter().chain(manual), now);
    Ok((
        Rota {
            shifts,
            gaps,
            warnings,
        },
        remove,
    ))
}
