//! What each live link's lanes were told, shared by those who send on them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use vatra_model::codec;
use vatra_model::pack::Packer;
use vatra_model::wire::{EntriesFrame, Message};
use vatra_model::{Entry, NodeKey, WallMs};
use vatra_replica::SentDescriptors;
use vatra_transport::{Lane, LinkId, Mesh, SendError};

use vatra_projection::origins::Origins;

/// Live links as senders see them. The lock of one lane is held while a frame is queued, so that what a frame
/// presumes told was queued before it.
#[derive(Default)]
pub(crate) struct Links {
    links: Mutex<BTreeMap<NodeKey, Arc<LinkLanes>>>,
    disconnects: Mutex<BTreeMap<NodeKey, Disconnect>>,
    /// What nodes said that refuse to link with this one, until they do.
    rejected_by: Mutex<BTreeMap<NodeKey, Disconnect>>,
}

/// When and why the last link to a node ended.
#[derive(Clone, Debug)]
pub(crate) struct Disconnect {
    pub(crate) at: WallMs,
    pub(crate) reason: String,
}

/// Nodes whose last link's end is remembered.
const DISCONNECTS_MAX: usize = 1024;

struct LinkLanes {
    link: LinkId,
    sent_descriptors: [Mutex<SentDescriptors>; Lane::COUNT],
}

/// What sending entries takes.
pub(crate) struct Sender<'a> {
    pub(crate) mesh: &'a Mesh,
    pub(crate) packer: &'a mut Packer,
    pub(crate) origins: &'a Origins,
    /// Bytes count more than time: answers to requests, which come in bulk.
    pub(crate) compress_harder: bool,
}

impl Sender<'_> {
    fn encode(&mut self, message: &Message) -> Bytes {
        let plain = codec::encode(message);
        Bytes::from(if self.compress_harder { self.packer.pack_tight(&plain) } else { self.packer.pack(&plain) })
    }
}

/// A frame of entries as it was last encoded, to be sent again where the other end was told the same.
pub(crate) struct EncodedFrame {
    frame: EntriesFrame,
    bytes: Bytes,
}

impl Links {
    pub(crate) fn up(&self, node: NodeKey, link: LinkId) {
        let lanes =
            LinkLanes { link, sent_descriptors: std::array::from_fn(|_| Mutex::new(SentDescriptors::default())) };
        lock(&self.links).insert(node, Arc::new(lanes));
        lock(&self.rejected_by).remove(&node);
    }

    /// Whether the link is the present one of its node.
    pub(crate) fn is_live(&self, link: LinkId) -> bool {
        lock(&self.links).values().any(|lanes| lanes.link == link)
    }

    /// Whether there is a link to a node.
    pub(crate) fn is_linked(&self, node: &NodeKey) -> bool {
        lock(&self.links).contains_key(node)
    }

    /// Remembers why a link ended.
    pub(crate) fn record_disconnect(&self, node: NodeKey, disconnect: Disconnect) {
        let mut all = lock(&self.disconnects);
        if all.len() < DISCONNECTS_MAX || all.contains_key(&node) {
            all.insert(node, disconnect);
        }
    }

    /// Remembers why no link to a node comes about. When the last one ended is kept.
    pub(crate) fn record_rejection(&self, node: NodeKey, rejection: Disconnect) {
        if lock(&self.links).contains_key(&node) {
            return;
        }
        let mut all = lock(&self.disconnects);
        if let Some(disconnect) = all.get_mut(&node) {
            disconnect.reason = rejection.reason;
        } else if all.len() < DISCONNECTS_MAX {
            all.insert(node, rejection);
        }
    }

    /// Remembers why a node refuses to link with this one.
    pub(crate) fn record_rejected_by(&self, node: NodeKey, rejection: Disconnect) {
        let mut all = lock(&self.rejected_by);
        if all.len() < DISCONNECTS_MAX || all.contains_key(&node) {
            all.insert(node, rejection);
        }
    }

    /// What a node said that refuses to link with this one.
    pub(crate) fn rejected_by(&self, node: &NodeKey) -> Option<Disconnect> {
        lock(&self.rejected_by).get(node).cloned()
    }

    /// How the last link to a node ended, if one did since the start.
    pub(crate) fn last_disconnect(&self, node: &NodeKey) -> Option<Disconnect> {
        lock(&self.disconnects).get(node).cloned()
    }

    pub(crate) fn down(&self, node: NodeKey, link: LinkId) {
        let mut links = lock(&self.links);
        if links.get(&node).is_some_and(|lanes| lanes.link == link) {
            links.remove(&node);
        }
    }

    /// Queues entries for a peer on a lane. `last` may hold the frame as another peer got it.
    pub(crate) fn send_entries(
        &self,
        sender: &mut Sender<'_>,
        (peer, lane): (NodeKey, Lane),
        request: Option<u32>,
        entries: &[&Entry],
        last: &mut Option<EncodedFrame>,
    ) -> Result<(), SendError> {
        let lanes = lock(&self.links).get(&peer).cloned().ok_or(SendError::NoLink)?;
        let mut descriptors = lock(&lanes.sent_descriptors[lane.index()]);
        let frame = descriptors.frame(request, entries.iter().copied(), |log| sender.origins.descriptor(log));
        let reusable = last.as_ref().filter(|last| last.frame.logs == frame.logs && last.frame.request == request);
        let bytes = match reusable {
            Some(last) => last.bytes.clone(),
            None => sender.encode(&Message::Entries(frame.clone())),
        };
        sender.mesh.send(peer, lane, bytes.clone())?;
        descriptors.mark_sent(&frame);
        *last = Some(EncodedFrame { frame, bytes });
        Ok(())
    }
}

/// A message as a frame.
pub(crate) fn encode(packer: &mut Packer, message: &Message) -> Bytes {
    Bytes::from(packer.pack(&codec::encode(message)))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejection_updates_reason_but_keeps_disconnect_time() {
        let (links, node) = (Links::default(), NodeKey([1; 32]));
        let disconnect = |at: u64, reason: &str| Disconnect { at: WallMs(at), reason: reason.to_owned() };
        let recorded = || links.last_disconnect(&node).map(|disconnect| (disconnect.at.0, disconnect.reason));
        links.up(node, LinkId(1));
        links.record_rejection(node, disconnect(1, "surplus"));
        assert_eq!(recorded(), None, "a rejected duplicate connection is ignored while a link is up");
        links.down(node, LinkId(1));
        links.record_disconnect(node, disconnect(2, "silent"));
        links.record_rejection(node, disconnect(3, "refused"));
        assert_eq!(recorded(), Some((2, "refused".to_owned())));
    }
}
