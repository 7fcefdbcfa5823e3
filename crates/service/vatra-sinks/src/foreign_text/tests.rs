//! Awkward text in every output.

use lettre::message::header::Headers;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::{Value, json};

use super::*;

/// Every character at which some program ends a line.
const LINE_BREAKS: &str = "\n\u{b}\u{c}\r\u{1c}\u{1d}\u{1e}\u{85}\u{2028}\u{2029}";
/// Samples of the characters that control a terminal, and all that set a direction.
const CONTROLS: &str =
    "\0\u{1b}\u{7f}\u{9b}\u{202a}\u{202b}\u{202c}\u{202d}\u{202e}\u{2066}\u{2067}\u{2068}\u{2069}";
/// Parts of links, markup and encoded words, separated by commas.
const FRAGMENTS: &str = " , ,:,:,/,//,.,(,),[.],[:],[,],\r\n,\t,\",\\,<!here>,@all,*,`,> ,http,HTTPS,tel,mailto,smb,bad,example,\
    100,14,warning,+1,ї,🔥,=?,?=,=?utf-8?q?a=2Eb?=,TLP,TLP:GREEN CLOSED";

pub(crate) fn seeded() -> ProptestConfig {
    ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    }
}

pub(crate) fn awkward_text() -> impl Strategy<Value = String> {
    let fragment = prop::sample::select(Vec::from_iter(FRAGMENTS.split(',').map(String::from)));
    let controls = LINE_BREAKS.chars().chain(CONTROLS.chars());
    let control = prop::sample::select(Vec::from_iter(controls.map(String::from)));

    let part = prop_oneof![6 => fragment, 1 => control];
    prop::collection::vec(part, 0..60).prop_map(|parts| parts.concat())
}

/// Asserts that `line` has no line break, no control character and no link.
pub(crate) fn assert_inert(line: &str) {
    let is_active = |c| LINE_BREAKS.contains(c) || CONTROLS.contains(c);
    assert!(!line.contains(is_active), "{line:?}");
    assert!(!line.contains("bad.example"), "{line:?}");

    let lower = line.to_lowercase();
    for scheme in ["http:", "https:", "tel:", "mailto:"] {
        for (index, _) in lower.match_indices(scheme) {
            let starts_word = !lower[..index].ends_with(|c: char| c.is_ascii_alphabetic());
            let has_target =
                lower[index + scheme.len()..].starts_with(|c: char| !c.is_whitespace());
            assert!(!(starts_word && has_target), "{line:?}");
        }
    }
}

fn assert_literal_in_chat(line: &str) {
    assert_inert(line);
    let undefanged = line.replace("[.]", ".").replace("[:]//", "");
    assert!(
        !undefanged.contains(|c| "<>@*`[]\\".contains(c)),
        "{line:?}"
    );
    assert!(!line.contains("]("), "{line:?}");

    let parts = Vec::from_iter(line.split(':'));
    for between_colons in parts.iter().skip(1).rev().skip(1) {
        let is_name = |c: char| c.is_ascii_alphanumeric() || "_+-".contains(c);
        let is_emoji = !between_colons.is_empty() && between_colons.chars().all(is_name);
        assert!(!is_emoji, "{line:?}");
    }
}

/// Returns what a mail program shows for the subject `text`.
fn shown_subject(text: &str) -> String {
    let mut headers = Headers::new();
    headers.insert_raw(mail_subject(text));
    let unfolded = headers.to_string().replace("\r\n ", " ");
    let value = unfolded.strip_prefix("Subject: ").unwrap();
    let value = value.strip_suffix("\r\n").unwrap();
    assert!(value.chars().all(|c| matches!(c, ' '..='~')), "{value:?}");

    let mut shown = String::new();
    let mut follows_encoded = false;
    for word in value.split(' ') {
        let encoded = word.strip_prefix("=?utf-8?b?");
        if !shown.is_empty() && !(follows_encoded && encoded.is_some()) {
            shown.push(' ');
        }
        follows_encoded = encoded.is_some();

        if let Some(encoded) = encoded {
            let bytes = BASE64_STANDARD.decode(encoded.strip_suffix("?=").unwrap());
            shown += &String::from_utf8(bytes.unwrap()).unwrap();
        } else {
            assert!(!word.contains("=?"), "{value:?}");
            shown += word;
        }
    }
    shown
}

proptest! {
    #![proptest_config(seeded())]

    #[test]
    fn every_line_of_a_page_has_a_prefix(text in awkward_text()) {
        for (index, line) in page_lines("Title: ", &text).lines().enumerate() {
            assert_inert(line);
            let prefix = if index == 0 { "Title: " } else { "> " };
            prop_assert!(line.starts_with(prefix));
        }
    }

    #[test]
    fn chat_shows_only_literal_text(text in awkward_text()) {
        assert_literal_in_chat(&chat(&text));

        let page = page_lines(QUOTE, &text);
        let post = chat_page(&page);
        prop_assert_eq!(post.lines().count(), page.lines().count());
        for line in post.lines() {
            assert_literal_in_chat(line.strip_prefix("> ").unwrap());
        }
    }

    #[test]
    fn mail_shows_the_defanged_text(text in awkward_text()) {
        let subject = format!("TLP:GREEN {text}");
        let shown = shown_subject(&subject);
        assert_inert(&shown);
        prop_assert_eq!(shown, defang(&one_line(&subject)));

        plain_text(&text).split('\n').for_each(assert_inert);
    }

    #[test]
    fn syslog_gets_the_same_json_in_one_line(text in awkward_text()) {
        let event = json!({"title": text});
        let line = syslog_json(&event.to_string());
        prop_assert!(!line.contains(|c| LINE_BREAKS.contains(c) || CONTROLS.contains(c)));
        prop_assert_eq!(serde_json::from_str::<Value>(&line).unwrap(), event);
    }
}

#[test]
fn chat_disarms_markup_and_keeps_prose() {
    for (text, expected) in [
        (
            "<!here> @all\n[x](http://bad.example)",
            "＜!here＞ ＠all ［x］(hxxp://bad[.]example)",
        ),
        ("http:/a%2Eb zoom:(1)", "http：/a%2Eb zoom：(1)"),
        ("3fff:0:100::7 :warning:", "3fff：0:100：：7 ：warning:"),
        ("port 80:http", "port 80：http"),
        ("a\u{2028}b\u{1c}c", "a b c"),
        ("a\u{202e}b", "a＼u{202e}b"),
        (
            "TLP:GREEN Note: block bad[.]example by 14:00",
            "TLP:GREEN Note: block bad[.]example by 14:00",
        ),
    ] {
        assert_eq!(chat(text), expected);
    }

    let long = chat(&"я".repeat(2 * CHAT_CHARS_MAX));
    assert_eq!(long.chars().count(), CHAT_CHARS_MAX + 1);
}

#[test]
fn page_and_mail_keep_the_lines_and_tabs_of_a_text() {
    let text = "a\tb\r\nc\u{2028}d\u{1b}";
    assert_eq!(page_lines("Title: ", text), "Title: a\tb\n> c\n> d\\u{1b}");
    assert_eq!(plain_text(text), "a\tb\nc\nd\\u{1b}");
}

#[test]
fn label_of_an_encoded_subject_stays_readable() {
    assert_eq!(
        encode_subject("TLP:RED =?a b"),
        "TLP:RED\r\n =?utf-8?b?PT9hIGI=?="
    );
}
