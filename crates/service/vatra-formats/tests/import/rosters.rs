//! Contacts and rotas from tables.

use serde_json::{Value, json};
use vatra_formats::import::FileOptions;
use vatra_formats::import::icalendar::Names;
use vatra_formats::import::roster::{self, CONTACTS_MAX, Contacts, Schedule};
use vatra_protocol::{RecordId, WallMs};
use vatra_schema::enums::Tlp;

use crate::saved::{sheet, utf16, workbook};

fn contacts(bytes: impl AsRef<[u8]>) -> Result<Contacts, String> {
    roster::contacts(bytes.as_ref(), &FileOptions::default(), "file")
        .map_err(|error| error.to_string())
}

fn schedule(bytes: impl AsRef<[u8]>) -> Result<Schedule, String> {
    let people = [
        "Олена Коваль",
        "Мар’яна Бондар",
        "Олег Коваль",
        "Taras Melnyk",
        "taras@cert.example",
    ];
    let names = Names::new(
        "Desk",
        (0..)
            .zip(people)
            .map(|(number, name)| (name, RecordId([number.min(3); 16]))),
    );
    let now = WallMs::parse("2027-03-01T00:00:00Z").expect("the time is valid");

    roster::schedule(
        bytes.as_ref(),
        &FileOptions::default(),
        "file",
        Some("Europe/Kyiv"),
        &names,
        now,
    )
    .map_err(|error| error.to_string())
}

/// Returns each event with its title, and with its start and end in UTC.
fn events(bytes: impl AsRef<[u8]>) -> Vec<String> {
    let minutes = |at: WallMs| at.to_string()[5..16].to_owned();
    let events = schedule(bytes)
        .expect("the rota is valid")
        .events
        .into_iter();
    events
        .map(|event| {
            format!(
                "{} {} {}",
                minutes(event.from),
                minutes(event.to),
                event.title
            )
        })
        .collect()
}

#[test]
fn telephone_list_gives_the_same_contacts_however_it_was_saved() {
    let rows = "Телефонний довідник\n\n№;ПІБ;Посада;Організація;Тел. робочий;Мобільний;E-mail;Часовий пояс;TLP\n\
        1;Олена Коваль;Duty officer;CERT;+380 44 555 0100, дод. 12;+380 50 555 0101 +380 67 555 0102;olena@cert.example;Europe/Kyiv;AMBER\n\
        2;Taras  Melnyk;Аналітик;CERT;00370 5 555 0100;-;Taras <taras@cert.example>\n";
    let expected = json!([
        {
            "name": "Олена Коваль", "role": "duty-officer", "agency": "CERT", "tz": "Europe/Kyiv", "tlp": "amber",
            "phones": [
                {"number": "+380 44 555 0100", "comment": "ext. 12"},
                {"number": "+380 50 555 0101", "usage": "mobile"},
                {"number": "+380 67 555 0102", "usage": "mobile"},
            ],
            "emails": [{"address": "olena@cert.example"}],
        },
        {
            "name": "Taras Melnyk", "note": "Аналітик", "tlp": null, "phones": [{"number": "+370 5 555 0100"}],
            "emails": [{"address": "taras@cert.example"}],
        },
    ]);

    for saved in [
        rows.into(),
        utf16(&rows.replace(';', "\t")),
        workbook([sheet("Довідник", rows)]),
    ] {
        let found = contacts(saved).unwrap();
        assert_eq!(
            (found.warnings, found.ignored_columns),
            (vec![], vec!["№".to_owned()])
        );
        assert_eq!(found.contacts.len(), 2);

        for (contact, expected) in found.contacts.iter().zip(expected.as_array().unwrap()) {
            for (field, value) in expected.as_object().unwrap() {
                assert_eq!(
                    json!(contact).get(field).unwrap_or(&Value::Null),
                    value,
                    "{field}"
                );
            }
        }
    }
}

#[test]
fn number_that_cannot_be_dialled_from_abroad_is_reported_and_not_stored() {
    for (number, reason) in [
        ("3.80446E+11", "rounded"),
        ("3,80446E+11", "rounded"),
        ("380445550100", "country code"),
        ("044 555 0100", "country code"),
        ("+380 44 555 0100/0101", "not one"),
        ("+380 44 555-01-25/26", "not one"),
        ("+380 044 555 0100", "not one"),
        ("ask reception", "not one"),
    ] {
        let found = contacts(format!("Name;Phone\nOlena Koval;{number}\n")).unwrap();
        assert_eq!(found.contacts[0].phones, []);
        assert!(
            found.warnings.len() == 1 && found.warnings[0].contains(reason),
            "{:?}",
            found.warnings
        );
    }
}

#[test]
fn rows_of_one_person_are_joined_and_namesakes_are_not() {
    let text = "Name;Team;Phone;Deputy phone\nDesk;Kyiv;+38 (0)44 555 0100;+380 44 555 0199\nDesk;Kyiv;+380 44 555 0101 (home)\n\
        Desk;Lviv;+380 32 555 0100\nTotal;;3\n";
    let found = contacts(text).unwrap().contacts;
    let numbers = found
        .iter()
        .map(|it| Value::from_iter(it.phones.iter().map(|phone| phone.number.clone())));
    assert_eq!(
        Value::from_iter(numbers),
        json!([
            ["+38 044 555 0100", "+380 44 555 0101"],
            ["+380 32 555 0100"]
        ])
    );
}

#[test]
fn contact_keeps_its_identity_when_its_details_or_spelling_change() {
    let id = |text: &str| contacts(text).unwrap().contacts.remove(0).external_id;

    let first = id("Name,Phone\nМар’яна Бондар,+380 44 555 0100\n");
    assert_eq!(
        id("Прізвище;Ім'я;Email\nБОНДАР;Марʼяна;m@cert.example\n"),
        first
    );
    assert_eq!(
        id("Name,Phone\nСергі\u{438}\u{306},+380 44 555 0100\n"),
        id("Name,Phone\nСергій,+380 44 555 0100\n")
    );
    assert_ne!(id("Name,Phone\nМарія Бондар,+380 44 555 0100\n"), first);
}

#[test]
fn label_of_a_contact_is_read_or_stops_the_import() {
    let card = |category: &str| {
        format!("BEGIN:VCARD\r\nVERSION:3.0\r\nFN:A\r\nCATEGORIES:{category}\r\nEND:VCARD\r\n")
    };
    for text in [
        card("TLP: AMBER"),
        "Name;Phone\nA;+380 44 555 0100\nTLP:AMBER - do not forward\n".to_owned(),
        "Для службового користування\nName;Phone\nA;+380 44 555 0100\n".to_owned(),
        card("Work,tlp amber"),
        "Staff, TLP-AMBER\nName;Phone\nA;+380 44 555 0100\n".to_owned(),
        "Name;Phone;Categories\nA;+380 44 555 0100;TLP: AMBER\n".to_owned(),
        "Name;Phone;Private\nA;+380 44 555 0100;True\n".to_owned(),
    ] {
        assert_eq!(
            contacts(&text).unwrap().contacts[0].tlp,
            Some(Tlp::Amber),
            "{text}"
        );
    }

    for (cell, meaning) in [("RED", "tlp"), ("ДСК", "private")] {
        let refusal =
            contacts(format!("Name;Phone;Гриф\nA;+380 44 555 0100;{cell}\n")).unwrap_err();
        assert!(refusal.contains(&format!("Гриф={meaning}")), "{refusal}");
    }
}

#[test]
fn table_without_names_or_with_too_many_is_refused() {
    assert!(
        contacts("Хто;Phone\nA;+380 44 555 0100\n")
            .unwrap_err()
            .contains("\"Хто\"")
    );

    let rows =
        (0..=CONTACTS_MAX).map(|number| format!("Officer {number},o{number}@cert.example\n"));
    let refusal = contacts(format!("Name,Email\n{}", String::from_iter(rows))).unwrap_err();
    assert!(refusal.contains("maximum of 2000 contacts"), "{refusal}");
}

#[test]
fn rota_gives_the_same_shifts_in_every_layout() {
    // The clocks go forward during the night shift.
    let expected = [
        "03-27T06:00 03-27T18:00 Олена Коваль",
        "03-27T18:00 03-28T05:00 Taras Melnyk (backup)",
        "03-27T18:00 03-28T05:00 Мар’яна Бондар",
    ];

    for rows in [
        "Person;Duty;Start;End\nОлена Коваль;;2027-03-27 08:00;2027-03-27 20:00\n\
         Мар'яна Бондар;primary;2027-03-27 20:00;2027-03-28 08:00\nTaras Melnyk;Backup;2027-03-27 20:00;2027-03-28 08:00\n\
         Somebody Else;;2027-02-01 08:00;2027-02-01 20:00\n",
        "Графік на березень\nДата;Початок;Кінець;Черговий;Резерв\n2027-03-27;08:00;20:00;КОВАЛЬ Олена Петрівна\n\
         2027-03-27;20:00;08:00;Бондар М.;Melnyk, Taras\n",
        "Date;Hours (UTC);Name;Role\n27.03.2027;6-18;Коваль Олена;Основний\n27.03.2027;18.00–05.00;Марʼяна Бондар;Night\n\
         27.03.2027;18:00 - 05:00;taras melnyk;Резерв\n",
    ] {
        assert_eq!(events(rows), expected, "{rows}");
        assert_eq!(events(workbook([sheet("Rota", rows)])), expected, "{rows}");
    }
}

#[test]
fn person_can_be_named_by_an_address() {
    let found = events("Name,Date\nTaras@cert.example,2027-03-10\n");
    assert_eq!(found, ["03-09T22:00 03-10T22:00 taras@cert.example"]);
}

#[test]
fn days_include_the_last_one_but_midnight_does_not() {
    let rows = "Name;Duty;From;To\nTaras Melnyk;Відпустка;2027-03-10;2027-03-11\nОлена Коваль;;2027-03-10 00:00;2027-03-11 00:00\n";
    let expected = [
        "03-09T22:00 03-10T22:00 Олена Коваль",
        "03-09T22:00 03-11T22:00 Taras Melnyk (leave)",
    ];

    assert_eq!(events(rows), expected);
    assert_eq!(events(workbook([sheet("Rota", rows)])), expected);
}

#[test]
fn row_that_is_not_understood_stops_the_import() {
    for (row, expected) in [
        (
            "27.03.2027;08:00;20:00;Коваль О.;",
            "line 2: \"Коваль О.\" names several contacts",
        ),
        (
            "27.03.2027;08:00;20:00;Ірина Коваль;",
            "\"Ірина Коваль\" names no active contact",
        ),
        (
            "27.03.2027;08:00;20:00;Taras Melnyk;holiday cover",
            "column \"Duty\": \"holiday cover\"",
        ),
        ("27.03;08:00;20:00;Taras Melnyk;", "\"27.03\" is not a date"),
        (
            "27.03.2027;08:00;;Taras Melnyk;",
            "has no time of day for its end",
        ),
        ("03/04/2027;08:00;20:00;Taras Melnyk;", "Date=date:dmy"),
        ("27.03.2027;08:00;20:00;Taras Melnyk;;sick", "\"6=duty\""),
    ] {
        let refusal = schedule(format!("Date;Start;End;Name;Duty\n{row}\n")).unwrap_err();
        assert!(refusal.contains(expected), "{refusal}");
    }

    for (heading, cell, expected) in [
        ("Зміна", "08:00-20:00", "Зміна=hours"),
        ("Зміна", "з 08.00 до 20.00", "Зміна=hours"),
        ("Last day", "02.04.2027", "Last day=end"),
        ("Duty", "Night", "has no times of day"),
        ("Backup", "Олена Коваль (leave)", "names no active contact"),
    ] {
        let refusal = schedule(format!(
            "Date;Name;{heading}\n27.03.2027;Taras Melnyk;{cell}\n"
        ))
        .unwrap_err();
        assert!(refusal.contains(expected), "{refusal}");
    }
}

#[test]
fn label_of_a_rota_is_read() {
    let calendar = "BEGIN:VCALENDAR\nBEGIN:VEVENT\nSUMMARY:Taras Melnyk\nCATEGORIES:TLP AMBER\nDTSTART:20270327T060000Z\nEND:VEVENT\nEND:VCALENDAR\n";
    for text in [
        calendar,
        "Rota (TLP AMBER)\nDate;Name\n27.03.2027;Taras Melnyk\n",
    ] {
        assert_eq!(schedule(text).unwrap().tlp, Some(Tlp::Amber));
    }
}

#[test]
fn rota_with_a_column_for_each_day_is_refused_by_name() {
    for header in [
        "ПІБ;1;2;3;4;5;6",
        "Name;01.03.2027;02.03.2027;03.03.2027;04.03.2027;05.03.2027;06.03.2027",
        "Графік на березень\nПІБ;01.03;02.03;03.03;04.03;05.03;06.03",
    ] {
        let refusal = schedule(format!("{header}\nОлена Коваль;Д;Н;;Д;Н;\n")).unwrap_err();
        assert!(refusal.contains("a column for each day"), "{refusal}");
    }
}

#[test]
fn title_names_the_zone_only_if_it_says_utc() {
    for (title, start) in [
        ("Times in UTC", "08:00"),
        ("Times in GMT", "08:00"),
        ("Kyiv time (UTC +2)", "06:00"),
        ("Час київський, не UTC", "06:00"),
    ] {
        let events = events(format!(
            "{title}\nDate;Hours;Person\n10.03.2027;08:00-20:00;Taras Melnyk\n"
        ));
        assert_eq!(events[0][6..11], *start, "{title}");
    }
}

#[test]
fn shift_whose_hours_are_not_in_its_row_is_refused() {
    for rota in [
        "Чергування з 08:00 до 08:00\nДата;Черговий\n10.03.2027;Олена Коваль\n",
        "Дата;Зміна;Черговий\n10.03.2027;нічна;Олена Коваль\n",
        "Data;Godziny;Osoba;Uwagi\n10.03.2027;08:00-20:00;Taras Melnyk;odwołany\n",
    ] {
        assert!(schedule(rota).is_err(), "{rota}");
    }
}
