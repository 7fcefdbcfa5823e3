//! Bundle import in two phases: the whole file is verified first, and only then are its entries submitted to the driver
//! like entries from a peer.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use tokio::sync::oneshot;
use vatra_api_types::{
    BundleCreator, BundleImportProgress, BundleImportResult, BundleRejection, BundleStage,
    ServiceError, ServiceErrorKind,
};
use vatra_bundle::{
    BundleId, BundleItem, BundleReader, ChainFinder, Chains, Chunk, ImportCounts, ReadError,
    ReadLimits,
};
use vatra_core::ImportResult;
use vatra_core::metrics::reject_reason;
use vatra_protocol::certificate::NodeCertificate;
use vatra_protocol::charter::{Charter, CharterError};
use vatra_protocol::{CheckedEntry, ForkProof, LogId, WallMs};
use vatra_replica::{CheckedLog, Input, Reject, Trust};
use vatra_store::{Health, ReadOnlyReason};

use super::screen::{STRIPPED, Screen, Verdict, find_chains};
use super::spool::Spool;
use super::{BYTES_PER_REVOKED_ENTRY, Bundles, INFLATION_MAX};
use crate::bundles::{BundleProgressSender, BundleUpload};
use crate::errors::shutdown_error;
use crate::threads::driver::DriverInput;
use crate::threads::mailbox::{Producer, Urgency, Weight};

/// Maximum number of entries per batch. The driver handles local alerts between batches.
const BATCH_ENTRIES_MAX: usize = 256;
/// Total size of changes at which a batch is full.
const BATCH_BYTES_MAX: usize = 512 * 1024;
/// Maximum number of batches that have been submitted to the driver but have not completed.
const BATCHES_IN_FLIGHT_MAX: usize = 4;
/// Maximum number of passes over a bundle. Entries that exceeded the limit beyond a gap are accepted by a later pass,
/// once the gap is closed.
const PASSES_MAX: usize = 8;

/// Metadata of a bundle that has passed verification.
struct VerifiedBundle {
    id: BundleId,
    exporter: NodeCertificate,
    created: WallMs,
    /// The effective charter: the local charter, or the bundle's if it extends the local one.
    charter: Charter,
    /// The bundle's charter, if it adds to the local one or has a part that needs a later version.
    newer_charter: Option<Vec<u8>>,
    is_charter_advanced: bool,
    /// The error for that part.
    unread_charter: Option<CharterError>,
    entries: u64,
    /// The entries that chain to a cutoff, if the exporter is revoked.
    chains: Option<Chains>,
    ignored_fork_proofs: u64,
    /// The limits that were applied during verification.
    limits: ReadLimits,
}

/// Counts of imported entries by outcome.
#[derive(Default)]
struct Tally {
    new: u64,
    fork_suspects: u64,
    rejected: BTreeMap<&'static str, (u64, String)>,
}

impl Tally {
    fn add(&mut self, result: ImportResult) {
        self.new += result.new;
        self.fork_suspects += result.fork_suspects;
        for (reason, (count, example)) in result.rejected {
            self.reject(reason, count, example);
        }
    }

    fn reject(&mut self, reason: &'static str, count: u64, example: String) {
        self.rejected.entry(reason).or_insert((0, example)).0 += count;
    }

    fn rejected_count(&self) -> u64 {
        self.rejected.values().map(|(count, _)| count).sum()
    }

    /// Returns whether another pass may accept more entries, because a gap may have closed, a statement may have
    /// arrived or a fork check may have completed.
    fn needs_another_pass(&self) -> bool {
        let is_waiting = self.rejected.contains_key("full") || self.rejected.contains_key(STRIPPED);
        (self.new > 0 && is_waiting) || self.fork_suspects > 0
    }

    /// Counts the remaining fork suspects as rejected, because they were not stored.
    fn finalize(mut self) -> Tally {
        let suspects = std::mem::take(&mut self.fork_suspects);
        if suspects > 0 {
            self.reject(
                "doubtful",
                suspects,
                "an entry conflicts with other entries of its log; import again once the suspected fork is \
                     resolved"
                    .into(),
            );
        }

        self
    }
}

impl Bundles {
    /// Imports a bundle and returns once its new entries are durable.
    ///
    /// If the import fails, the error says whether any entries were stored.
    pub fn import(
        &self,
        mut upload: BundleUpload,
        progress: &BundleProgressSender,
    ) -> Result<BundleImportResult, ServiceError> {
        let Ok(_permit) = self.import_slot.try_acquire() else {
            let busy =
                ServiceError::new(ServiceErrorKind::Busy, "another bundle is being imported");
            return Err(busy.with_remedy("retry when that import has finished"));
        };

        let result = self.import_exclusive(&mut upload, progress);
        match &result {
            Ok(intake) => {
                self.shared.metrics.bundles_imported.inc();
                self.shared.metrics.count_bundle_entries(
                    intake.new,
                    intake.duplicate,
                    intake.rejected,
                );
            }
            Err(_) => {
                self.shared.metrics.bundles_rejected.inc();
            }
        }

        result
    }

    fn import_exclusive(
        &self,
        upload: &mut BundleUpload,
        progress: &BundleProgressSender,
    ) -> Result<BundleImportResult, ServiceError> {
        if let Health::ReadOnly { reason, .. } = self.shared.views.reader.health() {
            return Err(read_only_error(reason));
        }

        let bytes_max = self.config.borrow().limits.bundle_bytes();
        let spool = Spool::receive(&self.spool, bytes_max, upload, progress)?;
        let verified = self.verify(&spool, bytes_max, progress)?;
        if let Some(bytes) = &verified.newer_charter {
            // Submit the charter before the entries, which may come from members that only the newer charter lists.
            let item = DriverInput::Replica(Input::Charter {
                bytes: bytes.clone(),
            });
            let weight = Weight {
                changes: 1,
                bytes: bytes.len(),
                producer: Producer::of(verified.exporter.key),
            };
            self.post(Urgency::Control, weight, item)?;
        }

        let mut tally = self.apply(&spool, &verified, progress)?;
        if let Some(error) = &verified.unread_charter {
            tally.rejected.insert("charter", (0, error.to_string()));
        }

        let new = tally.new;
        let rejected = tally.rejected_count();
        let duplicate = verified.entries.saturating_sub(new + rejected);
        let receipt = self.receipt(Some(ImportCounts {
            bundle: verified.id,
            new,
            duplicate,
            rejected,
        }))?;

        let revoked = verified.chains.is_some();
        let ignored_fork_proofs = verified.ignored_fork_proofs;
        if revoked {
            let exporter = verified.exporter.key;
            tracing::warn!(bundle = %verified.id, %exporter, ignored_fork_proofs, "imported bundle of a revoked node");
        }

        for (reason, (count, example)) in &tally.rejected {
            tracing::warn!(bundle = %verified.id, reason, count, example, "rejected entries from bundle");
        }

        Ok(BundleImportResult {
            bundle: verified.id.to_string(),
            creator: BundleCreator {
                member: verified.exporter.member,
                name: verified.exporter.node,
                node: verified.exporter.key,
                revoked,
            },
            created: verified.created,
            charter_epoch: verified.charter.current().epoch,
            charter_advanced: verified.is_charter_advanced,
            entries: verified.entries,
            new,
            duplicate,
            rejected,
            reasons: tally
                .rejected
                .into_iter()
                .map(|(reason, (entries, example))| BundleRejection {
                    reason: reason.to_owned(),
                    entries,
                    example,
                })
                .collect(),
            ignored_fork_proofs,
            receipt,
        })
    }

    /// Reads and verifies the whole bundle without changing any state. `bytes_max` is the bundle size limit.
    fn verify(
        &self,
        spool: &Spool,
        bytes_max: u64,
        progress: &BundleProgressSender,
    ) -> Result<VerifiedBundle, ServiceError> {
        let limits = ReadLimits {
            inflated_bytes_max: bytes_max.saturating_mul(INFLATION_MAX),
        };

        let trust = self.trust();
        let input = self
            .read_spool(spool)
            .map_err(|error| verification_error(&ReadError::Io(error)))?;
        let mut reader = BundleReader::open(input, Some(trust.charter()), limits)
            .map_err(|error| verification_error(&error))?;
        let mut finder = reader
            .is_exporter_revoked()
            .then(|| ChainFinder::new(bytes_max / BYTES_PER_REVOKED_ENTRY));

        let stage = BundleStage::Check;
        let total = spool.bytes();
        while let Some(item) = reader
            .next_item()
            .map_err(|error| verification_error(&error))?
        {
            if let (Some(finder), BundleItem::Entries(chunk)) = (&mut finder, &item) {
                finder
                    .add(reader.charter(), chunk)
                    .map_err(|error| verification_error(&error))?;
            }

            progress.send_replace(Some(BundleImportProgress {
                stage,
                done: reader.bytes_read(),
                total,
            }));
        }

        let chains = match finder {
            Some(finder) => Some(find_chains(finder, &self.shared.views.reader)?),
            None => None,
        };

        // The replica raises the finding about an unreadable part, so it gets such a charter even if nothing else is new.
        let is_charter_advanced = reader.newer_charter().is_some();
        let unread_charter = reader.unread_charter().cloned();
        let is_submitted = is_charter_advanced || unread_charter.is_some();

        Ok(VerifiedBundle {
            id: reader.id(),
            exporter: reader.exporter().clone(),
            created: reader.manifest().created,
            charter: reader.charter().clone(),
            newer_charter: is_submitted.then(|| reader.charter_bytes().to_vec()),
            is_charter_advanced,
            unread_charter,
            entries: reader.entry_count(),
            chains,
            ignored_fork_proofs: reader.ignored_fork_proofs(),
            limits,
        })
    }

    /// Passes `item` to the driver. Fails if the node is stopping.
    fn post(
        &self,
        urgency: Urgency,
        weight: Weight,
        item: DriverInput,
    ) -> Result<(), ServiceError> {
        if !self.shared.mailbox.post(urgency, weight, item) {
            return Err(shutdown_error());
        }
        Ok(())
    }

    fn read_spool(&self, spool: &Spool) -> std::io::Result<Box<dyn std::io::Read>> {
        let config = self.config.borrow().clone();
        spool.reader(&config, &self.trust().charter().founding_hash())
    }

    /// Submits the entries to the driver, repeating the pass while it may accept more of them.
    fn apply(
        &self,
        spool: &Spool,
        verified: &VerifiedBundle,
        progress: &BundleProgressSender,
    ) -> Result<Tally, ServiceError> {
        let mut new = 0;
        for _ in 1..PASSES_MAX {
            let pass = self.apply_pass(spool, verified, progress)?;
            new += pass.new;
            if !pass.needs_another_pass() {
                return Ok(Tally {
                    new,
                    ..pass.finalize()
                });
            }
        }

        let last = self.apply_pass(spool, verified, progress)?;
        Ok(Tally {
            new: new + last.new,
            ..last.finalize()
        })
    }

    fn apply_pass(
        &self,
        spool: &Spool,
        verified: &VerifiedBundle,
        progress: &BundleProgressSender,
    ) -> Result<Tally, ServiceError> {
        let input = self
            .read_spool(spool)
            .map_err(|error| spool_corrupt_error(&ReadError::Io(error)))?;
        let mut reader = BundleReader::open(input, Some(&verified.charter), verified.limits)
            .map_err(|error| spool_corrupt_error(&error))?;

        let views = &self.shared.views;
        let screen = verified.chains.as_ref().map(|chains| Screen {
            chains,
            store: &views.reader,
            ledger: views.origins.erasure_ledger(),
        });
        let mut pass = ImportPass {
            bundles: self,
            producer: Producer::of(verified.exporter.key),
            exporter: &verified.exporter,
            trust: Trust::new(verified.charter.clone()),
            screen,
            logs: BTreeMap::new(),
            in_flight: VecDeque::new(),
            tally: Tally::default(),
        };

        let stage = BundleStage::Apply;
        let total = spool.bytes();
        while let Some(part) = reader
            .next_item()
            .map_err(|error| spool_corrupt_error(&error))?
        {
            match part {
                BundleItem::Entries(chunk) => pass.submit_chunk(chunk)?,
                BundleItem::Forks(proofs) => pass.submit_fork_proofs(proofs)?,
                // Optional sections that this version does not recognise are skipped.
                BundleItem::Optional { .. } => {}
            }
            progress.send_replace(Some(BundleImportProgress {
                stage,
                done: reader.bytes_read(),
                total,
            }));
        }

        pass.finish()
    }
}

/// State of one pass over a bundle.
struct ImportPass<'b> {
    bundles: &'b Bundles,
    /// Mailbox producer of the exporting node, which is scheduled fairly with peers and local clients.
    producer: Producer,
    exporter: &'b NodeCertificate,
    trust: Trust,
    /// The additional checks that apply if the exporter is revoked.
    screen: Option<Screen<'b>>,
    /// The bundle's logs: either the verified descriptor for the core, or the rejection reason and message.
    logs: BTreeMap<LogId, Result<CheckedLog, (&'static str, String)>>,
    in_flight: VecDeque<oneshot::Receiver<ImportResult>>,
    tally: Tally,
}

impl ImportPass<'_> {
    fn submit_chunk(&mut self, chunk: Chunk) -> Result<(), ServiceError> {
        for log in chunk.logs {
            let checked = self.trust.check_log(log.descriptor);
            self.logs.insert(
                log.id,
                checked.map_err(|reject| (reject_reason(&reject), reject.to_string())),
            );
        }

        for run in &chunk.newer {
            let reject = Reject::Newer(run.format.clone());
            let example = format!("{reject}, then import the bundle again");
            self.tally
                .reject(reject_reason(&reject), run.range.len(), example);
        }

        // Nothing authenticates such entries, so a revoked key must not be able to raise a finding with them.
        if !chunk.newer.is_empty() && self.screen.is_none() {
            let weight = Weight {
                changes: chunk.newer.len(),
                ..Weight::small(self.producer)
            };
            let item = DriverInput::Replica(Input::NewerInBundle {
                exporter: (self.exporter.member, self.exporter.key),
                runs: chunk.newer,
            });
            self.bundles.post(Urgency::Control, weight, item)?;
        }

        let mut batch = ImportBatch::default();
        for entry in chunk.entries {
            let member = match self.logs.get(&entry.header().log) {
                Some(Ok(log)) => log.certificate.member,
                Some(Err((reason, example))) => {
                    self.tally.reject(reason, 1, example.clone());
                    continue;
                }
                // Unreachable in practice: the reader only yields entries of declared logs.
                None => continue,
            };

            if let Some(screen) = &self.screen {
                match screen.judge(member, &entry)? {
                    Verdict::Submit => {}
                    Verdict::Duplicate => continue,
                    Verdict::Reject(reason, example) => {
                        self.tally.reject(reason, 1, example);
                        continue;
                    }
                }
            }

            if batch.is_full_before(&entry) {
                self.submit_batch(std::mem::take(&mut batch))?;
            }
            batch.add(entry);
        }

        self.submit_batch(batch)
    }

    /// Submits fork proofs, which precede the affected entries in a bundle. Submitting a known proof has no effect.
    fn submit_fork_proofs(&mut self, proofs: Vec<ForkProof>) -> Result<(), ServiceError> {
        for proof in proofs {
            // The reader has already verified the proof. If this version does not store the log, it does not need the
            // proof either.
            let Ok((log, fork)) = self.trust.check_fork(proof) else {
                continue;
            };
            let item = DriverInput::Replica(Input::Fork {
                log: Box::new(log),
                fork: Box::new(fork),
            });
            let weight = Weight::small(self.producer);
            self.bundles.post(Urgency::Control, weight, item)?;
        }

        Ok(())
    }

    /// Submits a batch to the driver. Each batch carries the descriptors of its logs, because urgent batches can
    /// overtake earlier ones.
    fn submit_batch(&mut self, batch: ImportBatch) -> Result<(), ServiceError> {
        while self.in_flight.len() >= BATCHES_IN_FLIGHT_MAX {
            self.wait_for_oldest()?;
        }

        let ImportBatch {
            entries,
            bytes,
            changes,
            is_prioritised,
        } = batch;
        let mut logs: BTreeMap<LogId, CheckedLog> = BTreeMap::new();
        for log in entries.iter().map(|entry| entry.header().log) {
            if let Some(Ok(checked)) = self.logs.get(&log) {
                logs.entry(log).or_insert_with(|| checked.clone());
            }
        }

        let (reply, result) = oneshot::channel();
        let item = DriverInput::Import {
            logs: logs.into_values().collect(),
            entries,
            reply,
        };

        let urgency = if is_prioritised {
            Urgency::Urgent
        } else {
            Urgency::Bulk
        };

        let weight = Weight {
            changes,
            bytes,
            producer: self.producer,
        };
        self.bundles.post(urgency, weight, item)?;
        self.in_flight.push_back(result);
        Ok(())
    }

    fn wait_for_oldest(&mut self) -> Result<(), ServiceError> {
        let Some(first) = self.in_flight.pop_front() else {
            return Ok(());
        };

        let result = first.blocking_recv().map_err(|_| shutdown_error())?;
        if !result.is_stored {
            let health = self.bundles.shared.views.reader.health();
            let reason = if let Health::ReadOnly { reason, .. } = health {
                reason
            } else {
                ReadOnlyReason::Io
            };
            return Err(read_only_error(reason));
        }

        self.tally.add(result);
        Ok(())
    }

    /// Waits for all batches in flight and returns the totals.
    ///
    /// Submits an empty batch first, so that the import of a bundle without entries still waits until its charter is
    /// durable.
    fn finish(mut self) -> Result<Tally, ServiceError> {
        self.submit_batch(ImportBatch::default())?;
        while !self.in_flight.is_empty() {
            self.wait_for_oldest()?;
        }
        Ok(self.tally)
    }
}

/// Consecutive bundle entries of the same urgency, submitted to the driver together.
#[derive(Default)]
struct ImportBatch {
    entries: Vec<Arc<CheckedEntry>>,
    bytes: usize,
    changes: usize,
    is_prioritised: bool,
}

impl ImportBatch {
    fn is_full_before(&self, entry: &CheckedEntry) -> bool {
        let is_full = self.entries.len() >= BATCH_ENTRIES_MAX || self.bytes >= BATCH_BYTES_MAX;
        !self.entries.is_empty()
            && (is_full || self.is_prioritised != entry.header().class.is_prioritised())
    }

    fn add(&mut self, entry: Arc<CheckedEntry>) {
        self.is_prioritised = entry.header().class.is_prioritised();
        self.bytes += entry.header().changes_len as usize;
        self.changes += entry.entry().changes.len();
        self.entries.push(entry);
    }
}

/// Converts a verification failure into an API error. No state has changed at this point.
fn verification_error(error: &ReadError) -> ServiceError {
    if let ReadError::Io(error) = error
        && error.kind() == std::io::ErrorKind::InvalidData
    {
        return ServiceError::new(
            ServiceErrorKind::Invalid,
            format!("failed to decrypt the bundle: {error}; nothing was changed"),
        )
        .with_remedy(
            "if this node lacks one of the member's sealing keys, as after a restore, install it with `vatra node key \
             add`; at a relay, give the member's keys with --member; otherwise copy the file again, or ask for a new \
             export if the member has joined or changed its key since this one",
        );
    }

    if let ReadError::Io(error) = error
        && error.kind() == std::io::ErrorKind::Unsupported
    {
        let detail = format!("{error}; nothing was changed");
        return ServiceError::new(ServiceErrorKind::Invalid, detail)
            .with_remedy("upgrade this node, then import the file again");
    }

    let kind = match error {
        ReadError::Io(_) => ServiceErrorKind::Fault,
        _ => ServiceErrorKind::Invalid,
    };
    ServiceError::new(kind, format!("{error}; nothing was changed")).with_remedy(error.remedy())
}

/// Builds the error for a spool file that became unreadable after it had passed verification.
fn spool_corrupt_error(error: &ReadError) -> ServiceError {
    ServiceError::new(
        ServiceErrorKind::Fault,
        format!("the temporary copy of the bundle in the node directory was corrupted during the import: {error}"),
    )
    .with_remedy("check the node's disk, then import again; entries that were already imported are skipped")
}

fn read_only_error(reason: ReadOnlyReason) -> ServiceError {
    let kind = match reason {
        ReadOnlyReason::Full => ServiceErrorKind::StoreFull,
        _ => ServiceErrorKind::Unavailable,
    };
    ServiceError::new(
        kind,
        format!("the store is read-only ({reason}); entries imported so far are kept"),
    )
    .with_remedy(
        "import again once the store is writable; entries that were already imported are skipped",
    )
}
