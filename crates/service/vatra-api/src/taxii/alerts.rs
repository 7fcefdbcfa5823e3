//! The order of the objects of one alert, and the choice of those that a page needs.

use std::collections::BTreeSet;
use std::ops::Range;

use uuid::Uuid;
use vatra_formats::export::{Publisher, stix};
use vatra_node::read::{ArchiveEntry, ExportedRecord};
use vatra_protocol::WallMs;
use vatra_schema::view::WallUs;

use super::page::{Page, RECORD_MICROS};
use super::query::ObjectPosition;
use crate::taxii_cache::SortedAlert;

/// The microseconds of the shared objects that precede indicators. Whole milliseconds are left to the dates that clients
/// choose.
const SHARED_MICROS: Range<u16> = 1..700;
/// The microseconds of indicators.
const INDICATOR_MICROS: Range<u16> = 700..950;
/// The microseconds of the objects that follow indicators.
const REPORT_MICROS: Range<u16> = 950..1_000;

/// Dates and sorts the indicators of `record`, which was loaded for `entry`.
pub(super) fn sort(
    record: ExportedRecord,
    entry: &ArchiveEntry,
    publisher: &Publisher,
) -> SortedAlert {
    let publication = record.alert(publisher);
    let indicators = publication.map(stix::Indicators::of).unwrap_or_default();
    let objects = indicators.objects();
    let last = record.dates.last().copied().unwrap_or_default();

    let mut listed_at = BTreeSet::from([last]);
    let mut order = Vec::with_capacity(objects.len());
    for (index, object) in objects.iter().enumerate() {
        let revised = record.dates.get(object.revision).copied().unwrap_or(last);
        let added = revised.max(entry.listed_from);
        listed_at.insert(added);
        order.push((indicator_date(added, object.uuid), index));
    }
    order.sort_unstable_by_key(|&(date, index)| (date, objects[index].uuid));

    SortedAlert {
        record,
        indicators,
        order,
        listed_at,
    }
}

/// Offers the objects of `alert`. Renders only those that the page can take.
pub(super) fn offer(
    page: &mut Page<'_>,
    entry: &ArchiveEntry,
    alert: &SortedAlert,
    publisher: &Publisher,
) {
    let Some(publication) = alert.record.alert(publisher) else {
        return;
    };

    // If the clock was corrected since the selection, the next request finds the alert at its new dates.
    let dates = &alert.record.dates;
    let Some(&last) = dates.last().filter(|last| **last >= entry.added) else {
        return;
    };

    let record = Some(entry.record);
    let objects = stix::AlertObjects::new(publication, &alert.indicators);
    if alert.order.is_empty() {
        let mut all = objects.shared().to_vec();
        all.extend(objects.render_others());
        page.offer_list(record, last, RECORD_MICROS, &all);
        return;
    }

    for &added in alert.listed_at.range(entry.added..) {
        page.offer_list(record, added, SHARED_MICROS, objects.shared());
    }

    // A single object must be found even if it precedes the page.
    let query = page.query;
    let mut first = 0;
    if !query.is_single_object {
        let start = query.start().date;
        first = alert.order.partition_point(|(date, _)| *date < start);
    }

    for &(date, index) in &alert.order[first..] {
        let indicator = &alert.indicators.objects()[index];
        let rank = indicator.uuid.as_u128();
        let position = ObjectPosition { date, rank };
        if page.ends_before(position) {
            return;
        }

        if query.matches_type_and_id(indicator.kind, || indicator.id()) {
            page.has_match = true;
            if page.covers(position) {
                page.offer(record, position, &objects.render(indicator));
            }
        }
    }

    let report_start = ObjectPosition::before(WallUs::new(last, REPORT_MICROS.start));
    if !page.ends_before(report_start) {
        page.offer_list(record, last, REPORT_MICROS, &objects.render_others());
    }
}

/// Derives a date from the UUID. An index would shift when another indicator moves to a later date between pages.
fn indicator_date(added: WallMs, uuid: Uuid) -> WallUs {
    let offset = uuid.as_u128() % INDICATOR_MICROS.len() as u128;
    WallUs::new(added, INDICATOR_MICROS.start + offset as u16)
}
