//! The serving side of catch-up (anti-entropy): turns a peer's request into response frames, read from the store.
//!
//! The caller owns the link. The daemon's egress threads and the simulator both use [`serve`].

use vatra_projection::ProjectionError;
use vatra_projection::entry_codec::{compressed_changes, unpack_entry, unpack_header};
use vatra_projection::strays::stray_bytes;
use vatra_projection::views::Views;
use vatra_protocol::entry::CompressedChanges;
use vatra_protocol::pack::Packer;
use vatra_protocol::wire::{FRAME_ENTRIES_BYTES, Want, WantClasses};
use vatra_protocol::{Entry, EntryHash, EntryHeader, LogId, Seq};
use vatra_store::{EntryRow, PAGE_ROWS_MAX, Page, PageLimits, ReadError};

use crate::Request;

/// Maximum number of stored entries that one request scans before yielding to other requests.
const SCAN_ENTRIES_MAX: usize = 50_000;

/// One frame of the response to a catch-up request.
#[derive(Clone, Debug)]
pub enum ResponseFrame {
    /// Requested entries.
    Entries {
        /// ID of the request.
        request: u32,
        /// At least one entry, in ascending order. Several together are at most [`FRAME_ENTRIES_BYTES`] large.
        entries: Vec<Entry>,
        /// For each entry, its changes as they are stored, if they need not be compressed again.
        compressed: Vec<Option<CompressedChanges>>,
    },
    /// The end of the response.
    Done {
        /// ID of the request.
        request: u32,
        /// Whether the request's byte budget cut the response short.
        more: bool,
    },
}

/// Reads the response to `request` and passes its frames to `send`, which returns `false` if it has no capacity for one.
///
/// Missing, void and corrupt entries are omitted; the store notes the corrupt ones, so that the core fetches them again.
/// Returns `None` once the response is complete. Otherwise, returns the remainder of the request, which the caller must
/// serve later: either `send` declined a frame, or a long scan yields to other requests.
///
/// # Errors
/// Fails if the store cannot be read, a stored entry cannot be decoded, or `send` fails.
pub fn serve<E>(
    views: &Views,
    packer: &mut Packer,
    request: Request,
    send: impl FnMut(&mut Packer, ResponseFrame) -> Result<bool, E>,
) -> Result<Option<Request>, ServeError<E>> {
    let mut response = Response {
        views,
        packer,
        send,
    };
    Ok(match request {
        Request::Range { want, omits_keys } => response
            .range(want, omits_keys)?
            .map(|want| Request::Range { want, omits_keys }),
        Request::Strays {
            request,
            log,
            items,
        } => response
            .strays(request, log, items)?
            .map(|items| Request::Strays {
                request,
                log,
                items,
            }),
    })
}

/// Returns the approximate uncompressed size of an entry in a frame, in bytes.
#[must_use]
pub fn estimated_size(header: &EntryHeader) -> usize {
    header.changes_len as usize + 200
}

/// The reason why a response was abandoned. `E` is the error of the link.
#[derive(Debug, thiserror::Error)]
pub enum ServeError<E> {
    /// The store cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// A stored entry cannot be decoded.
    #[error(transparent)]
    Decode(#[from] ProjectionError),
    /// The link to the peer failed.
    #[error(transparent)]
    Send(E),
}

/// A response in progress.
struct Response<'a, F> {
    views: &'a Views,
    packer: &'a mut Packer,
    send: F,
}

impl<E, F: FnMut(&mut Packer, ResponseFrame) -> Result<bool, E>> Response<'_, F> {
    fn send(&mut self, frame: ResponseFrame) -> Result<bool, ServeError<E>> {
        (self.send)(self.packer, frame).map_err(ServeError::Send)
    }

    /// Sends the requested strays, followed by `Done`.
    ///
    /// Returns the unsent items if a frame is declined. An empty list means that only `Done` remains to be sent.
    fn strays(
        &mut self,
        request: u32,
        log: LogId,
        mut items: Vec<(u64, EntryHash)>,
    ) -> Result<Option<Vec<(u64, EntryHash)>>, ServeError<E>> {
        while !items.is_empty() {
            let mut frame = PendingFrame::default();
            let mut taken = 0;
            for (seq, hash) in &items {
                if let Some(bytes) = stray_bytes(&self.views.reader, log, Seq(*seq), *hash)? {
                    let entry = unpack_entry(self.packer, &bytes)?;
                    if frame.is_full_with(&entry, FRAME_ENTRIES_BYTES) {
                        break;
                    }
                    frame.add(entry, &bytes);
                }
                taken += 1;
            }

            let PendingFrame {
                entries,
                compressed,
                ..
            } = frame;
            if !entries.is_empty() {
                let is_sent = self.send(ResponseFrame::Entries {
                    request,
                    entries,
                    compressed,
                })?;
                if !is_sent {
                    return Ok(Some(items));
                }
            }

            items.drain(..taken);
        }

        let is_done = self.send(ResponseFrame::Done {
            request,
            more: false,
        })?;
        Ok(if is_done { None } else { Some(items) })
    }

    /// Sends the requested range within its byte budget, followed by `Done`. Returns the unsent part, if any.
    fn range(&mut self, want: Want, omits_keys: bool) -> Result<Option<Want>, ServeError<E>> {
        let mut frame = PendingFrame::default();
        let mut remaining = want;
        let mut unread = want;
        let mut scanned = 0;
        let end = self.views.origins.end_of(&want.log);
        let mut more = false;
        'pages: while unread.from < unread.to {
            let page = self.read_page(&unread)?;
            for row in &page.rows {
                scanned += 1;
                if end.as_ref().is_some_and(|end| !end.contains(row.seq)) {
                    continue;
                }

                // Decide by the header, so that a scan for urgent entries does not decompress all the others.
                if want.classes != WantClasses::All {
                    let (header, _) = unpack_header(&row.bytes)?;
                    let is_omitted = omits_keys && header.is_announcement();
                    if is_omitted || !want.classes.include(header.class) {
                        continue;
                    }
                }

                let entry = unpack_entry(self.packer, &row.bytes)?;
                // A peer on a low-bandwidth link sets a small budget, so that a new alert does not queue behind a large
                // response.
                if frame.is_full_with(&entry, FRAME_ENTRIES_BYTES.min(remaining.budget as usize)) {
                    if !self.flush(&mut remaining, &mut frame)? {
                        return Ok(Some(remaining));
                    }
                    if (remaining.budget as usize) < estimated_size(&entry.header) {
                        more = true;
                        break 'pages;
                    }
                }

                frame.add(entry, &row.bytes);
            }

            match page.last {
                Some(last) if page.has_more => advance(&mut unread, last),
                _ => break,
            }

            if scanned >= SCAN_ENTRIES_MAX {
                // Yield to other requests and continue from here later.
                if self.flush(&mut remaining, &mut frame)? {
                    remaining = Want {
                        budget: remaining.budget,
                        ..unread
                    };
                }
                return Ok(Some(remaining));
            }
        }

        if !self.flush(&mut remaining, &mut frame)? {
            return Ok(Some(remaining));
        }

        let is_done = self.send(ResponseFrame::Done {
            request: want.request,
            more,
        })?;
        if is_done {
            return Ok(None);
        }

        // Only `Done` is retried. Without a budget, the remainder of a truncated response still yields one entry, and so
        // `more` again.
        if !more {
            remaining.from = remaining.to;
        }
        Ok(Some(remaining))
    }

    /// Reads the entries at the end of the range of `want` from which its response starts.
    fn read_page(&self, want: &Want) -> Result<Page<EntryRow, Seq>, ReadError> {
        let reader = &self.views.reader;
        let first = Seq(want.from);
        let last = Seq(want.to - 1);
        let limits = PageLimits {
            rows_max: PAGE_ROWS_MAX.min(1024),
            bytes_max: 2 * FRAME_ENTRIES_BYTES,
        };

        if want.classes.is_newest_first() {
            reader.entries_reverse(want.log, first, last, limits)
        } else {
            reader.entries(want.log, first, last, limits)
        }
    }

    /// Sends and empties `frame`, and advances `remaining` past it. Returns `false` if the frame is declined.
    fn flush(
        &mut self,
        remaining: &mut Want,
        frame: &mut PendingFrame,
    ) -> Result<bool, ServeError<E>> {
        let PendingFrame {
            mut entries,
            mut compressed,
            bytes,
        } = std::mem::take(frame);
        let Some(last) = entries.last().map(|entry| entry.header.seq) else {
            return Ok(true);
        };

        // Ascending entries share a run, and an edit then follows the change that it depends on.
        if remaining.classes.is_newest_first() {
            entries.reverse();
            compressed.reverse();
        }

        let is_sent = self.send(ResponseFrame::Entries {
            request: remaining.request,
            entries,
            compressed,
        })?;
        if is_sent {
            remaining.budget = remaining
                .budget
                .saturating_sub(u32::try_from(bytes).unwrap_or(u32::MAX));
            advance(remaining, last);
        }

        Ok(is_sent)
    }
}

/// Removes from the range of `want` the part that its response has passed at the entry `seq`.
fn advance(want: &mut Want, seq: Seq) {
    if want.classes.is_newest_first() {
        want.to = seq.0;
    } else {
        want.from = seq.0 + 1;
    }
}

/// The entries collected for the next frame of a response.
#[derive(Default)]
struct PendingFrame {
    entries: Vec<Entry>,
    compressed: Vec<Option<CompressedChanges>>,
    bytes: usize,
}

impl PendingFrame {
    fn is_full_with(&self, entry: &Entry, bytes_max: usize) -> bool {
        // An empty frame accepts any entry, or one that exceeds the limit could never be sent.
        !self.entries.is_empty() && self.bytes + estimated_size(&entry.header) > bytes_max
    }

    fn add(&mut self, entry: Entry, row: &[u8]) {
        self.compressed.push(compressed_changes(row));
        self.bytes += estimated_size(&entry.header);
        self.entries.push(entry);
    }
}
