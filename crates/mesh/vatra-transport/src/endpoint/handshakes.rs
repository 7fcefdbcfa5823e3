//! Limits on the incoming handshakes of one transport, in total and per source address.

use std::collections::{HashMap, HashSet, VecDeque};
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::task::{AbortHandle, JoinSet};
use tokio::time::timeout;

use crate::connection::Authenticated;
use crate::counters::{Counters, increment};

/// Timeout of an incoming handshake. The dialling node knows the round-trip time, and gives up earlier on a fast path.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(20);

/// Maximum number of concurrent handshakes from one sender, and of handshakes that it may start per second.
const PENDING_PER_SENDER_MAX: usize = 8;
const STARTS_PER_SECOND_MAX: usize = 16;
/// Factor by which a reverse proxy may exceed these limits, because all of its clients share its address.
const REVERSE_PROXY_FACTOR: usize = 16;

/// Maximum number of unknown senders that may start a handshake within one second. Spoofed senders may use half of it.
const SENDERS_MAX: usize = 2_048;
/// Number of addresses from which admitted peers have connected that are remembered.
const AUTHENTICATED_MAX: usize = 256;

/// Selects the /64 prefix of an IPv6 address.
const IPV6_PREFIX_MASK: u128 = u128::MAX << 64;

/// The sender of a handshake, for the purpose of limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Sender {
    /// The IPv4 address, or the /64 prefix of the IPv6 address.
    network: IpAddr,
    /// Whether the sender has proven that it receives packets at this address. Spoofed packets are limited separately, so
    /// that they cannot lock out the address's owner.
    is_validated: bool,
    is_reverse_proxy: bool,
}

/// Handshakes in progress.
pub(super) struct Handshakes {
    tasks: JoinSet<Option<Authenticated>>,
    /// The sender and task of each handshake, oldest first.
    pending: Vec<(Sender, AbortHandle)>,
    /// Number of handshakes that each sender has started since `second_started`.
    starts: HashMap<Sender, usize>,
    second_started: Instant,
    reverse_proxies: Vec<IpAddr>,
    /// Networks at which peers are dialled, and those from which they have connected, most recent last.
    dialled: HashSet<IpAddr>,
    authenticated: VecDeque<IpAddr>,
    totals: Arc<Counters>,
}

impl Handshakes {
    pub(super) fn new(reverse_proxies: Vec<IpAddr>, totals: Arc<Counters>) -> Handshakes {
        Handshakes {
            tasks: Default::default(),
            pending: Default::default(),
            starts: Default::default(),
            second_started: Instant::now(),
            reverse_proxies,
            dialled: HashSet::new(),
            authenticated: VecDeque::new(),
            totals,
        }
    }

    /// Sets the addresses at which peers are dialled.
    pub(super) fn set_dialled(&mut self, addresses: &[IpAddr]) {
        self.dialled = addresses
            .iter()
            .map(|ip| self.validated_sender(SocketAddr::new(*ip, 0)).network)
            .collect();
    }

    /// Records that an admitted peer has connected from `remote`.
    pub(super) fn record_authenticated(&mut self, remote: SocketAddr) {
        let network = self.validated_sender(remote).network;
        self.authenticated.retain(|other| *other != network);
        self.authenticated.push_back(network);
        if self.authenticated.len() > AUTHENTICATED_MAX {
            self.authenticated.pop_front();
        }
    }

    /// Returns whether `sender` is probably a peer, whose handshakes take precedence over those of strangers.
    pub(super) fn is_known(&self, sender: Sender) -> bool {
        let is_listed = || {
            self.dialled.contains(&sender.network) || self.authenticated.contains(&sender.network)
        };

        // A stranger can spoof a peer's address, or come through the same reverse proxy.
        sender.is_validated && !sender.is_reverse_proxy && is_listed()
    }

    /// Returns the sender that `remote` belongs to. A loopback address counts as a reverse proxy.
    pub(super) fn sender(&self, remote: SocketAddr, is_validated: bool) -> Sender {
        let ip = remote.ip().to_canonical();
        let is_reverse_proxy = ip.is_loopback() || self.reverse_proxies.contains(&ip);
        let network = match ip {
            IpAddr::V6(ip) if !is_reverse_proxy => {
                // One host usually has a whole /64, and could use a new address for every handshake.
                Ipv6Addr::from_bits(ip.to_bits() & IPV6_PREFIX_MASK).into()
            }
            _ => ip,
        };

        Sender {
            network,
            is_validated,
            is_reverse_proxy,
        }
    }

    /// Returns the sender that `remote` belongs to once it has proven that it receives packets there.
    pub(super) fn validated_sender(&self, remote: SocketAddr) -> Sender {
        let is_validated = true;
        self.sender(remote, is_validated)
    }

    /// Returns the number of handshakes in progress.
    pub(super) fn pending(&mut self) -> usize {
        self.remove_finished();
        self.pending.len()
    }

    fn remove_finished(&mut self) {
        self.pending.retain(|(_, task)| !task.is_finished());
    }

    /// Returns whether `sender` is within its own limits.
    pub(super) fn allows(&mut self, now: Instant, sender: Sender) -> bool {
        if now >= self.second_started + Duration::from_secs(1) {
            self.second_started = now;
            self.starts.clear();
        }

        self.remove_finished();

        let factor = if sender.is_reverse_proxy {
            REVERSE_PROXY_FACTOR
        } else {
            1
        };

        // An unvalidated address may be spoofed, so such senders get only half of the table.
        let senders_max = if sender.is_validated {
            SENDERS_MAX
        } else {
            SENDERS_MAX / 2
        };
        let is_within_rate = match self.starts.get(&sender) {
            Some(starts) => *starts < STARTS_PER_SECOND_MAX * factor,
            None => self.starts.len() < senders_max || self.is_known(sender),
        };

        is_within_rate && self.count(sender) < PENDING_PER_SENDER_MAX * factor
    }

    fn count(&self, sender: Sender) -> usize {
        self.pending
            .iter()
            .filter(|(other, _)| *other == sender)
            .count()
    }

    /// Aborts the oldest handshake of the unknown sender that has the most, so that idle connections cannot lock peers out.
    pub(super) fn evict(&mut self) {
        let mut counts = HashMap::<Sender, usize>::new();
        for (sender, _) in &self.pending {
            *counts.entry(*sender).or_default() += 1;
        }

        let precedence =
            |sender: Sender| (self.is_known(sender), std::cmp::Reverse(counts[&sender]));
        if let Some(index) =
            (0..self.pending.len()).min_by_key(|index| precedence(self.pending[*index].0))
        {
            self.pending.remove(index).1.abort();
            increment(&self.totals.handshakes_rejected);
        }
    }

    pub(super) fn start(
        &mut self,
        sender: Sender,
        handshake: impl Future<Output = io::Result<Authenticated>> + Send + 'static,
    ) {
        *self.starts.entry(sender).or_default() += 1;
        let totals = self.totals.clone();
        let task = self.tasks.spawn(async move {
            let result = timeout(HANDSHAKE_TIMEOUT, handshake)
                .await
                .unwrap_or_else(|elapsed| Err(elapsed.into()));
            let log = |error: &io::Error| {
                increment(&totals.handshakes_rejected);
                tracing::debug!(source = %sender.network, %error, "incoming handshake failed");
            };
            result.inspect_err(log).ok()
        });
        self.pending.push((sender, task));
    }

    /// Waits for the next successful handshake. Returns `None` if none is in progress. This method is cancel safe.
    pub(super) async fn next(&mut self) -> Option<Authenticated> {
        loop {
            if let Ok(Some(peer)) = self.tasks.join_next().await? {
                return Some(peer);
            }
        }
    }

    pub(super) fn abort_all(&mut self) {
        self.tasks.abort_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sender(handshakes: &Handshakes, address: &str) -> Sender {
        handshakes.validated_sender(address.parse().expect("valid address"))
    }

    /// Starts handshakes that never complete until `sender` reaches a limit, and returns their number.
    fn fill(handshakes: &mut Handshakes, now: Instant, sender: Sender) -> usize {
        let mut started = 0;
        while handshakes.allows(now, sender) {
            handshakes.start(sender, std::future::pending());
            started += 1;
        }
        started
    }

    #[tokio::test]
    async fn limits_apply_per_address_or_prefix_and_allow_for_reverse_proxy() {
        let mut handshakes = Handshakes::new(vec![[192, 0, 2, 9].into()], Arc::default());
        let addresses = [
            "192.0.2.1:1",
            "[::ffff:192.0.2.1]:2",
            "[2001:db8::1]:1",
            "[2001:db8::2]:1",
            "192.0.2.9:1",
        ];
        let now = Instant::now();
        let senders = addresses.map(|address| sender(&handshakes, address));
        assert_eq!(
            senders.map(|sender| fill(&mut handshakes, now, sender)),
            [8, 0, 8, 0, 128]
        );
    }

    #[tokio::test]
    async fn flood_from_many_addresses_does_not_displace_known_peers() {
        let mut handshakes = Handshakes::new(Vec::new(), Arc::default());
        let now = Instant::now();
        handshakes.set_dialled(&[[192, 0, 2, 1].into()]);
        handshakes.record_authenticated(([192, 0, 2, 2], 1).into());

        let peers = ["192.0.2.1:7", "192.0.2.2:7"].map(|address| sender(&handshakes, address));
        handshakes.start(peers[0], std::future::pending());
        handshakes.start(peers[0], std::future::pending());

        for number in 0..SENDERS_MAX as u32 {
            handshakes.start(
                handshakes.validated_sender((number.to_be_bytes(), 1).into()),
                std::future::pending(),
            );
            handshakes.evict();
        }

        assert_eq!(handshakes.count(peers[0]), 2);
        assert!(
            handshakes.allows(now, peers[1])
                && !handshakes.allows(now, sender(&handshakes, "192.0.2.3:7"))
        );
    }

    #[tokio::test]
    async fn eviction_takes_from_busiest_sender_and_rate_limits_its_retries() {
        let mut handshakes = Handshakes::new(Vec::new(), Arc::default());
        let now = Instant::now();
        let peer = sender(&handshakes, "192.0.2.1:1");
        let flood = sender(&handshakes, "192.0.2.2:1");
        handshakes.start(peer, std::future::pending());

        let mut started = 0;
        for _ in 0..20 {
            started += fill(&mut handshakes, now, flood);
            handshakes.evict();
            if handshakes.count(flood) == 1 {
                break;
            }
        }

        assert_eq!(started, STARTS_PER_SECOND_MAX);
        assert_eq!(handshakes.count(peer), 1);
        assert!(handshakes.allows(now + Duration::from_secs(2), flood));
    }
}
