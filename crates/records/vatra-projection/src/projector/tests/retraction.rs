//! Revocations retract changes that arrived before the charter that ends their log.
//!
//! Whatever the order of arrival, a node must end in the same state as a node that never received those changes.

use vatra_protocol::charter::Charter;

use super::departures::types;
use super::*;
use crate::listing::Listing;
use crate::projector::retraction::RETRACTED_MAX;

/// An input to a node.
#[derive(Clone)]
enum Arrival {
    Entry(Arc<CheckedEntry>),
    Charter(Box<Charter>),
}

impl ProjectorFixture {
    /// Ingests `entries` entries from LT, each with as many changes to `record` as one commit can retract.
    pub(super) fn ingest_forged_responses(&mut self, record: RecordId, entries: usize) {
        for number in 0..entries {
            let forged: Vec<_> = (0..RETRACTED_MAX)
                .map(|n| response_edit(record, &format!("lie {number} {n}")))
                .collect();
            let entry = self.entry(LT, &forged);
            self.ingest(vec![entry]);
        }
    }

    fn ingest_arrival(&mut self, arrival: &Arrival) {
        match arrival {
            Arrival::Entry(entry) => drop(self.ingest(vec![entry.clone()])),
            Arrival::Charter(charter) => drop(self.ingest_charter(charter)),
        }
        self.finish();
    }

    /// Returns the digest, the alert count and the listed records.
    pub(super) fn visible_state(&self) -> ([u8; 32], u64, BTreeSet<RecordId>) {
        let listing = Listing::load(&self.projector.views).expect("store should be readable");
        let records = listing.oldest_first(None).map(|row| row.record).collect();
        (
            self.projector.state.digest,
            self.projector.state.alerts,
            records,
        )
    }

    fn stream(&self) -> Vec<StoredEvent> {
        self.projector
            .views
            .events(Position(0), PAGE_ROWS_MAX)
            .expect("store should be readable")
            .0
    }
}

fn permutations(count: usize) -> Vec<Vec<usize>> {
    if count == 0 {
        return vec![vec![]];
    }

    let insert = |order: Vec<usize>| {
        (0..=order.len()).map(move |at| [&order[..at], &[count - 1], &order[at..]].concat())
    };
    permutations(count - 1)
        .into_iter()
        .flat_map(insert)
        .collect()
}

#[test]
fn record_created_past_end_is_hidden_and_retracted() {
    let mut fixture = ProjectorFixture::new();
    let kept = fixture.entry(UA, &[Change::Create(create(1))]);
    let past = fixture.entry(UA, &[Change::Create(create(2))]);
    let record = record_id(member(UA), &create(2));
    fixture.ingest(vec![kept.clone()]);
    let before = fixture.visible_state();
    fixture.ingest(vec![past.clone()]);
    fixture.publish(LT, response_edit(record, "we see it too"));
    assert_eq!(fixture.visible_state().1, 2);

    let emitted = fixture.ingest_charter(&revoking_charter(UA, Some(&kept)));
    assert_eq!(
        types(&emitted),
        [(EventType::AlertRetracted, record); 2],
        "both the create and the response must be retracted"
    );
    assert_eq!(
        emitted[0].change,
        id_of(&past),
        "the event must identify the retracted change"
    );

    let data: serde_json::Value =
        serde_json::from_slice(&emitted[0].view).expect("view should be valid JSON");
    assert_eq!(
        data,
        serde_json::json!({"id": record.to_string(), "kind": "alert", "shown": false})
    );
    assert_eq!(fixture.view(record), None);
    assert_eq!(fixture.visible_state(), before);

    // A replay from the start contains only the retractions of this record.
    let about: Vec<_> = fixture
        .stream()
        .into_iter()
        .filter(|event| event.record == record)
        .collect();
    assert_eq!(types(&about), [(EventType::AlertRetracted, record); 2]);
    assert_eq!(
        fixture
            .ingest_charter(&revoking_charter(UA, Some(&kept)))
            .len(),
        0,
        "the same end must not emit events again"
    );
    fixture.restart(&revoking_charter(UA, Some(&kept)));
    assert!(!fixture.projector.has_work());
    assert_eq!(fixture.visible_state(), before);
}

#[test]
fn edit_past_end_is_retracted() {
    let mut fixture = ProjectorFixture::new();
    let created = fixture.entry(UA, &[Change::Create(create(1))]);
    let record = record_id(member(UA), &create(1));
    let first = fixture.entry(LT, &[response_edit(record, "in time")]);
    fixture.ingest(vec![created, first.clone()]);

    let before = fixture.visible_state();
    let alert = fixture.alert(record);
    let revoked = fixture.entry(
        LT,
        &[edit(
            record,
            SectionId::Response(member(LT)),
            vec![id_of(&first)],
            text("note", "a lie"),
        )],
    );
    fixture.ingest(vec![revoked.clone()]);
    assert_ne!(fixture.visible_state(), before);

    let emitted = fixture.ingest_charter(&revoking_charter(LT, Some(&first)));
    assert_eq!(types(&emitted), [(EventType::AlertRetracted, record)]);
    assert_eq!(emitted[0].change, id_of(&revoked));
    assert_eq!(
        emitted[0].view,
        fixture
            .view(record)
            .expect("record should be visible")
            .canonical_bytes()
            .into()
    );
    assert_eq!(fixture.visible_state(), before);
    assert_eq!(fixture.alert(record), alert);
    assert!(
        fixture
            .projector
            .views
            .is_forked(
                &fixture
                    .store
                    .reader()
                    .snapshot()
                    .expect("in-memory store should not fail"),
                record
            )
            .is_ok()
    );
}

/// An honest edit that depends on a revoked one becomes pending, as on a node that never received the revoked one.
#[test]
fn edit_depending_on_revoked_change_becomes_pending() {
    let shared = Create {
        writers: vec![member(LT), member(UA)],
        ..create(1)
    };
    let record = record_id(member(UA), &shared);
    let mut fixture = ProjectorFixture::new();
    let created = fixture.entry(UA, &[Change::Create(shared)]);
    let opened = fixture.entry(LT, &[response_edit(record, "in time")]);

    let revoked = fixture.entry(LT, &[title_edit(record, vec![id_of(&created)], "a lie")]);
    let built = fixture.entry(
        UA,
        &[title_edit(record, vec![id_of(&revoked)], "built on it")],
    );
    fixture.ingest(vec![
        created.clone(),
        opened.clone(),
        revoked,
        built.clone(),
    ]);
    assert_eq!(fixture.alert(record).title, "built on it");

    let emitted = fixture.ingest_charter(&revoking_charter(LT, Some(&opened)));
    assert_eq!(types(&emitted), [(EventType::AlertRetracted, record); 2]);

    let mut other = ProjectorFixture {
        heads: fixture.heads.clone(),
        ..ProjectorFixture::new()
    };
    other.ingest(vec![created.clone(), opened, built]);
    assert_eq!(other.alert(record).title, "t");
    assert_eq!(fixture.visible_state(), other.visible_state());
    assert_eq!(fixture.pending_count(record), 1);
    assert_eq!(other.pending_count(record), 1);

    // Only a dependency that is missing holds a portable cursor back.
    for (node, expected) in [(&fixture, 0), (&other, 1)] {
        let snapshot = node.store.reader().snapshot().unwrap();
        let awaited = node.projector.awaited_changes(&snapshot).unwrap();
        assert_eq!(awaited.len(), expected);
    }

    // The author repeats the edit on top of a valid change.
    let again = fixture.entry(UA, &[title_edit(record, vec![id_of(&created)], "again")]);
    fixture.ingest(vec![again]);
    assert_eq!(fixture.alert(record).title, "again");
}

#[test]
fn retraction_is_independent_of_arrival_order() {
    let shared = Create {
        writers: vec![member(LT), member(UA)],
        ..create(1)
    };
    let record = record_id(member(UA), &shared);
    let mut author = ProjectorFixture::new();
    let created = author.entry(UA, &[Change::Create(shared)]);
    let before = author.entry(LT, &[response_edit(record, "before")]);

    let revoked = author.entry(
        LT,
        &[
            title_edit(record, vec![id_of(&created)], "a lie"),
            by_lt(Change::Create(create(7))),
        ],
    );
    let built = author.entry(
        UA,
        &[title_edit(record, vec![id_of(&revoked)], "built on it")],
    );

    let charter = revoking_charter(LT, Some(&before));
    let old = charter_without_revocations();
    let mut all: Vec<Arrival> = [created, before, revoked, built]
        .map(Arrival::Entry)
        .to_vec();
    all.push(Arrival::Charter(Box::new(charter.clone())));

    let mut first = None;
    for order in permutations(all.len()) {
        let mut fixture = ProjectorFixture {
            heads: author.heads.clone(),
            ..ProjectorFixture::new()
        };
        for (number, index) in order.iter().enumerate() {
            fixture.ingest_arrival(&all[*index]);
            if number == 2 {
                let is_known = order[..=number].contains(&4);
                fixture.restart(if is_known { &charter } else { &old });
                fixture.finish();
            }
        }

        let seen = fixture.visible_state();
        let expected = first.get_or_insert_with(|| seen.clone());
        assert_eq!(seen, *expected, "{order:?}");
        assert_eq!(fixture.alert(record).title.as_str(), "t", "{order:?}");
        assert_eq!(fixture.alert(record).responses.len(), 1, "{order:?}");
        assert_eq!(
            fixture.view(record_id(member(LT), &create(7))),
            None,
            "{order:?}"
        );
    }
}

/// Returns the same charter without the revocation.
fn charter_without_revocations() -> Charter {
    let mut epoch = revoking_charter(LT, None).current().clone();
    epoch.revocations.clear();
    Charter::from_first_epoch(sign_by_both(epoch)).expect("both members should have signed")
}

#[test]
fn large_retraction_survives_restarts_between_chunks() {
    let mut fixture = ProjectorFixture::new();
    let kept = fixture.entry(LT, &[by_lt(Change::Create(create(1)))]);
    fixture.ingest(vec![kept.clone()]);

    let before = fixture.visible_state();
    let past: Vec<_> = (2..30)
        .map(|n| fixture.entry(LT, &[by_lt(Change::Create(create(n)))]))
        .collect();
    fixture.ingest(past);

    let charter = revoking_charter(LT, Some(&kept));
    fixture.commit_chunk(&Batch {
        charter: Some(charter.encode()),
        ..Batch::default()
    });

    let mut chunks = 0;
    while fixture.projector.has_work() {
        fixture.commit_chunk(&Batch::default());
        fixture.restart(&charter);
        chunks += 1;
    }
    assert!(chunks > 5, "{chunks}");
    assert_eq!(fixture.visible_state(), before);

    let emitted = fixture.stream();
    let retracted = emitted
        .iter()
        .filter(|event| event.event_type == EventType::AlertRetracted);
    assert_eq!(
        retracted
            .map(|event| event.change)
            .collect::<BTreeSet<_>>()
            .len(),
        28,
        "each change must be retracted once"
    );
    assert_eq!(emitted.len(), 29);
}

#[test]
fn lower_end_retracts_more_changes() {
    let mut fixture = ProjectorFixture::new();
    let entries: Vec<_> = (1..5)
        .map(|n| fixture.entry(LT, &[by_lt(Change::Create(create(n)))]))
        .collect();
    fixture.ingest(entries.clone());
    let second = revoking_charter(LT, Some(&entries[2]));
    assert_eq!(fixture.ingest_charter(&second).len(), 1);

    let mut third = second.current().clone();
    third.epoch = 2;
    third.previous = second.hash();
    third.revocations[0].cutoff.logs.clear();

    let mut charter = second.clone();
    charter
        .extend(sign_by_both(third))
        .expect("both members should have signed");
    assert_eq!(
        fixture.ingest_charter(&charter).len(),
        3,
        "earlier retractions must not be emitted again"
    );
    assert_eq!(
        fixture.visible_state(),
        ProjectorFixture::new().visible_state()
    );
}

/// A record that is created in two logs of one member exists as long as one of the creates is valid.
#[test]
fn valid_create_in_another_log_restores_record() {
    let mut fixture = ProjectorFixture::new();
    let named = Create {
        id_seed: IdSeed::External("kev:1".into()),
        ..create(1)
    };
    let record = record_id(member(UA), &named);
    let past = fixture.entry(UA, &[Change::Create(named.clone())]);
    fixture.ingest(vec![past]);

    let charter = revoking_charter(UA, None);
    assert_eq!(fixture.ingest_charter(&charter).len(), 1);
    assert_eq!(fixture.view(record), None);
    assert_eq!(fixture.visible_state().1, 0);

    let batch = batch_from_another_node(named);
    assert_eq!(
        types(&fixture.commit_chunk(&batch)),
        [(EventType::AlertCreated, record)]
    );
    assert_eq!(
        fixture.visible_state(),
        (fixture.projector.state.digest, 1, BTreeSet::from([record]))
    );
    assert!(fixture.view(record).is_some());
}

/// One record has more changes to retract than fit in a commit.
#[test]
fn retraction_of_one_record_spans_commits() {
    let mut fixture = ProjectorFixture::new();
    let created = fixture.entry(UA, &[Change::Create(create(1))]);
    let record = record_id(member(UA), &create(1));
    let first = fixture.entry(LT, &[response_edit(record, "in time")]);
    fixture.ingest(vec![created, first.clone()]);
    let before = fixture.visible_state();
    fixture.ingest_forged_responses(record, 3);

    let emitted = fixture.ingest_charter(&revoking_charter(LT, Some(&first)));
    let changes: BTreeSet<ChangeId> = emitted.iter().map(|event| event.change).collect();
    assert_eq!(
        emitted.len(),
        3 * RETRACTED_MAX,
        "each change must be retracted once"
    );
    assert_eq!(
        changes.len(),
        3 * RETRACTED_MAX,
        "each change must be retracted once"
    );
    assert_eq!(fixture.visible_state(), before);
    assert_eq!(
        fixture.projector.metrics.retracted.get(),
        3 * RETRACTED_MAX as u64
    );
}

/// An unreadable record does not block other records, and is processed once it is repaired.
#[test]
fn unreadable_record_is_retracted_after_repair() {
    let mut fixture = ProjectorFixture::new();
    let shared = |number| Create {
        writers: vec![member(LT), member(UA)],
        ..create(number)
    };
    let records = [1, 2].map(|number| record_id(member(UA), &shared(number)));
    let first = fixture.entry(UA, &[Change::Create(shared(1))]);
    let second = fixture.entry(UA, &[Change::Create(shared(2))]);
    let kept = fixture.entry(LT, &[response_edit(records[0], "in time")]);
    let ids = [id_of(&first), id_of(&second)];
    fixture.ingest(vec![first.clone(), second, kept.clone()]);

    let before = fixture.visible_state();
    let forged = [0, 1].map(|n| title_edit(records[n], vec![ids[n]], "a lie"));
    let forged = fixture.entry(LT, &forged);
    fixture.ingest(vec![forged]);
    fixture.corrupt_first_ua_entry();
    fixture.ingest_charter(&revoking_charter(LT, Some(&kept)));
    assert_eq!(
        fixture.alert(records[1]).title,
        "t",
        "the readable record must be retracted"
    );
    assert_ne!(fixture.visible_state().0, before.0);

    let repaired = BTreeSet::from([first.hash()]);
    fixture.ingest_with_repairs(vec![first], repaired);
    fixture.finish();
    assert_eq!(fixture.visible_state(), before);
    assert_eq!(fixture.alert(records[0]).title.as_str(), "t");
}

/// A subscriber whose filter matched a change also receives its retraction.
#[test]
fn retraction_matches_filters_of_original_event() {
    let mut fixture = ProjectorFixture::new();
    let shared = Create {
        writers: vec![member(LT), member(UA)],
        ..create(1)
    };
    let record = record_id(member(UA), &shared);
    let created = fixture.entry(UA, &[Change::Create(shared)]);
    let kept = fixture.entry(LT, &[response_edit(record, "in time")]);

    let raised = edit(
        record,
        SectionId::Core,
        vec![id_of(&created)],
        text("severity", "extreme"),
    );
    let raised = fixture.entry(LT, &[raised]);
    fixture.ingest(vec![created, kept.clone(), raised]);

    let emitted = fixture
        .stream()
        .pop()
        .expect("stream should not be empty")
        .summary
        .expect("record should be visible")
        .severity;

    let before = fixture.alert(record).severity;
    let retraction = fixture
        .ingest_charter(&revoking_charter(LT, Some(&kept)))
        .remove(0);
    assert_eq!(before, emitted, "the edit must have raised the severity");
    assert!(
        retraction
            .earlier
            .iter()
            .flatten()
            .any(|earlier| earlier.severity == emitted)
    );
    assert_eq!(
        retraction.summary.map(|now| now.severity),
        Some(fixture.alert(record).severity)
    );
    assert_ne!(
        emitted,
        fixture.alert(record).severity,
        "the retraction must revert the severity"
    );

    let read = fixture.stream().pop().expect("stream should not be empty");
    assert_eq!(read.summary, retraction.summary);
    assert_eq!(read.earlier, retraction.earlier);
    assert_eq!(read.view, retraction.view);

    let listed = Listing::load(&fixture.projector.views)
        .expect("store should be readable")
        .oldest_first(None)
        .next()
        .expect("listing should not be empty")
        .summary;
    assert_eq!(
        listed.severity,
        fixture.alert(record).severity,
        "the listing must have the current severity"
    );
}

/// The digest still includes the revoked changes of a record whose document is corrupt when the charter arrives.
#[test]
fn retraction_updates_digest_when_document_is_corrupt() {
    let mut fixture = ProjectorFixture::new();
    let created = fixture.entry(UA, &[Change::Create(create(1))]);
    let record = record_id(member(UA), &create(1));
    let first = fixture.entry(LT, &[response_edit(record, "in time")]);
    let mine = fixture.entry(LT, &[by_lt(Change::Create(create(2)))]);
    let edited = fixture.entry(UA, &[response_from_ua(record_id(member(LT), &create(2)))]);
    fixture.ingest(vec![created, first.clone()]);

    let before = fixture.visible_state();
    let revoked = fixture.entry(LT, &[response_edit(record, "a lie")]);
    fixture.ingest(vec![mine, edited.clone(), revoked]);

    for record in [record, record_id(member(LT), &create(2))] {
        let documents = vec![(record, b"short".to_vec())];
        fixture
            .store
            .commit(&Commit {
                documents,
                ..Commit::default()
            })
            .expect("commit should succeed");
    }

    fixture.ingest_charter(&revoking_charter(LT, Some(&first)));
    let mut other = ProjectorFixture {
        heads: fixture.heads.clone(),
        ..ProjectorFixture::new()
    };
    other.ingest(vec![edited]);
    assert_eq!(fixture.visible_state().0, before.0);
    assert_eq!(fixture.visible_state().1, before.1);
    assert_eq!(other.visible_state().1, 0);
}

/// Returns an alert that was raised to TLP:GREEN. Its latest event retracts a response from when it was TLP:CLEAR.
fn raised_alert_with_retraction() -> (ProjectorFixture, RecordId) {
    let mut fixture = ProjectorFixture::new();
    let mut alert = create(1);
    alert.ops.truncate(3);
    alert.ops.push(text("tlp", "clear"));
    let record = record_id(member(UA), &alert);
    let created = fixture.entry(UA, &[Change::Create(alert)]);
    fixture.ingest(vec![created.clone()]);

    fixture.publish(LT, response_edit(record, "a lie"));
    fixture.publish(
        UA,
        edit(
            record,
            SectionId::Core,
            vec![id_of(&created)],
            text("tlp", "green"),
        ),
    );
    fixture.ingest_charter(&revoking_charter(LT, None));

    (fixture, record)
}

#[test]
fn rebuilt_record_is_not_listed_with_the_label_of_a_retracted_change() {
    let (mut fixture, record) = raised_alert_with_retraction();

    // As after a rekey, the document remains, but the record must be rebuilt from its changes.
    let views = &fixture.projector.views;
    let snapshot = views.reader.snapshot().unwrap();
    let mut commit = Commit::default();
    views
        .delete_segments(&snapshot, &mut commit, record)
        .unwrap();
    drop(snapshot);
    fixture.store.commit(&commit).unwrap();

    let listing = Listing::load(&fixture.projector.views).unwrap();
    assert_eq!(listing.get(record).unwrap().summary.tlp.as_str(), "green");
}

#[test]
fn unreadable_record_is_not_listed_with_the_label_of_a_retracted_change() {
    let (mut fixture, record) = raised_alert_with_retraction();

    let damage = Commit {
        documents: vec![(record, b"short".to_vec())],
        ..Commit::default()
    };
    fixture.store.commit(&damage).unwrap();

    let listing = Listing::load(&fixture.projector.views).unwrap();
    assert_eq!(listing.get(record).unwrap().summary.tlp.as_str(), "green");
}

fn response_from_ua(record: RecordId) -> Change {
    edit(
        record,
        SectionId::Response(member(UA)),
        Vec::new(),
        text("note", "seen"),
    )
}

/// A charter that is not durable must not leave rows that mark its work as done.
#[test]
fn retraction_is_not_recorded_before_charter_is_durable() {
    let mut fixture = ProjectorFixture::new();
    let kept = fixture.entry(LT, &[by_lt(Change::Create(create(1)))]);
    fixture.ingest(vec![kept.clone()]);

    let before = fixture.visible_state();
    let past = fixture.entry(LT, &[by_lt(Change::Create(create(2)))]);
    fixture.ingest(vec![past]);

    let charter = revoking_charter(LT, Some(&kept));
    let batch = Batch {
        charter: Some(charter.encode()),
        ..Batch::default()
    };

    // The charter's batch is never committed, and another batch is written before the retry.
    drop(
        fixture
            .projector
            .project(
                &batch,
                0,
                secret(UA).node_key(),
                fixture.store.next_position(),
                NOW,
            )
            .expect("projection should succeed"),
    );
    assert!(
        !fixture.projector.has_work(),
        "no work must be reported until the charter is durable"
    );

    fixture.commit_chunk(&Batch::default());
    fixture.restart(&charter_without_revocations());
    assert_ne!(fixture.visible_state(), before);
    assert_eq!(fixture.ingest_charter(&charter).len(), 1);
    assert_eq!(fixture.visible_state(), before);
}

/// A create past the end is corrupt, and an edit of its record is deferred. No commit may fail because of that.
#[test]
fn fully_unreadable_record_does_not_block_commits() {
    let mut fixture = ProjectorFixture::new();
    let created = fixture.entry(UA, &[Change::Create(create(1))]);
    let record = record_id(member(UA), &create(1));
    fixture.ingest(vec![created]);
    fixture.corrupt_first_ua_entry();

    let edited = fixture.entry(UA, &[title_edit(record, Vec::new(), "a lie")]);
    fixture.ingest(vec![edited]);
    fixture.ingest_charter(&revoking_charter(UA, None));
    assert!(!fixture.projector.has_work(), "no work must remain");
    assert_eq!(
        fixture.publish(LT, by_lt(Change::Create(create(9)))),
        [EventType::AlertCreated],
        "other changes must be applied"
    );

    fixture.restart(&revoking_charter(UA, None));
    fixture.finish();
}
