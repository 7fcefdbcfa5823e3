//! Link-state database: the latest beacon and pulse of every other node.

use std::collections::BTreeMap;

use vatra_protocol::limits::{LINKS_MAX, MEMBERS_MAX, UNKNOWN_LOGS_MAX};
use vatra_protocol::wire::{
    BEACON_ADDRESSES_MAX, Beacon, MESSAGE_LOGS_MAX, PULSE_AHEAD_MAX, PULSE_HEIGHTS_MAX, Pulse,
    SignedBeacon, SignedPulse, StoreReport,
};
use vatra_protocol::{Frontier, LogId, MemberCode, MonoMs, NodeKey, codec};

use super::receipts::AWAITED_MAX;
use crate::input::Now;

/// Maximum number of nodes per member whose beacons are kept. It suffices for five sites, and stops one member from
/// displacing others.
const NODES_PER_MEMBER_MAX: usize = 16;
/// Maximum number of nodes whose beacons are kept.
const NODES_MAX: usize = MEMBERS_MAX * NODES_PER_MEMBER_MAX;
/// Maximum number of ranges beyond gaps that are kept per node. It exceeds the number that the node lists in turns.
const RANGES_MAX: usize = 2 * AWAITED_MAX;

/// Silence after which a node's beacon is no longer relayed to new peers, in milliseconds.
pub(crate) const SILENT_MS: u64 = 1_800_000;

/// Maximum difference between our clock and the time in a beacon that counts as current, in milliseconds.
const CURRENT_MS: u64 = 60_000;

/// The latest beacon and pulse of one node, with the heights accumulated from them.
#[derive(Clone, Debug)]
pub(crate) struct KnownBeacon {
    pub(crate) beacon: Beacon,
    pub(crate) signed: SignedBeacon,
    /// The latest pulse, if it is newer than the beacon.
    pub(crate) pulse: Option<(Pulse, SignedPulse)>,
    pub(crate) heights: BTreeMap<LogId, u64>,
    /// The report in the latest pulse of this incarnation.
    pub(crate) report: Option<StoreReport>,
    /// The half-open ranges beyond gaps that the pulses of this incarnation have listed, most recently listed first.
    pub(crate) ranges: Vec<(LogId, u64, u64)>,
    /// The hash of the local frontier that `heights` was last copied from, if no height has been added since.
    adopted: Option<[u8; 32]>,
    pub(crate) last_seen: MonoMs,
    /// The time at which the first beacon with this charter epoch arrived.
    pub(crate) epoch_since: MonoMs,
    /// The time at which the first beacon with this maintenance window, or without one, arrived.
    pub(crate) window_since: MonoMs,
}

impl KnownBeacon {
    /// Returns the highest beacon or pulse counter received since the node last started.
    fn counter(&self) -> u64 {
        self.pulse
            .as_ref()
            .map_or(self.beacon.counter, |(pulse, _)| pulse.counter)
    }

    /// Returns whether the beacon lists a link to `node`.
    pub(crate) fn lists(&self, node: &NodeKey) -> bool {
        self.beacon.neighbours.iter().any(|link| link.node == *node)
    }

    /// Returns the frontier hash that the node last advertised.
    pub(crate) fn frontier_hash(&self) -> [u8; 32] {
        self.pulse
            .as_ref()
            .map_or(self.beacon.frontier_hash, |(pulse, _)| pulse.frontier_hash)
    }

    /// Returns whether the node last advertised its store as writable.
    pub(crate) fn writable(&self) -> bool {
        self.pulse
            .as_ref()
            .map_or(self.beacon.writable, |(pulse, _)| pulse.writable)
    }

    /// Returns the half-open ranges beyond gaps in the latest pulse of the node.
    pub(crate) fn ahead(&self) -> &[(LogId, u64, u64)] {
        self.report.as_ref().map_or(&[], |report| &report.ahead)
    }

    /// Returns a non-cryptographic hash of the node's incarnation, boot count, charter epoch, addresses,
    /// maintenance window, neighbours and link costs.
    pub(crate) fn links_digest(&self) -> u64 {
        let mut digest =
            (self.beacon.incarnation.0 ^ self.beacon.boot).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let mut add = |byte: u8| digest = (digest ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);

        // A node behind a metered link may learn only from a beacon that it lacks an epoch.
        for byte in self.beacon.charter_epoch.to_be_bytes() {
            add(byte);
        }

        // Round-trip times are left out, so that a change in them alone is not relayed over metered links.
        for link in &self.beacon.neighbours {
            for byte in link.node.0.iter().chain([&link.cost]) {
                add(*byte);
            }
        }

        let beacon = &self.beacon;
        for address in beacon.addresses.iter().chain(&beacon.lan_addresses) {
            for byte in address.to_string().bytes() {
                add(byte);
            }
        }

        for byte in codec::encode(&beacon.appended) {
            add(byte);
        }

        digest
    }

    /// Records the ranges that a pulse lists. A full list may be incomplete, so it does not retract earlier ranges.
    fn add_ranges(&mut self, listed: &[(LogId, u64, u64)]) {
        let earlier = std::mem::replace(&mut self.ranges, listed.to_vec());
        if listed.len() < PULSE_AHEAD_MAX {
            return;
        }

        for (log, from, to) in earlier {
            let is_below_height = self.heights.get(&log).is_some_and(|height| to <= *height);
            let is_listed = listed
                .iter()
                .any(|(of, start, end)| *of == log && *start <= from && to <= *end);
            if !is_below_height && !is_listed && self.ranges.len() < RANGES_MAX {
                self.ranges.push((log, from, to));
            }
        }
    }

    fn add_heights(&mut self, heights: &[(LogId, u64)], local_logs: usize) {
        for (log, height) in heights {
            if let Some(known) = self.heights.get_mut(log) {
                if *known != *height {
                    self.adopted = None;
                }
                *known = *height;
            } else if self.heights.len() < local_logs + UNKNOWN_LOGS_MAX {
                self.adopted = None;
                self.heights.insert(*log, *height);
            }
        }
    }
}

/// The latest advertisements of all other known nodes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Beacons {
    nodes: BTreeMap<NodeKey, KnownBeacon>,
    /// Number of logs in the local frontier, which raises the number of heights kept per node.
    local_logs: usize,
}

impl Beacons {
    /// Stores a beacon if it is newer than the known one and within limits. Returns whether it was stored.
    ///
    /// `direct` means that the beacon came from its own node over our link. Such a beacon decides which incarnation is
    /// current, and may evict another node of the same member.
    pub(crate) fn accept(
        &mut self,
        beacon: Beacon,
        signed: SignedBeacon,
        direct: bool,
        now: MonoMs,
        member: impl Fn(&NodeKey) -> Option<MemberCode>,
    ) -> bool {
        let is_too_long = beacon.heights.len() > MESSAGE_LOGS_MAX
            || beacon.neighbours.len() > LINKS_MAX
            || beacon.addresses.len() > BEACON_ADDRESSES_MAX
            || beacon.lan_addresses.len() > BEACON_ADDRESSES_MAX;
        if is_too_long {
            return false;
        }

        if !self.nodes.contains_key(&beacon.node)
            && !self.reserve_slot(&beacon.node, direct, member)
        {
            return false;
        }

        let known = self.nodes.get(&beacon.node);
        let same_incarnation =
            known.is_some_and(|known| known.beacon.incarnation == beacon.incarnation);
        let is_newer = match known {
            None => true,
            Some(known) if same_incarnation => {
                (beacon.boot, beacon.counter) > (known.beacon.boot, known.beacon.counter)
            }
            Some(known) => {
                // A relayed beacon may be a replay, so its incarnation must have started later. The node itself knows
                // which one is current.
                let order = |beacon: &Beacon| (beacon.opened, beacon.incarnation);
                direct || order(&beacon) > order(&known.beacon)
            }
        };

        if !is_newer {
            return false;
        }

        // A pulse follows the broadcast tree and may overtake the flooded beacon. Keep it if it is newer.
        let overtook = |(pulse, _): &(Pulse, SignedPulse)| {
            pulse.boot == beacon.boot && pulse.counter > beacon.counter
        };
        let previous = known.filter(|_| same_incarnation);
        let pulse = previous
            .and_then(|known| known.pulse.clone())
            .filter(overtook);
        let report = previous.and_then(|known| known.report.clone());
        let ranges = previous.map_or_else(Vec::new, |known| known.ranges.clone());

        let epoch_since = known
            .filter(|known| known.beacon.charter_epoch == beacon.charter_epoch)
            .map_or(now, |known| known.epoch_since);
        let window_since = known
            .filter(|known| known.beacon.appended.window == beacon.appended.window)
            .map_or(now, |known| known.window_since);

        // A new incarnation may have started from an older store, so its predecessor's heights do not carry over.
        let earlier = self
            .nodes
            .remove(&beacon.node)
            .filter(|_| same_incarnation && !beacon.complete);
        let (heights, adopted) = earlier
            .map(|known| (known.heights, known.adopted))
            .unwrap_or_default();
        let node = beacon.node;
        let advertised = beacon.heights.clone();
        let mut latest = KnownBeacon {
            beacon,
            signed,
            pulse: None,
            heights,
            adopted,
            report,
            ranges,
            last_seen: now,
            epoch_since,
            window_since,
        };

        latest.add_heights(&advertised, self.local_logs);
        if let Some((pulse, _)) = &pulse {
            latest.add_heights(&pulse.heights, self.local_logs);
        }

        latest.pulse = pulse;
        self.nodes.insert(node, latest);
        true
    }

    /// Forgets what is known of a node if `beacon` was signed after its last known message, but would be rejected as old.
    ///
    /// Start times and initial counters come from the node's clock. Without this, a beacon from a clock that was ahead
    /// would outrank all later ones.
    pub(crate) fn forget_if_outdated(&mut self, beacon: &Beacon, now: Now) {
        let Some(known) = self.nodes.get(&beacon.node) else {
            return;
        };

        let ranks_lower = if known.beacon.incarnation == beacon.incarnation {
            (beacon.boot, beacon.counter) < (known.beacon.boot, known.beacon.counter)
        } else {
            beacon.opened < known.beacon.opened
        };

        // Any node can replay an old beacon. One with a current clock, after twice that tolerance in silence, must have
        // been signed after the last message that we know.
        let is_current = beacon.clock.0.abs_diff(now.wall.0) < CURRENT_MS;
        if ranks_lower && is_current && now.mono.since(known.last_seen) > 2 * CURRENT_MS {
            self.nodes.remove(&beacon.node);
        }
    }

    /// Ensures capacity for another node, and returns whether that succeeded. Only a direct peer may evict a node: the
    /// least recently seen one of the same member.
    fn reserve_slot(
        &mut self,
        node: &NodeKey,
        direct: bool,
        member: impl Fn(&NodeKey) -> Option<MemberCode>,
    ) -> bool {
        let owner = member(node);
        let same = || {
            self.nodes
                .iter()
                .filter(|(other, _)| member(other) == owner)
        };
        if same().count() < NODES_PER_MEMBER_MAX && self.nodes.len() < NODES_MAX {
            return true;
        }

        let oldest = same()
            .min_by_key(|(key, latest)| (latest.last_seen, **key))
            .map(|(key, _)| *key);
        match oldest.filter(|_| direct) {
            Some(oldest) => self.nodes.remove(&oldest).is_some(),
            None => false,
        }
    }

    /// Returns whether `pulse` is within limits, matches the incarnation and boot of its node's beacon, and has a
    /// higher counter.
    pub(crate) fn is_new_pulse(&self, pulse: &Pulse) -> bool {
        self.nodes.get(&pulse.node).is_some_and(|known| {
            (known.beacon.incarnation, known.beacon.boot) == (pulse.incarnation, pulse.boot)
                && pulse.counter > known.counter()
                && pulse.heights.len() <= PULSE_HEIGHTS_MAX
                && pulse.report.ahead.len() <= PULSE_AHEAD_MAX
                && pulse.receipt_for.len() <= MEMBERS_MAX
        })
    }

    /// Stores a pulse. The caller must have checked `is_new_pulse` and verified the signature.
    pub(crate) fn accept_pulse(&mut self, pulse: Pulse, signed: SignedPulse, now: MonoMs) {
        let Some(known) = self.nodes.get_mut(&pulse.node) else {
            return;
        };
        known.add_heights(&pulse.heights, self.local_logs);
        known.add_ranges(&pulse.report.ahead);
        known.report = Some(pulse.report.clone());
        known.last_seen = now;
        known.pulse = Some((pulse, signed));
    }

    /// Copies the heights of the local frontier to every node that advertises its `hash`. Beacons list only a few logs,
    /// so this is how the heights of old logs become known without waiting for a full rotation.
    pub(crate) fn adopt_equal_frontiers(&mut self, frontier: &Frontier, hash: [u8; 32]) {
        self.local_logs = frontier.0.len();
        let matching = self
            .nodes
            .values_mut()
            .filter(|known| known.frontier_hash() == hash);
        for known in matching {
            if known.adopted != Some(hash) {
                known.adopted = Some(hash);
                known.heights = frontier
                    .0
                    .iter()
                    .map(|(log, head)| (*log, head.height))
                    .collect();
            }
        }
    }

    /// Returns the number of known nodes.
    pub(crate) fn len(&self) -> usize {
        self.nodes.len()
    }

    pub(crate) fn get(&self, node: &NodeKey) -> Option<&KnownBeacon> {
        self.nodes.get(node)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&NodeKey, &KnownBeacon)> {
        self.nodes.iter()
    }

    /// Returns the nodes seen within the last `SILENT_MS`.
    pub(crate) fn live(&self, now: MonoMs) -> impl Iterator<Item = (&NodeKey, &KnownBeacon)> {
        self.nodes
            .iter()
            .filter(move |(_, latest)| now.since(latest.last_seen) < SILENT_MS)
    }

    /// Keeps only the nodes for which `admitted` returns `true`.
    pub(crate) fn retain(&mut self, admitted: impl Fn(&NodeKey) -> bool) {
        self.nodes.retain(|node, _| admitted(node));
    }
}

#[cfg(test)]
mod tests {
    use vatra_protocol::wire::Neighbour;
    use vatra_protocol::{Incarnation, Secret, WallMs};

    use super::*;

    fn secret() -> Secret {
        Secret::from_seed(&[1; 32])
    }

    /// Builds a beacon that reports `counter` as the height of one log.
    fn beacon(
        opened: u64,
        incarnation: u64,
        boot: u64,
        counter: u64,
        log: u8,
        complete: bool,
    ) -> Beacon {
        Beacon {
            node: secret().node_key(),
            incarnation: Incarnation(incarnation),
            opened: WallMs(opened),
            boot,
            counter,
            clock: WallMs(0),
            charter_epoch: 1,
            charter_hash: [0; 8],
            charter_state: [0; 8],
            addresses: vec![],
            lan_addresses: vec![],
            recovering: false,
            software: String::new(),
            neighbours: vec![],
            writable: true,
            frontier_hash: [0; 32],
            heights: vec![(LogId([log; 16]), counter)],
            complete,
            certificate: None,
            appended: Default::default(),
        }
    }

    fn accept(beacons: &mut Beacons, beacon: &Beacon, direct: bool) -> bool {
        beacons.accept(
            beacon.clone(),
            SignedBeacon::sign(beacon, &secret()),
            direct,
            MonoMs(5),
            |_| None,
        )
    }

    fn heights(beacons: &Beacons) -> Vec<(u8, u64)> {
        let latest = beacons
            .get(&secret().node_key())
            .expect("beacon was accepted");
        latest
            .heights
            .iter()
            .map(|(log, height)| (log.0[0], *height))
            .collect()
    }

    #[test]
    fn newer_beacon_wins_and_heights_accumulate() {
        let mut beacons = Beacons::default();
        assert!(accept(&mut beacons, &beacon(10, 1, 1, 1, 1, true), true));
        assert!(accept(&mut beacons, &beacon(10, 1, 1, 3, 2, false), false));
        assert_eq!(heights(&beacons), [(1, 1), (2, 3)]);
        for stale in [beacon(10, 1, 1, 3, 9, true), beacon(10, 1, 1, 2, 9, true)] {
            assert!(!accept(&mut beacons, &stale, true));
        }

        assert!(
            accept(&mut beacons, &beacon(10, 1, 2, 1, 3, true), false),
            "the counter resets after a restart"
        );
        assert_eq!(
            heights(&beacons),
            [(3, 1)],
            "a complete beacon replaces all known heights"
        );
    }

    #[test]
    fn pulse_merges_with_beacon_in_either_order() {
        let pulse = |boot, counter, log| {
            let pulse = Pulse {
                node: secret().node_key(),
                incarnation: Incarnation(1),
                boot,
                counter,
                clock: WallMs(0),
                receipt_for: vec![],
                writable: false,
                frontier_hash: [1; 32],
                heights: vec![(LogId([log; 16]), counter)],
                report: StoreReport::default(),
            };
            (pulse.clone(), SignedPulse::sign(&pulse, &secret()))
        };

        let mut beacons = Beacons::default();
        let (early, signed) = pulse(1, 4, 2);
        assert!(
            !beacons.is_new_pulse(&early),
            "a pulse requires a beacon from its node"
        );
        assert!(accept(&mut beacons, &beacon(10, 1, 1, 1, 1, true), true));
        assert!(beacons.is_new_pulse(&early));

        beacons.accept_pulse(early.clone(), signed, MonoMs(9));
        assert_eq!(heights(&beacons), [(1, 1), (2, 4)]);

        let latest = beacons
            .get(&secret().node_key())
            .expect("beacon was accepted");
        assert!(!latest.writable());
        assert_eq!(latest.frontier_hash(), [1; 32]);
        assert_eq!(latest.last_seen, MonoMs(9));
        for stale in [pulse(1, 4, 9).0, pulse(1, 3, 9).0, pulse(2, 9, 9).0] {
            assert!(!beacons.is_new_pulse(&stale), "{stale:?}");
        }

        assert!(
            accept(&mut beacons, &beacon(10, 1, 1, 3, 3, true), true),
            "a beacon overtaken by a pulse still updates the links"
        );
        assert_eq!(
            heights(&beacons),
            [(2, 4), (3, 3)],
            "the pulse is newer than the complete beacon"
        );
        assert!(accept(&mut beacons, &beacon(10, 1, 1, 5, 1, true), true));
        assert_eq!(heights(&beacons), [(1, 5)]);
        assert!(
            beacons
                .get(&secret().node_key())
                .expect("beacon was accepted")
                .writable()
        );
    }

    #[test]
    fn ranges_accumulate_up_to_limit_until_a_list_is_complete() {
        let mut beacons = Beacons::default();
        assert!(accept(&mut beacons, &beacon(10, 1, 1, 1, 1, true), true));
        let known = beacons.nodes.values_mut().next().expect("one node");

        let range = |number: usize| (LogId([2; 16]), 2 * number as u64, 2 * number as u64 + 1);
        let ranges = Vec::from_iter((0..2 * RANGES_MAX).map(range));
        for listed in ranges.chunks(PULSE_AHEAD_MAX) {
            known.add_ranges(listed);
            known.add_ranges(listed);
        }
        known.ranges.sort_unstable();
        assert_eq!(known.ranges, ranges[RANGES_MAX..]);

        known.add_ranges(&[range(1)]);
        assert_eq!(known.ranges, [range(1)]);
    }

    #[test]
    fn newer_incarnation_wins_unless_beacon_is_direct() {
        let mut beacons = Beacons::default();
        assert!(accept(&mut beacons, &beacon(10, 1, 5, 5, 1, true), false));
        assert!(accept(&mut beacons, &beacon(20, 2, 1, 1, 2, true), false));
        assert!(
            !accept(&mut beacons, &beacon(10, 1, 9, 9, 3, true), false),
            "a relayed beacon of an old incarnation is ignored"
        );
        assert!(
            accept(&mut beacons, &beacon(10, 1, 9, 9, 3, true), true),
            "a direct beacon wins, because the node's clock may have gone back"
        );
    }

    #[test]
    fn current_beacon_replaces_silent_one_from_a_clock_that_was_ahead() {
        let wall = WallMs(10 * CURRENT_MS);
        for (clock, silent_ms, is_accepted) in [
            (wall, 3 * CURRENT_MS, true),
            (wall, CURRENT_MS, false),
            (WallMs(0), 3 * CURRENT_MS, false),
        ] {
            let mut beacons = Beacons::default();
            assert!(accept(
                &mut beacons,
                &beacon(u64::MAX, 1, 1, 1, 1, true),
                false
            ));

            let corrected = Beacon {
                clock,
                ..beacon(10, 2, 1, 1, 2, true)
            };
            beacons.forget_if_outdated(
                &corrected,
                Now {
                    mono: MonoMs(silent_ms),
                    wall,
                },
            );
            assert_eq!(
                accept(&mut beacons, &corrected, false),
                is_accepted,
                "{clock} after {silent_ms} ms"
            );
        }
    }

    #[test]
    fn beacon_size_and_node_count_are_bounded() {
        let mut beacons = Beacons::default();
        let link = Neighbour {
            node: NodeKey([1; 32]),
            rtt_ms: 1,
            cost: 0,
        };
        let oversized = Beacon {
            neighbours: vec![link; LINKS_MAX + 1],
            ..beacon(1, 1, 1, 1, 1, true)
        };
        assert!(!accept(&mut beacons, &oversized, true));

        let long = Beacon {
            heights: vec![(LogId([1; 16]), 1); MESSAGE_LOGS_MAX + 1],
            ..beacon(1, 1, 1, 1, 1, true)
        };
        assert!(!accept(&mut beacons, &long, true));

        let of = |number: usize| {
            let mut key = [7; 32];
            key[..8].copy_from_slice(&(number as u64).to_le_bytes());
            Beacon {
                node: NodeKey(key),
                ..beacon(1, 1, 1, 1, 1, true)
            }
        };
        for number in 0..=NODES_PER_MEMBER_MAX {
            assert_eq!(
                accept(&mut beacons, &of(number), false),
                number < NODES_PER_MEMBER_MAX
            );
        }

        let other: MemberCode = "LT".parse().expect("valid");
        let lt = |node: &NodeKey| (node.0[0] >= 100).then_some(other);
        let theirs = of(100);
        let signed = SignedBeacon::sign(&theirs, &secret());
        assert!(
            beacons.accept(theirs, signed, false, MonoMs(5), lt),
            "one member's nodes do not displace another's"
        );
        assert!(
            accept(&mut beacons, &of(90), true),
            "a direct peer evicts another node"
        );
        assert_eq!(beacons.len(), NODES_PER_MEMBER_MAX + 1);

        beacons.retain(|node| node.0[0] != 90);
        assert_eq!(
            beacons.live(MonoMs(4 + SILENT_MS)).count(),
            beacons.iter().count()
        );
        assert_eq!(beacons.live(MonoMs(5 + SILENT_MS)).count(), 0);
    }
}
