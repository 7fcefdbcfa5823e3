//! Expiry notices.
//!
//! Emits one event when a record expires, and a correcting event if the record had only expired because the clock was
//! wrong.

use vatra_protocol::{Position, RecordId, WallMs};
use vatra_schema::RecordKind;
use vatra_schema::enums::AlertStatus;
use vatra_schema::view::Summary;
use vatra_store::{Commit, Snapshot, StreamRow};
use vatra_stream::{EventType, StoredEvent};

use super::Projector;
use crate::Result;
use crate::expiry::{self, Expiry};
use crate::views::{event_kind, event_type};

/// Maximum number of records that one commit emits notices for.
const RECORDS_MAX: usize = if cfg!(test) { 4 } else { 256 };
/// Size in bytes of views after which a commit accepts no further notices.
const BYTES_MAX: usize = 4 << 20;
/// Minimum backward clock step, in milliseconds, that reverts expiries.
const CLOCK_STEP_BACK_MS_MIN: u64 = 60_000;

/// The expiry notices of one commit.
pub struct Notices {
    pub commit: Commit,
    pub events: Vec<StoredEvent>,
    pub list_updates: Vec<(RecordId, Position, Summary)>,
    /// The local time at which the notices were created.
    at: WallMs,
    first: Position,
    watermark: Expiry,
    next: Option<Expiry>,
}

impl Notices {
    fn is_full(&self) -> bool {
        let bytes: usize = self.events.iter().map(|event| event.view.len()).sum();
        bytes >= BYTES_MAX
    }
}

impl Projector {
    /// Builds the notices that are due at `now`, with stream positions starting at `first`. They are dated `at`,
    /// the time of the wall clock, which is later than `now` while that clock is suspect.
    ///
    /// Returns `None` if no notice is due. If the clock has stepped back, emits an update for each record that was
    /// reported as expired but no longer is, latest expiry first. Call [`Projector::after_notices`] once the commit is
    /// durable.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn notices(&mut self, now: WallMs, at: WallMs, first: Position) -> Result<Option<Notices>> {
        let has_stepped_back = self.has_clock_stepped_back(now);
        if !has_stepped_back && self.expiry.next.is_none_or(|next| next.at > now) {
            // Advance even without a notice, so that a record that arrives after its expiry is emitted as expired.
            self.expiry.watermark = self.expiry.watermark.max(Expiry::last_at(now));
            return Ok(None);
        }

        let snapshot = self.views.reader.snapshot()?;
        let mut notices = Notices {
            commit: Commit::default(),
            events: Vec::new(),
            list_updates: Vec::new(),
            at,
            first,
            watermark: self.expiry.watermark,
            next: None,
        };

        if has_stepped_back {
            self.revert_expiries(&snapshot, now, &mut notices)?;
        } else {
            self.report_expiries(&snapshot, now, &mut notices)?;
        }

        if !notices.commit.stream.is_empty() {
            expiry::save_watermark(&mut notices.commit, notices.watermark);
        }

        self.views.origins.mask(&mut notices.commit);
        Ok(Some(notices))
    }

    /// Adds notices for the next records that have expired by `now`.
    fn report_expiries(
        &self,
        snapshot: &Snapshot,
        now: WallMs,
        notices: &mut Notices,
    ) -> Result<()> {
        let expiries = expiry::after(snapshot, self.expiry.watermark, RECORDS_MAX)?;
        // After a full page, more records may be due immediately.
        notices.next = expiries
            .last()
            .copied()
            .filter(|_| expiries.len() == RECORDS_MAX);

        for expiry in expiries {
            if expiry.at > now || notices.is_full() {
                notices.next = Some(expiry);
                break;
            }
            notices.watermark = expiry;
            self.push_notice(snapshot, expiry, notices)?;
        }

        Ok(())
    }

    /// Adds notices for the next records that were reported as expired, but expire after `now`.
    fn revert_expiries(
        &self,
        snapshot: &Snapshot,
        now: WallMs,
        notices: &mut Notices,
    ) -> Result<()> {
        let expiries = expiry::up_to(snapshot, self.expiry.watermark, RECORDS_MAX)?;
        let count = expiries.len();
        let (unexpired, passed): (Vec<_>, Vec<_>) =
            expiries.into_iter().partition(|expiry| expiry.at > now);
        if !unexpired.is_empty() {
            tracing::warn!("clock stepped back; reverting the expiry of affected records");
        }

        let mut has_more = count == RECORDS_MAX && passed.is_empty();
        notices.next = self.expiry.next;
        for expiry in unexpired {
            if notices.is_full() {
                has_more = true;
                break;
            }
            notices.watermark = expiry.previous();
            notices.next = Some(expiry);
            self.push_notice(snapshot, expiry, notices)?;
        }

        if !has_more {
            notices.watermark = Expiry::last_at(now);
        }
        Ok(())
    }

    /// Returns the time at which the next known notice is due, which is never earlier than `now`.
    pub fn notices_due_at(&self, now: WallMs) -> Option<WallMs> {
        if self.has_clock_stepped_back(now) {
            Some(now)
        } else {
            self.expiry.next.map(|next| next.at.max(now))
        }
    }

    /// Returns the time up to which the stream reports every expiry.
    pub fn expired_to(&self) -> WallMs {
        // A commit may have ended among the records that expire in one millisecond.
        let at = self.expiry.watermark.at;
        match self.expiry.next {
            Some(next) if next.at <= at => WallMs(at.0.saturating_sub(1)),
            _ => at,
        }
    }

    fn has_clock_stepped_back(&self, now: WallMs) -> bool {
        now.0.saturating_add(CLOCK_STEP_BACK_MS_MIN) < self.expiry.watermark.at.0
    }

    /// Advances the expiry watermark. Call this once the commit of `notices` is durable.
    pub fn after_notices(&mut self, notices: &Notices) {
        self.expiry.watermark = notices.watermark;
        self.expiry.next = notices.next;
    }

    /// Adds the notice for a record that expires, or is no longer expired, according to the watermark in `notices`.
    fn push_notice(
        &self,
        snapshot: &Snapshot,
        expiry: Expiry,
        notices: &mut Notices,
    ) -> Result<()> {
        let Some(id) = snapshot.id(expiry.record)? else {
            return Ok(());
        };
        let Some(latest) = snapshot.stream_row(id.latest)? else {
            return Ok(());
        };

        let summary = match self.views.view(snapshot, expiry.record) {
            Ok(view) => view.map(|view| view.summary()),
            Err(error) if error.is_io() => return Err(error),
            // A retraction has the summary of the retracted change, whose label may have been raised since.
            Err(_) if event_type(latest.kind).is_some_and(EventType::is_retraction) => None,
            Err(_) => Summary::from_bytes(&self.views.origins.unmasked(latest).summary),
        };

        // Only active records expire.
        let Some(summary) = summary.filter(|summary| summary.status == AlertStatus::Active) else {
            return Ok(());
        };

        let is_expired = expiry <= notices.watermark;
        let before = Summary {
            is_expired: !is_expired,
            ..summary
        };

        let now = Summary {
            is_expired,
            ..summary
        };

        let event_type = match (summary.record_kind, is_expired) {
            (RecordKind::Contact, true) => EventType::ContactExpired,
            (RecordKind::Contact, false) => EventType::ContactUpdated,
            (_, true) => EventType::AlertExpired,
            (_, false) => EventType::AlertUpdated,
        };
        let row = StreamRow {
            position: Position(notices.first.0 + notices.commit.stream.len() as u64),
            kind: event_kind(event_type) | StreamRow::NOTICE,
            summary: now.to_bytes(),
            before: Some(before.to_bytes()),
            received: notices.at,
            ..latest
        };

        match self.views.event(snapshot, &row, notices.watermark) {
            Ok(event) => notices.events.extend(event),
            Err(error) if error.is_io() => return Err(error),
            // The event is emitted once its entry is repaired.
            Err(_) => {}
        }

        notices
            .list_updates
            .push((expiry.record, row.position, now));
        notices.commit.stream.push(row);
        Ok(())
    }
}
