//! A store made anew from its entries, for one in which more than entries is damaged: all else follows from them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, ensure};
use vatra_model::certificate::SignedCertificate;
use vatra_model::charter::Charter;
use vatra_model::erasure::Forgotten;
use vatra_model::fork::stray_log;
use vatra_model::pack::Packer;
use vatra_model::wire::LogDescriptor;
use vatra_model::{
    AudienceId, Change, CheckedEntry, Head, Incarnation, Injected, LogId, NodeKey, Position, Realm, Seq, WallMs, codec,
};
use vatra_projection::crash_marker::CrashMarker;
use vatra_projection::entry_codec::unpack_entry;
use vatra_projection::incarnations::{self, Order};
use vatra_projection::metrics::ProjectorMetrics;
use vatra_projection::projector::Projector;
use vatra_projection::rows::{IncarnationRow, present_incarnation, stored_forgotten, stored_state};
use vatra_projection::strays;
use vatra_replica::{Batch, CheckedFork, CheckedLog, LogRow, Trust};
use vatra_seal::SealingKeys;
use vatra_store::{Commit, MetaKey, PAGE_ROWS_MAX, PageLimits, Reader, Snapshot, Store, hand_over};

use super::files::{beside, exchange, leave, named, remove_dir};
use crate::bundles::SPARED_BYTES;
use crate::config::NodeConfig;
use crate::core::boot;
use crate::health::space_of;
use crate::runtime::address_book::WHEREABOUTS;

/// What the name of a store begins with that a repair has replaced; the time in milliseconds since 1970 follows.
const KEPT: &str = "before-repair-";
/// The name of a store that is being made.
const STAGED: &str = "repairing";
/// Entries that are worked out together.
const ENTRIES_TOGETHER: usize = 1_000;
/// Entries that came within so many milliseconds get one time of receipt, and so share a commit.
const RECEIVED_TOGETHER_MS: u64 = 1_000;
/// Bytes of entries that are read at a time.
const PAGE_BYTES: usize = 16 << 20;

/// A store that was made anew.
#[derive(Debug)]
pub struct Repaired {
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
pub fn repair(config: &NodeConfig, now: WallMs, progress: impl FnMut(u64, u64)) -> anyhow::Result<Repaired> {
    let place = &config.store.path;
    // It stays open until it is replaced, so that no node starts on it.
    let old = boot::open(config)?;
    let staged = beside(place, STAGED);
    remove_dir(&staged)?;
    check_room(place, old.reader().disk_bytes())?;
    let made = boot::open_at(config, &staged).and_then(|mut new| {
        let crash_marker = CrashMarker::open(&boot::crash_marker_path(config));
        let owner = Owner {
            certificate: &config.certificate,
            charter: &config.charter,
            scheme: None,
            keys: config.sealing.keys.clone(),
            crash_marker,
        };
        let made @ (entries, lost) = rebuild(&old, &mut new, owner, now, progress)?;
        ensure!(entries > 0 || lost == 0, "none of the {lost} entries can be read; the store is as it was");
        drop(new);
        leave(&staged)?;
        hand_over(&staged, &config.dir).with_context(|| named(&staged))?;
        Ok(made)
    });
    let (entries, lost) = made.inspect_err(|_| {
        // It is of no use; the store in place was not touched.
        let _ = fs::remove_dir_all(&staged);
    })?;
    let aside = beside(place, &format!("{KEPT}{}", now.0));
    let kept = exchange(place, &staged, &aside)?.unwrap_or(aside);
    Ok(Repaired { kept, entries, lost })
}

/// Whether another store can be made beside one and leaves the node room to write.
pub(super) fn check_room(store: &Path, bytes: u64) -> anyhow::Result<()> {
    let beside = store.parent().filter(|parent| *parent != Path::new("")).unwrap_or(Path::new("."));
    let device = |path: &Path| fs::metadata(path).map(|metadata| metadata.dev()).with_context(|| named(path));
    ensure!(
        device(store)? == device(beside)?,
        "{} is a file system of its own, so that no other store can take its place: move the store into a directory on it \
         (node.toml, store.path)",
        store.display()
    );
    check_space(beside, bytes)
}

/// Whether a copy of so many bytes leaves the node room to write.
pub(crate) fn check_space(beside: &Path, bytes: u64) -> anyhow::Result<()> {
    let (free, needed) = (space_of(beside).unwrap_or(u64::MAX), bytes.saturating_add(SPARED_BYTES));
    ensure!(free >= needed, "{} has {free} bytes left, and another store takes {needed}: free some", beside.display());
    Ok(())
}

/// What an earlier repair has left beside a node's store: the store as it was, or a new one if the process ended over it.
/// While it is there, a node repairs nothing by itself.
pub(crate) fn earlier_repair(config: &NodeConfig) -> Option<PathBuf> {
    let staged = beside(&config.store.path, STAGED);
    if staged.exists() {
        return Some(staged);
    }
    let begin = beside(&config.store.path, KEPT);
    let neighbours = fs::read_dir(begin.parent()?).ok()?.filter_map(|item| Some(item.ok()?.path()));
    let name = begin.file_name()?.as_encoded_bytes();
    neighbours.into_iter().find(|path| path.file_name().is_some_and(|other| other.as_encoded_bytes().starts_with(name)))
}

/// Whose store it is.
pub struct Owner<'a> {
    /// The node's certificate.
    pub certificate: &'a SignedCertificate,
    /// The charter beside its configuration.
    pub charter: &'a Charter,
    /// How its world signs, if it is a simulated one.
    pub scheme: Injected,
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
    mut owner: Owner<'_>,
    now: WallMs,
    progress: impl FnMut(u64, u64),
) -> anyhow::Result<(u64, u64)> {
    let crash_marker = std::mem::take(&mut owner.crash_marker);
    let survey = survey(old, owner, now)?;
    fill(&old.reader(), &survey, new, (now, crash_marker), progress)?;
    Ok((survey.found.len() as u64, survey.lost))
}

/// A log whose entries can be checked.
struct KnownLog {
    checked: CheckedLog,
    /// Where a fork cuts it short.
    end: u64,
    head: Head,
}

/// An entry that is whole.
struct Found {
    received: WallMs,
    position: Position,
    /// The log, and the name under which the entry is stored: another one for strays.
    log: LogId,
    stored: LogId,
    seq: Seq,
}

/// What can be read of a store.
struct Survey {
    charter: Charter,
    incarnation: IncarnationRow,
    /// Whose store it is.
    me: NodeKey,
    keys: SealingKeys,
    logs: BTreeMap<LogId, KnownLog>,
    forks: Vec<CheckedFork>,
    forgotten: Forgotten,
    /// In the order in which this node stored them.
    found: Vec<Found>,
    /// Entries that cannot be read.
    lost: u64,
}

fn survey(store: &Store, owner: Owner<'_>, now: WallMs) -> anyhow::Result<Survey> {
    let old = &store.reader();
    let stored = old.counts()?.entries;
    let snapshot = old.snapshot()?;
    let charter = match snapshot.meta(MetaKey::CHARTER) {
        Ok(Some(bytes)) if Charter::decode(&bytes).is_ok() => boot::newest_charter(old, owner.charter)?,
        _ => owner.charter.clone(),
    };
    let nothing = IncarnationRow { number: Incarnation(0), opened: now, boot: 0 };
    let incarnation = present_incarnation(old).ok().flatten().unwrap_or(nothing);
    let own_log = owner.certificate.certificate().log(incarnation.number, &AudienceId::FEDERATION);
    let mut packer = Packer::new();
    let trust = Trust::new(charter.clone()).with_scheme(owner.scheme);
    let own = LogDescriptor {
        certificate: owner.certificate.encode().into(),
        incarnation: incarnation.number,
        audience: AudienceId::FEDERATION,
        realm: Realm::OPS,
    };
    let mut logs = known_logs(&snapshot, &mut packer, &trust, (own_log, own))?;
    let forks = strays::forks(old)?;
    for (log, fork) in &forks {
        if let Some(known) = logs.get_mut(log) {
            known.end = fork.place;
        }
    }
    let times = times_of_receipt(&snapshot, store.next_position());
    let mut found = Vec::new();
    // If that row is damaged, the statements in the logs say the same.
    let mut forgotten = stored_forgotten(old).unwrap_or_default();
    let mut lost = 0;
    for (log, known) in &mut logs {
        let (member, end) = (
            known.checked.certificate.member,
            charter.end_of(known.checked.certificate.member, &known.checked.certificate.key, log),
        );
        let is_open = known.checked.descriptor.audience == AudienceId::FEDERATION;
        lost += look_through(old, *log, known, &times, now, &mut packer, &mut |place, entry| {
            if is_open && end.is_none_or(|end| end.covers(place.seq, entry.hash())) {
                forgotten.learn(member, entry, true);
            }
            found.push(place);
        })?;
    }
    // Of a log that nothing tells of any more, no entry can be checked.
    lost = lost.max(stored.saturating_sub(found.len() as u64));
    found.sort_by_key(|entry| (entry.received, entry.position, entry.log, entry.seq));
    let me = owner.certificate.certificate().key;
    Ok(Survey {
        charter,
        incarnation,
        me,
        keys: owner.keys,
        logs,
        forks: forks.into_values().collect(),
        forgotten,
        found,
        lost,
    })
}

/// Fills a new store with what was found in the old one.
fn fill(
    old: &Reader,
    survey: &Survey,
    store: &mut Store,
    (now, crash_marker): (WallMs, CrashMarker),
    mut progress: impl FnMut(u64, u64),
) -> anyhow::Result<()> {
    let Survey { charter, logs, found, .. } = survey;
    let snapshot = old.snapshot()?;
    let mut packer = Packer::new();
    let mut projector = Projector::open(&store.reader(), survey.incarnation, charter, ProjectorMetrics::default())?;
    projector.crash_marker = crash_marker;
    projector.use_keys(survey.keys.clone())?;
    let row = |known: &KnownLog| LogRow { descriptor: known.checked.descriptor.clone(), head: known.head };
    let mut batch = Batch {
        logs: logs.iter().map(|(log, known)| (*log, row(known))).collect(),
        forks: survey.forks.clone(),
        charter: Some(charter.encode()),
        forgotten: Some(survey.forgotten.clone()),
        hlc: stored_state(old).unwrap_or_default().hlc,
        ..Batch::default()
    };
    let total = found.len() as u64;
    let mut rest = &found[..];
    loop {
        let received = rest.first().map_or(now, |first| first.received);
        let is_together = |entry: &&Found| entry.received.0 - received.0 < RECEIVED_TOGETHER_MS;
        let (group, later) = rest.split_at(rest.iter().take(ENTRIES_TOGETHER).take_while(is_together).count());
        for entry in group {
            let bytes = snapshot.entry(entry.stored, entry.seq)?.context("an entry is gone while it is copied")?;
            let checked = unpack_entry(&mut packer, &bytes)?.check(&logs[&entry.log].checked.public)?;
            // By the rule of the replica: nobody else's stamp carries this clock away.
            batch.hlc = batch.hlc.observe(checked.header().hlc, now);
            if entry.stored != entry.log {
                batch.strays.insert(checked.hash());
            }
            batch
                .entries
                .push(survey.forgotten.of(logs[&entry.log].checked.certificate.member).strip(Arc::new(checked)));
        }
        projector.write(store, &batch, survey.me, received)?;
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
    if let Ok(mut noted) = incarnations::read(old)
        && let Some(last) = noted.pop()
    {
        incarnations::note(&mut commit, noted, last);
    }
    if let Ok(Some(addresses)) = snapshot.meta(WHEREABOUTS) {
        commit.meta.push((WHEREABOUTS, addresses));
    }
    if let Ok(site) = snapshot.site_rows()
        && site.damaged.is_empty()
    {
        commit.site.extend(site.rows.into_iter().map(|(key, row)| (key, Some(row))));
    }
    // What this node wrote last may be among what was lost: it never numbers an entry again.
    Order::Repaired.give(&mut commit);
    commit
}

/// All logs that can be told: by their rows, or, where these are damaged, by their first entries.
fn known_logs(
    snapshot: &Snapshot,
    packer: &mut Packer,
    trust: &Trust,
    (own_log, own): (LogId, LogDescriptor),
) -> anyhow::Result<BTreeMap<LogId, KnownLog>> {
    let page = snapshot.log_rows()?;
    let damaged = page.damaged.iter().filter_map(|damage| LogId::from_slice(&damage.key));
    let mut without_row: BTreeSet<LogId> = damaged.chain([own_log]).collect();
    let mut descriptors = BTreeMap::new();
    for (log, bytes) in &page.rows {
        match codec::decode::<LogRow>(bytes, "a log's row") {
            Ok(row) => drop(descriptors.insert(*log, row.descriptor)),
            Err(_) => drop(without_row.insert(*log)),
        }
    }
    for log in without_row {
        if let Some(descriptor) = described_by_itself(snapshot, packer, log) {
            descriptors.entry(log).or_insert(descriptor);
        }
    }
    // What this node wrote is what others may lack.
    if snapshot.entries(own_log, Seq(0), Seq(u64::MAX), PageLimits::rows(1))?.last.is_some() {
        descriptors.entry(own_log).or_insert(own);
    }
    let known = descriptors.into_iter().filter_map(|(log, descriptor)| {
        let checked = trust.check_log(descriptor).ok().filter(|checked| checked.id == log)?;
        Some((log, KnownLog { checked, end: u64::MAX, head: Head::EMPTY }))
    });
    Ok(known.collect())
}

/// What entry 0 of a log says of it.
fn described_by_itself(snapshot: &Snapshot, packer: &mut Packer, log: LogId) -> Option<LogDescriptor> {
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
fn times_of_receipt(snapshot: &Snapshot, end: Position) -> BTreeMap<(LogId, Seq), (WallMs, Position)> {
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
fn look_through(
    old: &Reader,
    log: LogId,
    known: &mut KnownLog,
    times: &BTreeMap<(LogId, Seq), (WallMs, Position)>,
    now: WallMs,
    packer: &mut Packer,
    found: &mut dyn FnMut(Found, &CheckedEntry),
) -> anyhow::Result<u64> {
    let mut lost = 0;
    let mut take = |stored: LogId, seq: Seq, bytes: &[u8]| -> Option<CheckedEntry> {
        let entry = unpack_entry(packer, bytes).ok()?.check(&known.checked.public).ok()?;
        let header = entry.header();
        if (header.log, header.seq) != (log, seq) {
            return None;
        }
        // One without a place in the stream came no earlier than it was made.
        let unlisted = (header.hlc.wall().min(now), Position(u64::MAX));
        let (received, position) = times.get(&(stored, seq)).copied().unwrap_or(unlisted);
        found(Found { received, position, log, stored, seq }, &entry);
        Some(entry)
    };
    let mut from = Seq(0);
    loop {
        let limits = PageLimits { rows_max: PAGE_ROWS_MAX, bytes_max: PAGE_BYTES };
        let page = old.entries(log, from, Seq(u64::MAX), limits)?;
        lost += page.damaged.len() as u64;
        for row in &page.rows {
            let Some(entry) = take(log, row.seq, &row.bytes) else {
                lost += 1;
                continue;
            };
            let follows = row.seq.0 == known.head.height && entry.header().prev == known.head.head;
            if follows && row.seq.0 < known.end {
                known.head = Head { height: row.seq.0 + 1, head: entry.hash() };
            }
        }
        match page.last.and_then(Seq::next) {
            Some(next) if page.is_cut => from = next,
            _ => break,
        }
    }
    if known.end < u64::MAX {
        for stray in strays::listed(old, log)? {
            let (stored, seq) = (stray_log(log, stray.hash), Seq(stray.seq));
            let is_whole = old.entry(stored, seq)?.is_some_and(|bytes| take(stored, seq, &bytes).is_some());
            lost += u64::from(!is_whole);
        }
    }
    Ok(lost)
}
