//! Multi-node tests in one process: real Raft groups over simulated links, disks and time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};
use vatra_model::{Incarnation, NodeKey, RecordId, WallMs};

use crate::{Command, Host, NoMajority, Outcome, Row, RowChange, Sibling, Site, StoreHistory};

type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

/// The nodes of a site, with their disks and injected faults.
#[derive(Default)]
struct World {
    sites: Mutex<BTreeMap<NodeKey, Weak<Site>>>,
    disks: Mutex<BTreeMap<NodeKey, Rows>>,
    known: Mutex<BTreeSet<NodeKey>>,
    partitioned: Mutex<BTreeSet<NodeKey>>,
    revoked: Mutex<BTreeSet<NodeKey>>,
}

struct TestHost {
    world: Arc<World>,
    me: NodeKey,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn key(number: u8) -> NodeKey {
    NodeKey([number; 32])
}

impl World {
    fn is_linked(&self, one: &NodeKey, other: &NodeKey) -> bool {
        let cut_off = lock(&self.partitioned);
        let runs = |node| lock(&self.sites).get(node).is_some_and(|site| site.strong_count() > 0);
        !cut_off.contains(one) && !cut_off.contains(other) && runs(one) && runs(other)
    }

    /// Starts a node. A different `incarnation` simulates a replaced store.
    fn start(self: &Arc<World>, number: u8, incarnation: u64) -> Arc<Site> {
        let me = key(number);
        lock(&self.known).insert(me);
        let host = Arc::new(TestHost { world: self.clone(), me });
        let serials_from = (incarnation > 1).then_some((2026, 1_000));
        let site =
            Arc::new(Site::start(host, me, StoreHistory { incarnation: Incarnation(incarnation), serials_from }));
        lock(&self.sites).insert(me, Arc::downgrade(&site));
        site
    }

    fn lose_disk(&self, number: u8) {
        lock(&self.disks).remove(&key(number));
    }
}

impl Host for TestHost {
    fn siblings(&self) -> Vec<Sibling> {
        let known = lock(&self.world.known).clone();
        let revoked = lock(&self.world.revoked).clone();
        let others = known.into_iter().filter(|key| *key != self.me && !revoked.contains(key));
        others.map(|key| Sibling { key, is_linked: self.world.is_linked(&self.me, &key) }).collect()
    }

    fn may_have_more_siblings(&self) -> bool {
        false
    }

    fn is_revoked(&self, node: &NodeKey) -> bool {
        lock(&self.world.revoked).contains(node)
    }

    fn send(&self, node: NodeKey, bytes: Vec<u8>) -> bool {
        if !self.world.is_linked(&self.me, &node) {
            return false;
        }
        let (world, me) = (self.world.clone(), self.me);
        tokio::spawn(async move {
            sleep(Duration::from_millis(1)).await;
            let site = lock(&world.sites).get(&node).and_then(Weak::upgrade);
            if let Some(site) = site.filter(|_| world.is_linked(&me, &node)) {
                site.receive(me, &bytes).expect("message is valid");
            }
        });
        true
    }

    fn rows(&self) -> Result<Vec<Row>, String> {
        Ok(lock(&self.world.disks).get(&self.me).cloned().unwrap_or_default().into_iter().collect())
    }

    fn write(&self, rows: Vec<RowChange>, done: oneshot::Sender<Result<(), String>>) {
        let mut disks = lock(&self.world.disks);
        let disk = disks.entry(self.me).or_default();
        for (key, value) in rows {
            match value {
                Some(value) => disk.insert(key, value),
                None => disk.remove(&key),
            };
        }
        let _ = done.send(Ok(()));
    }

    fn now(&self) -> WallMs {
        WallMs(1_800_000_000_000)
    }
}

fn claim(alert: u8, by: &str) -> Command {
    let (by, node, at) = (by.to_owned(), "node".to_owned(), WallMs(1_800_000_000_000));
    Command::Claim { alert: RecordId([alert; 16]), by, node, at, takes_over: None }
}

fn lease(count: u32) -> Command {
    Command::LeaseSerials { year: 2026, count, from: 0 }
}

/// Retries `command` until it is committed, and returns the outcome and the elapsed time.
async fn commit(site: &Site, command: &Command) -> (Outcome, Duration) {
    let started = Instant::now();
    loop {
        if let Ok(outcome) = site.write(command.clone()).await {
            return (outcome, started.elapsed());
        }
        assert!(started.elapsed() < Duration::from_secs(60), "timed out committing {command:?}");
    }
}

fn voters(site: &Site) -> usize {
    site.status().members.iter().filter(|(_, votes)| *votes).count()
}

async fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    let started = Instant::now();
    while !condition() {
        assert!(started.elapsed() < Duration::from_secs(60), "timed out waiting until {description}");
        sleep(Duration::from_millis(50)).await;
    }
}

/// Starts three nodes and waits until all of them are voters.
async fn start_three(world: &Arc<World>) -> [Arc<Site>; 3] {
    lock(&world.known).extend((1..=3).map(key));
    let sites = [1, 2, 3].map(|number| world.start(number, 1));
    wait_until("there are three voters", || sites.iter().all(|site| voters(site) == 3)).await;
    sites
}

#[tokio::test(start_paused = true)]
async fn single_node_commits_quickly_and_keeps_state_across_restart() {
    let world = Arc::<World>::default();
    let site = world.start(1, 1);
    let (outcome, took) = commit(&site, &lease(16)).await;
    assert_eq!(outcome, Outcome::Serials { first: 1 });
    assert!(took < Duration::from_millis(500), "{took:?}");
    site.stop().await;
    drop(site);
    let site = world.start(1, 1);
    assert_eq!(commit(&site, &lease(16)).await.0, Outcome::Serials { first: 17 });
}

#[tokio::test(start_paused = true)]
async fn three_nodes_tolerate_one_failure_but_not_two() {
    let world = Arc::<World>::default();
    let [one, two, three] = start_three(&world).await;
    let mut sites = BTreeMap::from([(key(1), one), (key(2), two), (key(3), three)]);
    let any = sites.values().next().expect("three nodes are running").clone();
    assert!(matches!(commit(&any, &claim(1, "olena")).await.0, Outcome::Claimed(_)));
    let leader = any.status().leader.expect("group has a leader");
    drop(any);

    // Stop the leader, which is the hardest case.
    sites.remove(&leader).expect("leader is one of the nodes").stop().await;
    let left: Vec<Arc<Site>> = sites.into_values().collect();
    let (outcome, took) = commit(&left[0], &claim(1, "taras")).await;
    assert!(matches!(outcome, Outcome::Held(current) if current.by == "olena"));
    assert!(took <= Duration::from_millis(1_500), "{took:?}");

    left[1].stop().await;
    let started = Instant::now();
    assert_eq!(left[0].write(claim(2, "taras")).await, Err(NoMajority));
    assert!(started.elapsed() <= Duration::from_secs(3));
}

#[tokio::test(start_paused = true)]
async fn reconnected_follower_does_not_depose_leader() {
    let world = Arc::<World>::default();
    let sites = start_three(&world).await;
    let leader = sites[0].status().leader.expect("group has a leader");
    let away = (1..=3).map(key).find(|key| *key != leader).expect("group has two followers");
    lock(&world.partitioned).insert(away);
    sleep(Duration::from_secs(30)).await;
    lock(&world.partitioned).clear();
    for _ in 0..100 {
        sleep(Duration::from_millis(50)).await;
        assert!(sites.iter().all(|site| site.status().leader == Some(leader)), "the leader was deposed");
    }
}

#[tokio::test(start_paused = true)]
async fn node_with_lost_disk_rejoins_as_new_member() {
    let world = Arc::<World>::default();
    let [one, two, three] = start_three(&world).await;
    commit(&one, &claim(1, "olena")).await;
    let before = two.status().members;
    one.stop().await;
    drop(one);
    world.lose_disk(1);
    let one = world.start(1, 2);
    wait_until("the node is a voter again", || voters(&one) == 3 && one.status().members.len() == 3).await;
    assert_eq!(one.status().members.len(), before.len(), "the old member was removed");
    assert!(one.read(|state| state.claims.len() == 1), "the new member received the committed state");
    drop((two, three));
}

#[tokio::test(start_paused = true)]
async fn two_node_state_survives_revocation_of_only_voter() {
    let world = Arc::<World>::default();
    let one = world.start(1, 1);
    assert_eq!(commit(&one, &lease(142)).await.0, Outcome::Serials { first: 1 });
    let two = world.start(2, 1);
    wait_until("the second node has joined", || two.status().members.len() == 2).await;
    assert_eq!(voters(&one), 1, "a second voter would only reduce availability");
    commit(&two, &claim(1, "olena")).await;
    commit(&two, &Command::Subscribe { name: "siem".into(), new: Box::default() }).await;

    wait_until("the second node has applied the subscription", || two.read(|state| state.subscriptions.len() == 1))
        .await;

    // The only voter fails permanently, and its key is then revoked.
    one.stop().await;
    drop(one);
    assert_eq!(two.write(lease(1)).await, Err(NoMajority));
    lock(&world.revoked).insert(key(1));
    assert_eq!(commit(&two, &lease(1)).await.0, Outcome::Serials { first: 143 });
    assert!(two.read(|state| state.claims.len() == 1 && state.subscriptions.len() == 1));
}

#[tokio::test(start_paused = true)]
async fn separately_founded_groups_merge() {
    let world = Arc::<World>::default();
    let one = world.start(1, 1);
    commit(&one, &claim(1, "olena")).await;
    let two = {
        // The second node starts without knowing any sibling.
        lock(&world.known).clear();
        world.start(2, 1)
    };
    commit(&two, &claim(2, "taras")).await;
    lock(&world.known).insert(key(1));
    wait_until("the groups have merged", || one.status().members.len() == 2 && two.status().members.len() == 2).await;
    wait_until("both nodes have both claims", || {
        [&one, &two].iter().all(|site| site.read(|state| state.claims.len() == 2))
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn serials_are_not_reused_after_store_loss() {
    let world = Arc::<World>::default();
    let site = world.start(1, 1);
    commit(&site, &lease(142)).await;
    site.stop().await;
    drop(site);
    world.lose_disk(1);
    assert_eq!(commit(&world.start(1, 2), &lease(1)).await.0, Outcome::Serials { first: 1_000 });
}

#[tokio::test(start_paused = true)]
async fn fencing_tokens_increase_after_store_loss() {
    let world = Arc::<World>::default();
    let site = world.start(1, 1);
    let Outcome::Claimed(before) = commit(&site, &claim(1, "olena")).await.0 else {
        panic!("an unclaimed alert can be claimed")
    };
    site.stop().await;
    drop(site);
    world.lose_disk(1);
    let at = WallMs(before.since.0 + 1_000);
    let later =
        Command::Claim { alert: RecordId([1; 16]), by: "taras".into(), node: "node".into(), at, takes_over: None };
    assert!(
        matches!(commit(&world.start(1, 2), &later).await.0, Outcome::Claimed(claim) if claim.token > before.token)
    );
}
