//! Log heads, served by `GET /api/v1/logs`. Revocations are drafted from this data.

use axum::http::StatusCode;
use axum::response::Response;
use schemars::JsonSchema;
use serde::Serialize;
use vatra_model::{EntryHash, Incarnation, LogId, MemberCode, NodeKey, Seq};

use crate::api::{Call, to_json_response};
use crate::problem::Problem;
use crate::service::Service;
use crate::status::incarnation_hex;

/// Query for log heads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogsQuery {
    /// Restricts the result to the logs of this node.
    pub node: Option<NodeKey>,
    /// Restricts the result to this log, and reports the entry with this sequence number instead of the last one.
    pub entry: Option<(LogId, Seq)>,
}

/// The contiguous prefix of a log that this node stores.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct LogHead {
    /// Log id.
    pub log: LogId,
    /// Key of the node that writes the log.
    pub node: NodeKey,
    /// Name of that node.
    pub name: String,
    /// Member that runs that node.
    pub member: MemberCode,
    /// Certificate of that node, in base64.
    pub certificate: String,
    /// Store incarnation in which the log was written.
    #[serde(serialize_with = "incarnation_hex")]
    #[schemars(with = "String", regex(pattern = "^[0-9a-f]{16}$"))]
    pub incarnation: Incarnation,
    /// Number of contiguous entries stored. For a forked or ended log, only the entries before that point.
    pub entries: u64,
    /// The last contiguous entry, or the requested entry. Null if the log has no entries.
    pub last: Option<LogEntry>,
    /// Sequence number from which a revocation has ended the log.
    pub ended: Option<u64>,
}

/// Sequence number and hash of a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct LogEntry {
    /// Sequence number in the log, starting at 0.
    pub seq: Seq,
    /// Entry hash.
    pub hash: EntryHash,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Logs {
    /// Logs, sorted by id.
    logs: Vec<LogHead>,
}

pub(crate) async fn list<S: Service>(call: Call<S>) -> Result<Response, Problem> {
    let mut parameters = call.parameters()?;
    let node = parameters.take_id::<NodeKey>("node")?;
    let log = parameters.take_id::<LogId>("log")?;
    let seq = parameters.take_number("seq")?;
    parameters.finish(&["node", "log", "seq"])?;
    let entry = match (log, seq) {
        (Some(log), Some(seq)) => Some((log, Seq(seq))),
        (None, None) => None,
        (Some(_), None) => return Err(Problem::parameter("seq", "seq is required when log is given")),
        (None, Some(_)) => return Err(Problem::parameter("log", "log is required when seq is given")),
    };
    let logs = call.service().logs(LogsQuery { node, entry }).await?;
    Ok(to_json_response(StatusCode::OK, &Logs { logs }))
}
