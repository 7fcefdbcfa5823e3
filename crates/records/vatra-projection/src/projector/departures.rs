//! Notices for records that a member's removal or demotion ends or marks (docs/design/trust.md).
//!
//! Views reflect a charter as soon as it is applied. A scan of the stream then emits a notice for each record whose
//! view differs from its latest event. The scan is idempotent, so its position is not stored.

use std::collections::BTreeSet;

use vatra_protocol::charter::Charter;
use vatra_protocol::{MemberCode, Position};
use vatra_schema::RecordKind;
use vatra_schema::enums::AlertStatus;
use vatra_schema::view::{Summary, View};
use vatra_store::{ReadError, Snapshot, StreamRow};
use vatra_stream::EventType;

use super::Projector;
use super::round::Round;
use crate::Result;
use crate::error::Context;
use crate::expiry;
use crate::views::{event_kind, event_type};

/// Key of the index row that holds the hash of the last epoch for which all notices were emitted.
const DONE_KEY: &[u8] = b"departures";
/// Key prefix of the rows that hold the position of a record's latest notice, which its history does not list. The
/// record ID follows.
const NOTICE_PREFIX: &[u8] = b"departed/";
/// Maximum number of stream rows that one commit scans.
const ROWS_MAX: usize = if cfg!(test) { 8 } else { 4096 };
/// Maximum number of records that one commit examines.
const RECORDS_MAX: usize = if cfg!(test) { 3 } else { 256 };

/// The progress of a scan.
#[derive(Clone, Debug)]
pub(super) struct DepartureScan {
    /// The hash of the epoch that caused the scan.
    epoch: [u8; 32],
    /// The members whose records are examined.
    owners: BTreeSet<MemberCode>,
    after: Position,
    /// Whether a record could not be read. The scan is then repeated at the next start.
    has_skipped: bool,
}

impl DepartureScan {
    /// Returns a new scan, or `None` if the notices for `charter` are complete.
    pub(super) fn of(charter: &Charter, snapshot: &Snapshot) -> Result<Option<DepartureScan>> {
        let done = match snapshot.index(DONE_KEY) {
            Err(ReadError::Corrupt(_)) => None,
            done => done?,
        };

        let members = charter
            .epochs()
            .iter()
            .flat_map(|signed| &signed.epoch().members)
            .map(|member| member.code);
        let mut owners = BTreeSet::from_iter(members);

        // A rival epoch can undo a removal, so all members are examined if the last scan was for such an epoch.
        let is_undone = done
            .as_ref()
            .is_some_and(|done| charter.epochs().iter().all(|epoch| epoch.hash() != **done));
        owners.retain(|member| is_undone || charter.has_ever_left(*member));

        let is_due = !owners.is_empty() && done.is_none_or(|done| done != charter.hash());
        Ok(is_due.then(|| DepartureScan {
            epoch: charter.hash(),
            owners,
            after: Position(0),
            has_skipped: false,
        }))
    }
}

impl Projector {
    /// Continues the scan. It reads only committed state, so `round` must not contain other changes.
    pub(super) fn emit_departure_notices(&self, round: &mut Round<'_>) -> Result<()> {
        let Some(mut scan) = self.removal_work.departures.clone() else {
            return Ok(());
        };

        let page = round.snapshot.stream_after(scan.after, ROWS_MAX)?;
        let mut examined = BTreeSet::new();
        let mut has_more = page.has_more;
        let mut last = page.last;
        for row in &page.rows {
            let row = self.views.origins.unmasked(*row);
            let summary =
                Summary::from_bytes(&row.summary).filter(|_| !crate::sealed::is_masked(&row));
            scan.has_skipped |= summary.is_none();

            let is_create = matches!(
                event_type(row.kind),
                Some(EventType::AlertCreated | EventType::ContactCreated)
            );
            if !is_create || summary.is_none_or(|summary| !scan.owners.contains(&summary.owner)) {
                continue;
            }

            if examined.insert(row.record) {
                match self.emit_departure_notice(round, &row) {
                    Err(error) if !error.is_io() => {
                        let error = format!("{error:#}");
                        tracing::error!(record = %row.record, error, "failed to read a record of a former member");
                        scan.has_skipped = true;
                    }
                    result => result?,
                }
            }

            if examined.len() >= RECORDS_MAX || round.is_full() {
                last = Some(row.position);
                has_more = true;
                break;
            }
        }

        if !has_more && !scan.has_skipped {
            let row = (DONE_KEY.to_vec(), Some(scan.epoch.to_vec()));
            round.out.commit.index.push(row);
        }

        let rest = match last {
            Some(after) if has_more => Some(DepartureScan { after, ..scan }),
            _ => None,
        };
        round.out.departures = Some(rest);
        Ok(())
    }

    /// Emits a notice for the record that `created` creates, unless its latest event already has its status.
    pub(super) fn emit_departure_notice(
        &self,
        round: &mut Round<'_>,
        created: &StreamRow,
    ) -> Result<()> {
        let snapshot = &round.snapshot;
        let record = created.record;
        let Some(view) = self.views.view(snapshot, record)? else {
            return Ok(());
        };

        let before = self.announced_summary(snapshot, &view)?;
        let now = expiry::summary(&view, round.watermark);
        if (before.status, before.text_hash) == (now.status, now.text_hash) {
            return Ok(());
        }

        let has_ended =
            before.status == AlertStatus::Active && now.status == AlertStatus::Cancelled;
        let event_type = match (now.record_kind, has_ended) {
            (RecordKind::Contact, true) => EventType::ContactRemoved,
            (RecordKind::Contact, false) => EventType::ContactUpdated,
            (_, true) => EventType::AlertCancelled,
            (_, false) => EventType::AlertUpdated,
        };

        let row = StreamRow {
            position: round.next,
            kind: event_kind(event_type) | StreamRow::NOTICE,
            summary: now.to_bytes(),
            before: Some(before.to_bytes()),
            received: round.now,
            ..*created
        };
        let Some(event) = self.views.event(snapshot, &row, round.watermark)? else {
            return Ok(());
        };

        let key = [NOTICE_PREFIX, &record.0].concat();
        let noticed = notice_position(snapshot, &key)?;
        if noticed.is_some() || self.views.origins.charter_if_left(now.owner).is_some() {
            let position = row.position.0.to_be_bytes().to_vec();
            round.out.commit.index.push((key, Some(position)));
        }

        round.next = Position(round.next.0 + 1);
        round.bytes += event.view.len();
        round.out.events.push(event);
        round.out.list_updates.push((record, row.position, now));
        round.out.commit.stream.push(row);
        Ok(())
    }

    /// Returns the status that subscribers know for the stored record of `view`.
    ///
    /// The charter and tombstones end a view before its notice is emitted. If a change arrives in between, its event
    /// replaces the notice, and so must report the ending.
    pub(super) fn announced_status(&self, snapshot: &Snapshot, view: &View) -> Result<AlertStatus> {
        match self.announced_summary(snapshot, view) {
            Ok(summary) => Ok(summary.status),
            Err(error) if error.is_io() => Err(error),
            // Reporting an ending twice is better than not reporting it.
            Err(_) => Ok(AlertStatus::Active),
        }
    }

    /// Returns the summary in the latest event of the stored record of `view`.
    fn announced_summary(&self, snapshot: &Snapshot, view: &View) -> Result<Summary> {
        let record = view.id();
        let id = snapshot.id(record)?.context("record has no ID row")?;
        let noticed = notice_position(snapshot, &[NOTICE_PREFIX, &record.0].concat())?;
        let latest = latest_row(snapshot, id.latest, noticed)?;

        let summary = Summary::from_bytes(&self.views.origins.unmasked(latest).summary);
        let mut summary = summary.context("stream row has a corrupt summary")?;

        // A retraction stores the summary of the retracted change, which may have been the record's ending.
        let is_retraction = event_type(latest.kind).is_some_and(EventType::is_retraction);
        if is_retraction && has_derived_ending(view) {
            summary.status = AlertStatus::Active;
        }
        Ok(summary)
    }
}

/// Returns whether the charter or a tombstone, and not one of the record's changes, has ended `view`.
pub(super) fn has_derived_ending(view: &View) -> bool {
    match view {
        View::Alert(alert) => alert.end_reason.is_some(),
        View::Contact(contact) => contact.end_reason.is_some(),
        View::Part(_) => false,
    }
}

/// Returns the position stored in the notice row `key`, or `None` if the row is missing or corrupt.
fn notice_position(snapshot: &Snapshot, key: &[u8]) -> Result<Option<Position>> {
    let saved = match snapshot.index(key) {
        Err(ReadError::Corrupt(_)) => None,
        saved => saved?,
    };
    let bytes = saved.and_then(|row| row.try_into().ok());
    Ok(bytes.map(|bytes| Position(u64::from_be_bytes(bytes))))
}

/// Returns the stream row of a record's latest event: its notice, if that is later and still stored, or its last change.
fn latest_row(
    snapshot: &Snapshot,
    last_change: Position,
    noticed: Option<Position>,
) -> Result<StreamRow> {
    if let Some(noticed) = noticed
        && noticed > last_change
        && let Some(notice) = snapshot.stream_row(noticed)?
    {
        return Ok(notice);
    }

    snapshot
        .stream_row(last_change)?
        .with_context(|| format!("stream row {last_change} is missing"))
}
