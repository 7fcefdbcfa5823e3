//! The queries and pages of a reader.

use std::sync::Arc;

use vatra_api_types::{IndicatorCursor, Since};
use vatra_projection::views::ListItem;
use vatra_protocol::{Position, RecordId, RecordPrefix, WallMs};
use vatra_schema::enums::Tlp;
use vatra_schema::view::Summary;
use vatra_stream::Filter;

/// A serialised record view  with its summary and version.
#[derive(Clone, Debug)]
pub struct ViewJson {
    /// Record id.
    pub id: RecordId,
    /// Ids and labels of the other alerts that `json` lists under `same_item`.
    pub same_item: Vec<(RecordId, Tlp)>,
    /// Summary of the view, including its TLP label.
    pub summary: Summary,
    /// Canonical JSON of the view.
    pub json: Arc<[u8]>,
    /// Version of the record's core section, used as its `ETag`.
    pub version: String,
}

impl ViewJson {
    /// Renders a list item, which is marked as expired if it is at `expiry_time`.
    pub(super) fn of(item: &ListItem, expiry_time: WallMs) -> ViewJson {
        let (summary, json) = item.at(expiry_time);
        ViewJson {
            id: item.record,
            same_item: Vec::new(),
            summary,
            json,
            version: item.version.clone(),
        }
    }
}

/// Query for a list of records.
#[derive(Clone, Debug)]
pub struct ListQuery {
    /// Filter conditions.
    pub filter: Filter,
    /// Required prefix of the record id.
    pub id: Option<RecordPrefix>,
    /// A value to which one of an alert's indicators must be related.
    pub indicator: Option<String>,

    /// Restricts the list to records that changed on this node since this bound.
    pub since: Option<Since>,
    /// Page cursor: restricts the list to records first stored before this position.
    pub before: Option<Position>,
    /// Maximum number of items, from 1 to [`vatra_api_types::limits::PAGE_ITEMS_MAX`].
    pub limit: usize,
    /// Whether to group one owner's alerts about the same item, listing the others under `same_item`.
    pub is_grouped: bool,
    /// Whether to order by class and severity before recency. Cursors are then valid only for this order.
    pub is_by_urgency: bool,
    /// Size limit in bytes. The item that reaches it is the last of the page.
    pub bytes_max: usize,
    /// Whether [`Page::total`] must be computed.
    pub wants_total: bool,
}

impl ListQuery {
    /// Returns whether a record matches the query, judging only by its ID and summary.
    pub(super) fn matches_summary(&self, record: RecordId, summary: &Summary) -> bool {
        self.id.is_none_or(|id| id.matches(record)) && self.filter.matches_summary(summary)
    }
}

/// Query for a page of a record's history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryQuery {
    /// Position after which the page starts.
    pub after: Option<Position>,
    /// Maximum number of items, from 1 to [`vatra_api_types::limits::PAGE_ITEMS_MAX`].
    pub limit: usize,
    /// Size limit in bytes. The item that reaches it is the last of the page.
    pub bytes_max: usize,
}

/// Query for a page of an alert's indicators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndicatorsQuery {
    /// Position after which the page starts. `None` for the first page.
    pub after: Option<IndicatorCursor>,
    /// Maximum number of items, from 1 to [`vatra_api_types::limits::PAGE_ITEMS_MAX`].
    pub limit: usize,
}

/// Query for the alerts that list indicator values.
#[derive(Clone, Debug)]
pub struct LookupQuery {
    /// The values, which may be defanged.
    pub values: Vec<String>,
    /// Conditions on the alerts. None of them needs the view.
    pub filter: Filter,
}

/// One page of a list.
#[derive(Clone, Debug)]
pub struct Page<T> {
    /// Items of this page.
    pub items: Vec<T>,
    /// Sort position of the last item, from which the next page continues. `None` on the last page.
    pub next: Option<Position>,
    /// Total number of items across all pages.
    pub total: u64,
    /// Whether the list is the result of a search, and the index was behind the store.
    pub is_index_behind: bool,
}

impl<T> Page<T> {
    /// Creates a page that does not come from the search index.
    #[must_use]
    pub fn new(items: Vec<T>, next: Option<Position>, total: u64) -> Page<T> {
        Page {
            items,
            next,
            total,
            is_index_behind: false,
        }
    }

    /// Converts each item.
    #[must_use]
    pub fn map<U>(self, convert: impl FnMut(T) -> U) -> Page<U> {
        let Page {
            items,
            next,
            total,
            is_index_behind,
        } = self;
        Page {
            items: items.into_iter().map(convert).collect(),
            next,
            total,
            is_index_behind,
        }
    }
}
