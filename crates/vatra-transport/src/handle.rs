//! The caller's handle on a running mesh.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use tokio::sync::{Notify, watch};
use tokio::task::AbortHandle;
use tokio::time::timeout;
use vatra_model::NodeKey;

use crate::address::DialAddress;
use crate::config::{Admission, PeerAddress};
use crate::counters::{Counters, MeshTotals};
use crate::dialer::Destination;
use crate::lane::Lane;
use crate::link::{Link, LinkInfo, QueueDepth, SendError};
use crate::takeovers::{Holders, TAKEOVER_TTL};

/// Longest that [`Mesh::shutdown`] takes.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// A running mesh. Clones are handles on the same one; when the last is dropped, the mesh stops at once and what is queued
/// is lost. [`Mesh::shutdown`] is the polite way.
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

/// Whom a drill cuts off or heals.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerSet {
    /// Every peer, also those that become allowed meanwhile.
    All,
    /// These peers.
    Nodes(BTreeSet<NodeKey>),
}

impl Mesh {
    pub(crate) fn new(shared: Arc<MeshState>, task: AbortHandle) -> Mesh {
        Mesh { inner: Arc::new(Inner { shared, task }) }
    }

    /// Our own key.
    #[must_use]
    pub fn node(&self) -> NodeKey {
        self.inner.shared.node
    }

    /// The UDP address that the mesh listens on, with the port that it got.
    #[must_use]
    pub fn local_address(&self) -> SocketAddr {
        self.inner.shared.local_address()
    }

    /// Replaces who may link. Links of keys that are no longer allowed close at once, and connections of those that may not
    /// link are refused before any protocol runs. Until first called, nobody may.
    pub fn set_admission(&self, admission: Admission) {
        self.inner.shared.change(|desired| desired.admission = admission);
    }

    /// The same for these keys alone.
    pub fn set_allowed(&self, allowed: BTreeSet<NodeKey>) {
        self.set_admission(Admission { allowed, ..Admission::default() });
    }

    /// Replaces the dial plan. Peers that may not link are not dialled.
    pub fn set_peers(&self, peers: Vec<PeerAddress>) {
        self.inner.shared.change(|desired| desired.peers = peers);
    }

    /// Cuts peers off, for a drill: closes their links and refuses new ones in both directions until healed.
    pub fn cut(&self, affected: PeerSet) {
        self.inner.shared.change(|desired| desired.cut.cut(affected));
    }

    /// Undoes [`Mesh::cut`] and dials the healed peers at once.
    pub fn heal(&self, affected: PeerSet) {
        self.inner.shared.change(|desired| desired.cut.heal(affected));
    }

    /// Replaces all that was cut or healed before in one step, so that a peer that stays cut off never gets in
    /// between; `None` cuts nobody off.
    pub fn set_cut(&self, affected: Option<PeerSet>) {
        self.inner.shared.change(|desired| desired.cut = Cut::new(affected));
    }

    /// Whether a drill cuts this peer off.
    #[must_use]
    pub fn is_cut(&self, node: NodeKey) -> bool {
        self.inner.shared.desired().cut.contains(node)
    }

    /// Queues a frame. Never blocks; what finds no room is refused, counted, and the caller's to repair.
    pub fn send(&self, node: NodeKey, lane: Lane, frame: Bytes) -> Result<(), SendError> {
        let link = self.inner.shared.link(node).ok_or(SendError::NoLink)?;
        link.send(lane, frame)
    }

    /// What waits in a lane to a peer, for callers that pace themselves; `None` without a link.
    #[must_use]
    pub fn queued(&self, node: NodeKey, lane: Lane) -> Option<QueueDepth> {
        Some(self.inner.shared.link(node)?.queued(lane))
    }

    /// The links that are up.
    #[must_use]
    pub fn links(&self) -> Vec<LinkInfo> {
        self.inner.shared.links().values().map(|link| link.info()).collect()
    }

    /// Why the last dial of a peer brought no connection, for people; `None` if there is one or none was tried.
    #[must_use]
    pub fn failed_dial(&self, node: NodeKey) -> Option<String> {
        self.inner.shared.failed_dials().get(&Destination::Node(node)).cloned()
    }

    /// The same of an address whose node is not known.
    #[must_use]
    pub fn failed_dial_to(&self, address: &DialAddress) -> Option<String> {
        self.inner.shared.failed_dials().get(&Destination::Address(address.clone())).cloned()
    }

    /// Keys that two processes use at once: those of peers, and our own if peers say so.
    #[must_use]
    pub fn shared_keys(&self) -> Vec<SharedKey> {
        self.inner.shared.shared_keys().clone()
    }

    /// Sums over all links since the start.
    #[must_use]
    pub fn totals(&self) -> MeshTotals {
        self.inner.shared.totals.totals()
    }

    /// Sends what is queued, closes all links so that peers know at once, and stops. Takes at most a second.
    pub async fn shutdown(&self) {
        let mut stopped = self.inner.shared.stopped.subscribe();
        self.inner.shared.change(|desired| desired.shutdown = true);
        // The orderly end bounds itself; this bound only matters if its task has died.
        let _ = timeout(SHUTDOWN_TIMEOUT, stopped.wait_for(|stopped| *stopped)).await;
    }
}

/// A key that two processes use at once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SharedKey {
    /// The key: a peer's, or our own.
    pub node: NodeKey,
    /// Where the two are, as they are seen from the other end of their links.
    pub holders: [SocketAddr; 2],
    /// The peer that says so, if it is our own key.
    pub reported_by: Option<NodeKey>,
    /// Since when it is known.
    pub since: SystemTime,
    last_seen: Instant,
}

/// What handles and the owner of all links share.
pub(crate) struct MeshState {
    node: NodeKey,
    local_address: SocketAddr,
    desired: Mutex<DesiredState>,
    changed: Notify,
    links: RwLock<BTreeMap<NodeKey, Arc<Link>>>,
    failed_dials: Mutex<BTreeMap<Destination, String>>,
    shared_keys: Mutex<Vec<SharedKey>>,
    pub(crate) totals: Arc<Counters>,
    pub(crate) stopped: watch::Sender<bool>,
}

/// What the caller wants. The last word counts, so nothing queues.
#[derive(Clone, Debug, Default)]
pub(crate) struct DesiredState {
    pub(crate) admission: Admission,
    pub(crate) peers: Vec<PeerAddress>,
    pub(crate) cut: Cut,
    pub(crate) shutdown: bool,
}

impl MeshState {
    /// Why peers that are dialled cannot be reached; of those alone, so that there are no more of them than peers.
    pub(crate) fn failed_dials(&self) -> MutexGuard<'_, BTreeMap<Destination, String>> {
        self.failed_dials.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Those that were noted lately.
    fn shared_keys(&self) -> MutexGuard<'_, Vec<SharedKey>> {
        let mut keys = self.shared_keys.lock().unwrap_or_else(PoisonError::into_inner);
        keys.retain(|key| key.last_seen.elapsed() < TAKEOVER_TTL);
        keys
    }

    /// Notes that two processes have a key; `true` if that is news.
    pub(crate) fn record_shared_key(&self, node: NodeKey, holders: Holders, reported_by: Option<NodeKey>) -> bool {
        let mut keys = self.shared_keys();
        let previous = keys.iter().position(|key| key.node == node).map(|index| keys.swap_remove(index));
        let since = previous.as_ref().map_or_else(SystemTime::now, |previous| previous.since);
        keys.push(SharedKey { node, holders, reported_by, since, last_seen: Instant::now() });
        previous.is_none()
    }

    pub(crate) fn node(&self) -> NodeKey {
        self.node
    }

    pub(crate) fn new(node: NodeKey, local_address: SocketAddr) -> MeshState {
        MeshState {
            node,
            local_address,
            desired: Mutex::default(),
            changed: Notify::new(),
            links: RwLock::default(),
            failed_dials: Mutex::default(),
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

    /// A poisoned lock is taken as it is: what the caller wants is replaced whole.
    pub(crate) fn desired(&self) -> MutexGuard<'_, DesiredState> {
        self.desired.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) async fn until_changed(&self) {
        self.changed.notified().await;
    }

    fn link(&self, node: NodeKey) -> Option<Arc<Link>> {
        self.links.read().unwrap_or_else(PoisonError::into_inner).get(&node).cloned()
    }

    pub(crate) fn links(&self) -> BTreeMap<NodeKey, Arc<Link>> {
        self.links.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn add_link(&self, link: Arc<Link>) {
        self.links.write().unwrap_or_else(PoisonError::into_inner).insert(link.node, link);
    }

    /// Removes the link unless a newer one has taken its place.
    pub(crate) fn remove_link(&self, link: &Link) {
        let mut links = self.links.write().unwrap_or_else(PoisonError::into_inner);
        if links.get(&link.node).is_some_and(|current| current.id == link.id) {
            links.remove(&link.node);
        }
    }

    pub(crate) fn remove_all_links(&self) {
        self.links.write().unwrap_or_else(PoisonError::into_inner).clear();
    }
}

/// The peers that drills cut off: some, or all except some.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Cut {
    all: bool,
    /// Those cut off or, when `all`, those spared.
    nodes: BTreeSet<NodeKey>,
}

impl Cut {
    pub(crate) fn contains(&self, node: NodeKey) -> bool {
        self.all != self.nodes.contains(&node)
    }

    /// Whether it holds those that are not named.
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
            PeerSet::All => *self = Cut { all: true, nodes: BTreeSet::new() },
            PeerSet::Nodes(nodes) => self.set(nodes, true),
        }
    }

    fn heal(&mut self, affected: PeerSet) {
        match affected {
            PeerSet::All => *self = Cut::default(),
            PeerSet::Nodes(nodes) => self.set(nodes, false),
        }
    }

    fn set(&mut self, nodes: BTreeSet<NodeKey>, cut: bool) {
        for node in nodes {
            if cut == self.all {
                self.nodes.remove(&node);
            } else {
                self.nodes.insert(node);
            }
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
    fn cuts_and_heals_accumulate() {
        let mut cut = Cut::default();
        let cut_keys = |cut: &Cut| (1..=4).filter(|&n| cut.contains(key(n))).collect::<Vec<u8>>();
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
        assert_eq!(cut_keys(&Cut::new(Some(nodes(&[3])))), [3], "a new cut must not inherit earlier state");
        cut.heal(PeerSet::All);
        assert_eq!((&cut, &Cut::new(None)), (&Cut::default(), &Cut::default()));
    }
}
