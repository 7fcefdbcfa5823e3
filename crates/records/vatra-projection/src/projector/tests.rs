use vatra_protocol::{ChangeId, Head};
use vatra_schema::change::{Create, Edit, IdSeed};
use vatra_schema::{Op, SectionId, Value};
use vatra_store::{MemoryDisk, PAGE_ROWS_MAX, Store};
use vatra_stream::EventType;

use super::*;
use crate::testing::*;
use crate::views::DocumentRow;

mod departures;
mod evidence;
mod hostile;
mod labels;
mod newer;
mod notices;
mod parts;
mod prefilter;
mod preparation;
mod retraction;
mod strays;
mod withdrawals;

/// Panics if `change` contains the trigger text.
pub(super) fn inject_panic(change: &Change) {
    let (Change::Create(Create { ops, .. }) | Change::Edit(Edit { ops, .. })) = change else {
        return;
    };
    let is_trigger = |op: &Op| matches!(op, Op::Set { value: Value::Text(text), .. } if text == "panic in the projector, please");
    assert!(!ops.iter().any(is_trigger), "injected panic");
}

#[test]
fn unauthorised_change_emits_no_event() {
    let mut fixture = ProjectorFixture::new();
    let alert = create(1);
    let record = record_id(member(UA), &alert);
    assert_eq!(
        fixture.publish(UA, Change::Create(alert)),
        [EventType::AlertCreated]
    );

    let before = fixture.alert(record);
    let forged = edit(
        record,
        SectionId::Core,
        Vec::new(),
        text("status", "cancelled"),
    );
    assert_eq!(
        fixture.publish(LT, forged),
        [],
        "a cancellation by another member must not emit an event"
    );
    assert_eq!(fixture.alert(record), before);
    assert_eq!(fixture.history_len(record), 1);
    assert_eq!(fixture.pending_count(record), 0);
}

#[test]
fn early_response_is_emitted_after_its_alert() {
    let mut fixture = ProjectorFixture::new();
    let alert = create(1);
    let record = record_id(member(UA), &alert);
    assert_eq!(
        fixture.publish(LT, response_edit(record, "seen it coming")),
        []
    );

    let forged = edit(
        record,
        SectionId::Core,
        Vec::new(),
        text("status", "cancelled"),
    );
    assert_eq!(fixture.publish(LT, forged), []);
    assert_eq!(fixture.pending_count(record), 2);
    assert_eq!(
        fixture.publish(UA, Change::Create(alert)),
        [EventType::AlertCreated, EventType::AlertResponded]
    );
    assert_eq!(fixture.alert(record).responses.len(), 1);
    assert_eq!(fixture.history_len(record), 2);
    assert_eq!(fixture.pending_count(record), 0);
}

#[test]
fn pending_changes_beyond_record_limit_are_applied() {
    let count = vatra_protocol::limits::PENDING_CHANGES_MAX + 40;
    let mut fixture = ProjectorFixture::new();
    let alert = create(1);
    let record = record_id(member(UA), &alert);
    let early: Vec<_> = (0..count)
        .map(|number| fixture.entry(LT, &[response_edit(record, &format!("note {number}"))]))
        .collect();
    assert_eq!(fixture.ingest(early.clone()).0, []);
    let first = fixture.entry(UA, &[Change::Create(alert)]);
    assert_eq!(fixture.ingest(vec![first.clone()]).0.len(), count + 1);
    assert_eq!(fixture.history_len(record), count + 1);
    assert_eq!(fixture.pending_count(record), 0);

    // A node that receives the same entries in the opposite order converges on the same state.
    let mut other = ProjectorFixture {
        heads: fixture.heads.clone(),
        ..ProjectorFixture::new()
    };
    other.ingest([first].into_iter().chain(early).collect());
    assert_eq!(other.alert(record), fixture.alert(record));
    assert_eq!(other.projector.state.digest, fixture.projector.state.digest);
}

#[test]
fn panicking_change_is_suppressed_without_affecting_others() {
    let mut fixture = ProjectorFixture::new();
    let bad = Create {
        ops: vec![text("title", "panic in the projector, please")],
        ..create(2)
    };
    let changes = [create(1), bad, create(3)].map(Change::Create);
    let entry = fixture.entry(UA, &changes);
    let (events, commits) = fixture.ingest(vec![entry]);
    let records: Vec<_> = events.iter().map(|(_, record)| *record).collect();
    assert_eq!(
        records,
        [1, 3].map(|number| record_id(member(UA), &create(number)))
    );
    assert_eq!(commits, 1);
    assert_eq!(fixture.projector.metrics.panics.get(), 1);
    assert_eq!(fixture.suppressed(), [(1, Reason::Panicked)]);
}

#[test]
fn corrupt_document_is_rebuilt() {
    let mut fixture = ProjectorFixture::new();
    let alert = create(1);
    let record = record_id(member(UA), &alert);
    fixture.publish(UA, Change::Create(alert));
    fixture.publish(LT, response_edit(record, "first"));

    let unknown = edit(
        record,
        SectionId::Response(member(LT)),
        vec![ChangeId([7; 16])],
        text("note", "waits"),
    );
    fixture.publish(LT, unknown);

    let before = fixture.alert(record);
    for row in [
        DocumentRow::encode(None, &[]),
        DocumentRow::encode(None, &[99]),
        b"short".to_vec(),
    ] {
        let documents = vec![(record, row.clone())];
        fixture
            .store
            .commit(&Commit {
                documents,
                ..Commit::default()
            })
            .expect("commit should succeed");
        assert_eq!(fixture.alert(record), before, "row {row:?}");

        let snapshot = fixture
            .store
            .reader()
            .snapshot()
            .expect("in-memory store should not fail");
        let rebuilt = fixture
            .projector
            .views
            .record(&snapshot, record)
            .expect("store should be readable")
            .expect("record should exist");
        assert_eq!(
            rebuilt.waiting_count(),
            1,
            "the pending change must be preserved"
        );
    }

    assert_eq!(
        fixture.publish(LT, response_edit(record, "second")),
        [EventType::AlertResponded]
    );
    assert_eq!(fixture.alert(record).responses.len(), 1);
}

#[test]
fn oversized_batch_is_split_into_chunks() {
    let entries_count = 5_000_u32.div_ceil(250);
    let mut fixture = ProjectorFixture::new();
    let entries: Vec<_> = (0..entries_count)
        .map(|entry| {
            let changes: Vec<_> = (0..250)
                .map(|n| Change::Create(create(entry * 250 + n)))
                .collect();
            fixture.entry(LT, &changes.into_iter().map(by_lt).collect::<Vec<_>>())
        })
        .collect();
    let (events, commits) = fixture.ingest(entries);
    assert_eq!(events.len(), 5_000);
    assert!(
        commits > 1,
        "one commit holds at most {} changes",
        vatra_store::COMMIT_CHANGES_MAX
    );
    assert_eq!(fixture.projector.state.alerts, 5_000);
}

fn by_lt(change: Change) -> Change {
    match change {
        Change::Create(create) => Change::Create(Create {
            writers: vec![member(LT)],
            ..create
        }),
        other => other,
    }
}

#[test]
fn unreadable_record_does_not_block_log() {
    let mut fixture = ProjectorFixture::new();
    let alert = create(1);
    let record = record_id(member(UA), &alert);
    let entry = fixture.entry(UA, &[Change::Create(alert)]);
    fixture.ingest(vec![entry.clone()]);
    fixture.corrupt_first_ua_entry();
    let entries = vec![
        fixture.entry(LT, &[response_edit(record, "lost?")]),
        fixture.entry(UA, &[Change::Create(create(2))]),
    ];
    let (events, _) = fixture.ingest(entries);
    assert_eq!(
        events,
        [(EventType::AlertCreated, record_id(member(UA), &create(2)))]
    );
    assert_eq!(fixture.pending_count(record), 1);

    // Restore the entry. It emits no duplicate event, and the deferred change is applied.
    let (emitted, _) =
        fixture.ingest_with_repairs(vec![entry.clone()], BTreeSet::from([entry.hash()]));
    assert_eq!(emitted, []);
    assert_eq!(fixture.process_backlog(), 1);
    assert_eq!(fixture.pending_count(record), 0);
    assert!(fixture.projector.backlog.is_empty());
    assert_eq!(fixture.history_len(record), 2);
    assert_eq!(fixture.alert(record).responses.len(), 1);
    assert_eq!(
        fixture.publish(LT, response_edit(record, "again")),
        [EventType::AlertResponded]
    );
}

#[test]
fn pending_change_that_missed_its_dependency_is_applied_after_repair() {
    let mut author = ProjectorFixture::new();
    let alert = create(1);
    let record = record_id(member(UA), &alert);
    let created = author.entry(UA, &[Change::Create(alert)]);
    let mut retitle = |after: &Arc<CheckedEntry>, title| {
        let change = edit(
            record,
            SectionId::Core,
            vec![id_of(after)],
            text("title", title),
        );
        author.entry(UA, &[change])
    };
    let dependency = retitle(&created, "Second");
    let waiting = retitle(&dependency, "Third");

    let disk = MemoryDisk::new();
    let mut fixture =
        ProjectorFixture::on(Store::open_memory(&disk).expect("in-memory store should not fail"));
    fixture.heads.clone_from(&author.heads);
    fixture.ingest(vec![created, waiting.clone()]);

    let key = [&log_of(UA).0[..], &2_u64.to_be_bytes()].concat();
    assert!(disk.flip_bit(vatra_store::Space::Entries, &key, 77));
    fixture.projector.views.clear_entry_cache();
    fixture.ingest(vec![dependency]);
    assert_eq!(fixture.alert(record).title, "Second");

    fixture.ingest_with_repairs(vec![waiting.clone()], BTreeSet::from([waiting.hash()]));
    fixture.process_backlog();
    assert_eq!(fixture.pending_count(record), 0);
    assert_eq!(fixture.alert(record).title, "Third");
}

#[test]
fn different_entry_replacing_corrupt_one_is_applied() {
    let disk = MemoryDisk::new();
    let mut fixture =
        ProjectorFixture::on(Store::open_memory(&disk).expect("in-memory store should not fail"));
    let entry = fixture.entry(UA, &[Change::Create(create(1))]);
    fixture.ingest(vec![entry]);
    let key = [&log_of(UA).0[..], &0_u64.to_be_bytes()].concat();
    assert!(disk.flip_bit(vatra_store::Space::Entries, &key, 77));

    // The writer equivocates, and no node has the first entry any more.
    let other = ProjectorFixture::new().entry(UA, &[Change::Create(create(8))]);
    let (emitted, _) = fixture.ingest(vec![other]);
    assert_eq!(
        emitted,
        [(EventType::AlertCreated, record_id(member(UA), &create(8)))]
    );
}

#[test]
fn change_deferred_in_same_commit_as_repair_is_applied() {
    let mut fixture = ProjectorFixture::new();
    let alert = create(1);
    let record = record_id(member(UA), &alert);
    let entry = fixture.entry(UA, &[Change::Create(alert)]);
    fixture.ingest(vec![entry.clone()]);
    fixture.corrupt_first_ua_entry();

    for is_repair_first in [true, false] {
        let response = fixture.entry(LT, &[response_edit(record, "in the same commit")]);
        let entries = if is_repair_first {
            vec![entry.clone(), response]
        } else {
            vec![response, entry.clone()]
        };
        let (emitted, _) = fixture.ingest_with_repairs(entries, BTreeSet::from([entry.hash()]));
        let later = if emitted.is_empty() {
            fixture.process_backlog()
        } else {
            0
        };
        assert_eq!(
            emitted.len() + later,
            1,
            "repaired first: {is_repair_first}"
        );
        assert_eq!(fixture.pending_count(record), 0);

        fixture.corrupt_first_ua_entry();
    }
}

#[test]
fn restored_corrupt_entry_emits_no_duplicate_events() {
    let disk = MemoryDisk::new();
    let mut fixture =
        ProjectorFixture::on(Store::open_memory(&disk).expect("in-memory store should not fail"));
    let entry = fixture.entry(UA, &[Change::Create(create(1)), Change::Create(create(2))]);
    fixture.ingest(vec![entry.clone()]);
    let key = [&log_of(UA).0[..], &0_u64.to_be_bytes()].concat();
    assert!(disk.flip_bit(vatra_store::Space::Entries, &key, 77));

    // The entry is above the height in the log row, so the replica treats it as missing rather than corrupt.
    let (emitted, _) = fixture.ingest(vec![entry]);
    assert_eq!(emitted, []);

    let reader = fixture.store.reader();
    assert!(
        reader
            .entry(log_of(UA), Seq(0))
            .expect("entry should be repaired")
            .is_some()
    );
    assert_eq!(
        reader
            .counts()
            .expect("in-memory store should not fail")
            .changes,
        2
    );
}
