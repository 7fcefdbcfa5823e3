//! The serving side of catch-up (anti-entropy): reads requested ranges and strays from the store and sends them to
//! peers.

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
use crate::runtime::ingest::SharedTrust;
use crate::runtime::links::{Links, Sender, encode};
use crate::runtime::names::current_name_of;
use crate::runtime::serve_queue::ServeQueue;

/// Maximum number of stored entries that one request scans before yielding to other requests.
const URGENT_SCAN_MAX: usize = 50_000;

/// State of a thread that serves catch-up requests.
pub(crate) struct Egress {
    pub(crate) mesh: Mesh,
    pub(crate) links: Arc<Links>,
    pub(crate) origins: Arc<Origins>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) trust: SharedTrust,
}

impl Egress {
    fn sender<'a>(&'a self, packer: &'a mut Packer) -> Sender<'a> {
        Sender { mesh: &self.mesh, packer, origins: &self.origins, compress_harder: true }
    }

    /// Serves requests until the queue is closed.
    ///
    /// If a peer's send queue is full, its request is requeued with a short delay, so that a low-bandwidth link never
    /// blocks other peers.
    pub(crate) fn run(self, serve_queue: &ServeQueue, reader: &Reader) {
        let mut packer = Packer::new();
        while let Some((peer, want)) = serve_queue.next() {
            match self.serve(&mut packer, reader, peer, want) {
                Ok(None) => serve_queue.done(peer),
                Ok(Some(rest)) => serve_queue.requeue(peer, rest),
                Err(error) => {
                    let name = current_name_of(&self.trust, &peer);
                    tracing::debug!(peer = %name, error = format!("{error:#}"), "abandoned catch-up response");
                    serve_queue.done(peer);
                }
            }
        }
    }

    /// Sends as much of a response as the peer's queue accepts. Returns the remainder of the request, or `None` if it
    /// is complete.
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

    /// Sends the requested strays, followed by `Done`.
    ///
    /// Returns the unsent items if the peer's queue fills up. An empty list means that only `Done` remains to be sent.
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
                // A peer on a low-bandwidth link sets a small budget, so that a new alert does not queue behind a large
                // response.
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
                    // Yield to other requests and continue from here later.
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
            // All entries were sent. Requeue an empty range so that `Done` is retried.
            Err(SendError::QueueFull { .. }) => Ok(Some(Want { from: want.to, ..remaining })),
            Err(error) => Err(error.into()),
        }
    }

    /// Sends `frame` and advances `remaining` past it. Returns `false` if the peer's queue is full.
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

/// The entries collected for the next frame of a response.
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

/// Returns the approximate uncompressed size of an entry in a frame, in bytes.
fn estimated_size(header: &EntryHeader) -> usize {
    header.changes_len as usize + 200
}

/// Returns the lane for a response. A backlog of urgent entries overtakes other backlogs, but never newly written
/// urgent entries.
fn lane_of(classes: WantClasses) -> Lane {
    if classes.is_urgent() { Lane::Routine } else { Lane::Bulk }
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
