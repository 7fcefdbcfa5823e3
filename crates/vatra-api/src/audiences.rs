//! Audience routes: previewing an alert's recipients, readdressing an alert and listing audiences.

use axum::http::StatusCode;
use axum::response::Response;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use vatra_model::draft::{DraftError, json};
use vatra_model::limits::MEMBERS_MAX;
use vatra_model::schema::enums::Tlp;
use vatra_model::schema::string_schemas::{Line, Token};
use vatra_model::view::Digest;
use vatra_model::{Audience, MemberCode, RecordId};

use crate::alerts::{check_reason, if_match};
use crate::api::{Call, to_json_response};
use crate::audit::with_audit_detail;
use crate::error::{ServiceError, ServiceErrorKind};
use crate::problem::Problem;
use crate::service::{Receipt, Service};
use crate::{AuditEvent, Caller};

/// The members that would be able to read an alert. A preview writes nothing.
#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
pub struct Preview {
    /// The audience with groups expanded. Null for the whole federation.
    pub audience: Option<Audience>,
    /// Members that could read the alert.
    pub readers: Vec<PreviewReader>,
    /// Number of members in the federation, including observers.
    pub members: usize,
    /// Members of the audience that could not decrypt the alert.
    pub without_key: Vec<MemberCode>,
    /// Human-readable warnings for the author.
    pub warnings: Vec<String>,
}

/// A member that would be able to read an alert.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct PreviewReader {
    /// Member code.
    pub code: MemberCode,
    /// Member name.
    pub name: String,
    /// Role in the charter: `member` or `observer`.
    pub role: &'static str,
    /// Whether the member is currently reachable.
    pub reachable: bool,
}

/// Request to replace an alert with a copy for a different audience. Only the owner may readdress an alert, and
/// lowering the label or adding readers requires the operator role.
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ReaddressRequest {
    /// Member codes, `@group` or `@all`. Use `@federation` alone to publish the alert unsealed.
    #[schemars(with = "Vec<Token<64>>", length(min = 1, max = MEMBERS_MAX))]
    pub audience: Vec<String>,
    /// New TLP label. Unchanged if absent.
    pub tlp: Option<Tlp>,
    /// Reason, visible only to the new audience.
    #[schemars(with = "Option<Line>")]
    pub reason: Option<String>,
}

/// Result of readdressing an alert.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct ReaddressResult {
    /// Receipt for the replacement alert.
    #[serde(flatten)]
    pub receipt: Receipt,
    /// Members excluded from the new audience. They keep, or will still receive, the original alert, which is not
    /// recalled.
    pub already_delivered_to: Vec<MemberCode>,
    /// Fields in which the copy omits text that other members wrote, because it has a lower label or more readers.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub left_out: Vec<String>,
}

impl AuditEvent {
    /// Creates the event for a request by `caller` to change the label of `record`.
    #[must_use]
    pub fn label_change(caller: &Caller, record: RecordId, from: Tlp, to: Tlp, outcome: &'static str) -> AuditEvent {
        let subjects = vec![record.to_string(), format!("from={from}"), format!("to={to}")];
        AuditEvent { outcome, ..AuditEvent::done(format!("token {}", caller.name()), "changeLabel", subjects) }
    }
}

/// Summary of the records of one audience that the client may read.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct AudienceStatus {
    /// Members of the audience.
    pub audience: Audience,
    /// Number of alerts.
    pub alerts: u64,
    /// Number of contacts.
    pub contacts: u64,
    /// Digest of the records' views. Identical at every member of the audience for clients with the same clearance.
    pub digest: Digest,
}

/// The audiences whose records this node can read.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Audiences {
    /// Audiences, sorted by their members.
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

/// Converts a patch error into a problem. A patch of `audience` is well formed but the audience is immutable, so it
/// returns 409 instead of 422.
pub(crate) fn patch_problem(error: DraftError) -> Problem {
    if error.field != "audience" {
        return error.into();
    }
    ServiceError::new(ServiceErrorKind::Conflict, "the audience of a record cannot be changed")
        .with_field(error.field)
        .with_remedy(error.remedy)
        .into()
}
