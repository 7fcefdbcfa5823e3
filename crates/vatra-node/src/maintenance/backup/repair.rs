//! A store made anew from its entries, for one in which more than entries is damaged: all else follows from them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, ensure};
use vatra_model::certificate::SignedCertificate;
use vatra_model::charter::Charter;
use vatra_model::erasure::ErasureLedger;
use vatra_model::fork::stray_log;
use vatra_model::pack::Packer;
use vatra_model::wire::LogDescriptor;
use vatra_model::{
    AudienceId, Change, CheckedEntry, Head, Incarnation, InjectedScheme, LogId, NodeKey, Position, Realm, Seq, WallMs,
    codec,
};
use vatra_projection::crash_marker::CrashMarker;
use vatra_projection::entry_codec::unpack_entry;
use vatra_projection::incarnations::{self, IncarnationRequest};
use vatra_projection::metrics::ProjectorMetrics;
use vatra_projection::projector::Projector;
use vatra_projection::rows::{IncarnationRow, current_incarnation, stored_erasure_ledger, stored_state};
use vatra_projection::strays;
use vatra_replica::{Batch, CheckedFork, CheckedLog, LogRow, Trust};
use vatra_seal::SealingKeys;
use vatra_store::{Commit, MetaKey, PAGE_ROWS_MAX, PageLimits, Reader, Snapshot, Store, chown_like};

use super::files::{display_path, exchange, finalize_store, remove_dir, sibling_path};
use crate::bundles::RESERVED_BYTES;
use crate::config::NodeConfig;
use crate::core::boot;
use crate::health::free_space;
use crate::runtime::address_book::ADDRESS_BOOK_KEY;

/// What the name of a store begins with that a repair has replaced; the time in milliseconds since 1970 follows.
const KEPT: &str = "before-repair-";
/// The name of a store that is being made.
const STAGED: &str = "repairing";
/// Entries that are worked out together.
const BATCH_ENTRIES_MAX: usize = 1_000;
/// Entries that came within so many milliseconds get one time of receipt, and so share a commit.
const BATCH_WINDOW_MS: u64 = 1_000;
/// Bytes of entries that are read at a time.
const PAGE_BYTES: usize = 16 << 20;

/// A store that was made anew.
#[derive(Debug)]
pub struct RepairOutcome {
    /// Where the store is as it was.
    pub kept: PathBuf,
    /// Entries in the new one.
    pub entries: u64,
    /// Entries that could not be read.
    pub lost: u64,
}

/// Makes a stopped node's store anew from its entries and puts it in place. The old one is kept beside it. Subscribers
/// are told to begin again, as their places were in the old store. `progress` gets entries done and in all.
///
/// # Errors
/// The node runs, the store cannot be opened, or there is no room for another one. The store is then as it was.
pub fn repair(config: &NodeConfig, now: WallMs, progress: impl FnMut(u64, u64)) -> anyhow::Result<RepairOutcome> {
    let store_path = &config.store.path;
    // It stays open until it is replaced, so that no node starts on it.
    let old = boot::open(config)?;
    let staged = sibling_path(store_path, STAGED);
    remove_dir(&staged)?;
    check_staging_space(store_path, old.reader().disk_bytes())?;
    let rebuilt = boot::open_at(config, &staged).and_then(|mut new| {
        let crash_marker = CrashMarker::open(&boot::crash_marker_path(config));
        let owner = StoreOwner {
            certificate: &config.certificate,
            charter: &config.charter,
            scheme: None,
            keys: config.sealing.keys.clone(),
            crash_marker,
        };
        let rebuilt @ (entries, lost) = rebuild(&old, &mut new, owner, now, progress)?;
        ensure!(entries > 0 || lost == 0, "none of the {lost} entries is readable; the store is unchanged");
        drop(new);
        finalize_store(&staged)?;
        chown_like(&staged, &config.dir).with_context(|| display_path(&staged))?;
        Ok(rebuilt)
    });
    let (entries, lost) = rebuilt.inspect_err(|_| {
        // It is of no use; the store in place was not touched.
        let _ = fs::remove_dir_all(&staged);
    })?;
    let aside = sibling_path(store_path, &format!("{KEPT}{}", now.0));
    let kept = exchange(store_path, &staged, &aside)?.unwrap_or(aside);
    Ok(RepairOutcome { kept, entries, lost })
}

/// Whether another store can be made beside one and leaves the node room to write.
pub(super) fn check_staging_space(store: &Path, bytes: u64) -> anyhow::Result<()> {
    let parent_dir = store.parent().filter(|parent| *parent != Path::new("")).unwrap_or(Path::new("."));
    let device = |path: &Path| fs::metadata(path).map(|metadata| metadata.dev()).with_context(|| display_path(path));
    ensure!(
        device(store)? == device(parent_dir)?,
        "{} is a mount point, so it cannot be replaced by another store; move the store to a subdirectory of \
             that file system and update store.path in node.toml",
        store.display()
    );
    check_space(parent_dir, bytes)
}

/// Whether a copy of so many bytes leaves the node room to write.
pub(crate) fn check_space(dir: &Path, bytes: u64) -> anyhow::Result<()> {
    let (free, needed) = (free_space(dir).unwrap_or(u64::MAX), bytes.saturating_add(RESERVED_BYTES));
    ensure!(
        free >= needed,
        "not enough space in {} for another store: {free} bytes free, {needed} required; free up disk space",
        dir.display()
    );
    Ok(())
}

/// What an earlier repair has left beside a node's store: the store as it was, or a new one if the process ended over it.
/// While it is there, a node repairs nothing by itself.
pub(crate) fn earlier_repair(config: &NodeConfig) -> Option<PathBuf> {
    let staged = sibling_path(&config.store.path, STAGED);
    if staged.exists() {
        return Some(staged);
    }
    let prefix = sibling_path(&config.store.path, KEPT);
    let siblings = fs::read_dir(prefix.parent()?).ok()?.filter_map(|item| Some(item.ok()?.path()));
    let name = prefix.file_name()?.as_encoded_bytes();
    siblings.into_iter().find(|path| path.file_name().is_some_and(|other| other.as_encoded_bytes().starts_with(name)))
}

/// Whose store it is.
pub struct StoreOwner<'a> {
    /// The node's certificate.
    pub certificate: &'a SignedCertificate,
    /// The charter beside its configuration.
    pub charter: &'a Charter,
    /// How its world signs, if it is a simulated one.
    pub scheme: InjectedScheme,
    /// Its sealing keys; what they do not open is opened when the node gets the key.
    pub keys: SealingKeys,
    /// Entries that crash the program are held back here as well.
    pub crash_marker: CrashMarker,
}

/// Fills an empty store with what can be read of a damaged one. Gives how many entries there are, and how many could not
/// be read.
///
/// # Errors
/// The disk fails, or the new store has no room.
pub fn rebuild(
    old: &Store,
    new: &mut Store,
    mut owner: StoreOwner<'_>,
    now: WallMs,
    progress: impl FnMut(u64, u64),
) -> anyhow::Result<(u64, u64)> {
    let crash_marker = std::mem::take(&mut owner.crash_marker);
    let survey = scan_store(old, owner, now)?;
    replay(&old.reader(), &survey, new, (now, crash_marker), progress)?;
    Ok((survey.entries.len() as u64, survey.lost))
}

/// A log whose entries can be checked.
struct RecoveredLog {
    checked: CheckedLog,
    /// Where a fork cuts it short.
    end: u64,
    head: Head,
}

/// An entry that is whole.
struct RecoveredEntry {
    received: WallMs,
    position: Position,
    /// The log, and the name under which the entry is stored: another one for strays.
    log: LogId,
    stored: LogId,
    seq: Seq,
}

/// What can be read of a store.
struct StoreScan {
    charter: Charter,
    incarnation: IncarnationRow,
    /// Whose store it is.
    me: NodeKey,
    keys: SealingKeys,
    logs: BTreeMap<LogId, RecoveredLog>,
    forks: Vec<CheckedFork>,
    removed: ErasureLedger,
    /// In the order in which this node stored them.
    entries: Vec<RecoveredEntry>,
    /// Entries that cannot be read.
    lost: u64,
}

fn scan_store(store: &Store, owner: StoreOwner<'_>, now: WallMs) -> anyhow::Result<StoreScan> {
    let old = &store.reader();
    let stored = old.counts()?.entries;
    let snapshot = old.snapshot()?;
    let charter = match snapshot.meta(MetaKey::CHARTER) {
        Ok(Some(bytes)) if Charter::decode(&bytes).is_ok() => boot::newest_charter(old, owner.charter)?,
        _ => owner.charter.clone(),
    };
    let fallback = IncarnationRow { number: Incarnation(0), opened: now, boot: 0 };
    let incarnation = current_incarnation(old).ok().flatten().unwrap_or(fallback);
    let own_log = owner.certificate.certificate().log(incarnation.number, &AudienceId::FEDERATION);
    let mut packer = Packer::new();
    let trust = Trust::new(charter.clone()).with_scheme(owner.scheme);
    let own = LogDescriptor {
        certificate: owner.certificate.encode().into(),
        incarnation: incarnation.number,
        audience: AudienceId::FEDERATION,
        realm: Realm::OPS,
    };
    let mut logs = recover_logs(&snapshot, &mut packer, &trust, (own_log, own))?;
    let forks = strays::forks(old)?;
    for (log, fork) in &forks {
        if let Some(recovered) = logs.get_mut(log) {
            recovered.end = fork.seq;
        }
    }
    let times = receive_times(&snapshot, store.next_position());
    let mut found = Vec::new();
    // If that row is damaged, the statements in the logs say the same.
    let mut forgotten = stored_erasure_ledger(old).unwrap_or_default();
    let mut lost = 0;
    for (log, recovered) in &mut logs {
        let (member, end) = (
            recovered.checked.certificate.member,
            charter.log_end(recovered.checked.certificate.member, &recovered.checked.certificate.key, log),
        );
        let is_open = recovered.checked.descriptor.audience == AudienceId::FEDERATION;
        lost += scan_log(old, *log, recovered, &times, now, &mut packer, &mut |located, entry| {
            if is_open && end.is_none_or(|end| end.covers(located.seq, entry.hash())) {
                forgotten.apply_entry(member, entry, true);
            }
            found.push(located);
        })?;
    }
    // Of a log that nothing tells of any more, no entry can be checked.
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

/// Fills a new store with what was found in the old one.
fn replay(
    old: &Reader,
    scan: &StoreScan,
    store: &mut Store,
    (now, crash_marker): (WallMs, CrashMarker),
    mut progress: impl FnMut(u64, u64),
) -> anyhow::Result<()> {
    let StoreScan { charter, logs, entries: found, .. } = scan;
    let snapshot = old.snapshot()?;
    let mut packer = Packer::new();
    let mut projector = Projector::open(&store.reader(), scan.incarnation, charter, ProjectorMetrics::default())?;
    projector.crash_marker = crash_marker;
    projector.set_keys(scan.keys.clone())?;
    let row =
        |recovered: &RecoveredLog| LogRow { descriptor: recovered.checked.descriptor.clone(), head: recovered.head };
    let mut batch = Batch {
        logs: logs.iter().map(|(log, recovered)| (*log, row(recovered))).collect(),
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
        let is_in_window = |entry: &&RecoveredEntry| entry.received.0 - received.0 < BATCH_WINDOW_MS;
        let (group, later) = rest.split_at(rest.iter().take(BATCH_ENTRIES_MAX).take_while(is_in_window).count());
        for entry in group {
            let bytes = snapshot.entry(entry.stored, entry.seq)?.context("entry disappeared during the rebuild")?;
            let checked = unpack_entry(&mut packer, &bytes)?.check(&logs[&entry.log].checked.public)?;
            // By the rule of the replica: nobody else's stamp carries this clock away.
            batch.hlc = batch.hlc.observe(checked.header().hlc, now);
            if entry.stored != entry.log {
                batch.strays.insert(checked.hash());
            }
            batch
                .entries
                .push(scan.removed.for_member(logs[&entry.log].checked.certificate.member).strip(Arc::new(checked)));
        }
        projector.write(store, &batch, scan.me, received)?;
        progress(total - later.len() as u64, total);
        if later.is_empty() {
            break;
        }
        (rest, batch) = (later, Batch { hlc: batch.hlc, ..Batch::default() });
    }

    store.commit(&carried_over(old, &snapshot))?;
    Ok(())
}

/// What does not follow from entries: the incarnations that there were, where others are, and what the site agreed on.
fn carried_over(old: &Reader, snapshot: &Snapshot) -> Commit {
    let mut commit = Commit::default();
    if let Ok(mut history) = incarnations::read(old)
        && let Some(last) = history.pop()
    {
        incarnations::append(&mut commit, history, last);
    }
    if let Ok(Some(addresses)) = snapshot.meta(ADDRESS_BOOK_KEY) {
        commit.meta.push((ADDRESS_BOOK_KEY, addresses));
    }
    if let Ok(site) = snapshot.site_rows()
        && site.corrupt.is_empty()
    {
        commit.site.extend(site.rows.into_iter().map(|(key, row)| (key, Some(row))));
    }
    // What this node wrote last may be among what was lost: it never numbers an entry again.
    IncarnationRequest::Repaired.save(&mut commit);
    commit
}

/// All logs that can be told: by their rows, or, where these are damaged, by their first entries.
fn recover_logs(
    snapshot: &Snapshot,
    packer: &mut Packer,
    trust: &Trust,
    (own_log, own): (LogId, LogDescriptor),
) -> anyhow::Result<BTreeMap<LogId, RecoveredLog>> {
    let page = snapshot.log_rows()?;
    let corrupt = page.corrupt.iter().filter_map(|corruption| LogId::from_slice(&corruption.key));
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
    // What this node wrote is what others may lack.
    if snapshot.entries(own_log, Seq(0), Seq(u64::MAX), PageLimits::rows(1))?.last.is_some() {
        descriptors.entry(own_log).or_insert(own);
    }
    let recovered = descriptors.into_iter().filter_map(|(log, descriptor)| {
        let checked = trust.check_log(descriptor).ok().filter(|checked| checked.id == log)?;
        Some((log, RecoveredLog { checked, end: u64::MAX, head: Head::EMPTY }))
    });
    Ok(recovered.collect())
}

/// What entry 0 of a log says of it.
fn descriptor_from_first_entry(snapshot: &Snapshot, packer: &mut Packer, log: LogId) -> Option<LogDescriptor> {
    let entry = unpack_entry(packer, &snapshot.entry(log, Seq(0)).ok()??).ok()?;
    match Change::decode(entry.changes.first()?.bytes()?).ok()? {
        Change::Open(open) => Some(LogDescriptor {
            certificate: open.certificate.into(),
            incarnation: open.incarnation,
            audience: open.audience,
            realm: entry.header.realm,
        }),
        _ => None,
    }
}

/// When this node stored each entry, and where in its stream, as far as the stream can be read.
fn receive_times(snapshot: &Snapshot, end: Position) -> BTreeMap<(LogId, Seq), (WallMs, Position)> {
    let mut times = BTreeMap::new();
    for position in (1..end.0).map(Position) {
        if let Ok(Some(row)) = snapshot.stream_row(position)
            && !row.is_notice()
        {
            times.entry((row.log, row.seq)).or_insert((row.received, position));
        }
    }
    times
}

/// Finds all whole entries of a log, its strays too, and how far it goes without a gap; says how many are not whole.
fn scan_log(
    old: &Reader,
    log: LogId,
    recovered: &mut RecoveredLog,
    times: &BTreeMap<(LogId, Seq), (WallMs, Position)>,
    now: WallMs,
    packer: &mut Packer,
    on_entry: &mut dyn FnMut(RecoveredEntry, &CheckedEntry),
) -> anyhow::Result<u64> {
    let mut lost = 0;
    let mut verify = |stored: LogId, seq: Seq, bytes: &[u8]| -> Option<CheckedEntry> {
        let entry = unpack_entry(packer, bytes).ok()?.check(&recovered.checked.public).ok()?;
        let header = entry.header();
        if (header.log, header.seq) != (log, seq) {
            return None;
        }
        // One without a place in the stream came no earlier than it was made.
        let unlisted = (header.hlc.wall().min(now), Position(u64::MAX));
        let (received, position) = times.get(&(stored, seq)).copied().unwrap_or(unlisted);
        on_entry(RecoveredEntry { received, position, log, stored, seq }, &entry);
        Some(entry)
    };
    let mut from = Seq(0);
    loop {
        let limits = PageLimits { rows_max: PAGE_ROWS_MAX, bytes_max: PAGE_BYTES };
        let page = old.entries(log, from, Seq(u64::MAX), limits)?;
        lost += page.corrupt.len() as u64;
        for row in &page.rows {
            let Some(entry) = verify(log, row.seq, &row.bytes) else {
                lost += 1;
                continue;
            };
            let follows = row.seq.0 == recovered.head.height && entry.header().prev == recovered.head.head;
            if follows && row.seq.0 < recovered.end {
                recovered.head = Head { height: row.seq.0 + 1, head: entry.hash() };
            }
        }
        match page.last.and_then(Seq::next) {
            Some(next) if page.has_more => from = next,
            _ => break,
        }
    }
    if recovered.end < u64::MAX {
        for stray in strays::listed(old, log)? {
            let (stored, seq) = (stray_log(log, stray.hash), Seq(stray.seq));
            let is_valid = old.entry(stored, seq)?.is_some_and(|bytes| verify(stored, seq, &bytes).is_some());
            lost += u64::from(!is_valid);
        }
    }
    Ok(lost)
}
