//! Paging through an alert's indicators: first those of the core section, then those of each part.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vatra_api_types::limits::PAGE_BYTES_MAX;
use vatra_api_types::{IndicatorCursor, IndicatorPage};
use vatra_projection::views::{Views, has_position};
use vatra_protocol::{MemberCode, RecordId};
use vatra_schema::alert_elements::{Indicator, write_element};
use vatra_schema::part::PartRef;
use vatra_schema::view::View;
use vatra_store::Snapshot;

use super::blocklist_index::BlocklistIndex;
use super::blocklists::listings;
use super::query::IndicatorsQuery;
use super::visible_records::VisibleRecords;

impl VisibleRecords<'_> {
    /// Returns all indicators of an alert, including those in its parts.
    pub(crate) fn all_indicators(&self, id: RecordId) -> anyhow::Result<Vec<Indicator>> {
        match self.views.whole_view(&*self.snapshot()?, id)? {
            Some(View::Alert(alert)) if self.shows(alert.tlp) => Ok(alert.indicators),
            _ => Ok(Vec::new()),
        }
    }

    /// Returns a page of an alert's indicators.
    pub(super) fn indicators(
        &self,
        id: RecordId,
        query: &IndicatorsQuery,
        index: &Arc<BlocklistIndex>,
    ) -> anyhow::Result<Option<IndicatorPage>> {
        let snapshot = self.snapshot()?;
        let view = self.views.user_view(&snapshot, id)?;
        let view = view.filter(|view| self.scope.shows_record(&view.summary()));
        let Some(View::Alert(alert)) = view else {
            return Ok(None);
        };

        let page = IndicatorPage {
            tlp: alert.tlp,
            items: Vec::new(),
            next: None,
            total: alert.indicators_total,
            missing: 0,
            listings: BTreeMap::new(),
        };
        let mut pager = Pager {
            query,
            bytes: 0,
            last: None,
            seen: BTreeSet::new(),
            page,
        };
        let mut is_full = pager.add(None, alert.indicators.clone());

        for part in alert.active_parts() {
            let part_key = (part.owner, part.number);
            let is_before = query
                .after
                .as_ref()
                .is_some_and(|after| Some(part_key) < after.part);

            // Parts outside this page are not read, but are still checked so that `missing` covers the whole alert.
            // Earlier parts are needed if they may contain copies of the indicators on this page.
            if is_full || (is_before && !alert.needs_recount) {
                if !is_stored(self.views, &snapshot, &part)? {
                    pager.page.missing += u64::from(part.indicators);
                }
                continue;
            }

            match read(self.views, &snapshot, &part)? {
                Some(indicators) => is_full = pager.add(Some(part_key), indicators),
                None => pager.page.missing += u64::from(part.indicators),
            }
        }

        if is_full {
            pager.page.next = pager.last;
        }

        // The reasons would explain our allowlist and our false positives.
        if !self.scope.is_constituent() {
            pager.page.listings = listings(index, self, &alert, &pager.page.items)?;
        }
        Ok(Some(pager.page))
    }
}

/// Builder for one page of indicators.
struct Pager<'q> {
    query: &'q IndicatorsQuery,
    bytes: usize,
    last: Option<IndicatorCursor>,
    /// The IDs of the indicators that have been read, including those before the cursor.
    seen: BTreeSet<String>,
    page: IndicatorPage,
}

impl Pager<'_> {
    /// Appends the indicators that follow the query's cursor. Returns `true` if the page is full and more indicators
    /// remain.
    fn add(&mut self, part: Option<(MemberCode, u16)>, indicators: Vec<Indicator>) -> bool {
        for indicator in indicators {
            let cursor = IndicatorCursor {
                part,
                iid: indicator.iid.clone(),
            };

            let is_duplicate = !self.seen.insert(indicator.iid.clone());
            if is_duplicate
                || self
                    .query
                    .after
                    .as_ref()
                    .is_some_and(|after| cursor <= *after)
            {
                continue;
            }

            if self.page.items.len() >= self.query.limit || self.bytes >= PAGE_BYTES_MAX {
                return true;
            }

            self.bytes += write_element(&indicator).len();
            self.page.items.push(indicator);
            self.last = Some(cursor);
        }

        false
    }
}

fn is_stored(views: &Views, snapshot: &Snapshot, part: &PartRef) -> anyhow::Result<bool> {
    Ok(has_position(snapshot, part.id)? && views.is_visible(snapshot, part.id)?)
}

/// Returns a part's indicators, or `None` if the part has not arrived or is corrupt and must be fetched again.
fn read(
    views: &Views,
    snapshot: &Snapshot,
    part: &PartRef,
) -> anyhow::Result<Option<Vec<Indicator>>> {
    match views.view(snapshot, part.id) {
        Ok(Some(View::Part(view))) => Ok(Some(view.indicators)),
        Ok(_) => Ok(None),
        Err(error) if error.is_io() => Err(error.into()),
        Err(error) => {
            tracing::error!(part = %part.id, error = format!("{error:#}"), "failed to read alert part");
            Ok(None)
        }
    }
}
