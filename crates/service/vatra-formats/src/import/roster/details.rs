//! The details of a contact, as address books and tables write them.

use vatra_schema::alert_elements::Keyed;
use vatra_schema::contact_elements::Phone;
use vatra_schema::draft::ContactDraft;
use vatra_schema::enums::{ContactRole, PhoneUsage};

/// Applies `change` to `draft`, unless that would make it invalid. The warning then names the detail as `what`.
pub(in crate::import) fn try_change(
    draft: &mut ContactDraft,
    what: &str,
    warn: &mut impl FnMut(String),
    change: impl FnOnce(&mut ContactDraft),
) {
    let mut changed = draft.clone();
    change(&mut changed);
    match changed.check() {
        Ok(()) => *draft = changed,
        Err(error) => warn(format!(
            "{what} of {} was skipped, because it {}",
            draft.name, error.problem
        )),
    }
}

/// Parses a number with an optional extension, which becomes its comment.
pub(in crate::import) fn phone_of(text: &str, usage: Option<PhoneUsage>) -> Phone {
    let plain: String = text.chars().filter_map(plain_character).collect();
    let dialled = plain.strip_prefix("tel:").unwrap_or(&plain);
    let (number, extension) = split_extension(dialled);

    Phone {
        number: number.to_owned(),
        usage,
        tz: None,
        comment: extension.map(|extension| format!("ext. {extension}")),
    }
}

pub(in crate::import) fn role_of(title: &str) -> Option<ContactRole> {
    ContactRole::find(&title.to_lowercase().replace(' ', "-"))
}

pub(in crate::import) fn push_new<T: Keyed>(items: &mut Vec<T>, item: T) {
    if items.iter().all(|other| other.key() != item.key()) {
        items.push(item);
    }
}

/// Separates an extension, in the notation of RFC 3966 or as free text such as `x12`, `ext. 4` or `доб. 7`.
fn split_extension(text: &str) -> (&str, Option<&str>) {
    const WORDS: [&str; 10] = [
        "x",
        "ext",
        "extn",
        "extension",
        "w",
        "wew",
        "vid",
        "вн",
        "доб",
        "дод",
    ];

    let (number, rest) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let (word, digits) = rest.split_at(
        rest.find(|c: char| !c.is_alphabetic())
            .unwrap_or(rest.len()),
    );
    if !WORDS.contains(&word.to_lowercase().as_str()) {
        return (text, None);
    }

    (
        number.trim_end_matches([' ', ';', ',', '(']),
        Some(digits.trim_matches([' ', '.', ':', '=', ')'])),
    )
}

/// Adds a number. The extensions of one switchboard share an entry.
pub(in crate::import) fn push_phone(phones: &mut Vec<Phone>, phone: Phone) {
    match phones.iter_mut().find(|other| other.key() == phone.key()) {
        Some(other) if other.comment != phone.comment => {
            other.comment = Some(
                Vec::from_iter(other.comment.take().into_iter().chain(phone.comment)).join(", "),
            )
        }
        Some(_) => {}
        None => phones.push(phone),
    }
}

/// Drops or replaces the direction marks, non-breaking spaces and typographic hyphens that address books copy into
/// numbers.
fn plain_character(character: char) -> Option<char> {
    match character {
        '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' => None,
        '\u{2010}'..='\u{2015}' => Some('-'),
        _ if character.is_whitespace() => Some(' '),
        _ => Some(character),
    }
}
