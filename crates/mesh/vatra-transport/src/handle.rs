//! The application's handle to a running transport, and the state that it shares with the driver.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard, RwLock};
use tokio::sync::{Notify, watch};
use tokio::task::AbortHandle;
use tokio::time::timeout;
use vatra_protocol::{Lane, NodeKey};

use crate::address::{DialAddress, Host};
use crate::config::{Admission, PeerAddress, UplinkRole};
use crate::connection::Transport;
use crate::counters::{Counters, MeshTotals};
use crate::dialer::Destination;
use crate::events::LinkId;
use crate::link::{Link, LinkInfo, QueueDepth, SendError};
use crate::race::{Network, interface_addresses};
use crate::resolver::{ResolvedNames, Resolver};
use crate::takeovers::{Holders, TAKEOVER_TTL};

/// Maximum duration of [`Mesh::shutdown`].
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// Handle to a running transport. Clones refer to the same transport.
///
/// Dropping the last handle stops the transport immediately and discards queued frames. Use [`Mesh::shutdown`] to stop
/// gracefully.
#[derive(Clone)]
pub struct Mesh {
    inner: Arc<Inner>,
}

struct Inner {
    shared: Arc<MeshState>,
    task: AbortHandle,
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The peers that a drill cuts off or restores.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerSet {
    /// All peers, including those that are allowed later.
    All,
    /// The listed peers.
    Nodes(BTreeSet<NodeKey>),
}

impl Mesh {
    pub(crate) fn new(shared: Arc<MeshState>, task: AbortHandle) -> Mesh {
        Mesh {
            inner: Arc::new(Inner { shared, task }),
        }
    }

    /// Returns this node's key.
    #[must_use]
    pub fn node(&self) -> NodeKey {
        self.inner.shared.node
    }

    /// Returns the bound UDP address, including the assigned port.
    #[must_use]
    pub fn local_address(&self) -> SocketAddr {
        self.inner.shared.local_address()
    }

    /// Returns the addresses of the listening socket on this host's network interfaces, without loopback addresses.
    #[must_use]
    pub fn interface_addresses(&self) -> Vec<SocketAddr> {
        let listen = self.local_address();
        let is_bound = |ip: &IpAddr| {
            *ip == listen.ip()
                || (listen.ip().is_unspecified() && (listen.is_ipv6() || ip.is_ipv4()))
        };
        interface_addresses()
            .into_iter()
            .filter(is_bound)
            .map(|ip| SocketAddr::new(ip, listen.port()))
            .collect()
    }

    /// Returns why a TCP port could not be bound. Peers then cannot dial this node on that port.
    #[must_use]
    pub fn tcp_listen_error(&self) -> Option<&str> {
        self.inner.shared.tcp_listen_error.as_deref()
    }

    /// Returns the last good addresses of the host names of the peers and the proxy, for [`Mesh::restore_names`].
    #[must_use]
    pub fn resolved_names(&self) -> ResolvedNames {
        let shared = &self.inner.shared;
        let hosts = shared
            .desired()
            .peers
            .iter()
            .map(|peer| peer.address.host.clone())
            .collect::<BTreeSet<_>>();
        shared
            .resolver
            .export(|host| hosts.contains(host) || shared.proxy_host.as_ref() == Some(host))
    }

    /// Supplies addresses from an earlier run, which are dialled for as long as their names fail to resolve.
    pub fn restore_names(&self, names: ResolvedNames) {
        self.inner.shared.resolver.restore(names);
    }

    /// Replaces the admission policy. Until the first call, no peer may link, and incoming connections wait.
    ///
    /// Links of keys that are no longer allowed are closed immediately. Connections from keys that may not link are
    /// rejected before any stream is accepted.
    pub fn set_admission(&self, admission: Admission) {
        self.inner
            .shared
            .change(|desired| desired.admission = Some(admission));
    }

    /// Allows exactly these keys. Shorthand for [`Mesh::set_admission`].
    pub fn set_allowed(&self, allowed: BTreeSet<NodeKey>) {
        self.set_admission(Admission {
            allowed,
            ..Admission::default()
        });
    }

    /// Replaces the list of peer addresses. Peers that may not link are not dialled.
    pub fn set_peers(&self, peers: Vec<PeerAddress>) {
        self.inner.shared.change(|desired| desired.peers = peers);
    }

    /// Replaces the set of peers for which an urgent message is waiting. While they do not respond, they are dialled about
    /// every second instead of backing off.
    pub fn set_urgent(&self, urgent: BTreeSet<NodeKey>) {
        // Every change makes the driver apply the whole desired state again.
        if self.inner.shared.desired().urgent != urgent {
            self.inner.shared.change(|desired| desired.urgent = urgent);
        }
    }

    /// Replaces the roles of the live metered links whose two ends support spare links.
    ///
    /// An idle spare link is probed only every 20 s. Sending a frame on it restores the usual timeout. If it fails,
    /// the transport remembers its role and paces the next handshake.
    pub fn set_uplink_roles(&self, roles: BTreeMap<NodeKey, UplinkRole>) {
        if self.inner.shared.desired().uplink_roles != roles {
            self.inner
                .shared
                .change(|desired| desired.uplink_roles = roles);
        }
    }

    /// Cuts peers off for a drill: closes their links and rejects new connections in both directions until they are
    /// healed.
    pub fn cut(&self, affected: PeerSet) {
        self.inner
            .shared
            .change(|desired| desired.cut.cut(affected));
    }

    /// Reverses [`Mesh::cut`] and dials the restored peers immediately.
    pub fn heal(&self, affected: PeerSet) {
        self.inner
            .shared
            .change(|desired| desired.cut.heal(affected));
    }

    /// Atomically replaces the set of cut peers, so that a peer in both the old and new sets cannot connect in between.
    /// `None` ends all cuts.
    pub fn set_cut(&self, affected: Option<PeerSet>) {
        self.inner
            .shared
            .change(|desired| desired.cut = Cut::new(affected));
    }

    /// Returns whether a drill has cut this peer off.
    #[must_use]
    pub fn is_cut(&self, node: NodeKey) -> bool {
        self.inner.shared.desired().cut.contains(node)
    }

    /// Queues a frame for a peer without blocking.
    ///
    /// # Errors
    /// Fails if there is no link, the lane's queue is full or the frame is too large. The frame is dropped, and
    /// recovery is up to the caller.
    pub fn send(&self, node: NodeKey, lane: Lane, frame: Bytes) -> Result<(), SendError> {
        let link = self.inner.shared.link(node).ok_or(SendError::NoLink)?;
        link.send(lane, frame)
    }

    /// Like [`Mesh::send`], for a frame that is valid only on the link `id`.
    ///
    /// A new link can be up before the application has received its event, and must not begin with such a frame.
    ///
    /// # Errors
    /// Also fails with [`SendError::NoLink`] if that link has been replaced.
    pub fn send_on(
        &self,
        node: NodeKey,
        id: LinkId,
        lane: Lane,
        frame: Bytes,
    ) -> Result<(), SendError> {
        let link = self.inner.shared.link(node).filter(|link| link.id == id);
        link.ok_or(SendError::NoLink)?.send(lane, frame)
    }

    /// Returns the queue depth of a lane to a peer, for senders that pace themselves. Returns `None` if there is no
    /// link.
    #[must_use]
    pub fn queued(&self, node: NodeKey, lane: Lane) -> Option<QueueDepth> {
        Some(self.inner.shared.link(node)?.queued(lane))
    }

    /// Returns the links that are up.
    #[must_use]
    pub fn links(&self) -> Vec<LinkInfo> {
        let mut links = Vec::from_iter(self.inner.shared.links().values().map(|link| link.info()));
        // An outgoing TCP connection comes from an ephemeral port.
        let seen_over_tcp = links
            .iter_mut()
            .filter(|link| link.transport != Transport::Quic);
        for seen in seen_over_tcp.flat_map(|link| &mut link.seen_at) {
            seen.set_port(self.local_address().port());
        }

        links
    }

    /// Returns why the last dial of a peer failed, or `None` if the peer is connected or has not been dialled.
    #[must_use]
    pub fn failed_dial(&self, node: NodeKey) -> Option<FailedDial> {
        self.inner
            .shared
            .failed_dials()
            .get(&Destination::Node(node))
            .cloned()
    }

    /// Like [`Mesh::failed_dial`], for an address whose key is unknown.
    #[must_use]
    pub fn failed_dial_to(&self, address: &DialAddress) -> Option<FailedDial> {
        self.inner
            .shared
            .failed_dials()
            .get(&Destination::Address(address.clone()))
            .cloned()
    }

    /// Returns the key of the node that last responded at an address that is configured without a key.
    #[must_use]
    pub fn learned_key(&self, address: &DialAddress) -> Option<NodeKey> {
        self.inner.shared.learned_keys().get(address).copied()
    }

    /// Returns the keys that two processes are using concurrently. Includes this node's key if a peer has reported it.
    #[must_use]
    pub fn shared_keys(&self) -> Vec<SharedKey> {
        self.inner.shared.shared_keys().clone()
    }

    /// Returns the cumulative counters since the transport started.
    #[must_use]
    pub fn totals(&self) -> MeshTotals {
        self.inner.shared.totals.totals()
    }

    /// Sends the queued frames, closes all links with a notification to each peer, and stops. Takes at most one second.
    pub async fn shutdown(&self) {
        let mut stopped = self.inner.shared.stopped.subscribe();
        self.inner.shared.change(|desired| desired.shutdown = true);
        // The driver bounds its own shutdown, so this timeout matters only if the driver task has died.
        let _ = timeout(SHUTDOWN_TIMEOUT, stopped.wait_for(|stopped| *stopped)).await;
    }
}

/// The outcome of a dial that did not lead to a link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailedDial {
    /// The address, transport and cause of each failure, as text for an operator.
    pub reason: String,
    /// Whether the peer refused the connection because of a drill.
    pub is_drill: bool,
}

/// A key that two processes are using concurrently.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SharedKey {
    /// The shared key, which is either a peer's or this node's.
    pub node: NodeKey,
    /// Addresses of the two processes, as observed by the node that they both link to.
    pub holders: [SocketAddr; 2],
    /// The peer that reported the conflict, if the key is this node's.
    pub reported_by: Option<NodeKey>,
    /// Time at which the conflict was first detected.
    pub since: SystemTime,
    last_seen: Instant,
}

/// State shared between the handles and the driver.
pub(crate) struct MeshState {
    node: NodeKey,
    local_address: SocketAddr,
    tcp_listen_error: Option<String>,
    resolver: Arc<Resolver>,
    proxy_host: Option<Host>,
    desired: Mutex<DesiredState>,
    changed: Notify,
    links: RwLock<BTreeMap<NodeKey, Arc<Link>>>,
    failed_dials: Mutex<BTreeMap<Destination, FailedDial>>,
    learned_keys: Mutex<BTreeMap<DialAddress, NodeKey>>,
    shared_keys: Mutex<Vec<SharedKey>>,
    pub(crate) totals: Arc<Counters>,
    pub(crate) stopped: watch::Sender<bool>,
}

/// The state that the application has requested. Each update overwrites the previous value, so no command queue is
/// needed.
#[derive(Clone, Debug, Default)]
pub(crate) struct DesiredState {
    /// `None` until the application has set it.
    pub(crate) admission: Option<Admission>,
    pub(crate) peers: Vec<PeerAddress>,
    pub(crate) urgent: BTreeSet<NodeKey>,
    pub(crate) uplink_roles: BTreeMap<NodeKey, UplinkRole>,
    pub(crate) cut: Cut,
    pub(crate) shutdown: bool,
}

impl MeshState {
    /// Locks the latest dial error of each destination. Only current dial targets have an entry, which bounds the map.
    pub(crate) fn failed_dials(&self) -> MutexGuard<'_, BTreeMap<Destination, FailedDial>> {
        self.failed_dials.lock()
    }

    /// Locks the keys that were learned by dialling addresses that are configured without a key.
    pub(crate) fn learned_keys(&self) -> MutexGuard<'_, BTreeMap<DialAddress, NodeKey>> {
        self.learned_keys.lock()
    }

    /// Locks the list of shared keys, after removing expired entries.
    fn shared_keys(&self) -> MutexGuard<'_, Vec<SharedKey>> {
        let mut keys = self.shared_keys.lock();
        keys.retain(|key| key.last_seen.elapsed() < TAKEOVER_TTL);
        keys
    }

    /// Records that two processes share a key. Returns `true` if this was not already known.
    pub(crate) fn record_shared_key(
        &self,
        node: NodeKey,
        holders: Holders,
        reported_by: Option<NodeKey>,
    ) -> bool {
        let mut keys = self.shared_keys();
        let previous = keys
            .iter()
            .position(|key| key.node == node)
            .map(|index| keys.swap_remove(index));
        let since = match &previous {
            Some(previous) => previous.since,
            None => SystemTime::now(),
        };
        keys.push(SharedKey {
            node,
            holders,
            reported_by,
            since,
            last_seen: Instant::now(),
        });
        previous.is_none()
    }

    pub(crate) fn node(&self) -> NodeKey {
        self.node
    }

    pub(crate) fn new(
        node: NodeKey,
        network: &Network,
        tcp_listen_error: Option<String>,
        totals: Arc<Counters>,
    ) -> MeshState {
        MeshState {
            tcp_listen_error,
            resolver: network.resolver.clone(),
            proxy_host: network.proxy.as_ref().map(|proxy| proxy.host().clone()),
            totals,
            ..MeshState::without_network(node, network.listen)
        }
    }

    pub(crate) fn without_network(node: NodeKey, local_address: SocketAddr) -> MeshState {
        MeshState {
            node,
            local_address,
            tcp_listen_error: None,
            resolver: Arc::default(),
            proxy_host: None,
            desired: Mutex::default(),
            changed: Notify::new(),
            links: RwLock::default(),
            failed_dials: Mutex::default(),
            learned_keys: Mutex::default(),
            shared_keys: Mutex::default(),
            totals: Arc::default(),
            stopped: watch::Sender::new(false),
        }
    }

    pub(crate) fn local_address(&self) -> SocketAddr {
        self.local_address
    }

    fn change(&self, change: impl FnOnce(&mut DesiredState)) {
        change(&mut self.desired());
        self.changed.notify_one();
    }

    /// Locks the desired state.
    pub(crate) fn desired(&self) -> MutexGuard<'_, DesiredState> {
        self.desired.lock()
    }

    pub(crate) async fn until_changed(&self) {
        self.changed.notified().await;
    }

    fn link(&self, node: NodeKey) -> Option<Arc<Link>> {
        self.links.read().get(&node).cloned()
    }

    pub(crate) fn links(&self) -> BTreeMap<NodeKey, Arc<Link>> {
        self.links.read().clone()
    }

    pub(crate) fn add_link(&self, link: Arc<Link>) {
        self.links.write().insert(link.node, link);
    }

    /// Removes the link, unless a newer link to the same peer has replaced it.
    pub(crate) fn remove_link(&self, link: &Link) {
        let mut links = self.links.write();
        if links
            .get(&link.node)
            .is_some_and(|current| current.id == link.id)
        {
            links.remove(&link.node);
        }
    }

    pub(crate) fn remove_all_links(&self) {
        self.links.write().clear();
    }
}

/// The set of peers that drills have cut off: either the listed peers, or all except the listed peers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Cut {
    all: bool,
    /// The peers that are cut off or, if `all` is set, the exceptions.
    nodes: BTreeSet<NodeKey>,
}

impl Cut {
    pub(crate) fn contains(&self, node: NodeKey) -> bool {
        let is_listed = self.nodes.contains(&node);
        if self.all { !is_listed } else { is_listed }
    }

    /// Returns whether unlisted peers are cut off.
    pub(crate) fn contains_unlisted(&self) -> bool {
        self.all
    }

    fn new(affected: Option<PeerSet>) -> Cut {
        let mut cut = Cut::default();
        if let Some(affected) = affected {
            cut.cut(affected);
        }
        cut
    }

    fn cut(&mut self, affected: PeerSet) {
        match affected {
            PeerSet::All => {
                *self = Cut {
                    all: true,
                    nodes: BTreeSet::new(),
                }
            }
            PeerSet::Nodes(nodes) if self.all => self.nodes.retain(|node| !nodes.contains(node)),
            PeerSet::Nodes(nodes) => self.nodes.extend(nodes),
        }
    }

    fn heal(&mut self, affected: PeerSet) {
        match affected {
            PeerSet::All => *self = Cut::default(),
            PeerSet::Nodes(nodes) if self.all => self.nodes.extend(nodes),
            PeerSet::Nodes(nodes) => self.nodes.retain(|node| !nodes.contains(node)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(n: u8) -> NodeKey {
        NodeKey([n; 32])
    }

    fn nodes(keys: &[u8]) -> PeerSet {
        PeerSet::Nodes(keys.iter().map(|&n| key(n)).collect())
    }

    #[test]
    fn cut_peer_set_tracks_successive_link_cuts_and_heals() {
        let mut cut = Cut::default();
        let cut_keys = |cut: &Cut| {
            (1..=4)
                .filter(|&n| cut.contains(key(n)))
                .collect::<Vec<u8>>()
        };

        cut.cut(nodes(&[1, 2]));
        assert_eq!(cut_keys(&cut), [1, 2]);

        cut.heal(nodes(&[2, 3]));
        assert_eq!(cut_keys(&cut), [1]);

        cut.cut(PeerSet::All);
        assert_eq!(cut_keys(&cut), [1, 2, 3, 4]);

        cut.heal(nodes(&[1, 4]));
        assert_eq!(cut_keys(&cut), [2, 3]);

        cut.cut(nodes(&[4]));
        assert_eq!(cut_keys(&cut), [2, 3, 4]);
        assert_eq!(
            cut_keys(&Cut::new(Some(nodes(&[3])))),
            [3],
            "a new cut must not inherit earlier state"
        );

        cut.heal(PeerSet::All);
        assert_eq!(&cut, &Cut::default());
        assert_eq!(&Cut::new(None), &Cut::default());
    }
}
