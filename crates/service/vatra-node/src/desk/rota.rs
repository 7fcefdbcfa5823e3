//! Import of a rota as the shifts of one contact.

mod absence_notes;
mod absences;
mod cuts;
mod entered;
mod patterns;
mod review;
#[cfg(test)]
mod tests;
mod turns;

use std::collections::{BTreeMap, BTreeSet};
use std::iter;
use std::sync::Arc;

use vatra_api_types::{IfMatch, Rota, RotaBody, ServiceError, TitleMeaning};
use vatra_core::local::LocalError;
use vatra_formats::export::tlp_label;
use vatra_formats::import::icalendar::{ID_PREFIX, Names};
use vatra_formats::import::roster::{self, Schedule};
use vatra_protocol::{FieldError, RecordId, WallMs};
use vatra_runtime::caller::Caller;
use vatra_runtime::clock::wall;
use vatra_runtime::errors::service_error;
use vatra_schema::contact_elements::Shift;
use vatra_schema::enums::{ContactStatus, Party, Tlp};
use vatra_schema::view::ContactView;

use self::absence_notes::{ABSENCES_MAX, AbsenceNote};
use self::absences::{Absence, Absences, Origin};
use self::patterns::{Titles, check_understood};
use self::review::Review;
use super::Desk;
use super::contacts::names_of;
use super::roster::{MemberRoster, gaps};
use super::upload::Upload;
use crate::read::Disclosed;

const OTHER_SCHEDULE: &str = "the file seems to be another schedule: it would remove all primary or all backup shifts of the previous import, or leave half of their time uncovered";
const OTHER_SCHEDULE_REMEDY: &str =
    "to keep both schedules, import it into another contact; otherwise use --replace";

impl Desk {
    /// Replaces the imported and the ended shifts of the contact `id` with those of a calendar or table, and removes its
    /// absences from all other shifts. Fails with `Invalid`, and changes nothing, if the file is invalid, has no shift
    /// ahead, has a stricter label than the contact or a title that is not understood, or is another schedule.
    pub async fn import_rota(
        &self,
        caller: &Caller,
        id: RecordId,
        request: RotaBody,
    ) -> Result<Rota, ServiceError> {
        let RotaBody {
            text,
            file,
            titles,
            replace,
            dry_run,
        } = request;
        let upload = Upload::new(text, file)?;
        let desk = self.clone();
        let reader = self.catalog.reader(caller);
        let planned = reader
            .read("importRota", move |records| {
                let not_found = || service_error(LocalError::NotFound(id));
                let owner = records.row(id).ok_or_else(not_found)?.summary.owner;
                let contacts = desk.contacts(records, owner)?;
                let contact = contacts
                    .iter()
                    .find(|contact| contact.id == id)
                    .ok_or_else(not_found)?;

                let notes = AbsenceNote::read_all(records, desk.context.member)?;
                let value = plan(&upload, &titles, contact, &contacts, &notes, wall())
                    .map_err(ServiceError::from)?;
                let records = value.sources.iter().copied().collect();
                Ok(Disclosed { value, records })
            })
            .await?;

        if dry_run {
            return Ok(planned.rota);
        }
        planned.check_storable(replace)?;

        let mut patches = Vec::new();
        for (holder, shifts) in &planned.changes {
            for patch in cuts::patches(holder, shifts) {
                patch.check()?;
                patches.push((holder.id, patch));
            }
        }

        // Each write is complete in itself, so repeating an interrupted import makes the remaining ones.
        for (holder, patch) in patches {
            self.records
                .update_contact(caller, holder, patch, IfMatch::default())
                .await?;
        }
        if let Some(note) = &planned.note {
            self.store_note(caller, note.draft(self.context.member), None)
                .await?;
        }

        Ok(planned.rota)
    }
}

/// What an import will do.
struct Planned {
    rota: Rota,
    /// The contacts to change, each with all the shifts that it will have. The one that holds the rota comes first.
    changes: Vec<(ContactView, Vec<Shift>)>,
    /// The absences to remember, unless they are unchanged.
    note: Option<AbsenceNote>,
    /// The contacts that the result can name.
    sources: BTreeSet<(RecordId, Tlp)>,
}

impl Planned {
    /// Fails if storing the rota would rest on a guess about what the file means.
    fn check_storable(&self, may_replace: bool) -> Result<(), FieldError> {
        check_understood(&self.rota.patterns)?;
        if self.rota.other_schedule && !may_replace {
            return Err(FieldError::new(
                "replace",
                format!("is not set, but {OTHER_SCHEDULE}"),
                OTHER_SCHEDULE_REMEDY,
            ));
        }

        Ok(())
    }
}

fn plan(
    upload: &Upload,
    meanings: &BTreeMap<String, TitleMeaning>,
    desk: &ContactView,
    contacts: &[Arc<ContactView>],
    notes: &BTreeMap<RecordId, AbsenceNote>,
    now: WallMs,
) -> Result<Planned, FieldError> {
    let others = contacts
        .iter()
        .map(AsRef::as_ref)
        .filter(|contact| contact.id != desk.id);

    // The name of a desk is often that of its schedule, which is in every title.
    let people = others
        .clone()
        .filter(|contact| contact.status == ContactStatus::Active && !is_desk(contact));
    let names = people.flat_map(|person| names_of(person).map(|name| (name, person.id)));
    let Schedule {
        events,
        name: calendar,
        mut warnings,
        ignored_columns,
        ..
    } = read(upload, desk, names.clone(), now)?;

    let roster_before = MemberRoster::new(desk.owner, others.clone().chain([desk]));
    let before = roster_before.staffed(now, WallMs(u64::MAX));
    let kept = before
        .iter()
        .filter(|it| it.desk.id != desk.id || !it.is_imported());
    let kept = Vec::from_iter(kept.map(|it| (it.shift.from, it.shift.to)));
    let read_titles = |names: &Names| Titles::read(&events, &calendar, names, meanings, &kept);
    let mut titles = read_titles(&Names::new(&desk.name, names));

    // One person's own calendar is imported into that person's contact.
    let name = desk.name.to_lowercase();
    let is_personal = desk.party == Some(Party::Person)
        || events
            .iter()
            .any(|event| event.title.to_lowercase() == name);
    if !titles.names_somebody() && is_personal {
        titles = read_titles(&Names::personal(desk.id, names_of(desk)));
    }

    let patterns = titles.patterns(&mut warnings);

    // A calendar of leave is empty once its last absence has been withdrawn.
    let may_be_empty = !remembered(iter::once(desk), notes, now).is_empty();
    if !titles.names_somebody() && !may_be_empty {
        let example = warnings
            .first()
            .map(|first| format!(" ({first})"))
            .unwrap_or_default();
        return Err(FieldError::new(
            upload.field,
            format!("has no current or future shift within a year{example}"),
            "export the coming weeks, with the name or e-mail address of one contact in each title or row",
        ));
    }

    let stated = Absences::of(&titles, &[]);
    let absences = Absences::of(&titles, &remembered(others.clone(), notes, now));
    let turns = turns::resolve(&titles, &absences, now, &mut warnings);
    let mut shifts = Vec::new();
    for (number, turn) in turns.into_iter().enumerate() {
        shifts.push(Shift {
            id: format!("{ID_PREFIX}{number:03}"),
            person: turn.person.to_string(),
            from: turn.from,
            to: turn.to,
            duty: Some(turn.duty),
            note: None,
        });
    }

    let by_hand = desk
        .shifts
        .iter()
        .filter(|shift| !shift.id.starts_with(ID_PREFIX));
    shifts.extend(cuts::cut(desk, by_hand, &absences, now, &mut warnings));
    let first_omitted = cuts::fit(desk, &mut shifts, &mut warnings);

    let mut changes = vec![(desk.clone(), shifts)];
    let mut unchanged = Vec::new();
    for holder in others {
        match without_absences(holder, &absences, now, &mut warnings) {
            Some(shifts) => changes.push((holder.clone(), shifts)),
            None => unchanged.push(holder),
        }
    }

    // The preview uses the rules that will apply once the shifts are stored.
    let updated = Vec::from_iter(changes.iter().map(|(holder, shifts)| ContactView {
        shifts: shifts.clone(),
        ..holder.clone()
    }));
    let roster_after = MemberRoster::new(desk.owner, unchanged.into_iter().chain(&updated));
    let after = roster_after.staffed(now, WallMs(u64::MAX));

    let review = Review::new(desk.id, &after, now);
    warnings.extend(review.unstaffed(&updated[0].shifts));
    warnings.extend(review.overlapping_primaries());
    warnings.extend(review.times_without_primary());
    warnings.extend(review.removed(&before, &absences, first_omitted));

    // The shifts are incomplete while a title lacks its meaning.
    let other_schedule = check_understood(&patterns).is_ok()
        && review.is_other_schedule(&before, &absences, first_omitted);
    if other_schedule {
        warnings.push(format!("{OTHER_SCHEDULE}; {OTHER_SCHEDULE_REMEDY}"));
    }

    let mut stated = stated.to_vec();
    if let Some(forgotten) = stated.get(ABSENCES_MAX) {
        warnings.push(format!(
            "imports into other contacts know only the first {ABSENCES_MAX} absences; import this rota again before {} UTC",
            minutes(forgotten.from)
        ));
        stated.truncate(ABSENCES_MAX);
    }
    let note = AbsenceNote::after(notes.get(&desk.id), desk.id, stated, now);

    let mut sources = BTreeSet::from_iter(updated.iter().map(|holder| (holder.id, holder.tlp)));
    for staffed in before.iter().chain(&after) {
        sources.extend([staffed.desk, staffed.person].map(|contact| (contact.id, contact.tlp)));
    }

    let own = after.iter().filter(|it| it.desk.id == desk.id);
    let named = own.clone().filter(|it| it.is_imported()).map(|it| Shift {
        person: it.person.name.clone(),
        ..it.shift.clone()
    });
    let rota = Rota {
        shifts: named.collect(),
        gaps: gaps(own.map(|it| it.shift), now),
        patterns,
        other_schedule,
        warnings,
        ignored_columns,
    };
    Ok(Planned {
        rota,
        changes,
        note,
        sources,
    })
}

/// Returns the current and future absences that the last imports into the active ones of `contacts` have stated.
fn remembered<'a>(
    contacts: impl Iterator<Item = &'a ContactView>,
    notes: &BTreeMap<RecordId, AbsenceNote>,
    now: WallMs,
) -> Vec<(Absence, Origin)> {
    let mut absences = Vec::new();
    for contact in contacts.filter(|contact| contact.status == ContactStatus::Active) {
        if let Some(note) = notes.get(&contact.id) {
            let origin = Origin::Contact(contact.name.as_str().into());
            let coming = note.absences.iter().filter(|absence| absence.to > now);
            absences.extend(coming.map(|absence| (*absence, origin.clone())));
        }
    }

    absences
}

/// Returns the shifts that remain of another contact, or `None` if the `absences` do not affect it.
fn without_absences(
    holder: &ContactView,
    absences: &Absences,
    now: WallMs,
    warnings: &mut Vec<String>,
) -> Option<Vec<Shift>> {
    if holder.status != ContactStatus::Active {
        return None;
    }

    let mut shifts = cuts::cut(holder, holder.shifts.iter(), absences, now, warnings);
    if holder
        .shifts
        .iter()
        .filter(|shift| shift.to > now)
        .eq(&shifts)
    {
        return None;
    }

    cuts::fit(holder, &mut shifts, warnings);
    Some(shifts)
}

/// Reads the events of a file for the contact `desk`, whose other `people` are given by name.
fn read<'a>(
    upload: &Upload,
    desk: &'a ContactView,
    people: impl Iterator<Item = (&'a str, RecordId)>,
    now: WallMs,
) -> Result<Schedule, FieldError> {
    // A person's contact can hold that person's own shifts.
    let own = names_of(desk).map(|name| (name, desk.id));
    let names = Names::new(&desk.name, people.chain(own));

    let Upload {
        bytes,
        options,
        label,
        field,
    } = upload;
    let schedule = roster::schedule(bytes, options, field, desk.tz.as_deref(), &names, now)?;
    if let Some(label) = schedule.tlp.max(*label).filter(|label| *label > desk.tlp) {
        return Err(FieldError::new(
            *field,
            format!(
                "is labelled {}, but its shifts would be shared as {}",
                tlp_label(label),
                tlp_label(desk.tlp)
            ),
            "import it into a contact with that label, or remove the label if the rota's owner agrees",
        ));
    }

    Ok(schedule)
}

/// Returns whether `contact` holds an imported schedule of other people, and is not known to be a person.
fn is_desk(contact: &ContactView) -> bool {
    let is_for_another =
        |shift: &Shift| shift.id.starts_with(ID_PREFIX) && shift.person != contact.id.to_string();
    contact.party != Some(Party::Person) && contact.shifts.iter().any(is_for_another)
}

/// Formats a time for a warning, as `2026-12-30 20:00`.
fn minutes(time: WallMs) -> String {
    format!("{:.16}", time.to_string()).replace('T', " ")
}
