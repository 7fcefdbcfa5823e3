//! Delivery of events to named subscriptions and sinks, whose settings and cursors the site replicates.

mod audit_sinks;
mod bookmark;
mod connectors;
mod lateness;
mod ownership;
mod paging;
mod portable_cursors;
mod repairs;
mod scheduler;
mod sink_changes;
mod sinks;
mod subscriptions;
mod test_pages;
mod turn;

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;

pub(crate) use self::connectors::{Connectors, USE_READING_NODE, Update, successor};
pub use self::subscriptions::{OpenedSubscription, SubscriptionAction};
pub(crate) use self::turn::Turn;
use crate::context::Context;
use crate::delivery::lateness::Lateness;
use crate::delivery::portable_cursors::PortableCursors;
use crate::desk::Desk;
use crate::read::Catalog;
use crate::unshared_pages::UnsharedPages;

/// The site's named subscriptions and sinks. Changes require a quorum, but listing and consuming do not.
pub struct Subscriptions {
    context: Arc<Context>,
    catalog: Arc<Catalog>,
    connectors: Arc<Connectors>,
    /// The source of the attention items that sinks send.
    desk: Desk,
    /// Local progress of the named subscriptions.
    cursors: PortableCursors,
    /// The connections to each named subscription whose items can be acknowledged.
    opened: Mutex<BTreeMap<String, Vec<subscriptions::Connection>>>,
    /// How long urgent events have been waiting.
    lateness: Lateness,
    unshared_pages: UnsharedPages,
    /// Whether the node is stopping. Each task that must save its progress first has a receiver.
    is_stopping: watch::Sender<bool>,
}

impl Subscriptions {
    pub(crate) fn new(
        context: Arc<Context>,
        catalog: Arc<Catalog>,
        connectors: Arc<Connectors>,
        desk: Desk,
    ) -> Subscriptions {
        Subscriptions {
            unshared_pages: UnsharedPages::load(&context.config().dir),
            context,
            catalog,
            connectors,
            desk,
            cursors: PortableCursors::default(),
            opened: Mutex::default(),
            lateness: Lateness::default(),
            is_stopping: watch::Sender::default(),
        }
    }
}
