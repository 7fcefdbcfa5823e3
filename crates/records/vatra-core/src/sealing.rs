//! Sealed writes: selects the keys that a change is encrypted to.

use std::collections::BTreeMap;
use std::sync::Arc;

use vatra_projection::ProjectionError;
use vatra_protocol::charter::Charter;
use vatra_protocol::{Audience, FieldError, MemberCode};
use vatra_schema::Change;
use vatra_seal::{Readers, SealingKeys};

use crate::local::LocalError;
use crate::{NodeCore, error_chain};

/// Number of audiences at which the cache of recipient keys is cleared.
const CACHED_AUDIENCES_MAX: usize = 1024;

/// The keys and settings with which a node seals and decrypts entries.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SealingConfig {
    /// The member's sealing keys. Empty on a relay-only node.
    pub keys: SealingKeys,
    /// Members for which no content key is wrapped, because their sealing key may be compromised.
    pub hold: Vec<MemberCode>,
}

/// Cache of the recipient keys of each audience, because validating a key costs more than sealing an alert. An entry is
/// replaced when the charter lists different keys.
#[derive(Default)]
pub(crate) struct ReadersCache {
    hold: Vec<MemberCode>,
    cache: BTreeMap<Audience, (CharterKeys, Arc<Readers>)>,
}

type CharterKeys = Vec<Option<[u8; 32]>>;

impl ReadersCache {
    pub(crate) fn get(&mut self, audience: &Audience, charter: &Charter) -> Arc<Readers> {
        let keys: CharterKeys = audience
            .members()
            .iter()
            .map(|member| charter.sealing_key(*member))
            .collect();
        if let Some((_, readers)) = self
            .cache
            .get(audience)
            .filter(|(cached_keys, _)| *cached_keys == keys)
        {
            return readers.clone();
        }

        if self.cache.len() >= CACHED_AUDIENCES_MAX {
            self.cache.clear();
        }

        let readers = Arc::new(Readers::from_charter(audience, charter, &self.hold));
        self.cache.insert(audience.clone(), (keys, readers.clone()));
        readers
    }
}

impl NodeCore {
    /// Replaces the sealing keys and settings. Returns whether previously stored records have become readable again.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn set_sealing(&mut self, sealing: SealingConfig) -> Result<bool, ProjectionError> {
        let has_reopened = self.install_sealing(sealing)?;
        if has_reopened {
            self.restore_content_keys();
        }

        Ok(has_reopened)
    }

    /// Does the work of [`NodeCore::set_sealing`], except for restoring the content keys.
    pub(crate) fn install_sealing(
        &mut self,
        sealing: SealingConfig,
    ) -> Result<bool, ProjectionError> {
        if sealing.hold != self.calls.readers.hold || sealing.keys != *self.projector.keys() {
            self.backlog.standing_keys.restart();
        }

        self.calls.readers = ReadersCache {
            hold: sealing.hold,
            cache: BTreeMap::new(),
        };

        let has_reopened = self.projector.set_keys(sealing.keys)?;
        if has_reopened {
            // Apply the revocations that took effect while the key was unavailable.
            self.projector.apply_charter(
                self.replica.trust().charter(),
                &self.projector.views.reader.snapshot()?,
            )?;
        }

        Ok(has_reopened)
    }

    /// Gives the replica the content keys that earlier processes announced in its current log.
    ///
    /// The replica selects a key by the readers of each write, so a change of the charter or of `sealing.hold` while the
    /// node was stopped has the same effect as at any other time.
    pub(crate) fn restore_content_keys(&mut self) {
        let log = self.replica.own_log();
        let Some(origin) = self.views().origins.get(&log) else {
            return;
        };

        // A node that the charter does not admit seals nothing.
        let Ok(checked) = self.replica.trust().check_log(origin.descriptor.clone()) else {
            return;
        };
        let restore = |key| self.replica.restore_content_key(key);

        // New keys cost only bandwidth, so a failure must not prevent startup.
        if let Err(error) = self
            .projector
            .for_each_reusable_key(log, &checked.public, restore)
        {
            tracing::warn!(
                error = error_chain(&error),
                "failed to load content keys; new ones will be announced"
            );
        }
    }

    /// Returns the recipients to which `change` must be sealed, or `None` if it is for the whole federation.
    pub(crate) fn readers_of(
        &mut self,
        change: &Change,
    ) -> Result<Option<Arc<Readers>>, LocalError> {
        let Some(audience) = change.audience() else {
            return Ok(None);
        };

        let readers = self
            .calls
            .readers
            .get(audience, self.replica.trust().charter());
        self.check_readers(&readers, matches!(change, Change::Create(_)))?;
        Ok(Some(readers))
    }

    /// Checks that this node can write for `readers`. If a new record names other current members, at least one of them
    /// must be able to decrypt it.
    pub fn check_readers(&self, readers: &Readers, is_new: bool) -> Result<(), LocalError> {
        if readers
            .key_of(self.me.member)
            .is_none_or(|key| !self.projector.keys().contains(key))
        {
            return Err(LocalError::NoSealingKey);
        }

        let members = readers.audience().members();
        let keys = members.iter().filter_map(|member| readers.key_of(*member));
        let has_only_own_key = keys.count() == 1;

        // An alarm whose other readers have all left must still reach our own desk.
        let epoch = self.replica.trust().charter().current();
        let listed = members.iter().filter(|it| epoch.member(**it).is_some());
        if is_new && listed.count() > 1 && has_only_own_key {
            let problem = "includes no other member that can decrypt the record: they are listed in sealing.hold, or their \
                 sealing keys are unusable";
            return Err(LocalError::Invalid(FieldError::new(
                "audience",
                problem,
                "contact them by telephone, or choose other members",
            )));
        }

        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use vatra_projection::testing::{LT, UA, founding_charter, member, sign_by_both};

    use super::*;

    /// Returns a charter in which the sealing key of LT is derived from `seed`.
    fn charter(seed: u8) -> Charter {
        let mut epoch = founding_charter().current().clone();
        epoch.members[0].sealing = vatra_seal::public_key(&[seed; 32]);
        epoch.members[1].sealing = vatra_seal::public_key(&[0; 32]);
        Charter::from_first_epoch(sign_by_both(epoch)).unwrap()
    }

    fn both() -> Audience {
        vec![member(LT), member(UA)].try_into().unwrap()
    }

    #[test]
    fn readers_follow_a_change_of_sealing_key() {
        let mut cache = ReadersCache::default();
        let before = cache.get(&both(), &charter(1));
        let after = cache.get(&both(), &charter(2));

        assert_ne!(before, after);
        assert_eq!(
            after.key_of(member(LT)).copied(),
            charter(2).sealing_key(member(LT))
        );
    }

    #[test]
    fn member_on_hold_gets_no_key() {
        let mut cache = ReadersCache {
            hold: vec![member(LT)],
            ..ReadersCache::default()
        };
        let readers = cache.get(&both(), &charter(1));

        assert_eq!(readers.without_key(&charter(1)), [member(LT)]);
    }
}
