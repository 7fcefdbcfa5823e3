//! OpenAPI conformance: every response that a test receives through `Client::send` is validated against the document.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock, Mutex, PoisonError};

use jsonschema::Validator;
use serde_json::{Value, json};

use crate::client::Response;
use crate::harness::{Server, TestConfig};

/// Maximum number of lines of an NDJSON response that are validated.
const LINES_MAX: usize = 1000;

static DOCUMENT: LazyLock<Value> = LazyLock::new(vatra_api::openapi_document);
static VALIDATORS: LazyLock<Mutex<HashMap<String, Arc<Validator>>>> = LazyLock::new(Mutex::default);

/// Panics if `actual` does not conform to the OpenAPI document.
pub(crate) fn check(method: &str, target: &str, actual: &Response) {
    let path = target.split('?').next().unwrap();
    let Some(operation) = operation(method, path) else {
        return assert!(matches!(actual.status, 400 | 404 | 405), "{method} {path} is not documented");
    };
    let status = actual.status.to_string();
    let responses = &operation["responses"];
    let response = responses.get(&status).unwrap_or(&responses["default"]);
    let response = match response["$ref"].as_str() {
        Some(reference) => DOCUMENT.pointer(&reference[1..]).unwrap(),
        None => response,
    };
    let media_type = actual.header("content-type").unwrap().split(';').next().unwrap();
    let context = format!("{status} of {method} {path}");
    let content =
        response["content"].get(media_type).unwrap_or_else(|| panic!("{media_type} is not documented for {context}"));
    let values = match media_type {
        "application/json" | "application/problem+json" => vec![actual.json()],
        "application/x-ndjson" => {
            actual.text().lines().take(LINES_MAX).map(|line| serde_json::from_str(line).unwrap()).collect()
        }
        _ => return,
    };
    let validator = validator(&content["schema"]);
    for value in values {
        let errors: Vec<String> = validator.iter_errors(&value).map(|error| format!("{error:?}")).collect();
        assert!(errors.is_empty(), "{context} returned {value}, which violates the schema: {errors:#?}");
    }
}

/// Looks up the OpenAPI operation for a request method and path.
fn operation(method: &str, path: &str) -> Option<&'static Value> {
    let matches_template = |template: &str| {
        let (template, path) = (template.split('/'), path.split('/'));
        template.clone().count() == path.clone().count()
            && template.zip(path).all(|(part, given)| part.starts_with('{') || part == given)
    };
    let paths = DOCUMENT["paths"].as_object().unwrap();
    let exact = paths.get(path);
    exact
        .or_else(|| paths.iter().find(|(template, _)| matches_template(template)).map(|(_, methods)| methods))?
        .get(method.to_lowercase())
}

fn validator(schema: &Value) -> Arc<Validator> {
    let mut validators = VALIDATORS.lock().unwrap_or_else(PoisonError::into_inner);
    let build = || {
        let mut schema = schema.clone();
        schema["components"] = DOCUMENT["components"].clone();
        Arc::new(jsonschema::draft202012::options().should_validate_formats(true).build(&schema).unwrap())
    };
    validators.entry(schema.to_string()).or_insert_with(build).clone()
}

#[test]
fn request_examples_match_schema_and_are_accepted() {
    let server = Server::start(&TestConfig::default());
    let admin = server.admin();
    let mut tried = 0;
    for (path, methods) in DOCUMENT["paths"].as_object().unwrap() {
        for (method, operation) in methods.as_object().unwrap() {
            let content = &operation["requestBody"]["content"]["application/json"];
            let Some(example) = content.get("example") else { continue };
            let validator = validator(&content["schema"]);
            assert!(validator.is_valid(example), "{method} {path}: {example}");
            let record = if path.contains("contacts") {
                admin.json("POST", "/api/v1/contacts", &json!({"name": "Desk"})).json()["id"].clone()
            } else {
                admin.publish("An alert").into()
            };
            let path = path.replace("{id}", record.as_str().unwrap());
            let mut example = example.clone();
            if path == "/login" {
                example["code"] = admin.json("POST", "/api/v1/login-codes", &json!({})).json()["code"].clone();
            }
            let response = admin.json(&method.to_uppercase(), &path, &example);
            assert!(matches!(response.status, 200 | 201), "{method} {path}: {}", response.text());
            tried += 1;
        }
    }
    assert!(tried >= 9, "only {tried} examples");
}
