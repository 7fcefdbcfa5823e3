//! When entries are requested over a spare link (ADR 0125).
//!
//! The listed links get a head start, because every request over a spare link is another copy on the same uplink. Their
//! peers may be dead or lying, so the head start is limited, and what is in flight to them does not prolong it.

use std::collections::{BTreeMap, VecDeque};

use vatra_protocol::wire::{Want, WantClasses};
use vatra_protocol::{CheckedEntry, LogId, MonoMs, NodeKey, SeqRange};

use super::Fetcher;
use super::planner::{Pass, accepted_height, has_free_slot};
use crate::ingest::entry_bytes;
use crate::input::{Effect, Now};
use crate::peer::Peer;

/// Time after which an author is asked for the urgent entries that it has reported, in milliseconds.
const URGENT_WAIT_MS: u64 = 1_800;
/// Maximum size of its response, if it has just written them, in bytes.
const URGENT_BYTES_MAX: u32 = 256 * 1024;
/// Time after which any peer is asked for any entries, unless the other links have credit left.
const WAIT_MS: u64 = 8_000;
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
    /// The height below which all entries may be requested.
    overdue_below: u64,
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

    /// Forgets the claims that this node has reached, and acts on those whose wait is over.
    pub(super) fn review_claims(&mut self, now: Now, effects: &mut Vec<Effect>) {
        let mut next_due = None;
        let mut urgent = Vec::new();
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
            let end_of_wait =
                |at: MonoMs| credit_until.clamp(at.plus(WAIT_MS), at.plus(WAIT_MS_MAX));
            for (log, claims) in &mut peer.claims.logs {
                claims.overdue_below = claims.due_height(now.mono, &mut next_due, end_of_wait);

                let is_author = self.logs.get(log).is_some_and(|it| it.origin() == *key);
                if is_author || claims.is_announced {
                    let height =
                        claims.due_height(now.mono, &mut next_due, |at| at.plus(URGENT_WAIT_MS));
                    if height > claims.urgent_below {
                        urgent.push((*key, *log, SeqRange::new(claims.urgent_below, height)));
                    }
                }
            }
        }

        self.fetch.claims_due = next_due;
        for (key, log, range) in urgent {
            self.request_urgent(now, key, log, range, effects);
        }
    }

    /// Requests the missing urgent entries in `range`, even if two other members have denied that there are any.
    fn request_urgent(
        &mut self,
        now: Now,
        key: NodeKey,
        log: LogId,
        range: SeqRange,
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
        claims.urgent_below = range.to;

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
        let budget = if claims.is_announced {
            URGENT_BYTES_MAX
        } else {
            peer.requests.budget()
        };
        let want = Want {
            request: 0,
            log,
            from,
            to,
            classes: WantClasses::Urgent,
            budget,
        };
        self.peers.request(now, key, want, effects);
    }
}
