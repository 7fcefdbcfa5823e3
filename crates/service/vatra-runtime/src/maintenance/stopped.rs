//! Inspection of a stopped node's store. The store is not modified, apart from the recovery that opening it performs.

use std::collections::BTreeSet;

use vatra_api_types::ForkStatus;
use vatra_config::{EngineKind, NodeConfig, NotAdmitted};
use vatra_core::boot::{
    StoredLogs, new_incarnation_reason, newest_charter, restore_logs, stored_refusals,
};
use vatra_projection::incarnations::{self, IncarnationInfo, IncarnationRequest};
use vatra_projection::newer;
use vatra_projection::rows::{SCHEMA, current_incarnation, stored_erasure_ledger, stored_state};
use vatra_protocol::certificate::{NodeCertificate, SignedCertificate};
use vatra_protocol::charter::{Charter, Writer};
use vatra_protocol::{MemberCode, NodeKey, WallMs};
use vatra_replica::branches;
use vatra_replica::{RestoredLog, UnreadCharter};
use vatra_store::{Fence, FenceState, Health, OpenError, ReadOnlyReason, Reader, StoreLock};

use crate::maintenance::revoked;
use crate::maintenance::revoked::RevokedEntries;
use crate::startup::{self, fence_path};

/// Summary of a store that no node has open.
#[derive(Debug, Default)]
pub struct StoppedStore {
    /// Incarnations of the store, oldest first.
    pub incarnations: Vec<IncarnationInfo>,
    /// Reason why the next start will open a new incarnation, if it will.
    pub next_incarnation: Option<String>,
    /// Reason why the store is read-only, if it is.
    pub read_only_reason: Option<ReadOnlyReason>,
    /// Number of corrupt rows among those that are read at startup.
    pub corrupt_rows: u64,
    /// Status of each forked log.
    pub forks: Vec<ForkStatus>,
    /// Entries of revoked keys that lie past the valid end of their logs.
    pub revoked: Vec<RevokedEntries>,
    /// Whether the store has content that only a later version can show.
    pub has_newer_content: bool,
    /// The member and the type of each statement that only a later version can carry out.
    pub newer_statements: BTreeSet<(MemberCode, u8)>,
    /// Epoch of the latest charter, from the store or the node directory.
    pub charter_epoch: u64,
    /// The next epoch, if it has arrived but needs a later version.
    pub unread_charter: Option<UnreadCharter>,
    /// Reason why the current charter does not admit the node, if it does not.
    pub not_admitted: Option<NotAdmitted>,
    /// Wall-clock component of the highest HLC timestamp in the store.
    pub hlc_time: WallMs,
    /// Certificates of the origins of the stored logs.
    pub certificates: Vec<NodeCertificate>,
}

/// Opens a stopped node's store and reads the state that the node would read at startup.
///
/// # Errors
///
/// Fails if the store cannot be opened or read, or if a node has it open.
pub fn inspect(config: &NodeConfig) -> anyhow::Result<StoppedStore> {
    let store = startup::open_store(config)?;
    let reader = store.reader();
    let fence = Fence::load(&fence_path(&config.dir))?;
    let stored = restore_logs(&reader)?;
    let current = newest_charter(&reader, &config.charter)?;
    let logs = stored.logs.iter().filter_map(|log| {
        let origin = certificate(&log.row.descriptor.certificate)?;
        let descriptor = log.row.descriptor.clone();
        let id = origin.log(descriptor.incarnation);
        Some((id, descriptor))
    });

    // The index of a store that awaits its rebuild says what an earlier version could not read.
    let schema = reader.meta(SCHEMA).unwrap_or_default();
    let is_current = schema.is_some_and(|stored| stored == vatra_schema::fingerprint());
    let has_newer_content = is_current && newer::exists(&reader.snapshot()?).unwrap_or(false);
    let ledger = stored_erasure_ledger(&reader).ok().filter(|_| is_current);

    Ok(StoppedStore {
        has_newer_content,
        newer_statements: ledger.unwrap_or_default().newer_types(),
        revoked: revoked::scan(&reader, &current, logs)?,
        not_admitted: NotAdmitted::check(&current, &config.certificate).err(),
        incarnations: incarnations::read(&reader)?,
        next_incarnation: next_incarnation(config, &reader, &fence, &stored)?,
        read_only_reason: match store.health() {
            Health::Writable => None,
            Health::ReadOnly { reason, .. } => Some(reason),
        },
        corrupt_rows: reader.corrupt_count(),
        forks: forks(&stored.logs, &current),
        hlc_time: stored_state(&reader)?.hlc.wall(),
        charter_epoch: current.current().epoch,
        unread_charter: stored_refusals(&reader).unread_charter(&current),
        certificates: stored
            .logs
            .iter()
            .filter_map(|log| certificate(&log.row.descriptor.certificate))
            .collect(),
    })
}

/// Returns whether the fence shows that the node had a store. Call this only if the store is missing.
///
/// # Errors
///
/// Fails if the fence exists but cannot be read.
pub fn has_lost_store(config: &NodeConfig) -> anyhow::Result<bool> {
    // An in-memory store is expected to be lost on every stop.
    let is_persistent = config.store.engine != EngineKind::Memory;
    Ok(is_persistent && *Fence::load(&fence_path(&config.dir))?.state() != FenceState::Absent)
}

/// Returns the reason why the latest charter of a stopped node does not admit it, if any.
///
/// Returns `None` if the node has no store, or if it is running and can report this itself.
///
/// # Errors
///
/// Fails if the store cannot be opened or read.
pub fn not_admitted(config: &NodeConfig) -> anyhow::Result<Option<NotAdmitted>> {
    // This lock is released immediately, because opening the store acquires it again.
    match StoreLock::acquire(&config.store.path).map(|lock| lock.is_some()) {
        Ok(false) | Err(OpenError::Locked { .. }) => return Ok(None),
        Ok(true) => {}
        Err(error) => return Err(error.into()),
    }
    let current = newest_charter(&startup::open_store(config)?.reader(), &config.charter)?;
    Ok(NotAdmitted::check(&current, &config.certificate).err())
}

/// Returns the status of each forked log. A fork is settled if the same node also has a log that is not forked.
fn forks(logs: &[RestoredLog], charter: &Charter) -> Vec<ForkStatus> {
    let origin = |log: &RestoredLog| certificate(&log.row.descriptor.certificate);
    let unforked = logs
        .iter()
        .filter(|log| log.fork.is_none())
        .filter_map(origin);
    let unforked_nodes: BTreeSet<(MemberCode, NodeKey)> =
        unforked.map(|node| (node.member, node.key)).collect();
    let fork = |log: &RestoredLog| {
        let origin = origin(log)?;
        let descriptor = &log.row.descriptor;
        let id = origin.log(descriptor.incarnation);
        let seq = log.fork.as_ref()?.fork_point(id).ok()?;
        let strays = log.strays.len() as u64;
        let settled = unforked_nodes.contains(&(origin.member, origin.key));

        let cutoff = charter.log_end(Writer::new(&origin, descriptor.incarnation), &id);
        let pins = log.local_pins.as_ref();
        let pins = pins.filter(|pins| cutoff.as_ref() == Some(&pins.cutoff));
        let end = pins.map(|pins| pins.end.clone()).or(cutoff);
        let unpinned = |end| branches::first_unpinned(seq, &log.strays, end);

        // Only a running node follows the chain, so this is limited to the branches that it has retracted.
        let refused = pins.and_then(|pins| {
            Some(vatra_api_types::RefusedBranch {
                seq: pins.numbers().next()?,
                last_seq: pins.end.last()?.0.0,
                proven: true,
            })
        });

        Some(ForkStatus {
            log: id,
            node: origin.key,
            name: origin.node,
            member: origin.member,
            seq,
            strays,
            settled,
            ended: end.is_some(),
            unpinned_seq: end.as_ref().and_then(unpinned),
            refused,
        })
    };
    logs.iter().filter_map(fork).collect()
}

fn certificate(bytes: &[u8]) -> Option<NodeCertificate> {
    SignedCertificate::decode(bytes)
        .ok()
        .map(|signed| signed.certificate().clone())
}

fn next_incarnation(
    config: &NodeConfig,
    reader: &Reader,
    fence: &Fence,
    stored: &StoredLogs,
) -> anyhow::Result<Option<String>> {
    if let Some(request) = IncarnationRequest::read(reader)? {
        return Ok(Some(request.reason().to_owned()));
    }
    let Some(incarnation) = current_incarnation(reader)? else {
        return Ok(None);
    };

    let me = config.certificate.certificate();
    Ok(new_incarnation_reason(reader, fence, stored, me, incarnation)?.map(str::to_owned))
}
