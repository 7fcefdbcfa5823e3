//! Tables of indicators: headers, columns, dates and workbooks.

use encoding_rs::WINDOWS_1251;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use rust_xlsxwriter::{Format as CellFormat, Formula, Note};
use vatra_formats::import::{FileOptions, detect_for_import};
use vatra_formats::{Format, ImportDefaults, ImportedItem};
use vatra_schema::draft::AlertDraft;
use vatra_schema::enums::Tlp;

use crate::saved::{archive, in_code_page, sheet, utf16, workbook};
use crate::{all, skipped, unlabelled_is_clear};

/// Returns the options of an import with the meanings in `columns`, which are written as on the command line.
fn with_columns(columns: &[&str]) -> ImportDefaults {
    let pairs = columns.iter().filter_map(|column| column.split_once('='));
    ImportDefaults {
        file_name: Some("table".to_owned()),
        file: FileOptions {
            columns: pairs
                .map(|(heading, meaning)| (heading.to_owned(), meaning.to_owned()))
                .collect(),
            ..FileOptions::default()
        },
        ..unlabelled_is_clear()
    }
}

fn polled() -> ImportDefaults {
    ImportDefaults {
        is_polled: true,
        ..with_columns(&[])
    }
}

/// Imports a table, and returns its draft and omissions, or the refusal with its advice.
fn read(
    bytes: impl AsRef<[u8]>,
    defaults: &ImportDefaults,
) -> Result<(AlertDraft, String), String> {
    let item = all(bytes.as_ref(), Format::Csv, defaults).remove(0);
    match item.result {
        Ok(ImportedItem::Alert(draft)) => Ok((*draft, item.omissions.join("\n"))),
        other => Err(other.expect_err("a list is never withdrawn").with_advice()),
    }
}

/// Returns the values of a table that are for detection, or its refusal.
fn blocked(bytes: impl AsRef<[u8]>, defaults: &ImportDefaults) -> String {
    let draft = match read(bytes, defaults) {
        Ok((draft, _)) => draft,
        Err(refusal) => return refusal,
    };

    let is_banned = draft.handling.iter().any(|rule| rule.forbids_blocking());
    let actionable = draft
        .indicators
        .into_iter()
        .filter(|it| it.to_ids != Some(false) && !is_banned);
    let mut values = Vec::from_iter(actionable.filter_map(|it| it.value));
    values.sort();
    values.join(" ")
}

#[track_caller]
fn assert_has(text: &str, expected: &str) {
    assert!(text.contains(expected), "{text:?} lacks {expected:?}");
}

#[test]
fn header_is_found_below_any_preamble() {
    let table = "value;pap;victim\n203.0.113.1;GREEN;198.51.100.1\n203.0.113.2;RED;\n";
    for preamble in [
        "",
        "Indicators of compromise;;\n;;\n",
        "sep=;\n",
        "Report, second edition, from cert.gov.ua\n\n",
        "Author;CERT\nContact;soc@cert.example\n",
        "TLP;CLEAR\nType;Phishing\n",
    ] {
        let text = format!("{preamble}{table}");
        let format = detect_for_import(text.as_bytes(), "a", &FileOptions::default());
        assert_eq!(format, Ok(Some(Format::Csv)), "{text}");
        assert_eq!(blocked(&text, &with_columns(&[])), "203.0.113.1", "{text}");
    }
}

#[test]
fn label_around_a_table_applies_to_it() {
    for text in [
        "Indicators (TLP AMBER);\nvalue;note\na.example;x\n",
        "TLP:;AMBER\nvalue;note\na.example;x\n",
        "Title;\nvalue;tlp\na.example;AMBER\n",
        "value;note\na.example;x\n;\nHandle as TLP-AMBER;\n",
        "value;Sharing\na.example;TLP AMBER\n",
    ] {
        assert_has(&blocked(text, &with_columns(&[])), "TLP:AMBER");
    }

    assert_eq!(
        blocked(
            "value;note\na.example;x\nAll are PAP:RED;\n",
            &with_columns(&[])
        ),
        ""
    );
}

#[test]
fn second_table_has_its_own_columns_or_is_refused() {
    let first = "value;comment\n203.0.113.1;C2\n";
    for (second, expected) in [
        (
            "\nMore;\npap;domain\nRED;a.example\nGREEN;b.example\n",
            "203.0.113.1 b.example",
        ),
        ("victim;organisation\n198.51.100.1;Clinic\n", "203.0.113.1"),
        (
            "\nPhishing domains;\nb.example;Login page\n",
            "203.0.113.1 b.example",
        ),
        (
            "\nПостраждалі;Установа\n198.51.100.1;Лікарня\n",
            "line 4 looks like the header of another table",
        ),
    ] {
        let found = blocked(format!("{first}{second}"), &with_columns(&[]));
        assert!(
            found == expected || found.starts_with(&format!("{expected},")),
            "{second}: {found}"
        );
    }
}

#[test]
fn row_with_a_typo_is_not_a_header() {
    for row in [
        "ip,45.64.1,C2,",
        "url,N/A,C2,",
        "domain,evil_typo,Phishing URL,",
        "filename,data,,0",
    ] {
        for rows in [
            format!("ip,203.0.113.1,C2,1\n{row}"),
            format!("{row}\nip,203.0.113.1,C2,1"),
        ] {
            let text = format!("type,value,comment,to_ids\n{rows}\nip,198.51.100.1,Victim,0\n");
            assert_eq!(blocked(&text, &with_columns(&[])), "203.0.113.1", "{text}");
        }
    }
}

#[test]
fn caption_that_restricts_its_table_stops_the_import() {
    for (text, expected) in [
        (
            "IP,comment\n203.0.113.1,C2\n\nVictims\nIP,comment\n198.51.100.1,Clinic\n",
            "caption \"Victims\"",
        ),
        (
            "IP,comment\n203.0.113.1,C2\nFalse positives,\n198.51.100.1,CDN\n",
            "caption",
        ),
        (
            "Attacker,Victim\nIP,IP\n203.0.113.1,198.51.100.1\n",
            "caption \"Victim\"",
        ),
        ("Allowed IPs\n198.51.100.1\n", "caption"),
        (
            "CONFIDENTIAL\nIP,comment\n203.0.113.1,C2\n",
            "not a TLP label",
        ),
        (
            "Classification,AMBER\nIP,comment\n203.0.113.1,C2\n",
            "TLP:AMBER",
        ),
        (
            "IP,Sharing\n203.0.113.1,public\n203.0.113.2,public\n203.0.113.3,AMBER\n",
            "Sharing=tlp",
        ),
    ] {
        assert_has(&blocked(text, &with_columns(&[])), expected);
    }
}

#[test]
fn poll_keeps_the_rows_that_only_resemble_a_restriction() {
    for text in [
        "#ip,ioc\n203.0.113.1,Possible C2\n",
        "ip,expiration,distribution\n203.0.113.1,30 days,4\n",
        "ip,threat_level,password,blocked,action\n203.0.113.1,amber,allow,0,alert\n",
        "ip,title\n203.0.113.1,Login\n203.0.113.2,Webinar on TLP red\n",
    ] {
        assert_eq!(blocked(text, &polled()), "203.0.113.1", "{text}");
    }
}

#[test]
fn export_of_misp_keeps_its_tags_and_distribution() {
    let export = |rows: &[(&str, u8, &str)]| {
        let mut text =
            "event_id,type,value,to_ids,attribute_tag,event_distribution,event_tag\n".to_owned();
        for (number, (tags, distribution, event_tags)) in (1..).zip(rows) {
            text += &format!(
                "17,ip-dst,203.0.113.{number},1,\"{tags}\",{distribution},\"{event_tags}\"\n"
            );
        }
        text
    };
    let strict = ImportDefaults::default();

    let rows = [
        ("", 3, "tlp:green"),
        ("PAP:RED", 3, "tlp:green"),
        ("", 2, "tlp:green,PAP:AMBER"),
        ("", 1, "tlp:green"),
    ];
    assert_eq!(blocked(export(&rows), &strict), "203.0.113.1");
    assert_has(
        &read(export(&rows), &strict).unwrap().1,
        "--include-community",
    );
    assert_has(
        &blocked(export(&[("", 0, "tlp:green")]), &strict),
        "restricted to named organisations",
    );
    assert_eq!(
        blocked("value,distribution\na.example,spam\n", &with_columns(&[])),
        "a.example"
    );
}

#[test]
fn export_of_defender_blocks_only_its_blocked_rows() {
    let text = "IndicatorType,IndicatorValue,ExpirationTime,Action,Severity,Title\n\
        DomainName,a.example,2024-03-01T00:00:00.0000000Z,Block,High,Phishing\n\
        DomainName,payroll.example,,Allowed,Informational,Payroll\n\
        DomainName,watched.example,,Audit,Low,Unclear\n";
    assert_eq!(blocked(text, &with_columns(&[])), "a.example");

    let (draft, omissions) = read(text, &with_columns(&[])).unwrap();
    let ends = Vec::from_iter(
        draft
            .indicators
            .iter()
            .filter_map(|it| Some(it.valid_until?.to_string())),
    );
    assert_eq!(ends, ["2024-03-01T00:00:00.000Z"]);
    assert_has(&omissions, "line 3, column \"Action\": \"Allowed\"");
    assert_eq!(
        skipped(text.as_bytes(), Format::Csv, &with_columns(&[])),
        [
            ("column \"Severity\"".to_owned(), 3),
            ("column \"Title\"".to_owned(), 3)
        ]
    );
}

#[test]
fn unknown_column_that_could_restrict_a_row_stops_a_file_but_not_a_poll() {
    for (heading, harmless, restricting, meaning) in [
        ("State", "active", "False positive (our CDN)", "status"),
        ("Стан", "", "Видалено", "status"),
        ("Whitelisted", "no", "yes", "removed"),
        ("DataWykreslenia", "", "2026-02-01", "removed"),
        ("Block", "TRUE", "FALSE", "to_ids"),
        ("Use", "", "PAP:RED", "tags"),
    ] {
        let text = format!("value;{heading}\na.example;{harmless}\nb.example;{restricting}\n");
        let explained = format!("{heading}={meaning}");

        assert_has(
            &blocked(&text, &with_columns(&[])),
            &format!("--column \"{explained}\""),
        );
        assert_eq!(blocked(&text, &with_columns(&[&explained])), "a.example");
        assert_eq!(
            blocked(&text, &with_columns(&[&format!("{heading}=ignore")])),
            "a.example b.example"
        );

        assert_eq!(blocked(&text, &polled()), "a.example");
        assert_has(&read(&text, &polled()).unwrap().1, "line 3");
    }

    assert_has(
        &blocked("value;Гриф\na.example;AMBER\n", &with_columns(&[])),
        "\"Гриф=tlp\"",
    );
    assert_has(
        &blocked("a.example;AMBER\n", &with_columns(&[])),
        "\"2=tlp\"",
    );
    assert_has(
        &blocked("a.example;AMBER\n", &with_columns(&["2=tlp"])),
        "TLP:AMBER",
    );
    for harmless in [
        "url,url_status\na.example,offline\n",
        "value,Risk\na.example,red\n",
    ] {
        assert_eq!(blocked(harmless, &with_columns(&[])), "a.example");
    }
}

#[test]
fn poll_in_which_every_row_is_taken_back_empties_its_alert() {
    let (draft, _) = read("value,action\na.example,Allowed\n", &polled()).unwrap();
    assert_eq!(draft.indicators, []);
}

#[test]
fn mistaken_column_option_names_the_choices() {
    let text = "Адреса;Опис\na.example;x\n";
    assert_has(
        &blocked(text, &with_columns(&["Адрес=value"])),
        "\"Адреса\", \"Опис\"",
    );
    assert_has(
        &blocked(text, &with_columns(&["Адреса=address"])),
        "use one of value, type",
    );
}

#[test]
fn date_is_read_or_named() {
    let last_seen = |cells: &[&str], defaults: &ImportDefaults| {
        let rows = (1..)
            .zip(cells)
            .map(|(number, cell)| format!("203.0.113.{number};{cell}\n"));
        let (mut draft, omissions) = read(
            format!("value;last_seen\n{}", String::from_iter(rows)),
            defaults,
        )?;

        draft
            .indicators
            .sort_by(|one, other| one.value.cmp(&other.value));
        let days = draft.indicators.iter().map(|it| {
            it.last_seen
                .map_or("none".to_owned(), |at| format!("{:.10}", at.to_string()))
        });
        Ok::<_, String>(format!("{} {omissions}", Vec::from_iter(days).join(" ")))
    };
    let plain = with_columns(&[]);

    assert_eq!(
        last_seen(&["14.03.2019", "43538", "n/a", "0"], &plain).unwrap(),
        "2019-03-14 2019-03-14 none none "
    );
    assert_eq!(
        last_seen(&["01/02/2019", "3/14/2019"], &plain).unwrap(),
        "2019-01-02 2019-03-14 "
    );
    assert_has(
        &last_seen(&["01/02/2019"], &plain).unwrap_err(),
        "\"last_seen=last_seen:dmy\"",
    );
    assert_eq!(
        last_seen(&["01/02/2019"], &with_columns(&["last_seen=last_seen:dmy"])).unwrap(),
        "2019-02-01 "
    );

    assert_has(
        &last_seen(&["spring"], &plain).unwrap_err(),
        "line 2, column \"last_seen\": \"spring\"",
    );
    assert_has(
        &last_seen(&["01/02/2019"], &polled()).unwrap(),
        "none line 2",
    );
}

#[test]
fn quote_that_swallows_the_file_is_refused() {
    let text = "value,comment,tlp\n\na.example,\"open,green\nb.example,x,red\n";
    assert_has(&blocked(text, &with_columns(&[])), "line 3 opens a quote");
}

#[test]
fn sheet_is_the_only_one_with_data_or_is_named() {
    let list = || sheet("List", "value\na.example");
    let mut choices = sheet("Choices", "TLP:RED");
    choices.set_hidden(true);
    assert_eq!(
        blocked(
            workbook([list(), sheet("Empty", ""), choices]),
            &with_columns(&[])
        ),
        "a.example"
    );

    let book = workbook([list(), sheet("Більше", "value;tlp\nb.example;TLP:GREEN")]);
    assert_has(
        &blocked(&book, &with_columns(&[])),
        "\"List\", \"Більше\"; choose one with --sheet",
    );

    let mut defaults = with_columns(&[]);
    defaults.file.sheet = Some("більше".to_owned());
    assert_eq!(blocked(&book, &defaults), "b.example");

    defaults.file.sheet = Some("List".to_owned());
    assert_eq!(read(&book, &defaults).unwrap().0.tlp, Tlp::Clear);
    assert_has(
        &blocked(
            workbook([
                sheet(
                    "Cover",
                    "Description;Phishing\nSource;https://cert.example/\nTLP;AMBER",
                ),
                list(),
            ]),
            &defaults,
        ),
        "TLP:AMBER",
    );
}

#[test]
fn label_outside_the_cells_of_a_workbook_applies() {
    let list = |name| sheet(name, "value\na.example");
    let (mut with_header, mut with_note) = (list("List"), list("List"));
    with_header.set_header("&C&\"Arial,Bold\"&10TLP AMBER");
    with_note
        .insert_note(1, 0, &Note::new("TLP:AMBER"))
        .unwrap();

    for sheet in [list("TLP AMBER"), with_header, with_note] {
        assert_has(&blocked(workbook([sheet]), &with_columns(&[])), "TLP:AMBER");
    }
}

#[test]
fn workbook_is_read_as_it_looks() {
    let mut list = sheet("List", "value;pap\na.example\nb.example");
    list.merge_range(1, 1, 2, 1, "RED", &CellFormat::new())
        .unwrap();
    list.write_formula(
        3,
        0,
        Formula::new(r#"="c"&".example""#).set_result("c.example"),
    )
    .unwrap();
    list.write_with_format(
        4,
        0,
        "d.example",
        &CellFormat::new().set_font_strikethrough(),
    )
    .unwrap();

    let book = workbook([list]);
    assert_eq!(blocked(&book, &with_columns(&[])), "c.example");
    assert_has(
        &read(&book, &with_columns(&[])).unwrap().1,
        "cell A5 is struck through",
    );

    let unknown = workbook([sheet("List", "Адреса;Постраждалий\na.example;b.example")]);
    assert_has(&blocked(&unknown, &with_columns(&[])), "no known heading");
    assert_eq!(
        blocked(&unknown, &with_columns(&["адреса=value"])),
        "a.example"
    );
}

#[test]
fn table_beyond_a_limit_is_refused() {
    let defaults = with_columns(&[]);

    // One cell in the last column makes every row that wide.
    let mut wide = sheet("List", &"a.example\n".repeat(2_000));
    wide.write(0, 16_383, "x").unwrap();
    assert_has(
        &blocked(workbook([wide]), &defaults),
        "maximum of 30000000 cells",
    );

    let mut large = archive(&[("xl/workbook.xml", b"<workbook/>")]);
    let size_at = large
        .windows(4)
        .position(|bytes| bytes == b"PK\x01\x02")
        .unwrap()
        + 24;
    large[size_at..size_at + 4].copy_from_slice(&(200_u32 << 20).to_le_bytes());
    assert_has(&blocked(large, &defaults), "maximum of 128 MiB");
}

/// One way in which a program saves a table.
#[derive(Clone, Debug)]
struct Saving {
    /// The delimiter, or `None` for a workbook.
    delimiter: Option<char>,
    line_end: &'static str,
    encoding: &'static str,
    quotes_all: bool,
    date_format: &'static str,
    preamble: &'static str,
    has_empty_rows: bool,
    /// Number of columns that are moved from the start to the end.
    rotation: usize,
}

impl Saving {
    fn save(&self, table: &[[String; 5]]) -> Vec<u8> {
        let mut rows = Vec::from_iter(
            self.preamble
                .lines()
                .map(|line| vec![line.to_owned(), String::new()]),
        );
        for row in table {
            let mut cells = row.to_vec();
            cells.rotate_left(self.rotation);
            rows.push(cells);
            if self.has_empty_rows {
                rows.push(vec![String::new(); row.len()]);
            }
        }

        let Some(delimiter) = self.delimiter else {
            let lines = Vec::from_iter(rows.iter().map(|row| row.join(";")));
            return workbook([sheet("Аркуш1", &lines.join("\n"))]);
        };

        let mut text = String::new();
        for row in &rows {
            let cells = Vec::from_iter(row.iter().map(|cell| self.cell(cell, delimiter)));
            text += &(cells.join(&delimiter.to_string()) + self.line_end);
        }
        match self.encoding {
            "utf-16" => utf16(&text),
            "utf-8 with a mark" => format!("\u{feff}{text}").into_bytes(),
            "windows-1251" => in_code_page(&text, WINDOWS_1251),
            _ => text.into_bytes(),
        }
    }

    fn cell(&self, text: &str, delimiter: char) -> String {
        let text = match (text.parse::<jiff::civil::Date>(), self.date_format) {
            (Ok(date), "serial") => (date - jiff::civil::date(1899, 12, 30))
                .get_days()
                .to_string(),
            (Ok(date), format) => date.strftime(format).to_string(),
            _ => text.to_owned(),
        };

        if delimiter == '|' {
            format!(" {text} ")
        } else if self.quotes_all || text.contains([delimiter, '"']) {
            format!("\"{}\"", text.replace('"', "\"\""))
        } else {
            text
        }
    }
}

fn saving() -> impl Strategy<Value = Saving> {
    use proptest::sample::select;

    (
        select(&[Some(','), Some(';'), Some('\t'), Some('|'), None][..]),
        select(&["\n", "\r\n", "\r"][..]),
        select(&["utf-8", "utf-8 with a mark", "utf-16", "windows-1251"][..]),
        any::<bool>(),
        select(
            &[
                "%F",
                "%d.%m.%Y",
                "%-m/%-d/%Y",
                "%d/%m/%y",
                "%-d-%b-%y",
                "serial",
            ][..],
        ),
        select(
            &[
                "",
                "\n",
                "Індикатори, січень\n\n",
                "Indicators of compromise\nFrom cert.gov.ua",
            ][..],
        ),
        any::<bool>(),
        0..5_usize,
    )
        .prop_map(
            |(
                delimiter,
                line_end,
                encoding,
                quotes_all,
                date_format,
                preamble,
                has_empty_rows,
                rotation,
            )| Saving {
                delimiter,
                line_end,
                encoding,
                quotes_all,
                date_format,
                preamble,
                has_empty_rows,
                rotation,
            },
        )
}

fn row() -> impl Strategy<Value = [String; 5]> {
    [
        r"203\.0\.113\.[1-9]|[a-z]{1,6}(\.|\[\.\])example|http://[a-z]{3}\.example/[a-z]{1,3}|[a-f]{32}",
        "GREEN|TLP:CLEAR|tlp green",
        "|RED|PAP:GREEN",
        r#"|Сервер [а-я]{1,8}|Loader, stage [1-3]|The "second" wave"#,
        "|202[0-6]-0[1-9]-(0[1-9]|1[0-9]|2[0-8])",
    ]
    .map(|pattern| proptest::string::string_regex(pattern).expect("the pattern is valid"))
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn table_gives_the_same_rows_however_it_was_saved(rows in prop::collection::vec(row(), 0..8), saving in saving()) {
        // The first date shows the order of day and month.
        let fixed = [["value", "tlp", "pap", "comment", "last_seen"], ["192.0.2.1", "GREEN", "", "", "2026-01-31"]];
        let table = Vec::from_iter(fixed.map(|row| row.map(str::to_owned)).into_iter().chain(rows));
        let clean = Saving {
            delimiter: Some(','), line_end: "\n", encoding: "utf-8", quotes_all: false, date_format: "%F", preamble: "",
            has_empty_rows: false, rotation: 0,
        };
        let expected = read(clean.save(&table), &with_columns(&[])).unwrap();
        prop_assert_eq!(&expected.1, "");

        let mut defaults = with_columns(&[]);
        defaults.file.encoding = (saving.encoding == "windows-1251").then_some(WINDOWS_1251);
        let saved = saving.save(&table);
        prop_assert_eq!(detect_for_import(&saved, "table", &defaults.file), Ok(Some(Format::Csv)));
        prop_assert_eq!(read(saved, &defaults), Ok(expected));
    }
}

#[test]
fn label_in_the_name_restricts_a_file_but_not_a_source() {
    let named = |name: &str, is_polled| ImportDefaults {
        file_name: Some(name.to_owned()),
        is_polled,
        ..unlabelled_is_clear()
    };
    let table = "value\n203.0.113.1\n";

    assert_has(
        &blocked(table, &named("iocs_TLP-AMBER.csv", false)),
        "labelled TLP:AMBER",
    );
    assert_has(
        &blocked(format!("TLP:CLEAR\n{table}"), &named("TLP_RED.csv", false)),
        "labelled TLP:RED",
    );
    assert_eq!(blocked(table, &named("iocs_PAP-RED.csv", false)), "");
    assert_eq!(blocked(table, &named("tlp-amber", true)), "203.0.113.1");

    let (draft, _) = read(table, &named("tlp-green.csv", false)).unwrap();
    assert_eq!(draft.tlp, Tlp::Green);

    let event = br#"{"Event": {"uuid": "5e6f7a8b-0000-4000-8000-000000000001", "info": "Wiper", "published": true, "distribution": "3"}}"#;
    let item = all(event, Format::Misp, &named("event.TLP-AMBER.json", false)).remove(0);
    assert_has(&item.result.unwrap_err().detail, "labelled TLP:AMBER");
}

#[test]
fn unknown_status_beside_a_known_one_does_not_block() {
    let table = "ip;Рішення\n203.0.113.1;Заблоковано\n203.0.113.2;Знято\n203.0.113.3;\n";
    assert_has(
        &blocked(table, &with_columns(&[])),
        "--column \"Рішення=status\"",
    );

    let defaults = with_columns(&["Рішення=status"]);
    assert_eq!(blocked(table, &defaults), "203.0.113.1 203.0.113.3");
    assert_has(
        &read(table, &defaults).unwrap().1,
        "\"Знято\" is not a known status",
    );

    let actions = "ip,action\n203.0.113.1,Block\n203.0.113.2,Lifted\n";
    assert_eq!(blocked(actions, &with_columns(&[])), "203.0.113.1");

    let log = "ip,action\n203.0.113.1,login\n203.0.113.2,scan\n";
    assert_eq!(blocked(log, &with_columns(&[])), "203.0.113.1 203.0.113.2");
}

#[test]
fn stray_label_costs_a_polled_list_only_its_line() {
    let list = |comment: &str| {
        let text = format!("203.0.113.1 # {comment}\n203.0.113.2\n");
        all(text.as_bytes(), Format::List, &polled()).remove(0)
    };

    let item = list("page title: TLP red shoes");
    let Ok(ImportedItem::Alert(draft)) = item.result else {
        panic!("the feed is refused");
    };
    assert_eq!(draft.indicators.len(), 1);
    assert_has(&item.omissions.join("\n"), "skipped line 1");

    assert!(list("TLP:RED").result.is_err());

    let titled = b"TLP AMBER, see https://cert.example.org/tlp\n203.0.113.2\n";
    assert!(all(titled, Format::List, &polled())[0].result.is_err());
}

#[test]
fn verdict_is_found_in_any_inflection_and_anywhere_in_a_status() {
    for (heading, threat, harmless) in [
        ("status", "Confirmed", "Closed - false positive"),
        ("status", "Blocked", "Blocked by mistake"),
        ("status", "Blocked", "Block removed"),
        ("Статус", "Заблокована", "Розблокована"),
        ("Status", "Zablokowana", "Usunięta"),
        ("Būsena", "Užblokuotas", "Atblokuotas"),
        ("Блокувати", "+", "-"),
        (
            "comment",
            "Legitimate site, hacked",
            "Наш домен, не блокувати",
        ),
    ] {
        let table = format!("ip;{heading}\n203.0.113.1;{threat}\n203.0.113.2;{harmless}\n");
        assert_has(&blocked(&table, &with_columns(&[])), "line 3");
        assert_eq!(blocked(&table, &polled()), "203.0.113.1", "{harmless}");
    }
}

#[test]
fn mark_or_allowlist_in_a_title_or_a_name_stops_the_import() {
    let outcome = |title: &str, name: &str| {
        let defaults = ImportDefaults {
            file_name: Some(name.to_owned()),
            ..unlabelled_is_clear()
        };
        blocked(
            format!("{title}\nvalue;comment\n203.0.113.1;C2\n"),
            &defaults,
        )
    };

    for (title, name, expected) in [
        ("Індикатори за січень (ДСК)", "a.csv", "not a TLP label"),
        (
            "Для службового користування. Прим. № 1",
            "a.csv",
            "not a TLP label",
        ),
        (
            "CONFIDENTIAL - internal use only",
            "a.csv",
            "not a TLP label",
        ),
        ("January", "iocs_ДСК.csv", "not a TLP label"),
        ("Victim IPs", "a.csv", "not threats"),
        ("January", "whitelist.csv", "not threats"),
        ("Theft of confidential data", "a.csv", "203.0.113.1"),
        ("Confidential, TLP:GREEN", "a.csv", "203.0.113.1"),
    ] {
        assert_has(&outcome(title, name), expected);
    }
}
