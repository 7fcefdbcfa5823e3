//! Reception and forwarding of advertisements. Beacons are flooded; pulses follow the broadcast tree of their node.

use core::net::SocketAddr;
use std::collections::BTreeMap;

use vatra_protocol::wire::{
    Beacon, FRAME_ENTRIES_BYTES, Message, PULSES_MAX, Pulse, SignedBeacon, SignedPulse,
};
use vatra_protocol::{LogId, NodeKey};

use super::{Cost, Gossiper, KnownBeacon};
use crate::input::{Effect, Event, Now, Reject};
use crate::peer::{BeaconVersion, Peer};
use crate::replica::Replica;
use crate::trust::CheckedBeacon;

/// Time for which other nodes' beacons are batched before they are relayed, in milliseconds.
const BEACON_HOLD_MS: u64 = 50;
/// Time for which other nodes' pulses are batched before they are relayed, in milliseconds.
const PULSE_HOLD_MS: u64 = 200;
/// Delay before known beacons are relayed to a new peer, in milliseconds. Links that it establishes meanwhile make some
/// unnecessary.
const INTRODUCE_MS: u64 = 500;
/// Maximum number of beacons in one batch over a metered link.
const METERED_BEACONS_MAX: usize = 8;

impl Gossiper<'_> {
    /// Queues the advertisements of all live nodes for a peer whose link is new, or was spare.
    pub(crate) fn introduce(&mut self, now: Now, peer: NodeKey) {
        let nodes: Vec<NodeKey> = self
            .gossip
            .beacons
            .live(now.mono)
            .map(|(node, _)| *node)
            .collect();
        self.peers.queue_gossip(now, &peer, INTRODUCE_MS, |peer| {
            peer.outgoing.pulses.extend(&nodes);
            peer.outgoing.beacons.extend(nodes);
            true
        });
    }

    /// Sends the queued beacons that `peer` does not have yet, followed by the queued pulses.
    pub(crate) fn send_gossip(&mut self, now: Now, peer: NodeKey, effects: &mut Vec<Effect>) {
        let Some(state) = self.peers.get_mut(&peer) else {
            return;
        };

        let metered = state.path.cost() == Cost::Metered;
        let mut queued = state.outgoing.take_gossip(now.mono);
        if state.is_spare() {
            // Our pulse only matters if the listed links have withheld something from the peer.
            let me = self.identity.key();
            let theirs = self
                .gossip
                .beacons
                .get(&peer)
                .map(KnownBeacon::frontier_hash);
            queued.beacons.retain(|node| *node == me);
            queued
                .pulses
                .retain(|node| *node == me && theirs != Some(self.logs.frontier().hash()));
        }

        let mut left = if metered {
            METERED_BEACONS_MAX
        } else {
            usize::MAX
        };

        // Send our own beacon first: a link counts in the topology only once both ends report it.
        let ours = queued.beacons.take(&self.identity.key());
        for node in ours.into_iter().chain(queued.beacons) {
            if left == 0 {
                self.peers
                    .queue_gossip(now, &peer, 0, |peer| peer.outgoing.beacons.insert(node));
            } else if let Some(signed) = self.unseen_beacon(now, peer, node, metered) {
                left -= 1;
                effects.push(Effect::Send {
                    peer,
                    message: Message::Beacon(signed),
                });
            }
        }

        // Pulses follow the beacons, because a peer ignores a pulse until it has the beacon of the same start.
        let signed = |node: &NodeKey| match self.gossip.beacons.get(node) {
            Some(latest) => latest.pulse.as_ref().map(|(_, signed)| signed.clone()),
            None => self
                .gossip
                .schedule
                .pulse
                .clone()
                .filter(|_| *node == self.identity.key()),
        };
        let pulses: Vec<SignedPulse> = queued.pulses.iter().filter_map(signed).collect();
        let messages = chunk_pulses(pulses)
            .into_iter()
            .map(|pulses| Message::Pulses { pulses });
        effects.extend(messages.map(|message| Effect::Send { peer, message }));
    }

    /// Returns the beacon of `node` to send to `peer`, and records it as sent.
    ///
    /// Returns `None` if the peer already has it or is linked directly to the node, or if the link is metered and the
    /// beacon's links digest is unchanged.
    pub(super) fn unseen_beacon(
        &mut self,
        now: Now,
        peer: NodeKey,
        node: NodeKey,
        metered: bool,
    ) -> Option<SignedBeacon> {
        if node == self.identity.key() {
            return self.gossip.schedule.beacon.clone();
        }

        let latest = self.gossip.beacons.get(&node).filter(|_| node != peer)?;
        if latest.lists(&peer) {
            return None;
        }

        let mark = beacon_version(latest);
        let cache = self.peers.cache.entry(peer, now.mono);
        let known = cache.beacon_version(&node);
        if known.is_some_and(|known| known == mark || (metered && known.links == mark.links)) {
            return None;
        }

        cache.record_beacon(node, mark, now.mono);
        Some(latest.signed.clone())
    }

    /// Stores a beacon received from `peer` and queues it for the other peers. Returns `false` if it was not stored.
    fn accept_beacon(
        &mut self,
        now: Now,
        peer: NodeKey,
        checked: CheckedBeacon,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let node = checked.beacon.node;
        let addresses = |beacon: &Beacon| {
            let open = [&beacon.addresses[..], &beacon.lan_addresses].concat();
            (open, beacon.appended.sealed_addresses.clone())
        };
        let links = |beacon: &Beacon| (beacon.neighbours.clone(), addresses(beacon));
        let (had_links, was_at) = self
            .gossip
            .beacons
            .get(&node)
            .map(|latest| links(&latest.beacon))
            .unzip();
        let trust = self.trust;
        let is_direct = node == peer;
        self.gossip.beacons.forget_if_outdated(&checked.beacon, now);

        let is_accepted = self.gossip.beacons.accept(
            checked.beacon,
            checked.signed,
            is_direct,
            now.mono,
            |node| trust.member(node),
        );
        if !is_accepted {
            return false;
        }

        let latest = self
            .gossip
            .beacons
            .get(&node)
            .expect("beacon was just stored");
        if had_links.as_ref() != Some(&latest.beacon.neighbours) {
            self.gossip.is_topology_fresh = false;
            self.gossip.uplinks.needs_review = true;
        }
        if was_at.unwrap_or_default() != addresses(&latest.beacon) {
            effects.push(Effect::TrustChanged);
        }

        let ours = latest
            .beacon
            .neighbours
            .iter()
            .find(|link| link.node == self.identity.key());
        if let Some(state) = self.peers.get_mut(&node).filter(|_| is_direct) {
            state
                .path
                .set_their_cost(ours.map(|link| Cost::from_u8(link.cost)));
        }

        self.peers.cache.entry(peer, now.mono).record_beacon(
            node,
            beacon_version(latest),
            now.mono,
        );

        let others: Vec<NodeKey> = self.peers.iter().map(|(key, _)| *key).collect();
        for other in others {
            if other == peer || other == node {
                continue;
            }
            self.peers
                .queue_gossip(now, &other, BEACON_HOLD_MS, |peer| {
                    !peer.is_spare() && peer.outgoing.beacons.insert(node)
                });
        }

        true
    }

    /// Verifies and stores a pulse, and queues it for our children in its node's tree. Returns it if it is new.
    fn handle_pulse(
        &mut self,
        now: Now,
        peer: NodeKey,
        signed: SignedPulse,
        effects: &mut Vec<Effect>,
    ) -> Result<Option<Pulse>, Reject> {
        let malformed = |detail: String| Reject::Malformed {
            what: "pulse",
            detail,
        };
        let pulse = signed.pulse().map_err(|e| malformed(e.to_string()))?;
        let node = pulse.node;
        let me = self.identity.key();

        // The signature is verified last, so that a duplicate or outdated pulse costs no verification.
        if node == me
            || !self.gossip.beacons.is_new_pulse(&pulse)
            || !self.trust.check_pulse(&signed, &node)?
        {
            return Ok(None);
        }

        let has_update = !pulse.heights.is_empty() || !pulse.writable;
        self.gossip
            .beacons
            .accept_pulse(pulse.clone(), signed.clone(), now.mono);

        let tree = self.gossip.topology(me, self.peers).children(&node);
        let children = Vec::from_iter(tree.first.iter().copied().filter(|child| *child != peer));
        let has_spare_links = self
            .peers
            .iter()
            .any(|(_, peer)| peer.optional.is_some_and(|it| !it.is_listed));
        for child in &children {
            // Spend metered bandwidth on an idle pulse only if it replaces those that spare links would have carried.
            let is_linked = self
                .gossip
                .beacons
                .get(&node)
                .is_some_and(|it| it.lists(child));
            let wants = |peer: &Peer| {
                let is_replacement = peer.optional.is_some() && (is_linked || has_spare_links);
                has_update || is_replacement || peer.path.cost() != Cost::Metered
            };
            self.peers.queue_gossip(now, child, PULSE_HOLD_MS, |peer| {
                wants(peer) && peer.outgoing.pulses.insert(node)
            });
        }
        self.expedite_receipt(now, node, &pulse.receipt_for, &signed, &children, effects);

        Ok(Some(pulse))
    }
}

impl Replica {
    pub(crate) fn handle_beacon(
        &mut self,
        now: Now,
        peer: NodeKey,
        checked: CheckedBeacon,
        effects: &mut Vec<Effect>,
    ) {
        let Some(is_greeted) = self.peers.get(&peer).map(|peer| peer.greeted) else {
            return;
        };

        if let Err(reject) = self
            .peers
            .cache
            .rate_limiter(peer, now.mono)
            .admit_beacon(now.mono)
        {
            return effects.push(Effect::Event(Event::Rejected {
                peer: Some(peer),
                reject,
            }));
        }

        if let Some(certificate) = &checked.certificate
            && self.trust.learn_from_node(certificate) == Ok(true)
        {
            effects.push(Effect::TrustChanged);
        }

        let node = checked.beacon.node;
        // The beacon may have been verified under an older charter, so check that its node is still admitted.
        if self.trust.node(&node).is_none() || node == self.identity.key() || !is_greeted {
            return;
        }

        if node == peer {
            self.compare_charter(now, peer, &checked.beacon, effects);
        }

        let clock = checked.beacon.clock;
        if self.gossiper().accept_beacon(now, peer, checked, effects) {
            if self.trust.member(&node) == Some(self.identity.member()) {
                self.gossiper().seek_new_siblings(now);
            }

            // After a pulse that has overtaken the beacon, its earlier time would look like a jump.
            let latest = self.gossip.beacons.get(&node);
            if latest.is_some_and(|latest| latest.pulse.is_none()) {
                self.record_clock(now, node, peer, clock);
            }

            let listed = self
                .gossip
                .beacons
                .get(&node)
                .into_iter()
                .flat_map(|latest| {
                    latest
                        .beacon
                        .heights
                        .iter()
                        .chain(latest.pulse.iter().flat_map(|(pulse, _)| &pulse.heights))
                });
            self.learn_heights(now, node, &listed.copied().collect::<Vec<_>>(), effects);

            if node == peer {
                self.fetch.invalidate_plan();
                self.help_recovery(now, peer);
            }
        }
    }

    /// Tells a new or recovering peer promptly what this node stores beyond gaps.
    fn help_recovery(&mut self, now: Now, peer: NodeKey) {
        let Some(latest) = self.gossip.beacons.get(&peer) else {
            return;
        };

        if latest.beacon.recovering {
            self.stranded.schedule_round(now);
        }
        if latest.beacon.recovering || latest.report.is_none() {
            self.gossiper().schedule_pulse(now);
        }
    }

    pub(crate) fn handle_pulses(
        &mut self,
        now: Now,
        peer: NodeKey,
        pulses: Vec<SignedPulse>,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Reject> {
        if pulses.len() > PULSES_MAX {
            return Err(Reject::Full {
                what: "pulses in a message",
                limit: PULSES_MAX,
            });
        }

        for signed in pulses {
            if let Some(pulse) = self.gossiper().handle_pulse(now, peer, signed, effects)? {
                self.record_clock(now, pulse.node, peer, pulse.clock);
                self.learn_heights(now, pulse.node, &pulse.heights, effects);
            }
        }
        Ok(())
    }

    /// Records the heights that a node advertised. If the node is a peer, entries may be requested from it, whichever
    /// peer relayed the advertisement.
    fn learn_heights(
        &mut self,
        now: Now,
        node: NodeKey,
        heights: &[(LogId, u64)],
        effects: &mut Vec<Effect>,
    ) {
        if self.peers.is_greeted(&node) {
            return self.learn_peer_heights(now, node, heights.iter().copied(), effects);
        }
        self.fetcher().record_origin_heights(now, &node, heights);
        for (log, height) in heights {
            self.check_own_height(*log, *height, effects);
        }
    }

    /// Returns the addresses that each known node advertises in its beacon, best first.
    ///
    /// LAN addresses are included only for the nodes that `is_sibling` selects.
    pub fn addresses(
        &self,
        is_sibling: impl Fn(&NodeKey) -> bool,
    ) -> impl Iterator<Item = (NodeKey, Vec<SocketAddr>)> {
        self.gossip.beacons.iter().map(move |(node, latest)| {
            let beacon = &latest.beacon;
            let mut addresses = Vec::new();
            if is_sibling(node) {
                let sealed = &beacon.appended.sealed_addresses;
                addresses = vatra_seal::addresses::open(&self.identity.secret, node, sealed);
                addresses.extend(&beacon.lan_addresses);
            }

            addresses.extend(&beacon.addresses);
            (*node, addresses)
        })
    }

    /// Returns each reported link of the mesh once, as its two endpoints, its round-trip time in milliseconds and its
    /// cost.
    #[must_use]
    pub fn mesh_links(&self) -> Vec<(NodeKey, NodeKey, u32, Cost)> {
        let mut links = BTreeMap::new();
        for (from, others) in &self.gossip.reported_links(self.identity.key(), &self.peers) {
            for (to, (rtt_ms, cost)) in others {
                links
                    .entry((*from.min(to), *from.max(to)))
                    .or_insert((*rtt_ms, *cost));
            }
        }

        links
            .into_iter()
            .map(|((from, to), (rtt_ms, cost))| (from, to, rtt_ms, cost))
            .collect()
    }
}

/// Splits pulses into groups that respect the count and size limits of one message.
fn chunk_pulses(pulses: Vec<SignedPulse>) -> Vec<Vec<SignedPulse>> {
    let mut groups = Vec::<Vec<SignedPulse>>::new();
    let mut bytes = 0;
    for pulse in pulses {
        bytes += pulse.body.len();
        match groups.last_mut() {
            Some(group) if group.len() < PULSES_MAX && bytes <= FRAME_ENTRIES_BYTES => {
                group.push(pulse)
            }
            _ => {
                bytes = pulse.body.len();
                groups.push(vec![pulse]);
            }
        }
    }

    groups
}

fn beacon_version(latest: &KnownBeacon) -> BeaconVersion {
    BeaconVersion {
        boot: latest.beacon.boot,
        counter: latest.beacon.counter,
        links: latest.links_digest(),
    }
}

#[cfg(test)]
mod tests {
    use vatra_protocol::wire::PULSE_BYTES_MAX;

    use super::*;

    #[test]
    fn pulse_chunks_respect_message_limits() {
        let pulse = |bytes: usize| SignedPulse {
            body: vec![7; bytes],
            signature: [0; 64],
        };
        for (bytes, count) in [(PULSE_BYTES_MAX, 300), (10, 1_000), (10, 0)] {
            let groups = chunk_pulses(vec![pulse(bytes); count]);
            assert_eq!(groups.iter().map(Vec::len).sum::<usize>(), count);
            for group in groups {
                assert!(!group.is_empty() && group.len() <= PULSES_MAX);
                assert!(
                    group.iter().map(|pulse| pulse.body.len()).sum::<usize>()
                        <= FRAME_ENTRIES_BYTES
                );
            }
        }
    }
}
