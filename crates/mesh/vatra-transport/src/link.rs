//! Per-link send queues, counters and state, shared by the link's tasks, the handle and the receivers.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use parking_lot::Mutex;
use thiserror::Error;
use tokio::sync::{mpsc, watch};
use vatra_protocol::{Lane, NodeKey};

use crate::config::MeshLimits;
use crate::connection::{ProcessId, Transport};
use crate::counters::{Counters, LaneCounters};
use crate::events::LinkId;
use crate::frame::FRAME_HEADER_BYTES;
use crate::race::LocalEnd;
use crate::takeovers::Holders;

pub(crate) mod memory;
pub(crate) mod tasks;

/// Error returned when a frame cannot be queued. The frame is not sent, and catch-up later repairs what the peer
/// missed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[expect(missing_docs, reason = "undocumented fields are self-explanatory")]
pub enum SendError {
    /// No link to the peer is up.
    #[error("no link to the peer")]
    NoLink,
    /// The lane's queue has reached its frame or byte limit. The frame is counted as shed.
    #[error("send queue of lane {lane} is full")]
    QueueFull { lane: Lane },
    /// The frame exceeds the size limit, so the peer would close the link.
    #[error("frame of {length_bytes} bytes exceeds the limit of {bytes_max}")]
    TooLarge {
        /// Size of the frame's payload, in bytes.
        length_bytes: usize,
        bytes_max: usize,
    },
}

/// Amount of data that is queued or being written on one lane of a link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueueDepth {
    /// Number of frames.
    pub frames: usize,
    /// Number of bytes, including frame headers.
    pub bytes: usize,
}

/// Snapshot of a live link, returned by [`crate::Mesh::links`].
#[derive(Clone, Debug)]
pub struct LinkInfo {
    /// Key of the peer.
    pub node: NodeKey,
    /// Link id.
    pub link: LinkId,
    /// Source address of the peer's packets, which may be that of a proxy.
    pub remote: SocketAddr,
    /// Protocol that carries the link.
    pub transport: Transport,
    /// Whether this node dialled through its HTTP proxy.
    pub is_proxied: bool,
    /// Why the last attempt to move the link to a better route failed, in words.
    pub route_failure: Option<String>,
    /// The address of this node's listening socket as observed by the peer, if the link uses that socket.
    pub seen_at: Option<SocketAddr>,
    /// Whether this node initiated the connection.
    pub dialed_by_us: bool,
    /// Time at which the link came up.
    pub since: SystemTime,
    /// Smoothed round-trip time.
    pub rtt: Duration,
    /// Traffic per lane, in the order of [`Lane::ALL`].
    pub lanes: [LaneCounters; Lane::COUNT],
    /// Queue depth per lane, in the order of [`Lane::ALL`].
    pub queued: [QueueDepth; Lane::COUNT],
}

/// The ends of a link and the route between them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LinkRoute {
    pub(crate) node: NodeKey,
    pub(crate) remote: SocketAddr,
    pub(crate) transport: Transport,
    /// The local end, if this node dialled.
    pub(crate) local_end: Option<LocalEnd>,
}

/// Shared state of one link.
pub(crate) struct Link {
    pub(crate) id: LinkId,
    pub(crate) node: NodeKey,
    pub(crate) remote: SocketAddr,
    seen_at: OnceLock<SocketAddr>,
    pub(crate) transport: Transport,
    /// The local end of the route, if this node dialled.
    pub(crate) local_end: Option<LocalEnd>,
    /// The peer's process, once it has identified itself.
    pub(crate) process: OnceLock<ProcessId>,
    route_failure: Mutex<Option<String>>,
    frame_bytes_max: usize,
    queues: [LaneQueue; Lane::COUNT],
    counters: Counters,
    totals: Arc<Counters>,
    /// Smoothed round-trip time, in microseconds.
    rtt_us: AtomicU64,
    up_since: Mutex<Option<SystemTime>>,
    started: watch::Sender<bool>,
    ended: AtomicBool,
    /// Addresses of two processes that share the peer's key, reported to the peer in the hello response.
    pub(crate) key_holders: Option<Holders>,
}

struct LaneQueue {
    frames: mpsc::Sender<Bytes>,
    /// Total size of the frames that are queued or being written, in bytes.
    bytes: AtomicUsize,
    bytes_max: usize,
    /// Number of frames that are queued or being written.
    count: AtomicUsize,
}

/// Receiving halves of a link's lane queues. Each is taken by its lane's writer task.
pub(crate) type LaneReceivers = [Option<mpsc::Receiver<Bytes>>; Lane::COUNT];

impl Link {
    pub(crate) fn new(
        id: LinkId,
        route: LinkRoute,
        limits: &MeshLimits,
        totals: Arc<Counters>,
    ) -> (Link, LaneReceivers) {
        let LinkRoute {
            node,
            remote,
            transport,
            local_end,
        } = route;
        let mut receivers = LaneReceivers::default();
        let queues = std::array::from_fn(|index| {
            let (frames, receiver) = mpsc::channel(limits.lane_queue_frames.max(1));
            receivers[index] = Some(receiver);
            let bytes = AtomicUsize::new(0);
            let count = AtomicUsize::new(0);
            LaneQueue {
                frames,
                bytes,
                bytes_max: limits.lane_queue_bytes,
                count,
            }
        });

        let link = Link {
            id,
            node,
            remote,
            seen_at: OnceLock::new(),
            transport,
            local_end,
            process: OnceLock::new(),
            route_failure: Mutex::new(None),
            frame_bytes_max: limits.frame_bytes_max,
            queues,
            counters: Counters::default(),
            totals,
            rtt_us: AtomicU64::new(0),
            up_since: Mutex::new(None),
            started: watch::Sender::new(false),
            ended: AtomicBool::new(false),
            key_holders: None,
        };
        (link, receivers)
    }

    /// Queues a frame without blocking.
    pub(crate) fn send(&self, lane: Lane, frame: Bytes) -> Result<(), SendError> {
        let length_bytes = frame.len();
        if length_bytes > self.frame_bytes_max {
            return Err(SendError::TooLarge {
                length_bytes,
                bytes_max: self.frame_bytes_max,
            });
        }

        let queue = &self.queues[lane.index()];
        let cost = length_bytes + FRAME_HEADER_BYTES;

        // Reserve the bytes first and roll back on failure. An empty queue always accepts one frame, however large.
        let queued_bytes = queue.bytes.fetch_add(cost, Ordering::Relaxed) + cost;
        if queued_bytes > queue.bytes_max.max(cost) {
            queue.bytes.fetch_sub(cost, Ordering::Relaxed);
            return Err(self.shed(lane));
        }

        // Count the frame before the writer can see it, because the writer subtracts it again.
        queue.count.fetch_add(1, Ordering::Relaxed);
        let Err(error) = queue.frames.try_send(frame) else {
            return Ok(());
        };

        queue.count.fetch_sub(1, Ordering::Relaxed);
        queue.bytes.fetch_sub(cost, Ordering::Relaxed);
        match error {
            mpsc::error::TrySendError::Closed(_) => Err(SendError::NoLink),
            mpsc::error::TrySendError::Full(_) => Err(self.shed(lane)),
        }
    }

    /// Counts a frame that does not fit in the queue of `lane`, and returns the error for its sender.
    fn shed(&self, lane: Lane) -> SendError {
        for counters in [&self.counters, &*self.totals] {
            counters.shed(lane);
        }

        SendError::QueueFull { lane }
    }

    /// Releases the queue space of frames that have been written, and counts them as sent.
    fn written(&self, lane: Lane, frames: &[Bytes]) {
        let bytes: usize = frames
            .iter()
            .map(|frame| frame.len() + FRAME_HEADER_BYTES)
            .sum();
        let queue = &self.queues[lane.index()];
        queue.bytes.fetch_sub(bytes, Ordering::Relaxed);
        queue.count.fetch_sub(frames.len(), Ordering::Relaxed);
        self.count_sent(lane, frames.len() as u64, bytes as u64);
    }

    fn count_sent(&self, lane: Lane, frames: u64, bytes: u64) {
        for counters in [&self.counters, &*self.totals] {
            counters.sent(lane, frames, bytes);
        }
    }

    fn count_received(&self, lane: Lane, payload_bytes: usize) {
        for counters in [&self.counters, &*self.totals] {
            counters.received(lane, (payload_bytes + FRAME_HEADER_BYTES) as u64);
        }
    }

    /// Returns the number of frames that have been written on all lanes.
    pub(crate) fn sent_frames(&self) -> u64 {
        Lane::ALL
            .into_iter()
            .map(|lane| self.counters.read(lane).sent_frames)
            .sum()
    }

    /// Updates the smoothed round-trip time.
    pub(crate) fn set_rtt(&self, rtt: Duration) {
        self.rtt_us.store(
            u64::try_from(rtt.as_micros()).unwrap_or(u64::MAX),
            Ordering::Relaxed,
        );
    }

    /// Records this node's address as observed by the peer. Only the first report is kept.
    ///
    /// The address of a UDP socket other than the listening one is ignored, because it cannot be dialled. Of a direct TCP
    /// connection from this node, only the IP address is useful.
    pub(crate) fn set_seen_at(&self, address: SocketAddr) {
        let is_useful = match self.transport {
            Transport::Quic => matches!(self.local_end, None | Some(LocalEnd::Listener)),
            Transport::Tcp => self.local_end == Some(LocalEnd::NewPort),
            Transport::WebSocket => false,
        };
        if is_useful {
            self.seen_at.get_or_init(|| address);
        }
    }

    pub(crate) fn set_route_failure(&self, failure: String) {
        *self.route_failure.lock() = Some(failure);
    }

    pub(crate) fn has_been_up(&self) -> bool {
        self.up_since.lock().is_some()
    }

    /// Records the time at which the link came up.
    pub(crate) fn mark_up(&self, at: SystemTime) {
        *self.up_since.lock() = Some(at);
    }

    /// Enables frame delivery. Called when the application receives the link's `Up` event.
    pub(crate) fn start(&self) {
        self.started.send_replace(true);
    }

    async fn until_started(&self) {
        // `self` owns the sender, so waiting cannot fail.
        let _ = self.started.subscribe().wait_for(|started| *started).await;
    }

    /// Stops frame delivery, including frames that are already queued for the application.
    pub(crate) fn mark_ended(&self) {
        self.ended.store(true, Ordering::Release);
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.ended.load(Ordering::Acquire)
    }

    /// Returns whether every queued frame has been handed to the transport.
    pub(crate) fn is_drained(&self) -> bool {
        self.queues
            .iter()
            .all(|queue| queue.count.load(Ordering::Relaxed) == 0)
    }

    pub(crate) fn queued(&self, lane: Lane) -> QueueDepth {
        let queue = &self.queues[lane.index()];
        QueueDepth {
            frames: queue.count.load(Ordering::Relaxed),
            bytes: queue.bytes.load(Ordering::Relaxed),
        }
    }

    pub(crate) fn info(&self) -> LinkInfo {
        let up_since = *self.up_since.lock();
        LinkInfo {
            node: self.node,
            link: self.id,
            remote: self.remote,
            seen_at: self.seen_at.get().copied(),
            transport: self.transport,
            is_proxied: self.local_end == Some(LocalEnd::Proxy),
            route_failure: self.route_failure.lock().clone(),
            dialed_by_us: self.local_end.is_some(),
            since: up_since.unwrap_or(SystemTime::UNIX_EPOCH),
            rtt: Duration::from_micros(self.rtt_us.load(Ordering::Relaxed)),
            lanes: Lane::ALL.map(|lane| self.counters.read(lane)),
            queued: Lane::ALL.map(|lane| self.queued(lane)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn link(limits: &MeshLimits) -> (Arc<Link>, LaneReceivers) {
        let remote = SocketAddr::from(([127, 0, 0, 1], 9));
        let route = LinkRoute {
            node: NodeKey([2; 32]),
            remote,
            transport: Transport::Quic,
            local_end: None,
        };
        let (link, outlets) = Link::new(LinkId(1), route, limits, Arc::default());
        (Arc::new(link), outlets)
    }

    #[test]
    fn queue_limits_frames_and_bytes_and_counts_shed_frames() {
        let limits = MeshLimits {
            lane_queue_frames: 3,
            lane_queue_bytes: 100,
            ..MeshLimits::default()
        };
        let (link, mut outlets) = link(&limits);
        let full = Err(SendError::QueueFull { lane: Lane::Bulk });
        for _ in 0..3 {
            assert_eq!(link.send(Lane::Bulk, Bytes::from_static(b"x")), Ok(()));
        }

        assert_eq!(
            link.send(Lane::Bulk, Bytes::from_static(b"x")),
            full,
            "frame limit"
        );
        assert_eq!(
            link.send(Lane::Flash, Bytes::from(vec![0; 60])),
            Ok(()),
            "lanes must be independent"
        );
        assert!(
            link.send(Lane::Flash, Bytes::from(vec![0; 60])).is_err(),
            "byte limit"
        );
        assert_eq!(
            link.send(Lane::Flash, Bytes::from(vec![0; 30])),
            Ok(()),
            "a smaller frame must still fit"
        );

        let info = link.info();
        assert_eq!(info.lanes[Lane::Bulk.index()].shed, 1);
        assert_eq!(info.lanes[Lane::Flash.index()].shed, 1);
        assert_eq!(
            info.queued.map(|queued| queued.frames),
            [0, 2, 0, 0, 0, 0, 0, 3]
        );
        assert_eq!(
            info.queued.map(|queued| queued.bytes),
            [0, 98, 0, 0, 0, 0, 0, 15]
        );
        assert!(!link.is_drained());

        let outlet = outlets[Lane::Bulk.index()]
            .as_mut()
            .expect("lane should have a receiver");
        let frame = outlet.try_recv().expect("queued");
        link.written(Lane::Bulk, &[frame]);
        assert_eq!(link.send(Lane::Bulk, Bytes::from_static(b"x")), Ok(()));
        let sent = link.info().lanes[Lane::Bulk.index()];
        assert_eq!(sent.sent_frames, 1);
        assert_eq!(sent.sent_bytes, 5);
    }

    #[test]
    fn oversized_frame_and_closed_lane_are_rejected() {
        let limits = MeshLimits {
            frame_bytes_max: 10,
            ..MeshLimits::default()
        };
        let (link, outlets) = link(&limits);
        let result = link.send(Lane::Control, Bytes::from(vec![0; 11]));
        assert_eq!(
            result,
            Err(SendError::TooLarge {
                length_bytes: 11,
                bytes_max: 10
            })
        );

        drop(outlets);
        assert_eq!(
            link.send(Lane::Control, Bytes::new()),
            Err(SendError::NoLink)
        );
        assert!(link.is_drained());
    }
}
