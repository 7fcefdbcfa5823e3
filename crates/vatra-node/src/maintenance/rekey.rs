//! Store side of node key rotation: finds the last entries signed with the old key and requests a new incarnation.

use anyhow::{Context, ensure};
use vatra_model::certificate::SignedCertificate;
use vatra_model::charter::Cutoff;
use vatra_model::{EntryHash, Incarnation, LogId, Seq, codec};
use vatra_projection::rows::stored_erasure_ledger;
use vatra_replica::RestoredLog;
use vatra_store::{Commit, MetaKey, Reader, StoreLock};

use vatra_core::boot::restore_logs;
use vatra_projection::incarnations::IncarnationRequest;
use vatra_projection::rows;

use crate::config::NodeConfig;
use crate::runtime::startup;

/// Metadata key for the incarnation in which a peer confirmed that this store has every entry that the node ever wrote.
///
/// The confirmation remains true for the rest of that incarnation.
const OWN_LOGS_COMPLETE: MetaKey = MetaKey::new("own logs whole");

/// Records in `commit` that the store has every entry that this node wrote.
pub fn mark_own_logs_complete(commit: &mut Commit, incarnation: Incarnation) {
    commit
        .meta
        .push((OWN_LOGS_COMPLETE, codec::encode(&incarnation)));
}

pub(crate) fn are_own_logs_complete(reader: &Reader) -> anyhow::Result<bool> {
    let confirmed = reader
        .meta(OWN_LOGS_COMPLETE)?
        .and_then(|bytes| codec::decode::<Incarnation>(&bytes, "incarnation").ok());
    Ok(rows::current_incarnation(reader)?
        .is_some_and(|incarnation| confirmed == Some(incarnation.number)))
}

/// Prepares a stopped node for key rotation: requests a new incarnation and returns a cutoff that keeps all entries and
/// statements of the current key.
///
/// # Errors
///
/// Fails if the node is running. Unless `is_forced` is set, also fails if peers may have entries of this node that its
/// store is missing, because revoking the key would retract them.
pub fn retire_key(config: &NodeConfig, is_forced: bool) -> anyhow::Result<Cutoff> {
    let remedy = "peers may have alerts from this node that are missing from its store, and rotating the key would retract \
         them on all nodes. Start the node, wait until it links with a peer, then stop it and run this command \
         again; or use --force if it has published no other alerts";

    // This lock is released immediately, because opening the store acquires it again.
    if StoreLock::acquire(&config.store.path)
        .context("stop the node first")?
        .is_none()
    {
        ensure!(is_forced, "this node has no store: {remedy}");
        return Ok(Cutoff::default());
    }

    let mut store = startup::open_store(config)?;
    ensure!(
        is_forced || are_own_logs_complete(&store.reader())?,
        "no peer has confirmed that this node's logs are complete: {remedy}"
    );

    let logs = restore_logs(&store.reader())?.logs;
    let mut commit = Commit::default();
    IncarnationRequest::Rekeyed.save(&mut commit);
    store.commit(&commit)?;

    let mut cutoff: Cutoff = logs
        .iter()
        .filter_map(|log| last_entry(config, log))
        .collect();
    let statements = super::heads::statements_by_log(
        stored_erasure_ledger(&store.reader())?.statements(config.member),
    );
    let own = statements
        .iter()
        .filter(|(log, _)| cutoff.logs.contains_key(log))
        .flat_map(|(_, statements)| statements);
    cutoff.statements = own.map(|statement| statement.id).collect();
    Ok(cutoff)
}

/// Returns the highest entry of `log` if it belongs to this node's key.
///
/// Entries beyond gaps and forks are included, so that all earlier entries remain valid.
fn last_entry(config: &NodeConfig, log: &RestoredLog) -> Option<(LogId, Seq, EntryHash)> {
    let descriptor = &log.row.descriptor;
    let signed = SignedCertificate::decode(&descriptor.certificate).ok()?;
    let writer = signed.certificate();
    let me = config.certificate.certificate();
    if writer.member != me.member || writer.key != me.key {
        return None;
    }

    let head = log.row.head;
    let contiguous = head.height.checked_sub(1).map(|seq| (seq, head.head));
    let others = log
        .ahead
        .iter()
        .chain(&log.strays)
        .map(|row| (row.seq, row.hash));
    let (seq, hash) = contiguous
        .into_iter()
        .chain(others)
        .max_by_key(|(seq, _)| *seq)?;
    Some((writer.log(descriptor.incarnation), Seq(seq), hash))
}
