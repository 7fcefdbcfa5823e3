//! Integration with the site's Raft group, which replicates claims and named subscriptions among the nodes of one site.

pub(crate) mod early_messages;
pub mod host;
pub mod outage_exchange;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use vatra_site::Command;

pub(crate) use self::host::SiteHost;
use crate::threads::driver::DriverHandle;

/// Interval between checks for claims on erased alerts.
const ERASED_CLAIMS_INTERVAL: Duration = Duration::from_secs(2);

/// Distrusts the site's state after a peer has revealed that this node was rolled back, possibly with its whole disk.
pub(crate) fn on_rollback(node: &DriverHandle) {
    // Any other node of the site has a newer ledger, which corrects this one. A node that has lost its Raft log lists
    // no members until it has rejoined, but it has no quorum either.
    let status = node.site.status();
    let is_only_member = status.has_quorum && status.members.len() <= 1;
    if is_only_member || !node.site.has_siblings() {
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

/// Removes the claimants' names from the claims on erased alerts. Runs until it is cancelled.
pub(crate) async fn erase_claims(node: Arc<DriverHandle>) {
    loop {
        tokio::time::sleep(ERASED_CLAIMS_INTERVAL).await;
        let mut alerts = node.site.read(|state| {
            BTreeSet::from_iter(
                state
                    .claims
                    .iter()
                    .filter(|(_, claim)| !claim.by.is_empty())
                    .map(|(alert, _)| *alert),
            )
        });

        {
            let listing = node.listing.read();
            alerts.retain(|alert| listing.get(*alert).is_none());
        }
        if alerts.is_empty() {
            continue;
        }

        let origins = &node.origins;
        let ledger = node.origins.erasure_ledger();
        let erased = ledger.iter().flat_map(|(_, hidden)| &hidden.erased);
        let erased = BTreeSet::from_iter(
            erased.map(|(change, erased)| origins.masked_record(change, erased.record)),
        );
        for alert in alerts.intersection(&erased) {
            // Without a quorum, the next check tries again.
            if node
                .site
                .write(Command::EraseClaim { alert: *alert })
                .await
                .is_err()
            {
                break;
            }
        }
    }
}
