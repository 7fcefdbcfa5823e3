//! A node's part in its site, as the rest of the node uses it.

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

/// Time for a command to be agreed on: a new leader is there after half of it.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for one try at another node: it may have just gone.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(600);
/// Time between tries.
const RETRY: Duration = Duration::from_millis(20);
/// Questions of other nodes that are under work at a time; one more is not answered, and comes again.
const REQUESTS_MAX: usize = 64;

/// Another node of the site.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sibling {
    /// Its key.
    pub key: NodeKey,
    /// Whether there is a link to it.
    pub is_linked: bool,
}

/// What this crate needs of its node.
pub trait Host: Send + Sync + 'static {
    /// The other nodes of the site that are known and admitted.
    fn siblings(&self) -> Vec<Sibling>;

    /// Whether there may be some that are not known yet.
    fn may_have_more_siblings(&self) -> bool;

    /// Whether a node is shut out for good.
    fn is_revoked(&self, node: &NodeKey) -> bool;

    /// Sends bytes to a sibling, where [`Site::receive`] takes them; `false` if there is no link.
    fn send(&self, node: NodeKey, bytes: Vec<u8>) -> bool;

    /// All rows that were written and not deleted since.
    ///
    /// # Errors
    /// Why they cannot be read.
    fn rows(&self) -> Result<Vec<Row>, String>;

    /// Writes rows together, after those of earlier calls, and says when they are on the disk or why they are not.
    fn write(&self, rows: Vec<RowChange>, done: oneshot::Sender<Result<(), String>>);

    /// The time by the node's clock.
    fn now(&self) -> WallMs;
}

/// What a node knows of its store's past.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreHistory {
    /// The store's incarnation. In another one the node comes to its group as a new member.
    pub incarnation: Incarnation,
    /// Year and number below which serials may have been given out that this store knows nothing of; `None` in its first
    /// incarnation.
    pub serials_from: Option<(u16, u64)>,
}

/// Less than a majority of the site's nodes can be reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("no quorum: a majority of this site's nodes is not available; the operation may still take effect later")]
pub struct NoMajority;

/// How the group is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupStatus {
    /// Its members, and whether each has a vote.
    pub members: Vec<(NodeKey, bool)>,
    /// Who leads it, as far as is known here.
    pub leader: Option<NodeKey>,
    /// Whether this node is linked with a majority of the voters.
    pub has_quorum: bool,
}

/// This node as a member of a group, or on its way into one.
#[derive(Clone)]
pub(crate) struct Member {
    pub(crate) id: u64,
    pub(crate) raft: Raft<Types>,
}

/// The key of a member.
pub(crate) fn key_of(node: &Node) -> Option<NodeKey> {
    node.addr.parse().ok()
}

impl Member {
    /// The number and key of the leader, if there is one.
    pub(crate) fn leader(&self) -> Option<(u64, NodeKey)> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let leader = metrics.current_leader?;
        Some((leader, key_of(metrics.membership_config.membership().get_node(&leader)?)?))
    }
}

/// What a site's handles, its keeper and its callers share.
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

    /// How this node stands to the groups of its site.
    pub(crate) fn member_status(&self, member: &Member) -> MemberStatus {
        let leader = member.leader().map(|(_, key)| key);
        let founded = self.applied.read(|state| state.founded);
        MemberStatus { id: member.id, group: founded.map(|founded| Group { founded, leader }) }
    }

    /// Has a command agreed on if this node leads.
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
            // What is for an earlier incarnation of this node is for nobody.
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

/// A node's part in its site. It finds the others by itself.
pub struct Site {
    shared: Arc<Shared>,
    supervisor: Mutex<Option<JoinHandle<()>>>,
}

impl Site {
    /// Goes on with what the store holds. Must be called within a tokio runtime.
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

    /// Takes what a sibling sent. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// The bytes are no message of this version.
    pub fn receive(&self, from: NodeKey, bytes: &[u8]) -> Result<(), codec::DecodeError> {
        match codec::decode_serde(bytes, "a site message")? {
            Packet::Response { number, response } => self.shared.rpc.handle_response(from, number, response),
            Packet::Request { number, request } => {
                let Ok(permit) = self.shared.request_slots.clone().try_acquire_owned() else { return Ok(()) };
                let shared = self.shared.clone();
                tokio::spawn(async move {
                    if let Some(response) = shared.handle_request(from, request).await {
                        // Who asked hears no answer in time then, and asks again.
                        let _ = shared.host.send(from, codec::encode_serde(&Packet::Response { number, response }));
                    }
                    drop(permit);
                });
            }
        }
        Ok(())
    }

    /// Has a command agreed on.
    ///
    /// # Errors
    /// [`NoMajority`], after two seconds.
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

    /// Reads what is agreed on, as far as this node has heard.
    pub fn read<T>(&self, read: impl FnOnce(&SiteState) -> T) -> T {
        self.shared.applied.read(read)
    }

    /// Counts up when somebody else has an alert than before.
    #[must_use]
    pub fn claim_changes(&self) -> watch::Receiver<u64> {
        self.shared.applied.claims.subscribe()
    }

    /// How the group is.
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

    /// Reads the subscriptions. A node that has started without a quorum knows them from its own log.
    pub fn subscriptions<T>(&self, read: impl FnOnce(&BTreeMap<String, Subscription>) -> T) -> T {
        match &*self.shared.applied.recovered.read().unwrap_or_else(PoisonError::into_inner) {
            Some((_, recovered)) => read(recovered),
            None => self.read(|state| read(&state.subscriptions)),
        }
    }

    /// Tells when a subscription comes, goes or gets a new generation.
    pub fn subscription_changes(&self) -> watch::Receiver<()> {
        self.shared.applied.subscriptions.subscribe()
    }

    /// Whether this node has the smallest key of those that it is linked with: one to act while there is no leader.
    pub fn has_smallest_linked_key(&self) -> bool {
        self.shared.host.siblings().iter().all(|sibling| !sibling.is_linked || self.shared.me < sibling.key)
    }

    /// Whether this is the only node of its site.
    pub fn is_alone(&self) -> bool {
        self.shared.host.siblings().is_empty() && !self.shared.host.may_have_more_siblings()
    }

    /// Takes no further part. What is on the disk stays.
    pub async fn stop(&self) {
        let supervisor = self.supervisor.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(supervisor) = supervisor {
            supervisor.abort();
            // It ends as cancelled.
            let _ = supervisor.await;
        }
        if let Some(member) = self.shared.member() {
            self.shared.set_member(None);
            // A task that panicked has said so in the log.
            let _ = member.raft.shutdown().await;
        }
    }
}
