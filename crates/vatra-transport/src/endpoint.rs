//! Transport startup: binds the UDP socket, configures QUIC and spawns the driver task.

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

/// Error returned when the transport fails to start. No task is left running and no port stays bound.
#[derive(Debug, Error)]
#[expect(missing_docs, reason = "undocumented fields are self-explanatory")]
pub enum StartError {
    /// The UDP address could not be bound, because it is in use, is not local or requires privileges.
    #[error("failed to bind UDP address {address}")]
    Bind { address: SocketAddr, source: io::Error },
}

/// Binds the UDP socket and starts the transport on the current tokio runtime.
///
/// No peer is admitted or dialled until [`Mesh::set_admission`] and [`Mesh::set_peers`] are called.
///
/// # Errors
/// Returns [`StartError::Bind`] if the listen address cannot be bound.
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

/// Binds the endpoint that is used for both incoming and outgoing connections.
fn listen(address: SocketAddr, identity: &Identity, transport: &Arc<TransportConfig>) -> io::Result<quinn::Endpoint> {
    let mut server = ServerConfig::with_crypto(tls::server_config(identity));
    server.transport_config(transport.clone()).migration(false);
    let socket = UdpSocket::bind(address)?;
    quinn::Endpoint::new(EndpointConfig::default(), Some(server), socket, Arc::new(TokioRuntime))
}

/// Returns whether a socket bound to `local` can reach `remote`. Only the IPv6 wildcard address reaches both address
/// families.
fn can_reach(local: SocketAddr, remote: SocketAddr) -> bool {
    local.is_ipv4() == remote.is_ipv4() || local.ip() == IpAddr::V6(Ipv6Addr::UNSPECIFIED)
}

/// Binds a client-only endpoint for a peer whose address family the listening socket cannot reach.
fn dial_only(remote: SocketAddr) -> io::Result<quinn::Endpoint> {
    let any: IpAddr = if remote.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    quinn::Endpoint::client(SocketAddr::new(any, 0))
}

fn transport_config() -> TransportConfig {
    let mut transport = TransportConfig::default();
    // Allow one stream more than there are lanes, so that a peer that opens it gets a protocol error instead of
    // blocking.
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
