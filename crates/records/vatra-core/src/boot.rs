//! Node startup: loads the logs, detects a rollback by comparing the store with the fence, and selects the incarnation.

use std::collections::BTreeSet;
use std::sync::Arc;

use vatra_projection::crash_marker::CrashMarker;
use vatra_projection::entry_codec::unpack_header;
use vatra_projection::incarnations::{self, IncarnationInfo, IncarnationRequest};
use vatra_projection::projector::Projector;
use vatra_projection::rows::{IncarnationRow, SCHEMA, current_incarnation, stored_state};
use vatra_projection::strays;
use vatra_protocol::certificate::{NodeCertificate, SignedCertificate};
use vatra_protocol::charter::Charter;
use vatra_protocol::limits::STRAYS_MAX;
use vatra_protocol::{Head, Incarnation, LogId, Secret, Seq, Sha256, codec};
use vatra_replica::{
    AheadRow, LogRow, Now, Refusals, Replica, ReplicaConfig, Restored, RestoredLog,
};
use vatra_schema::foreign::ForeignFormats;
use vatra_store::{Commit, Fence, FenceState, MetaKey, PAGE_ROWS_MAX, PageLimits, Reader, Store};
use vatra_stream::StoreId;

use crate::metrics::CoreMetrics;
use crate::recovery::Recovery;
use crate::{CoreError, DiskObserver, NodeCore, NodeDisk, SealingConfig, StartError, error_chain};

/// The key of the row with the encoded [`Refusals`].
pub const REFUSALS: MetaKey = MetaKey::new("refusals");

/// Returns what this version has refused in earlier runs. The store itself reports a row that it cannot read.
#[must_use]
pub fn stored_refusals(reader: &Reader) -> Refusals {
    let row = reader.meta(REFUSALS).unwrap_or_default();
    row.map(|row| Refusals::decode(&row)).unwrap_or_default()
}

/// Identity and startup parameters of a [`NodeCore`].
pub struct CoreConfig {
    /// The node's private key.
    pub secret: Secret,
    /// The certificate for that key.
    pub certificate: SignedCertificate,
    /// The charter from the node directory. The store may contain a newer one.
    pub charter: Charter,
    /// Certificates of other nodes, from the node directory and from earlier runs.
    pub certificates: Vec<SignedCertificate>,
    /// Software name and version, announced to peers.
    pub software: String,
    /// Seed for all of the core's randomness.
    pub seed: [u8; 32],
    /// Keys and settings for sealing and decrypting entries.
    pub sealing: SealingConfig,
    /// Marker that records the entry being processed, so that a crash can be attributed to it.
    pub crash_marker: Box<dyn CrashMarker>,
    /// Observer of the core's writes to the store and the fence.
    pub disk_observer: Arc<dyn DiskObserver>,
    /// The rules of the formats in which alerts are imported and exported.
    pub formats: &'static dyn ForeignFormats,
    /// Metrics that the core updates.
    pub metrics: Arc<CoreMetrics>,
    /// How to interpret an empty store without a fence.
    pub first_start: FirstStart,
}

/// What the node directory records about a node that starts with an empty store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FirstStart {
    /// No node of the member has run before, so no client has seen a later state.
    OfMember,
    /// The key is new, but the node may replace another one.
    OfNode,
    /// The node may have run before.
    Unknown,
}

impl NodeCore {
    /// Starts a core from a store and its fence, and records the start in both.
    ///
    /// Opens a new incarnation if the store may have been rolled back. Returns the core and the store ID that
    /// subscription cursors refer to.
    ///
    /// # Errors
    /// Fails if the store cannot be read or has another schema, or if the current charter does not allow this node to
    /// write.
    pub fn start(
        mut store: Store,
        mut fence: Fence,
        config: CoreConfig,
        now: Now,
    ) -> Result<(NodeCore, StoreId), StartError> {
        let reader = store.reader();

        // A later version usually has another schema too, but a rebuild would not make its logs readable.
        check_logs(&reader)?;
        check_schema(&reader)?;

        let me = config.certificate.certificate().clone();
        let state = stored_state(&reader)?;
        let stored = restore_logs(&reader)?;
        let charter = newest_charter(&reader, &config.charter)?;

        // The number is random, because a counter would be rolled back together with the store.
        let random = u64::from_le_bytes(derive_bytes(&config.seed, "incarnation"));
        let first = IncarnationRow {
            number: Incarnation::in_term(random, charter.term(me.member)),
            opened: now.wall,
            boot: 1,
        };
        let request = IncarnationRequest::read(&reader)?;
        let (incarnation, reason) = match request {
            Some(request) => (first, Some(request.reason())),
            None => next_incarnation(&reader, &fence, &stored, &me, first)?,
        };

        let is_new_incarnation = reason.is_some();
        let recovery = select_recovery(
            &reader,
            &charter,
            config.first_start,
            request,
            is_new_incarnation,
        )?;

        let mut commit = Commit::default();
        recovery.save(&mut commit);
        commit
            .meta
            .push((SCHEMA, vatra_schema::fingerprint().to_vec()));
        let store_id = select_store_id(&reader, &config.seed, is_new_incarnation, &mut commit)?;
        add_incarnation(&reader, incarnation, reason, &mut commit)?;
        commit.meta.push((MetaKey::CHARTER, charter.encode()));
        let pending_start = record_start(&mut store, &mut fence, incarnation, commit);
        if let Some(reason) = reason {
            let incarnation = incarnations::format_incarnation(incarnation.number);
            tracing::warn!(
                incarnation,
                reason,
                "opened new incarnation; entries of the previous one will be fetched from peers"
            );
        }

        let replica_config = ReplicaConfig {
            secret: config.secret,
            certificate: config.certificate,
            charter,
            certificates: config.certificates,
            software: config.software,
            seed: config.seed,
        };

        let restored = Restored {
            incarnation: incarnation.number,
            opened: incarnation.opened,
            boot: incarnation.boot,
            hlc: state.hlc,
            logs: stored.logs,
        };
        let mut replica =
            Replica::new(replica_config, restored, now).map_err(StartError::Replica)?;
        replica.restore_refusals(stored_refusals(&reader));
        for reject in replica.skipped_logs() {
            tracing::error!(
                %reject,
                "ignoring stored log that the charter does not admit; it will be fetched from peers once a charter \
                 admits it"
            );
        }

        let mut projector = Projector::open(
            &reader,
            incarnation,
            replica.trust().charter(),
            config.formats,
            config.metrics.projector.clone(),
        )?;
        projector.crash_marker = config.crash_marker;

        // The stored pins are outdated after an upgrade, and if the node directory has a newer charter.
        if replica.has_staged_charter() {
            projector.apply_unstored_charter(replica.trust().charter(), replica.local_pins());
        }

        let disk = NodeDisk::new(store, fence, pending_start, now.wall, config.disk_observer);
        let mut core = NodeCore::new(me, replica, projector, disk, config.metrics);
        core.backlog.recovery.saved = recovery.clone();
        core.backlog.recovery.current = recovery;
        core.announce_recovery(now);

        // Install the keys first, because a sealed change must be decrypted to find the record that it is erased from.
        let has_content_keys = core.install_sealing(config.sealing)?;
        core.restore_erasures(now)?;
        if has_content_keys {
            core.restore_content_keys();
        }
        core.load_usage()?;
        Ok((core, store_id))
    }
}

/// Fails if the rows of the store were derived under another schema, because this version would misread them.
fn check_schema(reader: &Reader) -> Result<(), StartError> {
    match reader.meta(SCHEMA)? {
        Some(stored) if stored != vatra_schema::fingerprint() => Err(StartError::OtherSchema),
        _ => Ok(()),
    }
}

/// Fails if the store has a log that only a later version can admit.
///
/// Its certificate may restrict access, so its records must not be served. A rebuild would drop them, although no other
/// node may have them.
pub fn check_logs(reader: &Reader) -> Result<(), CoreError> {
    for (_, bytes) in reader.log_rows()?.rows {
        if let Ok(row) = codec::decode::<LogRow>(&bytes, "log row")
            && let Some((_, format)) = row.descriptor.newer_format()
        {
            return Err(CoreError::NewerLog(format));
        }
    }

    Ok(())
}

/// Returns what the store may lack after this start.
fn select_recovery(
    reader: &Reader,
    charter: &Charter,
    first_start: FirstStart,
    request: Option<IncarnationRequest>,
    is_new_incarnation: bool,
) -> Result<Recovery, CoreError> {
    let stored = Recovery::read(reader)?;

    Ok(match request {
        Some(IncarnationRequest::Rekeyed) => Recovery {
            is_confirmed: false,
            ..stored
        },
        // The rebuild has recorded whether it lost anything.
        Some(
            IncarnationRequest::Restored
            | IncarnationRequest::Repaired
            | IncarnationRequest::Salvaged,
        ) => stored,
        None if is_new_incarnation => Recovery::begin(charter),
        None if current_incarnation(reader)?.is_some() => stored,
        None => match first_start {
            FirstStart::OfMember => Recovery::default(),
            // A new key has no earlier entries that other members would have to confirm.
            FirstStart::OfNode => Recovery {
                is_recovering: true,
                ..Recovery::default()
            },
            FirstStart::Unknown => Recovery::begin(charter),
        },
    })
}

/// Returns the ID of the store, and adds it to `commit` if it is new.
///
/// A new incarnation may reuse stream positions, because it continues from an older copy of the store. It therefore gets
/// a new store ID, which invalidates the existing cursors.
fn select_store_id(
    reader: &Reader,
    seed: &[u8; 32],
    is_new_incarnation: bool,
    commit: &mut Commit,
) -> Result<StoreId, StartError> {
    if let Some(bytes) = reader.meta(MetaKey::STORE_ID)?
        && !is_new_incarnation
    {
        return Ok(StoreId(
            bytes.try_into().map_err(|_| StartError::CorruptStoreId)?,
        ));
    }

    let id = StoreId(derive_bytes(seed, "store"));
    commit.meta.push((MetaKey::STORE_ID, id.0.to_vec()));
    Ok(id)
}

/// Adds to `commit` the rows that make `incarnation` the current one. `reason` says why it was opened, if it is new.
fn add_incarnation(
    reader: &Reader,
    incarnation: IncarnationRow,
    reason: Option<&str>,
    commit: &mut Commit,
) -> Result<(), StartError> {
    commit
        .meta
        .push((MetaKey::INCARNATION, codec::encode(&incarnation)));
    IncarnationRequest::clear(commit);

    let info = IncarnationInfo {
        number: incarnation.number,
        opened: incarnation.opened,
        reason: reason.map(str::to_owned),
    };
    incarnations::append(commit, incarnations::read(reader)?, info);
    Ok(())
}

/// Records a start in the store and the fence. Returns `commit` if that fails.
///
/// If the disk is read-only, the node still starts and serves its data; the start is then recorded before any other
/// write.
fn record_start(
    store: &mut Store,
    fence: &mut Fence,
    incarnation: IncarnationRow,
    commit: Commit,
) -> Option<Commit> {
    let mut write = || -> Result<(), CoreError> {
        // Commit to the store first: a fence that is ahead of the store would look like a rollback on the next start.
        store.commit(&commit)?;
        fence.record_start(incarnation.number, incarnation.boot)?;
        Ok(())
    };

    let error = write().err()?;
    tracing::error!(
        error = error_chain(&error),
        "failed to record node start in the store or fence"
    );
    Some(commit)
}

/// Derives `N` pseudo-random bytes (at most 32) from `seed`. `purpose` is the domain-separation label.
fn derive_bytes<const N: usize>(seed: &[u8; 32], purpose: &str) -> [u8; N] {
    let digest = Sha256::new()
        .chain_update(seed)
        .chain_update(purpose)
        .finalize();
    *digest
        .first_chunk()
        .expect("N is at most the SHA-256 output size")
}

/// Selects the incarnation for this start.
///
/// Continues the stored incarnation unless the store is empty or may have been rolled back. In those cases, returns
/// `first` and, unless this is a new node, the reason.
fn next_incarnation(
    reader: &Reader,
    fence: &Fence,
    stored: &StoredLogs,
    me: &NodeCertificate,
    first: IncarnationRow,
) -> Result<(IncarnationRow, Option<&'static str>), CoreError> {
    let Some(incarnation) = current_incarnation(reader)? else {
        let lost =
            "the store is empty but a fence file exists: the previous store was lost or deleted";
        let has_fence = *fence.state() != FenceState::Absent;
        return Ok((first, has_fence.then_some(lost)));
    };

    match new_incarnation_reason(reader, fence, stored, me, incarnation)? {
        None => Ok((
            IncarnationRow {
                boot: incarnation.boot + 1,
                ..incarnation
            },
            None,
        )),
        Some(reason) => Ok((first, Some(reason))),
    }
}

/// Returns the reason why this start must open a new incarnation, or `None` if the stored `incarnation` can continue.
pub fn new_incarnation_reason(
    reader: &Reader,
    fence: &Fence,
    stored: &StoredLogs,
    me: &NodeCertificate,
    incarnation: IncarnationRow,
) -> Result<Option<&'static str>, CoreError> {
    Ok(match fence.state() {
        // The end of this node's log is unknown. Reusing a sequence number would fork the log.
        _ if !stored.knows_log_ends(me, incarnation.number) => {
            Some("a log row or one of the newest entries is corrupt")
        }
        // A start is recorded in the store first, so a crash can leave the fence behind the store, but not ahead of it.
        FenceState::Valid(mark)
            if mark.incarnation == incarnation.number && mark.starts <= incarnation.boot =>
        {
            None
        }
        FenceState::Valid(mark) if mark.incarnation == incarnation.number => Some(
            "the store records fewer starts than the fence: it was restored from an older copy",
        ),
        FenceState::Valid(_) => {
            Some("the fence belongs to another incarnation: the store was restored or cloned")
        }
        // A node that has never written has no fence and can safely continue.
        FenceState::Absent if reader.counts()?.entries == 0 => None,
        FenceState::Absent => {
            Some("the store has entries but there is no fence file: it was copied from elsewhere")
        }
        FenceState::Corrupt { .. } => {
            Some("the fence file is corrupt, or another version wrote it")
        }
    })
}

/// Merges the stored charter with the `configured` one and returns the result. Both must belong to the same federation.
pub fn newest_charter(reader: &Reader, configured: &Charter) -> Result<Charter, StartError> {
    let Some(bytes) = reader.meta(MetaKey::CHARTER)? else {
        return Ok(configured.clone());
    };

    merge_charter(&bytes, configured)
}

/// Merges an encoded charter that this node has stored with the `configured` one.
pub(crate) fn merge_charter(bytes: &[u8], configured: &Charter) -> Result<Charter, StartError> {
    let stored = Charter::decode(bytes).map_err(StartError::CorruptCharter)?;
    if stored.founding_hash() != configured.founding_hash() {
        return Err(StartError::ForeignCharter);
    }

    let merged = stored.merged(&configured.encode())?;
    // If the two charters have diverged, the operator selects a branch by installing a file with a higher epoch.
    if merged.diverged.is_some() && configured.current().epoch > stored.current().epoch {
        return Ok(configured.clone());
    }

    Ok(merged.charter.unwrap_or(stored))
}

/// Log state loaded from the store.
pub struct StoredLogs {
    /// Each log, with its entries beyond gaps.
    pub logs: Vec<RestoredLog>,
    /// Number of log rows that are corrupt.
    corrupt_rows: usize,
    /// Logs that have corrupt entries above the height recorded in their row.
    corrupt_tails: BTreeSet<LogId>,
}

impl StoredLogs {
    /// Returns whether the end of the log that `node` wrote in `incarnation` is known.
    pub fn knows_log_ends(&self, node: &NodeCertificate, incarnation: Incarnation) -> bool {
        self.corrupt_rows == 0 && !self.corrupt_tails.contains(&node.log(incarnation))
    }
}

/// Loads the state of all logs from the store, including entries beyond gaps, fork proofs and strays.
pub fn restore_logs(reader: &Reader) -> Result<StoredLogs, CoreError> {
    check_logs(reader)?;

    let page = reader.log_rows()?;
    for corruption in &page.corrupt {
        tracing::error!(%corruption, "log row is corrupt; run `vatra fsck`");
    }

    let mut logs = Vec::with_capacity(page.rows.len());
    let mut corrupt_tails = BTreeSet::new();
    let mut forks = strays::forks(reader)?;
    let snapshot = reader.snapshot()?;
    let mut local_pins = strays::local_pins(&snapshot);
    for (log, bytes) in page.rows {
        let mut row: LogRow = codec::decode(&bytes, "log row")?;
        let fork = forks.remove(&log);
        let end = fork.as_ref().map_or(u64::MAX, |fork| fork.seq);
        if row.head.height > end {
            // The row was written before the fork was detected.
            let trunk = strays::trunk_hash(&snapshot, log, end);
            row.head = trunk.map_or(Head::EMPTY, |head| Head { height: end, head });
        }

        let rows = rows_from(reader, log, row.head.height, end, &mut corrupt_tails)?;

        // Entries that were stored before the fork was known are still under the log's ID, but count as strays.
        let (mut beyond, ahead): (Vec<_>, Vec<_>) =
            rows.into_iter().partition(|row| row.seq >= end);
        if fork.is_some() {
            beyond.extend(strays::listed(reader, log)?);
        }

        logs.push(RestoredLog {
            row,
            ahead,
            fork: fork.map(|fork| fork.proof),
            strays: beyond,
            local_pins: local_pins.remove(&log),
        });
    }

    Ok(StoredLogs {
        logs,
        corrupt_rows: page.corrupt.len(),
        corrupt_tails,
    })
}

/// Reads a log's entry headers, starting at sequence number `from`.
///
/// Stops paging once `STRAYS_MAX` entries at or past the fork point `end` have been read. Adds the log to
/// `corrupt_tails` if an entry is corrupt.
pub fn rows_from(
    reader: &Reader,
    log: LogId,
    from: u64,
    end: u64,
    corrupt_tails: &mut BTreeSet<LogId>,
) -> Result<Vec<AheadRow>, CoreError> {
    let mut rows = Vec::new();
    let mut from = Seq(from);
    let mut past_end = 0;
    loop {
        let limits = PageLimits {
            rows_max: PAGE_ROWS_MAX,
            bytes_max: 16 << 20,
        };
        let entries = reader.entries(log, from, Seq(u64::MAX), limits)?;
        if !entries.corrupt.is_empty() {
            corrupt_tails.insert(log);
        }

        for entry in &entries.rows {
            let (header, hash) = unpack_header(&entry.bytes)?;
            if entry.seq.0 >= end {
                past_end += 1;
            }
            rows.push(AheadRow {
                seq: entry.seq.0,
                hash,
                prev: header.prev,
            });
        }

        match entries.last.and_then(Seq::next) {
            Some(next) if entries.has_more && past_end < STRAYS_MAX => from = next,
            _ => return Ok(rows),
        }
    }
}
