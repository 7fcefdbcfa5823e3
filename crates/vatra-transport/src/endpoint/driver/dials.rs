//! Attempts to connect to peers, and connections of others that have not proven a key yet.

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
use crate::endpoint::{dial_only, reaches};
use crate::identity::Identity;
use crate::tls::{Expected, client_config, peer_of};

/// Who answers, as a name for TLS: nobody looks at it, but one has to be given.
const ANY_NAME: &str = "node";

/// What it takes to dial.
pub(super) struct Dials {
    identity: Identity,
    provider: Arc<CryptoProvider>,
    transport: Arc<TransportConfig>,
    within: Duration,
    pub(super) tasks: JoinSet<Dialed>,
}

/// What came of an attempt.
pub(super) struct Dialed {
    pub(super) to: Destination,
    pub(super) met: Result<Met, Vec<DialFailure>>,
}

/// A connection whose other end has proven its key.
pub(super) struct Met {
    pub(super) connection: Connection,
    pub(super) node: NodeKey,
}

/// Why an address brought no connection to whom we want.
#[derive(Debug)]
pub(super) struct DialFailure {
    pub(super) address: SocketAddr,
    pub(super) why: NoConnection,
}

#[derive(Debug)]
pub(super) enum NoConnection {
    NoAnswer,
    /// Another node answered, or this one.
    Other(NodeKey),
    Failed(String),
}

impl fmt::Display for DialFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let address = self.address;
        match &self.why {
            NoConnection::NoAnswer => write!(f, "no answer from {address}"),
            NoConnection::Other(_) => write!(f, "{address} is held by another key"),
            NoConnection::Failed(why) => write!(f, "{address}: {why}"),
        }
    }
}

impl Dials {
    pub(super) fn new(identity: Identity, transport: Arc<TransportConfig>, within: Duration) -> Dials {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        Dials { identity, provider, transport, within, tasks: JoinSet::new() }
    }

    /// Dials all addresses of a peer at once; the first connection counts.
    pub(super) fn start(&mut self, listening: &Endpoint, to: Destination, addresses: &[SocketAddr]) {
        let mut attempts = JoinSet::new();
        let mut failures = Vec::new();
        for &address in addresses {
            match endpoint_for(listening, address) {
                Ok(endpoint) => drop(attempts.spawn(self.dial(endpoint, &to, address))),
                Err(error) => failures.push(DialFailure { address, why: NoConnection::Failed(error.to_string()) }),
            }
        }
        self.tasks.spawn(async move {
            while let Some(ended) = attempts.join_next().await {
                match ended {
                    Ok(Ok(met)) => return Dialed { to, met: Ok(met) },
                    Ok(Err(failure)) => failures.push(failure),
                    Err(_) => {}
                }
            }
            Dialed { to, met: Err(failures) }
        });
    }

    fn dial(
        &self,
        endpoint: Endpoint,
        to: &Destination,
        address: SocketAddr,
    ) -> impl Future<Output = Result<Met, DialFailure>> + use<> {
        let node = match to {
            Destination::Node(node) => Some(*node),
            Destination::Address(_) => None,
        };
        let expected = Expected::new(self.identity.node(), node);
        let mut config = ClientConfig::new(client_config(&self.identity, &self.provider, expected.clone()));
        config.transport_config(self.transport.clone());
        let within = self.within;
        async move {
            let failed = |why| DialFailure { address, why };
            let connecting = endpoint
                .connect_with(config, address, ANY_NAME)
                .map_err(|error| failed(NoConnection::Failed(error.to_string())))?;
            match timeout(within, connecting).await {
                Ok(Ok(connection)) => match expected.found() {
                    Some(node) => Ok(Met { connection, node }),
                    None => Err(failed(NoConnection::Failed("no key was shown".to_owned()))),
                },
                Err(_) | Ok(Err(ConnectionError::TimedOut)) => Err(failed(NoConnection::NoAnswer)),
                Ok(Err(error)) => Err(failed(match expected.found() {
                    Some(other) if node != Some(other) => NoConnection::Other(other),
                    _ => NoConnection::Failed(error.to_string()),
                })),
            }
        }
    }
}

/// The socket that we listen on, or one of its own for a peer that has the other kind of IP address.
fn endpoint_for(listening: &Endpoint, remote: SocketAddr) -> std::io::Result<Endpoint> {
    if reaches(listening.local_addr()?, remote) { Ok(listening.clone()) } else { dial_only(remote) }
}

/// Takes in a connection that somebody opens to us, until its key is proven.
pub(super) async fn meet(incoming: Incoming, within: Duration) -> Option<Met> {
    let remote = incoming.remote_address();
    let connected = async { incoming.accept()?.await };
    match timeout(within, connected).await {
        Ok(Ok(connection)) => peer_of(&connection).map(|node| Met { connection, node }),
        Ok(Err(error)) => {
            tracing::debug!(%remote, %error, "an incoming connection failed");
            None
        }
        Err(_) => {
            tracing::debug!(%remote, "an incoming connection took too long");
            None
        }
    }
}
