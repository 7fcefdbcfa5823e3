//! Finds or founds the group of a site, and keeps it in order.
//!
//! A node founds a group only when every sibling that it knows of answers that there is none, and then only the one with
//! the smallest key does. So a node whose siblings are away waits for them: two groups could give one alert to two people.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use openraft::{ChangeMembers, Config, Raft, RaftMetrics, SnapshotPolicy};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};
use vatra_model::NodeKey;

use crate::log_store::{self, LogStore, Membership, Stored};
use crate::messages::{Answer, Node, Question, Standing, Types};
use crate::network::Network;
use crate::site::{Member, Shared, Sibling, Site, StoreHistory, key_of};
use crate::state::{Command, SiteState};
use crate::state_machine::Machine;
use crate::voters::{Candidate, voters_wanted};

/// Time between looks at the group.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// The same while this node leads a site that has no other.
const LOOK_ALONE_EVERY: Duration = Duration::from_secs(1);
/// Time between questions to all siblings how they stand, once this node is in a group.
const SURVEY_EVERY: Duration = Duration::from_secs(5);
/// Time that a node gives siblings that it does not know yet to show up, before it founds a group alone.
const ALONE_AFTER: Duration = Duration::from_secs(5);
/// No new sibling has shown up for so long when a group is founded.
const SETTLED_AFTER: Duration = Duration::from_secs(1);
/// A node that comes back from a cut waits so long for the leader before it stands for election: a candidate whom nobody
/// needs would end the leader's term.
const ELECTS_AFTER: Duration = Duration::from_millis(700);
/// A voter that is away for longer gives its place to another member.
const AWAY_AFTER: Duration = Duration::from_secs(10);
/// Time for an answer of a sibling.
const ANSWERS_WITHIN: Duration = Duration::from_millis(500);
/// Time for one change of the group.
const CHANGED_WITHIN: Duration = Duration::from_secs(3);
/// Time before a group whose disk failed is opened again.
const REOPEN: Duration = Duration::from_secs(1);
/// Entries that a member may lack and still be given a vote.
const BEHIND_MAX: u64 = 64;

/// Why a node no longer takes part in its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ended {
    /// Its disk failed.
    Failed,
    /// The group is over, or gives way to an older one.
    GroupIsOver(&'static str),
}

/// The task that looks after a node's place in its site.
pub(crate) struct Keeper {
    shared: Arc<Shared>,
    history: StoreHistory,
    /// What this node knows of a group that is over, to be brought into the next.
    carried_over: Vec<Command>,
}

/// What a keeper remembers of the group that it looks after.
struct Watch {
    member: Member,
    began: Instant,
    /// The numbers under which siblings take part now.
    ids: BTreeMap<NodeKey, u64>,
    /// Since when each sibling is linked, or is not.
    links: BTreeMap<NodeKey, (bool, Instant)>,
    /// When a sibling was seen for the first time last.
    settled: Instant,
    surveyed: Option<Instant>,
}

fn config() -> Config {
    Config {
        cluster_name: "site".to_owned(),
        heartbeat_interval: 100,
        election_timeout_min: 300,
        election_timeout_max: 600,
        install_snapshot_timeout: 2_000,
        // With the longest places of readers a message stays below the limit of a frame.
        max_payload_entries: 16,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(500),
        max_in_snapshot_log_to_keep: 100,
        snapshot_max_chunk_size: 256 * 1024,
        enable_elect: false,
        ..Config::default()
    }
}

impl Keeper {
    pub(crate) fn new(shared: Arc<Shared>, history: StoreHistory) -> Keeper {
        Keeper { shared, history, carried_over: Vec::new() }
    }

    pub(crate) async fn run(mut self) {
        loop {
            match self.open().await {
                Ok(member) => {
                    self.shared.set_member(Some(member.clone()));
                    let ended = self.supervise(member.clone()).await;
                    self.shared.set_member(None);
                    // A task that panicked has said so in the log.
                    let _ = member.raft.shutdown().await;
                    if let Ended::GroupIsOver(why) = ended {
                        tracing::warn!(why, "this node leaves its site's group and looks for another");
                        if let Err(error) = self.leave().await {
                            tracing::error!(error, "the site's group cannot be left; it is tried again");
                        }
                        continue;
                    }
                    tracing::error!("the site's group cannot write to the store; it is opened again");
                }
                Err(error) => tracing::error!(error, "the site's group cannot be opened; it is tried again"),
            }
            sleep(REOPEN).await;
        }
    }

    /// Goes on where the store says, or as a new member if the store is not the one that it was.
    async fn open(&mut self) -> Result<Member, String> {
        let host = &self.shared.host;
        let stored = Stored::read(host.rows()?).unwrap_or_else(|error| {
            tracing::error!(%error, "what the site's group left in the store cannot be read");
            Stored::default()
        });
        let membership = match stored.membership.filter(|known| known.incarnation == self.history.incarnation) {
            Some(membership) => membership,
            None => {
                self.leave().await?;
                return Box::pin(self.open()).await;
            }
        };
        let agreed = self.shared.agreed.clone();
        *agreed.recovered.write().unwrap_or_else(PoisonError::into_inner) =
            stored.last().zip(stored.state().ok().map(|state| state.subscriptions));
        let machine = Machine::new(host.clone(), agreed, stored.snapshot.clone()).map_err(|error| error.to_string())?;
        let log = LogStore::new(host.clone(), stored);
        let network = Network(self.shared.questions.clone());
        let raft = Raft::new(membership.id, Arc::new(config()), network, log, machine).await;
        Ok(Member { id: membership.id, raft: raft.map_err(|error| error.to_string())? })
    }

    /// Forgets a group but for what was agreed on there.
    async fn leave(&mut self) -> Result<(), String> {
        let host = &*self.shared.host;
        // What was asked of the store before is done then.
        log_store::write(host, Vec::new()).await.map_err(|error| error.to_string())?;
        let rows = host.rows()?;
        let state = Stored::read(rows.clone()).and_then(|stored| stored.state()).unwrap_or_default();
        let mut id = [0; 8];
        getrandom::fill(&mut id).map_err(|error| error.to_string())?;
        let membership = Membership { id: u64::from_le_bytes(id), incarnation: self.history.incarnation };
        log_store::begin(host, &rows, membership).await.map_err(|error| error.to_string())?;
        self.shared.agreed.replace(SiteState::default());
        self.carried_over.extend(state.into_commands());
        Ok(())
    }

    async fn supervise(&mut self, member: Member) -> Ended {
        let mut ticks = interval(LOOK_EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let now = Instant::now();
        let (ids, links) = (BTreeMap::new(), BTreeMap::new());
        let mut watch = Watch { member, began: now, ids, links, settled: now, surveyed: None };
        let mut leader = None;
        loop {
            ticks.tick().await;
            let metrics = watch.member.raft.metrics().borrow().clone();
            if metrics.running_state.is_err() {
                return Ended::Failed;
            }
            let siblings = self.shared.host.siblings();
            watch.follow_links(&siblings);
            let leads_alone = siblings.is_empty()
                && metrics.current_leader == Some(watch.member.id)
                && metrics.membership_config.nodes().count() == 1
                && self.shared.agreed.read(|state| state.founded.is_some());
            // Without others there are neither heartbeats nor elections to be timed.
            watch.member.raft.runtime_config().tick(!leads_alone);
            if leads_alone {
                ticks.reset_after(LOOK_ALONE_EVERY);
            } else if siblings.is_empty() && now.elapsed() < LOOK_EVERY {
                // The start of a site's only node waits for its group.
                ticks.reset_after(LOOK_EVERY / 20);
            }
            if let Some((id, key)) = watch.member.leader()
                && leader.replace(id) != Some(id)
                && !siblings.is_empty()
            {
                tracing::info!(leader = %key, term = metrics.current_term, "the site's group has a new leader");
            }
            let is_member = metrics.membership_config.nodes().next().is_some();
            let standings = match watch.surveyed {
                Some(at) if is_member && at.elapsed() < SURVEY_EVERY && watch.knows_ids(&metrics) => Vec::new(),
                _ => self.survey(&mut watch, &siblings).await,
            };
            if !is_member {
                self.find_group(&watch, &siblings, &standings).await;
                continue;
            }
            if let Some(why) = self.why_over(&watch, &metrics, &standings) {
                return Ended::GroupIsOver(why);
            }
            watch.allow_elections(&metrics).await;
            if metrics.current_leader == Some(watch.member.id) {
                self.keep_in_order(&watch, &metrics).await;
            }
            if !self.carried_over.is_empty() && self.shared.agreed.read(|state| state.founded.is_some()) {
                self.carry_over().await;
            }
        }
    }

    /// Asks all siblings how they stand.
    async fn survey(&self, watch: &mut Watch, siblings: &[Sibling]) -> Vec<Standing> {
        watch.surveyed = Some(Instant::now());
        watch.ids.clear();
        let asked: Vec<_> = siblings
            .iter()
            .filter(|sibling| sibling.is_linked)
            .map(|sibling| {
                let (questions, key) = (self.shared.questions.clone(), sibling.key);
                tokio::spawn(async move { (key, questions.ask(key, Question::Standing, ANSWERS_WITHIN).await) })
            })
            .collect();
        let mut standings = Vec::new();
        for answer in asked {
            if let Ok((key, Some(Answer::Standing(standing)))) = answer.await {
                watch.ids.insert(key, standing.id);
                standings.push(standing);
            }
        }
        standings
    }

    /// Joins the oldest group of the site, or founds one where there is none.
    async fn find_group(&self, watch: &Watch, siblings: &[Sibling], standings: &[Standing]) {
        let groups = standings.iter().filter_map(|standing| standing.group.as_ref());
        if let Some(oldest) = groups.min_by_key(|group| group.founded) {
            if let Some(leader) = oldest.leader {
                // The leader sends what was agreed on; until then it is asked again.
                let join = Question::Join { id: watch.member.id };
                self.shared.questions.ask(leader, join, CHANGED_WITHIN).await;
            }
            return;
        }
        let may_found = if siblings.is_empty() {
            !self.shared.host.may_have_more_siblings() || watch.began.elapsed() >= ALONE_AFTER
        } else {
            standings.len() == siblings.len()
                && watch.settled.elapsed() >= SETTLED_AFTER
                && siblings.iter().all(|sibling| self.shared.me < sibling.key)
        };
        if may_found {
            let first = BTreeMap::from([(watch.member.id, Node::new(self.shared.me))]);
            if let Err(error) = watch.member.raft.initialize(first).await {
                tracing::error!(%error, "a group of this site could not be founded");
            }
        }
    }

    /// Why the group cannot go on, or should not.
    fn why_over(
        &self,
        watch: &Watch,
        metrics: &RaftMetrics<u64, Node>,
        standings: &[Standing],
    ) -> Option<&'static str> {
        let members = metrics.membership_config.membership();
        let voters: Vec<u64> = members.voter_ids().collect();
        let left = voters.iter().filter(|id| !self.is_gone(watch, **id, members.get_node(id))).count();
        if left * 2 <= voters.len() {
            return Some("most of its voters are gone for good");
        }
        let ours = self.shared.agreed.read(|state| state.founded)?;
        let mut others = standings.iter().filter_map(|standing| standing.group.as_ref());
        others.any(|group| group.founded < ours).then_some("another group of this site is older")
    }

    /// Whether a member will never come back: its key is revoked, or its node takes part under another number.
    fn is_gone(&self, watch: &Watch, id: u64, node: Option<&Node>) -> bool {
        let Some(key) = node.and_then(key_of) else { return true };
        if key == self.shared.me {
            return id != watch.member.id;
        }
        self.shared.host.is_revoked(&key) || watch.ids.get(&key).is_some_and(|now| *now != id)
    }

    /// The leader's work: complete what was founded, give votes to those who are there, and take out who is gone.
    async fn keep_in_order(&mut self, watch: &Watch, metrics: &RaftMetrics<u64, Node>) {
        let raft = &watch.member.raft;
        if self.shared.agreed.read(|state| state.founded.is_none()) {
            // Nobody is served before the last of these is agreed on.
            let mut commands = std::mem::take(&mut self.carried_over);
            let serials = self.history.serials_from;
            commands.extend(serials.map(|(year, from)| Command::LeaseSerials { year, count: 0, from }));
            commands.push(Command::Found { at: self.shared.host.now(), by: watch.member.id });
            for command in &commands {
                let written = raft.client_write(command.clone());
                if !matches!(timeout(CHANGED_WITHIN, written).await, Ok(Ok(_))) {
                    self.carried_over = commands;
                    self.carried_over.retain(|command| !matches!(command, Command::Found { .. }));
                    return;
                }
            }
            return;
        }
        let members = metrics.membership_config.membership();
        if let [_, wanted] = &members.get_joint_config()[..] {
            // A leader was lost halfway through a change of voters; openraft does not finish it by itself.
            return change_members(raft, ChangeMembers::ReplaceAllVoters(wanted.clone())).await;
        }
        let (gone, left): (Vec<_>, Vec<_>) =
            members.nodes().partition(|(id, node)| self.is_gone(watch, **id, Some(node)));
        let voters: BTreeSet<u64> = members.voter_ids().collect();
        let last = metrics.last_log_index.unwrap_or(0);
        let candidate = |(id, node): (&u64, &Node)| {
            let (is_leader, is_voter) = (*id == watch.member.id, voters.contains(id));
            let matched = metrics.replication.as_ref().and_then(|all| all.get(id).copied().flatten());
            let keeps_up = matched.is_some_and(|matched| matched.index + BEHIND_MAX >= last);
            let link = key_of(node).and_then(|key| watch.links.get(&key));
            let is_fit = is_leader
                || link.is_some_and(|(is_linked, since)| match is_voter {
                    true => *is_linked || since.elapsed() < AWAY_AFTER,
                    false => *is_linked && keeps_up,
                });
            Candidate { id: *id, is_leader, is_voter, is_fit }
        };
        let wanted = voters_wanted(&left.into_iter().map(candidate).collect::<Vec<_>>());
        let changes = if wanted != voters {
            ChangeMembers::ReplaceAllVoters(wanted)
        } else if !gone.is_empty() {
            ChangeMembers::RemoveNodes(gone.into_iter().map(|(id, _)| *id).collect())
        } else {
            return;
        };
        change_members(raft, changes).await;
    }

    /// Brings what this node knows of a group that is over into the present one.
    async fn carry_over(&mut self) {
        while let Some(command) = self.carried_over.last() {
            if Site::agree(&self.shared, command).await.is_err() {
                return;
            }
            self.carried_over.pop();
        }
    }
}

/// A change that fails or takes too long is looked at again with the next tick.
async fn change_members(raft: &Raft<Types>, changes: ChangeMembers<u64, Node>) {
    if let Ok(Err(error)) = timeout(CHANGED_WITHIN, raft.change_membership(changes, true)).await {
        tracing::warn!(%error, "the members of the site's group could not be changed; it is tried again");
    }
}

impl Watch {
    /// Whether the last survey agrees with the group. A member that joined since must not be taken for one that is gone.
    fn knows_ids(&self, metrics: &RaftMetrics<u64, Node>) -> bool {
        let surveyed = |node| key_of(node).and_then(|key| self.ids.get(&key));
        metrics.membership_config.nodes().all(|(id, node)| surveyed(node).is_none_or(|known| known == id))
    }

    fn follow_links(&mut self, siblings: &[Sibling]) {
        let now = Instant::now();
        self.links.retain(|key, _| siblings.iter().any(|sibling| sibling.key == *key));
        for sibling in siblings {
            let known = self.links.entry(sibling.key).or_insert_with(|| {
                self.settled = now;
                (sibling.is_linked, now)
            });
            if known.0 != sibling.is_linked {
                *known = (sibling.is_linked, now);
            }
        }
    }

    /// Lets this node stand for election only while it has reached a majority for some time.
    async fn allow_elections(&self, metrics: &RaftMetrics<u64, Node>) {
        let members = metrics.membership_config.membership();
        let voters: BTreeSet<u64> = members.voter_ids().collect();
        let is_reached = |id: &&u64| {
            let link = members.get_node(id).and_then(key_of).and_then(|key| self.links.get(&key));
            **id == self.member.id
                || link.is_some_and(|(is_linked, since)| *is_linked && since.elapsed() >= ELECTS_AFTER)
        };
        let may_elect = voters.contains(&self.member.id) && voters.iter().filter(is_reached).count() * 2 > voters.len();
        self.member.raft.runtime_config().elect(may_elect);
        if may_elect && voters.len() == 1 && metrics.current_leader.is_none() {
            // Nobody else can lead. If the group has just ended, that is seen with the next look.
            let _ = self.member.raft.trigger().elect().await;
        }
    }
}
