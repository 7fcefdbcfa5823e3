//! Parsing of command input: JSON from files or standard input, times, and FIELD=VALUE arguments.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::Context;
use serde::Serialize;
use serde_json::{Map, Value};
use vatra_api_types::patch_problem;
use vatra_client::Error;
use vatra_config::privileges::as_owner;
use vatra_formats::ImportProblem;
use vatra_protocol::charter::Charter;
use vatra_protocol::{FieldError, WallMs};

use super::exit::usage;
use super::print;

/// Maximum size in bytes of a JSON file that describes one record.
const RECORD_BYTES_MAX: u64 = 1024 * 1024;
/// Maximum length of the response to a prompt in bytes.
const RESPONSE_BYTES_MAX: u64 = 1024;
/// Maximum duration from now that a time argument accepts, in days.
const DURATION_DAYS_MAX: u64 = 3660;

/// Reads a JSON object from a file, or from standard input if `path` is `-`. Without a path, it is empty.
pub(crate) fn read_object(path: Option<&Path>) -> anyhow::Result<Map<String, Value>> {
    let Some(path) = path else {
        return Ok(Map::new());
    };

    match serde_json::from_str(&read_text(path, RECORD_BYTES_MAX)?)
        .with_context(|| format!("{}: invalid JSON", path.display()))?
    {
        Value::Object(object) => Ok(object),
        _ => anyhow::bail!("{}: expected a JSON object", path.display()),
    }
}

/// A validating parser, such as `AlertDraft::from_json`.
type FromJson<T> = fn(&[u8]) -> Result<T, FieldError>;

/// Converts the fields from a file and from options into a draft. An error is the one that the node would return.
pub(crate) fn parse_draft<T>(
    fields: Map<String, Value>,
    from_json: FromJson<T>,
) -> Result<T, Error> {
    from_json(Value::Object(fields).to_string().as_bytes())
        .map_err(|error| Error::Rejected(error.into()))
}

/// Like [`parse_draft`], for the patch of an alert or a contact.
pub(crate) fn parse_patch<T>(
    fields: Map<String, Value>,
    from_json: FromJson<T>,
) -> Result<T, Error> {
    from_json(Value::Object(fields).to_string().as_bytes())
        .map_err(|error| Error::Rejected(patch_problem(error)))
}

/// Reads a file, or standard input if `path` is `-`. Fails if the input exceeds `bytes_max` bytes.
pub(crate) fn read_bounded(path: &Path, bytes_max: u64) -> anyhow::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    // Read one extra byte to distinguish input at the limit from input that exceeds it.
    let read = if path.as_os_str() == "-" {
        io::stdin()
            .lock()
            .take(bytes_max + 1)
            .read_to_end(&mut bytes)
    } else {
        open(path)?.take(bytes_max + 1).read_to_end(&mut bytes)
    };
    let length = read.with_context(|| path.display().to_string())?;
    anyhow::ensure!(
        length as u64 <= bytes_max,
        "{}: input exceeds the limit of {bytes_max} bytes",
        path.display()
    );

    Ok(bytes)
}

/// Like [`read_bounded`], for a text file in UTF-8 or with a byte order mark.
pub(crate) fn read_text(path: &Path, bytes_max: u64) -> anyhow::Result<String> {
    vatra_config::decode_text(&read_bounded(path, bytes_max)?)
        .with_context(|| path.display().to_string())
}

/// Returns the error for a file that is refused as a whole.
pub(crate) fn refusal(path: &Path, problem: &ImportProblem) -> anyhow::Error {
    anyhow::anyhow!(
        "cannot import {}: {}",
        path.display(),
        problem.with_advice()
    )
}

/// Prints `question` to standard error, and returns whether the next line from `terminal` is "y" or "yes".
pub(crate) fn confirm(question: &str, terminal: impl Read) -> io::Result<bool> {
    print::note(&format!("{question} [y/N]"));
    let mut response = String::new();
    BufReader::new(terminal.take(RESPONSE_BYTES_MAX)).read_line(&mut response)?;
    Ok(matches!(&*response.trim().to_lowercase(), "y" | "yes"))
}

/// Opens a file that the operator named, for reading.
pub(crate) fn open(path: &Path) -> anyhow::Result<File> {
    as_owner(path, || {
        File::open(path).with_context(|| path.display().to_string())
    })
}

/// Reads and verifies a charter file that the operator named.
pub(crate) fn read_charter(path: &Path) -> anyhow::Result<Charter> {
    as_owner(path, || vatra_config::read_charter(path))
}

/// Parses an RFC 3339 time, or a duration from now such as `48h`.
pub(crate) fn time(text: &str) -> Result<WallMs, String> {
    if let Some(at) = WallMs::parse(text) {
        return Ok(at);
    }

    let ahead = humantime::parse_duration(text).map_err(|_| {
        "expected an RFC 3339 time, such as 2026-11-24T02:30:00Z, or a duration from now, such as 48h".to_owned()
    })?;
    if ahead.as_secs() > DURATION_DAYS_MAX * 24 * 60 * 60 {
        return Err(format!(
            "duration exceeds the maximum of {DURATION_DAYS_MAX} days"
        ));
    }

    let ahead_ms = u64::try_from(ahead.as_millis()).map_err(|error| error.to_string())?;
    Ok(WallMs(now().0.saturating_add(ahead_ms)))
}

/// Parses a past time: RFC 3339, a UTC time to the minute, or a duration ago such as `8h`.
pub(crate) fn past(text: &str) -> Result<WallMs, String> {
    if let Ok(ago) = humantime::parse_duration(text) {
        let ago_ms = u64::try_from(ago.as_millis()).unwrap_or(u64::MAX);
        return Ok(WallMs(now().0.saturating_sub(ago_ms)));
    }
    let at = WallMs::parse(text).or_else(|| WallMs::parse(&format!("{text}:00Z")));
    at.ok_or_else(|| {
        "expected a duration ago, such as 8h, or a UTC time, such as 2026-12-17T22:00".to_owned()
    })
}

/// Returns the current wall-clock time.
pub(crate) fn now() -> WallMs {
    let elapsed = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    WallMs(u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX))
}

/// Parses an argument as JSON if it starts with `{` or `[`, and as a string otherwise.
pub(crate) fn value(text: &str) -> Result<Value, String> {
    if !text.starts_with(['{', '[']) {
        return Ok(Value::String(text.to_owned()));
    }
    serde_json::from_str(text).map_err(|error| format!("invalid JSON: {error}"))
}

/// Parses a `FIELD=KEY` argument, which identifies a list element to remove.
pub(crate) fn field_key(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((field, key)) if !field.is_empty() && !key.is_empty() => {
            Ok((field.to_owned(), key.to_owned()))
        }
        _ => Err("expected FIELD=KEY".to_owned()),
    }
}

/// Parses a `FIELD=VALUE` argument.
pub(crate) fn pair(text: &str) -> Result<(String, Value), String> {
    let (field, rest) = text.split_once('=').ok_or("expected FIELD=VALUE")?;
    if field.is_empty() {
        return Err("missing field name before =".to_owned());
    }
    Ok((field.to_owned(), value(rest)?))
}

/// Parses a `NAME=VALUE` filter. Paging parameters are rejected here; the node validates other names.
pub(crate) fn filter(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    if name.is_empty() || matches!(name, "cursor" | "from" | "limit" | "since") {
        return Err(format!("{name:?} is not a valid filter name"));
    }
    Ok((name.to_owned(), value.to_owned()))
}

/// Additions to and removals from one list field.
#[derive(Default, Serialize)]
struct Delta<'a> {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    add: Vec<&'a Value>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    remove: Vec<&'a String>,
}

/// Builds a JSON patch for a record from the fields to set, the fields to clear, and the list elements to add and
/// remove.
///
/// # Errors
///
/// Returns a usage error if the patch is empty or changes a field in two conflicting ways.
pub(crate) fn patch(
    mut fields: Map<String, Value>,
    clear: &[String],
    add: &[(String, Value)],
    remove: &[(String, String)],
) -> anyhow::Result<Map<String, Value>> {
    for field in clear {
        if fields.insert(field.clone(), Value::Null).is_some() {
            return Err(usage(format!("cannot both set and clear {field}")));
        }
    }

    let mut deltas: BTreeMap<&str, Delta> = BTreeMap::new();
    for (field, value) in add {
        deltas.entry(field).or_default().add.push(value);
    }

    for (field, key) in remove {
        deltas.entry(field).or_default().remove.push(key);
    }

    // The node would read a delta as translations into the languages `add` and `remove`.
    if deltas.contains_key("translations") {
        return Err(usage(
            r#"translations is not a set; to remove one, patch it to null: {"translations": {"uk": null}}"#,
        ));
    }

    for (field, delta) in deltas {
        if fields
            .insert(field.to_owned(), serde_json::to_value(delta)?)
            .is_some()
        {
            return Err(usage(format!(
                "cannot both replace {field} and modify it with --add or --remove"
            )));
        }
    }

    if fields.is_empty() {
        return Err(usage("nothing to change; specify at least one field"));
    }

    Ok(fields)
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use vatra_schema::draft::{AlertPatch, ResponseDraft};

    use super::*;

    #[test]
    fn time_accepts_timestamp_or_future_duration() {
        assert_eq!(
            time("2025-11-24T16:00:00.123Z"),
            Ok(WallMs(1_764_000_000_123))
        );

        let before = now().0;
        let ahead = time("48h").unwrap().0;
        assert!((before + 48 * 3_600_000..=now().0 + 48 * 3_600_000).contains(&ahead));
        for bad in ["", "tomorrow", "2025-13-01T00:00:00Z", "4000days"] {
            assert!(time(bad).is_err(), "{bad:?} was accepted");
        }
    }

    #[test]
    fn filter_requires_name_and_value() {
        assert_eq!(
            filter("severity=severe"),
            Ok(("severity".into(), "severe".into()))
        );
        assert!(
            filter("severity").is_err() && filter("=x").is_err() && filter("cursor=x").is_err()
        );
    }

    #[test]
    fn patch_combines_sets_deltas_and_clears() {
        let fields = json!({"title": "t"}).as_object().cloned().unwrap();
        let add = [
            pair("countries=UA").unwrap(),
            pair(r#"references={"url":"https://x"}"#).unwrap(),
        ];
        let remove = [field_key("countries=LT").unwrap()];
        let patch = patch(fields, &["lang".into()], &add, &remove).unwrap();
        let expected = json!({
            "title": "t", "lang": null,
            "countries": {"add": ["UA"], "remove": ["LT"]},
            "references": {"add": [{"url": "https://x"}]},
        });
        assert_eq!(Value::Object(patch), expected);
    }

    #[test]
    fn invalid_fields_get_the_status_that_the_node_returns() {
        let fields = || json!({"audience": ["UA"]}).as_object().cloned().unwrap();
        assert_eq!(
            parse_draft(fields(), ResponseDraft::from_json)
                .unwrap_err()
                .status(),
            Some(422)
        );
        assert_eq!(
            parse_patch(fields(), AlertPatch::from_json)
                .unwrap_err()
                .status(),
            Some(409)
        );
    }

    #[test]
    fn patch_rejects_conflicting_changes() {
        let fields = || json!({"countries": ["UA"]}).as_object().cloned().unwrap();
        assert!(patch(fields(), &["countries".into()], &[], &[]).is_err());
        assert!(patch(fields(), &[], &[("countries".into(), json!("LT"))], &[]).is_err());
        assert!(patch(Map::new(), &[], &[], &[]).is_err());
        assert!(
            patch(
                Map::new(),
                &[],
                &[],
                &[("translations".into(), "uk".into())]
            )
            .is_err()
        );
        assert!(
            field_key("x=").is_err()
                && pair("=x").is_err()
                && pair("x").is_err()
                && pair("x={").is_err()
        );
    }
}
