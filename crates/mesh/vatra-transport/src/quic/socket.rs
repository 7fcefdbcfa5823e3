//! UDP reachability probes on the QUIC socket, and counting of unsolicited packets.
//!
//! A QUIC handshake that gets no response costs about 6 kB. A probe costs 44 bytes, so silent peers can be tried often.
//! It uses the same socket as the handshake that follows it, and therefore tests the same path and NAT mapping. A response
//! is never larger than its request. Probes are not authenticated: they only decide whether a handshake is attempted.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::future::poll_fn;
use std::io::{self, IoSliceMut};
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::sync::oneshot;

use crate::connection::canonical;
use crate::counters::{Counters, increment};

/// Prefixes of a probe and of its response. A random nonce of 8 bytes and optional padding follow.
const REQUEST: [u8; 8] = *b"\0vatra?1";
const RESPONSE: [u8; 8] = *b"\0vatra!1";

/// UDP payload size of a probe, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ProbeSize {
    Small = 16,
    /// The smallest datagram size that QUIC requires of a path (RFC 9000, section 14).
    Full = 1_200,
}

type Nonce = [u8; 8];

/// A UDP socket that sends and responds to probes, and passes all datagrams on to quinn.
#[derive(Debug)]
pub(crate) struct ProbingSocket {
    inner: Arc<dyn AsyncUdpSocket>,
    state: Mutex<State>,
    pub(super) totals: Arc<Counters>,
}

#[derive(Debug, Default)]
struct State {
    /// Probes that await a response.
    probes: HashMap<Nonce, oneshot::Sender<()>>,
    /// Number of connections and handshakes with each remote address.
    senders: HashMap<SocketAddr, usize>,
}

/// Marks packets from an address as solicited until it is dropped.
pub(super) struct ExpectedSender {
    socket: Arc<ProbingSocket>,
    address: SocketAddr,
}

impl Drop for ExpectedSender {
    fn drop(&mut self) {
        if let Entry::Occupied(mut count) = self.socket.state().senders.entry(self.address) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}

impl ProbingSocket {
    pub(super) fn new(inner: Arc<dyn AsyncUdpSocket>, totals: Arc<Counters>) -> ProbingSocket {
        ProbingSocket {
            inner,
            state: Mutex::default(),
            totals,
        }
    }

    pub(super) fn expect(self: &Arc<Self>, address: SocketAddr) -> ExpectedSender {
        let address = canonical(address);
        *self.state().senders.entry(address).or_default() += 1;
        ExpectedSender {
            socket: self.clone(),
            address,
        }
    }

    /// Returns whether the socket has a connection or a handshake with `address`.
    pub(crate) fn is_connecting(&self, address: SocketAddr) -> bool {
        self.state().senders.contains_key(&canonical(address))
    }

    /// Sends one probe and returns its round-trip time. Never completes if the probe or its response is lost.
    pub(crate) async fn probe(&self, remote: SocketAddr, size: ProbeSize) -> io::Result<Duration> {
        // A dual-stack socket addresses IPv4 hosts in their IPv4-mapped form.
        let destination = match (self.inner.local_addr()?, remote) {
            (SocketAddr::V6(_), SocketAddr::V4(remote)) => {
                (remote.ip().to_ipv6_mapped(), remote.port()).into()
            }
            _ => remote,
        };

        let nonce: Nonce = rand::random();
        let (sender, response) = oneshot::channel();
        {
            let probes = &mut self.state().probes;

            // A probe that timed out was dropped by its caller, and has left its entry behind.
            probes.retain(|_, sender| !sender.is_closed());
            probes.insert(nonce, sender);
        }

        let mut poller = self.inner.clone().create_io_poller();
        poll_fn(|cx| poller.as_mut().poll_writable(cx)).await?;
        let sent = Instant::now();
        self.send(&encode(REQUEST, nonce, size as usize), destination, None);
        response.await.map_err(io::Error::other)?;
        Ok(sent.elapsed())
    }

    /// Sends a datagram, or drops it if the send buffer is full.
    fn send(&self, contents: &[u8], destination: SocketAddr, src_ip: Option<IpAddr>) {
        drop(self.inner.try_send(&Transmit {
            destination,
            ecn: None,
            contents,
            segment_size: None,
            src_ip,
        }));
    }

    fn inspect(&self, datagram: &[u8], meta: &RecvMeta, state: &mut State) {
        let nonce_after = |prefix: &[u8; 8]| datagram.strip_prefix(prefix)?.first_chunk().copied();
        if let Some(nonce) = nonce_after(&REQUEST) {
            // The response has the size of the request, so it tests the return path without amplifying spoofed traffic.
            // It comes from the address that was probed, which matters on a host with several.
            self.send(
                &encode(RESPONSE, nonce, datagram.len()),
                meta.addr,
                meta.dst_ip,
            );
        } else if let Some(sender) =
            nonce_after(&RESPONSE).and_then(|nonce| state.probes.remove(&nonce))
        {
            let _ = sender.send(());
        } else if !is_handshake(datagram) && !state.senders.contains_key(&canonical(meta.addr)) {
            increment(&self.totals.packets_rejected);
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

fn encode(prefix: [u8; 8], nonce: Nonce, length: usize) -> Vec<u8> {
    let mut datagram = [prefix, nonce].concat();
    datagram.resize(length, 0);
    datagram
}

/// Returns whether a datagram starts with a long header of QUIC version 1 (RFC 9000, section 17.2). The driver counts
/// the handshakes that it rejects.
fn is_handshake(datagram: &[u8]) -> bool {
    matches!(datagram, [0x80..=0xff, 0, 0, 0, 1, ..])
}

impl AsyncUdpSocket for ProbingSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        self.inner.clone().create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.inner.try_send(transmit)
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let count = ready!(self.inner.poll_recv(cx, buffers, meta))?;
        let mut state = self.state();
        for (buffer, meta) in buffers.iter().zip(&*meta).take(count) {
            // With receive offload, one buffer contains several datagrams.
            for datagram in buffer[..meta.len].chunks(meta.stride.max(1)) {
                self.inspect(datagram, meta, &mut state);
            }
        }

        Poll::Ready(Ok(count))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.inner.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.inner.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.inner.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.inner.may_fragment()
    }
}
