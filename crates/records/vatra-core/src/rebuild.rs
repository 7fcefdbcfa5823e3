//! The rebuild: derives a new store from all verified entries of the present store and of a backup
//! (docs/design/storage.md).
//!
//! Restore, repair, schema migration and a change of engine are all this operation. Rows, views, events and the digest
//! follow from the entries, which are replayed in their original order of arrival. Peers later supply the rest.

mod inventory;
mod loss;
mod retractions;

use std::collections::BTreeSet;
use std::sync::Arc;

use vatra_projection::crash_marker::CrashMarker;
use vatra_projection::incarnations::{self, IncarnationRequest};
use vatra_projection::metrics::ProjectorMetrics;
use vatra_projection::projector::Projector;
use vatra_projection::quarantine::Quarantine;
use vatra_projection::rows::{
    DELETION_PROGRESS, IncarnationRow, SCHEMA, current_incarnation, stored_deletion_progress,
    stored_erasure_ledger, stored_state,
};
use vatra_projection::strays;
use vatra_protocol::certificate::SignedCertificate;
use vatra_protocol::charter::Charter;
use vatra_protocol::erasure::{DeletionProgress, ErasureLedger};
use vatra_protocol::pack::Packer;
use vatra_protocol::{Incarnation, InjectedScheme, NodeKey, Position, Seq, WallMs};
use vatra_replica::branches::LocalPinsByLog;
use vatra_replica::{Batch, Trust, Workers};
use vatra_schema::foreign::ForeignFormats;
use vatra_seal::SealingKeys;
use vatra_store::{Commit, Fence, MetaKey, Salvage, Space, Store};

use self::inventory::{EntryKey, Found, Inventory};
pub use self::loss::Loss;
pub use self::retractions::RepeatedRetractions;
use self::retractions::{StepEnds, Withdrawals};
use crate::recovery::{RECOVERY, Recovery};
use crate::retained::Retained;
use crate::{CoreError, boot};

/// Number of changes at which a batch of the replay is full.
const BATCH_CHANGES: usize = 1_024;
/// Number of bytes of changes at which a batch of the replay is full.
const BATCH_BYTES: usize = 4 << 20;

/// Identity and keys of the node whose store is rebuilt.
pub struct StoreOwner<'a> {
    /// Certificate of the node.
    pub certificate: &'a SignedCertificate,
    /// Charter from the node directory.
    pub charter: &'a Charter,
    /// Signature scheme injected by the simulator, if any.
    pub scheme: InjectedScheme,
    /// Sealing keys of the node. Entries that they cannot decrypt are decrypted later, when the node gets the key.
    pub keys: SealingKeys,
    /// Poison-entry marker, so that the rebuild also skips entries that crash the process.
    pub crash_marker: Box<dyn CrashMarker>,
    /// The rules of the formats in which alerts are imported and exported.
    pub formats: &'static dyn ForeignFormats,
    /// Threads for the pure stages of the replay.
    pub workers: Workers,
}

/// What a rebuild reads.
#[derive(Clone, Copy)]
pub struct Sources<'a> {
    /// The node's store, if it has one.
    pub present: Option<&'a Salvage>,
    /// An earlier copy of the node's store, which must be intact.
    pub backup: Option<&'a Salvage>,
    /// The node's fence, with the erasures and the charter that are kept next to it.
    pub fence: &'a Fence,
}

/// The result of a rebuild.
#[derive(Debug)]
pub struct Rebuilt {
    /// Number of entries in the new store.
    pub entries: u64,
    /// What the present store had and the new one lacks.
    pub loss: Loss,
}

/// Fills the empty `store` from `sources`. `progress` receives the number of steps done and their estimated total.
///
/// The node then starts in a new incarnation, so that it reuses no sequence number.
///
/// # Errors
/// Fails if the backup is damaged, if a log needs a later version, or if the new store cannot be written. Damage to the
/// present store is not an error.
pub fn rebuild(
    sources: Sources<'_>,
    store: &mut Store,
    owner: StoreOwner<'_>,
    now: WallMs,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Rebuilt, CoreError> {
    // A restore is the way back from a later version, so it reports such logs of the present store as a loss instead.
    if let Some(source) = sources.backup.or(sources.present) {
        boot::check_logs(source.reader())?;
    }

    let retained = Retained::load(sources.fence).unwrap_or_default();
    let charter = sources.newest_charter(owner.charter, &retained);
    let trust = Trust::new(charter.clone()).with_scheme(owner.scheme);
    let ledger = sources.erasures(retained.ledger, &charter);

    // Each entry is read twice: to verify it, and to replay it.
    let expected: u64 = sources.stores().filter_map(Salvage::entry_count).sum();
    let mut inventory = Inventory::new(trust, ledger, now);
    inventory.collect(sources, owner.certificate, &mut |done| {
        progress(done, 2 * expected.max(done))
    })?;
    let loss = match sources.present {
        Some(present) => Loss::of(present, &inventory)?,
        None => Loss::default(),
    };

    // The quarantine, cutoffs and erasures are applied last, so that the stream has the withdrawals that consumers may
    // still need. Only what no consumer has received is withheld from the start.
    let rules = sources
        .stores()
        .find_map(|source| Quarantine::read(source.reader()).ok()?);
    if let Some(rules) = &rules {
        let mut commit = Commit::default();
        inventory.without_shown(rules).save(&mut commit);
        store.commit(&commit)?;
    }

    let founding = Charter::from_first_epoch(charter.epochs()[0].clone())
        .map_err(|_| CoreError::Inconsistent("invalid first epoch"))?;
    let placeholder = IncarnationRow {
        number: Incarnation(0),
        opened: now,
        boot: 0,
    };
    let mut projector = Projector::open(
        &store.reader(),
        placeholder,
        &founding,
        owner.formats,
        ProjectorMetrics::default(),
    )?;
    projector.crash_marker = owner.crash_marker;
    projector.workers = owner.workers;
    projector.set_current_keys(&charter);
    projector.set_keys(owner.keys)?;

    let states = sources
        .stores()
        .filter_map(|source| stored_state(source.reader()).ok());
    let first = Batch {
        logs: inventory.log_rows(),
        forks: inventory.forks.values().cloned().collect(),

        hlc: states.map(|state| state.hlc).max().unwrap_or_default(),
        ..Batch::default()
    };
    let me = owner.certificate.certificate().key;
    projector.write(store, &first, me, now)?;

    let mut deletions = sources.deletion_progress();
    let mut replay = Replay {
        projector,
        store,
        me,
        now,
    };

    // An entry past a cutoff that has never taken effect needs no withdrawal, so it is stored after the charter.
    let mut ordered = inventory.in_order_of_arrival();
    let entries = ordered.len() as u64;
    let is_evidence = |(key, _): &mut (&EntryKey, &Found<'_>)| {
        let end = charter.log_end(inventory.logs[&key.log].writer(), &key.log);
        end.is_some_and(|end| !end.covers(Seq(key.seq), key.hash)) && !inventory.had_effect(key)
    };
    let evidence = Vec::from_iter(ordered.extract_if(.., is_evidence));

    let mut done = entries;
    let mut advance = |count| {
        done += count;
        progress(done, 2 * entries);
    };
    replay.add_entries(&inventory, ordered, &mut deletions, &mut advance)?;

    let entries_end = replay.last_position();
    if let Some(rules) = rules {
        replay
            .projector
            .write_quarantine(replay.store, rules, me, now)?;
    }
    let ends = StepEnds {
        entries: entries_end,
        quarantine: replay.last_position(),
    };

    replay.apply_charter(&charter, sources.local_pins())?;
    replay.add_entries(&inventory, evidence, &mut deletions, &mut advance)?;
    replay.adopt_retractions(sources)?;
    replay.apply_erasures(inventory.ledger, &mut deletions)?;

    let mut commit = sources.local_rows();
    if let Some(source) = sources.stores().next() {
        let views = &replay.projector.views;
        let mut earlier = Withdrawals::read(views, &source.reader().snapshot()?)?;
        if sources.backup.is_some() {
            earlier.add_recovered(views, ends)?;
        }
        replay.repeat_restorations(&earlier)?;

        // Consumers may have been told of a restoration since a backup was taken, so a restore repeats every retraction.
        if sources.backup.is_none() {
            RepeatedRetractions::find(&replay.projector.views, &earlier, ends)?.save(&mut commit);
        }
    }

    commit.meta.push((DELETION_PROGRESS, deletions.encode()));
    commit
        .meta
        .push((SCHEMA, vatra_schema::fingerprint().to_vec()));

    // If the store was current and has lost nothing, the node need not recover again.
    let unchanged = sources
        .unchanged_recovery(owner.certificate)
        .filter(|_| loss.is_empty());
    sources.request(unchanged.is_some()).save(&mut commit);
    unchanged
        .unwrap_or_else(|| Recovery::begin(&charter))
        .save(&mut commit);
    store.commit(&commit)?;

    Ok(Rebuilt { entries, loss })
}

impl<'a> Sources<'a> {
    /// Returns the stores, the most recent first.
    fn stores(self) -> impl Iterator<Item = &'a Salvage> {
        self.present.into_iter().chain(self.backup)
    }

    fn meta(self, key: MetaKey) -> impl Iterator<Item = Vec<u8>> {
        self.stores()
            .filter_map(move |source| source.reader().meta(key).ok()?)
    }

    fn newest_charter(self, configured: &Charter, retained: &Retained) -> Charter {
        let mut copies = Vec::from_iter(self.meta(MetaKey::CHARTER));
        copies.push(retained.charter.clone());

        // Of rival epochs, the one that is merged last wins.
        let mut newest = configured.clone();
        for bytes in copies.iter().rev() {
            newest = boot::merge_charter(bytes, &newest).unwrap_or(newest);
        }

        newest
    }

    fn erasures(self, mut ledger: ErasureLedger, charter: &Charter) -> ErasureLedger {
        for source in self.stores() {
            ledger.merge(&stored_erasure_ledger(source.reader()).unwrap_or_default());
        }

        ledger.apply_charter(charter);
        ledger
    }

    fn local_pins(self) -> LocalPinsByLog {
        let snapshot = self
            .stores()
            .next()
            .map(|source| source.reader().snapshot());
        match snapshot {
            Some(Ok(snapshot)) => strays::local_pins(&snapshot),
            _ => LocalPinsByLog::new(),
        }
    }

    fn deletion_progress(self) -> DeletionProgress {
        let stored = self
            .stores()
            .find_map(|source| stored_deletion_progress(source.reader()).ok());
        let mut progress = stored.unwrap_or_default();
        // The replay applies every stored change, but only a restoration finds the entries that are still missing.
        progress.restoring.merge(&progress.missing);
        progress
    }

    /// Returns the rows that do not follow from entries: incarnations, addresses and the site's consensus state.
    fn local_rows(self) -> Commit {
        let mut commit = Commit::default();
        let mut histories = self
            .stores()
            .filter_map(|source| incarnations::read(source.reader()).ok());
        if let Some(mut history) = histories.find(|history| !history.is_empty())
            && let Some(last) = history.pop()
        {
            incarnations::append(&mut commit, history, last);
        }

        for key in [
            MetaKey::ADDRESS_BOOK,
            MetaKey::CERTIFICATES,
            MetaKey::RESOLVED_NAMES,
            crate::boot::REFUSALS,
        ] {
            commit
                .meta
                .extend(self.meta(key).next().map(|value| (key, value)));
        }

        let intact = self
            .stores()
            .find(|source| !source.damaged().contains(&Space::Site));
        if let Some(Ok(site)) = intact.map(|source| source.reader().site_rows()) {
            commit
                .site
                .extend(site.rows.into_iter().map(|(key, row)| (key, Some(row))));
        }

        commit
    }

    /// Returns the reason for the next incarnation. `is_unchanged` states whether the present store was current and has
    /// lost nothing.
    fn request(self, is_unchanged: bool) -> IncarnationRequest {
        if self.backup.is_some() {
            return IncarnationRequest::Restored;
        }

        match self.pending_request() {
            Some(pending) if pending != IncarnationRequest::Repaired => pending,
            _ if is_unchanged => IncarnationRequest::Repaired,
            _ => IncarnationRequest::Salvaged,
        }
    }

    fn pending_request(self) -> Option<IncarnationRequest> {
        IncarnationRequest::read(self.present?.reader()).ok()?
    }

    /// Returns the recovery state of the present store, if the fence shows that it is the one that the node last ran.
    fn unchanged_recovery(self, owner: &SignedCertificate) -> Option<Recovery> {
        let reader = self.present?.reader();
        reader.meta(RECOVERY).ok()??;

        if self.pending_request().is_none() {
            let incarnation = current_incarnation(reader).ok()??;
            let logs = boot::restore_logs(reader).ok()?;
            let reason = boot::new_incarnation_reason(
                reader,
                self.fence,
                &logs,
                owner.certificate(),
                incarnation,
            );
            if !matches!(reason, Ok(None)) {
                return None;
            }
        }

        let stored = Recovery::read(reader).ok()?;
        Some(Recovery {
            is_confirmed: false,
            ..stored
        })
    }
}

/// The projection of an inventory into the new store.
struct Replay<'a> {
    projector: Projector,
    store: &'a mut Store,
    me: NodeKey,
    now: WallMs,
}

impl Replay<'_> {
    /// Stores and applies the `ordered` entries, without their deleted changes. `advance` receives the size of each batch.
    fn add_entries(
        &mut self,
        inventory: &Inventory<'_>,
        ordered: Vec<(&EntryKey, &Found<'_>)>,
        deletions: &mut DeletionProgress,
        advance: &mut dyn FnMut(u64),
    ) -> Result<(), CoreError> {
        let newest = ordered
            .iter()
            .rfind(|(_, found)| found.has_event())
            .map(|(key, _)| **key);
        let mut rest = ordered.into_iter().peekable();
        let mut packer = Packer::new();

        while let Some(&(first, found)) = rest.peek() {
            // A subscriber that has received an entry is not sent the expiries before it again. The newest entry
            // therefore starts a batch.
            if found.has_event() {
                self.projector
                    .write_notices(self.store, found.received.min(self.now))?;
            }

            // A key is usable only after its batch. Sealed entries in the same batch would be applied out of order, and
            // their older times of arrival would look like a correction of the clock.
            let is_announcement = found.is_announcement;
            let is_in_batch = |key, found: &Found<'_>| {
                found.is_announcement == is_announcement
                    && (key == first || Some(key) != newest.as_ref())
            };

            let mut batch = self.empty_batch();
            let mut changes = 0;
            let mut bytes = 0;
            while changes < BATCH_CHANGES
                && bytes < BATCH_BYTES
                && let Some((key, found)) = rest.next_if(|(key, found)| is_in_batch(*key, found))
            {
                let entry = found.read(key, &mut packer)?;
                let header = entry.header();
                changes += usize::from(header.change_count);
                bytes += header.changes_len as usize;

                // Use the replica's rule, which limits how far a remote timestamp can advance the local HLC.
                batch.hlc = batch.hlc.observe(header.hlc, self.now);
                if inventory.is_stray(key) {
                    batch.strays.insert(key.hash);
                }

                let member = inventory.member_of(&key.log);
                if !inventory
                    .ledger
                    .for_member(member)
                    .permits_omissions(&entry)
                {
                    // No valid statement covers the changes that this copy lacks, so they must be fetched again.
                    deletions.restoring.add_entries(key.log, key.seq, key.seq);
                }

                self.projector.received.insert(key.hash, found.received);
                batch
                    .entries
                    .push(inventory.ledger.deleted(member).strip(Arc::new(entry)));
            }

            self.projector
                .write(self.store, &batch, self.me, self.now)?;
            self.projector.received.clear();
            advance(batch.entries.len() as u64);
        }

        Ok(())
    }

    /// Retracts the entries that `charter` and the local pins have made void, and ends the records of removed members.
    fn apply_charter(
        &mut self,
        charter: &Charter,
        local_pins: LocalPinsByLog,
    ) -> Result<(), CoreError> {
        let batch = Batch {
            charter: Some(charter.encode()),
            local_pins,
            ..self.empty_batch()
        };
        Ok(self
            .projector
            .write(self.store, &batch, self.me, self.now)?)
    }

    fn adopt_retractions(&mut self, sources: Sources<'_>) -> Result<(), CoreError> {
        let mut adopted = BTreeSet::new();
        for source in sources.stores() {
            let snapshot = source.reader().snapshot()?;
            self.projector
                .adopt_retractions(self.store, &snapshot, &mut adopted, self.now)?;
        }

        Ok(())
    }

    /// Repeats the `earlier` restorations, because the replay shows their records as never withdrawn.
    fn repeat_restorations(&mut self, earlier: &Withdrawals) -> Result<(), CoreError> {
        let restored = Vec::from_iter(earlier.restored());
        self.projector
            .write_restorations(self.store, &restored, self.now)?;
        Ok(())
    }

    /// Hides the records that are erased but not yet deleted.
    fn apply_erasures(
        &mut self,
        ledger: ErasureLedger,
        deletions: &mut DeletionProgress,
    ) -> Result<(), CoreError> {
        let batch = Batch {
            removals: Some(ledger),
            ..self.empty_batch()
        };
        self.projector
            .write(self.store, &batch, self.me, self.now)?;

        while self.projector.has_removal_work() {
            let step = self.projector.project_removal_step(
                self.me,
                self.store.next_position(),
                self.now,
            )?;
            if !step.commit.is_empty() {
                self.store.commit(&step.commit)?;
            }
            self.projector.after_commit(&step);
        }

        let found = self.projector.views.origins.deletion_progress();
        deletions.suspended.extend(&found.suspended);
        Ok(())
    }

    fn last_position(&self) -> Position {
        Position(self.store.next_position().0 - 1)
    }

    fn empty_batch(&self) -> Batch {
        Batch {
            hlc: self.projector.state.hlc,
            ..Batch::default()
        }
    }
}
