//! The [`Site`] handle, and the [`Host`] interface that the node implements for it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft::EntryPayload;
use openraft::Raft;
use openraft::async_runtime::WatchReceiver as _;
use parking_lot::Mutex;
use thiserror::Error;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use vatra_protocol::quarantine::QuarantineRules;
use vatra_protocol::{Incarnation, NodeKey, WallMs};

use crate::confirmations::{self, Confirmation};
use crate::election::{self, Deliverer, Election, Run, Standby};
use crate::format::{self, FormatError};
use crate::ledger::{Ledger, SavedLedger};
use crate::log_store::{PersistentState, Row, RowChange};
use crate::messages::{Group, MemberStatus, Node, Packet, Request, Response, Types};
use crate::network::RpcClient;
use crate::policy;
use crate::shares::Unconfirmed;
use crate::sink_tests::{SINK_TEST_TIMEOUT, SinkTest, SinkTestError, SinkTests};
use crate::snapshot_transfer::{IncomingSnapshot, Received};
use crate::state::{
    Command, Outcome, QuarantineRule, QuarantinedOrigin, Revocations, Scope, SiteState,
    StreamPosition, Subscription, Version,
};
use crate::state_machine::{AppliedState, StateMachine};
use crate::supervisor::Supervisor;

/// Timeout for committing a command. A leader election takes about half of it.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for one attempt to forward a command to the leader, which may have just failed.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(600);
/// Maximum time to wait for the ledger to be saved after a command has been committed.
const SAVE_TIMEOUT: Duration = Duration::from_secs(1);
/// Delay between attempts to commit a command.
const RETRY: Duration = Duration::from_millis(20);
/// Maximum number of requests from one sibling that are handled concurrently. Further ones are dropped, and their
/// senders retry.
const REQUESTS_MAX: usize = 64;

/// Maximum time to wait for a sibling to say whether it has a sealing key.
const SEALING_KEY_TIMEOUT: Duration = Duration::from_secs(3);

/// Time for which an unreadable message is reported. It outlasts the interval at which the policy is repeated.
const UNREADABLE_REPORT_TIME: Duration = Duration::from_secs(30);

/// Another node of the same site.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sibling {
    /// The node's key.
    pub key: NodeKey,
    /// Whether there is a live link to the node.
    pub is_linked: bool,
}

/// The network, storage and clock that a node provides to its [`Site`].
pub trait Host: Send + Sync + 'static {
    /// Returns the other known and admitted nodes of the site.
    fn siblings(&self) -> Vec<Sibling>;

    /// Returns the linked relay-only nodes of the site. They are not siblings, and only receive its [policy](SiteState::policy).
    fn linked_relays(&self) -> Vec<NodeKey> {
        Vec::new()
    }

    /// Returns whether the site may have nodes that are not known yet.
    fn may_have_more_siblings(&self) -> bool;

    /// Returns whether the key of `node` is permanently revoked.
    fn is_revoked(&self, node: &NodeKey) -> bool;

    /// Returns whether `node` is a later key of the node that had the key `earlier`.
    fn is_later_key(&self, _node: NodeKey, _earlier: NodeKey) -> bool {
        false
    }

    /// Returns the name of `node` for log messages. The default is its abbreviated key.
    fn display_name(&self, node: &NodeKey) -> String {
        node.short()
    }

    /// Sends `bytes` to a sibling, which must pass them to [`Site::receive`]. Returns `false` if there is no link.
    fn send(&self, node: NodeKey, bytes: Vec<u8>) -> bool;

    /// Returns all stored rows.
    ///
    /// # Errors
    ///
    /// Returns a description of the failure if the rows cannot be read.
    fn rows(&self) -> Result<Vec<Row>, String>;

    /// Writes `rows` atomically, after those of all earlier calls. Sends `Ok` on `done` once they are durable, or a
    /// description of the failure.
    fn write(&self, rows: Vec<RowChange>, done: oneshot::Sender<Result<(), String>>);

    /// Durably replaces the node's ledger with `bytes`. May block. The ledger must be kept outside the store, so that
    /// restoring the store does not roll it back.
    ///
    /// # Errors
    ///
    /// Returns a description of the failure.
    fn save_ledger(&self, bytes: &[u8]) -> Result<(), String>;

    /// Returns the node's wall-clock time.
    fn now(&self) -> WallMs;
}

/// What a node finds on its disk at startup, as far as it affects the site's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreHistory {
    /// The store's current incarnation. If it has changed, the node rejoins its group as a new member.
    pub incarnation: Incarnation,
    /// Whether that incarnation began with the restore of a backup.
    pub is_restored: bool,
    /// The earlier incarnations that the store continues without a loss, because it has only been rebuilt since.
    pub rebuilt_from: Vec<Incarnation>,
    /// The quarantine rules that the store applies.
    pub quarantine: QuarantineRules,
    /// The ledger.
    pub ledger: SavedLedger,
}

/// The error returned when a command is not committed in time, because no majority of the site's voters is reachable.
/// The command may still be committed later.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error(
    "no quorum: a majority of this site's nodes is not available; the operation may still take effect later"
)]
pub struct NoMajority;

/// The status of the site's Raft group, as seen by this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupStatus {
    /// The members of the group, each with whether it is a voter.
    pub members: Vec<(NodeKey, bool)>,
    /// The current leader, if one is known and this node has a quorum.
    pub leader: Option<NodeKey>,
    /// Whether this node and the nodes linked to it form a majority of the voters.
    pub has_quorum: bool,
}

/// What this node cannot read, each with the reason.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Unreadable {
    /// The saved ledger. The node does not replace it, so its own changes are not durable outside the Raft log.
    pub ledger: Option<String>,
    /// The Raft state in the store. The node leaves it unchanged, and stays out of the group.
    pub rows: Option<FormatError>,
    /// The siblings that have recently sent such a message. The node has neither applied nor acknowledged it.
    pub messages: BTreeMap<NodeKey, FormatError>,
}

/// This node's Raft ID and instance. The node may not have joined a group yet.
#[derive(Clone)]
pub(crate) struct Member {
    pub(crate) id: u64,
    pub(crate) raft: Raft<Types, StateMachine>,
}

/// Returns the node key in a Raft node's address.
pub(crate) fn key_of(node: &Node) -> Option<NodeKey> {
    node.addr.parse().ok()
}

impl Member {
    /// Returns the Raft ID and key of the leader, if one is known.
    pub(crate) fn leader(&self) -> Option<(u64, NodeKey)> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let leader = metrics.current_leader?;
        Some((
            leader,
            key_of(metrics.membership_config.membership().get_node(&leader)?)?,
        ))
    }

    fn is_leader(&self) -> bool {
        self.leader().is_some_and(|(leader, _)| leader == self.id)
    }
}

/// The state shared by the `Site` handle, the supervisor and the request handlers.
pub(crate) struct Shared {
    pub(crate) host: Arc<dyn Host>,
    pub(crate) me: NodeKey,
    pub(crate) rpc: Arc<RpcClient>,
    pub(crate) applied: Arc<AppliedState>,
    pub(crate) ledger: Arc<Ledger>,
    pub(crate) election: Election,
    /// The deadline for siblings to become voters of a group that this node has bootstrapped.
    pub(crate) voters_deadline: Mutex<Option<Instant>>,
    member: Mutex<Option<Member>>,
    incoming_snapshot: Mutex<IncomingSnapshot>,
    /// The latest [`Packet::AlarmSenders`] of each sibling, until the node takes it.
    alarm_senders: Mutex<BTreeMap<NodeKey, Vec<u8>>>,
    /// The IDs of the sealing keys whose secrets this node has.
    sealing_keys: Mutex<Vec<[u8; 32]>>,
    /// The hash of each of the node's tokens by name, once the node has loaded them.
    pub(crate) tokens: Mutex<Option<BTreeMap<String, String>>>,
    /// Each sibling has its own slots, so that its requests cannot crowd out those of the others.
    request_slots: Mutex<BTreeMap<NodeKey, Arc<Semaphore>>>,
    sink_tests: SinkTests,
    pub(crate) unreadable_rows: Mutex<Option<FormatError>>,
    /// The latest unreadable message of each sibling, with the time of its arrival.
    unreadable_messages: Mutex<BTreeMap<NodeKey, (FormatError, Instant)>>,
}

impl Shared {
    /// Records for [`Site::unreadable`] if something that `from` has sent could not be `decoded`.
    fn note_unreadable<T>(
        &self,
        from: NodeKey,
        decoded: Result<T, FormatError>,
    ) -> Result<T, FormatError> {
        if let Err(error) = &decoded {
            let noted = (error.clone(), Instant::now());
            self.unreadable_messages.lock().insert(from, noted);
        }

        decoded
    }

    /// See [`SiteState::screen_rules`].
    fn screen_rules(&self, from: NodeKey, received: &mut SiteState) -> bool {
        let is_sender = |key| key == from || self.host.is_later_key(from, key);
        self.ledger
            .read(|known| known.screen_rules(is_sender, received))
    }

    /// Decodes a message, without the quarantine rules that its sender may not set. Returns `None` if it only proposes those.
    fn decode_packet(&self, from: NodeKey, bytes: &[u8]) -> Result<Option<Packet>, FormatError> {
        let mut packet = self.note_unreadable(from, format::decode(bytes, "a site message"))?;
        match &mut packet {
            Packet::Policy(state)
            | Packet::Response {
                response: Response::Done(_, state),
                ..
            } => {
                self.screen_rules(from, state);
            }
            Packet::Request {
                request: Request::Propose(Command::Merge(state)),
                ..
            } => {
                let is_refused = self.screen_rules(from, state);
                if is_refused {
                    return Ok(None);
                }
            }
            // Refusing the entries would cost the site its quorum. The logs then differ, which is harmless here: no outcome
            // depends on a rule, and rules also spread without the log.
            Packet::Request {
                request: Request::Append { request, .. },
                ..
            } => {
                for entry in &mut request.entries {
                    if let EntryPayload::Normal(Command::Merge(state)) = &mut entry.payload {
                        self.screen_rules(from, state);
                    }
                }
            }
            _ => {}
        }
        Ok(Some(packet))
    }

    pub(crate) fn member(&self) -> Option<Member> {
        self.member.lock().clone()
    }

    pub(crate) fn set_member(&self, member: Option<Member>) {
        *self.member.lock() = member;
    }

    /// Returns the members of the group, each with whether it is a voter.
    pub(crate) fn members(&self) -> Vec<(NodeKey, bool)> {
        let Some(member) = self.member() else {
            return Vec::new();
        };

        let metrics = member.raft.metrics();
        let metrics = metrics.borrow_watched();
        let members = metrics.membership_config.membership();
        let voters: Vec<u64> = members.voter_ids().collect();
        members
            .nodes()
            .filter_map(|(id, node)| Some((key_of(node)?, voters.contains(id))))
            .collect()
    }

    /// Returns this node's Raft ID and group, for a sibling's survey.
    pub(crate) fn member_status(&self, member: &Member) -> MemberStatus {
        let leader = member.leader().map(|(_, key)| key);
        let founded = self.applied.read(|state| state.founded);
        let counters = self.ledger.read(|state| state.excerpt(&Scope::Counters));
        MemberStatus {
            id: member.id,
            group: founded.map(|founded| Group { founded, leader }),
            last_change: self.ledger.read(SiteState::last_change),
            counters: Box::new(counters),
        }
    }

    /// Returns whether this node has just bootstrapped its group and is still waiting for siblings to become voters.
    ///
    /// Commands are delayed meanwhile, because the group would not survive the loss of this node.
    pub(crate) fn awaits_voters(&self, member: &Member) -> bool {
        if self
            .voters_deadline
            .lock()
            .is_none_or(|deadline| deadline <= Instant::now())
        {
            return false;
        }

        let metrics = member.raft.metrics();
        let metrics = metrics.borrow_watched();

        // During joint consensus, the first configuration is the old one, which still needs its own majority.
        metrics
            .membership_config
            .membership()
            .get_joint_config()
            .first()
            .is_none_or(|voters| voters.len() == 1)
    }

    /// Commits `command` if this node is the leader of a fully bootstrapped group.
    async fn commit_as_leader(&self, member: &Member, command: Command) -> Option<Outcome> {
        // Until `Found` is committed, the group may lack claims and subscriptions from its founder's ledger.
        let is_founded = self.applied.read(|state| state.founded.is_some());
        if !is_founded || self.awaits_voters(member) || !member.is_leader() {
            return None;
        }

        match timeout(COMMIT_TIMEOUT, member.raft.client_write(command)).await {
            Ok(Ok(response)) => Some(response.data),
            Ok(Err(_)) | Err(_) => None,
        }
    }

    async fn try_write(&self, command: &Command) -> Option<Outcome> {
        let member = self.member()?;
        let (leader, node) = member.leader()?;
        if leader == member.id {
            return self.commit_as_leader(&member, command.clone()).await;
        }

        match self
            .rpc
            .call(node, Request::Propose(command.clone()), ATTEMPT_TIMEOUT)
            .await?
        {
            Response::Done(outcome, affected) => {
                // The caller must be able to read its own write before this node has applied the log entry.
                self.ledger.merge(&affected);
                Some(outcome)
            }
            _ => None,
        }
    }

    fn request_slots(&self, sibling: NodeKey) -> Arc<Semaphore> {
        let mut slots = self.request_slots.lock();
        let new = || Arc::new(Semaphore::new(REQUESTS_MAX));
        slots.entry(sibling).or_insert_with(new).clone()
    }

    async fn handle_request(&self, from: NodeKey, incoming: Request) -> Option<Response> {
        // A revocation concerns only the ledger, so it must also work while this node has no Raft instance.
        if let Request::Revoke(revoked) = incoming {
            return confirmations::save(self, from, &revoked).await;
        }
        if let Request::HasToken(name) = incoming {
            return confirmations::find_token(self, &name);
        }

        // So must offers, because Raft stops while the disk fails.
        if let Request::Offers(names) = incoming {
            return Some(Response::Offers(self.election.offers(self, names)));
        }

        if let Request::HasSealingKey(id) = incoming {
            let has_key = self.sealing_keys.lock().contains(&id);
            return Some(Response::HasSealingKey(has_key));
        }

        if let Request::TestSink { name, proof } = incoming {
            return match self.sink_tests.run(&name, proof).await {
                Ok(result) => Some(Response::Tested(Some(result))),
                Err(SinkTestError::Declined) => Some(Response::Tested(None)),
                Err(SinkTestError::NoResponse) => None,
            };
        }

        let member = self.member()?;
        let raft = &member.raft;
        Some(match incoming {
            Request::Status => Response::Status(self.member_status(&member)),
            Request::Join { id } => {
                // Raft refuses this while another membership change is in progress, as when two siblings join together.
                // Respond anyway, so that the sender repeats its request at its next check instead of after a timeout.
                if member.is_leader() {
                    let waits_for_catch_up = false;
                    let added = raft.add_learner(id, Node::new(from), waits_for_catch_up);
                    let _ = timeout(COMMIT_TIMEOUT, added).await;
                }

                Response::Join
            }
            Request::Propose(command) => {
                // The proposer of a merge has the merged state already.
                let scope = match command.scope() {
                    Scope::All => Scope::Counters,
                    scope => scope,
                };
                let outcome = self.commit_as_leader(&member, command).await?;
                let excerpt = self.applied.read(|state| state.excerpt(&scope));
                Response::Done(outcome, Box::new(excerpt))
            }
            // Raft messages for an earlier ID of this node are ignored, because that member's votes and log are gone.
            Request::Append { to, request } if to == member.id => {
                let result = raft.append_entries(request).await.ok()?;
                Response::Append(result.map_err(Into::into))
            }
            Request::Vote { to, request } if to == member.id => {
                Response::Vote(raft.vote(request).await.ok()?)
            }
            Request::PreVote { to, request } if to == member.id => {
                Response::Vote(raft.pre_vote(request).await.ok()?)
            }
            Request::Install { to, chunk } if to == member.id => {
                let received = self.incoming_snapshot.lock().receive(chunk);
                match received {
                    Received::Partial => Response::Chunk,
                    Received::Complete(vote, mut snapshot) => {
                        // Raft would discard its log for the snapshot, and stop when it then fails to install it.
                        let state = format::decode(&snapshot.snapshot, "a Raft snapshot");
                        let mut state = self.note_unreadable(from, state).ok()?;
                        if self.screen_rules(from, &mut state) {
                            snapshot.snapshot = format::encode(&state);
                        }

                        Response::Install(raft.install_full_snapshot(vote, snapshot).await.ok()?)
                    }
                    Received::Rejected => return None,
                }
            }
            Request::Append { .. }
            | Request::Vote { .. }
            | Request::PreVote { .. }
            | Request::Install { .. }
            | Request::Offers(_)
            | Request::HasSealingKey(_)
            | Request::TestSink { .. }
            | Request::HasToken(_)
            | Request::Revoke(_) => return None,
        })
    }
}

/// A node's handle to its site's Raft group. A background task bootstraps or joins the group automatically.
pub struct Site {
    shared: Arc<Shared>,
    tasks: Mutex<JoinSet<()>>,
}

impl Site {
    /// Resumes from the rows that `host` has stored and from the saved ledger, and starts the background tasks.
    ///
    /// # Panics
    ///
    /// Panics if called outside a tokio runtime.
    #[must_use]
    pub fn start(host: Arc<dyn Host>, me: NodeKey, history: StoreHistory) -> Site {
        let StoreHistory {
            incarnation,
            is_restored,
            rebuilt_from,
            quarantine,
            ledger: saved,
        } = history;

        // The supervisor reads the rows again, and changes none of them until that succeeds.
        let mut is_current = false;
        let mut stored_state = SiteState::default();
        let mut unreadable_rows = None;
        if let Ok(rows) = host.rows() {
            match PersistentState::read(rows).and_then(|it| Ok((it.identity, it.state()?))) {
                Ok((identity, state)) => {
                    is_current = identity.is_some_and(|it| {
                        it.incarnation == incarnation || rebuilt_from.contains(&it.incarnation)
                    });
                    stored_state = state;
                }
                Err(error) => unreadable_rows = Some(error),
            }
        }

        let ledger = Arc::new(Ledger::open(saved, stored_state, is_current, host.now()));

        // Only a release may end a quarantine, not the loss of its rule. The rule of a release is newer, and wins.
        let mut applied_rules = SiteState::default();
        applied_rules.quarantine = quarantine;
        ledger.merge(&applied_rules);

        let shared = Arc::new(Shared {
            rpc: Arc::new(RpcClient::new(host.clone())),
            host: host.clone(),
            me,
            applied: Arc::new(AppliedState::new(ledger.clone())),
            ledger: ledger.clone(),
            election: Election::default(),
            voters_deadline: Mutex::default(),
            member: Mutex::default(),
            incoming_snapshot: Mutex::default(),
            alarm_senders: Mutex::default(),
            sealing_keys: Mutex::default(),
            tokens: Mutex::default(),
            request_slots: Mutex::default(),
            sink_tests: SinkTests::default(),
            unreadable_rows: Mutex::new(unreadable_rows),
            unreadable_messages: Mutex::default(),
        });

        let mut tasks = JoinSet::new();
        tasks.spawn(ledger.clone().publish_acknowledgements());
        tasks.spawn(ledger.keep_saved(host));
        tasks.spawn(policy::push(shared.clone()));
        tasks.spawn(confirmations::collect(shared.clone()));
        tasks.spawn(Supervisor::new(shared.clone(), incarnation).run());

        // `is_restored` holds for the whole incarnation, but the stored identity is outdated only at its first start.
        let is_just_restored = is_restored && !is_current;
        tasks.spawn(election::poll_siblings(shared.clone(), is_just_restored));

        Site {
            shared,
            tasks: Mutex::new(tasks),
        }
    }

    /// Handles a message from a sibling. Must be called within a tokio runtime.
    ///
    /// # Errors
    ///
    /// Returns an error if `bytes` is not a valid message of this version.
    pub fn receive(&self, from: NodeKey, bytes: &[u8]) -> Result<(), FormatError> {
        let Some(packet) = self.shared.decode_packet(from, bytes)? else {
            return Ok(());
        };

        match packet {
            Packet::Response { number, response } => {
                self.shared.rpc.handle_response(from, number, response)
            }
            Packet::Policy(policy) => {
                self.shared.ledger.merge(&policy);
            }
            Packet::Revocations(revoked) => confirmations::receive(&self.shared, from, &revoked),
            Packet::AlarmSenders(senders) => {
                self.shared.alarm_senders.lock().insert(from, senders);
            }
            Packet::Request { number, request } => {
                let Ok(permit) = self.shared.request_slots(from).try_acquire_owned() else {
                    return Ok(());
                };

                let shared = self.shared.clone();
                tokio::spawn(async move {
                    if let Some(response) = shared.handle_request(from, request).await {
                        // If the link is gone, the requester times out and retries.
                        let _ = shared
                            .host
                            .send(from, format::encode(&Packet::Response { number, response }));
                    }
                    drop(permit);
                });
            }
        }

        Ok(())
    }

    /// Handles a message that a reading node has sent to this node, which is one of its site's relays.
    ///
    /// # Errors
    ///
    /// Returns an error if `bytes` is not a valid policy of this version.
    pub fn receive_policy(&self, from: NodeKey, bytes: &[u8]) -> Result<(), FormatError> {
        let Some(packet) = self.shared.decode_packet(from, bytes)? else {
            return Ok(());
        };

        match packet {
            Packet::Policy(state) => {
                // A relay must not store claims or sinks, whatever the sender has included.
                self.shared.ledger.merge(&state.policy());
            }
            Packet::Revocations(revoked) => confirmations::receive(&self.shared, from, &revoked),
            Packet::Request { .. } | Packet::Response { .. } | Packet::AlarmSenders(_) => {}
        }

        Ok(())
    }

    /// Commits `command` through the leader, retrying as needed, and returns its outcome.
    ///
    /// # Errors
    ///
    /// Returns [`NoMajority`] if the command is not committed within two seconds.
    pub async fn write(&self, command: Command) -> Result<Outcome, NoMajority> {
        let outcome = Site::commit(&self.shared, &command).await?;
        if matches!(
            command,
            Command::Put { .. } | Command::Remove { .. } | Command::Release { .. }
        ) {
            // A restore must not undo a change that has been acknowledged. After a timeout, the save continues.
            let _ = timeout(SAVE_TIMEOUT, self.shared.ledger.flushed()).await;
        }
        Ok(outcome)
    }

    pub(crate) async fn commit(shared: &Shared, command: &Command) -> Result<Outcome, NoMajority> {
        // An attempt that timed out may have been committed. Retrying is safe because every command can be repeated.
        let committed = async {
            loop {
                if let Some(outcome) = shared.try_write(command).await {
                    return outcome;
                }
                sleep(RETRY).await;
            }
        };
        timeout(COMMIT_TIMEOUT, committed)
            .await
            .map_err(|_| NoMajority)
    }

    /// Reads the newest state that this node has seen, which may lag behind the leader's. Needs no quorum.
    pub fn read<T>(&self, read: impl FnOnce(&SiteState) -> T) -> T {
        self.shared.ledger.read(read)
    }

    /// Returns the identity of the Raft group that this node belongs to, once that group is fully bootstrapped.
    #[must_use]
    pub fn group(&self) -> Option<(WallMs, u64)> {
        self.shared.applied.read(|state| state.founded)
    }

    /// Applies an automatic change to a subscription. `revised` must have a [revised](Version::revised) version.
    ///
    /// Needs no quorum: the change takes effect on this node at once, and is proposed to the group in the background.
    pub fn revise(&self, name: String, revised: Subscription) {
        let mut fragment = SiteState::default();
        fragment.subscriptions.insert(name, revised);
        self.shared.ledger.merge(&fragment);
    }

    /// Records the progress of a subscription. Returns `false` if it has left `generation`.
    ///
    /// Needs no quorum: the progress takes effect on this node at once, and is saved and proposed to the group in the
    /// background. A crash before then only repeats events.
    pub fn acknowledge(
        &self,
        name: &str,
        generation: u64,
        place: StreamPosition,
        report: String,
    ) -> bool {
        self.shared.ledger.acknowledge(Command::Acknowledge {
            name: name.to_owned(),
            generation,
            place,
            report,
        })
    }

    /// Like [`Site::acknowledge`], but waits until the ledger is saved.
    pub async fn advance(
        &self,
        name: &str,
        generation: u64,
        place: StreamPosition,
        report: String,
    ) {
        if self.acknowledge(name, generation, place, report) {
            self.shared.ledger.mark_changed();
            let _ = timeout(SAVE_TIMEOUT, self.shared.ledger.flushed()).await;
        }
    }

    /// Sends the progress of a subscription to the linked siblings now, ahead of the group's log. Delivery is not confirmed.
    pub fn share_progress(&self, name: &str) {
        let excerpt = self.read(|state| state.excerpt(&Scope::Subscription(name.to_owned())));
        self.send_to_siblings(&Packet::Policy(Box::new(excerpt)));
    }

    /// Stores a subscription without a quorum. Returns `false` if it has left the generation `based_on`, or at a limit.
    pub fn put_locally(&self, name: &str, based_on: u64, new: Box<Subscription>) -> bool {
        let mut state = self.read(SiteState::clone);
        let put = Command::Put {
            name: name.to_owned(),
            based_on,
            new,
        };
        let scope = put.scope();
        if state.apply(put) != Outcome::Done {
            return false;
        }

        // The command ran on a copy, so a newer version may have reached the ledger in the meantime.
        let changes = self.shared.ledger.merge(&state.excerpt(&scope));
        changes.definitions
    }

    /// Returns whether another reading node of the site is known.
    #[must_use]
    pub fn has_siblings(&self) -> bool {
        // After a restart, the group remembers siblings that the host does not know yet.
        !self.shared.host.siblings().is_empty() || self.status().members.len() > 1
    }

    /// Returns whether the site has other reading nodes, and this one is not in a majority.
    #[must_use]
    pub fn is_cut_off(&self) -> bool {
        self.has_siblings() && !self.status().has_quorum
    }

    /// Replaces the quarantine rule of `origin`, assigning its generation. Returns whether the rule is durable.
    ///
    /// Needs no quorum: the rule takes effect on this node at once, and is proposed to the group in the background.
    pub async fn set_quarantine_rule(
        &self,
        origin: QuarantinedOrigin,
        rule: QuarantineRule,
    ) -> bool {
        let known = self.read(|state| {
            state
                .quarantine
                .get(&origin)
                .map_or(0, |rule| rule.generation)
        });
        let generation = Version::after(known, self.shared.host.now()).generation;
        let mut fragment = SiteState::default();
        fragment
            .quarantine
            .insert(origin, QuarantineRule { generation, ..rule });
        self.shared.ledger.merge(&fragment);
        timeout(SAVE_TIMEOUT, self.shared.ledger.flushed())
            .await
            .unwrap_or(false)
    }

    /// Revokes the token or person `name` for the site. Returns whether `revoked` is durable on this node.
    ///
    /// Needs no quorum, like [`Site::set_quarantine_rule`].
    pub async fn revoke(&self, name: &str, revoked: &Revocations) -> bool {
        confirmations::revoke(&self.shared, revoked, Some(name)).await
    }

    /// Revokes for the site what was `recorded` while this node was stopped, unless it is revoked already.
    pub async fn revoke_recorded(&self, recorded: &Revocations) {
        // A backup also has the revocations of other nodes, which must not fill this node's share.
        let new = recorded.missing_from(&self.revocations());
        if !new.is_empty() {
            confirmations::revoke(&self.shared, &Revocations::union(&new), None).await;
        }
    }

    /// Sends this node's revocations to each sibling, and asks whether it accepts a token called `name`.
    ///
    /// A sibling that does not answer is asked again in the background, and is [unconfirmed](Site::unconfirmed) until then.
    pub async fn confirm_revocation(&self, name: &str) -> BTreeMap<NodeKey, Confirmation> {
        confirmations::confirm_name(&self.shared, name).await
    }

    /// Returns the siblings that may accept a credential that this node has revoked.
    #[must_use]
    pub fn unconfirmed(&self) -> Vec<Unconfirmed> {
        self.shared.ledger.shares().unconfirmed()
    }

    /// Returns all revocations that this node knows.
    #[must_use]
    pub fn revocations(&self) -> Revocations {
        self.shared.ledger.all_revocations()
    }

    /// Returns whether the token with the hexadecimal hash `sha256` is revoked.
    #[must_use]
    pub fn is_token_revoked(&self, sha256: &str) -> bool {
        self.shared.ledger.is_token_revoked(sha256)
    }

    /// Returns the number of people in this node's own share of the revocations.
    #[must_use]
    pub fn own_revoked_people(&self) -> usize {
        self.shared.ledger.shares().own.people.len()
    }

    /// Sets the hexadecimal hash of each of this node's tokens by name, for the siblings that revoke a name.
    pub fn set_tokens(&self, tokens: BTreeMap<String, String>) {
        *self.shared.tokens.lock() = Some(tokens);
    }

    /// Sets the IDs of the sealing keys that this node has, about which its siblings may ask.
    pub fn set_sealing_keys(&self, ids: Vec<[u8; 32]>) {
        *self.shared.sealing_keys.lock() = ids;
    }

    /// Returns for each sibling whether it has the sealing key `id`, or `None` if it has not responded in time.
    pub async fn find_sealing_key(&self, id: [u8; 32]) -> BTreeMap<NodeKey, Option<bool>> {
        let mut calls = JoinSet::new();
        for key in confirmations::all_siblings(&self.shared) {
            let rpc = self.shared.rpc.clone();
            let request = Request::HasSealingKey(id);
            calls.spawn(async move {
                match rpc
                    .call_with_retries(key, request, SEALING_KEY_TIMEOUT)
                    .await
                {
                    Some(Response::HasSealingKey(has_key)) => (key, Some(has_key)),
                    _ => (key, None),
                }
            });
        }

        BTreeMap::from_iter(calls.join_all().await)
    }

    /// Sends what this node knows about the tokens that deliver alarms to the linked siblings. Delivery is not confirmed,
    /// so the caller must repeat it.
    pub fn send_alarm_senders(&self, senders: &[u8]) {
        self.send_to_siblings(&Packet::AlarmSenders(senders.to_vec()));
    }

    fn send_to_siblings(&self, packet: &Packet) {
        let host = &self.shared.host;
        let packet = format::encode(packet);
        for sibling in host.siblings().iter().filter(|it| it.is_linked) {
            host.send(sibling.key, packet.clone());
        }
    }

    /// Returns the latest bytes that each sibling has passed to [`Site::send_alarm_senders`] since the last call.
    #[must_use]
    pub fn take_alarm_senders(&self) -> Vec<Vec<u8>> {
        let received = std::mem::take(&mut *self.shared.alarm_senders.lock());
        received.into_values().collect()
    }

    /// Returns a receiver that is notified when a token or a person is revoked.
    #[must_use]
    pub fn revocation_changes(&self) -> watch::Receiver<()> {
        self.shared.ledger.revocations.subscribe()
    }

    /// Returns a receiver that is notified when an origin is quarantined or released.
    #[must_use]
    pub fn quarantine_changes(&self) -> watch::Receiver<()> {
        self.shared.ledger.quarantine.subscribe()
    }

    /// Returns a counter that increases whenever the claims have changed.
    #[must_use]
    pub fn claim_changes(&self) -> watch::Receiver<u64> {
        self.shared.ledger.claims.subscribe()
    }

    /// Returns the members, leader and quorum status of the group.
    #[must_use]
    pub fn status(&self) -> GroupStatus {
        let Some(member) = self.shared.member() else {
            return GroupStatus::default();
        };

        let members = self.shared.members();
        let siblings = self.shared.host.siblings();
        let is_linked = |key: NodeKey| {
            key == self.shared.me
                || siblings.contains(&Sibling {
                    key,
                    is_linked: true,
                })
        };

        let voters = members.iter().filter(|(_, is_voter)| *is_voter);
        let linked_voters = voters.clone().filter(|(key, _)| is_linked(*key)).count();
        let has_quorum = linked_voters * 2 > voters.count();

        // Raft may still name the last leader on a node that has been cut off from it.
        let leader = member.leader().map(|(_, key)| key).filter(|_| has_quorum);
        GroupStatus {
            members,
            leader,
            has_quorum,
        }
    }

    /// Returns what this node cannot read of its own state, and of its siblings' messages.
    #[must_use]
    pub fn unreadable(&self) -> Unreadable {
        let mut messages = self.shared.unreadable_messages.lock();
        messages.retain(|_, (_, at)| at.elapsed() < UNREADABLE_REPORT_TIME);
        let recent = messages
            .iter()
            .map(|(node, (error, _))| (*node, error.clone()));

        Unreadable {
            ledger: self.shared.ledger.unreadable.clone(),
            rows: self.shared.unreadable_rows.lock().clone(),
            messages: recent.collect(),
        }
    }

    /// Returns the time at which this node last found its ledger [missing](SavedLedger::Missing), if it ever has.
    #[must_use]
    pub fn ledger_lost_at(&self) -> Option<WallMs> {
        self.shared.ledger.lost_at
    }

    /// Returns the siblings to which this node has no link.
    pub fn unlinked_siblings(&self) -> Vec<NodeKey> {
        let siblings = self.shared.host.siblings().into_iter();
        let unlinked = siblings.filter(|sibling| !sibling.is_linked);
        unlinked.map(|sibling| sibling.key).collect()
    }

    /// Returns a receiver that is notified when a subscription is added, removed or given a new version.
    pub fn subscription_changes(&self) -> watch::Receiver<()> {
        self.shared.ledger.subscriptions.subscribe()
    }

    /// Offers to deliver sinks: for each name, the version that this node has evaluated and its rank. A node with rank 0
    /// cannot deliver the sink. Among the others, one with the highest rank is selected.
    pub fn offer(&self, ranks: BTreeMap<String, (Version, u8)>) {
        self.shared.election.set_ranks(ranks);
    }

    /// Adds a description of the entries that this node stores to its offers. It must fit into
    /// [`CURSOR_BYTES_MAX`](crate::CURSOR_BYTES_MAX).
    pub fn offer_stored(&self, stored: String) {
        self.shared.election.set_stored(stored);
    }

    /// Tells the siblings that this node delivers the sink `name`, until the result is dropped.
    #[must_use]
    pub fn begin_run(&self, name: &str) -> Run {
        Run::begin(self.shared.clone(), name)
    }

    /// Returns what each sibling has said about its runs of the sink `name`. This includes every sibling that this node
    /// has ever known, until its key is revoked.
    #[must_use]
    pub fn standbys(&self, name: &str) -> BTreeMap<NodeKey, Standby> {
        let siblings = confirmations::all_siblings(&self.shared).into_iter();
        siblings
            .map(|key| (key, self.shared.election.standby(key, name)))
            .collect()
    }

    /// Yields the sink `name` to the sibling of the same rank that has gone longest without doing so, if there is one.
    pub fn hand_over(&self, name: &str) {
        self.shared.election.move_back(name, 1);
    }

    /// Gives up any precedence for the sink `name` that this node has only because its siblings have handed that over.
    pub fn rejoin_queue(&self, name: &str) {
        self.shared.election.move_back(name, 0);
    }

    /// Returns the node that delivers the sink `name`, according to the latest offers.
    #[must_use]
    pub fn deliverer(&self, name: &str) -> Deliverer {
        self.shared.election.deliverer(self.shared.me, name)
    }

    /// Returns the requests to test the sink `name`, for the task that delivers it. Earlier tasks get no more of them.
    #[must_use]
    pub fn sink_tests(&self, name: &str) -> mpsc::Receiver<SinkTest> {
        self.shared.sink_tests.register(name)
    }

    /// Has the task that delivers the sink `name` test it, and returns the result. Needs no quorum.
    ///
    /// # Errors
    ///
    /// Fails if no task is ready, or if there is no result within 20 seconds.
    pub async fn test_sink(&self, name: &str, proof: [u8; 32]) -> Result<String, SinkTestError> {
        let Deliverer::Sibling(node) = self.deliverer(name) else {
            return self.shared.sink_tests.run(name, proof).await;
        };

        let name = name.to_owned();
        let request = Request::TestSink { name, proof };
        match self.shared.rpc.call(node, request, SINK_TEST_TIMEOUT).await {
            Some(Response::Tested(result)) => result.ok_or(SinkTestError::Declined),
            _ => Err(SinkTestError::NoResponse),
        }
    }

    /// Returns a receiver that is notified when the siblings have been polled for their offers.
    pub fn offer_changes(&self) -> watch::Receiver<()> {
        self.shared.election.polled.subscribe()
    }

    /// Waits until the linked siblings have handled what this node has sent, for at most [`ATTEMPT_TIMEOUT`].
    async fn flush_links(&self) {
        let siblings = self.shared.host.siblings();
        let mut calls = JoinSet::new();
        for sibling in siblings.into_iter().filter(|sibling| sibling.is_linked) {
            // A link keeps the order of packets, so the response to any request confirms the earlier ones.
            let request = Request::Offers(Vec::new());
            let shared = self.shared.clone();
            calls
                .spawn(async move { shared.rpc.call(sibling.key, request, ATTEMPT_TIMEOUT).await });
        }

        if calls.join_all().await.iter().any(Option::is_none) {
            tracing::warn!("a sibling did not confirm the last progress, and may repeat events");
        }
    }

    /// Saves the ledger, and stops the background tasks and the Raft instance. The stored state is kept.
    pub async fn stop(&self) {
        // A sibling takes over as soon as the link closes, and would repeat events without the last progress.
        self.flush_links().await;

        self.shared.ledger.save_progress();
        let _ = timeout(SAVE_TIMEOUT, self.shared.ledger.flushed()).await;

        // The tasks stop only now, because one of them saves the ledger.
        let mut tasks = std::mem::take(&mut *self.tasks.lock());
        tasks.shutdown().await;

        if let Some(member) = self.shared.member() {
            self.shared.set_member(None);
            // A task that panicked has already logged the panic.
            let _ = member.raft.shutdown().await;
        }
    }
}
