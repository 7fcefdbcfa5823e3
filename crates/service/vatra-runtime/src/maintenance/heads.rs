//! The log heads and statements of a store, from which cutoffs are drafted (docs/design/trust.md).

use std::collections::BTreeMap;

use anyhow::Context;
use vatra_api_types::{LogStatement, StatementKind};
use vatra_config::NodeConfig;
use vatra_core::boot::restore_logs;
use vatra_core::cutoff::stored_ranges;
use vatra_projection::rows::stored_erasure_ledger;
use vatra_protocol::LogId;
use vatra_protocol::certificate::SignedCertificate;
use vatra_protocol::charter::{Cutoff, StoredHead};
use vatra_protocol::erasure::{ChangeRef, HeldStatement, Statement};
use vatra_store::{Reader, StoreLock};

use crate::startup;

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
    heads_of(&store.reader()).map(Some)
}

pub(super) fn heads_of(reader: &Reader) -> anyhow::Result<Vec<StoredHead>> {
    let ledger = stored_erasure_ledger(reader)?;
    let mut heads = Vec::new();
    for stored in restore_logs(reader)?.logs {
        let descriptor = &stored.row.descriptor;
        let head = stored.row.head;
        let certificate =
            SignedCertificate::decode(&descriptor.certificate).context("corrupt log descriptor")?;
        let member = certificate.certificate().member;
        let log = certificate.certificate().log(descriptor.incarnation);
        let pruned = &ledger.for_member(member).pruned;
        let kept = statements_by_log(ledger.statements(member)).remove(&log);

        let mut cutoff = Cutoff::default();
        cutoff.keep(log, stored_ranges(reader, log, head, pruned)?);
        cutoff
            .statements
            .extend(kept.into_iter().flatten().map(|kept| kept.id));
        heads.push(StoredHead {
            certificate,
            incarnation: descriptor.incarnation,
            cutoff,
        });
    }

    Ok(heads)
}

/// Groups those of `statements` that a cutoff lists by log, keeping their order.
pub fn statements_by_log<'l>(
    statements: impl Iterator<Item = (&'l ChangeRef, &'l HeldStatement)>,
) -> BTreeMap<LogId, Vec<LogStatement>> {
    let mut by_log: BTreeMap<LogId, Vec<LogStatement>> = BTreeMap::new();
    for (by, held) in statements {
        let kind = match *held.statement {
            Statement::Erase { .. } => StatementKind::Erasure,
            Statement::Checkpoint { .. } => StatementKind::Checkpoint,
            // A cutoff that omitted it would bring back what it has erased at upgraded nodes.
            Statement::Newer { .. } => StatementKind::Unknown,
            Statement::DeleteNow { .. }
            | Statement::UnknownHint { .. }
            | Statement::Expedite { .. }
            | Statement::Confirm { .. } => continue,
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
