//! The retractions and restorations that a rebuild repeats, and their original times.
//!
//! A consumer may not have received them yet, so a rebuild puts them at the end of the stream, where they look new. A sink
//! would then tell its receiver of all past erasures again. The rows cannot keep their old times, because times only fall
//! when the clock is corrected.

use std::collections::BTreeMap;

use vatra_projection::views::{Views, event_type, is_restoration, is_restriction};
use vatra_protocol::{LogId, Position, RecordId, Seq, WallMs};
use vatra_schema::event::EventType;
use vatra_schema::view::View;
use vatra_store::{Commit, MetaKey, ReadError, Snapshot, StreamRow};

use crate::CoreError;

const KEY: MetaKey = MetaKey::new("repeated retractions");
/// Number of stream rows in one read.
const PAGE_ROWS: usize = 4_096;

/// The time at which this node first stored each retraction or restoration that a rebuild has repeated, by its position.
///
/// It also has the rows of the changes that a quarantine withholds, with the time of their retraction, because no cursor
/// covers those.
#[derive(Debug, Default)]
pub struct RepeatedRetractions(BTreeMap<Position, WallMs>);

/// The change that a row refers to.
type Location = (LogId, Seq, u16);

/// The retractions and restorations in the stream of a store, with their original times.
#[derive(Default)]
pub(super) struct Withdrawals {
    /// The retractions that are still in effect.
    retracted: BTreeMap<RecordId, BTreeMap<Location, WallMs>>,
    /// The records that have been restored since their last retraction.
    restored: BTreeMap<RecordId, WallMs>,
}

/// The last stream position of a rebuilt store after each of the steps that follow the replay.
#[derive(Clone, Copy)]
pub(super) struct StepEnds {
    pub(super) entries: Position,
    pub(super) quarantine: Position,
}

impl Withdrawals {
    /// Reads the stream of `source`. `views` must have the rebuilt records.
    pub(super) fn read(views: &Views, source: &Snapshot) -> Result<Withdrawals, CoreError> {
        let earlier = RepeatedRetractions::read(source);
        let mut found = Withdrawals::default();
        visit_rows(views, source, Position(0), |row| {
            let at = earlier.first_stored_at(row.position);
            found.add(row, at.unwrap_or(row.received));
        })?;

        // A part has no events, so consumers learn of its restoration through its alert.
        let rebuilt = views.reader.snapshot()?;
        for (record, at) in found.restored.clone() {
            if let Some(View::Part(part)) = views.view(&rebuilt, record)? {
                found.restored.remove(&record);
                let latest = found.restored.entry(part.alert).or_default();
                *latest = at.max(*latest);
            }
        }

        Ok(found)
    }

    /// Counts as restored the retracted records that the rebuilt store of `views` does not retract. A backup can have
    /// entries that were deleted under a statement which is void now.
    pub(super) fn add_recovered(&mut self, views: &Views, ends: StepEnds) -> Result<(), ReadError> {
        let mut recovered = self.retracted.clone();
        visit_rows(views, &views.reader.snapshot()?, ends.entries, |row| {
            if is_retraction(row) {
                recovered.remove(&row.record);
            }
        })?;

        for (record, retracted) in recovered {
            let latest = retracted.into_values().max();
            self.restored.extend(latest.map(|at| (record, at)));
        }
        Ok(())
    }

    fn add(&mut self, row: &StreamRow, at: WallMs) {
        let record = row.record;
        if is_retraction(row) {
            let retracted = self.retracted.entry(record).or_default();
            retracted.insert(location_of(row), at);
            self.restored.remove(&record);
            return;
        }

        // A retracted change that gets another row is in effect again.
        let retracted = self
            .retracted
            .get_mut(&record)
            .filter(|_| shows_change(row));
        let is_applied_again = retracted.is_some_and(|it| it.remove(&location_of(row)).is_some());
        if is_applied_again || is_restoration(row) {
            self.restored.insert(record, at);
        }
    }

    /// Returns the records that have been restored since their last retraction.
    pub(super) fn restored(&self) -> impl Iterator<Item = RecordId> {
        self.restored.keys().copied()
    }
}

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

    /// Returns the original time of the row at `position`, if it is repeated.
    #[must_use]
    pub fn first_stored_at(&self, position: Position) -> Option<WallMs> {
        self.0.get(&position).copied()
    }

    /// Finds the rows of the rebuilt store of `views` that repeat the `earlier` withdrawals of its source.
    pub(super) fn find(
        views: &Views,
        earlier: &Withdrawals,
        ends: StepEnds,
    ) -> Result<RepeatedRetractions, ReadError> {
        let rebuilt = views.reader.snapshot()?;
        let mut times = BTreeMap::new();
        let mut withheld = BTreeMap::new();
        visit_rows(views, &rebuilt, ends.entries, |row| {
            let retracted = earlier.retracted.get(&row.record);
            let mut at = retracted.and_then(|it| it.get(&location_of(row)));

            if is_restoration(row) {
                at = earlier.restored.get(&row.record);
            } else if !is_retraction(row) {
                at = None;
            } else if row.position <= ends.quarantine {
                // A change that arrived while its record was withheld has had no event. The replay applies it, so it is
                // retracted with the others.
                at = at.or_else(|| retracted?.values().max());
                withheld.extend(at.map(|at| (location_of(row), *at)));
            }

            times.extend(at.map(|at| (row.position, *at)));
        })?;

        if !withheld.is_empty() {
            visit_rows(views, &rebuilt, Position(0), |row| {
                if row.position <= ends.entries && !row.is_notice() {
                    let at = withheld.get(&location_of(row));
                    times.extend(at.map(|at| (row.position, *at)));
                }
            })?;
        }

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

/// Returns whether the whole change of `row` took effect with it.
pub(super) fn shows_change(row: &StreamRow) -> bool {
    !row.is_notice() && !is_retraction(row) && !is_restriction(row)
}

fn is_retraction(row: &StreamRow) -> bool {
    event_type(row.kind).is_some_and(EventType::is_retraction)
}

fn location_of(row: &StreamRow) -> Location {
    (row.log, row.seq, row.change_index)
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
