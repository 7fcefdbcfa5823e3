//! Import of a rota as the shifts of one contact.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vatra_api_types::{IfMatch, Rota, RotaBody, ServiceError};
use vatra_core::local::LocalError;
use vatra_formats::import::icalendar::{self, Event, ID_PREFIX, Names, NoShift};
use vatra_protocol::{FieldError, RecordId, WallMs};
use vatra_runtime::caller::Caller;
use vatra_runtime::clock::wall;
use vatra_runtime::errors::service_error;
use vatra_schema::contact_elements::Shift;
use vatra_schema::draft::{ContactPatch, SetPatch};
use vatra_schema::enums::{ContactStatus, Party};
use vatra_schema::fields::ELEMENTS_MAX;
use vatra_schema::view::ContactView;

use super::Desk;
use super::contacts::names_of;
use super::roster::{MemberRoster, gaps};
use crate::read::Disclosed;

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
        let Planned {
            rota,
            shifts,
            remove,
        } = reader
            .read("importRota", move |records| {
                let not_found = || service_error(LocalError::NotFound(id));
                let owner = records.row(id).ok_or_else(not_found)?.summary.owner;
                let contacts = desk.contacts(records, owner)?;
                let contact = contacts
                    .iter()
                    .find(|contact| contact.id == id)
                    .ok_or_else(not_found)?;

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
                    add: shifts,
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

/// What an import will do.
struct Planned {
    rota: Rota,
    /// The shifts to store, which have the IDs of their people.
    shifts: Vec<Shift>,
    /// The IDs of the earlier imported shifts that none of the new ones replaces.
    remove: Vec<String>,
}

fn plan(
    text: &str,
    desk: &ContactView,
    contacts: &[Arc<ContactView>],
) -> Result<Planned, FieldError> {
    let now = wall();
    let events = icalendar::read(text, desk.tz.as_deref(), now)?;

    // The name of the desk is often that of the schedule, which is in every title.
    let active = contacts
        .iter()
        .filter(|contact| contact.status == ContactStatus::Active);
    let others = active
        .filter(|contact| contact.id != desk.id)
        .map(AsRef::as_ref);
    let mut matched = match_events(&events, others);

    // One person's own calendar is imported into that person's contact.
    let name = desk.name.to_lowercase();
    let is_personal = desk.party == Some(Party::Person)
        || events
            .iter()
            .any(|event| event.title.to_lowercase() == name);
    if !matched.names_somebody && is_personal {
        matched = match_events(&events, [desk].into_iter());
    }

    let Matched {
        mut shifts,
        mut warnings,
        names_somebody,
    } = matched;
    if !names_somebody {
        let example = warnings
            .first()
            .map(|first| format!(" ({first})"))
            .unwrap_or_default();
        return Err(FieldError::new(
            "text",
            format!("has no current or future shift{example}"),
            "export the coming weeks, with the name or e-mail address of one contact in each title",
        ));
    }

    let (imported, manual): (Vec<_>, Vec<_>) = desk
        .shifts
        .iter()
        .partition(|shift| shift.id.starts_with(ID_PREFIX));
    let room = ELEMENTS_MAX.saturating_sub(manual.len());
    if let Some(first_omitted) = shifts.get(room) {
        warnings.push(format!(
            "a contact holds {ELEMENTS_MAX} shifts; import the rota again before {}",
            first_omitted.from
        ));
        shifts.truncate(room);
    }

    let replaced = imported
        .into_iter()
        .filter(|old| shifts.iter().all(|new| new.id != old.id));
    let remove = replaced.map(|shift| shift.id.clone()).collect();

    // The preview uses the rules that will apply once the shifts are stored.
    let updated = ContactView {
        shifts: shifts.iter().chain(manual).cloned().collect(),
        ..desk.clone()
    };
    let others = contacts
        .iter()
        .map(AsRef::as_ref)
        .filter(|contact| contact.id != desk.id);
    let roster = MemberRoster::new(desk.owner, others.chain([&updated]));
    let mut staffed = roster.staffed(now, WallMs(u64::MAX));
    staffed.retain(|it| it.desk.id == desk.id);

    let named = staffed
        .iter()
        .filter(|it| it.shift.id.starts_with(ID_PREFIX))
        .map(|it| Shift {
            person: it.person.name.clone(),
            ..it.shift.clone()
        });
    let rota = Rota {
        shifts: named.collect(),
        gaps: gaps(staffed.iter().map(|it| it.shift), now),
        warnings,
    };
    Ok(Planned {
        rota,
        shifts,
        remove,
    })
}

struct Matched {
    shifts: Vec<Shift>,
    /// One warning for each title that gives no shift.
    warnings: Vec<String>,
    /// Whether any title names a person, if only as absent. Otherwise the file is probably not this desk's rota.
    names_somebody: bool,
}

/// Returns the shifts that `events` give to `people`.
fn match_events<'a>(events: &[Event], people: impl Iterator<Item = &'a ContactView>) -> Matched {
    let names =
        Names::new(people.flat_map(|person| names_of(person).map(|name| (name, person.id))));

    let mut outcomes = BTreeMap::new();
    let mut found = BTreeSet::new();
    for event in events {
        let (_, outcome) = outcomes
            .entry(event.line)
            .or_insert_with(|| (event, names.shift_of(event)));
        if let Ok((person, duty)) = *outcome {
            found.insert((event.from, duty, person, event.to));
        }
    }

    let mut shifts = Vec::new();
    for (number, (from, duty, person, to)) in found.into_iter().enumerate() {
        shifts.push(Shift {
            id: format!("{ID_PREFIX}{number:03}"),
            person: person.to_string(),
            from,
            to,
            duty: Some(duty),
            note: None,
        });
    }

    let names_somebody = outcomes
        .values()
        .any(|(_, outcome)| matches!(outcome, Ok(_) | Err(NoShift::Absence)));
    let mut warnings = Vec::new();
    let mut titles = BTreeSet::new();
    for (line, (event, outcome)) in outcomes {
        if let Err(reason) = outcome
            && titles.insert(&event.title)
        {
            warnings.push(format!(
                "line {line}: \"{:.80}\" {reason}, so it covers nothing",
                event.title
            ));
        }
    }

    Matched {
        shifts,
        warnings,
        names_somebody,
    }
}
