//! All indicators of an alert: those of its core, then those of its parts.

use vatra_api::limits::PAGE_BYTES_MAX;
use vatra_api::{IndicatorCursor, Indicators, IndicatorsQuery};
use vatra_model::part::NamedPart;
use vatra_model::schema::alert_elements::{Indicator, write_element};
use vatra_model::view::View;
use vatra_model::{MemberCode, Position, RecordId};
use vatra_projection::views::Views;
use vatra_store::Snapshot;

use super::Inner;

/// A page of an alert's indicators; `None` if the alert is not there for the caller.
pub(super) fn page(inner: &Inner, alert: RecordId, query: &IndicatorsQuery) -> anyhow::Result<Option<Indicators>> {
    let views = &inner.shared.views;
    let snapshot = views.reader.snapshot()?;
    let view = views.view(&snapshot, alert)?.filter(|view| view.summary().tlp <= query.clearance);
    let Some(View::Alert(alert)) = view else { return Ok(None) };
    let page = Indicators { total: alert.indicators_total, ..Indicators::default() };
    let mut page = Pager { query, bytes: 0, last: None, page };
    let mut is_full = page.add(None, alert.indicators.clone());
    for part in alert.named_parts() {
        let place = (part.owner, part.number);
        let is_before = query.after.as_ref().is_some_and(|after| Some(place) < after.part);
        let held = match is_full || is_before {
            true => is_held(views, &snapshot, &part)?.then(Vec::new),
            false => read(views, &snapshot, &part)?,
        };
        match held {
            Some(indicators) => is_full = is_full || page.add(Some(place), indicators),
            None => page.page.missing += u64::from(part.indicators),
        }
    }
    page.page.next = page.last.filter(|_| is_full);
    Ok(Some(page.page))
}

/// A page that is being filled.
struct Pager<'q> {
    query: &'q IndicatorsQuery,
    bytes: usize,
    last: Option<IndicatorCursor>,
    page: Indicators,
}

impl Pager<'_> {
    /// Takes what comes after the page before; whether there is more than the page holds.
    fn add(&mut self, part: Option<(MemberCode, u16)>, indicators: Vec<Indicator>) -> bool {
        for indicator in indicators {
            let place = IndicatorCursor { part, iid: indicator.iid.clone() };
            if self.query.after.as_ref().is_some_and(|after| place <= *after) {
                continue;
            }
            if self.page.items.len() >= self.query.limit || self.bytes >= PAGE_BYTES_MAX {
                return true;
            }
            self.bytes += write_element(&indicator).len();
            self.page.items.push(indicator);
            self.last = Some(place);
        }
        false
    }
}

fn is_held(views: &Views, snapshot: &Snapshot, part: &NamedPart) -> anyhow::Result<bool> {
    let is_told = snapshot.id(part.id)?.is_some_and(|id| id.created > Position(0));
    Ok(is_told && views.is_shown(snapshot, part.id)?)
}

/// What a part holds; `None` if it has not arrived, or cannot be read until it is fetched again.
fn read(views: &Views, snapshot: &Snapshot, part: &NamedPart) -> anyhow::Result<Option<Vec<Indicator>>> {
    match views.view(snapshot, part.id) {
        Ok(Some(View::Part(view))) => Ok(Some(view.indicators)),
        Ok(_) => Ok(None),
        Err(error) if error.is_of_the_disk() => Err(error.into()),
        Err(error) => {
            tracing::error!(part = %part.id, error = format!("{error:#}"), "a part of an alert cannot be read");
            Ok(None)
        }
    }
}
