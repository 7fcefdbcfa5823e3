//! Egress threads: send the responses to catch-up requests, which [`serve`] reads from the store.

use std::sync::Arc;

use vatra_core::serve::{ResponseFrame, estimated_size, serve};
use vatra_core::{Request, error_chain};
use vatra_projection::origins::Origins;
use vatra_projection::views::Views;
use vatra_protocol::pack::Packer;
use vatra_protocol::wire::{FRAME_ENTRIES_BYTES, Message};
use vatra_protocol::{CheckedEntry, Lane, NodeKey};
use vatra_transport::{Mesh, SendError};

use crate::metrics::Metrics;
use crate::threads::ingest::SharedTrust;
use crate::threads::links::{Links, Sender, encode};
use crate::threads::names::current_name_of;
use crate::threads::serve_queue::ServeQueue;
use crate::threads::trace;

/// State of a thread that serves catch-up requests.
pub(crate) struct Egress {
    pub(crate) mesh: Mesh,
    pub(crate) links: Arc<Links>,
    pub(crate) origins: Arc<Origins>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) trust: SharedTrust,
}

impl Egress {
    /// Serves requests until the queue is closed.
    ///
    /// If a peer's send queue is full, its request is requeued with a short delay, so that a low-bandwidth link never
    /// blocks other peers.
    pub(crate) fn run(self, serve_queue: &ServeQueue, views: &Views) {
        let mut packer = Packer::new();
        while let Some((peer, request)) = serve_queue.next() {
            self.respond(serve_queue, views, &mut packer, peer, request);
        }
    }

    /// Serves one request that was taken from `serve_queue`.
    pub(crate) fn respond(
        &self,
        serve_queue: &ServeQueue,
        views: &Views,
        packer: &mut Packer,
        peer: NodeKey,
        request: Request,
    ) {
        let lane = Lane::of_response(request.class());
        let _link = trace::link_span(&self.trust, &peer, lane).entered();

        match serve(views, packer, request, |packer, frame| {
            self.send(packer, peer, lane, frame)
        }) {
            Ok(None) => serve_queue.done(peer),
            Ok(Some(rest)) => serve_queue.requeue(peer, rest),
            Err(error) => {
                let name = current_name_of(&self.trust, &peer);
                tracing::debug!(peer = %name, error = error_chain(&error), "abandoned catch-up response");
                serve_queue.done(peer);
            }
        }
    }

    /// Queues one frame of a response. Returns `false` if the peer's queue is full.
    fn send(
        &self,
        packer: &mut Packer,
        peer: NodeKey,
        lane: Lane,
        frame: ResponseFrame,
    ) -> Result<bool, SendError> {
        let result = match frame {
            ResponseFrame::Entries {
                request,
                entries,
                compressed,
            } => {
                let entries =
                    Vec::from_iter(entries.iter().zip(compressed.iter().map(Option::as_ref)));
                let mut sender = Sender {
                    mesh: &self.mesh,
                    packer,
                    origins: &self.origins,
                    compress_harder: true,
                };
                let result = self.links.send_entries(
                    &mut sender,
                    peer,
                    lane,
                    Some(request),
                    &entries,
                    &mut None,
                );
                result.inspect(|()| _ = self.metrics.served.inc_by(entries.len() as u64))
            }
            ResponseFrame::Done { request, more } => {
                self.mesh
                    .send(peer, lane, encode(packer, &Message::Done { request, more }))
            }
        };
        match result {
            Ok(()) => Ok(true),
            Err(SendError::QueueFull { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }
}

/// Splits entries into groups that each fit in one frame.
pub(super) fn frames_of(entries: &[Arc<CheckedEntry>]) -> Vec<&[Arc<CheckedEntry>]> {
    let mut groups = Vec::new();
    let mut from = 0;
    let mut bytes = 0;
    for (index, entry) in entries.iter().enumerate() {
        let len = estimated_size(entry.header());
        if index > from && bytes + len > FRAME_ENTRIES_BYTES {
            groups.push(&entries[from..index]);
            from = index;
            bytes = 0;
        }
        bytes += len;
    }

    if from < entries.len() {
        groups.push(&entries[from..]);
    }

    groups
}
