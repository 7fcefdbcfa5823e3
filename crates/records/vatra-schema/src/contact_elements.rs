//! Structured elements of a contact: phone numbers, addresses, keys, hours and shifts.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;
use vatra_protocol::FieldError;
use vatra_protocol::time::WallMs;

use crate::ErrorCode;
use crate::alert_elements::{Element, IsNewer, Keyed, check_time_order, read_element};
use crate::check::{self, CheckResult};
use crate::enums::{ChatService, Day, EmailUsage, KeyKind, PhoneUsage, ShiftDuty};
use crate::fields::NOTE_BYTES_MAX;
use crate::string_schemas::{EmailAddress, Id, Line, Note, PhoneNumber, TimeOfDay, Url};

/// A phone number.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Phone {
    /// Number in international format, such as `+380 44 281 88 25`.
    #[schemars(with = "PhoneNumber")]
    pub number: String,
    /// Purpose of the number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "PhoneUsage")]
    pub usage: Option<PhoneUsage>,
    /// IANA time zone of the hours during which the number is staffed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Id")]
    pub tz: Option<String>,
    /// Note for callers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Line")]
    pub comment: Option<String>,
}

/// Maximum length of a phone number in characters, including separators.
pub const PHONE_CHARS_MAX: usize = 40;

impl Element for Phone {
    const FIELDS: &'static [&'static str] = &["number", "usage", "tz", "comment"];
    const ESSENTIAL: &'static [&'static str] = &["number"];

    fn check(&self) -> CheckResult {
        let digits = self.number.bytes().filter(u8::is_ascii_digit).count();
        let allowed = |b: u8| b.is_ascii_digit() || b" +-()./*#,".contains(&b);
        if digits < 3 || self.number.len() > PHONE_CHARS_MAX || !self.number.bytes().all(allowed) {
            let problem = format!("is not a phone number of at most {PHONE_CHARS_MAX} characters");
            return Err(FieldError::new(
                "number",
                problem,
                "use a format such as +380 44 281 88 25",
            )
            .with_code(ErrorCode::NotPhone));
        }

        check::optional(&self.tz, |text| check::id("tz", text))?;
        check::optional(&self.comment, |text| check::line("comment", text))
    }
}

impl Keyed for Phone {
    fn key(&self) -> String {
        Phone::normalize_key(&self.number)
    }

    fn normalize_key(text: &str) -> String {
        text.chars()
            .filter(|c| c.is_ascii_digit() || matches!(c, '+' | '*' | '#'))
            .collect()
    }
}

/// An email address.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Email {
    /// Email address.
    #[schemars(with = "EmailAddress")]
    pub address: String,
    /// Purpose of the address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "EmailUsage")]
    pub usage: Option<EmailUsage>,
}

/// Maximum length of an email address in bytes (RFC 5321, section 4.5.3.1).
pub const EMAIL_BYTES_MAX: usize = 254;

impl Element for Email {
    const FIELDS: &'static [&'static str] = &["address", "usage"];
    const ESSENTIAL: &'static [&'static str] = &["address"];

    fn check(&self) -> CheckResult {
        check::token("address", &self.address, EMAIL_BYTES_MAX)?;
        match self.address.rsplit_once('@') {
            Some((local, domain)) if !local.is_empty() && !domain.is_empty() => Ok(()),
            _ => Err(FieldError::new(
                "address",
                "is not an email address",
                "use a format such as duty@cert.example",
            )
            .with_code(ErrorCode::NotEmail)),
        }
    }
}

impl Keyed for Email {
    fn key(&self) -> String {
        Email::normalize_key(&self.address)
    }

    fn normalize_key(text: &str) -> String {
        text.to_lowercase()
    }
}

/// An address on a messaging service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Chat {
    /// Messaging service.
    pub service: ChatService,
    /// Address or call sign on that service.
    #[schemars(with = "Line")]
    pub address: String,
}

impl Element for Chat {
    const FIELDS: &'static [&'static str] = &["service", "address"];

    fn stand_in(unreadable: &str) -> Option<(&'static str, Json)> {
        (unreadable == "service").then(|| ("service", ChatService::Unknown.as_str().into()))
    }

    fn check(&self) -> CheckResult {
        check::line("address", &self.address)
    }
}

impl Keyed for Chat {
    fn key(&self) -> String {
        format!("{}:{}", self.service, self.address)
    }

    fn may_have_key(&self, key: &str) -> bool {
        matches_typed_key(&self.key(), self.service == ChatService::Unknown, key)
    }
}

/// A public key or certificate of a contact.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ContactKey {
    /// Type of key.
    pub kind: KeyKind,
    /// Fingerprint of the key, or the key itself if it is short.
    #[schemars(with = "Line")]
    pub fingerprint: String,
    /// Expiry time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "WallMs")]
    pub expires: Option<WallMs>,
    /// URL from which the key can be downloaded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Url")]
    pub url: Option<String>,
}

impl Element for ContactKey {
    const FIELDS: &'static [&'static str] = &["kind", "fingerprint", "expires", "url"];
    const ESSENTIAL: &'static [&'static str] = &["kind", "fingerprint"];

    fn stand_in(unreadable: &str) -> Option<(&'static str, Json)> {
        (unreadable == "kind").then(|| ("kind", KeyKind::Unknown.as_str().into()))
    }

    fn check(&self) -> CheckResult {
        check::line("fingerprint", &self.fingerprint)?;
        check::optional(&self.url, |text| check::url("url", text))
    }
}

impl Keyed for ContactKey {
    fn key(&self) -> String {
        let fingerprint: String = self
            .fingerprint
            .chars()
            .filter(|c| !c.is_whitespace())
            .collect();
        format!("{}:{fingerprint}", self.kind)
    }

    fn may_have_key(&self, key: &str) -> bool {
        matches_typed_key(&self.key(), self.kind == KeyKind::Unknown, key)
    }
}

/// Compares two keys of the form `type:value`, without their types if the type of `own` is unknown.
fn matches_typed_key(own: &str, is_type_unknown: bool, key: &str) -> bool {
    match (own.split_once(':'), key.split_once(':')) {
        (Some((_, own)), Some((_, other))) if is_type_unknown => own == other,
        _ => own == key,
    }
}

/// A period of availability, in the contact's time zone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Hours {
    /// Days of the week on which the period applies.
    #[schemars(length(min = 1, max = Day::ALL.len()))]
    pub days: Vec<Day>,
    /// Start time, such as `08:00`.
    #[schemars(with = "TimeOfDay")]
    pub from: String,
    /// End time, such as `17:30`. `24:00` is the end of the day, and a time before `from` is on the next day.
    #[schemars(with = "TimeOfDay")]
    pub to: String,
}

impl Element for Hours {
    const FIELDS: &'static [&'static str] = &["days", "from", "to"];

    fn check(&self) -> CheckResult {
        if self.days.is_empty() {
            return Err(FieldError::new(
                "days",
                "is empty",
                "specify at least one day",
            ));
        }

        check::count("days", self.days.len(), Day::ALL.len())?;
        time_of_day("from", &self.from)?;
        time_of_day("to", &self.to)
    }
}

fn time_of_day(field: &str, text: &str) -> CheckResult {
    let parts = match text.as_bytes() {
        [
            a @ b'0'..=b'2',
            b @ b'0'..=b'9',
            b':',
            c @ b'0'..=b'5',
            d @ b'0'..=b'9',
        ] => Some((
            u32::from(a - b'0') * 10 + u32::from(b - b'0'),
            u32::from(c - b'0') * 10 + u32::from(d - b'0'),
        )),
        _ => None,
    };

    match parts {
        Some((0..=23, _) | (24, 0)) => Ok(()),
        _ => Err(FieldError::new(
            field,
            "is not a time of day",
            "use HH:MM, from 00:00 to 24:00",
        )),
    }
}

/// Weekly hours of availability, stored as a single value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct WeekHours(#[schemars(length(max = HOURS_MAX))] pub Vec<Hours>);

/// Maximum number of periods in the weekly hours.
pub const HOURS_MAX: usize = 21;

impl WeekHours {
    /// Parses the JSON text of a change like [`read_element`]. An unknown day or period hides only itself.
    #[must_use]
    pub fn read(json: &str) -> Option<(WeekHours, IsNewer)> {
        if let Ok(hours) = serde_json::from_str::<WeekHours>(json)
            && hours.check().is_ok()
        {
            return Some((hours, IsNewer::No));
        }

        let periods: Vec<Json> = serde_json::from_str(json).ok()?;
        let mut readable = Vec::new();
        for mut period in periods.into_iter().take(HOURS_MAX) {
            if let Some(Json::Array(days)) = period.get_mut("days") {
                days.retain(|day| day.as_str().and_then(Day::find).is_some());
            }
            readable.extend(read_element::<Hours>(&period.to_string()).map(|(hours, _)| hours));
        }

        (!readable.is_empty()).then_some((WeekHours(readable), IsNewer::Yes))
    }

    /// Validates the number of periods and each period.
    ///
    /// # Errors
    /// Returns an error if there are too many periods, or for the first invalid one.
    pub fn check(&self) -> CheckResult {
        check::each_up_to("", &self.0, HOURS_MAX, Hours::check)
    }
}

/// A duty shift.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Shift {
    /// Identifier, unique within the contact.
    #[schemars(with = "Id")]
    pub id: String,
    /// Person on duty: the record id of a contact. The node replaces the name or e-mail address of a contact with its id.
    /// A shift with any other text covers nothing.
    #[schemars(with = "Line")]
    pub person: String,
    /// Start of the shift.
    pub from: WallMs,
    /// End of the shift.
    pub to: WallMs,
    /// Whether the person is the primary or the backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "ShiftDuty")]
    pub duty: Option<ShiftDuty>,
    /// Free-form note.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Note")]
    pub note: Option<String>,
}

impl Element for Shift {
    const FIELDS: &'static [&'static str] = &["id", "person", "from", "to", "duty", "note"];
    const ESSENTIAL: &'static [&'static str] = &["id", "person", "from", "to"];

    /// Without a duty, the shift would count as primary.
    fn stand_in(unreadable: &str) -> Option<(&'static str, Json)> {
        (unreadable == "duty").then(|| ("duty", ShiftDuty::Unknown.as_str().into()))
    }

    fn check(&self) -> CheckResult {
        check::id("id", &self.id)?;
        check::line("person", &self.person)?;
        check::optional(&self.note, |text| check::text("note", text, NOTE_BYTES_MAX))?;
        check_time_order("to", Some(self.from), Some(self.to))
    }
}

impl Keyed for Shift {
    fn key(&self) -> String {
        self.id.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn phone_key_ignores_separators_and_number_is_validated() {
        let phone = |number: &str| Phone {
            number: number.into(),
            ..Phone::default()
        };
        assert_eq!(
            phone("+380 44 281-88-25").key(),
            phone("+380442818825").key()
        );
        assert_eq!(phone("+380 44").check(), Ok(()));

        for bad in ["", "12", "call me", "+380\n44"] {
            assert!(phone(bad).check().is_err(), "{bad:?}");
        }
    }

    #[test]
    fn time_of_day_and_period_count_are_validated() {
        let hours = |to: &str| Hours {
            days: vec![Day::Monday],
            from: "08:00".into(),
            to: to.into(),
        };
        assert_eq!(hours("24:00").check(), Ok(()));
        for bad in ["24:01", "25:00", "8:00", "08:60", "0800", ""] {
            assert!(hours(bad).check().is_err(), "{bad:?}");
        }

        assert!(
            WeekHours(vec![hours("17:00"); HOURS_MAX + 1])
                .check()
                .is_err()
        );
    }
}
