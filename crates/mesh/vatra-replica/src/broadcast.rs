//! Dissemination of new entries: eager push along the origin's broadcast tree, and lazy announcements on other links.
//!
//! An announcement (`Have`) carries only heights. A peer requests the entries if no push delivers them in time.

mod flash;
mod stranded;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vatra_protocol::wire::Message;
use vatra_protocol::{CheckedEntry, Class, Lane, LogId, MonoMs, NodeKey};

use crate::gossip::{Cost, Topology};
use crate::ingest::entry_bytes;
use crate::input::{Effect, Now};
use crate::log::Logs;
use crate::peer::{Peer, Peers};
use crate::publish::{BATCH_ENTRY_BYTES_MAX, is_full_batch};
use crate::replica::Replica;
use crate::writes::Ingress;
pub(crate) use flash::{RecentFlash, SecondRouteBudget};
pub use stranded::UNSOLICITED;
pub(crate) use stranded::{Exchange, StrandedEntries, StrandedLink};

/// Time for which announcements to a peer are batched, in milliseconds. The next two constants apply to metered links
/// and to urgent entries.
const ANNOUNCE_MS: u64 = 250;
const ANNOUNCE_METERED_MS: u64 = 2_000;
const ANNOUNCE_URGENT_MS: u64 = 50;
/// Minimum interval between announcements to a peer, in milliseconds. Without it, each entry in a steady stream would
/// cost three announcements in addition to its push.
const ANNOUNCE_GAP_MS: u64 = 1_000;
/// Minimum interval between announcements of urgent entries to a peer, in milliseconds.
const ANNOUNCE_FLASH_GAP_MS: u64 = 250;
/// Delay before another node's flash entry is announced on spare links, in milliseconds. Its receipts often arrive first.
const ANNOUNCE_SPARE_MS: u64 = 5_000;
/// The same for a short entry on links to its author's member. If that site splits, the author cannot push it there.
const ANNOUNCE_SPARE_SHORT_MS: u64 = 250;
/// Maximum size of a flash entry that its author also pushes on spare links, in bytes.
const SPARE_PUSH_BYTES_MAX: u64 = 2_048;
/// Maximum number of heights in one announcement.
const ANNOUNCE_LOGS_MAX: usize = 1024;

/// The parts of a replica that broadcasting borrows. It mutates only the peers' queues, the tree cache and the budget.
struct Broadcaster<'r> {
    topology: &'r mut Topology,
    peers: &'r mut Peers,
    logs: &'r Logs,
    second_route_budget: &'r mut SecondRouteBudget,
}

/// Consecutive entries that go to the same peers on the same lane.
struct Push {
    lane: Lane,
    peers: Vec<NodeKey>,
    entries: Vec<Arc<CheckedEntry>>,
    bytes: u64,
}

impl Replica {
    /// Pushes and announces entries that have just become durable.
    pub(crate) fn broadcast(
        &mut self,
        now: Now,
        entries: &[Arc<CheckedEntry>],
        ingresses: &[Ingress],
        effects: &mut Vec<Effect>,
    ) {
        for (entry, ingress) in entries.iter().zip(ingresses) {
            if *ingress != Ingress::Local {
                if let Some(state) = self.logs.get(&entry.header().log) {
                    self.fetch.rates.record(now.mono, state.member(), 1);
                }
                self.fetcher().record_arrival(now, entry, ingress.peer());
                self.gossip.receipts.record(now, entry, &self.logs);
            } else if entry.header().class == Class::Flash {
                self.recent_flash.record(now, entry);
            }
        }
        self.gossip.receipts.trim();

        let topology = self.gossip.topology(self.identity.key(), &mut self.peers);
        Broadcaster {
            topology,
            peers: &mut self.peers,
            logs: &self.logs,
            second_route_budget: &mut self.second_route_budget,
        }
        .broadcast(now, entries, ingresses, effects);

        self.gossiper()
            .record_heights(now, entries.iter().map(|entry| entry.header().log));
    }

    /// Queues an announcement of `logs` for all greeted peers.
    pub(crate) fn announce_logs(&mut self, now: Now, logs: &[LogId]) {
        if !logs.is_empty() {
            self.peers.announce(logs, |_, peer| {
                peer.greeted.then(|| now.mono.plus(ANNOUNCE_URGENT_MS))
            });
        }
        self.gossiper().record_heights(now, logs.iter().copied());
    }

    /// Queues an announcement of every log on which a peer may be behind, after a push to it was dropped.
    pub(crate) fn announce_everything(&mut self, now: Now, key: NodeKey) {
        let Some(peer) = self.peers.get(&key) else {
            return;
        };

        let missing: Vec<LogId> = self
            .logs
            .iter()
            .filter(|(log, state)| peer.heights.of(log) < state.durable().height)
            .map(|(log, _)| *log)
            .collect();
        let due = announcement_due(now, Class::Routine, peer);
        self.peers
            .announce(&missing, |other, _| (*other == key).then_some(due));
    }

    pub(crate) fn send_announcements(&mut self, now: Now, key: NodeKey, effects: &mut Vec<Effect>) {
        let Some(peer) = self.peers.get_mut(&key) else {
            return;
        };

        let logs = peer.outgoing.take_announced().into_iter();
        let heights = logs.map(|log| (log, self.logs.durable_height(&log)));
        let missing: Vec<_> = heights
            .filter(|(log, height)| *height > peer.heights.of(log))
            .collect();
        for heights in missing.chunks(ANNOUNCE_LOGS_MAX) {
            peer.outgoing.announced_at = Some(now.mono);
            effects.push(Effect::Send {
                peer: key,
                message: Message::Have {
                    heights: heights.to_vec(),
                },
            });
        }
    }
}

impl Broadcaster<'_> {
    fn broadcast(
        &mut self,
        now: Now,
        entries: &[Arc<CheckedEntry>],
        ingress: &[Ingress],
        effects: &mut Vec<Effect>,
    ) {
        let mut pushes: Vec<Push> = Vec::new();
        for (entry, ingress) in entries.iter().zip(ingress) {
            let targets = self.push_targets(now, entry, *ingress);
            self.announce(now, entry, &targets, *ingress);
            if targets.is_empty() {
                continue;
            }

            self.record_push(entry, &targets);
            let lane = lane_of(entry, *ingress);
            let bytes = entry_bytes(entry);
            match pushes.last_mut() {
                Some(last)
                    if last.lane == lane && last.peers == targets && self.has_room(last, bytes) =>
                {
                    last.bytes += bytes;
                    last.entries.push(entry.clone());
                }
                _ => pushes.push(Push {
                    lane,
                    peers: targets,
                    entries: vec![entry.clone()],
                    bytes,
                }),
            }
        }

        // The driver performs effects in order, so the most urgent lane goes first.
        pushes.sort_by_key(|push| push.lane);
        for push in pushes {
            effects.push(Effect::Push {
                peers: push.peers,
                lane: push.lane,
                entries: push.entries,
            });
        }

        self.announce_closed_gaps(now, entries, ingress);
    }

    /// Remembers the `targets` of an entry beyond a gap, so that they do not get it again as a stranded one.
    fn record_push(&mut self, entry: &CheckedEntry, targets: &[NodeKey]) {
        let log = entry.header().log;
        let seq = entry.header().seq.0;
        if !self.logs.is_beyond_gap(&log, seq) {
            return;
        }

        for key in targets {
            if let Some(peer) = self.peers.get_mut(key) {
                peer.stranded.record(log, seq, Exchange::Pushed);
            }
        }
    }

    /// Returns whether `bytes` may join `push`. A frame shows no progress until all of it has arrived, so those on a metered
    /// link are kept short.
    fn has_room(&self, push: &Push, bytes: u64) -> bool {
        let mut peers = push.peers.iter().filter_map(|key| self.peers.get(key));
        push.bytes + bytes <= BATCH_ENTRY_BYTES_MAX as u64
            || peers.all(|peer| peer.path.cost() != Cost::Metered)
    }

    /// Returns our children in the origin's tree that are not known to have `entry`. For a flash entry, these include
    /// the nodes whose second route leads through this node.
    ///
    /// An entry that was fetched or imported from a file is pushed only if its class is prioritised, or if it has crossed
    /// an uplink. The nodes behind this one would otherwise see no progress, and fetch it over their spare links.
    fn push_targets(&mut self, now: Now, entry: &CheckedEntry, ingress: Ingress) -> Vec<NodeKey> {
        let header = entry.header();
        let sender = ingress.peer().and_then(|key| self.peers.get(&key));
        let is_pushed = ingress.is_along_tree()
            || header.class.is_prioritised()
            || matches!(ingress, Ingress::Expedited(_));
        let has_crossed = sender.is_some_and(|peer| peer.optional.is_some());
        let Some(state) = self
            .logs
            .get(&header.log)
            .filter(|_| is_pushed || has_crossed)
        else {
            return Vec::new();
        };

        let is_missing = |peer: &NodeKey| {
            let state = self.peers.get(peer);
            Some(*peer) != ingress.peer()
                && state.is_some_and(|peer| {
                    peer.greeted && peer.heights.of(&header.log) <= header.seq.0
                })
        };

        let children = self.topology.children(&state.origin());
        let mut targets = Vec::from_iter(children.first.iter().copied().filter(is_missing));
        if !is_pushed {
            // A metered link must not get a backlog faster than its peer asks for it.
            targets.retain(|key| {
                self.peers
                    .get(key)
                    .is_some_and(|peer| peer.path.cost() != Cost::Metered)
            });
        }
        if !header.class.is_urgent() {
            return targets;
        }

        if ingress == Ingress::Local
            && header.class == Class::Flash
            && entry_bytes(entry) <= SPARE_PUSH_BYTES_MAX
        {
            targets.extend(self.peers.spare().filter(is_missing));
        }

        // After a partition, an urgent entry can arrive before the beacons that put this node in its origin's tree. Behind
        // a backlog, no height covers the entry, so the nodes beyond this one would not ask for it.
        if !children.is_in_tree
            && let Some(sender) = ingress.peer()
        {
            targets = self.topology.children_beyond(&sender);
            targets.retain(is_missing);
            return targets;
        }

        // The budget is checked last, so that it is charged only for an entry that takes a second route.
        let second = Vec::from_iter(children.second.iter().copied().filter(is_missing));
        if header.class == Class::Flash
            && ingress.is_along_tree()
            && !second.is_empty()
            && self.second_route_budget.spend(now, state.origin(), entry)
        {
            targets.extend(second);
        }
        targets
    }

    /// Queues an announcement for peers that may be missing `entry` and do not get it by push.
    ///
    /// A pushed entry is announced to the peers that this node watches. A fetched entry is also announced to peers that
    /// are not linked to its sender, and a local or imported entry to all peers.
    fn announce(&mut self, now: Now, entry: &CheckedEntry, pushed: &[NodeKey], ingress: Ingress) {
        let log = entry.header().log;
        let class = entry.header().class;
        let height = self.logs.durable_height(&log);
        let origin = self.logs.get(&log).map(|state| state.member());
        let topology = &self.topology;
        self.peers.announce(&[log], |key, peer| {
            if peer.is_spare() && ingress.peer().is_some() {
                let is_missing = Some(*key) != ingress.peer() && peer.heights.of(&log) < height;
                let is_at_origin = peer.optional.map(|it| it.role.member) == origin;
                let delay_ms = if is_at_origin && entry_bytes(entry) <= SPARE_PUSH_BYTES_MAX {
                    ANNOUNCE_SPARE_SHORT_MS
                } else {
                    ANNOUNCE_SPARE_MS
                };
                return (is_missing && class == Class::Flash).then(|| now.mono.plus(delay_ms));
            }

            let is_responsible = match ingress {
                Ingress::Pushed(_) => !peer.outgoing.is_watched_by_others,
                Ingress::Fetched(sender) | Ingress::Expedited(sender) => {
                    !peer.outgoing.is_watched_by_others || !topology.linked(&sender, key)
                }
                // No other node has the entry yet, so a child that withholds it must not be able to hide it from our
                // other neighbours.
                Ingress::Local | Ingress::File => true,
            };
            let is_pushed = pushed.contains(key);

            // A fetched urgent entry is pushed without the entries below it, so those still need an announcement.
            let is_missing =
                !(is_pushed && ingress.is_along_tree()) && peer.heights.of(&log) < height;

            // The entry itself is already on its way, so that announcement need not hurry.
            let class = if is_pushed { Class::Routine } else { class };
            (peer.greeted && is_responsible && Some(*key) != ingress.peer() && is_missing)
                .then(|| announcement_due(now, class, peer))
        });
    }

    /// Queues announcements for logs whose height jumped because `entries` closed a gap.
    ///
    /// The entries beyond the gap arrived earlier, when no height covered them. The peer that closed the gap may be
    /// missing them, as may the peers that it is not linked to.
    fn announce_closed_gaps(
        &mut self,
        now: Now,
        entries: &[Arc<CheckedEntry>],
        ingress: &[Ingress],
    ) {
        let mut ends: BTreeMap<LogId, (u64, Class, BTreeSet<NodeKey>)> = BTreeMap::new();
        for (header, ingress) in entries.iter().map(|entry| entry.header()).zip(ingress) {
            let (end, class, senders) =
                ends.entry(header.log)
                    .or_insert((0, header.class, BTreeSet::new()));
            *end = (*end).max(header.seq.0.saturating_add(1));
            *class = (*class).min(header.class);
            senders.extend(ingress.peer());
        }

        for (log, (end, class, senders)) in ends {
            let height = self.logs.durable_height(&log);
            if height <= end {
                continue;
            }

            let topology = &self.topology;
            self.peers.announce(&[log], |key, peer| {
                let is_reached = senders
                    .iter()
                    .any(|sender| sender != key && topology.linked(sender, key));
                let is_responsible = !peer.outgoing.is_watched_by_others || !is_reached;
                (peer.greeted
                    && !peer.is_spare()
                    && peer.heights.of(&log) < height
                    && is_responsible)
                    .then(|| announcement_due(now, class, peer))
            });
        }
    }
}

/// Returns the lane on which an entry is pushed.
///
/// A lane is a FIFO queue, so a new urgent entry overtakes a backlog of urgent entries only if that has its own lane.
fn lane_of(entry: &CheckedEntry, ingress: Ingress) -> Lane {
    let header = entry.header();
    if header.class.is_urgent() && (!ingress.is_along_tree() || is_full_batch(header)) {
        return Lane::FlashBacklog;
    }

    Lane::from(header.class)
}

/// Returns the deadline for announcing an entry of `class` to `peer`.
fn announcement_due(now: Now, class: Class, peer: &Peer) -> MonoMs {
    let collect_ms = match (class.is_prioritised(), peer.path.cost()) {
        (true, _) => ANNOUNCE_URGENT_MS,
        (false, Cost::Metered) => ANNOUNCE_METERED_MS,
        (false, _) => ANNOUNCE_MS,
    };

    let gap_ms = if class.is_urgent() {
        ANNOUNCE_FLASH_GAP_MS
    } else {
        ANNOUNCE_GAP_MS
    };
    let earliest = peer
        .outgoing
        .announced_at
        .map_or(now.mono, |last| last.plus(gap_ms));
    now.mono.plus(collect_ms).max(earliest)
}
