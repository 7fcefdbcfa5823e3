//! The [`Site`] handle, and the [`Host`] interface that the node implements for it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use openraft::Raft;
use thiserror::Error;
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use vatra_model::{Incarnation, NodeKey, WallMs, codec};

use crate::Subscription;
use crate::log_store::{Row, RowChange};
use crate::messages::{Group, MemberStatus, Node, Packet, Request, Response, Types};
use crate::network::RpcClient;
use crate::state::{Command, Outcome, SiteState};
use crate::state_machine::AppliedState;
use crate::supervisor::Supervisor;

/// Timeout for committing a command. A leader election takes about half of it.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for one attempt to forward a command to the leader, which may have just failed.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(600);
/// Delay between attempts to commit a command.
const RETRY: Duration = Duration::from_millis(20);
/// Maximum number of requests from other nodes that are handled concurrently. Further ones are dropped, and their
/// senders retry.
const REQUESTS_MAX: usize = 64;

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

    /// Returns whether the site may have nodes that are not known yet.
    fn may_have_more_siblings(&self) -> bool;

    /// Returns whether the key of `node` is permanently revoked.
    fn is_revoked(&self, node: &NodeKey) -> bool;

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

    /// Returns the node's wall-clock time.
    fn now(&self) -> WallMs;
}

/// The history of the node's store, as far as it affects the site's group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreHistory {
    /// The store's current incarnation. If it has changed, the node rejoins its group as a new member.
    pub incarnation: Incarnation,
    /// A year and the serial number below which earlier incarnations may have allocated serials in that year. `None` in
    /// the store's first incarnation.
    pub serials_from: Option<(u16, u64)>,
}

/// The error returned when a command is not committed in time, because no majority of the site's voters is reachable.
/// The command may still be committed later.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("no quorum: a majority of this site's nodes is not available; the operation may still take effect later")]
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

/// This node's Raft ID and instance. The node may not have joined a group yet.
#[derive(Clone)]
pub(crate) struct Member {
    pub(crate) id: u64,
    pub(crate) raft: Raft<Types>,
}

/// Returns the node key in a Raft node's address.
pub(crate) fn key_of(node: &Node) -> Option<NodeKey> {
    node.addr.parse().ok()
}

impl Member {
    /// Returns the Raft ID and key of the leader, if one is known.
    pub(crate) fn leader(&self) -> Option<(u64, NodeKey)> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let leader = metrics.current_leader?;
        Some((leader, key_of(metrics.membership_config.membership().get_node(&leader)?)?))
    }
}

/// The state shared by the `Site` handle, the supervisor and the request handlers.
pub(crate) struct Shared {
    pub(crate) host: Arc<dyn Host>,
    pub(crate) me: NodeKey,
    pub(crate) rpc: Arc<RpcClient>,
    pub(crate) applied: Arc<AppliedState>,
    member: Mutex<Option<Member>>,
    request_slots: Arc<Semaphore>,
}

impl Shared {
    pub(crate) fn member(&self) -> Option<Member> {
        self.member.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn set_member(&self, member: Option<Member>) {
        *self.member.lock().unwrap_or_else(PoisonError::into_inner) = member;
    }

    /// Returns this node's Raft ID and group, for a sibling's survey.
    pub(crate) fn member_status(&self, member: &Member) -> MemberStatus {
        let leader = member.leader().map(|(_, key)| key);
        let founded = self.applied.read(|state| state.founded);
        MemberStatus { id: member.id, group: founded.map(|founded| Group { founded, leader }) }
    }

    /// Commits `command` if this node is the leader of a fully bootstrapped group.
    async fn commit_as_leader(&self, member: &Member, command: Command) -> Option<Outcome> {
        self.applied.read(|state| state.founded)?;
        member.leader().filter(|(leader, _)| *leader == member.id)?;
        let written = member.raft.client_write(command);
        Some(timeout(COMMIT_TIMEOUT, written).await.ok()?.ok()?.data)
    }

    async fn try_write(&self, command: &Command) -> Option<Outcome> {
        let member = self.member()?;
        let (leader, node) = member.leader()?;
        if leader == member.id {
            return self.commit_as_leader(&member, command.clone()).await;
        }
        match self.rpc.call(node, Request::Propose(command.clone()), ATTEMPT_TIMEOUT).await? {
            Response::Done(outcome) => Some(outcome),
            _ => None,
        }
    }

    async fn handle_request(&self, from: NodeKey, incoming: Request) -> Option<Response> {
        let member = self.member()?;
        let raft = &member.raft;
        Some(match incoming {
            Request::Status => Response::Status(self.member_status(&member)),
            Request::Join { id } => {
                member.leader().filter(|(leader, _)| *leader == member.id)?;
                let added = raft.add_learner(id, Node::new(from), false);
                timeout(COMMIT_TIMEOUT, added).await.ok()?.ok()?;
                Response::Joined
            }
            Request::Propose(command) => Response::Done(self.commit_as_leader(&member, command).await?),
            // Raft messages for an earlier ID of this node are ignored, because that member's votes and log are gone.
            Request::Append { to, request } if to == member.id => {
                Response::Append(raft.append_entries(request).await.ok()?)
            }
            Request::Vote { to, request } if to == member.id => Response::Vote(raft.vote(request).await.ok()?),
            Request::Install { to, request } if to == member.id => match raft.install_snapshot(request).await {
                Ok(response) => Response::Install(Ok(response)),
                Err(error) => Response::Install(Err(error.into_api_error()?)),
            },
            Request::Append { .. } | Request::Vote { .. } | Request::Install { .. } => return None,
        })
    }
}

/// A node's handle to its site's Raft group. A background task bootstraps or joins the group automatically.
pub struct Site {
    shared: Arc<Shared>,
    supervisor: Mutex<Option<JoinHandle<()>>>,
}

impl Site {
    /// Resumes from the rows that `host` has stored, and starts the background task.
    ///
    /// # Panics
    ///
    /// Panics if called outside a tokio runtime.
    #[must_use]
    pub fn start(host: Arc<dyn Host>, me: NodeKey, history: StoreHistory) -> Site {
        let shared = Arc::new(Shared {
            rpc: Arc::new(RpcClient::new(host.clone())),
            host,
            me,
            applied: Arc::default(),
            member: Mutex::default(),
            request_slots: Arc::new(Semaphore::new(REQUESTS_MAX)),
        });
        let supervisor = tokio::spawn(Supervisor::new(shared.clone(), history).run());
        Site { shared, supervisor: Mutex::new(Some(supervisor)) }
    }

    /// Handles a message from a sibling. Must be called within a tokio runtime.
    ///
    /// # Errors
    ///
    /// Returns an error if `bytes` is not a valid message of this version.
    pub fn receive(&self, from: NodeKey, bytes: &[u8]) -> Result<(), codec::DecodeError> {
        match codec::decode_serde(bytes, "a site message")? {
            Packet::Response { number, response } => self.shared.rpc.handle_response(from, number, response),
            Packet::Request { number, request } => {
                let Ok(permit) = self.shared.request_slots.clone().try_acquire_owned() else { return Ok(()) };
                let shared = self.shared.clone();
                tokio::spawn(async move {
                    if let Some(response) = shared.handle_request(from, request).await {
                        // If the link is gone, the requester times out and retries.
                        let _ = shared.host.send(from, codec::encode_serde(&Packet::Response { number, response }));
                    }
                    drop(permit);
                });
            }
        }
        Ok(())
    }

    /// Commits `command` through the leader, retrying as needed, and returns its outcome.
    ///
    /// # Errors
    ///
    /// Returns [`NoMajority`] if the command is not committed within two seconds.
    pub async fn write(&self, command: Command) -> Result<Outcome, NoMajority> {
        Site::commit(&self.shared, &command).await
    }

    pub(crate) async fn commit(shared: &Shared, command: &Command) -> Result<Outcome, NoMajority> {
        let committed = async {
            loop {
                if let Some(outcome) = shared.try_write(command).await {
                    return outcome;
                }
                sleep(RETRY).await;
            }
        };
        timeout(COMMIT_TIMEOUT, committed).await.map_err(|_| NoMajority)
    }

    /// Reads the state applied on this node, which may lag behind the leader's.
    pub fn read<T>(&self, read: impl FnOnce(&SiteState) -> T) -> T {
        self.shared.applied.read(read)
    }

    /// Returns a counter that increases whenever the claims may have changed.
    #[must_use]
    pub fn claim_changes(&self) -> watch::Receiver<u64> {
        self.shared.applied.claims.subscribe()
    }

    /// Returns the members, leader and quorum status of the group.
    #[must_use]
    pub fn status(&self) -> GroupStatus {
        let Some(member) = self.shared.member() else { return GroupStatus::default() };
        let members: Vec<(NodeKey, bool)> = {
            let metrics = member.raft.metrics();
            let metrics = metrics.borrow();
            let members = metrics.membership_config.membership();
            let voters: Vec<u64> = members.voter_ids().collect();
            members.nodes().filter_map(|(id, node)| Some((key_of(node)?, voters.contains(id)))).collect()
        };
        let siblings = self.shared.host.siblings();
        let is_linked = |key: NodeKey| key == self.shared.me || siblings.contains(&Sibling { key, is_linked: true });
        let voters = members.iter().filter(|(_, votes)| *votes);
        let has_quorum = voters.clone().filter(|(key, _)| is_linked(*key)).count() * 2 > voters.count();
        GroupStatus { members, leader: member.leader().map(|(_, key)| key).filter(|_| has_quorum), has_quorum }
    }

    /// Reads the subscriptions. After starting without a quorum, a node uses those recovered from its own log.
    pub fn subscriptions<T>(&self, read: impl FnOnce(&BTreeMap<String, Subscription>) -> T) -> T {
        match &*self.shared.applied.recovered.read().unwrap_or_else(PoisonError::into_inner) {
            Some((_, recovered)) => read(recovered),
            None => self.read(|state| read(&state.subscriptions)),
        }
    }

    /// Returns a receiver that is notified when a subscription is added, removed or given a new generation.
    pub fn subscription_changes(&self) -> watch::Receiver<()> {
        self.shared.applied.subscriptions.subscribe()
    }

    /// Returns whether this node has a smaller key than all linked siblings. This selects one node to act while there
    /// is no leader.
    pub fn has_smallest_linked_key(&self) -> bool {
        self.shared.host.siblings().iter().all(|sibling| !sibling.is_linked || self.shared.me < sibling.key)
    }

    /// Returns whether this is the only node of its site.
    pub fn is_alone(&self) -> bool {
        self.shared.host.siblings().is_empty() && !self.shared.host.may_have_more_siblings()
    }

    /// Stops the background task and the Raft instance. The stored state is kept.
    pub async fn stop(&self) {
        let supervisor = self.supervisor.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(supervisor) = supervisor {
            supervisor.abort();
            // The task was aborted, so a cancellation error is expected.
            let _ = supervisor.await;
        }
        if let Some(member) = self.shared.member() {
            self.shared.set_member(None);
            // A task that panicked has already logged the panic.
            let _ = member.raft.shutdown().await;
        }
    }
}
