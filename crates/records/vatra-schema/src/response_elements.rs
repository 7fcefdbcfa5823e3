//! Structured values of a member's response to an alert.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;
use vatra_protocol::FieldError;
use vatra_protocol::ids::MemberCode;
use vatra_protocol::time::WallMs;

use crate::alert_elements::{Element, Keyed, check_time_order};
use crate::check::{self, CheckResult};
use crate::enums::{Outlook, Sector, Severity, SightingKind, Tlp};
use crate::fields::{ELEMENTS_MAX, NOTE_BYTES_MAX, PATTERN_BYTES_MAX, SIGHTING_COUNT_MAX};
use crate::string_schemas::{Id, Language, Line, Note, Text, Url};

/// Formats the author of a comment, acknowledgement or claim: `desk`, or `desk as "Olena"` if a client supplied the name.
///
/// The credential comes first, so that no supplied name can push it out of view or imitate it.
#[must_use]
pub fn attribution(by: &str, credential: Option<&str>) -> String {
    match credential {
        Some(credential) => format!("{credential} as \"{by}\""),
        None => by.to_owned(),
    }
}

/// Confirmation that a person has taken note of an alert. Delivery to nodes is tracked separately.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Acknowledgement {
    /// Person or desk that acknowledged the alert.
    #[schemars(with = "Line")]
    pub by: String,
    /// Token or signed-in person that supplied `by`. Absent if `by` is the name of that credential.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Line")]
    pub credential: Option<String>,
    /// Time of the acknowledgement.
    pub at: WallMs,
}

impl Element for Acknowledgement {
    const FIELDS: &'static [&'static str] = &["by", "credential", "at"];

    fn check(&self) -> CheckResult {
        check::line("by", &self.by)?;
        check::optional(&self.credential, |text| check::line("credential", text))
    }
}

/// The version of an alert that a member responded to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Answered {
    /// Severity of the alert at that time.
    pub severity: Severity,
    /// Version tag of the alert at that time, as in its `ETag`.
    pub version: String,
    /// Number of material edits of the alert at that time.
    pub revision: u32,
    /// Hash of its title, body, instruction, areas and countries at that time.
    pub content: String,
    /// Whether it was urgent at that time.
    pub urgent: bool,
}

impl Element for Answered {
    const FIELDS: &'static [&'static str] =
        &["severity", "version", "revision", "content", "urgent"];

    /// A higher severity also raises the revision, so the response still becomes outdated.
    fn stand_in(unreadable: &str) -> Option<(&'static str, Json)> {
        (unreadable == "severity").then(|| ("severity", Severity::Extreme.as_str().into()))
    }

    fn check(&self) -> CheckResult {
        check::hexadecimal("version", &self.version, 16)
    }
}

/// A comment on an alert.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Comment {
    /// Identifier of 16 hexadecimal digits, unique within the member's response.
    pub id: String,
    /// Lamport timestamp: one more than the highest number among the comments that the author's node had.
    pub number: u32,
    /// Time by the clock of the author's node.
    pub at: WallMs,
    /// Person or desk that wrote the comment.
    #[schemars(with = "Line")]
    pub by: String,
    /// Token or signed-in person that supplied `by`. Absent if `by` is the name of that credential.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Line")]
    pub credential: Option<String>,
    /// Member that is asked to respond.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<MemberCode>,
    /// The comment, in Markdown.
    #[schemars(with = "Note")]
    pub text: String,
}

impl Element for Comment {
    const FIELDS: &'static [&'static str] =
        &["id", "number", "at", "by", "credential", "to", "text"];
    const ESSENTIAL: &'static [&'static str] = &["id", "number", "at", "by", "credential", "text"];

    fn check(&self) -> CheckResult {
        check::hexadecimal("id", &self.id, 16)?;
        check::line("by", &self.by)?;
        check::optional(&self.credential, |text| check::line("credential", text))?;
        check::text("text", &self.text, NOTE_BYTES_MAX)
    }
}

impl Keyed for Comment {
    fn key(&self) -> String {
        self.id.clone()
    }
}

/// Impact of an event on a member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Impact {
    /// Affected sectors.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = Sector::ALL.len()))]
    pub sectors: Vec<Sector>,
    /// Expected trend.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Outlook")]
    pub outlook: Option<Outlook>,
    /// Description of the impact.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Note")]
    pub text: Option<String>,
}

impl Element for Impact {
    const FIELDS: &'static [&'static str] = &["sectors", "outlook", "text"];
    const ESSENTIAL: &'static [&'static str] = &[];

    fn check(&self) -> CheckResult {
        check::count("sectors", self.sectors.len(), Sector::ALL.len())?;
        check::optional(&self.text, |text| check::text("text", text, NOTE_BYTES_MAX))
    }
}

/// A national advisory about the alert.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Advisory {
    /// Language of the advisory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Language")]
    pub lang: Option<String>,
    /// Title of the advisory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Line")]
    pub title: Option<String>,
    /// URL of the advisory.
    #[schemars(with = "Url")]
    pub url: String,
    /// Time of publication.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "WallMs")]
    pub published: Option<WallMs>,
}

impl Element for Advisory {
    const FIELDS: &'static [&'static str] = &["lang", "title", "url", "published"];
    const ESSENTIAL: &'static [&'static str] = &["url"];

    fn check(&self) -> CheckResult {
        check::optional(&self.lang, |text| check::language("lang", text))?;
        check::optional(&self.title, |text| check::line("title", text))?;
        check::url("url", &self.url)
    }
}

impl Keyed for Advisory {
    fn key(&self) -> String {
        self.url.clone()
    }
}

/// An observation related to an alert. Sightings are immutable: to correct one, add another that `replaces` it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Sighting {
    /// Identifier, unique within the member's response. A sighting that is repeated with the same id counts once.
    #[schemars(with = "Id")]
    pub id: String,
    /// Indicator or record that was observed. Defaults to the alert itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Id")]
    pub of: Option<String>,
    /// Result of the observation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "SightingKind")]
    pub kind: Option<SightingKind>,
    /// Time of the first observation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "WallMs")]
    pub first_seen: Option<WallMs>,
    /// Time of the last observation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "WallMs")]
    pub last_seen: Option<WallMs>,
    /// Number of observations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u64", range(max = SIGHTING_COUNT_MAX))]
    pub count: Option<u64>,
    /// Organisation, country or sector where it was observed. May be withheld.
    #[serde(default, rename = "where", skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Line")]
    pub location: Option<String>,
    /// Sensor or other source of the observation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Line")]
    pub source: Option<String>,
    /// The values that a false positive is about. The node sets them from the indicator `of`, so that the report keeps its
    /// meaning if the indicator is changed or removed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "Vec<Text<PATTERN_BYTES_MAX>>", length(max = ELEMENTS_MAX))]
    pub values: Vec<String>,
    /// Clearance of the author of a false positive, which the node sets. The report does not affect stricter alerts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Tlp")]
    pub clearance: Option<Tlp>,
    /// Identifier of the sighting that this one corrects.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Id")]
    pub replaces: Option<String>,
}

impl Sighting {
    /// Returns whether the sighting reports malicious activity, as opposed to its absence or a false positive.
    #[must_use]
    pub fn is_positive(&self) -> bool {
        !matches!(
            self.kind,
            Some(SightingKind::NotSeen | SightingKind::FalsePositive)
        ) && self.count != Some(0)
    }

    /// Returns whether this is `known` again. The fields that the node sets may differ: the indicator may have changed
    /// since, and another client may be sending it.
    pub(crate) fn repeats(&self, known: &Sighting) -> bool {
        self.id == known.id
            && *known
                == Sighting {
                    values: known.values.clone(),
                    clearance: known.clearance,
                    ..self.clone()
                }
    }
}

impl Element for Sighting {
    const FIELDS: &'static [&'static str] = &[
        "id",
        "of",
        "kind",
        "first_seen",
        "last_seen",
        "count",
        "where",
        "source",
        "values",
        "clearance",
        "replaces",
    ];
    const ESSENTIAL: &'static [&'static str] = &["id", "of", "values", "replaces"];

    /// A false positive lifts blocks, so an unknown clearance counts as the lowest.
    fn stand_in(unreadable: &str) -> Option<(&'static str, Json)> {
        (unreadable == "clearance").then(|| ("clearance", Tlp::Clear.as_str().into()))
    }

    fn check(&self) -> CheckResult {
        check::id("id", &self.id)?;
        check::optional(&self.of, |text| check::id("of", text))?;
        check::optional(&self.location, |text| check::line("where", text))?;
        check::optional(&self.source, |text| check::line("source", text))?;
        check::optional(&self.replaces, |text| check::id("replaces", text))?;
        check::each_up_to("values", &self.values, ELEMENTS_MAX, |value| {
            check::text("", value, PATTERN_BYTES_MAX)
        })?;
        if let Some(count) = &self.count {
            check::number("count", count, &0, &SIGHTING_COUNT_MAX)?;
        }

        if self.kind == Some(SightingKind::NotSeen) && self.count.is_some_and(|count| count > 0) {
            return Err(FieldError::new(
                "count",
                "must be 0 when kind is not-seen",
                "set it to 0 or omit it",
            ));
        }

        check_time_order("last_seen", self.first_seen, self.last_seen)
    }
}

impl Keyed for Sighting {
    fn key(&self) -> String {
        self.id.clone()
    }
}
