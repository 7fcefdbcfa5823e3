//! Frontiers: version vectors that record the gap-free prefix of each log that a node stores.

use std::collections::BTreeMap;

use bincode::{Decode, Encode};

use crate::Sha256;
use crate::ids::{EntryHash, LogId};

/// The gap-free prefix of one log, given by its length and the hash of its last entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Head {
    /// Number of contiguous entries starting at sequence number 0.
    pub height: u64,
    /// Hash of entry `height - 1`, or [`EntryHash::ZERO`] if the height is 0.
    pub head: EntryHash,
}

impl Head {
    /// The head of a log with no stored entries.
    pub const EMPTY: Head = Head {
        height: 0,
        head: EntryHash::ZERO,
    };
}

/// A version vector: the head of every log with at least one stored entry.
///
/// A forked log with no stored entries below the fork point has height 0. Its hash is then the fork head, a digest
/// that covers the fork point and the stored strays.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Frontier(pub BTreeMap<LogId, Head>);

impl Frontier {
    /// Returns the head of a log, or [`Head::EMPTY`] if the frontier does not include it.
    #[must_use]
    pub fn head(&self, log: &LogId) -> Head {
        self.0.get(log).copied().unwrap_or(Head::EMPTY)
    }

    /// Returns the SHA-256 hash of all `(log, height, head)` triples in log order. Equal frontiers have equal hashes.
    #[must_use]
    pub fn hash(&self) -> [u8; 32] {
        let mut hash = Sha256::new();
        hash.update(b"vatra frontier v1");
        for (log, head) in self.0.iter().filter(|(_, head)| **head != Head::EMPTY) {
            hash.update(log.0);
            hash.update(head.height.to_le_bytes());
            hash.update(head.head.0);
        }

        hash.finalize()
    }

    /// Merges `other` by taking the higher head of each log, which yields the least upper bound of the two frontiers.
    pub fn join(&mut self, other: &Frontier) {
        for (log, head) in &other.0 {
            let mine = self.0.entry(*log).or_insert(Head::EMPTY);
            if head.height > mine.height {
                *mine = *head;
            }
        }
    }

    /// Returns whether this frontier dominates `other`: every log is at least as high here.
    #[must_use]
    pub fn covers(&self, other: &Frontier) -> bool {
        other
            .0
            .iter()
            .all(|(log, head)| self.head(log).height >= head.height)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Generates frontiers in which equal heights imply equal hashes, as in logs without forks.
    fn frontiers() -> impl Strategy<Value = Frontier> {
        prop::collection::btree_map(0..6_u8, 1..9_u64, 0..6).prop_map(|heights| {
            let head = |log: u8, height: u64| {
                let mut hash = [log; 32];
                hash[0] = u8::try_from(height).expect("below 9");
                Head {
                    height,
                    head: EntryHash(hash),
                }
            };
            Frontier(
                heights
                    .into_iter()
                    .map(|(log, height)| (LogId([log; 16]), head(log, height)))
                    .collect(),
            )
        })
    }

    fn joined(a: &Frontier, b: &Frontier) -> Frontier {
        let mut out = a.clone();
        out.join(b);
        out
    }

    proptest! {
        #[test]
        fn join_is_idempotent_commutative_and_associative(
            a in frontiers(),
            b in frontiers(),
            c in frontiers(),
        ) {
            prop_assert_eq!(joined(&a, &a), a.clone());
            prop_assert_eq!(joined(&a, &b), joined(&b, &a));
            prop_assert_eq!(joined(&joined(&a, &b), &c), joined(&a, &joined(&b, &c)));
            prop_assert!(joined(&a, &b).covers(&a) && joined(&a, &b).covers(&b));
            prop_assert_eq!(a.covers(&b) && b.covers(&a), a.hash() == b.hash());
        }
    }
}
