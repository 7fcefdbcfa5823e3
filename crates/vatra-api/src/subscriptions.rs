//! Subscriptions with a name: the site keeps their filter and their place. A program follows one, or a sink delivers it.

use std::collections::BTreeMap;

use axum::http::StatusCode;
use axum::response::Response;
use futures::future::BoxFuture;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use vatra_model::draft::json;
use vatra_model::schema::enums::Tlp;
use vatra_model::{RecordId, WallMs};
use vatra_sinks::{Failure, Sink, SinkConfig, SinkKind};
use vatra_stream::{Cursor, Filter, Start};

use crate::api::{Call, to_json_response};
use crate::responses::CursorText;
use crate::{Caller, Problem, Role, Service, ServiceError};

/// Bytes of a name.
pub(crate) const NAME_BYTES_MAX: usize = 64;

/// The named subscriptions of a node's site. Changes need a quorum; reading and following do not.
pub trait Subscriptions {
    /// All of them, by name.
    fn subscriptions(&self) -> Vec<NamedSubscription>;

    /// Adds one, or replaces the settings of one.
    fn put_subscription(
        &self,
        name: String,
        request: SubscriptionRequest,
    ) -> impl Future<Output = Result<NamedSubscription, ServiceError>> + Send;

    /// Lets a program follow one; an unknown name is added, and begins at `start`.
    fn open_subscription(
        &self,
        caller: &Caller,
        name: String,
        start: Start,
    ) -> impl Future<Output = Result<OpenedSubscription, ServiceError>> + Send;

    /// Changes one.
    fn control_subscription(
        &self,
        caller: &Caller,
        name: String,
        action: SubscriptionAction,
    ) -> impl Future<Output = Result<NamedSubscription, ServiceError>> + Send;
}

/// A subscription that a program is about to follow.
pub struct OpenedSubscription {
    /// Where it goes on.
    pub start: Start,
    /// Its conditions.
    pub filter: Vec<String>,
    /// Resolves when it is paused, moved or removed.
    pub changed: BoxFuture<'static, ()>,
}

/// What is done to a subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SubscriptionAction {
    /// Its program is done with everything up to a place of this store.
    Acknowledge(Cursor),
    /// Nothing is delivered; its place stays.
    Pause,
    /// It goes on at once, with its dead letters first.
    Resume,
    /// It goes on with what was stored since a time, or with the oldest event.
    Replay(Option<WallMs>),
    /// It gives up its dead letters.
    Discard,
    /// It ends.
    Remove,
}

/// A subscription with a name.
#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
pub struct NamedSubscription {
    /// Its name.
    pub name: String,
    /// Conditions that must all hold.
    pub filter: Vec<String>,
    /// The name of the token that follows it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    /// Where the site delivers it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sink: Option<SinkStatus>,
    /// Why it is paused.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub paused: Option<String>,
    /// What is acknowledged, as a cursor of the node that served it.
    pub cursor: String,
    /// The same or an earlier place, as a cursor for any node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub portable_cursor: Option<String>,
    /// When that was noted.
    pub at: WallMs,
    /// Changes since then, matching or not, if this node served it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub behind: Option<u64>,
}

/// A sink, without its secrets.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct SinkStatus {
    /// What it speaks.
    pub kind: SinkKind,
    /// Scheme, host and port.
    pub receiver: String,
    /// The strictest label that it gets.
    pub tlp: Tlp,
    /// Why it does not get on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failing: Option<Failure>,
    /// Records that the receiver refused.
    pub dead_letters: BTreeMap<RecordId, Failure>,
}

/// All that the caller may know of.
#[derive(Serialize, JsonSchema)]
pub(crate) struct SubscriptionList {
    /// By name.
    items: Vec<NamedSubscription>,
}

/// The settings of a subscription.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SubscriptionRequest {
    /// Conditions such as `sector=energy`, which must all hold.
    pub filter: Vec<String>,
    /// The name of the token that follows it; this or `sink` is given.
    pub token: Option<String>,
    /// Where the site delivers it.
    pub sink: Option<SinkConfig>,
    /// A new one begins with the oldest event instead of now.
    pub from_start: bool,
    /// One of this name gets these settings, and keeps its place.
    pub replace: bool,
}

/// How far a program has come.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct AcknowledgeBody {
    /// The cursor of the last event that it is done with.
    #[schemars(with = "CursorText")]
    cursor: String,
}

/// From where a subscription is delivered again.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ReplayBody {
    /// By this node's clock; from the oldest event if it is absent.
    since: Option<WallMs>,
}

pub(crate) fn validate_name(name: &str) -> Result<String, Problem> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_plain) {
        return Ok(name.to_owned());
    }
    let detail = format!("subscription name must be 1 to {NAME_BYTES_MAX} letters, digits, '-', '_' or '.'");
    Err(Problem::parameter("name", detail).with_limit(NAME_BYTES_MAX as u64))
}

/// Dead letters name records, which a caller with less clearance than the sink may not know of.
fn redact_for(caller: &Caller, mut subscription: NamedSubscription) -> NamedSubscription {
    if let Some(sink) = subscription.sink.as_mut().filter(|sink| sink.tlp > caller.clearance()) {
        let placeholders = (0_u128..).map(|number| RecordId(number.to_be_bytes()));
        sink.dead_letters = placeholders.zip(std::mem::take(&mut sink.dead_letters).into_values()).collect();
    }
    subscription
}

pub(crate) fn list<S: Service>(call: &Call<S>) -> Result<Response, Problem> {
    call.no_parameters()?;
    let is_visible = |item: &NamedSubscription| {
        call.caller.role() >= Role::Operator || item.token.as_deref() == Some(call.caller.name())
    };
    let items = call
        .service()
        .subscriptions()
        .into_iter()
        .filter(is_visible)
        .map(|item| redact_for(&call.caller, item))
        .collect();
    Ok(to_json_response(StatusCode::OK, &SubscriptionList { items }))
}

pub(crate) async fn put<S: Service>(mut call: Call<S>) -> Result<Response, Problem> {
    call.no_parameters()?;
    let name = validate_name(call.path_parameter("name"))?;
    let mut request: SubscriptionRequest = json::parse(&call.json_body().await?, &[])?;
    Filter::default().with(&request.filter).map_err(|error| Problem::field("filter", error.to_string()))?;
    if request.token.is_some() == request.sink.is_some() {
        return Err(Problem::field("token", "exactly one of token and sink is required"));
    }
    if let Some(sink) = &request.sink {
        if sink.tlp > call.caller.clearance() {
            return Err(Problem::forbidden(format!(
                "sink tlp {} exceeds the token's clearance of {}",
                sink.tlp,
                call.caller.clearance()
            ))
            .with_field("tlp"));
        }
        Sink::new(sink, "")?;
        if sink.kind == SinkKind::Email && request.filter.is_empty() {
            request.filter.push("class=flash".to_owned());
        }
    }
    Ok(to_json_response(
        StatusCode::OK,
        &redact_for(&call.caller, call.service().put_subscription(name, request).await?),
    ))
}

pub(crate) async fn acknowledge<S: Service>(mut call: Call<S>) -> Result<Response, Problem> {
    let body: AcknowledgeBody = json::parse(&call.json_body().await?, &[])?;
    let cursor: Cursor = body.cursor.parse()?;
    cursor.resolve(call.api.shared.hub.store_id(), call.api.shared.hub.last_position())?;
    control(call, SubscriptionAction::Acknowledge(cursor)).await
}

pub(crate) async fn replay<S: Service>(mut call: Call<S>) -> Result<Response, Problem> {
    let body: ReplayBody = json::parse(&call.json_body().await?, &[])?;
    control(call, SubscriptionAction::Replay(body.since)).await
}

pub(crate) async fn control<S: Service>(call: Call<S>, action: SubscriptionAction) -> Result<Response, Problem> {
    call.no_parameters()?;
    let name = validate_name(call.path_parameter("name"))?;
    let subscription = call.service().control_subscription(&call.caller, name, action).await?;
    Ok(to_json_response(StatusCode::OK, &redact_for(&call.caller, subscription)))
}
