//! Links within one process, for tests of whole nodes in paused time.
//!
//! They have the queues and events of real links. Nothing is dialled, admitted or probed: the test decides which links
//! exist.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use vatra_protocol::{Lane, NodeKey};

use super::{LaneReceivers, Link, LinkRoute};
use crate::events::{EventSenders, PendingEvent, channels};
use crate::handle::MeshState;
use crate::{DownReason, Frame, LinkEvent, LinkId, Mesh, MeshEvents, MeshLimits, Transport};

/// A transport without sockets.
pub struct MemoryEndpoint {
    state: Arc<MeshState>,
    events: EventSenders,
    link_count: AtomicU64,
}

/// A link between two [`MemoryEndpoint`]s. Dropping it ends the link, and loses the queued frames.
pub struct MemoryLink {
    ends: [End; 2],
    _lanes: JoinSet<Option<()>>,
}

#[derive(Clone)]
struct End {
    endpoint: Arc<MemoryEndpoint>,
    link: Arc<Link>,
}

impl MemoryEndpoint {
    /// Creates the transport of `node`, which claims to listen on `address`. Must be called within a Tokio runtime.
    #[must_use]
    pub fn start(node: NodeKey, address: SocketAddr) -> (Arc<MemoryEndpoint>, Mesh, MeshEvents) {
        let state = Arc::new(MeshState::without_network(node, address));
        let (events, receivers) = channels(&MeshLimits::default());

        // There is no driver for which a shutdown could wait.
        state.stopped.send_replace(true);
        let mesh = Mesh::new(state.clone(), tokio::spawn(async {}).abort_handle());

        let endpoint = MemoryEndpoint {
            state,
            events,
            link_count: AtomicU64::new(0),
        };
        (Arc::new(endpoint), mesh, receivers)
    }

    /// Links this endpoint with `other`.
    #[must_use]
    pub fn link(self: &Arc<Self>, other: &Arc<MemoryEndpoint>) -> MemoryLink {
        let (near, near_queues) = self.open(other);
        let (far, far_queues) = other.open(self);

        let mut lanes = JoinSet::new();
        for (from, queues, to) in [(&near, near_queues, &far), (&far, far_queues, &near)] {
            for (lane, queue) in Lane::ALL.into_iter().zip(queues.into_iter().flatten()) {
                lanes.spawn(carry(lane, queue, from.clone(), to.clone()));
            }
        }

        MemoryLink {
            ends: [near, far],
            _lanes: lanes,
        }
    }

    fn open(self: &Arc<Self>, peer: &MemoryEndpoint) -> (End, LaneReceivers) {
        let id = LinkId(self.link_count.fetch_add(1, Ordering::Relaxed));
        let route = LinkRoute {
            node: peer.state.node(),
            remote: peer.state.local_address(),
            transport: Transport::Quic,
            local_end: None,
        };
        let totals = self.state.totals.clone();
        let (link, queues) = Link::new(id, route, &MeshLimits::default(), totals);
        let link = Arc::new(link);
        self.state.add_link(link.clone());

        let event = LinkEvent::Up {
            node: route.node,
            link: id,
            remote: route.remote,
            transport: route.transport,
            dialed_by_us: false,
            rtt: Duration::ZERO,
        };
        self.announce(event, Some(link.clone()));

        let endpoint = self.clone();
        (End { endpoint, link }, queues)
    }

    fn announce(&self, event: LinkEvent, starts: Option<Arc<Link>>) {
        // The node may have stopped.
        let _ = self.events.links.try_send(PendingEvent { event, starts });
    }
}

impl Drop for MemoryLink {
    fn drop(&mut self) {
        for End { endpoint, link } in &self.ends {
            link.mark_ended();
            endpoint.state.remove_link(link);

            let detail = "the link was dropped".to_owned();
            let event = LinkEvent::Down {
                node: link.node,
                link: link.id,
                reason: DownReason::Lost { detail },
            };
            endpoint.announce(event, None);
        }
    }
}

/// Moves the frames of one lane until either node stops.
async fn carry(lane: Lane, mut queue: mpsc::Receiver<Bytes>, from: End, to: End) -> Option<()> {
    let inlet = to.endpoint.events.inlet(lane);
    let empty_permit = || inlet.budget.clone().try_acquire_many_owned(0).ok();
    to.link.until_started().await;

    loop {
        let bytes = queue.recv().await?;
        from.link.written(lane, std::slice::from_ref(&bytes));

        let frame = Frame {
            node: to.link.node,
            link: to.link.id,
            lane,
            bytes,
            received_on: to.link.clone(),
            _budget: [empty_permit()?, empty_permit()?],
        };
        inlet.frames.send(frame).await.ok()?;
    }
}
