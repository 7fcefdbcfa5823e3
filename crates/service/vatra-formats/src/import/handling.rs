//! Parsers for handling restrictions, such as those of the Permissible Actions Protocol (PAP).
//!
//! A handling restriction limits what recipients may do with an item, not who may receive it. It is therefore read apart
//! from the label, and no import option lifts it.

use std::collections::BTreeSet;

use vatra_schema::enums::Handling;

use crate::import::json::{Fields, scalar};
use crate::import::label::is_chatham_house;

/// Parses a tag or label that consists of one restriction, such as `PAP:AMBER` or `vatra:handling="encrypt-at-rest"`.
pub(crate) fn parse_tag(text: &str) -> Option<Handling> {
    if is_chatham_house(text) {
        return Some(Handling::ChathamHouse);
    }

    let lower = text.trim().to_ascii_lowercase();
    if let Some(word) = lower.strip_prefix("vatra:handling=") {
        // A restriction of a later version may forbid blocking.
        let known = Handling::find(word.trim_matches('"'));
        return known.or(Some(Handling::NoAutomatedAction));
    }

    match lower.strip_prefix("pap") {
        Some(rest) if rest.starts_with(|c: char| !c.is_alphanumeric()) => Some(parse_pap(rest)),
        _ => Handling::find(&lower),
    }
}

/// Parses a PAP level with or without its prefix, such as `green`. An unrecognised one is treated as PAP:RED.
pub(crate) fn parse_pap(text: &str) -> Handling {
    let mut letters = text.to_ascii_lowercase();
    letters.retain(|c| c.is_ascii_alphabetic());

    let colour = letters.strip_prefix("pap").unwrap_or(&letters);
    pap_colour(colour).unwrap_or(Handling::PapRed)
}

/// Returns the restrictions that free text mentions, such as "TLP:GREEN, PAP:RED".
pub(crate) fn find_in_text(text: &str) -> BTreeSet<Handling> {
    // The attacker chooses the text of a URL, and must not be able to keep it off the blocklists.
    let chunks = text
        .split_whitespace()
        .filter(|chunk| !chunk.contains("://"));
    let prose = Vec::from_iter(chunks).join(" ").to_ascii_lowercase();
    let prose = prose.replace(':', " : ");

    let words = prose
        .split(|c: char| !c.is_alphanumeric() && !matches!(c, ':' | '-' | '.'))
        .map(|word| word.trim_matches(['-', '.']))
        .filter(|word| !word.is_empty());
    let words = Vec::from_iter(words);

    let mut found = BTreeSet::new();
    for start in 0..words.len() {
        found.extend(match words[start..] {
            ["pap", ":", colour, ..] if colour != "pap" => Some(parse_pap(colour)),
            ["pap", colour, ..] => pap_colour(colour),
            [word, ..] => match word.strip_prefix("pap-") {
                Some(colour) => pap_colour(colour),
                None => Handling::find(word),
            },
            [] => None,
        });
    }

    found
}

/// Returns the levels in the properties of `object` whose names refer to PAP, such as `x_pap`.
pub(crate) fn find_in_properties(object: &Fields<'_>) -> BTreeSet<Handling> {
    let values = object
        .iter()
        .filter(|(name, _)| is_pap_field(name))
        .filter_map(|(_, value)| scalar(value));
    values.map(|value| parse_pap(&value)).collect()
}

/// Returns whether a field with this name holds a PAP level, such as `pap` or `extra.PAP`.
pub(crate) fn is_pap_field(name: &str) -> bool {
    name.split(|c: char| !c.is_alphanumeric())
        .any(|word| word.eq_ignore_ascii_case("pap"))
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

fn pap_colour(word: &str) -> Option<Handling> {
    match word {
        "white" | "clear" => Some(Handling::PapClear),
        "green" => Some(Handling::PapGreen),
        "amber" => Some(Handling::PapAmber),
        "red" => Some(Handling::PapRed),
        _ => None,
    }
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
            ("PAP:PURPLE", "pap:red"),
            ("TLP:GREEN, no-automated-action.", "no-automated-action"),
            ("PAP and CHAP, paper: red, pap-red.example", ""),
            ("https://bad.example/?a,pap:red", ""),
        ] {
            let found = Vec::from_iter(find_in_text(text).into_iter().map(Handling::as_str));
            assert_eq!(found.join(" "), expected, "{text}");
        }
    }
}
