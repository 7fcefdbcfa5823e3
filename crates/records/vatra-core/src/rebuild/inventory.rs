//! The first pass of a rebuild: finds and verifies the entries of all sources, and remembers where they are.

use std::collections::{BTreeMap, BTreeSet};

use vatra_projection::entry_codec::{PACKED_ENTRY_BYTES_MAX, packed_entry_len, unpack_entry};
use vatra_projection::quarantine::Quarantine;
use vatra_projection::{incarnations, strays};
use vatra_protocol::certificate::SignedCertificate;
use vatra_protocol::charter::MemberRole;
use vatra_protocol::entry::ENTRY_VERSION;
use vatra_protocol::erasure::ErasureLedger;
use vatra_protocol::fork::{ForkProof, SignedHeader, stray_log};
use vatra_protocol::pack::Packer;
use vatra_protocol::wire::LogDescriptor;
use vatra_protocol::{
    CheckedEntry, Entry, EntryHash, Head, LogId, MemberCode, Position, Seq, WallMs, codec,
};
use vatra_replica::{CheckedFork, CheckedLog, LogRow, Trust};
use vatra_schema::Change;
use vatra_store::{FenceState, FileSpan, PageLimits, Reader, Salvage, Space, StreamRow};

use super::Sources;
use super::retractions::shows_change;
use crate::CoreError;

/// Row and byte limits of each read.
const PAGE: PageLimits = PageLimits {
    rows_max: 4_096,
    bytes_max: 4 << 20,
};

/// The verified contents of the sources.
pub(super) struct Inventory<'a> {
    pub(super) trust: Trust,
    now: WallMs,
    packer: Packer,
    pub(super) logs: BTreeMap<LogId, CheckedLog>,
    pub(super) forks: BTreeMap<LogId, CheckedFork>,
    pub(super) ledger: ErasureLedger,
    pub(super) entries: BTreeMap<EntryKey, Found<'a>>,
    /// Entries whose rows are intact, but which are invalid or belong to no admitted log.
    pub(super) rejected: BTreeSet<(LogId, Seq)>,
    /// The entries that have taken effect in any source, by storage ID, and whether more than a label or an ending has.
    /// `None` if a stream is damaged.
    shown: Option<BTreeMap<(LogId, Seq), bool>>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct EntryKey {
    pub(super) log: LogId,
    pub(super) seq: u64,
    pub(super) hash: EntryHash,
}

/// The most complete copy of an entry.
pub(super) struct Found<'a> {
    source: &'a Salvage,
    place: Place,
    prev: EntryHash,
    /// Number of changes whose bytes this copy has.
    changes: usize,
    pub(super) is_announcement: bool,
    /// Whether some source has the entry in a row, which shows that it was committed.
    is_committed: bool,
    pub(super) received: WallMs,
    position: Position,
}

#[derive(Clone, Copy)]
enum Place {
    /// A row under this ID, which for a stray differs from its log.
    Row(LogId),
    Raw(FileSpan),
}

impl Place {
    /// Returns the ID by which stream rows refer to an entry of `log` in this place.
    fn storage_id(self, log: LogId) -> LogId {
        match self {
            Place::Row(stored) => stored,
            Place::Raw(_) => log,
        }
    }
}

/// The time and stream position at which each stored entry first took effect.
type Arrivals = BTreeMap<(LogId, Seq), (WallMs, Position)>;

impl Found<'_> {
    /// Returns whether the entry has a stream row in its source.
    pub(super) fn has_event(&self) -> bool {
        self.position > Position(0)
    }

    pub(super) fn read(
        &self,
        key: &EntryKey,
        packer: &mut Packer,
    ) -> Result<CheckedEntry, CoreError> {
        let bytes =
            match self.place {
                Place::Row(stored) => self.source.reader().entry(stored, Seq(key.seq))?.ok_or(
                    CoreError::Inconsistent("entry disappeared during the rebuild"),
                )?,
                Place::Raw(span) => self.source.read(span),
            };

        Ok(unpack_entry(packer, &bytes)?.check_again(key.hash)?)
    }
}

impl<'a> Inventory<'a> {
    pub(super) fn new(trust: Trust, ledger: ErasureLedger, now: WallMs) -> Inventory<'a> {
        Inventory {
            trust,
            now,
            packer: Packer::new(),
            logs: BTreeMap::new(),
            forks: BTreeMap::new(),
            ledger,
            entries: BTreeMap::new(),
            rejected: BTreeSet::new(),
            shown: Some(BTreeMap::new()),
        }
    }

    /// Reads all `sources`. `progress` receives the number of entries found so far.
    pub(super) fn collect(
        &mut self,
        sources: Sources<'a>,
        owner: &SignedCertificate,
        progress: &mut dyn FnMut(u64),
    ) -> Result<(), CoreError> {
        self.add_logs(sources, owner)?;

        if let Some(backup) = sources.backup {
            self.add_entries(backup, progress)?;
            let is_forged = self
                .rejected
                .iter()
                .any(|(log, _)| self.logs.contains_key(log));
            if is_forged || !backup.damaged().is_empty() {
                return Err(CoreError::Inconsistent("the backup is damaged"));
            }
            self.rejected.clear();
        }
        if let Some(present) = sources.present {
            self.add_entries(present, progress)?;
        }

        for source in sources.stores() {
            for fork in strays::forks(source.reader())
                .unwrap_or_default()
                .into_values()
            {
                self.add_fork(fork.log, fork.proof);
            }
        }
        self.resolve_conflicts()
    }

    /// Adds the logs that have rows, and this node's own, whose entries may exist nowhere else.
    fn add_logs(
        &mut self,
        sources: Sources<'_>,
        owner: &SignedCertificate,
    ) -> Result<(), CoreError> {
        let mut own = BTreeSet::new();
        if let FenceState::Valid(mark) = sources.fence.state() {
            own.insert(mark.incarnation);
        }

        for source in sources.stores() {
            let history = incarnations::read(source.reader()).unwrap_or_default();
            own.extend(history.iter().map(|known| known.number));
            for (_, bytes) in source.reader().log_rows()?.rows {
                if let Ok(row) = codec::decode::<LogRow>(&bytes, "log row") {
                    self.add_log(row.descriptor);
                }
            }
        }

        for incarnation in own {
            self.add_log(LogDescriptor {
                certificate: owner.encode().into(),
                incarnation,
            });
        }

        Ok(())
    }

    fn add_log(&mut self, descriptor: LogDescriptor) {
        if let Ok(log) = self.trust.check_log(descriptor) {
            self.logs.entry(log.id).or_insert(log);
        }
    }

    fn add_entries(
        &mut self,
        source: &'a Salvage,
        progress: &mut dyn FnMut(u64),
    ) -> Result<(), CoreError> {
        let mut arrivals = Arrivals::new();
        for_each_change(source.reader(), |row| {
            arrivals
                .entry((row.log, row.seq))
                .or_insert((row.received, row.position));
            if let Some(shown) = &mut self.shown {
                *shown.entry((row.log, row.seq)).or_default() |= shows_change(row);
            }
        })?;
        if source.damaged().contains(&Space::Stream) {
            self.shown = None;
        }

        // The backup was read first, but consumers have followed this store. What only the backup has reaches them now.
        if !arrivals.is_empty() {
            for (key, found) in &mut self.entries {
                let stored = found.place.storage_id(key.log);
                match arrivals.get(&(stored, Seq(key.seq))) {
                    Some(arrival) => (found.received, found.position) = *arrival,
                    None if found.has_event() => found.received = self.now,
                    None => {}
                }
            }
        }

        let mut needs_search = source.damaged().contains(&Space::Entries);
        let snapshot = source.reader().snapshot()?;
        let mut after = None;
        loop {
            let page = snapshot.entries_after(after, PAGE)?;
            for row in &page.rows {
                // A damaged branch page can hide a row from lookups that a scan still reaches.
                if snapshot.entry(row.log, row.seq)?.is_none() {
                    needs_search = true;
                } else if self
                    .add(source, Place::Row(row.log), &row.bytes, &arrivals)
                    .is_none()
                {
                    self.rejected.insert((row.log, row.seq));
                    needs_search = true;
                }
            }

            progress(self.entries.len() as u64);
            if !page.has_more {
                break;
            }
            after = page.last;
        }

        if needs_search {
            // The second attempt knows the logs whose entry 0 came later in the files.
            let mut spans = source.search(ENTRY_VERSION, PACKED_ENTRY_BYTES_MAX, packed_entry_len);
            for _ in 0..2 {
                spans.retain(|span| {
                    progress(self.entries.len() as u64);
                    self.add(source, Place::Raw(*span), &source.read(*span), &arrivals)
                        .is_none()
                });
            }
        }

        Ok(())
    }

    /// Verifies and records a packed entry. Returns `None` if it is invalid or its log is unknown.
    fn add(
        &mut self,
        source: &'a Salvage,
        place: Place,
        bytes: &[u8],
        arrivals: &Arrivals,
    ) -> Option<()> {
        let entry = unpack_entry(&mut self.packer, bytes).ok()?;
        let header = entry.header;
        let key = EntryKey {
            log: header.log,
            seq: header.seq.0,
            hash: header.hash(),
        };
        let changes = entry.changes.iter().filter_map(|slot| slot.bytes()).count();

        // Erasure removes changes without altering the hash. Keep the fullest copy, because the erasure may be void by
        // now.
        let known = self.entries.get(&key);
        if known.is_some_and(|known| known.changes >= changes) {
            return Some(());
        }
        let is_committed =
            matches!(place, Place::Row(_)) || known.is_some_and(|known| known.is_committed);

        if !self.logs.contains_key(&key.log) {
            self.add_log(descriptor_in(&entry)?);
        }
        let log = self.logs.get(&key.log)?;
        let entry = entry.check(&log.public).ok()?;
        if log.role == MemberRole::Observer {
            return None;
        }
        self.ledger
            .apply_entry(log.writer(), &entry, self.trust.charter());

        // Without a stream row, use the entry's creation time, which is a lower bound on its arrival.
        let stored = place.storage_id(key.log);
        let unlisted = (header.hlc.wall().min(self.now), Position(0));
        let (received, position) = arrivals
            .get(&(stored, header.seq))
            .copied()
            .unwrap_or(unlisted);

        self.entries.insert(
            key,
            Found {
                source,
                place,
                prev: header.prev,
                changes,
                is_announcement: header.is_announcement(),
                is_committed,
                received,
                position,
            },
        );
        Some(())
    }

    fn add_fork(&mut self, log: LogId, proof: ForkProof) {
        if let Some(known) = self.logs.get(&log)
            && let Ok(seq) = proof.check(log, &known.public)
            && seq < self.fork_point(&log)
        {
            self.forks.insert(log, CheckedFork { log, seq, proof });
        }
    }

    /// Settles different entries with one sequence number. They are a fork, unless one is the remnant of a failed commit.
    fn resolve_conflicts(&mut self) -> Result<(), CoreError> {
        let pairs = self.entries.keys().zip(self.entries.keys().skip(1));
        let contested = BTreeSet::from_iter(
            pairs
                .filter(|(a, b)| a.log == b.log && a.seq == b.seq)
                .map(|(key, _)| (key.log, key.seq)),
        );

        for (log, seq) in contested {
            if seq >= self.fork_point(&log) {
                continue;
            }

            let mut rivals = Vec::from_iter(self.at(log, seq).map(|(key, _)| *key));
            if rivals.iter().any(|key| self.entries[key].is_committed) {
                let remnants =
                    Vec::from_iter(rivals.extract_if(.., |key| !self.entries[key].is_committed));
                for key in remnants {
                    self.entries.remove(&key);
                }
            }

            if let [first, second, ..] = &rivals[..] {
                let first = self.entries[first].read(first, &mut self.packer)?;
                let second = self.entries[second].read(second, &mut self.packer)?;
                let descriptor = self.logs[&log].descriptor.clone();
                self.add_fork(
                    log,
                    ForkProof::new(
                        descriptor,
                        SignedHeader::of(first.entry()),
                        SignedHeader::of(second.entry()),
                    ),
                );
            }
        }

        Ok(())
    }

    /// Returns the entries of all branches of `log` with the sequence number `seq`.
    pub(super) fn at(&self, log: LogId, seq: u64) -> impl Iterator<Item = (&EntryKey, &Found<'a>)> {
        let first = EntryKey {
            log,
            seq,
            hash: EntryHash::ZERO,
        };
        self.entries
            .range(first..)
            .take_while(move |(key, _)| key.log == log && key.seq == seq)
    }

    pub(super) fn member_of(&self, log: &LogId) -> MemberCode {
        self.logs[log].certificate.member
    }

    fn fork_point(&self, log: &LogId) -> u64 {
        self.forks.get(log).map_or(u64::MAX, |fork| fork.seq)
    }

    /// Returns whether an entry must be stored apart from its log. Of several branches, one keeps its place in the log.
    pub(super) fn is_stray(&self, key: &EntryKey) -> bool {
        let mut branches = self.at(key.log, key.seq);
        let in_place = branches
            .find(|(_, found)| matches!(found.place, Place::Row(stored) if stored == key.log));
        key.seq >= self.fork_point(&key.log) && in_place.is_none_or(|(other, _)| other != key)
    }

    /// Returns whether an entry may have taken effect. During a quarantine, only its label or its ending may have.
    pub(super) fn had_effect(&self, key: &EntryKey) -> bool {
        self.was_shown_as(key, |_| true)
    }

    /// Returns whether consumers may have received a whole change of an entry.
    fn was_shown(&self, key: &EntryKey) -> bool {
        self.was_shown_as(key, |is_whole| *is_whole)
    }

    fn was_shown_as(&self, key: &EntryKey, counts: fn(&bool) -> bool) -> bool {
        let Some(shown) = &self.shown else {
            return true;
        };

        // The sources may have stored an entry of a forked log in different places.
        let places = [key.log, stray_log(key.log, key.hash)].into_iter();
        let mut effects = places.filter_map(|it| shown.get(&(it, Seq(key.seq))));
        effects.any(counts)
    }

    /// Returns `rules` with an exception for every entry that consumers may have received before they applied.
    pub(super) fn without_shown(&self, rules: &Quarantine) -> Quarantine {
        let mut rules = rules.clone();
        for (origin, rule) in &mut rules.0 {
            let mut shown = Vec::new();
            for key in self.entries.keys() {
                let writer = &self.logs[&key.log].certificate;
                if !origin.includes(writer.member, writer.key) || !self.was_shown(key) {
                    continue;
                }

                let stored = if self.is_stray(key) {
                    stray_log(key.log, key.hash)
                } else {
                    key.log
                };
                shown.push((stored, Seq(key.seq)));
            }

            rule.kept = rule.kept.with(shown);
        }

        rules
    }

    /// Returns the row of each log that has entries or a fork.
    pub(super) fn log_rows(&self) -> Vec<(LogId, LogRow)> {
        let mut heads = BTreeMap::from_iter(self.forks.keys().map(|log| (*log, Head::EMPTY)));
        for (key, found) in self.undeleted() {
            let head = heads.entry(key.log).or_insert(Head::EMPTY);
            let pruned = &self.ledger.deleted(self.member_of(&key.log)).pruned;
            let follows = if key.seq == head.height {
                found.prev == head.head
            } else {
                key.seq == pruned.next_kept(key.log, head.height)
            };
            if follows && key.seq < self.fork_point(&key.log) {
                *head = Head {
                    height: key.seq + 1,
                    head: key.hash,
                };
            }
        }

        heads
            .into_iter()
            .map(|(log, head)| {
                (
                    log,
                    LogRow {
                        descriptor: self.logs[&log].descriptor.clone(),
                        head,
                    },
                )
            })
            .collect()
    }

    /// Returns the entries to replay. Key announcements come first, so that no sealed entry waits for its key.
    pub(super) fn in_order_of_arrival(&self) -> Vec<(&EntryKey, &Found<'a>)> {
        let mut entries = Vec::from_iter(self.undeleted());
        entries.sort_by_key(|(_, found)| (!found.is_announcement, found.received, found.position));
        entries
    }

    /// Returns the entries that pruning has not deleted. It keeps key announcements and the headers around a fork.
    fn undeleted(&self) -> impl Iterator<Item = (&EntryKey, &Found<'a>)> {
        self.entries.iter().filter(|(key, found)| {
            let pruned = &self.ledger.deleted(self.member_of(&key.log)).pruned;
            found.is_announcement
                || key.seq.saturating_add(1) >= self.fork_point(&key.log)
                || !pruned.has_entry(key.log, key.seq)
        })
    }
}

/// Calls `visit` with each readable stream row that is not a notice.
pub(super) fn for_each_change(
    reader: &Reader,
    mut visit: impl FnMut(&StreamRow),
) -> Result<(), CoreError> {
    let mut after = Position(0);
    loop {
        let page = reader.stream_after(after, PAGE.rows_max)?;
        for row in page.rows.iter().filter(|row| !row.is_notice()) {
            visit(row);
        }

        match page.last {
            Some(last) if page.has_more => after = last,
            _ => return Ok(()),
        }
    }
}

/// Returns the descriptor in entry 0 of a log.
fn descriptor_in(entry: &Entry) -> Option<LogDescriptor> {
    match Change::decode(entry.changes.first()?.bytes()?).ok()? {
        Change::Open(open) => Some(LogDescriptor {
            certificate: open.certificate.into(),
            incarnation: open.incarnation,
        }),
        _ => None,
    }
}
