//! Transfer of a charter that does not fit in one frame, or would cross a shared uplink once for each link.
//!
//! The sender sends the first part and keeps no state. The receiver requests each further part, so that a large charter
//! cannot overflow the control lane.

use vatra_protocol::NodeKey;
use vatra_protocol::charter::CHARTER_BYTES_MAX;
use vatra_protocol::wire::{CHARTER_PART_BYTES_MAX, CharterPart, Message};

use crate::input::{Effect, Now, Reject};
use crate::replica::Replica;

/// Time in which a peer on a spare link should report that it has our charter, in milliseconds. Its beacon waits for a batch.
const SPARE_WAIT_MS: u64 = 90_000;
/// Maximum random addition to that time for each link of this node, so that one copy can make the others unnecessary.
const SPARE_SPREAD_MS: u64 = 10_000;

/// The parts of a charter received so far on one link. At most [`CHARTER_BYTES_MAX`] bytes.
#[derive(Clone, Debug, Default)]
pub(super) struct PartialCharter {
    state: [u8; 32],
    bytes: Vec<u8>,
}

impl Replica {
    /// Sends our charter to a peer that may lack it, but gives the listed links a head start over a spare one.
    pub(super) fn offer_charter(&mut self, now: Now, peer: NodeKey, effects: &mut Vec<Effect>) {
        let is_spare = self.peers.get(&peer).is_some_and(|it| it.is_spare());
        let may_wait = is_spare || self.peers.deferred_charters.contains_key(&peer);

        // The link to a node that is no longer admitted is about to close.
        if may_wait && self.trust.node(&peer).is_some() {
            self.defer_charter(now, peer);
        } else {
            self.send_charter(peer, effects);
        }
    }

    /// Starts the wait for `peer`. A further charter does not prolong it, because any member can make one.
    pub(super) fn defer_charter(&mut self, now: Now, peer: NodeKey) {
        let spread_ms = SPARE_SPREAD_MS * self.peers.links.len() as u64;
        let due = now
            .mono
            .plus(SPARE_WAIT_MS + self.identity.random_below(spread_ms));
        self.peers.deferred_charters.entry(peer).or_insert(due);
    }

    /// Sends our charter to the peers that still lack it, if their wait is over or their link is listed.
    pub(crate) fn send_deferred_charters(&mut self, now: Now, effects: &mut Vec<Effect>) {
        let mut lacking = Vec::new();
        self.peers.deferred_charters.retain(|key, due| {
            let Some(peer) = self.peers.links.get(key) else {
                return false;
            };

            // Without the peer's beacon, every link looks listed.
            let beacon = self.gossip.beacons().get(key).map(|it| &it.beacon);
            if now.mono < *due && (peer.is_spare() || beacon.is_none()) {
                return true;
            }

            let state = self.trust.charter().short_state_hash();
            if beacon.is_none_or(|it| it.charter_state != state) {
                lacking.push(*key);
            }
            false
        });

        for peer in lacking {
            self.send_charter(peer, effects);
        }
    }

    /// Returns our whole charter if it fits in one message, and otherwise its part that starts at `offset`.
    pub(super) fn charter_message(&self, offset: u64) -> Message {
        let charter = self.trust.charter();
        let bytes = charter.encode();
        if bytes.len() <= CHARTER_PART_BYTES_MAX {
            return Message::Charter { bytes };
        }

        let from = usize::try_from(offset)
            .ok()
            .filter(|from| *from < bytes.len())
            .unwrap_or(0);
        let to = bytes.len().min(from + CHARTER_PART_BYTES_MAX);
        Message::CharterPart(CharterPart {
            state: charter.state_hash(),
            offset: from as u64,
            is_last: to == bytes.len(),
            bytes: bytes[from..to].to_vec(),
        })
    }

    /// Appends a part to the charter that `peer` is sending. Requests the next part, or installs the complete charter.
    pub(super) fn handle_charter_part(
        &mut self,
        now: Now,
        peer: NodeKey,
        part: CharterPart,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Reject> {
        let Some(link) = self.peers.get_mut(&peer) else {
            return Ok(());
        };

        let mut partial = std::mem::take(&mut link.partial_charter);
        if part.state == self.trust.charter().state_hash() {
            return Ok(());
        }

        // The sender's charter may change during a transfer, and parts of different charters do not fit together.
        if partial.state != part.state {
            partial = PartialCharter {
                state: part.state,
                bytes: Vec::new(),
            };
        }

        let is_next = part.offset == partial.bytes.len() as u64;
        if is_next {
            if partial.bytes.len() + part.bytes.len() > CHARTER_BYTES_MAX {
                return Err(Reject::Full {
                    what: "charter bytes",
                    limit: CHARTER_BYTES_MAX,
                });
            }

            partial.bytes.extend(part.bytes);
            if part.is_last {
                self.handle_charter(now, Some(peer), &partial.bytes, effects);
                self.retry_pending_hellos(now, Some(peer), effects);
                return Ok(());
            }
        }

        // A repeated first part resumes a transfer that has lost a message. Any other duplicate needs no response.
        if is_next || part.offset == 0 || partial.bytes.is_empty() {
            effects.push(Effect::Send {
                peer,
                message: Message::WantCharterPart {
                    offset: partial.bytes.len() as u64,
                },
            });
        }

        link.partial_charter = partial;
        Ok(())
    }
}
