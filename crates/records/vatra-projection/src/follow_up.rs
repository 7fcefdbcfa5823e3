//! Index of the records that may need a notice, or a further change by a node of their owner.
//!
//! Every node writes these rows, and deletes those that do not concern its member. A row is written in the commit of the
//! change that causes it, so a crash loses no work.

use vatra_protocol::RecordId;
use vatra_schema::Change;
use vatra_schema::change::{Create, IdSeed, Op, Value};
use vatra_schema::enums::AlertKind;
use vatra_store::{Commit, PAGE_ROWS_MAX, ReadError, Snapshot};

const PREFIX: &[u8] = b"follow/";

/// A reason to watch a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub enum FollowUp {
    /// An alert was readdressed. A concurrent ending of the original must reach the copy, and a raised label of either
    /// must reach the other.
    Copy {
        /// The readdressed alert.
        original: RecordId,
        /// The alert that replaces it.
        copy: RecordId,
    },
    /// A tombstone has begun or ceased to end an alert. Subscribers may need a notice, and the owner may have to erase
    /// the alert again.
    Tombstone {
        /// The imported alert.
        record: RecordId,
    },
    /// A desk note was written about an alert. The note must follow a raised label and an erasure.
    Note {
        /// The subject of the note.
        alert: RecordId,
        /// The note.
        note: RecordId,
    },
}

impl FollowUp {
    /// Returns the follow-up that `change` of `record` requires, if any.
    pub(crate) fn of(record: RecordId, change: &Change) -> Option<FollowUp> {
        FollowUp::of_copy(record, change).or_else(|| FollowUp::of_note(record, change))
    }

    fn of_note(note: RecordId, change: &Change) -> Option<FollowUp> {
        let Change::Create(create) = change else {
            return None;
        };

        let mut is_note = false;
        let mut alert = None;
        for op in &create.ops {
            match op {
                Op::Set {
                    field,
                    value: Value::Text(kind),
                } if field == "kind" => {
                    is_note = kind == AlertKind::Note.as_str();
                }
                Op::Add { set, key, .. } if set == "related" => alert = key.parse().ok(),
                _ => {}
            }
        }

        is_note.then_some(FollowUp::Note {
            alert: alert?,
            note,
        })
    }

    /// Returns the follow-up that `change` of `record` requires, if it creates a readdressed copy.
    ///
    /// Such a create supersedes the original, and uses the original's ID as its nonce.
    pub fn of_copy(record: RecordId, change: &Change) -> Option<FollowUp> {
        let Change::Create(Create {
            id_seed: IdSeed::Nonce(nonce),
            ops,
            ..
        }) = change
        else {
            return None;
        };

        let original = RecordId(*nonce);
        let supersedes = |op: &Op| matches!(op, Op::Add { set, key, .. } if set == "supersedes" && *key == original.to_string());
        ops.iter().any(supersedes).then_some(FollowUp::Copy {
            original,
            copy: record,
        })
    }

    /// Returns the key of the index row.
    pub fn key(self) -> Vec<u8> {
        [PREFIX, &vatra_protocol::codec::encode(&self)].concat()
    }
}

/// Returns whether `commit` adds a follow-up.
pub fn is_added_by(commit: &Commit) -> bool {
    commit
        .index
        .iter()
        .any(|(key, row)| row.is_some() && key.starts_with(PREFIX))
}

/// Returns the desk notes about `alert` that are still followed, up to one page of them.
///
/// # Errors
/// Fails if the store cannot be read.
pub fn notes_on(snapshot: &Snapshot, alert: RecordId) -> Result<Vec<RecordId>, ReadError> {
    followers(snapshot, |note| FollowUp::Note { alert, note })
}

/// Returns the readdressed copies of `original`, up to one page of them. Any member can claim to have made one.
///
/// # Errors
/// Fails if the store cannot be read.
pub fn copies_of(snapshot: &Snapshot, original: RecordId) -> Result<Vec<RecordId>, ReadError> {
    followers(snapshot, |copy| FollowUp::Copy { original, copy })
}

/// Returns the records for which the index has the row `follow_up`, up to one page of them.
fn followers(
    snapshot: &Snapshot,
    follow_up: impl FnOnce(RecordId) -> FollowUp,
) -> Result<Vec<RecordId>, ReadError> {
    // The ID of the follower ends the key, so the keys of one alert's followers differ only there.
    let any = RecordId([0; 16]);
    let mut prefix = follow_up(any).key();
    prefix.truncate(prefix.len() - any.0.len());

    let page = snapshot.index_with_prefix(&prefix, None, PAGE_ROWS_MAX)?;
    let ids = page
        .rows
        .iter()
        .filter_map(|(key, _)| key.last_chunk().copied());
    Ok(ids.map(RecordId).collect())
}

/// Returns up to `limit` follow-ups after the key `after`, and the key to continue from if there are more.
///
/// # Errors
/// Fails if the store cannot be read.
pub fn page(
    snapshot: &Snapshot,
    after: Option<&[u8]>,
    limit: usize,
) -> Result<(Vec<FollowUp>, Option<Vec<u8>>), ReadError> {
    let page = snapshot.index_with_prefix(PREFIX, after, limit)?;
    // Include rows with a checksum mismatch, because the key holds all the data.
    let corrupt = page.corrupt.iter().map(|corruption| &corruption.key[..]);
    let keys = page.rows.iter().map(|(key, _)| &key[..]).chain(corrupt);
    let items = keys.filter_map(|key| {
        vatra_protocol::codec::decode(key.strip_prefix(PREFIX)?, "a follow-up").ok()
    });
    Ok((items.collect(), page.last.filter(|_| page.has_more)))
}
