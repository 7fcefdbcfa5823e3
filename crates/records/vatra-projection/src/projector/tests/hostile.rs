//! Hostile input must not delay other members, and every node must reach the same verdict on it.

use proptest::prelude::*;
use vatra_protocol::limits::PENDING_CHANGES_MAX;
use vatra_record::RejectReason;

use super::*;

/// The marker of a process whose predecessors crashed on one entry.
struct Poisoned(EntryHash);

impl CrashMarker for Poisoned {
    fn is_poison(&self, entry: &EntryHash) -> bool {
        *entry == self.0
    }

    fn chunk_entries_max(&self) -> usize {
        1
    }
}

/// Returns the ID of the entry's first change.
fn id_of(entry: &CheckedEntry) -> ChangeId {
    ChangeId::derive(&entry.hash(), 0)
}

/// Returns a fixture with one alert from UA, the record ID and the ID of the create.
fn fixture_with_alert() -> (ProjectorFixture, RecordId, ChangeId) {
    let mut fixture = ProjectorFixture::new();
    let alert = create(1);
    let record = record_id(member(UA), &alert);
    let entry = fixture.entry(UA, &[Change::Create(alert)]);
    let id = id_of(&entry);
    fixture.ingest(vec![entry]);
    (fixture, record, id)
}

fn title_edit(record: RecordId, deps: Vec<ChangeId>, title: &str) -> Change {
    edit(record, SectionId::Core, deps, text("title", title))
}

#[test]
fn pending_flood_does_not_block_other_members() {
    let (mut fixture, record, created) = fixture_with_alert();
    // More changes than are read at once, all with a dependency that never arrives.
    let floods: Vec<_> = (0..20_u16)
        .map(|block| {
            let never = ChangeId([0xee; 16]);
            let changes: Vec<_> = (0..250)
                .map(|n| {
                    let note = text("note", &format!("{block} {n}"));
                    edit(record, SectionId::Response(member(LT)), vec![never], note)
                })
                .collect();
            fixture.entry(LT, &changes)
        })
        .collect();
    assert_eq!(fixture.ingest(floods).0, []);

    let first = fixture.entry(UA, &[title_edit(record, vec![created], "first")]);
    let second = fixture.entry(UA, &[title_edit(record, vec![id_of(&first)], "second")]);
    assert_eq!(
        fixture.ingest(vec![second]).0,
        [],
        "the second edit must wait for the first"
    );
    assert_eq!(fixture.ingest(vec![first]).0.len(), 2);
    assert_eq!(fixture.alert(record).title, "second");

    let loaded = fixture.projector.views.record(
        &fixture
            .store
            .reader()
            .snapshot()
            .expect("in-memory store should not fail"),
        record,
    );
    let loaded = loaded
        .expect("store should be readable")
        .expect("record should exist");
    assert!(
        loaded.waiting_count() <= PENDING_CHANGES_MAX,
        "excess pending changes must be kept only in the store"
    );
}

#[test]
fn backlog_resumes_after_restart() {
    let count = CHUNK_UNBLOCKED_MAX + 40;
    let mut fixture = ProjectorFixture::new();
    let alert = create(1);
    let record = record_id(member(UA), &alert);
    let early: Vec<_> = (0..count)
        .map(|number| fixture.entry(LT, &[response_edit(record, &format!("note {number}"))]))
        .collect();
    assert_eq!(fixture.ingest(early.clone()).0, []);
    let first = fixture.entry(UA, &[Change::Create(alert)]);
    let emitted = fixture.ingest(vec![first.clone()]).0.len();
    assert!(
        emitted <= CHUNK_UNBLOCKED_MAX + 1,
        "{emitted} events in one commit"
    );
    assert!(!fixture.projector.backlog.is_empty());

    fixture.projector = projector(&fixture.store, fixture.projector.state);
    let mut rest = 0;
    while !fixture.projector.backlog.is_empty() {
        rest += fixture.process_backlog();
    }
    assert_eq!(emitted + rest, count + 1);
    assert_eq!(fixture.history_len(record), count + 1);
    assert_eq!(fixture.pending_count(record), 0);
    let mut other = ProjectorFixture {
        heads: fixture.heads.clone(),
        ..ProjectorFixture::new()
    };
    other.ingest([first].into_iter().chain(early).collect());
    assert_eq!(other.projector.state.digest, fixture.projector.state.digest);
}

#[test]
fn poison_entry_is_stored_but_not_applied() {
    let mut fixture = ProjectorFixture::new();
    let alert = create(1);
    let record = record_id(member(UA), &alert);
    let poison = fixture.entry(UA, &[Change::Create(alert)]);
    fixture.projector.crash_marker = Box::new(Poisoned(poison.hash()));

    let good = fixture.entry(UA, &[Change::Create(create(2))]);
    let (events, commits) = fixture.ingest(vec![poison.clone(), good]);
    assert_eq!(
        events,
        [(EventType::AlertCreated, record_id(member(UA), &create(2)))]
    );
    assert_eq!(
        commits, 2,
        "entries must be committed one at a time after a crash"
    );
    assert_eq!(fixture.suppressed(), [(WHOLE_ENTRY, Reason::Crashed)]);
    assert!(
        fixture
            .store
            .reader()
            .snapshot()
            .expect("in-memory store should not fail")
            .entry(log_of(UA), Seq(0))
            .expect("store should be readable")
            .is_some()
    );

    // The suppression survives a restart, and the entry is not retried until the version changes.
    fixture.projector = projector(&fixture.store, fixture.projector.state);
    assert_eq!(fixture.suppressed(), [(WHOLE_ENTRY, Reason::Crashed)]);
    assert!(fixture.projector.suppressions.take_retries().is_empty());
    assert_eq!(
        fixture.ingest(vec![poison]).0,
        [(EventType::AlertCreated, record)]
    );
}

#[test]
fn origin_with_repeated_crashes_is_suppressed() {
    let mut fixture = ProjectorFixture::new();
    for number in 0..3 {
        let poison = fixture.entry(LT, &[by_lt(Change::Create(create(number)))]);
        fixture.projector.crash_marker = Box::new(Poisoned(poison.hash()));
        assert_eq!(fixture.ingest(vec![poison]).0, []);
    }

    assert_eq!(
        fixture.publish(LT, by_lt(Change::Create(create(8)))),
        [],
        "further entries of the origin must not be applied"
    );
    assert_eq!(
        fixture.publish(UA, Change::Create(create(9))),
        [EventType::AlertCreated],
        "other origins must be unaffected"
    );
    assert_eq!(
        fixture.suppressed()[0],
        (WHOLE_ENTRY, Reason::OriginBlocked)
    );
}

/// Returns interdependent valid and invalid entries from two members.
fn mixed_entries(fixture: &mut ProjectorFixture) -> Vec<Arc<CheckedEntry>> {
    let alert = create(1);
    let record = record_id(member(UA), &alert);
    let created = fixture.entry(UA, &[Change::Create(alert)]);
    let first = fixture.entry(
        UA,
        &[
            title_edit(record, vec![id_of(&created)], "first"),
            Change::Create(create(2)),
        ],
    );
    let second = fixture.entry(
        UA,
        &[title_edit(
            record,
            vec![ChangeId::derive(&first.hash(), 0)],
            "second",
        )],
    );

    let aside = fixture.entry(UA, &[title_edit(record, vec![id_of(&created)], "aside")]);
    let forged = fixture.entry(
        LT,
        &[
            title_edit(record, vec![id_of(&created)], "forged"),
            response_edit(record, "seen"),
        ],
    );

    let other = fixture.entry(
        LT,
        &[edit(
            record,
            SectionId::Response(member(UA)),
            Vec::new(),
            text("note", "not mine"),
        )],
    );

    let lost = fixture.entry(
        LT,
        &[
            title_edit(record, vec![ChangeId([9; 16])], "never"),
            response_edit(record, "again"),
        ],
    );

    let panics = fixture.entry(
        UA,
        &[Change::Create(Create {
            ops: vec![text("title", "panic in the projector, please")],
            ..create(3)
        })],
    );
    vec![created, first, second, aside, forged, other, lost, panics]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

    #[test]
    fn verdicts_and_views_are_order_independent(
        order in Just((0..8_usize).collect::<Vec<_>>()).prop_shuffle(),
        splits in proptest::collection::vec(any::<bool>(), 8),
    ) {
        let mut fixture = ProjectorFixture::new();
        let entries = mixed_entries(&mut fixture);
        let outcome = |fixture: &ProjectorFixture| {
            let mut outcome: Vec<_> = fixture
                .projector
                .suppressions
                .newest()
                .iter()
                .map(|change| (change.log, change.seq, change.index, change.reason.name()))
                .collect();
            outcome.sort();
            (
                fixture.projector.state.digest,
                fixture.projector.state.alerts,
                outcome,
            )
        };

        let mut shuffled = ProjectorFixture {
            heads: fixture.heads.clone(),
            ..ProjectorFixture::new()
        };

        fixture.ingest(entries.clone());
        let mut batch = Vec::new();
        for (index, is_split) in order.into_iter().zip(splits) {
            batch.push(entries[index].clone());
            if is_split {
                shuffled.ingest(std::mem::take(&mut batch));
            }
        }

        shuffled.ingest(batch);
        prop_assert_eq!(outcome(&shuffled), outcome(&fixture));
        let rejected = Reason::Rejected(RejectReason::NotWriter).name();
        prop_assert_eq!(
            outcome(&fixture)
                .2
                .iter()
                .filter(|change| change.3 == rejected)
                .count(),
            2
        );
        prop_assert_eq!(outcome(&fixture).2.len(), 4);
    }
}
