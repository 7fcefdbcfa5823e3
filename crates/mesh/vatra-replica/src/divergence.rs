//! Detection of nodes that derive different records from the same entries.
//!
//! Each pulse carries a [`StateDigest`]. A difference does not show which node is wrong, and a peer can lie, so it is
//! only reported.

use std::collections::{BTreeMap, VecDeque};

use vatra_protocol::wire::StateDigest;
use vatra_protocol::{Incarnation, MonoMs, NodeKey, Sha256};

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

/// One run of a node's process: its incarnation, and the number of the start in it.
type Boot = (Incarnation, u64);

#[derive(Debug)]
struct Difference {
    /// The run of the other node in which the difference was seen.
    boot: Boot,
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

    /// Compares the state that `node` reported at `seen` with ours.
    ///
    /// Only an equal state or a restart of `node` ends a difference.
    fn compare(
        &mut self,
        now: MonoMs,
        node: NodeKey,
        boot: Boot,
        theirs: StateDigest,
        seen: MonoMs,
    ) {
        // The node may have been upgraded to another schema, after which no state would ever be comparable.
        if self
            .differences
            .get(&node)
            .is_some_and(|it| it.boot != boot)
        {
            self.differences.remove(&node);
        }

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
            boot,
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
                let boot = (latest.beacon.incarnation, latest.beacon.boot);
                self.divergence
                    .compare(now.mono, *node, boot, theirs, latest.last_seen);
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
            divergence.compare(MonoMs(at), node, (Incarnation(1), 1), theirs, MonoMs(at));
            divergence.since(&node)
        };

        assert_eq!(report(0, 2, 2), None);
        assert_eq!(report(40_000, 2, 2), None);
        assert_eq!(report(50_000, 1, 2), None);
        assert_eq!(report(80_000, 1, 2), Some(MonoMs(50_000)));
        assert_eq!(report(90_000, 3, 3), Some(MonoMs(50_000)));
        assert_eq!(report(99_000, 1, 1), None);
    }

    #[test]
    fn difference_ends_when_the_peer_is_upgraded_to_another_schema() {
        let node = NodeKey([1; 32]);
        let mut divergence = Divergence::default();
        divergence.history.push_front(StateDigest {
            inputs: [1; 8],
            views: [1; 8],
        });
        let mut report = |at, boot, inputs| {
            let theirs = StateDigest {
                inputs: [inputs; 8],
                views: [2; 8],
            };
            divergence.compare(MonoMs(at), node, (Incarnation(1), boot), theirs, MonoMs(at));
            divergence.since(&node)
        };

        assert_eq!(report(0, 1, 1), None);
        assert_eq!(report(30_000, 1, 1), Some(MonoMs(0)));
        assert_eq!(report(40_000, 2, 2), None);
        assert_eq!(report(90_000, 2, 2), None);
    }
}
