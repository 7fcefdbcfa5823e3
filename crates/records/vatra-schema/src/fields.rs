//! Record schemas: field names, CRDT merge rules and limits (`docs/reference/protocol.md`, section 11).
//!
//! Drafts reject an invalid value with an error, whereas views ignore it. Both use the checks in [`crate::check`], so any
//! value that a node can publish is shown by every node of the same version. JSON parsing is in [`crate::draft`].
//! `vatra-record` implements each kind of rule, and looks up the rule of a field in the tables here.

use crate::change::{RecordKind, SectionId};
use crate::fingerprint::is_omitted;

/// Maximum number of characters in a title, name or other single-line text.
pub const LINE_CHARS_MAX: usize = 256;
/// Maximum size of a body or instruction in bytes.
pub const BODY_BYTES_MAX: usize = 64 * 1024;
/// Maximum size of a note, comment or other short text in bytes.
pub const NOTE_BYTES_MAX: usize = 16 * 1024;
/// Maximum length of a URL in bytes.
pub const URL_BYTES_MAX: usize = 2000;
/// Maximum number of characters in the textual id of an indicator, sighting, shift or vulnerability.
pub const ID_CHARS_MAX: usize = 128;
/// Maximum number of characters in a language tag. RFC 5646, section 4.4.1, requires support for at least 35.
pub const LANGUAGE_CHARS_MAX: usize = 35;
/// Maximum size of an indicator's value or pattern in bytes.
pub const PATTERN_BYTES_MAX: usize = 8 * 1024;
/// Maximum number of indicators in the core of an alert or in one part. This many fit in one change.
pub const INDICATORS_MAX: usize = 250;
/// Maximum number of indicators in the core of a new alert that has parts.
///
/// This is enough to characterise the alert, and small enough to arrive quickly over a low-bandwidth link.
pub const INDICATORS_FIRST: usize = 100;
/// Maximum number of parts that one member can create over the lifetime of an alert.
pub const PARTS_MAX: usize = 256;
/// Maximum number of indicators in an alert, including all its parts.
pub const INDICATORS_TOTAL_MAX: usize = 20_000;
/// Maximum number of elements in a set that has no more specific limit.
pub const ELEMENTS_MAX: usize = 200;
/// Maximum number of sightings in one response. Further sightings belong in another alert or an attachment.
pub const SIGHTINGS_MAX: usize = 2000;
/// Maximum number of comments of one member on one alert.
pub const COMMENTS_MAX: usize = 500;
/// Maximum count of one sighting (STIX 2.1, section 4.14).
pub const SIGHTING_COUNT_MAX: u64 = 999_999_999;
/// Maximum confidence, as a percentage.
pub const CONFIDENCE_MAX: i64 = 100;
/// Maximum number of concurrent values of one field that a view shows.
pub const CONFLICT_VALUES_MAX: usize = 8;

/// Merge rule that selects the displayed value of a multi-value register from its concurrent values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Join {
    /// Last writer wins. All concurrent values are listed as a conflict.
    Newest,
    /// Concurrent edits of different paragraphs are merged. Any others are treated as in [`Join::Newest`].
    Paragraphs,
    /// The maximum wins, which for times is the latest. All concurrent values are listed as a conflict.
    Highest,
    /// The maximum of all values ever assigned wins, concurrent or not (a max-register). There are no conflicts.
    Monotonic,
    /// The minimum wins. All concurrent values are listed as a conflict.
    Lowest,
    /// The create fixes the value, and edits have no effect.
    Immutable,
    /// A terminal status ends the record only if it is not concurrent with another change of the section.
    Ending,
}

/// Merge rule of a set CRDT, which decides the outcome of a concurrent add and remove.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetJoin {
    /// Add-wins set: the element is present.
    AddWins,
    /// Remove-wins set: the element is absent.
    RemoveWins,
    /// Grow-only set: removals are always ignored.
    GrowOnly,
}

/// CRDT type and merge rule of a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// A register with a single displayed value.
    Register(Join),
    /// A set of keyed elements.
    Set(SetJoin),
}

impl Rule {
    /// Returns the rule of the field `name` in `rules`, or `None` if this version does not know the field.
    #[must_use]
    pub fn find(rules: &Rules, name: &str) -> Option<Rule> {
        if is_omitted(name) {
            return None;
        }

        // Most names differ in length, so a scan compares fewer strings than a binary search would.
        let (_, rule) = rules.iter().find(|(known, _)| *known == name)?;
        Some(*rule)
    }

    /// Returns the name of the rule in the specification (`docs/reference/protocol.md`, section 3.1).
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            NEWEST => "newest",
            PARAGRAPHS => "paragraphs",
            HIGHEST => "highest",
            MONOTONIC => "monotonic",
            LOWEST => "lowest",
            IMMUTABLE => "immutable",
            ENDING => "ending",
            ADD_WINS => "add wins",
            REMOVE_WINS => "remove wins",
            GROW_ONLY => "grow only",
        }
    }
}

/// The fields of a section with their rules, sorted by name.
pub type Rules = [(&'static str, Rule)];

/// The schema of a section: its table of fields and merge rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SectionSchema {
    /// Core section of an alert.
    Alert,
    /// A member's response to an alert.
    Response,
    /// Core section of a contact.
    Contact,
    /// Core section of a part of an alert.
    Part,
}

impl SectionSchema {
    /// All schemas.
    pub const ALL: [SectionSchema; 4] = [
        SectionSchema::Alert,
        SectionSchema::Response,
        SectionSchema::Contact,
        SectionSchema::Part,
    ];

    /// Returns the schema of a section, or `None` if this version defines none.
    #[must_use]
    pub fn of(kind: RecordKind, section: SectionId) -> Option<SectionSchema> {
        match (kind, section) {
            (RecordKind::Alert, SectionId::Core) => Some(SectionSchema::Alert),
            (RecordKind::Alert, SectionId::Response(_)) => Some(SectionSchema::Response),
            (RecordKind::Contact, SectionId::Core) => Some(SectionSchema::Contact),
            (RecordKind::Part, SectionId::Core) => Some(SectionSchema::Part),
            (RecordKind::Contact | RecordKind::Part, SectionId::Response(_))
            | (_, SectionId::Unknown) => None,
        }
    }

    /// Returns the fields and their rules, sorted by name.
    #[must_use]
    pub fn rules(self) -> &'static Rules {
        match self {
            SectionSchema::Alert => ALERT,
            SectionSchema::Response => RESPONSE,
            SectionSchema::Contact => CONTACT,
            SectionSchema::Part => PART,
        }
    }

    /// Returns the rule of a field, or `None` if this version does not know the field.
    #[must_use]
    pub fn rule(self, name: &str) -> Option<Rule> {
        Rule::find(self.rules(), name)
    }
}

const NEWEST: Rule = Rule::Register(Join::Newest);
const PARAGRAPHS: Rule = Rule::Register(Join::Paragraphs);
const HIGHEST: Rule = Rule::Register(Join::Highest);
const MONOTONIC: Rule = Rule::Register(Join::Monotonic);
const LOWEST: Rule = Rule::Register(Join::Lowest);
const IMMUTABLE: Rule = Rule::Register(Join::Immutable);
const ENDING: Rule = Rule::Register(Join::Ending);
const ADD_WINS: Rule = Rule::Set(SetJoin::AddWins);
const REMOVE_WINS: Rule = Rule::Set(SetJoin::RemoveWins);
const GROW_ONLY: Rule = Rule::Set(SetJoin::GrowOnly);

const ALERT: &Rules = &[
    ("actions", ADD_WINS),
    ("areas", ADD_WINS),
    ("attachments", ADD_WINS),
    ("body", PARAGRAPHS),
    ("certainty", NEWEST),
    // Classes are ordered from the most urgent to the least urgent.
    ("class", LOWEST),
    ("classification", ADD_WINS),
    ("confidence", LOWEST),
    ("correction", NEWEST),
    ("countries", ADD_WINS),
    ("effective", NEWEST),
    ("event", NEWEST),
    ("expires", HIGHEST),
    ("files", GROW_ONLY),
    ("handling", ADD_WINS),
    ("indicators", ADD_WINS),
    ("instruction", NEWEST),
    ("issued_at", IMMUTABLE),
    ("kind", IMMUTABLE),
    ("lang", NEWEST),
    ("modified_at", NEWEST),
    ("onset", NEWEST),
    ("parts", ADD_WINS),
    ("references", ADD_WINS),
    ("related", ADD_WINS),
    ("revision", HIGHEST),
    ("sectors", ADD_WINS),
    ("severity", HIGHEST),
    ("source_states", ADD_WINS),
    ("status", ENDING),
    ("supersedes", ADD_WINS),
    ("timeline", GROW_ONLY),
    ("title", NEWEST),
    ("tlp", MONOTONIC),
    ("translations", ADD_WINS),
    ("urgency", NEWEST),
    ("vulnerabilities", ADD_WINS),
];

const PART: &Rules = &[
    ("content", IMMUTABLE),
    ("indicators", ADD_WINS),
    ("issued_at", IMMUTABLE),
    ("modified_at", NEWEST),
    ("source_states", ADD_WINS),
];

const RESPONSE: &Rules = &[
    ("acknowledged", HIGHEST),
    ("advisories", ADD_WINS),
    ("agreement", NEWEST),
    ("answered", HIGHEST),
    ("assessment", NEWEST),
    ("assistance", NEWEST),
    ("assistance_text", NEWEST),
    ("cleared", ADD_WINS),
    ("comments", GROW_ONLY),
    ("contact", NEWEST),
    ("impact", NEWEST),
    ("modified_at", NEWEST),
    ("note", NEWEST),
    ("received_at", LOWEST),
    ("sightings", GROW_ONLY),
];

const CONTACT: &Rules = &[
    ("agency", NEWEST),
    ("chat", REMOVE_WINS),
    ("constituency", PARAGRAPHS),
    ("emails", REMOVE_WINS),
    ("groups", ADD_WINS),
    ("holidays", PARAGRAPHS),
    ("hours", NEWEST),
    ("issued_at", IMMUTABLE),
    ("keys", REMOVE_WINS),
    ("languages", ADD_WINS),
    ("last_verified", HIGHEST),
    ("modified_at", NEWEST),
    ("name", NEWEST),
    ("note", PARAGRAPHS),
    ("party", NEWEST),
    ("phones", REMOVE_WINS),
    ("rfc2350", NEWEST),
    ("role", NEWEST),
    ("security_txt", NEWEST),
    ("shifts", ADD_WINS),
    ("status", HIGHEST),
    ("team", NEWEST),
    ("team_type", NEWEST),
    ("ti_status", NEWEST),
    ("tlp", MONOTONIC),
    ("tlp_clearance", LOWEST),
    ("tz", NEWEST),
    ("valid_from", NEWEST),
    ("valid_until", HIGHEST),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_are_sorted_and_found_by_name() {
        for schema in SectionSchema::ALL {
            let rules = schema.rules();
            assert!(
                rules.is_sorted_by(|a, b| a.0 < b.0),
                "{schema:?} is not sorted"
            );
            for (name, rule) in rules {
                assert_eq!(schema.rule(name), Some(*rule));
            }
            assert_eq!(schema.rule("no_such_field"), None);
        }
    }

    /// The causal graph stores one label and one status for each change, so it can apply these rules to no other field.
    #[test]
    fn causal_rules_are_used_only_for_label_and_status() {
        for (name, rule) in SectionSchema::ALL
            .into_iter()
            .flat_map(SectionSchema::rules)
        {
            assert_eq!(*rule == MONOTONIC, *name == "tlp", "{name}");
            assert!(*rule != ENDING || *name == "status", "{name}");
        }
    }
}
