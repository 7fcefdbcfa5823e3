//! The keys of the messages that a receiver has accepted (docs/design/delivery.md), or that were set aside
//! (docs/design/delivery.md).
//!
//! A portable cursor advances only at the end of a backlog, so a successor reads the backlog again. It sends no request
//! for the messages whose keys its predecessor has passed on.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use parking_lot::Mutex;
use vatra_protocol::{ChangeId, RecordId, Sha256};

/// Maximum number of keys that a node remembers for one sink.
const REMEMBERED_MAX: usize = 65_536;
/// Maximum number of keys that it passes on at once.
const SHARED_MAX: usize = 256;

/// A hash that identifies a message on every node. It is cryptographic, because a collision suppresses a message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Key([u8; 8]);

/// The keys of the newest 65,536 messages of one sink that had the same outcome. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct MessageKeys(Arc<Mutex<Keys>>);

#[derive(Debug, Default)]
struct Keys {
    all: HashSet<Key>,
    oldest_first: VecDeque<Key>,
}

impl Key {
    pub(crate) fn of(identity: &str) -> Key {
        let hash = Sha256::digest(identity);
        Key(std::array::from_fn(|index| hash[index]))
    }

    pub(crate) fn of_change(change: ChangeId) -> Key {
        Key::of(&change.to_string())
    }

    fn of_reversal(record: RecordId, number: u32) -> Key {
        Key::of(&format!("{record} reversal {number}"))
    }

    /// Returns the key of the copy of this message that goes to `mailbox`.
    pub(crate) fn for_mailbox(self, mailbox: &str) -> Key {
        Key::of(&format!("{self} {mailbox}"))
    }
}

/// Returns `keys` in Base64.
pub(crate) fn encode(keys: impl Iterator<Item = Key>) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(Vec::from_iter(keys.flat_map(|key| key.0)))
}

/// Returns the keys that were [encoded](encode) as `text`, or none if that is invalid.
pub(crate) fn decode(text: &str) -> Vec<Key> {
    let bytes = BASE64_URL_SAFE_NO_PAD.decode(text).unwrap_or_default();
    let (keys, _) = bytes.as_chunks();
    keys.iter().map(|key| Key(*key)).collect()
}

impl std::fmt::Display for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl MessageKeys {
    /// Returns the newest keys in Base64, as far as they fit into `bytes_max` bytes, and at most 256.
    #[must_use]
    pub fn encode(&self, bytes_max: usize) -> String {
        let count = SHARED_MAX.min(bytes_max / 4 * 3 / size_of::<Key>());
        let keys = &self.0.lock().oldest_first;
        let newest = keys.range(keys.len().saturating_sub(count)..);
        encode(newest.copied())
    }

    /// Adds the keys that another node has [encoded](Self::encode). Invalid text adds none, which only repeats messages.
    pub fn merge(&self, encoded: &str) {
        for key in decode(encoded) {
            self.insert(key);
        }
    }

    /// Returns how often the receiver was told that `record` is retracted, or that it is back. Each time has its own key,
    /// so that merged sets still give the latest state.
    pub(crate) fn reversal_count(&self, record: RecordId) -> u32 {
        let mut count = 0;
        while self.contains(Key::of_reversal(record, count)) {
            count += 1;
        }
        count
    }

    /// Returns whether the last message about `record` may have been a retraction.
    pub(crate) fn is_retracted(&self, record: RecordId) -> bool {
        !self.reversal_count(record).is_multiple_of(2)
    }

    pub(crate) fn set_retracted(&self, record: RecordId, is_retracted: bool) {
        while self.is_retracted(record) != is_retracted {
            self.insert(Key::of_reversal(record, self.reversal_count(record)));
        }
    }

    pub(crate) fn contains(&self, key: Key) -> bool {
        self.0.lock().all.contains(&key)
    }

    /// Removes a key. This is cheap only if it was added recently.
    pub(crate) fn remove(&self, key: Key) {
        let mut keys = self.0.lock();
        if keys.all.remove(&key)
            && let Some(index) = keys.oldest_first.iter().rposition(|it| *it == key)
        {
            keys.oldest_first.remove(index);
        }
    }

    /// Adds `key`, and returns whether it is new.
    pub(crate) fn insert(&self, key: Key) -> bool {
        let mut keys = self.0.lock();
        let is_new = keys.all.insert(key);
        if is_new {
            keys.oldest_first.push_back(key);
        }

        if keys.all.len() > REMEMBERED_MAX
            && let Some(oldest) = keys.oldest_first.pop_front()
        {
            keys.all.remove(&oldest);
        }
        is_new
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_newest_keys_are_remembered_and_passed_on() {
        let key = |number: usize| Key((number as u64).to_be_bytes());
        let accepted = MessageKeys::default();
        for number in 0..=REMEMBERED_MAX {
            accepted.insert(key(number));
        }
        assert!(!accepted.contains(key(0)) && accepted.contains(key(1)));

        for (bytes_max, count) in [(usize::MAX, SHARED_MAX), (100, 9)] {
            let encoded = accepted.encode(bytes_max);
            assert!(encoded.len() <= bytes_max);

            let successor = MessageKeys::default();
            successor.merge(&encoded);
            assert!(successor.contains(key(REMEMBERED_MAX + 1 - count)));
            assert!(!successor.contains(key(REMEMBERED_MAX - count)));
        }
    }
}
