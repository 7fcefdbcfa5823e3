//! Fault injection for the redb engine: power failures at any write, failed fsyncs, a full disk and bit flips.

use parking_lot::MutexGuard;
use std::sync::atomic::{AtomicBool, Ordering};

use super::*;
use crate::engine::ReadOnlyReason;

/// The unit of a torn write: each sector either survives a power failure or is lost.
const SECTOR_BYTES: usize = 512;

/// A simulated disk for redb. Writes are visible immediately and durable after a sync.
#[derive(Clone, Debug, Default)]
struct FaultDisk(Arc<Mutex<FaultState>>);

#[derive(Debug, Default)]
struct FaultState {
    durable: Vec<u8>,
    visible: Vec<u8>,
    pending: Vec<(usize, Vec<u8>)>,
    /// Number of writes, length changes and syncs so far.
    changes: u64,
    /// The number of a single operation that fails.
    failing_change: Option<u64>,
    /// The error with which every modification fails.
    write_error: Option<io::ErrorKind>,
    reads_fail: bool,
    /// The number of the last operation before the power fails.
    power_until: Option<u64>,
    capacity: Option<usize>,
}

impl FaultDisk {
    fn state(&self) -> MutexGuard<'_, FaultState> {
        self.0.lock()
    }

    fn engine(&self) -> Result<RedbEngine, EngineError> {
        let disk = self.clone();
        let open = move |access| {
            let mut database = Database::builder();
            database.set_cache_size(4 * 1024 * 1024);
            match access {
                Access::Write => database.create_with_backend(disk.clone()),
                Access::Read => database.create_with_backend(Overlay::new(disk.clone())?),
            }
        };
        RedbEngine::open_with(Box::new(open), None)
    }

    /// Returns the disk after a power failure: all synced data and a random subset of the unsynced sectors.
    fn after_power_loss(&self, rng: &mut Random) -> FaultDisk {
        let state = self.state();
        let mut image = state.durable.clone();
        let keep = [0, 30, 70, 100][rng.below(4)];
        for (offset, bytes) in &state.pending {
            for (index, sector) in bytes.chunks(SECTOR_BYTES).enumerate() {
                if rng.below(100) < keep {
                    write_at(&mut image, offset + index * SECTOR_BYTES, sector);
                }
            }
        }

        // Assume that length changes are journalled in order, as on ext4.
        image.resize(state.visible.len().max(image.len()), 0);
        let state = FaultState {
            durable: image.clone(),
            visible: image,
            ..FaultState::default()
        };
        FaultDisk(Arc::new(Mutex::new(state)))
    }
}

impl FaultState {
    fn change(&mut self) -> io::Result<()> {
        self.changes += 1;
        if let Some(kind) = self.write_error {
            return Err(kind.into());
        }
        if self.failing_change == Some(self.changes)
            || self.power_until.is_some_and(|until| self.changes > until)
        {
            return Err(io::Error::other("simulated write failure"));
        }
        Ok(())
    }
}

fn write_at(image: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    let end = offset + bytes.len();
    if image.len() < end {
        image.resize(end, 0);
    }
    image[offset..end].copy_from_slice(bytes);
}

impl redb::StorageBackend for FaultDisk {
    fn len(&self) -> Result<u64, redb::BackendError> {
        Ok(self.state().visible.len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), redb::BackendError> {
        let offset = usize::try_from(offset).unwrap();
        let state = self.state();
        if state.reads_fail {
            return Err(io::Error::other("simulated read failure").into());
        }

        let bytes = state
            .visible
            .get(offset..offset + out.len())
            .ok_or(io::Error::from(io::ErrorKind::UnexpectedEof))?;
        out.copy_from_slice(bytes);
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), redb::BackendError> {
        let mut state = self.state();
        state.change()?;
        state.visible.resize(usize::try_from(len).unwrap(), 0);
        Ok(())
    }

    fn sync_data(&self) -> Result<(), redb::BackendError> {
        let mut state = self.state();
        state.change()?;
        state.durable = state.visible.clone();
        state.pending.clear();
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), redb::BackendError> {
        let offset = usize::try_from(offset).unwrap();
        let mut state = self.state();
        state.change()?;

        if state
            .capacity
            .is_some_and(|capacity| offset + data.len() > capacity)
        {
            return Err(io::Error::from(io::ErrorKind::StorageFull).into());
        }

        write_at(&mut state.visible, offset, data);
        state.pending.push((offset, data.to_vec()));
        Ok(())
    }
}

/// A deterministic xorshift64 generator.
struct Random(u64);

impl Random {
    fn below(&mut self, limit: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        usize::try_from(self.0 % limit as u64).unwrap()
    }
}

/// Returns batch `number`, which inserts, overwrites and deletes rows in several key spaces.
fn numbered(number: u64) -> Batch {
    let mut batch = Batch::new();
    let scattered = number.wrapping_mul(0x9E37_79B9_7F4A_7C15).to_be_bytes();
    batch.put(Space::Entries, &number.to_be_bytes(), &value(number));
    batch.put(Space::Ids, &scattered, &number.to_be_bytes());
    batch.put(Space::Meta, b"latest", &number.to_be_bytes());
    batch.put(Space::Index, &number.to_be_bytes(), b"");
    batch.delete(Space::Index, &number.wrapping_sub(1).to_be_bytes());
    batch
}

fn value(number: u64) -> Vec<u8> {
    number
        .to_le_bytes()
        .into_iter()
        .cycle()
        .take(100 + usize::try_from(number % 5).unwrap() * 3000)
        .collect()
}

/// Returns the number of stored batches, and asserts that each is complete.
fn count_complete_batches(engine: &RedbEngine) -> u64 {
    let snapshot = engine.snapshot().unwrap();
    let count = snapshot.len(Space::Entries).unwrap();
    for number in 0..count {
        let scattered = number.wrapping_mul(0x9E37_79B9_7F4A_7C15).to_be_bytes();
        assert_eq!(
            snapshot.get(Space::Entries, &number.to_be_bytes()).unwrap(),
            Some(value(number))
        );
        assert_eq!(
            snapshot.get(Space::Ids, &scattered).unwrap(),
            Some(number.to_be_bytes().to_vec())
        );
    }

    assert_eq!(snapshot.len(Space::Ids).unwrap(), count);
    let latest = snapshot.get(Space::Meta, b"latest").unwrap();
    assert_eq!(
        latest,
        count
            .checked_sub(1)
            .map(|latest| latest.to_be_bytes().to_vec())
    );
    assert_eq!(snapshot.len(Space::Index).unwrap(), count.min(1));

    count
}

#[test]
fn power_failure_preserves_acknowledged_commits_and_atomicity() {
    let mut in_flight_survived = 0;
    for seed in 1..=150 {
        let mut rng = Random(seed * 0x9E37_79B9);
        let disk = FaultDisk::default();
        let engine = disk.engine().unwrap();
        let mut acknowledged = 0;
        for _ in 0..rng.below(12) {
            engine.commit(&numbered(acknowledged)).unwrap();
            acknowledged += 1;
        }

        let now = disk.state().changes;
        disk.state().power_until = Some(now + rng.below(40) as u64);
        while engine.commit(&numbered(acknowledged)).is_ok() {
            acknowledged += 1;
        }

        let image = disk.after_power_loss(&mut rng);
        drop(engine);
        let count = count_complete_batches(&image.engine().unwrap());
        assert!(
            count == acknowledged || count == acknowledged + 1,
            "seed {seed}: {count} of {acknowledged}"
        );
        in_flight_survived += count - acknowledged;
    }

    assert!(
        in_flight_survived > 0,
        "some failures must occur after the in-flight commit is durable"
    );
}

#[test]
fn commit_that_fails_at_any_write_is_never_visible() {
    for cached_pages_are_kept in [true, false] {
        let mut failures = 0;
        for failing in 1.. {
            let disk = FaultDisk::default();
            let engine = disk.engine().unwrap();
            for number in 0..3 {
                engine.commit(&numbered(number)).unwrap();
            }

            let before = disk.state().changes;
            disk.state().failing_change = Some(before + failing);
            let result = engine.commit(&numbered(3));
            if result.is_ok() {
                assert!(failing > 5, "a commit must make several writes");
                break;
            }

            failures += 1;
            assert!(matches!(result, Err(EngineError::Io(_))), "{result:?}");

            if !cached_pages_are_kept {
                let mut state = disk.state();
                state.visible = state.durable.clone();
                state.pending.clear();
            }

            assert_eq!(
                count_complete_batches(&engine),
                3,
                "change {failing}: reads must continue without the failed batch"
            );
            assert!(matches!(
                engine.health(),
                Health::ReadOnly {
                    reason: ReadOnlyReason::Io,
                    ..
                }
            ));

            let rejected = engine.commit(&numbered(3));
            assert!(
                matches!(rejected, Err(EngineError::ReadOnly(ReadOnlyReason::Io))),
                "{rejected:?}"
            );

            engine.breaker.probe_now();
            engine.commit(&numbered(3)).unwrap();
            engine.commit(&numbered(4)).unwrap();
            assert_eq!(engine.health(), Health::Writable);

            drop(engine);
            assert_eq!(
                count_complete_batches(&disk.engine().unwrap()),
                5,
                "change {failing}"
            );
        }

        assert!(failures > 5, "a commit must make several writes");
    }
}

#[test]
fn failed_commit_that_reached_disk_is_rolled_back() {
    // The final sync of a commit fails after its data and header were written.
    let disk = FaultDisk::default();
    let engine = disk.engine().unwrap();
    engine.commit(&numbered(0)).unwrap();
    let before = disk.state().changes;
    engine.commit(&numbered(1)).unwrap();

    let changes_per_commit = disk.state().changes - before;
    let mut landed = 0;
    for failing in changes_per_commit / 2..=changes_per_commit {
        let disk = FaultDisk::default();
        let engine = disk.engine().unwrap();
        engine.commit(&numbered(0)).unwrap();
        let before = disk.state().changes;
        disk.state().failing_change = Some(before + failing);

        if engine.commit(&numbered(1)).is_err() {
            assert_eq!(count_complete_batches(&engine), 1, "change {failing}");
            drop(engine);
            // If the process exits before the rollback is durable, the batch may still be on disk.
            landed += count_complete_batches(&disk.engine().unwrap()) - 1;
        }
    }

    assert!(
        landed > 0,
        "no failed batch reached the disk, so the rollback was not exercised"
    );
}

#[test]
fn full_disk_rejects_commits_serves_reads_and_recovers() {
    let disk = FaultDisk::default();
    let engine = disk.engine().unwrap();
    let size = disk.state().visible.len();
    disk.state().capacity = Some(size);

    let mut count = 0;
    let error = loop {
        match engine.commit(&numbered(count)) {
            Ok(()) => count += 1,
            Err(error) => break error,
        }
    };
    assert!(matches!(error, EngineError::Full(_)), "{error}");
    assert_eq!(count_complete_batches(&engine), count);

    for _ in 0..3 {
        engine.breaker.probe_now();
        // Each attempt may reuse a little space that the previous one released.
        let error = loop {
            match engine.commit(&numbered(count)) {
                Ok(()) => count += 1,
                Err(error) => break error,
            }
        };
        assert!(matches!(error, EngineError::Full(_)), "{error:?}");
        assert_eq!(count_complete_batches(&engine), count);
    }

    assert!(matches!(
        engine.health(),
        Health::ReadOnly {
            reason: ReadOnlyReason::Full,
            ..
        }
    ));

    disk.state().capacity = None;
    engine.breaker.probe_now();
    engine.commit(&numbered(count)).unwrap();
    assert_eq!(count_complete_batches(&engine), count + 1);
    assert_eq!(engine.health(), Health::Writable);
}

#[test]
fn unwritable_disk_serves_reads_and_recovers() {
    use io::ErrorKind::{Other, PermissionDenied, QuotaExceeded, ReadOnlyFilesystem, StorageFull};

    for (kind, expected) in [
        (Other, ReadOnlyReason::Io),
        (ReadOnlyFilesystem, ReadOnlyReason::ReadOnly),
        (PermissionDenied, ReadOnlyReason::ReadOnly),
        (StorageFull, ReadOnlyReason::Full),
        (QuotaExceeded, ReadOnlyReason::Full),
    ] {
        let disk = FaultDisk::default();
        let mut engine = disk.engine().unwrap();
        for number in 0..3 {
            engine.commit(&numbered(number)).unwrap();
        }

        for is_restarted in [false, true] {
            disk.state().write_error = Some(kind);
            if is_restarted {
                drop(engine);
                engine = disk.engine().expect("existing data should be readable");
            } else {
                engine.commit(&numbered(3)).unwrap_err();
            }

            let snapshot = engine.snapshot().unwrap();
            let written = disk.state().visible.clone();
            for _ in 0..3 {
                assert!(
                    matches!(engine.health(), Health::ReadOnly { reason, .. } if reason == expected),
                    "{kind}"
                );
                engine.breaker.probe_now();
                engine.commit(&numbered(3)).unwrap_err();
                assert_eq!(count_complete_batches(&engine), 3, "{kind}");
            }

            assert_eq!(
                snapshot.len(Space::Entries).unwrap(),
                3,
                "a write attempt must not invalidate snapshots"
            );
            assert!(
                written == disk.state().visible,
                "the file must not change under readers"
            );

            disk.state().write_error = None;
            engine.breaker.probe_now();
            engine.commit(&Batch::new()).unwrap();
            assert_eq!(engine.health(), Health::Writable, "{kind}");
            assert_eq!(count_complete_batches(&engine), 3, "{kind}");
        }

        engine.commit(&numbered(3)).unwrap();
        drop(engine);
        assert_eq!(count_complete_batches(&disk.engine().unwrap()), 4, "{kind}");
    }
}

#[test]
fn reads_resume_after_disk_recovers() {
    let disk = FaultDisk::default();
    let engine = disk.engine().unwrap();
    engine.commit(&numbered(0)).unwrap();

    let fails = |fails: bool| {
        let mut state = disk.state();
        state.reads_fail = fails;
        state.write_error = fails.then_some(io::ErrorKind::Other);
    };
    fails(true);
    engine.commit(&numbered(1)).unwrap_err();
    assert!(engine.snapshot().is_err());

    fails(false);
    assert_eq!(count_complete_batches(&engine), 1);

    engine.breaker.probe_now();
    engine.commit(&numbered(1)).unwrap();
    assert_eq!(count_complete_batches(&engine), 2);
}

#[test]
fn failed_read_does_not_block_commits() {
    let temp = tempfile::tempdir().unwrap();
    let engine = RedbEngine::open(&temp.path().join("store.redb"), 4 * 1024 * 1024).unwrap();
    engine.commit(&numbered(0)).unwrap();

    for number in 1..3 {
        // As after a bad sector with no read since: the invalidated handle still holds the file lock.
        let generation = engine.shared.readable().unwrap().generation;
        engine.shared.mark_dead(generation);
        engine.commit(&numbered(number)).unwrap();
    }

    assert_eq!(count_complete_batches(&engine), 3);
}

#[test]
fn empty_file_on_full_disk_fails_to_open() {
    let disk = FaultDisk::default();
    disk.state().write_error = Some(io::ErrorKind::StorageFull);
    assert!(matches!(disk.engine(), Err(EngineError::Full(_))));
}

#[test]
fn reads_are_monotonic_across_failed_commits() {
    for _ in 0..5 {
        let disk = FaultDisk::default();
        let engine = disk.engine().unwrap();
        let is_done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let reader = scope.spawn(|| {
                let mut seen = 0;
                while !is_done.load(Ordering::Acquire) {
                    match engine
                        .snapshot()
                        .and_then(|snapshot| snapshot.len(Space::Entries))
                    {
                        Ok(count) => {
                            seen = if count < seen {
                                return Err((seen, count));
                            } else {
                                count
                            }
                        }
                        Err(EngineError::Reopened | EngineError::Closed) => {}
                        Err(error) => panic!("{error}"),
                    }
                }

                Ok(())
            });

            for number in 0..3 {
                for changes in 0.. {
                    let now = disk.state().changes;
                    disk.state().power_until = Some(now + changes);
                    engine.breaker.probe_now();
                    if engine.commit(&numbered(number)).is_ok() {
                        assert!(changes > 5, "a commit must make several writes");
                        break;
                    }
                }
            }

            is_done.store(true, Ordering::Release);
            assert_eq!(
                reader.join().unwrap(),
                Ok(()),
                "a rejected batch was visible"
            );
        });
        assert_eq!(count_complete_batches(&engine), 3);
    }
}

#[test]
fn snapshot_from_before_failure_never_returns_wrong_data() {
    let disk = FaultDisk::default();
    let engine = disk.engine().unwrap();
    engine.commit(&numbered(0)).unwrap();

    let old = engine.snapshot().unwrap();
    let before = disk.state().changes;
    disk.state().failing_change = Some(before + 1);
    engine.commit(&numbered(1)).unwrap_err();

    // The old snapshot may still serve cached pages, but never different data.
    match old.get(Space::Entries, &0_u64.to_be_bytes()) {
        Ok(found) => assert_eq!(found, Some(value(0))),
        Err(error) => assert!(matches!(error, EngineError::Reopened), "{error}"),
    }
    assert_eq!(count_complete_batches(&engine), 1);
}

#[test]
fn bit_flips_and_truncation_cause_errors_not_panics() {
    let disk = FaultDisk::default();
    let engine = disk.engine().unwrap();
    for number in 0..40 {
        engine.commit(&numbered(number)).unwrap();
    }

    drop(engine);
    let intact = disk.state().visible.clone();
    let mut rng = Random(7);
    let mut errors = 0;
    for round in 0..200 {
        let mut image = intact.clone();
        if round % 10 == 0 {
            image.truncate(rng.below(image.len()));
        } else {
            let byte = rng.below(image.len().min(400 * 1024));
            image[byte] ^= 1 << rng.below(8);
        }

        let state = FaultState {
            durable: image.clone(),
            visible: image,
            ..FaultState::default()
        };
        let disk = FaultDisk(Arc::new(Mutex::new(state)));
        let engine = match disk.engine() {
            Ok(engine) => engine,
            Err(error) => {
                assert!(
                    matches!(error, EngineError::Corrupt { .. } | EngineError::Io(_)),
                    "{error}"
                );
                errors += 1;
                continue;
            }
        };

        for space in Space::ALL {
            let Ok(snapshot) = engine.snapshot() else {
                errors += 1;
                continue;
            };

            let mut ignore = |_: &[u8], _: &[u8]| ControlFlow::Continue(());
            errors += usize::from(
                snapshot
                    .scan(space, KeyRange::ALL, Direction::Forward, &mut ignore)
                    .is_err(),
            );
        }

        let _ = engine.commit(&numbered(40));
    }

    assert!(
        errors > 0,
        "some corruption must hit the engine's data structures"
    );
}

#[test]
fn cursor_is_not_used_after_corrupt_last_row() {
    let database = Database::builder()
        .create_with_backend(redb::backends::InMemoryBackend::new())
        .unwrap();
    let transaction = database.begin_write().unwrap();
    let mut table = transaction.open_table(table(Space::Stream)).unwrap();
    let mut append = |first: u8, is_intact: bool| {
        let mut batch = Batch::new();
        for key in first..first + 20 {
            crate::recent::put_checksummed(&mut batch, Space::Stream, &[key], b"row");
        }
        if !is_intact {
            batch.put(Space::Stream, &[first + 19], b"row without a checksum");
        }
        try_append(&mut table, &batch.sorted()).unwrap()
    };

    assert_eq!(
        [append(0, true), append(20, false), append(40, true)],
        [true, true, false]
    );
}
