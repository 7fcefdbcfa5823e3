//! Integrity check of a whole store: checksums, key formats, key order and references between key spaces.
//!
//! The caller checks the contents of entries and documents through an [`Inspector`].

use std::fmt;
use std::ops::ControlFlow;

use vatra_protocol::fork::stray_log;
use vatra_protocol::{LogId, Position, RecordId, Seq};

use crate::chain::CommitId;
use crate::corruption::{CorruptionKind, verify_checksum};
use crate::engine::{Direction, KeyRange};
use crate::reader::Reader;
use crate::recent;
use crate::rows::{
    EntryRow, IdRow, StreamRow, entry_key, history_key, parse_entry_key, parse_history_key,
    parse_position_key, parse_stray_key, position_key,
};
use crate::snapshot::{ReadError, Snapshot};
use crate::space::Space;

/// Maximum number of findings listed in a report. Further findings are only counted.
pub const FINDINGS_MAX: usize = 10_000;

/// Number of rows between calls to [`Inspector::progress`].
const PROGRESS_ROWS: u64 = 4096;

/// Validates row contents that are opaque to the store. The default methods accept every row.
pub trait Inspector {
    /// Reports that `done` of `total` rows have been checked.
    fn progress(&mut self, _done: u64, _total: u64) {}

    /// Checks a log row.
    ///
    /// # Errors
    /// Returns a description of the problem.
    fn log(&mut self, _log: LogId, _bytes: &[u8]) -> Result<(), String> {
        Ok(())
    }

    /// Checks the hashes and signature of an entry.
    ///
    /// # Errors
    /// Returns a description of the problem.
    fn entry(&mut self, _entry: &EntryRow) -> Result<(), String> {
        Ok(())
    }

    /// Checks that a stream row matches the change that it references in the packed entry.
    ///
    /// # Errors
    /// Returns a description of the problem.
    fn change(&mut self, _row: &StreamRow, _entry: &[u8]) -> Result<(), String> {
        Ok(())
    }

    /// Checks the document of an edited record.
    ///
    /// # Errors
    /// Returns a description of the problem.
    fn document(&mut self, _record: RecordId, _bytes: &[u8]) -> Result<(), String> {
        Ok(())
    }
}

/// An inspector that accepts every row, so that only the store's own structure is checked.
impl Inspector for () {}

/// The result of an integrity check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FsckReport {
    /// The number of rows checked in each key space, in the order of [`Space::ALL`].
    pub rows: [u64; Space::COUNT],
    /// The problems found, at most [`FINDINGS_MAX`].
    pub findings: Vec<Finding>,
    /// The total number of problems, including those not listed.
    pub findings_count: u64,
}

/// One problem found by an integrity check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The affected key space.
    pub space: Space,
    /// The key of the affected row, or empty if the problem concerns the whole key space.
    pub key: Vec<u8>,
    /// The kind of problem.
    pub kind: FindingKind,
}

/// A problem with a row or a key space.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "undocumented fields are self-explanatory")]
pub enum FindingKind {
    /// The row differs from the row that was written.
    Corrupt(CorruptionKind),
    /// The row follows a row with a greater or equal key.
    OutOfOrder,
    /// Stream positions are missing.
    Gap {
        /// The first missing position.
        first: Position,
        /// The last missing position.
        last: Position,
    },
    /// The row references a row that is missing or corrupt.
    Dangling {
        /// The key space of the referenced row.
        space: Space,
        key: Vec<u8>,
    },
    /// The row contradicts the row that it references.
    Inconsistent(&'static str),
    /// The [`Inspector`] rejected the row's contents.
    Content(String),
    /// The engine's row count differs from the number of rows scanned.
    CountMismatch {
        /// The count reported by the engine.
        recorded: u64,
        /// The number of rows scanned.
        found: u64,
    },
    /// The engine failed while scanning the key space.
    Unreadable(String),
}

impl FsckReport {
    /// Returns whether the check found no problems.
    #[must_use]
    pub fn is_clean(&self) -> bool {
        self.findings_count == 0
    }

    /// Returns the number of rows checked in `space`.
    #[must_use]
    pub fn rows_of(&self, space: Space) -> u64 {
        self.rows[space.slot()]
    }

    fn add(&mut self, space: Space, key: &[u8], kind: FindingKind) {
        self.findings_count += 1;
        if self.findings.len() < FINDINGS_MAX {
            self.findings.push(Finding {
                space,
                key: key.to_vec(),
                kind,
            });
        }
    }
}

impl Finding {
    /// Returns whether the finding is a corrupt or missing entry.
    ///
    /// A running node fetches such an entry again from peers. All other rows are derived from entries.
    #[must_use]
    pub fn concerns_entry(&self) -> bool {
        match &self.kind {
            FindingKind::Corrupt(_) => self.space == Space::Entries,
            FindingKind::Dangling { space, .. } => *space == Space::Entries,
            _ => false,
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.space)?;
        if !self.key.is_empty() {
            write!(f, " {}", Hex(&self.key))?;
        }
        write!(f, ": {}", self.kind)
    }
}

impl fmt::Display for FindingKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FindingKind::Corrupt(kind) => write!(f, "{kind}"),
            FindingKind::OutOfOrder => write!(f, "is out of order"),
            FindingKind::Gap { first, last } => {
                write!(f, "positions {first} to {last} are missing before it")
            }
            FindingKind::Dangling { space, key } => {
                write!(
                    f,
                    "refers to {space} {}, which is missing or corrupt",
                    Hex(key)
                )
            }
            FindingKind::Inconsistent(message) => write!(f, "{message}"),
            FindingKind::Content(message) => write!(f, "{message}"),
            FindingKind::CountMismatch { recorded, found } => {
                write!(f, "has {found} rows, but the engine reports {recorded}")
            }
            FindingKind::Unreadable(error) => write!(f, "scan failed: {error}"),
        }
    }
}

struct Hex<'a>(&'a [u8]);

impl fmt::Display for Hex<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for byte in self.0.iter() {
            write!(f, "{byte:02x}")?;
        }
        Ok(())
    }
}

/// Checks every row of one snapshot of the store, in a single pass with bounded memory.
///
/// # Errors
/// Returns [`ReadError`] if the store cannot be read at all. Partial read failures are reported as findings.
pub fn verify(reader: &Reader, inspector: &mut dyn Inspector) -> Result<FsckReport, ReadError> {
    let snapshot = reader.snapshot()?;
    let mut total = 0;
    for space in Space::ALL {
        total += snapshot.raw().len(space)?;
    }

    let mut checker = Checker {
        total,
        ..Checker::new(&snapshot, inspector)
    };

    // Check log rows first: an inspector needs a log's origin to verify its entries.
    checker.check_space(Space::Logs);
    for space in Space::ALL.into_iter().filter(|space| *space != Space::Logs) {
        checker.check_space(space);
    }

    checker.inspector.progress(checker.done, total);
    Ok(checker.report)
}

/// Checks rows in key order.
pub(crate) struct Checker<'a> {
    snapshot: &'a Snapshot,
    inspector: &'a mut dyn Inspector,
    pub(crate) report: FsckReport,
    gaps_up_to: Position,
    /// The key of the previous row.
    previous: Option<Vec<u8>>,
    done: u64,
    total: u64,
    /// The last entry read, cached because adjacent stream rows usually share an entry.
    entry: Option<((LogId, Seq), Vec<u8>)>,
}

impl<'a> Checker<'a> {
    pub(crate) fn new(snapshot: &'a Snapshot, inspector: &'a mut dyn Inspector) -> Checker<'a> {
        let gaps_up_to = snapshot.gaps_up_to().unwrap_or_default();
        Checker {
            snapshot,
            inspector,
            gaps_up_to,
            report: FsckReport::default(),
            previous: None,
            done: 0,
            total: 0,
            entry: None,
        }
    }

    /// Resumes the check after `key`.
    pub(crate) fn after(self, key: Option<&[u8]>) -> Checker<'a> {
        Checker {
            previous: key.map(<[u8]>::to_vec),
            ..self
        }
    }

    /// Checks the next row of `space`. `stored` includes the checksum.
    pub(crate) fn check_stored(&mut self, space: Space, key: &[u8], stored: &[u8]) {
        if self
            .previous
            .as_deref()
            .is_some_and(|previous| previous >= key)
        {
            self.report.add(space, key, FindingKind::OutOfOrder);
        }

        if space == Space::Stream {
            self.check_contiguous(key);
        }

        self.previous = Some(key.to_vec());
        let result = match verify_checksum(space, key, stored) {
            Ok(value) => self.check_row(space, key, value),
            Err(corruption) => Err(FindingKind::Corrupt(corruption.kind)),
        };
        if let Err(result) = result {
            self.report.add(space, key, result);
        }
    }

    fn check_space(&mut self, space: Space) {
        let snapshot = self.snapshot;
        let mut found = 0;
        self.previous = None;

        let scanned = snapshot.raw().scan(
            space,
            KeyRange::ALL,
            Direction::Forward,
            &mut |key, stored| {
                found += 1;
                self.step();
                self.check_stored(space, key, stored);
                ControlFlow::Continue(())
            },
        );
        self.report.rows[space.slot()] = found;

        if let Err(error) = scanned {
            self.report
                .add(space, &[], FindingKind::Unreadable(error.to_string()));
        } else if let Ok(recorded) = snapshot.raw().len(space)
            && recorded != found
        {
            self.report
                .add(space, &[], FindingKind::CountMismatch { recorded, found });
        }
    }

    fn step(&mut self) {
        self.done += 1;
        if self.done.is_multiple_of(PROGRESS_ROWS) {
            self.inspector.progress(self.done, self.total);
        }
    }

    fn check_contiguous(&mut self, key: &[u8]) {
        let Some(position) = parse_position_key(key) else {
            return;
        };

        let last = self
            .previous
            .as_deref()
            .and_then(parse_position_key)
            .unwrap_or_default()
            .max(self.gaps_up_to);
        if position.0 > last.0 + 1 {
            let gap = FindingKind::Gap {
                first: Position(last.0 + 1),
                last: Position(position.0 - 1),
            };
            self.report.add(Space::Stream, key, gap);
        }
    }

    fn check_row(&mut self, space: Space, key: &[u8], value: &[u8]) -> Result<(), FindingKind> {
        let bad_key = FindingKind::Corrupt(CorruptionKind::Key);
        let bad_value = FindingKind::Corrupt(CorruptionKind::Value);

        match space {
            Space::Entries => {
                let (log, seq) = parse_entry_key(key).ok_or(bad_key)?;
                let entry = EntryRow {
                    log,
                    seq,
                    bytes: value.to_vec(),
                };
                self.inspector.entry(&entry).map_err(FindingKind::Content)
            }
            Space::Logs => {
                let log = LogId::from_slice(key).ok_or(bad_key)?;
                self.inspector.log(log, value).map_err(FindingKind::Content)
            }
            Space::Strays => {
                let (log, seq, hash) = parse_stray_key(key).ok_or(bad_key)?;
                let stored = entry_key(stray_log(log, hash), seq);
                match self.snapshot.raw().get(Space::Entries, &stored) {
                    Ok(Some(_)) => Ok(()),
                    _ => Err(FindingKind::Dangling {
                        space: Space::Entries,
                        key: stored.to_vec(),
                    }),
                }
            }
            Space::Ids => {
                let record = RecordId::from_slice(key).ok_or(bad_key)?;
                let id = IdRow::decode(value).ok_or(bad_value)?;
                self.check_id(record, id)
            }
            Space::Recent => {
                parse_position_key(key).ok_or(bad_key)?;
                for (record, id) in recent::ids_of(value).ok_or(bad_value)? {
                    self.check_id(record, id)?;
                }
                Ok(())
            }
            Space::History => {
                let (record, position) = parse_history_key(key).ok_or(bad_key)?;
                self.check_record_at(record, position)
            }
            Space::Documents => {
                let (record, segment) = key.split_first_chunk().ok_or(bad_key)?;
                let record = RecordId(*record);
                self.require_id(record)?;
                if !segment.is_empty() {
                    // The inspector checks the segments together with their document.
                    return Ok(());
                }

                self.inspector
                    .document(record, value)
                    .map_err(FindingKind::Content)
            }
            Space::Stream => {
                let position = parse_position_key(key).ok_or(bad_key)?;
                let row = StreamRow::decode(position, value).ok_or(bad_value)?;
                self.check_stream_row(&row)
            }
            Space::Commits => {
                parse_position_key(key).ok_or(bad_key)?;
                CommitId::decode(key, value).map(drop).ok_or(bad_value)
            }
            Space::Index | Space::Meta | Space::Site => Ok(()),
        }
    }

    /// Checks that an ID row references two stream rows of its record, or none.
    fn check_id(&mut self, record: RecordId, id: IdRow) -> Result<(), FindingKind> {
        if id.latest == Position(0) && id.created == Position(0) {
            return Ok(());
        }

        if id.created <= self.gaps_up_to
            && self
                .snapshot
                .id(record)
                .is_ok_and(|present| present != Some(id))
        {
            // A later ID row supersedes this one.
            return Ok(());
        }

        if id.created > id.latest {
            return Err(FindingKind::Inconsistent(
                "has a latest position before its creation position",
            ));
        }

        self.check_record_at(record, id.created)?;

        if id.latest == id.created {
            Ok(())
        } else {
            self.check_record_at(record, id.latest)
        }
    }

    /// Checks that a stream row references an entry, and that its record's rows reference it.
    fn check_stream_row(&mut self, row: &StreamRow) -> Result<(), FindingKind> {
        if row.is_notice() {
            // A notice may outlive its record, and a rebuild copies it to a store that never had the record.
            return Ok(());
        }

        let id = self.require_id(row.record)?;
        if row.position < id.created || row.position > id.latest {
            return Err(FindingKind::Inconsistent(
                "is outside the position range of its record's ID row",
            ));
        }

        if row.position != id.created {
            let key = history_key(row.record, row.position);
            let present = matches!(self.snapshot.raw().get(Space::History, &key), Ok(Some(_)));
            if !present {
                return Err(FindingKind::Dangling {
                    space: Space::History,
                    key: key.to_vec(),
                });
            }
        }

        let entry_id = (row.log, row.seq);
        if self.entry.as_ref().is_none_or(|(at, _)| *at != entry_id) {
            let bytes = self.snapshot.entry(row.log, row.seq).ok().flatten();
            self.entry = bytes.map(|bytes| (entry_id, bytes));
        }

        let Some((_, bytes)) = &self.entry else {
            let key = crate::rows::entry_key(row.log, row.seq).to_vec();
            return Err(FindingKind::Dangling {
                space: Space::Entries,
                key,
            });
        };

        self.inspector
            .change(row, bytes)
            .map_err(FindingKind::Content)
    }

    fn require_id(&self, record: RecordId) -> Result<IdRow, FindingKind> {
        let id = self.snapshot.id(record).ok().flatten();
        id.ok_or_else(|| FindingKind::Dangling {
            space: Space::Ids,
            key: record.0.to_vec(),
        })
    }

    fn check_record_at(&self, record: RecordId, position: Position) -> Result<(), FindingKind> {
        match self.snapshot.stream_row(position) {
            Ok(Some(row)) if row.record == record => Ok(()),
            Ok(Some(_)) => Err(FindingKind::Inconsistent(
                "points at a stream row of another record",
            )),
            _ => Err(FindingKind::Dangling {
                space: Space::Stream,
                key: position_key(position).to_vec(),
            }),
        }
    }
}

#[cfg(test)]
mod tests;
