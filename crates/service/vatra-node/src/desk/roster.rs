//! The members' rosters, and whom to call at each member.

use std::collections::{HashMap, HashSet};

use vatra_api_types::{OnCall, OnShift, Period, ServiceError};
use vatra_formats::import::icalendar::ID_PREFIX;
use vatra_protocol::{MemberCode, RecordId, WallMs};
use vatra_runtime::caller::Caller;
use vatra_runtime::clock::wall;
use vatra_schema::RecordKind;
use vatra_schema::contact_elements::{Phone, Shift};
use vatra_schema::enums::{ContactRole, ContactStatus, PhoneUsage, ShiftDuty};
use vatra_schema::view::ContactView;

use super::Desk;
use super::attention::Situation;
use super::contacts::load;
use crate::health::RosterContact;
use crate::read::{Disclosed, ListQuery, Page, ViewJson, VisibleRecords};

/// Period for which coverage is checked: three days.
pub(super) const COVERAGE_MS: u64 = 3 * 24 * 3_600_000;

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
                desk.on_call_at(records, &situation, situation.frontiers.readers(None))
            })
            .await
    }

    /// Returns who is on call at each of `members`.
    pub(super) fn on_call_at(
        &self,
        records: &VisibleRecords<'_>,
        situation: &Situation,
        members: impl IntoIterator<Item = MemberCode>,
    ) -> anyhow::Result<Disclosed<Vec<OnCall>>> {
        let mut calls = Disclosed {
            value: Vec::new(),
            records: Vec::new(),
        };
        for member in members {
            let contacts = self.contacts(records, member)?;
            let now = self.context.judged_clock().trusted_time();
            let call = MemberRoster::new(member, contacts.iter().map(AsRef::as_ref)).on_call(now);
            calls.value.push(OnCall {
                unreachable: situation.unreachable.contains(&member),
                ..call.value
            });
            calls.records.extend(call.records);
        }

        Ok(calls)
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
            return Err(ServiceError::not_found(detail));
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
    let mut ids = Vec::new();
    records.scan_contacts(|row| {
        if row.summary.owner == member && !row.summary.is_exercise {
            ids.push(row.record);
        }
    });

    let mut contacts = Vec::new();
    for id in ids {
        contacts.extend(load(records, id)?);
    }

    let has_gap = MemberRoster::new(member, contacts.iter())
        .first_gap(wall())
        .is_some();
    contacts.retain(|contact| contact.status == ContactStatus::Active);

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

/// The contacts of one member. This is the only place that decides who is on call.
pub(super) struct MemberRoster<'a> {
    member: MemberCode,
    contacts: Vec<&'a ContactView>,
    by_id: HashMap<RecordId, &'a ContactView>,
}

/// A shift that somebody can serve, the contact that lists it, and the contact of its person.
pub(super) struct Staffed<'a> {
    pub(super) shift: &'a Shift,
    pub(super) desk: &'a ContactView,
    pub(super) person: &'a ContactView,
}

impl Staffed<'_> {
    pub(super) fn duty(&self) -> ShiftDuty {
        self.shift.duty.unwrap_or(ShiftDuty::Primary)
    }

    pub(super) fn is_imported(&self) -> bool {
        self.shift.id.starts_with(ID_PREFIX)
    }
}

impl<'a> MemberRoster<'a> {
    pub(super) fn new(
        member: MemberCode,
        contacts: impl Iterator<Item = &'a ContactView>,
    ) -> MemberRoster<'a> {
        let contacts = Vec::from_iter(contacts);
        MemberRoster {
            member,
            by_id: contacts
                .iter()
                .map(|contact| (contact.id, *contact))
                .collect(),
            contacts,
        }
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

        // Someone who enters a shift by hand is correcting the imported rota.
        let by_hand = current.iter().filter(|it| !it.is_imported());
        let overridden = HashSet::<_>::from_iter(by_hand.map(|it| (it.desk.id, it.duty())));
        current.retain(|it| !it.is_imported() || !overridden.contains(&(it.desk.id, it.duty())));

        current.sort_by_key(|it| {
            (
                it.shift.duty == Some(ShiftDuty::Backup),
                rank(it.desk.role),
                it.desk.id,
            )
        });

        let desks = HashSet::<_>::from_iter(current.iter().map(|it| it.desk.id));
        let callable = self
            .contacts
            .iter()
            .copied()
            .filter(|contact| contact.valid_at(at) && !contact.phones.is_empty());
        let desk =
            callable.min_by_key(|contact| (!desks.contains(&contact.id), rank(contact.role)));

        let mut sources = Vec::from_iter(desk);
        let mut people = Vec::new();
        let mut listed = HashSet::new();
        for staffed in current {
            let Staffed {
                shift,
                desk,
                person,
            } = staffed;
            if !listed.insert((person.id, staffed.duty())) {
                continue;
            }

            sources.extend([person, desk]);
            people.push(OnShift {
                contact: person.id,
                name: person.name.clone(),
                duty: staffed.duty(),
                until: shift.to,
                phones: numbers(person),
                emails: person
                    .emails
                    .iter()
                    .map(|email| email.address.clone())
                    .collect(),
            });
        }

        // Call the person on shift, then the desk, then the backups. Fax numbers come last.
        let mut lists = Vec::from_iter(people.iter().map(|person| person.phones.clone()));
        lists.insert(lists.len().min(1), desk.map(numbers).unwrap_or_default());
        let mut phones = lists.concat();
        let mut known = HashSet::new();
        phones.retain(|phone| known.insert((phone.number.clone(), phone.comment.clone())));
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

    /// Returns the shifts that overlap the period, except those of an unknown duty and those whose person is not an
    /// active contact then.
    pub(super) fn staffed(&self, from: WallMs, to: WallMs) -> Vec<Staffed<'a>> {
        let mut staffed = Vec::new();
        for desk in &self.contacts {
            for shift in desk
                .shifts
                .iter()
                .filter(|shift| shift.from <= to && from < shift.to)
            {
                let start = shift.from.max(from);

                let person = shift.person.parse().ok().and_then(|id| self.by_id.get(&id));
                if let Some(person) = person
                    && shift.duty.is_none_or(ShiftDuty::is_cover)
                    && person.valid_at(start)
                    && desk.valid_at(start)
                {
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
