//! Cache of list items.
//!
//! Clients repeatedly list the same alerts, so each rendered item is cached until its record changes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use hashbrown::HashMap;
use vatra_protocol::{Audience, KeyId, LogId, MemberCode, Position, RecordId, Seq, WallMs};
use vatra_schema::enums::Assessment;
use vatra_schema::view::{ResponseView, Summary, View, with_field};
use vatra_store::Snapshot;
use vatra_stream::EventType;

use super::{Views, all_positions, event_type};
use crate::Result;
use crate::expiry::{self, Expiry};

/// Maximum size of the cache in bytes.
const BYTES_MAX: usize = 32 << 20;

/// A record as it appears in lists, without the state that depends on the current time.
pub struct ListItem {
    /// The record ID.
    pub record: RecordId,
    /// The summary, without regard to expiry.
    pub summary: Summary,
    expires: Option<Expiry>,
    json: Arc<[u8]>,
    /// A tag that identifies this version of the record's core section.
    pub version: String,
    /// The title in the preferred language, if the record is an alert.
    pub title: String,
    /// The local time at which this node first stored the record.
    pub received_at: Option<WallMs>,
    /// The members that may read the record, or `None` for the whole federation.
    pub audience: Option<Audience>,
    /// The response status of each member, if the record is an alert.
    pub responses: BTreeMap<MemberCode, ResponseStatus>,
    /// The entries that make up the record, excluding responses.
    pub record_entries: Vec<RecordEntry>,
}

/// The fields of a member's response that determine the alert's reach.
pub struct ResponseStatus {
    /// Whether the member has acknowledged the alert.
    pub is_acknowledged: bool,
    /// Whether the alert has had a material change since the acknowledgement.
    pub is_outdated: bool,
    /// The version tag of the alert to which the member responded.
    pub version: Option<String>,
    /// The member's assessment of how it is affected.
    pub assessment: Option<Assessment>,
    /// The time of the response's last change.
    pub at: WallMs,
}

/// An entry that contains a change of a record.
#[derive(Clone)]
pub struct RecordEntry {
    /// The member that wrote the entry.
    pub member: MemberCode,
    /// The entry's log.
    pub log: LogId,
    /// The entry's sequence number.
    pub seq: Seq,
    /// The key that the entry is sealed with, if any.
    pub key: Option<KeyId>,
}

/// Cached items, each with the position of its record's latest change.
///
/// Eviction is random. With oldest-first eviction, repeated scans of a list larger than the cache would never hit.
#[derive(Default)]
pub(super) struct ItemCache {
    items: HashMap<RecordId, (Position, Arc<ListItem>)>,
    records: Vec<RecordId>,
    bytes: usize,
    rng_state: u64,
    /// The forks known when the items were cached. A new fork invalidates the cache, because it flags unchanged
    /// records.
    forks: Arc<BTreeMap<LogId, u64>>,
}

impl ItemCache {
    fn find(
        &mut self,
        forks: &Arc<BTreeMap<LogId, u64>>,
        record: &RecordId,
        latest: Position,
    ) -> Option<Arc<ListItem>> {
        if !Arc::ptr_eq(&self.forks, forks) {
            *self = ItemCache {
                forks: Arc::clone(forks),
                ..ItemCache::default()
            };
        }
        self.items
            .get(record)
            .filter(|(cached_at, _)| *cached_at == latest)
            .map(|(_, item)| Arc::clone(item))
    }

    fn insert(&mut self, latest: Position, item: &Arc<ListItem>) {
        self.bytes += item.bytes();
        match self.items.insert(item.record, (latest, Arc::clone(item))) {
            Some((_, before)) => self.bytes -= before.bytes(),
            None => self.records.push(item.record),
        }

        while self.bytes > BYTES_MAX && !self.records.is_empty() {
            // A linear congruential generator is sufficient: it only has to spread over all slots.
            self.rng_state = self
                .rng_state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);

            // Use the high bits, because the low bits of such a generator have short periods.
            let slot = usize::try_from(self.rng_state >> 33).unwrap_or(0) % self.records.len();
            let evicted = self.records.swap_remove(slot);
            self.bytes -= self
                .items
                .remove(&evicted)
                .map_or(0, |(_, item)| item.bytes());
        }
    }
}

impl ListItem {
    /// Returns the item's approximate size in bytes.
    fn bytes(&self) -> usize {
        self.json.len()
            + self.title.len()
            + self.record_entries.len() * size_of::<RecordEntry>()
            + self.responses.len() * size_of::<ResponseStatus>()
    }

    /// Returns the item's summary and JSON, with the expiry evaluated at `now`.
    #[must_use]
    pub fn at(&self, now: WallMs) -> (Summary, Arc<[u8]>) {
        let summary = expiry::apply_watermark(self.summary, self.expires, Expiry::last_at(now));
        let json = if summary.is_expired {
            expiry::with_expired_flag(self.json.to_vec(), &summary)
        } else {
            Arc::clone(&self.json)
        };
        (summary, json)
    }
}

impl From<&ResponseView> for ResponseStatus {
    fn from(response: &ResponseView) -> ResponseStatus {
        ResponseStatus {
            is_acknowledged: response.acknowledged.is_some(),
            is_outdated: response.outdated,
            version: response
                .answered
                .as_ref()
                .map(|answered| answered.version.clone()),
            assessment: response.assessment,
            at: response.modified_at,
        }
    }
}

impl Views {
    /// Returns the list item of `record`, from the cache if possible, or `None` if the record is not visible.
    ///
    /// `latest` is the position of the record's latest change, and must have been read before `snapshot` was taken.
    pub fn list_item(
        &self,
        snapshot: &Snapshot,
        record: RecordId,
        latest: Position,
    ) -> Result<Option<Arc<ListItem>>> {
        let forks = self.origins.forks();
        if let Some(item) = self.items.lock().find(&forks, &record, latest) {
            self.count_load();
            return Ok(Some(item));
        }
        let Some(item) = self.current_item(snapshot, record)?.map(Arc::new) else {
            return Ok(None);
        };

        self.items.lock().insert(latest, &item);
        Ok(Some(item))
    }

    /// Clears the item cache. Required after records have changed without a new stream position.
    pub fn clear_item_cache(&self) {
        *self.items.lock() = ItemCache::default();
        self.cache_epoch.fetch_add(1, Ordering::Release);
    }

    /// Returns a number that changes whenever the item cache is cleared. Other caches of records include it in their keys.
    pub fn cache_epoch(&self) -> u64 {
        self.cache_epoch.load(Ordering::Acquire)
    }

    /// Builds the current list item of `record` without using the cache, or returns `None` if it is not visible.
    pub fn current_item(&self, snapshot: &Snapshot, record: RecordId) -> Result<Option<ListItem>> {
        let Some(view) = self.user_view(snapshot, record)? else {
            return Ok(None);
        };

        let mut json = view.canonical_bytes();
        let received_at = received_at(snapshot, record)?;
        if let Some(received_at) = received_at {
            json = with_field(json, "received_at", &received_at);
        }

        let (statuses, record_entries) = match &view {
            View::Alert(alert) => (
                response_statuses(&alert.responses),
                self.record_entries(snapshot, record)?,
            ),
            _ => (BTreeMap::new(), Vec::new()),
        };

        let summary = view.summary();
        let expires = Expiry::of(&view);
        Ok(Some(ListItem {
            record,
            summary,
            expires,
            json: json.into(),
            version: view.version_tag(),
            title: view
                .as_alert()
                .map(|alert| alert.preferred_text().title.to_owned())
                .unwrap_or_default(),

            received_at,
            audience: view.audience().cloned(),
            responses: statuses,
            record_entries,
        }))
    }

    /// Returns the view of `record`. For an alert, it includes the indicators of the parts that are stored on this node.
    pub fn whole_view(&self, snapshot: &Snapshot, record: RecordId) -> Result<Option<View>> {
        let mut view = self.shown_view(snapshot, record)?;
        if let Some(View::Alert(alert)) = &mut view
            && !alert.parts.is_empty()
        {
            let parts = self.part_views(snapshot, alert)?;
            alert.inline_parts(parts);
        }
        Ok(view)
    }

    /// Returns the entries that make up `record`.
    ///
    /// Responses are excluded: a member that is missing another member's response still has the alert's content.
    pub fn record_entries(
        &self,
        snapshot: &Snapshot,
        record: RecordId,
    ) -> Result<Vec<RecordEntry>> {
        let mut entries = Vec::new();
        for position in all_positions(snapshot, record)? {
            let Some(row) = snapshot.stream_row(position)? else {
                continue;
            };

            let is_response = event_type(row.kind) == Some(EventType::AlertResponded);
            if is_response || self.is_void(snapshot, &row)? {
                continue;
            }

            entries.push(match self.origins.get(&row.log) {
                Some(origin) => RecordEntry {
                    member: origin.member,
                    log: row.log,
                    seq: row.seq,
                    key: row.key,
                },
                // A stray is stored under its own ID, so read its log ID from the header.
                None => {
                    let decoded = self.entry(snapshot, row.log, row.seq)?;
                    RecordEntry {
                        member: decoded.origin.member,
                        log: decoded.entry.header.log,
                        seq: row.seq,
                        key: row.key,
                    }
                }
            });
        }

        Ok(entries)
    }
}

/// Extracts the status of each member's response to an alert.
fn response_statuses(
    responses: &BTreeMap<MemberCode, ResponseView>,
) -> BTreeMap<MemberCode, ResponseStatus> {
    responses
        .iter()
        .map(|(member, response)| (*member, response.into()))
        .collect()
}

/// Returns the local time at which this node first stored `record`.
fn received_at(snapshot: &Snapshot, record: RecordId) -> Result<Option<WallMs>> {
    let Some(id) = snapshot.id(record)? else {
        return Ok(None);
    };
    Ok(snapshot.stream_row(id.created)?.map(|row| row.received))
}
