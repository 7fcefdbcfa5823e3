//! Who can read what: previews, alerts that get other readers, and the audiences that this node reads.

use axum::http::StatusCode;
use axum::response::Response;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use vatra_model::draft::{DraftError, json};
use vatra_model::limits::MEMBERS_MAX;
use vatra_model::schema::enums::Tlp;
use vatra_model::schema::string_schemas::{Line, Token};
use vatra_model::view::Digest;
use vatra_model::{Audience, MemberCode};

use crate::alerts::{check_reason, if_match};
use crate::api::{Call, to_json_response};
use crate::audit::with_audit_detail;
use crate::error::{ServiceError, ServiceErrorKind};
use crate::problem::Problem;
use crate::service::{Receipt, Service};

/// Who would be able to read an alert. Nothing was written.
#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
pub struct Preview {
    /// The audience with its groups resolved; null for the whole federation.
    pub audience: Option<Audience>,
    /// Those who could open it.
    pub readers: Vec<PreviewReader>,
    /// How many members the federation has, observers included.
    pub members: usize,
    /// Those who are named and could not.
    pub without_key: Vec<MemberCode>,
    /// What the writer should know, in sentences.
    pub warnings: Vec<String>,
}

/// A member that would be able to read an alert.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct PreviewReader {
    /// Its code.
    pub code: MemberCode,
    /// Its name.
    pub name: String,
    /// `member` or `observer`.
    pub role: &'static str,
    /// Whether the alert would get there now.
    pub reachable: bool,
}

/// Who is to read an alert from now on.
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ReaddressRequest {
    /// Codes, `@group` or `@all`; or `@federation` alone, to publish it unsealed.
    #[schemars(with = "Vec<Token<64>>", length(min = 1, max = MEMBERS_MAX))]
    pub audience: Vec<String>,
    /// Its label from now on; the same when absent.
    pub tlp: Option<Tlp>,
    /// Why; only the new audience reads it.
    #[schemars(with = "Option<Line>")]
    pub reason: Option<String>,
}

/// The alert that has taken the place of another.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct ReaddressResult {
    /// The new alert.
    #[serde(flatten)]
    pub receipt: Receipt,
    /// Members that are left out now. They keep the old alert, or still get it: nothing is recalled.
    pub already_delivered_to: Vec<MemberCode>,
}

/// What the caller may read of one audience.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct AudienceStatus {
    /// Its members.
    pub audience: Audience,
    /// Its alerts.
    pub alerts: u64,
    /// Its contacts.
    pub contacts: u64,
    /// Sum over their views: equal at all of its members for callers with the same clearance.
    pub digest: Digest,
}

/// All audiences that are read here.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Audiences {
    /// By their members.
    items: Vec<AudienceStatus>,
}

pub(crate) async fn list<S: Service>(call: Call<S>) -> Result<Response, Problem> {
    call.no_parameters()?;
    let _slot = call.api.shared.pools.searches.acquire(&call.caller, 1)?;
    Ok(to_json_response(StatusCode::OK, &Audiences { items: call.service().audiences(call.caller.clearance()).await? }))
}

pub(crate) async fn readdress<S: Service>(mut call: Call<S>) -> Result<Response, Problem> {
    call.no_parameters()?;
    let (id, if_match) = (call.record_id()?, if_match(call.request.headers())?);
    let readdress_request: ReaddressRequest = json::parse(&call.json_body().await?, &[])?;
    readdress_request.reason.as_deref().map_or(Ok(()), check_reason)?;
    let result = call.service().readdress_alert(&call.caller, id, readdress_request, if_match).await?;
    let status = if result.receipt.created { StatusCode::CREATED } else { StatusCode::OK };
    Ok(with_audit_detail(to_json_response(status, &result), format!("replaced by {}", result.receipt.id)))
}

/// A patch that names an audience is well formed, but a record keeps its audience for ever.
pub(crate) fn patch_problem(error: DraftError) -> Problem {
    if error.field != "audience" {
        return error.into();
    }
    ServiceError::new(ServiceErrorKind::Conflict, "the audience of a record cannot be changed")
        .with_field(error.field)
        .with_remedy(error.remedy)
        .into()
}
