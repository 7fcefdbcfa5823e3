//! Upkeep of a node that runs: taking over a changed configuration, and snapshots of its store.

use axum::http::StatusCode;
use axum::response::Response;
use schemars::JsonSchema;
use serde::Serialize;

use crate::api::{Call, to_json_response};
use crate::problem::Problem;
use crate::service::Service;

/// What became of a changed configuration. Keys are named as in `node.toml`, such as `limits.subscribers`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct ReloadResult {
    /// Keys whose new values are in force now.
    pub changed: Vec<String>,
    /// Keys whose new values are taken at the next start only.
    pub needs_restart: Vec<String>,
    /// What is odd in the configuration but does not keep it from being used.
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
    call.service().write_snapshot().await?;
    Ok(to_json_response(StatusCode::OK, &serde_json::json!({})))
}
