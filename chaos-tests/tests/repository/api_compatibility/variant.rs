//! Disjunctive normal form of a JSON schema, which is the same however the schema is split into named parts.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

/// One alternative of a schema, with at most one type and one constant value.
#[derive(Clone, Default)]
pub(super) struct Variant<'a> {
    pub(super) json_type: Option<&'a str>,
    pub(super) value: Option<&'a Value>,
    /// The schemas of the contents, by JSONPath suffix: `.name` for a field, `.*` for a map and `[]` for an array.
    pub(super) children: BTreeMap<String, &'a Value>,
    pub(super) required: BTreeSet<&'a str>,
    /// The fields that `then` or `else` requires.
    pub(super) conditionally_required: BTreeSet<&'a str>,
}

/// Expands the references, unions, intersections and enums at the top level of `schema`.
pub(super) fn variants<'a>(document: &'a Value, schema: &'a Value) -> Vec<Variant<'a>> {
    if schema == false {
        return Vec::new();
    }

    let mut result = vec![Variant::from_keywords(schema)];
    if schema["$ref"].is_string() {
        result = intersect(&result, &variants(document, resolve(document, schema)));
    }
    for part in elements(&schema["allOf"]) {
        result = intersect(&result, &variants(document, part));
    }
    for keyword in ["oneOf", "anyOf", "type", "enum"] {
        let Some(choices) = schema[keyword].as_array() else {
            continue;
        };

        let mut union = Vec::new();
        for choice in choices {
            match keyword {
                "type" => union.push(Variant {
                    json_type: choice.as_str(),
                    ..Variant::default()
                }),
                "enum" => union.push(Variant {
                    value: Some(choice),
                    ..Variant::default()
                }),
                _ => union.extend(variants(document, choice)),
            }
        }
        result = intersect(&result, &union);
    }

    result
}

/// Returns the target of `value` if it is a reference, and otherwise `value` itself.
pub(super) fn resolve<'a>(document: &'a Value, value: &'a Value) -> &'a Value {
    let Some(reference) = value["$ref"].as_str() else {
        return value;
    };

    document
        .pointer(reference.trim_start_matches('#'))
        .expect("the reference resolves")
}

/// Iterates over an array that may be absent.
pub(super) fn elements(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

/// Iterates over an object that may be absent.
pub(super) fn members(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

impl<'a> Variant<'a> {
    fn from_keywords(schema: &'a Value) -> Self {
        let mut children = BTreeMap::new();
        for (name, field) in members(&schema["properties"]) {
            children.insert(format!(".{name}"), field);
        }
        for (keyword, suffix) in [("additionalProperties", ".*"), ("items", "[]")] {
            if let Some(child) = schema.get(keyword).filter(|child| **child != false) {
                children.insert(suffix.to_owned(), child);
            }
        }

        let required = |schema: &'a Value| elements(&schema["required"]).filter_map(Value::as_str);
        Self {
            json_type: schema["type"].as_str(),
            value: schema.get("const"),
            children,
            required: required(schema).collect(),
            conditionally_required: required(&schema["then"])
                .chain(required(&schema["else"]))
                .collect(),
        }
    }
}

/// Merges every pair of variants. Where both define a type, value or field, the one in `right` applies.
fn intersect<'a>(left: &[Variant<'a>], right: &[Variant<'a>]) -> Vec<Variant<'a>> {
    let mut result = Vec::new();
    for first in left {
        for second in right {
            let mut both = first.clone();
            both.json_type = second.json_type.or(first.json_type);
            both.value = second.value.or(first.value);
            both.children.extend(second.children.clone());
            both.required.extend(&second.required);
            both.conditionally_required
                .extend(&second.conditionally_required);
            result.push(both);
        }
    }

    result
}
