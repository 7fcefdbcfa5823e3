//! Import of contacts from vCard 2.1, 3.0 (RFC 2426) and 4.0 (RFC 6350).

use calcard::vcard::{
    VCard, VCardEntry, VCardKind, VCardParameterName, VCardParameterValue, VCardProperty,
    VCardType, VCardValue,
};
use calcard::{Entry, Parser};
use sha2::{Digest as _, Sha256};
use vatra_model::draft::{ContactDraft, DraftError};
use vatra_model::schema::alert_elements::Keyed;
use vatra_model::schema::contact_elements::{Email, Phone};
use vatra_model::schema::enums::{ContactRole, Party, PhoneUsage, Tlp};

use crate::export::tlp_label;

/// Maximum number of cards in one file.
pub const CARDS_MAX: usize = 2_000;
/// Maximum number of warnings for one file.
const WARNINGS_MAX: usize = 200;
/// Maximum number of properties of one card that are read.
const PROPERTIES_MAX: usize = 200;

/// The contacts in a vCard file.
#[derive(Debug, Default)]
pub struct Cards {
    /// One draft per usable card. Its external id is derived from the card, so a repeated import adds no duplicate.
    pub contacts: Vec<ContactDraft>,
    /// The cards and values that were skipped, each with the reason.
    pub warnings: Vec<String>,
}

/// Reads all cards in `text`. An invalid value or card is skipped with a warning. Photos and postal addresses are ignored.
///
/// # Errors
/// Fails if the text has no card, has more than [`CARDS_MAX`], or ends within a card.
pub fn read(text: &str) -> Result<Cards, DraftError> {
    let mut parser = Parser::new(text.trim_start_matches('\u{feff}')).strict();
    let (mut cards, mut count) = (Cards::default(), 0);
    loop {
        let invalid = |problem: &str| {
            DraftError::new("text", problem, "export the contacts again as a .vcf file")
        };
        match parser.entry() {
            Entry::VCard(_) if count == CARDS_MAX => {
                return Err(DraftError::new(
                    "text",
                    format!("has more than {CARDS_MAX} cards"),
                    "split the file",
                ));
            }
            Entry::VCard(mut card) => {
                count += 1;
                let mut warn = |warning: String| match cards.warnings.len() {
                    ..WARNINGS_MAX => cards.warnings.push(format!("card {count}: {warning}")),
                    WARNINGS_MAX => cards
                        .warnings
                        .push("further warnings are omitted".to_owned()),
                    _ => {}
                };
                if card.entries.len() > PROPERTIES_MAX {
                    card.entries.truncate(PROPERTIES_MAX);
                    warn(format!(
                        "only the first {PROPERTIES_MAX} properties were read"
                    ));
                }
                let Some(contact) = contact_of(&card, &mut warn) else {
                    continue;
                };
                if cards
                    .contacts
                    .iter()
                    .any(|other| other.external_id == contact.external_id)
                {
                    warn(format!(
                        "skipped, because an earlier card for {} has the same identity",
                        contact.name
                    ));
                } else {
                    cards.contacts.push(contact);
                }
            }
            Entry::Eof if count > 0 => return Ok(cards),
            _ => {
                return Err(invalid(&format!(
                    "is not a complete vCard at card {}",
                    count + 1
                )));
            }
        }
    }
}

/// Returns the values of a property as text, with an empty string for a value of another type.
fn texts(entry: &VCardEntry) -> impl Iterator<Item = String> {
    entry.values.iter().map(|value| match value {
        VCardValue::Component(parts) => parts.join(" "),
        other => other.as_text().unwrap_or_default().trim().to_owned(),
    })
}

fn contact_of(card: &VCard, warn: &mut impl FnMut(String)) -> Option<ContactDraft> {
    let all = |name: VCardProperty| card.entries.iter().filter(move |entry| entry.name == name);
    let values = |name| Vec::from_iter(all(name).flat_map(texts).filter(|text| !text.is_empty()));
    let first = |name| values(name).into_iter().next();
    // N lists the family name, then the given name.
    let parts = Vec::from_iter(
        all(VCardProperty::N)
            .take(1)
            .flat_map(texts)
            .take(2)
            .filter(|text| !text.is_empty()),
    );
    let personal =
        Some(Vec::from_iter(parts.into_iter().rev()).join(" ")).filter(|name| !name.is_empty());
    let units = values(VCardProperty::Org);
    let Some(name) = first(VCardProperty::Fn)
        .or(personal.clone())
        .or(units.first().cloned())
    else {
        warn("skipped, because it has no name".to_owned());
        return None;
    };
    let party = match all(VCardProperty::Kind)
        .flat_map(|entry| &entry.values)
        .next()
    {
        Some(VCardValue::Kind(VCardKind::Group)) => Party::Team,
        Some(VCardValue::Kind(VCardKind::Org)) => Party::Organisation,
        None if personal.is_none() && units.first() == Some(&name) => Party::Organisation,
        _ => Party::Person,
    };
    let mut draft = ContactDraft {
        name,
        party: Some(party),
        ..ContactDraft::default()
    };
    if let Err(error) = draft.check() {
        warn(format!("skipped, because its name {}", error.problem));
        return None;
    }
    let mut add = |what: &str, change: &dyn Fn(&mut ContactDraft)| {
        let mut changed = draft.clone();
        change(&mut changed);
        match changed.check() {
            Ok(()) => draft = changed,
            Err(error) => warn(format!(
                "{what} of {} was skipped, because it {}",
                draft.name, error.problem
            )),
        }
    };
    add("the organisation", &|draft| {
        (draft.agency, draft.team) = (units.first().cloned(), units.get(1).cloned())
    });
    add("the time zone", &|draft| {
        draft.tz = first(VCardProperty::Tz)
    });
    for phone in all(VCardProperty::Tel).filter_map(phone_of) {
        add("a number", &|draft| {
            push_new(&mut draft.phones, phone.clone())
        });
    }
    for address in values(VCardProperty::Email) {
        add("an e-mail address", &|draft| {
            push_new(
                &mut draft.emails,
                Email {
                    address: address.clone(),
                    usage: None,
                },
            )
        });
    }
    for language in std::collections::BTreeSet::from_iter(values(VCardProperty::Lang)) {
        add("a language", &|draft| {
            draft.languages.push(language.clone())
        });
    }
    // A job title that is not one of our roles is kept in the note, where a search finds it.
    let (titles, role_of) = (
        [VCardProperty::Role, VCardProperty::Title]
            .map(values)
            .concat(),
        |title: &String| ContactRole::find(&title.to_lowercase().replace(' ', "-")),
    );
    let note = titles
        .iter()
        .filter(|title| role_of(title).is_none())
        .cloned()
        .chain(values(VCardProperty::Note));
    let note = Some(Vec::from_iter(note).join("\n")).filter(|note| !note.is_empty());
    add("the note", &|draft| draft.note.clone_from(&note));
    draft.role = titles.iter().find_map(role_of);
    draft.tlp = label_of(card, &values(VCardProperty::Categories));
    let identity = first(VCardProperty::Uid)
        .unwrap_or_else(|| format!("{}\n{}", draft.name, units.join("\n")));
    draft.external_id = Some(format!(
        "vcard:{}",
        hex::encode(&Sha256::digest(identity)[..16])
    ));
    Some(draft)
}

fn push_new<T: Keyed>(items: &mut Vec<T>, item: T) {
    if items.iter().all(|other| other.key() != item.key()) {
        items.push(item);
    }
}

fn phone_of(entry: &VCardEntry) -> Option<Phone> {
    let text = texts(entry).next().filter(|text| !text.is_empty())?;
    // Address books copy direction marks, non-breaking spaces and typographic hyphens into numbers.
    let plain = text.chars().filter_map(|character| match character {
        '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' => None,
        '\u{2010}'..='\u{2015}' => Some('-'),
        other => Some(if other.is_whitespace() { ' ' } else { other }),
    });
    let plain = String::from_iter(plain);
    let plain = plain.strip_prefix("tel:").unwrap_or(&plain);
    let (number, extension) = plain
        .split_once(";ext=")
        .map_or((plain, None), |(number, it)| (number, Some(it)));
    // In vCard 2.1, a type is a parameter without a value.
    let has_type = |known: &Option<VCardType>, word: &str| {
        entry.params.iter().any(|parameter| match &parameter.name {
            VCardParameterName::Other(name) => name.eq_ignore_ascii_case(word),
            VCardParameterName::Type => {
                let known = known.clone().map(VCardParameterValue::Type);
                Some(&parameter.value) == known.as_ref()
                    || parameter
                        .value
                        .as_text()
                        .is_some_and(|it| it.eq_ignore_ascii_case(word))
            }
            _ => false,
        })
    };
    let usages = [
        (Some(VCardType::Fax), "fax", PhoneUsage::Fax),
        (
            Some(VCardType::Emergency),
            "emergency",
            PhoneUsage::Emergency,
        ),
        (None, "x-satellite", PhoneUsage::Satellite),
        (Some(VCardType::Cell), "cell", PhoneUsage::Mobile),
    ];
    Some(Phone {
        number: number.to_owned(),
        usage: usages
            .into_iter()
            .find(|(known, word, _)| has_type(known, word))
            .map(|(_, _, usage)| usage),
        tz: None,
        comment: extension.map(|extension| format!("ext. {extension}")),
    })
}

/// Returns the strictest TLP label among the categories. A private or confidential card (RFC 2426, section 3.7.1) is amber.
fn label_of(card: &VCard, categories: &[String]) -> Option<Tlp> {
    let is_class = |entry: &&VCardEntry| matches!(&entry.name, VCardProperty::Other(name) if name.eq_ignore_ascii_case("class"));
    let is_private = card
        .entries
        .iter()
        .filter(is_class)
        .flat_map(texts)
        .any(|class| !class.eq_ignore_ascii_case("public"));
    let is_listed = |tlp: &Tlp| {
        categories
            .iter()
            .any(|category| category.eq_ignore_ascii_case(&tlp_label(*tlp)))
    };
    Tlp::ALL
        .iter()
        .copied()
        .filter(is_listed)
        .chain(is_private.then_some(Tlp::Amber))
        .max()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::export::fixtures::{Fixture, contact};

    fn card(lines: &str) -> String {
        format!(
            "BEGIN:VCARD\r\n{}\r\nEND:VCARD\r\n",
            lines.replace('\n', "\r\n")
        )
    }

    #[test]
    fn all_three_versions_are_read() {
        let text = [
            "VERSION:2.1\nN;CHARSET=UTF-8;ENCODING=QUOTED-PRINTABLE:=D0=9A=D1=96=D1=82;=D0=AF=D0=BD;;;\n\
             TEL;CELL:+380 50 555 0100\nTEL;WORK;FAX:+380 44 555 0101",
            "VERSION:3.0\nFN:Duty desk\nORG:CERT;Operations\nTITLE:Duty officer\nCLASS:CONFIDENTIAL\n\
             item1.TEL;type=CELL;type=pref:\u{202a}+370\u{a0}5\u{2011}555\u{202c}\nTEL:call reception\nEMAIL:a@cert.example",
            "VERSION:4.0\nFN:Night\n  watch\nTEL;VALUE=uri;TYPE=\"voice,fax\":tel:+48-22-555-0100;ext=12",
            "VERSION:4.0\nTEL:+48 22 555 0101",
        ];
        let Cards { contacts, warnings } = read(&text.map(card).concat()).unwrap();
        let summary = Vec::from_iter(
            contacts
                .iter()
                .map(|it| json!([it.name, it.role, it.tlp, it.phones])),
        );
        let expected = [
            json!(["Ян Кіт", null, null,
                [{"number": "+380 50 555 0100", "usage": "mobile"}, {"number": "+380 44 555 0101", "usage": "fax"}]]),
            json!(["Duty desk", "duty-officer", "amber", [{"number": "+370 5-555", "usage": "mobile"}]]),
            json!(["Night watch", null, null, [{"number": "+48-22-555-0100", "usage": "fax", "comment": "ext. 12"}]]),
        ];
        assert_eq!(summary, expected);
        assert!(
            warnings.len() == 2 && warnings[0].starts_with("card 2: a number"),
            "{warnings:?}"
        );
        assert_eq!(warnings[1], "card 4: skipped, because it has no name");
    }

    #[test]
    fn exported_card_keeps_its_numbers_and_label() {
        let (
            Fixture {
                history, publisher, ..
            },
            original,
        ) = (Fixture::active(), contact());
        let original = vatra_model::view::ContactView {
            tlp: Tlp::AmberStrict,
            ..original
        };
        let Cards { contacts, warnings } =
            read(&crate::export::vcard::card(&original, &history, &publisher)).unwrap();
        let numbers = |phones: &[Phone]| {
            Vec::from_iter(
                phones
                    .iter()
                    .map(|it| (it.key(), it.usage.filter(|it| *it != PhoneUsage::Voice))),
            )
        };
        assert_eq!(
            (&contacts[0].name, contacts[0].tlp),
            (&original.name, Some(original.tlp))
        );
        assert_eq!(
            (numbers(&contacts[0].phones), warnings),
            (numbers(&original.phones), Vec::new())
        );
    }

    #[test]
    fn empty_truncated_and_oversized_files_are_rejected() {
        let one = card("VERSION:4.0\nFN:A");
        for text in [
            String::new(),
            "name,phone".to_owned(),
            one.clone() + "BEGIN:VCARD\r\nFN:B\r\n",
            one.repeat(CARDS_MAX + 1),
        ] {
            assert_eq!(read(&text).unwrap_err().field, "text");
        }
    }
}
