use super::*;
use crate::testing::{create_commit, edit_commit, entry_bytes, record};
use crate::{MemoryDisk, Store};

/// Returns an in-memory store with six records, one of which is edited.
fn populated_store() -> (MemoryDisk, Store) {
    let disk = MemoryDisk::new();
    let mut store = Store::open_memory(&disk).unwrap();
    store.commit(&create_commit(0, Position(1), 4)).unwrap();
    store.commit(&create_commit(1, Position(5), 2)).unwrap();
    store
        .commit(&edit_commit(2, Position(7), Position(3)))
        .unwrap();
    (disk, store)
}

fn findings(store: &Store) -> Vec<String> {
    verify(&store.reader(), &mut ())
        .unwrap()
        .findings
        .iter()
        .map(ToString::to_string)
        .collect()
}

#[test]
fn intact_store_is_clean_and_fully_inspected() {
    let (_, store) = populated_store();

    #[derive(Default)]
    struct Seen {
        entries: u64,
        changes: u64,
        documents: u64,
        logs: u64,
        last_progress: (u64, u64),
    }

    impl Inspector for Seen {
        fn progress(&mut self, done: u64, total: u64) {
            self.last_progress = (done, total);
        }
        fn log(&mut self, _: LogId, _: &[u8]) -> Result<(), String> {
            self.logs += 1;
            Ok(())
        }
        fn entry(&mut self, entry: &EntryRow) -> Result<(), String> {
            self.entries += 1;
            assert_eq!(entry.bytes, entry_bytes(entry.seq.0));
            Ok(())
        }
        fn change(&mut self, row: &StreamRow, entry: &[u8]) -> Result<(), String> {
            self.changes += 1;
            assert_eq!(entry, entry_bytes(row.seq.0));
            Ok(())
        }
        fn document(&mut self, found: RecordId, _: &[u8]) -> Result<(), String> {
            self.documents += 1;
            assert_eq!(found, record(3));
            Ok(())
        }
    }

    let mut seen = Seen::default();
    let report = verify(&store.reader(), &mut seen).unwrap();
    assert!(report.is_clean(), "{:?}", report.findings);
    assert_eq!(seen.entries, 3);
    assert_eq!(seen.changes, 7);
    assert_eq!(seen.documents, 1);
    assert_eq!(seen.logs, 1);
    assert_eq!(
        seen.last_progress,
        (seen.last_progress.1, report.rows.iter().sum())
    );
    assert_eq!(report.rows_of(Space::Stream), 7);
}

#[test]
fn inspector_rejection_is_reported() {
    struct RejectingInspector;

    impl Inspector for RejectingInspector {
        fn entry(&mut self, entry: &EntryRow) -> Result<(), String> {
            if entry.seq == Seq(1) {
                Err("its signature is wrong".to_string())
            } else {
                Ok(())
            }
        }
    }

    let (_, store) = populated_store();
    let report = verify(&store.reader(), &mut RejectingInspector).unwrap();
    let text: Vec<String> = report.findings.iter().map(ToString::to_string).collect();
    assert_eq!(
        text,
        ["entries 090909090909090909090909090909090000000000000001: its signature is wrong"]
    );
}

#[test]
fn bit_flip_in_any_row_is_reported() {
    let (disk, store) = populated_store();
    let mut flipped = 0;
    for space in Space::ALL
        .into_iter()
        .filter(|space| *space != Space::Recent)
    {
        for key in disk.keys(space) {
            let image = disk.image();
            assert!(disk.flip_bit(space, &key, 13));

            let store = Store::open_memory(&disk).unwrap();
            let report = verify(&store.reader(), &mut ()).unwrap();
            let named = report.findings.iter().any(|finding| {
                finding.space == space
                    && finding.key == key
                    && finding.kind == FindingKind::Corrupt(CorruptionKind::Checksum)
            });
            assert!(named, "{space}: {:?}", report.findings);

            disk.restore(&image);
            flipped += 1;
        }
    }

    assert_eq!(flipped, 17, "every row must be flipped once");
    assert!(
        verify(&Store::open_memory(&disk).unwrap().reader(), &mut ())
            .unwrap()
            .is_clean()
    );
    drop(store);
}

#[test]
fn store_with_corrupt_recent_ids_does_not_open() {
    let (disk, store) = populated_store();
    drop(store);

    let keys = disk.keys(Space::Recent);
    assert_eq!(keys.len(), 3);
    for key in keys {
        let image = disk.image();
        assert!(disk.flip_bit(Space::Recent, &key, 1000));

        let error = Store::open_memory(&disk).unwrap_err();
        assert!(
            matches!(error, crate::engine::EngineError::Corrupt { .. }),
            "{error}"
        );
        disk.restore(&image);
    }
}

#[test]
fn missing_id_and_history_rows_are_reported() {
    use crate::engine::{Batch, Engine};

    let (disk, store) = populated_store();
    drop(store);
    let mut batch = Batch::new();
    for space in [Space::Recent, Space::History] {
        for key in disk.keys(space) {
            batch.delete(space, &key);
        }
    }

    disk.open().commit(&batch).unwrap();
    let store = Store::open_memory(&disk).unwrap();
    assert_eq!(store.reader().id(record(3)).unwrap(), None);
    assert!(!verify(&store.reader(), &mut ()).unwrap().is_clean());
}

#[test]
fn missing_and_inconsistent_rows_are_reported() {
    use crate::engine::{Batch, Engine};
    let delete = |space: Space, key: &[u8]| {
        let (disk, store) = populated_store();
        let mut batch = Batch::new();
        batch.delete(space, key);
        disk.open().commit(&batch).unwrap();
        drop(store);
        findings(&Store::open_memory(&disk).unwrap())
    };

    let lost = delete(
        Space::Entries,
        &crate::rows::entry_key(crate::testing::LOG, Seq(1)),
    );
    assert_eq!(
        lost.len(),
        2,
        "both changes of the entry must be reported: {lost:?}"
    );
    assert!(
        lost[0].starts_with("stream 0000000000000005: refers to entries 0909"),
        "{lost:?}"
    );

    let lost = delete(Space::Stream, &position_key(Position(2)));
    assert!(
        lost.iter()
            .any(|text| text.contains("positions 2 to 2 are missing")),
        "{lost:?}"
    );
    assert!(
        lost.iter()
            .any(|text| text.contains("refers to stream 0000000000000002")),
        "{lost:?}"
    );

    let lost = delete(Space::Recent, &3_u64.to_be_bytes());
    assert!(
        lost.iter()
            .any(|text| text.contains("is outside the position range of its record's ID row")),
        "{lost:?}"
    );

    let lost = delete(Space::History, &history_key(record(3), Position(7)));
    assert!(
        lost.iter().any(|text| text.contains("refers to history")),
        "{lost:?}"
    );

    let (_, mut store) = populated_store();
    let mut wrong = crate::Commit::default();
    wrong.ids.push((
        record(1),
        IdRow {
            created: Position(2),
            latest: Position(2),
            flags: [0; 8],
        },
    ));
    store.commit(&wrong).unwrap();

    let found = findings(&store);
    assert!(
        found
            .iter()
            .any(|text| text.contains("points at a stream row of another record")),
        "{found:?}"
    );
    assert!(
        found
            .iter()
            .any(|text| text.contains("is outside the position range")),
        "{found:?}"
    );
}
