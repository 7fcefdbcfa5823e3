//! Registry of log origins, forks, revocations and erasures, shared by all readers.
//!
//! The log and fork maps are copy-on-write: an update replaces the whole map.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::RwLock;
use vatra_protocol::certificate::{NodeCertificate, SignedCertificate};
use vatra_protocol::charter::{Charter, LogEnd, Writer};
use vatra_protocol::erasure::{ChangeRef, DeletionProgress, ErasureLedger};
use vatra_protocol::wire::LogDescriptor;
use vatra_protocol::{LogId, MemberCode, NodeKey, RecordId, WallMs, codec};
use vatra_replica::branches::{LocalPins, LocalPinsByLog};
use vatra_replica::{CheckedFork, LogRow};
use vatra_store::{Snapshot, StreamRow};

use crate::error::Result;
use crate::key_ring::KeyRing;
use crate::quarantine::Quarantine;
use crate::strays;

/// The node that writes a log.
#[derive(Clone, Debug)]
pub struct OriginInfo {
    /// The member that owns the node.
    pub member: MemberCode,
    /// The node's public key.
    pub node: NodeKey,
    /// The descriptor that identifies the log to peers.
    pub descriptor: LogDescriptor,
    /// The certificate in the descriptor.
    pub certificate: NodeCertificate,
    pub(crate) keys: Arc<KeyRing>,
    /// The logs that entry 0 names, once it has been read.
    pub(crate) predecessors: std::sync::OnceLock<Arc<[(LogId, u64)]>>,
}

impl OriginInfo {
    /// Returns the writer, which determines the cutoffs that apply to the log.
    #[must_use]
    pub fn writer(&self) -> Writer {
        Writer {
            member: self.member,
            key: self.node,
            term: self.descriptor.incarnation.term(),
        }
    }
}

/// The origins of all logs in the store.
#[derive(Default)]
pub struct Origins {
    /// The content keys of sealed entries.
    pub keys: Arc<KeyRing>,
    logs: RwLock<Arc<BTreeMap<LogId, Arc<OriginInfo>>>>,
    /// The sequence number at which each forked log forks.
    forks: RwLock<Arc<BTreeMap<LogId, u64>>>,
    /// The current charter, if it contains any cutoff.
    revoking_charter: RwLock<Option<Arc<Charter>>>,
    /// What the hash chains have decided about the forks of ended logs.
    local_pins: RwLock<LocalPinsByLog>,
    /// The quarantine rules, if the store has ever had any.
    quarantine: RwLock<Option<Arc<Quarantine>>>,
    erasure_ledger: RwLock<ErasureLedger>,
    deletion_progress: RwLock<Arc<DeletionProgress>>,
}

impl Origins {
    /// Loads the logs of a store. Sealed entries are unreadable until [`KeyRing::unlock`] is called.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn load(snapshot: &Snapshot) -> Result<Origins> {
        let mut rows: BTreeMap<LogId, LogRow> = BTreeMap::new();
        for (log, row) in snapshot.log_rows()?.rows {
            rows.insert(log, codec::decode(&row, "a log row")?);
        }
        let origins = Origins::default();
        origins.add(&rows);
        origins.set_local_pins(strays::local_pins(snapshot));
        Ok(origins)
    }

    /// Returns the erased and pruned changes as of the last commit.
    pub fn erasure_ledger(&self) -> ErasureLedger {
        self.erasure_ledger.read().clone()
    }

    pub(crate) fn replace_erasure_ledger(&self, ledger: ErasureLedger) -> ErasureLedger {
        std::mem::replace(&mut self.erasure_ledger.write(), ledger)
    }

    /// Returns the progress of deletions and restorations as of the last commit.
    pub fn deletion_progress(&self) -> Arc<DeletionProgress> {
        self.deletion_progress.read().clone()
    }

    /// Replaces the progress of deletions and restorations. Call this once its row is durable.
    pub fn set_deletion_progress(&self, progress: DeletionProgress) {
        *self.deletion_progress.write() = Arc::new(progress);
    }

    /// Masks the record ID of a sealed change for use in a statement. Applying the mask again unmasks the ID.
    ///
    /// Without the mask, a relay could guess the record's subject from its ID.
    pub fn masked_record(&self, change: &ChangeRef, mut record: RecordId) -> RecordId {
        if let Some(key) = change.key.and_then(|id| self.keys.get(id)) {
            let mask = key.mask(&[&b"erased"[..], &change.id.0].concat());
            for (byte, mask) in record.0.iter_mut().zip(mask) {
                *byte ^= mask;
            }
        }
        record
    }

    /// Adds logs that are not yet known. Their certificates must have been verified already.
    pub fn add<'r>(&self, rows: impl IntoIterator<Item = (&'r LogId, &'r LogRow)>) {
        let known = self.all();
        let mut added = BTreeMap::new();
        for (log, row) in rows {
            if known.contains_key(log) {
                continue;
            }
            let Ok(signed) = SignedCertificate::decode(&row.descriptor.certificate) else {
                continue;
            };

            let certificate = signed.certificate();
            let info = OriginInfo {
                member: certificate.member,
                node: certificate.key,
                descriptor: row.descriptor.clone(),
                certificate: certificate.clone(),
                predecessors: std::sync::OnceLock::new(),
                keys: self.keys.clone(),
            };
            added.insert(*log, Arc::new(info));
        }

        if !added.is_empty() {
            let mut all = (*known).clone();
            all.extend(added);
            *self.logs.write() = Arc::new(all);
        }
    }

    /// Records forks. If a log has several, the lowest sequence number is kept.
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

        *self.forks.write() = Arc::new(all);
    }

    /// Returns the sequence number at which each forked log forks.
    pub fn forks(&self) -> Arc<BTreeMap<LogId, u64>> {
        self.forks.read().clone()
    }

    /// Applies the cutoffs of `charter`.
    pub fn apply_charter(&self, charter: &Charter) {
        // A charter without cutoffs must still replace one that had some, because a rival epoch can undo them.
        if charter.has_revocations() || self.has_revocations() {
            *self.revoking_charter.write() = Some(Arc::new(charter.clone()));
        }
    }

    /// Replaces the local pins of all logs.
    pub(crate) fn set_local_pins(&self, pins: LocalPinsByLog) {
        *self.local_pins.write() = pins;
    }

    /// Returns the local pins of `log`, if it has any under its present cutoff.
    pub fn local_pins(&self, log: &LogId) -> Option<LocalPins> {
        self.pins_under(log, &self.cutoff_of(log)?)
    }

    fn pins_under(&self, log: &LogId, cutoff: &LogEnd) -> Option<LocalPins> {
        let all = self.local_pins.read();
        all.get(log).filter(|pins| pins.cutoff == *cutoff).cloned()
    }

    /// Returns whether several branches of the forked `log` may be in effect. A cutoff can leave only one.
    pub(crate) fn has_valid_branches(&self, log: &LogId) -> bool {
        let is_undecided = self.local_pins(log).is_some_and(|pins| pins.is_undecided);
        is_undecided
            || self
                .end_of(log)
                .is_none_or(|end| end.first_kept_fork().is_some())
    }

    /// Returns the charter if it has ever removed or demoted `member`, and so may affect the views of its records.
    pub(crate) fn charter_if_left(&self, member: MemberCode) -> Option<Arc<Charter>> {
        let charter = self.revoking_charter.read();
        charter
            .as_ref()
            .filter(|charter| charter.has_ever_left(member))
            .cloned()
    }

    /// Returns the charter, if it contains any cutoff.
    pub(crate) fn revoking_charter(&self) -> Option<Arc<Charter>> {
        self.revoking_charter.read().clone()
    }

    /// Returns whether the charter contains any cutoff, and so may end a log.
    pub fn has_revocations(&self) -> bool {
        self.revoking_charter.read().is_some()
    }

    /// Returns whether a cutoff or a quarantine may have retracted changes.
    pub fn may_have_retractions(&self) -> bool {
        self.has_revocations() || self.quarantine.read().is_some()
    }

    /// Returns the quarantine rules, or `None` if the store has never had any.
    pub fn quarantine(&self) -> Option<Arc<Quarantine>> {
        self.quarantine.read().clone()
    }

    /// Replaces the quarantine rules. Call this once their row is durable.
    pub fn set_quarantine(&self, rules: Option<Quarantine>) {
        *self.quarantine.write() = rules.map(Arc::new);
    }

    /// Returns the valid entries of `log`, or `None` if no cutoff applies to it.
    ///
    /// The result includes this node's local pins, so it must not become part of a charter.
    pub fn end_of(&self, log: &LogId) -> Option<LogEnd> {
        let cutoff = self.cutoff_of(log)?;
        match self.pins_under(log, &cutoff) {
            Some(pins) => Some(pins.end),
            None => Some(cutoff),
        }
    }

    fn cutoff_of(&self, log: &LogId) -> Option<LogEnd> {
        let charter = self.revoking_charter.read().clone()?;
        charter.log_end(self.get(log)?.writer(), log)
    }

    /// Returns every log that a cutoff applies to, with its end.
    pub fn revoked_logs(&self) -> Vec<(LogId, LogEnd)> {
        if !self.has_revocations() {
            return Vec::new();
        }
        self.all()
            .keys()
            .filter_map(|log| Some((*log, self.end_of(log)?)))
            .collect()
    }

    /// Returns the time of the erasure or the quarantine that has removed `record` of `owner`, by the clock of its author.
    /// `row` is the stream row of its creation, or any other of its rows. A removal by the charter has no time.
    pub fn removed_at(
        &self,
        record: RecordId,
        owner: MemberCode,
        row: &StreamRow,
    ) -> Option<WallMs> {
        let StreamRow { log, seq, .. } = *row;
        let writer = self.get(&log)?;
        let ledger = self.erasure_ledger();
        let hidden = ledger.for_member(owner);

        // The row usually refers to the erased change, which spares the search.
        let in_entry = hidden.erased_from(log, seq);
        let in_entry = in_entry.take_while(|(change, _)| change.seq == seq);
        let mut candidates = in_entry.chain(&hidden.erased);
        let erased =
            candidates.find(|(change, it)| self.masked_record(change, it.record) == record);
        if let Some((_, erased)) = erased
            && !erased.by.is_in_charter()
        {
            return Some(erased.by.written);
        }

        let rules = self.quarantine()?;
        let applicable = rules.0.iter().filter(|(origin, rule)| {
            origin.includes(writer.member, writer.node) && !rule.kept.contains(log, seq)
        });
        applicable.map(|(_, rule)| WallMs(rule.generation)).min()
    }

    /// Returns the origin of `log`, if the log is known.
    pub fn get(&self, log: &LogId) -> Option<Arc<OriginInfo>> {
        self.all().get(log).cloned()
    }

    /// Returns the descriptor of `log`, if the log is known.
    pub fn descriptor(&self, log: &LogId) -> Option<LogDescriptor> {
        self.get(log).map(|info| info.descriptor.clone())
    }

    pub(crate) fn all(&self) -> Arc<BTreeMap<LogId, Arc<OriginInfo>>> {
        self.logs.read().clone()
    }
}
