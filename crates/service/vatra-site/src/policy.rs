//! Replication of the site's policy without a quorum: its token revocations and quarantine rules.
//!
//! The policy is a CRDT, so each reading node sends all of it to the linked nodes of its site, and repeats it periodically.
//! Nothing is accepted from a relay, not even an acknowledgement (docs/design/delivery.md).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout};
use vatra_protocol::NodeKey;

use crate::format;
use crate::messages::Packet;
use crate::site::Shared;
use crate::state::{Revocations, SiteState};

/// Interval between checks for new links and changes of the policy.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Interval at which an unchanged policy is sent again, in case a link was replaced while it was in flight.
const REPEAT_INTERVAL: Duration = Duration::from_secs(10);

/// Sends the policy to the linked siblings and relays. Never returns.
pub(crate) async fn push(shared: Arc<Shared>) {
    let mut policy = (SiteState::default(), Revocations::default());
    let mut packets = encode(&policy.0, &policy.1);
    let mut sent_at: BTreeMap<NodeKey, Instant> = BTreeMap::new();
    let mut revocations = shared.ledger.revocations.subscribe();

    loop {
        // A revocation is sent at once, because the other nodes accept the credential until it arrives.
        let _ = timeout(CHECK_INTERVAL, revocations.changed()).await;

        let relays = shared.host.linked_relays();
        let siblings = shared.host.siblings().into_iter().filter(|it| it.is_linked);
        let linked = Vec::from_iter(siblings.map(|it| it.key).chain(relays));
        sent_at.retain(|node, at| linked.contains(node) && at.elapsed() < REPEAT_INTERVAL);
        if linked.is_empty() {
            continue;
        }

        let own = shared.ledger.shares().own.clone();
        let current = (shared.ledger.read(SiteState::policy), own);
        if current != policy {
            packets = encode(&current.0, &current.1);
            policy = current;
            sent_at.clear();
        }

        for node in linked {
            if sent_at.contains_key(&node) {
                continue;
            }

            if packets
                .iter()
                .all(|bytes| shared.host.send(node, bytes.clone()))
            {
                sent_at.insert(node, Instant::now());
            }
        }
    }
}

/// Encodes the site's `policy` and this node's `own` revocations as messages of a bounded size.
fn encode(policy: &SiteState, own: &Revocations) -> Vec<Vec<u8>> {
    let mut packets = Vec::from_iter(own.chunks().into_iter().map(Packet::Revocations));

    for revoked in policy.revoked.chunks() {
        let mut part = SiteState::default();
        part.revoked = revoked;
        packets.push(Packet::Policy(Box::new(part)));
    }

    let mut rules = SiteState::default();
    rules.quarantine = policy.quarantine.clone();
    packets.push(Packet::Policy(Box::new(rules)));

    packets.iter().map(format::encode).collect()
}
