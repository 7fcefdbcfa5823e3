//! Integration with the site's Raft group, which replicates serial numbers, claims and named subscriptions among the
//! nodes of one site.

mod cursors;
mod host;
pub(crate) mod ledger_file;
mod serial_recovery;
mod serials;
pub(crate) mod sink_trust;

use std::sync::Arc;

pub(crate) use self::cursors::{PortableCursors, StreamPoint};
pub(crate) use self::host::{SiteHost, is_sibling};
pub(crate) use self::serials::SerialNumbers;
use crate::runtime::driver::DriverHandle;

/// Notifies subscribers of node state whenever a claim changes.
pub(crate) async fn forward_claim_changes(node: Arc<DriverHandle>) {
    let mut claims = node.site.claim_changes();
    while claims.changed().await.is_ok() {
        node.node_changes.send_modify(|changes| changes.claims += 1);
    }
}
