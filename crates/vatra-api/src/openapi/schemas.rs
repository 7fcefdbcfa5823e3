//! Schemas of types, gathered as components.

use schemars::generate::SchemaSettings;
use schemars::transform::RecursiveTransform;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde_json::{Map, Value, json};

/// The schemas that operations refer to. What a type reads and what it writes can differ, such as in fields that may
/// be left out, so each has a generator of its own.
pub(super) struct Schemas {
    requests: SchemaGenerator,
    responses: SchemaGenerator,
}

impl Schemas {
    pub(super) fn new() -> Schemas {
        let settings = SchemaSettings::draft2020_12().with(|settings| {
            settings.definitions_path = "/components/schemas".into();
            settings.transforms.push(Box::new(RecursiveTransform(rewrite_pattern_properties)));
            settings.transforms.push(Box::new(RecursiveTransform(collapse_enum)));
        });
        Schemas {
            requests: settings.clone().for_deserialize().into_generator(),
            responses: settings.for_serialize().into_generator(),
        }
    }

    /// What a body or parameter of this type must be.
    pub(super) fn request<T: JsonSchema>(&mut self) -> Value {
        transformed(&mut self.requests, SchemaGenerator::subschema_for::<T>)
    }

    /// What an answer of this type is.
    pub(super) fn response<T: JsonSchema>(&mut self) -> Value {
        transformed(&mut self.responses, SchemaGenerator::subschema_for::<T>)
    }

    /// All components by name. A type that is read and written is described once.
    pub(super) fn into_components(mut self) -> Map<String, Value> {
        let mut components = self.requests.take_definitions(true);
        for (name, schema) in self.responses.take_definitions(true) {
            let earlier = components.insert(name.clone(), schema.clone());
            debug_assert!(earlier.is_none_or(|earlier| earlier == schema), "conflicting schemas are named {name}");
        }
        components
    }
}

fn transformed(generator: &mut SchemaGenerator, make: fn(&mut SchemaGenerator) -> Schema) -> Value {
    let mut schema = make(generator);
    for transform in generator.transforms_mut() {
        transform.transform(&mut schema);
    }
    schema.to_value()
}

/// Makes one list of words of an enum whose words are described one by one; many generators of clients make a type of
/// each otherwise.
fn collapse_enum(schema: &mut Schema) {
    let Some(Value::Array(variants)) = schema.get("oneOf") else { return };
    let values: Option<Vec<Value>> = variants.iter().map(|variant| variant.get("const").cloned()).collect();
    let Some(values) = values else { return };
    let text = |schema: &Value| schema.get("description").and_then(Value::as_str).unwrap_or_default().to_owned();
    let lines = variants.iter().zip(&values).map(|(variant, value)| format!("\n- `{}`: {}", value, text(variant)));
    let description = lines.fold(text(schema.as_value()), |all, line| all + &line.replace('"', ""));
    schema.remove("oneOf");
    schema.insert("type".to_owned(), "string".into());
    schema.insert("enum".to_owned(), values.into());
    schema.insert("description".to_owned(), description.into());
}

/// Says what keys of a map look like beside what its values are; many generators of clients do not know
/// `patternProperties`.
fn rewrite_pattern_properties(schema: &mut Schema) {
    let Some(Value::Object(patterns)) = schema.get("patternProperties") else { return };
    let Some((pattern, values)) = patterns.iter().next().filter(|_| patterns.len() == 1) else { return };
    let (names, values) = (json!({"pattern": pattern}), values.clone());
    schema.remove("patternProperties");
    schema.insert("propertyNames".to_owned(), names);
    schema.insert("additionalProperties".to_owned(), values);
}
