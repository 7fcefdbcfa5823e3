//! Erasing a record at every node, and the members' receipts for it.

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

/// The order to erase a record.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct EraseBody {
    /// Why. All members read it, unless the record is sealed: then it stays in this node's audit log.
    #[schemars(with = "Line")]
    reason: String,
}

/// How far an erasure has come.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Erasure {
    /// The record.
    pub id: RecordId,
    /// The member whose statement is the first, and gives time and reason.
    pub by: Option<MemberCode>,
    /// When it was ordered; null until the statement is held here.
    pub at: Option<WallMs>,
    /// Why; empty for a sealed record.
    pub reason: String,
    /// How many members have confirmed it.
    pub confirmed: usize,
    /// Every member of the federation.
    pub members: Vec<ErasureReceipt>,
}

/// What is known of a member about an erasure.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct ErasureReceipt {
    /// The member.
    pub member: MemberCode,
    /// All its nodes have said that they hold the statements, and it has erased its own answers.
    pub confirmed: bool,
    /// The same for people, as `PL out of reach since 14:02`; times are UTC.
    pub text: String,
    /// How far the statements have come to each of its nodes.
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
