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
const SET_BACK_MS_MIN: u64 = 60_000;

/// What is to be told, in one commit.
pub struct Notices {
    pub commit: Commit,
    pub events: Vec<StoredEvent>,
    pub noted: Vec<(RecordId, Position, Summary)>,
    /// When they are made, by this node's clock.
    at: WallMs,
    first: Position,
    told_to: Expiry,
    next: Option<Expiry>,
}

impl Projector {
    /// The notices that are due at a moment, with positions from one on; `None` if there are none. If the clock was set
    /// back, records that were told to be expired and are not are told as they are, the last first.
    pub fn notices(&mut self, now: WallMs, first: Position) -> Result<Option<Notices>> {
        let was_set_back = self.was_set_back(now);
        if !was_set_back && self.expiring.next.is_none_or(|next| next.at > now) {
            self.expiring.told_to = self.expiring.told_to.max(Expiry::last_at(now));
            return Ok(None);
        }
        let snapshot = self.views.reader.snapshot()?;
        let mut notices = Notices {
            commit: Commit::default(),
            events: Vec::new(),
            noted: Vec::new(),
            at: now,
            first,
            told_to: self.expiring.told_to,
            next: None,
        };
        let is_full =
            |notices: &Notices| notices.events.iter().map(|event| event.view.len()).sum::<usize>() >= BYTES_MAX;
        if was_set_back {
            let found = expiry::up_to(&snapshot, self.expiring.told_to, RECORDS_MAX)?;
            let count = found.len();
            let (open, passed): (Vec<_>, Vec<_>) = found.into_iter().partition(|expiry| expiry.at > now);
            if !open.is_empty() {
                tracing::warn!("the clock was set back: readers are told that records which had expired count again");
            }
            let mut is_cut = count == RECORDS_MAX && passed.is_empty();
            notices.next = self.expiring.next;
            for expiry in open {
                if is_full(&notices) {
                    is_cut = true;
                    break;
                }
                (notices.told_to, notices.next) = (expiry.previous(), Some(expiry));
                self.notice(&snapshot, expiry, &mut notices)?;
            }
            if !is_cut {
                notices.told_to = Expiry::last_at(now);
            }
        } else {
            let found = expiry::after(&snapshot, self.expiring.told_to, RECORDS_MAX)?;
            // Behind a full page there may be more right away.
            notices.next = found.last().copied().filter(|_| found.len() == RECORDS_MAX);
            for expiry in found {
                if expiry.at > now || is_full(&notices) {
                    notices.next = Some(expiry);
                    break;
                }
                notices.told_to = expiry;
                self.notice(&snapshot, expiry, &mut notices)?;
            }
        }
        if !notices.commit.stream.is_empty() {
            expiry::note_told(&mut notices.commit, notices.told_to);
        }
        self.views.origins.mask(&mut notices.commit);
        Ok(Some(notices))
    }

    /// When there is something to tell next, as far as is known: `now` or later.
    pub fn notices_due_at(&self, now: WallMs) -> Option<WallMs> {
        if self.was_set_back(now) { Some(now) } else { self.expiring.next.map(|next| next.at.max(now)) }
    }

    fn was_set_back(&self, now: WallMs) -> bool {
        now.0.saturating_add(SET_BACK_MS_MIN) < self.expiring.told_to.at.0
    }

    /// The notices are durable.
    pub fn after_notices(&mut self, notices: &Notices) {
        (self.expiring.told_to, self.expiring.next) = (notices.told_to, notices.next);
    }

    /// Adds what readers are told of a record that expires, or does so no longer, now that they are told up to a moment.
    fn notice(&self, snapshot: &Snapshot, expiry: Expiry, notices: &mut Notices) -> Result<()> {
        let Some(id) = snapshot.id(expiry.record)? else { return Ok(()) };
        let Some(latest) = snapshot.stream_row(id.latest)? else { return Ok(()) };
        let summary = match self.views.view(snapshot, expiry.record) {
            Ok(view) => view.map(|view| view.summary()),
            Err(error) if error.is_of_the_disk() => return Err(error),
            Err(_) => Summary::from_bytes(&self.views.origins.unmasked(latest).summary),
        };
        // What somebody ended does not expire.
        let Some(summary) = summary.filter(|summary| summary.status == AlertStatus::Active) else { return Ok(()) };
        let is_expired = expiry <= notices.told_to;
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
        match self.views.event(snapshot, &row, notices.told_to) {
            Ok(event) => notices.events.extend(event),
            Err(error) if error.is_of_the_disk() => return Err(error),
            // It is told once its entry is put back.
            Err(_) => {}
        }
        notices.noted.push((expiry.record, row.position, now));
        notices.commit.stream.push(row);
        Ok(())
    }
}
