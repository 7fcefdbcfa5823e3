//! Questions to other nodes, and openraft's messages among them.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use openraft::error::{InstallSnapshotError, RPCError, RaftError, RemoteError, Unreachable};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse, VoteRequest,
    VoteResponse,
};
use openraft::{RaftNetwork, RaftNetworkFactory};
use tokio::sync::oneshot;
use vatra_model::{NodeKey, codec};

use crate::messages::{Answer, Node, Packet, Question, Types};
use crate::site::Host;

/// Time between tries to reach a member that does not answer.
const RETRY: Duration = Duration::from_millis(100);

/// Questions that wait for their answer.
pub(crate) struct Questions {
    host: Arc<dyn Host>,
    next: AtomicU64,
    waiting: Mutex<BTreeMap<u64, (NodeKey, oneshot::Sender<Answer>)>>,
}

/// Forgets a question when nobody waits any more.
struct Asked<'a> {
    questions: &'a Questions,
    number: u64,
}

impl Drop for Asked<'_> {
    fn drop(&mut self) {
        self.questions.waiting().remove(&self.number);
    }
}

impl Questions {
    pub(crate) fn new(host: Arc<dyn Host>) -> Questions {
        Questions { host, next: AtomicU64::new(0), waiting: Mutex::default() }
    }

    fn waiting(&self) -> MutexGuard<'_, BTreeMap<u64, (NodeKey, oneshot::Sender<Answer>)>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Asks a node; `None` if it has not answered in time.
    pub(crate) async fn ask(&self, node: NodeKey, question: Question, within: Duration) -> Option<Answer> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let (reply, answer) = oneshot::channel();
        self.waiting().insert(number, (node, reply));
        let _asked = Asked { questions: self, number };
        if !self.host.send(node, codec::encode_serde(&Packet::Ask { number, question })) {
            return None;
        }
        tokio::time::timeout(within, answer).await.ok()?.ok()
    }

    /// Takes an answer, if it is of the node that was asked.
    pub(crate) fn answered(&self, from: NodeKey, number: u64, answer: Answer) {
        let mut waiting = self.waiting();
        if waiting.get(&number).is_some_and(|(node, _)| *node == from)
            && let Some((_, reply)) = waiting.remove(&number)
        {
            // Who stopped waiting needs no answer.
            let _ = reply.send(answer);
        }
    }
}

/// The way to all members.
#[derive(Clone)]
pub(crate) struct Network(pub(crate) Arc<Questions>);

/// The way to one.
pub(crate) struct Line {
    questions: Arc<Questions>,
    id: u64,
    node: Option<NodeKey>,
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Line;

    async fn new_client(&mut self, id: u64, node: &Node) -> Line {
        Line { questions: self.0.clone(), id, node: node.addr.parse().ok() }
    }
}

impl Line {
    async fn ask(&self, question: Question, option: &RPCOption) -> Result<Answer, Unreachable> {
        let silent = || Unreachable::new(&io::Error::from(io::ErrorKind::TimedOut));
        let node = self.node.ok_or_else(silent)?;
        self.questions.ask(node, question, option.hard_ttl()).await.ok_or_else(silent)
    }
}

fn unexpected() -> Unreachable {
    Unreachable::new(&io::Error::new(io::ErrorKind::InvalidData, "the answer belongs to another question"))
}

type CallError<E = openraft::error::Infallible> = RPCError<u64, Node, RaftError<u64, E>>;

impl RaftNetwork<Types> for Line {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, CallError> {
        match self.ask(Question::Append { to: self.id, request }, &option).await? {
            Answer::Append(response) => Ok(response),
            _ => Err(unexpected().into()),
        }
    }

    async fn install_snapshot(
        &mut self,
        request: InstallSnapshotRequest<Types>,
        option: RPCOption,
    ) -> Result<InstallSnapshotResponse<u64>, CallError<InstallSnapshotError>> {
        match self.ask(Question::Install { to: self.id, request }, &option).await? {
            Answer::Install(Ok(response)) => Ok(response),
            // The sender begins again with the first piece then.
            Answer::Install(Err(error)) => {
                Err(RPCError::RemoteError(RemoteError::new(self.id, RaftError::APIError(error))))
            }
            _ => Err(unexpected().into()),
        }
    }

    async fn vote(&mut self, request: VoteRequest<u64>, option: RPCOption) -> Result<VoteResponse<u64>, CallError> {
        match self.ask(Question::Vote { to: self.id, request }, &option).await? {
            Answer::Vote(response) => Ok(response),
            _ => Err(unexpected().into()),
        }
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(RETRY))
    }
}
