//! Integration with the site's Raft group, which replicates serial numbers, claims and named subscriptions among the
//! nodes of one site.

mod cursors;
mod host;
pub(crate) mod ledger_file;
mod serial_recovery;
mod serials;
pub(crate) mod sink_trust;

use std::sync::Arc;
use std::sync::atomic::Ordering;

pub(crate) use self::cursors::{PortableCursors, StreamPoint};
pub(crate) use self::host::{SiteHost, is_sibling};
pub(crate) use self::serials::SerialNumbers;
use crate::runtime::driver::DriverHandle;

/// Distrusts the site's state after a peer has revealed that this node was rolled back, possibly with its whole disk.
pub(crate) fn on_rollback(node: &DriverHandle) {
    node.serials.suspend();
    // Any other node of the site has a newer ledger, which corrects this one.
    if node.site.status().members.len() <= 1 {
        node.has_unchecked_sinks.store(true, Ordering::Relaxed);
    }
}

/// Notifies subscribers of node state whenever a claim changes.
pub(crate) async fn forward_claim_changes(node: Arc<DriverHandle>) {
    let mut claims = node.site.claim_changes();
    while claims.changed().await.is_ok() {
        node.node_changes.send_modify(|changes| changes.claims += 1);
    }
}
