//! Set reconciliation for strays, the entries at or after the fork point of a log.
//!
//! New strays are announced and requested by sequence number and hash, each from one peer at a time. If the set hashes
//! of two peers still differ, the full list is requested, with exponential backoff while that changes nothing.

use std::collections::{BTreeMap, BTreeSet};

use vatra_protocol::limits::{MESSAGE_STRAYS_MAX, WANT_STRAYS_MAX};
use vatra_protocol::pacing::Backoff;
use vatra_protocol::wire::{Message, StrayList};
use vatra_protocol::{EntryHash, Head, LogId, MonoMs, NodeKey};

use super::ForkExchange;
use crate::input::{Effect, Now, Reject};
use crate::log::{Fork, Logs, StrayId};
use crate::peer::Peers;

/// Time for which new strays are batched before they are announced, in milliseconds.
const ANNOUNCE_MS: u64 = 100;
/// Minimum interval between requests for a full list, and between responses, per peer and log, in milliseconds.
const LIST_EVERY_MS: u64 = 2_000;
/// Interval between requests for a full list that change nothing.
const LIST_BACKOFF: Backoff = Backoff {
    min_ms: LIST_EVERY_MS,
    max_ms: 512_000,
};
/// Interval at which a fork proof is resent to a peer whose head still differs, in milliseconds.
const PROVE_EVERY_MS: u64 = 60_000;
/// Maximum number of in-flight stray requests per peer.
const WANTS_PER_PEER: usize = 4;

/// Whether a list names all strays of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Listing {
    Complete,
    Partial,
}

/// StrayId reconciliation state for all peers and logs.
#[derive(Clone, Debug, Default)]
pub(crate) struct StraySync {
    /// Durable strays that have not been announced. An empty set announces only the log's new hashes.
    unannounced: BTreeMap<LogId, BTreeSet<StrayId>>,
    announce_at: Option<MonoMs>,
    /// State per peer and log. Only locally forked logs are tracked, which bounds the size per link.
    peers: BTreeMap<(NodeKey, LogId), PeerStrayState>,
    wants: BTreeMap<u32, StrayWant>,
}

#[derive(Clone, Copy, Debug, Default)]
struct PeerStrayState {
    /// The fork point of the last proof sent to the peer, and when it was sent.
    proved: Option<(u64, MonoMs)>,
    /// The hash of the peer's stray set.
    set: Option<EntryHash>,
    /// The time at which to request the peer's full list.
    request_at: Option<MonoMs>,
    last_requested: Option<MonoMs>,
    last_served: Option<MonoMs>,
    /// Our set hash and the peer's at the last list request. `tries` counts the requests since either changed.
    tried: Option<(Option<EntryHash>, Option<EntryHash>)>,
    tries: u32,
    /// Number of requests that timed out or omitted announced strays since the peer's last complete response.
    stalls: u32,
}

#[derive(Clone, Debug)]
struct StrayWant {
    peer: NodeKey,
    log: LogId,
    items: BTreeSet<StrayId>,
    since: MonoMs,
}

impl ForkExchange<'_> {
    fn send_announcements(&mut self, effects: &mut Vec<Effect>) {
        for (log, items) in std::mem::take(&mut self.forks.strays.unannounced) {
            let items: Vec<StrayId> = items.into_iter().collect();
            let lists = self.lists(&log, Listing::Partial, &items);
            for (peer, _) in self.peers.greeted() {
                let messages = lists.iter().cloned().map(Message::StrayList);
                effects.extend(messages.map(|message| Effect::Send {
                    peer: *peer,
                    message,
                }));
            }
        }
    }

    /// Splits `items` into as many `StrayList` messages as needed, and at least one.
    fn lists(&self, log: &LogId, listing: Listing, items: &[StrayId]) -> Vec<StrayList> {
        let Some(state) = self.logs.get(log) else {
            return Vec::new();
        };
        let Some(fork) = state.fork.as_ref() else {
            return Vec::new();
        };

        let fork_seq = fork.seq;
        let trunk = state.complete_trunk_hash();
        let head = fork.set().unwrap_or(EntryHash::ZERO);
        let last = items.len().saturating_sub(1) / MESSAGE_STRAYS_MAX;
        let list = |number: usize| {
            let items = items
                .iter()
                .skip(number * MESSAGE_STRAYS_MAX)
                .take(MESSAGE_STRAYS_MAX)
                .copied()
                .collect();
            StrayList {
                log: *log,
                fork_point: fork_seq,
                trunk,
                head,
                complete: listing == Listing::Complete && number == last,
                items,
            }
        };
        (0..=last).map(list).collect()
    }

    /// Responds to a request for the full list of a log's strays, at most once per `LIST_EVERY_MS`.
    pub(crate) fn serve_list(
        &mut self,
        now: Now,
        peer: NodeKey,
        log: LogId,
        effects: &mut Vec<Effect>,
    ) {
        let fork = self.logs.get(&log).and_then(|state| state.fork.as_ref());
        let Some(fork) = fork.filter(|fork| fork.is_scanned) else {
            return;
        };

        let with_peer = self.forks.strays.peer_state(peer, log);
        if with_peer
            .last_served
            .is_some_and(|served_at| now.mono.since(served_at) < LIST_EVERY_MS)
        {
            return;
        }

        with_peer.last_served = Some(now.mono);
        let items: Vec<StrayId> = fork.durable_strays().copied().collect();
        let messages = self
            .lists(&log, Listing::Complete, &items)
            .into_iter()
            .map(Message::StrayList);
        effects.extend(messages.map(|message| Effect::Send { peer, message }));
    }

    /// Sends the fork proof to a peer whose head of a forked log differs from ours, and schedules a request for its
    /// strays.
    pub(crate) fn compare_fork(
        &mut self,
        now: Now,
        peer: NodeKey,
        log: LogId,
        effects: &mut Vec<Effect>,
    ) {
        if self.peers.get(&peer).is_none() {
            return;
        }
        let Some(fork) = self.logs.get(&log).and_then(|state| state.fork.as_ref()) else {
            return;
        };

        // Like an entry, a proof is not sent before it is durable.
        if !fork.is_saved {
            return;
        }

        let fork_seq = fork.seq;
        let proof = fork.proof.clone();
        let with_peer = self.forks.strays.peer_state(peer, log);

        // Resend periodically, because the peer may have dropped the proof due to a log quota or a rate limit.
        let is_due =
            |(proved, at): (u64, MonoMs)| proved > fork_seq || now.mono.since(at) >= PROVE_EVERY_MS;
        if with_peer.proved.is_none_or(is_due) {
            with_peer.proved = Some((fork_seq, now.mono));
            effects.push(Effect::Send {
                peer,
                message: Message::Fork(Box::new(proof)),
            });
        }

        with_peer.want_list(now.mono);
    }

    /// Requests the missing strays from a peer's list, and starts a bisection if the trunks differ.
    pub(crate) fn handle_stray_list(
        &mut self,
        now: Now,
        peer: NodeKey,
        list: &StrayList,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Reject> {
        if list.items.len() > MESSAGE_STRAYS_MAX {
            return Err(Reject::Full {
                what: "strays in a list",
                limit: MESSAGE_STRAYS_MAX,
            });
        }

        let log = list.log;
        let Some(state) = self.logs.get(&log) else {
            return Ok(());
        };
        let Some(fork) = &state.fork else {
            return Ok(());
        };
        if !fork.is_scanned || fork.is_full() || list.fork_point < fork.seq {
            // The lists are not comparable yet. If the peer knows an earlier fork it sends the proof, and the sets are
            // compared again afterwards.
            return Ok(());
        }
        if list.fork_point > fork.seq {
            self.compare_fork(now, peer, log, effects);
            return Ok(());
        }

        let ours = fork.set();
        let trunk = state.complete_trunk_hash();
        let missing = state.wanted_strays(&list.items);
        let free = self.unrequested(peer, log, &missing);

        self.forks
            .strays
            .peer_state(peer, log)
            .update_set(list.head);
        for items in free.chunks(WANT_STRAYS_MAX) {
            self.want_strays(now, peer, log, items, effects);
        }

        let trunks_differ = list
            .trunk
            .zip(trunk)
            .is_some_and(|(theirs, ours)| theirs != ours);
        if trunks_differ && let Some(high) = list.fork_point.checked_sub(1) {
            self.bisect(now, peer, log, high, effects);
        }
        if ours == Some(list.head) || !missing.is_empty() {
            return Ok(());
        }

        if list.complete {
            // The peer's set is a subset of ours. An empty list carries our set hash, which prompts it to request the
            // full list.
            for list in self.lists(&log, Listing::Partial, &[]) {
                let message = Message::StrayList(list);
                effects.push(Effect::Send { peer, message });
            }
        } else {
            self.forks.strays.peer_state(peer, log).want_list(now.mono);
        }

        Ok(())
    }

    /// Returns the strays in `missing` that may be requested from `peer`.
    ///
    /// An open request for a stray blocks another, unless it went to a peer with more stalls.
    fn unrequested(&self, peer: NodeKey, log: LogId, missing: &[StrayId]) -> Vec<StrayId> {
        let strays = &self.forks.strays;
        let stalls = |peer: NodeKey| {
            strays
                .peers
                .get(&(peer, log))
                .map_or(0, |with_peer| with_peer.stalls)
        };
        let stalls_max = stalls(peer);
        let is_requested = |stray: &StrayId| {
            strays.wants.values().any(|want| {
                want.log == log && want.items.contains(stray) && stalls(want.peer) <= stalls_max
            })
        };

        missing
            .iter()
            .filter(|stray| !is_requested(stray))
            .copied()
            .collect()
    }

    fn want_strays(
        &mut self,
        now: Now,
        peer: NodeKey,
        log: LogId,
        items: &[StrayId],
        effects: &mut Vec<Effect>,
    ) {
        let under_way = self
            .forks
            .strays
            .wants
            .values()
            .filter(|want| want.peer == peer)
            .count();
        if under_way >= WANTS_PER_PEER || !self.is_writable {
            return;
        }

        let request = self.peers.next_request_id();
        let want = StrayWant {
            peer,
            log,
            items: items.iter().copied().collect(),
            since: now.mono,
        };
        self.forks.strays.wants.insert(request, want);
        effects.push(Effect::Send {
            peer,
            message: Message::WantStrays {
                request,
                log,
                items: items.to_vec(),
            },
        });
    }

    /// Serves the requested strays that are durable here.
    pub(crate) fn handle_want_strays(
        &mut self,
        peer: NodeKey,
        request: u32,
        log: LogId,
        items: Vec<StrayId>,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Reject> {
        if items.len() > WANT_STRAYS_MAX {
            return Err(Reject::Full {
                what: "strays in a request",
                limit: WANT_STRAYS_MAX,
            });
        }

        let fork = self
            .logs
            .get(&log)
            .and_then(|state| state.fork.as_ref())
            .filter(|fork| fork.is_scanned);
        let is_stored = |item: &StrayId| fork.is_some_and(|fork| fork.contains_durable(item));
        let items = items.into_iter().filter(is_stored).collect();
        effects.push(Effect::ServeStrays {
            peer,
            request,
            log,
            items,
        });
        Ok(())
    }

    /// Handles the `Done` that ends a stray response. Returns `false` if the request was not for strays.
    pub(crate) fn finish_request(&mut self, now: Now, peer: NodeKey, request: u32) -> bool {
        if self
            .forks
            .strays
            .wants
            .get(&request)
            .is_none_or(|want| want.peer != peer)
        {
            return false;
        }

        let Some(want) = self.forks.strays.wants.remove(&request) else {
            return false;
        };
        let Some(state) = self.logs.get(&want.log) else {
            return true;
        };
        if state.fork.is_none() {
            return true;
        }

        let is_served = state.wanted_strays(&want.items).is_empty();
        let with_peer = self.forks.strays.peer_state(peer, want.log);
        with_peer.stalls = if is_served {
            0
        } else {
            with_peer.stalls.saturating_add(1)
        };

        // More strays may be missing than one request can name. The list is not requested if the sets are equal by
        // then.
        with_peer.want_list(now.mono.plus(ANNOUNCE_MS));
        if !is_served {
            self.forks
                .strays
                .request_from_others(now.mono, peer, want.log);
        }

        true
    }

    /// Compares one head of a peer's frontier with ours, and starts a bisection or stray reconciliation if they
    /// conflict.
    pub(crate) fn compare_heads(
        &mut self,
        now: Now,
        peer: NodeKey,
        log: LogId,
        height: u64,
        head: EntryHash,
        effects: &mut Vec<Effect>,
    ) {
        let Some(state) = self.logs.get(&log) else {
            return;
        };

        let ours = state.durable();
        match &state.fork {
            Some(fork) if state.advertised_head() == Some(Head { height, head }) => {
                if let Some(set) = fork.set() {
                    self.forks.strays.peer_state(peer, log).update_set(set);
                }
            }
            Some(fork) => {
                // While our trunk is incomplete, the trunks may also diverge below the gap, which the strays would not
                // reveal.
                let is_whole = ours.height >= fork.seq;
                self.compare_fork(now, peer, log, effects);
                if height > 0 && height == ours.height && !is_whole {
                    self.bisect(now, peer, log, height - 1, effects);
                }
            }
            None if height > 0 && height == ours.height && head != ours.head => {
                self.bisect(now, peer, log, height - 1, effects);
            }
            None => {}
        }
    }

    pub(crate) fn run_timers(&mut self, now: Now, effects: &mut Vec<Effect>) {
        if self
            .forks
            .strays
            .announce_at
            .is_some_and(|due| due <= now.mono)
        {
            self.forks.strays.announce_at = None;
            self.send_announcements(effects);
        }

        let is_over =
            |want: &StrayWant| now.mono.since(want.since) >= timeout_ms(self.peers, &want.peer);
        let over: Vec<u32> = self
            .forks
            .strays
            .wants
            .iter()
            .filter(|(_, want)| is_over(want))
            .map(|(request, _)| *request)
            .collect();
        let ended: Vec<_> = over
            .into_iter()
            .filter_map(|request| self.forks.strays.wants.remove(&request))
            .collect();
        for want in ended {
            let with_peer = self.forks.strays.peer_state(want.peer, want.log);
            with_peer.stalls = with_peer.stalls.saturating_add(1);
            with_peer.want_list(now.mono);
            self.forks
                .strays
                .request_from_others(now.mono, want.peer, want.log);
        }

        for ((peer, log), with_peer) in &mut self.forks.strays.peers {
            if with_peer.request_at.is_some_and(|due| due <= now.mono) {
                with_peer.request_at = None;
                let ours = self.logs.get(log).and_then(|state| state.fork.as_ref());
                let differs = |fork: &Fork| {
                    !fork.is_full() && (fork.set() != with_peer.set || with_peer.set.is_none())
                };
                if let Some(fork) = ours.filter(|fork| differs(fork)) {
                    let both = Some((fork.set(), with_peer.set));
                    with_peer.tries = if with_peer.tried == both {
                        with_peer.tries.saturating_add(1)
                    } else {
                        0
                    };
                    with_peer.last_requested = Some(now.mono);
                    with_peer.tried = both;
                    effects.push(Effect::Send {
                        peer: *peer,
                        message: Message::WantStrayList { log: *log },
                    });
                }
            }
        }
    }
}

impl StraySync {
    /// Schedules an announcement after a log gained a stray, or its fork point or trunk changed.
    pub(crate) fn announce(&mut self, now: Now, log: LogId, stray: Option<StrayId>) {
        self.unannounced.entry(log).or_default().extend(stray);
        self.announce_at.get_or_insert(now.mono.plus(ANNOUNCE_MS));
    }

    /// Drops the state and requests of a disconnected peer.
    pub(crate) fn remove_peer(&mut self, peer: &NodeKey) {
        self.peers.retain(|(with, _), _| with != peer);
        self.wants.retain(|_, want| want.peer != *peer);
    }

    /// Schedules a list request to every peer whose stray set differs from ours.
    pub(crate) fn compare(&mut self, now: Now, logs: &Logs) {
        for ((_, log), with_peer) in &mut self.peers {
            if with_peer.set != logs.stray_set(log) {
                with_peer.want_list(now.mono);
            }
        }
    }

    /// Resets the backoff, so that strays which this node could not store earlier are requested promptly.
    pub(crate) fn reset_backoff(&mut self) {
        let tried = self
            .peers
            .values_mut()
            .filter(|with_peer| with_peer.tries > 0);
        for with_peer in tried {
            with_peer.tried = None;
            with_peer.tries = 0;
            with_peer.request_at = with_peer
                .last_requested
                .map(|requested_at| requested_at.plus(LIST_EVERY_MS));
        }
    }

    /// Returns the time of the next announcement, list request or request timeout.
    pub(crate) fn deadline(&self, peers: &Peers) -> Option<MonoMs> {
        let list_requests = self
            .peers
            .values()
            .filter_map(|with_peer| with_peer.request_at);
        let wants = self
            .wants
            .values()
            .map(|want| want.since.plus(timeout_ms(peers, &want.peer)));
        list_requests.chain(wants).chain(self.announce_at).min()
    }

    /// Returns whether `peer` is known to have the same strays of `log` as this node.
    pub(crate) fn are_shared(&self, peer: &NodeKey, log: &LogId, logs: &Logs) -> bool {
        let ours = logs.stray_set(log);
        let theirs = self
            .peers
            .get(&(*peer, *log))
            .and_then(|with_peer| with_peer.set);
        ours.is_some() && ours == theirs
    }

    /// Returns the state for a peer and a locally forked log, creating it if needed.
    fn peer_state(&mut self, peer: NodeKey, log: LogId) -> &mut PeerStrayState {
        self.peers.entry((peer, log)).or_default()
    }

    /// Requests the lists of the other peers that track `log`, after `peer` failed to serve strays that it announced.
    fn request_from_others(&mut self, now: MonoMs, peer: NodeKey, log: LogId) {
        let others = self
            .peers
            .iter_mut()
            .filter(|((other, of), _)| *other != peer && *of == log);
        for (_, with_peer) in others {
            with_peer.want_list_again(now);
        }
    }
}

impl PeerStrayState {
    /// Records the peer's set hash, and resets the backoff if it changed.
    fn update_set(&mut self, set: EntryHash) {
        if self.set != Some(set) {
            self.set = Some(set);
            self.tried = None;
            self.tries = 0;
        }
    }

    /// Schedules a list request at the earliest time that the backoff allows.
    fn want_list(&mut self, now: MonoMs) {
        let wait = LIST_BACKOFF.delay_ms(self.tries);
        let earliest = self
            .last_requested
            .map_or(now, |requested_at| requested_at.plus(wait).max(now));
        self.request_at = Some(self.request_at.map_or(earliest, |due| due.min(earliest)));
    }

    /// Resets the backoff and schedules a list request, because announced strays are still missing.
    fn want_list_again(&mut self, now: MonoMs) {
        self.tried = None;
        self.tries = 0;
        self.want_list(now);
    }
}

fn timeout_ms(peers: &Peers, peer: &NodeKey) -> u64 {
    peers.get(peer).map_or(0, |peer| peer.timeout_ms())
}
