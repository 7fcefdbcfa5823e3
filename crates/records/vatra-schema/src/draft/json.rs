//! Strict JSON parsing with field-level errors.
//!
//! Input is first parsed without path tracking, which is faster. On failure it is parsed again to locate the error.

use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde_path_to_error::Segment;
use vatra_protocol::FieldError;

const OBJECT_HINT: &str = "send a single JSON object in UTF-8";

/// Parses a single JSON object.
///
/// `remedies` pairs commonly sent but unsupported fields with the advice to report for them.
///
/// # Errors
/// Returns an error that names the first field that is unknown, missing or of the wrong type.
pub fn parse<T: DeserializeOwned + JsonSchema>(
    bytes: &[u8],
    remedies: &[(&str, &str)],
) -> Result<T, FieldError> {
    // serde would accept an array as the fields in declaration order, which a client never intends.
    if bytes.trim_ascii_start().first() == Some(&b'[') {
        return Err(FieldError::new(
            "",
            "must be a single JSON object, not an array",
            OBJECT_HINT,
        ));
    }
    serde_json::from_slice(bytes).map_err(|error| explain::<T>(bytes, error, remedies))
}

/// Converts a failure to parse `bytes` as `T` into an error that names the field.
fn explain<T: DeserializeOwned + JsonSchema>(
    bytes: &[u8],
    error: serde_json::Error,
    remedies: &[(&str, &str)],
) -> FieldError {
    if !error.is_data() {
        let problem = format!("is not valid JSON: {error}");
        return FieldError::new("", problem, OBJECT_HINT);
    }

    let mut reader = serde_json::Deserializer::from_slice(bytes);
    let (path, message, bounds) = match serde_path_to_error::deserialize::<_, T>(&mut reader) {
        Ok(_) => (String::new(), error.to_string(), None),
        Err(error) => {
            let message = error.inner().to_string();
            // Generating the schema costs more than parsing the input, so do it only for numbers, which have bounds.
            let is_number = [", expected i64", ", expected u"]
                .iter()
                .any(|expected| message.contains(expected));
            let bounds = if is_number {
                bounds_of::<T>(error.path())
            } else {
                None
            };
            (error.path().to_string(), message, bounds)
        }
    };

    let message = message
        .rsplit_once(" at line ")
        .map_or(message.as_str(), |(message, _)| message);
    let outer = path.trim_end_matches('?').trim_end_matches('.');
    if let Some(field) = quoted_after(message, "missing field ") {
        return FieldError::new(joined(outer, field), "is missing", "add it");
    }

    if let Some(field) = quoted_after(message, "unknown field ") {
        let known = message
            .split_once(", expected ")
            .map_or("", |(_, known)| known);
        let known = known.trim_start_matches("one of ").replace('`', "");
        let hint = remedies
            .iter()
            .find(|(name, _)| *name == field)
            .map(|(_, hint)| (*hint).to_owned());

        // The reported path may or may not already end with the unknown field.
        let field = if outer == field || outer.ends_with(&format!(".{field}")) {
            outer.into()
        } else {
            joined(outer, field)
        };
        return FieldError::new(
            field,
            "is not a known field",
            hint.unwrap_or(format!("valid fields are {known}")),
        );
    }

    if let Some(field) = quoted_after(message, "duplicate field ") {
        return FieldError::new(joined(outer, field), "is a duplicate field", "send it once");
    }

    FieldError::new(
        outer,
        describe_problem(message, &bounds.unwrap_or_default()),
        "correct the value",
    )
}

/// Rewrites a serde error message in JSON terms, as a predicate whose subject is the field.
fn describe_problem(message: &str, bounds: &str) -> String {
    if message.starts_with("must ") {
        return message.to_owned();
    }

    let (found, expected) = message.split_once(", expected ").unwrap_or((message, ""));
    if let Some(variant) = quoted_after(found, "unknown variant ") {
        return format!("must be {}, not {variant:?}", expected.replace('`', ""));
    }
    if found.starts_with("invalid length ") && expected.starts_with("struct ") {
        return "must be an object, not an array".to_owned();
    }

    let description = ["invalid type: ", "invalid value: "]
        .iter()
        .find_map(|prefix| found.strip_prefix(prefix));
    match description {
        Some(found) if !expected.is_empty() => {
            format!(
                "must be {}{bounds}, not {}",
                json_term(expected),
                json_term(found)
            )
        }
        _ => format!("is invalid: {message}"),
    }
}

/// Translates serde's name for a value or type into JSON terminology.
fn json_term(term: &str) -> &str {
    if let Some(value) = term
        .strip_suffix('`')
        .and_then(|term| term.split('`').nth(1))
    {
        return value;
    }

    match term.split_once(' ').map_or(term, |(first, _)| first) {
        "struct" | "map" => "an object",
        "sequence" => "an array",
        "string" => "a string",
        "i64" | "u64" | "u32" | "u16" | "u8" | "usize" => "an integer",
        "f64" => "a number",
        _ => match term {
            "a map" => "an object",
            "a sequence" => "an array",
            "a string" | "a borrowed string" => "a string",
            "a boolean" => "true or false",
            other => other,
        },
    }
}

/// Looks up the bounds of the number at `path` in the schema of `T`, formatted as ` from 0 to 100`.
fn bounds_of<T: JsonSchema>(path: &serde_path_to_error::Path) -> Option<String> {
    let schema = schemars::schema_for!(T).to_value();
    let mut at = &schema;
    for segment in path {
        at = match segment {
            Segment::Map { key } => at.get("properties")?.get(key)?,
            Segment::Seq { .. } => at.get("items")?,
            _ => continue,
        };
        if let Some(reference) = at.get("$ref").and_then(serde_json::Value::as_str) {
            at = schema.pointer(reference.trim_start_matches('#'))?;
        }
    }

    Some(format!(
        " from {} to {}",
        at.get("minimum")?,
        at.get("maximum")?
    ))
}

fn quoted_after<'a>(message: &'a str, prefix: &str) -> Option<&'a str> {
    message
        .strip_prefix(prefix)?
        .strip_prefix('`')?
        .split('`')
        .next()
}

fn joined(outer: &str, field: &str) -> String {
    if outer.is_empty() {
        field.to_owned()
    } else {
        format!("{outer}.{field}")
    }
}
