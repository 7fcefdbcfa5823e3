//! Decoding of responses from a later version, which may contain enum values that this version does not know.
//!
//! The client shows such a record as a node of its own version would: with a cautious substitute or without the value,
//! and with `newer_than_node` set. The types stay strict, because the server parses requests with them.

use std::collections::BTreeSet;

use serde::de::DeserializeOwned;
use serde_json::{Error, Value};

/// Maximum number of distinct unknown values in one response.
const UNKNOWN_VALUES_MAX: usize = 32;

/// The substitutes for an unknown value. An enum gets the first one that it has.
const SUBSTITUTES: [&str; 9] = [
    "no-automated-action",
    "red",
    "unknown",
    "advisory",
    "active",
    "routine",
    "warning",
    "unreachable",
    "alert.updated",
];

/// Decodes JSON, and tolerates unknown enum values.
pub(crate) fn from_slice<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    let original = match serde_json::from_slice(bytes) {
        Ok(decoded) => return Ok(decoded),
        Err(error) => error,
    };

    let mut document: Value = serde_json::from_slice(bytes)?;
    for _ in 0..UNKNOWN_VALUES_MAX {
        let message = match T::deserialize(&document) {
            Ok(decoded) => return Ok(decoded),
            Err(error) => error.to_string(),
        };

        let error_of = |document: &Value| {
            T::deserialize(document)
                .err()
                .map(|error| error.to_string())
        };
        match repair(&document, &message, &error_of) {
            Some(repaired) => document = repaired,
            None => break,
        }
    }

    Err(original)
}

/// Splits the error about an unknown enum value into that value and the list of known ones.
fn parse_error(message: &str) -> Option<(&str, &str)> {
    if let Some(rest) = message.strip_prefix("unknown variant `") {
        return rest.split_once("`, expected ");
    }

    let (known, found) = message
        .strip_prefix("must be one of ")?
        .split_once(", not ")?;
    Some((found.trim_matches('"'), known))
}

/// Returns a copy of `document` without the cause of the error `message`.
///
/// Serde does not report a path inside a flattened struct, so each field that has the unknown text is tried in turn.
fn repair(
    document: &Value,
    message: &str,
    error_of: &dyn Fn(&Value) -> Option<String>,
) -> Option<Value> {
    let (unknown, known) = parse_error(message)?;
    let known = Vec::from_iter(known.split([' ', ',', '`']));
    let substitute = SUBSTITUTES
        .into_iter()
        .find(|substitute| known.contains(substitute));

    let mut fields = BTreeSet::new();
    find_fields(document, "", unknown, &mut fields);
    for remedy in [
        substitute.map_or(Remedy::OmitValue, Remedy::Substitute),
        Remedy::OmitElement,
    ] {
        for field in &fields {
            let mut repaired = document.clone();
            Repair {
                field,
                unknown,
                remedy,
            }
            .apply(&mut repaired, "");
            if error_of(&repaired)
                .is_none_or(|next| next != message && parse_error(&next).is_some())
            {
                return Some(repaired);
            }
        }
    }

    None
}

/// Collects the names of the fields that have `text` as their value, or in their list of values.
fn find_fields<'a>(value: &'a Value, name: &'a str, text: &str, fields: &mut BTreeSet<&'a str>) {
    match value {
        Value::String(found) if found == text => {
            fields.insert(name);
        }
        Value::Array(items) => {
            for item in items {
                find_fields(item, name, text, fields);
            }
        }
        Value::Object(object) => {
            for (name, item) in object {
                find_fields(item, name, text, fields);
            }
        }
        _ => {}
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Remedy {
    Substitute(&'static str),
    /// Omits an optional field, or a value in a list.
    OmitValue,
    /// Omits the element of a list that requires the value, such as a phone number of an unknown type.
    OmitElement,
}

struct Repair<'a> {
    field: &'a str,
    unknown: &'a str,
    remedy: Remedy,
}

impl Repair<'_> {
    /// Repairs `value`, which belongs to the field `name`. Returns whether it changed anything.
    fn apply(&self, value: &mut Value, name: &str) -> bool {
        let mut is_changed = false;
        match value {
            Value::String(text) => {
                if let Remedy::Substitute(substitute) = self.remedy
                    && name == self.field
                    && text == self.unknown
                {
                    substitute.clone_into(text);
                    is_changed = true;
                }
            }
            Value::Array(items) => items.retain_mut(|item| {
                let is_omitted = self.omits(item, name);
                is_changed |= is_omitted || self.apply(item, name);
                !is_omitted
            }),
            Value::Object(object) => {
                object.retain(|name, item| {
                    let is_omitted = self.omits(item, name);
                    is_changed |= is_omitted || self.apply(item, name);
                    !is_omitted
                });
                if is_changed && object.contains_key("writers") {
                    object.insert("newer_than_node".to_owned(), true.into());
                }
            }
            _ => {}
        }

        is_changed
    }

    fn omits(&self, value: &Value, name: &str) -> bool {
        match self.remedy {
            Remedy::Substitute(_) => false,
            Remedy::OmitValue => name == self.field && value == self.unknown,
            // A whole record must never disappear from a list.
            Remedy::OmitElement => {
                value[self.field] == self.unknown && value.get("writers").is_none()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde::{Deserialize, Serialize};
    use serde_json::json;
    use vatra_protocol::Class;
    use vatra_schema::enums::{AlertKind, Handling, PhoneUsage, Sector, Tlp};

    #[derive(Serialize, Deserialize)]
    struct Record {
        body: String,
        kind: AlertKind,
        tlp: Tlp,
        class: Class,
        sectors: Vec<Sector>,
        handling: Vec<Handling>,
        phones: Vec<Phone>,
        newer_than_node: bool,
    }

    #[derive(Serialize, Deserialize)]
    struct Phone {
        usage: PhoneUsage,
    }

    #[test]
    fn unknown_values_are_replaced_cautiously_and_flagged() {
        let newer = json!([{
            "body": "sabotage", "kind": "sabotage", "tlp": "black", "class": "instant",
            "sectors": ["maritime", "energy"], "handling": ["eyes-only"],
            "phones": [{"usage": "pager"}, {"usage": "fax"}],
            "writers": [], "newer_than_node": false,
        }]);
        let expected = json!([{
            "body": "sabotage", "kind": "advisory", "tlp": "red", "class": "routine",
            "sectors": ["energy"], "handling": ["no-automated-action"],
            "phones": [{"usage": "fax"}], "newer_than_node": true,
        }]);

        let decoded: Vec<Record> = super::from_slice(newer.to_string().as_bytes()).unwrap();
        assert_eq!(json!(decoded), expected);
        assert!(super::from_slice::<Vec<Record>>(br#"[{"kind": 7}]"#).is_err());
    }
}
