//! Integration with the site's Raft group, which replicates serial numbers, claims and named subscriptions among the
//! nodes of one site.

mod cursors;
mod host;
mod serials;

use std::sync::Arc;

use vatra_projection::incarnations;
use vatra_projection::rows::IncarnationRow;
use vatra_site::{Site, StoreHistory};
use vatra_store::Reader;

pub(crate) use self::cursors::{PortableCursors, StreamPoint};
pub(crate) use self::host::{SiteHost, is_sibling};
pub(crate) use self::serials::SerialNumbers;
use self::serials::year_and_minute;
use crate::runtime::clock::wall;
use crate::runtime::driver::DriverHandle;

/// Starts this node's member of the site's Raft group.
pub(crate) fn start(host: SiteHost, incarnation: IncarnationRow, reader: &Reader) -> anyhow::Result<Arc<Site>> {
    let key = host.me.key;
    // A lost or restored store does not know which serial numbers it issued. Sites rarely create more than one alert
    // per minute on average, so the current minute of the year is a safe lower bound.
    let is_first = incarnations::read(reader)?.len() <= 1;
    let history =
        StoreHistory { incarnation: incarnation.number, serials_from: (!is_first).then(|| year_and_minute(wall())) };
    Ok(Arc::new(Site::start(Arc::new(host), key, history)))
}

/// Notifies subscribers of node state whenever a claim changes.
pub(crate) async fn forward_claim_changes(node: Arc<DriverHandle>) {
    let mut claims = node.site.claim_changes();
    while claims.changed().await.is_ok() {
        node.node_changes.send_modify(|changes| changes.claims += 1);
    }
}
