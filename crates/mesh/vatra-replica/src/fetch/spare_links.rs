//! When entries are requested over a spare link (docs/design/gossip.md).
//!
//! The listed links get a head start, because every request over a spare link is another copy on the same uplink. Their
//! peers may be dead or lying, so the head start is limited, and what is in flight to them does not prolong it.

use std::collections::{BTreeMap, VecDeque};

use vatra_protocol::wire::{Want, WantClasses};
use vatra_protocol::{CheckedEntry, LogId, MonoMs, NodeKey, SeqRange};

use super::planner::{Pass, accepted_height, has_free_slot};
use super::{Fetch, Fetcher};
use crate::ingest::entry_bytes;
use crate::input::{Effect, Now};
use crate::peer::{BUDGET_MIN, Peer};

/// Time after which an author is asked for the urgent entries that it has reported, in milliseconds.
const URGENT_WAIT_MS: u64 = 1_800;
/// Maximum size of its response, if it has just written them, in bytes.
const URGENT_BYTES_MAX: u32 = 256 * 1024;
/// Time after which any peer is asked for any entries, unless the other links have credit left.
pub(super) const WAIT_MS: u64 = 8_000;
/// Maximum time for which keys that arrive on the listed links prolong that wait, in milliseconds
/// (docs/design/gossip.md). A file or a backlog is queued behind all of them.
const KEYS_WAIT_MS_MAX: u64 = 120_000;
/// Credit that the other links earn by delivering those entries, in milliseconds per KiB. It lasts as long as they keep
/// up 2 KiB/s.
const CREDIT_MS_PER_KIB: u64 = 500;
/// Maximum credit, in milliseconds. It bridges the pauses between large entries on a slow uplink.
const CREDIT_MS_MAX: u64 = 24_000;
/// Time after which no progress counts. A liar could otherwise keep supplying its own entries instead.
const WAIT_MS_MAX: u64 = 1_800_000;
/// Maximum number of heights that wait for each log. A further one takes the time of the last.
const HEIGHTS_MAX: usize = 32;

/// The heights that one peer has reported, and this node has not reached.
#[derive(Clone, Debug, Default)]
pub(crate) struct Claims {
    logs: BTreeMap<LogId, LogClaims>,
    /// The end of the credit that other links have earned by delivering the peer's entries.
    credit_until: MonoMs,
}

#[derive(Clone, Debug, Default)]
struct LogClaims {
    /// The heights in ascending order, each with the time of its report.
    heights: VecDeque<(u64, MonoMs)>,
    /// Whether the peer has announced the log. Over a spare link, only authors and the relays of flash entries do so.
    is_announced: bool,
    /// The height below which the urgent entries have been requested.
    urgent_below: u64,
    /// The same for the priority and routine entries, while keys prolong the wait for the others.
    ordinary_below: u64,
    /// The height below which all entries may be requested.
    overdue_below: u64,
}

/// The entries that are requested before the wait for their range is over. Neither kind includes keys.
#[derive(Clone, Copy, Debug)]
enum Early {
    Urgent,
    Ordinary,
}

impl Claims {
    pub(super) fn is_announced(&self, log: &LogId) -> bool {
        self.logs.get(log).is_some_and(|it| it.is_announced)
    }
}

impl LogClaims {
    /// Returns the greatest height whose wait is over, and lowers `next_due` to the end of the next wait.
    fn due_height(
        &self,
        now: MonoMs,
        next_due: &mut Option<MonoMs>,
        end_of_wait: impl Fn(MonoMs) -> MonoMs,
    ) -> u64 {
        let mut due_height = 0;
        for &(height, reported_at) in &self.heights {
            let due = end_of_wait(reported_at);
            if due > now {
                *next_due = Some(next_due.map_or(due, |it| it.min(due)));
                break;
            }
            due_height = height;
        }
        due_height
    }
}

/// Returns the height below which the planner may request entries of `log` from `peer`.
pub(super) fn requestable_height(peer: &Peer, log: &LogId) -> u64 {
    let height = peer.heights.of(log);
    if !peer.is_spare() {
        return height;
    }

    let claims = peer.claims.logs.get(log);
    claims.map_or(0, |it| it.overdue_below.min(height))
}

/// Returns whether a request to `other` keeps its range of `log` from being requested from `peer`.
pub(super) fn must_wait_for(peer: &Peer, other: &Peer, log: &LogId) -> bool {
    if peer.is_spare() && peer.claims.is_announced(log) {
        return std::ptr::eq(peer, other);
    }

    peer.is_spare() == other.is_spare()
}

/// Returns whether the response to `want` skips key announcements, on the link to `peer`.
///
/// The first request over a spare link comes too early for them: a few keys occupy an uplink for longer than its wait.
pub(crate) fn omits_keys(peer: &Peer, want: &Want) -> bool {
    peer.is_spare() && want.classes == WantClasses::Urgent
}

impl Fetch {
    /// Returns the end of a wait that began at `start`. Each key that arrives restarts it, until `ms_max` have passed.
    pub(super) fn end_of_wait_for_keys(&self, start: MonoMs, ms_max: u64) -> MonoMs {
        let end = start.max(self.key_arrived_at).plus(WAIT_MS);
        end.min(start.plus(ms_max))
    }
}

impl Fetcher<'_> {
    /// Starts the wait for the height of `log` that a peer has, if its link is spare or may become so.
    pub(super) fn record_claim(&mut self, now: Now, key: NodeKey, log: LogId) {
        let Some(peer) = self
            .peers
            .get_mut(&key)
            .filter(|peer| peer.optional.is_some())
        else {
            return;
        };
        let height = peer.heights.of(&log);
        if height <= accepted_height(self.logs.get(&log)) {
            return;
        }

        let heights = &mut peer.claims.logs.entry(log).or_default().heights;
        let is_full = heights.len() == HEIGHTS_MAX;
        match heights.back_mut() {
            Some((last, _)) if *last >= height || is_full => *last = height.max(*last),
            _ => heights.push_back((height, now.mono)),
        }
        self.fetch.invalidate_plan();
    }

    /// Records that a peer has sent `heights` in an announcement, after they have been learned.
    pub(crate) fn record_announcement(&mut self, key: NodeKey, heights: &[(LogId, u64)]) {
        let Some(peer) = self.peers.get_mut(&key) else {
            return;
        };

        for (log, _) in heights {
            if let Some(claims) = peer.claims.logs.get_mut(log) {
                claims.is_announced = true;
                self.fetch.invalidate_plan();
            }
        }
    }

    /// Counts `entry` as progress towards the claims of the peers other than its `sender`.
    pub(crate) fn record_arrival(
        &mut self,
        now: Now,
        entry: &CheckedEntry,
        sender: Option<NodeKey>,
    ) {
        let header = entry.header();
        if header.is_announcement() && self.has_crossed_listed_link(&header.log, sender) {
            self.fetch.key_arrived_at = now.mono;
        }

        let earned_ms = entry_bytes(entry) * CREDIT_MS_PER_KIB / 1024;
        for (key, peer) in self.peers.iter_mut() {
            if peer.optional.is_none()
                || Some(*key) == sender
                || peer.heights.of(&header.log) <= header.seq.0
            {
                continue;
            }

            let extended = peer.claims.credit_until.max(now.mono).plus(earned_ms);
            peer.claims.credit_until = extended.min(now.mono.plus(CREDIT_MS_MAX));
        }
    }

    /// Returns whether an entry of `log` from `sender` has crossed an uplink, and did not arrive on a spare link.
    fn has_crossed_listed_link(&self, log: &LogId, sender: Option<NodeKey>) -> bool {
        let Some(sender) = sender.and_then(|key| self.peers.get(&key)) else {
            return false;
        };

        // Another node of this island may have carried it.
        let origin = self.logs.get(log).map(|state| state.origin());
        let origin = origin.and_then(|key| self.peers.get(&key));
        let is_remote = origin.is_some_and(|it| it.optional.is_some());
        !sender.is_spare() && (is_remote || sender.optional.is_some())
    }

    /// Forgets the claims that this node has reached, and acts on those whose wait is over.
    pub(super) fn review_claims(&mut self, now: Now, effects: &mut Vec<Effect>) {
        let mut next_due = None;
        let mut early = Vec::new();
        for (key, peer) in self.peers.iter_mut() {
            peer.claims.logs.retain(|log, claims| {
                let reached = accepted_height(self.logs.get(log));
                claims.heights.retain(|(height, _)| *height > reached);
                !claims.heights.is_empty() && peer.heights.of(log) > reached
            });

            // A finished transfer must not prolong the wait for the next alert.
            if peer.claims.logs.is_empty() {
                peer.claims.credit_until = MonoMs::default();
            }
            if !peer.is_spare() {
                continue;
            }

            let credit_until = peer.claims.credit_until;
            let end_of_credit =
                |at: MonoMs| credit_until.clamp(at.plus(WAIT_MS), at.plus(WAIT_MS_MAX));
            let end_of_wait = |at| {
                let end_of_keys = self.fetch.end_of_wait_for_keys(at, KEYS_WAIT_MS_MAX);
                end_of_credit(at).max(end_of_keys)
            };
            for (log, claims) in &mut peer.claims.logs {
                claims.overdue_below = claims.due_height(now.mono, &mut next_due, end_of_wait);

                let is_author = self.logs.get(log).is_some_and(|it| it.origin() == *key);
                if is_author || claims.is_announced {
                    let height =
                        claims.due_height(now.mono, &mut next_due, |at| at.plus(URGENT_WAIT_MS));
                    if height > claims.urgent_below {
                        early.push((*key, *log, height, Early::Urgent));
                    }
                }

                // Lying carriers could otherwise delay an alert that needs no key, by announcing keys of their own.
                if is_author {
                    let height = claims.due_height(now.mono, &mut next_due, end_of_credit);
                    if height > claims.ordinary_below.max(claims.overdue_below) {
                        early.push((*key, *log, height, Early::Ordinary));
                    }
                }
            }
        }

        self.fetch.claims_due = next_due;
        for (key, log, height, kind) in early {
            self.request_early(now, key, log, height, kind, effects);
        }
    }

    /// Requests the missing entries of a `kind` below `height`, even if two other members have denied that there are any.
    fn request_early(
        &mut self,
        now: Now,
        key: NodeKey,
        log: LogId,
        height: u64,
        kind: Early,
        effects: &mut Vec<Effect>,
    ) {
        let Some(peer) = self
            .peers
            .get_mut(&key)
            .filter(|peer| has_free_slot(peer, Pass::Prioritised))
        else {
            return;
        };
        let Some(claims) = peer.claims.logs.get_mut(&log) else {
            return;
        };

        let (requested_below, filters) = match kind {
            Early::Urgent => (&mut claims.urgent_below, &[WantClasses::Urgent][..]),
            Early::Ordinary => (
                &mut claims.ordinary_below,
                &[WantClasses::Priority, WantClasses::Routine][..],
            ),
        };
        let range = SeqRange::new(*requested_below, height);
        *requested_below = height;

        let missing = match self.logs.get(&log) {
            Some(state) => state
                .gaps(range.from, range.to.min(state.end()))
                .reduce(SeqRange::hull),
            None => Some(range),
        };
        let Some(SeqRange { from, to }) = missing else {
            return;
        };

        // Of a backlog, the newest entries suffice.
        let budget = match kind {
            Early::Urgent if claims.is_announced => URGENT_BYTES_MAX,
            Early::Urgent => peer.requests.budget(),
            Early::Ordinary => BUDGET_MIN,
        };
        for &classes in filters {
            let want = Want {
                request: 0,
                log,
                from,
                to,
                classes,
                budget,
            };
            self.peers.request(now, key, want, effects);
        }
    }
}
