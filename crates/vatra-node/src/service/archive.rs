//! Record selection and revision history for the TAXII server and the feeds.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use anyhow::Context;
use parking_lot::RwLockReadGuard;
use serde_json::json;
use vatra_api::{Archive, ArchiveEntry, ArchiveQuery, ExportedRecord};
use vatra_api_types::ServiceError;
use vatra_formats::export::{History, Publisher};
use vatra_model::exercise::Exercise;
use vatra_model::part::{PartName, part_id};
use vatra_model::schema::alert_elements::Keyed;
use vatra_model::schema::enums::{AlertStatus, Tlp};
use vatra_model::view::{View, WallUs};
use vatra_model::{Change, Op, Position, RecordId, RecordKind, SectionId, Value, WallMs};
use vatra_projection::listing::{Corrections, Listing};
use vatra_projection::views::{Views, all_positions, event_type};
use vatra_store::{Snapshot, StreamRow};
use vatra_stream::EventType;

use super::{Inner, disk_error, store_read_error};
use crate::core::origin_quarantine::OriginFilter;
use crate::runtime::clock::wall;

/// Fields whose elements are exported as separate objects.
const SETS: [&str; 5] = ["indicators", "vulnerabilities", "references", "timeline", "instruction"];

impl Archive for Inner {
    fn publisher(&self) -> Publisher {
        let trust = self.shared.trust.read();
        let members =
            trust.charter().current().members.iter().map(|member| (member.code, member.name.clone())).collect();
        let federation = vatra_formats::origin::federation_id(&hex::encode(trust.charter().founding_hash()));
        Publisher { sender: format!("{}.{:.8}.vatra", self.name, self.store_id), members, federation }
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
        let ArchiveQuery { kind, is_exercise: of_exercises, clearance, predicate: fits, newest_first, limit } =
            *selection;
        let order = |listed: &ArchiveEntry| if newest_first { !listed.added.0 } else { listed.added.0 };
        let (mut selected, mut bound) = (Vec::new(), u64::MAX);
        let listing = self.current_listing();
        for row in listing.all().filter(|row| {
            row.summary.record_kind == kind
                && row.summary.is_exercise == of_exercises
                && row.lowest_tlp <= clearance
                && row.withheld_by.is_none()
        }) {
            let listed = ArchiveEntry {
                record: row.record,
                added: row.added,
                modified: row.modified,
                is_edited: row.latest != row.created,
                summary: row.summary,
            };
            if order(&listed) < bound && fits(&listed) {
                selected.push(listed);
            }
            // Keep only the best `limit` rows, so that memory stays bounded while the whole listing is scanned.
            if selected.len() / 2 > limit {
                bound = order(selected.select_nth_unstable_by_key(limit, order).1);
                selected.truncate(limit);
            }
        }
        selected.sort_unstable_by_key(order);
        selected.truncate(limit);
        listing.mark_served(selected.iter().map(|listed| listed.modified).max().unwrap_or_default());
        let served = listing.served();
        drop(listing);
        self.shared.served.raise(served);
        selected
    }

    fn replace_cursor(&self, cursor: WallMs) -> Option<WallMs> {
        self.current_listing().replace_cursor(cursor, wall())
    }

    fn read(&self, listed: &ArchiveEntry, clearance: Tlp) -> Result<Option<ExportedRecord>, ServiceError> {
        let corrections = self.shared.listing.read().corrections().clone();
        match read(&self.shared.views, &self.shared.origin_filter, listed, &corrections, clearance) {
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

fn read(
    views: &Views,
    filter: &OriginFilter,
    listed: &ArchiveEntry,
    corrections: &Corrections,
    clearance: Tlp,
) -> anyhow::Result<Option<ExportedRecord>> {
    let snapshot = views.reader.snapshot()?;
    let view = views.whole_view(&snapshot, listed.record)?;
    let mut positions = all_positions(&snapshot, listed.record)?;
    if positions.len() > 1 {
        positions.extend(positions_of_parts(views, &snapshot, listed.record, positions[0])?);
    }
    if let Some(View::Alert(alert)) = &view {
        for part in alert.all_parts() {
            positions.extend(all_positions(&snapshot, part.id)?);
        }
    }
    positions.sort_unstable();
    positions.dedup();
    let rows = positions.into_iter().map(|position| {
        let row = snapshot.stream_row(position)?.with_context(|| format!("stream position {position} is missing"))?;
        Ok(StreamRow { received: corrections.revision_time(position, row.received), ..row })
    });
    let rows = rows.collect::<anyhow::Result<Vec<StreamRow>>>()?;
    let Some(first) = rows.first() else {
        let history = History {
            created: listed.added,
            modified: listed.modified,
            revisions: vec![WallMs(listed.modified.0.div_ceil(1_000) * 1_000)],
            ..History::default()
        };
        return Ok(Some(ExportedRecord {
            view: tombstone(listed, clearance, AlertStatus::Cancelled, "Erased by its owner")?,
            history,
        }));
    };
    // After an edit by a quarantined origin, clients keep the version that they have. A withdrawal is never withheld.
    let is_current =
        view.as_ref().map(View::summary).is_some_and(|now| !now.status.is_terminal() && now.tlp <= clearance);
    if let Some(edit) = rows.iter().rfind(|row| event_type(row.kind) != Some(EventType::AlertResponded))
        && is_current
        && filter.withholds(views, &snapshot, edit)?
    {
        return Ok(None);
    }
    let issued = view.as_ref().and_then(View::as_alert).map_or(first.received, |alert| alert.issued_at);
    let mut history = History {
        created: issued.min(first.received),
        modified: listed.modified,
        is_expired: listed.summary.is_expired,
        ..History::default()
    };
    for row in
        rows.iter().filter(|row| row.record == listed.record && event_type(row.kind) != Some(EventType::AlertResponded))
    {
        // Revision times have a resolution of one second and must be strictly increasing.
        let earliest = history.revisions.last().map_or(WallMs(0), |last| last.plus(1_000));
        history.revisions.push(earliest.max(WallMs(row.received.0 / 1_000 * 1_000)));
    }
    // An ending that no change made has no row of its own, but feed consumers fetch only newer revisions.
    if view.as_ref().and_then(View::as_alert).is_some_and(|alert| alert.end_reason.is_some()) {
        let earliest = history.revisions.last().map_or(WallMs(0), |last| last.plus(1_000));
        history.revisions.push(earliest.max(WallMs(listed.modified.0.div_ceil(1_000) * 1_000)));
    }
    // This fails if the record's sealing key is unavailable, so that such a record is not mistaken for a retracted one.
    if rows.len() > 1 || view.is_none() {
        history.removed = elements_ever_visible(views, &snapshot, &rows, clearance)?;
    }
    let view = match view {
        Some(view) if view.summary().tlp <= clearance => view,
        Some(_) => tombstone(listed, clearance, AlertStatus::Superseded, "No longer shared with this recipient")?,
        None => tombstone(listed, clearance, AlertStatus::Cancelled, "Retracted because the signing key was revoked")?,
    };
    if let Some(alert) = view.as_alert().filter(|_| !history.removed.is_empty()) {
        let keys: [Vec<String>; 5] = [
            alert.indicators.iter().map(Keyed::key).collect(),
            alert.vulnerabilities.clone(),
            alert.references.iter().map(Keyed::key).collect(),
            alert.timeline.iter().map(Keyed::key).collect(),
            alert.instruction.iter().map(|_| String::new()).collect(),
        ];
        for (set, keys) in SETS.into_iter().zip(keys) {
            for key in keys {
                history.removed.remove(&(set.to_owned(), key));
            }
        }
    }
    Ok(Some(ExportedRecord { view, history }))
}

/// Returns the stream positions of all changes to an alert's parts, including parts that a revocation removed from its
/// view.
fn positions_of_parts(
    views: &Views,
    snapshot: &Snapshot,
    alert: RecordId,
    created: Position,
) -> anyhow::Result<Vec<Position>> {
    let row = snapshot.stream_row(created)?.with_context(|| format!("stream position {created} is missing"))?;
    let Change::Create(create) = views.entry(snapshot, row.log, row.seq)?.change(row.change_index)? else {
        return Ok(Vec::new());
    };
    let mut positions = Vec::new();
    for writer in &create.writers {
        for number in 1..=u16::MAX {
            let of_part = all_positions(
                snapshot,
                part_id(PartName { alert, file: None, number }, &create.writers, *writer, create.audience.clone()),
            )?;
            if of_part.is_empty() {
                break;
            }
            positions.extend(of_part);
        }
    }
    Ok(positions)
}

/// Returns the set name and key of every element that the record contained at any time when its label was within
/// `clearance`.
fn elements_ever_visible(
    views: &Views,
    snapshot: &Snapshot,
    rows: &[StreamRow],
    clearance: Tlp,
) -> anyhow::Result<BTreeSet<(String, String)>> {
    let (mut visible, mut hidden, mut label) = (BTreeSet::new(), BTreeSet::new(), None);
    for row in rows.iter().filter(|row| !row.is_notice()) {
        let ops = match views.entry(snapshot, row.log, row.seq)?.change(row.change_index)? {
            Change::Create(create) => create.ops,
            Change::Edit(edit) if edit.section == SectionId::Core => edit.ops,
            _ => continue,
        };
        for op in ops {
            match op {
                Op::Set { field, value: Value::Text(word) } if field == "tlp" => {
                    label = label.max(Tlp::find(&word).or(Some(Tlp::Red)))
                }
                Op::Set { field, value: Value::Text(_) } if SETS.contains(&&*field) => {
                    hidden.insert((field, String::new()));
                }
                Op::Add { set, key, .. } if SETS.contains(&&*set) => drop(hidden.insert((set, key))),
                Op::Remove { set, key } => drop(hidden.remove(&(set, key))),
                _ => {}
            }
        }
        if label.is_some_and(|label| label <= clearance) {
            visible.extend(std::mem::take(&mut hidden));
        }
    }
    Ok(visible)
}

/// Builds the placeholder for a record that a consumer may have fetched earlier but can no longer see.
fn tombstone(
    listed: &ArchiveEntry,
    clearance: Tlp,
    final_status: AlertStatus,
    reason: &str,
) -> serde_json::Result<View> {
    let summary = &listed.summary;
    let (record, status) =
        if summary.record_kind == RecordKind::Contact { ("contact", "left") } else { ("alert", final_status.as_str()) };
    serde_json::from_value(json!({
        "record": record, "id": listed.record, "code": listed.record.short(), "owner": summary.owner, "writers": [],
        "kind": summary.alert_kind, "status": status, "title": reason, "name": reason, "tlp": summary.tlp.min(clearance),
        "class": "routine", "severity": "unknown", "sectors": [], "cancel_disputed": false, "newer_than_node": false,
        "issued_at": listed.added, "modified_at": WallUs::new(listed.added, 0), "version": [],
        "exercise": Exercise::from_name("UNKNOWN").ok().filter(|_| summary.is_exercise),
    }))
}
