//! The height of each log, kept in a file outside the storage engine (docs/design/health.md).
//!
//! Damage can destroy the newest entries together with every trace of them in the engine. This file then reveals the
//! loss when the store is opened, and tells the rebuild what is missing.
//!
//! It is updated before a commit is acknowledged, but without fsync. It is therefore complete if the store was closed,
//! or if the machine has not restarted since, because the page cache outlives the process. Otherwise
//! its heights are lower bounds, which still reveal a loss, but not its full extent.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, OpenOptions};
use std::io;
use std::ops::ControlFlow;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use vatra_protocol::{LogId, Seq};
use xxhash_rust::xxh3::xxh3_64;

use crate::commit::Commit;
use crate::corruption::verify_checksum;
use crate::durable_file;
use crate::engine::{Direction, Engine, EngineError, EngineSnapshot, KeyRange};
use crate::rows::{FieldReader, entry_key, parse_entry_key};
use crate::space::Space;

const FILE_NAME: &str = "heights";
/// Size of a slot: a 16-byte ID, a number and a checksum. It divides the size of a sector, so no write is torn.
const SLOT_BYTES: usize = 32;
/// Takes the place of the boot ID once the file has been synced and closed.
const CLOSED: [u8; 16] = *b"vatra closed   \n";
/// Takes the place of a boot ID that cannot be read. It equals that of no boot.
const UNKNOWN_BOOT: [u8; 16] = *b"vatra unknown  \n";
const BOOT_ID_PATH: &str = "/proc/sys/kernel/random/boot_id";

/// For each log, the sequence number after its highest stored entry.
pub(crate) type Heights = BTreeMap<LogId, u64>;

/// The content of the file.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Recorded {
    pub(crate) heights: Heights,
    /// Whether it covers every acknowledged entry.
    pub(crate) is_complete: bool,
}

impl Recorded {
    /// Reads the file of the store in `dir`. A file that is missing or damaged has no heights, and is not complete.
    pub(crate) fn read(dir: &Path) -> Recorded {
        let bytes = fs::read(dir.join(FILE_NAME)).unwrap_or_default();
        Recorded::decode(&bytes).unwrap_or_default()
    }

    fn decode(bytes: &[u8]) -> Option<Recorded> {
        let (slots, _) = bytes.as_chunks::<SLOT_BYTES>();
        let mut slots = slots.iter().map(|slot| decode_slot(slot));
        let (boot, count) = slots.next()??;

        let mut heights = Heights::new();
        for _ in 0..count {
            let (log, height) = slots.next()??;
            heights.insert(LogId(log), height);
        }

        Some(Recorded {
            heights,
            is_complete: boot == CLOSED || Some(boot) == boot_id(),
        })
    }

    /// Returns a log whose highest entry is absent from `snapshot`. An entry that is only corrupt can be repaired in
    /// place, and does not count.
    pub(crate) fn truncated_log(&self, snapshot: &dyn EngineSnapshot) -> Option<LogId> {
        for (log, height) in &self.heights {
            if let Some(last) = height.checked_sub(1)
                && let Ok(None) = snapshot.get(Space::Entries, &entry_key(*log, Seq(last)))
            {
                return Some(*log);
            }
        }

        None
    }
}

/// The file of an open store. Its first slot has the boot ID and the number of logs, and each further slot has one log.
#[derive(Debug)]
pub(crate) struct HeightsFile {
    path: PathBuf,
    /// The slot number and the height of each log.
    slots: BTreeMap<LogId, (usize, u64)>,
    boot: [u8; 16],
    /// The write handle, or `None` if the file must be written again from the start.
    file: Option<File>,
}

impl HeightsFile {
    /// Checks the store in `dir` against its file, and writes that again. Returns `None` if the heights cannot be
    /// determined.
    ///
    /// Fails with [`EngineError::Corrupt`] if the store lacks an entry that it has acknowledged.
    pub(crate) fn open(
        dir: &Path,
        engine: &dyn Engine,
    ) -> Result<Option<HeightsFile>, EngineError> {
        let snapshot = engine.snapshot()?;
        let recorded = Recorded::read(dir);
        if let Some(log) = recorded.truncated_log(&*snapshot) {
            return Err(EngineError::Corrupt {
                location: Space::Entries.name(),
                detail: format!("the newest entries of log {log} are missing"),
            });
        }

        // A scan can fail on a damaged page, and a rebuild then needs the recorded heights.
        let heights = match scan(&*snapshot, recorded.heights.clone()) {
            Ok(scanned) => Some(scanned),
            Err(_) => recorded.is_complete.then_some(recorded.heights),
        };

        let path = dir.join(FILE_NAME);
        let Some(heights) = heights else {
            let _may_be_absent = fs::remove_file(&path);
            return Ok(None);
        };

        let boot = boot_id().unwrap_or_else(|| {
            tracing::warn!(
                file = BOOT_ID_PATH,
                "failed to read the boot ID; after a crash, a rebuild cannot confirm that it has recovered every entry"
            );
            UNKNOWN_BOOT
        });

        let mut slots = BTreeMap::new();
        for (number, (log, height)) in (1..).zip(heights) {
            slots.insert(log, (number, height));
        }

        let mut heights = HeightsFile {
            path,
            slots,
            boot,
            file: None,
        };

        // On a read-only disk the old file stays correct, and the first commit replaces it.
        heights.file = heights.create().ok();
        Ok(Some(heights))
    }

    /// Records the entries of a commit that has become durable in `engine`.
    pub(crate) fn record(&mut self, commit: &Commit, engine: &dyn Engine) {
        let count = self.slots.len();
        let mut changed = BTreeSet::new();
        for (log, _) in &commit.logs {
            let number = self.slots.len() + 1;
            self.slots.entry(*log).or_insert((number, 0));
            changed.insert(*log);
        }

        // Entries past a fork are stored under IDs that have no log row. Their numbers are not contiguous.
        for entry in &commit.entries {
            if let Some((_, height)) = self.slots.get_mut(&entry.log) {
                *height = entry.seq.0.saturating_add(1).max(*height);
                changed.insert(entry.log);
            }
        }

        for (log, seq) in &commit.deleted.entries {
            if let Some((_, height)) = self.slots.get_mut(log)
                && height.checked_sub(1) == Some(seq.0)
            {
                // If the read fails, so will others, and their findings report that.
                let stored = engine
                    .snapshot()
                    .and_then(|rows| stored_height(&*rows, *log));
                *height = stored.unwrap_or(0);
                changed.insert(*log);
            }
        }

        let updated = match self.file.take() {
            Some(file) => self.update(&file, &changed, count).map(|()| file),
            None => self.create(),
        };
        self.file = updated.ok();

        // An outdated file would hide a loss.
        if self.file.is_none() {
            let _may_be_absent = fs::remove_file(&self.path);
        }
    }

    /// Deletes the file.
    pub(crate) fn remove(self) -> io::Result<()> {
        fs::remove_file(&self.path)
    }

    fn update(
        &self,
        file: &File,
        changed: &BTreeSet<LogId>,
        previous_count: usize,
    ) -> io::Result<()> {
        for log in changed {
            let (number, height) = self.slots[log];
            file.write_all_at(&encode_slot(log.0, height), (number * SLOT_BYTES) as u64)?;
        }

        if self.slots.len() > previous_count {
            file.write_all_at(&self.header(self.boot), 0)?;
        }
        Ok(())
    }

    fn create(&self) -> io::Result<File> {
        let mut slots = vec![self.header(self.boot); self.slots.len() + 1];
        for (log, (number, height)) in &self.slots {
            slots[*number] = encode_slot(log.0, *height);
        }

        durable_file::replace(&self.path, slots.as_flattened())?;
        OpenOptions::new().write(true).open(&self.path)
    }

    fn header(&self, boot: [u8; 16]) -> [u8; SLOT_BYTES] {
        encode_slot(boot, self.slots.len() as u64)
    }
}

impl Drop for HeightsFile {
    fn drop(&mut self) {
        // The slots must be durable before the mark is. Without the mark, the file is only distrusted after a reboot.
        if let Some(file) = &self.file
            && file.sync_data().is_ok()
        {
            let _ = file.write_all_at(&self.header(CLOSED), 0);
        }
    }
}

/// Raises `heights` to those of the logs in `snapshot`.
fn scan(snapshot: &dyn EngineSnapshot, mut heights: Heights) -> Result<Heights, EngineError> {
    snapshot.scan(
        Space::Logs,
        KeyRange::ALL,
        Direction::Forward,
        &mut |key, _| {
            if let Ok(log) = key.try_into() {
                heights.entry(LogId(log)).or_default();
            }
            ControlFlow::Continue(())
        },
    )?;

    for (log, height) in &mut heights {
        *height = stored_height(snapshot, *log)?.max(*height);
    }
    Ok(heights)
}

/// Returns the sequence number after the highest intact entry of `log`.
fn stored_height(snapshot: &dyn EngineSnapshot, log: LogId) -> Result<u64, EngineError> {
    let first = entry_key(log, Seq(0));
    let last = entry_key(log, Seq(u64::MAX));
    let range = KeyRange {
        from: Some(&first),
        to: Some(&last),
    };

    let mut height = 0;
    snapshot.scan(
        Space::Entries,
        range,
        Direction::Reverse,
        &mut |key, stored| match parse_entry_key(key) {
            Some((_, seq)) if verify_checksum(Space::Entries, key, stored).is_ok() => {
                height = seq.0.saturating_add(1);
                ControlFlow::Break(())
            }
            _ => ControlFlow::Continue(()),
        },
    )?;
    Ok(height)
}

fn encode_slot(id: [u8; 16], number: u64) -> [u8; SLOT_BYTES] {
    let mut slot = [0; SLOT_BYTES];
    slot[..16].copy_from_slice(&id);
    slot[16..24].copy_from_slice(&number.to_be_bytes());

    let checksum = xxh3_64(&slot[..24]);
    slot[24..].copy_from_slice(&checksum.to_be_bytes());
    slot
}

fn decode_slot(slot: &[u8]) -> Option<([u8; 16], u64)> {
    let mut fields = FieldReader(slot);
    let id = fields.take()?;
    let number = fields.u64()?;
    (encode_slot(id, number) == slot).then_some((id, number))
}

/// Returns the random number that identifies this boot of the kernel (random(4)).
fn boot_id() -> Option<[u8; 16]> {
    let text = fs::read_to_string(BOOT_ID_PATH).ok()?;
    let number = u128::from_str_radix(&text.trim().replace('-', ""), 16).ok()?;
    Some(number.to_be_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{EntryRow, OpenOptions, Store};

    const LOG: LogId = LogId([1; 16]);

    /// Returns the heights if they are complete.
    fn read(dir: &Path) -> Option<Heights> {
        let recorded = Recorded::read(dir);
        recorded.is_complete.then_some(recorded.heights)
    }

    fn commit_entry(store: &mut Store, seq: u64) {
        let entry = EntryRow {
            log: LOG,
            seq: Seq(seq),
            bytes: vec![7],
        };
        let commit = Commit {
            entries: vec![entry],
            logs: vec![(LOG, vec![0])],
            ..Commit::default()
        };
        store.commit(&commit).unwrap();
    }

    #[test]
    fn heights_are_distrusted_after_a_power_failure_until_the_store_is_opened() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(FILE_NAME);
        let open = || Store::open(dir.path(), OpenOptions::default()).unwrap();

        let mut store = open();
        commit_entry(&mut store, 0);
        let mut outdated = fs::read(&path).unwrap();
        commit_entry(&mut store, 1);
        assert_eq!(read(dir.path()), Some([(LOG, 2)].into()));

        drop(store);
        assert_eq!(fs::read(&path).unwrap()[..16], CLOSED);
        assert_eq!(read(dir.path()), Some([(LOG, 2)].into()));

        let earlier_boot = [9; 16];
        outdated[..SLOT_BYTES].copy_from_slice(&encode_slot(earlier_boot, 1));
        fs::write(&path, outdated).unwrap();
        assert_eq!(read(dir.path()), None);

        let _store = open();
        assert_eq!(read(dir.path()), Some([(LOG, 2)].into()));
    }

    #[test]
    fn missing_entry_prevents_opening_unless_it_was_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let open = || Store::open(dir.path(), OpenOptions::default());

        let mut store = open().unwrap();
        commit_entry(&mut store, 0);
        commit_entry(&mut store, 1);
        let mut deletion = Commit::default();
        deletion.deleted.entries.push((LOG, Seq(1)));
        store.commit(&deletion).unwrap();
        drop(store);
        drop(open().unwrap());

        // redb takes an empty file for a new database.
        fs::write(dir.path().join("store.redb"), []).unwrap();
        assert!(open().is_err());

        let salvage = crate::Salvage::open(dir.path()).unwrap();
        assert!(salvage.damaged().contains(&Space::Entries));
        assert_eq!(salvage.heights(), Some(&[(LOG, 1)].into()));
    }

    #[test]
    fn truncated_or_corrupt_file_is_distrusted() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(FILE_NAME);
        commit_entry(
            &mut Store::open(dir.path(), OpenOptions::default()).unwrap(),
            0,
        );
        let intact = fs::read(&path).unwrap();

        for at in 0..intact.len() {
            fs::write(&path, &intact[..at]).unwrap();
            assert_eq!(read(dir.path()), None, "truncated at {at}");

            let mut corrupt = intact.clone();
            corrupt[at] ^= 1;
            fs::write(&path, corrupt).unwrap();
            assert_eq!(read(dir.path()), None, "corrupt at {at}");
        }
    }
}
