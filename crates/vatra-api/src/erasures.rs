//! Routes for erasing a record on every node and tracking the members' confirmations.

use axum::http::StatusCode;
use axum::response::Response;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use vatra_model::draft::json;
use vatra_model::schema::string_schemas::Line;
use vatra_model::{MemberCode, RecordId, WallMs};

use crate::alerts::check_reason;
use crate::api::{Call, to_json_response};
use crate::audit::with_audit_detail;
use crate::problem::Problem;
use crate::{NodeReach, Service};

/// Request to erase a record.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct EraseBody {
    /// Reason for the erasure, visible to all members. For a sealed record it is written only to this node's audit log.
    #[schemars(with = "Line")]
    reason: String,
}

/// Progress of an erasure across the federation.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Erasure {
    /// Id of the erased record.
    pub id: RecordId,
    /// Member that issued the first erasure statement, from which `at` and `reason` are taken.
    pub by: Option<MemberCode>,
    /// Time at which the erasure was requested. Null until this node has the statement.
    pub at: Option<WallMs>,
    /// Reason for the erasure. Empty for a sealed record.
    pub reason: String,
    /// Number of members that have confirmed the erasure.
    pub confirmed: usize,
    /// Confirmation state of every member of the federation.
    pub members: Vec<ErasureReceipt>,
}

/// One member's confirmation state for an erasure.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct ErasureReceipt {
    /// Member code.
    pub member: MemberCode,
    /// Whether all of the member's nodes report having the erasure statements, and the member has erased its own
    /// responses.
    pub confirmed: bool,
    /// Human-readable state, such as the time since which the member has been unreachable. Times are in UTC.
    pub text: String,
    /// Delivery state of the erasure statements at each of the member's nodes.
    pub nodes: Vec<NodeReach>,
}

pub(crate) async fn erase<S: Service>(mut call: Call<S>) -> Result<Response, Problem> {
    call.no_parameters()?;
    let id = call.record_id()?;
    let EraseBody { reason } = json::parse(&call.json_body().await?, &[])?;
    check_reason(&reason)?;
    call.service().erase(&call.caller, id, reason.clone()).await?;
    Ok(with_audit_detail(read(call).await?, reason))
}

pub(crate) async fn read<S: Service>(call: Call<S>) -> Result<Response, Problem> {
    call.no_parameters()?;
    Ok(to_json_response(StatusCode::OK, &call.service().erasure(call.record_id()?).await?))
}
