//! Document rows of edited records, and rebuilding a record from its changes when its rows are unusable
//! (docs/design/merging.md).
//!
//! The document row holds the record's digest item and the header of its snapshot. The segments of the snapshot are
//! separate rows. All rows of a sealed record are encrypted with the same content key.

use std::collections::BTreeSet;

use vatra_protocol::charter::LogEnd;
use vatra_protocol::{KeyId, LogId, RecordId, codec};
use vatra_record::Record;
use vatra_seal::ContentKey;
use vatra_store::{Commit, ReadError, Snapshot};
use vatra_stream::EventType;

use super::{DecodedEntry, NO_KEY, Views, all_positions, event_type, is_restriction};
use crate::error::Context;
use crate::origins::Origins;
use crate::pending::{self, ChangeLocation};
use crate::sealed::{document_key, seal_document};
use crate::{ProjectionError, Result};

/// Key prefix of the index rows that queue a record for rebuilding after a revocation. The record ID follows.
pub const RETRACT_PREFIX: &[u8] = b"retract/";

/// The log ends that a record's digest item already reflects, while some retraction events are still to be emitted.
#[derive(Clone, Debug, Default)]
pub struct AppliedRetraction(Vec<(LogId, LogEnd)>);

impl AppliedRetraction {
    /// Encodes the queue row of a record that was rebuilt without the changes past the ends in `ended`.
    pub fn row(ended: Vec<(LogId, LogEnd)>) -> Vec<u8> {
        codec::encode(&ended)
    }

    /// Reads the queue row of `record`. A missing, empty or corrupt row covers no changes.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn of(snapshot: &Snapshot, record: RecordId) -> Result<AppliedRetraction, ReadError> {
        match snapshot.index(&[RETRACT_PREFIX, &record.0].concat()) {
            Ok(Some(row)) if !row.is_empty() => Ok(AppliedRetraction(
                codec::decode(&row, "a retraction row").unwrap_or_default(),
            )),
            Ok(_) | Err(ReadError::Corrupt(_)) => Ok(AppliedRetraction::default()),
            Err(error) => Err(error),
        }
    }

    /// Returns whether the changes of `decoded` are already excluded from the digest.
    pub fn covers(&self, decoded: &DecodedEntry) -> bool {
        let header = &decoded.entry.header;
        let is_past = |(log, end): &(LogId, LogEnd)| {
            *log == header.log && !end.covers(header.seq, decoded.hash)
        };
        self.0.iter().any(is_past)
    }
}

/// An edited record, loaded or rebuilt.
pub(crate) struct EditedRecord {
    /// The record's contribution to the digest, or `None` if it is not visible.
    pub(crate) digest_item: Option<[u8; 32]>,
    pub(crate) record: Record,
    /// What the store holds, unless the record had to be rebuilt.
    pub(crate) saved: Option<SavedRecord>,
}

/// The version of a record whose segments are in the store.
pub(crate) struct SavedRecord {
    pub(crate) record: Record,
    /// The key that encrypts them, if any.
    pub(crate) key: Option<KeyId>,
}

impl Views {
    /// Loads the record that the decrypted document `row` describes, from the cache or from its segments.
    ///
    /// # Errors
    /// Fails if the store cannot be read, if the row omits the record, or if a segment is missing, corrupt or from
    /// another version.
    pub fn saved_record(
        &self,
        snapshot: &Snapshot,
        id: RecordId,
        row: &DocumentRow,
    ) -> Result<Record> {
        if let Some(cached) = self.records.lock().get(id, &row.header) {
            return Ok(cached);
        }

        let key = row
            .key
            .map(|key| self.origins.keys.get(key).context(NO_KEY))
            .transpose()?;
        let mut saved = row.header.clone();
        for segment in snapshot.segments(id)? {
            let bytes = segment.bytes?;
            saved.extend(match &key {
                Some(key) => key
                    .open_row(&bytes)
                    .context("failed to decrypt a segment")?,
                None => bytes,
            });
        }
        let record =
            Record::load(&saved).map_err(|error| ProjectionError::corrupt(error.to_string()))?;

        // A reader with an old snapshot must not displace the version that the next edit needs.
        let mut cache = self.records.lock();
        if !cache.contains(id) {
            cache.insert(row.header.clone(), record.clone());
        }

        Ok(record)
    }

    /// Adds the rows that store `record` under `key` to `commit`, and returns their size in bytes.
    ///
    /// Only the segments that differ from `saved` are written. The record is omitted from its row, and later rebuilt from
    /// its changes, if it is sealed and has no key, or if its rows exceed `bytes_max`.
    pub(crate) fn save_edited(
        &self,
        snapshot: &Snapshot,
        commit: &mut Commit,
        edited: EditedRecord,
        key: Option<&ContentKey>,
        bytes_max: usize,
    ) -> Result<usize> {
        let EditedRecord {
            digest_item,
            record,
            saved,
        } = edited;
        let id = record.id();
        let key_id = key.map(|key| key.reference().id);

        let earlier = match saved {
            Some(saved) if saved.key == key_id && record.extends(&saved.record) => saved.record,
            _ => {
                self.delete_segments(snapshot, commit, id)?;
                Record::new(id)
            }
        };
        let header = record.save_header();
        let segments = record.save_segments(&earlier);

        let segment_bytes: usize = segments.iter().map(|segment| segment.bytes.len()).sum();
        let bytes = header.len() + segment_bytes;
        if bytes > bytes_max || (record.audience().is_some() && key.is_none()) {
            self.delete_segments(snapshot, commit, id)?;
            commit
                .documents
                .push((id, DocumentRow::encode(digest_item, &[])));
            return Ok(0);
        }

        for segment in segments {
            let row = match key {
                Some(key) => key.seal_row(&segment.bytes),
                None => segment.bytes,
            };
            commit.segments.insert((id, segment.key), Some(row));
        }

        let mut row = DocumentRow::encode(digest_item, &header);
        if let Some(key) = key {
            row = seal_document(key, &row);
        }
        commit.documents.push((id, row));

        self.records.lock().insert(header, record);
        Ok(bytes)
    }

    /// Adds the deletion of all segments of a record to `commit`, and releases its content from the caches.
    pub(crate) fn delete_segments(
        &self,
        snapshot: &Snapshot,
        commit: &mut Commit,
        id: RecordId,
    ) -> Result<()> {
        self.records.lock().remove(id);
        self.replays.lock().remove(id);
        for segment in snapshot.segments(id)? {
            commit.segments.insert((id, segment.key), None);
        }

        Ok(())
    }

    /// Loads an edited record and its digest item.
    ///
    /// The record is rebuilt from its changes if its document is from another version, omits the record or is corrupt.
    pub(crate) fn load_edited(
        &self,
        snapshot: &Snapshot,
        record: RecordId,
    ) -> Result<EditedRecord> {
        let row = match DocumentRow::read(&self.origins, snapshot, record) {
            Ok(row) => row.context(NO_KEY)?,
            Err(error) if error.is_io() => return Err(error),
            Err(problem) => return self.recover_edited(snapshot, record, &problem),
        };

        let saved = match self.saved_record(snapshot, record, &row) {
            Ok(record) => Some(SavedRecord {
                record,
                key: row.key,
            }),
            Err(error) if error.is_io() => return Err(error),
            Err(_) => None,
        };
        let record = match &saved {
            Some(saved) => saved.record.clone(),
            None => self.rebuild(snapshot, record)?,
        };

        Ok(EditedRecord {
            digest_item: row.digest_item,
            record,
            saved,
        })
    }

    /// Rebuilds a record whose document row is lost, and derives its digest item again.
    fn recover_edited(
        &self,
        snapshot: &Snapshot,
        record: RecordId,
        problem: &ProjectionError,
    ) -> Result<EditedRecord> {
        tracing::warn!(%record, error = format!("{problem:#}"), "rebuilding record from its changes");

        let rebuilt = self.rebuild(snapshot, record)?;
        let unretracted = self.unretracted_changes(snapshot, record)?;
        let counted = if unretracted.is_empty() {
            rebuilt.view()
        } else {
            let is_included = |location: &ChangeLocation, decoded: &DecodedEntry| {
                !self.is_excluded(decoded) || unretracted.contains(location)
            };
            self.rebuild_with(snapshot, record, is_included)?.view()
        };
        Ok(EditedRecord {
            digest_item: counted.map(|view| view.digest_item()),
            record: rebuilt,
            saved: None,
        })
    }

    /// Returns the changes of `record` that are revoked but not yet retracted, which the digest still includes.
    fn unretracted_changes(
        &self,
        snapshot: &Snapshot,
        record: RecordId,
    ) -> Result<BTreeSet<ChangeLocation>> {
        let mut unretracted = BTreeSet::new();
        if !self.origins.may_have_retractions() {
            return Ok(unretracted);
        }

        // Changes that only await their retraction event are already excluded from the digest.
        let applied = AppliedRetraction::of(snapshot, record)?;
        for position in all_positions(snapshot, record)? {
            let row = snapshot
                .stream_row(position)?
                .with_context(|| format!("stream row {position} is missing"))?;
            let location = ChangeLocation::of(&row);
            if is_restriction(&row) || event_type(row.kind).is_some_and(EventType::is_retraction) {
                unretracted.remove(&location);
            } else if self.is_void(snapshot, &row)?
                && !applied.covers(&*self.entry(snapshot, row.log, row.seq)?)
            {
                unretracted.insert(location);
            }
        }

        Ok(unretracted)
    }

    /// Rebuilds `record` from all its changes that are neither revoked nor withheld, including pending changes.
    fn rebuild(&self, snapshot: &Snapshot, record: RecordId) -> Result<Record> {
        self.rebuild_with(snapshot, record, |_, decoded| !self.is_excluded(decoded))
    }

    fn rebuild_with(
        &self,
        snapshot: &Snapshot,
        record: RecordId,
        is_included: impl Fn(&ChangeLocation, &DecodedEntry) -> bool,
    ) -> Result<Record> {
        let mut locations: Vec<ChangeLocation> = Vec::new();
        for position in all_positions(snapshot, record)? {
            let row = snapshot
                .stream_row(position)?
                .with_context(|| format!("stream row {position} is missing"))?;
            locations.push(ChangeLocation::of(&row));
        }

        locations.extend(pending::locations(snapshot, record)?);
        let mut changes = Vec::with_capacity(locations.len());
        let mut withheld = Vec::new();
        for location in locations {
            let decoded = self.entry(snapshot, location.log, location.seq)?;
            let list = if is_included(&location, &decoded) {
                &mut changes
            } else if !self.is_past_end(&decoded) {
                &mut withheld
            } else {
                continue;
            };

            let change = decoded.change(location.index)?;
            list.push((decoded, location.index, change));
        }

        let authored = changes
            .iter()
            .map(|(decoded, index, change)| decoded.authored(*index, change));
        let mut rebuilt = Record::from_changes(record, authored.clone());
        for (decoded, index, change) in withheld.iter().chain(&changes) {
            // More responses may have waited for the label of a restriction than the record can buffer.
            if self.restrict(&mut rebuilt, decoded, *index, change) {
                rebuilt.apply_all(authored.clone());
            }
        }
        Ok(rebuilt)
    }
}

/// A decrypted document row. It is encoded as a visibility byte, the digest item and the header.
pub struct DocumentRow {
    /// The record's contribution to the digest, or `None` if it is not visible.
    pub digest_item: Option<[u8; 32]>,
    /// The result of [`Record::save_header`], or empty if the record was omitted.
    pub header: Vec<u8>,
    key: Option<KeyId>,
}

impl DocumentRow {
    /// Reads the document row of `record`. Returns `None` if it is sealed with a key that this node does not have.
    ///
    /// # Errors
    /// Fails if the store cannot be read, or if the row is missing or corrupt.
    pub fn read(
        origins: &Origins,
        snapshot: &Snapshot,
        record: RecordId,
    ) -> Result<Option<DocumentRow>> {
        let stored = snapshot
            .document(record)?
            .context("document row is missing")?;
        let Some(opened) = origins.open_document(&stored)? else {
            return Ok(None);
        };

        let ([visible, item @ ..], header) = opened
            .split_first_chunk::<33>()
            .context("document row is truncated")?;
        Ok(Some(DocumentRow {
            digest_item: (*visible == 1).then_some(*item),
            header: header.to_vec(),
            key: document_key(&stored),
        }))
    }

    pub(crate) fn encode(item: Option<[u8; 32]>, header: &[u8]) -> Vec<u8> {
        let visible = [u8::from(item.is_some())];
        [&visible[..], &item.unwrap_or_default(), header].concat()
    }
}
