//! The receive path: decodes and verifies incoming frames, both intact and corrupt.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use vatra_protocol::limits::FRAME_INFLATED_BYTES_MAX;
use vatra_protocol::wire::{EntriesFrame, Message};
use vatra_protocol::{Class, Lane};
use vatra_replica::{Input, Reject, UNSOLICITED};

use crate::checks::o4_no_panic;
use crate::injected_bugs::Bug;
use crate::network::{Frame, InFlight};
use crate::world::World;
use crate::world::driver::kind;

/// Maximum number of bytes corrupted in one frame.
const CORRUPT_BYTES_MAX: u64 = 8;

impl World {
    pub(crate) fn receive(&mut self, from: usize, to: usize, in_flight: InFlight) {
        match self.open(from, to, in_flight) {
            Ok(Some(input)) => {
                self.inbox.push_back((to, input));
                self.drain();
            }
            Ok(None) => {}
            Err(reject) => {
                *self
                    .tally
                    .rejected_frames
                    .entry(reject.to_string())
                    .or_insert(0) += 1
            }
        }
    }

    /// Decodes and verifies a frame. Returns the input for the receiver's replica, if there is one.
    fn open(
        &mut self,
        from: usize,
        to: usize,
        in_flight: InFlight,
    ) -> Result<Option<Input>, Reject> {
        let bytes = in_flight.frame.bytes();
        let message = match in_flight.frame {
            Frame::Plain(message, _) => Arc::unwrap_or_clone(message),
            Frame::Packed(bytes) => self.unpack(&bytes)?,
        };
        self.history
            .record(self.now_us, to, kind(&message).as_bytes());
        self.history
            .record(bytes as u64, in_flight.lane.index(), &[]);

        let peer = self.nodes[from].key();
        let Some(replica) = self.nodes[to].replica() else {
            return Ok(None);
        };
        match message {
            Message::Entries(frame) => self.open_entries(from, to, in_flight.lane, frame),
            Message::Beacon(signed) => {
                let beacon = replica.trust().check_beacon(signed)?.map(Box::new);
                Ok(beacon.map(|beacon| Input::Beacon { peer, beacon }))
            }
            message => {
                if let Message::Done { request, .. } = message {
                    let requests = self.monitor.requests.entry((to, from)).or_default();
                    requests.on_done(request);
                }
                let message = Box::new(message);
                Ok(Some(Input::Message { peer, message }))
            }
        }
    }

    /// Verifies and counts the entries of a frame.
    fn open_entries(
        &mut self,
        from: usize,
        to: usize,
        lane: Lane,
        frame: EntriesFrame,
    ) -> Result<Option<Input>, Reject> {
        let peer = self.nodes[from].key();
        let node = &mut self.nodes[to];
        let Some(core) = &node.core else {
            return Ok(None);
        };
        let descriptors = node.received_descriptors.entry((from, lane)).or_default();
        let received = descriptors.verify(core.replica().trust(), frame)?;

        let count = received.entries.len() as u64;
        self.tally.copies += count;
        for entry in &received.entries {
            self.tally.flash_copies += u64::from(entry.header().class == Class::Flash);
        }
        if let Some(request) = received.request {
            let requests = self.monitor.requests.entry((to, from)).or_default();
            requests.on_entries(request);
            self.tally.fetched += count;
            if request == UNSOLICITED {
                self.tally.unsolicited += count;
            }
        }
        if let Some(log) = &mut self.history.log {
            let hashes = received.entries.iter().map(|entry| entry.hash());
            log.record_arrivals(self.now_us, to, from, received.request.is_some(), hashes);
        }

        Ok(Some(Input::Entries {
            peer: Some(peer),
            request: received.request,
            logs: descriptors.logs_of(&received.entries),
            entries: received.entries,
        }))
    }

    fn unpack(&mut self, bytes: &[u8]) -> Result<Message, Reject> {
        let malformed = |detail: String| Reject::Malformed {
            what: "frame",
            detail,
        };
        let plain = self
            .packer
            .unpack(bytes, FRAME_INFLATED_BYTES_MAX)
            .map_err(|e| malformed(e.to_string()))?;
        Message::from_bytes(&plain).map_err(|e| malformed(e.to_string()))
    }

    /// Decodes a corrupted copy of a frame, and checks that the decoder neither panics nor yields an entry that was
    /// never signed.
    ///
    /// The caller then delivers the intact frame, as a retransmission would.
    pub(crate) fn decode_corrupted(&mut self, from: usize, to: usize, in_flight: &InFlight) {
        let mut bytes = match &in_flight.frame {
            Frame::Packed(bytes) => bytes.to_vec(),
            Frame::Plain(message, _) => self.pack(message).to_vec(),
        };
        for _ in 0..self.fault_rng.between(1, CORRUPT_BYTES_MAX) {
            let offset = self.fault_rng.below(bytes.len() as u64) as usize;
            let flips = self.fault_rng.between(1, 255) as u8;
            if let Some(byte) = bytes.get_mut(offset) {
                *byte ^= flips;
            }
        }

        let has_bug = self.has_bug(Bug::DecoderPanics);
        let outcome = catch_unwind(AssertUnwindSafe(|| {
            let opened = self.open_copy(from, to, in_flight.lane, &bytes);
            assert!(
                !(has_bug && opened.is_err()),
                "injected panic on a corrupt frame"
            );
            opened
        }));

        match outcome {
            Ok(Ok(forged)) => {
                for violation in forged {
                    self.violation(violation);
                }
            }
            Ok(Err(_)) => self.tally.count_fault("rejected_frames"),
            Err(panic) => {
                self.violation(o4_no_panic::describe(to, "a corrupt frame", panic.as_ref()))
            }
        }
    }

    /// Decodes a frame without delivering it. Returns a violation for each entry that verifies but is not in the
    /// ledger.
    fn open_copy(
        &mut self,
        from: usize,
        to: usize,
        lane: Lane,
        bytes: &[u8],
    ) -> Result<Vec<String>, Reject> {
        let message = self.unpack(bytes)?;
        let node = &self.nodes[to];
        let Some(replica) = node.replica() else {
            return Ok(Vec::new());
        };

        match message {
            Message::Entries(frame) => {
                let mut descriptors = node
                    .received_descriptors
                    .get(&(from, lane))
                    .cloned()
                    .unwrap_or_default();
                let received = descriptors.verify(replica.trust(), frame)?;
                let unsigned = received.entries.iter().filter(|entry| {
                    let slot = (entry.header().log, entry.header().seq.0);
                    !self
                        .ledger
                        .get(&slot)
                        .is_some_and(|signed| signed.contains(&entry.hash()))
                });

                let forged = |header: &vatra_protocol::EntryHeader| {
                    format!(
                        "node {to} accepted the corrupt entry {}/{} (S3)",
                        header.log, header.seq
                    )
                };
                Ok(unsigned.map(|entry| forged(entry.header())).collect())
            }
            Message::Beacon(signed) => replica.trust().check_beacon(signed).map(|_| Vec::new()),
            _ => Ok(Vec::new()),
        }
    }
}
