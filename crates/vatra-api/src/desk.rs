//! What a desk asks: who am I here, who has which alert, how is the mesh linked, what needs us now.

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
use crate::auth::Caller;
use crate::claims::Claim;
use crate::pages::{self, Chunk, ReadChunk};
use crate::problem::Problem;
use crate::service::{ListQuery, Service};

/// Which node answers.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Identity {
    /// Its name.
    pub node: String,
    /// Its member.
    pub member: MemberCode,
}

/// Who calls, as the node knows the token.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Me<'a> {
    /// Name of the person, desk or program that has the token.
    name: &'a str,
    /// `subscriber`, `contributor`, `operator` or `admin`.
    role: &'static str,
    /// The strictest label that it may read.
    clearance: Tlp,
    #[serde(flatten)]
    identity: Identity,
}

/// The charter in force.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct CharterStatus {
    /// Name of the federation.
    pub federation: String,
    /// Number of the epoch.
    pub epoch: u64,
    /// Hash of the epoch.
    pub hash: String,
    /// Its members, by code.
    pub members: Vec<MemberInfo>,
    /// Sets of members that an audience can name as `@name`.
    pub groups: BTreeMap<String, Audience>,
    /// Hash of the first epoch: what tells federations apart.
    pub founding_hash: String,
}

/// A member as the charter names it.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct MemberInfo {
    /// Its code.
    pub code: MemberCode,
    /// Its name.
    pub name: String,
    /// `member`, or `observer`: reads and relays only.
    pub role: &'static str,
    /// The public key to which records for it are sealed now, hexadecimal.
    pub sealing_key: String,
}

/// How far an alert has come at a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum AlertProgress {
    /// No node of it is known to hold the alert as it is now; it may have an earlier version.
    Missing,
    /// A node of it holds the alert.
    Received,
    /// Somebody there has opened it.
    Seen,
    /// Somebody there has acknowledged it as grave as it is.
    Acknowledged,
}

/// What is known of a member about an alert.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct MemberProgress {
    /// How far the alert has come.
    pub mark: AlertProgress,
    /// How the member is affected, if it says so.
    pub assessment: Option<Assessment>,
    /// When it answered last.
    pub at: Option<WallMs>,
}

/// How the nodes are linked, as far as this one knows.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct MeshStatus {
    /// All admitted nodes, this one included, by key.
    pub nodes: Vec<MeshNode>,
    /// Live links, each once, as an end of it told last.
    pub links: Vec<MeshLink>,
}

/// A node of the mesh.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct MeshNode {
    /// Its key.
    pub key: NodeKey,
    /// Its name.
    pub name: String,
    /// Its member.
    pub member: MemberCode,
    /// Its site.
    pub site: String,
    /// Whether it is this node.
    pub own: bool,
    /// When it was last heard.
    pub heard_at: Option<WallMs>,
    /// Entries that this node holds and it does not, as it told last; null if it never told.
    pub lacks: Option<u64>,
}

/// A live link.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct MeshLink {
    /// One end.
    pub from: NodeKey,
    /// The other end.
    pub to: NodeKey,
    /// Round trip in milliseconds.
    pub rtt_ms: u32,
    /// `lan`, `wan` or `metered`.
    pub cost: &'static str,
}

/// Who wrote the values that nobody has settled yet, by field; the value that is shown now comes first.
pub type ConflictWriters = BTreeMap<String, Vec<ConflictingValue>>;

/// One of several values of a field that were written apart from each other.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct ConflictingValue {
    /// The value; null if the field was cleared.
    pub value: serde_json::Value,
    /// The member that wrote it, if the history tells.
    pub member: Option<MemberCode>,
    /// When, by the writer's clock.
    pub at: Option<WallMs>,
}

/// What a duty desk has to know at the change of a shift.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct DutyReport {
    /// When it was put together.
    pub at: WallMs,
    /// Since when alerts count as new.
    pub since: WallMs,
    /// Alerts that came here since then, the gravest first.
    pub new: Vec<DutyAlert>,
    /// Alerts in force that have not reached every member.
    pub not_reached: Vec<DutyAlert>,
    /// Alerts of others that this member has not acknowledged.
    pub unanswered: Vec<DutyAlert>,
    /// Alerts that became graver after this member acknowledged them.
    pub changed_since_answer: Vec<DutyAlert>,
    /// Whom to call in each country.
    pub on_call: Vec<OnCall>,
}

/// An alert as a duty desk lists it.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct DutyAlert {
    /// The alert.
    pub id: RecordId,
    /// Its code for the telephone.
    pub code: String,
    /// The member that made it.
    pub owner: MemberCode,
    /// How grave it is.
    pub severity: Severity,
    /// Its headline.
    pub title: String,
    /// When this node stored it.
    pub received_at: WallMs,
    /// Members that do not have it, as far as is known.
    pub missing: Vec<MemberCode>,
    /// Who of this site has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub claim: Option<Claim>,
}

/// Whom to call in a country now.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct OnCall {
    /// The country.
    pub member: MemberCode,
    /// The contact; null if the member has none with a telephone.
    pub contact: Option<RecordId>,
    /// Its name.
    pub name: Option<String>,
    /// The person on shift, if one is entered.
    pub person: Option<String>,
    /// Its telephone numbers, the first to be tried first.
    pub phones: Vec<Phone>,
    /// The hour there, as `04:12`, if the contact has a time zone.
    pub local_time: Option<String>,
    /// When somebody last checked or changed the entry.
    pub as_of: Option<WallMs>,
    /// Whether the member is out of reach: then it has to be told by telephone.
    pub unreachable: bool,
}

pub(crate) async fn me<S: Service>(call: Call<S>) -> Result<Response, Problem> {
    call.no_parameters()?;
    let caller = &call.caller;
    let identity = call.service().identity();
    let me = Me { name: caller.name(), role: caller.role().as_str(), clearance: caller.clearance(), identity };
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

/// Alerts in force with what is known of each member.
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
        // A grouped list must know which items it has given already.
        let query = ListQuery { before: Some(before), limit, wants_total: query.is_grouped, ..query.clone() };
        let (api, caller) = (api.clone(), caller.clone());
        async move { read_board(&api, &caller, query).await }.boxed()
    });
    pages::page_response((&call.api, &call.caller), "{", limit, first, more)
}

async fn read_board<S: Service>(api: &Api<S>, caller: &Caller, query: ListQuery) -> Result<Chunk, Problem> {
    let _slot = query.filter.needs_view().then(|| api.shared.pools.searches.acquire(caller, 1)).transpose()?;
    Ok(pages::to_chunk(api.shared.service.board(query).await?))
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
    // It looks into as many alerts as a search.
    let _slot = call.api.shared.pools.searches.acquire(&call.caller, 1)?;
    Ok(to_json_response(StatusCode::OK, &call.service().duty(&call.caller, since).await?))
}
