//! Paged lists of records.

use std::ops::ControlFlow;
use std::sync::Arc;

use vatra_projection::listing::ListRow;
use vatra_projection::views::ListItem;
use vatra_protocol::{Class, Position};
use vatra_schema::RecordKind;
use vatra_schema::view::Summary;

use super::grouping::SeenItems;
use super::keywords::ViewFilter;
use super::query::{ListQuery, Page, ViewJson};
use super::visible_records::VisibleRecords;

/// Maximum number of candidates that one request examines when its filter cannot be evaluated from summaries. This bounds
/// its time while the search index is unavailable.
const VIEWS_READ_MAX: usize = 50_000;
/// Upper bound of [`urgency`].
const URGENCY_RANKS: usize = 16;
/// Number of low bits that the creation position has in the sort key of a list that is ordered by urgency.
const POSITION_BITS: u32 = 52;

/// One record of a page.
pub(crate) struct PageItem {
    /// The record as the API returns it.
    pub(crate) view: ViewJson,
    /// The cached list item from which `view` was rendered.
    pub(crate) list_item: Arc<ListItem>,
}

impl VisibleRecords<'_> {
    /// Returns a page of records, most recently received first, with the total number of matches.
    pub(crate) fn list(
        &self,
        kind: RecordKind,
        query: &ListQuery,
    ) -> anyhow::Result<Page<PageItem>> {
        let mut query = query.clone();
        let mut found = None;
        if kind == RecordKind::Alert || query.indicator.is_some() {
            found = self.take_search(&mut query)?;
        }

        let only = found.as_ref().map(|found| &found.created[..]);
        let list = List {
            records: self,
            kind,
            query: &query,
            only,
            view_filter: ViewFilter::new(self, &query.filter, kind),
        };
        let mut page = if query.filter.needs_view() {
            list.page_by_views(VIEWS_READ_MAX)?
        } else {
            list.page()?
        };

        page.is_index_behind = found.is_some_and(|found| found.is_index_behind);
        Ok(page)
    }
}

/// Returns the rank of a record on the board: by severity, with the items of feeds last.
pub(super) fn urgency(summary: &Summary) -> usize {
    let is_feed = summary.class.is_none_or(|class| class == Class::Bulk);
    usize::from(!is_feed) * 8 + summary.severity as usize
}

/// The evaluation of one query.
pub(super) struct List<'a> {
    pub(super) records: &'a VisibleRecords<'a>,
    kind: RecordKind,
    pub(super) query: &'a ListQuery,
    /// The positions at which the only candidates were created, newest first.
    only: Option<&'a [Position]>,
    view_filter: ViewFilter<'a>,
}

impl List<'_> {
    /// Builds a page for a filter that can be evaluated on summaries.
    fn page(&self) -> anyhow::Result<Page<PageItem>> {
        let query = self.query;
        let before = query.before.unwrap_or(Position(u64::MAX));

        // One row more than the limit shows whether there is another page.
        let mut rows: Vec<ListRow> = Vec::with_capacity(query.limit + 1);
        let mut seen = SeenItems::of(query);
        let mut total = 0;
        self.scan(|row| {
            if !seen.is_new(row.summary.item) {
                return ControlFlow::Continue(());
            }

            total += 1;
            if row.created < before && rows.len() <= query.limit {
                rows.push(*row);
            }

            if query.wants_total || rows.len() <= query.limit {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        });

        let mut items = Vec::with_capacity(rows.len());
        let mut bytes = 0;
        let mut last = None;
        let mut next = None;
        for (index, row) in rows.iter().enumerate() {
            if index == query.limit || bytes >= query.bytes_max {
                next = last;
                break;
            }

            last = Some(row.created);
            if let Some(item) = self.load(row)? {
                bytes += item.view.json.len();
                items.push(item);
            }
        }

        Ok(Page::new(self.group(items)?, next, total))
    }

    /// Builds a page for a filter that summaries cannot decide.
    ///
    /// If there are more than `views_max` candidates, only that many are examined, starting at the cursor. The total then
    /// counts only their matches, and the next page continues after them.
    fn page_by_views(&self, views_max: usize) -> anyhow::Result<Page<PageItem>> {
        let query = self.query;
        let before = query.before.unwrap_or(Position(u64::MAX));
        let (rows, has_more_candidates) = self.candidates(before, views_max);

        let mut items = Vec::new();
        let mut seen = SeenItems::of(query);
        let mut total = 0;
        let mut bytes = 0;
        let mut last = None;
        let mut next = None;
        for row in &rows {
            if !self.view_filter.confirms(row)? || !seen.is_new(row.summary.item) {
                continue;
            }

            total += 1;
            if row.created >= before {
                continue;
            }

            if items.len() < query.limit && bytes < query.bytes_max {
                last = Some(row.created);

                // The record may have changed since it was judged.
                if let Some(item) = self.load(row)?
                    && query.filter.matches_view(&item.view.json)
                {
                    bytes += item.view.json.len();
                    items.push(item);
                }
            } else {
                next = last;
                if !query.wants_total {
                    break;
                }
            }
        }

        if next.is_none() && has_more_candidates {
            next = rows.last().map(|row| row.created);
        }

        Ok(Page::new(self.group(items)?, next, total))
    }

    /// Returns the rows that may match, and whether more than `views_max` rows follow the cursor `before`.
    fn candidates(&self, before: Position, views_max: usize) -> (Vec<ListRow>, bool) {
        let mut all = Vec::new();
        let mut older = Vec::new();
        let mut older_count = 0;

        self.scan(|row| {
            if all.len() <= views_max {
                all.push(*row);
            }

            if row.created < before {
                older_count += 1;
                if older.len() < views_max {
                    older.push(*row);
                }
            }
            ControlFlow::Continue(())
        });

        let can_count_all = all.len() <= views_max && self.query.wants_total;
        let rows = if can_count_all { all } else { older };
        (rows, older_count > views_max)
    }

    /// Visits the rows whose summaries match, in the order of the list, until `visit` breaks. If the query does not need
    /// a total, the scan starts at the cursor.
    fn scan(&self, visit: impl FnMut(&ListRow) -> ControlFlow<()>) {
        let before = self.query.before.filter(|_| !self.query.wants_total);

        if self.query.is_by_urgency {
            self.scan_by_urgency(before, visit);
        } else {
            self.scan_by_recency(before, visit);
        }
    }

    /// In the rows that `visit` receives, `created` is replaced by the sort key, which then serves as the cursor.
    fn scan_by_urgency(
        &self,
        before: Option<Position>,
        mut visit: impl FnMut(&ListRow) -> ControlFlow<()>,
    ) {
        // Rows are found newest first, so appending them by rank sorts them.
        let mut by_rank: [Vec<Position>; URGENCY_RANKS] = Default::default();
        self.scan_by_recency(None, |row| {
            by_rank[urgency(&row.summary)].push(row.created);
            ControlFlow::Continue(())
        });

        for (rank, positions) in by_rank.iter().enumerate().rev() {
            let key = |created: Position| Position((rank as u64) << POSITION_BITS | created.0);
            let start = positions
                .partition_point(|created| before.is_some_and(|before| key(*created) >= before));

            let flow = self.records.scan_positions(&positions[start..], |row| {
                let mut row = *row;
                row.created = key(row.created);
                visit(&row)
            });
            if flow.is_break() {
                return;
            }
        }
    }

    fn scan_by_recency(
        &self,
        before: Option<Position>,
        mut visit: impl FnMut(&ListRow) -> ControlFlow<()>,
    ) {
        let visit_if_matching = |row: &ListRow| {
            let is_match = row.summary.record_kind == self.kind
                && self
                    .query
                    .since
                    .is_none_or(|since| since.includes(row.latest, row.latest_at))
                && self.query.matches_summary(row.record, &row.summary)
                && !self.view_filter.excludes(row);

            if is_match {
                visit(row)
            } else {
                ControlFlow::Continue(())
            }
        };

        match self.only {
            Some(only) => {
                let start =
                    only.partition_point(|created| before.is_some_and(|before| *created >= before));
                let _ = self
                    .records
                    .scan_positions(&only[start..], visit_if_matching);
            }
            None => self.records.scan_before(before, visit_if_matching),
        }
    }

    /// Returns whether the search index, if the query uses it, has found `row`.
    pub(super) fn is_candidate(&self, row: &ListRow) -> bool {
        self.only.is_none_or(|only| {
            only.binary_search_by(|created| row.created.cmp(created))
                .is_ok()
        })
    }

    /// Loads the current view of a listed record.
    ///
    /// Returns `None` if the record no longer matches because it was relabelled or has expired, or if its data is
    /// corrupt. Corruption is reported in the node status and does not fail the rest of the list.
    pub(super) fn load(&self, row: &ListRow) -> anyhow::Result<Option<PageItem>> {
        let list_item = match self.records.list_item(row) {
            Ok(Some(item)) => item,
            Ok(None) => return Ok(None),
            Err(error) if error.is_io() => return Err(error.into()),
            Err(error) => {
                tracing::error!(record = %row.record, error = format!("{error:#}"), "failed to read record for listing");
                return Ok(None);
            }
        };

        let view = ViewJson::of(&list_item, self.records.expiry_time);
        if !self.query.filter.matches_summary(&view.summary) {
            return Ok(None);
        }

        Ok(Some(PageItem { view, list_item }))
    }
}

#[cfg(test)]
pub(super) mod tests;
