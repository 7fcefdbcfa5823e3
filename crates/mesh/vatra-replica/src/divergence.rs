//! Detection of nodes that derive different records from the same entries.
//!
//! Each pulse carries a [`StateDigest`]. A difference does not show which node is wrong, and a peer can lie, so it is
//! only reported.

use std::collections::{BTreeMap, VecDeque};

use vatra_protocol::wire::StateDigest;
use vatra_protocol::{MonoMs, NodeKey, Sha256};

use crate::{Now, Replica};

/// Number of this node's latest states with which pulses are compared. In a busy mesh, a pulse is usually outdated.
const HISTORY_MAX: usize = 16;

/// Time for which a difference must be seen before it is reported, in milliseconds.
const LASTING_MS: u64 = 30_000;

#[derive(Debug, Default)]
pub(crate) struct Divergence {
    /// This node's latest states, newest first.
    history: VecDeque<StateDigest>,
    differences: BTreeMap<NodeKey, Difference>,
}

#[derive(Debug)]
struct Difference {
    since: MonoMs,
    is_lasting: bool,
}

impl Divergence {
    /// Returns the time at which a lasting difference with `node` was first seen.
    pub(crate) fn since(&self, node: &NodeKey) -> Option<MonoMs> {
        self.differences
            .get(node)
            .filter(|difference| difference.is_lasting)
            .map(|difference| difference.since)
    }

    /// Compares the state that `node` reported at `seen` with ours. Only an equal state ends a difference.
    fn compare(&mut self, now: MonoMs, node: NodeKey, theirs: StateDigest, seen: MonoMs) {
        let Some(ours) = self
            .history
            .iter()
            .find(|ours| ours.inputs == theirs.inputs)
        else {
            return;
        };

        if ours.views == theirs.views {
            self.differences.remove(&node);
            return;
        }

        let difference = self.differences.entry(node).or_insert(Difference {
            since: now,
            is_lasting: false,
        });

        // Measure up to the report rather than `now`, so that one old pulse cannot make a difference last.
        difference.is_lasting |= seen.since(difference.since) >= LASTING_MS;
    }
}

impl Replica {
    /// Announces `views` as the digest of the current entries. Call this only while all of them are durable and applied.
    ///
    /// `schema` identifies the rules by which the views were derived. Digests under different rules are not compared.
    pub fn set_digest(&mut self, views: [u8; 32], schema: [u8; 32]) {
        let mut inputs = Sha256::new()
            .chain_update(self.frontier().hash())
            .chain_update(self.trust.charter().state_hash())
            .chain_update(schema);

        // Entries beyond a gap are applied too, but the frontier does not cover them.
        for (_, state) in self.logs.iter() {
            for hash in state
                .ahead_durable()
                .filter_map(|seq| state.hash_ahead(seq))
            {
                inputs.update(hash.0);
            }
        }

        let inputs = inputs.finalize();
        let digest = StateDigest {
            inputs: std::array::from_fn(|index| inputs[index]),
            views: std::array::from_fn(|index| views[index]),
        };
        self.gossip.schedule.digest = Some(digest);
        self.divergence.history.push_front(digest);
        self.divergence.history.truncate(HISTORY_MAX);
    }

    /// Stops announcing and comparing digests until the next [`Replica::set_digest`]. Peers are not told why.
    pub fn withdraw_digest(&mut self) {
        self.gossip.schedule.digest = None;
        self.divergence = Divergence::default();
    }

    /// Compares the digests of other nodes with this node's.
    pub fn compare_digests(&mut self, now: Now) {
        let beacons = self.gossip.beacons();
        for (node, latest) in beacons.iter() {
            if let Some(theirs) = latest.report.as_ref().and_then(|report| report.digest) {
                self.divergence
                    .compare(now.mono, *node, theirs, latest.last_seen);
            }
        }

        let differences = &mut self.divergence.differences;
        differences.retain(|node, _| beacons.get(node).is_some());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_difference_with_equal_inputs_is_reported() {
        let node = NodeKey([1; 32]);
        let mut divergence = Divergence::default();
        divergence.history.push_front(StateDigest {
            inputs: [1; 8],
            views: [1; 8],
        });
        let mut report = |at, inputs, views| {
            let theirs = StateDigest {
                inputs: [inputs; 8],
                views: [views; 8],
            };
            divergence.compare(MonoMs(at), node, theirs, MonoMs(at));
            divergence.since(&node)
        };

        assert_eq!(report(0, 2, 2), None);
        assert_eq!(report(40_000, 2, 2), None);
        assert_eq!(report(50_000, 1, 2), None);
        assert_eq!(report(80_000, 1, 2), Some(MonoMs(50_000)));
        assert_eq!(report(90_000, 3, 3), Some(MonoMs(50_000)));
        assert_eq!(report(99_000, 1, 1), None);
    }
}
