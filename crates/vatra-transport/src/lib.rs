//! The border: authenticated links between nodes.
//!
//! The mesh moves opaque frames between allowed node keys over QUIC and keeps the links alive: it dials, chooses
//! one connection per peer, notices silence, dials again. It knows nothing of entries, charters or members; who
//! is allowed and where peers live is told by the caller. This is the only crate that names quinn.

mod endpoint;
mod handle;

mod address;
mod config;
mod events;
mod identity;

mod link;

mod congestion;
mod dialer;
mod liveness;
mod selection;
mod takeovers;

mod counters;
mod frame;
mod lane;
mod tls;

pub use address::{DialAddress, ParseAddressError};
pub use config::{Admission, MeshConfig, MeshLimits, PROVISIONAL_LINK_TIMEOUT, PeerAddress};
pub use counters::{LaneCounters, MeshTotals};
pub use endpoint::{StartError, start};
pub use events::{DownReason, Frame, Frames, LinkEvent, LinkEvents, LinkId, MeshEvent, MeshEvents, RejectReason};
pub use handle::{Mesh, PeerSet, SharedKey};
pub use identity::Identity;
pub use lane::Lane;
pub use link::{LinkInfo, QueueDepth, SendError};
pub use liveness::LOW_BANDWIDTH_RTT;
