//! Exchange of outage records between the nodes of a site. The content is opaque here.
//!
//! It has mesh messages of its own, because a node of version 0.4.0 ignores those, but reports an unknown message of the
//! site's Raft group as a fault.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use vatra_protocol::wire::{Message, OUTAGES_PART_BYTES_MAX};
use vatra_protocol::{Lane, NodeKey, WallMs};
use vatra_site::Host;

use super::SiteHost;
use crate::threads::links::encode;

/// Time for which a node waits for the responses of its siblings.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum size of a response, in bytes.
const RESPONSE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum number of requests that wait for a response of this node. Further ones get none.
const REQUESTS_QUEUED_MAX: usize = 16;
/// Interval at which a sender checks whether its last part has left the link's queue.
const PACING_INTERVAL: Duration = Duration::from_millis(1);

/// Asks the other reading nodes of the site for their records, and receives their requests.
pub struct OutageExchange {
    host: Arc<SiteHost>,
    next_request: AtomicU32,
    responses: Mutex<PartialResponses>,
    requests: mpsc::Sender<Request>,
    queued_requests: tokio::sync::Mutex<mpsc::Receiver<Request>>,
}

/// A sibling's request for this node's record of a period.
#[derive(Clone, Copy, Debug)]
pub struct Request {
    node: NodeKey,
    id: u32,
    /// Start of the period.
    pub since: WallMs,
    /// End of the period.
    pub until: WallMs,
}

/// The responses that this node waits for, by sender and request id.
#[derive(Default)]
struct PartialResponses(BTreeMap<(NodeKey, u32), PartialResponse>);

struct PartialResponse {
    bytes: Vec<u8>,
    done: oneshot::Sender<Vec<u8>>,
}

impl OutageExchange {
    pub(crate) fn new(host: Arc<SiteHost>) -> OutageExchange {
        let (requests, queued_requests) = mpsc::channel(REQUESTS_QUEUED_MAX);
        OutageExchange {
            host,
            next_request: AtomicU32::new(0),
            responses: Mutex::default(),
            requests,
            queued_requests: queued_requests.into(),
        }
    }

    /// Returns the number of other reading nodes in the site.
    pub fn sibling_count(&self) -> usize {
        self.host.siblings().len()
    }

    /// Returns the response of each sibling, or `None` for one that is not linked or does not respond in time.
    pub async fn ask(&self, since: WallMs, until: WallMs) -> Vec<(NodeKey, Option<Vec<u8>>)> {
        let request = self.next_request.fetch_add(1, Ordering::Relaxed);
        let message = Message::WantOutages {
            request,
            since,
            until,
        };

        let mut expected = Vec::new();
        for sibling in self.host.siblings() {
            let response = self.responses.lock().expect(sibling.key, request);
            let is_sent = sibling.is_linked && self.send(sibling.key, &message);
            expected.push((sibling.key, is_sent.then_some(response)));
        }

        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        let mut responses = Vec::new();
        for (node, response) in expected {
            let bytes = match response {
                Some(response) => timeout_at(deadline, response).await.ok(),
                None => None,
            };
            responses.push((node, bytes.and_then(Result::ok)));
        }

        responses
    }

    /// Waits for the next request of a sibling.
    pub async fn next_request(&self) -> Option<Request> {
        self.queued_requests.lock().await.recv().await
    }

    /// Sends the response to `request`. Gives up once the sibling can no longer be waiting for it.
    pub async fn respond(&self, request: &Request, response: &[u8]) {
        let send_parts = async {
            let mut parts = response.chunks(OUTAGES_PART_BYTES_MAX).peekable();
            while let Some(part) = parts.next() {
                // The lane also carries Raft messages and announcements of entries, which must wait for one part at most.
                while self.is_lane_busy(request.node) {
                    sleep(PACING_INTERVAL).await;
                }

                let message = Message::Outages {
                    request: request.id,
                    is_last: parts.peek().is_none(),
                    bytes: part.to_vec(),
                };
                if !self.send(request.node, &message) {
                    return;
                }
            }
        };

        // The sibling names this node in its report if the response is incomplete.
        let _ = timeout(RESPONSE_TIMEOUT, send_parts).await;
    }

    /// Queues a request of `node`, unless that is no reading node of this site.
    ///
    /// Such a request is not logged as a fault, because a new sibling's certificate can arrive after it.
    pub(crate) fn receive_request(&self, node: NodeKey, id: u32, since: WallMs, until: WallMs) {
        if self.host.siblings().iter().any(|it| it.key == node) {
            let _may_be_full = self.requests.try_send(Request {
                node,
                id,
                since,
                until,
            });
        }
    }

    /// Adds a part to the response of `node`, if this node waits for one.
    pub(crate) fn receive_part(&self, node: NodeKey, request: u32, part: &[u8], is_last: bool) {
        self.responses.lock().add(node, request, part, is_last);
    }

    fn send(&self, node: NodeKey, message: &Message) -> bool {
        let frame = encode(&mut self.host.packer.lock(), message);
        self.host.mesh.send(node, Lane::Control, frame).is_ok()
    }

    fn is_lane_busy(&self, node: NodeKey) -> bool {
        let queued = self.host.mesh.queued(node, Lane::Control);
        queued.is_some_and(|it| it.bytes > OUTAGES_PART_BYTES_MAX)
    }
}

impl PartialResponses {
    /// Starts to collect a response, and forgets those for which nobody waits any more.
    fn expect(&mut self, node: NodeKey, request: u32) -> oneshot::Receiver<Vec<u8>> {
        self.0.retain(|_, response| !response.done.is_closed());

        let (done, response) = oneshot::channel();
        let bytes = Vec::new();
        self.0
            .insert((node, request), PartialResponse { bytes, done });
        response
    }

    fn add(&mut self, node: NodeKey, request: u32, part: &[u8], is_last: bool) {
        let Some(mut response) = self.0.remove(&(node, request)) else {
            return;
        };
        if response.done.is_closed() || response.bytes.len() + part.len() > RESPONSE_BYTES_MAX {
            return;
        }

        response.bytes.extend_from_slice(part);
        if is_last {
            let _may_have_timed_out = response.done.send(response.bytes);
        } else {
            self.0.insert((node, request), response);
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;

    const SIBLING: NodeKey = NodeKey([1; 32]);

    #[test]
    fn response_has_only_the_parts_of_its_node_and_request() {
        let mut responses = PartialResponses::default();
        let mut response = responses.expect(SIBLING, 7);

        responses.add(SIBLING, 7, b"one ", false);
        responses.add(NodeKey([2; 32]), 7, b"foreign", true);
        responses.add(SIBLING, 6, b"outdated", true);
        assert_eq!(response.try_recv(), Err(TryRecvError::Empty));

        responses.add(SIBLING, 7, b"two", true);
        assert_eq!(response.try_recv().unwrap(), b"one two");
        assert!(responses.0.is_empty());
    }

    #[test]
    fn oversized_and_abandoned_responses_are_dropped() {
        let mut responses = PartialResponses::default();
        drop(responses.expect(SIBLING, 1));
        let mut response = responses.expect(SIBLING, 2);

        responses.add(SIBLING, 2, &vec![0; RESPONSE_BYTES_MAX], false);
        assert_eq!(response.try_recv(), Err(TryRecvError::Empty));

        responses.add(SIBLING, 2, &[0], true);
        assert_eq!(response.try_recv(), Err(TryRecvError::Closed));
        assert!(responses.0.is_empty());
    }
}
