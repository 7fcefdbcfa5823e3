//! Selection of the node that delivers each sink (docs/design/delivery.md).
//!
//! Not every node can deliver every sink, and delivery must continue without a quorum, so Raft does not decide this.
//! Each node polls its siblings for their offers, and the best offer wins. An offer includes the version of the sink,
//! so a node also learns that its own copy is outdated before its Raft log has caught up.
//!
//! A node that fails to deliver goes to the back of the queue for that sink, and stays there until the others have failed
//! too (docs/design/health.md). The queue is ordered by a Lamport counter, so it needs no clocks.
//!
//! The offers also tell a deliverer whether a sibling may have delivered at the same time (docs/design/delivery.md).
//!
//! For a subscription that a client consumes, the same election selects the node that reports its lateness.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use vatra_protocol::NodeKey;

use crate::messages::{Request, Response};
use crate::site::Shared;
use crate::state::{SUBSCRIPTIONS_MAX, Version};

/// Interval between polls, and the time for which each is awaited. A later response still counts.
const POLL_INTERVAL: Duration = Duration::from_millis(400);
/// Time after its request at which a sibling's offers are disregarded.
const OFFER_LIFETIME: Duration = Duration::from_secs(3);
/// Time for which a node waits for a preferred sibling to evaluate a new version of a sink.
const EVALUATION_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for which a starting node waits for its siblings before it delivers on the basis of its own state.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(10);

/// The node that delivers a sink.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deliverer {
    /// This node.
    Me,
    /// Another node of the site.
    Sibling(NodeKey),
    /// No reachable node is able to deliver the sink.
    NoCandidate,
    /// A sibling has a newer version of the sink, or has removed it. This node must not deliver its own version.
    Outdated,
    /// The offers of some siblings are still pending.
    Undecided,
}

/// What a sibling has last said about its runs of a sink.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Standby {
    /// It has not responded recently, and may be delivering.
    Absent,
    /// It is delivering.
    Running,
    /// It is not delivering.
    Idle {
        /// A number that changes whenever the sibling has delivered the sink, or has restarted.
        stamp: u64,
        /// What the sibling has last passed to [`Site::offer_stored`](crate::Site::offer_stored).
        stored: Arc<str>,
    },
}

/// A delivery of a sink by this node, which its siblings learn of. It ends when this value is dropped.
pub struct Run {
    shared: Arc<Shared>,
    name: String,
}

/// This node's runs of one sink.
#[derive(Debug, Default)]
struct Runs {
    /// The run of a new generation can begin before the previous one has ended.
    active: usize,
    ended: u64,
}

/// A node's version of a sink, and its ability to deliver that version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Offer {
    version: Version,
    /// The node's rank for this sink, or `None` if it has not evaluated this version yet.
    rank: Option<u8>,
    /// The node's place in the queue: 0 if it has never handed this version over, and otherwise higher than the place
    /// of every node that did so earlier.
    place: u32,
    /// See [`Standby::Idle`]. A node offers no stamp while it delivers the sink.
    stamp: Option<u64>,
}

/// The offers of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Offers {
    sinks: BTreeMap<String, Offer>,
    /// The last Raft term in which the node was the leader. Among nodes of equal rank, the latest leader is preferred,
    /// because Raft detects its failure within a second.
    last_leader_term: u64,
    /// The entries that the node stores. Opaque to this crate.
    stored: String,
}

/// A node's claim to a sink. The highest wins, and earlier fields take precedence.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Bid {
    rank: u8,
    place: Reverse<u32>,
    last_leader_term: u64,
    node: Reverse<NodeKey>,
}

#[derive(Debug, Default)]
struct Polls {
    /// This node's offers, each with the time at which it first evaluated that version.
    own: BTreeMap<String, (Offer, Instant)>,
    last_leader_term: u64,
    stored: String,
    runs: BTreeMap<String, Runs>,
    /// The latest offers of each sibling, with the time at which they were requested.
    siblings: BTreeMap<NodeKey, (Offers, Instant)>,
    /// Whether this node has received offers from enough siblings since it started, or has stopped waiting for them.
    is_ready: bool,
}

/// The offers of this node and of its siblings.
#[derive(Debug, Default)]
pub(crate) struct Election {
    polls: Mutex<Polls>,
    /// Makes the stamps of this process differ from those of any earlier one, which may have crashed during a run.
    stamp_keys: RandomState,
    /// A notification that a poll has completed.
    pub(crate) polled: watch::Sender<()>,
}

impl Polls {
    /// Returns the offers of `sibling`, unless they are older than [`OFFER_LIFETIME`].
    fn current_offers(&self, sibling: &NodeKey) -> Option<&Offers> {
        let (offers, requested_at) = self.siblings.get(sibling)?;
        (requested_at.elapsed() < OFFER_LIFETIME).then_some(offers)
    }
}

impl Run {
    pub(crate) fn begin(shared: Arc<Shared>, name: &str) -> Run {
        let name = name.to_owned();
        let mut polls = shared.election.polls();
        polls.runs.entry(name.clone()).or_default().active += 1;
        drop(polls);

        Run { shared, name }
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        if let Some(runs) = self.shared.election.polls().runs.get_mut(&self.name) {
            runs.active -= 1;
            runs.ended += 1;
        }
    }
}

impl Election {
    fn polls(&self) -> MutexGuard<'_, Polls> {
        self.polls.lock()
    }

    pub(crate) fn set_last_leader_term(&self, term: u64) {
        self.polls().last_leader_term = term;
    }

    pub(crate) fn set_stored(&self, stored: String) {
        self.polls().stored = stored;
    }

    pub(crate) fn set_ranks(&self, ranks: BTreeMap<String, (Version, u8)>) {
        let mut polls = self.polls();
        let mut own = BTreeMap::new();
        for (name, (version, rank)) in ranks {
            // A new version may have fixed what made delivery fail, so it starts a new queue.
            let (place, since) = match polls.own.get(&name) {
                Some((known, since)) if known.version == version => (known.place, *since),
                _ => (0, Instant::now()),
            };
            let offer = Offer {
                version,
                rank: Some(rank),
                place,
                stamp: None,
            };
            own.insert(name, (offer, since));
        }

        polls
            .runs
            .retain(|name, runs| runs.active > 0 || own.contains_key(name));
        polls.own = own;
    }

    /// Moves this node to the back of the queue for the sink `name`: `distance` places behind the last sibling.
    pub(crate) fn move_back(&self, name: &str, distance: u32) {
        let polls = &mut *self.polls();
        let Some((own, _)) = polls.own.get_mut(name) else {
            return;
        };

        let offers = polls
            .siblings
            .values()
            .filter_map(|(offers, _)| offers.sinks.get(name));
        let places = offers
            .filter(|it| it.version == own.version)
            .map(|it| it.place);
        let last_place = places.max().unwrap_or(0);
        own.place = own.place.max(last_place.saturating_add(distance));
    }

    /// Returns this node's offers for the sinks that a sibling asked about.
    pub(crate) fn offers(&self, shared: &Shared, mut names: Vec<String>) -> Offers {
        names.truncate(SUBSCRIPTIONS_MAX);
        let polls = self.polls();
        let offer = |name: String| {
            let version = shared.ledger.read(|state| state.version(&name));
            let offer = match polls.own.get(&name) {
                Some((offer, _)) if offer.version == version => *offer,
                _ => Offer {
                    version,
                    ..Offer::default()
                },
            };

            let stamp = match polls.runs.get(&name) {
                Some(runs) if runs.active > 0 => None,
                runs => Some(self.stamp_keys.hash_one(runs.map_or(0, |it| it.ended))),
            };
            (name, Offer { stamp, ..offer })
        };

        Offers {
            sinks: names.into_iter().map(offer).collect(),
            last_leader_term: polls.last_leader_term,
            stored: polls.stored.clone(),
        }
    }

    /// Returns those of `siblings` whose offers are current.
    fn responders(&self, siblings: &[NodeKey]) -> Vec<NodeKey> {
        let polls = self.polls();
        let has_responded = |key: &NodeKey| polls.current_offers(key).is_some();
        siblings.iter().copied().filter(has_responded).collect()
    }

    pub(crate) fn standby(&self, sibling: NodeKey, name: &str) -> Standby {
        let polls = self.polls();
        let Some(offers) = polls.current_offers(&sibling) else {
            return Standby::Absent;
        };

        match offers.sinks.get(name).map(|offer| offer.stamp) {
            None => Standby::Absent,
            Some(None) => Standby::Running,
            Some(Some(stamp)) => Standby::Idle {
                stamp,
                stored: offers.stored.as_str().into(),
            },
        }
    }

    pub(crate) fn deliverer(&self, me: NodeKey, name: &str) -> Deliverer {
        let polls = self.polls();
        if !polls.is_ready {
            return Deliverer::Undecided;
        }

        let Some((own, since)) = polls.own.get(name) else {
            return Deliverer::Undecided;
        };

        let own_bid = Bid {
            rank: own.rank.unwrap_or(0),
            place: Reverse(own.place),
            last_leader_term: polls.last_leader_term,
            node: Reverse(me),
        };
        let mut best = own_bid;
        let mut is_pending = false;
        for key in polls.siblings.keys() {
            let Some(offers) = polls.current_offers(key) else {
                continue;
            };

            let offer = offers.sinks.get(name).copied().unwrap_or_default();
            if offer.version > own.version {
                return Deliverer::Outdated;
            }

            let bid = |rank| Bid {
                rank,
                place: Reverse(offer.place),
                last_leader_term: offers.last_leader_term,
                node: Reverse(*key),
            };
            if let Some(rank) = offer.rank
                && offer.version == own.version
            {
                best = best.max(bid(rank));
                continue;
            }

            // The sibling has not evaluated this version yet. Waiting for it avoids a start that is handed over at
            // once, and is worthwhile only if this node cannot deliver or would lose to an equal rank.
            let sibling_wins_tie = bid(own_bid.rank) > own_bid;
            if own_bid.rank == 0 || sibling_wins_tie {
                is_pending = true;
            }
        }

        let Reverse(winner) = best.node;
        if best.rank > 0 && winner != me {
            Deliverer::Sibling(winner)
        } else if is_pending && since.elapsed() < EVALUATION_TIMEOUT {
            Deliverer::Undecided
        } else if best.rank == 0 {
            Deliverer::NoCandidate
        } else {
            Deliverer::Me
        }
    }
}

/// Polls the siblings for their offers while the site has subscriptions. Never returns.
///
/// If a node that `is_just_restored` from a backup cannot join a group, its sinks become unconfirmed.
pub(crate) async fn poll_siblings(shared: Arc<Shared>, is_just_restored: bool) {
    let started = Instant::now();
    let mut changes = shared.ledger.subscriptions.subscribe();
    let mut calls = JoinSet::new();
    loop {
        let names = shared
            .ledger
            .read(|state| Vec::from_iter(state.subscriptions.keys().cloned()));
        if names.is_empty() {
            // The sender lives as long as `shared`.
            let _ = changes.changed().await;
            continue;
        }

        let siblings = shared.host.siblings();
        let linked: Vec<NodeKey> = siblings
            .iter()
            .filter(|sibling| sibling.is_linked)
            .map(|sibling| sibling.key)
            .collect();
        for &key in &linked {
            calls.spawn(request_offers(shared.clone(), key, names.clone()));
        }

        // The calls outlive this wait. If slow responses were discarded, every node of a busy site would deliver.
        let all_ended = async { while calls.join_next().await.is_some() {} };
        let _ = timeout(POLL_INTERVAL, all_ended).await;

        let mut responders = shared.election.responders(&linked);
        let all_responded = responders.len() == linked.len();
        responders.push(shared.me);

        // Every committed removal is known to a majority of the voters.
        let voters: Vec<NodeKey> = shared
            .members()
            .into_iter()
            .filter(|(_, is_voter)| *is_voter)
            .map(|(key, _)| key)
            .collect();
        let responding_voters = voters.iter().filter(|voter| responders.contains(voter));
        let has_majority = responding_voters.count() * 2 > voters.len();
        let is_overdue = started.elapsed() >= STARTUP_TIMEOUT;

        // The site may have removed a sink while this node was down.
        if is_just_restored && is_overdue && voters.is_empty() && !shared.election.polls().is_ready
        {
            shared.ledger.mark_unconfirmed();
        }

        {
            let mut polls = shared.election.polls();
            polls.siblings.retain(|key, _| linked.contains(key));

            // Delivery must not depend on a quorum, so a node that is cut off stops waiting eventually.
            polls.is_ready |= (has_majority && all_responded) || is_overdue;
        }
        shared.election.polled.send_replace(());

        // Poll again after either a change or the interval.
        let _ = timeout(POLL_INTERVAL, changes.changed()).await;
    }
}

/// Requests and records the offers of `sibling` for the sinks in `names`.
async fn request_offers(shared: Arc<Shared>, sibling: NodeKey, names: Vec<String>) {
    let requested_at = Instant::now();
    let request = Request::Offers(names);
    let response = shared.rpc.call(sibling, request, OFFER_LIFETIME).await;
    let Some(Response::Offers(offers)) = response else {
        return;
    };

    // The response to a later request may have arrived first.
    let mut polls = shared.election.polls();
    let known = polls.siblings.get(&sibling);
    if known.is_none_or(|(_, known_at)| *known_at <= requested_at) {
        polls.siblings.insert(sibling, (offers, requested_at));
    }
}
