//! Replication of the site's policy without a quorum: its token revocations and quarantine rules.
//!
//! The policy is a CRDT, so each reading node sends all of it to the linked nodes of its site, and repeats it periodically.
//! Nothing is accepted from a relay, not even an acknowledgement (ADR 0101).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout};
use vatra_protocol::{NodeKey, codec};

use crate::messages::Packet;
use crate::site::Shared;
use crate::state::SiteState;

/// Interval between checks for new links and changes of the policy.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Interval at which an unchanged policy is sent again, in case a link was replaced while it was in flight.
const REPEAT_INTERVAL: Duration = Duration::from_secs(10);

/// Sends the policy to the linked siblings and relays. Never returns.
pub(crate) async fn push(shared: Arc<Shared>) {
    let mut policy = SiteState::default();
    let mut sent_at: BTreeMap<NodeKey, Instant> = BTreeMap::new();
    let mut revocations = shared.ledger.revocations.subscribe();

    loop {
        // A revocation is sent at once, because the other nodes accept the credential until it arrives.
        let _ = timeout(CHECK_INTERVAL, revocations.changed()).await;

        let relays = shared.host.linked_relays();
        let siblings = shared.host.siblings().into_iter().filter(|it| it.is_linked);
        let linked = Vec::from_iter(siblings.map(|it| it.key).chain(relays.clone()));
        sent_at.retain(|node, at| linked.contains(node) && at.elapsed() < REPEAT_INTERVAL);
        if linked.is_empty() {
            continue;
        }

        let current = shared.ledger.read(SiteState::policy);
        if current != policy {
            policy = current;
            sent_at.clear();
        }

        for node in linked {
            if sent_at.contains_key(&node) {
                continue;
            }

            // A relay passes the bytes to `Site::receive_policy`, which expects no `Packet` around them.
            let bytes = if relays.contains(&node) {
                codec::encode_serde(&policy)
            } else {
                codec::encode_serde(&Packet::Policy(Box::new(policy.clone())))
            };
            if shared.host.send(node, bytes) {
                sent_at.insert(node, Instant::now());
            }
        }
    }
}
