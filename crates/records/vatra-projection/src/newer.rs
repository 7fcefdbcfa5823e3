//! Index of the content that only a later version can read in full. The finding `node-outdated` is raised from it.
//!
//! A record has a row while its view is marked `newer_than_node`. An entry has one if a change in it has an unknown form,
//! because such a change may belong to no record, or to one that never arrives. The rows are committed with the changes
//! that add or remove that content, so no history is decoded at startup. A rebuild derives them again.

use vatra_protocol::RecordId;
use vatra_store::{Commit, ReadError, Snapshot};

use crate::index_pages::index_pages;
use crate::views::DecodedEntry;

/// Key prefix of all rows. Their values are empty.
const PREFIX: &[u8] = b"newer/";
/// Key prefix of the rows of records. The record ID follows.
const RECORD_PREFIX: &[u8] = b"newer/record/";
/// Key prefix of the rows of entries. The storage ID of the log and the sequence number (big-endian) follow.
const ENTRY_PREFIX: &[u8] = b"newer/entry/";

/// Returns whether any content of a later version is in effect, whatever its label and audience.
///
/// # Errors
/// Fails if the store cannot be read.
pub fn exists(snapshot: &Snapshot) -> Result<bool, ReadError> {
    let page = snapshot.index_with_prefix(PREFIX, None, 1)?;
    Ok(!page.rows.is_empty())
}

/// Returns up to `limit` of the records whose views are incomplete and that `is_wanted` accepts.
///
/// # Errors
/// Fails if the store cannot be read.
pub fn records(
    snapshot: &Snapshot,
    limit: usize,
    is_wanted: impl Fn(RecordId) -> bool,
) -> Result<Vec<RecordId>, ReadError> {
    let mut records = Vec::new();
    for page in index_pages(snapshot, RECORD_PREFIX) {
        for (key, _) in &page?.rows {
            let record = key
                .strip_prefix(RECORD_PREFIX)
                .and_then(RecordId::from_slice);
            records.extend(record.filter(|record| is_wanted(*record)));
        }

        if records.len() >= limit {
            break;
        }
    }

    records.truncate(limit);
    Ok(records)
}

pub(crate) fn record_key(record: RecordId) -> Vec<u8> {
    [RECORD_PREFIX, &record.0].concat()
}

pub(crate) fn entry_key(decoded: &DecodedEntry) -> Vec<u8> {
    let seq = decoded.entry.header.seq;
    [ENTRY_PREFIX, &decoded.stored.0, &seq.0.to_be_bytes()].concat()
}

/// Adds a row to `commit`.
pub(crate) fn insert(commit: &mut Commit, key: Vec<u8>) {
    // All changes of an entry share one row.
    let row = (key, Some(Vec::new()));
    if commit.index.last() != Some(&row) {
        commit.index.push(row);
    }
}

/// Returns whether the store has a row. An unreadable one counts, so that it can be deleted.
pub(crate) fn is_stored(snapshot: &Snapshot, key: &[u8]) -> bool {
    !matches!(snapshot.index(key), Ok(None))
}

/// Adds the deletion of a row to `commit`, if the store has it.
pub(crate) fn remove(snapshot: &Snapshot, commit: &mut Commit, key: Vec<u8>) {
    let row = (key, None);
    if commit.index.last() != Some(&row) && is_stored(snapshot, &row.0) {
        commit.index.push(row);
    }
}
