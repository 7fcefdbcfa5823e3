//! Index of revoked keys and of the entries at which their logs end.

use std::collections::BTreeMap;

use super::{CharterEpoch, OwnRevocation, Revocation};
use crate::ids::{EntryHash, LogId, MemberCode, NodeKey, Seq};

/// The end of a log whose key was revoked.
///
/// Entries up to the last valid entry remain valid permanently. Later entries have no effect, and neither does a
/// different entry with the same sequence number (guarantee S11 in `docs/concepts/guarantees.md`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub struct LogEnd {
    /// Sequence number and hash of the last valid entry, or `None` if the log has no valid entries.
    pub last: Option<(Seq, EntryHash)>,
}

/// The last valid entry of each log of a key. Logs that are not listed have no valid entries.
type Ends = BTreeMap<LogId, (Seq, EntryHash)>;

/// Combined effect of all epoch and unilateral revocations.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct RevokedKeys {
    /// Revocations by epochs.
    epochs: EndsByScope,
    /// Unilateral revocations.
    own: EndsByScope,
}

/// Log ends by revocation scope: a key, and optionally the one member whose logs are affected.
type EndsByScope = BTreeMap<(NodeKey, Option<MemberCode>), Ends>;

impl LogEnd {
    /// Returns the first sequence number past the end of the log.
    #[must_use]
    pub fn height(&self) -> u64 {
        self.last.map_or(0, |(last, _)| last.0.saturating_add(1))
    }

    /// Returns whether an entry precedes the last valid entry or is that entry.
    #[must_use]
    pub fn covers(&self, seq: Seq, hash: EntryHash) -> bool {
        self.last.is_some_and(|(last, last_hash)| seq < last || (seq == last && hash == last_hash))
    }
}

impl RevokedKeys {
    /// Adds the revocations of an epoch.
    ///
    /// A revoked key stays revoked, and each log ends at the earliest entry that any epoch specified. A log that a
    /// later revocation of the key omits has no valid entries.
    pub(super) fn add(&mut self, epoch: &CharterEpoch) {
        for revocation in &epoch.revocations {
            let mut listed = ends(revocation);
            if let Some(before) = self.epochs.get(&revocation.scope()) {
                // If two epochs give different hashes for the same sequence number, the earlier epoch wins.
                listed = earliest(before, &listed, |before, listed| before.0 <= listed.0);
            }
            self.epochs.insert(revocation.scope(), listed);
        }
    }

    /// Adds a unilateral revocation. The earliest end wins, regardless of arrival order.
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

    /// Returns the log ends of every revocation that applies to a member's key.
    fn applicable(&self, member: MemberCode, key: &NodeKey) -> impl Iterator<Item = &Ends> {
        let scopes = [(*key, None), (*key, Some(member))];
        scopes.into_iter().flat_map(|scope| [self.epochs.get(&scope), self.own.get(&scope)]).flatten()
    }

    /// Returns whether an epoch already ends the key's logs no later than `revocation` does, either for all members or
    /// for `member`.
    pub(super) fn covers(&self, revocation: &Revocation, member: Option<MemberCode>) -> bool {
        let mut scopes = [(revocation.key, None), (revocation.key, member)].into_iter();
        scopes.any(|scope| self.epochs.get(&scope).is_some_and(|existing| no_later(existing, &ends(revocation))))
    }
}

impl Revocation {
    /// Returns whether this revocation ends every log no later than `other` does.
    pub(super) fn ends_no_later(&self, other: &Revocation) -> bool {
        no_later(&ends(self), &ends(other))
    }

    /// Merges another revocation of the same key into this one, keeping the earlier end of each log.
    pub(super) fn merge_earliest(&mut self, other: &Revocation) {
        let both = earliest(&ends(self), &ends(other), |one, other| one <= other);
        self.last_valid = both.into_iter().map(|(log, (seq, hash))| (log, seq, hash)).collect();
    }
}

fn ends(revocation: &Revocation) -> Ends {
    revocation.last_valid.iter().map(|(log, seq, hash)| (*log, (*seq, *hash))).collect()
}

/// Returns the logs listed in both maps. Each has its end from `first` if `before` holds, and otherwise from `second`.
fn earliest(first: &Ends, second: &Ends, before: impl Fn(&(Seq, EntryHash), &(Seq, EntryHash)) -> bool) -> Ends {
    let both = second.iter().filter_map(|(log, end)| Some((log, first.get(log)?, end)));
    both.map(|(log, one, other)| (*log, if before(one, other) { *one } else { *other })).collect()
}

fn no_later(ends: &Ends, others: &Ends) -> bool {
    ends.iter().all(|(log, end)| others.get(log).is_some_and(|other| end <= other))
}
