//! Snapshot reads of the stream and of record histories.

use std::ops::ControlFlow;

use vatra_protocol::{Position, RecordId};

use super::{ReadError, Snapshot};
use crate::chain::CommitId;
use crate::corruption::verify_checksum;
use crate::engine::{Direction, KeyRange};
use crate::page::{PAGE_CORRUPT_MAX, PAGE_ROWS_MAX, Page, PageLimits};
use crate::rows::{StreamRow, history_key, parse_history_key, parse_position_key, position_key};
use crate::space::Space;

impl Snapshot {
    /// Returns the last assigned stream position, or 0 for an empty store.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn last_position(&self) -> Result<Position, ReadError> {
        // Count corrupt rows after the last intact one only while their keys are contiguous, so that a corrupt key
        // cannot make the position jump.
        let mut corrupt_positions = Vec::new();
        let mut last_intact = Position(0);
        self.engine.scan(
            Space::Stream,
            KeyRange::ALL,
            Direction::Reverse,
            &mut |key, stored| {
                let position = parse_position_key(key);
                match (verify_checksum(Space::Stream, key, stored), position) {
                    (Ok(_), Some(position)) => {
                        last_intact = position;
                        return ControlFlow::Break(());
                    }
                    (_, Some(position)) => corrupt_positions.push(position),
                    (_, None) => {}
                }

                if corrupt_positions.len() < PAGE_CORRUPT_MAX {
                    ControlFlow::Continue(())
                } else {
                    ControlFlow::Break(())
                }
            },
        )?;

        let mut last = last_intact.max(self.gaps_up_to()?);
        for position in corrupt_positions.into_iter().rev() {
            if position.0 == last.0 + 1 {
                last = position;
            }
        }

        Ok(last)
    }

    /// Returns whether the commit `id` belongs to the history of this store. Erasure and pruning do not affect that.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn has_commit(&self, id: CommitId) -> Result<bool, ReadError> {
        let key = position_key(id.end);
        let value = self.value(Space::Commits, &key)?;
        let stored = value.and_then(|value| CommitId::decode(&key, &value));
        Ok(stored.unwrap_or_default() == id)
    }

    /// Returns the last intact link of the hash chain.
    pub(crate) fn last_commit(&self) -> Result<CommitId, ReadError> {
        let mut last = CommitId::default();
        let mut visit = |key: &[u8], stored: &[u8]| {
            let value = verify_checksum(Space::Commits, key, stored).ok();
            let Some(id) = value.and_then(|value| CommitId::decode(key, value)) else {
                return ControlFlow::Continue(());
            };

            last = id;
            ControlFlow::Break(())
        };

        self.engine.scan(
            Space::Commits,
            KeyRange::ALL,
            Direction::Reverse,
            &mut visit,
        )?;
        Ok(last)
    }

    /// Returns the position up to which stream rows may have been deleted.
    pub(crate) fn gaps_up_to(&self) -> Result<Position, ReadError> {
        match self.meta(crate::MetaKey::GAPS_UP_TO) {
            // The read has recorded the corruption, which triggers a rebuild of the store.
            Err(ReadError::Corrupt(_)) => Ok(Position(0)),
            row => Ok(row?
                .as_deref()
                .and_then(parse_position_key)
                .unwrap_or_default()),
        }
    }

    /// Returns the stream row at `position`, if any.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn stream_row(&self, position: Position) -> Result<Option<StreamRow>, ReadError> {
        let key = position_key(position);
        let Some(value) = self.value(Space::Stream, &key)? else {
            return Ok(None);
        };
        self.decoded(Space::Stream, &key, StreamRow::decode(position, &value))
            .map(Some)
    }

    /// Returns up to `limit` stream rows after `after`, oldest first.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn stream_after(
        &self,
        after: Position,
        limit: usize,
    ) -> Result<Page<StreamRow, Position>, ReadError> {
        let Some(first) = after.0.checked_add(1) else {
            return Ok(Page::empty());
        };

        let from = position_key(Position(first));
        self.stream_page(
            KeyRange {
                from: Some(&from),
                to: None,
            },
            Direction::Forward,
            limit,
        )
    }

    /// Returns up to `limit` stream rows before `before`, or from the end of the stream, newest first.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn stream_before(
        &self,
        before: Option<Position>,
        limit: usize,
    ) -> Result<Page<StreamRow, Position>, ReadError> {
        let to = match before {
            None => None,
            Some(Position(0)) => return Ok(Page::empty()),
            Some(before) => Some(position_key(Position(before.0 - 1))),
        };
        let range = KeyRange {
            from: None,
            to: to.as_ref().map(|key| &key[..]),
        };
        self.stream_page(range, Direction::Reverse, limit)
    }

    /// Returns the positions of up to `limit` changes of `record` after `after`, oldest first, including its create.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn history(
        &self,
        record: RecordId,
        after: Position,
        limit: usize,
    ) -> Result<Vec<Position>, ReadError> {
        let Some(id) = self.id(record)? else {
            return Ok(Vec::new());
        };

        let limit = limit.min(PAGE_ROWS_MAX);
        let mut positions = Vec::new();
        if id.created > after && limit > 0 {
            positions.push(id.created);
        }

        let Some(first) = after.0.checked_add(1) else {
            return Ok(positions);
        };

        let from = history_key(record, Position(first));
        let to = history_key(record, Position(u64::MAX));
        let range = KeyRange {
            from: Some(&from),
            to: Some(&to),
        };

        let limits = PageLimits::rows(limit.saturating_sub(positions.len()));
        let page = self.page(
            Space::History,
            range,
            Direction::Forward,
            limits,
            parse_history_key,
            |key, _| Some(key),
        )?;
        match page.corrupt.into_iter().next() {
            Some(corruption) => Err(corruption.into()),
            None => {
                positions.extend(page.rows.into_iter().map(|(_, position)| position));
                Ok(positions)
            }
        }
    }

    fn stream_page(
        &self,
        range: KeyRange<'_>,
        direction: Direction,
        limit: usize,
    ) -> Result<Page<StreamRow, Position>, ReadError> {
        self.page(
            Space::Stream,
            range,
            direction,
            PageLimits::rows(limit),
            parse_position_key,
            StreamRow::decode,
        )
    }
}
