//! The OpenAPI description of one route.

use serde_json::{Map, Value, json};

use crate::{Route, Schemas, WriteResult};

/// Media type of newline-delimited JSON.
pub const NDJSON: &str = "application/x-ndjson";

/// The parameters, request body and success responses of a route, as OpenAPI objects.
pub struct OperationSpec<'a> {
    pub(crate) route: &'a Route,
    pub(crate) schemas: &'a mut Schemas,
    /// Parameter objects, in the order of the request's fields.
    pub parameters: Vec<Value>,
    /// Request body object.
    pub body: Option<Value>,
    /// Response objects by status code.
    pub responses: Map<String, Value>,
}

impl<'a> OperationSpec<'a> {
    /// Describes `route`, and adds the schemas that it refers to to `schemas`.
    pub fn of(route: &'a Route, schemas: &'a mut Schemas) -> OperationSpec<'a> {
        let mut spec = OperationSpec {
            route,
            schemas,
            parameters: Vec::new(),
            body: None,
            responses: Map::new(),
        };
        (route.describe)(&mut spec);
        spec
    }

    pub(crate) fn apply(&mut self, change: impl FnOnce(&mut OperationSpec<'a>)) {
        change(self);
    }

    /// Adds an optional parameter and returns it.
    pub(crate) fn parameter(
        &mut self,
        location: &str,
        name: &str,
        description: &str,
        schema: Value,
    ) -> &mut Value {
        let index = self.parameters.len();
        self.parameters.push(
            json!({"name": name, "in": location, "description": description, "required": false, "schema": schema}),
        );
        &mut self.parameters[index]
    }

    /// Sets the request body and returns its media type object.
    pub(crate) fn body(
        &mut self,
        is_required: bool,
        description: &str,
        media_type: &str,
        schema: Value,
    ) -> &mut Value {
        let body = json!({"required": is_required, "description": description, "content": {media_type: {"schema": schema}}});
        &mut self.body.insert(body)["content"][media_type]
    }

    /// Sets the response with status 200.
    pub(crate) fn ok(&mut self, description: &str, media_type: &str, schema: Value) {
        let response =
            json!({"description": description, "content": {media_type: {"schema": schema}}});
        self.responses.insert("200".to_owned(), response);
    }

    pub(crate) fn describe_ok(&mut self, description: &str) {
        self.responses["200"]["description"] = description.into();
    }

    pub(crate) fn text(&mut self, description: &str) {
        self.ok(description, "text/plain", json!({"type": "string"}));
    }

    /// Describes the responses of a route that creates a record unless it exists.
    pub(crate) fn created(&mut self) {
        self.write_result("200");
        self.write_result("201");
    }

    /// Sets the response with `status` to a result with a `Location` header.
    pub(crate) fn write_result(&mut self, status: &str) {
        let response = json!({
            "description": if status == "201" { "The record was created and is durable" } else { "The record already existed" },
            "headers": {"Location": {"description": "Path of the record", "schema": {"type": "string"}}},
            "content": {"application/json": {"schema": self.schemas.response::<WriteResult>()}},
        });
        self.responses.insert(status.to_owned(), response);
    }

    pub(crate) fn etag(&mut self) {
        let description = "Version for use in `If-Match`. Member responses do not change it";
        self.responses["200"]["headers"] =
            json!({"ETag": {"description": description, "schema": {"type": "string"}}});
    }
}
