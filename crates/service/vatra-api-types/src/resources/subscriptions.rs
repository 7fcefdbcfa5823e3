//! Named (durable) subscriptions, whose filter and cursor are stored by the site.
//!
//! A subscription is either consumed by an API client or delivered by a sink.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use vatra_protocol::WallMs;

use crate::{CursorText, SinkConfig, SinkStatus};

/// A named subscription and its progress.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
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
    /// Whether this node reports an urgent event as late for the consumer. Only a token that is cleared for `red` sees it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub late: bool,
    /// A cursor up to which every event was acknowledged, valid on the node that issued it.
    pub cursor: String,
    /// A cursor at or before `cursor` that is valid on any node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub portable_cursor: Option<String>,
    /// Time at which the cursor was recorded.
    pub at: WallMs,
    /// Number of unacknowledged changes, whether or not they match the filter. Present only if this node issued the
    /// cursor.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub behind: Option<u64>,
    /// Whether the subscription was last consumed on this node, which cannot decrypt sealed records.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub incomplete: bool,
}

/// The subscriptions that are visible to the client.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SubscriptionList {
    /// Subscriptions, sorted by name.
    pub items: Vec<NamedSubscription>,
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
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AcknowledgeBody {
    /// Cursor of the last processed event.
    pub cursor: CursorText,
}

/// Request to redeliver events.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ReplayBody {
    /// Time from which to redeliver, by this node's clock. Defaults to the oldest event.
    pub since: Option<WallMs>,
}

/// Request to discard dead letters.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct DiscardBody {
    /// Whether to also discard cancellations and erasures. The receiver then keeps records that were withdrawn.
    pub withdrawals: bool,
}
