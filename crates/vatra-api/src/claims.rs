//! Alert claims: expiring leases that assign an alert to one person or desk within a site.

use axum::http::StatusCode;
use axum::response::Response;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use vatra_model::draft::json;
use vatra_model::schema::string_schemas::Line;
use vatra_model::{RecordId, WallMs};

use crate::alerts::check_readable;
use crate::api::{Call, to_json_response};
use crate::audit::audit_reads_by_id;
use crate::problem::Problem;
use crate::service::Service;

/// Maximum length of a claimant's name, in bytes.
pub const CLAIMANT_BYTES_MAX: usize = 64;

/// The assignment of an alert to a person or desk at this site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Claim {
    /// Name of the person or desk.
    pub by: String,
    /// Name of the node on which the claim was made.
    pub node: String,
    /// Start time of the claim.
    pub since: WallMs,
    /// Expiry time, unless the claim is renewed.
    pub until: WallMs,
    /// Fencing token. It increases with every new claim at the site, so a superseded claim can be detected.
    pub token: u64,
}

/// An alert that is claimed at this site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct ClaimedAlert {
    /// Alert id.
    pub alert: RecordId,
    /// The current claim.
    #[serde(flatten)]
    pub claim: Claim,
}

/// All current claims at this site.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Claims {
    /// Claims, sorted by alert id.
    items: Vec<ClaimedAlert>,
}

/// Request to claim an alert.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClaimRequest {
    /// Name of the claimant.
    pub by: String,
    /// Fencing token of another claimant's claim that this request may replace.
    pub takes_over: Option<u64>,
}

/// Optional request body for claiming an alert.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "ClaimDraft")]
pub(crate) struct ClaimBody {
    /// Name of the claimant. Defaults to the name of the API token.
    #[schemars(with = "Option<Line>", length(max = 64), extend("x-max-bytes" = CLAIMANT_BYTES_MAX))]
    by: Option<String>,
    /// The `token` of the current claim, to take the alert over from another claimant.
    takes_over: Option<u64>,
}

/// Result of releasing a claim.
#[derive(Serialize, JsonSchema)]
pub(crate) struct ClaimReleaseResult {
    /// The `token` of the released claim.
    released: u64,
}

pub(crate) async fn list<S: Service>(call: Call<S>) -> Result<Response, Problem> {
    call.no_parameters()?;
    let items = call.service().claims(call.caller.clearance());
    audit_reads_by_id(call.service(), &call.caller, "listClaims", items.iter().map(|item| item.alert));
    Ok(to_json_response(StatusCode::OK, &Claims { items }))
}

pub(crate) async fn claim<S: Service>(mut call: Call<S>) -> Result<Response, Problem> {
    call.no_parameters()?;
    let id = call.record_id()?;
    let body = call.optional_json_body().await?;
    let body = if body.is_empty() { ClaimBody::default() } else { json::parse(&body, &[])? };
    let by = body.by.unwrap_or_else(|| call.caller.name().to_owned());
    if by.trim().is_empty() || by.chars().any(char::is_control) {
        return Err(Problem::field("by", "by must be a single non-empty line"));
    }
    if by.len() > CLAIMANT_BYTES_MAX {
        let detail = format!("by must be at most {CLAIMANT_BYTES_MAX} bytes (got {})", by.len());
        return Err(Problem::field("by", detail).with_limit(CLAIMANT_BYTES_MAX as u64));
    }
    check_readable(&call.api, &call.caller, id).await?;
    let request = ClaimRequest { by, takes_over: body.takes_over };
    Ok(to_json_response(StatusCode::OK, &call.service().claim_alert(id, request).await?))
}

pub(crate) async fn release<S: Service>(call: Call<S>) -> Result<Response, Problem> {
    let id = call.record_id()?;
    let mut parameters = call.parameters()?;
    let token = parameters.take("token")?;
    parameters.finish(&["token"])?;
    let token = token.and_then(|token| token.parse().ok());
    let token = token.ok_or_else(|| {
        Problem::parameter("token", "token is required and must be the number of the claim to release")
    })?;
    check_readable(&call.api, &call.caller, id).await?;
    call.service().release_alert(id, token).await?;
    Ok(to_json_response(StatusCode::OK, &ClaimReleaseResult { released: token }))
}
