//! Log heads, served by `GET /api/v1/logs`. Cuts are drafted from this data.

use axum::http::StatusCode;
use axum::response::Response;
use schemars::JsonSchema;
use serde::Serialize;
use vatra_model::{ChangeId, EntryHash, Incarnation, LogId, MemberCode, NodeKey, Seq};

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
    /// Restricts the result to this log, and counts the changes in its entries from this sequence number.
    pub count_from: Option<(LogId, Seq)>,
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
    /// Sequence number from which a cut has ended the log.
    pub ended: Option<u64>,
    /// For a forked or ended log, the last entry that is stored beyond that point without a gap.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_stray: Option<LogEntry>,
    /// The valid erasures and checkpoints in the log.
    pub statements: Vec<LogStatement>,
    /// The erasures and checkpoints in the log that have no effect, usually because a cut has voided them.
    pub void_statements: Vec<LogStatement>,
    /// The changes that a cut before the entry `from` would void. Present only if `from` was given.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub contents: Option<LogContents>,
}

/// An erasure or checkpoint in a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct LogStatement {
    /// Change id, by which a cut lists the statement.
    pub id: ChangeId,
    /// Sequence number of the entry that contains it.
    pub seq: Seq,
    /// Type of statement.
    pub kind: StatementKind,
    /// Whether this node has already deleted what the statement removes.
    pub deleted: bool,
}

/// Type of a statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum StatementKind {
    /// Erases records on request.
    Erasure,
    /// Prunes records after the retention period.
    Checkpoint,
}

/// Number of changes of each type in a range of a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct LogContents {
    /// Alerts and contacts that are created.
    pub records: u64,
    /// Edits of alerts and contacts.
    pub edits: u64,
    /// Responses to alerts.
    pub responses: u64,
    /// Changes that this node cannot decrypt or decode.
    pub unreadable: u64,
    /// Whether the range was too long to count completely.
    pub truncated: bool,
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
    let from = parameters.take_number("from")?;
    parameters.finish(&["node", "log", "seq", "from"])?;
    match (log, seq.or(from)) {
        (Some(_), None) => return Err(Problem::parameter("seq", "seq or from is required when log is given")),
        (None, Some(_)) => return Err(Problem::parameter("log", "log is required when seq or from is given")),
        _ => {}
    }
    let query = LogsQuery { node, entry: log.zip(seq.map(Seq)), count_from: log.zip(from.map(Seq)) };
    let logs = call.service().logs(query).await?;
    Ok(to_json_response(StatusCode::OK, &Logs { logs }))
}
