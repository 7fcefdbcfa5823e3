//! Contacts from a table, such as the telephone list of a desk.

use std::collections::BTreeSet;

use vatra_protocol::Sha256;
use vatra_schema::contact_elements::{Email, Phone};
use vatra_schema::draft::ContactDraft;
use vatra_schema::enums::{Party, PhoneUsage, Tlp};

use super::details::{phone_of, push_new, push_phone, role_of, try_change};
use super::{CONTACTS_MAX, Contacts, LIMITS, ROW_PREFIX, name_words};
use crate::import::ImportProblem;
use crate::import::label::{self, Label};
use crate::import::table::{
    Limits, Meaning, Row, Section, Table, flag, is_placeholder, key, quoted, too_large,
};

/// Number of digits of an international telephone number (ITU-T E.164).
const NUMBER_DIGITS: std::ops::RangeInclusive<usize> = 7..=15;
/// Cells that keep an entry from the public.
const PRIVATE_WORDS: [&str; 7] = [
    "private",
    "confidential",
    "restricted",
    "дск",
    "конфіденційно",
    "poufne",
    "konfidencialu",
];

/// Meaning of a column.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Column {
    Name,
    GivenName,
    FamilyName,
    Role,
    Organisation,
    Team,
    Phone(Option<PhoneUsage>),
    Email,
    TimeZone,
    Tlp,
    /// Outlook's flag or level of privacy.
    Private,
    Party,
    Languages,
    Note,
    Id,
}

impl Meaning for Column {
    const NAMED: &'static [(&'static str, Column)] = &[
        ("name", Column::Name),
        ("given_name", Column::GivenName),
        ("family_name", Column::FamilyName),
        ("role", Column::Role),
        ("organisation", Column::Organisation),
        ("team", Column::Team),
        ("phone", Column::Phone(None)),
        ("mobile", Column::Phone(Some(PhoneUsage::Mobile))),
        ("emergency", Column::Phone(Some(PhoneUsage::Emergency))),
        ("satellite", Column::Phone(Some(PhoneUsage::Satellite))),
        ("fax", Column::Phone(Some(PhoneUsage::Fax))),
        ("email", Column::Email),
        ("time_zone", Column::TimeZone),
        ("tlp", Column::Tlp),
        ("private", Column::Private),
        ("party", Column::Party),
        ("languages", Column::Languages),
        ("note", Column::Note),
        ("id", Column::Id),
    ];
    const LIMITS: Limits = LIMITS;

    fn of(heading: &str) -> Option<Column> {
        let key = key(heading);
        Some(match key.as_str() {
            "name"
            | "fullname"
            | "displayname"
            | "person"
            | "officer"
            | "піб"
            | "піп"
            | "прізвищеімя"
            | "прізвищетаімя"
            | "імятапрізвище"
            | "прізвищеімяпобатькові"
            | "imięinazwisko"
            | "nazwiskoiimię"
            | "vardaspavardė"
            | "vardasirpavardė" => Column::Name,
            "firstname" | "givenname" | "імя" | "imię" | "vardas" => Column::GivenName,
            "lastname" | "familyname" | "surname" | "прізвище" | "nazwisko" | "pavardė" => {
                Column::FamilyName
            }
            "role" | "title" | "jobtitle" | "position" | "function" | "роль" | "посада"
            | "stanowisko" | "pareigos" => Column::Role,
            "organisation"
            | "organization"
            | "organizationname"
            | "agency"
            | "company"
            | "організація"
            | "установа"
            | "organizacja"
            | "organizacija" => Column::Organisation,
            "team" | "department" | "unit" | "підрозділ" | "відділ" | "dział" | "skyrius" => {
                Column::Team
            }
            "timezone" | "tz" | "часовийпояс" | "strefaczasowa" | "laikojuosta" => {
                Column::TimeZone
            }
            "label" | "мітка" => Column::Tlp,
            "private" | "sensitivity" => Column::Private,
            "party" => Column::Party,
            "languages" | "мови" => Column::Languages,
            "note" | "notes" | "comment" | "comments" | "remarks" | "примітка" | "примітки"
            | "uwagi" | "pastabos" => Column::Note,
            // A plain "ID" often numbers the rows, and changes when they are sorted.
            "externalid" | "uid" => Column::Id,
            _ if label::is_tlp_field(heading)
                && label::Label::from_text(heading).strictest().is_none() =>
            {
                Column::Tlp
            }
            _ => return channel(heading, &key),
        })
    }

    fn is_heading(cell: &str) -> bool {
        // A title or a note can have the word "telephone" too.
        Column::of(cell).is_some() && cell.split_whitespace().count() <= 4 && !Column::is_data(cell)
    }

    fn is_data(cell: &str) -> bool {
        let digits = cell.bytes().filter(u8::is_ascii_digit).count();
        (cell.contains('@') && cell.contains('.')) || digits >= *NUMBER_DIGITS.start()
    }
}

/// Returns the meaning of a heading for numbers or addresses, such as "Business Phone 2".
fn channel(heading: &str, key: &str) -> Option<Column> {
    let heading = heading.to_lowercase();
    let words = Vec::from_iter(heading.split(|c: char| !c.is_alphabetic()));
    let has_word = |wanted: &[&str]| words.iter().any(|word| wanted.contains(word));
    let has_part = |parts: &[&str]| parts.iter().any(|part| key.contains(part));

    // Outlook and Google describe each address in further columns.
    if has_word(&["type", "label", "display"]) || has_part(&["phonetic"]) {
        return None;
    }
    if has_part(&[
        "email",
        "імейл",
        "пошта",
        "електроннаадреса",
        "еладреса",
        "paštas",
    ]) || has_word(&["mail"])
    {
        return Some(Column::Email);
    }

    let usage = if has_word(&["fax", "факс", "faks", "faksas"]) {
        Some(PhoneUsage::Fax)
    } else if has_part(&["satel", "супутников", "palydov"]) {
        Some(PhoneUsage::Satellite)
    } else if has_part(&["mobil", "мобільн", "komórk"]) || has_word(&["cell", "mob", "моб"])
    {
        Some(PhoneUsage::Mobile)
    } else if has_part(&["phone", "телефон", "telefon"]) || has_word(&["tel", "тел"]) {
        has_part(&["emergency", "екстрен"]).then_some(PhoneUsage::Emergency)
    } else {
        return None;
    };
    Some(Column::Phone(usage))
}

/// Reads one contact from each row that has a name and any other detail.
pub(super) fn read(mut table: Table<Column>) -> Result<Contacts, ImportProblem> {
    let file_label = table.surrounding_label().strictest();
    let mut found = Contacts {
        warnings: std::mem::take(&mut table.warnings),
        ignored_columns: table.ignored_columns(),
        ..Contacts::default()
    };
    if table.sections.iter().all(|section| section.rows.is_empty()) {
        let remedy = "choose a vCard file, or a table with a header and one contact per row";
        return Err(ImportProblem::new("", "the file has no contacts").with_remedy(remedy));
    }

    for section in &table.sections {
        section.require(
            &[Column::Name, Column::GivenName, Column::FamilyName],
            "names",
            "name",
        )?;
        section.refuse_unread_labels()?;
        section.refuse_unread("private", is_private)?;

        // A subtitle with a label is about the rows below it.
        let mut group_label = file_label;
        for row in &section.rows {
            let place = section.row_name(row);
            let label = label_of(section, row).max(group_label);
            if row.width() == 1 {
                group_label = label;
                found.warn(&place, "skipped, because it has only one cell");
                continue;
            }

            let contact = contact_of(section, row, &mut |warning| found.warn(&place, &warning));
            if let Some(contact) = contact {
                if found.contacts.len() == CONTACTS_MAX {
                    return Err(too_large(CONTACTS_MAX, "contacts"));
                }
                found.add(
                    &place,
                    ContactDraft {
                        tlp: label,
                        ..contact
                    },
                );
            }
        }
    }

    Ok(found)
}

fn is_private(cell: &str) -> bool {
    PRIVATE_WORDS.contains(&key(cell).as_str())
}

/// Returns the strictest label in `row`. A private entry is amber, as in a vCard.
fn label_of(section: &Section<Column>, row: &Row) -> Option<Tlp> {
    let mut label = section.label_of(row, &Column::Tlp);
    if section
        .texts(row, &Column::Private)
        .any(|cell| is_private(cell) || flag(cell) == Some(true))
    {
        label.merge(Label::from_tlp(Some(Tlp::Amber)));
    }
    label.strictest()
}

fn contact_of(
    section: &Section<Column>,
    row: &Row,
    warn: &mut impl FnMut(String),
) -> Option<ContactDraft> {
    let text = |column: Column| {
        let words = section.texts(row, &column).flat_map(str::split_whitespace);
        Some(Vec::from_iter(words).join(" ")).filter(|text| !text.is_empty())
    };

    // Beside a column of family names, "Name" is the given name.
    let parts = match (
        text(Column::Name),
        text(Column::GivenName),
        text(Column::FamilyName),
    ) {
        (Some(name), None, Some(family)) if !name.contains(&family) => [Some(name), Some(family)],
        (Some(name), ..) => [Some(name), None],
        (None, given, family) => [given, family],
    };
    let personal =
        Some(Vec::from_iter(parts.into_iter().flatten()).join(" ")).filter(|name| !name.is_empty());
    let (name, party) = match (personal, text(Column::Team), text(Column::Organisation)) {
        (Some(name), ..) => (name, Party::Person),
        (None, Some(team), _) => (team, Party::Team),
        (None, None, Some(organisation)) => (organisation, Party::Organisation),
        (None, None, None) => {
            warn("skipped, because it has no name".to_owned());
            return None;
        }
    };

    let mut draft = ContactDraft {
        name,
        party: text(Column::Party)
            .and_then(|party| Party::find(&key(&party)))
            .or(Some(party)),
        ..ContactDraft::default()
    };
    if let Err(error) = draft.check() {
        warn(format!("skipped, because its name {}", error.problem));
        return None;
    }

    try_change(&mut draft, "the organisation", warn, |draft| {
        draft.agency = text(Column::Organisation);
        draft.team = text(Column::Team);
    });
    try_change(&mut draft, "the time zone", warn, |draft| {
        draft.tz = text(Column::TimeZone)
    });
    for language in BTreeSet::from_iter(section.texts(row, &Column::Languages).flat_map(items)) {
        try_change(&mut draft, "a language", warn, |draft| {
            draft.languages.push(language.to_owned())
        });
    }
    add_channels(&mut draft, section, row, warn);

    // A job title that is not one of our roles is kept in the note, where a search finds it.
    draft.role = section.texts(row, &Column::Role).find_map(role_of);
    let titles = section
        .texts(row, &Column::Role)
        .filter(|title| role_of(title).is_none());
    let note = Vec::from_iter(titles.chain(section.texts(row, &Column::Note))).join("\n");
    try_change(&mut draft, "the note", warn, |draft| {
        draft.note = Some(note).filter(|note| !note.is_empty())
    });

    let organisation = key(&text(Column::Organisation).unwrap_or_default());
    let identity = text(Column::Id)
        .unwrap_or_else(|| format!("{}\n{organisation}", name_words(&draft.name).join(" ")));
    draft.external_id = Some(format!(
        "{ROW_PREFIX}{}",
        hex::encode(&Sha256::digest(identity)[..16])
    ));
    Some(draft)
}

/// Adds the numbers and e-mail addresses in `row` to `draft`.
fn add_channels(
    draft: &mut ContactDraft,
    section: &Section<Column>,
    row: &Row,
    warn: &mut impl FnMut(String),
) {
    for (index, cell) in row.filled().filter(|(_, cell)| !is_placeholder(cell)) {
        match section.columns[index].meaning {
            Some(Column::Phone(usage)) => {
                for text in numbers(cell) {
                    match international(&text, usage) {
                        Ok(phone) => try_change(draft, "a number", warn, |draft| {
                            push_phone(&mut draft.phones, phone)
                        }),
                        Err(reason) => warn(format!(
                            "the number {} of {} was skipped, because {reason}",
                            quoted(&text),
                            draft.name
                        )),
                    }
                }
            }
            Some(Column::Email) => {
                // Outlook copies an address as `Olena Koval <olena@cert.example>`.
                for word in items(cell).filter(|word| word.contains('@') || !cell.contains('@')) {
                    let address = word
                        .trim_matches(['<', '>'])
                        .trim_start_matches("mailto:")
                        .to_owned();
                    let email = Email {
                        address,
                        usage: None,
                    };
                    try_change(draft, "an e-mail address", warn, |draft| {
                        push_new(&mut draft.emails, email)
                    });
                }
            }
            _ => {}
        }
    }
}

fn items(cell: &str) -> impl Iterator<Item = &str> {
    let words = cell.split(|c: char| c.is_whitespace() || matches!(c, ',' | ';'));
    words.filter(|word| !word.is_empty())
}

/// Splits a cell into its numbers, each with its extension.
fn numbers(cell: &str) -> Vec<String> {
    // An apostrophe or `="…"` keeps Excel from taking a number for a formula. Google separates numbers with `:::`.
    let cell = cell
        .trim_matches(['\'', '=', '"'])
        .replace(":::", ";")
        .replace(" +", ";+")
        .replace("/+", ";+");
    if is_rounded(&cell) {
        return vec![cell];
    }

    let mut numbers = Vec::<String>::new();
    for part in cell
        .split([',', ';', '\n'])
        .map(|part| part.trim().trim_end_matches('/').trim())
    {
        match numbers.last_mut() {
            Some(last) if part.starts_with(char::is_alphabetic) => *last = format!("{last} {part}"),
            _ if part.contains(|c: char| c.is_ascii_digit()) || part.len() == cell.len() => {
                numbers.push(part.to_owned())
            }
            _ => {}
        }
    }
    numbers
}

/// Returns whether a spreadsheet has written `text` in scientific notation, as in `3,80446E+11`.
fn is_rounded(text: &str) -> bool {
    text.contains(['E', 'e']) && text.replace(',', ".").parse::<f64>().is_ok()
}

/// Parses a number that can be dialled from another country, or says why `text` is none.
fn international(text: &str, usage: Option<PhoneUsage>) -> Result<Phone, &'static str> {
    if is_rounded(text) {
        return Err(
            "the spreadsheet has rounded it; format the column as text, and type the number again",
        );
    }

    let mut phone = phone_of(text, usage);
    if let Some(rest) = phone.number.strip_prefix("00") {
        phone.number = format!("+{}", rest.trim_start());
    }

    // The zero in `+44 (0)20` is dialled only within the country.
    phone.number = phone.number.replace("(0)", "");
    let digits = phone.number.bytes().filter(u8::is_ascii_digit).count();
    if digits > 0 && !phone.number.trim_start_matches('(').starts_with('+') {
        return Err(
            "it has no country code; format the column as text, and start the number with +",
        );
    }
    if !NUMBER_DIGITS.contains(&digits) {
        return Err("it is not one telephone number");
    }
    Ok(phone)
}
