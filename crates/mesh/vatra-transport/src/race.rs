//! One connection attempt: a race between all routes to a peer, after RFC 8305 (Happy Eyeballs).
//!
//! A route is a combination of an address, a transport and a local end. Better routes get a head start, and a route
//! waits longer if the same host has responded over a better one. The first authenticated connection wins.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fmt, io};

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _, TryFutureExt as _};
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};
use vatra_protocol::NodeKey;

use crate::address::{DialAddress, Host, Scheme};
use crate::connection::{Authenticated, DialError, Introduction, ProcessId, Transport};
use crate::dialer::Effort;
use crate::quic::{PathHint, ProbeSize, QuicEndpoint};
use crate::resolver::Resolver;
use crate::tcp::{self, Io, Proxy, ProxyServer, Upgrader};

/// Head start of a route over the next one: the Connection Attempt Delay of RFC 8305, section 5.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);
/// Maximum number of such delays before an address is tried.
const DELAYS_MAX: usize = 4;
/// Time that the preferred route gets for its handshake once the host has responded on it, in addition to four RTTs.
const HANDSHAKE_HEAD_START: Duration = Duration::from_secs(2);
/// Head start of TCP for a peer whose QUIC links keep failing.
const TCP_HEAD_START: Duration = Duration::from_millis(1_500);
/// Time allowed for a probe in addition to two RTTs.
const PROBE_MARGIN: Duration = Duration::from_millis(100);

/// The resources that all attempts share.
pub(crate) struct Network {
    pub(crate) listener: QuicEndpoint,
    /// The bound address of `listener`.
    pub(crate) listen: SocketAddr,
    /// `None` if the fallback transport is disabled.
    pub(crate) upgrader: Option<Arc<Upgrader>>,
    pub(crate) proxy: Option<Proxy>,
    pub(crate) resolver: Arc<Resolver>,
    pub(crate) process: ProcessId,
}

/// The rank of a route. Smaller is better.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank {
    pub(crate) is_fallback: bool,
    /// Whether the route uses a proxy, or a local address other than that of the default route.
    pub(crate) is_indirect: bool,
    /// Position in the peer's list of addresses.
    pub(crate) address: usize,
}

/// How this node reached a peer.
#[derive(Clone, Debug)]
pub(crate) struct Route {
    pub(crate) address: DialAddress,
    pub(crate) local_end: LocalEnd,
}

/// The local end of a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LocalEnd {
    /// The listening UDP socket.
    Listener,
    /// A new socket on the default route.
    NewPort,
    /// A new socket on another local address.
    Uplink(IpAddr),
    Proxy,
}

impl LocalEnd {
    pub(crate) fn is_indirect(self) -> bool {
        matches!(self, LocalEnd::Uplink(_) | LocalEnd::Proxy)
    }
}

/// Failure of one route.
#[derive(Debug)]
pub(crate) struct DialFailure {
    /// The address and transport, in words.
    route: String,
    pub(crate) address: DialAddress,
    /// The socket address of the peer, if this node has resolved it.
    pub(crate) remote: Option<SocketAddr>,
    pub(crate) cause: DialError,
}

impl DialFailure {
    pub(crate) fn is_deferred(&self) -> bool {
        self.cause == DialError::Deferred
    }
}

impl fmt::Display for DialFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.route, self.cause)
    }
}

/// The winning connection, or the failures of all routes.
pub(crate) type RaceResult = Result<(Authenticated, Route), Vec<DialFailure>>;

/// The parameters of one attempt.
pub(crate) struct Race {
    pub(crate) network: Arc<Network>,
    /// The peer's key, if it is known.
    pub(crate) expected: Option<NodeKey>,
    /// The peer's addresses, in order of preference.
    pub(crate) addresses: Vec<DialAddress>,
    pub(crate) effort: Effort,
    /// Whether TCP gets the head start instead of QUIC.
    pub(crate) prefers_tcp: bool,
    pub(crate) segment_bytes: u32,
    /// Whether the last link to the peer was spare.
    pub(crate) was_spare: bool,
    /// The rank of the peer's current link. If it has one, only better routes are tried.
    pub(crate) current: Option<Rank>,
}

/// Lets the other routes to a host yield to QUIC from the listening socket.
#[derive(Default)]
struct Preferred {
    /// The round-trip time, once the host has responded to a probe.
    rtt: watch::Sender<Option<Duration>>,
    /// Requests another probe, because the host has responded on another route.
    retry: Notify,
}

impl Preferred {
    /// Probes the preferred route again, and waits for its handshake if it responds within two `rtt`s.
    ///
    /// The host may have started only after the first probe was sent.
    async fn yield_to(&self, rtt: Duration) {
        self.retry.notify_one();
        let mut responded = self.rtt.subscribe();
        if timeout(
            2 * rtt + PROBE_MARGIN,
            responded.wait_for(Option::is_some).map(drop),
        )
        .await
        .is_ok()
        {
            let rtt = responded.borrow().unwrap_or(rtt);
            sleep(HANDSHAKE_HEAD_START + 4 * rtt).await;
        }
    }
}

impl Race {
    /// Returns whether any route is better than that of the current link.
    pub(crate) fn has_routes(&self) -> bool {
        self.addresses
            .iter()
            .enumerate()
            .any(|(index, to)| self.tries_quic(index, to) || self.tries_tcp(index, to))
    }

    pub(crate) async fn run(self) -> RaceResult {
        let routes = FuturesUnordered::new();
        for (index, address) in self.addresses.iter().enumerate() {
            let delay = ATTEMPT_DELAY * index.min(DELAYS_MAX) as u32;
            if self.tries_quic(index, address) || self.tries_tcp(index, address) {
                let race = &self;
                routes.push(
                    sleep(delay)
                        .then(move |()| race.dial_address(index, address))
                        .boxed(),
                );
            }
        }

        first_success(routes, never_final).await
    }

    fn is_better(&self, rank: Rank) -> bool {
        self.current.is_none_or(|current| rank < current)
    }

    fn tries_quic(&self, index: usize, address: &DialAddress) -> bool {
        let rank = Rank {
            is_fallback: false,
            is_indirect: false,
            address: index,
        };
        address.has_quic() && self.is_better(rank)
    }

    fn tries_tcp(&self, index: usize, address: &DialAddress) -> bool {
        let is_enabled = self.effort.tcp_local_end.is_some() && self.network.upgrader.is_some();
        let rank = Rank {
            is_fallback: true,
            is_indirect: false,
            address: index,
        };
        is_enabled && address.scheme != Scheme::Quic && self.is_better(rank)
    }

    /// Races the routes to one address. The proxy does not wait for DNS, because it resolves names itself.
    async fn dial_address(&self, index: usize, address: &DialAddress) -> RaceResult {
        let preferred = Preferred::default();
        let routes = FuturesUnordered::new();
        routes.push(self.dial_directly(index, address, &preferred).boxed());

        // The proxy is the last resort, so no link migrates to it. A loopback address would lead to the proxy's own
        // host.
        let is_loopback = matches!(address.host, Host::Ip(ip) if ip.is_loopback());
        let may_use_proxy =
            self.current.is_none() && !is_loopback && self.tries_tcp(index, address);
        if may_use_proxy
            && let Some(settings) = &self.network.proxy
            && let Some(proxy) = settings.server_for(address)
        {
            let route = format!("{address} through the proxy {}", proxy.address);
            let failed = |cause| {
                vec![DialFailure {
                    route,
                    address: address.clone(),
                    remote: None,
                    cause,
                }]
            };

            let won = |peer| {
                let route = Route {
                    address: address.clone(),
                    local_end: LocalEnd::Proxy,
                };
                (peer, route)
            };
            routes.push(
                self.dial_proxy(proxy, address, &preferred)
                    .map_ok(won)
                    .map_err(failed)
                    .boxed(),
            );
        }

        first_success(routes, never_final).await
    }

    async fn dial_directly(
        &self,
        index: usize,
        address: &DialAddress,
        preferred: &Preferred,
    ) -> RaceResult {
        let resolved = self.network.resolver.resolve(&address.host).await;
        let hosts = FuturesUnordered::new();
        if let Some(error) = resolved.error {
            let route = format!("failed to resolve {} (DNS)", address.host);
            let failure = DialFailure {
                route,
                address: address.clone(),
                remote: None,
                cause: DialError::Failed(error),
            };
            hosts.push(std::future::ready(Err(vec![failure])).boxed());
        }

        for (nth, ip) in (0..).zip(resolved.addresses) {
            let remote = SocketAddr::new(ip, address.port);
            let dial = move |()| self.dial_host(index, address, remote, preferred);
            hosts.push(sleep(ATTEMPT_DELAY * nth).then(dial).boxed());
        }

        first_success(hosts, never_final).await
    }

    /// Races the transports and local ends to one socket address.
    async fn dial_host(
        &self,
        index: usize,
        address: &DialAddress,
        remote: SocketAddr,
        preferred: &Preferred,
    ) -> RaceResult {
        let label = |transport: Transport, local_end: LocalEnd| {
            let route = Route {
                address: address.clone(),
                local_end,
            };
            move |result| race_result(result, route, remote, transport)
        };
        let routes = FuturesUnordered::new();
        if self.tries_quic(index, address) {
            let dial = self.dial_listener(remote, preferred);
            routes.push(dial.map(label(Transport::Quic, LocalEnd::Listener)).boxed());

            if let Some(nth) = self.effort.udp_local_end {
                let local_end = self.local_end(remote, nth);
                let dial = self.dial_new_port(remote, local_end, preferred);
                routes.push(dial.map(label(Transport::Quic, local_end)).boxed());
            }
        }

        if let Some(nth) = self.effort.tcp_local_end
            && self.tries_tcp(index, address)
        {
            let local_end = self.local_end(remote, nth);
            let transport = if matches!(address.scheme, Scheme::WebSocket { .. }) {
                Transport::WebSocket
            } else {
                Transport::Tcp
            };
            let dial = self.dial_tcp(address, remote, local_end, preferred);
            routes.push(dial.map(label(transport, local_end)).boxed());
        }

        // All routes lead to the same process, so the others would find the wrong key too.
        first_success(routes, |failure| {
            matches!(failure.cause, DialError::WrongKey(_))
        })
        .await
    }

    /// Dials over QUIC from the listening socket, or from a new one if that has the wrong address family.
    async fn dial_listener(
        &self,
        remote: SocketAddr,
        preferred: &Preferred,
    ) -> Result<Authenticated, DialError> {
        if self.prefers_tcp {
            sleep(TCP_HEAD_START).await;
        }

        let Network {
            listener, listen, ..
        } = &*self.network;

        // A socket on the IPv6 wildcard address is normally dual-stack, and reaches IPv4 addresses too.
        let is_reachable =
            listen.is_ipv4() == remote.is_ipv4() || listen.ip() == Ipv6Addr::UNSPECIFIED;
        let endpoint = if is_reachable {
            listener.clone()
        } else {
            self.bind(remote, LocalEnd::NewPort)?
        };

        if self.effort.skips_probe {
            let handshake =
                endpoint.connect(remote, self.expected, self.introduction(), self.hint(None));
            return timeout(self.effort.response_timeout, handshake)
                .await
                .unwrap_or(Err(DialError::Timeout));
        }

        let probe = || endpoint.socket.probe(remote, ProbeSize::Small);
        let response = async {
            tokio::select! {
                rtt = probe() => rtt,
                rtt = preferred.retry.notified().then(|()| probe()) => rtt,
            }
        };
        let rtt = timeout(self.effort.response_timeout, response)
            .await
            .map_err(|_| DialError::Timeout)??;

        // Publishing the RTT makes the other routes yield, which they must not do to a path whose links keep failing.
        if !self.prefers_tcp {
            preferred.rtt.send_replace(Some(rtt));
        }

        // When a path returns, the probes of both nodes and of overlapping attempts all succeed. If the first handshake
        // brings the link up, this attempt is cancelled.
        if self.current.is_none() && endpoint.socket.is_connecting(remote) {
            sleep(HANDSHAKE_HEAD_START + 4 * rtt).await;
        }

        self.quic_handshake(&endpoint, remote, rtt).await
    }

    /// Dials over QUIC from a new socket, which gets a new NAT mapping and may use another uplink.
    async fn dial_new_port(
        &self,
        remote: SocketAddr,
        local_end: LocalEnd,
        preferred: &Preferred,
    ) -> Result<Authenticated, DialError> {
        let tcp_head_start = if self.prefers_tcp {
            TCP_HEAD_START
        } else {
            Duration::ZERO
        };
        sleep(tcp_head_start + ATTEMPT_DELAY).await;

        let endpoint = self.bind(remote, local_end)?;
        let probe = timeout(
            self.effort.response_timeout,
            endpoint.socket.probe(remote, ProbeSize::Small),
        );
        let rtt = probe.await.map_err(|_| DialError::Timeout)??;
        preferred.yield_to(rtt).await;
        self.quic_handshake(&endpoint, remote, rtt).await
    }

    async fn quic_handshake(
        &self,
        endpoint: &QuicEndpoint,
        remote: SocketAddr,
        rtt: Duration,
    ) -> Result<Authenticated, DialError> {
        if self.effort.defers_handshake {
            return Err(DialError::Deferred);
        }

        // The small probe is the control: if both are lost, the path is down rather than too narrow.
        let drops_large_packets = async || {
            let probe = |size| {
                timeout(
                    HANDSHAKE_HEAD_START + 2 * rtt,
                    endpoint.socket.probe(remote, size),
                )
            };
            matches!(
                tokio::join!(probe(ProbeSize::Small), probe(ProbeSize::Full)),
                (Ok(_), Err(_))
            )
        };

        // Attempts to leave a fallback are repeated indefinitely, and one large probe costs less than a handshake.
        if self.current.is_some() && drops_large_packets().await {
            return Err(DialError::PacketSize);
        }

        match timeout(
            self.handshake_timeout(rtt),
            endpoint.connect(
                remote,
                self.expected,
                self.introduction(),
                self.hint(Some(rtt)),
            ),
        )
        .await
        {
            Ok(result) => result,
            Err(_) if drops_large_packets().await => Err(DialError::PacketSize),
            Err(_) => Err(DialError::HandshakeTimeout),
        }
    }

    async fn dial_tcp(
        &self,
        address: &DialAddress,
        remote: SocketAddr,
        local_end: LocalEnd,
        preferred: &Preferred,
    ) -> Result<Authenticated, DialError> {
        let yields_to_quic = address.has_quic() && !self.prefers_tcp;
        if yields_to_quic {
            sleep(ATTEMPT_DELAY).await;
        }

        let started = Instant::now();
        let connecting = tcp::connect(
            remote,
            self.source_address(remote, local_end),
            self.segment_bytes,
        );
        let stream = timeout(self.effort.response_timeout, connecting)
            .await
            .map_err(|_| DialError::Timeout)??;

        let rtt = started.elapsed();
        if yields_to_quic {
            preferred.yield_to(rtt).await;
        }

        self.tcp_handshake(Box::new(stream), remote, address, rtt)
            .await
    }

    async fn dial_proxy(
        &self,
        proxy: &ProxyServer,
        address: &DialAddress,
        preferred: &Preferred,
    ) -> Result<Authenticated, DialError> {
        // The proxy comes third, after QUIC and a direct TCP connection.
        sleep(2 * ATTEMPT_DELAY).await;

        let started = Instant::now();
        let tunnel = timeout(
            self.effort.response_timeout,
            self.open_tunnel(proxy, address),
        );
        let (stream, remote) = tunnel.await.map_err(|_| DialError::Timeout)??;
        let rtt = started.elapsed();
        if address.has_quic() && !self.prefers_tcp {
            preferred.yield_to(rtt).await;
        }

        self.tcp_handshake(stream, remote, address, rtt).await
    }

    /// Connects to the first address of the proxy that accepts, and requests a tunnel to `target`.
    async fn open_tunnel(
        &self,
        proxy: &ProxyServer,
        target: &DialAddress,
    ) -> io::Result<(Box<dyn Io>, SocketAddr)> {
        let resolved = self.network.resolver.resolve(&proxy.address.host).await;
        if resolved.addresses.is_empty() {
            return Err(io::Error::other(format!(
                "failed to resolve the proxy (DNS): {}",
                resolved.error.unwrap_or_default()
            )));
        }

        let connect = |(nth, ip)| {
            let remote = SocketAddr::new(ip, proxy.address.port);
            let connecting = sleep(ATTEMPT_DELAY * nth)
                .then(move |()| tcp::connect(remote, None, self.segment_bytes));
            connecting.map_ok(move |stream| (stream, remote)).boxed()
        };
        let ((stream, remote), _) =
            futures::future::select_ok((0..).zip(resolved.addresses).map(connect)).await?;
        let mut stream: Box<dyn Io> = Box::new(stream);
        if proxy.has_tls {
            stream = self
                .upgrader()
                .start_tls(stream, &proxy.address.host)
                .await?;
        }

        proxy.tunnel(&mut stream, target).await?;
        Ok((stream, remote))
    }

    async fn tcp_handshake(
        &self,
        stream: Box<dyn Io>,
        remote: SocketAddr,
        address: &DialAddress,
        rtt: Duration,
    ) -> Result<Authenticated, DialError> {
        if self.effort.defers_handshake {
            return Err(DialError::Deferred);
        }

        let handshake =
            self.upgrader()
                .dial(stream, remote, address, self.expected, self.introduction());
        timeout(self.handshake_timeout(rtt), handshake)
            .await
            .unwrap_or(Err(DialError::HandshakeTimeout))
    }

    fn upgrader(&self) -> &Upgrader {
        self.network
            .upgrader
            .as_ref()
            .expect("TCP routes are tried only if the fallback is enabled")
    }

    /// Returns the handshake timeout on a path with the given RTT. It allows for retransmissions.
    fn handshake_timeout(&self, rtt: Duration) -> Duration {
        self.effort.handshake_timeout + 8 * rtt
    }

    fn hint(&self, rtt: Option<Duration>) -> PathHint {
        PathHint {
            rtt,
            was_spare: self.was_spare,
        }
    }

    fn introduction(&self) -> Introduction {
        Introduction {
            process: self.network.process,
            is_migration: self.current.is_some(),
        }
    }

    /// Returns the `nth` local end for `remote`, cycling through the default route and each other local address.
    fn local_end(&self, remote: SocketAddr, nth: usize) -> LocalEnd {
        // A node that listens on one specific address does not dial from the others.
        if nth == 0 || !self.network.listen.ip().is_unspecified() || remote.ip().is_loopback() {
            return LocalEnd::NewPort;
        }

        // Connecting a UDP socket selects a route without sending anything.
        let routed = UdpSocket::bind(wildcard(remote))
            .and_then(|socket| socket.connect(remote).and(socket.local_addr()));
        let default = routed.ok().map(|local| local.ip());
        let mut others = interface_addresses();
        others.retain(|ip| ip.is_ipv4() == remote.is_ipv4() && Some(*ip) != default);

        match nth % (others.len() + 1) {
            0 => LocalEnd::NewPort,
            position => LocalEnd::Uplink(others[position - 1]),
        }
    }

    /// Returns the local address to bind, or `None` to let the routing table choose.
    fn source_address(&self, remote: SocketAddr, local_end: LocalEnd) -> Option<IpAddr> {
        let listen = self.network.listen.ip();
        let fits_remote = !listen.is_unspecified()
            && listen.is_ipv4() == remote.is_ipv4()
            && listen.is_loopback() == remote.ip().is_loopback();
        match local_end {
            LocalEnd::Uplink(ip) => Some(ip),
            _ if fits_remote => Some(listen),
            _ => None,
        }
    }

    fn bind(&self, remote: SocketAddr, local_end: LocalEnd) -> io::Result<QuicEndpoint> {
        let local = self
            .source_address(remote, local_end)
            .map_or(wildcard(remote), |ip| SocketAddr::new(ip, 0));
        self.network.listener.rebind(local)
    }
}

/// Attaches `route` to the result of dialling it.
fn race_result(
    result: Result<Authenticated, DialError>,
    route: Route,
    remote: SocketAddr,
    transport: Transport,
) -> RaceResult {
    let cause = match result {
        Ok(peer) => return Ok((peer, route)),
        Err(cause) => cause,
    };

    // Most other local addresses lead nowhere, so their failures would only obscure the cause.
    let Route { address, local_end } = route;
    let is_alternative = local_end.is_indirect()
        || (local_end != LocalEnd::Listener && transport == Transport::Quic);
    if is_alternative && cause != DialError::Deferred {
        return Err(Vec::new());
    }

    let ip = if address.host == Host::Ip(remote.ip()) {
        String::new()
    } else {
        format!(" ({})", remote.ip())
    };
    Err(vec![DialFailure {
        route: format!("{address}{ip} over {transport}"),
        address,
        remote: Some(remote),
        cause,
    }])
}

/// Waits for the first route that succeeds. Gives up when all have failed, or one has failed in a way that `is_final`.
/// A deferred handshake is always final.
async fn first_success(
    mut routes: FuturesUnordered<BoxFuture<'_, RaceResult>>,
    is_final: impl Fn(&DialFailure) -> bool,
) -> RaceResult {
    let mut failures = Vec::new();
    while let Some(result) = routes.next().await {
        match result {
            Ok(winner) => return Ok(winner),
            Err(more) => failures.extend(more),
        }
        if failures
            .iter()
            .any(|failure| failure.is_deferred() || is_final(failure))
        {
            break;
        }
    }

    Err(failures)
}

/// Lets [`first_success`] wait for all routes, however the others have failed.
fn never_final(_: &DialFailure) -> bool {
    false
}

/// Returns the wildcard address of the family of `remote`, with a port that the kernel selects.
fn wildcard(remote: SocketAddr) -> SocketAddr {
    SocketAddr::new(
        if remote.is_ipv4() {
            Ipv4Addr::UNSPECIFIED.into()
        } else {
            Ipv6Addr::UNSPECIFIED.into()
        },
        0,
    )
}

/// Returns the addresses of this host's network interfaces, without loopback and link-local addresses.
///
/// Callers use only the first few, so the source of the default route comes first and container bridges come last.
pub(crate) fn interface_addresses() -> Vec<IpAddr> {
    const BRIDGES: [&str; 6] = ["docker", "br-", "virbr", "podman", "cni", "lxcbr"];

    // Connecting a UDP socket selects a route, and sends nothing.
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))
        .ok()
        .filter(|socket| socket.connect("192.88.99.1:9").is_ok());
    let default = socket
        .and_then(|socket| socket.local_addr().ok())
        .map(|local| local.ip());
    let interfaces = if_addrs::get_if_addrs().unwrap_or_default().into_iter();
    let usable =
        interfaces.filter(|interface| !interface.is_loopback() && !interface.is_link_local());

    let is_bridge = |name: &str| BRIDGES.iter().any(|prefix| name.starts_with(prefix));

    let ranked = usable.map(|interface| {
        let is_secondary = Some(interface.ip()) != default;
        (is_secondary, is_bridge(&interface.name), interface.ip())
    });
    std::collections::BTreeSet::from_iter(ranked)
        .into_iter()
        .map(|(_, _, ip)| ip)
        .collect()
}
