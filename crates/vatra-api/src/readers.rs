//! Named readers of the stream: their place is kept by the site, and good at each of its nodes.

use axum::http::StatusCode;
use axum::response::Response;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use vatra_model::WallMs;
use vatra_model::draft::json;
use vatra_stream::Cursor;

use crate::answers::CursorText;
use crate::api::{Call, to_json_response};
use crate::problem::Problem;
use crate::service::Service;

/// Bytes of a reader's name.
pub const READER_NAME_BYTES_MAX: usize = 64;

/// A named reader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Reader {
    /// Its name.
    pub name: String,
    /// What it has heard, as a cursor of the node at which it said so.
    #[schemars(with = "CursorText")]
    pub cursor: String,
    /// When it said so.
    pub at: WallMs,
}

/// All of them.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Readers {
    /// By name.
    items: Vec<Reader>,
}

/// How far a reader has come.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "ReaderAcknowledgement")]
pub(crate) struct AcknowledgeBody {
    /// The cursor of the last event that it is done with.
    #[schemars(with = "CursorText")]
    cursor: String,
}

/// Checks a reader's name.
pub(crate) fn check_name(name: &str) -> Result<(), Problem> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if (1..=READER_NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_plain) {
        return Ok(());
    }
    let detail = format!("a reader's name is 1 to {READER_NAME_BYTES_MAX} letters, digits, '-', '_' and '.'");
    Err(Problem::parameter("name", detail).with_limit(READER_NAME_BYTES_MAX as u64))
}

pub(crate) async fn list<S: Service>(call: Call<S>) -> Result<Response, Problem> {
    call.no_parameters()?;
    Ok(to_json_response(StatusCode::OK, &Readers { items: call.service().readers() }))
}

pub(crate) async fn acknowledge<S: Service>(mut call: Call<S>) -> Result<Response, Problem> {
    call.no_parameters()?;
    let name = call.path_parameter("name").to_owned();
    check_name(&name)?;
    let body: AcknowledgeBody = json::read(&call.json_body().await?, &[])?;
    let cursor: Cursor = body.cursor.parse()?;
    cursor.resolve(call.api.shared.hub.store_id(), call.api.shared.hub.last_position())?;
    Ok(to_json_response(StatusCode::OK, &call.service().acknowledge(&call.caller, name, cursor).await?))
}

pub(crate) async fn remove<S: Service>(call: Call<S>) -> Result<Response, Problem> {
    call.no_parameters()?;
    let name = call.path_parameter("name").to_owned();
    check_name(&name)?;
    Ok(to_json_response(StatusCode::OK, &call.service().remove_reader(name).await?))
}
