//! The content keys that this node has unwrapped.
//!
//! Each key has an index row, encrypted under the sealing key that unwrapped it. A bounded cache holds the keys in use,
//! and any other key is loaded from its row on demand.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use vatra_protocol::{Audience, KeyId, MemberCode};
use vatra_seal::{ContentKey, SealingKeys};
use vatra_store::{ReadError, Reader};

/// Key prefix of the rows of content keys. The key ID follows.
pub(crate) const PREFIX: &[u8] = b"key/";
/// Maximum number of cached keys. Each takes 1 to 4 KiB.
const CACHED_MAX: usize = if cfg!(test) { 2 } else { 2048 };

/// The availability of a content key on this node.
pub(crate) enum KeyState {
    Open(Arc<ContentKey>),
    /// The key was unwrapped earlier, but its sealing key has been removed or its row is corrupt.
    Locked,
    /// The announcement has not arrived, has not been tried yet, or is for other members.
    Unknown,
}

/// Access to the content keys of a store. It has no keys until [`KeyRing::unlock`] is called.
#[derive(Default)]
pub struct KeyRing(RwLock<State>);

#[derive(Default)]
struct State {
    reader: Option<Reader>,
    sealing_keys: SealingKeys,
    cached: BTreeMap<KeyId, Arc<ContentKey>>,
    /// Keys whose rows are in the commit that is being prepared.
    staged: BTreeMap<KeyId, Arc<ContentKey>>,
    own_audiences: BTreeSet<Audience>,
}

/// Returns the index key of the row of a content key.
pub(crate) fn row_key(id: KeyId) -> Vec<u8> {
    [PREFIX, &id.0].concat()
}

/// Decrypts the row of a content key that this member announced. Returns `None` for another member's key, and if `keys`
/// cannot decrypt the row.
pub(crate) fn load_own(keys: &SealingKeys, row: &[u8]) -> Option<ContentKey> {
    let saved = row.strip_prefix(&[u8::from(true)])?;
    ContentKey::load(keys, saved)
}

impl KeyRing {
    /// Makes the content keys in the store that `keys` unwrapped available. Returns whether any of `keys` is new.
    pub fn unlock(&self, reader: &Reader, keys: &SealingKeys) -> bool {
        let mut state = self.write();
        state.reader = Some(reader.clone());
        state.sealing_keys.merge(keys)
    }

    /// Returns every sealing key that has been in use since startup, and so may have decrypted a record.
    pub fn sealing_keys(&self) -> SealingKeys {
        self.read().sealing_keys.clone()
    }

    /// Returns a content key, or `None` if this node does not have it or cannot read its row.
    pub fn get(&self, id: KeyId) -> Option<Arc<ContentKey>> {
        match self.state_of(id) {
            Ok(KeyState::Open(key)) => Some(key),
            _ => None,
        }
    }

    /// Returns the audiences of this member's own keys, among the keys that have been used since startup.
    ///
    /// Listing a sealed record uses its key, so the result covers every listed record that this member created.
    pub fn own_audiences(&self) -> BTreeSet<Audience> {
        self.read().own_audiences.clone()
    }

    pub(crate) fn state_of(&self, id: KeyId) -> Result<KeyState, ReadError> {
        let state = self.read();
        if let Some(key) = state.cached.get(&id).or(state.staged.get(&id)) {
            return Ok(KeyState::Open(key.clone()));
        }
        let Some(reader) = state.reader.clone() else {
            return Ok(KeyState::Unknown);
        };

        drop(state);
        let row = match reader.snapshot()?.index(&row_key(id)) {
            Ok(Some(row)) => row,
            Ok(None) => return Ok(KeyState::Unknown),
            Err(ReadError::Corrupt(_)) => return Ok(KeyState::Locked),
            Err(error) => return Err(error),
        };
        let Some((is_own, saved)) = row.split_first() else {
            return Ok(KeyState::Locked);
        };

        let mut state = self.write();
        let Some(key) = ContentKey::load(&state.sealing_keys, saved).map(Arc::new) else {
            return Ok(KeyState::Locked);
        };

        if state.cached.len() >= CACHED_MAX {
            // IDs are pseudo-random, so evicting the next one is random eviction.
            let evicted = state
                .cached
                .range(id..)
                .chain(&state.cached)
                .map(|(id, _)| *id)
                .next();
            if let Some(evicted) = evicted {
                state.cached.remove(&evicted);
            }
        }

        if *is_own == 1 {
            state.own_audiences.insert(key.readers().audience().clone());
        }
        state.cached.insert(id, key.clone());
        Ok(KeyState::Open(key))
    }

    /// Makes a key that `writer` announced available to the commit that is being prepared, and returns its row.
    pub(crate) fn stage(&self, key: ContentKey, writer: MemberCode) -> Option<Vec<u8>> {
        let mut state = self.write();
        let is_own = key
            .readers()
            .key_of(writer)
            .is_some_and(|public| state.sealing_keys.contains(public));
        let row = [vec![u8::from(is_own)], key.save(&state.sealing_keys)?].concat();

        if is_own {
            state.own_audiences.insert(key.readers().audience().clone());
        }
        state.staged.insert(key.reference().id, Arc::new(key));
        Some(row)
    }

    /// Drops the staged keys. If their commit succeeded, they are loaded from their rows from now on.
    pub(crate) fn clear_staged(&self) {
        self.write().staged.clear();
    }

    /// Drops the cached keys. Required after rows have been deleted.
    pub(crate) fn clear_cache(&self) {
        self.write().cached.clear();
    }

    fn read(&self) -> RwLockReadGuard<'_, State> {
        self.0.read()
    }

    fn write(&self) -> RwLockWriteGuard<'_, State> {
        self.0.write()
    }
}

impl fmt::Debug for KeyRing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KeyRing")
    }
}

#[cfg(test)]
mod tests {
    use vatra_protocol::{LogId, Seq};
    use vatra_seal::{Readers, public_key};
    use vatra_store::{Commit, MemoryDisk, Store};

    use super::*;

    #[test]
    fn evicted_keys_are_loaded_from_their_rows() {
        let mut store = Store::open_memory(&MemoryDisk::new()).unwrap();
        let ring = KeyRing::default();
        ring.unlock(&store.reader(), &SealingKeys::new([&[1; 32]]));
        let member: MemberCode = "UA".parse().unwrap();
        let readers = Readers::with_keys(&vec![member].try_into().unwrap(), |_| {
            Some(public_key(&[1; 32]))
        });
        let mut commit = Commit::default();
        let mut ids = Vec::new();
        for seq in 1..=3 * CACHED_MAX as u64 {
            let key = ContentKey::derive(&[2; 32], LogId([3; 16]), Seq(seq), readers.clone());
            let id = key.reference().id;
            commit.index.push((row_key(id), ring.stage(key, member)));
            ids.push(id);
        }

        ring.clear_staged();
        assert!(
            ring.get(ids[0]).is_none(),
            "a key must not outlive a failed commit"
        );

        store.commit(&commit).unwrap();
        assert!(
            ids.iter()
                .chain(&ids)
                .all(|id| ring.get(*id).is_some_and(|key| key.reference().id == *id))
        );
        assert_eq!(ring.read().cached.len(), CACHED_MAX);

        let mut row = commit.index[0].1.clone().unwrap();
        assert!(load_own(&SealingKeys::new([&[1; 32]]), &row).is_some());
        assert!(load_own(&SealingKeys::new([&[4; 32]]), &row).is_none());
        row[40] ^= 1;
        assert!(load_own(&SealingKeys::new([&[1; 32]]), &row).is_none());

        let restarted = KeyRing::default();
        restarted.unlock(&store.reader(), &SealingKeys::new([&[4; 32]]));
        assert!(matches!(restarted.state_of(ids[0]), Ok(KeyState::Locked)));
    }
}
