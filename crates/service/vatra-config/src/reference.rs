//! Generator for `docs/reference/configuration.md`. The test fails if the page is out of date; `make reference`
//! rewrites it.

use std::fmt::Write as _;
use std::path::Path;
use std::{env, fs};

use schemars::Schema;
use schemars::generate::SchemaSettings;
use schemars::transform::Transform;
use serde::Serialize;
use serde_json::{Value, json};

use super::schema::{Integer, Raw};

const INTRODUCTION: &str = "\
# Configuration reference

<!-- Generated from the configuration types by `make reference`. Do not edit. -->

A node reads `node.toml` in its directory. Relative paths are resolved against that directory, and unknown keys are
rejected. `vatra node check` validates the file, and `vatra node reload` applies changes to a running node and lists
those that require a restart. See [Run a node](../operations/running.md).
";

impl<T: Serialize> Integer<T> {
    /// Returns a transform that adds the default and the bounds to the schema of a setting.
    pub(crate) fn annotate(self) -> impl Transform {
        move |schema: &mut Schema| {
            for (name, value) in [
                ("default", &self.default),
                ("minimum", &self.min),
                ("maximum", &self.max),
            ] {
                schema.insert(name.to_owned(), json!(value));
            }
        }
    }
}

fn page() -> String {
    let settings = SchemaSettings::default().with(|settings| settings.inline_subschemas = true);
    let mut out = INTRODUCTION.to_owned();
    write_tables(
        &mut out,
        settings
            .into_generator()
            .into_root_schema_for::<Raw>()
            .as_value(),
        "",
    );
    out
}

/// Writes a section for each TOML table below `parent`, whose dotted path is `prefix`.
fn write_tables(out: &mut String, parent: &Value, prefix: &str) {
    for (name, schema) in parent["properties"].as_object().unwrap() {
        let Some(table) = as_table(schema) else {
            continue;
        };

        let header = if schema["type"] == "array" {
            format!("[[{prefix}{name}]]")
        } else {
            format!("[{prefix}{name}]")
        };
        let _ = writeln!(out, "\n## `{header}`\n\n{}\n", description(table));
        out.push_str("| Key | Values | Default | Description |\n|---|---|---|---|\n");

        for (key, setting) in table["properties"]
            .as_object()
            .unwrap()
            .iter()
            .filter(|(_, it)| as_table(it).is_none())
        {
            let is_required = table["required"]
                .as_array()
                .is_some_and(|keys| keys.contains(&json!(key)));
            let default = match &setting["default"] {
                Value::Null if is_required => "required".to_owned(),
                Value::Null => "none".to_owned(),
                value => format!("`{value}`"),
            };
            let _ = writeln!(
                out,
                "| `{key}` | {} | {default} | {} |",
                values(setting),
                description(setting)
            );
        }

        write_tables(out, table, &format!("{prefix}{name}."));
    }
}

/// Returns the schema of the table if `schema` describes a table or an array of tables.
fn as_table(schema: &Value) -> Option<&Value> {
    [schema, &schema["items"]]
        .into_iter()
        .find(|schema| schema["properties"].is_object())
}

fn description(schema: &Value) -> String {
    schema["description"]
        .as_str()
        .expect("every setting has a doc comment")
        .replace('\n', " ")
}

fn values(setting: &Value) -> String {
    if let Some(names) = setting["enum"].as_array() {
        return names
            .iter()
            .map(|name| format!("`{name}`"))
            .collect::<Vec<_>>()
            .join(", ");
    }

    // The type of an optional setting is `[TYPE, "null"]`.
    match setting["type"]
        .as_str()
        .or(setting["type"][0].as_str())
        .unwrap()
    {
        "integer" => format!("{} to {}", setting["minimum"], setting["maximum"]),
        "array" => "array of strings".to_owned(),
        other => other.to_owned(),
    }
}

#[test]
fn generated_reference_is_up_to_date() {
    let path =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/reference/configuration.md");
    if env::var_os("VATRA_UPDATE_REFERENCE").is_some() {
        fs::write(&path, page()).unwrap();
    }
    assert!(
        fs::read_to_string(&path).unwrap() == page(),
        "{} is out of date; run `make reference`",
        path.display()
    );
}
