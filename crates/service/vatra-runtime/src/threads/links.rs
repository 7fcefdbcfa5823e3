//! Per-link sender state shared between threads: the log descriptors sent on each lane, and the reasons why links
//! closed.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use vatra_api_types::LinkDownCause;
use vatra_projection::origins::Origins;
use vatra_protocol::entry::CompressedChanges;
use vatra_protocol::pack::Packer;
use vatra_protocol::wire::{EntriesFrame, Message, VERSION_REMEDY};
use vatra_protocol::{Entry, Lane, NodeKey, WallMs, codec};
use vatra_replica::SentDescriptors;
use vatra_transport::{FailedDial, LinkId, Mesh, SendError};

use crate::threads::trace;

/// Registry of live links.
///
/// A lane's lock is held while a frame is queued. A frame that omits a descriptor is therefore always queued after the
/// frame that carried it.
#[derive(Default)]
pub struct Links {
    links: Mutex<BTreeMap<NodeKey, Arc<LinkLanes>>>,
    disconnects: Mutex<BTreeMap<NodeKey, Disconnect>>,
    /// Reasons why a hello was refused: any that another node gave, or this node's own if the versions are incompatible.
    /// An entry is removed when a link to that node comes up.
    refusals: Mutex<BTreeMap<NodeKey, LinkFailure>>,
    /// Why this node last rejected a hello over versions. Unlike `refusals`, it never holds a peer's own text.
    version_refusal: Mutex<Option<String>>,
}

/// The time and reason of a link's closure or rejection.
#[derive(Clone, Debug)]
pub struct Disconnect {
    /// The time, by this node's clock.
    pub at: WallMs,
    /// What closed or prevented the link.
    pub failure: LinkFailure,
}

/// The reason why there is no link to a node.
#[derive(Clone, Debug)]
pub struct LinkFailure {
    /// Text for an operator. It can contain host names and a peer's own words, so no decision may depend on it.
    pub reason: String,
    /// The cause, if it has a remedy of its own.
    pub cause: Option<LinkDownCause>,
}

impl LinkFailure {
    /// Parses the `reason` in a peer's [`Message::Rejected`], which carries only text.
    #[must_use]
    pub fn rejected_by_peer(reason: &str) -> LinkFailure {
        let cause = if reason.ends_with(VERSION_REMEDY) {
            LinkDownCause::Version
        } else {
            LinkDownCause::Rejected
        };

        LinkFailure {
            reason: format!("it rejected this node: {reason}"),
            cause: Some(cause),
        }
    }
}

impl From<FailedDial> for LinkFailure {
    fn from(dial: FailedDial) -> LinkFailure {
        LinkFailure {
            reason: dial.reason,
            cause: dial.is_drill.then_some(LinkDownCause::Drill),
        }
    }
}

/// Maximum number of nodes whose last disconnect is recorded.
const DISCONNECTS_MAX: usize = 1024;

struct LinkLanes {
    link: LinkId,
    sent_descriptors: [Mutex<SentDescriptors>; Lane::COUNT],
}

/// The resources needed to encode and send entries.
pub(crate) struct Sender<'a> {
    pub(crate) mesh: &'a Mesh,
    pub(crate) packer: &'a mut Packer,
    pub(crate) origins: &'a Origins,
    /// Whether to favour compression ratio over speed. Used for catch-up responses, which are large.
    pub(crate) compress_harder: bool,
}

impl Sender<'_> {
    fn encode(&mut self, message: &Message) -> Bytes {
        let plain = codec::encode(message);
        Bytes::from(if self.compress_harder {
            self.packer.pack_tight(&plain)
        } else {
            self.packer.pack(&plain)
        })
    }
}

/// The most recently encoded frame, reused for peers that need the same descriptors.
pub(crate) struct EncodedFrame {
    frame: EntriesFrame,
    bytes: Bytes,
}

impl Links {
    pub(crate) fn up(&self, node: NodeKey, link: LinkId) {
        let lanes = LinkLanes {
            link,
            sent_descriptors: std::array::from_fn(|_| Mutex::new(SentDescriptors::default())),
        };
        self.links.lock().insert(node, Arc::new(lanes));
        self.refusals.lock().remove(&node);
    }

    /// Returns whether `link` is the current link of its node.
    pub(crate) fn is_live(&self, link: LinkId) -> bool {
        self.links.lock().values().any(|lanes| lanes.link == link)
    }

    /// Returns whether there is a link to `node`.
    pub(crate) fn is_linked(&self, node: &NodeKey) -> bool {
        self.links.lock().contains_key(node)
    }

    /// Records why a link closed.
    pub(crate) fn record_disconnect(&self, node: NodeKey, disconnect: Disconnect) {
        let mut all = self.disconnects.lock();
        if all.len() < DISCONNECTS_MAX || all.contains_key(&node) {
            all.insert(node, disconnect);
        }
    }

    /// Records why a connection with an unlinked node was rejected. The time of an earlier disconnect is preserved.
    pub(crate) fn record_rejection(&self, node: NodeKey, rejection: Disconnect) {
        if self.links.lock().contains_key(&node) {
            return;
        }
        let mut all = self.disconnects.lock();
        if let Some(disconnect) = all.get_mut(&node) {
            disconnect.failure = rejection.failure;
        } else if all.len() < DISCONNECTS_MAX {
            all.insert(node, rejection);
        }
    }

    /// Records why the hello of a link to `node` was refused.
    pub(crate) fn record_refusal(&self, node: NodeKey, rejection: LinkFailure) {
        let mut all = self.refusals.lock();
        if all.len() < DISCONNECTS_MAX || all.contains_key(&node) {
            all.insert(node, rejection);
        }
    }

    /// Records that this node has rejected the hello of `node` over versions.
    pub(crate) fn record_version_refusal(&self, node: NodeKey, rejection: LinkFailure) {
        *self.version_refusal.lock() = Some(rejection.reason.clone());
        self.record_refusal(node, rejection);
    }

    /// Returns why this node last rejected a hello over versions, even that of a key that it does not know.
    pub fn version_refusal(&self) -> Option<String> {
        self.version_refusal.lock().clone()
    }

    /// Returns why the hello of the last link to `node` was refused.
    pub fn refusal(&self, node: &NodeKey) -> Option<LinkFailure> {
        self.refusals.lock().get(node).cloned()
    }

    /// Returns the last disconnect from `node` since startup, if any.
    pub fn last_disconnect(&self, node: &NodeKey) -> Option<Disconnect> {
        self.disconnects.lock().get(node).cloned()
    }

    pub(crate) fn down(&self, node: NodeKey, link: LinkId) {
        let mut links = self.links.lock();
        if links.get(&node).is_some_and(|lanes| lanes.link == link) {
            links.remove(&node);
        }
    }

    /// Queues entries, each with its compressed changes if it has any, for a peer on a lane. `last` caches the encoded frame when the same entries are sent to several
    /// peers.
    pub(crate) fn send_entries(
        &self,
        sender: &mut Sender<'_>,
        peer: NodeKey,
        lane: Lane,
        request: Option<u32>,
        entries: &[(&Entry, Option<&CompressedChanges>)],
        last: &mut Option<EncodedFrame>,
    ) -> Result<(), SendError> {
        let lanes = self
            .links
            .lock()
            .get(&peer)
            .cloned()
            .ok_or(SendError::NoLink)?;
        let mut descriptors = lanes.sent_descriptors[lane.index()].lock();
        let mut frame =
            descriptors.frame(request, entries.iter().map(|(entry, _)| *entry), |log| {
                sender.origins.descriptor(log)
            });
        for (entry, compressed) in entries
            .iter()
            .filter_map(|(entry, compressed)| Some((entry, (*compressed)?)))
        {
            frame.use_compressed(entry, compressed);
        }

        let reusable = last
            .as_ref()
            .filter(|last| last.frame.logs == frame.logs && last.frame.request == request);
        let bytes = match reusable {
            Some(last) => last.bytes.clone(),
            None => sender.encode(&Message::Entries(frame.clone())),
        };
        sender.mesh.send_on(peer, lanes.link, lane, bytes.clone())?;
        trace::sent(sender.origins, entries.iter().map(|(entry, _)| *entry));

        // Mark the descriptors as sent only after the frame was queued, so that a dropped frame does not lose them.
        descriptors.mark_sent(&frame);
        *last = Some(EncodedFrame { frame, bytes });
        Ok(())
    }
}

/// Encodes and compresses a message into a frame.
pub(crate) fn encode(packer: &mut Packer, message: &Message) -> Bytes {
    Bytes::from(packer.pack(&codec::encode(message)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejection_updates_reason_but_keeps_disconnect_time() {
        let links = Links::default();
        let node = NodeKey([1; 32]);
        let disconnect = |at: u64, reason: &str| Disconnect {
            at: WallMs(at),
            failure: LinkFailure {
                reason: reason.to_owned(),
                cause: None,
            },
        };
        let recorded = || {
            links
                .last_disconnect(&node)
                .map(|disconnect| (disconnect.at.0, disconnect.failure.reason))
        };

        links.up(node, LinkId(1));
        links.record_rejection(node, disconnect(1, "surplus"));
        assert_eq!(
            recorded(),
            None,
            "a rejected duplicate connection is ignored while a link is up"
        );

        links.down(node, LinkId(1));
        links.record_disconnect(node, disconnect(2, "silent"));
        links.record_rejection(node, disconnect(3, "refused"));
        assert_eq!(recorded(), Some((2, "refused".to_owned())));
    }
}
