//! Tests of recovery from the two journal files, in front of an engine in memory.

use proptest::prelude::*;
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
fn failed_checkpoint_keeps_its_commits_in_the_files() {
    for rotations in [1, 2, 3] {
        let dir = crashed_with([&[], &[]]);
        let disk = MemoryDisk::new();
        let journal = open(&disk, &dir).unwrap();

        // The lock keeps the background thread from checkpointing the commit before the fault.
        let rotation = journal.inner.rotation.lock();
        journal.commit(&batch(b"acknowledged")).unwrap();
        disk.set_fault(Some(ReadOnlyReason::Io));
        let results = Vec::from_iter((0..rotations).map(|_| journal.inner.rotate_and_checkpoint()));
        drop(rotation);

        // Closing a journal whose engine has failed writes nothing, like a crash.
        drop(journal);
        disk.set_fault(None);

        assert_eq!(row(&open(&disk, &dir).unwrap()), b"acknowledged");
        assert!(results[0].is_err());
    }
}

#[test]
fn file_that_a_failed_checkpoint_has_left_does_not_undo_a_later_commit() {
    let dir = crashed_with([&[], &[]]);
    let disk = MemoryDisk::new();
    let journal = open(&disk, &dir).unwrap();

    let _rotation = journal.inner.rotation.lock();
    journal.commit(&batch(b"earlier")).unwrap();
    disk.set_fault(Some(ReadOnlyReason::Io));
    journal.inner.rotate_and_checkpoint().unwrap_err();

    disk.set_fault(None);
    journal.commit(&batch(b"later")).unwrap();
    journal.inner.rotate_and_checkpoint().unwrap();

    // A recovery now would end with the first commit if only the file of the second had been cleared.
    assert_eq!(Replay::salvage(dir.path()).last, 2);
}

#[test]
fn checkpoint_makes_a_concurrent_reader_retry() {
    let dir = crashed_with([&[], &[]]);
    let journal = open(&MemoryDisk::new(), &dir).unwrap();
    let _rotation = journal.inner.rotation.lock();
    journal.commit(&batch(b"moved")).unwrap();

    // A reader compares the generation after it has taken its snapshot of the engine.
    let seen = journal.inner.recent().generation;
    journal.inner.rotate_and_checkpoint().unwrap();
    assert_ne!(journal.inner.recent().generation, seen);
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Commit,
    Checkpoint,
    /// The engine fails, or works again.
    ToggleFault,
    Crash,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        3 => Just(Step::Commit),
        2 => Just(Step::Checkpoint),
        2 => Just(Step::ToggleFault),
        1 => Just(Step::Crash),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn acknowledged_commits_survive_any_faults_and_crashes(steps in proptest::collection::vec(step(), 0..24)) {
        let dir = crashed_with([&[], &[]]);
        let disk = MemoryDisk::new();
        let mut fault = None;
        let mut acknowledged = Vec::new();
        let mut key = 0_u8;

        for run in steps.split(|step| matches!(step, Step::Crash)) {
            disk.set_fault(fault);
            let journal = open(&disk, &dir).unwrap();
            let _rotation = journal.inner.rotation.lock();

            for step in run {
                match step {
                    Step::Commit => {
                        key += 1;
                        let mut batch = Batch::new();
                        batch.put(Space::Meta, &[key], b"value");
                        acknowledged.extend(journal.commit(&batch).is_ok().then_some(key));
                    }
                    Step::Checkpoint => {
                        let result = journal.inner.rotate_and_checkpoint();
                        prop_assert!(result.is_ok() || fault.is_some());
                    }
                    Step::Crash => unreachable!("a crash ends the run"),
                    Step::ToggleFault => {
                        fault = fault.xor(Some(ReadOnlyReason::Io));
                        disk.set_fault(fault);
                    }
                }
            }

            // Without a fault, closing the journal would checkpoint it.
            disk.set_fault(Some(ReadOnlyReason::Io));
        }

        disk.set_fault(None);
        let journal = open(&disk, &dir).unwrap();
        let snapshot = journal.snapshot().unwrap();
        let is_stored = |key: &u8| snapshot.get(Space::Meta, &[*key]).unwrap().is_some();
        prop_assert_eq!(Vec::from_iter((1..=key).filter(is_stored)), acknowledged);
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
