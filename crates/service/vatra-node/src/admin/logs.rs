//! API queries for the height, last entry and statements of each stored log.

use std::collections::BTreeSet;

use anyhow::Context;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use vatra_api_types::{LogEntry, LogHead, ServiceError, UnconfirmedMembers};
use vatra_core::cutoff::{branch_to, stored_ranges, stored_rows};
use vatra_projection::entry_codec::unpack_header;
use vatra_protocol::certificate::SignedCertificate;
use vatra_protocol::charter::{LogEnd, PinnedEntry};
use vatra_protocol::{EntryHash, Head, LogId, NodeKey, Seq};
use vatra_replica::{LogStatus, Replica};
use vatra_runtime::errors::read_store;
use vatra_runtime::maintenance::heads::statements_by_log;
use vatra_store::ReadError;

use super::Admin;
use crate::read::StoredLogs;

/// Query for log heads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogsQuery {
    /// Restricts the result to the logs of this node.
    pub node: Option<NodeKey>,
    /// Restricts the result to this log, and reports the entry with this sequence number instead of the last one.
    pub entry: Option<(LogId, Seq)>,
    /// Restricts the result to this log, and counts the changes in its entries from this sequence number.
    pub count_from: Option<(LogId, Seq)>,
    /// The sequence number before which the count stops.
    pub count_to: Option<Seq>,
    /// Restricts the count to the entry with this hash.
    pub count_hash: Option<EntryHash>,
}

impl Admin {
    /// Returns the members that may store entries of the key `origin` which this node lacks.
    pub async fn unconfirmed(&self, origin: NodeKey) -> Result<UnconfirmedMembers, ServiceError> {
        let members = self
            .context
            .query_replica(move |replica| replica.unconfirmed(origin))
            .await?;
        Ok(UnconfirmedMembers {
            ahead: Vec::from_iter(members.ahead),
            silent: Vec::from_iter(members.silent),
            recovering: self.is_recovering(),
        })
    }

    /// Lists the heads of the stored logs, sorted by log ID.
    pub async fn logs(&self, query: LogsQuery) -> Result<Vec<LogHead>, ServiceError> {
        let (replica, _) = self.context.replica_status().await?;
        let is_requested = |status: &LogStatus| {
            query.node.is_none_or(|node| node == status.origin)
                && query
                    .entry
                    .or(query.count_from)
                    .is_none_or(|(log, _)| log == status.log)
        };

        // A cutoff must list a hidden log too, or voiding the checkpoint would not restore it.
        let requested: Vec<LogStatus> = replica
            .logs
            .into_iter()
            .chain(replica.dormant_logs)
            .filter(is_requested)
            .collect();
        if let Some((log, seq)) = query.entry {
            let height = requested.first().map_or(0, |status| status.head.height);
            let fork = requested.first().and_then(|status| status.forked);
            let is_stored = self.has_entry(log, seq, fork).await?;
            if seq.0 >= height && !is_stored {
                let detail = format!(
                    "entry {seq} of log {log} is beyond this node's height for that log ({height} contiguous entries)"
                );
                return Err(ServiceError::not_found(detail).with_field("seq"));
            }
        }

        let store = self.logs.clone();
        read_store(move || {
            let ledger = store.origins.erasure_ledger();
            let members = BTreeSet::from_iter(requested.iter().map(|status| status.member));
            let mut valid =
                statements_by_log(members.iter().flat_map(|member| ledger.statements(*member)));
            let mut void = statements_by_log(
                members
                    .iter()
                    .flat_map(|member| ledger.inactive_statements(*member)),
            );

            let withheld_from = store.origins.withheld_from();
            let mut heads = Vec::new();
            for status in &requested {
                let Some(mut head) = head(&store, status, query)? else {
                    continue;
                };
                head.statements = valid.remove(&status.log).unwrap_or_default();
                head.void_statements = void.remove(&status.log).unwrap_or_default();
                head.withheld_from = withheld_from.get(&status.log).copied().map(Seq);
                heads.push(head);
            }

            Ok(heads)
        })
        .await
    }

    /// Returns whether this node has an entry `seq` of `log` on any branch. `fork` is the log's fork point.
    async fn has_entry(
        &self,
        log: LogId,
        seq: Seq,
        fork: Option<u64>,
    ) -> Result<bool, ServiceError> {
        let Some(fork) = fork.filter(|fork| *fork <= seq.0) else {
            let has_entry = move |replica: &Replica| replica.has_entry(&log, seq);
            return self.context.query_replica(has_entry).await;
        };

        let store = self.logs.clone();
        read_store(move || {
            let rows = stored_rows(&store.reader, log, fork)?;
            Ok(rows.iter().any(|row| row.seq == seq.0))
        })
        .await
    }
}

/// Describes one log and its last entry, or the requested entry, without its statements and its quarantine.
///
/// Returns `None` if nothing of the log is on disk yet.
fn head(
    store: &StoredLogs,
    status: &LogStatus,
    query: LogsQuery,
) -> anyhow::Result<Option<LogHead>> {
    let Some(descriptor) = store.origins.descriptor(&status.log) else {
        return Ok(None);
    };
    let signed = SignedCertificate::decode(&descriptor.certificate)?;

    let (last, branch) = match query.entry {
        Some((_, seq)) => {
            let (hash, branch) = entry_with_branch(store, status, seq)?;
            (Some(LogEntry { seq, hash }), branch)
        }
        None => (last_entry(store, status)?, Vec::new()),
    };

    let ended = store.origins.end_of(&status.log).map(|end| end.height());
    let stored = ranges(store, status)?;
    let contents = match query.count_from {
        Some((log, from)) => {
            let to = query.count_to.unwrap_or(Seq(u64::MAX));
            Some(store.count_contents(log, from..to, query.count_hash)?)
        }
        None => None,
    };

    // `--keep` decides about a refused branch as about a valid one.
    let refused = status.refused_branch.map(|branch| branch.seq);
    let unpinned = status.unpinned_fork.into_iter().chain(refused).min();

    Ok(Some(LogHead {
        log: status.log,
        node: status.origin,
        name: signed.certificate().node.clone(),
        member: status.member,
        certificate: BASE64_STANDARD.encode(&descriptor.certificate),
        incarnation: descriptor.incarnation,
        entries: status.head.height,
        last,
        ended,
        ranges: stored.ranges().to_vec(),
        pins: stored.branch_pins().collect(),
        branch,
        unpinned_fork: unpinned.map(Seq),
        withheld_from: None,
        statements: Vec::new(),
        void_statements: Vec::new(),
        contents,
    }))
}

/// Returns all stored ranges of a log. A member cutoff needs void entries too, because it can make them valid again.
fn ranges(store: &StoredLogs, status: &LogStatus) -> anyhow::Result<LogEnd> {
    let end = store.origins.end_of(&status.log).unwrap_or_default();
    let last = if end.gaps().any(|gap| gap.from < status.head.height) {
        end.prefix().map(|prefix| (prefix.last, prefix.hash))
    } else {
        last_entry(store, status)?.map(|last| (last.seq, last.hash))
    };
    let head = last.map_or(Head::EMPTY, |(seq, head)| Head {
        height: seq.0 + 1,
        head,
    });

    let ledger = store.origins.erasure_ledger();
    let pruned = &ledger.for_member(status.member).pruned;
    Ok(stored_ranges(&store.reader, status.log, head, pruned)?)
}

/// Returns the hash of the entry `seq` and the pins of its branch. Of several valid entries, it selects the first stored.
fn entry_with_branch(
    store: &StoredLogs,
    status: &LogStatus,
    seq: Seq,
) -> anyhow::Result<(EntryHash, Vec<PinnedEntry>)> {
    if let Some(fork) = status.forked {
        let rows = stored_rows(&store.reader, status.log, fork)?;
        let end = store.origins.end_of(&status.log);
        let is_valid = |hash: &EntryHash| end.as_ref().is_none_or(|end| end.covers(seq, *hash));

        let rivals = rows.iter().filter(|row| row.seq == seq.0);
        if let Some(hash) = rivals.map(|row| row.hash).find(is_valid) {
            return Ok((hash, branch_to(PinnedEntry { seq, hash }, &rows, fork)));
        }
    }

    Ok((stored_hash(store, status.log, seq)?, Vec::new()))
}

/// Returns the last entry of a log, or `None` if the log is empty.
fn last_entry(store: &StoredLogs, status: &LogStatus) -> anyhow::Result<Option<LogEntry>> {
    let Some(seq) = status.head.height.checked_sub(1).map(Seq) else {
        return Ok(None);
    };

    // Read the hash from the store, because the core may still be resolving the log's last entry.
    let hash = match stored_hash(store, status.log, seq) {
        Ok(hash) => hash,
        Err(error) => {
            let is_disk_error = matches!(
                error.downcast_ref::<ReadError>(),
                Some(ReadError::Engine(_))
            );
            if is_disk_error || status.head.head == EntryHash::ZERO {
                return Err(error);
            }

            // One corrupt row must not prevent an operator from revoking a key. Fall back to the core's head hash.
            status.head.head
        }
    };

    Ok(Some(LogEntry { seq, hash }))
}

/// Reads the hash of an entry from the store.
fn stored_hash(store: &StoredLogs, log: LogId, seq: Seq) -> anyhow::Result<EntryHash> {
    let bytes = store
        .reader
        .entry(log, seq)?
        .with_context(|| format!("entry {seq} of log {log} is missing"))?;
    Ok(unpack_header(&bytes)?.1)
}
