//! The contents and limits of a commit, and its conversion into an engine batch of checksummed rows.

use std::collections::BTreeMap;

use thiserror::Error;
use vatra_protocol::{LogId, Position, RecordId, Seq};

use crate::chain::CommitId;
use crate::corruption::{CHECKSUM_BYTES, checksum};
use crate::engine::{Batch, EngineError, ReadOnlyReason};
use crate::rows::{
    EntryRow, IdRow, MetaKey, StrayRow, StreamRow, entry_key, history_key, position_key, stray_key,
};
use crate::space::Space;

/// Target number of changes per group commit under load: one full entry. Larger groups gain little throughput.
pub const GROUP_CHANGES: usize = 256;
/// Maximum number of changes in one commit.
pub const COMMIT_CHANGES_MAX: usize = 16 * GROUP_CHANGES;
/// Maximum size in bytes of the keys and values in one commit.
pub const COMMIT_BYTES_MAX: usize = 64 * 1024 * 1024;

/// A set of row changes that becomes durable atomically.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Commit {
    /// Entries to insert, or to overwrite when a corrupt entry was fetched again.
    pub entries: Vec<EntryRow>,
    /// Per-log metadata, in the caller's encoding.
    pub logs: Vec<(LogId, Vec<u8>)>,
    /// Rows that list entries past a fork.
    pub strays: Vec<StrayRow>,
    /// Stream rows in position order, continuing from [`crate::Snapshot::last_position`] without gaps.
    pub stream: Vec<StreamRow>,
    /// ID rows: one for each record that has a change in `stream`, and for any other record whose row changed.
    ///
    /// The store derives each record's history from `ids` and `stream`.
    pub ids: Vec<(RecordId, IdRow)>,
    /// Documents of edited records, in the caller's encoding.
    pub documents: Vec<(RecordId, Vec<u8>)>,
    /// Further rows of those documents to insert (`Some`) or delete (`None`), by record and non-empty key.
    ///
    /// The caller must delete the segments of a record that it deletes.
    pub segments: BTreeMap<(RecordId, Vec<u8>), Option<Vec<u8>>>,
    /// Store-wide values.
    pub meta: Vec<(MetaKey, Vec<u8>)>,
    /// Small auxiliary rows to insert (`Some`) or delete (`None`).
    pub index: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    /// Rows of the state agreed by the nodes of the site, to insert (`Some`) or delete (`None`).
    pub site: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    /// Rows removed by erasure or pruning.
    pub deleted: Deleted,
}

/// The rows that a commit deletes. See also [`IdRow::DELETED`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Deleted {
    /// Entries, by log and sequence number.
    pub entries: Vec<(LogId, Seq)>,
    /// Log rows.
    pub logs: Vec<LogId>,
    /// Stream rows. Their positions are never reused.
    pub stream: Vec<Position>,
    /// History rows, by record and position.
    pub history: Vec<(RecordId, Position)>,
}

/// An error returned when a commit is rejected. No part of the commit becomes visible to readers.
#[derive(Debug, Error)]
pub enum CommitError {
    /// The disk is full. Reads continue, and writes resume automatically once an operator frees space.
    #[error("commit failed: the store's disk is full")]
    Full(#[source] EngineError),
    /// A disk operation failed. Reads continue where possible, and writes are retried automatically. An operator must
    /// check the disk.
    #[error("commit failed: I/O error on the store's disk")]
    Io(#[source] EngineError),
    /// The store is corrupt and rejects writes until it is reopened. An operator must check it with `vatra fsck`.
    #[error("commit failed: the store is corrupt and read-only")]
    Poisoned(#[source] EngineError),
    /// The commit's positions do not continue from the end of the stream. This is a bug in the caller.
    #[error("invalid commit: expected stream position {expected}, found {found}")]
    Position {
        /// The next position in the stream.
        expected: Position,
        /// The position in the commit.
        found: Position,
    },
    /// The commit exceeds a limit and must be split. This is a bug in the caller.
    #[error("commit is too large: {found} {unit} (maximum {limit})")]
    TooLarge {
        /// The unit of the limit: `"changes"` or `"bytes"`.
        unit: &'static str,
        /// The size of the commit.
        found: usize,
        /// The maximum size.
        limit: usize,
    },
}

impl From<EngineError> for CommitError {
    fn from(error: EngineError) -> CommitError {
        match &error {
            EngineError::Full(_) | EngineError::ReadOnly(ReadOnlyReason::Full) => {
                CommitError::Full(error)
            }
            EngineError::Corrupt { .. } | EngineError::ReadOnly(ReadOnlyReason::Corrupt) => {
                CommitError::Poisoned(error)
            }
            EngineError::Io(_)
            | EngineError::ReadOnly(
                ReadOnlyReason::Io | ReadOnlyReason::ReadOnly | ReadOnlyReason::Missing,
            )
            | EngineError::Reopened
            | EngineError::Closed => CommitError::Io(error),
        }
    }
}

impl Commit {
    /// Returns whether the commit contains no rows.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.row_count() == 0
    }

    /// Returns the total number of rows that the commit writes or deletes.
    #[must_use]
    pub fn row_count(&self) -> usize {
        self.entries.len()
            + self.logs.len()
            + self.strays.len()
            + self.stream.len()
            + self.ids.len()
            + self.documents.len()
            + self.segments.len()
            + self.meta.len()
            + self.index.len()
            + self.site.len()
            + self.deleted.entries.len()
            + self.deleted.logs.len()
            + self.deleted.stream.len()
            + self.deleted.history.len()
    }

    /// Validates positions and limits, and builds the batch of checksummed rows. ID rows are added separately.
    ///
    /// `id` is the end of the hash chain after this commit.
    pub(crate) fn to_batch(&self, expected: Position, id: CommitId) -> Result<Batch, CommitError> {
        self.check_positions(expected)?;
        check_limit("changes", self.stream.len(), COMMIT_CHANGES_MAX)?;
        const SMALL_ROW_BYTES: usize = 128;
        let entry_bytes: usize = self.entries.iter().map(|entry| entry.bytes.len()).sum();
        let capacity_bytes = entry_bytes + self.row_count() * SMALL_ROW_BYTES;
        let mut rows = ChecksummedBatch(Batch::with_capacity(self.row_count(), capacity_bytes));
        self.put_log_rows(&mut rows);
        self.put_derived_rows(&mut rows);
        self.delete_rows(&mut rows.0);

        if !self.stream.is_empty() {
            rows.put(
                Space::Commits,
                &position_key(id.end),
                &id.hash.to_be_bytes(),
            );
        }

        // Record the current end of the stream, so that deleted positions are neither reused nor reported as gaps.
        if !self.deleted.stream.is_empty() {
            let end = Position(expected.0 - 1 + self.stream.len() as u64);
            rows.put(
                Space::Meta,
                MetaKey::GAPS_UP_TO.as_bytes(),
                &position_key(end),
            );
        }

        check_limit("bytes", rows.0.byte_len(), COMMIT_BYTES_MAX)?;
        Ok(rows.0)
    }

    /// Adds the entries, the logs and the strays.
    fn put_log_rows(&self, rows: &mut ChecksummedBatch) {
        for entry in &self.entries {
            let key = entry_key(entry.log, entry.seq);
            rows.put(Space::Entries, &key, &entry.bytes);
        }

        for (log, bytes) in &self.logs {
            rows.put(Space::Logs, &log.0, bytes);
        }

        for stray in &self.strays {
            let key = stray_key(stray.log, stray.seq, stray.hash);
            rows.put(Space::Strays, &key, &stray.bytes);
        }
    }

    /// Adds the rows of the stream, history, document, meta, index and site spaces.
    fn put_derived_rows(&self, rows: &mut ChecksummedBatch) {
        for row in &self.stream {
            rows.put(Space::Stream, &position_key(row.position), &row.encode());
        }

        let created: BTreeMap<RecordId, Position> = self
            .ids
            .iter()
            .map(|(record, id)| (*record, id.created))
            .collect();

        // A record's first change is recorded in its ID row, so it needs no history row.
        for row in &self.stream {
            let is_first = created.get(&row.record) == Some(&row.position);
            if !row.is_notice() && !is_first {
                rows.put(Space::History, &history_key(row.record, row.position), &[]);
            }
        }

        for (record, bytes) in &self.documents {
            rows.put(Space::Documents, &record.0, bytes);
        }
        for ((record, key), bytes) in &self.segments {
            let key = [&record.0[..], key].concat();
            match bytes {
                Some(bytes) => rows.put(Space::Documents, &key, bytes),
                None => rows.0.delete(Space::Documents, &key),
            }
        }

        for (key, bytes) in &self.meta {
            rows.put(Space::Meta, key.as_bytes(), bytes);
        }

        for (space, small) in [(Space::Index, &self.index), (Space::Site, &self.site)] {
            for (key, value) in small {
                match value {
                    Some(value) => rows.put(space, key, value),
                    None => rows.0.delete(space, key),
                }
            }
        }
    }

    /// Deletes the rows in `deleted`, and the documents of deleted records.
    fn delete_rows(&self, batch: &mut Batch) {
        let Deleted {
            entries,
            logs,
            stream,
            history,
        } = &self.deleted;

        for (log, seq) in entries {
            batch.delete(Space::Entries, &entry_key(*log, *seq));
        }
        for log in logs {
            batch.delete(Space::Logs, &log.0);
        }
        for position in stream {
            batch.delete(Space::Stream, &position_key(*position));
        }
        for (record, position) in history {
            batch.delete(Space::History, &history_key(*record, *position));
        }

        for (record, id) in &self.ids {
            if *id == IdRow::DELETED {
                batch.delete(Space::Documents, &record.0);
            }
        }
    }

    fn check_positions(&self, mut expected: Position) -> Result<(), CommitError> {
        for row in &self.stream {
            if row.position != expected {
                return Err(CommitError::Position {
                    expected,
                    found: row.position,
                });
            }
            expected = Position(expected.0 + 1);
        }
        Ok(())
    }
}

fn check_limit(unit: &'static str, found: usize, limit: usize) -> Result<(), CommitError> {
    if found <= limit {
        Ok(())
    } else {
        Err(CommitError::TooLarge { unit, found, limit })
    }
}

/// A batch that appends a checksum to each value.
struct ChecksummedBatch(Batch);

impl ChecksummedBatch {
    fn put(&mut self, space: Space, key: &[u8], value: &[u8]) {
        let sum: [u8; CHECKSUM_BYTES] = checksum(space, key, value);
        self.0.put_parts(space, key, &[value, &sum]);
    }
}
