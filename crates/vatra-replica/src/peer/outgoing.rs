//! What is to be told to a peer: heights of logs, and beacons and pulses of other nodes.

use std::collections::BTreeSet;

use vatra_model::{LogId, MonoMs, NodeKey};

use crate::gossip::Cost;

/// Time between beacons and pulses over a metered link, in milliseconds.
pub(crate) const METERED_MS: u64 = 60_000;

/// What is collected for a peer until it is due.
#[derive(Clone, Debug, Default)]
pub(crate) struct Outgoing {
    /// Other nodes tell it of heights that are not pushed to it, as the map was last worked out.
    pub(crate) is_watched_by_others: bool,
    announce: BTreeSet<LogId>,
    announce_at: Option<MonoMs>,
    /// When it was last sent an announcement.
    pub(crate) announced_at: Option<MonoMs>,
    /// Nodes whose beacons, and whose pulses, are to be passed on.
    pub(crate) beacons: BTreeSet<NodeKey>,
    pub(crate) pulses: BTreeSet<NodeKey>,
    gossip_at: Option<MonoMs>,
    last_gossip: Option<MonoMs>,
    /// When it was last asked for its frontier.
    pub(super) frontier_polled: Option<MonoMs>,
    /// Entries with statements that went ahead of answers.
    pub(crate) statements: BTreeSet<(LogId, u64)>,
}

impl Outgoing {
    /// Logs are to be announced by then at the latest.
    pub(super) fn announce(&mut self, logs: &[LogId], due: MonoMs) {
        self.announce.extend(logs);
        self.announce_at = Some(self.announce_at.map_or(due, |at| at.min(due)));
    }

    /// Gives the logs that are announced now.
    pub(crate) fn take_announced(&mut self) -> BTreeSet<LogId> {
        self.announce_at = None;
        std::mem::take(&mut self.announce)
    }

    /// Other nodes' words are to be passed on by then, or when a metered link allows it; that time.
    pub(super) fn schedule_gossip(&mut self, due: MonoMs, cost: Cost) -> MonoMs {
        let earliest = self.last_gossip.filter(|_| cost == Cost::Metered).map(|last| last.plus(METERED_MS));
        let due = earliest.map_or(due, |earliest| earliest.max(due));
        self.gossip_at = Some(self.gossip_at.map_or(due, |at| at.min(due)));
        due
    }

    /// Gives the nodes whose beacons, and whose pulses, are passed on now.
    pub(crate) fn take_gossip(&mut self, now: MonoMs) -> (BTreeSet<NodeKey>, BTreeSet<NodeKey>) {
        (self.gossip_at, self.last_gossip) = (None, Some(now));
        (std::mem::take(&mut self.beacons), std::mem::take(&mut self.pulses))
    }

    pub(crate) fn gossip_at(&self) -> Option<MonoMs> {
        self.gossip_at
    }

    pub(super) fn announce_at(&self) -> Option<MonoMs> {
        self.announce_at
    }

    /// How many logs and nodes are noted.
    pub(crate) fn len(&self) -> usize {
        self.announce.len() + self.beacons.len() + self.pulses.len()
    }
}
