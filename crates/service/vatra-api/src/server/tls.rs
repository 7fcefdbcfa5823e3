//! TLS termination with the site's own certificate.

use std::sync::Arc;

use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use vatra_api_types::Problem;
use vatra_config::Tls;

use crate::response::raw_problem_response;

/// Content type of a TLS handshake record, the first byte that a TLS client sends (RFC 8446, section 5.1).
const HANDSHAKE: u8 = 22;

/// Performs the TLS handshake. Returns `None` if it fails. A plaintext HTTP client receives a 400 response.
pub(super) async fn accept(tls: Arc<Tls>, mut stream: TcpStream) -> Option<TlsStream<TcpStream>> {
    let mut first = [0];
    stream
        .peek(&mut first)
        .await
        .ok()
        .filter(|bytes| *bytes == 1)?;

    if first != [HANDSHAKE] {
        let problem = Problem::bad_request("this port requires TLS: use https://");
        let _best_effort = stream.write_all(&raw_problem_response(&problem)).await;
        return None;
    }

    let config = tokio::task::spawn_blocking(move || tls.server_config())
        .await
        .ok()??;
    let handshake = TlsAcceptor::from(config).accept(stream).await;
    handshake
        .inspect_err(|error| tracing::debug!(%error, "TLS handshake with API client failed"))
        .ok()
}
