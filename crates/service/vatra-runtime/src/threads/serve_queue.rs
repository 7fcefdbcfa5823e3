//! Queue of catch-up requests from peers. Peers are served round-robin, each with a bounded queue and one request in
//! progress at a time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};
use vatra_core::Request;
use vatra_protocol::NodeKey;

/// Maximum number of queued requests per peer. A peer has up to 16 in flight for catch-up, and others for dependencies
/// and repairs.
const REQUESTS_PER_PEER_MAX: usize = 32;
/// Delay before a response continues after the peer's send queue was full.
const BACKPRESSURE_DELAY: Duration = Duration::from_millis(5);

/// The pending catch-up requests of all peers.
#[derive(Default)]
pub(crate) struct ServeQueue {
    state: Mutex<State>,
    arrived: Condvar,
}

#[derive(Default)]
struct State {
    queued: BTreeMap<NodeKey, VecDeque<Request>>,
    /// Peers with a response in progress. Serving one request per peer at a time keeps its responses in order.
    busy: BTreeSet<NodeKey>,
    /// Busy peers whose link has been lost. The remainder of their response is discarded.
    stale: BTreeSet<NodeKey>,
    /// Peers whose send queue was full, with the time at which to resume.
    paused: BTreeMap<NodeKey, Instant>,
    last: Option<NodeKey>,
    is_closed: bool,
}

impl ServeQueue {
    /// Queues a request in order of urgency. Returns `false` if the peer's queue is full.
    pub(crate) fn push(&self, peer: NodeKey, request: Request) -> bool {
        let mut state = self.lock();
        let queue = state.queued.entry(peer).or_default();
        if queue.len() >= REQUESTS_PER_PEER_MAX {
            return false;
        }

        let before = queue
            .iter()
            .take_while(|other| other.class() <= request.class())
            .count();
        queue.insert(before, request);
        drop(state);
        self.arrived.notify_one();
        true
    }

    /// Discards a peer's requests after its link has closed or been replaced.
    pub(crate) fn remove_peer(&self, peer: NodeKey) {
        let mut state = self.lock();
        state.queued.remove(&peer);
        state.paused.remove(&peer);
        if state.busy.contains(&peer) {
            state.stale.insert(peer);
        }
    }

    /// Closes the queue and wakes all waiting threads.
    pub(crate) fn close(&self) {
        self.lock().is_closed = true;
        self.arrived.notify_all();
    }

    /// Blocks until a request is ready, choosing peers round-robin. Returns `None` once the queue is closed.
    pub(crate) fn next(&self) -> Option<(NodeKey, Request)> {
        let mut state = self.lock();
        while !state.is_closed {
            if let Some(found) = state.pop() {
                return Some(found);
            }
            match state.next_resume_delay() {
                Some(wait) => _ = self.arrived.wait_for(&mut state, wait),
                None => self.arrived.wait(&mut state),
            }
        }

        None
    }

    /// Returns a request if one is ready.
    pub(crate) fn try_next(&self) -> Option<(NodeKey, Request)> {
        self.lock().pop()
    }

    /// Marks the peer's current request as completed or abandoned.
    pub(crate) fn done(&self, peer: NodeKey) {
        let mut state = self.lock();
        state.busy.remove(&peer);
        state.stale.remove(&peer);
        drop(state);
        self.arrived.notify_one();
    }

    /// Requeues the remainder of a request and pauses the peer briefly. The remainder is discarded if the link was
    /// lost, and more urgent requests go ahead of it.
    pub(crate) fn requeue(&self, peer: NodeKey, rest: Request) {
        let mut state = self.lock();
        state.busy.remove(&peer);
        let is_stale = state.stale.remove(&peer);
        if let Some(queue) = state.queued.get_mut(&peer).filter(|_| !is_stale) {
            let before = queue
                .iter()
                .take_while(|other| other.class() < rest.class())
                .count();
            queue.insert(before, rest);
            state
                .paused
                .insert(peer, Instant::now() + BACKPRESSURE_DELAY);
        }

        drop(state);
        self.arrived.notify_one();
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl State {
    fn pop(&mut self) -> Option<(NodeKey, Request)> {
        let now = Instant::now();
        self.paused.retain(|_, until| *until > now);

        let free = |(peer, queue): &(&NodeKey, &VecDeque<Request>)| {
            !queue.is_empty() && !self.busy.contains(*peer) && !self.paused.contains_key(*peer)
        };
        let after_last = self
            .queued
            .iter()
            .filter(free)
            .find(|(peer, _)| Some(**peer) > self.last);
        let peer = *after_last.or_else(|| self.queued.iter().find(free))?.0;
        let want = self.queued.get_mut(&peer).and_then(VecDeque::pop_front)?;
        self.busy.insert(peer);
        self.last = Some(peer);
        Some((peer, want))
    }

    fn next_resume_delay(&self) -> Option<Duration> {
        let now = Instant::now();
        self.paused
            .values()
            .map(|until| until.saturating_duration_since(now))
            .min()
    }
}

#[cfg(test)]
mod tests {
    use vatra_protocol::LogId;
    use vatra_protocol::wire::{Want, WantClasses};

    use super::*;

    fn want(request: u32, is_urgent: bool) -> Request {
        let classes = if is_urgent {
            WantClasses::Expedited
        } else {
            WantClasses::All
        };
        Request::Range {
            want: Want {
                request,
                log: LogId([1; 16]),
                from: 0,
                to: 9,
                classes,
                budget: 1,
            },
            omits_keys: false,
        }
    }

    fn number(request: &Request) -> u32 {
        match request {
            Request::Range { want, .. } => want.request,
            Request::Strays { request, .. } => *request,
        }
    }

    fn requests(serve_queue: &ServeQueue, count: usize) -> Vec<(u8, u32)> {
        let mut taken = Vec::new();
        for _ in 0..count {
            let (peer, want) = serve_queue.next().expect("queue is open");
            taken.push((peer.0[0], number(&want)));
            serve_queue.done(peer);
        }
        taken
    }

    #[test]
    fn peers_are_served_round_robin_and_urgent_requests_first() {
        let serve_queue = ServeQueue::default();
        let a = NodeKey([1; 32]);
        let b = NodeKey([2; 32]);
        for request in 1..=3 {
            assert!(serve_queue.push(a, want(request, false)));
        }

        for (request, classes) in [
            (4, WantClasses::Priority),
            (5, WantClasses::Flash),
            (6, WantClasses::Priority),
        ] {
            let urgent = Want {
                request,
                log: LogId([1; 16]),
                from: 0,
                to: 9,
                classes,
                budget: 1,
            };
            assert!(serve_queue.push(
                a,
                Request::Range {
                    want: urgent,
                    omits_keys: false
                }
            ));
        }

        assert!(serve_queue.push(b, want(1, false)));
        assert_eq!(
            requests(&serve_queue, 7),
            [(1, 5), (2, 1), (1, 4), (1, 6), (1, 1), (1, 2), (1, 3)]
        );
    }

    #[test]
    fn paused_peer_does_not_block_others() {
        let serve_queue = ServeQueue::default();
        let a = NodeKey([1; 32]);
        let b = NodeKey([2; 32]);
        assert!(serve_queue.push(a, want(1, false)) && serve_queue.push(b, want(2, false)));
        let (first, rest) = serve_queue.next().expect("queue is open");
        serve_queue.requeue(first, rest);
        assert_eq!(requests(&serve_queue, 2), [(2, 2), (1, 1)]);
    }

    #[test]
    fn urgent_request_precedes_requeued_remainder() {
        let serve_queue = ServeQueue::default();
        let a = NodeKey([1; 32]);
        assert!(serve_queue.push(a, want(1, false)));
        let (peer, rest) = serve_queue.next().expect("queue is open");
        assert!(serve_queue.push(a, want(2, true)));
        serve_queue.requeue(peer, rest);
        assert_eq!(requests(&serve_queue, 2), [(1, 2), (1, 1)]);
    }

    #[test]
    fn remainder_is_discarded_when_link_is_lost() {
        let serve_queue = ServeQueue::default();
        let a = NodeKey([1; 32]);
        assert!(serve_queue.push(a, want(1, false)));

        let (peer, rest) = serve_queue.next().expect("queue is open");
        serve_queue.remove_peer(a);
        assert!(
            serve_queue.push(a, want(7, false)),
            "the new link sends a new request"
        );

        serve_queue.requeue(peer, rest);
        assert_eq!(requests(&serve_queue, 1), [(1, 7)]);
        assert!(serve_queue.push(a, want(8, false)));
        assert_eq!(requests(&serve_queue, 1), [(1, 8)]);
    }

    #[test]
    fn per_peer_limit_rejects_requests_and_link_loss_clears_queue() {
        let serve_queue = ServeQueue::default();
        let a = NodeKey([1; 32]);
        for request in 0..REQUESTS_PER_PEER_MAX as u32 {
            assert!(serve_queue.push(a, want(request, false)));
        }
        assert!(!serve_queue.push(a, want(99, false)));

        serve_queue.remove_peer(a);
        assert!(serve_queue.push(a, want(10, false)));
        assert_eq!(requests(&serve_queue, 1), [(1, 10)]);

        serve_queue.close();
        assert_eq!(serve_queue.next(), None);
    }
}
