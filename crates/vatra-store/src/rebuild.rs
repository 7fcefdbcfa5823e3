//! Rebuilding of corrupt ID and history rows from the stream.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use vatra_model::{Position, RecordId};

use crate::corruption::verify_checksum;
use crate::engine::{Direction, KeyRange};
use crate::rows::{IdRow, StreamRow, parse_position_key};
use crate::snapshot::{ReadError, Snapshot};
use crate::space::Space;

/// Maximum number of ID rows that one pass rebuilds.
pub const REBUILD_RECORDS_MAX: usize = 1_000_000;

/// Replacements for ID rows that are missing, corrupt or behind the stream, and the history rows of their records.
#[derive(Debug, Default)]
pub(crate) struct MissingRows {
    pub(crate) ids: BTreeMap<RecordId, IdRow>,
    pub(crate) history: Vec<(RecordId, Position)>,
}

/// Compares every stream row and document row with the ID rows, and returns the rows to rewrite.
pub(crate) fn missing_ids(snapshot: &Snapshot) -> Result<MissingRows, ReadError> {
    let mut missing = MissingRows::default();
    snapshot.raw().scan(
        Space::Stream,
        KeyRange::ALL,
        Direction::Forward,
        &mut |key, stored| {
            let row = parse_position_key(key).and_then(|position| {
                StreamRow::decode(position, verify_checksum(Space::Stream, key, stored).ok()?)
            });
            if let Some(row) = row.filter(|row| !row.is_notice()) {
                missing.check_stream_row(snapshot, &row);
            }
            continue_if_below_limit(&missing)
        },
    )?;

    snapshot.raw().scan(
        Space::Documents,
        KeyRange::ALL,
        Direction::Forward,
        &mut |key, _| {
            if let Some(record) = RecordId::from_slice(key) {
                missing.check_document(snapshot, record);
            }
            continue_if_below_limit(&missing)
        },
    )?;
    Ok(missing)
}

fn continue_if_below_limit(missing: &MissingRows) -> ControlFlow<()> {
    if missing.ids.len() < REBUILD_RECORDS_MAX {
        ControlFlow::Continue(())
    } else {
        ControlFlow::Break(())
    }
}

impl MissingRows {
    fn check_stream_row(&mut self, snapshot: &Snapshot, row: &StreamRow) {
        if let Some(id) = self.ids.get_mut(&row.record) {
            id.latest = row.position;
            self.history.push((row.record, row.position));
            return;
        }

        match snapshot.id(row.record) {
            Ok(Some(id)) if id.created <= row.position && row.position <= id.latest => {}
            Ok(Some(id)) if id.created <= row.position && id.created.0 > 0 => {
                self.ids.insert(
                    row.record,
                    IdRow {
                        latest: row.position,
                        ..id
                    },
                );
                self.history.push((row.record, row.position));
            }
            _ => {
                let id = IdRow {
                    created: row.position,
                    latest: row.position,
                    flags: [0; 8],
                };
                self.ids.insert(row.record, id);
            }
        }
    }

    fn check_document(&mut self, snapshot: &Snapshot, record: RecordId) {
        if let Some(id) = self.ids.get_mut(&record) {
            id.flags[0] |= IdRow::HAS_DOCUMENT;
        } else if !matches!(snapshot.id(record), Ok(Some(_))) {
            let flags = [IdRow::HAS_DOCUMENT, 0, 0, 0, 0, 0, 0, 0];
            self.ids.insert(
                record,
                IdRow {
                    created: Position(0),
                    latest: Position(0),
                    flags,
                },
            );
        }
    }
}
