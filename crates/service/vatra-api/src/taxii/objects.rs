//! Pagination of TAXII collections.
//!
//! The objects of a record are listed at the date of its last change on this node, and the microseconds of `date_added`
//! order them. Each indicator of an alert stays at the date of the last revision that changed it. Objects shared between
//! records appear before the first object that references them.
//!
//! An object may move to a later position, but never to an earlier one, where a client's cursor may have passed.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::response::Response;
use uuid::Uuid;
use vatra_api_types::Problem;
use vatra_formats::export::{Publisher, stix};
use vatra_node::read::{
    Archive, ArchiveEntry, ArchiveQuery, Dating, Export, ExportKey, ExportedRecord,
};
use vatra_protocol::{Audience, RecordId, WallMs};
use vatra_schema::RecordKind;
use vatra_schema::enums::Tlp;
use vatra_schema::keyword::Keyword;
use vatra_schema::view::WallUs;

use super::alerts;
use super::page::{Page, RECORD_MICROS, Resource};
use super::query::{ObjectPosition, Query};
use crate::taxii_cache::AlertCache;

/// Number of archive entries selected per batch.
const SELECT_BATCH_RECORDS: usize = 1_024;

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

    /// Offers the objects that the record of `entry` has in this collection to `page`, unless it cannot be loaded.
    fn offer(
        &self,
        page: &mut Page<'_>,
        records: &impl RecordPages,
        entry: &ArchiveEntry,
        publisher: &Publisher,
    ) -> Result<Option<Offered>, Problem> {
        let render: fn(&ExportedRecord, &Publisher) -> Option<Vec<stix::Object>> = match self {
            CollectionKind::Alerts(only) => {
                return offer_alert(page, records, entry, publisher, only.as_ref());
            }
            CollectionKind::Responses => |it, publisher| it.alert(publisher).map(stix::responses),
            CollectionKind::Sightings => |it, publisher| it.alert(publisher).map(stix::sightings),
            CollectionKind::Roster => |it, publisher| {
                let contact = it.view.as_contact()?;
                Some(stix::contact(contact, &it.history, publisher))
            },
        };

        let Some(record) = records.load(entry)? else {
            return Ok(None);
        };
        let objects = render(&record, publisher).unwrap_or_default();
        page.offer_list(Some(entry.record), entry.added, RECORD_MICROS, &objects);
        Ok(Some(Offered::new(entry, &record)))
    }
}

/// The records through which a client pages. The tests of paging provide their own.
pub(super) trait RecordPages {
    /// See [`Archive::select`].
    fn select(&self, query: &ArchiveQuery<'_>) -> Vec<ArchiveEntry>;

    /// See [`Export::load`].
    fn load(&self, entry: &ArchiveEntry) -> Result<Option<ExportedRecord>, Problem>;

    /// Returns the cache of alerts and the key of `entry` in it, if its record can be cached.
    fn cache_slot(&self, entry: &ArchiveEntry) -> Option<(&AlertCache, ExportKey)>;

    /// Notes that the page has an object of `record`.
    fn audit(&mut self, record: RecordId, label: Tlp);
}

/// The records of the node, during one request.
struct NodeRecords<'a, 'e> {
    export: &'a mut Export<'e>,
    cache: &'a AlertCache,
}

impl RecordPages for NodeRecords<'_, '_> {
    fn select(&self, query: &ArchiveQuery<'_>) -> Vec<ArchiveEntry> {
        self.export.archive().select(query)
    }

    fn load(&self, entry: &ArchiveEntry) -> Result<Option<ExportedRecord>, Problem> {
        Ok(self.export.load(entry)?)
    }

    fn cache_slot(&self, entry: &ArchiveEntry) -> Option<(&AlertCache, ExportKey)> {
        Some((self.cache, self.export.key(entry)?))
    }

    fn audit(&mut self, record: RecordId, label: Tlp) {
        self.export.include_cached(record, label);
    }
}

/// A record whose objects have been offered to the page.
struct Offered {
    /// The date of its last objects.
    until: WallMs,
    label: Tlp,
}

impl Offered {
    fn new(entry: &ArchiveEntry, record: &ExportedRecord) -> Offered {
        let revised = record.dates.last().copied().unwrap_or_default();
        Offered {
            until: revised.max(entry.added),
            label: record.label,
        }
    }
}

/// Reads one page of a collection. Blocks on the disk.
pub(super) fn read_page(
    mut archive: Archive,
    cache: &AlertCache,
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
        let mut records = NodeRecords { export, cache };
        page(
            &mut records,
            &archive.publisher(),
            contents,
            &query,
            resource,
        )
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
        page.offer_list(None, SHARED_ADDED, RECORD_MICROS, &shared);
    }
    if contents.may_have_type(query, None) && (query.wants_stix_2_1 || query.is_single_object) {
        let offered = fill(&mut page, &*records, publisher, contents)?;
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
    records: &impl RecordPages,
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

            if let Some(record) = contents.offer(page, records, entry, publisher)? {
                offered.insert(entry.record, record);
            }
        }

        if entries.len() < SELECT_BATCH_RECORDS {
            break;
        }
    }

    // A date that is newer than the selection must not move the client's cursor past records that it has not seen.
    page.truncate(start_of(from.max(SHARED_ADDED.plus(1))));
    Ok(offered)
}

/// Offers the objects of the alert of `entry`, unless its audience differs from `only`. Keeps the alert in the cache if the
/// next page needs it.
fn offer_alert(
    page: &mut Page<'_>,
    records: &impl RecordPages,
    entry: &ArchiveEntry,
    publisher: &Publisher,
    only: Option<&Audience>,
) -> Result<Option<Offered>, Problem> {
    let slot = records.cache_slot(entry);
    let cached = slot.and_then(|(cache, key)| cache.get(&key));
    let is_cached = cached.is_some();

    let alert = match cached {
        Some(alert) => alert,
        None => match records.load(entry)? {
            Some(record) => Arc::new(alerts::sort(record, entry, publisher)),
            None => return Ok(None),
        },
    };

    let offered = Offered::new(entry, &alert.record);
    if let (Some(only), Some(audience)) = (only, alert.record.view.audience())
        && audience != only
    {
        return Ok(Some(offered));
    }

    alerts::offer(page, entry, &alert, publisher);

    let is_continued = page.ends_before(start_of(offered.until.plus(1)));
    if let Some((cache, key)) = slot
        && is_continued
        && !is_cached
    {
        cache.insert(key, alert);
    }
    Ok(Some(offered))
}

fn start_of(added: WallMs) -> ObjectPosition {
    ObjectPosition::before(WallUs::new(added, 0))
}
