//! Tests that after a revocation, a record's history contains exactly the changes that are still effective.

use std::sync::Arc;

use parking_lot::RwLock;
use vatra_projection::testing::*;
use vatra_protocol::{ChangeId, CheckedEntry, RecordId};
use vatra_schema::Change;
use vatra_schema::change::{Create, IdSeed, record_id};
use vatra_schema::enums::Tlp;
use vatra_store::{Commit, EntryRow};

use crate::read::HistoryQuery;
use crate::read::lists::tests::with_records;

/// Reads a record's history in pages of two. Returns the change IDs and the total that each page reported.
fn read_history(fixture: &ProjectorFixture, record: RecordId) -> (Vec<ChangeId>, Vec<u64>) {
    let mut changes = Vec::new();
    let mut totals = Vec::new();
    let mut after = None;

    loop {
        let query = HistoryQuery {
            after,
            limit: 2,
            bytes_max: usize::MAX,
        };
        let page = with_records(fixture, &RwLock::default(), Tlp::Green, |records| {
            records.history(record, query)
        });
        let (_, page) = page.expect("readable").expect("record is visible");
        changes.extend(page.items.iter().map(|item| item.change));
        totals.push(page.total);
        assert!(totals.len() < 20, "paging must terminate");

        match page.next {
            Some(next) => after = Some(next),
            None => return (changes, totals),
        }
    }
}

/// Builds a record with a valid response from LT, a forged edit from LT, and an edit from UA that depends on the forged
/// one.
fn record_with_forged_edit(fixture: &mut ProjectorFixture) -> (RecordId, [Arc<CheckedEntry>; 4]) {
    let shared = Create {
        writers: vec![member(LT), member(UA)],
        ..create(1)
    };
    let record = record_id(member(UA), &shared);
    let created = fixture.entry(UA, &[Change::Create(shared)]);
    let response = fixture.entry(LT, &[response_edit(record, "in time")]);

    let forged = fixture.entry(LT, &[title_edit(record, vec![id_of(&created)], "a lie")]);
    let dependent = fixture.entry(
        UA,
        &[title_edit(record, vec![id_of(&forged)], "built on it")],
    );
    let all = [created, response, forged, dependent];
    fixture.ingest(all.to_vec());
    (record, all)
}

#[test]
fn history_omits_revoked_change_and_its_dependants() {
    let mut fixture = ProjectorFixture::new();
    let (record, [created, response, forged, dependent]) = record_with_forged_edit(&mut fixture);
    let ids = [&created, &response, &forged, &dependent].map(|entry| id_of(entry));
    assert_eq!(read_history(&fixture, record), (ids.to_vec(), vec![4, 4]));

    fixture.ingest_charter(&revoking_charter(LT, Some(&response)));
    let (changes, totals) = read_history(&fixture, record);
    assert_eq!(changes, ids[..2]);
    assert!(totals.iter().all(|total| *total == 2), "{totals:?}");

    // UA repeats its edit, this time depending only on valid changes.
    let again = fixture.entry(UA, &[title_edit(record, vec![ids[0]], "again")]);
    fixture.ingest(vec![again.clone()]);
    assert_eq!(
        read_history(&fixture, record).0,
        [ids[0], ids[1], id_of(&again)]
    );
    assert_eq!(
        read_history(&fixture, record).0.len() as u64,
        read_history(&fixture, record).1[0]
    );
}

#[test]
fn corrupt_entry_past_revocation_does_not_break_history() {
    let mut fixture = ProjectorFixture::new();
    let (record, [created, response, forged, _]) = record_with_forged_edit(&mut fixture);
    let charter = revoking_charter(LT, Some(&response));
    fixture.ingest_charter(&charter);

    let row = EntryRow {
        log: log_of(LT),
        seq: forged.header().seq,
        bytes: b"damaged".to_vec(),
    };
    fixture
        .store
        .commit(&Commit {
            entries: vec![row],
            ..Commit::default()
        })
        .expect("in-memory commit succeeds");
    fixture.restart(&charter);
    assert_eq!(
        read_history(&fixture, record).0,
        [id_of(&created), id_of(&response)]
    );
}

/// A change whose record was retracted is re-emitted when the record is created again, and appears only once in the
/// history.
#[test]
fn reemitted_change_appears_once_at_latest_position() {
    let mut fixture = ProjectorFixture::new();
    let named = Create {
        id_seed: IdSeed::External("kev:1".into()),
        ..create(1)
    };
    let record = record_id(member(UA), &named);
    let past = fixture.entry(UA, &[Change::Create(named.clone())]);
    let response = fixture.entry(LT, &[response_edit(record, "seen")]);
    fixture.ingest(vec![past.clone(), response.clone()]);
    assert_eq!(
        read_history(&fixture, record).0,
        [id_of(&past), id_of(&response)]
    );

    fixture.ingest_charter(&revoking_charter(UA, None));
    let again = batch_from_another_node(named);
    let made = again.entries[0].clone();
    fixture.commit_chunk(&again);
    fixture.finish();

    let (changes, totals) = read_history(&fixture, record);
    assert_eq!(changes, [id_of(&made), id_of(&response)]);
    assert!(totals.iter().all(|total| *total == 2), "{totals:?}");
}
