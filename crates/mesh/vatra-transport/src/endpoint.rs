//! Transport startup: binds the sockets and spawns the driver task.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use thiserror::Error;
use tokio::net::TcpListener;

use crate::config::{MeshConfig, TlsListener};
use crate::connection::ProcessId;
use crate::counters::Counters;
use crate::events::{MeshEvents, channels};
use crate::handle::{Mesh, MeshState};
use crate::identity::Identity;
use crate::quic::QuicEndpoint;
use crate::race::Network;
use crate::tcp::{self, Upgrader};

mod driver;
mod handshakes;
mod rejections;

use driver::{Driver, TcpListeners};

/// Number of ports that are tried in order to find one that is free for both UDP and TCP.
const PORT_ATTEMPTS: usize = 16;

/// Error returned when the transport fails to start. No task is left running and no port stays bound.
#[derive(Debug, Error)]
#[expect(missing_docs, reason = "undocumented fields are self-explanatory")]
pub enum StartError {
    /// The UDP address could not be bound, because it is in use, is not local or requires privileges.
    #[error("failed to bind UDP address {address}")]
    Bind {
        address: SocketAddr,
        source: io::Error,
    },
}

/// Binds the sockets and starts the transport on the current tokio runtime.
///
/// No peer is admitted or dialled until [`Mesh::set_admission`] and [`Mesh::set_peers`] are called.
///
/// # Errors
/// Fails if the UDP address cannot be bound. If a TCP port is unavailable, the transport starts without it; see
/// [`Mesh::tcp_listen_error`].
pub async fn start(config: MeshConfig) -> Result<(Mesh, MeshEvents), StartError> {
    let MeshConfig {
        identity,
        listen: address,
        limits,
        fallback,
    } = config;
    let totals = Arc::<Counters>::default();
    let BoundPort {
        listener,
        listen,
        plain,
    } = bind_port(address, &identity, &totals, fallback.is_some())?;

    // A TCP port that is unavailable is not fatal: QUIC and outgoing TCP connections work without it.
    let mut errors = Vec::new();
    let mut report =
        |address, error| errors.push(format!("failed to bind TCP address {address}: {error}"));
    let mut listeners = TcpListeners {
        plain: None,
        tls: None,
    };
    match plain {
        Ok(plain) => listeners.plain = plain,
        Err(error) => report(listen, error),
    }

    let mut upgrader = None;
    let mut proxy = None;
    let mut reverse_proxies = Vec::new();
    if let Some(fallback) = fallback {
        if let Some(TlsListener { address, config }) = fallback.tls_listener {
            match tcp::listen(address) {
                Ok(socket) => listeners.tls = Some((socket, config)),
                Err(error) => report(address, error),
            }
        }
        upgrader = Some(Arc::new(Upgrader::new(&identity, fallback.roots)));
        proxy = fallback.proxy;
        reverse_proxies = fallback.reverse_proxies;
    }
    let tcp_listen_error = if errors.is_empty() {
        None
    } else {
        Some(errors.join("; "))
    };

    let process = ProcessId(rand::random());
    let network = Arc::new(Network {
        listener,
        listen,
        upgrader,
        proxy,
        resolver: Arc::default(),
        process,
    });

    let (senders, receivers) = channels(&limits);
    let shared = Arc::new(MeshState::new(
        identity.node(),
        &network,
        tcp_listen_error,
        totals,
    ));
    tracing::info!(node = %identity.node(), local_address = %listen, tcp = listeners.plain.is_some(), "listening for peers");

    let driver = Driver::new(
        network,
        listeners,
        reverse_proxies,
        shared.clone(),
        limits,
        senders,
    );
    let task = tokio::spawn(driver.run()).abort_handle();
    Ok((Mesh::new(shared, task), receivers))
}

/// The sockets of the mesh port.
struct BoundPort {
    listener: QuicEndpoint,
    /// The bound address of `listener`.
    listen: SocketAddr,
    /// The TCP socket, or `None` if the fallback transport is disabled.
    plain: io::Result<Option<TcpListener>>,
}

/// Binds the UDP socket and, if `with_tcp` is set, a TCP socket with the same port.
///
/// If the operating system chooses the port, tries several until one is also free for TCP.
fn bind_port(
    address: SocketAddr,
    identity: &Identity,
    totals: &Arc<Counters>,
    with_tcp: bool,
) -> Result<BoundPort, StartError> {
    let failed = |source| StartError::Bind { address, source };
    let mut attempts = if address.port() == 0 {
        PORT_ATTEMPTS
    } else {
        1
    };

    loop {
        let listener = QuicEndpoint::listen(address, identity, totals.clone()).map_err(failed)?;
        let listen = listener.endpoint.local_addr().map_err(failed)?;
        let plain = if with_tcp {
            tcp::listen(listen).map(Some)
        } else {
            Ok(None)
        };

        attempts -= 1;
        if plain.is_ok() || attempts == 0 {
            return Ok(BoundPort {
                listener,
                listen,
                plain,
            });
        }
    }
}
