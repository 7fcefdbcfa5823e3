//! The words with which a table says whether a value is to be blocked, in English, Ukrainian, Polish and Lithuanian.
//!
//! `offline` and `inactive` are not among them. Feeds keep such values listed, because servers come back.

use std::collections::BTreeSet;

use crate::import::table::{flag, is_placeholder, key};

/// Phrases that say "do not block" wherever they stand, in the form of their keys.
const PHRASES: &[&str] = &[
    "falsepositive",
    "donotblock",
    "dontblock",
    "notmalicious",
    "неблокувати",
    "хибнеспрацюв",
    "хибніспрацюв",
    "хибнопозитив",
    "білийсписок",
    "nieblokować",
    "fałszywyalarm",
    "neblokuoti",
];
/// Words that say the same at the start of a cell or a heading.
const FIRST_WORDS: &[&str] = &[
    "allowed",
    "allowlist",
    "allowlisted",
    "whitelist",
    "whitelisted",
    "benign",
    "harmless",
    "legitimate",
    "removed",
    "deleted",
    "delisted",
    "unblock",
    "unblocked",
    "revoked",
    "withdrawn",
    "дозволено",
    "дозволений",
    "дозволити",
    "видалено",
    "вилучено",
    "розблоковано",
    "розблокувати",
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
/// Words that say it only as a status. Elsewhere, they can be a password or the name of a product.
const STATUS_WORDS: &[&str] = &[
    "allow", "permit", "pass", "remove", "ignore", "noaction", "clean", "safe", "fp", "expired",
];
/// Statuses that ask for a block.
const BLOCKED: &[&str] = &[
    "block",
    "blocked",
    "blockandremediate",
    "alertandblock",
    "blocklisted",
    "blacklisted",
    "deny",
    "denied",
    "блокувати",
    "заблокувати",
    "заблоковано",
    "заблокований",
    "blokuj",
    "zablokowany",
    "zablokowane",
    "zablokowano",
    "blokuoti",
    "užblokuota",
];
/// Other statuses of a value that is a threat.
const THREATS: &[&str] = &[
    "active",
    "inactive",
    "online",
    "offline",
    "new",
    "open",
    "malicious",
    "confirmed",
    "alert",
    "drop",
    "reject",
    "sinkhole",
    "sinkholed",
    "активний",
    "активна",
    "новий",
    "шкідливий",
    "підтверджено",
    "aktywny",
    "aktyvus",
];
/// Maximum number of different cells in a column of statuses.
const STATUSES_MAX: usize = 12;
/// Headings of a status.
const STATUS_HEADINGS: &[&str] = &[
    "status",
    "state",
    "verdict",
    "decision",
    "classification",
    "статус",
    "стан",
    "дія",
    "stan",
    "būsena",
];
/// First words of a status that asks for detection without a block.
const WATCH: &[&str] = &["audit", "warn", "monitor"];
/// Headings of a flag that must be set for a value to be blocked.
const BLOCK_HEADINGS: &[&str] = &[
    "block",
    "blocklist",
    "malicious",
    "enabled",
    "блокувати",
    "blokuj",
    "blokuoti",
];
/// Captions of the values of victims.
const VICTIMS: &[&str] = &[
    "victim",
    "victims",
    "постраждалі",
    "постраждалий",
    "жертви",
    "ofiary",
    "aukos",
];

fn first_word(text: &str) -> String {
    key(text
        .split([' ', '_', ',', ':', '(', '/'])
        .next()
        .unwrap_or_default())
}

/// Returns whether free text says that its value must not be blocked. With `is_whole`, it must say nothing else, because a
/// comment such as "Legitimate site, hacked" is about a threat.
pub(super) fn is_harmless(text: &str, is_whole: bool) -> bool {
    // MISP's tag `false-positive:risk="low"` only rates the chance of one.
    if text.contains('=') {
        return false;
    }

    let whole = key(text);
    let word = if is_whole {
        whole.clone()
    } else {
        first_word(text)
    };
    [&whole, &word]
        .iter()
        .any(|it| FIRST_WORDS.contains(&it.as_str()))
        || PHRASES.iter().any(|phrase| whole.starts_with(phrase))
}

/// Returns whether a status says that its value must not be blocked.
pub(super) fn is_harmless_status(text: &str) -> bool {
    let is_listed = |word: String| STATUS_WORDS.contains(&word.as_str());
    is_harmless(text, false) || is_listed(key(text)) || is_listed(first_word(text))
}

/// Returns whether a status is known to leave its value blocked.
pub(super) fn is_threat_status(cell: &str) -> bool {
    let is_listed =
        |word: String| BLOCKED.contains(&word.as_str()) || THREATS.contains(&word.as_str());
    is_listed(key(cell))
        || is_listed(first_word(cell))
        || is_placeholder(cell)
        || flag(cell) == Some(true)
}

/// Returns whether the `cells` of a column say for each row whether it is blocked.
pub(super) fn are_verdicts<'a>(cells: impl Iterator<Item = &'a str>) -> bool {
    let mut distinct = BTreeSet::new();
    for cell in cells {
        distinct.insert(cell);
        if distinct.len() > STATUSES_MAX {
            return false;
        }
    }

    distinct
        .iter()
        .any(|cell| BLOCKED.contains(&key(cell).as_str()))
}

/// Returns whether a status asks for detection without a block.
pub(super) fn is_watch_only(cell: &str) -> bool {
    WATCH.contains(&first_word(cell).as_str())
}

/// Returns whether a title, or the name of a sheet, says that the values below it are not threats.
pub(super) fn is_harmless_caption(text: &str) -> bool {
    let is_list =
        ["allowed", "allowlist", "whitelist", "дозволені"].contains(&first_word(text).as_str());
    is_list || is_harmless(text, true) || VICTIMS.contains(&key(text).as_str())
}

/// Returns whether `heading` is that of a status.
pub(super) fn is_status_heading(heading: &str) -> bool {
    let heading = key(heading);
    STATUS_HEADINGS.contains(&heading.as_str()) || heading.ends_with("status")
}

/// Returns whether `heading` is that of a flag or a date that takes a value off the list, such as "Removed".
pub(super) fn is_removal_heading(heading: &str) -> bool {
    let is_date = ["at", "on", "date"]
        .iter()
        .any(|word| key(heading) == first_word(heading) + word);
    is_harmless(heading, !is_date) || matches!(key(heading).as_str(), "fp" | "expired")
}

/// Returns whether `heading` is that of a flag that must be set for a value to be blocked.
pub(super) fn is_block_heading(heading: &str) -> bool {
    BLOCK_HEADINGS.contains(&key(heading).as_str())
}

/// Returns whether a cell below a heading such as "Removed" marks its row, with a flag, a date or a reason.
pub(super) fn is_marked(cell: &str) -> bool {
    flag(cell).unwrap_or(!is_placeholder(cell))
}
