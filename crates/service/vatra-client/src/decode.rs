//! Decoding of responses from a later version, which may contain enum values and fields that this version does not know.
//!
//! The client shows such a record as a node of its own version would: with a cautious substitute or without the value,
//! and with `newer_than_node` set. The types stay strict, because the server parses requests with them.

use std::any::Any;
use std::collections::BTreeSet;

use serde::de::DeserializeOwned;
use serde_json::{Error, Value};
use vatra_api_types::{Event, EventData};

/// Maximum number of distinct unknown values and fields in one response.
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

/// The substitutes for an unknown state that cannot be omitted. None of them claims success.
const REQUIRED_STATE_SUBSTITUTES: [&str; 5] = ["starting", "failed", "missing", "pending", "check"];

/// Decodes JSON, and tolerates unknown enum values and fields.
pub(crate) fn from_slice<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    let original = match serde_json::from_slice(bytes) {
        Ok(decoded) => return Ok(decoded),
        Err(error) => error,
    };

    from_document(serde_json::from_slice(bytes)?).ok_or(original)
}

/// Decodes a line of a stream. See [`from_slice`].
pub(crate) fn from_line<T: DeserializeOwned + 'static>(line: &[u8]) -> Result<T, Error> {
    let mut decoded = from_slice(line)?;

    // The data of an event is untagged, so a record with an unknown value matches a later variant instead of failing. An
    // alert even has the fields of a hidden record.
    if let Some(event) = (&mut decoded as &mut dyn Any).downcast_mut::<Event>()
        && matches!(event.data, EventData::Hidden { .. } | EventData::Other(_))
    {
        let data = serde_json::from_slice::<Value>(line)?["data"].take();
        if data.get("record").is_some() {
            event.data = match from_document(data.clone()) {
                Some(view) => EventData::Record(view),
                None => EventData::Other(data),
            };
        }
    }
    Ok(decoded)
}

/// Returns `None` if `document` has another fault than unknown values and fields.
fn from_document<T: DeserializeOwned>(mut document: Value) -> Option<T> {
    let error_of = |document: &Value| Some(T::deserialize(document).err()?.to_string());

    for _ in 0..=UNKNOWN_VALUES_MAX {
        match T::deserialize(&document) {
            Ok(decoded) => return Some(decoded),
            Err(error) => document = repair(&document, &error.to_string(), &error_of)?,
        }
    }
    None
}

/// Returns the unknown text that an error names, and the remedies to try, the best one first.
fn parse_error(message: &str) -> Option<(&str, Vec<Remedy>)> {
    if let Some(rest) = message.strip_prefix("unknown field `") {
        return Some((rest.split_once("`, ")?.0, vec![Remedy::OmitField]));
    }

    let (unknown, known) = match message.strip_prefix("unknown variant `") {
        Some(rest) => rest.split_once("`, expected ")?,
        None => {
            let rest = message.strip_prefix("must be one of ")?;
            let (known, found) = rest.split_once(", not ")?;
            (found.trim_matches('"'), known)
        }
    };

    let known = Vec::from_iter(known.split([' ', ',', '`']));
    let first_known = |substitutes: &[&'static str]| {
        let found = substitutes.iter().find(|it| known.contains(it))?;
        Some(Remedy::Substitute(found))
    };

    let mut remedies = vec![first_known(&SUBSTITUTES).unwrap_or(Remedy::OmitValue)];
    remedies.extend(first_known(&REQUIRED_STATE_SUBSTITUTES));
    remedies.push(Remedy::OmitElement);
    Some((unknown, remedies))
}

/// Returns a copy of `document` without the cause of the error `message`.
///
/// Serde does not report a path inside a flattened struct, so the fields that have the unknown text are tried.
fn repair(
    document: &Value,
    message: &str,
    error_of: &dyn Fn(&Value) -> Option<String>,
) -> Option<Value> {
    let (unknown, remedies) = parse_error(message)?;

    remedies.into_iter().find_map(|remedy| {
        let repair_in = |fields: &BTreeSet<&str>| {
            let mut repaired = document.clone();
            let repair = Repair {
                fields,
                unknown,
                remedy,
            };
            repair.apply(&mut repaired, "");

            let is_better = error_of(&repaired)
                .is_none_or(|next| next != message && parse_error(&next).is_some());
            is_better.then_some(repaired)
        };

        let mut fields = BTreeSet::new();
        find_fields(document, "", unknown, remedy, &mut fields);
        let mut singly = fields.iter().map(|field| BTreeSet::from([*field]));
        if let Some(repaired) = singly.find_map(|field| repair_in(&field)) {
            return Some(repaired);
        }

        // Several fields have the same fault. Others may have the same text by chance, and must keep it.
        let mut repaired = repair_in(&fields)?;
        for field in fields.clone() {
            fields.remove(field);
            match repair_in(&fields) {
                Some(smaller) => repaired = smaller,
                None => _ = fields.insert(field),
            }
        }
        Some(repaired)
    })
}

/// Collects the names of the fields that have `text` in their value or their list of values. For an unknown field, that
/// means an object with this key.
fn find_fields<'a>(
    value: &'a Value,
    name: &'a str,
    text: &str,
    remedy: Remedy,
    fields: &mut BTreeSet<&'a str>,
) {
    let is_key = remedy == Remedy::OmitField;
    match value {
        Value::String(found) if !is_key && found == text => {
            fields.insert(name);
        }
        Value::Array(items) => {
            for item in items {
                find_fields(item, name, text, remedy, fields);
            }
        }
        Value::Object(object) => {
            if is_key && object.contains_key(text) {
                fields.insert(name);
            }
            for (name, item) in object {
                find_fields(item, name, text, remedy, fields);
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
    /// Omits a field whose name is unknown, from a type that requests use too.
    OmitField,
}

struct Repair<'a> {
    fields: &'a BTreeSet<&'a str>,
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
                    && self.fields.contains(name)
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
                if self.remedy == Remedy::OmitField && self.fields.contains(name) {
                    is_changed = object.remove(self.unknown).is_some();
                }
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
            Remedy::Substitute(_) | Remedy::OmitField => false,
            Remedy::OmitValue => self.fields.contains(name) && value == self.unknown,
            // A whole record must never disappear from a list.
            Remedy::OmitElement => {
                let has_value = self.fields.iter().any(|it| value[*it] == self.unknown);
                has_value && value.get("writers").is_none()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde::{Deserialize, Serialize};
    use serde_json::{Value, json};
    use vatra_api_types::{Event, EventData, StoreState};
    use vatra_protocol::Class;
    use vatra_schema::draft::AlertDraft;
    use vatra_schema::enums::{AlertKind, Handling, PhoneUsage, Sector, Tlp};
    use vatra_schema::view::View;

    const ID: &str = "0123456789abcdef0123456789abcdef";
    const TIME: &str = "2026-11-24T02:30:00.000000Z";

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

    fn event(kind: &str, data: &Value) -> Event {
        let event = json!({
            "specversion": "1.0", "id": "7", "source": "vatra://LT/ab", "type": kind, "subject": ID, "time": TIME,
            "datacontenttype": "application/json", "cursor": "ab.7", "data": data, "later": true,
        });
        super::from_line(event.to_string().as_bytes()).unwrap()
    }

    #[test]
    fn alert_with_unknown_values_and_fields_is_not_taken_for_a_hidden_one() {
        let mut data = json!({
            "record": "alert", "id": ID, "code": "108M-SBXH", "owner": "LT", "writers": ["LT"], "kind": "sabotage",
            "status": "active", "cancel_disputed": false, "class": "flash", "title": "Grid down", "severity": "severe",
            "tlp": "green", "sectors": ["energy", "maritime"], "issued_at": TIME, "modified_at": TIME, "version": [],
            "references": [{"url": "https://example.org", "title": "Report"}], "newer_than_node": false,
        });

        let EventData::Record(View::Alert(alert)) = event("vatra.alert.merged", &data).data else {
            panic!("the event has no alert");
        };
        assert!(alert.newer_than_node);
        assert_eq!(alert.title, "Grid down");
        assert_eq!(alert.sectors, [Sector::Energy]);
        assert_eq!(
            json!(alert.references),
            json!([{"url": "https://example.org"}])
        );

        data["title"] = json!(7);
        let invalid = event("vatra.alert.updated", &data);
        assert!(matches!(invalid.data, EventData::Other(_)));

        let hidden = event("vatra.alert.left", &json!({"id": ID, "kind": "alert"}));
        assert!(matches!(hidden.data, EventData::Hidden { .. }));
    }

    #[test]
    fn one_unknown_value_in_two_fields_is_replaced_in_only_those() {
        let data = json!({
            "record": "contact", "id": ID, "code": "108M-SBXH", "owner": "LT", "writers": ["LT"], "status": "active",
            "name": "black", "tlp": "black", "tlp_clearance": "black", "issued_at": TIME, "modified_at": TIME,
            "version": [], "newer_than_node": false,
        });

        let EventData::Record(View::Contact(contact)) = event("vatra.contact.created", &data).data
        else {
            panic!("the event has no contact");
        };
        assert_eq!((contact.name.as_str(), contact.tlp), ("black", Tlp::Red));
    }

    #[test]
    fn required_state_gets_a_substitute_and_an_optional_one_is_omitted() {
        #[derive(Deserialize)]
        struct States {
            required: StoreState,
            optional: Option<StoreState>,
        }

        let states: States = super::from_slice(br#"{"required": "a", "optional": "b"}"#).unwrap();
        assert_eq!(
            (states.required, states.optional),
            (StoreState::Failed, None)
        );
    }

    #[test]
    fn requests_stay_strict() {
        let draft = json!({"kind": "outage", "title": "T", "severity": "minor", "sectors": ["energy"], "tlp": "green"});
        assert!(AlertDraft::deserialize(&draft).is_ok());

        let references = json!([{"url": "https://example.org", "title": "Report"}]);
        for (field, value) in [("kind", json!("sabotage")), ("references", references)] {
            let mut draft = draft.clone();
            draft[field] = value;
            assert!(AlertDraft::deserialize(&draft).is_err(), "{field}");
        }
    }
}
