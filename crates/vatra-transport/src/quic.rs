//! The primary transport: QUIC, with node keys as raw public keys in the TLS handshake (ADR 0051).

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use quinn::crypto::rustls::HandshakeData;
use quinn::{
    ClientConfig, ConnectionError, EndpointConfig, Incoming, RecvStream, Runtime as _, SendStream,
    ServerConfig, TokioRuntime, TransportConfig, VarInt,
};
use tokio::io::{Join, join};
use vatra_model::NodeKey;

use crate::connection::{
    Authenticated, CloseCause, CloseCode, Connection, DialError, Introduction, PathStats, Stream,
    Transport, canonical,
};
use crate::counters::Counters;
use crate::identity::Identity;
use crate::lane::Lane;

mod congestion;
mod socket;
mod tls;

pub(crate) use socket::ProbeSize;
use socket::{ExpectedSender, ProbingSocket};

/// QUIC idle timeout, after which a connection is dropped without notifying the peer. Longer than the timeout of
/// [`crate::liveness`] on any path.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Flow control windows per lane and per connection, in bytes. The connection window has extra space for hello
/// responses.
const LANE_WINDOW_BYTES: u32 = 1 << 20;
const CONNECTION_WINDOW_BYTES: u32 = Lane::COUNT as u32 * LANE_WINDOW_BYTES + (64 << 10);

/// Size of the datagram receive buffer, in bytes. Datagrams are only liveness probes and are never read, so the oldest
/// are overwritten.
const DATAGRAM_BUFFER_BYTES: usize = 64;

/// A UDP socket with a QUIC endpoint. Clones refer to the same socket.
#[derive(Clone)]
pub(crate) struct QuicEndpoint {
    pub(crate) endpoint: quinn::Endpoint,
    pub(crate) socket: Arc<ProbingSocket>,
    identity: Identity,
}

impl QuicEndpoint {
    /// Binds an endpoint for both incoming and outgoing connections.
    pub(crate) fn listen(
        address: SocketAddr,
        identity: &Identity,
        totals: Arc<Counters>,
    ) -> io::Result<QuicEndpoint> {
        let mut server = ServerConfig::with_crypto(tls::server_config(identity));
        server.transport_config(transport_config()).migration(false);
        QuicEndpoint::bind(address, Some(server), identity, totals)
    }

    /// Binds another endpoint of this node, for outgoing connections only.
    pub(crate) fn rebind(&self, address: SocketAddr) -> io::Result<QuicEndpoint> {
        QuicEndpoint::bind(address, None, &self.identity, self.socket.totals.clone())
    }

    fn bind(
        address: SocketAddr,
        server: Option<ServerConfig>,
        identity: &Identity,
        totals: Arc<Counters>,
    ) -> io::Result<QuicEndpoint> {
        let socket = Arc::new(ProbingSocket::new(
            TokioRuntime.wrap_udp_socket(UdpSocket::bind(address)?)?,
            totals,
        ));
        let config = EndpointConfig::default();
        let runtime = Arc::new(TokioRuntime);
        let endpoint =
            quinn::Endpoint::new_with_abstract_socket(config, server, socket.clone(), runtime)?;
        Ok(QuicEndpoint {
            endpoint,
            socket,
            identity: identity.clone(),
        })
    }

    /// Performs the handshake with the node at `remote`, which must have the key `expected` if that is given.
    pub(crate) async fn connect(
        &self,
        remote: SocketAddr,
        expected: Option<NodeKey>,
        introduction: Introduction,
    ) -> Result<Authenticated, DialError> {
        let expectation = tls::KeyExpectation::new(self.identity.node(), expected);
        let mut config = ClientConfig::new(tls::client_config(&self.identity, expectation.clone()));
        config.transport_config(transport_config());

        let sender = self.socket.expect(remote);
        let connecting = self
            .endpoint
            .connect_with(config, remote, &introduction.encode());
        match (
            connecting
                .map_err(|error| DialError::Failed(error.to_string()))?
                .await,
            expectation.proven_key(),
        ) {
            (Ok(connection), Some(node)) => Ok(self.authenticated(connection, sender, node)),
            (Ok(_), None) => Err(DialError::Failed("the peer presented no key".to_owned())),
            (Err(ConnectionError::TimedOut), _) => Err(DialError::HandshakeTimeout),
            (Err(_), Some(other)) if expected != Some(other) => Err(DialError::WrongKey(other)),
            (Err(error), _) => Err(DialError::Failed(error.to_string())),
        }
    }

    /// Waits for the first packet of an incoming connection. Never completes once the endpoint has stopped.
    pub(crate) async fn incoming(&self) -> quinn::Incoming {
        match self.endpoint.accept().await {
            Some(incoming) => incoming,
            None => std::future::pending().await,
        }
    }

    /// Performs the handshake of an incoming connection.
    pub(crate) async fn accept(self, incoming: Incoming) -> io::Result<Authenticated> {
        let sender = self.socket.expect(incoming.remote_address());
        let connection = incoming.accept()?.await?;
        let node = tls::peer_key(&connection)
            .ok_or_else(|| io::Error::other("the peer presented no key"))?;
        let handshake = connection
            .handshake_data()
            .and_then(|data| data.downcast::<HandshakeData>().ok());
        let introduction = handshake.and_then(|data| Introduction::decode(&data.server_name?));
        Ok(Authenticated {
            introduction,
            ..self.authenticated(connection, sender, node)
        })
    }

    fn authenticated(
        &self,
        connection: quinn::Connection,
        sender: ExpectedSender,
        node: NodeKey,
    ) -> Authenticated {
        congestion::mark_established(&connection);
        let remote = canonical(connection.remote_address());
        let connection = Arc::new(QuicConnection {
            connection,
            endpoint: self.endpoint.clone(),
            _sender: sender,
        });
        Authenticated {
            connection,
            node,
            remote,
            transport: Transport::Quic,
            introduction: None,
        }
    }
}

fn transport_config() -> Arc<TransportConfig> {
    let mut transport = TransportConfig::default();
    // Allow one stream more than there are lanes, so that a peer that opens it gets a protocol error instead of
    // blocking.
    transport
        .max_idle_timeout(Some(
            IDLE_TIMEOUT
                .try_into()
                .expect("the idle timeout fits in a QUIC varint"),
        ))
        .max_concurrent_bidi_streams(VarInt::from_u32(Lane::COUNT as u32 + 1))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .datagram_receive_buffer_size(Some(DATAGRAM_BUFFER_BYTES))
        .congestion_controller_factory(Arc::new(congestion::Factory))
        .stream_receive_window(VarInt::from_u32(LANE_WINDOW_BYTES))
        .receive_window(VarInt::from_u32(CONNECTION_WINDOW_BYTES));
    Arc::new(transport)
}

struct QuicConnection {
    connection: quinn::Connection,
    endpoint: quinn::Endpoint,
    _sender: ExpectedSender,
}

impl Connection for QuicConnection {
    fn open(&self) -> BoxFuture<'_, io::Result<Box<dyn Stream>>> {
        self.connection.open_bi().map(boxed_stream).boxed()
    }

    fn accept(&self) -> BoxFuture<'_, io::Result<Box<dyn Stream>>> {
        self.connection.accept_bi().map(boxed_stream).boxed()
    }

    fn stats(&self) -> PathStats {
        // Count frames rather than UDP datagrams, which are counted before they are authenticated.
        let frames = self.connection.stats().frame_rx;
        PathStats {
            received: frames.acks + frames.stream + frames.datagram + frames.ping,
            rtt: self.connection.rtt(),
            min_rtt: self.connection.min_rtt(),
            retransmitting_since: congestion::retransmitting_since(&self.connection),
        }
    }

    fn probe(&self) {
        // If the send buffer is full, other traffic is already in flight.
        drop(self.connection.send_datagram(Bytes::from_static(&[0])));
    }

    fn close(&self, code: CloseCode) -> BoxFuture<'static, ()> {
        congestion::close(&self.connection, VarInt::from(code as u8));
        let endpoint = self.endpoint.clone();
        async move { endpoint.wait_idle().await }.boxed()
    }

    fn close_cause(&self) -> Option<CloseCause> {
        Some(match self.connection.close_reason()? {
            ConnectionError::ApplicationClosed(closed) => {
                CloseCause::ByPeer(CloseCode::decode(closed.error_code.into()))
            }
            ConnectionError::TimedOut => {
                CloseCause::Failed("timed out waiting for the peer".to_owned())
            }
            ConnectionError::LocallyClosed => CloseCause::Local,
            error => CloseCause::Failed(error.to_string()),
        })
    }
}

fn boxed_stream(
    opened: Result<(SendStream, RecvStream), ConnectionError>,
) -> io::Result<Box<dyn Stream>> {
    let (send, receive) = opened?;
    Ok(Box::new(join(receive, send)))
}

impl Stream for Join<RecvStream, SendStream> {
    fn set_lane(&mut self, lane: Lane) {
        // Streams with higher values are sent first. This fails only if the stream has ended, which the next write
        // reports.
        let _ = self.writer().set_priority(-i32::from(lane as u8));
    }
}
