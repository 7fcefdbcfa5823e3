//! Rebuild of a store from its entries, used when derived data is corrupt.
//!
//! Rows, views, events and the digest are all derived from the entries. The rebuild scans the old store for entries
//! with valid signatures, then replays them into an empty store in their original order of arrival.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vatra_model::certificate::SignedCertificate;
use vatra_model::charter::Charter;
use vatra_model::erasure::ErasureLedger;
use vatra_model::fork::stray_log;
use vatra_model::pack::Packer;
use vatra_model::wire::LogDescriptor;
use vatra_model::{
    Change, CheckedEntry, Head, Incarnation, InjectedScheme, LogId, NodeKey, Position, Seq, WallMs,
    codec,
};
use vatra_projection::crash_marker::CrashMarker;
use vatra_projection::entry_codec::unpack_entry;
use vatra_projection::incarnations::{self, IncarnationRequest};
use vatra_projection::metrics::ProjectorMetrics;
use vatra_projection::projector::Projector;
use vatra_projection::rows::{
    DELETION_PROGRESS, IncarnationRow, current_incarnation, stored_deletion_progress,
    stored_erasure_ledger, stored_state,
};
use vatra_projection::strays;
use vatra_replica::{Batch, CheckedFork, CheckedLog, LogRow, Trust};
use vatra_seal::SealingKeys;
use vatra_store::{Commit, MetaKey, PAGE_ROWS_MAX, PageLimits, Reader, Snapshot, Store};

use crate::{CoreError, StartError, boot};

/// Maximum number of entries replayed in one commit.
const BATCH_ENTRIES_MAX: usize = 1_000;
/// Entries received within this many milliseconds share one receive time and one commit.
const BATCH_WINDOW_MS: u64 = 1_000;
/// Maximum number of entry bytes read per page.
const PAGE_BYTES: usize = 16 << 20;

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
}

/// Fills the empty store `new` with the readable entries of `old`. Returns the numbers of recovered and lost entries.
///
/// # Errors
///
/// Fails on an I/O error or if the new store runs out of space.
pub fn rebuild(
    old: &Store,
    new: &mut Store,
    mut owner: StoreOwner<'_>,
    now: WallMs,
    progress: impl FnMut(u64, u64),
) -> Result<(u64, u64), StartError> {
    let crash_marker = std::mem::take(&mut owner.crash_marker);
    let survey = scan_store(old, owner, now)?;
    replay(&old.reader(), &survey, new, now, crash_marker, progress)?;
    Ok((survey.entries.len() as u64, survey.lost))
}

/// Log with a valid descriptor, whose entries can be verified.
struct RecoveredLog {
    checked: CheckedLog,
    /// Sequence number at which a fork ends the log, or `u64::MAX` if it is not forked.
    end: u64,
    head: Head,
}

/// Location and receive time of an entry that passed verification.
struct RecoveredEntry {
    received: WallMs,
    position: Position,
    /// Log of the entry. For a stray, this differs from `stored`, the log ID under which the entry is stored.
    log: LogId,
    stored: LogId,
    seq: Seq,
}

/// Recoverable contents of a store.
struct StoreScan {
    charter: Charter,
    incarnation: IncarnationRow,
    /// Key of the node that owns the store.
    me: NodeKey,
    keys: SealingKeys,
    logs: BTreeMap<LogId, RecoveredLog>,
    forks: Vec<CheckedFork>,
    removed: ErasureLedger,
    /// Valid entries, in the order in which this node stored them.
    entries: Vec<RecoveredEntry>,
    /// Number of unreadable entries.
    lost: u64,
}

fn scan_store(store: &Store, owner: StoreOwner<'_>, now: WallMs) -> Result<StoreScan, StartError> {
    let old = &store.reader();
    let stored = old.counts()?.entries;
    let snapshot = old.snapshot()?;
    let charter = match snapshot.meta(MetaKey::CHARTER) {
        Ok(Some(bytes)) if Charter::decode(&bytes).is_ok() => {
            boot::newest_charter(old, owner.charter)?
        }
        _ => owner.charter.clone(),
    };

    let fallback = IncarnationRow {
        number: Incarnation(0),
        opened: now,
        boot: 0,
    };
    let incarnation = current_incarnation(old).ok().flatten().unwrap_or(fallback);
    let own_log = owner.certificate.certificate().log(incarnation.number);
    let mut packer = Packer::new();
    let trust = Trust::new(charter.clone()).with_scheme(owner.scheme);
    let own = LogDescriptor {
        certificate: owner.certificate.encode().into(),
        incarnation: incarnation.number,
    };
    let mut logs = recover_logs(&snapshot, &mut packer, &trust, own_log, own)?;

    let forks = strays::forks(old)?;
    for (log, fork) in &forks {
        if let Some(recovered) = logs.get_mut(log) {
            recovered.end = fork.seq;
        }
    }

    let times = receive_times(&snapshot, store.next_position());
    let mut found = Vec::new();

    // If this row is corrupt, the scan below recovers its contents from the statements in the logs.
    let mut forgotten = stored_erasure_ledger(old).unwrap_or_default();
    forgotten.apply_charter(&charter);

    let mut lost = 0;
    for (log, recovered) in &mut logs {
        let signer = recovered.checked.writer();
        lost += scan_log(
            old,
            *log,
            recovered,
            &times,
            now,
            &mut packer,
            &mut |located, entry| {
                forgotten.apply_entry(signer, entry, &charter);
                found.push(located);
            },
        )?;
    }

    // Entries of a log whose descriptor is lost were not scanned, so also compare with the stored count.
    lost = lost.max(stored.saturating_sub(found.len() as u64));
    found.sort_by_key(|entry| (entry.received, entry.position, entry.log, entry.seq));

    let me = owner.certificate.certificate().key;
    Ok(StoreScan {
        charter,
        incarnation,
        me,
        keys: owner.keys,
        logs,
        forks: forks.into_values().collect(),
        removed: forgotten,
        entries: found,
        lost,
    })
}

/// Replays the scanned entries into a new store.
fn replay(
    old: &Reader,
    scan: &StoreScan,
    store: &mut Store,
    now: WallMs,
    crash_marker: Box<dyn CrashMarker>,
    mut progress: impl FnMut(u64, u64),
) -> Result<(), CoreError> {
    let StoreScan {
        charter,
        logs,
        entries: found,
        ..
    } = scan;

    let snapshot = old.snapshot()?;
    let mut packer = Packer::new();
    let mut projector = Projector::open(
        &store.reader(),
        scan.incarnation,
        charter,
        ProjectorMetrics::default(),
    )?;
    projector.crash_marker = crash_marker;
    projector.set_keys(scan.keys.clone())?;

    let row = |recovered: &RecoveredLog| LogRow {
        descriptor: recovered.checked.descriptor.clone(),
        head: recovered.head,
    };
    let mut batch = Batch {
        logs: logs
            .iter()
            .map(|(log, recovered)| (*log, row(recovered)))
            .collect(),
        forks: scan.forks.clone(),
        charter: Some(charter.encode()),
        removals: Some(scan.removed.clone()),
        hlc: stored_state(old).unwrap_or_default().hlc,
        ..Batch::default()
    };

    let total = found.len() as u64;
    let mut rest = &found[..];
    loop {
        let received = rest.first().map_or(now, |first| first.received);
        let is_in_window =
            |entry: &&RecoveredEntry| entry.received.0 - received.0 < BATCH_WINDOW_MS;
        let (group, later) = rest.split_at(
            rest.iter()
                .take(BATCH_ENTRIES_MAX)
                .take_while(is_in_window)
                .count(),
        );
        for entry in group {
            let bytes = snapshot
                .entry(entry.stored, entry.seq)?
                .ok_or(CoreError::Inconsistent(
                    "entry disappeared during the rebuild",
                ))?;
            let checked =
                unpack_entry(&mut packer, &bytes)?.check(&logs[&entry.log].checked.public)?;

            // Use the replica's rule, which limits how far a remote timestamp can advance the local HLC.
            batch.hlc = batch.hlc.observe(checked.header().hlc, now);
            if entry.stored != entry.log {
                batch.strays.insert(checked.hash());
            }

            batch.entries.push(
                scan.removed
                    .deleted(logs[&entry.log].checked.certificate.member)
                    .strip(Arc::new(checked)),
            );
        }

        projector.write(store, &batch, scan.me, received)?;
        progress(total - later.len() as u64, total);
        if later.is_empty() {
            break;
        }

        rest = later;
        batch = Batch {
            hlc: batch.hlc,
            ..Batch::default()
        };
    }

    store.commit(&carried_over(old, &snapshot))?;
    Ok(())
}

/// Returns a commit with the state that cannot be derived from entries: incarnation history, address book, deletion
/// progress and site consensus state.
fn carried_over(old: &Reader, snapshot: &Snapshot) -> Commit {
    let mut commit = Commit::default();
    if let Ok(mut history) = incarnations::read(old)
        && let Some(last) = history.pop()
    {
        incarnations::append(&mut commit, history, last);
    }

    for key in [MetaKey::ADDRESS_BOOK, MetaKey::RESOLVED_NAMES] {
        commit.meta.extend(
            snapshot
                .meta(key)
                .ok()
                .flatten()
                .map(|addresses| (key, addresses)),
        );
    }

    if let Ok(mut progress) = stored_deletion_progress(old) {
        // The rebuild has applied every stored change, but only a restoration finds the entries that are missing.
        progress.restoring.merge(&progress.missing.clone());
        commit.meta.push((DELETION_PROGRESS, progress.encode()));
    }

    if let Ok(site) = snapshot.site_rows()
        && site.corrupt.is_empty()
    {
        commit
            .site
            .extend(site.rows.into_iter().map(|(key, row)| (key, Some(row))));
    }

    // This node's most recent entries may be among those lost, so open a new incarnation to avoid reusing sequence
    // numbers.
    IncarnationRequest::Repaired.save(&mut commit);
    commit
}

/// Returns every log whose descriptor can be recovered, from its row or, if that is corrupt, from its first entry.
fn recover_logs(
    snapshot: &Snapshot,
    packer: &mut Packer,
    trust: &Trust,
    own_log: LogId,
    own: LogDescriptor,
) -> Result<BTreeMap<LogId, RecoveredLog>, CoreError> {
    let page = snapshot.log_rows()?;
    let corrupt = page
        .corrupt
        .iter()
        .filter_map(|corruption| LogId::from_slice(&corruption.key));
    let mut without_row: BTreeSet<LogId> = corrupt.chain([own_log]).collect();
    let mut descriptors = BTreeMap::new();
    for (log, bytes) in &page.rows {
        match codec::decode::<LogRow>(bytes, "log row") {
            Ok(row) => drop(descriptors.insert(*log, row.descriptor)),
            Err(_) => drop(without_row.insert(*log)),
        }
    }

    for log in without_row {
        if let Some(descriptor) = descriptor_from_first_entry(snapshot, packer, log) {
            descriptors.entry(log).or_insert(descriptor);
        }
    }

    // Fall back to a descriptor built from the node's certificate, because no other node may have these entries.
    if snapshot
        .entries(own_log, Seq(0), Seq(u64::MAX), PageLimits::rows(1))?
        .last
        .is_some()
    {
        descriptors.entry(own_log).or_insert(own);
    }

    let recovered = descriptors.into_iter().filter_map(|(log, descriptor)| {
        let checked = trust
            .check_log(descriptor)
            .ok()
            .filter(|checked| checked.id == log)?;
        Some((
            log,
            RecoveredLog {
                checked,
                end: u64::MAX,
                head: Head::EMPTY,
            },
        ))
    });
    Ok(recovered.collect())
}

/// Reads a log's descriptor from its entry 0.
fn descriptor_from_first_entry(
    snapshot: &Snapshot,
    packer: &mut Packer,
    log: LogId,
) -> Option<LogDescriptor> {
    let entry = unpack_entry(packer, &snapshot.entry(log, Seq(0)).ok()??).ok()?;
    match Change::decode(entry.changes.first()?.bytes()?).ok()? {
        Change::Open(open) => Some(LogDescriptor {
            certificate: open.certificate.into(),
            incarnation: open.incarnation,
        }),
        _ => None,
    }
}

/// Returns the receive time and stream position of each entry, from the readable stream rows.
fn receive_times(snapshot: &Snapshot, end: Position) -> BTreeMap<(LogId, Seq), (WallMs, Position)> {
    let mut times = BTreeMap::new();
    for position in (1..end.0).map(Position) {
        if let Ok(Some(row)) = snapshot.stream_row(position)
            && !row.is_notice()
        {
            times
                .entry((row.log, row.seq))
                .or_insert((row.received, position));
        }
    }

    times
}

/// Verifies the entries and strays of a log, calls `on_entry` for each valid one, and advances the log's contiguous
/// head.
///
/// Returns the number of invalid entries.
fn scan_log(
    old: &Reader,
    log: LogId,
    recovered: &mut RecoveredLog,
    times: &BTreeMap<(LogId, Seq), (WallMs, Position)>,
    now: WallMs,
    packer: &mut Packer,
    on_entry: &mut dyn FnMut(RecoveredEntry, &CheckedEntry),
) -> Result<u64, CoreError> {
    let mut lost = 0;
    let mut verify = |stored: LogId, seq: Seq, bytes: &[u8]| -> Option<CheckedEntry> {
        let entry = unpack_entry(packer, bytes)
            .ok()?
            .check(&recovered.checked.public)
            .ok()?;
        let header = entry.header();
        if (header.log, header.seq) != (log, seq) {
            return None;
        }

        // Without a stream row, use the entry's creation time, which is a lower bound on its arrival.
        let unlisted = (header.hlc.wall().min(now), Position(u64::MAX));
        let (received, position) = times.get(&(stored, seq)).copied().unwrap_or(unlisted);
        on_entry(
            RecoveredEntry {
                received,
                position,
                log,
                stored,
                seq,
            },
            &entry,
        );
        Some(entry)
    };

    let mut from = Seq(0);
    loop {
        let limits = PageLimits {
            rows_max: PAGE_ROWS_MAX,
            bytes_max: PAGE_BYTES,
        };
        let page = old.entries(log, from, Seq(u64::MAX), limits)?;
        lost += page.corrupt.len() as u64;

        for row in &page.rows {
            let Some(entry) = verify(log, row.seq, &row.bytes) else {
                lost += 1;
                continue;
            };

            let follows =
                row.seq.0 == recovered.head.height && entry.header().prev == recovered.head.head;
            if follows && row.seq.0 < recovered.end {
                recovered.head = Head {
                    height: row.seq.0 + 1,
                    head: entry.hash(),
                };
            }
        }

        match page.last.and_then(Seq::next) {
            Some(next) if page.has_more => from = next,
            _ => break,
        }
    }

    if recovered.end < u64::MAX {
        for stray in strays::listed(old, log)? {
            let stored = stray_log(log, stray.hash);
            let seq = Seq(stray.seq);
            let is_valid = old
                .entry(stored, seq)?
                .is_some_and(|bytes| verify(stored, seq, &bytes).is_some());
            lost += u64::from(!is_valid);
        }
    }

    Ok(lost)
}
