//! Transport configuration: identity, listen address, limits, peers and admission.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use rustls::ServerConfig;
use vatra_egress::tls::Roots;
use vatra_protocol::{MemberCode, NodeKey, limits};

use crate::address::DialAddress;
use crate::identity::Identity;
use crate::tcp::Proxy;

/// Configuration for [`crate::start`].
#[derive(Clone, Debug)]
pub struct MeshConfig {
    /// This node's key pair.
    pub identity: Identity,
    /// UDP and TCP address to listen on. Port 0 selects a free port, which [`crate::Mesh::local_address`] returns.
    pub listen: SocketAddr,
    /// Resource limits.
    pub limits: MeshLimits,
    /// Settings of the fallback transport, or `None` to use only QUIC.
    pub fallback: Option<FallbackConfig>,
}

/// Configuration of the fallback transport: libp2p over TCP or WebSocket.
#[derive(Clone, Debug)]
pub struct FallbackConfig {
    /// Proxy for outgoing connections. Direct routes are still tried, and are preferred.
    pub proxy: Option<Proxy>,
    /// Certificate authorities for `wss` addresses and `https` proxies. Peers are authenticated by key regardless.
    pub roots: Roots,
    /// An additional listener for WebSocket connections over TLS.
    pub tls_listener: Option<TlsListener>,
    /// Addresses of reverse proxies in front of this node, which get higher limits on handshakes. Loopback addresses
    /// always do.
    pub reverse_proxies: Vec<IpAddr>,
}

/// Returns the current TLS configuration of a listener, or `None` if it has no usable certificate. It may block.
pub type ServerConfigProvider = Arc<dyn Fn() -> Option<Arc<ServerConfig>> + Send + Sync>;

/// A listener for WebSocket connections over TLS.
#[derive(Clone)]
pub struct TlsListener {
    /// TCP address to listen on.
    pub address: SocketAddr,
    /// Called for each connection, so that a renewed certificate takes effect.
    pub config: ServerConfigProvider,
}

impl fmt::Debug for TlsListener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TlsListener({})", self.address)
    }
}

impl Default for FallbackConfig {
    /// Returns a configuration without proxies, which trusts no certificate authority.
    fn default() -> FallbackConfig {
        let roots = Roots::empty();
        FallbackConfig {
            proxy: None,
            roots,
            tls_listener: None,
            reverse_proxies: Vec::new(),
        }
    }
}

/// One address of a peer. A peer with several addresses has one entry for each, in order of preference.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerAddress {
    /// The peer's key, or `None` if only the address is known. In that case the key is learned in the handshake, and
    /// the node becomes a peer if it is admitted.
    pub node: Option<NodeKey>,
    /// Address on which the peer listens.
    pub address: DialAddress,
    /// Whether to dial the peer. If `false`, only incoming connections from it are used.
    pub dial: bool,
}

/// The role of a link that shares a metered uplink with other links.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UplinkRole {
    /// Whether the link is spare. Otherwise it is listed, and carries the uplink's traffic.
    pub is_spare: bool,
    /// Whether this node is the one behind the uplink.
    pub is_local: bool,
    /// The peer's member.
    pub member: MemberCode,
}

/// Admission policy: which keys may link with this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Admission {
    /// Keys that may link.
    pub allowed: BTreeSet<NodeKey>,
    /// Keys that may not link, even if `admits_others` is set.
    pub denied: BTreeSet<NodeKey>,
    /// Whether any other key may link provisionally, for up to [`PROVISIONAL_LINK_TIMEOUT`]. During that time the
    /// application must identify the peer and add it to `allowed` or `denied`.
    pub admits_others: bool,
}

/// Maximum lifetime of a link whose key is not yet allowed. Long enough to transfer a charter over a low-bandwidth
/// link.
pub const PROVISIONAL_LINK_TIMEOUT: Duration = Duration::from_secs(30);

/// Limits on the connections and memory that peers and the application can consume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MeshLimits {
    /// Maximum number of linked peers. If too low, members cannot reach this node. Higher values use more memory.
    pub links_max: usize,
    /// Maximum number of frames queued per lane and link. Beyond it, sending fails with
    /// [`crate::SendError::QueueFull`].
    pub lane_queue_frames: usize,
    /// Maximum bytes queued per lane and link. Beyond it, sending fails with [`crate::SendError::QueueFull`].
    pub lane_queue_bytes: usize,
    /// Maximum payload of a frame, in bytes. The link of a peer that announces a larger frame is closed.
    pub frame_bytes_max: usize,
    /// Maximum number of incoming QUIC connections that have not completed the handshake. TCP may have four times as many.
    pub pending_incoming_max: u32,
    /// Maximum number of concurrent outgoing connection attempts.
    pub dials_in_flight_max: usize,
    /// Maximum number of received frames buffered in each of the three frame receivers.
    pub received_frames_max: usize,
    /// Maximum bytes of received frames that the application has not dropped, for each of the three frame receivers.
    pub received_bytes_max: usize,
}

impl Default for MeshLimits {
    fn default() -> MeshLimits {
        MeshLimits {
            links_max: limits::LINKS_MAX,
            lane_queue_frames: 1_024,
            lane_queue_bytes: 4 << 20,
            frame_bytes_max: limits::FRAME_BYTES_MAX,
            pending_incoming_max: 64,
            dials_in_flight_max: 64,
            received_frames_max: 1_024,
            received_bytes_max: 8 << 20,
        }
    }
}
