//! History of the updates that a record received from its external source (ADR 0072).

use vatra_protocol::RecordId;
use vatra_schema::alert_elements::SourceState;
use vatra_schema::change::{Edit, Op, RecordKind};
use vatra_schema::{Change, SectionId};
use vatra_store::Snapshot;
use vatra_stream::EventType;

use super::{Views, all_positions, event_type};
use crate::Result;

/// Name of the set field in which an alert stores the states reported by its source.
pub const SOURCE_STATES: &str = "source_states";

impl Views {
    /// Returns the operations of all changes that were imported into `records` from their source, oldest first.
    pub fn source_ops(
        &self,
        snapshot: &Snapshot,
        records: impl IntoIterator<Item = RecordId>,
    ) -> Result<Vec<Op>> {
        let mut changes: Vec<(_, Vec<Op>)> = Vec::new();
        let mut positions = Vec::new();
        for record in records {
            positions.extend(all_positions(snapshot, record)?);
        }

        for position in positions {
            let Some(row) = snapshot.stream_row(position)? else {
                continue;
            };
            if event_type(row.kind).is_some_and(EventType::is_retraction)
                || self.is_void(snapshot, &row)?
            {
                continue;
            }

            let decoded = self.entry(snapshot, row.log, row.seq)?;
            let ops = match decoded.change(row.change_index)? {
                // A part without a source state may hold content that local users added.
                Change::Create(create)
                    if create.kind == RecordKind::Part
                        && SourceState::in_ops(&create.ops).is_none() =>
                {
                    continue;
                }
                Change::Create(create) => create.ops,
                Change::Edit(Edit {
                    section: SectionId::Core,
                    ops,
                    ..
                }) if SourceState::in_ops(&ops).is_some() => ops,
                _ => continue,
            };

            // Unlike timestamps, state numbers follow causality even if a clock was wrong.
            changes.push((
                (
                    SourceState::in_ops(&ops).map(|state| state.number),
                    decoded.entry.header.hlc,
                ),
                ops,
            ));
        }

        changes.sort_by_key(|(order, _)| *order);

        // A disconnected node can import an old version later than another node imports a new one.
        let source_time = |ops: &[Op]| SourceState::in_ops(ops).and_then(|state| state.modified_at);
        if changes.iter().all(|(_, ops)| source_time(ops).is_some()) {
            changes.sort_by_cached_key(|(_, ops)| source_time(ops));
        }

        Ok(changes.into_iter().flat_map(|(_, ops)| ops).collect())
    }
}
