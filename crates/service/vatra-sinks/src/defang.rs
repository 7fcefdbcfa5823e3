//! Makes the text of an alert safe for programs that turn text into links, markup or mentions.
//!
//! Recognising indicators is not enough here, because a mail or chat client links whatever looks like an address.

use std::net::Ipv4Addr;

/// Maximum length of one text in a chat message, in characters.
const CHAT_CHARS_MAX: usize = 1_000;
/// Characters that start markup, links, entities or mentions in Slack or Mattermost.
const CHAT_MARKUP: &str = "<>&@*_~`[]\\#|$";
/// Distance from an ASCII character to its full-width form.
const FULL_WIDTH_OFFSET: u32 = 0xFEE0;

/// Defangs every URL scheme, IPv4 address and dotted name in `text`, in linear time.
pub(crate) fn defang(text: &str) -> String {
    let text: String = text.split_inclusive("://").map(defang_scheme).collect();
    defang_names(&defang_addresses(&text))
}

fn defang_addresses(text: &str) -> String {
    let mut defanged = String::with_capacity(text.len());
    for run in text.split_inclusive(|c: char| !c.is_ascii_digit() && c != '.') {
        let number = run.trim_matches(|c: char| !c.is_ascii_digit());
        if number.parse::<Ipv4Addr>().is_ok() {
            defanged.push_str(&run.replace(number, &number.replace('.', "[.]")));
        } else {
            defanged.push_str(run);
        }
    }

    defanged
}

fn defang_names(text: &str) -> String {
    let mut defanged = String::with_capacity(text.len());
    for (index, part) in text.split('.').enumerate() {
        // Every top-level domain starts with two letters, unlike the parts of `e.g.` or of a version number.
        let is_label = part.chars().take(2).filter(|c| c.is_alphabetic()).count() == 2;
        let follows_word = defanged.ends_with(|c: char| !c.is_whitespace() && c != '.');
        if index > 0 {
            defanged.push_str(if is_label && follows_word { "[.]" } else { "." });
        }
        defanged.push_str(part);
    }

    defanged
}

/// Defangs the scheme at the end of `text`, if there is one.
fn defang_scheme(text: &str) -> String {
    let Some(head) = text.strip_suffix("://") else {
        return text.to_owned();
    };

    let before = head.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let scheme = &head[before.len()..];
    match &*scheme.to_ascii_lowercase() {
        "http" | "hxxp" => format!("{before}hxxp://"),
        "https" | "hxxps" => format!("{before}hxxps://"),
        _ => format!("{head}[:]//"),
    }
}

/// Returns the start of `text` as one line of literal, defanged text for Slack and Mattermost.
///
/// The two have no escape syntax in common, so markup characters are replaced by their full-width forms.
pub(crate) fn chat(text: &str) -> String {
    let words: Vec<&str> = text.split_whitespace().collect();

    let mut literal = String::new();
    for (index, c) in words.join(" ").chars().enumerate() {
        if index == CHAT_CHARS_MAX {
            literal.push('…');
            break;
        }
        if CHAT_MARKUP.contains(c) {
            literal.push(char::from_u32(u32::from(c) + FULL_WIDTH_OFFSET).unwrap_or(' '));
        } else {
            literal.push(c);
        }
    }
    defang(&literal)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_are_defanged_and_prose_is_kept() {
        for (text, expected) in [
            (
                "See HTTPS://login.bad.example/x.",
                "See hxxps://login[.]bad[.]example/x.",
            ),
            (
                "(203.0.113.7), smb://пошта.укр",
                "(203[.]0[.]113[.]7), smb[:]//пошта[.]укр",
            ),
            (
                "user@bad.example and hxxp://bad[.]example",
                "user@bad[.]example and hxxp://bad[.]example",
            ),
            (
                "Wait...then update, e.g. to 7.2.1. Done.",
                "Wait...then update, e.g. to 7.2.1. Done.",
            ),
        ] {
            assert_eq!(defang(text), expected);
            assert_eq!(defang(expected), expected);
        }
    }

    #[test]
    fn chat_text_has_no_markup_and_is_bounded() {
        assert_eq!(
            chat("<!here> @all\n[x](http://bad.example)"),
            "＜!here＞ ＠all ［x］(hxxp://bad[.]example)"
        );
        assert_eq!(
            chat(&"я".repeat(2 * CHAT_CHARS_MAX)).chars().count(),
            CHAT_CHARS_MAX + 1
        );
    }
}
