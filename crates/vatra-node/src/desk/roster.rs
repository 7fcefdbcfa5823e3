//! The members' rosters, and whom to call at each member.

use std::collections::HashMap;
use std::sync::Arc;

use vatra_api_types::{OnCall, OnShift, Period, ServiceError, ServiceErrorKind};
use vatra_model::schema::contact_elements::{Phone, Shift};
use vatra_model::schema::enums::{ContactRole, ContactStatus, PhoneUsage, ShiftDuty};
use vatra_model::view::{ContactView, View};
use vatra_model::{MemberCode, RecordId, RecordKind, WallMs};

use super::Desk;
use super::attention::Situation;
use super::index::DeskIndex;
use crate::caller::Caller;
use crate::health::RosterContact;
use crate::read::{Disclosed, ListQuery, Page, ViewJson, VisibleRecords};
use crate::runtime::clock::wall;

/// Maximum number of contacts examined per member, newest first. This exceeds the size of any realistic roster.
const CONTACTS_MAX: usize = 2_000;
/// Period for which coverage is checked: three days.
const COVERAGE_MS: u64 = 3 * 24 * 3_600_000;

/// One page of a member's contacts.
#[derive(Clone, Debug)]
pub struct Roster {
    /// Contacts of this page.
    pub page: Page<ViewJson>,
    /// Time at which any node of the member was last seen. `None` if never.
    pub last_seen_at: Option<WallMs>,
}

impl Desk {
    /// Returns who is on call at each member, according to the contacts that the caller sees.
    pub async fn on_call(&self, caller: &Caller) -> Result<Vec<OnCall>, ServiceError> {
        let situation = self.situation().await?;
        let desk = self.clone();
        self.catalog
            .reader(caller)
            .read("readOnCall", move |records| {
                let contacts = desk.current_index(records).contacts(records)?;
                Ok(on_call(&contacts, &situation, wall()))
            })
            .await
    }

    /// Lists a member's contacts. `query` must already filter by owner. Fails with `NotFound` for an unknown member.
    pub async fn roster(
        &self,
        caller: &Caller,
        member: MemberCode,
        query: ListQuery,
    ) -> Result<Roster, ServiceError> {
        if self
            .context
            .trust()
            .charter()
            .current()
            .member(member)
            .is_none()
        {
            let detail = format!("{member} is not a member of this federation");
            return Err(ServiceError::new(ServiceErrorKind::NotFound, detail));
        }

        let (replica, _) = self.context.replica_status().await?;
        let page = self
            .catalog
            .reader(caller)
            .list("readRoster", RecordKind::Contact, query)
            .await?;

        Ok(Roster {
            page,
            last_seen_at: self.mesh.last_seen(&replica, member),
        })
    }
}

/// Returns the dates of the active contacts of `member`, for the health checks.
pub(crate) fn own_contacts(
    records: &VisibleRecords<'_>,
    member: MemberCode,
) -> anyhow::Result<Vec<RosterContact>> {
    let mut contacts = load_contacts(records)?;
    let has_gap = MemberRoster::new(member, contacts.iter())
        .first_gap(wall())
        .is_some();
    contacts.retain(|contact| contact.owner == member && contact.status == ContactStatus::Active);

    let dates = contacts.into_iter().map(|contact| RosterContact {
        record: contact.id,
        valid_until: contact.valid_until,
        key_expires: contact.keys.iter().filter_map(|key| key.expires).min(),
        verified_at: contact.last_verified.unwrap_or(contact.issued_at),
        has_gap: has_gap && !contact.shifts.is_empty(),
        name: contact.name,
    });
    Ok(dates.collect())
}

/// Returns the contacts of all members, including those who have left.
fn load_contacts(records: &VisibleRecords<'_>) -> anyhow::Result<Vec<ContactView>> {
    let mut counts: HashMap<MemberCode, usize> = HashMap::new();
    let mut ids = Vec::new();
    records.scan_contacts(|row| {
        let count = counts.entry(row.summary.owner).or_default();
        if !row.summary.is_exercise && *count < CONTACTS_MAX {
            *count += 1;
            ids.push(row.record);
        }
    });

    let mut contacts = Vec::new();
    for id in ids {
        match records.view(id) {
            Ok(Some(View::Contact(contact))) => contacts.push(*contact),
            Err(error) if error.is_io() => return Err(error.into()),
            // One corrupt contact must not stop the pages.
            _ => {}
        }
    }

    Ok(contacts)
}

impl DeskIndex {
    /// Returns the contacts that the caller sees, including those who have left.
    pub(super) fn contacts(
        &mut self,
        records: &VisibleRecords<'_>,
    ) -> anyhow::Result<Arc<[ContactView]>> {
        if let Some(contacts) = self.contacts.get(&records.clearance()) {
            return Ok(contacts.clone());
        }

        let contacts = Arc::<[_]>::from(load_contacts(records)?);
        self.contacts.insert(records.clearance(), contacts.clone());
        Ok(contacts)
    }
}

/// Returns who is on call at each member.
pub(super) fn on_call(
    contacts: &[ContactView],
    situation: &Situation,
    at: WallMs,
) -> Disclosed<Vec<OnCall>> {
    let mut calls = Disclosed {
        value: Vec::new(),
        records: Vec::new(),
    };
    for member in situation.frontiers.readers(None) {
        let call = MemberRoster::new(member, contacts.iter()).on_call(at);
        calls.value.push(OnCall {
            unreachable: situation.unreachable.contains(&member),
            ..call.value
        });
        calls.records.extend(call.records);
    }

    calls
}

/// The contacts of one member. This is the only place that decides who is on call.
pub(super) struct MemberRoster<'a> {
    member: MemberCode,
    contacts: Vec<&'a ContactView>,
}

/// A shift that somebody can serve, the contact that lists it, and the contact of its person if there is one.
struct Staffed<'a> {
    shift: &'a Shift,
    desk: &'a ContactView,
    person: Option<&'a ContactView>,
}

impl<'a> MemberRoster<'a> {
    pub(super) fn new(
        member: MemberCode,
        contacts: impl Iterator<Item = &'a ContactView>,
    ) -> MemberRoster<'a> {
        MemberRoster {
            member,
            contacts: contacts.filter(|contact| contact.owner == member).collect(),
        }
    }

    /// Returns the contacts that the `person` of a shift stands for, which is an ID, a name or an e-mail address.
    pub(super) fn named(&self, person: &str) -> impl Iterator<Item = &'a ContactView> {
        let id = person.parse::<RecordId>().ok();
        self.contacts.iter().copied().filter(move |contact| {
            Some(contact.id) == id
                || contact.name == person
                || contact.emails.iter().any(|email| email.address == person)
        })
    }

    /// Returns the first period in the next three days that no shift covers, unless the member has no shifts at all.
    pub(super) fn first_gap(&self, now: WallMs) -> Option<Period> {
        if self
            .contacts
            .iter()
            .all(|contact| contact.shifts.is_empty() || contact.status != ContactStatus::Active)
        {
            return None;
        }

        let gap = *gaps(
            self.staffed(now, WallMs(u64::MAX))
                .iter()
                .map(|it| it.shift),
            now,
        )
        .first()?;
        (gap.from < now.plus(COVERAGE_MS)).then_some(gap)
    }

    pub(super) fn on_call(&self, at: WallMs) -> Disclosed<OnCall> {
        let mut current = self.staffed(at, at);
        current.sort_by_key(|it| {
            (
                it.shift.duty == Some(ShiftDuty::Backup),
                rank(it.desk.role),
                it.desk.id,
            )
        });

        let callable = self
            .contacts
            .iter()
            .copied()
            .filter(|contact| contact.valid_at(at) && !contact.phones.is_empty());
        let desk = callable.min_by_key(|contact| {
            (
                current.iter().all(|it| it.desk.id != contact.id),
                rank(contact.role),
            )
        });

        let mut sources = Vec::from_iter(desk);
        let mut people = Vec::new();
        for Staffed {
            shift,
            desk,
            person,
        } in current
        {
            sources.extend(person.into_iter().chain([desk]));
            people.push(OnShift {
                name: person.map_or(&shift.person, |it| &it.name).clone(),
                duty: shift.duty.unwrap_or(ShiftDuty::Primary),
                until: shift.to,
                phones: person.map(numbers).unwrap_or_default(),
                emails: person
                    .iter()
                    .flat_map(|it| &it.emails)
                    .map(|email| email.address.clone())
                    .collect(),
            });
        }

        // Call the person on shift, then the desk, then the backups. Fax numbers come last.
        let mut lists = Vec::from_iter(people.iter().map(|person| person.phones.clone()));
        lists.insert(lists.len().min(1), desk.map(numbers).unwrap_or_default());
        let mut phones: Vec<Phone> = Vec::new();
        for phone in lists.concat() {
            if phones
                .iter()
                .all(|other| other.number != phone.number || other.comment != phone.comment)
            {
                phones.push(phone);
            }
        }
        phones.sort_by_key(|phone| phone.usage == Some(PhoneUsage::Fax));

        let value = OnCall {
            member: self.member,
            contact: desk.map(|contact| contact.id),
            tlp: sources.iter().map(|contact| contact.tlp).max(),
            name: desk.map(|contact| contact.name.clone()),
            people,
            gap: self.first_gap(at),
            phones,
            local_time: desk.and_then(|contact| local_time(contact.tz.as_deref()?, at)),
            as_of: desk.map(|contact| contact.last_verified.unwrap_or(contact.issued_at)),
            unreachable: false,
        };
        Disclosed {
            value,
            records: sources
                .iter()
                .map(|contact| (contact.id, contact.tlp))
                .collect(),
        }
    }

    /// Returns the shifts that overlap the period, except those of contacts who are not active then.
    fn staffed(&self, from: WallMs, to: WallMs) -> Vec<Staffed<'a>> {
        let mut staffed = Vec::new();
        for desk in &self.contacts {
            for shift in desk
                .shifts
                .iter()
                .filter(|shift| shift.from <= to && from < shift.to)
            {
                let start = shift.from.max(from);

                // The oldest match wins, so that adding a contact does not take over somebody's shift.
                let person = self
                    .named(&shift.person)
                    .filter(|person| person.valid_at(start))
                    .min_by_key(|person| person.issued_at);
                let is_free_text = || {
                    self.named(&shift.person).next().is_none()
                        && shift.person.parse::<RecordId>().is_err()
                };
                if desk.valid_at(start) && (person.is_some() || is_free_text()) {
                    staffed.push(Staffed {
                        shift,
                        desk,
                        person,
                    });
                }
            }
        }

        staffed
    }
}

/// Returns the periods from `now` on that none of `shifts` covers. The last one has no end.
pub(super) fn gaps<'a>(shifts: impl Iterator<Item = &'a Shift>, now: WallMs) -> Vec<Period> {
    let mut shifts = Vec::from_iter(shifts);
    shifts.sort_by_key(|shift| shift.from);

    let mut gaps = Vec::new();
    let mut covered = now;
    for shift in shifts {
        if shift.from > covered {
            gaps.push(Period {
                from: covered,
                to: Some(shift.from),
            });
        }
        covered = covered.max(shift.to);
    }

    gaps.push(Period {
        from: covered,
        to: None,
    });
    gaps
}

/// Returns a contact's telephone numbers in the order in which to try them.
fn numbers(contact: &ContactView) -> Vec<Phone> {
    let mut phones = contact.phones.clone();
    phones.sort_by_key(|phone| match phone.usage {
        Some(PhoneUsage::Emergency) => 0,
        Some(PhoneUsage::Voice) | None => 1,
        Some(PhoneUsage::Mobile) => 2,
        Some(PhoneUsage::Satellite) => 3,
        Some(PhoneUsage::Fax) => 4,
    });
    phones
}

/// Returns the calling priority of a role. Lower values are called first.
fn rank(role: Option<ContactRole>) -> usize {
    use ContactRole::{Crisis, DutyOfficer, Head, Liaison, Technical};
    const CALL_ORDER: [ContactRole; 5] = [DutyOfficer, Crisis, Head, Liaison, Technical];
    role.and_then(|role| CALL_ORDER.iter().position(|called| *called == role))
        .unwrap_or(CALL_ORDER.len())
}

/// Formats `at` as `HH:MM` in the IANA time zone `zone`. Returns `None` if the zone is unknown.
fn local_time(zone: &str, at: WallMs) -> Option<String> {
    let moment = jiff::Timestamp::from_millisecond(i64::try_from(at.0).ok()?).ok()?;
    Some(moment.in_tz(zone).ok()?.strftime("%H:%M").to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_time_applies_zone_and_daylight_saving() {
        let at =
            |time: &str| local_time("Europe/Kyiv", WallMs::parse(time).expect("time is valid"));
        assert_eq!(at("2026-12-20T22:30:00Z").as_deref(), Some("00:30"));
        assert_eq!(at("2026-07-20T22:30:00Z").as_deref(), Some("01:30"));
        assert_eq!(local_time("Nowhere/Else", WallMs(0)), None);
    }
}
