//! Entries out: answers to requests from the store.

use std::sync::Arc;

use vatra_model::pack::Packer;
use vatra_model::wire::{FRAME_ENTRIES_BYTES, Message, Want, WantClasses};
use vatra_model::{CheckedEntry, Entry, EntryHash, EntryHeader, LogId, NodeKey, Seq};
use vatra_projection::entry_codec::{unpack_entry, unpack_header};
use vatra_projection::origins::Origins;
use vatra_projection::strays::stray_bytes;
use vatra_store::{PAGE_ROWS_MAX, PageLimits, Reader};
use vatra_transport::{Lane, Mesh, SendError};

use crate::core::Request;
use crate::health::metrics::Metrics;
use crate::runtime::links::{Links, Sender, encode};
use crate::runtime::serve_queue::ServeQueue;

/// Stored entries that one request looks through in one go.
const URGENT_SCAN_MAX: usize = 50_000;

/// What a sending thread needs.
pub(crate) struct Egress {
    pub(crate) mesh: Mesh,
    pub(crate) links: Arc<Links>,
    pub(crate) origins: Arc<Origins>,
    pub(crate) metrics: Arc<Metrics>,
}

impl Egress {
    fn sender<'a>(&'a self, packer: &'a mut Packer) -> Sender<'a> {
        Sender { mesh: &self.mesh, packer, origins: &self.origins, compress_harder: true }
    }

    /// Answers requests until the queue is closed. A peer whose queue is full is left for a moment, so that a
    /// thin link never keeps the others waiting.
    pub(crate) fn run(self, serve_queue: &ServeQueue, reader: &Reader) {
        let mut packer = Packer::new();
        while let Some((peer, want)) = serve_queue.next() {
            match self.serve(&mut packer, reader, peer, want) {
                Ok(None) => serve_queue.done(peer),
                Ok(Some(rest)) => serve_queue.requeue(peer, rest),
                Err(error) => {
                    tracing::debug!(peer = %peer.short(), error = format!("{error:#}"), "abandoned catch-up response");
                    serve_queue.done(peer);
                }
            }
        }
    }

    /// Sends as much of an answer as there is room for; what is left of it otherwise.
    fn serve(
        &self,
        packer: &mut Packer,
        reader: &Reader,
        peer: NodeKey,
        request: Request,
    ) -> anyhow::Result<Option<Request>> {
        Ok(match request {
            Request::Range(want) => self.serve_range(packer, reader, peer, want)?.map(Request::Range),
            Request::Strays { request, log, items } => {
                let rest = self.serve_strays(packer, reader, peer, (request, log), items)?;
                rest.map(|items| Request::Strays { request, log, items })
            }
        })
    }

    /// Sends strays from where they are kept; the places of those that found no room otherwise. The end of the answer
    /// is still to be told when none is left.
    fn serve_strays(
        &self,
        packer: &mut Packer,
        reader: &Reader,
        peer: NodeKey,
        (request, log): (u32, LogId),
        mut items: Vec<(u64, EntryHash)>,
    ) -> anyhow::Result<Option<Vec<(u64, EntryHash)>>> {
        let to = (peer, Lane::Bulk);
        while !items.is_empty() {
            let mut frame = PendingFrame::default();
            let mut taken = 0;
            for (seq, hash) in &items {
                if let Some(bytes) = stray_bytes(reader, log, Seq(*seq), *hash)? {
                    let entry = unpack_entry(packer, &bytes)?;
                    if frame.is_full_with(&entry, FRAME_ENTRIES_BYTES) {
                        break;
                    }
                    frame.add(entry);
                }
                taken += 1;
            }
            let entries: Vec<&Entry> = frame.entries.iter().collect();
            if !entries.is_empty() {
                let sender = &mut self.sender(packer);
                match self.links.send_entries(sender, to, Some(request), &entries, &mut None) {
                    Ok(()) => self.metrics.served.inc_by(entries.len() as u64),
                    Err(SendError::QueueFull { .. }) => return Ok(Some(items)),
                    Err(error) => return Err(error.into()),
                };
            }
            items.drain(..taken);
        }
        let done = encode(packer, &Message::Done { request, more: false });
        match self.mesh.send(peer, Lane::Bulk, done) {
            Ok(()) => Ok(None),
            Err(SendError::QueueFull { .. }) => Ok(Some(items)),
            Err(error) => Err(error.into()),
        }
    }

    fn serve_range(
        &self,
        packer: &mut Packer,
        reader: &Reader,
        peer: NodeKey,
        want: Want,
    ) -> anyhow::Result<Option<Want>> {
        let lane = lane_of(want.classes);
        let mut frame = PendingFrame::default();
        let mut remaining = want;
        let mut scanned = 0;
        let mut next = Seq(want.from);
        let mut more = false;
        'pages: while next.0 < want.to {
            let limits = PageLimits { rows_max: PAGE_ROWS_MAX.min(1024), bytes_max: 2 * FRAME_ENTRIES_BYTES };
            let page = reader.entries(want.log, next, Seq(want.to - 1), limits)?;
            for row in &page.rows {
                scanned += 1;
                if want.classes != WantClasses::All && !want.classes.include(unpack_header(&row.bytes)?.0.class) {
                    continue;
                }
                let entry = unpack_entry(packer, &row.bytes)?;
                // Whoever is on a thin line asks for little, so that a fresh alert does not queue behind much.
                if frame.is_full_with(&entry, FRAME_ENTRIES_BYTES.min(remaining.budget as usize)) {
                    if !self.send(packer, (peer, lane), &mut remaining, &mut frame)? {
                        return Ok(Some(remaining));
                    }
                    if (remaining.budget as usize) < estimated_size(&entry.header) {
                        more = true;
                        break 'pages;
                    }
                }
                frame.add(entry);
            }
            match page.last.and_then(Seq::next) {
                Some(after) if page.has_more && scanned < URGENT_SCAN_MAX => next = after,
                Some(after) if page.has_more => {
                    // It goes on after the requests of others.
                    if frame.entries.is_empty() || self.send(packer, (peer, lane), &mut remaining, &mut frame)? {
                        remaining.from = after.0;
                    }
                    return Ok(Some(remaining));
                }
                _ => break,
            }
        }
        if !frame.entries.is_empty() && !self.send(packer, (peer, lane), &mut remaining, &mut frame)? {
            return Ok(Some(remaining));
        }
        let done = encode(packer, &Message::Done { request: want.request, more });
        match self.mesh.send(peer, lane, done) {
            Ok(()) => Ok(None),
            // Nothing is left but to say so.
            Err(SendError::QueueFull { .. }) => Ok(Some(Want { from: want.to, ..remaining })),
            Err(error) => Err(error.into()),
        }
    }

    /// Sends a frame if there is room, and notes how far the answer got.
    fn send(
        &self,
        packer: &mut Packer,
        to: (NodeKey, Lane),
        remaining: &mut Want,
        frame: &mut PendingFrame,
    ) -> anyhow::Result<bool> {
        let entries: Vec<&Entry> = frame.entries.iter().collect();
        let request = Some(remaining.request);
        match self.links.send_entries(&mut self.sender(packer), to, request, &entries, &mut None) {
            Ok(()) => {
                self.metrics.served.inc_by(entries.len() as u64);
                remaining.budget = remaining.budget.saturating_sub(u32::try_from(frame.bytes).unwrap_or(u32::MAX));
                remaining.from = entries.last().map_or(remaining.from, |entry| entry.header.seq.0 + 1);
                *frame = PendingFrame::default();
                Ok(true)
            }
            Err(SendError::QueueFull { .. }) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }
}

/// Entries of the next frame of an answer.
#[derive(Default)]
struct PendingFrame {
    entries: Vec<Entry>,
    bytes: usize,
}

impl PendingFrame {
    fn is_full_with(&self, entry: &Entry, bytes_max: usize) -> bool {
        !self.entries.is_empty() && self.bytes + estimated_size(&entry.header) > bytes_max
    }

    fn add(&mut self, entry: Entry) {
        self.bytes += estimated_size(&entry.header);
        self.entries.push(entry);
    }
}

/// Bytes that an entry takes in a frame before packing, about.
fn estimated_size(header: &EntryHeader) -> usize {
    header.changes_len as usize + 200
}

/// The lane of an answer. A backlog of urgent entries passes one of others, and nothing that was written just now.
fn lane_of(classes: WantClasses) -> Lane {
    if classes.is_urgent() { Lane::Routine } else { Lane::Bulk }
}

/// The entries in groups that fit a frame.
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
