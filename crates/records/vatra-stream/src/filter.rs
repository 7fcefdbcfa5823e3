//! Record filters for subscriptions and list queries.
//!
//! A filter is a conjunction of `name=value` conditions. Most conditions accept comma-separated alternatives. Query
//! strings and `--filter` use the same syntax.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::str::FromStr;

use serde::Deserialize;
use serde::de::IgnoredAny;
use thiserror::Error;
use vatra_protocol::exercise::Exercise;
use vatra_protocol::text::excerpt;
use vatra_protocol::{Class, MemberCode};
use vatra_schema::area::countries_of;
use vatra_schema::change::RecordKind;
use vatra_schema::enums::{AlertKind, AlertStatus, Sector, Severity, Tlp};
pub use vatra_schema::event::{FILTER_KEYS, FILTER_VALUE_BYTES_MAX};
use vatra_schema::keyword::{Keyword, KeywordCondition};
use vatra_schema::view::{AttentionLevel, Summary};

use crate::Doubt;

/// Maximum number of conditions in one filter.
pub const FILTER_CONDITIONS_MAX: usize = 32;

/// Error returned for an invalid filter condition. [`FilterError::field`] names the condition to correct.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[expect(missing_docs, reason = "the field names are self-explanatory")]
pub enum FilterError {
    /// The name of the condition is not in [`FILTER_KEYS`].
    #[error("unknown filter {field:?}: expected one of {}", FILTER_KEYS.join(", "))]
    UnknownKey {
        /// The unknown name, truncated to 80 characters.
        field: String,
    },
    /// The value is not valid for the condition.
    #[error("invalid value for filter {field}: {reason}")]
    BadValue {
        /// Name of the condition.
        field: &'static str,
        reason: String,
    },
    /// The value is empty or longer than [`FILTER_VALUE_BYTES_MAX`].
    #[error("{field}: the value must be 1 to {FILTER_VALUE_BYTES_MAX} bytes long")]
    BadLength {
        /// Name of the condition.
        field: &'static str,
    },
    /// The filter has more than [`FILTER_CONDITIONS_MAX`] conditions.
    #[error("too many filter conditions: the maximum is {FILTER_CONDITIONS_MAX}")]
    TooMany,
}

impl FilterError {
    /// Returns the name of the invalid condition, if the error concerns a single one.
    #[must_use]
    pub fn field(&self) -> Option<&str> {
        match self {
            FilterError::UnknownKey { field } => Some(field),
            FilterError::BadValue { field, .. } | FilterError::BadLength { field } => Some(field),
            FilterError::TooMany => None,
        }
    }
}

/// A conjunction of conditions on records.
///
/// Exercise records match only if the filter has a `realm` or `exercise` condition that selects them. The empty filter
/// matches all other records, except desk notes, which need a `kind` condition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    conditions: Vec<Condition>,
}

/// Status bit for a record that is active but past its expiry time. No `AlertStatus` value uses this bit.
const EXPIRED: u32 = 1 << 31;

/// A single condition. Each `u32` is a bit set of the accepted enum values, indexed by discriminant.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Condition {
    Severity(u32),
    Sector(u32),
    Owner(Vec<MemberCode>),
    Kind(u32),
    /// Accepted statuses, which may include [`EXPIRED`].
    Status(u32),
    Class(u32),
    Tlp(u32),
    Record(u32),
    /// Substring to search for, in lower case.
    Text(String),
    /// An exact external ID, or a prefix followed by `*`.
    ExternalId(String),
    /// Matches active alerts that at least one of these members has not acknowledged in their current content.
    /// Items of feeds need no acknowledgement unless they are urgent.
    Awaiting(Vec<MemberCode>),
    /// Bit 0 selects real operations and bit 1 selects exercises.
    Realm(u32),
    Exercise(Exercise),
    /// The wanted countries, and [`Keyword::Anywhere`].
    Place(Vec<Keyword>),
    /// See [`Filter::for_constituent`]. No client can name this condition.
    Constituent,
    /// See [`Filter::default_for_mail`]. No client can name this condition.
    DefaultForMail,
}

impl Condition {
    fn needs_view(&self) -> bool {
        matches!(
            self,
            Condition::Exercise(_)
                | Condition::Text(_)
                | Condition::Place(_)
                | Condition::ExternalId(_)
                | Condition::Awaiting(_)
        )
    }

    fn on_keywords(&self) -> Option<KeywordCondition> {
        Some(match self {
            Condition::Place(places) => KeywordCondition::Any(places.clone()),
            Condition::Exercise(exercise) => {
                KeywordCondition::Any(vec![Keyword::Exercise(exercise.clone())])
            }
            Condition::ExternalId(id) => match id.strip_suffix('*') {
                Some(prefix) => KeywordCondition::Prefix(Keyword::ExternalId(prefix.to_owned())),
                None => KeywordCondition::Any(vec![Keyword::ExternalId(id.clone())]),
            },
            Condition::Awaiting(members) => {
                let acknowledgements = members.iter().copied().map(Keyword::AcknowledgedBy);
                KeywordCondition::NotAll(acknowledgements.collect())
            }
            _ => return None,
        })
    }

    /// Returns whether the current view can be used to evaluate this condition for the `earlier` state of the record.
    fn can_use_current_view(&self, earlier: &Summary, now: &Summary) -> bool {
        match self {
            Condition::Awaiting(_) => earlier.ack_hash == now.ack_hash,
            // These fields are immutable.
            Condition::ExternalId(_) | Condition::Exercise(_) => true,
            _ => earlier.text_hash == now.text_hash,
        }
    }

    fn depends_on(&self, fields: Doubt) -> bool {
        match self {
            Condition::Severity(_) => fields.has(Doubt::SEVERITY),
            Condition::Sector(_) => fields.has(Doubt::SECTORS),
            Condition::Status(_) => fields.has(Doubt::STATUS),
            Condition::Class(_) => fields.has(Doubt::CLASS),
            Condition::DefaultForMail => fields.has(Doubt::SEVERITY) || fields.has(Doubt::CLASS),
            Condition::Tlp(_) => fields.has(Doubt::LABEL),
            Condition::Place(_) | Condition::Text(_) => fields.has(Doubt::TEXT),
            Condition::Awaiting(_) => fields.has(Doubt::AWAITING) || fields.has(Doubt::STATUS),
            Condition::Owner(_)
            | Condition::Kind(_)
            | Condition::Record(_)
            | Condition::ExternalId(_)
            | Condition::Realm(_)
            | Condition::Exercise(_)
            | Condition::Constituent => false,
        }
    }

    fn key(&self) -> &'static str {
        match self {
            Condition::Severity(_) => "severity",
            Condition::Sector(_) => "sector",
            Condition::Owner(_) => "owner",
            Condition::Kind(_) => "kind",
            Condition::Status(_) => "status",
            Condition::Class(_) => "class",
            Condition::Tlp(_) => "tlp",
            Condition::Record(_) => "record",
            Condition::Text(_) => "text",
            Condition::Place(_) => "place",
            Condition::ExternalId(_) => "external_id",
            Condition::Awaiting(_) => "awaiting",
            Condition::Realm(_) => "realm",
            Condition::Exercise(_) => "exercise",
            Condition::Constituent => "constituent",
            Condition::DefaultForMail => "mail",
        }
    }
}

impl Filter {
    /// Returns whether `name` is the name of a supported condition.
    #[must_use]
    pub fn is_key(name: &str) -> bool {
        FILTER_KEYS.contains(&name)
    }

    /// Parses a filter from name-value pairs, such as the parameters of a query string.
    ///
    /// # Errors
    /// Returns the error for the first invalid condition.
    pub fn parse<'a>(
        pairs: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Result<Filter, FilterError> {
        let mut filter = Filter::default();
        for (name, value) in pairs {
            filter.add(name, value)?;
        }
        Ok(filter)
    }

    /// Adds conditions written as `name=value`.
    ///
    /// # Errors
    /// Returns the error for the first invalid condition.
    pub fn with(mut self, conditions: &[String]) -> Result<Filter, FilterError> {
        for condition in conditions {
            let (name, value) = condition.split_once('=').unwrap_or((condition, ""));
            self.add(name, value)?;
        }
        Ok(self)
    }

    /// Adds one condition.
    ///
    /// # Errors
    /// Fails if the condition is invalid or the filter is full. The filter is then unchanged.
    pub fn add(&mut self, name: &str, value: &str) -> Result<(), FilterError> {
        let Some(field) = FILTER_KEYS.into_iter().find(|key| *key == name) else {
            return Err(FilterError::UnknownKey {
                field: excerpt(name),
            });
        };
        if value.is_empty() || value.len() > FILTER_VALUE_BYTES_MAX {
            return Err(FilterError::BadLength { field });
        }
        if self.conditions.len() == FILTER_CONDITIONS_MAX {
            return Err(FilterError::TooMany);
        }

        self.conditions.push(parse_condition(field, value)?);
        Ok(())
    }

    /// Restricts the filter to [open alerts](Summary::is_open_alert). A subscription with the result omits responses, and
    /// delivers each view as [`for_constituent`](vatra_schema::view::for_constituent) reduces it.
    #[must_use]
    pub fn for_constituent(mut self) -> Filter {
        self.conditions.push(Condition::Constituent);
        self
    }

    /// Returns the filter of an e-mail sink that has none of its own: flash alerts, and the severe and extreme ones that
    /// demand attention.
    #[must_use]
    pub fn default_for_mail() -> Filter {
        Filter {
            conditions: vec![Condition::DefaultForMail],
        }
    }

    /// Returns the name of a condition that would let a constituent test for acknowledgements or comments.
    #[must_use]
    pub fn internal_condition(&self) -> Option<&'static str> {
        ["awaiting", "text"].into_iter().find(|name| self.has(name))
    }

    pub(crate) fn is_for_constituent(&self) -> bool {
        self.conditions.contains(&Condition::Constituent)
    }

    /// Returns whether the filter has no conditions.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.conditions.is_empty()
    }

    /// Returns whether the filter has a condition called `name`. A `min_severity` condition counts as `severity`.
    #[must_use]
    pub fn has(&self, name: &str) -> bool {
        self.conditions
            .iter()
            .any(|condition| condition.key() == name)
    }

    /// Returns whether the `owner` conditions accept the records of `owner`.
    #[must_use]
    pub fn accepts_owner(&self, owner: MemberCode) -> bool {
        !self
            .conditions
            .iter()
            .any(|it| matches!(it, Condition::Owner(members) if !members.contains(&owner)))
    }

    /// Returns the strictest label that the `tlp` conditions accept, or TLP:CLEAR if they accept none.
    #[must_use]
    pub fn strictest_label(&self) -> Tlp {
        let is_accepted = |tlp: &Tlp| {
            !self
                .conditions
                .iter()
                .any(|it| matches!(it, Condition::Tlp(accepted) if accepted & bit(*tlp as u8) == 0))
        };
        Tlp::ALL
            .iter()
            .copied()
            .filter(is_accepted)
            .max()
            .unwrap_or(Tlp::Clear)
    }

    /// Returns whether [`Filter::matches_view`] must be checked in addition to [`Filter::matches_summary`].
    #[must_use]
    pub fn needs_view(&self) -> bool {
        self.conditions.iter().any(Condition::needs_view)
    }

    /// Returns the name of the first condition that needs the view, if there is one.
    #[must_use]
    pub fn first_that_needs_view(&self) -> Option<&'static str> {
        self.conditions
            .iter()
            .find(|condition| condition.needs_view())
            .map(Condition::key)
    }

    /// Returns the conditions with which an index decides [`Filter::matches_view`] for an alert, except for `text`.
    #[must_use]
    pub fn keyword_conditions(&self) -> Vec<KeywordCondition> {
        let conditions = self.conditions.iter();
        conditions.filter_map(Condition::on_keywords).collect()
    }

    /// Removes the `text` conditions and returns their values in lower case, for a caller that uses a search index.
    pub fn take_text(&mut self) -> Vec<String> {
        let texts = self
            .conditions
            .extract_if(.., |condition| matches!(condition, Condition::Text(_)));
        texts
            .filter_map(|condition| {
                if let Condition::Text(text) = condition {
                    Some(text)
                } else {
                    None
                }
            })
            .collect()
    }

    /// Returns whether a record meets the conditions that can be evaluated on its summary.
    #[must_use]
    pub fn matches_summary(&self, summary: &Summary) -> bool {
        self.summary_meets(summary, |_| true)
    }

    /// Returns whether the filter selects the realm of a record: real operations or exercises.
    #[must_use]
    pub fn matches_realm(&self, summary: &Summary) -> bool {
        self.summary_meets(summary, |it| {
            matches!(it, Condition::Realm(_) | Condition::Exercise(_))
        })
    }

    /// Returns whether a record meets the conditions on fields that never change. Without a `view`, those that need one
    /// count as met.
    pub(crate) fn can_ever_match(&self, summary: &Summary, view: Option<&[u8]>) -> bool {
        let is_fixed = |condition: &Condition| {
            let needs_alert = matches!(
                condition,
                Condition::Severity(_)
                    | Condition::Class(_)
                    | Condition::Awaiting(_)
                    | Condition::DefaultForMail
            );
            !condition.depends_on(Doubt::ALL)
                || (needs_alert && summary.record_kind != RecordKind::Alert)
        };
        self.summary_meets(summary, is_fixed)
            && view.is_none_or(|view| self.matches_selected_conditions(view, is_fixed))
    }

    /// Returns whether a record fails a condition on one of the fields in `doubt`. Without a `view`, those that need one
    /// count as failed.
    pub(crate) fn may_fail_on(&self, doubt: Doubt, summary: &Summary, view: Option<&[u8]>) -> bool {
        let is_affected = |condition: &Condition| condition.depends_on(doubt);
        if !self.summary_meets(summary, is_affected) {
            return true;
        }

        let Some(view) = view else {
            let mut conditions = self.conditions.iter();
            return conditions.any(|condition| condition.needs_view() && is_affected(condition));
        };
        !self.matches_selected_conditions(view, is_affected)
    }

    fn summary_meets(&self, summary: &Summary, is_selected: impl Fn(&Condition) -> bool) -> bool {
        if summary.is_exercise && !self.has("realm") && !self.has("exercise") {
            return false;
        }

        if summary.is_note() && !self.has("kind") {
            return false;
        }

        let is_alert = summary.record_kind == RecordKind::Alert;
        let mut selected = self.conditions.iter().filter(|it| is_selected(it));
        selected.all(|condition| match condition {
            Condition::Severity(accepted) => {
                is_alert && accepted & bit(summary.severity as u8) != 0
            }
            Condition::Realm(accepted) => accepted & bit(summary.is_exercise.into()) != 0,
            Condition::Exercise(_) => summary.is_exercise,
            Condition::Constituent => summary.is_open_alert(),
            Condition::DefaultForMail => {
                let is_announced = summary.attention != AttentionLevel::None;
                summary.class == Some(Class::Flash)
                    || (is_announced && summary.severity >= Severity::Severe)
            }
            Condition::Sector(accepted) => accepted & summary.sectors != 0,
            Condition::Owner(members) => members.contains(&summary.owner),
            Condition::Kind(accepted) => summary
                .alert_kind
                .is_some_and(|kind| accepted & bit(kind as u8) != 0),
            Condition::Status(accepted) if summary.is_expired => accepted & EXPIRED != 0,
            Condition::Status(accepted) => accepted & bit(summary.status as u8) != 0,
            Condition::Tlp(accepted) => accepted & bit(summary.tlp as u8) != 0,
            Condition::Record(accepted) => accepted & bit(summary.record_kind as u8) != 0,
            Condition::Class(accepted) => summary
                .class
                .is_some_and(|class| accepted & bit(class as u8) != 0),
            Condition::Place(_) | Condition::Text(_) | Condition::ExternalId(_) => true,
            Condition::Awaiting(_) => {
                is_alert
                    && summary.status == AlertStatus::Active
                    && !summary.is_expired
                    && !summary.is_feed_item()
            }
        })
    }

    /// Returns whether a record meets the conditions that need its JSON view: exercise, text, external ID and
    /// acknowledgements.
    ///
    /// If the filter has such a condition, an invalid view never matches.
    #[must_use]
    pub fn matches_view(&self, view: &[u8]) -> bool {
        self.matches_selected_conditions(view, |_| true)
    }

    /// Evaluates the conditions that need the view and for which `is_selected` returns `true`.
    fn matches_selected_conditions(
        &self,
        view: &[u8],
        is_selected: impl Fn(&Condition) -> bool,
    ) -> bool {
        let mut selected = self
            .conditions
            .iter()
            .filter(|condition| condition.needs_view() && is_selected(condition))
            .peekable();
        if selected.peek().is_none() {
            return true;
        }
        let Ok(fields) = serde_json::from_slice::<ViewFields<'_>>(view) else {
            return false;
        };

        selected.all(|condition| match condition {
            Condition::Exercise(wanted) => fields.exercise.as_ref() == Some(wanted),
            Condition::Place(wanted) => fields.places().iter().any(|place| wanted.contains(place)),
            Condition::Text(wanted) => fields.contains_text(wanted),
            Condition::ExternalId(wanted) => fields.has_external_id(wanted),
            Condition::Awaiting(members) => members
                .iter()
                .any(|member| !fields.is_acknowledged_by(member)),
            _ => true,
        })
    }

    /// Returns whether a record meets all conditions.
    #[must_use]
    pub fn matches(&self, summary: &Summary, view: &[u8]) -> bool {
        self.matches_summary(summary) && self.matches_view(view)
    }

    /// Returns whether a record may have matched in its `earlier` state, given its current summary and view.
    ///
    /// Earlier views are not retained, so a condition on view fields that have changed since is assumed to have been
    /// met.
    #[must_use]
    pub fn may_have_matched(&self, earlier: &Summary, now: &Summary, view: &[u8]) -> bool {
        self.matches_summary(earlier)
            && self.matches_selected_conditions(view, |condition| {
                condition.can_use_current_view(earlier, now)
            })
    }
}

/// The fields of a view that are deserialised only for filters that need them.
#[derive(Deserialize)]
struct ViewFields<'a> {
    exercise: Option<Exercise>,
    #[serde(borrow)]
    external_id: Option<Cow<'a, str>>,
    #[serde(borrow)]
    title: Option<Cow<'a, str>>,
    #[serde(borrow)]
    body: Option<Cow<'a, str>>,
    #[serde(borrow)]
    instruction: Option<Cow<'a, str>>,
    #[serde(borrow)]
    name: Option<Cow<'a, str>>,
    #[serde(borrow)]
    agency: Option<Cow<'a, str>>,
    #[serde(borrow)]
    team: Option<Cow<'a, str>>,
    role: Option<String>,
    #[serde(borrow)]
    note: Option<Cow<'a, str>>,
    #[serde(borrow, default)]
    vulnerabilities: Vec<Cow<'a, str>>,
    #[serde(default)]
    responses: BTreeMap<MemberCode, ResponseFields>,
    #[serde(default)]
    countries: Vec<String>,
    #[serde(default)]
    areas: Vec<AreaFields>,
}

#[derive(Deserialize)]
struct AreaFields {
    #[serde(default)]
    codes: Vec<String>,
    #[serde(default)]
    geocodes: BTreeMap<String, Vec<String>>,
}

/// The fields of a member's response that show whether its acknowledgement is current.
#[derive(Deserialize)]
struct ResponseFields {
    acknowledged: Option<IgnoredAny>,
    #[serde(default)]
    outdated: bool,
}

impl ViewFields<'_> {
    fn places(&self) -> Vec<Keyword> {
        let areas = self.areas.iter();
        let areas = Vec::from_iter(areas.map(|area| countries_of(&area.codes, &area.geocodes)));
        Keyword::of_places(&self.countries, &areas)
    }

    fn has_external_id(&self, wanted: &str) -> bool {
        self.external_id
            .as_deref()
            .is_some_and(|id| match wanted.strip_suffix('*') {
                Some(prefix) => id.starts_with(prefix),
                None => id == wanted,
            })
    }

    fn is_acknowledged_by(&self, member: &MemberCode) -> bool {
        self.responses
            .get(member)
            .is_some_and(|response| response.acknowledged.is_some() && !response.outdated)
    }

    fn contains_text(&self, wanted: &str) -> bool {
        let single = [
            &self.title,
            &self.body,
            &self.instruction,
            &self.name,
            &self.agency,
            &self.team,
            &self.external_id,
        ];

        let texts = single
            .into_iter()
            .flatten()
            .chain(&self.note)
            .chain(&self.vulnerabilities);
        texts
            .into_iter()
            .any(|text| text.to_lowercase().contains(wanted))
            || self
                .role
                .as_ref()
                .is_some_and(|role| role.contains(&wanted.replace(' ', "-")))
    }
}

fn parse_condition(field: &'static str, value: &str) -> Result<Condition, FilterError> {
    Ok(match field {
        "severity" => {
            Condition::Severity(parse_bit_set::<Severity>(field, value, |word| word as u8)?)
        }
        "min_severity" => {
            let minimum: Severity = parse_value(field, value)?;
            let wanted = Severity::ALL
                .iter()
                .filter(|severity| **severity >= minimum);
            Condition::Severity(wanted.fold(0, |bits, severity| bits | bit(*severity as u8)))
        }
        "sector" => Condition::Sector(parse_bit_set::<Sector>(field, value, |word| word as u8)?),
        "owner" => Condition::Owner(parse_members(field, value)?),
        "awaiting" => Condition::Awaiting(parse_members(field, value)?),
        "place" => {
            let mut places = vec![Keyword::Anywhere];
            for country in value.split(',') {
                places.push(Keyword::Place(parse_place(country)?));
            }
            Condition::Place(places)
        }
        "external_id" => Condition::ExternalId(value.to_owned()),
        "kind" => Condition::Kind(parse_bit_set::<AlertKind>(field, value, |word| word as u8)?),
        "status" => Condition::Status(parse_statuses(value)?),
        "class" => Condition::Class(parse_bit_set::<Class>(field, value, |word| word as u8)?),
        "tlp" => Condition::Tlp(parse_bit_set::<Tlp>(field, value, |word| word as u8)?),
        "record" => Condition::Record(parse_two_valued(
            field,
            value,
            [
                ("alert", RecordKind::Alert as u8),
                ("contact", RecordKind::Contact as u8),
            ],
        )?),
        "realm" => Condition::Realm(parse_two_valued(
            field,
            value,
            [("ops", 0), ("exercise", 1)],
        )?),
        "exercise" => Condition::Exercise(Exercise::from_name(value).map_err(|error| {
            FilterError::BadValue {
                field,
                reason: error.remedy,
            }
        })?),
        _ => Condition::Text(value.to_lowercase()),
    })
}

/// Parses a country code. Subdivisions are refused: they nest, so their codes do not show whether two of them overlap.
fn parse_place(text: &str) -> Result<String, FilterError> {
    if text.len() == 2 && text.bytes().all(|byte| byte.is_ascii_uppercase()) {
        return Ok(text.to_owned());
    }

    Err(FilterError::BadValue {
        field: "place",
        reason: format!("must be a country code such as UA, not {:?}", excerpt(text)),
    })
}

fn parse_members(field: &'static str, value: &str) -> Result<Vec<MemberCode>, FilterError> {
    value
        .split(',')
        .map(|item| parse_value(field, item))
        .collect()
}

/// Parses a list of statuses into a bit set.
///
/// `left` is an alias of `cancelled`, the summary status of a contact that has left. An expired record matches only
/// `expired`, not `active`.
fn parse_statuses(value: &str) -> Result<u32, FilterError> {
    value.split(',').try_fold(0, |bits, item| match item {
        "left" => Ok(bits | bit(AlertStatus::Cancelled as u8)),
        "expired" => Ok(bits | EXPIRED),
        item => match item.parse::<AlertStatus>() {
            Ok(status) => Ok(bits | bit(status as u8)),
            Err(error) => Err(FilterError::BadValue {
                field: "status",
                reason: format!("{error}; \"expired\" and, for contacts, \"left\" are also valid"),
            }),
        },
    })
}

fn parse_two_valued(
    field: &'static str,
    value: &str,
    choices: [(&str, u8); 2],
) -> Result<u32, FilterError> {
    value.split(',').try_fold(0, |bits, item| {
        match choices.iter().find(|(word, _)| *word == item) {
            Some((_, number)) => Ok(bits | bit(*number)),
            None => Err(FilterError::BadValue {
                field,
                reason: format!(
                    "must be one of {}, {}, not {:?}",
                    choices[0].0,
                    choices[1].0,
                    excerpt(item)
                ),
            }),
        }
    })
}

/// Parses a comma-separated list of enum values into a bit set.
fn parse_bit_set<W>(
    field: &'static str,
    value: &str,
    number: impl Fn(W) -> u8,
) -> Result<u32, FilterError>
where
    W: FromStr,
    W::Err: Display,
{
    value.split(',').try_fold(0, |bits, item| {
        Ok(bits | bit(number(parse_value(field, item)?)))
    })
}

fn parse_value<W>(field: &'static str, text: &str) -> Result<W, FilterError>
where
    W: FromStr,
    W::Err: Display,
{
    text.parse().map_err(|error: W::Err| FilterError::BadValue {
        field,
        reason: error.to_string(),
    })
}

fn bit(number: u8) -> u32 {
    debug_assert!(number < 32, "a filterable enum has at most 32 values");
    1 << number
}

#[cfg(test)]
mod tests;
