//! The event kinds of stream rows, and the stream positions of a record.

use vatra_protocol::{Class, Position, RecordId};
use vatra_schema::view::Summary;
use vatra_store::{PAGE_ROWS_MAX, ReadError, Snapshot, StreamRow};
use vatra_stream::{Doubt, EventType};

/// Row kind of the notice that an alert is restored. Its event is an update.
pub(crate) const ALERT_RESTORED: u8 = 12;
/// Row kind of the notice that a contact is restored. Its event is an update.
pub(crate) const CONTACT_RESTORED: u8 = 13;

/// Flag in a row's kind: from this row on, its change is withheld and applies only as a restriction.
pub(crate) const RESTRICTION: u8 = 0x40;

/// Flag in a row's kind: its change arrived in a flash entry.
const FLASH: u8 = 0x20;
/// Flag in a row's kind: its change arrived in a follow-up entry, or it reports an erasure.
pub(crate) const FOLLOW_UP: u8 = 0x10;
/// The bits of a row's kind that are not flags.
const KIND_MASK: u8 = 0x0f;

/// Returns the flag for the row of a change whose entry has `class`, or 0 if that class is not urgent.
pub(crate) fn urgency_flag(class: Class) -> u8 {
    match class {
        Class::Flash => FLASH,
        Class::FollowUp => FOLLOW_UP,
        Class::Priority | Class::Routine | Class::Bulk => 0,
    }
}

/// Returns the class in which the event of the unmasked `row` overtakes a backlog, or `None` if it does not.
pub(crate) fn urgent_class(row: &StreamRow) -> Option<Class> {
    if row.kind & FLASH != 0 || makes_alert_flash(row) {
        return Some(Class::Flash);
    }

    (row.kind & FOLLOW_UP != 0).then_some(Class::FollowUp)
}

/// Returns whether an alert becomes flash with `row`. Its entry need not be: exercises travel as bulk.
fn makes_alert_flash(row: &StreamRow) -> bool {
    let is_flash =
        |bytes| Summary::from_bytes(bytes).is_some_and(|it| it.class == Some(Class::Flash));

    match (event_type(row.kind), &row.before) {
        (Some(EventType::AlertCreated), _) => is_flash(&row.summary),
        (Some(EventType::AlertUpdated), Some(before)) => {
            is_flash(&row.summary) && !is_flash(before)
        }
        _ => false,
    }
}

/// Returns the summaries that the record had before the event of the unmasked `row`.
pub(crate) fn earlier_summaries(row: &StreamRow) -> [Option<Summary>; 2] {
    let is_retraction = event_type(row.kind).is_some_and(EventType::is_retraction);
    let retracted = Summary::from_bytes(&row.summary).filter(|_| is_retraction);
    [row.before.as_ref().and_then(Summary::from_bytes), retracted]
}

/// Returns the doubt of the event of the unmasked `row`, or `None` if it depends on the operations of an edit.
pub(crate) fn doubt_of_row(row: &StreamRow) -> Option<Doubt> {
    let may_have_ended = match event_type(row.kind) {
        Some(kind) if kind.is_retraction() => return Some(Doubt::ALL),
        // An expiry, a tombstone or the charter can end a record without an edit.
        Some(EventType::AlertCreated | EventType::ContactCreated) => {
            let created = Summary::from_bytes(&row.summary);
            created.is_some_and(|it| it.is_expired || it.status.is_terminal())
        }
        _ if row.is_notice() => row.before.is_some(),
        _ => return None,
    };

    Some(if may_have_ended {
        Doubt::STATUS
    } else {
        Doubt::NONE
    })
}

/// Returns whether only the label or the ending of the change of `row` was applied.
pub fn is_restriction(row: &StreamRow) -> bool {
    row.kind & RESTRICTION != 0
}

/// Returns whether `row` is the notice that follows the repeated events of a restored record.
pub fn is_restoration(row: &StreamRow) -> bool {
    matches!(row.kind & KIND_MASK, ALERT_RESTORED | CONTACT_RESTORED)
}

/// Returns the number that represents `event_type` in stream rows.
pub fn event_kind(event_type: EventType) -> u8 {
    // The notices of a restoration have 12 and 13, and no kind may exceed `KIND_MASK`.
    match event_type {
        EventType::AlertCreated => 0,
        EventType::AlertUpdated => 1,
        EventType::AlertResponded => 2,
        EventType::AlertCancelled => 3,
        EventType::AlertResolved => 4,
        EventType::ContactCreated => 5,
        EventType::ContactUpdated => 6,
        EventType::ContactRemoved => 7,
        EventType::AlertRetracted => 8,
        EventType::ContactRetracted => 9,
        EventType::AlertExpired => 10,
        EventType::ContactExpired => 11,
    }
}

/// Returns the event type for a stream row's `kind`, ignoring its flags.
pub fn event_type(kind: u8) -> Option<EventType> {
    match kind & KIND_MASK {
        ALERT_RESTORED => Some(EventType::AlertUpdated),
        CONTACT_RESTORED => Some(EventType::ContactUpdated),
        kind => EventType::ALL
            .into_iter()
            .find(|known| event_kind(*known) == kind),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_event_type_has_a_row_kind_of_its_own() {
        for known in EventType::ALL {
            let kind = event_kind(known) | RESTRICTION | FLASH | FOLLOW_UP;
            assert_eq!(event_type(kind), Some(known));
        }
    }
}
