//! The API credentials that a site has revoked: two bounded, grow-only maps (docs/design/access.md).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use vatra_protocol::WallMs;

/// Maximum number of people that a node revokes on behalf of any caller. A list has room for twice as many.
pub const REVOKED_PEOPLE_MAX: usize = 1024;
/// Maximum number of revoked tokens in a list. Beyond it, the oldest revocation is dropped.
pub const REVOKED_TOKENS_MAX: usize = 2048;

/// Maximum number of revocations in one message, which then has less than 300 kB.
const CHUNK_MAX: usize = 1024;
/// Time by which a revocation may be ahead of the clock before a full list drops it first: one day.
const AHEAD_MAX_MS: u64 = 24 * 3_600_000;

/// The bounds of one map.
struct Bounds {
    count: usize,
    key_bytes: usize,
}

/// The key of a person is a name of up to 64 characters, and a clearance.
const PEOPLE: Bounds = Bounds {
    count: 2 * REVOKED_PEOPLE_MAX,
    key_bytes: 272,
};
const TOKENS: Bounds = Bounds {
    count: REVOKED_TOKENS_MAX,
    key_bytes: 64,
};

/// Revoked API credentials. A revocation can only take access away, so any node of the site may make one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revocations {
    /// The names of people, each with the time up to which their sessions are void.
    pub people: BTreeMap<String, WallMs>,
    /// The SHA-256 hashes of tokens in hexadecimal, each with the time of its revocation.
    pub tokens: BTreeMap<String, WallMs>,
}

impl Revocations {
    /// Returns the revocation of the sessions that `name` has opened up to the time `at`.
    #[must_use]
    pub fn of_person(name: String, at: WallMs) -> Revocations {
        Revocations {
            people: [(name, at)].into(),
            ..Revocations::default()
        }
    }

    /// Returns the revocation, made at the time `at`, of the token with the hexadecimal hash `sha256`.
    #[must_use]
    pub fn of_token(sha256: String, at: WallMs) -> Revocations {
        Revocations {
            tokens: [(sha256, at)].into(),
            ..Revocations::default()
        }
    }

    /// Adds the revocations of `other`, dropping the oldest at a bound. Returns whether anything has changed.
    pub fn merge(&mut self, other: &Revocations) -> bool {
        self.merge_at(other, WallMs(u64::MAX))
    }

    /// Like [`Revocations::merge`], but first drops those dated far beyond `now`, which would block every new one.
    pub fn merge_at(&mut self, other: &Revocations, now: WallMs) -> bool {
        let latest = WallMs(now.0.saturating_add(AHEAD_MAX_MS));
        let has_new_people = merge_times(&mut self.people, &other.people, &PEOPLE, latest);
        let has_new_tokens = merge_times(&mut self.tokens, &other.tokens, &TOKENS, latest);
        has_new_people || has_new_tokens
    }

    /// Adds the revocations of `other` without dropping any.
    pub fn include(&mut self, other: &Revocations) {
        for (known, other) in [
            (&mut self.people, &other.people),
            (&mut self.tokens, &other.tokens),
        ] {
            for (key, at) in other {
                let known = known.entry(key.clone()).or_insert(*at);
                *known = (*known).max(*at);
            }
        }
    }

    /// Splits the revocations into parts that each fit into a message.
    pub(crate) fn chunks(&self) -> Vec<Revocations> {
        let items = self.missing_from(&Revocations::default());
        items.chunks(CHUNK_MAX).map(Revocations::union).collect()
    }

    /// Returns the revocations of all `lists`, without dropping any.
    pub(crate) fn union<'a>(lists: impl IntoIterator<Item = &'a Revocations>) -> Revocations {
        let mut union = Revocations::default();
        for list in lists {
            union.include(list);
        }
        union
    }

    /// Returns whether every revocation in `other` is also one of these.
    #[must_use]
    pub fn covers(&self, other: &Revocations) -> bool {
        other.missing_from(self).is_empty()
    }

    /// Returns the revocations that `other` lacks, with one in each item.
    pub(crate) fn missing_from(&self, other: &Revocations) -> Vec<Revocations> {
        let mut missing = Vec::new();
        for (name, at) in &self.people {
            if other.people.get(name) < Some(at) {
                missing.push(Revocations::of_person(name.clone(), *at));
            }
        }
        for (sha256, at) in &self.tokens {
            if other.tokens.get(sha256) < Some(at) {
                missing.push(Revocations::of_token(sha256.clone(), *at));
            }
        }

        missing
    }
}

/// Keeps the later time of each key. At the bound, drops the keys dated after `latest`, and then the oldest.
///
/// Returns whether `known` has changed.
fn merge_times(
    known: &mut BTreeMap<String, WallMs>,
    other: &BTreeMap<String, WallMs>,
    bounds: &Bounds,
    latest: WallMs,
) -> bool {
    let mut added = Vec::new();
    for (key, at) in other {
        if key.len() <= bounds.key_bytes && known.get(key) < Some(at) {
            known.insert(key.clone(), *at);
            added.push(key);
        }
    }

    if known.len() > bounds.count {
        let surplus = known.len() - bounds.count;
        let mut ranked = Vec::from_iter(known.iter().map(|(key, at)| (*at <= latest, *at, key)));
        ranked.select_nth_unstable(surplus);

        let dropped = Vec::from_iter(ranked[..surplus].iter().map(|(_, _, key)| (*key).clone()));
        for key in &dropped {
            known.remove(key);
        }
    }

    // A key that was dropped at once is no change. Otherwise, every repetition of it would cause a save.
    added.into_iter().any(|key| known.contains_key(key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_newer_tokens_displace_a_revoked_token() {
        let first = Revocations::of_token("first".to_owned(), WallMs(1));
        let mut known = first.clone();

        // An API client can revoke any number of invented people.
        for number in 0..=2 * REVOKED_PEOPLE_MAX {
            known.merge(&Revocations::of_person(number.to_string(), WallMs(2)));
        }
        assert_eq!(known.people.len(), 2 * REVOKED_PEOPLE_MAX);
        assert_eq!(known.tokens, first.tokens);

        for number in 0..REVOKED_TOKENS_MAX {
            assert!(known.merge(&Revocations::of_token(number.to_string(), WallMs(2))));
        }
        assert_eq!(known.tokens.len(), REVOKED_TOKENS_MAX);
        assert!(!known.merge(&first));
        assert_eq!(first.missing_from(&known), [first]);
    }

    #[test]
    fn full_list_drops_revocations_from_the_future_first() {
        let mut known = Revocations::default();
        let future = WallMs(2 * AHEAD_MAX_MS);
        known
            .tokens
            .extend((0..REVOKED_TOKENS_MAX).map(|number| (number.to_string(), future)));

        let new = Revocations::of_token("new".to_owned(), WallMs(1));
        assert!(known.merge_at(&new, WallMs(1)));
        assert_eq!(known.tokens.len(), REVOKED_TOKENS_MAX);
    }

    #[test]
    fn oversized_key_is_ignored() {
        let oversized = Revocations::of_person("a".repeat(PEOPLE.key_bytes + 1), WallMs(1));
        assert!(!Revocations::default().merge(&oversized));
    }
}
