//! Paged record lists, searches and change histories.

mod grouping;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::Context;
use parking_lot::RwLock;
use vatra_api::{HistoryQuery, ListQuery, Page, ViewJson};
use vatra_api_types::limits::PAGE_ITEMS_MAX;
use vatra_api_types::{ConflictWriters, ConflictingValue, HistoryItem, HistoryOp};
use vatra_model::schema::enums::Tlp;
use vatra_model::view::{Scalar, Summary, View};
use vatra_model::{Change, Class, Position, RecordId, RecordKind, SectionId};
use vatra_projection::listing::{ListRow, Listing};
use vatra_projection::pending::ChangeLocation;
use vatra_projection::views::{ListItem, RecordWithParts, Views, event_type};
use vatra_store::Snapshot;
use vatra_stream::EventType;

use self::grouping::SeenItems;
use super::Inner;
use super::search::find;
use crate::runtime::clock::wall;

/// Maximum number of views that one request reads when its filter cannot be evaluated from summaries. This bounds the
/// time of a search with few matches.
const VIEWS_READ_MAX: usize = 50_000;
/// Number of rows scanned before the listing's read lock is released, so that a long scan does not block the driver.
const ROWS_PER_LOCK: usize = 32_768;

/// One record of a page.
pub(super) struct PageItem {
    /// The record as the API returns it.
    pub(super) view: ViewJson,
    /// The cached list item from which `view` was rendered.
    pub(super) list_item: Arc<ListItem>,
}

/// Returns a page of records, most recently received first, with the total number of matches.
pub(super) fn records(
    inner: &Inner,
    kind: RecordKind,
    query: &ListQuery,
) -> anyhow::Result<Page<ViewJson>> {
    Ok(items(inner, kind, query)?.map(|item| item.view))
}

/// Like [`records`], but also returns each record's list item.
pub(super) fn items(
    inner: &Inner,
    kind: RecordKind,
    query: &ListQuery,
) -> anyhow::Result<Page<PageItem>> {
    let (shared, mut query) = (&inner.shared, query.clone());
    let found = if kind == RecordKind::Alert || query.indicator.is_some() {
        find(inner, &mut query)?
    } else {
        None
    };
    let rows = &Rows {
        listing: &shared.listing,
        only: found.as_ref().map(|found| &found.created[..]),
    };
    let page = if query.filter.needs_view() {
        search(rows, &shared.views, kind, &query, VIEWS_READ_MAX)
    } else {
        page(rows, &shared.views, kind, &query)
    };
    Ok(Page {
        is_index_behind: found.is_some_and(|found| found.is_index_behind),
        ..page?
    })
}

/// The rows from which a list is drawn.
struct Rows<'a> {
    listing: &'a RwLock<Listing>,
    /// The positions at which the only candidates were created, newest first.
    only: Option<&'a [Position]>,
}

impl Rows<'_> {
    fn includes(&self, row: &ListRow) -> bool {
        self.only.is_none_or(|only| {
            only.binary_search_by(|created| row.created.cmp(created))
                .is_ok()
        })
    }
}

fn page(
    listing: &Rows<'_>,
    views: &Views,
    kind: RecordKind,
    query: &ListQuery,
) -> anyhow::Result<Page<PageItem>> {
    let before = query.before.unwrap_or(Position(u64::MAX));
    let mut page = Page::new(Vec::new(), None, 0);
    let mut wanted: Vec<ListRow> = Vec::with_capacity(query.limit + 1);
    let mut seen = SeenItems::of(query);
    for_each_match(listing, kind, query, |row| {
        if !seen.is_new(row.summary.item) {
            return true;
        }
        page.total += 1;
        if row.created < before && wanted.len() <= query.limit {
            wanted.push(*row);
        }
        query.wants_total || wanted.len() <= query.limit
    });
    let snapshot = views.reader.snapshot()?;
    let mut page_items = Vec::with_capacity(wanted.len());
    let (mut bytes, mut last) = (0, None);
    for (index, row) in wanted.into_iter().enumerate() {
        if index == query.limit || bytes >= query.bytes_max {
            page.next = last;
            break;
        }
        last = Some(row.created);
        let Some(item) = load_item(views, &snapshot, &row, query)? else {
            continue;
        };
        bytes += item.view.json.len();
        page_items.push(item);
    }
    page.items = grouping::group_items(listing, views, &snapshot, query, page_items)?;
    Ok(page)
}

/// Builds a page for a filter that must be evaluated on full views.
///
/// If there are more than `views_max` candidates, only that many are read, starting at the cursor. The total then
/// counts only their matches, and the next page continues after them.
fn search(
    listing: &Rows<'_>,
    views: &Views,
    kind: RecordKind,
    query: &ListQuery,
    views_max: usize,
) -> anyhow::Result<Page<PageItem>> {
    let before = query.before.unwrap_or(Position(u64::MAX));
    let (mut all, mut older) = (Vec::new(), Vec::new());
    let mut older_count = 0;
    for_each_match(listing, kind, query, |row| {
        if all.len() <= views_max {
            all.push(*row);
        }
        if row.created < before {
            older_count += 1;
            if older.len() < views_max {
                older.push(*row);
            }
        }
        true
    });
    let rows = if all.len() <= views_max && query.wants_total {
        all
    } else {
        older
    };
    let end = rows.last().map(|row| row.created);
    let snapshot = views.reader.snapshot()?;
    let mut page = Page::new(Vec::new(), None, 0);
    let (mut bytes, mut last) = (0, None);
    let mut seen = SeenItems::of(query);
    let mut matches = Vec::new();
    for row in rows {
        let Some(item) = load_item(views, &snapshot, &row, query)? else {
            continue;
        };
        if !query.filter.matches_view(&item.view.json) || !seen.is_new(item.view.summary.item) {
            continue;
        }
        page.total += 1;
        if row.created >= before {
            continue;
        }
        if matches.len() < query.limit && bytes < query.bytes_max {
            bytes += item.view.json.len();
            matches.push(item);
            last = Some(row.created);
        } else {
            page.next = last;
            if !query.wants_total {
                break;
            }
        }
    }
    page.items = grouping::group_items(listing, views, &snapshot, query, matches)?;
    if page.next.is_none() && older_count > views_max {
        page.next = end;
    }
    Ok(page)
}

/// Upper bound of [`urgency`].
pub(super) const URGENCY_RANKS: usize = 32;
/// Number of low bits that the creation position has in the sort key of a list that is ordered by urgency.
const POSITION_BITS: u32 = 52;

/// Calls `visit` for each row whose summary matches the query, in the order of the list, until `visit` returns `false`.
///
/// If the list is ordered by urgency, `created` is replaced by the row's sort key, which then serves as the cursor.
fn for_each_match(
    rows: &Rows<'_>,
    kind: RecordKind,
    query: &ListQuery,
    mut visit: impl FnMut(&ListRow) -> bool,
) {
    if !query.is_by_urgency {
        return for_each_by_recency(rows, kind, query, visit);
    }
    // Rows are found newest first, so appending them by rank sorts them.
    let mut by_rank: [Vec<Position>; URGENCY_RANKS] = Default::default();
    for_each_by_recency(
        rows,
        kind,
        &ListQuery {
            before: None,
            ..query.clone()
        },
        |row| {
            by_rank[urgency(&row.summary)].push(row.created);
            true
        },
    );
    for (rank, all) in by_rank.iter().enumerate().rev() {
        let key = |created: Position| Position((rank as u64) << POSITION_BITS | created.0);
        let is_skipped = |created: &Position| {
            !query.wants_total && query.before.is_some_and(|before| key(*created) >= before)
        };
        for chunk in all[all.partition_point(is_skipped)..].chunks(ROWS_PER_LOCK) {
            let listing = rows.listing.read();
            let proceed = |mut row: ListRow| {
                row.created = key(row.created);
                visit(&row)
            };
            if !listing.created_at_each(chunk).copied().all(proceed) {
                return;
            }
        }
    }
}

/// Returns a rank that is higher for a more urgent class, and within a class for a higher severity.
pub(super) fn urgency(summary: &Summary) -> usize {
    (Class::Bulk as usize - summary.class.unwrap_or(Class::Bulk) as usize) * 8
        + summary.severity as usize
}

/// Visits the matching rows newest first. If the query does not need a total, the scan starts at the cursor.
fn for_each_by_recency(
    rows: &Rows<'_>,
    kind: RecordKind,
    query: &ListQuery,
    mut visit: impl FnMut(&ListRow) -> bool,
) {
    let mut before = query.before.filter(|_| !query.wants_total);
    let mut proceed = |row: &ListRow| {
        let is_match = row.summary.record_kind == kind
            && row.summary.tlp <= query.clearance
            && query
                .since
                .is_none_or(|since| since.includes(row.latest, row.latest_at))
            && query.matches_summary(row.record, &row.summary);
        !is_match || visit(row)
    };
    if let Some(only) = rows.only {
        let start = only.partition_point(|created| before.is_some_and(|before| *created >= before));
        only[start..].chunks(ROWS_PER_LOCK).all(|chunk| {
            let listing = rows.listing.read();
            let rows = listing.created_at_each(chunk);
            rows.filter(|row| row.withheld_by.is_none())
                .all(&mut proceed)
        });
        return;
    }
    loop {
        let listing = rows.listing.read();
        let mut last = None;
        for row in listing.newest_first(before).take(ROWS_PER_LOCK) {
            last = Some(row.created);
            if !proceed(row) {
                return;
            }
        }
        match last {
            Some(_) => before = last,
            None => return,
        }
    }
}

/// Loads the current view of a listed record.
///
/// Returns `None` if the record no longer matches because it was relabelled or has expired, or if its data is corrupt.
/// Corruption is reported in the node status and does not fail the rest of the list.
fn load_item(
    views: &Views,
    snapshot: &Snapshot,
    row: &ListRow,
    query: &ListQuery,
) -> anyhow::Result<Option<PageItem>> {
    match views.list_item(snapshot, row.record, row.latest) {
        Ok(item) => {
            let item = item.map(|list_item| PageItem {
                view: view_json(&list_item),
                list_item,
            });
            Ok(item.filter(
                |PageItem {
                     view: ViewJson { summary, .. },
                     ..
                 }| {
                    summary.tlp <= query.clearance && query.filter.matches_summary(summary)
                },
            ))
        }
        Err(error) if error.is_io() => Err(error.into()),
        Err(error) => {
            tracing::error!(record = %row.record, error = format!("{error:#}"), "failed to read record for listing");
            Ok(None)
        }
    }
}

/// Renders a list item for the API as of the current time.
pub(super) fn view_json(item: &ListItem) -> ViewJson {
    let (summary, json) = item.at(wall());
    ViewJson {
        id: item.record,
        same_item: Vec::new(),
        summary,
        json,
        version: item.version.clone(),
    }
}

/// Returns the numbers of alerts and of contacts within `clearance`.
pub(super) fn counts(inner: &Inner, clearance: Tlp) -> (u64, u64) {
    let listing = inner.shared.listing.read();
    let readable = listing
        .newest_first(None)
        .filter(|row| row.summary.tlp <= clearance);
    readable.fold((0, 0), |(alerts, contacts), row| {
        match row.summary.record_kind {
            RecordKind::Alert => (alerts + 1, contacts),
            RecordKind::Contact => (alerts, contacts + 1),
            RecordKind::Part => (alerts, contacts),
        }
    })
}

/// Returns the active alerts and contacts within `clearance` in which this member is close to a section limit.
pub(super) fn near_limit(inner: &Inner, clearance: Tlp) -> anyhow::Result<Vec<RecordId>> {
    let mut records = vatra_projection::near_limit::records(
        &inner.shared.views.reader.snapshot()?,
        inner.member,
    )?;
    let listing = inner.shared.listing.read();
    records.retain(|record| {
        listing
            .get(*record)
            .map(|row| row.summary)
            .is_some_and(|summary| {
                summary.record_kind != RecordKind::Part
                    && summary.tlp <= clearance
                    && !summary.status.is_terminal()
            })
    });
    Ok(records)
}

/// Returns the author and time of each conflicting value of an alert, as far as the first page of its history shows.
pub(super) fn conflict_writers(
    inner: &Inner,
    record: RecordId,
    clearance: Tlp,
) -> anyhow::Result<ConflictWriters> {
    let snapshot = inner.shared.views.reader.snapshot()?;
    let Some(View::Alert(alert)) = inner.shared.views.user_view(&snapshot, record)? else {
        return Ok(BTreeMap::new());
    };
    let query = HistoryQuery {
        after: None,
        limit: PAGE_ITEMS_MAX,
        bytes_max: usize::MAX,
        clearance,
    };
    let changes = history_page(&inner.shared.views, record, query)?
        .map(|page| page.items)
        .unwrap_or_default();
    let writer = |field: &str, value: &Scalar| {
        let value = serde_json::to_value(value).unwrap_or_default();
        let wrote = |item: &&HistoryItem| item.ops.iter().any(|op| op.writes(field, &value));
        let change = changes.iter().rev().find(wrote);
        ConflictingValue {
            value,
            member: change.map(|change| change.member),
            at: change.map(|change| change.at),
        }
    };
    let fields = alert.conflicts.iter();
    Ok(fields
        .map(|(field, values)| {
            (
                field.clone(),
                values.iter().map(|value| writer(field, value)).collect(),
            )
        })
        .collect())
}

/// Returns a page of a record's changes in the order in which this node received them, or `None` if the record is
/// unknown or above the query's clearance.
pub(super) fn history(
    inner: &Inner,
    record: RecordId,
    query: HistoryQuery,
) -> anyhow::Result<Option<Page<HistoryItem>>> {
    history_page(&inner.shared.views, record, query)
}

/// Implements [`history`] on `views` alone, so that it can be tested without a running node.
pub(crate) fn history_page(
    views: &Views,
    record: RecordId,
    query: HistoryQuery,
) -> anyhow::Result<Option<Page<HistoryItem>>> {
    let snapshot = views.reader.snapshot()?;
    let has_position = snapshot
        .id(record)?
        .is_some_and(|id| id.created > Position(0));
    // A label never falls, so a client that may read the record may read all its changes.
    if !has_position
        || views
            .view(&snapshot, record)?
            .is_none_or(|view| view.summary().tlp > query.clearance)
    {
        return Ok(None);
    }
    let whole = views.with_parts(&snapshot, record)?;
    let (effective, total) = effective_changes(views, &snapshot, &whole)?;
    let after = query.after.unwrap_or(Position(0));
    let mut positions = Vec::new();
    for record in whole.records() {
        positions.extend(snapshot.history(record, after, query.limit + 1)?);
    }
    positions.sort_unstable();
    positions.truncate(query.limit + 1);
    let mut items = Vec::with_capacity(positions.len());
    // A change that was re-emitted after a repair appears at two stream positions. List it only once.
    let mut seen = BTreeSet::new();
    let (mut bytes, mut next, mut last) = (0, None, None);
    for (index, position) in positions.iter().enumerate() {
        if index == query.limit || bytes >= query.bytes_max {
            next = last;
            break;
        }
        last = Some(*position);
        let row = snapshot
            .stream_row(*position)?
            .with_context(|| format!("stream position {position} is missing"))?;
        let is_retraction = event_type(row.kind).is_some_and(EventType::is_retraction);
        if is_retraction
            || effective.as_ref().is_some_and(|positions_by_change| {
                positions_by_change.get(&ChangeLocation::of(&row)) != Some(position)
            })
        {
            continue;
        }
        let decoded = views.entry(&snapshot, row.log, row.seq)?;
        let change = decoded.change(row.change_index)?;
        let (section, action, ops, source) = match &change {
            Change::Create(create) => (SectionId::Core, "create", &create.ops, create.source),
            Change::Edit(edit) => (edit.section, "edit", &edit.ops, edit.source),
            Change::Open(_) | Change::Tombstone(_) | Change::Unknown { .. } => continue,
        };
        let id = decoded.change_id(row.change_index);
        if !seen.insert(id) {
            continue;
        }
        bytes += decoded.change_bytes(row.change_index);
        items.push(HistoryItem {
            change: id,
            position: *position,
            at: change.authored_at(decoded.entry.header.hlc),
            received_at: row.received,
            member: decoded.origin.member,
            node: decoded.origin.node,
            token: decoded.token_name(row.change_index),
            source,
            log: row.log,
            seq: row.seq,
            section: match whole.part(row.record) {
                Some(part) => format!("part({}.{})", part.owner, part.number),
                None => HistoryItem::section_name(section),
            },
            action: action.into(),
            ops: ops.iter().map(HistoryOp::from).collect(),
        });
    }
    Ok(Some(Page::new(items, next, total)))
}

/// Returns the emitted and unretracted changes of a record and its parts, and their number.
///
/// Each change maps to the position at which it was first emitted since its last retraction. The map is `None` if no
/// log has been revoked, in which case all changes are effective.
fn effective_changes(
    views: &Views,
    snapshot: &Snapshot,
    whole: &RecordWithParts,
) -> anyhow::Result<(Option<BTreeMap<ChangeLocation, Position>>, u64)> {
    let positions = whole.all_positions(snapshot)?;
    if !views.origins.has_revocations() {
        return Ok((None, positions.len() as u64));
    }
    let mut effective = BTreeMap::new();
    for position in positions {
        let row = snapshot
            .stream_row(position)?
            .with_context(|| format!("stream position {position} is missing"))?;
        if event_type(row.kind).is_some_and(EventType::is_retraction) {
            effective.remove(&ChangeLocation::of(&row));
        } else if !views.is_revoked(snapshot, &row)? {
            effective
                .entry(ChangeLocation::of(&row))
                .or_insert(position);
        }
    }
    let count = effective.len() as u64;
    Ok((Some(effective), count))
}

#[cfg(test)]
mod history_tests;
#[cfg(test)]
mod tests;
