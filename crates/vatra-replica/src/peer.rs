//! The other ends of our links: what each holds, what it is asked for, and what it is to be told.

mod cache;
mod frontiers;
mod heights;
mod outgoing;
mod path;
mod rate_limit;
mod requests;
mod responder;
mod session;

use std::collections::{BTreeMap, BTreeSet};

use vatra_model::wire::{Hello, Message, Want};
use vatra_model::{LogId, MonoMs, NodeKey};

use crate::broadcast::StrandedProgress;
use crate::gossip::Cost;
use crate::input::{Effect, Now};

pub(crate) use cache::BeaconVersion;
use cache::PeerCache;
use heights::ReportedHeights;
pub(crate) use outgoing::METERED_MS;
use outgoing::Outgoing;
use path::Path;
use requests::Requests;
pub(crate) use requests::{BUDGET_MAX, BUDGET_MIN, OpenRequest};

/// A request that is this old is given up even if it trickles, in milliseconds, and four times its patience.
const REQUEST_MS_MAX: u64 = 60_000;
/// The same for urgent entries alone.
const URGENT_REQUEST_MS_MAX: u64 = 10_000;

/// One live link.
#[derive(Clone, Debug)]
pub(crate) struct Peer {
    pub(crate) since: MonoMs,
    /// Its hello was accepted.
    pub(crate) greeted: bool,
    /// Its clock minus ours when it said hello, in milliseconds.
    pub(crate) clock_ahead_ms: i64,
    pub(crate) path: Path,
    pub(crate) heights: ReportedHeights,
    pub(crate) requests: Requests,
    pub(crate) outgoing: Outgoing,
    /// Logs of which it was given entries from beyond a gap on this link.
    pub(crate) stranded_progress: BTreeMap<LogId, StrandedProgress>,
    /// Its hello, which the charter in force does not admit and the one that it names may.
    pending_hello: Option<Box<Hello>>,
    /// The state of our charter that it was told last, and how often there was reason to since.
    charter_sent: Option<([u8; 32], u32)>,
    /// The frontier of ours that it says it heard last, until it is told the next.
    resume_from: Option<[u8; 32]>,
}

impl Peer {
    fn new(cost: Cost, since: MonoMs) -> Peer {
        Peer {
            since,
            greeted: false,
            clock_ahead_ms: 0,
            path: Path::new(cost),
            heights: ReportedHeights::default(),
            requests: Requests::new(cost, since),
            outgoing: Outgoing::default(),
            stranded_progress: BTreeMap::new(),
            pending_hello: None,
            charter_sent: None,
            resume_from: None,
        }
    }

    /// How long a request may go without progress, in milliseconds: from the round trip, and from the time that
    /// what was asked for takes at the rate at which answers come.
    pub(crate) fn timeout_ms(&self) -> u64 {
        self.path.timeout_ms() + self.requests.transfer_ms()
    }

    /// When a request is given up, unless it moves on: it stands still, or it trickles for ever.
    fn request_deadline(&self, request: &OpenRequest) -> MonoMs {
        let duration_max = if request.want.classes.is_urgent() { URGENT_REQUEST_MS_MAX } else { REQUEST_MS_MAX };
        let endless = request.sent_at.plus(duration_max + 4 * self.path.timeout_ms());
        request.progress_at.plus(self.timeout_ms()).min(endless)
    }

    /// When its next request is given up, unless it moves on, or it may be asked again.
    fn next_stall(&self) -> Option<MonoMs> {
        let requests = self.requests.iter().map(|request| self.request_deadline(request));
        requests.chain(self.requests.backoff_until()).min()
    }

    /// Gives up requests without progress.
    pub(crate) fn drop_stalled(&mut self, now: MonoMs) -> Vec<OpenRequest> {
        let stalled: Vec<_> =
            self.requests.iter().filter(|request| self.request_deadline(request) <= now).copied().collect();
        self.requests.cancel_stalled(now, &stalled);
        stalled
    }
}

/// All live links, and what is kept of the nodes at their other ends when they break.
#[derive(Default)]
pub(crate) struct Peers {
    links: BTreeMap<NodeKey, Peer>,
    /// Nothing is to be said to any peer before this, so that not all are looked at in every step.
    due: Option<MonoMs>,
    pub(crate) cache: PeerCache,
    /// When the last link with a node that has none ended; admitted nodes only.
    pub(crate) unlinked: BTreeMap<NodeKey, MonoMs>,
    /// Nodes whose charter goes another way than ours, as far as it came to light when they sent it.
    pub(crate) with_other_charter: BTreeSet<NodeKey>,
    /// Number of the next request. Numbers go on over all links, so that a late answer to a lost link's request is never
    /// taken for another's.
    next_request: u32,
    /// The peer that was last asked, in turn, for its frontier.
    last_polled: Option<NodeKey>,
}

impl Peers {
    pub(crate) fn new(first_request: u32) -> Peers {
        Peers { next_request: first_request.max(1), ..Peers::default() }
    }

    pub(crate) fn get(&self, peer: &NodeKey) -> Option<&Peer> {
        self.links.get(peer)
    }

    pub(crate) fn get_mut(&mut self, peer: &NodeKey) -> Option<&mut Peer> {
        self.links.get_mut(peer)
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = (&NodeKey, &Peer)> {
        self.links.iter()
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (&NodeKey, &mut Peer)> {
        self.links.iter_mut()
    }

    /// Those whose hello was accepted.
    pub(crate) fn greeted(&self) -> impl Iterator<Item = (&NodeKey, &Peer)> {
        self.links.iter().filter(|(_, peer)| peer.greeted)
    }

    pub(crate) fn is_greeted(&self, peer: &NodeKey) -> bool {
        self.links.get(peer).is_some_and(|peer| peer.greeted)
    }

    /// The greatest height of a log that any linked peer is known to hold.
    pub(crate) fn highest(&self, log: &LogId) -> u64 {
        self.links.values().map(|peer| peer.heights.of(log)).max().unwrap_or(0)
    }

    /// How long a push may take at most, over all links, in milliseconds.
    pub(crate) fn push_wait_ms(&self) -> u64 {
        // Without links there is nothing to wait for; the time only must not be zero.
        self.links.values().map(|peer| peer.path.push_wait_ms()).max().unwrap_or(1_000)
    }

    /// Asks a peer for entries of a log; the number of the request, unless the link is gone.
    pub(crate) fn request(&mut self, now: Now, peer: NodeKey, want: Want, effects: &mut Vec<Effect>) -> Option<u32> {
        let want = Want { request: self.next_request_id(), ..want };
        self.links.get_mut(&peer).filter(|peer| peer.greeted)?.requests.begin(now.mono, want);
        effects.push(Effect::Send { peer, message: Message::Want(want) });
        Some(want.request)
    }

    /// A request was answered to its end, with `more` to be had; what came of it.
    pub(crate) fn finish(&mut self, now: Now, peer: &NodeKey, request: u32, more: bool) -> Option<OpenRequest> {
        let peer = self.links.get_mut(peer)?;
        peer.requests.finish(now.mono, request, peer.path.idle_rtt_ms(), more)
    }

    pub(crate) fn next_request_id(&mut self) -> u32 {
        let request = self.next_request;
        self.next_request = self.next_request.wrapping_add(1).max(1);
        request
    }

    /// Notes logs to announce to each peer for which `due` gives a time, by then at the latest.
    pub(crate) fn announce(&mut self, logs: &[LogId], due: impl Fn(&NodeKey, &Peer) -> Option<MonoMs>) {
        for (key, peer) in self.links.iter_mut() {
            if let Some(due) = due(key, peer) {
                peer.outgoing.announce(logs, due);
                self.due = self.due.into_iter().chain([due]).min();
            }
        }
    }

    /// Notes beacons and pulses of nodes to pass on to a peer after a while, more seldom over a metered link.
    pub(crate) fn queue_gossip(
        &mut self,
        now: Now,
        peer: &NodeKey,
        wait_ms: u64,
        enqueue: impl FnOnce(&mut Peer) -> bool,
    ) {
        let Some(peer) = self.links.get_mut(peer).filter(|peer| peer.greeted) else { return };
        if enqueue(peer) {
            let due = peer.outgoing.schedule_gossip(now.mono.plus(wait_ms), peer.path.cost());
            self.due = self.due.into_iter().chain([due]).min();
        }
    }

    /// The peers that are to be told something now: of other nodes, and of heights.
    pub(crate) fn due_now(&mut self, now: Now) -> (Vec<NodeKey>, Vec<NodeKey>) {
        let is_due = |due: Option<MonoMs>| due.is_some_and(|due| due <= now.mono);
        let due = |which: fn(&Outgoing) -> Option<MonoMs>| {
            self.links.iter().filter(|(_, peer)| is_due(which(&peer.outgoing))).map(|(key, _)| *key).collect()
        };
        let (gossip_due, announces) = (due(Outgoing::gossip_at), due(Outgoing::announce_at));
        let all = self.links.values().flat_map(|peer| [peer.outgoing.gossip_at(), peer.outgoing.announce_at()]);
        self.due = all.flatten().filter(|due| *due > now.mono).min();
        (gossip_due, announces)
    }

    /// When the next request is given up, unless it moves on, or a peer may be asked again.
    pub(crate) fn next_stall(&self) -> Option<MonoMs> {
        self.links.values().filter_map(Peer::next_stall).min()
    }

    /// When to look at the peers again; never late.
    pub(crate) fn deadline(&self) -> Option<MonoMs> {
        self.due.into_iter().chain(self.next_stall()).min()
    }

    /// Whether a linked peer has told all that it holds.
    pub(crate) fn has_any_frontier(&self) -> bool {
        self.greeted().any(|(key, _)| self.cache.get(key).is_some_and(|known| known.received.is_some()))
    }
}
