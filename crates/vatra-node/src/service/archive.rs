//! Record selection and revision history for the TAXII server and the feeds.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::RwLockReadGuard;
use serde_json::json;
use vatra_api::{Archive, ArchiveEntry, ArchiveQuery, Dating, EventUuids, ExportedRecord};
use vatra_api_types::ServiceError;
use vatra_core::origin_quarantine::OriginFilter;
use vatra_formats::export::{History, Publisher, RECORD_PREFIX_BYTES, Uuid};
use vatra_model::exercise::Exercise;
use vatra_model::schema::enums::{AlertStatus, Tlp};
use vatra_model::view::{View, WallUs};
use vatra_model::{Position, RecordId, RecordKind, WallMs};
use vatra_projection::listing::{Corrections, ListRow, Listing, Revision};
use vatra_projection::views::Views;
use vatra_projection::views::exports::RevisionRow;

use super::{Inner, disk_error, store_read_error};
use crate::runtime::clock::wall;

/// Cache of the MISP events from which alerts were imported.
#[derive(Default)]
pub(super) struct SourceEvents {
    /// The result of [`Views::source_event`] for each alert that may have an external ID. It never changes.
    claims: HashMap<RecordId, Option<(Position, Uuid)>>,
    /// The latest assignment for each clearance, after the archive's generation at that time.
    assigned: BTreeMap<Tlp, (u64, Arc<EventUuids>)>,
}

impl Archive for Inner {
    fn publisher(&self) -> Publisher {
        let trust = self.shared.trust.read();
        let members = trust
            .charter()
            .current()
            .members
            .iter()
            .map(|member| (member.code, member.name.clone()))
            .collect();
        let federation =
            vatra_formats::origin::federation_id(&hex::encode(trust.charter().founding_hash()));
        Publisher {
            sender: format!("{}.{:.8}.vatra", self.name, self.store_id),
            members,
            federation,
        }
    }

    fn now(&self) -> WallMs {
        wall()
    }

    fn generation(&self) -> u64 {
        drop(self.current_listing());
        self.shared.listing_changes.load(Ordering::Acquire)
    }

    fn quarantine_rules(&self) -> u64 {
        self.shared.quarantine_changes.load(Ordering::Acquire)
    }

    fn select(&self, selection: &ArchiveQuery<'_>) -> Vec<ArchiveEntry> {
        let ArchiveQuery {
            kind,
            is_exercise: of_exercises,
            clearance,
            filter,
            dating,
            ..
        } = *selection;
        let ArchiveQuery {
            predicate: fits,
            newest_first,
            limit,
            ..
        } = *selection;
        let order = |listed: &ArchiveEntry| {
            if newest_first {
                !listed.added.0
            } else {
                listed.added.0
            }
        };
        let (mut selected, mut bound) = (Vec::new(), u64::MAX);
        let listing = self.current_listing();
        for row in listing.all().filter(|row| {
            row.summary.record_kind == kind
                && row.summary.is_exercise == of_exercises
                && row.lowest_tlp <= clearance
                && row.withheld_by.is_none()
                && filter.is_none_or(|filter| filter.accepts_owner(row.summary.owner))
        }) {
            let only = [row.as_revision()];
            let mut revisions = listing.revisions(row).unwrap_or(&only);
            let mut listed_from = WallMs(0);
            // After a restart, the earlier summaries of an erased alert are unknown, so only its owner is checked.
            if let Some(filter) = filter.filter(|_| !row.is_hidden) {
                let is_match = |it: &Revision| {
                    it.summary.tlp <= clearance && filter.matches_summary(&it.summary)
                };
                let Some(first) = revisions.iter().position(is_match) else {
                    continue;
                };
                (revisions, listed_from) = (&revisions[first..], revisions[first].added);
            }
            let Some(last) = revisions.last() else {
                continue;
            };
            let dated = match dating {
                Dating::LastChange => &only[..],
                Dating::LastRevision => std::slice::from_ref(last),
                Dating::EveryRevision => revisions,
            };
            for same_date in dated.chunk_by(|a, b| a.added == b.added) {
                let listed = ArchiveEntry {
                    record: row.record,
                    added: same_date[0].added,
                    modified: row.modified,
                    revision: last.position,
                    listed_from,
                    is_edited: row.latest != row.created || row.is_hidden,
                    summary: row.summary,
                };
                if order(&listed) < bound && fits(&listed) {
                    selected.push(listed);
                }
            }
            // Keep only the best `limit` rows, so that memory stays bounded while the whole listing is scanned.
            if selected.len() / 2 > limit {
                bound = order(selected.select_nth_unstable_by_key(limit, order).1);
                selected.truncate(limit);
            }
        }
        selected.sort_unstable_by_key(order);
        selected.truncate(limit);
        listing.mark_served(
            selected
                .iter()
                .map(|listed| listed.modified)
                .max()
                .unwrap_or_default(),
        );
        let served = listing.served();
        drop(listing);
        self.shared.served.raise(served);
        selected
    }

    fn replace_cursor(&self, cursor: WallMs) -> Option<WallMs> {
        self.current_listing().replace_cursor(cursor, wall())
    }

    fn is_current(&self, listed: &ArchiveEntry) -> bool {
        let listing = self.shared.listing.read();
        let last = |row: &ListRow| {
            listing
                .revisions(row)
                .and_then(<[_]>::last)
                .map_or(row.added, |last| last.added)
        };
        listing
            .get_any(listed.record)
            .is_some_and(|row| last(row) == listed.added)
    }

    fn event_uuids(&self, clearance: Tlp) -> Result<Arc<EventUuids>, ServiceError> {
        let (generation, views) = (self.generation(), &self.shared.views);
        let mut cache = self.source_events.lock();
        if let Some((_, known)) = cache
            .assigned
            .get(&clearance)
            .filter(|(known, _)| *known == generation)
        {
            return Ok(known.clone());
        }
        // Withheld alerts compete too, so that the end of a quarantine takes no UUID from an event that was served.
        let is_in_feed = |row: &&ListRow| {
            row.summary.record_kind == RecordKind::Alert
                && row.lowest_tlp <= clearance
                && (clearance >= Tlp::Amber || !row.summary.is_sealed)
        };
        let listing = self.shared.listing.read();
        let (records, rows) = (listing.all().count(), listing.all().filter(is_in_feed));
        // An exercise must neither overwrite a real event nor take its UUID.
        let imports = rows.filter(|row| row.summary.item.is_some() && !row.summary.is_exercise);
        let imports = Vec::from_iter(imports.map(|row| (row.record, row.summary.owner)));
        drop(listing);
        if cache.claims.len() > 2 * records {
            cache.claims = HashMap::new();
        }
        let mut claims = Vec::new();
        for (record, owner) in imports {
            let claim = match cache.claims.get(&record) {
                Some(claim) => *claim,
                None => match source_event(views, record) {
                    Ok(claim) => *cache.claims.entry(record).or_insert(claim),
                    Err(error) if disk_error(&error).is_some() => {
                        return Err(store_read_error(&error));
                    }
                    // A corrupt alert is not exported.
                    Err(_) => None,
                },
            };
            claims.extend(claim.map(|(position, uuid)| (position, uuid, record, owner)));
        }
        claims.sort_unstable();
        let mut uuids = EventUuids::default();
        if !claims.is_empty() {
            let prefix = |id: &[u8; 16]| -> [u8; RECORD_PREFIX_BYTES] {
                std::array::from_fn(|index| id[index])
            };
            let listing = self.shared.listing.read();
            let derived: HashSet<_> = listing
                .all()
                .filter(is_in_feed)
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
            .insert(clearance, (generation, uuids.clone()));
        Ok(uuids)
    }

    fn read(
        &self,
        listed: &ArchiveEntry,
        clearance: Tlp,
    ) -> Result<Option<ExportedRecord>, ServiceError> {
        let listing = self.shared.listing.read();
        let Some(row) = listing.get_any(listed.record) else {
            return Ok(None);
        };
        let mut revisions = listing
            .revisions(row)
            .map_or_else(|| vec![row.as_revision()], <[_]>::to_vec);
        let corrections = listing.corrections().clone();
        drop(listing);
        // A revision that is newer than the selection must not move a client's cursor past records that it has not seen.
        revisions.truncate(
            revisions
                .partition_point(|revision| revision.position <= listed.revision)
                .max(1),
        );
        match read(
            &self.shared.views,
            &self.shared.origin_filter,
            listed,
            &revisions,
            &corrections,
            clearance,
        ) {
            Ok(published) => Ok(published),
            Err(error) if disk_error(&error).is_some() => Err(store_read_error(&error)),
            Err(error) => {
                tracing::error!(record = %listed.record, error = format!("{error:#}"), "failed to export record");
                Ok(None)
            }
        }
    }
}

impl Inner {
    /// Locks the listing for reading, after applying a correction of the clock that no commit has revealed yet.
    pub(super) fn current_listing(&self) -> RwLockReadGuard<'_, Listing> {
        let lock = &self.shared.listing;
        if lock.read().is_ahead_of(wall()) {
            lock.write().observe_clock(wall());
            self.shared.listing_changes.fetch_add(1, Ordering::Release);
        }
        lock.read()
    }
}

fn source_event(views: &Views, record: RecordId) -> anyhow::Result<Option<(Position, Uuid)>> {
    Ok(views.source_event(&views.reader.snapshot()?, record)?)
}

fn read(
    views: &Views,
    filter: &OriginFilter,
    listed: &ArchiveEntry,
    revisions: &[Revision],
    corrections: &Corrections,
    clearance: Tlp,
) -> anyhow::Result<Option<ExportedRecord>> {
    let snapshot = views.reader.snapshot()?;
    let view = views.whole_view(&snapshot, listed.record)?;
    let content = views.content_rows(&snapshot, listed.record, view.as_ref())?;
    let summary = view
        .as_ref()
        .map(View::summary)
        .filter(|now| now.tlp <= clearance);
    // After an edit by a quarantined origin, clients keep the version that they have. A withdrawal is never withheld.
    if let Some(edit) = content.as_ref().and_then(|content| content.rows.last())
        && summary.is_some_and(|now| !now.status.is_terminal())
        && filter.withholds(views, &snapshot, edit)?
    {
        return Ok(None);
    }
    let has_past = revisions.len() > 1 || summary.is_none();
    let residue = if has_past {
        views.residue(&snapshot, listed.record)?
    } else {
        None
    };
    let mut history = History {
        created: residue
            .as_ref()
            .map_or(listed.added, |residue| residue.created),
        modified: listed.modified,
        versions: revisions.iter().map(|revision| revision.modified).collect(),
        is_expired: listed.summary.is_expired && content.is_some(),
        is_sealed: listed.summary.is_sealed,
        ..History::default()
    };
    let mut rows = Vec::with_capacity(revisions.len());
    for &Revision {
        position,
        added,
        summary,
        ..
    } in revisions
    {
        let create = content
            .as_ref()
            .map(|content| content.create)
            .filter(|create| create.position == position);
        let row = if create.is_some() {
            create
        } else {
            snapshot.stream_row(position)?
        };
        let received = row.map_or(added, |row| row.received);
        rows.push(RevisionRow {
            position,
            received,
            summary,
        });
        // Revision times have a resolution of one second and must be strictly increasing, also across an erasure.
        let earliest = history.revisions.last().map(|last| last.plus(1_000));
        let erased = residue
            .as_ref()
            .filter(|residue| position > residue.last)
            .map(|residue| residue.next_revision);
        let time = WallMs(corrections.revision_time(position, received).0 / 1_000 * 1_000);
        history
            .revisions
            .push(earliest.max(erased).unwrap_or_default().max(time));
    }
    if let Some(content) = &content {
        let arrival = corrections.revision_time(content.create.position, content.create.received);
        (history.created, history.salt) = (
            content.created(view.as_ref()).min(arrival),
            views.salt(&snapshot, content)?,
        );
        // This fails if the record's sealing key is unavailable, so that such a record is not mistaken for a retracted one.
        if has_past {
            history.inventory = views.inventory(&snapshot, content, &rows, clearance)?;
        }
    }
    for (uuid, element) in residue.into_iter().flat_map(|residue| residue.elements) {
        if element.label <= clearance {
            history.inventory.elements.entry(uuid).or_insert(element);
        }
    }
    if summary.is_none() {
        history.inventory.reset = revisions.len() - 1;
        history
            .inventory
            .tags
            .retain(|tag| tag.starts_with("tlp:") || tag.starts_with("vatra:status="));
    }
    let view = match view {
        Some(view) if summary.is_some() => view,
        Some(_) => tombstone(
            listed,
            clearance,
            AlertStatus::Superseded,
            "No longer shared with this recipient",
        )?,
        None if content.is_none() => tombstone(
            listed,
            clearance,
            AlertStatus::Cancelled,
            "Erased by its owner",
        )?,
        None => tombstone(
            listed,
            clearance,
            AlertStatus::Cancelled,
            "Retracted because the signing key was revoked",
        )?,
    };
    Ok(Some(ExportedRecord {
        view,
        history,
        dates: revisions.iter().map(|revision| revision.added).collect(),
    }))
}

/// Builds the placeholder for a record that a consumer may have fetched earlier but can no longer see.
fn tombstone(
    listed: &ArchiveEntry,
    clearance: Tlp,
    final_status: AlertStatus,
    reason: &str,
) -> serde_json::Result<View> {
    let summary = &listed.summary;
    let (record, status) = if summary.record_kind == RecordKind::Contact {
        ("contact", "left")
    } else {
        ("alert", final_status.as_str())
    };
    serde_json::from_value(json!({
        "record": record, "id": listed.record, "code": listed.record.short(), "owner": summary.owner, "writers": [],
        "kind": summary.alert_kind, "status": status, "title": reason, "name": reason, "tlp": summary.tlp.min(clearance),
        "class": "routine", "severity": "unknown", "sectors": [], "cancel_disputed": false, "newer_than_node": false,
        "issued_at": listed.added, "modified_at": WallUs::new(listed.added, 0), "version": [],
        "exercise": Exercise::from_name("UNKNOWN").ok().filter(|_| summary.is_exercise),
    }))
}
