//! Import of contacts from vCard 2.1, 3.0 (RFC 2426) and 4.0 (RFC 6350).

use calcard::vcard::{
    VCard, VCardEntry, VCardKind, VCardParameterName, VCardParameterValue, VCardProperty,
    VCardType, VCardValue,
};
use calcard::{Entry, Parser};
use vatra_protocol::{FieldError, Sha256};
use vatra_schema::contact_elements::Email;
use vatra_schema::draft::ContactDraft;
use vatra_schema::enums::{Party, PhoneUsage, Tlp};

use crate::import::label::Label;
use crate::import::roster::details::{phone_of, push_new, push_phone, role_of, try_change};
use crate::import::roster::{CARD_PREFIX, CONTACTS_MAX, Contacts};

/// Maximum number of properties of one card that are read.
const PROPERTIES_MAX: usize = 200;

/// Reads all cards in `text`. An invalid value or card is skipped with a warning. Photos and postal addresses are ignored.
///
/// # Errors
/// Fails if the text has no card, has more than [`CONTACTS_MAX`], or ends within a card.
pub fn read(text: &str) -> Result<Contacts, FieldError> {
    let mut parser = Parser::new(text).strict();
    let mut cards = Contacts::default();
    let mut count = 0;
    loop {
        match parser.entry() {
            Entry::VCard(_) if count == CONTACTS_MAX => {
                return Err(FieldError::new(
                    "text",
                    format!("has more than {CONTACTS_MAX} cards"),
                    "split the file",
                ));
            }
            Entry::VCard(card) => {
                count += 1;
                add_card(&mut cards, card, count);
            }
            Entry::Eof if count > 0 => return Ok(cards),
            _ => {
                let problem = format!("is not a complete vCard at card {}", count + 1);
                return Err(FieldError::new(
                    "text",
                    problem,
                    "export the contacts again as a .vcf file",
                ));
            }
        }
    }
}

/// Adds the contact on `card`, which has position `number` in the file, or the reasons why it is skipped.
fn add_card(cards: &mut Contacts, mut card: VCard, number: usize) {
    let place = format!("card {number}");
    let mut warn = |warning: String| cards.warn(&place, &warning);

    if card.entries.len() > PROPERTIES_MAX {
        card.entries.truncate(PROPERTIES_MAX);
        warn(format!(
            "only the first {PROPERTIES_MAX} properties were read"
        ));
    }

    if let Some(contact) = contact_of(&card, &mut warn) {
        cards.add(&place, contact);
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
    let personal = personal_name(card);
    let units = values(card, VCardProperty::Org);
    let formatted = first_value(card, VCardProperty::Fn);
    let Some(name) = formatted.or(personal.clone()).or(units.first().cloned()) else {
        warn("skipped, because it has no name".to_owned());
        return None;
    };

    let kind = entries(card, VCardProperty::Kind)
        .flat_map(|entry| &entry.values)
        .next();
    let party = match kind {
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

    add_details(&mut draft, card, &units, warn);
    draft.tlp = label_of(card);

    let identity = first_value(card, VCardProperty::Uid)
        .unwrap_or_else(|| format!("{}\n{}", draft.name, units.join("\n")));
    draft.external_id = Some(format!(
        "{CARD_PREFIX}{}",
        hex::encode(&Sha256::digest(identity)[..16])
    ));
    Some(draft)
}

/// Adds the optional fields of `card` to `draft`, skipping with a warning each one that would make it invalid.
fn add_details(
    draft: &mut ContactDraft,
    card: &VCard,
    units: &[String],
    warn: &mut impl FnMut(String),
) {
    let mut add =
        |what: &str, change: &dyn Fn(&mut ContactDraft)| try_change(draft, what, warn, change);

    add("the organisation", &|draft| {
        draft.agency = units.first().cloned();
        draft.team = units.get(1).cloned();
    });
    add("the time zone", &|draft| {
        draft.tz = first_value(card, VCardProperty::Tz)
    });

    for entry in entries(card, VCardProperty::Tel) {
        let Some(text) = texts(entry).next().filter(|text| !text.is_empty()) else {
            continue;
        };

        let phone = phone_of(&text, phone_usage(entry));
        add("a number", &|draft| {
            push_phone(&mut draft.phones, phone.clone())
        });
    }

    for address in values(card, VCardProperty::Email) {
        let email = Email {
            address,
            usage: None,
        };
        add("an e-mail address", &|draft| {
            push_new(&mut draft.emails, email.clone())
        });
    }

    for language in std::collections::BTreeSet::from_iter(values(card, VCardProperty::Lang)) {
        add("a language", &|draft| {
            draft.languages.push(language.clone())
        });
    }

    // A job title that is not one of our roles is kept in the note, where a search finds it.
    let mut titles = values(card, VCardProperty::Role);
    titles.extend(values(card, VCardProperty::Title));
    let mut lines = titles.clone();
    lines.retain(|title| role_of(title).is_none());
    lines.extend(values(card, VCardProperty::Note));
    let note = if lines.is_empty() {
        None
    } else {
        Some(lines.join("\n"))
    };
    add("the note", &|draft| draft.note.clone_from(&note));
    draft.role = titles.iter().find_map(|title| role_of(title));
}

fn entries(card: &VCard, name: VCardProperty) -> impl Iterator<Item = &VCardEntry> {
    card.entries.iter().filter(move |entry| entry.name == name)
}

/// Returns the non-empty texts of all properties called `name`.
fn values(card: &VCard, name: VCardProperty) -> Vec<String> {
    entries(card, name)
        .flat_map(texts)
        .filter(|text| !text.is_empty())
        .collect()
}

fn first_value(card: &VCard, name: VCardProperty) -> Option<String> {
    values(card, name).into_iter().next()
}

/// Returns the given name followed by the family name. The `N` property lists them in the opposite order.
fn personal_name(card: &VCard) -> Option<String> {
    let entry = entries(card, VCardProperty::N).next()?;
    let mut parts: Vec<String> = texts(entry)
        .take(2)
        .filter(|text| !text.is_empty())
        .collect();
    if parts.is_empty() {
        return None;
    }

    parts.reverse();
    Some(parts.join(" "))
}

fn phone_usage(entry: &VCardEntry) -> Option<PhoneUsage> {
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
    usages
        .into_iter()
        .find(|(known, word, _)| has_type(known, word))
        .map(|(_, _, usage)| usage)
}

/// Returns the strictest TLP label among the categories and notes. A private or confidential card (RFC 2426, section 3.7.1) is amber.
fn label_of(card: &VCard) -> Option<Tlp> {
    let is_class = |entry: &&VCardEntry| matches!(&entry.name, VCardProperty::Other(name) if name.eq_ignore_ascii_case("class"));
    let is_private = card
        .entries
        .iter()
        .filter(is_class)
        .flat_map(texts)
        .any(|class| !class.eq_ignore_ascii_case("public"));

    let texts = [VCardProperty::Categories, VCardProperty::Note].map(|name| values(card, name));
    let labels = texts
        .iter()
        .flatten()
        .map(|text| Label::from_text(text).strictest());
    let listed = labels.max().flatten();
    if is_private {
        listed.max(Some(Tlp::Amber))
    } else {
        listed
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use vatra_schema::alert_elements::Keyed;
    use vatra_schema::contact_elements::Phone;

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
        let Contacts {
            contacts, warnings, ..
        } = read(&text.map(card).concat()).unwrap();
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
        let Fixture {
            history, publisher, ..
        } = Fixture::active();
        let original = contact();
        let original = vatra_schema::view::ContactView {
            tlp: Tlp::AmberStrict,
            ..original
        };
        let Contacts {
            contacts, warnings, ..
        } = read(&crate::export::vcard::card(&original, &history, &publisher)).unwrap();
        let numbers = |phones: &[Phone]| {
            Vec::from_iter(
                phones
                    .iter()
                    .map(|it| (it.key(), it.usage.filter(|it| *it != PhoneUsage::Voice))),
            )
        };

        assert_eq!(&contacts[0].name, &original.name);
        assert_eq!(contacts[0].tlp, Some(original.tlp));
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
            one.repeat(CONTACTS_MAX + 1),
        ] {
            assert_eq!(read(&text).unwrap_err().field, "text");
        }
    }
}
