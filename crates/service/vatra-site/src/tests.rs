//! Multi-node tests in one process: real Raft groups over simulated links, disks and time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};
use vatra_protocol::wire::SITE_BYTES_MAX;
use vatra_protocol::{Incarnation, NodeKey, RecordId, WallMs};

use crate::log_store::PersistentState;
use crate::messages::{Packet, Response};
use crate::{
    Command, Confirmation, Deliverer, Host, NoMajority, Outcome, QuarantineRule, QuarantinedOrigin,
    REVOKED_PEOPLE_MAX, REVOKED_TOKENS_MAX, Revocations, Row, RowChange, SavedLedger, Sibling,
    Site, SiteState, StoreHistory, Subscription, TimeBounds, Version, format,
};

const NOW: WallMs = WallMs(1_800_000_000_000);

/// Stands for something that only a later release can express.
const NEWER: &str = "from a newer release";

type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

/// The nodes of a site, with their disks and injected faults.
#[derive(Default)]
struct World {
    sites: Mutex<BTreeMap<NodeKey, Weak<Site>>>,
    disks: Mutex<BTreeMap<NodeKey, Rows>>,
    ledgers: Mutex<BTreeMap<NodeKey, Vec<u8>>>,
    known: Mutex<BTreeSet<NodeKey>>,
    partitioned: Mutex<BTreeSet<NodeKey>>,
    revoked: Mutex<BTreeSet<NodeKey>>,
    /// The time until which all links are being replaced.
    replaces_links_until: Mutex<Option<Instant>>,
    fails_to_save_ledgers: Mutex<bool>,
    /// The time that a message takes in addition to one millisecond.
    extra_latency: Mutex<Duration>,
    /// A node that receives the messages which contain [`NEWER`] in the next site format.
    outdated: Mutex<Option<NodeKey>>,
    /// What the leader adds to its response to each command.
    forged_excerpt: Mutex<Option<SiteState>>,
}

struct TestHost {
    world: Arc<World>,
    me: NodeKey,
}

fn key(number: u8) -> NodeKey {
    NodeKey([number; 32])
}

impl World {
    fn is_linked(&self, one: &NodeKey, other: &NodeKey) -> bool {
        let cut_off = self.partitioned.lock();
        let runs = |node| {
            self.sites
                .lock()
                .get(node)
                .is_some_and(|site| site.strong_count() > 0)
        };
        let is_replacing = *self.replaces_links_until.lock() > Some(Instant::now());
        !is_replacing
            && !cut_off.contains(one)
            && !cut_off.contains(other)
            && runs(one)
            && runs(other)
    }

    /// Starts a node. A different `incarnation` simulates a replaced store.
    fn start(self: &Arc<World>, number: u8, incarnation: u64) -> Arc<Site> {
        let me = key(number);
        self.known.lock().insert(me);
        let host = Arc::new(TestHost {
            world: self.clone(),
            me,
        });

        let saved = match self.ledgers.lock().get(&me) {
            Some(bytes) => SavedLedger::Current(bytes.clone()),
            None if incarnation == 1 => SavedLedger::NewNode,
            None => SavedLedger::Lost,
        };
        let history = StoreHistory {
            incarnation: Incarnation(incarnation),
            is_restored: incarnation > 1,
            rebuilt_from: Vec::new(),
            quarantine: BTreeMap::new(),
            ledger: saved,
        };
        let site = Arc::new(Site::start(host, me, history));
        site.set_tokens(BTreeMap::new());
        self.sites.lock().insert(me, Arc::downgrade(&site));
        site
    }

    fn lose_disk(&self, number: u8) {
        self.disks.lock().remove(&key(number));
        self.ledgers.lock().remove(&key(number));
    }

    fn back_up(&self, number: u8) -> Rows {
        self.disks.lock()[&key(number)].clone()
    }

    /// Stops a node, replaces its store with `backup` and starts it again. Its ledger is lost if `is_new_disk`.
    async fn restore(
        self: &Arc<World>,
        number: u8,
        site: Arc<Site>,
        backup: Rows,
        is_new_disk: bool,
    ) -> Arc<Site> {
        site.stop().await;
        drop(site);
        if is_new_disk {
            self.lose_disk(number);
        }
        self.disks.lock().insert(key(number), backup);
        self.start(number, 2)
    }
}

impl Host for TestHost {
    fn siblings(&self) -> Vec<Sibling> {
        let known = self.world.known.lock().clone();
        let revoked = self.world.revoked.lock().clone();
        let others = known
            .into_iter()
            .filter(|key| *key != self.me && !revoked.contains(key));
        others
            .map(|key| Sibling {
                key,
                is_linked: self.world.is_linked(&self.me, &key),
            })
            .collect()
    }

    fn may_have_more_siblings(&self) -> bool {
        false
    }

    fn is_revoked(&self, node: &NodeKey) -> bool {
        self.world.revoked.lock().contains(node)
    }

    fn send(&self, node: NodeKey, mut bytes: Vec<u8>) -> bool {
        assert!(bytes.len() <= SITE_BYTES_MAX, "the message is too large");
        if !self.world.is_linked(&self.me, &node) {
            return false;
        }

        if let Some(forged) = &*self.world.forged_excerpt.lock() {
            let mut packet = format::decode(&bytes, "a site message").unwrap();
            if let Packet::Response {
                response: Response::Done(_, excerpt),
                ..
            } = &mut packet
            {
                excerpt.merge(forged);
            }
            bytes = format::encode(&packet);
        }

        let world = self.world.clone();
        let me = self.me;
        let latency = Duration::from_millis(1) + *world.extra_latency.lock();
        tokio::spawn(async move {
            sleep(latency).await;
            let site = world.sites.lock().get(&node).and_then(Weak::upgrade);
            if let Some(site) = site.filter(|_| world.is_linked(&me, &node)) {
                let is_newer = *world.outdated.lock() == Some(node)
                    && bytes.windows(NEWER.len()).any(|it| it == NEWER.as_bytes());
                if is_newer {
                    site.receive(me, &in_next_format(&bytes)).unwrap_err();
                } else {
                    site.receive(me, &bytes).expect("message is valid");
                }
            }
        });
        true
    }

    fn rows(&self) -> Result<Vec<Row>, String> {
        Ok(self
            .world
            .disks
            .lock()
            .get(&self.me)
            .cloned()
            .unwrap_or_default()
            .into_iter()
            .collect())
    }

    fn write(&self, rows: Vec<RowChange>, done: oneshot::Sender<Result<(), String>>) {
        let mut disks = self.world.disks.lock();
        let disk = disks.entry(self.me).or_default();
        for (key, value) in rows {
            match value {
                Some(value) => disk.insert(key, value),
                None => disk.remove(&key),
            };
        }

        let _ = done.send(Ok(()));
    }

    fn save_ledger(&self, bytes: &[u8]) -> Result<(), String> {
        if *self.world.fails_to_save_ledgers.lock() {
            return Err("the node directory is full".to_owned());
        }

        self.world.ledgers.lock().insert(self.me, bytes.to_vec());
        Ok(())
    }

    fn now(&self) -> WallMs {
        NOW
    }
}

fn in_next_format(bytes: &[u8]) -> Vec<u8> {
    [&[bytes[0], bytes[1] + 1][..], &bytes[2..]].concat()
}

fn claim(alert: u8, by: &str) -> Command {
    let by = by.to_owned();
    let node = "node".to_owned();
    let at = TimeBounds {
        earliest: NOW,
        latest: NOW,
    };
    Command::Claim {
        alert: RecordId([alert; 16]),
        by,
        credential: None,
        node,
        at,
        takes_over: None,
    }
}

/// Adds or replaces the sink `name`, or removes it if `secret` is `None`.
async fn set_sink(site: &Site, name: &str, secret: Option<&str>) -> Version {
    commit(site, &Command::Read { name: name.into() }).await;
    let based_on = site.read(|state| state.generation(name));
    let name = name.to_owned();
    let version = Version::after(based_on, NOW);
    let command = match secret {
        Some(secret) => {
            let new = Box::new(Subscription {
                version,
                secret: secret.into(),
                ..Subscription::default()
            });
            Command::Put {
                name,
                based_on,
                new,
            }
        }
        None => Command::Remove {
            name,
            based_on,
            generation: version.generation,
        },
    };
    assert_eq!(commit(site, &command).await.0, Outcome::Done);

    version
}

/// Returns the secrets of the confirmed sinks.
fn sinks(site: &Site) -> Vec<String> {
    let confirmed = site
        .read(|state| state.subscriptions.clone())
        .into_values()
        .filter(|sink| !sink.is_unconfirmed);
    confirmed
        .map(|sink| String::from_utf8_lossy(&sink.secret).into_owned())
        .collect()
}

/// Retries `command` until it is committed, and returns the outcome and the elapsed time.
async fn commit(site: &Site, command: &Command) -> (Outcome, Duration) {
    let started = Instant::now();
    loop {
        if let Ok(outcome) = site.write(command.clone()).await {
            return (outcome, started.elapsed());
        }
        assert!(
            started.elapsed() < Duration::from_secs(60),
            "timed out committing {command:?}"
        );
    }
}

fn voters(site: &Site) -> usize {
    site.status()
        .members
        .iter()
        .filter(|(_, votes)| *votes)
        .count()
}

async fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    let started = Instant::now();
    while !condition() {
        assert!(
            started.elapsed() < Duration::from_secs(60),
            "timed out waiting until {description}"
        );
        sleep(Duration::from_millis(50)).await;
    }
}

/// Starts three nodes and waits until all of them are voters.
async fn start_three(world: &Arc<World>) -> [Arc<Site>; 3] {
    world.known.lock().extend((1..=3).map(key));
    let sites = [1, 2, 3].map(|number| world.start(number, 1));
    wait_until("there are three voters", || {
        sites.iter().all(|site| voters(site) == 3)
    })
    .await;
    sites
}

#[tokio::test(start_paused = true)]
async fn single_node_commits_quickly_and_keeps_state_across_restart() {
    let world = Arc::<World>::default();
    let site = world.start(1, 1);
    let (outcome, took) = commit(&site, &claim(1, "olena")).await;
    assert!(matches!(outcome, Outcome::Claimed(_)));
    assert!(took < Duration::from_millis(500), "{took:?}");

    site.stop().await;
    drop(site);
    let site = world.start(1, 1);
    let (outcome, _) = commit(&site, &claim(1, "taras")).await;
    assert!(matches!(outcome, Outcome::Held(current) if current.by == "olena"));
}

#[tokio::test(start_paused = true)]
async fn raft_state_is_kept_until_the_ledger_is_saved() {
    let world = Arc::<World>::default();
    *world.fails_to_save_ledgers.lock() = true;
    let site = world.start(1, 1);
    set_sink(&site, "siem", Some("secret")).await;

    // A new incarnation must leave its group, but the rows are the only copy of the sink. The clock is virtual.
    let rows = world.back_up(1);
    let site = world.restore(1, site, rows.clone(), false).await;
    sleep(Duration::from_secs(30)).await;
    assert!(world.back_up(1) == rows, "the rows were reset");

    *world.fails_to_save_ledgers.lock() = false;
    commit(&site, &claim(1, "olena")).await;
    assert!(site.read(|state| state.subscriptions.contains_key("siem")));
}

#[tokio::test(start_paused = true)]
async fn newer_ledger_and_log_are_reported_and_kept_for_the_release_that_wrote_them() {
    let world = Arc::<World>::default();
    let site = world.start(1, 1);
    set_sink(&site, "siem", Some("secret")).await;
    site.stop().await;

    let rows = world.back_up(1);
    let ledger = world.ledgers.lock()[&key(1)].clone();
    let newer_rows = Rows::from_iter(
        rows.iter()
            .map(|(key, row)| (key.clone(), in_next_format(row))),
    );
    let newer_ledger = in_next_format(&ledger);

    for (rows_on_disk, ledger_on_disk) in [
        (&newer_rows, &newer_ledger),
        (&newer_rows, &ledger),
        (&rows, &newer_ledger),
    ] {
        world.disks.lock().insert(key(1), rows_on_disk.clone());
        world.ledgers.lock().insert(key(1), ledger_on_disk.clone());
        let site = world.start(1, 1);
        sleep(Duration::from_secs(20)).await;

        let has_newer_rows = *rows_on_disk == newer_rows;
        let has_newer_ledger = *ledger_on_disk == newer_ledger;
        assert_eq!(site.unreadable().rows.is_some(), has_newer_rows);
        assert_eq!(site.unreadable().ledger.is_some(), has_newer_ledger);
        assert_eq!(sinks(&site).is_empty(), has_newer_rows && has_newer_ledger);
        assert_eq!(site.write(claim(1, "olena")).await.is_err(), has_newer_rows);

        site.stop().await;
        assert!(!has_newer_rows || world.back_up(1) == newer_rows);
        assert!(!has_newer_ledger || world.ledgers.lock()[&key(1)] == newer_ledger);
    }
}

#[tokio::test(start_paused = true)]
async fn outdated_node_neither_skips_nor_applies_a_newer_command() {
    let world = Arc::<World>::default();
    let sites = start_three(&world).await;
    commit(&sites[0], &claim(1, "olena")).await;
    let leader = sites[0].status().leader.unwrap();
    let (old, new) = if leader == key(1) {
        (1, 0)
    } else {
        (0, usize::from(leader.0[0]) - 1)
    };
    *world.outdated.lock() = Some(key(u8::try_from(old).unwrap() + 1));

    commit(&sites[new], &claim(2, NEWER)).await;
    commit(&sites[new], &claim(3, "taras")).await;
    sleep(Duration::from_secs(5)).await;
    let has_claim =
        |alert| sites[old].read(|state| state.claims.contains_key(&RecordId([alert; 16])));
    assert!(!has_claim(2) && !has_claim(3));
    assert_eq!(
        sites[old].unreadable().messages[&leader].to_string(),
        "a site message has site format 2, but this node supports site format 1"
    );

    *world.outdated.lock() = None;
    wait_until("the upgraded node has caught up", || {
        has_claim(2) && has_claim(3) && sites[old].unreadable().messages.is_empty()
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn three_nodes_tolerate_one_failure_but_not_two() {
    let world = Arc::<World>::default();
    let [one, two, three] = start_three(&world).await;
    let mut sites = BTreeMap::from([(key(1), one), (key(2), two), (key(3), three)]);
    let any = sites
        .values()
        .next()
        .expect("three nodes are running")
        .clone();
    assert!(matches!(
        commit(&any, &claim(1, "olena")).await.0,
        Outcome::Claimed(_)
    ));
    let leader = any.status().leader.expect("group has a leader");
    drop(any);

    // Stop the leader, which is the hardest case.
    sites
        .remove(&leader)
        .expect("leader is one of the nodes")
        .stop()
        .await;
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
async fn new_group_survives_leader_failure_after_first_commit() {
    let world = Arc::<World>::default();
    world.known.lock().extend((1..=3).map(key));
    let [one, two, _three] = [1, 2, 3].map(|number| world.start(number, 1));
    assert!(matches!(
        one.write(claim(1, "olena")).await,
        Ok(Outcome::Claimed(_))
    ));

    world.partitioned.lock().insert(key(1));
    assert!(
        matches!(commit(&two, &claim(1, "taras")).await.0, Outcome::Held(current) if current.by == "olena")
    );
}

#[tokio::test(start_paused = true)]
async fn single_voter_commits_after_promotion_timeout() {
    let world = Arc::<World>::default();
    world.known.lock().extend((1..=3).map(key));
    let [one, _two, _three] = [1, 2, 3].map(|number| world.start(number, 1));
    wait_until("the group is bootstrapped", || voters(&one) == 1).await;
    world.partitioned.lock().insert(key(3));
    let (_, took) = commit(&one, &claim(1, "olena")).await;
    assert!(took <= Duration::from_secs(3), "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn reconnected_follower_does_not_depose_leader() {
    let world = Arc::<World>::default();
    let sites = start_three(&world).await;
    let leader = sites[0].status().leader.expect("group has a leader");
    let away = (1..=3)
        .map(key)
        .find(|key| *key != leader)
        .expect("group has two followers");
    world.partitioned.lock().insert(away);
    sleep(Duration::from_secs(30)).await;
    world.partitioned.lock().clear();

    for _ in 0..100 {
        sleep(Duration::from_millis(50)).await;
        assert!(
            sites
                .iter()
                .all(|site| site.status().leader == Some(leader)),
            "the leader was deposed"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn restarted_former_leader_does_not_depose_its_successor() {
    // Raft IDs are random, and decide between two candidates of the same term.
    for _ in 0..8 {
        let world = Arc::<World>::default();
        let [one, two, three] = start_three(&world).await;
        assert_eq!(one.status().leader, Some(key(1)));
        one.stop().await;
        drop(one);
        commit(&two, &claim(1, "olena")).await;

        let votes = || [2, 3].map(|number| world.back_up(number)[&b"vote"[..]].clone());
        let before = votes();
        let one = world.start(1, 1);
        sleep(Duration::from_secs(3)).await;
        assert_eq!(votes(), before, "there was another election");
        assert_eq!(one.status().leader, three.status().leader);
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn partitioned_follower_delays_no_purge_and_catches_up_from_large_snapshot() {
    let world = Arc::<World>::default();
    let [one, _two, three] = start_three(&world).await;
    let has_secret = |number| {
        let rows = world.back_up(number);
        rows.values()
            .any(|bytes| bytes.windows(6).any(|window| window == b"MARKER"))
    };

    set_sink(&one, "siem", Some("MARKER")).await;
    wait_until("the follower has the secret", || has_secret(3)).await;
    world.partitioned.lock().insert(key(3));

    // Together, these exceed the maximum size of a message.
    let large = "x".repeat(6_000);
    for number in 0..90 {
        set_sink(&one, &format!("sink-{number}"), Some(&large)).await;
    }

    set_sink(&one, "siem", None).await;
    wait_until("the majority has deleted the secret", || {
        !has_secret(1) && !has_secret(2)
    })
    .await;

    world.partitioned.lock().clear();
    wait_until("the follower has caught up", || {
        sinks(&three).len() == 90 && !has_secret(3)
    })
    .await;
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
    wait_until("the node is a voter again", || {
        voters(&one) == 3 && one.status().members.len() == 3
    })
    .await;
    assert_eq!(
        one.status().members.len(),
        before.len(),
        "the old member was removed"
    );
    assert!(
        one.read(|state| state.claims.len() == 1),
        "the new member received the committed state"
    );
    assert_eq!(
        one.read(|state| state.complete_since),
        Some(WallMs(0)),
        "the site has lost nothing"
    );

    drop((two, three));
}

#[tokio::test(start_paused = true)]
async fn joining_node_is_not_deterred_by_earlier_memberships() {
    let world = Arc::<World>::default();
    let mut sites = start_three(&world).await;
    for _ in 0..300 {
        commit(&sites[0], &claim(1, "olena")).await;
    }

    // While the second node receives these entries, two of the three voters that it knows of are gone.
    *world.extra_latency.lock() = Duration::from_millis(20);
    for (site, number) in sites.iter_mut().zip(1..=2) {
        site.stop().await;
        world.lose_disk(number);
        *site = world.start(number, 2);

        let raft_id = || {
            let rows = world.disks.lock().get(&key(number))?.clone();
            let stored = PersistentState::read(rows.into_iter().collect()).ok()?;
            Some(stored.identity?.id)
        };
        wait_until("the node has an ID", || raft_id().is_some()).await;
        let first_id = raft_id();

        commit(site, &claim(10 + number, "taras")).await;
        wait_until("the node is a voter again", || {
            let claim_count = site.read(|state| state.claims.len());
            claim_count > number.into() && voters(site) == 3 && site.status().members.len() == 3
        })
        .await;

        assert_eq!(raft_id(), first_id, "the node has left the group");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn group_is_founded_again_whenever_its_only_voter_is_lost_during_a_join() {
    for delay_ms in (0..1_200).step_by(20) {
        let world = Arc::<World>::default();
        *world.extra_latency.lock() = Duration::from_millis(20);
        let three = world.start(3, 1);
        wait_until("the group exists", || three.group().is_some()).await;

        let joining = [world.start(1, 1), world.start(2, 1)];
        sleep(Duration::from_millis(delay_ms)).await;
        three.stop().await;
        world.lose_disk(3);

        let _three = world.start(3, 2);
        commit(&joining[0], &claim(1, "olena")).await;
    }
}

#[tokio::test(start_paused = true)]
async fn two_node_state_survives_revocation_of_only_voter() {
    let world = Arc::<World>::default();
    let one = world.start(1, 1);
    commit(
        &one,
        &Command::Read {
            name: "siem".into(),
        },
    )
    .await;
    let two = world.start(2, 1);
    wait_until("the second node has joined", || {
        two.status().members.len() == 2
    })
    .await;
    assert_eq!(
        voters(&one),
        1,
        "a second voter would only reduce availability"
    );
    commit(&two, &claim(1, "olena")).await;
    set_sink(&two, "siem", Some("secret")).await;

    wait_until("the second node has applied the subscription", || {
        two.read(|state| state.subscriptions.len() == 1)
    })
    .await;

    // The only voter fails permanently, and its key is then revoked.
    one.stop().await;
    drop(one);
    assert_eq!(two.write(claim(1, "taras")).await, Err(NoMajority));
    world.revoked.lock().insert(key(1));
    let (outcome, _) = commit(&two, &claim(1, "taras")).await;
    assert!(matches!(outcome, Outcome::Held(current) if current.by == "olena"));
    assert!(two.read(|state| state.claims.len() == 1 && state.subscriptions.len() == 1));
}

#[tokio::test(start_paused = true)]
async fn two_node_state_survives_disk_loss_of_only_voter() {
    let world = Arc::<World>::default();
    world.known.lock().extend((1..=2).map(key));
    let one = world.start(1, 1);
    let two = world.start(2, 1);
    commit(&two, &claim(1, "olena")).await;
    set_sink(&two, "siem", Some("secret")).await;

    one.stop().await;
    drop(one);
    world.lose_disk(1);
    let one = world.start(1, 2);

    // A client that retries is served as soon as the new group exists.
    let (outcome, _) = commit(&one, &claim(1, "taras")).await;
    assert!(matches!(outcome, Outcome::Held(current) if current.by == "olena"));
    wait_until("the first node has the sink", || sinks(&one) == ["secret"]).await;
}

#[tokio::test(start_paused = true)]
async fn separately_founded_groups_merge() {
    let world = Arc::<World>::default();
    let one = world.start(1, 1);
    commit(&one, &claim(1, "olena")).await;

    let two = {
        // The second node starts without knowing any sibling.
        world.known.lock().clear();
        world.start(2, 1)
    };
    commit(&two, &claim(2, "taras")).await;
    world.known.lock().insert(key(1));
    wait_until("the groups have merged", || {
        one.status().members.len() == 2 && two.status().members.len() == 2
    })
    .await;
    wait_until("both nodes have both claims", || {
        [&one, &two]
            .iter()
            .all(|site| site.read(|state| state.claims.len() == 2))
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn loss_of_only_disk_is_recorded() {
    let world = Arc::<World>::default();
    let site = world.start(1, 1);
    set_sink(&site, "siem", Some("secret")).await;

    let site = world.restore(1, site, world.back_up(1), true).await;
    assert_eq!(site.read(|state| state.complete_since), Some(NOW));
    assert!(site.read(|state| state.subscriptions["siem"].is_unconfirmed));
}

#[tokio::test(start_paused = true)]
async fn restoring_any_node_undoes_nothing() {
    for (nodes, restored, is_new_disk) in [
        (1, 1, false),
        (2, 1, false),
        (2, 1, true),
        (2, 2, true),
        (3, 1, true),
        (3, 3, true),
    ] {
        let world = Arc::<World>::default();
        world.known.lock().extend((1..=nodes).map(key));
        let mut sites: BTreeMap<u8, Arc<Site>> = (1..=nodes)
            .map(|number| (number, world.start(number, 1)))
            .collect();
        for name in ["changed", "kept", "removed"] {
            set_sink(&sites[&1], name, Some(name)).await;
        }

        let Outcome::Claimed(claimed) = commit(&sites[&1], &claim(1, "olena")).await.0 else {
            panic!("not claimed")
        };

        wait_until("all nodes have the claim", || {
            sites
                .values()
                .all(|site| site.read(|state| state.claims.len() == 1))
        })
        .await;

        let backup = world.back_up(restored);
        set_sink(&sites[&1], "changed", Some("new")).await;
        set_sink(&sites[&1], "removed", None).await;
        commit(
            &sites[&1],
            &Command::Release {
                alert: RecordId([1; 16]),
                token: claimed.token,
            },
        )
        .await;
        commit(&sites[&1], &claim(2, "taras")).await;
        wait_until("all nodes have the second claim", || {
            sites
                .values()
                .all(|site| site.read(|state| state.claims.len() == 2))
        })
        .await;

        let site = world
            .restore(
                restored,
                sites.remove(&restored).expect("node is running"),
                backup,
                is_new_disk,
            )
            .await;
        let (outcome, _) = commit(&site, &claim(3, "iryna")).await;
        assert!(
            matches!(outcome, Outcome::Claimed(new) if new.token > claimed.token + 1),
            "a fencing token was issued twice: {nodes} {restored}"
        );

        sites.insert(restored, site);
        wait_until("all nodes have the newest sinks", || {
            sites.values().all(|site| sinks(site) == ["new", "kept"])
        })
        .await;
        sleep(Duration::from_secs(20)).await;

        for site in sites.values() {
            assert_eq!(
                site.read(|state| (
                    state.subscriptions.len(),
                    state.claim(RecordId([1; 16]), NOW).cloned()
                )),
                (2, None)
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn removed_secret_is_deleted_from_every_disk() {
    let world = Arc::<World>::default();
    let sites = start_three(&world).await;
    let copies = || {
        let rows: Vec<Vec<u8>> = world
            .disks
            .lock()
            .values()
            .flat_map(|rows| rows.values().cloned())
            .collect();
        let files = rows
            .into_iter()
            .chain(world.ledgers.lock().clone().into_values());
        files
            .filter(|bytes| bytes.windows(6).any(|window| window == b"MARKER"))
            .count()
    };

    for replacement in [Some("other"), None] {
        set_sink(&sites[0], "siem", Some("MARKER")).await;
        wait_until("each store and ledger has the secret", || copies() >= 6).await;
        set_sink(&sites[1], "siem", replacement).await;
        wait_until("the secret is gone", || copies() == 0).await;
    }
}

#[tokio::test(start_paused = true)]
async fn best_offer_delivers_whichever_node_leads() {
    let world = Arc::<World>::default();
    let sites = start_three(&world).await;
    assert_eq!(sites[0].status().leader, Some(key(1)));

    let version = set_sink(&sites[0], "siem", Some("secret")).await;
    for (site, rank) in sites.iter().zip([0, 1, 2]) {
        site.offer(BTreeMap::from([("siem".to_owned(), (version, rank))]));
    }

    let deliverers = || sites.each_ref().map(|site| site.deliverer("siem"));
    let second = Deliverer::Sibling(key(2));
    let third = Deliverer::Sibling(key(3));
    wait_until("the best node delivers", || {
        deliverers() == [third, third, Deliverer::Me]
    })
    .await;
    world.partitioned.lock().insert(key(3));

    wait_until("each partition delivers", || {
        deliverers() == [second, Deliverer::Me, Deliverer::Me]
    })
    .await;
    world.partitioned.lock().insert(key(2));
    wait_until("the first node finds no candidate", || {
        deliverers()[0] == Deliverer::NoCandidate
    })
    .await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn handed_over_sink_returns_only_after_every_sibling_has_had_it() {
    let world = Arc::<World>::default();
    let sites = start_three(&world).await;
    let version = set_sink(&sites[0], "siem", Some("secret")).await;
    for site in &sites {
        site.offer(BTreeMap::from([("siem".to_owned(), (version, 2))]));
    }

    let mut turns = Vec::new();
    for _ in 0..6 {
        sleep(Duration::from_secs(60)).await;
        let selected =
            Vec::from_iter((0..3).filter(|&it| sites[it].deliverer("siem") == Deliverer::Me));
        sites[selected[0]].hand_over("siem");
        turns.extend(selected);
    }
    assert_eq!(turns, [0, 1, 2, 0, 1, 2]);
}

#[tokio::test(start_paused = true)]
async fn siblings_have_the_shared_progress_once_a_node_has_stopped() {
    let world = Arc::<World>::default();
    let sites = start_three(&world).await;
    let version = set_sink(&sites[0], "siem", Some("secret")).await;
    *world.extra_latency.lock() = Duration::from_millis(100);

    let place = crate::StreamPosition::default();
    assert!(sites[0].acknowledge("siem", version.generation, place, "last".into()));
    sites[0].share_progress("siem");
    sites[0].stop().await;

    for sibling in &sites[1..] {
        let report = sibling.read(|state| state.subscriptions["siem"].report.clone());
        assert_eq!(report, "last");
    }
}

#[tokio::test(start_paused = true)]
async fn siblings_that_respond_slowly_keep_one_deliverer() {
    let world = Arc::<World>::default();
    let sites = start_three(&world).await;
    let version = set_sink(&sites[0], "siem", Some("secret")).await;
    for (rank, site) in (1..).zip(&sites) {
        site.offer(BTreeMap::from([("siem".to_owned(), (version, rank))]));
    }
    let deliverers =
        || Vec::from_iter((0..3).filter(|&it| sites[it].deliverer("siem") == Deliverer::Me));
    wait_until("the best offer has won", || deliverers() == [2]).await;

    *world.extra_latency.lock() = Duration::from_millis(750);
    for _ in 0..100 {
        sleep(Duration::from_millis(100)).await;
        assert_eq!(deliverers(), [2]);
    }
}

#[tokio::test(start_paused = true)]
async fn node_that_missed_a_removal_never_delivers_after_restart() {
    let world = Arc::<World>::default();
    let [one, two, three] = start_three(&world).await;
    let version = set_sink(&three, "siem", Some("secret")).await;
    three.stop().await;
    drop(three);
    set_sink(&one, "siem", None).await;

    let three = world.start(3, 1);
    three.offer(BTreeMap::from([("siem".to_owned(), (version, 2))]));
    assert_eq!(
        sinks(&three),
        ["secret"],
        "the node must start with the outdated sink"
    );
    while !sinks(&three).is_empty() {
        assert_ne!(three.deliverer("siem"), Deliverer::Me);
        sleep(Duration::from_millis(1)).await;
    }

    drop(two);
}

#[tokio::test(start_paused = true)]
async fn restored_node_distrusts_its_sinks_until_it_reaches_its_site() {
    let world = Arc::<World>::default();
    let [one, two, three] = start_three(&world).await;
    let version = set_sink(&three, "siem", Some("secret")).await;
    set_sink(&three, "pager", Some("kept")).await;
    world.partitioned.lock().insert(key(3));
    set_sink(&one, "siem", None).await;

    let three = world.restore(3, three, world.back_up(3), false).await;
    three.offer(BTreeMap::from([("siem".to_owned(), (version, 2))]));
    while !three.read(|state| state.subscriptions["siem"].is_unconfirmed) {
        assert_eq!(three.deliverer("siem"), Deliverer::Undecided);
        sleep(Duration::from_millis(1)).await;
    }

    world.partitioned.lock().clear();
    wait_until("the kept sink is confirmed", || sinks(&three) == ["kept"]).await;
    drop(two);
}

#[tokio::test(start_paused = true)]
async fn follower_that_is_reverted_to_a_snapshot_catches_up() {
    let world = Arc::<World>::default();
    let [leader, _two, three] = start_three(&world).await;
    set_sink(&leader, "pager", Some("first")).await;
    wait_until("the first sink", || sinks(&three) == ["first"]).await;

    let rows = world.back_up(3);
    let ledger = world.ledgers.lock()[&key(3)].clone();
    set_sink(&leader, "siem", Some("second")).await;
    wait_until("the second sink", || sinks(&three).len() == 2).await;

    // Unlike a restore, a revert keeps the incarnation, and therefore the Raft ID.
    three.stop().await;
    drop(three);
    world.disks.lock().insert(key(3), rows);
    world.ledgers.lock().insert(key(3), ledger);
    let three = world.start(3, 1);

    set_sink(&leader, "soar", Some("third")).await;
    wait_until("the reverted node", || sinks(&three).len() == 3).await;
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
    let at = TimeBounds {
        earliest: at,
        latest: at,
    };
    let later = Command::Claim {
        alert: RecordId([1; 16]),
        by: "taras".into(),
        credential: None,
        node: "node".into(),
        at,
        takes_over: None,
    };
    assert!(
        matches!(commit(&world.start(1, 2), &later).await.0, Outcome::Claimed(claim) if claim.token > before.token)
    );
}

/// Revokes the token whose name and hash are both `name`, and returns the answers of the siblings.
async fn revoke(site: &Site, name: &str) -> Vec<Confirmation> {
    let revoked = Revocations::of_token(name.to_owned(), NOW);
    assert!(site.revoke(name, &revoked).await);
    site.confirm_revocation(name).await.into_values().collect()
}

#[tokio::test(start_paused = true)]
async fn revocation_stays_unconfirmed_across_a_restart_and_finds_a_namesake_later() {
    let world = Arc::<World>::default();
    let [one, two, three] = start_three(&world).await;
    let namesake = BTreeMap::from([("olena".to_owned(), "other".to_owned())]);
    two.set_tokens(namesake.clone());
    three.set_tokens(namesake);

    world.partitioned.lock().insert(key(3));
    assert_eq!(
        revoke(&one, "olena").await,
        [Confirmation::Namesake, Confirmation::Missing]
    );

    // After the restart, only the ledger knows the third node.
    one.stop().await;
    drop(one);
    world.known.lock().remove(&key(3));
    let one = world.start(1, 1);
    let unconfirmed = one.unconfirmed();
    assert_eq!((unconfirmed.len(), unconfirmed[0].has_saved), (1, false));

    world.known.lock().insert(key(3));
    world.partitioned.lock().clear();
    wait_until("the third node has confirmed", || {
        one.unconfirmed()[0].has_saved
    })
    .await;
    sleep(Duration::from_secs(2)).await;
    assert!(three.is_token_revoked("olena"));
    assert_eq!(one.unconfirmed()[0].names, ["olena"]);

    revoke(&three, "other").await;
    wait_until("the namesake is gone", || one.unconfirmed().is_empty()).await;
}

/// A message takes one millisecond, so the offsets hit each request and each response.
#[tokio::test(start_paused = true)]
async fn siblings_confirm_although_their_links_are_replaced() {
    let world = Arc::<World>::default();
    let [one, _two, _three] = start_three(&world).await;

    for offset_ms in 0..6 {
        let replace_links = || async {
            sleep(Duration::from_millis(offset_ms)).await;
            *world.replaces_links_until.lock() = Some(Instant::now() + Duration::from_millis(5));
        };

        let name = format!("token-{offset_ms}");
        let ((), answers) = tokio::join!(replace_links(), revoke(&one, &name));
        assert_eq!(answers, [Confirmation::Confirmed; 2], "{offset_ms} ms");

        let ((), answers) = tokio::join!(replace_links(), one.find_sealing_key([1; 32]));
        assert!(answers.values().all(Option::is_some), "{offset_ms} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn revocation_that_a_sibling_cannot_save_is_unconfirmed() {
    let world = Arc::<World>::default();
    let [one, _two, _three] = start_three(&world).await;

    *world.fails_to_save_ledgers.lock() = true;
    assert!(
        !one.revoke("soar", &Revocations::of_token("aa".to_owned(), NOW))
            .await
    );
    sleep(Duration::from_secs(2)).await;
    assert_eq!(one.unconfirmed().len(), 2);

    *world.fails_to_save_ledgers.lock() = false;
    wait_until("both have confirmed", || one.unconfirmed().is_empty()).await;
}

#[tokio::test(start_paused = true)]
async fn flood_from_one_node_neither_displaces_nor_blocks_the_revocations_of_others() {
    // The absent fourth node keeps a group from forming, which would only commit the flood item by item.
    let world = Arc::<World>::default();
    world.known.lock().extend((1..=4).map(key));
    let [one, two, flooder] = [1, 2, 3].map(|number| world.start(number, 1));
    revoke(&one, "earlier").await;

    let mut flood = Revocations::default();
    let later = NOW.plus(1);
    flood
        .tokens
        .extend((0..REVOKED_TOKENS_MAX).map(|number| (format!("{number:064}"), later)));
    flood
        .people
        .extend((0..2 * REVOKED_PEOPLE_MAX).map(|number| (format!("{number:0256}"), later)));
    flooder.revoke_recorded(&flood).await;
    wait_until("the flood has spread", || {
        [&one, &two]
            .iter()
            .all(|site| site.read(|state| state.revoked == flood))
    })
    .await;

    let answers = revoke(&one, "later").await;
    assert_eq!(answers[..2], [Confirmation::Confirmed; 2]);
    let person = Revocations::of_person("sso:olena".to_owned(), NOW);
    one.revoke("sso:olena", &person).await;
    one.confirm_revocation("sso:olena").await;

    // As after a restore, whose file has the revocations of every node.
    one.revoke_recorded(&flood).await;
    assert_eq!(one.own_revoked_people(), 1);

    two.stop().await;
    drop(two);
    let two = world.start(2, 1);
    for site in [one, two] {
        assert!(site.is_token_revoked("earlier") && site.is_token_revoked("later"));
        assert!(site.revocations().covers(&person));
    }
}

#[tokio::test(start_paused = true)]
async fn quarantined_node_changes_no_rule_as_follower_or_as_leader() {
    let active = QuarantineRule {
        is_active: true,
        ..QuarantineRule::default()
    };
    let origins = |site: &Site| Vec::from_iter(site.read(|state| state.quarantined()).into_keys());

    for is_leader in [false, true] {
        let world = Arc::<World>::default();
        let mut sites = Vec::from_iter((1..).map(key).zip(start_three(&world).await));
        sites.sort_by_key(|(key, site)| (site.status().leader == Some(*key)) == is_leader);
        let (stolen_key, stolen) = sites.pop().unwrap();
        let (honest_key, honest) = &sites[0];

        let origin = QuarantinedOrigin::Node(stolen_key);
        honest.set_quarantine_rule(origin, active.clone()).await;
        sleep(Duration::from_secs(2)).await;

        stolen
            .set_quarantine_rule(origin, QuarantineRule::default())
            .await;
        stolen
            .set_quarantine_rule(QuarantinedOrigin::Node(*honest_key), active.clone())
            .await;
        sleep(Duration::from_secs(30)).await;

        // The group still works, and so does a release by the operator.
        commit(honest, &claim(1, "olena")).await;
        for (_, site) in &sites {
            assert_eq!(origins(site), [origin]);
        }

        stolen.stop().await;
        honest
            .set_quarantine_rule(origin, QuarantineRule::default())
            .await;
        wait_until("the release has spread", || origins(&sites[1].1).is_empty()).await;
    }
}

/// Starts three nodes, and puts the first, which leads, into quarantine. Also returns a state that would release it.
async fn start_with_quarantined_leader(world: &Arc<World>) -> ([Arc<Site>; 3], SiteState) {
    let sites = start_three(world).await;
    assert_eq!(sites[0].status().leader, Some(key(1)));

    let origin = QuarantinedOrigin::Node(key(1));
    let active = QuarantineRule {
        is_active: true,
        ..QuarantineRule::default()
    };
    sites[1].set_quarantine_rule(origin, active).await;
    wait_until("the rule has spread", || {
        sites.iter().all(|site| has_quarantine(site))
    })
    .await;

    let inactive = QuarantineRule {
        generation: sites[1].read(|state| state.quarantine[&origin].generation + 1),
        ..QuarantineRule::default()
    };
    let mut release = SiteState::default();
    release.quarantine.insert(origin, inactive);
    (sites, release)
}

fn has_quarantine(site: &Site) -> bool {
    site.read(|state| !state.quarantined().is_empty())
}

#[tokio::test(start_paused = true)]
async fn quarantined_leader_cannot_release_itself_with_a_snapshot() {
    let world = Arc::<World>::default();
    let ([leader, _two, three], release) = start_with_quarantined_leader(&world).await;
    let has_secret = |number| {
        let rows = world.back_up(number);
        rows.values()
            .any(|bytes| bytes.windows(6).any(|window| window == b"MARKER"))
    };

    set_sink(&leader, "siem", Some("MARKER")).await;
    wait_until("the follower has the secret", || has_secret(3)).await;
    world.partitioned.lock().insert(key(3));
    commit(&leader, &Command::Merge(Box::new(release))).await;

    // The removal of a secret purges the log, so the follower can catch up only from a snapshot.
    set_sink(&leader, "siem", None).await;
    wait_until("the leader has purged its log", || !has_secret(1)).await;
    world.partitioned.lock().clear();
    wait_until("the snapshot is installed", || !has_secret(3)).await;

    assert!(has_quarantine(&three));
}

#[tokio::test(start_paused = true)]
async fn quarantined_leader_cannot_release_itself_with_a_response() {
    let world = Arc::<World>::default();
    let ([_leader, two, _three], release) = start_with_quarantined_leader(&world).await;

    *world.forged_excerpt.lock() = Some(release);
    commit(&two, &claim(1, "olena")).await;
    assert!(has_quarantine(&two));
}

#[tokio::test(start_paused = true)]
async fn quarantined_node_cannot_release_itself_with_a_policy_for_relays() {
    let world = Arc::<World>::default();
    let ([_leader, two, _three], release) = start_with_quarantined_leader(&world).await;
    let policy = format::encode(&Packet::Policy(Box::new(release)));

    two.receive_policy(key(1), &policy).unwrap();
    assert!(has_quarantine(&two));

    two.receive_policy(key(3), &policy).unwrap();
    assert!(!has_quarantine(&two));
}
