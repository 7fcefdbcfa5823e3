//! One page of a TAXII collection.
//!
//! A record has objects at many dates, but is loaded only once. Its objects are therefore offered out of order, and the
//! page keeps the earliest ones.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use axum::Extension;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde_json::{Value, json};
use vatra_formats::export::stix;
use vatra_protocol::{RecordId, WallMs};
use vatra_schema::view::WallUs;

use super::query::{ObjectPosition, Query, version_of};
use super::{STIX, taxii_response};
use crate::taxii_cursors::PageEnd;

/// Size at which a page ends, in bytes. The page's last object may take it past this size.
const PAGE_BYTES_MAX: usize = 4 << 20;
/// The microseconds of the objects of a record without indicators.
pub(super) const RECORD_MICROS: Range<u16> = 700..1_000;
pub(super) const DATE_ADDED_LAST: &str = "x-taxii-date-added-last";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Resource {
    Envelope,
    Manifest,
    Versions,
}

pub(super) struct Page<'q> {
    pub(super) query: &'q Query,
    /// Whether any version of a requested object exists.
    pub(super) has_match: bool,
    resource: Resource,
    items: BTreeMap<ObjectPosition, Item>,
    /// The position of each item, by its ID.
    positions: BTreeMap<String, ObjectPosition>,
    bytes: usize,
    /// The position from which objects are left for later pages, if there are any.
    end: Option<ObjectPosition>,
}

struct Item {
    id: String,
    /// The record for which the object is listed.
    record: Option<RecordId>,
    text: String,
}

impl<'q> Page<'q> {
    pub(super) fn new(query: &'q Query, resource: Resource) -> Page<'q> {
        Page {
            query,
            has_match: false,
            resource,
            items: BTreeMap::new(),
            positions: BTreeMap::new(),
            bytes: 0,
            end: None,
        }
    }

    /// Returns whether the objects from `position` on are left for later pages.
    pub(super) fn ends_before(&self, position: ObjectPosition) -> bool {
        self.end.is_some_and(|end| end <= position)
    }

    /// Returns whether an object at `position` can be on the page.
    pub(super) fn covers(&self, position: ObjectPosition) -> bool {
        position > self.query.start() && !self.ends_before(position)
    }

    /// Returns the records that have an object on the page.
    pub(super) fn records(&self) -> BTreeSet<RecordId> {
        self.items.values().filter_map(|item| item.record).collect()
    }

    /// Adds `object` if the query selects it, and removes the objects that no longer fit.
    pub(super) fn offer(
        &mut self,
        record: Option<RecordId>,
        position: ObjectPosition,
        object: &Value,
    ) {
        let id = object["id"].as_str().unwrap_or_default();
        let kind = object["type"].as_str().unwrap_or_default();
        if !self.query.matches_type_and_id(kind, || id.to_owned()) {
            return;
        }

        self.has_match = true;
        if !self.covers(position) || !self.query.matches_version(object) {
            return;
        }

        // A shared object appears once, before the first object that references it.
        match self.positions.get(id) {
            Some(&other) if other <= position => return,
            Some(&other) => self.remove(other),
            None => {}
        }

        let version = version_of(object);
        let text = match self.resource {
            Resource::Envelope => serde_json::to_string(object).unwrap_or_default(),
            Resource::Manifest => {
                json!({"id": id, "date_added": position.date, "version": version, "media_type": STIX}).to_string()
            }
            Resource::Versions => json!(version).to_string(),
        };

        let id = id.to_owned();
        self.bytes += text.len();
        self.positions.insert(id.clone(), position);
        self.items.insert(position, Item { id, record, text });
        self.enforce_limits();
    }

    /// Offers `objects` in their order. If there are more objects than `micros`, several share each microsecond.
    pub(super) fn offer_list(
        &mut self,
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
            self.offer(record, position, object);
        }
    }

    /// Leaves the objects from `end` on for later pages.
    pub(super) fn end_at(&mut self, end: ObjectPosition) {
        self.truncate(end);
        self.end = Some(end);
    }

    /// Like [`Page::end_at`], but only if the page has such objects.
    pub(super) fn truncate(&mut self, end: ObjectPosition) {
        while let Some((&last, _)) = self.items.last_key_value()
            && last >= end
        {
            self.remove(last);
            self.end = Some(end);
        }
    }

    fn enforce_limits(&mut self) {
        while let Some((&first, _)) = self.items.first_key_value()
            && let Some((&last, item)) = self.items.last_key_value()
            && (self.items.len() > self.query.limit
                || self.bytes - item.text.len() >= PAGE_BYTES_MAX)
        {
            // A client that pages by `added_after` would skip the rest of a date. The objects of one date therefore
            // stay together, even beyond the limits, unless the client is known to follow `next`.
            if first.date < last.date {
                self.truncate(ObjectPosition::before(last.date));
            } else if self.query.after.is_some() {
                self.truncate(last);
            } else {
                return;
            }
        }
    }

    fn remove(&mut self, position: ObjectPosition) {
        if let Some(item) = self.items.remove(&position) {
            self.bytes -= item.text.len();
            self.positions.remove(&item.id);
        }
    }

    /// Returns the response. Unless the page is empty, it has a [`PageEnd`] as an extension.
    pub(super) fn into_response(self) -> Response {
        let (Some((first, _)), Some((last, _))) =
            (self.items.first_key_value(), self.items.last_key_value())
        else {
            return taxii_response(StatusCode::OK, "{}".to_owned());
        };

        let more = if self.end.is_some() {
            format!("true,\"next\":\"{}\"", self.query.next_cursor(*last))
        } else {
            "false".to_owned()
        };
        let field = if self.resource == Resource::Versions {
            "versions"
        } else {
            "objects"
        };

        let items = Vec::from_iter(self.items.values().map(|item| item.text.as_str())).join(",");
        let body = format!("{{\"more\":{more},\"{field}\":[{items}]}}");
        let dates = [
            ("x-taxii-date-added-first", first.date.to_string()),
            (DATE_ADDED_LAST, last.date.to_string()),
        ];
        let end = Extension(PageEnd {
            last: last.date,
            has_more: self.end.is_some(),
        });
        (dates, end, taxii_response(StatusCode::OK, body)).into_response()
    }
}
