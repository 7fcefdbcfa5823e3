//! A read-only view of a damaged engine that skips whatever it cannot read.

use std::fmt;
use std::ops::ControlFlow;
use std::sync::Arc;

use crate::Space;
use crate::corruption::verify_checksum;
use crate::engine::journal::Replay;
use crate::engine::{
    Batch, Direction, Engine, EngineError, EngineKind, EngineSnapshot, Health, KeyRange, Visitor,
};

/// The rows of an engine and its journal that can be reached and have a valid checksum.
#[derive(Clone)]
pub(super) struct IntactRows {
    engine: Arc<dyn Engine>,
    journal: Arc<Option<Replay>>,
}

impl IntactRows {
    pub(super) fn new(engine: Box<dyn Engine>, journal: Option<Replay>) -> IntactRows {
        IntactRows {
            engine: engine.into(),
            journal: Arc::new(journal),
        }
    }

    /// Returns the number of rows that the engine has counted in `space`.
    pub(super) fn written(&self, space: Space) -> Option<u64> {
        self.raw().and_then(|rows| rows.len(space)).ok()
    }

    pub(super) fn are_all_intact(&self, space: Space) -> bool {
        let mut intact = 0;
        let scanned =
            self.scan_until_error(space, KeyRange::ALL, Direction::Forward, &mut |_, _| {
                intact += 1;
                ControlFlow::Continue(())
            });
        scanned.is_ok() && self.written(space) == Some(intact)
    }

    /// Takes a new snapshot. An error can invalidate the previous one.
    pub(super) fn raw(&self) -> Result<Box<dyn EngineSnapshot>, EngineError> {
        let base = self.engine.snapshot()?;
        Ok(match &*self.journal {
            Some(journal) => journal.overlay(base),
            None => base,
        })
    }

    fn scan_until_error(
        &self,
        space: Space,
        range: KeyRange<'_>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<(), EngineError> {
        self.raw()?
            .scan(space, range, direction, &mut |key, stored| {
                // A damaged branch page can lead outside the range.
                let is_in_range = range.from.is_none_or(|from| from <= key)
                    && range.to.is_none_or(|to| key <= to);
                if is_in_range && verify_checksum(space, key, stored).is_ok() {
                    visit(key, stored)
                } else {
                    ControlFlow::Continue(())
                }
            })
    }
}

impl EngineSnapshot for IntactRows {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Vec<u8>>, EngineError> {
        let stored = self
            .raw()
            .and_then(|rows| rows.get(space, key))
            .unwrap_or_default();
        Ok(stored.filter(|stored| verify_checksum(space, key, stored).is_ok()))
    }

    fn scan(
        &self,
        space: Space,
        range: KeyRange<'_>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<(), EngineError> {
        if matches!(space, Space::Ids | Space::Recent) {
            return Ok(());
        }

        let mut last = Vec::new();
        let scanned = self.scan_until_error(space, range, direction, &mut |key, stored| {
            key.clone_into(&mut last);
            visit(key, stored)
        });
        if scanned.is_ok() || direction == Direction::Reverse {
            return Ok(());
        }

        // Reach the rows behind the damaged page from the other end.
        let mut keys = Vec::new();
        let _ends_at_damage =
            self.scan_until_error(space, range, Direction::Reverse, &mut |key, _| {
                if *key <= *last {
                    return ControlFlow::Break(());
                }
                keys.push(key.to_vec());
                ControlFlow::Continue(())
            });
        for key in keys.iter().rev() {
            if let Some(stored) = self.get(space, key)?
                && visit(key, &stored).is_break()
            {
                break;
            }
        }

        Ok(())
    }

    fn len(&self, space: Space) -> Result<u64, EngineError> {
        let mut intact = 0;
        self.scan(space, KeyRange::ALL, Direction::Forward, &mut |_, _| {
            intact += 1;
            ControlFlow::Continue(())
        })?;
        Ok(intact)
    }
}

impl Engine for IntactRows {
    fn commit(&self, _: &Batch) -> Result<(), EngineError> {
        Err(EngineError::Closed)
    }

    fn snapshot(&self) -> Result<Box<dyn EngineSnapshot>, EngineError> {
        Ok(Box::new(self.clone()))
    }

    fn health(&self) -> Health {
        self.engine.health()
    }

    fn kind(&self) -> EngineKind {
        self.engine.kind()
    }

    fn disk_bytes(&self) -> u64 {
        self.engine.disk_bytes()
    }
}

impl fmt::Debug for IntactRows {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("IntactRows").field(&self.engine).finish()
    }
}
