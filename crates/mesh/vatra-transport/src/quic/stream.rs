//! The QUIC stream of a lane, and the copies that protect the flash lane against packet loss.
//!
//! A retransmission takes more than a round trip, and holds up everything behind it. On a lossy path, small writes to the
//! flash lane are therefore repeated in datagrams (RFC 9221). A copy names its offset in the stream, so the reader takes
//! each byte from whichever arrives first, and the lane stays reliable, ordered and free of duplicates.

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use futures::StreamExt as _;
use futures::stream::{BoxStream, unfold};
use quinn::{Connection, RecvStream, SendStream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::sleep;
use vatra_protocol::Lane;

use super::congestion;
use crate::connection::{Opener, Stream};
use crate::counters::{Counters, increment};

/// Size up to which a write is copied, in bytes.
const COPIED_BYTES_MAX: usize = 4 << 10;
/// Delay of a copy. It puts the copy in another packet, and beyond a short burst of loss.
const COPY_DELAY: Duration = Duration::from_millis(10);
/// Datagram size below which a peer gets no copies, in bytes. quinn counts its own overhead against the limit that it
/// advertises, and closes the connection if a datagram near a small limit arrives.
const DATAGRAM_BYTES_MIN: usize = 512;
/// Size of the offset that starts a copy, in bytes.
const OFFSET_BYTES: usize = size_of::<u64>();
/// First offset that a QUIC stream cannot reach. Later versions use such offsets to mark other kinds of datagram.
const OFFSET_RESERVED: u64 = 1 << 62;
/// Maximum number of copies that wait for the bytes before them.
const WAITING_COPIES_MAX: usize = 32;

/// Both directions of a QUIC stream.
pub(super) struct QuicStream {
    connection: Connection,
    send: SendStream,
    receive: RecvStream,
    opener: Opener,
    /// Number of bytes written so far.
    written: u64,
    sends_copies: bool,
    /// The connection's datagrams, if this is the peer's flash lane.
    datagrams: Option<BoxStream<'static, Bytes>>,
    reassembly: Reassembly,
    totals: Arc<Counters>,
}

impl QuicStream {
    pub(super) fn new(
        connection: Connection,
        (send, receive): (SendStream, RecvStream),
        opener: Opener,
        totals: Arc<Counters>,
    ) -> QuicStream {
        QuicStream {
            connection,
            send,
            receive,
            opener,
            written: 0,
            sends_copies: false,
            datagrams: None,
            reassembly: Reassembly::default(),
            totals,
        }
    }

    /// Schedules a copy of `bytes`, which were written at `offset`, in as many datagrams as it needs.
    fn send_copies(&self, mut offset: u64, bytes: &[u8]) {
        let capacity = self
            .connection
            .max_datagram_size()
            .unwrap_or(0)
            .saturating_sub(OFFSET_BYTES);
        if capacity < DATAGRAM_BYTES_MIN {
            return;
        }

        let mut copies = Vec::new();
        for chunk in bytes.chunks(capacity) {
            copies.push(encode_copy(offset, chunk));
            offset += chunk.len() as u64;
        }

        let connection = self.connection.clone();
        tokio::spawn(async move {
            sleep(COPY_DELAY).await;
            for copy in copies {
                // The stream delivers the bytes in any case.
                drop(connection.send_datagram(copy));
            }
        });
    }

    fn receive_copies(&mut self, cx: &mut Context<'_>) {
        let Some(datagrams) = &mut self.datagrams else {
            return;
        };

        while let Poll::Ready(Some(datagram)) = datagrams.poll_next_unpin(cx) {
            if datagram != super::PROBE && !self.reassembly.add_copy(&datagram) {
                increment(&self.totals.copies_dropped);
            }
        }
    }
}

impl Stream for QuicStream {
    fn set_lane(&mut self, lane: Lane) {
        // Streams with higher values are sent first. This fails only if the stream has ended, which the next write
        // reports. The peer's streams carry only the response to its hello, which must not wait for any lane.
        if self.opener == Opener::Local {
            let _ = self.send.set_priority(-i32::from(lane as u8));
        }

        match (lane, self.opener) {
            (Lane::Flash, Opener::Local) => self.sends_copies = true,
            (Lane::Flash, Opener::Peer) => {
                let datagrams = unfold(self.connection.clone(), async |connection| {
                    let datagram = connection.read_datagram().await.ok()?;
                    Some((datagram, connection))
                });
                self.datagrams = Some(datagrams.fuse().boxed());
            }
            _ => {}
        }
    }
}

impl AsyncRead for QuicStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.receive_copies(cx);
        if let Some(bytes) = self.reassembly.take_copied(buffer.remaining()) {
            buffer.put_slice(&bytes);
            return Poll::Ready(Ok(()));
        }

        let start = buffer.filled().len();
        loop {
            ready!(Pin::new(&mut self.receive).poll_read(cx, buffer))?;
            let read = &mut buffer.filled_mut()[start..];
            let read_bytes = read.len();
            let known_bytes = self.reassembly.advance_stream(read_bytes);
            if known_bytes == 0 {
                return Poll::Ready(Ok(()));
            }

            read.copy_within(known_bytes.., 0);
            buffer.set_filled(start + read_bytes - known_bytes);

            // Returning no bytes would signal the end of the stream.
            if known_bytes < read_bytes {
                return Poll::Ready(Ok(()));
            }
        }
    }
}

impl AsyncWrite for QuicStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.send).poll_write(cx, bytes))?;

        // A copy doubles the traffic, which pays off only for small writes on a path that loses packets.
        if self.sends_copies
            && bytes.len() <= COPIED_BYTES_MAX
            && congestion::is_lossy(&self.connection)
        {
            self.send_copies(self.written, &bytes[..written]);
        }

        self.written += written as u64;
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.send).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.send).poll_shutdown(cx)
    }
}

fn encode_copy(offset: u64, bytes: &[u8]) -> Bytes {
    Bytes::from([&offset.to_le_bytes(), bytes].concat())
}

/// Merges a stream and its copies into one sequence of bytes. It does no I/O.
#[derive(Debug, Default)]
struct Reassembly {
    /// Number of bytes that have been passed to the reader.
    delivered: u64,
    /// Number of bytes that have been read from the stream. It never exceeds `delivered`.
    streamed: u64,
    /// Copies by offset.
    copies: BTreeMap<u64, Bytes>,
}

impl Reassembly {
    /// Keeps a copy. Returns `false` if it is malformed, has nothing new, or exceeds the limit.
    fn add_copy(&mut self, datagram: &[u8]) -> bool {
        let Some((offset, bytes)) = datagram.split_first_chunk() else {
            return false;
        };

        let offset = u64::from_le_bytes(*offset);
        if offset >= OFFSET_RESERVED {
            return false;
        }

        let is_new = offset.saturating_add(bytes.len() as u64) > self.delivered
            && !self.copies.contains_key(&offset);
        if !is_new || bytes.len() > COPIED_BYTES_MAX || self.copies.len() >= WAITING_COPIES_MAX {
            return false;
        }

        // A slice would keep quinn's whole receive buffer alive.
        self.copies.insert(offset, Bytes::copy_from_slice(bytes));
        true
    }

    /// Returns up to `bytes_max` of the next bytes, if a copy has them.
    fn take_copied(&mut self, bytes_max: usize) -> Option<Bytes> {
        while let Some(first) = self.copies.first_entry() {
            // A copy beyond a gap must wait for the bytes before it.
            let known_bytes = self.delivered.checked_sub(*first.key())?;
            if known_bytes >= first.get().len() as u64 {
                first.remove();
                continue;
            }

            let mut bytes = first.get().clone();
            bytes.advance(known_bytes as usize);
            bytes.truncate(bytes_max);
            self.delivered += bytes.len() as u64;
            return Some(bytes);
        }

        None
    }

    /// Records that `count` bytes were read from the stream. Returns how many of them a copy has already delivered.
    fn advance_stream(&mut self, count: usize) -> usize {
        let known_bytes = (self.delivered - self.streamed).min(count as u64);
        self.streamed += count as u64;
        self.delivered = self.delivered.max(self.streamed);
        known_bytes as usize
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use proptest::prelude::*;

    use super::*;
    use crate::Identity;
    use crate::connection::{Introduction, ProcessId};
    use crate::quic::QuicEndpoint;

    proptest! {
        /// Each step is an optional copy, as offset and length, followed by a read of some size.
        #[test]
        fn every_byte_is_delivered_once_and_in_order(
            steps in prop::collection::vec((prop::option::of((0..200_usize, 0..50_usize)), 1..20_usize), 0..60),
        ) {
            let original = Vec::from_iter(0..=u8::MAX);
            let mut reassembly = Reassembly::default();
            let mut stream = &original[..];
            let mut delivered = Vec::new();
            let final_reads = std::iter::repeat_n((None, original.len()), 2 * WAITING_COPIES_MAX);

            for (copy, size) in steps.into_iter().chain(final_reads) {
                if let Some((offset, length)) = copy {
                    reassembly.add_copy(&encode_copy(offset as u64, &original[offset..][..length]));
                }
                if let Some(bytes) = reassembly.take_copied(size) {
                    delivered.extend(bytes);
                    continue;
                }

                let (read, rest) = stream.split_at(size.min(stream.len()));
                stream = rest;
                delivered.extend(&read[reassembly.advance_stream(read.len())..]);
            }

            prop_assert_eq!(delivered, original);
        }
    }

    #[test]
    fn copy_overtakes_the_stream() {
        let mut reassembly = Reassembly::default();
        assert!(reassembly.add_copy(&encode_copy(5, b"second")));
        assert_eq!(reassembly.take_copied(99), None);

        assert!(reassembly.add_copy(&encode_copy(0, b"first")));
        assert_eq!(reassembly.take_copied(99).unwrap(), "first");
        assert_eq!(reassembly.take_copied(99).unwrap(), "second");
        assert_eq!(reassembly.advance_stream(20), 11);
    }

    #[test]
    fn malformed_repeated_and_excess_copies_are_dropped() {
        let mut reassembly = Reassembly::default();
        reassembly.advance_stream(5);
        assert!(!reassembly.add_copy(b"short"));
        assert!(!reassembly.add_copy(&encode_copy(OFFSET_RESERVED, b"later")));
        assert!(!reassembly.add_copy(&encode_copy(0, b"known")));
        assert!(!reassembly.add_copy(&encode_copy(5, &[0; COPIED_BYTES_MAX + 1])));

        let distant = (1..1_000).map(|back| encode_copy(OFFSET_RESERVED - back, b"distant"));
        let kept = distant.filter(|copy| reassembly.add_copy(copy)).count();
        assert_eq!(kept, WAITING_COPIES_MAX);
        assert_eq!(reassembly.take_copied(99), None);
    }

    #[tokio::test]
    async fn each_lane_is_sent_before_the_next() {
        let listen = |seed| {
            let address = (Ipv4Addr::LOCALHOST, 0).into();
            QuicEndpoint::listen(
                address,
                &Identity::from_seed(&mut [seed; 32]),
                Arc::default(),
            )
            .unwrap()
        };
        let client = listen(1);
        let server = listen(2);

        let address = server.endpoint.local_addr().unwrap();
        let introduction = Introduction {
            process: ProcessId(1),
            is_migration: false,
        };
        let hint = crate::quic::PathHint::default();
        let (_dialled, connection) =
            tokio::join!(client.connect(address, None, introduction, hint), async {
                server.incoming().await.await.unwrap()
            },);

        let mut priorities = Vec::new();
        for lane in Lane::ALL {
            let halves = connection.open_bi().await.unwrap();
            let mut stream =
                QuicStream::new(connection.clone(), halves, Opener::Local, Arc::default());
            stream.set_lane(lane);
            priorities.push(stream.send.priority().unwrap());
        }

        assert!(priorities.is_sorted_by(|a, b| a > b), "{priorities:?}");
    }
}
