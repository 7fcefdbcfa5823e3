//! Loading of records for export, with their revision history, and auditing of the exported records.

use serde_json::json;
use vatra_api_types::ServiceError;
use vatra_formats::export::{History, Publication, Publisher};
use vatra_formats::identity::is_list;
use vatra_projection::listing::{Corrections, Revision};
use vatra_projection::views::Detail;
use vatra_projection::views::exports::{ContentRows, Horizon, Residue, RevisionRow};
use vatra_protocol::exercise::Exercise;
use vatra_protocol::{Position, RecordId, WallMs};
use vatra_runtime::audit::is_restricted;
use vatra_runtime::errors::{disk_error, store_read_error};
use vatra_schema::RecordKind;
use vatra_schema::enums::{AlertStatus, Tlp};
use vatra_schema::view::{AlertView, Summary, View, WallUs};
use vatra_store::Snapshot;

use super::gone_sightings::gone_sightings;
use super::steps::{ErasedChanges, StepReader, Times};
use super::{Archive, ArchiveEntry};
use crate::read::visible_records::VisibleRecords;

/// Time for which a list's removed indicators are exported as withdrawn, in milliseconds.
const LIST_WITHDRAWAL_MS: u64 = 30 * 86_400_000;

/// A record loaded for export.
pub struct ExportedRecord {
    /// The record's view, or its placeholder. For an alert, it includes all indicators.
    pub view: View,
    /// The label of the record. For a placeholder, it is that of the record that it replaces.
    pub label: Tlp,
    /// The record's history on this node.
    pub history: History,
    /// The date at which each revision is listed.
    pub dates: Vec<WallMs>,
}

impl ExportedRecord {
    /// Returns the label that the view states. For a placeholder, it is at most the clearance.
    #[must_use]
    pub fn stated_label(&self) -> Tlp {
        label_of(&self.view)
    }

    /// Returns the input of the exporters in `vatra-formats`, or `None` if the record is not an alert.
    #[must_use]
    pub fn alert<'a>(&'a self, publisher: &'a Publisher) -> Option<Publication<'a>> {
        Some(Publication {
            alert: self.view.as_alert()?,
            history: &self.history,
            publisher,
        })
    }
}

/// Everything that decides what [`Export::load`] returns for an entry, and from which date it is listed. Equal keys allow
/// a cache to reuse the record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ExportKey {
    record: RecordId,
    latest: Position,
    added: WallMs,
    modified: WallMs,
    listed_from: WallMs,
    summary: Summary,
    is_hidden: bool,
    /// A record can lose changes without a new position, as in a quarantine.
    epoch: u64,
    clearance: Tlp,
    is_constituent: bool,
}

/// A document that is being rendered from the records of an archive.
pub struct Export<'a> {
    archive: &'a Archive,
    restricted: Vec<(RecordId, Tlp)>,
    erased: ErasedChanges,
}

impl Archive {
    /// Renders a document for the caller, and audits the records in it as read through `action`.
    ///
    /// # Errors
    /// Returns the error of `render`, in which case nothing is audited.
    pub fn export<T, E>(
        &self,
        action: &'static str,
        render: impl FnOnce(&mut Export<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        let mut export = Export {
            archive: self,
            restricted: Vec::new(),
            erased: ErasedChanges::default(),
        };
        let content = render(&mut export)?;

        self.reader.audit(action, export.restricted);
        Ok(content)
    }
}

impl Export<'_> {
    /// Returns the archive from which the document is rendered.
    #[must_use]
    pub fn archive(&self) -> &Archive {
        self.archive
    }

    /// Loads the record of `entry` and passes it to `render`, which returns whether it has added any of it to the
    /// document.
    ///
    /// A record that the caller no longer sees is passed as a placeholder: ended and without content. A corrupt record
    /// is skipped, and is listed again once it has been repaired.
    ///
    /// # Errors
    /// Fails if the disk cannot be read.
    pub fn include(
        &mut self,
        entry: &ArchiveEntry,
        render: impl FnOnce(&ExportedRecord) -> bool,
    ) -> Result<(), ServiceError> {
        self.include_in(entry, Detail::Whole, None, render)
    }

    /// Loads the record of `entry` like [`Export::include`], but audits nothing. The caller must
    /// [note](Export::include_cached) the records that it adds to the document.
    ///
    /// # Errors
    /// Fails if the disk cannot be read.
    pub fn load(&self, entry: &ArchiveEntry) -> Result<Option<ExportedRecord>, ServiceError> {
        self.read(entry, |records| {
            load(records, entry, Detail::Whole, None, &self.erased)
        })
    }

    /// Returns the key under which the record of `entry` can be cached, or `None` if it has changed since its selection.
    /// The key must be read before the record.
    #[must_use]
    pub fn key(&self, entry: &ArchiveEntry) -> Option<ExportKey> {
        let records = self.archive.reader.records();
        let row = records.lock_listing().get_any(entry.record).copied()?;
        if row.modified != entry.modified || row.summary != entry.summary {
            return None;
        }

        Some(ExportKey {
            record: row.record,
            latest: row.latest,
            added: row.added,
            modified: row.modified,
            listed_from: entry.listed_from,
            summary: row.summary,
            is_hidden: row.is_hidden,
            epoch: records.views.cache_epoch(),
            clearance: records.scope.clearance(),
            is_constituent: records.scope.is_constituent(),
        })
    }

    /// Like [`Export::include`], for a document that names no element of the record.
    ///
    /// The record may lack the indicators that have no validity period, and its history lacks the salt and the inventory.
    ///
    /// # Errors
    /// Fails if the disk cannot be read.
    pub fn include_outline(
        &mut self,
        entry: &ArchiveEntry,
        render: impl FnOnce(&ExportedRecord) -> bool,
    ) -> Result<(), ServiceError> {
        self.include_in(entry, Detail::Outline, None, render)
    }

    /// Like [`Export::include`], for a CAP message, whose identity needs [`History::steps`].
    ///
    /// # Errors
    /// Fails if the disk cannot be read.
    pub fn include_cap_message(
        &mut self,
        entry: &ArchiveEntry,
        render: impl FnOnce(&ExportedRecord) -> bool,
    ) -> Result<(), ServiceError> {
        self.include_in(entry, Detail::Whole, Some(Times::Written), render)
    }

    /// Like [`Export::include_cap_message`], for the entry of a feed, which has only the message's identifier.
    ///
    /// # Errors
    /// Fails if the disk cannot be read.
    pub fn include_cap_entry(
        &mut self,
        entry: &ArchiveEntry,
        render: impl FnOnce(&ExportedRecord) -> bool,
    ) -> Result<(), ServiceError> {
        self.include_in(entry, Detail::Whole, Some(Times::Received), render)
    }

    fn include_in(
        &mut self,
        entry: &ArchiveEntry,
        detail: Detail,
        step_times: Option<Times>,
        render: impl FnOnce(&ExportedRecord) -> bool,
    ) -> Result<(), ServiceError> {
        let steps = step_times.map(|times| StepReader {
            times,
            erased: &self.erased,
        });
        let record = self.read(entry, |records| {
            load(records, entry, detail, steps, &self.erased)
        })?;
        if let Some(record) = record
            && render(&record)
        {
            self.include_cached(entry.record, record.label);
        }

        Ok(())
    }

    /// Returns [`History::revisions`] without loading the record, for a document that has only its ID and these times.
    ///
    /// Returns `None` if the record has been pruned, or if it would state a label above `label_max`.
    ///
    /// # Errors
    /// Fails if the disk cannot be read.
    pub fn include_times(
        &mut self,
        entry: &ArchiveEntry,
        label_max: Tlp,
    ) -> Result<Option<Vec<WallMs>>, ServiceError> {
        let Some((label, times)) = self.read(entry, |records| load_times(records, entry))? else {
            return Ok(None);
        };
        if label.min(self.archive.clearance()) > label_max {
            return Ok(None);
        }

        self.include_cached(entry.record, label);
        Ok(Some(times))
    }

    /// Runs `load`, and treats a corrupt record as absent.
    fn read<T>(
        &self,
        entry: &ArchiveEntry,
        load: impl FnOnce(&VisibleRecords<'_>) -> anyhow::Result<Option<T>>,
    ) -> Result<Option<T>, ServiceError> {
        let records = self.archive.reader.records();
        records.request.check()?;

        match load(&records) {
            Ok(loaded) => Ok(loaded),
            Err(error) if disk_error(&error).is_some() => Err(store_read_error(&error)),
            Err(error) => {
                tracing::error!(record = %entry.record, error = format!("{error:#}"), "failed to export record");
                Ok(None)
            }
        }
    }

    /// Notes that the document contains text that an earlier export has rendered from `record`.
    pub fn include_cached(&mut self, record: RecordId, label: Tlp) {
        if is_restricted(label) {
            self.restricted.push((record, label));
        }
    }
}

fn load(
    records: &VisibleRecords<'_>,
    entry: &ArchiveEntry,
    detail: Detail,
    steps: Option<StepReader<'_>>,
    erased: &ErasedChanges,
) -> anyhow::Result<Option<ExportedRecord>> {
    let Some((revisions, corrections)) = revisions_of(records, entry) else {
        return Ok(None);
    };

    let snapshot = records.snapshot()?;
    let view = records
        .views
        .detailed_view(&snapshot, entry.record, detail)?;
    let content = records
        .views
        .content_rows(&snapshot, entry.record, view.as_ref())?;
    let visible = view
        .as_ref()
        .map(label_of)
        .filter(|tlp| records.scope.is_cleared_for(*tlp));

    let is_withheld = match &content {
        Some(content) if view.is_none() => {
            let create = records
                .views
                .entry(&snapshot, content.create.log, content.create.seq)?;
            !records.views.is_past_end(&create)
        }
        _ => false,
    };

    let stored = StoredRecord {
        records,
        snapshot: &snapshot,
        entry,
        view: view.as_ref(),
        content: content.as_ref(),
        revisions: &revisions,
        corrections: &corrections,
    };
    let mut history = stored.history(visible.is_some(), detail)?;
    history.is_gone = view.is_none() && !is_withheld;
    if history.is_gone && entry.summary.contents.has_responses && !records.scope.is_constituent() {
        history.gone_sightings = gone_sightings(records, entry, erased)?;
    }
    if let Some(steps) = steps {
        history.steps = match content {
            Some(_) => steps.of_stored(records.views, &snapshot, &revisions, &corrections)?,
            None => steps.of_erased(records.views, entry),
        };
    }

    let clearance = records.scope.clearance();
    let view = match view {
        Some(View::Alert(mut alert)) if visible.is_some() && records.scope.is_constituent() => {
            // No format that a constituent can fetch has responses, and a new one must not get them by accident.
            alert.responses.clear();
            View::Alert(alert)
        }
        Some(view) if visible.is_some() => view,
        Some(_) => placeholder(
            entry,
            clearance,
            AlertStatus::Superseded,
            "No longer shared with this recipient",
        )?,
        // A cancellation would revoke the STIX objects, which no later version may undo (STIX 2.1, section 3.6).
        None if is_withheld => placeholder(
            entry,
            clearance,
            AlertStatus::Superseded,
            "Withheld by this site",
        )?,
        None if content.is_none() => placeholder(
            entry,
            clearance,
            AlertStatus::Cancelled,
            "Erased by its owner",
        )?,
        None => placeholder(
            entry,
            clearance,
            AlertStatus::Cancelled,
            "Retracted because the signing key was revoked",
        )?,
    };

    let label = entry.summary.tlp.max(label_of(&view));
    let dates = revisions.iter().map(|revision| revision.added).collect();
    Ok(Some(ExportedRecord {
        view,
        label,
        history,
        dates,
    }))
}

/// Returns the current label of a record, and the times of its revisions.
fn load_times(
    records: &VisibleRecords<'_>,
    entry: &ArchiveEntry,
) -> anyhow::Result<Option<(Tlp, Vec<WallMs>)>> {
    let row = records.lock_listing().get_any(entry.record).copied();
    let (Some(row), Some((revisions, corrections))) = (row, revisions_of(records, entry)) else {
        return Ok(None);
    };

    let snapshot = records.snapshot()?;
    let stored = StoredRecord {
        records,
        snapshot: &snapshot,
        entry,
        view: None,
        content: None,
        revisions: &revisions,
        corrections: &corrections,
    };

    let residue = stored.residue(records.scope.shows_row(&row))?;
    let times = stored.revision_times(&stored.revision_rows()?, residue.as_ref());
    Ok(Some((row.summary.tlp, times)))
}

/// Returns the label of `view`. The summary of an alert is costly, because it hashes the text.
fn label_of(view: &View) -> Tlp {
    match view {
        View::Alert(alert) => alert.tlp,
        other => other.summary().tlp,
    }
}

/// Returns the revisions of a record up to that of `entry`, and the corrections of the clock.
fn revisions_of(
    records: &VisibleRecords<'_>,
    entry: &ArchiveEntry,
) -> Option<(Vec<Revision>, Corrections)> {
    let listing = records.lock_listing();
    let row = listing
        .get_any(entry.record)
        .filter(|row| records.scope.has_shown_row(row))?;
    let mut revisions = match listing.revisions(row) {
        Some(revisions) => revisions.to_vec(),
        None => vec![row.as_revision()],
    };

    // A revision that is newer than the selection must not move a client's cursor past records that it has not seen.
    let selected = revisions.partition_point(|revision| revision.position <= entry.revision);
    revisions.truncate(selected.max(1));

    Some((revisions, listing.corrections().clone()))
}

/// Returns the limit of the withdrawals of a list. Other alerts keep all, because a removal may correct a mistake.
///
/// Age is measured at the latest revision, so that a document changes only together with its version.
fn horizon<'a>(alert: &'a AlertView, revisions: &[Revision]) -> Option<Horizon<'a>> {
    if !is_list(alert.external_id.as_ref()?) {
        return None;
    }

    let latest = revisions.last()?.added;
    Some(Horizon {
        revision: revisions.partition_point(|it| it.added.plus(LIST_WITHDRAWAL_MS) < latest),
        present: &alert.indicators,
    })
}

/// What the node has stored of a record, which may have been erased or retracted.
struct StoredRecord<'a> {
    records: &'a VisibleRecords<'a>,
    snapshot: &'a Snapshot,
    entry: &'a ArchiveEntry,
    view: Option<&'a View>,
    content: Option<&'a ContentRows>,
    revisions: &'a [Revision],
    corrections: &'a Corrections,
}

impl StoredRecord<'_> {
    fn history(&self, is_visible: bool, detail: Detail) -> anyhow::Result<History> {
        let StoredRecord {
            records,
            snapshot,
            entry,
            ..
        } = *self;
        let residue = self.residue(is_visible)?;
        let rows = self.revision_rows()?;

        let mut history = History {
            created: residue
                .as_ref()
                .map_or(entry.added, |residue| residue.created),
            modified: entry.modified,
            versions: self
                .revisions
                .iter()
                .map(|revision| revision.modified)
                .collect(),
            revisions: self.revision_times(&rows, residue.as_ref()),
            is_expired: entry.summary.is_expired && self.content.is_some(),
            is_sealed: entry.summary.is_sealed,
            now: records.expiry_time,
            ..History::default()
        };

        if let Some(content) = self.content {
            let arrival = self
                .corrections
                .revision_time(content.create.position, content.create.received);
            history.created = content.created(self.view).min(arrival);
        }

        if let Some(content) = self.content
            && (detail == Detail::Whole || !is_visible)
        {
            history.salt = records.views.salt(snapshot, content)?;

            // This fails if the sealing key is unavailable, so that such a record is not mistaken for a retracted one.
            if self.has_past(is_visible) {
                // A placeholder must not reveal which indicators have been removed under a stricter label.
                let shown = self.view.and_then(View::as_alert).filter(|_| is_visible);
                let horizon = shown.and_then(|alert| horizon(alert, self.revisions));
                history.inventory = records.views.inventory(
                    snapshot,
                    content,
                    &rows,
                    horizon,
                    records.scope.clearance(),
                )?;
            }
        }

        if let Some(residue) = residue {
            for (uuid, element) in residue.elements {
                if records.scope.is_cleared_for(element.label) {
                    history.inventory.elements.entry(uuid).or_insert(element);
                }
            }
        }

        if !is_visible {
            history.inventory.reset = self.revisions.len() - 1;
            history
                .inventory
                .tags
                .retain(|tag| tag.starts_with("tlp:") || tag.starts_with("vatra:status="));
        }

        Ok(history)
    }

    /// Returns whether a consumer may have an earlier version of the record.
    fn has_past(&self, is_visible: bool) -> bool {
        self.revisions.len() > 1 || !is_visible
    }

    fn residue(&self, is_visible: bool) -> anyhow::Result<Option<Residue>> {
        if !self.has_past(is_visible) {
            return Ok(None);
        }
        Ok(self
            .records
            .views
            .residue(self.snapshot, self.entry.record)?)
    }

    fn revision_rows(&self) -> anyhow::Result<Vec<RevisionRow>> {
        let mut rows = Vec::with_capacity(self.revisions.len());

        for &Revision {
            position,
            added,
            summary,
            ..
        } in self.revisions
        {
            let row = match self.content {
                Some(content) if content.create.position == position => Some(content.create),
                _ => self.snapshot.stream_row(position)?,
            };
            let received = row.map_or(added, |row| row.received);
            rows.push(RevisionRow {
                position,
                received,
                summary,
            });
        }

        Ok(rows)
    }

    /// Returns the time of each revision. The times are whole seconds and strictly increasing, also across an erasure.
    fn revision_times(&self, rows: &[RevisionRow], residue: Option<&Residue>) -> Vec<WallMs> {
        let mut times: Vec<WallMs> = Vec::with_capacity(rows.len());

        for row in rows {
            let corrected = self.corrections.revision_time(row.position, row.received);
            let mut time = WallMs(corrected.0 / 1_000 * 1_000);

            if let Some(previous) = times.last() {
                time = time.max(previous.plus(1_000));
            }
            if let Some(residue) = residue
                && row.position > residue.last
            {
                time = time.max(residue.next_revision);
            }
            times.push(time);
        }

        times
    }
}

/// Builds the placeholder for a record that a consumer may have fetched earlier but can no longer see.
fn placeholder(
    entry: &ArchiveEntry,
    clearance: Tlp,
    final_status: AlertStatus,
    reason: &str,
) -> serde_json::Result<View> {
    let summary = &entry.summary;
    let (record, status) = match summary.record_kind {
        RecordKind::Contact => ("contact", "left"),
        _ => ("alert", final_status.as_str()),
    };
    let exercise = if summary.is_exercise {
        Exercise::from_name("UNKNOWN").ok()
    } else {
        None
    };

    serde_json::from_value(json!({
        "record": record,
        "id": entry.record,
        "code": entry.record.code(),
        "owner": summary.owner,
        "writers": [],
        "kind": summary.alert_kind,
        "status": status,
        "title": reason,
        "name": reason,
        "tlp": summary.tlp.min(clearance),
        "class": "routine",
        "severity": "unknown",
        "sectors": [],
        "cancel_disputed": false,
        "newer_than_node": false,
        "issued_at": entry.added,
        "modified_at": WallUs::new(entry.added, 0),
        "version": [],
        "exercise": exercise,
    }))
}
