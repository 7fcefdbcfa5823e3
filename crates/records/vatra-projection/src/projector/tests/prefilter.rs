//! A filtered replay decodes only what it may deliver, and delivers the same as one that decodes everything.

use proptest::prelude::*;
use vatra_schema::enums::Tlp;
use vatra_stream::{EncodedEvent, Filter, Interest, Selection, StoreId, StoredEvent};

use super::*;
use crate::listing::{Listing, selected_events};

fn selection(query: &str, clearance: Tlp, history_end: Position) -> Selection {
    let conditions = query.split('&').filter_map(|it| it.split_once('='));
    let filter = Filter::parse(conditions).expect("filter should be valid");
    Selection {
        interest: Arc::new(Interest { filter, clearance }),
        history_end,
    }
}

/// Returns the events whose views a replay for `selection` decodes.
fn decoded(views: &Views, listing: &Listing, selection: &Selection) -> Vec<StoredEvent> {
    let listed = |record| listing.get_any(record).copied();
    selected_events(views, listed, selection, Position(0), PAGE_ROWS_MAX)
        .expect("store should be readable")
        .0
}

/// Returns the lines that `selection` delivers for `events`.
fn delivered(selection: &Selection, events: &[StoredEvent]) -> Vec<String> {
    let line = |event: &StoredEvent| {
        let encoded = Arc::new(EncodedEvent::new(event, StoreId([0; 16])));
        let line = selection.select(event.position, encoded)?.line();
        Some(String::from_utf8_lossy(&line).into_owned())
    };
    events.iter().filter_map(line).collect()
}

/// Publishes a severe TLP:CLEAR alert. Returns its ID and the entry that creates it.
fn publish_severe(fixture: &mut ProjectorFixture, number: u32) -> (RecordId, Arc<CheckedEntry>) {
    let mut alert = create(number);
    alert.ops.truncate(2);
    alert.ops.push(text("severity", "severe"));
    alert.ops.push(text("tlp", "clear"));

    let record = record_id(member(UA), &alert);
    let entry = fixture.entry(UA, &[Change::Create(alert)]);
    fixture.ingest(vec![entry.clone()]);
    (record, entry)
}

#[test]
fn filtered_replay_does_not_decode_the_history() {
    let mut fixture = ProjectorFixture::new();
    let feed = Vec::from_iter((100..200).map(|number| Change::Create(create(number))));
    let feed = fixture.entry(UA, &feed);
    fixture.ingest(vec![feed]);

    for number in 0..14 {
        let (record, created) = publish_severe(&mut fixture, number);
        if number >= 4 {
            let resolve = text("status", "resolved");
            let deps = vec![id_of(&created)];
            fixture.publish(UA, edit(record, SectionId::Core, deps, resolve));
            fixture.publish(LT, response_edit(record, "seen"));
        }
    }

    let views = &fixture.projector.views;
    let listing = Listing::load(views).expect("store should be readable");
    let end = views.reader.last_position().expect("readable");
    let count = |listing: &Listing, query: &str, history_end| {
        decoded(views, listing, &selection(query, Tlp::Red, history_end)).len()
    };

    let urgent = "status=active&min_severity=severe";
    assert_eq!(count(&listing, "", end), 134);
    assert_eq!(count(&listing, urgent, end), 4);
    assert_eq!(count(&listing, "record=contact", Position(0)), 0);

    // A resumption also needs the ten resolutions.
    assert_eq!(count(&listing, urgent, Position(0)), 14);

    // Nothing is skipped on the word of a listing that lags.
    let lagging = Listing::default();
    assert_eq!(count(&lagging, urgent, end), 134);
}

const EDITS: [(&str, &str); 6] = [
    ("severity", "minor"),
    ("severity", "extreme"),
    ("title", "grid"),
    ("title", "line"),
    ("tlp", "green"),
    ("status", "cancelled"),
];

const QUERIES: [&str; 6] = [
    "",
    "status=active&min_severity=severe",
    "status=cancelled",
    "tlp=clear",
    "text=grid",
    "awaiting=LT&severity=minor",
];

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn prefilter_does_not_change_what_is_delivered(
        edits in prop::collection::vec((0..3_usize, 0..EDITS.len()), 1..12),
        last_valid in 0..20_usize,
    ) {
        let mut fixture = ProjectorFixture::new();
        let mut alerts = [0, 1, 2].map(|number| publish_severe(&mut fixture, number));
        let mut entries = Vec::from_iter(alerts.iter().map(|(_, entry)| entry.clone()));
        let mut lagging = Listing::default();
        for (alert, change) in edits {
            lagging = Listing::load(&fixture.projector.views).unwrap();

            let (record, head) = &mut alerts[alert];
            let (field, value) = EDITS[change];
            let change = edit(*record, SectionId::Core, vec![id_of(head)], text(field, value));
            *head = fixture.entry(UA, &[change]);
            fixture.ingest(vec![head.clone()]);
            entries.push(head.clone());
        }

        // The last edit is stored, but not listed yet.
        let views = fixture.projector.views.clone();
        let end = views.reader.last_position().unwrap();
        let (last, _) = views.events(Position(end.0 - 1), 1).unwrap();
        let cancelled = selection("status=cancelled", Tlp::Red, Position(0));
        let early = decoded(&views, &lagging, &cancelled);
        for event in last {
            let is_listed = lagging.get(event.record).is_some_and(|row| row.latest == end);
            prop_assert!(is_listed || early.contains(&event));
        }

        if let Some(entry) = entries.get(last_valid) {
            fixture.ingest_charter(&revoking_charter(UA, Some(entry)));
        }

        let listing = Listing::load(&views).unwrap();
        let (all, end) = views.events(Position(0), PAGE_ROWS_MAX).unwrap();
        for query in QUERIES {
            for clearance in [Tlp::Clear, Tlp::Red] {
                for history_end in [Position(0), end] {
                    let selection = selection(query, clearance, history_end);
                    let kept = decoded(&views, &listing, &selection);
                    prop_assert_eq!(delivered(&selection, &kept), delivered(&selection, &all));
                }
            }
        }
    }
}
