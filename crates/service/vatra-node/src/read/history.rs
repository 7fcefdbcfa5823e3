//! The change history of a record.

mod versions;

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context;
use vatra_api_types::limits::PAGE_ITEMS_MAX;
use vatra_api_types::{ConflictWriters, ConflictingValue, HistoryItem, HistoryOp};
use vatra_projection::pending::ChangeLocation;
use vatra_projection::views::{DecodedEntry, RecordWithParts, Views, event_type, has_position};
use vatra_protocol::{Position, RecordId};
use vatra_schema::view::{Scalar, Summary, View};
use vatra_schema::{Change, SectionId};
use vatra_store::{Snapshot, StreamRow};
use vatra_stream::EventType;

use super::query::{HistoryQuery, Page};
use super::visible_records::VisibleRecords;

impl VisibleRecords<'_> {
    /// Returns the summary of a record, and a page of its changes in the order in which this node received them.
    pub(super) fn history(
        &self,
        record: RecordId,
        query: HistoryQuery,
    ) -> anyhow::Result<Option<(Summary, Page<HistoryItem>)>> {
        let snapshot = self.snapshot()?;
        if !has_position(&snapshot, record)? {
            return Ok(None);
        }

        // A label never falls, so a client that may read the record may read all its changes.
        let Some(view) = self.view(record)? else {
            return Ok(None);
        };

        let page = history_page(self.views, &snapshot, record, query)?;
        Ok(Some((view.summary(), page)))
    }

    /// Returns the author and time of each conflicting value of an alert, as far as the first page of its history shows.
    pub(super) fn conflict_writers(&self, record: RecordId) -> anyhow::Result<ConflictWriters> {
        let mut writers = ConflictWriters::new();
        let query = HistoryQuery {
            after: None,
            limit: PAGE_ITEMS_MAX,
            bytes_max: usize::MAX,
        };
        let Some((_, changes)) = self.history(record, query)? else {
            return Ok(writers);
        };
        let Some(View::Alert(alert)) = self.views.user_view(&*self.snapshot()?, record)? else {
            return Ok(writers);
        };

        for (field, values) in &alert.conflicts {
            let values = values
                .iter()
                .map(|value| attribute(&changes.items, field, value));
            writers.insert(field.clone(), values.collect());
        }

        Ok(writers)
    }
}

/// Finds the latest of `changes` that wrote `value` to `field`.
fn attribute(changes: &[HistoryItem], field: &str, value: &Scalar) -> ConflictingValue {
    let value = serde_json::to_value(value).unwrap_or_default();
    let change = changes
        .iter()
        .rfind(|change| change.ops.iter().any(|op| op.writes(field, &value)));

    ConflictingValue {
        value,
        member: change.map(|change| change.member),
        at: change.map(|change| change.at),
    }
}

fn history_page(
    views: &Views,
    snapshot: &Snapshot,
    record: RecordId,
    query: HistoryQuery,
) -> anyhow::Result<Page<HistoryItem>> {
    let whole = views.with_parts(snapshot, record)?;
    let effective = EffectiveChanges::read(views, snapshot, &whole)?;

    let after = query.after.unwrap_or(Position(0));
    let mut positions = Vec::new();
    for record in whole.records() {
        positions.extend(snapshot.history(record, after, query.limit + 1)?);
    }
    positions.sort_unstable();
    positions.truncate(query.limit + 1);

    let mut page = Page::new(Vec::with_capacity(positions.len()), None, effective.count);
    let mut seen = BTreeSet::new();
    let mut bytes = 0;
    let mut last = None;
    for (index, position) in positions.into_iter().enumerate() {
        if index == query.limit || bytes >= query.bytes_max {
            page.next = last;
            break;
        }
        last = Some(position);

        let row = stream_row(snapshot, position)?;
        if !effective.contains(&row) {
            continue;
        }

        let entry = views.entry(snapshot, row.log, row.seq)?;
        let Some(item) = history_item(&whole, &row, &entry)? else {
            continue;
        };

        // A change that was re-emitted after a repair appears at two stream positions. List it only once.
        if seen.insert(item.change) {
            bytes += entry.change_bytes(row.change_index);
            page.items.push(item);
        }
    }

    Ok(page)
}

/// Describes the change of `row`. Returns `None` if it neither creates nor edits the record.
fn history_item(
    whole: &RecordWithParts,
    row: &StreamRow,
    entry: &DecodedEntry,
) -> anyhow::Result<Option<HistoryItem>> {
    let change = entry.change(row.change_index)?;
    let (section, action, ops, initiator) = match &change {
        Change::Create(create) => (SectionId::Core, "create", &create.ops, create.initiator),
        Change::Edit(edit) => (edit.section, "edit", &edit.ops, edit.initiator),
        Change::Open(_) | Change::Tombstone(_) | Change::Withdrawal(_) | Change::Unknown { .. } => {
            return Ok(None);
        }
    };
    let section = match whole.part(row.record) {
        Some(part) => format!("part({}.{})", part.owner, part.number),
        None => HistoryItem::section_name(section),
    };

    Ok(Some(HistoryItem {
        change: entry.change_id(row.change_index),
        position: row.position,
        at: change.authored_at(entry.entry.header.hlc),
        received_at: row.received,
        member: entry.origin.member,
        node: entry.origin.node,
        token: entry.token_name(row.change_index),
        initiator,
        log: row.log,
        seq: row.seq,
        section,
        action: action.into(),
        ops: ops.iter().map(HistoryOp::from).collect(),
    }))
}

/// The emitted and unretracted changes of a record and its parts.
struct EffectiveChanges {
    /// The position at which each change was first emitted since its last retraction. `None` if no log has been cut off,
    /// in which case all changes are effective.
    positions: Option<BTreeMap<ChangeLocation, Position>>,
    count: u64,
}

impl EffectiveChanges {
    fn read(
        views: &Views,
        snapshot: &Snapshot,
        whole: &RecordWithParts,
    ) -> anyhow::Result<EffectiveChanges> {
        let all = whole.all_positions(snapshot)?;
        if !views.origins.may_have_retractions() {
            return Ok(EffectiveChanges {
                positions: None,
                count: all.len() as u64,
            });
        }

        let mut positions = BTreeMap::new();
        for position in all {
            let row = stream_row(snapshot, position)?;
            if is_retraction(&row) {
                positions.remove(&ChangeLocation::of(&row));
            } else if !views.is_void(snapshot, &row)? {
                positions
                    .entry(ChangeLocation::of(&row))
                    .or_insert(position);
            }
        }

        Ok(EffectiveChanges {
            count: positions.len() as u64,
            positions: Some(positions),
        })
    }

    fn contains(&self, row: &StreamRow) -> bool {
        if is_retraction(row) {
            return false;
        }

        match &self.positions {
            Some(positions) => positions.get(&ChangeLocation::of(row)) == Some(&row.position),
            None => true,
        }
    }
}

fn stream_row(snapshot: &Snapshot, position: Position) -> anyhow::Result<StreamRow> {
    snapshot
        .stream_row(position)?
        .with_context(|| format!("stream position {position} is missing"))
}

fn is_retraction(row: &StreamRow) -> bool {
    event_type(row.kind).is_some_and(EventType::is_retraction)
}

#[cfg(test)]
mod tests;
