//! Who writes which log, for everyone who reads: replaced as a whole when a log is added.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, PoisonError, RwLock};

use vatra_model::certificate::SignedCertificate;
use vatra_model::charter::{Charter, LogEnd};
use vatra_model::erasure::{ChangeRef, ErasureLedger};
use vatra_model::wire::LogDescriptor;
use vatra_model::{AudienceId, LogId, MemberCode, NodeKey, RecordId, codec};
use vatra_replica::{CheckedFork, LogRow};
use vatra_seal::SealedLog;
use vatra_store::Snapshot;

use crate::error::Result;

/// The writer of a log.
#[derive(Clone, Debug)]
pub struct OriginInfo {
    /// Whose node it is.
    pub member: MemberCode,
    /// Its key.
    pub node: NodeKey,
    /// The log as others are told of it.
    pub descriptor: LogDescriptor,
    key: OnceLock<Arc<SealedLog>>,
}

impl OriginInfo {
    /// Whether the log is for an audience.
    #[must_use]
    pub fn is_sealed(&self) -> bool {
        self.descriptor.audience != AudienceId::FEDERATION
    }

    /// Whether the log is sealed and this node lacks its key.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.is_sealed() && self.key().is_none()
    }

    /// The key of a sealed log that this node reads.
    #[must_use]
    pub fn key(&self) -> Option<&Arc<SealedLog>> {
        self.key.get()
    }

    pub(crate) fn set_key(&self, key: SealedLog) {
        self.key.get_or_init(|| Arc::new(key));
    }
}

/// All logs of the store.
#[derive(Default)]
pub struct Origins {
    logs: RwLock<Arc<BTreeMap<LogId, Arc<OriginInfo>>>>,
    /// Where logs are forked.
    forks: RwLock<Arc<BTreeMap<LogId, u64>>>,
    /// The charter in force, if it revokes any key.
    revoking_charter: RwLock<Option<Arc<Charter>>>,
    /// The sealed logs of strays, by the names under which these are stored.
    sealed_strays: RwLock<BTreeMap<LogId, LogId>>,
    erasure_ledger: RwLock<ErasureLedger>,
}

impl Origins {
    /// The logs of a store; sealed ones are closed.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn load(snapshot: &Snapshot) -> Result<Origins> {
        let mut rows: BTreeMap<LogId, LogRow> = BTreeMap::new();
        for (log, row) in snapshot.log_rows()?.rows {
            rows.insert(log, codec::decode(&row, "a log row")?);
        }
        let origins = Origins::default();
        origins.add(&rows);
        Ok(origins)
    }

    /// What is erased and pruned, as of the last commit.
    pub fn erasure_ledger(&self) -> ErasureLedger {
        self.erasure_ledger.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn replace_erasure_ledger(&self, ledger: ErasureLedger) -> ErasureLedger {
        std::mem::replace(&mut self.erasure_ledger.write().unwrap_or_else(PoisonError::into_inner), ledger)
    }

    /// Masks the record of a sealed change for a statement, or unmasks it: from its id a relay could guess what it was about.
    pub fn masked_record(&self, change: &ChangeRef, mut record: RecordId) -> RecordId {
        if let Some(key) = self.key_of(&change.log) {
            record
                .0
                .iter_mut()
                .zip(key.mask(&[&b"erased"[..], &change.id.0].concat()))
                .for_each(|(byte, mask)| *byte ^= mask);
        }
        record
    }

    /// All sealed logs.
    pub fn sealed(&self) -> Vec<(LogId, Arc<OriginInfo>)> {
        self.all().iter().filter(|(_, origin)| origin.is_sealed()).map(|(log, origin)| (*log, origin.clone())).collect()
    }

    /// The key for entries that are stored under a name, if they are sealed and this node reads them.
    pub fn key_of(&self, stored: &LogId) -> Option<Arc<SealedLog>> {
        let of_stray = || self.get(self.sealed_strays.read().unwrap_or_else(PoisonError::into_inner).get(stored)?);
        self.get(stored).or_else(of_stray)?.key().cloned()
    }

    pub(crate) fn add_sealed_stray(&self, stored: LogId, log: LogId) {
        self.sealed_strays.write().unwrap_or_else(PoisonError::into_inner).insert(stored, log);
    }

    /// Adds logs; their certificates were checked before they were stored.
    pub fn add<'r>(&self, rows: impl IntoIterator<Item = (&'r LogId, &'r LogRow)>) {
        let known = self.all();
        let mut added = BTreeMap::new();
        for (log, row) in rows {
            if known.contains_key(log) {
                continue;
            }
            let Ok(signed) = SignedCertificate::decode(&row.descriptor.certificate) else { continue };
            let certificate = signed.certificate();
            let info = OriginInfo {
                member: certificate.member,
                node: certificate.key,
                descriptor: row.descriptor.clone(),
                key: OnceLock::new(),
            };
            added.insert(*log, Arc::new(info));
        }
        if !added.is_empty() {
            let mut all = (*known).clone();
            all.extend(added);
            *self.logs.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(all);
        }
    }

    /// Notes where logs are forked; of several places of one log the lowest counts.
    pub fn set_forks<'f>(&self, forks: impl IntoIterator<Item = &'f CheckedFork>) {
        let mut forks = forks.into_iter().peekable();
        if forks.peek().is_none() {
            return;
        }
        let mut all = (*self.forks()).clone();
        for fork in forks {
            let fork_seq = all.entry(fork.log).or_insert(fork.seq);
            *fork_seq = (*fork_seq).min(fork.seq);
        }
        *self.forks.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(all);
    }

    /// Where logs are forked.
    pub fn forks(&self) -> Arc<BTreeMap<LogId, u64>> {
        self.forks.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// A charter is in force: what it revokes ends the logs of these keys.
    pub fn apply_charter(&self, charter: &Charter) {
        if charter.has_revocations() {
            *self.revoking_charter.write().unwrap_or_else(PoisonError::into_inner) = Some(Arc::new(charter.clone()));
        }
    }

    /// Whether any log may be ended by a revocation.
    pub fn has_revocations(&self) -> bool {
        self.revoking_charter.read().unwrap_or_else(PoisonError::into_inner).is_some()
    }

    /// Where a revocation ends a log, if its key is revoked.
    pub fn end_of(&self, log: &LogId) -> Option<LogEnd> {
        let charter = self.revoking_charter.read().unwrap_or_else(PoisonError::into_inner).clone()?;
        let writer = self.get(log)?;
        charter.log_end(writer.member, &writer.node, log)
    }

    /// All logs of revoked keys, and where they end.
    pub fn revoked_logs(&self) -> Vec<(LogId, LogEnd)> {
        if !self.has_revocations() {
            return Vec::new();
        }
        self.all().keys().filter_map(|log| Some((*log, self.end_of(log)?))).collect()
    }

    /// The writer of a log, if the log is known.
    pub fn get(&self, log: &LogId) -> Option<Arc<OriginInfo>> {
        self.all().get(log).cloned()
    }

    /// A log as others are told of it.
    pub fn descriptor(&self, log: &LogId) -> Option<LogDescriptor> {
        self.get(log).map(|info| info.descriptor.clone())
    }

    pub(crate) fn all(&self) -> Arc<BTreeMap<LogId, Arc<OriginInfo>>> {
        self.logs.read().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
