//! QUIC handshakes for outgoing and incoming connections.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quinn::{ClientConfig, Connection, ConnectionError, Endpoint, Incoming, TransportConfig};
use rustls::crypto::CryptoProvider;
use tokio::task::JoinSet;
use tokio::time::timeout;
use vatra_model::NodeKey;

use crate::dialer::Destination;
use crate::endpoint::{can_reach, dial_only};
use crate::identity::Identity;
use crate::tls::{KeyExpectation, client_config, peer_key};

/// Placeholder TLS server name. One is required, but peers are verified by key.
const SERVER_NAME: &str = "node";

/// Outgoing connection attempts and the configuration that they need.
pub(super) struct Dials {
    identity: Identity,
    provider: Arc<CryptoProvider>,
    transport: Arc<TransportConfig>,
    handshake_timeout: Duration,
    pub(super) tasks: JoinSet<DialResult>,
}

/// Result of a connection attempt.
pub(super) struct DialResult {
    pub(super) to: Destination,
    pub(super) result: Result<AuthenticatedConnection, Vec<DialFailure>>,
}

/// A connection whose peer has proven its key.
pub(super) struct AuthenticatedConnection {
    pub(super) connection: Connection,
    pub(super) node: NodeKey,
}

/// Failure to reach the intended peer at one address.
#[derive(Debug)]
pub(super) struct DialFailure {
    pub(super) address: SocketAddr,
    pub(super) cause: DialError,
}

#[derive(Debug)]
pub(super) enum DialError {
    Timeout,
    /// A node with an unexpected key responded, possibly this node itself.
    WrongKey(NodeKey),
    Failed(String),
}

impl fmt::Display for DialFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let address = self.address;
        match &self.cause {
            DialError::Timeout => write!(f, "no response from {address}"),
            DialError::WrongKey(_) => write!(f, "the node at {address} has a different key"),
            DialError::Failed(reason) => write!(f, "{address}: {reason}"),
        }
    }
}

impl Dials {
    pub(super) fn new(identity: Identity, transport: Arc<TransportConfig>, handshake_timeout: Duration) -> Dials {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        Dials { identity, provider, transport, handshake_timeout, tasks: JoinSet::new() }
    }

    /// Dials all addresses of a peer concurrently and keeps the first connection that succeeds.
    pub(super) fn start(&mut self, listening: &Endpoint, to: Destination, addresses: &[SocketAddr]) {
        let mut attempts = JoinSet::new();
        let mut failures = Vec::new();
        for &address in addresses {
            match endpoint_for(listening, address) {
                Ok(endpoint) => drop(attempts.spawn(self.dial(endpoint, &to, address))),
                Err(error) => failures.push(DialFailure { address, cause: DialError::Failed(error.to_string()) }),
            }
        }
        self.tasks.spawn(async move {
            while let Some(ended) = attempts.join_next().await {
                match ended {
                    Ok(Ok(peer)) => return DialResult { to, result: Ok(peer) },
                    Ok(Err(failure)) => failures.push(failure),
                    Err(_) => {}
                }
            }
            DialResult { to, result: Err(failures) }
        });
    }

    fn dial(
        &self,
        endpoint: Endpoint,
        to: &Destination,
        address: SocketAddr,
    ) -> impl Future<Output = Result<AuthenticatedConnection, DialFailure>> + use<> {
        let node = match to {
            Destination::Node(node) => Some(*node),
            Destination::Address(_) => None,
        };
        let expected = KeyExpectation::new(self.identity.node(), node);
        let mut config = ClientConfig::new(client_config(&self.identity, &self.provider, expected.clone()));
        config.transport_config(self.transport.clone());
        let handshake_timeout = self.handshake_timeout;
        async move {
            let failed = |cause| DialFailure { address, cause };
            let connecting = endpoint
                .connect_with(config, address, SERVER_NAME)
                .map_err(|error| failed(DialError::Failed(error.to_string())))?;
            match timeout(handshake_timeout, connecting).await {
                Ok(Ok(connection)) => match expected.proven_key() {
                    Some(node) => Ok(AuthenticatedConnection { connection, node }),
                    None => Err(failed(DialError::Failed("the peer presented no key".to_owned()))),
                },
                Err(_) | Ok(Err(ConnectionError::TimedOut)) => Err(failed(DialError::Timeout)),
                Ok(Err(error)) => Err(failed(match expected.proven_key() {
                    Some(other) if node != Some(other) => DialError::WrongKey(other),
                    _ => DialError::Failed(error.to_string()),
                })),
            }
        }
    }
}

/// Returns the listening endpoint, or a new client endpoint if the peer uses the other address family.
fn endpoint_for(listening: &Endpoint, remote: SocketAddr) -> std::io::Result<Endpoint> {
    if can_reach(listening.local_addr()?, remote) { Ok(listening.clone()) } else { dial_only(remote) }
}

/// Performs the handshake of an incoming connection. Returns `None` if it fails or times out.
pub(super) async fn accept_incoming(
    incoming: Incoming,
    handshake_timeout: Duration,
) -> Option<AuthenticatedConnection> {
    let remote = incoming.remote_address();
    let connected = async { incoming.accept()?.await };
    match timeout(handshake_timeout, connected).await {
        Ok(Ok(connection)) => peer_key(&connection).map(|node| AuthenticatedConnection { connection, node }),
        Ok(Err(error)) => {
            tracing::debug!(%remote, %error, "incoming handshake failed");
            None
        }
        Err(_) => {
            tracing::debug!(%remote, "incoming handshake timed out");
            None
        }
    }
}
