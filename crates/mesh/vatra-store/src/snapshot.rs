//! Point-in-time reads of a store, with checksum verification of every value.

mod stream;

use std::ops::ControlFlow;
use std::sync::Arc;

use thiserror::Error;
use vatra_protocol::{EntryHash, LogId, RecordId, Seq};

use crate::corruption::{Corruption, CorruptionKind, verify_checksum};
use crate::engine::{Direction, EngineError, EngineSnapshot, KeyRange};
use crate::id_filter::IdFilter;
use crate::page::{PAGE_ROWS_MAX, Page, PageBuilder, PageLimits, merge_recent};
use crate::recent::RecentIds;
use crate::rows::{
    EntryRow, IdRow, MetaKey, StrayRow, entry_key, parse_entry_key, parse_stray_key, stray_key,
};
use crate::scrub::CorruptionTracker;
use crate::space::Space;

/// An error returned when a row cannot be read.
#[derive(Debug, Error)]
pub enum ReadError {
    /// The row is corrupt and is not served. It must be fetched from a peer or rebuilt.
    #[error("{0}")]
    Corrupt(#[from] Corruption),
    /// The engine failed to read.
    #[error("{0}")]
    Engine(#[from] EngineError),
}

/// The number of rows of each kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// The number of entries.
    pub entries: u64,
    /// The number of logs.
    pub logs: u64,
    /// The number of entries past forks.
    pub strays: u64,
    /// The number of records that have, or once had, a stream row.
    pub records: u64,
    /// The number of document rows, including segments.
    pub documents: u64,
    /// The number of stream rows.
    pub changes: u64,
}

/// A stored segment of a document.
#[derive(Debug)]
pub struct SegmentRow {
    /// The key of the segment within its document.
    pub key: Vec<u8>,
    /// The contents, or an error if they are corrupt.
    pub bytes: Result<Vec<u8>, ReadError>,
}

/// A page of small key-value rows.
pub type SmallRows = Page<(Vec<u8>, Vec<u8>), Vec<u8>>;

/// A consistent point-in-time view of a store.
///
/// An open snapshot prevents disk space from being reused, so drop it promptly.
pub struct Snapshot {
    pub(crate) engine: Box<dyn EngineSnapshot>,
    pub(crate) recent: Arc<RecentIds>,
    pub(crate) id_filter: Option<Arc<IdFilter>>,
    pub(crate) corruption: Arc<CorruptionTracker>,
}

impl Snapshot {
    /// Returns the packed bytes of an entry, or `None` if it is not stored.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn entry(&self, log: LogId, seq: Seq) -> Result<Option<Vec<u8>>, ReadError> {
        self.value(Space::Entries, &entry_key(log, seq))
    }

    /// Returns the entries of `log` in `from..=to`, in ascending order. Gaps are skipped.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn entries(
        &self,
        log: LogId,
        from: Seq,
        to: Seq,
        limits: PageLimits,
    ) -> Result<Page<EntryRow, Seq>, ReadError> {
        self.entry_page(log, from, to, limits, Direction::Forward)
    }

    /// Returns the entries of `log` in `from..=to`, in descending order. Gaps are skipped.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn entries_reverse(
        &self,
        log: LogId,
        from: Seq,
        to: Seq,
        limits: PageLimits,
    ) -> Result<Page<EntryRow, Seq>, ReadError> {
        self.entry_page(log, from, to, limits, Direction::Reverse)
    }

    /// Returns the entries of all logs in key order, starting after `after` or at the first one.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn entries_after(
        &self,
        after: Option<(LogId, Seq)>,
        limits: PageLimits,
    ) -> Result<Page<EntryRow, (LogId, Seq)>, ReadError> {
        let from = after.map(|(log, seq)| successor(&entry_key(log, seq)));
        let range = KeyRange {
            from: from.as_deref(),
            to: None,
        };
        self.page(
            Space::Entries,
            range,
            Direction::Forward,
            limits,
            parse_entry_key,
            |(log, seq), value| {
                Some(EntryRow {
                    log,
                    seq,
                    bytes: value.to_vec(),
                })
            },
        )
    }

    /// Returns the metadata of `log`, in the caller's encoding.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn log_row(&self, log: LogId) -> Result<Option<Vec<u8>>, ReadError> {
        self.value(Space::Logs, &log.0)
    }

    /// Returns the metadata of all logs in one page. The storage quota bounds their number.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn log_rows(&self) -> Result<Page<(LogId, Vec<u8>), LogId>, ReadError> {
        let mut all: Page<(LogId, Vec<u8>), LogId> = Page::empty();
        loop {
            let from = all.last.map(|log| successor(&log.0));
            let range = KeyRange {
                from: from.as_deref(),
                to: None,
            };

            let limits = PageLimits::rows(PAGE_ROWS_MAX);
            let row = |log, value: &[u8]| Some((log, value.to_vec()));
            let page = self.page(
                Space::Logs,
                range,
                Direction::Forward,
                limits,
                LogId::from_slice,
                row,
            )?;
            all.rows.extend(page.rows);
            all.corrupt.extend(page.corrupt);
            all.last = page.last.or(all.last);

            if !page.has_more || page.last.is_none() {
                return Ok(all);
            }
        }
    }

    /// Returns the rows that list the entries past the fork of `log`.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn strays(
        &self,
        log: LogId,
        limits: PageLimits,
    ) -> Result<Page<StrayRow, (LogId, Seq, EntryHash)>, ReadError> {
        let from = stray_key(log, Seq(0), EntryHash::ZERO);
        let to = stray_key(log, Seq(u64::MAX), EntryHash([0xff; 32]));
        let range = KeyRange {
            from: Some(&from),
            to: Some(&to),
        };
        self.page(
            Space::Strays,
            range,
            Direction::Forward,
            limits,
            parse_stray_key,
            |(log, seq, hash), value| {
                Some(StrayRow {
                    log,
                    seq,
                    hash,
                    bytes: value.to_vec(),
                })
            },
        )
    }

    /// Returns the ID row of `record`, or `None` if the record is unknown.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn id(&self, record: RecordId) -> Result<Option<IdRow>, ReadError> {
        if let Some(filter) = &self.id_filter
            && !filter.may_contain(record)
        {
            return Ok(None);
        }
        match self.recent.id(record) {
            Some(id) if id == IdRow::DELETED => return Ok(None),
            Some(id) => return Ok(Some(id)),
            None => {}
        }

        let Some(value) = self.value(Space::Ids, &record.0)? else {
            return Ok(None);
        };
        self.decoded(Space::Ids, &record.0, IdRow::decode(&value))
            .map(Some)
    }

    /// Returns up to `limit` ID rows in ID order, starting after `after` or at the first record.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn ids_after(
        &self,
        after: Option<RecordId>,
        limit: usize,
    ) -> Result<Page<(RecordId, IdRow), RecordId>, ReadError> {
        let start = match after {
            None => RecordId([0; 16]),
            Some(after) => match u128::from_be_bytes(after.0).checked_add(1) {
                None => return Ok(Page::empty()),
                Some(next) => RecordId(next.to_be_bytes()),
            },
        };

        let range = KeyRange {
            from: Some(&start.0),
            to: None,
        };
        let stored = self.page(
            Space::Ids,
            range,
            Direction::Forward,
            PageLimits::rows(limit),
            RecordId::from_slice,
            |record, value| Some((record, IdRow::decode(value)?)),
        )?;
        Ok(merge_recent(
            stored,
            self.recent.iter_from(start),
            limit.min(PAGE_ROWS_MAX),
        ))
    }

    /// Returns the document of `record` in the caller's encoding, or `None` if the record was never edited.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn document(&self, record: RecordId) -> Result<Option<Vec<u8>>, ReadError> {
        self.value(Space::Documents, &record.0)
    }

    /// Returns all segments of the document of `record` in key order, each with its key.
    ///
    /// # Errors
    /// Fails if the engine cannot be read. A corrupt segment is returned as an error beside its key.
    pub fn segments(&self, record: RecordId) -> Result<Vec<SegmentRow>, ReadError> {
        let from = successor(&record.0);
        let range = KeyRange {
            from: Some(&from),
            to: None,
        };

        let mut segments = Vec::new();
        self.engine.scan(
            Space::Documents,
            range,
            Direction::Forward,
            &mut |key, stored| {
                let Some(suffix) = key.strip_prefix(&record.0) else {
                    return ControlFlow::Break(());
                };

                let bytes = match verify_checksum(Space::Documents, key, stored) {
                    Ok(bytes) => Ok(bytes.to_vec()),
                    Err(corruption) => Err(self.corruption_error(corruption)),
                };
                segments.push(SegmentRow {
                    key: suffix.to_vec(),
                    bytes,
                });
                ControlFlow::Continue(())
            },
        )?;

        Ok(segments)
    }

    /// Returns a store-wide value.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn meta(&self, key: MetaKey) -> Result<Option<Vec<u8>>, ReadError> {
        self.value(Space::Meta, key.as_bytes())
    }

    /// Returns the value of an auxiliary index row.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn index(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        self.value(Space::Index, key)
    }

    /// Returns up to `limit` index rows whose keys start with `prefix`, in ascending order, starting after `after`.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn index_with_prefix(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<SmallRows, ReadError> {
        let from = match after {
            Some(key) => successor(key),
            None => prefix.to_vec(),
        };
        let range = KeyRange {
            from: Some(&from),
            to: None,
        };
        self.small_rows(Space::Index, prefix, range, Direction::Forward, limit)
    }

    /// Returns up to `limit` index rows whose keys start with `prefix`, in descending order, starting at `last`.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn index_up_to(
        &self,
        prefix: &[u8],
        last: &[u8],
        limit: usize,
    ) -> Result<SmallRows, ReadError> {
        let range = KeyRange {
            from: Some(prefix),
            to: Some(last),
        };
        self.small_rows(Space::Index, prefix, range, Direction::Reverse, limit)
    }

    fn small_rows(
        &self,
        space: Space,
        prefix: &[u8],
        range: KeyRange<'_>,
        direction: Direction,
        limit: usize,
    ) -> Result<SmallRows, ReadError> {
        let mut page = Page::empty();
        let limits = PageLimits::rows(limit);
        let mut builder = PageBuilder::new(&mut page, limits);
        self.engine
            .scan(space, range, direction, &mut |key, stored| {
                if !key.starts_with(prefix) || builder.is_full() {
                    return ControlFlow::Break(());
                }
                let row =
                    verify_checksum(space, key, stored).map(|value| (key.to_vec(), value.to_vec()));
                builder.add(key.to_vec(), stored.len(), row);
                ControlFlow::Continue(())
            })?;
        self.record_corruption(&page.corrupt);
        Ok(page)
    }

    /// Returns all rows of the site state in one page. There are a few hundred.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn site_rows(&self) -> Result<SmallRows, ReadError> {
        self.small_rows(
            Space::Site,
            &[],
            KeyRange::ALL,
            Direction::Forward,
            PAGE_ROWS_MAX,
        )
    }

    /// Returns the number of rows of each kind. Takes constant time, except with sled, which scans the rows.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn counts(&self) -> Result<Counts, ReadError> {
        Ok(Counts {
            entries: self.engine.len(Space::Entries)?,
            logs: self.engine.len(Space::Logs)?,
            strays: self.engine.len(Space::Strays)?,
            records: self.recent.record_count(),
            documents: self.engine.len(Space::Documents)?,
            changes: self.engine.len(Space::Stream)?,
        })
    }

    /// Returns the engine snapshot, for checks that need unverified rows.
    pub(crate) fn raw(&self) -> &dyn EngineSnapshot {
        &*self.engine
    }

    fn entry_page(
        &self,
        log: LogId,
        from: Seq,
        to: Seq,
        limits: PageLimits,
        direction: Direction,
    ) -> Result<Page<EntryRow, Seq>, ReadError> {
        let from = entry_key(log, from);
        let to = entry_key(log, to);
        let range = KeyRange {
            from: Some(&from),
            to: Some(&to),
        };

        let seq_of = |key: &[u8]| parse_entry_key(key).map(|(_, seq)| seq);
        self.page(
            Space::Entries,
            range,
            direction,
            limits,
            seq_of,
            |seq, value| {
                Some(EntryRow {
                    log,
                    seq,
                    bytes: value.to_vec(),
                })
            },
        )
    }

    /// Reads the rows of `range` up to `limits`. Corrupt rows are listed separately and skipped.
    fn page<T, K: Copy>(
        &self,
        space: Space,
        range: KeyRange<'_>,
        direction: Direction,
        limits: PageLimits,
        parse_key: impl Fn(&[u8]) -> Option<K>,
        decode: impl Fn(K, &[u8]) -> Option<T>,
    ) -> Result<Page<T, K>, ReadError> {
        let mut page = Page::empty();
        let mut builder = PageBuilder::new(&mut page, limits);
        self.engine
            .scan(space, range, direction, &mut |key, stored| {
                if builder.is_full() {
                    return ControlFlow::Break(());
                }

                let corruption = |kind| Corruption {
                    space,
                    key: key.to_vec(),
                    kind,
                };
                match parse_key(key) {
                    None => builder.add_corrupt(corruption(CorruptionKind::Key)),
                    Some(parsed) => {
                        let row = verify_checksum(space, key, stored).and_then(|value| {
                            decode(parsed, value).ok_or_else(|| corruption(CorruptionKind::Value))
                        });
                        builder.add(parsed, stored.len(), row);
                    }
                }

                ControlFlow::Continue(())
            })?;
        self.record_corruption(&page.corrupt);
        Ok(page)
    }

    fn value(&self, space: Space, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        let Some(mut stored) = self.engine.get(space, key)? else {
            return Ok(None);
        };
        match verify_checksum(space, key, &stored).map(<[u8]>::len) {
            Ok(len) => {
                stored.truncate(len);
                Ok(Some(stored))
            }
            Err(corruption) => Err(self.corruption_error(corruption)),
        }
    }

    fn decoded<T>(&self, space: Space, key: &[u8], row: Option<T>) -> Result<T, ReadError> {
        row.ok_or_else(|| {
            self.corruption_error(Corruption {
                space,
                key: key.to_vec(),
                kind: CorruptionKind::Value,
            })
        })
    }

    fn corruption_error(&self, corruption: Corruption) -> ReadError {
        self.record_corruption(std::slice::from_ref(&corruption));
        ReadError::Corrupt(corruption)
    }

    pub(crate) fn record_corruption(&self, corrupt: &[Corruption]) {
        for corruption in corrupt
            .iter()
            .filter(|corruption| self.corruption.record(corruption))
        {
            tracing::error!(%corruption, "corrupt row detected; it will not be served");
        }
    }
}

/// Returns the smallest key greater than `key`.
pub(crate) fn successor(key: &[u8]) -> Vec<u8> {
    let mut next = key.to_vec();
    next.push(0);
    next
}
