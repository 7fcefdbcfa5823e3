use vatra_api_types::Since;
use vatra_model::WallMs;
use vatra_model::schema::enums::Tlp;
use vatra_projection::testing::{LT, ProjectorFixture, UA, create, response_edit};
use vatra_store::{Commit, EntryRow};
use vatra_stream::Filter;

use super::*;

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

fn all(listing: &RwLock<Listing>) -> Rows<'_> {
    Rows {
        listing,
        only: None,
    }
}

fn query(text: Option<&str>, limit: usize) -> ListQuery {
    let filter = Filter::parse(text.map(|text| ("text", text))).expect("filter is valid");
    let (is_grouped, bytes_max, wants_total) = (false, usize::MAX, true);
    let (clearance, id, since, before) = (Tlp::Green, None, None, None);
    ListQuery {
        filter,
        id,
        indicator: None,
        clearance,
        since,
        before,
        limit,
        is_grouped,
        is_by_urgency: false,
        bytes_max,
        wants_total,
    }
}

/// Reads all pages and returns the size of each page and the total that each reported.
fn read_all_pages(
    mut query: ListQuery,
    read: impl Fn(&ListQuery) -> Page<PageItem>,
) -> (Vec<usize>, Vec<u64>) {
    let (mut sizes, mut totals) = (Vec::new(), Vec::new());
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

#[test]
fn pages_contain_each_record_once_and_report_total() {
    let (fixture, listing) = store_with_alerts(10);
    let views = &fixture.projector.views;
    let read = |query: &ListQuery| {
        page(&all(&listing), views, RecordKind::Alert, query).expect("readable")
    };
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
    assert_eq!(
        (read(&rest).items.len(), read(&rest).next.is_some()),
        (1, true)
    );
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
    let rows = Rows {
        listing: &listing,
        only: Some(&only),
    };
    let read = |query: &ListQuery| {
        page(&rows, &fixture.projector.views, RecordKind::Alert, query).expect("readable")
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
    let views = &fixture.projector.views;
    let read = |max: usize| {
        let listing = &listing;
        move |query: &ListQuery| {
            search(&all(listing), views, RecordKind::Alert, query, max).expect("readable")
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
fn cached_list_item_is_refreshed_after_change() {
    let (mut fixture, listing) = store_with_alerts(2);
    let read = |fixture: &ProjectorFixture, listing: &RwLock<Listing>| {
        let page = page(
            &all(listing),
            &fixture.projector.views,
            RecordKind::Alert,
            &query(None, 9),
        )
        .expect("readable");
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
fn since_filters_by_position_or_time() {
    let begun = wall();
    let (fixture, listing) = store_with_alerts(5);
    let total_since = |since: Since| {
        let query = ListQuery {
            since: Some(since),
            ..query(None, 9)
        };
        page(
            &all(&listing),
            &fixture.projector.views,
            RecordKind::Alert,
            &query,
        )
        .expect("readable")
        .total
    };
    let last = listing
        .read()
        .newest_first(None)
        .next()
        .expect("listing is not empty")
        .latest;
    assert_eq!(
        (
            total_since(Since::Position(Position(0))),
            total_since(Since::Position(Position(last.0 - 1)))
        ),
        (5, 1)
    );
    assert_eq!(
        (
            total_since(Since::Time(begun)),
            total_since(Since::Time(WallMs(wall().0 + 60_000)))
        ),
        (5, 0)
    );
}

#[test]
fn label_is_rechecked_when_view_is_loaded() {
    let (fixture, listing) = store_with_alerts(3);
    let stricter = ListQuery {
        clearance: Tlp::Clear,
        ..query(None, 9)
    };
    let read = |query: &ListQuery| {
        page(
            &all(&listing),
            &fixture.projector.views,
            RecordKind::Alert,
            query,
        )
        .expect("readable")
    };
    assert_eq!(
        (
            read(&stricter).items.len(),
            read(&query(None, 9)).items.len()
        ),
        (0, 3)
    );
    let snapshot = fixture.store.reader().snapshot().expect("memory");
    let row = *listing
        .read()
        .newest_first(None)
        .next()
        .expect("listing is not empty");
    let seen = load_item(&fixture.projector.views, &snapshot, &row, &stricter).expect("readable");
    assert!(
        seen.is_none(),
        "a row selected under an earlier label must be dropped"
    );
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
    let page = page(
        &all(&listing),
        &fixture.projector.views,
        RecordKind::Alert,
        &query(None, 20),
    )
    .expect("listing succeeds");
    assert_eq!(page.items.len(), 8);
}
