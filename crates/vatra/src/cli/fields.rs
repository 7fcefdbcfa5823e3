//! Command-line options for the fields of an alert, shared by `publish` and `update`.

use std::str::FromStr;

use clap::Args;
use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use serde::Serialize;
use serde_json::{Map, Value, json};
use vatra_protocol::{Class, MemberCode, RecordPrefix, WallMs};
use vatra_schema::enums::{Action, AlertKind, Certainty, Handling, Sector, Severity, Tlp, Urgency};

use super::exit::usage;
use super::input;

/// Alert fields. For a list field, separate values with commas or repeat the option.
#[derive(Debug, Default, Args)]
#[command(next_help_heading = "Alert fields")]
pub(crate) struct AlertFields {
    /// Kind of alert.
    #[arg(long, value_parser = enum_parser(AlertKind::ALL, AlertKind::as_str))]
    kind: Option<AlertKind>,
    /// Title, up to 256 characters.
    #[arg(long, value_name = "TEXT")]
    title: Option<String>,
    /// Severity of the event.
    #[arg(long, value_parser = enum_parser(Severity::ALL, Severity::as_str))]
    severity: Option<Severity>,
    /// Affected sectors, such as energy,transport.
    #[arg(long = "sector", value_name = "SECTOR", value_delimiter = ',',
          value_parser = enum_parser(Sector::ALL, Sector::as_str))]
    sectors: Vec<Sector>,
    /// TLP 2.0 label that limits distribution.
    #[arg(long, value_parser = enum_parser(Tlp::ALL, Tlp::as_str))]
    tlp: Option<Tlp>,
    /// Priority class: flash, priority, routine or bulk (default: derived from the severity).
    #[arg(long)]
    class: Option<Class>,
    /// Description in Markdown.
    #[arg(long, value_name = "TEXT")]
    body: Option<String>,
    /// Recommended action in Markdown.
    #[arg(long, value_name = "TEXT")]
    instruction: Option<String>,
    /// Name of the hazard, such as "Flash flood".
    #[arg(long)]
    event: Option<String>,
    /// Language of the text as a BCP 47 tag, such as uk.
    #[arg(long, value_name = "LANG")]
    lang: Option<String>,
    /// Translation: LANG=TITLE, or LANG={"title":..,"body":..,"instruction":..}.
    #[arg(long = "translation", value_name = "LANG=TITLE", value_parser = input::pair)]
    translations: Vec<(String, Value)>,
    /// Urgency of the required action, as defined by CAP.
    #[arg(long, value_parser = enum_parser(Urgency::ALL, Urgency::as_str))]
    urgency: Option<Urgency>,
    /// Certainty of the event, as defined by CAP.
    #[arg(long, value_parser = enum_parser(Certainty::ALL, Certainty::as_str))]
    certainty: Option<Certainty>,
    /// Confidence as a percentage.
    #[arg(long, value_name = "0-100", value_parser = clap::value_parser!(u8).range(..=100))]
    confidence: Option<u8>,
    /// Time at which the alert takes effect: an RFC 3339 time, or a duration from now.
    #[arg(long, value_name = "TIME", value_parser = input::time)]
    effective: Option<WallMs>,
    /// Expected start of the event: an RFC 3339 time, or a duration from now.
    #[arg(long, value_name = "TIME", value_parser = input::time)]
    onset: Option<WallMs>,
    /// Expiry time: an RFC 3339 time, or a duration from now, such as 48h.
    #[arg(long, value_name = "TIME", value_parser = input::time)]
    expires: Option<WallMs>,
    /// Affected countries as ISO 3166-1 alpha-2 codes, or EU.
    #[arg(long = "country", value_name = "CODE", value_delimiter = ',')]
    countries: Vec<String>,
    /// Affected area: a description, or {"description":..,"codes":..,"polygons":..,"circles":..}.
    #[arg(long = "area", value_name = "TEXT|JSON", value_parser = area)]
    areas: Vec<Value>,
    /// Classification codes, such as availability:outage.
    #[arg(long, value_name = "CODE", value_delimiter = ',')]
    classification: Vec<String>,
    /// Handling caveats, such as no-public-reference.
    #[arg(long, value_name = "CAVEAT", value_delimiter = ',',
          value_parser = enum_parser(Handling::ALL, Handling::as_str))]
    handling: Vec<Handling>,
    /// Reference: a URL, or {"source":..,"url":..,"id":..}.
    #[arg(long = "reference", value_name = "URL|JSON", value_parser = url_or_object)]
    references: Vec<Value>,
    /// Vulnerability IDs, such as CVE-2026-1234.
    #[arg(long = "vulnerability", value_name = "ID", value_delimiter = ',')]
    vulnerabilities: Vec<String>,
    /// Indicator: a value, which may be defanged, or {"type":..,"value":..,"to_ids":..}.
    #[arg(long = "indicator", value_name = "VALUE|JSON", value_parser = indicator)]
    indicators: Vec<Value>,
    /// Attachment: {"sha256":..,"size":..,"mime":..,"name":..}.
    #[arg(long = "attachment", value_name = "JSON", value_parser = json_object)]
    attachments: Vec<Value>,
    /// Timeline entry: text (timestamped now), or {"at":..,"author":..,"text":..}.
    #[arg(long, value_name = "TEXT|JSON", value_parser = timeline)]
    timeline: Vec<Value>,
    /// IDs or reference codes of the alerts that this alert supersedes.
    #[arg(long, value_name = "ID", value_delimiter = ',')]
    supersedes: Vec<RecordPrefix>,
    /// IDs or reference codes of related alerts.
    #[arg(long, value_name = "ID", value_delimiter = ',')]
    related: Vec<RecordPrefix>,
    /// Requested actions, such as isolate,patch.
    #[arg(long = "action", value_name = "ACTION", value_delimiter = ',',
          value_parser = enum_parser(Action::ALL, Action::as_str))]
    actions: Vec<Action>,
}

/// Fields that can be set only when an alert is created.
#[derive(Debug, Default, Args)]
#[command(next_help_heading = "Alert fields")]
pub(crate) struct CreationFields {
    /// Publish in this exercise. The alert is marked as an exercise, and only participants can read it.
    #[arg(long, value_name = "NAME")]
    exercise: Option<String>,
    /// Members allowed to edit the alert (comma-separated; default: only the owner).
    #[arg(long = "writer", value_name = "MEMBER", value_delimiter = ',')]
    writers: Vec<MemberCode>,
    /// ID of the alert in its source system. Publishing the same ID again does not create a duplicate.
    #[arg(long, value_name = "ID")]
    external_id: Option<String>,
}

impl AlertFields {
    /// Returns the specified fields as a JSON object.
    pub(crate) fn to_json(&self) -> anyhow::Result<Map<String, Value>> {
        let mut fields = Map::new();
        let scalars = [
            ("title", json!(self.title)),
            ("body", json!(self.body)),
            ("instruction", json!(self.instruction)),
            ("event", json!(self.event)),
            ("lang", json!(self.lang)),
            ("kind", json!(self.kind)),
            ("severity", json!(self.severity)),
            ("tlp", json!(self.tlp)),
            ("urgency", json!(self.urgency)),
            ("certainty", json!(self.certainty)),
            ("class", json!(self.class)),
            ("confidence", json!(self.confidence)),
            ("effective", json!(self.effective)),
            ("onset", json!(self.onset)),
            ("expires", json!(self.expires)),
        ];
        for (name, value) in scalars {
            if !value.is_null() {
                fields.insert(name.to_owned(), value);
            }
        }

        let lists = [
            ("sectors", json!(self.sectors)),
            ("countries", json!(self.countries)),
            ("areas", json!(self.areas)),
            ("classification", json!(self.classification)),
            ("handling", json!(self.handling)),
            ("references", json!(self.references)),
            ("vulnerabilities", json!(self.vulnerabilities)),
            ("indicators", json!(self.indicators)),
            ("attachments", json!(self.attachments)),
            ("timeline", json!(self.timeline)),
            ("supersedes", prefixes(&self.supersedes)),
            ("related", prefixes(&self.related)),
            ("actions", json!(self.actions)),
        ];
        for (name, list) in lists {
            if list.as_array().is_some_and(|items| !items.is_empty()) {
                fields.insert(name.to_owned(), list);
            }
        }

        if !self.translations.is_empty() {
            fields.insert("translations".to_owned(), translations(&self.translations)?);
        }
        Ok(fields)
    }
}

impl CreationFields {
    /// Adds the specified fields to the alert's JSON object.
    pub(crate) fn add_to(&self, fields: &mut Map<String, Value>) {
        insert(fields, "exercise", self.exercise.as_ref());
        if !self.writers.is_empty() {
            fields.insert("writers".to_owned(), json!(self.writers));
        }
        insert(fields, "external_id", self.external_id.as_ref());
    }
}

/// Returns a list of ID prefixes, which the command resolves once it is connected to the node.
fn prefixes(list: &[RecordPrefix]) -> Value {
    list.iter().map(ToString::to_string).collect()
}

/// Returns a parser for the values of an enum, which clap also lists in help and completions.
pub(crate) fn enum_parser<T>(
    all: &'static [T],
    as_str: fn(T) -> &'static str,
) -> impl TypedValueParser<Value = T>
where
    T: Copy + FromStr + Send + Sync + 'static,
    T::Err: std::error::Error + Send + Sync + 'static,
{
    let values = all.iter().map(|&value| PossibleValue::new(as_str(value)));
    PossibleValuesParser::new(values).try_map(|text| text.parse::<T>())
}

/// Inserts the field `name` if `value` is `Some`.
pub(crate) fn insert(fields: &mut Map<String, Value>, name: &str, value: Option<impl Serialize>) {
    if let Some(value) = value {
        fields.insert(name.to_owned(), json!(value));
    }
}

fn translations(pairs: &[(String, Value)]) -> anyhow::Result<Value> {
    let mut by_language = Map::new();
    for (language, value) in pairs {
        let translation = match value {
            Value::String(title) => json!({"title": title}),
            object => object.clone(),
        };
        if by_language.insert(language.clone(), translation).is_some() {
            return Err(usage(format!(
                "--translation {language} is specified more than once"
            )));
        }
    }

    Ok(Value::Object(by_language))
}

/// Parses an argument as a JSON object.
pub(crate) fn json_object(text: &str) -> Result<Value, String> {
    match serde_json::from_str(text) {
        Ok(Value::Object(object)) => Ok(Value::Object(object)),
        Ok(_) => Err("expected a JSON object".to_owned()),
        Err(error) => Err(format!("expected a JSON object: {error}")),
    }
}

/// Parses a JSON object, or wraps a bare URL as `{"url": ...}`.
pub(crate) fn url_or_object(text: &str) -> Result<Value, String> {
    if text.starts_with('{') {
        json_object(text)
    } else {
        Ok(json!({"url": text}))
    }
}

fn indicator(text: &str) -> Result<Value, String> {
    if text.starts_with(['{', '[']) {
        json_object(text)
    } else {
        Ok(json!({"value": text}))
    }
}

fn area(text: &str) -> Result<Value, String> {
    if text.starts_with('{') {
        json_object(text)
    } else {
        Ok(json!({"description": text}))
    }
}

fn timeline(text: &str) -> Result<Value, String> {
    if text.starts_with('{') {
        json_object(text)
    } else {
        Ok(json!({"at": input::now(), "text": text}))
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct TestCli {
        #[command(flatten)]
        fields: AlertFields,
    }

    fn parse(arguments: &[&str]) -> Result<Map<String, Value>, String> {
        let line = TestCli::try_parse_from([&["x"], arguments].concat())
            .map_err(|error| error.to_string())?;
        line.fields.to_json().map_err(|error| error.to_string())
    }

    #[test]
    fn only_specified_options_become_fields() {
        let fields = parse(&[
            "--kind=outage",
            "--title=t",
            "--sector=energy,water",
            "--sector=health",
            "--class=flash",
            "--expires=2026-11-24T02:30:00Z",
            "--reference=https://x",
            "--translation=lt=Antraštė",
        ]);

        let expected = json!({
            "kind": "outage", "title": "t", "sectors": ["energy", "water", "health"], "class": "flash",
            "expires": "2026-11-24T02:30:00.000Z", "references": [{"url": "https://x"}],
            "translations": {"lt": {"title": "Antraštė"}},
        });
        assert_eq!(fields.map(Value::Object), Ok(expected));
    }

    #[test]
    fn invalid_values_are_rejected_with_allowed_values() {
        let message = parse(&["--severity=huge"]).unwrap_err();
        assert!(
            message.contains("unknown, minor, moderate, severe, extreme"),
            "{message}"
        );
        assert!(
            parse(&["--class=urgent"])
                .unwrap_err()
                .contains("flash, priority, routine or bulk")
        );
        assert!(parse(&["--confidence=101"]).is_err());
        assert!(parse(&["--indicator=[]"]).is_err());
        assert!(parse(&["--translation=lt=a", "--translation=lt=b"]).is_err());
    }
}
