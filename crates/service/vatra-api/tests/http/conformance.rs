//! OpenAPI conformance: every response that a test receives through `Client::send` is validated against the document.
//! A successful one must also survive a round trip through its route's response type.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};

use jsonschema::Validator;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use vatra_api_types::{Endpoint, Lines, Problem, Raw, routes};
use vatra_schema::enums::Tlp;

use crate::client::{Response, alert};
use crate::harness::{Server, TestConfig};

/// Maximum number of lines of an NDJSON response that are validated.
const LINES_MAX: usize = 1000;

static DOCUMENT: LazyLock<Value> = LazyLock::new(vatra_api::openapi_document);
static VALIDATORS: LazyLock<Mutex<HashMap<String, Arc<Validator>>>> = LazyLock::new(Mutex::default);

/// Panics if `actual` does not conform to the OpenAPI document.
pub(crate) fn check(method: &str, target: &str, actual: &Response) {
    let path = target.split('?').next().unwrap();
    let Some(operation) = operation(method, path) else {
        return assert!(
            matches!(actual.status, 400 | 404 | 405),
            "{method} {path} is not documented"
        );
    };

    let status = actual.status.to_string();
    let responses = &operation["responses"];
    let response = responses.get(&status).unwrap_or(&responses["default"]);
    let response = match response["$ref"].as_str() {
        Some(reference) => DOCUMENT.pointer(&reference[1..]).unwrap(),
        None => response,
    };

    let media_type = actual
        .header("content-type")
        .unwrap()
        .split(';')
        .next()
        .unwrap();
    let context = format!("{status} of {method} {path}");
    let content = response["content"]
        .get(media_type)
        .unwrap_or_else(|| panic!("{media_type} is not documented for {context}"));

    let values = match media_type {
        "application/json" | "application/problem+json" => vec![actual.json()],
        "application/x-ndjson" => actual
            .text()
            .lines()
            .take(LINES_MAX)
            .map(|line| serde_json::from_str(line).unwrap())
            .collect(),
        _ => return,
    };

    let validator = validator(&content["schema"]);
    for value in values {
        let errors: Vec<String> = validator
            .iter_errors(&value)
            .map(|error| format!("{error:?}"))
            .collect();
        assert!(
            errors.is_empty(),
            "{context} returned {value}, which violates the schema: {errors:#?}"
        );

        let id = operation["operationId"].as_str().unwrap();
        let copy = if actual.status < 300 {
            round_trip(id, &value)
        } else {
            (&Typed::<Problem>(None)).copy(&value)
        };
        assert_eq!(copy, value, "the response type of {context} loses data");
    }
}

/// Selects how a response of type `T` is converted to that type and back.
struct Typed<T>(Option<T>);

trait RoundTrip {
    fn copy(&self, value: &Value) -> Value;
}

/// Method resolution reaches this implementation only if none of the others applies.
impl<T: Serialize + DeserializeOwned> RoundTrip for &Typed<T> {
    fn copy(&self, value: &Value) -> Value {
        json!(T::deserialize(value).unwrap_or_else(|error| panic!("{error}: {value}")))
    }
}

impl<T: Serialize + DeserializeOwned> RoundTrip for Typed<Lines<T>> {
    fn copy(&self, value: &Value) -> Value {
        (&Typed::<T>(None)).copy(value)
    }
}

impl RoundTrip for Typed<Raw> {
    fn copy(&self, value: &Value) -> Value {
        value.clone()
    }
}

macro_rules! round_trip {
    ($($route:ident => $handler:path,)+) => {
        #[allow(clippy::needless_borrow, reason = "the borrow is needed for some of the types")]
        fn round_trip(operation_id: &str, value: &Value) -> Value {
            $(if operation_id.eq_ignore_ascii_case(stringify!($route)) {
                return (&Typed::<<routes::$route as Endpoint>::Response>(None)).copy(value);
            })+
            panic!("{operation_id} is not in the route table")
        }
    };
}

vatra_api_types::handlers!(round_trip);

/// Looks up the OpenAPI operation for a request method and path.
fn operation(method: &str, path: &str) -> Option<&'static Value> {
    let matches_template = |template: &str| {
        let template = template.split('/');
        let path = path.split('/');
        template.clone().count() == path.clone().count()
            && template
                .zip(path)
                .all(|(part, given)| part.starts_with('{') || part == given)
    };

    let paths = DOCUMENT["paths"].as_object().unwrap();
    let exact = paths.get(path);
    exact
        .or_else(|| {
            paths
                .iter()
                .find(|(template, _)| matches_template(template))
                .map(|(_, methods)| methods)
        })?
        .get(method.to_lowercase())
}

fn validator(schema: &Value) -> Arc<Validator> {
    let mut validators = VALIDATORS.lock();
    let build = || {
        let mut schema = schema.clone();
        schema["components"] = DOCUMENT["components"].clone();
        Arc::new(
            jsonschema::draft202012::options()
                .should_validate_formats(true)
                .build(&schema)
                .unwrap(),
        )
    };
    validators
        .entry(schema.to_string())
        .or_insert_with(build)
        .clone()
}

#[test]
fn request_examples_match_schema_and_are_accepted() {
    // Revoking a name that this node does not know requires the highest clearance.
    let mut config = TestConfig::default();
    for token in &mut config.api.access.tokens {
        token.clearance = Tlp::Red;
    }

    let server = Server::start(&config);
    let admin = server.admin();
    let mut tried = 0;
    for (path, methods) in DOCUMENT["paths"].as_object().unwrap() {
        for (method, operation) in methods.as_object().unwrap() {
            let content = &operation["requestBody"]["content"]["application/json"];
            let Some(example) = content.get("example") else {
                continue;
            };

            let validator = validator(&content["schema"]);
            assert!(validator.is_valid(example), "{method} {path}: {example}");

            if path == "/login/oidc/callback" {
                // Only an identity provider can issue a valid code. The browser tests cover this route.
                continue;
            }

            let record = if path.contains("contacts") {
                admin
                    .json("POST", "/api/v1/contacts", &json!({"name": "Desk"}))
                    .json()["id"]
                    .clone()
            } else if path.contains("/readdress") {
                let mut sealed = alert("A sealed alert");
                sealed["audience"] = json!(["LT"]);
                admin.json("POST", "/api/v1/alerts", &sealed).json()["id"].clone()
            } else {
                admin.publish("An alert").into()
            };

            let path = path.replace("{id}", record.as_str().unwrap());
            let mut example = example.clone();
            if path == "/login" {
                example["code"] =
                    admin.json("POST", "/api/v1/login-codes", &json!({})).json()["code"].clone();
            }

            if path == "/api/v1/false-positives/withdraw" {
                let mut mistake = alert("A mistake");
                mistake["indicators"] = json!([{"iid": "a", "value": example["value"]}]);
                let id = admin.json("POST", "/api/v1/alerts", &mistake).json()["id"].clone();

                let path = format!("/api/v1/alerts/{}/response", id.as_str().unwrap());
                let report =
                    json!({"sightings": [{"id": "a", "of": "a", "kind": "false-positive"}]});
                assert_eq!(admin.json("PUT", &path, &report).status, 200);
            }

            let response = admin.json(&method.to_uppercase(), &path, &example);
            assert!(
                matches!(response.status, 200 | 201),
                "{method} {path}: {}",
                response.text()
            );
            tried += 1;
        }
    }

    assert!(tried >= 9, "only {tried} examples");
}
