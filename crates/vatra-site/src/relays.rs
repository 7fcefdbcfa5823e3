//! One-way replication of the site's policy to its relay-only nodes (ADR 0101).
//!
//! A relay is not in the site's Raft group, and the reading nodes accept no site message from it, not even an
//! acknowledgement. They therefore send the whole policy, which is a CRDT, and repeat it periodically.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use vatra_model::{NodeKey, codec};

use crate::site::Shared;
use crate::state::SiteState;

/// Interval between checks for new links and changes of the policy.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Interval at which an unchanged policy is sent again, in case a link was replaced while it was in flight.
const REPEAT_INTERVAL: Duration = Duration::from_secs(10);

/// Sends the token revocations and quarantine rules to the linked relays. Never returns.
pub(crate) async fn push_policy(shared: Arc<Shared>) {
    let mut policy = SiteState::default();
    let mut sent_at: BTreeMap<NodeKey, Instant> = BTreeMap::new();

    loop {
        sleep(CHECK_INTERVAL).await;

        let relays = shared.host.linked_relays();
        sent_at.retain(|relay, at| relays.contains(relay) && at.elapsed() < REPEAT_INTERVAL);
        if relays.is_empty() {
            continue;
        }

        let current = shared.ledger.read(SiteState::policy);
        if current != policy {
            policy = current;
            sent_at.clear();
        }

        for relay in relays {
            if !sent_at.contains_key(&relay)
                && shared.host.send(relay, codec::encode_serde(&policy))
            {
                sent_at.insert(relay, Instant::now());
            }
        }
    }
}
