//! Per-peer state: reported heights, in-flight requests and queued outgoing messages.

mod cache;
mod charter_transfer;
mod frontiers;
mod heights;
mod outgoing;
mod path;
mod rate_limit;
mod requests;
mod responder;
mod session;

use std::collections::{BTreeMap, BTreeSet};

use vatra_protocol::wire::{Hello, Message, Want};
use vatra_protocol::{LogId, MonoMs, NodeKey};

use crate::broadcast::StrandedLink;
use crate::fetch::Claims;
use crate::gossip::{Cost, OptionalLink};
use crate::input::{Effect, Now};
pub(crate) use cache::BeaconVersion;
use cache::PeerCache;
use heights::ReportedHeights;
pub(crate) use outgoing::METERED_MS;
use outgoing::Outgoing;
use path::Path;
use requests::Requests;
pub(crate) use requests::{BUDGET_MAX, BUDGET_MIN, FrameProgress, OpenRequest};
pub(crate) use responder::AHEAD_OF_REQUEST;

/// Maximum duration of a request that keeps making progress, in milliseconds. Four link timeouts are added to it.
const REQUEST_MS_MAX: u64 = 60_000;
/// The equivalent of `REQUEST_MS_MAX` for prioritised requests.
const PRIORITISED_REQUEST_MS_MAX: u64 = 10_000;

/// The state of one live link.
#[derive(Clone, Debug)]
pub(crate) struct Peer {
    pub(crate) since: MonoMs,
    /// Whether the peer's hello was accepted.
    pub(crate) greeted: bool,
    pub(crate) path: Path,
    /// The use of the link, if it is metered and both ends allow it to be spare.
    pub(crate) optional: Option<OptionalLink>,
    /// What the peer has reported on such a link, and this node lacks.
    pub(crate) claims: Claims,
    pub(crate) heights: ReportedHeights,
    pub(crate) requests: Requests,
    pub(crate) outgoing: Outgoing,
    pub(crate) stranded: StrandedLink,
    /// The peer's hello, kept until the newer charter that it names arrives and possibly admits the peer.
    pending_hello: Option<Box<Hello>>,
    /// The state hash of the last charter sent to the peer, and the number of mismatches seen since.
    charter_sent: Option<([u8; 32], u32)>,
    partial_charter: charter_transfer::PartialCharter,
    /// The frontier hash from the peer's last `Resume`, kept until we send it the next frontier.
    resume_from: Option<[u8; 32]>,
    /// The frontier hash in the hello that we sent to the peer.
    announced_frontier: [u8; 32],
    /// Whether the cached frontier of the peer was learned on this link rather than on an earlier one.
    is_frontier_current: bool,
}

impl Peer {
    fn new(cost: Cost, since: MonoMs, announced_frontier: [u8; 32]) -> Peer {
        Peer {
            since,
            greeted: false,
            path: Path::new(cost),
            optional: None,
            claims: Claims::default(),
            heights: ReportedHeights::default(),
            requests: Requests::new(cost, since),
            outgoing: Outgoing::default(),
            stranded: StrandedLink::default(),
            pending_hello: None,
            charter_sent: None,
            partial_charter: Default::default(),
            resume_from: None,
            announced_frontier,
            is_frontier_current: false,
        }
    }

    /// Returns whether the link is in no broadcast tree, and carries only what guards against the loss of those that are.
    pub(crate) fn is_spare(&self) -> bool {
        self.optional.is_some_and(|it| it.role.is_spare)
    }

    /// Returns how long a request may go without progress, in milliseconds: the link timeout plus the expected transfer
    /// time.
    pub(crate) fn timeout_ms(&self) -> u64 {
        self.path.timeout_ms() + self.requests.transfer_ms()
    }

    /// Returns the time at which `request` times out, either for lack of progress or for exceeding its maximum
    /// duration.
    fn request_deadline(&self, request: &OpenRequest) -> MonoMs {
        let duration_max = if request.want.classes.is_prioritised() {
            PRIORITISED_REQUEST_MS_MAX
        } else {
            REQUEST_MS_MAX
        };

        // Without an overall limit, a peer could hold a range indefinitely by sending one entry before each timeout.
        let latest = request
            .sent_at
            .plus(duration_max + 4 * self.path.timeout_ms());
        request.progress_at.plus(self.timeout_ms()).min(latest)
    }

    /// Returns the time of the next request timeout or the end of the backoff, whichever is earlier.
    fn next_stall(&self) -> Option<MonoMs> {
        let requests = self
            .requests
            .iter()
            .map(|request| self.request_deadline(request));
        requests.chain(self.requests.backoff_until()).min()
    }

    /// Cancels and returns the requests that have timed out.
    pub(crate) fn drop_stalled(&mut self, now: MonoMs) -> Vec<OpenRequest> {
        let stalled: Vec<_> = self
            .requests
            .iter()
            .filter(|request| self.request_deadline(request) <= now)
            .copied()
            .collect();
        self.requests.cancel_stalled(now, &stalled);
        stalled
    }
}

/// The peers whose queued messages are due.
pub(crate) struct DuePeers {
    pub(crate) gossip: Vec<NodeKey>,
    pub(crate) announcements: Vec<NodeKey>,
}

/// All live links, and the peer state that outlives a link.
#[derive(Default)]
pub(crate) struct Peers {
    links: BTreeMap<NodeKey, Peer>,
    /// A lower bound on the time of the next queued message to any peer. It avoids scanning all peers on every input.
    due: Option<MonoMs>,
    pub(crate) cache: PeerCache,
    /// See [`Input::MeteredUplink`](crate::Input::MeteredUplink).
    pub(crate) is_uplink_metered: bool,
    /// The time at which the last link ended, for each admitted node that is not linked now.
    pub(crate) unlinked: BTreeMap<NodeKey, MonoMs>,
    /// Nodes that sent a charter which diverges from ours.
    pub(crate) with_other_charter: BTreeSet<NodeKey>,
    /// The peers on spare links that may lack our charter, each with the time at which they get it anyway.
    pub(crate) deferred_charters: BTreeMap<NodeKey, MonoMs>,
    /// The latest unreadable part of a charter that nothing authenticates. It is kept only while its sender is linked.
    pub(crate) unread_charter: Option<crate::UnreadCharter>,
    /// Whether a cutoff has removed logs that the peers may still expect from this node.
    pub(crate) has_dropped_logs: bool,
    /// The next request ID. IDs are shared by all links, so that a late response from a closed link cannot match a
    /// newer request.
    next_request: u32,
    /// The last peer polled for its frontier, which is the round-robin cursor.
    last_polled: Option<NodeKey>,
}

impl Peers {
    pub(crate) fn new(first_request: u32) -> Peers {
        Peers {
            next_request: first_request.max(1),
            ..Peers::default()
        }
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

    /// Returns the peers whose hello was accepted.
    pub(crate) fn greeted(&self) -> impl Iterator<Item = (&NodeKey, &Peer)> {
        self.links.iter().filter(|(_, peer)| peer.greeted)
    }

    /// Returns the peers that this node's beacon lists.
    pub(crate) fn listed(&self) -> impl Iterator<Item = (&NodeKey, &Peer)> {
        self.greeted()
            .filter(|(_, peer)| peer.optional.is_none_or(|it| it.is_listed))
    }

    /// Returns the peers on spare links.
    pub(crate) fn spare(&self) -> impl Iterator<Item = NodeKey> {
        self.links
            .iter()
            .filter(|(_, peer)| peer.is_spare())
            .map(|(key, _)| *key)
    }

    pub(crate) fn is_greeted(&self, peer: &NodeKey) -> bool {
        self.links.get(peer).is_some_and(|peer| peer.greeted)
    }

    /// Returns the highest height of `log` reported by any linked peer.
    pub(crate) fn highest(&self, log: &LogId) -> u64 {
        self.links
            .values()
            .map(|peer| peer.heights.of(log))
            .max()
            .unwrap_or(0)
    }

    /// Returns the longest time that a push may take over any link, in milliseconds.
    pub(crate) fn push_wait_ms(&self) -> u64 {
        // Without links no push can arrive, so any non-zero value works.
        self.links
            .values()
            .map(|peer| peer.path.push_wait_ms())
            .max()
            .unwrap_or(1_000)
    }

    /// Sends a range request and returns its ID, or `None` if the peer is not linked and greeted.
    pub(crate) fn request(
        &mut self,
        now: Now,
        peer: NodeKey,
        want: Want,
        effects: &mut Vec<Effect>,
    ) -> Option<u32> {
        let want = Want {
            request: self.next_request_id(),
            ..want
        };
        self.links
            .get_mut(&peer)
            .filter(|peer| peer.greeted)?
            .requests
            .begin(now.mono, want);

        effects.push(Effect::Send {
            peer,
            message: Message::Want(want),
        });
        Some(want.request)
    }

    /// Completes a request on arrival of `Done`, and returns its final state.
    pub(crate) fn finish(
        &mut self,
        now: Now,
        peer: &NodeKey,
        request: u32,
        more: bool,
    ) -> Option<OpenRequest> {
        let peer = self.links.get_mut(peer)?;
        peer.requests
            .finish(now.mono, request, peer.path.idle_rtt_ms(), more)
    }

    pub(crate) fn next_request_id(&mut self) -> u32 {
        let request = self.next_request;
        // 0 and the highest ID have special meanings.
        self.next_request = request % (AHEAD_OF_REQUEST - 1) + 1;
        request
    }

    /// Queues `logs` for announcement to each peer for which `due` returns a deadline.
    pub(crate) fn announce(
        &mut self,
        logs: &[LogId],
        due: impl Fn(&NodeKey, &Peer) -> Option<MonoMs>,
    ) {
        for (key, peer) in self.links.iter_mut() {
            if let Some(due) = due(key, peer) {
                peer.outgoing.announce(logs, due);
                self.due = self.due.into_iter().chain([due]).min();
            }
        }
    }

    /// Lets `enqueue` add beacons or pulses to a peer's queue. If it returns `true`, schedules sending after `wait_ms`,
    /// or later on a metered link.
    pub(crate) fn queue_gossip(
        &mut self,
        now: Now,
        peer: &NodeKey,
        wait_ms: u64,
        enqueue: impl FnOnce(&mut Peer) -> bool,
    ) {
        let Some(peer) = self.links.get_mut(peer).filter(|peer| peer.greeted) else {
            return;
        };
        if enqueue(peer) {
            let due = peer
                .outgoing
                .schedule_gossip(now.mono.plus(wait_ms), peer.path.cost());
            self.due = self.due.into_iter().chain([due]).min();
        }
    }

    /// Returns the peers whose queued messages are due, and advances the deadline past them. The caller must send those
    /// messages.
    pub(crate) fn due_now(&mut self, now: Now) -> DuePeers {
        let is_due = |due: Option<MonoMs>| due.is_some_and(|due| due <= now.mono);
        let mut gossip = Vec::new();
        let mut announcements = Vec::new();
        for (key, peer) in &self.links {
            if is_due(peer.outgoing.gossip_at()) {
                gossip.push(*key);
            }
            if is_due(peer.outgoing.announce_at()) {
                announcements.push(*key);
            }
        }

        let all = self
            .links
            .values()
            .flat_map(|peer| [peer.outgoing.gossip_at(), peer.outgoing.announce_at()]);
        self.due = all.flatten().filter(|due| *due > now.mono).min();

        DuePeers {
            gossip,
            announcements,
        }
    }

    /// Returns the time of the next request timeout or end of backoff of any peer.
    pub(crate) fn next_stall(&self) -> Option<MonoMs> {
        self.links.values().filter_map(Peer::next_stall).min()
    }

    /// Returns the time at which the peers next need attention. It may be early, but is never late.
    pub(crate) fn deadline(&self) -> Option<MonoMs> {
        self.due.into_iter().chain(self.next_stall()).min()
    }

    /// Returns whether the frontier of at least one linked peer is known.
    pub(crate) fn has_any_frontier(&self) -> bool {
        self.greeted().any(|(key, _)| self.has_frontier(key))
    }

    pub(crate) fn has_frontier(&self, peer: &NodeKey) -> bool {
        self.cache
            .get(peer)
            .is_some_and(|known| known.received.is_some() && !known.is_partial)
    }
}
