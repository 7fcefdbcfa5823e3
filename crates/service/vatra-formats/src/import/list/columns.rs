//! The meanings of the columns in a table of indicators.

use std::borrow::Cow;

use vatra_schema::observable::ValueType;

use crate::import::table::{Limits, Meaning, key};
use crate::import::{handling, label};
use crate::indicators::extract;

/// Words in the heading of a column, or in the type of a row, whose values are about the report and not the threat.
pub(super) const REFERENCE_WORDS: [&str; 5] = ["blog", "description", "link", "note", "reference"];
/// Words in the heading of a column whose values must not be blocked, even if they are defanged.
const BYSTANDER_WORDS: [&str; 13] = [
    "abuse",
    "asname",
    "brand",
    "contact",
    "imphash",
    "owner",
    "provider",
    "registra",
    "reporter",
    "signature",
    "tags",
    "target",
    "victim",
];
/// Words that mark a heading or type as the attacker's, whatever other words it has.
const THREAT_WORDS: [&str; 4] = ["c2", "control", "downloadlink", "phishinglink"];
/// Words in a type whose values can look like domain names.
pub(super) const FILE_WORDS: [&str; 7] = [
    "command", "file", "package", "process", "script", "service", "tool",
];
/// Words that may accompany the name of a type in a known heading.
const QUALIFIER_WORDS: [&str; 10] = [
    "address",
    "addresses",
    "attacker",
    "compromise",
    "malicious",
    "malware",
    "name",
    "names",
    "of",
    "phishing",
];

/// Meaning of a column. An unknown column has none, and is searched for values like `Tags`.
#[derive(Clone, PartialEq)]
pub(super) enum Column {
    Value,
    /// The heading names a type, such as `sha256`.
    Typed(Cow<'static, str>),
    /// Tags, among which can be labels and restrictions.
    Tags,
    RangeEnd,
    Reference,
    Bystander,
    Type,
    Pattern,
    Comment,
    ToIds,
    /// What is to be done with the value, such as `Block` or `Allowed`.
    Status,
    /// A flag or a date that takes the value off the list.
    Removed,
    /// The level of distribution in MISP.
    Distribution,
    FirstSeen,
    LastSeen,
    ValidFrom,
    ValidUntil,
    Tlp,
    Pap,
}

impl Meaning for Column {
    const NAMED: &'static [(&'static str, Column)] = &[
        ("value", Column::Value),
        ("type", Column::Type),
        ("comment", Column::Comment),
        ("tlp", Column::Tlp),
        ("pap", Column::Pap),
        ("tags", Column::Tags),
        ("to_ids", Column::ToIds),
        ("status", Column::Status),
        ("removed", Column::Removed),
        ("distribution", Column::Distribution),
        ("first_seen", Column::FirstSeen),
        ("last_seen", Column::LastSeen),
        ("valid_from", Column::ValidFrom),
        ("valid_until", Column::ValidUntil),
        ("pattern", Column::Pattern),
        ("victim", Column::Bystander),
        ("ip", Column::Typed(Cow::Borrowed("ip"))),
        ("domain", Column::Typed(Cow::Borrowed("domain"))),
        ("url", Column::Typed(Cow::Borrowed("url"))),
        ("email", Column::Typed(Cow::Borrowed("email"))),
        ("filename", Column::Typed(Cow::Borrowed("filename"))),
        ("md5", Column::Typed(Cow::Borrowed("md5"))),
        ("sha1", Column::Typed(Cow::Borrowed("sha1"))),
        ("sha256", Column::Typed(Cow::Borrowed("sha256"))),
    ];

    const LIMITS: Limits = Limits {
        rows: 1_000_000,
        cells: 30_000_000,
        unpacked_bytes: 128 << 20,
    };

    fn of(heading: &str) -> Option<Column> {
        if let Some(column) = Column::named_exactly(heading) {
            return Some(column);
        }

        let name = heading
            .to_ascii_lowercase()
            .replace([' ', '-', '_', '"'], "");
        if label::is_tlp_field(&name) {
            Some(Column::Tlp)
        } else if has_word(&name, &BYSTANDER_WORDS) {
            Some(Column::Bystander)
        } else if name == "source" || has_word(&name, &REFERENCE_WORDS) {
            Some(Column::Reference)
        } else if ValueType::of(&name).is_some() {
            Some(Column::Typed(name.into()))
        } else if has_word(&name, &FILE_WORDS) {
            Some(Column::Typed("filename".into()))
        } else {
            None
        }
    }

    fn is_heading(cell: &str) -> bool {
        // A word within a longer cell does not count here, because any comment can have it.
        let name = key(cell);
        Column::named_exactly(cell).is_some()
            || names_indicators(cell)
            || BYSTANDER_WORDS.contains(&name.strip_suffix('s').unwrap_or(&name))
    }

    fn is_content(cell: &str) -> bool {
        (names_indicators(cell) && Column::named_exactly(cell).is_none())
            || super::cells::is_type(cell)
    }

    fn is_data(cell: &str) -> bool {
        // The shortest value without punctuation is an MD5 hash.
        let can_be_value = cell.len() >= 32 || cell.contains(['.', ':', '[', '(', '{']);
        can_be_value && !extract(cell).found.is_empty()
    }
}

impl Column {
    /// Looks up the usual headings, and those in the exports of MISP and Microsoft Defender.
    fn named_exactly(heading: &str) -> Option<Column> {
        Some(match key(heading).as_str() {
            "value" | "indicator" | "indicatorvalue" | "ioc" | "iocvalue" | "observable"
            | "data" => Column::Value,
            "type" | "indicatortype" | "ioctype" | "kind" => Column::Type,
            "pattern" => Column::Pattern,
            "comment" | "comments" | "context" | "description" | "details" | "note" | "notes"
            | "remark" | "remarks" => Column::Comment,
            "tag" | "tags" | "label" | "labels" | "marking" | "markings" | "handling"
            | "restriction" | "restrictions" | "attributetag" | "eventtag" => Column::Tags,
            "toids" => Column::ToIds,
            "action" => Column::Status,
            "distribution" | "eventdistribution" => Column::Distribution,
            "firstseen" | "dateadded" | "firstseenutc" => Column::FirstSeen,
            "lastseen" | "lastonline" | "lastseenutc" => Column::LastSeen,
            "validfrom" => Column::ValidFrom,
            "validuntil" | "validto" | "expires" | "expiry" | "expirydate" | "expiration"
            | "expirationdate" | "expirationtime" => Column::ValidUntil,
            "end" | "endip" => Column::RangeEnd,
            "tlp" => Column::Tlp,
            _ if handling::is_pap_field(heading) => Column::Pap,
            _ => return None,
        })
    }

    /// Returns whether the column has dates.
    pub(super) fn is_date(&self) -> bool {
        matches!(
            self,
            Column::FirstSeen | Column::LastSeen | Column::ValidFrom | Column::ValidUntil
        )
    }
}

/// Returns whether a column with this `meaning` and `heading` shows that its table lists indicators.
pub(super) fn is_specific(meaning: Option<&Column>, heading: &str) -> bool {
    match meaning {
        // Any table can have these columns, whatever it lists.
        Some(
            Column::Tags
            | Column::Reference
            | Column::Bystander
            | Column::Comment
            | Column::Status
            | Column::Distribution,
        ) => false,
        Some(_) => true,
        None => names_indicators(heading),
    }
}

/// Returns whether `heading` has only words for indicators and threats, as in "Malicious IPs".
fn names_indicators(heading: &str) -> bool {
    let heading = heading.to_ascii_lowercase();
    let mut words = heading
        .split(|c: char| !c.is_alphanumeric())
        .filter(|word| !word.is_empty() && !QUALIFIER_WORDS.contains(word));

    // One unknown word can reverse the meaning, as in "Allowed IPs".
    words.next().is_some_and(is_indicator_word) && words.all(is_indicator_word)
}

fn is_indicator_word(word: &str) -> bool {
    let singular = word.strip_suffix('s').unwrap_or(word);
    matches!(word, "hash" | "hashes")
        || matches!(singular, "c2" | "indicator" | "ioc")
        || ValueType::of(singular).is_some()
}

/// Returns whether a heading or type has one of `words`, and none of [`THREAT_WORDS`].
pub(super) fn has_word(text: &str, words: &[&str]) -> bool {
    let text = text.to_ascii_lowercase().replace(['-', '_'], "");
    let has_any = |words: &[&str]| words.iter().any(|word| text.contains(word));
    has_any(words) && !has_any(&THREAT_WORDS)
}
