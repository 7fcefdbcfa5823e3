//! The members' rosters, and whom to call at each member.

use std::collections::{BTreeMap, HashMap, HashSet};

use vatra_api_types::{Fallback, OnCall, OnShift, Period, ServiceError};
use vatra_formats::import::icalendar::ID_PREFIX;
use vatra_protocol::{MemberCode, RecordId, WallMs};
use vatra_runtime::caller::Caller;
use vatra_runtime::clock::wall;
use vatra_schema::RecordKind;
use vatra_schema::contact_elements::{Phone, Shift};
use vatra_schema::enums::{ContactRole, ContactStatus, Party, PhoneUsage, ShiftDuty};
use vatra_schema::view::ContactView;

use super::Desk;
use super::contacts::load;
use super::phones::position_in_view;
use crate::health::RosterContact;
use crate::read::{Disclosed, ListQuery, Page, ViewJson, VisibleRecords};

/// Period for which coverage is checked: three days.
pub(super) const COVERAGE_MS: u64 = 3 * 24 * 3_600_000;
/// Maximum number of contacts in a call list, apart from the desk and the people on shift.
const FALLBACKS_MAX: usize = 4;

/// One page of a member's contacts.
#[derive(Clone, Debug)]
pub struct Roster {
    /// Contacts of this page.
    pub page: Page<ViewJson>,
    /// Time at which any node of the member was last seen. `None` if never.
    pub last_seen_at: Option<WallMs>,
}

impl Desk {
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

/// Returns the dates of the active contacts of `member`, and those of the `others` that have no number for it, now or in
/// three days. Both are for the health checks.
pub(crate) fn own_contacts(
    records: &VisibleRecords<'_>,
    member: MemberCode,
    mut others: Vec<MemberCode>,
) -> anyhow::Result<(Vec<RosterContact>, Vec<MemberCode>)> {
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

    others.retain(|other| {
        let is_readable = |contact: &&ContactView| {
            contact
                .audience
                .as_ref()
                .is_none_or(|it| it.contains(*other))
        };
        let roster = MemberRoster::new(member, contacts.iter().filter(is_readable));

        let mut times = [wall(), wall().plus(COVERAGE_MS)].into_iter();
        times.any(|at| roster.on_call(at).value.callable_count() == 0)
    });

    let has_gap = MemberRoster::new(member, contacts.iter())
        .first_gap(wall())
        .is_some();
    contacts.retain(|contact| contact.status == ContactStatus::Active);

    let dates = contacts.into_iter().map(|contact| RosterContact {
        record: contact.id,
        valid_until: contact.valid_until,
        key_expires: contact.keys.iter().filter_map(|key| key.expires).min(),
        verified_at: verified_at(&contact),
        has_gap: has_gap && !contact.shifts.is_empty(),
        name: contact.name,
    });
    Ok((dates.collect(), others))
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

    /// Returns the call list at the time `at`: the primaries on shift, the desk, the backups on shift, further contacts,
    /// and last the faxes. It does not depend on the order of the contacts.
    pub(super) fn on_call(&self, at: WallMs) -> Disclosed<OnCall> {
        let current = self.on_shift(at);
        let desk = self.desk(&current, at);

        let mut sources = Vec::from_iter(desk);
        let mut people = Vec::new();
        for staffed in &current {
            let person = staffed.person;
            sources.extend([person, staffed.desk]);
            people.push(OnShift {
                contact: person.id,
                name: person.name.clone(),
                duty: staffed.duty(),
                until: self.end_of(staffed, at),
                as_of: Some(verified_at(person)),
                phones: numbers(person),
                emails: Vec::from_iter(person.emails.iter().map(|it| it.address.clone())),
            });
        }

        let primaries = people.iter().filter(|it| it.duty == ShiftDuty::Primary);
        let mut lists = Vec::from_iter(people.iter().map(|person| person.phones.clone()));
        lists.insert(primaries.count(), desk.map(numbers).unwrap_or_default());

        let mut listed = HashSet::new();
        let mut phones = lists.concat();
        phones.retain(|phone| listed.insert(identity_of(phone)));

        let mut fallbacks = Vec::new();
        for contact in self.fallback_candidates(at) {
            let mut own = numbers(contact);
            own.retain(|phone| !listed.contains(&identity_of(phone)));
            if fallbacks.len() == FALLBACKS_MAX || own.iter().all(is_fax) {
                continue;
            }

            listed.extend(own.iter().map(identity_of));
            phones.extend(own.clone());
            sources.push(contact);
            fallbacks.push(Fallback {
                contact: contact.id,
                name: contact.name.clone(),
                phones: own,
                as_of: verified_at(contact),
            });
        }
        phones.sort_by_key(is_fax);

        let value = OnCall {
            member: self.member,
            contact: desk.map(|contact| contact.id),
            tlp: sources.iter().map(|contact| contact.tlp).max(),
            name: desk.map(|contact| contact.name.clone()),
            people,
            fallbacks,
            gap: self.first_gap(at),
            phones,
            phone_order: BTreeMap::new(),
            next: None,
            unanswered: 0,
            local_time: desk.and_then(|contact| local_time(contact.tz.as_deref()?, at)),
            as_of: desk.map(verified_at),
            unreachable: false,
        };
        Disclosed {
            value,
            records: Vec::from_iter(sources.iter().map(|contact| (contact.id, contact.tlp))),
        }
    }

    /// Names each number of `list` that can be called, by the ID of its contact and its position in the view of that.
    ///
    /// A note stores such a name. It must not have the number, because its label can be lower than the contact's, and it
    /// outlives an erasure.
    pub(super) fn lines(&self, list: &OnCall) -> Vec<String> {
        let mut lines = Vec::new();
        for phone in list.phones.iter().filter(|phone| !is_fax(phone)) {
            let place = |contact: &&ContactView| {
                let own = contact.phones.iter().find(|own| *own == phone)?;
                let index = position_in_view(contact, own);
                Some(format!("{}-{index}", hex::encode(&contact.id.0[..4])))
            };
            lines.extend(self.contacts.iter().filter_map(place).min());
        }

        lines
    }

    /// Returns the order of entry of the numbers of each active contact whose view has another order.
    pub(super) fn phone_order(&self) -> BTreeMap<String, Vec<usize>> {
        let mut orders = BTreeMap::new();
        for contact in &self.contacts {
            let phones = contact.phones.iter();
            let order = Vec::from_iter(phones.map(|phone| position_in_view(contact, phone)));
            if contact.status == ContactStatus::Active && !order.is_sorted() {
                orders.insert(contact.id.to_string(), order);
            }
        }

        orders
    }

    /// Returns the shifts at the time `at`, one for each person and duty, and primaries first.
    fn on_shift(&self, at: WallMs) -> Vec<Staffed<'a>> {
        let mut current = self.staffed(at, at);

        // Someone who enters a shift by hand is correcting the imported rota.
        let by_hand = current.iter().filter(|it| !it.is_imported());
        let overridden = HashSet::<_>::from_iter(by_hand.map(|it| (it.desk.id, it.duty())));
        current.retain(|it| !it.is_imported() || !overridden.contains(&(it.desk.id, it.duty())));

        current.sort_by_key(|it| {
            (
                it.duty() == ShiftDuty::Backup,
                rank(it.desk.role),
                it.desk.id,
            )
        });
        let mut listed = HashSet::new();
        current.retain(|it| listed.insert((it.person.id, it.duty())));
        current
    }

    /// Returns the end of a shift that is current at the time `at`, or the start of the one that will override it.
    fn end_of(&self, current: &Staffed<'_>, at: WallMs) -> WallMs {
        let overrides = |later: &Staffed<'_>| {
            (later.desk.id, later.duty()) == (current.desk.id, current.duty())
                && later.person.id != current.person.id
                && current.is_imported()
                && !later.is_imported()
        };

        let swaps = self
            .staffed(at, current.shift.to)
            .into_iter()
            .filter(overrides);
        swaps
            .map(|it| it.shift.from)
            .fold(current.shift.to, Ord::min)
    }

    /// Returns the contact that stands for the member, given the `current` shifts.
    fn desk(&self, current: &[Staffed<'a>], at: WallMs) -> Option<&'a ContactView> {
        self.callable(at).min_by_key(|contact| {
            // An officer can hold their own shifts, which does not make their mobile the desk.
            let mut shifts = contact.shifts.iter();
            let has_rota =
                shifts.any(|shift| is_team(contact) || shift.person != contact.id.to_string());
            let has_current_shift = current.iter().any(|it| it.desk.id == contact.id);

            let preferences = [
                has_rota && has_current_shift,
                has_rota,
                takes_alerts(contact),
                is_team(contact),
                has_current_shift,
            ];
            (
                preferences.map(|is_met| !is_met),
                rank(contact.role),
                contact.id,
            )
        })
    }

    /// Returns the contacts that may follow the desk and the people on shift, in the order in which to call them.
    fn fallback_candidates(&self, at: WallMs) -> Vec<&'a ContactView> {
        let mut contacts = Vec::from_iter(self.callable(at).filter(|it| takes_alerts(it)));
        contacts.sort_by_key(|contact| {
            let group = match contact.role {
                Some(ContactRole::DutyOfficer) if is_team(contact) => 0,
                Some(ContactRole::Crisis) => 1,
                Some(ContactRole::Head) => 2,
                _ => 3,
            };
            (group, !is_team(contact), rank(contact.role), contact.id)
        });
        contacts
    }

    /// Returns the contacts that are valid at the time `at`, and have a number other than a fax at which somebody takes alerts.
    fn callable(&self, at: WallMs) -> impl Iterator<Item = &'a ContactView> {
        let contacts = self.contacts.iter().copied();
        contacts.filter(move |contact| {
            contact.valid_at(at)
                && !contact.phones.iter().all(is_fax)
                && (takes_alerts(contact) || !contact.shifts.is_empty())
        })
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

/// Returns a contact's telephone numbers in the order in which to try them: by type, and then as they were entered.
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

fn is_fax(phone: &Phone) -> bool {
    phone.usage == Some(PhoneUsage::Fax)
}

/// Identifies the line behind a number, however that is spaced. The comment may name an extension.
fn identity_of(phone: &Phone) -> (String, Option<String>, bool) {
    let digits = phone.number.chars().filter(char::is_ascii_digit).collect();
    (digits, phone.comment.clone(), is_fax(phone))
}

fn is_team(contact: &ContactView) -> bool {
    matches!(contact.party, Some(Party::Team | Party::Organisation))
}

/// Returns whether it makes sense to telephone `contact` about a real alert.
fn takes_alerts(contact: &ContactView) -> bool {
    !matches!(
        contact.role,
        Some(ContactRole::Press | ContactRole::Exercise)
    )
}

fn verified_at(contact: &ContactView) -> WallMs {
    contact.last_verified.unwrap_or(contact.issued_at)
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
