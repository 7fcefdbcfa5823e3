//! Accepting connections and speaking HTTP/1.1 on them, with a bound on everything a client may hold.

mod connections;
mod head_errors;
mod stall;
mod tls;

use std::future::Future;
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
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::sync::watch;
use tokio::task::JoinSet;

pub(crate) use self::connections::Connection;
use self::connections::UnauthenticatedConnections;
use self::head_errors::HeadErrorRewriter;
use self::stall::StallGuard;
pub use self::tls::{Tls, TlsFiles};
use crate::api::Api;
use crate::limits::{CONNECTION_BUFFER_BYTES, HEADER_BYTES_MAX, HEADERS_MAX};
use crate::service::Service;

/// Pause after a failed accept, such as for lack of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);
/// Longest time to tell a client why its connection is closed.
const FINAL_RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Bounds of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServerConfig {
    /// Most connections that have shown no valid token; the oldest makes room for one more. Probes need one each.
    pub unauthenticated_max: usize,
    /// Longest time for the head of a request, also for an idle connection to ask again.
    pub head_timeout: Duration,
    /// A connection that takes nothing of what waits for it, and sends nothing, for this long is closed. It must be
    /// longer than a stream's `lag_after`, so that a slow reader is told why.
    pub stall_timeout: Duration,
    /// How long open requests may go on after the server was told to stop.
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

/// The server cannot begin.
#[derive(Debug, Error)]
pub enum ServeError {
    /// The listener cannot be used; an operator checks the address.
    #[error("failed to set up the API listener: {0}")]
    Listener(#[from] io::Error),
}

/// Serves the API on a bound listener, over TLS if one is given, until `stop` resolves, then lets open requests end.
/// Streams end at once: their readers come back with their cursors.
///
/// # Errors
/// See [`ServeError`].
pub async fn serve<S: Service>(
    api: Api<S>,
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
        let stream = tokio::select! {
            () = &mut stop => break,
            Some(_ended) = connections.join_next() => continue,
            accepted = listener.accept() => match accepted {
                Ok((stream, _from)) => stream,
                Err(error) => {
                    tracing::warn!(%error, "failed to accept API connection");
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                    continue;
                }
            },
        };
        let metrics = api.shared.metrics.clone();
        // Answers are small and awaited.
        let _best_effort = stream.set_nodelay(true);
        let (connection, has_evicted) = unauthenticated.register(tls.is_some());
        if has_evicted {
            metrics.connections_evicted.inc();
        }
        let (service, tls, mut stopped) = (service.clone(), tls.clone(), stopped.clone());
        connections.spawn(async move {
            metrics.connections.inc();
            match tls {
                None => serve_connection(stream, connection, service, config, stopped).await,
                Some(tls) => {
                    let handshake = tokio::select! {
                        handshake = tokio::time::timeout(config.head_timeout, tls.accept(stream)) => handshake.ok().flatten(),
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
    api.shared.hub.close();
    // Connections hear it as soon as their present request is answered.
    stopping.send_replace(true);
    let drained = async { while connections.join_next().await.is_some() {} };
    if tokio::time::timeout(config.drain_timeout, drained).await.is_err() {
        tracing::warn!(open = connections.len(), "aborted in-flight requests after drain timeout");
    }
    Ok(())
}

/// One connection to its end.
async fn serve_connection(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    connection: Connection,
    service: TowerToHyperService<axum::Router>,
    config: ServerConfig,
    mut stopped: watch::Receiver<bool>,
) {
    let mut io = StallGuard::new(TokioIo::new(HeadErrorRewriter::new(stream)), config.stall_timeout);
    let request_connection = connection.clone();
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(request_connection.clone());
        service.call(request)
    });
    let mut builder = http1::Builder::new();
    builder
        .timer(TokioTimer::new())
        .header_read_timeout(config.head_timeout)
        // A client may close its sending side once it has asked, and is answered all the same.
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
    // A client that breaks the protocol was told, and one that goes away is its own affair.
    if result.is_err_and(|error| error.is_timeout()) {
        let mut stream = io.into_inner().into_inner();
        if let Some(response) = stream.timeout_response() {
            let _best_effort = tokio::time::timeout(FINAL_RESPONSE_TIMEOUT, stream.write_all(&response)).await;
        }
    }
}
