//! Who of this site has which alert.

use axum::http::StatusCode;
use axum::response::Response;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use vatra_model::draft::json;
use vatra_model::schema::string_schemas::Line;
use vatra_model::{RecordId, WallMs};

use crate::alerts::check_readable;
use crate::api::{Call, to_json_response};
use crate::problem::Problem;
use crate::service::Service;

/// Bytes of the name of whoever has an alert.
pub const CLAIMANT_BYTES_MAX: usize = 64;

/// Who has an alert at this site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Claim {
    /// The person or desk.
    pub by: String,
    /// The node at which it was claimed.
    pub node: String,
    /// Since when.
    pub since: WallMs,
    /// Until when, unless it is claimed again.
    pub until: WallMs,
    /// Grows with every new claim of the site: whoever acts on one can tell that it is over.
    pub token: u64,
}

/// An alert that somebody of this site has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct ClaimedAlert {
    /// The alert.
    pub alert: RecordId,
    /// Who has it.
    #[serde(flatten)]
    pub claim: Claim,
}

/// All claims of the site.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Claims {
    /// By alert.
    items: Vec<ClaimedAlert>,
}

/// What a claim says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClaimRequest {
    /// Who takes the alert.
    pub by: String,
    /// The claim of somebody else that may be ended for it, by its token.
    pub takes_over: Option<u64>,
}

/// The body of a claim, which may be absent.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "ClaimDraft")]
pub(crate) struct ClaimBody {
    /// Who takes the alert; the name of the caller's token unless it is given.
    #[schemars(with = "Option<Line>", length(max = 64), extend("x-max-bytes" = CLAIMANT_BYTES_MAX))]
    by: Option<String>,
    /// The token of the present claim, to take the alert over from whoever has it.
    takes_over: Option<u64>,
}

/// The end of a claim.
#[derive(Serialize, JsonSchema)]
pub(crate) struct ClaimReleaseResult {
    /// The claim that is over.
    released: u64,
}

pub(crate) async fn list<S: Service>(call: Call<S>) -> Result<Response, Problem> {
    call.no_parameters()?;
    Ok(to_json_response(StatusCode::OK, &Claims { items: call.service().claims(call.caller.clearance()) }))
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
