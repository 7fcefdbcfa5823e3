//! Pages: some rows of a range, with limits, and the damaged ones named.

use std::collections::BTreeMap;

use vatra_model::RecordId;

use crate::corruption::Corruption;
use crate::rows::IdRow;

/// Rows that one page may hold; greater limits are cut to this.
pub const PAGE_ROWS_MAX: usize = 65_536;
/// Damaged rows that one page names; more are only counted.
pub const PAGE_CORRUPT_MAX: usize = 1024;

/// Where a page ends: whichever limit is met first. A page holds at least one row where there is one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageLimits {
    /// Rows at most.
    pub rows_max: usize,
    /// Bytes of values at most; the first row may exceed it.
    pub bytes_max: usize,
}

impl PageLimits {
    /// So many rows of any size.
    #[must_use]
    pub const fn rows(rows_max: usize) -> PageLimits {
        PageLimits { rows_max, bytes_max: usize::MAX }
    }
}

/// Some rows of a range, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page<T, K> {
    /// The whole rows.
    pub rows: Vec<T>,
    /// Rows that are damaged, at most [`PAGE_DAMAGED_MAX`].
    pub corrupt: Vec<Corruption>,
    /// The last key looked at, whole or damaged; the next page goes on after it.
    pub last: Option<K>,
    /// Whether a limit ended the page, so that there may be more.
    pub has_more: bool,
}

impl<T, K> Page<T, K> {
    pub(crate) fn empty() -> Page<T, K> {
        Page { rows: Vec::new(), corrupt: Vec::new(), last: None, has_more: false }
    }
}

/// A page of settled id rows with the recent ones among them, which are newer.
pub(crate) fn merge_recent(
    stored: Page<(RecordId, IdRow), RecordId>,
    recent: impl Iterator<Item = (RecordId, IdRow)>,
    limit: usize,
) -> Page<(RecordId, IdRow), RecordId> {
    // Past the last settled row of a cut page there may be settled rows that were not read.
    let end = if stored.has_more { stored.last } else { None };
    let mut keys: BTreeMap<RecordId, Option<IdRow>> =
        stored.rows.into_iter().map(|(record, id)| (record, Some(id))).collect();
    keys.extend(stored.corrupt.iter().filter_map(|corruption| Some((RecordId::from_slice(&corruption.key)?, None))));
    let recent = recent.take_while(|(record, _)| end.is_none_or(|end| *record <= end)).take(limit + 1);
    keys.extend(recent.map(|(record, id)| (record, Some(id).filter(|id| *id != IdRow::DELETED))));
    let has_more = stored.has_more || keys.len() > limit;
    let mut page = Page { rows: Vec::new(), corrupt: stored.corrupt, last: None, has_more };
    for (record, id) in keys.into_iter().take(limit) {
        page.last = Some(record);
        page.rows.extend(id.map(|id| (record, id)));
    }
    let last = page.last;
    page.corrupt.retain(|corruption| RecordId::from_slice(&corruption.key).is_none_or(|key| Some(key) <= last));
    page
}

/// A page being filled up to its limits.
pub(crate) struct PageBuilder<'a, T, K> {
    page: &'a mut Page<T, K>,
    limits: PageLimits,
    keys_seen: usize,
    bytes_seen: usize,
}

impl<'a, T, K> PageBuilder<'a, T, K> {
    pub(crate) fn new(page: &'a mut Page<T, K>, limits: PageLimits) -> PageBuilder<'a, T, K> {
        let rows_max = limits.rows_max.min(PAGE_ROWS_MAX);
        PageBuilder { page, limits: PageLimits { rows_max, ..limits }, keys_seen: 0, bytes_seen: 0 }
    }

    /// Called when there is a further row: whether it has to wait for the next page.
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
