//! Corrupt entries past the end of a revoked log must not prevent the retraction of other changes.

use vatra_protocol::fork::stray_log;

use super::*;

#[test]
fn corrupt_stray_does_not_block_retraction() {
    let mut fixture = ProjectorFixture::new();
    let shared = Create {
        writers: vec![member(LT), member(UA)],
        ..create(1)
    };
    let record = record_id(member(UA), &shared);
    let created = fixture.entry(UA, &[Change::Create(shared)]);
    let responded = fixture.entry(LT, &[response_edit(record, "in time")]);
    fixture.ingest(vec![created.clone(), responded.clone()]);

    let before = fixture.visible_state();
    let revoked = fixture.entry(LT, &[title_edit(record, vec![id_of(&created)], "a lie")]);
    let mut twin = ProjectorFixture {
        heads: fixture.heads.clone(),
        ..ProjectorFixture::new()
    };
    twin.heads.insert(LT, (1, responded.hash()));

    let stray = twin.entry(
        LT,
        &[title_edit(record, vec![id_of(&created)], "another lie")],
    );
    fixture.ingest(vec![revoked]);
    fixture.commit_chunk(&Batch {
        entries: vec![stray.clone()],
        strays: [stray.hash()].into(),
        ..Batch::default()
    });
    assert_ne!(fixture.visible_state(), before);

    fixture.corrupt_entry(stray_log(log_of(LT), stray.hash()), &stray);
    let emitted = fixture.ingest_charter(&revoking_charter(LT, Some(&responded)));
    assert_eq!(
        emitted.len(),
        1,
        "the unreadable entry must not emit a retraction"
    );
    assert_eq!(fixture.visible_state(), before);
    assert_eq!(fixture.alert(record).title, "t");

    // Once the fork is known, views inspect the entries past it, including the corrupt stray.
    let views = &fixture.projector.views;
    let header = |entry: &CheckedEntry| vatra_protocol::SignedHeader::of(entry.entry());
    let log = log_row(LT, Head::EMPTY).descriptor;
    let proof = vatra_protocol::ForkProof::new(log, header(&responded), header(&stray));
    views.origins.set_forks([&vatra_replica::CheckedFork {
        log: log_of(LT),
        seq: 1,
        proof,
    }]);

    let snapshot = fixture
        .store
        .reader()
        .snapshot()
        .expect("in-memory store should not fail");
    assert!(views.is_forked(&snapshot, record).is_ok());
}

#[test]
fn fully_unreadable_revoked_record_is_not_counted_or_listed() {
    let mut fixture = ProjectorFixture::new();
    let created = fixture.entry(UA, &[Change::Create(create(1))]);
    let record = record_id(member(UA), &create(1));
    let pending = fixture.entry(UA, &[title_edit(record, vec![ChangeId([7; 16])], "never")]);
    fixture.ingest(vec![created.clone(), pending]);
    assert_eq!(fixture.visible_state().1, 1);

    fixture.corrupt_entry(log_of(UA), &created);
    let charter = revoking_charter(UA, None);
    fixture.ingest_charter(&charter);
    let nothing = ([0; 32], 0, BTreeSet::new());
    assert_eq!(fixture.visible_state(), nothing);

    fixture.restart(&charter);
    assert_eq!(fixture.visible_state(), nothing);
    assert!(!fixture.projector.has_work(), "no work must remain");
}

#[test]
fn record_with_only_corrupt_stray_is_not_listed_after_reload() {
    let mut fixture = ProjectorFixture::new();
    let mut twin = ProjectorFixture::new();
    let lost = Create {
        writers: vec![member(LT)],
        ..create(1)
    };
    let record = record_id(member(LT), &lost);
    let first = fixture.entry(LT, &[by_lt(Change::Create(create(3)))]);
    twin.entry(LT, &[by_lt(Change::Create(create(4)))]);

    let stray = twin.entry(LT, &[Change::Create(lost)]);
    let pending = fixture.entry(LT, &[title_edit(record, vec![ChangeId([7; 16])], "never")]);
    let kept = fixture.entry(UA, &[Change::Create(create(2))]);
    fixture.ingest(vec![first.clone()]);
    fixture.commit_chunk(&Batch {
        entries: vec![stray.clone()],
        strays: [stray.hash()].into(),
        ..Batch::default()
    });
    fixture.ingest(vec![pending, kept]);
    assert!(fixture.visible_state().2.contains(&record));

    fixture.corrupt_entry(stray_log(log_of(LT), stray.hash()), &stray);
    let charter = revoking_charter(LT, Some(&first));
    fixture.ingest_charter(&charter);

    let after = fixture.visible_state();
    assert!(!after.2.contains(&record), "{after:?}");
    assert_eq!(after.2.len(), 2, "other records must remain");
}

/// If a record's changes are retracted over several commits, the digest excludes all of them after the first.
#[test]
fn each_change_is_retracted_once_despite_corrupt_document() {
    let corrupt_after = |chunks: usize| {
        let mut fixture = ProjectorFixture::new();
        let created = fixture.entry(UA, &[Change::Create(create(1))]);
        let record = record_id(member(UA), &create(1));
        let first = fixture.entry(LT, &[response_edit(record, "in time")]);
        fixture.ingest(vec![created, first.clone()]);
        let before = fixture.visible_state();
        fixture.ingest_forged_responses(record, 4);

        let charter = revoking_charter(LT, Some(&first));
        let mut emitted = fixture.commit_chunk(&Batch {
            charter: Some(charter.encode()),
            ..Batch::default()
        });
        for _ in 0..chunks {
            emitted.extend(fixture.commit_chunk(&Batch::default()));
        }

        let documents = vec![(record, b"short".to_vec())];
        fixture
            .store
            .commit(&Commit {
                documents,
                ..Commit::default()
            })
            .expect("commit should succeed");
        fixture.restart(&charter);

        let is_unfinished = fixture.projector.has_work();
        emitted.extend(fixture.finish());
        assert_eq!(
            emitted.len(),
            4 * RETRACTED_MAX,
            "each change must be retracted once (corrupted after {chunks} chunks)"
        );
        assert_eq!(
            fixture.visible_state(),
            before,
            "corrupted after {chunks} chunks"
        );

        is_unfinished
    };
    assert!(
        (0..4).all(corrupt_after),
        "the corruption must occur before the retraction completes"
    );
}
