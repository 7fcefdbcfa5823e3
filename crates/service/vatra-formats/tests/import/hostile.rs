//! Robustness tests: for any input, an import terminates, does not panic, and yields only valid drafts.

use proptest::prelude::*;
use proptest::sample::Index;
use vatra_formats::import::{INPUT_BYTES_MAX, NESTING_MAX};
use vatra_formats::{Format, ImportDefaults, ImportedItem, ItemLocation, detect};
use vatra_protocol::Class;
use vatra_schema::enums::Tlp;

use crate::{EXTRACTS, KEV, all, problems, unlabelled_is_clear};

fn permissive_defaults() -> ImportDefaults {
    ImportDefaults {
        relabel_tlp: Some(Tlp::Green),
        class: Some(Class::Routine),
        ..unlabelled_is_clear()
    }
}

fn check(bytes: &[u8], format: Format, defaults: &ImportDefaults) {
    for imported in all(bytes, format, defaults) {
        match imported.result {
            Ok(ImportedItem::Withdrawn { .. }) => assert!(!imported.external_id.is_empty()),
            Ok(ImportedItem::Alert(mut draft)) => {
                assert_eq!(draft.check(), Ok(()));
                assert_eq!(draft.external_id, Some(imported.external_id));
                let owner = "UA".parse().expect("a code");
                draft.indicators.clear();
                draft.clone().into_creates(owner, [0; 16]).expect("valid");

                // Only indicators and translations may need further changes.
                draft.translations.clear();
                draft.into_create(owner, [0; 16]).expect("fits");
            }
            Err(problem) => {
                let text = problem.to_string();
                assert!(
                    !text.chars().any(char::is_control) && text.len() < 2000,
                    "{text:?}"
                );
            }
        }
    }
}

#[test]
fn oversized_file_is_rejected_without_parsing() {
    let bytes = vec![b' '; INPUT_BYTES_MAX + 1];
    for format in Format::ALL {
        let reported = problems(&bytes, format, &ImportDefaults::default());
        assert_eq!(
            reported,
            [(
                ItemLocation::File,
                "has 268435457 bytes, the limit is 268435456".to_owned()
            )]
        );
    }
}

#[test]
fn deep_nesting_is_rejected_in_every_format() {
    // The enclosing object adds the level that exceeds the limit.
    let deep = format!("{}{}", "[".repeat(NESTING_MAX), "]".repeat(NESTING_MAX));
    let files = [
        (
            Format::Kev,
            format!(
                r#"{{"vulnerabilities":[{{"cveID":"CVE-2026-0001","vulnerabilityName":"a","x":{deep}}}]}}"#
            ),
        ),
        (
            Format::Misp,
            format!(r#"{{"Event":{{"uuid":"5bad1dfe-05bc-4c68-a9f3-50e00a016219","x":{deep}}}}}"#),
        ),
        (
            Format::Stix,
            format!(r#"{{"objects":[{{"type":"report","id":"a","x":{deep}}}]}}"#),
        ),
        (Format::Csaf, format!(r#"{{"document":{deep}}}"#)),
        (Format::Ndjson, format!(r#"{{"kind":{deep}}}"#)),
    ];
    for (format, file) in files {
        let reported = problems(file.as_bytes(), format, &permissive_defaults());
        assert!(
            reported
                .iter()
                .any(|(_, problem)| problem.contains("nested deeper than 64 levels")),
            "{format}: {reported:?}"
        );
    }
}

#[test]
fn invalid_utf8_refuses_a_file_but_not_a_poll() {
    let mut bytes = KEV.to_vec();
    let at = bytes.len() / 2
        + bytes[KEV.len() / 2..]
            .iter()
            .position(|&byte| byte == b'V')
            .expect("a letter");
    bytes[at] = 0xff;

    let [(_, problem)] = &problems(&bytes, Format::Kev, &ImportDefaults::default())[..] else {
        panic!("expected one problem")
    };
    assert!(problem.ends_with("is not valid UTF-8"), "{problem}");

    let polled = ImportDefaults {
        is_polled: true,
        ..ImportDefaults::default()
    };
    assert_eq!(
        all(&bytes, Format::Kev, &polled).len(),
        all(KEV, Format::Kev, &polled).len()
    );
}

fn format() -> impl Strategy<Value = Format> {
    prop::sample::select(&Format::ALL[..])
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, ..ProptestConfig::default() })]

    #[test]
    fn random_bytes_never_panic(
        bytes in prop::collection::vec(any::<u8>(), 0..2000),
        format in format(),
    ) {
        check(&bytes, format, &permissive_defaults());
        let _ = detect(&bytes, "x.json");
    }

    #[test]
    fn random_json_like_text_never_panics(text in r#"([\[\]{},:"\\]|"Event"|"objects"|"response"|null|true|-1e9|"[a-z]"){0,200}"#,
        format in format()) {
        check(text.as_bytes(), format, &permissive_defaults());
        let _ = detect(text.as_bytes(), "x");
    }

    #[test]
    fn mutated_extracts_never_panic(
        which in 0..EXTRACTS.len(),
        mutations in prop::collection::vec((any::<Index>(), any::<u8>(), 0..4_u8), 1..30),
        read_as in prop::option::weighted(0.2, format()),
    ) {
        let (bytes, own) = EXTRACTS[which];
        let mut bytes = bytes.to_vec();
        for (index, byte, how) in mutations {
            let at = index.index(bytes.len());
            match how {
                0 => bytes[at] = byte,
                1 => drop(bytes.remove(at)),
                2 => bytes.insert(at, byte),
                _ => {
                    let end = (at + 40).min(bytes.len());
                    let piece = bytes[at..end].to_vec();
                    bytes.extend(piece);
                }
            }
        }

        check(&bytes, read_as.unwrap_or(own), &permissive_defaults());
    }

    /// Replaces values in the extracts, so that the JSON stays well-formed and reaches the mapping code.
    #[test]
    fn substituted_values_never_produce_invalid_draft(
        which in 0..EXTRACTS.len(), seed in any::<u64>(), words in prop::collection::vec(r"(?s).{0,300}", 1..6),
    ) {
        let (bytes, format) = EXTRACTS[which];
        let mut value: serde_json::Value =
            serde_json::from_slice(bytes).expect("the extracts are JSON");
        let mut state = seed | 1;
        replace(&mut value, &mut state, &words);
        check(value.to_string().as_bytes(), format, &permissive_defaults());
    }

    #[test]
    fn truncated_file_yields_prefix_of_items(which in 0..EXTRACTS.len(), length in any::<Index>()) {
        let (bytes, format) = EXTRACTS[which];
        let whole = all(bytes, format, &unlabelled_is_clear());
        let part = all(
            &bytes[..length.index(bytes.len())],
            format,
            &unlabelled_is_clear(),
        );
        for (at, imported) in part
            .iter()
            .enumerate()
            .filter(|(_, imported)| imported.result.is_ok())
        {
            prop_assert_eq!(imported, &whole[at]);
        }
    }
}

/// Replaces about one in sixteen values, chosen by a seeded xorshift generator.
fn replace(value: &mut serde_json::Value, state: &mut u64, words: &[String]) {
    *state ^= *state << 13;
    *state ^= *state >> 7;
    *state ^= *state << 17;

    let pick = *state >> 32;
    if pick.is_multiple_of(16) {
        *value = match pick / 16 % 8 {
            0 => serde_json::Value::Null,
            1 => (pick as i64).into(),
            2 => true.into(),
            3 => serde_json::json!([words[0]]),
            4 => serde_json::json!({"name": words[0]}),
            _ => words[(pick / 128) as usize % words.len()].clone().into(),
        };
        return;
    }

    match value {
        serde_json::Value::Array(items) => {
            for item in items.iter_mut() {
                replace(item, state, words);
            }
        }
        serde_json::Value::Object(fields) => {
            for field in fields.values_mut() {
                replace(field, state, words);
            }
        }
        _ => {}
    }
}
