//! Acceptance of incoming connections, subject to the limits on handshakes.

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use tokio::net::{TcpListener, TcpStream};

use super::Driver;
use crate::config::ServerConfigProvider;
use crate::connection::canonical;
use crate::counters::increment;
use crate::quic::PathHint;

/// Pause after a failure to accept a connection, which usually means that the process has no file descriptors left.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// Factor by which the limit on TCP handshakes exceeds that on QUIC handshakes, because they take more round trips.
const TCP_PENDING_FACTOR: usize = 4;

/// The listening sockets of the fallback transport.
pub(crate) struct TcpListeners {
    /// Accepts libp2p and unencrypted WebSocket connections on the mesh port.
    pub(crate) plain: Option<TcpListener>,
    /// Accepts WebSocket connections over TLS.
    pub(crate) tls: Option<(TcpListener, ServerConfigProvider)>,
}

/// An accepted TCP connection whose handshakes have not started.
pub(super) struct IncomingTcp {
    stream: TcpStream,
    remote: SocketAddr,
    tls: Option<ServerConfigProvider>,
}

impl TcpListeners {
    /// Waits for the next connection on any listener. This method is cancel safe.
    pub(super) async fn accept(&self) -> IncomingTcp {
        let (tls_listener, tls) = self
            .tls
            .as_ref()
            .map(|(listener, tls)| (listener, tls))
            .unzip();
        loop {
            let (accepted, tls) = tokio::select! {
                accepted = accept(self.plain.as_ref()) => (accepted, None),
                accepted = accept(tls_listener) => (accepted, tls.cloned()),
            };
            match accepted {
                Ok((stream, remote)) => {
                    return IncomingTcp {
                        stream,
                        remote,
                        tls,
                    };
                }
                Err(error) => tracing::debug!(%error, "failed to accept TCP connection"),
            }

            tokio::time::sleep(ACCEPT_RETRY).await;
        }
    }
}

async fn accept(listener: Option<&TcpListener>) -> io::Result<(TcpStream, SocketAddr)> {
    match listener {
        Some(listener) => listener.accept().await,
        None => std::future::pending().await,
    }
}

impl Driver {
    /// Handles an incoming QUIC connection.
    ///
    /// From half of the total limit, or at the limit of its sender, the peer must first validate its address with a QUIC
    /// Retry. At the total limit, a known peer displaces another handshake, and any other connection is ignored.
    pub(super) fn on_incoming_quic(&mut self, incoming: quinn::Incoming) {
        let handshakes = &mut self.quic_handshakes;
        let pending_max = self.limits.pending_incoming_max as usize;
        let remote = incoming.remote_address();
        let sender = handshakes.sender(remote, incoming.remote_address_validated());
        let is_allowed = handshakes.allows(Instant::now(), sender);
        let pending = handshakes.pending();

        // The address may still be spoofed. That only earns it a Retry, which it must answer before it evicts anyone.
        let has_known_address = handshakes.is_known(handshakes.validated_sender(remote));
        let has_room = pending < pending_max || has_known_address;

        // A Retry keeps no state on this node but costs the peer a round trip, so it is used only under load.
        let needs_retry = !is_allowed || pending * 2 >= pending_max;
        if has_room && needs_retry && incoming.may_retry() {
            // `retry` fails only if `may_retry` is false.
            drop(incoming.retry());
            increment(&self.shared.totals.packets_rejected);
            return;
        }

        if !has_room || !is_allowed {
            incoming.ignore();
            increment(&self.shared.totals.packets_rejected);
            return;
        }

        if pending >= pending_max {
            handshakes.evict();
        }

        let hint = self.path_hint(canonical(remote));
        let handshake = self.network.listener.clone().accept(incoming, hint);
        self.quic_handshakes.start(sender, handshake);
    }

    /// Looks up an earlier connection by its address, because the peer's key is not known before the handshake.
    fn path_hint(&self, remote: SocketAddr) -> PathHint {
        let known = self.histories.values().find_map(|history| {
            let (address, rtt) = history.last_path?;
            (address == remote).then_some(PathHint {
                rtt: Some(rtt),
                was_spare: history.was_spare,
            })
        });
        let mut hint = known.unwrap_or_default();

        // After a short outage, this node may not have noticed yet that a spare link is dead.
        let mut links = self.state.values();
        if let Some(stale) =
            links.find(|state| state.link.remote == remote && state.recent_spare_role().is_some())
        {
            hint = PathHint {
                rtt: Some(stale.connection.stats().min_rtt),
                was_spare: true,
            };
        }

        hint
    }

    /// Handles an incoming TCP connection. At the total limit, it displaces another handshake.
    pub(super) fn on_incoming_tcp(&mut self, incoming: IncomingTcp) {
        let IncomingTcp {
            stream,
            remote,
            tls,
        } = incoming;
        let Some(upgrader) = self.network.upgrader.clone() else {
            return;
        };

        let handshakes = &mut self.tcp_handshakes;

        // The TCP handshake has already validated the address.
        let sender = handshakes.validated_sender(remote);
        if !handshakes.allows(Instant::now(), sender) {
            return increment(&self.shared.totals.handshakes_rejected);
        }

        if handshakes.pending() >= TCP_PENDING_FACTOR * self.limits.pending_incoming_max as usize {
            handshakes.evict();
        }
        handshakes.start(sender, async move { upgrader.accept(stream, tls).await });
    }
}
