//! This node's part in its site: what the agreement of the site's nodes needs of this one, and what it gives.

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

/// Takes part in the agreement of a node's site.
pub(crate) fn start(host: SiteHost, incarnation: IncarnationRow, reader: &Reader) -> anyhow::Result<Arc<Site>> {
    let key = host.me.key;
    // A store that was lost or put back does not know which numbers it gave out. Hardly a site makes an alert a minute, so
    // the minute of the year is past them.
    let is_first = incarnations::read(reader)?.len() <= 1;
    let history =
        StoreHistory { incarnation: incarnation.number, serials_from: (!is_first).then(|| year_and_minute(wall())) };
    Ok(Arc::new(Site::start(Arc::new(host), key, history)))
}

/// Those who follow the state of the node hear when somebody else has an alert than before.
pub(crate) async fn forward_claim_changes(node: Arc<DriverHandle>) {
    let mut claims = node.site.claim_changes();
    while claims.changed().await.is_ok() {
        node.node_changes.send_modify(|changes| changes.claims += 1);
    }
}
