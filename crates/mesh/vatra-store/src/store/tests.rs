use vatra_protocol::{Seq, WallMs};

use super::*;
use crate::testing::{LOG, create_commit, edit_commit, entry_bytes, record};
use crate::{CommitId, CorruptionKind, MetaKey, PageLimits, ReadError, ReadOnlyReason, Space};

fn engines() -> Vec<EngineKind> {
    vec![EngineKind::Redb, EngineKind::Sled]
}

fn open(dir: &Path, engine: EngineKind) -> Store {
    Store::open(
        dir,
        OpenOptions {
            engine,
            ..OpenOptions::default()
        },
    )
    .unwrap()
}

fn populate(store: &mut Store) {
    store.commit(&create_commit(0, Position(1), 3)).unwrap();
    store.commit(&create_commit(1, Position(4), 2)).unwrap();
    store
        .commit(&edit_commit(2, Position(6), Position(2)))
        .unwrap();
    store
        .commit(&edit_commit(3, Position(7), Position(2)))
        .unwrap();
}

#[test]
fn commits_are_rejected_while_a_file_of_the_store_is_missing() {
    let cases = [
        (EngineKind::Redb, "store"),
        (EngineKind::Redb, "store/FORMAT"),
        (EngineKind::Redb, "store/store.redb"),
        (EngineKind::Redb, "store/journal-a"),
        (EngineKind::Redb, "store/journal-b"),
        (EngineKind::Sled, "store"),
        (EngineKind::Sled, "store/sled/db"),
    ];

    for (engine, name) in cases {
        let temp = tempfile::tempdir().unwrap();
        let mut store = open(&temp.path().join("store"), engine);
        store.commit(&create_commit(0, Position(1), 3)).unwrap();

        let path = temp.path().join(name);
        let elsewhere = temp.path().join("elsewhere");
        std::fs::rename(&path, &elsewhere).unwrap();

        let next = create_commit(1, Position(4), 2);
        assert!(store.commit(&next).is_err(), "{name}");
        assert!(is_missing(&store), "{name}");
        assert!(store.engine().compact().is_err(), "{name}");
        assert!(store.reader().entry(LOG, Seq(0)).unwrap().is_some());

        std::fs::rename(&elsewhere, &path).unwrap();
        store.commit(&next).unwrap();
        assert_eq!(store.health(), Health::Writable);
    }
}

#[test]
fn only_compaction_may_replace_the_data_file() {
    for (engine, name) in [
        (EngineKind::Redb, "store.redb"),
        (EngineKind::Sled, "sled/db"),
    ] {
        let temp = tempfile::tempdir().unwrap();
        let mut store = open(temp.path(), engine);
        store.engine().compact().unwrap();
        store.commit(&create_commit(0, Position(1), 3)).unwrap();

        let copy = temp.path().join("copy");
        std::fs::copy(temp.path().join(name), &copy).unwrap();
        std::fs::rename(&copy, temp.path().join(name)).unwrap();

        // No commit has been attempted since, so this is how a quiet node finds out.
        assert!(is_missing(&store), "{name}");
    }
}

fn is_missing(store: &Store) -> bool {
    matches!(
        store.health(),
        Health::ReadOnly {
            reason: ReadOnlyReason::Missing,
            ..
        }
    )
}

#[test]
fn committed_rows_are_readable_after_reopen() {
    for engine in engines() {
        let temp = tempfile::tempdir().unwrap();
        let mut store = open(temp.path(), engine);
        populate(&mut store);
        drop(store);
        let store = open(temp.path(), engine);
        assert_eq!(store.next_position(), Position(8));

        let reader = store.reader();
        assert_eq!(reader.entry(LOG, Seq(1)).unwrap(), Some(entry_bytes(1)));
        assert_eq!(reader.entry(LOG, Seq(9)).unwrap(), None);

        let id = reader.id(record(2)).unwrap().unwrap();
        assert_eq!(id.created, Position(2));
        assert_eq!(id.latest, Position(7));
        assert_eq!(id.flags, [3; 8]);
        assert_eq!(
            reader.history(record(2), Position(0), 10).unwrap(),
            [Position(2), Position(6), Position(7)]
        );
        assert_eq!(
            reader.history(record(2), Position(2), 1).unwrap(),
            [Position(6)]
        );
        assert_eq!(reader.history(record(77), Position(0), 10).unwrap(), []);
        assert_eq!(
            reader.document(record(2)).unwrap().as_deref(),
            Some(&b"document"[..])
        );
        assert_eq!(reader.document(record(1)).unwrap(), None);
        assert_eq!(
            reader.meta(MetaKey::DIGEST).unwrap(),
            Some(1_u64.to_be_bytes().to_vec())
        );
        assert_eq!(reader.meta(MetaKey::CHARTER).unwrap(), None);
        assert_eq!(
            reader.log_rows().unwrap().rows,
            [(LOG, 1_u64.to_be_bytes().to_vec())]
        );

        let row = reader.stream_row(Position(5)).unwrap().unwrap();
        assert_eq!(row.seq, Seq(1));
        assert_eq!(row.change_index, 1);
        assert_eq!(row.record, record(5));
        assert_eq!(row.received, WallMs(1_700_000_000_000));

        let counts = reader.counts().unwrap();
        assert_eq!(counts.entries, 4);
        assert_eq!(counts.records, 5);
        assert_eq!(counts.changes, 7);
        assert_eq!(counts.documents, 1);
        assert!(reader.disk_bytes() > 0);
        assert_eq!(store.health(), Health::Writable);
    }
}

/// A process that finds the store unlocked must be able to open it.
#[test]
fn store_stays_locked_while_reader_exists() {
    for engine in engines() {
        let temp = tempfile::tempdir().unwrap();
        let mut store = open(temp.path(), engine);
        populate(&mut store);

        let reader = store.reader();
        drop(store);
        assert!(
            matches!(
                crate::StoreLock::acquire(temp.path()),
                Err(OpenError::Locked { .. })
            ),
            "{engine}"
        );

        drop(reader);
        assert!(
            crate::StoreLock::acquire(temp.path()).unwrap().is_some(),
            "{engine}"
        );
        open(temp.path(), engine);
    }
}

#[test]
fn pages_respect_limits_and_resume_after_last_key() {
    let mut store = Store::open_memory(&MemoryDisk::new()).unwrap();
    populate(&mut store);
    let reader = store.reader();
    let page = reader.stream_after(Position(0), 3).unwrap();
    assert_eq!(page.rows.len(), 3);
    assert_eq!(page.last, Some(Position(3)));
    assert!(page.has_more);

    let page = reader.stream_after(Position(3), 10).unwrap();
    assert_eq!(page.rows.len(), 4);
    assert_eq!(page.last, Some(Position(7)));
    assert!(!page.has_more);

    let page = reader.stream_before(None, 2).unwrap();
    assert_eq!(
        page.rows
            .iter()
            .map(|row| row.position.0)
            .collect::<Vec<_>>(),
        [7, 6]
    );

    let page = reader.stream_before(Some(Position(2)), 10).unwrap();
    assert_eq!(page.rows.len(), 1);
    assert_eq!(page.last, Some(Position(1)));
    assert!(
        reader
            .stream_before(Some(Position(0)), 10)
            .unwrap()
            .rows
            .is_empty()
    );

    let all = (Seq(0), Seq(u64::MAX));
    let page = reader
        .entries(
            LOG,
            all.0,
            all.1,
            PageLimits {
                rows_max: 10,
                bytes_max: 1,
            },
        )
        .unwrap();
    assert_eq!(
        page.rows.len(),
        1,
        "the first row must be returned regardless of its size"
    );
    assert_eq!(
        page.last,
        Some(Seq(0)),
        "the first row must be returned regardless of its size"
    );
    assert!(
        page.has_more,
        "the first row must be returned regardless of its size"
    );

    let page = reader
        .entries(LOG, Seq(1), Seq(2), PageLimits::rows(10))
        .unwrap();
    assert_eq!(
        page.rows.iter().map(|row| row.seq.0).collect::<Vec<_>>(),
        [1, 2]
    );

    let page = reader
        .entries_reverse(LOG, all.0, all.1, PageLimits::rows(2))
        .unwrap();
    assert_eq!(
        page.rows.iter().map(|row| row.seq.0).collect::<Vec<_>>(),
        [3, 2]
    );

    let mut seen = Vec::new();
    let mut after = None;
    loop {
        let page = reader.ids_after(after, 2).unwrap();
        seen.extend(page.rows.iter().map(|(record, _)| *record));
        after = page.last;
        if !page.has_more {
            break;
        }
    }
    let mut all: Vec<_> = (1..=5).map(record).collect();
    all.sort();
    assert_eq!(seen, all);
}

#[test]
fn index_rows_support_put_delete_and_prefix_scan() {
    let mut store = Store::open_memory(&MemoryDisk::new()).unwrap();
    let put = |key: &[u8]| (key.to_vec(), Some(key.to_vec()));
    let commit = Commit {
        index: vec![put(b"a1"), put(b"b1"), put(b"b2"), put(b"c")],
        ..Commit::default()
    };
    store.commit(&commit).unwrap();
    store
        .commit(&Commit {
            index: vec![(b"b1".to_vec(), None)],
            ..Commit::default()
        })
        .unwrap();

    let reader = store.reader();
    assert_eq!(
        reader.index_with_prefix(b"b", None, 10).unwrap().rows,
        [(b"b2".to_vec(), b"b2".to_vec())]
    );
    assert!(
        reader
            .index_with_prefix(b"b", Some(b"b2"), 10)
            .unwrap()
            .rows
            .is_empty()
    );
    assert_eq!(reader.index(b"a1").unwrap().as_deref(), Some(&b"a1"[..]));
    assert_eq!(reader.index(b"b1").unwrap(), None);
}

#[test]
fn non_contiguous_positions_are_rejected() {
    let mut store = Store::open_memory(&MemoryDisk::new()).unwrap();
    store.commit(&create_commit(0, Position(1), 2)).unwrap();
    for wrong in [0, 1, 2, 4] {
        let error = store
            .commit(&create_commit(1, Position(wrong), 1))
            .unwrap_err();
        assert!(
            matches!(error, CommitError::Position { expected: Position(3), found } if found.0 == wrong)
        );
    }

    assert_eq!(store.reader().entry(LOG, Seq(1)).unwrap(), None);
    store.commit(&create_commit(1, Position(3), 1)).unwrap();
}

#[test]
fn oversized_commits_are_rejected() {
    let mut store = Store::open_memory(&MemoryDisk::new()).unwrap();
    let too_many = create_commit(0, Position(1), crate::COMMIT_CHANGES_MAX as u64 + 1);
    assert!(matches!(
        store.commit(&too_many).unwrap_err(),
        CommitError::TooLarge {
            unit: "changes",
            ..
        }
    ));

    let mut too_big = Commit::default();
    too_big
        .documents
        .push((record(1), vec![0; crate::COMMIT_BYTES_MAX]));
    assert!(matches!(
        store.commit(&too_big).unwrap_err(),
        CommitError::TooLarge { unit: "bytes", .. }
    ));

    store
        .commit(&create_commit(
            0,
            Position(1),
            crate::COMMIT_CHANGES_MAX as u64,
        ))
        .unwrap();
}

#[test]
fn corrupt_rows_are_counted_and_never_served() {
    let disk = MemoryDisk::new();
    let mut store = Store::open_memory(&disk).unwrap();
    populate(&mut store);

    let reader = store.reader();
    let entry = crate::rows::entry_key(LOG, Seq(1));
    assert!(disk.flip_bit(Space::Entries, &entry, 99));
    assert!(disk.flip_bit(Space::Stream, &crate::rows::position_key(Position(4)), 5));

    match reader.entry(LOG, Seq(1)).unwrap_err() {
        ReadError::Corrupt(corruption) => {
            assert_eq!(corruption.space, Space::Entries);
            assert_eq!(corruption.key, entry.to_vec());
            assert_eq!(corruption.kind, CorruptionKind::Checksum);
        }
        other => panic!("{other}"),
    }

    let page = reader
        .entries(LOG, Seq(0), Seq(9), PageLimits::rows(10))
        .unwrap();
    assert_eq!(
        page.rows.iter().map(|row| row.seq.0).collect::<Vec<_>>(),
        [0, 2, 3]
    );
    assert_eq!(page.corrupt.len(), 1);

    let page = reader.stream_after(Position(3), 1).unwrap();
    assert_eq!(
        page.rows.len(),
        0,
        "paging must advance past the corrupt row"
    );
    assert_eq!(
        page.corrupt.len(),
        1,
        "paging must advance past the corrupt row"
    );
    assert_eq!(
        page.last,
        Some(Position(4)),
        "paging must advance past the corrupt row"
    );
    assert_eq!(reader.corrupt_count(), 2);
    assert_eq!(
        reader
            .take_corrupt_entries()
            .unwrap()
            .into_iter()
            .collect::<Vec<_>>(),
        [(LOG, Seq(1))]
    );

    // A scrub finds every corrupt row of a key space, regardless of its step size.
    for rows_max in [1, 2, 100] {
        let mut after = None::<Vec<u8>>;
        let mut rows = 0;
        let mut corrupt = 0;
        loop {
            let limits = PageLimits::rows(rows_max);
            let seen = reader
                .scrub(Space::Entries, after.as_deref(), limits)
                .unwrap();
            rows += seen.rows;
            corrupt += seen.corrupt;
            if !seen.has_more {
                break;
            }

            after = seen.last;
        }

        assert_eq!(rows, 4, "step size {rows_max}");
        assert_eq!(corrupt, 1, "step size {rows_max}");
        assert_eq!(reader.corrupt_count(), 2, "step size {rows_max}");
    }

    // A scrub also reports missing entries.
    assert!(disk.lose_row(Space::Entries, &crate::rows::entry_key(LOG, Seq(2))));

    reader
        .scrub(Space::Entries, None, PageLimits::rows(100))
        .unwrap();
    let entries: Vec<_> = reader.take_corrupt_entries().unwrap().into_iter().collect();
    assert_eq!(entries, [(LOG, Seq(1)), (LOG, Seq(2))]);

    // Rewrite the entry, as after fetching it from a peer.
    let mut again = Commit::default();
    again.entries.push(crate::EntryRow {
        log: LOG,
        seq: Seq(1),
        bytes: entry_bytes(1),
    });

    store.commit(&again).unwrap();
    assert_eq!(reader.entry(LOG, Seq(1)).unwrap(), Some(entry_bytes(1)));
    assert_eq!(
        reader.corrupt_count(),
        1,
        "the rewritten row must no longer count as corrupt"
    );
    assert!(
        reader.take_corrupt_entries().unwrap().is_empty(),
        "each entry must be reported once"
    );
}

#[test]
fn corrupt_last_stream_rows_keep_their_positions() {
    let disk = MemoryDisk::new();
    let mut store = Store::open_memory(&disk).unwrap();
    populate(&mut store);
    disk.flip_bit(Space::Stream, &crate::rows::position_key(Position(7)), 0);
    disk.flip_bit(Space::Stream, &crate::rows::position_key(Position(6)), 0);
    assert_eq!(
        Store::open_memory(&disk).unwrap().next_position(),
        Position(8)
    );
}

#[test]
fn corrupt_key_does_not_advance_next_position() {
    use crate::engine::Batch;

    let disk = MemoryDisk::new();
    let mut store = Store::open_memory(&disk).unwrap();
    populate(&mut store);

    let mut stray = Batch::new();
    stray.put(Space::Stream, &u64::MAX.to_be_bytes(), b"nothing of ours");
    disk.open().commit(&stray).unwrap();
    assert_eq!(
        Store::open_memory(&disk).unwrap().next_position(),
        Position(8)
    );
}

#[test]
fn simulated_crash_loses_only_unsynced_commits_and_closes_store() {
    let disk = MemoryDisk::new();
    let mut store = Store::open_memory(&disk).unwrap();
    store.commit(&create_commit(0, Position(1), 1)).unwrap();
    disk.hold_sync(true);
    store.commit(&create_commit(1, Position(2), 1)).unwrap();
    store.commit(&create_commit(2, Position(3), 1)).unwrap();
    assert_eq!(disk.unsynced_count(), 2);

    disk.crash(&mut |torn| torn.batch_index == 0);
    assert!(matches!(
        store.commit(&create_commit(3, Position(4), 1)),
        Err(CommitError::Io(EngineError::Closed))
    ));

    let store = Store::open_memory(&disk).unwrap();
    assert_eq!(store.next_position(), Position(3));
    assert_eq!(
        store.reader().entry(LOG, Seq(1)).unwrap(),
        Some(entry_bytes(1))
    );
    assert_eq!(store.reader().entry(LOG, Seq(2)).unwrap(), None);
}

#[test]
fn fsck_detects_torn_batch() {
    let disk = MemoryDisk::new();
    let mut store = Store::open_memory(&disk).unwrap();
    disk.hold_sync(true);
    store.commit(&create_commit(0, Position(1), 3)).unwrap();
    disk.crash(&mut |torn| torn.op_index % 2 == 0);

    let store = Store::open_memory(&disk).unwrap();
    assert!(
        !crate::fsck::verify(&store.reader(), &mut ())
            .unwrap()
            .is_clean()
    );
}

#[test]
fn full_simulated_disk_rejects_commits_and_recovers() {
    let disk = MemoryDisk::new();
    let mut store = Store::open_memory(&disk).unwrap();
    populate(&mut store);
    disk.set_fault(Some(ReadOnlyReason::Full));

    let error = store.commit(&create_commit(4, Position(8), 1)).unwrap_err();
    assert!(matches!(error, CommitError::Full(_)), "{error}");
    assert!(matches!(
        store.health(),
        Health::ReadOnly {
            reason: ReadOnlyReason::Full,
            ..
        }
    ));
    assert_eq!(
        store.reader().entry(LOG, Seq(0)).unwrap(),
        Some(entry_bytes(0))
    );

    disk.set_fault(None);
    store.commit(&create_commit(4, Position(8), 1)).unwrap();
}

#[test]
fn restored_disk_image_shows_earlier_state() {
    let disk = MemoryDisk::new();
    let mut store = Store::open_memory(&disk).unwrap();
    store.commit(&create_commit(0, Position(1), 1)).unwrap();

    let backup = disk.image();
    store.commit(&create_commit(1, Position(2), 1)).unwrap();
    disk.restore(&backup);
    assert_eq!(
        Store::open_memory(&disk).unwrap().next_position(),
        Position(2)
    );

    disk.wipe();
    assert_eq!(
        Store::open_memory(&disk).unwrap().next_position(),
        Position(1)
    );
}

#[test]
fn commit_stays_known_unless_its_history_is_discarded() {
    let disk = MemoryDisk::new();
    let commit = |commit: &Commit| {
        let mut store = Store::open_memory(&disk).unwrap();
        store.commit(commit).unwrap();
        store.reader().last_commit(Position(0))
    };

    let kept = commit(&create_commit(0, Position(1), 1));
    let image = disk.image();
    let discarded = commit(&create_commit(1, Position(2), 1));
    let discarded_successor = commit(&create_commit(3, Position(3), 1));

    // The histories differ only at position 2.
    disk.restore(&image);
    let replacement = commit(&create_commit(2, Position(2), 1));
    let last = commit(&create_commit(3, Position(3), 1));

    let mut erasure = Commit::default();
    erasure.deleted.stream = vec![Position(2), Position(3)];
    assert_eq!(commit(&erasure), last);

    let reader = Store::open_memory(&disk).unwrap().reader();
    for id in [CommitId::default(), kept, replacement, last] {
        assert!(reader.has_commit(id).unwrap(), "{id:?}");
    }
    for id in [discarded, discarded_successor] {
        assert!(!reader.has_commit(id).unwrap(), "{id:?}");
    }
}

#[test]
fn unavailable_engine_is_named_in_error() {
    let temp = tempfile::tempdir().unwrap();
    let options = OpenOptions {
        engine: EngineKind::Memory,
        ..OpenOptions::default()
    };
    let error = Store::open(temp.path(), options).unwrap_err();
    assert_eq!(
        error.to_string(),
        "the memory engine cannot open a directory"
    );
    assert!("tape".parse::<EngineKind>().is_err());
}
