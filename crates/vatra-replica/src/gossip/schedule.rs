//! Our own beacons and pulses: what they say, and when the next is due. [`super::relay`] passes them on.
//!
//! A beacon carries what seldom changes, a node's links, and is flooded when they change. A pulse carries what
//! often changes, heights, and travels along its node's tree. Both are paced by how many nodes there are and by
//! how much they say, so that what a node hears of all others together stays about the same in a mesh of any
//! size. What was missed by a tree that moved comes with the next beacon, which is flooded now and then anyway.

use core::net::SocketAddr;
use std::collections::BTreeMap;

use vatra_model::limits::{LINKS_MAX, LOGS_MAX};
use vatra_model::wire::{BEACON_ADDRESSES_MAX, Beacon, Neighbour, PULSE_HEIGHTS_MAX, Pulse, SignedBeacon, SignedPulse};
use vatra_model::{LogId, MonoMs, NodeKey};

use super::{Cost, Gossip, Gossiper};
use crate::input::{Effect, Now};
use crate::log::Logs;
use crate::peer::{METERED_MS, Peers};

/// Least and most time between two beacons when links keep changing, in milliseconds.
const BEACON_MS: (u64, u64) = (100, 3_000);
/// Bytes a second that a node should hear of beacons while links everywhere keep changing.
const BEACON_BYTES_PER_S: u64 = 64 * 1024;
/// Least time between beacons when nothing changes, in milliseconds; over a metered link.
const REFRESH_MS: u64 = 60_000;
const REFRESH_METERED_MS: u64 = 600_000;
/// Bytes a second that a node should hear of beacons when nothing changes.
const REFRESH_BYTES_PER_S: u64 = 512;
/// Time after which a changed round trip is told, in milliseconds.
const RTT_UPDATE_MS: u64 = 5_000;
/// Logs up to which every beacon is complete.
const COMPLETE_LOGS: usize = 64;

/// Least and most time between two pulses when heights keep changing, in milliseconds.
const PULSE_MS: (u64, u64) = (2_000, 60_000);
/// Bytes a second that a node should hear of pulses while heights everywhere keep changing.
const PULSE_BYTES_PER_S: u64 = 4_096;
/// Time after which a new height is told at the soonest, in milliseconds: more will follow.
const PULSE_DELAY_MS: u64 = 500;
/// Least time between pulses when nothing changes, in milliseconds.
const IDLE_MS: u64 = 10_000;
/// Bytes a second that a node should hear of pulses when nothing changes.
const IDLE_BYTES_PER_S: u64 = 1_024;
/// A changed height is told for this long, in milliseconds: for three pulses over a metered link.
const RECENT_MS: u64 = 90_000;

/// About what a pulse, a beacon, a link and a log weigh, in bytes.
const PULSE_BYTES: u64 = 200;
const BEACON_BYTES: u64 = 600;
const LINK_BYTES: u64 = 38;
const LOG_BYTES: u64 = 20;

/// What this node said of itself, and when it is to speak next.
#[derive(Debug, Default)]
pub(crate) struct BeaconSchedule {
    counter: u64,
    beacon_due: MonoMs,
    last_beacon: Option<MonoMs>,
    last_complete: Option<MonoMs>,
    /// When a complete beacon last went over metered links too; `None` if something has changed since.
    last_over_metered: Option<MonoMs>,
    pulse_due: MonoMs,
    last_pulse: MonoMs,
    /// The links that the last beacon told, with round trip and cost: what others compute trees from.
    links: BTreeMap<NodeKey, (u32, Cost)>,
    /// Where this node can be reached.
    addresses: Vec<SocketAddr>,
    /// Heights that the last complete beacon told.
    advertised_heights: BTreeMap<LogId, u64>,
    /// When heights changed, as long as pulses tell them.
    recent: BTreeMap<LogId, MonoMs>,
    pub(super) beacon: Option<SignedBeacon>,
    pub(super) pulse: Option<SignedPulse>,
}

impl BeaconSchedule {
    pub(crate) fn new(now: Now) -> BeaconSchedule {
        // A start that a read-only disk could not note has the number of the next one: peers would take what is said
        // after that for old, did it count from 0 again.
        let counter = now.wall.0 / 1000;
        let (beacon_due, last_pulse) = (now.mono, now.mono);
        let pulse_due = now.mono.plus(PULSE_DELAY_MS);
        BeaconSchedule { counter, beacon_due, pulse_due, last_pulse, ..BeaconSchedule::default() }
    }

    /// Links changed, or a new incarnation is durable: a beacon is due as soon as one may be sent.
    pub(crate) fn beacon_changed(&mut self, now: MonoMs) {
        self.beacon_due = self.beacon_due.min(now);
        self.last_over_metered = None;
    }

    /// The node can be reached elsewhere.
    pub(crate) fn set_addresses(&mut self, now: MonoMs, mut addresses: Vec<SocketAddr>) {
        addresses.truncate(BEACON_ADDRESSES_MAX);
        if self.addresses != addresses {
            self.addresses = addresses;
            self.beacon_changed(now);
        }
    }

    /// The round trip of a link has clearly changed.
    pub(crate) fn round_trip_changed(&mut self, now: MonoMs) {
        self.beacon_due = self.beacon_due.min(now.plus(RTT_UPDATE_MS));
        self.last_over_metered = None;
    }

    /// Another charter is in force: the next beacon is no mere repetition.
    pub(crate) fn charter_changed(&mut self) {
        self.last_over_metered = None;
    }

    /// A link as the last beacon told it.
    pub(super) fn advertised_link(&self, node: &NodeKey) -> Option<(u32, Cost)> {
        self.links.get(node).copied()
    }

    /// Something that pulses tell changed.
    pub(crate) fn state_changed(&mut self) {
        self.pulse_due = self.pulse_due.min(self.last_pulse.plus(PULSE_DELAY_MS));
    }
}

impl Gossip {
    fn node_count(&self) -> u64 {
        self.beacons.len() as u64 + 1
    }

    /// Bytes of the beacons of all nodes, if they are about as large as ours.
    fn all_beacon_bytes(&self, peers: &Peers, logs: &Logs) -> u64 {
        let own = BEACON_BYTES + LINK_BYTES * peers.iter().len() as u64 + LOG_BYTES * logs.len() as u64;
        self.node_count() * own
    }

    fn beacon_at(&self, peers: &Peers, logs: &Logs) -> MonoMs {
        let gap = self.all_beacon_bytes(peers, logs) * 1000 / BEACON_BYTES_PER_S;
        let gap = gap.clamp(BEACON_MS.0, BEACON_MS.1);
        let spaced = self.schedule.last_beacon.map_or(MonoMs(0), |last| last.plus(gap));
        self.schedule.beacon_due.max(spaced)
    }

    /// When this node is to say something of itself.
    pub(crate) fn deadline(&self, peers: &Peers, logs: &Logs) -> MonoMs {
        self.beacon_at(peers, logs).min(self.schedule.pulse_due)
    }
}

impl Gossiper<'_> {
    /// Heights of these logs became durable.
    pub(crate) fn record_heights(&mut self, now: Now, logs: impl Iterator<Item = LogId>) {
        let mut logs = logs.peekable();
        if logs.peek().is_none() {
            return;
        }
        for log in logs {
            self.gossip.schedule.recent.insert(log, now.mono);
        }
        let gap = self.pulse_gap_ms(self.gossip.schedule.recent.len());
        let due = self.gossip.schedule.last_pulse.plus(gap).max(now.mono.plus(PULSE_DELAY_MS));
        self.gossip.schedule.pulse_due = self.gossip.schedule.pulse_due.min(due);
    }

    fn is_metered(&self) -> bool {
        let mut greeted = self.peers.greeted().peekable();
        greeted.peek().is_some() && greeted.all(|(_, peer)| peer.path.cost() == Cost::Metered)
    }

    /// Time between pulses that tell so many heights: all nodes' together take what they may take.
    fn pulse_gap_ms(&self, heights: usize) -> u64 {
        let bytes = PULSE_BYTES + LOG_BYTES * heights as u64;
        let gap = (self.gossip.node_count() * bytes * 1000 / PULSE_BYTES_PER_S).clamp(PULSE_MS.0, PULSE_MS.1);
        if self.is_metered() { gap.max(METERED_MS) } else { gap }
    }

    fn idle_gap_ms(&self) -> u64 {
        let gap = (self.gossip.node_count() * PULSE_BYTES * 1000 / IDLE_BYTES_PER_S).max(IDLE_MS);
        if self.is_metered() { gap.max(METERED_MS) } else { gap }
    }

    fn refresh_ms(&self) -> u64 {
        let min_ms = if self.is_metered() { REFRESH_METERED_MS } else { REFRESH_MS };
        (self.gossip.all_beacon_bytes(self.peers, self.logs) * 1000 / REFRESH_BYTES_PER_S).max(min_ms)
    }

    /// Says what is due of this node; [`Replica::show`] passes it on.
    pub(crate) fn run_schedule(&mut self, now: Now, effects: &mut Vec<Effect>) {
        if self.gossip.beacon_at(self.peers, self.logs) <= now.mono {
            self.send_beacon(now, effects);
        }
        if self.gossip.schedule.pulse_due <= now.mono {
            self.send_pulse(now);
        }
    }

    fn sign_beacon(&mut self, now: Now, complete: bool) -> SignedBeacon {
        self.gossip.schedule.counter += 1;
        let frontier = self.logs.frontier();
        let frontier_hash = frontier.hash();
        let all = frontier.0.iter().map(|(log, head)| (*log, head.height));
        let is_unchanged =
            |(log, height): &(LogId, u64)| self.gossip.schedule.advertised_heights.get(log) == Some(height);
        let heights: Vec<(LogId, u64)> = all.filter(|item| complete || !is_unchanged(item)).take(LOGS_MAX).collect();
        let neighbours = self.gossip.schedule.links.iter().take(LINKS_MAX).map(|(node, (rtt_ms, cost))| Neighbour {
            node: *node,
            rtt_ms: *rtt_ms,
            cost: *cost as u8,
        });
        let charter = self.trust.charter();
        let beacon = Beacon {
            node: self.identity.key(),
            incarnation: self.identity.incarnation(),
            opened: self.identity.opened(),
            boot: self.identity.boot,
            counter: self.gossip.schedule.counter,
            clock: now.wall,
            charter_epoch: charter.current().epoch,
            charter_hash: charter.short_hash(charter.current().epoch).unwrap_or_default(),
            charter_state: charter.short_state_hash(),
            addresses: self.gossip.schedule.addresses.clone(),
            neighbours: neighbours.collect(),
            writable: self.is_writable,
            frontier_hash,
            heights,
            complete,
            certificate: Some(self.identity.certificate.encode()),
        };
        SignedBeacon::sign(&beacon, &self.identity.secret)
    }

    /// Tells all peers of our links; over metered links only now and then.
    fn send_beacon(&mut self, now: Now, effects: &mut Vec<Effect>) {
        self.gossip.schedule.links = self.peers.greeted().map(|(key, peer)| (*key, peer.path.advertised())).collect();
        self.gossip.links_changed();
        self.gossip.topology(self.identity.key(), self.peers);
        self.gossip.schedule.beacon_due = now.mono.plus(self.refresh_ms());
        self.gossip.schedule.last_beacon = Some(now.mono);
        if self.gossip.schedule.links.is_empty() {
            return;
        }
        let since_complete = self.gossip.schedule.last_complete.map_or(u64::MAX, |last| now.mono.since(last));
        let complete = self.logs.len() <= COMPLETE_LOGS || since_complete >= self.refresh_ms();
        let beacon = self.sign_beacon(now, complete);
        if complete {
            self.gossip.schedule.last_complete = Some(now.mono);
            let frontier = self.logs.frontier();
            self.gossip.schedule.advertised_heights =
                frontier.0.iter().map(|(log, head)| (*log, head.height)).collect();
        }
        let schedule = &mut self.gossip.schedule;
        schedule.beacon = Some(beacon);
        // The cost is the link's: a node that has fast links too does not repeat itself over a thin one at their pace.
        let is_repeat = schedule.last_over_metered.is_some_and(|last| now.mono.since(last) < REFRESH_METERED_MS);
        if complete && !is_repeat {
            schedule.last_over_metered = Some(now.mono);
        }
        let me = self.identity.key();
        let recipients = self.peers.iter().filter(|(_, peer)| !is_repeat || peer.path.cost() != Cost::Metered);
        for peer in recipients.map(|(key, _)| *key).collect::<Vec<_>>() {
            self.peers.queue_gossip(now, &peer, 0, |peer| peer.outgoing.beacons.insert(me));
            if self.peers.get(&peer).and_then(|peer| peer.outgoing.gossip_at()).is_some_and(|at| at <= now.mono) {
                self.send_gossip(now, peer, effects);
            }
        }
    }

    /// Tells heights, health and clock to our children in our own tree.
    fn send_pulse(&mut self, now: Now) {
        self.gossip.schedule.recent.retain(|_, changed| now.mono.since(*changed) < RECENT_MS);
        self.gossip.schedule.last_pulse = now.mono;
        let idle = self.idle_gap_ms().max(self.pulse_gap_ms(self.gossip.schedule.recent.len()));
        self.gossip.schedule.pulse_due = now.mono.plus(idle);
        let me = self.identity.key();
        let children = self.gossip.topology(me, self.peers).children(&me);
        if self.gossip.schedule.links.is_empty() {
            return;
        }
        self.gossip.schedule.counter += 1;
        let mut newest: Vec<(MonoMs, &LogId)> =
            self.gossip.schedule.recent.iter().map(|(log, changed)| (*changed, log)).collect();
        newest.sort_unstable_by_key(|recent| std::cmp::Reverse(*recent));
        newest.truncate(PULSE_HEIGHTS_MAX);
        let height = |log: &LogId| Some((*log, self.logs.get(log)?.durable().height));
        let pulse = Pulse {
            node: self.identity.key(),
            incarnation: self.identity.incarnation(),
            boot: self.identity.boot,
            counter: self.gossip.schedule.counter,
            clock: now.wall,
            charter_epoch: self.trust.charter().current().epoch,
            writable: self.is_writable,
            frontier_hash: self.logs.frontier().hash(),
            heights: newest.into_iter().filter_map(|(_, log)| height(log)).filter(|(_, height)| *height > 0).collect(),
        };
        self.gossip.schedule.pulse = Some(SignedPulse::sign(&pulse, &self.identity.secret));
        for child in children.iter() {
            self.peers.queue_gossip(now, child, 0, |peer| peer.outgoing.pulses.insert(me));
        }
    }
}
