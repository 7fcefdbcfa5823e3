//! The position of a source, in a bounded size.
//!
//! Publishers add entries to an index out of order: a MISP event has the time of its last edit, not of its publication.
//! The time of the newest entry is therefore not a safe cursor. Instead, the cursor lists the newest imported entries
//! individually, and has a low-water mark for all older ones.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use vatra_model::WallMs;

/// Number of imported entries that are listed individually.
const SEEN_MAX: usize = 200;
/// Maximum number of entries that wait for another attempt.
const RETRIES_MAX: usize = 16;
/// Time of an entry for which the index gives none. The low-water mark never passes it.
pub(crate) const UNDATED: u64 = u64::MAX;

/// Identifies one version of an index entry by its time in milliseconds and a fingerprint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Key(pub(crate) u64, pub(crate) u64);

/// Returns a 40-bit hash of `text`.
pub(crate) fn fingerprint(text: &str) -> u64 {
    Sha256::digest(text)[..5]
        .iter()
        .fold(0, |hash, byte| (hash << 8) | u64::from(*byte))
}

/// The condition of a conditional request (RFC 9110, section 8.8).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Validator {
    Etag(String),
    Modified(String),
}

/// What has been imported from a source. The default is the start of the source.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Cursor {
    /// Validators of the indexes that were imported completely, by the fingerprint of their URL.
    pub(crate) validators: BTreeMap<u64, Validator>,
    /// For TAXII, the server's time of the last imported object. For KEV, the date of the newest entry.
    pub(crate) added_after: Option<String>,
    /// The low-water mark. Every entry up to it is imported or is in `retries`.
    floor: Option<Key>,
    /// Fingerprints of the imported entries above `floor`.
    seen: BTreeSet<u64>,
    /// Entries that could not be read, least recently tried first, each with its number of permanent errors.
    retries: Vec<(Key, u8)>,
}

impl Cursor {
    /// Parses the result of [`Cursor::encode`]. Any other text gives the start of the source.
    #[must_use]
    pub fn decode(text: &str) -> Cursor {
        serde_json::from_str(text).unwrap_or_default()
    }

    /// Serialises the cursor in at most `bytes_max` bytes, which must be 4,000 or more. Validators are omitted if they
    /// do not fit, which only makes the next request unconditional.
    #[must_use]
    pub fn encode(&self, bytes_max: usize) -> String {
        let text = serde_json::json!(self).to_string();
        if text.len() <= bytes_max {
            return text;
        }
        serde_json::json!(Cursor {
            validators: BTreeMap::new(),
            ..self.clone()
        })
        .to_string()
    }

    /// Returns the time before which no entry is needed.
    pub(crate) fn earliest(&self) -> Option<WallMs> {
        self.floor
            .map(|floor| WallMs(self.retries().fold(floor, Key::min).0))
    }

    /// Returns whether an entry has never been tried.
    pub(crate) fn is_new(&self, key: Key) -> bool {
        Some(key) > self.floor
            && !self.seen.contains(&key.1)
            && self.retries().all(|retry| retry != key)
    }

    pub(crate) fn retries(&self) -> impl Iterator<Item = Key> {
        self.retries.iter().map(|(key, _)| *key)
    }

    /// Records that an entry needs no further attempt.
    pub(crate) fn complete(&mut self, key: Key) {
        self.retries.retain(|(retry, _)| *retry != key);
        self.seen.insert(key.1);
    }

    /// Schedules another attempt for an entry, and returns its number of permanent errors. Returns `None` if too many
    /// entries are waiting. The entry then remains new.
    pub(crate) fn defer(&mut self, key: Key, is_permanent: bool) -> Option<u8> {
        let earlier_errors = match self.retries.iter().position(|(retry, _)| *retry == key) {
            Some(index) => self.retries.remove(index).1,
            None => 0,
        };
        if self.retries.len() >= RETRIES_MAX {
            return None;
        }

        let errors = earlier_errors.saturating_add(is_permanent.into());
        self.retries.push((key, errors));
        Some(errors)
    }

    /// Restores the size bound, given the sorted `keys` of the current index.
    ///
    /// The low-water mark passes neither a new entry nor the time `now`. Imported entries that it cannot cover and that
    /// do not fit into the list are forgotten, and so are imported again.
    pub(crate) fn compact(&mut self, keys: &[Key], now: WallMs) {
        self.retries
            .retain(|(key, _)| keys.binary_search(key).is_ok());

        let above = &keys[keys.partition_point(|key| Some(*key) <= self.floor)..];
        let first_new = above.iter().copied().find(|key| self.is_new(*key));
        let done = Vec::from_iter(
            above
                .iter()
                .copied()
                .filter(|key| self.seen.contains(&key.1)),
        );
        let (older, newest) = done.split_at(done.len().saturating_sub(SEEN_MAX));
        let passed = older
            .iter()
            .copied()
            .rfind(|key| key.0 <= now.0 && first_new.is_none_or(|new| *key < new));
        self.floor = passed.or(self.floor);
        self.seen = newest.iter().map(|key| key.1).collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: WallMs = WallMs(1_800_000_000_000);

    fn keys(times: impl Iterator<Item = u64>) -> Vec<Key> {
        let key = |(number, time): (usize, u64)| Key(time, fingerprint(&number.to_string()));
        BTreeSet::from_iter(times.enumerate().map(key))
            .into_iter()
            .collect()
    }

    fn imported(keys: &[Key]) -> Cursor {
        let mut cursor = Cursor::default();
        for key in keys {
            cursor.complete(*key);
        }
        cursor.compact(keys, NOW);
        Cursor::decode(&cursor.encode(4_000))
    }

    #[test]
    fn late_entry_is_new_and_imported_entries_are_not() {
        for index in [keys(0..1_000), keys(std::iter::repeat_n(899, 1_000))] {
            let cursor = imported(&index);
            assert!(index.iter().all(|key| !cursor.is_new(*key)));
            assert!(cursor.is_new(Key(900, 7)));
        }
    }

    #[test]
    fn future_and_undated_entries_hide_no_later_entry() {
        for time in [NOW.0 + 1_000_000, UNDATED] {
            assert!(imported(&keys(std::iter::repeat_n(time, 1_000))).is_new(Key(NOW.0, 7)));
        }
    }

    #[test]
    fn cursor_never_loses_entry_that_was_not_imported() {
        let index = keys(0..1_000);
        let mut cursor = Cursor::default();
        assert_eq!(cursor.defer(index[3], true), Some(1));

        for key in index.iter().filter(|key| ![3, 500].contains(&key.0)) {
            cursor.complete(*key);
        }

        cursor.compact(&index, NOW);
        assert!(cursor.is_new(index[500]) && !cursor.is_new(index[499]));
        assert_eq!(Vec::from_iter(cursor.retries()), vec![index[3]]);
        assert_eq!(cursor.earliest(), Some(WallMs(3)));
        assert_eq!(
            [false, true].map(|is_permanent| cursor.defer(index[3], is_permanent)),
            [Some(1), Some(2)]
        );
    }

    #[test]
    fn size_is_bounded() {
        let index = keys(NOW.0 - 5_000..NOW.0);
        let mut cursor = imported(&index);
        let deferred =
            (0..100).filter_map(|number| cursor.defer(Key(UNDATED, (1 << 40) - number), true));
        assert_eq!(deferred.count(), RETRIES_MAX);

        cursor
            .validators
            .insert(1, Validator::Etag("x".repeat(5_000)));
        assert!(cursor.encode(4_000).len() <= 4_000);
    }
}
