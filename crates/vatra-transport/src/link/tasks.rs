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
use crate::events::{DownReason, Frame, Inlet, LinkId};
use crate::frame::{
    FRAME_HEADER_BYTES, FrameError, FrameReader, HelloAnswer, HelloError, check_accept, decode_hello, encode_accept,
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
const ANSWER_BYTES_MAX: usize = 256;

/// A stream that the peer opened: it writes, we answer once.
pub(crate) type PeerStream = Join<RecvStream, SendStream>;

/// What a task tells the owner of all links.
#[derive(Debug)]
pub(crate) struct Report {
    pub(crate) link: LinkId,
    pub(crate) what: Progress,
}

#[derive(Debug)]
pub(crate) enum Progress {
    /// The peer opened a stream.
    Opened(PeerStream),
    /// The peer accepted our stream.
    Written(Lane),
    /// We accepted the peer's stream.
    Read(Lane),
    /// The peer says where two processes are that have our key.
    KeyShared(Holders),
    /// The link cannot go on.
    Failed(DownReason),
}

/// Where tasks report. Bounded: a task waits until its report is taken.
pub(crate) type Reports = mpsc::Sender<Report>;

/// Hands over the streams that the peer opens, until the connection ends.
pub(crate) async fn accept_streams(connection: Connection, link: LinkId, reports: Reports) {
    let error = loop {
        match connection.accept_bi().await {
            Ok((send, receive)) => tell(&reports, link, Progress::Opened(join(receive, send))).await,
            Err(error) => break error,
        }
    };
    tell(&reports, link, Progress::Failed(lost(&error.to_string()))).await;
}

/// Opens one of our streams and runs it.
pub(crate) async fn open_stream(
    connection: Connection,
    link: Arc<Link>,
    lane: Lane,
    outlet: mpsc::Receiver<Bytes>,
    hello_within: Duration,
    reports: Reports,
) {
    match connection.open_bi().await {
        Ok((send, receive)) => {
            // It fails only for a stream that has ended, which the first write then tells.
            let _ = send.set_priority(lane.priority());
            run_outbound(link, lane, outlet, join(receive, send), hello_within, reports).await;
        }
        Err(error) => tell(&reports, link.id, Progress::Failed(lost(&error.to_string()))).await,
    }
}

/// Runs a stream that we opened.
async fn run_outbound<S: AsyncRead + AsyncWrite + Unpin>(
    link: Arc<Link>,
    lane: Lane,
    outlet: mpsc::Receiver<Bytes>,
    stream: S,
    hello_within: Duration,
    reports: Reports,
) {
    let failure = match greet(&link, lane, stream, hello_within).await {
        Ok((stream, told)) => {
            if let Some(told) = told {
                link.note_seen_at(told.seen_at);
            }
            if let Some(holders) = told.and_then(|told| told.holders) {
                tell(&reports, link.id, Progress::KeyShared(holders)).await;
            }
            tell(&reports, link.id, Progress::Written(lane)).await;
            write_lane(&link, lane, outlet, stream).await
        }
        Err(failure) => failure,
    };
    tell(&reports, link.id, Progress::Failed(failure)).await;
}

/// Runs a stream that the peer opened. `inlet_of` gives the way to the caller for a lane.
pub(crate) async fn run_inbound<S: AsyncRead + AsyncWrite + Unpin>(
    link: Arc<Link>,
    inlet_of: impl FnOnce(Lane) -> Inlet + Send,
    stream: S,
    frame_bytes_max: usize,
    hello_within: Duration,
    reports: Reports,
) {
    let told = HelloAnswer { seen_at: link.remote, holders: link.key_holders };
    let failure = match welcome(stream, frame_bytes_max, hello_within, told).await {
        Ok((lane, stream)) => {
            tell(&reports, link.id, Progress::Read(lane)).await;
            read_lane(&link, lane, inlet_of(lane), frame_bytes_max, stream).await
        }
        Err(failure) => failure,
    };
    tell(&reports, link.id, Progress::Failed(failure)).await;
}

async fn tell(reports: &Reports, link: LinkId, what: Progress) {
    // Nobody listens any more only when the mesh has stopped, and then nobody needs to know.
    let _ = reports.send(Report { link, what }).await;
}

fn protocol(detail: String) -> DownReason {
    DownReason::Protocol { detail }
}

fn lost(detail: &str) -> DownReason {
    DownReason::Lost { detail: detail.to_owned() }
}

fn reason_of(lane: Lane, error: FrameError) -> DownReason {
    match error {
        FrameError::TooLarge { length_bytes, bytes_max } => DownReason::FrameTooLarge { lane, length_bytes, bytes_max },
        FrameError::Truncated | FrameError::Io(_) => lost(&format!("{lane}: {error}")),
    }
}

fn refusal(error: &HelloError) -> DownReason {
    protocol(error.to_string())
}

/// Sends our hello and waits until it is accepted.
async fn greet<S: AsyncRead + AsyncWrite + Unpin>(
    link: &Link,
    lane: Lane,
    mut stream: S,
    within: Duration,
) -> Result<(S, Option<HelloAnswer>), DownReason> {
    let exchange = async {
        let hello = Bytes::copy_from_slice(&encode_hello(lane));
        write_frames(&mut stream, &mut Vec::new(), &[hello]).await?;
        FrameReader::new(&mut stream, ANSWER_BYTES_MAX).next().await
    };
    let answer = match timeout(within, exchange).await {
        Ok(Ok(Some(answer))) => answer,
        Ok(Ok(None)) => return Err(lost(&format!("{lane}: the peer dropped the stream"))),
        Ok(Err(error)) => return Err(reason_of(lane, error)),
        Err(_) => return Err(lost(&format!("{lane}: no answer to the hello in {} ms", within.as_millis()))),
    };
    let told = check_accept(&answer, lane).map_err(|error| refusal(&error))?;
    link.count_sent(lane, 1, (encode_hello(lane).len() + FRAME_HEADER_BYTES) as u64);
    Ok((stream, told))
}

/// Reads the peer's hello and accepts it.
async fn welcome<S: AsyncRead + AsyncWrite + Unpin>(
    stream: S,
    frame_bytes_max: usize,
    within: Duration,
    told: HelloAnswer,
) -> Result<(Lane, FrameReader<S>), DownReason> {
    let mut reader = FrameReader::new(stream, frame_bytes_max);
    let exchange = async {
        let hello = reader.next().await?.ok_or(FrameError::Truncated)?;
        let lane = match decode_hello(&hello) {
            Ok(lane) => lane,
            Err(error) => return Ok(Err(error)),
        };
        // Once is enough.
        let told = Some(told).filter(|_| lane == Lane::Control);
        reader.answer(&encode_accept(lane, told)).await?;
        Ok(Ok(lane))
    };
    match timeout(within, exchange).await {
        Ok(Ok(Ok(lane))) => Ok((lane, reader)),
        Ok(Ok(Err(error))) => Err(refusal(&error)),
        Ok(Err(error @ FrameError::TooLarge { .. })) => Err(protocol(format!("hello: {error}"))),
        Ok(Err(error)) => Err(lost(&format!("hello: {error}"))),
        Err(_) => Err(lost(&format!("no hello in {} ms", within.as_millis()))),
    }
}

/// Writes what is queued, as soon as it is, up to [`BATCH_FRAMES`] at a time.
async fn write_lane<S: AsyncWrite + Unpin>(
    link: &Link,
    lane: Lane,
    mut outlet: mpsc::Receiver<Bytes>,
    mut stream: S,
) -> DownReason {
    let mut batch = Vec::with_capacity(BATCH_FRAMES);
    let mut gathered = Vec::new();
    while outlet.recv_many(&mut batch, BATCH_FRAMES).await > 0 {
        if let Err(error) = write_frames(&mut stream, &mut gathered, &batch).await {
            return reason_of(lane, error);
        }
        link.written(lane, &batch);
        batch.clear();
    }
    lost("the link was dropped on our side")
}

/// Hands frames to the caller, who holds us back by not taking them; QUIC then holds back the peer.
async fn read_lane<S: AsyncRead + Unpin>(
    link: &Arc<Link>,
    lane: Lane,
    inlet: Inlet,
    frame_bytes_max: usize,
    mut stream: FrameReader<S>,
) -> DownReason {
    link.until_started().await;
    let own = Arc::new(Semaphore::new(LANE_RECEIVED_BYTES_MAX.max(frame_bytes_max).min(Semaphore::MAX_PERMITS)));
    loop {
        let bytes = match stream.next().await {
            Ok(Some(bytes)) => bytes,
            Ok(None) => return lost(&format!("the peer closed lane {lane}")),
            Err(error) => return reason_of(lane, error),
        };
        link.count_received(lane, bytes.len());
        let cost = bytes.len().max(FRAME_COST_MIN.min(frame_bytes_max));
        let cost = u32::try_from(cost).expect("a frame's length is a u32 on the wire");
        // Its own room first, so that one peer never takes that of all.
        let Ok(own) = own.clone().acquire_many_owned(cost).await else {
            return DownReason::Shutdown;
        };
        let Ok(all) = inlet.budget.clone().acquire_many_owned(cost).await else {
            return DownReason::Shutdown;
        };
        let frame = Frame { node: link.node, link: link.id, lane, bytes, source: link.clone(), _budget: [own, all] };
        if inlet.frames.send(frame).await.is_err() {
            return DownReason::Shutdown;
        }
    }
}
