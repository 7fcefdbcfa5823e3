//! Evaluation of the conditions that summaries cannot decide, without reading the history (docs/design/outputs.md).
//!
//! The search index decides them for every alert that has not changed since it was indexed. Only the other records are
//! read, so the result is exact however far the index lags.

use vatra_projection::listing::ListRow;
use vatra_protocol::Position;
use vatra_schema::RecordKind;
use vatra_schema::keyword::KeywordCondition;
use vatra_stream::Filter;

use super::visible_records::VisibleRecords;

/// Number of alerts that a request reads rather than wait for the index. Reading them costs less than its commit.
const UNINDEXED_ALERTS_MAX: u64 = 16;

/// The index's verdicts on some conditions, for all alerts regardless of clearance. The default has no verdict.
#[derive(Default)]
pub(crate) struct KeywordMatches {
    /// The positions at which the matching alerts were created, in ascending order.
    created: Vec<u64>,
    /// The position up to which the index reflects every change.
    indexed_to: Position,
}

impl KeywordMatches {
    /// Returns whether the record of a visible `row` is known to fail the conditions.
    pub(crate) fn excludes(&self, row: &ListRow) -> bool {
        self.covers(row) && self.created.binary_search(&row.created.0).is_err()
    }

    fn covers(&self, row: &ListRow) -> bool {
        row.summary.record_kind == RecordKind::Alert && row.latest <= self.indexed_to
    }
}

/// The conditions of a filter that need the view, prepared for a scan.
pub(super) struct ViewFilter<'a> {
    records: &'a VisibleRecords<'a>,
    filter: &'a Filter,
    matches: KeywordMatches,
}

impl<'a> ViewFilter<'a> {
    pub(super) fn new(
        records: &'a VisibleRecords<'a>,
        filter: &'a Filter,
        kind: RecordKind,
    ) -> ViewFilter<'a> {
        let mut matches = KeywordMatches::default();
        if kind == RecordKind::Alert {
            let is_candidate = |row: &ListRow| filter.matches_summary(&row.summary);
            matches = records.match_keywords(&filter.keyword_conditions(), is_candidate);
        }

        ViewFilter {
            records,
            filter,
            matches,
        }
    }

    /// Returns whether the record of `row` is known to fail the conditions. Does not block.
    pub(super) fn excludes(&self, row: &ListRow) -> bool {
        self.matches.excludes(row)
    }

    /// Returns whether a record that is not [excluded](Self::excludes) meets the conditions. A corrupt one does not.
    pub(super) fn confirms(&self, row: &ListRow) -> anyhow::Result<bool> {
        let is_decided = self.matches.covers(row) && !self.filter.has("text");
        if is_decided || !self.filter.needs_view() {
            return Ok(true);
        }

        // This bypasses the cache of list items, which a scan would fill with records that nobody has asked for.
        self.records.request.check()?;
        match self.records.view(row.record) {
            Ok(view) => Ok(view.is_some_and(|it| self.filter.matches_view(&it.canonical_bytes()))),
            Err(error) if error.is_io() => Err(error.into()),
            Err(error) => {
                tracing::error!(record = %row.record, error = format!("{error:#}"), "failed to read record for a filter");
                Ok(false)
            }
        }
    }
}

impl VisibleRecords<'_> {
    /// Asks the index which alerts meet all `conditions`. If it lacks many of those for which `is_candidate` returns
    /// `true`, waits briefly for it to catch up.
    pub(crate) fn match_keywords(
        &self,
        conditions: &[KeywordCondition],
        is_candidate: impl Fn(&ListRow) -> bool,
    ) -> KeywordMatches {
        if conditions.is_empty() {
            return KeywordMatches::default();
        }

        let matches = self.match_indexed(conditions);
        let end = self.views.reader.last_position().unwrap_or_default();
        if end.0 <= matches.indexed_to.0 + UNINDEXED_ALERTS_MAX {
            return matches;
        }

        let mut unindexed_count = 0;
        self.scan(|row| {
            let is_alert = row.summary.record_kind == RecordKind::Alert;
            if is_alert && !matches.covers(row) && is_candidate(row) {
                unindexed_count += 1;
            }
        });
        if unindexed_count <= UNINDEXED_ALERTS_MAX {
            return matches;
        }

        let may_wait = true;
        self.search.snapshot(end, may_wait);
        self.match_indexed(conditions)
    }

    /// Like [`VisibleRecords::match_keywords`], but never waits.
    pub(crate) fn match_indexed(&self, conditions: &[KeywordCondition]) -> KeywordMatches {
        let Some((searchers, indexed_to)) = self.search.complete_part() else {
            return KeywordMatches::default();
        };

        let mut created = Vec::new();
        for searcher in searchers {
            match searcher.find_by_keywords(conditions) {
                Ok(keys) => created.extend(keys),
                Err(error) => {
                    self.search.report_failure(error);
                    return KeywordMatches::default();
                }
            }
        }

        created.sort_unstable();
        KeywordMatches {
            created,
            indexed_to,
        }
    }
}
