//! Two nodes that hold different chains of one height halve their way to the place where these part, by telling each
//! other single headers. Each peer is searched with for itself, so that one that leads astray holds up no other.

use std::collections::BTreeMap;

use vatra_model::wire::Message;
use vatra_model::{ForkProof, LogId, MonoMs, NodeKey, SignedHeader};

use super::{ForkExchange, Forks};
use crate::input::{Effect, Now, Reject};
use crate::log::CheckedFork;

/// A search that has no answer for this long is given up, in milliseconds; a later comparison begins it again.
const SEARCH_MS: u64 = 60_000;
/// Searches under way with one peer at once: one that leads ours astray keeps nobody else's waiting.
const SEARCHES_PER_PEER: usize = 8;

/// Searches under way, by log and the peer that is searched with.
pub(crate) type ForkBisections = BTreeMap<(LogId, NodeKey), ForkBisection>;

/// Looks for the lowest place at which a peer's chain differs from ours.
#[derive(Clone, Debug)]
pub(crate) struct ForkBisection {
    /// Below this they are equal.
    low: u64,
    /// Here they differ.
    high: u64,
    /// The place that is being compared.
    probed: u64,
    since: MonoMs,
    theirs: Option<SignedHeader>,
    /// Both headers at `high`, once they are known.
    found: Option<(SignedHeader, SignedHeader)>,
}

fn bisections_of(bisections: &ForkBisections, log: LogId) -> impl Iterator<Item = (&(LogId, NodeKey), &ForkBisection)> {
    bisections.range((log, NodeKey([0; 32]))..=(log, NodeKey([0xff; 32])))
}

impl Forks {
    /// Whether the place at which a log parts from a peer's is being looked for.
    pub(crate) fn is_bisecting(&self, log: &LogId) -> bool {
        bisections_of(&self.bisections, *log).next().is_some()
    }

    /// The same with one peer.
    pub(crate) fn is_bisecting_with(&self, log: LogId, peer: NodeKey) -> bool {
        self.bisections.contains_key(&(log, peer))
    }

    /// The peers whose header at a place of a log is to be compared with ours.
    pub(super) fn peers_awaiting_comparison(&self, log: LogId, seq: u64) -> Vec<NodeKey> {
        let is_at_seq = |(_, bisection): &(_, &ForkBisection)| bisection.theirs.is_some() && bisection.probed == seq;
        bisections_of(&self.bisections, log).filter(is_at_seq).map(|((_, peer), _)| *peer).collect()
    }

    /// Gives up searches with a peer that is gone.
    pub(crate) fn end_bisections(&mut self, peer: &NodeKey) {
        self.bisections.retain(|(_, with), _| with != peer);
    }

    /// Gives up searches without an answer.
    pub(crate) fn end_stale_bisections(&mut self, now: Now) {
        self.bisections.retain(|_, bisection| now.mono.since(bisection.since) < SEARCH_MS);
    }
}

impl ForkExchange<'_> {
    /// A peer holds another chain of a log: from some place at or below `high` on it differs from ours.
    pub(crate) fn bisect(&mut self, now: Now, peer: NodeKey, log: LogId, high: u64, effects: &mut Vec<Effect>) {
        let of_peer = self.forks.bisections.keys().filter(|(_, with)| *with == peer).count();
        if self.peers.get(&peer).is_none()
            || self.forks.bisections.contains_key(&(log, peer))
            || of_peer >= SEARCHES_PER_PEER
        {
            return;
        }
        let bisection = ForkBisection { low: 0, high, probed: 0, since: now.mono, theirs: None, found: None };
        self.forks.bisections.insert((log, peer), bisection);
        self.probe((log, peer), effects);
    }

    fn probe(&mut self, (log, peer): (LogId, NodeKey), effects: &mut Vec<Effect>) {
        let Some(bisection) = self.forks.bisections.get_mut(&(log, peer)) else { return };
        bisection.theirs = None;
        let (low, high) = (bisection.low, bisection.high);
        // Nobody has the header of a pruned entry.
        let kept =
            [low + (high - low) / 2, low].map(|seq| self.logs.get(&log).map_or(seq, |state| state.next_kept(seq)));
        let seq = kept.into_iter().find(|seq| *seq < high).unwrap_or(high);
        (bisection.low, bisection.probed) = (kept[1].min(high), seq);
        effects.push(Effect::Send { peer, message: Message::Probe { log, seq } });
    }

    /// A peer tells the header that it holds at a place.
    pub(crate) fn handle_header(
        &mut self,
        peer: NodeKey,
        (log, seq): (LogId, u64),
        header: Option<SignedHeader>,
    ) -> Result<(), Reject> {
        let Some(bisection) = self.forks.bisections.get_mut(&(log, peer)).filter(|bisection| bisection.probed == seq)
        else {
            return Ok(());
        };
        let Some(signed) = header else {
            self.forks.bisections.remove(&(log, peer));
            return Ok(());
        };
        let Some(state) = self.logs.get(&log) else { return Ok(()) };
        let reject = |source| Reject::Entry { log, seq, source };
        let checked = signed.check(&state.checked.public).map_err(reject)?;
        if checked.log != log || checked.seq.0 != seq {
            return Err(Reject::Malformed {
                what: "header",
                detail: format!("sequence number or log does not match the probe for entry {seq}"),
            });
        }
        bisection.theirs = Some(signed);
        self.forks.lookups.insert((log, seq, 1, None));
        Ok(())
    }

    /// Compares our own header at a place with a peer's. Gives the fork, once its place is known.
    pub(super) fn step(
        &mut self,
        now: Now,
        (log, peer): (LogId, NodeKey),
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
                // Equal before, by the chain of hashes.
                bisection.low = seq;
            }
        }
        match bisection.found {
            Some((ours, theirs)) if bisection.low >= bisection.high => {
                let fork_seq = bisection.high;
                self.forks.bisections.remove(&(log, peer));
                let descriptor = self.logs.get(&log)?.checked.descriptor.clone();
                return Some(CheckedFork { log, seq: fork_seq, proof: ForkProof::new(descriptor, ours, theirs) });
            }
            _ if bisection.low > bisection.high => drop(self.forks.bisections.remove(&(log, peer))),
            _ => self.probe((log, peer), effects),
        }
        None
    }
}
