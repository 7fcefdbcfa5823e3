//! Generation of the OpenAPI 3.1 document from the route table and the request and response types.

use serde_json::{Map, Value, json};
use vatra_api_types::routes::ROUTES;
use vatra_api_types::{Access, OperationSpec, Problem, Role, Route, Schemas};

const DESCRIPTION: &str = "The HTTP API of a Vatra node. Errors are returned as problem documents (RFC 9457). Unknown fields and \
     parameters are rejected with an error that names them. Each operation gives its minimum general role in \
     `x-vatra-role`. Strings are UTF-8: `maxLength` counts characters and `x-max-bytes` counts bytes.";

/// Returns the OpenAPI document that nodes serve at `/api/v1/openapi.json`.
#[must_use]
pub fn document() -> Value {
    let mut schemas = Schemas::new();
    let mut paths = Map::new();
    for route in ROUTES {
        let methods = paths.entry(route.path).or_insert_with(|| json!({}));
        methods[route.method.as_str().to_ascii_lowercase()] = operation(route, &mut schemas);
    }

    let problem = schemas.response::<Problem>();
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Vatra",
            "version": env!("CARGO_PKG_VERSION"),
            "description": DESCRIPTION,
            "license": {"name": "Apache-2.0 OR MIT", "identifier": "Apache-2.0 OR MIT"},
        },
        "servers": [{"url": "/", "description": "The node that served this document"}],
        "security": [{"token": []}],
        "paths": paths,
        "components": {
            "securitySchemes": {"token": {
                "type": "http",
                "scheme": "bearer",
                "description": describe_roles(),
            }},
            "schemas": schemas.into_components(),
            "responses": {"Problem": {
                "description": "The request failed. Nothing was changed unless `detail` states otherwise.",
                "headers": {
                    "Retry-After": {"description": "Seconds to wait before retrying", "schema": {"type": "integer"}},
                    "WWW-Authenticate": {"description": "Authentication challenge, sent with status 401", "schema": {"type": "string"}},
                    "Allow": {"description": "Allowed methods, sent with status 405", "schema": {"type": "string"}},
                },
                "content": {"application/problem+json": {"schema": problem}},
            }},
        },
    })
}

fn describe_roles() -> String {
    let mut sentences = vec![format!(
        "General roles, in ascending order of privilege: {}. Each includes the permissions of the preceding ones.",
        Role::GENERAL.map(Role::as_str).join(", ")
    )];

    for role in Role::ALL {
        if let Some(operations) = role.only_operations() {
            let ids = Vec::from_iter(operations.iter().map(|operation| operation.id()));
            let ids = ids.join(", ");
            sentences.push(format!("The restricted role {role} may call only {ids}."));
        }
    }

    sentences.join(" ")
}

fn operation(route: &Route, schemas: &mut Schemas) -> Value {
    let OperationSpec {
        parameters,
        body,
        mut responses,
        ..
    } = OperationSpec::of(route, schemas);
    responses.insert(
        "default".to_owned(),
        json!({"$ref": "#/components/responses/Problem"}),
    );

    let mut operation = json!({
        "operationId": route.operation.id(),
        "summary": route.summary,
        "tags": [tag(route.path)],
        "responses": responses,
    });
    match route.access {
        Access::Open => operation["security"] = json!([]),
        Access::Role(role) => operation["x-vatra-role"] = json!(role.as_str()),
    }

    if !parameters.is_empty() {
        operation["parameters"] = Value::Array(parameters);
    }
    if let Some(body) = body {
        operation["requestBody"] = body;
    }

    operation
}

fn tag(path: &str) -> &str {
    match path
        .strip_prefix("/api/v1/")
        .unwrap_or(path)
        .trim_start_matches('/')
        .split(['/', '.'])
        .next()
    {
        Some("alerts" | "inbox" | "sources") => "alerts",
        Some("contacts" | "roster") => "contacts",
        Some("stream" | "subscriptions") => "stream",
        Some("links") => "drills",
        Some("bundle") => "bundles",
        _ => "node",
    }
}

#[cfg(test)]
mod tests;
