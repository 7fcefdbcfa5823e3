//! Backward compatibility of the HTTP API with the OpenAPI document of a release.
//!
//! Schemas are compared by structure, so they may be renamed or inlined. Bounds, patterns and formats are not compared.
//! A test in `vatra-api` keeps `openapi.json` equal to the document that the node serves.

mod comparison;
mod variant;

use serde_json::{Value, json};

use self::comparison::breaking_changes;
use crate::crate_dir;
use crate::docs::read;

/// The routes that the compatibility policy exempts. A node serves its own console, so both change together.
const CONSOLE_ROUTES: [&str; 4] = [
    "/login",
    "/login/options",
    "/login/oidc",
    "/login/oidc/callback",
];

#[test]
fn api_is_compatible_with_version_0_5_0() {
    assert_compatible_with("golden/openapi-0.5.0.json");
}

fn assert_compatible_with(document: &str) {
    let mut released = load(document);
    let paths = released["paths"]
        .as_object_mut()
        .expect("the document has paths");
    paths.retain(|path, _| !CONSOLE_ROUTES.contains(&path.as_str()));

    let changes = breaking_changes(&released, &load("openapi.json"));

    assert!(changes.is_empty(), "{}", changes.join("\n"));
}

#[test]
fn removed_route_is_refused() {
    assert_eq!(
        changes_after("/paths", json!({})),
        ["post /alerts: removed"]
    );
}

#[test]
fn changed_role_is_refused() {
    assert_eq!(
        changes_after("/paths/~1alerts/post/x-vatra-role", json!("admin")),
        ["post /alerts: x-vatra-role changed"]
    );
}

#[test]
fn removed_parameter_is_refused() {
    assert_eq!(
        changes_after("/paths/~1alerts/post/parameters/0/in", json!("header")),
        ["post /alerts query limit: removed"]
    );
}

#[test]
fn removed_response_header_or_media_type_is_refused() {
    assert_eq!(
        changes_after("/paths/~1alerts/post/responses", json!({})),
        ["post /alerts 200: removed"]
    );
    assert_eq!(
        changes_after("/components/Response", json!({})),
        [
            "post /alerts 200 header ETag: removed",
            "post /alerts 200 application/json: removed"
        ]
    );
}

#[test]
fn removed_field_is_refused() {
    assert_eq!(
        changes_after("/components/Draft/properties", json!({})),
        ["post /alerts request application/json $.title: removed"]
    );
}

#[test]
fn removed_value_is_refused() {
    assert_eq!(
        changes_after("/components/Tlp/oneOf/0/enum", json!(["clear"])),
        [r#"post /alerts 200 application/json $.labels.*[]: value "green" removed"#]
    );
}

#[test]
fn changed_type_is_refused() {
    assert_eq!(
        changes_after(
            "/paths/~1alerts/post/parameters/0/schema/type",
            json!("string")
        ),
        ["post /alerts query limit: type integer removed"]
    );
}

#[test]
fn newly_required_input_is_refused() {
    assert_eq!(
        changes_after("/paths/~1alerts/post/parameters/0/required", json!(true)),
        ["post /alerts query limit: newly required"]
    );
    assert_eq!(
        changes_after("/paths/~1alerts/post/requestBody/required", json!(true)),
        ["post /alerts request: newly required"]
    );
    for pointer in [
        "/components/Draft/required",
        "/components/Draft/else/required",
    ] {
        assert_eq!(
            changes_after(pointer, json!(["owner"])),
            ["post /alerts request application/json $.owner: newly required"]
        );
    }
}

#[test]
fn newly_optional_or_nullable_output_is_refused() {
    assert_eq!(
        changes_after("/components/Record/required", json!([])),
        ["post /alerts 200 application/json $.id: newly optional"]
    );
    assert_eq!(
        changes_after(
            "/components/Record/properties/id/type",
            json!(["string", "null"])
        ),
        ["post /alerts 200 application/json $.id: type null added"]
    );
}

#[test]
fn additions_and_equivalent_schemas_are_accepted() {
    for (pointer, value) in [
        (
            "/components/Draft/properties",
            json!({"title": {"type": ["string", "null"]}, "body": {}}),
        ),
        ("/components/Record/required", json!(["id", "note"])),
        (
            "/components/Record/properties/note",
            json!({"type": "string"}),
        ),
        (
            "/components/Tlp",
            json!({"type": "string", "enum": ["red", "amber", "green", "clear"]}),
        ),
    ] {
        let changes = changes_after(pointer, value);
        assert!(changes.is_empty(), "{pointer}: {changes:?}");
    }

    let renamed = example().to_string().replace("Record", "Item");
    let renamed = serde_json::from_str(&renamed).unwrap();
    assert!(breaking_changes(&example(), &renamed).is_empty());
}

fn load(name: &str) -> Value {
    let text = read(&crate_dir("vatra-api").join(name));
    serde_json::from_str(&text).expect("the document is valid JSON")
}

/// Replaces the part of the example at the JSON pointer, and returns the breaking changes.
fn changes_after(pointer: &str, value: Value) -> Vec<String> {
    let mut changed = example();
    *changed
        .pointer_mut(pointer)
        .expect("the example has this part") = value;
    breaking_changes(&example(), &changed)
}

fn example() -> Value {
    json!({
        "paths": {"/alerts": {"post": {
            "x-vatra-role": "contributor",
            "parameters": [{"in": "query", "name": "limit", "required": false, "schema": {"type": "integer"}}],
            "requestBody": {
                "required": false,
                "content": {"application/json": {"schema": {"$ref": "#/components/Draft"}}},
            },
            "responses": {"200": {"$ref": "#/components/Response"}},
        }}},
        "components": {
            "Draft": {
                "type": "object",
                "properties": {"title": {"type": "string"}},
                "required": [],
                "if": {"required": ["title"]},
                "else": {"required": []},
            },
            "Response": {
                "headers": {"ETag": {"schema": {"type": "string"}}},
                "content": {"application/json": {"schema": {"$ref": "#/components/Alert"}}},
            },
            "Alert": {"allOf": [
                {"$ref": "#/components/Record"},
                {"properties": {"labels": {
                    "type": "object",
                    "additionalProperties": {"type": "array", "items": {"$ref": "#/components/Tlp"}},
                }}},
            ]},
            "Record": {
                "type": "object",
                "properties": {
                    "id": {"type": "string"},
                    "note": {"anyOf": [{"type": "string"}, {"type": "null"}]},
                    "parent": {"$ref": "#/components/Alert"},
                },
                "required": ["id"],
            },
            "Tlp": {"type": "string", "oneOf": [{"enum": ["clear", "green"]}, {"const": "red"}]},
        },
    })
}
