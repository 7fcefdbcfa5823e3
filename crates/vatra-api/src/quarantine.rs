//! Routes for the local quarantine of a member or a node.

use axum::http::StatusCode;
use axum::response::Response;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use vatra_model::WallMs;
use vatra_model::draft::json;
use vatra_model::schema::string_schemas::Line;

use crate::Service;
use crate::alerts::check_reason;
use crate::api::{Call, to_json_response};
use crate::audit::with_audit_detail;
use crate::problem::Problem;

/// Request to quarantine or release an origin.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct QuarantineBody {
    /// A member code, a node name such as `vilnius-1` or `LT/vilnius-1`, or a node key.
    origin: String,
    /// Reason, shown only at this site.
    #[schemars(with = "Option<Line>")]
    reason: Option<String>,
}

/// A member or node whose new records this site withholds.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct QuarantinedOrigin {
    /// A member code, or a node as `MEMBER/NODE`.
    pub origin: String,
    /// Time at which the quarantine began.
    pub since: WallMs,
    /// Name of the token that began the quarantine.
    pub by: String,
    /// Reason for the quarantine. May be empty.
    pub reason: String,
    /// Number of withheld records on this node that are within the caller's clearance.
    pub withheld: u64,
}

/// The origins that are in quarantine at this site.
#[derive(Serialize, JsonSchema)]
pub(crate) struct QuarantinedOrigins {
    /// Members first, then nodes.
    items: Vec<QuarantinedOrigin>,
}

pub(crate) async fn list<S: Service>(call: Call<S>) -> Result<Response, Problem> {
    call.no_parameters()?;
    let items = call.service().quarantined(&call.caller).await?;
    Ok(to_json_response(StatusCode::OK, &QuarantinedOrigins { items }))
}

pub(crate) async fn add<S: Service>(mut call: Call<S>) -> Result<Response, Problem> {
    let (origin, reason) = parse(&mut call).await?;
    call.service().quarantine(&call.caller, &origin, reason.clone()).await?;
    Ok(with_audit_detail(list(call).await?, audit_detail(origin, &reason)))
}

pub(crate) async fn release<S: Service>(mut call: Call<S>) -> Result<Response, Problem> {
    let (origin, reason) = parse(&mut call).await?;
    call.service().release_origin(&origin).await?;
    Ok(with_audit_detail(list(call).await?, audit_detail(origin, &reason)))
}

async fn parse<S: Service>(call: &mut Call<S>) -> Result<(String, String), Problem> {
    call.no_parameters()?;
    let QuarantineBody { origin, reason } = json::parse(&call.json_body().await?, &[])?;
    reason.as_deref().map(check_reason).transpose()?;
    Ok((origin, reason.unwrap_or_default()))
}

fn audit_detail(origin: String, reason: &str) -> String {
    if reason.is_empty() { origin } else { format!("{origin}: {reason}") }
}
