//! The progress of a named subscription through acknowledgements, reconnections and reverts.

use std::collections::BTreeSet;

use super::backlog::consumer;
use super::*;
use crate::backlog::Consumption;
use crate::cursor::SavedProgress;

/// The node's part of a named subscription, as `vatra-node` implements it.
struct Named {
    hub: Hub,
    saved: String,
    receipts: Receipts,
    pending_max: usize,
}

impl Named {
    fn new(hub: Hub, pending_max: usize) -> Named {
        Named {
            saved: hub.cursor(Position(0)).to_string(),
            hub,
            receipts: Receipts::default(),
            pending_max,
        }
    }

    fn connect(&mut self, presented: Option<Cursor>) -> Subscription {
        if let Some(cursor) = presented.filter(|it| self.hub.has_discarded(it)) {
            self.saved = cursor.to_string();
        }

        self.receipts = self.receipts.successor();
        let start = Start::Saved(self.saved.parse().unwrap());
        let Interest { filter, clearance } = interest();
        let subscription = self.hub.subscribe(&start, filter, clearance).unwrap();
        subscription.with_ack_window(self.pending_max, self.receipts.clone())
    }

    /// Returns `false` if the cursor is refused.
    fn acknowledge(&mut self, cursor: Cursor) -> bool {
        let checked = self.hub.check(&cursor);
        let Ok(done) = checked.and_then(|()| self.receipts.acknowledge(cursor.tag.unwrap())) else {
            return false;
        };

        let cursor = self.hub.cursor(done.prefix_end());
        self.saved = SavedProgress { cursor, done }.encode(usize::MAX);
        true
    }

    /// Returns the oldest event that would be reported as late after a restart.
    fn oldest_waiting(&self) -> Option<u64> {
        let consumer = Consumption {
            interest: Arc::new(interest()),
            done: self.saved.parse::<SavedProgress>().unwrap().done,
            ..consumer()
        };
        super::backlog::oldest(&mut self.hub.backlog(), &consumer)
    }
}

fn interest() -> Interest {
    Interest {
        filter: Filter::parse([("severity", "severe"), ("status", "active")]).unwrap(),
        clearance: Tlp::Green,
    }
}

#[tokio::test(start_paused = true)]
async fn job_that_takes_ten_events_for_each_run_gets_every_alert_once() {
    let (hub, records) = Records::start();
    let mut named = Named::new(hub, 100);
    records.create(30, Class::Flash);

    let mut received = Vec::new();
    for _ in 0..4 {
        // The node sends more than the job reads.
        let mut events = take(&mut named.connect(None), usize::MAX).await;
        events.truncate(10);

        assert!(events.last().is_none_or(|it| named.acknowledge(it.cursor)));
        received.extend(events.iter().map(|event| event.position));
    }

    received.sort_unstable();
    assert_eq!(received, Vec::from_iter(1..=30));
    assert_eq!(named.oldest_waiting(), None);
}

#[tokio::test(start_paused = true)]
async fn every_queue_has_its_turn_although_each_connection_reads_one_event() {
    let (hub, records) = Records::start();
    let mut named = Named::new(hub, 100);
    let routine = records.create(1, Class::Routine);
    let follow_up = records.create(1, Class::FollowUp);

    let mut received = Vec::new();
    for _ in 0..3 {
        records.create(20, Class::Flash);
        let events = take(&mut named.connect(None), 5).await;
        assert!(named.acknowledge(events[0].cursor));
        received.push(events[0].position);
    }
    assert_eq!(received[1..], [follow_up, routine]);
}

#[tokio::test(start_paused = true)]
async fn window_counts_urgent_events_and_tags_last_until_the_next_connection() {
    let (hub, records) = Records::start();
    let mut named = Named::new(hub, 3);
    records.create(100, Class::Flash);

    let mut subscription = named.connect(None);
    let first = take(&mut subscription, usize::MAX).await;
    assert_eq!(first.len(), 3);

    let newest = records.create(1, Class::Flash);
    assert!(take(&mut subscription, usize::MAX).await.is_empty());
    assert!(named.acknowledge(first[1].cursor));
    assert_eq!(positions(&mut subscription, usize::MAX).await, [2, newest]);

    drop(subscription);
    assert!(named.acknowledge(first[0].cursor), "a repetition");

    let mut subscription = named.connect(None);
    assert!(!named.acknowledge(first[2].cursor));
    assert!(
        positions(&mut subscription, 3)
            .await
            .contains(&first[2].position)
    );
}

/// A consumer that keeps a copy of the matching records, by the rule in docs/integrations/streams.md.
#[derive(Default)]
struct Copy {
    /// The version of each record that matches.
    records: BTreeMap<u64, u64>,
    unconfirmed: BTreeSet<u64>,
    /// The newest version of each record since the last reset.
    newest: BTreeMap<u64, u64>,
    /// The items that were sent on this connection, and are not read yet.
    socket: VecDeque<Item>,
    /// The cursors that were read on this connection, each with the position of its event.
    read: Vec<(Cursor, Option<u64>)>,
    last_cursor: Option<Cursor>,
    /// The positions that must not be sent again.
    acknowledged: BTreeSet<u64>,
}

impl Copy {
    /// Processes the next item in the socket. Returns whether it says that the copy is complete.
    fn read(&mut self) -> bool {
        let Some(item) = self.socket.pop_front() else {
            return false;
        };

        let line: Value = serde_json::from_slice(&item.encoded().line()).unwrap();
        let cursor = line["cursor"].as_str().unwrap().parse().unwrap();
        let is_caught_up = line["data"]["caught_up"] == true;
        let mut position = None;

        match &item {
            Item::Event(event) => position = Some(self.apply(&decode(event))),
            Item::Reset(_) => {
                self.unconfirmed = self.records.keys().copied().collect();
                self.newest.clear();
            }
            _ if is_caught_up => {
                let unconfirmed = std::mem::take(&mut self.unconfirmed);
                self.records.retain(|it, _| !unconfirmed.contains(it));
            }
            _ => {}
        }

        self.read.push((cursor, position));
        self.last_cursor = Some(cursor);
        is_caught_up
    }

    fn apply(&mut self, event: &Received) -> u64 {
        assert!(
            !self.acknowledged.contains(&event.position),
            "{event:?} is repeated"
        );
        if let Some(version) = event.version {
            assert!(self.newest.insert(event.record, version) <= Some(version));
        }

        self.unconfirmed.remove(&event.record);
        match event.version {
            Some(version) if !event.has_left => self.records.insert(event.record, version),
            _ => self.records.remove(&event.record),
        };
        event.position
    }

    /// Acknowledges the item that was read `age` items before the last.
    fn acknowledge(&mut self, named: &mut Named, age: usize) {
        let covered = &self.read[..self.read.len().saturating_sub(age)];
        if let Some((cursor, _)) = covered.last() {
            assert!(named.acknowledge(*cursor));
            self.acknowledged
                .extend(covered.iter().filter_map(|it| it.1));
        }
    }

    fn connect(&mut self, named: &mut Named) -> Subscription {
        let earlier = std::mem::take(&mut self.read);
        self.socket.clear();

        let subscription = named.connect(self.last_cursor);
        assert!(earlier.last().is_none_or(|it| !named.acknowledge(it.0)));
        subscription
    }
}

#[derive(Clone, Copy, Debug)]
enum Step {
    /// Applies the change with this number to a record.
    Write {
        record: u64,
        change: u8,
        class: Class,
    },
    Send(usize),
    Read(usize),
    Acknowledge {
        age: usize,
    },
    Reconnect,
    /// Omits the ranges of the saved progress that do not fit into so many bytes.
    Shorten(usize),
    Snapshot,
    /// Returns to the snapshot. A sibling may have kept the later progress.
    Revert {
        keeps_progress: bool,
    },
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let class = prop::sample::select(vec![Class::Flash, Class::FollowUp, Class::Routine]);
    let step = prop_oneof![
        8 => (1..=12_u64, 0..10_u8, class).prop_map(|(number, change, class)| {
            Step::Write { record: 3 * number, change, class }
        }),
        6 => (1..6_usize).prop_map(Step::Send),
        5 => (1..6_usize).prop_map(Step::Read),
        4 => (0..3_usize).prop_map(|age| Step::Acknowledge { age }),
        2 => Just(Step::Reconnect),
        1 => (70..90_usize).prop_map(Step::Shorten),
        1 => Just(Step::Snapshot),
        1 => any::<bool>().prop_map(|keeps_progress| Step::Revert { keeps_progress }),
    ];
    prop::collection::vec(step, 1..100)
}

fn write(records: &Records, record: u64, change: u8, class: Class) {
    match change {
        0 => records.create(5, class),
        1 => records.append(record, class, |it| it.severity = Severity::Minor),
        2 => records.append(record, class, |it| it.severity = Severity::Severe),
        3 => records.append(record, class, |it| it.tlp = Tlp::Red),
        4 => records.cancel(record),
        5 => records.expire(record),
        6 => records.create_sealed(class),
        _ => records.append(record, class, |_| {}),
    };
}

async fn run(steps: Vec<Step>, pending_max: usize) {
    let (hub, mut records) = Records::start();
    records.stream.lock().coalesces = true;
    records.create(40, Class::Bulk);

    let mut named = Named::new(hub, pending_max);
    let mut snapshot = (records.stream.lock().clone(), named.saved.clone());
    let mut copy = Copy::default();
    let mut subscription = copy.connect(&mut named);
    let mut was_reverted = false;

    for step in steps {
        match step {
            Step::Write {
                record,
                change,
                class,
            } => write(&records, record, change, class),
            Step::Send(count) => {
                for _ in 0..count {
                    let item = subscription.next().await.unwrap().unwrap();
                    assert!(was_reverted || !matches!(item, Item::Reset(_)));
                    copy.socket.push_back(item);
                }
                assert!(named.receipts.unacknowledged_count() <= pending_max);
            }
            Step::Read(count) => {
                for _ in 0..count {
                    copy.read();
                }
            }
            Step::Acknowledge { age } => copy.acknowledge(&mut named, age),
            Step::Reconnect => subscription = copy.connect(&mut named),
            Step::Shorten(bytes_max) => {
                named.saved = named
                    .saved
                    .parse::<SavedProgress>()
                    .unwrap()
                    .encode(bytes_max);
                copy.acknowledged.clear();
                subscription = copy.connect(&mut named);
            }
            Step::Snapshot => snapshot = (records.stream.lock().clone(), named.saved.clone()),
            Step::Revert { keeps_progress } => {
                let mut stream = snapshot.0.clone();
                stream.written_count = records.stream.lock().written_count;
                (named.hub, records) = Records::start_with(stream);
                if !keeps_progress {
                    named.saved = snapshot.1.clone();
                }

                // The node stores other events at the same positions before the consumer returns.
                records.create(5, Class::Routine);
                was_reverted = true;
                copy.acknowledged.clear();
                subscription = copy.connect(&mut named);
            }
        }
    }

    // One event for each connection must suffice.
    let mut is_caught_up = false;
    for _ in 0..records.last() + 2 {
        let mut subscription = copy.connect(&mut named);
        while !is_caught_up && copy.read.iter().all(|it| it.1.is_none()) {
            copy.socket
                .push_back(subscription.next().await.unwrap().unwrap());
            is_caught_up = copy.read();
        }

        copy.acknowledge(&mut named, 0);
        if is_caught_up {
            break;
        }
    }
    assert!(is_caught_up);
    assert_eq!(named.oldest_waiting(), None);

    let stream = records.stream.lock();
    let mut expected = BTreeMap::new();
    for record in stream.histories.keys() {
        let (version, summary) = stream.state(*record);
        if interest().matches_summary(&summary) && !stream.sealed.contains(record) {
            expected.insert(*record, version);
        }
    }
    assert_eq!(copy.records, expected);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn consumer_gets_nothing_twice_and_ends_with_the_matching_records(
        steps in steps(),
        pending_max in 1..12_usize,
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .start_paused(true)
            .build()
            .unwrap();
        runtime.block_on(run(steps, pending_max));
    }
}
