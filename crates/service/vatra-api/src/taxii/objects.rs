//! Pagination of TAXII collections.
//!
//! The objects of a record are listed at the date of its last change on this node, and the microseconds of `date_added`
//! order them. Each indicator of an alert stays at the date of the last revision that changed it. Objects shared between
//! records appear before the first object that references them.
//!
//! An object may move to a later position, but never to an earlier one, where a client's cursor may have passed.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use axum::response::Response;
use uuid::Uuid;
use vatra_api_types::Problem;
use vatra_formats::export::{Publisher, stix};
use vatra_node::read::{Archive, ArchiveEntry, ArchiveQuery, Dating, Export, ExportedRecord};
use vatra_protocol::{Audience, RecordId, WallMs};
use vatra_schema::RecordKind;
use vatra_schema::enums::Tlp;
use vatra_schema::keyword::Keyword;
use vatra_schema::view::WallUs;

use super::page::{Page, Resource};
use super::query::{ObjectPosition, Query};

/// Number of archive entries selected per batch.
const SELECT_BATCH_RECORDS: usize = 1_024;

/// The microseconds of the objects of a record without indicators.
const RECORD_MICROS: Range<u16> = 700..1_000;
/// The microseconds of the shared objects that precede indicators.
const SHARED_MICROS: Range<u16> = 0..700;
/// The microseconds of indicators.
const INDICATOR_MICROS: Range<u16> = 700..950;
/// The microseconds of the objects that follow indicators.
const REPORT_MICROS: Range<u16> = 950..1_000;

/// The `date_added` of shared objects when they are requested by id: 2026-01-01.
const SHARED_ADDED: WallMs = WallMs(1_767_225_600_000);

/// The kind of objects in a collection.
pub(super) enum CollectionKind {
    /// All alerts, or only the alerts addressed to exactly this audience.
    Alerts(Option<Audience>),
    Responses,
    Sightings,
    Roster,
}

impl CollectionKind {
    /// Returns the keyword without which an alert has no object in the collection.
    fn keyword(&self) -> Option<Keyword> {
        match self {
            CollectionKind::Alerts(audience) => audience.clone().map(Keyword::Audience),
            CollectionKind::Sightings => Some(Keyword::Sighted),
            CollectionKind::Responses | CollectionKind::Roster => None,
        }
    }

    fn may_contain(&self, entry: &ArchiveEntry) -> bool {
        match self {
            CollectionKind::Alerts(Some(_)) => entry.summary.is_sealed,
            CollectionKind::Responses | CollectionKind::Sightings => {
                entry.summary.contents.has_responses
            }
            _ => true,
        }
    }

    /// Returns whether the collection, or only the record `of`, may have an object of one of the requested types.
    fn may_have_type(&self, query: &Query, of: Option<&ArchiveEntry>) -> bool {
        // An edited record may have withdrawn objects of any type.
        let contents = of
            .filter(|entry| !entry.is_edited)
            .map(|entry| entry.summary.contents);
        let may_have = |wanted: &String| match self {
            CollectionKind::Alerts(_) => stix::may_contain_type(wanted, contents),
            CollectionKind::Responses => stix::RESPONSE_TYPES.contains(&&**wanted),
            CollectionKind::Sightings => stix::SIGHTING_TYPES.contains(&&**wanted),
            CollectionKind::Roster => stix::CONTACT_TYPES.contains(&&**wanted),
        };
        query
            .types
            .as_ref()
            .is_none_or(|types| types.iter().any(may_have))
    }

    /// Offers the objects that `record` has in this collection to `page`.
    fn offer(
        &self,
        page: &mut Page<'_>,
        entry: &ArchiveEntry,
        record: &ExportedRecord,
        publisher: &Publisher,
    ) {
        let alert = record.alert(publisher);
        let objects = match self {
            CollectionKind::Alerts(Some(only))
                if record
                    .view
                    .audience()
                    .is_some_and(|audience| audience != only) =>
            {
                None
            }
            CollectionKind::Alerts(_) => {
                if let Some(alert) = alert {
                    offer_alert(page, entry, &record.dates, stix::AlertObjects::of(alert));
                }
                return;
            }
            CollectionKind::Responses => alert.map(stix::responses),
            CollectionKind::Sightings => alert.map(stix::sightings),
            CollectionKind::Roster => {
                let contact = record.view.as_contact();
                contact.map(|contact| stix::contact(contact, &record.history, publisher))
            }
        };

        let objects = objects.unwrap_or_default();
        offer_list(
            page,
            Some(entry.record),
            entry.added,
            RECORD_MICROS,
            &objects,
        );
    }
}

/// The records through which a client pages. The tests of paging provide their own.
pub(super) trait RecordPages {
    /// See [`Archive::select`].
    fn select(&self, query: &ArchiveQuery<'_>) -> Vec<ArchiveEntry>;

    /// Like [`Export::include`], but audits nothing.
    fn load(
        &mut self,
        entry: &ArchiveEntry,
        render: impl FnOnce(&ExportedRecord),
    ) -> Result<(), Problem>;

    /// Notes that the page has an object of `record`.
    fn audit(&mut self, record: RecordId, label: Tlp);
}

impl RecordPages for Export<'_> {
    fn select(&self, query: &ArchiveQuery<'_>) -> Vec<ArchiveEntry> {
        self.archive().select(query)
    }

    fn load(
        &mut self,
        entry: &ArchiveEntry,
        render: impl FnOnce(&ExportedRecord),
    ) -> Result<(), Problem> {
        Ok(self.include(entry, |record| {
            render(record);
            false
        })?)
    }

    fn audit(&mut self, record: RecordId, label: Tlp) {
        self.include_cached(record, label);
    }
}

/// A record whose objects have been offered to the page.
struct Offered {
    /// The date of its last objects.
    until: WallMs,
    label: Tlp,
}

/// Reads one page of a collection. Blocks on the disk.
pub(super) fn read_page(
    mut archive: Archive,
    contents: &CollectionKind,
    mut query: Query,
    resource: Resource,
) -> Result<Response, Problem> {
    let action = match resource {
        Resource::Envelope => "readTaxiiObjects",
        Resource::Manifest => "readTaxiiManifest",
        Resource::Versions => "readTaxiiVersions",
    };

    if let Some(keyword) = contents.keyword() {
        archive = archive.narrowed_to(keyword);
    }

    query.replace_invalid_cursors(&archive);
    archive.export(action, |export| {
        page(export, &archive.publisher(), contents, &query, resource)
    })
}

pub(super) fn page(
    records: &mut impl RecordPages,
    publisher: &Publisher,
    contents: &CollectionKind,
    query: &Query,
    resource: Resource,
) -> Result<Response, Problem> {
    let mut page = Page::new(query, resource);
    if query.ids.is_some() {
        let shared = stix::all_shared(publisher);
        offer_list(&mut page, None, SHARED_ADDED, RECORD_MICROS, &shared);
    }
    if contents.may_have_type(query, None) && (query.wants_stix_2_1 || query.is_single_object) {
        let offered = fill(&mut page, records, publisher, contents)?;
        for record in page.records() {
            records.audit(record, offered[&record].label);
        }
    }

    if query.is_single_object && !page.has_match {
        return Err(Problem::not_found("object not found in this collection"));
    }
    Ok(page.into_response())
}

/// Selects the next batch of records that are listed at `from` or later and may have a requested object.
fn select_batch(
    records: &impl RecordPages,
    contents: &CollectionKind,
    query: &Query,
    from: WallMs,
) -> Vec<ArchiveEntry> {
    let uuids: Option<Vec<Uuid>> = query.ids.as_ref().map(|ids| {
        ids.iter()
            .filter_map(|id| id.split_once("--")?.1.parse().ok())
            .collect()
    });
    let predicate = |entry: &ArchiveEntry| {
        entry.added >= from
            && contents.may_contain(entry)
            && uuids
                .as_ref()
                .is_none_or(|uuids| uuids.iter().any(|uuid| entry.may_contain(uuid)))
            && contents.may_have_type(query, Some(entry))
    };

    let (kind, filter) = match contents {
        CollectionKind::Roster => (RecordKind::Contact, None),
        _ => (RecordKind::Alert, query.filter.as_ref()),
    };
    let dating = match contents {
        CollectionKind::Alerts(_) => Dating::EveryRevision,
        _ => Dating::LastChange,
    };

    records.select(&ArchiveQuery {
        kind,
        filter,
        dating,
        predicate: &predicate,
        newest_first: false,
        limit: SELECT_BATCH_RECORDS,
    })
}

/// Offers records until the page is full or the collection ends, and returns them.
fn fill(
    page: &mut Page<'_>,
    records: &mut impl RecordPages,
    publisher: &Publisher,
    contents: &CollectionKind,
) -> Result<BTreeMap<RecordId, Offered>, Problem> {
    let query = page.query;
    let mut offered = BTreeMap::<RecordId, Offered>::new();
    let mut from = if query.is_single_object {
        WallMs(0)
    } else {
        query.start().date.to_ms()
    };

    loop {
        let entries = select_batch(records, contents, query, from);
        for entry in &entries {
            if page.ends_before(start_of(entry.added)) {
                return Ok(offered);
            }
            from = entry.added.plus(1);

            match offered.get(&entry.record) {
                Some(earlier) if entry.added <= earlier.until => continue,
                // The record has changed while the page was being built, and the page has its earlier version.
                Some(_) if page.records().contains(&entry.record) => {
                    page.end_at(start_of(entry.added));
                    return Ok(offered);
                }
                _ => {}
            }

            records.load(entry, |record| {
                contents.offer(page, entry, record, publisher);

                let revised = record.dates.last().copied().unwrap_or_default();
                let until = revised.max(entry.added);
                let label = record.label;
                offered.insert(entry.record, Offered { until, label });
            })?;
        }

        if entries.len() < SELECT_BATCH_RECORDS {
            break;
        }
    }

    // A date that is newer than the selection must not move the client's cursor past records that it has not seen.
    page.truncate(start_of(from.max(SHARED_ADDED.plus(1))));
    Ok(offered)
}

/// Offers the objects of an alert whose revisions are listed at `dates`. Renders only those that the page can take.
fn offer_alert(
    page: &mut Page<'_>,
    entry: &ArchiveEntry,
    dates: &[WallMs],
    objects: stix::AlertObjects<'_>,
) {
    // If the clock was corrected since the selection, the next request finds the alert at its new dates.
    let Some(&last) = dates.last().filter(|last| **last >= entry.added) else {
        return;
    };
    let record = Some(entry.record);

    if objects.indicators().is_empty() {
        let mut all = objects.shared().to_vec();
        all.extend(objects.render_others());
        offer_list(page, record, last, RECORD_MICROS, &all);
        return;
    }

    let mut listed_at = BTreeSet::from([last]);
    let mut wanted = Vec::new();
    for indicator in objects.indicators() {
        let revised = dates.get(indicator.revision).copied().unwrap_or(last);
        let added = revised.max(entry.listed_from);
        listed_at.insert(added);

        if page
            .query
            .matches_type_and_id(indicator.kind, || indicator.id())
        {
            page.has_match = true;
            wanted.push((indicator_position(added, indicator.uuid), indicator));
        }
    }

    for &added in listed_at.range(entry.added..) {
        offer_list(page, record, added, SHARED_MICROS, objects.shared());
    }

    wanted.retain(|(position, _)| page.covers(*position));
    wanted.sort_unstable_by_key(|(position, _)| *position);
    for (position, indicator) in wanted {
        if page.ends_before(position) {
            return;
        }
        page.offer(record, position, &objects.render(indicator));
    }

    if !page.ends_before(ObjectPosition::before(WallUs::new(
        last,
        REPORT_MICROS.start,
    ))) {
        offer_list(page, record, last, REPORT_MICROS, &objects.render_others());
    }
}

/// Offers `objects` in their order. If there are more objects than `micros`, several share each microsecond.
fn offer_list(
    page: &mut Page<'_>,
    record: Option<RecordId>,
    added: WallMs,
    micros: Range<u16>,
    objects: &[stix::Object],
) {
    for (index, object) in objects.iter().enumerate() {
        let offset = index * micros.len() / objects.len().max(micros.len());
        let position = ObjectPosition {
            date: WallUs::new(added, micros.start + offset as u16),
            rank: index as u128 + 1,
        };
        page.offer(record, position, object);
    }
}

/// Derives a position from the UUID. An index would shift when another indicator moves to a later date between pages.
fn indicator_position(added: WallMs, uuid: Uuid) -> ObjectPosition {
    let rank = uuid.as_u128();
    let offset = rank % INDICATOR_MICROS.len() as u128;
    ObjectPosition {
        date: WallUs::new(added, INDICATOR_MICROS.start + offset as u16),
        rank,
    }
}

fn start_of(added: WallMs) -> ObjectPosition {
    ObjectPosition::before(WallUs::new(added, 0))
}
