//! API queries for the height, last entry and statements of each stored log.

use std::collections::BTreeSet;
use std::ops::Range;

use anyhow::Context;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use vatra_api_types::{
    LogContents, LogEntry, LogHead, ServiceError, ServiceErrorKind, UnconfirmedMembers,
};
use vatra_core::cutoff::stored_ranges;
use vatra_projection::entry_codec::unpack_header;
use vatra_projection::strays;
use vatra_projection::views::Views;
use vatra_protocol::certificate::SignedCertificate;
use vatra_protocol::charter::PinnedRange;
use vatra_protocol::fork::stray_log;
use vatra_protocol::{EntryHash, Head, LogId, NodeKey, Seq};
use vatra_replica::LogStatus;
use vatra_runtime::errors::read_store;
use vatra_runtime::maintenance::heads::statements_by_log;
use vatra_schema::{Change, RecordKind, SectionId, record_id};
use vatra_store::{PageLimits, ReadError};

use super::Admin;

/// Maximum number of entries whose changes one request counts, excluding strays.
const COUNTED_ENTRIES_MAX: usize = 65_536;
/// Maximum number of records that a count lists.
const LISTED_IDS_MAX: usize = 100;
/// Row and byte limits of each read.
const PAGE: PageLimits = PageLimits {
    rows_max: 512,
    bytes_max: 16 << 20,
};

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
            let is_stored = self
                .context
                .query_replica(move |replica| replica.has_entry(&log, seq))
                .await?;
            if seq.0 >= height && !is_stored {
                let detail = format!(
                    "entry {seq} of log {log} is beyond this node's height for that log ({height} contiguous entries)"
                );
                return Err(ServiceError::new(ServiceErrorKind::NotFound, detail).with_field("seq"));
            }
        }

        let views = self.driver.views.clone();
        read_store(move || {
            let ledger = views.origins.erasure_ledger();
            let members = BTreeSet::from_iter(requested.iter().map(|status| status.member));
            let mut valid =
                statements_by_log(members.iter().flat_map(|member| ledger.statements(*member)));
            let mut void = statements_by_log(
                members
                    .iter()
                    .flat_map(|member| ledger.inactive_statements(*member)),
            );

            let mut heads = Vec::new();
            for status in &requested {
                let Some(mut head) = head(&views, status, query)? else {
                    continue;
                };
                head.statements = valid.remove(&status.log).unwrap_or_default();
                head.void_statements = void.remove(&status.log).unwrap_or_default();
                heads.push(head);
            }

            Ok(heads)
        })
        .await
    }
}

/// Describes one log and its last entry, or the requested entry, without its statements.
///
/// Returns `None` if nothing of the log is on disk yet.
fn head(views: &Views, status: &LogStatus, query: LogsQuery) -> anyhow::Result<Option<LogHead>> {
    let Some(descriptor) = views.origins.descriptor(&status.log) else {
        return Ok(None);
    };
    let signed = SignedCertificate::decode(&descriptor.certificate)?;

    let last = match query.entry {
        Some((_, seq)) => Some(LogEntry {
            seq,
            hash: stored_hash(views, status.log, seq)?,
        }),
        None => last_entry(views, status)?,
    };

    let ended = views.origins.end_of(&status.log).map(|end| end.height());
    let ranges = ranges(views, status)?;
    let contents = match query.count_from {
        Some((log, from)) => Some(count_contents(
            views,
            log,
            from..query.count_to.unwrap_or(Seq(u64::MAX)),
        )?),
        None => None,
    };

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
        ranges,
        statements: Vec::new(),
        void_statements: Vec::new(),
        contents,
    }))
}

/// Returns all stored ranges of a log. A member cutoff needs void entries too, because it can make them valid again.
fn ranges(views: &Views, status: &LogStatus) -> anyhow::Result<Vec<PinnedRange>> {
    let end = views.origins.end_of(&status.log).unwrap_or_default();
    let last = if end.gaps().any(|gap| gap.from < status.head.height) {
        end.prefix().map(|prefix| (prefix.last, prefix.hash))
    } else {
        last_entry(views, status)?.map(|last| (last.seq, last.hash))
    };
    let head = last.map_or(Head::EMPTY, |(seq, head)| Head {
        height: seq.0 + 1,
        head,
    });

    let ledger = views.origins.erasure_ledger();
    let pruned = &ledger.for_member(status.member).pruned;
    let stored = stored_ranges(&views.reader, status.log, head, pruned)?;
    Ok(stored.ranges().to_vec())
}

/// Returns the last entry of a log, or `None` if the log is empty.
fn last_entry(views: &Views, status: &LogStatus) -> anyhow::Result<Option<LogEntry>> {
    let Some(seq) = status.head.height.checked_sub(1).map(Seq) else {
        return Ok(None);
    };

    // Read the hash from the store, because the core may still be resolving the log's last entry.
    let hash = match stored_hash(views, status.log, seq) {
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
fn stored_hash(views: &Views, log: LogId, seq: Seq) -> anyhow::Result<EntryHash> {
    let bytes = views
        .reader
        .entry(log, seq)?
        .with_context(|| format!("entry {seq} of log {log} is missing"))?;
    Ok(unpack_header(&bytes)?.1)
}

/// Counts the changes in the valid entries of `log` in `range`, including strays.
fn count_contents(views: &Views, log: LogId, range: Range<Seq>) -> anyhow::Result<LogContents> {
    let snapshot = views.reader.snapshot()?;
    let mut contents = LogContents::default();
    let mut entries = Vec::new();
    let mut next = Some(range.start);
    while let Some(from) = next
        && entries.len() < COUNTED_ENTRIES_MAX
    {
        let page = snapshot.entries(log, from, range.end, PAGE)?;
        entries.extend(page.rows.iter().map(|row| (log, row.seq)));
        next = match page.last {
            Some(last) if page.has_more => last.next(),
            _ => None,
        };
    }

    contents.truncated = next.is_some();
    let strays = strays::listed(&views.reader, log)?.into_iter();
    entries.extend(strays.map(|stray| (stray_log(log, stray.hash), Seq(stray.seq))));

    entries.retain(|(_, seq)| range.contains(seq));

    let mut ids = BTreeSet::new();
    for (stored, seq) in entries {
        let entry = views.entry(&snapshot, stored, seq)?;
        if entry.entry.header.is_announcement() {
            continue;
        }

        for index in 0..entry.entry.header.change_count {
            if views.is_past_end(&entry) || entry.is_dropped(index) {
                continue;
            }

            match entry.change(index) {
                Ok(Change::Create(create)) if create.kind != RecordKind::Part => {
                    contents.records += 1;
                    ids.insert(record_id(entry.origin.member, &create));
                }
                Ok(Change::Edit(edit)) if edit.section == SectionId::Core => {
                    contents.edits += 1;
                    ids.insert(edit.record);
                }
                Ok(Change::Edit(_)) => contents.responses += 1,
                Ok(_) => {}
                Err(_) => contents.unreadable += 1,
            }
        }
    }

    contents.ids = ids.into_iter().take(LISTED_IDS_MAX).collect();
    Ok(contents)
}
