//! Synchronous projection, for offline stores and simulated nodes.

use std::collections::BTreeSet;

use vatra_protocol::{NodeKey, Position, RecordId, WallMs};
use vatra_replica::Batch;
use vatra_schema::RecordKind;
use vatra_store::{Commit, Snapshot, Store, StreamRow};
use vatra_stream::EventType;

use crate::error::Context;
use crate::expiry;
use crate::projector::Projector;
use crate::quarantine::Quarantine;
use crate::sealed::is_masked;
use crate::views::exports::Residue;
use crate::views::{ALERT_RESTORED, CONTACT_RESTORED, event_type, has_position};
use crate::{ProjectionError, Result};

/// Maximum number of commits for one batch and its follow-up work.
const COMMITS_MAX: usize = 100_000;
/// Number of stream rows whose retractions or restorations are adopted in one commit.
const ADOPTED_ROWS_MAX: usize = 128;

impl Projector {
    /// Projects and commits `batch`, then runs all follow-up work to completion.
    ///
    /// `me` is this node's key. The changes are recorded as received at `now`.
    ///
    /// # Errors
    /// Fails if the store cannot be read or written, or if the follow-up work does not terminate.
    pub fn write(
        &mut self,
        store: &mut Store,
        batch: &Batch,
        me: NodeKey,
        now: WallMs,
    ) -> Result<()> {
        let follow_up = Batch {
            hlc: batch.hlc,
            ..Batch::default()
        };

        let mut current = batch;
        let mut from = 0;
        for _ in 0..COMMITS_MAX {
            let chunk = self.project(current, from, me, store.next_position(), now)?;
            store
                .commit(&chunk.commit)
                .context("failed to write to the store")?;
            self.after_commit(&chunk);
            from = chunk.next_entry;

            if from >= current.entries.len() {
                if !self.has_work() {
                    return Ok(());
                }
                current = &follow_up;
                from = 0;
            }
        }

        Err(ProjectionError::corrupt(
            "follow-up work for a batch did not terminate",
        ))
    }

    /// Replaces the quarantine rules, and withholds or releases the stored entries accordingly.
    ///
    /// # Errors
    /// Fails like [`Projector::write`].
    pub fn write_quarantine(
        &mut self,
        store: &mut Store,
        rules: Quarantine,
        me: NodeKey,
        now: WallMs,
    ) -> Result<()> {
        let Some(change) = self.change_quarantine(rules)? else {
            return Ok(());
        };
        store
            .commit(&change.commit)
            .context("failed to write to the store")?;
        self.after_quarantine_change(change);

        let scans = Batch {
            hlc: self.state.hlc,
            ..Batch::default()
        };
        self.write(store, &scans, me, now)
    }

    /// Commits the notice that a record is restored, for each of `records` that is visible.
    ///
    /// # Errors
    /// Fails if the store cannot be read or written.
    pub fn write_restorations(
        &self,
        store: &mut Store,
        records: &[RecordId],
        now: WallMs,
    ) -> Result<()> {
        for records in records.chunks(ADOPTED_ROWS_MAX) {
            let snapshot = self.views.reader.snapshot()?;
            let watermark = expiry::watermark(&snapshot)?;
            let mut commit = Commit::default();

            for &record in records {
                let (Some(id), Some(view)) =
                    (snapshot.id(record)?, self.views.view(&snapshot, record)?)
                else {
                    continue;
                };
                let Some(latest) = snapshot.stream_row(id.latest)? else {
                    continue;
                };

                let kind = match view.kind() {
                    RecordKind::Contact => CONTACT_RESTORED,
                    RecordKind::Alert | RecordKind::Part => ALERT_RESTORED,
                };
                commit.stream.push(StreamRow {
                    position: Position(store.next_position().0 + commit.stream.len() as u64),
                    kind: kind | StreamRow::NOTICE,
                    summary: expiry::summary(&view, watermark).to_bytes(),
                    before: None,
                    received: now,
                    ..latest
                });
            }

            self.write_rows(store, commit)?;
        }

        Ok(())
    }

    /// Commits the expiry notices that are due at `now`.
    ///
    /// # Errors
    /// Fails if the store cannot be read or written.
    pub fn write_notices(&mut self, store: &mut Store, now: WallMs) -> Result<()> {
        while let Some(notices) = self.notices(now, now, store.next_position())? {
            if !notices.commit.is_empty() {
                store
                    .commit(&notices.commit)
                    .context("failed to write to the store")?;
            }
            self.after_notices(&notices);
        }

        Ok(())
    }

    /// Repeats the retractions of deleted records that the `source` store has, because no entry can produce them again.
    /// Skips the records in `adopted`, and adds the others to it.
    ///
    /// # Errors
    /// Fails if a store cannot be read or written.
    pub fn adopt_retractions(
        &self,
        store: &mut Store,
        source: &Snapshot,
        adopted: &mut BTreeSet<RecordId>,
        now: WallMs,
    ) -> Result<()> {
        let mut after = Position(0);
        loop {
            let page = source.stream_after(after, ADOPTED_ROWS_MAX)?;
            let snapshot = self.views.reader.snapshot()?;
            let mut commit = Commit::default();

            for row in page.rows.iter().filter(|row| row.is_notice()) {
                let row = self.views.origins.unmasked(*row);
                let is_needed = event_type(row.kind).is_some_and(EventType::is_retraction)
                    && !is_masked(&row)
                    && !has_position(&snapshot, row.record)?
                    && snapshot.entry(row.log, row.seq)?.is_some();
                if !is_needed || !adopted.insert(row.record) {
                    continue;
                }

                let position = Position(store.next_position().0 + commit.stream.len() as u64);
                let row = StreamRow {
                    position,
                    received: now,
                    ..row
                };
                let residue = self.views.adopted_residue_row(source, &row)?;
                commit.index.push((Residue::key(row.record), residue));
                commit.stream.push(row);
            }

            self.write_rows(store, commit)?;

            match page.last {
                Some(last) if page.has_more => after = last,
                _ => return Ok(()),
            }
        }
    }

    /// Commits stream rows that no entry has produced, unless there are none.
    fn write_rows(&self, store: &mut Store, mut commit: Commit) -> Result<()> {
        if !commit.is_empty() {
            self.views.origins.mask(&mut commit);
            store
                .commit(&commit)
                .context("failed to write to the store")?;
        }

        Ok(())
    }
}
