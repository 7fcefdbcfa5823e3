//! Tests of recovery from the two journal files, in front of an engine in memory.

use tempfile::TempDir;

use super::*;
use crate::{MemoryDisk, ReadOnlyReason, Space};

/// Returns a batch that sets the only row of these tests.
fn batch(value: &[u8]) -> Batch {
    let mut batch = Batch::new();
    batch.put(Space::Meta, b"row", value);
    batch
}

fn row(engine: &dyn Engine) -> Vec<u8> {
    let value = engine.snapshot().unwrap().get(Space::Meta, b"row");
    value.unwrap().expect("the row exists")
}

/// Returns a directory whose files have the commits with these `numbers`. Each sets the row to its number.
fn crashed_with(numbers: [&[u8]; 2]) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    JournaledEngine::create_files(dir.path()).unwrap();

    for (name, numbers) in FILE_NAMES.into_iter().zip(numbers) {
        let (mut file, _) = open_file(dir.path(), name).unwrap();
        for &number in numbers {
            file.append(number.into(), &batch(&[number])).unwrap();
        }
    }

    dir
}

fn open(disk: &MemoryDisk, dir: &TempDir) -> Result<JournaledEngine, EngineError> {
    JournaledEngine::open(Box::new(disk.open()), dir.path())
}

#[test]
fn recovery_checkpoints_and_clears_whichever_file_has_commits() {
    for numbers in [[&[1, 2][..], &[]], [&[], &[1, 2]]] {
        let dir = crashed_with(numbers);
        let journal = open(&MemoryDisk::new(), &dir).unwrap();

        assert_eq!(row(&*journal.inner.engine), [2]);
        assert_eq!(Replay::salvage(dir.path()).last, 0);
    }
}

#[test]
fn crash_during_recovery_does_not_restore_older_rows() {
    for numbers in [[&[1][..], &[2]], [&[2], &[1]]] {
        let dir = crashed_with(numbers);
        let disk = MemoryDisk::new();
        disk.open().commit(&batch(&[2])).unwrap();

        // The fault stops the recovery, so that the test can take it up to the point between clearing the two files.
        disk.set_fault(Some(ReadOnlyReason::Io));
        open(&disk, &dir).unwrap().inner.standby().clear().unwrap();
        disk.set_fault(None);

        assert_eq!(row(&open(&disk, &dir).unwrap()), [2], "{numbers:?}");
    }
}

#[test]
fn missing_commit_between_the_files_is_corruption() {
    let dir = crashed_with([&[1], &[3]]);

    assert!(open(&MemoryDisk::new(), &dir).is_err());
    assert!(!Replay::salvage(dir.path()).is_complete);
}

#[test]
fn compaction_leaves_no_old_row_in_the_files() {
    let dir = crashed_with([&[], &[]]);
    let has_secret = || {
        let files = FILE_NAMES.map(|name| std::fs::read(dir.path().join(name)).unwrap());
        files.concat().windows(6).any(|bytes| bytes == b"secret")
    };

    let journal = open(&MemoryDisk::new(), &dir).unwrap();
    journal.commit(&batch(b"secret")).unwrap();
    assert!(has_secret());

    journal.compact().unwrap();
    assert!(!has_secret());
}
