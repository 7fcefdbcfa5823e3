//! Tests of TAXII paging, over an archive in memory.

use proptest::prelude::*;
use serde_json::{Value, json};
use vatra_api_types::Problem;
use vatra_formats::export::{History, Publisher};
use vatra_node::read::{ArchiveEntry, ArchiveQuery, ExportKey, ExportedRecord};
use vatra_protocol::{Position, RecordId, WallMs};
use vatra_schema::enums::Tlp;
use vatra_schema::view::{View, WallUs};
use vatra_stream::StoreId;

use super::objects::{CollectionKind, RecordPages, page};
use super::page::Resource;
use super::query::{ObjectPosition, Query};
use crate::selection::Selection;
use crate::taxii_cache::AlertCache;

const STORE: StoreId = StoreId([1; 16]);

/// Alerts, each with the time of its last change, in that order.
#[derive(Default)]
struct Alerts(Vec<(WallMs, View)>);

impl Alerts {
    /// Returns an archive with one alert for each element of `indicators`, which is its number of indicators.
    fn with(indicators: &[usize]) -> Alerts {
        let mut alerts = Alerts::default();
        for (number, count) in (1..).zip(indicators) {
            alerts.store(number, *count, "green");
        }
        alerts
    }

    /// Creates or replaces the alert `number`.
    fn store(&mut self, number: u8, indicators: usize, tlp: &str) {
        let indicator = |index| json!({"iid": format!("i{index}"), "type": "domain", "value": format!("{index}.a{number}.example")});
        let view: View = serde_json::from_value(json!({
            "record": "alert", "id": hex::encode([number; 16]), "code": "0000-0000", "owner": "UA", "writers": ["UA"],
            "kind": "campaign", "status": "active", "class": "routine", "title": "Test", "severity": "minor", "tlp": tlp,
            "sectors": ["energy"], "issued_at": "2026-01-15T06:30:00.000Z", "modified_at": "2026-01-15T06:30:00.000000Z",
            "indicators": Vec::from_iter((0..indicators).map(indicator)), "indicators_total": indicators,
            "cancel_disputed": false, "newer_than_node": false, "version": [],
        }))
        .expect("a valid view");
        let added = self
            .0
            .last()
            .map_or(WallMs(1_768_458_600_000), |(last, _)| last.plus(1));
        self.0.retain(|(_, other)| other.id() != view.id());
        self.0.push((added, view));
    }

    /// Returns the manifest page for a query string, and its `X-TAXII-Date-Added-Last` header.
    fn manifest(&self, query: &str) -> (Value, String) {
        let query = parse(query, "alerts");
        let response = page(
            &mut &*self,
            &Publisher::default(),
            &CollectionKind::Alerts(None),
            &query,
            Resource::Manifest,
        )
        .unwrap();
        let last = response
            .headers()
            .get("x-taxii-date-added-last")
            .map_or("", |date| date.to_str().unwrap())
            .to_owned();
        let body =
            futures::executor::block_on(axum::body::to_bytes(response.into_body(), usize::MAX))
                .unwrap();
        (serde_json::from_slice(&body).unwrap(), last)
    }

    /// Returns the ids on all pages from the one that `first` selects, continuing with `next` or with `added_after`.
    fn read_pages(&self, first: &str, limit: usize, uses_next: bool) -> Vec<String> {
        let mut ids = Vec::new();
        let mut cursor = first.to_owned();
        loop {
            let (page, last) = self.manifest(&format!("limit={limit}&{cursor}"));
            let objects = page["objects"].as_array().map_or(&[][..], Vec::as_slice);
            let is_one_date = objects.iter().all(|object| object["date_added"] == last);
            assert!(objects.len() <= limit || (is_one_date && !cursor.starts_with("next")));

            ids.extend(
                objects
                    .iter()
                    .map(|object| object["id"].as_str().unwrap().to_owned()),
            );

            let Some(next) = page["next"].as_str() else {
                return ids;
            };

            cursor = if uses_next {
                format!("next={next}")
            } else {
                format!("added_after={last}")
            };
        }
    }
}

fn parse(query: &str, collection: &str) -> Query {
    Query::parse(
        vatra_api_types::Query::parse(query).unwrap(),
        None,
        STORE,
        collection,
        Selection::default(),
    )
    .unwrap()
}

/// The alerts as a client with TLP:GREEN clearance receives them.
impl RecordPages for &Alerts {
    fn audit(&mut self, _: RecordId, _: Tlp) {}

    fn cache_slot(&self, _: &ArchiveEntry) -> Option<(&AlertCache, ExportKey)> {
        None
    }

    fn load(&self, entry: &ArchiveEntry) -> Result<Option<ExportedRecord>, Problem> {
        let history = History {
            created: entry.added,
            modified: entry.added,
            revisions: vec![entry.added],
            ..History::default()
        };
        let found = self.0.iter().find(|(added, _)| *added == entry.added);
        Ok(found.map(|(_, view)| ExportedRecord {
            view: view.clone(),
            label: entry.summary.tlp,
            history,
            dates: vec![entry.added],
        }))
    }

    fn select(&self, query: &ArchiveQuery<'_>) -> Vec<ArchiveEntry> {
        let entry = |(added, view): &(WallMs, View)| ArchiveEntry {
            record: view.id(),
            added: *added,
            modified: *added,
            revision: Position(added.0),
            listed_from: WallMs(0),
            is_edited: false,
            summary: view.summary(),
        };

        let readable = self
            .0
            .iter()
            .map(entry)
            .filter(|entry| entry.summary.tlp <= Tlp::Green);
        readable.filter(query.predicate).take(query.limit).collect()
    }
}

/// Returns the sorted ids of one STIX type. Shared objects, such as markings, are repeated on every page.
fn of_type(ids: &[String], kind: &str) -> Vec<String> {
    let mut ids = Vec::from_iter(
        ids.iter()
            .filter(|id| id.split("--").next() == Some(kind))
            .cloned(),
    );
    ids.sort();
    ids
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn pages_contain_each_object_once(
        sizes in prop::collection::vec(0_usize..9, 0..6),
        limit in 1_usize..12, uses_next: bool,
    ) {
        let alerts = Alerts::with(&sizes);
        let whole = alerts.read_pages("", 1_000, true);
        let paged = alerts.read_pages("", limit, uses_next);
        prop_assert_eq!(
            of_type(&whole, "indicator").len(),
            sizes.iter().sum::<usize>()
        );
        prop_assert_eq!(of_type(&whole, "report").len(), sizes.len());
        for kind in ["indicator", "report"] {
            prop_assert_eq!(of_type(&paged, kind), of_type(&whole, kind));
        }
    }
}

#[test]
fn added_after_skips_nothing_if_objects_share_a_microsecond() {
    let ids = of_type(
        &Alerts::with(&[1_100]).read_pages("", 501, false),
        "indicator",
    );
    assert_eq!(ids.len(), 1_100);
    assert!(ids.windows(2).all(|pair| pair[0] != pair[1]));
}

#[test]
fn limit_below_the_objects_of_one_microsecond_skips_nothing() {
    let alerts = Alerts::with(&[60]);
    for uses_next in [false, true] {
        let ids = alerts.read_pages("", 1, uses_next);
        assert_eq!(of_type(&ids, "indicator").len(), 60);
    }
}

#[test]
fn alert_that_changes_between_pages_is_served_again() {
    let mut alerts = Alerts::with(&[1, 1, 1]);
    let (first, _) = alerts.manifest("limit=1&match[type]=indicator");
    alerts.store(1, 2, "green");

    let rest = alerts.read_pages(
        &format!("next={}", first["next"].as_str().unwrap()),
        2,
        true,
    );
    assert_eq!(of_type(&rest, "indicator").len(), 4);
}

#[test]
fn cursor_of_other_collection_is_ignored() {
    let alerts = Alerts::with(&[2]);
    for (collection, expected) in [("alerts", 0), ("responses", 2)] {
        let next = parse("", collection)
            .next_cursor(ObjectPosition::before(WallUs(1_800_000_000_000_000)));
        assert_eq!(
            of_type(
                &alerts.read_pages(&format!("next={next}"), 100, true),
                "indicator"
            )
            .len(),
            expected
        );
    }
}

#[test]
fn cursor_of_other_store_restarts_and_restricted_alerts_are_omitted() {
    let mut alerts = Alerts::with(&[2]);
    alerts.store(2, 5, "amber");
    let ids = alerts.read_pages(
        &format!("next={}.0.{}.0.0", StoreId([2; 16]), u32::MAX),
        100,
        true,
    );
    assert_eq!(of_type(&ids, "indicator").len(), 2);
}

/// An archive during one request.
#[derive(Default)]
struct ArchiveInUse {
    alerts: Alerts,
    /// The date of a revision that each alert gets between its selection and its loading.
    revised_at: Option<WallMs>,
    audited: Vec<(RecordId, Tlp)>,
}

impl ArchiveInUse {
    /// Reads one page, and returns the `date_added` of its last object.
    fn read(&mut self, query: &str) -> Option<String> {
        let query = parse(query, "alerts");
        let contents = CollectionKind::Alerts(None);
        let response = page(
            self,
            &Publisher::default(),
            &contents,
            &query,
            Resource::Envelope,
        )
        .unwrap();

        let last = response.headers().get("x-taxii-date-added-last")?;
        Some(last.to_str().unwrap().to_owned())
    }
}

impl RecordPages for ArchiveInUse {
    fn audit(&mut self, record: RecordId, label: Tlp) {
        self.audited.push((record, label));
    }

    fn cache_slot(&self, _: &ArchiveEntry) -> Option<(&AlertCache, ExportKey)> {
        None
    }

    fn load(&self, entry: &ArchiveEntry) -> Result<Option<ExportedRecord>, Problem> {
        let mut record = (&self.alerts).load(entry)?;
        if let Some(record) = &mut record {
            record.dates.extend(self.revised_at);
        }
        Ok(record)
    }

    fn select(&self, query: &ArchiveQuery<'_>) -> Vec<ArchiveEntry> {
        (&self.alerts).select(query)
    }
}

#[test]
fn exactly_the_records_on_a_page_are_audited() {
    let mut archive = ArchiveInUse {
        alerts: Alerts::with(&[1, 1, 1]),
        ..ArchiveInUse::default()
    };
    archive.read("limit=2&match[type]=indicator");

    let expected = [1, 2].map(|number| (RecordId([number; 16]), Tlp::Green));
    assert_eq!(archive.audited, expected);
}

/// Another alert may have been stored after the selection, and before that revision.
#[test]
fn revision_during_a_request_does_not_move_the_cursor_past_the_selection() {
    let alerts = Alerts::with(&[1]);
    let (added, _) = alerts.0[0];
    let mut archive = ArchiveInUse {
        alerts,
        revised_at: Some(added.plus(2)),
        ..ArchiveInUse::default()
    };

    let unseen = WallUs::new(added.plus(1), 0).to_string();
    assert!(archive.read("") < Some(unseen));
}
