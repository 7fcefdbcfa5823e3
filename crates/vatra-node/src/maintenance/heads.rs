//! The log heads and statements of a store, from which cutoffs are drafted (ADR 0070).

use std::collections::BTreeMap;

use anyhow::Context;
use vatra_api_types::{LogStatement, StatementKind};
use vatra_core::boot::{restore_logs, rows_from};
use vatra_model::certificate::SignedCertificate;
use vatra_model::charter::Cutoff;
use vatra_model::erasure::{ChangeRef, HeldStatement, Statement};
use vatra_model::{EntryHash, Incarnation, LogId, Seq};
use vatra_projection::rows::stored_erasure_ledger;
use vatra_projection::strays;
use vatra_replica::AheadRow;
use vatra_store::{Reader, StoreLock};

use crate::config::NodeConfig;
use crate::runtime::startup;

/// What a node stores of one log.
#[derive(Clone, Debug)]
pub struct StoredHead {
    /// Certificate of the log's writer.
    pub certificate: SignedCertificate,
    /// Incarnation in which the log was written.
    pub incarnation: Incarnation,
    /// A cutoff that keeps the log up to its first gap, and keeps all its valid statements.
    pub cutoff: Cutoff,
}

/// Returns the head of every log in the store of a stopped node, or `None` if the node has no store.
///
/// # Errors
/// Fails if the node is running, or if its store cannot be read.
pub fn stored_heads(config: &NodeConfig) -> anyhow::Result<Option<Vec<StoredHead>>> {
    // This lock is released immediately, because opening the store acquires it again.
    if StoreLock::acquire(&config.store.path)?.is_none() {
        return Ok(None);
    }

    let store = startup::open_store(config)?;
    let ledger = stored_erasure_ledger(&store.reader())?;
    let mut heads = Vec::new();
    for stored in restore_logs(&store.reader())?.logs {
        let descriptor = &stored.row.descriptor;
        let head = stored.row.head;
        let certificate =
            SignedCertificate::decode(&descriptor.certificate).context("corrupt log descriptor")?;
        let member = certificate.certificate().member;
        let log = certificate.certificate().log(descriptor.incarnation);
        let next_kept = |seq| ledger.for_member(member).pruned.next_kept(log, seq);
        let last = last_before_gap(
            head.height,
            stored.ahead.iter().chain(&stored.strays),
            next_kept,
        );
        let last = last.or(head.height.checked_sub(1).map(|seq| (Seq(seq), head.head)));

        let kept = statements_by_log(ledger.statements(member)).remove(&log);
        let cutoff = Cutoff {
            logs: last.map(|last| (log, last)).into_iter().collect(),
            statements: kept.into_iter().flatten().map(|kept| kept.id).collect(),
        };
        heads.push(StoredHead {
            certificate,
            incarnation: descriptor.incarnation,
            cutoff,
        });
    }

    Ok(Some(heads))
}

/// Groups the erasures and checkpoints among `statements` by log, keeping their order.
pub(crate) fn statements_by_log<'l>(
    statements: impl Iterator<Item = (&'l ChangeRef, &'l HeldStatement)>,
) -> BTreeMap<LogId, Vec<LogStatement>> {
    let mut by_log: BTreeMap<LogId, Vec<LogStatement>> = BTreeMap::new();
    for (by, held) in statements {
        let kind = match *held.statement {
            Statement::Erase { .. } => StatementKind::Erasure,
            Statement::Checkpoint { .. } => StatementKind::Checkpoint,
            Statement::DeleteNow { .. } => continue,
        };
        by_log.entry(by.log).or_default().push(LogStatement {
            id: by.id,
            seq: by.seq,
            kind,
            deleted: held.is_due,
        });
    }

    by_log
}

/// Returns the last entry of a forked log that the branches reach without a gap from the fork point `fork_seq`.
pub(crate) fn last_stray(
    reader: &Reader,
    log: LogId,
    fork_seq: u64,
) -> anyhow::Result<Option<(Seq, EntryHash)>> {
    let mut rows = rows_from(reader, log, fork_seq, fork_seq, &mut Default::default())?;
    rows.extend(strays::listed(reader, log)?);
    Ok(last_before_gap(fork_seq, rows.iter(), |seq| seq))
}

/// Follows `rows` from the sequence number `from`, and returns the last entry before the first gap.
///
/// A cutoff must not end beyond a gap: a hostile writer could later fill the gap with any entries.
fn last_before_gap<'r>(
    from: u64,
    rows: impl Iterator<Item = &'r AheadRow>,
    next_kept: impl Fn(u64) -> u64,
) -> Option<(Seq, EntryHash)> {
    let hashes: BTreeMap<u64, EntryHash> = rows.map(|row| (row.seq, row.hash)).collect();
    let entry_from = |seq| {
        hashes
            .get_key_value(&next_kept(seq))
            .map(|(seq, hash)| (Seq(*seq), *hash))
    };
    std::iter::successors(entry_from(from), |(seq, _)| entry_from(seq.next()?.0)).last()
}
