//! HTTP/1.1 server: accept loop, connection limits, timeouts and graceful shutdown.

mod audit_guard;
mod head_errors;
mod hidden_objects;
mod router;
mod stall;
mod tls;

use std::io;
use std::net::TcpListener;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::watch;
use tokio::task::JoinSet;
use vatra_api_types::limits::{CONNECTION_BUFFER_BYTES, HEADER_BYTES_MAX, HEADERS_MAX};
use vatra_config::Tls;

use crate::context::Api;
use crate::middleware::connections::{Connection, UnauthenticatedConnections};
use crate::server::head_errors::HeadErrorRewriter;
use crate::server::stall::StallGuard;

/// Delay after a failed accept, for example when file descriptors are exhausted.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// Timeout for writing an error response before a connection is closed.
const FINAL_RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Connection limits and timeouts of the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServerConfig {
    /// Maximum number of unauthenticated connections, including health probes. At the limit, a new connection evicts
    /// the oldest.
    pub unauthenticated_max: usize,
    /// Timeout for receiving the request line and headers. Also the idle timeout between requests.
    pub head_timeout: Duration,
    /// Time after which a connection is closed if a write is blocked and the client sends nothing.
    ///
    /// Must exceed the streams' `lag_after`, so that a slow subscriber receives the reason before it is disconnected.
    pub stall_timeout: Duration,
    /// Time that in-flight requests are given to finish during shutdown.
    pub drain_timeout: Duration,
}

impl Default for ServerConfig {
    fn default() -> ServerConfig {
        ServerConfig {
            unauthenticated_max: 512,
            head_timeout: Duration::from_secs(20),
            stall_timeout: Duration::from_secs(90),
            drain_timeout: Duration::from_secs(3),
        }
    }
}

/// Error returned when the server cannot start.
#[derive(Debug, Error)]
pub enum ServeError {
    /// The listening socket could not be set up. Check the listen address.
    #[error("failed to set up the API listener: {0}")]
    Listener(#[from] io::Error),
}

/// Serves `api` on a bound listener until `stop` resolves, using TLS if `tls` is given.
///
/// On shutdown, in-flight requests get [`ServerConfig::drain_timeout`] to finish. Event streams are closed immediately,
/// and their subscribers resume from their cursors.
///
/// # Errors
/// Returns [`ServeError::Listener`] if the listener cannot be registered with the runtime.
pub async fn serve(
    api: Api,
    listener: TcpListener,
    tls: Option<Arc<Tls>>,
    config: ServerConfig,
    stop: impl Future<Output = ()> + Send,
) -> Result<(), ServeError> {
    listener.set_nonblocking(true)?;
    let listener = tokio::net::TcpListener::from_std(listener)?;
    let service = TowerToHyperService::new(api.router());
    let unauthenticated = UnauthenticatedConnections::new(config.unauthenticated_max);
    let (stopping, stopped) = watch::channel(false);
    let mut connections = JoinSet::new();
    let mut stop = pin!(stop);
    loop {
        let (stream, from) = tokio::select! {
            () = &mut stop => break,
            Some(_ended) = connections.join_next() => continue,
            accepted = listener.accept() => match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "failed to accept API connection");
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                    continue;
                }
            },
        };
        let metrics = api.shared.metrics.clone();

        configure_socket(&stream);

        let local_address = stream.local_addr().ok();
        let (connection, has_evicted) =
            unauthenticated.register(from.ip().to_canonical(), local_address, tls.is_some());
        if has_evicted {
            metrics.connections_evicted.inc();
        }

        let service = service.clone();
        let tls = tls.clone();
        let mut stopped = stopped.clone();
        connections.spawn(async move {
            metrics.connections.inc();
            match tls {
                None => serve_connection(stream, connection, service, config, stopped).await,
                Some(tls) => {
                    let handshake = tokio::select! {
                        handshake = tokio::time::timeout(config.head_timeout, tls::accept(tls, stream)) => handshake.ok().flatten(),
                        () = connection.evicted() => None,
                        _changed = stopped.wait_for(|stopped| *stopped) => None,
                    };
                    if let Some(stream) = handshake {
                        serve_connection(stream, connection, service, config, stopped).await;
                    }
                }
            }

            metrics.connections.dec();
        });
    }

    drop(listener);
    api.shared.node.close_streams();

    // Each connection closes once it has finished its current request.
    stopping.send_replace(true);
    let drained = async { while connections.join_next().await.is_some() {} };
    if tokio::time::timeout(config.drain_timeout, drained)
        .await
        .is_err()
    {
        tracing::warn!(
            open = connections.len(),
            "aborted in-flight requests after drain timeout"
        );
    }

    let save = tokio::task::spawn_blocking(move || api.shared.taxii_cursors.save());
    let _best_effort = tokio::time::timeout(config.drain_timeout, save).await;
    Ok(())
}

/// Sets the options of an accepted socket. The connection also works without them.
fn configure_socket(stream: &tokio::net::TcpStream) {
    // Disable Nagle's algorithm: responses are small and latency matters.
    let _best_effort = stream.set_nodelay(true);

    // Linux would buffer megabytes for a client that has stopped reading. Unlike a small send buffer, this option does not
    // limit the data in flight, so it does not slow a distant client.
    #[cfg(target_os = "linux")]
    let _best_effort = socket2::SockRef::from(stream)
        .set_tcp_notsent_lowat(vatra_api_types::limits::SOCKET_UNSENT_BYTES);
}

/// Serves one connection until it closes, is evicted or the server shuts down.
async fn serve_connection(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    connection: Connection,
    service: TowerToHyperService<axum::Router>,
    config: ServerConfig,
    mut stopped: watch::Receiver<bool>,
) {
    let mut io = StallGuard::new(
        TokioIo::new(HeadErrorRewriter::new(stream)),
        config.stall_timeout,
        connection.clone(),
    );
    let request_connection = connection.clone();
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(request_connection.clone());
        service.call(request)
    });

    let mut builder = http1::Builder::new();
    builder
        .timer(TokioTimer::new())
        .header_read_timeout(config.head_timeout)
        // Respond even if the client shuts down its sending side after the request.
        .half_close(true)
        .max_headers(HEADERS_MAX)
        .max_header_size(HEADER_BYTES_MAX)
        .max_buf_size(CONNECTION_BUFFER_BYTES);

    let result = {
        let mut serving = pin!(builder.serve_connection(&mut io, service));
        let mut is_draining = false;
        loop {
            tokio::select! {
                result = serving.as_mut() => break result,
                () = connection.evicted() => return,
                _changed = stopped.wait_for(|stopped| *stopped), if !is_draining => {
                    serving.as_mut().graceful_shutdown();
                    is_draining = true;
                }
            }
        }
    };

    // Only a header timeout still needs a response. hyper has already responded to protocol errors, and a disconnect
    // needs none.
    if result.is_err_and(|error| error.is_timeout()) {
        let mut stream = io.into_inner().into_inner();
        if let Some(response) = stream.timeout_response() {
            let _best_effort =
                tokio::time::timeout(FINAL_RESPONSE_TIMEOUT, stream.write_all(&response)).await;
        }
    }
}
