//! Offline integrity check of a node's store.
//!
//! Extends the store's own row checks with verification of hash chains, signatures, views and the digest.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::Context;
use vatra_config::NodeConfig;
use vatra_core::{CoreError, boot};
use vatra_formats::Formats;
use vatra_projection::entry_codec::unpack_entry;
use vatra_projection::origins::Origins;
use vatra_projection::quarantine::Quarantine;
use vatra_projection::rows::{SCHEMA, STATE, StateRow};
use vatra_projection::sealed::is_masked;
use vatra_projection::strays::{forks, is_storage_id_of};
use vatra_projection::views::{DocumentRow, Views};
use vatra_protocol::certificate::SignedCertificate;
use vatra_protocol::charter::{Charter, LogEnd};
use vatra_protocol::erasure::{DroppedChanges, ErasureLedger, Pruned};
use vatra_protocol::pack::Packer;
use vatra_protocol::{CheckedEntry, Entry, Head, LogId, Public, RecordId, Seq, codec};
use vatra_replica::{CheckedFork, LogRow};
use vatra_schema::Change;
use vatra_schema::view::Digest;
use vatra_store::engine::EngineError;
use vatra_store::fsck::{Finding, FsckReport, Inspector, verify};
use vatra_store::{EntryRow, MetaKey, OpenError, ReadError, Reader, StreamRow};

use crate::startup;

/// Result of checking a store.
pub struct FsckOutcome {
    /// Findings about individual rows.
    pub report: FsckReport,
    /// Findings that span rows, such as a broken hash chain or a digest that does not match the views.
    pub global_findings: Vec<String>,
    /// Number of entries whose signature was verified.
    pub entries: u64,
}

/// Checks the store of a stopped node. `progress` receives the number of rows done and the total.
pub fn fsck(config: &NodeConfig, progress: impl FnMut(u64, u64)) -> anyhow::Result<FsckOutcome> {
    let store = startup::open_store(config)?;
    let reader = store.reader();

    // Such a store is not corrupt. `verify` reports the other failures below.
    if let Err(error @ CoreError::NewerLog(_)) = boot::check_logs(&reader) {
        return Err(error.into());
    }

    let charter = match reader.meta(MetaKey::CHARTER) {
        Ok(Some(bytes)) => Charter::decode(&bytes).context("invalid charter in the store")?,
        // `verify` reports the corrupt row below.
        Ok(None) | Err(ReadError::Corrupt(_)) => config.charter.clone(),
        Err(error) => return Err(error.into()),
    };
    let snapshot = reader.snapshot()?;

    // `verify` reports unreadable log rows below.
    let origins = Arc::new(Origins::load(&snapshot).unwrap_or_default());
    origins.keys.unlock(&reader, &config.sealing.keys);
    origins.apply_charter(&charter);
    origins.set_quarantine(Quarantine::read(&reader).unwrap_or_default());

    let progress_row =
        vatra_projection::rows::stored_deletion_progress(&reader).unwrap_or_default();
    // Documents and a digest that another version derived cannot be checked. The node rebuilds them when it starts.
    let has_other_schema =
        matches!(reader.meta(SCHEMA), Ok(Some(stored)) if stored != vatra_schema::fingerprint());
    let mut inspector = NodeInspector {
        has_other_schema,
        unrestored: progress_row
            .restoring
            .ranges()
            .chain(progress_row.missing.ranges())
            .collect(),
        origins: origins.clone(),
        views: Views::new(reader.clone(), origins.clone(), &Formats),
        removed: vatra_projection::rows::stored_erasure_ledger(&reader).unwrap_or_default(),
        charter,
        packer: Packer::new(),
        logs: BTreeMap::new(),
        forks: forks(&reader)?,
        last: None,
        global_findings: Vec::new(),
        entries: 0,
        records: 0,
        progress,
    };
    let report = verify(&reader, &mut inspector)?;
    inspector.check_heads();

    let mut global_findings = std::mem::take(&mut inspector.global_findings);
    if report.is_clean()
        && !has_other_schema
        && let Some(problem) = check_digest(&reader, origins)?
    {
        global_findings.push(problem);
    }

    Ok(FsckOutcome {
        report,
        global_findings,
        entries: inspector.entries,
    })
}

/// Returns whether a stopped node's store has damage that only a rebuild repairs, as opposed to a failing or full disk.
pub fn is_damaged(config: &NodeConfig) -> bool {
    let store = match startup::open_store(config) {
        Ok(store) => store,
        Err(error) => {
            return matches!(
                error,
                OpenError::Format { .. }
                    | OpenError::Engine {
                        source: EngineError::Corrupt { .. },
                        ..
                    }
            );
        }
    };

    let reader = store.reader();
    let report = verify(&reader, &mut ());
    reader.needs_rebuild()
        || report.is_ok_and(|report| !report.findings.iter().all(Finding::concerns_entry))
}

struct LogState {
    end: Option<LogEnd>,
    dropped: Arc<DroppedChanges>,
    public: Public,
    head: Head,
    /// Whether `head.head` is the hash at `head.height`, which is not the case if a fork has truncated the log.
    has_head_hash: bool,
    /// Head of the contiguous entries verified so far.
    seen: Head,
}

impl LogState {
    /// Returns the first sequence number after the verified entries whose entry must be stored.
    fn next_expected(&self, unrestored: &Pruned, log: LogId) -> u64 {
        let mut seq = self.seen.height;
        loop {
            match unrestored.next_kept(
                log,
                self.dropped
                    .pruned
                    .next_required(log, self.end.as_ref(), seq),
            ) {
                next if next == seq => return seq,
                next => seq = next,
            }
        }
    }
}

struct NodeInspector<P> {
    removed: ErasureLedger,
    /// Entries that may have been deleted under a statement that is now void.
    unrestored: Pruned,
    origins: Arc<Origins>,
    views: Views,
    has_other_schema: bool,
    charter: Charter,
    packer: Packer,
    logs: BTreeMap<LogId, LogState>,
    forks: BTreeMap<LogId, CheckedFork>,
    last: Option<((LogId, Seq), CheckedEntry)>,
    global_findings: Vec<String>,
    entries: u64,
    records: u64,
    progress: P,
}

impl<P: FnMut(u64, u64)> NodeInspector<P> {
    fn verify_entry(&mut self, log: LogId, bytes: &[u8]) -> Result<CheckedEntry, String> {
        let entry = unpack_entry(&mut self.packer, bytes).map_err(|error| format!("{error:#}"))?;
        // Strays are stored under IDs of their own, so take the log from the entry's header.
        let owner_log = if self.logs.contains_key(&log) {
            log
        } else {
            entry.header.log
        };
        let state = self
            .logs
            .get(&owner_log)
            .ok_or("log row is missing or unreadable")?;
        let entry = entry
            .check(&state.public)
            .map_err(|error| error.to_string())?;
        let seq = entry.header().seq;

        let end = self.origins.end_of(&owner_log);
        let is_excused = self.unrestored.has_entry(owner_log, seq.0)
            || end.is_some_and(|end| !end.covers(seq, entry.hash()));
        if !is_excused && !state.dropped.permits_omissions(&entry) {
            return Err(vatra_protocol::EntryError::Erased.to_string());
        }
        if owner_log != log && !is_storage_id_of(log, owner_log, entry.hash()) {
            return Err(
                "entry is stored under an ID that matches neither its log nor its hash".into(),
            );
        }

        Ok(entry)
    }

    fn check_heads(&mut self) {
        for (log, state) in &self.logs {
            let end = self
                .origins
                .end_of(log)
                .map_or(u64::MAX, |end| end.height());
            if state.next_expected(&self.unrestored, *log) < state.head.height.min(end) {
                let missing = state.head.height - state.seen.height;
                self.global_findings.push(format!(
                    "log {log} should have {} contiguous entries, but its chain ends after {} ({missing} \
                         missing or corrupt)",
                    state.head.height, state.seen.height
                ));
            }
        }
    }
}

impl FsckOutcome {
    /// Returns whether the check found no problems.
    pub fn is_clean(&self) -> bool {
        self.report.is_clean() && self.global_findings.is_empty()
    }

    /// Returns whether the only problems are corrupt or missing entries, which a running node restores from its peers.
    pub fn is_repairable(&self) -> bool {
        let report = &self.report;
        !report.is_clean()
            && report.findings_count == report.findings.len() as u64
            && report.findings.iter().all(Finding::concerns_entry)
    }
}

impl<P: FnMut(u64, u64)> Inspector for NodeInspector<P> {
    fn progress(&mut self, done: u64, total: u64) {
        (self.progress)(done, total);
    }

    fn log(&mut self, log: LogId, bytes: &[u8]) -> Result<(), String> {
        let row: LogRow = codec::decode(bytes, "log row").map_err(|error| error.to_string())?;
        let signed = SignedCertificate::decode(&row.descriptor.certificate)
            .map_err(|error| error.to_string())?;

        // Accept logs of former members and revoked nodes, because their entries are retained.
        self.charter
            .admit_in_term(&signed, row.descriptor.incarnation.term())
            .map_err(|error| format!("origin of the log was never admitted: {error}"))?;

        let certificate = signed.certificate();
        if certificate.log(row.descriptor.incarnation) != log {
            return Err("descriptor belongs to another log".into());
        }

        let public = Public::new(&certificate.key.0).map_err(|error| error.to_string())?;
        let mut head = row.head;
        if let Some(fork) = self.forks.get(&log) {
            fork.proof
                .check(log, &public)
                .map_err(|error| error.to_string())?;
            // The row may predate the detection of the fork.
            head.height = head.height.min(fork.seq);
        }

        let has_head_hash = head == row.head;
        self.logs.insert(
            log,
            LogState {
                end: self.origins.end_of(&log),
                dropped: self.removed.for_member(certificate.member).clone(),
                public,
                head,
                has_head_hash,
                seen: Head::EMPTY,
            },
        );
        Ok(())
    }

    fn entry(&mut self, row: &EntryRow) -> Result<(), String> {
        let entry = self.verify_entry(row.log, &row.bytes)?;
        let header = *entry.header();
        let is_stray = !self.logs.contains_key(&row.log);
        if (header.log != row.log && !is_stray) || header.seq != row.seq {
            return Err(format!(
                "row contains entry {} of log {} instead",
                header.seq, header.log
            ));
        }

        self.entries += 1;
        let fork = self.forks.get(&row.log);
        if is_stray || fork.is_some_and(|fork| header.seq.0 >= fork.seq) {
            return Ok(());
        }

        let state = self
            .logs
            .get_mut(&row.log)
            .ok_or("log row is missing or unreadable")?;
        let contiguous = state.seen.height..=state.next_expected(&self.unrestored, row.log);
        if contiguous.contains(&header.seq.0) {
            if header.seq.0 == state.seen.height && header.prev != state.seen.head {
                return Err("entry does not chain to its predecessor".into());
            }

            state.seen = Head {
                height: header.seq.0 + 1,
                head: entry.hash(),
            };

            if state.has_head_hash
                && state.seen.height == state.head.height
                && state.seen.head != state.head.head
            {
                return Err("entry hash does not match the head in the log row".into());
            }
        }

        Ok(())
    }

    fn change(&mut self, row: &StreamRow, bytes: &[u8]) -> Result<(), String> {
        let entry_id = (row.log, row.seq);
        if self.last.as_ref().is_none_or(|(at, _)| *at != entry_id) {
            self.last = Some((entry_id, self.verify_entry(row.log, bytes)?));
        }

        let (_, entry) = self.last.as_ref().expect("last is set above");
        let entry: &Entry = entry.entry();
        let slot = entry
            .changes
            .get(usize::from(row.change_index))
            .ok_or("change index is out of range for the entry")?;
        let bytes = match slot.bytes() {
            Some(bytes) if !row.is_notice() => bytes,
            _ => return Ok(()),
        };
        let opened = match row.key.and_then(|id| self.origins.keys.get(id)) {
            Some(key) => Some(
                key.open(&mut self.packer, bytes)
                    .map_err(|error| error.to_string())?,
            ),
            // Without the key, only the entry's hash and signature can be verified.
            None if is_masked(row) => return Ok(()),
            None => None,
        };

        let change = Change::decode(opened.as_deref().unwrap_or(bytes));
        match change.map_err(|error| error.to_string())? {
            Change::Edit(edit) if edit.record != row.record => {
                Err("change refers to another record".into())
            }
            Change::Create(_) | Change::Edit(_) => Ok(()),
            Change::Open(_)
            | Change::Tombstone(_)
            | Change::Withdrawal(_)
            | Change::Unknown { .. } => Err("change does not refer to a record".into()),
        }
    }

    fn document(&mut self, record: RecordId, _: &[u8]) -> Result<(), String> {
        let snapshot = self
            .views
            .reader
            .snapshot()
            .map_err(|error| error.to_string())?;
        let row = DocumentRow::read(&self.origins, &snapshot, record)
            .map_err(|error| format!("{error:#}"))?;
        let Some(row) = row.filter(|row| !row.header.is_empty() && !self.has_other_schema) else {
            return Ok(());
        };

        let loaded = self
            .views
            .saved_record(&snapshot, record, &row)
            .map_err(|error| format!("{error:#}"))?;
        if loaded.id() != record {
            return Err("document belongs to another record".into());
        }

        self.records += 1;
        let expected = loaded.view().map(|view| view.digest_item());
        if expected == row.digest_item {
            Ok(())
        } else {
            Err("stored digest item does not match the record's view".into())
        }
    }
}

/// Recomputes the digest from all views. Returns a finding if it differs from the stored digest.
fn check_digest(reader: &Reader, origins: Arc<Origins>) -> anyhow::Result<Option<String>> {
    let Some(bytes) = reader.meta(STATE)? else {
        return Ok(None);
    };

    let state: StateRow = codec::decode(&bytes, "store state")?;
    let views = Views::new(reader.clone(), origins, &Formats);
    let snapshot = reader.snapshot()?;
    let mut digest = Digest::default();
    let listing = vatra_projection::listing::Listing::load(&views)?;
    for row in listing.oldest_first(None) {
        if let Some(view) = views.view(&snapshot, row.record)? {
            digest.add(&view.digest_item());
        }
    }

    if digest.0 == state.digest {
        return Ok(None);
    }

    let stored = Digest(state.digest);
    Ok(Some(format!(
        "digest mismatch: computed {digest} from the views, but the store has {stored}"
    )))
}
