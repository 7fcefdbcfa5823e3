//! Contacts from a table, such as the telephone list of a desk.

use std::collections::{BTreeMap, BTreeSet};

use vatra_schema::contact_elements::{Email, Phone};
use vatra_schema::draft::ContactDraft;
use vatra_schema::enums::{Party, PhoneUsage, Tlp};

use super::details::{phone_of, push_new, push_phone, role_of, try_change};
use super::identity::{external_id, plain_identity};
use super::{CONTACTS_MAX, Contacts, LIMITS};
use crate::import::ImportProblem;
use crate::import::label::{self, Label};
use crate::import::table::dates;
use crate::import::table::{
    Limits, Meaning, Row, Section, Table, flag, is_confidential, is_placeholder, key, quoted,
    too_large,
};

/// Number of digits of an international telephone number (ITU-T E.164).
const NUMBER_DIGITS: std::ops::RangeInclusive<usize> = 7..=15;
/// Number of digits of every number of some countries, by their codes. With another count, a number reaches nobody.
const NATIONAL_DIGITS: [(&str, usize); 4] = [("380", 12), ("370", 11), ("371", 11), ("48", 11)];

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
    let is_another_person = has_part(&["assistant", "deputy", "заступник", "секретар"]);
    if has_word(&["type", "label", "display"]) || has_part(&["phonetic"]) || is_another_person {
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
    let privacy = table.privacy_mark().map(|_| Tlp::Amber);
    let file_label = table.surrounding_label().strictest().max(privacy);
    let mut found = Contacts {
        warnings: std::mem::take(&mut table.warnings),
        ignored_columns: table.ignored_columns(),
        ..Contacts::default()
    };
    if table.sections.iter().all(|section| section.rows.is_empty()) {
        let remedy = "choose a vCard file, or a table with a header and one contact per row";
        return Err(ImportProblem::new("", "the file has no contacts").with_remedy(remedy));
    }

    let mut listed = Vec::new();
    for section in table
        .sections
        .iter()
        .filter(|section| !section.rows.is_empty())
    {
        check_columns(section)?;

        for row in &section.rows {
            let place = section.row_name(row);
            if is_remark(row) {
                found.warn(&place, "skipped, because it is not a contact");
            } else if let Some(contact) =
                contact_of(section, row, &mut |warning| found.warn(&place, &warning))
            {
                let tlp = label_of(section, row).max(file_label);
                listed.push(Listed {
                    place,
                    draft: ContactDraft { tlp, ..contact },
                    detail: distinction(section, row),
                    is_incomplete: has_unreadable_number(section, row),
                });
            }

            if listed.len() > CONTACTS_MAX {
                return Err(too_large(CONTACTS_MAX, "contacts"));
            }
        }
    }

    add_distinct(&mut found, listed);
    Ok(found)
}

/// A contact whose external ID is still the text of its identity.
struct Listed {
    place: String,
    draft: ContactDraft,
    /// What tells it from its namesakes.
    detail: String,
    is_incomplete: bool,
}

/// Adds the `listed` contacts with their external IDs. Rows that differ only in their numbers or addresses are one contact.
fn add_distinct(found: &mut Contacts, listed: Vec<Listed>) {
    let mut details = BTreeMap::<_, BTreeSet<String>>::new();
    for Listed { draft, detail, .. } in &listed {
        details
            .entry(draft.external_id.clone())
            .or_default()
            .insert(detail.clone());
    }

    for Listed {
        place,
        mut draft,
        detail,
        is_incomplete,
    } in listed
    {
        let has_namesakes = details[&draft.external_id].len() > 1;
        let identity =
            draft.external_id.unwrap_or_default() + if has_namesakes { &detail } else { "" };
        draft.external_id = Some(external_id(&identity));
        found
            .incomplete
            .extend(draft.external_id.clone().filter(|_| is_incomplete));

        let Some(earlier) = found
            .contacts
            .iter_mut()
            .find(|other| other.external_id == draft.external_id)
        else {
            found.contacts.push(draft);
            continue;
        };

        let mut warnings = Vec::new();
        earlier.tlp = earlier.tlp.max(draft.tlp);
        try_change(
            earlier,
            "a further row",
            &mut |warning| warnings.push(warning),
            |earlier| {
                for phone in draft.phones {
                    push_phone(&mut earlier.phones, phone);
                }
                for email in draft.emails {
                    push_new(&mut earlier.emails, email);
                }
            },
        );
        for warning in warnings {
            found.warn(&place, &warning);
        }
    }
}

/// Returns the team and the patronymic in `row`.
fn distinction(section: &Section<Column>, row: &Row) -> String {
    let is_patronymic = |index: usize| {
        matches!(
            key(&section.columns[index].heading).as_str(),
            "побатькові" | "middlename" | "patronymic"
        )
    };
    let patronymics = row
        .filled()
        .filter(|(index, _)| is_patronymic(*index))
        .map(|(_, cell)| cell);
    section
        .texts(row, &Column::Team)
        .chain(patronymics)
        .map(|text| format!("\n{}", key(text)))
        .collect()
}

/// Fails unless each row of `section` can be read as one contact.
fn check_columns(section: &Section<Column>) -> Result<(), ImportProblem> {
    // An unknown column may be that of the names.
    let mut names = vec![Column::Name, Column::GivenName, Column::FamilyName];
    if section
        .columns
        .iter()
        .all(|column| column.meaning.is_some() || key(&column.heading).is_empty())
    {
        names.extend([Column::Team, Column::Organisation]);
    }
    section.require(&names, "names", "name")?;

    if let [first, second, ..] = section.indexes(&[Column::Name])[..] {
        let detail = format!(
            "the columns {} and {} both have names",
            section.column_name(first),
            section.column_name(second)
        );
        let remedy =
            "put one contact in each row, or exclude a column with --column \"HEADING=ignore\"";
        return Err(ImportProblem::new("", detail).with_remedy(remedy));
    }

    section.refuse_unread_labels()?;
    section.refuse_unread("private", is_private)
}

/// Returns whether `row` is a subtitle, or a footer such as "Total; 12" or "Updated; 05.01.2027".
fn is_remark(row: &Row) -> bool {
    let is_figure = |cell: &str| {
        cell.parse::<u8>().is_ok() || (cell.len() == 10 && dates::parse(cell, None).is_some())
    };
    row.filled().filter(|(_, cell)| !is_figure(cell)).count() <= 1
}

fn is_private(cell: &str) -> bool {
    is_confidential(cell) || matches!(key(cell).as_str(), "private" | "restricted")
}

/// Returns the strictest label in `row`. A private entry is amber, as in a vCard.
fn label_of(section: &Section<Column>, row: &Row) -> Option<Tlp> {
    let mut label = section.label_of(row, &Column::Tlp);
    if section
        .texts(row, &Column::Private)
        .any(|cell| is_private(cell) || flag(cell) == Some(true))
        || section.texts(row, &Column::Note).any(is_confidential)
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

    draft.external_id = Some(text(Column::Id).unwrap_or_else(|| plain_identity(&draft)));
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
                // Google names the use of a number in the column before it.
                let before = index
                    .checked_sub(1)
                    .filter(|before| section.columns[*before].meaning.is_none());
                let usage = match before
                    .and_then(|before| channel(row.cell(before), &key(row.cell(before))))
                {
                    Some(Column::Phone(named)) => usage.or(named),
                    _ => usage,
                };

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

fn has_unreadable_number(section: &Section<Column>, row: &Row) -> bool {
    let is_number = |(index, cell): &(usize, &str)| {
        matches!(section.columns[*index].meaning, Some(Column::Phone(_))) && !is_placeholder(cell)
    };
    let mut texts = row
        .filled()
        .filter(is_number)
        .flat_map(|(_, cell)| numbers(cell));
    texts.any(|text| international(&text, None).is_err())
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

    // A remark such as "(home)" can follow the number.
    if let Some(start) = phone
        .number
        .find(char::is_alphabetic)
        .filter(|start| *start > 0)
    {
        let remark = phone.number.split_off(start);
        phone.comment = Some(remark.trim_end_matches(')').to_owned());
        phone.number = phone.number.trim_end_matches([' ', '(', '-']).to_owned();
    }
    if let Some(rest) = phone.number.strip_prefix("00") {
        phone.number = format!("+{}", rest.trim_start());
    }

    // The zero in `+44 (0)20` is dialled only within the country, but that in `+38 (0)44` completes Ukraine's code.
    let is_ukrainian = key(&phone.number).starts_with("380")
        && phone
            .number
            .find("(0)")
            .is_some_and(|at| key(&phone.number[..at]) == "38");
    phone.number = phone
        .number
        .replace("(0)", if is_ukrainian { "0" } else { "" });

    let dialled = key(&phone.number);
    let digits = dialled.bytes().filter(u8::is_ascii_digit).count();
    let expected = NATIONAL_DIGITS
        .iter()
        .find(|(code, _)| dialled.starts_with(code));
    if digits > 0 && !phone.number.trim_start_matches('(').starts_with('+') {
        return Err(
            "it has no country code; format the column as text, and start the number with +",
        );
    }
    if !NUMBER_DIGITS.contains(&digits) || expected.is_some_and(|(_, count)| digits != *count) {
        return Err("it is not one telephone number, or has too many or too few digits");
    }
    Ok(phone)
}
