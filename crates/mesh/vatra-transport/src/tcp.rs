//! The fallback transport: libp2p over TCP or WebSocket, with Noise and Yamux (docs/design/transport.md).
//!
//! This module owns the sockets, and uses libp2p without a swarm to upgrade one established stream at a time. Noise
//! authenticates the node keys inside any TLS session, so a proxy that terminates TLS can neither read nor forge frames.

use std::future::{Ready, poll_fn, ready};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use libp2p_core::multiaddr::Protocol;
use libp2p_core::muxing::StreamMuxerBox;
use libp2p_core::transport::{
    Boxed, DialOpts, ListenerId, PortUse, TransportError, TransportEvent,
};
use libp2p_core::upgrade::Version;
use libp2p_core::{Endpoint, Multiaddr, Transport as _};
use libp2p_identity::{PeerId, PublicKey};
use rustls::pki_types::ServerName;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio_rustls::{TlsAcceptor, TlsConnector};
use tokio_util::compat::{Compat, TokioAsyncReadCompatExt as _};
use tokio_util::io::InspectReader;
use vatra_egress::tls::{Roots, client_config};
use vatra_protocol::NodeKey;

use crate::address::{DialAddress, Host, Scheme};
use crate::config::ServerConfigProvider;
use crate::connection::{Authenticated, DialError, Introduction, Transport, canonical};
use crate::identity::{Identity, valid_node_key};

mod pacing;
mod proxy;
mod session;

pub use proxy::Proxy;
pub(crate) use proxy::ProxyServer;
use session::Session;

/// Maximum TCP segment size, in bytes. The fallback must work on paths that drop QUIC's datagrams without reporting
/// their MTU, where full-sized segments would be dropped too.
pub(crate) const SEGMENT_BYTES: u32 = 1_024;
/// Segment size after a connection with [`SEGMENT_BYTES`] has timed out. It fits the smallest IPv4 MTU of 576 bytes.
pub(crate) const SMALL_SEGMENT_BYTES: u32 = 512;

/// Length of the kernel's queue of connections that have not been accepted.
const BACKLOG: u32 = 128;
/// Noise prologue. It prevents a handshake with any other libp2p application.
const PROLOGUE: &[u8] = b"vatra";
/// Maximum size of an incoming WebSocket message, in bytes. A message contains at most a few Noise frames of 64 KiB.
const WEBSOCKET_MESSAGE_BYTES_MAX: usize = 512 << 10;
/// Yamux stream limit, which is set only to bound memory.
///
/// Yamux reserves 256 KiB per permitted stream out of 1 GiB, and lets receive windows grow into the remainder. This
/// value leaves 8 MiB. [`session`] limits the actual number of streams.
const YAMUX_STREAMS: usize = 4_096 - 32;

/// A byte stream below the libp2p handshake.
pub(crate) trait Io: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Io for T {}

/// Binds a TCP listener.
pub(crate) fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = new_socket(address, SEGMENT_BYTES)?;

    // A restarted node must be able to bind while its old connections are in TIME_WAIT.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Connects to `remote`, from the address `source` if that is given.
pub(crate) async fn connect(
    remote: SocketAddr,
    source: Option<IpAddr>,
    segment_bytes: u32,
) -> io::Result<TcpStream> {
    let socket = new_socket(remote, segment_bytes)?;
    if let Some(source) = source {
        socket.bind(SocketAddr::new(source, 0))?;
    }
    socket.connect(remote).await
}

fn new_socket(address: SocketAddr, segment_bytes: u32) -> io::Result<TcpSocket> {
    let socket = if address.is_ipv4() {
        TcpSocket::new_v4()
    } else {
        TcpSocket::new_v6()
    }?;

    // Frames are coalesced before they are written, so Nagle's algorithm would only delay urgent ones.
    socket.set_nodelay(true)?;
    SockRef::from(&socket).set_tcp_mss(segment_bytes)?;
    Ok(socket)
}

/// Performs the handshakes that turn a TCP stream into an authenticated connection.
pub(crate) struct Upgrader {
    own: NodeKey,
    noise: libp2p_noise::Config,
    tls: TlsConnector,
}

impl Upgrader {
    /// Creates an upgrader that verifies the certificates of `wss` addresses and of proxies against `roots`.
    pub(crate) fn new(identity: &Identity, roots: Roots) -> Upgrader {
        let noise = libp2p_noise::Config::new(identity.keypair())
            .expect("signing with an Ed25519 key cannot fail");
        Upgrader {
            own: identity.node(),
            noise: noise.with_prologue(PROLOGUE.to_vec()),
            tls: Arc::new(client_config(&roots)).into(),
        }
    }

    /// Performs the dialling side of the handshakes on `stream`, which leads to `address`.
    ///
    /// The peer must have the key `expected` if that is given. `remote` is the address of the socket's other end.
    pub(crate) async fn dial(
        &self,
        stream: Box<dyn Io>,
        remote: SocketAddr,
        address: &DialAddress,
        expected: Option<NodeKey>,
        introduction: Introduction,
    ) -> Result<Authenticated, DialError> {
        let session = Session::new();
        let mut stream = count_received(stream, &session);
        let mut multiaddr = address.tcp_multiaddr();
        let mut transport = Transport::Tcp;
        if let Scheme::WebSocket { has_tls, path } = &address.scheme {
            if *has_tls {
                stream = self.start_tls(stream, &address.host).await?;
            }
            multiaddr.push(Protocol::Ws(path.into()));
            transport = Transport::WebSocket;
        }

        let options = DialOpts {
            role: Endpoint::Dialer,
            port_use: PortUse::New,
        };
        let handshake = self
            .stack(stream, transport)
            .dial(multiaddr, options)
            .map_err(io::Error::other)?;
        let (peer, muxer) = handshake.await.map_err(root_cause)?;
        let node = node_key(peer)?;
        if node == self.own || expected.is_some_and(|expected| expected != node) {
            return Err(DialError::WrongKey(node));
        }

        let connection = session.dial(muxer, introduction).await?;
        Ok(Authenticated {
            connection,
            node,
            remote,
            transport,
            introduction: None,
        })
    }

    /// Performs the listening side of the handshakes, starting with TLS if `tls` is given.
    ///
    /// Without TLS, the first byte distinguishes an HTTP upgrade request from a libp2p handshake.
    pub(crate) async fn accept(
        &self,
        stream: TcpStream,
        tls: Option<ServerConfigProvider>,
    ) -> io::Result<Authenticated> {
        let remote = canonical(stream.peer_addr()?);
        let mut first = [0];
        stream.peek(&mut first).await?;

        // A WebSocket upgrade starts with `GET`. A libp2p handshake starts with the length of its first message, 19.
        let transport = if tls.is_some() || first == *b"G" {
            Transport::WebSocket
        } else {
            Transport::Tcp
        };

        let session = Session::new();
        let mut stream = count_received(Box::new(stream), &session);
        if let Some(tls) = tls {
            let Some(config) = tokio::task::spawn_blocking(move || tls()).await? else {
                return Err(io::Error::other(
                    "the TLS listener has no usable certificate",
                ));
            };
            stream = Box::new(TlsAcceptor::from(config).accept(stream).await?);
        }

        let mut multiaddr = DialAddress::from(remote).tcp_multiaddr();
        if transport == Transport::WebSocket {
            multiaddr.push(Protocol::Ws("/".into()));
        }

        let mut stack = self.stack(stream, transport);
        stack
            .listen_on(ListenerId::next(), multiaddr)
            .map_err(io::Error::other)?;

        let incoming = poll_fn(|cx| Pin::new(&mut stack).poll(cx))
            .await
            .into_incoming();
        let (handshake, _) =
            incoming.expect("an established stream is the first event of its transport");
        let (peer, muxer) = handshake.await.map_err(root_cause)?;
        let node = node_key(peer)?;
        let (connection, introduction) = session.accept(muxer).await?;
        Ok(Authenticated {
            connection,
            node,
            remote,
            transport,
            introduction,
        })
    }

    /// Starts a TLS session in which the server must present a certificate for `host`.
    pub(crate) async fn start_tls(
        &self,
        stream: Box<dyn Io>,
        host: &Host,
    ) -> io::Result<Box<dyn Io>> {
        let name = match host {
            Host::Ip(ip) => ServerName::from(*ip),
            Host::Name(name) => ServerName::try_from(name.clone()).map_err(io::Error::other)?,
        };
        let connected = self.tls.connect(name, stream).await;
        Ok(Box::new(connected.map_err(|error| {
            io::Error::other(format!("TLS handshake failed: {error}"))
        })?))
    }

    /// Builds the libp2p transport whose only connection is `stream`.
    fn stack(&self, stream: Box<dyn Io>, transport: Transport) -> Boxed<(PeerId, StreamMuxerBox)> {
        let mut yamux = libp2p_yamux::Config::default();
        yamux.set_max_num_streams(YAMUX_STREAMS);
        let established = Established {
            stream: Some(stream.compat()),
            listener: None,
        };

        // Lazy negotiation saves two round trips.
        if transport == Transport::WebSocket {
            let mut websocket = libp2p_websocket::Config::new(established);
            websocket.set_max_data_size(WEBSOCKET_MESSAGE_BYTES_MAX);
            websocket
                .upgrade(Version::V1Lazy)
                .authenticate(self.noise.clone())
                .multiplex(yamux)
                .boxed()
        } else {
            established
                .upgrade(Version::V1Lazy)
                .authenticate(self.noise.clone())
                .multiplex(yamux)
                .boxed()
        }
    }
}

/// Reports every read from `stream` to `session`. On a slow link, a large encrypted frame takes seconds to arrive, and
/// the peer must not appear silent in the meantime.
fn count_received(stream: Box<dyn Io>, session: &Arc<Session>) -> Box<dyn Io> {
    let session = session.clone();
    Box::new(InspectReader::new(stream, move |bytes: &[u8]| {
        session.count_received(bytes.len())
    }))
}

/// Extracts the node key from a peer id, which contains an Ed25519 key verbatim.
fn node_key(peer: PeerId) -> io::Result<NodeKey> {
    if let Ok(public) = PublicKey::try_decode_protobuf(peer.as_ref().digest())
        && let Ok(ed25519) = public.try_into_ed25519()
        && let Some(node) = valid_node_key(ed25519.to_bytes())
    {
        return Ok(node);
    }

    Err(io::Error::other("the peer has no valid node key"))
}

/// Replaces libp2p's nested error with its innermost cause, which is the only informative one.
fn root_cause(error: io::Error) -> io::Error {
    let causes = std::iter::successors(Some(&error as &dyn std::error::Error), |error| {
        error.source()
    });
    io::Error::other(format!(
        "libp2p handshake failed: {}",
        causes.last().unwrap_or(&error)
    ))
}

/// A libp2p transport that yields one stream that is already connected, either when dialled or as an incoming
/// connection.
struct Established {
    stream: Option<Compat<Box<dyn Io>>>,
    listener: Option<(ListenerId, Multiaddr)>,
}

impl Established {
    fn take(&mut self) -> Ready<io::Result<Compat<Box<dyn Io>>>> {
        ready(
            self.stream
                .take()
                .ok_or_else(|| io::ErrorKind::NotConnected.into()),
        )
    }
}

impl libp2p_core::Transport for Established {
    type Output = Compat<Box<dyn Io>>;
    type Error = io::Error;
    type ListenerUpgrade = Ready<io::Result<Self::Output>>;
    type Dial = Ready<io::Result<Self::Output>>;

    fn listen_on(
        &mut self,
        id: ListenerId,
        address: Multiaddr,
    ) -> Result<(), TransportError<io::Error>> {
        self.listener = Some((id, address));
        Ok(())
    }

    fn remove_listener(&mut self, _: ListenerId) -> bool {
        self.listener.take().is_some()
    }

    fn dial(&mut self, _: Multiaddr, _: DialOpts) -> Result<Self::Dial, TransportError<io::Error>> {
        Ok(self.take())
    }

    fn poll(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<TransportEvent<Self::ListenerUpgrade, io::Error>> {
        let Some((listener_id, address)) = self.listener.take() else {
            return Poll::Pending;
        };

        let local_addr = address.clone();
        let send_back_addr = address;
        Poll::Ready(TransportEvent::Incoming {
            listener_id,
            upgrade: self.take(),
            local_addr,
            send_back_addr,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;
    use tokio::time::timeout;

    use super::*;
    use crate::connection::ProcessId;
    use crate::frame::{FrameReader, write_frames};
    use crate::{FallbackConfig, MeshConfig, MeshEvent, MeshLimits, start};

    #[tokio::test]
    async fn peer_with_more_lanes_links_over_the_fallback() {
        let config = MeshConfig {
            identity: Identity::from_seed(&mut [1; 32]),
            listen: ([127, 0, 0, 1], 0).into(),
            limits: MeshLimits::default(),
            fallback: Some(FallbackConfig::default()),
        };
        let (mesh, mut events) = start(config).await.expect("a free port");
        let later = Identity::from_seed(&mut [2; 32]);
        mesh.set_allowed([later.node()].into());

        let exchange = async {
            let remote = mesh.local_address();
            let socket = connect(remote, None, SEGMENT_BYTES).await.unwrap();
            let introduction = Introduction {
                process: ProcessId(1),
                is_migration: false,
            };
            let peer = Upgrader::new(&later, Roots::empty())
                .dial(Box::new(socket), remote, &remote.into(), None, introduction)
                .await
                .unwrap();

            // The control lane comes last, so its frame shows that the link has survived the unknown lanes.
            let mut streams = Vec::new();
            for lane in (8..12).chain([0]) {
                let mut stream = peer.connection.open().await.unwrap();
                let frames = [vec![1, 0, lane, 12], vec![lane]].map(Bytes::from);
                write_frames(&mut stream, &mut Vec::new(), &frames)
                    .await
                    .unwrap();

                let mut reader = FrameReader::new(stream, 256);
                let response = reader.next().await.unwrap().unwrap();
                assert_eq!(response[..4], [1, 0, lane, u8::from(lane == 0)]);
                streams.push(reader);
            }

            assert!(matches!(events.recv().await, Some(MeshEvent::Link(_))));
            let Some(MeshEvent::Frame(frame)) = events.recv().await else {
                panic!("the link should deliver a frame");
            };
            assert_eq!(frame.bytes[..], [0]);
        };
        timeout(Duration::from_secs(30), exchange)
            .await
            .expect("the link should come up in time");
    }
}
