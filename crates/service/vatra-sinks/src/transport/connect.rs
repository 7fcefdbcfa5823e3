//! TCP and TLS connections to receivers.
//!
//! Each connection resolves the host name anew, checks the addresses to prevent server-side request forgery (SSRF), and
//! races exactly those addresses, after RFC 8305 (Happy Eyeballs). The client libraries cannot do this: `lettre` and
//! `async-nats` try one address after another, and `reqwest` does the same within each address family.

use std::fmt::Debug;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustls::ClientConfig;
use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, lookup_host};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsConnector;
use url::Url;
use vatra_egress::address::{first_private, host};
use vatra_protocol::FieldError;

use crate::config::{SinkConfig, SinkKind, checked_url, is_encrypted, port, tls_settings};

/// Head start of an address over the next one: the Connection Attempt Delay of RFC 8305, section 5.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);
/// Time within which every address is tried. The head start is shorter for a name with many addresses.
const RACE_START_MAX: Duration = Duration::from_secs(3);
/// Maximum number of addresses in one race.
const ADDRESSES_MAX: usize = 128;

pub(crate) trait Stream: AsyncRead + AsyncWrite + Unpin + Send + Sync + Debug {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send + Sync + Debug> Stream for T {}

/// A receiver or a proxy.
pub(crate) struct Endpoint {
    pub(crate) url: Url,
    pub(crate) tls: Option<Arc<ClientConfig>>,
    port: u16,
    allow_private: bool,
    unconfirmed: Mutex<Unconfirmed>,
}

/// The addresses that have accepted a connection, but no message on it.
#[derive(Default)]
struct Unconfirmed {
    /// The address of the latest connection, until it has carried a message.
    latest: Option<SocketAddr>,
    /// The addresses of earlier connections that carried none, oldest first.
    earlier: Vec<SocketAddr>,
}

/// The connection that has won a race.
pub(crate) struct Winner {
    pub(crate) stream: TcpStream,
    address: SocketAddr,
    /// The time at which this address was tried.
    pub(crate) started: Instant,
}

impl Endpoint {
    /// Returns the receiver of a sink.
    pub(crate) fn new(config: &SinkConfig) -> Result<Endpoint, FieldError> {
        let url = checked_url(config)?;
        let tls = if is_encrypted(&url) {
            let tls = tls_settings(config).client_config()?;
            Some(Arc::new(without_resumption(tls)))
        } else {
            None
        };

        Ok(Endpoint {
            port: port(config.kind, &url),
            url,
            tls,
            // Only the request of a webhook can pass for that of an internal service's own client.
            allow_private: config.allow_private || config.kind != SinkKind::Webhook,
            unconfirmed: Mutex::default(),
        })
    }

    /// Returns the endpoint of an HTTP proxy, which is usually on a private network.
    pub(crate) fn of_proxy(url: &Url) -> Endpoint {
        Endpoint {
            url: url.clone(),
            tls: None,
            port: port(SinkKind::Webhook, url),
            allow_private: true,
            unconfirmed: Mutex::default(),
        }
    }

    /// Connects to the address that responds first. Call [`Endpoint::confirm`] once it has accepted a message.
    pub(crate) async fn connect(&self) -> io::Result<Winner> {
        let addresses = self.resolve().await?;
        self.connect_to_any(addresses).await
    }

    /// Returns the address that responds first, for a library that opens its own connection.
    pub(crate) async fn select_address(&self) -> io::Result<SocketAddr> {
        let addresses = self.resolve().await?;
        if let [only] = addresses[..] {
            return Ok(only);
        }

        Ok(self.connect_to_any(addresses).await?.address)
    }

    /// Records that the latest connection works. Otherwise, its address starts last in later races, because the kernel
    /// of a host whose server hangs would win every one.
    pub(crate) fn confirm(&self) {
        let mut unconfirmed = self.unconfirmed.lock();
        if let Some(working) = unconfirmed.latest.take() {
            unconfirmed.earlier.retain(|address| *address != working);
        }
    }

    /// Resolves the host name. Fails if it has an address that the sink may not reach.
    pub(crate) async fn resolve(&self) -> io::Result<Vec<SocketAddr>> {
        let addresses = Vec::from_iter(lookup_host((host(&self.url), self.port)).await?);
        if !self.allow_private
            && let Some(private) = first_private(&addresses)
        {
            return Err(io::Error::new(
                io::ErrorKind::PermissionDenied,
                format!("{private} is a private address, which this sink does not allow"),
            ));
        }

        Ok(addresses)
    }

    /// Performs the TLS handshake on `stream`, if the endpoint uses TLS.
    pub(crate) async fn secure(&self, stream: TcpStream) -> io::Result<Box<dyn Stream>> {
        let Some(tls) = &self.tls else {
            return Ok(Box::new(stream));
        };

        let name = ServerName::try_from(host(&self.url).to_owned()).map_err(io::Error::other)?;
        let stream = TlsConnector::from(tls.clone())
            .connect(name, stream)
            .await?;
        Ok(Box::new(stream))
    }

    async fn connect_to_any(&self, addresses: Vec<SocketAddr>) -> io::Result<Winner> {
        let mut addresses = alternate_families(addresses);
        addresses.truncate(ADDRESSES_MAX);
        self.unconfirmed.lock().move_to_end(&mut addresses);

        let winner = race(&addresses).await?;
        self.unconfirmed.lock().latest = Some(winner.address);
        Ok(winner)
    }
}

impl Unconfirmed {
    /// Moves the unconfirmed addresses to the end of `addresses`, and forgets those that are no longer among them.
    fn move_to_end(&mut self, addresses: &mut Vec<SocketAddr>) {
        if let Some(failed) = self.latest.take() {
            self.earlier.retain(|address| *address != failed);
            self.earlier.push(failed);
        }

        self.earlier.retain(|address| addresses.contains(address));
        addresses.retain(|address| !self.earlier.contains(address));
        addresses.extend(&self.earlier);
    }
}

/// Turns the resumption of TLS sessions off. A server on OpenSSL that sets no session ID context, such as rsyslog, issues
/// tickets, but fails each handshake that uses one if it verifies clients.
pub(crate) fn without_resumption(mut tls: ClientConfig) -> ClientConfig {
    tls.resumption = Resumption::disabled();
    tls
}

/// Alternates IPv6 and IPv4 addresses, starting with the resolver's first (RFC 8305, section 4).
fn alternate_families(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let prefers_ipv6 = addresses.first().is_some_and(SocketAddr::is_ipv6);
    let (preferred, others): (Vec<_>, Vec<_>) = addresses
        .into_iter()
        .partition(|address| address.is_ipv6() == prefers_ipv6);

    let mut others = others.into_iter();
    let mut alternating = Vec::new();
    for address in preferred {
        alternating.push(address);
        alternating.extend(others.next());
    }
    alternating.extend(others);
    alternating
}

/// Tries `addresses` in order, each as soon as an attempt has failed or the previous one has had its head start.
///
/// If all fail, returns the last error. The caller sets the timeout.
async fn race(addresses: &[SocketAddr]) -> io::Result<Winner> {
    let count = u32::try_from(addresses.len()).unwrap_or(u32::MAX);
    let head_start = ATTEMPT_DELAY.min(RACE_START_MAX / count.max(1));

    let mut untried = addresses.iter();
    let mut attempts = JoinSet::new();
    let mut last_error = io::Error::other("the host name has no address");
    loop {
        let finished = match untried.next() {
            Some(&address) => {
                attempts.spawn(dial(address));
                let Ok(finished) = timeout(head_start, attempts.join_next()).await else {
                    continue;
                };
                finished
            }
            None => attempts.join_next().await,
        };

        let Some(finished) = finished else {
            return Err(last_error);
        };
        match finished? {
            Ok(winner) => return Ok(winner),
            Err(error) => last_error = error,
        }
    }
}

async fn dial(address: SocketAddr) -> io::Result<Winner> {
    let started = Instant::now();
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(Winner {
        stream,
        address,
        started,
    })
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;
    use crate::transport::SEND_TIMEOUT;

    async fn listener() -> (TcpListener, SocketAddr) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        (listener, address)
    }

    fn bound_socket() -> (TcpSocket, SocketAddr) {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let address = socket.local_addr().unwrap();
        (socket, address)
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn last_address_wins_after_many_that_do_not_respond() {
        // Linux ignores connection requests while the backlog is full.
        let (socket, dead) = bound_socket();
        let _full = socket.listen(0).unwrap();
        let _queued = TcpStream::connect(dead).await.unwrap();
        let (_listener, live) = listener().await;

        let mut addresses = vec![dead; ADDRESSES_MAX - 1];
        addresses.push(live);
        let winner = timeout(SEND_TIMEOUT, race(&addresses)).await;
        assert_eq!(winner.expect("in time").unwrap().address, live);
    }

    #[tokio::test]
    async fn race_fails_once_every_address_has_refused() {
        let (_socket, refusing) = bound_socket();
        let error = race(&[refusing; 3]).await.err().unwrap();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
        assert!(race(&[]).await.is_err());
    }

    #[tokio::test]
    async fn address_that_accepts_no_message_starts_last() {
        let (_hung_listener, hung) = listener().await;
        let (_working_listener, working) = listener().await;
        let endpoint = Endpoint::of_proxy(&"http://proxy.example".parse().unwrap());
        let order = |mut addresses: Vec<SocketAddr>| {
            endpoint.unconfirmed.lock().move_to_end(&mut addresses);
            addresses
        };

        endpoint.connect_to_any(vec![hung]).await.unwrap();
        assert_eq!(order(vec![hung, working]), [working, hung]);

        assert_eq!(order(vec![working]), [working]);
        assert!(endpoint.unconfirmed.lock().earlier.is_empty());

        endpoint.connect_to_any(vec![working]).await.unwrap();
        endpoint.confirm();
        assert_eq!(order(vec![working, hung]), [working, hung]);
    }

    #[test]
    fn address_families_alternate() {
        let parse = |text: &str| Vec::from_iter(text.split(' ').map(|it| it.parse().unwrap()));
        assert_eq!(
            alternate_families(parse("[::1]:1 [::2]:1 1.0.0.1:1 1.0.0.2:1 1.0.0.3:1")),
            parse("[::1]:1 1.0.0.1:1 [::2]:1 1.0.0.2:1 1.0.0.3:1")
        );
    }

    #[test]
    fn no_sink_resumes_tls_sessions() {
        // rustls offers no other way to read this setting.
        let disabled = format!("{:?}", Resumption::disabled());

        for (kind, scheme) in [
            ("syslog", "tls"),
            ("webhook", "https"),
            ("nats", "tls"),
            ("email", "smtps"),
        ] {
            let url = format!("{scheme}://a.example");
            let config = serde_json::json!({"kind": kind, "url": url, "tlp": "green"});
            let config = serde_json::from_value(config).unwrap();

            let tls = Endpoint::new(&config).unwrap().tls.unwrap();
            assert_eq!(format!("{:?}", tls.resumption), disabled, "{kind}");
        }
    }
}
