//! Binary search for the point at which two hash chains of the same log diverge.
//!
//! Each step requests one signed header from the peer and compares it with ours. Searches are per peer, so a peer that
//! responds slowly or misleadingly does not delay searches with others.

use std::collections::BTreeMap;

use vatra_protocol::wire::Message;
use vatra_protocol::{ForkProof, LogId, MonoMs, NodeKey, SignedHeader};

use super::{ForkExchange, Forks};
use crate::input::{Effect, Now, Reject};
use crate::log::CheckedFork;

/// Time without progress after which a search is abandoned, in milliseconds. A later frontier comparison restarts it.
const SEARCH_MS: u64 = 60_000;
/// Maximum number of concurrent searches with one peer.
const SEARCHES_PER_PEER: usize = 8;

/// Active searches, by log and peer.
pub(crate) type ForkBisections = BTreeMap<(LogId, NodeKey), ForkBisection>;

/// A search for the lowest sequence number at which a peer's chain differs from ours.
#[derive(Clone, Debug)]
pub(crate) struct ForkBisection {
    /// Lower bound: the chains are equal below this sequence number.
    low: u64,
    /// Upper bound: the chains differ at this sequence number.
    high: u64,
    /// The sequence number being compared.
    probed: u64,
    since: MonoMs,
    theirs: Option<SignedHeader>,
    /// Our header and the peer's at `high`, once both are known.
    found: Option<(SignedHeader, SignedHeader)>,
}

fn bisections_of(
    bisections: &ForkBisections,
    log: LogId,
) -> impl Iterator<Item = (&(LogId, NodeKey), &ForkBisection)> {
    bisections.range((log, NodeKey([0; 32]))..=(log, NodeKey([0xff; 32])))
}

impl Forks {
    /// Returns whether a search on `log` is active with any peer.
    pub(crate) fn is_bisecting(&self, log: &LogId) -> bool {
        bisections_of(&self.bisections, *log).next().is_some()
    }

    /// Returns whether a search on `log` is active with `peer`.
    pub(crate) fn is_bisecting_with(&self, log: LogId, peer: NodeKey) -> bool {
        self.bisections.contains_key(&(log, peer))
    }

    /// Returns the peers whose header at `seq` has arrived and awaits comparison with ours.
    pub(super) fn peers_awaiting_comparison(&self, log: LogId, seq: u64) -> Vec<NodeKey> {
        let is_at_seq = |(_, bisection): &(_, &ForkBisection)| {
            bisection.theirs.is_some() && bisection.probed == seq
        };
        bisections_of(&self.bisections, log)
            .filter(is_at_seq)
            .map(|((_, peer), _)| *peer)
            .collect()
    }

    /// Abandons all searches with a disconnected peer.
    pub(crate) fn end_bisections(&mut self, peer: &NodeKey) {
        self.bisections.retain(|(_, with), _| with != peer);
    }

    /// Abandons searches that have timed out.
    pub(crate) fn end_stale_bisections(&mut self, now: Now) {
        self.bisections
            .retain(|_, bisection| now.mono.since(bisection.since) < SEARCH_MS);
    }
}

impl ForkExchange<'_> {
    /// Starts a search with a peer whose chain diverges from ours at or below `high`.
    pub(crate) fn bisect(
        &mut self,
        now: Now,
        peer: NodeKey,
        log: LogId,
        high: u64,
        effects: &mut Vec<Effect>,
    ) {
        let of_peer = self
            .forks
            .bisections
            .keys()
            .filter(|(_, with)| *with == peer)
            .count();
        if self.peers.get(&peer).is_none()
            || self.forks.bisections.contains_key(&(log, peer))
            || of_peer >= SEARCHES_PER_PEER
        {
            return;
        }

        let bisection = ForkBisection {
            low: 0,
            high,
            probed: 0,
            since: now.mono,
            theirs: None,
            found: None,
        };
        self.forks.bisections.insert((log, peer), bisection);
        self.probe(log, peer, effects);
    }

    fn probe(&mut self, log: LogId, peer: NodeKey, effects: &mut Vec<Effect>) {
        let Some(bisection) = self.forks.bisections.get_mut(&(log, peer)) else {
            return;
        };

        bisection.theirs = None;
        let low = bisection.low;
        let high = bisection.high;

        // Probe the midpoint, but skip pruned entries, whose headers no node has.
        let state = self.logs.get(&log);
        let next_kept = |seq: u64| state.map_or(seq, |state| state.next_kept(seq));
        let middle = next_kept(low + (high - low) / 2);
        let lowest = next_kept(low).min(high);
        let seq = if middle < high { middle } else { lowest };

        bisection.low = lowest;
        bisection.probed = seq;
        effects.push(Effect::Send {
            peer,
            message: Message::Probe { log, seq },
        });
    }

    /// Verifies a peer's response to a probe, and queues a lookup of our header at the same sequence number.
    pub(crate) fn handle_header(
        &mut self,
        peer: NodeKey,
        log: LogId,
        seq: u64,
        header: Option<SignedHeader>,
    ) -> Result<(), Reject> {
        let Some(bisection) = self
            .forks
            .bisections
            .get_mut(&(log, peer))
            .filter(|bisection| bisection.probed == seq)
        else {
            return Ok(());
        };

        let Some(signed) = header else {
            self.forks.bisections.remove(&(log, peer));
            return Ok(());
        };
        let Some(state) = self.logs.get(&log) else {
            return Ok(());
        };

        // The header may become half of a proof, which is worthless without the origin's signature.
        let reject = |source| Reject::Entry { log, seq, source };
        let checked = signed.check(&state.checked.public).map_err(reject)?;
        if checked.log != log || checked.seq.0 != seq {
            return Err(Reject::Malformed {
                what: "header",
                detail: format!("sequence number or log does not match the probe for entry {seq}"),
            });
        }

        bisection.theirs = Some(signed);
        self.forks.queue_lookup(log, seq, 1);
        Ok(())
    }

    /// Compares our header at `seq` with the peer's and narrows the search. Returns the fork once it is located.
    pub(super) fn step(
        &mut self,
        now: Now,
        log: LogId,
        peer: NodeKey,
        seq: u64,
        ours: Option<SignedHeader>,
        effects: &mut Vec<Effect>,
    ) -> Option<CheckedFork> {
        let bisection = self.forks.bisections.get_mut(&(log, peer))?;
        let theirs = bisection.theirs?;
        let Some(ours) = ours else {
            self.forks.bisections.remove(&(log, peer));
            return None;
        };

        bisection.since = now.mono;
        let prev = |signed: &SignedHeader| signed.header().map(|header| header.prev).ok();
        if ours.hash() == theirs.hash() {
            bisection.low = seq.saturating_add(1);
        } else {
            bisection.high = seq;
            bisection.found = Some((ours, theirs));
            if prev(&ours) == prev(&theirs) {
                // Equal `prev` hashes imply that all earlier entries are equal.
                bisection.low = seq;
            }
        }

        match bisection.found {
            Some((ours, theirs)) if bisection.low >= bisection.high => {
                let fork_seq = bisection.high;
                self.forks.bisections.remove(&(log, peer));
                let descriptor = self.logs.get(&log)?.checked.descriptor.clone();
                return Some(CheckedFork {
                    log,
                    seq: fork_seq,
                    proof: ForkProof::new(descriptor, ours, theirs),
                });
            }
            // The headers were equal even at the upper bound, so the peer's head was false or has changed.
            _ if bisection.low > bisection.high => {
                self.forks.bisections.remove(&(log, peer));
            }
            _ => self.probe(log, peer, effects),
        }

        None
    }
}
