//! Index of pending changes, which have no stream position yet.
//!
//! A change is pending if one of its causal dependencies is missing, if its record is not visible yet, or if the label of
//! that record is below its stamp.
//!
//! Each pending change has a small index row, keyed by the single dependency that it waits for. When that arrives, the
//! row locates the change, which is then either applied or indexed under its next missing dependency. A pending change
//! therefore costs nothing until then, and one member's pending changes never block another member's.

use std::collections::BTreeSet;
use std::sync::Arc;

use vatra_protocol::{ChangeId, LogId, RecordId, Seq};
use vatra_record::MissingDependency;
use vatra_schema::SectionId;
use vatra_schema::enums::Tlp;
use vatra_store::{ReadError, Snapshot, StreamRow};

use crate::Result;
use crate::index_pages::index_pages;
use crate::views::{DecodedEntry, Views};

/// Key prefix of pending-change rows.
const PREFIX: &[u8] = b"waits/";
/// Maximum number of pending changes that are read at once, for example to rebuild a record.
pub(crate) const PENDING_READ_MAX: usize = 4096;
/// Placeholder dependency in a key: the change waits for the record's create, or for the record to be repaired.
const RECORD_DEPENDENCY: ChangeId = ChangeId([0; 16]);
/// Placeholder dependency in a key: the change names another placeholder as a dependency, so it waits forever.
const IMPOSSIBLE_DEPENDENCY: ChangeId = ChangeId([u8::MAX; 16]);

/// A change that has no stream position yet.
#[derive(Clone)]
pub struct PendingChange {
    /// The entry that contains the change.
    pub entry: Arc<DecodedEntry>,
    /// The index of the change in the entry.
    pub index: u16,
    /// The section that the change edits.
    pub section: SectionId,
    /// The change ID.
    pub id: ChangeId,
}

/// The location of a change in the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChangeLocation {
    /// The log ID, or the storage ID of a stray.
    pub log: LogId,
    /// The sequence number of the entry.
    pub seq: Seq,
    /// The index of the change in the entry.
    pub index: u16,
}

impl ChangeLocation {
    /// Returns the location of the change that a stream row refers to.
    pub fn of(row: &StreamRow) -> ChangeLocation {
        ChangeLocation {
            log: row.log,
            seq: row.seq,
            index: row.change_index,
        }
    }
}

impl PendingChange {
    /// Returns the location of the change in the store.
    pub fn location(&self) -> ChangeLocation {
        let header = &self.entry.entry.header;
        ChangeLocation {
            log: self.entry.stored,
            seq: header.seq,
            index: self.index,
        }
    }
}

/// Returns the index key of the change at `location`, which waits for `dependency`.
pub fn key(record: RecordId, dependency: MissingDependency, location: ChangeLocation) -> Vec<u8> {
    let tail = [
        &location.log.0[..],
        &location.seq.0.to_be_bytes(),
        &location.index.to_be_bytes(),
    ]
    .concat();
    [&prefix(record, dependency)[..], &tail].concat()
}

/// Returns the key prefix of all changes of `record` that wait for `dependency`.
pub fn prefix(record: RecordId, dependency: MissingDependency) -> Vec<u8> {
    let dep = match dependency {
        MissingDependency::Create => RECORD_DEPENDENCY,
        MissingDependency::Label(label) => label_placeholder(label),
        // Under the key that it names, such a change would be retried after every other one.
        MissingDependency::Change(dep) if dependency_of(dep) != dependency => IMPOSSIBLE_DEPENDENCY,
        MissingDependency::Change(dep) => dep,
    };
    [PREFIX, &record.0, &dep.0].concat()
}

/// Returns the placeholder dependency of the responses that wait for `label`. It sorts before the IDs of real changes.
fn label_placeholder(label: Tlp) -> ChangeId {
    ChangeId((1 + label as u128).to_be_bytes())
}

/// Returns the dependency for which `id` stands in a key.
fn dependency_of(id: ChangeId) -> MissingDependency {
    if id == RECORD_DEPENDENCY {
        return MissingDependency::Create;
    }

    match Tlp::ALL
        .iter()
        .find(|label| label_placeholder(**label) == id)
    {
        Some(label) => MissingDependency::Label(*label),
        None => MissingDependency::Change(id),
    }
}

/// Index keys and locations of pending changes, and whether more exist.
pub type PendingPage = (Vec<(Vec<u8>, ChangeLocation)>, bool);

/// Returns up to `max` changes of `record` that wait for `dependency`.
pub fn waiting_for(
    snapshot: &Snapshot,
    record: RecordId,
    dependency: MissingDependency,
    max: usize,
) -> Result<PendingPage, ReadError> {
    read_rows(snapshot, &prefix(record, dependency), max)
}

/// Returns the locations of the pending changes of `record`: at most 4,096.
pub fn locations(snapshot: &Snapshot, record: RecordId) -> Result<Vec<ChangeLocation>, ReadError> {
    let (rows, _) = read_rows(snapshot, &[PREFIX, &record.0].concat(), PENDING_READ_MAX)?;
    Ok(rows.into_iter().map(|(_, location)| location).collect())
}

/// Returns the pending changes of all records, each with its record and its dependency: at most 4,096.
pub(crate) fn all(
    snapshot: &Snapshot,
) -> Result<Vec<(RecordId, MissingDependency, ChangeLocation)>, ReadError> {
    let (rows, _) = read_rows(snapshot, PREFIX, PENDING_READ_MAX)?;
    let changes = rows.into_iter().filter_map(|(key, location)| {
        let (record, dependency) = parse_dependency(&key, PREFIX)?;
        Some((record, dependency, location))
    });
    Ok(changes.collect())
}

/// Returns the alerts with responses that only a stricter label would show, each with that label.
///
/// Returns at most `max` such pairs, of those that `is_wanted` accepts. Scans the whole index.
///
/// # Errors
/// Fails if the store cannot be read.
pub fn awaited_labels(
    views: &Views,
    snapshot: &Snapshot,
    max: usize,
    is_wanted: impl Fn(RecordId, Tlp) -> bool,
) -> Result<BTreeSet<(RecordId, Tlp)>, ReadError> {
    // The row of a response outlives its revocation or quarantine, but no label would show it then.
    let is_valid = |location: ChangeLocation| {
        let entry = views.entry(snapshot, location.log, location.seq);
        entry.is_ok_and(|entry| !views.is_excluded(&entry))
    };

    let mut awaited = BTreeSet::new();
    for page in index_pages(snapshot, PREFIX) {
        for (key, _) in page?.rows {
            if awaited.len() == max {
                return Ok(awaited);
            }

            if let Some((record, MissingDependency::Label(label))) = parse_dependency(&key, PREFIX)
                && !awaited.contains(&(record, label))
                && is_wanted(record, label)
                && parse(&key).is_some_and(is_valid)
            {
                awaited.insert((record, label));
            }
        }
    }

    Ok(awaited)
}

/// Returns the index keys of the pending changes of `record`: at most `max`.
pub fn keys(snapshot: &Snapshot, record: RecordId, max: usize) -> Result<Vec<Vec<u8>>, ReadError> {
    let (rows, _) = read_rows(snapshot, &[PREFIX, &record.0].concat(), max)?;
    Ok(rows.into_iter().map(|(key, _)| key).collect())
}

fn read_rows(snapshot: &Snapshot, prefix: &[u8], max: usize) -> Result<PendingPage, ReadError> {
    let page = snapshot.index_with_prefix(prefix, None, max)?;
    // Include rows with a checksum mismatch: the key holds all the data, and the value is empty.
    let corrupt = page
        .corrupt
        .iter()
        .map(|corruption| corruption.key.to_vec());
    let keys = page.rows.into_iter().map(|(key, _)| key).chain(corrupt);
    let rows = keys
        .filter_map(|key| parse(&key).map(|location| (key, location)))
        .collect();
    Ok((rows, page.has_more))
}

/// Key prefix of backlog rows. Each names a dependency that has arrived but still has pending changes to apply.
const BACKLOG_PREFIX: &[u8] = b"backlog/";

/// Returns the key of the backlog row for `dependency` of `record`.
pub fn backlog_key(record: RecordId, dependency: MissingDependency) -> Vec<u8> {
    [BACKLOG_PREFIX, &prefix(record, dependency)[PREFIX.len()..]].concat()
}

/// Loads the backlog left by an earlier process, up to one page. Processed rows are deleted, so a later load returns
/// the next ones.
pub fn load_backlog(
    snapshot: &Snapshot,
) -> Result<BTreeSet<(RecordId, MissingDependency)>, ReadError> {
    dependencies(snapshot, BACKLOG_PREFIX, &[])
}

/// Returns the dependencies of pending changes, up to one page.
///
/// Any of them may have arrived while a sealing key was unavailable.
pub fn awaited_dependencies(
    snapshot: &Snapshot,
) -> Result<BTreeSet<(RecordId, MissingDependency)>, ReadError> {
    dependencies(snapshot, PREFIX, &[])
}

/// Returns the dependencies of the pending changes of `record`, up to one page.
pub(crate) fn dependencies_of(
    snapshot: &Snapshot,
    record: RecordId,
) -> Result<BTreeSet<(RecordId, MissingDependency)>, ReadError> {
    dependencies(snapshot, PREFIX, &record.0)
}

/// Reads the rows under `prefix` whose record ID starts with `record_prefix`.
fn dependencies(
    snapshot: &Snapshot,
    prefix: &[u8],
    record_prefix: &[u8],
) -> Result<BTreeSet<(RecordId, MissingDependency)>, ReadError> {
    let start = [prefix, record_prefix].concat();
    let page = snapshot.index_with_prefix(&start, None, PENDING_READ_MAX)?;
    let keys = page.rows.iter().map(|(key, _)| key);
    Ok(keys
        .filter_map(|key| parse_dependency(key, prefix))
        .collect())
}

/// Parses the record and the dependency that follow `prefix` in an index key.
fn parse_dependency(key: &[u8], prefix: &[u8]) -> Option<(RecordId, MissingDependency)> {
    let (record, rest) = key.strip_prefix(prefix)?.split_first_chunk()?;
    let dependency = dependency_of(ChangeId(*rest.first_chunk()?));
    Some((RecordId(*record), dependency))
}

/// Reads the pending change at `location`.
pub fn read(views: &Views, snapshot: &Snapshot, location: ChangeLocation) -> Result<PendingChange> {
    from_entry(
        views.entry(snapshot, location.log, location.seq)?,
        location.index,
    )
}

/// Returns change `index` of an already decoded entry as a pending change.
pub fn from_entry(entry: Arc<DecodedEntry>, index: u16) -> Result<PendingChange> {
    let section = section_of(&entry.change(index)?);
    let id = entry.change_id(index);
    Ok(PendingChange {
        entry,
        index,
        section,
        id,
    })
}

/// Returns the section that `change` writes.
pub fn section_of(change: &vatra_schema::Change) -> SectionId {
    match change {
        vatra_schema::Change::Edit(edit) => edit.section,
        _ => SectionId::Core,
    }
}

/// Parses the change location at the end of an index key.
pub(crate) fn parse(key: &[u8]) -> Option<ChangeLocation> {
    const LOCATION_BYTES: usize = 26;

    let (_, tail) = key.split_at_checked(key.len().checked_sub(LOCATION_BYTES)?)?;
    let (log, rest) = tail.split_first_chunk()?;
    let (seq, rest) = rest.split_first_chunk()?;
    let index = u16::from_be_bytes(rest.try_into().ok()?);
    Some(ChangeLocation {
        log: LogId(*log),
        seq: Seq(u64::from_be_bytes(*seq)),
        index,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_round_trips_location() {
        let record = RecordId([7; 16]);
        let location = ChangeLocation {
            log: LogId([1; 16]),
            seq: Seq(300),
            index: 9,
        };
        for dependency in [
            MissingDependency::Create,
            MissingDependency::Change(ChangeId([5; 16])),
            MissingDependency::Label(Tlp::Clear),
            MissingDependency::Label(Tlp::Red),
        ] {
            let key = key(record, dependency, location);
            assert!(key.starts_with(&prefix(record, dependency)));
            assert_eq!(parse(&key), Some(location));
            assert_eq!(parse_dependency(&key, PREFIX), Some((record, dependency)));
        }

        assert_eq!(parse(b"short"), None);
    }

    #[test]
    fn dependency_cannot_pose_as_a_label() {
        let record = RecordId([7; 16]);
        let posing = MissingDependency::Change(label_placeholder(Tlp::Green));
        let label = MissingDependency::Label(Tlp::Green);
        assert_ne!(prefix(record, posing), prefix(record, label));
    }
}
