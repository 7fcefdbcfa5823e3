//! Projection of tombstones, and notices for the alerts that they end or stop ending.

use std::collections::BTreeSet;

use vatra_protocol::{NodeKey, Position, RecordId, WallMs};
use vatra_record::Record;
use vatra_replica::Batch;
use vatra_schema::change::Tombstone;
use vatra_schema::view::View;

use super::round::Round;
use super::{ProjectedChunk, Projector};
use crate::Result;
use crate::follow_up::FollowUp;
use crate::views::tombstones::{apply, defeating, is_active_import};
use crate::views::{DecodedEntry, has_position};

impl Round<'_> {
    /// Indexes the tombstone that is change `index` of `entry`.
    pub(super) fn add_tombstone(&mut self, entry: &DecodedEntry, index: u16, tombstone: Tombstone) {
        let record = tombstone.record;
        let received = self.now.0.to_be_bytes().to_vec();
        self.out.commit.index.push((
            self.views.add_tombstone(record, entry, index),
            Some(received),
        ));
        self.tombstones
            .entry((record, entry.origin.member))
            .or_default()
            .push(tombstone);
        self.review_tombstones(record);
    }

    /// Schedules a comparison of the view of `record` with its latest event, because its tombstones have changed.
    pub(super) fn review_tombstones(&mut self, record: RecordId) {
        if self.records.contains_key(&record)
            || !matches!(has_position(&self.snapshot, record), Ok(false))
        {
            self.out
                .commit
                .index
                .push((FollowUp::Tombstone { record }.key(), Some(Vec::new())));
        }
    }

    /// Returns `view` as ended by a tombstone, or `None` if none applies. See [`defeating`] for `record`.
    pub(super) fn ended_by_tombstone(
        &self,
        view: &View,
        record: Option<&Record>,
    ) -> Result<Option<View>> {
        let Some(alert) = view.as_alert().filter(|_| is_active_import(view)) else {
            return Ok(None);
        };

        let stored = self
            .views
            .tombstones(&self.snapshot, alert.id, alert.owner)?;
        let new = self
            .tombstones
            .get(&(alert.id, alert.owner))
            .into_iter()
            .flatten();
        let all = stored.iter().map(|(tombstone, _)| tombstone).chain(new);

        // The create of a new record may be the one whose erasure has been undone.
        let all = all.filter(|tombstone| {
            tombstone
                .erased
                .is_none_or(|create| !alert.version.contains(&create))
        });
        Ok(defeating(all, record).map(|tombstone| {
            let mut view = view.clone();
            apply(&mut view, tombstone);
            view
        }))
    }

    /// Like [`Round::ended_by_tombstone`], but schedules a follow-up unless the view stays as it is.
    ///
    /// The follow-up erases the record again if necessary, and corrects the event if the lookup failed.
    pub(super) fn with_tombstone(&mut self, view: &View, record: Option<&Record>) -> Option<View> {
        let ended = self.ended_by_tombstone(view, record);
        if !matches!(ended, Ok(None)) {
            self.out.commit.index.push((
                FollowUp::Tombstone { record: view.id() }.key(),
                Some(Vec::new()),
            ));
        }
        ended.ok().flatten()
    }
}

impl Projector {
    /// Projects a notice for `record` if a tombstone has changed its status since its latest event, in the same way as
    /// [`Projector::project`] projects a batch.
    ///
    /// # Errors
    /// Fails if the store or the record cannot be read.
    pub fn project_tombstone_notice(
        &self,
        record: RecordId,
        me: NodeKey,
        next: Position,
        now: WallMs,
    ) -> Result<Option<ProjectedChunk>> {
        let snapshot = self.views.reader.snapshot()?;
        let batch = Batch::default();
        let skipped = BTreeSet::new();
        let created = snapshot
            .id(record)?
            .map(|id| snapshot.stream_row(id.created))
            .transpose()?
            .flatten();
        let Some(created) = created.map(|row| self.views.origins.unmasked(row)) else {
            return Ok(None);
        };

        let mut round = Round::new(
            self.views.clone(),
            snapshot,
            &batch,
            0,
            me,
            next,
            &self.state,
            &skipped,
        );
        round.now = now;
        round.watermark = self.expiry.watermark;
        round.ledger = self.views.origins.erasure_ledger();
        self.emit_departure_notice(&mut round, &created)?;
        (!round.out.commit.stream.is_empty())
            .then(|| self.finish(round))
            .transpose()
    }
}
