//! Index of the records in which a member is close to a section limit. Write results and `vatra doctor` warn from it.

use std::collections::BTreeMap;

use vatra_protocol::{MemberCode, RecordId};
use vatra_record::Record;
use vatra_store::{Commit, ReadError, Snapshot};

use crate::index_pages::index_pages;

/// Key prefix of the index rows. The record ID follows. The value is a JSON object of percentages by member.
const PREFIX: &[u8] = b"near-limit/";

fn key(record: RecordId) -> Vec<u8> {
    [PREFIX, &record.0].concat()
}

fn decode(row: &[u8], member: MemberCode) -> Option<u8> {
    serde_json::from_slice::<BTreeMap<MemberCode, u8>>(row)
        .ok()?
        .remove(&member)
}

/// Adds the update of the row of `record` to `commit`, if there is any.
pub(crate) fn update(snapshot: &Snapshot, commit: &mut Commit, record: &Record) {
    let key = key(record.id());
    let members = record.members_near_limit();
    if !members.is_empty() {
        commit.index.push((key, serde_json::to_vec(&members).ok()));
    } else if !matches!(snapshot.index(&key), Ok(None)) {
        commit.index.push((key, None));
    }
}

/// Returns the percentage of a section limit that `member` has used in `record`, if it warrants a warning.
///
/// An unreadable row counts as absent. The next change of the record rewrites it.
#[must_use]
pub fn percent(snapshot: &Snapshot, record: RecordId, member: MemberCode) -> Option<u8> {
    decode(&snapshot.index(&key(record)).ok()??, member)
}

/// Returns the records in which `member` is close to a section limit, including ended and removed ones.
///
/// # Errors
/// Fails if the store cannot be read.
pub fn records(snapshot: &Snapshot, member: MemberCode) -> Result<Vec<RecordId>, ReadError> {
    let mut records = Vec::new();
    for page in index_pages(snapshot, PREFIX) {
        let page = page?;
        let own = page
            .rows
            .iter()
            .filter(|(_, row)| decode(row, member).is_some());
        records.extend(own.filter_map(|(key, _)| RecordId::from_slice(key.strip_prefix(PREFIX)?)));
    }

    Ok(records)
}
