//! The content keys with which this node seals its entries.

use std::collections::BTreeMap;
use std::sync::Arc;

use vatra_protocol::pack::Packer;
use vatra_protocol::{LogId, Seq};
use vatra_seal::{ContentKey, Readers};

use crate::Workers;

/// Maximum number of content keys kept for writing. Readers whose key was evicted get a new one.
const KEYS_MAX: usize = if cfg!(test) { 4 } else { 1024 };

/// The keys that this node has announced in its current log, by audience and reader keys.
pub(crate) struct Sealer {
    /// The source of new keys. It is never stored, so that a node that was rolled back derives other keys.
    seed: [u8; 32],
    keys: BTreeMap<Readers, Arc<ContentKey>>,
    /// The threads that compress and encrypt large batches of changes.
    pub(crate) workers: Workers,
    /// One compressor per thread. They are large, so they are allocated on demand.
    packers: Vec<Packer>,
}

impl Sealer {
    pub(crate) fn new(seed: [u8; 32]) -> Sealer {
        Sealer {
            seed,
            keys: BTreeMap::new(),
            workers: Workers::default(),
            packers: Vec::new(),
        }
    }

    pub(crate) fn key_for(&self, readers: &Readers) -> Option<Arc<ContentKey>> {
        self.keys.get(readers).cloned()
    }

    /// Creates a key for `readers`, evicting the oldest if necessary. The caller must announce it at `seq` of `log`.
    pub(crate) fn create_key(
        &mut self,
        log: LogId,
        seq: Seq,
        readers: &Readers,
    ) -> Arc<ContentKey> {
        let key = Arc::new(ContentKey::derive(&self.seed, log, seq, readers.clone()));
        self.insert(key.clone());
        key
    }

    /// Adds a key that an earlier process announced in the current log, unless its readers have a later one.
    pub(crate) fn restore_key(&mut self, key: ContentKey) {
        let announced = key.reference().announced;
        let known = self.keys.get(key.readers());
        if known.is_none_or(|known| known.reference().announced < announced) {
            self.insert(Arc::new(key));
        }
    }

    fn insert(&mut self, key: Arc<ContentKey>) {
        self.keys.insert(key.readers().clone(), key);

        if self.keys.len() > KEYS_MAX {
            let oldest = self
                .keys
                .values()
                .map(|key| key.reference().announced)
                .min();
            self.keys
                .retain(|_, key| Some(key.reference().announced) != oldest);
        }
    }

    /// Compresses and encrypts each change in place, with its key.
    pub(crate) fn seal(&mut self, mut changes: Vec<(&ContentKey, &mut Vec<u8>)>) {
        if changes.is_empty() {
            return;
        }

        let workers = self.workers.for_changes(changes.len());
        self.packers
            .resize_with(self.packers.len().max(workers.count()), Packer::new);

        let share = changes.len().div_ceil(workers.count());
        workers.map(
            changes.chunks_mut(share).zip(&mut self.packers).collect(),
            |(changes, packer)| {
                for (key, change) in changes.iter_mut() {
                    **change = key.seal(packer, change);
                }
            },
        );
    }

    /// Drops all keys. Required whenever their announcements may no longer be in this node's current log.
    pub(crate) fn clear(&mut self) {
        self.keys.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn readers(number: u64) -> Readers {
        let audience = vec![format!("M{number}").parse().unwrap()]
            .try_into()
            .unwrap();
        Readers::with_keys(&audience, |_| None)
    }

    #[test]
    fn newest_keys_are_restored_in_any_order() {
        let mut sealer = Sealer::new([1; 32]);
        for (seq, number) in [
            (7, 1),
            (5, 5),
            (1, 1),
            (3, 3),
            (6, 6),
            (4, 4),
            (2, 2),
            (8, 5),
        ] {
            let key = ContentKey::derive(&[2; 32], LogId([1; 16]), Seq(seq), readers(number));
            sealer.restore_key(key);
        }

        let kept = sealer.keys.values().map(|key| key.reference().announced.0);
        assert_eq!(Vec::from_iter(kept), [7, 4, 8, 6]);
    }

    #[test]
    fn oldest_key_is_evicted_at_limit() {
        let mut sealer = Sealer::new([1; 32]);
        for number in 1..=6 {
            sealer.create_key(LogId([1; 16]), Seq(number), &readers(number));
        }
        assert_eq!(
            Vec::from_iter((1..=6).filter(|number| sealer.key_for(&readers(*number)).is_some())),
            [3, 4, 5, 6]
        );
    }
}
