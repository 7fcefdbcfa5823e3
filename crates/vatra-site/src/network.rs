//! Request-response RPC over the host's links, and the openraft network adapter built on it.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::error::{InstallSnapshotError, RPCError, RaftError, RemoteError, Unreachable};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    VoteRequest, VoteResponse,
};
use openraft::{RaftNetwork, RaftNetworkFactory};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;
use vatra_model::{NodeKey, codec};

use crate::messages::{Node, Packet, Request, Response, Types};
use crate::site::Host;

/// Delay between attempts to reach an unresponsive member.
const RETRY: Duration = Duration::from_millis(100);

/// An RPC client that matches responses to pending requests.
pub(crate) struct RpcClient {
    host: Arc<dyn Host>,
    next: AtomicU64,
    waiting: Mutex<BTreeMap<u64, (NodeKey, oneshot::Sender<Response>)>>,
}

/// A guard that removes a pending request when its future completes or is dropped.
struct PendingRequest<'a> {
    rpc: &'a RpcClient,
    number: u64,
}

impl Drop for PendingRequest<'_> {
    fn drop(&mut self) {
        self.rpc.waiting().remove(&self.number);
    }
}

impl RpcClient {
    pub(crate) fn new(host: Arc<dyn Host>) -> RpcClient {
        RpcClient {
            host,
            next: AtomicU64::new(0),
            waiting: Mutex::default(),
        }
    }

    fn waiting(&self) -> MutexGuard<'_, BTreeMap<u64, (NodeKey, oneshot::Sender<Response>)>> {
        self.waiting.lock()
    }

    /// Sends a request and waits for the response. Returns `None` if there is no link or the request times out.
    pub(crate) async fn call(
        &self,
        node: NodeKey,
        request: Request,
        within: Duration,
    ) -> Option<Response> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let (reply, response) = oneshot::channel();
        self.waiting().insert(number, (node, reply));

        let _pending = PendingRequest { rpc: self, number };
        if !self.host.send(
            node,
            codec::encode_serde(&Packet::Request { number, request }),
        ) {
            return None;
        }

        tokio::time::timeout(within, response).await.ok()?.ok()
    }

    /// Delivers a response to its pending request, provided that it comes from the node that the request was sent to.
    pub(crate) fn handle_response(&self, from: NodeKey, number: u64, response: Response) {
        let mut waiting = self.waiting();
        if waiting.get(&number).is_some_and(|(node, _)| *node == from)
            && let Some((_, reply)) = waiting.remove(&number)
        {
            // The requester may have timed out in the meantime.
            let _ = reply.send(response);
        }
    }
}

/// The factory that creates a `Connection` for each member.
#[derive(Clone)]
pub(crate) struct Network(pub(crate) Arc<RpcClient>);

/// The openraft connection to one member.
pub(crate) struct Connection {
    rpc: Arc<RpcClient>,
    id: u64,
    node: Option<NodeKey>,
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Connection;

    async fn new_client(&mut self, id: u64, node: &Node) -> Connection {
        Connection {
            rpc: self.0.clone(),
            id,
            node: node.addr.parse().ok(),
        }
    }
}

impl Connection {
    async fn call(&self, request: Request, option: &RPCOption) -> Result<Response, Unreachable> {
        let silent = || Unreachable::new(&io::Error::from(io::ErrorKind::TimedOut));
        let node = self.node.ok_or_else(silent)?;
        self.rpc
            .call(node, request, option.hard_ttl())
            .await
            .ok_or_else(silent)
    }
}

fn unexpected() -> Unreachable {
    Unreachable::new(&io::Error::new(
        io::ErrorKind::InvalidData,
        "the response type does not match the request",
    ))
}

type CallError<E = openraft::error::Infallible> = RPCError<u64, Node, RaftError<u64, E>>;

impl RaftNetwork<Types> for Connection {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, CallError> {
        match self
            .call(
                Request::Append {
                    to: self.id,
                    request,
                },
                &option,
            )
            .await?
        {
            Response::Append(response) => Ok(response),
            _ => Err(unexpected().into()),
        }
    }

    async fn install_snapshot(
        &mut self,
        request: InstallSnapshotRequest<Types>,
        option: RPCOption,
    ) -> Result<InstallSnapshotResponse<u64>, CallError<InstallSnapshotError>> {
        match self
            .call(
                Request::Install {
                    to: self.id,
                    request,
                },
                &option,
            )
            .await?
        {
            Response::Install(Ok(response)) => Ok(response),
            // Passing the error on makes openraft restart the transfer from the first chunk.
            Response::Install(Err(error)) => Err(RPCError::RemoteError(RemoteError::new(
                self.id,
                RaftError::APIError(error),
            ))),
            _ => Err(unexpected().into()),
        }
    }

    async fn vote(
        &mut self,
        request: VoteRequest<u64>,
        option: RPCOption,
    ) -> Result<VoteResponse<u64>, CallError> {
        match self
            .call(
                Request::Vote {
                    to: self.id,
                    request,
                },
                &option,
            )
            .await?
        {
            Response::Vote(response) => Ok(response),
            _ => Err(unexpected().into()),
        }
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(RETRY))
    }
}
