//! The words with which a table says whether a value is to be blocked, in English, Ukrainian, Polish and Lithuanian.
//!
//! `offline` and `inactive` are not among them. Feeds keep such values listed, because servers come back.

use std::collections::BTreeSet;

use crate::import::table::{flag, is_placeholder, key};

/// Instructions not to block, in the form of their keys. They count wherever they stand.
const PROHIBITIONS: &[&str] = &[
    "donotblock",
    "dontblock",
    "неблокувати",
    "nieblokować",
    "neblokuoti",
];
/// Phrases that say the same at the start of a text, or anywhere in a status.
const PHRASES: &[&str] = &[
    "falsepositive",
    "notmalicious",
    "notblocked",
    "bymistake",
    "хибнеспрацюв",
    "хибніспрацюв",
    "хибнопозитив",
    "білийсписок",
    "незаблок",
    "fałszywyalarm",
    "białalista",
    "niezablok",
    "baltasissąrašas",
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
    "datawykreslenia",
    "datawykreślenia",
];
/// The starts of such words in the languages that inflect them.
const FIRST_STEMS: &[&str] = &[
    "дозвол",
    "видален",
    "вилучен",
    "розблок",
    "легітимн",
    "dozwolon",
    "odblokow",
    "usunię",
    "wykreślon",
    "leidžiam",
    "pašalint",
    "atblokuot",
];
/// Words that say it only as a status. Elsewhere, they can be a password or the name of a product.
const STATUS_WORDS: &[&str] = &[
    "allow", "permit", "pass", "remove", "ignore", "noaction", "clean", "safe", "fp", "expired",
];
/// The starts of the words with which a status asks for a block.
const BLOCKED: &[&str] = &[
    "block",
    "blacklist",
    "deny",
    "denied",
    "блокува",
    "заблок",
    "blokuj",
    "zablokow",
    "blokuo",
    "užblok",
];
/// The starts of the other words in the status of a value that is a threat.
const THREATS: &[&str] = &[
    "activ",
    "inactiv",
    "online",
    "offline",
    "new",
    "open",
    "malicious",
    "confirmed",
    "alert",
    "drop",
    "reject",
    "sinkhol",
    "and",
    "remediate",
    "активн",
    "нов",
    "шкідлив",
    "підтвердж",
    "aktywn",
    "aktyv",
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

/// Returns the keys of the words of `text`, without its numbers.
fn words(text: &str) -> impl Iterator<Item = String> {
    let words = text.split(|c: char| !c.is_alphabetic());
    words.map(key).filter(|word| !word.is_empty())
}

fn starts_with_any(text: &str, starts: &[&str]) -> bool {
    starts.iter().any(|start| text.starts_with(start))
}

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
    let is_one_word = !is_whole || words(text).nth(1).is_none();
    FIRST_WORDS.contains(&whole.as_str())
        || (is_one_word && is_harmless_word(&word))
        || starts_with_any(&whole, PHRASES)
        || PROHIBITIONS.iter().any(|phrase| whole.contains(phrase))
}

fn is_harmless_word(word: &str) -> bool {
    FIRST_WORDS.contains(&word) || starts_with_any(word, FIRST_STEMS)
}

/// Returns whether a status says that its value must not be blocked.
pub(super) fn is_harmless_status(text: &str) -> bool {
    let whole = key(text);
    is_harmless(text, false)
        || [&whole, &first_word(text)]
            .iter()
            .any(|it| STATUS_WORDS.contains(&it.as_str()))
        || PHRASES.iter().any(|phrase| whole.contains(phrase))
        || words(text).any(|word| is_harmless_word(&word))
}

/// Returns whether a status is known to leave its value blocked. Any unknown word could reverse its meaning.
pub(super) fn is_threat_status(cell: &str) -> bool {
    let is_known =
        |word: String| starts_with_any(&word, BLOCKED) || starts_with_any(&word, THREATS);
    words(cell).all(is_known) || is_placeholder(cell) || flag(cell) == Some(true)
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

    // The name of a list, such as "blocklist.de", is no verdict.
    let is_blocked =
        |cell: &str| starts_with_any(&first_word(cell), BLOCKED) && is_threat_status(cell);
    distinct.into_iter().any(is_blocked)
}

/// Returns whether a status asks for detection without a block.
pub(super) fn is_watch_only(cell: &str) -> bool {
    WATCH.contains(&first_word(cell).as_str())
}

/// Returns whether a title, or the name of a file or sheet, says that the values below it are not threats.
pub(super) fn is_harmless_caption(text: &str) -> bool {
    let first = words(text).next().unwrap_or_default();
    ["allowed", "allowlist", "whitelist", "дозволені"].contains(&first.as_str())
        || VICTIMS.contains(&first.as_str())
        || is_harmless(text, true)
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
