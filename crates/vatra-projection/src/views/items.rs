//! Records as lists show them, kept until they change: every desk reads the same thousand alerts again and again.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use vatra_model::schema::enums::Assessment;
use vatra_model::view::{ResponseView, Summary, View, with_field};
use vatra_model::{Audience, LogId, MemberCode, Position, RecordId, Seq, WallMs};
use vatra_store::Snapshot;
use vatra_stream::EventType;

use super::{Views, all_positions, event_type, lock};
use crate::Result;
use crate::expiry::{self, Expiry};

/// Bytes of views kept.
const BYTES_MAX: usize = 32 << 20;

/// A record as lists show it, but for what depends on the time.
pub struct ListItem {
    /// The record.
    pub record: RecordId,
    summary: Summary,
    expires: Option<Expiry>,
    json: Arc<[u8]>,
    /// What tells this state of the record's core from others.
    pub version: String,
    /// Who may read it; `None` for the federation.
    pub audience: Option<Audience>,
    /// The answers to an alert.
    pub responses: BTreeMap<MemberCode, ResponseStatus>,
    /// The entries that it is made of, answers left out.
    pub sources: Vec<SourceEntry>,
}

/// What of a member's answer tells how far an alert has come there.
pub struct ResponseStatus {
    /// Somebody there has seen the alert.
    pub is_seen: bool,
    /// Somebody there has acknowledged it.
    pub is_acknowledged: bool,
    /// The alert has become graver since.
    pub is_outdated: bool,
    /// How the member is affected.
    pub assessment: Option<Assessment>,
    /// When it last changed.
    pub at: WallMs,
}

/// An entry that says something of a record.
pub struct SourceEntry {
    /// The member that wrote it.
    pub member: MemberCode,
    /// Its log.
    pub log: LogId,
    /// Its place there.
    pub seq: Seq,
}

/// Items with the position of their record's last change. What makes room is drawn at random: if the oldest went first, a
/// reader that goes through a list longer than there is room for would find none of its items kept.
#[derive(Default)]
pub(super) struct ItemCache {
    items: HashMap<RecordId, (Position, Arc<ListItem>)>,
    records: Vec<RecordId>,
    bytes: usize,
    rng_state: u64,
    /// Where logs were forked when the items were made: a fork marks records that did not change.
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
            *self = ItemCache { forks: Arc::clone(forks), ..ItemCache::default() };
        }
        self.items.get(record).filter(|(cached_at, _)| *cached_at == latest).map(|(_, item)| Arc::clone(item))
    }

    fn insert(&mut self, latest: Position, item: &Arc<ListItem>) {
        self.bytes += item.bytes();
        match self.items.insert(item.record, (latest, Arc::clone(item))) {
            Some((_, before)) => self.bytes -= before.bytes(),
            None => self.records.push(item.record),
        }
        while self.bytes > BYTES_MAX && !self.records.is_empty() {
            // Any sequence that wanders over all places does.
            self.rng_state =
                self.rng_state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            let slot = usize::try_from(self.rng_state >> 33).unwrap_or(0) % self.records.len();
            let evicted = self.records.swap_remove(slot);
            self.bytes -= self.items.remove(&evicted).map_or(0, |(_, item)| item.bytes());
        }
    }
}

impl ListItem {
    /// What it takes, about.
    fn bytes(&self) -> usize {
        self.json.len()
            + self.sources.len() * size_of::<SourceEntry>()
            + self.responses.len() * size_of::<ResponseStatus>()
    }

    /// Its summary and its JSON as they are at a moment.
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
            is_seen: response.seen_at.is_some(),
            is_acknowledged: response.acknowledged.is_some(),
            is_outdated: response.outdated,
            assessment: response.assessment,
            at: response.modified_at,
        }
    }
}

impl Views {
    /// A record as lists show it; `None` if it is not shown. `latest` is where it was last changed, as was known before the
    /// snapshot was taken.
    pub fn list_item(&self, snapshot: &Snapshot, record: RecordId, latest: Position) -> Result<Option<Arc<ListItem>>> {
        let forks = self.origins.forks();
        if let Some(item) = lock(&self.items).find(&forks, &record, latest) {
            return Ok(Some(item));
        }
        let Some(item) = self.current_item(snapshot, record)?.map(Arc::new) else { return Ok(None) };
        lock(&self.items).insert(latest, &item);
        Ok(Some(item))
    }

    /// Records have changed without a place in the stream: lists make all items anew.
    pub fn clear_item_cache(&self) {
        *lock(&self.items) = ItemCache::default();
    }

    /// A record as it is given at this moment; `None` if it is not shown.
    pub fn current_item(&self, snapshot: &Snapshot, record: RecordId) -> Result<Option<ListItem>> {
        let Some(view) = self.user_view(snapshot, record)? else { return Ok(None) };
        let mut json = view.canonical_bytes();
        if let Some(received_at) = received_at(snapshot, record)? {
            json = with_field(json, "received_at", &received_at);
        }
        let (statuses, sources) = match &view {
            View::Alert(alert) => (response_statuses(&alert.responses), self.source_entries(snapshot, record)?),
            _ => (BTreeMap::new(), Vec::new()),
        };
        let (summary, expires) = (view.summary(), Expiry::of(&view));
        Ok(Some(ListItem {
            record,
            summary,
            expires,
            json: json.into(),
            version: view.version_tag(),
            audience: view.audience().cloned(),
            responses: statuses,
            sources,
        }))
    }

    /// What a record is made of. Answers to it are left out: who lacks another's answer still knows what the alert warns of.
    pub fn source_entries(&self, snapshot: &Snapshot, record: RecordId) -> Result<Vec<SourceEntry>> {
        let mut entries = Vec::new();
        for position in all_positions(snapshot, record)? {
            let Some(row) = snapshot.stream_row(position)? else { continue };
            let is_response = event_type(row.kind) == Some(EventType::AlertResponded);
            if is_response || self.is_revoked(snapshot, &row)? {
                continue;
            }
            entries.push(match self.origins.get(&row.log) {
                Some(origin) => SourceEntry { member: origin.member, log: row.log, seq: row.seq },
                // A stray is stored under a name of its own.
                None => {
                    let decoded = self.entry(snapshot, row.log, row.seq)?;
                    SourceEntry { member: decoded.origin.member, log: decoded.entry.header.log, seq: row.seq }
                }
            });
        }
        Ok(entries)
    }
}

/// Answers to an alert, as far as they tell how far it has come.
pub fn response_statuses(responses: &BTreeMap<MemberCode, ResponseView>) -> BTreeMap<MemberCode, ResponseStatus> {
    responses.iter().map(|(member, response)| (*member, response.into())).collect()
}

/// When this node stored a record, by its own clock.
pub fn received_at(snapshot: &Snapshot, record: RecordId) -> Result<Option<WallMs>> {
    let Some(id) = snapshot.id(record)? else { return Ok(None) };
    Ok(snapshot.stream_row(id.created)?.map(|row| row.received))
}
