//! Tests of incremental replays and of their cache.

use vatra_schema::change::record_id;
use vatra_schema::{Op, Value};

use super::*;
use crate::testing::{ProjectorFixture, UA, create, edit, member, text};

const VALUES: usize = 240;

/// An alert whose replay is large enough to be cached.
struct List {
    fixture: ProjectorFixture,
    id: RecordId,
}

impl List {
    fn new() -> List {
        let mut alert = create(1);
        alert.ops.extend((0..VALUES).map(add));
        let id = record_id(member(UA), &alert);

        let mut fixture = ProjectorFixture::new();
        fixture.publish(UA, Change::Create(alert));
        let mut list = List { fixture, id };
        list.edit(Op::Remove {
            set: "indicators".into(),
            key: "i0".into(),
        });
        list
    }

    fn edit(&mut self, op: Op) {
        let deps = self.fixture.alert(self.id).version;
        self.fixture
            .publish(UA, edit(self.id, SectionId::Core, deps, op));
    }

    /// Returns the number of elements after the first `rows` changes, and of the entries that were read for it.
    fn export(&self, rows: usize, horizon: usize, clearance: Tlp) -> (usize, usize) {
        let views = &self.fixture.projector.views;
        let snapshot = views.reader.snapshot().unwrap();
        let mut content = views
            .content_rows(&snapshot, self.id, None)
            .unwrap()
            .unwrap();
        content.rows.truncate(rows);
        let revisions = Vec::from_iter(content.rows.iter().map(|row| RevisionRow {
            position: row.position,
            received: row.received,
            summary: Summary::from_bytes(&row.summary).unwrap(),
        }));

        views.clear_entry_cache();
        let horizon = Horizon {
            revision: horizon,
            present: &[],
        };
        let inventory = views.inventory(&snapshot, &content, &revisions, Some(horizon), clearance);
        (
            inventory.unwrap().elements.len(),
            views.entries.lock().len(),
        )
    }
}

fn add(number: usize) -> Op {
    let json = format!(r#"{{"iid":"i{number}","type":"domain","value":"h{number}.example"}}"#);
    Op::Add {
        set: "indicators".into(),
        key: format!("i{number}"),
        value: Value::Text(json),
    }
}

#[test]
fn cached_replay_reads_only_new_changes_and_obeys_clearance() {
    let mut list = List::new();
    assert_eq!(list.export(2, 0, Tlp::Red), (VALUES, 2));

    list.edit(text("tlp", "amber"));
    list.edit(add(VALUES));
    assert_eq!(list.export(4, 0, Tlp::Red), (VALUES + 1, 2));
    assert_eq!(list.export(4, 0, Tlp::Green), (VALUES, 0));
}

#[test]
fn replay_restarts_if_the_history_loses_a_change() {
    let mut list = List::new();
    list.edit(add(VALUES));
    assert_eq!(list.export(3, 0, Tlp::Red), (VALUES + 1, 3));
    assert_eq!(list.export(2, 0, Tlp::Red), (VALUES, 2));
}

#[test]
fn replay_restarts_if_the_horizon_moves_back() {
    let mut list = List::new();
    list.edit(text("title", "Later"));
    assert_eq!(list.export(3, 2, Tlp::Red), (VALUES - 1, 3));
    assert_eq!(list.export(3, 2, Tlp::Red), (VALUES - 1, 0));
    assert_eq!(list.export(3, 1, Tlp::Red), (VALUES, 3));
}

#[test]
fn deleted_record_leaves_the_cache() {
    let list = List::new();
    list.export(2, 0, Tlp::Red);

    let views = &list.fixture.projector.views;
    let snapshot = views.reader.snapshot().unwrap();
    let mut commit = vatra_store::Commit::default();
    views
        .delete_segments(&snapshot, &mut commit, list.id)
        .unwrap();
    assert!(views.replays.lock().replays.is_empty());
}

#[test]
fn cache_evicts_old_small_and_oversized_replays() {
    let key = |number| CacheKey {
        record: RecordId([number; 16]),
        has_horizon: false,
    };
    let half = BYTES_MAX / 2;
    let mut cache = ReplayCache::default();
    for (number, bytes) in (0..).zip([half, half, half, BYTES_MAX + 1, REPLAY_BYTES_MIN - 1]) {
        cache.get_or_insert(key(number));
        cache.set_weight(key(number), bytes);
    }

    let kept = Vec::from_iter((0..5).filter(|number| cache.replays.contains(&key(*number))));
    assert_eq!((kept, cache.bytes), (vec![1, 2], BYTES_MAX));
}

#[test]
fn frontier_tells_siblings_from_other_concurrent_changes() {
    let id = |number: u8| ChangeId(std::array::from_fn(|_| number));
    let history: [(&[u8], Order); 6] = [
        (&[], Order::Sequential),
        (&[0], Order::Sequential),
        (&[0], Order::Sibling),
        (&[1, 2], Order::Sequential),
        (&[0], Order::Concurrent),
        (&[3, 4], Order::Sequential),
    ];

    let mut frontier = Frontier::default();
    for (number, (deps, order)) in (0..).zip(history) {
        let deps = Vec::from_iter(deps.iter().copied().map(id));
        assert_eq!(frontier.advance(id(number), &deps), order, "{number}");
    }
}
