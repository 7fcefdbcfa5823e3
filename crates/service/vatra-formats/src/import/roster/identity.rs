//! Which contact a row of a table stands for.

use vatra_protocol::{FieldError, MemberCode, Sha256};
use vatra_schema::draft::ContactDraft;
use vatra_schema::enums::ContactStatus;
use vatra_schema::view::ContactView;

use super::ROW_PREFIX;
use crate::export::tlp_label;
use crate::import::table::key;

/// Returns the active contact that the imported `row` updates, although it does not come from a table: the same person, who was
/// entered by hand or from a vCard.
///
/// # Errors
/// Fails if there are several, if that contact was removed, or if the row has fewer readers than its contact. A contact cannot
/// change its readers. Shifts and pagers refer to it, so an import must not replace it either.
pub fn contact_for_row<'a>(
    row: &ContactDraft,
    roster: impl Iterator<Item = &'a ContactView> + Clone,
) -> Result<Option<&'a ContactView>, FieldError> {
    if !is_from_row(row.external_id.as_deref()) {
        return Ok(None);
    }
    let is_active = |contact: &&ContactView| contact.status == ContactStatus::Active;

    let mut own = roster
        .clone()
        .filter(|it| it.external_id == row.external_id);
    if let Some(first) = own.clone().find(is_active) {
        let fits = own.any(|it| is_active(&it) && !has_more_readers(it, row));
        return if fits {
            Ok(None)
        } else {
            Err(other_readers(first))
        };
    }

    let others =
        roster.filter(|it| !is_from_row(it.external_id.as_deref()) && is_same_person(row, it));
    let (active, removed): (Vec<_>, Vec<_>) = others.partition(is_active);
    match (
        &active[..],
        removed.iter().find(|it| !has_more_readers(it, row)),
    ) {
        ([], None) => Ok(None),
        ([], Some(contact)) => Err(FieldError::new(
            "name",
            format!(
                "is that of the contact {}, which was removed",
                contact.id.code()
            ),
            "delete the row, or add the person again with `vatra contact add`",
        )),
        ([contact], _) if has_more_readers(contact, row) => Err(other_readers(contact)),
        ([contact], _) => Ok(Some(contact)),
        _ => Err(FieldError::new(
            "name",
            "matches several contacts",
            "remove the duplicates with `vatra contact remove`, or give each its organisation",
        )),
    }
}

fn is_same_person(row: &ContactDraft, contact: &ContactView) -> bool {
    let words = name_words(&row.name);
    let stored = name_words(&contact.name);
    let organisation = row.agency.as_deref().map(key);
    let stored_organisation = contact.agency.as_deref().map(key);

    if shares_a_channel(row, contact) {
        // A table often adds the patronymic.
        let is_same_name =
            stored == words || (stored.len() > 1 && stored.iter().all(|it| words.contains(it)));
        return is_same_name
            && organisation
                .zip(stored_organisation)
                .is_none_or(|(one, other)| one == other);
    }

    // Every organisation has a duty officer, and namesakes in one table have longer identities.
    stored == words
        && (organisation.is_none() || organisation == stored_organisation)
        && row.external_id == Some(external_id(&plain_identity(row)))
}

/// Returns whether a member that `row` is not for can read `contact`. Only the node knows the members of a group.
fn has_more_readers(contact: &ContactView, row: &ContactDraft) -> bool {
    let Some(readers) = &row.audience else {
        return false;
    };
    let Some(audience) = &contact.audience else {
        return true;
    };

    let may_name = |name: &String, member: &MemberCode| {
        name.starts_with('@') || name.eq_ignore_ascii_case(member.as_str())
    };
    let mut others = audience.members().iter().filter(|it| **it != contact.owner);
    others.any(|member| !readers.iter().any(|name| may_name(name, member)))
}

/// Returns the refusal of a row whose `contact` has readers that the row must not have.
fn other_readers(contact: &ContactView) -> FieldError {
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
