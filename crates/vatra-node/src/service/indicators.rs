//! Paging through an alert's indicators: first those of the core section, then those of each part.

use std::collections::BTreeSet;

use vatra_api::IndicatorsQuery;
use vatra_api_types::limits::PAGE_BYTES_MAX;
use vatra_api_types::{IndicatorCursor, IndicatorPage};
use vatra_model::part::PartRef;
use vatra_model::schema::alert_elements::{Indicator, write_element};
use vatra_model::view::View;
use vatra_model::{MemberCode, Position, RecordId};
use vatra_projection::views::Views;
use vatra_store::Snapshot;

use super::Inner;

/// Returns a page of an alert's indicators, or `None` if the alert does not exist, is withheld by a quarantine or is
/// above the client's clearance.
pub(super) fn page(
    inner: &Inner,
    alert: RecordId,
    query: &IndicatorsQuery,
) -> anyhow::Result<Option<IndicatorPage>> {
    let views = &inner.shared.views;
    let snapshot = views.reader.snapshot()?;
    if inner
        .shared
        .origin_filter
        .rule_for(views, &snapshot, alert, Position(0))?
        .is_some()
    {
        return Ok(None);
    }
    let view = views
        .user_view(&snapshot, alert)?
        .filter(|view| view.summary().tlp <= query.clearance);
    let Some(View::Alert(alert)) = view else {
        return Ok(None);
    };
    let page = IndicatorPage {
        tlp: alert.tlp,
        items: Vec::new(),
        next: None,
        total: alert.indicators_total,
        missing: 0,
    };
    let mut page = Pager {
        query,
        bytes: 0,
        last: None,
        seen: BTreeSet::new(),
        page,
    };
    let mut is_full = page.add(None, alert.indicators.clone());
    for part in alert.active_parts() {
        let part_key = (part.owner, part.number);
        let is_before = query
            .after
            .as_ref()
            .is_some_and(|after| Some(part_key) < after.part);
        // Parts outside this page are not read, but are still checked so that `missing` covers the whole alert.
        // Earlier parts are needed if they may contain copies of the indicators on this page.
        let stored = match is_full || (is_before && !alert.needs_recount) {
            true => is_stored(views, &snapshot, &part)?.then(Vec::new),
            false => read(views, &snapshot, &part)?,
        };
        match stored {
            Some(indicators) => is_full = is_full || page.add(Some(part_key), indicators),
            None => page.page.missing += u64::from(part.indicators),
        }
    }
    page.page.next = page.last.filter(|_| is_full);
    Ok(Some(page.page))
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
    let has_position = snapshot
        .id(part.id)?
        .is_some_and(|id| id.created > Position(0));
    Ok(has_position && views.is_visible(snapshot, part.id)?)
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
