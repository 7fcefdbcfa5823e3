//! Estimates the packed size of a message without encoding or compressing it.
//!
//! The constants are calibrated against the real packer on the simulator's workload. A test compares the totals of
//! whole runs.

use vatra_protocol::wire::{EntriesFrame, LogDescriptor, Message, Run, RunEntry, WireSlot};

/// Fixed overhead of a frame and its message, in bytes.
const FRAME: usize = 12;
/// Incompressible bytes per entry: the signature, the timestamp and the other header fields.
const ENTRY: usize = 80;
/// Bytes for the log ID, first sequence number and `prev` hash of a run.
const RUN: usize = 56;
/// Compressed size of changes, as a percentage of their original size.
const CHANGES_PERCENT: usize = 45;
/// Bytes for a log ID and a height.
const HEIGHT: usize = 20;
/// Bytes for a log ID, a height and a head hash.
const HEAD: usize = 54;

/// Returns the estimated packed size of `message`, in bytes.
#[must_use]
pub fn packed_bytes(message: &Message) -> usize {
    FRAME
        + match message {
            Message::Hello(hello) => 140 + hello.certificate.len(),
            Message::Charter { bytes } => bytes.len(),
            Message::Frontier(digest) => digest.heads.len() * HEAD,
            Message::Beacon(signed) => signed.body.len() * 9 / 10 + 64,
            Message::Resume { .. } => 40,
            Message::Pulses { pulses } => pulses
                .iter()
                .map(|signed| signed.body.len() * 9 / 10 + 68)
                .sum(),
            Message::Have { heights } => heights.len() * HEIGHT,
            Message::Entries(frame) => entries_bytes(frame),
            Message::Want(_) => 40,
            _ => 16,
        }
}

fn entries_bytes(frame: &EntriesFrame) -> usize {
    let logs: usize = frame.logs.iter().map(descriptor_bytes).sum();
    logs + frame.runs.iter().map(run_bytes).sum::<usize>()
}

fn descriptor_bytes(descriptor: &LogDescriptor) -> usize {
    descriptor.certificate.len() + 24
}

fn run_bytes(run: &Run) -> usize {
    RUN + run.entries.iter().map(entry_bytes).sum::<usize>()
}

fn entry_bytes(entry: &RunEntry) -> usize {
    let changes: usize = entry.changes.iter().map(slot_bytes).sum();
    ENTRY + changes
}

fn slot_bytes(slot: &WireSlot) -> usize {
    match slot {
        WireSlot::Present(bytes) => bytes.len() * CHANGES_PERCENT / 100,
        WireSlot::Erased(hash) => hash.len(),
        WireSlot::Compressed(_, compressed) => compressed.as_bytes().len(),
    }
}
