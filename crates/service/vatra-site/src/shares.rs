//! Revocations by the node that made them, and the siblings that have confirmed this node's (docs/design/access.md).
//!
//! The list in the site's state passes from node to node, so any of them can fill it. Each node therefore also keeps a
//! bounded share for itself and for every sibling. Only a message from that sibling adds to its share.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use vatra_protocol::{NodeKey, WallMs};

use crate::state::Revocations;

/// Maximum number of other nodes whose shares are kept.
const SHARES_MAX: usize = 16;
/// Maximum number of names that are remembered for one sibling.
const NAMES_MAX: usize = 16;

/// The part of the ledger that is never merged with that of another node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Shares {
    /// The revocations that this node has made.
    pub(crate) own: Revocations,
    /// Number of changes to `own`.
    pub(crate) version: u64,
    received: BTreeMap<NodeKey, Revocations>,
    /// The siblings that must confirm `own`. A node may not know them otherwise after a restart.
    pub(crate) siblings: BTreeMap<NodeKey, Progress>,
}

/// What one sibling has confirmed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Progress {
    node: String,
    /// The latest [`Shares::version`] that the sibling has saved.
    pub(crate) version: u64,
    /// The revoked names under which the sibling may have another token, of which the operator has not been told.
    pub(crate) names: BTreeSet<String>,
}

/// A sibling that may accept a credential that this node has revoked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unconfirmed {
    /// The sibling's name.
    pub node: String,
    /// Whether it has saved all of this node's revocations. If so, it has other tokens under `names`.
    pub has_saved: bool,
    /// The revoked names that are concerned, as far as they are known.
    pub names: Vec<String>,
}

impl Shares {
    /// Returns the revocations of each node.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Revocations> {
        self.received.values().chain([&self.own])
    }

    /// Adds revocations that this node has made, under `name` if that is known. Returns whether anything has changed.
    pub(crate) fn add_own(
        &mut self,
        revoked: &Revocations,
        name: Option<&str>,
        now: WallMs,
    ) -> bool {
        if !self.own.merge_at(revoked, now) {
            return false;
        }

        self.version += 1;
        for sibling in self.siblings.values_mut() {
            if sibling.names.len() < NAMES_MAX {
                sibling.names.extend(name.map(str::to_owned));
            }
        }
        true
    }

    /// Adds revocations that `node` has made and sent itself. Returns whether anything has changed.
    pub(crate) fn add_received(
        &mut self,
        node: NodeKey,
        revoked: &Revocations,
        now: WallMs,
        is_retired: impl Fn(&NodeKey) -> bool,
    ) -> bool {
        // The share of a retired key is kept for as long as there is room, because its revocations stay valid.
        if self.received.len() >= SHARES_MAX && !self.received.contains_key(&node) {
            let keys = self.received.keys().copied();
            if let Some(evicted) = keys.max_by_key(is_retired) {
                self.received.remove(&evicted);
            }
        }

        self.received
            .entry(node)
            .or_default()
            .merge_at(revoked, now)
    }

    /// Returns whether the share of `node` has all of `revoked`.
    pub(crate) fn has_received(&self, node: &NodeKey, revoked: &Revocations) -> bool {
        let share = self.received.get(node);
        share.is_some_and(|share| share.covers(revoked))
    }

    /// Adds the `known` siblings, with their names, and forgets the retired ones. Returns whether anything has changed.
    pub(crate) fn update_siblings(
        &mut self,
        known: BTreeMap<NodeKey, String>,
        is_retired: impl Fn(&NodeKey) -> bool,
    ) -> bool {
        let before = self.siblings.clone();
        for (key, node) in known {
            let sibling = self.siblings.entry(key).or_default();

            // A node whose certificate is not known at present is named by its key.
            if sibling.node.is_empty() || node != key.short() {
                sibling.node = node;
            }
        }

        self.siblings.retain(|key, _| !is_retired(key));
        self.siblings != before
    }

    /// Records that `node` has saved `version`. Returns whether that is news.
    pub(crate) fn confirm(&mut self, node: &NodeKey, version: u64) -> bool {
        match self.siblings.get_mut(node) {
            Some(sibling) if sibling.version < version => {
                sibling.version = version;
                true
            }
            _ => false,
        }
    }

    /// Stops asking `node` about `name`. Returns whether anything has changed.
    pub(crate) fn forget_name(&mut self, node: &NodeKey, name: &str) -> bool {
        let sibling = self.siblings.get_mut(node);
        sibling.is_some_and(|sibling| sibling.names.remove(name))
    }

    pub(crate) fn unconfirmed(&self) -> Vec<Unconfirmed> {
        let mut unconfirmed = Vec::new();
        for sibling in self.siblings.values() {
            let has_saved = sibling.version >= self.version;
            if !has_saved || !sibling.names.is_empty() {
                unconfirmed.push(Unconfirmed {
                    node: sibling.node.clone(),
                    has_saved,
                    names: sibling.names.iter().cloned().collect(),
                });
            }
        }

        unconfirmed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn share_of_a_retired_key_makes_room_first() {
        let mut shares = Shares::default();
        let revoked = Revocations::of_token("aa".to_owned(), WallMs(1));
        let retired = NodeKey([3; 32]);
        for number in (0..).take(SHARES_MAX + 1) {
            shares.add_received(NodeKey([number; 32]), &revoked, WallMs(1), |key| {
                *key == retired
            });
        }

        assert_eq!(shares.received.len(), SHARES_MAX);
        assert!(!shares.has_received(&retired, &revoked));
    }

    #[test]
    fn late_confirmation_does_not_cover_a_newer_revocation() {
        let mut shares = Shares::default();
        let sibling = NodeKey([2; 32]);
        shares.update_siblings([(sibling, "UA/ua-2".to_owned())].into(), |_| false);
        for number in 0..=NAMES_MAX {
            let name = number.to_string();
            let revoked = Revocations::of_token(name.clone(), WallMs(1));
            shares.add_own(&revoked, Some(&name), WallMs(1));
        }

        shares.confirm(&sibling, shares.version - 1);
        let unconfirmed = shares.unconfirmed();
        assert!(!unconfirmed[0].has_saved);
        assert_eq!(unconfirmed[0].names.len(), NAMES_MAX);

        shares.update_siblings(BTreeMap::new(), |key| *key == sibling);
        assert_eq!(shares.unconfirmed(), []);
    }
}
