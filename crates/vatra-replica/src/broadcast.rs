//! Telling others of entries: pushes along the tree of their origin, announcements elsewhere.

mod stranded;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vatra_model::wire::Message;
use vatra_model::{CheckedEntry, Class, LogId, MonoMs, NodeKey};

use crate::gossip::{Cost, Topology};
use crate::input::{Effect, Now};
use crate::log::Logs;
use crate::peer::{Peer, Peers};
use crate::replica::Replica;
use crate::writes::EntrySource;

pub use stranded::UNSOLICITED;
pub(crate) use stranded::{StrandedEntries, StrandedProgress};

/// Announcements to a peer are collected for this long, in milliseconds; over a metered link; of urgent entries.
const ANNOUNCE_MS: u64 = 250;
const ANNOUNCE_METERED_MS: u64 = 2_000;
const ANNOUNCE_URGENT_MS: u64 = 50;
/// Least time between two announcements to a peer, in milliseconds; for flash entries. While alerts keep coming, each would
/// otherwise cost three announcements beside its one push.
const ANNOUNCE_GAP_MS: u64 = 1_000;
const ANNOUNCE_FLASH_GAP_MS: u64 = 250;
/// Heights that one announcement names at most.
const ANNOUNCE_LOGS_MAX: usize = 1024;

/// What telling of entries works with: it changes what is noted for peers, and nothing else.
struct Broadcaster<'r> {
    topology: &'r mut Topology,
    peers: &'r mut Peers,
    logs: &'r Logs,
}

impl Replica {
    /// Passes on what became durable.
    pub(crate) fn broadcast(
        &mut self,
        now: Now,
        entries: &[Arc<CheckedEntry>],
        sources: &[EntrySource],
        effects: &mut Vec<Effect>,
    ) {
        for (entry, _) in entries.iter().zip(sources).filter(|(_, sources)| **sources != EntrySource::Local) {
            if let Some(state) = self.logs.get(&entry.header().log) {
                self.fetch.rates.record(now.mono, state.member(), 1);
            }
        }
        let topology = self.gossip.topology(self.identity.key(), &mut self.peers);
        Broadcaster { topology, peers: &mut self.peers, logs: &self.logs }.broadcast(now, entries, sources, effects);
        self.gossiper().record_heights(now, entries.iter().map(|entry| entry.header().log));
    }

    /// Notes to tell all peers that may lack them of these logs.
    pub(crate) fn announce_logs(&mut self, now: Now, logs: &[LogId]) {
        if !logs.is_empty() {
            self.peers.announce(logs, |_, peer| peer.greeted.then(|| now.mono.plus(ANNOUNCE_URGENT_MS)));
        }
        self.gossiper().record_heights(now, logs.iter().copied());
    }

    /// A push to this peer was shed: tell it everything that it may lack.
    pub(crate) fn announce_everything(&mut self, now: Now, key: NodeKey) {
        let Some(peer) = self.peers.get(&key) else { return };
        let missing = self.logs.iter().filter(|(log, state)| peer.heights.of(log) < state.durable().height);
        let missing: Vec<LogId> = missing.map(|(log, _)| *log).collect();
        let due = announcement_due(now, Class::Routine, peer);
        self.peers.announce(&missing, |other, _| (*other == key).then_some(due));
    }

    pub(crate) fn send_announcements(&mut self, now: Now, key: NodeKey, effects: &mut Vec<Effect>) {
        let Some(peer) = self.peers.get_mut(&key) else { return };
        let logs = peer.outgoing.take_announced().into_iter();
        let heights = logs.map(|log| (log, self.logs.durable_height(&log)));
        let missing: Vec<_> = heights.filter(|(log, height)| *height > peer.heights.of(log)).collect();
        for heights in missing.chunks(ANNOUNCE_LOGS_MAX) {
            peer.outgoing.announced_at = Some(now.mono);
            effects.push(Effect::Send { peer: key, message: Message::Have { heights: heights.to_vec() } });
        }
    }
}

impl Broadcaster<'_> {
    fn broadcast(
        &mut self,
        now: Now,
        entries: &[Arc<CheckedEntry>],
        source: &[EntrySource],
        effects: &mut Vec<Effect>,
    ) {
        let mut pushes: Vec<(Class, Vec<NodeKey>, Vec<Arc<CheckedEntry>>)> = Vec::new();
        for (entry, source) in entries.iter().zip(source) {
            let targets = self.push_targets(entry, *source);
            self.announce(now, entry, &targets, *source);
            if targets.is_empty() {
                continue;
            }
            let class = entry.header().class;
            match pushes.last_mut() {
                Some((last_class, last_targets, batch)) if *last_class == class && *last_targets == targets => {
                    batch.push(entry.clone());
                }
                _ => pushes.push((class, targets, vec![entry.clone()])),
            }
        }
        pushes.sort_by_key(|(class, _, _)| *class);
        for (class, peers, entries) in pushes {
            effects.push(Effect::Push { peers, class, entries });
        }
        self.announce_closed_gaps(now, entries, source);
    }

    /// Children in the origin's tree that are not known to hold the entry. What was fetched or came in a file is
    /// only announced, unless it is urgent.
    fn push_targets(&mut self, entry: &CheckedEntry, source: EntrySource) -> Vec<NodeKey> {
        let header = entry.header();
        let is_pushed = source.is_along_tree() || header.class.is_urgent();
        let Some(state) = self.logs.get(&header.log).filter(|_| is_pushed) else { return Vec::new() };
        let is_missing = |peer: &NodeKey| {
            let state = self.peers.get(peer);
            Some(*peer) != source.peer()
                && state.is_some_and(|peer| peer.greeted && peer.heights.of(&header.log) <= header.seq.0)
        };
        self.topology.children(&state.origin()).iter().filter(|child| is_missing(child)).copied().collect()
    }

    /// Notes to tell those who may lack it and do not get it pushed: the neighbours that this node watches over,
    /// and of what did not come along the tree also those that its sender does not reach.
    fn announce(&mut self, now: Now, entry: &CheckedEntry, pushed: &[NodeKey], source: EntrySource) {
        let (log, class) = (entry.header().log, entry.header().class);
        let height = self.logs.durable_height(&log);
        let topology = &self.topology;
        self.peers.announce(&[log], |key, peer| {
            let is_responsible = match source {
                EntrySource::Pushed(_) => !peer.outgoing.is_watched_by_others,
                EntrySource::Fetched(sender) => !peer.outgoing.is_watched_by_others || !topology.linked(&sender, key),
                // Nobody else has it yet: a child that keeps it to itself must not hide it from our neighbours.
                EntrySource::Local | EntrySource::File => true,
            };
            let is_pushed = pushed.contains(key);
            // An urgent entry that was fetched is pushed on past what lies below it, which is only announced.
            let is_missing = !(is_pushed && source.is_along_tree()) && peer.heights.of(&log) < height;
            let class = if is_pushed { Class::Routine } else { class };
            (peer.greeted && is_responsible && Some(*key) != source.peer() && is_missing)
                .then(|| announcement_due(now, class, peer))
        });
    }

    /// Notes to tell of logs whose gaps these entries closed. What lay beyond a gap came earlier and from others, when
    /// the height did not show it: whoever gave what closed the gap need not have it, nor need those whom he does not
    /// reach.
    fn announce_closed_gaps(&mut self, now: Now, entries: &[Arc<CheckedEntry>], source: &[EntrySource]) {
        let mut ends: BTreeMap<LogId, (u64, Class, BTreeSet<NodeKey>)> = BTreeMap::new();
        for (header, source) in entries.iter().map(|entry| entry.header()).zip(source) {
            let (end, class, senders) = ends.entry(header.log).or_insert((0, header.class, BTreeSet::new()));
            *end = (*end).max(header.seq.0.saturating_add(1));
            *class = (*class).min(header.class);
            senders.extend(source.peer());
        }
        for (log, (end, class, senders)) in ends {
            let height = self.logs.durable_height(&log);
            if height <= end {
                continue;
            }
            let topology = &self.topology;
            self.peers.announce(&[log], |key, peer| {
                let is_reached = senders.iter().any(|sender| sender != key && topology.linked(sender, key));
                let is_responsible = !peer.outgoing.is_watched_by_others || !is_reached;
                (peer.greeted && peer.heights.of(&log) < height && is_responsible)
                    .then(|| announcement_due(now, class, peer))
            });
        }
    }
}

/// Until when the announcement of an entry may be collected with others.
fn announcement_due(now: Now, class: Class, peer: &Peer) -> MonoMs {
    let collect_ms = match (class.is_urgent(), peer.path.cost()) {
        (true, _) => ANNOUNCE_URGENT_MS,
        (false, Cost::Metered) => ANNOUNCE_METERED_MS,
        (false, _) => ANNOUNCE_MS,
    };
    let gap_ms = if class == Class::Flash { ANNOUNCE_FLASH_GAP_MS } else { ANNOUNCE_GAP_MS };
    let earliest = peer.outgoing.announced_at.map_or(now.mono, |last| last.plus(gap_ms));
    now.mono.plus(collect_ms).max(earliest)
}
