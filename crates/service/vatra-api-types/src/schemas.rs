//! JSON Schema generation for the OpenAPI `components` section.

use schemars::generate::SchemaSettings;
use schemars::transform::RecursiveTransform;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde_json::{Map, Value, json};

use crate::resources::split_event_schema;

/// Collects the schemas that operations refer to.
///
/// Requests and responses have separate generators, because a type's deserialised and serialised forms can differ, for
/// example in which fields are optional.
pub struct Schemas {
    requests: SchemaGenerator,
    responses: SchemaGenerator,
}

impl Default for Schemas {
    fn default() -> Schemas {
        Schemas::new()
    }
}

impl Schemas {
    /// Creates an empty collection.
    #[must_use]
    pub fn new() -> Schemas {
        let settings = SchemaSettings::draft2020_12().with(|settings| {
            settings.definitions_path = "/components/schemas".into();
            settings
                .transforms
                .push(Box::new(RecursiveTransform(rewrite_pattern_properties)));
            settings
                .transforms
                .push(Box::new(RecursiveTransform(collapse_enum)));
            settings
                .transforms
                .push(Box::new(RecursiveTransform(remove_defaults_of_fields)));
        });
        Schemas {
            requests: settings.clone().for_deserialize().into_generator(),
            responses: settings.for_serialize().into_generator(),
        }
    }

    /// Returns the schema of `T` as a request body or parameter.
    pub fn request<T: JsonSchema>(&mut self) -> Value {
        transformed(&mut self.requests, SchemaGenerator::subschema_for::<T>)
    }

    /// Returns the schema of `T` as a response body.
    pub fn response<T: JsonSchema>(&mut self) -> Value {
        transformed(&mut self.responses, SchemaGenerator::subschema_for::<T>)
    }

    /// Returns all component schemas by name. A type used in both requests and responses appears once.
    #[must_use]
    pub fn into_components(mut self) -> Map<String, Value> {
        let mut components = self.requests.take_definitions(true);
        for (name, schema) in self.responses.take_definitions(true) {
            let earlier = components.insert(name.clone(), schema.clone());
            debug_assert!(
                earlier.is_none_or(|earlier| earlier == schema),
                "conflicting schemas are named {name}"
            );
        }

        split_event_schema(&mut components);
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

/// Collapses a `oneOf` of documented constants into one string `enum`, moving their descriptions into a list.
///
/// Many client generators would otherwise create a separate type for each value.
fn collapse_enum(schema: &mut Schema) {
    let Some(Value::Array(variants)) = schema.get("oneOf") else {
        return;
    };
    let values: Option<Vec<Value>> = variants
        .iter()
        .map(|variant| variant.get("const").cloned())
        .collect();
    let Some(values) = values else { return };
    let text = |schema: &Value| {
        schema
            .get("description")
            .and_then(Value::as_str)
            .unwrap_or_default()
            .to_owned()
    };
    let mut description = text(schema.as_value());
    for (variant, value) in variants.iter().zip(&values) {
        let line = format!("\n- `{value}`: {}", text(variant));
        description.push_str(&line.replace('"', ""));
    }

    schema.remove("oneOf");
    schema.insert("type".to_owned(), "string".into());
    schema.insert("enum".to_owned(), values.into());
    schema.insert("description".to_owned(), description.into());
}

/// Removes `default` from the fields of an object. Every such default is empty, zero or false.
///
/// TypeScript generators take a field with a default for one that is always present, and so require it in requests.
fn remove_defaults_of_fields(schema: &mut Schema) {
    let Some(Value::Object(fields)) = schema.get_mut("properties") else {
        return;
    };

    for field in fields.values_mut().filter_map(Value::as_object_mut) {
        field.remove("default");
    }
}

/// Rewrites a single `patternProperties` entry as `propertyNames` and `additionalProperties`, which more client
/// generators support.
fn rewrite_pattern_properties(schema: &mut Schema) {
    let Some(Value::Object(patterns)) = schema.get("patternProperties") else {
        return;
    };
    if patterns.len() != 1 {
        return;
    }
    let Some((pattern, values)) = patterns.iter().next() else {
        return;
    };

    let names = json!({"pattern": pattern});
    let values = values.clone();
    schema.remove("patternProperties");
    schema.insert("propertyNames".to_owned(), names);
    schema.insert("additionalProperties".to_owned(), values);
}
