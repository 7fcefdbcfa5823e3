//! Receivers for link events and incoming frames.
//!
//! There are four bounded receivers, so that an urgent frame never waits behind unread bulk frames. A frame is
//! delivered only after the application has received its link's [`LinkEvent::Up`], and never after the link's
//! [`LinkEvent::Down`] was issued, in whatever order the receivers are read.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thiserror::Error;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use vatra_protocol::{Lane, NodeKey};

use crate::config::MeshLimits;
use crate::connection::Transport;
use crate::link::Link;

/// Capacity of the [`LinkEvents`] channel.
const LINK_EVENTS_MAX: usize = 256;

/// Maximum number of consecutive frames that [`MeshEvents::recv`] returns while a less urgent receiver has frames
/// waiting.
const CONSECUTIVE_FRAMES_MAX: u32 = 64;

/// Identifies a link, uniquely within the lifetime of the transport. A peer that reconnects gets a new id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LinkId(pub u64);

impl fmt::Display for LinkId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A change in the state of a link. The transport logs these only at debug level, so the application should report them
/// to the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "undocumented fields are self-explanatory")]
pub enum LinkEvent {
    /// A link is established, and frames can be queued on all of its lanes.
    Up {
        node: NodeKey,
        link: LinkId,
        /// Source address of the peer's packets, which may be that of a proxy.
        remote: SocketAddr,
        transport: Transport,
        /// Whether this node initiated the connection.
        dialed_by_us: bool,
        /// Minimum round-trip time measured so far.
        rtt: Duration,
    },
    /// A link has gone down. Frames queued on it in either direction are lost.
    Down {
        node: NodeKey,
        link: LinkId,
        reason: DownReason,
    },
    /// Connections with a key were rejected. Emitted at most once per key every ten seconds.
    Rejected {
        /// The key that the peer proved in the handshake.
        node: NodeKey,
        /// Address from which the peer connected, or at which it was dialled.
        remote: SocketAddr,
        reason: RejectReason,
        /// Number of rejections of this key since the previous event.
        count: u64,
    },
    /// Two processes are using the same key and displacing each other's links. Emitted once per episode.
    KeyShared {
        /// The shared key, which is either a peer's or this node's.
        node: NodeKey,
        /// Addresses of the two processes, as observed by the node that they both link to.
        holders: [SocketAddr; 2],
        /// The peer that reported the conflict, if the key is this node's.
        reported_by: Option<NodeKey>,
    },
}

/// Reason why a link went down.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[expect(missing_docs, reason = "undocumented fields are self-explanatory")]
pub enum DownReason {
    /// No packets were received, not even acknowledgements. The dialer will retry.
    // The message explains the whole outage that follows, so `silence` would be read as the length of that outage.
    #[error("no packets received from the peer")]
    Silent { silence: Duration },
    /// Packets arrive, but the link makes no progress. The dialer will try other routes.
    #[error(
        "the link made no progress (packet size: the path MTU may be below 1,228 bytes, or a middlebox throttles it)"
    )]
    Stalled,
    /// A connection on a better route replaces this one.
    #[error("the link moved to a better route")]
    Migrated,
    /// The peer closed the connection or the network path failed. The dialer will retry.
    #[error("connection closed: {detail}")]
    Lost { detail: String },
    /// The peer's key was removed from the allowed set.
    #[error("the peer's key is no longer allowed, or its hello was rejected")]
    Revoked,
    /// The link was provisional, and expired or was evicted before its key was allowed.
    #[error("the peer's key was not admitted in time")]
    NotAdmitted,
    /// A drill cut the link.
    #[error("the link was cut by a drill")]
    Cut,
    /// A drill on the peer cut the link.
    #[error("connection closed: the link was cut by a drill on the peer")]
    CutByPeer,
    /// The peer reconnected. A new link replaces this one.
    #[error("the peer reconnected on a new connection")]
    Replaced,
    /// The peer announced a frame larger than the limit.
    #[error(
        "the peer announced a frame of {length_bytes} bytes on lane {lane}, exceeding the limit of {bytes_max}"
    )]
    FrameTooLarge {
        lane: Lane,
        length_bytes: usize,
        bytes_max: usize,
    },
    /// The peer violated the lane protocol.
    #[error("link protocol violation by the peer: {detail}")]
    Protocol { detail: String },
    /// This node is shutting down.
    #[error("this node is shutting down")]
    Shutdown,
}

impl DownReason {
    /// Returns whether the peer is at fault, in which case an immediate reconnect would fail again.
    pub(crate) fn is_misbehaviour(&self) -> bool {
        matches!(
            self,
            DownReason::FrameTooLarge { .. }
                | DownReason::Protocol { .. }
                | DownReason::NotAdmitted
        )
    }
}

/// Reason why a connection was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum RejectReason {
    /// The key is not in the allowed set.
    #[error("the key is not allowed, or its last hello was rejected")]
    NotAllowed,
    /// A drill has cut the link to the peer.
    #[error("the link was cut by a drill")]
    Cut,
    /// The node at a dialled address has a different key than expected.
    #[error("the address of node {expected} is used by a node with a different key")]
    WrongKey {
        /// Key of the node that was dialled.
        expected: NodeKey,
    },
    /// A connection limit has been reached.
    #[error("too many connections")]
    Limit,
}

/// A frame received from a peer.
///
/// It counts against [`MeshLimits::received_bytes_max`] until it is dropped or consumed by [`Frame::into_bytes`].
pub struct Frame {
    /// Key of the sending peer.
    pub node: NodeKey,
    /// Link on which the frame was received.
    pub link: LinkId,
    /// Lane on which the frame was received.
    pub lane: Lane,
    /// Frame payload.
    pub bytes: Bytes,
    pub(crate) received_on: Arc<Link>,
    pub(crate) _budget: [OwnedSemaphorePermit; 2],
}

impl Frame {
    /// Returns the payload and releases the frame's share of the receive budget.
    #[must_use]
    pub fn into_bytes(self) -> Bytes {
        self.bytes
    }
}

impl fmt::Debug for Frame {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "Frame({} bytes on {} of {}, link {})",
            self.bytes.len(),
            self.lane,
            self.node.short(),
            self.link
        )
    }
}

/// An item returned by [`MeshEvents::recv`].
#[derive(Debug)]
pub enum MeshEvent {
    /// A change in the state of a link.
    Link(LinkEvent),
    /// A received frame.
    Frame(Frame),
}

/// All receivers of the transport.
///
/// Use [`MeshEvents::recv`] to read them together in priority order, or read each field separately.
#[derive(Debug)]
pub struct MeshEvents {
    /// Link state changes.
    pub links: LinkEvents,
    /// Frames of the `control` lane.
    pub control: Frames,
    /// Frames of the lanes from `flash` to `priority`.
    pub urgent: Frames,
    /// Frames of the `routine` and `bulk` lanes.
    pub bulk: Frames,
    consecutive_frames: u32,
}

impl MeshEvents {
    /// Receives the next event, or `None` once the transport has stopped.
    ///
    /// The priority order is link events, then control, urgent and bulk frames. To prevent starvation, a less urgent
    /// receiver is served after every 64 frames from the others.
    pub async fn recv(&mut self) -> Option<MeshEvent> {
        if self.consecutive_frames >= CONSECUTIVE_FRAMES_MAX {
            self.consecutive_frames = 0;

            // Bulk comes first here, because the selection below already prefers urgent frames to it.
            if let Some(frame) = self.bulk.try_recv().or_else(|| self.urgent.try_recv()) {
                return Some(MeshEvent::Frame(frame));
            }
        }

        tokio::select! {
            biased;
            Some(event) = self.links.recv() => Some(MeshEvent::Link(event)),
            Some(frame) = self.control.recv() => {
                self.consecutive_frames += 1;
                Some(MeshEvent::Frame(frame))
            }
            Some(frame) = self.urgent.recv() => {
                self.consecutive_frames += 1;
                Some(MeshEvent::Frame(frame))
            }
            Some(frame) = self.bulk.recv() => {
                self.consecutive_frames = 0;
                Some(MeshEvent::Frame(frame))
            }
            else => None,
        }
    }
}

/// Receiver of link events.
#[derive(Debug)]
pub struct LinkEvents {
    receiver: mpsc::Receiver<PendingEvent>,
}

impl LinkEvents {
    /// Receives the next event, or `None` once the transport has stopped. This method is cancel safe.
    pub async fn recv(&mut self) -> Option<LinkEvent> {
        self.receiver.recv().await.map(PendingEvent::deliver)
    }

    /// Returns the next event if one is ready, without waiting.
    pub fn try_recv(&mut self) -> Option<LinkEvent> {
        self.receiver.try_recv().ok().map(PendingEvent::deliver)
    }

    /// Blocks until the next event arrives. Must not be called from asynchronous code.
    pub fn blocking_recv(&mut self) -> Option<LinkEvent> {
        self.receiver.blocking_recv().map(PendingEvent::deliver)
    }
}

/// Receiver of frames. Frames of links that have gone down are skipped.
#[derive(Debug)]
pub struct Frames {
    receiver: mpsc::Receiver<Frame>,
}

impl Frames {
    /// Receives the next frame, or `None` once the transport has stopped. This method is cancel safe.
    pub async fn recv(&mut self) -> Option<Frame> {
        loop {
            let frame = self.receiver.recv().await?;
            if !frame.received_on.has_ended() {
                return Some(frame);
            }
        }
    }

    /// Returns the next frame if one is ready, without waiting.
    pub fn try_recv(&mut self) -> Option<Frame> {
        loop {
            let frame = self.receiver.try_recv().ok()?;
            if !frame.received_on.has_ended() {
                return Some(frame);
            }
        }
    }

    /// Blocks until the next frame arrives. Must not be called from asynchronous code.
    pub fn blocking_recv(&mut self) -> Option<Frame> {
        loop {
            let frame = self.receiver.blocking_recv()?;
            if !frame.received_on.has_ended() {
                return Some(frame);
            }
        }
    }
}

/// A link event that the application has not received yet.
pub(crate) struct PendingEvent {
    pub(crate) event: LinkEvent,
    /// For an `Up` event, the link that may start delivering frames once the event is received.
    pub(crate) starts: Option<Arc<Link>>,
}

impl PendingEvent {
    fn deliver(self) -> LinkEvent {
        if let Some(link) = self.starts {
            link.start();
        }
        self.event
    }
}

/// Sending halves of the [`MeshEvents`] channels.
pub(crate) struct EventSenders {
    pub(crate) links: mpsc::Sender<PendingEvent>,
    inlets: [FrameSender; 3],
}

/// Sending half of a frame receiver, with its byte budget.
#[derive(Clone)]
pub(crate) struct FrameSender {
    pub(crate) frames: mpsc::Sender<Frame>,
    pub(crate) budget: Arc<Semaphore>,
}

impl EventSenders {
    pub(crate) fn inlet(&self, lane: Lane) -> FrameSender {
        let [control, urgent, bulk] = &self.inlets;
        match lane {
            Lane::Control => control.clone(),
            Lane::Flash
            | Lane::FollowUp
            | Lane::FlashCatchUp
            | Lane::FlashBacklog
            | Lane::Priority => urgent.clone(),
            Lane::Routine | Lane::Bulk => bulk.clone(),
        }
    }
}

/// Creates the event and frame channels.
pub(crate) fn channels(limits: &MeshLimits) -> (EventSenders, MeshEvents) {
    // The budget must fit a maximum-size frame, or that frame's lane would block forever.
    let budget = limits
        .received_bytes_max
        .max(limits.frame_bytes_max)
        .min(Semaphore::MAX_PERMITS);
    let inlet = || {
        let (frames, receiver) = mpsc::channel(limits.received_frames_max.max(1));
        (
            FrameSender {
                frames,
                budget: Arc::new(Semaphore::new(budget)),
            },
            Frames { receiver },
        )
    };

    let (links, receiver) = mpsc::channel(LINK_EVENTS_MAX);
    let [(control_in, control), (urgent_in, urgent), (bulk_in, bulk)] = [inlet(), inlet(), inlet()];
    let senders = EventSenders {
        links,
        inlets: [control_in, urgent_in, bulk_in],
    };
    (
        senders,
        MeshEvents {
            links: LinkEvents { receiver },
            control,
            urgent,
            bulk,
            consecutive_frames: 0,
        },
    )
}
