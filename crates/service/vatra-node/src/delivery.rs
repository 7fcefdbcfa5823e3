//! Delivery of events to named subscriptions and sinks, whose settings and cursors the site replicates.
//!
//! `docs/design/delivery.md` has a map of this module.

mod audit_sinks;
mod bookmark;
mod checkpoints;
mod connectors;
mod lateness;
mod ownership;
mod paging;
mod passed;
mod portable_cursors;
mod progress;
mod record_sinks;
mod repairs;
mod requests;
mod scheduler;
mod selected_sink;
mod settings;
mod sink_changes;
mod subscriptions;
mod test_pages;
mod turn;
mod undelivered;
mod visits;

use std::sync::Arc;

pub(crate) use self::connectors::{Connectors, USE_READING_NODE, Update, successor};
use self::lateness::Lateness;
pub(crate) use self::progress::{ProgressStore, kind};
pub use self::requests::check_request;
use self::scheduler::Scheduler;
pub(crate) use self::settings::Fields;
pub use self::subscriptions::{OpenedSubscription, SubscriptionAction, Subscriptions};
pub(crate) use self::turn::Turn;
use crate::context::Context;
use crate::desk::Desk;
use crate::read::Catalog;

/// The parts of delivery on one node. Each uses only those above it.
pub(crate) struct Delivery {
    pub(crate) connectors: Arc<Connectors>,
    pub(crate) progress: Arc<ProgressStore>,
    pub(crate) lateness: Arc<Lateness>,
    pub(crate) subscriptions: Subscriptions,
    pub(crate) scheduler: Arc<Scheduler>,
}

impl Delivery {
    pub(crate) fn new(context: &Arc<Context>, catalog: &Arc<Catalog>, desk: &Desk) -> Delivery {
        let connectors = Arc::new(Connectors::new(context.clone()));
        let progress = Arc::new(ProgressStore::new(context, catalog, &connectors));
        let lateness = Arc::new(Lateness::new(context, catalog, &connectors, &progress));

        let subscriptions =
            Subscriptions::new(context, catalog, desk, &connectors, &progress, &lateness);
        let scheduler = Scheduler::new(context, catalog, desk, &connectors, &progress, &lateness);
        Delivery {
            connectors,
            progress,
            lateness,
            subscriptions,
            scheduler: Arc::new(scheduler),
        }
    }
}
