//! The part of a run that sends batches to a receiver that can refuse single messages, such as Splunk's event collector.
//!
//! A batch has one attempt. If that fails, the run takes its events back and sends them singly, so retries, blame and
//! overtaking need no rules for batches.
//!
//! Splunk indexes a batch up to the first invalid event and names that event, but compatible collectors name it too and
//! discard the whole batch. No part of a failed batch therefore counts as delivered.

use vatra_stream::{Mark, StreamError};

use super::{BATCH_EVENTS_MAX, Run};
use crate::delivery::SinkStopReason;
use crate::message::Message;

/// Size of the records at which a batch ends, in bytes. It takes about 4 s at 256 kbit/s, well within the timeout.
const BATCH_BYTES_MAX: usize = 128 * 1024;

impl Run<'_> {
    /// Returns whether the next request may have several messages.
    pub(super) fn may_try_batch(&self) -> bool {
        self.sink.transport.tries_batches()
            && self.policy.is_accepting()
            && self.singles_left == 0
            && self.repair.is_none()
    }

    /// Adds the messages that are ready to the one in `batch`, up to the first that must be sent alone.
    pub(super) async fn extend_batch(
        &mut self,
        batch: &mut Vec<Message>,
    ) -> Result<(), StreamError> {
        let [first] = batch.as_mut_slice() else {
            return Ok(());
        };
        if self.must_go_alone(first) || !self.is_needed(first) {
            return Ok(());
        }

        let mut bytes = first.encoded.view().len();
        for _ in 1..BATCH_EVENTS_MAX {
            if bytes >= BATCH_BYTES_MAX {
                break;
            }

            let before = self.subscription.mark();
            let Some(item) = self.subscription.try_next().await? else {
                break;
            };
            let Some(mut message) = self.message_for(item).await? else {
                continue;
            };

            // The ID of a message depends on whether a retraction of its record has been sent.
            let is_retracted = |it: &Message| it.record == message.record && it.is_retraction();
            if self.must_go_alone(&message) || batch.iter().any(is_retracted) {
                self.subscription.rewind(before);
                break;
            }

            if self.is_needed(&mut message) {
                bytes += message.encoded.view().len();
                batch.push(message);
            }
        }
        Ok(())
    }

    /// Makes one attempt to send `batch`. Unless the receiver accepts it, returns to `start`, where its reading began.
    pub(super) async fn try_batch(
        &mut self,
        mut batch: Vec<Message>,
        start: Mark,
    ) -> Result<(), SinkStopReason> {
        self.check_permission()?;

        // A record can be erased or relabelled while the rest of the batch is read.
        if batch.iter().any(|message| self.must_go_alone(message)) {
            self.subscription.rewind(start);
            return Ok(());
        }

        self.disclose(&batch).await;
        if self.attempt(&mut batch).await?.is_some() {
            self.subscription.rewind(start);
            self.singles_left = batch.len();
        }
        Ok(())
    }

    /// Returns whether `message` may have to be parked, which applies to all events that are not confirmed.
    fn must_go_alone(&self, message: &Message) -> bool {
        let has_failed = |is_blamed| self.sink.set_aside.contains(message.failure_key(is_blamed));

        self.letters.get(message.record).is_some()
            || has_failed(true)
            || has_failed(false)
            || self.subscription.is_withdrawn(&message.encoded)
    }
}
