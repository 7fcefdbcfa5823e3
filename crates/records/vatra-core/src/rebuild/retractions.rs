//! The original times of the retractions that a rebuild has repeated.
//!
//! A rebuild puts every retraction at the end of the stream, where it looks new. A sink would then tell its receiver of
//! all past erasures again. The rows cannot keep their old times, because times only fall when the clock is corrected.

use std::collections::BTreeMap;

use vatra_projection::views::{Views, event_type, is_restoration};
use vatra_protocol::{LogId, Position, RecordId, Seq, WallMs};
use vatra_schema::event::EventType;
use vatra_store::{Commit, MetaKey, ReadError, Snapshot, StreamRow};

const KEY: MetaKey = MetaKey::new("repeated retractions");
/// Number of stream rows in one read.
const PAGE_ROWS: usize = 4_096;

/// The time at which this node first stored each retraction that a rebuild has repeated, by its position.
#[derive(Debug, Default)]
pub struct RepeatedRetractions(BTreeMap<Position, WallMs>);

/// The change that a retraction refers to.
type Location = (LogId, Seq, u16);

impl RepeatedRetractions {
    /// Reads the times from a store. If they are unreadable, every retraction counts as new.
    #[must_use]
    pub fn read(snapshot: &Snapshot) -> RepeatedRetractions {
        let bytes = snapshot.meta(KEY).ok().flatten().unwrap_or_default();
        let (numbers, _) = bytes.as_chunks();
        let (pairs, _) = numbers.as_chunks();

        let mut times = BTreeMap::new();
        for pair in pairs {
            let [position, at] = pair.map(u64::from_be_bytes);
            times.insert(Position(position), WallMs(at));
        }
        RepeatedRetractions(times)
    }

    /// Returns the original time of the row at `position`, if it is a repeated retraction.
    #[must_use]
    pub fn first_stored_at(&self, position: Position) -> Option<WallMs> {
        self.0.get(&position).copied()
    }

    /// Finds the retractions after the position `after` of the `rebuilt` store that were in effect in its `source`.
    pub(super) fn find(
        views: &Views,
        source: &Snapshot,
        rebuilt: &Snapshot,
        after: Position,
    ) -> Result<RepeatedRetractions, ReadError> {
        let earlier = RepeatedRetractions::read(source);
        let mut in_effect = BTreeMap::<RecordId, BTreeMap<Location, WallMs>>::new();
        visit_rows(views, source, Position(0), |row| {
            if is_restoration(row) {
                in_effect.remove(&row.record);
            } else if let Some(location) = retracted_change(row) {
                let at = earlier
                    .first_stored_at(row.position)
                    .unwrap_or(row.received);
                in_effect
                    .entry(row.record)
                    .or_default()
                    .insert(location, at);
            }
        })?;

        let mut times = BTreeMap::new();
        visit_rows(views, rebuilt, after, |row| {
            if let Some(location) = retracted_change(row)
                && let Some(at) = in_effect.get(&row.record).and_then(|it| it.get(&location))
            {
                times.insert(row.position, *at);
            }
        })?;
        Ok(RepeatedRetractions(times))
    }

    pub(super) fn save(&self, commit: &mut Commit) {
        if self.0.is_empty() {
            return;
        }

        let numbers = self.0.iter().flat_map(|(position, at)| [position.0, at.0]);
        let bytes = numbers.flat_map(u64::to_be_bytes).collect();
        commit.meta.push((KEY, bytes));
    }
}

fn retracted_change(row: &StreamRow) -> Option<Location> {
    let is_retraction = event_type(row.kind).is_some_and(EventType::is_retraction);
    is_retraction.then_some((row.log, row.seq, row.change_index))
}

/// Calls `visit` with each stream row after the position `after`.
fn visit_rows(
    views: &Views,
    snapshot: &Snapshot,
    mut after: Position,
    mut visit: impl FnMut(&StreamRow),
) -> Result<(), ReadError> {
    loop {
        let page = snapshot.stream_after(after, PAGE_ROWS)?;
        for row in &page.rows {
            visit(&views.origins.unmasked(*row));
        }

        match page.last {
            Some(last) if page.has_more => after = last,
            _ => return Ok(()),
        }
    }
}
