//! Per-peer queues that batch height announcements, beacons and pulses.

use std::collections::BTreeSet;

use vatra_protocol::pacing::{Rate, TokenBucket};
use vatra_protocol::{LogId, MonoMs, NodeKey};

use crate::gossip::Cost;

/// Minimum interval between batches of beacons and pulses over a metered link, in milliseconds.
pub(crate) const METERED_MS: u64 = 60_000;
/// Limit on the receipts that a metered link carries between batches, in bytes. They take precedence over entries, and
/// a dishonest node need not pace its own.
const RECEIPT_BYTES: Rate = Rate {
    burst: 128 * 1024,
    per_second: 512,
};

/// The messages queued for one peer, with their deadlines.
#[derive(Clone, Debug, Default)]
pub(crate) struct Outgoing {
    /// Whether other nodes are this peer's watchers and this node is not, as of the last topology rebuild.
    pub(crate) is_watched_by_others: bool,
    announce: BTreeSet<LogId>,
    announce_at: Option<MonoMs>,
    /// The time of the last announcement.
    pub(crate) announced_at: Option<MonoMs>,
    /// Nodes whose beacons are queued.
    pub(crate) beacons: BTreeSet<NodeKey>,
    /// Nodes whose pulses are queued.
    pub(crate) pulses: BTreeSet<NodeKey>,
    gossip_at: Option<MonoMs>,
    last_gossip: Option<MonoMs>,
    receipt_bytes: TokenBucket,
    /// The time at which the peer was last polled for its frontier.
    pub(super) frontier_polled: Option<MonoMs>,
    /// Entries with erasure or pruning statements that were already sent ahead of a response on this link.
    pub(crate) statements: BTreeSet<(LogId, u64)>,
}

/// The nodes whose advertisements were queued for one peer.
pub(crate) struct QueuedGossip {
    pub(crate) beacons: BTreeSet<NodeKey>,
    pub(crate) pulses: BTreeSet<NodeKey>,
}

impl Outgoing {
    /// Queues `logs` to be announced no later than `due`.
    pub(super) fn announce(&mut self, logs: &[LogId], due: MonoMs) {
        self.announce.extend(logs);
        self.announce_at = Some(self.announce_at.map_or(due, |at| at.min(due)));
    }

    /// Removes and returns the logs queued for announcement.
    pub(crate) fn take_announced(&mut self) -> BTreeSet<LogId> {
        self.announce_at = None;
        std::mem::take(&mut self.announce)
    }

    /// Schedules the queued gossip for `due`, or later if the link is metered. Returns the resulting time.
    pub(super) fn schedule_gossip(&mut self, due: MonoMs, cost: Cost) -> MonoMs {
        let earliest = self
            .last_gossip
            .filter(|_| cost == Cost::Metered)
            .map(|last| last.plus(METERED_MS));
        let due = earliest.map_or(due, |earliest| earliest.max(due));
        self.gossip_at = Some(self.gossip_at.map_or(due, |at| at.min(due)));
        due
    }

    /// Charges a receipt or beacon that is sent between batches. Returns `false` if it exceeds the limit.
    pub(crate) fn admit_early(&mut self, now: MonoMs, bytes: u64) -> bool {
        self.receipt_bytes.take(now, RECEIPT_BYTES, bytes).is_ok()
    }

    /// Removes and returns the nodes whose beacons are queued and the nodes whose pulses are queued.
    pub(crate) fn take_gossip(&mut self, now: MonoMs) -> QueuedGossip {
        self.gossip_at = None;
        self.last_gossip = Some(now);
        QueuedGossip {
            beacons: std::mem::take(&mut self.beacons),
            pulses: std::mem::take(&mut self.pulses),
        }
    }

    pub(crate) fn gossip_at(&self) -> Option<MonoMs> {
        self.gossip_at
    }

    pub(super) fn announce_at(&self) -> Option<MonoMs> {
        self.announce_at
    }

    /// Returns the number of queued items.
    pub(crate) fn len(&self) -> usize {
        self.announce.len() + self.beacons.len() + self.pulses.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn receipts_between_batches_are_limited() {
        let mut outgoing = Outgoing::default();
        let mut admitted = |ms| {
            (0..1_000)
                .filter(|_| outgoing.admit_early(MonoMs(ms), 1_024))
                .count()
        };
        assert_eq!(admitted(0), 128);
        assert_eq!(admitted(METERED_MS), 30);
    }
}
