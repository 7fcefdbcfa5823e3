//! What a subscriber or a reader of a list wants to see.
//!
//! A filter is a list of conditions that must all hold; each is one `name=value` with alternatives separated by
//! commas. The same text works in a query string and behind `--filter`.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::str::FromStr;

use serde::Deserialize;
use serde::de::IgnoredAny;
use thiserror::Error;
use vatra_model::change::RecordKind;
use vatra_model::exercise::Exercise;
use vatra_model::schema::enums::{AlertKind, AlertStatus, Sector, Severity, Tlp};
use vatra_model::view::Summary;
use vatra_model::{Class, MemberCode};

/// Names of the conditions.
pub const FILTER_KEYS: [&str; 14] = [
    "severity",
    "min_severity",
    "sector",
    "owner",
    "kind",
    "status",
    "class",
    "tlp",
    "record",
    "text",
    "external_id",
    "awaiting",
    "realm",
    "exercise",
];
/// Most conditions of one filter.
pub const FILTER_CONDITIONS_MAX: usize = 32;
/// Longest value of one condition, in bytes.
pub const FILTER_VALUE_BYTES_MAX: usize = 512;

/// A filter cannot be read. Nothing was subscribed; correct the named field.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[expect(missing_docs, reason = "the field names are self-explanatory")]
pub enum FilterError {
    /// No condition has this name.
    #[error("unknown filter {field:?}: expected one of {}", FILTER_KEYS.join(", "))]
    UnknownKey {
        /// The name found, cut to 80 characters.
        field: String,
    },
    /// The value is not one of the condition's values.
    #[error("{field}: {reason}")]
    BadValue {
        /// The condition.
        field: &'static str,
        reason: String,
    },
    /// The value is empty or too long.
    #[error("{field}: the value must be 1 to {FILTER_VALUE_BYTES_MAX} bytes long")]
    BadLength {
        /// The condition.
        field: &'static str,
    },
    /// There are too many conditions.
    #[error("too many filter conditions: the maximum is {FILTER_CONDITIONS_MAX}")]
    TooMany,
}

impl FilterError {
    /// The field at fault.
    #[must_use]
    pub fn field(&self) -> Option<&str> {
        match self {
            FilterError::UnknownKey { field } => Some(field),
            FilterError::BadValue { field, .. } | FilterError::BadLength { field } => Some(field),
            FilterError::TooMany => None,
        }
    }
}

/// Conditions that must all hold; the empty filter passes all that is real. Exercises pass only where `realm` or `exercise`
/// asks for them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    conditions: Vec<Condition>,
}

/// The bit of a record whose time has passed although it is active: no word's.
const EXPIRED: u32 = 1 << 31;

/// One condition; numbers are bit sets of words.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Condition {
    Severity(u32),
    Sector(u32),
    Owner(Vec<MemberCode>),
    Kind(u32),
    /// With [`EXPIRED`] beside the words.
    Status(u32),
    Class(u32),
    Tlp(u32),
    Record(u32),
    /// In lower case.
    Text(String),
    /// The whole id, or what it begins with when it ends with `*`.
    ExternalId(String),
    /// Alerts in force that one of these members has not acknowledged as grave as they are now.
    Awaiting(Vec<MemberCode>),
    /// Bit 0 for operations, bit 1 for exercises.
    Realm(u32),
    Exercise(Exercise),
}

impl Condition {
    fn needs_view(&self) -> bool {
        matches!(
            self,
            Condition::Class(_)
                | Condition::Exercise(_)
                | Condition::Text(_)
                | Condition::ExternalId(_)
                | Condition::Awaiting(_)
        )
    }

    /// Whether what it looks at in the view was the same earlier.
    fn can_use_current_view(&self, earlier: &Summary, now: &Summary) -> bool {
        match self {
            Condition::Awaiting(_) => earlier.ack_hash == now.ack_hash,
            // It never changes.
            Condition::ExternalId(_) | Condition::Exercise(_) => true,
            // The summary of each time says it.
            Condition::Class(_) => false,
            _ => earlier.text_hash == now.text_hash,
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
            Condition::ExternalId(_) => "external_id",
            Condition::Awaiting(_) => "awaiting",
            Condition::Realm(_) => "realm",
            Condition::Exercise(_) => "exercise",
        }
    }
}

impl Filter {
    /// Whether a name is that of a condition.
    #[must_use]
    pub fn is_key(name: &str) -> bool {
        FILTER_KEYS.contains(&name)
    }

    /// Reads conditions, such as the parameters of a query string.
    ///
    /// # Errors
    /// The first condition that cannot be read.
    pub fn parse<'a>(pairs: impl IntoIterator<Item = (&'a str, &'a str)>) -> Result<Filter, FilterError> {
        let mut filter = Filter::default();
        for (name, value) in pairs {
            filter.add(name, value)?;
        }
        Ok(filter)
    }

    /// Adds conditions that are written `name=value`.
    ///
    /// # Errors
    /// The first that cannot be read.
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
    /// The condition cannot be read; the filter is unchanged.
    pub fn add(&mut self, name: &str, value: &str) -> Result<(), FilterError> {
        let Some(field) = FILTER_KEYS.into_iter().find(|key| *key == name) else {
            return Err(FilterError::UnknownKey { field: name.chars().take(80).collect() });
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

    /// Whether everything passes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.conditions.is_empty()
    }

    /// Whether there is a condition of this name; `min_severity` is one on `severity`.
    #[must_use]
    pub fn has(&self, name: &str) -> bool {
        self.conditions.iter().any(|condition| condition.key() == name)
    }

    /// Whether [`Filter::matches_view`] has to be asked too.
    #[must_use]
    pub fn needs_view(&self) -> bool {
        self.conditions.iter().any(Condition::needs_view)
    }

    /// Whether a record passes as far as its summary tells.
    #[must_use]
    pub fn matches_summary(&self, summary: &Summary) -> bool {
        if summary.is_exercise && !self.has("realm") && !self.has("exercise") {
            return false;
        }
        let is_alert = summary.record_kind == RecordKind::Alert;
        self.conditions.iter().all(|condition| match condition {
            Condition::Severity(accepted) => is_alert && accepted & bit(summary.severity as u8) != 0,
            Condition::Realm(accepted) => accepted & bit(summary.is_exercise.into()) != 0,
            Condition::Exercise(_) => summary.is_exercise,
            Condition::Sector(accepted) => accepted & summary.sectors != 0,
            Condition::Owner(members) => members.contains(&summary.owner),
            Condition::Kind(accepted) => summary.alert_kind.is_some_and(|kind| accepted & bit(kind as u8) != 0),
            Condition::Status(accepted) if summary.is_expired => accepted & EXPIRED != 0,
            Condition::Status(accepted) => accepted & bit(summary.status as u8) != 0,
            Condition::Tlp(accepted) => accepted & bit(summary.tlp as u8) != 0,
            Condition::Record(accepted) => accepted & bit(summary.record_kind as u8) != 0,
            Condition::Class(accepted) => summary.class.is_some_and(|class| accepted & bit(class as u8) != 0),
            Condition::Text(_) | Condition::ExternalId(_) => true,
            Condition::Awaiting(_) => is_alert && summary.status == AlertStatus::Active && !summary.is_expired,
        })
    }

    /// Whether a record passes as far as only its view tells: class, texts, ids and answers. Bytes that are no view pass
    /// nothing.
    #[must_use]
    pub fn matches_view(&self, view: &[u8]) -> bool {
        self.matches_selected_conditions(view, |_| true)
    }

    /// The same for some of the conditions.
    fn matches_selected_conditions(&self, view: &[u8], is_selected: impl Fn(&Condition) -> bool) -> bool {
        let mut selected =
            self.conditions.iter().filter(|condition| condition.needs_view() && is_selected(condition)).peekable();
        if selected.peek().is_none() {
            return true;
        }
        let Ok(fields) = serde_json::from_slice::<ViewFields<'_>>(view) else { return false };
        selected.all(|condition| match condition {
            Condition::Class(accepted) => fields.class.is_some_and(|class| accepted & bit(class as u8) != 0),
            Condition::Exercise(wanted) => fields.exercise.as_ref() == Some(wanted),
            Condition::Text(wanted) => fields.contains_text(wanted),
            Condition::ExternalId(wanted) => fields.has_external_id(wanted),
            Condition::Awaiting(members) => members.iter().any(|member| !fields.is_acknowledged_by(member)),
            _ => true,
        })
    }

    /// Whether a record passes.
    #[must_use]
    pub fn matches(&self, summary: &Summary, view: &[u8]) -> bool {
        self.matches_summary(summary) && self.matches_view(view)
    }

    /// Whether a record passed at an earlier time, while this is its view now. What stood in the view then is not kept: a
    /// condition on what has changed there counts as having held.
    #[must_use]
    pub fn may_have_matched(&self, earlier: &Summary, now: &Summary, view: &[u8]) -> bool {
        self.matches_summary(earlier)
            && self.matches_selected_conditions(view, |condition| condition.can_use_current_view(earlier, now))
    }
}

/// The parts of a view that only some filters look at.
#[derive(Deserialize)]
struct ViewFields<'a> {
    exercise: Option<Exercise>,
    class: Option<Class>,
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
    #[serde(borrow, default)]
    vulnerabilities: Vec<Cow<'a, str>>,
    #[serde(default)]
    responses: BTreeMap<MemberCode, ResponseFields>,
}

/// Of a member's answer, whether it took note of the alert as it is.
#[derive(Deserialize)]
struct ResponseFields {
    acknowledged: Option<IgnoredAny>,
    #[serde(default)]
    outdated: bool,
}

impl ViewFields<'_> {
    fn has_external_id(&self, wanted: &str) -> bool {
        self.external_id.as_deref().is_some_and(|id| match wanted.strip_suffix('*') {
            Some(prefix) => id.starts_with(prefix),
            None => id == wanted,
        })
    }

    fn is_acknowledged_by(&self, member: &MemberCode) -> bool {
        self.responses.get(member).is_some_and(|response| response.acknowledged.is_some() && !response.outdated)
    }

    fn contains_text(&self, wanted: &str) -> bool {
        let single =
            [&self.title, &self.body, &self.instruction, &self.name, &self.agency, &self.team, &self.external_id];
        let texts = single.into_iter().flatten().chain(&self.vulnerabilities);
        texts.into_iter().any(|text| text.to_lowercase().contains(wanted))
    }
}

fn parse_condition(field: &'static str, value: &str) -> Result<Condition, FilterError> {
    Ok(match field {
        "severity" => Condition::Severity(parse_bit_set::<Severity>(field, value, |word| word as u8)?),
        "min_severity" => {
            let minimum: Severity = parse_value(field, value)?;
            let wanted = Severity::ALL.iter().filter(|severity| **severity >= minimum);
            Condition::Severity(wanted.fold(0, |bits, severity| bits | bit(*severity as u8)))
        }
        "sector" => Condition::Sector(parse_bit_set::<Sector>(field, value, |word| word as u8)?),
        "owner" => Condition::Owner(parse_members(field, value)?),
        "awaiting" => Condition::Awaiting(parse_members(field, value)?),
        "external_id" => Condition::ExternalId(value.to_owned()),
        "kind" => Condition::Kind(parse_bit_set::<AlertKind>(field, value, |word| word as u8)?),
        "status" => Condition::Status(parse_statuses(value)?),
        "class" => Condition::Class(parse_bit_set::<Class>(field, value, |word| word as u8)?),
        "tlp" => Condition::Tlp(parse_bit_set::<Tlp>(field, value, |word| word as u8)?),
        "record" => Condition::Record(parse_two_valued(
            field,
            value,
            [("alert", RecordKind::Alert as u8), ("contact", RecordKind::Contact as u8)],
        )?),
        "realm" => Condition::Realm(parse_two_valued(field, value, [("ops", 0), ("exercise", 1)])?),
        "exercise" => Condition::Exercise(
            Exercise::from_name(value).map_err(|error| FilterError::BadValue { field, reason: error.remedy })?,
        ),
        _ => Condition::Text(value.to_lowercase()),
    })
}

fn parse_members(field: &'static str, value: &str) -> Result<Vec<MemberCode>, FilterError> {
    value.split(',').map(|item| parse_value(field, item)).collect()
}

/// A contact that has left is summarised as cancelled. What is expired is not active.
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

fn parse_two_valued(field: &'static str, value: &str, choices: [(&str, u8); 2]) -> Result<u32, FilterError> {
    value.split(',').try_fold(0, |bits, item| match choices.iter().find(|(word, _)| *word == item) {
        Some((_, number)) => Ok(bits | bit(*number)),
        None => Err(FilterError::BadValue {
            field,
            reason: format!("must be one of {}, {}, not {:?}", choices[0].0, choices[1].0, excerpt(item)),
        }),
    })
}

/// The bit set of a list of words.
fn parse_bit_set<W>(field: &'static str, value: &str, number: impl Fn(W) -> u8) -> Result<u32, FilterError>
where
    W: FromStr,
    W::Err: Display,
{
    value.split(',').try_fold(0, |bits, item| Ok(bits | bit(number(parse_value(field, item)?))))
}

fn parse_value<W>(field: &'static str, text: &str) -> Result<W, FilterError>
where
    W: FromStr,
    W::Err: Display,
{
    text.parse().map_err(|error: W::Err| FilterError::BadValue { field, reason: error.to_string() })
}

fn bit(number: u8) -> u32 {
    debug_assert!(number < 32, "a filterable enum has at most 32 values");
    1 << number
}

fn excerpt(text: &str) -> String {
    text.chars().take(80).collect()
}

#[cfg(test)]
mod tests;
