//! The tasks of a link: for every lane one that writes our stream and one that reads the peer's.
//!
//! Generic over the byte stream, so that a link may run over another transport. A task ends by reporting why,
//! or by being aborted when the link is closed.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quinn::{Connection, RecvStream, SendStream};
use tokio::io::{AsyncRead, AsyncWrite, Join, join};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;

use super::Link;
use crate::events::{DownReason, Frame, FrameSender, LinkId};
use crate::frame::{
    FRAME_HEADER_BYTES, FrameError, FrameReader, HelloError, HelloResponse, check_accept, decode_hello, encode_accept,
    encode_hello, write_frames,
};
use crate::lane::Lane;
use crate::takeovers::Holders;

/// Frames written before a flush.
const BATCH_FRAMES: usize = 64;

/// Bytes of one lane of one link that are received and not yet dropped by the caller, or one frame.
const LANE_RECEIVED_BYTES_MAX: usize = 1 << 20;

/// What a received frame counts for at least: small ones take memory beyond their bytes.
const FRAME_COST_MIN: usize = 1 << 10;

/// Bytes that the answer to a hello may have.
const HELLO_RESPONSE_BYTES_MAX: usize = 256;

/// A stream that the peer opened: it writes, we answer once.
pub(crate) type PeerStream = Join<RecvStream, SendStream>;

/// What a task tells the owner of all links.
#[derive(Debug)]
pub(crate) struct Report {
    pub(crate) link: LinkId,
    pub(crate) event: TaskEvent,
}

#[derive(Debug)]
pub(crate) enum TaskEvent {
    /// The peer opened a stream.
    Opened(PeerStream),
    /// The peer accepted our stream.
    OutboundReady(Lane),
    /// We accepted the peer's stream.
    InboundReady(Lane),
    /// The peer says where two processes are that have our key.
    KeyShared(Holders),
    /// The link cannot go on.
    Failed(DownReason),
}

/// Where tasks report. Bounded: a task waits until its report is taken.
pub(crate) type ReportSender = mpsc::Sender<Report>;

/// Hands over the streams that the peer opens, until the connection ends.
pub(crate) async fn accept_streams(connection: Connection, link: LinkId, reports: ReportSender) {
    let error = loop {
        match connection.accept_bi().await {
            Ok((send, receive)) => report(&reports, link, TaskEvent::Opened(join(receive, send))).await,
            Err(error) => break error,
        }
    };
    report(&reports, link, TaskEvent::Failed(lost(&error.to_string()))).await;
}

/// Opens one of our streams and runs it.
pub(crate) async fn open_stream(
    connection: Connection,
    link: Arc<Link>,
    lane: Lane,
    queue: mpsc::Receiver<Bytes>,
    hello_timeout: Duration,
    reports: ReportSender,
) {
    match connection.open_bi().await {
        Ok((send, receive)) => {
            // It fails only for a stream that has ended, which the first write then tells.
            let _ = send.set_priority(lane.priority());
            run_outbound(link, lane, queue, join(receive, send), hello_timeout, reports).await;
        }
        Err(error) => report(&reports, link.id, TaskEvent::Failed(lost(&error.to_string()))).await,
    }
}

/// Runs a stream that we opened.
async fn run_outbound<S: AsyncRead + AsyncWrite + Unpin>(
    link: Arc<Link>,
    lane: Lane,
    queue: mpsc::Receiver<Bytes>,
    stream: S,
    hello_timeout: Duration,
    reports: ReportSender,
) {
    let failure = match send_hello(&link, lane, stream, hello_timeout).await {
        Ok((stream, response)) => {
            if let Some(response) = response {
                link.set_seen_at(response.seen_at);
            }
            if let Some(holders) = response.and_then(|response| response.holders) {
                report(&reports, link.id, TaskEvent::KeyShared(holders)).await;
            }
            report(&reports, link.id, TaskEvent::OutboundReady(lane)).await;
            write_lane(&link, lane, queue, stream).await
        }
        Err(failure) => failure,
    };
    report(&reports, link.id, TaskEvent::Failed(failure)).await;
}

/// Runs a stream that the peer opened. `inlet_of` gives the way to the caller for a lane.
pub(crate) async fn run_inbound<S: AsyncRead + AsyncWrite + Unpin>(
    link: Arc<Link>,
    sender_for: impl FnOnce(Lane) -> FrameSender + Send,
    stream: S,
    frame_bytes_max: usize,
    hello_timeout: Duration,
    reports: ReportSender,
) {
    let response = HelloResponse { seen_at: link.remote, holders: link.key_holders };
    let failure = match accept_hello(stream, frame_bytes_max, hello_timeout, response).await {
        Ok((lane, stream)) => {
            report(&reports, link.id, TaskEvent::InboundReady(lane)).await;
            read_lane(&link, lane, sender_for(lane), frame_bytes_max, stream).await
        }
        Err(failure) => failure,
    };
    report(&reports, link.id, TaskEvent::Failed(failure)).await;
}

async fn report(reports: &ReportSender, link: LinkId, event: TaskEvent) {
    // Nobody listens any more only when the mesh has stopped, and then nobody needs to know.
    let _ = reports.send(Report { link, event }).await;
}

fn protocol(detail: String) -> DownReason {
    DownReason::Protocol { detail }
}

fn lost(detail: &str) -> DownReason {
    DownReason::Lost { detail: detail.to_owned() }
}

fn down_reason(lane: Lane, error: FrameError) -> DownReason {
    match error {
        FrameError::TooLarge { length_bytes, bytes_max } => DownReason::FrameTooLarge { lane, length_bytes, bytes_max },
        FrameError::Truncated | FrameError::Io(_) => lost(&format!("{lane}: {error}")),
    }
}

fn hello_failure(error: &HelloError) -> DownReason {
    protocol(error.to_string())
}

/// Sends our hello and waits until it is accepted.
async fn send_hello<S: AsyncRead + AsyncWrite + Unpin>(
    link: &Link,
    lane: Lane,
    mut stream: S,
    hello_timeout: Duration,
) -> Result<(S, Option<HelloResponse>), DownReason> {
    let exchange = async {
        let hello = Bytes::copy_from_slice(&encode_hello(lane));
        write_frames(&mut stream, &mut Vec::new(), &[hello]).await?;
        FrameReader::new(&mut stream, HELLO_RESPONSE_BYTES_MAX).next().await
    };
    let reply = match timeout(hello_timeout, exchange).await {
        Ok(Ok(Some(reply))) => reply,
        Ok(Ok(None)) => return Err(lost(&format!("{lane}: the peer dropped the stream"))),
        Ok(Err(error)) => return Err(down_reason(lane, error)),
        Err(_) => return Err(lost(&format!("{lane}: no response to hello within {} ms", hello_timeout.as_millis()))),
    };
    let response = check_accept(&reply, lane).map_err(|error| hello_failure(&error))?;
    link.count_sent(lane, 1, (encode_hello(lane).len() + FRAME_HEADER_BYTES) as u64);
    Ok((stream, response))
}

/// Reads the peer's hello and accepts it.
async fn accept_hello<S: AsyncRead + AsyncWrite + Unpin>(
    stream: S,
    frame_bytes_max: usize,
    hello_timeout: Duration,
    response: HelloResponse,
) -> Result<(Lane, FrameReader<S>), DownReason> {
    let mut reader = FrameReader::new(stream, frame_bytes_max);
    let exchange = async {
        let hello = reader.next().await?.ok_or(FrameError::Truncated)?;
        let lane = match decode_hello(&hello) {
            Ok(lane) => lane,
            Err(error) => return Ok(Err(error)),
        };
        // Once is enough.
        let response = Some(response).filter(|_| lane == Lane::Control);
        reader.reply(&encode_accept(lane, response)).await?;
        Ok(Ok(lane))
    };
    match timeout(hello_timeout, exchange).await {
        Ok(Ok(Ok(lane))) => Ok((lane, reader)),
        Ok(Ok(Err(error))) => Err(hello_failure(&error)),
        Ok(Err(error @ FrameError::TooLarge { .. })) => Err(protocol(format!("hello: {error}"))),
        Ok(Err(error)) => Err(lost(&format!("hello: {error}"))),
        Err(_) => Err(lost(&format!("no hello received within {} ms", hello_timeout.as_millis()))),
    }
}

/// Writes what is queued, as soon as it is, up to [`BATCH_FRAMES`] at a time.
async fn write_lane<S: AsyncWrite + Unpin>(
    link: &Link,
    lane: Lane,
    mut queue: mpsc::Receiver<Bytes>,
    mut stream: S,
) -> DownReason {
    let mut batch = Vec::with_capacity(BATCH_FRAMES);
    let mut scratch = Vec::new();
    while queue.recv_many(&mut batch, BATCH_FRAMES).await > 0 {
        if let Err(error) = write_frames(&mut stream, &mut scratch, &batch).await {
            return down_reason(lane, error);
        }
        link.written(lane, &batch);
        batch.clear();
    }
    lost("the link was dropped by this node")
}

/// Hands frames to the caller, who holds us back by not taking them; QUIC then holds back the peer.
async fn read_lane<S: AsyncRead + Unpin>(
    link: &Arc<Link>,
    lane: Lane,
    sender: FrameSender,
    frame_bytes_max: usize,
    mut stream: FrameReader<S>,
) -> DownReason {
    link.until_started().await;
    let per_lane = Arc::new(Semaphore::new(LANE_RECEIVED_BYTES_MAX.max(frame_bytes_max).min(Semaphore::MAX_PERMITS)));
    loop {
        let bytes = match stream.next().await {
            Ok(Some(bytes)) => bytes,
            Ok(None) => return lost(&format!("the peer closed lane {lane}")),
            Err(error) => return down_reason(lane, error),
        };
        link.count_received(lane, bytes.len());
        let cost = bytes.len().max(FRAME_COST_MIN.min(frame_bytes_max));
        let cost = u32::try_from(cost).expect("frame lengths are u32 on the wire");
        // Its own room first, so that one peer never takes that of all.
        let Ok(per_lane) = per_lane.clone().acquire_many_owned(cost).await else {
            return DownReason::Shutdown;
        };
        let Ok(shared) = sender.budget.clone().acquire_many_owned(cost).await else {
            return DownReason::Shutdown;
        };
        let frame =
            Frame { node: link.node, link: link.id, lane, bytes, source: link.clone(), _budget: [per_lane, shared] };
        if sender.frames.send(frame).await.is_err() {
            return DownReason::Shutdown;
        }
    }
}
