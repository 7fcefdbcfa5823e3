//! Changes without a place in the stream: those that wait for what they rest on, and those of records that cannot be
//! shown yet.
//!
//! A small row names each, under the one thing that it waits for. When that has come, the row tells where the change
//! is, and the change has its turn: it takes effect, or waits under the next thing that is missing. So what waits costs
//! nothing until then, and what one member lets wait never stands before what another does.

use std::collections::BTreeSet;
use std::sync::Arc;

use vatra_model::{ChangeId, LogId, RecordId, SectionId, Seq};
use vatra_record::MissingDependency;
use vatra_store::{ReadError, Snapshot, StreamRow};

use crate::Result;
use crate::views::{DecodedEntry, Views};

/// What the keys of these rows begin with.
const PREFIX: &[u8] = b"waits/";
/// What they began with in stores of version 0.1, which did not say for what each waits.
const LEGACY_PREFIX: &[u8] = b"pending/";
/// Pending changes of one record that are looked at when it is made anew.
pub(crate) const PENDING_READ_MAX: usize = 4096;
/// Stands in a key for the record's create, or for a repair of the record.
const RECORD_DEPENDENCY: ChangeId = ChangeId([0; 16]);

/// A change without a place in the stream.
#[derive(Clone)]
pub struct PendingChange {
    /// The entry that holds it.
    pub entry: Arc<DecodedEntry>,
    /// Its place in the entry.
    pub index: u16,
    /// The section that it edits.
    pub section: SectionId,
    /// Its id.
    pub id: ChangeId,
}

/// Where the bytes of a pending change are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChangeLocation {
    /// The log, or the name of a stray.
    pub log: LogId,
    /// The entry in it.
    pub seq: Seq,
    /// The change in that.
    pub index: u16,
}

impl ChangeLocation {
    /// Of what a row of the stream tells.
    pub fn of(row: &StreamRow) -> ChangeLocation {
        ChangeLocation { log: row.log, seq: row.seq, index: row.change_index }
    }
}

impl PendingChange {
    /// Where its bytes are.
    pub fn location(&self) -> ChangeLocation {
        let header = &self.entry.entry.header;
        ChangeLocation { log: self.entry.stored, seq: header.seq, index: self.index }
    }
}

/// The key of the row of a change that waits for something.
pub fn key(record: RecordId, dependency: MissingDependency, location: ChangeLocation) -> Vec<u8> {
    let tail = [&location.log.0[..], &location.seq.0.to_be_bytes(), &location.index.to_be_bytes()].concat();
    [&prefix(record, dependency)[..], &tail].concat()
}

/// What the keys of all changes of a record begin with that wait for one thing.
pub fn prefix(record: RecordId, dependency: MissingDependency) -> Vec<u8> {
    let dep = match dependency {
        MissingDependency::Create => RECORD_DEPENDENCY,
        MissingDependency::Change(dep) => dep,
    };
    [PREFIX, &record.0, &dep.0].concat()
}

/// Keys and places of pending changes, and whether there are more.
pub type PendingPage = (Vec<(Vec<u8>, ChangeLocation)>, bool);

/// The changes of a record that wait for one thing.
pub fn waiting_for(
    snapshot: &Snapshot,
    record: RecordId,
    dependency: MissingDependency,
    max: usize,
) -> Result<PendingPage, ReadError> {
    let (mut rows, mut has_more) = read_rows(snapshot, &prefix(record, dependency), max)?;
    if dependency == MissingDependency::Create && !has_more {
        let (old, has_more_legacy) = read_rows(snapshot, &[LEGACY_PREFIX, &record.0].concat(), max - rows.len())?;
        rows.extend(old);
        has_more = has_more_legacy;
    }
    Ok((rows, has_more))
}

/// The places of a record's pending changes, at most some thousands of them.
pub fn locations(snapshot: &Snapshot, record: RecordId) -> Result<Vec<ChangeLocation>, ReadError> {
    let (mut rows, _) = read_rows(snapshot, &[PREFIX, &record.0].concat(), PENDING_READ_MAX)?;
    rows.extend(read_rows(snapshot, &[LEGACY_PREFIX, &record.0].concat(), PENDING_READ_MAX)?.0);
    Ok(rows.into_iter().map(|(_, location)| location).collect())
}

/// The places of all pending changes, at most some thousands of them.
pub fn all(snapshot: &Snapshot) -> Result<Vec<ChangeLocation>, ReadError> {
    let mut rows = read_rows(snapshot, PREFIX, PENDING_READ_MAX)?.0;
    rows.extend(read_rows(snapshot, LEGACY_PREFIX, PENDING_READ_MAX)?.0);
    Ok(rows.into_iter().map(|(_, location)| location).collect())
}

/// Keys of a record's rows, up to a number.
pub fn keys(snapshot: &Snapshot, record: RecordId, max: usize) -> Result<Vec<Vec<u8>>, ReadError> {
    let (mut rows, _) = read_rows(snapshot, &[PREFIX, &record.0].concat(), max)?;
    rows.extend(read_rows(snapshot, &[LEGACY_PREFIX, &record.0].concat(), max)?.0);
    Ok(rows.into_iter().map(|(key, _)| key).collect())
}

fn read_rows(snapshot: &Snapshot, prefix: &[u8], max: usize) -> Result<PendingPage, ReadError> {
    let page = snapshot.index_with_prefix(prefix, None, max)?;
    // What stands in the key is whole even if the empty value's checksum is not.
    let corrupt = page.corrupt.iter().map(|corruption| corruption.key.to_vec());
    let keys = page.rows.into_iter().map(|(key, _)| key).chain(corrupt);
    let rows = keys.filter_map(|key| parse(&key).map(|location| (key, location))).collect();
    Ok((rows, page.has_more))
}

/// What the keys of rows begin with that name what has come although not all that waited for it had its turn.
const BACKLOG_PREFIX: &[u8] = b"backlog/";

/// The key of the row of a backlog.
pub fn backlog_key(record: RecordId, dependency: MissingDependency) -> Vec<u8> {
    [BACKLOG_PREFIX, &prefix(record, dependency)[PREFIX.len()..]].concat()
}

/// Backlogs that an earlier process left, as many as one page holds; each that is worked off makes room for others.
pub fn load_backlog(snapshot: &Snapshot) -> Result<BTreeSet<(RecordId, MissingDependency)>, ReadError> {
    dependencies(snapshot, BACKLOG_PREFIX)
}

/// What pending changes wait for, as many as one page holds. It may have come while a sealing key was away.
pub fn awaited_dependencies(snapshot: &Snapshot) -> Result<BTreeSet<(RecordId, MissingDependency)>, ReadError> {
    dependencies(snapshot, PREFIX)
}

fn dependencies(snapshot: &Snapshot, prefix: &[u8]) -> Result<BTreeSet<(RecordId, MissingDependency)>, ReadError> {
    let page = snapshot.index_with_prefix(prefix, None, PENDING_READ_MAX)?;
    let parse = |key: &[u8]| {
        let (record, dep) = key.strip_prefix(prefix)?.split_first_chunk()?;
        let dep = ChangeId(*dep.first_chunk()?);
        Some((
            RecordId(*record),
            if dep == RECORD_DEPENDENCY { MissingDependency::Create } else { MissingDependency::Change(dep) },
        ))
    };
    Ok(page.rows.iter().filter_map(|(key, _)| parse(key)).collect())
}

/// Reads a pending change.
pub fn read(views: &Views, snapshot: &Snapshot, location: ChangeLocation) -> Result<PendingChange> {
    from_entry(views.entry(snapshot, location.log, location.seq)?, location.index)
}

/// A pending change of an entry at hand.
pub fn from_entry(entry: Arc<DecodedEntry>, index: u16) -> Result<PendingChange> {
    let section = section_of(&entry.change(index)?);
    let id = entry.change_id(index);
    Ok(PendingChange { entry, index, section, id })
}

/// The section that a change writes.
pub fn section_of(change: &vatra_model::Change) -> SectionId {
    match change {
        vatra_model::Change::Edit(edit) => edit.section,
        _ => SectionId::Core,
    }
}

/// The place at the end of a key.
pub(crate) fn parse(key: &[u8]) -> Option<ChangeLocation> {
    const LOCATION_BYTES: usize = 26;
    let (_, tail) = key.split_at_checked(key.len().checked_sub(LOCATION_BYTES)?)?;
    let (log, rest) = tail.split_first_chunk()?;
    let (seq, rest) = rest.split_first_chunk()?;
    let index = u16::from_be_bytes(rest.try_into().ok()?);
    Some(ChangeLocation { log: LogId(*log), seq: Seq(u64::from_be_bytes(*seq)), index })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_round_trips_location() {
        let record = RecordId([7; 16]);
        let location = ChangeLocation { log: LogId([1; 16]), seq: Seq(300), index: 9 };
        for dependency in [MissingDependency::Create, MissingDependency::Change(ChangeId([5; 16]))] {
            let key = key(record, dependency, location);
            assert!(key.starts_with(&prefix(record, dependency)));
            assert_eq!(parse(&key), Some(location));
        }
        assert_eq!(parse(b"short"), None);
    }
}
