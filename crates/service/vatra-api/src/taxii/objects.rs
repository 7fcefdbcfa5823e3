//! Pagination of TAXII collections.
//!
//! The objects of a record are listed at the date of its last change on this node, and the microseconds of `date_added`
//! number them. The indicators of an alert stay at the date of the last revision that changed one of them. Objects
//! shared between records appear before the first object that references them.

use std::collections::{BTreeMap, BTreeSet};

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde_json::json;
use uuid::Uuid;
use vatra_api_types::Problem;
use vatra_formats::export::{Publisher, stix};
use vatra_node::read::{Archive, ArchiveEntry, ArchiveQuery, Dating, Export, ExportedRecord};
use vatra_protocol::{Audience, Position, RecordId, WallMs};
use vatra_schema::RecordKind;
use vatra_schema::keyword::Keyword;
use vatra_schema::view::WallUs;

use super::query::{ObjectPosition, Query, version_of};
use super::{STIX, taxii_response};

/// Number of archive entries selected per batch.
const SELECT_BATCH_RECORDS: usize = 1_024;

/// Size at which a page ends, in bytes. The page's last object may take it past this size.
const PAGE_BYTES_MAX: usize = 4 << 20;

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

    /// Returns the dates at which the indicators of a record are listed, and its other objects.
    fn dates(
        &self,
        entry: &ArchiveEntry,
        record: &ExportedRecord,
        publisher: &Publisher,
    ) -> [WallMs; 2] {
        let (CollectionKind::Alerts(_), Some(alert)) = (self, record.alert(publisher)) else {
            return [entry.added; 2];
        };

        let last = record.dates.last().copied().unwrap_or(entry.added);
        let indicators = record
            .dates
            .get(stix::indicators_revision(alert))
            .copied()
            .unwrap_or(last);
        [indicators.max(entry.listed_from), last]
    }

    fn objects(&self, record: &ExportedRecord, publisher: &Publisher) -> Option<Vec<stix::Object>> {
        let alert = record.alert(publisher);
        match self {
            CollectionKind::Alerts(Some(only))
                if record
                    .view
                    .audience()
                    .is_some_and(|audience| audience != only) =>
            {
                None
            }
            CollectionKind::Alerts(_) => alert.map(stix::alert),
            CollectionKind::Responses => alert.map(stix::responses),
            CollectionKind::Sightings => alert.map(stix::sightings),
            CollectionKind::Roster => Some(stix::contact(
                record.view.as_contact()?,
                &record.history,
                publisher,
            )),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Resource {
    Envelope,
    Manifest,
    Versions,
}

/// An object with its index in its record, and the microseconds of its `date_added`.
struct Placed<'o> {
    index: usize,
    micros: u64,
    object: &'o stix::Object,
}

/// Selects the indicators of a record, its other objects or both, together with the shared objects that lead the list.
///
/// The places of the indicators do not depend on the other objects, which can change while a client pages through them.
fn place(objects: &[stix::Object], [has_indicators, has_others]: [bool; 2]) -> Vec<Placed<'_>> {
    const INDICATOR_MICROS: usize = 700;

    let shared = objects
        .iter()
        .take_while(|object| object.get("object_marking_refs").is_none())
        .count();
    let split = objects
        .iter()
        .rposition(|object| stix::is_indicator_or_observable(object))
        .map_or(0, |last| last + 1);

    // If there are more objects than microseconds, several share each.
    let spread = |index: usize, count: usize, micros: usize| index * micros / count.max(micros);
    let selected = objects.iter().enumerate().filter(|(index, _)| {
        if *index < split {
            has_indicators || (has_others && *index < shared)
        } else {
            has_others
        }
    });
    let placed = selected.map(|(index, object)| {
        let micros = match index.checked_sub(split) {
            None => spread(index, split, INDICATOR_MICROS),
            Some(index) => {
                INDICATOR_MICROS + spread(index, objects.len() - split, 1_000 - INDICATOR_MICROS)
            }
        };
        Placed {
            index,
            micros: micros as u64,
            object,
        }
    });
    placed.collect()
}

struct Page<'q> {
    query: &'q Query,
    resource: Resource,
    items: Vec<(ObjectPosition, WallUs, String)>,
    ids: BTreeSet<String>,
    bytes: usize,
    has_more: bool,
    /// Whether any version of a requested object exists.
    has_match: bool,
    /// The dates of the records that are listed again later, so that their other revisions need not be read.
    known_dates: BTreeMap<(RecordId, Position), [WallMs; 2]>,
}

/// The records through which a client pages. The tests of paging provide their own.
pub(super) trait RecordPages {
    /// See [`Archive::select`].
    fn select(&self, query: &ArchiveQuery<'_>) -> Vec<ArchiveEntry>;

    /// See [`Export::include`].
    fn include(
        &mut self,
        entry: &ArchiveEntry,
        render: impl FnOnce(&ExportedRecord) -> bool,
    ) -> Result<(), Problem>;
}

impl RecordPages for Export<'_> {
    fn select(&self, query: &ArchiveQuery<'_>) -> Vec<ArchiveEntry> {
        self.archive().select(query)
    }

    fn include(
        &mut self,
        entry: &ArchiveEntry,
        render: impl FnOnce(&ExportedRecord) -> bool,
    ) -> Result<(), Problem> {
        Ok(Export::include(self, entry, render)?)
    }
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
    let mut page = Page {
        query,
        resource,
        items: Vec::new(),
        ids: BTreeSet::new(),
        bytes: 0,
        has_more: false,
        has_match: false,
        known_dates: BTreeMap::new(),
    };

    if query.ids.is_some() {
        page.add(
            SHARED_ADDED,
            &place(&stix::all_shared(publisher), [true; 2]),
        );
    }
    if contents.may_have_type(query, None) && (query.wants_stix_2_1 || query.is_single_object) {
        page.fill(records, publisher, contents)?;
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

impl Page<'_> {
    /// Adds records until the page is full or the collection ends.
    fn fill(
        &mut self,
        records: &mut impl RecordPages,
        publisher: &Publisher,
        contents: &CollectionKind,
    ) -> Result<(), Problem> {
        let query = self.query;
        let mut from = if query.is_single_object {
            WallMs(0)
        } else {
            query.after.0.max(query.added_after.to_ms())
        };

        while !self.has_more {
            let entries = select_batch(records, contents, query, from);
            for entry in &entries {
                if self.has_more {
                    break;
                }

                let dates = self.known_dates.get(&(entry.record, entry.revision));
                if dates.is_none_or(|dates| dates.contains(&entry.added)) {
                    records.include(entry, |record| {
                        self.add_record(contents, publisher, entry, record)
                    })?;
                }
            }

            let Some(last) = entries.get(SELECT_BATCH_RECORDS - 1) else {
                break;
            };
            from = last.added.plus(1);
        }

        Ok(())
    }

    /// Adds the objects of `record` that are listed at the date of `entry`. Returns whether one of them is on the page.
    fn add_record(
        &mut self,
        contents: &CollectionKind,
        publisher: &Publisher,
        entry: &ArchiveEntry,
        record: &ExportedRecord,
    ) -> bool {
        let dates = contents.dates(entry, record, publisher);
        if dates[1] > entry.added {
            self.known_dates
                .insert((entry.record, entry.revision), dates);
        }
        if !dates.contains(&entry.added) {
            return false;
        }

        let Some(objects) = contents.objects(record, publisher) else {
            return false;
        };
        let objects = place(&objects, dates.map(|date| date == entry.added));

        // If the record changed while the page was being built, the page already has its earlier version. End the page
        // here.
        self.has_more = objects.iter().any(|Placed { object, .. }| {
            object.get("object_marking_refs").is_some()
                && object["id"]
                    .as_str()
                    .is_some_and(|id| self.ids.contains(id))
        });
        if self.has_more {
            return false;
        }

        self.add(entry.added, &objects);
        self.items
            .last()
            .is_some_and(|((added, _), ..)| *added == entry.added)
    }
    fn add(&mut self, added: WallMs, objects: &[Placed<'_>]) {
        for &Placed {
            index,
            micros,
            object,
        } in objects
            .iter()
            .filter(|it| self.query.matches_id_and_type(it.object))
        {
            self.has_match = true;
            let date = WallUs(WallUs::new(added, 0).0 + micros);
            let is_wanted = (added, index) > self.query.after
                && date > self.query.added_after
                && self.query.matches_version(object);
            if !is_wanted
                || !self
                    .ids
                    .insert(object["id"].as_str().unwrap_or_default().to_owned())
            {
                continue;
            }

            if self.items.len() == self.query.limit || self.bytes >= PAGE_BYTES_MAX {
                // Keep objects with the same `date_added` on one page. A client that pages by `added_after` would
                // otherwise skip some.
                if let whole @ 1.. = self
                    .items
                    .partition_point(|(_, earlier, _)| *earlier < date)
                {
                    self.items.truncate(whole);
                }
                self.has_more = true;
                return;
            }

            let text = match self.resource {
                Resource::Envelope => serde_json::to_string(object).unwrap_or_default(),
                Resource::Manifest => {
                    json!({"id": object["id"], "date_added": date, "version": version_of(object), "media_type": STIX})
                        .to_string()
                }
                Resource::Versions => json!(version_of(object)).to_string(),
            };
            self.bytes += text.len();
            self.items.push(((added, index), date, text));
        }
    }

    fn into_response(self) -> Response {
        let (Some((_, first, _)), Some((position, last, _))) =
            (self.items.first(), self.items.last())
        else {
            return taxii_response(StatusCode::OK, "{}".to_owned());
        };

        let more = if self.has_more {
            format!("true,\"next\":\"{}\"", self.query.next_cursor(*position))
        } else {
            "false".to_owned()
        };

        let field = if self.resource == Resource::Versions {
            "versions"
        } else {
            "objects"
        };

        let items = Vec::from_iter(self.items.iter().map(|(.., text)| text.as_str())).join(",");
        let dates = [
            ("x-taxii-date-added-first", first.to_string()),
            ("x-taxii-date-added-last", last.to_string()),
        ];
        (
            dates,
            taxii_response(
                StatusCode::OK,
                format!("{{\"more\":{more},\"{field}\":[{items}]}}"),
            ),
        )
            .into_response()
    }
}
