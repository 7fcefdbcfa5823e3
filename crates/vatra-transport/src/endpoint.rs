//! Starts the mesh: binds the port, says how QUIC is to behave, spawns the owner's task.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use quinn::{EndpointConfig, ServerConfig, TokioRuntime, TransportConfig, VarInt};
use thiserror::Error;

use crate::config::MeshConfig;
use crate::congestion;
use crate::events::{MeshEvents, channels};
use crate::handle::{Mesh, MeshState};
use crate::identity::Identity;
use crate::lane::Lane;
use crate::tls;

mod driver;
mod rejections;

use driver::Driver;

/// Silence after which QUIC itself gives a connection up, without a word to the peer: longer than it takes
/// [`crate::silence`] on any line.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// What a peer may have sent on one lane and not yet been taken by the caller. All lanes together leave a little for the
/// answers to hellos.
const LANE_WINDOW_BYTES: u32 = 1 << 20;
const CONNECTION_WINDOW_BYTES: u32 = Lane::COUNT as u32 * LANE_WINDOW_BYTES + (64 << 10);

/// Room for datagrams, which nobody reads: all that counts is that they come. The oldest make room.
const DATAGRAM_BUFFER_BYTES: usize = 64;

/// Why the mesh did not start. Nothing runs and no port is held.
#[derive(Debug, Error)]
#[expect(missing_docs, reason = "undocumented fields are self-explanatory")]
pub enum StartError {
    /// The UDP address cannot be bound: it is taken, not ours, or not permitted. The operator must act.
    #[error("failed to bind UDP address {address}")]
    Bind { address: SocketAddr, source: io::Error },
}

/// Binds the port and starts the mesh on the current tokio runtime. Nobody is allowed or dialled until
/// [`Mesh::set_admission`] and [`Mesh::set_peers`].
pub async fn start(config: MeshConfig) -> Result<(Mesh, MeshEvents), StartError> {
    let address = config.listen;
    let failed = |source| StartError::Bind { address, source };
    let transport = Arc::new(transport_config());
    let listening = listen(address, &config.identity, &transport).map_err(failed)?;
    let local_address = listening.local_addr().map_err(failed)?;
    let (senders, receivers) = channels(&config.limits);
    let shared = Arc::new(MeshState::new(config.identity.node(), local_address));
    tracing::info!(node = %config.identity.node(), %local_address, "listening for peers");
    let driver = Driver::new((listening, transport, config.identity), shared.clone(), config.limits, senders);
    let task = tokio::spawn(driver.run()).abort_handle();
    Ok((Mesh::new(shared, task), receivers))
}

/// Opens the socket by which peers reach us, and we them.
fn listen(address: SocketAddr, identity: &Identity, transport: &Arc<TransportConfig>) -> io::Result<quinn::Endpoint> {
    let mut server = ServerConfig::with_crypto(tls::server_config(identity));
    server.transport_config(transport.clone()).migration(false);
    let socket = UdpSocket::bind(address)?;
    quinn::Endpoint::new(EndpointConfig::default(), Some(server), socket, Arc::new(TokioRuntime))
}

/// Whether a socket that is bound to `local` reaches `remote`: only one bound to all of IPv6 reaches both kinds.
fn can_reach(local: SocketAddr, remote: SocketAddr) -> bool {
    local.is_ipv4() == remote.is_ipv4() || local.ip() == IpAddr::V6(Ipv6Addr::UNSPECIFIED)
}

/// Opens a socket for dialling peers that the listening one does not reach.
fn dial_only(remote: SocketAddr) -> io::Result<quinn::Endpoint> {
    let any: IpAddr = if remote.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    quinn::Endpoint::client(SocketAddr::new(any, 0))
}

fn transport_config() -> TransportConfig {
    let mut transport = TransportConfig::default();
    // One stream more than there are lanes: a peer that opens it is told that it breaks the protocol.
    transport
        .max_idle_timeout(Some(IDLE_TIMEOUT.try_into().expect("the idle timeout fits in a QUIC varint")))
        .max_concurrent_bidi_streams(VarInt::from_u32(Lane::COUNT as u32 + 1))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .datagram_receive_buffer_size(Some(DATAGRAM_BUFFER_BYTES))
        .congestion_controller_factory(Arc::new(congestion::Factory))
        .stream_receive_window(VarInt::from_u32(LANE_WINDOW_BYTES))
        .receive_window(VarInt::from_u32(CONNECTION_WINDOW_BYTES));
    transport
}
