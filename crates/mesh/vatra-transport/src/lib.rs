//! Authenticated, prioritised links between Vatra nodes, over QUIC with a libp2p fallback.
//!
//! The transport carries opaque frames between nodes that are identified by Ed25519 keys. It dials peers, selects one
//! connection per peer, detects failures and reconnects. It has no knowledge of entries, charters or members: the
//! application specifies which keys may link and where the peers are. This is the only crate that depends on quinn
//! and libp2p.
//!
//! QUIC is preferred. If it fails, a link uses libp2p over TCP or WebSocket, through an HTTP proxy if necessary, and moves
//! back when QUIC works again. The application sees such a move as one link going down and another coming up.
//!
//! # Main types
//!
//! - [`Mesh`] is the handle that configures peers and sends frames.
//! - [`MeshEvents`] receives each [`LinkEvent`] and [`Frame`].
//! - [`Lane`](vatra_protocol::Lane) selects one of a link's prioritised streams. Frames are ordered within a lane.
//! - [`Identity`] is the node's key pair, and [`Admission`] decides which keys may link.
//!
//! # Usage
//!
//! 1. Call [`start`] with a [`MeshConfig`] to bind the sockets and spawn the driver task.
//! 2. Call [`Mesh::set_admission`] and [`Mesh::set_peers`], and again whenever the peers change.
//! 3. Wait for [`LinkEvent::Up`], then exchange frames with [`Mesh::send`] and [`MeshEvents::recv`].
//! 4. Call [`Mesh::shutdown`] to flush the queues and close the links.
//!
//! Delivery is best effort. Sending never blocks and fails if the lane's queue is full, and queued frames are lost when
//! a link goes down. The replication layer recovers them by catch-up (anti-entropy).
//!
//! # Example
//!
//! Link two nodes on the loopback interface and send one frame:
//!
//! ```
//! use bytes::Bytes;
//! use vatra_protocol::Lane;
//! use vatra_transport::{FallbackConfig, Identity, LinkEvent, MeshConfig, MeshEvent, MeshLimits, PeerAddress, start};
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! // Use a secret, random seed in production.
//! let config = |seed: u8| MeshConfig {
//!     identity: Identity::from_seed(&mut [seed; 32]),
//!     listen: ([127, 0, 0, 1], 0).into(),
//!     limits: MeshLimits::default(),
//!     fallback: Some(FallbackConfig::default()),
//! };
//! let (a, mut a_events) = start(config(1)).await?;
//! let (b, mut b_events) = start(config(2)).await?;
//!
//! a.set_allowed([b.node()].into());
//! b.set_allowed([a.node()].into());
//! a.set_peers(vec![PeerAddress { node: Some(b.node()), address: b.local_address().into(), dial: true }]);
//!
//! assert!(matches!(a_events.links.recv().await, Some(LinkEvent::Up { .. })));
//! a.send(b.node(), Lane::Flash, Bytes::from_static(b"hello"))?;
//!
//! while let Some(event) = b_events.recv().await {
//!     if let MeshEvent::Frame(frame) = event {
//!         assert_eq!(frame.node, a.node());
//!         assert_eq!(&frame.bytes[..], b"hello");
//!         break;
//!     }
//! }
//! a.shutdown().await;
//! b.shutdown().await;
//! # Ok(())
//! # }
//! ```

mod endpoint;
mod handle;

mod address;
mod config;
mod events;
mod identity;

mod link;

mod connection;
mod quic;
mod race;
mod resolver;
mod tcp;

mod dialer;
mod history;
mod liveness;
mod selection;
mod takeovers;

mod counters;
mod frame;

pub use address::{DialAddress, ParseAddressError};
pub use config::{
    Admission, FallbackConfig, MeshConfig, MeshLimits, PROVISIONAL_LINK_TIMEOUT, PeerAddress,
    ServerConfigProvider, TlsListener, UplinkRole,
};
pub use connection::Transport;
pub use counters::{LaneCounters, MeshTotals};
pub use endpoint::{StartError, start};
pub use events::{
    DownReason, Frame, Frames, LinkEvent, LinkEvents, LinkId, MeshEvent, MeshEvents, RejectReason,
};
pub use handle::{FailedDial, Mesh, PeerSet, SharedKey};
pub use identity::Identity;
pub use link::memory::{MemoryEndpoint, MemoryLink};
pub use link::{LinkInfo, QueueDepth, SendError};
pub use liveness::LOW_BANDWIDTH_RTT;
pub use resolver::ResolvedNames;
pub use tcp::Proxy;
