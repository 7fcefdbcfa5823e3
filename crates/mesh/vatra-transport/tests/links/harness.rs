//! Test harness: nodes on the loopback interface, and a UDP relay that can drop packets.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::net::UdpSocket;
use tokio::task::JoinSet;
use tokio::time::timeout;
use vatra_protocol::{Lane, NodeKey};
use vatra_transport::{
    DialAddress, FallbackConfig, Frame, Frames, Identity, LinkEvent, Mesh, MeshConfig, MeshEvents,
    MeshLimits, PeerAddress, SendError, start,
};

/// Timeout for any expected event. Generous, because tests run in parallel and compete for CPU.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(30);

/// A running transport and its receivers.
pub(crate) struct Node {
    pub(crate) mesh: Mesh,
    pub(crate) events: MeshEvents,
}

/// Returns the identity whose seed is `seed` repeated.
pub(crate) fn identity(seed: u8) -> Identity {
    Identity::from_seed(&mut [seed; 32])
}

/// Sorts two seeds by their keys, smaller key first.
pub(crate) fn ordered(one: u8, other: u8) -> (u8, u8) {
    if identity(one).node() < identity(other).node() {
        (one, other)
    } else {
        (other, one)
    }
}

pub(crate) fn config(seed: u8, listen: SocketAddr) -> MeshConfig {
    MeshConfig {
        identity: identity(seed),
        listen,
        limits: MeshLimits::default(),
        fallback: Some(FallbackConfig::default()),
    }
}

pub(crate) fn ephemeral_address() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 0))
}

impl Node {
    pub(crate) async fn new(seed: u8) -> Node {
        Node::with(config(seed, ephemeral_address())).await
    }

    pub(crate) async fn with(config: MeshConfig) -> Node {
        let (mesh, events) = start(config).await.expect("address should be free");
        Node { mesh, events }
    }

    /// Restarts a node on the same address, retrying until the old endpoint has released the port.
    pub(crate) async fn restart(seed: u8, address: SocketAddr) -> Node {
        loop {
            match start(config(seed, address)).await {
                Ok((mesh, events)) => return Node { mesh, events },
                Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
    }

    pub(crate) fn key(&self) -> NodeKey {
        self.mesh.node()
    }

    pub(crate) fn allow(&self, others: &[NodeKey]) {
        self.mesh.set_allowed(others.iter().copied().collect());
    }

    pub(crate) fn dial(&self, node: NodeKey, address: impl Into<DialAddress>) {
        self.mesh.set_peers(vec![PeerAddress {
            node: Some(node),
            address: address.into(),
            dial: true,
        }]);
    }

    pub(crate) async fn link_event(&mut self) -> LinkEvent {
        timeout(TEST_TIMEOUT, self.events.links.recv())
            .await
            .expect("timed out waiting for a link event")
            .expect("transport should be running")
    }

    /// Waits for the link to `peer` to come up. Panics on any other event.
    pub(crate) async fn up(&mut self, peer: NodeKey) {
        match self.link_event().await {
            LinkEvent::Up { node, .. } if node == peer => {}
            other => panic!("expected link up, got {other:?}"),
        }
    }

    /// Waits for the link to `peer` to go down, skipping rejections, and returns the reason as text.
    pub(crate) async fn down(&mut self, peer: NodeKey) -> String {
        loop {
            match self.link_event().await {
                LinkEvent::Down { node, reason, .. } if node == peer => return reason.to_string(),
                LinkEvent::Rejected { .. } => {}
                other => panic!("expected link down, got {other:?}"),
            }
        }
    }

    pub(crate) fn send(&self, peer: NodeKey, lane: Lane, text: &str) -> Result<(), SendError> {
        self.mesh
            .send(peer, lane, Bytes::copy_from_slice(text.as_bytes()))
    }
}

/// Waits for a frame and returns its lane and its payload as text.
pub(crate) async fn text_from(frames: &mut Frames) -> (Lane, String) {
    let frame: Frame = timeout(TEST_TIMEOUT, frames.recv())
        .await
        .expect("timed out waiting for a frame")
        .expect("transport should be running");
    (
        frame.lane,
        String::from_utf8(frame.into_bytes().to_vec()).expect("payload should be UTF-8"),
    )
}

/// Polls `condition` until it is true. Panics with `description` after `TEST_TIMEOUT`.
pub(crate) async fn eventually(description: &str, mut condition: impl FnMut() -> bool) {
    let wait = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(TEST_TIMEOUT, wait)
        .await
        .unwrap_or_else(|_| panic!("timed out waiting until {description}"));
}

/// Returns two linked nodes. The first dials the second.
pub(crate) async fn pair(one: u8, other: u8) -> (Node, Node) {
    let mut a = Node::new(one).await;
    let mut b = Node::new(other).await;
    a.allow(&[b.key()]);
    b.allow(&[a.key()]);
    a.dial(b.key(), b.mesh.local_address());

    let a_key = a.key();
    let b_key = b.key();
    tokio::join!(a.up(b_key), b.up(a_key));
    (a, b)
}

/// UDP relay between any client and one target, with configurable packet loss.
pub(crate) struct Relay {
    pub(crate) address: SocketAddr,
    lose: Arc<[Loss; 2]>,
    _tasks: JoinSet<()>,
}

/// Deterministic packet loss in one direction: every `one_in`-th packet is dropped. 0 disables loss.
#[derive(Default)]
struct Loss {
    one_in: AtomicU64,
    seen: AtomicU64,
}

impl Loss {
    fn should_drop(&self) -> bool {
        let one_in = self.one_in.load(Ordering::Relaxed);
        let seen = self.seen.fetch_add(1, Ordering::Relaxed);
        one_in > 0 && seen.is_multiple_of(one_in)
    }
}

impl Relay {
    pub(crate) async fn to(target: SocketAddr) -> Relay {
        let front = Arc::new(
            UdpSocket::bind(ephemeral_address())
                .await
                .expect("a free port"),
        );
        let address = front.local_addr().expect("socket should be bound");
        let lose: Arc<[Loss; 2]> = Arc::default();
        let mut tasks = JoinSet::new();
        let lost = lose.clone();
        tasks.spawn(async move {
            let mut backs: BTreeMap<SocketAddr, Arc<UdpSocket>> = BTreeMap::new();
            let mut return_tasks = JoinSet::new();
            let mut buffer = vec![0; 65_536];
            loop {
                let (length, client) = front
                    .recv_from(&mut buffer)
                    .await
                    .expect("loopback receive should succeed");
                let back = match backs.entry(client) {
                    Entry::Occupied(back) => back.into_mut(),
                    Entry::Vacant(slot) => {
                        let back = Arc::new(
                            UdpSocket::bind(ephemeral_address())
                                .await
                                .expect("a free port"),
                        );
                        return_tasks.spawn(forward_responses(
                            back.clone(),
                            front.clone(),
                            client,
                            lost.clone(),
                        ));
                        slot.insert(back)
                    }
                };

                if !lost[0].should_drop() {
                    let _ = back.send_to(&buffer[..length], target).await;
                }
            }
        });

        Relay {
            address,
            lose,
            _tasks: tasks,
        }
    }

    /// Sets whether all packets to the target, and all packets from it, are dropped.
    pub(crate) fn lose(&self, to_target: bool, from_target: bool) {
        self.lose_one_in(u64::from(to_target), u64::from(from_target));
    }

    /// Drops one in every `to_target` and `from_target` packets in the respective direction. 0 disables loss.
    pub(crate) fn lose_one_in(&self, to_target: u64, from_target: u64) {
        self.lose[0].one_in.store(to_target, Ordering::Relaxed);
        self.lose[1].one_in.store(from_target, Ordering::Relaxed);
    }
}

async fn forward_responses(
    back: Arc<UdpSocket>,
    front: Arc<UdpSocket>,
    client: SocketAddr,
    lose: Arc<[Loss; 2]>,
) {
    let mut buffer = vec![0; 65_536];
    loop {
        // A receive error only means that the target's port was briefly closed.
        if let Ok((length, _)) = back.recv_from(&mut buffer).await
            && !lose[1].should_drop()
        {
            let _ = front.send_to(&buffer[..length], client).await;
        }
    }
}
