//! Transport startup: binds the sockets and spawns the driver task.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use thiserror::Error;

use crate::config::{MeshConfig, TlsListener};
use crate::connection::ProcessId;
use crate::counters::Counters;
use crate::events::{MeshEvents, channels};
use crate::handle::{Mesh, MeshState};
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
    let (totals, failed) = (Arc::<Counters>::default(), |source| StartError::Bind {
        address,
        source,
    });
    let mut attempts = if address.port() == 0 {
        PORT_ATTEMPTS
    } else {
        1
    };
    let (listener, listen, plain) = loop {
        let listener = QuicEndpoint::listen(address, &identity, totals.clone()).map_err(failed)?;
        let listen = listener.endpoint.local_addr().map_err(failed)?;
        let plain = fallback.is_some().then(|| tcp::listen(listen)).transpose();
        attempts -= 1;
        if plain.is_ok() || attempts == 0 {
            break (listener, listen, plain);
        }
    };
    let mut errors = Vec::new();
    let mut report =
        |address, error| errors.push(format!("failed to bind TCP address {address}: {error}"));
    let plain = plain.map_err(|error| report(listen, error)).ok().flatten();
    let tls = fallback
        .as_ref()
        .and_then(|fallback| fallback.tls_listener.clone());
    let tls = tls.and_then(|TlsListener { address, config }| {
        Some((
            tcp::listen(address)
                .map_err(|error| report(address, error))
                .ok()?,
            config,
        ))
    });
    let (listeners, tcp_listen_error) = (
        TcpListeners { plain, tls },
        (!errors.is_empty()).then(|| errors.join("; ")),
    );
    let upgrader = fallback
        .as_ref()
        .map(|fallback| Arc::new(Upgrader::new(&identity, fallback.roots.clone())));
    let (proxy, reverse_proxies) = fallback
        .map(|fallback| (fallback.proxy, fallback.reverse_proxies))
        .unwrap_or_default();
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
