//! The check of shifts that are entered by hand against the absences that imports have stated.

use std::sync::Arc;

use vatra_api_types::ServiceError;
use vatra_protocol::{FieldError, WallMs};
use vatra_runtime::caller::Caller;
use vatra_runtime::clock::wall;
use vatra_schema::contact_elements::Shift;
use vatra_schema::enums::Tlp;
use vatra_schema::view::ContactView;

use super::absence_notes::AbsenceNote;
use super::absences::Absence;
use super::{minutes, remembered};
use crate::desk::Desk;

const REMEDY: &str = "name somebody else or change the times; to recall this person, delete the absence from its calendar \
                      and import that again";

impl Desk {
    /// Fails with `Invalid` if one of `shifts` is new, and overlaps a current or future absence of its person.
    pub(in crate::desk) async fn check_presence(
        &self,
        caller: &Caller,
        shifts: &[Shift],
    ) -> Result<(), ServiceError> {
        // An absence also counts if the caller may not read it.
        let desk = self.clone();
        let reader = self.catalog.fully_cleared_reader();
        let (contacts, notes) = reader
            .read_unaudited(move |records| {
                let own = desk.context.member;
                Ok((
                    desk.contacts(records, own)?,
                    AbsenceNote::read_all(records, own)?,
                ))
            })
            .await?;

        let now = wall();
        for calendar in &contacts {
            let is_readable = caller.is_cleared_for(calendar.tlp.max(Tlp::Green));
            for (absence, origin) in remembered([calendar.as_ref()].into_iter(), &notes, now) {
                let is_refused =
                    |shift: &Shift| overlaps(shift, &absence, now) && !is_stored(shift, &contacts);
                let Some(index) = shifts.iter().position(is_refused) else {
                    continue;
                };

                let mut problem = "is absent during this shift".to_owned();
                if is_readable {
                    let (from, to) = (minutes(absence.from), minutes(absence.to));
                    problem = format!("{problem}: {origin} lasts from {from} to {to} UTC");
                }
                return Err(
                    FieldError::new(format!("shifts[{index}].person"), problem, REMEDY).into(),
                );
            }
        }

        Ok(())
    }
}

fn overlaps(shift: &Shift, absence: &Absence, now: WallMs) -> bool {
    let from = shift.from.max(absence.from).max(now);
    from < shift.to.min(absence.to) && shift.person.parse().ok() == Some(absence.person)
}

/// Returns whether a contact has `shift` already. A client may send it again with an unrelated edit.
fn is_stored(shift: &Shift, contacts: &[Arc<ContactView>]) -> bool {
    contacts
        .iter()
        .any(|contact| contact.shifts.contains(shift))
}
