//! The fields come from the schemas of the requests, so a new setting is covered without an edit.

use vatra_api_types::{Schemas, SinkConfig};

use super::*;

const MARKER: &str = "marker";

/// One field of a configuration, with two different values.
struct Case {
    path: String,
    values: [Value; 2],
}

/// Returns `schema` without its references and without the alternative `null`.
fn resolve<'a>(schema: &'a Value, components: &'a Map<String, Value>) -> &'a Value {
    if let Some(reference) = schema["$ref"].as_str() {
        return resolve(
            &components[reference.rsplit('/').next().unwrap()],
            components,
        );
    }
    match schema["anyOf"].as_array() {
        Some(alternatives) => resolve(&alternatives[0], components),
        None => schema,
    }
}

/// Returns one of two values of `schema`. Every free text in it contains [`MARKER`].
fn sample(schema: &Value, components: &Map<String, Value>, index: usize) -> Value {
    let schema = resolve(schema, components);
    if let Some(names) = schema["enum"].as_array() {
        return names[index].clone();
    }

    let kind = schema["type"].get(0).unwrap_or(&schema["type"]);
    match kind.as_str().unwrap() {
        "boolean" => json!(index == 0),
        "integer" => json!(index + 1),
        "string" if schema["format"] == "date-time" => json!(format!("202{index}-01-01T00:00:00Z")),
        "string" => json!(format!("{MARKER}{index}")),
        "array" => json!([sample(&schema["items"], components, index)]),
        "object" => match schema["properties"].as_object() {
            Some(fields) => {
                let field =
                    |(name, it): (&String, _)| (name.clone(), sample(it, components, index));
                Value::Object(fields.iter().map(field).collect())
            }
            // This key is valid as a name and as the ID of a contact.
            None => json!({RecordId([7; 16]).to_string(): format!("{MARKER}{index}")}),
        },
        other => panic!("no sample for the type {other}"),
    }
}

fn collect_cases(path: &str, schema: &Value, components: &Map<String, Value>, all: &mut Vec<Case>) {
    match resolve(schema, components)["properties"].as_object() {
        Some(fields) => {
            for (name, field) in fields {
                collect_cases(&child(path, name), field, components, all);
            }
        }
        None => all.push(Case {
            path: path.to_owned(),
            values: [0, 1].map(|index| sample(schema, components, index)),
        }),
    }
}

fn of_sink(settings: &Value) -> Fields {
    Fields::from(&SubscriptionRequest {
        sink: Some(serde_json::from_value(settings.clone()).unwrap()),
        ..SubscriptionRequest::default()
    })
}

fn of_source(settings: &Value) -> Fields {
    Fields::from(&serde_json::from_value::<SourceConfig>(settings.clone()).unwrap())
}

/// Calls `check` for each field of both configurations, with settings that have all fields and differ only in that one.
fn for_each_field(mut check: impl FnMut(&str, Fields, Fields)) {
    let mut schemas = Schemas::new();
    let sink = schemas.request::<SinkConfig>();
    let source = schemas.request::<SourceConfig>();
    let components = schemas.into_components();

    for (schema, fields_of) in [(sink, of_sink as fn(&Value) -> Fields), (source, of_source)] {
        let mut cases = Vec::new();
        collect_cases("", &schema, &components, &mut cases);
        assert!(cases.len() > 20);

        for Case { path, values } in cases {
            let [stored, declared] = values.map(|value| {
                let mut settings = sample(&schema, &components, 0);
                let pointer = format!("/{}", path.replace('.', "/"));
                *settings.pointer_mut(&pointer).unwrap() = value;
                fields_of(&settings)
            });
            check(&path, stored, declared);
        }
    }
}

#[test]
fn change_of_any_field_is_named() {
    for_each_field(|path, stored, declared| {
        assert_eq!(stored.differences(&stored), []);
        assert_eq!(field_names(&stored.differences(&declared)), path);
    });
}

#[test]
fn no_free_text_is_shown_except_that_of_harmless_fields() {
    let mut shown = BTreeSet::new();
    let mut exported = BTreeSet::new();
    for_each_field(|path, stored, declared| {
        let differences = json!(stored.differences(&declared));
        if differences.to_string().contains(MARKER) {
            shown.insert(path.to_owned());
        }

        for (field, value) in stored.redacted() {
            if value.to_string().contains(MARKER) {
                exported.insert(field);
            }
        }
    });

    let harmless = [
        "accepted_markings",
        "audience",
        "columns",
        "encoding",
        "from",
        "sheet",
        "subject",
    ];
    assert_eq!(Vec::from_iter(shown), harmless);
    assert_eq!(Vec::from_iter(exported), harmless);
}

#[test]
fn line_endings_of_a_text_are_not_a_difference() {
    let with = |template: &str| Fields(json!({"template": template}));
    let stored = with("{\r\n}\r\n");
    assert_eq!(stored.differences(&with("{\n}")), []);
    assert_eq!(field_names(&stored.differences(&with("{\n }"))), "template");
}

#[test]
fn white_space_around_an_item_is_not_a_difference() {
    let with = |headers: &[&str]| Fields(json!({"headers": headers}));
    let stored = with(&["A: 1 ", "B: 2"]);
    assert_eq!(stored.differences(&with(&["A: 1", "B: 2"])), []);
    assert_eq!(stored.differences(&with(&["A: 1", "B: 3"])).len(), 1);
    assert_eq!(stored.differences(&with(&["A: 1"])).len(), 1);
}

#[test]
fn recipient_is_named_only_to_those_who_see_the_contact() {
    let [seen, unseen] = [1, 2].map(|byte| RecordId([byte; 16]));
    let mut fields = Fields(json!({"attention": {
        "recipients": {"Olena": "a", "Taras": "b", "primary": "c"},
        "contacts": {seen.to_string(): "Olena", unseen.to_string(): "Taras"},
    }}));
    fields.hide_recipients(&[seen].into());

    let recipients = json!({"(hidden contact 1)": null, "Olena": null, "primary": null});
    assert_eq!(
        json!(fields.redacted()),
        json!({"attention": {"recipients": recipients}})
    );
}

#[test]
fn quoted_secret_is_removed_from_a_message() {
    let fields = Fields(json!({"to": ["a", "Duty <duty@cert.example>"]}));
    let message = "to names Duty <duty@cert.example>, which is not in sinks.allow";
    assert_eq!(
        fields.without_secrets("to", message),
        "to names a value that is not shown, which is not in sinks.allow"
    );
}

#[test]
fn public_value_stays_in_a_message() {
    let fields = Fields(json!({"subject": "alerts"}));
    let message = "subject names alerts, which is not in sinks.allow";
    assert_eq!(fields.without_secrets("subject", message), message);
}
