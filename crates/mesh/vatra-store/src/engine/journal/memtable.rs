//! The memtable: rows of recent commits that are not yet checkpointed into the engine.

use std::cmp::Ordering;
use std::ops::ControlFlow;
use std::sync::Arc;

use rpds::RedBlackTreeMapSync;

use crate::engine::memory::bound;
use crate::engine::{Batch, Direction, EngineError, EngineSnapshot, KeyRange, OpRef, Visitor};
use crate::space::Space;

/// A persistent map of the latest rows by key space and key. Clones share structure and are isolated from each other.
#[derive(Clone, Default)]
pub(super) struct Memtable {
    spaces: Arc<[RedBlackTreeMapSync<Vec<u8>, Row>; Space::COUNT]>,
    /// The number of the last commit inserted.
    last: u64,
}

#[derive(Clone, Debug)]
struct Row {
    /// The number of the commit that wrote or deleted the row.
    number: u64,
    /// The value, or `None` for a tombstone.
    value: Option<Vec<u8>>,
}

impl Memtable {
    pub(super) fn is_empty(&self) -> bool {
        self.spaces.iter().all(RedBlackTreeMapSync::is_empty)
    }

    /// Inserts the operations of commit `number`.
    pub(super) fn insert<'a>(&mut self, number: u64, ops: impl IntoIterator<Item = OpRef<'a>>) {
        self.last = number;
        let spaces = Arc::make_mut(&mut self.spaces);
        for op in ops {
            let row = Row {
                number,
                value: op.value.map(<[u8]>::to_vec),
            };
            spaces[op.space.slot()].insert_mut(op.key.to_vec(), row);
        }
    }

    /// Evicts the rows that were last written by commit `number` or an earlier one.
    pub(super) fn evict_through(&mut self, number: u64) {
        if self.last <= number {
            *self = Memtable {
                last: self.last,
                ..Memtable::default()
            };
            return;
        }
        for space in Arc::make_mut(&mut self.spaces) {
            let later = space.iter().filter(|(_, row)| row.number > number);
            *space = later.map(|(key, row)| (key.clone(), row.clone())).collect();
        }
    }

    /// Returns all rows and tombstones as one batch.
    pub(super) fn to_batch(&self) -> Batch {
        let mut batch = Batch::new();
        for (space, rows) in Space::ALL.into_iter().zip(self.spaces.iter()) {
            for (key, row) in rows {
                match &row.value {
                    Some(value) => batch.put(space, key, value),
                    None => batch.delete(space, key),
                }
            }
        }

        batch
    }
}

/// An engine snapshot with the memtable overlaid on it.
pub(super) struct MemtableSnapshot {
    pub(super) base: Box<dyn EngineSnapshot>,
    pub(super) rows: Memtable,
}

impl EngineSnapshot for MemtableSnapshot {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Vec<u8>>, EngineError> {
        match self.rows.spaces[space.slot()].get(key) {
            Some(row) => Ok(row.value.clone()),
            None => self.base.get(space, key),
        }
    }

    fn scan(
        &self,
        space: Space,
        range: KeyRange<'_>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<(), EngineError> {
        let rows = &self.rows.spaces[space.slot()];
        if rows.is_empty() || range.is_empty() {
            return self.base.scan(space, range, direction, visit);
        }

        let mut recent = rows.range::<[u8], _>((bound(range.from), bound(range.to)));
        let mut next = || match direction {
            Direction::Forward => recent.next(),
            Direction::Reverse => recent.next_back(),
        };
        let mut head = next();
        let mut is_stopped = false;

        // Merge the two sorted sequences. On equal keys, the memtable row replaces the engine's.
        self.base.scan(space, range, direction, &mut |key, value| {
            while let Some((recent_key, row)) = head {
                let order = match direction {
                    Direction::Forward => recent_key.as_slice().cmp(key),
                    Direction::Reverse => key.cmp(recent_key.as_slice()),
                };
                if order == Ordering::Greater {
                    break;
                }

                head = next();
                if let Some(value) = &row.value
                    && visit(recent_key, value).is_break()
                {
                    is_stopped = true;
                    return ControlFlow::Break(());
                }

                if order == Ordering::Equal {
                    return ControlFlow::Continue(());
                }
            }

            let flow = visit(key, value);
            is_stopped = flow.is_break();
            flow
        })?;

        while !is_stopped && let Some((key, row)) = head {
            head = next();
            if let Some(value) = &row.value {
                is_stopped = visit(key, value).is_break();
            }
        }
        Ok(())
    }

    fn len(&self, space: Space) -> Result<u64, EngineError> {
        let mut len = self.base.len(space)?;
        for (key, row) in &self.rows.spaces[space.slot()] {
            let was_there = self.base.get(space, key)?.is_some();
            len = len + u64::from(row.value.is_some()) - u64::from(was_there);
        }
        Ok(len)
    }
}
