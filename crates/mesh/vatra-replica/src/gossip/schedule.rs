//! Contents and pacing of this node's beacons and pulses (docs/design/gossip.md).
//!
//! A beacon carries the node's links, which rarely change, and is flooded when they do. A pulse carries heights, which
//! change often, and follows the node's broadcast tree. Both intervals scale with the number of nodes and the message
//! size, so that the gossip traffic received per node is roughly independent of mesh size. Periodic beacons repair any
//! pulse that was lost while a tree changed. They list a bounded number of logs, so idle traffic does not grow as
//! incarnations accumulate (docs/design/logs.md).

use core::net::SocketAddr;
use std::collections::BTreeMap;

use vatra_protocol::limits::LINKS_MAX;
use vatra_protocol::wire::{
    Appended, BEACON_ADDRESSES_MAX, BEACON_SIBLINGS_MAX, Beacon, Neighbour, PULSE_AHEAD_MAX,
    PULSE_HEIGHTS_MAX, Pulse, SignedBeacon, SignedPulse, StateDigest, StoreReport, Window,
};
use vatra_protocol::{Frontier, LogId, MonoMs, NodeKey};

use super::receipts::DueReceipt;
use super::{Cost, Gossip, Gossiper};
use crate::input::{Effect, Now};
use crate::log::Logs;
use crate::peer::{METERED_MS, Peers};

/// Lower and upper bound of the interval between beacons while links keep changing, in milliseconds.
const BEACON_MS_MIN: u64 = 100;
const BEACON_MS_MAX: u64 = 3_000;
/// Target beacon traffic received per node while links keep changing everywhere, in bytes per second.
const BEACON_BYTES_PER_S: u64 = 64 * 1024;
/// Minimum interval between periodic beacons when nothing changes, in milliseconds.
const REFRESH_MS: u64 = 60_000;
/// Minimum interval between periodic beacons over a metered link, in milliseconds.
const REFRESH_METERED_MS: u64 = 600_000;
/// The same over a spare link.
const REFRESH_SPARE_MS: u64 = 2 * REFRESH_METERED_MS;
/// Target beacon traffic received per node when nothing changes, in bytes per second.
const REFRESH_BYTES_PER_S: u64 = 512;
/// Delay before a changed round-trip time is advertised, in milliseconds.
const RTT_UPDATE_MS: u64 = 5_000;
/// Minimum number of unchanged logs that a busy node's beacon lists. With more nodes than this, it lists one log per node.
const WINDOW_LOGS_MIN: u64 = 8;
/// Number of logs that a beacon lists while no log changes, unless all of them fit in the smallest window.
const IDLE_WINDOW_LOGS: usize = 4;
/// Maximum number of changed logs that a beacon lists.
const CHANGED_LOGS_MAX: usize = 256;

/// Lower and upper bound of the interval between pulses while heights keep changing, in milliseconds.
const PULSE_MS_MIN: u64 = 2_000;
const PULSE_MS_MAX: u64 = 60_000;
/// Target pulse traffic received per node while heights keep changing everywhere, in bytes per second.
const PULSE_BYTES_PER_S: u64 = 4_096;
/// Delay before a change triggers a pulse, in milliseconds. It lets further changes share the pulse.
pub(super) const PULSE_DELAY_MS: u64 = 500;
/// Minimum interval between pulses when nothing changes, in milliseconds.
const IDLE_MS: u64 = 10_000;
/// Target pulse traffic received per node when nothing changes, in bytes per second.
const IDLE_BYTES_PER_S: u64 = 1_024;
/// Time for which pulses repeat a changed height, in milliseconds. It exceeds the pulse interval of a metered link.
const RECENT_MS: u64 = 90_000;

/// Approximate encoded sizes, in bytes, of a pulse, a beacon, and each link and log that they list.
const PULSE_BYTES: u64 = 200;
const BEACON_BYTES: u64 = 600;
const LINK_BYTES: u64 = 38;
const LOG_BYTES: u64 = 20;

/// This node's latest advertisements and the times at which the next ones are due.
#[derive(Debug, Default)]
pub(crate) struct BeaconSchedule {
    counter: u64,
    beacon_due: MonoMs,
    last_beacon: Option<MonoMs>,
    /// The time at which `advertised_heights` and `window_start` last advanced.
    last_refresh: MonoMs,
    /// The first log of the rotating window of unchanged logs.
    window_start: Option<LogId>,
    /// The time of the last beacon that also went over metered links, or `None` if its contents have changed
    /// since.
    last_over_metered: Option<MonoMs>,
    /// The time of the last beacon that also went over spare links.
    last_over_spare: MonoMs,
    pulse_due: MonoMs,
    last_pulse: MonoMs,
    /// The links in the last beacon, with round-trip time and cost. Other nodes compute their trees from these values.
    links: BTreeMap<NodeKey, (u32, Cost)>,
    /// The addresses at which this node is reachable.
    addresses: Vec<SocketAddr>,
    lan_addresses: Vec<SocketAddr>,
    /// The unlinked siblings for which the last beacon had `lan_addresses`.
    sought: Vec<NodeKey>,
    window: Option<Window>,
    /// The heights at the last refresh. Beacons list the logs that differ from them.
    advertised_heights: BTreeMap<LogId, u64>,
    /// The time of the last height change, for each log that pulses still report.
    recent: BTreeMap<LogId, MonoMs>,
    /// The state that pulses report.
    pub(crate) digest: Option<StateDigest>,
    /// Whether beacons report that the node is recovering.
    pub(crate) is_recovering: bool,
    pub(super) beacon: Option<SignedBeacon>,
    pub(super) pulse: Option<SignedPulse>,
}

impl BeaconSchedule {
    pub(crate) fn new(now: Now) -> BeaconSchedule {
        // Seed the counter from the wall clock. If a read-only disk could not record a start, the next start reuses its
        // boot number, and peers would discard its beacons as stale if the counter restarted from 0.
        let counter = now.wall.0 / 1000;
        let beacon_due = now.mono;
        let last_pulse = now.mono;
        let pulse_due = now.mono.plus(PULSE_DELAY_MS);
        BeaconSchedule {
            counter,
            beacon_due,
            pulse_due,
            last_pulse,
            last_refresh: now.mono,
            ..BeaconSchedule::default()
        }
    }

    /// Schedules a beacon as soon as pacing allows, for example after a link change or a new incarnation.
    pub(crate) fn beacon_changed(&mut self, now: MonoMs) {
        self.beacon_due = self.beacon_due.min(now);
        self.last_over_metered = None;
    }

    /// Sets this node's addresses, and schedules a beacon if they changed.
    pub(crate) fn set_addresses(
        &mut self,
        now: MonoMs,
        mut observed: Vec<SocketAddr>,
        mut lan: Vec<SocketAddr>,
    ) {
        observed.truncate(BEACON_ADDRESSES_MAX);
        lan.truncate(BEACON_ADDRESSES_MAX);
        if self.addresses != observed || self.lan_addresses != lan {
            self.addresses = observed;
            self.lan_addresses = lan;
            self.beacon_changed(now);
        }
    }

    /// Sets this node's maintenance window, and schedules a beacon if it changed.
    pub(crate) fn set_window(&mut self, now: MonoMs, window: Option<Window>) {
        if self.window != window {
            self.window = window;
            self.beacon_changed(now);
        }
    }

    pub(crate) fn window(&self) -> Option<Window> {
        self.window
    }

    /// Schedules a beacon after a significant change in a link's round-trip time. That alone is not worth sending over
    /// metered links.
    pub(crate) fn round_trip_changed(&mut self, now: MonoMs) {
        self.beacon_due = self.beacon_due.min(now.plus(RTT_UPDATE_MS));
    }

    /// Ensures that the next beacon also goes over metered links, because it reports a new charter.
    pub(crate) fn charter_changed(&mut self) {
        self.last_over_metered = None;
    }

    /// Returns the round-trip time and cost that the last beacon reported for a link.
    pub(super) fn advertised_link(&self, node: &NodeKey) -> Option<(u32, Cost)> {
        self.links.get(node).copied()
    }

    /// Schedules a pulse after a change in the state that pulses report.
    pub(crate) fn state_changed(&mut self) {
        self.pulse_due = self.pulse_due.min(self.last_pulse.plus(PULSE_DELAY_MS));
    }
}

impl Gossip {
    fn node_count(&self) -> u64 {
        self.beacons.len() as u64 + 1
    }

    fn window_logs(&self) -> u64 {
        self.node_count().max(WINDOW_LOGS_MIN)
    }

    /// Copies the local heights to the nodes that advertise the same frontier `hash`.
    pub(crate) fn adopt_equal_frontiers(&mut self, frontier: &Frontier, hash: [u8; 32]) {
        self.beacons.adopt_equal_frontiers(frontier, hash);
    }

    /// Estimates the total size of all nodes' beacons in bytes, assuming that each is as large as ours.
    fn all_beacon_bytes(&self, peers: &Peers, logs: &Logs) -> u64 {
        let listed = self.window_logs().min(logs.len() as u64);
        let own = BEACON_BYTES + LINK_BYTES * peers.iter().len() as u64 + LOG_BYTES * listed;
        self.node_count() * own
    }

    fn beacon_at(&self, peers: &Peers, logs: &Logs) -> MonoMs {
        let gap = self.all_beacon_bytes(peers, logs) * 1000 / BEACON_BYTES_PER_S;
        let gap = gap.clamp(BEACON_MS_MIN, BEACON_MS_MAX);
        let spaced = self
            .schedule
            .last_beacon
            .map_or(MonoMs(0), |last| last.plus(gap));
        self.schedule.beacon_due.max(spaced)
    }

    /// Returns the time at which the next beacon, pulse or receipt is due.
    pub(crate) fn deadline(&self, peers: &Peers, logs: &Logs) -> MonoMs {
        let due = self.beacon_at(peers, logs).min(self.schedule.pulse_due);
        let receipt_due = self.receipts.deadline();
        receipt_due.map_or(due, |receipt_due| receipt_due.min(due))
    }
}

impl Gossiper<'_> {
    /// Records that the durable heights of `logs` changed, and schedules a pulse.
    pub(crate) fn record_heights(&mut self, now: Now, logs: impl Iterator<Item = LogId>) {
        let mut logs = logs.peekable();
        if logs.peek().is_none() {
            return;
        }

        for log in logs {
            self.gossip.schedule.recent.insert(log, now.mono);
        }

        self.schedule_pulse(now);
    }

    /// Schedules a pulse as soon as pacing allows.
    pub(super) fn schedule_pulse(&mut self, now: Now) {
        let gap = self.pulse_gap_ms(self.gossip.schedule.recent.len());
        let due = self
            .gossip
            .schedule
            .last_pulse
            .plus(gap)
            .max(now.mono.plus(PULSE_DELAY_MS));
        self.gossip.schedule.pulse_due = self.gossip.schedule.pulse_due.min(due);
    }

    fn is_metered(&self) -> bool {
        let mut greeted = self.peers.greeted().peekable();
        greeted.peek().is_some() && greeted.all(|(_, peer)| peer.path.cost() == Cost::Metered)
    }

    /// Returns the interval between pulses with `heights` heights that keeps total pulse traffic near its target.
    ///
    /// A metered link paces its own batches. A longer interval here would add to that delay, and save nothing.
    fn pulse_gap_ms(&self, heights: usize) -> u64 {
        let bytes = PULSE_BYTES + LOG_BYTES * heights as u64;
        (self.gossip.node_count() * bytes * 1000 / PULSE_BYTES_PER_S)
            .clamp(PULSE_MS_MIN, PULSE_MS_MAX)
    }

    fn idle_gap_ms(&self) -> u64 {
        let gap = (self.gossip.node_count() * PULSE_BYTES * 1000 / IDLE_BYTES_PER_S).max(IDLE_MS);
        if self.is_metered() {
            gap.max(METERED_MS)
        } else {
            gap
        }
    }

    fn refresh_ms(&self) -> u64 {
        let min_ms = if self.is_metered() {
            REFRESH_METERED_MS
        } else {
            REFRESH_MS
        };
        (self.gossip.all_beacon_bytes(self.peers, self.logs) * 1000 / REFRESH_BYTES_PER_S)
            .max(min_ms)
    }

    /// Sends this node's beacon and queues its pulse, if they are due.
    pub(crate) fn run_schedule(&mut self, now: Now, effects: &mut Vec<Effect>) {
        if self.gossip.beacon_at(self.peers, self.logs) <= now.mono {
            self.send_beacon(now, effects);
        }

        let receipt = self.take_due_receipt(now);
        if self.gossip.schedule.pulse_due <= now.mono || !receipt.members.is_empty() {
            self.send_pulse(now, &receipt, effects);
        }
    }

    /// Selects the heights for a beacon: our own log, the logs that changed since the last refresh, and a window that
    /// rotates through all logs.
    fn beacon_heights(&mut self, now: Now, frontier: &Frontier) -> Vec<(LogId, u64)> {
        let is_refresh = now.mono.since(self.gossip.schedule.last_refresh) >= self.refresh_ms();
        let window = usize::try_from(self.gossip.window_logs()).unwrap_or(0);
        let schedule = &mut self.gossip.schedule;
        let height = |(log, head): (&LogId, &vatra_protocol::Head)| (*log, head.height);
        let all = || frontier.0.iter().map(height);
        let changed =
            all().filter(|(log, height)| schedule.advertised_heights.get(log) != Some(height));
        let mut listed: BTreeMap<LogId, u64> = changed.take(CHANGED_LOGS_MAX).collect();

        // Idle nodes have equal frontiers, from which they already know each other's heights.
        let is_idle = listed.is_empty() && frontier.0.len() as u64 > WINDOW_LOGS_MIN;
        let window = if is_idle { IDLE_WINDOW_LOGS } else { window };
        let start = schedule.window_start.unwrap_or(LogId([0; 16]));
        let mut rotation = frontier.0.range(start..).map(height).chain(all());
        listed.extend(rotation.by_ref().take(window));

        let own = self.identity.own_log();
        if let Some(head) = frontier.0.get(&own) {
            listed.insert(own, head.height);
        }

        // Advance only at a refresh, so that the next beacon repeats the heights of one that was lost or replaced.
        if is_refresh {
            schedule.last_refresh = now.mono;
            schedule.window_start = rotation.next().map(|(log, _)| log);
            schedule.advertised_heights = all().collect();
        }

        listed.into_iter().collect()
    }

    /// Selects the ranges beyond gaps for a pulse: those with awaited entries, and then the newest of each log,
    /// preferring logs that changed recently.
    fn ahead_ranges(&mut self, now: Now, receipt: &DueReceipt) -> Vec<(LogId, u64, u64)> {
        let with_gaps = self.logs.iter().filter(|(_, it)| it.ahead_count() > 0);
        let stored = BTreeMap::from_iter(with_gaps.map(|(log, it)| (*log, it.ahead_ranges())));

        let counter = self.gossip.schedule.counter;
        let receipts = &mut self.gossip.receipts;
        let mut listed = receipts.select_ranges(now, &stored, counter, receipt.is_urgent);

        let mut ranked = Vec::new();
        for (log, ranges) in &stored {
            let is_idle = !self.gossip.schedule.recent.contains_key(log);
            for (rank, range) in (0..PULSE_AHEAD_MAX).zip(ranges) {
                ranked.push((is_idle, rank, (*log, range.from, range.to)));
            }
        }

        ranked.sort_unstable();
        for (_, _, range) in ranked {
            if listed.len() < PULSE_AHEAD_MAX && !listed.contains(&range) {
                listed.push(range);
            }
        }

        listed
    }

    /// Returns the siblings that need this node's LAN addresses. One that has a link does not, which keeps beacons small.
    fn sought_siblings(&self) -> Vec<NodeKey> {
        let schedule = &self.gossip.schedule;
        if schedule.lan_addresses.is_empty() {
            return Vec::new();
        }

        let own = self.identity.certificate.certificate();
        let siblings = self.trust.nodes().filter(|other| {
            (other.member, &other.site) == (own.member, &own.site) && other.key != own.key
        });
        siblings
            .map(|sibling| sibling.key)
            .filter(|key| !schedule.links.contains_key(key))
            .take(BEACON_SIBLINGS_MAX)
            .collect()
    }

    /// Schedules a beacon if a sibling has become known for which the last one had no addresses.
    pub(super) fn seek_new_siblings(&mut self, now: Now) {
        if self.sought_siblings() != self.gossip.schedule.sought {
            self.gossip.schedule.beacon_changed(now.mono);
        }
    }

    fn appended_fields(&mut self) -> Appended {
        self.gossip.schedule.sought = self.sought_siblings();

        let schedule = &self.gossip.schedule;
        let seal = |sibling: &NodeKey| {
            vatra_seal::addresses::seal(&self.identity.secret, sibling, &schedule.lan_addresses)
        };
        Appended {
            window: schedule.window,
            sealed_addresses: schedule.sought.iter().filter_map(seal).collect(),
        }
    }

    fn sign_beacon(&mut self, now: Now) -> SignedBeacon {
        self.gossip.schedule.counter += 1;
        let frontier = self.logs.frontier();
        let frontier_hash = frontier.hash();
        let heights = self.beacon_heights(now, &frontier);
        let complete = heights.len() == frontier.0.len();
        let appended = self.appended_fields();
        let neighbours =
            self.gossip
                .schedule
                .links
                .iter()
                .take(LINKS_MAX)
                .map(|(node, (rtt_ms, cost))| Neighbour {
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
            charter_hash: charter
                .short_hash(charter.current().epoch)
                .unwrap_or_default(),
            charter_state: charter.short_state_hash(),
            addresses: self.gossip.schedule.addresses.clone(),
            lan_addresses: Vec::new(),
            neighbours: neighbours.collect(),
            recovering: self.gossip.schedule.is_recovering,
            software: self.identity.software.clone(),
            writable: self.is_writable,
            frontier_hash,
            heights,
            complete,
            certificate: Some(self.identity.certificate.encode()),
            appended,
        };
        SignedBeacon::sign(&beacon, &self.identity.secret)
    }

    /// Signs a beacon and sends it to all peers. An unchanged beacon goes over metered links only every
    /// `REFRESH_METERED_MS`.
    fn send_beacon(&mut self, now: Now, effects: &mut Vec<Effect>) {
        let links = self
            .peers
            .listed()
            .map(|(key, peer)| (*key, peer.path.advertised()));
        let earlier_links = std::mem::replace(&mut self.gossip.schedule.links, links.collect());

        // Our trees use the advertised links, which have just been replaced. The rebuild also updates the watchers.
        self.gossip.links_changed();
        self.gossip.topology(self.identity.key(), self.peers);

        self.gossip.schedule.beacon_due = now.mono.plus(self.refresh_ms());
        self.gossip.schedule.last_beacon = Some(now.mono);
        if self.peers.greeted().next().is_none() {
            return;
        }

        let beacon = self.sign_beacon(now);
        let bytes = beacon.body.len() as u64;
        let schedule = &mut self.gossip.schedule;
        schedule.beacon = Some(beacon);

        // Pace per link: a node that also has fast links must not repeat its beacon over a metered link at their rate.
        let is_repeat = schedule
            .last_over_metered
            .is_some_and(|last| now.mono.since(last) < REFRESH_METERED_MS);
        let is_for_spare = schedule.last_over_metered.is_none()
            || now.mono.since(schedule.last_over_spare) >= REFRESH_SPARE_MS;
        if !is_repeat {
            schedule.last_over_metered = Some(now.mono);
        }
        if is_for_spare {
            schedule.last_over_spare = now.mono;
        }

        let me = self.identity.key();
        let has_island_shrunk = std::mem::take(&mut self.gossip.uplinks.has_island_shrunk);
        let reachable = if has_island_shrunk {
            self.gossip.topology(me, self.peers).reachable(&me)
        } else {
            Default::default()
        };
        let recipients = self
            .peers
            .iter()
            .filter(|(_, peer)| match peer.path.cost() {
                Cost::Metered if peer.is_spare() => is_for_spare,
                Cost::Metered => !is_repeat,
                Cost::Lan | Cost::Wan => true,
            });
        for key in recipients.map(|(key, _)| *key).collect::<Vec<_>>() {
            self.peers
                .queue_gossip(now, &key, 0, |peer| peer.outgoing.beacons.insert(me));
            let Some(peer) = self.peers.get_mut(&key) else {
                continue;
            };

            // What decides the choice of links does not wait for the next batch.
            let is_listed = peer.optional.is_some_and(|it| it.is_listed);
            let is_news = !earlier_links.contains_key(&key)
                || (has_island_shrunk && (!peer.is_spare() || !reachable.contains(&key)));
            let is_due = peer.outgoing.gossip_at().is_some_and(|at| at <= now.mono);
            if is_due || (is_listed && is_news && peer.outgoing.admit_early(now.mono, bytes)) {
                self.send_gossip(now, key, effects);
            }
        }
    }

    /// Signs a pulse with recent heights, writability and clock, and queues it for this node's children in its own
    /// tree.
    fn send_pulse(&mut self, now: Now, receipt: &DueReceipt, effects: &mut Vec<Effect>) {
        self.gossip
            .schedule
            .recent
            .retain(|_, changed| now.mono.since(*changed) < RECENT_MS);
        self.gossip.schedule.last_pulse = now.mono;

        let idle = self
            .idle_gap_ms()
            .max(self.pulse_gap_ms(self.gossip.schedule.recent.len()));
        self.gossip.schedule.pulse_due = now.mono.plus(idle);

        let me = self.identity.key();
        let children = self.gossip.topology(me, self.peers).children(&me);
        if self.gossip.schedule.links.is_empty() {
            return;
        }

        self.gossip.schedule.counter += 1;
        let ahead = self.ahead_ranges(now, receipt);

        let mut newest: Vec<(MonoMs, &LogId)> = self
            .gossip
            .schedule
            .recent
            .iter()
            .map(|(log, changed)| (*changed, log))
            .collect();
        newest.sort_unstable_by_key(|recent| std::cmp::Reverse(*recent));
        newest.truncate(PULSE_HEIGHTS_MAX);

        let height = |log: &LogId| Some((*log, self.logs.get(log)?.durable().height));
        let pulse = Pulse {
            node: self.identity.key(),
            incarnation: self.identity.incarnation(),
            boot: self.identity.boot,
            counter: self.gossip.schedule.counter,
            clock: now.wall,
            receipt_for: receipt.members.clone(),
            writable: self.is_writable,
            frontier_hash: self.logs.frontier().hash(),
            heights: newest
                .into_iter()
                .filter_map(|(_, log)| height(log))
                .filter(|(_, height)| *height > 0)
                .collect(),
            report: StoreReport {
                ahead,
                digest: self.gossip.schedule.digest,
            },
        };

        let signed = SignedPulse::sign(&pulse, &self.identity.secret);
        if receipt.is_urgent {
            let node_count = self.gossip.node_count();
            let receipts = &mut self.gossip.receipts;
            receipts.charge(now, signed.wire_bytes(), node_count);
        }

        for child in children.first.iter() {
            self.peers
                .queue_gossip(now, child, 0, |peer| peer.outgoing.pulses.insert(me));
        }
        self.expedite_receipt(now, me, &receipt.members, &signed, &children.first, effects);

        // The peers on the listed links may withhold entries or receipts.
        let spare = Vec::from_iter(self.peers.spare());
        if !pulse.heights.is_empty() {
            for key in &spare {
                self.peers
                    .queue_gossip(now, key, METERED_MS, |peer| peer.outgoing.pulses.insert(me));
            }
        }

        // Like a spare link, a new one is not in the tree until the beacons of both ends have crossed.
        let mut direct = Vec::new();
        for (key, peer) in self.peers.greeted() {
            let member = self.trust.member(key);
            let is_named = member.is_some_and(|it| receipt.members.contains(&it));
            if is_named && peer.path.cost() == Cost::Metered && !children.first.contains(key) {
                direct.push(*key);
            }
        }
        self.send_receipt(now, me, &signed, direct, effects);

        self.gossip.schedule.pulse = Some(signed);
    }
}
