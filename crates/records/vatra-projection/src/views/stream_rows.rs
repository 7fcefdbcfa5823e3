//! The event kinds of stream rows, and the stream positions of a record.

use vatra_protocol::{Position, RecordId};
use vatra_store::{PAGE_ROWS_MAX, ReadError, Snapshot, StreamRow};
use vatra_stream::EventType;

/// Row kind of the notice that an alert is restored. Its event is an update.
pub(crate) const ALERT_RESTORED: u8 = 12;
/// Row kind of the notice that a contact is restored. Its event is an update.
pub(crate) const CONTACT_RESTORED: u8 = 13;

/// Flag in a row's kind: from this row on, its change is withheld and applies only as a restriction.
pub(crate) const RESTRICTION: u8 = 0x40;

/// Returns whether only the label or the ending of the change of `row` was applied.
pub(crate) fn is_restriction(row: &StreamRow) -> bool {
    row.kind & RESTRICTION != 0
}

/// Returns whether `row` is the notice that follows the repeated events of a restored record.
pub fn is_restoration(row: &StreamRow) -> bool {
    matches!(
        row.kind & !StreamRow::NOTICE,
        ALERT_RESTORED | CONTACT_RESTORED
    )
}

/// Returns the number that represents `event_type` in stream rows.
pub fn event_kind(event_type: EventType) -> u8 {
    let index = EventType::ALL
        .iter()
        .position(|known| *known == event_type)
        .expect("`EventType::ALL` should list every type");
    u8::try_from(index).expect("event kinds should fit in a byte")
}

/// Returns the event type for a stream row's `kind`, ignoring its flags.
pub fn event_type(kind: u8) -> Option<EventType> {
    match kind & !(StreamRow::NOTICE | RESTRICTION) {
        ALERT_RESTORED => Some(EventType::AlertUpdated),
        CONTACT_RESTORED => Some(EventType::ContactUpdated),
        kind => EventType::ALL.get(usize::from(kind)).copied(),
    }
}

/// Returns whether `record` has a stream position. It has none before its create arrives or after that is dropped.
pub fn has_position(snapshot: &Snapshot, record: RecordId) -> Result<bool, ReadError> {
    Ok(snapshot
        .id(record)?
        .is_some_and(|id| id.created > Position(0)))
}

/// Returns the stream positions of all changes of `record`, oldest first.
pub fn all_positions(snapshot: &Snapshot, record: RecordId) -> Result<Vec<Position>, ReadError> {
    let mut all = Vec::new();
    let mut after = Position(0);
    loop {
        let positions = snapshot.history(record, after, PAGE_ROWS_MAX)?;
        let Some(last) = positions.last() else {
            return Ok(all);
        };
        after = *last;
        all.extend(positions);
    }
}
