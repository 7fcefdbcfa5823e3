use std::cell::RefCell;
use std::sync::atomic::AtomicU64;

use parking_lot::RwLock;
use vatra_api_types::limits::PAGE_ITEMS_MAX;
use vatra_api_types::{Role, Since};
use vatra_projection::listing::Listing;
use vatra_projection::testing::{LT, NOW, ProjectorFixture, UA, create, response_edit};
use vatra_runtime::caller::Caller;
use vatra_runtime::threads::search_index::SearchIndex;
use vatra_schema::Change;
use vatra_schema::enums::Tlp;
use vatra_store::{Commit, EntryRow};
use vatra_stream::Filter;

use super::*;
use crate::read::request::Request;
use crate::read::visibility::Scope;

/// Runs `work` on the records of `fixture` that a caller with `clearance` sees.
pub(crate) fn with_records<T>(
    fixture: &ProjectorFixture,
    listing: &RwLock<Listing>,
    clearance: Tlp,
    work: impl FnOnce(&VisibleRecords<'_>) -> T,
) -> T {
    let caller = Caller::new("test", Role::Subscriber, clearance);
    let views = &fixture.projector.views;

    work(&VisibleRecords {
        scope: Scope::new(&caller),
        views,
        listing,
        listing_changes: &AtomicU64::default(),
        search: &SearchIndex::default(),
        request: Request::default(),
        expiry_time: vatra_runtime::clock::wall(),
        snapshot: RefCell::default(),
    })
}

/// Returns a store with `count` alerts, each in its own entry, and its listing.
fn store_with_alerts(count: u32) -> (ProjectorFixture, RwLock<Listing>) {
    let mut fixture = ProjectorFixture::new();
    let entries = (0..count)
        .map(|number| fixture.entry(UA, &[Change::Create(create(number))]))
        .collect();
    fixture.ingest(entries);
    let listing = RwLock::new(Listing::load(&fixture.projector.views).expect("readable"));
    (fixture, listing)
}

fn alerts<'a>(records: &'a VisibleRecords<'a>, query: &'a ListQuery) -> List<'a> {
    List {
        records,
        kind: RecordKind::Alert,
        query,
        only: None,
        view_filter: ViewFilter::new(records, &query.filter, RecordKind::Alert),
    }
}

/// Reads a page with TLP:GREEN clearance.
fn page(
    fixture: &ProjectorFixture,
    listing: &RwLock<Listing>,
    query: &ListQuery,
) -> Page<PageItem> {
    with_records(fixture, listing, Tlp::Green, |records| {
        alerts(records, query).page().expect("readable")
    })
}

fn query(text: Option<&str>, limit: usize) -> ListQuery {
    let filter = Filter::parse(text.map(|text| ("text", text))).expect("filter is valid");
    ListQuery {
        limit,
        wants_total: true,
        ..first_page(filter)
    }
}

/// Reads all pages and returns the size of each page and the total that each reported.
fn read_all_pages(
    mut query: ListQuery,
    read: impl Fn(&ListQuery) -> Page<PageItem>,
) -> (Vec<usize>, Vec<u64>) {
    let mut sizes = Vec::new();
    let mut totals = Vec::new();
    loop {
        let page = read(&query);
        sizes.push(page.items.len());
        totals.push(page.total);
        assert!(sizes.len() < 20, "paging must terminate");
        match page.next {
            Some(next) => query.before = Some(next),
            None => return (sizes, totals),
        }
    }
}

/// Creates the query for the first and largest page of the records that match `filter`, without a total.
fn first_page(filter: Filter) -> ListQuery {
    ListQuery {
        filter,
        id: None,
        indicator: None,
        since: None,
        before: None,
        limit: PAGE_ITEMS_MAX,
        is_grouped: false,
        is_by_urgency: false,
        bytes_max: usize::MAX,
        wants_total: false,
    }
}

#[test]
fn pages_contain_each_record_once_and_report_total() {
    let (fixture, listing) = store_with_alerts(10);
    let read = |query: &ListQuery| page(&fixture, &listing, query);
    assert_eq!(
        read_all_pages(query(None, 4), read),
        (vec![4, 4, 2], vec![10; 3])
    );
    assert_eq!(
        read_all_pages(query(None, 5), read),
        (vec![5, 5], vec![10; 2])
    );

    let one = read(&query(None, 1)).items[0].view.json.len();
    let small = ListQuery {
        bytes_max: 3 * one - 9,
        ..query(None, 9)
    };
    assert_eq!(
        read_all_pages(small, read),
        (vec![3, 3, 3, 1], vec![10; 4]),
        "a page must end with the item that reaches the byte limit"
    );

    let rest = ListQuery {
        wants_total: false,
        before: read(&query(None, 8)).next,
        ..query(None, 1)
    };
    assert_eq!(read(&rest).items.len(), 1);
    assert!(read(&rest).next.is_some());
}

#[test]
fn index_matches_are_paged_like_other_lists() {
    let (fixture, listing) = store_with_alerts(10);
    let only = Vec::from_iter(
        listing
            .read()
            .newest_first(None)
            .step_by(2)
            .map(|row| row.created),
    );
    let read = |query: &ListQuery| {
        with_records(&fixture, &listing, Tlp::Green, |records| {
            let list = List {
                only: Some(&only),
                ..alerts(records, query)
            };
            list.page().expect("readable")
        })
    };

    assert_eq!(
        read_all_pages(query(None, 2), read),
        (vec![2, 2, 1], vec![5; 3])
    );
    assert_eq!(
        read_all_pages(
            ListQuery {
                is_by_urgency: true,
                ..query(None, 2)
            },
            read
        ),
        (vec![2, 2, 1], vec![5; 3])
    );
    assert_eq!(
        read_all_pages(
            ListQuery {
                wants_total: false,
                ..query(None, 2)
            },
            read
        )
        .0,
        [2, 2, 1]
    );
}

#[test]
fn truncated_search_continues_on_next_page() {
    let (fixture, listing) = store_with_alerts(10);
    let read = |views_max: usize| {
        let fixture = &fixture;
        let listing = &listing;
        move |query: &ListQuery| {
            with_records(fixture, listing, Tlp::Green, |records| {
                alerts(records, query)
                    .page_by_views(views_max)
                    .expect("readable")
            })
        }
    };

    assert_eq!(
        read_all_pages(query(Some("t"), 4), read(10)),
        (vec![4, 4, 2], vec![10; 3]),
        "all views fit within the limit"
    );
    assert_eq!(
        read_all_pages(query(Some("t"), 4), read(6))
            .0
            .iter()
            .sum::<usize>(),
        10,
        "six views are read per page"
    );
    assert_eq!(
        read_all_pages(query(Some("none like it"), 4), read(3)),
        (vec![0; 4], vec![0; 4])
    );
}

#[test]
fn scan_caches_nothing_and_stops_when_its_request_has_ended() {
    let (fixture, listing) = store_with_alerts(10);
    let views = &fixture.projector.views;
    let query = query(Some("none like it"), 4);

    with_records(&fixture, &listing, Tlp::Green, |records| {
        let (request, guard) = Request::begin();
        let records = VisibleRecords {
            request,
            snapshot: RefCell::default(),
            ..*records
        };
        let scan = || alerts(&records, &query).page_by_views(VIEWS_READ_MAX);
        assert_eq!(scan().expect("readable").total, 0);

        // Only the cache could find a record in the snapshot of another store.
        let empty = ProjectorFixture::new();
        let snapshot = empty.projector.views.reader.snapshot().expect("readable");
        for row in listing.read().all() {
            let cached = views.list_item(&snapshot, row.record, row.latest);
            assert!(cached.expect("readable").is_none());
        }

        drop(guard);
        let load_count = views.load_count();
        assert!(scan().is_err());
        assert_eq!(views.load_count(), load_count);
    });
}

#[test]
fn cached_list_item_is_refreshed_after_change() {
    let (mut fixture, listing) = store_with_alerts(2);
    let read = |fixture: &ProjectorFixture, listing: &RwLock<Listing>| {
        let page = page(fixture, listing, &query(None, 9));
        let text = |item: PageItem| {
            (
                item.list_item.record,
                String::from_utf8(item.view.json.to_vec()).expect("JSON"),
            )
        };
        page.items.into_iter().map(text).collect::<Vec<_>>()
    };
    let before = read(&fixture, &listing);
    assert_eq!(read(&fixture, &listing), before);

    let (record, _) = before[1];
    let entry = fixture.entry(LT, &[response_edit(record, "seen here")]);
    fixture.ingest(vec![entry]);

    let after = read(
        &fixture,
        &RwLock::new(Listing::load(&fixture.projector.views).expect("readable")),
    );
    assert!(after[1].1.contains("seen here"), "{after:?}");
    assert_eq!(after[0], before[0]);
}

#[test]
fn read_that_began_before_a_change_caches_no_stale_item() {
    let (mut fixture, listing) = store_with_alerts(1);
    let row = *listing.read().all().next().expect("one row");
    let earlier = fixture.projector.views.reader.snapshot().expect("readable");

    let entry = fixture.entry(LT, &[response_edit(row.record, "seen here")]);
    fixture.ingest(vec![entry]);
    *listing.write() = Listing::load(&fixture.projector.views).expect("readable");

    with_records(&fixture, &listing, Tlp::Green, |records| {
        records.snapshot.replace(Some(earlier.into()));
        let row = records.unchecked_row(row.created).expect("listed");
        records.list_item(&row).expect("readable");
    });

    let items = page(&fixture, &listing, &query(None, 1)).items;
    assert_eq!(items[0].list_item.responses.len(), 1);
}

#[test]
fn since_filters_by_position_or_time() {
    let (fixture, listing) = store_with_alerts(5);
    let total_since = |since: Since| {
        let query = ListQuery {
            since: Some(since),
            ..query(None, 9)
        };
        page(&fixture, &listing, &query).total
    };

    let last = listing
        .read()
        .newest_first(None)
        .next()
        .expect("listing is not empty")
        .latest;
    assert_eq!(total_since(Since::Position(Position(0))), 5);
    assert_eq!(total_since(Since::Position(Position(last.0 - 1))), 1);
    assert_eq!(total_since(Since::Time(NOW)), 5);
    assert_eq!(total_since(Since::Time(NOW.plus(60_000))), 0);
}

#[test]
fn corrupt_entry_does_not_fail_list() {
    let (mut fixture, listing) = store_with_alerts(9);
    let corrupt = listing
        .read()
        .oldest_first(None)
        .next()
        .copied()
        .expect("listing is not empty");
    let snapshot = fixture.store.reader().snapshot().expect("memory");
    let row = snapshot
        .stream_row(corrupt.created)
        .expect("readable")
        .expect("stream row exists");
    drop(snapshot);

    let entries = vec![EntryRow {
        log: row.log,
        seq: row.seq,
        bytes: b"damaged".to_vec(),
    }];
    fixture
        .store
        .commit(&Commit {
            entries,
            ..Commit::default()
        })
        .expect("in-memory commit succeeds");

    let page = page(&fixture, &listing, &query(None, 20));
    assert_eq!(page.items.len(), 8);
}

#[test]
fn label_is_rechecked_when_view_is_loaded() {
    let (fixture, listing) = store_with_alerts(3);
    let query = query(None, 9);
    assert_eq!(page(&fixture, &listing, &query).items.len(), 3);

    let row = *listing
        .read()
        .newest_first(None)
        .next()
        .expect("listing is not empty");
    with_records(&fixture, &listing, Tlp::Clear, |records| {
        let list = alerts(records, &query);
        assert_eq!(list.page().expect("readable").items.len(), 0);

        let seen = list.load(&row).expect("readable");
        assert!(
            seen.is_none(),
            "a row selected under an earlier label must be dropped"
        );
    });
}

#[test]
fn hidden_row_is_absent_from_every_accessor() {
    let (fixture, listing) = store_with_alerts(2);
    let hidden = *listing
        .read()
        .newest_first(None)
        .next()
        .expect("listing is not empty");
    listing.write().hide(&hidden.record);

    with_records(&fixture, &listing, Tlp::Red, |records| {
        assert!(records.row(hidden.record).is_none());
        assert_eq!(records.newest(9, |_| true).len(), 1);
        assert_eq!(records.counts().alerts, 1);

        let query = query(None, 9);
        let found = List {
            only: Some(&[hidden.created]),
            ..alerts(records, &query)
        };
        assert_eq!(found.page().expect("readable").total, 0);
    });
}
