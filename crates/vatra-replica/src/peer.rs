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

use crate::broadcast::SentUpTo;
use crate::gossip::Cost;
use crate::input::{Effect, Now};

use cache::Memory;
pub(crate) use cache::Shown;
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
    pub(crate) sent_up_to: BTreeMap<LogId, SentUpTo>,
    /// Its hello, which the charter in force does not admit and the one that it names may.
    waits_for_charter: Option<Box<Hello>>,
    /// The state of our charter that it was told last, and how often there was reason to since.
    charter_told: Option<([u8; 32], u32)>,
    /// The frontier of ours that it says it heard last, until it is told the next.
    resumes: Option<[u8; 32]>,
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
            sent_up_to: BTreeMap::new(),
            waits_for_charter: None,
            charter_told: None,
            resumes: None,
        }
    }

    /// How long a request may go without progress, in milliseconds: from the round trip, and from the time that
    /// what was asked for takes at the rate at which answers come.
    pub(crate) fn patience_ms(&self) -> u64 {
        self.path.patience_ms() + self.requests.transfer_ms()
    }

    /// When a request is given up, unless it moves on: it stands still, or it trickles for ever.
    fn given_up_at(&self, request: &OpenRequest) -> MonoMs {
        let most = if request.want.classes.is_urgent() { URGENT_REQUEST_MS_MAX } else { REQUEST_MS_MAX };
        let endless = request.asked.plus(most + 4 * self.path.patience_ms());
        request.progress.plus(self.patience_ms()).min(endless)
    }

    /// When its next request is given up, unless it moves on, or it may be asked again.
    fn next_stall(&self) -> Option<MonoMs> {
        let requests = self.requests.iter().map(|request| self.given_up_at(request));
        requests.chain(self.requests.rests_until()).min()
    }

    /// Gives up requests without progress.
    pub(crate) fn drop_stalled(&mut self, now: MonoMs) -> Vec<OpenRequest> {
        let stalled: Vec<_> =
            self.requests.iter().filter(|request| self.given_up_at(request) <= now).copied().collect();
        self.requests.give_up(now, &stalled);
        stalled
    }
}

/// All live links, and what is kept of the nodes at their other ends when they break.
#[derive(Default)]
pub(crate) struct Peers {
    links: BTreeMap<NodeKey, Peer>,
    /// Nothing is to be said to any peer before this, so that not all are looked at in every step.
    due: Option<MonoMs>,
    pub(crate) memory: Memory,
    /// When the last link with a node that has none ended; admitted nodes only.
    pub(crate) unlinked: BTreeMap<NodeKey, MonoMs>,
    /// Nodes whose charter goes another way than ours, as far as it came to light when they sent it.
    pub(crate) with_other_charter: BTreeSet<NodeKey>,
    /// Number of the next request. Numbers go on over all links, so that a late answer to a lost link's request is never
    /// taken for another's.
    next_request: u32,
    /// The peer that was last asked, in turn, for its frontier.
    turn: Option<NodeKey>,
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
        let want = Want { request: self.number_request(), ..want };
        self.links.get_mut(&peer).filter(|peer| peer.greeted)?.requests.begin(now.mono, want);
        effects.push(Effect::Send { peer, message: Message::Want(want) });
        Some(want.request)
    }

    /// A request was answered to its end, with `more` to be had; what came of it.
    pub(crate) fn finish(&mut self, now: Now, peer: &NodeKey, request: u32, more: bool) -> Option<OpenRequest> {
        let peer = self.links.get_mut(peer)?;
        peer.requests.finish(now.mono, request, peer.path.idle_rtt_ms(), more)
    }

    pub(crate) fn number_request(&mut self) -> u32 {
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
    pub(crate) fn pass_on(&mut self, now: Now, peer: &NodeKey, wait_ms: u64, note: impl FnOnce(&mut Peer) -> bool) {
        let Some(peer) = self.links.get_mut(peer).filter(|peer| peer.greeted) else { return };
        if note(peer) {
            let due = peer.outgoing.show_by(now.mono.plus(wait_ms), peer.path.cost());
            self.due = self.due.into_iter().chain([due]).min();
        }
    }

    /// The peers that are to be told something now: of other nodes, and of heights.
    pub(crate) fn due_now(&mut self, now: Now) -> (Vec<NodeKey>, Vec<NodeKey>) {
        let is_due = |due: Option<MonoMs>| due.is_some_and(|due| due <= now.mono);
        let due = |which: fn(&Outgoing) -> Option<MonoMs>| {
            self.links.iter().filter(|(_, peer)| is_due(which(&peer.outgoing))).map(|(key, _)| *key).collect()
        };
        let (shows, announces) = (due(Outgoing::show_at), due(Outgoing::announce_at));
        let all = self.links.values().flat_map(|peer| [peer.outgoing.show_at(), peer.outgoing.announce_at()]);
        self.due = all.flatten().filter(|due| *due > now.mono).min();
        (shows, announces)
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
    pub(crate) fn has_any_told_frontier(&self) -> bool {
        self.greeted().any(|(key, _)| self.memory.get(key).is_some_and(|known| known.heard.is_some()))
    }
}
