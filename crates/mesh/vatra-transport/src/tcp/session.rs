//! The session protocol of a libp2p connection: acknowledgements, round-trip measurement and close codes.
//!
//! QUIC has these built in. Here they travel on the first Yamux stream, which the dialling node opens
//! (docs/reference/protocol.md, section 7.1). One task per connection drives the multiplexer and that stream.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use libp2p_core::muxing::{StreamMuxerBox, StreamMuxerExt as _, SubstreamBox};
use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::{MissedTickBehavior, interval, sleep};
use tokio_util::compat::{Compat, FuturesAsyncReadCompatExt as _};
use vatra_protocol::Lane;

use super::pacing::{ACK_BYTES, LaneTotals, Pacer};
use crate::connection::{
    CloseCause, CloseCode, Connection, Introduction, Opener, PathStats, Stream,
};
use crate::frame::{FrameReader, write_frames};

/// Message types. Each message is one frame that starts with its type.
const INTRODUCTION: u8 = 0;
const ACK: u8 = 1;
const PING: u8 = 2;
const PONG: u8 = 3;
const CLOSE: u8 = 4;

/// Maximum size of a message, in bytes.
const MESSAGE_BYTES_MAX: usize = 256;
/// Maximum interval between round-trip measurements.
const PING_INTERVAL: Duration = Duration::from_secs(5);
/// The same on a spare link, whose liveness probes usually come first.
const PING_INTERVAL_SPARE: Duration = Duration::from_secs(55);
/// Time without a pong or an acknowledgement from which the connection counts as making no progress, even if bytes arrive.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for which a closed connection waits for the peer to receive the close code and disconnect.
const LINGER: Duration = Duration::from_secs(2);
/// Maximum number of streams that the peer may open in addition to the session stream. It is one more than the
/// limit, so that the driver reports the protocol violation.
const STREAMS_MAX: usize = Lane::COUNT_MAX + 1;

/// State shared by a connection's handle, task and streams.
pub(super) struct Session {
    state: Mutex<State>,
    /// Signals that a message is due.
    has_output: Notify,
    /// The reason why the connection has ended.
    cause: watch::Sender<Option<CloseCause>>,
    started: Instant,
}

#[derive(Default)]
struct State {
    /// Bytes read from the socket.
    received: u64,
    pacer: Pacer,
    /// Writers that wait for an acknowledgement, by lane.
    blocked: [Option<Waker>; Lane::COUNT],
    /// Bytes that the lanes have read, and the totals in the last acknowledgement.
    read: LaneTotals,
    reported: LaneTotals,
    /// The round-trip time, once a ping has returned.
    rtt: Option<Rtt>,
    /// Duration of the handshake, which approximates the round-trip time until then.
    handshake: Duration,
    /// Time at which the outstanding ping was sent.
    ping_sent: Option<Instant>,
    acknowledged_at: Option<Instant>,
    pong_received: Option<Instant>,
    is_spare: bool,
    is_ping_due: bool,
    is_pong_due: bool,
    close_code: Option<CloseCode>,
    /// Dropped streams. Resetting them would let the peer see its lanes fail before it receives the close code.
    dropped: Vec<Compat<SubstreamBox>>,
}

/// An estimate of the round-trip time.
#[derive(Clone, Copy)]
struct Rtt {
    smoothed: Duration,
    min: Duration,
}

impl Rtt {
    fn from_sample(sample: Duration) -> Rtt {
        Rtt {
            smoothed: sample,
            min: sample,
        }
    }
}

impl State {
    fn rtt(&self) -> Rtt {
        self.rtt.unwrap_or(Rtt::from_sample(self.handshake))
    }

    /// Returns the time since which the peer has not responded, if that is too long ago.
    ///
    /// Received bytes prove nothing about that: a middlebox can pass them too slowly for any message to complete.
    fn stalled_since(&self, now: Instant) -> Option<Instant> {
        let ping_sent = self.ping_sent?;

        // A pong can wait behind a lot of data, so an acknowledgement counts as progress too.
        let since = self
            .acknowledged_at
            .map_or(ping_sent, |at| at.max(ping_sent));
        (now >= since + PROGRESS_TIMEOUT).then_some(since)
    }

    /// Requests the periodic ping, unless the link is spare and was measured recently.
    fn on_ping_timer(&mut self, now: Instant) {
        let is_recent = self
            .pong_received
            .is_some_and(|at| now < at + PING_INTERVAL_SPARE);
        if !(self.is_spare && is_recent) {
            self.is_ping_due = true;
        }
    }

    fn is_ack_due(&self) -> bool {
        self.read
            .iter()
            .zip(self.reported)
            .any(|(read, reported)| read.wrapping_sub(reported) >= ACK_BYTES)
    }

    /// Returns the messages that are due, and marks them as sent.
    fn take_output(&mut self) -> Vec<Bytes> {
        let mut messages = Vec::new();
        if self.is_ack_due() {
            self.reported = self.read;
            messages.push(
                std::iter::once(ACK)
                    .chain(self.read.iter().flat_map(|total| total.to_le_bytes()))
                    .collect(),
            );
        }

        if std::mem::take(&mut self.is_pong_due) {
            messages.push(Bytes::from_static(&[PONG]));
        }

        // A pong does not name its ping, so only one may be outstanding.
        if std::mem::take(&mut self.is_ping_due) && self.ping_sent.is_none() {
            self.ping_sent = Some(Instant::now());
            messages.push(Bytes::from_static(&[PING]));
        }

        messages.extend(
            self.close_code
                .take()
                .map(|code| Bytes::from(vec![CLOSE, code.number()])),
        );
        messages
    }

    /// Handles an acknowledgement, which lists as many lanes as the peer has.
    fn on_ack(&mut self, payload: &[u8]) {
        let mut totals = LaneTotals::default();
        for (total, bytes) in totals.iter_mut().zip(payload.as_chunks().0) {
            *total = u32::from_le_bytes(*bytes);
        }

        let now = Instant::now();
        self.acknowledged_at = Some(now);
        self.pacer.acknowledge(now, totals, self.rtt().min);

        for slot in &mut self.blocked {
            if let Some(waker) = slot.take() {
                waker.wake();
            }
        }
    }

    fn on_pong(&mut self) {
        let Some(sample) = self.ping_sent.take().map(|sent| sent.elapsed()) else {
            return;
        };

        self.pong_received = Some(Instant::now());

        let known = self.rtt.unwrap_or(Rtt::from_sample(sample));
        self.rtt = Some(Rtt {
            smoothed: (known.smoothed * 3 + sample) / 4,
            min: known.min.min(sample),
        });
    }
}

impl Session {
    /// Creates the state of a connection whose handshake starts now.
    pub(super) fn new() -> Arc<Session> {
        let cause = watch::Sender::new(None);
        let started = Instant::now();
        Arc::new(Session {
            state: Mutex::default(),
            has_output: Notify::new(),
            cause,
            started,
        })
    }

    pub(super) fn count_received(&self, bytes: usize) {
        self.state().received += bytes as u64;
    }

    /// Opens the session stream and starts the connection's task.
    pub(super) async fn dial(
        self: Arc<Self>,
        mut muxer: StreamMuxerBox,
        introduction: Introduction,
    ) -> io::Result<Arc<dyn Connection>> {
        let mut stream = poll_fn(|cx| muxer.poll_outbound_unpin(cx)).await?.compat();
        let message = [&[INTRODUCTION], introduction.encode().as_bytes()].concat();
        // Yamux queues this write, so it completes before the multiplexer is polled.
        write_frames(&mut stream, &mut Vec::new(), &[message.into()])
            .await
            .map_err(io::Error::other)?;
        Ok(self.spawn(muxer, stream, None))
    }

    /// Accepts the session stream, starts the connection's task and waits for the peer's introduction.
    pub(super) async fn accept(
        self: Arc<Self>,
        mut muxer: StreamMuxerBox,
    ) -> io::Result<(Arc<dyn Connection>, Option<Introduction>)> {
        let stream = poll_fn(|cx| muxer.poll_inbound_unpin(cx)).await?.compat();
        let (sender, introduction) = oneshot::channel();
        let connection = self.spawn(muxer, stream, Some(sender));
        let introduction = introduction
            .await
            .map_err(|_| io::Error::other("the peer sent no introduction"))?;
        Ok((connection, introduction))
    }

    fn spawn(
        self: Arc<Self>,
        muxer: StreamMuxerBox,
        stream: Compat<SubstreamBox>,
        introduction: Option<oneshot::Sender<Option<Introduction>>>,
    ) -> Arc<dyn Connection> {
        self.state().handshake = self.started.elapsed();
        let (open_requests, requests) = mpsc::channel(Lane::COUNT);
        let (inbound, accepted) = mpsc::channel(STREAMS_MAX);
        let mut multiplexer = Multiplexer {
            muxer,
            requests,
            opening: None,
            inbound,
            accepted: 0,
        };

        let session = self.clone();
        tokio::spawn(async move {
            let (reader, writer) = tokio::io::split(stream);
            let mut messages = std::pin::pin!(session.read_messages(reader, introduction));
            let cause = tokio::select! {
                cause = &mut messages => cause,
                cause = session.write_messages(writer) => cause,
                // The close code may have arrived together with the end of the connection.
                cause = poll_fn(|cx| multiplexer.poll(cx)) => match messages.now_or_never() {
                    Some(by_peer @ CloseCause::ByPeer(_)) => by_peer,
                    _ => cause,
                },
                () = session.until_ended().then(|()| sleep(LINGER)) => CloseCause::Local,
            };
            session.end(cause);
        });

        Arc::new(TcpConnection {
            session: self,
            open_requests,
            accepted: tokio::sync::Mutex::new(accepted),
        })
    }

    /// Handles the peer's messages until it closes the connection. Unknown messages are ignored.
    async fn read_messages(
        &self,
        stream: impl AsyncRead + Unpin,
        mut introduction: Option<oneshot::Sender<Option<Introduction>>>,
    ) -> CloseCause {
        let mut reader = FrameReader::new(stream, MESSAGE_BYTES_MAX);
        loop {
            let message = match reader.next().await {
                Ok(Some(message)) => message,
                Ok(None) => return CloseCause::Failed("the TCP connection was closed".to_owned()),
                Err(error) => return CloseCause::Failed(error.to_string()),
            };
            match &message[..] {
                [INTRODUCTION, text @ ..] => {
                    let decoded = str::from_utf8(text).ok().and_then(Introduction::decode);
                    if let Some(sender) = introduction.take() {
                        let _ = sender.send(decoded);
                    }
                }
                [ACK, totals @ ..] => self.state().on_ack(totals),
                [PING, ..] => self.update(|state| state.is_pong_due = true),
                [PONG, ..] => self.state().on_pong(),
                [CLOSE, code, ..] => return CloseCause::ByPeer(CloseCode::decode((*code).into())),
                _ => {}
            }
        }
    }

    async fn write_messages(&self, mut stream: impl AsyncWrite + Unpin) -> CloseCause {
        let mut scratch = Vec::new();
        let mut pings = interval(PING_INTERVAL);
        pings.set_missed_tick_behavior(MissedTickBehavior::Delay);

        loop {
            tokio::select! {
                () = self.has_output.notified() => {}
                _ = pings.tick() => self.state().on_ping_timer(Instant::now()),
            }
            let messages = self.state().take_output();
            if let Err(error) = write_frames(&mut stream, &mut scratch, &messages).await {
                return CloseCause::Failed(error.to_string());
            }
        }
    }

    /// Records why the connection has ended, unless an earlier cause is known.
    fn end(&self, cause: CloseCause) {
        self.cause
            .send_modify(|known| *known = known.take().or(Some(cause)));
    }

    async fn until_ended(&self) {
        // `self` owns the sender, so waiting cannot fail.
        let _ = self.cause.subscribe().wait_for(Option::is_some).await;
    }

    /// Modifies the state, and wakes the task that sends messages.
    fn update(&self, update: impl FnOnce(&mut State)) {
        update(&mut self.state());
        self.has_output.notify_one();
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

/// The Yamux connection, which makes progress only while it is polled.
struct Multiplexer {
    muxer: StreamMuxerBox,
    requests: mpsc::Receiver<oneshot::Sender<SubstreamBox>>,
    /// The request that is waiting for an outbound stream.
    opening: Option<oneshot::Sender<SubstreamBox>>,
    inbound: mpsc::Sender<SubstreamBox>,
    accepted: usize,
}

impl Multiplexer {
    /// Opens and accepts streams, and moves their data. Completes when the connection fails.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<CloseCause> {
        self.poll_streams(cx).map(|result| {
            let Err(error) = result;
            CloseCause::Failed(format!("the TCP connection failed: {error}"))
        })
    }

    fn poll_streams(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<!>> {
        loop {
            if self.opening.is_none()
                && let Poll::Ready(request) = self.requests.poll_recv(cx)
            {
                self.opening = request;
            }

            if self.opening.is_some()
                && let Poll::Ready(stream) = self.muxer.poll_outbound_unpin(cx)?
            {
                if let Some(request) = self.opening.take() {
                    drop(request.send(stream));
                }
                continue;
            }

            let stream = ready!(self.muxer.poll_inbound_unpin(cx))?;
            self.accepted += 1;
            if self.accepted > STREAMS_MAX {
                return Poll::Ready(Err(io::Error::other("the peer opened too many streams")));
            }

            // This fails only if the handle has been dropped.
            drop(self.inbound.try_send(stream));
        }
    }
}

struct TcpConnection {
    session: Arc<Session>,
    open_requests: mpsc::Sender<oneshot::Sender<SubstreamBox>>,
    accepted: tokio::sync::Mutex<mpsc::Receiver<SubstreamBox>>,
}

impl TcpConnection {
    fn wrap(&self, stream: Option<SubstreamBox>, opener: Opener) -> io::Result<Box<dyn Stream>> {
        let inner = Some(stream.ok_or(io::ErrorKind::NotConnected)?.compat());
        Ok(Box::new(PacedStream {
            inner,
            session: self.session.clone(),
            opener,
            lane: None,
            read: 0,
        }))
    }
}

impl Connection for TcpConnection {
    fn open(&self) -> BoxFuture<'_, io::Result<Box<dyn Stream>>> {
        Box::pin(async {
            let (request, stream) = oneshot::channel();
            drop(self.open_requests.send(request).await);
            self.wrap(stream.await.ok(), Opener::Local)
        })
    }

    fn accept(&self) -> BoxFuture<'_, io::Result<Box<dyn Stream>>> {
        Box::pin(async { self.wrap(self.accepted.lock().await.recv().await, Opener::Peer) })
    }

    fn stats(&self) -> PathStats {
        let state = self.session.state();
        let rtt = state.rtt();
        PathStats {
            received: state.received,
            rtt: rtt.smoothed,
            min_rtt: rtt.min,
            retransmitting_since: state.stalled_since(Instant::now()),
            is_blocked: false,
        }
    }

    fn probe(&self) {
        self.session.update(|state| state.is_ping_due = true);
    }

    fn set_spare(&self, is_spare: bool) {
        self.session.state().is_spare = is_spare;
    }

    fn close(&self, code: CloseCode) -> BoxFuture<'static, ()> {
        if self.close_cause().is_none() {
            self.session.update(|state| state.close_code = Some(code));
            self.session.end(CloseCause::Local);
        }

        // The task owns the receiver, so the channel closes when the task has ended.
        let requests = self.open_requests.clone();
        async move { requests.closed().await }.boxed()
    }

    fn close_cause(&self) -> Option<CloseCause> {
        self.session.cause.borrow().clone()
    }
}

impl Drop for TcpConnection {
    fn drop(&mut self) {
        drop(self.close(CloseCode::Done));
        while let Ok(stream) = self.accepted.get_mut().try_recv() {
            self.session.state().dropped.push(stream.compat());
        }
    }
}

/// The stream of a lane. Writes to an outbound stream are paced, and reads from an inbound stream are acknowledged.
struct PacedStream {
    /// Present until the stream is dropped.
    inner: Option<Compat<SubstreamBox>>,
    session: Arc<Session>,
    opener: Opener,
    lane: Option<Lane>,
    /// Bytes read, modulo 2^32.
    read: u32,
}

impl PacedStream {
    fn inner(&mut self) -> Pin<&mut Compat<SubstreamBox>> {
        Pin::new(
            self.inner
                .as_mut()
                .expect("the stream is taken only on drop"),
        )
    }

    fn report_read(&self) {
        let lane = match self.lane {
            Some(lane) if self.opener == Opener::Peer => lane,
            _ => return,
        };

        let mut state = self.session.state();
        state.read[lane.index()] = self.read;
        if state.is_ack_due() {
            self.session.has_output.notify_one();
        }
    }
}

impl Stream for PacedStream {
    fn set_lane(&mut self, lane: Lane) {
        self.lane = Some(lane);

        // The hello was read before its lane was known, and the sender has counted it against that lane.
        self.report_read();
    }
}

impl AsyncRead for PacedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(self.inner().poll_read(cx, buffer))?;
        self.read = self
            .read
            .wrapping_add((buffer.filled().len() - before) as u32);
        self.report_read();
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for PacedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let lane = match self.lane {
            Some(lane) if self.opener == Opener::Local => lane,
            _ => return self.inner().poll_write(cx, bytes),
        };

        // The write does not block, and an acknowledgement must not be processed before its bytes are counted.
        let session = self.session.clone();
        let mut state = session.state();
        let min_rtt = state.rtt().min;
        let allowance = state.pacer.allowance(Instant::now(), lane, min_rtt);
        if allowance == 0 {
            state.blocked[lane.index()] = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let written = ready!(
            self.inner()
                .poll_write(cx, &bytes[..bytes.len().min(allowance)])
        )?;
        state.pacer.sent(lane, written);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.inner().poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.inner().poll_shutdown(cx)
    }
}

impl Drop for PacedStream {
    fn drop(&mut self) {
        self.session.state().dropped.extend(self.inner.take());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unanswered_ping_stalls_connection_unless_data_is_acknowledged() {
        let mut state = State {
            is_ping_due: true,
            ..State::default()
        };
        state.take_output();

        let sent = state.ping_sent.expect("a ping was due");
        let late = sent + PROGRESS_TIMEOUT;
        assert_eq!(
            [sent, late].map(|now| state.stalled_since(now)),
            [None, Some(sent)]
        );

        state.acknowledged_at = Some(late);
        assert_eq!(state.stalled_since(late), None);

        state.on_pong();
        assert_eq!(state.stalled_since(late + PROGRESS_TIMEOUT), None);
    }

    #[test]
    fn spare_link_is_pinged_rarely() {
        let pings = |is_spare, after| {
            let mut state = State {
                is_spare,
                ping_sent: Some(Instant::now()),
                ..State::default()
            };
            state.on_pong();
            state.on_ping_timer(Instant::now() + after);
            state.is_ping_due
        };
        assert!(pings(false, PING_INTERVAL));
        assert!(!pings(true, PING_INTERVAL));
        assert!(pings(true, PING_INTERVAL_SPARE));
    }
}
