//! Per-link tasks: for each lane, one task writes the outbound stream and another reads the inbound stream.
//!
//! The lane logic does not depend on the transport. A task either ends by reporting the reason to the driver, or is
//! aborted when the link closes.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;
use vatra_protocol::Lane;

use super::Link;
use crate::connection::{Connection, ProcessId, Stream};
use crate::events::{DownReason, Frame, FrameSender, LinkId};
use crate::frame::{
    FRAME_HEADER_BYTES, FrameError, FrameReader, HELLO_BYTES_MAX, HelloResponse, StreamHello,
    check_accept, decode_hello, encode_accept, encode_hello, encode_reject, write_frames,
};
use crate::takeovers::Holders;

/// Maximum number of frames written per flush.
const BATCH_FRAMES: usize = 64;

/// Maximum bytes per lane and link that have been received but not dropped by the application. Raised to the frame size
/// limit if that is larger.
const LANE_RECEIVED_BYTES_MAX: usize = 1 << 20;

/// Minimum cost of a received frame against the byte budgets, to account for per-frame memory overhead.
const FRAME_COST_MIN: usize = 1 << 10;

/// A stream opened by the peer. This node writes only the hello response to it.
pub(crate) type PeerStream = Box<dyn Stream>;

/// A message from a link task to the driver.
pub(crate) struct Report {
    pub(crate) link: LinkId,
    pub(crate) event: TaskEvent,
}

pub(crate) enum TaskEvent {
    /// The peer opened a stream.
    Opened(PeerStream),
    /// This node opened this lane's outbound stream.
    OutboundReady(Lane),
    /// This node accepted this lane's inbound stream, whose hello announced that the peer has `peer_lanes` lanes.
    InboundReady { lane: Lane, peer_lanes: u8 },
    /// The peer reported the addresses of two processes that use this node's key.
    KeyShared(Holders),
    /// The link has failed.
    Failed(DownReason),
}

/// Bounded channel for task reports. A task waits if it is full.
pub(crate) type ReportSender = mpsc::Sender<Report>;

/// Forwards the streams that the peer opens to the driver, until the connection ends.
pub(crate) async fn accept_streams(
    connection: Arc<dyn Connection>,
    link: LinkId,
    reports: ReportSender,
) {
    let error = loop {
        match connection.accept().await {
            Ok(stream) => report(&reports, link, TaskEvent::Opened(stream)).await,
            Err(error) => break error,
        }
    };
    report(&reports, link, TaskEvent::Failed(lost(&error.to_string()))).await;
}

/// Opens the outbound stream of a lane, sends the hello as `process`, then writes the lane's queued frames.
pub(crate) async fn run_outbound(
    connection: Arc<dyn Connection>,
    link: Arc<Link>,
    lane: Lane,
    queue: mpsc::Receiver<Bytes>,
    process: ProcessId,
    hello_timeout: Duration,
    reports: ReportSender,
) {
    let stream = match send_hello(&*connection, &link, lane, process).await {
        Ok(stream) => stream,
        Err(failure) => return report(&reports, link.id, TaskEvent::Failed(failure)).await,
    };
    report(&reports, link.id, TaskEvent::OutboundReady(lane)).await;

    // Waiting for the response would delay the first frame by a round trip. The peer's own hello shows that it has
    // the lane, and the link is not up before that has arrived.
    let (reader, writer) = tokio::io::split(stream);
    let response = async {
        if let Some(response) = read_hello_response(lane, reader, hello_timeout).await? {
            link.set_seen_at(response.seen_at);
            if let Some(holders) = response.holders {
                report(&reports, link.id, TaskEvent::KeyShared(holders)).await;
            }
        }
        Ok(())
    };
    let failure = tokio::select! {
        Err(failure) = response => failure,
        failure = write_lane(&link, lane, queue, writer) => failure,
    };
    report(&reports, link.id, TaskEvent::Failed(failure)).await;
}

/// Performs the hello handshake on an inbound stream, then reads frames. `sender_for` returns the application channel
/// for a lane.
pub(crate) async fn run_inbound(
    link: Arc<Link>,
    sender_for: impl FnOnce(Lane) -> FrameSender + Send,
    stream: PeerStream,
    frame_bytes_max: usize,
    hello_timeout: Duration,
    reports: ReportSender,
) {
    let mut stream = FrameReader::new(stream, HELLO_BYTES_MAX);
    let hello = match answer_hello(&link, &mut stream, hello_timeout).await {
        Ok(hello) => hello,
        Err(failure) => return report(&reports, link.id, TaskEvent::Failed(failure)).await,
    };

    // The response has rejected this stream alone. It is never read, so flow control bounds what the peer sends on it.
    let Some(lane) = Lane::from_number(hello.lane) else {
        return tracing::debug!(node = %link.node, lane = hello.lane, "rejected unknown lane");
    };

    stream.set_bytes_max(frame_bytes_max);
    stream.get_mut().set_lane(lane);
    let ready = TaskEvent::InboundReady {
        lane,
        peer_lanes: hello.lanes,
    };
    report(&reports, link.id, ready).await;

    let failure = read_lane(&link, lane, sender_for(lane), frame_bytes_max, stream).await;
    report(&reports, link.id, TaskEvent::Failed(failure)).await;
}

async fn report(reports: &ReportSender, link: LinkId, event: TaskEvent) {
    // Sending fails only if the driver has stopped, in which case the report is not needed.
    let _ = reports.send(Report { link, event }).await;
}

fn protocol(detail: String) -> DownReason {
    DownReason::Protocol { detail }
}

fn lost(detail: &str) -> DownReason {
    DownReason::Lost {
        detail: detail.to_owned(),
    }
}

fn down_reason(lane: Lane, error: FrameError) -> DownReason {
    match error {
        FrameError::TooLarge {
            length_bytes,
            bytes_max,
        } => DownReason::FrameTooLarge {
            lane,
            length_bytes,
            bytes_max,
        },
        FrameError::Truncated | FrameError::Io(_) => lost(&format!("{lane}: {error}")),
    }
}

/// Opens the outbound stream of a lane, and writes the hello to it.
async fn send_hello(
    connection: &dyn Connection,
    link: &Link,
    lane: Lane,
    process: ProcessId,
) -> Result<Box<dyn Stream>, DownReason> {
    let mut stream = connection
        .open()
        .await
        .map_err(|error| lost(&error.to_string()))?;
    stream.set_lane(lane);

    let hello = [Bytes::from(encode_hello(process, lane))];
    write_frames(&mut stream, &mut Vec::new(), &hello)
        .await
        .map_err(|error| down_reason(lane, error))?;
    link.count_sent(lane, 1, (hello[0].len() + FRAME_HEADER_BYTES) as u64);
    Ok(stream)
}

/// Waits for the peer to accept the hello.
async fn read_hello_response(
    lane: Lane,
    stream: impl AsyncRead + Unpin,
    hello_timeout: Duration,
) -> Result<Option<HelloResponse>, DownReason> {
    let mut reader = FrameReader::new(stream, HELLO_BYTES_MAX);
    let reply = match timeout(hello_timeout, reader.next()).await {
        Ok(Ok(Some(reply))) => reply,
        Ok(Ok(None)) => return Err(lost(&format!("{lane}: the peer dropped the stream"))),
        Ok(Err(error)) => return Err(down_reason(lane, error)),
        Err(_) => {
            return Err(lost(&format!(
                "{lane}: no response to hello within {} ms",
                hello_timeout.as_millis()
            )));
        }
    };

    check_accept(&reply, lane).map_err(|error| protocol(error.to_string()))
}

/// Reads the peer's hello, and accepts the stream if this version knows its lane.
async fn answer_hello<S: AsyncRead + AsyncWrite + Unpin>(
    link: &Link,
    reader: &mut FrameReader<S>,
    hello_timeout: Duration,
) -> Result<StreamHello, DownReason> {
    let exchange = async {
        let bytes = reader.next().await?.ok_or(FrameError::Truncated)?;
        let hello = match decode_hello(&bytes) {
            Ok(hello) => hello,
            Err(error) => return Ok(Err(error)),
        };

        if let Some(process) = hello.process {
            link.process.get_or_init(|| process);
        }

        let Some(lane) = Lane::from_number(hello.lane) else {
            // The peer may have abandoned the stream already, which must not end the link.
            let _ = reader.reply(&encode_reject(hello.lane)).await;
            return Ok(Ok(hello));
        };

        // Report the addresses on the control lane only.
        let response = (lane == Lane::Control).then_some(HelloResponse {
            seen_at: link.remote,
            holders: link.key_holders,
        });
        reader.reply(&encode_accept(lane, response)).await?;
        Ok(Ok(hello))
    };

    match timeout(hello_timeout, exchange).await {
        Ok(Ok(Ok(hello))) => Ok(hello),
        Ok(Ok(Err(error))) => Err(protocol(error.to_string())),
        Ok(Err(error @ FrameError::TooLarge { .. })) => Err(protocol(format!("hello: {error}"))),
        Ok(Err(error)) => Err(lost(&format!("hello: {error}"))),
        Err(_) => Err(lost(&format!(
            "no hello received within {} ms",
            hello_timeout.as_millis()
        ))),
    }
}

/// Writes frames as soon as they are queued, in batches of up to [`BATCH_FRAMES`].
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

/// Reads frames and forwards them to the application. If the application stops receiving, flow control applies
/// backpressure to the peer.
async fn read_lane<S: AsyncRead + Unpin>(
    link: &Arc<Link>,
    lane: Lane,
    sender: FrameSender,
    frame_bytes_max: usize,
    mut stream: FrameReader<S>,
) -> DownReason {
    // Frames and link events use different channels, so a frame could otherwise overtake its link's `Up` event.
    link.until_started().await;

    let per_lane = Arc::new(Semaphore::new(
        LANE_RECEIVED_BYTES_MAX
            .max(frame_bytes_max)
            .min(Semaphore::MAX_PERMITS),
    ));
    loop {
        let bytes = match stream.next().await {
            Ok(Some(bytes)) => bytes,
            Ok(None) => return lost(&format!("the peer closed lane {lane}")),
            Err(error) => return down_reason(lane, error),
        };
        link.count_received(lane, bytes.len());

        // The budgets are only guaranteed to fit `frame_bytes_max`, so a higher cost could wait forever.
        let cost = bytes.len().max(FRAME_COST_MIN.min(frame_bytes_max));
        let cost = u32::try_from(cost).expect("frame lengths are u32 on the wire");

        // Acquire the lane's own budget first, so that one peer cannot exhaust the shared budget.
        let Ok(per_lane) = per_lane.clone().acquire_many_owned(cost).await else {
            return DownReason::Shutdown;
        };
        let Ok(shared) = sender.budget.clone().acquire_many_owned(cost).await else {
            return DownReason::Shutdown;
        };

        let frame = Frame {
            node: link.node,
            link: link.id,
            lane,
            bytes,
            received_on: link.clone(),
            _budget: [per_lane, shared],
        };
        if sender.frames.send(frame).await.is_err() {
            return DownReason::Shutdown;
        }
    }
}
