//! The primary transport: QUIC, with node keys as raw public keys in the TLS handshake (docs/design/transport.md).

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
use vatra_protocol::{Lane, NodeKey};

use crate::connection::{
    Authenticated, CloseCause, CloseCode, Connection, DialError, Introduction, Opener, PathStats,
    Stream, Transport, canonical,
};
use crate::counters::Counters;
use crate::identity::Identity;

mod congestion;
mod socket;
mod stream;
mod tls;

pub(crate) use socket::ProbeSize;
use socket::{ExpectedSender, ProbingSocket};
use stream::QuicStream;

/// QUIC idle timeout, after which a connection is dropped without notifying the peer. Longer than the timeout of
/// [`crate::liveness`] on any path.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Flow control windows per lane and per connection, in bytes. The connection window has extra space for hello
/// responses.
const LANE_WINDOW_BYTES: u32 = 1 << 20;
const CONNECTION_WINDOW_BYTES: u32 = Lane::COUNT as u32 * LANE_WINDOW_BYTES + (64 << 10);

/// Size of the datagram buffer in each direction, in bytes. When it is full, the oldest datagrams are dropped.
const DATAGRAM_BUFFER_BYTES: usize = 16 << 10;
/// The datagram that probes a link's liveness. It is shorter than any copy.
const PROBE: Bytes = Bytes::from_static(&[0]);

/// Lower bound of the RTT that a handshake assumes. A small probe underestimates the time that full packets take.
const INITIAL_RTT_MIN: Duration = Duration::from_millis(100);

/// What is known about a path before the handshake.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PathHint {
    pub(crate) rtt: Option<Duration>,
    /// Whether the last link on the path was spare.
    pub(crate) was_spare: bool,
}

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
        let server = server_config(identity, PathHint::default());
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
        hint: PathHint,
    ) -> Result<Authenticated, DialError> {
        let expectation = tls::KeyExpectation::new(self.identity.node(), expected);
        let mut config = ClientConfig::new(tls::client_config(&self.identity, expectation.clone()));
        config.transport_config(transport_config(hint));

        let sender = self.socket.expect(remote);
        let connecting = self
            .endpoint
            .connect_with(config, remote, &introduction.encode())
            .map_err(|error| DialError::Failed(error.to_string()))?;
        let result = connecting.await;

        // A wrong key fails the handshake with a generic TLS error, so the verifier records which key it saw.
        match (result, expectation.proven_key()) {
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
    pub(crate) async fn accept(
        self,
        incoming: Incoming,
        hint: PathHint,
    ) -> io::Result<Authenticated> {
        let sender = self.socket.expect(incoming.remote_address());
        let config = Arc::new(server_config(&self.identity, hint));
        let connection = incoming.accept_with(config)?.await?;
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
            totals: self.socket.totals.clone(),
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

fn server_config(identity: &Identity, hint: PathHint) -> ServerConfig {
    let mut config = ServerConfig::with_crypto(tls::server_config(identity));
    config
        .transport_config(transport_config(hint))
        .migration(false);
    config
}

fn transport_config(hint: PathHint) -> Arc<TransportConfig> {
    let mut transport = TransportConfig::default();
    if hint.was_spare {
        // MTU discovery costs about 11 kB, which larger packets would never save on a spare link.
        transport.mtu_discovery_config(None);
    }
    if let Some(rtt) = hint.rtt {
        // With the default of RFC 9002, section 6.2.2, every lost handshake packet costs a second.
        transport.initial_rtt(rtt.max(INITIAL_RTT_MIN));
    }

    // Allow one stream more than the limit, so that a peer that opens it gets a protocol error instead of blocking.
    transport
        .max_idle_timeout(Some(
            IDLE_TIMEOUT
                .try_into()
                .expect("the idle timeout fits in a QUIC varint"),
        ))
        .max_concurrent_bidi_streams(VarInt::from_u32(Lane::COUNT_MAX as u32 + 1))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .datagram_receive_buffer_size(Some(DATAGRAM_BUFFER_BYTES))
        .datagram_send_buffer_size(DATAGRAM_BUFFER_BYTES)
        .congestion_controller_factory(Arc::new(congestion::Factory))
        .stream_receive_window(VarInt::from_u32(LANE_WINDOW_BYTES))
        .receive_window(VarInt::from_u32(CONNECTION_WINDOW_BYTES));
    Arc::new(transport)
}

struct QuicConnection {
    connection: quinn::Connection,
    endpoint: quinn::Endpoint,
    totals: Arc<Counters>,
    _sender: ExpectedSender,
}

impl QuicConnection {
    fn stream(
        &self,
        halves: Result<(SendStream, RecvStream), ConnectionError>,
        opener: Opener,
    ) -> io::Result<Box<dyn Stream>> {
        let stream = QuicStream::new(
            self.connection.clone(),
            halves?,
            opener,
            self.totals.clone(),
        );
        Ok(Box::new(stream))
    }
}

impl Connection for QuicConnection {
    fn open(&self) -> BoxFuture<'_, io::Result<Box<dyn Stream>>> {
        self.connection
            .open_bi()
            .map(|halves| self.stream(halves, Opener::Local))
            .boxed()
    }

    fn accept(&self) -> BoxFuture<'_, io::Result<Box<dyn Stream>>> {
        self.connection
            .accept_bi()
            .map(|halves| self.stream(halves, Opener::Peer))
            .boxed()
    }

    fn stats(&self) -> PathStats {
        // Count frames rather than UDP datagrams, which are counted before they are authenticated.
        let frames = self.connection.stats().frame_rx;
        PathStats {
            received: frames.acks + frames.stream + frames.datagram + frames.ping,
            rtt: self.connection.rtt(),
            min_rtt: self.connection.min_rtt(),
            retransmitting_since: congestion::retransmitting_since(&self.connection),
            is_blocked: congestion::is_blocked(&self.connection),
        }
    }

    fn probe(&self) {
        congestion::allow_probe(&self.connection);

        // This fails only if the connection has ended, which its streams report.
        drop(self.connection.send_datagram(PROBE));
    }

    fn close(&self, code: CloseCode) -> BoxFuture<'static, ()> {
        congestion::close(&self.connection, VarInt::from(code.number()));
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
