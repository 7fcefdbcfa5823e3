//! Transfer of a charter that does not fit in one frame.
//!
//! The sender sends the first part and keeps no state. The receiver requests each further part, so that a large charter
//! cannot overflow the control lane.

use vatra_protocol::NodeKey;
use vatra_protocol::charter::CHARTER_BYTES_MAX;
use vatra_protocol::wire::{CHARTER_PART_BYTES_MAX, CharterPart, Message};

use crate::input::{Effect, Now, Reject};
use crate::replica::Replica;

/// The parts of a charter received so far on one link. At most [`CHARTER_BYTES_MAX`] bytes.
#[derive(Clone, Debug, Default)]
pub(super) struct PartialCharter {
    state: [u8; 32],
    bytes: Vec<u8>,
}

impl Replica {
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
