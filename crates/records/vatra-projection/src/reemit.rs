//! Queue of events to re-emit after a repair.
//!
//! Stream readers skip an event whose entry is unreadable. Once the entry is repaired, all its events are re-emitted,
//! so that corruption leaves no gap in a subscription (P7 in docs/concepts/guarantees.md).

use vatra_protocol::Position;
use vatra_schema::RecordKind;
use vatra_schema::view::Summary;
use vatra_store::{ReadError, Snapshot, StreamRow};
use vatra_stream::EventType;

use crate::Result;
use crate::views::event_kind;

/// Key prefix of the queue's rows. The stream position follows.
const PREFIX: &[u8] = b"again/";

/// Returns the index key that queues the event at `position` for re-emission.
pub fn key(position: Position) -> Vec<u8> {
    [PREFIX, &position.0.to_be_bytes()].concat()
}

/// Returns up to `max` queued positions after `after`, in ascending order, and whether more exist.
///
/// Rows with a checksum mismatch are included, because the key holds all the data.
pub fn due(
    snapshot: &Snapshot,
    after: Position,
    max: usize,
) -> Result<(Vec<Position>, bool), ReadError> {
    let page = snapshot.index_with_prefix(PREFIX, Some(&key(after)), max)?;
    let position = |key: &[u8]| {
        Some(Position(u64::from_be_bytes(
            key.strip_prefix(PREFIX)?.try_into().ok()?,
        )))
    };
    let intact = page.rows.iter().filter_map(|(key, _)| position(key));
    let mut all: Vec<Position> = intact
        .chain(page.corrupt.iter().filter_map(|row| position(&row.key)))
        .collect();
    all.sort_unstable();
    Ok((all, page.has_more))
}

/// Returns the notice that must follow `repeated`, the re-emission of `original`, if its record has ended without a change.
///
/// An expiry, a tombstone or the charter can end a record while it is unreadable, and subscribers then receive no notice.
/// Those that filter by status would ignore `repeated` too. `latest` is the row of the record's latest change.
pub fn ending_notice(
    original: &StreamRow,
    latest: &StreamRow,
    repeated: &StreamRow,
) -> Option<StreamRow> {
    let current = Summary::from_bytes(&repeated.summary)?;
    let before = Summary {
        status: Summary::from_bytes(&latest.summary)?.status,
        // Any event after an expiry has the flag, whether or not the notice was delivered.
        is_expired: Summary::from_bytes(&original.summary)?.is_expired,
        ..current
    };
    if before == current {
        return None;
    }

    let event_type = match current.record_kind {
        RecordKind::Contact => EventType::ContactUpdated,
        RecordKind::Alert | RecordKind::Part => EventType::AlertUpdated,
    };
    Some(StreamRow {
        position: Position(repeated.position.0 + 1),
        kind: event_kind(event_type) | StreamRow::NOTICE,
        before: Some(before.to_bytes()),
        ..*repeated
    })
}
