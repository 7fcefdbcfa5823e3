//! What the caller decides: key, address, profile, limits, peers.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use vatra_model::{NodeKey, limits};

use crate::address::DialAddress;
use crate::identity::Identity;

/// Everything [`crate::start`] needs to know.
#[derive(Clone, Debug)]
pub struct MeshConfig {
    /// Who we are.
    pub identity: Identity,
    /// UDP address to listen on. Port 0 takes a free one, see [`crate::Mesh::local_address`].
    pub listen: SocketAddr,
    /// Bounds on what peers and callers may make us hold.
    pub limits: MeshLimits,
}

/// A peer and one of its addresses. A peer with several addresses appears several times.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerAddress {
    /// The peer's key; `None` if only the address is known. Whoever answers there then shows its key, and is a peer if
    /// the caller admits it.
    pub node: Option<NodeKey>,
    /// UDP address where it listens.
    pub address: DialAddress,
    /// Whether we dial it. Otherwise we wait until it dials us.
    pub dial: bool,
}

/// Who may link with this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Admission {
    /// Keys that may.
    pub allowed: BTreeSet<NodeKey>,
    /// Keys that may not, whatever `admits_others` says.
    pub denied: BTreeSet<NodeKey>,
    /// Whether any other key may link for [`NEWCOMER_WITHIN`]. In that time the caller finds out whose it is, and names
    /// it among the allowed ones or the refused ones.
    pub admits_others: bool,
}

/// How long a link lasts whose key is not among the allowed ones: long enough for a charter over a thin line.
pub const PROVISIONAL_LINK_TIMEOUT: Duration = Duration::from_secs(30);

/// Bounds on what peers and callers may make the mesh hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MeshLimits {
    /// Peers linked at once. Too low: members cannot reach us; too high: memory.
    pub links_max: usize,
    /// Frames waiting in one lane of one link. Past it [`crate::SendError::QueueFull`].
    pub lane_queue_frames: usize,
    /// Bytes waiting in one lane of one link. Past it [`crate::SendError::QueueFull`].
    pub lane_queue_bytes: usize,
    /// Payload bytes of one frame. A peer that announces more loses its link.
    pub frame_bytes_max: usize,
    /// Connections that others are opening to us and that have not proven a key yet.
    pub pending_incoming_max: u32,
    /// Dials of ours under way at once.
    pub dials_in_flight_max: usize,
    /// Frames received and not yet taken by the caller, for each of the three frame receivers.
    pub received_frames_max: usize,
    /// Bytes received and not yet dropped by the caller, for each of the three frame receivers.
    pub received_bytes_max: usize,
}

impl Default for MeshLimits {
    fn default() -> MeshLimits {
        MeshLimits {
            links_max: limits::LINKS_MAX,
            lane_queue_frames: 1_024,
            lane_queue_bytes: 4 << 20,
            frame_bytes_max: limits::FRAME_BYTES_MAX,
            pending_incoming_max: 64,
            dials_in_flight_max: 64,
            received_frames_max: 1_024,
            received_bytes_max: 8 << 20,
        }
    }
}
