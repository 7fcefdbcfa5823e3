//! Routes for the duty desk: client identity, charter, alert board, mesh topology and shift report.

use std::collections::BTreeMap;

use axum::http::StatusCode;
use axum::response::Response;
use futures::FutureExt as _;
use schemars::JsonSchema;
use serde::Serialize;
use vatra_model::schema::contact_elements::Phone;
use vatra_model::schema::enums::{Assessment, Severity, Tlp};
use vatra_model::{Audience, MemberCode, NodeKey, RecordId, WallMs};

use crate::api::{Api, Call, to_json_response};
use crate::audit::audit_reads_by_id;
use crate::auth::Caller;
use crate::claims::Claim;
use crate::pages::{self, Chunk, ReadChunk};
use crate::problem::Problem;
use crate::service::{ListQuery, Service};

/// Identity of the node that serves the API.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Identity {
    /// Node name.
    pub node: String,
    /// Member that runs the node.
    pub member: MemberCode,
}

/// Identity and permissions of the authenticated client.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Me<'a> {
    /// Name of the token: a person, desk or application.
    name: &'a str,
    /// Role: `subscriber`, `contributor`, `operator` or `admin`.
    role: &'static str,
    /// Most restrictive TLP label that the client may read.
    clearance: Tlp,
    /// Whether TAXII and the feeds serve exercises to the client instead of real data.
    exercises: bool,
    /// The other members to which the client may write. Absent if it is unrestricted.
    #[serde(skip_serializing_if = "Option::is_none")]
    may_address: Option<&'a [MemberCode]>,
    #[serde(flatten)]
    identity: Identity,
}

/// The current charter.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct CharterStatus {
    /// Federation name.
    pub federation: String,
    /// Epoch number.
    pub epoch: u64,
    /// Hash of this epoch.
    pub hash: String,
    /// Members, sorted by code.
    pub members: Vec<MemberInfo>,
    /// Named groups of members, which an audience can refer to as `@name`.
    pub groups: BTreeMap<String, Audience>,
    /// Hash of the first epoch, which uniquely identifies the federation.
    pub founding_hash: String,
}

/// A member as listed in the charter.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct MemberInfo {
    /// Member code.
    pub code: MemberCode,
    /// Member name.
    pub name: String,
    /// Role: `member` or `observer`. An observer only reads and relays.
    pub role: &'static str,
    /// Current public key for sealing records to this member, in hexadecimal.
    pub sealing_key: String,
    /// Public root key, in hexadecimal.
    pub root_key: String,
}

/// Delivery and acknowledgement state of an alert at one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum AlertProgress {
    /// No node of the member is known to have the current version of the alert. It may have an earlier version.
    Missing,
    /// At least one node of the member has the alert.
    Received,
    /// A user at the member has opened the alert.
    Seen,
    /// The member has acknowledged the alert at its current severity.
    Acknowledged,
}

/// One member's progress on an alert.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct MemberProgress {
    /// Delivery and acknowledgement state.
    pub mark: AlertProgress,
    /// The member's assessment of how it is affected, if given.
    pub assessment: Option<Assessment>,
    /// Time of the member's latest response.
    pub at: Option<WallMs>,
}

/// Mesh topology as known to this node.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct MeshStatus {
    /// All admitted nodes, including this one, sorted by key.
    pub nodes: Vec<MeshNode>,
    /// Live links as last reported by either endpoint. Each link appears once.
    pub links: Vec<MeshLink>,
}

/// A node in the mesh.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct MeshNode {
    /// Node key.
    pub key: NodeKey,
    /// Node name.
    pub name: String,
    /// Member that runs the node.
    pub member: MemberCode,
    /// Site of the node.
    pub site: String,
    /// Whether this is the local node.
    pub own: bool,
    /// Time at which the node was last seen.
    pub heard_at: Option<WallMs>,
    /// Number of entries stored locally that the node was missing at its last report. Null if it has never reported.
    pub lacks: Option<u64>,
}

/// A live link between two nodes.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct MeshLink {
    /// Key of one endpoint.
    pub from: NodeKey,
    /// Key of the other endpoint.
    pub to: NodeKey,
    /// Round-trip time, in milliseconds.
    pub rtt_ms: u32,
    /// Link cost class: `lan`, `wan` or `metered`.
    pub cost: &'static str,
}

/// The values of each field that has an unresolved conflict, with their authors. The currently displayed value comes
/// first.
pub type ConflictWriters = BTreeMap<String, Vec<ConflictingValue>>;

/// One of several values that were written to a field concurrently.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct ConflictingValue {
    /// The value. Null if the field was cleared.
    pub value: serde_json::Value,
    /// Member that wrote the value, if found in the history.
    pub member: Option<MemberCode>,
    /// Time of the write, by the writer's clock.
    pub at: Option<WallMs>,
}

/// Shift handover report for a duty desk.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct DutyReport {
    /// Strictest TLP label of the alerts and contacts in the report, and at least `green`.
    pub tlp: Tlp,
    /// Time at which the report was generated.
    pub at: WallMs,
    /// Start of the period in which alerts count as new.
    pub since: WallMs,
    /// Alerts received since `since`, most severe first.
    pub new: Vec<DutyAlert>,
    /// Active alerts that have not reached every member.
    pub not_reached: Vec<DutyAlert>,
    /// Other members' alerts that this member has not acknowledged.
    pub unanswered: Vec<DutyAlert>,
    /// Alerts whose severity was raised after this member acknowledged them.
    pub changed_since_answer: Vec<DutyAlert>,
    /// On-call contact of each member.
    pub on_call: Vec<OnCall>,
}

/// An alert in a duty report.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct DutyAlert {
    /// Alert id.
    pub id: RecordId,
    /// Short reference code, for use on the telephone.
    pub code: String,
    /// Member that owns the alert.
    pub owner: MemberCode,
    /// Alert severity.
    pub severity: Severity,
    /// TLP label of the alert.
    pub tlp: Tlp,
    /// Alert title.
    pub title: String,
    /// Time at which this node stored the alert.
    pub received_at: WallMs,
    /// Members that are not known to have received the alert.
    pub missing: Vec<MemberCode>,
    /// This site's current claim on the alert.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub claim: Option<Claim>,
}

/// The current on-call contact of a member.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct OnCall {
    /// Member code.
    pub member: MemberCode,
    /// Contact id. Null if the member has no contact with a telephone number.
    pub contact: Option<RecordId>,
    /// Strictest TLP label of the contact and of the person on shift. Null if there is no contact.
    pub tlp: Option<Tlp>,
    /// Contact name.
    pub name: Option<String>,
    /// Person on shift, if specified.
    pub person: Option<String>,
    /// Telephone numbers, in the order in which to try them.
    pub phones: Vec<Phone>,
    /// The contact's local time, such as `04:12`, if it has a time zone.
    pub local_time: Option<String>,
    /// Time at which the contact was last verified or changed.
    pub as_of: Option<WallMs>,
    /// Whether the member is unreachable over the mesh and must be notified by telephone.
    pub unreachable: bool,
}

pub(crate) async fn me<S: Service>(call: Call<S>) -> Result<Response, Problem> {
    call.no_parameters()?;
    let caller = &call.caller;
    let identity = call.service().identity();
    let me = Me {
        name: caller.name(),
        role: caller.role().as_str(),
        clearance: caller.clearance(),
        exercises: caller.is_for_exercises(),
        may_address: caller.may_address(),
        identity,
    };
    Ok(to_json_response(StatusCode::OK, &me))
}

pub(crate) async fn charter<S: Service>(call: Call<S>) -> Result<Response, Problem> {
    call.no_parameters()?;
    Ok(to_json_response(StatusCode::OK, &call.service().charter().await?))
}

pub(crate) async fn mesh<S: Service>(call: Call<S>) -> Result<Response, Problem> {
    call.no_parameters()?;
    Ok(to_json_response(StatusCode::OK, &call.service().mesh().await?))
}

/// Lists active alerts with their progress at each member.
pub(crate) async fn board<S: Service>(call: Call<S>) -> Result<Response, Problem> {
    let mut query = call.list_query()?;
    if query.filter.has("status") {
        return Err(Problem::parameter(
            "status",
            "status is not supported here, because the board lists only active alerts; use another list route",
        ));
    }
    query.filter.add("status", "active")?;
    let first = read_board(&call.api, &call.caller, query.clone()).await?;
    let (api, caller, limit) = (call.api.clone(), call.caller.clone(), query.limit);
    let more: ReadChunk = Box::new(move |before, limit| {
        // A grouped list needs a full scan to know which items it has already returned.
        let query = ListQuery { before: Some(before), limit, wants_total: query.is_grouped, ..query.clone() };
        let (api, caller) = (api.clone(), caller.clone());
        async move { read_board(&api, &caller, query).await }.boxed()
    });
    pages::page_response((&call.api, &call.caller), "{", limit, first, more)
}

async fn read_board<S: Service>(api: &Api<S>, caller: &Caller, query: ListQuery) -> Result<Chunk, Problem> {
    let _slot = query.filter.needs_view().then(|| api.shared.pools.searches.acquire(caller, 1)).transpose()?;
    Ok(pages::to_chunk(&api.shared.service, caller, "readBoard", api.shared.service.board(query).await?))
}

pub(crate) async fn duty<S: Service>(call: Call<S>) -> Result<Response, Problem> {
    let mut parameters = call.parameters()?;
    let since = parameters.take("since")?;
    parameters.finish(&["since"])?;
    let time = |text: String| {
        WallMs::parse(&text)
            .ok_or_else(|| Problem::parameter("since", "since must be a timestamp such as 2026-12-17T22:00:00Z"))
    };
    let since = since.map(time).transpose()?;
    // The report reads as many alerts as a search, so it takes a search slot.
    let _slot = call.api.shared.pools.searches.acquire(&call.caller, 1)?;
    let report = call.service().duty(&call.caller, since).await?;
    let alerts = [&report.new, &report.not_reached, &report.unanswered, &report.changed_since_answer];
    let contacts = report.on_call.iter().filter_map(|on_call| on_call.contact);
    let records = alerts.into_iter().flatten().map(|alert| alert.id).chain(contacts);
    audit_reads_by_id(call.service(), &call.caller, "readDuty", records);
    Ok(to_json_response(StatusCode::OK, &report))
}
