//! Index of revoked node keys and their cutoffs.

use std::collections::BTreeMap;

use super::log_end::Tie;
use super::{Cutoff, Revocation};
use crate::ids::{MemberCode, NodeKey};

/// The intersection of all cutoffs per revocation scope: a key, and optionally the one member whose logs are affected.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct RevokedKeys(BTreeMap<(NodeKey, Option<MemberCode>), Cutoff>);

impl RevokedKeys {
    /// Adds the revocations of an epoch. A revoked key stays revoked, and its cutoff can only become smaller.
    pub(super) fn add(&mut self, revocations: &[Revocation]) {
        for Revocation {
            key,
            only_of,
            cutoff,
            ..
        } in revocations
        {
            let known = self
                .0
                .entry((*key, *only_of))
                .or_insert_with(|| cutoff.clone());

            // If two epochs pin equally many entries with one sequence number, the earlier epoch wins.
            known.intersect_by(cutoff, Tie::First);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the cutoffs of `key` that apply to all members or to `member`.
    pub(super) fn cutoffs(
        &self,
        key: NodeKey,
        member: Option<MemberCode>,
    ) -> impl Iterator<Item = &Cutoff> {
        [None, member]
            .into_iter()
            .filter_map(move |scope| self.0.get(&(key, scope)))
    }

    /// Returns whether an epoch already keeps no more of the key than `revocation` does, either for all members or for
    /// `member`.
    pub(super) fn covers(&self, revocation: &Revocation, member: Option<MemberCode>) -> bool {
        self.cutoffs(revocation.key, member)
            .any(|cutoff| cutoff.is_within(&revocation.cutoff))
    }
}
