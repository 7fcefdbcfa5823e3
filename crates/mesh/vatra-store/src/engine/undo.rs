//! Undo log that provides snapshot isolation for an engine without snapshots.
//!
//! Each commit records the previous values of its rows. A snapshot of generation g sees each row as it was before the
//! first commit after g, or its current value if there is none. A commit is published only once it is durable, so
//! readers never see rows that a power failure could lose.

use std::collections::BTreeMap;
use std::ops::RangeBounds;

/// Maximum number of previous values. Beyond it, the oldest snapshots are invalidated.
pub(crate) const UNDO_ROWS_MAX: usize = 1_000_000;

/// The previous values that open snapshots may need.
#[derive(Debug, Default)]
pub(crate) struct UndoLog {
    /// The generation of the last durable commit, which new snapshots see.
    published: u64,
    /// Snapshots below this generation are invalid.
    floor: u64,
    /// The previous values of each row, oldest first, each tagged with the generation that overwrote it.
    rows: BTreeMap<Vec<u8>, Vec<PreviousValue>>,
    row_count: usize,
    /// The number of open snapshots of each generation.
    open: BTreeMap<u64, usize>,
}

#[derive(Debug)]
struct PreviousValue {
    generation: u64,
    value: Option<Vec<u8>>,
}

impl UndoLog {
    /// Records the value of a row before the next commit changes it.
    ///
    /// Further calls for the same row are ignored until the commit is published, so a partly failed commit can be
    /// retried.
    pub(crate) fn record(&mut self, key: &[u8], value: Option<Vec<u8>>) {
        let generation = self.published + 1;
        let olds = self.rows.entry(key.to_vec()).or_default();
        if olds.last().is_none_or(|last| last.generation < generation) {
            olds.push(PreviousValue { generation, value });
            self.row_count += 1;
        }
    }

    /// Returns the previous values of the rows that the unpublished commit may have changed.
    pub(crate) fn unpublished(&self) -> Vec<(Vec<u8>, Option<Vec<u8>>)> {
        let changed = self.rows.iter().filter_map(|(key, olds)| {
            let last = olds
                .last()
                .filter(|last| last.generation > self.published)?;
            Some((key.clone(), last.value.clone()))
        });
        changed.collect()
    }

    /// Makes the next commit visible to new snapshots. Call this once it is durable.
    pub(crate) fn publish(&mut self) {
        self.published += 1;
        self.prune();
    }

    /// Opens a snapshot and returns its generation.
    pub(crate) fn begin(&mut self) -> u64 {
        *self.open.entry(self.published).or_default() += 1;
        self.published
    }

    /// Closes a snapshot of `generation`.
    pub(crate) fn end(&mut self, generation: u64) {
        if let Some(count) = self.open.get_mut(&generation) {
            *count -= 1;
            if *count == 0 {
                self.open.remove(&generation);
            }
        }
        self.prune();
    }

    /// Returns whether snapshots of `generation` were invalidated.
    pub(crate) fn is_invalidated(&self, generation: u64) -> bool {
        generation < self.floor
    }

    /// Returns the value of a row at `generation`, if it has changed since. `Some(None)` means that it did not exist.
    pub(crate) fn old(&self, key: &[u8], generation: u64) -> Option<Option<&[u8]>> {
        first_after(self.rows.get(key)?, generation)
    }

    /// Returns the rows in `range` that have changed since `generation`, with their values at that generation.
    pub(crate) fn old_range(
        &self,
        range: impl RangeBounds<Vec<u8>>,
        generation: u64,
    ) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        self.rows
            .range::<Vec<u8>, _>(range)
            .filter_map(move |(key, olds)| Some((key.as_slice(), first_after(olds, generation)?)))
    }

    /// Discards the previous values that no open snapshot needs.
    fn prune(&mut self) {
        if self.row_count > UNDO_ROWS_MAX {
            self.floor = self.published;
        }

        let oldest = self
            .open
            .range(self.floor..)
            .next()
            .map_or(self.published, |(generation, _)| *generation);

        if self.row_count == 0 {
            return;
        }

        let mut kept = 0;
        self.rows.retain(|_, olds| {
            olds.retain(|old| old.generation > oldest);
            kept += olds.len();
            !olds.is_empty()
        });
        self.row_count = kept;
    }
}

fn first_after(olds: &[PreviousValue], generation: u64) -> Option<Option<&[u8]>> {
    olds.iter()
        .find(|old| old.generation > generation)
        .map(|old| old.value.as_deref())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_sees_previous_values_until_closed() {
        let mut undo = UndoLog::default();
        undo.record(b"a", None);
        assert_eq!(
            undo.old(b"a", 0),
            Some(None),
            "unpublished rows must be hidden"
        );

        undo.publish();
        assert_eq!(undo.row_count, 0, "no snapshot needs generation 0");

        let first = undo.begin();
        undo.record(b"a", Some(b"1".to_vec()));
        undo.record(b"a", Some(b"never".to_vec()));
        undo.publish();
        undo.record(b"a", Some(b"2".to_vec()));
        undo.publish();
        assert_eq!(undo.old(b"a", first), Some(Some(&b"1"[..])));
        assert_eq!(undo.old(b"a", first + 1), Some(Some(&b"2"[..])));
        assert_eq!(undo.old(b"a", first + 2), None);

        undo.end(first);
        assert_eq!(undo.row_count, 0);
    }

    #[test]
    fn unpublished_rows_can_be_rolled_back() {
        let mut undo = UndoLog::default();
        undo.record(b"a", Some(b"old".to_vec()));
        undo.record(b"b", None);
        assert_eq!(
            undo.unpublished(),
            [
                (b"a".to_vec(), Some(b"old".to_vec())),
                (b"b".to_vec(), None)
            ]
        );

        undo.publish();
        assert_eq!(undo.unpublished(), []);
    }
}
