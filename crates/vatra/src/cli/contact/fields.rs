//! Command-line options for the fields of a contact.

use clap::Args;
use serde_json::{Map, Value, json};
use vatra_protocol::WallMs;
use vatra_schema::enums::{ContactRole, Party, Tlp};

use crate::cli::fields::{enum_parser, insert, json_object};
use crate::cli::input;

/// Contact fields. Repeat an option to give several values for a list field.
#[derive(Debug, Default, Args)]
#[command(next_help_heading = "Contact fields")]
pub(crate) struct ContactFields {
    /// Name of the person, team or organisation.
    #[arg(long, value_name = "TEXT")]
    name: Option<String>,
    /// Type of contact.
    #[arg(long, value_parser = enum_parser(Party::ALL, Party::as_str))]
    party: Option<Party>,
    /// Role of the contact.
    #[arg(long, value_parser = enum_parser(ContactRole::ALL, ContactRole::as_str))]
    role: Option<ContactRole>,
    /// Agency that the contact belongs to.
    #[arg(long, value_name = "TEXT")]
    agency: Option<String>,
    /// Team that the contact belongs to.
    #[arg(long, value_name = "TEXT")]
    team: Option<String>,
    /// Type of team, such as national.
    #[arg(long, value_name = "TEXT")]
    team_type: Option<String>,
    /// Trusted Introducer status.
    #[arg(long, value_name = "TEXT")]
    ti_status: Option<String>,
    /// Constituency that the team serves.
    #[arg(long, value_name = "TEXT")]
    constituency: Option<String>,
    /// Phone number, or {"number":..,"usage":..,"tz":..,"comment":..}.
    #[arg(long = "phone", value_name = "NUMBER|JSON", value_parser = |text: &str| parse_element(text, "number"))]
    phones: Vec<Value>,
    /// Email address, or {"address":..,"usage":..}.
    #[arg(long = "email", value_name = "ADDRESS|JSON", value_parser = |text: &str| parse_element(text, "address"))]
    emails: Vec<Value>,
    /// Chat address, such as matrix:@duty:cert.example.
    #[arg(long, value_name = "SERVICE:ADDRESS", value_parser = parse_chat)]
    chat: Vec<Value>,
    /// Public key: {"kind":..,"fingerprint":..,"expires":..}.
    #[arg(long = "key", value_name = "JSON", value_parser = json_object)]
    keys: Vec<Value>,
    /// Duty shift: {"id":..,"person":..,"from":..,"to":..}.
    #[arg(long = "shift", value_name = "JSON", value_parser = json_object)]
    shifts: Vec<Value>,
    /// Languages as BCP 47 tags (comma-separated).
    #[arg(long = "language", value_name = "LANG", value_delimiter = ',')]
    languages: Vec<String>,
    /// Groups that the contact belongs to (comma-separated).
    #[arg(long = "group", value_name = "GROUP", value_delimiter = ',')]
    groups: Vec<String>,
    /// Working hours: [{"days":["mon"],"from":"09:00","to":"17:00"}].
    #[arg(long, value_name = "JSON", value_parser = input::value)]
    hours: Option<Value>,
    /// Description of the holidays observed.
    #[arg(long, value_name = "TEXT")]
    holidays: Option<String>,
    /// IANA time zone, such as Europe/Kyiv.
    #[arg(long, value_name = "ZONE")]
    tz: Option<String>,
    /// TLP 2.0 label of the contact record.
    #[arg(long, value_parser = enum_parser(Tlp::ALL, Tlp::as_str))]
    tlp: Option<Tlp>,
    /// Most restrictive TLP label that the contact is cleared to receive.
    #[arg(long, value_parser = enum_parser(Tlp::ALL, Tlp::as_str))]
    tlp_clearance: Option<Tlp>,
    /// Start of validity: an RFC 3339 time, or a duration from now.
    #[arg(long, value_name = "TIME", value_parser = input::time)]
    valid_from: Option<WallMs>,
    /// End of validity: an RFC 3339 time, or a duration from now.
    #[arg(long, value_name = "TIME", value_parser = input::time)]
    valid_until: Option<WallMs>,
    /// Record that the contact was successfully reached at the current time.
    #[arg(long)]
    verified: bool,
    /// URL of the RFC 2350 description.
    #[arg(long, value_name = "URL")]
    rfc2350: Option<String>,
    /// URL of the security.txt file.
    #[arg(long, value_name = "URL")]
    security_txt: Option<String>,
    /// Free-text comment.
    #[arg(long, value_name = "TEXT")]
    note: Option<String>,
}

impl ContactFields {
    /// Returns the specified fields as a JSON object.
    pub(crate) fn to_json(&self) -> Map<String, Value> {
        let mut fields = Map::new();
        let texts = [
            ("name", &self.name),
            ("agency", &self.agency),
            ("team", &self.team),
            ("team_type", &self.team_type),
            ("ti_status", &self.ti_status),
            ("constituency", &self.constituency),
            ("holidays", &self.holidays),
            ("tz", &self.tz),
            ("rfc2350", &self.rfc2350),
            ("security_txt", &self.security_txt),
            ("note", &self.note),
        ];
        for (name, text) in texts {
            insert(&mut fields, name, text.as_ref());
        }

        let lists = [
            ("phones", json!(self.phones)),
            ("emails", json!(self.emails)),
            ("chat", json!(self.chat)),
            ("keys", json!(self.keys)),
            ("shifts", json!(self.shifts)),
            ("languages", json!(self.languages)),
            ("groups", json!(self.groups)),
        ];
        for (name, list) in lists {
            if list.as_array().is_some_and(|items| !items.is_empty()) {
                fields.insert(name.to_owned(), list);
            }
        }

        insert(&mut fields, "party", self.party);
        insert(&mut fields, "role", self.role);
        insert(&mut fields, "tlp", self.tlp);
        insert(&mut fields, "tlp_clearance", self.tlp_clearance);
        insert(&mut fields, "hours", self.hours.as_ref());
        insert(&mut fields, "valid_from", self.valid_from);
        insert(&mut fields, "valid_until", self.valid_until);
        if self.verified {
            fields.insert("last_verified".to_owned(), json!(input::now()));
        }

        fields
    }
}

/// Parses a list element from a JSON object, or from a bare value for its main field `name`.
fn parse_element(text: &str, name: &str) -> Result<Value, String> {
    if text.starts_with('{') {
        json_object(text)
    } else {
        Ok(json!({ name: text }))
    }
}

fn parse_chat(text: &str) -> Result<Value, String> {
    if text.starts_with('{') {
        return json_object(text);
    }
    let (service, address) = text
        .split_once(':')
        .ok_or("expected SERVICE:ADDRESS, such as matrix:@duty:cert.example")?;
    Ok(json!({"service": service, "address": address}))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct TestCli {
        #[command(flatten)]
        fields: ContactFields,
    }

    #[test]
    fn options_map_to_json_fields() {
        let line = TestCli::parse_from([
            "x",
            "--name=Duty desk",
            "--role=duty-officer",
            "--phone=+380 44 281 88 25",
            r#"--email={"address":"a@b","usage":"alerts"}"#,
            "--chat=matrix:@duty:cert.example",
        ]);
        let expected = json!({
            "name": "Duty desk", "role": "duty-officer", "phones": [{"number": "+380 44 281 88 25"}],
            "emails": [{"address": "a@b", "usage": "alerts"}],
            "chat": [{"service": "matrix", "address": "@duty:cert.example"}],
        });
        assert_eq!(Value::Object(line.fields.to_json()), expected);
    }
}
