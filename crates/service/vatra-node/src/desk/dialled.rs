//! The number that a recorded call has dialled (docs/design/attention.md).
//!
//! A note must not have the number, because its label can be lower than the contact's, and it outlives an erasure. It
//! therefore names the contact and the operation that wrote the number.

use vatra_api_types::{CallOutcome, CalledNumber, OnCall, ServiceError};
use vatra_protocol::RecordId;
use vatra_runtime::caller::Caller;
use vatra_schema::contact_elements::Phone;

use super::Desk;
use super::contacts::load;
use super::phones::PhoneWrites;
use super::roster::MemberRoster;
use crate::read::VisibleRecords;

/// The line of a number that is not on the call list. A note without a line would count as an attempt at the first.
const UNLISTED: &str = "unlisted";

/// What a note stores about the number of its call.
#[derive(Clone)]
pub(super) struct Dialled {
    /// The [line](MemberRoster::lines) of an unanswered call. An older node records none, and always offers the first.
    pub(super) line: Option<String>,
    /// The ID of the contact and the [name of the number](PhoneWrites::name_of), separated by a hyphen.
    pub(super) source: Option<String>,
}

impl Desk {
    /// Identifies the `number` that the caller has dialled. Without one, an unanswered call counts as an attempt at the
    /// line that was `offered`.
    pub(super) async fn identify_number(
        &self,
        caller: &Caller,
        call: CallOutcome,
        number: Option<String>,
        offered: Option<String>,
    ) -> Result<Dialled, ServiceError> {
        let Some(number) = number else {
            return Ok(Dialled {
                line: offered,
                source: None,
            });
        };

        let desk = self.clone();
        let reader = self.catalog.reader(caller);
        reader
            .read_unaudited(move |records| {
                let contacts = desk.contacts(records, call.member)?;
                let roster = MemberRoster::new(call.member, contacts.iter().map(AsRef::as_ref));
                let now = desk.context.judged_clock().trusted_time();
                let list = roster.on_call(now).value;

                let mut candidates =
                    Vec::from_iter(roster.lines(&list).into_iter().zip(&list.phones));
                candidates.retain(|(_, phone)| phone.number == number);

                // The extensions of one switchboard have the same number.
                let found = candidates
                    .into_iter()
                    .min_by_key(|(line, _)| Some(line) != offered.as_ref());
                let (line, source) = match found {
                    Some((line, phone)) => (line, source_of(records, &list, phone)),
                    None => (UNLISTED.to_owned(), None),
                };

                Ok(Dialled {
                    line: (!call.reached).then_some(line),
                    source,
                })
            })
            .await
    }
}

impl Dialled {
    /// Returns the number and its contact, if the note names them and the caller sees the contact.
    pub(super) fn resolve(&self, records: &VisibleRecords<'_>) -> Option<CalledNumber> {
        let (id, name) = self.source.as_ref()?.split_once('-')?;
        let contact = load(records, id.parse().ok()?).ok()??;
        let phone = PhoneWrites::read(records, &contact).number_of(name)?;

        Some(CalledNumber {
            contact: contact.id,
            name: contact.name,
            phone,
            tlp: contact.tlp,
        })
    }
}

fn source_of(records: &VisibleRecords<'_>, list: &OnCall, phone: &Phone) -> Option<String> {
    let contact = load(records, holder_of(list, phone)?).ok()??;
    let name = PhoneWrites::read(records, &contact).name_of(phone)?;
    Some(format!("{}-{name}", contact.id))
}

/// Returns the contact under whose name `list` has `phone`.
fn holder_of(list: &OnCall, phone: &Phone) -> Option<RecordId> {
    if let Some(person) = list.people.iter().find(|it| it.phones.contains(phone)) {
        return Some(person.contact);
    }

    let fallback = list.fallbacks.iter().find(|it| it.phones.contains(phone));
    fallback.map(|it| it.contact).or(list.contact)
}
