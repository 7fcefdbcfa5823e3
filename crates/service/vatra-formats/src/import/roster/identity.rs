//! Which contact a row of a table stands for.

use vatra_protocol::{FieldError, Sha256};
use vatra_schema::draft::ContactDraft;
use vatra_schema::enums::ContactStatus;
use vatra_schema::view::ContactView;

use super::ROW_PREFIX;
use crate::export::tlp_label;
use crate::import::table::key;

/// Returns the active contact that the imported `row` updates, although it has another external ID or none: a namesake that was
/// entered by hand, or comes from a vCard.
///
/// # Errors
/// Fails if there are several, or if the row is for chosen readers and its contact is for all members. A contact cannot change its
/// readers. Shifts and pagers refer to it, so an import must not replace it either.
pub fn contact_for_row<'a>(
    row: &ContactDraft,
    roster: impl Iterator<Item = &'a ContactView>,
) -> Result<Option<&'a ContactView>, FieldError> {
    if !is_from_row(row.external_id.as_deref()) {
        return Ok(None);
    }

    // Namesakes in one table have longer identities, and must not overwrite each other.
    let is_only_one = row.external_id == Some(external_id(&plain_identity(row)));
    let words = name_words(&row.name);

    let mut found = Vec::new();
    for contact in roster {
        let is_same_row = contact.external_id == row.external_id;
        if is_same_row && (contact.audience.is_some() || row.audience.is_none()) {
            return Ok(None);
        }

        let is_same_person = || {
            !is_from_row(contact.external_id.as_deref())
                && name_words(&contact.name) == words
                && !has_other_organisation(row, contact)
                && (is_only_one || shares_a_channel(row, contact))
        };
        if contact.status == ContactStatus::Active && (is_same_row || is_same_person()) {
            found.push(contact);
        }
    }

    match found[..] {
        [] => Ok(None),
        [contact] if contact.audience.is_none() && row.audience.is_some() => {
            Err(other_readers(contact))
        }
        [contact] => Ok(Some(contact)),
        _ => Err(FieldError::new(
            "name",
            "matches several contacts",
            "remove the duplicates with `vatra contact remove`, or give each its organisation",
        )),
    }
}

/// Returns the refusal of a row whose `contact` has readers that the row must not have.
#[must_use]
pub fn other_readers(contact: &ContactView) -> FieldError {
    let code = contact.id.code();
    FieldError::new(
        "audience",
        format!(
            "is narrower than that of the {} contact {code}, which cannot change its readers",
            tlp_label(contact.tlp)
        ),
        format!(
            "run `vatra contact remove {code}` and repeat the import, and then give the new contact its shifts and its \
             place in the pagers"
        ),
    )
}

/// Returns the identity of a row that has neither an ID nor a namesake in its table.
pub(super) fn plain_identity(row: &ContactDraft) -> String {
    let organisation = key(row.agency.as_deref().unwrap_or_default());
    format!("{}\n{organisation}", name_words(&row.name).join(" "))
}

pub(super) fn external_id(identity: &str) -> String {
    format!(
        "{ROW_PREFIX}{}",
        hex::encode(&Sha256::digest(identity)[..16])
    )
}

fn is_from_row(external_id: Option<&str>) -> bool {
    external_id.is_some_and(|id| id.starts_with(ROW_PREFIX))
}

fn has_other_organisation(row: &ContactDraft, contact: &ContactView) -> bool {
    let both = row.agency.as_deref().zip(contact.agency.as_deref());
    both.is_some_and(|(one, other)| key(one) != key(other))
}

fn shares_a_channel(row: &ContactDraft, contact: &ContactView) -> bool {
    let has_number = |number: &str| {
        contact
            .phones
            .iter()
            .any(|it| key(&it.number) == key(number))
    };
    let has_address = |address: &str| {
        contact
            .emails
            .iter()
            .any(|it| it.address.eq_ignore_ascii_case(address))
    };
    row.phones.iter().any(|it| has_number(&it.number))
        || row.emails.iter().any(|it| has_address(&it.address))
}

/// Returns the words of a person's name in the form in which they are compared: sorted, in lower case, and without
/// apostrophes.
#[must_use]
pub fn name_words(name: &str) -> Vec<String> {
    let words = name.split(|c: char| c.is_whitespace() || matches!(c, ',' | '.'));
    let mut words = Vec::from_iter(words.map(key).filter(|word| !word.is_empty()));
    words.sort();
    words
}
