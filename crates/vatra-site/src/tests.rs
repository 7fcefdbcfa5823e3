//! Sites of several nodes in one process: real groups over lines and disks that can fail. Time is simulated.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};
use vatra_model::{Incarnation, NodeKey, RecordId, WallMs};

use crate::{Command, Host, NoMajority, Outcome, Row, RowChange, Sibling, Site, StoreHistory};

type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

/// The nodes of a site, what is between them and what each has on its disk.
#[derive(Default)]
struct World {
    sites: Mutex<BTreeMap<NodeKey, Weak<Site>>>,
    disks: Mutex<BTreeMap<NodeKey, Rows>>,
    known: Mutex<BTreeSet<NodeKey>>,
    cut_off: Mutex<BTreeSet<NodeKey>>,
    revoked: Mutex<BTreeSet<NodeKey>>,
}

struct Disk {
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
        let cut_off = lock(&self.cut_off);
        let runs = |node| lock(&self.sites).get(node).is_some_and(|site| site.strong_count() > 0);
        !cut_off.contains(one) && !cut_off.contains(other) && runs(one) && runs(other)
    }

    /// Starts a node; in another incarnation its store is not the one that it was.
    fn start(self: &Arc<World>, number: u8, incarnation: u64) -> Arc<Site> {
        let me = key(number);
        lock(&self.known).insert(me);
        let host = Arc::new(Disk { world: self.clone(), me });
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

impl Host for Disk {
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
                site.receive(me, &bytes).expect("a message of this version");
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

/// Repeats a command until the site agrees; how long that took.
async fn agree(site: &Site, command: &Command) -> (Outcome, Duration) {
    let begun = Instant::now();
    loop {
        if let Ok(outcome) = site.write(command.clone()).await {
            return (outcome, begun.elapsed());
        }
        assert!(begun.elapsed() < Duration::from_secs(60), "the site does not agree on {command:?}");
    }
}

fn voters(site: &Site) -> usize {
    site.status().members.iter().filter(|(_, votes)| *votes).count()
}

async fn until(what: &str, mut is_so: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !is_so() {
        assert!(begun.elapsed() < Duration::from_secs(60), "{what}");
        sleep(Duration::from_millis(50)).await;
    }
}

/// Three nodes that have found each other.
async fn three(world: &Arc<World>) -> [Arc<Site>; 3] {
    lock(&world.known).extend((1..=3).map(key));
    let sites = [1, 2, 3].map(|number| world.start(number, 1));
    until("three voters", || sites.iter().all(|site| voters(site) == 3)).await;
    sites
}

#[tokio::test(start_paused = true)]
async fn a_node_alone_agrees_with_itself_at_once_and_after_a_restart() {
    let world = Arc::<World>::default();
    let site = world.start(1, 1);
    let (outcome, took) = agree(&site, &lease(16)).await;
    assert_eq!(outcome, Outcome::Serials { first: 1 });
    assert!(took < Duration::from_millis(500), "{took:?}");
    site.stop().await;
    drop(site);
    let site = world.start(1, 1);
    assert_eq!(agree(&site, &lease(16)).await.0, Outcome::Serials { first: 17 });
}

#[tokio::test(start_paused = true)]
async fn three_nodes_go_on_without_one_and_refuse_without_two() {
    let world = Arc::<World>::default();
    let [one, two, three] = three(&world).await;
    let mut sites = BTreeMap::from([(key(1), one), (key(2), two), (key(3), three)]);
    let any = sites.values().next().expect("there are three").clone();
    assert!(matches!(agree(&any, &claim(1, "olena")).await.0, Outcome::Claimed(_)));
    let leader = any.status().leader.expect("somebody leads");
    drop(any);

    // The leader is lost: the hardest case.
    sites.remove(&leader).expect("it is one of them").stop().await;
    let left: Vec<Arc<Site>> = sites.into_values().collect();
    let (outcome, took) = agree(&left[0], &claim(1, "taras")).await;
    assert!(matches!(outcome, Outcome::Held(held) if held.by == "olena"));
    assert!(took <= Duration::from_millis(1_500), "{took:?}");

    left[1].stop().await;
    let begun = Instant::now();
    assert_eq!(left[0].write(claim(2, "taras")).await, Err(NoMajority));
    assert!(begun.elapsed() <= Duration::from_secs(3));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_comes_back_from_a_cut_disturbs_nobody() {
    let world = Arc::<World>::default();
    let sites = three(&world).await;
    let leader = sites[0].status().leader.expect("somebody leads");
    let away = (1..=3).map(key).find(|key| *key != leader).expect("two do not lead");
    lock(&world.cut_off).insert(away);
    sleep(Duration::from_secs(30)).await;
    lock(&world.cut_off).clear();
    for _ in 0..100 {
        sleep(Duration::from_millis(50)).await;
        assert!(sites.iter().all(|site| site.status().leader == Some(leader)), "the leader was deposed");
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_with_an_empty_disk_comes_as_a_new_member() {
    let world = Arc::<World>::default();
    let [one, two, three] = three(&world).await;
    agree(&one, &claim(1, "olena")).await;
    let before = two.status().members;
    one.stop().await;
    drop(one);
    world.lose_disk(1);
    let one = world.start(1, 2);
    until("it has a vote again", || voters(&one) == 3 && one.status().members.len() == 3).await;
    assert_eq!(one.status().members.len(), before.len(), "the old member is gone");
    assert!(one.read(|state| state.claims.len() == 1), "it has heard what was agreed on");
    drop((two, three));
}

#[tokio::test(start_paused = true)]
async fn what_two_nodes_agreed_on_survives_the_loss_of_either() {
    let world = Arc::<World>::default();
    let one = world.start(1, 1);
    assert_eq!(agree(&one, &lease(142)).await.0, Outcome::Serials { first: 1 });
    let two = world.start(2, 1);
    until("the second has joined", || two.status().members.len() == 2).await;
    assert_eq!(voters(&one), 1, "a second vote would only add a way to fail");
    agree(&two, &claim(1, "olena")).await;
    agree(&two, &Command::Subscribe { name: "siem".into(), new: Box::default() }).await;

    until("the second has heard of it", || two.read(|state| state.subscriptions.len() == 1)).await;

    // The one that votes is gone for good, and its key is revoked.
    one.stop().await;
    drop(one);
    assert_eq!(two.write(lease(1)).await, Err(NoMajority));
    lock(&world.revoked).insert(key(1));
    assert_eq!(agree(&two, &lease(1)).await.0, Outcome::Serials { first: 143 });
    assert!(two.read(|state| state.claims.len() == 1 && state.subscriptions.len() == 1));
}

#[tokio::test(start_paused = true)]
async fn a_group_founded_apart_gives_way_to_the_older_one() {
    let world = Arc::<World>::default();
    let one = world.start(1, 1);
    agree(&one, &claim(1, "olena")).await;
    let two = {
        // It knows of nobody when it starts.
        lock(&world.known).clear();
        world.start(2, 1)
    };
    agree(&two, &claim(2, "taras")).await;
    lock(&world.known).insert(key(1));
    until("they are one group", || one.status().members.len() == 2 && two.status().members.len() == 2).await;
    until("with what both agreed on", || [&one, &two].iter().all(|site| site.read(|state| state.claims.len() == 2)))
        .await;
}

#[tokio::test(start_paused = true)]
async fn numbers_that_a_lost_store_gave_out_are_not_given_out_again() {
    let world = Arc::<World>::default();
    let site = world.start(1, 1);
    agree(&site, &lease(142)).await;
    site.stop().await;
    drop(site);
    world.lose_disk(1);
    assert_eq!(agree(&world.start(1, 2), &lease(1)).await.0, Outcome::Serials { first: 1_000 });
}

#[tokio::test(start_paused = true)]
async fn fencing_tokens_grow_also_after_a_store_is_lost() {
    let world = Arc::<World>::default();
    let site = world.start(1, 1);
    let Outcome::Claimed(before) = agree(&site, &claim(1, "olena")).await.0 else { panic!("nobody had it") };
    site.stop().await;
    drop(site);
    world.lose_disk(1);
    let at = WallMs(before.since.0 + 1_000);
    let later =
        Command::Claim { alert: RecordId([1; 16]), by: "taras".into(), node: "node".into(), at, takes_over: None };
    assert!(matches!(agree(&world.start(1, 2), &later).await.0, Outcome::Claimed(claim) if claim.token > before.token));
}
