//! Handlers for maintaining a running node: configuration reload and store snapshots.

use axum::http::StatusCode;
use axum::response::Response;
use schemars::JsonSchema;
use serde::Serialize;

use crate::api::{Call, to_json_response};
use crate::problem::Problem;
use crate::service::Service;

/// Result of a configuration reload. Keys are named as in `node.toml`, such as `limits.subscribers`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct ReloadResult {
    /// Changed keys whose new values have been applied.
    pub changed: Vec<String>,
    /// Changed keys whose new values take effect after a restart.
    pub needs_restart: Vec<String>,
    /// Non-fatal problems in the configuration.
    pub warnings: Vec<String>,
}

pub(crate) async fn reload<S: Service>(mut call: Call<S>) -> Result<Response, Problem> {
    call.no_parameters()?;
    call.require_empty_body().await?;
    Ok(to_json_response(StatusCode::OK, &call.service().reload(&call.caller).await?))
}

pub(crate) async fn snapshot<S: Service>(mut call: Call<S>) -> Result<Response, Problem> {
    call.no_parameters()?;
    call.receive_body().await?;
    call.require_empty_body().await?;
    // Log first, because the snapshot is written even if the client disconnects.
    call.service().audit_snapshot(&call.caller);
    call.service().write_snapshot().await?;
    Ok(to_json_response(StatusCode::OK, &serde_json::json!({})))
}
