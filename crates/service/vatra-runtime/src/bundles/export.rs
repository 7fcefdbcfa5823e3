//! Bundle export: selects the entries that the receiver is missing and streams them from the store, most urgent first.
//!
//! The range of each log is fixed when the export is planned. Entries in that range are immutable, so no snapshot has
//! to stay open while a slow client downloads the file.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind, Write};
use std::ops::Range;

use anyhow::Context;
use bytes::{Bytes, BytesMut};
use tokio::sync::mpsc;
use vatra_api_types::{ServiceError, ServiceErrorKind};
use vatra_bundle::{BundleWriter, LogRange, Manifest, SignedReceipt, WriteError, signer_remedy};
use vatra_core::LogInventory;
use vatra_projection::entry_codec::{unpack_entry, unpack_header};
use vatra_projection::strays;
use vatra_protocol::charter::LogEnd;
use vatra_protocol::pack::Packer;
use vatra_protocol::wire::LogDescriptor;
use vatra_protocol::{Class, Entry, ForkProof, Frontier, Head, LogId, MemberCode, Seq, Sha256};
use vatra_replica::Trust;
use vatra_store::{PageLimits, Reader};

use super::{Bundles, store_read_error};
use crate::bundles::{BundleChunk, BundleRequest};
use crate::clock::wall;

/// Number of bytes to buffer before a chunk is sent to the client.
const CHUNK_BYTES: usize = 128 * 1024;
/// Limits for one read from the store.
const PAGE: PageLimits = PageLimits {
    rows_max: 1024,
    bytes_max: 1 << 20,
};
/// Classes in the order in which they are written, so that the beginning of a file contains the urgent entries.
const PASSES: [&[Class]; 4] = [
    &[Class::Flash],
    &[Class::FollowUp],
    &[Class::Priority],
    &[Class::Routine, Class::Bulk],
];

/// The entries that the receiver is assumed to have already.
enum Baseline {
    /// No entries. The bundle is a full export.
    Empty,
    /// The frontier from a receipt or frontier file.
    Frontier(Frontier),
    /// The heights that every node of a member has reported.
    Member(LogInventory),
}

/// The manifest and log ranges of a bundle that has not been written yet.
pub struct ExportPlan {
    manifest: Manifest,
    charter: Vec<u8>,
    logs: Vec<PlannedLog>,
    /// Upper bound on the number of entries. Corrupt entries are skipped.
    pub entries_max: u64,
}

impl ExportPlan {
    /// Returns the sequence numbers that the bundle contains of each log.
    pub fn ranges(&self) -> BTreeMap<LogId, Range<u64>> {
        self.logs
            .iter()
            .map(|log| (log.id, log.from..log.to))
            .collect()
    }
}

struct PlannedLog {
    id: LogId,
    descriptor: LogDescriptor,
    /// First sequence number to export.
    from: u64,
    /// End of the range (exclusive).
    to: u64,
    /// The log's fork proof, included if the receiver may be missing entries of the fork.
    fork: Option<ForkProof>,
    /// The point at which a revocation ends the log. Later entries are kept only as local evidence and are not
    /// exported.
    end: Option<LogEnd>,
}

impl PlannedLog {
    /// Returns whether the packed entry `bytes` has one of `classes` and is not cut off by a revocation.
    fn includes(&self, bytes: &[u8], classes: &[Class]) -> anyhow::Result<bool> {
        let (header, hash) = unpack_header(bytes)?;

        // A flash entry may need a key that was announced for a follow-up.
        let is_key = header.is_announcement() && header.class.is_urgent();
        let class = if is_key { Class::Flash } else { header.class };
        Ok(classes.contains(&class)
            && self
                .end
                .as_ref()
                .is_none_or(|end| end.covers(header.seq, hash)))
    }
}

impl Bundles {
    /// Computes the manifest and the range of each log for an export request.
    pub fn plan_export(&self, request: &BundleRequest) -> Result<ExportPlan, ServiceError> {
        let trust = self.trust();
        let inventory = self.inventory(None)?;
        let baseline = match (&request.since, request.receiver) {
            (Some(bytes), _) => Baseline::Frontier(self.verified_frontier(&trust, bytes)?),
            (None, Some(member)) => Baseline::Member(self.member_inventory(&trust, member)?),
            (None, None) => Baseline::Empty,
        };

        let (mut logs, mut ranges) = self
            .plan_logs(&inventory, &baseline)
            .map_err(|error| store_read_error(&error))?;
        if logs.len() > vatra_bundle::BUNDLE_LOGS_MAX {
            self.limit_logs(&mut logs);
        }
        // If the manifest cannot list every log, it lists those that the bundle has entries of.
        ranges.sort_by_key(|range| range.from >= range.height);
        ranges.truncate(vatra_bundle::MANIFEST_LOGS_MAX);
        ranges.sort_unstable_by_key(|range| range.log);

        let charter = trust.charter().encode();
        let manifest = Manifest {
            founding: trust.charter().founding_hash(),
            certificate: self.certificate.encode(),
            created: wall(),
            charter_hash: Sha256::digest(&charter),
            software: concat!("vatra ", env!("CARGO_PKG_VERSION")).to_owned(),
            receiver: request.receiver,
            logs: ranges,
        };
        let entries_max = logs.iter().map(|log| log.to.saturating_sub(log.from)).sum();
        Ok(ExportPlan {
            manifest,
            charter,
            logs,
            entries_max,
        })
    }

    /// Returns what to export of each log, and the ranges for the manifest.
    fn plan_logs(
        &self,
        inventory: &LogInventory,
        baseline: &Baseline,
    ) -> anyhow::Result<(Vec<PlannedLog>, Vec<LogRange>)> {
        let views = &self.shared.views;
        let mut forks = strays::forks(&views.reader)?;

        let mut logs = Vec::new();
        let mut ranges = Vec::new();
        for id in &inventory.logs {
            // An empty log has no descriptor in the store.
            let Some(descriptor) = views.origins.descriptor(id) else {
                continue;
            };

            let head = inventory.frontier.head(id);
            let end = views.origins.end_of(id);
            let end_seq = end.as_ref().map_or(u64::MAX, |end| end.height());
            let fork = forks.remove(id).filter(|fork| fork.seq < end_seq);
            let fork_seq = fork.as_ref().map_or(u64::MAX, |fork| fork.seq);

            let (from, stored_to) = export_range(&views.reader, *id, head, fork_seq, baseline)?;
            let to = stored_to.min(end_seq);
            let is_in_sync = match baseline {
                Baseline::Frontier(theirs) => theirs.head(id) == head && head != Head::EMPTY,
                Baseline::Empty | Baseline::Member(_) => false,
            };
            let fork = match fork {
                Some(fork) if !is_in_sync => Some(fork.proof),
                _ => None,
            };

            ranges.push(LogRange {
                log: *id,
                from,
                height: head.height,
                head: head.head,
            });
            logs.push(PlannedLog {
                id: *id,
                descriptor,
                from: from.min(to),
                to,
                fork,
                end,
            });
        }
        Ok((logs, ranges))
    }

    /// Reduces `logs` to the number that a bundle can contain.
    ///
    /// The members take turns, so that the logs of one cannot displace those of the others.
    fn limit_logs(&self, logs: &mut Vec<PlannedLog>) {
        logs.retain(|log| log.from < log.to || log.fork.is_some());

        let origins = &self.shared.origins;
        let mut turns: BTreeMap<_, usize> = BTreeMap::new();
        logs.sort_by_cached_key(|log| {
            let member = origins.get(&log.id).map(|origin| origin.member);
            let turn = turns.entry(member).or_default();
            *turn += 1;
            *turn
        });
        logs.truncate(vatra_bundle::BUNDLE_LOGS_MAX);
    }

    fn member_inventory(
        &self,
        trust: &Trust,
        member: MemberCode,
    ) -> Result<LogInventory, ServiceError> {
        if trust.charter().current().member(member).is_none() {
            let detail = format!("{member} is not a member of this federation");
            return Err(ServiceError::new(ServiceErrorKind::NotFound, detail).with_field("for"));
        }
        self.inventory(Some(member))
    }

    /// Verifies a receipt or frontier file and returns its frontier. The signer must be another admitted node of this
    /// federation.
    fn verified_frontier(&self, trust: &Trust, bytes: &Bytes) -> Result<Frontier, ServiceError> {
        let invalid = |detail: String| {
            ServiceError::new(ServiceErrorKind::Invalid, detail).with_field("since")
        };
        let signed = SignedReceipt::open(bytes).map_err(|error| {
            invalid(error.to_string()).with_remedy(
                "pass a file written by `vatra bundle frontier` or `vatra bundle import`",
            )
        })?;
        let receipt = signed.receipt();
        if receipt.founding != trust.charter().founding_hash() {
            return Err(invalid(format!(
                "the {} belongs to a different federation",
                receipt.name()
            )));
        }

        if let Err(error) = trust.charter().admit(signed.certificate()) {
            let detail = format!(
                "the node that signed the {} is not admitted: {error}",
                receipt.name()
            );
            return Err(invalid(detail).with_remedy(signer_remedy(&error)));
        }

        if signed.certificate().certificate().key == self.certificate.certificate().key {
            let detail = format!(
                "the {} was signed by this node, so it does not show which entries the receiver is missing",
                receipt.name()
            );
            return Err(invalid(detail).with_remedy(
                "pass the receipt or frontier file of the node that will import the bundle, or name its member \
                     with --for; use this file on the other node to export a bundle for this one",
            ));
        }

        Ok(receipt.frontier.clone())
    }

    /// Streams a planned bundle to `chunks` until the bundle is complete or the receiver is dropped.
    pub fn export(&self, plan: &ExportPlan, chunks: mpsc::Sender<BundleChunk>) {
        let out = ChunkWriter {
            chunks: chunks.clone(),
            buffer: BytesMut::new(),
        };
        match self.write(plan, out) {
            Ok(entries) => {
                self.shared.metrics.bundles_exported.inc();
                tracing::info!(entries, "exported bundle");
            }
            Err(error) if is_broken_pipe(&error) => {
                tracing::info!("bundle export cancelled by client")
            }
            Err(error) => {
                // Sending the error aborts the HTTP response. The partial file has no trailer and is therefore not a
                // valid bundle.
                let _ = chunks.blocking_send(Err(store_read_error(&error)));
            }
        }
    }

    fn write(&self, plan: &ExportPlan, out: impl Write) -> anyhow::Result<u64> {
        let reader = &self.shared.views.reader;
        let mut writer = BundleWriter::begin(out, &self.secret, &plan.manifest, &plan.charter)?;
        let mut packer = Packer::new();
        let proofs: Vec<ForkProof> = plan
            .logs
            .iter()
            .filter_map(|log| log.fork.clone())
            .collect();
        writer.add_fork_proofs(&proofs)?;

        // Write erasure and pruning statements first. Without them, the importer rejects entries whose changes have
        // been removed.
        let views = &self.shared.views;
        let mut statement_signatures = BTreeSet::new();
        for by in views
            .origins
            .erasure_ledger()
            .iter()
            .flat_map(|(_, dropped)| dropped.statements())
        {
            let log = plan
                .logs
                .iter()
                .find(|log| log.id == by.log && by.seq.0 >= log.from);
            if let (Some(log), Some(found)) = (log, views.valid_entry(&reader.snapshot()?, by))
                && statement_signatures.insert(found.entry.signature)
            {
                writer.add(found.entry.clone(), &log.descriptor)?;
            }
        }

        for classes in PASSES {
            for log in &plan.logs {
                let mut add = |entry: Entry| {
                    if statement_signatures.contains(&entry.signature) {
                        Ok(())
                    } else {
                        writer.add(entry, &log.descriptor)
                    }
                };
                write_log(reader, &mut packer, log, classes, &mut add)?;

                if log.fork.is_some() {
                    write_strays(reader, &mut packer, log, classes, &mut add)?;
                }
            }
        }

        let (_, written) = writer.finish()?;
        Ok(written.entries)
    }
}

/// Adds the entries in the log's planned range that have one of `classes`.
fn write_log(
    reader: &Reader,
    packer: &mut Packer,
    log: &PlannedLog,
    classes: &[Class],
    add: &mut impl FnMut(Entry) -> Result<(), WriteError>,
) -> anyhow::Result<()> {
    let mut next = Seq(log.from);
    while next.0 < log.to {
        let page = reader.entries(log.id, next, Seq(log.to - 1), PAGE)?;
        for corruption in &page.corrupt {
            tracing::error!(%corruption, "skipped corrupt entry during bundle export; run `vatra fsck`");
        }

        for row in &page.rows {
            if log.includes(&row.bytes, classes)? {
                add(unpack_entry(packer, &row.bytes)?)?;
            }
        }

        match page.last.and_then(Seq::next) {
            Some(after) if page.has_more => next = after,
            _ => break,
        }
    }

    Ok(())
}

/// Adds the strays that are stored separately from their log. Other entries past the fork are covered by the log's
/// range.
fn write_strays(
    reader: &Reader,
    packer: &mut Packer,
    log: &PlannedLog,
    classes: &[Class],
    add: &mut impl FnMut(Entry) -> Result<(), WriteError>,
) -> anyhow::Result<()> {
    for stray in strays::listed(reader, log.id)? {
        let Some(bytes) = strays::stray_bytes(reader, log.id, Seq(stray.seq), stray.hash)? else {
            continue;
        };
        if log.includes(&bytes, classes)? {
            add(unpack_entry(packer, &bytes)?)?;
        }
    }
    Ok(())
}

/// Returns the half-open range of sequence numbers to export, from the first entry that the receiver may be missing to
/// the last entry stored here.
///
/// Heights beyond `fork_seq` are ignored, because they may refer to another branch of the fork.
fn export_range(
    reader: &Reader,
    log: LogId,
    head: Head,
    fork_seq: u64,
    baseline: &Baseline,
) -> anyhow::Result<(u64, u64)> {
    let newest = reader.entries_reverse(log, Seq(0), Seq(u64::MAX), PageLimits::rows(1))?;
    let to = newest
        .last
        .and_then(Seq::next)
        .map_or(0, |next| next.0)
        .max(head.height);
    let from = match baseline {
        Baseline::Empty => 0,
        Baseline::Member(inventory) => inventory
            .member_heights
            .get(&log)
            .copied()
            .unwrap_or(0)
            .min(fork_seq),
        Baseline::Frontier(theirs) => {
            let theirs = theirs.head(&log);
            match theirs.height {
                // The head of a forked log covers its strays, so equal heads mean that nothing is missing.
                _ if theirs == head && fork_seq != u64::MAX => to,
                height if theirs == head => height,
                height if height > head.height => height.min(fork_seq),
                height if contains_head(reader, log, theirs)? => height,
                // The logs have diverged. Send the whole log, so that the receiver can locate the fork.
                _ => 0,
            }
        }
    };
    Ok((from.min(to), to))
}

/// Returns whether the local copy of `log` contains the head `theirs`.
fn contains_head(reader: &Reader, log: LogId, theirs: Head) -> anyhow::Result<bool> {
    let Some(last) = theirs.height.checked_sub(1) else {
        return Ok(true);
    };
    let Some(bytes) = reader.entry(log, Seq(last))? else {
        return Ok(false);
    };

    let (_, hash) = unpack_header(&bytes)
        .context("failed to decode the last entry that the receipt refers to")?;
    Ok(hash == theirs.head)
}

/// A [`Write`] adapter that buffers output and sends it to the client in chunks.
struct ChunkWriter {
    chunks: mpsc::Sender<BundleChunk>,
    buffer: BytesMut,
}

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.buffer.extend_from_slice(bytes);
        if self.buffer.len() >= CHUNK_BYTES {
            self.flush()?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let chunk = self.buffer.split().freeze();
        self.chunks
            .blocking_send(Ok(chunk))
            .map_err(|_| io::Error::from(ErrorKind::BrokenPipe))
    }
}

fn is_broken_pipe(error: &anyhow::Error) -> bool {
    error
        .chain()
        .filter_map(|cause| cause.downcast_ref::<io::Error>())
        .any(|error| error.kind() == ErrorKind::BrokenPipe)
}
