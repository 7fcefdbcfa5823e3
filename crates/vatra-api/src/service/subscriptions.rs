//! Operations on named subscriptions, whose filter and cursor are stored by the site.

use futures::future::BoxFuture;
use vatra_api_types::{NamedSubscription, ServiceError, SubscriptionRequest};
use vatra_model::WallMs;
use vatra_stream::{Cursor, Start};

use crate::service::Caller;

/// Operations on a site's named subscriptions. Changes require a quorum, but listing and consuming do not.
pub trait SubscriptionService {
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
