//! Named (durable) subscriptions, whose filter and cursor are stored by the site.
//!
//! A subscription is either consumed by an API client or delivered by a sink.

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

/// Maximum length of a subscription name, in bytes.
pub(crate) const NAME_BYTES_MAX: usize = 64;

/// Operations on a site's named subscriptions. Changes require a quorum, but listing and consuming do not.
pub trait Subscriptions {
    /// Lists all subscriptions, sorted by name.
    fn subscriptions(&self) -> Vec<NamedSubscription>;

    /// Creates a subscription or replaces its settings.
    fn put_subscription(
        &self,
        caller: &Caller,
        name: String,
        request: SubscriptionRequest,
    ) -> impl Future<Output = Result<NamedSubscription, ServiceError>> + Send;

    /// Opens a subscription for consumption. An unknown name creates a subscription that begins at `start`.
    fn open_subscription(
        &self,
        caller: &Caller,
        name: String,
        start: Start,
    ) -> impl Future<Output = Result<OpenedSubscription, ServiceError>> + Send;

    /// Applies an action to a subscription and returns its state.
    fn control_subscription(
        &self,
        caller: &Caller,
        name: String,
        action: SubscriptionAction,
    ) -> impl Future<Output = Result<NamedSubscription, ServiceError>> + Send;
}

/// A named subscription that has been opened for consumption.
pub struct OpenedSubscription {
    /// Point from which delivery resumes.
    pub start: Start,
    /// Stored filter conditions.
    pub filter: Vec<String>,
    /// Future that resolves when the subscription is paused, repositioned or removed.
    pub changed: BoxFuture<'static, ()>,
    /// Reason why this node cannot deliver all of the subscription's events, if it cannot.
    pub incomplete: Option<String>,
}

/// An action on a named subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SubscriptionAction {
    /// Records that the consumer has processed all events up to this cursor.
    Acknowledge(Cursor),
    /// Stops delivery and keeps the cursor.
    Pause,
    /// Resumes delivery immediately, starting with the dead letters.
    Resume,
    /// Redelivers the events stored since the given time, or all events if `None`.
    Replay(Option<WallMs>),
    /// Discards the dead letters.
    Discard {
        /// Whether to include those that withdraw a record, such as cancellations and erasures.
        withdrawals: bool,
    },
    /// Deletes the subscription.
    Remove,
}

/// A named subscription and its progress.
#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
pub struct NamedSubscription {
    /// Subscription name.
    pub name: String,
    /// Filter conditions, all of which must match.
    pub filter: Vec<String>,
    /// Name of the token that consumes the subscription.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    /// The sink to which the site delivers the subscription.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sink: Option<SinkStatus>,
    /// Reason why the subscription is paused. Absent if it is not paused.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub paused: Option<String>,
    /// Last acknowledged cursor, valid on the node that issued it.
    pub cursor: String,
    /// A cursor at or before `cursor` that is valid on any node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub portable_cursor: Option<String>,
    /// Time at which the cursor was recorded.
    pub at: WallMs,
    /// Number of changes after the cursor, whether or not they match the filter. Present only if this node issued the
    /// cursor.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub behind: Option<u64>,
    /// Whether the subscription was last consumed on this node, which cannot decrypt sealed records.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub incomplete: bool,
}

/// Status of a sink. Secrets are omitted.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct SinkStatus {
    /// Protocol of the sink.
    pub kind: SinkKind,
    /// Scheme, host and port of the receiver.
    pub receiver: String,
    /// Most restrictive TLP label that the sink receives.
    pub tlp: Tlp,
    /// Whether the sink receives the audit log instead of records. `failing` and `undeliverable` then describe only
    /// this node.
    pub audit: bool,
    /// Whether the sink can receive sealed records. If not, it was created on a relay-only node, and only that node
    /// delivers it.
    pub sealed: bool,
    /// The node and token that created the sink. The sink pauses when either is revoked.
    pub created_by: SinkCreator,
    /// Name of the node that delivers the sink. Absent while it is paused, or if no reachable node can deliver it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delivered_by: Option<String>,
    /// Whether only an administrator can resume the sink, because its creator was revoked or it was recovered from a
    /// backup.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub needs_approval: bool,
    /// Whether no reachable node is able to deliver the sink. `failing` gives this node's reason.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub undeliverable: bool,
    /// The failure that is blocking delivery, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failing: Option<Failure>,
    /// Records that the receiver rejected.
    pub dead_letters: BTreeMap<RecordId, Failure>,
}

/// The creator of a sink.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct SinkCreator {
    /// Name of the node.
    pub node: String,
    /// Name of the API token on that node.
    pub token: String,
}

/// The subscriptions that are visible to the client.
#[derive(Serialize, JsonSchema)]
pub(crate) struct SubscriptionList {
    /// Subscriptions, sorted by name.
    items: Vec<NamedSubscription>,
}

/// Request to create or replace a subscription.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SubscriptionRequest {
    /// Filter conditions such as `sector=energy`, all of which must match.
    pub filter: Vec<String>,
    /// Name of the token that consumes the subscription. Exactly one of `token` and `sink` is required.
    pub token: Option<String>,
    /// The sink to which the site delivers the subscription.
    pub sink: Option<SinkConfig>,
    /// Whether a new subscription starts at the oldest event instead of now.
    pub from_start: bool,
    /// Whether to replace the settings of an existing subscription with this name. Its cursor is kept.
    pub replace: bool,
}

/// Request to acknowledge events.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct AcknowledgeBody {
    /// Cursor of the last processed event.
    #[schemars(with = "CursorText")]
    cursor: String,
}

/// Request to redeliver events.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ReplayBody {
    /// Time from which to redeliver, by this node's clock. Defaults to the oldest event.
    since: Option<WallMs>,
}

/// Request to discard dead letters.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct DiscardBody {
    /// Whether to also discard cancellations and erasures. The receiver then keeps records that were withdrawn.
    withdrawals: bool,
}

pub(crate) fn validate_name(name: &str) -> Result<String, Problem> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_plain) {
        return Ok(name.to_owned());
    }
    let detail = format!("subscription name must be 1 to {NAME_BYTES_MAX} letters, digits, '-', '_' or '.'");
    Err(Problem::parameter("name", detail).with_limit(NAME_BYTES_MAX as u64))
}

/// Replaces the record ids of dead letters with placeholders if the client's clearance is lower than the sink's.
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
        if sink.audit && !request.filter.is_empty() {
            return Err(
                Problem::field("filter", "an audit sink receives the whole audit log").with_remedy("remove the filter")
            );
        }
        // Build the sink only to validate its configuration.
        Sink::new(sink, "")?;
        if sink.kind == SinkKind::Email && request.filter.is_empty() {
            request.filter.push("class=flash".to_owned());
        }
    }
    Ok(to_json_response(
        StatusCode::OK,
        &redact_for(&call.caller, call.service().put_subscription(&call.caller, name, request).await?),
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

pub(crate) async fn discard<S: Service>(mut call: Call<S>) -> Result<Response, Problem> {
    let body = call.optional_json_body().await?;
    let DiscardBody { withdrawals } = if body.is_empty() { DiscardBody::default() } else { json::parse(&body, &[])? };
    control(call, SubscriptionAction::Discard { withdrawals }).await
}

pub(crate) async fn control<S: Service>(call: Call<S>, action: SubscriptionAction) -> Result<Response, Problem> {
    call.no_parameters()?;
    let name = validate_name(call.path_parameter("name"))?;
    let is_audit_sink =
        |item: &NamedSubscription| item.name == name && item.sink.as_ref().is_some_and(|sink| sink.audit);
    // Otherwise a lesser token could stop the forwarding of its own actions.
    if call.caller.role() >= Role::Operator && call.service().subscriptions().iter().any(is_audit_sink) {
        call.caller.check_role(Role::Admin)?;
        if call.caller.clearance() < Tlp::Red {
            return Err(Problem::forbidden("changing an audit sink requires a token that is cleared for tlp red"));
        }
    }
    let subscription = call.service().control_subscription(&call.caller, name, action).await?;
    Ok(to_json_response(StatusCode::OK, &redact_for(&call.caller, subscription)))
}
