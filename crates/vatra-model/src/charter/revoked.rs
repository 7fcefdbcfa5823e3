//! Where revocations end the logs of a key.

use std::collections::BTreeMap;

use super::{CharterEpoch, OwnRevocation, Revocation};
use crate::ids::{EntryHash, LogId, MemberCode, NodeKey, Seq};

/// Where a log of a revoked key ends: its last valid entry, if it has one.
///
/// Entries before that one stay valid for good; what lies past it has no effect anywhere, and neither has another entry
/// in its place (S11 in docs/promises.md).
#[derive(Clone, Copy, Debug, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub struct LogEnd {
    /// Place and hash of the last valid entry; `None` if nothing of the log is valid.
    pub last: Option<(Seq, EntryHash)>,
}

/// The last valid entry of each log of a key; logs that are not named have none.
type Ends = BTreeMap<LogId, (Seq, EntryHash)>;

/// What all epochs, and members of their own nodes, say of revoked keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct RevokedKeys {
    /// By epochs.
    epochs: EndsByScope,
    /// By members alone, and no epoch yet.
    own: EndsByScope,
}

/// Ends of the logs of a key: of all, or of those of one member.
type EndsByScope = BTreeMap<(NodeKey, Option<MemberCode>), Ends>;

impl LogEnd {
    /// The first place that is no longer of the log.
    #[must_use]
    pub fn height(&self) -> u64 {
        self.last.map_or(0, |(last, _)| last.0.saturating_add(1))
    }

    /// Whether an entry of the log has a place before the end, and in the last such place is the named one.
    #[must_use]
    pub fn covers(&self, seq: Seq, hash: EntryHash) -> bool {
        self.last.is_some_and(|(last, last_hash)| seq < last || (seq == last && hash == last_hash))
    }
}

impl RevokedKeys {
    /// Adds what an epoch says. A key that was revoked once stays revoked, and a log's end is the lowest that any epoch
    /// named: one that an epoch does not name any more has nothing valid.
    pub(super) fn add(&mut self, epoch: &CharterEpoch) {
        for revocation in &epoch.revocations {
            let mut listed = ends(revocation);
            if let Some(before) = self.epochs.get(&revocation.scope()) {
                // Of two hashes for one place the first counts.
                listed = earliest(before, &listed, |before, listed| before.0 <= listed.0);
            }
            self.epochs.insert(revocation.scope(), listed);
        }
    }

    /// Adds what a member says of its own node. The lowest end counts, whichever came first.
    pub(super) fn add_own(&mut self, own: &OwnRevocation) {
        let listed = ends(&own.revocation);
        let existing = self.own.entry((own.revocation.key, Some(own.member))).or_insert_with(|| listed.clone());
        *existing = earliest(existing, &listed, |existing, listed| existing <= listed);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.epochs.is_empty() && self.own.is_empty()
    }

    pub(super) fn is_revoked(&self, member: MemberCode, key: &NodeKey) -> bool {
        self.applicable(member, key).next().is_some()
    }

    pub(super) fn log_end(&self, member: MemberCode, key: &NodeKey, log: &LogId) -> Option<LogEnd> {
        let mut ends = self.applicable(member, key).map(|logs| logs.get(log).copied());
        let first = ends.next()?;
        let last = ends.fold(first, |lowest, end| lowest.zip(end).map(|(one, other)| one.min(other)));
        Some(LogEnd { last })
    }

    /// What ends the logs of a member's key.
    fn applicable(&self, member: MemberCode, key: &NodeKey) -> impl Iterator<Item = &Ends> {
        let scopes = [(*key, None), (*key, Some(member))];
        scopes.into_iter().flat_map(|scope| [self.epochs.get(&scope), self.own.get(&scope)]).flatten()
    }

    /// Whether the epochs alone end the logs of a key, all or those of a member, where a revocation does or before.
    pub(super) fn covers(&self, revocation: &Revocation, member: Option<MemberCode>) -> bool {
        let mut scopes = [(revocation.key, None), (revocation.key, member)].into_iter();
        scopes.any(|scope| self.epochs.get(&scope).is_some_and(|existing| no_later(existing, &ends(revocation))))
    }
}

impl Revocation {
    /// Whether each log ends where it does by another revocation of the key, or before.
    pub(super) fn ends_no_later(&self, other: &Revocation) -> bool {
        no_later(&ends(self), &ends(other))
    }

    /// Ends each log where another revocation of the key does too, if that is earlier.
    pub(super) fn merge_earliest(&mut self, other: &Revocation) {
        let both = earliest(&ends(self), &ends(other), |one, other| one <= other);
        self.last_valid = both.into_iter().map(|(log, (seq, hash))| (log, seq, hash)).collect();
    }
}

fn ends(revocation: &Revocation) -> Ends {
    revocation.last_valid.iter().map(|(log, seq, hash)| (*log, (*seq, *hash))).collect()
}

/// Logs that both name, each with the end of the first if that is `before` the other's.
fn earliest(first: &Ends, second: &Ends, before: impl Fn(&(Seq, EntryHash), &(Seq, EntryHash)) -> bool) -> Ends {
    let both = second.iter().filter_map(|(log, end)| Some((log, first.get(log)?, end)));
    both.map(|(log, one, other)| (*log, if before(one, other) { *one } else { *other })).collect()
}

fn no_later(ends: &Ends, others: &Ends) -> bool {
    ends.iter().all(|(log, end)| others.get(log).is_some_and(|other| end <= other))
}
