//! Assignment of UUIDs to the events of the MISP feed.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use vatra_api_types::ServiceError;
use vatra_formats::export::{RECORD_PREFIX_BYTES, Uuid, record_uuid};
use vatra_model::schema::enums::Tlp;
use vatra_model::{MemberCode, Position, RecordId, RecordKind};
use vatra_projection::listing::ListRow;
use vatra_projection::views::Views;

use crate::errors::{disk_error, store_read_error};
use crate::read::reader::RecordReader;
use crate::read::visibility::Scope;

/// The UUIDs of the events in a MISP feed.
///
/// Of the alerts that were imported from one MISP event, the first to arrive keeps its UUID. All other alerts have one
/// that is derived from their ID.
#[derive(Debug, Default)]
pub struct EventUuids {
    sources: HashMap<RecordId, Uuid>,
    holders: HashMap<Uuid, RecordId>,
    importers: HashSet<(Uuid, MemberCode)>,
}

impl EventUuids {
    /// Returns the UUID of the event for `record`.
    #[must_use]
    pub fn of(&self, record: RecordId) -> Uuid {
        self.kept(record).unwrap_or_else(|| record_uuid(record))
    }

    /// Returns the source UUID of `record` if its event keeps it.
    #[must_use]
    pub fn kept(&self, record: RecordId) -> Option<Uuid> {
        self.sources
            .get(&record)
            .copied()
            .filter(|source| self.holder(*source) == Some(record))
    }

    /// Returns the alert whose event keeps the source UUID `uuid`.
    #[must_use]
    pub fn holder(&self, uuid: Uuid) -> Option<RecordId> {
        self.holders.get(&uuid).copied()
    }

    /// Returns whether `record` is a copy of an event that `member` has imported.
    #[must_use]
    pub fn is_imported_by(&self, record: RecordId, member: MemberCode) -> bool {
        self.sources
            .get(&record)
            .is_some_and(|source| self.importers.contains(&(*source, member)))
    }

    /// Notes that `owner` imported `record` from the event `source`. Calls must be in order of arrival.
    fn claim(&mut self, record: RecordId, owner: MemberCode, source: Uuid) {
        self.sources.insert(record, source);
        self.holders.entry(source).or_insert(record);
        self.importers.insert((source, owner));
    }
}

/// Cache of the MISP events from which alerts were imported.
#[derive(Default)]
pub(in crate::read) struct ImportedEvents {
    /// The result of [`Views::source_event`] for each alert that may have an external ID. It never changes.
    claims: HashMap<RecordId, Option<(Position, Uuid)>>,
    /// The latest assignment for each clearance, after the archive's generation at that time.
    assigned: BTreeMap<Tlp, (u64, Arc<EventUuids>)>,
}

impl ImportedEvents {
    /// Returns the position at which `record` arrived and the UUID of its event, if it was imported from MISP.
    fn claim_of(
        &mut self,
        views: &Views,
        record: RecordId,
    ) -> Result<Option<(Position, Uuid)>, ServiceError> {
        if let Some(claim) = self.claims.get(&record) {
            return Ok(*claim);
        }

        match source_event(views, record) {
            Ok(claim) => {
                self.claims.insert(record, claim);
                Ok(claim)
            }
            Err(error) if disk_error(&error).is_some() => Err(store_read_error(&error)),
            // A corrupt alert is not exported.
            Err(_) => Ok(None),
        }
    }
}

/// Returns the UUIDs of the events in the feed of `reader`.
pub(super) fn assign(reader: &RecordReader) -> Result<Arc<EventUuids>, ServiceError> {
    let generation = super::generation(reader);
    let records = reader.records();
    let scope = records.scope;

    let mut cache = reader.catalog.imported_events.lock();
    if let Some((cached_generation, uuids)) = cache.assigned.get(&scope.clearance())
        && *cached_generation == generation
    {
        return Ok(uuids.clone());
    }

    let mut record_count = 0;
    let mut imports = Vec::new();
    for row in records.lock_listing().all() {
        record_count += 1;

        // An exercise must neither overwrite a real event nor take its UUID.
        if competes(scope, row) && row.summary.item.is_some() && !row.summary.is_exercise {
            imports.push((row.record, row.summary.owner));
        }
    }

    if cache.claims.len() > 2 * record_count {
        cache.claims = HashMap::new();
    }

    let mut claims = Vec::new();
    for (record, owner) in imports {
        if let Some((position, uuid)) = cache.claim_of(records.views, record)? {
            claims.push((position, uuid, record, owner));
        }
    }
    claims.sort_unstable();

    let mut uuids = EventUuids::default();
    if !claims.is_empty() {
        let listing = records.lock_listing();
        let derived: HashSet<_> = listing
            .all()
            .filter(|row| competes(scope, row))
            .map(|row| prefix(&row.record.0))
            .collect();
        drop(listing);

        for (_, uuid, record, owner) in claims {
            // No import can take over the event of another alert.
            if !derived.contains(&prefix(uuid.as_bytes())) {
                uuids.claim(record, owner, uuid);
            }
        }
    }

    let uuids = Arc::new(uuids);
    cache
        .assigned
        .insert(scope.clearance(), (generation, uuids.clone()));
    Ok(uuids)
}

/// Returns whether the record of `row` competes for a UUID.
fn competes(scope: Scope<'_>, row: &ListRow) -> bool {
    row.summary.record_kind == RecordKind::Alert
        && scope.is_cleared_for(row.lowest_tlp)
        && (scope.is_cleared_for(Tlp::Amber) || !row.summary.is_sealed)
}

fn prefix(id: &[u8; 16]) -> [u8; RECORD_PREFIX_BYTES] {
    std::array::from_fn(|index| id[index])
}

fn source_event(views: &Views, record: RecordId) -> anyhow::Result<Option<(Position, Uuid)>> {
    Ok(views.source_event(&views.reader.snapshot()?, record)?)
}
