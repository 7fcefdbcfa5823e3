//! Controlled vocabularies for record fields. Where a merge rule takes a maximum or minimum, variant order is
//! significant.

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use thiserror::Error;
use vatra_protocol::class::Class;
use vatra_protocol::text::excerpt;

use crate::change::Value;

/// Error for a string that is not a value of the expected enum.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("must be one of {allowed}, not {found:?}")]
pub struct ParseEnumError {
    /// Comma-separated list of the allowed values.
    pub allowed: String,
    /// The input, truncated to 80 characters.
    pub found: String,
}

/// Declares an enum that is serialised as a string. Its doc comments become the JSON Schema description.
macro_rules! string_enum {
    ($(#[doc = $doc:literal])* $name:ident {
        $($(#[doc = $variant_doc:literal])* $variant:ident = $text:literal,)+
    }) => {
        $(#[doc = $doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u8)]
        pub enum $name {
            $($(#[doc = $variant_doc])* $variant,)+
        }

        impl $name {
            /// All values in ascending order.
            pub const ALL: &'static [$name] = &[$($name::$variant,)+];

            const NAMES: &'static [&'static str] = &[$($text,)+];

            /// Returns the string that represents the value in JSON and in changes.
            #[must_use]
            pub fn as_str(self) -> &'static str {
                match self {
                    $($name::$variant => $text,)+
                }
            }

            /// Returns the value for this string, or `None` if this version does not know it.
            #[must_use]
            pub fn find(text: &str) -> Option<$name> {
                if crate::fingerprint::is_omitted(text) {
                    return None;
                }

                match text {
                    $($text => Some($name::$variant),)+
                    _ => None,
                }
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(self.as_str())
            }
        }

        impl FromStr for $name {
            type Err = ParseEnumError;

            fn from_str(text: &str) -> Result<Self, ParseEnumError> {
                $name::find(text).ok_or_else(|| ParseEnumError {
                    allowed: [$($text,)+].join(", "),
                    found: excerpt(text),
                })
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(self.as_str())
            }
        }

        impl JsonSchema for $name {
            fn schema_name() -> Cow<'static, str> {
                stringify!($name).into()
            }

            fn json_schema(_: &mut SchemaGenerator) -> Schema {
                let description = concat!($($doc,)* $("\n- `", $text, "`:", $($variant_doc,)*)+);
                json_schema!({"type": "string", "enum": $name::ALL, "description": description.trim_start()})
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                struct NameVisitor;
                impl de::Visitor<'_> for NameVisitor {
                    type Value = $name;

                    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                        write!(f, "one of {}", [$($text,)+].join(", "))
                    }

                    fn visit_str<E: de::Error>(self, text: &str) -> Result<$name, E> {
                        text.parse().map_err(de::Error::custom)
                    }
                }
                deserializer.deserialize_str(NameVisitor)
            }
        }
    };
}

string_enum! {
    /// Type of alert. Fixed when the alert is created.
    AlertKind {
        /// A security incident has occurred.
        Incident = "incident",
        /// A service is unavailable.
        Outage = "outage",
        /// An attack may occur.
        Threat = "threat",
        /// A vulnerability has been identified.
        Vulnerability = "vulnerability",
        /// A series of related attacks by one actor.
        Campaign = "campaign",
        /// Guidance that is not tied to a specific event.
        Advisory = "advisory",
        /// A request to other members.
        Request = "request",
        /// A note that a member keeps for its own desks. Only a filter on `kind` selects it.
        Note = "note",
    }
}

string_enum! {
    /// Severity (CAP 1.2), in ascending order. The highest of concurrent values wins.
    Severity {
        /// The severity is not known.
        Unknown = "unknown",
        /// Minimal or no threat.
        Minor = "minor",
        /// Possible threat.
        Moderate = "moderate",
        /// Significant threat.
        Severe = "severe",
        /// Extraordinary threat.
        Extreme = "extreme",
    }
}

string_enum! {
    /// Traffic Light Protocol (TLP) 2.0 label, from least to most restrictive.
    Tlp {
        /// No limit on disclosure.
        Clear = "clear",
        /// May be shared within the community.
        Green = "green",
        /// May be shared within the recipients' organisations and with their clients.
        Amber = "amber",
        /// May be shared within the recipients' organisations only.
        AmberStrict = "amber+strict",
        /// For the named recipients only.
        Red = "red",
    }
}

string_enum! {
    /// How soon action is required (CAP 1.2).
    Urgency {
        /// Act immediately.
        Immediate = "immediate",
        /// Act within the next hour.
        Expected = "expected",
        /// Act in the near future.
        Future = "future",
        /// Action is no longer required.
        Past = "past",
        /// The urgency is not known.
        Unknown = "unknown",
    }
}

string_enum! {
    /// Certainty of the information (CAP 1.2).
    Certainty {
        /// Has occurred or is ongoing.
        Observed = "observed",
        /// More likely than not.
        Likely = "likely",
        /// Possible but not likely.
        Possible = "possible",
        /// Not expected to occur.
        Unlikely = "unlikely",
        /// The certainty is not known.
        Unknown = "unknown",
    }
}

string_enum! {
    /// Lifecycle status of an alert. Every status other than `active` ends the alert.
    AlertStatus {
        /// The alert is in effect.
        Active = "active",
        /// The event is over.
        Resolved = "resolved",
        /// Another alert replaces this one.
        Superseded = "superseded",
        /// The alert was issued in error or no longer applies.
        Cancelled = "cancelled",
    }
}

string_enum! {
    /// Affected sector of the economy or government.
    Sector {
        /// Energy.
        Energy = "energy",
        /// Transport.
        Transport = "transport",
        /// Communications.
        Communications = "communications",
        /// Digital infrastructure.
        DigitalInfrastructure = "digital-infrastructure",
        /// ICT services.
        IctServices = "ict-services",
        /// Health.
        Health = "health",
        /// Banking.
        Banking = "banking",
        /// Financial markets.
        FinancialMarkets = "financial-markets",
        /// Drinking and waste water.
        Water = "water",
        /// Public administration.
        Government = "government",
        /// State registries.
        StateRegistries = "state-registries",
        /// Elections.
        Elections = "elections",
        /// Civil defence and rescue.
        CivilDefence = "civil-defence",
        /// Civilian part of the defence sector.
        DefenceCivil = "defence-civil",
        /// Food.
        Food = "food",
        /// Space.
        Space = "space",
        /// Chemical industry.
        Chemical = "chemical",
        /// Nuclear.
        Nuclear = "nuclear",
        /// Manufacturing.
        Manufacturing = "manufacturing",
        /// Research and education.
        Research = "research",
        /// Media.
        Media = "media",
        /// Postal and courier services.
        Postal = "postal",
    }
}

string_enum! {
    /// Restriction on how recipients may use an alert.
    Handling {
        /// Do not refer to the alert in public.
        NoPublicReference = "no-public-reference",
        /// Do not act on the indicators automatically.
        NoAutomatedAction = "no-automated-action",
        /// Do not name the source.
        ChathamHouse = "chatham-house",
        /// Store only in encrypted form.
        EncryptAtRest = "encrypt-at-rest",
        /// Permissible Actions Protocol: no restrictions.
        PapClear = "pap:clear",
        /// Permissible Actions Protocol: active measures are allowed.
        PapGreen = "pap:green",
        /// Permissible Actions Protocol: passive measures only.
        PapAmber = "pap:amber",
        /// Permissible Actions Protocol: undetectable measures only.
        PapRed = "pap:red",
    }
}

impl Handling {
    /// Returns whether the restriction keeps indicators away from blocklists and sensors.
    ///
    /// An attacker can notice a block, so the Permissible Actions Protocol allows one only from PAP:GREEN.
    #[must_use]
    pub fn forbids_blocking(&self) -> bool {
        matches!(
            self,
            Handling::NoAutomatedAction | Handling::PapAmber | Handling::PapRed
        )
    }
}

string_enum! {
    /// Action that the publisher requests from recipients.
    Action {
        /// Report sightings.
        ReportSightings = "report-sightings",
        /// Apply patches.
        Patch = "patch",
        /// Isolate affected systems.
        Isolate = "isolate",
        /// Monitor for related activity.
        Monitor = "monitor",
        /// Take shelter.
        Shelter = "shelter",
        /// Relocate as instructed.
        Evacuate = "evacuate",
        /// Make preparations.
        Prepare = "prepare",
        /// Carry out a planned activity.
        Execute = "execute",
        /// Avoid the hazard.
        Avoid = "avoid",
        /// Evaluate the information.
        Assess = "assess",
        /// No action is recommended.
        NoAction = "none",
    }
}

string_enum! {
    /// A member's own assessment of whether it is affected.
    Assessment {
        /// Not yet known.
        Unknown = "unknown",
        /// Not affected.
        NotAffected = "not-affected",
        /// Under investigation.
        Investigating = "investigating",
        /// Affected.
        Affected = "affected",
        /// Affected, but contained.
        Contained = "contained",
        /// Normal operation has been restored.
        Recovered = "recovered",
    }
}

string_enum! {
    /// Expected trend of an impact.
    Outlook {
        /// The situation is improving.
        Improving = "improving",
        /// The situation is unchanged.
        Stable = "stable",
        /// The situation is worsening.
        Worsening = "worsening",
    }
}

string_enum! {
    /// Whether a member requests or offers assistance.
    Assistance {
        /// Assistance is neither requested nor offered.
        None = "none",
        /// The member requests assistance.
        Requested = "requested",
        /// The member offers assistance.
        Offered = "offered",
    }
}

string_enum! {
    /// A member's opinion of an alert (STIX 2.1 opinion).
    Agreement {
        /// Strongly disagrees.
        StronglyDisagree = "strongly-disagree",
        /// Disagrees.
        Disagree = "disagree",
        /// Neither agrees nor disagrees.
        Neutral = "neutral",
        /// Agrees.
        Agree = "agree",
        /// Strongly agrees.
        StronglyAgree = "strongly-agree",
    }
}

string_enum! {
    /// Result of an observation.
    SightingKind {
        /// Observed.
        Seen = "seen",
        /// Observed and found to be harmless.
        FalsePositive = "false-positive",
        /// Observed and confirmed.
        TruePositive = "true-positive",
        /// Searched for but not observed. The count is 0.
        NotSeen = "not-seen",
    }
}

string_enum! {
    /// Type of contact.
    Party {
        /// An individual.
        Person = "person",
        /// A team.
        Team = "team",
        /// An agency or other organisation.
        Organisation = "organisation",
    }
}

string_enum! {
    /// Function of a contact.
    ContactRole {
        /// Duty officer.
        DutyOfficer = "duty-officer",
        /// Head of the team or organisation.
        Head = "head",
        /// Liaison officer.
        Liaison = "liaison",
        /// Technical contact.
        Technical = "technical",
        /// Press contact.
        Press = "press",
        /// Crisis management (EU-CyCLONe).
        Crisis = "crisis",
        /// Contact for exercises.
        Exercise = "exercise",
    }
}

string_enum! {
    /// Whether a contact is active or has left. `left` wins over a concurrent `active`.
    ContactStatus {
        /// The contact is current.
        Active = "active",
        /// The contact has left.
        Left = "left",
    }
}

string_enum! {
    /// Purpose of a phone number.
    PhoneUsage {
        /// Voice calls.
        Voice = "voice",
        /// Emergencies, 24 hours a day.
        Emergency = "emergency",
        /// Mobile phone.
        Mobile = "mobile",
        /// Fax.
        Fax = "fax",
        /// Satellite phone.
        Satellite = "satellite",
    }
}

string_enum! {
    /// Purpose of an email address.
    EmailUsage {
        /// General enquiries.
        Contact = "contact",
        /// Abuse reports.
        Abuse = "abuse",
        /// Alert notifications.
        Alerts = "alerts",
    }
}

string_enum! {
    /// Communication service other than phone and email.
    ChatService {
        /// Matrix.
        Matrix = "matrix",
        /// Signal.
        Signal = "signal",
        /// XMPP.
        Xmpp = "xmpp",
        /// Threema.
        Threema = "threema",
        /// SIP.
        Sip = "sip",
        /// Radio call sign.
        Radio = "radio",
        /// A service from a newer version. It cannot be assigned.
        Unknown = "unknown",
    }
}

string_enum! {
    /// Type of a contact's key.
    KeyKind {
        /// OpenPGP.
        Openpgp = "openpgp",
        /// S/MIME.
        Smime = "smime",
        /// age.
        Age = "age",
        /// TAXII client certificate.
        Taxii = "taxii",
        /// A type from a newer version. It cannot be assigned.
        Unknown = "unknown",
    }
}

string_enum! {
    /// Role of a person in a duty shift.
    ShiftDuty {
        /// Called first.
        Primary = "primary",
        /// Called if the primary does not respond.
        Backup = "backup",
        /// A duty from a newer version, which is no cover. It cannot be assigned.
        Unknown = "unknown",
    }
}

string_enum! {
    /// Day of the week.
    Day {
        /// Monday.
        Monday = "mon",
        /// Tuesday.
        Tuesday = "tue",
        /// Wednesday.
        Wednesday = "wed",
        /// Thursday.
        Thursday = "thu",
        /// Friday.
        Friday = "fri",
        /// Saturday.
        Saturday = "sat",
        /// Sunday.
        Sunday = "sun",
    }
}

/// The values of all vocabularies. One that is missing here leaves its `NAMES` unused, which the compiler reports.
pub(crate) const VOCABULARIES: &[&[&str]] = &[
    AlertKind::NAMES,
    Severity::NAMES,
    Tlp::NAMES,
    Urgency::NAMES,
    Certainty::NAMES,
    AlertStatus::NAMES,
    Sector::NAMES,
    Handling::NAMES,
    Action::NAMES,
    Assessment::NAMES,
    Outlook::NAMES,
    Assistance::NAMES,
    Agreement::NAMES,
    SightingKind::NAMES,
    Party::NAMES,
    ContactRole::NAMES,
    ContactStatus::NAMES,
    PhoneUsage::NAMES,
    EmailUsage::NAMES,
    ChatService::NAMES,
    KeyKind::NAMES,
    ShiftDuty::NAMES,
    Day::NAMES,
];

impl Severity {
    /// Reads the severity that a change assigns. One from a newer version counts as extreme in a flash entry.
    #[must_use]
    pub fn of_value(value: &Value, is_flash: bool) -> Option<Severity> {
        let known = match value {
            Value::Null => return None,
            Value::Text(text) => Severity::find(text),
            Value::Bool(_) | Value::Int(_) | Value::Unknown => None,
        };
        known.or(is_flash.then_some(Severity::Extreme))
    }

    /// Returns the default class for an alert of this severity.
    #[must_use]
    pub fn class(self) -> Class {
        match self {
            Severity::Extreme | Severity::Severe => Class::Flash,
            Severity::Moderate => Class::Priority,
            Severity::Minor | Severity::Unknown => Class::Routine,
        }
    }
}

impl AlertStatus {
    /// Returns whether this status ends the alert.
    #[must_use]
    pub fn is_terminal(self) -> bool {
        self != AlertStatus::Active
    }
}

impl ShiftDuty {
    /// Returns whether a person with this duty is on call.
    #[must_use]
    pub fn is_cover(self) -> bool {
        self != ShiftDuty::Unknown
    }
}

impl Sector {
    /// Returns the bit that represents this sector in a bit set.
    #[must_use]
    pub fn bit(self) -> u32 {
        1 << (self as u8)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_round_trip_and_error_lists_allowed_values() {
        for sector in Sector::ALL {
            assert_eq!(sector.as_str().parse(), Ok(*sector));
        }

        let result = "loud"
            .parse::<Severity>()
            .map_err(|result| result.to_string());
        assert_eq!(
            result,
            Err(
                "must be one of unknown, minor, moderate, severe, extreme, not \"loud\""
                    .to_string()
            )
        );
    }

    #[test]
    fn variant_order_supports_merge_rules() {
        assert!(Severity::Extreme > Severity::Unknown);
        assert!(Tlp::AmberStrict > Tlp::Amber && Tlp::Red > Tlp::AmberStrict);
        assert!(ContactStatus::Left > ContactStatus::Active);
        assert!(Sector::ALL.len() <= 32);
    }
}
