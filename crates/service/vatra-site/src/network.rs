//! Request-response RPC over the host's links, and the openraft network adapter built on it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RaftNetworkFactory, RaftNetworkV2};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;
use tokio::time::timeout;
use vatra_protocol::NodeKey;

use crate::format;
use crate::messages::{Node, Packet, Request, Response, Snapshot, Types, Vote};
use crate::site::Host;
use crate::snapshot_transfer;

/// Delay between attempts to reach an unresponsive member.
const RETRY: Duration = Duration::from_millis(100);
/// Minimum time to wait for a member's response. openraft suggests one heartbeat interval, but a leader that discards
/// the later responses of busy members loses its lease and rejects commands.
const RESPONSE_TIMEOUT_MIN: Duration = Duration::from_millis(300);

/// Interval at which [`RpcClient::call_with_retries`] repeats a request.
const RESEND_INTERVAL: Duration = Duration::from_millis(250);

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

impl PendingRequest<'_> {
    fn encode(&self, request: Request) -> Vec<u8> {
        let number = self.number;
        format::encode(&Packet::Request { number, request })
    }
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

    /// Sends a request once and waits for the response. Returns `None` if there is no link or the request times out.
    pub(crate) async fn call(
        &self,
        node: NodeKey,
        request: Request,
        within: Duration,
    ) -> Option<Response> {
        let (pending, response) = self.register(node);
        if !self.host.send(node, pending.encode(request)) {
            return None;
        }

        timeout(within, response).await.ok()?.ok()
    }

    /// Repeats an idempotent request until it has a response. Returns `None` if there is none `within` that time.
    ///
    /// A link that is replaced, as when it moves from TCP to QUIC, loses the messages in transit, and is briefly absent.
    /// A caller that reports a missing response to an operator must therefore not rely on one attempt.
    pub(crate) async fn call_with_retries(
        &self,
        node: NodeKey,
        request: Request,
        within: Duration,
    ) -> Option<Response> {
        let (pending, mut response) = self.register(node);
        let packet = pending.encode(request);

        // Every attempt has the same number, so that a slow response to an earlier one still counts.
        let attempts = async {
            loop {
                self.host.send(node, packet.clone());
                if let Ok(response) = timeout(RESEND_INTERVAL, &mut response).await {
                    return response.ok();
                }
            }
        };
        timeout(within, attempts).await.ok()?
    }

    /// Numbers a request to `node`, and returns it with the receiver of its response.
    fn register(&self, node: NodeKey) -> (PendingRequest<'_>, oneshot::Receiver<Response>) {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let (reply, response) = oneshot::channel();
        self.waiting().insert(number, (node, reply));

        (PendingRequest { rpc: self, number }, response)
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
    async fn call(
        &self,
        request: Request,
        option: &RPCOption,
    ) -> Result<Response, Unreachable<Types>> {
        let silent = || Unreachable::from_string("the member did not respond");
        let node = self.node.ok_or_else(silent)?;
        let within = option.hard_ttl().max(RESPONSE_TIMEOUT_MIN);
        self.rpc
            .call(node, request, within)
            .await
            .ok_or_else(silent)
    }

    async fn request_vote(
        &self,
        request: Request,
        option: &RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        match self.call(request, option).await? {
            Response::Vote(response) => Ok(response),
            _ => Err(unexpected().into()),
        }
    }

    async fn send_snapshot(
        &self,
        vote: Vote,
        snapshot: &Snapshot,
        option: &RPCOption,
    ) -> Result<SnapshotResponse<Types>, Unreachable<Types>> {
        for chunk in snapshot_transfer::split(vote, snapshot) {
            let request = Request::Install { to: self.id, chunk };
            match self.call(request, option).await? {
                Response::Chunk => {}
                Response::Install(response) => return Ok(response),
                _ => break,
            }
        }

        Err(unexpected())
    }
}

fn unexpected() -> Unreachable<Types> {
    Unreachable::from_string("the response type does not match the request")
}

impl RaftNetworkV2<Types> for Connection {
    type SnapshotData = Vec<u8>;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let to = self.id;
        match self.call(Request::Append { to, request }, &option).await? {
            Response::Append(result) => Ok(result.map_err(Into::into)),
            _ => Err(unexpected().into()),
        }
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let to = self.id;
        self.request_vote(Request::Vote { to, request }, &option)
            .await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let to = self.id;
        self.request_vote(Request::PreVote { to, request }, &option)
            .await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        tokio::select! {
            closed = cancel => Err(closed.into()),
            response = self.send_snapshot(vote, &snapshot, &option) => Ok(response?),
        }
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(RETRY)))
    }
}
