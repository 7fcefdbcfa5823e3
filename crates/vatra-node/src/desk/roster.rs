//! The members' rosters, and whom to call at each member.

use std::collections::HashMap;

use vatra_api_types::{OnCall, ServiceError, ServiceErrorKind};
use vatra_model::schema::contact_elements::Phone;
use vatra_model::schema::enums::{ContactRole, ContactStatus, PhoneUsage};
use vatra_model::view::{ContactView, View};
use vatra_model::{MemberCode, RecordKind, WallMs};

use super::Desk;
use super::attention::Situation;
use crate::caller::Caller;
use crate::health::RosterContact;
use crate::read::{Disclosed, ListQuery, Page, ViewJson, VisibleRecords};
use crate::runtime::clock::wall;

/// Maximum number of contacts examined per member, newest first. This exceeds the size of any realistic roster.
const CONTACTS_MAX: usize = 2_000;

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
    let contacts = active_contacts(records, Some(member))?;
    let has_gap = ContactView::first_gap(contacts.iter(), wall()).is_some();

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

/// Returns the active contacts of `owner`, or of all members.
fn active_contacts(
    records: &VisibleRecords<'_>,
    owner: Option<MemberCode>,
) -> anyhow::Result<Vec<ContactView>> {
    let mut counts: HashMap<MemberCode, usize> = HashMap::new();
    let mut ids = Vec::new();
    records.scan_contacts(|row| {
        if row.summary.is_exercise || owner.is_some_and(|owner| owner != row.summary.owner) {
            return;
        }

        let count = counts.entry(row.summary.owner).or_default();
        *count += 1;
        if *count <= CONTACTS_MAX {
            ids.push(row.record);
        }
    });

    let mut contacts = Vec::new();
    for id in ids {
        if let Some(View::Contact(contact)) = records.view(id)?
            && contact.status == ContactStatus::Active
        {
            contacts.push(*contact);
        }
    }

    Ok(contacts)
}

/// Returns, for every other member, the contact to call and the person who is on shift.
pub(super) fn on_call(
    records: &VisibleRecords<'_>,
    situation: &Situation,
    may_be_sealed: bool,
    at: WallMs,
) -> anyhow::Result<Disclosed<Vec<OnCall>>> {
    let mut contacts = active_contacts(records, None)?;
    contacts
        .retain(|contact| contact.valid_at(at) && (may_be_sealed || contact.audience.is_none()));

    let mut calls = Disclosed {
        value: Vec::new(),
        records: Vec::new(),
    };
    for member in situation.frontiers.other_readers(None) {
        let call = on_call_at(
            member,
            &contacts,
            situation.unreachable.contains(&member),
            at,
        );
        calls.value.push(call.value);
        calls.records.extend(call.records);
    }

    Ok(calls)
}

fn on_call_at(
    member: MemberCode,
    contacts: &[ContactView],
    unreachable: bool,
    at: WallMs,
) -> Disclosed<OnCall> {
    let callable = contacts
        .iter()
        .filter(|contact| contact.owner == member && !contact.phones.is_empty());
    let best =
        callable.min_by_key(|contact| (contact.on_call_at(at).is_empty(), rank(contact.role)));

    // A shift may refer to another roster contact by ID.
    let person = best.and_then(|contact| {
        contact
            .on_call_at(at)
            .first()
            .map(|shift| shift.person.clone())
    });
    let on_shift = contacts
        .iter()
        .find(|contact| person.as_ref() == Some(&contact.id.to_string()));

    // List the numbers of the person on shift before those of the desk.
    let mut phones = Vec::new();
    let mut records = Vec::new();
    for contact in on_shift.into_iter().chain(best) {
        phones.extend(numbers(contact));
        records.push((contact.id, contact.tlp));
    }

    let value = OnCall {
        member,
        contact: best.map(|contact| contact.id),
        tlp: records.iter().map(|(_, label)| *label).max(),
        name: best.map(|contact| contact.name.clone()),
        person: on_shift.map(|contact| contact.name.clone()).or(person),
        phones,
        local_time: best.and_then(|contact| local_time(contact.tz.as_deref()?, at)),
        as_of: best.map(|contact| contact.last_verified.unwrap_or(contact.issued_at)),
        unreachable,
    };
    Disclosed { value, records }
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
