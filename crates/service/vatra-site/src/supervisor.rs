//! Automatic Raft membership: bootstraps or joins the site's group, and maintains its voters (docs/design/sites.md).
//!
//! A group is bootstrapped only if all known siblings report there is none, and only by the node with the newest
//! ledger. A node therefore waits for unreachable siblings, because two groups could assign the same alert to two people.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::{InitializeError, RaftError};
use openraft::{ChangeMembers, Config, Raft, RaftMetrics, SnapshotPolicy};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, sleep, timeout};
use vatra_protocol::{Incarnation, NodeKey};

use crate::log_store::{self, LogStore, PersistentState, RaftIdentity};
use crate::messages::{MemberStatus, Node, Request, Response, Types};
use crate::network::Network;
use crate::site::{Member, Shared, Sibling, Site, key_of};
use crate::state::{Command, Scope, SiteState};
use crate::state_machine::StateMachine;
use crate::voters::{Candidate, select_voters};

/// Interval between checks of the group.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Interval between checks while this node is the leader and only node of its site.
const CHECK_INTERVAL_ALONE: Duration = Duration::from_secs(1);
/// Interval between status polls of the site's other nodes (siblings), once this node is in a Raft group.
const SURVEY_INTERVAL: Duration = Duration::from_secs(5);
/// Time that a node waits for unknown siblings to appear before it bootstraps a Raft group alone.
const ALONE_AFTER: Duration = Duration::from_secs(5);
/// Time for which no new sibling must have appeared before a group is bootstrapped.
const SETTLED_AFTER: Duration = Duration::from_secs(1);
/// Maximum time that a new group delays commands while its siblings become voters.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(2);
/// Time without a link after which a voter may be replaced.
const VOTER_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for a sibling's response to a status request.
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);
/// Timeout for one change to the group.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(3);
/// Delay before the group is reopened after a storage failure.
const REOPEN_DELAY: Duration = Duration::from_secs(1);
/// Maximum number of log entries by which a learner may lag and still become a voter.
const BEHIND_MAX: u64 = 64;

/// The reason why this node stopped participating in its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StopReason {
    /// The Raft instance stopped with a fatal error, such as a storage failure.
    Failed,
    /// The group has permanently lost its quorum, or must yield to an older group.
    Dissolved(&'static str),
}

/// The background task that manages this node's group membership.
pub(crate) struct Supervisor {
    shared: Arc<Shared>,
    incarnation: Incarnation,
}

/// The supervisor's state for the current group.
struct GroupMonitor {
    member: Member,
    started: Instant,
    /// The Raft ID of each sibling, according to the last survey.
    ids: BTreeMap<NodeKey, u64>,
    links: BTreeMap<NodeKey, LinkState>,
    /// The time at which a new sibling last appeared.
    last_new_sibling: Instant,
    surveyed: Option<Instant>,
    /// The ledger's change count when its differences from the group's state were last committed.
    reconciled: Option<u64>,
    /// The log index up to which the Raft log must be compacted, because it contains an obsolete secret.
    compact_to: Option<u64>,
}

/// Whether a sibling is linked, and since when that has been so.
#[derive(Clone, Copy)]
struct LinkState {
    is_linked: bool,
    since: Instant,
}

fn config() -> Config {
    Config {
        cluster_name: "site".to_owned(),
        heartbeat_interval: 100,
        election_timeout_min: 300,
        election_timeout_max: 600,
        install_snapshot_timeout: 2_000,
        // Keeps a message below the frame limit even if every entry has cursors of the maximum size.
        max_payload_entries: 16,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(500),
        max_in_snapshot_log_to_keep: 100,
        // A node that returns from a partition or a restart must not depose a healthy leader. A former leader would
        // otherwise campaign at startup without a pre-vote.
        enable_pre_vote: Some(true),
        enable_leader_restore: Some(false),
        // A machine that is reverted to a snapshot returns under the same ID with a shorter log. The leader would
        // otherwise never replicate to it again.
        allow_log_reversion: Some(true),
        ..Config::default()
    }
}

impl Supervisor {
    pub(crate) fn new(shared: Arc<Shared>, incarnation: Incarnation) -> Supervisor {
        Supervisor {
            shared,
            incarnation,
        }
    }

    pub(crate) async fn run(mut self) {
        let mut last_error = None;
        loop {
            match self.open().await {
                Ok(member) => {
                    last_error = None;
                    self.shared.set_member(Some(member.clone()));
                    let stop_reason = self.supervise(member.clone()).await;
                    self.shared.set_member(None);

                    // A task that panicked has already logged the panic.
                    let _ = member.raft.shutdown().await;
                    if let StopReason::Dissolved(reason) = stop_reason {
                        tracing::warn!(
                            reason,
                            "leaving the site's Raft group to join or found another"
                        );

                        if let Err(error) = self.leave().await {
                            tracing::error!(
                                error,
                                "failed to leave the site's Raft group; retrying"
                            );
                        }

                        continue;
                    }

                    tracing::error!(
                        "the site's Raft group failed to write to the store; reopening it"
                    );
                }
                Err(error) if last_error.as_ref() == Some(&error) => {}
                Err(error) => {
                    tracing::error!(error, "failed to open the site's Raft group; retrying");
                    last_error = Some(error);
                }
            }

            sleep(REOPEN_DELAY).await;
        }
    }

    /// Starts Raft from the stored state, or under a new ID if the store has none for its current incarnation.
    async fn open(&mut self) -> Result<Member, String> {
        let host = &self.shared.host;
        let decoded =
            PersistentState::read(host.rows()?).and_then(|stored| stored.state().map(|_| stored));
        *self.shared.unreadable_rows.lock() = decoded.as_ref().err().cloned();
        let stored = decoded.map_err(|error| error.to_string())?;

        // A store of another incarnation may have forgotten a vote, so its Raft ID must never be used again. `leave`
        // stores an identity for this incarnation, which the second call finds.
        let identity = match stored.identity {
            Some(identity) if identity.incarnation == self.incarnation => identity,
            _ => {
                self.leave().await?;
                return Box::pin(self.open()).await;
            }
        };

        let applied = self.shared.applied.clone();
        let machine = StateMachine::new(host.clone(), applied, stored.snapshot.clone())
            .map_err(|error| error.to_string())?;
        let log = LogStore::new(host.clone(), stored);
        let network = Network(self.shared.rpc.clone());
        let raft = Raft::new(identity.id, Arc::new(config()), network, log, machine).await;
        Ok(Member {
            id: identity.id,
            raft: raft.map_err(|error| error.to_string())?,
        })
    }

    /// Resets the Raft state under a new random ID, so that the node can join another group. The ledger keeps the
    /// site's state.
    async fn leave(&mut self) -> Result<(), String> {
        let host = &*self.shared.host;
        // An empty write acts as a barrier: all earlier writes are complete before the rows are read.
        log_store::write(host, Vec::new())
            .await
            .map_err(|error| error.to_string())?;
        let rows = host.rows()?;

        // The rows may be the only durable copy of the state until the ledger has been saved.
        let is_saved = self.shared.ledger.flushed().await;
        if !is_saved && !rows.is_empty() {
            return Err("the ledger cannot be saved".to_owned());
        }

        let mut id = [0; 8];
        getrandom::fill(&mut id).map_err(|error| error.to_string())?;
        let identity = RaftIdentity {
            id: u64::from_le_bytes(id),
            incarnation: self.incarnation,
        };
        log_store::reset(host, &rows, identity)
            .await
            .map_err(|error| error.to_string())?;
        self.shared.applied.replace(SiteState::default());

        // Terms start again in the next group, where an old one would outrank those of its leaders.
        self.shared.election.set_last_leader_term(0);
        Ok(())
    }

    async fn supervise(&mut self, member: Member) -> StopReason {
        let mut ticks = interval(CHECK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let now = Instant::now();
        let mut monitor = GroupMonitor {
            member,
            started: now,
            ids: BTreeMap::new(),
            links: BTreeMap::new(),
            last_new_sibling: now,
            surveyed: None,
            reconciled: None,
            compact_to: None,
        };

        let mut leader = None;
        loop {
            ticks.tick().await;
            let metrics = monitor.member.raft.metrics().borrow_watched().clone();
            if metrics.running_state.is_err() {
                return StopReason::Failed;
            }

            let siblings = self.shared.host.siblings();
            monitor.update_links(&siblings);
            let awaits_voters = self.shared.awaits_voters(&monitor.member);
            self.adjust_timers(&monitor, &metrics, &siblings, awaits_voters, &mut ticks);

            if let Some((id, key)) = monitor.member.leader()
                && leader != Some(id)
            {
                leader = Some(id);
                if !siblings.is_empty() {
                    let name = self.shared.host.display_name(&key);
                    tracing::info!(leader = %name, term = metrics.current_term, "the site's Raft group has a new leader");
                }
            }

            let is_member = metrics.membership_config.nodes().next().is_some();
            let is_survey_recent = monitor
                .surveyed
                .is_some_and(|at| at.elapsed() < SURVEY_INTERVAL);

            // A member keeps surveying, because Raft cannot tell it that a sibling has a new ID or is in another group.
            let statuses = if is_member && is_survey_recent && monitor.is_survey_current(&metrics) {
                BTreeMap::new()
            } else {
                self.survey(&mut monitor, &siblings).await
            };

            if !is_member {
                // Raft refuses to bootstrap a node that has ever heard from a leader, and the siblings may wait for this one.
                let has_no_group = statuses.len() == siblings.len()
                    && statuses.values().all(|status| status.group.is_none());
                if has_no_group && metrics.current_term > 0 {
                    return StopReason::Dissolved("the group ended while this node was joining it");
                }

                self.find_group(&monitor, &siblings, &statuses).await;
                continue;
            }

            if let Some(reason) = self.dissolution_reason(&monitor, &metrics, &statuses) {
                return StopReason::Dissolved(reason);
            }

            if metrics.current_leader == Some(monitor.member.id) {
                self.shared
                    .election
                    .set_last_leader_term(metrics.current_term);
                self.maintain_group(&monitor, &metrics).await;
            }

            let is_founded = self.shared.applied.read(|state| state.founded.is_some());

            // A commit would block this task, which must promote the learners first.
            if metrics.current_leader.is_some() && is_founded && !awaits_voters {
                self.reconcile(&mut monitor, &metrics).await;
            }

            self.compact_log(&mut monitor, &metrics).await;
        }
    }

    /// Slows the checks and stops Raft's heartbeat timer while this node leads alone, and speeds up the checks during bootstrap.
    fn adjust_timers(
        &self,
        monitor: &GroupMonitor,
        metrics: &RaftMetrics<Types>,
        siblings: &[Sibling],
        awaits_voters: bool,
        ticks: &mut Interval,
    ) {
        let leads_alone = siblings.is_empty()
            && metrics.current_leader == Some(monitor.member.id)
            && metrics.membership_config.nodes().count() == 1
            && self.shared.applied.read(|state| state.founded.is_some());
        monitor.member.raft.runtime_config().tick(!leads_alone);

        if leads_alone && monitor.compact_to.is_none() {
            ticks.reset_after(CHECK_INTERVAL_ALONE);
        } else if awaits_voters
            || (siblings.is_empty() && monitor.started.elapsed() < CHECK_INTERVAL)
        {
            // Poll faster during bootstrap, which delays commands and the startup of a single-node site.
            ticks.reset_after(CHECK_INTERVAL / 20);
        }
    }

    /// Requests the group status of all linked siblings concurrently.
    async fn survey(
        &self,
        monitor: &mut GroupMonitor,
        siblings: &[Sibling],
    ) -> BTreeMap<NodeKey, MemberStatus> {
        monitor.surveyed = Some(Instant::now());
        monitor.ids.clear();
        let pending: Vec<_> = siblings
            .iter()
            .filter(|sibling| sibling.is_linked)
            .map(|sibling| {
                let rpc = self.shared.rpc.clone();
                let key = sibling.key;
                tokio::spawn(
                    async move { (key, rpc.call(key, Request::Status, STATUS_TIMEOUT).await) },
                )
            })
            .collect();

        let mut statuses = BTreeMap::new();
        for response in pending {
            if let Ok((key, Some(Response::Status(status)))) = response.await {
                monitor.ids.insert(key, status.id);

                // Whichever node founds the next group must continue from the site's highest fencing token.
                self.shared
                    .ledger
                    .merge(&status.counters.excerpt(&Scope::Counters));
                statuses.insert(key, status);
            }
        }

        statuses
    }

    /// Joins the oldest group that a sibling reports, or bootstraps one if there is none and this node is eligible.
    async fn find_group(
        &self,
        monitor: &GroupMonitor,
        siblings: &[Sibling],
        statuses: &BTreeMap<NodeKey, MemberStatus>,
    ) {
        // A younger group dissolves when it meets an older one, so only the oldest is worth joining.
        let groups = statuses.values().filter_map(|status| status.group.as_ref());
        if let Some(oldest) = groups.min_by_key(|group| group.founded) {
            if let Some(leader) = oldest.leader {
                // The request is repeated on each check until the leader's log arrives, so the response can be ignored.
                let join = Request::Join {
                    id: monitor.member.id,
                };
                self.shared.rpc.call(leader, join, CHANGE_TIMEOUT).await;
            }
            return;
        }

        let may_found = if siblings.is_empty() {
            !self.shared.host.may_have_more_siblings() || monitor.started.elapsed() >= ALONE_AFTER
        } else {
            // A sibling that has not responded may be in a group, or have a newer ledger.
            let have_all_responded = statuses.len() == siblings.len();
            let is_settled = monitor.last_new_sibling.elapsed() >= SETTLED_AFTER;
            have_all_responded && is_settled && self.has_newest_ledger(statuses)
        };

        if may_found {
            // A single sibling would remain a learner.
            *self.shared.voters_deadline.lock() =
                (siblings.len() >= 2).then(|| Instant::now() + PROMOTION_TIMEOUT);
            let first = BTreeMap::from([(monitor.member.id, Node::new(self.shared.me))]);
            match monitor.member.raft.initialize(first).await {
                // The metrics lag, so this node may have bootstrapped or joined a group already.
                Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {}
                Err(error) => tracing::error!(%error, "failed to bootstrap the site's Raft group"),
            }
        }
    }

    /// Returns whether no sibling has a newer ledger than this node. Among equal ledgers, the smallest key wins.
    ///
    /// A new group serves clients before the siblings have merged their ledgers into it. A node that has lost its disk
    /// would therefore grant claims that are held, and replace sinks that exist.
    fn has_newest_ledger(&self, statuses: &BTreeMap<NodeKey, MemberStatus>) -> bool {
        let last_change = self.shared.ledger.read(SiteState::last_change);
        let own_rank = (last_change, Reverse(self.shared.me));

        statuses
            .iter()
            .all(|(key, status)| (status.last_change, Reverse(*key)) < own_rank)
    }

    /// Returns the reason to leave the group, if it has permanently lost its quorum or an older group exists.
    fn dissolution_reason(
        &self,
        monitor: &GroupMonitor,
        metrics: &RaftMetrics<Types>,
        statuses: &BTreeMap<NodeKey, MemberStatus>,
    ) -> Option<&'static str> {
        let members = metrics.membership_config.membership();

        // An unreachable voter still counts. It may return, and a partition must not give each side its own group.
        let remains = |id: &&u64| !self.is_gone(monitor, **id, members.get_node(id));
        let has_majority =
            |voters: &BTreeSet<u64>| voters.iter().filter(remains).count() * 2 > voters.len();

        // During a change of the voters, both the old and the new set need a majority.
        let can_reach_quorum = members.get_joint_config().iter().all(has_majority);

        // A node that joins passes through earlier memberships, whose voters may be long gone. Its leader has the present
        // one, and takes another ID if that group dissolves.
        let mut sibling_ids = monitor.ids.values();
        let has_leader = sibling_ids.any(|id| metrics.current_leader == Some(*id));
        let is_joining = has_leader && members.get_node(&monitor.member.id).is_none();
        if !can_reach_quorum && !is_joining {
            return Some("the group has permanently lost its quorum");
        }

        let ours = self.shared.applied.read(|state| state.founded)?;
        let mut others = statuses.values().filter_map(|status| status.group.as_ref());
        if others.any(|group| group.founded < ours) {
            return Some("an older group exists at this site");
        }

        None
    }

    /// Returns whether a member is permanently gone, because its key is revoked or its node now uses a different Raft
    /// ID.
    fn is_gone(&self, monitor: &GroupMonitor, id: u64, node: Option<&Node>) -> bool {
        let Some(key) = node.and_then(key_of) else {
            return true;
        };
        if key == self.shared.me {
            return id != monitor.member.id;
        }
        self.shared.host.is_revoked(&key) || monitor.ids.get(&key).is_some_and(|now| *now != id)
    }

    /// Performs the leader's duties: completes the bootstrap, gives votes to healthy members, and removes members that
    /// are gone.
    async fn maintain_group(&self, monitor: &GroupMonitor, metrics: &RaftMetrics<Types>) {
        let raft = &monitor.member.raft;
        if self.shared.applied.read(|state| state.founded.is_none()) {
            return self.complete_bootstrap(monitor).await;
        }

        let members = metrics.membership_config.membership();
        if let [_, wanted] = &members.get_joint_config()[..] {
            // The previous leader failed during joint consensus, and openraft does not complete the change by itself.
            return change_members(raft, ChangeMembers::ReplaceAllVoters(wanted.clone())).await;
        }

        let (gone, remaining): (Vec<_>, Vec<_>) = members
            .nodes()
            .partition(|(id, node)| self.is_gone(monitor, **id, Some(node)));
        let voters: BTreeSet<u64> = members.voter_ids().collect();
        let candidates: Vec<Candidate> = remaining
            .into_iter()
            .map(|(id, node)| monitor.candidate(*id, node, voters.contains(id), metrics))
            .collect();
        let wanted = select_voters(&candidates);

        // openraft removes only learners, so a member that is gone loses its vote first and is removed at a later
        // check.
        let changes = if wanted != voters {
            ChangeMembers::ReplaceAllVoters(wanted)
        } else if !gone.is_empty() {
            ChangeMembers::RemoveNodes(gone.into_iter().map(|(id, _)| *id).collect())
        } else {
            return;
        };
        change_members(raft, changes).await;
    }

    /// Commits this node's ledger to a new group, then marks the group as founded.
    async fn complete_bootstrap(&self, monitor: &GroupMonitor) {
        // No sibling has reported a loss. Recording that keeps the later loss of one disk from counting as the site's.
        let ledger = &self.shared.ledger;
        if ledger.read(|state| state.complete_since.is_none()) {
            ledger.merge(&SiteState::complete());
        }

        // `Found` goes last, so that no client is served before this node's ledger is committed.
        let found = Command::Found {
            at: self.shared.host.now(),
            by: monitor.member.id,
        };
        for command in self.differences().into_iter().chain([found]) {
            let result = timeout(CHANGE_TIMEOUT, monitor.member.raft.client_write(command)).await;
            if !matches!(result, Ok(Ok(_))) {
                break;
            }
        }
    }

    /// Returns the commands that bring the group's state up to date with this node's ledger.
    fn differences(&self) -> Vec<Command> {
        let applied = self.shared.applied.read(SiteState::clone);
        let now = self.shared.host.now();
        let missing = self
            .shared
            .ledger
            .read(|ledger| ledger.missing_from(&applied, now));
        missing
            .into_iter()
            .map(|fragment| Command::Merge(Box::new(fragment)))
            .collect()
    }

    /// Proposes the items in which the ledger is ahead of the group. After a failure, the next check continues.
    async fn reconcile(&self, monitor: &mut GroupMonitor, metrics: &RaftMetrics<Types>) {
        // The count is read first, so that a change during the commits below causes another pass.
        let count = Some(self.shared.ledger.change_count());

        // Entries that are about to be applied would only look like differences.
        let is_applying =
            metrics.last_applied.map(|applied| applied.index) < metrics.last_log_index;
        if monitor.reconciled == count || (is_applying && monitor.reconciled.is_none()) {
            return;
        }

        for command in self.differences() {
            if Site::commit(&self.shared, &command).await.is_err() {
                return;
            }
        }

        monitor.reconciled = count;
    }

    /// Replaces the Raft log with a snapshot if it contains an obsolete secret or an erased name.
    async fn compact_log(&self, monitor: &mut GroupMonitor, metrics: &RaftMetrics<Types>) {
        let requested = self.shared.applied.compact_to.lock().take();
        monitor.compact_to = monitor.compact_to.max(requested);

        let Some(index) = monitor.compact_to else {
            return;
        };

        // Only entries that a snapshot covers can be purged, so this takes one step per check: snapshot, then purge.
        // A trigger fails only if Raft has stopped, which the next check notices.
        let trigger = monitor.member.raft.trigger();
        if metrics.purged.is_some_and(|purged| purged.index >= index) {
            monitor.compact_to = None;
        } else if metrics
            .snapshot
            .is_some_and(|snapshot| snapshot.index >= index)
        {
            let _ = trigger.purge_log(index).await;
        } else if metrics
            .last_applied
            .is_some_and(|applied| applied.index >= index)
        {
            let _ = trigger.snapshot().await;
        }
    }
}

/// Applies a membership change. A failure or timeout is retried on the next check.
async fn change_members(raft: &Raft<Types, StateMachine>, changes: ChangeMembers<u64, Node>) {
    // A node that loses its vote still needs the log.
    let retain_as_learners = true;
    let change = raft.change_membership(changes, retain_as_learners);
    if let Ok(Err(error)) = timeout(CHANGE_TIMEOUT, change).await {
        tracing::warn!(%error, "failed to change the membership of the site's Raft group; retrying");
    }
}

impl GroupMonitor {
    /// Describes the member `id` for the selection of voters.
    fn candidate(
        &self,
        id: u64,
        node: &Node,
        is_voter: bool,
        metrics: &RaftMetrics<Types>,
    ) -> Candidate {
        let last = metrics.last_log_index.unwrap_or(0);
        let matched = metrics
            .replication
            .as_ref()
            .and_then(|all| all.get(&id).copied().flatten());
        let keeps_up = matched.is_some_and(|matched| matched.index + BEHIND_MAX >= last);

        let is_leader = id == self.member.id;
        let is_healthy = match key_of(node).and_then(|key| self.links.get(&key)) {
            _ if is_leader => true,
            // A restart or a reconnect must not cause a membership change.
            Some(link) if is_voter => link.is_linked || link.since.elapsed() < VOTER_TIMEOUT,
            // A new voter that has to catch up first could delay commits.
            Some(link) => link.is_linked && keeps_up,
            None => false,
        };

        Candidate {
            id,
            is_leader,
            is_voter,
            is_healthy,
        }
    }

    /// Returns whether the surveyed IDs match the membership. A stale survey would make a member that has just rejoined
    /// appear to be gone.
    fn is_survey_current(&self, metrics: &RaftMetrics<Types>) -> bool {
        let surveyed = |node| key_of(node).and_then(|key| self.ids.get(&key));
        metrics
            .membership_config
            .nodes()
            .all(|(id, node)| surveyed(node).is_none_or(|known| known == id))
    }

    fn update_links(&mut self, siblings: &[Sibling]) {
        let now = Instant::now();
        self.links
            .retain(|key, _| siblings.iter().any(|sibling| sibling.key == *key));

        for sibling in siblings {
            let current = LinkState {
                is_linked: sibling.is_linked,
                since: now,
            };
            let known = self.links.entry(sibling.key).or_insert_with(|| {
                self.last_new_sibling = now;
                current
            });
            if known.is_linked != current.is_linked {
                *known = current;
            }
        }
    }
}
