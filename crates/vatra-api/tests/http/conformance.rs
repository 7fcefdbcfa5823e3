//! The API keeps to its own description: every answer that a test reads whole is compared with it.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock, Mutex, PoisonError};

use jsonschema::Validator;
use serde_json::{Value, json};

use crate::client::Answer;
use crate::harness::{Plan, Server};

/// Lines of an answer that are compared; a hundred thousand are like the first.
const LINES_MAX: usize = 1000;

static DOCUMENT: LazyLock<Value> = LazyLock::new(vatra_api::openapi_document);
static VALIDATORS: LazyLock<Mutex<HashMap<String, Arc<Validator>>>> = LazyLock::new(Mutex::default);

/// Fails if the description does not allow this answer to a request.
pub(crate) fn check(method: &str, target: &str, answer: &Answer) {
    let path = target.split('?').next().unwrap();
    let Some(operation) = operation(method, path) else {
        return assert!(matches!(answer.status, 400 | 404 | 405), "{method} {path} is not described");
    };
    let status = answer.status.to_string();
    let responses = &operation["responses"];
    let response = responses.get(&status).unwrap_or(&responses["default"]);
    let response = match response["$ref"].as_str() {
        Some(reference) => DOCUMENT.pointer(&reference[1..]).unwrap(),
        None => response,
    };
    let media_type = answer.header("content-type").unwrap().split(';').next().unwrap();
    let what = format!("{status} of {method} {path}");
    let content =
        response["content"].get(media_type).unwrap_or_else(|| panic!("{media_type} is not described: {what}"));
    let values = match media_type {
        "application/json" | "application/problem+json" => vec![answer.json()],
        "application/x-ndjson" => {
            answer.text().lines().take(LINES_MAX).map(|line| serde_json::from_str(line).unwrap()).collect()
        }
        _ => return,
    };
    let validator = validator(&content["schema"]);
    for value in values {
        let errors: Vec<String> = validator.iter_errors(&value).map(|error| format!("{error:?}")).collect();
        assert!(errors.is_empty(), "{what} is {value}, which the description forbids: {errors:#?}");
    }
}

/// The description of an operation, found by the path of a request.
fn operation(method: &str, path: &str) -> Option<&'static Value> {
    let fits = |template: &str| {
        let (template, path) = (template.split('/'), path.split('/'));
        template.clone().count() == path.clone().count()
            && template.zip(path).all(|(part, given)| part.starts_with('{') || part == given)
    };
    let paths = DOCUMENT["paths"].as_object().unwrap();
    let exact = paths.get(path);
    exact
        .or_else(|| paths.iter().find(|(template, _)| fits(template)).map(|(_, methods)| methods))?
        .get(method.to_lowercase())
}

fn validator(schema: &Value) -> Arc<Validator> {
    let mut validators = VALIDATORS.lock().unwrap_or_else(PoisonError::into_inner);
    let made = || {
        let mut schema = schema.clone();
        schema["components"] = DOCUMENT["components"].clone();
        Arc::new(jsonschema::draft202012::options().should_validate_formats(true).build(&schema).unwrap())
    };
    validators.entry(schema.to_string()).or_insert_with(made).clone()
}

#[test]
fn every_example_is_what_the_description_says_and_is_accepted() {
    let server = Server::start(&Plan::default());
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
            let answer = admin.json(&method.to_uppercase(), &path, &example);
            assert!(matches!(answer.status, 200 | 201), "{method} {path}: {}", answer.text());
            tried += 1;
        }
    }
    assert!(tried >= 9, "only {tried} examples");
}
