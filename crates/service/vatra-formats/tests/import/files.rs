//! Encodings, and the documents that are not searched as lists.

use encoding_rs::{UTF_16LE, WINDOWS_1251, WINDOWS_1257};
use vatra_formats::import::{FileOptions, Markings, detect_for_import};
use vatra_formats::{Format, ImportDefaults, ProblemCause};
use vatra_schema::enums::{Handling, Tlp};
use vatra_schema::observable::Observable;

use crate::saved::{archive, in_code_page, sheet, utf16, workbook};
use crate::{EXTRACTS, all, drafts, problems, skipped, unlabelled_is_clear};

const LITHUANIAN: &str = "203.0.113.9\r\npavyzdžių-bankelis.lt\r\n";

fn values(bytes: &[u8], format: Format, defaults: &ImportDefaults) -> Vec<String> {
    let indicators = drafts(bytes, format, defaults).remove(0).indicators;
    let mut values = Vec::from_iter(indicators.into_iter().filter_map(|it| it.value));
    values.sort();
    values
}

#[test]
fn byte_order_mark_names_the_encoding_of_every_format() {
    let defaults = unlabelled_is_clear();
    let lists = [
        (LITHUANIAN.as_bytes(), Format::List),
        (b"value\ttlp\r\n203.0.113.9\tGREEN\r\n", Format::Csv),
    ];

    for (bytes, format) in EXTRACTS.into_iter().chain(lists) {
        let text = str::from_utf8(bytes).unwrap();
        for saved in [utf16(text), format!("\u{feff}{text}").into_bytes()] {
            assert_eq!(
                detect_for_import(&saved, "a", &defaults.file),
                Ok(Some(format))
            );
            assert_eq!(
                all(&saved, format, &defaults),
                all(bytes, format, &defaults)
            );
            assert_eq!(
                skipped(&saved, format, &defaults),
                skipped(bytes, format, &defaults)
            );
        }
    }
}

#[test]
fn code_page_is_never_guessed() {
    let saved = in_code_page(LITHUANIAN, WINDOWS_1257);
    let problem = all(&saved, Format::List, &unlabelled_is_clear())
        .remove(0)
        .result
        .unwrap_err();
    assert_eq!(problem.detail, "line 2 is not valid UTF-8");
    assert!(problem.with_advice().contains("--encoding"));

    let expected = values(LITHUANIAN.as_bytes(), Format::List, &unlabelled_is_clear());
    for (saved, encoding) in [
        (saved, WINDOWS_1257),
        (utf16(LITHUANIAN)[2..].to_vec(), UTF_16LE),
    ] {
        let mut defaults = unlabelled_is_clear();
        defaults.file.encoding = Some(encoding);
        assert_eq!(values(&saved, Format::List, &defaults), expected);
    }
}

#[test]
fn poll_drops_only_the_values_that_touch_an_invalid_byte() {
    let polled = ImportDefaults {
        is_polled: true,
        ..unlabelled_is_clear()
    };
    let list = "# Звіт TLP:GREEN\nбанк-pay.lt 203.0.113.1\nадреса:203.0.113.2 # коментар\nhttp://a.example/вхід\n";
    let table = "value,tlp,comment\nбанк-pay.lt,green,\n203.0.113.1,green,коментар\n203.0.113.2,green,\nhttp://a.example/вхід,green,\n";

    for (text, format) in [(list, Format::List), (table, Format::Csv)] {
        let saved = in_code_page(text, WINDOWS_1251);
        assert_eq!(
            values(&saved, format, &polled),
            ["203.0.113.1", "203.0.113.2"]
        );
        assert_eq!(drafts(&saved, format, &polled)[0].tlp, Tlp::Green);
        assert_eq!(
            skipped(&saved, format, &polled),
            [("invalid indicator".to_owned(), 2)]
        );
    }
}

#[test]
fn label_of_a_list_counts_in_every_spelling() {
    for line in [
        "TLP AMBER",
        "TLP:\nAMBER",
        "# TLP-AMBER",
        "# TLP : AMBER",
        "Report, tlp_amber",
        "b.example # TLP RED",
    ] {
        for ending in ["\n", "\r\n", "\r"] {
            let text = format!("{line}\na.example\n").replace('\n', ending);
            let item = all(text.as_bytes(), Format::List, &unlabelled_is_clear()).remove(0);
            assert_eq!(
                item.result.unwrap_err().cause,
                ProblemCause::TooStrict,
                "{text:?}"
            );
        }
    }

    let prose = b"# Some were TLP green last year\na.example\n";
    let item = all(prose, Format::List, &ImportDefaults::default()).remove(0);
    assert_eq!(item.result.unwrap_err().cause, ProblemCause::Unlabelled);
    assert_eq!(
        drafts(prose, Format::List, &unlabelled_is_clear())[0].tlp,
        Tlp::Green
    );
}

#[test]
fn markings_of_a_paste_apply_to_their_lines_or_to_all() {
    let value = |text: &str| Observable::detect(text).unwrap();
    let is_banned = |markings: &Markings, text| {
        markings
            .handling_of(&value(text))
            .contains(&Handling::PapRed)
    };

    let mail = Markings::of("Block 203.0.113.1, please.\n\nThis message is TLP AMBER, PAP:RED.");
    assert_eq!(mail.tlp(), Some(Tlp::Amber));
    assert!(is_banned(&mail, "203.0.113.1"));

    let cells = "IP\tTLP\tPAP\tVictim\n203.0.113.1\tAMBER\tRED\t\n203.0.113.2\tGREEN\tGREEN\t198.51.100.1\n";
    for text in ["203.0.113.1 (TLP:AMBER, PAP:RED)\n203.0.113.2", cells] {
        let markings = Markings::of(text);
        assert_eq!(markings.tlp(), Some(Tlp::Amber));
        assert!(is_banned(&markings, "203.0.113.1") && !is_banned(&markings, "203.0.113.2"));
        assert_eq!(markings.spares(&value("198.51.100.1")), text == cells);
    }
}

#[test]
fn document_is_named_and_never_searched() {
    let ods = archive(&[
        (
            "mimetype",
            b"application/vnd.oasis.opendocument.spreadsheet",
        ),
        ("content.xml", b""),
    ]);
    let book = workbook([sheet("List", "value\nbad.example")]);
    let documents: [(&[u8], &str); 12] = [
        (b"%PDF-1.7\nbad[.]example\n", "PDF"),
        (b"{\\rtf1 bad[.]example}", "RTF"),
        (
            b"<!DOCTYPE html>\n<a href=\"https://vendor.example/\">bad[.]example</a>",
            "HTML",
        ),
        (
            b"Received: from relay (192.0.2.25)\r\nFrom: a@cert.example\r\n\r\nbad[.]example",
            "e-mail",
        ),
        (
            &utf16("Від:\tCERT\r\nКому:\tSOC\r\nТема:\tФішинг\r\n\r\nbad[.]example"),
            "e-mail",
        ),
        (
            b"BEGIN:VCARD\r\nEMAIL:a@cert.example\r\nEND:VCARD",
            "contact import",
        ),
        (b"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1", "xls"),
        (&ods, "(ods); save it as an xlsx"),
        (&archive(&[("word/document.xml", b"bad[.]example")]), "Word"),
        (&archive(&[("iocs.xlsx", &book)]), "ZIP archive; unpack"),
        (&book[..book.len() / 2], "truncated"),
        (&utf16("bad.example")[2..], "UTF-16"),
    ];

    for (bytes, kind) in documents {
        let problem = detect_for_import(bytes, "iocs.txt", &FileOptions::default()).unwrap_err();
        assert!(problem.with_advice().contains(kind), "{kind}: {problem}");

        for format in [Format::List, Format::Csv] {
            assert_eq!(
                all(bytes, format, &unlabelled_is_clear()).remove(0).result,
                Err(problem.clone())
            );
        }
    }

    for (bytes, kind) in [
        (&book[..], "Excel workbook"),
        (br#"{"Event": {"info": "bad[.]example"}}"#, "format misp"),
    ] {
        assert!(
            problems(bytes, Format::List, &unlabelled_is_clear())[0]
                .1
                .contains(kind)
        );
    }
}

#[test]
fn prose_is_not_detected_as_a_list() {
    let detect = |text: &str| detect_for_import(text.as_bytes(), "a", &FileOptions::default());

    let letter = "Dear colleagues,\nour relay 192.0.2.25 has received a mail with a link to bad[.]example today.\n";
    assert!(
        detect(letter)
            .unwrap_err()
            .with_advice()
            .contains("--paste")
    );
    assert_eq!(
        detect("Domain: bad[.]example\nServer: 203.0.113[.]9\n"),
        Ok(Some(Format::List))
    );
}
