//! Document rows of edited records, and rebuilding a record from its changes when its row is unusable.

use std::collections::BTreeSet;

use vatra_model::charter::LogEnd;
use vatra_model::{LogId, RecordId, codec};
use vatra_record::{LoadError, Record};
use vatra_store::{ReadError, Snapshot};
use vatra_stream::EventType;

use super::{DecodedEntry, NO_KEY, Views, all_positions, event_type};
use crate::error::Context;
use crate::pending::{self, ChangeLocation};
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

impl Views {
    /// Loads an edited record and its digest item.
    ///
    /// The record is rebuilt from its changes if its document row is from another version, omits the record or is
    /// corrupt.
    pub fn load_edited(
        &self,
        snapshot: &Snapshot,
        record: RecordId,
    ) -> Result<(Option<[u8; 32]>, Record)> {
        let problem = match snapshot.document(record) {
            Ok(Some(row)) => {
                match DocumentRow::decode(&self.origins.open_document(&row)?.context(NO_KEY)?) {
                    Ok(DocumentRow {
                        digest_item: item,
                        record: Ok(loaded),
                    }) => return Ok((item, loaded)),
                    Ok(DocumentRow {
                        digest_item: item,
                        record: Err(_),
                    }) => {
                        return Ok((item, self.rebuild(snapshot, record)?));
                    }
                    Err(error) => error,
                }
            }
            Ok(None) => ProjectionError::corrupt("document row is missing"),
            Err(ReadError::Corrupt(corruption)) => ProjectionError::corrupt(corruption.to_string()),
            Err(error) => return Err(error.into()),
        };
        tracing::warn!(%record, error = format!("{problem:#}"), "rebuilding record from its changes");

        let rebuilt = self.rebuild(snapshot, record)?;
        let unretracted = self.unretracted_changes(snapshot, record)?;
        let counted = if unretracted.is_empty() {
            rebuilt.view()
        } else {
            let is_included = |location: &ChangeLocation, decoded: &DecodedEntry| {
                !self.is_past_end(decoded) || unretracted.contains(location)
            };
            self.rebuild_with(snapshot, record, is_included)?.view()
        };
        Ok((counted.map(|view| view.digest_item()), rebuilt))
    }

    /// Returns the changes of `record` that are revoked but not yet retracted, which the digest still includes.
    fn unretracted_changes(
        &self,
        snapshot: &Snapshot,
        record: RecordId,
    ) -> Result<BTreeSet<ChangeLocation>> {
        let mut unretracted = BTreeSet::new();
        if !self.origins.has_revocations() {
            return Ok(unretracted);
        }

        // Changes that only await their retraction event are already excluded from the digest.
        let applied = AppliedRetraction::of(snapshot, record)?;
        for position in all_positions(snapshot, record)? {
            let row = snapshot
                .stream_row(position)?
                .with_context(|| format!("stream row {position} is missing"))?;
            let location = ChangeLocation::of(&row);
            if event_type(row.kind).is_some_and(EventType::is_retraction) {
                unretracted.remove(&location);
            } else if self.is_revoked(snapshot, &row)?
                && !applied.covers(&*self.entry(snapshot, row.log, row.seq)?)
            {
                unretracted.insert(location);
            }
        }

        Ok(unretracted)
    }

    /// Rebuilds `record` from all its changes that are not revoked, including pending changes.
    fn rebuild(&self, snapshot: &Snapshot, record: RecordId) -> Result<Record> {
        self.rebuild_with(snapshot, record, |_, decoded| !self.is_past_end(decoded))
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
        for location in locations {
            let decoded = self.entry(snapshot, location.log, location.seq)?;
            if is_included(&location, &decoded) {
                let change = decoded.change(location.index)?;
                changes.push((decoded, location.index, change));
            }
        }

        Ok(Record::from_changes(
            record,
            changes
                .iter()
                .map(|(decoded, index, change)| decoded.authored(*index, change)),
        ))
    }
}

/// A decoded document row: the record's digest item followed by its saved CRDT state.
pub struct DocumentRow {
    /// The record's contribution to the digest, or `None` if it is not visible.
    pub digest_item: Option<[u8; 32]>,
    /// The record, or an error if the state is from another version or was omitted.
    pub record: Result<Record, LoadError>,
}

/// Size of the row header: a visibility byte and the digest item.
const DOCUMENT_HEAD_BYTES: usize = 33;

impl DocumentRow {
    /// Encodes a document row.
    pub fn encode(item: Option<[u8; 32]>, record: &Record) -> Vec<u8> {
        [&DocumentRow::without_record(item)[..], &record.save()].concat()
    }

    /// Encodes a row without the CRDT state. Readers then rebuild the record from its changes.
    pub fn without_record(item: Option<[u8; 32]>) -> Vec<u8> {
        [&[u8::from(item.is_some())][..], &item.unwrap_or_default()].concat()
    }

    /// Returns whether the encoded row omits the CRDT state.
    pub fn is_without_record(bytes: &[u8]) -> bool {
        bytes.len() == DOCUMENT_HEAD_BYTES
    }

    /// Decodes a document row.
    pub fn decode(bytes: &[u8]) -> Result<DocumentRow> {
        let (head, saved) = bytes
            .split_first_chunk::<DOCUMENT_HEAD_BYTES>()
            .context("document row is truncated")?;
        let [visible, item @ ..] = *head;
        Ok(DocumentRow {
            digest_item: (visible == 1).then_some(item),
            record: Record::load(saved),
        })
    }
}
