//! Pages of a collection. The objects of a record stand together, at the time of its last change here; the microseconds of
//! their `date_added` number them. What they share with other records is on each page before its first user.

use std::collections::BTreeSet;

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde_json::json;
use uuid::Uuid;
use vatra_formats::export::{Publisher, stix};
use vatra_model::schema::enums::Tlp;
use vatra_model::view::WallUs;
use vatra_model::{Audience, RecordKind, WallMs};

use super::query::{Place, Query, version_of};
use super::{STIX, answer};
use crate::Problem;
use crate::archive::{Archive, Listed, Published, Selection};

/// Records that are chosen at a time.
const RECORDS_AT_ONCE: usize = 1_024;
/// Bytes of a page, one object more or less.
const PAGE_BYTES_MAX: usize = 4 << 20;
/// When shared objects count as added where they are asked for by id: 2026-01-01.
const SHARED_ADDED: WallMs = WallMs(1_767_225_600_000);

/// What a collection holds.
pub(super) enum Contents {
    /// All, or those for just this audience.
    Alerts(Option<Audience>),
    Responses,
    Sightings,
    Roster,
}

impl Contents {
    fn may_hold(&self, listed: &Listed) -> bool {
        match self {
            Contents::Alerts(Some(_)) => listed.summary.is_sealed,
            Contents::Responses | Contents::Sightings => listed.is_edited,
            _ => true,
        }
    }

    fn objects(&self, published: &Published, publisher: &Publisher) -> Option<Vec<stix::Object>> {
        let alert = published.alert(publisher);
        match self {
            Contents::Alerts(Some(only)) if published.view.audience().is_some_and(|audience| audience != only) => None,
            Contents::Alerts(_) => alert.map(stix::alert),
            Contents::Responses => alert.map(stix::responses),
            Contents::Sightings => alert.map(stix::sightings),
            Contents::Roster => Some(stix::contact(published.view.as_contact()?, &published.history, publisher)),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Resource {
    Envelope,
    Manifest,
    Versions,
}

struct Page<'q> {
    query: &'q Query,
    resource: Resource,
    items: Vec<(Place, WallUs, String)>,
    ids: BTreeSet<String>,
    bytes: usize,
    has_more: bool,
    /// Some object has the id that was asked for, in whatever version.
    is_known: bool,
}

impl Page<'_> {
    fn add(&mut self, added: WallMs, objects: &[stix::Object]) {
        // Of a very large alert several objects share a microsecond.
        let share = objects.len().div_ceil(1_000);
        for (index, object) in objects.iter().enumerate().filter(|(_, object)| self.query.names(object)) {
            self.is_known = true;
            let date = WallUs(WallUs::new(added, 0).0 + (index / share) as u64);
            let is_due =
                (added, index) > self.query.after && date > self.query.added_after && self.query.wants_version(object);
            if !is_due || !self.ids.insert(object["id"].as_str().unwrap_or_default().to_owned()) {
                continue;
            }
            if self.items.len() == self.query.limit || self.bytes >= PAGE_BYTES_MAX {
                // Those stay on one page, or a client that goes on by `added_after` would miss some.
                if let whole @ 1.. = self.items.partition_point(|(_, earlier, _)| *earlier < date) {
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
        let (Some((_, first, _)), Some((place, last, _))) = (self.items.first(), self.items.last()) else {
            return answer(StatusCode::OK, "{}".to_owned());
        };
        let more =
            if self.has_more { format!("true,\"next\":\"{}\"", self.query.next(*place)) } else { "false".to_owned() };
        let field = if self.resource == Resource::Versions { "versions" } else { "objects" };
        let items = Vec::from_iter(self.items.iter().map(|(.., text)| text.as_str())).join(",");
        let dates = [("x-taxii-date-added-first", first.to_string()), ("x-taxii-date-added-last", last.to_string())];
        (dates, answer(StatusCode::OK, format!("{{\"more\":{more},\"{field}\":[{items}]}}"))).into_response()
    }
}

pub(super) fn page(
    archive: &dyn Archive,
    contents: &Contents,
    of_exercises: bool,
    clearance: Tlp,
    query: &Query,
    resource: Resource,
) -> Result<Response, Problem> {
    let publisher = archive.publisher();
    let mut page =
        Page { query, resource, items: Vec::new(), ids: BTreeSet::new(), bytes: 0, has_more: false, is_known: false };
    let uuids: Option<Vec<Uuid>> =
        query.ids.as_ref().map(|ids| ids.iter().filter_map(|id| id.split_once("--")?.1.parse().ok()).collect());
    if uuids.is_some() {
        page.add(SHARED_ADDED, &stix::all_shared(&publisher));
    }
    let kind = if matches!(contents, Contents::Roster) { RecordKind::Contact } else { RecordKind::Alert };
    let mut from = if query.is_of_one { WallMs(0) } else { query.after.0.max(query.added_after.to_ms()) };
    while !page.has_more {
        let is_named =
            |listed: &Listed| uuids.as_ref().is_none_or(|uuids| uuids.iter().any(|uuid| listed.may_have(uuid)));
        let fits = |listed: &Listed| listed.added >= from && contents.may_hold(listed) && is_named(listed);
        let records = archive.select(&Selection {
            kind,
            of_exercises,
            clearance,
            fits: &fits,
            newest_first: false,
            limit: RECORDS_AT_ONCE,
        });
        for listed in &records {
            if page.has_more {
                break;
            }
            let objects =
                archive.read(listed, clearance)?.and_then(|published| contents.objects(&published, &publisher));
            let Some(objects) = objects else { continue };
            // It has changed while the page was filled, and the page has its earlier version.
            page.has_more = objects.iter().any(|object| {
                object.get("object_marking_refs").is_some()
                    && object["id"].as_str().is_some_and(|id| page.ids.contains(id))
            });
            if !page.has_more {
                page.add(listed.added, &objects);
            }
        }
        let Some(last) = records.get(RECORDS_AT_ONCE - 1) else { break };
        from = last.added.plus(1);
    }
    if query.is_of_one && !page.is_known {
        return Err(Problem::not_found("the collection has no such object"));
    }
    Ok(page.into_response())
}
