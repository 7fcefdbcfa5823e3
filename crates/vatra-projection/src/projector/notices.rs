//! Notices: what readers are told when records cease to count, each once, and when a wrong clock had said so.

use vatra_model::schema::enums::AlertStatus;
use vatra_model::view::Summary;
use vatra_model::{Position, RecordId, RecordKind, WallMs};
use vatra_store::{Commit, Snapshot, StreamRow};
use vatra_stream::{EventType, StoredEvent};

use super::Projector;
use crate::Result;
use crate::expiry::{self, Expiry};
use crate::views::event_kind;

/// Records that one commit tells of.
const RECORDS_MAX: usize = if cfg!(test) { 4 } else { 256 };
/// Bytes of views after which one commit tells of no further one.
const BYTES_MAX: usize = 4 << 20;
/// A clock that was set back by less is no reason to take anything back.
const CLOCK_STEP_BACK_MS_MIN: u64 = 60_000;

/// What is to be told, in one commit.
pub struct Notices {
    pub commit: Commit,
    pub events: Vec<StoredEvent>,
    pub list_updates: Vec<(RecordId, Position, Summary)>,
    /// When they are made, by this node's clock.
    at: WallMs,
    first: Position,
    watermark: Expiry,
    next: Option<Expiry>,
}

impl Projector {
    /// The notices that are due at a moment, with positions from one on; `None` if there are none. If the clock was set
    /// back, records that were told to be expired and are not are told as they are, the last first.
    pub fn notices(&mut self, now: WallMs, first: Position) -> Result<Option<Notices>> {
        let has_stepped_back = self.has_clock_stepped_back(now);
        if !has_stepped_back && self.expiry.next.is_none_or(|next| next.at > now) {
            self.expiry.watermark = self.expiry.watermark.max(Expiry::last_at(now));
            return Ok(None);
        }
        let snapshot = self.views.reader.snapshot()?;
        let mut notices = Notices {
            commit: Commit::default(),
            events: Vec::new(),
            list_updates: Vec::new(),
            at: now,
            first,
            watermark: self.expiry.watermark,
            next: None,
        };
        let is_full =
            |notices: &Notices| notices.events.iter().map(|event| event.view.len()).sum::<usize>() >= BYTES_MAX;
        if has_stepped_back {
            let expiries = expiry::up_to(&snapshot, self.expiry.watermark, RECORDS_MAX)?;
            let count = expiries.len();
            let (unexpired, passed): (Vec<_>, Vec<_>) = expiries.into_iter().partition(|expiry| expiry.at > now);
            if !unexpired.is_empty() {
                tracing::warn!("clock stepped back; reverting the expiry of affected records");
            }
            let mut has_more = count == RECORDS_MAX && passed.is_empty();
            notices.next = self.expiry.next;
            for expiry in unexpired {
                if is_full(&notices) {
                    has_more = true;
                    break;
                }
                (notices.watermark, notices.next) = (expiry.previous(), Some(expiry));
                self.push_notice(&snapshot, expiry, &mut notices)?;
            }
            if !has_more {
                notices.watermark = Expiry::last_at(now);
            }
        } else {
            let expiries = expiry::after(&snapshot, self.expiry.watermark, RECORDS_MAX)?;
            // Behind a full page there may be more right away.
            notices.next = expiries.last().copied().filter(|_| expiries.len() == RECORDS_MAX);
            for expiry in expiries {
                if expiry.at > now || is_full(&notices) {
                    notices.next = Some(expiry);
                    break;
                }
                notices.watermark = expiry;
                self.push_notice(&snapshot, expiry, &mut notices)?;
            }
        }
        if !notices.commit.stream.is_empty() {
            expiry::save_watermark(&mut notices.commit, notices.watermark);
        }
        self.views.origins.mask(&mut notices.commit);
        Ok(Some(notices))
    }

    /// When there is something to tell next, as far as is known: `now` or later.
    pub fn notices_due_at(&self, now: WallMs) -> Option<WallMs> {
        if self.has_clock_stepped_back(now) { Some(now) } else { self.expiry.next.map(|next| next.at.max(now)) }
    }

    fn has_clock_stepped_back(&self, now: WallMs) -> bool {
        now.0.saturating_add(CLOCK_STEP_BACK_MS_MIN) < self.expiry.watermark.at.0
    }

    /// The notices are durable.
    pub fn after_notices(&mut self, notices: &Notices) {
        (self.expiry.watermark, self.expiry.next) = (notices.watermark, notices.next);
    }

    /// Adds what readers are told of a record that expires, or does so no longer, now that they are told up to a moment.
    fn push_notice(&self, snapshot: &Snapshot, expiry: Expiry, notices: &mut Notices) -> Result<()> {
        let Some(id) = snapshot.id(expiry.record)? else { return Ok(()) };
        let Some(latest) = snapshot.stream_row(id.latest)? else { return Ok(()) };
        let summary = match self.views.view(snapshot, expiry.record) {
            Ok(view) => view.map(|view| view.summary()),
            Err(error) if error.is_io() => return Err(error),
            Err(_) => Summary::from_bytes(&self.views.origins.unmasked(latest).summary),
        };
        // What somebody ended does not expire.
        let Some(summary) = summary.filter(|summary| summary.status == AlertStatus::Active) else { return Ok(()) };
        let is_expired = expiry <= notices.watermark;
        let (before, now) = (Summary { is_expired: !is_expired, ..summary }, Summary { is_expired, ..summary });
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
            // It is told once its entry is put back.
            Err(_) => {}
        }
        notices.list_updates.push((expiry.record, row.position, now));
        notices.commit.stream.push(row);
        Ok(())
    }
}
