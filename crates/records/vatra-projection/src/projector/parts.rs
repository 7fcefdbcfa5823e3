//! Notices for alerts whose parts were added, changed or removed.
//!
//! Subscribers receive events for the alert, never for a part.

use std::collections::BTreeSet;
use std::sync::Arc;

use vatra_protocol::{Position, RecordId};
use vatra_record::Record;
use vatra_schema::part::PartName;
use vatra_schema::view::View;
use vatra_schema::{Change, RecordKind};
use vatra_store::StreamRow;
use vatra_stream::EventType;

use super::Projector;
use super::record_state::RecordState;
use super::round::Round;
use crate::Result;
use crate::expiry;
use crate::views::{event_kind, recount};

impl Projector {
    /// Emits one notice for each alert that references a part changed in this chunk, unless the alert already has an
    /// event.
    ///
    /// A part that arrives before its alert needs no notice: it is available by the time the alert's event is emitted.
    pub(super) fn emit_part_notices(&self, round: &mut Round<'_>) -> Result<()> {
        if round.parts.is_empty() {
            return Ok(());
        }

        let with_event: BTreeSet<RecordId> =
            round.out.events.iter().map(|event| event.record).collect();
        for (alert, parts) in std::mem::take(&mut round.parts) {
            if with_event.contains(&alert) {
                continue;
            }
            match self.emit_part_notice(round, alert, &parts) {
                Err(error) if !error.is_io() => {
                    let error = format!("{error:#}");
                    tracing::error!(%alert, error, "failed to read an alert; no event emitted for its changed part");
                }
                result => result?,
            }
        }

        Ok(())
    }

    fn emit_part_notice(
        &self,
        round: &mut Round<'_>,
        alert: RecordId,
        parts: &BTreeSet<RecordId>,
    ) -> Result<()> {
        let Some(id) = round
            .snapshot
            .id(alert)?
            .filter(|id| id.latest > Position(0))
        else {
            return Ok(());
        };

        let Some(view) = self.views.view(&round.snapshot, alert)? else {
            return Ok(());
        };

        let is_affected = view.as_alert().is_some_and(|alert| {
            alert
                .active_parts()
                .iter()
                .any(|named| parts.contains(&named.id))
        });
        let Some(latest) = round
            .snapshot
            .stream_row(id.latest)?
            .filter(|_| is_affected)
        else {
            return Ok(());
        };

        let summary = expiry::summary(&view, round.watermark);
        let row = StreamRow {
            position: round.next,
            kind: event_kind(EventType::AlertUpdated) | StreamRow::NOTICE,
            summary: summary.to_bytes(),
            before: None,
            received: round.now,
            ..latest
        };
        let Some(event) = self.views.event(&round.snapshot, &row, round.watermark)? else {
            return Ok(());
        };

        round.next = Position(round.next.0 + 1);
        round.recounts.extend(
            view.as_alert()
                .filter(|alert| alert.needs_recount)
                .map(|alert| alert.id),
        );
        round.out.events.push(event);
        round.out.list_updates.push((alert, row.position, summary));
        round.out.commit.stream.push(row);
        Ok(())
    }

    /// Gives the events of alerts with concurrently changed parts the view at the end of the chunk, with an exact count.
    pub(super) fn recount_events(&self, round: &mut Round<'_>) -> Result<()> {
        for alert in std::mem::take(&mut round.recounts) {
            let view = match self.recounted_view(round, alert) {
                Ok(Some(view)) => view,
                Err(error) if error.is_io() => return Err(error),
                Ok(None) | Err(_) => continue,
            };
            let summary = expiry::summary(&view, round.watermark);
            let json: Arc<[u8]> = expiry::with_expired_flag(view.canonical_bytes(), &summary);

            let events = round
                .out
                .events
                .iter_mut()
                .filter(|event| event.record == alert && event.summary.is_some());
            for event in events {
                event.summary = Some(summary);
                event.view = Arc::clone(&json);
            }
        }

        Ok(())
    }

    fn recounted_view(&self, round: &Round<'_>, alert: RecordId) -> Result<Option<View>> {
        let shown = |loaded: &Record| -> Result<Option<View>> {
            let Some(view) = loaded.view() else {
                return Ok(None);
            };
            let view = round
                .ended_by_tombstone(&view, Some(loaded))?
                .unwrap_or(view);
            Ok(Some(round.with_charter(&view).unwrap_or(view)))
        };

        let read = |record| match round.records.get(&record) {
            Some(RecordState {
                record: Some(loaded),
                ..
            }) => shown(loaded),
            Some(state) => shown(&round.materialize(&self.views, state.fresh, record)?),
            None => self.views.view(&round.snapshot, record),
        };
        let Some(mut view) = read(alert)? else {
            return Ok(None);
        };

        recount(&mut view, read)?;
        if self.views.is_forked(&round.snapshot, alert)? {
            view.mark_forked();
        }

        Ok(Some(view))
    }
}

/// Returns the alert that a record is a part of, given the record's changes.
pub(super) fn alert_of<'a>(changes: impl IntoIterator<Item = &'a Change>) -> Option<RecordId> {
    changes.into_iter().find_map(|change| match change {
        Change::Create(create) if create.kind == RecordKind::Part => {
            Some(PartName::from_id_seed(&create.id_seed)?.alert)
        }
        _ => None,
    })
}
