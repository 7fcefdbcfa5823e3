//! The API credentials that a site has revoked: two bounded, grow-only maps (ADR 0110).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use vatra_protocol::WallMs;

/// Maximum number of people that a node revokes for its site. Concurrent revocations may double it.
pub const REVOKED_PEOPLE_MAX: usize = 1024;
/// Maximum number of revoked tokens that a site remembers. Beyond it, the oldest revocation is dropped.
pub const REVOKED_TOKENS_MAX: usize = 2048;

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
        let has_new_people = merge_times(&mut self.people, &other.people, 2 * REVOKED_PEOPLE_MAX);
        let has_new_tokens = merge_times(&mut self.tokens, &other.tokens, REVOKED_TOKENS_MAX);
        has_new_people || has_new_tokens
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

/// Keeps the later time of each key, and the `count_max` latest keys. Returns whether `known` has changed.
fn merge_times(
    known: &mut BTreeMap<String, WallMs>,
    other: &BTreeMap<String, WallMs>,
    count_max: usize,
) -> bool {
    let mut has_changed = false;
    for (key, at) in other {
        if known.get(key) >= Some(at) {
            continue;
        }

        known.insert(key.clone(), *at);
        if known.len() > count_max
            && let Some((oldest, _)) = known.iter().min_by_key(|(_, at)| **at)
        {
            known.remove(&oldest.clone());
        }

        // A key that was dropped at once is no change. Otherwise, every repetition of it would cause a save.
        has_changed |= known.contains_key(key);
    }

    has_changed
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
}
