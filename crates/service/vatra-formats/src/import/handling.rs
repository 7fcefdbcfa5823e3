//! Parsers for handling restrictions, such as those of the Permissible Actions Protocol (PAP).
//!
//! A handling restriction limits what recipients may do with an item, not who may receive it. It is therefore read apart
//! from the label, and no import option lifts it.
//!
//! `split_level` defines how a PAP level is written. An unrecognised level counts as PAP:RED only where the source
//! declares that it gives one. In free text, "PAP" is as likely to be the Password Authentication Protocol.

use std::collections::BTreeSet;

use vatra_schema::enums::Handling;

use crate::import::json::{Fields, scalar};
use crate::import::label::is_chatham_house;
use crate::import::prose::{continues_name, fold, is_separator, without_paths};

/// Values that stand for an empty field.
const PLACEHOLDERS: [&str; 5] = ["", "na", "nil", "none", "null"];
/// Words that can follow "pap" in the name of a field that holds a level.
const FIELD_SUFFIXES: [&str; 7] = ["", "color", "colour", "label", "level", "marking", "value"];

/// Parses a tag or label that consists of one restriction, such as `PAP:AMBER` or `vatra:handling="encrypt-at-rest"`.
pub(crate) fn parse_tag(text: &str) -> Option<Handling> {
    if is_chatham_house(text) {
        return Some(Handling::ChathamHouse);
    }

    let lower = fold(text.trim());
    if let Some(word) = lower.strip_prefix("vatra:handling=") {
        // A restriction of a later version may forbid blocking.
        let known = Handling::find(word.trim_matches('"'));
        return known.or(Some(Handling::NoAutomatedAction));
    }

    match lower.strip_prefix("pap") {
        Some(rest) if rest.trim_start().starts_with([':', '=']) => parse_pap(rest),
        Some(rest) => whole_level(rest),
        None => Handling::find(&lower),
    }
}

/// Parses a field that holds a PAP level, with or without its prefix. Returns `None` for a placeholder such as `n/a`.
pub(crate) fn parse_pap(text: &str) -> Option<Handling> {
    let lower = fold(text);
    let value = lower.trim_start_matches(is_separator);
    let value = value.strip_prefix("pap").unwrap_or(value);

    let letters = value.replace(|c: char| !c.is_alphanumeric(), "");
    if PLACEHOLDERS.contains(&letters.as_str()) {
        return None;
    }

    whole_level(value).or(Some(Handling::PapRed))
}

/// Returns the restrictions that free text mentions outside links, such as "TLP:GREEN, PAP:RED".
pub(crate) fn find_in_text(text: &str) -> BTreeSet<Handling> {
    let prose = without_paths(&fold(text));

    let mut found = BTreeSet::new();
    for (at, prefix) in prose.match_indices("pap") {
        let before = &prose[..at];
        let rest = &prose[at + prefix.len()..];
        if before.ends_with(char::is_alphanumeric) {
            continue;
        }
        let Some((level, after)) = split_level(rest) else {
            continue;
        };

        // A name cannot have a colon.
        if rest.starts_with(':') || !continues_name(after) {
            found.insert(level);
        }
    }

    if prose.contains("tlp:ex:chr") {
        found.insert(Handling::ChathamHouse);
    }

    let words = prose.split(|c: char| !c.is_alphanumeric() && !matches!(c, '-' | '.'));
    found.extend(words.filter_map(|word| Handling::find(word.trim_matches(['-', '.']))));
    found
}

/// Parses the lower-case text that follows "pap", such as `: red`. Returns the level and the text after it.
fn split_level(text: &str) -> Option<(Handling, &str)> {
    let text = text.trim_start_matches(is_separator);
    let end = text.find(|c: char| !c.is_alphanumeric());
    let (colour, after) = text.split_at(end.unwrap_or(text.len()));

    let level = match colour {
        "white" | "clear" => Handling::PapClear,
        "green" => Handling::PapGreen,
        "amber" => Handling::PapAmber,
        "red" => Handling::PapRed,
        _ => return None,
    };
    Some((level, after))
}

/// Like [`split_level`], but accepts no word after the level.
fn whole_level(text: &str) -> Option<Handling> {
    let (level, after) = split_level(text)?;
    (!after.contains(char::is_alphanumeric)).then_some(level)
}

/// Returns the levels in the properties of `object` whose names refer to PAP, such as `x_pap`.
pub(crate) fn find_in_properties(object: &Fields<'_>) -> BTreeSet<Handling> {
    let values = object
        .iter()
        .filter(|(name, _)| is_pap_field(name))
        .filter_map(|(_, value)| scalar(value));
    values.filter_map(|value| parse_pap(&value)).collect()
}

/// Returns whether a field with this name holds a PAP level, such as `pap_level` or `extra.PAP`, but not `pap_attempts`.
pub(crate) fn is_pap_field(name: &str) -> bool {
    let lower = fold(name);
    let mut words = lower.rsplit(|c: char| !c.is_alphanumeric());
    words.find(|word| !FIELD_SUFFIXES.contains(word)) == Some("pap")
}

/// Parses the permitted actions of an Information Exchange Policy (IEP). Only the widest value permits a block.
pub(crate) fn parse_permitted_actions(text: &str) -> Option<Handling> {
    let mut letters = text.to_ascii_lowercase();
    letters.retain(|c| c.is_ascii_alphabetic());

    (letters != "externallyvisibledirectactions").then_some(Handling::NoAutomatedAction)
}

/// Returns whether `handling` permits something. A part cannot grant that for its whole item.
#[must_use]
pub fn is_permission(handling: Handling) -> bool {
    matches!(handling, Handling::PapClear | Handling::PapGreen)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restrictions_are_found_in_text() {
        for (text, expected) in [
            ("TLP:GREEN/PAP:RED", "pap:red"),
            ("Handling: (PAP : Amber).", "pap:amber"),
            ("PAP: PAP:GREEN", "pap:green"),
            (
                "PAP-RED, PAP_AMBER or PAP white",
                "pap:clear pap:amber pap:red",
            ),
            ("CHAP/PAP: failed logins, pap:x", ""),
            ("PAP:RED;source=https://cert.example/feed", "pap:red"),
            ("source=https://cert.example/feed;PAP=RED", "pap:red"),
            ("TLP:GREEN//PAP:AMBER(https://cert.example)", "pap:amber"),
            ("TLP:GREEN, no-automated-action.", "no-automated-action"),
            (
                "\u{420}\u{410}\u{420}: RED, tlp:ex:chr",
                "chatham-house pap:red",
            ),
            ("PAP and CHAP, paper: red, pap-red.example", ""),
            ("https://bad.example/?pap:red bad.example/pap-red/x", ""),
            ("hxxp[:]//bad[.]example/pap:red pap-red[.]example", ""),
        ] {
            let found = Vec::from_iter(find_in_text(text).into_iter().map(Handling::as_str));
            assert_eq!(found.join(" "), expected, "{text}");
        }
    }

    #[test]
    fn unknown_level_is_red_only_where_a_level_is_declared() {
        assert_eq!(parse_tag("PAP:PURPLE"), Some(Handling::PapRed));
        assert_eq!(parse_tag("pap-green"), Some(Handling::PapGreen));
        assert_eq!(parse_tag("pap-brute-force"), None);

        assert_eq!(parse_pap("PAP: Green"), Some(Handling::PapGreen));
        assert_eq!(parse_pap("green/red"), Some(Handling::PapRed));
        assert_eq!(parse_pap("2"), Some(Handling::PapRed));
        assert_eq!(parse_pap("N/A"), None);
    }
}
