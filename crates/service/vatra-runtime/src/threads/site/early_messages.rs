//! Site messages that arrive before their sender's certificate is known.
//!
//! A node learns a sibling's certificate when the driver handles its hello. Site messages bypass the driver, so the first
//! ones on a new link can overtake that hello. They are held rather than dropped, because they carry the token
//! revocations that a restarted node has missed.

use std::collections::VecDeque;

use vatra_protocol::NodeKey;
use vatra_transport::LinkId;

/// Maximum number of held messages. Beyond it, the oldest is dropped, and its sender repeats it after a timeout.
const HELD_MAX: usize = 16;

/// A site message, and the link on which it arrived.
#[derive(Debug)]
pub(crate) struct EarlyMessage {
    pub(crate) node: NodeKey,
    pub(crate) link: LinkId,
    pub(crate) bytes: Vec<u8>,
}

/// The held messages, oldest first.
#[derive(Debug, Default)]
pub(crate) struct EarlyMessages(VecDeque<EarlyMessage>);

impl EarlyMessages {
    pub(crate) fn hold(&mut self, message: EarlyMessage) {
        if self.0.len() >= HELD_MAX {
            self.0.pop_front();
        }
        self.0.push_back(message);
    }

    /// Removes and returns the messages whose sender is now known. Discards those of closed links, which are stale.
    pub(crate) fn release(
        &mut self,
        is_known: impl Fn(&NodeKey) -> bool,
        is_live: impl Fn(LinkId) -> bool,
    ) -> Vec<EarlyMessage> {
        let mut released = Vec::new();
        for message in std::mem::take(&mut self.0) {
            if !is_live(message.link) {
                continue;
            }

            if is_known(&message.node) {
                released.push(message);
            } else {
                self.0.push_back(message);
            }
        }

        released
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(sender: u8, number: u8) -> EarlyMessage {
        EarlyMessage {
            node: NodeKey([sender; 32]),
            link: LinkId(sender.into()),
            bytes: vec![number],
        }
    }

    fn numbers(messages: Vec<EarlyMessage>) -> Vec<u8> {
        messages.iter().map(|message| message.bytes[0]).collect()
    }

    #[test]
    fn messages_wait_for_their_sender_and_end_with_their_link() {
        let mut held = EarlyMessages::default();
        for (sender, number) in [(1, 10), (2, 20), (1, 11), (3, 30)] {
            held.hold(message(sender, number));
        }

        let released = held.release(|node| node.0[0] == 1, |link| link != LinkId(3));
        assert_eq!(numbers(released), [10, 11]);
        assert_eq!(numbers(held.release(|_| true, |_| true)), [20]);
    }

    #[test]
    fn oldest_message_is_dropped_at_the_limit() {
        let mut held = EarlyMessages::default();
        for number in 0..=HELD_MAX as u8 {
            held.hold(message(1, number));
        }

        let released = numbers(held.release(|_| true, |_| true));
        assert_eq!((released.len(), released[0]), (HELD_MAX, 1));
    }
}
