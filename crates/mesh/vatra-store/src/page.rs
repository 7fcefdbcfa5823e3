//! Pagination of range reads, with size limits and reporting of corrupt rows.

use std::collections::BTreeMap;

use vatra_protocol::RecordId;

use crate::corruption::Corruption;
use crate::rows::IdRow;

/// Maximum number of rows in a page. Larger limits are clamped to this value.
pub const PAGE_ROWS_MAX: usize = 65_536;
/// Maximum number of corrupt rows that a page lists.
pub const PAGE_CORRUPT_MAX: usize = 1024;

/// The size limits of a page. The page ends when either is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageLimits {
    /// Maximum number of rows.
    pub rows_max: usize,
    /// Size in bytes of values after which no further row is added. The first row is returned regardless of its size.
    pub bytes_max: usize,
}

impl PageLimits {
    /// Returns limits of `rows_max` rows of any size.
    #[must_use]
    pub const fn rows(rows_max: usize) -> PageLimits {
        PageLimits {
            rows_max,
            bytes_max: usize::MAX,
        }
    }
}

/// One page of a range, in scan order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page<T, K> {
    /// The intact rows.
    pub rows: Vec<T>,
    /// The corrupt rows, at most [`PAGE_CORRUPT_MAX`].
    pub corrupt: Vec<Corruption>,
    /// The last key scanned, whether intact or corrupt. The next page starts after it.
    pub last: Option<K>,
    /// Whether the page ended at a limit, so that more rows may follow.
    pub has_more: bool,
}

impl<T, K> Page<T, K> {
    pub(crate) fn empty() -> Page<T, K> {
        Page {
            rows: Vec::new(),
            corrupt: Vec::new(),
            last: None,
            has_more: false,
        }
    }
}

/// Merges a page of the `ids` key space with the buffered ID rows, which are newer and take precedence.
pub(crate) fn merge_recent(
    stored: Page<(RecordId, IdRow), RecordId>,
    recent: impl Iterator<Item = (RecordId, IdRow)>,
    limit: usize,
) -> Page<(RecordId, IdRow), RecordId> {
    // Stop at the end of a truncated page: stored rows beyond it have not been read.
    let end = if stored.has_more { stored.last } else { None };
    let mut keys: BTreeMap<RecordId, Option<IdRow>> = stored
        .rows
        .into_iter()
        .map(|(record, id)| (record, Some(id)))
        .collect();
    for corruption in &stored.corrupt {
        if let Some(record) = RecordId::from_slice(&corruption.key) {
            keys.insert(record, None);
        }
    }

    let buffered = recent
        .take_while(|(record, _)| end.is_none_or(|end| *record <= end))
        .take(limit + 1);
    for (record, id) in buffered {
        let live_id = if id == IdRow::DELETED { None } else { Some(id) };
        keys.insert(record, live_id);
    }

    let has_more = stored.has_more || keys.len() > limit;
    let mut page = Page {
        rows: Vec::new(),
        corrupt: stored.corrupt,
        last: None,
        has_more,
    };
    for (record, id) in keys.into_iter().take(limit) {
        page.last = Some(record);
        if let Some(id) = id {
            page.rows.push((record, id));
        }
    }
    let last = page.last;
    page.corrupt.retain(|corruption| {
        RecordId::from_slice(&corruption.key).is_none_or(|key| Some(key) <= last)
    });
    page
}

/// Fills a page up to its limits.
pub(crate) struct PageBuilder<'a, T, K> {
    page: &'a mut Page<T, K>,
    limits: PageLimits,
    keys_seen: usize,
    bytes_seen: usize,
}

impl<'a, T, K> PageBuilder<'a, T, K> {
    pub(crate) fn new(page: &'a mut Page<T, K>, limits: PageLimits) -> PageBuilder<'a, T, K> {
        let rows_max = limits.rows_max.min(PAGE_ROWS_MAX);
        PageBuilder {
            page,
            limits: PageLimits { rows_max, ..limits },
            keys_seen: 0,
            bytes_seen: 0,
        }
    }

    /// Returns whether the page is full, and sets `has_more` accordingly. Call this only when another row exists.
    pub(crate) fn is_full(&mut self) -> bool {
        let by_bytes = self.keys_seen > 0 && self.bytes_seen >= self.limits.bytes_max;
        self.page.has_more = self.keys_seen >= self.limits.rows_max || by_bytes;
        self.page.has_more
    }

    pub(crate) fn add(&mut self, key: K, bytes: usize, row: Result<T, Corruption>) {
        self.keys_seen += 1;
        self.bytes_seen += bytes;
        self.page.last = Some(key);
        match row {
            Ok(row) => self.page.rows.push(row),
            Err(corruption) => self.add_corrupt(corruption),
        }
    }

    pub(crate) fn add_corrupt(&mut self, corruption: Corruption) {
        if self.page.corrupt.len() < PAGE_CORRUPT_MAX {
            self.page.corrupt.push(corruption);
        }
    }
}
