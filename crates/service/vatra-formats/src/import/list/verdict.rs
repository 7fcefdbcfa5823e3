//! The words with which a table says whether a value is to be blocked, in English, Ukrainian, Polish and Lithuanian.
//!
//! `offline` and `inactive` are not among them. Feeds keep such values listed, because servers come back.

use crate::import::table::{flag, is_placeholder, key};

/// Whole cells or headings that say "do not block".
const HARMLESS: &[&str] = &[
    "allow",
    "allowed",
    "allowlist",
    "allowlisted",
    "whitelist",
    "whitelisted",
    "benign",
    "clean",
    "harmless",
    "legitimate",
    "safe",
    "fp",
    "removed",
    "deleted",
    "delisted",
    "unblock",
    "unblocked",
    "revoked",
    "withdrawn",
    "expired",
    "дозволено",
    "дозволений",
    "видалено",
    "вилучено",
    "розблоковано",
    "легітимний",
    "dozwolony",
    "dozwolone",
    "usunięty",
    "usunięte",
    "usunięto",
    "wykreślony",
    "datawykreslenia",
    "datawykreślenia",
    "leidžiama",
    "pašalinta",
];
/// Starts of cells or headings that say the same, whatever follows.
const HARMLESS_STARTS: &[&str] = &[
    "falsepositive",
    "donotblock",
    "dontblock",
    "notmalicious",
    "неблокувати",
    "хибнеспрацюв",
    "хибнопозитив",
    "nieblokować",
    "fałszywyalarm",
    "neblokuoti",
];
/// Cells that ask for detection without a block. Microsoft Defender has the first three.
const WATCH: &[&str] = &["audit", "warn", "alert", "monitor"];
/// Headings of a flag that must be set for a value to be blocked.
const BLOCK_HEADINGS: &[&str] = &[
    "block",
    "blocked",
    "blocklist",
    "malicious",
    "enabled",
    "блокувати",
    "blokuj",
    "blokuoti",
];

/// Returns whether `text` says that its value must not be blocked.
pub(super) fn is_harmless(text: &str) -> bool {
    // MISP's tag `false-positive:risk="low"` only rates the chance of one.
    if text.contains('=') {
        return false;
    }

    // A date can follow, as in "removed 2027-01-05".
    let key = key(text);
    let word = key.trim_end_matches(|c: char| c.is_ascii_digit());
    let word = if word.chars().count() > 2 { word } else { &key };
    HARMLESS.contains(&word) || HARMLESS_STARTS.iter().any(|start| word.starts_with(start))
}

/// Returns whether `cell` asks for detection without a block.
pub(super) fn is_watch_only(cell: &str) -> bool {
    WATCH.contains(&key(cell).as_str())
}

/// Returns whether `heading` is that of a flag that must be set for a value to be blocked.
pub(super) fn is_block_heading(heading: &str) -> bool {
    BLOCK_HEADINGS.contains(&key(heading).as_str())
}

/// Returns whether a cell below a heading such as "Removed" marks its row, with a flag, a date or a reason.
pub(super) fn is_marked(cell: &str) -> bool {
    flag(cell).unwrap_or(!is_placeholder(cell))
}
