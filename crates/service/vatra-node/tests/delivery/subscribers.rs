//! Named subscriptions through acknowledgements, reconnections and reverts.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};
use vatra_config::layout::SITE_STATE_FILE;
use vatra_node::NodeHandle;
use vatra_node::delivery::SubscriptionAction;
use vatra_node::read::{EventStream, StreamOptions};
use vatra_protocol::RecordId;
use vatra_runtime::clock::wall;
use vatra_stream::{Cursor, EncodedEvent, Filter, ResumePoint, Start};

use crate::checks::{Alerts, check_copy, check_nothing_is_reported};
use crate::federation::{Federation, admin, edit, publish, view};
use crate::{TICK, advance, in_paused_time, within};

const NAME: &str = "mirror";

/// A consumer that follows whichever node runs, and keeps a copy of the active alerts.
pub(crate) struct Mirror(Arc<Mutex<Replica>>);

/// A copy of the matching records, by the rule in docs/integrations/streams.md.
#[derive(Default)]
struct Replica {
    records: BTreeMap<RecordId, Value>,
    unconfirmed: BTreeSet<RecordId>,
    cursor: Option<Cursor>,
}

struct Connection {
    events: EventStream,
    changed: Pin<Box<dyn Future<Output = ()> + Send>>,
}

#[derive(Clone, Debug)]
struct Item {
    cursor: Cursor,
    record: Option<RecordId>,
    event: Value,
}

impl Connection {
    async fn open(
        node: &NodeHandle,
        cursor: Option<Cursor>,
        pending_max: usize,
    ) -> Option<Connection> {
        let start = cursor.map_or(Start::Now, |it| Start::After(ResumePoint::Cursor(it)));
        Connection::open_at(node, start, pending_max).await
    }

    async fn open_at(node: &NodeHandle, start: Start, pending_max: usize) -> Option<Connection> {
        let opened = node
            .subscriptions()
            .open(&admin(), NAME.to_owned(), start, &[])
            .await
            .ok()?;

        let filter = Filter::default().with(&opened.filter).unwrap();
        let options = StreamOptions {
            ack_window: Some((pending_max, opened.receipts)),
            may_have_failed_over: opened.has_siblings,
            ..StreamOptions::default()
        };
        let events = node
            .reader(&admin())
            .subscribe("test", &opened.start, filter, options);
        Some(Connection {
            events: events.unwrap(),
            changed: opened.changed,
        })
    }

    async fn next(&mut self) -> Option<Item> {
        let frames = tokio::select! {
            frames = self.events.next_frames(1, EncodedEvent::line) => frames?,
            () = &mut self.changed => return None,
        };

        let event: Value = serde_json::from_slice(&frames[0]).unwrap();
        Some(Item {
            cursor: event["cursor"].as_str().unwrap().parse().unwrap(),
            record: event["subject"].as_str().and_then(|it| it.parse().ok()),
            event,
        })
    }

    /// Returns the events that the node sends without waiting.
    async fn drain(&mut self) -> Vec<Item> {
        let mut items = Vec::new();
        while let Ok(Some(item)) = timeout(TICK, self.next()).await {
            items.push(item);
        }

        items.retain(|it| it.record.is_some());
        items
    }
}

impl Item {
    /// Returns `false` if the node refuses the acknowledgement.
    async fn acknowledge(&self, node: &NodeHandle) -> bool {
        node.subscriptions()
            .acknowledge(&admin(), NAME, self.cursor)
            .await
            .is_ok()
    }

    fn is_caught_up(&self) -> bool {
        self.event["data"]["caught_up"] == true
    }

    fn is_reset(&self) -> bool {
        self.event["type"] == "vatra.reset"
    }
}

impl Replica {
    fn apply(&mut self, item: &Item) {
        self.cursor = Some(item.cursor);
        let data = &item.event["data"];

        if let Some(record) = item.record {
            self.unconfirmed.remove(&record);
            if item.event["type"] == "vatra.alert.left" || data["shown"] == false {
                self.records.remove(&record);
            } else {
                self.records.insert(record, data.clone());
            }
        } else if item.is_reset() {
            self.unconfirmed = self.records.keys().copied().collect();
        } else if item.is_caught_up() {
            let unconfirmed = std::mem::take(&mut self.unconfirmed);
            self.records.retain(|it, _| !unconfirmed.contains(it));
        }
    }

    /// Checks that the copy has `record` exactly if there is a `matching` view.
    fn check(&self, record: RecordId, matching: Option<&Value>) -> anyhow::Result<()> {
        let copy = self.records.get(&record);
        let Some(view) = matching else {
            ensure!(copy.is_none(), "the subscriber keeps alert {record}");
            return Ok(());
        };
        check_copy(copy, view).with_context(|| format!("subscriber, alert {record}"))
    }
}

impl Mirror {
    pub(crate) async fn start(federation: &Federation) -> Mirror {
        subscribe(federation, &["status=active"]).await;
        let replica = Arc::<Mutex<Replica>>::default();
        let mirror = Mirror(replica.clone());

        let site = federation.site.subscribe();
        tokio::spawn(async move {
            for index in (0..3).cycle() {
                sleep(Duration::from_millis(200)).await;
                let node = site.borrow().get(&index).cloned();
                if let Some(node) = node {
                    follow(&node, &replica).await;
                }
            }
        });
        mirror
    }

    pub(crate) fn check(&self, alerts: &Alerts) -> anyhow::Result<()> {
        for (record, alert) in alerts {
            let matching = Some(&alert.view).filter(|it| is_active(it));
            self.0.lock().check(*record, matching)?;
        }
        Ok(())
    }
}

/// Applies and acknowledges events until the stream ends or an acknowledgement is refused.
async fn follow(node: &NodeHandle, replica: &Mutex<Replica>) -> Option<()> {
    let cursor = replica.lock().cursor;
    let mut connection = Connection::open(node, cursor, 10).await?;
    loop {
        let item = connection.next().await?;
        if let Some(record) = item.record {
            println!(
                "{} {} {record} {}",
                wall(),
                node.identity().node,
                item.event["type"]
            );
        }

        sleep(Duration::from_millis(100)).await;
        replica.lock().apply(&item);
        if !item.acknowledge(node).await {
            return None;
        }
    }
}

fn is_active(view: &Value) -> bool {
    view["status"] == "active" && view["expired"] != true
}

async fn subscribe(federation: &Federation, filter: &[&str]) {
    federation
        .subscribe(NAME, json!({"token": "admin", "filter": filter}))
        .await;
}

/// Starts a site of one node without peers, which has the subscription.
async fn single_node(filter: &[&str]) -> (Federation, NodeHandle) {
    let mut federation = Federation::with_site_of(1).await;
    federation.stop(1).await;
    subscribe(&federation, filter).await;

    let node = federation.node(0);
    (federation, node)
}

async fn connect(node: &NodeHandle, pending_max: usize) -> Connection {
    Connection::open(node, None, pending_max).await.unwrap()
}

fn records(items: &[Item]) -> Vec<RecordId> {
    items.iter().filter_map(|it| it.record).collect()
}

#[test]
fn two_connections_both_make_progress() {
    in_paused_time(async {
        let (_federation, node) = single_node(&[]).await;
        let mut old = connect(&node, 10).await;
        let mut new = connect(&node, 10).await;
        let alerts = publish(&node, 3, json!({})).await;

        assert!(old.drain().await[1].acknowledge(&node).await);
        let saved_at = node.subscriptions().list()[0].at;
        assert!(new.drain().await[0].acknowledge(&node).await);
        assert_eq!(
            node.subscriptions().list()[0].at,
            saved_at,
            "nothing to write"
        );

        let remaining = connect(&node, 10).await.drain().await;
        assert_eq!(records(&remaining), alerts[2..]);
    });
}

#[test]
fn job_that_takes_ten_events_for_each_run_gets_every_alert_once() {
    in_paused_time(async {
        let (federation, node) = single_node(&[]).await;
        let mut alerts = publish(&node, 30, json!({})).await;

        let mut received = Vec::new();
        for _ in 0..4 {
            // The node sends more than the job reads.
            let mut events = connect(&node, 100).await.drain().await;
            events.truncate(10);

            received.extend(records(&events));
            if let Some(last) = events.last() {
                assert!(last.acknowledge(&node).await);
            }
        }

        received.sort_unstable();
        alerts.sort_unstable();
        assert_eq!(received, alerts);

        advance(3).await;
        check_nothing_is_reported(&federation).unwrap();
    });
}

/// Takes and acknowledges up to ten events on a new connection without a cursor, as a scheduled job does.
async fn run_job(node: &NodeHandle, replica: &mut Replica) {
    let mut events = connect(node, 100).await.drain().await;
    events.truncate(10);

    for event in &events {
        replica.apply(event);
    }
    if let Some(last) = events.last() {
        assert!(last.acknowledge(node).await);
    }
    advance(3).await;
}

#[test]
fn job_behind_a_round_robin_balancer_gets_every_alert() {
    let sealed = json!({"tlp": "amber", "audience": ["LT", "UA"]});
    for (nodes, fields) in [(2, json!({"severity": "minor"})), (3, sealed)] {
        in_paused_time(async {
            let federation = Federation::with_site_of(3).await;
            subscribe(&federation, &[]).await;
            federation.publish(30, fields).await;
            advance(5).await;

            let mut replica = Replica::default();
            for run in 0..3 * nodes {
                run_job(&federation.node(run % nodes), &mut replica).await;
            }
            assert_eq!(replica.records.len(), 30);

            for index in 0..nodes {
                let events = connect(&federation.node(index), 100).await.drain().await;
                assert_eq!(records(&events), [], "node {index} repeats events");
                advance(3).await;
            }
        });
    }
}

#[test]
fn job_that_returns_from_a_lagging_node_gets_the_newer_state_again() {
    in_paused_time(async {
        let mut federation = Federation::with_site_of(3).await;
        subscribe(&federation, &[]).await;
        let minor = json!({"severity": "minor"});
        let alert = federation.publish(1, minor.clone()).await[0];
        advance(3).await;

        let mut lagging = federation.snapshot(1);
        edit(&federation.author(), alert, json!({"title": "Newer"})).await;
        federation.publish(30, minor).await;
        advance(3).await;

        let mut replica = Replica::default();
        run_job(&federation.node(0), &mut replica).await;
        assert_eq!(replica.records[&alert]["title"], "Newer");

        // Node 1 knows of that progress, but lacks the entries that it covers.
        lagging.files.remove(SITE_STATE_FILE);
        federation.revert(1, &lagging).await;
        federation.isolate(1);
        federation.start(1).await;
        advance(3).await;
        run_job(&federation.node(1), &mut replica).await;
        assert_eq!(replica.records[&alert]["title"], "Outage");

        federation.heal().await;
        advance(20).await;
        for _ in 0..4 {
            run_job(&federation.node(0), &mut replica).await;
        }
        assert_eq!(replica.records[&alert]["title"], "Newer");
        assert_eq!(replica.records.len(), 31);
    });
}

#[test]
fn every_queue_has_its_turn_although_each_connection_reads_one_event() {
    in_paused_time(async {
        let (_federation, node) = single_node(&[]).await;
        let routine = publish(&node, 1, json!({"severity": "minor"})).await[0];
        let severe = publish(&node, 1, json!({})).await[0];

        let mut received = Vec::new();
        for _ in 0..3 {
            publish(&node, 20, json!({"severity": "extreme"})).await;
            let events = connect(&node, 5).await.drain().await;
            assert!(events[0].acknowledge(&node).await);
            received.extend(events[0].record);
        }
        assert_eq!(received[1..], [severe, routine]);
    });
}

#[test]
fn window_counts_urgent_events_and_tags_last_until_the_next_connection() {
    in_paused_time(async {
        let (_federation, node) = single_node(&[]).await;
        let alerts = publish(&node, 40, json!({})).await;

        let mut connection = connect(&node, 3).await;
        let first = connection.drain().await;
        assert_eq!(first.len(), 3);

        let newest = publish(&node, 1, json!({})).await[0];
        assert!(connection.drain().await.is_empty());
        assert!(first[1].acknowledge(&node).await);
        assert_eq!(records(&connection.drain().await), [alerts[1], newest]);

        drop(connection);
        assert!(first[0].acknowledge(&node).await, "a repetition");

        let mut connection = connect(&node, 3).await;
        assert!(!first[2].acknowledge(&node).await);
        assert!(records(&connection.drain().await).contains(&first[2].record.unwrap()));
    });
}

/// A consumer that reads and acknowledges only when it is told to.
#[derive(Default)]
struct Job {
    replica: Replica,
    connection: Option<Connection>,
    /// The items that were sent on this connection, and are not read yet.
    socket: VecDeque<Item>,
    /// The items that were read on this connection.
    read: Vec<Item>,
    /// The change and the time of arrival of each event that must not be sent again.
    acknowledged: BTreeSet<String>,
    /// The time of the newest version of each record since the last reset.
    newest: BTreeMap<RecordId, String>,
}

impl Job {
    async fn reconnect(&mut self, node: &NodeHandle, pending_max: usize) {
        drop(self.connection.take());
        self.socket.clear();
        self.connection = Connection::open(node, self.replica.cursor, pending_max).await;

        if let Some(earlier) = std::mem::take(&mut self.read).last() {
            assert!(!earlier.acknowledge(node).await);
        }
    }

    /// Lets the node send up to `count` items.
    async fn receive(&mut self, count: usize) {
        for _ in 0..count {
            let item = timeout(TICK, self.connection.as_mut().unwrap().next()).await;
            self.socket.extend(item.unwrap_or_default());
        }
    }

    fn read(&mut self, count: usize) {
        for item in self.socket.drain(..count.min(self.socket.len())) {
            if item.is_reset() {
                self.newest.clear();
            }

            if let Some(record) = item.record {
                assert!(
                    !self.acknowledged.contains(&identity(&item)),
                    "{item:?} is repeated"
                );
                if let Some(version) = item.event["data"]["modified_at"].as_str() {
                    let previous = self.newest.insert(record, version.to_owned());
                    assert!(previous.as_deref() <= Some(version), "{item:?} is stale");
                }
            }

            self.replica.apply(&item);
            self.read.push(item);
        }
    }

    /// Acknowledges the item that was read `age` items before the last.
    async fn acknowledge(&mut self, node: &NodeHandle, age: usize) {
        let covered = &self.read[..self.read.len().saturating_sub(age)];
        if let Some(last) = covered.last() {
            assert!(last.acknowledge(node).await);
            self.acknowledged.extend(covered.iter().map(identity));
        }
    }
}

fn identity(item: &Item) -> String {
    let change = item.event["id"].as_str().unwrap().split('.').next();
    format!("{change:?} {}", item.event["recordedtime"])
}

#[test]
fn visit_to_a_sibling_during_the_replay_after_a_reset_loses_no_record() {
    for presents_cursor in [true, false] {
        in_paused_time(visit_sibling_during_replay(presents_cursor));
    }
}

async fn visit_sibling_during_replay(presents_cursor: bool) {
    let mut federation = Federation::with_site_of(3).await;
    subscribe(&federation, &[]).await;
    let snapshot = federation.snapshot(0);
    let alerts = federation.publish(10, json!({})).await;
    advance(3).await;

    let mut replica = Replica::default();
    consume(&federation.node(0), &mut replica, usize::MAX).await;
    federation.revert(0, &snapshot).await;
    federation.start(0).await;
    advance(20).await;

    let read = consume(&federation.node(0), &mut replica, 5).await;
    assert!(read[0].is_reset());
    assert!(read[4].acknowledge(&federation.node(0)).await);
    advance(3).await;

    // The second reset voids the events that the first node has sent.
    replica.cursor = replica.cursor.filter(|_| presents_cursor);
    let read = consume(&federation.node(1), &mut replica, 1).await;
    assert!(read[0].is_reset());

    if !presents_cursor {
        replica.cursor = None;
        advance(3).await;
    }
    consume(&federation.node(0), &mut replica, usize::MAX).await;
    assert_eq!(replica.records.len(), alerts.len());
}

/// Lets a consumer copy one replicated alert and one that only its site has, and then replaces all disks of the site.
/// The nodes have just started when this returns.
async fn lose_site(size: usize) -> (Federation, Replica) {
    let mut federation = Federation::with_site_of(size).await;
    subscribe(&federation, &[]).await;
    federation.publish(1, json!({})).await;
    advance(3).await;

    federation.stop(size).await;
    publish(&federation.node(0), 1, json!({})).await;
    let mut replica = Replica::default();
    consume(&federation.node(0), &mut replica, usize::MAX).await;
    assert_eq!(replica.records.len(), 2);

    for index in 0..size {
        federation.lose_disk(index).await;
    }
    federation.heal().await;
    (federation, replica)
}

async fn starts_with_reset(node: &NodeHandle, start: Start) -> bool {
    let mut connection = Connection::open_at(node, start, 100).await.unwrap();
    connection.next().await.unwrap().is_reset()
}

#[test]
fn loss_of_all_disks_resets_a_consumer_with_a_cursor_at_any_node() {
    // The issuer of the cursor, its sibling with and without a new subscription, and a node without siblings.
    for (size, index, is_added_again) in [(2, 0, false), (2, 1, false), (2, 1, true), (1, 0, false)]
    {
        in_paused_time(async {
            let (federation, mut replica) = lose_site(size).await;
            advance(15).await;
            if is_added_again {
                subscribe(&federation, &[]).await;
                advance(3).await;
            }

            let read = consume(&federation.node(index), &mut replica, usize::MAX).await;
            assert!(read[0].is_reset(), "node {index} of {size}");
            assert_eq!(replica.records.len(), 1);
        });
    }
}

#[test]
fn loss_of_all_disks_resets_a_consumer_without_a_cursor_that_returns_at_once() {
    in_paused_time(async {
        let (federation, _) = lose_site(2).await;
        let node = federation.node(1);

        let mut connection = loop {
            match Connection::open_at(&node, Start::Beginning, 100).await {
                Some(connection) => break connection,
                None => sleep(TICK).await,
            }
        };
        assert!(connection.next().await.unwrap().is_reset());

        // Nothing was acknowledged, so the consumer may have missed that reset.
        assert!(starts_with_reset(&node, Start::Now).await);
    });
}

#[test]
fn site_that_has_lost_its_disks_sends_no_needless_reset() {
    in_paused_time(async {
        let (federation, mut replica) = lose_site(2).await;
        advance(15).await;
        let node = federation.node(0);
        let control = async |action| {
            let subscriptions = node.subscriptions();
            let changed = subscriptions
                .control(&admin(), NAME.to_owned(), action)
                .await;
            changed.unwrap();
        };

        // A new consumer that wants only new events.
        assert!(!starts_with_reset(&node, Start::Now).await);

        let read = consume(&node, &mut replica, usize::MAX).await;
        assert!(read[0].is_reset());
        assert!(read.last().unwrap().acknowledge(&node).await);
        advance(3).await;

        control(SubscriptionAction::Pause).await;
        control(SubscriptionAction::Resume).await;
        advance(3).await;
        assert!(!starts_with_reset(&node, Start::Beginning).await);
        assert!(!consume(&federation.node(1), &mut replica, 1).await[0].is_reset());

        control(SubscriptionAction::Remove).await;
        assert!(Connection::open(&node, replica.cursor, 1).await.is_none());
    });
}

#[test]
fn subscription_from_now_gets_the_history_only_within_a_week_of_a_loss() {
    for (days, is_reset) in [(6, true), (8, false)] {
        in_paused_time(async {
            let (mut federation, _) = lose_site(1).await;
            advance(15).await;
            federation.skip_days(days).await;
            subscribe(&federation, &[]).await;

            let node = federation.node(0);
            assert_eq!(starts_with_reset(&node, Start::Beginning).await, is_reset);
        });
    }
}

#[test]
fn only_a_copy_that_lacks_acknowledged_events_is_reset() {
    for has_copy in [true, false] {
        in_paused_time(async {
            let federation = Federation::with_site_of(1).await;
            subscribe(&federation, &[]).await;
            let node = federation.node(0);
            if has_copy {
                let subscriptions = node.subscriptions();
                let caller = admin();
                let opened = subscriptions.open_with_reset(&caller, NAME.to_owned(), &[]);
                opened.await.unwrap();
            }

            let mut starts = Vec::new();
            let mut replica = Replica::default();
            for _ in 0..2 {
                publish(&node, 1, json!({})).await;
                let read = consume(&node, &mut replica, usize::MAX).await;
                let last = read.last().unwrap();
                assert!(last.acknowledge(&node).await);
                starts.push(Start::After(ResumePoint::Cursor(last.cursor)));
            }

            assert!(!starts_with_reset(&node, starts.remove(1)).await);
            assert_eq!(starts_with_reset(&node, starts.remove(0)).await, has_copy);
        });
    }
}

#[test]
fn loss_of_one_disk_does_not_reset_the_consumers_of_a_sibling() {
    in_paused_time(async {
        let mut federation = Federation::with_site_of(3).await;
        subscribe(&federation, &[]).await;
        federation.lose_disk(1).await;
        federation.heal().await;
        advance(15).await;

        assert!(!starts_with_reset(&federation.node(1), Start::Beginning).await);
    });
}

#[test]
fn sibling_that_has_missed_a_whole_quarantine_restores_the_copy() {
    in_paused_time(async {
        let mut federation = Federation::with_site_of(3).await;
        let mirror = Mirror::start(&federation).await;
        let since = Some(wall());
        federation.publish(10, json!({})).await;
        advance(30).await;

        federation.isolate(0);
        advance(5).await;
        let node = federation.node(0);
        node.admin()
            .quarantine(&admin(), "LT", None, since)
            .await
            .unwrap();
        advance(3).await;
        assert!(mirror.0.lock().records.is_empty());

        node.admin().release_origin(&admin(), "LT").await.unwrap();
        drop(node);
        federation.stop(0).await;

        // The consumer makes more progress at a sibling than it has made during the quarantine.
        federation.publish(20, json!({})).await;
        advance(5).await;
        federation.heal().await;
        advance(20).await;
        assert_eq!(mirror.0.lock().records.len(), 30);
    });
}

/// Applies up to `count` items of a new connection, until it has caught up, and returns them.
async fn consume(node: &NodeHandle, replica: &mut Replica, count: usize) -> Vec<Item> {
    let mut connection = Connection::open(node, replica.cursor, 100).await.unwrap();
    let mut read = Vec::new();
    while read.len() < count && !read.last().is_some_and(Item::is_caught_up) {
        let item = connection.next().await.unwrap();
        replica.apply(&item);
        read.push(item);
    }
    read
}

#[test]
fn consumer_gets_nothing_twice_and_ends_with_the_matching_records() {
    for seed in crate::seeds(0..8) {
        println!("seed {seed}");
        in_paused_time(consume_at_random(&mut StdRng::seed_from_u64(seed)));
    }
}

async fn consume_at_random(random: &mut StdRng) {
    let (mut federation, mut node) = single_node(&["severity=severe", "status=active"]).await;
    let mut alerts = publish(&node, 20, json!({"class": "bulk"})).await;
    let mut snapshot = federation.snapshot(0);
    let mut was_reverted = false;

    let pending_max = random.random_range(1..12);
    let mut job = Job::default();
    job.reconnect(&node, pending_max).await;

    for step in 0..80 {
        sleep(TICK).await;
        match random.random_range(0..27) {
            0 => alerts.extend(publish(&node, 5, json!({})).await),
            1..8 => {
                let edits = [
                    json!({"severity": "minor"}),
                    json!({"severity": "severe"}),
                    json!({"status": "cancelled"}),
                    json!({"expires": wall().plus(50)}),
                    json!({"title": format!("Step {step}")}),
                ];
                let fields = edits.choose(random).unwrap().clone();
                edit(&node, *alerts.choose(random).unwrap(), fields).await;
            }
            8..14 => job.receive(random.random_range(1..6)).await,
            14..19 => job.read(random.random_range(1..6)),
            19..23 => job.acknowledge(&node, random.random_range(0..3)).await,
            23..25 => job.reconnect(&node, pending_max).await,
            25 => snapshot = federation.snapshot(0),
            _ => {
                // A sibling may have kept the later progress.
                if random.random() {
                    snapshot.files.remove(SITE_STATE_FILE);
                }
                federation.revert(0, &snapshot).await;
                federation.start(0).await;
                node = federation.node(0);

                // The node stores other events at the same positions before the consumer returns.
                alerts.extend(publish(&node, 5, json!({})).await);
                was_reverted = true;
                job.acknowledged.clear();
                job.reconnect(&node, pending_max).await;
            }
        }
        assert!(was_reverted || !job.read.iter().any(Item::is_reset));
    }

    // One event for each connection must suffice.
    advance(2).await;
    for round in 0.. {
        assert!(round < 300, "the consumer does not catch up");
        job.reconnect(&node, pending_max).await;
        while !job
            .read
            .iter()
            .any(|it| it.record.is_some() || it.is_caught_up())
        {
            job.receive(1).await;
            job.read(1);
        }

        job.acknowledge(&node, 0).await;
        if job.read.iter().any(Item::is_caught_up) {
            break;
        }
    }

    for alert in alerts {
        let matching = view(&node, alert)
            .await
            .filter(|it| is_active(it) && it["severity"] == "severe");
        job.replica.check(alert, matching.as_ref()).unwrap();
    }
    within(3, || check_nothing_is_reported(&federation)).await;
}

/// A client leaves an isolated node only for a sibling that says that it is connected.
#[test]
fn node_reports_the_end_of_its_isolation_with_the_first_foreign_alert() {
    in_paused_time(async {
        let mut federation = Federation::with_site_of(1).await;

        for is_restart in [false, true] {
            federation.isolate(0);
            if is_restart {
                federation.stop(0).await;
                federation.start(0).await;
            } else {
                advance(5).await;
            }

            let node = federation.node(0);
            let alert = federation.publish(1, json!({"severity": "extreme"})).await[0];
            assert!(node.admin().readiness().is_isolated);

            federation.heal().await;
            sleep(4 * TICK).await;

            assert!(view(&node, alert).await.is_some());
            assert!(!node.admin().readiness().is_isolated);
        }
    });
}
