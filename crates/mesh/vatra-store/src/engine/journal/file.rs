//! A write-ahead log file: a sequence of commit records, each with a number and a checksum.
//!
//! The file is filled once, so that an append changes no metadata and its fsync writes only the data. Each reuse of the
//! file mixes a new salt into the checksums, so stale records past the end are never mistaken for commits.

use std::fs::{File, OpenOptions};
use std::hash::{BuildHasher, Hasher, RandomState};
use std::io::{self, Read};
use std::ops::Range;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::durable_file::sync_parent;
use crate::engine::{Batch, OpRef};
use crate::fsync;
use crate::rows::FieldReader;
use crate::space::Space;

/// Size of a journal file in bytes.
pub(super) const JOURNAL_BYTES: u64 = 1024 * 1024;

/// The value of unused bytes. It is not zero, because a file system replaces lost data with zeros, and lost commits must
/// not look like unused space.
const FILL: u8 = 0xff;
/// The smallest unit in which a disk loses data, in bytes.
const SECTOR_BYTES: usize = 512;

/// Magic bytes at the start of a file that contains commits. The salt follows.
const MAGIC: &[u8; 8] = b"vatra-j1";
const FILE_HEADER_BYTES: usize = MAGIC.len() + 8;
/// Size of a record header: payload length, commit number and checksum.
const RECORD_HEADER_BYTES: usize = 4 + 8 + 8;
/// Size of an operation header: key space, value flag, key length and value length.
const OP_HEADER_BYTES: usize = 1 + 1 + 4 + 4;

/// A preallocated file to which commits are appended.
pub(super) struct JournalFile {
    path: PathBuf,
    /// The write handle, or `None` if the file is currently not writable.
    file: Option<File>,
    /// The offset of the next record, or 0 if the file is clear.
    len: u64,
    salt: u64,
}

/// One commit as stored in a journal file.
pub(super) struct Record {
    pub(super) number: u64,
    rows: Vec<u8>,
}

impl JournalFile {
    /// Opens the file and reads its commits. An unwritable file opens successfully but accepts no appends.
    ///
    /// Fails with `InvalidData` if the file is missing or damaged.
    pub(super) fn open(path: &Path) -> io::Result<(JournalFile, Vec<Record>)> {
        let bytes = read_file(path)?;
        let (records, len) = read_records(&bytes);
        if is_damaged(&bytes, len, records.last()) {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "the file is missing or damaged",
            ));
        }

        let file = open_for_writing(path);
        if let Err(error) = &file {
            tracing::warn!(file = %path.display(), %error, "failed to open the write-ahead log for writing; committing directly to the engine");
        }

        Ok((
            JournalFile {
                path: path.to_path_buf(),
                file: file.ok(),
                len,
                salt: 0,
            },
            records,
        ))
    }

    pub(super) fn len(&self) -> u64 {
        self.len
    }

    pub(super) fn is_clear(&self) -> bool {
        self.len == 0
    }

    pub(super) fn has_capacity(&self, batch: &Batch) -> bool {
        let needed = FILE_HEADER_BYTES
            + RECORD_HEADER_BYTES
            + batch.len() * OP_HEADER_BYTES
            + batch.byte_len();
        self.file.is_some() && self.len + needed as u64 <= JOURNAL_BYTES
    }

    /// Appends a commit and calls fsync. After an error, the commit may be on disk until the file is cleared.
    pub(super) fn append(&mut self, number: u64, batch: &Batch) -> io::Result<()> {
        let file = self
            .file
            .as_ref()
            .ok_or(io::ErrorKind::ReadOnlyFilesystem)?;

        let mut bytes = Vec::with_capacity(
            FILE_HEADER_BYTES
                + RECORD_HEADER_BYTES
                + batch.len() * OP_HEADER_BYTES
                + batch.byte_len(),
        );
        if self.len == 0 {
            self.salt = new_salt();
            bytes.extend(MAGIC);
            bytes.extend(self.salt.to_be_bytes());
        }

        let begin = bytes.len();
        bytes.extend([0; RECORD_HEADER_BYTES]);
        for op in batch.sorted() {
            let value = op.value.unwrap_or_default();
            bytes.extend([op.space as u8, u8::from(op.value.is_some())]);
            bytes.extend((op.key.len() as u32).to_be_bytes());
            bytes.extend((value.len() as u32).to_be_bytes());
            bytes.extend(op.key);
            bytes.extend(value);
        }

        let rows = &bytes[begin + RECORD_HEADER_BYTES..];
        let len = rows.len() as u32;
        let sum = checksum(self.salt, number, rows);
        let head = [
            &len.to_be_bytes()[..],
            &number.to_be_bytes(),
            &sum.to_be_bytes(),
        ]
        .concat();
        bytes[begin..begin + RECORD_HEADER_BYTES].copy_from_slice(&head);
        let at = self.len;

        // Mark the file as not clear before writing, because a failed write may leave data behind.
        self.len = at.max(FILE_HEADER_BYTES as u64);
        file.write_all_at(&bytes, at)?;
        fsync::sync_data(file)?;
        self.len = at + bytes.len() as u64;
        Ok(())
    }

    /// Overwrites the stale records in a cleared file.
    pub(super) fn wipe(&mut self) -> io::Result<()> {
        if !self.is_clear() {
            return Err(io::Error::other(
                "the write-ahead log contains commits that are not checkpointed",
            ));
        }

        // Drop the handle first, so that the file is reopened after a failure.
        self.file = None;
        let file = open_for_writing(&self.path)?;
        fill(&file)?;
        self.file = Some(file);
        Ok(())
    }

    /// Durably discards all commits by overwriting the file header.
    pub(super) fn clear(&mut self) -> io::Result<()> {
        if self.len == 0 {
            // The disk may have become writable since the file was opened.
            self.file = self
                .file
                .take()
                .or_else(|| open_for_writing(&self.path).ok());
            return Ok(());
        }

        let file = match self.file.take() {
            Some(file) => file,
            None => open_for_writing(&self.path)?,
        };

        // The handle is only restored on success, so that the file is reopened after a failure.
        file.write_all_at(&[FILL; FILE_HEADER_BYTES], 0)?;
        fsync::sync_data(&file)?;
        self.file = Some(file);
        self.len = 0;
        Ok(())
    }
}

impl Record {
    /// Returns the operations of the commit, stopping at the first malformed one.
    pub(super) fn ops(&self) -> impl Iterator<Item = OpRef<'_>> {
        let mut fields = FieldReader(&self.rows);
        std::iter::from_fn(move || {
            let [space, has_value] = fields.take()?;
            let space = Space::ALL.into_iter().find(|known| *known as u8 == space)?;
            let key_len = u32::from_be_bytes(fields.take()?);
            let value_len = u32::from_be_bytes(fields.take()?);
            let (key, rest) = fields.0.split_at_checked(key_len as usize)?;
            let (value, rest) = rest.split_at_checked(value_len as usize)?;
            fields.0 = rest;

            Some(OpRef {
                space,
                key,
                value: (has_value != 0).then_some(value),
            })
        })
    }
}

/// Reads the commits of a file without changing it. Also returns whether that is all of them.
pub(super) fn salvage(path: &Path) -> (Vec<Record>, bool) {
    let Ok(bytes) = read_file(path) else {
        return (Vec::new(), false);
    };

    let (records, len) = read_records(&bytes);
    let is_complete = !is_damaged(&bytes, len, records.last());
    (records, is_complete)
}

fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    match File::open(path).and_then(|file| file.take(JOURNAL_BYTES).read_to_end(&mut bytes)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(bytes),
    }
}

/// Returns whether the records stop at offset `end` because of damage.
///
/// A torn append is not damage. It leaves the previous content of some sectors, and is never followed by a valid record.
fn is_damaged(bytes: &[u8], end: u64, last: Option<&Record>) -> bool {
    let mut header = FieldReader(bytes);
    let (Some(magic), Some(salt)) = (header.take(), header.u64()) else {
        return true;
    };
    if bytes.len() as u64 != JOURNAL_BYTES {
        return true;
    }
    if magic != *MAGIC {
        return magic
            .iter()
            .zip(MAGIC)
            .any(|(found, expected)| *found != FILL && found != expected);
    }

    // Testing the number first avoids a checksum at almost every offset.
    let numbers = last.map_or(1..u64::from(u32::MAX), |last| {
        last.number + 1..last.number + JOURNAL_BYTES
    });
    let end = end as usize;
    let has_later_record = (end..bytes.len().saturating_sub(RECORD_HEADER_BYTES)).any(|at| {
        FieldReader(&bytes[at + 4..])
            .u64()
            .is_some_and(|number| numbers.contains(&number))
            && read_record(&mut FieldReader(&bytes[at..]), salt).is_some()
    });

    has_later_record || has_zeroed_sector(bytes, end, &numbers)
}

/// Returns whether a sector of the invalid record at offset `at` is all zeros. `numbers` are those that it may have.
fn has_zeroed_sector(bytes: &[u8], at: usize, numbers: &Range<u64>) -> bool {
    // Stale records can contain zeros, so look no further than the record is known to reach.
    let mut header = FieldReader(&bytes[at..]);
    let len = match (header.take(), header.u64()) {
        (Some(len), Some(number)) if numbers.contains(&number) => u32::from_be_bytes(len) as usize,
        _ => 0,
    };

    let start = at - at % SECTOR_BYTES;
    let end = (at + RECORD_HEADER_BYTES + len).next_multiple_of(SECTOR_BYTES);
    bytes[start..end.min(bytes.len())]
        .chunks(SECTOR_BYTES)
        .any(|sector| *sector == [0; SECTOR_BYTES])
}

/// Parses the valid records of a file, stopping at a torn or corrupt one. Also returns their end offset.
fn read_records(bytes: &[u8]) -> (Vec<Record>, u64) {
    let mut records = Vec::new();
    let mut fields = FieldReader(bytes);
    if fields.take() != Some(*MAGIC) {
        return (records, 0);
    }
    let Some(salt) = fields.u64() else {
        return (records, 0);
    };

    let mut end = FILE_HEADER_BYTES;
    while let Some(record) = read_record(&mut fields, salt) {
        end += RECORD_HEADER_BYTES + record.rows.len();
        records.push(record);
    }

    (records, end as u64)
}

fn read_record(fields: &mut FieldReader<'_>, salt: u64) -> Option<Record> {
    let len = u32::from_be_bytes(fields.take()?);
    let number = fields.u64()?;
    let sum = fields.u64()?;
    let (rows, rest) = fields.0.split_at_checked(len as usize)?;
    fields.0 = rest;
    if checksum(salt, number, rows) != sum {
        return None;
    }

    Some(Record {
        number,
        rows: rows.to_vec(),
    })
}

fn checksum(salt: u64, number: u64, rows: &[u8]) -> u64 {
    xxh3_64_with_seed(rows, salt ^ number)
}

/// Returns a random salt.
fn new_salt() -> u64 {
    // `RandomState` is randomly keyed, so even the hash of empty input is random.
    RandomState::new().build_hasher().finish()
}

/// Creates a clear file, or clears the existing one.
pub(super) fn create(path: &Path) -> io::Result<()> {
    let file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(path)?;
    fill(&file)?;
    sync_parent(path)
}

fn open_for_writing(path: &Path) -> io::Result<File> {
    OpenOptions::new().write(true).open(path)
}

/// Marks the whole file as unused, and syncs it.
fn fill(file: &File) -> io::Result<()> {
    // Write page by page. One large write makes the kernel allocate large folios, and each fsync would have to
    // process a whole one.
    let page = [FILL; 4096];
    for at in (0..JOURNAL_BYTES).step_by(page.len()) {
        file.write_all_at(&page, at)?;
    }

    fsync::sync_all(file)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fsync::tests::with_failing_fsync;

    fn batch(number: u64) -> Batch {
        let mut batch = Batch::new();
        batch.put(
            Space::Entries,
            &number.to_be_bytes(),
            &vec![7; number as usize],
        );
        batch.delete(Space::Meta, b"gone");
        batch
    }

    #[test]
    fn replay_stops_at_first_invalid_record() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("journal");
        create(&path).unwrap();
        let numbers = || {
            JournalFile::open(&path)
                .unwrap()
                .1
                .iter()
                .map(|record| record.number)
                .collect::<Vec<_>>()
        };
        let (mut file, found) = JournalFile::open(&path).unwrap();
        assert!(found.is_empty() && file.is_clear());

        for number in 1..=5 {
            file.append(number, &batch(number)).unwrap();
        }

        let (_, found) = JournalFile::open(&path).unwrap();
        for (record, number) in found.iter().zip(1..) {
            let written = batch(number);
            assert!(record.ops().eq(written.sorted()), "{number}");
        }

        // Reuse the file for fewer commits, so that well-formed stale records follow them.
        file.clear().unwrap();
        assert_eq!(numbers(), [0_u64; 0]);

        file.append(6, &batch(1)).unwrap();
        file.append(7, &batch(2)).unwrap();
        assert_eq!(numbers(), [6, 7]);
        assert_eq!(std::fs::metadata(&path).unwrap().len(), JOURNAL_BYTES);

        // A flipped bit ends the replay at that record.
        let mut bytes = std::fs::read(&path).unwrap();
        bytes[(file.len() - 1) as usize] ^= 1;
        std::fs::write(&path, &bytes).unwrap();
        assert_eq!(numbers(), [6]);
    }

    #[test]
    fn missing_truncated_or_zeroed_commits_are_damage() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("journal");
        let is_damaged = || match JournalFile::open(&path) {
            Ok(_) => false,
            Err(error) => error.kind() == io::ErrorKind::InvalidData && !salvage(&path).1,
        };
        assert!(is_damaged(), "a missing file");

        create(&path).unwrap();
        let (mut file, _) = JournalFile::open(&path).unwrap();
        for (number, bytes) in (1..).zip([3_000, 100, 900, 9_000]) {
            file.append(number, &batch(bytes)).unwrap();
        }
        let intact = std::fs::read(&path).unwrap();
        let used = file.len() as usize;

        for start in (0..used + 2 * SECTOR_BYTES).step_by(SECTOR_BYTES) {
            let mut bytes = intact.clone();
            bytes[start..start + SECTOR_BYTES].fill(0);
            std::fs::write(&path, &bytes).unwrap();

            // The sector after the last commit may have held the start of another.
            let may_have_commit = start < used + RECORD_HEADER_BYTES;
            assert_eq!(is_damaged(), may_have_commit, "zeros at {start}");

            std::fs::write(&path, &intact[..start]).unwrap();
            assert!(is_damaged(), "truncation at {start}");
        }
    }

    #[test]
    fn failed_append_requires_clear_before_reuse() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("journal");
        create(&path).unwrap();
        let (mut file, _) = JournalFile::open(&path).unwrap();

        // Make writes fail with a read-only handle.
        file.file = Some(File::open(&path).unwrap());
        assert!(
            file.append(1, &batch(1)).is_err() && !file.is_clear(),
            "a failed append may have left data"
        );
        assert!(file.clear().is_err() && !file.is_clear());

        // The next attempt reopens the file and succeeds.
        file.clear().unwrap();
        file.append(1, &batch(2)).unwrap();
        let (_, found) = JournalFile::open(&path).unwrap();
        assert_eq!(found.len(), 1);
    }

    #[test]
    fn new_file_and_its_directory_are_synced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("journal");

        assert!(with_failing_fsync(&path, || create(&path)).is_err());
        assert!(with_failing_fsync(dir.path(), || create(&path)).is_err());
    }

    #[test]
    fn append_and_clear_sync_what_they_have_written() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("journal");
        create(&path).unwrap();
        let (mut file, _) = JournalFile::open(&path).unwrap();
        file.append(1, &batch(1)).unwrap();

        assert!(with_failing_fsync(&path, || file.append(2, &batch(2))).is_err());
        let (_, found) = JournalFile::open(&path).unwrap();
        assert_eq!(found.len(), 2);

        assert!(with_failing_fsync(&path, || file.clear()).is_err());
        let (_, found) = JournalFile::open(&path).unwrap();
        assert!(found.is_empty());
    }
}
