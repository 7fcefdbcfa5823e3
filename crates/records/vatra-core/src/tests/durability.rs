//! Acknowledgements, disk failures and restored stores (guarantees P1, P2 and P4).

use vatra_projection::crash_marker::CrashMarker;

use super::*;

/// Gives each entry a commit of its own.
struct SingleEntryCommits {
    /// A disk that becomes full after the first commit.
    filling_disk: Option<MemoryDisk>,
}

impl CrashMarker for SingleEntryCommits {
    fn chunk_entries_max(&self) -> usize {
        1
    }

    fn mark_stored(&mut self, _: &[EntryHash]) {
        if let Some(disk) = self.filling_disk.take() {
            disk.set_fault(Some(ReadOnlyReason::Full));
        }
    }
}

/// Returns operations that cannot share an entry, because their classes differ.
fn three_entries() -> Vec<LocalOp> {
    vec![
        alert(1, Class::Flash),
        alert(2, Class::Priority),
        alert(3, Class::Routine),
    ]
}

#[test]
fn batch_is_acknowledged_only_after_its_last_commit() {
    let mut fixture = Fixture::new();
    fixture.core.projector.crash_marker = Box::new(SingleEntryCommits { filling_disk: None });
    let results = fixture.round(three_entries()).unwrap();

    let fixture = fixture.restart(load_fence);
    for result in results {
        assert!(fixture.is_visible(result.unwrap().record));
    }
}

#[test]
fn batch_whose_second_commit_fails_is_not_acknowledged_and_can_be_repeated() {
    let mut fixture = Fixture::new();
    let filling_disk = Some(fixture.disk.clone());
    fixture.core.projector.crash_marker = Box::new(SingleEntryCommits { filling_disk });

    let results = fixture.round(three_entries()).unwrap();
    assert_eq!(results, vec![Err(LocalError::StoreFull); 3]);
    assert!(fixture.stored_entries().is_empty());
    assert_eq!(
        fixture.core.replica.next_seq(),
        Seq(1),
        "reusing the number of the stored entry would fork the log"
    );

    fixture.disk.set_fault(None);
    fixture.wait_for_retry();
    for result in fixture.round(three_entries()).unwrap() {
        assert!(fixture.is_visible(result.unwrap().record));
    }
}

#[test]
fn import_is_reported_as_stored_only_if_its_commit_succeeds() {
    let (record, create) = alert_of_lt();
    let changes = [create];
    let mut fixture = Fixture::new();

    fixture.disk.set_fault(Some(ReadOnlyReason::Full));
    assert!(!fixture.import(&changes).is_stored);

    fixture.disk.set_fault(None);
    fixture.wait_for_retry();
    assert!(fixture.import(&changes).is_stored);
    assert!(fixture.is_visible(record));
}

#[test]
fn node_that_starts_on_a_full_disk_serves_reads_and_recovers() {
    let mut fixture = Fixture::new();
    let written = fixture.write(draft("one")).unwrap();

    fixture.disk.set_fault(Some(ReadOnlyReason::Full));
    let mut fixture = fixture.restart(load_fence);
    assert!(fixture.is_visible(written.record));
    assert_eq!(fixture.write(draft("two")), Err(LocalError::StoreFull));

    fixture.disk.set_fault(None);
    fixture.wait_for_retry();
    fixture.write(draft("two")).unwrap();
}

/// Returns a core whose store was restored from a backup, and a write that the backup lacks.
fn restored_from_backup() -> (Fixture, WriteResult) {
    let mut fixture = Fixture::new();
    fixture.write(draft("one")).unwrap();
    let backup = fixture.disk.image();

    let mut fixture = fixture.restart(load_fence);
    let lost = fixture.write(draft("two")).unwrap();

    fixture.disk = MemoryDisk::new();
    fixture.disk.restore(&backup);
    (fixture.restart(load_fence), lost)
}

#[test]
fn restored_node_publishes_in_a_new_log_without_waiting_for_peers() {
    let (mut fixture, lost) = restored_from_backup();

    let written = fixture.write(draft("three")).unwrap();
    assert_ne!(written.log, lost.log);
}

#[test]
fn cursors_survive_a_restart_but_not_a_restore() {
    let store_id = |fixture: &Fixture| {
        let reader = &fixture.core.views().reader;
        reader.meta(vatra_store::MetaKey::STORE_ID).unwrap()
    };

    // Every fixture starts with the same seed, and so with the same ID.
    let mut fixture = Fixture::new();
    let original = store_id(&fixture);
    fixture.write(draft("one")).unwrap();
    assert_eq!(store_id(&fixture.restart(load_fence)), original);

    let (restored, _) = restored_from_backup();
    assert_ne!(store_id(&restored), original);
}

#[test]
fn restore_does_not_bring_back_an_erased_record() {
    let mut fixture = Fixture::new();
    let record = fixture.write(draft("one")).unwrap().record;
    let backup = fixture.disk.image();
    fixture.write(erase(record, "mistake")).unwrap();

    fixture.disk = MemoryDisk::new();
    fixture.disk.restore(&backup);
    assert!(!fixture.restart(load_fence).is_visible(record));
}

#[test]
fn write_is_accepted_after_the_clock_was_set_back() {
    let mut fixture = Fixture::new();
    fixture.ms = 3_600_000;
    fixture.write(draft("one")).unwrap();

    fixture.ms = 0;
    fixture.restart(load_fence).write(draft("two")).unwrap();
}

/// A real engine stays read-only until a commit succeeds, and the core refuses all other writes until then.
#[test]
fn read_only_store_is_probed_without_any_input() {
    let mut fixture = Fixture::new();
    fixture.disk.set_fault(Some(ReadOnlyReason::Full));
    fixture.wait_for_retry();
    let before = fixture.disk.rejected_count();

    fixture.wait_for_retry();
    assert_eq!(fixture.disk.rejected_count(), before + 1);
}
