//! Key management and encryption for the sealed logs that this node writes in its current incarnation.

use std::collections::BTreeMap;
use std::sync::Arc;

use vatra_model::pack::Packer;
use vatra_model::{Audience, AudienceId, LogId, Realm};
use vatra_seal::{LogKey, Readers, SealedLog};

/// This node's sealed logs, one for each combination of audience and reader keys.
pub(crate) struct Sealer {
    seed: [u8; 32],
    key_count: u64,
    logs: BTreeMap<Readers, (AudienceId, Arc<SealedLog>)>,
    /// The compressor. It is large, so it is allocated on the first sealed change.
    packer: Option<Packer>,
}

impl Sealer {
    pub(crate) fn new(seed: [u8; 32]) -> Sealer {
        Sealer { seed, key_count: 0, logs: BTreeMap::new(), packer: None }
    }

    /// Encrypts `changes` in place with the log key for `readers`, deriving a new key if needed. `id_of` maps an
    /// audience ID to this node's log ID.
    pub(crate) fn seal(
        &mut self,
        readers: &Readers,
        changes: &mut [Vec<u8>],
        id_of: impl FnOnce(&AudienceId) -> LogId,
    ) -> (AudienceId, Arc<SealedLog>) {
        if !self.logs.contains_key(readers) {
            self.key_count += 1;
            let key = LogKey::derive(&self.seed, self.key_count);
            let realm = readers.audience().realm();
            let id = realm.log(id_of(&key.audience_id(readers)));
            self.resume(Arc::new(SealedLog::new(key, realm, id, readers.clone())));
        }
        let (audience, log) = self.logs[readers].clone();
        for change in changes {
            *change = log.seal(self.packer.get_or_insert_default(), change);
        }
        (audience, log)
    }

    pub(crate) fn resume(&mut self, log: Arc<SealedLog>) {
        self.logs.insert(log.readers().clone(), (log.audience_id(), log));
    }

    pub(crate) fn realm_of(&self, audience: AudienceId) -> Realm {
        self.logs
            .iter()
            .find(|(_, (id, _))| *id == audience)
            .map_or(Realm::OPS, |(readers, _)| readers.audience().realm())
    }

    pub(crate) fn has_log(&self, readers: &Readers) -> bool {
        self.logs.contains_key(readers)
    }

    pub(crate) fn audiences(&self) -> impl Iterator<Item = &Audience> {
        self.logs.keys().map(Readers::audience)
    }

    /// Drops all keys, because a new incarnation writes new logs with new keys.
    pub(crate) fn clear(&mut self) {
        self.logs.clear();
    }
}
